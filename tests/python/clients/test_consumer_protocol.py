"""Tests of consumers that use server-side partition assignment (`group_protocol="consumer"`)."""

import pytest

import strandline as sl
from support.waiting import until


@pytest.fixture
def numbers(cluster: sl.Cluster, topic: sl.Topic) -> sl.Topic:
    """A topic with four partitions, and one record in each."""
    name = f"{topic.name}-numbers"
    created = cluster.create_topic(name, num_partitions=4)
    with cluster.producer() as producer:
        for partition in range(4):
            producer.send(name, str(partition), partition=partition)
    return created


def member(cluster: sl.Cluster, numbers: sl.Topic) -> sl.Consumer:
    """Return a consumer in the group that is named after the topic."""
    return cluster.consumer(
        numbers.name, group_id=numbers.name, group_protocol="consumer", auto_offset_reset="earliest"
    )


def test_two_consumers_share_the_partitions(cluster: sl.Cluster, numbers: sl.Topic) -> None:
    def counts(*members: sl.Consumer) -> list[int]:
        for consumer in members:
            consumer.poll(timeout=0.01)
        return [len(consumer.assignment()) for consumer in members]

    consumers = [member(cluster, numbers), member(cluster, numbers)]
    until("each has two partitions", lambda: counts(*consumers) == [2, 2])
    described = cluster.group(numbers.name).describe()
    assert (described.protocol, len(described.members)) == ("uniform", 2)
    assert sorted(name.partition for group_member in described.members for name in group_member.assignment) == [
        0,
        1,
        2,
        3,
    ]
    consumers[0].close()
    until("the other has all partitions", lambda: counts(consumers[1]) == [4])
    consumers[1].close()
    assert cluster.group(numbers.name).describe().state == "Empty"


def test_the_next_consumer_continues_after_the_last_commit(cluster: sl.Cluster, numbers: sl.Topic) -> None:
    with member(cluster, numbers) as consumer:
        assert sorted(next(consumer).value or b"" for _ in range(4)) == [b"0", b"1", b"2", b"3"]
    with cluster.producer() as producer:
        producer.send(numbers.name, "4", partition=0)
    with member(cluster, numbers) as consumer:
        message = next(consumer)
        assert (message.value, message.partition, message.offset) == (b"4", 0, 1)
