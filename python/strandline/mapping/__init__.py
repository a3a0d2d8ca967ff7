"""Read-only mappings that follow a topic, returned by `Topic.mapping` and `Topic.async_mapping`."""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Mapping
from concurrent import futures
from typing import TYPE_CHECKING, Any, NoReturn

from strandline import errors
from strandline._base.arguments import convert
from strandline._base.clock import monotonic
from strandline.mapping._follower import Follower
from strandline.mapping._formats import KEY_FORMAT_ADVICE, Formats

if TYPE_CHECKING:
    from collections.abc import Generator, Hashable, ItemsView, Iterator, ValuesView
    from typing import Self

    from strandline._base.clients import Connected
    from strandline.mapping._latest import Record
    from strandline.typing import Duration

__all__ = ["AsyncTopicMapping", "TopicMapping"]


class _BaseMapping(Mapping[Any, Any]):
    """Methods shared by `TopicMapping` and `AsyncTopicMapping`."""

    def __init__(
        self, client: Connected, topic: str, key_format: str, value_format: str, timeout: float | None
    ) -> None:
        self._formats = Formats(key_format, value_format)
        self._load_timeout = _seconds(timeout)
        self._follower = Follower(client, topic, self._formats)
        weakref.finalize(self, self._follower.close).atexit = False

    @property
    def topic(self) -> str:
        """The topic name."""
        return self._follower.topic

    @property
    def staleness(self) -> float:
        """How far the mapping may lag behind the topic, in seconds.

        The mapping reflects every record that was written at least this long ago. It checks the topic once
        per second, so a healthy mapping reports up to about 1, even though records arrive within
        milliseconds. The value keeps growing while a partition is unavailable or a transaction stays open.
        If the mapping was loaded while a transaction was open, the value is `math.inf` until that transaction
        ends, because the records that it hides can have any age.
        """
        self._records()
        return monotonic() - self._follower.fresh_at

    def __getitem__(self, key: Any) -> Any:
        """Return the latest value of a key."""
        formats = self._formats
        record = self._records().get(formats.stored_key(key))
        if record is None:
            self._require_usable_keys()
            raise formats.missing_key(key)
        return formats.value_of(record)

    def __contains__(self, key: object) -> bool:
        """Return whether a key has a value, without decoding that value."""
        if self._formats.stored_key(key) in self._records():
            return True
        self._require_usable_keys()
        return False

    def __len__(self) -> int:
        """Return the number of keys."""
        count = len(self._records())
        self._require_usable_keys()
        return count

    def __iter__(self) -> Iterator[Any]:
        """Iterate over a snapshot of the keys."""
        keys = list(self._records())
        self._require_all_keys()
        return map(self._formats.public_key, keys)

    def copy(self) -> dict[Any, Any]:
        """Return a snapshot as a dict.

        Unlike `dict(mapping)`, this cannot fail because a key is deleted during the call.
        """
        formats = self._formats
        records = self._records().copy()
        self._require_all_keys()
        return {formats.public_key(key): formats.value_of(record) for key, record in records.items()}

    def items(self) -> ItemsView[Any, Any]:
        """Return a snapshot of the keys and values."""
        return self.copy().items()

    def values(self) -> ValuesView[Any]:
        """Return a snapshot of the values."""
        return self.copy().values()

    def __reduce__(self) -> NoReturn:
        """Raise `TypeError`, because a copy would not follow the topic."""
        raise TypeError("a topic mapping cannot be pickled: create one in each process, or pickle mapping.copy()")

    def __repr__(self) -> str:
        """Show the topic and the number of keys."""
        failure = self._follower.failure
        if failure is not None:
            return f"<{type(self).__name__}: {failure.message}>"
        count = len(self._follower.records.current)
        return f"<{type(self).__name__} of '{self.topic}': {count:,} {'key' if count == 1 else 'keys'}>"

    def _records(self) -> dict[Hashable, Record]:
        follower = self._follower
        # A follower that stops sets `failure` before it drops its records.
        records = follower.records.current
        if follower.failure is not None:
            follower.failure.raise_error()
        return records

    def _require_usable_keys(self) -> None:
        """Raise if every lookup would miss, although the topic has records."""
        if self._follower.records.has_only_unusable_keys:
            self._require_all_keys()

    def _require_all_keys(self) -> None:
        """Raise if the mapping cannot list every record under a decoded key."""
        records = self._follower.records
        if key_errors := records.undecodable_key_errors():
            raise ValueError(f"{key_errors[0]}. {KEY_FORMAT_ADVICE}")
        if records.keyless_count:
            problem = (
                f"topic {self.topic!r} has records without a key ({records.keyless_count:,}), which a mapping omits"
            )
            advice = 'send records with key=, or read the keyed records with topic.latest(errors="null")'
            raise ValueError(f"{problem}: {advice}")

    def _raise_if_wait_failed(self, future: futures.Future[None], timeout: float | None) -> None:
        """Raise if a wait ended because of its timeout or a failure."""
        if future.cancelled():
            problem = f"the mapping of topic {self.topic!r} did not catch up within {timeout:g} s"
            raise errors.RequestTimedOutError(f"{problem}: {self._follower.describe_delay()}")
        self._records()
        self._require_usable_keys()


class TopicMapping(_BaseMapping):
    """The latest value of each key in a topic, returned by `Topic.mapping`.

    This is a read-only `collections.abc.Mapping` that a background thread keeps current, like Kafka
    Streams' `GlobalKTable`. Any number of threads can read it. Iteration uses a snapshot.

    While the cluster is unavailable, lookups return the last known values and `staleness` grows. They
    raise once the mapping can no longer be updated: `ClosedError` after it or its client is closed,
    `ForkedError` in a forked child, and otherwise the error that stopped it, such as
    `UnknownTopicOrPartitionError` for a deleted topic.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    ...     _ = producer.send("stock", {"left": 5}, key="tea").result()
    ...     with cluster.topic("stock").mapping(key_format="text", value_format="json") as stock:
    ...         print(dict(stock))
    {'tea': {'left': 5}}
    """

    def __init__(
        self, client: Connected, topic: str, key_format: str, value_format: str, timeout: float | None
    ) -> None:
        """Load the mapping, with the arguments of `Topic.mapping`."""
        super().__init__(client, topic, key_format, value_format, timeout)
        try:
            self._wait(self._follower.load(), self._load_timeout)
        except BaseException:
            self._follower.close()
            raise

    def catch_up(self, timeout: Duration | None = 30.0) -> None:
        """Wait until the mapping reflects every record that the brokers have acknowledged so far.

        This includes waiting for open transactions to end, because they hide all later records.

        Parameters
        ----------
        timeout : float, str, timedelta or None, default 30.0
            Maximum time to wait, in seconds. `None` waits indefinitely.

        Raises
        ------
        RequestTimedOutError
            If the timeout expires. The mapping remains usable.
        """
        seconds = _seconds(timeout)
        self._wait(self._follower.catch_up(), seconds)

    def close(self) -> None:
        """Stop following the topic, and free the records and connections.

        Calling this method again has no effect.
        """
        self._follower.close().result()

    def _wait(self, future: futures.Future[None], timeout: float | None) -> None:
        try:
            futures.wait([future], timeout)
        finally:
            future.cancel()
        self._raise_if_wait_failed(future, timeout)

    def __enter__(self) -> Self:
        """Return the mapping itself."""
        return self

    def __exit__(self, *_exception: object) -> None:
        """Close the mapping."""
        self.close()


class AsyncTopicMapping(_BaseMapping):
    """The asyncio version of `TopicMapping`, returned by `Topic.async_mapping`.

    Await it, or use it in an `async with` block, to load it. Lookups never wait, so they are not awaited.
    Records are applied in a background thread, even while the event loop is busy.

    Examples
    --------
    >>> import asyncio
    >>> import strandline as sl
    >>> async def main():
    ...     async with sl.Cluster() as cluster, cluster.async_producer() as producer:
    ...         await producer.send("stock", {"left": 5}, key="tea")
    ...         async with cluster.topic("stock").async_mapping(value_format="json") as stock:
    ...             return stock["tea"]
    >>> asyncio.run(main())
    {'left': 5}
    """

    async def catch_up(self, timeout: Duration | None = 30.0) -> None:
        """Wait until the mapping reflects every record that the brokers have acknowledged so far.

        This includes waiting for open transactions to end, because they hide all later records.

        Parameters
        ----------
        timeout : float, str, timedelta or None, default 30.0
            Maximum time to wait, in seconds. `None` waits indefinitely.

        Raises
        ------
        RequestTimedOutError
            If the timeout expires. The mapping remains usable.
        """
        seconds = _seconds(timeout)
        self._records()
        await self._wait(self._follower.catch_up(), seconds)

    async def close(self) -> None:
        """Stop following the topic, and free the records and connections.

        Calling this method again has no effect.
        """
        await asyncio.wrap_future(self._follower.close())

    async def _wait(self, future: futures.Future[None], timeout: float | None) -> None:
        try:
            await asyncio.wait([asyncio.wrap_future(future)], timeout=timeout)
        finally:
            future.cancel()
        self._raise_if_wait_failed(future, timeout)

    def __await__(self) -> Generator[Any, None, Self]:
        """Load the mapping, and return it."""
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        """Load the mapping, and return it."""
        try:
            await self._wait(self._follower.load(), self._load_timeout)
        except BaseException:
            self._follower.close()
            raise
        return self

    async def __aexit__(self, *_exception: object) -> None:
        """Close the mapping."""
        await self.close()


def _seconds(timeout: Duration | None) -> float | None:
    if timeout is None:
        return None
    return min(convert.duration("timeout", timeout), threading.TIMEOUT_MAX)
