"""The part of a worker pool that is the same for threads and asyncio tasks.

A loop adds messages while the pool accepts them. A worker calls the handler with one message or a batch, and reports
the result to an `Outcomes`. The first error that is not specific to a message stops the pool before any other attempt
starts.
"""

from __future__ import annotations

import asyncio
import logging
import math
from contextvars import ContextVar
from enum import Enum
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from strandline._base.clock import monotonic
from strandline._workers.control import TICK
from strandline._workers.failures import Failure, FailureClassifier, FailureKind
from strandline._workers.handlers import WrongHandler
from strandline._workers.outage import Action, CallHistory, FailedCall, NextAttempt, PauseChange, decide
from strandline._workers.pause import Pause, outage_retry_delay
from strandline._workers.read_ahead import ReadAhead
from strandline._workers.reporting import FailureLog, batch_location, describe
from strandline._workers.schedule import Ownership, Schedule, Stage
from strandline.errors import ClosedError

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractContextManager

    from strandline._strandline import HandlerMeter, Message
    from strandline._workers.control import Control
    from strandline._workers.rules import Rules
    from strandline._workers.schedule import Task

LOG = logging.getLogger("strandline")

# The messages that the current handler is processing.
CURRENT_MESSAGES: ContextVar[list[Any] | None] = ContextVar("strandline_messages", default=None)

# The numbers of done and failed messages. This is a plain tuple because one may be built per message.
type DoneAndFailedCounts = tuple[int, int]


class Verdict(Enum):
    """What happens to a task after an attempt."""

    DONE = "done"
    GIVEN_UP = "given up"
    RETRY = "retry"


class Attempt(NamedTuple):
    """The result of a handler call."""

    verdict: Verdict
    # Set if the handler raised.
    failure: Failure | None = None
    # The default applies to an interrupted attempt, which uses up no retry.
    action: Action = Action(FailureKind.FATAL, NextAttempt.FREE)


SUCCEEDED = Attempt(Verdict.DONE)
# An attempt that ended because the pool is stopping.
INTERRUPTED = Attempt(Verdict.RETRY)


class Outcomes[T](Protocol):
    """Callbacks for the result of a handler. In threaded mode, the coroutines block instead of suspending."""

    #: The `_identity()` of the consumer or queue, which spans name.
    client_identity: object

    def is_decided(self, message: T) -> bool:
        """Return whether the handler has already acknowledged the message, in which case it is not retried."""

    def is_closing(self) -> bool:
        """Return whether the application is closing the client, along with the producers that handlers use."""

    def count(self, messages: list[T], *, is_done: bool) -> DoneAndFailedCounts:
        """Return how many messages count as done, and how many as failed, after their final attempt."""

    async def is_committed(self, messages: list[T]) -> bool:
        """Return whether the handler's own transaction has committed its messages, which makes them done."""

    def finish(self, messages: list[T]) -> list[T]:
        """Handle messages whose handler returned. Return those for which `give_up` must be called anyway."""

    async def give_up(self, message: T, failure: Failure | None, tries: int) -> None:
        """Handle a message whose final attempt failed, or, without a `failure`, that its handler rejected."""

    def crashed(self, message: T) -> None:
        """Handle a message whose handler terminated the loop, for example with `sys.exit`."""

    async def isolate(self) -> None:
        """Prepare to run a message in isolation, because it may crash the process."""


class Pool[M: Message]:
    """State shared by both pool types. It is protected by a lock (threads) or by the event loop (tasks)."""

    is_async: bool
    _lock: AbstractContextManager[object]

    def __init__(self, rules: Rules, ahead: int, outcomes: Outcomes[M], control: Control, meter: HandlerMeter) -> None:
        """Create a pool in which `ahead` messages may wait for a worker."""
        self.rules = rules
        self.outcomes = outcomes
        self.control = control
        self._meter = meter
        self._is_batched = rules.max_records is not None
        self._classifier = FailureClassifier(rules.reject_on, rules.pause_on)
        self.log = FailureLog(rules.max_retries + 1)

        self.schedule: Schedule[M] = Schedule(rules.ordering_keys, rules.batch_size, rules.max_wait)
        self._history = CallHistory()
        # The tasks whose last failure did not use up a retry. They are retried right after the next success.
        self._awaiting_success: set[Task[M]] = set()
        self._pause: Pause | None = None
        self.read_ahead = ReadAhead(self.schedule, rules, ahead)

        self.done_count = 0
        self.failed_count = 0
        # Called with `done_count` and `failed_count` after each message or batch.
        self.on_progress: Callable[[int, int], object] | None = None

    @property
    def is_paused(self) -> bool:
        """Whether the workers are waiting for a dependency to recover."""
        return self._pause is not None

    def start(self) -> None:
        """Start the workers."""
        raise NotImplementedError

    def _wake(self, count: int) -> None:
        """Wake up to `count` idle workers. The caller holds the lock."""
        raise NotImplementedError

    def add(self, messages: list[M]) -> None:
        """Add messages."""
        with self._lock:
            self.schedule.is_flushing = False
            self.schedule.add(messages)
            self._wake(len(messages))

    def add_isolated(self, message: M) -> None:
        """Add a message whose first attempt must run in isolation."""
        with self._lock:
            self.schedule.add_isolated(message)
            self._wake(1)

    def flush(self) -> None:
        """Record that a bounded run has reached its end, until more messages are added. Partial batches start now."""
        with self._lock:
            self.schedule.is_flushing = True
            if self.schedule.has_new_messages:
                self._wake(1)

    def drop(self, which: Callable[[M], bool]) -> list[Task[M]]:
        """Drop the matching messages. Return the running tasks that this affects, which finish their attempt."""
        with self._lock:
            running = self.schedule.drop(which)
            if not self.schedule.size:
                self._end_pause()

            # A dropped message may have blocked a message of another partition.
            self._wake(self.rules.workers)
            return running

    def reclaim(self, task: Task[M], message: M) -> bool:
        """Let a task's attempt count for a message that was dropped. Return `False` if that attempt has failed."""
        with self._lock:
            is_reclaimed = self.schedule.reclaim(task, message)
            if is_reclaimed and task not in self.schedule.running:
                self.outcomes.finish([message])
            return is_reclaimed

    def count_failed(self) -> None:
        """Count a message that failed without any attempt."""
        with self._lock:
            self.failed_count += 1
            self._report_progress()

    async def wait(self, condition: Callable[[], object], seconds: float = TICK) -> bool:
        """Wait until the condition holds, or until the timeout. Return whether it holds."""
        raise NotImplementedError

    def close(self) -> None:
        """Stop the workers without waiting. Tasks are cancelled, and threads exit after their current attempt."""
        raise NotImplementedError

    async def result(self, returned: Any) -> Any:
        """Resolve the result of a client call: await it in asyncio mode, or return it unchanged in threaded mode."""
        return await returned if self.is_async else returned

    def is_full(self) -> bool:
        """Return whether the loop must wait before it adds messages."""
        with self._lock:
            if self.read_ahead.is_exhausted() and self.schedule.retries and not self.is_paused:
                self.log.log_full_read_ahead(self.schedule)
            return self.read_ahead.is_full()

    def has_room(self) -> bool:
        """Return whether a loop that was waiting for capacity can resume."""
        return self.read_ahead.has_room() or self.control.is_stopping

    def is_idle(self) -> bool:
        """Return whether the pool is finished: no messages remain, or it is stopping and no attempt is running."""
        control = self.control
        schedule = self.schedule
        return not schedule.size or (control.is_stopping and not schedule.running) or control.is_abandoned

    def _start_next_task(self, now: float) -> Task[M] | None:
        """Return the next task for an idle worker. The caller holds the lock."""
        pause = self._pause
        if pause is None:
            return self.schedule.next(now)
        if pause.delay(now) != 0:
            return None

        prefer_new = not self._promote_stuck_task(now) and pause.prefers_new_messages
        if pause.failed_probes and prefer_new:
            self.schedule.promote_newest()
        task = self.schedule.next(now, prefer_new=prefer_new)
        if task is not None:
            pause.record_start(task, is_new=task.stage is Stage.NEW)
        return task

    def _promote_stuck_task(self, now: float) -> bool:
        """Make the task that has been failing longest the next probe, if it is due to be given up."""
        # Of the parts of a batch, the smallest is the closest to a single message.
        tasks = (retry.task for retry in self.schedule.retries)
        oldest = min(tasks, key=lambda task: (task.history.first_failed_at, len(task.messages)), default=None)
        if oldest is None or self.rules.retries is not None or not self._history.is_stuck(oldest, now):
            return False
        self.schedule.advance_retries({oldest}, -math.inf)
        return True

    def _idle_timeout(self, now: float) -> float | None:
        """Return how long a worker without a task may wait, or `None` if it must wait to be woken."""
        if self._pause is not None and (delay := self._pause.delay(now)) != 0:
            return delay
        return self.schedule.seconds_until_due(now)

    async def _after_failure(self, task: Task[M], raised: BaseException) -> Attempt:
        """Handle a handler's exception."""
        error = self._attempt_error(task, raised)
        action = self._decide(task, self._classifier.classify(raised))
        failure = Failure(action.kind, error)
        messages = task.messages
        location = batch_location(messages)
        if failure.kind is FailureKind.FATAL:
            self._stop_after_fatal_error(location, error)

        if await self.outcomes.is_committed(messages):
            text = "%s was committed by its handler's transaction, and the handler then raised: %r"
            LOG.warning(text, location, error, exc_info=error)
            await self._finish_messages(messages, task)
            return Attempt(Verdict.DONE, failure, action)

        acknowledged = [message for message in messages if self.outcomes.is_decided(message)]
        if len(acknowledged) == len(messages):
            LOG.warning("%s was acknowledged by its handler, which then raised: %r", location, error, exc_info=error)
            # Without batching, the message continues to `give_up` below, which respects the handler's decision.
            if self._is_batched:
                await self._finish_messages(messages, task)
                return Attempt(Verdict.DONE, failure, action)
        else:
            # Messages that the handler acknowledged before it raised are not retried.
            await self._finish_messages(acknowledged, task)
            task.acknowledged_messages = acknowledged
            self.log.log_failure(task, failure)
            # The fate of a message whose partition was released is up to its next owner.
            is_released = task.ownership is not Ownership.OWNED and bool(task.dropped)
            if is_released or action.next_attempt is not NextAttempt.NEVER:
                return Attempt(Verdict.RETRY, failure, action)

        await self.outcomes.give_up(messages[0], failure, task.history.used_attempts + 1)
        return Attempt(Verdict.GIVEN_UP, failure, action)

    def _decide(self, task: Task[M], kind: FailureKind) -> Action:
        """Add a failure to the history of the pool and of its task, and return the action that it requires."""
        with self._lock:
            now = monotonic()
            schedule = self.schedule
            is_draining = schedule.is_flushing and not schedule.has_new_messages
            call = FailedCall(task, kind, now, self.is_paused, is_draining, schedule.blocked_key_count)
            self._history, action = decide(self.rules, self._history, call)

            if kind is FailureKind.UNKNOWN:
                task.history = task.history.after_failure(now)
            for refunded in action.refunded_tasks:
                refunded.history = refunded.history.after_refund()
            return action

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

    def _stop_after_fatal_error(self, location: str, error: Exception) -> None:
        """Stop the pool. The error is raised to the caller, unless it only reports a shutdown that is under way."""
        is_shutting_down = self.control.is_stopping or self.outcomes.is_closing()
        if is_shutting_down and isinstance(error, ClosedError):
            LOG.warning("the handler for %s did not finish before its client was closed: %s", location, describe(error))
            self.control.stop()
            return

        self.control.stop(error)
        if self.is_async:
            # The exception of a background task goes unnoticed until the task is awaited.
            LOG.error("process() is stopping because of a fatal error on %s: %s", location, describe(error))

    async def _finish_messages(self, messages: list[M], task: Task[M]) -> None:
        for message in self.outcomes.finish(messages):
            await self.outcomes.give_up(message, None, task.history.used_attempts + 1)

    def _end_attempt(self, task: Task[M], attempt: Attempt) -> bool:
        """Record the result of an attempt. Return whether idle workers must recompute when their next task is due."""
        verdict, failure, action = attempt
        is_retried = verdict is Verdict.RETRY
        was_paused = self._pause is not None
        affects_idle_workers = is_retried or was_paused or task is self.schedule.isolated_task
        if failure is not None:
            self._update_pause(task, failure, action.pause)
        elif not is_retried:
            self._history = self._history.after_success(task.started_at, monotonic())
            if was_paused:
                self._end_pause()

        if is_retried:
            self._count_outcomes(list(task.acknowledged_messages), is_done=True)
            self._schedule_retry(task, action.next_attempt)
        else:
            if task.ownership is Ownership.RECLAIMED:
                # The worker may have reported these messages just before they were reclaimed.
                self.outcomes.finish(task.messages)
            self.schedule.end(task)
            self._count_outcomes(task.messages, is_done=verdict is Verdict.DONE)

        if failure is not None and not self.schedule.size:
            # No message is left to probe with.
            self._end_pause()
        return affects_idle_workers

    def _update_pause(self, task: Task[M], failure: Failure, change: PauseChange) -> None:
        """Begin, continue or end the pause after a failed call."""
        now = monotonic()
        self._awaiting_success.discard(task)
        if change is PauseChange.RESUME:
            self._end_pause()

        is_outage = change is PauseChange.PAUSE
        if self._pause is not None:
            self._pause.record_failure(task, now, is_bad_message=failure.kind is FailureKind.BAD_MESSAGE)
        elif is_outage:
            self._pause = Pause(task, now)
            self._meter.set_paused(is_paused=True)

        if is_outage and self._pause is not None:
            self.log.log_pause(task, failure.error, now - self._pause.began_at)

    def _end_pause(self) -> None:
        """End the pause, if there is one."""
        if self._pause is not None:
            self.log.log_resume(monotonic() - self._pause.began_at)
            self._pause = None
            self._meter.set_paused(is_paused=False)
        if self._awaiting_success:
            self.schedule.advance_retries(self._awaiting_success, monotonic())
            self._awaiting_success.clear()

    def _schedule_retry(self, task: Task[M], next_attempt: NextAttempt) -> None:
        """Split a failed batch, or schedule the task's next attempt."""
        now = monotonic()
        if next_attempt is NextAttempt.SPLIT:
            self.schedule.schedule_retry(task, now, split=True)
        # Only an ordinary failure uses up one of the task's retries. An outage has its own counter and backoff.
        elif next_attempt is NextAttempt.COUNTED:
            task.history = task.history._replace(used_attempts=task.history.used_attempts + 1)
            self.schedule.schedule_retry(task, now + self.rules.retry_delay(task.history.used_attempts))
        else:
            task.history = task.history._replace(outage_failures=task.history.outage_failures + 1)
            self.schedule.schedule_retry(task, now + outage_retry_delay(task.history.outage_failures))
            if next_attempt is NextAttempt.AFTER_SUCCESS:
                self._awaiting_success.add(task)

    def _count_outcomes(self, messages: list[M], *, is_done: bool) -> None:
        done, failed = self.outcomes.count(messages, is_done=is_done)
        self.done_count += done
        self.failed_count += failed
        if self.on_progress is not None and (done or failed):
            self._report_progress()

    def _report_progress(self) -> None:
        if self.on_progress is not None:
            try:
                self.on_progress(self.done_count, self.failed_count)
            except BaseException as error:  # the caller raises it
                self.control.stop(error)
