"""Decides how long a job rests after a step. It has no I/O: times are arguments, in seconds.

A step has a fixed cost, however few rows it has. So each step is paid for with rest, and a job saves the time in which
it has nothing to do. While its savings last, a record begins a step at once. A steady stream uses them up, and is then
read in batches.
"""

from __future__ import annotations

import math

# How many times its duration a step costs in rest, and the most that one step costs.
_FACTOR = 20
_MAX_COST = 0.1
# The most rest that a job can save.
_MAX_CREDIT = 2.0


class MicroBatchPace:
    """The time at which the next step of a job may begin."""

    def __init__(self) -> None:
        """Create it with full savings."""
        # The time at which all steps so far are paid for. The time since then is saved.
        self._paid_at = -math.inf

    def note_micro_batch(self, began: float, ended: float) -> None:
        """Note a step. One that has begun early, because of a backlog, leaves no debt but its own."""
        credit = min(max(began - self._paid_at, 0.0), _MAX_CREDIT)
        self._paid_at = ended - credit + min(_FACTOR * (ended - began), _MAX_COST)

    def rest(self, now: float) -> float:
        """Return the pause before the next step."""
        return max(0.0, self._paid_at - now)
