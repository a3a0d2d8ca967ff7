"""Writes the records of a topic to a table, one micro-batch per transaction."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import psycopg
import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import integer
from strandline._delivery.sink import SinkTarget
from strandline._delivery.text_reader import TableColumns
from strandline._input.batch import Reason, flag, with_column
from strandline._sql.capture_state import BYTEA, TIMESTAMP, TIMESTAMPTZ
from strandline._sql.tables import quoted
from strandline.errors import PipelineError
from strandline.postgres import _replica as replicas, _target as targets
from strandline.postgres._database import one, reason
from strandline.postgres._preflight import cautions

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline._delivery.sink import BaseSinkRunner
    from strandline._delivery.target import Checkpoint
    from strandline._input.batch import Batch
    from strandline._input.declared import Rejected
    from strandline.postgres._database import Connection
    from strandline.postgres._sink_state import Claim, Saved
    from strandline.postgres._target import Target

_SEES_ALL_ROWS = "SELECT has_any_column_privilege($1::oid, 'SELECT') AND NOT row_security_active($1::oid)"
# A table's size requires no permission. A partitioned table stores its rows in its partitions.
_HAS_PAGES = """
SELECT pg_relation_size($1::oid) > 0
    OR EXISTS (SELECT FROM pg_partition_tree($1::oid) WHERE pg_relation_size(relid) > 0)"""


def describe_target(runner: BaseSinkRunner, db: Connection) -> Target:
    """Return the sink's table. If it is missing, the error outlines a `CREATE TABLE` statement."""
    spec = runner.spec
    if (target := targets.describe(db, spec)) is not None:
        return target

    definitions = [f"{quoted(name)} <type>" for name in runner.source_columns()] or ["<column> <type>"]
    if spec.key:
        definitions.append(f"PRIMARY KEY ({', '.join(map(quoted, spec.key))})")
    statement = targets.create_statement(db, spec.table, definitions)
    raise PipelineError(f"table {spec.table} of {runner.title} does not exist: complete and run {statement}")


def may_have_rows(db: Connection, target: Target) -> bool:
    """Return whether a table contains rows or, if the role cannot see all of them, has ever stored any."""
    if one(db, _SEES_ALL_ROWS, target.oid):
        return not replicas.is_empty(db, target)
    return bool(one(db, _HAS_PAGES, target.oid))


class PostgresTarget(SinkTarget):
    """A PostgreSQL table, on one connection."""

    def __init__(self, runner: BaseSinkRunner, claim: Claim, db: Connection) -> None:
        """Look up the table."""
        super().__init__(runner)
        self._claim = claim
        self._db = db
        self._target = describe_target(runner, db)
        # The target for which the temporary table was created, and the rows that this transaction has put there.
        self._staged_target: Target | None = None
        self._staged_rows = 0

    def resume(self) -> Checkpoint:
        """Verify the checkpoint, and take ownership of it."""
        checkpoint = self._claim.acquire(self._db, self._target, self._verify)
        for message in cautions(self._db, self.runner.spec, self._target):
            self.runner.log_once(message, message)
        return checkpoint

    def _verify(self, saved: Saved | None) -> Checkpoint:
        if saved is not None and saved.checkpoint.topic == self.runner.spec.topic:
            self._claim.check_table(self._db, self._target, saved)
        checkpoint = self.seek(None if saved is None else saved.checkpoint)
        # Discard the bookkeeping left behind if this sink previously replicated a table.
        replicas.forget(self._db, self._target.schema, self.runner.name)
        return checkpoint

    def keep_alive(self) -> None:
        """Raise if another run has taken over."""
        self._claim.check(self._db, self._target)

    def may_have_rows(self) -> bool:
        """Return whether the table may contain rows."""
        return may_have_rows(self._db, self._target)

    def _check_same_table(self, oid: int | None) -> None:
        if oid != self._target.oid:
            raise self.needs_reset(f"table {self.runner.spec.table} was recreated")

    def describe(self) -> TableColumns:
        """Return the table's current columns."""
        target = describe_target(self.runner, self._db)
        self._check_same_table(target.oid)
        self._target = target
        generated = [column.name for column in target.columns if column.is_generated]
        writable = [column.name for column in target.written]
        with_defaults = [column.name for column in target.written if column.has_default]
        return TableColumns(quoted(target.schema, target.name), writable, generated, with_defaults, self._convert)

    def _convert(self, rows: pa.Table) -> pa.Table:
        for column in self._target.written:
            if column.name not in rows.column_names:
                continue
            cells = rows[column.name]
            if column.type == BYTEA:
                rows = with_column(rows, column.name, targets.as_bytea(cells))
            elif column.type in (TIMESTAMP, TIMESTAMPTZ):
                # The server would parse the Unix timestamp 1700000101 as January 1 of the year 170000.
                is_count = pc.and_(pc.ascii_is_decimal(cells), pc.greater(pc.binary_length(cells), integer(8)))
                problem = f"column {column.name} has a number, but a time must be ISO 8601"
                rows = flag(rows, is_count, Reason.TABLE_MISMATCH, problem)
        return rows

    def write(self, batch: Batch, checkpoint: Checkpoint) -> None:
        """Save the checkpoint, the rows and the rejected records in one transaction."""
        db = self._db
        checkpoint = checkpoint._replace(named_columns=self.named_columns)
        if batch.rows.num_rows:
            names = set(batch.rows.column_names)
            target = replace(self._target, written=[column for column in self._target.written if column.name in names])
            if target != self._staged_target:
                targets.create_stage(db, target)
                self._staged_target = target
        self._staged_rows = 0

        with db.transaction():
            self._claim.save(db, self._target, checkpoint)
            # A deferred constraint would fail at commit, where the offending row cannot be identified.
            db.execute("SET CONSTRAINTS ALL IMMEDIATE")
            self.write_rows(batch, checkpoint)
            self._check_same_table(targets.oid_of(db, self.runner.spec.table))
        self.runner.note_committed(checkpoint)

    def try_to_write(self, rows: pa.Table, *, is_last: bool) -> tuple[Reason, str] | None:
        """Write all rows, or return why one of them is invalid."""
        target = self._staged_target
        assert target is not None
        # Dead rows from failed writes slow down later ones.
        if self._staged_rows > targets.STALE_ROWS:
            targets.truncate_stage(self._db, target)
            self._staged_rows = 0
        self._staged_rows += rows.num_rows

        if (error := targets.try_to_write(self._db, target, rows, is_last=is_last)) is None:
            return None
        problem = reason(error)
        for column in target.written:
            if column.is_array and (rows[column.name][0].as_py() or "").startswith("["):
                problem += f" (an array column does not accept a JSON list: make column {column.name} jsonb)"
        if isinstance(error, psycopg.errors.ForeignKeyViolation):
            return Reason.MISSING_REFERENCE, f"{problem} (sinks do not write rows in foreign key dependency order)"
        return Reason.TABLE_MISMATCH, problem

    def write_rejected(self, records: Iterable[Rejected]) -> str:
        """Copy invalid records to the table `strandline_rejected`, and return its name."""
        spec = self.runner.spec
        table = quoted(self._target.schema, "strandline_rejected")
        statement = f'COPY {table} (name, topic, partition, "offset", reason, value) FROM STDIN'
        with self._db.cursor().copy(statement) as copy:
            for record, _, value in records:
                # PostgreSQL text cannot contain a NUL character.
                problem = record.problem.replace("\0", "\\u0000")
                copy.write_row([spec.name, spec.topic, record.partition, record.offset, problem, value])
        return table
