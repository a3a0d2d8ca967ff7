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


def actor() -> object:
    """Return the current task, or else the current thread."""
    return (asyncio._get_running_loop() and asyncio.current_task()) or threading.get_ident()


class Work:
    """Tracks the records being processed. The first byte of a shared file tells the test whether there are any."""

    def __init__(self, descriptor: int) -> None:
        """Report the state to this file descriptor."""
        self._descriptor = descriptor
        self._lock = threading.RLock()
        self._has_begun = False
        # For each actor, the total number of polls and the current streak of empty polls.
        self.rounds: dict[object, tuple[int, int]] = {}
        # Busy actors, keyed by the consumer whose last poll returned records or, for a running handler, by itself.
        self._busy: dict[object, object] = {}
        self._depths: Counter[object] = Counter()

    def has_record(self, who: object) -> bool:
        """Return whether an actor is processing a record."""
        return self.rounds[who][1] == 0 if who in self.rounds else self._has_begun

    def polls(self, consumer: object) -> None:
        """Record the start of a poll, which ends the work on this consumer's and this actor's previous records."""
        who = actor()
        self.rounds.setdefault(who, (0, 1))
        self.ends(who, id(consumer))

    def polled(self, consumer: object, has_records: bool) -> None:
        """Record the result of a poll."""
        who = actor()
        count, empty = self.rounds.get(who, (0, 0))
        self.rounds[who] = (count + 1, 0 if has_records else empty + 1)
        if has_records:
            self._has_begun = True
            self._begins(id(consumer), who)

    def enters(self) -> None:
        """Record a call to a traced function.

        A task counts as active until it is done, because each `await` looks like a return from its functions.
        """
        who = actor()
        is_task = isinstance(who, asyncio.Future)
        self._depths[who] += 1
        if self._depths[who] == 1 and self._has_begun and who not in self.rounds:
            self._begins(who, who)
        if is_task and self._depths[who] == 1:
            who.add_done_callback(self._forget)  # type: ignore[attr-defined]

    def leaves(self) -> None:
        """Record a return from a traced function."""
        if isinstance(who := actor(), int):
            self._depths[who] -= 1
            if not self._depths[who] and who in self._busy:
                self.ends(who)

    def ends(self, who: object, consumer: int | None = None) -> None:
        """Mark an actor, and optionally a consumer, as no longer processing a record."""
        with self._lock:
            self._busy = {key: other for key, other in self._busy.items() if other != who and key != consumer}
            os.pwrite(self._descriptor, b"1" if self._busy else b"0", 0)

    def _begins(self, key: object, who: object) -> None:
        with self._lock:
            self._busy[key] = who
            os.pwrite(self._descriptor, b"1", 0)

    def _forget(self, task: object) -> None:
        del self._depths[task]
        self.ends(task)
