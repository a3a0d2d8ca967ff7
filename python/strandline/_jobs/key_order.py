"""Keeps an older record of one partition from overwriting a newer record that has the same key in another.

A keyed export or sink follows the rule of `Topic.latest`, but its target stores no timestamps. Only a written record
that is at least as new as an incoming one can win against it, so the job indexes just the keys of those records. The
index is not checkpointed: it is read from the topic whenever it does not reach back far enough.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import combined, integer
from strandline.scan._index import RowIndex

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from strandline._jobs.cursor import InputCursor
    from strandline._jobs.topics import Ranges
    from strandline.scan._index import Column

# The index is rebuilt, without the records that no longer matter, once it has doubled and grown by this many entries.
_MIN_GROWTH = 1_000_000


class RecordKeys(NamedTuple):
    """The encoded keys of some records, in offset order within each partition. An invalid record has a null key."""

    keys: Column
    partitions: Column
    timestamps: Column


class KeyOrder:
    """Finds outdated records for one attempt of a job."""

    def __init__(
        self, cursor: InputCursor, first_offsets: Mapping[int, int], read_keys: Callable[[Ranges], Iterable[RecordKeys]]
    ) -> None:
        """Create an empty index. The job has written the records from `first_offsets` to the cursor's positions."""
        self._cursor = cursor
        self._first_offsets = first_offsets
        self._read_keys = read_keys
        self._index = RowIndex()
        # The partition of each row in the index.
        self._partitions = pa.nulls(0, pa.int32())
        self._max_rows = 0
        # The index contains every written record from this timestamp on. `None` until the first micro-batch.
        self._since: int | None = None
        self._newest = 0

    @property
    def is_needed(self) -> bool:
        """Whether a key can occur in several partitions."""
        return len(self._cursor.known_ranges) > 1

    def outdated_mask(self, records: RecordKeys) -> pa.Array:
        """Add the records of the next micro-batch, and return whether each one loses to another partition."""
        timestamps = pc.min_max(records.timestamps.cast(pa.int64()).fill_null(integer(0))).as_py()
        oldest = max(0, timestamps["min"] or 0)
        self._newest = max(self._newest, timestamps["max"] or 0)
        if self._since is None or oldest < self._since or len(self._partitions) > self._max_rows:
            # Reach back twice as far as necessary, so that ever older records do not cause a rebuild each.
            self._rebuild(max(0, 2 * oldest - self._newest))

        self._apply([records])
        winning_partitions = self._partitions.take(self._index.find(records.keys))
        is_outdated = pc.not_equal(winning_partitions, records.partitions).fill_null(False)
        return combined(is_outdated) if isinstance(is_outdated, pa.ChunkedArray) else is_outdated

    def _rebuild(self, since: int) -> None:
        self._index = RowIndex()
        self._partitions = pa.nulls(0, pa.int32())
        self._since = since

        positions = self._cursor.positions
        ranges = {}
        for partition, first, _ in self._cursor.log()._native.since(since).ranges:
            start = max(first, self._first_offsets.get(partition, 0))
            if start < positions.get(partition, 0):
                ranges[partition] = start, positions[partition]
        if ranges:
            self._apply(self._read_keys(ranges))
        self._max_rows = 2 * len(self._partitions) + _MIN_GROWTH

    def _apply(self, batches: Iterable[RecordKeys]) -> None:
        # Tombstones are indexed like other records, because they win or lose by the same rule.
        for keys, partitions, timestamps in batches:
            self._index.apply(keys, partitions=partitions, timestamps=timestamps)
        added = self._index.commit().partitions
        self._partitions = pa.concat_arrays([self._partitions, added.cast(pa.int32())])
