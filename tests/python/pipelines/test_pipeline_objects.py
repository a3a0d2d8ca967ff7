"""The nested values of an input reach the query whole, whatever is in other rows."""

import datetime as dt
from collections.abc import Iterator
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest

import strandline as sl
from support.pipelines import pipeline, written
from support.random_json import plain


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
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
def test_a_rejected_row_changes_no_other(cluster: sl.Cluster, first: Any, odd: Any, later: Any) -> None:
    step(cluster, "SELECT x FROM events", {"x": first}, errors="reject")
    step(cluster, "SELECT x FROM events", {"x": odd}, {"x": later}, errors="reject")
    assert plain(written(cluster, column="x")[1:]) == [later]


def test_an_object_gains_rare_names_in_a_large_step(cluster: sl.Cluster) -> None:
    query = "SELECT x FROM events WHERE n = 8999"
    step(cluster, query, {"n": 0, "x": {"k0": 1}})
    step(cluster, query, *({"n": at, "x": {f"k{at % 600}": 1}} for at in range(9000)))
    assert plain(written(cluster, column="x")) == [{"k599": 1}]


@pytest.mark.parametrize("names", [1200, 2500])
def test_a_column_with_too_many_names_is_reported_and_hinders_no_other(
    cluster: sl.Cluster, caplog: pytest.LogCaptureFixture, names: int
) -> None:
    step(cluster, "FROM events", {"labels": {"k0": 1}, "user": {"id": 1}})
    step(cluster, "FROM events", *({"labels": {f"k{at}": 1}, "user": {"age": 3}, "coupon": "a"} for at in range(names)))
    assert (written(cluster, column="coupon")[-1], written(cluster, column="user")[-1]["age"]) == ("a", 3)
    assert caplog.text.count("leaves out new fields of in, because labels has more than 1000") == 1
    assert "several types" not in caplog.text


def test_names_that_sql_confuses_matter_only_if_it_reads_them(cluster: sl.Cluster) -> None:
    step(cluster, "SELECT id FROM events", {"id": 1, "labels": {"env": "a", "Env": "b"}})
    assert written(cluster, column="id") == [1]
    with pytest.raises(sl.PipelineError, match="one name in SQL"):
        step(cluster, "SELECT Labels.Env FROM events", {"id": 2})
    with pytest.warns(UserWarning, match=r"labels\.Env means the column labels\.env"):
        cluster.topic("in").to_duckdb(value_format="json")


def test_pandas_gets_the_digits_of_nested_integers_beside_nulls() -> None:
    def query(events: pd.DataFrame) -> Any:
        rows = events.dropna()
        return pd.DataFrame(
            {
                "mapped": rows.x.map(lambda it: str(it["id"])),
                "by_row": rows.apply(lambda it: str(it.x["id"]), axis=1),
                "values": [str(it["id"]) for it in events.x.to_numpy() if it is not pd.NA],
                "field": [str(it) for it in pa.array(rows.x.struct.field("id"))],
            }
        )

    cells = [{"id": it, "day": dt.date(2026, 1, 1)} for it in (2**60 + 1, None)]
    made = sl.Pipeline(None, "p", query, inputs={"events": "in"}, output="out")
    found = made.apply({"events": pa.table({"n": [0, 1, 2], "x": [*cells, None]})}, frame="pyarrow", check=False)
    assert [it.to_pylist() for it in found.columns] == [[str(2**60 + 1), "None"]] * 4
