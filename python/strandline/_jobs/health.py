"""Tracks a job's successes and errors, and paces retries and log messages. No I/O: times are arguments, in seconds."""

from __future__ import annotations

from dataclasses import dataclass

STATES = ("running", "waiting", "retrying", "failed", "stopped", "lost")
# The states in which a job's output is falling behind.
UNHEALTHY = ("retrying", "failed", "lost")

# Minimum and maximum delay between attempts.
RETRY = 0.5
_MAX_RETRY = 5.0
# Minimum and maximum interval between log messages about the same outage.
_MIN_LOG_INTERVAL = 2.0
_MAX_LOG_INTERVAL = 300.0


@dataclass
class Health:
    """The recent history of a job. A service carries it over from one run to the next."""

    last_success: float | None = None
    # The last error, until the job recovers.
    error: str | None = None
    error_count: int = 0
    _failing_since: float = 0.0
    _next_log_at: float = 0.0

    def note_success(self, now: float) -> None:
        """Record a success, which ends an outage."""
        self.last_success = now
        self.error = None

    def note_error(self, error: str, now: float) -> bool:
        """Record an error, and return whether to log it. The interval doubles as an outage continues."""
        if self.error is None:
            self._failing_since = now
            self._next_log_at = now
        self.error = error
        self.error_count += 1
        if now < self._next_log_at:
            return False
        outage = now - self._failing_since
        self._next_log_at = now + min(max(outage, _MIN_LOG_INTERVAL), _MAX_LOG_INTERVAL)
        return True

    def retry_delay(self, now: float) -> float:
        """Return the delay before the next attempt: a tenth of the outage so far, clamped to the retry limits."""
        return min(max((now - self._failing_since) / 10, RETRY), _MAX_RETRY)
