"""Resending a scan to its topic reproduces the original bytes, and later DataFrames evolve the schema as needed."""

from __future__ import annotations

import json
import time
from datetime import date
from typing import Any

import pyarrow as pa
import pytest

from support.schemas import OWN_COLUMNS, Subject, logical, record
from support.sending import try_send_table

PROTO3 = 'syntax = "proto3"; '
A = {"a": {"type": "integer"}}
SEVERAL = {"type": ["string", "integer"]}


def with_x(x: Any) -> dict[str, Any]:
    """Return the JSON Schema of an object with the property `x`."""
    return {"type": "object", "properties": {"x": x}}


def send_json(topic: Subject, schema: Any, values: list[Any]) -> None:
    """Register a JSON Schema, and send values with it."""
    topic.send(topic.register(schema, "JSON"), *(json.dumps(value, separators=(",", ":")).encode() for value in values))


def send_back(topic: Subject, form: str, *, polars: bool = False) -> list[str]:
    """Send a scan to its topic, and return the errors of the rows that failed."""
    scan = topic.scan()
    frame = scan.to_polars().drop(OWN_COLUMNS) if polars else scan.to_pyarrow().drop_columns(OWN_COLUMNS)
    return [str(error) for _, error in try_send_table(topic.producer, topic.topic, frame, value_format=form).failed]


def check_sent_back(topic: Subject, form: str, *, polars: bool = False) -> None:
    """Check that a scan is written as the same bytes, with the same schema."""
    before = [message.value for message in topic.messages()]
    assert send_back(topic, form, polars=polars) == []
    assert [message.value for message in topic.messages()] == before * 2


@pytest.mark.matrix
@pytest.mark.parametrize("polars", [False, True])
@pytest.mark.parametrize(
    ("schema", "values"),
    [
        ({"type": ["object", "string"], "properties": A}, ["x", {"a": 1}, "5"]),
        ({"type": ["object", "integer"], "properties": A, "required": ["a"], "additionalProperties": False}, [5]),
        ({"anyOf": [{"type": "object", "properties": A}, {"type": "string"}]}, ["x", {"a": 1}, '{"a":1}']),
        (SEVERAL, ["x", 5, "5", "null"]),
        ({"type": "string"}, ["x", "5"]),
        ({"type": "array", "items": SEVERAL}, [[1, "1", "a"], []]),
        ({"type": "array"}, [[1, "1"]]),
        ({"enum": [1, 2]}, [1, 2]),
        (with_x({"enum": [1, 2]}), [{"x": 1}]),
        (with_x({"type": ["integer", "boolean"]}), [{"x": 1}, {"x": True}]),
        ({"type": "object", "properties": {"value": {"type": "string"}}}, [{"value": "5"}]),
    ],
)
def test_json_values_resend_unchanged_from_arrow_and_polars(
    topic: Subject, schema: Any, values: list[Any], polars: bool
) -> None:
    send_json(topic, schema, values)
    check_sent_back(topic, "json-schema", polars=polars)


@pytest.mark.parametrize(
    ("schema", "values"),
    [
        (with_x(SEVERAL), [{"x": 5}, {"x": "5"}, {"x": "a"}]),
        (with_x({"type": "array", "items": with_x({})}), [{"x": [{"x": {"a": 1}}, {"x": "true"}, {"x": True}]}]),
        (with_x({"anyOf": [with_x({"type": "string"}), with_x({"type": "integer"})]}), [{"x": {"x": 1}}]),
        ({}, ["x", 5, "5", [1]]),
        ({"type": ["object", "string"]}, [{"value": "x"}]),
    ],
)
def test_ambiguous_json_values_resend_unchanged_from_arrow(topic: Subject, schema: Any, values: list[Any]) -> None:
    send_json(topic, schema, values)
    check_sent_back(topic, "json-schema")


@pytest.mark.parametrize(("schema", "name"), [(with_x(SEVERAL), "x"), ({}, "value")])
def test_ambiguous_string_in_a_table_not_from_a_scan_warns(topic: Subject, schema: Any, name: str) -> None:
    topic.register(schema, "JSON")
    with pytest.warns(UserWarning, match="send the scan itself"):
        topic.producer.send_table(topic.topic, pa.table({name: ["5"]}), value_format="json-schema")
    assert [message.decode() for message in topic.messages()] == [{name: "5"}]


@pytest.mark.parametrize("values", [[{"y": 1}, {"y": "a"}], [{"x": {"a": 1, "y": [1, "a"]}}]])
def test_resending_undeclared_mixed_type_field_warns(topic: Subject, values: list[Any]) -> None:
    send_json(topic, with_x({"type": "object", "properties": A}), values)
    with pytest.warns(UserWarning, match="has values of several types as text"):
        send_back(topic, "json-schema")


def test_resending_indistinguishable_rows_fails(topic: Subject) -> None:
    send_json(topic, {"type": ["object", "string"]}, ["x", {"value": "x"}])
    assert ["the scan had both" in error for error in send_back(topic, "json-schema")] == [True, True]


@pytest.mark.parametrize(
    ("schema", "values"),
    [
        ("string", ["x"]),
        ({"type": "array", "items": "long"}, [[1], []]),
        ({"type": "map", "values": "long"}, [{"a": 1}]),
        (["null", "long"], [1, None]),
        (["null", "string", "long", record("Row", value="string")], ["5", 5, {"value": "5"}, None]),
        (logical("int", "date"), [date(2020, 1, 1)]),
        (record("Row", value="string"), [{"value": "x"}]),
    ],
)
def test_avro_values_resend_unchanged(topic: Subject, schema: Any, values: list[Any]) -> None:
    topic.send_avro(schema, *values)
    check_sent_back(topic, "avro")


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        (PROTO3 + "message M { message E {} E e = 1; repeated E all = 2; }", b"\0\x0a\0\x12\0\x12\0"),
        ('syntax = "proto2"; message M { optional group E = 1 {} }', b"\0\x0b\x0c"),
    ],
)
def test_empty_protobuf_message_resends_unchanged(topic: Subject, schema: str, value: bytes) -> None:
    topic.send(topic.register(schema, "PROTOBUF"), value, b"\0")
    check_sent_back(topic, "protobuf")
    [(_, error)] = try_send_table(topic.producer, topic.topic, [{"e": False}], value_format="protobuf").failed
    assert "must be true, or null" in str(error)


@pytest.mark.parametrize("field", ["int32 my_id = 1;", 'int32 other = 1 [json_name = "myId"];', ""])
def test_protobuf_json_name_collision_is_rejected(topic: Subject, field: str) -> None:
    topic.register(PROTO3 + f"message M {{ {field} }}", "PROTOBUF")
    with pytest.raises(ValueError, match='has the same JSON name, "myId"'):
        topic.producer.send_table(topic.topic, [{"myId": 1, "my_id": 2}], value_format="protobuf")
    assert topic.latest()["version"] == 1


@pytest.mark.matrix
@pytest.mark.parametrize("form", ["avro", "json-schema"])
@pytest.mark.parametrize(
    ("first", "later"),
    [
        (None, "s"),
        (None, date(2020, 1, 1)),
        (None, {"y": [1]}),
        ([], [1]),
        ([[]], [[{"y": 1}]]),
        ({"y": None}, {"y": 1}),
    ],
)
def test_all_null_column_gets_its_type_from_later_values(topic: Subject, form: str, first: Any, later: Any) -> None:
    rows = [{"a": 1, "x": x} for x in (first, later, first)]
    for row in rows:
        assert topic.producer.send_table(topic.topic, pa.Table.from_pylist([row]), value_format=form).failed == []
    assert (topic.rows(), topic.latest()["version"]) == (rows, 2)


@pytest.mark.parametrize("schema", [None, {"type": "object"}, {"properties": {"b\0": {"type": "integer"}}}])
def test_nul_in_a_field_name_is_replaced_with_u2400(topic: Subject, schema: Any) -> None:
    values = [{"b\0": 1, "c": {"\0": 2}}] * 2
    if schema is None:
        topic.send_json(*values)
    else:
        send_json(topic, schema, values)
    assert topic.rows("schema" if schema else "json") == [{"b\u2400": 1, "c": {"\u2400": 2}}] * 2


def test_anchor_refs_resolve_about_as_fast_as_json_pointers(topic: Subject) -> None:
    def seconds(reference: str, subject: str) -> float:
        definitions = {**{f"d{n}": {} for n in range(6000)}, "z": {"$anchor": "z"}}
        start = time.process_time()
        topic.register({"allOf": [{"$ref": reference}] * 6000, "$defs": definitions}, "JSON", subject)
        return time.process_time() - start

    assert seconds("#z", f"{topic.topic}-a") < 10 * seconds("#/$defs/z", f"{topic.topic}-b") + 1


@pytest.mark.parametrize(
    ("form", "kind", "schema", "value"),
    [
        ("avro", "AVRO", record("Row", timestamp="long"), b"\2"),
        ("protobuf", "PROTOBUF", PROTO3 + "message M { int32 key = 1; }", b"\0\x08\1"),
        ("json-schema", "JSON", {"type": "object", "properties": {"key": {"type": "integer"}}}, b'{"key":1}'),
        ("json-schema", "JSON", with_x({"type": "object"}), b'{"x":{"a":1}}'),
    ],
)
def test_reserved_names_and_open_objects_resend_unchanged(
    topic: Subject, form: str, kind: str, schema: Any, value: bytes
) -> None:
    topic.send(topic.register(schema, kind), value)
    fields = topic.scan(columns=["value"]).to_pyarrow()
    topic.producer.send_table(topic.topic, fields, value_format=form)
    assert [message.value[5:] for message in topic.messages()] == [value, value]


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
def test_schema_id_header_from_the_source_is_dropped(topic: Subject, form: str) -> None:
    headers = [{"key": "__value_schema_id", "value": b"\1" + bytes(16)}, {"key": "trace", "value": b"1"}]
    table = pa.table({"x": [7], "headers": [headers]})
    topic.producer.send_table(topic.topic, table, headers="headers", value_format=form)
    assert (topic.rows(), topic.messages()[0].headers) == ([{"x": 7}], [("trace", b"1")])
