"""In-memory keyed state, without I/O. Each micro-batch commits its changes to a compacted topic."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, TRUE, integer, text
from strandline._input.batch import DELETED
from strandline.pipeline._partition_buffer import KEY, NEVER, TIME
from strandline.scan._last_rows import last_of_each_key
from strandline.scan._row_store import KeyedTable

if TYPE_CHECKING:
    from collections.abc import Iterable

_COMMA = text(",").cast(pa.large_binary())
_NULL = text("\\N").cast(pa.large_binary())


def as_bytes(values: Any) -> Any:
    """Return a column as bytes. Non-binary values are converted to strings first."""
    if pa.types.is_nested(values.type):
        encoded = [None if value is None else repr(value).encode() for value in values.to_pylist()]
        return pa.array(encoded, pa.large_binary())

    is_bytes = pa.types.is_large_binary(values.type) or pa.types.is_binary(values.type)
    return (values if is_bytes else values.cast(pa.large_string())).cast(pa.large_binary())


def identities(columns: Iterable[Any]) -> Any:
    r"""Encode each row's key columns as bytes: escaped values joined by commas, with `\N` for null."""
    texts = []
    for column in columns:
        escaped = pc.replace_substring(pc.replace_substring(as_bytes(column), "\\", "\\\\"), ",", "\\,")
        texts.append(escaped.fill_null(_NULL))
    return texts[0] if len(texts) == 1 else pc.binary_join_element_wise(*texts, _COMMA)


class KeyedRows:
    """The latest row per key. Each row also has `KEY`, and `TIME`, the event time at which its `ttl` starts."""

    def __init__(self, fields: pa.Schema, ttl: int | None) -> None:
        """Create an empty state."""
        self.fields = fields
        self.ttl = ttl
        self.clock = NEVER
        self.schema = pa.schema([*fields, (KEY, pa.large_binary()), (TIME, pa.int64())])
        # The upserts and deletes since the last commit, with a `DELETED` column.
        self.changes: list[pa.Table] = []
        self._table = KeyedTable(self.schema)
        self._swept_at = NEVER

    def __len__(self) -> int:
        """Return the number of keys."""
        return len(self._table.index)

    def get(self, keys: Any = None) -> pa.Table:
        """Return the rows for `keys`, or all rows, in the order in which they were written."""
        table = self._table
        return table.store.take(table.live_rows() if keys is None else table.index.key_rows(keys))

    def has_others(self, keys: Any, known_keys: Any) -> bool:
        """Return whether the state contains a key that is in `keys` but not in `known_keys`."""
        rows = self._table.index.key_rows(keys)
        if not len(rows):
            return False
        known_rows = self._table.index.key_rows(known_keys)
        return not rows.equals(known_rows) and pc.is_in(rows, known_rows).false_count > 0

    def sample(self, limit: int) -> pa.Table:
        """Return up to `limit` rows."""
        return self._table.store.take(self._table.live_rows()[:limit])

    def put(self, rows: pa.Table) -> None:
        """Upsert rows, or delete them where `DELETED` is true, and record the changes for the next commit."""
        if DELETED not in rows.column_names:
            rows = rows.append_column(DELETED, pa.repeat(FALSE, rows.num_rows))
        if rows.num_rows:
            rows = last_of_each_key(rows, rows[KEY])
            self.restore(rows)
            self.changes.append(rows)

    def restore(self, rows: pa.Table) -> None:
        """Apply changes in order, without recording them."""
        self._table.upsert(rows.select(self.schema.names).cast(self.schema), rows[KEY], rows[DELETED])

    def is_expired(self, rows: pa.Table, times: Any) -> Any:
        """Return a mask of the rows whose `ttl` has expired at `times`."""
        if self.ttl is None:
            return pa.repeat(FALSE, rows.num_rows)
        times = integer(times) if isinstance(times, int) else times
        return pc.less_equal(pc.add(rows[TIME], integer(self.ttl)), times).fill_null(FALSE)

    def advance(self, clock: int) -> None:
        """Advance the event-time clock, and delete expired keys. The sweep runs at most once per `ttl`."""
        self.clock = max(self.clock, clock)
        if self.ttl is not None and self.clock >= self._swept_at + self.ttl:
            rows = self.get()
            self._swept_at = self.clock
            rows = rows.filter(self.is_expired(rows, self.clock))
            self.put(rows.append_column(DELETED, pa.repeat(TRUE, rows.num_rows)))
