"""A declared schema is authoritative: it is registered once, and each value is converted losslessly or rejected."""

import asyncio
import dataclasses
import datetime as dt
import enum
import json
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pydantic
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

import strandline as sl
from support.schemas import Subject, avro, logical, record
from support.sending import try_send_table
from support.soak import sample

FORMATS: list[Any] = ["json", "json-schema", "avro", "protobuf"]
UTC = dt.UTC
NOON = dt.datetime(2026, 1, 1, 12, tzinfo=UTC)
New = Callable[[], Subject]


class Order(pydantic.BaseModel):
    item: str
    count: int = 1
    tip: float | None = None


@dataclasses.dataclass
class Line:
    item: str
    count: int = 1
    tip: float | None = None


ARROW = pa.schema([pa.field("item", pa.string(), False), ("count", pa.int64()), ("tip", pa.float64())])
AVRO = record("Order", item="string", count=("long", 1), tip=(["null", "double"], None))
PROTO = 'syntax = "proto3"; message Order { string item = 1; int64 count = 2; optional double tip = 3; }'
PROPERTIES = {
    "item": {"type": "string"},
    "count": {"type": "integer", "minimum": 0},
    "tip": {"type": ["number", "null"]},
}
JSON_SCHEMA = {"type": "object", "properties": PROPERTIES, "required": ["item"], "additionalProperties": False}
DECLARATIONS = [(schema, form) for schema in (Order, Line, ARROW) for form in FORMATS]
DECLARATIONS += [(schema, None) for schema in (json.dumps(AVRO), AVRO, PROTO, json.dumps(JSON_SCHEMA))]


def values(topic: Subject, column: str = "value") -> list[bytes]:
    topic.producer.flush()
    return list(topic.scan("binary").to_pyarrow()[column].to_pylist())


def versions(topic: Subject) -> Any:
    return topic.ask("GET", f"/subjects/{topic.name}/versions")


@pytest.mark.parametrize(("schema", "form"), DECLARATIONS)
def test_all_send_methods_write_the_same_bytes_and_schema_version(topic: Subject, schema: Any, form: Any) -> None:
    row, options = {"tip": 2, "item": "tea", "count": 3.0}, {"schema": schema, "value_format": form}
    for value in (row, Order(item="tea", count=3, tip=2), Line("tea", 3, 2)):
        topic.producer.send(topic.topic, value, **options)
    tables: list[Any] = [
        [row],
        [Line("tea", 3, 2)],
        pa.Table.from_pylist([row]),
        pl.DataFrame([row]),
        pd.DataFrame([row]),
    ]
    for table in tables:
        assert topic.producer.send_table(topic.topic, table, **options).failed == []
    assert len({encoded.replace(b"2.0", b"2") for encoded in values(topic)}) == 1
    assert topic.rows("json" if form == "json" else "schema") == [{"item": "tea", "count": 3, "tip": 2.0}] * 8
    assert versions(topic) == [1] or form == "json"


@pytest.mark.parametrize(("schema", "form"), DECLARATIONS)
def test_an_error_names_the_row_the_field_the_value_and_the_type(topic: Subject, schema: Any, form: Any) -> None:
    options = {"schema": schema, "value_format": form}
    expected = r"field count is 7\.5: it must be (null or )?(long|int64|integer)"
    with pytest.raises(ValueError, match=expected):
        topic.producer.send(topic.topic, {"item": "tea", "count": 7.5}, **options)
    with pytest.raises(ValueError, match=r"field note is \"hot\", but \w+ has no such field"):
        topic.producer.send(topic.topic, {"item": "tea", "note": "hot"}, **options)
    rows = [{"item": "tea", "count": 5}, {"item": "tea", "count": 7.5}]
    tables: list[Any] = [rows, pa.Table.from_pylist(rows)]
    for table in tables:
        sent = try_send_table(topic.producer, topic.topic, table, **options)
        [(row, error)] = sent.failed
        assert (sent.rows, row) == (1, 1)
        assert re.search(f"row 1: {expected}", str(error))


@pytest.mark.parametrize("form", FORMATS)
def test_missing_field_gets_its_default_or_is_rejected(topic: Subject, form: Any) -> None:
    topic.producer.send(topic.topic, {"item": "tea"}, schema=Order, value_format=form).result()
    assert topic.rows("json" if form == "json" else "schema") == [{"item": "tea", "count": 1, "tip": None}]
    for row, problem in [({}, "item is required: expected"), ({"item": None}, "item is null: it must be")]:
        with pytest.raises(ValueError, match=f"field {problem} string"):
            topic.producer.send(topic.topic, row, schema=Order, value_format=form)


@pytest.mark.parametrize("form", FORMATS)
def test_model_default_missing_from_the_schema_is_still_applied(topic: Subject, form: Any) -> None:
    class Parcel(pydantic.BaseModel):
        item: str
        sent: dt.datetime | None = NOON

    topic.producer.send(topic.topic, {"item": "tea"}, schema=Parcel, value_format=form).result()
    assert topic.rows("auto", parse_dates=True) == [{"item": "tea", "sent": NOON}]


MICROS, CENTS = logical("long", "timestamp-micros"), logical("bytes", "decimal", precision=6, scale=2)
ID = UUID(int=7)


@pytest.mark.parametrize(
    ("kind", "given", "written"),
    [
        ("double", 2, 2.0),
        ("double", Decimal("9.99"), 9.99),
        ("float", 0.5, 0.5),
        ("int", np.int8(3), 3),
        ("long", Decimal("3.00"), 3),
        ("string", ID, str(ID)),
        ("bytes", "é", "é".encode()),
        (CENTS, 2.5, Decimal("2.50")),
        (MICROS, "2026-01-01 13:00+01:00", NOON),
        (MICROS, NOON.replace(tzinfo=None), NOON),
        (MICROS, pd.Timestamp(NOON).tz_convert("Asia/Tokyo"), NOON),
        (MICROS, np.datetime64("2026-01-01T12:00", "ns"), NOON),
        (MICROS, 1_767_268_800_000_000, NOON),
        (logical("int", "date"), dt.datetime(1969, 1, 1), dt.date(1969, 1, 1)),
        (logical("long", "time-micros"), "12:30:00.5", dt.time(12, 30, 0, 500_000)),
        (["null", "long"], float("nan"), None),
        (["null", "long"], pd.NA, None),
        (["double", "long"], 2, ("long", 2)),
        ({"type": "array", "items": "float"}, np.array([0.5], "f4"), [0.5]),
        ({"type": "map", "values": "long"}, {7: 1}, {"7": 1}),
        ({"type": "map", "values": "long"}, [("a", 1)], {"a": 1}),
    ],
)
def test_lossless_conversions_are_applied(topic: Subject, kind: Any, given: Any, written: Any) -> None:
    schema = record("R", a=kind)
    topic.producer.send(topic.topic, {"a": given}, schema=schema)
    assert values(topic)[0][5:] == avro(schema, {"a": written})


@pytest.mark.parametrize(
    ("kind", "given"),
    [
        ("double", 2**53 + 1),
        ("double", Decimal("0.12345678901234567891")),
        ("double", "2"),
        ("float", 1e39),
        ("float", 2**24 + 1),
        ("int", 2**31),
        ("long", 2**200),
        ("long", True),
        ("long", float("nan")),
        ("boolean", 1),
        ("string", 5),
        ("string", b"a"),
        ("string", "\ud83d"),
        ("string", object()),
        (CENTS, Decimal("2.505")),
        (CENTS, 10_000),
        (MICROS, pd.Timestamp(1)),
        (logical("long", "timestamp-millis"), NOON.replace(microsecond=1)),
        (logical("int", "date"), NOON),
        ({"type": "enum", "name": "E", "symbols": ["A"]}, "B"),
        ({"type": "fixed", "name": "F", "size": 2}, b"a"),
        ({"type": "array", "items": "long"}, {"a": 1}),
    ],
)
def test_lossy_conversions_are_rejected(topic: Subject, kind: Any, given: Any) -> None:
    with pytest.raises(ValueError, match=r"field a is .*: it must be "):
        topic.producer.send(topic.topic, {"a": given}, schema=record("R", a=kind))


def test_epoch_millis_in_micros_field_are_rejected(topic: Subject) -> None:
    schema = record("R", at=MICROS)
    topic.register(schema)
    rows = [{"at": 1_767_268_800_000}, {"at": 1_767_268_800_000_000}]
    tables: list[Any] = [rows, pa.Table.from_pylist(rows)]
    declarations: list[dict[str, Any]] = [{"value_format": "avro"}, {"schema": schema}]

    async def send_later(table: Any, options: dict[str, Any]) -> None:
        async with topic.cluster.async_producer() as producer:
            await producer.send_table(topic.topic, table, **options)

    problem = ": field at is read as microseconds since 1970, but its numbers look like milliseconds"
    for options in declarations:
        for table in tables:
            with pytest.raises(sl.errors.InvalidRequestError, match=problem):
                topic.producer.send_table(topic.topic, table, **options)
            with pytest.raises(sl.errors.InvalidRequestError, match=problem):
                asyncio.run(send_later(table, options))
        with pytest.raises(ValueError, match=problem):
            topic.producer.send(topic.topic, rows[0], **options).result()
        topic.producer.send(topic.topic, rows[1], **options).result()
    assert [value[5:] for value in values(topic)] == [avro(schema, rows[1])] * 10


class Size(enum.Enum):
    SMALL = "small"


class Everything(pydantic.BaseModel):
    id: UUID
    at: dt.datetime
    day: dt.date
    time: dt.time
    price: Annotated[Decimal, pydantic.Field(max_digits=6, decimal_places=2)]
    raw: bytes
    size: Size = Size.SMALL
    state: Literal["new", "paid"] | None = "new"
    first: Order
    lines: list[Order] = pydantic.Field(default_factory=list)
    counts: dict[str, int]


@pytest.mark.parametrize("form", FORMATS[:3])
def test_a_model_is_read_back_with_its_types(topic: Subject, form: Any) -> None:
    plain = {"at": NOON, "day": NOON.date(), "time": NOON.time(), "price": Decimal("2.50"), "raw": b"\xff"}
    tea = {"item": "tea", "count": 1, "tip": None}
    model = Everything.model_validate({**plain, "id": ID, "first": tea, "lines": [tea], "counts": {"a": 1}})
    topic.producer.send(topic.topic, model, schema=Everything, value_format=form).result()
    nested = {"first": tea, "lines": [tea], "counts": [("a", 1)]}
    expected = [{**plain, **nested, "id": str(ID), "size": "small", "state": "new"}]
    assert topic.rows("json" if form == "json" else "schema", schema=Everything) == expected
    assert form == "json" or topic.rows() == expected


@dataclasses.dataclass
class Placed:
    id: int


@dataclasses.dataclass
class Cancelled:
    id: int


@dataclasses.dataclass
class Event:
    what: Placed | Cancelled


def test_object_class_selects_the_union_branch(topic: Subject) -> None:
    options: dict[str, Any] = {"schema": Event, "value_format": "avro"}
    topic.producer.send_table(topic.topic, [Event(Cancelled(1)), {"what": {"Cancelled": {"id": 1}}}], **options)
    topic.producer.send_table(topic.topic, topic.scan(columns=["what"]), **options)
    assert topic.rows() == [{"what": {"Placed": None, "Cancelled": {"id": 1}}}] * 4


def test_circular_value_is_rejected(topic: Subject) -> None:
    node: dict[str, Any] = {}
    node["next"] = node
    with pytest.raises(ValueError, match="contains itself"):
        topic.producer.send(topic.topic, node, schema=record("Node", next=["null", "Node"]))


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"schema": 5}, "schema is int: it must be an Arrow schema"),
        ({"schema": "{"}, "not valid Avro"),
        ({"schema": AVRO, "value_format": "protobuf"}, "the schema is in Avro"),
        ({"schema": AVRO, "value_format": "json"}, "the schema is in Avro"),
        ({"schema": Order, "value_format": "xml"}, 'value_format is "xml"'),
        (
            {"schema": Everything, "value_format": "protobuf"},
            "field day has the type date32, which Protobuf does not support",
        ),
        ({"schema": dataclasses.make_dataclass("D", [("a", dict)])}, "field a is <class 'dict'>"),
    ],
)
def test_invalid_schema_declaration_raises_a_specific_error(
    topic: Subject, options: dict[str, Any], problem: str
) -> None:
    with pytest.raises((TypeError, ValueError), match=problem):
        topic.producer.send(topic.topic, {"item": "tea"}, **options)
    assert "error_code" in versions(topic)


def test_key_schema_is_registered_under_its_own_subject(topic: Subject) -> None:
    options: dict[str, Any] = {"key_schema": {"item": pa.string()}, "key_format": "avro", "schema": AVRO}
    topic.producer.send(topic.topic, {"item": "tea"}, {"item": "tea"}, **options)
    topic.producer.send(topic.topic, None, {"item": "tea"}, key_format="avro", schema=AVRO)
    tables: list[Any] = [[{"item": "tea"}], pa.table({"item": ["tea"]})]
    for table in tables:
        topic.producer.send_table(topic.topic, table, key="item", **options)
        topic.producer.send_table(topic.topic, table, key=["item"], key_format="avro", schema=AVRO)
    assert len(set(values(topic, "key"))) == 1
    rows = topic.scan(key_format="schema").to_pyarrow().select(["key", "item"]).to_pylist()
    assert rows == [{"key": {"item": "tea"}, "item": item} for item in ("tea", None, "tea", "tea", "tea", "tea")]
    assert topic.ask("GET", f"/subjects/{topic.topic}-key/versions") == [1]


@pytest.mark.parametrize("convert", [list, pa.Table.from_pylist])
def test_key_and_timestamp_columns_in_the_schema_stay_in_the_value(topic: Subject, convert: Any) -> None:
    now = dt.datetime.now(UTC).replace(microsecond=1)
    rows = convert([{"id": 7, "at": now, "gone": gone, "p": 0} for gone in (False, True)])
    schema = pa.schema({"id": pa.int32(), "at": pa.timestamp("us", "UTC")})
    uses: dict[str, Any] = {
        "key": "id",
        "key_format": "text",
        "timestamp": "at",
        "tombstones": "gone",
        "partition": "p",
    }
    assert topic.producer.send_table(topic.topic, rows, schema=schema, value_format="avro", **uses).rows == 2
    assert topic.rows() == [{"id": 7, "at": now}, {"id": None, "at": None}]
    assert values(topic, "key") == [b"7"] * 2


def test_send_uses_the_latest_schema_of_its_topic(topic: Subject) -> None:
    with pytest.raises(ValueError, match="no Avro schema") as refusal:
        topic.producer.send(topic.topic, {"item": "tea"}, value_format="avro")
    pasted = eval(f"dict({str(refusal.value).partition(': pass ')[2]})", {"pa": pa})
    topic.producer.send(topic.topic, {"item": "tea"}, value_format="avro", **pasted)
    topic.producer.send(topic.topic, {"item": "cake"}, value_format="avro")
    topic.register(record(topic.topic, item=["null", "string"], tip=(["null", "double"], None)))
    topic.producer.send(topic.topic, {"item": "soup", "tip": 1}, value_format="avro").result()
    assert [(row["item"], row["tip"]) for row in topic.rows()] == [("tea", None), ("cake", None), ("soup", 1.0)]


def test_inference_error_suggests_a_working_schema(new: New) -> None:
    row = {"a": 1, "at": NOON, "b": {"c": [1.5], "d": True}, "e": Decimal("1.5"), "f": b"x", "g": "text"}
    known, other = new(), new()
    known.register(record("R", a="string"))
    with pytest.raises(sl.errors.SchemaRegistryError, match='column "g" cannot be inferred from nulls'):
        known.producer.send_table(known.topic, [row | {"g": None}], value_format="avro")
    with pytest.raises(sl.errors.SchemaRegistryError) as refusal:
        known.producer.send_table(known.topic, [row], value_format="avro")
    pasted = eval(f"dict({re.findall(r'(schema=pa.*}[)])', str(refusal.value))[0]})", {"pa": pa})
    other.producer.send_table(other.topic, [row], value_format="avro", **pasted)
    assert other.rows() == [row]


def test_schema_is_looked_up_when_auto_register_is_disabled(topic: Subject) -> None:
    registry = {"url": topic.cluster.schema_registry_url, "auto.register.schemas": "false"}
    with sl.connect(topic.cluster.bootstrap_servers, schema_registry=registry) as client, client.producer() as producer:
        with pytest.raises(sl.errors.SchemaRegistryError, match="not found"):
            producer.send(topic.topic, {"item": "tea"}, schema=AVRO)
        number = topic.register(AVRO)
        producer.send(topic.topic, {"item": "tea"}, schema=AVRO)
    assert values(topic)[0][1:5] == number.to_bytes(4, "big")


def test_generated_protobuf_class_matches_confluent_serializer(topic: Subject) -> None:
    pool = descriptor_pool.DescriptorPool()
    money = descriptor_pb2.FileDescriptorProto(name="money.proto", package="shop", syntax="proto3")
    money.message_type.add(name="Money").field.add(name="cents", number=1, type=3, label=1)
    file = descriptor_pb2.FileDescriptorProto(name="sale.proto", syntax="proto3", dependency=["money.proto"])
    file.message_type.add(name="First")
    sale = file.message_type.add(name="Outer").nested_type.add(name="Sale")
    sale.field.add(name="price", number=1, type=11, label=1, type_name=".shop.Money")
    pool.Add(money)
    pool.Add(file)
    Sale = message_factory.GetMessageClass(pool.FindMessageTypeByName("Outer.Sale"))  # noqa: N806
    message = Sale(price={"cents": 5})
    for value in (message, {"price": {"cents": 5}}, {"price": message.price}):
        topic.producer.send(topic.topic, value, schema=Sale)
    topic.producer.send_table(topic.topic, [message], schema=Sale)
    context = SerializationContext(topic.topic, MessageField.VALUE)
    registry = SchemaRegistryClient({"url": topic.cluster.schema_registry_url})
    assert values(topic) == [ProtobufSerializer(Sale, registry)(message, context)] * 4
    assert ProtobufDeserializer(Sale)(values(topic)[0], context) == message
    assert (versions(topic), topic.rows()) == ([1], [{"price": {"cents": 5}}] * 4)


def test_json_schema_constraints_are_validated(topic: Subject) -> None:
    with pytest.raises(ValueError, match=r'count: -1 does not satisfy "minimum"'):
        topic.producer.send(topic.topic, {"item": "tea", "count": -1}, schema=JSON_SCHEMA, value_format="json")


def test_async_producer_accepts_schema_and_value_format(topic: Subject) -> None:
    async def main() -> None:
        async with topic.cluster.async_producer() as producer:
            await producer.send_table(topic.topic, [Line("tea")], schema=Line, value_format="protobuf")
            await producer.send(topic.topic, Line("tea"), schema=Line, value_format="protobuf")

    asyncio.run(main())
    assert topic.rows() == [{"item": "tea", "count": 1, "tip": None}] * 2


@dataclasses.dataclass
class Sale:
    amount: float | None


@dataclasses.dataclass
class Total:
    total: float | None


@pytest.mark.parametrize("form", sample(FORMATS[1:], in_ci=["avro"]))
def test_each_output_of_a_pipeline_keeps_its_declared_schema(new: New, form: Any) -> None:
    source, sums, counts = new(), new(), new()
    queries = {
        sums.topic: "SELECT amount AS total FROM sales",
        counts.topic: "SELECT (amount IS NOT NULL)::int AS n FROM sales",
    }
    schemas = {sums.topic: Total, counts.topic: {"n": pa.int32()}}
    inputs = {"sales": sl.rows(source.topic)}
    pipeline = source.cluster.pipeline(sums.topic, queries, inputs=inputs, value_format=form, output_schema=schemas)
    for amount in (None, 5, 7.5):
        source.send_json({"amount": amount})
        pipeline.run(until="latest")
    assert (sums.rows(), versions(sums)) == ([{"total": total} for total in (None, 5.0, 7.5)], [1])
    assert (counts.rows(), versions(counts)) == ([{"n": count} for count in (0, 1, 1)], [1])


def test_apply_converts_to_and_validates_the_declared_schema() -> None:
    def applied(query: str, schema: Any = None) -> Any:
        pipeline = sl.Pipeline(None, "p", query, inputs="sales", output="out", output_schema=schema)
        return pipeline.apply({"sales": pa.table({"amount": [5, 7]})}, frame="pyarrow", check=False)

    total = "SELECT sum(amount) AS total FROM sales"
    assert applied(total).schema == pa.schema({"total": pa.int64()})
    assert applied(total, Total).schema == pa.schema({"total": pa.float64()})
    mixed = applied("SELECT sum(amount::decimal(9,0)) AS money, [sum(amount)] AS totals FROM sales")
    assert mixed.schema.types == [pa.decimal128(38, 0), pa.list_(pa.int64())]
    assert applied(f"SELECT sum(amount) + {2**63} AS total FROM sales")["total"].to_pylist() == [2**63 + 12]
    with pytest.raises(sl.errors.PipelineError, match=r'row 0 .* field total is "12": it must be number'):
        applied("SELECT sum(amount)::varchar AS total FROM sales", Total)
    rows = sl.Pipeline(None, "p", "FROM sales", inputs={"sales": sl.rows("sales", schema=Sale)}, output="out")
    assert rows.apply({"sales": pa.table({"amount": [5]})}, frame="pyarrow")["amount"].type == pa.float64()


def test_epoch_millis_in_micros_output_column_raise(topic: Subject) -> None:
    topic.send_json({"t": 1_767_268_800_000})
    output = f"{topic.topic}-out"
    schema = record("R", t=MICROS)
    pipeline = topic.cluster.pipeline(
        topic.topic, "SELECT t FROM rows", inputs={"rows": topic.topic}, output=output, output_schema=schema
    )
    with pytest.raises(sl.errors.PipelineError, match="look like milliseconds"):
        pipeline.run(until="latest")


def test_epoch_millis_in_micros_state_column_raise() -> None:
    inputs: dict[str, Any] = {
        "rows": "rows",
        "last": sl.state(key="id", schema={"id": pa.int64(), "t": pa.timestamp("us")}),
    }
    pipeline = sl.Pipeline(None, "p", {"last": "SELECT id, t FROM rows"}, inputs=inputs)
    with pytest.raises(sl.PipelineError, match="look like timestamps in milliseconds"):
        pipeline.apply({"rows": pa.table({"id": [1], "t": [1_767_268_800_000]})})


@pytest.mark.parametrize("form", FORMATS)
def test_object_columns_are_converted_value_by_value(topic: Subject, form: Any) -> None:
    schema = pa.schema({"n": pa.float64(), "raw": pa.binary(), "tags": pa.list_(pa.struct({"a": pa.int32()}))})
    frame = pd.DataFrame({"n": [1, Decimal("2.5"), "x"], "raw": [b"\xff", None, None], "tags": [[{"a": 1}], [{}], []]})
    [(row, error)] = try_send_table(topic.producer, topic.topic, frame, schema=schema, value_format=form).failed
    assert (row, 'field n is "x"' in str(error)) == (2, True)
    assert topic.producer.send_table(topic.topic, [], schema=schema, value_format=form, key="n").rows == 0
    expected = [{"n": 1.0, "raw": b"\xff", "tags": [{"a": 1}]}, {"n": 2.5, "raw": None, "tags": [{"a": None}]}]
    assert topic.rows("json" if form == "json" else "schema", schema=schema) == expected


@pytest.mark.parametrize(
    ("schema", "problem"), [("{", "not valid Avro"), ({"other": Total}, "has no entry for the output topic out")]
)
def test_invalid_output_schema_is_rejected_at_construction(schema: Any, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        sl.Pipeline(None, "p", lambda sales: sales, inputs="sales", output="out", output_schema=schema)
