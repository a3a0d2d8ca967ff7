"""Tests that a call raises if it has two plausible results, and that each spelling in its error works."""

import datetime as dt
import math
from collections.abc import Callable
from pathlib import Path
from typing import Any

import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import strandline as sl

NAMES = ["partition", "offset", "timestamp", "key", "headers"]


@pytest.mark.parametrize("name", NAMES)
def test_a_name_of_both_a_field_and_a_record_column_means_the_field(
    topic: sl.Topic, put: Callable[..., None], name: str
) -> None:
    put({name: "field"})
    with topic.stream("earliest", value_format="json", columns=[name]) as stream:
        assert next(stream).to_pylist() == [{name: "field"}]
    assert topic.to_pyarrow(value_format="json", columns=[name]).to_pylist() == [{name: "field"}]
    scan = topic.scan(value_format="json")
    for spelling in (name, f"value.{name}"):
        assert scan.select([spelling]).to_pyarrow().to_pylist() == [{spelling: "field"}]
    assert scan.select([f"record:{name}"]).to_pyarrow()[name].to_pylist() == topic.to_pyarrow()[name].to_pylist()

    both = topic.to_pyarrow(value_format="json", columns={"field": f"value.{name}", "own": f"record:{name}"})
    assert both.to_pylist() == [{"field": "field", "own": topic.to_pyarrow()[name][0].as_py()}]


def test_jobs_read_fields_that_are_named_like_record_columns(
    cluster: sl.Cluster, topic: sl.Topic, put: Callable[..., None], tmp_path: Path
) -> None:
    row = dict.fromkeys(NAMES, "field")
    put(row)
    fields = ", ".join(f'"value.{name}" AS "{name}"' for name in NAMES)
    copy = f"{topic.name}-copy"

    cluster.pipeline(copy, f"SELECT {fields} FROM rows", inputs={"rows": topic.name}, output=copy).run(until="latest")
    schema = dict.fromkeys(NAMES, pa.string())
    cluster.export(f"{copy}-files", copy, tmp_path, schema=schema).run(until="latest")

    assert pq.read_table(tmp_path).select(NAMES).to_pylist() == [row]


def test_infinity_is_rejected_and_nan_is_null(topic: sl.Topic, producer: sl.Producer) -> None:
    for table in ([{"x": math.inf}], pl.DataFrame({"x": [-math.inf]})):
        with pytest.raises((ValueError, sl.errors.InvalidRequestError), match="infinite"):
            producer.send_table(topic, table)
    with pytest.raises(ValueError, match="infinite"):
        producer.send(topic, {"x": math.inf})

    producer.send_table(topic, pl.DataFrame({"x": [math.nan]}))
    assert topic.to_pyarrow()["value"].to_pylist() == [b'{"x":null}']


def test_times_sort_correctly_as_text(topic: sl.Topic, producer: sl.Producer) -> None:
    noon = dt.datetime(2026, 3, 2, 12, tzinfo=dt.UTC)
    times = [noon + dt.timedelta(microseconds=micros) for micros in (0, 1, 100_000, 100_001, 1_000_000)]
    producer.send_table(topic, pl.DataFrame({"at": times}))
    texts = topic.to_pyarrow(value_format="json")["at"].to_pylist()
    assert sorted(set(texts)) == texts


@pytest.mark.parametrize(("start", "end"), [(None, 7), (2, {0: 5, 1: 3}), ("earliest", "latest")])
def test_a_stream_with_an_end_returns_the_rows_of_a_scan(twenty: sl.Topic, start: object, end: object) -> None:
    options: dict[str, Any] = {"end": end, "columns": ["partition", "offset"]} | ({"start": start} if start else {})
    with twenty.stream(**options) as stream:
        rows = [tuple(row.values()) for batch in stream for row in batch.to_pylist()]
    assert sorted(rows) == twenty.scan(**options).to_polars().sort("partition", "offset").rows()


@pytest.mark.parametrize("selected", ["placed ts", "DISTINCT placed ts", "1 n, max(placed) ts", "placed AS ts"])
def test_an_alias_of_a_time_is_compared_as_a_time(
    cluster: sl.Cluster, topic: sl.Topic, put: Callable[..., None], selected: str
) -> None:
    put({"placed": "2026-03-02T09:30:00"})
    query = f"FROM (SELECT {selected} FROM orders) WHERE ts >= '2026-03-02 12:00'"
    assert cluster.sql(query, orders=topic).fetchall() == []
