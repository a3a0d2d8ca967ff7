"""Implements `process` and `process_batches` on consumers: concurrent processing with safe offset commits.

The loop keeps polling even when it cannot accept messages, so that the member stays in its group. While the loop runs,
the consumer commits only offsets from the `Ledger`.
"""

from __future__ import annotations

import inspect
import logging
import threading
from typing import TYPE_CHECKING, Any

from strandline import errors
from strandline._base.clock import monotonic
from strandline._strandline import AsyncConsumer, Message, _key_hashes, _partition_hashes
from strandline._workers.control import CURRENT, TICK, Control, complete
from strandline._workers.ledger import Ledger, covers, decode_done_ranges
from strandline._workers.overdue import Overdue
from strandline._workers.pool import CURRENT_MESSAGES
from strandline._workers.reporting import (
    FAIL_SOONER,
    FIRST_WARNING,
    WARNING_INTERVAL,
    HandlerWait,
    batch_location,
    location,
    most_retried,
)
from strandline._workers.rules import Rules
from strandline._workers.runner import Runner
from strandline._workers.schedule import no_ordering_keys
from strandline.types import CommittedOffset, TopicPartition

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Sequence
    from typing import Literal

    from strandline._base.partitions import Partition
    from strandline._strandline import Consumer
    from strandline._workers.failures import Failure
    from strandline._workers.pool import DoneAndFailedCounts
    from strandline._workers.schedule import OrderingKey, Task
    from strandline.scan import Progress
    from strandline.types import ProcessResult
    from strandline.typing import ExceptionClasses

    type _Order = Literal["key", "partition", "none"]
    type _Change = Literal["assigned", "revoked", "lost"]

LOG = logging.getLogger("strandline")
# Offset commit interval, in seconds.
COMMIT_INTERVAL = 1.0
# How long to retry the final commit while the group is rebalancing, in seconds.
FINAL_COMMIT_TIMEOUT = 30.0
# The number of messages that may wait for a worker: enough to keep all workers busy even when many share a key.
# It also limits each partition's unfinished messages to about as many as the commit metadata can list.
READ_AHEAD = 1000
# How often to poll the other partitions while a partition has used up its share of the read-ahead, in seconds.
THROTTLED_POLL_INTERVAL = 0.02
ORDERING_KEYS: dict[str, Callable[[list[Message]], list[OrderingKey]]] = {
    "key": _key_hashes,
    "partition": _partition_hashes,
    "none": no_ordering_keys,
}
# The part of `max.poll.interval.ms` that a rebalance reserves for committing and rejoining, in seconds.
REJOIN_TIME = 30.0
# Errors that a commit returns during a rebalance, or after the group has removed the member.
REBALANCING = (
    errors.RebalanceInProgressError,
    errors.IllegalGenerationError,
    errors.UnknownMemberIdError,
    errors.FencedMemberEpochError,
    errors.StaleMemberEpochError,
)


class Processor(Runner[Message]):
    """One call of `process`. The public methods that are not inherited from `Runner` are called by the consumer."""

    def __init__(self, consumer: Consumer | AsyncConsumer, rules: Rules, order: _Order) -> None:
        """Check the arguments."""
        if order not in ("key", "partition", "none"):
            error_message = f"order is {order!r}: it must be 'key', 'partition' or 'none'"
            raise ValueError(error_message)

        is_async = isinstance(consumer, AsyncConsumer)
        rules = rules._replace(ordering_keys=ORDERING_KEYS[order])
        read_ahead = max(READ_AHEAD, rules.batch_size)
        super().__init__(rules, Control(), consumer._handler_meter(), is_async=is_async, ahead=read_ahead)

        self.consumer = consumer
        self.client_identity = consumer._identity()
        self.order = order
        self.ledger = Ledger(None if is_async else threading.Lock())
        self.overdue = Overdue()
        # The partitions that polls skip, because they have used up their share of the read-ahead.
        self.throttled_partitions: list[Partition] = []
        self.next_stall_check_at = 0.0

        self.group_id: str | None = None
        self.committed_offsets: dict[TopicPartition, CommittedOffset] = {}
        # The committed offsets of assigned partitions that had delivered no message when they were looked up.
        self.initial_offsets: dict[TopicPartition, CommittedOffset] = {}
        self.next_commit_at = monotonic() + COMMIT_INTERVAL

        self.has_begun = False
        self.must_close = False
        # The messages of the last handler that has sent offsets to a transaction, by partition.
        self.transaction_messages: dict[Partition, list[Message]] = {}
        # The offsets that those handlers sent to their transactions.
        self.sent_offsets: dict[TopicPartition, CommittedOffset] = {}
        self.has_concurrent_transactions = rules.workers > 1 and order != "partition"

    async def feed(self) -> None:
        """Feed messages to the pool until the consumer reaches its end and all messages are done."""
        pool = self.pool
        ledger = self.ledger
        self.group_id = self.consumer._begin_processing(self)
        self.has_begun = True

        while not self.control.is_stopping:
            # The inbox holds polled messages that the pool has not accepted yet. Do not poll more until it has.
            if ledger.inbox or pool.is_full():
                await self._wait_and_keep_alive(pool.has_room)
            elif await self._poll():
                if pool.is_idle():
                    return
                # All partitions are at their end. Finish the remaining messages, and then poll again to confirm it.
                pool.flush()
                await self._wait_and_keep_alive(pool.is_idle)
            await self._admit_inbox()
            await self._commit_if_due()

    async def drain(self) -> None:
        """Wait for the in-flight attempts, then commit."""
        if not self.has_begun:
            return

        while not await self.pool.wait(self.pool.is_idle):
            try:
                await self._keep_alive()
                await self._commit_if_due()
            except Exception as keep_alive_error:  # the caller raises it, after the handlers have ended
                self.fail(keep_alive_error)

        # A handler may have been cancelled after its transaction.
        for messages in list(self.transaction_messages.values()):
            if self._has_open_message(messages) and not self.control.is_abandoned and await self.is_committed(messages):
                self.finish(messages)
        if not self.control.is_abandoned:
            self._skip_transaction_markers()

        # Retry the final commit while the group is rebalancing.
        deadline = monotonic() + FINAL_COMMIT_TIMEOUT
        warn_at = monotonic() + FIRST_WARNING
        while error := await self._commit():
            if self.control.is_abandoned or not isinstance(error, REBALANCING) or monotonic() > deadline:
                raise error
            if monotonic() >= warn_at:
                warn_at += WARNING_INTERVAL
                LOG.warning(
                    "retrying the final commit for group %s for up to %g s: %s",
                    self.group_id,
                    FINAL_COMMIT_TIMEOUT,
                    error,
                )
            # The condition is never true, so this pauses for one wait interval.
            await self._wait_and_keep_alive(lambda: False)

        await self._preserve_done_ranges()

    def fail(self, error: BaseException) -> None:
        """Stop because of an error, ignoring the `ClosedError` that occurs when `close` gives up waiting."""
        if not (self.must_close and isinstance(error, errors.ClosedError)):
            super().fail(error)

    def detach(self) -> None:
        """Rewind the consumer so that it resumes at the first unfinished message."""
        self.consumer._end_processing(self, self.ledger.positions())

    async def close(self) -> None:
        """Close the consumer if `close` was called during processing."""
        if self.must_close:
            await self.pool.result(self.consumer.close())

    def close_requested(self) -> bool:
        """Stop, and close the consumer afterwards. Returns whether the caller can wait for that."""
        self.must_close = True
        self.control.stop()
        return not self.control.would_deadlock

    def offsets(self) -> dict[TopicPartition, CommittedOffset]:
        """Return the offsets for `commit()` without arguments."""
        return self.ledger.offsets()

    def transaction_offsets(self) -> dict[TopicPartition, CommittedOffset]:
        """Return the offsets for `send_offsets(consumer)`. Inside a handler, its own messages count as done."""
        messages = CURRENT_MESSAGES.get()
        if not messages or CURRENT.get() is not self.control:
            return self.ledger.offsets()

        if self.has_concurrent_transactions and self.pool.log.is_due("concurrent transactions"):
            LOG.warning(
                "send_offsets is not exactly-once with workers=%d and order=%r, because concurrent transactions "
                "overwrite each other's offsets, so a crash can repeat their work: use order='partition' or one worker",
                self.pool.rules.workers,
                self.order,
            )

        for message in messages:
            if message in self.overdue.tasks:
                # The member is still in its group, so the coordinator would not fence this transaction.
                error_message = (
                    f"the partition of {location(message)} was revoked while its handler ran, so the message is "
                    "redelivered: abort the transaction. To let rebalances wait longer, raise max_poll_interval_ms"
                )
                raise errors.IllegalGenerationError(error_message)

        for message in messages:
            self.transaction_messages[message.topic, message.partition] = messages
        # Postpone the periodic commit, which could otherwise overwrite the transaction's offsets.
        self.next_commit_at = monotonic() + COMMIT_INTERVAL
        offsets = self.ledger.offsets_with(messages)
        self.sent_offsets.update(offsets)
        return offsets

    def waiting_counts(self) -> dict[Partition, int]:
        """Return how many messages of each partition no handler has received yet. Safe to call from any thread."""
        return self.ledger.count_unfinished(excluded=self.pool.schedule.started_messages())

    def sought(self, partitions: list[TopicPartition]) -> None:
        """Record a seek by the application in these partitions."""
        self.ledger.seek(partitions)

    def rebalanced(self, change: _Change, partitions: list[TopicPartition], callback: Any) -> object:
        """Handle a change of the assignment, and call the user's callback. Returns an awaitable for asyncio."""
        handling = self._handle_rebalance(change, partitions, callback)
        return handling if self.pool.is_async else complete(handling)

    async def _handle_rebalance(self, change: _Change, partitions: list[TopicPartition], callback: Any) -> None:
        """Run the user's rebalance callback. For removed partitions, first wait for their handlers.

        Finished work is committed only if the partitions were revoked. Lost partitions cannot be committed.
        """
        if change == "assigned":
            await self._run_callback(callback, partitions)
            return

        removed_partitions = set(partitions)
        self._prune_overdue(removed_partitions)
        running_tasks = self.pool.drop(lambda message: (message.topic, message.partition) in removed_partitions)
        overdue_tasks = await self._wait_for_revoked(running_tasks)

        # The consumer keeps these partitions until its next poll, and would commit their positions if closed before
        # then.
        positions = self.ledger.positions()
        self.consumer._rewind({name: offset for name, offset in positions.items() if name in removed_partitions})
        try:
            if change == "revoked" and (error := await self._commit()):
                LOG.warning(
                    "could not commit before partitions were revoked, so messages will be redelivered: %s", error
                )
            await self._run_callback(callback, partitions)
        finally:
            # These handlers are still running, although the rebalance has continued without them.
            for task in overdue_tasks:
                self.overdue.add(task)
            self.ledger.forget(removed_partitions)
            for name in removed_partitions:
                self.initial_offsets.pop(name, None)
            self.committed_offsets = {
                name: offset for name, offset in self.committed_offsets.items() if name not in removed_partitions
            }

    async def _wait_for_revoked(self, tasks: list[Task[Message]]) -> list[Task[Message]]:
        """Wait for the handlers of revoked partitions while the group allows it. Return the tasks that still run."""
        pool = self.pool

        def unfinished() -> list[Task[Message]]:
            return [task for task in tasks if task.dropped and task in pool.schedule.running]

        if not tasks:
            return []

        poll_interval = self.consumer._max_poll_interval()
        # Leave time to rejoin the group before the coordinator evicts this member.
        timeout = max(poll_interval - REJOIN_TIME, poll_interval / 2)
        deadline = monotonic() + timeout

        wait = HandlerWait("the rebalance")
        while not await pool.wait(lambda: not unfinished()):
            wait.warn_if_due(pool.schedule)
            if self.control.is_abandoned or pool.is_idle():
                break
            if monotonic() >= deadline and (overdue := unfinished()):
                LOG.warning(
                    "the rebalance continues after %g s without %d running handler(s), including the one for %s, so "
                    "another member may process the same messages: to wait longer, raise max_poll_interval_ms",
                    timeout,
                    len(overdue),
                    batch_location(overdue[0].messages),
                )
                return overdue
        return []

    def _prune_overdue(self, revoked: set[TopicPartition]) -> None:
        """Forget the overdue messages whose handlers have ended, unless their partition is about to be read again."""
        if not self.overdue.tasks:
            return
        unread = {name for name in {*self.consumer.assignment(), *revoked} if name not in self.ledger}
        running = self.pool.schedule.running
        self.overdue.retain(lambda message, task: task in running or (message.topic, message.partition) in unread)

    async def _run_callback(self, callback: Any, partitions: list[TopicPartition]) -> None:
        """Run the user's callback in the thread or task that called `process`."""
        if callback is None:
            return
        if self.supervisor is not None:
            self.supervisor.relay(lambda: callback(partitions))
            return

        token = CURRENT.set(self.control)
        try:
            if inspect.isawaitable(returned := callback(partitions)):
                await returned
        finally:
            CURRENT.reset(token)

    async def _poll(self) -> bool:
        """Poll the partitions that are within their share of the read-ahead. Return whether all are at their end."""
        pool = self.pool
        read_ahead = pool.read_ahead
        throttled = []
        if read_ahead.is_extended():
            throttled = self.ledger.full_partitions(read_ahead.capacity, read_ahead.partition_bytes)
        if throttled or self.throttled_partitions:
            self.consumer._throttle(throttled)
            self.throttled_partitions = throttled

        # A poll that waits would not notice that a throttled partition needs messages again.
        timeout = 0.0 if throttled else TICK
        is_at_end: bool = await pool.result(self.consumer._poll(self.ledger.inbox, timeout))
        if throttled and not is_at_end and not self.ledger.inbox:
            self._log_stalled_partitions()
            await pool.wait(read_ahead.is_low, THROTTLED_POLL_INTERVAL)
        return is_at_end

    def _log_stalled_partitions(self) -> None:
        """Warn if a partition is throttled while one of its messages waits for a retry."""
        if monotonic() < self.next_stall_check_at or self.pool.is_paused:
            return
        self.next_stall_check_at = monotonic() + COMMIT_INTERVAL

        throttled = set(self.throttled_partitions)
        blocking = []
        for retry in self.pool.schedule.retries.copy():
            if any((message.topic, message.partition) in throttled for message in retry.task.messages):
                blocking.append(retry.task)

        if blocking and self.pool.log.is_due("stalled partition"):
            LOG.warning(
                "reading of a partition has stopped, because its share of the read-ahead is full of messages that "
                "wait for retries, including the retry of %s. %s",
                batch_location(most_retried(blocking).messages),
                FAIL_SOONER,
            )

    async def _wait_and_keep_alive(self, condition: Callable[[], object]) -> None:
        await self.pool.wait(condition)
        await self._keep_alive()

    async def _keep_alive(self) -> None:
        """Poll without fetching messages, so that the member stays alive and takes part in rebalances."""
        await self.pool.result(self.consumer._poll(None, 0.0))

    async def _admit_inbox(self) -> None:
        """Move the inbox's messages to the pool. They stay in the inbox if the committed offsets cannot be read yet."""
        if untracked := self.ledger.new_partitions():
            try:
                committed = await self.pool.result(self.consumer.committed(list(untracked))) if self.group_id else {}
            except errors.KafkaError as error:
                if not error.retriable:
                    raise
                LOG.warning("could not read the offsets of group %s, trying again: %s", self.group_id, error)
                # The condition is never true, so this pauses for one wait interval.
                await self._wait_and_keep_alive(lambda: False)
                return
            for partition, first in untracked.items():
                self.ledger.begin(partition, first, committed.get(partition))

        messages = self.ledger.admit()
        # A redelivered message may still have a handler running from before a rebalance. Do not start another.
        if self.overdue.tasks:
            messages = [message for message in messages if not self._reclaim_overdue(message)]
        if messages:
            self.pool.add(messages)

    def _reclaim_overdue(self, message: Message) -> bool:
        """Return whether a handler that outlasted a rebalance has processed this message, or still does."""
        [ordering_key] = self.pool.rules.ordering_keys([message])
        task = self.overdue.claim(message, ordering_key)
        if task is None or (message.topic, message.partition) in self.ledger.sought_partitions:
            return False
        return self.pool.reclaim(task, message)

    def _has_open_message(self, messages: Sequence[Message]) -> bool:
        return any(map(self.ledger.is_open, messages))

    async def _preserve_done_ranges(self) -> None:
        """Recommit the done ranges of partitions that have delivered no message, because `close` would erase them."""
        unread = [name for name in self.consumer.assignment() if name not in self.ledger] if self.group_id else []
        if unread and not self.control.is_abandoned:
            for name, known in (await self.pool.result(self.consumer.committed(unread))).items():
                if decode_done_ranges(known) and name not in self.ledger.sought_partitions:
                    self.ledger.begin(name, known.offset, known)
            await self._commit()

    async def _commit_if_due(self) -> None:
        if monotonic() >= self.next_commit_at:
            self._skip_transaction_markers()
            # A transaction may have committed a message whose handler has not returned yet.
            in_transaction = {
                name for name, messages in self.transaction_messages.copy().items() if self._has_open_message(messages)
            }
            error = await self._commit(in_transaction) or await self._commit_quiet_partitions()
            self.next_commit_at = monotonic() + COMMIT_INTERVAL
            if error is not None:
                LOG.warning("could not commit for group %s, trying again: %s", self.group_id, error)

    def _skip_transaction_markers(self) -> None:
        """Let commits pass trailing transaction markers and aborted records, which would otherwise count as lag."""
        if self.group_id is None or self.ledger.inbox:
            return

        positions = self.consumer._polled_offsets()
        for name, committed in self.initial_offsets.items():
            if name not in self.ledger and name in positions and positions[name].offset > committed.offset:
                self.ledger.begin(name, committed.offset, committed)
        self.ledger.skip_to(positions)

    async def _commit_quiet_partitions(self) -> errors.KafkaError | None:
        """Commit the position of each partition that has no commit and no message, so that a restart skips nothing."""
        consumer = self.consumer
        await_request = self.pool.result
        partitions_without_messages = [
            name for name in consumer.assignment() if name not in self.ledger and name not in self.initial_offsets
        ]
        # Lag is known only after a partition's first fetch. Before that, querying its position would block.
        partitions_without_messages = [name for name in partitions_without_messages if consumer.lag(name) is not None]
        if self.group_id is None or self.ledger.inbox or not partitions_without_messages:
            return None

        try:
            committed = await await_request(consumer.committed(partitions_without_messages))
            if offsets := {
                name: await await_request(consumer.position(name))
                for name in partitions_without_messages
                if name not in committed
            }:
                await await_request(consumer.commit(offsets))
        except errors.KafkaError as error:
            if not error.retriable and not isinstance(error, REBALANCING):
                raise
            return error

        self.initial_offsets.update(committed)
        self.initial_offsets.update({name: CommittedOffset(offset) for name, offset in offsets.items()})
        return None

    async def _commit(self, without: Container[Partition] = ()) -> errors.KafkaError | None:
        """Commit finished work, except in the `without` partitions. Return the error if it is transient."""
        offsets = {name: offset for name, offset in self.ledger.offsets().items() if name not in without}
        offsets = {name: offset for name, offset in offsets.items() if offset != self.committed_offsets.get(name)}
        if self.group_id is None or not offsets:
            return None

        try:
            try:
                await self.pool.result(self.consumer.commit(offsets))
            except errors.OffsetMetadataTooLargeError as error:
                LOG.warning("a restart will redeliver everything after the first unfinished message: %s", error)
                # The metadata lists the finished messages beyond the committed offset.
                without_metadata = {name: offset._replace(metadata="") for name, offset in offsets.items()}
                await self.pool.result(self.consumer.commit(without_metadata))
        except errors.KafkaError as error:
            if not error.retriable and not isinstance(error, REBALANCING):
                raise
            return error

        self.committed_offsets.update(offsets)
        return None

    def is_decided(self, _message: Message) -> bool:
        """Return `False`, because only queue handlers acknowledge messages themselves."""
        return False

    def is_closing(self) -> bool:
        """Return whether the consumer's client is being closed."""
        return self.consumer._is_close_requested()

    def count(self, messages: list[Message], *, is_done: bool) -> DoneAndFailedCounts:
        """Return how many messages count as done, and how many as failed, after their final attempt."""
        return (len(messages), 0) if is_done else (0, len(messages))

    async def is_committed(self, messages: list[Message]) -> bool:
        """Return whether the offsets that the handler of these messages sent to a transaction were committed."""
        if not self.transaction_messages:
            return False

        # A transaction is atomic, so any one of its messages shows whether all are committed.
        sample_by_partition = {TopicPartition(message.topic, message.partition): message for message in messages}
        partitions = [name for name in sample_by_partition if self.transaction_messages.get(name) is messages]
        # After a seek, the committed offsets may come from an earlier pass.
        partitions = [
            name for name in partitions if name in self.sent_offsets and name not in self.ledger.sought_partitions
        ]
        if not partitions:
            return False

        try:
            committed = await self.pool.result(self.consumer.committed(partitions))
        except errors.KafkaError as error:
            LOG.warning("could not check whether a transaction committed a message, so it is retried: %s", error)
            return False

        # The group's commit must be the one that the handler sent, and must mark the message as done.
        return any(
            group_commit[:2] == self.sent_offsets[name][:2] and covers(group_commit, sample_by_partition[name].offset)
            for name, group_commit in committed.items()
        )

    def finish(self, messages: list[Message]) -> list[Message]:
        """Mark messages as done. An overdue message is marked only when it is redelivered."""
        if overdue := self.overdue.tasks:
            messages = [message for message in messages if message not in overdue]
        self.ledger.finish(messages)
        return []

    async def give_up(self, message: Message, failure: Failure, tries: int) -> None:
        """Write a message to the dead-letter topic, or raise the error if no such topic is set."""
        if self.dead_letters is None:
            self.raise_failure(message, failure.error, tries)

        await self.dead_letters.write(message, self.group_id or "", tries, failure.error)
        self.finish([message])

    def crashed(self, _message: Message) -> None:
        """Do nothing. The message stays uncommitted, so the next run starts with it."""


def process(
    consumer: Consumer,
    handler: Callable[[Any], object],
    *,
    workers: int,
    order: _Order,
    retries: int | None,
    backoff: float,
    dead_letter: str | None,
    reject_on: ExceptionClasses | None,
    pause_on: ExceptionClasses | None,
    progress: Progress,
    max_records: int | None = None,
    max_wait: float = 0.0,
) -> ProcessResult:
    """See `Consumer.process`, and `Consumer.process_batches`, which passes `max_records`."""
    rules = Rules(handler, workers, retries, backoff, reject_on, pause_on, max_records, max_wait)
    processor = Processor(consumer, rules, order)
    progress_label = progress_unit = "messages"
    return processor.run(dead_letter, consumer._producer, progress, progress_label, progress_unit)


async def process_later(
    consumer: AsyncConsumer,
    handler: Callable[[Any], object],
    *,
    workers: int,
    order: _Order,
    retries: int | None,
    backoff: float,
    dead_letter: str | None,
    reject_on: ExceptionClasses | None,
    pause_on: ExceptionClasses | None,
    progress: Progress,
    max_records: int | None = None,
    max_wait: float = 0.0,
) -> ProcessResult:
    """See `AsyncConsumer.process`, and `AsyncConsumer.process_batches`, which passes `max_records`."""
    rules = Rules(handler, workers, retries, backoff, reject_on, pause_on, max_records, max_wait)
    processor = Processor(consumer, rules, order)
    progress_label = progress_unit = "messages"
    return await processor.run_later(dead_letter, consumer._producer, progress, progress_label, progress_unit)
