"""Chained pipelines, and the order of a pipeline's output."""

from collections.abc import Iterator
from typing import Any

import duckdb
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from support.pipelines import pipeline, run, send, written


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


def downstream(cluster: sl.Cluster, time: str = "ts") -> sl.Pipeline:
    """Return a pipeline that copies the closed windows of `out` to `end`."""
    inputs = {"events": sl.rows("out", time=time)}
    return cluster.pipeline(
        "q", "SELECT ts FROM events", inputs=inputs, window="1s", lateness=0, idle=None, output="end"
    )


@pytest.mark.parametrize("batch_rows", [2, 5, 1000])
def test_partitions_are_merged_by_time_and_keep_their_order(cluster: sl.Cluster, batch_rows: int) -> None:
    cluster.create_topic("in", num_partitions=2)
    send(cluster, [1, 4, 2, None, 6, 6])
    send(cluster, [3, 5, 6, 7], partition=1)
    merged = [1, 3, 4, 2, None, 5, 6, 6, 6, 7]
    assert pipeline(cluster, window=None).preview()["ts"].to_pylist() == merged
    assert run(cluster, window=None, batch_rows=batch_rows) == merged


def test_query_that_reverses_rows_causes_no_late_rows_downstream(cluster: sl.Cluster) -> None:
    send(cluster, range(0, 5001, 500))
    run(cluster, "SELECT ts FROM events ORDER BY ts DESC", window=None, batch_rows=4)
    assert downstream(cluster).preview(frame="pyarrow")["ts"].to_pylist() == list(range(0, 5001, 500))
    assert downstream(cluster).run(until="latest").rejected == 0
    assert written(cluster, "end") == list(range(0, 5000, 500))


def test_watermark_alone_closes_windows_and_rejects_earlier_rows(cluster: sl.Cluster) -> None:
    cluster.create_topic("out", num_partitions=2)
    for times in ([100], [3000], [200]):
        send(cluster, times)
        run(cluster, "SELECT ts FROM events WHERE ts < 1000", window=None)
        downstream(cluster).run(until="latest")
    assert written(cluster, "end") == [100]
    assert written(cluster, "q-rejected", "reason") == ["late after a watermark"]


def test_watermark_does_not_apply_to_a_different_time_column(cluster: sl.Cluster) -> None:
    for times in ([10_100, 11_000], [11_100, 12_000], [13_000]):
        send(cluster, times)
        run(cluster, "SELECT ts, ts - 5000 AS began FROM events")
        assert downstream(cluster, "began").run(until="latest").rejected == 0
    assert written(cluster, "end") == [10_100, 11_000, 11_100]


def test_a_reader_waits_for_the_slowest_of_two_writers(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", num_partitions=2)
    writers = [
        cluster.pipeline(
            f"w{partition}",
            "SELECT ts FROM a",
            inputs={"a": sl.rows("in", time="ts", partitions=partition)},
            output="out",
        )
        for partition in range(2)
    ]
    for writer in writers:
        writer.run(until="latest")
    for partition, times in [(0, [100, 5000]), (1, [200, 1500]), (1, [1600, 5000])]:
        send(cluster, times, partition=partition)
        writers[partition].run(until="latest")
        downstream(cluster).run(until="latest")
    assert written(cluster, "end") == [100, 200, 1500, 1600]


@pytest.mark.parametrize("successor", ["producer", "pipeline"])
def test_a_reader_does_not_wait_for_a_pipeline_that_was_replaced(cluster: sl.Cluster, successor: str) -> None:
    send(cluster, [100, 1500])
    run(cluster, window=None)
    downstream(cluster).run(until="latest")
    send(cluster, [2500, 3500], topic="out" if successor == "producer" else "other")
    if successor == "pipeline":
        inputs = sl.rows("other", time="ts")
        cluster.pipeline("new", "SELECT ts FROM other", inputs=inputs, output="out", start="earliest").run("latest")
    downstream(cluster).run(until="latest")
    assert written(cluster, "end") == [100, 1500, 2500]


def by_end(events: pl.DataFrame) -> pl.DataFrame:
    return events.select(
        began=(9000 - pl.col("ts")).cast(pl.Datetime("ms")), ended=pl.col("ts").cast(pl.Datetime("ms")), n="ts"
    )


@pytest.mark.parametrize(
    ("query", "order"),
    [
        (
            "SELECT epoch_ms(9000 - ts) AS began, epoch_ms(ts) AS ended, ts AS n FROM events ORDER BY ended",
            [1, 2, 1001],
        ),
        (by_end, [1, 2, 1001]),
        ("SELECT window_start, epoch_ms(ts) AS at, ts AS n FROM events ORDER BY n DESC", [2, 1, 1001]),
        ("SELECT window_start AS second, ts AS n FROM events ORDER BY n DESC", [2, 1, 1001]),
    ],
)
def test_results_keep_the_order_of_the_query_within_a_window(query: Any, order: list[int]) -> None:
    job = sl.Pipeline(None, "p", query, inputs={"events": sl.rows("in", time="ts")}, window="1s")
    assert job.apply({"events": pa.table({"ts": [1, 2, 1001]})}, frame="pyarrow")["n"].to_pylist() == order


def test_per_key_order_that_depends_on_batch_boundaries_raises(cluster: sl.Cluster) -> None:
    send(cluster, range(10))
    job = pipeline(cluster, "SELECT 'k' AS k, ts FROM events ORDER BY ts DESC", window=None, key="k")
    for execute in (job.preview, lambda: job.run(until="latest")):
        with pytest.raises(sl.PipelineError, match="each key's rows in an order that depends on timing"):
            execute()
    pipeline(cluster, """SELECT 'k' AS k, ts FROM events ORDER BY "offset" """, window=None, key="k").run(
        until="latest"
    )
    assert written(cluster) == [*range(10)]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT A + s.x AS n, count(*) OVER () AS rows FROM events",
        "SELECT e FROM events e",
        "SELECT events FROM events",
        "SELECT #2 FROM events",
        "SELECT COLUMNS('^b') FROM events",
        "SELECT y FROM events t(x, y)",
        "SELECT count(*) FROM events NATURAL JOIN (SELECT 'x' AS b)",
        "SELECT count(*) FROM events JOIN (SELECT 'x' AS b) USING (b)",
        "SELECT b.upper(), events.a.abs() FROM events",
        "SELECT list_transform([1], lambda it: it + a) FROM events",
        "SELECT min FROM (SUMMARIZE events)",
        "SELECT min FROM (SUMMARIZE SELECT a FROM events)",
        "SELECT y FROM query('SELECT b AS y FROM events')",
        "SELECT value FROM events UNPIVOT (value FOR name IN (b))",
        "CREATE MACRO m() AS TABLE FROM events; SELECT b FROM m()",
    ],
)
def test_column_pruning_keeps_every_column_the_sql_can_read(query: str) -> None:
    events = pa.table({"a": [1], "b": ["x"], "s": [{"x": 2}]})
    found = sl.Pipeline(None, "p", query, inputs="events").apply({"events": events}, frame="pyarrow")
    database = duckdb.connect()
    database.register("events", events)
    assert found.to_pylist() == pa.table(database.sql(query)).to_pylist()


def test_late_row_warning_names_writer_with_different_event_time(
    cluster: sl.Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.create_topic("in", num_partitions=2)
    send(cluster, [0, 5000])
    send(cluster, [1000, 6000], partition=1)
    run(cluster, inputs={"events": "in"}, window=None)
    with pytest.warns(UserWarning, match="set time= on the inputs of 'p'"):
        downstream(cluster).preview()
    assert downstream(cluster).run(until="end").rejected == 1
    assert "set time= on the inputs of 'p'" in caplog.text


def test_run_until_end_allows_retention_shorter_than_the_window(cluster: sl.Cluster) -> None:
    send(cluster, [1, 2])
    pipeline(cluster, window="1d").run(until="end")
    cluster.admin().alter_configs(topic="out", set={"retention.ms": "7d"})
    months = cluster.pipeline("q", "SELECT ts FROM out", inputs=sl.rows("out", time="ts"), window="1mo", output="end")
    with pytest.raises(sl.PipelineError, match='increase the retention, or use run\\(until="end"'):
        months.run(until="latest")
    assert months.run(until="end").written == 2
