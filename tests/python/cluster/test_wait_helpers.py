"""Tests of `wait_leader`, `wait_in_sync` and `wait_healthy`."""

from concurrent.futures import ThreadPoolExecutor
from typing import Literal

import pytest

import strandline as sl


@pytest.mark.parametrize("isolation", ["thread", "process"])
def test_wait_leader_and_wait_in_sync_track_a_failover(isolation: Literal["thread", "process"]) -> None:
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


def test_wait_helpers_detect_faults_before_the_cluster_does() -> None:
    with sl.Cluster(brokers=3) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.create_topic("t", replication_factor=3)
        cluster.wait_healthy()
        leader = cluster.wait_leader("t")
        first_follower, second_follower = (broker for broker in cluster.brokers if broker.id != leader)

        def is_out_of_sync() -> None:
            with pytest.raises(TimeoutError, match="not every replica"):
                cluster.wait_in_sync("t", timeout=0.05)

        cluster.network.block(first_follower.id, leader)
        is_out_of_sync()
        with pytest.raises(TimeoutError, match=f"broker {first_follower.id} is not in sync with t-0"):
            cluster.wait_healthy(timeout=0.05)
        waiting = pool.submit(cluster.wait_healthy)
        cluster.network.partition({0}, {1}, {2})
        with pytest.raises(TimeoutError, match="broker 0 is cut off from the others"):
            cluster.wait_healthy(timeout=0.05)
        cluster.network.heal()
        waiting.result()
        first_follower.pause()
        is_out_of_sync()
        # Without a controller quorum, the two killed followers cannot be removed from the ISR.
        second_follower.kill()
        first_follower.kill()
        is_out_of_sync()


def test_topic_creation_and_broker_stop_are_visible_on_every_broker() -> None:
    with sl.Cluster(brokers=3) as cluster:
        for number in range(20):
            # Describe the topic immediately. Any of the three brokers may receive the request.
            topic = cluster.create_topic(f"t-{number}", replication_factor=1)
            assert topic.describe().partitions[0].replicas
        gone = cluster.wait_leader("t-0")
        cluster.brokers[gone].stop()
        for _ in range(20):
            assert cluster.topic("t-0").describe().partitions[0].leader is None


def test_wait_helpers_time_out_until_topic_exists() -> None:
    with sl.Cluster() as cluster:
        with pytest.raises(TimeoutError):
            cluster.wait_leader("t", timeout=0.01)
        with pytest.raises(TimeoutError):
            cluster.wait_in_sync("t", timeout=0.01)
        cluster.create_topic("t", num_partitions=2)
        [broker] = cluster.brokers
        assert cluster.wait_leader("t", 1) == broker.id
        cluster.wait_in_sync("t")
        broker.stop()
        with pytest.raises(TimeoutError):
            cluster.wait_leader("t", timeout=0.01)
