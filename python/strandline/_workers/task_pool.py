"""The worker pool of the asyncio API, which calls handlers in tasks."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

from strandline._base.clock import monotonic
from strandline._workers.control import CURRENT, TICK
from strandline._workers.handlers import await_for, traced
from strandline._workers.pool import CURRENT_MESSAGES, SUCCEEDED, Pool

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._strandline import HandlerMeter, Message
    from strandline._workers.control import Control
    from strandline._workers.pool import Attempt, Outcomes
    from strandline._workers.rules import Rules
    from strandline._workers.schedule import Task

# How long a task whose handler never suspends may block the event loop before yielding, in seconds.
TIME_SLICE = 0.02


class _AsyncCondition:
    """A minimal condition variable for tasks in one event loop."""

    def __init__(self) -> None:
        self._waiters: deque[asyncio.Future[None]] = deque()

    async def wait(self, seconds: float | None = None) -> None:
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[None] = loop.create_future()
        self._waiters.append(waiter)
        timer = None if seconds is None else loop.call_later(seconds, self._expire, waiter)
        try:
            await waiter
        finally:
            if timer is not None:
                timer.cancel()

    def notify(self) -> None:
        while self._waiters:
            if self._wake(self._waiters.popleft()):
                return

    def notify_all(self) -> None:
        while self._waiters:
            self._wake(self._waiters.popleft())

    def _expire(self, waiter: asyncio.Future[None]) -> None:
        if self._wake(waiter):
            self._waiters.remove(waiter)

    @staticmethod
    def _wake(waiter: asyncio.Future[None]) -> bool:
        if waiter.done():
            return False
        waiter.set_result(None)
        return True


class TaskPool[M: Message](Pool[M]):
    """A pool of tasks in the running event loop."""

    is_async = True

    def __init__(self, rules: Rules, ahead: int, outcomes: Outcomes[M], control: Control, meter: HandlerMeter) -> None:
        """Create a pool in which `ahead` messages may wait for a worker."""
        super().__init__(rules, ahead, outcomes, control, meter)
        self._lock = nullcontext()
        self._worker_wakeup = _AsyncCondition()
        self._loop_wakeup = _AsyncCondition()
        self._awaited_condition: Callable[[], object] | None = None
        self._worker_tasks: list[asyncio.Task[None]] = []
        self._is_closed = False

    def start(self) -> None:
        """Start the tasks."""
        for _ in range(self.rules.workers):
            self._worker_tasks.append(asyncio.create_task(self._run_worker()))
            self._worker_tasks[-1].add_done_callback(self._on_worker_exit)

    def _wake(self, count: int) -> None:
        for _ in range(min(count, self.rules.workers)):
            self._worker_wakeup.notify()

    async def wait(self, condition: Callable[[], object], seconds: float = TICK) -> bool:
        """Wait until the condition holds, or until the timeout."""
        if not condition():
            self._awaited_condition = condition
            await self._loop_wakeup.wait(seconds)
            self._awaited_condition = None
        return bool(condition())

    def is_idle(self) -> bool:
        """Return whether the pool is finished, allowing for cancelled handlers that are still cleaning up."""
        if self._is_closed:
            return all(task.done() for task in self._worker_tasks) or self.control.is_abandoned
        return super().is_idle()

    def close(self) -> None:
        """Cancel the tasks."""
        self.control.stop()
        if not self._is_closed:
            for task in self._worker_tasks:
                task.cancel()
            self._is_closed = True

    def _on_worker_exit(self, worker: asyncio.Task[None]) -> None:
        # This also runs for a task that was cancelled before it started. An interrupt in the task's last step has
        # already propagated out of the event loop, so its exception is only retrieved here.
        if not worker.cancelled():
            worker.exception()
        self.control.stop()
        self._loop_wakeup.notify()

    async def _run_worker(self) -> None:
        """Run one asyncio worker: take tasks from the schedule and call the handler, until the pool stops."""
        task = None
        try:
            CURRENT.set(self.control)
            handler = traced(self.rules.handler, self.outcomes.client_identity, is_async=True)

            schedule = self.schedule
            last_yield = monotonic()
            while not self.control.is_stopping:
                now = monotonic()
                if now - last_yield > TIME_SLICE:
                    # The loop must poll and commit, even if no handler ever suspends.
                    self._wake_loop()
                    await asyncio.sleep(0)
                    last_yield = monotonic()
                    continue

                task = self._start_next_task(now)
                # Both the end of an attempt and the start of one can make room.
                self._wake_loop()
                if task is None:
                    await self._worker_wakeup.wait(self._idle_timeout(now))
                    last_yield = monotonic()
                    continue
                if self._is_batched and schedule.has_new_messages:
                    # The end of a batch can unblock more messages than this worker has taken.
                    self._worker_wakeup.notify()

                attempt = await self._run_attempt(task, handler)
                if self._end_attempt(task, attempt):
                    self._worker_wakeup.notify_all()
        except BaseException as error:  # the caller raises it
            # Cancellation is not an error if closing the pool caused it.
            self.control.stop(None if self._is_closed and isinstance(error, asyncio.CancelledError) else error)
            if isinstance(error, KeyboardInterrupt | asyncio.CancelledError):
                self.close()
            if task is not None:
                self.schedule.running.discard(task)

    def _wake_loop(self) -> None:
        """Wake the loop if the condition that it awaits holds."""
        if self._awaited_condition is not None and self._awaited_condition():
            self._awaited_condition = None
            self._loop_wakeup.notify()

    async def _run_attempt(self, task: Task[M], handler: Callable[[Any], object]) -> Attempt:
        """Call the handler once."""
        messages = task.messages
        CURRENT_MESSAGES.set(messages)
        if task is self.schedule.isolated_task:
            await self.outcomes.isolate()

        call = self._meter.begin(messages)
        try:
            # The handler gets a copy of the list, which it may change.
            await await_for(handler(messages[:] if self._is_batched else messages[0]))
        except BaseException as error:  # it may belong to the message
            self._meter.end(call, has_failed=True)
            if isinstance(error, asyncio.CancelledError):
                await self._after_cancellation()
            if self._is_closed or isinstance(error, GeneratorExit):
                # Treat the handler as cancelled, regardless of what it raised.
                raise asyncio.CancelledError from error
            return await self._after_failure(task, error)

        self._meter.end(call, has_failed=False)
        await self._finish_messages(messages, task)
        return SUCCEEDED

    async def _after_cancellation(self) -> None:
        """Yield so that the loop can close the pool if it was cancelled too, as happens when `asyncio.run` ends."""
        for _ in range(3):
            if not self._is_closed:
                await asyncio.sleep(0)
        if not self._is_closed and (uncancel := getattr(asyncio.current_task(), "uncancel", None)):
            uncancel()
