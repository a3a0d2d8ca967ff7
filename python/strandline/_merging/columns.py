"""Finds the partition, offset and event time of a stream's rows."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import integer, real
from strandline._base.event_time import check_not_seconds, check_time_type
from strandline._base.times import NANOS, is_text, millis_of, parse_times
from strandline._merging.order import TimedRows
from strandline.scan._selection import runs

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._strandline import NativeStream


def position_columns(stream: NativeStream) -> tuple[str, str]:
    """Return the names of a stream's partition and offset columns."""
    names = {content: name for name, content in stream.columns}
    if "partition" not in names or "offset" not in names:
        problem = f"merge needs the partition and offset of each row of topic {stream.topic!r}"
        raise ValueError(f'{problem}: add "partition" and "offset" to the stream\'s columns')
    return names["partition"], names["offset"]


def by_partition(
    stream: NativeStream, batch: pa.RecordBatch, time: str, unit: str | None
) -> Iterator[tuple[int, TimedRows]]:
    """Split a batch by partition, and add the event times."""
    partition_column, offset_column = position_columns(stream)
    partitions = batch[partition_column]
    if not pc.all(pc.less_equal(partitions[:-1], partitions[1:])).as_py():
        batch = batch.take(pc.array_sort_indices(partitions))

    times = _event_times(stream.topic, batch, time, unit)
    if times.null_count:
        row = pc.indices_nonzero(times.is_null())[0].as_py()
        record = f"the record at offset {batch[offset_column][row]} of {stream.topic}-{batch[partition_column][row]}"
        advice = 'use time="record:timestamp", or start the stream after that record'
        raise ValueError(f"{record} has no valid event time in {time!r}: {advice}")

    for partition, first, end in runs(pa.chunked_array([batch[partition_column]])):
        yield partition, TimedRows(batch[first:end], batch[offset_column][first:end], times[first:end])


def _time_column(topic: str, names: list[str], time: str) -> str:
    # A record column has the prefix "record:" only next to a field with its name.
    for name in (time, time.removeprefix("record:").removeprefix("value.")):
        if name in names:
            return name
    advice = "decode the values with value_format=, or give the time column this name with the stream's columns="
    raise ValueError(f"time is {time!r}, but the stream of {topic!r} has the columns {', '.join(names)}: {advice}")


def _event_times(topic: str, batch: pa.RecordBatch, time: str, unit: str | None) -> pa.Array:
    """Return the times in nanoseconds, with null where a row has none."""
    cells = batch[_time_column(topic, batch.schema.names, time)]
    description = f"column {time!r} of topic {topic!r}"
    check_time_type(description, cells.type, ValueError)

    times = parse_times(pa.chunked_array([cells]), unit) if is_text(cells.type) else cells
    if unit is None and not pa.types.is_temporal(cells.type):
        check_not_seconds(description, cells, millis_of(times), ValueError)

    try:
        return _nanos(times, NANOS[unit or "ms"])
    except pa.ArrowInvalid:
        problem = f"{description} has a time outside the years 1678 to 2261"
        raise ValueError(f"{problem}: if its numbers are not in {unit or 'ms'}, pass unit=") from None


def _nanos(times: Any, nanos_per_unit: int) -> pa.Array:
    if pa.types.is_temporal(times.type):
        return times.cast(pa.timestamp("ns", getattr(times.type, "tz", None))).cast(pa.int64())
    if pa.types.is_floating(times.type):
        return pc.round(pc.multiply(times.cast(pa.float64()), real(nanos_per_unit))).cast(pa.int64())
    return pc.multiply_checked(times.cast(pa.int64()), integer(nanos_per_unit))
