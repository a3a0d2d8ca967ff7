"""Decides which messages run next, and when failed ones are retried. A state machine without I/O.

A task is the input of one handler call: a batch, which for `process` contains one message. An ordering key belongs to
at most one task, which contains that key's oldest unfinished messages in order. So each key is processed sequentially,
and different keys concurrently. A failed task keeps its keys until its retries have finished.

```text
add --> incoming --key is free--> next batch --next--> running --end--> finished
           |                          ^                 |   ^
           +--> blocked --------------+  schedule_retry v   | next
                       (the key is released)      awaiting a retry, whole or split in two
```
Messages move as slices of a list. A slice is examined message by message only if another task has one of its keys.
"""

from __future__ import annotations

import heapq
import math
from collections import Counter, deque
from dataclasses import dataclass, replace
from enum import Enum
from itertools import accumulate, compress, islice
from typing import TYPE_CHECKING, NamedTuple

from strandline._strandline import _total_size

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Container, Sequence

    from strandline._strandline import Message

# Messages with the same ordering key run in order. A message whose key is `None` waits for no other message.
type OrderingKey = int | None

# The longest wait that `seconds_until_due` returns, in seconds. `max_wait` may be longer than a lock's timeout can be.
MAX_IDLE_WAIT = 60.0
# The byte budget of one batch, and of the messages that wait for busy workers. The last message may exceed it.
MAX_BYTES = 32 << 20


def no_ordering_keys[M: Message](messages: list[M]) -> list[OrderingKey]:
    """Return the ordering keys of messages that can run in any order."""
    return [None] * len(messages)


class Ownership(Enum):
    """How a rebalance has affected a task's current attempt."""

    OWNED = "owned"
    # A rebalance has stopped waiting for the attempt.
    OVERDUE = "overdue"
    # The attempt was overdue, and a dropped message then came back.
    RECLAIMED = "reclaimed"


class Stage(Enum):
    """Whether the handler has seen a task's messages before."""

    NEW = "new"
    # The task, or the batch that it was split from, has failed.
    RETRIED = "retried"


class FailureHistory(NamedTuple):
    """The failed calls of a task. It is immutable, so that all tasks without a failure share one instance."""

    # The number of attempts that have been used up, and the number of calls that failed because of an outage.
    used_attempts: int = 0
    outage_failures: int = 0
    # When the first and the latest undeclared failure happened.
    first_failed_at: float = math.inf
    last_failed_at: float = math.inf

    def after_failure(self, now: float) -> FailureHistory:
        """Return the history with the time of another undeclared failure."""
        return self._replace(first_failed_at=min(self.first_failed_at, now), last_failed_at=now)

    def after_refund(self) -> FailureHistory:
        """Return the history without the retry that was last used up."""
        # The first failure always counts. Another thread may not have added the refunded one yet.
        return self._replace(used_attempts=max(self.used_attempts - 1, 1))


class Task[M: Message]:
    """Messages that the handler processes in one call. The defaults are class attributes, which keeps a task cheap."""

    stage = Stage.NEW
    history = FailureHistory()

    # The remaining fields describe the current attempt. `Schedule` resets them for each retry.
    started_at = math.inf
    ownership = Ownership.OWNED
    # The messages that the handler acknowledged before it raised, and those that were dropped during the current
    # attempt. Neither are retried.
    acknowledged_messages: Sequence[M] = ()
    dropped: frozenset[M] = frozenset()

    def __init__(self, messages: list[M], keys: list[OrderingKey], size: int) -> None:
        """Create a task with no attempts yet. `keys` has each message's ordering key, and `size` is in bytes."""
        self.messages = messages
        self.keys = keys
        self.size = size


@dataclass(frozen=True)
class Retry[M: Message]:
    """A failed task's next attempt. Retries that are due at the same time run in the order of their `sequence`."""

    due_at: float
    sequence: int
    task: Task[M]

    def __lt__(self, other: Retry[M]) -> bool:
        return (self.due_at, self.sequence) < (other.due_at, other.sequence)


class Schedule[M: Message]:
    """Chooses the next messages to process. Not thread-safe."""

    def __init__(
        self,
        ordering_keys: Callable[[list[M]], list[OrderingKey]] = no_ordering_keys,
        max_records: int = 1,
        max_wait: float = 0.0,
    ) -> None:
        """Create a schedule. `max_wait` is the wait for a full batch, in seconds."""
        self._ordering_keys = ordering_keys
        self._max_records = max_records
        self._max_wait = max_wait

        # The messages from `_incoming_start` onward have not been examined yet.
        self._incoming: list[M] = []
        self._incoming_start = 0
        # The keys of running and failed tasks, and the keys with blocked messages.
        self._busy_keys: set[OrderingKey] = set()
        self._blocked_by_key: dict[OrderingKey, deque[M]] = {}
        # The keys whose blocked messages wait only for a worker.
        self._released_keys: deque[OrderingKey] = deque()
        self._next_batch: Task[M] = Task([], [], 0)

        # A min-heap of pending retries.
        self.retries: list[Retry[M]] = []
        self._retry_count = 0
        self.running: set[Task[M]] = set()
        # The task whose first attempt must run in isolation. Cleared when that attempt ends.
        self.isolated_task: Task[M] | None = None

        # The number of unfinished messages.
        self.size = 0
        # The size of the unfinished messages that are not running.
        self.waiting_bytes = 0

        # When a partial batch starts. The wait begins once an idle worker has asked for the batch.
        self._batch_deadline: float | None = None
        # Set while no more messages are expected, so that a partial batch starts immediately.
        self.is_flushing = False

    @property
    def has_new_messages(self) -> bool:
        """Whether there are messages that have never run, and are not known to be blocked."""
        return bool(self._incoming_start < len(self._incoming) or self._released_keys or self._next_batch.messages)

    @property
    def blocked_key_count(self) -> int:
        """The number of keys that have messages waiting for an earlier one."""
        return len(self._blocked_by_key)

    @property
    def needs_messages(self) -> bool:
        """Whether the next batch cannot be filled without further messages."""
        return not (self._incoming_start < len(self._incoming) or self._released_keys or self._is_batch_full())

    def add(self, messages: list[M]) -> None:
        """Add messages."""
        self.size += len(messages)
        self.waiting_bytes += _total_size(messages)

        del self._incoming[: self._incoming_start]
        self._incoming_start = 0
        self._incoming += messages

    def add_isolated(self, message: M) -> None:
        """Add a message that has no ordering key, and whose first attempt must run in isolation."""
        self.isolated_task = _task_of([message], [None])
        self.size += 1
        self.waiting_bytes += self.isolated_task.size

    def next(self, now: float, *, prefer_new: bool = False) -> Task[M] | None:
        """Return the next task that is ready to run. Retries come first, unless `prefer_new` is set."""
        is_retry_due = bool(self.retries) and self.retries[0].due_at <= now and self.isolated_task is None
        task = None if is_retry_due and not prefer_new else self._take_batch(now)
        if task is None:
            if is_retry_due:
                task = heapq.heappop(self.retries).task
            elif self.isolated_task is not None and not self.running:
                task = self.isolated_task
            else:
                return None

        self.waiting_bytes -= task.size
        task.started_at = now
        self.running.add(task)
        return task

    def promote_newest(self) -> None:
        """Move a batch of the newest incoming messages to the front, if they need not wait for an earlier message."""
        incoming = self._incoming[self._incoming_start :]
        earlier_keys = self._busy_keys | set(self._next_batch.keys)
        movable = []
        for index, key in enumerate(self._ordering_keys(incoming)):
            if key is None or key not in earlier_keys:
                movable.append(index)
            earlier_keys.add(key)

        promoted = set(movable[-self._max_records :])
        order = sorted(range(len(incoming)), key=lambda index: index not in promoted)
        self._incoming = [incoming[index] for index in order]
        self._incoming_start = 0

    def advance_retries(self, tasks: Container[Task[M]], due: float) -> None:
        """Make the pending retries of these tasks due no later than `due`."""
        self.retries = [
            replace(retry, due_at=min(retry.due_at, due)) if retry.task in tasks else retry for retry in self.retries
        ]
        heapq.heapify(self.retries)

    def started_messages(self) -> list[M]:
        """Return the messages that are running or await a retry. Any thread can call this method."""
        tasks = [*self.running.copy(), *(retry.task for retry in self.retries.copy())]
        return [message for task in tasks for message in task.messages]

    def seconds_until_due(self, now: float) -> float | None:
        """Return the seconds until a retry or a partial batch is due, or `None` if neither is pending."""
        due_times = []
        if self.retries and self.isolated_task is None:
            due_times.append(self.retries[0].due_at)
        if self._batch_deadline is not None:
            due_times.append(min(self._batch_deadline, now + MAX_IDLE_WAIT))
        return max(min(due_times) - now, 0.0) if due_times else None

    def end(self, task: Task[M]) -> None:
        """Remove a running task whose messages are finished."""
        self._remove_from_running(task)
        self.size -= len(task.messages)
        self._release_keys(task.keys)

    def schedule_retry(self, task: Task[M], due: float, *, split: bool = False) -> None:
        """Schedule a retry of a failed task or of its two halves, without its acknowledged and dropped messages."""
        self._remove_from_running(task)

        if task.acknowledged_messages or task.dropped:
            # A queue can deliver a message again while its earlier delivery is unfinished, and the two are equal.
            acknowledged_ids = {id(message) for message in task.acknowledged_messages}
            self._remove_messages(task, lambda message: id(message) in acknowledged_ids or message in task.dropped)
        task.acknowledged_messages = ()
        task.dropped = frozenset()
        task.ownership = Ownership.OWNED
        task.stage = Stage.RETRIED
        if not task.messages:
            return

        self.waiting_bytes += task.size
        for retried in self._split(task) if split else [task]:
            # The counter breaks ties in the heap, so that retries with the same due time keep their order.
            self._retry_count += 1
            heapq.heappush(self.retries, Retry(due, self._retry_count, retried))

    def drop(self, should_drop: Callable[[M], bool]) -> list[Task[M]]:
        """Drop the matching messages. Return the running tasks that this affects, which finish their attempt."""
        self._incoming = self._drop_waiting(self._incoming[self._incoming_start :], should_drop)
        self._incoming_start = 0

        for key, blocked in list(self._blocked_by_key.items()):
            self._blocked_by_key[key] = deque(self._drop_waiting(blocked, should_drop))
            if not self._blocked_by_key[key]:
                del self._blocked_by_key[key]
        # A released key waits only for a worker. If it has no blocked messages left, it is free.
        self._busy_keys.difference_update(key for key in self._released_keys if key not in self._blocked_by_key)
        self._released_keys = deque(key for key in self._released_keys if key in self._blocked_by_key)
        # The next batch claims its keys only when it starts, unless they have blocked messages.
        self._busy_keys.difference_update(key for key in self._next_batch.keys if key not in self._blocked_by_key)

        for task in [self._next_batch, *(retry.task for retry in self.retries)]:
            self.waiting_bytes -= self._remove_messages(task, should_drop)
        self.retries = [retry for retry in self.retries if retry.task.messages]
        heapq.heapify(self.retries)
        if not self._next_batch.messages:
            self._batch_deadline = None

        affected = []
        for task in self.running:
            if dropped := frozenset(filter(should_drop, task.messages)) - task.dropped:
                task.dropped |= dropped
                affected.append(task)
        return affected

    def reclaim(self, task: Task[M], message: M) -> bool:
        """Undo the drop of a running or finished task's message. Return `False` if its attempt has failed."""
        if message not in task.dropped:
            return False
        task.dropped -= {message}
        task.ownership = Ownership.RECLAIMED
        return True

    def _remove_from_running(self, task: Task[M]) -> None:
        self.running.discard(task)
        if task is self.isolated_task:
            self.isolated_task = None

    def _take_batch(self, now: float) -> Task[M] | None:
        """Fill the next batch, and return it if it should start."""
        is_full = self._is_batch_full()
        while not is_full and (self._released_keys or self._incoming_start < len(self._incoming)):
            if self._released_keys:
                self._take_released()
            else:
                self._take_incoming()
            is_full = self._is_batch_full()

        batch = self._next_batch
        if not is_full and not (batch.messages and self._is_partial_batch_due(now)):
            return None

        # Block other messages with these ordering keys until the batch ends. `None` means no ordering.
        self._busy_keys.update(batch.keys)
        self._busy_keys.discard(None)
        self._next_batch = Task([], [], 0)
        self._batch_deadline = None
        return batch

    def _is_batch_full(self) -> bool:
        return len(self._next_batch.messages) >= self._max_records or self._next_batch.size >= MAX_BYTES

    def _is_partial_batch_due(self, now: float) -> bool:
        """Return whether a partial batch should start. If not, begin the wait for more messages."""
        if self.is_flushing or self.isolated_task is not None or self.waiting_bytes >= MAX_BYTES:
            return True

        if self._batch_deadline is None:
            self._batch_deadline = now + self._max_wait
        return now >= self._batch_deadline

    def _take_released(self) -> None:
        """Move the blocked messages of the first released key to the next batch, as far as they fit.

        A key is released once its previous task has ended, so that its blocked messages wait only for a worker.
        """
        batch = self._next_batch
        key = self._released_keys.popleft()
        blocked = self._blocked_by_key[key]

        while blocked and not self._is_batch_full():
            messages, size = self._fitting_messages(list(islice(blocked, self._max_records - len(batch.messages))))
            for _ in messages:
                blocked.popleft()
            batch.messages += messages
            batch.keys += [key] * len(messages)
            batch.size += size

        if not blocked:
            del self._blocked_by_key[key]
            self._busy_keys.discard(key)

    def _take_incoming(self) -> None:
        """Move a slice of the incoming messages to the next batch, except for those that must wait for their key."""
        batch = self._next_batch
        start = self._incoming_start
        messages, size = self._fitting_messages(self._incoming[start : start + self._max_records - len(batch.messages)])
        keys = self._ordering_keys(messages)

        # Do not keep finished messages alive until the next `add`.
        self._incoming_start += len(messages)
        if 2 * self._incoming_start >= len(self._incoming):
            del self._incoming[: self._incoming_start]
            self._incoming_start = 0

        if not self._busy_keys or self._busy_keys.isdisjoint(keys):
            batch.messages += messages
            batch.keys += keys
            batch.size += size
            return

        for message, key in zip(messages, keys, strict=True):
            if key not in self._busy_keys:
                batch.messages.append(message)
                batch.keys.append(key)
            elif key in self._blocked_by_key:
                self._blocked_by_key[key].append(message)
            else:
                self._blocked_by_key[key] = deque([message])
        batch.size = _total_size(batch.messages)

    def _fitting_messages(self, messages: list[M]) -> tuple[list[M], int]:
        """Return at least one of the first messages, and their size. Only a single message may fill the byte budget."""
        size = _total_size(messages)
        while self._next_batch.size + size >= MAX_BYTES and len(messages) > 1:
            messages = messages[: len(messages) // 2]
            size = _total_size(messages)
        return messages, size

    def _split(self, task: Task[M]) -> list[Task[M]]:
        """Split a batch between two keys. If it has only one key, keep its first half and block the rest again."""
        keys = task.keys
        middle = (len(keys) + 1) // 2
        # The halves may run concurrently, so messages with the same ordering key must stay in one half.
        shared_keys = set(keys[:middle]).intersection(keys[middle:]) - {None}
        if not shared_keys:
            halves = [slice(middle), slice(middle, None)]
            return [_part_of(task, task.messages[half], keys[half]) for half in halves if keys[half]]

        if keys.count(keys[0]) == len(keys):
            self._blocked_by_key.setdefault(keys[0], deque()).extendleft(reversed(task.messages[middle:]))
            return [_part_of(task, task.messages[:middle], keys[:middle])]

        is_first = _first_half_by_key(keys)
        is_second = [not selected for selected in is_first]
        return [_selection_of(task, is_first), _selection_of(task, is_second)]

    def _release_keys(self, keys: Collection[OrderingKey]) -> None:
        """Free the keys of a task, and make their blocked messages available."""
        self._busy_keys.difference_update(keys)
        if self._blocked_by_key:
            waiting_keys = dict.fromkeys(filter(self._blocked_by_key.__contains__, keys))
            self._busy_keys.update(waiting_keys)
            self._released_keys.extend(waiting_keys)

    def _remove_messages(self, task: Task[M], which: Callable[[M], bool]) -> int:
        """Remove the matching messages from a task that is not running, and return their size in bytes."""
        remainder = _selection_of(task, [not which(message) for message in task.messages])
        removed_size = task.size - remainder.size
        self.size -= len(task.messages) - len(remainder.messages)
        self._release_keys(set(task.keys).difference(remainder.keys))

        task.messages = remainder.messages
        task.keys = remainder.keys
        task.size = remainder.size
        return removed_size

    def _drop_waiting(self, messages: Collection[M], which: Callable[[M], bool]) -> list[M]:
        """Return the waiting messages that do not match. The others stop counting as unfinished."""
        kept = [message for message in messages if not which(message)]
        self.size -= len(messages) - len(kept)
        self.waiting_bytes -= _total_size(list(messages)) - _total_size(kept)
        return kept


def _task_of[M: Message](messages: list[M], keys: list[OrderingKey]) -> Task[M]:
    return Task(messages, keys, _total_size(messages))


def _part_of[M: Message](task: Task[M], messages: list[M], keys: list[OrderingKey]) -> Task[M]:
    """Return a task with some messages of another. A single message gets its own attempts."""
    part = _task_of(messages, keys)
    part.stage = Stage.RETRIED
    used_attempts = task.history.used_attempts if len(messages) > 1 else 0
    part.history = FailureHistory(used_attempts, first_failed_at=task.history.first_failed_at)
    return part


def _selection_of[M: Message](task: Task[M], is_selected: list[bool]) -> Task[M]:
    return _part_of(task, list(compress(task.messages, is_selected)), list(compress(task.keys, is_selected)))


def _first_half_by_key(keys: list[OrderingKey]) -> list[bool]:
    """Select about half of the messages, without separating those of one key. There must be more than one key."""
    groups = [(index,) if key is None else key for index, key in enumerate(keys)]
    group_sizes = Counter(groups)

    # The last group is never selected, so neither half is empty.
    selected_counts = list(accumulate(group_sizes.values()))[:-1]
    distances = [abs(2 * count - len(keys)) for count in selected_counts]
    selected_groups = set(islice(group_sizes, distances.index(min(distances)) + 1))
    return [group in selected_groups for group in groups]
