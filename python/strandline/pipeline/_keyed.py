"""Rows by key in memory, whose changes a step commits to a compacted topic. It has no I/O.

A lookup and a change cost the same for any number of keys: a dict has the position of each key's row in a list of
tables, to which changes are appended. The tables are rewritten once most of their rows are outdated.
"""

from __future__ import annotations

from itertools import islice, repeat
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, TRUE, empty_table, integer, integers, text
from strandline.pipeline._lanes import KEY, NEVER, TIME, TOMBSTONE, count_before
from strandline.scan._last_rows import last_of_each_key

if TYPE_CHECKING:
    from collections.abc import Iterable

# Tables of so many rows are not joined, because a column of text holds 2 GiB at most.
_FULL = 1 << 18
_COMMA = text(",").cast(pa.large_binary())
_NULL = text("\\N").cast(pa.large_binary())


def as_bytes(values: Any) -> Any:
    """Return the bytes of a column, or those of its text."""
    if pa.types.is_nested(values.type):
        return pa.array([None if it is None else repr(it).encode() for it in values.to_pylist()], pa.large_binary())
    is_bytes = pa.types.is_large_binary(values.type) or pa.types.is_binary(values.type)
    return (values if is_bytes else values.cast(pa.large_string())).cast(pa.large_binary())


def identities(columns: Iterable[Any]) -> Any:
    r"""Return bytes that are equal for equal keys: the texts of the columns between commas, and `\N` for null."""
    texts = []
    for column in columns:
        escaped = pc.replace_substring(pc.replace_substring(as_bytes(column), "\\", "\\\\"), ",", "\\,")
        texts.append(escaped.fill_null(_NULL))
    return texts[0] if len(texts) == 1 else pc.binary_join_element_wise(*texts, _COMMA)


class KeyedRows:
    """The last row of each key. Beside its fields, a row has `KEY`, and in `TIME` the time from which `ttl` counts."""

    def __init__(self, fields: pa.Schema, ttl: int | None) -> None:
        """Create it without rows."""
        self.fields, self.ttl, self.clock = fields, ttl, NEVER
        self.schema = pa.schema([*fields, (KEY, pa.large_binary()), (TIME, pa.int64())])
        # The rows that were put since the last commit, with the column `TOMBSTONE`.
        self.changes: list[pa.Table] = []
        self._positions: dict[bytes, int] = {}
        self._tables: list[pa.Table] = []
        self._swept_at = NEVER

    def __len__(self) -> int:
        """Return the number of keys."""
        return len(self._positions)

    def get(self, keys: Any = None) -> pa.Table:
        """Return the rows of these distinct keys, or of all, in the order in which they were put."""
        if keys is None:
            return self._at(self._positions.values())
        return self._at(map(self._positions.get, keys.to_pylist(), repeat(-1)))

    def some(self, most: int) -> pa.Table:
        """Return the rows of up to so many keys."""
        return self._at(islice(self._positions.values(), most))

    def _at(self, found: Iterable[int]) -> pa.Table:
        """Return the rows at these positions, in ascending order. A negative position has no row."""
        positions = integers(list(found)).sort()
        parts = []
        first = 0
        start = count_before(positions, 0)
        for table in self._tables:
            end = count_before(positions, first + table.num_rows)
            if start < end:
                parts.append(table.take(pc.subtract(positions[start:end], integer(first))))
            first += table.num_rows
            start = end
        return pa.concat_tables(parts) if parts else empty_table(self.schema)

    def put(self, rows: pa.Table) -> None:
        """Replace the rows of keys, or delete those with `TOMBSTONE`, and note the change."""
        if TOMBSTONE not in rows.column_names:
            rows = rows.append_column(TOMBSTONE, pa.repeat(FALSE, rows.num_rows))
        if rows.num_rows:
            self.changes.append(self.restore(rows))

    def restore(self, rows: pa.Table) -> pa.Table:
        """Apply changes in their order, and return the last one of each key."""
        rows = last_of_each_key(rows, rows[KEY])
        for key in rows[KEY].filter(rows[TOMBSTONE]).to_pylist():
            self._positions.pop(key, None)
        self._append(rows.filter(pc.invert(rows[TOMBSTONE])).select(self.schema.names).cast(self.schema))
        if sum(map(len, self._tables)) > 3 * len(self) + 4096:
            current, self._tables = self.get(), []
            for first in range(0, current.num_rows, _FULL):
                self._append(current[first : first + _FULL])
        return rows

    def _append(self, rows: pa.Table) -> None:
        tables, first = self._tables, sum(map(len, self._tables))
        self._positions.update(zip(rows[KEY].to_pylist(), range(first, first + rows.num_rows), strict=True))
        tables.append(rows.combine_chunks())
        while len(tables) > 1 and len(tables[-2]) < min(_FULL, 2 * len(tables[-1]) + 1024):
            tables[-2:] = [pa.concat_tables(tables[-2:]).combine_chunks()]

    def is_expired(self, rows: pa.Table, times: Any) -> Any:
        """Return for each row whether its `ttl` has passed at a time."""
        if self.ttl is None:
            return pa.repeat(FALSE, rows.num_rows)
        times = integer(times) if isinstance(times, int) else times
        return pc.less_equal(pc.add(rows[TIME], integer(self.ttl)), times).fill_null(FALSE)

    def advance(self, clock: int) -> None:
        """Move the clock. Expired keys are deleted once for each `ttl`, so each row is looked at twice at most."""
        self.clock = max(self.clock, clock)
        if self.ttl is not None and self.clock >= self._swept_at + self.ttl:
            rows, self._swept_at = self.get(), self.clock
            rows = rows.filter(self.is_expired(rows, self.clock))
            self.put(rows.append_column(TOMBSTONE, pa.repeat(TRUE, rows.num_rows)))
