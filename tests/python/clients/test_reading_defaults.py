"""By default, consumers and queues skip no record, return no aborted record, and commit only finished work."""

import asyncio
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

import pytest

import strandline as sl
from support.waiting import until


def send(cluster: sl.Cluster, topic: sl.Topic, count: int) -> None:
    with cluster.producer() as producer:
        for number in range(count):
            producer.send(topic, str(number))


def member(cluster: sl.Cluster, topic: sl.Topic, **options: Any) -> sl.Consumer:
    return cluster.consumer(topic, group_id=topic.name, stop_at_end=True, **options)


def next_run(cluster: sl.Cluster, topic: sl.Topic, **options: Any) -> list[int]:
    with member(cluster, topic, **options) as consumer:
        return [message.offset for message in consumer]


def test_only_a_group_starts_at_the_beginning(cluster: sl.Cluster, topic: sl.Topic) -> None:
    send(cluster, topic, 2)
    assert list(cluster.consumer(topic, stop_at_end=True)) == []
    assert next_run(cluster, topic, start="latest", enable_auto_commit=False) == []
    assert next_run(cluster, topic) == [0, 1]


def test_group_resumes_at_the_oldest_record_after_a_gap(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    send(cluster, topic, 2)
    next_run(cluster, topic)
    send(cluster, topic, 5)
    cluster.admin().delete_records({(topic.name, 0): 5})
    assert next_run(cluster, topic) == [5, 6]
    until("the gap is logged", lambda: f"offsets 2 to 4 of {topic.name}-0 were deleted" in caplog.text)


@pytest.mark.parametrize(("offset", "expected"), [(0, 3), (100, 5)], ids=["deleted", "past the end"])
def test_consumer_without_a_group_skips_nothing_after_a_gap(
    cluster: sl.Cluster, topic: sl.Topic, offset: int, expected: int
) -> None:
    send(cluster, topic, 5)
    cluster.admin().delete_records({(topic.name, 0): 3})
    with cluster.consumer(topic) as consumer:
        consumer.seek((topic.name, 0), offset)
        until("the position is reset", lambda: consumer.position((topic.name, 0)) == expected)


def test_readers_hide_aborted_records_and_name_an_open_transaction(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    with (
        cluster.producer(transactional_id=topic.name) as producer,
        cluster.consumer(topic, start="earliest") as consumer,
        cluster.queue(topic, group_id=topic.name) as queue,
    ):

        def have_both_warned() -> bool:
            assert consumer.poll(timeout=0) == []
            assert queue.next(timeout=0.5) is None
            return caplog.text.count(f"transactional id {topic.name} holds back reading from {topic.name}-0") == 2

        with producer.transaction() as transaction:
            producer.send(topic, "aborted").result()
            until("both readers name the transaction", have_both_warned)
            transaction.abort()
        with producer.transaction():
            producer.send(topic, "committed")

        assert next(consumer).value == b"committed"
        assert next(iter(queue)).value == b"committed"


def test_queue_keeps_the_isolation_level_of_its_group(cluster: sl.Cluster, topic: sl.Topic) -> None:
    cluster.admin().alter_configs(group_id=topic.name, set={"share.isolation.level": "read_uncommitted"})
    with (
        cluster.producer(transactional_id=topic.name) as producer,
        cluster.queue(topic, group_id=topic.name) as queue,
        producer.transaction(),
    ):
        producer.send(topic, "open").result()
        assert queue.next(timeout=60) is not None


def fail(_consumer: sl.Consumer) -> None:
    raise ConnectionError


def commit_and_fail(consumer: sl.Consumer) -> None:
    consumer.commit()
    raise ConnectionError


def read_again_and_fail(consumer: sl.Consumer) -> None:
    assert list(consumer) == []
    raise ConnectionError


@pytest.mark.parametrize("block", [lambda consumer: consumer, closing], ids=["with", "finally"])
@pytest.mark.parametrize(
    ("after_loop", "expected"),
    [(fail, [2, 3, 4]), (commit_and_fail, []), (read_again_and_fail, []), (lambda _: sys.exit(0), [])],
)
def test_failure_after_a_bounded_loop_leaves_its_records_to_the_next_run(
    cluster: sl.Cluster, topic: sl.Topic, block: Any, after_loop: Callable[[sl.Consumer], None], expected: list[int]
) -> None:
    send(cluster, topic, 2)
    next_run(cluster, topic)
    send(cluster, topic, 3)

    # Auto-commit runs during the loop, too.
    consumer = member(cluster, topic, auto_commit_interval_ms=0, max_poll_records=1)
    with suppress(ConnectionError, SystemExit), block(consumer):
        list(consumer)
        after_loop(consumer)
    assert next_run(cluster, topic) == expected


def test_failure_after_an_async_bounded_loop_commits_nothing(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> None:
        async with cluster.async_consumer(topic, group_id=topic.name, stop_at_end=True) as consumer:
            raise ConnectionError([message async for message in consumer])

    send(cluster, topic, 2)
    with pytest.raises(ConnectionError):
        asyncio.run(main())
    assert next_run(cluster, topic) == [0, 1]


def test_undecodable_value_raises_its_own_class() -> None:
    message = sl.Message("orders", 0, 0, value=b"\xff")
    with pytest.raises(sl.errors.DecodeError):
        message.json()
    with pytest.raises(sl.errors.DecodeError):
        message.decode(schema={"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]})
    assert issubclass(sl.errors.DecodeError, ValueError)
