"""A schema version that the sample missed widens the rows already read, exactly as reading them again would."""

import json
from typing import Any

import pytest

from support.schemas import Subject, avro, record

ROWS = 6000
TEXT = "x" * 900
ORDER = record("Order", id="int", text="string", shop=record("Shop", city="string"))
ROW = {"id": 1, "text": TEXT, "shop": {"city": "Oslo"}}


def assert_same_as_reading_again(topic: Subject, old: tuple[int, bytes], new: tuple[int, bytes]) -> None:
    topic.send(old[0], *[old[1]] * (ROWS * 3 // 4))
    topic.send(*new)
    topic.send(old[0], *[old[1]] * (ROWS // 4))

    table = topic.scan().to_pyarrow()
    table.validate(full=True)
    # Splits infer their types from all records, in a separate pass.
    [split] = topic.scan().splits(1)
    assert table.schema != topic.scan().schema
    assert table.equals(split.to_pyarrow(), check_metadata=True)


def register_both(topic: Subject, old: Any, new: Any, kind: str) -> tuple[int, int]:
    """Register `new` under another subject, so that only its record reveals it."""
    return topic.register(old, kind), topic.register(new, kind, subject=f"{topic.topic}-other")


@pytest.mark.parametrize(
    ("fields", "values"),
    [
        ({"coupon": ("string", "none")}, {"coupon": "spring"}),
        ({"id": "long"}, {"id": 1 << 40}),
        ({"id": "string"}, {"id": "A7"}),
        ({"shop": record("Shop", city="string", floor=("int", 0))}, {"shop": {"city": "Rome", "floor": 2}}),
    ],
    ids=["new field", "wider integer", "conflict", "nested field"],
)
def test_missed_avro_version(topic: Subject, fields: dict[str, Any], values: dict[str, Any]) -> None:
    known = {field["name"]: field["type"] for field in ORDER["fields"]}
    changed = record("Order", **{**known, **fields})
    old, new = register_both(topic, ORDER, changed, "AVRO")
    assert_same_as_reading_again(topic, (old, avro(ORDER, ROW)), (new, avro(changed, {**ROW, **values})))


def test_missed_protobuf_version(topic: Subject) -> None:
    schema = 'syntax = "proto3"; message Order { string text = 1; %s }'
    old, new = register_both(topic, schema % "", schema % "int32 count = 2; repeated int32 sizes = 3;", "PROTOBUF")
    # The message index, followed by field 1 with a length of 900.
    text = b"\x00\x0a\x84\x07" + TEXT.encode()
    assert_same_as_reading_again(topic, (old, text), (new, text + b"\x10\x05\x18\x07"))


def test_missed_json_schema_version(topic: Subject) -> None:
    properties = {"text": {"type": "string"}}
    added = {**properties, "count": {"type": "integer", "default": 3}}
    schemas = [{"type": "object", "properties": fields} for fields in (properties, added)]
    old, new = register_both(topic, *schemas, "JSON")
    values = [json.dumps(value).encode() for value in ({"text": TEXT}, {"text": TEXT, "count": 5})]
    assert_same_as_reading_again(topic, (old, values[0]), (new, values[1]))
