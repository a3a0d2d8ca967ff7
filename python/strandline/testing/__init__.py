"""Test helpers for creating clusters and topics and reporting their contents.

These helpers back the fixtures of the `pytest_strandline` plugin. They do not depend on pytest, so
you can also use them with other test runners.

Examples
--------
>>> from strandline.testing import ClusterSpec, Clusters, TopicFactory
>>> with Clusters() as clusters:
...     cluster = clusters.get(ClusterSpec())
...     topic = TopicFactory(cluster, "test_prices[UA]")()
...     with cluster.producer() as producer:
...         _ = producer.send(topic, key="UA", value="119.00")
...     print(topic, [message.value for message in topic.messages()])
test_prices-UA [b'119.00']
"""

from __future__ import annotations

import hashlib
import inspect
import itertools
import logging
import operator
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from strandline._base.arguments import convert
from strandline._base.clock import monotonic
from strandline._base.system import locked
from strandline._strandline import Client, Cluster, Message, Topic
from strandline.errors import ClosedError, KafkaError, TopicAlreadyExistsError
from strandline.testing._container import KafkaContainer, RedpandaContainer
from strandline.testing._seeds import fill
from strandline.testing._waiting import POLL_INTERVAL, Wait

if TYPE_CHECKING:
    from types import TracebackType

    from typing_extensions import Self

    from strandline.types import Acl
    from strandline.typing import Duration

# Kafka allows topic names of up to 249 characters; the rest is for the suffixes that make them unique.
_NAME = 200
# How long a report may read, in seconds, and how much of it is shown.
_PATIENCE = 5.0
_RECORDS = 20
_TOPICS = 10
_WIDTH = 80
# How long one health check may take, in seconds. A wait can be cancelled only between checks.
_HEALTH_CHECK = 1.0


@dataclass(frozen=True)
class ClusterSpec:
    """The configuration of a test cluster. Tests with equal specs share a cluster."""

    config: tuple[tuple[str, Any], ...] = ()
    """Broker configs as `(name, value)` pairs, using Kafka's dotted names."""
    clock: Literal["system", "manual"] = "system"
    """Whether to use the system clock or a manual clock that the test advances."""
    tls: bool = False
    """Whether connections use TLS."""
    users: tuple[tuple[str, str], ...] = ()
    """Users as `(name, password)` pairs. If empty, authentication is disabled."""
    acls: tuple[Acl, ...] | None = None
    """Permissions granted to the users. `None` allows everything."""
    seed: Callable[[Cluster], object] | None = None
    """A function that populates the cluster. It runs once, and each test gets a fork of the result."""
    brokers: int = 1
    """The number of brokers."""

    def start(self, from_snapshot: Path | None = None) -> Cluster:
        """Start a cluster with this configuration and a schema registry, without calling `seed`.

        Parameters
        ----------
        from_snapshot : Path, optional
            Snapshot to start from.

        Returns
        -------
        Cluster
            The running cluster.
        """
        return Cluster(
            from_snapshot=from_snapshot,
            brokers=self.brokers,
            config=dict(self.config),
            clock=self.clock,
            tls=self.tls,
            users=dict(self.users),
            acls=self.acls,
            schema_registry=True,
        )

    def but(
        self,
        config: Mapping[str, Any],
        clock: Literal["system", "manual"] | None = None,
        tls: bool | None = None,
        users: Mapping[str, str] | None = None,
        acls: Iterable[Acl] | None = None,
        seed: Callable[[Cluster], object] | None = None,
        brokers: int | None = None,
    ) -> ClusterSpec:
        """Copy the spec, overriding the given settings.

        Parameters
        ----------
        config : dict
            Broker configs to add or override, using Kafka's dotted names.
        clock : {"system", "manual"}, optional
            Clock to use.
        tls : bool, optional
            Whether connections use TLS.
        users : dict of str to str, optional
            Usernames mapped to passwords.
        acls : list of Acl, optional
            Permissions to grant to the users.
        seed : callable, optional
            Function that populates the cluster.
        brokers : int, optional
            Number of brokers.

        Returns
        -------
        ClusterSpec
            The new spec. Omitted settings keep their current values.
        """
        return ClusterSpec(
            tuple(sorted({**dict(self.config), **config}.items())),
            clock or self.clock,
            self.tls if tls is None else tls,
            self.users if users is None else tuple(sorted(users.items())),
            self.acls if acls is None else tuple(acls),
            seed or self.seed,
            self.brokers if brokers is None else brokers,
        )


def _is_open(cluster: Cluster) -> bool:
    try:
        cluster.admin()
    except ClosedError:
        return False
    return True


def _is_down(cluster: Cluster | Client) -> bool:
    """Return whether no broker runs. Only a cluster in this process can know that without waiting."""
    return isinstance(cluster, Cluster) and all(broker.state != "running" for broker in cluster.brokers)


def _is_healthy(cluster: Cluster) -> bool:
    if _is_down(cluster):
        return False
    try:
        cluster.wait_healthy(_HEALTH_CHECK)
    except TimeoutError:
        return False
    return True


class Clusters:
    """A pool of clusters for a test session. Each cluster starts on first use.

    Parameters
    ----------
    shared : Path, optional
        Directory shared between worker processes, so that each seed function runs only once across all
        of them.
    """

    def __init__(self, shared: Path | None = None) -> None:
        """Create an empty set of clusters."""
        self._running: list[tuple[ClusterSpec, Cluster]] = []
        self._shared = shared
        # A cluster that is healed with the others, and that its owner closes.
        self._watched: list[Cluster] = []

    def _watch(self, cluster: Cluster) -> None:
        self._watched = [cluster]

    def _all(self) -> list[Cluster]:
        return [*self._watched, *(cluster for _, cluster in self._running)]

    def running(self, spec: ClusterSpec) -> Cluster | None:
        """Return the running cluster for a spec, or `None` if there is none.

        Parameters
        ----------
        spec : ClusterSpec
            Configuration of the cluster to look up.
        """
        return next((cluster for known, cluster in self._running if known == spec and _is_open(cluster)), None)

    def get(self, spec: ClusterSpec) -> Cluster:
        """Return the cluster for a spec, starting it if necessary.

        Parameters
        ----------
        spec : ClusterSpec
            Cluster configuration.
        """
        cluster = self.running(spec)
        if cluster is None:
            cluster = spec.start()
            self._running.append((spec, cluster))
        return cluster

    def copy(self, spec: ClusterSpec, name: str | None = None) -> Cluster:
        """Fork a seeded cluster, running its seed function first if necessary.

        Parameters
        ----------
        spec : ClusterSpec
            Cluster configuration, which must include a `seed`.
        name : str, optional
            Name that identifies the seed across worker processes. Defaults to the function's qualified name,
            which is the same for all closures from one factory. A seed callable without a name runs once per
            process.

        Returns
        -------
        Cluster
            A new fork, which the caller must close.
        """
        seeded = self.running(spec)
        if seeded is None:
            seeded = self._seeded(spec, name)
            self._running.append((spec, seeded))
        return seeded.fork()

    def _seeded(self, spec: ClusterSpec, name: str | None) -> Cluster:
        assert spec.seed is not None
        if name is None and inspect.isfunction(spec.seed):
            name = f"{spec.seed.__module__}.{spec.seed.__qualname__}"
        if self._shared is None or name is None:
            cluster = spec.start()
            try:
                fill(cluster, spec.seed)
            except BaseException:
                cluster.close()
                raise
            return cluster
        # The first process fills a cluster, and the others wait for its snapshot.
        text = f"{name} {replace(spec, seed=None)}"
        snapshot = self._shared / hashlib.sha256(text.encode()).hexdigest()[:16]
        self._shared.mkdir(parents=True, exist_ok=True)
        with locked(snapshot.with_suffix(".lock")):
            if not snapshot.exists():
                with spec.start() as cluster:
                    fill(cluster, spec.seed)
                    cluster.snapshot(snapshot)
        return spec.start(from_snapshot=snapshot)

    def stop(self, spec: ClusterSpec) -> None:
        """Stop the cluster for a spec, if it is running.

        Parameters
        ----------
        spec : ClusterSpec
            Configuration of the cluster to stop.
        """
        cluster = self.running(spec)
        if cluster is not None:
            self._running.remove((spec, cluster))
            cluster.close()

    def are_up(self) -> bool:
        """Return whether every broker in every open cluster is running and not paused."""
        for cluster in self._all():
            with suppress(ClosedError):
                # This raises for a closed cluster, whose brokers count as stopped.
                cluster.admin()
                if any(broker.state != "running" for broker in cluster.brokers):
                    return False
        return True

    def heal(self) -> None:
        """Clear all faults in the open clusters, and wait for stopped brokers to recover."""
        were_up = self.are_up()
        for cluster in self._all():
            with suppress(ClosedError):
                cluster.heal()
                if not were_up:
                    cluster.wait_healthy()

    def close(self) -> None:
        """Stop all clusters."""
        while self._running:
            self._running.pop()[1].close()

    def __enter__(self) -> Self:
        """Return the object itself."""
        return self

    def __exit__(self, *_exception: type[BaseException] | BaseException | TracebackType | None) -> None:
        """Stop all clusters."""
        self.close()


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
        """Create the object for an existing topic of a cluster."""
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
        if _is_down(self.cluster) and not wait.until(lambda: _is_healthy(self.cluster)):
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
        """Count the records before `ends` that a group has not committed, in the partitions that have any."""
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
        __tracebackhide__ = True
        wanted = operator.index(count or 0)
        if wanted < 0:
            raise ValueError(f"count is {wanted}: it must be at least 0")
        self._wait_for_broker(wait)
        if wanted:
            self._wait_for_topic(wait)
        found = self._read(isolation_level)
        if len(found) < wanted:
            level = isolation_level or "read_uncommitted"
            with self.cluster.consumer(self.name, start="earliest", isolation_level=level) as consumer:
                arrived = 0
                while arrived < wanted and not wait.is_over:
                    arrived += len(consumer.poll(timeout=POLL_INTERVAL))
            found = self._read(isolation_level)
        if isolation_level is None and found and self.cluster.admin().list_transactions():
            committed = {(message.partition, message.offset) for message in self._read("read_committed")}
            if others := [message for message in found if (message.partition, message.offset) not in committed]:
                logging.getLogger("strandline").warning(
                    "messages() returns %d record(s) of %s that a read_committed consumer would not receive, because "
                    "a transaction is open or aborted: pass isolation_level='read_committed' or 'read_uncommitted'",
                    len(others),
                    self.name,
                )
        if len(found) < wanted:
            lines = "".join(f"\n  partition {message.partition}  {_line(message)}" for message in found[-_RECORDS:])
            problem = f"{len(found)} of {wanted} records arrived in {self.name} within {wait.timeout} s"
            raise wait.failure(problem + lines)
        return found

    def _read(self, isolation_level: str | None) -> list[Message]:
        if isolation_level in (None, "read_uncommitted"):
            return _last_messages(self.cluster, self.name)
        config = {"auto.offset.reset": "earliest", "isolation.level": isolation_level, "fetch.max.wait.ms": 10}
        # An existing topic may well be empty, which needs no warning about its name.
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
    partitions : int, optional
        Alias for `num_partitions`.
    """

    def __init__(
        self,
        cluster: Cluster,
        test: str,
        num_partitions: int | None = None,
        config: Mapping[str, Any] | None = None,
        *,
        partitions: int | None = None,
    ) -> None:
        """Create topics in this cluster for the test with this name."""
        self.cluster = cluster
        self.made: list[KafkaTopic] = []
        self._base = re.sub(r"[^a-zA-Z0-9_-]+", "-", test).strip("-")[:_NAME] or "test"
        count = convert.either(num_partitions=num_partitions, partitions=partitions)
        self._partitions = 1 if count is None else count
        self._config = dict(config or {})

    def __call__(
        self,
        suffix: str = "",
        *,
        num_partitions: int | None = None,
        config: Mapping[str, Any] | None = None,
        partitions: int | None = None,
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
        partitions : int, optional
            Alias for `num_partitions`.

        Returns
        -------
        KafkaTopic
            The new topic.
        """
        base = f"{self._base}-{suffix}" if suffix else self._base
        count = convert.either(num_partitions=num_partitions, partitions=partitions)
        count = self._partitions if count is None else count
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
        there = set(admin.list_topics())
        made = [topic.name for topic in self.made if topic in there]
        self.made.clear()
        if made:
            admin.delete_topics(made)


def _last_messages(
    cluster: Cluster, topic: str, most: int | None = None, patience: float | None = None
) -> list[Message]:
    """Read the last records of each partition, or all of them, as a consumer sees them."""
    known = cluster.topic(topic)
    ends = known.latest_offsets()
    ranges = {
        (topic, index): (start if most is None else max(start, end - most), end)
        for index, (start, end) in enumerate(zip(known.earliest_offsets(), ends, strict=True))
        if start < end
    }
    found: list[Message] = []
    if not ranges:
        return found
    until = None if patience is None else monotonic() + patience
    with cluster.consumer() as consumer:
        consumer.assign(list(ranges))
        for partition, (start, _) in ranges.items():
            consumer.seek(partition, start)
        while any(consumer.position(partition) < end for partition, (_, end) in ranges.items()):
            if until is not None and monotonic() > until:
                break
            found += consumer.poll(timeout=0.1)
    here = [message for message in found if message.offset < ends[message.partition]]
    return sorted(here, key=lambda message: (message.partition, message.offset))


def report(cluster: Cluster, topics: Iterable[str]) -> str:
    """Summarize the contents of topics for a test failure report.

    Parameters
    ----------
    cluster : Cluster
        Cluster that hosts the topics.
    topics : iterable of str
        Names of the topics to summarize.

    Returns
    -------
    str
        Each topic's record count and the last records in each partition.
    """
    names = list(dict.fromkeys(topics))
    lines: list[str] = []
    for name in names[:_TOPICS]:
        try:
            lines += _summary(cluster, name)
        except KafkaError as error:
            lines.append(f"{name}: could not be read: {error}")
    if len(names) > _TOPICS:
        lines.append(f"and {len(names) - _TOPICS} more topics: {', '.join(names[_TOPICS:])}"[: 2 * _WIDTH])
    return "\n".join(lines)


def _summary(cluster: Cluster, name: str) -> list[str]:
    topic = cluster.topic(name)
    ranges = enumerate(zip(topic.earliest_offsets(), topic.latest_offsets(), strict=True))
    counts = list(cluster.admin().count_records({(name, partition): offsets for partition, offsets in ranges}).values())
    count = sum(counts)
    partitions = f"{len(counts)} partition{'' if len(counts) == 1 else 's'}"
    lines = [f"{name}: {count:,} record{'' if count == 1 else 's'} in {partitions}"]
    last: dict[int, list[Message]] = {}
    for message in _last_messages(cluster, name, _RECORDS, _PATIENCE):
        last.setdefault(message.partition, []).append(message)
    for partition, messages in last.items():
        shown = "" if len(messages) == counts[partition] else f", the last {len(messages)} of {counts[partition]:,}"
        lines.append(f"  partition {partition}{shown}")
        lines += [f"    {_line(message)}" for message in messages]
    return lines


def _line(message: Message) -> str:
    moment = message.datetime
    parts = [f"offset {message.offset}", f"{moment:%H:%M:%S}.{message.timestamp % 1000:03}" if moment else "no time"]
    parts += [f"key={_short(message.key)}", f"value={_short(message.value)}"]
    if message.headers:
        parts.append("headers=" + _cut(", ".join(f"{key}={value!r}" for key, value in message.headers)))
    return "  ".join(parts)


def _short(value: bytes | None) -> str:
    """Return bytes as text if they are valid text."""
    if value is None:
        return "None"
    cut = value[: 4 * _WIDTH]
    try:
        text = cut.decode()
    except UnicodeDecodeError:
        text = ""
    shown = repr(text if text.isprintable() and (text or not cut) else cut)
    return _cut(shown) + (f" ({len(value):,} bytes)" if len(shown) > _WIDTH or len(cut) < len(value) else "")


def _cut(text: str) -> str:
    return text if len(text) <= _WIDTH else text[: _WIDTH - 3] + "..."


__all__ = ["ClusterSpec", "Clusters", "KafkaContainer", "KafkaTopic", "RedpandaContainer", "TopicFactory", "report"]
