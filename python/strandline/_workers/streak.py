"""Tracks the undeclared failures since the last successful handler call. A state machine without I/O.

Bad messages fail among successes, whereas an outage fails every call. So a long streak slows down reading, which limits
the number of messages that an outage sends to the dead-letter topic.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic

from strandline._workers.schedule import M

if TYPE_CHECKING:
    from strandline._workers.schedule import Task

# The number of failed calls in a row that suggests an outage.
LONG_STREAK = 20
# Reading slows down while this many tasks per worker, which first failed during the streak, await their retries.
MAX_RETRYING_PER_WORKER = 10
# The interval between the messages that are read meanwhile, in seconds. One of them may succeed and end the streak.
PROBE_INTERVAL = 1.0


class FailureStreak(Generic[M]):
    """The failed calls since the last success. Not thread-safe."""

    def __init__(self, workers: int) -> None:
        """Start without failures."""
        self.failed_calls = 0
        self.max_retrying = MAX_RETRYING_PER_WORKER * workers
        self._retrying_tasks: set[Task[M]] = set()
        self._next_read_at = 0.0

    @property
    def is_long(self) -> bool:
        """Whether the failures suggest an outage."""
        return self.failed_calls >= LONG_STREAK

    @property
    def limits_reading(self) -> bool:
        """Whether only one message may be read per `PROBE_INTERVAL`."""
        return len(self._retrying_tasks) >= self.max_retrying

    def is_read_due(self, now: float) -> bool:
        """Return whether the next message may be read, while reading is limited."""
        return now >= self._next_read_at

    def record_read(self, now: float) -> None:
        """Record that a message was read, while reading is limited."""
        self._next_read_at = now + PROBE_INTERVAL

    def record_success(self) -> None:
        """End the streak."""
        self.failed_calls = 0
        self._retrying_tasks.clear()

    def record_failure(self) -> None:
        """Record a call that raised an undeclared exception."""
        self.failed_calls += 1

    def record_first_retry(self, task: Task[M]) -> None:
        """Record that a task awaits its first retry. Beyond the limit it is not counted, or probes would prolong it."""
        if not self.limits_reading:
            self._retrying_tasks.add(task)

    def forget(self, task: Task[M]) -> None:
        """Record that a task has no further retry."""
        self._retrying_tasks.discard(task)
