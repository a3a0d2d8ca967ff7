"""Maintains the latest row per key for a `table` input."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from strandline.pipeline._fields import concat
from strandline.pipeline._partition_buffer import ERROR, KEY, PARTITION, STAMP, TOMBSTONE
from strandline.pipeline._read_budget import batch_bytes, partition_share
from strandline.scan._index import RowIndex

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline._jobs.topics import Ranges
    from strandline.pipeline._inputs import Reader


class KeptTable:
    """The latest row per key of a topic, with the same semantics as `Topic.latest`.

    The table changes only by reading the topic, even if that topic is the pipeline's own output, so it reflects only
    committed records.
    """

    def __init__(self, reader: Reader) -> None:
        """Create an empty table."""
        self.reader = reader
        self.next_offsets: dict[int, int] = {}
        self._clear()

    def _clear(self) -> None:
        self._index = RowIndex()
        # The records applied to the index, including tombstones and superseded records.
        self._records: pa.Table | None = None
        self._current_rows: pa.Table | None = None

    def read(self, ends: Ranges) -> None:
        """Read up to the ends of these offset ranges."""
        self.reader.cursor.check_epochs(self.next_offsets)

        max_bytes = batch_bytes(self.reader.spec.memory)
        while unread := self._next_ranges(ends):
            table, covered = self.reader.read_within(unread, max_bytes, partition_share(max_bytes, len(unread)))

            if self._records is not None and self._key_type(self._records) != self._key_type(table):
                # The key field got its first value, which changes the type of the key column, so reread the topic.
                self.next_offsets = {}
                self._clear()
                continue

            if table.num_rows:
                self._add_records(table.filter(table[ERROR].is_null()))
            self.next_offsets.update({partition: end for partition, (_, end) in covered.items()})

        # Combine the chunks only after the last read, because each time copies the whole table.
        records = self._records
        if records is not None and records[KEY].num_chunks > 8 + math.isqrt(records.num_rows) // 16:
            self._records = records.combine_chunks()

    def _next_ranges(self, ends: Ranges) -> Ranges:
        """Return the next offset range of each partition that has not reached its end."""
        max_offsets = self.reader.spec.batch_rows * 4
        unread = {}
        for partition, (first, end) in ends.items():
            start = max(first, self.next_offsets.get(partition, 0))
            if start < end:
                unread[partition] = start, min(end, start + max_offsets)
        return unread

    def _add_records(self, rows: pa.Table) -> None:
        self._index_records(rows)
        records = rows if self._records is None else concat([self._records, rows])
        if records.num_rows > 1.5 * self._index.head_count():
            records = records.filter(self._index.head_mask())
            self._index = RowIndex()
            self._index_records(records)
        self._records = records
        self._current_rows = None

    def _index_records(self, rows: pa.Table) -> None:
        self._index.apply(rows[KEY], partitions=rows[PARTITION], timestamps=rows[STAMP], tombstones=rows[TOMBSTONE])

    def _key_type(self, rows: pa.Table) -> pa.DataType | None:
        key = self.reader.spec.tables[self.reader.name].key
        return rows[key].type if key in rows.column_names else None

    def update(self, ends: Ranges) -> pa.Table:
        """Read up to the ends of these offset ranges, and return the table."""
        self.read(ends)
        if self._records is None:
            return self.reader.empty()
        if self._current_rows is None:
            is_current = self._index.current_mask()
            self._current_rows = self._records.filter(is_current) if is_current.false_count else self._records
        return self._current_rows
