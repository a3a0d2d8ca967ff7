"""Tests of consumers that are removed from their group, or that leave it during a rebalance."""

from collections.abc import Callable
from typing import Any

import pytest

import strandline as sl
from strandline import errors
from support.waiting import until

KINDS: list[dict[str, Any]] = [
    {"partition_assignment_strategy": "range"},
    {"partition_assignment_strategy": "cooperative-sticky"},
    {"group_protocol": "consumer"},
]


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: next(iter(kind.values())))
def test_consumer_past_max_poll_interval_cannot_commit(
    cluster: sl.Cluster, topic: sl.Topic, kind: dict[str, Any]
) -> None:
    with cluster.producer() as producer:
        for number in range(4):
            producer.send(topic.name, str(number))
    options = {"group_id": topic.name, "auto_offset_reset": "earliest", "enable_auto_commit": False} | kind
    with cluster.consumer(topic.name, max_poll_interval_ms=200, **options) as slow:
        assert len(slow.poll(max_records=2, timeout=30)) == 2
        # The slow consumer is busy, so another one gets the partition and reads all records.
        with cluster.consumer(topic.name, **options) as quick:
            assert len(quick.poll(timeout=30)) == 4
            quick.commit()
        with pytest.raises(errors.UnknownMemberIdError, match=r"not polled for max\.poll\.interval\.ms \(200 ms\)"):
            slow.commit()
        with (
            cluster.producer(transactional_id=topic.name) as producer,
            pytest.raises(errors.KafkaError, match=r"max\.poll\.interval\.ms"),
            producer.transaction() as tx,
        ):
            tx.send_offsets(slow)
        assert [committed.offset for committed in slow.committed_offsets().values()] == [4]


def test_consumer_closed_during_rebalance_leaves_group(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    topic = new_topic(partitions=2)
    with cluster.consumer(topic.name, group_id=topic.name, heartbeat_interval_ms=50) as staying:
        until("it has both partitions", lambda: staying.poll(timeout=0.01) or len(staying.assignment()) == 2)
        with cluster.consumer(topic.name, group_id=topic.name) as leaving:
            # The join blocks on the other consumer, which is not polling.
            leaving.poll(timeout=0.1)
        assert len(cluster.group(topic.name).describe().members) == 1
        until("it has both partitions again", lambda: staying.poll(timeout=0.01) or len(staying.assignment()) == 2)


@pytest.mark.parametrize("kind", KINDS[1:], ids=lambda kind: next(iter(kind.values())))
def test_altering_offsets_of_active_group_reports_its_members_as_cause(
    cluster: sl.Cluster, topic: sl.Topic, kind: dict[str, Any]
) -> None:
    with cluster.consumer(topic.name, group_id=topic.name, **kind) as consumer:
        until("it has joined", lambda: consumer.poll(timeout=0.1) == [] and consumer.assignment())
        with pytest.raises(errors.UnknownMemberIdError, match=r"^set the offsets of group \S+: it has members: stop"):
            cluster.admin().alter_offsets(topic.name, {(topic.name, 0): 0})


@pytest.mark.parametrize(("configs", "name"), [({}, "strandline"), ({"client_id": "billing"}, "billing")])
def test_member_client_id_defaults_to_strandline(
    cluster: sl.Cluster, topic: sl.Topic, configs: dict[str, Any], name: str
) -> None:
    with cluster.consumer(topic.name, group_id=topic.name, **configs) as consumer:
        until("it has joined", lambda: consumer.poll(timeout=0.1) == [] and consumer.assignment())
        assert [member.client_id for member in cluster.group(topic.name).describe().members] == [name]
