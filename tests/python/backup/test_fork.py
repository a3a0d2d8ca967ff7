"""Independent copies of a cluster: `Cluster.fork`."""

from __future__ import annotations

import itertools
import threading
from typing import Literal

import pytest

import strandline as sl


def _fill(cluster: sl.Cluster, topic: str, values: range) -> None:
    with cluster.producer(linger_ms=0) as producer:
        for value in values:
            producer.send(topic, str(value))


def _values(cluster: sl.Cluster, topic: str) -> list[int]:
    with cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        return sorted(int(message.value) for message in consumer if message.value)


@pytest.mark.parametrize(("brokers", "isolation"), [(1, "thread"), (1, "process"), (3, "process")])
def test_fork_starts_identical_and_diverges_independently(
    brokers: int, isolation: Literal["thread", "process"]
) -> None:
    with sl.Cluster(brokers=brokers, isolation=isolation) as cluster:
        cluster.create_topic("flights", num_partitions=2, retention_ms=-1)
        _fill(cluster, "flights", range(100))
        with cluster.consumer("flights", group_id="g", auto_offset_reset="earliest", stop_at_end=True) as consumer:
            assert len(list(consumer)) == 100
            consumer.commit()
        with cluster.fork() as copy:
            assert _values(copy, "flights") == list(range(100))
            _fill(copy, "flights", range(100, 110))
            _fill(cluster, "flights", range(200, 205))
            # The forked group has no members, so a new consumer joins without waiting.
            with copy.consumer("flights", group_id="g", stop_at_end=True) as consumer:
                assert sorted(int(message.value) for message in consumer if message.value) == list(range(100, 110))
        assert _values(cluster, "flights") == [*range(100), *range(200, 205)]


def test_fork_inherits_users_and_has_its_own_manual_clock() -> None:
    with sl.Cluster(tls=True, users={"app": "secret"}, clock="manual") as cluster:
        cluster.create_topic("flights", retention_ms="7d")
        _fill(cluster, "flights", range(3))
        with cluster.fork() as copy:
            copy.clock.advance("30d")
            with sl.connect(**copy.client_config("app")) as client:
                assert client.topic("flights").record_count == 0
        assert cluster.topic("flights").record_count == 3


def test_fork_copies_only_selected_topics() -> None:
    with sl.Cluster() as cluster:
        for topic in ("flights", "weather"):
            cluster.create_topic(topic)
        with cluster.fork(topics=["flights"]) as copy:
            assert copy.admin().list_topics() == ["flights"]
        with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match="trains"):
            cluster.fork(topics=["trains"])


def test_fork_contains_acknowledged_records_despite_broker_kills() -> None:
    with sl.Cluster(brokers=3, isolation="process") as cluster:
        cluster.create_topic("flights", num_partitions=3, replication_factor=3)
        sent, acknowledged, stopped = itertools.count(), [], threading.Event()

        def write() -> None:
            with cluster.producer(acks="all", linger_ms=0) as producer:
                while not stopped.is_set():
                    number = next(sent)
                    producer.send("flights", str(number)).result()
                    acknowledged.append(number)

        writer = threading.Thread(target=write)
        writer.start()
        try:
            for broker in cluster.brokers:
                broker.kill()
                before = set(acknowledged)
                with cluster.fork() as copy:
                    last = next(sent)
                    copied = _values(copy, "flights")
                assert len(copied) == len(set(copied))
                assert before <= set(copied)
                assert max(copied, default=0) <= last
                broker.start()
                cluster.wait_healthy()
        finally:
            stopped.set()
            writer.join()
