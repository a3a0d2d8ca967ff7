"""Rate-limited warnings about handlers that fail, or that delay a shutdown or a rebalance."""

from __future__ import annotations

import logging
import threading
from collections import Counter
from typing import TYPE_CHECKING

from strandline._base.clock import monotonic
from strandline._workers.failures import FailureKind, is_producer_busy
from strandline._workers.schedule import Stage

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from strandline._strandline import Message
    from strandline._workers.failures import Failure
    from strandline._workers.schedule import Schedule, Task

LOG = logging.getLogger("strandline")
# The maximum number of warnings per exception type in each window, and the window's length in seconds.
MAX_TRACEBACKS = 10
WINDOW = 60.0
# The delay before a wait for handlers is first logged, and the interval between later warnings, in seconds.
FIRST_WARNING = 2.0
WARNING_INTERVAL = 10.0
# How long a handler runs before it is logged, in seconds.
SLOW_HANDLER = 30.0
FAIL_SOONER = "If that message is bad, pass its exception class as reject_on=, so that it is not retried"


def _escape_surrogates(record: logging.LogRecord) -> bool:
    """Escape lone surrogates in a traceback, because a log handler that writes UTF-8 would drop the record."""
    if record.exc_info:
        text = logging.Formatter().formatException(record.exc_info)
        escaped = text.encode(errors="backslashreplace").decode()
        if escaped != text:
            record.exc_text = escaped
    return True


LOG.addFilter(_escape_surrogates)


def location(message: Message) -> str:
    """Return the partition and offset of a message, for a log line."""
    return f"{message.topic}-{message.partition} at offset {message.offset}"


def batch_location(messages: Sequence[Message]) -> str:
    """Return the location of a single message, or the size of a batch and where it starts."""
    first = location(messages[0])
    return first if len(messages) == 1 else f"a batch of {len(messages)} messages that starts with {first}"


def most_retried[M: Message](tasks: Iterable[Task[M]]) -> Task[M]:
    """Return the task that has failed most often, which is the most likely to hold the others up."""
    return max(tasks, key=lambda task: task.history.used_attempts + task.history.outage_failures)


class FailureLog:
    """Logs failed calls, and their effects on the pool. Each kind of warning is rate-limited. Thread-safe."""

    def __init__(self, attempts: int) -> None:
        """Create the log for a pool that calls the handler up to `attempts` times per message."""
        self._max_attempts = attempts
        self._lock = threading.Lock()
        self._window_end = monotonic() + WINDOW
        self._error_counts: Counter[type[Exception]] = Counter()
        # The earliest time of the next warning about each subject.
        self._quiet_until: dict[str, float] = {}
        self._has_logged_pause = False

    def log_failure[M: Message](self, task: Task[M], failure: Failure) -> None:
        """Log a failed call. The first exception for a message or batch is a warning with its traceback."""
        # Outages and fatal errors have their own log messages.
        if failure.kind in (FailureKind.OUTAGE, FailureKind.SUSPECTED_OUTAGE, FailureKind.FATAL):
            return

        error = failure.error
        text = f"handler failed on {batch_location(task.messages)}"
        is_batch = len(task.messages) > 1
        if failure.kind is FailureKind.STUCK:
            LOG.warning(
                "%s, which is given up because no call has succeeded for ten minutes: %s", text, describe(error)
            )
            return
        if is_batch and task.stage is Stage.RETRIED:
            LOG.info("%s, which is part of a split batch: %s", text, describe(error))
            return

        if failure.kind is FailureKind.BAD_MESSAGE:
            text += " (not retried, because of reject_on)"
        else:
            text += f" (attempt {task.history.used_attempts + 1} of {self._max_attempts})"
        # Log retries, and errors that recur too often, without a traceback.
        if task.history.used_attempts or (count := self._count_error(error)) > MAX_TRACEBACKS:
            LOG.info("%s: %s", text, describe(error))
            return

        note = "; similar errors are logged at INFO level for up to a minute" if count == MAX_TRACEBACKS else ""
        LOG.warning("%s: %s%s", text, describe(error), note, exc_info=error)

    def log_pause[M: Message](self, task: Task[M], error: Exception, paused_seconds: float) -> None:
        """Log a call that failed because of an outage.

        The start of a pause is a warning with a traceback. Later failures cause a periodic reminder, or an INFO
        message.
        """
        location = batch_location(task.messages)
        if is_producer_busy(error):
            if self.is_due("busy producer"):
                LOG.warning(
                    "the handler for %s is retried later, because its producer is in another transaction: give each "
                    "worker its own producer and transactional_id, or use one worker",
                    location,
                )
        elif self._has_logged_pause and self.is_due("pause"):
            text = "still paused after %d s, because the handler failed on %s: %s"
            LOG.warning(text, paused_seconds, location, describe(error))
        elif not self._has_logged_pause and self._count_error(error) <= MAX_TRACEBACKS:
            self._has_logged_pause = True
            self._quiet_until["pause"] = monotonic() + WINDOW
            text = "paused until a handler call succeeds, because the handler failed on %s: %s"
            LOG.warning(text, location, describe(error), exc_info=error)
        else:
            LOG.info("paused, because the handler failed on %s: %s", location, describe(error))

    def log_resume(self, paused_seconds: float) -> None:
        """Log the end of a pause, at the level at which its beginning was logged."""
        level = logging.WARNING if self._has_logged_pause else logging.INFO
        self._has_logged_pause = False
        LOG.log(level, "resumed after a pause of %.1f s", paused_seconds)

    def log_slow_handlers[M: Message](self, schedule: Schedule[M]) -> None:
        """Log the handlers that have been running for a long time, for example because a dependency is frozen."""
        now = monotonic()
        slow = [task for task in schedule.running.copy() if now - task.started_at >= SLOW_HANDLER]
        if slow and self.is_due("slow handler"):
            slowest = min(slow, key=lambda task: task.started_at)
            LOG.warning(
                "the handler for %s has been running for %d s (%d slow handler(s) in total). If it is waiting for a "
                "dependency, give that call a timeout",
                batch_location(slowest.messages),
                now - slowest.started_at,
                len(slow),
            )

    def log_full_read_ahead[M: Message](self, schedule: Schedule[M]) -> None:
        """Explain why the pool reads nothing, although a worker is idle."""
        if self.is_due("full read-ahead"):
            LOG.warning(
                "reading has stopped, because the read-ahead is full: %d messages (%d MiB) are waiting for retries, "
                "including the retry of %s. %s",
                schedule.size,
                schedule.waiting_bytes >> 20,
                batch_location(most_retried(retry.task for retry in schedule.retries).messages),
                FAIL_SOONER,
            )

    def is_due(self, subject: str) -> bool:
        """Return whether to log a warning about a subject. If so, the next one is due after a minute."""
        now = monotonic()
        if now < self._quiet_until.get(subject, now):
            return False
        self._quiet_until[subject] = now + WINDOW
        return True

    def _count_error(self, error: Exception) -> int:
        with self._lock:
            if monotonic() >= self._window_end:
                self._window_end = monotonic() + WINDOW
                self._error_counts.clear()
            self._error_counts[type(error)] += 1
            return self._error_counts[type(error)]


def describe(error: Exception) -> str:
    """Return the `repr` of an exception, or its class name if that fails."""
    try:
        return repr(error)
    except Exception:  # the `__repr__` is user code
        return type(error).__name__


class HandlerWait:
    """Warns while something is waiting for running handlers, or for the cluster after they have finished."""

    def __init__(self, waiter: str) -> None:
        """Start the clock. `waiter` names what is delayed, such as "shutdown"."""
        self._waiter = waiter
        self._began_at = monotonic()
        self._last_busy_at = self._began_at
        self._next_warning_at = self._began_at + FIRST_WARNING

    @property
    def idle_seconds(self) -> float:
        """The time since `warn_if_due` last saw a running handler."""
        return monotonic() - self._last_busy_at

    def warn_if_due[M: Message](self, schedule: Schedule[M]) -> None:
        """Log what is being waited for, if a warning is due."""
        now = monotonic()
        running = list(schedule.running)
        if running:
            self._last_busy_at = now

        if now < self._next_warning_at:
            return
        self._next_warning_at = now + WARNING_INTERVAL

        if not running:
            text = "%s has been waiting %d s for the cluster to confirm finished work"
            LOG.warning(text, self._waiter, now - self._began_at)
            return
        text = "%s has been waiting %d s for %d running handler(s), including the one for %s"
        LOG.warning(text, self._waiter, now - self._began_at, len(running), batch_location(running[0].messages))
