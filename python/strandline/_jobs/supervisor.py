"""Keeps one job of a service running: restarts it after a failure, with exponential backoff."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import registry
from strandline._jobs.run import LOG, Run

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._jobs.job import BaseJob

# The first and the longest delay before a restart, in seconds. A run that lasts longer than that resets the delay.
FIRST_DELAY = 1.0
MAX_DELAY = 60.0
# How long a job waits for another job of the service before it warns, in seconds. A first snapshot can take minutes.
_QUIET_WAIT = 600.0
# The time limit for checking who owns the job, in seconds.
_TIMEOUT = 2.0


class Supervisor:
    """The current run of one job."""

    def __init__(self, job: BaseJob[Any], *, has_upstream: bool, is_cancelled: Callable[[], object]) -> None:
        """Start the job. `has_upstream` means that another job of the service writes one of its inputs."""
        self._job = job
        self._has_upstream = has_upstream
        self._delay = FIRST_DELAY
        self._restart_at: float | None = None
        # The runs that may own the job without that being a takeover; empty until the cluster has listed the job.
        self._known_owners: set[str | None] = set()
        # Whether the job has finished, been deleted, or been taken over.
        self.is_done = False
        job._stop_earlier()
        self.run = self._start(None, is_cancelled)

    def _start(self, previous: Run[Any] | None, is_cancelled: Callable[[], object]) -> Run[Any]:
        runner = self._job._new_runner(None)
        runner.lists_failure = True
        if self._has_upstream:
            runner.quiet_wait = _QUIET_WAIT
        if previous is not None:
            runner.health = previous._runner.health
            runner.positions = previous._runner.positions
            counts = previous._runner.status
            runner.report(read=counts.read, written=counts.written, rejected=counts.rejected)
        self._started_at = monotonic()
        return Run(runner, is_cancelled)

    def check(self) -> None:
        """Schedule or perform a restart if the job has failed."""
        if self.is_done or self.run.running:
            return
        runner = self.run._runner
        if runner.state != "failed":
            self.is_done = True
        elif self._restart_at is None:
            self._schedule_restart()
        elif monotonic() >= self._restart_at:
            self._restart_at = None
            self._restart()

    def _restart(self) -> None:
        runner = self.run._runner
        try:
            reason = self._reason_to_give_up()
        except errors.KafkaError as error:
            LOG.warning("%s cannot restart until its status is readable: %s", runner.title, error)
            return
        if reason is None:
            self.run = self._start(self.run, is_cancelled=lambda: True)
        else:
            LOG.warning("%s will not be restarted, because %s", runner.title, reason)
            runner.final_state = "stopped"
            self.is_done = True

    def _schedule_restart(self) -> None:
        runner = self.run._runner
        if (runner.health.last_success or 0) > self._started_at + MAX_DELAY:
            self._delay = FIRST_DELAY
            self._started_at = monotonic()
        if (first := runner.publisher.first) is not None and first.outcome != "foreign":
            self._known_owners = {first.owner, runner.id}
        elif self._known_owners:
            self._known_owners.add(runner.id)
        LOG.warning("%s will restart in %g s", runner.title, self._delay)
        self._restart_at = monotonic() + self._delay
        self._delay = min(2 * self._delay, MAX_DELAY)

    def _reason_to_give_up(self) -> str | None:
        """Return why a restart would undo what someone has done since the failure."""
        if not self._known_owners:
            return None
        listing = registry.read(self._job._client, [self._job.name], timeout=_TIMEOUT)
        for error in listing.unreadable.values():
            raise error
        if not listing.jobs:
            return "it was deleted"
        owner = listing.jobs[0]["owner"]
        return "another process has taken it over" if owner and owner not in self._known_owners else None
