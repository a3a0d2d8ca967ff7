"""Any value allowed by its schema is read with the right type, regardless of the topic's first records."""

from __future__ import annotations

import datetime as dt
import enum
import json
import math
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pytest

import strandline as sl
from support.schemas import Subject, avro, logical, record
from support.sending import try_send_table

NOON = dt.datetime(2025, 1, 1, 12)
both_formats = pytest.mark.parametrize("form", ["avro", "protobuf"])


def send(topic: Subject, form: str, *tables: Any) -> None:
    for table in tables:
        assert topic.producer.send_table(topic.topic, table, value_format=form).failed == []


def follow(topic: Subject, **options: Any) -> sl.Stream:
    return topic.cluster.topic(topic.topic).stream(value_format="schema", max_wait=0, **options)


@pytest.mark.parametrize(
    ("form", "first", "later"),
    [
        ("avro", None, 2.5),
        ("avro", None, {"a": "b"}),
        ("avro", [], ["a"]),
        ("avro", {"a": None}, {"a": NOON}),
        ("json-schema", Decimal("1.5"), Decimal("1.25")),
        ("json-schema", {"a": 1}, {"a": 1.5}),
        ("json-schema", NOON, pd.Timestamp(NOON).replace(nanosecond=1)),
    ],
    ids=str,
)
def test_a_stream_widens_a_column(topic: Subject, form: str, first: object, later: object) -> None:
    send(topic, form, [{"id": 0, "x": first}])
    with follow(topic, columns={"own": "x"}) as stream:
        for cell in (first, later, first):
            send(topic, form, [{"id": 0, "x": cell}])
            batch = next(stream)
            assert (batch["own"].to_pylist(), batch.schema) == ([cell], stream.schema)


@pytest.mark.parametrize(
    ("first", "later", "cell"),
    [
        ("int", "long", 2**40),
        ("float", "double", 0.1),
        ("long", "double", 0.5),
        (logical("long", "local-timestamp-millis"), logical("long", "local-timestamp-micros"), NOON),
    ],
    ids=str,
)
def test_a_stream_follows_a_promotion_in_keys_and_values(topic: Subject, first: Any, later: Any, cell: object) -> None:
    for part in ("key", "value"):
        topic.register(record("R", x=first), subject=f"{topic.topic}-{part}")
    with follow(topic, errors="null", key_format="schema", columns=["key", "x"]) as stream:
        schema = record("R", x=later)
        data = b"\0" + topic.register(schema).to_bytes(4, "big") + avro(schema, {"x": cell})
        topic.producer.send(topic.topic, data, key=data)
        assert next(stream).to_pylist() == [{"key": {"x": cell}, "x": cell}]


def test_stream_raises_instead_of_converting_numbers_to_strings(topic: Subject) -> None:
    number = topic.register({"type": "object", "properties": {"id": {"type": "integer"}}}, "JSON")
    topic.send(number, b'{"x": 1}')
    with follow(topic) as stream:
        topic.send(number, b'{"x": "n/a"}')
        with pytest.raises(sl.errors.InvalidRecordError, match="n/a"):
            next(stream)


@pytest.mark.filterwarnings("ignore:the text 5 .* was written as a string")
def test_a_stream_reads_later_dicts_as_a_scan_does(topic: Subject) -> None:
    send(topic, "json-schema", [{"x": {"size": None}}])
    with follow(topic, columns=["x"]) as stream:
        for cell in ({"size": 42}, {"size": 43, "tags": ["red"]}, {"size": "XL"}, {"size": "5"}, [1]):
            send(topic, "json-schema", [{"x": cell}])
            assert next(stream).to_pylist() == topic.rows()[-1:]


def test_field_is_read_across_avro_json_schema_and_protobuf(topic: Subject) -> None:
    topic.ask("PUT", f"/config/{topic.name}", compatibility="NONE")
    for index, form in enumerate(["avro", "json-schema", "protobuf"]):
        send(topic, form, [{"x": index}])
    assert topic.rows() == [{"x": index} for index in range(3)]


def test_decimals_exceeding_annotated_scale_multiply_exactly(topic: Subject) -> None:
    send(topic, "json-schema", [{"x": Decimal("199.9")}], [{"x": Decimal("0.25")}])
    assert topic.scan().to_duckdb().sum("x * x").fetchall() == [(Decimal("39960.0725"),)]
    assert topic.scan().to_duckdb().min("least(x, 0.12345)").fetchall() == [(Decimal("0.12345"),)]


@both_formats
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_nan_among_values_converted_to_strings_is_null(topic: Subject, form: str) -> None:
    send(topic, form, [{"x": cell} for cell in ("a", 0.5, math.nan)])
    assert topic.rows() == [{"x": cell} for cell in ("a", "0.5", None)]


def test_string_is_read_consistently_if_later_version_has_smaller_id(topic: Subject) -> None:
    first, later = (
        {"title": topic.topic, "properties": {"x": {"type": kind}}} for kind in ("string", ["integer", "string"])
    )
    topic.register(later, "JSON", subject=f"staging-{topic.topic}")
    for schema in (first, later):
        topic.send(topic.register(schema, "JSON"), b'{"x": "10115"}')
    assert topic.rows() == [{"x": '"10115"'}] * 2


def test_stream_reads_numbers_in_a_previously_null_property(topic: Subject) -> None:
    send(topic, "json-schema", [{"x": None}])
    with follow(topic) as stream:
        send(topic, "json-schema", [{"x": 2.5}])
        assert next(stream)["x"].to_pylist() == [2.5]


@pytest.mark.parametrize(("usual", "rare"), [(None, 5), ([], [0.5]), ({"a": None}, {"a": True})], ids=str)
def test_a_rare_value_of_an_open_schema_keeps_its_type(topic: Subject, usual: object, rare: object) -> None:
    number = topic.register({"type": "object", "properties": {"id": {"type": "integer"}}}, "JSON")
    rows = [{"id": index, "x": rare if index == 1000 else usual} for index in range(4000)]
    topic.send(number, *(json.dumps(row).encode() for row in rows))
    assert topic.rows()[1000] == rows[1000]
    assert topic.scan().to_duckdb().filter("id = 1000").select("x").fetchall() == [(rare,)]


@pytest.mark.parametrize(
    ("first", "later"),
    [
        (pa.timestamp("ms", "UTC"), pa.timestamp("us", "UTC")),
        (pa.timestamp("us"), pa.timestamp("ns")),
        (pa.time32("ms"), pa.time64("us")),
        (pa.time64("us"), pa.time64("ns")),
        (pa.duration("us"), pa.duration("ns")),
    ],
    ids=str,
)
def test_time_finer_than_its_annotated_unit_stays_a_time(topic: Subject, first: Any, later: Any) -> None:
    columns = [pa.array([1], kind) for kind in (first, later)]
    send(topic, "json-schema", *(pa.table({"x": column}) for column in columns))
    assert topic.scan().to_pyarrow()["x"] == pa.chunked_array([column.cast(later) for column in columns])


@both_formats
@pytest.mark.parametrize("cell", [2, "a", True, {"a": 1}], ids=str)
def test_nan_is_null_in_an_optional_non_float_field(topic: Subject, form: str, cell: object) -> None:
    full, gap = {"x": cell}, {"x": math.nan}
    send(topic, form, [full], [full, gap], [gap], [gap, {}], pl.DataFrame([gap]))
    assert [row["x"] for row in topic.rows()] == [cell, cell, *[None] * 5]
    assert topic.latest()["version"] == 1


@both_formats
@pytest.mark.parametrize("cells", [[Decimal("1.5"), 0], [5, "a"], [{"a": 1}, {"a": "b"}], [2**63]], ids=str)
def test_values_converted_to_strings_warn(topic: Subject, form: str, cells: list[object]) -> None:
    with pytest.warns(UserWarning, match="field x is text"):
        send(topic, form, [{"x": cell} for cell in cells])


@both_formats
def test_enum_value_adds_a_field_to_a_nested_record(topic: Subject, form: str) -> None:
    class State(enum.Enum):
        PAID = "paid"

    send(topic, form, [{"x": {"a": 1}}], [{"x": {"a": 2, "state": State.PAID}}])
    assert topic.rows()[1] == {"x": {"a": 2, "state": "paid"}}


@pytest.mark.parametrize("beside", [{}, {"type": "integer"}], ids=str)
def test_declared_string_stays_a_string_under_a_wider_schema(new: Callable[[], Subject], beside: object) -> None:
    def schema(kind: object) -> object:
        inner = {"type": "object", "properties": {"zip": {"type": kind}, "other": beside}}
        return {"type": "object", "properties": {"to": inner}}

    topic, value = new(), {"to": {"zip": "10115", "other": 5}}
    topic.send(topic.register(schema("string"), "JSON"), json.dumps(value).encode())
    topic.register(schema(["string", "integer"]), "JSON")
    with pytest.warns(UserWarning, match="as (a )?string"):
        send(topic, "json-schema", topic.scan(columns=["value"]))
    assert [json.loads(message.value[5:]) for message in topic.messages()] == [value] * 2


def test_stream_with_errors_null_keeps_column_type_on_a_mismatch(topic: Subject) -> None:
    number = topic.register({"type": "object", "properties": {"id": {"type": "integer"}}}, "JSON")
    topic.send(number, b'{"x": 1}')
    with follow(topic, errors="null") as stream:
        topic.send(number, b'{"x": 0.5}')
        assert next(stream)["x"] == pa.nulls(1, pa.int64())


@pytest.mark.parametrize("form", ["avro", "json-schema"])
def test_decimals_from_dicts_compute_exactly_in_duckdb_and_pyarrow(topic: Subject, form: str) -> None:
    send(topic, form, [{"a": Decimal("0.2149"), "b": Decimal("0.30")}])
    assert topic.scan().to_duckdb().select("least(a, b)").fetchall() == [(Decimal("0.2149"),)]
    table = topic.scan().to_pyarrow()
    assert pc.multiply(table["a"], table["b"]).to_pylist() == [Decimal("0.06447")]


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_none_dict_key_and_arrow_scalar_can_be_sent(topic: Subject, form: str) -> None:
    send(topic, form, [{"counts": {"E1": 1, None: 2}, "sum": pa.scalar(3)}])
    (row,) = topic.rows()
    counts = dict(row["counts"]) if form == "json-schema" else json.loads(row["counts"])
    assert (counts, row["sum"]) == ({"E1": 1, "null": 2}, 3)


def test_aware_datetime_among_naive_datetimes_is_converted_to_utc(topic: Subject) -> None:
    zoned = NOON.replace(hour=13, tzinfo=dt.timezone(dt.timedelta(hours=1)))
    send(topic, "avro", [{"x": NOON}], [{"x": NOON}, {"x": zoned}])
    assert topic.rows() == [{"x": NOON}] * 3


@pytest.mark.parametrize("compatibility", ["FORWARD", "FULL_TRANSITIVE"])
def test_forward_compatible_subject_accepts_later_dicts(topic: Subject, compatibility: str) -> None:
    topic.ask("PUT", f"/config/{topic.name}", compatibility=compatibility)
    rows = [{"x": cell} for cell in ({"a": None}, {"a": 1}, {"a": 1.5, "b": []}, [1])]
    send(topic, "json-schema", *([row] for row in rows))
    assert [json.loads(message.value[5:]) for message in topic.messages()] == rows


def test_fully_compatible_subject_validates_each_dataframe_row(topic: Subject) -> None:
    topic.ask("PUT", f"/config/{topic.name}", compatibility="FULL")
    send(topic, "json-schema", pd.DataFrame({"x": [[1]]}))
    sent = try_send_table(topic.producer, topic.topic, pd.DataFrame({"x": [[2.0], [2.5]]}), value_format="json-schema")
    assert ([row for row, _ in sent.failed], topic.rows()) == ([1], [{"x": [1]}, {"x": [2]}])
