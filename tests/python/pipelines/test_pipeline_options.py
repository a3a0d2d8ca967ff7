"""Each option of a pipeline means the same in `run`, `start`, `preview` and `apply`, and for nested types."""

import datetime as dt
import json
from collections.abc import Iterator
from typing import Any

import duckdb
import pandas as pd
import pyarrow as pa
import pytest

import strandline as sl
from strandline._jobs import service
from strandline.pipeline._times import parse_times
from support.pipelines import pipeline, run, send, written
from support.waiting import until

UTC = dt.timezone.utc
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
    return [json.loads(it) for it in cluster.topic(topic).scan().to_pyarrow()["value"].to_pylist()]


def fields(events: pa.Table) -> pa.Table:
    return events.select([it for it in events.column_names if it not in (*RECORD, "window_start")])


def applied(query: Any, **options: Any) -> Any:
    made = sl.Pipeline(None, "p", query, inputs={"events": "in"}, output="out", **options)
    return made.apply({"events": pa.table({"n": [1]})}, frame="pyarrow")


def test_start_returns_with_latest_fixed(cluster: sl.Cluster) -> None:
    send(cluster, [0])
    with cluster.producer(linger_ms=0) as producer, pipeline(cluster, window=None, start="latest").start() as live:
        producer.send("in", {"ts": 1}).result()
        until("the row is written", lambda: live.status().written)
    assert run(cluster, window=None) == [1]


@pytest.mark.filterwarnings("ignore:start is offset 2")
@pytest.mark.parametrize("by_reset", [False, True])
@pytest.mark.parametrize("kind", ["time", "offset", "list", "dict"])
def test_a_start_that_is_not_reached_yet_is_kept(cluster: sl.Cluster, kind: str, by_reset: bool) -> None:
    soon = dt.datetime.now(UTC) + dt.timedelta(minutes=10)
    start = {"time": soon, "offset": 2, "list": [2], "dict": {0: 2}}[kind]
    send(cluster, [0])
    if by_reset:
        pipeline(cluster).reset(start)
    assert run(cluster, window=None, start="earliest" if by_reset else start) == []
    send(cluster, [1])
    put(cluster, {"ts": 2}, timestamp=int(soon.timestamp() * 1000) + 1000)
    assert run(cluster, window=None) == [2]


def test_times_select_the_records_of_a_scan(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", retention_ms=-1)
    for time in (1000, 3000, 1500, 9000, 4000):
        put(cluster, {"ts": time}, timestamp=time)
    start, end = (dt.datetime.fromtimestamp(it, UTC) for it in (2, 5))
    assert cluster.topic("in").scan(start, end, value_format="json").to_pyarrow()["ts"].to_pylist() == [3000, 4000]
    assert pipeline(cluster, window=None).preview(start, end)["ts"].to_pylist() == [3000, 4000]
    assert run(cluster, window=None, start=start) == [3000, 9000, 4000]


@pytest.mark.parametrize("start", [{1: 1}, 1])
def test_offsets_for_some_partitions(cluster: sl.Cluster, start: Any) -> None:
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
def test_an_input_has_the_same_columns_everywhere(cluster: sl.Cluster, options: Any, expected: Any) -> None:
    rows, seen = [ODD, {**ODD, "ts": 1001}], []

    def noting(events: pa.Table) -> None:
        seen.append(fields(events).to_pylist()[0])

    put(cluster, *rows)
    made = pipeline(cluster, noting, inputs={"events": sl.rows("in", **{"time": "ts", **options})})
    made.preview(check=False)
    made.apply({"events": pa.Table.from_pylist(rows)}, check=False)
    made.run(until="latest")
    assert repr(seen) == repr([expected] * 3)


def test_a_field_named_error_keeps_its_name_in_avro(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send_table("in", pa.table({"error": ["full"], "__op": ["c"]}), value_format="avro")
    inputs = {"events": sl.rows("in", value_format="schema", errors="reject")}
    pipeline(cluster, fields, inputs=inputs, window=None).run(until="latest")
    assert values(cluster) == [{"error": "full", "__op": "c"}]


def test_columns_can_rename_headers_and_name_what_is_missing(cluster: sl.Cluster) -> None:
    put(cluster, {"v": 1})
    renamed = pipeline(cluster, fields, inputs={"events": sl.rows("in", columns={"h": "headers"})}, window=None)
    assert renamed.preview().to_pylist() == [{"h": []}]
    with pytest.raises(sl.PipelineError, match="has no column 'w' for columns="):
        run(cluster, inputs={"events": sl.rows("in", columns=["w"])}, window=None)


@pytest.mark.parametrize("field", ["window_start", "timestamp"])
@pytest.mark.parametrize("is_listed", [False, True])
def test_the_time_has_the_name_that_the_query_uses(cluster: sl.Cluster, field: str, is_listed: bool) -> None:
    rows, name = [{field: 1}, {field: 1001}], f"value.{field}"
    put(cluster, *rows)
    inputs = {"events": sl.rows("in", time=name, columns=[name] if is_listed else None)}
    query = f'SELECT "{name}" AS ts FROM events'
    found = pipeline(cluster, query, inputs=inputs).apply({"events": pa.Table.from_pylist(rows)}, frame="pyarrow")
    assert (found["ts"].to_pylist(), run(cluster, query, inputs=inputs)) == ([1, 1001], [1])


def test_a_table_has_the_same_columns_everywhere(cluster: sl.Cluster) -> None:
    schema = pa.schema({"id": pa.int64(), "n": pa.int64()})
    inputs = {"events": "in", "known": sl.table("out", key="user", columns={"user": "id", "m": "n"}, schema=schema)}
    made = pipeline(cluster, "FROM known", inputs=inputs, window=None)
    rows = [{"id": 1, "n": 1}, {"id": 1, "n": 2}]
    send(cluster, [1])
    assert made.preview(frame="pyarrow").column_names == ["user", "m"]
    put(cluster, *rows, topic="out")
    frames = {"events": pa.table({"ts": [1]}), "known": pa.Table.from_pylist(rows)}
    for found in (made.preview(frame="pyarrow"), made.apply(frames, frame="pyarrow")):
        assert found.to_pylist() == [{"user": 1, "m": 2}]


def test_inputs_that_rename_other_times_each_report_their_rows(cluster: sl.Cluster) -> None:
    def inputs(*sources: str) -> Any:
        return {name: sl.rows("in", time="t", columns={"t": it}) for name, it in zip("ab", sources, strict=True)}

    put(cluster, {"x": 5000, "y": 5000}, {"x": 5001, "y": 1}, {"x": 6000, "y": 6000})
    pipeline(cluster, "FROM a", inputs=inputs("x", "y")).run(until="latest")
    assert written(cluster, "p-rejected", "input") == ["b"]
    with pytest.raises(sl.PipelineError, match="its time columns changed from"):
        run(cluster, "FROM a", inputs=inputs("x", "x"))


def test_forms_of_iso_8601() -> None:
    noon = dt.datetime(2024, 1, 2, 12, tzinfo=UTC)
    forms = {
        "20240102T120000Z": noon,
        "20240102T1400+0200": noon,
        "20240102T070000,5-05": noon.replace(microsecond=500_000),
        "2024-01-02t12:00:00z": noon,
        "2024-01-02 12:00:00,1234567891": noon.replace(microsecond=123_456),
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
    assert [parse_times(pa.chunked_array([[it]], pa.string()))[0].as_py() for it in forms] == list(forms.values())


def test_a_rejected_row_has_the_text_of_its_time(cluster: sl.Cluster) -> None:
    put(cluster, {"ts": "noon"}, {"ts": "999999999999999"})
    run(cluster, "FROM events", inputs={"events": sl.rows("in", time="ts", columns={"at": "ts"})})
    assert [it["row"] for it in values(cluster, "p-rejected")] == [{"at": "noon"}, {"at": "999999999999999"}]


@pytest.mark.parametrize("value", ["json", "schema"])
@pytest.mark.parametrize("window", [None, "1s"])
def test_a_first_record_of_junk_is_rejected(cluster: sl.Cluster, value: str, window: str | None) -> None:
    inputs = {"events": sl.rows("in", time="ts", value=value, errors="reject", columns=["ts"])}
    put(cluster, b"junk")
    assert pipeline(cluster, inputs=inputs, window=window).run(until="latest").rejected == 1
    with cluster.producer() as producer:
        producer.send_table("in", pa.table({"ts": [1, 1001]}), value_format="json" if value == "json" else "avro")
    assert run(cluster, inputs=inputs, window=window) == ([1] if window else [1, 1001])


@pytest.mark.parametrize("value", ["json", "schema"])
def test_much_junk_is_rejected_or_stops_it_with_advice(cluster: sl.Cluster, value: str) -> None:
    put(cluster, *[b"junk"] * 600)
    with pytest.raises(sl.PipelineError, match='errors="reject"'):
        run(cluster, inputs={"events": sl.rows("in", value=value)})
    inputs = {"events": sl.rows("in", value=value, errors="reject")}
    assert pipeline(cluster, inputs=inputs).run(until="latest").rejected == 600


def test_a_row_that_the_sample_misses_among_junk_has_its_fields(cluster: sl.Cluster) -> None:
    put(cluster, *[b"junk"] * 2345, {"ts": 1}, *[b"junk"] * 7000)
    assert run(cluster, inputs={"events": sl.rows("in", errors="reject")}, window=None) == [1]


@pytest.mark.parametrize("shape", ["%s", "{'a': [%s]}", "map {'k': %s}", "array_value(%s)", "union_value(a := %s)"])
def test_what_duckdb_exports_wrongly_is_refused_at_any_depth(shape: str) -> None:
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
    pipeline(cluster, query, window=None, value_format="protobuf").run(until="latest")
    found = cluster.topic("out").scan(value_format="schema", columns=["s", "l", "m"]).to_pyarrow()
    assert found.to_pylist() == [{"s": {"n": 3}, "l": [3], "m": [("k", 3)]}]


def test_names_that_sql_confuses_are_refused(cluster: sl.Cluster) -> None:
    put(cluster, {"s": [{"id": 1, "ID": 2}]})
    with pytest.raises(sl.PipelineError, match="which SQL treats as the same name"):
        run(cluster, "FROM events", inputs={"events": "in"}, window=None)
    with pytest.raises(ValueError, match="differ only in case"):
        pipeline(cluster, "FROM a", inputs={"a": "in", "A": "other"})


def test_pandas_keeps_an_index_without_a_name_and_nested_integers() -> None:
    assert applied(lambda events: pd.DataFrame({"n": [1]}, index=["a"])).to_pylist() == [{"n": 1, "index": "a"}]

    def same(events: pd.DataFrame) -> pd.DataFrame:
        return events

    rows = [{"l": [2**53 + 1, None], "s": {"n": 2**53 + 1}}, {"l": [], "s": {"n": None}}]
    made = sl.Pipeline(None, "p", same, inputs={"events": "in"}, output="out")
    assert made.apply({"events": pa.Table.from_pylist(rows)}, frame="pyarrow").to_pylist() == rows


def test_a_time_that_cannot_be_written_is_named(cluster: sl.Cluster) -> None:
    send(cluster, [1])
    with pytest.raises(sl.PipelineError, match="could not write"):
        run(cluster, lambda events: pa.table({"t": pa.array([2**63 - 1], pa.timestamp("us"))}), window=None)


def test_results_cannot_go_to_the_state(cluster: sl.Cluster) -> None:
    with pytest.raises(ValueError, match="must not be its state topic"):
        pipeline(cluster, output="p-state")
    with pytest.raises(sl.PipelineError, match="which is its state topic"):
        applied(lambda events: {"p-state": events})


@pytest.mark.parametrize("is_created_again", [False, True])
def test_a_deleted_state_stops_it_and_the_advice_doubles_nothing(cluster: sl.Cluster, is_created_again: bool) -> None:
    send(cluster, [1])
    made = pipeline(cluster, window=None)
    live = made.start()
    until("the group has the offsets", lambda: cluster.topic("in").scan(sl.committed("p")).count() == 0)
    cluster.topic("p-state").delete()
    if is_created_again:
        cluster.create_topic("p-state", config={"cleanup.policy": "compact"})
    send(cluster, [2])
    with pytest.raises(sl.PipelineError, match="its topic p-state was deleted"):
        live.wait(60)
    made.reset(sl.committed("p"))
    assert run(cluster, window=None) == [1, 2]
    cluster.topic("p-state").delete()
    with pytest.warns(UserWarning, match="may write duplicate results"):
        run(cluster, window=None)


def test_a_closed_client_in_the_query_is_no_quiet_end(cluster: sl.Cluster) -> None:
    send(cluster, [1])
    producer = cluster.producer()
    producer.close()
    with pytest.raises(sl.errors.ClosedError):
        pipeline(cluster, lambda events: producer.send("other", "x"), window=None).start().wait(60)


def test_the_command_runs_a_writer_before_its_reader(cluster: sl.Cluster) -> None:
    second = cluster.pipeline("second", "FROM out", inputs={"out": "out"}, output="end")
    assert list(service._in_order({"second": second, "p": pipeline(cluster)})) == ["p", "second"]


@pytest.mark.parametrize("window", ["1.5ms", dt.timedelta(seconds=1) / 64])
def test_a_window_is_not_rounded(window: Any) -> None:
    with pytest.raises(ValueError, match="it must be a whole number of milliseconds"):
        sl.Pipeline(None, "p", "FROM events", inputs={"events": "in"}, window=window, output="out")


def test_intervals_are_previewed() -> None:
    query = "SELECT window_start, to_days(1) + to_seconds(count(*)) AS span FROM events GROUP BY ALL"
    spans = sl.Pipeline(None, "p", query, inputs={"events": sl.rows("in", time="ts")}, window="1s", output="out")
    found = spans.apply({"events": pa.table({"ts": [0, 1, 1000]})})
    assert found["span"].to_list() == [dt.timedelta(days=1, seconds=2), dt.timedelta(days=1, seconds=1)]
