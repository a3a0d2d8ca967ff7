"""Worker pools that process messages concurrently, using threads or asyncio tasks.

A loop adds messages while the pool has capacity. A worker calls the handler with one message or a batch, and
reports the result to an `Outcomes`. The first error that is not specific to a message stops the pool before any other
attempt starts.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections import deque
from contextlib import nullcontext
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Protocol, TypeVar

from strandline._base.clock import monotonic
from strandline._workers.control import CURRENT, TICK, complete
from strandline._workers.handlers import WrongHandler, await_for, check, traced, wait_for
from strandline._workers.reporting import FailureLog, batch_location
from strandline._workers.schedule import MAX_BYTES, M, Schedule

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Sequence
    from contextlib import AbstractContextManager

    from strandline._strandline import HandlerMeter, Message
    from strandline._workers.control import Control
    from strandline._workers.schedule import Task

LOG = logging.getLogger("strandline")
# Maximum number of failed messages or batches awaiting a retry, per worker.
MAX_RETRYING_PER_WORKER = 10
# How long a task whose handler never suspends may block the event loop before yielding, in seconds.
TIME_SLICE = 0.02

# The messages that the current handler is processing.
CURRENT_MESSAGES: ContextVar[Sequence[Message]] = ContextVar("strandline_messages", default=())


class Rules(NamedTuple):
    """The settings of a worker pool."""

    handler: Callable[[Any], object]
    workers: int
    retries: int
    backoff: float
    # `None` if the handler takes one message instead of a list.
    max_records: int | None = None
    max_wait: float = 0.0

    @property
    def batch_size(self) -> int:
        """The maximum number of messages in one handler call."""
        return self.max_records or 1

    def check(self, *, is_async: bool) -> None:
        """Raise a `ValueError` if a number is out of range, and a `TypeError` for a handler of the wrong kind."""
        minimums = {"workers": 1, "retries": 0, "backoff": 0}
        if self.max_records is not None:
            minimums.update(max_records=1, max_wait=0)

        for name, minimum in minimums.items():
            value = getattr(self, name)
            if not value >= minimum:
                error_message = f"{name} is {value}: it must be at least {minimum}"
                raise ValueError(error_message)

        check(self.handler, is_async=is_async, is_batched=self.max_records is not None)


T = TypeVar("T", contravariant=True)


class Outcomes(Protocol[T]):
    """Callbacks for the result of a handler. In threaded mode, the coroutines block instead of suspending."""

    #: The `_identity()` of the consumer or queue, which spans name.
    client_identity: object

    def is_decided(self, message: T) -> bool:
        """Return whether the handler has already acknowledged the message, in which case it is not retried."""

    def counts_as(self, message: T, *, is_done: bool) -> bool | None:
        """Classify a message after its final attempt: `True` for done, `False` for failed, `None` for neither."""

    async def is_committed(self, messages: Sequence[T]) -> bool:
        """Return whether the handler's own transaction has committed its messages, which makes them done."""

    def finish(self, message: T) -> bool:
        """Handle a message whose handler returned. Return `False` if `give_up` must be called for it anyway."""

    async def give_up(self, message: T, error: Exception | None, tries: int) -> None:
        """Handle a message whose final attempt failed."""

    def crashed(self, message: T) -> None:
        """Handle a message whose handler terminated the loop, for example with `sys.exit`."""

    async def isolate(self) -> None:
        """Prepare to run a message in isolation, because it may crash the process."""


class Pool(Generic[M]):
    """State shared by both pool types. It is protected by a lock (threads) or by the event loop (tasks)."""

    is_async: bool
    _lock: AbstractContextManager[object]

    def __init__(self, rules: Rules, ahead: int, outcomes: Outcomes[M], control: Control, meter: HandlerMeter) -> None:
        """Create a pool in which `ahead` messages may wait for a worker."""
        self.rules = rules
        self.outcomes = outcomes
        self.control = control
        self._meter = meter
        self.schedule: Schedule[M] = Schedule(rules.backoff, rules.batch_size, rules.max_wait)
        self._is_batched = rules.max_records is not None
        self._failures = FailureLog(rules.retries + 1)

        self.done = 0
        self.failed = 0
        # Called with the `done` and `failed` counts after each message or batch.
        self.report: Callable[[int, int], object] | None = None

        self._capacity = rules.workers * rules.batch_size + ahead
        self._max_retrying = MAX_RETRYING_PER_WORKER * rules.workers
        # Low watermark. After waiting, the loop can add several messages at once, which amortizes the cost of the wait.
        self._low_watermark = self._capacity - ahead // 4

    def start(self) -> None:
        """Start the workers."""
        raise NotImplementedError

    def _wake(self, count: int) -> None:
        """Wake up to `count` idle workers. The caller holds the lock."""
        raise NotImplementedError

    def add(
        self, messages: Sequence[M], ordering_key: Callable[[M], Hashable] | None = None, *, alone: bool = False
    ) -> None:
        """Add messages. Only a single message can run `alone`."""
        schedule = self.schedule
        with self._lock:
            schedule.is_flushing = False
            for message in messages:
                key = None if ordering_key is None else ordering_key(message)
                schedule.add(message, key, message._size, alone=alone)
            self._wake(len(messages))

    def flush(self) -> None:
        """Start partial batches without waiting, until more messages are added."""
        with self._lock:
            self.schedule.is_flushing = True
            if self.schedule.ready:
                self._wake(1)

    def drop(self, which: Callable[[M], bool]) -> list[Task[M]]:
        """Drop the matching messages. Return the running tasks that this affects, which finish their attempt."""
        with self._lock:
            running = self.schedule.drop(which)
            # A dropped message may have blocked a message of another partition.
            self._wake(len(self.schedule.ready))
            return running

    def reclaim(self, task: Task[M], message: M) -> bool:
        """Let a task's attempt count for a message that was dropped. Return `False` if that attempt has failed."""
        with self._lock:
            is_reclaimed = self.schedule.reclaim(task, message)
            if is_reclaimed and task not in self.schedule.running:
                self.outcomes.finish(message)
            return is_reclaimed

    def count_failed(self) -> None:
        """Count a message that failed without any attempt."""
        with self._lock:
            self.failed += 1
            self._report()

    async def wait(self, condition: Callable[[], object]) -> bool:
        """Wait until the condition holds, for at most one `TICK`. Return whether it holds."""
        raise NotImplementedError

    def close(self) -> None:
        """Stop the workers without waiting. Tasks are cancelled, and threads exit after their current attempt."""
        raise NotImplementedError

    async def result(self, returned: Any) -> Any:
        """Resolve the result of a client call: await it in asyncio mode, or return it unchanged in threaded mode."""
        return await returned if self.is_async else returned

    def is_full(self) -> bool:
        """Return whether the loop must wait before it adds messages."""
        return self._has_reached(self._capacity)

    def has_room(self) -> bool:
        """Return whether a loop that was waiting for capacity can resume."""
        return not self._has_reached(self._low_watermark) or self.control.is_stopping

    def is_idle(self) -> bool:
        """Return whether the pool is finished: no messages remain, or it is stopping and no attempt is running."""
        control = self.control
        schedule = self.schedule
        return not schedule.size or (control.is_stopping and not schedule.running) or control.is_abandoned

    def _has_reached(self, messages: int) -> bool:
        """Return whether this many messages are pending, or another limit keeps the pool from accepting more."""
        schedule = self.schedule
        return (
            schedule.size - schedule.failed >= messages
            or schedule.waiting_bytes >= MAX_BYTES
            or len(schedule.retries) >= self._max_retrying
            or schedule.alone is not None
        )

    async def _after_failure(self, task: Task[M], error: BaseException) -> bool | None:
        """Handle a handler's exception.

        Return `None` to retry or split the task, `False` if its message failed, or `True` if it is done.
        """
        error = self._attempt_error(task, error)
        messages = task.messages
        location = batch_location(messages)
        if await self.outcomes.is_committed(messages):
            text = "%s was committed by its handler's transaction, and the handler then raised: %r"
            LOG.warning(text, location, error, exc_info=error)
            await self._finish(messages, task)
            return True

        acknowledged = [message for message in messages if self.outcomes.is_decided(message)]
        if len(acknowledged) == len(messages):
            LOG.warning("%s was acknowledged by its handler, which then raised: %r", location, error, exc_info=error)
            if self._is_batched:
                await self._finish(messages, task)
                return True
        else:
            await self._finish(acknowledged, task)
            task.settled = acknowledged
            if self._plan_retry(task, error):
                return None

        await self.outcomes.give_up(messages[0], error, task.failures + 1)
        return False

    def _attempt_error(self, task: Task[M], error: BaseException) -> Exception:
        """Return the exception with which an attempt failed. Raise any that must stop the pool instead."""
        if isinstance(error, asyncio.CancelledError):
            failure = RuntimeError(f"the handler raised {error!r}")
            failure.__cause__ = error
            return failure
        if isinstance(error, WrongHandler):
            raise error.error
        if isinstance(error, Exception):
            return error

        if not isinstance(error, KeyboardInterrupt):
            for message in task.messages:
                self.outcomes.crashed(message)
        raise error

    def _plan_retry(self, task: Task[M], error: Exception) -> bool:
        """Log a failed attempt, and return whether there is another. Only a message that fails alone is given up."""
        is_batch = len(task.messages) > 1
        has_retries = task.failures < self.rules.retries
        if is_batch and task.is_part:
            self._failures.log_part(task.messages, error)
        else:
            self._failures.log(task.messages, task.failures + 1, error)
        task.must_split = is_batch and (task.is_part or not has_retries)

        # The fate of a message whose partition was released is up to its next owner.
        is_released = task.is_overdue and bool(task.dropped)
        return is_batch or has_retries or is_released

    async def _finish(self, messages: Sequence[M], task: Task[M]) -> None:
        for message in messages:
            if not self.outcomes.finish(message):
                await self.outcomes.give_up(message, None, task.failures + 1)

    def _end(self, task: Task[M], is_done: bool | None) -> None:
        """Record the result of an attempt: done (`True`), failed permanently (`False`) or to be retried (`None`)."""
        if is_done is None:
            self._count(task.settled, is_done=True)
            self.schedule.again(task, monotonic())
            return

        if task.is_reclaimed:
            # The worker may have reported these messages just before they were reclaimed.
            for message in task.messages:
                self.outcomes.finish(message)
        self.schedule.end(task)
        self._count(task.messages, is_done=is_done)

    def _count(self, messages: Sequence[M], *, is_done: bool) -> None:
        has_changed = False
        for message in messages:
            if (counted := self.outcomes.counts_as(message, is_done=is_done)) is not None:
                self.done += counted
                self.failed += not counted
                has_changed = True

        if has_changed and self.report is not None:
            self._report()

    def _report(self) -> None:
        if self.report is not None:
            try:
                self.report(self.done, self.failed)
            except BaseException as error:  # the caller raises it
                self.control.stop(error)


class Threads(Pool[M]):
    """A pool of threads."""

    is_async = False

    def __init__(self, rules: Rules, ahead: int, outcomes: Outcomes[M], control: Control, meter: HandlerMeter) -> None:
        """Create a pool in which `ahead` messages may wait for a worker."""
        super().__init__(rules, ahead, outcomes, control, meter)
        self._lock = lock = threading.Lock()
        self._idle = threading.Condition(lock)
        self._loop = threading.Condition(lock)
        # The condition that the loop is waiting for. Workers wake the loop only when it holds.
        self._awaited: Callable[[], object] | None = None

    def start(self) -> None:
        """Start the threads."""
        for number in range(self.rules.workers):
            threading.Thread(target=self._work, name=f"strandline-worker-{number}", daemon=True).start()

    def _wake(self, count: int) -> None:
        self._idle.notify(count)

    async def wait(self, condition: Callable[[], object]) -> bool:
        """Block until the condition holds, for at most one `TICK`."""
        with self._lock:
            self._awaited = condition
            holds = self._loop.wait_for(condition, TICK)
            self._awaited = None
            return bool(holds)

    def close(self) -> None:
        """Stop the threads after their current attempt."""
        self.control.stop()
        with self._lock:
            self._idle.notify_all()

    def _work(self) -> None:
        CURRENT.set(self.control)
        handler = traced(self.rules.handler, self.outcomes.client_identity, is_async=False)
        outcomes = self.outcomes

        task: Task[M] | None = None
        is_done: bool | None = None
        while (task := self._next(task, is_done)) is not None:
            messages = task.messages
            CURRENT_MESSAGES.set(messages)
            try:
                if task is self.schedule.alone:
                    complete(outcomes.isolate())

                call = self._meter.begin(messages)
                try:
                    # The handler gets a copy of the list, which it may change.
                    if (result := handler(messages[:] if self._is_batched else messages[0])) is not None:
                        wait_for(result)
                except BaseException as error:  # it may belong to the message
                    self._meter.end(call, True)
                    is_done = complete(self._after_failure(task, error))
                    continue

                self._meter.end(call, False)
                for message in messages:
                    if not outcomes.finish(message):
                        complete(outcomes.give_up(message, None, task.failures + 1))
                is_done = True
            except BaseException as error:  # the caller raises it
                self.control.stop(error)
                is_done = None

    def _next(self, ended: Task[M] | None, is_done: bool | None) -> Task[M] | None:
        """Record the result of the previous attempt, and return the next task, or `None` if the pool is stopping."""
        schedule = self.schedule
        with self._lock:
            if ended is not None:
                was_alone = ended is schedule.alone
                self._end(ended, is_done)
                if is_done is None or was_alone:
                    # Wake idle workers so that they recompute when the next attempt is due.
                    self._idle.notify_all()

            while True:
                is_stopping = self.control.is_stopping
                now = monotonic()
                task = None if is_stopping else schedule.next(now)
                # Both the end of an attempt and the start of one can make room.
                if self._awaited is not None and self._awaited():
                    self._loop.notify()
                if task is not None or is_stopping:
                    break
                self._idle.wait(schedule.rest(now))

            if self._is_batched and schedule.ready:
                # The end of a batch can unblock more messages than this worker has taken.
                self._wake(1)
            return task


class _AsyncCondition:
    """A minimal condition variable for tasks in one event loop."""

    def __init__(self) -> None:
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def wait(self, seconds: float | None = None) -> None:
        loop = asyncio.get_running_loop()
        waiting: asyncio.Future[None] = loop.create_future()
        self._waiting.append(waiting)
        timer = None if seconds is None else loop.call_later(seconds, self._expire, waiting)
        try:
            await waiting
        finally:
            if timer is not None:
                timer.cancel()

    def notify(self) -> None:
        while self._waiting:
            if self._wake(self._waiting.popleft()):
                return

    def notify_all(self) -> None:
        while self._waiting:
            self._wake(self._waiting.popleft())

    def _expire(self, waiting: asyncio.Future[None]) -> None:
        if self._wake(waiting):
            self._waiting.remove(waiting)

    @staticmethod
    def _wake(waiting: asyncio.Future[None]) -> bool:
        if waiting.done():
            return False
        waiting.set_result(None)
        return True


class Tasks(Pool[M]):
    """A pool of tasks in the running event loop."""

    is_async = True

    def __init__(self, rules: Rules, ahead: int, outcomes: Outcomes[M], control: Control, meter: HandlerMeter) -> None:
        """Create a pool in which `ahead` messages may wait for a worker."""
        super().__init__(rules, ahead, outcomes, control, meter)
        self._lock = nullcontext()
        self._idle = _AsyncCondition()
        self._loop = _AsyncCondition()
        self._awaited: Callable[[], object] | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._is_closed = False

    def start(self) -> None:
        """Start the tasks."""
        for _ in range(self.rules.workers):
            self._tasks.append(asyncio.create_task(self._work()))
            self._tasks[-1].add_done_callback(self._ended)

    def _wake(self, count: int) -> None:
        for _ in range(min(count, self.rules.workers)):
            self._idle.notify()

    async def wait(self, condition: Callable[[], object]) -> bool:
        """Wait until the condition holds, for at most one `TICK`."""
        if not condition():
            self._awaited = condition
            await self._loop.wait(TICK)
            self._awaited = None
        return bool(condition())

    def is_idle(self) -> bool:
        """Return whether the pool is finished, allowing for cancelled handlers that are still cleaning up."""
        if self._is_closed:
            return all(task.done() for task in self._tasks) or self.control.is_abandoned
        return super().is_idle()

    def close(self) -> None:
        """Cancel the tasks."""
        self.control.stop()
        if not self._is_closed:
            for task in self._tasks:
                task.cancel()
            self._is_closed = True

    def _ended(self, worker: asyncio.Task[None]) -> None:
        # This also runs for a task that was cancelled before it started. An interrupt in the task's last step has
        # already propagated out of the event loop, so its exception is only retrieved here.
        if not worker.cancelled():
            worker.exception()
        self.control.stop()
        self._loop.notify()

    async def _work(self) -> None:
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

                task = schedule.next(now)
                # Both the end of an attempt and the start of one can make room.
                self._wake_loop()
                if task is None:
                    await self._idle.wait(schedule.rest(now))
                    last_yield = monotonic()
                    continue
                if self._is_batched and schedule.ready:
                    # The end of a batch can unblock more messages than this worker has taken.
                    self._idle.notify()

                was_alone = task is schedule.alone
                is_done = await self._try(task, handler)
                self._end(task, is_done)
                if is_done is None or was_alone:
                    self._idle.notify_all()
        except BaseException as error:  # the caller raises it
            self.control.stop(None if self._is_closed and isinstance(error, asyncio.CancelledError) else error)
            if isinstance(error, KeyboardInterrupt | asyncio.CancelledError):
                self.close()
            if task is not None:
                self.schedule.running.discard(task)

    def _wake_loop(self) -> None:
        """Wake the loop if the condition that it awaits holds."""
        if self._awaited is not None and self._awaited():
            self._awaited = None
            self._loop.notify()

    async def _try(self, task: Task[M], handler: Callable[[Any], object]) -> bool | None:
        messages = task.messages
        CURRENT_MESSAGES.set(messages)
        if task is self.schedule.alone:
            await self.outcomes.isolate()

        call = self._meter.begin(messages)
        try:
            await await_for(handler(messages[:] if self._is_batched else messages[0]))
        except BaseException as error:  # it may belong to the message
            self._meter.end(call, True)
            if isinstance(error, asyncio.CancelledError):
                await self._after_cancellation()
            if self._is_closed or isinstance(error, GeneratorExit):
                # Treat the handler as cancelled, regardless of what it raised.
                raise asyncio.CancelledError from error
            return await self._after_failure(task, error)

        self._meter.end(call, False)
        for message in messages:
            if not self.outcomes.finish(message):
                await self.outcomes.give_up(message, None, task.failures + 1)
        return True

    async def _after_cancellation(self) -> None:
        """Yield so that the loop can close the pool if it was cancelled too, as happens when `asyncio.run` ends."""
        for _ in range(3):
            if not self._is_closed:
                await asyncio.sleep(0)
        if not self._is_closed and (uncancel := getattr(asyncio.current_task(), "uncancel", None)):
            uncancel()
