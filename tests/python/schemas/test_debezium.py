"""Debezium change events are read as rows, from Avro or from JSON with or without a schema."""

import json
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from support.schemas import Subject, avro, record

UTC = UTC
PRICE = {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}


def change(after: Any, op: str = "c", **more: Any) -> dict[str, Any]:
    """Return a Debezium change event."""
    return {"before": None, "after": after, "op": op, "source": {"ts_ms": 0}, **more}


def test_avro_events_without_a_registry_raise_instead_of_reading_null(topic: Subject) -> None:
    topic.send_avro(record("Envelope", after=record("Row", id="int"), op="string"), change({"id": 1}))
    with sl.connect(topic.cluster.bootstrap_servers) as client, pytest.raises(sl.KafkaError, match="schema_registry="):
        client.topic(topic.topic).scan(value_format="debezium", errors="null")


CONNECT = [
    ("price", "bytes", "org.apache.kafka.connect.data.Decimal", "BAg=", Decimal("10.32")),
    ("day", "int32", "io.debezium.time.Date", 19723, date(2024, 1, 1)),
    ("at", "int64", "io.debezium.time.MicroTimestamp", 1704067200000001, datetime(2024, 1, 1, 0, 0, 0, 1)),
    ("opens", "int64", "io.debezium.time.MicroTime", 3_600_000_001, time(1, 0, 0, 1)),
    ("raw", "bytes", None, "AP8=", b"\0\xff"),
    ("ratio", "double", None, "Infinity", float("inf")),
]


@pytest.mark.parametrize("is_registered", [False, True])
def test_json_events_use_the_types_in_their_connect_schema(topic: Subject, is_registered: bool) -> None:
    payload = change({name: sent for name, _, _, sent, _ in CONNECT})
    if is_registered:
        kinds = {
            name: {"title": title, "connect.type": kind, "connect.parameters": {"scale": "2"}}
            for name, kind, title, *_ in CONNECT
        }
        row = {"oneOf": [{"type": "null"}, {"type": "object", "properties": kinds}]}
        schema = {"type": "object", "properties": {"before": row, "after": row, "op": {"type": "string"}}}
        topic.send(topic.register(schema, "JSON"), json.dumps(payload).encode(), b"null")
    else:
        fields = [
            {"field": name, "type": kind, "name": title, "parameters": {"scale": "2"}}
            for name, kind, title, *_ in CONNECT
        ]
        schema = {"type": "struct", "fields": [{"field": "after", "type": "struct", "fields": fields}]}
        topic.send_json({"schema": schema, "payload": payload}, {"schema": None, "payload": None})
    row, tombstone = topic.rows("debezium")
    assert row == {
        **{name: read for name, *_, read in CONNECT},
        "op": "c",
        "source_time": datetime(1970, 1, 1, tzinfo=UTC),
    }
    assert set(tombstone.values()) == {None}


@pytest.mark.parametrize("in_avro", [False, True])
def test_mongodb_documents_are_read_as_rows(topic: Subject, in_avro: bool) -> None:
    changes = [change('{"_id": {"$oid": "ab"}, "n": 0.1}', patch=None), change(None, "u", patch='{"$set": {"n": 2}}')]
    if in_avro:
        text = ["null", "string"]
        schema = record("Envelope", before=text, after=text, patch=text, op=text, source=record("Source", ts_ms="long"))
        topic.send(topic.register(schema), *(avro(schema, event) for event in changes))
    else:
        topic.send_json(*changes)
    assert topic.rows("debezium", columns=["_id", "n", "patch", "op"]) == [
        {"_id": {"$oid": "ab"}, "n": 0.1, "patch": None, "op": "c"},
        {"_id": None, "n": None, "patch": '{"$set": {"n": 2}}', "op": "u"},
    ]


@pytest.mark.parametrize("in_avro", [False, True])
def test_column_named_op_is_kept_apart_from_the_debezium_operation(topic: Subject, in_avro: bool) -> None:
    changes = [change({"op": "own"}), change(None, "t")]
    if in_avro:
        source = ["null", record("Source", ts_ms=["null", "long"])]
        topic.send_avro(
            record("Envelope", after=["null", record("Row", op="string")], op="string", source=source), *changes
        )
    else:
        topic.send_json(*changes)
    assert [(row["op"], row["debezium.op"], row["source_time"].year) for row in topic.rows("debezium")] == [
        ("own", "c", 1970),
        (None, "t", 1970),
    ]
    assert topic.rows("debezium", columns=["op"]) == [{"op": "own"}, {"op": None}]


@pytest.mark.parametrize("in_avro", [False, True])
def test_out_of_range_source_time_is_read_as_a_string(topic: Subject, in_avro: bool) -> None:
    event = change({"id": 1}, source={"ts_ms": 2**63 - 1})
    if in_avro:
        row, source = record("Row", id="int"), record("Source", ts_ms="long")
        topic.send_avro(record("Envelope", after=row, op="string", source=source), event)
    else:
        topic.send_json(event)
    [text] = topic.scan("debezium").to_polars()["source_time"].to_list()
    assert text == ("292278994-08-17T07:12:55.807Z" if in_avro else str(2**63 - 1))


def test_flattened_change_event_raises(topic: Subject) -> None:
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
def test_decimal_map_values_are_decoded(topic: Subject, keys: str, sent: Any) -> None:
    fields = [{"field": "x", "type": "map", "keys": {"type": keys}, "values": PRICE}]
    schema = {"type": "struct", "fields": [{"field": "after", "type": "struct", "fields": fields}]}
    topic.send_json({"schema": schema, "payload": {"after": {"x": sent}, "op": "c"}})
    assert topic.rows("debezium")[0]["x"] == [("1", Decimal("0.05"))]


@pytest.mark.parametrize("has_schema", [False, True])
def test_string_field_is_not_decoded_with_another_events_bytes_type(topic: Subject, has_schema: bool) -> None:
    def change(kind: str, x: str) -> dict[str, Any]:
        row = {"field": "after", "type": "struct", "fields": [{"field": "x", "type": kind}]}
        return {"schema": {"type": "struct", "fields": [row]}, "payload": {"after": {"x": x}, "op": "c"}}

    text = change("string", "cafe")
    topic.send_json(change("bytes", "AQ=="), text if has_schema else text["payload"])
    assert [row["x"] for row in topic.rows("debezium")] == ["01", "cafe"]


def test_declared_schema_selects_the_row_fields(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send("declared-changes", '{"after": {"id": 1, "owed": 1.10, "more": 2}, "op": "c"}')
    schema = pa.schema({"id": pa.int32(), "owed": pa.string()})
    table = cluster.topic("declared-changes").scan(value_format="debezium", schema=schema).to_pyarrow()
    row = table.drop_columns(["partition", "offset", "timestamp", "key", "headers"]).to_pylist()
    assert row == [{"id": 1, "owed": "1.10", "op": "c", "source_time": None}]
