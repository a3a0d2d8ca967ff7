"""The fixtures that build on a cluster, each under two names.

A fixture uses those with its own prefix. So a project's own `kafka_cluster` or `kafka_topic` changes what the other
`kafka_` fixtures use, and leaves the `strandline_` fixtures alone.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest

from pytest_strandline import _options

if TYPE_CHECKING:
    from contextlib import ExitStack

    from pytest_strandline import _Run
    from strandline import Cluster, Consumer, Producer
    from strandline.testing import KafkaTopic, TopicFactory

_NAMES = ("bootstrap", "schema_registry", "topic_factory", "topic", "producer", "consumer")
__all__ = [f"{prefix}_{name}" for prefix in ("kafka", "strandline") for name in _NAMES]
__all__ += ["_kafka_topics"]


@pytest.fixture(scope="session")
def kafka_bootstrap(kafka_cluster: Cluster) -> str:
    """The address of `kafka_cluster`, for any Kafka client."""
    return kafka_cluster.bootstrap_servers


@pytest.fixture(scope="session")
def strandline_bootstrap(strandline_cluster: Cluster) -> str:
    """The address of `strandline_cluster`, for any Kafka client."""
    return strandline_cluster.bootstrap_servers


@pytest.fixture(scope="session")
def kafka_schema_registry(kafka_cluster: Cluster, _kafka_run: _Run) -> str:
    """The URL of the schema registry of `kafka_cluster`: its subjects stay until the cluster is stopped."""
    return _registry(kafka_cluster, _kafka_run)


@pytest.fixture(scope="session")
def strandline_schema_registry(strandline_cluster: Cluster, _kafka_run: _Run) -> str:
    """The URL of the schema registry of `strandline_cluster`."""
    return _registry(strandline_cluster, _kafka_run)


def _registry(cluster: Cluster, run: _Run) -> str:
    return run.listening.registry if run.listening and run.is_listening(cluster) else cluster.schema_registry_url


@pytest.fixture
def kafka_topic_factory(
    request: pytest.FixtureRequest, kafka_cluster: Cluster, _kafka_run: _Run, _kafka_cleanup: ExitStack
) -> TopicFactory:
    """Create topics for this test: call it with a suffix for the name, `num_partitions` and `config`, all optional."""
    return _factory(request.node, kafka_cluster, _kafka_run, _kafka_cleanup)


@pytest.fixture
def strandline_topic_factory(
    request: pytest.FixtureRequest, strandline_cluster: Cluster, _kafka_run: _Run, _kafka_cleanup: ExitStack
) -> TopicFactory:
    """Create topics for this test in `strandline_cluster`."""
    return _factory(request.node, strandline_cluster, _kafka_run, _kafka_cleanup)


def _factory(node: Any, cluster: Cluster, run: _Run, cleanup: ExitStack) -> TopicFactory:
    """Return the one factory that a test has for a cluster."""
    from strandline.testing import TopicFactory

    factories = run.factories.setdefault(node.nodeid, [])
    if known := next((factory for factory in factories if factory.cluster is cluster), None):
        return known
    requested = _options.requested(node)
    config = {**_options.pairs(node.config, "strandline_topic_config"), **requested["topic_config"]}
    partitions = requested["num_partitions"] or _options.partitions(node.config)
    factories.append(factory := TopicFactory(cluster, node.name, partitions, config))
    cleanup.callback(_delete_topics, factory)
    cleanup.callback(run.factories.pop, node.nodeid, None)
    return factory


def _delete_topics(factory: TopicFactory) -> None:
    from strandline.errors import ClosedError

    # A cluster of a single test is closed by now.
    with suppress(ClosedError):
        factory.close()


@pytest.fixture
def _kafka_topics() -> dict[int, KafkaTopic]:
    """The topic of this test by the id of its factory, so that both names of the fixture have the same one."""
    return {}


@pytest.fixture
def kafka_topic(kafka_topic_factory: TopicFactory, _kafka_topics: dict[int, KafkaTopic]) -> KafkaTopic:
    """A new topic, named after the test; it is a `str`, so that any Kafka client accepts it."""
    return _topic(kafka_topic_factory, _kafka_topics)


@pytest.fixture
def strandline_topic(strandline_topic_factory: TopicFactory, _kafka_topics: dict[int, KafkaTopic]) -> KafkaTopic:
    """A new topic in `strandline_cluster`, named after the test."""
    return _topic(strandline_topic_factory, _kafka_topics)


def _topic(factory: TopicFactory, topics: dict[int, KafkaTopic]) -> KafkaTopic:
    return topics.get(id(factory)) or topics.setdefault(id(factory), factory())


# A producer depends on the factory, so that it is closed, and sends its last records, before the topics are deleted.
@pytest.fixture
def kafka_producer(kafka_cluster: Cluster, kafka_topic_factory: TopicFactory, _kafka_cleanup: ExitStack) -> Producer:
    """A producer with `linger.ms` 0, closed after the test."""
    return _kafka_cleanup.enter_context(kafka_cluster.producer(linger_ms=0))


@pytest.fixture
def strandline_producer(
    strandline_cluster: Cluster, strandline_topic_factory: TopicFactory, _kafka_cleanup: ExitStack
) -> Producer:
    """A producer of `strandline_cluster` with `linger.ms` 0, closed after the test."""
    return _kafka_cleanup.enter_context(strandline_cluster.producer(linger_ms=0))


@pytest.fixture
def kafka_consumer(kafka_cluster: Cluster, kafka_topic: KafkaTopic, _kafka_cleanup: ExitStack) -> Consumer:
    """A consumer of `kafka_topic`, from its start; iteration stops at the topic's end, `poll(timeout=...)` waits."""
    return _kafka_cleanup.enter_context(kafka_cluster.consumer(kafka_topic, start="earliest", stop_at_end=True))


@pytest.fixture
def strandline_consumer(
    strandline_cluster: Cluster, strandline_topic: KafkaTopic, _kafka_cleanup: ExitStack
) -> Consumer:
    """A consumer of `strandline_topic`, from its start to its end."""
    consumer = strandline_cluster.consumer(strandline_topic, start="earliest", stop_at_end=True)
    return _kafka_cleanup.enter_context(consumer)
