"""A consumer's memory follows what the program keeps, and not the size of its fetches or batches."""

import asyncio
import gc
import subprocess
import sys

import pytest

import strandline as sl

BATCHES = 100
PADDING_BYTES = 900_000

KEEP_MESSAGES = """
import asyncio, ctypes, sys
from pathlib import Path
import strandline as sl

def anonymous_bytes():
    ctypes.CDLL(None).malloc_trim(0)
    return 1024 * int(Path("/proc/self/status").read_text().partition("RssAnon:")[2].split()[0])

def blocking():
    with client.consumer(topic, start="earliest", stop_at_end=True) as consumer:
        return [message for message in consumer if message.key]

async def read_asynchronously():
    async with sl.AsyncConsumer(address, topic, start="earliest", stop_at_end=True) as consumer:
        return [message async for message in consumer if message.key]

def asynchronous():
    return asyncio.run(read_asynchronously())

def queue():
    kept = []
    with client.queue(topic, group_id="keepers", start="earliest") as jobs:
        while len(kept) < int(count):
            with jobs.next() as message:
                if message.key:
                    kept.append(message)
    return kept

address, topic, count, reader = sys.argv[1:]
client = sl.connect(address)
before = anonymous_bytes()
kept = globals()[reader]()
assert [(message.value, message.headers) for message in kept] == [(b"small", [("h", b"1")])] * int(count)
print(anonymous_bytes() - before)
"""


@pytest.fixture(scope="module")
def padded(cluster: sl.Cluster) -> sl.Topic:
    """Return a topic of 90 MB that fits in one fetch. Each batch contains a small record and a large one."""
    topic = cluster.create_topic("padded")
    with cluster.producer(compression_type="zstd", batch_size=1_000_000, linger_ms=60_000) as producer:
        for _ in range(BATCHES):
            producer.send(topic, "small", key="keep", headers={"h": "1"})
            producer.send(topic, bytes(PADDING_BYTES))
            producer.flush()
    return topic


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc and trims glibc's heap")
@pytest.mark.parametrize("reader", ["blocking", "asynchronous", "queue"])
def test_a_kept_message_does_not_keep_its_batch(cluster: sl.Cluster, padded: sl.Topic, reader: str) -> None:
    command = [sys.executable, "-c", KEEP_MESSAGES, cluster.bootstrap_servers, padded.name, str(BATCHES), reader]
    held_bytes = int(subprocess.check_output(command, timeout=120))
    assert held_bytes < BATCHES * PADDING_BYTES / 3


def test_a_poll_decompresses_a_bounded_part_of_its_fetch(cluster: sl.Cluster, padded: sl.Topic) -> None:
    offsets = []
    with cluster.consumer(padded.name, start="earliest") as consumer:
        while len(offsets) < 2 * BATCHES:
            messages = consumer.poll(max_records=10_000, timeout=60)
            assert 0 < sum(len(message.value) for message in messages) < (16 << 20) + PADDING_BYTES
            offsets += [message.offset for message in messages]
            assert consumer.position((padded.name, 0)) == len(offsets)
    assert offsets == list(range(2 * BATCHES))


def test_a_stream_batch_is_a_bounded_part_of_its_fetch(padded: sl.Topic) -> None:
    with padded.stream(start="earliest", columns=["value"], max_wait=60) as stream:
        assert next(stream).nbytes < (32 << 20) + (16 << 20) + 2 * PADDING_BYTES


def test_kept_messages_cost_the_garbage_collector_nothing(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        for _ in range(3):
            producer.send(topic, "value", key="key", headers={"name": "text"})

    async def read_asynchronously() -> list[sl.Message]:
        async with cluster.async_consumer(topic, start="earliest") as consumer:
            return [await anext(consumer), *await consumer.poll(max_records=1, timeout=60)]

    kept = asyncio.run(read_asynchronously())
    with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer:
        kept.append(next(consumer))
        kept.extend(consumer.poll(max_records=1, timeout=60))
        consumer.process(kept.append)

    assert [gc.is_tracked(message) for message in kept] == [False] * 5
