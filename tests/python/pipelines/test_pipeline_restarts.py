"""Pipelines that run on a schedule, stay idle for a long time, or restart with changed topics and schemas."""

import datetime as dt
import json
from collections.abc import Iterator
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest

import strandline as sl
from strandline.pipeline._fields import concat
from strandline.pipeline._tables import KeptTable
from support.pipelines import TIMES, pipeline, run, send, settle, written
from support.waiting import until

INFERRED = {"events": sl.rows("in", time="ts")}


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(clock="manual", schema_registry=True) as cluster:
        yield cluster


def put(cluster: sl.Cluster, *rows: Any, topic: str = "in", **options: Any) -> None:
    with cluster.producer() as producer:
        for row in rows:
            producer.send(topic, row, **options)


def test_null_does_not_round_large_integers_in_pandas(cluster: sl.Cluster) -> None:
    def copy(events: pd.DataFrame) -> pd.DataFrame:
        return events[["n"]]

    put(cluster, {"n": 2**53 + 1}, {"n": None})
    pipeline(cluster, copy, inputs={"events": "in"}, window=None).run(until="latest")
    assert written(cluster, column="n") == [2**53 + 1, None]


def test_non_compacted_state_topic_is_rejected(cluster: sl.Cluster) -> None:
    send(cluster, [1])
    cluster.create_topic("p-state")
    with pytest.raises(sl.PipelineError, match="it must be compact"):
        run(cluster)


def test_schema_change_that_drops_a_row_of_an_open_window_raises(cluster: sl.Cluster) -> None:
    def run_with(kind: pa.DataType) -> list[Any]:
        schema = pa.schema({"ts": pa.int64(), "n": kind})
        return run(cluster, inputs={"events": sl.rows("in", time="ts", errors="reject", schema=schema)})

    put(cluster, {"ts": 1, "n": 1}, {"ts": 2, "n": 1.5})
    assert run_with(pa.float64()) == []
    put(cluster, {"ts": 1_000, "n": 1})
    for _ in range(2):
        with pytest.raises(sl.PipelineError, match="had 2 rows of in-0, but have 1"):
            run_with(pa.int64())
    assert run_with(pa.float64()) == [1, 2]


def test_table_key_in_several_partitions_resolves_to_newest_row(cluster: sl.Cluster) -> None:
    cluster.create_topic("table", num_partitions=2)
    now = cluster.clock.timestamp
    for key, newer in (("changed", {"v": "new"}), ("deleted", None)):
        put(cluster, {"v": "old"}, topic="table", key=key, partition=1, timestamp=now - 1)
        put(cluster, newer, topic="table", key=key, partition=0, timestamp=now)
    send(cluster, [1])
    inputs = {"events": "in", "known": sl.table("table")}
    pipeline(cluster, "SELECT v FROM events, known", inputs=inputs, window=None).run(until="latest")
    assert written(cluster, column="v") == ["new"]


def test_scheduled_runs_wait_for_idle_partition_and_leave_no_lag(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", num_partitions=2)
    for end in (2_000, 4_000):
        send(cluster, [end - 1_000, end])
        assert run(cluster, idle="100ms") == list(range(1_000, end, 1_000))
    run(cluster, idle="100ms")
    assert cluster.admin().committed_offsets("p")["in", 0].offset == 4


def test_pipeline_continues_after_a_week_without_rows(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", retention_ms=-1)
    with pipeline(cluster, window=None).start() as live:
        for count in (1, 2):
            send(cluster, [count])
            until("the row is written", lambda count=count: live.status().written == count)
            cluster.clock.advance("8d" if count == 1 else "0s")


def test_oversized_rejected_row_is_reported_without_its_content(cluster: sl.Cluster) -> None:
    put(cluster, {"ts": 5_000, "text": ""}, {"ts": 1, "text": "x" * 1_048_400}, {"ts": 2, "text": "short"})
    run(cluster, inputs={"events": sl.rows("in", time="ts")})
    assert [row and row["text"] for row in written(cluster, "p-rejected", "row")] == [None, "short"]


def test_a_sum_of_integers_is_written_as_protobuf(cluster: sl.Cluster) -> None:
    send(cluster, [1, 2, 1_000])
    inputs = {"events": sl.rows("in", time="ts", schema=TIMES)}
    pipeline(cluster, "SELECT sum(ts) AS total FROM events", inputs=inputs, value_format="protobuf").run(until="latest")
    assert cluster.topic("out").to_pyarrow(value_format="schema")["total"].to_pylist() == [3]


def test_sql_resolves_column_names_that_differ_only_in_case(cluster: sl.Cluster) -> None:
    put(cluster, {"Offset": 99, "ts": 0, "at": 5_000, "id": 1, "ID": 2})

    def preview(query: str, columns: Any) -> Any:
        inputs = {"events": sl.rows("in", time="ts", columns=columns)}
        return pipeline(cluster, query, inputs=inputs).preview(frame="pyarrow").to_pylist()

    columns = {"offset": "offset", "Offset": "Offset", "ts": "at"}
    assert preview('SELECT "Offset" AS n, epoch(window_start) AS s FROM events', columns) == [{"n": 99, "s": 5}]
    with pytest.raises(sl.PipelineError, match="id and ID, which SQL treats as the same name"):
        preview("FROM events", None)
    with pytest.raises(sl.PipelineError, match="is UHUGEINT"):
        preview("SELECT md5_number('a') FROM events", columns)


@pytest.mark.parametrize("way", ["start", "reset", "preview"])
def test_start_time_yields_complete_windows_including_margins(cluster: sl.Cluster, way: str) -> None:
    base = cluster.clock.timestamp // 60_000 * 60_000 - 600_000
    with cluster.producer() as producer:
        for second in (-130, -30, 1, -1, 20, -125, 40, 200):
            producer.send("in", {"second": second}, timestamp=base + second * 1000, partition=0)
    start = dt.datetime.fromtimestamp(base / 1000 + 30, dt.UTC)
    query = """SELECT count(*) AS n, (FROM earlier e SELECT count(*) WHERE e.window_start = w - INTERVAL 1 MINUTE) AS m
        FROM (SELECT window_start AS w FROM events) GROUP BY w ORDER BY w"""
    inputs = {"events": sl.rows("in", partitions=[0]), "earlier": sl.rows("in", partitions=[0], before="1m")}
    counts = pipeline(
        cluster, query, inputs=inputs, window="1m", lateness="2m", start=start if way == "start" else "earliest"
    )
    if way == "preview":
        with pytest.warns(UserWarning, match="1 late"):
            assert counts.preview(start, frame="pyarrow").to_pydict() == {"n": [3, 1], "m": [2, 0]}
        return
    if way == "reset":
        counts.reset(start)
    counts.run(until="latest")
    assert (written(cluster, column="n"), written(cluster, column="m")) == ([3], [2])


def test_start_offset_that_may_split_a_window_warns(cluster: sl.Cluster) -> None:
    send(cluster, [1, 2, 1001])
    with pytest.warns(UserWarning, match="first windows and margins may be incomplete"):
        assert run(cluster, start={0: 1}) == [2]


@pytest.mark.parametrize(
    "cells",
    [
        pd.Categorical(pd.period_range("2020-01", periods=2, freq="M")),
        [dt.date(2020, 1, 1), dt.datetime(2020, 1, 1, 5)],
        ["a", b"b"],
        [{1: 2}, 3],
        pd.cut([1, 2], [0, 1, 2]),
    ],
)
def test_dataframe_result_is_written_the_same_as_by_send_table(cluster: sl.Cluster, cells: Any) -> None:
    frame = pd.DataFrame({"ts": [1, 2], "cell": cells})
    send(cluster, [1, 1001])
    pipeline(cluster, lambda events: frame).run(until="latest")
    with cluster.producer() as producer:
        producer.send_table("sent", frame)
    ours, sent = (cluster.topic(name).scan().to_pyarrow()["value"].to_pylist() for name in ("out", "sent"))
    assert sorted(map(json.loads, ours), key=str) == sorted(map(json.loads, sent), key=str)


def test_invalid_keys_and_results_raise_instead_of_being_written(cluster: sl.Cluster) -> None:
    send(cluster, [1, 1001])
    with pytest.raises(ValueError, match="pandas probably converted integers to floats"):
        run(cluster, lambda events: pd.DataFrame({"k": [100, None]}), key="k")
    with pytest.raises(sl.PipelineError, match="has no column 'k'"):
        pipeline(cluster, key="k").preview()
    with pytest.raises(ValueError, match="has no entry for the output topic out"):
        pipeline(cluster, key={"ouy": "ts"})
    with pytest.raises(sl.PipelineError, match="named 'ts'"):
        run(cluster, "SELECT ts, ts FROM events")
    send(cluster, [10**11])
    with pytest.raises(sl.PipelineError, match="too many for a query that includes empty windows"):
        pipeline(cluster, "SELECT window_start FROM windows").preview()


def test_unparsable_time_rejects_only_its_own_row(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        for ts in (1, "n/a", "2", 1001):
            producer.send("in", {"ts": ts}, partition=0)
    inputs = {"events": sl.rows("in", time="ts", partitions=[0], errors="reject")}
    status = pipeline(cluster, inputs=inputs).run(until="latest")
    assert (status.written, status.rejected) == (2, 1)


@pytest.mark.parametrize("value_format", ["avro", "json-schema", "protobuf"])
def test_a_column_of_nulls_gets_its_type_later(cluster: sl.Cluster, value_format: str) -> None:
    for ts, note in enumerate([None, "late", None]):
        send(cluster, [ts])
        frame = pd.DataFrame({"ts": [ts], "note": [note]})
        pipeline(cluster, lambda events: frame, window=None, value_format=value_format).run(until="latest")  # noqa: B023
    notes = cluster.topic("out").scan(value_format="schema").to_pyarrow().sort_by("ts")["note"]
    assert notes.to_pylist() == [None, "late", None]


def test_table_input_keeps_updating_while_no_rows_arrive(cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    read, positions = KeptTable.read, []

    def noting(table: KeptTable, ends: Any) -> None:
        read(table, ends)
        positions.append(table.next_offsets.get(0))

    monkeypatch.setattr(KeptTable, "read", noting)
    put(cluster, {"country": "NO"}, topic="users", key="ada")
    send(cluster, [])
    inputs = {"events": sl.rows("in", schema=TIMES), "users": sl.table("users", key="user")}
    with pipeline(
        cluster, "SELECT ts, country FROM events LEFT JOIN users ON true", inputs=inputs, window=None
    ).start() as live:
        send(cluster, [1])
        until("the row is joined", lambda: live.status().written)
        put(cluster, None, topic="users", key="ada")
        until("the table has read the tombstone", lambda: 2 in positions)
        cluster.admin().delete_records({("users", 0): 2})
        send(cluster, [2])
        until("the row is joined", lambda: live.status().written == 2)
    settle(cluster, "p")
    assert written(cluster, column="country") == ["NO", None]


@pytest.mark.parametrize(
    ("old", "new", "texts"),
    [
        (pa.array([2**53 + 1]), pa.array([0.5]), ["9007199254740993", "0.5"]),
        (pa.array([5]), pa.array([{"int": 6}]), ["5", '{"int":6}']),
        (pa.array([5]), pa.array([6], pa.timestamp("ms")), ["5", "1970-01-01 00:00:00.006"]),
    ],
)
@pytest.mark.filterwarnings("ignore:a is read as text because double cannot represent")
def test_concat_converts_columns_without_a_common_type_to_strings(old: Any, new: Any, texts: list[str]) -> None:
    joined = concat([pa.table({"a": cells, "ts": [1]}) for cells in (old, new)])
    assert joined.to_pydict() == {"a": texts, "ts": [1, 1]}


@pytest.mark.parametrize(
    ("old", "new", "kind"),
    [
        (pa.array([-1]), pa.array([2**63], pa.uint64()), pa.decimal128(20, 0)),
        (pa.array([1], pa.int32()), pa.array([0.5], pa.float32()), pa.float64()),
        (pa.array([1], pa.decimal128(20, 0)), pa.array([2], pa.uint64()), None),
        (pa.array([b"a"], pa.large_binary()), pa.array([b"bc"], pa.binary(2)), pa.large_binary()),
        (pa.array([[{"n": -1}]]), pa.array([[{"n": 2**63}]], pa.list_(pa.struct({"n": pa.uint64()}))), None),
    ],
)
def test_concat_unifies_column_types_like_a_scan(old: Any, new: Any, kind: pa.DataType | None) -> None:
    joined = concat([pa.table({"a": cells}) for cells in (old, new)])["a"]
    assert joined.to_pylist() == old.to_pylist() + new.to_pylist()
    assert kind in (None, joined.type)


def test_restart_with_sql_macro_and_deleted_records_does_not_warn(cluster: sl.Cluster) -> None:
    query = "CREATE MACRO twice(n) AS 2 * n; SELECT twice(ts) AS ts FROM events"
    send(cluster, [1, 2])
    assert run(cluster, query, window=None, batch_rows=1) == [2, 4]
    cluster.admin().delete_records({("in", 0): 2})
    send(cluster, [3])
    assert run(cluster, query, window=None) == [2, 4, 6]


def test_table_falls_back_to_record_key_if_value_has_no_key_column(cluster: sl.Cluster) -> None:
    put(cluster, {"c": "NO"}, topic="users", key="ada")
    put(cluster, {"c": "SE", "k": "bob"}, topic="users", key="bob")
    put(cluster, None, topic="users", key=b"\xff")
    put(cluster, {"k": "ada"}, {"k": "bob"})
    inputs = {"events": "in", "users": sl.table("users", key="k")}
    joined = pipeline(cluster, "SELECT c FROM events LEFT JOIN users USING (k)", inputs=inputs, window=None).preview()
    assert sorted(joined["c"]) == ["NO", "SE"]


def test_columns_named_like_time_columns_keep_their_values(cluster: sl.Cluster) -> None:
    frames = {"events": pa.table({"ts": [1, 2], "window_start": ["a", "b"]})}
    query = 'SELECT window_start, list(ts ORDER BY ts) AS ts, max("value.window_start") AS own FROM events GROUP BY 1'
    found = pipeline(cluster, query, inputs=INFERRED).apply(frames, frame="pyarrow")
    assert found.select(["ts", "own"]).to_pylist() == [{"ts": [1, 2], "own": "b"}]
    with pytest.raises(sl.PipelineError, match="cast it to VARCHAR"):
        pipeline(cluster, "SELECT '12:00:00+02'::timetz AS t FROM events").apply(frames)


def test_renamed_window_start_is_sorted_and_times_round_down(cluster: sl.Cluster) -> None:
    frames = {"events": pa.table({"ts": ["1965-12-31T23:59:59.9999999Z", "1966-01-01T00:00:01Z"]})}
    query = "SELECT window_start AS second FROM events ORDER BY 1 DESC"
    found = pipeline(cluster, query, inputs=INFERRED).apply(frames)
    assert [moment.year for moment in found["second"]] == [1965, 1966]


def test_field_named_timestamp_is_the_default_event_time(cluster: sl.Cluster) -> None:
    put(cluster, {"ts": 1, "timestamp": 5_000})
    query = "SELECT epoch(window_start) FROM events"
    assert pipeline(cluster, query, inputs={"events": "in"}).preview().item() == 5


def test_nested_values_pass_through_pandas_unchanged(cluster: sl.Cluster) -> None:
    def same(events: pd.DataFrame) -> pd.DataFrame:
        return events

    table = pa.table(
        {
            "map": pa.array([[("a", "b")]], pa.map_(pa.string(), pa.string())),
            "times": pa.array([[1]], pa.list_(pa.timestamp("ns", "UTC"))),
            "inner": pa.array([{"x": 0.1}], pa.struct({"x": pa.float32()})),
        }
    )
    passing = pipeline(cluster, same, inputs={"events": "in"}, window=None)
    assert passing.apply({"events": table}, frame="pyarrow").equals(table)


@pytest.mark.parametrize(("api", "topic"), [("DescribeConfigs", None), ("Metadata", "copy-state")])
def test_first_run_retries_until_new_topic_metadata_is_available(
    cluster: sl.Cluster, api: str, topic: str | None
) -> None:
    put(cluster, {"n": 1})
    with sl.connect(cluster.bootstrap_servers) as client:
        copy = client.pipeline("copy", "SELECT n FROM events", inputs={"events": "in"}, output="out")
        fault = cluster.brokers[0].fail_requests(api, error="UNKNOWN_TOPIC_OR_PARTITION", topic=topic, times=4)
        copy.run(until="latest")
        assert fault.remaining == 0
    assert cluster.topic("out").to_pyarrow(value_format="json")["n"].to_pylist() == [1]
