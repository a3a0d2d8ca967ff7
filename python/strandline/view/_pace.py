"""Decides when a refresh or a check is due. It has no I/O: times are arguments, in seconds."""

from __future__ import annotations

import math

from strandline._jobs.arrivals import LOOK
from strandline._jobs.pace import MicroBatchPace

# The shortest wait for records, so that a whole query that is due and cannot run causes no busy loop.
_MIN_WAIT = 0.02
# The minimum time between two checks against the full query.
_MIN_CHECK_INTERVAL = 1.0
# The pause after a check, as a multiple of its duration. A declared `by` is likelier to be wrong than derived groups.
_CHECK_REST = 9
_RARE_CHECK_REST = 49


class Pace:
    """The times of a view's next step and next check."""

    def __init__(self, every: float | None, *, checks_rarely: bool = False) -> None:
        """Create it for a view that runs its whole query at least every so many seconds."""
        self._every = math.inf if every is None else every
        self._check_rest = _RARE_CHECK_REST if checks_rarely else _CHECK_REST
        self._micro_batch_pace = MicroBatchPace()
        self._next_micro_batch = -math.inf
        self._next_whole = math.inf
        self._next_check = -math.inf
        self._has_unchecked_micro_batches = False

    def note_micro_batch(self, began: float, ended: float, whole_query: float | None) -> None:
        """Note a step. `whole_query` is the duration of its query, unless that ran only on some groups."""
        self._micro_batch_pace.note_micro_batch(began, ended)
        self._next_micro_batch = ended + (whole_query or 0)
        if whole_query is None:
            self._has_unchecked_micro_batches = True
        else:
            self._next_whole = began + self._every

    def note_check(self, began: float, ended: float) -> None:
        """Note a check."""
        self._next_check = ended + max(_MIN_CHECK_INTERVAL, self._check_rest * (ended - began))
        self._has_unchecked_micro_batches = False

    def rest(self, now: float) -> float:
        """Return the pause before the next step."""
        return max(self._micro_batch_pace.rest(now), self._next_micro_batch - now)

    def longest_wait(self, now: float, look: float = LOOK) -> float:
        """Return how long to wait for records."""
        return min(look, max(_MIN_WAIT, self._next_whole - now))

    def is_whole_due(self, now: float) -> bool:
        """Return whether the whole query must run, even without new records."""
        return now >= self._next_whole

    def is_check_due(self, now: float) -> bool:
        """Return whether the steps on groups must be compared with the whole query."""
        return self._has_unchecked_micro_batches and now >= self._next_check
