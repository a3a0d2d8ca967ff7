"""Writes the records of a topic to a table, one micro-batch per transaction."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import sqlalchemy as sa

from strandline._delivery.sink import SinkTarget
from strandline._delivery.text_reader import TableColumns
from strandline._input.batch import DELETED, Reason, visible
from strandline._jobs.topics import RECORD_COLUMNS
from strandline._schemas import plain
from strandline._sql_sink import ddl
from strandline._sql_sink.database import is_row_error, quote, reason
from strandline._sql_sink.state import REJECTED, State, StateStore
from strandline._sql_sink.table import Table, TableName
from strandline.errors import PipelineError
from strandline.scan import _formats as formats

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline._delivery.sink import BaseSinkRunner
    from strandline._delivery.target import Checkpoint
    from strandline._input.batch import Batch
    from strandline._input.declared import Rejected

# Only this many rows at a time are converted to Python objects.
_CHUNK_ROWS = 16_384
_RECORD_TYPES = {"partition": pa.int32(), "offset": pa.int64(), "timestamp": pa.timestamp("ms", "UTC")}


def _declared_fields(runner: BaseSinkRunner) -> pa.Schema:
    """Return the fields of the topic's values, from `schema=` or the schema registry. Types are never inferred."""
    spec = runner.spec
    if spec.schema is not None:
        return pa.schema(spec.schema)

    topic = runner.client.topic(spec.topic)
    value_format: Any = spec.value_format
    if value_format == "auto":
        value_format = formats.of_fields(topic.scan, reads_all=True)
    if value_format == "schema" or value_format in plain.FORMATS:
        fields = topic.scan(value_format=value_format, columns=["value"]).schema
        return pa.schema([field.with_name(field.name.removeprefix("value.")) for field in fields])

    problem = f"table {spec.table} does not exist, and topic {spec.topic} has no records with a registered schema"
    advice = 'create the table, or pass the types of its columns, as in schema={"id": pyarrow.int64()}'
    raise PipelineError(f"{runner.title} cannot run, because {problem}: {advice}")


def _table_fields(runner: BaseSinkRunner) -> pa.Schema:
    """Return the columns of a new table."""
    spec = runner.spec
    declared = _declared_fields(runner)
    sources = spec.columns or {name: f"value.{name}" for name in [*declared.names, *spec.key]}

    fields = []
    for name, source in sources.items():
        field = source.removeprefix("value.")
        if source in RECORD_COLUMNS:
            fields.append((name, _RECORD_TYPES.get(source, pa.string())))
        elif field in declared.names:
            fields.append((name, declared.field(field).type))
        else:
            problem = f"its schema has no field {field!r}: choose from {', '.join(declared.names)}"
            raise PipelineError(f"{runner.title} cannot create table {spec.table}, because {problem}")
    return pa.schema(fields)


class SqlTarget(SinkTarget):
    """A table in a SQL database, on one connection."""

    def __init__(self, runner: BaseSinkRunner, db: sa.Connection) -> None:
        """Create the target without sending a request."""
        super().__init__(runner)
        self._db = db
        self._name = TableName.parse(runner.spec.table)
        self._store = StateStore(db, runner.name, runner.spec.table)

    def resume(self) -> Checkpoint:
        """Create a missing table, verify the checkpoint, and take ownership of it."""
        db = self._db
        spec = self.runner.spec
        with db.begin():
            saved = self._store.load()
            is_missing = not self._name.exists(db)
        if is_missing:
            # Check first: once the table exists, nothing shows that it lacks the earlier rows.
            if saved is not None and saved.run is not None and saved.state.table == spec.table:
                raise self.runner.needs_reset(f"table {spec.table} was dropped", "create it and start over")
            ddl.create(db, *self._name, ddl.columns_for(_table_fields(self.runner), spec.key, db.dialect))

        self.describe()
        if spec.errors == "reject":
            self._store.create(REJECTED)
        checkpoint = self._store.acquire(self.runner, self._verify).checkpoint
        assert checkpoint is not None
        return checkpoint

    def _verify(self, saved: State | None) -> State:
        table = self.runner.spec.table
        if saved is None:
            return State(table, self.seek(None))
        if saved.checkpoint is not None and saved.table != table:
            raise self.needs_reset(f"its table changed from {saved.table} to {table}")
        # After a reset, the sink appends to the rows that the reset has kept.
        return State(table, self.seek(saved.checkpoint or self.runner.first_checkpoint()))

    def keep_alive(self) -> None:
        """Raise if another run has taken over."""
        self._store.check_owner(self.runner)

    def may_have_rows(self) -> bool:
        """Return whether the table contains rows."""
        return not self._name.is_empty(self._db)

    def describe(self) -> TableColumns:
        """Return the table's current columns."""
        spec = self.runner.spec
        with self._db.begin():
            table = self._target = Table(self._db, spec, spec.key)

        spec.check_writable(table.types)
        quoted = partial(quote, self._db.dialect)
        name = self._name.quoted(self._db)
        return TableColumns(name, list(table.types), table.generated, table.with_defaults, lambda rows: rows, quoted)

    def write(self, batch: Batch, checkpoint: Checkpoint) -> None:
        """Save the checkpoint, the rows and the rejected records in one transaction."""
        checkpoint = checkpoint._replace(named_columns=self.named_columns)
        with self._db.begin():
            self._store.save(self.runner, State(self.runner.spec.table, checkpoint))
            self.write_rows(batch, checkpoint)
        self.runner.note_committed(checkpoint)

    def try_to_write(self, rows: pa.Table, *, is_last: bool) -> tuple[Reason, str] | None:
        """Write all rows, or return why one of them is invalid."""
        savepoint = self._db.begin_nested()
        try:
            problem = self._write_chunks(rows)
        except sa.exc.DBAPIError as error:
            if not is_row_error(self._db.dialect, error):
                raise
            problem = reason(error)

        if problem is None:
            savepoint.commit()
            return None
        savepoint.rollback()
        return Reason.TABLE_MISMATCH, problem

    def _write_chunks(self, rows: pa.Table) -> str | None:
        """Write rows until one has a value that its column cannot store, and return that problem."""
        for start in range(0, rows.num_rows, _CHUNK_ROWS):
            self.runner.pause(0)
            chunk = rows.slice(start, _CHUNK_ROWS)
            texts = visible(chunk)
            values, problems = self._target.parse(texts)
            if problems:
                return problems[min(problems)]
            self._target.write(texts.column_names, values, chunk[DELETED].to_pylist())
        return None

    def write_rejected(self, records: Iterable[Rejected]) -> str:
        """Insert invalid records into the table `strandline_rejected`, and return its name."""
        self._store.write_rejected(self.runner.spec.topic, records)
        return REJECTED
