"""For random schemas and values, the object encoder matches fastavro, protobuf and the DataFrame encoder."""

import datetime as dt
import itertools
import json
import random
import struct
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pytest

from support.schemas import Subject, avro, logical, record, seeds

EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
Make = Callable[[], Any]
_NAMES = itertools.count()


def scalars(draw: random.Random) -> dict[str, tuple[pa.DataType, Make]]:
    """Return the Arrow type and a value generator for each scalar type, by Protobuf type name."""

    def integer(bits: int, is_signed: bool = True) -> Make:
        minimum = -(2 ** (bits - 1)) * is_signed
        return lambda: draw.choice(
            [0, minimum, minimum + 2**bits - 1, minimum + draw.getrandbits(bits), draw.getrandbits(8)]
        )

    return {
        "bool": (pa.bool_(), lambda: draw.random() < 0.5),
        **dict.fromkeys(["int32", "sint32", "sfixed32"], (pa.int32(), integer(32))),
        **dict.fromkeys(["int64", "sint64", "sfixed64"], (pa.int64(), integer(64))),
        **dict.fromkeys(["uint32", "fixed32"], (pa.uint32(), integer(32, False))),
        **dict.fromkeys(["uint64", "fixed64"], (pa.uint64(), integer(64, False))),
        "float": (pa.float32(), lambda: struct.unpack("f", struct.pack("f", draw.uniform(-9, 9)))[0]),
        "double": (pa.float64(), lambda: draw.choice([draw.uniform(-1e9, 1e9), -0.0, float("inf")])),
        "string": (pa.string(), lambda: "".join(draw.choices("aé😀\0", k=draw.choice([0, 3, 200])))),
        "bytes": (pa.binary(), lambda: draw.randbytes(draw.choice([0, 3, 200]))),
        "google.protobuf.Timestamp": (
            pa.timestamp("us", "UTC"),
            lambda: EPOCH + dt.timedelta(microseconds=draw.randint(-(10**15), 10**16)),
        ),
    }


def nested(draw: random.Random, kinds: dict[str, tuple[Any, pa.DataType, Make]]) -> tuple[pa.DataType, Make]:
    """Return a record's Arrow type and a function that generates values with the fields in random order."""

    def make() -> dict[str, Any]:
        return {name: kinds[name][2]() for name in draw.sample([*kinds], len(kinds))}

    return pa.struct({name: column for name, (_, column, _) in kinds.items()}), make


def avro_type(draw: random.Random, depth: int, choice: str = "") -> tuple[Any, pa.DataType, Make]:
    choice = choice or draw.choice(["single"] * 3 + ["record", "array", "map", "union"] * (depth > 0))
    if choice == "record":
        fields = {f"f{index}": avro_type(draw, depth - 1) for index in range(draw.randint(1, 5))}
        return record(f"R{next(_NAMES)}", **{name: field[0] for name, field in fields.items()}), *nested(draw, fields)
    if choice != "single":
        kind, column, make = avro_type(draw, depth - 1, draw.choice(["single", "record"]) if choice == "union" else "")
        if choice == "union":
            return draw.sample(["null", kind], 2), column, lambda: draw.choice([None, make()])
        if choice == "array":
            return (
                {"type": "array", "items": kind},
                pa.list_(column),
                lambda: [make() for _ in range(draw.choice([0, 2]))],
            )
        entries = lambda: {f"k{index}": make() for index in range(draw.choice([0, 2]))}  # noqa: E731
        return {"type": "map", "values": kind}, pa.map_(pa.string(), column), entries
    shared = scalars(draw)
    singles: list[tuple[Any, pa.DataType, Make]] = [
        *((name, *shared[name]) for name in ("float", "double", "string", "bytes")),
        *((kind, *shared[name]) for kind, name in [("boolean", "bool"), ("int", "int32"), ("long", "int64")]),
        (logical("long", "timestamp-micros"), *shared["google.protobuf.Timestamp"]),
        (logical("int", "date"), pa.date32(), lambda: dt.date.fromordinal(draw.randint(1, 3_000_000))),
        (logical("long", "time-micros"), pa.time64("us"), lambda: shared["google.protobuf.Timestamp"][1]().time()),
        (
            logical("bytes", "decimal", precision=20, scale=3),
            pa.decimal128(20, 3),
            lambda: Decimal(draw.randint(-(10**19), 10**19) // 10 ** draw.randint(0, 18) | 1).scaleb(-3),
        ),
        ({"type": "enum", "name": f"E{next(_NAMES)}", "symbols": ["A", "B"]}, pa.string(), lambda: draw.choice("AB")),
        ({"type": "fixed", "name": f"F{next(_NAMES)}", "size": 3}, pa.binary(3), lambda: draw.randbytes(3)),
    ]
    return draw.choice(singles)


def message_type(draw: random.Random, depth: int, messages: list[str]) -> tuple[str, pa.DataType, Make]:
    """Generate a random message type, and append it to `messages` after the types its fields use."""

    def field() -> tuple[str, pa.DataType, Make]:
        name, (column, make) = draw.choice([*scalars(draw).items()])
        if depth > 0 and draw.random() < 0.3:
            name, column, make = message_type(draw, depth - 1, messages)
        return draw.choice(
            [
                (name, column, make),
                (f"optional {name}", column, lambda: draw.choice([None, make()])),
                (f"repeated {name}", pa.list_(column), lambda: [make() for _ in range(draw.choice([0, 3]))]),
                (f"map<sint32, {name}>", pa.map_(pa.int32(), column), lambda: {-1: make(), 5: make()}),
            ]
        )

    fields, name = {f"f{index}": field() for index in range(draw.randint(1, 5))}, f"M{next(_NAMES)}"
    lines = [
        f"{kind} {field_name} = {1 + 9 * index};" for index, (field_name, (kind, _, _)) in enumerate(fields.items())
    ]
    messages.append(f"message {name} {{ {' '.join(lines)} }}")
    return name, *nested(draw, fields)


def written(topic: Subject, schema: str, form: Any, rows: list[Any], column: pa.DataType) -> list[bytes]:
    """Return the encoded rows.

    Asserts that objects and an Arrow table, with or without a declared schema, produce the same bytes.
    """
    frame = pa.Table.from_struct_array(pa.array(rows, column))
    for row in rows:
        topic.producer.send(topic.topic, row, schema=schema)
    tables: list[tuple[Any, Any]] = [(rows, schema), (frame, schema), (frame, None)]
    for table, declared in tables:
        assert topic.producer.send_table(topic.topic, table, value_format=form, schema=declared).failed == []
    values = topic.scan("binary").to_pyarrow()["value"].to_pylist()
    assert values == values[: len(rows)] * 4
    return list(values[: len(rows)])


@pytest.mark.parametrize("seed", seeds(20))
def test_avro_encoding_matches_fastavro(topic: Subject, seed: int) -> None:
    schema, column, make = avro_type(random.Random(seed), 3, "record")
    rows = [make() for _ in range(5)]
    values = written(topic, json.dumps(schema), "avro", rows, column)
    assert [value[5:] for value in values] == [avro(schema, row) for row in rows]


def filled(message: Any, value: Any) -> Any:
    """Populate a message using the protobuf library."""
    if isinstance(value, dt.datetime):
        message.FromDatetime(value)
        return message
    message.SetInParent()
    for name, part in ((name, part) for name, part in value.items() if part is not None):
        own, kind = getattr(message, name), message.DESCRIPTOR.fields_by_name[name].message_type
        if isinstance(part, list):
            for item in part:
                filled(own.add(), item) if kind else own.append(item)
        elif kind and kind.GetOptions().map_entry:
            for key, item in part.items():
                filled(own[key], item) if kind.fields[1].message_type else own.update({key: item})
        else:
            filled(own, part) if kind else setattr(message, name, part)
    return message


@pytest.mark.parametrize("seed", seeds(20))
def test_protobuf_encoding_parses_to_the_expected_messages(topic: Subject, seed: int) -> None:
    messages: list[str] = []
    name, column, make = message_type(random.Random(seed), 2, messages)
    schema = "\n".join(['syntax = "proto3";', 'import "google/protobuf/timestamp.proto";', *reversed(messages)])
    rows = [make() for _ in range(5)]
    values, kind = written(topic, schema, "protobuf", rows, column), topic.message(name)
    assert [kind.FromString(value[6:]) for value in values] == [filled(kind(), row) for row in rows]


def plain_rows(topic: Subject, form: str, schema: Any, values: list[bytes]) -> list[dict[str, Any]]:
    """Send values without a schema ID, and return the rows that a scan decodes with their schema."""
    topic.send_json(*values)
    return topic.rows(form, schema=schema)


@pytest.mark.parametrize("seed", seeds(10))
def test_plain_avro_matches_fastavro_and_registered_avro(new: Callable[[], Subject], seed: int) -> None:
    schema, column, make = avro_type(random.Random(seed), 3, "record")
    rows = [make() for _ in range(5)]
    values = [avro(schema, row) for row in rows]
    registered = new()
    registered.send_avro(schema, *rows)

    plain = new()
    assert plain_rows(plain, "avro", schema, values) == pa.array(rows, column).to_pylist()
    assert plain.scan("avro", schema=schema).schema == registered.scan().schema
    decoded = [message.decode(schema=schema) for message in plain.messages()]
    assert decoded == [message.decode() for message in registered.messages()]

    sent = new()
    assert sent.producer.send_table(sent.topic, rows, value_format="plain-avro", schema=schema).failed == []
    assert [message.value for message in sent.messages()] == values


@pytest.mark.parametrize("seed", seeds(10))
def test_plain_protobuf_matches_protobuf_and_registered_protobuf(new: Callable[[], Subject], seed: int) -> None:
    messages: list[str] = []
    name, column, make = message_type(random.Random(seed), 2, messages)
    schema = "\n".join(['syntax = "proto3";', 'import "google/protobuf/timestamp.proto";', *reversed(messages)])
    rows = [make() for _ in range(5)]
    registered = new()
    registered.producer.send_table(registered.topic, rows, schema=schema)
    generated = registered.message(name)
    expected = [filled(generated(), row) for row in rows]

    plain = new()
    values = [message.SerializeToString() for message in expected]
    assert len(plain_rows(plain, "protobuf", generated, values)) == len(rows)
    assert plain.scan("protobuf", schema=generated).schema == registered.scan().schema
    decoded = [message.decode(schema=generated) for message in plain.messages()]
    assert decoded == [message.decode() for message in registered.messages()]

    # A round trip through the scan's columns does not depend on the order of map entries.
    sent = new()
    table = plain.scan("protobuf", schema=schema, columns=["value"]).to_pyarrow()
    assert table.column_names == [field.name for field in column]
    assert sent.producer.send_table(sent.topic, table, value_format="plain-protobuf", schema=generated).failed == []
    assert [generated.FromString(message.value) for message in sent.messages()] == expected
