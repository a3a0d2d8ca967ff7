"""Rate-limited warnings about handlers that fail, or that delay a shutdown or a rebalance."""

from __future__ import annotations

import logging
import threading
from collections import Counter
from typing import TYPE_CHECKING

from strandline._base.clock import monotonic

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline._strandline import Message
    from strandline._workers.schedule import M, Schedule

LOG = logging.getLogger("strandline")
# The maximum number of warnings per exception type in each window, and the window's length in seconds.
MAX_TRACEBACKS = 10
WINDOW = 60.0
# The delay before a wait for handlers is first logged, and the interval between later warnings, in seconds.
FIRST_WARNING = 2.0
WARNING_INTERVAL = 10.0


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


class FailureLog:
    """Logs the first exception for each message or batch as a warning with its traceback. Thread-safe."""

    def __init__(self, attempts: int) -> None:
        """Create the log for a pool that calls the handler up to `attempts` times per message."""
        self._attempts = attempts
        self._lock = threading.Lock()
        self._window_end = monotonic() + WINDOW
        self._counts: Counter[type[Exception]] = Counter()

    def log(self, messages: Sequence[Message], attempt: int, error: Exception) -> None:
        """Log a failed attempt. Attempts are counted from 1."""
        text = f"handler failed on {batch_location(messages)} (attempt {attempt} of {self._attempts})"
        if attempt > 1 or (count := self._count(error)) > MAX_TRACEBACKS:
            LOG.info("%s: %s", text, describe(error))
            return

        note = "; similar errors are logged at INFO level for up to a minute" if count == MAX_TRACEBACKS else ""
        LOG.warning("%s: %s%s", text, describe(error), note, exc_info=error)

    def log_part(self, messages: Sequence[Message], error: Exception) -> None:
        """Log the only attempt at a part of a split batch."""
        LOG.info("handler failed on %s, which is split again: %s", batch_location(messages), describe(error))

    def _count(self, error: Exception) -> int:
        with self._lock:
            if monotonic() >= self._window_end:
                self._window_end = monotonic() + WINDOW
                self._counts.clear()
            self._counts[type(error)] += 1
            return self._counts[type(error)]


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
        self._began = monotonic()
        self._last_busy = self._began
        self._next_warning = self._began + FIRST_WARNING

    @property
    def idle_seconds(self) -> float:
        """The time since `warn_if_due` last saw a running handler."""
        return monotonic() - self._last_busy

    def warn_if_due(self, schedule: Schedule[M]) -> None:
        """Log what is being waited for, if a warning is due."""
        now = monotonic()
        running = list(schedule.running)
        if running:
            self._last_busy = now

        if now < self._next_warning:
            return
        self._next_warning = now + WARNING_INTERVAL

        if not running:
            text = "%s has been waiting %d s for the cluster to confirm finished work"
            LOG.warning(text, self._waiter, now - self._began)
            return
        text = "%s has been waiting %d s for %d running handler(s), including the one for %s"
        LOG.warning(text, self._waiter, now - self._began, len(running), batch_location(running[0].messages))
