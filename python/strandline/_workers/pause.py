"""Paces handler calls while a dependency is down. A state machine without I/O.

```text
running --a call raises a pause_on error--> paused --any call succeeds--> running
```
While paused, one call at a time probes the dependency. The first probe starts immediately, with another message if
there is one: if only the failed message causes the error, that probe succeeds, and no other message is delayed.
"""

from __future__ import annotations

# The delay after the first failed probe, and the limit to which it doubles, in seconds.
FIRST_PROBE_DELAY = 0.125
MAX_PROBE_DELAY = 4.0


def probe_delay(failures: int) -> float:
    """Return the seconds to wait after this many failures, of which there is at least one."""
    doublings = min(failures - 1, 32)
    return min(FIRST_PROBE_DELAY * 2.0**doublings, MAX_PROBE_DELAY)


class Pause:
    """One pause of a pool. It ends when the pool discards this object. Not thread-safe."""

    def __init__(self, first_task: object, now: float) -> None:
        """Begin a pause, because `first_task` has failed."""
        self.began_at = now
        self._first_task = first_task
        self._probe: object | None = None
        self._failed_probes = 0
        self._next_probe_at = now
        # Probes alternate between new and failed messages, so that neither kind can hide a recovery.
        self.prefers_new_messages = True

    def delay(self, now: float) -> float | None:
        """Return the seconds until the next probe may start, or `None` while a probe is running."""
        if self._probe is not None:
            return None
        return max(self._next_probe_at - now, 0.0)

    def record_start(self, task: object, *, is_new: bool) -> None:
        """Record that a task has started, with messages that are either new or have failed before."""
        self.prefers_new_messages = not is_new
        # Until another task fails too, the first one may be at fault. Its own backoff paces it, and it delays nothing.
        if task is not self._first_task or self._failed_probes:
            self._probe = task

    def record_failure(self, task: object, now: float, *, is_bad_message: bool) -> None:
        """Record that a task has failed. A bad message reveals nothing about the dependency."""
        if task is not self._probe:
            return

        self._probe = None
        if not is_bad_message:
            self._failed_probes += 1
            self._next_probe_at = now + probe_delay(self._failed_probes)
