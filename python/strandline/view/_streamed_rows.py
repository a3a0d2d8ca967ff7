"""Stores an input's large rows in a temporary file, and streams them to DuckDB one chunk at a time.

DuckDB caches its tables, and scans them 2,048 rows at a time regardless of their size. With rows of 1 MB, that alone
is 2 GB. It reads an Arrow stream in the stream's own batches, which are bounded in bytes.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline._base.arrow import empty_table
from strandline._sql.tables import quoted
from strandline.scan._arrays import without_views
from strandline.scan._row_store import RowStore
from strandline.view._storage import ROW, InputRows

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline.scan._row_store import Seal
    from strandline.view._database import Database

# Up to this many bytes of removed rows never trigger a compaction.
_TOLERATED_BYTES = 64 << 20
# The approximate size of a small row in a hash table.
_SMALL_ROW_BYTES = 64


class StreamedRows(InputRows):
    """Rows in a `ChunkFile`."""

    _store: RowStore

    def __init__(self, database: Database, pause: Callable[[float], object]) -> None:
        """Prepare the database for small batches."""
        super().__init__(database, pause)
        self._all_rows = database.new_slot()
        self._no_rows = database.new_slot()
        self._gathered_count = 0
        database.disable_batch_merging()

    def _reset(self, schema: pa.Schema) -> None:
        self._store = RowStore(schema, self._new_seal())
        self._all_rows.set_stream(schema.append(pa.field(ROW, pa.int64())), self._numbered_chunks)
        self._no_rows.set(empty_table(schema))

    def _new_seal(self) -> Seal:
        """Return a function that writes full chunks to a new file."""
        file = self._database.new_chunk_file()
        return lambda chunk, _position: file.append(chunk)

    @property
    def table_sql(self) -> str:
        """The query for all rows."""
        return self._with_estimate(f"SELECT * EXCLUDE ({quoted(ROW)}) FROM {self._all_rows.name}", len(self.index))

    @property
    def gathered_sql(self) -> str:
        """The query for the rows of the last `gather`."""
        return self._with_estimate(f"FROM {self._slot.name}", self._gathered_count)

    def _with_estimate(self, query: str, row_count: int) -> str:
        """Return a query for the same rows that tells DuckDB's optimizer how large they are.

        DuckDB assumes that a stream has one row, so a join would load the stream into its hash table. The added cross
        product is empty, but its estimate is the number of small rows that would need as much memory.
        """
        size = self._store.sealed_bytes * row_count // max(len(self._store), 1)
        # A power of two rarely changes, so the input's name is rarely redefined.
        estimate = 1 << (size // _SMALL_ROW_BYTES).bit_length()

        no_rows = self._no_rows.name
        cross_product = f"SELECT {no_rows}.* FROM range({estimate}), {no_rows}"
        return f"SELECT {self._select_list} FROM ({query} UNION ALL {cross_product})"

    def _numbered_chunks(self) -> Iterator[pa.Table]:
        for numbers, rows in self._store.live_chunks(self.index):
            self._pause(0)
            yield rows.append_column(ROW, numbers)

    def append(self, rows: pa.Table) -> None:
        """Store the rows that were appended to the index."""
        self._pause(0)
        self._store.append(without_views(rows))

    def note_removed(self, rows: pa.Array) -> None:
        """Do nothing, because each stream consults the index."""

    def sync(self) -> None:
        """Do nothing, because each stream consults the index."""

    def remove_where(self, condition: str) -> int:
        """Remove the unkeyed rows that match a condition, and return their count."""
        removed = self._database.fetch(f"SELECT {quoted(ROW)} FROM {self._all_rows.name} WHERE {condition}")[0]
        self.index.remove(removed)
        return len(removed)

    def gather(self, groups: pa.Array) -> None:
        """Select the rows of these groups, without reading them yet."""
        numbers = self.index.group_rows(groups)
        self._gathered_count = len(numbers)
        self._slot.set_stream(self._store.schema, partial(self._gathered_chunks, numbers))

    def _gathered_chunks(self, numbers: pa.Array) -> Iterator[pa.Table]:
        for rows in self._store.take_chunks(numbers):
            self._pause(0)
            yield rows

    def _needs_compaction(self) -> bool:
        # The index counts rows, so it does not notice a few large rows that are replaced among many small ones.
        removed_bytes = self._store.removed_bytes(self.index)
        live_bytes = self._store.sealed_bytes - removed_bytes
        return removed_bytes > max(live_bytes, _TOLERATED_BYTES) or super()._needs_compaction()

    def _drop_removed_rows(self) -> None:
        self._store = self._store.compacted(self.index, self._new_seal())
