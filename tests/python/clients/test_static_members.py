"""Static members that restart: they keep their assignment only if it still covers their subscription."""

from collections.abc import Iterator

import pytest

import strandline as sl
from support.waiting import until


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(offsets_topic_num_partitions=1, auto_create_topics_enable=False) as cluster:
        cluster.create_topic("orders", 1)
        yield cluster


def member(cluster: sl.Cluster, *topics: str, instance: str = "worker-0") -> sl.Consumer:
    return cluster.consumer(*topics, group_id="billing", group_instance_id=instance, heartbeat_interval_ms=100)


def assigned(*consumers: sl.Consumer) -> set[tuple[str, int]]:
    """Poll the consumers, and return all their partitions."""
    partitions = set()
    for consumer in consumers:
        consumer.poll(timeout=0.05)
        partitions.update((partition.topic, partition.partition) for partition in consumer.assignment())
    return partitions


def test_a_member_that_restarts_with_another_subscription_reads_the_new_topic(cluster: sl.Cluster) -> None:
    cluster.create_topic("refunds", 1)
    with member(cluster, "orders") as leader:
        until("the leader has joined", lambda: assigned(leader))
        with member(cluster, "orders", instance="worker-1") as follower:
            until("the follower has joined", lambda: has_two_members(cluster, leader, follower))

        with member(cluster, "orders", "refunds", instance="worker-1") as follower:
            until("refunds are assigned", lambda: assigned(leader, follower) == {("orders", 0), ("refunds", 0)})


def has_two_members(cluster: sl.Cluster, *consumers: sl.Consumer) -> bool:
    assigned(*consumers)
    (group,) = cluster.admin().describe_groups("billing")
    return len(group.members) == 2 and group.state.lower() == "stable"


@pytest.mark.parametrize("added", [("refunds", 0), ("orders", 1)], ids=["topic", "partition"])
def test_a_restarted_leader_assigns_what_was_created_meanwhile(cluster: sl.Cluster, added: tuple[str, int]) -> None:
    with member(cluster, "orders", "refunds") as leader:
        until("the leader has joined", lambda: assigned(leader))

    if added[0] == "refunds":
        cluster.create_topic("refunds", 1)
    else:
        cluster.admin().create_partitions("orders", num_partitions=2)

    with member(cluster, "orders", "refunds") as leader:
        until("the new partition is assigned", lambda: assigned(leader) == {("orders", 0), added})


def test_a_restarted_leader_does_not_rebalance_for_a_topic_that_another_member_reads(cluster: sl.Cluster) -> None:
    cluster.create_topic("refunds", 1)
    with member(cluster, "orders", "refunds", instance="worker-1") as other:
        with member(cluster, "orders") as leader:
            until("the leader has joined", lambda: assigned(leader))
            until("the other member has joined", lambda: has_two_members(cluster, leader, other))

        cluster.brokers[0].record_requests()
        with member(cluster, "orders") as leader:
            until("the leader has its partition", lambda: assigned(leader))
            assert assigned(leader, other) == {("orders", 0), ("refunds", 0)}
        assert [request.api for request in cluster.brokers[0].requests()].count("JoinGroup") == 1
