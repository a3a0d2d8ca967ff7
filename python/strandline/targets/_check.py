"""Crash tests for a custom target."""

from __future__ import annotations

import gc
import inspect
import sys
from collections import Counter
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Any

from strandline._base.optional import needs
from strandline.targets._interface import Batch, StaleCheckpointError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from types import FrameType

    from strandline.targets._interface import Target

type Row = Mapping[str, Any]


class _Crash(BaseException):
    """Interrupts a write. `except Exception` does not catch it."""


def _write_and_crash(target: Target, batch: Batch, checkpoint: str, tested: set[tuple[int, int]]) -> str | None:
    """Interrupt a write at the first untested line of its own file, and return that line, if there is one.

    `tested` contains line numbers with execution counts. A line's second execution is tested too, for loops.
    """
    file = inspect.unwrap(target.write).__code__.co_filename
    executions: Counter[int] = Counter()
    crashed_at = None

    def trace(frame: FrameType, event: str, _argument: object) -> Any:
        nonlocal crashed_at
        if event == "line":
            line = frame.f_lineno
            executions[line] += 1
            if executions[line] <= 2 and (line, executions[line]) not in tested:
                tested.add((line, executions[line]))
                crashed_at = f"line {line} of {file}"
                raise _Crash
        return trace if frame.f_code.co_filename == file else None

    previous_trace = sys.gettrace()
    sys.settrace(trace)
    try:
        with suppress(_Crash):
            target.write(batch, checkpoint)
    finally:
        sys.settrace(previous_trace)
    return crashed_at


def _as_bag(rows: Iterable[Row]) -> Counter[str]:
    return Counter(repr(dict(sorted(row.items()))) for row in rows)


def check_target(
    open_target: Callable[[], Target],
    read_rows: Callable[[], Iterable[Row]],
    make_row: Callable[[int], Row],
    *,
    key: str | list[str] | None = None,
) -> None:
    """Check that a target neither loses nor duplicates rows after a crash or a takeover.

    This interrupts `write` with an exception at each line in turn, and then replays a batch as a superseded process
    would. It does not test durability across a power loss, or simultaneous writes.

    Parameters
    ----------
    open_target : callable
        Returns a new target for the same destination, which must initially be empty.
    read_rows : callable
        Returns the destination's rows as dicts, in any order.
    make_row : callable
        Returns the same dict for the same integer, with a different key for each integer.
    key : str or list of str, optional
        The key columns. With a key, batches also repeat and delete earlier keys.

    Raises
    ------
    AssertionError
        If the target breaks the contract of `Target`. The message names the line that was interrupted.
    """
    pa = needs("pyarrow", "check_target")
    key_columns = [key] if isinstance(key, str) else key or []
    stored_numbers: set[int] = set()
    stored_checkpoint = None

    def verify(event: str) -> None:
        checkpoint = open_target().resume()
        if checkpoint != stored_checkpoint:
            raise AssertionError(f"{event}, resume() returned {checkpoint!r}: expected {stored_checkpoint!r}")
        found = _as_bag(read_rows())
        expected = _as_bag(map(make_row, stored_numbers))
        if found != expected:
            problem = f"unexpected rows {list(found - expected)}, missing rows {list(expected - found)}"
            raise AssertionError(f"{event}, the rows do not match the checkpoint: {problem}. Store both atomically")

    def table_of(numbers: Iterable[int]) -> Any:
        return pa.Table.from_pylist([dict(make_row(number)) for number in numbers])

    verify("before the first write")
    no_rows = pa.table({})
    tested: set[tuple[int, int]] = set()
    for step in count():
        # With a key, delete one row of the previous batch, and write the other again.
        earlier = sorted(stored_numbers)[-2:] if key_columns else []
        written = [*earlier[1:], 2 * step, 2 * step + 1]
        deleted_keys = table_of(earlier[:1]).select(key_columns) if earlier else no_rows
        batch = Batch(table_of(written), deleted_keys, stored_checkpoint)
        checkpoint = f'{{"step": {step}}}'

        target = open_target()
        target.resume()
        crashed_at = _write_and_crash(target, batch, checkpoint, tested)
        # Release the target's connections and locks, as the exit of its process would.
        del target
        gc.collect()

        if crashed_at is not None and open_target().resume() != checkpoint:
            verify(f"after a crash at {crashed_at}")
            target = open_target()
            target.resume()
            target.write(batch, checkpoint)
        stored_numbers = stored_numbers.difference(earlier[:1]).union(written)
        stored_checkpoint = checkpoint
        verify("after a write" if crashed_at is None else f"after recovering from a crash at {crashed_at}")
        if crashed_at is None and step:
            break

    superseded = open_target()
    superseded.resume()
    successor = open_target()
    successor.write(Batch(no_rows, no_rows, successor.resume()), "taken over")
    stale_batch = Batch(table_of([2 * step + 2]), no_rows, stored_checkpoint)
    stored_checkpoint = "taken over"
    verify("after an empty batch")

    try:
        superseded.write(stale_batch, "stale")
    except StaleCheckpointError:
        verify("after a stale write")
    else:
        raise AssertionError("write() accepted a batch with a stale previous_checkpoint: raise StaleCheckpointError")
