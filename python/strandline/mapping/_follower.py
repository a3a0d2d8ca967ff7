"""Keeps a mapping current from a background thread, which runs its own event loop.

While a `Reader` applies records, the follower periodically *checks* the topic: it looks up the partitions and their end
offsets. Once the reader has reached a check's offsets, the mapping contains everything written before that check began.
This one fact defines the end of the initial load, `catch_up` and `staleness`. The exception is a *partial* check: a
load stops at open transactions, and then says nothing about staleness.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple, NoReturn

from strandline import errors
from strandline._base.clock import monotonic
from strandline._base.system import after_fork
from strandline.mapping._compaction import may_have_lost_tombstones
from strandline.mapping._latest import LatestRecords
from strandline.mapping._reader import LOG, RETRY_DELAY, Reader
from strandline.types import TopicPartition

if TYPE_CHECKING:
    from strandline._base.clients import Connected
    from strandline.mapping._formats import Formats

# The interval between checks, in seconds.
CHECK_INTERVAL = 1.0
# The staleness at which a warning is logged, in seconds.
STALE_AFTER = 10.0
# How often positions are compared during a check, in seconds. Transaction markers move them without any message.
_POSITION_INTERVAL = 0.02
# The most unreached checks to remember. Beyond that, a new check replaces the last one.
_MAX_PENDING_CHECKS = 60
# The number of the check that ends a load. Unlike the others, it does not wait for open transactions.
_LOAD = 0


class Failure(NamedTuple):
    """Why a mapping cannot be read."""

    kind: type[errors.KafkaError]
    message: str
    cause: BaseException | None = None

    def raise_error(self) -> NoReturn:
        """Raise a new exception, because raising the same one again would keep extending its traceback."""
        error = self.kind(self.message)
        # This stops a worker whose handler uses the mapping, instead of failing each of its messages.
        vars(error)["_strandline_is_fatal"] = True
        raise error from self.cause


class _Check(NamedTuple):
    number: int
    began_at: float
    # The same moment as a Unix time, which also advances while the machine is suspended.
    began_at_unix: float
    ends: dict[TopicPartition, int]
    # The end offsets that the reader has not reached yet.
    unreached_ends: dict[TopicPartition, int]
    # The number of deletions that were applied before the check began.
    deletion_count: int
    # Whether `ends` stop at an open transaction, which hides records that were written before the check began.
    is_partial: bool


class _Waiter(NamedTuple):
    """A caller that waits until the reader has reached a check."""

    check_number: int
    future: Future[None]


class Follower:
    """The state behind a mapping. Any thread can use the public attributes and methods."""

    def __init__(self, client: Connected, topic: str, formats: Formats) -> None:
        """Initialize without connecting."""
        self.topic = topic
        self.records = LatestRecords()
        self.failure: Failure | None = Failure(
            errors.InvalidRequestError, f"the mapping of topic {topic!r} is not loaded: await it, or use async with"
        )
        # When the latest check that the reader has reached began. Partial checks do not count.
        self.fresh_at = -math.inf

        self._client = client
        self._formats = formats
        self._topic_id: str | None = None
        self._is_loaded = False
        self._loaded_at = math.inf
        self._last_error: errors.KafkaError | None = None
        self._check_requested = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._finished: Future[None] = Future()
        # A running future cannot be cancelled by one of its waiters.
        self._finished.set_running_or_notify_cancel()

        # Protects `failure` from concurrent writers, and the attributes below.
        self._lock = threading.RLock()
        self._is_stopped = False
        self._last_check_number = _LOAD
        self._waiters: list[_Waiter] = []

    def load(self) -> Future[None]:
        """Start the thread if necessary. The future completes when the mapping is loaded or has failed."""
        with self._lock:
            if self._task is None and not self._is_stopped:
                loop = asyncio.new_event_loop()
                self._task = loop.create_task(self._follow())
                _RUNNING.add(self)
                threading.Thread(target=self._run, args=[self._task], name="strandline-mapping", daemon=True).start()
            return self._future_for_check(None if self._is_loaded else _LOAD)

    def catch_up(self) -> Future[None]:
        """Request a check. The future completes when the reader has reached it or has failed."""
        with self._lock:
            future = self._future_for_check(self._last_check_number + 1)
            if self._task is not None and not self._is_stopped:
                self._task.get_loop().call_soon_threadsafe(self._check_requested.set)
            return future

    def close(self) -> Future[None]:
        """Stop following the topic. The future completes when the connections are closed."""
        with self._lock:
            if self._stop(Failure(errors.ClosedError, f"the mapping of topic {self.topic!r} is closed")):
                if self._task is None:
                    self._finished.set_result(None)
                else:
                    self._task.get_loop().call_soon_threadsafe(self._task.cancel)
        return self._finished

    def describe_delay(self) -> str:
        """Return why the reader may be behind."""
        if self._last_error is not None:
            return str(self._last_error)
        return "a broker may be unavailable, a transaction may be open, or records may arrive faster than they are read"

    def _future_for_check(self, check: int | None) -> Future[None]:
        future: Future[None] = Future()
        if check is None or self._is_stopped:
            future.set_result(None)
        else:
            self._waiters.append(_Waiter(check, future))
        return future

    def _release_waiters(self, reached: float) -> None:
        """Complete the futures that wait for checks up to this number."""
        with self._lock:
            waiters = self._waiters
            self._waiters = [
                waiter for waiter in waiters if waiter.check_number > reached and not waiter.future.cancelled()
            ]
        for check, future in waiters:
            if check <= reached and future.set_running_or_notify_cancel():
                future.set_result(None)

    def _stop(self, failure: Failure) -> bool:
        """Make all later calls fail. Return `False` if they already do."""
        with self._lock:
            if self._is_stopped:
                return False
            self._is_stopped = True
            self.failure = failure
            self.records = LatestRecords()
        self._release_waiters(float("inf"))
        return True

    def _fail_after_fork(self) -> None:
        """Fail in a forked child, where the thread does not exist and the lock may be held."""
        self._lock = threading.RLock()
        self._is_stopped = True
        self._finished = Future()
        self._finished.set_result(None)
        problem = f"the mapping of topic {self.topic!r} was created before os.fork()"
        self.failure = Failure(errors.ForkedError, f"{problem}: create a new one in the child process")

    def _run(self, task: asyncio.Task[None]) -> None:
        loop = task.get_loop()
        try:
            loop.run_until_complete(task)
        except BaseException as error:
            self._fail(error)
        finally:
            loop.close()
            _RUNNING.discard(self)
            self._finished.set_result(None)

    def _fail(self, error: BaseException) -> None:
        kind = type(error) if isinstance(error, errors.KafkaError) else errors.KafkaError
        message = f"the mapping of topic {self.topic!r} has stopped: {str(error) or repr(error)}"
        if self._stop(Failure(kind, message, error)) and self._is_loaded and kind is not errors.ClosedError:
            LOG.error("%s", message)

    async def _follow(self) -> None:
        """Read the topic, and reload it whenever records that matter to the mapping have disappeared."""
        while True:
            reader = Reader(self._client, self._formats, self._check_requested.set)
            try:
                await self._read(reader)
            except errors.OffsetOutOfRangeError as error:
                with suppress(errors.RequestTimedOutError, errors.NetworkError):
                    await self._count_partitions()
                message = "the mapping of topic %r is reloading, because records were deleted or truncated: %s"
                LOG.warning(message, self.topic, error)
            finally:
                await reader.consumer.close()
            await asyncio.sleep(RETRY_DELAY)

    async def _read(self, reader: Reader) -> None:
        """Run the reader and the checks until one of them fails."""
        while (load := await self._try_check(reader, _LOAD)) is None:
            await asyncio.sleep(RETRY_DELAY)

        tasks = [
            asyncio.create_task(work)
            for work in (reader.run(), self._check_forever(reader, load), self._warn_when_stale())
        ]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _check_forever(self, reader: Reader, load: _Check) -> NoReturn:
        """Periodically look up the topic's end offsets, and record when the reader reaches them.

        Each lookup is a *check*. Once the reader has reached a check, the mapping is current as of that check's start.
        """
        pending = deque([load])
        reached = load
        # Staleness is unknown after a partial load, so the next check is due immediately.
        checked_at = -math.inf if load.is_partial else load.began_at
        while True:
            self._check_requested.clear()
            is_requested = self._is_check_requested()
            if is_requested or monotonic() >= checked_at + CHECK_INTERVAL:
                checked_at = monotonic()
                with self._lock:
                    self._last_check_number += 1
                check = await self._try_check(reader, self._last_check_number)
                if check is not None:
                    if len(pending) >= _MAX_PENDING_CHECKS:
                        # Replace the newest check, so that a slow reader still reaches the older ones.
                        pending.pop()
                    pending.append(check)

            while pending and await reader.has_reached(pending[0].unreached_ends):
                await self._check_tombstones(reached, pending[0])
                reached = pending.popleft()
                self._mark_check_reached(reader, reached)

            delay = _POSITION_INTERVAL if pending else checked_at + CHECK_INTERVAL - monotonic()
            timer = asyncio.get_running_loop().call_later(delay, self._check_requested.set)
            await self._check_requested.wait()
            timer.cancel()

    async def _check_tombstones(self, previous: _Check, check: _Check) -> None:
        """Raise to reload if compaction may have removed tombstones between two checks before they were read."""
        max_age = time.time() - previous.began_at_unix
        # Every check is a little later than its interval, which does not justify a request.
        if max_age < 2 * CHECK_INTERVAL:
            return

        ranges = {}
        for partition, end in check.ends.items():
            # A partition that the previous check lacks was read from its beginning.
            if (start := previous.ends.get(partition, end)) < end:
                ranges[partition.partition] = start, end
        if not ranges:
            return
        if await asyncio.to_thread(may_have_lost_tombstones, self._client, self.topic, ranges, max_age):
            raise errors.OffsetOutOfRangeError(
                "it was stale for longer than delete.retention.ms, so it may lack deletions"
            )

    def _is_check_requested(self) -> bool:
        with self._lock:
            return bool(self._waiters) and self._waiters[-1].check_number > self._last_check_number

    async def _try_check(self, reader: Reader, number: int) -> _Check | None:
        """Assign any new partitions and look up the end offsets. Return `None` after a transient error."""
        began_at = monotonic()
        began_at_unix = time.time()
        deletion_count = reader.records.deletion_count
        admin = self._client.async_admin()
        partition_count = None

        try:
            partition_count = await self._count_partitions()
            if added := [TopicPartition(self.topic, index) for index in range(len(reader.partitions), partition_count)]:
                reader.add_partitions(await admin.earliest_offsets(added))
            high_watermarks = await admin.latest_offsets(reader.partitions)
            # The consumer's end offsets stop at the first open transaction, and the admin client's do not.
            ends = await reader.consumer.latest_offsets(reader.partitions) if number == _LOAD else high_watermarks
        except errors.KafkaError as error:
            # Errors are fatal during the initial load, and if the topic itself has been deleted.
            is_deleted = partition_count is None and isinstance(error, errors.UnknownTopicOrPartitionError)
            if is_deleted or not error.retriable or not self._is_loaded:
                raise
            self._last_error = error
            return None

        self._last_error = None
        is_partial = any(end < high_watermarks[partition] for partition, end in ends.items())
        return _Check(number, began_at, began_at_unix, ends, dict(ends), deletion_count, is_partial)

    async def _count_partitions(self) -> int:
        """Return the number of partitions. Raise if the topic was deleted."""
        [topic] = await self._client.async_admin().describe_topics([self.topic])
        self._topic_id = self._topic_id or topic.id
        if topic.id is not None and topic.id != self._topic_id:
            raise errors.UnknownTopicOrPartitionError("the topic was deleted and recreated: create a new mapping")
        return len(topic.partitions)

    def _mark_check_reached(self, reader: Reader, check: _Check) -> None:
        """Record that the reader has reached a check: expose its records, and release the check's waiters."""
        reader.records.forget_deletions(check.deletion_count)
        with self._lock:
            if not self._is_stopped:
                # During a reload, lookups have used the previous reader's records until now.
                self.records = reader.records
                if not check.is_partial:
                    self.fresh_at = check.began_at
                self._loaded_at = min(self._loaded_at, monotonic())
                self.failure = None
                self._is_loaded = True
        self._release_waiters(check.number)

    async def _warn_when_stale(self) -> NoReturn:
        """Warn each time the mapping becomes stale. A check cannot do this, because its requests may hang."""
        was_stale = False
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            # A long initial load is no reason to warn, and neither is a transaction that ends soon after it.
            is_stale = monotonic() - max(self.fresh_at, self._loaded_at) >= STALE_AFTER
            if is_stale and not was_stale:
                staleness = monotonic() - self.fresh_at
                missing = f"the records of the last {staleness:.0f} s" if staleness < math.inf else "records of any age"
                LOG.warning("the mapping of topic %r may lack %s: %s", self.topic, missing, self.describe_delay())
            was_stale = is_stale


_RUNNING: set[Follower] = set()


def _abandon_all() -> None:
    # The followers stay in the set, because freeing their event loops would affect the parent's file descriptors.
    for follower in _RUNNING:
        follower._fail_after_fork()


after_fork(_abandon_all)
