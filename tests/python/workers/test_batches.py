"""`process_batches` on consumers and queues, and the workers' byte budget."""

import asyncio
import threading
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import pytest

import strandline as sl
from strandline._workers import pool, read_ahead, schedule
from support.waiting import until

from .helpers import KINDS, WAIT, fill, letters, reader, work

CONSUMERS = ["process", "async process"]
QUEUES = ["queue", "async queue"]
NewTopic = Callable[..., sl.Topic]


def numbers(batch: list[Any]) -> list[int]:
    return [int(message.value) for message in batch]


@pytest.mark.parametrize("kind", KINDS)
def test_backlog_fills_batches_across_partitions(cluster: sl.Cluster, new_topic: NewTopic, kind: str) -> None:
    topic = new_topic(partitions=24)
    with cluster.producer() as producer:
        for number in range(96):
            producer.send(topic, str(number), partition=number % 24)
    batches: list[list[int]] = []

    def handle(batch: list[sl.Message]) -> None:
        batches.append(numbers(batch))
        batch.clear()

    assert work(cluster, topic, kind, handle, 96, max_records=32, max_wait=WAIT, workers=2) == (96, 0)
    assert [len(batch) for batch in batches] == [32, 32, 32]
    assert sorted(number for batch in batches for number in batch) == list(range(96))
    assert sum(lag.records for lag in cluster.group(topic.name).lag().values()) == 0


@pytest.mark.parametrize("kind", KINDS)
def test_partial_batch_starts_after_max_wait(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 1)
    prefix = "async_" * kind.startswith("async")
    if kind in QUEUES:
        client = getattr(cluster, f"{prefix}queue")(topic, group_id=topic.name)
    else:
        client = reader(cluster, topic, prefix, stop_at_end=False)

    async def main() -> Any:
        return await client.process_batches(lambda _: client.close(), max_wait="10ms")

    result = asyncio.run(main()) if prefix else client.process_batches(lambda _: client.close(), max_wait="10ms")
    assert result == (1, 0)


@pytest.mark.parametrize("kind", CONSUMERS)
def test_one_key_fills_batches_and_the_last_does_not_wait(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 10, key="same")
    batches: list[list[sl.Message]] = []
    work(cluster, topic, kind, batches.append, 10, max_records=4, max_wait="1h", workers=3)
    assert [numbers(batch) for batch in batches] == [[0, 1, 2, 3], [4, 5, 6, 7], [8, 9]]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("keys", [1, 5])
def test_only_the_bad_messages_of_a_batch_are_dead_lettered(
    cluster: sl.Cluster, topic: sl.Topic, kind: str, keys: int
) -> None:
    with cluster.producer() as producer:
        for number in range(40):
            producer.send(topic, str(number), key=str(number % keys))
    bad = {0, 17, 18, 39}
    calls: list[list[int]] = []
    done: dict[int, list[int]] = defaultdict(list)

    def handle(batch: list[sl.Message]) -> None:
        calls.append(numbers(batch))
        if bad.intersection(numbers(batch)):
            raise LookupError
        for number in numbers(batch):
            done[number % keys].append(number)

    options = {"max_records": 8, "workers": 2, "retries": 1, "backoff": 0, "dead_letter": f"{topic.name}.dead"}
    assert work(cluster, topic, kind, handle, 40, **options) == (36, 4)
    assert sorted(numbers(letters(cluster, f"{topic.name}.dead"))) == sorted(bad)
    assert [calls.count([number]) for number in bad] == [2] * 4
    for key, finished in done.items():
        expected = [number for number in range(key, 40, keys) if number not in bad]
        assert (finished if kind in CONSUMERS else sorted(finished)) == expected


@pytest.mark.parametrize("kind", KINDS)
def test_transient_failure_retries_the_halves_without_backoff(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    fill(cluster, topic, 4)
    calls: list[list[int]] = []

    def handle(batch: list[sl.Message]) -> None:
        calls.append(numbers(batch))
        if len(calls) == 1:
            raise ConnectionError

    assert work(cluster, topic, kind, handle, 4, max_records=4, max_wait=WAIT, retries=2, backoff=WAIT) == (4, 0)
    assert calls == [[0, 1, 2, 3], [0, 1], [2, 3]]
    assert f"a batch of 4 messages that starts with {topic.name}-0 at offset 0 (attempt 1 of 3)" in caplog.text


@pytest.mark.parametrize("kind", CONSUMERS)
def test_without_dead_letters_the_next_run_starts_at_the_bad_message(
    cluster: sl.Cluster, topic: sl.Topic, kind: str
) -> None:
    fill(cluster, topic, 8, key="same")
    with pytest.raises(ZeroDivisionError):
        work(cluster, topic, kind, lambda batch: [1 / (n - 5) for n in numbers(batch)], 8, max_records=8, retries=0)

    remaining: list[sl.Message] = []
    work(cluster, topic, kind, remaining.extend, 3, max_records=8)
    assert numbers(remaining) == [5, 6, 7]


@pytest.mark.parametrize("kind", QUEUES)
def test_acknowledged_jobs_are_not_retried_with_their_batch(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 4)
    calls: list[list[int]] = []

    def handle(batch: list[sl.QueueMessage]) -> None:
        calls.append(numbers(batch))
        if len(calls) == 1:
            batch[0].accept()
            batch[1].reject()
            raise ConnectionError
        if numbers(batch) == [2]:
            batch[0].reject()

    options = {"max_records": 4, "max_wait": WAIT, "backoff": 0, "dead_letter": f"{topic.name}.dead"}
    assert work(cluster, topic, kind, handle, 4, **options) == (2, 2)
    assert calls == [[0, 1, 2, 3], [2], [3]]
    assert numbers(letters(cluster, f"{topic.name}.dead")) == [1, 2]


@pytest.mark.parametrize("kind", QUEUES)
def test_jobs_that_may_crash_their_worker_are_not_batched(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 2)
    for _ in range(2):
        with cluster.queue(topic, group_id=topic.name) as queue:
            jobs: list[Any] = [queue.next(WAIT) for _ in range(2)]
            queue.stop()
            for job in jobs:
                job.release()
    batches: list[list[sl.QueueMessage]] = []
    work(cluster, topic, kind, batches.append, 2, max_records=8, max_wait="1h")
    assert sorted(numbers(batch) for batch in batches) == [[0], [1]]


def test_transaction_commits_the_whole_batch(cluster: sl.Cluster, new_topic: NewTopic) -> None:
    topic = new_topic(partitions=2)
    with cluster.producer() as producer:
        for number in range(6):
            producer.send(topic, str(number), partition=number % 2)
    committed = []

    def handle(_batch: list[sl.Message]) -> None:
        with producer.transaction() as transaction:
            transaction.send_offsets(consumer)
        committed.append([entry.offset for entry in consumer.committed(consumer.assignment()).values()])
        raise ConnectionError

    with cluster.producer(transactional_id=topic.name) as producer, reader(cluster, topic) as consumer:
        assert consumer.process_batches(handle, max_records=6, max_wait=WAIT, backoff=0) == (6, 0)
    assert committed == [[3, 3]]


@pytest.mark.parametrize("kind", ["process", "queue"])
def test_invalid_batch_options_are_rejected(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    async def awaited(_batch: object) -> None:
        pass

    fill(cluster, topic, 1)
    with pytest.raises(ValueError, match="max_records is 0: it must be at least 1"):
        work(cluster, topic, kind, print, 1, max_records=0)
    with pytest.raises(TypeError, match="integer"):
        work(cluster, topic, kind, print, 1, max_records=2.5)
    with pytest.raises(ValueError, match="max_wait"):
        work(cluster, topic, kind, print, 1, max_records=2, max_wait=-1)
    with pytest.raises(TypeError, match="cannot be called with one list of messages"):
        work(cluster, topic, kind, lambda: None, 1, max_records=2)
    with pytest.raises(TypeError, match="async def"):
        work(cluster, topic, kind, awaited, 1, max_records=2)


@pytest.mark.parametrize("prefix", ["", "async_"])
@pytest.mark.parametrize("name", ["consume", "getmany"])
def test_batch_methods_of_other_clients_point_to_process_batches(
    cluster: sl.Cluster, topic: sl.Topic, prefix: str, name: str
) -> None:
    with pytest.raises(AttributeError, match="use process_batches"):
        getattr(reader(cluster, topic, prefix), name)


RECORD_BYTES = 10_000
BUDGET_RECORDS = 10


@pytest.fixture
def large_backlog(cluster: sl.Cluster, topic: sl.Topic, monkeypatch: pytest.MonkeyPatch) -> int:
    """Shrink the byte budget, and fill `topic` with ten times as much, half of it in headers. Returns the count."""
    for module in (read_ahead, schedule):
        monkeypatch.setattr(module, "MAX_BYTES", BUDGET_RECORDS * RECORD_BYTES)
    half = bytes(RECORD_BYTES // 2)
    with cluster.producer() as producer:
        for _ in range(10 * BUDGET_RECORDS):
            producer.send(topic, half, headers={"h": half})
    return 10 * BUDGET_RECORDS


def test_read_ahead_is_bounded_in_bytes(
    cluster: sl.Cluster, topic: sl.Topic, large_backlog: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    partition = sl.TopicPartition(topic.name, 0)
    is_waiting = threading.Event()
    has_room = pool.Pool.has_room
    monkeypatch.setattr(pool.Pool, "has_room", lambda self: is_waiting.set() or has_room(self))
    distances = []

    def handle(message: sl.Message) -> None:
        if message.offset == 0:
            until("the loop waits", lambda: is_waiting.is_set() or consumer.position(partition) == large_backlog)
        distances.append(consumer.position(partition) - message.offset)

    with reader(cluster, topic, max_poll_records=2) as consumer:
        assert consumer.process(handle) == (large_backlog, 0)
    # One poll may exceed the budget, and one message is running.
    assert BUDGET_RECORDS <= max(distances) <= BUDGET_RECORDS + 2


@pytest.mark.parametrize("kind", KINDS)
def test_batches_are_bounded_in_bytes(cluster: sl.Cluster, topic: sl.Topic, large_backlog: int, kind: str) -> None:
    sizes: list[int] = []
    work(cluster, topic, kind, lambda batch: sizes.append(len(batch)), large_backlog, max_records=1000, max_wait="1h")
    assert sizes == [BUDGET_RECORDS] * 10


@pytest.mark.parametrize("kind", KINDS)
def test_message_above_the_byte_budget_is_processed(
    cluster: sl.Cluster, topic: sl.Topic, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    for module in (read_ahead, schedule):
        monkeypatch.setattr(module, "MAX_BYTES", 2)
    fill(cluster, topic, 3, key="long key")
    batches: list[list[sl.Message]] = []
    work(cluster, topic, kind, batches.append, 3, max_records=8, max_wait="1h")
    assert [numbers(batch) for batch in batches] == [[0], [1], [2]]
