"""Offsets read from a deleted topic are not committed to a recreated topic with the same name.

A producer partitions records by the recreated topic's partition count.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

import pytest

import strandline as sl
from support.waiting import until

SETTINGS = {"auto_offset_reset": "earliest", "allow_auto_create_topics": False, "auto_commit_interval_ms": 3_600_000}
COMMITS: dict[str, Callable[[sl.Consumer, sl.Message], object]] = {
    "close": lambda consumer, _: consumer.close(),
    "unsubscribe": lambda consumer, _: consumer.unsubscribe(),
    "positions": lambda consumer, _: consumer.commit(),
    "message": lambda consumer, message: consumer.commit(message),
}


def fill(cluster: sl.Cluster, name: str, partition: int = 0) -> None:
    with cluster.producer() as producer:
        producer.send_table(name, [{"n": n} for n in range(5)], partition=partition)


def recreate(cluster: sl.Cluster, name: str) -> None:
    cluster.topic(name).delete()
    cluster.create_topic(name)
    fill(cluster, name)


def skipped(cluster: sl.Cluster, name: str) -> int:
    """Return how many records the group's next consumer would skip."""
    return sum(committed.offset for committed in cluster.admin().committed_offsets(name).values())


@pytest.mark.parametrize("count", [2, 5])
@pytest.mark.parametrize("how", COMMITS)
def test_consumer_commits_no_stale_offsets_to_recreated_topic(
    cluster: sl.Cluster, topic: sl.Topic, how: str, count: int
) -> None:
    fill(cluster, topic.name)
    with cluster.consumer(topic.name, group_id=topic.name, **SETTINGS) as consumer:
        messages = [next(consumer) for _ in range(count)]
        recreate(cluster, topic.name)
        COMMITS[how](consumer, messages[-1])
        assert skipped(cluster, topic.name) == 0


def test_removed_partition_does_not_block_commits_for_other_topics(cluster: sl.Cluster, topic: sl.Topic) -> None:
    cluster.create_topic("shrinking", num_partitions=2)
    fill(cluster, "shrinking", partition=1)
    fill(cluster, topic.name)
    with cluster.consumer("shrinking", topic.name, group_id=topic.name, **SETTINGS) as consumer:
        assert len([next(consumer) for _ in range(10)]) == 10
        recreate(cluster, "shrinking")
        consumer.commit()
        assert skipped(cluster, topic.name) == 5


def test_offsets_read_from_recreated_topic_are_committed(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic.name)
    with cluster.consumer(topic.name, group_id=topic.name, **SETTINGS) as consumer:
        old = [next(consumer) for _ in range(5)]
        recreate(cluster, topic.name)
        consumer.commit(next(consumer))
        consumer.commit(old[-1])
        assert skipped(cluster, topic.name) == 1


@pytest.mark.parametrize("how", ["number", "message"])
def test_explicit_commit_to_recreated_topic_works_without_poll(cluster: sl.Cluster, topic: sl.Topic, how: str) -> None:
    fill(cluster, topic.name)
    with cluster.consumer(topic.name, group_id=topic.name, **SETTINGS) as consumer:
        next(consumer)
        recreate(cluster, topic.name)
        with cluster.consumer(topic.name, **SETTINGS) as other:
            consumer.commit(next(other) if how == "message" else {(topic.name, 0): 1})
        assert skipped(cluster, topic.name) == 1


def test_deleting_topic_drops_offsets_pending_in_open_transaction(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic.name)
    consumer = cluster.consumer(topic.name, group_id=topic.name, enable_auto_commit=False, **SETTINGS)
    with consumer, cluster.producer(transactional_id=topic.name) as producer:
        with producer.transaction() as transaction:
            transaction.send_offsets(consumer, next(consumer))
            recreate(cluster, topic.name)
        assert not any(consumer.committed([(topic.name, 0)]).values())


def test_transaction_commits_no_stale_offsets_after_recreation_is_detected(
    cluster: sl.Cluster, topic: sl.Topic
) -> None:
    fill(cluster, topic.name)
    consumer = cluster.consumer(topic.name, group_id=topic.name, enable_auto_commit=False, **SETTINGS)
    with consumer, cluster.producer(transactional_id=topic.name) as producer:
        next(consumer)
        recreate(cluster, topic.name)
        consumer.commit()
        with producer.transaction() as transaction:
            transaction.send_offsets(consumer)
        assert not any(consumer.committed([(topic.name, 0)]).values())


def test_stream_neither_reads_nor_commits_to_recreated_topic(cluster: sl.Cluster, topic: sl.Topic) -> None:
    def has_ended() -> bool:
        with contextlib.suppress(sl.KafkaError):
            assert stream.poll(0.1) is None
            return False
        return True

    fill(cluster, topic.name)
    with topic.stream("earliest", group_id=topic.name, max_wait=0, commit=False) as stream:
        assert next(stream).num_rows == 5
        recreate(cluster, topic.name)
        until("the stream ends", has_ended)
        assert all(has_ended() for _ in range(5))
        stream.commit()
    assert skipped(cluster, topic.name) == 0


def test_message_from_another_cluster_is_committed_by_topic_name(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with sl.Cluster() as mirror, cluster.consumer(group_id=topic.name, **SETTINGS) as consumer:
        fill(mirror, topic.name)
        with mirror.consumer(topic.name, **SETTINGS) as other:
            consumer.commit(next(other))
    assert skipped(cluster, topic.name) == 1


KEYS = [f"key-{number % 40}" for number in range(600)]


def recreate_with(cluster: sl.Cluster, name: str, partitions: int) -> None:
    cluster.topic(name).delete()
    cluster.create_topic(name, num_partitions=partitions)


def check_partitioned(cluster: sl.Cluster, name: str) -> dict[int, tuple[int, int]]:
    """Check that the topic has the numbers of `KEYS` where a new producer puts them. Return their positions."""
    reference = cluster.create_topic(f"{name}-reference", num_partitions=len(cluster.topic(name).latest_offsets()))
    with cluster.producer() as producer:
        expected = {key: producer.send(reference, key=key).result().partition for key in set(KEYS)}

    rows = cluster.topic(name).scan(key_format="text", value_format="text").to_pyarrow().to_pylist()
    rows.sort(key=lambda row: row["offset"])
    for key, partition in expected.items():
        stored = [(row["partition"], int(row["value"])) for row in rows if row["key"] == key]
        assert stored == [(partition, number) for number, sent in enumerate(KEYS) if sent == key]
    return {int(row["value"]): (row["partition"], row["offset"]) for row in rows}


@pytest.mark.parametrize(("before", "after"), [(1, 5), (7, 3), (3, 1)])
@pytest.mark.parametrize(
    "settings",
    [{}, {"batch_size": 200, "compression_type": "zstd"}, {"enable_idempotence": False, "acks": 1}],
    ids=["default", "small batches", "not idempotent"],
)
def test_producer_partitions_keys_for_the_recreated_topic(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], before: int, after: int, settings: dict[str, Any]
) -> None:
    name = new_topic(partitions=before).name
    with cluster.producer(**settings) as producer:
        producer.send(name, "deleted", key="key-0").result()
        recreate_with(cluster, name, after)
        deliveries = [producer.send(name, str(number), key=key) for number, key in enumerate(KEYS)]
        producer.flush()
        results = [delivery.result(timeout=0) for delivery in deliveries]
    reported = {number: (result.partition, result.offset) for number, result in enumerate(results)}
    assert reported == check_partitioned(cluster, name)


def test_transaction_partitions_keys_for_the_recreated_topic(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer(transactional_id=topic.name) as producer:
        with producer.transaction():
            producer.send(topic.name, "deleted", key="key-0")
        recreate_with(cluster, topic.name, 5)
        with producer.transaction():
            for number, key in enumerate(KEYS):
                producer.send(topic.name, str(number), key=key)
    check_partitioned(cluster, topic.name)


def test_async_producer_partitions_keys_for_the_recreated_topic(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def send() -> list[sl.RecordMetadata]:
        async with cluster.async_producer() as producer:
            await producer.send(topic.name, "deleted", key="key-0")
            recreate_with(cluster, topic.name, 5)
            deliveries = [producer.send(topic.name, str(number), key=key) for number, key in enumerate(KEYS)]
            return [await delivery for delivery in deliveries]

    reported = {number: (result.partition, result.offset) for number, result in enumerate(asyncio.run(send()))}
    assert reported == check_partitioned(cluster, topic.name)


def test_send_table_partitions_keys_for_the_recreated_topic(cluster: sl.Cluster, topic: sl.Topic) -> None:
    rows = [{"key": key, "number": str(number)} for number, key in enumerate(KEYS)]
    # The buffer is too small for the table, so the switch happens while rows are being added.
    with cluster.producer(batch_size=200, buffer_memory=4_000) as producer:
        producer.send(topic.name, "deleted", key="key-0").result()
        recreate_with(cluster, topic.name, 5)
        sent = producer.send_table(topic.name, rows, key="key", value="number")
    check_partitioned(cluster, topic.name)
    assert [written.rows for written in sent.partitions.values()] == cluster.topic(topic.name).latest_offsets()


def test_explicit_partitions_are_kept_in_the_recreated_topic(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer(linger_ms=60_000) as producer:
        producer.partitions_for(topic.name)
        recreate_with(cluster, topic.name, 5)
        pinned = []
        for number, key in enumerate(KEYS):
            producer.send(topic.name, str(number), key=key)
            pinned.append(producer.send(topic.name, "-1", key=f"pinned-{number}", partition=0))
        added = producer.send(topic.name, "-1", partition=4)
    assert {delivery.result().partition for delivery in pinned} == {0}
    assert added.result().partition == 4
    check_partitioned(cluster, topic.name)
