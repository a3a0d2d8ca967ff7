"""Loop startup and shutdown shared by `run` and `process`, for both threads and asyncio."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, NoReturn

from strandline._base.progress import counted
from strandline._workers.control import DEADLINE, LOG, TICK, Supervisor, complete, terminable
from strandline._workers.dead_letters import DeadLetters
from strandline._workers.exiting import RunningCall, suspend_if_overdue, suspend_task_if_exiting
from strandline._workers.reporting import HandlerWait, describe, location
from strandline._workers.sigterm_exit import exit_hooks_after_sigterm
from strandline._workers.task_pool import TaskPool
from strandline._workers.thread_pool import ThreadPool
from strandline.types import ProcessResult

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._strandline import HandlerMeter, Message
    from strandline._workers.control import Control
    from strandline._workers.pool import Pool
    from strandline._workers.rules import Rules
    from strandline.scan import Progress


class Runner[M: Message]:
    """One call of `process` or `process_batches`. Also implements `Outcomes` for its pool."""

    def __init__(self, rules: Rules, control: Control, meter: HandlerMeter, *, is_async: bool, ahead: int = 0) -> None:
        """Check the rules, and create a pool in which `ahead` messages may wait for a worker."""
        rules.check(is_async=is_async)
        self.control = control
        self.meter = meter

        outcomes: Any = self
        self.pool: Pool[M] = (TaskPool if is_async else ThreadPool)(rules, ahead, outcomes, control, meter)
        self.supervisor = None if is_async else Supervisor(control, self._watch)

        self._shutdown_wait: HandlerWait | None = None
        self._watch_timer: asyncio.TimerHandle | None = None
        self.dead_letters: DeadLetters | None = None

    async def feed(self) -> None:
        """Feed messages to the pool until all have been processed, or until a stop is requested."""
        raise NotImplementedError

    async def drain(self) -> None:
        """Wait for the in-flight attempts, and report the finished messages. Safe to call repeatedly."""
        raise NotImplementedError

    def detach(self) -> None:
        """Release the unfinished messages without waiting. Safe to call repeatedly."""
        raise NotImplementedError

    async def close(self) -> None:
        """Close the queue or consumer if its lifetime ends with this call. Safe to call repeatedly."""
        raise NotImplementedError

    def run(
        self, dead_letter: str | None, producer: Callable[[], Any], progress: Progress, *names: str
    ) -> ProcessResult:
        """Run the loop with threads. `names` are the progress bar's label and unit."""
        supervisor = self.supervisor or Supervisor(self.control, self._watch)
        with terminable(self.control), exit_hooks_after_sigterm(self.control), RunningCall(self.control):
            try:
                complete(self._open_dead_letters(dead_letter, producer))
                with counted(progress, *names) as self.pool.on_progress:
                    supervisor.run(self._run_loop)
            finally:
                complete(self._close_clients())
        return ProcessResult(self.pool.done_count, self.pool.failed_count)

    async def run_later(
        self, dead_letter: str | None, producer: Callable[[], Any], progress: Progress, *names: str
    ) -> ProcessResult:
        """Run the loop with asyncio tasks.

        `producer` creates the dead-letter producer, and `names` are the progress bar's label and unit.
        """
        with (
            terminable(self.control),
            exit_hooks_after_sigterm(self.control),
            RunningCall(self.control, asyncio.get_running_loop()),
        ):
            try:
                await self._open_dead_letters(dead_letter, producer)
                with counted(progress, *names) as self.pool.on_progress:
                    self._watch_later()
                    await self._run_loop()
            finally:
                if self._watch_timer is not None:
                    self._watch_timer.cancel()
                await self._close_clients()

        await suspend_task_if_exiting(self.control)
        if self.control.error is not None:
            raise self.control.error
        return ProcessResult(self.pool.done_count, self.pool.failed_count)

    def raise_failure(self, message: M, error: Exception, tries: int) -> NoReturn:
        """Stop because a message has failed, and there is no dead-letter topic for it."""
        if self.pool.is_async:
            # The exception of a background task goes unnoticed until the task is awaited.
            text = "process() is stopping because %s failed %d time(s) and no dead_letter topic is set: %s"
            LOG.error(text, location(message), tries, describe(error))
        raise error

    def _watch(self) -> None:
        """Log slow handlers and a slow shutdown. This runs outside the loop, which may be blocked in a request."""
        control = self.control
        suspend_if_overdue(control)
        if not control.is_stopping:
            self.pool.log.log_slow_handlers(self.pool.schedule)
            return
        if control.is_abandoned:
            return

        if self._shutdown_wait is None:
            self._shutdown_wait = HandlerWait("shutdown")
        self._shutdown_wait.warn_if_due(self.pool.schedule)

        # In asyncio, Ctrl-C cancels the pending request instead.
        is_interrupted = isinstance(control.error, KeyboardInterrupt) and not self.pool.is_async
        if is_interrupted and self._shutdown_wait.idle_seconds > DEADLINE:
            LOG.warning("giving up on the cluster after %g s: uncommitted work will be redelivered", DEADLINE)
            raise KeyboardInterrupt

    def _watch_later(self) -> None:
        self._watch_timer = asyncio.get_running_loop().call_later(TICK, self._watch_later)
        self._watch()

    async def _open_dead_letters(self, dead_letter: str | None, producer: Callable[[], Any]) -> None:
        if dead_letter is not None:
            self.dead_letters = DeadLetters(
                dead_letter, producer(), self.control, self.meter, is_async=self.pool.is_async
            )
            await self.dead_letters.check()

    async def _run_loop(self) -> None:
        """Run the loop, recording any error on the `Control`.

        In an event loop, `KeyboardInterrupt` can occur at any line and cancellation at any `await`, so each shutdown
        step is attempted twice.
        """
        try:
            try:
                self.pool.start()
                await self.feed()
                self.control.stop()
                await self.drain()
            except GeneratorExit:
                raise
            except BaseException as error:  # the caller raises it
                self.fail(error)
                try:
                    await self.drain()
                except BaseException as second:  # the caller raises the first
                    self.fail(second)
                    if not isinstance(second, Exception):
                        raise
        finally:
            try:
                self._close_pool_and_detach()
            finally:
                self._close_pool_and_detach()

    def fail(self, error: BaseException) -> None:
        """Stop because of an error in the loop. An interrupt or cancellation also cancels the worker tasks."""
        if isinstance(self.control.error, KeyboardInterrupt) and isinstance(error, Exception):
            # In threaded mode, Ctrl-C is not re-raised, so it must not mask a failure of the final commit.
            self.control.error = error
        self.control.stop(error)
        if not isinstance(error, Exception):
            self.pool.close()

    def _close_pool_and_detach(self) -> None:
        self.pool.close()
        self.meter.set_paused(is_paused=False)
        self.detach()

    async def _close_clients(self) -> None:
        try:
            await self.close()
        finally:
            if self.dead_letters is not None:
                await self.dead_letters.close()
