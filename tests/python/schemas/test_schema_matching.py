"""`send_table` reuses a topic's schema if the values match it, and any new version is purely additive."""

from __future__ import annotations

import io
import json
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from typing import Any

import fastavro
import jsonschema
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from support.schemas import Subject, logical, record
from support.sending import try_send_table

UTC = UTC
MOMENT = datetime(2024, 1, 1, 12, tzinfo=UTC)
MILLIS = logical("long", "timestamp-millis")
PRICE = logical("bytes", "decimal", precision=4, scale=2)


def send(topic: Subject, form: str, value: Any = None, /, **columns: Any) -> list[str]:
    """Send columns, and return the errors of the rows that failed."""
    options = {} if value is None else {"value": value}
    sent = try_send_table(topic.producer, topic.topic, pa.table(columns), value_format=form, **options)
    return [str(error) for _, error in sent.failed]


def by_fastavro(topic: Subject) -> list[Any]:
    """Return the values as fastavro reads them with the latest version."""
    schema = fastavro.parse_schema(json.loads(topic.latest()["schema"]))
    return [fastavro.schemaless_reader(io.BytesIO(message.value[5:]), schema) for message in topic.messages()]


@pytest.mark.parametrize(
    ("kind", "values", "read", "problem"),
    [
        ("int", [1, 2**31], 1, "is 2147483648: it must be int"),
        ("long", [1.0, 1.5], 1, "is 1.5: it must be long"),
        ("float", [9.5, 1e39], 9.5, "it must be float, and this number does not fit in 32 bits"),
        ("double", [1, 2**53 + 1], 1.0, "it must be double"),
        (MILLIS, [MOMENT, MOMENT.replace(microsecond=1)], MOMENT, "it must be timestamp-millis"),
        (MILLIS, [MOMENT.replace(tzinfo=None), None], MOMENT, "is null"),
        (logical("long", "time-micros"), pa.array([1000, 1001], pa.time64("ns")), time(microsecond=1), "time-micros"),
        (PRICE, [Decimal("1.500"), Decimal("1.501")], Decimal("1.50"), "is 1.501: it must be decimal(4,2)"),
        (PRICE, [9.99, 100.0], Decimal("9.99"), "it must be decimal(4,2)"),
        (["int", "string"], ["a", None], "a", "is null: it must be int or string"),
        (["int", "string"], [{"int": 1, "string": None}, {"int": 1, "string": "a"}], 1, "two branches"),
    ],
)
def test_matching_value_is_written_and_mismatching_value_fails(
    topic: Subject, kind: Any, values: Any, read: Any, problem: str
) -> None:
    topic.register(record("Row", x=kind, tags=({"type": "array", "items": "bytes"}, ["\xff"]), note=["null", "string"]))
    [error] = send(topic, "avro", x=values)
    assert problem in error
    assert (topic.latest()["version"], by_fastavro(topic)) == (1, [{"x": read, "tags": [b"\xff"], "note": None}])


def test_send_table_never_drops_or_reinterprets_a_field(topic: Subject) -> None:
    topic.register(record("Row", name="string", at=("long", 0)))
    with pytest.raises(ValueError, match=r'field "name" of Row has no column'):
        send(topic, "avro", nmae=["a"])
    with pytest.raises(ValueError, match="the schema has long"):
        send(topic, "avro", name=["a"], at=[MOMENT])
    assert topic.latest()["version"] == 1


def test_new_avro_version_preserves_the_existing_schema(topic: Subject) -> None:
    topic.register({"type": "enum", "name": "State", "symbols": ["NEW"]}, subject="state")
    old = {**record("Row", state="State", to=["null", record("To", city="string")], note=("string", "")), "doc": "Rows"}
    references = [{"name": "State", "subject": "state", "version": 1}]
    topic.register(old, references=references)
    assert send(topic, "avro", state=["NEW"], to=[{"city": "Oslo", "floor": 2}], added=[1]) == []
    new = json.loads(topic.latest()["schema"])
    assert (new["fields"].pop()["name"], new["fields"][1]["type"][1]["fields"].pop()["name"]) == ("added", "floor")
    assert (new, topic.latest()["references"]) == (old, references)
    assert topic.rows() == [{"state": "NEW", "to": {"city": "Oslo", "floor": 2}, "note": "", "added": 1}]


def test_table_is_matched_to_a_branch_of_a_top_level_union(topic: Subject) -> None:
    topic.register([record("Placed", item="string"), record("Paid", method="string")])
    assert send(topic, "avro", method=["card"]) == send(topic, "avro", Placed=[{"item": "lamp"}]) == []
    assert (topic.latest()["version"], by_fastavro(topic)) == (1, [{"method": "card"}, {"item": "lamp"}])


def test_null_in_the_value_column_is_sent_as_a_tombstone(topic: Subject) -> None:
    assert send(topic, "avro", "raw", raw=[b"", None]) == []
    assert topic.rows() == [{"value": b""}, {"value": None}]


def test_times_without_a_zone_are_utc_in_protobuf(topic: Subject) -> None:
    frame = pl.DataFrame({"at": [MOMENT.replace(tzinfo=None)]})
    topic.producer.send_table(topic.topic, frame, value_format="protobuf")
    assert topic.rows() == [{"at": MOMENT}]


def test_new_protobuf_version_preserves_the_existing_schema(topic: Subject) -> None:
    topic.register('syntax = "proto3"; enum State { NEW = 0; }', "PROTOBUF", "state.proto")
    text = """syntax = "proto3"; import "state.proto"; message To { string city = 1; }
        message Row { State state = 1; int32 id = 2; To to = 3; oneof paid { float cash = 4; string card = 5; } }"""
    topic.register(text, "PROTOBUF", references=[{"name": "state.proto", "subject": "state.proto", "version": 1}])
    errors = send(topic, "protobuf", id=[1, 2**31, 3], cash=[0.5, None, 1.0], card=[None, None, "visa"])
    assert ("it must be int32" in errors[0], "in the same oneof" in errors[1]) == (True, True)
    assert topic.latest()["version"] == 1
    assert send(topic, "protobuf", state=["NEW"], to=[{"city": "Oslo", "floor": 2}], added=[1]) == []
    assert topic.rows(columns=["id", "cash", "to", "added"]) == [
        {"id": 1, "cash": 0.5, "to": None, "added": None},
        {"id": 0, "cash": None, "to": {"city": "Oslo", "floor": 2}, "added": 1},
    ]


def test_non_json_types_round_trip_through_json_schema(topic: Subject) -> None:
    times = {
        "at": MOMENT,
        "local": datetime(2024, 1, 1),
        "day": MOMENT.date(),
        "time": time(1),
        "span": timedelta(1, 2, 3),
    }
    row = {**times, "raw": [b"\xff"], "price": Decimal("0.1234567890123456789")}
    assert send(topic, "json-schema", **{name: [value] for name, value in row.items()}) == []
    assert topic.rows() == [row]
    assert send(topic, "json-schema", price=[Decimal("1e-20")]) == []
    assert [Decimal(found["price"]) for found in topic.rows()] == [row["price"], Decimal("1e-20")]


@pytest.mark.parametrize("is_open", [True, False])
def test_rows_are_checked_against_a_json_schema(topic: Subject, is_open: bool) -> None:
    properties = {"id": {"type": "integer", "minimum": 1}, "note": {"type": "string", "description": "kept"}}
    old = {"type": "object", "properties": properties, "required": ["id"], "additionalProperties": is_open}
    topic.register(old, "JSON")
    errors = send(topic, "json-schema", id=[1, 0, None], note=[None, "a", "b"], added=[True] * 3)
    assert ('does not satisfy "minimum"' in errors[0], 'does not satisfy "required"' in errors[1]) == (True, True)
    new = json.loads(topic.latest()["schema"])
    [value] = [json.loads(message.value[5:]) for message in topic.messages()]
    jsonschema.validate(value, new)
    new["properties"].pop("added", None)
    assert (value, new, topic.latest()["version"]) == ({"id": 1, "added": True}, old, 1 if is_open else 2)
    with pytest.raises(ValueError, match='property "id" is required'):
        send(topic, "json-schema", note=["a"])


SHOP = """syntax = "proto3"; message Customer { int64 id = 1; string name = 2; }
    message Order { string item = 1; int64 id = 2; Line line = 3; message Line { int64 id = 1; } }"""


@pytest.mark.parametrize("indexes", [b"\0", b"\2\2", b"\4\2\0"])
def test_table_uses_the_message_type_of_the_newest_records(topic: Subject, indexes: bytes) -> None:
    topic.send(topic.register(SHOP, "PROTOBUF"), indexes)
    assert (send(topic, "protobuf", id=[7]), topic.latest()["version"]) == ([], 1)
    assert send(topic, "protobuf", id=[8], added=[True]) == []
    assert [message.value[5:].startswith(indexes) for message in topic.messages()] == [True] * 3
    assert topic.rows(columns=["id", "added"])[1:] == [{"id": 7, "added": None}, {"id": 8, "added": True}]


def test_table_matching_several_message_types_is_rejected(topic: Subject) -> None:
    topic.register(SHOP, "PROTOBUF")
    with pytest.raises(ValueError, match="any of the messages Customer, Order"):
        send(topic, "protobuf", id=[7])
    assert send(topic, "protobuf", item=["lamp"]) == send(topic, "protobuf", name=["Ann"]) == []
    assert [message.value[5:] for message in topic.messages()] == [b"\2\2\n\4lamp", b"\0\x12\3Ann"]


@pytest.mark.parametrize(
    ("first", "then"),
    [(b"\1", "cafe"), (MOMENT.date(), "n/a"), (MOMENT.date(), MOMENT), ([b"\1"], ["cafe"])],
)
def test_annotated_json_schema_strings_reject_other_types(topic: Subject, first: Any, then: Any) -> None:
    assert send(topic, "json-schema", x=[first]) == []
    with pytest.raises(ValueError, match=r"x: the column has \w+, but the schema has"):
        send(topic, "json-schema", x=[then])
    assert (topic.rows(), topic.latest()["version"]) == ([{"x": first}], 1)


def test_plain_string_property_accepts_dates_and_bytes(topic: Subject) -> None:
    topic.register({"type": "object", "properties": {"day": {"type": "string"}, "any": {}}}, "JSON")
    assert send(topic, "json-schema", day=[MOMENT.date()]) == []
    for columns in ({"any": [[b"a"]]}, {"other": [b"a"]}):
        with pytest.raises((ValueError, sl.errors.SchemaRegistryError)):
            send(topic, "json-schema", **columns)
    assert send(topic, "json-schema", day=[b"a"]) == []
    assert topic.rows() == [{"day": "2024-01-01", "any": None}, {"day": "61", "any": None}]


def test_nested_avro_records_get_unique_names(topic: Subject) -> None:
    row = {"user": {"address": {"zip": 1}}, "user_address": {"city": "Oslo"}}
    assert send(topic, "avro", **{name: [value] for name, value in row.items()}) == []
    assert by_fastavro(topic) == [row]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_new_protobuf_field_does_not_reuse_an_earlier_field_number(topic: Subject, is_deleted: bool) -> None:
    topic.send(
        topic.register('syntax = "proto3"; message M { int64 id = 1; int64 price = 2; }', "PROTOBUF"), b"\0\x10\x64"
    )
    topic.register('syntax = "proto3"; message M { int64 id = 1; }', "PROTOBUF")
    if is_deleted:
        assert topic.ask("DELETE", f"/subjects/{topic.name}/versions/1") == 1
    assert send(topic, "protobuf", id=[2], count=[3]) == []
    assert "count = 3" in topic.latest()["schema"]
