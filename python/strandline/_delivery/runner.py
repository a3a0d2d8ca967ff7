"""One run of an export or a sink: resolves the source, and runs the loop on the target that a subclass opens."""

from __future__ import annotations

import time
from abc import abstractmethod
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

from strandline import errors
from strandline._delivery.loop import Loop, TableFeed, TopicFeed
from strandline._delivery.target import Checkpoint
from strandline._jobs import topics
from strandline._jobs.arrivals import Arrivals
from strandline._jobs.cursor import InputCursor
from strandline._jobs.origins import lineage_of_topic
from strandline._jobs.runner import BaseRunner
from strandline._jobs.status import JobStatus
from strandline._sql import table_source
from strandline._sql.missing_inputs import first_missing
from strandline._sql.table_source import TableSource
from strandline._sql.table_version import SourceChanged
from strandline._sql.tables import NotReady

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractContextManager

    from strandline._base.clients import Connected
    from strandline._delivery.target import TableTarget, TopicTarget
    from strandline._input.specs import DeliverySpec
    from strandline._jobs.cursor import Discontinuity
    from strandline._jobs.watchdog import Obstacle
    from strandline._sql.table_version import Bookmark, TableVersion


class DeliveryRunner[StatusT: JobStatus](BaseRunner[StatusT]):
    """Runs an export or a sink."""

    spec: DeliverySpec

    def __init__(self, name: str, client: Connected, until: str | None, status: StatusT, start: object) -> None:
        """Create the runner without sending a request."""
        super().__init__(name, client, until, status, start)
        self.start_position = start
        self._source_table: TableSource | None = None
        # The topic that stores the source table.
        self._table_topic: str | None = None
        # The offsets at which a run with `until` ends. They are fixed by the first attempt.
        self._stop_offsets: dict[int, int] = {}

    @abstractmethod
    def check_target(self, is_table: bool | None) -> None:
        """Fail early if the target is unusable. The argument is the result of `is_table`."""

    @abstractmethod
    def topic_target(self) -> AbstractContextManager[TopicTarget]:
        """Open the target for one attempt."""

    @abstractmethod
    def table_target(self) -> AbstractContextManager[TableTarget]:
        """Open the replica for one attempt."""

    @abstractmethod
    def saved_checkpoint(self) -> Checkpoint | None:
        """Return where the next run would start in a topic, without changing anything."""

    @abstractmethod
    def saved_bookmark(self, version: TableVersion) -> Bookmark | None:
        """Return the replica's bookmark, without changing anything."""

    @abstractmethod
    def rebuild_advice(self) -> str:
        """Return how to write the topic again without duplicating rows."""

    @property
    def input_topic(self) -> str:
        """The topic that the job reads."""
        return self._table_topic or self.spec.topic

    def is_table(self) -> bool | None:
        """Return whether the source is a view or captured table, or `None` if it does not exist."""
        with suppress(errors.UnknownTopicOrPartitionError):
            return table_source.is_table(self.client, self.spec.topic)
        return None

    def new_table_source(self) -> TableSource:
        """Return the source table, after rejecting the options that apply only to a topic."""
        spec = self.spec
        table_source.reject_options(self, spec.topic, spec.topic_options())
        columns = {name: name for name in spec.columns} if isinstance(spec.columns, list) else spec.columns
        return TableSource(self, spec.topic, columns, spec.key)

    def new_cursor(self, saved_id: str | None = None) -> InputCursor:
        """Return a cursor on the source topic, and verify that it continues the topic with this ID."""

        def error_for(discontinuity: Discontinuity) -> Exception:
            advice = discontinuity.advice(self.rebuild_advice())
            return self.job.error(f"{self.title} cannot continue, because {discontinuity.problem}: {advice}")

        spec = self.spec
        return InputCursor(self.job, self.client, spec.topic, error_for, partitions=spec.partitions, saved_id=saved_id)

    def check_site(self, cursor: InputCursor, destination: str, saved_failovers: int) -> None:
        """Raise if the target was written after a failover that this cluster missed. Warn of one since then."""
        cursor.lineage.check_failovers(self.job, destination, saved_failovers)
        if saved_failovers < len(cursor.lineage.failovers):
            self.warn_of_failover(cursor.topic.name)

    def first_checkpoint(self, start: Any = None) -> Checkpoint:
        """Return a checkpoint in the source topic at `start`, by default at the job's own start position."""
        cursor = self.new_cursor()
        offsets = cursor.offsets_at(self.start_position if start is None else start)
        return Checkpoint(
            self.spec.topic,
            cursor.id_to_save,
            offsets,
            time.time(),
            named_columns=frozenset(),
            epochs=cursor.epochs_to_save(offsets),
            first_offsets=offsets if any(offsets.values()) else None,
        )

    def checkpoint_for_reset(self, start: Any) -> Checkpoint | None:
        """Return the checkpoint that `reset(start=...)` stores. A replica has no start position."""
        if start is not None and self.is_table():
            table_source.reject_options(self, self.spec.topic, ["start"])
        return None if start is None else self.first_checkpoint(start)

    def missing_input(self) -> Obstacle | None:
        """Return an input that its upstream job does not provide, if there is one."""
        names = [table_source.parse(self.spec.topic)]
        return first_missing(self.client, names, are_tables=self._source_table is not None)

    def await_inputs(self, pause: Callable[[float], object]) -> None:
        """Wait until the target has caught up with the source's current contents."""
        super().await_inputs(pause)
        if self._source_table is not None:
            self._source_table.await_written(pause)

    def is_retriable(self, error: Exception) -> bool:
        """Return whether the error may be transient. The next attempt reports records deleted during a read."""
        return isinstance(error, SourceChanged | errors.OffsetOutOfRangeError) or super().is_retriable(error)

    def prepare(self) -> None:
        """Check the target, and wait for the source unless the run has `until`."""
        is_table = self.is_table()
        self.check_target(is_table)

        if is_table is None:
            if isinstance(self.start_position, str) and self.start_position == "latest":
                # If the topic is created later, all of its records are new.
                self.start_position = "earliest"
            if self.until is None:
                is_table = table_source.await_source(self, self.spec.topic)
            else:
                is_table = table_source.is_table(self.client, self.spec.topic)
            self.check_target(is_table)

        if is_table:
            self._source_table = self.new_table_source()

    def attempt(self) -> None:
        """Reopen the target, and resume from its checkpoint."""
        with closing(Arrivals(self.client, self.pause, on_idle=self.note_progress)) as arrivals:
            loop = Loop(self, arrivals, self.spec.every)
            if self._source_table is None:
                with self.topic_target() as target:
                    loop.run(TopicFeed(self, target, self.spec.key, self._stop_offsets))
            else:
                self._table_topic = self._source_table.await_current().table.topic
                with self.table_target() as replica:
                    loop.run(TableFeed(self, replica, self._source_table))

    def saved_status(self) -> StatusT:
        """Return a status with the number of records that the target does not reflect yet."""
        topic = self.spec.topic
        is_table = self.is_table()
        if is_table is None:
            return self.status._with(waits_for=table_source.describe_missing(topic))

        if is_table:
            try:
                version = self.new_table_source().current()
                return self.status._with(lag=version.lag(self.saved_bookmark(version)))
            except NotReady as error:
                return self.status._with(waits_for=f"an input: {error}")

        checkpoint = self.saved_checkpoint() or self.first_checkpoint()
        lineage = lineage_of_topic(self.client, topic)
        waits_for = None
        if not lineage.continues(checkpoint.topic_id):
            # The topic is not the one in the checkpoint, so none of its records has been written.
            waits_for = lineage.remedy(topic) if checkpoint.topic == topic else None
            checkpoint = self.first_checkpoint("earliest")

        cursor = self.new_cursor(checkpoint.topic_id)
        lag = topics.unread_records(cursor.log(), cursor.rewound(checkpoint.offsets))
        return self.status._with(lag=lag, waits_for=waits_for)
