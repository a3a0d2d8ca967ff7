"""One run of a sink: opens its PostgreSQL table, and resets its checkpoint."""

from __future__ import annotations

from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any

from strandline._delivery.replica import bookmark_of
from strandline._delivery.sink import BaseSinkRunner
from strandline.postgres import _replica as replicas, _sink_state as states, _target as targets
from strandline.postgres._database import DatabaseRunner, end_other_backends, table_name
from strandline.postgres._preflight import check_permissions
from strandline.postgres._sink_state import Claim, Saved
from strandline.postgres._sink_table import PostgresReplica
from strandline.postgres._sink_topic import PostgresTarget, describe_target, may_have_rows

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.clients import Connected
    from strandline._delivery.target import Checkpoint
    from strandline._input.specs import SinkSpec
    from strandline._jobs.description import Description
    from strandline._sql.table_version import Bookmark, TableVersion
    from strandline.postgres._database import Connection
    from strandline.postgres._target import Target


class SinkRunner(DatabaseRunner, BaseSinkRunner):
    """Runs a PostgreSQL sink."""

    def __init__(self, spec: SinkSpec, client: Connected, until: str | None) -> None:
        """Create the runner without sending a request."""
        super().__init__(spec.name, spec.url, client, until, start=spec.start)
        self.spec = spec
        self._claim = Claim(self)

    def describe(self) -> Description:
        """Return the description shown in the job's status."""
        return self.description([self.input_topic], [self.table_label(self.spec.table)], table=self.spec.table)

    def check_target(self, is_table: bool | None) -> None:
        """Check the connection, and a topic's table. A replica can be checked only once its columns are known."""
        may_be_table = is_table is None and "." in self.spec.topic and not self.spec.topic_options()
        with self.connect() as db:
            if not is_table and not may_be_table:
                check_permissions(db, self.spec, describe_target(self, db))

    @contextmanager
    def topic_target(self) -> Iterator[PostgresTarget]:
        """Open the table on a new connection."""
        with self.connect() as db:
            yield PostgresTarget(self, self._claim, db)

    @contextmanager
    def table_target(self) -> Iterator[PostgresReplica]:
        """Open the replica on a new connection."""
        with self.connect() as db, closing(PostgresReplica(self, self._claim, db)) as replica:
            yield replica

    def reset_advice(self) -> str:
        """Return how a topic sink can start over without duplicating its rows."""
        table = self.spec.table
        with self.connect() as db:
            target = targets.describe_all(db, self.spec)
            has_foreign_rows = target is not None and states.has_earlier_rows(db, target)
        if has_foreign_rows:
            return f"delete only the sink's rows from table {table}, which also has other rows, and call reset()"
        return super().reset_advice()

    def saved_checkpoint(self) -> Checkpoint | None:
        """Return the checkpoint in the database."""
        with self.explained(), self.connect() as db:
            saved = states.load(db, describe_target(self, db).schema, self.name)
        return None if saved is None else saved.checkpoint

    def saved_bookmark(self, version: TableVersion) -> Bookmark | None:
        """Return the bookmark in the database."""
        with self.explained(), self.connect() as db:
            schema = states.schema_for(db, self.spec.table)
            saved = states.load(db, schema, self.name)
            layout = None if saved is None else replicas.load_layout(db, schema, self.name)
        return None if saved is None or layout is None else bookmark_of(saved.checkpoint, layout["digest"])

    def reset(self, start: Any, *, clear: bool) -> None:
        """Replace the checkpoint in one transaction, which stops the run that owns it."""
        first_checkpoint = self.checkpoint_for_reset(start)
        with self.explained(), self.connect() as db:
            schema = states.schema_for(db, self.spec.table)
            end_other_backends(db)
            with db.transaction():
                saved = states.load(db, schema, self.name, lock=True)
                if saved is not None:
                    states.delete(db, schema, self.name)

                deleted_rows = 0
                if clear and (target := targets.describe_all(db, self.spec)) is not None:
                    deleted_rows = self._clear_target(db, target, saved)
                if first_checkpoint is None and saved is not None and not clear and self._must_allow_appending(db):
                    first_checkpoint = self.first_checkpoint()
                if first_checkpoint is not None:
                    states.create_tables(db, schema)
                    # The checkpoint has no owner until the next run claims it.
                    unowned = Saved(run="", table_oid=describe_target(self, db).oid, checkpoint=first_checkpoint)
                    states.insert(db, schema, self.name, unowned)

        if deleted_rows:
            self.warn_of_cleared_rows(deleted_rows)
        self.note_reset()

    def _must_allow_appending(self, db: Connection) -> bool:
        """Return whether a run without a checkpoint would raise because of the rows that a reset keeps."""
        if self.spec.key or self.spec.has_explicit_start or self.is_table() is not False:
            return False
        target = targets.describe_all(db, self.spec)
        return target is not None and may_have_rows(db, target)

    def _clear_target(self, db: Connection, target: Target, saved: Saved | None) -> int:
        """Delete the rows that a replica wrote. A topic sink does not track its rows, so delete all of them.

        Return the number of deleted rows whose writer is unknown.
        """
        if (layout := replicas.load_layout(db, target.schema, self.name)) is not None:
            if layout["table_oid"] == target.oid:
                replicas.Replica(db, self.name, target).delete_written(layout)
        elif self.is_table() is False or (saved is not None and saved.table_oid == target.oid):
            return db.execute(f"DELETE FROM {table_name(self.spec.table)}").rowcount
        return 0
