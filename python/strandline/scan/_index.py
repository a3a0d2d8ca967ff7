"""The native row index (`src/tables/scan/index`), with pyarrow arrays as arguments and results.

The index numbers rows in the order in which they are appended, and tracks which of them are live. The caller stores
the rows, usually in a `RowStore`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa

from strandline._base.arrow import combined
from strandline._strandline import NativeIndex

if TYPE_CHECKING:
    from strandline._strandline import NativeBatch

type Column = pa.Array | pa.ChunkedArray

_TYPES = {
    "key": pa.large_binary(),
    "partition": pa.int32(),
    "offset": pa.int64(),
    "timestamp": pa.int64(),
    "tombstone": pa.bool_(),
    "row": pa.int64(),
    "group": pa.uint64(),
}


class Commit(NamedTuple):
    """The effect of the records applied since the previous commit."""

    # The locations of the records that became current. The caller must append their rows in this order.
    partitions: pa.Array
    offsets: pa.Array
    removed_rows: pa.Array


class RowIndex:
    """Maps each key to its current row, with the semantics of `Topic.latest`, and each group hash to its rows."""

    def __init__(self) -> None:
        """Create an empty index."""
        self._native = NativeIndex()

    def __len__(self) -> int:
        """Return the number of live rows."""
        return self._native.live_count()

    def head_count(self) -> int:
        """Return the number of distinct pairs of key and partition, including deleted keys."""
        return self._native.head_count()

    def first_live(self) -> int | None:
        """Return the oldest live row."""
        return self._native.first_live()

    def apply(
        self,
        keys: Column,
        *,
        partitions: Column | None = None,
        offsets: Column | None = None,
        timestamps: Column | None = None,
        tombstones: Column | None = None,
    ) -> None:
        """Apply records, skipping null keys. By default, offsets count the records since the last commit."""
        batch = _batch(key=keys, partition=partitions, offset=offsets, timestamp=timestamps, tombstone=tombstones)
        self._native.apply(batch)

    def expire(self, log_starts: dict[int, int]) -> None:
        """Forget the records before each partition's offset. This visits every key."""
        self._native.expire(log_starts)

    def commit(self) -> Commit:
        """Assign rows to the records that have become current, and remove the rows of superseded records."""
        return Commit(*map(_array, self._native.commit()))

    def current_mask(self) -> pa.Array:
        """Return whether each applied record is current. Requires default offsets and no commit."""
        return _array(self._native.record_mask(all_heads=False))

    def head_mask(self) -> pa.Array:
        """Like `current_mask`, but select each key's last record in every partition, including tombstones."""
        return _array(self._native.record_mask(all_heads=True))

    def append(self, count: int) -> None:
        """Append rows that have no key."""
        self._native.append(count)

    def remove(self, rows: Column) -> None:
        """Remove rows that have no key."""
        self._native.remove(_batch(row=rows))

    def live_mask(self, start: int, end: int) -> pa.Array:
        """Return whether each row in a range is live."""
        return _array(self._native.live_mask(start, end))

    def find(self, keys: Column) -> pa.Array:
        """Return the row of each key, or null if it has none."""
        return _array(self._native.find(_batch(key=keys)))

    def key_rows(self, keys: Column) -> pa.Array:
        """Return the distinct rows of these keys in ascending order."""
        return _array(self._native.key_rows(_batch(key=keys)))

    def assign_groups(self, rows: Column, groups: Column) -> None:
        """Assign a group to each of these live rows, which must not have a group yet."""
        self._native.assign_groups(_batch(row=rows, group=groups))

    def clear_groups(self) -> None:
        """Remove every row from its group."""
        self._native.clear_groups()

    def take_touched_groups(self) -> pa.Array:
        """Return the groups that have gained or lost a row since the last call or compaction."""
        return _array(self._native.take_touched_groups())

    def count_group_rows(self, groups: Column) -> int:
        """Return the number of rows in these distinct groups, without visiting the rows."""
        return self._native.count_group_rows(_batch(group=groups))

    def group_rows(self, groups: Column) -> pa.Array:
        """Return the rows of these groups in ascending order."""
        return _array(self._native.group_rows(_batch(group=groups)))

    def needs_compaction(self) -> bool:
        """Return whether most entries are obsolete."""
        return self._native.needs_compaction()

    def compact(self, *, keep_tombstones: bool) -> None:
        """Renumber the live rows from zero. Set `keep_tombstones` if a key may occur in several partitions."""
        self._native.compact(keep_tombstones)


def _batch(**columns: Column | None) -> pa.RecordBatch:
    arrays = {}
    for name, column in columns.items():
        if column is not None:
            typed = column if column.type == _TYPES[name] else column.cast(_TYPES[name])
            arrays[name] = combined(typed) if isinstance(typed, pa.ChunkedArray) else typed
    return pa.RecordBatch.from_arrays(list(arrays.values()), list(arrays))


def _array(batch: NativeBatch) -> pa.Array:
    return pa.record_batch(batch)[0]
