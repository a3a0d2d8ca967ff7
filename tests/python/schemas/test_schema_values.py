"""Values written by confluent-kafka's serializers, read as typed columns."""

from __future__ import annotations

import datetime
import decimal
import json
import pickle
import random
import string
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import polars as pl
import pyarrow as pa
import pytest
from confluent_kafka.schema_registry import (
    SchemaRegistryClient,
    header_schema_id_serializer,
    record_subject_name_strategy,
)
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, timestamp_pb2

import strandline as sl

UTC = datetime.UTC
Send = Callable[..., str]


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    """A broker with a registry."""
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def registry(cluster: sl.Cluster) -> SchemaRegistryClient:
    """Confluent's client."""
    return SchemaRegistryClient({"url": cluster.schema_registry_url})


@pytest.fixture
def send(cluster: sl.Cluster, registry: SchemaRegistryClient, request: pytest.FixtureRequest) -> Iterator[Send]:
    """Yield a function that sends Avro values to the test's topic and returns the topic name."""
    topic = "".join(c if c.isalnum() else "-" for c in request.node.name)
    with cluster.producer() as producer:

        def write(schema: dict[str, Any] | str, *values: Any, **conf: Any) -> str:
            headers: list[Any] = []
            context = SerializationContext(topic, MessageField.VALUE, headers)
            conf = {"normalize.schemas": True, **{name.replace("_", "."): value for name, value in conf.items()}}
            serializer = AvroSerializer(registry, json.dumps(schema) if isinstance(schema, dict) else schema, conf=conf)
            for value in values:
                headers.clear()
                producer.send(topic, serializer(value, context), headers=headers or None)
            producer.flush()
            return topic

        yield write


def record(*fields: tuple[Any, ...], name: str = "Order") -> dict[str, Any]:
    """Return an Avro record schema. Each field is `(name, type)` or `(name, type, default)`."""
    names = ("name", "type", "default")
    return {"type": "record", "name": name, "fields": [dict(zip(names, field, strict=False)) for field in fields]}


def test_logical_types_and_nested_values(cluster: sl.Cluster, send: Send) -> None:
    schema = record(
        ("id", "long"),
        ("price", {"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2}),
        ("at", {"type": "long", "logicalType": "timestamp-millis"}),
        ("day", {"type": "int", "logicalType": "date"}),
        ("state", {"type": "enum", "name": "State", "symbols": ["NEW", "DONE"]}),
        ("tags", {"type": "array", "items": "string"}),
        ("counts", {"type": "map", "values": "int"}),
        ("to", ["null", record(("city", "string"), name="Address")], None),
        ("either", ["int", "string"]),
        ("raw", "bytes"),
    )
    moment = datetime.datetime(2013, 1, 1, 5, 15, tzinfo=UTC)
    order = {
        "id": 1,
        "price": decimal.Decimal("-12.50"),
        "at": moment,
        "day": moment.date(),
        "state": "DONE",
        "tags": ["a", "a longer text than twelve bytes"],
        "counts": {"x": 1},
        "to": {"city": "Houston"},
        "either": "text",
        "raw": b"\0\xff",
    }
    topic = cluster.topic(send(schema, order, {**order, "to": None, "either": 5, "tags": []}))
    table = topic.scan(value_format="schema").to_pyarrow()
    first, second = table.select(list(order)).to_pylist()
    assert first == {**order, "counts": [("x", 1)], "either": {"int": None, "string": "text"}}
    assert (second["to"], second["either"], second["tags"]) == (None, {"int": 5, "string": None}, [])
    assert table.schema.field("price").type == pa.decimal128(10, 2)
    frame = topic.scan(value_format="schema", columns=["id", "price", "to"]).to_polars()
    assert frame.schema == pl.Schema({"id": pl.Int64, "price": pl.Decimal(10, 2), "to": pl.Struct({"city": pl.String})})
    assert topic.scan(value_format="schema").to_pandas()["id"].tolist() == [1, 1]


def test_versions_of_a_schema_become_one_table(cluster: sl.Cluster, send: Send) -> None:
    send(record(("id", "int"), ("old", "string", "")), {"id": 1, "old": "x"})
    topic = cluster.topic(send(record(("id", "long"), ("new", ["null", "string"], None)), {"id": 2**40, "new": "y"}))
    rows = topic.scan(value_format="schema", columns=["id", "new", "old"]).to_polars().rows()
    assert rows == [(1, None, "x"), (2**40, "y", None)]


def test_fields_added_by_a_later_version_become_columns(cluster: sl.Cluster, send: Send) -> None:
    topic = cluster.topic(send(record(("id", "int")), *({"id": number} for number in range(3000))))
    scan = topic.scan(value_format="schema")
    send(record(("id", "int"), ("note", "string", "")), {"id": 0, "note": "late"})
    assert scan.to_polars()["id"].len() == 3000
    assert topic.scan(value_format="schema").to_polars()["note"].null_count() == 3000


def test_header_schema_id_and_record_name_strategy_are_supported(cluster: sl.Cluster, send: Send) -> None:
    schema = record(("id", "int"))
    send(schema, {"id": 1}, schema_id_serializer=header_schema_id_serializer)
    topic = cluster.topic(send(schema, {"id": 2}, subject_name_strategy=record_subject_name_strategy))
    assert topic.scan(value_format="schema", columns=["id"]).to_polars()["id"].to_list() == [1, 2]


def test_corrupt_value_raises_or_is_reported_in_the_error_column(cluster: sl.Cluster, send: Send) -> None:
    name = send(record(("id", "string")), {"id": "a"})
    with cluster.producer() as producer:
        for value in (b"plain", b"\0\0\0\0\1\x08ab", b"\0\x7f\0\0\0", None):
            producer.send(name, value).result()
    topic = cluster.topic(name)
    with pytest.raises(sl.KafkaError, match=rf"offset 1 of {name}-0 .* does not begin with a schema id"):
        topic.scan(value_format="schema").to_polars()
    rows = topic.scan(value_format="schema", errors="column", columns=["id"]).to_pyarrow().to_pylist()
    assert [row["id"] for row in rows] == ["a", None, None, None, None]
    assert "Schema 2130706432 not found" in rows[3]["error"]["reason"]
    assert rows[4]["error"] is None


def test_non_record_schema_is_read_into_the_value_column(cluster: sl.Cluster, send: Send) -> None:
    topic = cluster.topic(send('"string"', "a", "b"))
    assert topic.scan(value_format="schema", columns=["value"]).to_polars()["value"].to_list() == ["a", "b"]


def test_json_schema_determines_column_types(cluster: sl.Cluster, registry: SchemaRegistryClient) -> None:
    schema = {
        "title": "Order",
        "type": "object",
        "properties": {
            "id": {"type": "integer"},
            "price": {"type": ["number", "null"]},
            "tags": {"type": "array", "items": {"type": "string"}},
        },
    }
    serializer = JSONSerializer(json.dumps(schema), registry)
    with cluster.producer() as producer:
        for value in ({"id": 1, "price": 2, "tags": ["a"]}, {"id": 2, "price": None}):
            producer.send("json-orders", serializer(value, SerializationContext("json-orders", MessageField.VALUE)))
    frame = cluster.topic("json-orders").scan(value_format="schema", columns=["id", "price", "tags"]).to_polars()
    assert frame.schema == pl.Schema({"id": pl.Int64, "price": pl.Float64, "tags": pl.List(pl.String)})
    assert frame.rows() == [(1, 2.0, ["a"]), (2, None, None)]


def protobuf_class(file: descriptor_pb2.FileDescriptorProto, name: str) -> Any:
    """Load a file descriptor into a new pool, and return the class of the named message."""
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(name))


def order_class() -> Any:
    """Return a Protobuf class with fields of many kinds."""
    file = descriptor_pb2.FileDescriptorProto(name="order.proto", package="shop", syntax="proto3")
    file.dependency.append("google/protobuf/timestamp.proto")
    kinds = file.enum_type.add(name="State")
    for number, name in enumerate(("NEW", "DONE")):
        kinds.value.add(name=name, number=number)
    outer = file.message_type.add(name="Outer")
    order = outer.nested_type.add(name="Order")
    entry = order.nested_type.add(name="CountsEntry")
    entry.options.map_entry = True
    entry.field.add(name="key", number=1, type=9, label=1)
    entry.field.add(name="value", number=2, type=5, label=1)
    order.oneof_decl.add(name="paid")
    order.oneof_decl.add(name="_note")
    order.field.add(name="id", number=1, type=3, label=1)
    order.field.add(name="state", number=2, type=14, type_name=".shop.State", label=1)
    order.field.add(name="at", number=3, type=11, type_name=".google.protobuf.Timestamp", label=1)
    order.field.add(name="sizes", number=4, type=17, label=3)
    order.field.add(name="counts", number=5, type=11, type_name=".shop.Outer.Order.CountsEntry", label=3)
    order.field.add(name="card", number=6, type=9, label=1, oneof_index=0)
    order.field.add(name="cash", number=7, type=1, label=1, oneof_index=0)
    order.field.add(name="note", number=300, type=9, label=1, oneof_index=1, proto3_optional=True)
    order.field.add(name="parts", number=9, type=11, type_name=".shop.Outer.Order", label=3)
    return protobuf_class(file, "shop.Outer.Order")


def test_protobuf_messages_are_columns(cluster: sl.Cluster, registry: SchemaRegistryClient) -> None:
    order = order_class()
    serializer = ProtobufSerializer(order, registry, {"use.deprecated.format": False})
    first = order(id=-1, state=1, sizes=[-1, 300], counts={"a": 1}, card="visa", parts=[order(id=5)])
    first.at.FromJsonString("2013-01-01T05:15:00.000000001Z")
    with cluster.producer() as producer:
        for value in (first, order()):
            producer.send("protobuf", serializer(value, SerializationContext("protobuf", MessageField.VALUE)))
    table = cluster.topic("protobuf").scan(value_format="schema").to_pyarrow()
    names = ["id", "state", "sizes", "counts", "card", "cash", "note"]
    assert table.select(names).to_pylist() == [
        {
            "id": -1,
            "state": "DONE",
            "sizes": [-1, 300],
            "counts": [("a", 1)],
            "card": "visa",
            "cash": None,
            "note": None,
        },
        {"id": 0, "state": "NEW", "sizes": [], "counts": [], "card": None, "cash": None, "note": None},
    ]
    assert table["at"].cast(pa.int64()).to_pylist() == [1_357_017_300_000_000_001, None]
    assert table["parts"].to_pylist() == [['{"id":5}'], []]


def test_debezium_avro_events_are_read_as_rows(cluster: sl.Cluster, send: Send) -> None:
    row = record(("id", "int"), ("name", ["null", "string"], None), name="Value")
    envelope = record(
        ("before", ["null", row], None),
        ("after", ["null", "Value"], None),
        ("source", record(("version", "string"), ("ts_ms", "long"), ("db", "string"), name="Source")),
        ("op", "string"),
        ("ts_ms", ["null", "long"], None),
        name="Envelope",
    )
    source = {"version": "3", "ts_ms": 1_357_017_300_000, "db": "shop"}
    ann, eve = {"id": 1, "name": "Ann"}, {"id": 1, "name": "Eve"}
    changes = [("c", None, ann), ("u", ann, eve), ("d", eve, None)]
    topic = cluster.topic(
        send(envelope, *({"op": op, "before": old, "after": new, "source": source} for op, old, new in changes))
    )
    frame = topic.scan(value_format="debezium", columns=["id", "name", "op", "source_time"]).to_polars()
    moment = datetime.datetime(2013, 1, 1, 5, 15, tzinfo=UTC)
    assert frame.rows() == [(1, "Ann", "c", moment), (1, "Eve", "u", moment), (1, "Eve", "d", moment)]


def test_debezium_json_events_need_no_registry(cluster: sl.Cluster) -> None:
    source = {"ts_ms": 1_357_017_300_000, "db": "shop"}
    changes = [
        {"before": None, "after": {"id": 1, "name": "Ann"}, "source": source, "op": "c"},
        {"schema": {}, "payload": {"before": {"id": 1, "name": "Ann"}, "after": None, "source": source, "op": "d"}},
    ]
    with cluster.producer() as producer:
        for change in changes:
            producer.send("json-changes", json.dumps(change))
        producer.send("json-changes", None, key="a tombstone")
    with sl.connect(cluster.bootstrap_servers) as client:
        frame = client.topic("json-changes").scan(value_format="debezium", columns=["id", "name", "op", "source_time"])
        moment = datetime.datetime(2013, 1, 1, 5, 15, tzinfo=UTC)
        expected = [(1, "Ann", "c", moment), (1, "Ann", "d", moment), (None, None, None, None)]
        assert frame.to_polars().rows() == expected
        with pytest.raises(sl.errors.InvalidRequestError, match="schema_registry="):
            client.topic("json-changes").scan(value_format="schema")


def test_keys_are_decoded_with_their_schema(cluster: sl.Cluster, registry: SchemaRegistryClient) -> None:
    key = AvroSerializer(registry, json.dumps(record(("id", "long"), name="Key")))
    value = AvroSerializer(registry, json.dumps(record(("price", "double"))))
    with cluster.producer() as producer:
        for number in range(2):
            context = [SerializationContext("keyed", field) for field in (MessageField.KEY, MessageField.VALUE)]
            producer.send("keyed", value({"price": number / 2}, context[1]), key=key({"id": number}, context[0]))
        producer.send("keyed", value({"price": 9.0}, context[1]))
    scan = cluster.topic("keyed").scan(key_format="schema", value_format="schema", columns=["key", "price"])
    expected = [({"id": 0}, 0.0), ({"id": 1}, 0.5), (None, 9.0)]
    assert scan.to_polars().rows() == expected
    assert pickle.loads(pickle.dumps(scan)).to_polars().rows() == expected
    messages = list(cluster.consumer("keyed", auto_offset_reset="earliest", stop_at_end=True))
    assert [(message.decode("key"), message.decode()["price"]) for message in messages] == expected


def test_open_log_resolves_schemas_from_the_data_directory(tmp_path: Path) -> None:
    frame = pl.DataFrame({"id": [1, 2], "note": ["a", None]})
    with sl.Cluster(tmp_path, schema_registry=True) as cluster, cluster.producer() as producer:
        producer.send_table("orders", frame, value_format="avro")
    topic = sl.open_log(tmp_path).topic("orders")
    assert topic.scan(value_format="schema", columns=["id", "note"]).to_polars().equals(frame)


def test_stream_decodes_values_with_schemas(cluster: sl.Cluster, send: Send) -> None:
    schema = record(("id", "int"))
    topic = cluster.topic(send(schema, {"id": 1}))
    with topic.stream(value_format="schema", columns=["id"], max_wait=0) as stream:
        send(schema, {"id": 2})
        assert next(stream).to_pylist() == [{"id": 2}]


def random_type(
    random: random.Random, depth: int, names: Iterator[int]
) -> tuple[Any, Callable[[], Any], Callable[[Any], Any]]:
    """Return a random Avro type, a value generator, and a function that converts a value to its expected table cell."""

    def same(value: Any) -> Any:
        return value

    def text() -> str:
        return "".join(random.choices(string.printable + "äß漢", k=random.choice([0, 3, 12, 13, 40])))

    simple: list[tuple[Any, Callable[[], Any], Callable[[Any], Any]]] = [
        ("int", lambda: random.randint(-(2**31), 2**31 - 1), same),
        ("long", lambda: random.choice([0, -1, 2**63 - 1, -(2**63), random.randint(-(10**6), 10**6)]), same),
        ("double", lambda: random.uniform(-1e300, 1e300), same),
        ("boolean", lambda: random.random() < 0.5, same),
        ("string", text, same),
        ("bytes", lambda: random.randbytes(random.choice([0, 5, 20])), same),
    ]
    if depth == 0 or random.random() < 0.6:
        return random.choice(simple)
    kind, make, shown = random_type(random, depth - 1, names)
    match random.choice(["array", "map", "record", "enum", "null"]):
        case "array":
            return (
                {"type": "array", "items": kind},
                lambda: [make() for _ in range(random.randint(0, 3))],
                lambda value: [shown(item) for item in value],
            )
        case "map":
            return (
                {"type": "map", "values": kind},
                lambda: {f"k{n}": make() for n in range(random.randint(0, 3))},
                lambda value: [(key, shown(item)) for key, item in value.items()],
            )
        case "record":
            schema, make_record, show_record = random_record(random, depth - 1, names)
            return schema, make_record, show_record
        case "enum":
            symbols = ["A", "B", "C"]
            return {"type": "enum", "name": f"E{next(names)}", "symbols": symbols}, lambda: random.choice(symbols), same
    if isinstance(kind, list):
        return kind, make, shown
    return (
        ["null", kind],
        lambda: None if random.random() < 0.3 else make(),
        lambda value: None if value is None else shown(value),
    )


def random_record(
    random: random.Random, depth: int, names: Iterator[int]
) -> tuple[Any, Callable[[], Any], Callable[[Any], Any]]:
    """Return a random record type with its functions, as `random_type` does."""
    name = f"R{next(names)}"
    fields = {f"f{n}": random_type(random, depth, names) for n in range(random.randint(1, 5))}
    return (
        record(*((field, kind) for field, (kind, _, _) in fields.items()), name=name),
        lambda: {field: make() for field, (_, make, _) in fields.items()},
        lambda value: {field: shown(value[field]) for field, (_, _, shown) in fields.items()},
    )


@pytest.mark.parametrize("seed", range(25))
def test_scan_reads_random_values_from_the_avro_serializer(cluster: sl.Cluster, send: Send, seed: int) -> None:
    source = random.Random(seed)
    schema, make, shown = random_record(source, 3, iter(range(1000)))
    values = [make() for _ in range(20)]
    fields = [field["name"] for field in schema["fields"]]
    table = cluster.topic(send(schema, *values)).scan(value_format="schema", columns=fields).to_pyarrow()
    assert table.to_pylist() == [shown(value) for value in values]


# Value generators, by Protobuf field type number.
SCALARS: dict[int, Callable[[random.Random], Any]] = {
    1: lambda source: source.uniform(-1e300, 1e300),
    3: lambda source: source.choice([0, -1, 2**63 - 1, -(2**63)]),
    4: lambda source: source.choice([0, 1, 2**64 - 1]),
    5: lambda source: source.randint(-(2**31), 2**31 - 1),
    7: lambda source: source.randint(0, 2**32 - 1),
    8: lambda source: source.random() < 0.5,
    9: lambda source: "".join(source.choices("abcäß漢", k=source.choice([0, 3, 20]))),
    12: lambda source: source.randbytes(source.choice([0, 5, 20])),
    13: lambda source: source.randint(0, 2**32 - 1),
    15: lambda source: source.randint(-(2**31), 2**31 - 1),
    17: lambda source: source.randint(-(2**31), 2**31 - 1),
    18: lambda source: source.randint(-(2**63), 2**63 - 1),
}


def random_message(source: random.Random, message: Any, depth: int) -> Callable[[], dict[str, Any]]:
    """Add random fields to a message descriptor, and return a function that generates values for those fields."""
    makers: dict[str, Callable[[], Any]] = {}
    for number in source.sample(range(1, 400), source.randint(1, 6)):
        name, label = f"f{number}", source.choice([1, 1, 3])
        if depth and source.random() < 0.3:
            inner = message.nested_type.add(name=f"M{number}")
            make: Callable[[], Any] = random_message(source, inner, depth - 1)
            message.field.add(name=name, number=number, type=11, type_name=inner.name, label=label)
        else:
            kind = source.choice(list(SCALARS))
            make = lambda kind=kind: SCALARS[kind](source)  # noqa: E731
            message.field.add(name=name, number=number, type=kind, label=label)
        makers[name] = make if label == 1 else lambda make=make: [make() for _ in range(source.randint(0, 3))]
    return lambda: {name: make() for name, make in makers.items()}


@pytest.mark.parametrize("seed", range(15))
def test_scan_reads_random_values_from_the_protobuf_serializer(
    cluster: sl.Cluster, registry: SchemaRegistryClient, seed: int
) -> None:
    source, topic = random.Random(seed), f"random-protobuf-{seed}"
    file = descriptor_pb2.FileDescriptorProto(name=f"random{seed}.proto", package=f"random{seed}", syntax="proto3")
    make = random_message(source, file.message_type.add(name="Some"), 2)
    some = protobuf_class(file, f"random{seed}.Some")
    serializer = ProtobufSerializer(some, registry, {"use.deprecated.format": False})
    values = [make() for _ in range(20)]
    with cluster.producer() as producer:
        for value in values:
            producer.send(topic, serializer(some(**value), SerializationContext(topic, MessageField.VALUE)))
    table = cluster.topic(topic).scan(value_format="schema", columns=list(values[0])).to_pyarrow()
    assert table.to_pylist() == values


def random_json(source: random.Random, depth: int) -> tuple[dict[str, Any], Callable[[], Any]]:
    """Return a random JSON Schema, and a function that makes a value."""
    match source.choice(
        ["integer", "number", "boolean", "string", "array", "object"] if depth else ["integer", "string"]
    ):
        case "integer":
            return {"type": "integer"}, lambda: source.randint(-(2**53), 2**53)
        case "number":
            return {"type": "number"}, lambda: source.uniform(-1e9, 1e9)
        case "boolean":
            return {"type": "boolean"}, lambda: source.random() < 0.5
        case "array":
            items, make = random_json(source, depth - 1)
            return {"type": "array", "items": items}, lambda: [make() for _ in range(source.randint(0, 3))]
        case "object":
            return random_object(source, depth - 1)
    return {"type": "string"}, lambda: "".join(source.choices('ab"\\\n漢', k=5))


def random_object(source: random.Random, depth: int) -> tuple[dict[str, Any], Callable[[], Any]]:
    """Return a random JSON Schema of an object, and a function that makes a value."""
    fields = {f"f{n}": random_json(source, depth) for n in range(source.randint(1, 5))}
    properties = {name: schema for name, (schema, _) in fields.items()}
    return {"type": "object", "properties": properties}, lambda: {name: make() for name, (_, make) in fields.items()}


@pytest.mark.parametrize("seed", range(10))
def test_scan_reads_random_values_from_the_json_serializer(
    cluster: sl.Cluster, registry: SchemaRegistryClient, seed: int
) -> None:
    schema, make = random_object(random.Random(seed), 2)
    topic = f"random-json-{seed}"
    serializer = JSONSerializer(json.dumps({"title": "Some", **schema}), registry)
    values = [make() for _ in range(20)]
    with cluster.producer() as producer:
        for value in values:
            producer.send(topic, serializer(value, SerializationContext(topic, MessageField.VALUE)))
    table = cluster.topic(topic).scan(value_format="schema", columns=list(values[0])).to_pyarrow()
    assert table.to_pylist() == values
