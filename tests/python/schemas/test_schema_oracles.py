"""Random schemas and values, checked against fastavro, google.protobuf and Python's `json`."""

from __future__ import annotations

import base64
import copy
import io
import itertools
import json
import random
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

import fastavro
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.descriptor import FieldDescriptor

import strandline as sl
from support.random_json import plain, random_object
from support.schemas import Subject, avro, logical, record, seeds

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@pytest.fixture(scope="module")
def new() -> Iterator[Callable[[], Subject]]:
    """Yield a factory that creates topics in a cluster with a schema registry."""
    with sl.Cluster(schema_registry=True) as cluster, cluster.producer(linger_ms=0) as producer:
        yield lambda: Subject(cluster, producer)


@pytest.fixture
def topic(new: Callable[[], Subject]) -> Subject:
    """A new topic."""
    return new()


#: Scalar Avro types, each with a value generator.
SIMPLE: list[tuple[Any, Callable[[random.Random], Any]]] = [
    ("int", lambda rng: rng.randint(-(2**31), 2**31 - 1)),
    ("long", lambda rng: rng.choice([0, 2**63 - 1, -(2**63)])),
    ("float", lambda rng: rng.randint(-1000, 1000) / 8),
    ("double", lambda rng: rng.uniform(-1e300, 1e300)),
    ("boolean", lambda rng: rng.random() < 0.5),
    ("string", lambda rng: rng.choice(["", "1", '"ä漢"'])),
    ("bytes", lambda rng: rng.randbytes(rng.randrange(3))),
    (logical("int", "date"), lambda rng: date.fromordinal(rng.randint(1, 3_000_000))),
    (logical("long", "timestamp-micros"), lambda rng: EPOCH + timedelta(microseconds=rng.randint(0, 2**51))),
    (logical("bytes", "decimal", precision=64, scale=3), lambda rng: Decimal(rng.randint(-(10**20), 10**20)) / 1000),
]


def branch_name(kind: Any) -> str:
    """Return the name that identifies an Avro type as a union branch."""
    return str(kind.get("name", kind["type"]) if isinstance(kind, dict) else kind)


def avro_type(rng: random.Random, depth: int, names: Iterator[int], is_branch: bool = False) -> Any:
    """Return a random Avro type."""
    match rng.randrange(8 if depth else 3):
        case 3:
            return {"type": "enum", "name": f"E{next(names)}", "symbols": ["A", "B"]}
        case 4:
            return {"type": "array", "items": avro_type(rng, depth - 1, names)}
        case 5:
            return {"type": "map", "values": avro_type(rng, depth - 1, names)}
        case 6:
            return record(f"R{next(names)}", **{f"f{next(names)}": avro_type(rng, depth - 1, names) for _ in range(2)})
        case 7 if not is_branch:
            branches = ["null", *(avro_type(rng, depth - 1, names, True) for _ in range(rng.randint(1, 3)))]
            return list(
                {branch_name(kind): kind for kind in rng.sample(branches, rng.randint(2, len(branches)))}.values()
            )
    return rng.choice(SIMPLE)[0]


def evolved(rng: random.Random, kind: Any, names: Iterator[int]) -> Any:
    """Return a randomly evolved, backward-compatible version of an Avro type."""
    if isinstance(kind, list):
        return [evolved(rng, branch, names) if branch_name(branch).startswith("R") else branch for branch in kind]
    if branch_name(kind).startswith("R"):
        fields = {field["name"]: evolved(rng, field["type"], names) for field in kind["fields"]}
        for name in [name for name, inner in fields.items() if not isinstance(inner, list) and rng.random() < 0.2]:
            fields[name] = [fields[name], rng.choice(["null", record(f"R{next(names)}", x="int")])]
        added = {f"f{next(names)}": (["null", avro_type(rng, 1, names, True)], None) for _ in range(rng.randrange(2))}
        return record(kind["name"], **fields, **added)
    if branch_name(kind) in ("array", "map"):
        return {key: evolved(rng, inner, names) if key != "type" else inner for key, inner in kind.items()}
    return kind


def avro_value(rng: random.Random, kind: Any) -> Any:
    """Return a random value for fastavro. A union value is a `(branch name, value)` pair."""
    if isinstance(kind, list):
        branch = rng.choice(kind)
        return None if branch == "null" else (branch_name(branch), avro_value(rng, branch))
    match kind:
        case {"fields": fields}:
            return {field["name"]: avro_value(rng, field["type"]) for field in fields}
        case {"items": items}:
            return [avro_value(rng, items) for _ in range(rng.randrange(3))]
        case {"values": values}:
            return {f"k{n}": avro_value(rng, values) for n in range(rng.randrange(3))}
        case {"symbols": symbols}:
            return rng.choice(symbols)
    return next(make for known, make in SIMPLE if known == kind)(rng)


def avro_bytes(kind: Any, value: Any) -> bytes:
    """Encode a value, using fastavro only for scalars.

    Unions are encoded here because fastavro can select a logical type's branch only by value, not by name.
    """
    match kind:
        case [*branches]:
            name, own = value or ("null", None)
            index = [branch_name(branch) for branch in branches].index(name)
            return avro("long", index) + avro_bytes(branches[index], own)
        case {"fields": fields}:
            return b"".join(avro_bytes(field["type"], value[field["name"]]) for field in fields)
        case {"items": items}:
            return b"".join(b"\2" + avro_bytes(items, item) for item in value) + b"\0"
        case {"values": values}:
            return (
                b"".join(b"\2" + avro("string", key) + avro_bytes(values, item) for key, item in value.items()) + b"\0"
            )
    return avro(kind, value)


def without_branches(kind: Any, cell: Any) -> Any:
    """Convert a scanned cell to the value that fastavro returns for the same Avro type."""
    match kind:
        case _ if cell is None:
            return None
        case [*branches] if len(others := [branch for branch in branches if branch != "null"]) == 1:
            return without_branches(others[0], cell)
        case [*branches]:
            [(name, own)] = [(name, own) for name, own in cell.items() if own is not None]
            return without_branches(next(branch for branch in branches if branch_name(branch) == name), own)
        case {"fields": fields}:
            return {field["name"]: without_branches(field["type"], cell[field["name"]]) for field in fields}
        case {"items": items}:
            return [without_branches(items, item) for item in cell]
        case {"values": values}:
            return {key: without_branches(values, item) for key, item in cell}
    return cell


@pytest.mark.parametrize("seed", seeds(25, in_ci=10))
@pytest.mark.soak
def test_evolving_avro_schemas_read_and_write_like_fastavro(new: Callable[[], Subject], seed: int) -> None:
    rng, names, topic = random.Random(seed), itertools.count(), new()
    schema, expected = record("Row", **{f"c{n}": avro_type(rng, 3, names) for n in range(4)}), []
    for _ in range(3):
        schema = evolved(rng, schema, names)
        values = [avro_bytes(schema, avro_value(rng, schema)) for _ in range(5)]
        topic.send(topic.register(schema), *values)
        expected += [plain(fastavro.schemaless_reader(io.BytesIO(value), schema)) for value in values]
    assert [plain(without_branches(schema, row)) for row in topic.rows()] == expected
    other = new()
    other.register(schema)
    table = topic.scan(columns=[field["name"] for field in schema["fields"]]).to_pyarrow()
    assert topic.producer.send_table(other.topic, table, value_format="avro").failed == []
    written = [fastavro.schemaless_reader(io.BytesIO(message.value[5:]), schema) for message in other.messages()]
    assert (plain(written), other.latest()["version"]) == (expected, 1)


SCALARS: dict[int, list[Any]] = {
    FieldDescriptor.TYPE_DOUBLE: [0.0, 0.1, -1e300],
    FieldDescriptor.TYPE_FLOAT: [0.0, 0.5],
    FieldDescriptor.TYPE_INT32: [0, -(2**31)],
    FieldDescriptor.TYPE_SINT64: [0, -(2**63), 2**63 - 1],
    FieldDescriptor.TYPE_FIXED64: [0, 2**64 - 1],
    FieldDescriptor.TYPE_UINT32: [0, 2**32 - 1],
    FieldDescriptor.TYPE_BOOL: [False, True],
    FieldDescriptor.TYPE_STRING: ["", "ä漢"],
    FieldDescriptor.TYPE_BYTES: [b"", b"\xff"],
}


def describe(rng: random.Random, message: Any, scope: str, depth: int) -> None:
    """Add random fields to a message descriptor, interleaving maps and nested messages."""
    for number in rng.sample(range(1, 400), rng.randint(1, 5)):
        field = message.field.add(name=f"f{number}", number=number, type=rng.choice(list(SCALARS)), label=1)
        if depth and rng.random() < 0.4:
            field.type, field.type_name = FieldDescriptor.TYPE_MESSAGE, f"{scope}.M{number}"
            describe(rng, message.nested_type.add(name=f"M{number}"), field.type_name, depth - 1)
        match rng.randrange(5):
            case 0:
                field.label = 3
            case 1:
                entry = message.nested_type.add(name=f"F{number}Entry", options={"map_entry": True})
                entry.field.add(name="key", number=1, type=FieldDescriptor.TYPE_INT32, label=1)
                entry.field.append(copy.copy(field))
                entry.field[1].name, entry.field[1].number = "value", 2
                field.type, field.type_name, field.label = FieldDescriptor.TYPE_MESSAGE, f"{scope}.{entry.name}", 3
            case 2 if not message.oneof_decl or message.field[-2].HasField("oneof_index"):
                if not message.oneof_decl:
                    message.oneof_decl.add(name="choice")
                field.oneof_index = 0


def is_map(field: Any) -> bool:
    """Return whether a field is a map."""
    return bool(field.message_type and field.message_type.GetOptions().map_entry)


def message_value(rng: random.Random, descriptor: Any, keys: Iterator[int]) -> dict[str, Any]:
    """Return constructor arguments for a random message."""

    def one(field: Any) -> Any:
        return message_value(rng, field.message_type, keys) if field.message_type else rng.choice(SCALARS[field.type])

    def whole(field: Any) -> Any:
        if is_map(field):
            return {next(keys): one(field.message_type.fields[1])}
        return [one(field) for _ in range(rng.randrange(3))] if field.is_repeated else one(field)

    return {field.name: whole(field) for field in descriptor.fields if rng.random() < 0.7}


def as_row(message: Any) -> Any:
    """Convert a Protobuf message or scalar to the value that a scan returns."""

    def cell(field: Any, value: Any) -> Any:
        if field.is_repeated:
            return [(key, as_row(value[key])) for key in sorted(value)] if is_map(field) else [*map(as_row, value)]
        return None if field.has_presence and not message.HasField(field.name) else as_row(value)

    if not hasattr(message, "DESCRIPTOR"):
        return message
    return {field.name: cell(field, getattr(message, field.name)) for field in message.DESCRIPTOR.fields}


@pytest.mark.parametrize("seed", seeds(25, in_ci=10))
@pytest.mark.soak
def test_protobuf_is_stored_read_and_written_like_google_protobuf(new: Callable[[], Subject], seed: int) -> None:
    rng, keys, topic = random.Random(seed), itertools.count(), new()
    file = descriptor_pb2.FileDescriptorProto(name="default", syntax="proto3")
    describe(rng, file.message_type.add(name="Row"), ".Row", 2)
    text = base64.b64encode(file.SerializeToString()).decode()
    number = topic.register(text, "PROTOBUF")
    assert (
        descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(topic.latest("?format=serialized")["schema"]))
        == file
    )
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    row = message_factory.GetMessageClass(pool.FindMessageTypeByName("Row"))
    # Concatenated messages parse as one message, in which later fields replace or extend earlier ones.
    pieces = ([row(**message_value(rng, row.DESCRIPTOR, keys)) for _ in range(rng.randint(1, 3))] for _ in range(10))
    values = [b"".join(piece.SerializeToString() for piece in some) for some in pieces]
    topic.send(number, *(b"\0" + value for value in values))
    expected = [as_row(row.FromString(value)) for value in values]
    assert topic.rows() == expected
    other = new()
    other.register(text, "PROTOBUF")
    table = topic.scan(columns=list(expected[0])).to_pyarrow()
    assert topic.producer.send_table(other.topic, table, value_format="protobuf").failed == []
    assert [as_row(row.FromString(message.value[6:])) for message in other.messages()] == expected


def holds(cell: Any, value: Any) -> bool:
    """Return whether a scanned cell represents a JSON value.

    A string column contains either plain strings or JSON-encoded values.
    """
    if isinstance(cell, dict) and isinstance(value, dict):
        return set(value) <= set(cell) and all(holds(own, value.get(name)) for name, own in cell.items())
    if isinstance(cell, list) and isinstance(value, list):
        return len(cell) == len(value) and all(map(holds, cell, value, strict=True))
    if isinstance(cell, str) and cell != value:
        cell = json.loads(cell)
    return bool(cell == value and isinstance(cell, bool) == isinstance(value, bool))


@pytest.mark.parametrize("seed", seeds(10, in_ci=5))
@pytest.mark.parametrize("form", ["json", "schema", "debezium"])
@pytest.mark.soak
@pytest.mark.filterwarnings("ignore:column .* has mixed types")
def test_json_scan_matches_python_json_module(topic: Subject, form: str, seed: int) -> None:
    rng = random.Random(seed)
    values = [{"x": rng.random() * 1000, "row": random_object(rng, 3)} for _ in range(rng.choice([2, 5, 30]))]
    if form == "schema":
        schema = {"type": "object", "properties": {"row": {"type": "object", "properties": {"b": {}}}}}
        topic.send(topic.register(schema, "JSON"), *(json.dumps(value).encode() for value in values))
    else:
        topic.send_json(*(values if form == "json" else ({"after": value, "op": "c"} for value in values)))
    for row, value in zip(topic.rows(form, columns=["x", "row"]), values, strict=True):
        assert holds(row, value), (row, value)
