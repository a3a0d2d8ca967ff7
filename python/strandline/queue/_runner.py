"""`Queue.process` and `AsyncQueue.process`: the workers of a queue, and what becomes of a job after its handler.

The native queue has the lock of each job until it is decided, and hands all others back at the end.

A job that kills the process cannot be noticed, but it loses a delivery each time. With half of its deliveries gone it
runs alone, with all its retries, so that it and other jobs lose none by each other. With its last delivery it goes to
the dead-letter topic without a try, because the group would give it up after another crash.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from strandline._base.clock import monotonic
from strandline._strandline import Job
from strandline._workers.control import TICK, Control
from strandline._workers.runner import Runner
from strandline.errors import ClosedError, InvalidRequestError

if TYPE_CHECKING:
    from strandline._strandline import NativeQueue
    from strandline._workers.pool import Rules

LOG = logging.getLogger("strandline")


class JobRunner(Runner[Job]):
    """One call of `run`."""

    def __init__(self, native: NativeQueue, rules: Rules, *, is_async: bool) -> None:
        """Check the arguments."""
        super().__init__(rules, Control(native.stop), is_async=is_async)
        self.native = native
        self.group_id = native.names[1]
        self.has_begun = False
        # The ids of the jobs that their handlers have released or rejected, and how they count, until they are counted.
        self._declined: dict[int, bool | None] = {}
        # Set when no job is in work any more.
        self.ended = threading.Event()

    async def feed(self) -> None:
        """Give the pool jobs until the queue is idle, and they are done."""
        native, pool, control = self.native, self.pool, self.control
        self.has_begun = True
        native.begin_run(self.dead_letters is not None)
        while not control.is_stopping:
            if pool.is_full():
                if not await pool.wait(pool.has_room):
                    await self._rescue()
                    if native.ended:
                        break
            elif (job := await native.next_later(None) if pool.is_async else native.next(None)) is None:
                if native.ended or pool.is_idle():
                    break
                # The broker locks no job far after a slow one, so more may follow when that has ended.
                while not native.ended and not await pool.wait(pool.is_idle):
                    await self._rescue()
            elif job._is_last and self.dead_letters is not None:
                await self._give_up_untried(job)
            else:
                pool.add(job, alone=job._is_suspect)
                if job._is_suspect:
                    await self._wait_for(job)
        while not native.ended and not await pool.wait(pool.is_idle):
            await self._rescue()

    async def drain(self) -> None:
        """Wait for the tries that have begun."""
        while not await self.pool.wait(self.pool.is_idle):
            await self._rescue()
        await self._rescue()

    def detach(self) -> None:
        """Hand the jobs back that are not decided."""
        self.native.hand_back()
        self.ended.set()

    async def close(self) -> None:
        """Close the queue."""
        self.detach()
        if self.pool.is_async:
            await self.native.close_later()
        else:
            self.native.close()

    async def wait_later(self, seconds: float) -> None:
        """Wait until no job is in work any more, in any event loop."""
        deadline = monotonic() + seconds
        while not self.ended.is_set() and monotonic() < deadline:
            await asyncio.sleep(TICK / 10)

    async def _wait_for(self, job: Job) -> None:
        """Take no job until this one is decided. A crash while it waits for a retry would cost it a delivery."""
        while not self.native.ended and not await self.pool.wait(lambda: job.decided or self.control.is_stopping):
            await self._rescue()

    async def _rescue(self) -> None:
        """Write the dead-letter records of jobs that were locked ahead with their last delivery."""
        while self.dead_letters is not None and not self.control.is_abandoned and (job := self.native.take_last()):
            await self._give_up_untried(job)

    async def _give_up_untried(self, job: Job) -> None:
        reason = f"delivered {job.deliveries} times: its workers have crashed, lost its lock, or released it"
        await self._write_letter(job, reason)
        LOG.warning("%s-%s at offset %s was dead-lettered after being %s", job.topic, job.partition, job.offset, reason)
        self.pool.count_failed()

    async def _write_letter(self, job: Job, reason: Exception | str) -> None:
        if self.dead_letters is not None:
            await self.dead_letters.write(job, self.group_id, job.deliveries, reason)
            job._dead_lettered()

    def is_decided(self, job: Job) -> bool:
        """Return whether the handler has accepted, released or rejected the job."""
        return job.decided

    def counts_as(self, job: Job, *, is_done: bool) -> bool | None:
        """Return whether a job is done or has failed; `None` if its handler has released it."""
        return self._declined.pop(id(job), is_done)

    def _note_decision(self, job: Job) -> None:
        """Note how a job counts that its handler has decided. A job allows only the same decision again."""
        with suppress(InvalidRequestError):
            job.accept()
            return
        try:
            job.reject()
        except InvalidRequestError:
            self._declined[id(job)] = None
        else:
            self._declined[id(job)] = False

    async def is_committed(self, _job: Job) -> bool:
        """Return `False`: no transaction includes a job."""
        return False

    def finish(self, job: Job) -> bool:
        """Accept a job, unless its handler has decided. Returns `False` if a rejected job must be dead-lettered."""
        if job.decided:
            self._note_decision(job)
            return not job._awaits_letter
        job.accept()
        return True

    async def give_up(self, job: Job, error: Exception | None, _tries: int) -> None:
        """Write the dead-letter record of a job, or reject it if there is no topic for that."""
        if job.decided and not job._awaits_letter:
            self._note_decision(job)
            return
        if isinstance(error, ClosedError) and self.native.ended:
            # The client was closed with the handler's producer. That is no failure of the job, so it is handed back.
            raise error
        if self.dead_letters is not None:
            await self._write_letter(job, "rejected by its handler" if error is None else error)
            return
        job.reject()
        place = f"{job.topic}-{job.partition} at offset {job.offset}"
        LOG.warning("%s was rejected because its last attempt failed", place, exc_info=error)

    def crashed(self, job: Job) -> None:
        """Release a job whose handler has ended the work, so that it loses a delivery as with a crash."""
        if not job.decided:
            job.release()

    async def isolate(self) -> None:
        """Wait until the brokers know which jobs are done."""
        if self.pool.is_async:
            await self.native.flush_later()
        else:
            self.native.flush()
