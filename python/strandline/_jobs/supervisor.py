"""Keeps one job of a service running.

A failed job is restarted with exponential backoff. While another process runs the job, this service stays on standby,
and reclaims the job once that process is gone. If two services run the same job, the newer service keeps it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import registry
from strandline._jobs.run import LOG, Run
from strandline._jobs.watchdog import STALL_TIMEOUT

if TYPE_CHECKING:
    from strandline._jobs.job import BaseJob
    from strandline._jobs.registry import ListedJob

# Initial and maximum restart delay, in seconds. A run that is still succeeding after the maximum resets the backoff.
FIRST_DELAY = 1.0
MAX_DELAY = 60.0
# How long a job waits for an upstream job in this service before warning, in seconds. An initial snapshot can take
# minutes.
_QUIET_WAIT = 600.0
# Timeout for looking up the job's owner, in seconds.
_TIMEOUT = 2.0
# How long a job must be unattended before this service reclaims it, in seconds. This gives a reset time to finish.
TAKEBACK_DELAY = 10.0
# Services that started within this many seconds of each other do not displace each other.
_SAME_AGE = 1.0


class _ListedState(NamedTuple):
    """A job's entry in the cluster's job listing."""

    run_id: str
    state: str


class Supervisor:
    """Supervises one job, and holds its current run."""

    def __init__(
        self,
        job: BaseJob[Any],
        service_started_at: float,
        *,
        has_upstream: bool = False,
        stall_timeout: float = STALL_TIMEOUT,
    ) -> None:
        """Start the job in the background. `has_upstream` means that another job in this service writes an input."""
        self._job = job
        self._service_started_at = service_started_at
        self._has_upstream = has_upstream
        self._stall_timeout = stall_timeout

        self._restart_delay = FIRST_DELAY
        self._restart_at: float | None = None
        self._own_run_ids: set[str] = set()

        # Whether the job has appeared in the cluster's job listing, and the run that owned it at that time.
        self._was_listed = False
        self._predecessor_run_id: str | None = None
        self._listed_state: _ListedState | None = None
        self._listed_state_since = 0.0
        # Whether the job has finished or been deleted.
        self.is_done = False

        job._check_continuous_run()
        job._stop_earlier_run()
        self.run = self._start_run(previous=None)

    def _start_run(self, previous: Run[Any] | None) -> Run[Any]:
        """Start a run in the background. A restart keeps the `previous` run's health, positions and counters."""
        runner = self._job._new_runner(until=None)
        runner.creates_topic_on_failure = True
        runner.service_started_at = self._service_started_at
        runner.watchdog.stall_timeout = self._stall_timeout
        if self._has_upstream:
            runner.wait_warning_delay = _QUIET_WAIT

        if previous is not None:
            runner.health = previous._runner.health
            runner.positions = previous._runner.positions
            counts = previous._runner.status
            runner.report(read=counts.read, written=counts.written, rejected=counts.rejected)

        self._own_run_ids.add(runner.id)
        self._started_at = monotonic()
        self._restart_at = None
        self._listed_state = None
        # Cancel the wait for the job's start, so that the supervisor never blocks.
        return Run(runner, is_cancelled=lambda: True)

    def check(self) -> None:
        """Schedule or perform a restart if the job has failed or was taken over."""
        if self.is_done or self.run.running:
            return
        if self._restart_at is None:
            self._schedule_restart()
        elif monotonic() >= self._restart_at:
            if self._may_restart():
                self.run = self._start_run(self.run)
            else:
                self._restart_at = monotonic() + FIRST_DELAY

    def _schedule_restart(self) -> None:
        """Decide when to restart an ended run: soon after a takeover, with backoff after a failure, or never."""
        runner = self.run._runner
        # Remember that the job was in the cluster's job listing, so that a later absence counts as a deletion.
        first_response = runner.publisher.first
        if not self._was_listed and first_response is not None and first_response.outcome != "foreign":
            self._was_listed = True
            self._predecessor_run_id = first_response.owner

        if runner.was_replaced:
            self._restart_at = monotonic() + FIRST_DELAY
        elif runner.state == "failed":
            # A run that worked for longer than the maximum delay resets the backoff.
            if (runner.health.last_success or 0) > self._started_at + MAX_DELAY:
                self._restart_delay = FIRST_DELAY
            LOG.warning("%s will restart in %g s", runner.title, self._restart_delay)
            self._restart_at = monotonic() + self._restart_delay
            self._restart_delay = min(2 * self._restart_delay, MAX_DELAY)
        else:
            self.is_done = True

    def _may_restart(self) -> bool:
        """Return whether to restart now. Otherwise, log the reason and update the state that the service reports."""
        runner = self.run._runner
        if not runner.publishes_status:
            return True

        # A job that was in the cluster's job listing, or was taken over, may since have been deleted or be running
        # elsewhere. Restarting it without knowing its status could undo that.
        requires_status = self._was_listed or runner.was_replaced
        try:
            listing = registry.read(self._job._client, [self._job.name], timeout=_TIMEOUT)
            for unreadable in listing.unreadable.values():
                raise unreadable
        except errors.KafkaError as error:
            if requires_status:
                runner.final_state = "failed"
                runner.log_once("unreadable", f"cannot restart until its status is readable: {error}")
            return not requires_status

        if listing.jobs:
            return self._may_replace(listing.jobs[0])
        if self._was_listed:
            self._report_no_restart("stopped", "will not be restarted, because it was deleted")
            self.is_done = True
        elif runner.was_replaced:
            self._report_no_restart("failed", "cannot be taken back, because it has no status: restart the service")
        return not requires_status

    def _may_replace(self, listed: ListedJob) -> bool:
        """Return whether a new run may replace the run in the cluster's job listing.

        A run that started after this service is replaced only once it has been inactive for a while.
        """
        runner = self.run._runner
        listed_state = _ListedState(listed["run"], listed["state"])
        if listed_state != self._listed_state:
            self._listed_state = listed_state
            self._listed_state_since = monotonic()
        unchanged_for = monotonic() - self._listed_state_since

        if listed["run"] in self._own_run_ids:
            # A sink's checkpoint is in its database, where a run on another cluster can claim it.
            if runner.was_replaced and unchanged_for >= TAKEBACK_DELAY:
                self._report_no_restart("failed", "was taken over by a process that this cluster does not list")
            return not runner.was_replaced
        # Do not defer to a run that is older than this service, or to a job of another kind.
        if listed["kind"] != runner.kind or self._predates_service(listed):
            return True

        if listed["state"] in ("running", "waiting", "retrying"):
            self._report_no_restart("stopped", "is on standby, because another process has taken it over")
            return False
        is_in_backoff = listed["state"] == "failed" and listed["service_age_ms"] is not None
        if is_in_backoff and unchanged_for < MAX_DELAY + TAKEBACK_DELAY:
            self._report_no_restart("failed", "has failed in a newer service, which may restart it")
            return False

        if unchanged_for < TAKEBACK_DELAY:
            return False
        LOG.warning("%s is resuming, because no other process runs it", runner.title)
        return True

    def _predates_service(self, listed: ListedJob) -> bool:
        """Return whether the listed run belongs to a process that started before this service."""
        if listed["service_age_ms"] is None:
            return bool(self._predecessor_run_id) and listed["run"] == self._predecessor_run_id
        return listed["service_age_ms"] / 1000 > monotonic() - self._service_started_at + _SAME_AGE

    def _report_no_restart(self, state: str, reason: str) -> None:
        self.run._runner.final_state = state
        self.run._runner.log_once(reason, reason)
