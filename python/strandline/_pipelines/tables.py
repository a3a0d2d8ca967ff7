"""Keeps the last row of each key for an input that is a table."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from strandline._pipelines.fields import concat
from strandline._pipelines.inputs import by_partition
from strandline._pipelines.keyed import last_of_each_key
from strandline._pipelines.lanes import ERROR, KEY, PARTITION, STAMP, TOMBSTONE

if TYPE_CHECKING:
    from strandline._pipelines.inputs import Ranges, Reader


class KeptTable:
    """The last row of each key of a topic. If a key is in several partitions, the newest timestamp decides.

    It changes only by reading the topic, also if that is the pipeline's own output. So it equals the table that a
    restart loads.
    """

    def __init__(self, reader: Reader) -> None:
        """Create it without rows."""
        self.reader = reader
        self.next: dict[int, int] = {}
        # The last record of each key in each partition, also if it is a tombstone.
        self._records: pa.Table | None = None
        self._has_moved_keys = False
        self._rows: pa.Table | None = None

    def read(self, ends: Ranges) -> None:
        """Read up to the ends of these offsets."""
        while unread := {
            partition: (start, min(end, start + self.reader.spec.batch_rows * 4))
            for partition, (first, end) in ends.items()
            if (start := max(first, self.next.get(partition, 0))) < end
        }:
            table = self.reader.read(unread)
            if self._records is not None and self._key_type(self._records) != self._key_type(table):
                # The keys of the records have stood in for a field that has got its first value.
                self.next, self._records, self._has_moved_keys = {}, None, False
                continue
            for partition, rows in by_partition(table):
                self._apply(partition, rows.filter(rows[ERROR].is_null()))
            self.next.update({partition: end for partition, (_, end) in unread.items()})

    def _key_type(self, rows: pa.Table) -> pa.DataType | None:
        key = self.reader.spec.tables[self.reader.name].key
        return rows[key].type if key in rows.column_names else None

    def update(self, ends: Ranges) -> pa.Table:
        """Read up to the ends of these offsets, and return the table."""
        self.read(ends)
        if self._rows is None and (rows := self._records) is not None:
            if self._has_moved_keys:
                rows = rows.sort_by([(STAMP, "ascending"), (PARTITION, "ascending")])
                rows = last_of_each_key(rows, rows[KEY])
            self._rows = rows.filter(pc.invert(rows[TOMBSTONE])) if pc.any(rows[TOMBSTONE]).as_py() else rows
        return self.reader.empty() if self._rows is None else self._rows

    def _apply(self, partition: int, rows: pa.Table) -> None:
        parts = [last_of_each_key(rows, rows[KEY])]
        if (known := self._records) is not None:
            has_key = pc.is_in(known[KEY], parts[0][KEY])
            is_replaced = pc.and_(has_key, pc.equal(known[PARTITION], partition))
            self._has_moved_keys |= bool(pc.any(pc.xor(has_key, is_replaced)).as_py())
            parts.insert(0, known.filter(pc.invert(is_replaced)))
        self._records, self._rows = concat(parts), None
        if self._records[KEY].num_chunks > 8 + math.isqrt(self._records.num_rows) // 16:
            self._records = self._records.combine_chunks()
