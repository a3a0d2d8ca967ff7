"""Schema-encoded values are read exactly or raise an error, including unions, mixed versions and large numbers."""

from __future__ import annotations

import base64
import json
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import duckdb
import pandas as pd
import pytest
from google.protobuf import descriptor_pb2

import strandline as sl
from support.schemas import Subject, logical, record

UTC = UTC
PLACED, PAID = record("Placed", item="string"), record("Paid", method="string")
PROTO3 = 'syntax = "proto3"; import "google/protobuf/timestamp.proto"; '


def test_top_level_union_has_one_column_per_record_type(topic: Subject) -> None:
    topic.send_avro(PLACED, {"item": "desk"})
    topic.send_avro(["null", PLACED, PAID], {"item": "lamp"}, {"method": "card"}, None)
    assert topic.rows() == [
        {"Placed": {"item": "desk"}, "Paid": None},
        {"Placed": {"item": "lamp"}, "Paid": None},
        {"Placed": None, "Paid": {"method": "card"}},
        {"Placed": None, "Paid": None},
    ]
    assert [row["Paid"] for row in topic.rows(columns=["Paid"])] == [None, None, {"method": "card"}, None]
    assert [message.decode() for message in topic.messages()[2:]] == [
        {"Placed": None, "Paid": {"method": "card"}},
        None,
    ]


def test_nullable_top_level_record_is_flattened_into_columns(topic: Subject) -> None:
    topic.send_avro(["null", PLACED], {"item": "lamp"}, None)
    assert topic.rows() == [{"item": "lamp"}, {"item": None}]


def test_type_widened_to_a_union_is_read_as_its_branch(topic: Subject) -> None:
    topic.send_avro(record("Row", x="string"), {"x": "1"})
    topic.send_avro(record("Row", x=["string", "int"]), {"x": "1"}, {"x": 1})
    assert [row["x"] for row in topic.rows()] == [{"string": "1", "int": None}] * 2 + [{"string": None, "int": 1}]


def test_union_branches_with_the_same_name_are_namespace_qualified(topic: Subject) -> None:
    schema = record("Row", x=[record("a.Event", n="int"), record("b.Event", n="int")])
    topic.send_avro(schema, {"x": ("a.Event", {"n": 1})}, {"x": ("b.Event", {"n": 2})})
    assert [row["x"] for row in topic.rows()] == [
        {"a.Event": {"n": 1}, "b.Event": None},
        {"a.Event": None, "b.Event": {"n": 2}},
    ]


def test_recursive_type_is_read_as_json_without_losing_precision(topic: Subject) -> None:
    schema = record("Node", at=logical("long", "timestamp-micros"), x="double", next=["null", "Node"])
    topic.send_avro(schema, {"at": 0, "x": 0.0, "next": {"at": 1_000_001, "x": float("-inf"), "next": None}})
    assert json.loads(topic.rows()[0]["next"]) == {"at": "1970-01-01T00:00:01.000001Z", "x": "-Infinity", "next": None}


def test_unsampled_schema_version_adds_its_nested_fields(topic: Subject) -> None:
    old, new = record("Row", to=record("To", a="int")), record("Row", to=record("To", a="int", b=("int", 0)))
    first, other = topic.register(old), topic.register(new, subject=f"other-{topic.name}")
    topic.send(first, *[b"\2"] * 400)
    topic.send(other, b"\2\4")
    topic.send(first, *[b"\2"] * 1700)
    assert topic.rows()[400] == {"to": {"a": 1, "b": 2}}


def test_long_not_representable_as_double_is_read_as_a_string(topic: Subject) -> None:
    topic.send_avro(record("Row", x="long"), {"x": 2**53 + 1})
    topic.send_avro(record("Row", x="double"), {"x": 0.5})
    assert topic.rows() == [{"x": str(2**53 + 1)}, {"x": "0.5"}]


def test_decimals_of_any_precision_are_read_by_all_engines(topic: Subject) -> None:
    schema = record("Row", price=logical("bytes", "decimal", precision=64, scale=2))
    topic.send_avro(schema, {"price": Decimal("1.25")})
    scan = topic.scan()
    assert scan.to_polars()["price"][0] == duckdb.sql("select price from scan").fetchall()[0][0] == Decimal("1.25")
    large = Decimal(f"-{'9' * 50}.01")
    topic.send_avro(schema, {"price": large})
    assert topic.scan().to_polars()["price"].to_list() == ["1.25", str(large)]
    assert topic.messages()[1].decode() == {"price": large}


def test_a_time_longer_than_a_day_is_text(topic: Subject) -> None:
    topic.send_avro(record("Row", t={"type": "long", "connect.name": "io.debezium.time.MicroTime"}), {"t": 90 * 10**9})
    assert topic.rows() == [{"t": "25:00:00.000"}]


def test_schema_ids_resolve_in_the_subjects_context(topic: Subject) -> None:
    topic.register(record("Row", age="long"), subject=f"people-{topic.name}")
    context = f":.{topic.topic}:"
    topic.register(record("Money", cents="long"), subject=f"{context}money")
    references = [{"name": "Money", "subject": "money", "version": 1}]
    topic.send(topic.register(record("Row", price="Money"), subject=context + topic.name, references=references), b"\n")
    assert topic.rows() == [{"price": {"cents": 5}}] == [message.decode() for message in topic.messages()]


def test_message_html_repr_shows_the_decoded_value(topic: Subject) -> None:
    topic.send_avro(PLACED, {"item": "<lamp>"})
    assert "{&#x27;item&#x27;: &#x27;&lt;lamp&gt;&#x27;}" in topic.messages()[0]._repr_html_()


def test_nested_fields_missing_from_the_json_schema_are_read(topic: Subject) -> None:
    meta = {"type": "object", "properties": {"id": {"type": "integer"}}}
    number = topic.register(
        {"type": "object", "properties": {"meta": meta, "all": {"type": "array", "items": meta}}}, "JSON"
    )
    value = {"meta": {"id": 1, "origin": "web"}, "all": [{"id": 2, "more": True}]}
    topic.send(number, json.dumps(value).encode())
    assert topic.rows() == [value]
    topic.send(number, json.dumps({"meta": {"id": 2**70}}).encode())
    assert [row["meta"]["id"] for row in topic.rows()] == ["1", str(2**70)]
    topic.send(number, b'{"meta": {"id": 1}, "all": 5}')
    with pytest.raises(sl.KafkaError, match="not a list"):
        topic.rows()


def test_object_with_thousands_of_keys_is_read_as_a_json_string(topic: Subject) -> None:
    schema = {"type": "object", "properties": {"seen": {"type": "object", "properties": {"all": {"type": "integer"}}}}}
    values = [{f"user{row}-{n}": n for n in range(70)} for row in range(30)]
    topic.send(topic.register(schema, "JSON"), *(json.dumps({"seen": value}).encode() for value in values))
    assert [json.loads(row["seen"]) for row in topic.rows()] == values


def test_nested_message_after_a_map_entry_keeps_its_index(topic: Subject) -> None:
    file = descriptor_pb2.FileDescriptorProto(name="order.proto", syntax="proto3")
    order = file.message_type.add(name="Order")
    entry = order.nested_type.add(name="TagsEntry", options={"map_entry": True})
    entry.field.add(name="key", number=1, type="TYPE_STRING", label="LABEL_OPTIONAL")
    entry.field.add(name="value", number=2, type="TYPE_STRING", label="LABEL_OPTIONAL")
    order.field.add(name="tags", number=1, type="TYPE_MESSAGE", type_name=".Order.TagsEntry", label="LABEL_REPEATED")
    for name in ("Paid", "Refunded"):
        order.nested_type.add(name=name).field.add(
            name=name.lower(), number=1, type="TYPE_INT64", label="LABEL_OPTIONAL"
        )
    number = topic.register(base64.b64encode(file.SerializeToString()).decode(), "PROTOBUF")
    topic.send(number, b"\4\0\2\x08\5", b"\0" + topic.message("Order")(tags={"a": "b"}).SerializeToString())
    assert topic.rows(columns=["paid", "tags"]) == [{"paid": 5, "tags": None}, {"paid": None, "tags": [("a", "b")]}]


@pytest.mark.parametrize("as_descriptor", [False, True])
def test_protobuf_editions_control_field_presence(topic: Subject, as_descriptor: bool) -> None:
    text = """edition = "2023"; option features.field_presence = IMPLICIT;
        message Stock { int32 left = 1; int32 sold = 2 [features.field_presence = EXPLICIT]; }"""
    number = topic.register(text, "PROTOBUF")
    if as_descriptor:
        number = topic.register(topic.latest("?format=serialized")["schema"], "PROTOBUF", f"other-{topic.name}")
    topic.send(number, b"\0")
    assert topic.rows() == [{"left": 0, "sold": None}]


def test_timestamps_use_the_finest_unit_that_covers_their_range(topic: Subject) -> None:
    number = topic.register(PROTO3 + "message Offer { google.protobuf.Timestamp until = 1; }", "PROTOBUF")
    offer = topic.message("Offer")
    topic.send(number, b"\0" + offer(until={"seconds": 253402300799}).SerializeToString())
    never = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
    assert topic.rows() == [{"until": never}] == [topic.messages()[0].decode()]
    topic.send(number, b"\0" + offer(until={"nanos": 1}).SerializeToString())
    assert [row["until"] for row in topic.rows()] == ["9999-12-31T23:59:59.000Z", "1970-01-01T00:00:00.000000001Z"]


@pytest.mark.parametrize(
    ("old", "then", "data", "expected"),
    [
        ("int32", "State", b"\x08\1", ["1", "DONE"]),
        ("int64", "uint64", b"\x08" + b"\xff" * 9 + b"\1", [-1, 2**64 - 1]),
        ("bool", "int32", b"\x08\1", [1, 1]),
        ("string", "repeated string", b"\n\1a\n\1b", [["b"], ["a", "b"]]),
        ("string", "bytes", b"\n\1a", [b"a", b"a"]),
    ],
)
def test_compatible_protobuf_field_types_merge_into_one_column(
    topic: Subject, old: str, then: str, data: bytes, expected: Any
) -> None:
    for kind in (old, then):
        text = PROTO3 + f"message Row {{ {kind} x = 1; }} enum State {{ NEW = 0; DONE = 1; }}"
        topic.send(topic.register(text, "PROTOBUF"), b"\0" + data)
    assert [row["x"] for row in topic.rows()] == expected


def test_same_field_name_with_different_types_is_read_as_a_string(topic: Subject) -> None:
    number = topic.register(PROTO3 + "message A { double x = 1; } message B { map<int32, bool> x = 1; }", "PROTOBUF")
    topic.send(number, b"\0", b"\2\2" + topic.message("B")(x={0: False}).SerializeToString())
    assert topic.rows() == [{"x": "0.0"}, {"x": '{"0":false}'}]


def test_split_messages_oneofs_and_extensions_follow_protobuf_rules(topic: Subject) -> None:
    text = """syntax = "proto2";
        message Row { oneof paid { int32 cash = 1; int32 card = 2; } optional To to = 3; extensions 9 to 10; }
        message To { optional int32 a = 1; optional int32 b = 2; }
        extend Row { optional group Extra = 9 { optional int32 x = 1; } }"""
    topic.send(topic.register(text, "PROTOBUF"), b"\0\x08\1\x10\2\x1a\2\x08\3\x1a\2\x10\4\x4b\x08\5\x4c")
    assert topic.rows() == [{"cash": None, "card": 2, "to": {"a": 3, "b": 4}, "[extra]": {"x": 5}}]


@pytest.mark.parametrize(
    ("kind", "number", "text"),
    [
        (logical("long", "timestamp-millis"), 2**63 - 1, "292278994-08-17T07:12:55.807Z"),
        (logical("long", "local-timestamp-micros"), 2**63 - 1, "294247-01-10T04:00:54.775807"),
        (logical("int", "date"), 2**31 - 1, "5881580-07-11"),
    ],
)
def test_time_outside_the_polars_range_is_read_as_a_string(topic: Subject, kind: Any, number: int, text: str) -> None:
    topic.send_avro(record("Row", x=kind), {"x": number})
    assert topic.scan().to_polars()["x"].to_list() == [text] == [topic.messages()[0].decode()["x"]]


def test_year_outside_python_range_is_a_string_only_in_decode(topic: Subject) -> None:
    topic.send_avro(record("Row", x=logical("long", "timestamp-millis")), {"x": 253402300800_000})
    assert topic.scan().to_polars()["x"].dt.year().to_list() == [10_000]
    assert topic.messages()[0].decode() == {"x": "10000-01-01T00:00:00.000Z"}


def test_schema_id_ambiguous_between_contexts_raises(topic: Subject) -> None:
    one, other = (f".{topic.topic}{name}" for name in "ab")
    topic.register(record("Row", celsius="int"), subject=f":{one}:{topic.name}")
    topic.send(topic.register(record("Row", cents="int"), subject=f":{other}:{topic.name}"), b"\n")
    for read in (topic.rows, topic.messages()[0].decode):
        with pytest.raises(sl.KafkaError, match=f":{one}:{topic.name} and :{other}:{topic.name}"):
            read()
    url = f"{topic.cluster.schema_registry_url}/contexts/{other}"
    with sl.connect(topic.cluster.bootstrap_servers, schema_registry=url) as client:
        assert client.topic(topic.topic).scan(value_format="schema").to_polars()["cents"].to_list() == [5]


def test_ambiguous_union_branches_are_tagged_by_name_in_json(topic: Subject) -> None:
    schema = record("Term", op=["null", "int", record("Neg", arg="Term"), record("Abs", arg="Term")])
    topic.send(topic.register(schema), b"\4\4\2\2", b"\4\6\2\2")
    found = [json.loads(row["op"]["Neg"]["arg"]) for row in topic.rows()]
    assert found == [{"op": {name: {"arg": {"op": 1}}}} for name in ("Neg", "Abs")]


def test_decode_preserves_protobuf_nanoseconds(topic: Subject) -> None:
    imports = 'import "google/protobuf/duration.proto"; '
    text = PROTO3 + imports + "message M { google.protobuf.Duration span = 1; google.protobuf.Timestamp at = 2; }"
    topic.send(topic.register(text, "PROTOBUF"), b"\0\x0a\2\x10\7\x12\2\x10\x09")
    assert topic.messages()[0].decode() == {"span": pd.Timedelta(7), "at": pd.Timestamp(9, tz="UTC")}


@pytest.mark.parametrize("count", [2, 20])
def test_last_entry_wins_for_duplicate_protobuf_map_keys(topic: Subject, count: int) -> None:
    entries = b"\x0a\4\x08\2\x10\1" + b"".join(b"\x0a\4\x08\1\x10" + bytes([value]) for value in range(count))
    number = topic.register(PROTO3 + "message M { map<int32, int32> x = 1; }", "PROTOBUF")
    topic.send(number, b"\0" + entries, b"\0", b"\0" + entries)
    assert [row["x"] for row in topic.rows()] == [[(2, 1), (1, count - 1)], [], [(2, 1), (1, count - 1)]]


def test_bytes_are_not_decoded_as_another_versions_decimal(topic: Subject) -> None:
    topic.send_avro(record("Row", x=logical("bytes", "decimal", precision=5, scale=2)), {"x": Decimal("0.05")})
    topic.send_avro(record("Row", x="bytes"), {"x": b"\xab"})
    assert topic.rows() == [{"x": "0.05"}, {"x": "ab"}]


def test_mixed_string_decimal_and_bytes_versions_read_as_strings(topic: Subject) -> None:
    price = logical("bytes", "decimal", precision=5, scale=2)
    for kind, value in [("string", "hi"), (price, Decimal("1.50")), ("bytes", b"\x12")]:
        topic.send_avro(record("Row", x=kind), {"x": value})
    assert [row["x"] for row in topic.rows()] == ["hi", "1.50", "12"]


def test_mixed_long_and_timestamp_versions_read_as_strings(topic: Subject) -> None:
    for kind in ("long", logical("long", "timestamp-millis"), logical("long", "timestamp-micros")):
        topic.send_avro(record("Row", x=kind), {"x": 1000})
    assert [row["x"] for row in topic.rows()] == ["1000", "1970-01-01T00:00:01.000Z", "1970-01-01T00:00:00.001Z"]
