"""Nested input values reach the query intact, regardless of what other rows contain."""

import datetime as dt
import uuid
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from strandline.pipeline._fields import concat
from support.pipelines import pipeline, written
from support.random_json import plain


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


def step(cluster: sl.Cluster, query: str, *rows: Any, **options: Any) -> None:
    with cluster.producer() as producer:
        for row in rows:
            producer.send("in", row)
    pipeline(cluster, query, inputs={"events": sl.rows("in", **options)}, window=None).run(until="end")


@pytest.mark.parametrize(
    ("first", "odd", "later"),
    [
        ({"a": 1}, "junk", {"a": 1, "b": 2}),
        ({"a": 1}, [1], {"a": 0.5}),
        ({"a": None}, 5, {"a": 3}),
        ([{"a": 1}], {"a": 1}, [{"b": 2}]),
        ([{"a": 1}], [True], [{"b": 2}]),
        ({"in": {"a": 1}}, {"in": ""}, {"in": {"b": 2}}),
        ([], "junk", [1]),
    ],
    ids=str,
)
def test_rejected_row_does_not_affect_other_rows(cluster: sl.Cluster, first: Any, odd: Any, later: Any) -> None:
    step(cluster, "SELECT x FROM events", {"x": first}, errors="reject")
    step(cluster, "SELECT x FROM events", {"x": odd}, {"x": later}, errors="reject")
    assert plain(written(cluster, column="x")[1:]) == [later]


def test_struct_gains_rare_fields_in_a_large_micro_batch(cluster: sl.Cluster) -> None:
    query = "SELECT x FROM events WHERE n = 8999"
    step(cluster, query, {"n": 0, "x": {"k0": 1}})
    step(cluster, query, *({"n": index, "x": {f"k{index % 600}": 1}} for index in range(9000)))
    assert plain(written(cluster, column="x")) == [{"k599": 1}]


@pytest.mark.parametrize("names", [1200, 2500])
def test_too_many_fields_raises_only_if_the_query_may_read_them(
    cluster: sl.Cluster, caplog: pytest.LogCaptureFixture, names: int
) -> None:
    step(cluster, "FROM events", {"labels": {"k0": 1}, "user": {"id": 1}})
    rows = [{"labels": {f"k{index}": 1}, "user": {"age": 3}, "coupon": "a"} for index in range(names)]
    with pytest.raises(sl.PipelineError, match="labels has more than 1000 new fields: give input 'events' a schema"):
        step(cluster, "FROM events", *rows)

    step(cluster, "SELECT coupon, user FROM events")
    assert (written(cluster, column="coupon")[-1], written(cluster, column="user")[-1]["age"]) == ("a", 3)
    assert "several types" not in caplog.text
    step(cluster, "FROM events", *rows, schema={"coupon": pa.string()})
    assert len(written(cluster, column="coupon")) == 1 + 2 * names


def test_names_differing_only_in_case_fail_only_if_sql_reads_them(cluster: sl.Cluster) -> None:
    step(cluster, "SELECT id FROM events", {"id": 1, "labels": {"env": "a", "Env": "b"}})
    assert written(cluster, column="id") == [1]
    with pytest.raises(sl.PipelineError, match="SQL treats as the same name"):
        step(cluster, "SELECT Labels.Env FROM events", {"id": 2})
    with pytest.raises(ValueError, match=r"labels\.Env would refer to the column labels\.env"):
        cluster.topic("in").to_duckdb(value_format="json")


def test_pandas_keeps_precision_of_nullable_nested_integers() -> None:
    def query(events: pd.DataFrame) -> Any:
        rows = events.dropna()
        return pd.DataFrame(
            {
                "mapped": rows.x.map(lambda cell: str(cell["id"])),
                "by_row": rows.apply(lambda row: str(row.x["id"]), axis=1),
                "values": [str(cell["id"]) for cell in events.x.to_numpy() if cell is not pd.NA],
                "field": [str(scalar) for scalar in pa.array(rows.x.struct.field("id"))],
            }
        )

    cells = [{"id": number, "day": dt.date(2026, 1, 1)} for number in (2**60 + 1, None)]
    job = sl.Pipeline(None, "p", query, inputs={"events": "in"}, output="out")
    found = job.apply({"events": pa.table({"n": [0, 1, 2], "x": [*cells, None]})}, frame="pyarrow", check=False)
    assert [column.to_pylist() for column in found.columns] == [[str(2**60 + 1), "None"]] * 4


NANOS = pd.Timestamp("2026-01-01 00:00:00.123456789Z")


def test_pandas_receives_nested_nanosecond_values_as_timestamps() -> None:
    def query(events: pd.DataFrame) -> Any:
        return events.x.map(lambda cell: str(cell[0]["at"]))

    cells = pa.array([[{"at": NANOS}]], pa.list_(pa.struct({"at": pa.timestamp("ns", "UTC")})))
    job = sl.Pipeline(None, "p", query, inputs={"events": "in"}, output="out")
    assert job.apply({"events": pa.table({"x": cells})}, frame="polars").item() == str(NANOS)


@pytest.mark.matrix
@pytest.mark.filterwarnings("ignore:field .* is text", "ignore:column .* objects of mixed types")
@pytest.mark.parametrize("form", ["avro", "protobuf"])
@pytest.mark.parametrize(
    "cells",
    [
        [{"at": NANOS}],
        [[NANOS]],
        [{"at": NANOS}, {"at": NANOS.floor("s")}],
        [np.float32(1.5), 2.5],
        [{"in": {"a": 1}, "n": 0.5}, None, {"in": {"b": 1}, "n": 0.5}],
        [{"a": 1}, {"b": 2}],
        [{"a": 1}, {"a": "x"}],
    ],
    ids=str,
)
def test_object_columns_are_written_the_same_as_by_send_table(cluster: sl.Cluster, form: str, cells: Any) -> None:
    def query(events: pd.DataFrame) -> Any:
        return pd.DataFrame({"x": pd.Series([cells[n] for n in events.n], dtype=object)})

    events = pd.DataFrame({"n": range(len(cells))})
    with cluster.producer() as producer:
        producer.send_table("in", events)
        producer.send_table("direct", query(events), value_format=form)
    job = pipeline(cluster, query, inputs={"events": "in"}, window=None, value_format=form)
    assert [len(job.preview(frame=frame_type)) for frame_type in ("pandas", "polars")] == [len(cells)] * 2
    job.run(until="end")
    own, direct = (
        cluster.topic(topic).to_pyarrow(value_format="schema")["x"].to_pylist() for topic in ("out", "direct")
    )
    assert own == direct


def test_object_column_converted_to_string_warns() -> None:
    frame = pd.DataFrame({"x": [{"id": 2**63}]})
    job = sl.Pipeline(None, "p", lambda events: frame, inputs={"events": "in"}, output="out", value_format="avro")
    with pytest.warns(UserWarning, match="'x' contains objects of mixed types"):
        job.apply({"events": pa.table({"n": [1]})})


def test_concat_stringifies_only_the_field_without_a_common_type() -> None:
    steps = [pa.table({"x": [[{"a": a, "b": b}]]}) for a, b in [(1, 2**60 + 1), (1.5, 0.5)]]
    with pytest.warns(UserWarning, match=r"x\.b"):
        assert concat(steps)["x"].to_pylist() == [[{"a": 1, "b": str(2**60 + 1)}], [{"a": 1.5, "b": "0.5"}]]


@pytest.mark.parametrize("column", ["id", "renamed"])
def test_fractional_value_never_silently_changes_integer_keys(cluster: sl.Cluster, recwarn: Any, column: str) -> None:
    inputs = {"events": sl.rows("in", errors="reject")}
    for number in (7, 0.5, 7):
        with cluster.producer() as producer:
            producer.send("in", {"id": number})
        job = pipeline(cluster, f"SELECT id AS {column} FROM events", inputs=inputs, window=None, key=column)
        if column != "id" and number == 0.5:
            with pytest.raises(sl.PipelineError, match="changed from the type int64 to the type double"):
                job.run(until="end")
            break
        job.run(until="end")
    assert cluster.topic("out").to_pyarrow(key_format="int64")["key"].to_pylist() == ([7, 7] if column == "id" else [7])
    assert not any("whole-number floats" in str(warning.message) for warning in recwarn)


@pytest.mark.parametrize("first", [[Decimal("1.50")], [Decimal("1.50"), None]], ids=str)
def test_sum_of_all_null_decimals_stays_decimal(cluster: sl.Cluster, first: list[Any]) -> None:
    def query(events: pd.DataFrame) -> Any:
        return events.groupby("offset").x.sum()

    inputs, steps = {"events": sl.rows("in", value_format="schema")}, [first, [None, Decimal("2.25")], [None]]
    job = pipeline(cluster, query, inputs=inputs, window=None, value_format="avro")
    for cells in steps:
        with cluster.producer() as producer:
            producer.send_table("in", pa.table({"x": pa.array(cells, pa.decimal128(9, 2))}), value_format="avro")
        job.run(until="end")
    sums = [cell or 0 for cells in steps for cell in cells]
    assert cluster.topic("out").to_pyarrow(value_format="schema")["x"].to_pylist() == job.preview().x.tolist() == sums


@pytest.mark.parametrize(
    "change",
    [
        lambda frame: frame.set_index("id", drop=False),
        lambda frame: frame.groupby("id").agg({"x": ["sum", "max"]}),
        lambda frame: frame.assign(x=uuid.UUID(int=1)),
    ],
    ids=["index", "levels", "uuid"],
)
def test_result_can_be_any_dataframe_that_send_table_accepts(change: Any) -> None:
    def query(events: pd.DataFrame) -> Any:
        return change(events)

    job = sl.Pipeline(None, "p", query, inputs={"events": "in"}, output="out", key="id")
    assert job.apply({"events": pa.table({"id": [1, 2], "x": [3, 4]})}).id.tolist() == [1, 2]


def in_pandas(events: pd.DataFrame) -> Any:
    return events[["n", "x"]]


def in_polars(events: pl.DataFrame) -> Any:
    return events.select("n", "x")


@pytest.mark.matrix
@pytest.mark.parametrize("query", ["SELECT n, x FROM events", in_pandas, in_polars])
@pytest.mark.parametrize(
    ("empty", "full"),
    [
        *((None, full) for full in (5, "a", [1], {"a": None})),
        *(([], full) for full in ([1], ["a"], [{"a": 1}])),
        ({"b": None}, {"b": 0.5}),
        ({"a": 1, "b": None}, {"a": 1, "b": []}),
        ([{"a": 1, "b": None}], [{"a": 1, "b": {"c": True}}]),
    ],
    ids=str,
)
def test_untyped_value_gets_protobuf_field_and_accepts_any_later_type(
    cluster: sl.Cluster, query: Any, empty: Any, full: Any
) -> None:
    job = pipeline(cluster, query, inputs={"events": "in"}, window=None, value_format="protobuf")
    for cells in ([empty], [empty, full]):
        with cluster.producer() as producer:
            producer.send("in", {"n": 1, "x": cells[-1]})
        job.run(until="end")
        assert cluster.topic("out").to_pyarrow(value_format="schema")["x"].to_pylist() == cells


@pytest.mark.matrix
@pytest.mark.parametrize("form", ["avro", "json-schema"])
@pytest.mark.parametrize("second", [[Decimal("1.10")], [Decimal("2.00")], [0, Decimal("1.10")], [0, 0.5]], ids=str)
def test_decimals_and_floats_both_promote_integer_output(cluster: sl.Cluster, form: str, second: list[Any]) -> None:
    steps: list[list[Any]] = [[0], second, [Decimal("9.99")], [0]]

    def query(events: pd.DataFrame) -> Any:
        return pd.DataFrame({"x": [cell for n in events.n for cell in steps[n]]}, dtype=object)

    for n in range(len(steps)):
        with cluster.producer() as producer:
            producer.send("in", {"n": n})
        pipeline(cluster, query, inputs={"events": "in"}, window=None, value_format=form).run(until="end")
    found = cluster.topic("out").to_pyarrow(value_format="schema")["x"].to_pylist()
    assert [Decimal(str(value)) for value in found] == [cell for cells in steps for cell in cells]


def test_preview_detects_batch_dependence_in_heterogeneous_dicts(cluster: sl.Cluster) -> None:
    def query(events: pd.DataFrame) -> Any:
        return pd.DataFrame({"x": [{"ab"[n % 2]: len(events)} for n in events.n]})

    with cluster.producer() as producer:
        producer.send_table("in", pa.table({"n": range(8)}))
    with pytest.raises(sl.PipelineError, match="different values of 'x'"):
        pipeline(cluster, query, inputs={"events": "in"}, window=None, value_format="avro").preview()
