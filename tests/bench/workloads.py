"""The workloads of the broker CPU benchmark.

A workload is an endless generator that does a small amount of work and yields the number of records that it completed.
It yields `None` after a preparation step, which is not measured.
"""

import functools
import itertools
import json
import os
import random
import subprocess
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

from clusters import Cluster
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

from support.brokers import java_command
from support.topics import at

Progress = Generator[int | None]
BLOB_BYTES = 10_000
CACHED_BLOBS = 40_000
#: Strandline skips the CRC check for records that it appended less than two seconds ago.
BACKLOG_AGE_SECONDS = 3
MEDIUM_BATCH = 128 << 10
LARGE_BATCH = 1_000_000
#: Records per second in the workloads with small batches.
STEADY_RATE = 2_000
#: The maximum consumer lag, in records, before the producer pauses.
MAX_LAG = 5 * STEADY_RATE


def client_settings(cluster: Cluster, tls: bool = False) -> dict[str, object]:
    """Return librdkafka's connection settings."""
    if not tls:
        return at(cluster.bootstrap)
    assert cluster.tls_address is not None
    return at(cluster.tls_address) | {"security.protocol": "ssl", "ssl.ca.location": str(cluster.directory / "cert")}


@contextmanager
def producing(settings: dict[str, object]) -> Iterator[Producer]:
    """Yield an idempotent producer that raises if a record is not delivered."""

    def on_delivery(error: KafkaError, _message: object) -> None:
        raise KafkaException(error)

    reports = {"delivery.report.only.error": True, "on_delivery": on_delivery}
    producer = Producer({"enable.idempotence": True} | reports | settings)
    try:
        yield producer
    finally:
        assert producer.flush(120) == 0


@contextmanager
def child_process(command: list[str], stdout: int) -> Iterator[subprocess.Popen[str]]:
    """Run a process until the block ends."""
    with subprocess.Popen(command, stdout=stdout, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def random_values(size: int) -> list[bytes]:
    """Return 1,000 incompressible values."""
    rng = random.Random(1)
    return [rng.randbytes(size) for _ in range(1_000)]


@functools.cache
def json_events() -> list[bytes]:
    """Return JSON events of about 260 bytes each, enough that no batch contains duplicates."""
    rng = random.Random(1)
    words = [rng.randbytes(4).hex() for _ in range(300)]
    events = []
    for number in range(5_000):
        event = {"id": number, "user": rng.randrange(10**6), "amount": rng.random(), "tags": rng.choices(words, k=16)}
        events.append(json.dumps(event).encode())
    return events


def produce(
    cluster: Cluster,
    topic: str,
    *,
    values: Callable[[], list[bytes]],
    batch_bytes: int = MEDIUM_BATCH,
    codec: str = "none",
    tls: bool = False,
) -> Progress:
    """Produce to one partition as fast as possible. Only acknowledged records count."""
    messages = [{"value": value} for value in values()]
    max_queued = min(50_000, 16_000_000 // len(messages[0]["value"]))
    batching = {"batch.size": batch_bytes, "linger.ms": 20, "compression.type": codec}
    with producing(client_settings(cluster, tls) | batching) as producer:
        queued = 0
        while True:
            assert producer.produce_batch(topic, messages, partition=0) == len(messages)
            producer.poll(0)
            while len(producer) > max_queued:
                producer.poll(0.002)
            previously_queued = queued
            queued = len(producer)
            yield previously_queued + len(messages) - queued


def write_blobs(cluster: Cluster, topic: str) -> None:
    """Append 400 MB."""
    with producing(client_settings(cluster) | {"batch.size": MEDIUM_BATCH, "linger.ms": 20}) as producer:
        for value in itertools.islice(itertools.cycle(random_values(BLOB_BYTES)), CACHED_BLOBS):
            producer.produce(topic, value)


def read_blobs(cluster: Cluster, topic: str, offset: int, *, tls: bool = False) -> int:
    """Read 400 MB with kcat, and return the number of records."""
    # Otherwise librdkafka pauses for a second whenever its queue is full.
    fetching = {"fetch.wait.max.ms": 10, "queued.max.messages.kbytes": 2_000_000, "socket.nagle.disable": "true"}
    command = ["kcat", "-q", "-C", "-t", topic, "-o", str(offset), "-c", str(CACHED_BLOBS), "-f", ""]
    for key, setting in (client_settings(cluster, tls) | fetching).items():
        command += ["-X", f"{key}={setting}"]
    subprocess.run(command, check=True, timeout=120)
    return CACHED_BLOBS


def consume(cluster: Cluster, topic: str, *, tls: bool = False) -> Progress:
    """Read the same records from the page cache repeatedly."""
    write_blobs(cluster, topic)
    while True:
        yield read_blobs(cluster, topic, 0, tls=tls)


def consume_backlog(cluster: Cluster, topic: str) -> Progress:
    """Read records that are in the page cache but have never been fetched."""
    yield None
    for offset in itertools.count(step=CACHED_BLOBS):
        write_blobs(cluster, topic)
        os.sync()
        time.sleep(BACKLOG_AGE_SECONDS)
        yield None
        yield read_blobs(cluster, topic, offset)


def small_batches(cluster: Cluster, topic: str) -> Progress:
    """Spread 1 KiB records over all partitions at a constant rate. A record counts when a consumer receives it."""
    consumer = Consumer(client_settings(cluster) | {"group.id": topic, "enable.auto.commit": False})
    try:
        partitions = len(consumer.list_topics(topic, timeout=60).topics[topic].partitions)
        consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(partitions)])
        with producing(client_settings(cluster)) as producer:
            sent = 0
            received = 0
            while True:
                # The schedule restarts with each step, so that a stall is not followed by a burst of large batches.
                start = time.monotonic()
                for number in range(1, 201):
                    if sent - received < MAX_LAG:
                        producer.produce(topic, bytes(1024), partition=sent * 37 % partitions)
                        sent += 1
                    if (wait := start + number / STEADY_RATE - time.monotonic()) > 0:
                        time.sleep(wait)
                producer.poll(0)
                count = sum(message.error() is None for message in consumer.consume(MAX_LAG, 0))
                received += count
                yield count
    finally:
        consumer.close()


def java_clients(cluster: Cluster, topic: str, *, rate: int) -> Progress:
    """Run Kafka's performance tools with 1 KiB records. A record counts when the consumer reports it."""
    common = ["--bootstrap-server", cluster.bootstrap, "--topic", topic, "--num-records", str(10**9)]
    producer = [*java_command("org.apache.kafka.tools.ProducerPerformance"), *common]
    producer += ["--record-size", "1024", "--throughput", str(rate)]
    producer += ["--key-distribution", "random", "--record-key-range", "100000"]
    consumer = [*java_command("org.apache.kafka.tools.ConsumerPerformance"), *common, "--from-latest"]
    consumer += ["--show-detailed-stats", "--hide-header", "--reporting-interval", "200", "--timeout", "120000"]

    with child_process(producer, subprocess.DEVNULL), child_process(consumer, subprocess.PIPE) as reader:
        assert reader.stdout is not None
        received = 0
        for line in reader.stdout:
            # The columns are time, thread, MB, MB/s, records, and others.
            total = int(line.split(", ")[4])
            yield total - received
            received = total
    raise RuntimeError("ConsumerPerformance exited early")


@dataclass(frozen=True)
class Workload:
    """A row of a CPU table."""

    label: str
    run: Callable[[Cluster, str], Progress]
    partitions: int = 1
    retention_bytes: int = 1 << 30


produce_large_batches = partial(produce, batch_bytes=LARGE_BATCH)

#: The workloads by name, in execution order. The first workload warms up most of the request path.
WORKLOADS = {
    "wide": Workload("2,000 records/s through 100 partitions", small_batches, 100),
    "java": Workload("Java clients, 5,000 records/s through 100 partitions", partial(java_clients, rate=5_000), 100),
    "lz4": Workload("Produce JSON events with lz4", partial(produce, values=json_events, codec="lz4")),
    "zstd": Workload("Produce JSON events with zstd", partial(produce, values=json_events, codec="zstd")),
    "tiny": Workload(
        "Produce 100-byte records in 1 MB batches", partial(produce_large_batches, values=lambda: random_values(100))
    ),
    "bulk": Workload(
        "Produce 1 KiB records in 1 MB batches", partial(produce_large_batches, values=lambda: random_values(1024))
    ),
    "tls-produce": Workload(
        "Produce 10 kB records over TLS", partial(produce, values=lambda: random_values(BLOB_BYTES), tls=True)
    ),
    "consume": Workload("Reread cached 10 kB records", consume),
    # Deleting a segment during the read would add to its cost.
    "backlog": Workload("First read of a cached backlog of 10 kB records", consume_backlog, retention_bytes=-1),
    "tls-consume": Workload("Reread cached 10 kB records over TLS", partial(consume, tls=True)),
    "wider": Workload("2,000 records/s through 1,000 partitions", small_batches, 1_000),
}
REPLICATED_WORKLOADS = ["bulk"]
