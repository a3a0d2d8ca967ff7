"""Fixtures that depend on a cluster, each available with a `kafka_` and a `strandline_` prefix.

Each fixture depends only on fixtures with the same prefix. Overriding `kafka_cluster` or `kafka_topic` in a project
therefore affects the other `kafka_` fixtures, but not the `strandline_` fixtures.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest

from pytest_strandline import _options

if TYPE_CHECKING:
    from contextlib import ExitStack

    from pytest_strandline import _Run
    from strandline import AsyncProducer, Cluster, Consumer, Producer
    from strandline.testing import KafkaTopic, TopicFactory

_NAMES = ("bootstrap", "schema_registry", "topic_factory", "topic", "producer", "async_producer", "consumer")
__all__ = [f"{prefix}_{name}" for prefix in ("kafka", "strandline") for name in _NAMES]
__all__ += ["_kafka_topics"]


@pytest.fixture(scope="session")
def kafka_bootstrap(kafka_cluster: Cluster) -> str:
    """The bootstrap servers of `kafka_cluster`, for use with any Kafka client."""
    return kafka_cluster.bootstrap_servers


@pytest.fixture(scope="session")
def strandline_bootstrap(strandline_cluster: Cluster) -> str:
    """The bootstrap servers of `strandline_cluster`, for use with any Kafka client."""
    return strandline_cluster.bootstrap_servers


@pytest.fixture(scope="session")
def kafka_schema_registry(kafka_cluster: Cluster, _kafka_run: _Run) -> str:
    """The schema registry URL of `kafka_cluster`. Registered schemas persist until the cluster stops."""
    return _registry(kafka_cluster, _kafka_run)


@pytest.fixture(scope="session")
def strandline_schema_registry(strandline_cluster: Cluster, _kafka_run: _Run) -> str:
    """The schema registry URL of `strandline_cluster`."""
    return _registry(strandline_cluster, _kafka_run)


def _registry(cluster: Cluster, run: _Run) -> str:
    return run.listening.registry if run.listening and run.is_listening(cluster) else cluster.schema_registry_url


@pytest.fixture
def kafka_topic_factory(
    request: pytest.FixtureRequest, kafka_cluster: Cluster, _kafka_run: _Run, _kafka_cleanup: ExitStack
) -> TopicFactory:
    """A function that creates topics for this test, with optional `suffix`, `num_partitions` and `config`."""
    return _factory(request.node, kafka_cluster, _kafka_run, _kafka_cleanup)


@pytest.fixture
def strandline_topic_factory(
    request: pytest.FixtureRequest, strandline_cluster: Cluster, _kafka_run: _Run, _kafka_cleanup: ExitStack
) -> TopicFactory:
    """A function that creates topics for this test in `strandline_cluster`."""
    return _factory(request.node, strandline_cluster, _kafka_run, _kafka_cleanup)


def _factory(node: Any, cluster: Cluster, run: _Run, cleanup: ExitStack) -> TopicFactory:
    """Return the test's topic factory for a cluster, creating it on first use."""
    from strandline.testing import TopicFactory

    factories = run.factories.setdefault(node.nodeid, [])
    if known := next((factory for factory in factories if factory.cluster is cluster), None):
        return known

    requested = _options.requested(node)
    config = _options.pairs(node.config, "strandline_topic_config")
    config |= requested["topic_config"]
    partitions = requested["num_partitions"] or _options.partitions(node.config)

    factory = TopicFactory(cluster, node.name, partitions, config)
    factories.append(factory)
    cleanup.callback(_delete_topics, factory)
    cleanup.callback(run.factories.pop, node.nodeid, None)
    return factory


def _delete_topics(factory: TopicFactory) -> None:
    from strandline.errors import ClosedError

    # A cluster that belongs to a single test is already closed at this point.
    with suppress(ClosedError):
        factory.close()


@pytest.fixture
def _kafka_topics() -> dict[int, KafkaTopic]:
    """The test's topics by factory ID, so that `kafka_topic` and `strandline_topic` return the same topic."""
    return {}


@pytest.fixture
def kafka_topic(kafka_topic_factory: TopicFactory, _kafka_topics: dict[int, KafkaTopic]) -> KafkaTopic:
    """A new topic named after the test. It is a `str` subclass, so you can pass it to any Kafka client."""
    return _topic(kafka_topic_factory, _kafka_topics)


@pytest.fixture
def strandline_topic(strandline_topic_factory: TopicFactory, _kafka_topics: dict[int, KafkaTopic]) -> KafkaTopic:
    """A new topic in `strandline_cluster`, named after the test."""
    return _topic(strandline_topic_factory, _kafka_topics)


def _topic(factory: TopicFactory, topics: dict[int, KafkaTopic]) -> KafkaTopic:
    return topics.get(id(factory)) or topics.setdefault(id(factory), factory())


# The producer fixtures depend on the topic factory so that they flush and close before the topics are deleted.
@pytest.fixture
def kafka_producer(kafka_cluster: Cluster, kafka_topic_factory: TopicFactory, _kafka_cleanup: ExitStack) -> Producer:
    """A producer that sends immediately (`linger.ms=0`) and is closed after the test."""
    return _kafka_cleanup.enter_context(kafka_cluster.producer(linger_ms=0))


@pytest.fixture
def strandline_producer(
    strandline_cluster: Cluster, strandline_topic_factory: TopicFactory, _kafka_cleanup: ExitStack
) -> Producer:
    """A producer for `strandline_cluster` that sends immediately and is closed after the test."""
    return _kafka_cleanup.enter_context(strandline_cluster.producer(linger_ms=0))


@pytest.fixture
def kafka_async_producer(
    kafka_cluster: Cluster, kafka_topic_factory: TopicFactory, _kafka_cleanup: ExitStack
) -> AsyncProducer:
    """An asyncio producer that sends immediately (`linger.ms=0`) and is closed after the test."""
    return _async_producer(kafka_cluster, _kafka_cleanup)


@pytest.fixture
def strandline_async_producer(
    strandline_cluster: Cluster, strandline_topic_factory: TopicFactory, _kafka_cleanup: ExitStack
) -> AsyncProducer:
    """An asyncio producer for `strandline_cluster` that sends immediately and is closed after the test."""
    return _async_producer(strandline_cluster, _kafka_cleanup)


def _async_producer(cluster: Cluster, cleanup: ExitStack) -> AsyncProducer:
    producer = cluster.async_producer(linger_ms=0)
    cleanup.callback(_close_async_producer, producer)
    return producer


def _close_async_producer(producer: AsyncProducer) -> None:
    """Close a producer in a separate thread, because this thread's event loop belongs to the test's async plugin."""
    import asyncio
    from concurrent.futures import ThreadPoolExecutor

    async def close() -> None:
        await producer.close()

    with ThreadPoolExecutor(1) as executor:
        executor.submit(asyncio.run, close()).result()


@pytest.fixture
def kafka_consumer(kafka_cluster: Cluster, kafka_topic: KafkaTopic, _kafka_cleanup: ExitStack) -> Consumer:
    """A consumer that iterates over `kafka_topic` from beginning to end. Use `poll` to wait for messages."""
    return _kafka_cleanup.enter_context(kafka_cluster.consumer(kafka_topic, start="earliest", stop_at_end=True))


@pytest.fixture
def strandline_consumer(
    strandline_cluster: Cluster, strandline_topic: KafkaTopic, _kafka_cleanup: ExitStack
) -> Consumer:
    """A consumer that iterates over `strandline_topic` from beginning to end."""
    consumer = strandline_cluster.consumer(strandline_topic, start="earliest", stop_at_end=True)
    return _kafka_cleanup.enter_context(consumer)
