"""Stores an input's rows in a DuckDB table, unless they are large.

A full refresh reads a DuckDB table, whose statistics the join optimizer needs. An incremental refresh needs random
access, which is much faster in Arrow. An input that supports incremental refreshes therefore writes its changes to a
`RowStore`, and updates its DuckDB table only before a full refresh. Both copies have the same row order.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline._sql.tables import quoted
from strandline.scan._arrays import without_views
from strandline.scan._row_store import RowStore, row_range
from strandline.view._database import CAN_STREAM
from strandline.view._storage import ROW, InputRows

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline.view._database import Database
    from strandline.view._grouping import GroupHash

LOG = logging.getLogger("strandline")
# The number of full chunks that an input keeps in memory. Later chunks are memory-mapped.
_RESIDENT_CHUNKS = 8
# The arrays of removed rows are concatenated when there are this many.
_MAX_PENDING = 1000
# The rows of a batch are large if they have at least this size on average.
_LARGE_ROW_BYTES = 4 << 10
# A table accepts this many bytes of large rows, or as many as it has received in small rows if that is more.
_MAX_LARGE_BYTES = 32 << 20


class RowsTooLarge(Exception):
    """An input consists mostly of large rows, so it must be reloaded as `StreamedRows`."""


class TableRows(InputRows):
    """Rows in a DuckDB table."""

    def __init__(self, database: Database, pause: Callable[[float], object]) -> None:
        """Reserve a table name."""
        super().__init__(database, pause)
        self._table = database.new_table_name()
        self._insert_slot = database.new_slot()
        # The row number up to which rows have been inserted into the DuckDB table.
        self._table_end = 0
        # The removed rows that the DuckDB table may still contain.
        self._removed_rows: list[pa.Array] = []
        # The bytes that have been appended since the last `create`.
        self._large_bytes = 0
        self._small_bytes = 0
        self._has_warned = False

    def _reset(self, schema: pa.Schema) -> None:
        self._store = RowStore(schema, self._seal) if self.can_gather else None
        self._table_end = 0
        self._removed_rows = []
        self._large_bytes = 0
        self._small_bytes = 0

        columns = f"*, 0::BIGINT AS {quoted(ROW)}"
        self._database.execute(f"CREATE OR REPLACE TABLE {self._table} AS SELECT {columns} FROM ({self._slot_sql})")

    def _seal(self, chunk: pa.Table, position: int) -> pa.Table:
        return chunk if position < _RESIDENT_CHUNKS else self._database.spill(chunk)

    def drop(self) -> None:
        """Free the rows. This object must not be used afterwards."""
        self._store = None
        self._slot.close()
        self._insert_slot.close()
        self._database.execute(f"DROP TABLE {self._table}")

    @property
    def table_sql(self) -> str:
        """The query for all rows as of the last `sync`."""
        return f"SELECT * EXCLUDE ({quoted(ROW)}) FROM {self._table}"

    @property
    def gathered_sql(self) -> str:
        """The query for the rows of the last `gather`."""
        return self._slot_sql

    def append(self, rows: pa.Table) -> None:
        """Store the rows that were appended to the index. Raises `RowsTooLarge`."""
        self._pause(0)
        self._count_bytes(rows)

        if self._store is None:
            self._insert(row_range(self._table_end, rows.num_rows), rows)
            self._table_end += rows.num_rows
        else:
            self._store.append(without_views(rows))

    def _count_bytes(self, rows: pa.Table) -> None:
        size = rows.get_total_buffer_size()
        if size >= _LARGE_ROW_BYTES * rows.num_rows:
            self._large_bytes += size
        else:
            self._small_bytes += size

        if self._large_bytes <= max(_MAX_LARGE_BYTES, self._small_bytes):
            return
        if CAN_STREAM:
            raise RowsTooLarge
        if not self._has_warned:
            self._has_warned = True
            LOG.warning("a view's memory usage grows with its large records: upgrade to DuckDB 2.0 or later")

    def note_removed(self, rows: pa.Array) -> None:
        """Remember the rows to delete from the table."""
        if len(rows):
            self._removed_rows.append(rows)
        if len(self._removed_rows) >= _MAX_PENDING:
            self._removed_rows = [pa.concat_arrays(self._removed_rows)]

    def remove_where(self, condition: str) -> int:
        """Remove the unkeyed rows that match a condition, and return their count."""
        self.sync()
        removed = self._database.fetch(f"DELETE FROM {self._table} WHERE {condition} RETURNING {quoted(ROW)}")[0]
        self.index.remove(removed)
        self._database.note_changed(len(removed))
        return len(removed)

    def _insert(self, numbers: pa.Array, rows: pa.Table) -> None:
        columns = "*" if self._select_list == "*" else f"{self._select_list}, {quoted(ROW)}"
        self._insert_slot.set(rows.append_column(ROW, numbers))
        self._database.execute(f"INSERT INTO {self._table} SELECT {columns} FROM {self._insert_slot.name}")
        self._database.note_changed(rows.num_rows)

    def sync(self) -> None:
        """Bring the DuckDB table up to date."""
        if self._removed_rows:
            removed = pa.Table.from_arrays([pa.concat_arrays(self._removed_rows)], ["row"])
            statement = f'DELETE FROM {self._table} WHERE {quoted(ROW)} IN (FROM "strandline removed")'
            self._database.execute(statement, removed=removed)
            self._database.note_changed(removed.num_rows)
            self._removed_rows = []

        if self._store is not None:
            for numbers, rows in self._store.live_chunks(self.index, self._table_end):
                self._pause(0)
                self._insert(numbers, rows)
            self._table_end = len(self._store)

    def gather(self, groups: pa.Array) -> None:
        """Copy the rows of these groups into memory."""
        assert self._store is not None
        self._slot.set(self._store.take(self.index.group_rows(groups)).combine_chunks())

    def _drop_removed_rows(self) -> None:
        if self._store is None:
            self.sync()
            renumbered = f"SELECT * REPLACE (row_number() OVER () - 1 AS {quoted(ROW)}) FROM {self._table}"
            self._database.execute(f"CREATE OR REPLACE TABLE {self._table} AS {renumbered}")
            self._table_end = len(self.index)
        else:
            self._store = self._store.compacted(self.index, self._seal)
            self._database.execute(f"CREATE OR REPLACE TABLE {self._table} AS FROM {self._table} LIMIT 0")
            self._table_end = 0
            self._removed_rows = []

    def group_by(self, group_hash: GroupHash | None) -> None:
        """Set the expression that assigns rows to groups. `None` drops the Arrow copy until the next `create`."""
        if group_hash is None:
            self.sync()
            self._store = None
        super().group_by(group_hash)
