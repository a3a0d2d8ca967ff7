"""The fixtures that depend on `kafka_cluster`, which a project may override."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from pytest_strandline import _options

if TYPE_CHECKING:
    from contextlib import ExitStack

    from pytest_strandline import _Run
    from strandline import AsyncProducer, Cluster, Consumer, Producer
    from strandline.testing import KafkaTopic, TopicFactory

__all__ = [
    "kafka_async_producer",
    "kafka_bootstrap",
    "kafka_consumer",
    "kafka_producer",
    "kafka_schema_registry",
    "kafka_topic",
    "kafka_topic_factory",
]


@pytest.fixture(scope="session")
def kafka_bootstrap(kafka_cluster: Cluster) -> str:
    """The bootstrap servers of `kafka_cluster`, for use with any Kafka client."""
    return kafka_cluster.bootstrap_servers


@pytest.fixture(scope="session")
def kafka_schema_registry(kafka_cluster: Cluster, _kafka_run: _Run) -> str:
    """The schema registry URL of `kafka_cluster`. Registered schemas persist until the cluster stops."""
    if _kafka_run.listening and _kafka_run.is_listening(kafka_cluster):
        return _kafka_run.listening.registry
    return kafka_cluster.schema_registry_url


@pytest.fixture
def kafka_topic_factory(
    request: pytest.FixtureRequest, kafka_cluster: Cluster, _kafka_run: _Run, _kafka_cleanup: ExitStack
) -> TopicFactory:
    """A function that creates topics for this test, with optional `suffix`, `num_partitions` and `config`."""
    from strandline.testing import TopicFactory

    node = request.node
    requested = _options.requested(node)
    config = _options.pairs(node.config, "strandline_topic_config")
    config |= requested["topic_config"]
    partitions = requested["num_partitions"] or _options.partitions(node.config)

    factory = TopicFactory(kafka_cluster, node.name, partitions, config)
    _kafka_run.factories[node.nodeid] = factory
    _kafka_cleanup.callback(_delete_topics, factory)
    _kafka_cleanup.callback(_kafka_run.factories.pop, node.nodeid, None)
    return factory


def _delete_topics(factory: TopicFactory) -> None:
    from strandline.errors import ClosedError

    # A cluster that belongs to a single test is already closed at this point.
    with suppress(ClosedError):
        factory.close()


@pytest.fixture
def kafka_topic(kafka_topic_factory: TopicFactory) -> KafkaTopic:
    """A new topic named after the test. It is a `str` subclass, so you can pass it to any Kafka client."""
    return kafka_topic_factory()


# The producer fixtures depend on the topic factory so that they flush and close before the topics are deleted.
@pytest.fixture
def kafka_producer(kafka_cluster: Cluster, kafka_topic_factory: TopicFactory, _kafka_cleanup: ExitStack) -> Producer:
    """A producer that sends immediately (`linger.ms=0`) and is closed after the test."""
    return _kafka_cleanup.enter_context(kafka_cluster.producer(linger_ms=0))


@pytest.fixture
def kafka_async_producer(
    kafka_cluster: Cluster, kafka_topic_factory: TopicFactory, _kafka_cleanup: ExitStack
) -> AsyncProducer:
    """An asyncio producer that sends immediately (`linger.ms=0`) and is closed after the test."""
    producer = kafka_cluster.async_producer(linger_ms=0)
    _kafka_cleanup.callback(_close_async_producer, producer)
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
