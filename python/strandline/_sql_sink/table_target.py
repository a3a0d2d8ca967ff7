"""Replicates a view or captured table. A replica owns its table, so a snapshot replaces all rows."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pyarrow as pa
import sqlalchemy as sa

from strandline._base.arrow import empty_table
from strandline._delivery.replica import SinkReplica, bookmark_of, checkpoint_at
from strandline._sql.table_version import Bookmark
from strandline._sql.tables import quoted
from strandline._sql_sink import ddl
from strandline._sql_sink.database import is_row_error, quote, reason
from strandline._sql_sink.state import State, StateStore
from strandline._sql_sink.table import Table, TableName

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._delivery.sink import BaseSinkRunner
    from strandline._sql.table_version import Changes, TableVersion

# DuckDB's Arrow types for these would lose values.
_ARROW_TYPES = {"hugeint": pa.decimal128(38, 0), **dict.fromkeys(("time with time zone", "uuid"), pa.string())}


class SqlReplica(SinkReplica):
    """A table in a SQL database that replicates a view or captured table, on one connection."""

    def __init__(self, runner: BaseSinkRunner, db: sa.Connection) -> None:
        """Create the target without sending a request."""
        super().__init__(runner)
        self._db = db
        self._name = TableName.parse(runner.spec.table)
        self._store = StateStore(db, runner.name, runner.spec.table)
        self._state: State | None = None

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
            action = f"ADD {column}"
            for name in table.types.keys() - version.columns.keys():
                # Most databases would reject a second column that differs only in case.
                if name.lower() == missing[0].lower():
                    action = f"RENAME COLUMN {quote(db.dialect, name)} TO {quote(db.dialect, missing[0])}"
            statement = f"ALTER TABLE {self._name.quoted(db)} {action}"
            raise self._error(f"the table lacks columns ({', '.join(missing)})", f"run {statement}")

        if self._state is None:
            self._state = self._store.acquire(self._runner, lambda saved: self._verify(version, saved))
            self._runner.note_begun()
        # An empty table may have been truncated or recreated.
        return None if is_empty else bookmark_of(self._state.checkpoint, self._state.digest)

    def _verify(self, version: TableVersion, saved: State | None) -> State:
        table = self._spec.table
        if saved is None or not saved.is_replica or saved.table != table:
            if not self._name.is_empty(self._db):
                problem = "the table contains another writer's rows, which a snapshot would replace"
                raise self._error(problem, "choose another table, or delete its rows")
        elif saved.checkpoint is not None and self._continues(version, saved.checkpoint):
            return saved
        return State(table, checkpoint_at(version), is_replica=True)

    def keep_alive(self) -> None:
        """Raise if another run has taken over."""
        self._store.check_owner(self._runner)

    def write(self, version: TableVersion, changes: Changes | None) -> None:
        """Bring the table up to a version of the source, and save the checkpoint in the same transaction."""
        checkpoint = checkpoint_at(version, version.ends)
        state = State(self._spec.table, checkpoint, is_replica=True, digest=version.bookmark().digest)
        try:
            with self._db.begin():
                self._store.save(self._runner, state)
                self.apply(version, changes, checkpoint)
        except sa.exc.DBAPIError as error:
            if not is_row_error(self._db.dialect, error):
                raise
            raise self._error(f"the database rejected a row ({reason(error)})") from error.orig
        except ValueError as error:
            raise self._error(str(error)) from error

        self._state = state
        self._runner.note_committed(checkpoint)

    def _written_columns(self) -> dict[str, bool]:
        return dict.fromkeys(self._table.types, False)

    def _delete_keys(self, version: TableVersion, keys: pa.Table) -> bool:
        rows, problems = self._table.parse(keys)
        if not problems:
            self._table.write(keys.column_names, rows, [True] * len(rows))
        return not problems

    def _write_rows(self, version: TableVersion, batches: Iterator[pa.Table], *, is_snapshot: bool) -> int:
        if is_snapshot:
            self._name.delete_rows(self._db)

        count = 0
        for texts in batches:
            rows, problems = self._table.parse(texts)
            for index, problem in problems.items():
                key = ", ".join(f"{name}={texts[name][index].as_py()!s:.100}" for name in version.key)
                raise self._error(f"{problem} (in the row with {key})" if key else problem)

            if is_snapshot and not any(texts[name].null_count for name in version.key):
                self._table.insert(texts.column_names, rows)
            else:
                self._table.write(texts.column_names, rows, [False] * len(rows))
            count += len(rows)
        return count
