"""Detects a job that makes no progress.

A job is *blocked* after `BLOCKED_AFTER` seconds without progress, and *stalled* after its stall timeout. Finishing a
batch of work is progress, and so is finding nothing to do. A job that keeps polling for something that it needs
reports an `Obstacle` instead. Failed attempts count toward the stall timeout until the job recovers.
No I/O: times are arguments, in seconds.
"""

from __future__ import annotations

import sys
import threading
import traceback
from typing import NamedTuple

from strandline._base.system import can_inspect_other_threads

BLOCKED_AFTER = 30.0
STALL_TIMEOUT = 300.0

# Maps each dependency to the modules and functions that wait for it. The outermost matching stack frame wins.
_DEPENDENCIES = {
    "its database": ("sqlalchemy.",),
    "PostgreSQL": ("psycopg.", "strandline.postgres._replication."),
    "its target's storage": (
        "strandline.export._delta_store.",
        "strandline.export._parquet.",
        "strandline.export._custom.",
        "strandline.export._runner._check_target",
    ),
    "its query": ("strandline.pipeline._query.", "strandline.view._database.", "strandline.view._live_query.run"),
    "an open transaction to end": ("strandline._jobs.topics.await_markers",),
    "the source or target cluster": ("strandline.mirror.attempt", "strandline.mirror.prepare"),
}


class Obstacle(NamedTuple):
    """Something that a job needs but that is unavailable."""

    # A description, phrased to follow "waiting for".
    reason: str
    # Whether it is reported immediately, because waiting is unlikely to help.
    is_definite: bool = False


class Blockage(NamedTuple):
    """Why a job is blocked, and for how long."""

    reason: str
    seconds: float
    is_stalled: bool

    def __str__(self) -> str:
        """Return the text for logs and the job's status."""
        return f"waiting for {self.reason} (blocked for {self.seconds:.0f} s)"


class _TimedObstacle(NamedTuple):
    obstacle: Obstacle
    since: float


class Watchdog:
    """Tracks the progress of one run. The job's thread updates the watchdog, and any thread may call `blockage`."""

    def __init__(self) -> None:
        """Create a watchdog that reports nothing until `start`."""
        self.stall_timeout = STALL_TIMEOUT
        self._thread_id: int | None = None
        self._progressed_at = 0.0
        # The time of the last progress before the current series of failed attempts, and the duration of that series.
        self._outage_began_at: float | None = None
        self._outage_seconds = 0.0
        # More specific descriptions for keys of `_DEPENDENCIES`. Any thread may change them.
        self.descriptions: dict[str, str] = {}
        # The current obstacles, keyed by the reporting component.
        self._obstacles: dict[str, _TimedObstacle] = {}

    @property
    def blocked_after(self) -> float:
        """The time without progress after which the job is blocked."""
        return min(BLOCKED_AFTER, self.stall_timeout)

    def start(self, now: float) -> None:
        """Watch the calling thread."""
        self._progressed_at = now
        self._thread_id = threading.get_ident()

    def note_progress(self, until: float) -> None:
        """Record progress. A time in the future covers an intentional wait."""
        self._progressed_at = until

    def note_retry(self, at: float) -> None:
        """Record a failed attempt, and the time of the next one."""
        if self._outage_began_at is None:
            self._outage_began_at = self._progressed_at
        self._outage_seconds = at - self._outage_began_at
        self._progressed_at = at

    def note_recovery(self) -> None:
        """End a series of failed attempts."""
        self._outage_began_at = None
        self._outage_seconds = 0.0

    def has_stalled_retrying(self, now: float) -> bool:
        """Return whether the failed attempts plus the current operation have lasted at least the stall timeout."""
        if self._outage_began_at is None:
            return False
        return self._outage_seconds + now - self._progressed_at >= self.stall_timeout

    def set_obstacle(self, component: str, obstacle: Obstacle | None, now: float) -> None:
        """Replace or clear a component's obstacle. A replacement keeps the original start time."""
        if obstacle is None:
            self._obstacles.pop(component, None)
        else:
            _, since = self._obstacles.get(component, (None, now))
            self._obstacles[component] = _TimedObstacle(obstacle, since)

    def blockage(self, now: float) -> Blockage | None:
        """Return the longest-lasting reason why the job is blocked, if there is one."""
        if self._thread_id is None:
            return None

        waits = []
        if (seconds := now - self._progressed_at) >= self.blocked_after:
            dependency = _awaited_by(self._thread_id)
            waits.append((seconds, self.descriptions.get(dependency, dependency)))
        # Obstacles are waits that the job reports itself. Copy them, because its thread may change them.
        for obstacle, since in self._obstacles.copy().values():
            if obstacle.is_definite or now - since >= self.blocked_after:
                waits.append((now - since, obstacle.reason))

        if not waits:
            return None
        seconds, reason = max(waits)
        return Blockage(reason, seconds, is_stalled=seconds >= self.stall_timeout)


def _awaited_by(thread_id: int) -> str:
    """Infer what a thread is waiting for from its stack, which covers every call at no cost to a healthy job."""
    if not can_inspect_other_threads():
        return "a broker or another service"
    awaited = "a broker or the schema registry"
    if (innermost := sys._current_frames().get(thread_id)) is not None:
        for frame, _ in traceback.walk_stack(innermost):
            function = f"{frame.f_globals.get('__name__')}.{frame.f_code.co_name}"
            for dependency, prefixes in _DEPENDENCIES.items():
                if function.startswith(prefixes):
                    awaited = dependency
    return awaited
