"""Shared helpers for the mirror tests."""

from collections.abc import Iterable
from typing import Any

import pytest

import strandline as sl


def send(cluster: sl.Cluster | sl.Client, topic: str, values: Iterable[object], **options: Any) -> list[int]:
    """Send values as one batch, and return their offsets."""
    with cluster.producer(linger_ms=1000, max_request_size=3 << 20) as producer:
        deliveries = [producer.send(topic, value, **options) for value in values]
    return [delivery.result().offset for delivery in deliveries]


def values(cluster: sl.Cluster, topic: str) -> list[tuple[int, bytes | None]]:
    """Return the offset and value of every record in the log, including aborted records."""
    with cluster.consumer(topic, start="earliest", stop_at_end=True, isolation_level="read_uncommitted") as consumer:
        return [(message.offset, message.value) for message in consumer]


def ranges(cluster: sl.Cluster, topic: str) -> tuple[list[int], list[int]]:
    return cluster.topic(topic).earliest_offsets(), cluster.topic(topic).latest_offsets()


def assert_equal(new: sl.Cluster, old: sl.Cluster | sl.Client, topics: list[str] | None = None) -> None:
    """Assert that records, configs and groups match (using `diff`), and so do the log start and end offsets."""
    differences = new.diff(old, topics=topics)
    assert not differences, differences
    for topic in topics or old.topics():
        assert ranges(new, topic) == ranges(old, topic), topic


def failure(mirror: sl.Mirror, topic: str) -> str:
    """Return the error for a failed topic, and assert that `run()` and `status()` report the same error."""
    with pytest.raises(sl.MirrorError) as error:
        mirror.run(until="latest")
    assert error.value.topics == mirror.status().failures
    assert list(error.value.topics) == [topic]
    return error.value.topics[topic]


def committed(cluster: sl.Cluster, group: str, topic: str = "orders") -> int | None:
    found = cluster.admin().committed_offsets(group).get((topic, 0))
    return None if found is None else found.offset
