"""Wakes an idle job when a new record arrives.

A consumer long-polls the brokers. The fetched records are only a wake-up signal and are discarded, because each
micro-batch reads from the checkpointed offsets. A lost signal therefore only delays the micro-batch until the job's
next poll.

The consumer is asynchronous and runs on its own thread. A blocking consumer would wake ten times a second to check for
Ctrl-C, which would dominate the CPU usage of an idle job.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from concurrent import futures
from typing import TYPE_CHECKING

from strandline import errors
from strandline._base.clock import monotonic
from strandline._base.tracing import untraced
from strandline._jobs.identity import STATE_SUFFIX
from strandline._jobs.registry import STATUS_KEY
from strandline.types import TopicPartition

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from strandline._base.clients import Connected
    from strandline._base.partitions import Partition
    from strandline._strandline import AsyncConsumer, Message

LOG = logging.getLogger("strandline")
# Initial and maximum interval for polling the inputs, in seconds. Polling detects new partitions and deletions, which
# produce no wake-up signal. The interval doubles while the job is idle.
POLL_INTERVAL = 0.1
MAX_POLL_INTERVAL = 10.0
# Maximum interval between checks for a stop request during a wait, in seconds.
_MAX_STOP_CHECK_INTERVAL = 0.5
# Override the client's configs so that the consumer has no group and a fetch returns after the first record batch.
_CONFIGS = {
    "group.id": "",
    "enable.auto.commit": False,
    "auto.offset.reset": "latest",
    "allow.auto.create.topics": False,
    "isolation.level": "read_committed",
    "fetch.min.bytes": 1,
    "fetch.max.wait.ms": 10_000,
    "max.partition.fetch.bytes": 1,
    "max.poll.records": 100,
}


class Arrivals:
    """Waits for committed records. Connects lazily, so a job that is never idle opens no extra connections."""

    def __init__(
        self,
        client: Connected,
        pause: Callable[[float], object],
        stopped: futures.Future[bool] | None = None,
        *,
        on_idle: Callable[[float], object] | None = None,
    ) -> None:
        """Initialize without connecting.

        `pause` raises once the job is stopped. Waits poll `pause`, unless the `stopped` future is available to signal
        the stop. `on_idle` is called before each wait with the wait's maximum duration.
        """
        self._on_idle = on_idle
        self._client = client
        self._pause = pause
        self._stop_signals = [] if stopped is None else [stopped]
        self._loop: asyncio.AbstractEventLoop | None = None
        self._consumer: AsyncConsumer | None = None
        self._assigned: set[Partition] = set()
        self._ends: dict[Partition, int] = {}
        # The default timeout of the next wait, in seconds.
        self.poll_interval = POLL_INTERVAL

    def close(self) -> None:
        """Close the connections."""
        if (loop := self._loop) is not None:
            self._loop = None
            try:
                asyncio.run_coroutine_threadsafe(self._close_consumer(), loop).result()
            finally:
                loop.call_soon_threadsafe(loop.stop)

    def wait(self, ends: Mapping[Partition, int], seconds: float | None = None) -> None:
        """Wait until a partition has a record at or after its offset in `ends`, or until the timeout.

        `seconds` defaults to `poll_interval`, which doubles with each wait, up to a limit, while the inputs are idle.
        Calls to `_pause` raise if the job has been stopped.
        """
        # Ignore state topics, because heartbeats advance their end offsets even when nothing happens.
        data_ends = {key: end for key, end in ends.items() if not key[0].endswith(STATE_SUFFIX)}
        if data_ends != self._ends or not ends:
            self._ends = data_ends
            self.poll_interval = POLL_INTERVAL

        seconds = self.poll_interval if seconds is None else seconds
        # The main thread must wake up to handle Ctrl-C.
        must_poll = not self._stop_signals or threading.current_thread() is threading.main_thread()
        stop_check_interval = min(self.poll_interval / 4, _MAX_STOP_CHECK_INTERVAL) if must_poll else None
        self.poll_interval = min(2 * self.poll_interval, MAX_POLL_INTERVAL)

        self._pause(0)
        if self._on_idle is not None:
            self._on_idle(seconds)
        if not ends:
            self._pause(seconds)
            return

        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            threading.Thread(target=_run_loop, args=[self._loop], name="strandline-arrivals", daemon=True).start()

        arrival = asyncio.run_coroutine_threadsafe(self._await_record(dict(ends), seconds), self._loop)
        try:
            awaited = [arrival, *self._stop_signals]
            while arrival not in futures.wait(awaited, stop_check_interval, futures.FIRST_COMPLETED).done:
                self._pause(0)
            if arrival.result():
                self.poll_interval = POLL_INTERVAL
        except errors.KafkaError as error:
            # Leave error handling to the job's own requests.
            LOG.debug("could not wait for records: %s", error)
            self._pause(min(POLL_INTERVAL, seconds))
        finally:
            arrival.cancel()

    async def _await_record(self, ends: Mapping[Partition, int], seconds: float) -> bool:
        """Return whether a record arrived before the timeout."""
        deadline = monotonic() + seconds

        if self._consumer is None:
            self._consumer = self._client.async_consumer(config=_CONFIGS)
        if ends.keys() != self._assigned:
            self._consumer.assign([TopicPartition(*key) for key in ends])
            # Partitions that were already assigned keep their positions.
            for key in ends.keys() - self._assigned:
                self._consumer.seek(TopicPartition(*key), ends[key])
            self._assigned = set(ends)

        while (remaining := deadline - monotonic()) > 0:
            if await _poll_for_new_records(self._consumer, ends, remaining):
                return True
        return False

    async def _close_consumer(self) -> None:
        cancelled = asyncio.all_tasks() - {asyncio.current_task()}
        await asyncio.gather(*cancelled, return_exceptions=True)
        if self._consumer is not None:
            await self._consumer.close()


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    try:
        loop.run_forever()
    finally:
        loop.close()


async def _poll_for_new_records(consumer: AsyncConsumer, ends: Mapping[Partition, int], seconds: float) -> bool:
    """Poll once and return whether there are new records. If the consumer lags the job, seek to the job's offset."""
    with untraced():
        polling = consumer.poll(timeout=seconds)
    messages = await polling

    positions = {(message.topic, message.partition): message.offset + 1 for message in messages}
    for key, position in positions.items():
        if position < ends[key]:
            consumer.seek(TopicPartition(*key), ends[key])

    unread = [message for message in messages if message.offset >= ends[message.topic, message.partition]]
    return not all(map(_is_job_status, unread))


def _is_job_status(message: Message) -> bool:
    return message.topic.endswith(STATE_SUFFIX) and (message.key or b"").startswith(STATUS_KEY)
