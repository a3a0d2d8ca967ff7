"""A field that has only been null has no known type, so a query can use it as text, a time or a number."""

from collections.abc import Iterator

import duckdb
import pytest

import strandline as sl


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        with cluster.producer() as producer:
            for name in ("tea", "jam"):
                nulls = {"due": None, "paid": None, "note": None, "tip": None, "trip": {"end": None}}
                producer.send("orders", {"name": name, "at": "2026-03-02T09:30:00.000000001Z", **nulls})
        yield cluster


@pytest.mark.parametrize(
    "expression",
    [
        "due > now()",
        "due < DATE '2026-01-01'",
        "year(due)",
        "due + INTERVAL 1 DAY > paid",
        'due > "at"',
        "date_trunc('day', due) < now() AND lower(note) = 'x' AND tip > 3",
        'trip."end" > now()',
    ],
)
def test_a_null_field_takes_the_type_that_the_query_needs(cluster: sl.Cluster, expression: str) -> None:
    assert cluster.sql(f"SELECT name, {expression} FROM orders").fetchall() == [("tea", None), ("jam", None)]


def test_other_null_fields_stay_text(cluster: sl.Cluster) -> None:
    result = cluster.sql("SELECT note, due FROM orders WHERE due IS NULL OR due > now()")
    assert list(map(str, result.types)) == ["VARCHAR", "TIMESTAMP WITH TIME ZONE"]


def test_a_null_field_of_a_committed_scan_can_be_a_time(cluster: sl.Cluster) -> None:
    with cluster.topic("orders").scan(sl.committed("nightly"), value_format="json") as new:
        assert cluster.sql("SELECT count(*) FROM new WHERE due > now()", new=new).fetchall() == [(0,)]
    assert cluster.topic("orders").scan(sl.committed("nightly")).count() == 0


def test_a_field_with_text_is_not_a_time(cluster: sl.Cluster) -> None:
    with pytest.raises(duckdb.BinderException, match="VARCHAR"):
        cluster.sql("FROM orders WHERE name > now() AND due IS NULL")
