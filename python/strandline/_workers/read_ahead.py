"""Decides whether a pool accepts more messages. A state machine without I/O.

While the workers are busy, the read-ahead is small. It grows only while a worker has nothing to do, because the waiting
messages are blocked behind slow or failing ones. Each partition is then limited to its share.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._workers.schedule import MAX_BYTES

if TYPE_CHECKING:
    from strandline._strandline import Message
    from strandline._workers.rules import Rules
    from strandline._workers.schedule import Schedule

# The limit on the extended read-ahead, in addition to the pool's capacity.
MAX_EXTRA_MESSAGES = 100_000
# The extended read-ahead may use this multiple of `MAX_BYTES`.
EXTENDED_BYTES_FACTOR = 2


class ReadAhead[M: Message]:
    """The limits on a pool's unfinished messages. Not thread-safe."""

    def __init__(self, schedule: Schedule[M], rules: Rules, ahead: int) -> None:
        """Set the limits for a pool in which `ahead` messages may wait for a busy worker."""
        self._schedule = schedule
        self._workers = rules.workers
        #: The number of unfinished messages that keeps the workers busy. It is also the share of each partition.
        self.capacity = rules.workers * rules.batch_size + ahead
        # After waiting, the loop can add several messages at once, which amortizes the cost of the wait.
        self._low_watermark = self.capacity - ahead // 4

    @property
    def partition_bytes(self) -> int:
        """Each partition's share of bytes. It is the unused budget, so blocked partitions always leave some of it."""
        return EXTENDED_BYTES_FACTOR * MAX_BYTES - self._schedule.waiting_bytes

    def is_full(self) -> bool:
        """Return whether the loop must wait before it adds messages."""
        return not self._accepts_messages(self.capacity)

    def has_room(self) -> bool:
        """Return whether a loop that was waiting can resume."""
        return self._accepts_messages(self._low_watermark)

    def is_extended(self) -> bool:
        """Return whether the pool has reached its capacity, so that the partitions' shares apply."""
        return not self._is_below(self.capacity)

    def is_low(self) -> bool:
        """Return whether the pool has drained far enough to accept messages from any partition."""
        return self._is_below(self._low_watermark)

    def is_exhausted(self) -> bool:
        """Return whether a worker has nothing to do, but the read-ahead cannot grow."""
        return not self._can_extend() and self._has_starved_worker()

    def _accepts_messages(self, limit: int) -> bool:
        if self._schedule.isolated_task is not None:
            return False
        return self._is_below(limit) or (self._has_starved_worker() and self._can_extend())

    def _is_below(self, messages: int) -> bool:
        return self._schedule.size < messages and self._schedule.waiting_bytes < MAX_BYTES

    def _has_starved_worker(self) -> bool:
        return len(self._schedule.running) < self._workers and self._schedule.needs_messages

    def _can_extend(self) -> bool:
        return self._schedule.size < self.capacity + MAX_EXTRA_MESSAGES and self.partition_bytes > 0
