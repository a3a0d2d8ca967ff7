"""What all jobs share. A job is a pipeline, a sink or a capture.

A `BaseJob` is the description that the user holds. Each run of it has a `BaseRunner`, whose `attempt` continues from
the saved state, and is repeated after a failure that may pass.
"""

from __future__ import annotations

import logging
import threading
import uuid
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar, Literal

from strandline import errors
from strandline._pipelines.live import LivePipeline, stop_earlier
from strandline._pipelines.specs import PipelineError, PipelineStatus

if TYPE_CHECKING:
    from collections.abc import Collection

    import pyarrow as pa

    from strandline._strandline import Client, Cluster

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


class BaseRunner(ABC):
    """One run of a job. Other threads may read `status` and `newest`, set `stopping`, and call `interrupt`."""

    kind: ClassVar[str]

    def __init__(self, name: str, client: Any, until: str | None) -> None:
        """Create it; sends no request yet."""
        self.name, self.client, self.until = name, client, until
        self.title = f"{self.kind} {name!r}"
        self.status = PipelineStatus()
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

    def interrupt(self) -> None:  # noqa: B027
        """End a wait that does not look at `stopping`, if the job has such waits."""

    def pause(self, seconds: float) -> None:
        """Wait, unless the job is stopped."""
        if self.stopping.wait(seconds):
            raise _Stopped

    def report(self, **counts: Any) -> None:
        """Replace some counts of the status."""
        status = PipelineStatus(*(counts.pop(name, value) for name, value in self.status._asdict().items()))
        vars(status).update(vars(self.status), **counts)
        self.status = status

    def log_once(self, kind: str, sentence: str) -> None:
        """Log what the job does, unless this run has logged something of this kind."""
        if kind not in self._logged:
            self._logged.add(kind)
            LOG.warning("%s %s", self.title, sentence)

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

    def has_saved_id(self) -> None:
        """Note that from here on a state without an id is that of a reset."""
        if self._known_runs is not None:
            self._known_runs.discard(None)

    def replaced(self) -> PipelineError:
        """Return the error of a run that is not the owner of the state."""
        return PipelineError(f"{self.title} was started or reset elsewhere, so this one has stopped")

    def has_begun(self) -> None:
        """Note that an attempt has found its topics, and has saved its start."""
        self._has_found_topics = True
        self.begun.set()

    def may_pass(self, error: Exception) -> bool:
        """Return whether another attempt may succeed after this error."""
        if self.has_query_failed or not isinstance(error, errors.KafkaError):
            return False
        if isinstance(error, errors.UnknownTopicOrPartitionError):
            had_found, self._has_found_topics = self._has_found_topics, False
            return had_found
        # The run that this one replaces may have fenced it, before it could see the new state.
        return isinstance(error, OF_PRODUCER) or error.retriable

    def run(self) -> PipelineStatus:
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


class BaseJob(ABC):
    """The description of a job."""

    _kind: ClassVar[str]

    @property
    @abstractmethod
    def name(self) -> str:
        """Its name."""

    @property
    @abstractmethod
    def _client(self) -> Cluster | Client:
        """The cluster of its topics."""

    @abstractmethod
    def _new_runner(self, until: str | None) -> BaseRunner:
        """Return a new run."""

    def _reads(self) -> set[str]:
        """Return the topics that it reads."""
        return set()

    def _writes(self, topic: str) -> bool:
        """Return whether it is known to write a topic."""
        return False

    def _create_outputs(self, topics: Collection[str]) -> None:  # noqa: B027
        """Create those of these topics that it would create only after its own inputs exist."""

    def _stop_earlier(self) -> None:
        stop_earlier(self._client, self._kind, self.name)

    def run(self, until: Literal["latest", "end"] | None = None) -> PipelineStatus:
        """Catch up, and then go on until Ctrl-C. A job of this name that runs elsewhere stops.

        Parameters
        ----------
        until : {"latest", "end"}, optional
            Returns once all that exists now is written. The two differ only for the windows of a pipeline.

        Returns
        -------
        PipelineStatus
            The numbers of rows that were `read`, `written` and `rejected`, and the `lag`.

        Raises
        ------
        PipelineError
            If it was started elsewhere, or cannot go on.
        """
        if until not in (None, "latest", "end"):
            sentence = f'until is {until!r}: it must be "latest", "end" or None'
            raise ValueError(sentence)
        self._stop_earlier()
        return self._new_runner(until).run()

    def start(self) -> LivePipeline:
        """Run it in a thread, in place of a job of this kind and name that this process has started.

        It returns once the job has fixed its start, so ``start="latest"`` includes each record that is sent later.

        Returns
        -------
        LivePipeline
            A notebook shows its newest rows, rate, lag and rejected rows. It has `status()`, `wait(timeout)`, `stop()`
            and `running`, and stops at the end of a ``with`` block. The methods raise the error that has ended it.
        """
        self._stop_earlier()
        return LivePipeline(self._new_runner(None))
