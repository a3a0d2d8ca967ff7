"""Replicates a view or captured table. A replica owns its table, so a snapshot replaces all rows."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import pyarrow as pa
import sqlalchemy as sa

from strandline._base.arrow import empty_table
from strandline._delivery.target import Checkpoint, TableTarget
from strandline._jobs.display import newest_rows
from strandline._jobs.origins import failovers_in
from strandline._sql.table_values import text_of
from strandline._sql.table_version import Bookmark
from strandline._sql.tables import quoted
from strandline._sql_sink import ddl
from strandline._sql_sink.database import is_row_error, quote, reason
from strandline._sql_sink.state import State, StateStore
from strandline._sql_sink.table import Table, TableName
from strandline.errors import PipelineError

if TYPE_CHECKING:
    from strandline._delivery.sink import BaseSinkRunner
    from strandline._sql.table_values import Converter
    from strandline._sql.table_version import Changes, TableVersion

# DuckDB's Arrow types for these would lose values.
_ARROW_TYPES = {"hugeint": pa.decimal128(38, 0), **dict.fromkeys(("time with time zone", "uuid"), pa.string())}


def bookmark_of(state: State) -> Bookmark | None:
    """Return the bookmark of a replica, unless it is new or was reset."""
    if state.checkpoint is None or state.digest is None:
        return None
    return Bookmark(state.checkpoint.offsets, state.digest)


class SqlReplica(TableTarget):
    """A table in a SQL database that replicates a view or captured table, on one connection."""

    def __init__(self, runner: BaseSinkRunner, db: sa.Connection, converter: Converter) -> None:
        """Create the target without sending a request."""
        self._runner = runner
        self._spec = runner.spec
        self._db = db
        self._converter = converter
        self._name = TableName.parse(runner.spec.table)
        self._store = StateStore(db, runner.name, runner.spec.table)
        self._state: State | None = None

    def _error(self, problem: str, advice: str = "change the table or the source row") -> PipelineError:
        action = f"{self._runner.title} cannot write {self._spec.topic} to table {self._spec.table}"
        return PipelineError(f"{action}, because {problem}: {advice}")

    def _fields(self, version: TableVersion) -> pa.Schema:
        """Return the source's columns, under their target names."""
        fields = []
        for name, source in version.columns.items():
            sql_type = self._converter.sql_type(version.table, source)
            no_rows = empty_table(version.table.schema).select([source])
            typed = self._converter.convert(no_rows, {source: f"CAST({quoted(source)} AS {sql_type})"})
            fields.append((name, _ARROW_TYPES.get(sql_type.id, typed.schema[0].type)))
        return pa.schema(fields)

    def resume(self, version: TableVersion) -> Bookmark | None:
        """Create a missing table, check its columns, and return its bookmark."""
        db = self._db
        with db.begin():
            is_missing = not self._name.exists(db)
        if is_missing:
            # GROUP BY gives a view a row with a null key.
            columns = ddl.columns_for(self._fields(version), version.key, db.dialect, allows_null_keys=True)
            ddl.create(db, *self._name, columns)

        with db.begin():
            table = self._table = Table(db, self._spec, version.key)
            is_empty = self._name.is_empty(db)
        if missing := [name for name in version.columns if name not in [*table.types, *table.generated]]:
            sql_type = ddl.column_type(self._fields(version).field(missing[0]).type, db.dialect).compile(db.dialect)
            column = f"{quote(db.dialect, missing[0])} {sql_type}"
            statement = f"ALTER TABLE {self._name.quoted(db)} ADD {column}"
            raise self._error(f"the table lacks columns ({', '.join(missing)})", f"run {statement}")

        if self._state is None:
            self._state = self._store.acquire(self._runner, lambda saved: self._verify(version, saved))
            self._runner.note_begun()
        # An empty table may have been truncated or recreated.
        return None if is_empty else bookmark_of(self._state)

    def _verify(self, version: TableVersion, saved: State | None) -> State:
        table = self._spec.table
        if saved is None or not saved.is_replica or saved.table != table:
            if not self._name.is_empty(self._db):
                problem = "the table contains another writer's rows, which a snapshot would replace"
                raise self._error(problem, "choose another table, or delete its rows")
        elif saved.checkpoint is not None and version.cursor.lineage.continues(saved.checkpoint.topic_id):
            self._runner.check_site(version.cursor, f"table {table}", failovers_in(saved.checkpoint.topic_id))
            return saved
        return State(table, self._checkpoint(version, dict.fromkeys(version.ends, 0)), is_replica=True)

    def _checkpoint(self, version: TableVersion, offsets: dict[int, int]) -> Checkpoint:
        return Checkpoint(version.table.topic, version.cursor.id_to_save, offsets, time.time())

    def keep_alive(self) -> None:
        """Raise if another run has taken over."""
        self._store.check_owner(self._runner)

    def write(self, version: TableVersion, changes: Changes | None) -> None:
        """Bring the table up to a version of the source, and save the checkpoint in the same transaction."""
        checkpoint = self._checkpoint(version, version.ends)
        state = State(self._spec.table, checkpoint, is_replica=True, digest=version.bookmark().digest)
        try:
            with self._db.begin():
                self._store.save(self._runner, state)
                deleted = None if changes is None else self._delete_keys(version, changes)
                if changes is None or deleted is None:
                    self._name.delete_rows(self._db)
                    read = written = self._write_rows(version, None)
                else:
                    read = changes.record_count
                    written = deleted + self._write_rows(version, changes)
                self._runner.count_on_commit(checkpoint, read=read, written=written)
        except sa.exc.DBAPIError as error:
            if not is_row_error(self._db.dialect, error):
                raise
            raise self._error(f"the database rejected a row ({reason(error)})") from error.orig
        except ValueError as error:
            raise self._error(str(error)) from error

        self._state = state
        self._runner.note_committed(checkpoint)

    def _delete_keys(self, version: TableVersion, changes: Changes) -> int | None:
        """Delete rows and return their number, or `None` if a key has an earlier type, which requires a snapshot."""
        keys = changes.deleted_keys
        if keys is None:
            return 0
        if version.table.captured is None and (keys := self._converter.decode_keys(version.table, keys)) is None:
            return None

        texts = self._texts(version, keys)
        rows, problems = self._table.parse(texts)
        if problems:
            return None
        self._table.write(texts.column_names, rows, [True] * len(rows))
        return len(rows)

    def _write_rows(self, version: TableVersion, changes: Changes | None) -> int:
        """Upsert the changed rows, or insert all rows if `changes` is `None`, and return their number."""
        source = version.table
        read = source.rows if source.captured is None else source.captured.texts
        records = version.snapshot() if changes is None else changes.upserts
        count = 0
        for batch in read(version.cursor.topic, records, list(dict.fromkeys(version.columns.values()))):
            self._runner.pause(0)
            texts = self._texts(version, pa.Table.from_batches([batch]))
            rows, problems = self._table.parse(texts)
            for index, problem in problems.items():
                key = ", ".join(f"{name}={texts[name][index].as_py()!s:.100}" for name in version.key)
                raise self._error(f"{problem} (in the row with {key})" if key else problem)

            if changes is None and not any(texts[name].null_count for name in version.key):
                self._table.insert(texts.column_names, rows)
            else:
                self._table.write(texts.column_names, rows, [False] * len(rows))
            self._runner.newest = newest_rows(texts)
            count += len(rows)
        return count

    def _texts(self, version: TableVersion, rows: pa.Table) -> pa.Table:
        """Return source columns as text, under their target names. A capture's values are already text."""
        if version.table.captured is None:
            expressions = {}
            for name in rows.column_names:
                sql_type = self._converter.sql_type(version.table, name)
                expressions[name] = text_of(f"CAST({quoted(name)} AS {sql_type})", sql_type)
            rows = self._converter.convert(rows, expressions)

        columns = {}
        for name, source in version.columns.items():
            if source in rows.column_names and name in self._table.types:
                columns[name] = rows[source]
        return pa.table(columns)
