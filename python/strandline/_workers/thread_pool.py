"""The worker pool of the blocking API, which calls handlers in threads."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from strandline._base.clock import monotonic
from strandline._workers.control import CURRENT, TICK, complete
from strandline._workers.handlers import traced, wait_for
from strandline._workers.pool import CURRENT_MESSAGES, INTERRUPTED, SUCCEEDED, Pool

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._strandline import HandlerMeter, Message
    from strandline._workers.control import Control
    from strandline._workers.pool import Attempt, Outcomes
    from strandline._workers.rules import Rules
    from strandline._workers.schedule import Task


class ThreadPool[M: Message](Pool[M]):
    """A pool of threads."""

    is_async = False

    def __init__(self, rules: Rules, ahead: int, outcomes: Outcomes[M], control: Control, meter: HandlerMeter) -> None:
        """Create a pool in which `ahead` messages may wait for a worker."""
        super().__init__(rules, ahead, outcomes, control, meter)
        self._lock = lock = threading.Lock()
        self._worker_wakeup = threading.Condition(lock)
        self._loop_wakeup = threading.Condition(lock)
        # The condition that the loop is waiting for. Workers wake the loop only when it holds.
        self._awaited_condition: Callable[[], object] | None = None

    def start(self) -> None:
        """Start the threads."""
        for number in range(self.rules.workers):
            threading.Thread(target=self._run_worker, name=f"strandline-worker-{number}", daemon=True).start()

    def _wake(self, count: int) -> None:
        self._worker_wakeup.notify(count)

    async def wait(self, condition: Callable[[], object], seconds: float = TICK) -> bool:
        """Block until the condition holds, or until the timeout."""
        with self._lock:
            self._awaited_condition = condition
            holds = self._loop_wakeup.wait_for(condition, seconds)
            self._awaited_condition = None
            return bool(holds)

    def close(self) -> None:
        """Stop the threads after their current attempt."""
        self.control.stop()
        with self._lock:
            self._worker_wakeup.notify_all()

    def _run_worker(self) -> None:
        """Run one worker thread: take tasks from the schedule and call the handler, until the pool stops.

        `complete` runs a coroutine synchronously, so that threads can share code with the asyncio pool.
        """
        CURRENT.set(self.control)
        handler = traced(self.rules.handler, self.outcomes.client_identity, is_async=False)
        outcomes = self.outcomes

        task: Task[M] | None = None
        attempt = INTERRUPTED
        while (task := self._end_attempt_and_start_next(task, attempt)) is not None:
            messages = task.messages
            CURRENT_MESSAGES.set(messages)
            try:
                if task is self.schedule.isolated_task:
                    complete(outcomes.isolate())

                call = self._meter.begin(messages)
                try:
                    # The handler gets a copy of the list, which it may change.
                    if (result := handler(messages[:] if self._is_batched else messages[0])) is not None:
                        wait_for(result)
                except BaseException as error:  # it may belong to the message
                    self._meter.end(call, has_failed=True)
                    attempt = complete(self._after_failure(task, error))
                    continue

                self._meter.end(call, has_failed=False)
                for message in outcomes.finish(messages):
                    complete(outcomes.give_up(message, None, task.history.used_attempts + 1))
                attempt = SUCCEEDED
            except BaseException as error:  # the caller raises it
                self.control.stop(error)
                attempt = INTERRUPTED

    def _end_attempt_and_start_next(self, ended: Task[M] | None, attempt: Attempt) -> Task[M] | None:
        """Record the result of the previous attempt, and return the next task, or `None` if the pool is stopping."""
        schedule = self.schedule
        with self._lock:
            if ended is not None and self._end_attempt(ended, attempt):
                self._worker_wakeup.notify_all()

            while True:
                is_stopping = self.control.is_stopping
                now = monotonic()
                task = None if is_stopping else self._start_next_task(now)
                # Both the end of an attempt and the start of one can make room.
                if self._awaited_condition is not None and self._awaited_condition():
                    self._loop_wakeup.notify()
                if task is not None or is_stopping:
                    break
                self._worker_wakeup.wait(self._idle_timeout(now))

            if self._is_batched and schedule.has_new_messages:
                # The end of a batch can unblock more messages than this worker has taken.
                self._wake(1)
            return task
