"""One run of a job. Its `attempt` continues from the saved state, and is repeated after a failure that may pass."""

from __future__ import annotations

import logging
import threading
import uuid
import warnings
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar, Generic, TypeVar

from strandline import errors
from strandline._jobs.identity import JobId
from strandline._jobs.status import JobStatus
from strandline._jobs.topics import exists

if TYPE_CHECKING:
    from collections.abc import Iterable

    import pyarrow as pa

    from strandline._base.clients import Connected

StatusT = TypeVar("StatusT", bound=JobStatus)

LOG = logging.getLogger("strandline")
# The pause after a failure, in seconds.
RETRY = 0.5
# The errors after which only a new producer can go on: it was fenced, its transaction has timed out, or the brokers
# have forgotten its transactional id after a week without a transaction.
OF_PRODUCER = (
    errors.InvalidTxnStateError,
    errors.ProducerFencedError,
    errors.InvalidProducerEpochError,
    errors.InvalidProducerIdMappingError,
    errors.TransactionAbortableError,
)


class _Stopped(Exception):
    """Ends a wait of a job that was stopped."""


class BaseRunner(ABC, Generic[StatusT]):
    """One run of a job. Other threads may read `status` and `newest`, set `stopping`, and call `interrupt`."""

    kind: ClassVar[str]

    def __init__(self, name: str, client: Connected, until: str | None, status: StatusT) -> None:
        """Create it with its first status; sends no request yet."""
        self.name = name
        self.client = client
        self.until = until
        self.job = JobId(self.kind, name)
        self.title = self.job.title
        self.status = status
        # Saved in the state, so that a run can see that another one has taken over.
        self.id = uuid.uuid4().hex[:12]
        self.newest: pa.Table | None = None
        self.stopping = threading.Event()
        # Set once the start is fixed: each record that is sent afterwards is read.
        self.begun = threading.Event()
        self.has_query_failed = False
        # This run, and the one whose state it has continued; `None` until it has loaded that state.
        self._known_runs: set[str | None] | None = None
        self._has_found_topics = False
        self._logged: set[str] = set()

    @abstractmethod
    def prepare(self) -> None:
        """Send the first requests. They are not repeated after a timeout, because an address may be wrong."""

    @abstractmethod
    def attempt(self) -> None:
        """Continue from the saved state, and return when the job has reached `until`."""

    @abstractmethod
    def saved_status(self) -> StatusT:
        """Return the lag of the saved state. This changes nothing, and fences no run."""

    def interrupt(self) -> None:
        """End a wait that does not look at `stopping`, if the job has such waits."""

    def left_behind(self) -> str | None:
        """Return the harm that is done while the job does not run, if there is any."""
        return None

    def pause(self, seconds: float) -> None:
        """Wait, unless the job is stopped."""
        if self.stopping.wait(seconds):
            raise _Stopped

    def report(self, **counts: Any) -> None:
        """Replace some counts of the status."""
        self.status = self.status._with(**counts)

    def count(self, **rows: int) -> None:
        """Add to some counts of the status."""
        self.report(**{name: getattr(self.status, name) + count for name, count in rows.items()})

    def log_once(self, kind: str, sentence: str) -> None:
        """Log what the job does, unless this run has logged something of this kind."""
        if kind not in self._logged:
            self._logged.add(kind)
            LOG.warning("%s %s", self.title, sentence)

    def warn_of_failover(self, topic: str, lasting_effect: str = "") -> None:
        """Warn, once in a run, that the saved state is from before a failover. `lasting_effect` ends the warning."""
        if "failover" not in self._logged:
            self._logged.add("failover")
            sentence = f"{self.title} continues after a failover of topic {topic}"
            effect = "results of the last seconds before it may be missing or repeated"
            warnings.warn(f"{sentence}, so {effect}{lasting_effect}", stacklevel=1)

    def wait_for(self, reason: str) -> None:
        """Show what the job waits for, let `start` return, and pause."""
        self.log_once(reason, f"waits for {reason}")
        self.report(waits_for=reason)
        self.begun.set()
        self.pause(RETRY)

    def await_topics(self, topics: Iterable[str]) -> None:
        """Wait until these topics exist, which did not when they were last asked for."""
        missing = list(topics)
        while missing:
            self.wait_for(f"topic {missing[0]}, which does not exist")
            try:
                missing = [topic for topic in missing if not exists(self.client, topic)]
            except errors.KafkaError as error:
                if not error.retriable:
                    raise
        self.report(waits_for=None)

    @property
    def has_loaded_state(self) -> bool:
        """Whether an attempt has called `check_owner`."""
        return self._known_runs is not None

    def check_owner(self, run: str | None) -> None:
        """Stop if the id in the state shows that another run or a reset has written it since the first call."""
        if self._known_runs is None:
            self._known_runs = {self.id, run}
        if run not in self._known_runs:
            raise self.replaced()

    def note_id_saved(self) -> None:
        """Note that from here on a state without an id is that of a reset."""
        if self._known_runs is not None:
            self._known_runs.discard(None)

    def replaced(self) -> errors.JobError:
        """Return the error of a run that is not the owner of the state."""
        return self.job.error(f"{self.title} was started or reset elsewhere, so this one has stopped")

    def needs_reset(self, problem: str, effect: str) -> errors.JobError:
        """Return the error for a state that cannot be continued."""
        return self.job.error(f"{self.title} cannot continue, because {problem}: after reset() {effect}")

    def note_begun(self) -> None:
        """Note that an attempt has found its topics, and has saved its start."""
        self._has_found_topics = True
        self.begun.set()

    def may_pass(self, error: Exception) -> bool:
        """Return whether another attempt may succeed after this error."""
        if self.has_query_failed or not isinstance(error, errors.KafkaError):
            return False
        if isinstance(error, errors.UnknownTopicOrPartitionError):
            had_found = self._has_found_topics
            self._has_found_topics = False
            return had_found
        # The run that this one replaces may have fenced it, before it could see the new state.
        return isinstance(error, OF_PRODUCER) or error.retriable

    def run(self) -> StatusT:
        """Run until it is stopped, or has caught up. After a failure that may pass it continues from its state."""
        with suppress(_Stopped):
            self.prepare()
            while True:
                try:
                    self.attempt()
                    break
                except Exception as error:
                    if not self.may_pass(error):
                        raise
                    if not self.stopping.is_set():
                        LOG.warning("%s tries to continue from its last step: %s", self.title, error)
                    self.pause(RETRY)
        return self.status
