"""Rate-limits a job's micro-batches with a token bucket. No I/O: times are arguments, in seconds.

A micro-batch has a fixed overhead regardless of its row count. To limit CPU usage, each micro-batch consumes credit,
which the job earns while idle. While credit remains, a new record starts a micro-batch immediately. A steady stream
exhausts the credit, so the job then pauses between micro-batches and reads more records in each.
"""

from __future__ import annotations

import math

# A micro-batch costs `_FACTOR` times its duration in idle time, up to the maximum below.
_FACTOR = 20
_MAX_COST = 0.1
# Token bucket capacity, in seconds.
_MAX_CREDIT = 2.0


class MicroBatchPace:
    """Tracks the earliest time at which a job may start its next micro-batch."""

    def __init__(self) -> None:
        """Start with a full token bucket."""
        # The time at which the bucket's balance is zero. Time elapsed since then is credit.
        self._zero_balance_at = -math.inf

    def note_micro_batch(self, began: float, ended: float) -> None:
        """Charge for a micro-batch. If it started early because of a backlog, any earlier debt is forgiven."""
        credit = min(max(began - self._zero_balance_at, 0.0), _MAX_CREDIT)
        self._zero_balance_at = ended - credit + min(_FACTOR * (ended - began), _MAX_COST)

    def rest(self, now: float) -> float:
        """Return the delay before the next micro-batch."""
        return max(0.0, self._zero_balance_at - now)
