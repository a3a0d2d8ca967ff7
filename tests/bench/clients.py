"""Compares our Python client with confluent-kafka and aiokafka, against one broker in a separate process.

    clients.py [--runs 3] [--write]

The clients run alternately, and the first round is a warm-up. Each client uses the fastest approach that its
documentation shows. Timing starts after a producer's or consumer's first record.
"""

import argparse
import asyncio
import itertools
import json
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import orjson
import polars as pl
import pyarrow as pa
from aiokafka import AIOKafkaProducer
from confluent_kafka import OFFSET_BEGINNING, Consumer, Message, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext
from report import RUNS, cell, publish, table, times
from turns import HEADS, row

import strandline as sl

COUNT = 500_000
#: The record count for the slower workloads.
FEW = 50_000
VALUE = bytes(100)
ORDER = {"id": 1234567, "customer": "customer-4711", "amount": 49.95, "currency": "EUR", "items": 3, "is_paid": True}
#: Settings for all producers: no lost or duplicated records, and a short linger time.
LINGER, BATCH = 5, 128 << 10
PRODUCER = {"acks": "all", "enable.idempotence": True, "linger.ms": LINGER, "batch.size": BATCH}
#: The size of a batch handler's input, and the number of keys and partitions of its topic.
HANDLER_BATCH = 100
KEYS = 10_000
KEYED_PARTITIONS = 6
#: By default librdkafka pauses for a second whenever 100,000 messages are waiting.
FETCH_AHEAD = {"queued.min.messages": 1_000_000, "queued.max.messages.kbytes": 1 << 20, "fetch.queue.backoff.ms": 1}

#: A workload, which returns its throughput in thousands of records per second.
Work = Callable[[sl.Cluster], float]


def rate(count: int, began: float) -> float:
    return count / 1000 / (time.perf_counter() - began)


def send(value: object, cluster: sl.Cluster) -> float:
    with cluster.producer(PRODUCER) as producer:
        producer.send("sent", value).result()
        began = time.perf_counter()
        for _ in range(COUNT):
            producer.send("sent", value)
        producer.flush()
        return rate(COUNT, began)


def their_send(is_dict: bool, cluster: sl.Cluster) -> float:
    settings = {"bootstrap.servers": cluster.bootstrap_servers, "queue.buffering.max.messages": COUNT}
    producer = Producer({**settings, **PRODUCER})
    producer.produce("sent", VALUE)
    producer.flush(120)
    began = time.perf_counter()
    for _ in range(COUNT):
        producer.produce("sent", json.dumps(ORDER) if is_dict else VALUE)
    assert producer.flush(120) == 0
    return rate(COUNT, began)


def await_sends(cluster: sl.Cluster) -> float:
    async def send_all() -> float:
        async with cluster.async_producer(PRODUCER) as producer:
            await producer.send("sent", VALUE)
            began = time.perf_counter()
            await asyncio.gather(*[producer.send("sent", VALUE) for _ in range(FEW)])
            return rate(FEW, began)

    return asyncio.run(send_all())


def their_await_sends(cluster: sl.Cluster) -> float:
    async def send_all() -> float:
        options = {"acks": "all", "enable_idempotence": True, "linger_ms": LINGER, "max_batch_size": BATCH}
        async with AIOKafkaProducer(bootstrap_servers=cluster.bootstrap_servers, **options) as producer:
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
            messages = consumer.consume(min(left, 10_000), 1)
            left -= len(messages)
            yield messages

    yield batches(count - 1)
    consumer.close()


def iterate(cluster: sl.Cluster) -> float:
    with cluster.consumer("bytes", auto_offset_reset="earliest", stop_at_end=True) as consumer:
        next(consumer)
        began = time.perf_counter()
        return rate(sum(message.value == VALUE for message in consumer), began)


def their_iterate(cluster: sl.Cluster) -> float:
    with their_batches(cluster, "bytes", COUNT) as batches:
        began = time.perf_counter()
        return rate(sum(message.value() == VALUE for message in itertools.chain.from_iterable(batches)), began)


def to_arrow(cluster: sl.Cluster) -> float:
    with sl.connect(cluster.bootstrap_servers) as client:
        began = time.perf_counter()
        return rate(len(pa.table(client.topic("bytes").scan())), began)


def their_to_arrow(cluster: sl.Cluster) -> float:
    with their_batches(cluster, "bytes", COUNT) as batches:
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
    began = time.perf_counter()
    return rate(len(cluster.topic("avro").to_polars(value_format="avro")), began)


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


#: The Strandline workload and the peer's workload, keyed by row label.
ROWS: dict[str, tuple[Work, Work]] = {
    "Send 100-byte records": (partial(send, VALUE), partial(their_send, False)),
    "Send dicts (the peer uses `json.dumps`)": (partial(send, ORDER), partial(their_send, True)),
    "Send concurrently with asyncio (the peer is aiokafka)": (await_sends, their_await_sends),
    "Iterate over a consumer": (iterate, their_iterate),
    "Read a topic into Arrow": (to_arrow, their_to_arrow),
    "Read an Avro topic into polars": (avro_to_polars, their_avro_to_polars),
}


def main(runs: int, write: bool) -> None:
    """Print the table."""
    rows = []
    with sl.Cluster(isolation="process", schema_registry=True) as cluster:
        for topic in ("sent", "bytes", "avro"):
            cluster.create_topic(topic, num_partitions=1)
        with cluster.producer() as producer:
            producer.send_table("bytes", pa.table({"value": [VALUE] * COUNT}), value="value")
            orders = pl.DataFrame([ORDER] * COUNT).with_columns(id=pl.int_range(COUNT))
            producer.send_table("avro", orders, value_format="avro")
        for label, works in ROWS.items():
            turns = [[work(cluster) for work in works] for _ in range(1 + runs)]
            ours, theirs = zip(*turns[1:], strict=True)
            rows.append([label, cell(theirs), cell(ours), times(ours, theirs)])
        cpu_rows = [dict_cpu(cluster), batch_handler_cpu(cluster)]
    heads = ["Throughput (thousand records/s)", "confluent-kafka", "Strandline", "Improvement factor"]
    publish("clients", table(heads, rows), table(HEADS, cpu_rows), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=RUNS)
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    given = parser.parse_args()
    main(given.runs, given.write)
