"""Tests of balance, drain and controller unregistration against Apache Kafka, compared with our broker."""

import struct
from collections import Counter

import pytest

import strandline as sl
from support import wire
from support.brokers import Broker
from support.compare import Transcript, side_by_side
from support.three import KafkaCluster
from support.topics import create, fill
from support.waiting import until


def test_kafka_broker_is_drained_and_rebalanced(three: KafkaCluster) -> None:
    with sl.connect(three.bootstrap) as client:
        admin = client.admin()
        # Delete earlier tests' topics. Internal topics remain, so shrink them to two replicas to allow the drain.
        admin.delete_topics(admin.list_topics())
        until("they are deleted", lambda: not admin.list_topics())
        topics = admin.describe_topics(admin.list_topics(internal=True))
        internal = {(topic.name, info.partition): info.replicas for topic in topics for info in topic.partitions}
        admin.reassign({partition: nodes[:2] for partition, nodes in internal.items()}, timeout=200)
        name = create(three.bootstrap, "drained", 6, replicas=2)
        for partition in range(6):
            fill(three.bootstrap, name, 20, partition)

        def replicas() -> Counter[int]:
            return Counter(node for info in admin.describe_topics([name])[0].partitions for node in info.replicas)

        drained = admin.drain(3, keep_vote=True, throttle=50_000_000, timeout=200)
        assert drained.before[3].replicas >= 4
        assert drained.after[3] == (0, 0, 0)
        until("the metadata shows it", lambda: replicas() == {1: 6, 2: 6})
        assert admin.describe_configs(broker=3)["cordoned.log.dirs"].value == "*"
        assert any("broker 3 is cordoned" in note for note in admin.balance(dry_run=True).notes)
        with pytest.raises(sl.errors.InvalidReplicaAssignmentError, match="cordoned"):
            admin.alter_partition_reassignments({(name, 0): [1, 3]})

        admin.alter_configs(set={"cordoned.log.dirs": ""}, broker=3)
        until("the controller knows", lambda: accepts(admin, name))
        balanced = admin.balance(timeout=200)
        assert balanced.after[3].replicas > 0
        assert not any("throttle" in note for note in balanced.notes)
        until("the metadata shows it", lambda: replicas()[3] > 0)
        assert client.topic(name).scan().count() == 120
        admin.reassign(internal, timeout=200)


def accepts(admin: sl.Admin, topic: str) -> bool:
    """Return whether a replica can be assigned to broker 3."""
    try:
        admin.reassign({(topic, 0): [1, 3]})
    except sl.errors.InvalidReplicaAssignmentError:
        return False
    return True


def unregister_controller(address: str, node: int) -> int:
    """Return the error code of UnregisterController."""
    reply = wire.ask(address, wire.request(94, 0, wire.i32(node) + b"\0", flexible=True), seconds=60)
    assert isinstance(reply, bytes)
    # Skip the correlation id, the tagged fields and the throttle time.
    return int(struct.unpack_from(">h", reply, 9)[0])


@side_by_side
def test_an_unknown_controller_is_refused(bootstrap: str) -> Transcript:
    return {"error code": unregister_controller(bootstrap, 99)}


def test_a_voter_cannot_be_unregistered(strandline: Broker) -> None:
    """Test only our broker: Apache Kafka sometimes allows unregistering one of three static voters."""
    assert unregister_controller(strandline.bootstrap, 1) == 42
