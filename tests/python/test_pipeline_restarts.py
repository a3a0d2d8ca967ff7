"""Pipelines that run on a schedule, rest for long, or find changed topics and schemas at their next start."""

from collections.abc import Iterator
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest

import strandline as sl
from support.pipelines import TIMES, pipeline, run, send, written
from support.waiting import until


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(clock="manual", schema_registry=True) as cluster:
        yield cluster


def put(cluster: sl.Cluster, *rows: Any, topic: str = "in", **options: Any) -> None:
    with cluster.producer() as producer:
        for row in rows:
            producer.send(topic, row, **options)


def test_a_null_does_not_round_the_integers_of_pandas(cluster: sl.Cluster) -> None:
    def copy(events: pd.DataFrame) -> pd.DataFrame:
        return events[["n"]]

    put(cluster, {"n": 2**53 + 1}, {"n": None})
    pipeline(cluster, copy, inputs={"events": "in"}, window=None).run(until="latest")
    assert written(cluster, column="n") == [2**53 + 1, None]


def test_a_state_topic_that_retention_would_empty_is_refused(cluster: sl.Cluster) -> None:
    send(cluster, [1])
    cluster.create_topic("p-state")
    with pytest.raises(sl.PipelineError, match="it must be compact"):
        run(cluster)


def test_a_schema_that_would_lose_a_row_of_an_open_window_stops_it(cluster: sl.Cluster) -> None:
    def run_with(kind: pa.DataType) -> list[Any]:
        schema = pa.schema({"ts": pa.int64(), "n": kind})
        return run(cluster, inputs={"events": sl.rows("in", time="ts", errors="reject", schema=schema)})

    put(cluster, {"ts": 1, "n": 1}, {"ts": 2, "n": 1.5})
    assert run_with(pa.float64()) == []
    put(cluster, {"ts": 1_000, "n": 1})
    for _ in range(2):
        with pytest.raises(sl.PipelineError, match="had 2 rows of in-0, and have 1"):
            run_with(pa.int64())
    assert run_with(pa.float64()) == [1, 2]


def test_a_key_in_several_partitions_has_its_newest_row(cluster: sl.Cluster) -> None:
    cluster.create_topic("table", partitions=2)
    now = cluster.clock.timestamp
    for key, newer in (("changed", {"v": "new"}), ("deleted", None)):
        put(cluster, {"v": "old"}, topic="table", key=key, partition=1, timestamp=now - 1)
        put(cluster, newer, topic="table", key=key, partition=0, timestamp=now)
    send(cluster, [1])
    inputs = {"events": "in", "known": sl.table("table")}
    pipeline(cluster, "SELECT v FROM known", inputs=inputs, window=None).run(until="latest")
    assert written(cluster, column="v") == ["new"]


def test_each_scheduled_run_waits_for_a_silent_partition_and_leaves_no_lag(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", partitions=2)
    for end in (2_000, 4_000):
        send(cluster, [end - 1_000, end])
        assert run(cluster, idle="100ms") == list(range(1_000, end, 1_000))
    run(cluster, idle="100ms")
    assert cluster.admin().list_offsets("p")["in", 0].offset == 4


def test_it_goes_on_after_a_week_without_rows(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", retention_ms=-1)
    with pipeline(cluster, window=None).start() as live:
        for count in (1, 2):
            send(cluster, [count])
            until("the row is written", lambda count=count: live.status().written == count)
            cluster.clock.advance("8d" if count == 1 else "0s")


def test_a_large_rejected_row_is_only_named(cluster: sl.Cluster) -> None:
    put(cluster, {"ts": 5_000, "text": ""}, {"ts": 1, "text": "x" * 1_048_400}, {"ts": 2, "text": "short"})
    run(cluster, inputs={"events": sl.rows("in", time="ts")})
    assert [row and row["text"] for row in written(cluster, "p-rejected", "row")] == [None, "short"]


def test_a_sum_of_integers_is_written_as_protobuf(cluster: sl.Cluster) -> None:
    send(cluster, [1, 2, 1_000])
    inputs = {"events": sl.rows("in", time="ts", schema=TIMES)}
    pipeline(cluster, "SELECT sum(ts) AS total FROM events", inputs=inputs, value_format="protobuf").run(until="latest")
    assert cluster.topic("out").to_pyarrow(value="schema")["total"].to_pylist() == [3]


def test_sql_gets_the_columns_that_it_names(cluster: sl.Cluster) -> None:
    put(cluster, {"Offset": 99, "ts": 0, "at": 5_000, "id": 1, "ID": 2})

    def preview(query: str, columns: Any) -> Any:
        inputs = {"events": sl.rows("in", time="ts", columns=columns)}
        return pipeline(cluster, query, inputs=inputs).preview(frame="pyarrow").to_pylist()

    columns = {"offset": "offset", "Offset": "Offset", "ts": "at"}
    assert preview('SELECT "Offset" AS n, epoch(window_start) AS s FROM events', columns) == [{"n": 99, "s": 5}]
    with pytest.raises(sl.PipelineError, match="id and ID, which are one name"):
        preview("FROM events", None)
    with pytest.raises(sl.PipelineError, match="is UHUGEINT"):
        preview("SELECT md5_number('a') FROM events", columns)
