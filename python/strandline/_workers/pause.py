"""Paces handler calls while a dependency is down. A state machine without I/O.

```text
running --a pause_on error, or a suspected outage--> paused --any call succeeds--> running
```
While paused, one call at a time probes the dependency. The first probe starts immediately, with another message if
there is one: if only the failed message causes the error, that probe succeeds, and no other message is delayed.
Later probes skip ahead to the newest message, which is the least likely to share a fault with the failed ones.
"""

from __future__ import annotations

# The delay after the first failed probe, in seconds. It grows slowly, because each probe may get past a stuck message.
FIRST_PROBE_DELAY = 0.05
PROBE_DELAY_GROWTH = 1.1
# The delay before a message's first retry during an outage, in seconds. It doubles with each retry.
FIRST_RETRY_DELAY = 0.125
# The limit on both delays, in seconds, and on their exponents.
MAX_PROBE_DELAY = 4.0
MAX_EXPONENT = 100
# After this many probes with new messages, a failed message has its turn, in case only the new ones are stuck.
NEW_PROBES_PER_RETRY = 3


def outage_retry_delay(failures: int) -> float:
    """Return the seconds that a message waits after this many failures in an outage, which is at least one."""
    return min(FIRST_RETRY_DELAY * 2.0 ** min(failures - 1, MAX_EXPONENT), MAX_PROBE_DELAY)


class Pause:
    """One pause of a pool. It ends when the pool discards this object. Not thread-safe."""

    def __init__(self, first_task: object, now: float) -> None:
        """Begin a pause, because `first_task` has failed."""
        self.began_at = now
        self._first_task = first_task
        self._running_probe: object | None = None
        self.failed_probes = 0
        self._next_probe_at = now
        self._new_probes_in_a_row = 0

    @property
    def prefers_new_messages(self) -> bool:
        """Whether the next probe should use messages that have not failed yet."""
        return self._new_probes_in_a_row < NEW_PROBES_PER_RETRY

    def delay(self, now: float) -> float | None:
        """Return the seconds until the next probe may start, or `None` while a probe is running."""
        if self._running_probe is not None:
            return None
        return max(self._next_probe_at - now, 0.0)

    def record_start(self, task: object, *, is_new: bool) -> None:
        """Record that a task has started, with messages that are either new or have failed before."""
        self._new_probes_in_a_row = self._new_probes_in_a_row + 1 if is_new else 0
        # Until another task fails too, the first one may be at fault. Its own backoff paces it, and it delays nothing.
        if task is not self._first_task or self.failed_probes:
            self._running_probe = task

    def record_failure(self, task: object, now: float, *, is_bad_message: bool) -> None:
        """Record that a task has failed. A bad message reveals nothing about the dependency."""
        if task is not self._running_probe:
            return

        self._running_probe = None
        if not is_bad_message:
            delay = FIRST_PROBE_DELAY * PROBE_DELAY_GROWTH ** min(self.failed_probes, MAX_EXPONENT)
            self._next_probe_at = now + min(delay, MAX_PROBE_DELAY)
            self.failed_probes += 1
