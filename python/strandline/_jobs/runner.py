"""One run of a job. Each attempt resumes from the checkpoint, and a transient error starts another attempt."""

from __future__ import annotations

import logging
import math
import socket
import threading
import uuid
import warnings
from abc import ABC, abstractmethod
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import catch_up, registry
from strandline._jobs.description import Description, redact
from strandline._jobs.group import JobGroup, tag_legacy_offsets
from strandline._jobs.health import RETRY, Health
from strandline._jobs.identity import JobId
from strandline._jobs.publisher import Publisher
from strandline._jobs.registry import Report, Update
from strandline._jobs.status import JobStatus
from strandline._jobs.topics import exists
from strandline._jobs.tracebacks import format_chain
from strandline._jobs.watchdog import Blockage, Obstacle, Watchdog
from strandline.scan import Committed, _progress as scan_progress

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    import pyarrow as pa

    from strandline._base.clients import Connected
    from strandline._base.partitions import Partition

LOG = logging.getLogger("strandline")
# In seconds: how long a job waits for an input before logging a warning, and the timeout for measuring lag.
QUIET_WAIT = 10.0
LAG_TIMEOUT = 3.0
# How often a job checks that its upstream jobs provide its inputs, in seconds.
_INPUT_CHECK = 5.0
# The maximum length of a published query.
_QUERY_LIMIT = 8000
# The maximum length of a published error, and of its traceback.
_ERROR_LIMIT = 20_000
# Errors that require a new producer: it was fenced, its transaction timed out, or its transactional ID expired.
PRODUCER_ERRORS = (
    errors.InvalidTxnStateError,
    errors.ProducerFencedError,
    errors.InvalidProducerEpochError,
    errors.InvalidProducerIdMappingError,
    errors.TransactionAbortableError,
)


class _Stopped(Exception):
    """Raised to interrupt a wait when the job is stopped."""


class StopSignal(threading.Event):
    """A request to stop, which can also be awaited together with other futures."""

    def __init__(self) -> None:
        """Create a signal that is not set."""
        super().__init__()
        self.future: Future[bool] = Future()

    def set(self) -> None:
        """Request the stop. Repeated calls have no effect."""
        super().set()
        with suppress(InvalidStateError):
            self.future.set_result(True)


def _message(error: BaseException) -> str:
    return str(error) if isinstance(error, errors.JobError) else f"{type(error).__name__}: {error}"


def _age_ms(time: float | None) -> int | None:
    return None if time is None else round((monotonic() - time) * 1000)


class BaseRunner[StatusT: JobStatus](ABC):
    """One run of a job.

    Other threads may read its attributes, set `stopping`, and call `describe`, `measure_lag`, `gauges`, `catch_up` and
    `interrupt`.
    """

    kind: ClassVar[str]
    publishes_status: ClassVar[bool] = True
    # Whether to create the state topic just to publish a failure. By default, a one-off run that is rejected leaves
    # nothing behind.
    creates_topic_on_failure = False

    def __init__(self, name: str, client: Connected, until: str | None, status: StatusT, start: object = None) -> None:
        """Create a run without sending a request. `start` is the job's configured start position."""
        self.name = name
        self.client = client
        self.until = until
        self.job = JobId(self.kind, name)
        self.title = self.job.title

        self.status = status
        # Saved in the checkpoint, so that a run can see that another one has taken over.
        self.id = uuid.uuid4().hex[:12]
        self.newest: pa.Table | None = None

        self.stopping = StopSignal()
        # Set once the start position is fixed, so that every record sent afterwards will be read.
        self.begun = threading.Event()
        self.has_query_failed = False

        # Input offsets: the output reflects all earlier records. The mapping is replaced, never modified.
        self.positions: Mapping[Partition, int] = {}
        # A copy of `positions` that advances only after the counters in `status` have been updated.
        self._counted_positions: Mapping[Partition, int] = {}

        self.health = Health()
        self.watchdog = Watchdog()
        # When the service that runs this job started, if there is one.
        self.service_started_at: float | None = None
        self._next_input_check_at = 0.0

        self.publisher = Publisher(client, self.job, self._snapshot)
        is_adopted = isinstance(start, Committed) and start.group_id == name
        self.group = JobGroup(client, self.job, partial(self.log_once, "group"), is_adopted=is_adopted)

        self.wait_warning_delay = QUIET_WAIT
        self.was_replaced = False
        self.final_state: str | None = None
        self._traceback: str | None = None

        # The IDs of this run and the run whose checkpoint it resumed. `None` until the checkpoint is loaded.
        self._known_run_ids: set[str | None] | None = None
        self._is_owner = False
        self._has_found_topics = False
        self._waiting_since: float | None = None
        self._catch_up_callers: list[object] = []
        self._logged_kinds: set[str] = set()

    # Methods for subclasses to implement

    @abstractmethod
    def prepare(self) -> None:
        """Send the initial requests. Timeouts are not retried here, because the address may be wrong."""

    @abstractmethod
    def attempt(self) -> None:
        """Resume from the checkpoint, and return when the job has reached `until`."""

    @abstractmethod
    def saved_status(self) -> StatusT:
        """Return the status and lag from the saved checkpoint, without changing state or fencing a run."""

    @abstractmethod
    def describe(self) -> Description:
        """Return the job's inputs, outputs and query, without sending a request."""

    def writes(self, name: str) -> bool:
        """Return whether the job writes to `name`, which is a topic or another job's unresolved table name."""
        return name.removeprefix("views.") in self.describe().outputs

    def interrupt(self) -> None:
        """Interrupt any blocking operation that does not check `stopping`."""

    def missing_input(self) -> Obstacle | None:
        """Return an input that an upstream job is failing to provide, if any."""
        return None

    def drop_dead_connections(self) -> None:
        """Close connections to an unresponsive peer. Called from another thread while the job is blocked."""

    def left_behind(self) -> str | None:
        """Describe any problem that builds up while the job is not running."""
        return None

    def own_gauges(self) -> dict[str, int]:
        """Return current measurements that cannot be derived from `positions`: `lag` and `wal_bytes`."""
        return {}

    def await_inputs(self, pause: Callable[[float], object]) -> None:
        """Wait until the job has processed all records currently in its inputs."""
        catch_up.await_positions(self.client, self.describe(), lambda: self._counted_positions, pause)

    # Progress

    def pause(self, seconds: float) -> None:
        """Sleep, or raise if the job is stopped. Long operations call `pause(0)` between batches to report progress."""
        if self.stopping.wait(seconds):
            raise _Stopped
        if not seconds:
            self.note_progress()

    def pause_while_idle(self, seconds: float) -> None:
        """Pause deliberately, without the watchdog treating the job as blocked."""
        self.note_progress(seconds)
        self.pause(seconds)

    def note_progress(self, idle_seconds: float = 0.0) -> None:
        """Tell the watchdog that the job is making progress, and how long it is about to be idle."""
        self.watchdog.note_progress(monotonic() + idle_seconds)

    def _check_inputs(self) -> None:
        if self.until is not None or monotonic() < self._next_input_check_at:
            return
        self._next_input_check_at = monotonic() + _INPUT_CHECK

        try:
            obstacle = self.missing_input()
        except errors.KafkaError as error:
            # The job's own requests report an outage. Repeating a denied request would fill the broker's audit log.
            LOG.debug("%s could not check its upstream jobs: %s", self.title, error)
            if isinstance(error, errors.TopicAuthorizationFailedError):
                self._next_input_check_at = math.inf
            obstacle = None
        self.watchdog.set_obstacle("input", obstacle, monotonic())

    def report(self, **counts: Any) -> None:
        """Set the given status fields."""
        self.status = self.status._with(**counts)
        if self.status.waits_for is None and self._waiting_since is not None:
            self._waiting_since = None
            self.watchdog.set_obstacle("input", None, monotonic())
            self.publisher.note_change()

    def count(self, **rows: int) -> None:
        """Increment the given status counters."""
        self.report(**{name: getattr(self.status, name) + count for name, count in rows.items()})

    def note_begun(self) -> None:
        """Record that an attempt has found its topics and saved its start position."""
        self._has_found_topics = True
        self._counted_positions = self.positions
        self._release_start()

    def _release_start(self) -> None:
        if not self.begun.is_set():
            self.publisher.flush()
            self.begun.set()

    def note_success(self) -> None:
        """Record that the job committed a micro-batch or found nothing to do."""
        self._counted_positions = self.positions
        self.watchdog.note_recovery()
        self.note_progress()
        self._check_inputs()
        # A job in the state `waiting` has not made real progress, so its health stays as it is.
        if self._waiting_since is not None:
            return

        has_recovered = self.health.error is not None
        is_first = self.health.last_success is None and self.until is None
        self.health.note_success(monotonic())

        if has_recovered:
            LOG.info("%s has recovered", self.title)
        if has_recovered or is_first:
            self.publisher.note_change()

    def note_external_commit(self, positions: Mapping[Partition, int]) -> None:
        """Publish the positions of a job whose checkpoint is outside the cluster."""
        try:
            if not self.positions and self._resumes_untagged_group(positions):
                tag_legacy_offsets(self.client, self.job)
            if commits := self.group.commits(positions):
                self.client.admin().alter_offsets(self.name, commits)
        except errors.ClosedError:
            raise
        except errors.KafkaError as error:
            self.log_once("group", f"cannot show its lag in group {self.name}: {error}")

        self.positions = dict(positions)
        self.publisher.note_change()

    def _resumes_untagged_group(self, positions: Mapping[Partition, int]) -> bool:
        """Return whether the previous run published no status, and left exactly these offsets in the group."""
        first = self.publisher.first
        if self._known_run_ids == {self.id} or (first is not None and first.owner is not None):
            return False
        committed = self.client.admin().committed_offsets(self.name)
        return {tuple(partition): commit.offset for partition, commit in committed.items()} == positions

    def note_reset(self) -> None:
        """Publish the reset of a checkpoint outside the cluster. Like any reset, it has no run id."""
        self.id = ""
        self.final_state = "stopped"
        self.note_id_saved()
        self.publisher.close(may_create=False)

    # Logging and waiting

    def log_once(self, kind: str, message: str, level: int = logging.WARNING) -> None:
        """Log a message about the job, at most once per run for each `kind`."""
        if kind not in self._logged_kinds:
            self._logged_kinds.add(kind)
            LOG.log(level, "%s %s", self.title, message)

    def warn_of_failover(self, topic: str) -> None:
        """Warn, once per run, that the checkpoint predates a failover."""
        if "failover" not in self._logged_kinds:
            self._logged_kinds.add("failover")
            message = f"{self.title} continues after a failover of topic {topic}"
            effect = "results from the seconds before the failover may be missing or duplicated"
            warnings.warn(f"{message}, so {effect}", stacklevel=1)

    def show_wait(self, reason: str) -> None:
        """Enter or stay in the state `waiting`, until `report(waits_for=None)`. Short waits are normal at startup."""
        is_new = self.status.waits_for != reason
        self.report(waits_for=reason)
        self.health.error = None
        self.watchdog.note_recovery()
        if self._waiting_since is None:
            self._waiting_since = monotonic()

        if is_new:
            # A new reason triggers an immediate check of the inputs and a status update.
            self._next_input_check_at = 0.0
        self.note_progress()
        self._check_inputs()
        if is_new:
            self.publisher.note_change()

        is_notable = self.until is not None or monotonic() - self._waiting_since >= self.wait_warning_delay
        level = logging.WARNING if is_notable else logging.INFO
        self.log_once(f"{level} {reason}", f"waits for {reason}", level)

    def wait_for(self, reason: str) -> None:
        """Publish the reason for waiting, unblock `start`, and pause."""
        self.show_wait(reason)
        self._release_start()
        self.pause_while_idle(RETRY)

    def await_topics(self, topics: Iterable[str]) -> None:
        """Wait until these missing topics exist."""
        missing = list(topics)
        while missing:
            self.wait_for(f"topic {missing[0]}, which does not exist")
            try:
                missing = [topic for topic in missing if not exists(self.client, topic)]
            except errors.KafkaError as error:
                if not error.retriable:
                    raise
        self.report(waits_for=None)

    # Ownership

    @property
    def has_loaded_state(self) -> bool:
        """Whether an attempt has called `check_owner`."""
        return self._known_run_ids is not None

    def check_owner(self, run: str | None) -> None:
        """Stop if the checkpoint's run id shows that another run or a reset has written it since the first call."""
        if self._known_run_ids is None:
            self._known_run_ids = {self.id, run}
        if run not in self._known_run_ids:
            raise self.replaced()

    def note_id_saved(self) -> None:
        """Record that this run owns the job. After this, a checkpoint without a run ID indicates a reset."""
        if self._known_run_ids is not None:
            self._known_run_ids.discard(None)
        self._is_owner = True
        self.publisher.take_over()

    def replaced(self) -> errors.JobError:
        """Record that another run or a reset has taken over, and return the error to raise."""
        self.was_replaced = True
        return self.job.error(f"{self.title} was started or reset elsewhere, so this one has stopped")

    def needs_reset(self, problem: str, effect: str) -> errors.JobError:
        """Return the error for a checkpoint that cannot be resumed."""
        return self.job.error(f"{self.title} cannot continue, because {problem}: call reset() to {effect}")

    # Status

    @property
    def state(self) -> str:
        """The state that the run publishes."""
        if self.final_state is not None:
            return self.final_state
        if self.health.error is not None:
            return "retrying"
        return "running" if self._waiting_since is None and self.blockage is None else "waiting"

    @property
    def blockage(self) -> Blockage | None:
        """The reason that the run cannot make progress, if any."""
        return None if self.final_state is not None else self.watchdog.blockage(monotonic())

    @property
    def is_stalled(self) -> bool:
        """Whether the run has been blocked or retrying for at least its stall timeout."""
        if self.final_state is None and self.watchdog.has_stalled_retrying(monotonic()):
            return True
        blockage = self.blockage
        return blockage is not None and blockage.is_stalled

    def _report_blockages(self, ended: threading.Event) -> None:
        """Log and publish each change of `blockage`, until the run has ended.

        A blockage is whatever has kept the job from making progress for `blocked_after` seconds, such as a slow
        request.
        """
        reported = None
        was_stalled_retrying = False
        # Check much more often than the threshold, so that a blockage is reported promptly.
        while not ended.wait(self.watchdog.blocked_after / 15):
            is_stalled_retrying = self.watchdog.has_stalled_retrying(monotonic())
            if is_stalled_retrying and not was_stalled_retrying:
                LOG.error("%s has stalled: its retries keep failing: %s", self.title, self.health.error)
                self.publisher.note_change()
            was_stalled_retrying = is_stalled_retrying

            blockage = self.blockage
            current = None if blockage is None else (blockage.reason, blockage.is_stalled)
            if current != reported:
                reported = current
                self.publisher.note_change()
                self._log_blockage(blockage)

            if blockage is not None:
                self.drop_dead_connections()

    def _log_blockage(self, blockage: Blockage | None) -> None:
        if blockage is None:
            if self.health.error is None:
                LOG.info("%s is unblocked", self.title)
        elif blockage.is_stalled:
            LOG.error("%s has stalled: it is %s", self.title, blockage)
        else:
            LOG.warning("%s is %s", self.title, blockage)

    def measure_lag(self) -> int | None:
        """Return the current lag, or `None` if it cannot be measured."""
        if not self.positions:
            return self.own_gauges().get("lag")

        description = self.describe()
        positions = registry.by_topic(self._counted_positions or self.positions)
        report = Report(inputs=description.inputs, partitions=description.partitions, positions=positions)
        try:
            return registry.measure_lag(self.client, report, LAG_TIMEOUT)
        except errors.ClosedError:
            return None

    def gauges(self) -> dict[str, int]:
        """Return the measurements that are available now, even after the run has ended."""
        lag = self.measure_lag()
        return self.own_gauges() | ({} if lag is None else {"lag": lag})

    @property
    def is_catching_up(self) -> bool:
        """Whether a `catch_up` call is waiting, in which case the job must skip its batching delay."""
        return bool(self._catch_up_callers)

    def catch_up(self, pause: Callable[[float], object]) -> None:
        """Wait until the output includes everything acknowledged so far. `pause` may raise to cancel the wait."""
        self._catch_up_callers.append(pause)
        try:
            while not self._is_owner:
                pause(catch_up.POLL)
            self.await_inputs(pause)
            catch_up.await_visibility(self.client, [*self.describe().outputs, self.job.state_topic], pause)
            self.publisher.flush()
        finally:
            self._catch_up_callers.remove(pause)

    def _snapshot(self) -> Update:
        """Return the status update to publish, with secrets redacted."""
        description = self.describe()
        status = self.status
        state = self.state
        error = self.health.error if state != "stopped" else None
        if (blockage := self.blockage) is not None and state == "waiting":
            error = str(blockage)
            status = status._with(waits_for=blockage.reason)

        counters = {"read": status.read, "written": status.written, "rejected": status.rejected}
        counters |= {"errors": self.health.error_count, **self.own_gauges()}
        report = Report(
            run=self.id,
            kind=self.kind,
            state=state,
            inputs=[redact(name) for name in description.inputs],
            outputs=[redact(name) for name in description.outputs],
            partitions=description.partitions,
            rejected=description.rejected,
            error=error and redact(error.removeprefix(f"{self.title} failed: "), description.secrets, _ERROR_LIMIT),
            traceback=self._traceback and redact(self._traceback, description.secrets, _ERROR_LIMIT),
            stalled=self.is_stalled,
            waits_for=status.waits_for and redact(status.waits_for, description.secrets),
            host=socket.gethostname(),
            query=description.query and redact(description.query, description.secrets, _QUERY_LIMIT),
            details={name: redact(text) for name, text in description.details.items()},
            lag=counters.pop("lag", None),
            counters=counters,
            positions=registry.by_topic(self.positions),
        )

        return Update(
            report=report,
            success_age_ms=_age_ms(self.health.last_success),
            service_age_ms=_age_ms(self.service_started_at),
            is_owner=self._is_owner,
            takes_over=False,
        )

    # Running

    def is_retriable(self, error: Exception) -> bool:
        """Return whether another attempt may succeed after this error."""
        if self.has_query_failed or not isinstance(error, errors.KafkaError):
            return False
        if isinstance(error, errors.CorruptMessageError):
            return False
        if isinstance(error, errors.UnknownTopicOrPartitionError):
            had_found = self._has_found_topics
            self._has_found_topics = False
            return had_found
        # Retry producer errors: the previous run may have fenced this one before it saw the new checkpoint.
        return isinstance(error, PRODUCER_ERRORS) or error.retriable

    def run(self) -> StatusT:
        """Run until the job is stopped or has reached `until`, and publish how it ended."""
        if self.publishes_status:
            self.publisher.start()
        ended = threading.Event()
        self.watchdog.start(monotonic())
        threading.Thread(target=self._report_blockages, args=[ended], name="strandline-watchdog", daemon=True).start()

        has_failed = False
        try:
            with suppress(_Stopped), scan_progress.observed(self.note_progress):
                self.run_attempts()
        except BaseException as error:
            # An interrupt, or a takeover by another run, stops this run without marking the job as failed.
            has_failed = not isinstance(error, KeyboardInterrupt | SystemExit) and not self.was_replaced
            if has_failed:
                self.health.note_error(_message(error), monotonic())
                self._traceback = format_chain(error)
            raise
        finally:
            ended.set()
            self._counted_positions = self.positions
            self.final_state = "failed" if has_failed else "stopped"
            if self.publishes_status:
                self.publisher.close(may_create=has_failed and self.creates_topic_on_failure)
        return self.status

    def run_attempts(self) -> None:
        """Call `prepare`, then retry `attempt` until it returns or raises a permanent error."""
        self.prepare()
        # Once a continuous run has passed validation, its failure must appear in the cluster's job listing.
        self.creates_topic_on_failure |= self.until is None

        while True:
            try:
                self.attempt()
            except Exception as error:
                if not self.is_retriable(error):
                    raise
                # `note_error` returns whether the error should be reported, so that retries do not flood the log.
                if not self.stopping.is_set() and self.health.note_error(_message(error), monotonic()):
                    LOG.warning("%s is retrying from its last checkpoint: %s", self.title, error)
                    self.publisher.note_change()

                delay = self.health.retry_delay(monotonic())
                self.watchdog.note_retry(monotonic() + delay)
                self.pause(delay)
            else:
                self.note_success()
                return
