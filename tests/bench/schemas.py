"""How fast topics with schemas become tables, beside confluent-kafka's deserializers. Prints lines of JSON.

schemas.py [COUNT] [RUNS]    records with ten fields, by default a million, in one partition of a local cluster
schemas.py send [RUNS]       only the figures of `send`

| figure | what it is |
|---|---|
| `avro`, `protobuf`, `json` | million records of each kind to a polars frame, a second |
| `avro two` and so on | the same with two columns |
| `sent` | million rows of a frame as Avro, a second |
| `send json`, `send avro`, `send protobuf` | million dicts that `send` takes in a second of processor time |
| `start`, `lookup` | milliseconds until a registry with ten thousand schemas answers, and of a schema by its id |

Each has the client after it: `strandline`, or `confluent` for the usual loop: consumer, deserializer, and
`pl.DataFrame(rows)`. For `send` it is the serializer alone, without its producer.
"""

import json
import sys
import tempfile
import time
import timeit
from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import Any
from urllib.request import Request, urlopen

import polars as pl
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from report import RUNS, Figures

import strandline as sl

KINDS = {
    "id": ("long", "integer", 3),
    "customer": ("long", "integer", 3),
    "amount": ("double", "number", 1),
    "tax": ("double", "number", 1),
    "paid": ("boolean", "boolean", 8),
    "country": ("string", "string", 9),
    "city": ("string", "string", 9),
    "item": ("string", "string", 9),
    "count": ("int", "integer", 5),
    "weight": ("float", "number", 2),
}
FIELDS = [{"name": name, "type": avro} for name, (avro, _, _) in KINDS.items()]
AVRO = json.dumps({"type": "record", "name": "Order", "fields": FIELDS})
SENDS = 100_000
CITIES = ["Houston", "Frankfurt am Main", "Paris", "Ho Chi Minh City"]


def rate(count: int, run: Callable[[], object]) -> float:
    """Return the million records a second of a run."""
    return count / timeit.timeit(run, "gc.enable()", number=1) / 1e6


def rows(count: int) -> list[dict[str, Any]]:
    """Return different orders."""
    return [
        {
            "id": n, "customer": n * 7919 % 100_003, "amount": n / 7, "tax": n / 70, "paid": n % 3 == 0,
            "country": "DE", "city": CITIES[n % 4], "item": f"item-{n % 1000}", "count": n % 12,
            "weight": float(n % 50),
        }
        for n in range(count)
    ]  # fmt: skip


@cache
def protobuf() -> Any:
    """Return the class of an order."""
    file = descriptor_pb2.FileDescriptorProto(name="order.proto", syntax="proto3")
    message = file.message_type.add(name="Order")
    for number, (name, (_, _, kind)) in enumerate(KINDS.items(), 1):
        message.field.add(name=name, number=number, type=kind, label=1)
    descriptor_pool.Default().Add(file)
    return message_factory.GetMessageClass(descriptor_pool.Default().FindMessageTypeByName("Order"))


def serializers(registry: SchemaRegistryClient) -> dict[str, Callable[[dict[str, Any]], Any]]:
    """Return a function for each kind that makes the bytes of a value."""
    properties = {name: {"type": kind} for name, (_, kind, _) in KINDS.items()}
    order = protobuf()
    avro = AvroSerializer(registry, AVRO)
    schema = JSONSerializer(json.dumps({"title": "Order", "type": "object", "properties": properties}), registry)
    proto = ProtobufSerializer(order, registry, {"use.deprecated.format": False})
    return {
        "avro": lambda row: avro(row, SerializationContext("avro", MessageField.VALUE)),
        "json": lambda row: schema(row, SerializationContext("json", MessageField.VALUE)),
        "protobuf": lambda row: proto(order(**row), SerializationContext("protobuf", MessageField.VALUE)),
    }


def deserializers(registry: SchemaRegistryClient) -> dict[str, Callable[..., Any]]:
    """Return the deserializer of each kind."""
    order = message_factory.GetMessageClass(descriptor_pool.Default().FindMessageTypeByName("Order"))
    proto = ProtobufDeserializer(order, {"use.deprecated.format": False}, schema_registry_client=registry)

    def fields(value: bytes, context: SerializationContext) -> dict[str, Any]:
        message = proto(value, context)
        return {name: getattr(message, name) for name in KINDS}

    return {
        "avro": AvroDeserializer(registry),
        "json": JSONDeserializer(None, schema_registry_client=registry),
        "protobuf": fields,
    }


def loop(bootstrap: str, topic: str, deserialize: Callable[..., Any], count: int) -> pl.DataFrame:
    """Read a topic as users of confluent-kafka do."""
    settings = {"bootstrap.servers": bootstrap, "group.id": "bench", "enable.auto.commit": False, "log_level": 0}
    consumer = Consumer(settings)
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    context = SerializationContext(topic, MessageField.VALUE)
    values: list[Any] = []
    while len(values) < count:
        values.extend(deserialize(message.value(), context) for message in consumer.consume(10_000, 1))
    consumer.close()
    return pl.DataFrame(values[:count])


def many_schemas(count: int, runs: int) -> Iterator[Figures]:
    """Measure a registry that has been used for years."""
    with tempfile.TemporaryDirectory() as folder:
        with sl.Cluster(data_dir=folder, schema_registry=True) as cluster:
            for n in range(count):
                schema = {"type": "record", "name": f"R{n}", "fields": [{"name": "id", "type": "long"}]}
                request = Request(f"{cluster.schema_registry_url}/subjects/s{n}/versions", method="POST")
                request.add_header("content-type", "application/json")
                urlopen(request, json.dumps({"schema": json.dumps(schema)}).encode()).close()
        for _ in range(runs):
            start = time.perf_counter()
            with sl.Cluster(data_dir=folder, schema_registry=True) as cluster:
                url = f"{cluster.schema_registry_url}/schemas/ids/{count}"
                urlopen(url).close()
                started = time.perf_counter() - start
                lookups = []
                for _ in range(200):
                    start = time.perf_counter()
                    urlopen(url).close()
                    lookups.append(time.perf_counter() - start)
            yield {"start strandline": 1000 * started, "lookup strandline": 1000 * sorted(lookups)[100]}


def sends(count: int, runs: int) -> Iterator[Figures]:
    """Measure the thread that calls `send`, beside the serializers."""

    def per_cpu(some: list[dict[str, Any]], run: Callable[[dict[str, Any]], object]) -> float:
        run(some[0])
        start = time.thread_time()
        for row in some:
            run(row)
        return len(some) / (time.thread_time() - start) / 1e6

    with sl.Cluster(schema_registry=True) as cluster, cluster.producer() as producer:
        writers, some = serializers(SchemaRegistryClient({"url": cluster.schema_registry_url})), rows(count)
        order = protobuf()
        ours: dict[str, Callable[[dict[str, Any]], object]] = {
            "json": lambda row: producer.send("plain", row),
            "avro": lambda row: producer.send("avro", row, schema=AVRO),
            "protobuf": lambda row: producer.send("protobuf", row, schema=order),
        }
        for _ in range(runs):
            figures = {}
            for kind, send in ours.items():
                figures[f"send {kind} strandline"] = per_cpu(some, send)
                producer.flush()
            yield figures | {
                f"send {it} confluent": per_cpu(some[: count // 10], writers[it]) for it in ("avro", "protobuf")
            }


def main(count: int = 1_000_000, runs: int = RUNS) -> Iterator[Figures]:
    """Measure all of it."""
    with sl.Cluster(schema_registry=True) as cluster:
        registry = SchemaRegistryClient({"url": cluster.schema_registry_url})
        some = rows(10_000)
        writers = serializers(registry)
        readers = deserializers(registry)
        for kind, serialize in writers.items():
            values = pl.DataFrame({"value": [serialize(row) for row in some]}, schema={"value": pl.Binary})
            cluster.create_topic(kind, num_partitions=1)
            with cluster.producer() as producer:
                producer.send_table(kind, pl.concat([values] * (count // len(some))), value="value")
            scan = cluster.topic(kind).scan(value_format="schema", columns=list(KINDS))
            frame = scan.to_polars()
            assert frame.height == count
            two = cluster.topic(kind).scan(value_format="schema", columns=["id", "city"])
            # The loop is so slow that a part of the records is enough.
            part = count // 25
            read = partial(loop, cluster.bootstrap_servers, kind, readers[kind], part)
            assert read().select(*KINDS).rows() == frame[:part].rows()
            for _ in range(runs):
                yield {
                    f"{kind} strandline": rate(count, scan.to_polars),
                    f"{kind} two strandline": rate(count, two.to_polars),
                    f"{kind} confluent": rate(part, read),
                }
        with cluster.producer() as producer:
            sent = partial(producer.send_table, "sent", frame, value_format="avro")
            for _ in range(runs):
                yield {"sent strandline": rate(count, sent)}
    yield from sends(min(count, SENDS), runs)
    yield from many_schemas(10_000, runs)


if __name__ == "__main__":
    is_send = sys.argv[1:2] == ["send"]
    for figures in (
        sends(SENDS, int(sys.argv[2]) if sys.argv[2:] else RUNS) if is_send else main(*map(int, sys.argv[1:]))
    ):
        print(json.dumps(figures))
