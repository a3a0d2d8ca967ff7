"""Topics with several event types: record names, the choice of a Protobuf message, and the advice for subjects."""

import asyncio
import json
import pickle
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support.brokers import strandline_binary
from support.schemas import Subject, avro, record

PROTO = """
syntax = "proto3";
package shop;
message Customer { string name = 1; }
message Order {
  string item = 1;
  Customer customer = 2;
  message Refund { string reason = 1; }
}
"""
ORDER = sl.ProtobufSchema(PROTO, message="Order")
TEA = b"\x0a\x03tea"
AMBIGUOUS = r"declares the messages shop\.Customer, shop\.Order: choose one with"
FORMATS: list[Any] = ["avro", "protobuf", "json-schema"]


@dataclass
class Shipped:
    order: str


@dataclass
class Cancelled:
    order: int


def connect_by_record_name(topic: Subject) -> sl.Client:
    strategies = {f"{part}.subject.name.strategy": "TopicRecordNameStrategy" for part in ("key", "value")}
    registry = {"url": topic.cluster.schema_registry_url, **strategies}
    return sl.connect(topic.cluster.bootstrap_servers, schema_registry=registry)


@pytest.mark.parametrize("form", FORMATS)
def test_messages_tell_the_record_names_of_keys_and_values(topic: Subject, form: Any) -> None:
    with connect_by_record_name(topic) as client, client.producer() as producer:
        for key, value in [(Cancelled(7), Shipped("7")), (Shipped("7"), Cancelled(7))]:
            schemas = {"key_schema": type(key), "schema": type(value)}
            producer.send(topic.topic, value, key, key_format=form, value_format=form, **schemas)
        producer.send(topic.topic, None)

    messages = topic.messages()
    assert [message.record_name() for message in messages] == ["Shipped", "Cancelled", None]
    assert [message.record_name("key") for message in messages] == ["Cancelled", "Shipped", None]


def test_record_name_works_for_every_kind_of_message(topic: Subject) -> None:
    async def consume() -> list[str | None]:
        async with topic.cluster.async_consumer(topic.topic, start="earliest", stop_at_end=True) as consumer:
            return [message.record_name() async for message in consumer]

    topic.send_avro(record("shop.Placed", id="long"), {"id": 7})

    assert asyncio.run(consume()) == ["shop.Placed"]
    assert pickle.loads(pickle.dumps(topic.messages()[0])).record_name() == "shop.Placed"
    with topic.cluster.queue(topic.topic, group_id=topic.topic, start="earliest") as queue:
        job = next(iter(queue))
        assert job.record_name() == "shop.Placed"


def test_record_name_of_an_avro_union_is_that_of_the_branch(topic: Subject) -> None:
    union = [record("shop.Placed", id="long"), record("shop.Paid", id="long"), "string"]
    topic.send_avro(union, ("shop.Paid", {"id": 7}), ("shop.Placed", {"id": 7}), "text")
    topic.send(topic.register(union), b"\x06")

    *valid, invalid = topic.messages()
    assert [message.record_name() for message in valid] == ["shop.Paid", "shop.Placed", None]
    with pytest.raises(ValueError, match=r"the value at offset 3 .* its union has no branch"):
        invalid.record_name()


def test_record_name_of_a_json_union_is_that_of_the_matching_branch(topic: Subject) -> None:
    placed = {"title": "Placed", "type": "object", "required": ["item"]}
    topic.register(placed, "JSON", subject=f"{topic.topic}-placed")
    union = {"title": "Event", "anyOf": [{"$ref": "placed.json"}, {"title": "Paid", "required": ["cents"]}]}
    reference = {"name": "placed.json", "subject": f"{topic.topic}-placed", "version": 1}
    values = [{"cents": 250}, {"item": "tea"}, {"item": "tea", "cents": 250}, {}]
    topic.send(topic.register(union, "JSON", references=[reference]), *(json.dumps(value).encode() for value in values))

    paid, placed_message, both, neither = topic.messages()
    assert (paid.record_name(), placed_message.record_name()) == ("Paid", "Placed")
    with pytest.raises(ValueError, match="matches several"):
        both.record_name()
    with pytest.raises(ValueError, match="matches none"):
        neither.record_name()


def test_record_name_of_plain_data_comes_from_the_schema_argument() -> None:
    placed = record("shop.Placed", id="long")

    assert sl.Message("t", 0, 0, value=avro(placed, {"id": 7})).record_name(schema=placed) == "shop.Placed"
    assert sl.Message("t", 0, 0, key=TEA).record_name("key", schema=ORDER) == "shop.Order"
    with pytest.raises(sl.errors.InvalidRequestError, match="schema registry"):
        sl.Message("t", 0, 0, value=TEA).record_name()


def test_writers_use_the_chosen_protobuf_message(topic: Subject) -> None:
    refund = sl.ProtobufSchema(PROTO, "shop.Order.Refund")
    topic.producer.send(topic.topic, {"item": "tea"}, {"reason": "cold"}, schema=ORDER, key_schema=refund)
    topic.producer.send_table(topic.topic, [{"reason": "late"}], schema=refund)

    order, late = topic.messages()
    assert (order.record_name(), order.record_name("key")) == ("shop.Order", "shop.Order.Refund")
    assert (late.record_name(), late.decode()) == ("shop.Order.Refund", {"reason": "late"})


def test_readers_use_the_chosen_protobuf_message(topic: Subject) -> None:
    topic.producer.send(topic.topic, TEA, key=TEA).result()
    source = topic.cluster.topic(topic.topic)

    scan = pickle.loads(pickle.dumps(source.scan(schema=ORDER, key_schema=ORDER)))
    assert scan.to_pyarrow().select(["key", "item"]).to_pylist() == [
        {"key": {"item": "tea", "customer": None}, "item": "tea"}
    ]
    assert topic.cluster.sql(f"SELECT item FROM {topic.topic}", schema=ORDER).fetchall() == [("tea",)]
    with source.stream(start="earliest", schema=ORDER) as stream:
        assert next(iter(stream))["item"].to_pylist() == ["tea"]


def test_pipelines_read_and_write_the_chosen_protobuf_message(topic: Subject) -> None:
    topic.producer.send(topic.topic, TEA).result()
    output = f"{topic.topic}-refunds"

    pipeline = topic.cluster.pipeline(
        topic.topic,
        "SELECT item AS reason FROM orders",
        inputs={"orders": sl.rows(topic.topic, schema=ORDER)},
        output=output,
        output_schema=sl.ProtobufSchema(PROTO, "Order.Refund"),
    )
    pipeline.run(until="latest")

    (refund,) = topic.cluster.consumer(output, start="earliest", stop_at_end=True)
    assert (refund.record_name(), refund.decode()) == ("shop.Order.Refund", {"reason": "tea"})


def test_an_unknown_message_is_reported_with_the_declared_ones() -> None:
    with pytest.raises(ValueError, match=r'no message "Odrer": it declares shop\.Customer, shop\.Order, shop\.Order\.'):
        sl.Message("t", 0, 0, value=TEA).decode(schema=sl.ProtobufSchema(PROTO, "Odrer"))


def test_an_ambiguous_default_message_raises(topic: Subject) -> None:
    with pytest.raises(ValueError, match=AMBIGUOUS):
        topic.producer.send(topic.topic, {"name": "tea"}, value_format="plain-protobuf", schema=PROTO)
    topic.producer.send(topic.topic, TEA).result()
    with pytest.raises(ValueError, match=AMBIGUOUS):
        topic.cluster.topic(topic.topic).to_polars(schema=PROTO)
    with pytest.raises(ValueError, match=AMBIGUOUS):
        topic.messages()[0].decode(schema=PROTO + "\n")


def test_an_ambiguous_message_of_the_latest_schema_raises(topic: Subject) -> None:
    key_order = {"key": {"item": "tea"}, "key_schema": ORDER}
    topic.producer.send(topic.topic, {"item": "tea"}, schema=ORDER, **key_order).result()
    with pytest.raises(ValueError, match=AMBIGUOUS + " schema="):
        topic.producer.send(topic.topic, {"name": "Ada"}, value_format="protobuf").result()
    with pytest.raises(ValueError, match=AMBIGUOUS + " key_schema="):
        topic.producer.send_table(topic.topic, [{"name": "Ada", "age": 36}], key=["name"], key_format="protobuf")


def test_source_with_its_own_imports_is_rejected_with_a_remedy(topic: Subject) -> None:
    source = 'syntax = "proto3"; import "money.proto"; message Paid { Money amount = 1; }'
    with pytest.raises(ValueError, match=r'import "money\.proto" .*: use a generated class'):
        topic.producer.send(topic.topic, {}, schema=sl.ProtobufSchema(source, message="Paid"))


@pytest.mark.parametrize("as_text", [False, True])
def test_a_union_of_event_types_is_recognized_as_json_schema(topic: Subject, as_text: bool) -> None:
    branches = [{"type": "object", "properties": {"type": {"const": name}}} for name in ("placed", "paid")]
    union = {"oneOf": branches}
    topic.producer.send(topic.topic, {"type": "paid"}, schema=json.dumps(union) if as_text else union).result()
    assert topic.messages()[0].decode() == {"type": "paid"}


@pytest.mark.parametrize(
    "others",
    [
        "message Part { Leaf leaf = 1; } message Leaf {}",
        "message Part { map<string, Leaf> leaves = 1; } message Leaf {}",
        "message Part { Kinds.Kind kind = 1; } message Kinds { enum Kind { NONE = 0; } }",
    ],
)
def test_a_first_message_that_contains_all_others_is_not_ambiguous(others: str) -> None:
    source = f'syntax = "proto3"; message Root {{ string item = 1; Part part = 2; }} {others}'

    assert sl.Message("t", 0, 0, value=TEA).decode(schema=source) == {"item": "tea", "part": None}


def test_the_command_line_fails_unless_the_message_is_named(topic: Subject, tmp_path: Path) -> None:
    topic.producer.send(topic.topic, TEA).result()
    (tmp_path / "shop.proto").write_text(PROTO)
    command = [
        strandline_binary(),
        "scan",
        topic.topic,
        "-b",
        topic.cluster.bootstrap_servers,
        "--schema",
        "shop.proto",
    ]

    default = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    named = subprocess.run([*command, "--message", "Order"], cwd=tmp_path, capture_output=True, text=True, check=True)

    assert default.returncode == 1
    assert "shop.Order: choose one with --message NAME" in default.stderr
    assert "item" in named.stdout


@pytest.mark.parametrize("form", FORMATS)
def test_a_second_event_type_gets_advice_on_the_subject_name_strategy(topic: Subject, form: Any) -> None:
    topic.producer.send(topic.topic, Shipped("7"), value_format=form, schema=Shipped)

    with pytest.raises(sl.KafkaError, match=r"Cancelled and Shipped .* set value\.subject\.name\.strategy") as raised:
        topic.producer.send(topic.topic, Cancelled(7), value_format=form, schema=Cancelled)
    assert str(raised.value).count("subject.name.strategy") == 1


def test_an_incompatible_version_of_the_same_type_gets_no_such_advice(topic: Subject) -> None:
    topic.register(record("Placed", id="long"))

    response = topic.post(record("Placed", id="string"))

    assert response["error_code"] == 40901
    assert "strategy" not in response["message"]
