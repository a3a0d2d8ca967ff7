"""Values that differ stay different, and what a scan returns can be sent again."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from typing import Any

import jsonschema
import pandas as pd
import pyarrow as pa
import pytest

import strandline as sl
from support.schemas import OWN_COLUMNS, Subject, logical, record

PROTO3 = 'syntax = "proto3"; '
PRICE = {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}


@pytest.fixture(scope="module")
def clients() -> Iterator[tuple[sl.Cluster, sl.Producer]]:
    """A cluster with a registry, and a producer."""
    with sl.Cluster(schema_registry=True) as cluster, cluster.producer(linger_ms=0) as producer:
        yield cluster, producer


@pytest.fixture
def topic(clients: tuple[sl.Cluster, sl.Producer]) -> Subject:
    """A new topic."""
    return Subject(*clients)


def with_x(x: Any, **keywords: Any) -> dict[str, Any]:
    """Return the JSON Schema of an object with the property `x`."""
    return {"type": "object", "properties": {"x": x}, **keywords}


def send(topic: Subject, form: str, *rows: dict[str, Any]) -> list[str]:
    """Send rows, and return the errors of those that failed."""
    sent = topic.producer.send_table(topic.topic, pa.Table.from_pylist(list(rows)), value_format=form)
    return [str(error) for _, error in sent.failed]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_new_protobuf_field_has_no_number_of_an_earlier_version(topic: Subject, is_deleted: bool) -> None:
    topic.send(topic.register(PROTO3 + "message M { int64 id = 1; int64 price = 2; }", "PROTOBUF"), b"\0\x10\x64")
    topic.register(PROTO3 + "message M { int64 id = 1; }", "PROTOBUF")
    if is_deleted:
        assert topic.ask("DELETE", f"/subjects/{topic.name}/versions/1") == 1
    assert send(topic, "protobuf", {"id": 2, "count": 3}) == []
    assert "count = 3" in topic.latest()["schema"]


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
def test_the_schema_id_in_a_header_of_the_source_is_dropped(topic: Subject, form: str) -> None:
    headers = [{"key": "__value_schema_id", "value": b"\1" + bytes(16)}, {"key": "trace", "value": b"1"}]
    table = pa.table({"x": [7], "headers": [headers]})
    topic.producer.send_table(topic.topic, table, headers="headers", value_format=form)
    assert (topic.rows(), topic.messages()[0].headers) == ([{"x": 7}], [("trace", b"1")])


def test_branches_that_look_the_same_in_json_have_their_names(topic: Subject) -> None:
    schema = record("Term", op=["null", "int", record("Neg", arg="Term"), record("Abs", arg="Term")])
    topic.send(topic.register(schema), b"\4\4\2\2", b"\4\6\2\2")
    found = [json.loads(row["op"]["Neg"]["arg"]) for row in topic.rows()]
    assert found == [{"op": {name: {"arg": {"op": 1}}}} for name in ("Neg", "Abs")]


@pytest.mark.parametrize(
    ("kind", "values", "read"),
    [
        ({"type": ["string", "integer"]}, [5, "5", "a"], ["5", '"5"', "a"]),
        ({}, [{"a": 1}, '{"a":1}', "null", None], ['{"a":1}', r'"{\"a\":1}"', '"null"', None]),
        ({"enum": ["1", "true"]}, ["1", "true"], ["1", "true"]),
        (
            {"type": "array", "prefixItems": [{"type": "string"}], "items": {"type": "integer"}},
            [["a", 1]],
            [["a", "1"]],
        ),
        ({"properties": {"y": {"type": "integer"}}}, [{"y": 1}, 5, "5"], ['{"y":1}', "5", '"5"']),
        ({"type": "integer"}, [1, 1.5e22], ["1", "1.5e+22"]),
    ],
)
def test_valid_json_is_read_and_kept_apart(topic: Subject, kind: Any, values: list[Any], read: list[Any]) -> None:
    topic.send(topic.register(with_x(kind), "JSON"), *(json.dumps({"x": value}).encode() for value in values))
    assert [row["x"] for row in topic.rows()] == read


def test_a_schema_for_any_value_reads_more_than_objects(topic: Subject) -> None:
    topic.send(topic.register({}, "JSON"), b'{"a": 1}', b"5")
    assert topic.rows() == [{"a": 1, "value": None}, {"a": None, "value": 5}]


def test_another_value_in_the_place_of_a_string_is_an_error(topic: Subject) -> None:
    topic.send(topic.register(with_x({"type": "string"}), "JSON"), b'{"x":"5"}', b'{"x":5}', b'{"x":{"a":1}}')
    with pytest.raises(sl.KafkaError, match=r'offset 1 .* x: 5 does not fit "type"'):
        topic.rows()
    assert topic.rows(errors="null") == [{"x": "5"}, {"x": None}, {"x": None}]


def test_a_message_keeps_its_nanoseconds(topic: Subject) -> None:
    imports = 'import "google/protobuf/duration.proto"; import "google/protobuf/timestamp.proto"; '
    text = PROTO3 + imports + "message M { google.protobuf.Duration span = 1; google.protobuf.Timestamp at = 2; }"
    topic.send(topic.register(text, "PROTOBUF"), b"\0\x0a\2\x10\7\x12\2\x10\x09")
    assert topic.messages()[0].decode() == {"span": pd.Timedelta(7), "at": pd.Timestamp(9, tz="UTC")}


@pytest.mark.parametrize("count", [2, 20])
def test_the_last_entry_of_a_key_counts(topic: Subject, count: int) -> None:
    entries = b"\x0a\4\x08\2\x10\1" + b"".join(b"\x0a\4\x08\1\x10" + bytes([value]) for value in range(count))
    number = topic.register(PROTO3 + "message M { map<int32, int32> x = 1; }", "PROTOBUF")
    topic.send(number, b"\0" + entries, b"\0", b"\0" + entries)
    assert [row["x"] for row in topic.rows()] == [[(2, 1), (1, count - 1)], [], [(2, 1), (1, count - 1)]]


def test_a_flattened_change_is_an_error(topic: Subject) -> None:
    topic.send_json({"id": 1, "message": "hello", "op": "c"})
    with pytest.raises((ValueError, sl.KafkaError), match="flattened"):
        topic.rows("debezium")


@pytest.mark.parametrize("in_avro", [False, True])
def test_an_update_never_shows_the_old_row(topic: Subject, in_avro: bool) -> None:
    changes = [{"before": {"n": 5}, "after": None, "op": op} for op in "ud"]
    if in_avro:
        row = record("Row", n="int")
        topic.send_avro(record("Envelope", before=["null", row], after=["null", "Row"], op="string"), *changes)
    else:
        topic.send_json(*changes)
    assert [row["n"] for row in topic.rows("debezium")] == [None, 5]


@pytest.mark.parametrize(("keys", "sent"), [("string", {"1": "BQ=="}), ("int32", [[1, "BQ=="]])])
def test_decimals_in_the_maps_of_a_change_are_decimals(topic: Subject, keys: str, sent: Any) -> None:
    fields = [{"field": "x", "type": "map", "keys": {"type": keys}, "values": PRICE}]
    schema = {"type": "struct", "fields": [{"field": "after", "type": "struct", "fields": fields}]}
    topic.send_json({"schema": schema, "payload": {"after": {"x": sent}, "op": "c"}})
    assert topic.rows("debezium")[0]["x"] == [("1", Decimal("0.05"))]


def test_bytes_are_not_the_decimal_of_another_version(topic: Subject) -> None:
    topic.send_avro(record("Row", x=logical("bytes", "decimal", precision=5, scale=2)), {"x": Decimal("0.05")})
    topic.send_avro(record("Row", x="bytes"), {"x": b"\xab"})
    assert topic.rows() == [{"x": "0.05"}, {"x": "ab"}]


def test_the_numbers_of_a_json_schema_keep_their_digits(topic: Subject) -> None:
    most = "99999999999999999999.99"
    topic.register(json.dumps(with_x({"maximum": 0}, additionalProperties=False)).replace("0", most), "JSON")
    [error] = send(topic, "json-schema", {"x": Decimal(most), "y": 1}, {"x": Decimal(most + "1"), "y": 1})
    assert (most in error, most in topic.latest()["schema"], topic.latest()["version"]) == (True, True, 2)


def test_the_options_of_extension_ranges_are_stored(topic: Subject) -> None:
    for ranges in ("extensions 5, 100 to 200 [verification = UNVERIFIED];", "extensions 5, 100 to 200 [(own) = 1];"):
        topic.register(f'syntax = "proto2"; message M {{ extensions 2; {ranges} }}', "PROTOBUF")
        assert f"extensions 2;\n  {ranges}" in topic.latest()["schema"]


@pytest.mark.parametrize(
    ("schema", "valid", "invalid"),
    [
        (with_x({"multipleOf": 5}), 10, 7),
        (with_x({"if": {"minimum": 5}, "then": {"maximum": 6}}), 4, 7),
        (with_x({"dependentRequired": {"a": ["b"]}, "type": "object"}), None, {"a": 1}),
        (with_x({"type": "array", "contains": {"const": 1}}), [2, 1], [2]),
        (with_x({"propertyNames": {"maxLength": 1}}), None, {"ab": 1}),
        (with_x({"allOf": [{"prefixItems": [{}]}], "unevaluatedItems": False}), [1], [1, 2]),
        (with_x({"unevaluatedProperties": False}), None, {"a": 1}),
        (
            with_x({"minimum": 0, "exclusiveMinimum": True}, **{"$schema": "http://json-schema.org/draft-04/schema#"}),
            1,
            0,
        ),
        (with_x({"pattern": "^(?!a)[a-c]+$"}), "ba", "ab"),
        (with_x({"maximum": 2**53}), 2**53, 2**53 + 1),
    ],
)
def test_an_invalid_row_is_not_sent(topic: Subject, schema: Any, valid: Any, invalid: Any) -> None:
    topic.register(schema, "JSON")
    assert len(send(topic, "json-schema", {"x": valid}, {"x": invalid})) == 1
    oracle = jsonschema.validators.validator_for(schema)(schema)
    assert [oracle.is_valid(json.loads(message.value[5:])) for message in topic.messages()] == [True]


def test_nested_choices_are_checked_once_each(topic: Subject) -> None:
    choices = {f"d{n}": {"oneOf": [{"$ref": f"#/definitions/d{n + 1}"}] * 2} for n in range(40)}
    topic.register(with_x({"$ref": "#/definitions/d0"}, definitions={**choices, "d40": {}}), "JSON")
    [error] = send(topic, "json-schema", {"x": 1})
    assert 'does not fit "oneOf"' in error


def test_maps_and_dates_are_read_back_and_infinity_fails(topic: Subject) -> None:
    maps = pa.array([[("a", 1), ("b", 2)]] * 2, pa.map_(pa.string(), pa.int32()))
    table = pa.table({"map": maps, "day": pa.array([0, 0], pa.date64()), "x": [[0.5], [float("inf")]]})
    [(_, error)] = topic.producer.send_table(topic.topic, table, value_format="json-schema").failed
    assert "infinite" in str(error)
    assert topic.rows() == [{"map": [("a", 1), ("b", 2)], "day": date(1970, 1, 1), "x": [0.5]}]


@pytest.mark.parametrize(
    ("form", "kind", "schema", "value"),
    [
        ("avro", "AVRO", record("Row", timestamp="long"), b"\2"),
        ("protobuf", "PROTOBUF", PROTO3 + "message M { int32 key = 1; }", b"\0\x08\1"),
        ("json-schema", "JSON", {"type": "object", "properties": {"key": {"type": "integer"}}}, b'{"key":1}'),
        ("json-schema", "JSON", with_x({"type": "object"}), b'{"x":{"a":1}}'),
    ],
)
def test_a_scan_goes_back_to_its_topic(topic: Subject, form: str, kind: str, schema: Any, value: bytes) -> None:
    topic.send(topic.register(schema, kind), value)
    topic.producer.send_table(topic.topic, topic.scan().to_pyarrow().drop_columns(OWN_COLUMNS), value_format=form)
    assert [message.value[5:] for message in topic.messages()] == [value, value]


def test_a_schema_may_be_as_deep_as_its_limit(topic: Subject) -> None:
    schema = '"int"'
    for depth in range(100):
        schema = json.dumps(record(f"R{depth}", x=0)).replace(": 0", f": {schema}")
    topic.send(topic.register(schema), b"\2")
    assert len(topic.rows()) == 1
    assert "nested more than 100 deep" in topic.post(f'{{"type": "array", "items": {schema}}}')["message"]


@pytest.mark.parametrize("other", [with_x({"type": "array", "items": {"type": "string"}}), {"type": "object"}])
def test_text_is_not_the_bytes_of_another_version(topic: Subject, other: Any) -> None:
    raw = with_x({"type": "array", "items": {"type": "string", "strandline.type": "bytes"}})
    topic.send(topic.register(raw, "JSON"), *[b'{"x":["01"]}'] * 400)
    # This record is outside the sample.
    topic.send(topic.register(other, "JSON", f"other-{topic.name}"), b'{"x":["cafe"]}')
    topic.send(topic.register(raw, "JSON"), *[b'{"x":["01"]}'] * 1700)
    assert topic.rows()[399:401] == [{"x": ["01"]}, {"x": ["cafe"]}]


@pytest.mark.parametrize("has_schema", [False, True])
def test_text_is_not_the_bytes_of_another_change(topic: Subject, has_schema: bool) -> None:
    def change(kind: str, x: str) -> dict[str, Any]:
        row = {"field": "after", "type": "struct", "fields": [{"field": "x", "type": kind}]}
        return {"schema": {"type": "struct", "fields": [row]}, "payload": {"after": {"x": x}, "op": "c"}}

    text = change("string", "cafe")
    topic.send_json(change("bytes", "AQ=="), text if has_schema else text["payload"])
    assert [row["x"] for row in topic.rows("debezium")] == ["01", "cafe"]


def test_strings_decimals_and_bytes_are_text_in_any_order(topic: Subject) -> None:
    price = logical("bytes", "decimal", precision=5, scale=2)
    for kind, value in [("string", "hi"), (price, Decimal("1.50")), ("bytes", b"\x12")]:
        topic.send_avro(record("Row", x=kind), {"x": value})
    assert [row["x"] for row in topic.rows()] == ["hi", "1.50", "12"]


def test_a_number_among_times_of_several_units_is_text(topic: Subject) -> None:
    for kind in ("long", logical("long", "timestamp-millis"), logical("long", "timestamp-micros")):
        topic.send_avro(record("Row", x=kind), {"x": 1000})
    assert [row["x"] for row in topic.rows()] == ["1000", "1970-01-01T00:00:01.000Z", "1970-01-01T00:00:00.001Z"]


def test_the_numbers_of_a_value_keep_their_digits(topic: Subject) -> None:
    price = {"type": "number", "strandline.type": "decimal(20,2)"}
    number = topic.register(
        {"properties": {"x": {"type": "number"}, "prices": {"type": "array", "items": price}}}, "JSON"
    )
    topic.send(number, b'{"x":0.1,"prices":[0.10]}', b'{"x":1.000000000000000001}')
    assert [row["x"] for row in topic.rows()] == ["0.1", "1.000000000000000001"]
    topic.send(number, b'{"x":1e400}')
    assert [message.decode() for message in topic.messages()] == [
        {"x": 0.1, "prices": [Decimal("0.10")]},
        {"x": Decimal("1.000000000000000001")},
        {"x": Decimal("1e400")},
    ]
