"""Model validation, format selection, and the schema declarations that inference errors suggest."""

import asyncio
import dataclasses
import datetime as dt
import enum
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Literal

import pyarrow as pa
import pytest

import strandline as sl
from strandline._sending import frames
from support.schemas import Subject, record
from support.sending import try_send_table

FORMATS: list[Any] = ["json", "json-schema", "avro", "protobuf"]
New = Callable[[], Subject]


class Size(enum.Enum):
    SMALL = "small"
    LARGE = "very large"


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass
class Cup:
    size: Size


@dataclasses.dataclass
class Drink:
    name: str
    cup: Cup
    spare: Cup | None
    state: Literal["new", "paid"] | None
    shots: list[Literal[1, 2]]
    stock: dict[Size, Literal["low"]]
    access: Access


@dataclasses.dataclass
class Item:
    item: str


@pytest.mark.parametrize("form", FORMATS)
def test_enums_and_literals_reject_other_values(topic: Subject, form: Any) -> None:
    drink = {"name": "any", "cup": {"size": Size.LARGE}, "shots": [1, 2.0], "stock": {"small": "low"}, "access": 3}
    wrong = {
        'cup.size is "huge": it must be one of "small", "very large"': {"cup": {"size": "huge"}},
        'spare.size is "huge": it must be one of "small", "very large"': {"spare": {"size": "huge"}},
        'state is "lost": it must be .*one of "new", "paid"': {"state": "lost"},
        r"shots\[1\] is 3: it must be one of 1, 2": {"shots": [1, 3]},
        'has a key that is "huge"': {"stock": {"huge": "low"}},
        'is "high": it must be one of "low"': {"stock": {"small": "high"}},
    }
    rows = [drink, drink | {"state": "paid"}, *(drink | change for change in wrong.values())]
    sent = try_send_table(topic.producer, topic.topic, rows, schema=Drink, value_format=form)
    for problem, (_, error) in zip(wrong, sent.failed, strict=True):
        assert re.search(problem, str(error))
    written = [(row["cup"], row["state"], row["shots"]) for row in topic.rows("auto", schema=Drink)]
    assert written == [({"size": "very large"}, state, [1, 2]) for state in (None, "paid")]


@pytest.mark.parametrize("form", FORMATS[:3])
def test_a_literal_restricts_only_its_own_branch_of_a_union(topic: Subject, form: Any) -> None:
    hints: list[Any] = [("limit", Literal["none"] | int | None), ("note", Literal["none"] | str)]
    rows = [{"limit": limit, "note": "any"} for limit in ("none", 7, None, "some")]
    schema = dataclasses.make_dataclass("Limit", hints)
    sent = try_send_table(topic.producer, topic.topic, rows, schema=schema, value_format=form)
    assert (sent.rows, [row for row, _ in sent.failed]) == (3, [3])


@pytest.mark.parametrize("form", FORMATS)
def test_model_without_value_format_uses_the_topics_format(topic: Subject, form: Any) -> None:
    with topic.cluster.producer() as first:
        first.send(topic.topic, {"item": "tea"}, schema=Item, value_format=form)
    topic.producer.send(topic.topic, {"item": "tea"}, schema=Item)
    topic.producer.send_table(topic.topic, pa.table({"item": ["tea"]}), schema=Item)
    topic.producer.send(topic.topic, {"item": "tea"}, schema=Item, value_format="json").result()
    [own, *others, plain] = topic.scan("binary").to_pyarrow()["value"].to_pylist()
    assert (others, plain) == ([own, own], b'{"item":"tea"}')


def test_auto_format_with_a_schema_rejects_plain_text(topic: Subject) -> None:
    topic.send_json(b"plain text")
    with pytest.raises(Exception, match="offset 0"):
        topic.rows("auto", schema=Item)


def pasted(error: object, argument: str = "schema") -> Any:
    """Evaluate the schema declaration suggested at the end of an error message."""
    return eval(str(error).partition(f"Or declare the types explicitly: {argument}=")[2], {"pa": pa})


@pytest.mark.parametrize("form", FORMATS[1:])
def test_error_for_row_rejected_by_inference_suggests_a_schema(topic: Subject, form: Any) -> None:
    texts = {
        "json-schema": ({"type": "object", "properties": {"n": {"type": "integer", "maximum": 9}}}, "JSON"),
        "avro": (record("R", n="int"), "AVRO"),
        "protobuf": ('syntax = "proto3"; message R { int32 n = 1; }', "PROTOBUF"),
    }
    topic.register(*texts[form])
    topic.ask("PUT", f"/config/{topic.name}", compatibility="FULL")
    [(_, error)] = try_send_table(topic.producer, topic.topic, [{"n": 1}, {"n": 2**40}], value_format=form).failed
    assert pasted(error) == pa.schema({"n": pa.int64()})


@pytest.mark.parametrize(("cell", "error"), [(2**40, sl.errors.PipelineError), ("x", ValueError)])
def test_pipeline_error_suggests_output_schema_argument(new: New, cell: Any, error: type[Exception]) -> None:
    source, output = new(), new()
    output.register('syntax = "proto3"; message R { int32 n = 1; }', "PROTOBUF")
    source.send_json({"n": cell})
    options: dict[str, Any] = {"inputs": {"rows": source.topic}, "output": output.topic, "value_format": "protobuf"}
    with pytest.raises(error) as refusal:
        source.cluster.pipeline(output.topic, "SELECT n FROM rows", **options).run(until="latest")
    assert pasted(refusal.value, "output_schema") == pa.table({"n": [cell]}).schema


def test_suggested_protobuf_schema_accepts_decimals_and_dates(topic: Subject) -> None:
    rows = [{"price": Decimal("9.99"), "day": dt.date(2026, 1, 1)}]
    with pytest.raises(ValueError, match="which Protobuf does not support") as refusal:
        topic.producer.send_table(topic.topic, rows, value_format="protobuf")
    topic.producer.send_table(topic.topic, rows, value_format="protobuf", schema=pasted(refusal.value))
    assert topic.rows() == [{"price": "9.99", "day": dt.datetime(2026, 1, 1, tzinfo=dt.UTC)}]


@pytest.mark.parametrize("form", FORMATS[1:])
def test_hint_for_null_value_does_not_guess_its_type(topic: Subject, form: Any) -> None:
    required = pa.schema([pa.field("price", pa.float64(), nullable=False)])
    topic.producer.send_table(topic.topic, [{"price": 1.5}], value_format=form, schema=required)
    rows = [{"price": None}]
    [(_, error)] = try_send_table(topic.producer, topic.topic, rows, value_format=form).failed
    assert str(error).endswith("declare it as nullable, with the type that it has in the topic's schema")
    nullable = pa.schema({"price": pa.float64()})
    assert topic.producer.send_table(topic.topic, rows, value_format=form, schema=nullable).rows == 1


def test_casts_suggested_for_nanosecond_times_work(new: New) -> None:
    times = pa.array([1001], pa.time64("ns"))
    avro = new()
    [(_, error)] = try_send_table(avro.producer, avro.topic, pa.table({"at": times}), value_format="avro").failed
    assert str(error).endswith('round the times in column "at" to microseconds first')
    rounded = pa.table({"at": times.cast(pa.time64("us"), safe=False)})
    assert avro.producer.send_table(avro.topic, rounded, value_format="avro").rows == 1
    protobuf = new()
    with pytest.raises(ValueError, match=r'cast the times in column "at" to strings first$'):
        protobuf.producer.send_table(protobuf.topic, pa.table({"at": times}), value_format="protobuf")
    strings = pa.table({"at": times.cast(pa.string())})
    assert protobuf.producer.send_table(protobuf.topic, strings, value_format="protobuf").rows == 1


def test_sync_and_async_producers_encode_matching_dicts_without_arrow(
    topic: Subject, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with topic.cluster.async_producer() as producer:
            await producer.send_table(topic.topic, [{"item": "cake"}], value_format="avro")

    topic.register(record("Item", item="string"))
    monkeypatch.delattr(frames, "_of_rows")
    topic.producer.send_table(topic.topic, [{"item": "tea"}], value_format="avro")
    asyncio.run(main())
    assert topic.rows() == [{"item": "tea"}, {"item": "cake"}]


@pytest.mark.parametrize("has_schema", [False, True])
@pytest.mark.parametrize("container", [list, set])
def test_async_send_table_snapshots_the_list_at_call_time(topic: Subject, container: Any, has_schema: bool) -> None:
    async def main() -> None:
        async with topic.cluster.async_producer() as producer:
            rows = [{"tags": container(["a"])}]
            sending = producer.send_table(topic.topic, rows, value_format="avro")
            rows.pop()["tags"].clear()
            await sending

    if has_schema:
        topic.register(record("R", tags={"type": "array", "items": "string"}))
    asyncio.run(main())
    assert topic.rows() == [{"tags": ["a"]}]
