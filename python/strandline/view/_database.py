"""DuckDB for one query that runs again and again.

It has one thread, because with more the sums of floats differ between two runs over the same rows, so each step would
write every row. Its tables are in a temporary file without a write-ahead log: a start loads them again.
"""

from __future__ import annotations

import tempfile
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import duckdb

from strandline._base.arrow import as_table
from strandline._sql.tables import quoted

if TYPE_CHECKING:
    from collections.abc import Iterator

    import pyarrow as pa

# The name of the attached file. It has a space, so that no query means it by accident.
_FILE = "strandline inputs"
# After so many changed rows the file is written, which compresses new rows and frees the room of deleted ones.
_CHECKPOINT_ROWS = 500_000


class Database:
    """A connection, and the file with its tables."""

    def __init__(self) -> None:
        """Create the file."""
        self._changed_rows = 0
        self._table_count = 0
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="strandline-view-")))
            config: Any = {"python_enable_replacements": False, "threads": 1, "temp_directory": str(folder / "spilled")}
            self.connection = stack.enter_context(duckdb.connect(config=config))
            self.connection.execute("SET TimeZone = 'UTC'")
            # In a notebook that cannot show a progress bar, DuckDB refuses even to switch it off.
            with suppress(duckdb.InvalidInputException):
                self.connection.execute("SET enable_progress_bar = false")
            file = folder / "inputs.duckdb"
            literal = str(file).replace("'", "''")
            self.connection.execute(f"ATTACH '{literal}' AS {quoted(_FILE)} (RECOVERY_MODE 'no_wal_writes')")
            # Without a name, the file takes no room after a kill. Windows cannot remove an open file.
            with suppress(PermissionError):
                file.unlink()
            self._resources = stack.pop_all()

    def close(self) -> None:
        """Close the connection, and delete the file."""
        with self._resources, suppress(duckdb.Error):
            self.connection.execute("PRAGMA disable_checkpoint_on_shutdown")

    def new_table_name(self) -> str:
        """Return a name for a table in the file."""
        self._table_count += 1
        return quoted(_FILE, "main", f"table {self._table_count}")

    def execute(self, statement: str, **tables: pa.Table | pa.RecordBatch) -> None:
        """Run a statement that reads these rows under the names `"strandline KEYWORD"`."""
        with self.registered(**tables):
            self.connection.execute(statement)

    def fetch(self, statement: str, **tables: pa.Table | pa.RecordBatch) -> pa.Table:
        """Run a statement as `execute` does, and return its rows."""
        with self.registered(**tables):
            return as_table(self.connection.sql(statement))

    @contextmanager
    def registered(self, **tables: Any) -> Iterator[None]:
        """Give rows the names `"strandline KEYWORD"` within the block."""
        for name, rows in tables.items():
            self.connection.register(f"strandline {name}", rows)
        try:
            yield
        finally:
            # After an error, the transaction takes no further statement, and its rollback drops the names.
            with suppress(duckdb.Error):
                for name in tables:
                    self.connection.unregister(f"strandline {name}")

    @contextmanager
    def rolled_back(self) -> Iterator[None]:
        """Undo all that the block creates. Within it, `now()` is one and the same time."""
        self.connection.begin()
        try:
            yield
        finally:
            self.connection.rollback()

    def note_changed(self, rows: int) -> None:
        """Count rows that were added or deleted, and write the file if they are many."""
        self._changed_rows += rows
        if self._changed_rows >= _CHECKPOINT_ROWS:
            self.connection.execute(f"CHECKPOINT {quoted(_FILE)}")
            self._changed_rows = 0
