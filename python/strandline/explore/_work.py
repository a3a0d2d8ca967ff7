"""Tracks which threads and tasks in the program's process are processing a record.

Commits do not reveal this, because a client may commit a record before processing it. A thread or task that polls is
busy from the time a poll returns records until its next poll. A thread or task that never polls is a handler, which
receives records from others.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections import Counter
from typing import NamedTuple


def actor() -> object:
    """Return the current task, or else the current thread."""
    return (asyncio._get_running_loop() and asyncio.current_task()) or threading.get_ident()


class PollCounts(NamedTuple):
    """An actor's total number of polls, and its current streak of empty polls."""

    total: int
    empty_streak: int


class Work:
    """Tracks the records being processed. The first byte of a shared file tells the test whether there are any."""

    def __init__(self, descriptor: int) -> None:
        """Report the state to this file descriptor."""
        self._descriptor = descriptor
        self._lock = threading.RLock()
        self._has_begun = False
        self.poll_counts: dict[object, PollCounts] = {}
        # Busy actors, keyed by the consumer whose last poll returned records or, for a running handler, by itself.
        self._busy_actors: dict[object, object] = {}
        self._handler_depths: Counter[object] = Counter()

    def has_record(self, worker: object) -> bool:
        """Return whether an actor is processing a record."""
        return self.poll_counts[worker].empty_streak == 0 if worker in self.poll_counts else self._has_begun

    def polls(self, consumer: object) -> None:
        """Record the start of a poll, which ends the work on this consumer's and this actor's previous records."""
        worker = actor()
        self.poll_counts.setdefault(worker, PollCounts(total=0, empty_streak=1))
        self.ends(worker, id(consumer))

    def polled(self, consumer: object, has_records: bool) -> None:
        """Record the result of a poll."""
        worker = actor()
        count, empty_polls = self.poll_counts.get(worker, (0, 0))
        self.poll_counts[worker] = PollCounts(count + 1, 0 if has_records else empty_polls + 1)
        if has_records:
            self._has_begun = True
            self._mark_busy(id(consumer), worker)

    def enters(self) -> None:
        """Record a call to a traced function.

        A task counts as active until it is done, because each `await` looks like a return from its functions.
        """
        worker = actor()
        is_task = isinstance(worker, asyncio.Future)
        self._handler_depths[worker] += 1
        if self._handler_depths[worker] == 1 and self._has_begun and worker not in self.poll_counts:
            self._mark_busy(worker, worker)
        if is_task and self._handler_depths[worker] == 1:
            worker.add_done_callback(self._forget_task)  # type: ignore[attr-defined]

    def leaves(self) -> None:
        """Record a return from a traced function."""
        if isinstance(worker := actor(), int):
            self._handler_depths[worker] -= 1
            if not self._handler_depths[worker] and worker in self._busy_actors:
                self.ends(worker)

    def ends(self, worker: object, consumer: int | None = None) -> None:
        """Mark an actor, and optionally a consumer, as no longer processing a record."""
        with self._lock:
            self._busy_actors = {
                key: other for key, other in self._busy_actors.items() if other != worker and key != consumer
            }
            os.pwrite(self._descriptor, b"1" if self._busy_actors else b"0", 0)

    def _mark_busy(self, key: object, worker: object) -> None:
        with self._lock:
            self._busy_actors[key] = worker
            os.pwrite(self._descriptor, b"1", 0)

    def _forget_task(self, task: object) -> None:
        del self._handler_depths[task]
        self.ends(task)
