"""`Topic.latest`: finds the offset of the last record of each key, and returns a scan of those offsets."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING, Any

from strandline._optional import needs

if TYPE_CHECKING:
    from collections.abc import Iterator

    import pyarrow

    from strandline._strandline import DataDirTopic, NativeBatches, NativeScan, Topic
    from strandline.scan import Scan

# The options of a scan that decide which records count. The others describe the columns of the result.
_OF_RECORDS = ("start", "end", "partitions", "isolation_level", "isolation", "read_to_end", "strict")
# How many rows are collected, at least, before they are compared with the known keys.
_ROWS = 1 << 18


def shaped(topic: Topic | DataDirTopic, records: NativeScan, **options: Any) -> Scan:
    """Return a scan of records that are fixed already, with the formats and columns of these options."""
    start: Any = records
    return topic.scan(start, **options)


def latest(topic: Topic | DataDirTopic, as_of: int | None, options: dict[str, Any] | None) -> Scan:
    """Return the scan of the last record of each key before a time in milliseconds."""
    options = dict(options or {})
    of_records = {name: options.pop(name) for name in _OF_RECORDS if name in options}
    records = topic.scan(**of_records)._native
    is_whole = of_records.get("start") in (None, "earliest")
    return shaped(topic, select(topic, records, as_of, is_whole=is_whole), **options)


def select(topic: Topic | DataDirTopic, records: NativeScan, as_of: int | None, *, is_whole: bool) -> NativeScan:
    """Return the last of these records for each key. With `is_whole`, they are meant to be the whole history."""
    needs("pyarrow", "Topic.latest")
    import pyarrow as pa

    from strandline._scans.last_rows import LastRows, Names

    names = Names("key", "partition", "timestamp", "tombstone")
    keys = shaped(topic, records, columns=["partition", "offset", "timestamp", "key"], tombstones=names.tombstone)
    batches, last, has_later = keys._native.batches(False), LastRows(names), False
    waiting: dict[int, list[pyarrow.RecordBatch]] = {}
    count = 0

    def add() -> None:
        for partition in [*waiting]:
            last.add(partition, pa.Table.from_batches(waiting.pop(partition)))

    for partition, rows in _by_partition(batches):
        if as_of is not None:
            before = rows.filter(_is_before(rows["timestamp"], as_of))
            has_later, rows = has_later or len(before) < len(rows), before
        waiting.setdefault(partition, []).append(rows)
        count += len(rows)
        if count >= max(_ROWS, 0 if last.records is None else len(last.records)):
            add()
            count = 0
    add()
    if is_whole:
        _warn_of_deleted(records)
    if has_later and batches.has_gaps:
        warnings.warn(
            f"compaction has removed records of topic {records.topic}, so a key that was written again since as_of may "
            "be missing, or have an older value: min.compaction.lag.ms keeps the history for that long",
            stacklevel=3,
        )
    return records.keeping(_offsets(last.rows()), as_of)


def _by_partition(batches: NativeBatches) -> Iterator[tuple[int, pyarrow.RecordBatch]]:
    """Yield the rows in parts of one partition, with integers as timestamps; a missing one is -1."""
    import pyarrow as pa
    import pyarrow.compute as pc

    for batch in map(pa.record_batch, batches):
        rows = batch.set_column(2, "timestamp", batch["timestamp"].view(pa.int64()).fill_null(-1))
        runs, start = pc.run_end_encode(rows["partition"]), 0
        for partition, end in zip(runs.values.to_pylist(), runs.run_ends.to_pylist(), strict=True):
            yield partition, rows[start:end]
            start = end


def _is_before(timestamps: pyarrow.Array, as_of: int) -> pyarrow.Array:
    import pyarrow.compute as pc

    return pc.and_(pc.less(timestamps, as_of), pc.not_equal(timestamps, -1))


def _offsets(rows: pyarrow.Table | None) -> dict[int, bytes]:
    """Return the offsets of rows by partition, as the bytes of an array."""
    if rows is None:
        return {}
    lists = rows.group_by("partition", use_threads=False).aggregate([("offset", "list")])
    arrays = (cell.values for cell in lists["offset_list"])
    buffers = (it.buffers()[1].slice(8 * it.offset, 8 * len(it)).to_pybytes() for it in arrays)
    return dict(zip(lists["partition"].to_pylist(), buffers, strict=True))


def _warn_of_deleted(records: NativeScan) -> None:
    if cut := [(partition, start) for partition, start, _ in records.ranges if start > 0]:
        warnings.warn(
            f"retention or DeleteRecords has deleted the records of {records.topic}-{cut[0][0]} before offset "
            f"{cut[0][1]}, so keys may be missing: cleanup.policy=compact keeps the last record of each key",
            stacklevel=4,
        )
