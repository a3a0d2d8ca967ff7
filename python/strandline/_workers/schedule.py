"""The order of work on many messages: what may begin, and what is tried again. A state machine without I/O.

Messages of one lane are processed one after the other, and lanes side by side. A failed message waits until it is tried
again, and so does its lane.
"""

from __future__ import annotations

import heapq
from collections import deque
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from strandline._strandline import Message

M = TypeVar("M", bound="Message")

# The longest wait before another try, in seconds.
LONGEST = 60.0
# How often the wait doubles at most. A larger power of two is no float.
MAX_DOUBLINGS = 1000


class Task(Generic[M]):
    """A message that was not processed yet."""

    def __init__(self, message: M, lane: Hashable) -> None:
        """Create the task of a message before its first try."""
        self.message = message
        self.lane = lane
        self.failures = 0
        # Set if it was dropped during a try. It gets no further one.
        self.is_dropped = False


class Schedule(Generic[M]):
    """Which message is next. One thread at a time may use it."""

    def __init__(self, backoff: float) -> None:
        """Create a schedule whose failed messages wait for `backoff` seconds the first time."""
        self._backoff = backoff
        self._lanes: dict[Hashable, deque[Task[M]]] = {}
        self._ready: deque[Hashable] = deque()
        # When a failed message is tried again: the time, a number that makes the entry unique, its lane.
        self._later: list[tuple[float, int, Hashable]] = []
        self._count = 0
        # The number of messages that are left.
        self.size = 0
        self.running: set[Task[M]] = set()
        # The task whose first try runs while no other does, until that try has ended.
        self.alone: Task[M] | None = None

    def add(self, message: M, lane: Hashable = None, *, alone: bool = False) -> None:
        """Add a message to a lane; without one, it waits for no other message. One that runs `alone` has no lane."""
        self._count += 1
        self.size += 1
        lane = self._count if lane is None else lane
        task = Task(message, lane)
        if tasks := self._lanes.get(lane):
            tasks.append(task)
            return
        self._lanes[lane] = deque((task,))
        if alone:
            self.alone = task
        else:
            self._ready.append(lane)

    def next(self, now: float) -> Task[M] | None:
        """Return the next task that may begin."""
        if self._later and self._later[0][0] <= now and self.alone is None:
            task = self._lanes[heapq.heappop(self._later)[2]][0]
        elif self._ready:
            task = self._lanes[self._ready.popleft()][0]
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
        tasks = self._lanes[task.lane]
        tasks.popleft()
        if tasks:
            self._ready.append(task.lane)
        else:
            del self._lanes[task.lane]

    def again(self, task: Task[M], now: float) -> None:
        """Try a failed task later."""
        if task.is_dropped:
            self.end(task)
            return
        self.running.discard(task)
        if task is self.alone:
            self.alone = None
        self._count += 1
        rest = min(self._backoff * 2.0 ** min(task.failures, MAX_DOUBLINGS), LONGEST)
        task.failures += 1
        heapq.heappush(self._later, (now + rest, self._count, task.lane))

    def rest(self, now: float) -> float | None:
        """Return the seconds until a failed task is tried again; `None` if none is, or another one runs alone."""
        return max(self._later[0][0] - now, 0.0) if self._later and self.alone is None else None

    def drop(self, which: Callable[[M], bool]) -> None:
        """Forget the tasks of these messages. Those that are running end with their current try."""
        for task in self.running:
            task.is_dropped = task.is_dropped or which(task.message)
        for lane, tasks in list(self._lanes.items()):
            kept = deque(task for task in tasks if task in self.running or not which(task.message))
            self.size -= len(tasks) - len(kept)
            self._lanes[lane] = kept
            if not kept:
                del self._lanes[lane]
        self._ready = deque(lane for lane in self._ready if lane in self._lanes)
        self._later = [entry for entry in self._later if entry[2] in self._lanes]
        heapq.heapify(self._later)

    @property
    def failed(self) -> int:
        """The number of messages that wait for another try."""
        return len(self._later)
