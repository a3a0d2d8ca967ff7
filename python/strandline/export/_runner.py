"""One run of an export: resolves the source, classifies failures, and delegates to the source's micro-batch loop."""

from __future__ import annotations

from contextlib import closing, contextmanager
from enum import Enum
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import topics
from strandline._jobs.arrivals import Arrivals
from strandline._jobs.cursor import from_saved
from strandline._jobs.description import Description
from strandline._jobs.origins import lineage_of_topic
from strandline._jobs.runner import LOG, BaseRunner
from strandline._jobs.status import JobStatus
from strandline._sql import table_source
from strandline._sql.missing_inputs import first_missing
from strandline._sql.table_source import TableSource
from strandline._sql.table_version import SourceChanged
from strandline._sql.tables import NotReady
from strandline.export._context import ExportContext
from strandline.export._files import files_of
from strandline.export._specs import FORMAT, layout_of
from strandline.export._target import Overtaken, UnclassifiedFailure
from strandline.export._topic_micro_batch import TopicMicroBatchLoop

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline._base.clients import Connected
    from strandline._jobs.log import StateLog
    from strandline._jobs.watchdog import Obstacle
    from strandline.export._specs import ExportSpec, ExportState

# How long startup pauses before it retries an unresponsive store, in seconds.
_STARTUP_RETRY_DELAY = 0.1
# How many times in a row an `UnclassifiedFailure` is retried.
_RETRIES = 2
# How long the object store client retries a request, and how long startup waits for an unresponsive store.
_REQUEST_RETRY_SECONDS = 25.0
_STARTUP_RETRY_SECONDS = 180.0


class _SourceKind(Enum):
    """What the name of an export's source refers to."""

    TOPIC = "topic"
    # A view or captured table.
    TABLE = "table"
    # It may have been either, because an export can be reset after its source was deleted.
    MISSING = "missing"


class ExportRunner(BaseRunner[JobStatus]):
    """Runs an export."""

    kind = "export"
    # A first run can fail for reasons outside its definition, such as an unwritable target.
    creates_topic_on_failure = True

    def __init__(self, spec: ExportSpec, client: Connected, until: str | None) -> None:
        """Create the runner without sending a request."""
        super().__init__(spec.name, client, until, JobStatus(), start=spec.start)
        self.spec = spec
        self._context = ExportContext(spec, self)
        self._input_topic = spec.topic
        self._source_table: TableSource | None = None

    def describe(self) -> Description:
        """Return the description shown in the job's status."""
        spec = self.spec
        return Description(
            inputs=[self._input_topic],
            outputs=[spec.target],
            partitions={} if spec.partitions is None else {spec.topic: spec.partitions},
            rejected=spec.rejected_topic if spec.errors == "reject" else None,
            details={"format": spec.format},
            secrets=list(spec.storage_options.values()),
        )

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

    def _table_source(self) -> TableSource:
        spec = self.spec
        if spec.format != "delta":
            problem = f"{spec.topic} is a table with updates and deletes, and a Parquet directory is append-only"
            raise self.job.error(f'{self.title} cannot run, because {problem}: pass format="delta"')

        table_source.reject_options(self, spec.topic, spec.topic_options())
        columns = {name: name for name in spec.columns} if isinstance(spec.columns, list) else spec.columns
        return TableSource(self, spec.topic, columns, spec.key)

    @contextmanager
    def _as_job_errors(self) -> Iterator[None]:
        """Raise storage and column errors as `JobError`."""
        try:
            yield
        except errors.StrandlineError:
            raise
        except OSError as error:
            raise errors.JobError(f"{self.title} cannot use {self.spec.target}: {error}") from error
        except (ValueError, TypeError, pa.ArrowException) as error:
            raise errors.JobError(f"{self.title} cannot continue: {error}") from error

    def is_retriable(self, error: Exception) -> bool:
        """Return whether the error may be transient. Each attempt reopens the target."""
        cause = error.__cause__
        if isinstance(cause, UnclassifiedFailure):
            self._context.unclassified_failures += 1
            return self._context.unclassified_failures <= _RETRIES
        if isinstance(error, errors.JobError) and self.spec.is_in_cloud and isinstance(cause, OSError):
            return not isinstance(cause, PermissionError | FileNotFoundError)
        # The next attempt reports any records that retention has deleted in the meantime.
        if isinstance(error, Overtaken | SourceChanged | errors.OffsetOutOfRangeError):
            return True
        return super().is_retriable(error)

    def _check_target(self) -> None:
        with self._as_job_errors():
            if self.spec.format == "delta":
                self._context.new_target()
            else:
                files_of(self.spec).names()

    def _await_target(self) -> None:
        """Check the target, retrying if the object store client times out. A wrong address fails sooner."""
        deadline = monotonic() + _STARTUP_RETRY_SECONDS
        while True:
            request_deadline = monotonic() + _REQUEST_RETRY_SECONDS
            try:
                self._check_target()
            except errors.JobError as error:
                is_unreachable = isinstance(error.__cause__, ConnectionError)
                if not is_unreachable or not request_deadline <= monotonic() < deadline:
                    raise
                LOG.warning("%s is waiting for its target's storage: %s", self.title, error)
                self.pause(_STARTUP_RETRY_DELAY)
            else:
                return

    def prepare(self) -> None:
        """Check access to the target, and wait for the source."""
        self._await_target()

        try:
            is_table = table_source.is_table(self.client, self.spec.topic)
        except errors.UnknownTopicOrPartitionError:
            if self.until is not None:
                raise
            if isinstance(self._context.start_position, str) and self._context.start_position == "latest":
                # If the topic is created later, all of its records are new.
                self._context.start_position = "earliest"
            is_table = table_source.await_source(self, self.spec.topic)

        if is_table:
            self._source_table = self._table_source()

    def attempt(self) -> None:
        """Resume from the checkpoint with a new producer."""
        if self._source_table is not None:
            self._input_topic = self._source_table.await_current().table.topic

        with (
            self._as_job_errors(),
            self._context.ownership.new_log([self._input_topic]) as log,
            closing(Arrivals(self.client, self.pause, on_idle=self.note_progress)) as arrivals,
        ):
            if self._source_table is None:
                TopicMicroBatchLoop(self._context, log).run(arrivals)
            else:
                from strandline.export._table_micro_batch import TableMicroBatchLoop

                TableMicroBatchLoop(self._context, log, self._source_table).run(arrivals)

    def saved_status(self) -> JobStatus:
        """Return a status with the number of records that have not been exported yet."""
        try:
            is_table = table_source.is_table(self.client, self.spec.topic)
        except errors.UnknownTopicOrPartitionError:
            return self.status._with(waits_for=table_source.describe_missing(self.spec.topic))
        with self._as_job_errors():
            return self._table_status(self._table_source()) if is_table else self._topic_status()

    def _table_status(self, source: TableSource) -> JobStatus:
        from strandline.export._delta_store import DeltaStore
        from strandline.export._table_micro_batch import bookmark_of

        try:
            version = source.current()
        except NotReady as error:
            return self.status._with(waits_for=f"an input: {error}")
        return JobStatus(lag=version.lag(bookmark_of(DeltaStore(self.spec), version)))

    def _topic_status(self) -> JobStatus:
        """Return a topic export's lag, measured from where its next run would start."""
        state, startup = self._context.state_to_resume(FORMAT.last(self.job, self.client))
        lineage = lineage_of_topic(self.client, self.spec.topic)
        waits_for = None
        if not lineage.continues(state["id"]):
            # The topic is not the one in the checkpoint, so report the lag that a reset would leave.
            waits_for = lineage.remedy(self.spec.topic)
            state = self._context.first_state(self._context.start_position)

        cursor = self._context.new_cursor(state["id"])
        log = cursor.log()
        if startup == "position":
            positions = from_saved(state["first"])
        else:
            positions = self._context.new_target().positions(state, lineage, list(log.ranges))

        lag = topics.unread_records(log, cursor.rewound(positions))
        return JobStatus(lag=lag)._with(waits_for=waits_for)

    def _source_kind(self) -> _SourceKind:
        try:
            return _SourceKind.TABLE if table_source.is_table(self.client, self.spec.topic) else _SourceKind.TOPIC
        except errors.UnknownTopicOrPartitionError:
            return _SourceKind.MISSING

    def reset(self, start: Any, *, clear: bool) -> None:
        """Replace the checkpoint, which stops the run that owns it. All checks precede the first change."""
        source_kind = self._source_kind()
        if source_kind is _SourceKind.TABLE and start is not None:
            table_source.reject_options(self, self.spec.topic, ["start"])
        restart = None if start is None else self._context.first_state(start)

        with self._as_job_errors():
            # This rejects the state of another kind of job.
            saved = FORMAT.last(self.job, self.client) or {}
            # A topic export may share its Delta table with other writers, but a replica must own its table.
            may_be_replica = self.spec.format == "delta" and source_kind is not _SourceKind.TOPIC
            if clear and may_be_replica:
                self._check_clearable(saved)

            input_topics = [self.spec.topic] if source_kind is _SourceKind.TOPIC else []
            with self._context.ownership.new_log(input_topics) as log:
                self._replace_checkpoint(log, source_kind, restart, clear=clear)

    def _replace_checkpoint(
        self, log: StateLog[ExportState], source_kind: _SourceKind, restart: ExportState | None, *, clear: bool
    ) -> None:
        """Discard the checkpoint, optionally clear the target, and commit `restart` if there is one."""
        saved = log.load() or {}
        layout = layout_of(saved)
        # Discard the checkpoint before clearing, so that a crash cannot leave offsets for rows that are gone.
        if clear or restart is None:
            log.commit({"layout": layout})
            log.settle_all()

        if clear:
            self._clear_target(source_kind)

        if restart is not None:
            restart["is_reset"] = True
            restart["layout"] = layout
            if not clear and saved.get("settings") == restart["settings"]:
                # The remaining files still determine the column types and the next file name.
                restart["fields"] = saved.get("fields")
                restart["step"] = saved.get("step", 0)
            log.commit(restart)
            log.settle_all()

    def _check_clearable(self, saved: ExportState) -> None:
        from strandline.export._delta_store import DeltaStore
        from strandline.export._table_micro_batch import check_written

        if not saved.get("fields") or saved["target"] != self.spec.target:
            check_written(self.spec, DeltaStore(self.spec), None)

    def _clear_target(self, source_kind: _SourceKind) -> None:
        if source_kind is _SourceKind.TOPIC:
            partitions = list(topics.ends(self.client.topic(self.spec.topic)))
            self._context.new_target().clear(lineage_of_topic(self.client, self.spec.topic), partitions)
        else:
            self._context.new_target().clear(None, [])
