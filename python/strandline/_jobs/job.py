"""The user-facing job definition. Each run of a job gets its own `BaseRunner`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, ClassVar, Literal

from strandline._jobs.identity import JobId
from strandline._jobs.run import Run, halt, running_here
from strandline._jobs.status import JobStatus

if TYPE_CHECKING:
    from collections.abc import Collection

    from strandline._jobs.registry import ListedJob
    from strandline._jobs.runner import BaseRunner
    from strandline._strandline import Client, Cluster


class BaseJob[StatusT: JobStatus](ABC):
    """The base class for job definitions."""

    _kind: ClassVar[str]

    def __init__(self, client: Cluster | Client | None, name: str) -> None:
        """Store the client and the name."""
        self._given_client = client
        self._name = name

    @property
    def name(self) -> str:
        """The job's name."""
        return self._name

    @property
    def _client(self) -> Cluster | Client:
        """The client for the cluster that hosts the job's topics."""
        if self._given_client is None:
            job = JobId(self._kind, self.name)
            raise job.error(f"{job.title} has no client, so only apply() works")
        return self._given_client

    @abstractmethod
    def _new_runner(self, until: str | None) -> BaseRunner[StatusT]:
        """Create the runner for a new run."""

    def _check_continuous_run(self) -> None:
        """Raise if the job's definition supports only runs with `until`."""

    def _reads(self) -> set[str]:
        """Return the job's input topics."""
        return set()

    def _writes(self, topic: str) -> bool:
        """Return whether the job is known to write to a topic."""
        return False

    def _create_outputs(self, topics: Collection[str]) -> None:
        """Create any of these topics that the job outputs, without waiting for the job's inputs to exist."""

    def _delete_from_database(self, listed: ListedJob | None) -> None:
        """Delete the job's state from its external database. `listed` is the job's registry entry, if any."""

    def _stop_earlier_run(self) -> None:
        """Stop any earlier run of this job in this process, for example when a notebook cell is rerun."""
        if (earlier := running_here(self._client, JobId(self._kind, self.name))) is not None:
            halt([earlier])

    def run(self, until: Literal["latest", "end"] | None = None) -> StatusT:
        """Run the job in the calling thread until Ctrl-C, taking over from any process already running it.

        Parameters
        ----------
        until : {"latest", "end"}, optional
            Return once all existing input is processed. The two values differ only for windowed pipelines.

        Returns
        -------
        JobStatus
            The number of rows `read`, `written` and `rejected`, and the `lag`.

        Raises
        ------
        JobError
            If another process takes over, or the job cannot continue.
        KafkaError
            If the cluster returns a permanent error, such as for a missing or read-only topic.
        """
        if until not in (None, "latest", "end"):
            message = f'until is {until!r}: it must be "latest", "end" or None'
            raise ValueError(message)
        return self._run(until, creates_topic_on_failure=False)

    def _run(self, until: str | None, *, creates_topic_on_failure: bool) -> StatusT:
        from strandline._jobs import upstream

        if until is None:
            self._check_continuous_run()
        self._stop_earlier_run()
        runner = self._new_runner(until)
        runner.creates_topic_on_failure |= creates_topic_on_failure
        status = runner.run()
        upstream.check_inputs(runner.client, runner.job, runner.describe().inputs, must_be_current=False)
        return status

    def start(self) -> Run[StatusT]:
        """Run the job in a background thread, replacing an earlier run in this process.

        This returns once the start position is fixed, so ``start="latest"`` includes every record sent afterwards.

        Returns
        -------
        Run
            A handle to monitor and stop the job. It is a context manager, and displays live progress in notebooks.
        """
        self._check_continuous_run()
        self._stop_earlier_run()
        return Run(self._new_runner(None))

    def status(self) -> StatusT:
        """Measure the job's lag. This call is read-only, and works whether or not the job is running.

        Returns
        -------
        JobStatus
            The lag. Row counts are included if the job is running in the background in this process.
        """
        if (run := running_here(self._client, JobId(self._kind, self.name))) is not None:
            status: StatusT = run.status()
            return status
        return self._new_runner(None).saved_status()

    def delete(self, *, outputs: bool = False) -> None:
        """Delete the job's internal state so that its name can be reused. Does nothing if the job has never run.

        This removes the checkpoint, internal topics and consumer group. It also removes a capture's replication slot
        and auto-created publication, or a sink's bookkeeping rows.

        Parameters
        ----------
        outputs : bool, default False
            Also delete the job's rejected rows and output topics. Topics that may contain other programs' records are
            kept, such as a pipeline output that was not empty when first used. Files and database tables are never
            deleted.

        Raises
        ------
        JobError
            If the job is running, or the name belongs to another kind of job.
        """
        from strandline._jobs import registry

        job = JobId(self._kind, self.name)
        run = running_here(self._client, job)
        if run is not None and run._runner.final_state is None:
            raise job.error(f"cannot delete {job.title} while it is running: stop it first")

        listed_job = registry.check_deletion(self._client, self.name, outputs=outputs)
        if listed_job is not None and listed_job["kind"] != self._kind:
            other = JobId(listed_job["kind"], self.name)
            raise job.error(f"cannot delete {job.title}: the name belongs to {other.title}")

        self._delete_from_database(listed_job)
        registry.delete(self._client, self.name, outputs=outputs)
