"""In the program's process: follows which threads and tasks are working on a record.

A commit does not show that, because a client may commit a record before its work. A thread or task that polls has a
record from the return of a poll to its next poll. One that never polls is a handler, which others give records to.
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
    """The records in work. The first byte of a file shows the test whether there is one."""

    def __init__(self, descriptor: int) -> None:
        """Report to this file."""
        self._descriptor = descriptor
        self._lock = threading.RLock()
        self._has_begun = False
        # The number of polls of each actor, and how many of the last ones were empty.
        self.rounds: dict[object, tuple[int, int]] = {}
        # The actor of each consumer whose last poll has returned records, and each handler that is running.
        self._busy: dict[object, object] = {}
        self._depths: Counter[object] = Counter()

    def has_record(self, who: object) -> bool:
        """Return whether the lines of an actor are part of the work."""
        return self.rounds[who][1] == 0 if who in self.rounds else self._has_begun

    def polls(self, consumer: object) -> None:
        """Note that the work on the last records of this consumer and of this actor has ended."""
        self.rounds.setdefault(who := actor(), (0, 1))
        self.ends(who, id(consumer))

    def polled(self, consumer: object, has_records: bool) -> None:
        """Note the result of a poll."""
        count, empty = self.rounds.get(who := actor(), (0, 0))
        self.rounds[who] = count + 1, 0 if has_records else empty + 1
        if has_records:
            self._has_begun = True
            self._begins(id(consumer), who)

    def enters(self) -> None:
        """Note a call of a traced function. A task that awaits leaves its functions, so it counts until it is done."""
        is_task = isinstance(who := actor(), asyncio.Future)
        self._depths[who] += 1
        if self._depths[who] == 1 and self._has_begun and who not in self.rounds:
            self._begins(who, who)
        if is_task and self._depths[who] == 1:
            who.add_done_callback(self._forget)  # type: ignore[attr-defined]

    def leaves(self) -> None:
        """Note the return of a traced function."""
        if isinstance(who := actor(), int):
            self._depths[who] -= 1
            if not self._depths[who] and who in self._busy:
                self.ends(who)

    def ends(self, who: object, consumer: int | None = None) -> None:
        """Note that an actor has no record, and neither has a consumer."""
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
