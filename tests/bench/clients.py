"""Compares our Python client with confluent-kafka and aiokafka, against a durable broker that is 2 ms away.

    clients.py [--runs 3] [--round-trip-ms 2] [--only REGEX] [--write]

The broker's disk is `cloud_volume.sh`, which requires root. The clients run alternately, and the first round is a
warm-up. Producers have their default settings, except that all are idempotent. Each client uses the fastest approach
that its documentation shows. Timing starts after a producer's or consumer's first record.
"""

import argparse
import asyncio
import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import orjson
import polars as pl
import pyarrow as pa
from aiokafka import AIOKafkaProducer
from capacity import compile_program
from confluent_kafka import OFFSET_BEGINNING, Consumer, Message, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext
from report import RUNS, cell, publish, table, times
from turns import HEADS, row

import strandline as sl
from support.brokers import free_port

COUNT = 500_000
#: The record count for the slower workloads.
FEW = 50_000
#: The record counts by record size.
COUNTS = {100: COUNT, 1000: 200_000, 10_000: 20_000}
SIZE_LABELS = {100: "100 B", 1000: "1 kB", 10_000: "10 kB"}
VALUE = bytes(100)
ORDER = {"id": 1234567, "customer": "customer-4711", "amount": 49.95, "currency": "EUR", "items": 3, "is_paid": True}
#: The size of a batch handler's input, and the number of keys and partitions of its topic.
HANDLER_BATCH = 100
KEYS = 10_000
KEYED_PARTITIONS = 6
#: By default librdkafka pauses for a second whenever 100,000 messages are waiting.
FETCH_AHEAD = {"queued.min.messages": 1_000_000, "queued.max.messages.kbytes": 1 << 20, "fetch.queue.backoff.ms": 1}
VOLUME_SCRIPT = Path(__file__).with_name("cloud_volume.sh")
VOLUME_MB_PER_SECOND = "1000"

#: A workload, which returns its throughput in thousands of records per second.
Work = Callable[[sl.Cluster], float]


@contextmanager
def distant_cluster(round_trip_ms: float) -> Iterator[sl.Cluster]:
    """Start a broker with a data directory in a separate process. All clients reach it through `delay.c`."""
    port = free_port()
    with tempfile.TemporaryDirectory() as directory:
        command = [compile_program("delay", Path(directory)), str(round(round_trip_ms * 1000)), str(port)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as proxy:
            try:
                advertised = f"PLAINTEXT://127.0.0.1:{proxy.stdout.readline().strip()}"
                with sl.Cluster(
                    Path(directory, "data"),
                    isolation="process",
                    schema_registry=True,
                    listen=f"127.0.0.1:{port}",
                    advertised_listeners=advertised,
                ) as cluster:
                    yield cluster
            finally:
                proxy.kill()


def rate(count: int, began: float) -> float:
    return count / 1000 / (time.perf_counter() - began)


@contextmanager
def temporary_topic(cluster: sl.Cluster) -> Iterator[str]:
    """Create a topic, and delete it afterwards so that the disk does not fill."""
    name = cluster.create_topic(str(uuid.uuid4()), num_partitions=1).name
    yield name
    cluster.admin().delete_topics([name])


def send(value: object, count: int, cluster: sl.Cluster) -> float:
    with temporary_topic(cluster) as topic, sl.Producer(cluster.bootstrap_servers) as producer:
        producer.send(topic, value).result()
        began = time.perf_counter()
        for _ in range(count):
            producer.send(topic, value)
        producer.flush()
        return rate(count, began)


def their_send(value: object, count: int, cluster: sl.Cluster) -> float:
    settings = {"bootstrap.servers": cluster.bootstrap_servers, "queue.buffering.max.messages": count}
    producer = Producer({**settings, "enable.idempotence": True, "log_level": 0})
    is_dict = isinstance(value, dict)
    with temporary_topic(cluster) as topic:
        producer.produce(topic, VALUE)
        producer.flush(120)
        began = time.perf_counter()
        for _ in range(count):
            producer.produce(topic, json.dumps(value) if is_dict else value)
        assert producer.flush(120) == 0
        return rate(count, began)


def on_loopback(work: Work, _: sl.Cluster) -> float:
    """Run a workload on a temporary cluster, as a test does."""
    with sl.Cluster(isolation="process") as cluster:
        return work(cluster)


def await_sends(cluster: sl.Cluster) -> float:
    async def send_all() -> float:
        async with sl.AsyncProducer(cluster.bootstrap_servers) as producer:
            await producer.send("sent", VALUE)
            began = time.perf_counter()
            await asyncio.gather(*[producer.send("sent", VALUE) for _ in range(FEW)])
            return rate(FEW, began)

    return asyncio.run(send_all())


def their_await_sends(cluster: sl.Cluster) -> float:
    async def send_all() -> float:
        async with AIOKafkaProducer(bootstrap_servers=cluster.bootstrap_servers, enable_idempotence=True) as producer:
            await producer.send_and_wait("sent", VALUE)
            began = time.perf_counter()
            await asyncio.gather(*[await producer.send("sent", VALUE) for _ in range(FEW)])
            return rate(FEW, began)

    return asyncio.run(send_all())


@contextmanager
def their_batches(cluster: sl.Cluster, topic: str, count: int) -> Iterator[Iterator[list[Message]]]:
    """Consume a topic's first message, and yield an iterator over batches of the next `count - 1`."""
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap_servers, "group.id": "bench", **FETCH_AHEAD})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    assert consumer.poll(60) is not None

    def batches(left: int) -> Iterator[list[Message]]:
        while left:
            messages = consumer.consume(min(left, 1000), 1)
            left -= len(messages)
            yield messages

    yield batches(count - 1)
    consumer.close()


def iterate(size: int, cluster: sl.Cluster) -> float:
    with sl.Consumer(cluster.bootstrap_servers, f"bytes-{size}", start="earliest", stop_at_end=True) as consumer:
        next(consumer)
        began = time.perf_counter()
        return rate(sum(len(message.value) == size for message in consumer), began)


def their_iterate(size: int, cluster: sl.Cluster) -> float:
    with their_batches(cluster, f"bytes-{size}", COUNTS[size]) as batches:
        began = time.perf_counter()
        return rate(sum(len(message.value()) == size for message in itertools.chain.from_iterable(batches)), began)


def to_arrow(cluster: sl.Cluster) -> float:
    with sl.connect(cluster.bootstrap_servers) as client:
        began = time.perf_counter()
        return rate(len(pa.table(client.topic("bytes-100").scan())), began)


def their_to_arrow(cluster: sl.Cluster) -> float:
    with their_batches(cluster, "bytes-100", COUNT) as batches:
        began = time.perf_counter()
        parts = []
        for messages in batches:
            columns = {
                "partition": pa.array([message.partition() for message in messages], pa.int32()),
                "offset": pa.array([message.offset() for message in messages], pa.int64()),
                "timestamp": pa.array([message.timestamp()[1] for message in messages], pa.timestamp("ms", "UTC")),
                "key": pa.array([message.key() for message in messages], pa.binary()),
                "value": pa.array([message.value() for message in messages], pa.binary()),
            }
            parts.append(pa.record_batch(columns))
        return rate(len(pa.Table.from_batches(parts)), began)


def avro_to_polars(cluster: sl.Cluster) -> float:
    with sl.connect(cluster.bootstrap_servers, schema_registry=cluster.schema_registry_url) as client:
        began = time.perf_counter()
        return rate(len(client.topic("avro").to_polars(value_format="avro")), began)


def their_avro_to_polars(cluster: sl.Cluster) -> float:
    deserialize = AvroDeserializer(SchemaRegistryClient({"url": cluster.schema_registry_url}))
    context = SerializationContext("avro", MessageField.VALUE)
    with their_batches(cluster, "avro", FEW) as batches:
        began = time.perf_counter()
        rows = [deserialize(message.value(), context) for message in itertools.chain.from_iterable(batches)]
        return rate(len(pl.DataFrame(rows)), began)


def dict_cpu(cluster: sl.Cluster) -> list[str]:
    """Compare the CPU time of sending dicts, with each client's default settings."""
    orders = [{**ORDER, "id": number, "city": "Köln", "note": None, "tags": ["a", "b"]} for number in range(COUNT)]

    def ours() -> None:
        with cluster.producer() as producer:
            for order in orders:
                producer.send("sent", order)

    def theirs() -> None:
        producer = Producer({"bootstrap.servers": cluster.bootstrap_servers, "queue.buffering.max.messages": COUNT})
        for order in orders:
            producer.produce("sent", orjson.dumps(order))
        assert producer.flush(120) == 0

    return row(f"Send {COUNT:,} dicts", ours, **{"confluent-kafka with orjson": theirs})


def batch_handler_cpu(cluster: sl.Cluster) -> list[str]:
    """Compare `process_batches` with a `consume` loop that also commits only handled records, once per second."""
    cluster.create_topic("keyed", num_partitions=KEYED_PARTITIONS)
    with cluster.producer() as producer:
        for number in range(COUNT):
            producer.send("keyed", VALUE, key=f"customer-{number % KEYS}")

    def ours() -> int:
        counts = []

        def handle(messages: list[sl.Message]) -> None:
            counts.append(sum(message.value == VALUE for message in messages))

        with cluster.consumer("keyed", group_id=str(uuid.uuid4()), start="earliest", stop_at_end=True) as consumer:
            consumer.process_batches(handle, max_records=HANDLER_BATCH)
        return sum(counts)

    def theirs() -> int:
        settings = {"bootstrap.servers": cluster.bootstrap_servers, "group.id": str(uuid.uuid4())}
        commits = {"auto.offset.reset": "earliest", "enable.auto.offset.store": False, "auto.commit.interval.ms": 1000}
        consumer = Consumer({**settings, **commits, "fetch.queue.backoff.ms": 10, "enable.metrics.push": False})
        consumer.subscribe(["keyed"])

        count = 0
        while count < COUNT:
            messages = consumer.consume(HANDLER_BATCH, 0.1)
            count += sum(message.value() == VALUE for message in messages)
            for last in {message.partition(): message for message in messages}.values():
                consumer.store_offsets(last)
        consumer.close()
        return count

    label = f"Handle {COUNT:,} records with {KEYS:,} keys, in batches of {HANDLER_BATCH}"
    return row(label, ours, **{"confluent-kafka's `consume`": theirs})


def workloads() -> dict[str, tuple[Work, Work]]:
    """Return the Strandline workload and the peer's workload, keyed by row label."""
    rows: dict[str, tuple[Work, Work]] = {}
    for size, count in COUNTS.items():
        value = bytes(size)
        rows[f"Send {SIZE_LABELS[size]} records"] = partial(send, value, count), partial(their_send, value, count)

    rows["Send dicts (the peer uses `json.dumps`)"] = partial(send, ORDER, COUNT), partial(their_send, ORDER, COUNT)
    rows["Send 100 B records with asyncio (the peer is aiokafka)"] = await_sends, their_await_sends
    for size in COUNTS:
        rows[f"Consume {SIZE_LABELS[size]} records"] = partial(iterate, size), partial(their_iterate, size)

    rows["Read 100 B records into Arrow"] = to_arrow, their_to_arrow
    rows["Read an Avro topic into polars"] = avro_to_polars, their_avro_to_polars
    ours, theirs = rows["Send 100 B records"]
    rows["Send 100 B records to a temporary cluster"] = partial(on_loopback, ours), partial(on_loopback, theirs)
    return rows


def create_topics(cluster: sl.Cluster) -> None:
    cluster.create_topic("sent", num_partitions=1)
    with cluster.producer() as producer:
        for size, count in COUNTS.items():
            topic = cluster.create_topic(f"bytes-{size}", num_partitions=1)
            producer.send_table(topic, pa.table({"value": [bytes(size)] * count}), value="value")

        orders = pl.DataFrame([ORDER] * COUNT).with_columns(id=pl.int_range(COUNT))
        producer.send_table(cluster.create_topic("avro", num_partitions=1), orders, value_format="avro")


def main(options: argparse.Namespace) -> None:
    """Print the tables."""
    rows = []
    with distant_cluster(options.round_trip_ms) as cluster:
        create_topics(cluster)
        for label, works in workloads().items():
            if re.search(options.only, label):
                turns = [[work(cluster) for work in works] for _ in range(1 + options.runs)]
                ours, theirs = zip(*turns[1:], strict=True)
                rows.append([label, cell(theirs), cell(ours), times(ours, theirs)])
        cpu_rows = [] if options.only else [dict_cpu(cluster), batch_handler_cpu(cluster)]

    heads = ["Throughput (thousand records/s)", "confluent-kafka", "Strandline", "Improvement factor"]
    publish("clients", table(heads, rows), table(HEADS, cpu_rows), write=options.write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=RUNS)
    parser.add_argument("--round-trip-ms", type=float, default=2)
    parser.add_argument("--only", default="", help="run only the rows whose label matches")
    parser.add_argument("--write", action="store_true", help="write the tables into the benchmarks page")
    parser.add_argument("--on-volume", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if not given.on_volume:
        os.execv(VOLUME_SCRIPT, [VOLUME_SCRIPT, VOLUME_MB_PER_SECOND, sys.executable, *sys.argv, "--on-volume"])
    main(given)
