"""Pipeline options behave the same in `run`, `start`, `preview` and `apply`, and with nested types."""

import datetime as dt
import json
from collections.abc import Iterator
from typing import Any

import duckdb
import pandas as pd
import pyarrow as pa
import pytest

import strandline as sl
from strandline._base.times import parse_times
from strandline._jobs import service
from support.pipelines import pipeline, run, send, written
from support.waiting import until

UTC = dt.UTC
RECORD = ("partition", "offset", "timestamp", "key")


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


def put(cluster: sl.Cluster, *rows: Any, topic: str = "in", **options: Any) -> None:
    with cluster.producer() as producer:
        for row in rows:
            producer.send(topic, row, **{"partition": 0, **options})


def values(cluster: sl.Cluster, topic: str = "out") -> list[Any]:
    return [json.loads(value) for value in cluster.topic(topic).scan().to_pyarrow()["value"].to_pylist()]


def fields(events: pa.Table) -> pa.Table:
    return events.select([name for name in events.column_names if name not in (*RECORD, "window_start")])


def applied(query: Any, **options: Any) -> Any:
    job = sl.Pipeline(None, "p", query, inputs={"events": "in"}, output="out", **options)
    return job.apply({"events": pa.table({"n": [1]})}, frame="pyarrow")


def test_start_resolves_latest_offsets_before_returning(cluster: sl.Cluster) -> None:
    send(cluster, [0])
    with cluster.producer(linger_ms=0) as producer, pipeline(cluster, window=None, start="latest").start() as live:
        producer.send("in", {"ts": 1}).result()
        until("the row is written", lambda: live.status().written)
    assert run(cluster, window=None) == [1]


@pytest.mark.matrix
@pytest.mark.filterwarnings("ignore:start is offset 2")
@pytest.mark.parametrize("by_reset", [False, True])
@pytest.mark.parametrize("kind", ["time", "offset"])
def test_future_start_position_is_preserved_across_runs(cluster: sl.Cluster, kind: str, by_reset: bool) -> None:
    soon = dt.datetime.now(UTC) + dt.timedelta(minutes=10)
    start = soon if kind == "time" else 2
    send(cluster, [0])
    if by_reset:
        pipeline(cluster).reset(start)
    assert run(cluster, window=None, start="earliest" if by_reset else start) == []
    send(cluster, [1])
    put(cluster, {"ts": 2}, timestamp=int(soon.timestamp() * 1000) + 1000)
    assert run(cluster, window=None) == [2]


@pytest.mark.parametrize("start", [[2], {0: 2}])
def test_partition_offsets_past_the_end_are_rejected(cluster: sl.Cluster, start: Any) -> None:
    send(cluster, [0])
    with pytest.raises(sl.errors.OffsetOutOfRangeError, match="offset 2 of in-0, which ends at 1"):
        run(cluster, window=None, start=start)


def test_start_and_end_times_select_the_same_records_as_a_scan(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", retention_ms=-1)
    for time in (1000, 3000, 1500, 9000, 4000):
        put(cluster, {"ts": time}, timestamp=time)
    start, end = (dt.datetime.fromtimestamp(seconds, UTC) for seconds in (2, 5))
    assert cluster.topic("in").scan(start, end, value_format="json").to_pyarrow()["ts"].to_pylist() == [3000, 4000]
    assert pipeline(cluster, window=None).preview(start, end)["ts"].to_pylist() == [3000, 4000]
    assert run(cluster, window=None, start=start) == [3000, 9000, 4000]


@pytest.mark.parametrize("start", [{1: 1}, 1])
def test_start_offsets_apply_to_a_subset_of_partitions(cluster: sl.Cluster, start: Any) -> None:
    cluster.create_topic("in", num_partitions=2)
    send(cluster, [1, 2], partition=1)
    options = {"inputs": {"events": sl.rows("in", partitions=[1])}, "window": None}
    assert pipeline(cluster, **options).preview(start)["ts"].to_pylist() == run(cluster, start=start, **options) == [2]


ODD = {"ts": 1, "value.error": "a", "error": "b", "__typename": "c", "__time": "d", "__offset": "e", "value.x": "f"}


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, ODD),
        ({"errors": "reject"}, ODD),
        ({"errors": "reject", "columns": ["ts", "error"]}, {"ts": 1, "error": "b"}),
        ({"columns": {"at": "ts", "n": "offset"}, "time": "at"}, {"at": 1, "n": 0}),
        ({"columns": "error", "time": "value.ts"}, {"error": "b"}),
        ({"schema": pa.schema({"ts": pa.float64(), "more": pa.string()})}, {"ts": 1.0, "more": None}),
    ],
)
def test_input_columns_match_in_preview_apply_and_run(cluster: sl.Cluster, options: Any, expected: Any) -> None:
    rows, seen = [ODD, {**ODD, "ts": 1001}], []

    def noting(events: pa.Table) -> None:
        seen.append(fields(events).to_pylist()[0])

    put(cluster, *rows)
    job = pipeline(cluster, noting, inputs={"events": sl.rows("in", **{"time": "ts", **options})})
    job.preview(check=False)
    job.apply({"events": pa.Table.from_pylist(rows)}, check=False)
    job.run(until="latest")
    assert repr(seen) == repr([expected] * 3)


def test_a_field_named_error_keeps_its_name_in_avro(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send_table("in", pa.table({"error": ["full"], "__op": ["c"]}), value_format="avro")
    inputs = {"events": sl.rows("in", value_format="schema", errors="reject")}
    pipeline(cluster, fields, inputs=inputs, window=None).run(until="latest")
    assert values(cluster) == [{"error": "full", "__op": "c"}]


def test_columns_can_rename_headers_and_reports_missing_columns(cluster: sl.Cluster) -> None:
    put(cluster, {"v": 1})
    renamed = pipeline(cluster, fields, inputs={"events": sl.rows("in", columns={"h": "headers"})}, window=None)
    assert renamed.preview().to_pylist() == [{"h": []}]
    with pytest.raises(sl.PipelineError, match="has no column 'w' for columns="):
        run(cluster, inputs={"events": sl.rows("in", columns=["w"])}, window=None)


@pytest.mark.matrix
@pytest.mark.parametrize("field", ["window_start", "timestamp"])
@pytest.mark.parametrize("is_listed", [False, True])
def test_time_option_uses_the_same_column_name_as_the_query(cluster: sl.Cluster, field: str, is_listed: bool) -> None:
    rows, name = [{field: 1}, {field: 1001}], f"value.{field}"
    put(cluster, *rows)
    inputs = {"events": sl.rows("in", time=name, columns=[name] if is_listed else None)}
    query = f'SELECT "{name}" AS ts FROM events'
    found = pipeline(cluster, query, inputs=inputs).apply({"events": pa.Table.from_pylist(rows)}, frame="pyarrow")
    assert (found["ts"].to_pylist(), run(cluster, query, inputs=inputs)) == ([1, 1001], [1])


def test_table_columns_match_in_preview_and_apply(cluster: sl.Cluster) -> None:
    schema = pa.schema({"id": pa.int64(), "n": pa.int64()})
    inputs = {
        "events": "in",
        "known": sl.table("out", key="user", columns={"user": "id", "m": "n"}, schema=schema),
    }
    job = pipeline(cluster, "FROM known", inputs=inputs, window=None)
    rows = [{"id": 1, "n": 1}, {"id": 1, "n": 2}]
    send(cluster, [1])
    assert job.preview(frame="pyarrow").column_names == ["user", "m"]
    put(cluster, *rows, topic="out")
    frames = {"events": pa.table({"ts": [1]}), "known": pa.Table.from_pylist(rows)}
    for found in (job.preview(frame="pyarrow"), job.apply(frames, frame="pyarrow")):
        assert found.to_pylist() == [{"user": 1, "m": 2}]


def test_late_rows_are_tracked_per_input_with_renamed_time_columns(cluster: sl.Cluster) -> None:
    def inputs(*sources: str) -> Any:
        return {
            name: sl.rows("in", time="t", columns={"t": source}) for name, source in zip("ab", sources, strict=True)
        }

    put(cluster, {"x": 5000, "y": 5000}, {"x": 5001, "y": 1}, {"x": 6000, "y": 6000})
    pipeline(cluster, "FROM a", inputs=inputs("x", "y")).run(until="latest")
    assert written(cluster, "p-rejected", "input") == ["b"]
    with pytest.raises(sl.PipelineError, match="its time columns changed from"):
        run(cluster, "FROM a", inputs=inputs("x", "x"))


def test_parse_times_accepts_iso_8601_variants_and_epoch_millis() -> None:
    noon = dt.datetime(2024, 1, 2, 12, tzinfo=UTC)
    forms = {
        "20240102T120000Z": noon,
        "20240102T1400+0200": noon,
        "20240102T070000,5-05": noon.replace(microsecond=500_000),
        "2024-01-02t12:00:00z": noon,
        "2024-01-02 12:00:00,1234567891": pd.Timestamp("2024-01-02 12:00:00.123456789Z"),
        "2024-01-02T13:00+01:00": noon,
        "2024-01-02 12:00:00 UTC": noon,
        "20240102": noon.replace(hour=0),
        "2024-02-30T00:00:00Z": None,
        "2024-01-02T12:00,5": None,
        "2024-01-02 12.30": None,
        "1704196800000": noon,
        "1704196800000.9": noon,
        "-1.5": dt.datetime(1969, 12, 31, 23, 59, 59, 998_000, tzinfo=UTC),
        "86400000": dt.datetime(1970, 1, 2, tzinfo=UTC),
        "1704196800000000": None,
        "+5": None,
        None: None,
    }
    assert parse_times(pa.chunked_array([list(forms)])).to_pylist() == list(forms.values())
    assert [parse_times(pa.chunked_array([[text]], pa.string()))[0].as_py() for text in forms] == list(forms.values())


def test_rejected_row_keeps_its_unparsed_time_string(cluster: sl.Cluster) -> None:
    put(cluster, {"ts": "noon"}, {"ts": "999999999999999"})
    run(cluster, "FROM events", inputs={"events": sl.rows("in", time="ts", columns={"at": "ts"}, errors="reject")})
    assert [rejected["row"] for rejected in values(cluster, "p-rejected")] == [
        {"at": "noon"},
        {"at": "999999999999999"},
    ]


@pytest.mark.matrix
@pytest.mark.parametrize("value", ["json", "schema"])
@pytest.mark.parametrize("window", [None, "1s"])
def test_undecodable_first_record_is_rejected(cluster: sl.Cluster, value: str, window: str | None) -> None:
    inputs = {"events": sl.rows("in", time="ts", value_format=value, errors="reject", columns=["ts"])}
    put(cluster, b"junk")
    assert pipeline(cluster, inputs=inputs, window=window).run(until="latest").rejected == 1
    with cluster.producer() as producer:
        producer.send_table("in", pa.table({"ts": [1, 1001]}), value_format="json" if value == "json" else "avro")
    assert run(cluster, inputs=inputs, window=window) == ([1] if window else [1, 1001])


@pytest.mark.parametrize("value", ["json", "schema"])
def test_all_undecodable_records_are_rejected_or_raise_with_a_hint(cluster: sl.Cluster, value: str) -> None:
    put(cluster, *[b"junk"] * 600)
    with pytest.raises(sl.PipelineError, match='errors="reject"'):
        run(cluster, inputs={"events": sl.rows("in", value_format=value)})
    inputs = {"events": sl.rows("in", value_format=value, errors="reject")}
    assert pipeline(cluster, inputs=inputs).run(until="latest").rejected == 600


def test_unsampled_valid_row_among_undecodable_rows_keeps_its_fields(cluster: sl.Cluster) -> None:
    put(cluster, *[b"junk"] * 2345, {"ts": 1}, *[b"junk"] * 7000)
    assert run(cluster, inputs={"events": sl.rows("in", errors="reject")}, window=None) == [1]


@pytest.mark.parametrize("shape", ["%s", "{'a': [%s]}", "map {'k': %s}", "array_value(%s)", "union_value(a := %s)"])
def test_values_duckdb_exports_incorrectly_are_rejected_at_any_depth(shape: str) -> None:
    wrong = ["'12:00:00+02'::TIMETZ", "'1'::BIT", "1::UHUGEINT", "'infinity'::TIMESTAMP_NS", "'-infinity'::DATE"]
    for cell in [*wrong, "'infinity'::TIMESTAMPTZ", "'-infinity'::TIMESTAMP_S"]:
        sql = f"SELECT {shape % cell} AS c"
        for query in (sql, lambda events, sql=sql: duckdb.sql(sql)):
            with pytest.raises(sl.PipelineError, match=r"column 'c' .* cast it to VARCHAR"):
                applied(query)
    assert applied(f"SELECT {shape % 'current_date'} AS c").num_rows == 1


@pytest.mark.filterwarnings("ignore:the query of pipeline .* would depend on timing")
def test_nested_sums_are_written_as_protobuf(cluster: sl.Cluster) -> None:
    send(cluster, [1, 2])
    query = "SELECT {'n': sum(ts)} AS s, [sum(ts)] AS l, map {'k': sum(ts)} AS m FROM events"
    pipeline(cluster, query, window=None, value_format="protobuf").run(until="latest", check=False)
    found = cluster.topic("out").scan(value_format="schema", columns=["s", "l", "m"]).to_pyarrow()
    assert found.to_pylist() == [{"s": {"n": 3}, "l": [3], "m": [("k", 3)]}]


def test_sql_rejects_names_that_differ_only_in_case(cluster: sl.Cluster) -> None:
    put(cluster, {"s": [{"id": 1, "ID": 2}]})
    with pytest.raises(sl.PipelineError, match="which SQL treats as the same name"):
        run(cluster, "FROM events", inputs={"events": "in"}, window=None)
    with pytest.raises(ValueError, match="differ only in case"):
        pipeline(cluster, "FROM a", inputs={"a": "in", "A": "other"})


def test_pandas_preserves_unnamed_index_and_nested_integers() -> None:
    assert applied(lambda events: pd.DataFrame({"n": [1]}, index=["a"])).to_pylist() == [{"n": 1, "index": "a"}]

    def same(events: pd.DataFrame) -> pd.DataFrame:
        return events

    rows = [{"l": [2**53 + 1, None], "s": {"n": 2**53 + 1}}, {"l": [], "s": {"n": None}}]
    job = sl.Pipeline(None, "p", same, inputs={"events": "in"}, output="out")
    assert job.apply({"events": pa.Table.from_pylist(rows)}, frame="pyarrow").to_pylist() == rows


def test_unwritable_timestamp_raises_pipeline_error(cluster: sl.Cluster) -> None:
    send(cluster, [1])
    with pytest.raises(sl.PipelineError, match="could not write"):
        run(cluster, lambda events: pa.table({"t": pa.array([2**63 - 1], pa.timestamp("us"))}), window=None)


def test_output_cannot_be_the_state_topic(cluster: sl.Cluster) -> None:
    with pytest.raises(ValueError, match="must not be its state topic"):
        pipeline(cluster, output="p-state")
    with pytest.raises(sl.PipelineError, match="which is its state topic"):
        applied(lambda events: {"p-state": events})


@pytest.mark.parametrize("is_created_again", [False, True])
def test_deleted_state_topic_fails_and_reset_avoids_duplicates(cluster: sl.Cluster, is_created_again: bool) -> None:
    send(cluster, [1])
    job = pipeline(cluster, window=None)
    live = job.start()
    until("the group has the offsets", lambda: cluster.topic("in").scan(sl.committed("p")).count() == 0)
    cluster.topic("p-state").delete()
    if is_created_again:
        cluster.create_topic("p-state", config={"cleanup.policy": "compact"})
    send(cluster, [2])
    with pytest.raises(sl.PipelineError, match="its topic p-state was deleted"):
        live.wait(60)
    job.reset(sl.committed("p"))
    assert run(cluster, window=None) == [1, 2]
    cluster.topic("p-state").delete()
    with pytest.raises(sl.PipelineError, match="topic out already contains records"):
        run(cluster, window=None)
    with pytest.warns(UserWarning, match="may write duplicate results"):
        run(cluster, window=None, start="earliest")


def test_closed_error_raised_by_the_query_is_not_swallowed(cluster: sl.Cluster) -> None:
    send(cluster, [1])
    producer = cluster.producer()
    producer.close()
    with pytest.raises(sl.errors.ClosedError):
        pipeline(cluster, lambda events: producer.send("other", "x"), window=None).start().wait(60)


def test_run_command_orders_upstream_pipelines_first(cluster: sl.Cluster) -> None:
    second = cluster.pipeline("second", "FROM out", inputs={"out": "out"}, output="end")
    assert list(service._in_order({"second": second, "p": pipeline(cluster)})) == ["p", "second"]


@pytest.mark.parametrize("window", ["1.5ms", dt.timedelta(seconds=1) / 64])
def test_window_rejects_fractional_milliseconds(window: Any) -> None:
    with pytest.raises(ValueError, match="it must be a whole number of milliseconds"):
        sl.Pipeline(None, "p", "FROM events", inputs={"events": "in"}, window=window, output="out")


def test_apply_returns_intervals_as_timedeltas() -> None:
    query = "SELECT window_start, to_days(1) + to_seconds(count(*)) AS span FROM events GROUP BY ALL"
    spans = sl.Pipeline(None, "p", query, inputs={"events": sl.rows("in", time="ts")}, window="1s", output="out")
    found = spans.apply({"events": pa.table({"ts": [0, 1, 1000]})})
    assert found["span"].to_list() == [dt.timedelta(days=1, seconds=2), dt.timedelta(days=1, seconds=1)]
