"""A windowed pipeline keeps the nanoseconds of its time column."""

from typing import Any

import duckdb
import pyarrow as pa
import pytest

import strandline as sl
from support.pipelines import copy

NOON = 1_767_268_800 * 10**9


def applied(query: Any, texts: list[str], unit: Any = None) -> Any:
    job = sl.Pipeline(None, "p", query, inputs={"events": sl.rows("in", time="ts", unit=unit)}, window="1s")
    return job.apply({"events": pa.table({"ts": texts})}, frame="pyarrow")["ts"]


@pytest.mark.parametrize(
    ("texts", "unit"),
    [
        (["2026-01-01T12:00:00.000001500Z", "2026-01-01T12:00:00Z"], None),
        (["2026-01-01 12:00:00", "2026-01-01 12:00:00.0000015"], None),
        (["2026-01-01T13:00:00.0000015+01:00", "2026-01-01 12:00"], None),
        ([str(NOON + 1500), str(NOON)], "ns"),
        (["1767268800.0000015", "2026-01-01T12:00:00Z"], "s"),
    ],
)
def test_every_notation_keeps_its_digits(texts: list[str], unit: str | None) -> None:
    assert applied(copy, texts, unit).cast(pa.int64()).to_pylist() == [NOON, NOON + 1500]


def test_times_without_nanoseconds_are_in_microseconds() -> None:
    assert applied(copy, ["2026-01-01T12:00:00.000001000Z"]).type == pa.timestamp("us", "UTC")


def test_sql_raises_if_duckdb_would_drop_nanoseconds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(duckdb, "__version__", "1.5.0")
    with pytest.raises(sl.PipelineError, match=r"has nanoseconds.* upgrade to DuckDB 2"):
        applied("SELECT ts FROM events", ["2026-01-01T12:00:00.0000015Z"])


def test_micro_batches_with_and_without_nanoseconds_share_a_window() -> None:
    times = ["2026-01-01T12:00:00.000002Z", "2026-01-01T12:00:00.000001500Z", "2026-01-01T12:00:00.000001Z"]
    with sl.Cluster() as cluster, cluster.producer() as producer:
        producer.send_table("events", pa.table({"ts": times}))
        inputs = sl.rows("events", time="ts")
        cluster.pipeline("p", copy, inputs=inputs, window="1s", output="out", batch_rows=1).run(until="end")
        result = cluster.topic("out").scan(value_format="json", parse_dates=True).to_pyarrow()

    assert result["ts"].cast(pa.int64()).to_pylist() == [NOON + 1000, NOON + 1500, NOON + 2000]
