"""The DuckDB connection and the temporary files of one query that runs repeatedly.

DuckDB uses one thread, because parallel floating-point sums differ from run to run, and each refresh would then rewrite
every row. Tables live in a temporary file without a write-ahead log, since startup reloads them.
"""

from __future__ import annotations

import itertools
import logging
import tempfile
import weakref
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import duckdb
import pyarrow as pa

from strandline._base.arrow import as_table
from strandline._sql.tables import quoted
from strandline.view._chunk_file import ChunkFile, explaining_write_errors

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

LOG = logging.getLogger("strandline")
# Whether `Slot.set_stream` is safe. DuckDB 1 passes streams through a pyarrow scanner, which reads ahead in another
# thread and rejects some of the filters that a join pushes down.
CAN_STREAM = int(duckdb.__version__.partition(".")[0]) >= 2
# The name of the attached database. The space keeps queries from referring to it by accident.
_FILE = "strandline inputs"
# Checkpoint the file after this many changed rows, which compresses new rows and reclaims the space of deleted ones.
_CHECKPOINT_ROWS = 500_000


class _Stream:
    """Exports rows only as an Arrow stream, so that DuckDB evaluates filters itself instead of through pyarrow."""

    def __init__(self, schema: pa.Schema, read: Callable[[], pa.Table | pa.RecordBatchReader]) -> None:
        self.schema = schema
        self.read = read

    def __arrow_c_schema__(self) -> object:
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        return self.read().__arrow_c_stream__(requested_schema)


class Slot:
    """A name for Arrow rows that can be replaced without changing DuckDB's catalog.

    The schema must not change inside `Database.rolled_back`.
    """

    def __init__(self, connection: Any, name: str, on_error: Callable[[BaseException], None]) -> None:
        """Reserve the name. `on_error` receives any exception that interrupts a stream."""
        self.name = quoted(name)
        self._unquoted_name = name
        self._connection = connection
        self._on_error = on_error
        self._stream: _Stream | None = None

    def set(self, rows: pa.Table) -> None:
        """Replace the rows."""
        self._replace(rows.schema, lambda: rows)

    def set_stream(self, schema: pa.Schema, chunks: Callable[[], Iterator[pa.Table]]) -> None:
        """Replace the rows with those that `chunks` yields. It is called each time DuckDB scans the slot."""
        self._replace(schema, lambda: pa.RecordBatchReader.from_batches(schema, self._batches(chunks)))

    def _replace(self, schema: pa.Schema, read: Callable[[], pa.Table | pa.RecordBatchReader]) -> None:
        if self._stream is not None and self._stream.schema == schema:
            self._stream.read = read
        else:
            self._stream = _Stream(schema, read)
            self._connection.register(self._unquoted_name, self._stream)

    def _batches(self, chunks: Callable[[], Iterator[pa.Table]]) -> Iterator[pa.RecordBatch]:
        try:
            for chunk in chunks():
                yield from chunk.to_batches()
        except GeneratorExit:
            raise
        except BaseException as error:
            self._on_error(error)
            raise

    def close(self) -> None:
        """Free the rows."""
        if self._stream is not None:
            self._connection.unregister(self._unquoted_name)
            self._stream = None


class Database:
    """A DuckDB connection and the temporary file that stores its tables."""

    def __init__(self) -> None:
        """Open a DuckDB connection, and attach a temporary database file for the query's inputs."""
        self._changed_rows = 0
        self._name_counter = itertools.count()
        self._undeleted_spill_files: list[Path] = []
        self._chunk_files: weakref.WeakSet[ChunkFile] = weakref.WeakSet()
        # The exception that interrupted a stream during the current statement.
        self._stream_error: BaseException | None = None

        with ExitStack() as stack:
            temporary = tempfile.TemporaryDirectory(prefix="strandline-view-", ignore_cleanup_errors=True)
            directory = self._directory = Path(stack.enter_context(temporary))

            config: Any = {
                "python_enable_replacements": False,
                # Parallel floating-point sums differ between runs, so each refresh would rewrite every row.
                "threads": 1,
                "temp_directory": str(directory / "spilled"),
            }
            self.connection = stack.enter_context(duckdb.connect(config=config))
            self.connection.execute("SET TimeZone = 'UTC'")
            # In a notebook that cannot show a progress bar, DuckDB raises an error even when disabling it.
            with suppress(duckdb.InvalidInputException):
                self.connection.execute("SET enable_progress_bar = false")

            file = directory / "inputs.duckdb"
            literal = str(file).replace("'", "''")
            self.connection.execute(f"ATTACH '{literal}' AS {quoted(_FILE)} (RECOVERY_MODE 'no_wal_writes')")
            # DuckDB keeps the file open. Unlinking it now frees its space even if the process is killed.
            _try_unlink(file)

            self._resources = stack.pop_all()

    def close(self) -> None:
        """Close the connection, and delete the files."""
        for file in self._chunk_files:
            file.close()
        with self._resources, suppress(duckdb.Error):
            self.connection.execute("PRAGMA disable_checkpoint_on_shutdown")

    def new_table_name(self) -> str:
        """Return a name for a table in the file."""
        return quoted(_FILE, "main", f"table {next(self._name_counter)}")

    def new_slot(self) -> Slot:
        """Return a slot with an unused name."""
        return Slot(self.connection, f"strandline slot {next(self._name_counter)}", self._note_stream_error)

    def _note_stream_error(self, error: BaseException) -> None:
        self._stream_error = error

    @contextmanager
    def _raising_stream_errors(self) -> Iterator[None]:
        """Raise a stream's own exception, such as `KeyboardInterrupt`, of which DuckDB keeps only the message."""
        self._stream_error = None
        try:
            yield
        except Exception:
            if self._stream_error is None:
                raise
            raise self._stream_error from None

    def disable_batch_merging(self) -> None:
        """Stop DuckDB from merging the output of filters and joins into batches of 2,048 rows."""
        try:
            self.connection.execute("SET enable_caching_operators = false")
        except duckdb.CatalogException as error:
            LOG.warning("DuckDB may keep 2,048 of a view's large rows in memory after a filter or a join: %s", error)

    def new_chunk_file(self) -> ChunkFile:
        """Return an empty file that is deleted no later than the database."""
        file = ChunkFile(self._ensure_directory())
        self._chunk_files.add(file)
        return file

    def _ensure_directory(self) -> Path:
        # A temp file cleaner may have removed the directory, because it is usually empty.
        self._directory.mkdir(mode=0o700, exist_ok=True)
        return self._directory

    def spill(self, rows: pa.Table) -> pa.Table:
        """Return a memory-mapped copy of a table, which the operating system can page out."""
        path = self._ensure_directory() / f"rows-{next(self._name_counter)}.arrow"
        with (
            explaining_write_errors(),
            pa.OSFile(str(path), "wb") as file,
            pa.ipc.new_stream(file, rows.schema) as writer,
        ):
            writer.write_table(rows)

        with pa.memory_map(str(path)) as file:
            mapped = pa.ipc.open_stream(file).read_all()
        # A mapping outlives its file's name. Where a mapped file cannot be deleted, retry on the next spill.
        self._undeleted_spill_files = [
            spilled for spilled in (*self._undeleted_spill_files, path) if not _try_unlink(spilled)
        ]
        return mapped

    def execute(self, statement: str, **tables: pa.Table | pa.RecordBatch) -> None:
        """Run a statement that reads these rows under the names `"strandline KEYWORD"`."""
        with self._registering_tables(**tables):
            self.connection.execute(statement)

    def fetch(self, statement: str, params: Any = None) -> pa.Table:
        """Run a statement and return its rows."""
        with self._raising_stream_errors():
            return as_table(self.connection.sql(statement, params=params))

    @contextmanager
    def _registering_tables(self, **tables: Any) -> Iterator[None]:
        """Register each table under the name `"strandline KEYWORD"` for the duration of the block."""
        for name, rows in tables.items():
            self.connection.register(f"strandline {name}", rows)
        try:
            yield
        finally:
            # After an error, the transaction rejects further statements, and its rollback drops the names.
            with suppress(duckdb.Error):
                for name in tables:
                    self.connection.unregister(f"strandline {name}")

    @contextmanager
    def rolled_back(self) -> Iterator[None]:
        """Run the block in a transaction that is rolled back afterwards. `now()` is constant within it."""
        self.connection.begin()
        try:
            with self._raising_stream_errors():
                yield
        finally:
            self.connection.rollback()

    def note_changed(self, rows: int) -> None:
        """Count added or deleted rows, and checkpoint the file once there are enough."""
        self._changed_rows += rows
        if self._changed_rows >= _CHECKPOINT_ROWS:
            self.connection.execute(f"CHECKPOINT {quoted(_FILE)}")
            self._changed_rows = 0


def _try_unlink(path: Path) -> bool:
    """Unlink a file that may be in use, so that a killed process leaves nothing behind. Windows does not allow that."""
    try:
        path.unlink()
    except PermissionError:
        return False
    return True
