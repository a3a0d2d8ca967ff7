"""One run of an export: opens its target, classifies failures, and resets its checkpoint."""

from __future__ import annotations

from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from strandline import errors
from strandline._base.clock import monotonic
from strandline._delivery.runner import DeliveryRunner
from strandline._delivery.target import Checkpoint
from strandline._jobs import topics
from strandline._jobs.cursor import from_saved
from strandline._jobs.description import Description
from strandline._jobs.log import Ownership
from strandline._jobs.origins import lineage_of_topic
from strandline._jobs.runner import LOG
from strandline._jobs.status import JobStatus
from strandline.export._custom import CustomTarget
from strandline.export._files import files_of
from strandline.export._specs import FORMAT, layout_of
from strandline.export._target import Overtaken, UnclassifiedFailure
from strandline.export._topic_target import TopicExport, first_state, state_to_resume

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.clients import Connected
    from strandline._delivery.target import TableTarget
    from strandline._jobs.log import StateLog
    from strandline._sql.table_source import TableSource
    from strandline._sql.table_version import Bookmark, TableVersion
    from strandline.export._specs import ExportSpec, ExportState
    from strandline.export._target import Target

# How long startup pauses before it retries an unresponsive store, in seconds.
_STARTUP_RETRY_DELAY = 0.1
# How many times in a row an `UnclassifiedFailure` is retried.
_RETRIES = 2
# How long the object store client retries a request, and how long startup waits for an unresponsive store.
_REQUEST_RETRY_SECONDS = 25.0
_STARTUP_RETRY_SECONDS = 180.0


class ExportRunner(DeliveryRunner[JobStatus]):
    """Runs an export."""

    spec: ExportSpec
    kind = "export"
    # A first run can fail for reasons outside its definition, such as an unwritable target.
    creates_topic_on_failure = True

    def __init__(self, spec: ExportSpec, client: Connected, until: str | None) -> None:
        """Create the runner without sending a request."""
        super().__init__(spec.name, client, until, JobStatus(), start=spec.start)
        self.spec = spec
        self.ownership = Ownership(self, FORMAT, ", which records what it has written")
        # The number of `UnclassifiedFailure` errors since the last success.
        self._unclassified_failures = 0

    def describe(self) -> Description:
        """Return the description shown in the job's status."""
        spec = self.spec
        return Description(
            inputs=[self.input_topic],
            outputs=[spec.target],
            partitions={} if spec.partitions is None else {spec.topic: spec.partitions},
            rejected=spec.rejected_topic if spec.errors == "reject" else None,
            details={"format": spec.format},
            secrets=list(spec.storage_options.values()),
        )

    def new_table_source(self) -> TableSource:
        """Return the source table, which requires Delta."""
        if self.spec.custom is not None:
            problem = f"{self.spec.topic} is a view or captured table, and a custom target accepts only a topic"
            raise self.job.error(
                f"{self.title} cannot run, because {problem}: pass the topic that stores it, with key="
            )
        if self.spec.format != "delta":
            problem = f"{self.spec.topic} is a table with updates and deletes, and a Parquet directory is append-only"
            raise self.job.error(f'{self.title} cannot run, because {problem}: pass format="delta"')
        return super().new_table_source()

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
            self._unclassified_failures += 1
            return self._unclassified_failures <= _RETRIES
        if self.spec.custom is not None and isinstance(cause, ConnectionError | TimeoutError):
            return True
        if isinstance(error, errors.JobError) and self.spec.is_in_cloud and isinstance(cause, OSError):
            return not isinstance(cause, PermissionError | FileNotFoundError)
        return isinstance(error, Overtaken) or super().is_retriable(error)

    def note_success(self) -> None:
        """Record that the job wrote a micro-batch or found nothing to do."""
        self._unclassified_failures = 0
        super().note_success()

    def _check_target(self) -> None:
        with self._as_job_errors():
            if self.spec.format == "delta":
                self.open_output()
            elif self.spec.custom is None:
                files_of(self.spec).names()

    def check_target(self, is_table: bool | None) -> None:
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

    @contextmanager
    def _open_log(self) -> Iterator[StateLog[ExportState]]:
        with self._as_job_errors(), self.ownership.new_log([self.input_topic]) as log:
            yield log
            log.settle_all()

    @contextmanager
    def topic_target(self) -> Iterator[TopicExport]:
        """Open the target with a new producer."""
        with self._open_log() as log:
            yield TopicExport(self, log)

    @contextmanager
    def table_target(self) -> Iterator[TableTarget]:
        """Open the Delta table with a new producer."""
        from strandline._sql.table_values import Converter
        from strandline.export._table_target import DeltaReplica

        with self._open_log() as log, closing(Converter()) as converter:
            yield DeltaReplica(self, log, converter)

    def open_output(self, output_format: str | None = None) -> Target:
        """Open the output, importing only the library that its format needs."""
        if self.spec.custom is not None:
            return CustomTarget(self.spec, self, self.spec.custom)
        if (output_format or self.spec.format) == "delta":
            from strandline.export._delta import DeltaTarget

            return DeltaTarget(self.spec, self)

        from strandline.export._parquet import ParquetTarget

        return ParquetTarget(self.spec, self)

    def rebuild_advice(self) -> str:
        """Return how to export the topic again."""
        return self.open_output().rebuild_advice()

    def saved_status(self) -> JobStatus:
        """Return a status with the number of records that have not been exported yet."""
        with self._as_job_errors():
            return super().saved_status()

    def saved_bookmark(self, version: TableVersion) -> Bookmark | None:
        """Return the Delta table's bookmark."""
        from strandline.export._delta_store import DeltaStore
        from strandline.export._table_target import bookmark_of

        return bookmark_of(DeltaStore(self.spec), version)

    def saved_checkpoint(self) -> Checkpoint:
        """Return where the next run would start."""
        state, startup = state_to_resume(self, FORMAT.last(self.job, self.client))
        lineage = lineage_of_topic(self.client, self.spec.topic)
        offsets = from_saved(state["first"])
        if startup != "position" and lineage.continues(state["id"]):
            partitions = list(self.new_cursor().known_ranges)
            offsets = self.open_output().positions(state, lineage, partitions)
        return Checkpoint(self.spec.topic, state["id"], offsets, state["unread_since"])

    def reset(self, start: Any, *, clear: bool) -> None:
        """Replace the checkpoint, which stops the run that owns it. All checks precede the first change."""
        # A source that was deleted may have been a table.
        is_topic = self.is_table() is False
        first = self.checkpoint_for_reset(start)
        restart = None if first is None else first_state(self.spec, first)

        with self._as_job_errors():
            if clear and self.spec.custom is not None:
                # This raises, which must happen before the checkpoint is discarded.
                self.open_output().clear(None, [])
            # This rejects the state of another kind of job.
            saved = FORMAT.last(self.job, self.client) or {}
            # A topic export may share its Delta table with other writers, but a replica must own its table.
            if clear and self.spec.format == "delta" and not is_topic:
                self._check_clearable(saved)

            with self.ownership.new_log([self.spec.topic] if is_topic else []) as log:
                self._replace_checkpoint(log, restart, is_topic=is_topic, clear=clear)

    def _replace_checkpoint(
        self, log: StateLog[ExportState], restart: ExportState | None, *, is_topic: bool, clear: bool
    ) -> None:
        """Discard the checkpoint, optionally clear the target, and commit `restart` if there is one."""
        saved = log.load() or {}
        layout = layout_of(saved)
        # Discard the checkpoint before clearing, so that a crash cannot leave offsets for rows that are gone.
        if clear or restart is None:
            log.commit({"layout": layout})
            log.settle_all()

        if clear and is_topic:
            partitions = list(topics.ends(self.client.topic(self.spec.topic)))
            self.open_output().clear(lineage_of_topic(self.client, self.spec.topic), partitions)
        elif clear:
            self.open_output().clear(None, [])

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
        from strandline.export._table_target import check_written

        if not saved.get("fields") or saved["target"] != self.spec.target:
            check_written(self.spec, DeltaStore(self.spec), None)
