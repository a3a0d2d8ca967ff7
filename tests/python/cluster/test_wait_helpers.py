"""Tests of the methods that wait for a leader and for replicas in sync."""

from concurrent.futures import ThreadPoolExecutor
from typing import Literal

import pytest

import strandline as sl


@pytest.mark.parametrize("isolation", ["thread", "process"])
def test_waiting_for_a_new_leader_and_for_replicas_in_sync(isolation: Literal["thread", "process"]) -> None:
    with sl.Cluster(
        brokers=3, isolation=isolation, broker_session_timeout_ms=2000, broker_heartbeat_interval_ms=500
    ) as cluster:
        cluster.create_topic("t", replication_factor=3)
        first = cluster.wait_leader("t")
        with pytest.raises(TimeoutError, match=r"partition 0 of .t. has no running leader outside"):
            cluster.wait_leader("t", not_in={0, 1, 2}, timeout=0.05)
        cluster.wait_in_sync("t")
        cluster.brokers[first].kill()
        second = cluster.wait_leader("t", not_in={first})
        assert second != first
        with cluster.producer(acks="all") as producer:
            producer.send("t", "v").result()
        with pytest.raises(TimeoutError, match=r"not every replica of .t. is in sync"):
            cluster.wait_in_sync("t", timeout=0.05)
        cluster.brokers[first].start()
        cluster.wait_in_sync("t")
        assert cluster.topic("t").describe().in_sync


def test_the_waits_see_faults_that_the_cluster_has_not_noticed() -> None:
    with sl.Cluster(brokers=3) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.create_topic("t", replication_factor=3)
        cluster.wait_healthy()
        leader = cluster.wait_leader("t")
        one, other = (broker for broker in cluster.brokers if broker.id != leader)

        def is_out_of_sync() -> None:
            with pytest.raises(TimeoutError, match="not every replica"):
                cluster.wait_in_sync("t", timeout=0.05)

        cluster.network.block(one.id, leader)
        is_out_of_sync()
        with pytest.raises(TimeoutError, match=f"broker {one.id} is not in sync with t-0"):
            cluster.wait_healthy(timeout=0.05)
        waiting = pool.submit(cluster.wait_healthy)
        cluster.network.partition({0}, {1}, {2})
        with pytest.raises(TimeoutError, match="broker 0 is cut off from the others"):
            cluster.wait_healthy(timeout=0.05)
        cluster.network.heal()
        waiting.result()
        one.pause()
        is_out_of_sync()
        # Without a quorum, the two stay in the ISR.
        other.kill()
        one.kill()
        is_out_of_sync()


def test_every_broker_knows_new_topics_and_lost_brokers() -> None:
    with sl.Cluster(brokers=3) as cluster:
        for number in range(20):
            # There is no pause in between, and any of the three brokers may get the request.
            topic = cluster.create_topic(f"t-{number}", replication_factor=1)
            assert topic.describe().partitions[0].replicas
        gone = cluster.wait_leader("t-0")
        cluster.brokers[gone].stop()
        for _ in range(20):
            assert cluster.topic("t-0").describe().partitions[0].leader is None


def test_waiting_for_a_topic_that_is_created_later() -> None:
    with sl.Cluster() as cluster:
        with pytest.raises(TimeoutError):
            cluster.wait_leader("t", timeout=0.01)
        with pytest.raises(TimeoutError):
            cluster.wait_in_sync("t", timeout=0.01)
        cluster.create_topic("t", num_partitions=2)
        [alone] = cluster.brokers
        assert cluster.wait_leader("t", 1) == alone.id
        cluster.wait_in_sync("t")
        alone.stop()
        with pytest.raises(TimeoutError):
            cluster.wait_leader("t", timeout=0.01)
