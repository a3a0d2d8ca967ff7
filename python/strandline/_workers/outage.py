"""Tells a bad message from an outage when a handler's exception is undeclared. A state machine without I/O.

Bad messages fail among successes, whereas an outage fails every call. So a message's repeated failure uses up a retry
only if the dependency evidently works:

1. Another call began and succeeded since the message's previous failure.
2. A call succeeded just before this one began, and no message has failed for the first time since then. Without this
   condition, a dependency that keeps going down would use up the retries of unlucky messages.

Any other repeated failure pauses the pool. The message is then retried right after the next success. A retry that
was used up just as an outage began is refunded, once the failures of new messages reveal that outage.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

from strandline._workers.failures import FailureKind

if TYPE_CHECKING:
    from strandline._workers.schedule import Task

# How long a success shows that the dependency works, in seconds.
SUCCESS_LIFETIME = 0.05
# The number of first failures in a row that pauses the pool. Bisecting a batch with one bad message causes two.
FAILURES_TO_PAUSE = 3
# The time without a success after which one message is given up, so that it cannot block its key forever, in seconds.
GIVE_UP_AFTER = 600.0


class OutageDetector:
    """The recent results of a pool's calls. Not thread-safe."""

    def __init__(self) -> None:
        """Start without any calls."""
        # The number of batches, and of messages on their first attempt alone, that failed since the last success.
        self.first_failures = 0
        self._success_began_at = -math.inf
        self._success_ended_at = -math.inf
        self._gave_up_at = -math.inf
        # The tasks that have used up a retry on the evidence of the last success.
        self._charged_tasks: list[Task[Any]] = []

    @property
    def suspects_outage(self) -> bool:
        """Whether too many different calls have failed in a row."""
        return self.first_failures >= FAILURES_TO_PAUSE

    def record_success(self, task: Task[Any], now: float) -> None:
        """Record a call that succeeded."""
        self.first_failures = 0
        self._charged_tasks.clear()
        self._success_began_at = max(self._success_began_at, task.started_at)
        self._success_ended_at = now

    def judge(self, task: Task[Any], now: float, *, always_counts: bool) -> FailureKind:
        """Record an undeclared failure, and return its meaning. `UNKNOWN` uses up a retry."""
        earlier = task.history
        task.history = earlier._replace(first_failed_at=min(earlier.first_failed_at, now), last_failed_at=now)
        if len(task.messages) > 1 or not earlier.used_attempts:
            self.first_failures += 1
            if self.suspects_outage:
                self._refund_retries()
            return FailureKind.UNKNOWN

        if always_counts:
            return FailureKind.UNKNOWN
        if self._has_evidence(task, earlier.last_failed_at):
            self._charged_tasks.append(task)
            return FailureKind.UNKNOWN
        if not self.is_stuck(task, now):
            return FailureKind.SUSPECTED_OUTAGE
        self._gave_up_at = now
        return FailureKind.STUCK

    def is_stuck(self, task: Task[Any], now: float) -> bool:
        """Return whether a task has been failing for too long, while no call succeeded and no task was given up."""
        return now >= max(task.history.first_failed_at, self._success_ended_at, self._gave_up_at) + GIVE_UP_AFTER

    def _refund_retries(self) -> None:
        for task in self._charged_tasks:
            # The first failure always counts. Another thread may not have added the refunded one yet.
            task.history = task.history._replace(used_attempts=max(task.history.used_attempts - 1, 1))
        self._charged_tasks.clear()

    def _has_evidence(self, task: Task[Any], previous_failure_at: float) -> bool:
        is_recent = task.started_at <= self._success_ended_at + SUCCESS_LIFETIME
        return self._success_began_at >= previous_failure_at and is_recent and not self.first_failures
