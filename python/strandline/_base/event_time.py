"""The event time rules of pipelines and `merge`.

A partition's *clock* is its highest event time so far. A row is *behind* if it trails that clock by more than the
lateness.
"""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import integer, integers
from strandline._base.times import is_text, is_time, looks_like_seconds


def check_time_type(description: str, kind: pa.DataType, error: type[Exception]) -> None:
    """Raise unless a column can be an event time. `description` names the column."""
    if not is_time(kind) and not is_text(kind):
        raise error(f"{description} is {kind}: an event time must be a timestamp, text or a number")


def check_not_seconds(description: str, cells: pa.Array, millis: pa.Array, error: type[Exception]) -> None:
    """Raise if a column without a unit, which was converted to `millis`, contains numbers of seconds."""
    if looks_like_seconds(cells, millis):
        problem = f"{description} contains 10-digit timestamps, which would be read as milliseconds and fall in 1970"
        raise error(f'{problem}: pass unit="s" to read them as seconds, or unit="ms" if that is intended')


def advance_clock(clock: int, times: pa.Array) -> tuple[pa.Array, int]:
    """Return a partition's clock just before each of its next rows, and after the last. Null times are skipped."""
    clocks = pc.cumulative_max(pa.concat_arrays([integers([clock]), times.fill_null(integer(clock))]))
    return clocks[:-1], clocks[-1].as_py()


def is_behind(times: pa.Array, clocks: pa.Array, lateness: int) -> pa.Array:
    """Return whether each time trails its clock by more than `lateness`."""
    is_earlier = pc.less(times, clocks)
    if not is_earlier.true_count:
        return is_earlier
    # A positive difference is exact as an unsigned number, even if it wraps around.
    delays = pc.subtract(clocks, times).view(pa.uint64())
    return pc.and_(is_earlier, pc.greater(delays, integer(lateness).cast(pa.uint64())))
