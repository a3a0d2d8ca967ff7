"""Decides which message runs next, and when failed messages are retried. A state machine without I/O.

Messages with the same ordering key are processed sequentially, and different keys concurrently. A failed message blocks
its key until its retries have finished.
"""

from __future__ import annotations

import heapq
from collections import deque
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from strandline._strandline import Message

M = TypeVar("M", bound="Message")

# Maximum retry backoff, in seconds.
MAX_BACKOFF = 60.0
# Cap on the backoff exponent, which keeps the power of two from overflowing a float.
MAX_DOUBLINGS = 1000


class Task(Generic[M]):
    """A message that has not finished processing."""

    def __init__(self, message: M, ordering_key: Hashable) -> None:
        """Create a task with no attempts yet."""
        self.message = message
        self.ordering_key = ordering_key
        self.failures = 0
        # Set if the task was dropped during an attempt, in which case it is not retried.
        self.is_dropped = False


class Schedule(Generic[M]):
    """Chooses the next message to process. Not thread-safe."""

    def __init__(self, backoff: float) -> None:
        """Create a schedule with an initial retry backoff of `backoff` seconds."""
        self._backoff = backoff
        self._tasks_by_key: dict[Hashable, deque[Task[M]]] = {}
        self._ready: deque[Hashable] = deque()
        # A min-heap of pending retries: the due time, a unique tiebreaker and the ordering key.
        self._later: list[tuple[float, int, Hashable]] = []
        self._count = 0
        # The number of unfinished messages.
        self.size = 0
        self.running: set[Task[M]] = set()
        # The task whose first attempt must run in isolation. Cleared when that attempt ends.
        self.alone: Task[M] | None = None

    def add(self, message: M, ordering_key: Hashable = None, *, alone: bool = False) -> None:
        """Add a message.

        Without an ordering key, it waits for no other message. An `alone` message must have no key.
        """
        self._count += 1
        self.size += 1
        ordering_key = self._count if ordering_key is None else ordering_key
        task = Task(message, ordering_key)
        if tasks := self._tasks_by_key.get(ordering_key):
            tasks.append(task)
            return
        self._tasks_by_key[ordering_key] = deque((task,))
        if alone:
            self.alone = task
        else:
            self._ready.append(ordering_key)

    def next(self, now: float) -> Task[M] | None:
        """Return the next task that is ready to run."""
        if self._later and self._later[0][0] <= now and self.alone is None:
            task = self._tasks_by_key[heapq.heappop(self._later)[2]][0]
        elif self._ready:
            task = self._tasks_by_key[self._ready.popleft()][0]
        elif self.alone is not None and not self.running:
            task = self.alone
        else:
            return None
        self.running.add(task)
        return task

    def end(self, task: Task[M]) -> None:
        """Remove a running task."""
        self.running.discard(task)
        if task is self.alone:
            self.alone = None
        self.size -= 1
        tasks = self._tasks_by_key[task.ordering_key]
        tasks.popleft()
        if tasks:
            self._ready.append(task.ordering_key)
        else:
            del self._tasks_by_key[task.ordering_key]

    def again(self, task: Task[M], now: float) -> None:
        """Schedule a retry of a failed task."""
        if task.is_dropped:
            self.end(task)
            return
        self.running.discard(task)
        if task is self.alone:
            self.alone = None
        self._count += 1
        rest = min(self._backoff * 2.0 ** min(task.failures, MAX_DOUBLINGS), MAX_BACKOFF)
        task.failures += 1
        heapq.heappush(self._later, (now + rest, self._count, task.ordering_key))

    def rest(self, now: float) -> float | None:
        """Return the seconds until the next retry, or `None` if no retry is pending or a task runs in isolation."""
        return max(self._later[0][0] - now, 0.0) if self._later and self.alone is None else None

    def drop(self, which: Callable[[M], bool]) -> None:
        """Drop the tasks of the matching messages. Running tasks finish their current attempt."""
        for task in self.running:
            task.is_dropped = task.is_dropped or which(task.message)
        for ordering_key, tasks in list(self._tasks_by_key.items()):
            kept = deque(task for task in tasks if task in self.running or not which(task.message))
            self.size -= len(tasks) - len(kept)
            self._tasks_by_key[ordering_key] = kept
            if not kept:
                del self._tasks_by_key[ordering_key]
        self._ready = deque(ordering_key for ordering_key in self._ready if ordering_key in self._tasks_by_key)
        self._later = [entry for entry in self._later if entry[2] in self._tasks_by_key]
        heapq.heapify(self._later)

    @property
    def failed(self) -> int:
        """The number of messages awaiting a retry."""
        return len(self._later)
