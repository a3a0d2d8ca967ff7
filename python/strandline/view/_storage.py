"""Stores the rows of one input.

A full refresh reads a DuckDB table, whose statistics the join optimizer needs. An incremental refresh needs random
access, which is much faster in Arrow. An input that supports incremental refreshes therefore writes its changes to a
`RowStore`, and updates its DuckDB table only before a full refresh. Both copies have the same row order.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pyarrow as pa

from strandline._sql.tables import quoted
from strandline.scan._arrays import without_views
from strandline.scan._index import RowIndex
from strandline.scan._row_store import RowStore, row_range

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline.view._database import Database
    from strandline.view._grouping import GroupHash

_ROW = "\x1frow"
# The number of full chunks that an input keeps in memory. Later chunks are memory-mapped.
_RESIDENT_CHUNKS = 8
# The arrays of removed rows are concatenated when there are this many.
_MAX_PENDING = 1000


class InputRows:
    """The current rows of an input, and their index."""

    def __init__(self, database: Database, pause: Callable[[float], object]) -> None:
        """Reserve a table name. `pause` is called between batches, and may raise to cancel the work."""
        self.index = RowIndex()
        self._database = database
        self._pause = pause
        self._table = database.new_table_name()
        self._slot = database.new_slot()
        self._inserted = database.new_slot()
        self._select_list = "*"
        self._store: RowStore | None = None
        self._group_hash: GroupHash | None = None
        # The row numbers up to which rows have been inserted into the DuckDB table and assigned to groups,
        # respectively.
        self._table_end = 0
        self._grouped_end = 0
        # The removed rows that the DuckDB table may still contain.
        self._removed: list[pa.Array] = []

    def create(self, index: RowIndex, empty: pa.Table, select_list: str, *, can_gather: bool) -> None:
        """Start over without rows. `select_list` casts the columns of `empty` to their SQL types."""
        self.index = index
        self._select_list = select_list
        self._store = RowStore(without_views(empty).schema, self._seal) if can_gather else None
        self._group_hash = None
        self._table_end = 0
        self._removed = []

        self._slot.set(without_views(empty))
        columns = f"*, 0::BIGINT AS {quoted(_ROW)}"
        self._database.execute(f"CREATE OR REPLACE TABLE {self._table} AS SELECT {columns} FROM ({self.gathered_sql})")

    def _seal(self, chunk: pa.Table, position: int) -> pa.Table:
        return chunk if position < _RESIDENT_CHUNKS else self._database.spill(chunk)

    @property
    def can_gather(self) -> bool:
        """Whether the input supports incremental refreshes."""
        return self._store is not None

    @property
    def table_sql(self) -> str:
        """The query for all rows as of the last `sync`."""
        return f"SELECT * EXCLUDE ({quoted(_ROW)}) FROM {self._table}"

    @property
    def gathered_sql(self) -> str:
        """The query for the rows of the last `gather`."""
        return f"SELECT {self._select_list} FROM {self._slot.name}"

    def append(self, rows: pa.Table) -> None:
        """Store the rows that were appended to the index."""
        self._pause(0)
        if self._store is None:
            self._insert(row_range(self._table_end, rows.num_rows), rows)
            self._table_end += rows.num_rows
        else:
            self._store.append(without_views(rows))

    def note_removed(self, rows: pa.Array) -> None:
        """Record the rows that were removed from the index."""
        if len(rows):
            self._removed.append(rows)
        if len(self._removed) >= _MAX_PENDING:
            self._removed = [pa.concat_arrays(self._removed)]

    def remove_where(self, condition: str) -> int:
        """Remove the unkeyed rows that match a condition, and return their count."""
        self.sync()
        removed = self._database.fetch(f"DELETE FROM {self._table} WHERE {condition} RETURNING {quoted(_ROW)}")[0]
        self.index.remove(removed)
        self._database.note_changed(len(removed))
        return len(removed)

    def _insert(self, numbers: pa.Array, rows: pa.Table) -> None:
        columns = "*" if self._select_list == "*" else f"{self._select_list}, {quoted(_ROW)}"
        self._inserted.set(rows.append_column(_ROW, numbers))
        self._database.execute(f"INSERT INTO {self._table} SELECT {columns} FROM {self._inserted.name}")
        self._database.note_changed(rows.num_rows)

    def sync(self) -> None:
        """Bring the DuckDB table up to date."""
        if self._removed:
            removed = pa.Table.from_arrays([pa.concat_arrays(self._removed)], ["row"])
            statement = f'DELETE FROM {self._table} WHERE {quoted(_ROW)} IN (FROM "strandline removed")'
            self._database.execute(statement, removed=removed)
            self._database.note_changed(removed.num_rows)
            self._removed = []

        if self._store is not None:
            for numbers, rows in self._store.live_chunks(self.index, self._table_end):
                self._pause(0)
                self._insert(numbers, rows)
            self._table_end = len(self._store)

    def compact(self, *, keep_tombstones: bool) -> None:
        """Reclaim the space of removed rows if they are the majority. Call this only between refreshes."""
        if not self.index.needs_compaction():
            return

        if self._store is None:
            self.sync()
            renumbered = f"SELECT * REPLACE (row_number() OVER () - 1 AS {quoted(_ROW)}) FROM {self._table}"
            self._database.execute(f"CREATE OR REPLACE TABLE {self._table} AS {renumbered}")
            self._table_end = len(self.index)
        else:
            self._store = self._store.compacted(self.index)
            self._database.execute(f"CREATE OR REPLACE TABLE {self._table} AS FROM {self._table} LIMIT 0")
            self._table_end = 0
            self._removed = []

        self.index.compact(keep_tombstones=keep_tombstones)
        self._grouped_end = len(self.index)

    def group_by(self, group_hash: GroupHash | None) -> None:
        """Set the expression that assigns rows to groups. `None` drops the Arrow copy until the next `create`."""
        if group_hash is None:
            self.sync()
            self._store = None
        if group_hash != self._group_hash:
            self._group_hash = group_hash
            self._grouped_end = 0
            self.index.clear_groups()

    def take_touched_groups(self) -> pa.Array:
        """Assign new rows to groups, and return the groups that have changed since the last call."""
        assert self._store is not None
        assert self._group_hash is not None

        expression, alias, params = self._group_hash
        query = f"SELECT {expression} FROM ({self.gathered_sql}) AS {quoted(alias)}"
        for numbers, rows in self._store.live_chunks(self.index, self._grouped_end):
            self._pause(0)
            self._slot.set(rows)
            self.index.assign_groups(numbers, self._database.fetch(query, params)[0])
        self._grouped_end = len(self._store)
        return self.index.take_touched_groups()

    def gather(self, groups: pa.Array) -> None:
        """Make the rows of these groups available as `gathered_sql`."""
        assert self._store is not None
        self._slot.set(self._store.take(self.index.group_rows(groups)).combine_chunks())
