"""Fixtures for the scan tests: a producer, and pre-populated topics."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

import strandline as sl


@pytest.fixture
def producer(cluster: sl.Cluster) -> Iterator[sl.Producer]:
    """Yield a producer for a single test."""
    with cluster.producer() as producer:
        yield producer


@pytest.fixture
def put(producer: sl.Producer, topic: sl.Topic) -> Callable[..., None]:
    """Return a function that sends values to the test's topic and flushes them."""

    def put(*values: object, **options: Any) -> None:
        for value in values:
            producer.send(topic.name, value, **options)
        producer.flush()

    return put


@pytest.fixture
def twenty(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> sl.Topic:
    """Return a topic with 20 records that alternate between two partitions.

    The records are written in transactions, so commit markers also occupy offsets.
    """
    topic = new_topic(2, retention_ms=-1)
    with cluster.producer(transactional_id=topic.name) as producer:
        for half in (0, 10):
            with producer.transaction():
                for n in range(half, half + 10):
                    producer.send(topic.name, {"n": n, "to": "<IAH>"}, key="UA", partition=n % 2, timestamp=n)
    return topic
