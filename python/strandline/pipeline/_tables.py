"""Keeps the last row of each key for an input that is a table."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline.pipeline._fields import concat
from strandline.pipeline._inputs import by_partition
from strandline.pipeline._lanes import ERROR, KEY, PARTITION, STAMP, TOMBSTONE
from strandline.scan._last_rows import LastRows, Names

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline._jobs.topics import Ranges
    from strandline.pipeline._inputs import Reader

_NAMES = Names(KEY, PARTITION, STAMP, TOMBSTONE)


class KeptTable:
    """The last row of each key of a topic, by the rule of `Topic.latest`.

    It changes only by reading the topic, also if that is the pipeline's own output. So it equals the table that a
    restart loads.
    """

    def __init__(self, reader: Reader) -> None:
        """Create it without rows."""
        self.reader = reader
        self.next: dict[int, int] = {}
        self._last = LastRows(_NAMES, concat)

    def read(self, ends: Ranges) -> None:
        """Read up to the ends of these offsets."""
        while unread := {
            partition: (start, min(end, start + self.reader.spec.batch_rows * 4))
            for partition, (first, end) in ends.items()
            if (start := max(first, self.next.get(partition, 0))) < end
        }:
            table = self.reader.read(unread)
            if self._last.records is not None and self._key_type(self._last.records) != self._key_type(table):
                # The keys of the records have stood in for a field that has got its first value.
                self.next, self._last = {}, LastRows(_NAMES, concat)
                continue
            for partition, rows in by_partition(table):
                self._last.add(partition, rows.filter(rows[ERROR].is_null()))
            self.next.update({partition: end for partition, (_, end) in unread.items()})

    def _key_type(self, rows: pa.Table) -> pa.DataType | None:
        key = self.reader.spec.tables[self.reader.name].key
        return rows[key].type if key in rows.column_names else None

    def update(self, ends: Ranges) -> pa.Table:
        """Read up to the ends of these offsets, and return the table."""
        self.read(ends)
        rows = self._last.rows()
        return self.reader.empty() if rows is None else rows
