"""The last row of each key, for the tables of pipelines. `src/tables/scan/last_records.rs` has the same rule.

In a partition the last row counts. If a key is in several partitions, the newest timestamp among their last rows
decides, and then the greater partition. A tombstone removes its key, and rows without a key are left out.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import combined, integer
from strandline.scan._arrays import row_numbers

if TYPE_CHECKING:
    from collections.abc import Callable


class Names(NamedTuple):
    """The names of the columns that decide."""

    key: str
    partition: str
    timestamp: str
    tombstone: str


def last_of_each_key(rows: pa.Table, keys: Any) -> pa.Table:
    """Return the last row of each key that is not null, in their order."""
    # This takes a third of the time of `group_by`.
    encoded = pc.dictionary_encode(combined(keys))
    if len(encoded.dictionary) == rows.num_rows:
        return rows
    backwards = pc.subtract(integer(rows.num_rows - 1), row_numbers(rows.num_rows))
    numbers = row_numbers(len(encoded.dictionary)).cast(encoded.indices.type)
    # `index_in` finds the first row of each key.
    found = pc.index_in(numbers, encoded.indices.take(backwards))
    return rows.take(backwards.take(found).sort())


class LastRows:
    """Keeps the last row of each key; see the module. Its memory grows with the keys, not with the rows."""

    def __init__(self, names: Names, concat: Callable[[list[pa.Table]], pa.Table] = pa.concat_tables) -> None:
        """Create it without rows; `concat` joins tables whose columns may differ."""
        self._names = names
        self._concat = concat
        # The last row of each key in each partition, also if it is a tombstone.
        self.records: pa.Table | None = None
        self._has_moved_keys = False
        self._rows: pa.Table | None = None

    def add(self, partition: int, rows: pa.Table) -> None:
        """Add the next rows of a partition, in the order of their offsets. This looks at each known key once."""
        key = self._names.key
        parts = [last_of_each_key(rows, rows[key])]
        if (known := self.records) is not None:
            has_key = pc.is_in(known[key], parts[0][key])
            is_replaced = pc.and_(has_key, pc.equal(known[self._names.partition], integer(partition)))
            self._has_moved_keys |= bool(pc.any(pc.xor(has_key, is_replaced)).as_py())
            parts.insert(0, known.filter(pc.invert(is_replaced)))
        self.records, self._rows = self._concat(parts), None
        if self.records[key].num_chunks > 8 + math.isqrt(self.records.num_rows) // 16:
            self.records = self.records.combine_chunks()

    def rows(self) -> pa.Table | None:
        """Return the row of each key that has a value; `None` before the first rows."""
        key, partition, timestamp, tombstone = self._names
        if self._rows is None and (rows := self.records) is not None:
            if self._has_moved_keys:
                rows = rows.sort_by([(timestamp, "ascending"), (partition, "ascending")])
                rows = last_of_each_key(rows, rows[key])
            self._rows = rows.filter(pc.invert(rows[tombstone])) if pc.any(rows[tombstone]).as_py() else rows
        return self._rows
