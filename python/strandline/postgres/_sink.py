"""One run of a sink: resolves its source, and delegates to the micro-batch loop for a topic or a table."""

from __future__ import annotations

from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

from strandline import errors
from strandline._jobs import topics
from strandline._jobs.arrivals import Arrivals
from strandline._jobs.origins import lineage_of_topic
from strandline._sql import table_source
from strandline._sql.missing_inputs import first_missing
from strandline._sql.table_source import TableSource
from strandline._sql.table_version import SourceChanged
from strandline._sql.tables import NotReady
from strandline.postgres import _replica as replicas, _sink_state as states, _target as targets
from strandline.postgres._database import SCHEMA_OF, DatabaseRunner, end_other_backends, one, table_name
from strandline.postgres._preflight import check_permissions
from strandline.postgres._sink_context import SinkContext
from strandline.postgres._sink_state import Checkpoint, Saved
from strandline.postgres._sink_table import TableMicroBatchLoop, bookmark_of
from strandline.postgres._sink_topic import TopicMicroBatchLoop, describe_target, may_have_rows

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._base.clients import Connected
    from strandline._jobs.description import Description
    from strandline._jobs.status import PipelineStatus
    from strandline._jobs.watchdog import Obstacle
    from strandline.postgres._database import Connection
    from strandline.postgres._specs import SinkSpec
    from strandline.postgres._target import Target


class SinkRunner(DatabaseRunner):
    """Runs a sink."""

    kind = "sink"

    def __init__(self, spec: SinkSpec, client: Connected, until: str | None) -> None:
        """Create the runner without sending a request."""
        super().__init__(spec.name, spec.url, client, until, start=spec.start)
        self._context = SinkContext(spec, self)
        self._input_topic = spec.topic
        self._source_table: TableSource | None = None

    @property
    def spec(self) -> SinkSpec:
        """The sink's arguments, with the formats that its micro-batches have detected."""
        return self._context.spec

    def describe(self) -> Description:
        """Return the description shown in the job's status."""
        return self.description([self._input_topic], [self.table_label(self.spec.table)], table=self.spec.table)

    def missing_input(self) -> Obstacle | None:
        """Return an input that its upstream job does not provide, if there is one."""
        return first_missing(
            self.client, [table_source.parse(self.spec.topic)], are_tables=self._source_table is not None
        )

    def await_inputs(self, pause: Callable[[float], object]) -> None:
        """Wait until the target has caught up with the source's current contents."""
        super().await_inputs(pause)
        if self._source_table is not None:
            self._source_table.await_written(pause)

    def _is_table(self) -> bool | None:
        """Return whether the source is a table, or `None` if it does not exist."""
        with suppress(errors.UnknownTopicOrPartitionError):
            return table_source.is_table(self.client, self.spec.topic)
        return None

    def _table_source(self) -> TableSource:
        table_source.reject_options(self, self.spec.topic, self.spec.topic_options())
        return TableSource(self, self.spec.topic, self.spec.columns, self.spec.key)

    def is_retriable(self, error: Exception) -> bool:
        """Return whether the error may be transient. The next attempt detects records deleted during a read."""
        return isinstance(error, SourceChanged | errors.OffsetOutOfRangeError) or super().is_retriable(error)

    def prepare(self) -> None:
        """Check the database, and wait for the source."""
        source = self.spec.topic
        is_table = self._is_table()
        # If the source is a table, the target can be checked only once the source's columns are known.
        may_be_table = is_table is not False and "." in source and not self.spec.topic_options()
        self._check_database(has_topic_source=not is_table and not may_be_table)

        if is_table is None:
            is_table = self._await_source()
            if may_be_table and not is_table:
                self._check_database(has_topic_source=True)

        if is_table:
            self._source_table = self._table_source()

    def _await_source(self) -> bool:
        """Wait for a source that does not exist yet, unless the run has `until`. Return whether it is a table."""
        if isinstance(self._context.start_position, str) and self._context.start_position == "latest":
            # If the topic is created later, all of its records are new.
            self._context.start_position = "earliest"

        if self.until is None:
            return table_source.await_source(self, self.spec.topic)
        return table_source.is_table(self.client, self.spec.topic)

    def _check_database(self, *, has_topic_source: bool) -> None:
        with self.connect() as db:
            if has_topic_source:
                check_permissions(db, self.spec, describe_target(self._context, db))

    def attempt(self) -> None:
        """Resume from the checkpoint on a new connection."""
        if self._source_table is not None:
            self._input_topic = self._source_table.await_current().table.topic
        with self.connect() as db, closing(Arrivals(self.client, self.pause, on_idle=self.note_progress)) as arrivals:
            if self._source_table is None:
                TopicMicroBatchLoop(self._context, db).run(arrivals)
            else:
                with closing(TableMicroBatchLoop(self._context, db, self._source_table)) as loop:
                    loop.run(arrivals)

    def _state_schema(self, db: Connection) -> str:
        """Return the schema that contains the sink's bookkeeping tables, even if its own table is missing."""
        first_part, dot, _ = self.spec.table.partition(".")
        if dot:
            return first_part
        return str(one(db, SCHEMA_OF, table_name(first_part)) or one(db, SCHEMA_OF, "strandline_state") or "public")

    def saved_status(self) -> PipelineStatus:
        """Return the lag of the checkpoint in the database."""
        # True for a view or captured table, false for a plain topic, and `None` if the source does not exist yet.
        is_table = self._is_table()
        with self.explained(), self.connect() as db:
            schema = describe_target(self._context, db).schema if is_table is False else self._state_schema(db)
            saved = states.load(db, schema, self.name)
            layout = replicas.load_layout(db, schema, self.name)
        checkpoint = None if saved is None else saved.checkpoint

        if is_table is None:
            return self.status._with(waits_for=table_source.describe_missing(self.spec.topic))
        if not is_table:
            return self._topic_status(checkpoint)

        try:
            lag = self._table_source().current().lag(bookmark_of(checkpoint, layout))
        except NotReady as error:
            return self.status._with(waits_for=f"an input: {error}")
        return self.status._with(lag=lag)

    def _topic_status(self, checkpoint: Checkpoint | None) -> PipelineStatus:
        topic = self.spec.topic
        lineage = lineage_of_topic(self.client, topic)
        checkpoint = checkpoint or self._context.first_checkpoint()
        waits_for = None

        if not lineage.continues(checkpoint.topic_id):
            waits_for = lineage.remedy(topic) if checkpoint.topic == topic else None
            checkpoint = self._context.first_checkpoint("earliest")

        cursor = self._context.new_cursor(checkpoint.topic_id)
        lag = topics.unread_records(cursor.log(), cursor.rewound(checkpoint.offsets))
        return self.status._with(lag=lag, waits_for=waits_for)

    def reset(self, start: Any, *, clear: bool) -> None:
        """Replace the checkpoint in one transaction, which stops the run that owns it."""
        if start is not None and self._is_table():
            table_source.reject_options(self, self.spec.topic, ["start"])
        first_checkpoint = None if start is None else self._context.first_checkpoint(start)

        with self.explained(), self.connect() as db:
            schema = self._state_schema(db)
            end_other_backends(db)
            with db.transaction():
                saved = states.load(db, schema, self.name, lock=True)
                if saved is not None:
                    states.delete(db, schema, self.name)

                deleted_rows = 0
                if clear and (target := targets.describe_all(db, self.spec)) is not None:
                    deleted_rows = self._clear_target(db, target, saved)
                if first_checkpoint is None and saved is not None and not clear and self._must_allow_appending(db):
                    first_checkpoint = self._context.first_checkpoint()
                if first_checkpoint is not None:
                    states.create_tables(db, schema)
                    # The checkpoint has no owner until the next run claims it.
                    unowned = Saved(
                        run="", table_oid=describe_target(self._context, db).oid, checkpoint=first_checkpoint
                    )
                    states.insert(db, schema, self.name, unowned)

        if deleted_rows:
            problem = f"deleted all rows from table {self.spec.table} ({deleted_rows:,} in total)"
            advice = "If another writer added some of them, restore those from a database backup"
            self.log_once("cleared", f"{problem}. {advice}")
        self.note_reset()

    def _must_allow_appending(self, db: Connection) -> bool:
        """Return whether a run without a checkpoint would raise because of the rows that a reset keeps."""
        if self.spec.key or self.spec.has_explicit_start or self._is_table() is not False:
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
        elif self._is_table() is False or (saved is not None and saved.table_oid == target.oid):
            return db.execute(f"DELETE FROM {table_name(self.spec.table)}").rowcount
        return 0
