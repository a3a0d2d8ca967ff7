"""Topics that a test creates, reads and waits for."""

from __future__ import annotations

import itertools
import logging
import operator
import re
from typing import TYPE_CHECKING, Any, Literal

from strandline.errors import TopicAlreadyExistsError
from strandline.testing._health import is_down, is_healthy
from strandline.testing._report import SHOWN_RECORDS, format_message, last_messages
from strandline.testing._waiting import POLL_INTERVAL, Wait

if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Self

    from strandline._strandline import Cluster, Message, Topic
    from strandline.typing import Duration

# Maximum base name length. Kafka allows 249 characters, which leaves room for suffixes that make names unique.
_MAX_BASE_NAME_LENGTH = 200


class KafkaTopic(str):
    """A topic whose records a test can wait for.

    This is a `str` subclass whose value is the topic name, so you can pass it to any Kafka client.
    For a topic with a fixed name, create it directly: `KafkaTopic("orders", kafka_cluster)`.

    Parameters
    ----------
    name : str
        Topic name. If the topic does not exist yet, `messages(count)` waits for it to be created.
    cluster : Cluster
        Cluster that hosts the topic.
    """

    __slots__ = ("_cluster",)
    _cluster: Cluster

    def __new__(cls, name: str, cluster: Cluster) -> Self:
        """Create a handle for a topic in a cluster."""
        topic = super().__new__(cls, name)
        topic._cluster = cluster
        return topic

    @property
    def cluster(self) -> Cluster:
        """The cluster that hosts the topic."""
        return self._cluster

    @property
    def name(self) -> str:
        """The name as a plain `str`."""
        return str(self)

    @property
    def topic(self) -> Topic:
        """The underlying `Topic`, for scans and for inspecting partitions, offsets and configs."""
        return self.cluster.topic(self.name)

    def messages(
        self,
        count: int | None = None,
        timeout: Duration = 10.0,
        isolation_level: Literal["read_committed", "read_uncommitted"] | None = None,
    ) -> list[Message]:
        """Read all messages in the topic, optionally waiting for them to arrive.

        Parameters
        ----------
        count : int, optional
            Wait until the topic contains at least this many messages. By default, returns without waiting.
        timeout : float, str or timedelta, default 10.0
            Maximum time to wait, in seconds.
        isolation_level : {"read_committed", "read_uncommitted"}, optional
            Transaction isolation level. By default, messages from open and aborted transactions are
            included, and a warning is logged if there are any.

        Returns
        -------
        list of Message
            The messages, ordered by partition and offset.

        Raises
        ------
        AssertionError
            If fewer than `count` messages arrive in time. The error shows the messages that did arrive.

        Examples
        --------
        >>> import strandline as sl
        >>> from strandline.testing import TopicFactory
        >>> with sl.Cluster() as cluster, cluster.producer() as producer:
        ...     topic = TopicFactory(cluster, "test_checkout")()
        ...     _ = producer.send(topic, "tea")
        ...     [message.value for message in topic.messages(count=1)]
        [b'tea']
        """
        __tracebackhide__ = True
        return self._messages(count, isolation_level, Wait("messages", timeout))

    async def async_messages(
        self,
        count: int | None = None,
        timeout: Duration = 10.0,
        isolation_level: Literal["read_committed", "read_uncommitted"] | None = None,
    ) -> list[Message]:
        """Read all messages like `messages`, without blocking the event loop.

        Parameters
        ----------
        count : int, optional
            Wait until the topic contains at least this many messages. By default, returns without waiting.
        timeout : float, str or timedelta, default 10.0
            Maximum time to wait, in seconds.
        isolation_level : {"read_committed", "read_uncommitted"}, optional
            Transaction isolation level. By default, messages from open and aborted transactions are
            included, and a warning is logged if there are any.

        Returns
        -------
        list of Message
            The messages, ordered by partition and offset.

        Raises
        ------
        AssertionError
            If fewer than `count` messages arrive in time. The error shows the messages that did arrive.

        Examples
        --------
        >>> import asyncio
        >>> import strandline as sl
        >>> from strandline.testing import KafkaTopic
        >>> with sl.Cluster() as cluster, cluster.producer() as producer:
        ...     _ = producer.send("orders", "tea").result()
        ...     [message] = asyncio.run(KafkaTopic("orders", cluster).async_messages(1))
        >>> message.value
        b'tea'
        """
        __tracebackhide__ = True
        wait = Wait("messages", timeout)
        return await wait.in_thread(lambda: self._messages(count, isolation_level, wait))

    def wait_for_group(self, group_id: str, timeout: Duration = 30.0) -> None:
        """Wait until a group has committed every record that the topic contains at the time of the call.

        Records that a producer has not delivered yet do not count, so flush the producer first.

        Parameters
        ----------
        group_id : str
            Consumer group or share group. It does not need to exist yet.
        timeout : float, str or timedelta, default 30.0
            Maximum time to wait, in seconds.

        Raises
        ------
        AssertionError
            If the group does not catch up in time. The error shows the lag of each partition.

        Examples
        --------
        >>> import strandline as sl
        >>> from strandline.testing import KafkaTopic
        >>> with sl.Cluster() as cluster, cluster.producer() as producer:
        ...     _ = producer.send("orders", "tea").result()
        ...     with cluster.consumer("orders", group_id="billing", start="earliest", stop_at_end=True) as consumer:
        ...         orders = list(consumer)
        ...     KafkaTopic("orders", cluster).wait_for_group("billing")
        """
        __tracebackhide__ = True
        self._wait_for_group(group_id, Wait("wait_for_group", timeout))

    async def async_wait_for_group(self, group_id: str, timeout: Duration = 30.0) -> None:
        """Wait for a group like `wait_for_group`, without blocking the event loop.

        Parameters
        ----------
        group_id : str
            Consumer group or share group. It does not need to exist yet.
        timeout : float, str or timedelta, default 30.0
            Maximum time to wait, in seconds.

        Raises
        ------
        AssertionError
            If the group does not catch up in time. The error shows the lag of each partition.

        Examples
        --------
        >>> import asyncio
        >>> import strandline as sl
        >>> from strandline.testing import KafkaTopic
        >>> with sl.Cluster() as cluster, cluster.producer() as producer:
        ...     _ = producer.send("orders", "tea").result()
        ...     with cluster.consumer("orders", group_id="billing", start="earliest", stop_at_end=True) as consumer:
        ...         orders = list(consumer)
        ...     asyncio.run(KafkaTopic("orders", cluster).async_wait_for_group("billing"))
        """
        __tracebackhide__ = True
        wait = Wait("wait_for_group", timeout)
        await wait.in_thread(lambda: self._wait_for_group(group_id, wait))

    def _wait_for_broker(self, wait: Wait) -> None:
        __tracebackhide__ = True
        if is_down(self.cluster) and not wait.until(lambda: is_healthy(self.cluster)):
            raise wait.failure(f"no broker started within {wait.timeout} s, so {self.name} cannot be read")

    def _wait_for_topic(self, wait: Wait) -> None:
        __tracebackhide__ = True
        if not wait.until(lambda: self.name in self.cluster.admin().list_topics(internal=True)):
            raise wait.failure(f"topic {self.name!r} was not created within {wait.timeout} s")

    def _wait_for_group(self, group_id: str, wait: Wait) -> None:
        __tracebackhide__ = True
        self._wait_for_broker(wait)
        self._wait_for_topic(wait)

        ends = self.topic.latest_offsets()
        if wait.until(lambda: not self._lag(group_id, ends)):
            return
        if lag := self._lag(group_id, ends):
            lines = "".join(f"\n  partition {index}: {count:,} record(s) behind" for index, count in lag.items())
            raise wait.failure(f"group {group_id!r} did not catch up with {self.name} within {wait.timeout} s{lines}")

    def _lag(self, group_id: str, ends: list[int]) -> dict[int, int]:
        """Count the records before `ends` that a group has not committed, omitting partitions with no lag."""
        progress = self.cluster.group(group_id).lag()
        committed = {name.partition: lag.committed for name, lag in progress.items() if name.topic == self.name}

        starts = self.topic.earliest_offsets()
        ranges = {}
        for partition, end in enumerate(ends):
            position = max(starts[partition], committed.get(partition, 0))
            if position < end:
                ranges[self.name, partition] = (position, end)

        counts = self.cluster.admin().count_records(ranges) if ranges else {}
        return {name.partition: count for name, count in counts.items() if count}

    def _messages(self, count: int | None, isolation_level: str | None, wait: Wait) -> list[Message]:
        """Return all records of the topic, after waiting for at least `count`. Fail the test on a timeout."""
        __tracebackhide__ = True
        min_count = operator.index(count or 0)
        if min_count < 0:
            raise ValueError(f"count is {min_count}: it must be at least 0")

        self._wait_for_broker(wait)
        if min_count:
            self._wait_for_topic(wait)

        messages = self._read(isolation_level)
        if len(messages) < min_count:
            level = isolation_level or "read_uncommitted"
            with self.cluster.consumer(self.name, start="earliest", isolation_level=level) as consumer:
                arrived = 0
                while arrived < min_count and not wait.is_over:
                    arrived += len(consumer.poll(timeout=POLL_INTERVAL))
            messages = self._read(isolation_level)

        if isolation_level is None and messages and self.cluster.admin().list_transactions():
            self._warn_of_uncommitted(messages)

        if len(messages) < min_count:
            lines = "".join(
                f"\n  partition {message.partition}  {format_message(message)}" for message in messages[-SHOWN_RECORDS:]
            )
            problem = f"{len(messages)} of {min_count} records arrived in {self.name} within {wait.timeout} s"
            raise wait.failure(problem + lines)
        return messages

    def _warn_of_uncommitted(self, messages: list[Message]) -> None:
        committed = {(message.partition, message.offset) for message in self._read("read_committed")}
        uncommitted = [message for message in messages if (message.partition, message.offset) not in committed]
        if uncommitted:
            logging.getLogger("strandline").warning(
                "messages() returns %d record(s) of %s that a read_committed consumer would not receive, because "
                "a transaction is open or aborted: pass isolation_level='read_committed' or 'read_uncommitted'",
                len(uncommitted),
                self.name,
            )

    def _read(self, isolation_level: str | None) -> list[Message]:
        if isolation_level in (None, "read_uncommitted"):
            return last_messages(self.cluster, self.name)
        config = {"auto.offset.reset": "earliest", "isolation.level": isolation_level, "fetch.max.wait.ms": 10}
        # If the topic exists, disable auto-creation, so that an empty topic does not trigger a warning about its name.
        config["allow.auto.create.topics"] = self.name not in self.cluster.topics()
        with self.cluster.consumer(self.name, stop_at_end=True, config=config) as consumer:
            return sorted(consumer, key=lambda message: (message.partition, message.offset))

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        """Pickle only the name, because the cluster exists only in this process."""
        return str, (self.name,)


class TopicFactory:
    """A callable that creates uniquely named topics for a test.

    Parameters
    ----------
    cluster : Cluster
        Cluster to create the topics in.
    test : str
        Test name, used as the prefix of each topic name.
    num_partitions : int, default 1
        Default number of partitions per topic.
    config : dict, optional
        Kafka topic configs to apply to every topic.
    """

    def __init__(
        self,
        cluster: Cluster,
        test: str,
        num_partitions: int = 1,
        config: Mapping[str, Any] | None = None,
    ) -> None:
        """Create topics in this cluster for the test with this name."""
        self.cluster = cluster
        self.made: list[KafkaTopic] = []
        self._base_name = re.sub(r"[^a-zA-Z0-9_-]+", "-", test).strip("-")[:_MAX_BASE_NAME_LENGTH] or "test"
        self._partitions = num_partitions
        self._config = dict(config or {})

    def __call__(
        self,
        suffix: str = "",
        *,
        num_partitions: int | None = None,
        config: Mapping[str, Any] | None = None,
    ) -> KafkaTopic:
        """Create a topic.

        Parameters
        ----------
        suffix : str, optional
            Text to append to the topic name.
        num_partitions : int, optional
            Number of partitions. Defaults to the factory's setting.
        config : dict, optional
            Topic configs that extend or override the factory's configs.

        Returns
        -------
        KafkaTopic
            The new topic.
        """
        base = f"{self._base_name}-{suffix}" if suffix else self._base_name
        count = self._partitions if num_partitions is None else num_partitions
        config = {**self._config, **(config or {})}

        for number in itertools.count(1):
            name = base if number == 1 else f"{base}-{number}"
            try:
                self.cluster.create_topic(name, num_partitions=count, config=config)
            except TopicAlreadyExistsError:
                continue
            break

        topic = KafkaTopic(name, self.cluster)
        self.made.append(topic)
        return topic

    def close(self) -> None:
        """Delete all remaining topics created by this factory."""
        admin = self.cluster.admin()
        existing = set(admin.list_topics())
        made = [topic.name for topic in self.made if topic in existing]
        self.made.clear()
        if made:
            admin.delete_topics(made)
