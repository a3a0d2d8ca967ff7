"""Messages that wait behind a slow or failing one do not stop `process` from reading other messages."""

import asyncio
import random
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

import strandline as sl
from strandline._workers import process, read_ahead
from strandline._workers.offset_set import OffsetSet
from support.waiting import async_until, until

from .helpers import WAIT, fill, reader, work

NewTopic = Callable[..., sl.Topic]


@pytest.fixture
def small_read_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "READ_AHEAD", 20)


def fill_partitions(cluster: sl.Cluster, topic: sl.Topic, counts: list[int], value: bytes = b"") -> None:
    with cluster.producer() as producer:
        for partition, count in enumerate(counts):
            for _ in range(count):
                producer.send(topic, value, partition=partition)


@pytest.mark.usefixtures("small_read_ahead")
def test_backlog_keeps_a_worker_busy_in_every_partition(cluster: sl.Cluster, new_topic: NewTopic) -> None:
    topic = new_topic(partitions=8)
    fill_partitions(cluster, topic, [200] * 8)
    all_busy = threading.Barrier(8, timeout=WAIT)

    def handle(message: sl.Message) -> None:
        if message.offset % 50 == 0:
            all_busy.wait()

    with reader(cluster, topic, max_poll_records=50) as consumer:
        assert consumer.process(handle, workers=8, order="partition", retries=0) == (1600, 0)
        assert consumer.paused() == []


@pytest.mark.usefixtures("small_read_ahead")
@pytest.mark.parametrize("limit", ["messages", "bytes"])
def test_stuck_partition_uses_only_its_share(
    cluster: sl.Cluster, new_topic: NewTopic, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    if limit == "bytes":
        monkeypatch.setattr(process, "READ_AHEAD", 1000)
        monkeypatch.setattr(read_ahead, "MAX_BYTES", 20 * 1000)
    topic = new_topic(partitions=2)
    fill_partitions(cluster, topic, [300, 300], bytes(1000))
    done: list[sl.Message] = []
    positions = []

    async def main() -> None:
        async def handle(message: sl.Message) -> None:
            if (message.partition, message.offset) == (0, 0):
                await async_until("the other partition is done", lambda: len(done) == 300)
                positions.append(await consumer.position((topic.name, 0)))
            done.append(message)

        async with reader(cluster, topic, "async_", max_poll_records=5) as consumer:
            assert await consumer.process(handle, workers=2, order="partition", retries=0) == (600, 0)

    asyncio.run(main())
    assert positions[0] <= 30


@pytest.mark.usefixtures("small_read_ahead")
@pytest.mark.parametrize(
    ("extra_messages", "warning"),
    [(100_000, "its share of the read-ahead is full"), (0, "the read-ahead is full")],
    ids=["partition", "consumer"],
)
def test_read_ahead_that_is_full_of_blocked_messages_is_logged(
    cluster: sl.Cluster,
    topic: sl.Topic,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    extra_messages: int,
    warning: str,
) -> None:
    monkeypatch.setattr(read_ahead, "MAX_EXTRA_MESSAGES", extra_messages)
    fill(cluster, topic, 100, key="same")

    with ThreadPoolExecutor() as threads, reader(cluster, topic, max_poll_records=10) as consumer:
        processing = threads.submit(consumer.process, lambda _: 1 / 0, backoff=WAIT)
        until("the limit is logged", lambda: warning in caplog.text)
        assert consumer.position((topic.name, 0)) == 30
    assert processing.result() == (0, 0)


@pytest.mark.parametrize("kind", ["process", "queue"])
def test_good_messages_pass_ten_that_await_their_retries(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 10)
    worker = cluster.queue(topic, group_id=topic.name) if kind == "queue" else reader(cluster, topic, stop_at_end=False)
    done = []

    def handle(message: sl.Message) -> None:
        if message.offset < 10:
            raise LookupError
        done.append(message.offset)

    with ThreadPoolExecutor() as threads, worker:
        processing = threads.submit(worker.process, handle, backoff=WAIT)
        until("all ten have failed", lambda: worker.metrics()["handler-error-total"] == 10)
        fill(cluster, topic, 200)
        until("the good messages are done", lambda: len(done) == 200, seconds=WAIT / 2)
    assert processing.result() == (200, 0)


@pytest.mark.parametrize("has_messages", [True, False])
def test_lag_reaches_zero_after_a_transaction_marker(cluster: sl.Cluster, topic: sl.Topic, has_messages: bool) -> None:
    partition = sl.TopicPartition(topic.name, 0)
    with cluster.producer(transactional_id=topic.name) as producer, producer.transaction():
        producer.send(topic, "order")
    if not has_messages:
        cluster.admin().alter_offsets(topic.name, {partition: 1})

    def committed() -> list[int]:
        return [lag.committed for lag in cluster.group(topic.name).lag().values()]

    with ThreadPoolExecutor() as threads, reader(cluster, topic, stop_at_end=False) as consumer:
        processing = threads.submit(consumer.process, print)
        until("the marker is committed", lambda: committed() == [2])
    assert processing.result() == (int(has_messages), 0)


def test_messages_between_offset_gaps_are_resumed_exactly(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer(transactional_id=topic.name) as producer:
        for number in range(6):
            with producer.transaction():
                producer.send(topic, str(number))

    def fail_on_two(batch: list[sl.Message]) -> None:
        if any(message.value == b"2" for message in batch):
            raise LookupError
        done.extend(batch)

    done: list[sl.Message] = []
    with pytest.raises(LookupError):
        work(cluster, topic, "process", fail_on_two, 6, max_records=6, retries=0)
    work(cluster, topic, "process", done.extend, 6, max_records=6)
    assert sorted(message.offset for message in done) == [0, 2, 4, 6, 8, 10]


def test_offset_set_matches_a_set() -> None:
    chance = random.Random(0)
    offsets = OffsetSet()
    model: set[int] = set()
    for _ in range(3000):
        first = chance.randrange(40)
        changed = range(first, first + chance.randint(1, 6))
        if chance.random() < 0.4:
            offsets.add(changed.start, changed.stop)
            model.update(changed)
        else:
            assert offsets.remove(changed.start, changed.stop) == bool(model.intersection(changed))
            model.difference_update(changed)

        assert {offset for offset in range(50) if offset in offsets} == model
        assert len(offsets) == len(model)
        assert len(offsets.ranges()) == sum(offset - 1 not in model for offset in model)
