"""Tracks the messages whose handlers outlast the revocation of their partition. A state machine without I/O.

A member that waited for such a handler would be removed from its group. It releases the partition instead, and lets the
handler run. If the partition comes back, the handler's result counts for the redelivered message.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._workers.schedule import Ownership

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._strandline import Message
    from strandline._workers.schedule import OrderingKey, Task


class Overdue:
    """The overdue messages that have not been redelivered. One thread changes it, and any thread may read `tasks`."""

    def __init__(self) -> None:
        """Start without any messages."""
        self.tasks: dict[Message, Task[Message]] = {}
        # The ordering keys for which only overdue messages have been redelivered so far.
        self._claimable_keys: set[OrderingKey] = set()

    def add(self, task: Task[Message]) -> None:
        """Track the dropped messages of a task."""
        task.ownership = Ownership.OVERDUE
        dropped = task.dropped
        for message, key in zip(task.messages, task.keys, strict=True):
            if message in dropped:
                self.tasks[message] = task
                self._claimable_keys.add(key)

    def claim(self, message: Message, ordering_key: OrderingKey) -> Task[Message] | None:
        """Record the arrival of a message, and return the task whose result counts for it, if there is one."""
        task = self.tasks.pop(message, None)
        if task is None:
            # If an earlier message is repeated, the later ones must be too, or the key would end out of order.
            self._claimable_keys.discard(ordering_key)
            return None
        return task if ordering_key is None or ordering_key in self._claimable_keys else None

    def retain(self, which: Callable[[Message, Task[Message]], bool]) -> None:
        """Stop tracking all other messages."""
        self.tasks = {message: task for message, task in self.tasks.items() if which(message, task)}
        self._claimable_keys &= {key for task in set(self.tasks.values()) for key in task.keys}
