"""Decides when a refresh or a consistency check is due. There is no I/O: times are passed in, in seconds."""

from __future__ import annotations

import math

from strandline._jobs.arrivals import POLL_INTERVAL
from strandline._jobs.pace import MicroBatchPace

# The minimum wait for records, which prevents a busy loop when a full refresh is due but cannot run.
_MIN_WAIT = 0.02
# The minimum time between two checks against the full query.
_MIN_CHECK_INTERVAL = 1.0
# The pause after a check, as a multiple of its duration. Derived groups are checked less often than a declared `by`.
_CHECK_REST = 9
_RARE_CHECK_REST = 49


class Pace:
    """Schedules a view's next refresh and next consistency check."""

    def __init__(self, every: float | None, *, checks_rarely: bool = False) -> None:
        """Create a schedule that runs a full refresh at least once per `every` seconds, if given."""
        self._every = math.inf if every is None else every
        self._check_pause_factor = _RARE_CHECK_REST if checks_rarely else _CHECK_REST
        self._micro_batch_pace = MicroBatchPace()
        self._next_micro_batch_at = -math.inf
        self._next_full_refresh_at = math.inf
        self._next_check_at = -math.inf
        self._has_unchecked_micro_batches = False

    def note_micro_batch(self, began: float, ended: float, whole_query: float | None) -> None:
        """Record a refresh. `whole_query` is the duration of the full query, or `None` for an incremental refresh."""
        self._micro_batch_pace.note_micro_batch(began, ended)
        self._next_micro_batch_at = ended + (whole_query or 0)
        if whole_query is None:
            self._has_unchecked_micro_batches = True
        else:
            self._next_full_refresh_at = began + self._every

    def note_check(self, began: float, ended: float) -> None:
        """Record a consistency check."""
        self._next_check_at = ended + max(_MIN_CHECK_INTERVAL, self._check_pause_factor * (ended - began))
        self._has_unchecked_micro_batches = False

    def note_clock_advance(self) -> None:
        """Record that a manual clock has advanced, which makes a periodic full refresh due immediately."""
        if self._every < math.inf:
            self._next_full_refresh_at = -math.inf

    def rest(self, now: float) -> float:
        """Return how long to pause before the next refresh."""
        return max(self._micro_batch_pace.rest(now), self._next_micro_batch_at - now)

    def longest_wait(self, now: float, poll_interval: float = POLL_INTERVAL) -> float:
        """Return how long to wait for records."""
        return min(poll_interval, max(_MIN_WAIT, self._next_full_refresh_at - now))

    def is_whole_due(self, now: float) -> bool:
        """Return whether a full refresh is due, even without new records."""
        return now >= self._next_full_refresh_at

    def is_check_due(self, now: float) -> bool:
        """Return whether the incremental results are due to be checked against the full query."""
        return self._has_unchecked_micro_batches and now >= self._next_check_at
