"""Implements `process` and `process_batches` on queues: runs handlers, and acknowledges each message by its outcome.

The native queue keeps each message locked until it is acknowledged, and returns all remaining messages on shutdown.

A message that crashes the process cannot be detected directly, but each crash uses up one of its delivery attempts.
Once half of them are used, the message runs in isolation, including all its retries, so that neither it nor other
messages lose deliveries to each other's crashes. On its last delivery, the message is dead-lettered without running,
because the group would discard it after another crash. Without a dead-letter topic, the native queue raises instead.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from strandline._base.clock import monotonic
from strandline._strandline import QueueMessage
from strandline._workers.control import TICK, Control
from strandline._workers.failures import FailureKind
from strandline._workers.reporting import describe, location
from strandline._workers.runner import Runner
from strandline.errors import InvalidRequestError

if TYPE_CHECKING:
    from strandline._strandline import NativeQueue
    from strandline._workers.failures import Failure
    from strandline._workers.pool import DoneAndFailedCounts
    from strandline._workers.rules import Rules

LOG = logging.getLogger("strandline")


class QueueRunner(Runner[QueueMessage]):
    """One call of `process` on a queue."""

    def __init__(self, native: NativeQueue, rules: Rules, *, is_async: bool) -> None:
        """Check the arguments."""
        super().__init__(rules, Control(native.stop), native._handler_meter(), is_async=is_async)
        self.native = native
        self.client_identity = native._identity()
        self.group_id = native.names[1]
        self.has_begun = False
        # Outcomes of messages that their handlers released (`None`) or rejected (`False`), keyed by `id(message)` until
        # they are counted.
        self._declined_outcomes: dict[int, bool | None] = {}
        # Set when no messages are in flight anymore.
        self.detached_event = threading.Event()

    async def feed(self) -> None:
        """Feed messages to the pool until the queue is idle and all messages are done."""
        native = self.native
        pool = self.pool
        control = self.control

        self.has_begun = True
        native.set_batch_size(pool.rules.batch_size)
        native.begin_run(self.dead_letters is not None)

        # Set while messages are unfinished after the idle timeout, which starts again once they have finished.
        is_past_idle_timeout = False
        while not control.is_stopping:
            timeout = TICK if is_past_idle_timeout else None
            if pool.is_full():
                if not await pool.wait(pool.has_room):
                    await self._dead_letter_last_deliveries()
                    if native.ended:
                        break
            elif (message := await native.next_later(timeout) if pool.is_async else native.next(timeout)) is None:
                if native.ended or (pool.is_idle() and not is_past_idle_timeout):
                    break
                pool.flush()
                # The broker does not lock messages far beyond a slow one, so more may arrive once it finishes.
                is_past_idle_timeout = not await pool.wait(pool.is_idle)
            elif message._is_last and self.dead_letters is not None:
                # This is the message's last delivery. Dead-letter it now, because another crash would lose it.
                await self._dead_letter_unprocessed(message)
            elif message._is_suspect:
                # It has used half of its deliveries and may be crashing workers, so run it apart from other messages.
                pool.add_isolated(message)
                await self._wait_until_acknowledged(message)
            else:
                pool.add([message])
                is_past_idle_timeout = False

        while not native.ended and not await pool.wait(pool.is_idle):
            await self._dead_letter_last_deliveries()

    async def drain(self) -> None:
        """Wait for the in-flight attempts."""
        while not await self.pool.wait(self.pool.is_idle):
            await self._dead_letter_last_deliveries()
        await self._dead_letter_last_deliveries()

    def detach(self) -> None:
        """Return the unacknowledged messages to the group."""
        self.native.hand_back()
        self.detached_event.set()

    async def close(self) -> None:
        """Close the queue."""
        self.detach()
        if self.pool.is_async:
            await self.native.close_later()
        else:
            self.native.close()

    async def wait_later(self, seconds: float) -> None:
        """Wait until no messages are in flight. Can be awaited from any event loop."""
        deadline = monotonic() + seconds
        while not self.detached_event.is_set() and monotonic() < deadline:
            await asyncio.sleep(TICK / 10)

    async def _wait_until_acknowledged(self, message: QueueMessage) -> None:
        """Fetch nothing until this message is acknowledged. A crash during its backoff would cost it a delivery."""
        while not self.native.ended and not await self.pool.wait(lambda: message.decided or self.control.is_stopping):
            await self._dead_letter_last_deliveries()

    async def _dead_letter_last_deliveries(self) -> None:
        """Dead-letter any prefetched messages that are on their last delivery."""
        while self.dead_letters is not None and not self.control.is_abandoned and (message := self.native.take_last()):
            await self._dead_letter_unprocessed(message)

    async def _dead_letter_unprocessed(self, message: QueueMessage) -> None:
        reason = f"delivered {message.deliveries} times: its workers have crashed, lost its lock, or released it"
        await self._write_dead_letter(message, reason)
        LOG.warning(
            "%s-%s at offset %s was dead-lettered after being %s",
            message.topic,
            message.partition,
            message.offset,
            reason,
        )
        self.pool.count_failed()

    async def _write_dead_letter(self, message: QueueMessage, reason: Exception | str) -> None:
        if self.dead_letters is not None:
            await self.dead_letters.write(message, self.group_id, message.deliveries, reason)
            message._dead_lettered()

    def is_decided(self, message: QueueMessage) -> bool:
        """Return whether the handler has accepted, released or rejected the message."""
        return message.decided

    def is_closing(self) -> bool:
        """Return whether the queue or its client is being closed."""
        return self.native.ended

    def count(self, messages: list[QueueMessage], *, is_done: bool) -> DoneAndFailedCounts:
        """Return how many messages count as done, and how many as failed. Released messages count as neither."""
        outcomes = [self._declined_outcomes.pop(id(message), is_done) for message in messages]
        return outcomes.count(True), outcomes.count(False)

    def _note_decision(self, message: QueueMessage) -> None:
        """Record whether the handler accepted, rejected or released a message.

        Repeating the same acknowledgement succeeds and any other raises, so trying them reveals the handler's choice.
        """
        with suppress(InvalidRequestError):
            message.accept()
            return
        try:
            message.reject()
        except InvalidRequestError:
            self._declined_outcomes[id(message)] = None
        else:
            self._declined_outcomes[id(message)] = False

    async def is_committed(self, _messages: list[QueueMessage]) -> bool:
        """Return `False`, because messages are never acknowledged in a transaction."""
        return False

    def finish(self, messages: list[QueueMessage]) -> list[QueueMessage]:
        """Accept the messages that their handler has not acknowledged. Return those that await dead-lettering."""
        rejected = []
        for message in messages:
            if not message.decided:
                message.accept()
                continue

            self._note_decision(message)
            if message._awaits_letter:
                rejected.append(message)
        return rejected

    async def give_up(self, message: QueueMessage, failure: Failure | None, tries: int) -> None:
        """Write a message to the dead-letter topic. Without one, reject it for `reject_on`, and otherwise raise."""
        if message.decided and not message._awaits_letter:
            self._note_decision(message)
        elif self.dead_letters is not None or failure is None:
            await self._write_dead_letter(message, "rejected by its handler" if failure is None else failure.error)
        elif failure.kind is FailureKind.BAD_MESSAGE:
            message.reject()
            LOG.warning("%s was rejected because of reject_on: %s", location(message), describe(failure.error))
        else:
            self.raise_failure(message, failure.error, tries)

    def crashed(self, message: QueueMessage) -> None:
        """Release a message whose handler terminated the loop, so that it uses up a delivery as it would in a crash."""
        if not message.decided:
            message.release()

    async def isolate(self) -> None:
        """Flush pending acknowledgements to the brokers."""
        if self.pool.is_async:
            await self.native.flush_later()
        else:
            self.native.flush()
