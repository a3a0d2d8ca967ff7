"""A sink's checkpoint: one row in the table `strandline_checkpoints`, in the same schema as the target table.

Crash: a micro-batch is one database transaction that contains the next offsets, the rows and the rejected rows. It
starts by updating the checkpoint only if the run ID matches, so a superseded run writes nothing.
"""

from __future__ import annotations

import json
from itertools import batched
from typing import TYPE_CHECKING, Any, NamedTuple

import sqlalchemy as sa

from strandline._delivery.target import Checkpoint
from strandline._jobs.cursor import from_saved
from strandline._sql_sink import ddl
from strandline._sql_sink.table import TableName
from strandline.errors import PipelineError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from strandline._delivery.sink import BaseSinkRunner
    from strandline._input.declared import Rejected

CHECKPOINTS = "strandline_checkpoints"
REJECTED = "strandline_rejected"
_NAME = sa.String(255)
_COLUMNS: dict[str, dict[str, Any]] = {
    CHECKPOINTS: {"name": _NAME, "run": sa.String(32), "state": ddl.TEXT},
    REJECTED: {
        "name": _NAME,
        "topic": _NAME,
        "partition": sa.Integer(),
        "offset": sa.BigInteger(),
        "reason": ddl.TEXT,
        "value": ddl.BYTES,
    },
}
# Original values can be large, so only this many rejected records are in memory at a time.
_REJECTED_ROWS = 64


class State(NamedTuple):
    """What a sink has written. The column `state` contains it as a JSON object."""

    table: str
    # `None` after a reset.
    checkpoint: Checkpoint | None
    # Whether the table is a replica, and the `Bookmark.digest` of its rows once it has any.
    is_replica: bool = False
    digest: int | None = None

    def to_json(self) -> str:
        """Return the stored form."""
        checkpoint = None if self.checkpoint is None else self.checkpoint._asdict()
        return json.dumps(self._asdict() | {"checkpoint": checkpoint}, default=sorted)

    @classmethod
    def from_json(cls, text: str) -> State:
        """Parse the stored form."""
        fields = json.loads(text)
        if (saved := fields["checkpoint"]) is not None:
            saved["offsets"] = from_saved(saved["offsets"])
            saved["first_offsets"] = saved["first_offsets"] and from_saved(saved["first_offsets"])
            saved["named_columns"] = None if saved["named_columns"] is None else frozenset(saved["named_columns"])
            fields["checkpoint"] = Checkpoint(**saved)
        return cls(**fields)


class Saved(NamedTuple):
    """A row of `strandline_checkpoints`. `run` is the owner's ID, or `None` after a reset."""

    run: str | None
    state: State


def _columns(table: str) -> list[sa.Column[Any]]:
    key = "name" if table == CHECKPOINTS else None
    return [sa.Column(name, sql_type, primary_key=name == key) for name, sql_type in _COLUMNS[table].items()]


class StateStore:
    """One sink's rows in the bookkeeping tables."""

    def __init__(self, db: sa.Connection, name: str, table: str) -> None:
        """Create the store without sending a request."""
        self._db = db
        self._name = name
        self._schema = TableName.parse(table).schema
        self._checkpoints = sa.Table(CHECKPOINTS, sa.MetaData(), *_columns(CHECKPOINTS), schema=self._schema)
        self._rejected = sa.Table(REJECTED, sa.MetaData(), *_columns(REJECTED), schema=self._schema)
        self._is_own_row = self._checkpoints.c.name == name

    def create(self, table: str) -> None:
        """Create a bookkeeping table unless it exists."""
        ddl.create(self._db, table, self._schema, _columns(table))
        with self._db.begin():
            TableName(table, self._schema).check_transactional(self._db, f"sink {self._name!r}")

    def load(self) -> Saved | None:
        """Return the sink's row, if it has one."""
        if not TableName(CHECKPOINTS, self._schema).exists(self._db):
            return None
        row = self._db.execute(self._checkpoints.select().where(self._is_own_row)).first()
        return None if row is None else Saved(row.run, State.from_json(row.state))

    def lock(self) -> Saved | None:
        """Wait for any commit in flight, and `load`. This must be the first statement of its transaction."""
        self._db.execute(self._checkpoints.update().where(self._is_own_row).values(run=self._checkpoints.c.run))
        return self.load()

    def replace(self, previous: Saved | None, saved: Saved) -> None:
        """Store the sink's row, given the result of `lock`."""
        values = {"run": saved.run, "state": saved.state.to_json()}
        if previous is None:
            self._db.execute(self._checkpoints.insert().values(name=self._name, **values))
        else:
            self._db.execute(self._checkpoints.update().where(self._is_own_row).values(values))

    def _check_rollback(self, runner: BaseSinkRunner) -> None:
        """Reject a connection that commits each statement, or a database without transactions."""
        # A job's name cannot contain a space.
        is_probe = self._checkpoints.c.name == f"probe {runner.id}"
        with self._db.begin() as transaction:
            self._db.execute(self._checkpoints.insert().values(name=f"probe {runner.id}"))
            transaction.rollback()
        with self._db.begin():
            has_survived = self._db.execute(self._checkpoints.select().where(is_probe)).first() is not None
            if has_survived:
                self._db.execute(self._checkpoints.delete().where(is_probe))
        if has_survived:
            problem = "its connection does not roll back transactions"
            advice = "use a transactional database, and an engine without AUTOCOMMIT"
            raise PipelineError(f"{runner.title} cannot write exactly once, because {problem}: {advice}")

    def acquire(self, runner: BaseSinkRunner, verify: Callable[[State | None], State]) -> State:
        """Take ownership. `verify` checks the locked state, and returns the one to continue from."""
        self.create(CHECKPOINTS)
        self._check_rollback(runner)
        with self._db.begin():
            saved = self.lock()
            runner.check_owner(None if saved is None else saved.run)
            state = verify(None if saved is None else saved.state)
            try:
                self.replace(saved, Saved(runner.id, state))
            except sa.exc.IntegrityError:
                # Another run inserted its checkpoint first.
                raise runner.replaced() from None

        runner.note_id_saved()
        assert state.checkpoint is not None
        runner.note_committed(state.checkpoint)
        return state

    def save(self, runner: BaseSinkRunner, state: State) -> None:
        """Write the checkpoint, as the first statement of a micro-batch's transaction."""
        update = self._checkpoints.update().where(self._is_own_row, self._checkpoints.c.run == runner.id)
        if not self._db.execute(update.values(state=state.to_json())).rowcount:
            raise runner.replaced()

    def check_owner(self, runner: BaseSinkRunner) -> None:
        """Stop if another run or a reset has replaced the checkpoint."""
        with self._db.begin():
            owner = self._db.scalar(sa.select(self._checkpoints.c.run).where(self._is_own_row))
        if owner != runner.id:
            raise runner.replaced()

    def write_rejected(self, topic: str, records: Iterable[Rejected]) -> None:
        """Insert invalid records with their original values."""
        for chunk in batched(records, _REJECTED_ROWS, strict=False):
            rows = []
            for record, _, value in chunk:
                position = {"topic": topic, "partition": record.partition, "offset": record.offset}
                reason = record.problem.replace("\0", "\\u0000")
                rows.append({"name": self._name, **position, "reason": reason, "value": value})
            self._db.execute(self._rejected.insert(), rows)

    def delete_checkpoint(self) -> None:
        """Delete the sink's checkpoint."""
        self._db.execute(self._checkpoints.delete().where(self._is_own_row))

    def delete_rejected(self) -> None:
        """Delete the sink's rejected records."""
        if TableName(REJECTED, self._schema).exists(self._db):
            self._db.execute(self._rejected.delete().where(self._rejected.c.name == self._name))
