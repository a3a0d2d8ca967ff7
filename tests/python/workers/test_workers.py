"""Tests of `Consumer.process`: concurrent handling, and resuming a group where its workers stopped."""

import asyncio
import itertools
import random
import subprocess
import sys
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine
from typing import Any, Literal

import pytest

import strandline as sl
from strandline._workers.ledger import Ledger, decode_done_ranges, encode_done_ranges
from strandline.types import CommittedOffset
from support.waiting import async_until, until

Run = Callable[[Coroutine[Any, Any, Any]], Any]


def fill(cluster: sl.Cluster, topic: sl.Topic, count: int = 30) -> None:
    """Send consecutive numbers, keyed by the number modulo five."""
    with cluster.producer() as producer:
        for number in range(count):
            producer.send(topic.name, str(number), key=str(number % 5))


def reader(cluster: sl.Cluster, topic: sl.Topic, group: str = "workers") -> sl.Consumer:
    return cluster.consumer(
        topic.name, group_id=f"{topic.name}-{group}", auto_offset_reset="earliest", stop_at_end=True
    )


@pytest.mark.parametrize(("order", "max_in_flight"), [("key", 5), ("partition", 2), ("none", 8)])
def test_only_messages_with_the_same_ordering_key_run_sequentially(
    cluster: sl.Cluster,
    new_topic: Callable[..., sl.Topic],
    order: Literal["key", "partition", "none"],
    max_in_flight: int,
) -> None:
    topic = new_topic(partitions=2)
    fill(cluster, topic)
    seen: dict[object, list[int]] = defaultdict(list)
    # The barrier opens only when the maximum possible number of messages is in flight.
    together = threading.Barrier(max_in_flight, timeout=30)
    lock = threading.Lock()
    met = 0

    def handle(message: sl.Message) -> None:
        nonlocal met
        ordering_key = message.key if order == "key" else message.partition
        with lock:
            seen[ordering_key].append(message.offset)
            met += 1
            waits = met <= max_in_flight
        if waits:
            together.wait()

    with reader(cluster, topic) as consumer:
        assert consumer.process(handle, workers=8, order=order) == (30, 0)
    if order != "none":
        assert all(offsets == sorted(offsets) for offsets in seen.values())
    with reader(cluster, topic) as consumer:
        assert list(consumer) == []


def test_failed_message_stops_processing_and_is_the_only_one_repeated(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic)
    tries: Counter[int] = Counter()

    def handle(message: sl.Message) -> None:
        tries[message.offset] += 1
        if message.offset == 7 and tries[7] < 3:
            until("all other messages have begun", lambda: len(tries) == 30)
            raise LookupError(message.offset)

    with reader(cluster, topic) as consumer:
        with pytest.raises(LookupError):
            consumer.process(handle, workers=4, order="none", retries=1, backoff=0)
        assert consumer.committed_offsets()[sl.TopicPartition(topic.name, 0)][:2] == (7, "done:1-22")
    with reader(cluster, topic) as consumer:
        assert consumer.process(handle, workers=4, order="none") == (1, 0)
    assert tries == Counter({offset: 3 if offset == 7 else 1 for offset in range(30)})


def test_messages_that_exhaust_their_retries_are_dead_lettered(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic)
    reports: list[tuple[int, int]] = []

    def handle(message: sl.Message) -> None:
        if message.offset in {3, 4}:
            raise ValueError(message.offset)

    with reader(cluster, topic) as consumer:
        worked = consumer.process(
            handle,
            workers=3,
            retries=1,
            backoff=0.01,
            dead_letter=f"{topic.name}.dead",
            progress=lambda *counts: reports.append(counts),
        )
    assert worked == (28, 2)
    assert reports[-1] == worked
    letters = list(cluster.consumer(f"{topic.name}.dead", auto_offset_reset="earliest", stop_at_end=True))
    headers = [dict(letter.headers) for letter in letters]
    assert sorted(letter.value or b"" for letter in letters) == [b"3", b"4"]
    assert {found["__dlq.errors.delivery.count"] for found in headers} == {b"2"}
    assert {found["__dlq.errors.message"] for found in headers} == {b"ValueError(3)", b"ValueError(4)"}


KILLED = """
import os, sys, threading, strandline as sl
def handle(message):
    if message.offset == 4:
        os.write(1, b"slow\\n")
        threading.Event().wait()
    os.write(1, b"%d\\n" % message.offset)
with sl.connect(sys.argv[1]) as client:
    client.consumer(sys.argv[2], group_id="killed", auto_offset_reset="earliest").process(
        handle, workers=4, order="none"
    )
"""


def test_restart_after_a_kill_repeats_only_unfinished_messages(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic)
    with subprocess.Popen(
        [sys.executable, "-c", KILLED, cluster.bootstrap_servers, topic.name], stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        seen = [process.stdout.readline() for _ in range(30)]
        partition = sl.TopicPartition(topic.name, 0)
        with cluster.consumer(group_id="killed") as other:
            until(
                "the others are committed",
                lambda: other.committed([partition]).get(partition, ())[:2] == (4, "done:1-25"),
            )
        process.kill()
    [member] = cluster.group("killed").describe().members
    cluster.end_session("killed", member.member_id)
    assert sorted(seen, key=str) == sorted(["slow\n", *(f"{n}\n" for n in range(30) if n != 4)], key=str)
    left: list[int] = []
    consumer = cluster.consumer(topic.name, group_id="killed", stop_at_end=True)
    consumer.process(lambda message: left.append(message.offset))
    consumer.close()
    assert left == [4]


def test_async_process_handles_messages_concurrently(run: Run, cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic)

    async def main() -> None:
        group = f"tasks-{asyncio.get_running_loop().__class__.__module__}"
        options = {"group_id": f"{topic.name}-{group}", "auto_offset_reset": "earliest", "stop_at_end": True}
        seen: dict[bytes | None, list[int]] = defaultdict(list)
        waiting = 0

        async def handle(message: sl.Message) -> None:
            nonlocal waiting
            waiting += 1
            await async_until("five messages are in work", lambda: waiting >= 5)
            seen[message.key].append(message.offset)

        async with cluster.async_consumer(topic.name, **options) as consumer:  # type: ignore[arg-type]
            assert await consumer.process(handle, workers=5) == (30, 0)
        assert all(offsets == sorted(offsets) for offsets in seen.values())
        async with cluster.async_consumer(topic.name, **options) as consumer:  # type: ignore[arg-type]
            assert [message async for message in consumer] == []

    run(main())


def test_process_rejects_invalid_options(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with reader(cluster, topic) as consumer:
        with pytest.raises(ValueError, match="order is 'time': it must be 'key', 'partition' or 'none'"):
            consumer.process(print, order="time")  # type: ignore[arg-type]
        with pytest.raises(ValueError, match="retries is -1: it must be at least 0"):
            consumer.process(print, retries=-1)


def test_commit_metadata_lists_completed_offsets() -> None:
    done = [(101, 103), (107, 107), (110, 111)]
    assert encode_done_ranges(100, done) == "done:1-3,7,10-11"
    assert decode_done_ranges(CommittedOffset(100, "done:1-3,7,10-11")) == done
    for other in ("", "done:", "done:x", "done:1-", "done:7,1-3", "done64:", "done64:AAAA", "another program's"):
        assert decode_done_ranges(CommittedOffset(100, other)) == []
    assert Ledger().offsets() == {}


@pytest.mark.parametrize(("holes", "fits"), [(1100, True), (4000, False)])
def test_long_list_of_completed_offsets_is_compressed(holes: int, fits: bool) -> None:
    offsets = sorted(random.Random(1).sample(range(0, 1000 * holes, 2), holes))
    done = [(hole + 1, after - 1) for hole, after in itertools.pairwise(offsets)]
    text = encode_done_ranges(offsets[0], done)
    found = decode_done_ranges(CommittedOffset(offsets[0], text))
    assert len(text) <= 4096
    assert found == (done if fits else done[: max(len(found), 500)])
