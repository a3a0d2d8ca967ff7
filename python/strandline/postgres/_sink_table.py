"""Replicates a view or captured table. Each transaction moves the replica to one checkpoint of the upstream job."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import psycopg

from strandline._delivery.replica import SinkReplica, bookmark_of, checkpoint_at
from strandline._delivery.target import Checkpoint
from strandline._input.batch import with_column
from strandline._sql.capture_state import BYTEA
from strandline._sql.table_version import Bookmark
from strandline._sql.tables import quoted
from strandline.postgres import _replica as replicas, _replica_ddl as ddl, _sink_state as states, _target as targets
from strandline.postgres._database import one, reason
from strandline.postgres._preflight import cautions, check_permissions
from strandline.postgres._replica import Layout, Replica
from strandline.postgres._replica_types import captured_types, postgres_type

if TYPE_CHECKING:
    from collections.abc import Iterator

    import pyarrow as pa

    from strandline._delivery.sink import BaseSinkRunner
    from strandline._sql.table_version import Changes, TableVersion
    from strandline.postgres._database import Connection
    from strandline.postgres._sink_state import Claim, Saved
    from strandline.postgres._target import Column, Target


class PostgresReplica(SinkReplica):
    """A PostgreSQL table that replicates a view or captured table, on one connection."""

    def __init__(self, runner: BaseSinkRunner, claim: Claim, db: Connection) -> None:
        """Create the target without sending a request."""
        super().__init__(runner)
        self._claim = claim
        self._db = db
        # The table for which the checkpoint was claimed and the temporary table was created.
        self._target: Target | None = None
        self._checkpoint: Checkpoint
        self._layout: Layout

    def keep_alive(self) -> None:
        """Raise if another run has taken over."""
        if self._target is not None:
            self._claim.check(self._db, self._target)

    def _prepare_target(self, version: TableVersion, types: dict[str, str]) -> Target:
        """Return the table, after checking its columns and claiming the checkpoint."""
        db = self._db
        target = targets.describe_all(db, self._spec)
        if target is None:
            raise self._error(
                "the table does not exist", f"run {ddl.create_table(db, self._spec.table, version, types)}"
            )

        # The server computes generated columns. The only row of a view without a key is identified by all its values.
        written = [column for column in target.written if column.name in types]
        target = replace(target, written=written, key=version.key or sorted(column.name for column in written))

        is_new_table = self._target is None or self._target.oid != target.oid
        if is_new_table:
            check_permissions(db, self._spec, target, replicas.TABLES)
            states.create_tables(db, target.schema, replicas.TABLES)
            self._checkpoint = self._claim.acquire(db, target, partial(self._verify, version, target))
        self._check_columns(target, types)

        if target != self._target:
            targets.create_stage(db, target)
            self._target = target
            for message in cautions(db, self._spec, target):
                self._runner.log_once(message, message)
            if version.key and (statement := targets.missing_index(db, target)) is not None:
                self._runner.log_once(statement, f"may scan table {self._spec.table} for each change: run {statement}")

        self._runner.note_begun()
        return target

    def _verify(self, version: TableVersion, target: Target, saved: Saved | None) -> Checkpoint:
        """Return the checkpoint to continue from, and load or reset the layout that describes the sink's last write."""
        db = self._db
        layout = replicas.load_layout(db, target.schema, self._runner.name)

        if saved is not None:
            self._continues(version, saved.checkpoint)
            if saved.table_oid != target.oid and replicas.is_empty(db, target):
                # The table was recreated and is empty, so start over as if there were no checkpoint.
                saved = None
            else:
                self._claim.check_table(db, target, saved)

        if layout is None or (saved is None and layout["table_oid"] != target.oid):
            replicas.forget(db, target.schema, self._runner.name)
            layout = Layout(table_oid=target.oid, file=None, columns={}, key=[], digest=None)
        layout["table_oid"] = target.oid
        if saved is None:
            # Without a digest, the next write is a full snapshot.
            layout["digest"] = None
        replicas.save_layout(db, target.schema, self._runner.name, layout)
        self._layout = layout

        if saved is not None and saved.checkpoint.topic == version.table.topic:
            return saved.checkpoint
        if saved is not None and layout["digest"] is not None:
            previous = f"previously replicated the table in topic {saved.checkpoint.topic}"
            self._runner.log_once("new source", f"{previous}, and is replacing those rows with {version.name}")
        return checkpoint_at(version)

    def _retired_columns(self, target: Target, types: dict[str, str]) -> list[str]:
        """Return the columns that the sink has written, but that the source has dropped since."""
        if self._spec.columns is not None:
            return []
        dropped = self._layout["columns"].keys() - types.keys()
        return [column.name for column in target.columns if column.name in dropped and not column.is_generated]

    def _check_columns(self, target: Target, types: dict[str, str]) -> None:
        """Raise, with the DDL that fixes it, if the table's columns cannot store the source's columns."""
        existing = {column.name for column in target.columns}
        if missing := {name: source_type for name, source_type in types.items() if name not in existing}:
            # A retired column is one that the sink used to write, but that the source does not have anymore.
            retired = self._retired_columns(target, types)
            problem = f"the table lacks columns ({', '.join(missing)})"
            if len(missing) == len(retired) == 1:
                problem += f". If this is a rename, use {ddl.rename_column(target, retired[0], *missing)}. Otherwise"
            statement = ddl.add_columns(self._db, target, missing, retired, self._layout["key"])
            raise self._error(problem, f"run {statement}")

        for column in target.columns:
            if column.is_generated and column.name in target.key:
                table = quoted(target.schema, target.name)
                statement = f"ALTER TABLE {table} ALTER COLUMN {quoted(column.name)} DROP EXPRESSION"
                raise self._error(f"the key column {column.name} is generated", f"run {statement}")

        for column in target.written:
            self._check_type(target, column, types[column.name])

    def _check_type(self, target: Target, column: Column, source_type: str) -> None:
        """Compare a column with the source's type, if either has changed since the last micro-batch."""
        _, previous_staged, previous_source_type = self._layout["columns"].get(column.name, (None, None, None))
        is_unchanged = (previous_staged, previous_source_type) == (column.staged_type, source_type)
        if column.type_name == source_type or is_unchanged:
            return

        is_lossy = ddl.is_lossy(column, source_type)
        # A different but lossless type is worth a warning only if the source's type has changed.
        if not is_lossy and previous_source_type in (None, source_type):
            return

        problem = f"column {column.name} is {column.type_name}, but {source_type} in the source"
        statement = ddl.change_type(self._db, target, column, source_type)
        if is_lossy:
            problem += ", which rounds or alters values"
            # A lossy type may be intentional if the table was created that way, but a migration must not introduce one.
            if previous_source_type is not None and not ddl.is_lossy(column, previous_source_type):
                raise self._error(problem, f"run {statement}")
        self._runner.log_once(statement, f"found that {problem}. To match the source, run {statement}")

    def _source_types(self, version: TableVersion) -> dict[str, str]:
        """Return the PostgreSQL type that stores each target column exactly."""
        table = version.table
        sources = version.columns.values()
        if table.captured is None:
            types = [postgres_type(self._converter.sql_type(table, source)) for source in sources]
        else:
            types = captured_types(self._db, map(table.captured.postgres_type, sources))
        return dict(zip(version.columns, types, strict=True))

    def resume(self, version: TableVersion) -> Bookmark | None:
        """Check the table against the source's columns, and return its bookmark."""
        db = self._db
        types = self._types = self._source_types(version)
        target = self._prepare_target(version, types)

        layout = self._next_layout = Layout(
            table_oid=target.oid,
            file=one(db, "SELECT pg_relation_filenode($1::oid)::bigint", target.oid),
            columns={column.name: [column.number, column.staged_type, types[column.name]] for column in target.written},
            key=version.key,
            digest=self._layout["digest"],
        )
        # Any layout change, such as a TRUNCATE or a new column, requires a full snapshot instead of the changes.
        return bookmark_of(self._checkpoint, layout["digest"]) if layout == self._layout else None

    def write(self, version: TableVersion, changes: Changes | None) -> None:
        """Bring the table up to a version of the source, and save the checkpoint in the same transaction."""
        db = self._db
        target = self._target
        assert target is not None
        layout = self._next_layout
        layout["digest"] = version.bookmark().digest
        checkpoint = checkpoint_at(version, version.ends)

        try:
            with db.transaction():
                # Saving the checkpoint first locks its row, and fails if another run has taken over.
                self._claim.save(db, target, checkpoint)
                replicas.save_layout(db, target.schema, self._runner.name, layout)
                db.execute("SET CONSTRAINTS ALL DEFERRED")
                self._replica = Replica(db, self._runner.name, target)
                self.apply(version, changes, checkpoint)
        except (psycopg.DataError, psycopg.IntegrityError) as error:
            problem = f"PostgreSQL rejected a row ({reason(error)})"
            if (statement := ddl.remedy(db, target, self._types, error)) is None:
                raise self._error(problem) from error
            raise self._error(problem, f"run {statement}") from error
        except ValueError as error:
            raise self._error(str(error)) from error

        self._checkpoint = checkpoint
        self._layout = layout
        self._runner.note_committed(checkpoint)

    def _written_columns(self) -> dict[str, bool]:
        return {column.name: column.is_array for column in self._replica.target.written}

    def _texts(self, version: TableVersion, rows: pa.Table) -> pa.Table:
        texts = super()._texts(version, rows)
        captured = version.table.captured
        for name in texts.column_names:
            if captured is not None and captured.postgres_type(version.columns[name])[0] == BYTEA:
                texts = with_column(texts, name, targets.as_bytea(texts[name]))
        return texts

    def _delete_keys(self, version: TableVersion, keys: pa.Table) -> bool:
        return self._replica.delete_keys(keys, self._layout)

    def _write_rows(self, version: TableVersion, batches: Iterator[pa.Table], *, is_snapshot: bool) -> int:
        replica = self._replica
        target = replica.target
        for texts in batches:
            replica.stage(texts)
        if is_snapshot:
            replica.delete_unstaged(self._layout)
        replica.upsert_staged(self._retired_columns(target, self._types))

        # There is no digest before the first snapshot, so this warns only about rows that preceded the sink.
        if is_snapshot and self._layout["digest"] is None and (count := replica.other_rows()) > 0:
            kept = f"keeps the rows of table {self._spec.table} that {version.name} lacks ({count:,} found)"
            advice = f"If they are stale, stop the sink and run TRUNCATE {quoted(target.schema, target.name)}"
            self._runner.log_once("other rows", f"{kept}, because it has not written them. {advice}")
        return replica.staged_rows
