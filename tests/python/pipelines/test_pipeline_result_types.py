"""Types inferred from a first result with missing values neither block nor silently alter later results."""

import datetime as dt
import json
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from support.pipelines import pipeline, written

MOMENT = "2026-01-01T00:00:00.123456+01:00"


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


def run_each(cluster: sl.Cluster, query: Any, cells: list[Any], **options: Any) -> None:
    for cell in cells:
        with cluster.producer() as producer:
            producer.send("in", {"n": 1, "x": cell})
        pipeline(cluster, query, inputs={"events": "in"}, window=None, **options).run(until="end")


def decoded(cluster: sl.Cluster) -> Any:
    return cluster.topic("out").to_pyarrow(value_format="schema")["y"].to_pylist()


def test_only_struct_fields_used_as_strings_become_strings(cluster: sl.Cluster) -> None:
    calls = []

    def query(events: pl.DataFrame) -> Any:
        calls.append(events)
        part = pl.col("x").struct.field
        return events.select(part("a").str.to_uppercase(), part("b").fill_null(0))

    run_each(cluster, query, [dict.fromkeys(["a", "b", *map(str, range(200))]), {"a": "eur", "b": 2}])
    assert written(cluster, column="b") == [0, 2]
    assert len(calls) < 50


def test_all_nan_column_gets_its_protobuf_field_immediately(cluster: sl.Cluster) -> None:
    def query(events: pd.DataFrame) -> Any:
        return events[["n"]].assign(y=float("nan"))

    run_each(cluster, query, [None], value_format="protobuf")
    assert decoded(cluster) == [None]


@pytest.mark.parametrize(
    ("form", "change", "cells", "expected"),
    [
        *((form, lambda column: column.round(1), [None, 2.54], 2.5) for form in ("avro", "protobuf")),
        *((form, pd.to_datetime, [None, MOMENT], pd.Timestamp(MOMENT)) for form in ("avro", "protobuf")),
        ("avro", lambda column: column.str[0], [[], ["a"]], "a"),
    ],
)
def test_all_null_computed_column_does_not_pin_the_output_type(
    cluster: sl.Cluster, form: str, change: Any, cells: list[Any], expected: object
) -> None:
    def query(events: pd.DataFrame) -> Any:
        return events[["n"]].assign(y=change(events.x))

    run_each(cluster, query, [*cells, cells[0]], value_format=form)
    assert decoded(cluster) == [None, expected, None]


@pytest.mark.parametrize(
    ("column", "later", "expected"),
    [
        ("coalesce(x, 0.3)", 12.55, [0.3, 12.55]),
        *(('coalesce(sum(x) OVER (PARTITION BY "offset"), 0)', number, [0, number]) for number in (1.5, 2**60 + 1)),
        ("coalesce(x, 0.0)", 125, [0, 125]),
        ("coalesce(x, 0.3)::DECIMAL(9, 2)", 12.55, [Decimal("0.30"), Decimal("12.55")]),
    ],
)
def test_sql_literal_does_not_pin_decimal_precision(
    cluster: sl.Cluster, column: str, later: float, expected: list[Any]
) -> None:
    run_each(cluster, f"SELECT {column} AS y FROM events", [None, later], value_format="avro")
    assert decoded(cluster) == expected


@pytest.mark.matrix
@pytest.mark.parametrize("form", ["avro", "protobuf"])
@pytest.mark.parametrize("column", ["x * 1", "x * 1.0", "sum(x)", "max(x)", "round(x, 2)", "abs(x)", "x + n - 1"])
def test_arithmetic_on_nulls_does_not_pin_the_output_type(cluster: sl.Cluster, form: str, column: str) -> None:
    run_each(cluster, f'SELECT "offset" AS o, {column} AS y FROM events GROUP BY ALL', [None, 12.25], value_format=form)
    assert decoded(cluster) == [None, 12.25]


@pytest.mark.parametrize(("column", "later", "field"), [("x", "a", b"\x0a\x01a"), ("x::INT", 5, b"\x08\x05")])
def test_string_and_cast_columns_keep_their_protobuf_field_numbers(
    cluster: sl.Cluster, column: str, later: object, field: bytes
) -> None:
    run_each(cluster, f"SELECT {column} AS x, n FROM events", [None, later], value_format="protobuf")
    values = cluster.topic("out").to_pyarrow()["value"].to_pylist()
    assert [value[6:] for value in values] == [b"\x10\x01", field + b"\x10\x01"]


@pytest.mark.parametrize(
    ("cells", "expected"), [([None], [None, "a"]), ([[]], [[], ["a"]]), ([None, 5], [None, "5", "a"])]
)
def test_placeholder_field_reads_string_from_another_producer(cluster: sl.Cluster, cells: Any, expected: Any) -> None:
    run_each(cluster, "SELECT x AS y FROM events", cells, value_format="protobuf")
    with cluster.producer() as producer:
        producer.send("out", cluster.topic("out").to_pyarrow()["value"][0].as_py() + b"\x0a\x01a")
    assert decoded(cluster) == expected


@pytest.mark.parametrize("form", ["avro", "protobuf"])
def test_indexing_a_null_list_does_not_pin_the_output_type(cluster: sl.Cluster, form: str) -> None:
    run_each(cluster, "SELECT x[1] AS y FROM events", [None, [7]], value_format=form)
    assert decoded(cluster) == [None, 7]


@pytest.mark.matrix
@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
@pytest.mark.parametrize("cells", [[{}, None, {"a": 1}], [[{}], [{"a": 1}]], [{"b": {}}, {"b": {"a": 1}}]], ids=str)
def test_an_empty_object_reaches_the_next_pipeline(cluster: sl.Cluster, form: str, cells: list[Any]) -> None:
    inputs = {"e": sl.rows("out", value_format="schema")}
    for cell in cells:
        run_each(cluster, "SELECT x FROM events", [cell], value_format=form)
        cluster.pipeline("next", "SELECT x FROM e", inputs=inputs, output="last").run(until="end")
    assert [json.loads(value)["x"] for value in cluster.topic("last").to_pyarrow()["value"].to_pylist()] == cells


@pytest.mark.parametrize("frame", [list, pd.DataFrame, pl.DataFrame])
def test_send_table_writes_protobuf_placeholders_for_untyped_columns(cluster: sl.Cluster, frame: Any) -> None:
    rows = [{"x": None, "y": {"a": None, "b": []}}, {"x": 1, "y": {"a": 0.5, "b": [True]}}]
    with cluster.producer() as producer:
        for row in rows * 2:
            producer.send_table("out", frame([row]), value_format="protobuf")
    assert cluster.topic("out").to_pyarrow(value_format="schema", columns=["value"]).to_pylist() == rows * 2


@pytest.mark.parametrize(("name", "cell"), [("y", 1), ("a b", 1), ("a b", None)])
def test_null_column_created_by_query_gets_no_protobuf_field_number(
    cluster: sl.Cluster, name: str, cell: object
) -> None:
    def query(events: pd.DataFrame) -> Any:
        return pd.DataFrame({name: None, "n": events.n})

    run_each(cluster, query, [cell], value_format="protobuf")
    assert cluster.topic("out").to_pyarrow()["value"][0].as_py()[6:] == b"\x08\x01"


def test_untyped_column_passed_to_pandas_is_logged(cluster: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    def query(events: pd.DataFrame) -> Any:
        return events[events.x != 1][["n"]]

    run_each(cluster, query, [None, 1, None])
    assert caplog.text.count("type is null: events.x") == 1


def test_query_error_lists_untyped_input_fields(cluster: sl.Cluster) -> None:
    def query(events: pl.DataFrame) -> Any:
        return events.select(pl.col("x").round(1))

    with pytest.raises(pl.exceptions.InvalidOperationError) as caught:
        run_each(cluster, query, [None])
    assert "type is null: events.x" in str(vars(caught.value)["__notes__"])


@pytest.mark.parametrize(
    ("column", "key", "cells"),
    [
        ("coalesce(x, 0)", "y", [None, 7, None]),
        ("coalesce(x, 0)", ["y"], [None, 7, None]),
        ("coalesce(x, 0)::BIGINT", "y", [None, 7, None]),
        ("x", "y", [None, "a", None]),
    ],
    ids=str,
)
def test_equal_keys_are_serialized_equally(cluster: sl.Cluster, column: str, key: Any, cells: list[Any]) -> None:
    run_each(cluster, f"SELECT n, {column} AS y FROM events", cells, key=key)
    keys = cluster.topic("out").to_pyarrow()["key"].to_pylist()
    assert keys[0] == keys[2]


def test_a_new_key_field_stops_the_pipeline(cluster: sl.Cluster) -> None:
    with pytest.raises(sl.PipelineError, match=r"changed from the fields y, y\.a to the fields y, y\.a, y\.b"):
        run_each(cluster, "SELECT n, x AS y FROM events", [{"a": 1}, {"a": 1, "b": 2}], key=["y"])
    assert cluster.topic("out").scan().count() == 1


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
def test_map_column_accepts_keys_after_an_empty_first_result(cluster: sl.Cluster, form: str) -> None:
    run_each(cluster, 'SELECT histogram(x) AS y FROM events GROUP BY "offset"', [None, "a"], value_format=form)
    assert decoded(cluster) == [[] if form == "protobuf" else None, [("a", 1)]]


def test_intervals_are_durations_in_protobuf(cluster: sl.Cluster) -> None:
    query = "SELECT {'a': to_hours(x), 'b': [to_days(1)]} AS y FROM events"
    run_each(cluster, query, [25], value_format="protobuf")
    assert decoded(cluster) == [{"a": dt.timedelta(hours=25), "b": [dt.timedelta(days=1)]}]
    with pytest.raises(sl.PipelineError, match="'y' has intervals with months"):
        run_each(cluster, query.replace("days", "months"), [1], value_format="protobuf")


def test_scalar_for_repeated_field_raises_error_expecting_a_list(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send_table("out", pa.table({"y": [["a"]]}), value_format="protobuf")
        with pytest.raises(ValueError, match="a list of string"):
            producer.send_table("out", pa.table({"y": ["a"]}), value_format="protobuf")
