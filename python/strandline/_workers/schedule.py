"""Decides which messages run next, and when failed ones are retried. A state machine without I/O.

A task is the input of one handler call: a batch, which for `process` contains one message. An ordering key belongs to
at most one task, which contains that key's oldest unfinished messages in order. So each key is processed sequentially,
and different keys concurrently. A failed task keeps its keys until its retries have finished.

```text
add --key is free--> ready --next--> running --end--> finished
 |                     ^              |   ^
 +--> blocked ---------+        again v   | next
      (the key is released)      awaiting a retry, whole or split in two
```
"""

from __future__ import annotations

import heapq
from collections import deque
from typing import TYPE_CHECKING, Generic, TypeAlias, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Sequence

    from strandline._strandline import Message

M = TypeVar("M", bound="Message")
# A message, its ordering key and its size in bytes. A plain tuple, because one is created for every message.
Entry: TypeAlias = tuple[M, "Hashable", int]

# Maximum retry backoff, in seconds.
MAX_BACKOFF = 60.0
# Cap on the backoff exponent, which keeps the power of two from overflowing a float.
MAX_DOUBLINGS = 1000
# The byte budget of one batch, and of all messages that wait for a worker. The last message may exceed it.
MAX_BYTES = 32 << 20


class Task(Generic[M]):
    """Messages that the handler processes in one call. Those with the same ordering key are adjacent."""

    failures = 0
    # Whether the task was split from a batch that exhausted its retries.
    is_part = False
    # Set after a failed attempt: whether to split the batch, and which messages its handler acknowledged.
    must_split = False
    settled: Sequence[M] = ()
    # The messages that were dropped during the current attempt. They are not retried.
    dropped: frozenset[M] = frozenset()
    # Whether a rebalance stopped waiting for the current attempt, and whether a dropped message then came back.
    is_overdue = False
    is_reclaimed = False

    def __init__(self, entries: list[Entry[M]], messages: list[M]) -> None:
        """Create a task with no attempts yet."""
        self.entries = entries
        self.messages = messages


class Schedule(Generic[M]):
    """Chooses the next messages to process. Not thread-safe."""

    def __init__(self, backoff: float, max_records: int = 1, max_wait: float = 0.0) -> None:
        """Create a schedule. The initial retry backoff and the wait for a full batch are in seconds."""
        self._backoff = backoff
        self._max_records = max_records
        self._max_wait = max_wait
        # The messages that wait only for a worker.
        self.ready: deque[Entry[M]] = deque()
        # For each key that is ready or belongs to a task, its later messages.
        self._blocked: dict[Hashable, deque[Entry[M]]] = {}
        # A min-heap of pending retries: the due time, a unique tiebreaker and the task.
        self.retries: list[tuple[float, int, Task[M]]] = []
        self._retry_count = 0
        self.running: set[Task[M]] = set()
        # The task whose first attempt must run in isolation. Cleared when that attempt ends.
        self.alone: Task[M] | None = None

        # The number of unfinished messages, and how many of them await a retry.
        self.size = 0
        self.failed = 0
        # The size of the unfinished messages that are not running.
        self.waiting_bytes = 0

        # When a partial batch starts. The wait begins once an idle worker has asked for the batch.
        self._batch_deadline: float | None = None
        # Set while no more messages are expected, so that a partial batch starts immediately.
        self.is_flushing = False

    def add(self, message: M, ordering_key: Hashable = None, size: int = 0, *, alone: bool = False) -> None:
        """Add a message of `size` bytes.

        Without an ordering key, it waits for no other message. An `alone` message must have no key.
        """
        self.size += 1
        self.waiting_bytes += size

        entry = (message, ordering_key, size)
        if alone:
            self.alone = Task([entry], [message])
        elif ordering_key is None:
            self.ready.append(entry)
        elif (blocked := self._blocked.get(ordering_key)) is not None:
            blocked.append(entry)
        else:
            self._blocked[ordering_key] = deque()
            self.ready.append(entry)

    def next(self, now: float) -> Task[M] | None:
        """Return the next task that is ready to run."""
        if self.retries and self.retries[0][0] <= now and self.alone is None:
            task = heapq.heappop(self.retries)[2]
            self.failed -= len(task.entries)
            self.waiting_bytes -= _bytes(task.entries)
        elif self.ready and self._max_records == 1:
            entry = self.ready.popleft()
            task = Task([entry], [entry[0]])
            self.waiting_bytes -= entry[2]
        elif self.ready:
            if not self._is_batch_due(now):
                return None
            task = self._take_batch()
        elif self.alone is not None and not self.running:
            task = self.alone
            self.waiting_bytes -= _bytes(task.entries)
        else:
            return None

        self.running.add(task)
        return task

    def started(self) -> list[M]:
        """Return the messages that are running or await a retry. Any thread can call this method."""
        tasks = [*self.running.copy(), *(task for _, _, task in self.retries.copy())]
        return [message for task in tasks for message in task.messages]

    def rest(self, now: float) -> float | None:
        """Return the seconds until a retry or a partial batch is due, or `None` if neither is pending."""
        due_times = []
        if self.retries and self.alone is None:
            due_times.append(self.retries[0][0])
        if self._batch_deadline is not None:
            # `max_wait` may be longer than a lock's timeout can be.
            due_times.append(min(self._batch_deadline, now + MAX_BACKOFF))
        return max(min(due_times) - now, 0.0) if due_times else None

    def end(self, task: Task[M]) -> None:
        """Remove a running task whose messages are finished."""
        self.running.discard(task)
        if task is self.alone:
            self.alone = None
        self.size -= len(task.entries)

        previous_key = None
        for _, key, _ in task.entries:
            if key is not None and key != previous_key:
                self._release(key)
            previous_key = key

    def again(self, task: Task[M], now: float) -> None:
        """Schedule a retry of a failed task, without its settled and dropped messages."""
        self.running.discard(task)
        if task is self.alone:
            self.alone = None

        if task.settled or task.dropped:
            # A queue can deliver a message again while its earlier delivery is unfinished, and the two are equal.
            settled_ids = {id(message) for message in task.settled}
            self._remove(task, lambda message: id(message) in settled_ids or message in task.dropped)
        task.settled = ()
        task.dropped = frozenset()
        task.is_overdue = False
        if not task.entries:
            return

        if task.must_split:
            for part in self._split(task.entries):
                self._retry_at(part, now)
        else:
            backoff = min(self._backoff * 2.0 ** min(task.failures, MAX_DOUBLINGS), MAX_BACKOFF)
            task.failures += 1
            self._retry_at(task, now + backoff)

    def drop(self, which: Callable[[M], bool]) -> list[Task[M]]:
        """Drop the matching messages. Return the running tasks that this affects, which finish their attempt."""
        for key, blocked in self._blocked.items():
            self._blocked[key] = deque(entry for entry in blocked if not self._discard_if(entry, which))

        ready = self.ready
        self.ready = deque()
        for entry in ready:
            if not self._discard_if(entry, which):
                self.ready.append(entry)
            elif entry[1] is not None:
                self._release(entry[1])
        if not self.ready:
            self._batch_deadline = None

        for _, _, task in self.retries:
            removed = self._remove(task, which)
            self.failed -= len(removed)
            self.waiting_bytes -= _bytes(removed)
        self.retries = [retry for retry in self.retries if retry[2].entries]
        heapq.heapify(self.retries)

        affected = []
        for task in self.running:
            if dropped := frozenset(filter(which, task.messages)) - task.dropped:
                task.dropped |= dropped
                affected.append(task)
        return affected

    def reclaim(self, task: Task[M], message: M) -> bool:
        """Undo the drop of a running or finished task's message. Return `False` if its attempt has failed."""
        if message not in task.dropped:
            return False
        task.dropped -= {message}
        task.is_reclaimed = True
        return True

    def _is_batch_due(self, now: float) -> bool:
        """Return whether the ready messages should start as a batch. If not, begin the wait for more."""
        can_grow = not self.is_flushing and self.alone is None and self.waiting_bytes < MAX_BYTES
        if not can_grow or self._is_batch_full():
            return True

        if self._batch_deadline is None:
            self._batch_deadline = now + self._max_wait
        return now >= self._batch_deadline

    def _is_batch_full(self) -> bool:
        count = len(self.ready)
        if count < self._max_records <= self.size and self._blocked:
            count += sum(len(self._blocked[key]) for _, key, _ in self.ready if key is not None)
        return count >= self._max_records

    def _take_batch(self) -> Task[M]:
        """Take the ready messages in order, each followed by the later messages of its key."""
        entries: list[Entry[M]] = []
        size = 0
        blocked = None
        while (source := blocked or self.ready) and len(entries) < self._max_records and size < MAX_BYTES:
            entry = source.popleft()
            entries.append(entry)
            size += entry[2]
            blocked = self._blocked.get(entry[1])

        self.waiting_bytes -= size
        self._batch_deadline = None
        return _task_of(entries)

    def _split(self, entries: list[Entry[M]]) -> list[Task[M]]:
        """Split a batch between two keys. If it has only one key, keep its first half and block the rest again."""
        keys = [key for _, key, _ in entries]
        cuts = [index for index in range(1, len(keys)) if keys[index] is None or keys[index] != keys[index - 1]]
        middle = (len(entries) + 1) // 2
        if cuts:
            cut = min(cuts, key=lambda index: abs(index - middle))
            parts = [_task_of(entries[:cut]), _task_of(entries[cut:])]
        else:
            parts = [_task_of(entries[:middle])]
            if later := entries[middle:]:
                self._blocked[keys[0]].extendleft(reversed(later))
                self.waiting_bytes += _bytes(later)

        for part in parts:
            part.is_part = True
        return parts

    def _retry_at(self, task: Task[M], due: float) -> None:
        self.failed += len(task.entries)
        self.waiting_bytes += _bytes(task.entries)
        self._retry_count += 1
        heapq.heappush(self.retries, (due, self._retry_count, task))

    def _release(self, key: Hashable) -> None:
        """Make the next message of a key ready."""
        if blocked := self._blocked[key]:
            self.ready.append(blocked.popleft())
        else:
            del self._blocked[key]

    def _remove(self, task: Task[M], which: Callable[[M], bool]) -> list[Entry[M]]:
        """Remove the matching messages from a task that is not running, and return them."""
        kept: list[Entry[M]] = []
        removed: list[Entry[M]] = []
        for entry in task.entries:
            (removed if which(entry[0]) else kept).append(entry)
        if not removed:
            return removed

        task.entries = kept
        task.messages = [message for message, _, _ in kept]
        self.size -= len(removed)

        kept_keys = {key for _, key, _ in kept}
        for key in dict.fromkeys(key for _, key, _ in removed):
            if key is not None and key not in kept_keys:
                self._release(key)
        return removed

    def _discard_if(self, entry: Entry[M], which: Callable[[M], bool]) -> bool:
        """Return whether a waiting message matches, in which case it stops counting as unfinished."""
        if not which(entry[0]):
            return False
        self.size -= 1
        self.waiting_bytes -= entry[2]
        return True


def _task_of(entries: list[Entry[M]]) -> Task[M]:
    return Task(entries, [message for message, _, _ in entries])


def _bytes(entries: list[Entry[M]]) -> int:
    return sum(size for _, _, size in entries)
