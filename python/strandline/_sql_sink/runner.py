"""One run of a sink: opens its table through SQLAlchemy, and resets or deletes its checkpoint."""

from __future__ import annotations

from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any

from strandline._delivery.replica import bookmark_of
from strandline._delivery.sink import BaseSinkRunner
from strandline._jobs.description import Description
from strandline._jobs.identity import JobId
from strandline._jobs.runner import LOG
from strandline._jobs.status import PipelineStatus
from strandline._sql_sink.database import TransientError, connect, engine_for
from strandline._sql_sink.state import CHECKPOINTS, Saved, State, StateStore
from strandline._sql_sink.table import TableName
from strandline._sql_sink.table_target import SqlReplica
from strandline._sql_sink.topic_target import SqlTarget

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.clients import Connected
    from strandline._delivery.target import Checkpoint
    from strandline._input.specs import SinkSpec
    from strandline._jobs.registry import ListedJob
    from strandline._sql.table_version import Bookmark, TableVersion


class SqlSinkRunner(BaseSinkRunner):
    """Runs a sink that uses SQLAlchemy."""

    def __init__(self, spec: SinkSpec, client: Connected, until: str | None, url: object) -> None:
        """Create the runner without sending a request."""
        super().__init__(spec.name, client, until, PipelineStatus(), spec.start)
        self.spec = spec
        self._engine = engine_for(self.job, url)

    def describe(self) -> Description:
        """Return a description that names the database and hides its password."""
        url = self._engine.url
        dialect = self._engine.dialect.name
        output = f"{dialect}:{url.database or ''}/{self.spec.table}"
        details = {"table": self.spec.table, "dialect": dialect}
        return Description([self.input_topic], [output], details=details, secrets=[url.password or ""])

    def is_retriable(self, error: Exception) -> bool:
        """Return whether another attempt may succeed after this error."""
        return isinstance(error, TransientError) or super().is_retriable(error)

    def check_target(self, is_table: bool | None) -> None:
        """Check the connection."""
        with connect(self.job, self._engine):
            pass

    @contextmanager
    def topic_target(self) -> Iterator[SqlTarget]:
        """Open the table on a new connection."""
        with connect(self.job, self._engine) as db:
            yield SqlTarget(self, db)

    @contextmanager
    def table_target(self) -> Iterator[SqlReplica]:
        """Open the replica on a new connection."""
        with connect(self.job, self._engine) as db, closing(SqlReplica(self, db)) as replica:
            yield replica

    def _saved_state(self) -> State:
        with connect(self.job, self._engine) as db:
            saved = StateStore(db, self.name, self.spec.table).load()
        return State(self.spec.table, None) if saved is None else saved.state

    def saved_checkpoint(self) -> Checkpoint | None:
        """Return the checkpoint in the database."""
        return self._saved_state().checkpoint

    def saved_bookmark(self, version: TableVersion) -> Bookmark | None:
        """Return the bookmark in the database."""
        state = self._saved_state()
        return bookmark_of(state.checkpoint, state.digest)

    def reset(self, start: Any, *, clear: bool) -> None:
        """Replace the checkpoint in one transaction, which stops the run that owns it."""
        table = self.spec.table
        name = TableName.parse(table)
        checkpoint = self.checkpoint_for_reset(start)
        is_topic = self.is_table() is False
        deleted_rows = 0

        with connect(self.job, self._engine) as db:
            store = StateStore(db, self.name, table)
            store.create(CHECKPOINTS)
            with db.begin():
                saved = store.lock()
                has_written = saved is not None and saved.state.table == table
                is_replica = saved is not None and has_written and saved.state.is_replica
                if clear and (is_topic or has_written) and name.exists(db):
                    deleted_rows = name.delete_rows(db)
                if has_written or checkpoint is not None:
                    store.replace(saved, Saved(None, State(table, checkpoint, is_replica)))
                else:
                    # A reset must not permit appending to a table that the sink has never written.
                    store.delete_checkpoint()

        if deleted_rows and not is_replica:
            self.warn_of_cleared_rows(deleted_rows)
        self.note_reset()


def forget_sink(name: str, listed: ListedJob | None, url: object, table: str) -> None:
    """Delete a sink's checkpoint and rejected rows, unless a run on another cluster has taken them over."""
    job = JobId("sink", name)
    with connect(job, engine_for(job, url)) as db, db.begin():
        store = StateStore(db, name, table)
        saved = store.load()
        if saved is None and listed is not None:
            LOG.warning("%s has no checkpoint in this database; check that none remains elsewhere", job.title)
        elif saved is not None and listed is not None and listed["owner"] and saved.run not in (None, listed["owner"]):
            LOG.warning("keeping the checkpoint of %s, because a run on another cluster has written it", job.title)
        elif saved is not None:
            store.delete_checkpoint()
            store.delete_rejected()
