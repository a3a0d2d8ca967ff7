"""The description of a job that the user holds. Each run of it has a `BaseRunner`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, ClassVar, Generic, Literal

from strandline._jobs.identity import JobId
from strandline._jobs.run import Run, halt, running_here
from strandline._jobs.runner import StatusT

if TYPE_CHECKING:
    from collections.abc import Collection

    from strandline._jobs.runner import BaseRunner
    from strandline._strandline import Client, Cluster


class BaseJob(ABC, Generic[StatusT]):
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
    def _new_runner(self, until: str | None) -> BaseRunner[StatusT]:
        """Return a new run."""

    def _reads(self) -> set[str]:
        """Return the topics that it reads."""
        return set()

    def _writes(self, topic: str) -> bool:
        """Return whether it is known to write a topic."""
        return False

    def _create_outputs(self, topics: Collection[str]) -> None:
        """Create those of these topics that it would create only after its own inputs exist."""

    def _stop_earlier(self) -> None:
        """Stop the job of this name that this process has started before, as when a notebook's cell runs again."""
        if (earlier := running_here(self._client, JobId(self._kind, self.name))) is not None:
            halt([earlier])

    def run(self, until: Literal["latest", "end"] | None = None) -> StatusT:
        """Catch up, and then go on until Ctrl-C. A job of this name that runs elsewhere stops.

        Parameters
        ----------
        until : {"latest", "end"}, optional
            Returns once all that exists now is written. The two differ only for the windows of a pipeline.

        Returns
        -------
        JobStatus
            The numbers of rows that were `read`, `written` and `rejected`, and the `lag`.

        Raises
        ------
        JobError
            If it was started elsewhere, or cannot go on.
        KafkaError
            If the cluster refuses it for good, as for a topic that is missing or read-only.
        """
        if until not in (None, "latest", "end"):
            sentence = f'until is {until!r}: it must be "latest", "end" or None'
            raise ValueError(sentence)
        self._stop_earlier()
        return self._new_runner(until).run()

    def start(self) -> Run[StatusT]:
        """Run it in a thread, in place of a job of this kind and name that this process has started.

        It returns once the job has fixed its start, so ``start="latest"`` includes each record that is sent later.

        Returns
        -------
        Run
            A notebook shows its newest rows, rate, lag and rejected rows. It has `status()`, `wait(timeout)`, `stop()`
            and `running`, and stops at the end of a ``with`` block. The methods raise the error that has ended it.
        """
        self._stop_earlier()
        return Run(self._new_runner(None))

    def status(self) -> StatusT:
        """Return how far the job lags, by its saved state. This changes nothing, and needs no run.

        While a run that `start` has begun in this process goes on, it is the status of that run, with its counts.
        """
        if (run := running_here(self._client, JobId(self._kind, self.name))) is not None:
            status: StatusT = run.status()
            return status
        return self._new_runner(None).saved_status()
