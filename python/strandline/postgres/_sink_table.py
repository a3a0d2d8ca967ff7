"""Replicates a view or captured table. Each transaction moves the replica to one checkpoint of the upstream job."""

from __future__ import annotations

import time
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import psycopg

from strandline._delivery.target import Checkpoint, TableTarget
from strandline._jobs.display import newest_rows
from strandline._jobs.origins import failovers_in
from strandline._sql.table_version import Bookmark
from strandline._sql.tables import quoted
from strandline.errors import PipelineError
from strandline.postgres import _replica as replicas, _replica_ddl as ddl, _sink_state as states, _target as targets
from strandline.postgres._database import one, reason
from strandline.postgres._preflight import cautions, check_permissions
from strandline.postgres._replica import Layout, Replica
from strandline.postgres._replica_values import Values

if TYPE_CHECKING:
    from strandline._delivery.sink import BaseSinkRunner
    from strandline._sql.table_version import Changes, TableVersion
    from strandline.postgres._database import Connection
    from strandline.postgres._sink_state import Claim, Saved
    from strandline.postgres._target import Column, Target


def bookmark_of(checkpoint: Checkpoint | None, layout: Layout | None) -> Bookmark | None:
    """Return the bookmark of a replica, unless it is new or was reset."""
    if checkpoint is None or layout is None or layout["digest"] is None:
        return None
    return Bookmark(checkpoint.offsets, layout["digest"])


class _Counts(NamedTuple):
    records_read: int
    rows_written: int


class PostgresReplica(TableTarget):
    """A PostgreSQL table that replicates a view or captured table, on one connection."""

    def __init__(self, runner: BaseSinkRunner, claim: Claim, db: Connection) -> None:
        """Create the target without sending a request."""
        self._runner = runner
        self._spec = runner.spec
        self._claim = claim
        self._db = db
        self._values = Values()
        # The table for which the checkpoint was claimed and the temporary table was created.
        self._target: Target | None = None
        self._checkpoint: Checkpoint
        self._layout: Layout

    def close(self) -> None:
        """Release the value converter's resources."""
        self._values.close()

    def keep_alive(self) -> None:
        """Raise if another run has taken over."""
        if self._target is not None:
            self._claim.check(self._db, self._target)

    def _error(self, problem: str, statement: str | None) -> PipelineError:
        advice = "change the table or the source row" if statement is None else f"run {statement}"
        action = f"{self._runner.title} cannot write {self._spec.topic} to table {self._spec.table}"
        return PipelineError(f"{action}, because {problem}: {advice}")

    def _prepare_target(self, version: TableVersion, types: dict[str, str]) -> Target:
        """Return the table, after checking its columns and claiming the checkpoint."""
        db = self._db
        target = targets.describe_all(db, self._spec)
        if target is None:
            raise self._error("the table does not exist", ddl.create_table(db, self._spec.table, version, types))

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
            if version.cursor.lineage.continues(saved_id := saved.checkpoint.topic_id):
                self._runner.check_site(version.cursor, f"table {self._spec.table}", failovers_in(saved_id))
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
        return Checkpoint(version.table.topic, version.cursor.id_to_save, dict.fromkeys(version.ends, 0), time.time())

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
            raise self._error(problem, ddl.add_columns(self._db, target, missing, retired, self._layout["key"]))

        for column in target.columns:
            if column.is_generated and column.name in target.key:
                table = quoted(target.schema, target.name)
                statement = f"ALTER TABLE {table} ALTER COLUMN {quoted(column.name)} DROP EXPRESSION"
                raise self._error(f"the key column {column.name} is generated", statement)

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
                raise self._error(problem, statement)
        self._runner.log_once(statement, f"found that {problem}. To match the source, run {statement}")

    def resume(self, version: TableVersion) -> Bookmark | None:
        """Check the table against the source's columns, and return its bookmark."""
        db = self._db
        types = self._types = self._values.types(db, version)
        target = self._prepare_target(version, types)

        layout = self._next_layout = Layout(
            table_oid=target.oid,
            file=one(db, "SELECT pg_relation_filenode($1::oid)::bigint", target.oid),
            columns={column.name: [column.number, column.staged_type, types[column.name]] for column in target.written},
            key=version.key,
            digest=self._layout["digest"],
        )
        # Any layout change, such as a TRUNCATE or a new column, requires a full snapshot instead of the changes.
        return bookmark_of(self._checkpoint, layout) if layout == self._layout else None

    def write(self, version: TableVersion, changes: Changes | None) -> None:
        """Bring the table up to a version of the source, and save the checkpoint in the same transaction."""
        db = self._db
        types = self._types
        target = self._target
        assert target is not None
        layout = self._next_layout
        layout["digest"] = version.bookmark().digest
        checkpoint = Checkpoint(version.table.topic, version.cursor.id_to_save, version.ends, time.time())

        try:
            with db.transaction():
                # Saving the checkpoint first locks its row, and fails if another run has taken over.
                self._claim.save(db, target, checkpoint)
                replicas.save_layout(db, target.schema, self._runner.name, layout)
                db.execute("SET CONSTRAINTS ALL DEFERRED")
                read, written = self._write(version, target, changes, self._retired_columns(target, types))
                self._runner.count_on_commit(checkpoint, read=read, written=written)
        except (psycopg.DataError, psycopg.IntegrityError) as error:
            problem = f"PostgreSQL rejected a row ({reason(error)})"
            raise self._error(problem, ddl.remedy(db, target, types, error)) from error
        except ValueError as error:
            raise self._error(str(error), None) from error

        self._checkpoint = checkpoint
        self._layout = layout
        self._runner.note_committed(checkpoint)

    def _write(self, version: TableVersion, target: Target, changes: Changes | None, retired: list[str]) -> _Counts:
        """Apply the changes, or a snapshot if they are `None`."""
        replica = Replica(self._db, self._runner.name, target)
        written = 0

        if changes is not None and changes.deleted_keys is not None:
            keys = self._values.keys(version, target, changes.deleted_keys)
            if keys is not None and replica.delete_keys(keys, self._layout):
                written = keys.num_rows
            else:
                # The deleted keys do not match the current key types, so fall back to a snapshot.
                changes = None

        records = version.snapshot() if changes is None else changes.upserts
        for texts in self._values.rows(version, target, records):
            self._runner.pause(0)
            replica.stage(texts)
            written += texts.num_rows
            self._runner.newest = newest_rows(texts)

        if changes is not None:
            replica.upsert_staged(retired)
            return _Counts(changes.record_count, written)

        replica.delete_unstaged(self._layout)
        replica.upsert_staged(retired)
        # There is no digest before the first snapshot, so this warns only about rows that preceded the sink.
        if self._layout["digest"] is None and (count := replica.other_rows()) > 0:
            kept = f"keeps the rows of table {self._spec.table} that {version.name} lacks ({count:,} found)"
            advice = f"If they are stale, stop the sink and run TRUNCATE {quoted(target.schema, target.name)}"
            self._runner.log_once("other rows", f"{kept}, because it has not written them. {advice}")
        return _Counts(records_read=written, rows_written=written)
