"""Defaults, checks and warnings on a pipeline's first run."""

import datetime as dt
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import duckdb
import pandas as pd
import pyarrow as pa
import pytest

import strandline as sl
from strandline.pipeline._runner import Runner
from strandline.pipeline._sql import parsed
from strandline.pipeline._writer import MicroBatchWriter
from strandline.types import Acl
from support.pipelines import TIMES, pipeline, run, send, written
from support.waiting import until

INFERRED = {"events": sl.rows("in", time="ts")}


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


def put(cluster: sl.Cluster, *rows: Any, topic: str = "in", **options: Any) -> None:
    with cluster.producer() as producer:
        for row in rows:
            producer.send(topic, row, **options)


@pytest.mark.parametrize("inputs", ["orders", ["orders"], sl.rows("orders"), (sl.rows("orders"),)])
def test_unnamed_input_is_named_after_its_topic(inputs: Any) -> None:
    job = sl.Pipeline(None, "p", "FROM orders", inputs=inputs)
    assert job.apply({"orders": pa.table({"n": [1]})}, frame="pyarrow").to_pylist() == [{"n": 1}]


def test_until_end_closes_windows_that_until_latest_leaves_open(
    cluster: sl.Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.create_topic("in", num_partitions=2)
    send(cluster, [100, 2500, 50, None, None])
    inputs = {
        "events": sl.rows("in", time="ts", errors="reject"),
        "later": sl.rows("in", time="ts", after="3s", errors="reject"),
    }
    job = pipeline(cluster, "SELECT ts FROM events", inputs=inputs, lateness="1s")
    status = job.run(until="latest")
    assert (status.used, status.rejected, status.waiting) == (0, 3, 4)
    messages = [record.getMessage() for record in caplog.records]
    assert [sum(text in line for line in messages) for text in ("(late)", "(no time)", "4 rows waiting")] == [1, 1, 1]
    status = job.run(until="end")
    assert (status.used, status.waiting, status.closed, written(cluster)) == (4, 0, 3000, [100, 2500])


def with_ends(events: pd.DataFrame) -> Any:
    return events.groupby(["window_start", "window_end"]).size().rename("n")


@pytest.mark.parametrize(
    "query", [with_ends, "SELECT window_start, window_end, count(*) AS n FROM events GROUP BY ALL"]
)
def test_window_end_is_added_only_if_the_query_uses_it(query: Any) -> None:
    frames = {"events": pa.table({"ts": [1, 2, 1001]})}
    found = sl.Pipeline(None, "p", query, inputs=INFERRED, window="1s").apply(frames, frame="pyarrow")
    assert [end.timestamp() for end in found["window_end"].to_pylist()] == [1, 2]
    every = sl.Pipeline(None, "p", "FROM events", inputs=INFERRED, window="1s").apply(frames, frame="pyarrow")
    assert every.column_names == ["ts", "window_start"]


@pytest.mark.matrix
@pytest.mark.parametrize("zone", ["Europe/Berlin", "Europe/London", "America/Sao_Paulo", "Asia/Kathmandu"])
@pytest.mark.parametrize(("window", "unit"), [("1d", "day"), ("1w", "week"), ("3 months", "quarter")])
def test_calendar_windows_match_duckdb_date_trunc(zone: str, window: str, unit: str) -> None:
    first = int(dt.datetime(2017, 1, 1, tzinfo=dt.UTC).timestamp() * 1000)
    times = pa.array(range(first, first + 400 * 86_400_000, 900_000), pa.timestamp("ms", "UTC"))
    query = f"""SELECT count(*) FILTER (window_start = date_trunc('{unit}', ts) AND ts < window_end) AS n,
        epoch_ms(window_start) AS a, epoch_ms(window_end) AS b
        FROM events GROUP BY window_start, window_end"""
    job = sl.Pipeline(None, "p", query, inputs=INFERRED, window=window, zone=zone)
    found = job.apply({"events": pa.table({"ts": times})}, frame="pyarrow", check=False).to_pydict()
    assert (sum(found["n"]), found["a"][1:]) == (len(times), found["b"][:-1])


def test_daily_window_closes_at_local_midnight_on_dst_change(cluster: sl.Cluster) -> None:
    put(cluster, *({"ts": f"2024-03-{time}"} for time in ("29T12:00+01", "31T00:00+01", "31T23:59+02")))
    query = """SELECT window_start, window_start::DATE::TEXT AS day, count(ts) AS n
        FROM windows LEFT JOIN events USING (window_start) GROUP BY ALL"""
    options: dict[str, Any] = {"query": query, "inputs": INFERRED, "window": "1d", "zone": "Europe/Berlin"}
    assert pipeline(cluster, **options).run(until="latest").written == 2
    put(cluster, {"ts": "2024-04-01T00:00+02"})
    pipeline(cluster, **options).run(until="latest")
    assert written(cluster, column="n") == [1, 0, 2]
    assert written(cluster, column="day") == ["2024-03-29", "2024-03-30", "2024-03-31"]
    for change, message in [({"window": "1h"}, "whole days"), ({"zone": "Berlin"}, "it must be a name")]:
        with pytest.raises(ValueError, match=message):
            pipeline(cluster, **options | change)


@pytest.mark.parametrize(
    ("query", "reads_windows"),
    [
        ("SELECT linux, windows FROM events -- from windows", False),
        ("SELECT 'ü, from windows' AS windows FROM events", False),
        ("WITH windows AS (FROM events) FROM windows", False),
        ("CREATE TEMP TABLE windows AS FROM events; FROM windows", False),
        ("WITH windows AS (FROM windows LIMIT 1) FROM windows", True),
        ('FROM events, "Windows" w', True),
        ("FROM /* all */ windows/**/ JOIN events USING (window_start)", True),
        ("CREATE TEMP TABLE w AS (FROM windows); FROM w", True),
        ("PIVOT (FROM windows JOIN events USING (window_start)) ON kind", True),
        ("PIVOT windows ON window_end", True),
    ],
)
def test_reads_windows_detects_only_the_windows_table(query: str, reads_windows: bool) -> None:
    assert parsed(query).reads_windows == reads_windows


def test_sql_may_read_an_attached_database_and_not_write_to_it(tmp_path: Path) -> None:
    with duckdb.connect(tmp_path / "shop.db") as database:
        database.execute("CREATE TABLE sales AS SELECT 7 AS n")

    def applied(statement: str) -> Any:
        query = f"ATTACH IF NOT EXISTS '{tmp_path / 'shop.db'}' AS shop; {statement}; FROM events, shop.sales"
        return sl.Pipeline(None, "p", query, inputs="events").apply({"events": pa.table({"ts": [1]})}, frame="pyarrow")

    assert applied("CREATE TABLE own AS FROM events; INSERT INTO own VALUES (1)").to_pylist() == [{"ts": 1, "n": 7}]
    for statement in ("INSERT INTO shop.sales FROM events", "CREATE TABLE shop.more AS FROM events"):
        with pytest.raises(sl.PipelineError, match="would be rolled back"):
            applied(statement)


@pytest.mark.parametrize(
    ("query", "rows", "options", "message"),
    [
        ("SELECT amuont FROM events", [{"ts": 1}], {}, "its next call may fail"),
        ("SELECT ts FROM events", [{"ts": 1}], {"key": "user"}, "has no column 'user'"),
    ],
)
def test_a_run_warns_of_a_likely_mistake(
    cluster: sl.Cluster, query: str, rows: Any, options: Any, message: str
) -> None:
    put(cluster, *rows)
    with pytest.warns(UserWarning, match=message):
        pipeline(cluster, query, inputs=INFERRED, **options).run(until="latest")


def test_missing_time_column_raises_without_a_window(cluster: sl.Cluster) -> None:
    put(cluster, {"at": 1})
    with pytest.raises(sl.PipelineError, match=r"no time column 'ts'.* correct time=, or omit it"):
        pipeline(cluster, "FROM events", inputs=INFERRED, window=None).run(until="latest")
    assert pipeline(cluster, "FROM events", inputs={"events": "in"}, window=None).run(until="latest").written == 1


@pytest.mark.parametrize("advice", ["start", "compact"])
def test_table_that_has_lost_keys_to_retention_raises(cluster: sl.Cluster, advice: str) -> None:
    send(cluster, [1])
    cluster.create_topic("known", retention_ms="7d")
    with cluster.producer() as producer:
        producer.send_table("known", [{"id": "a"}, {"id": "b"}], key="id")
    cluster.admin().delete_records({("known", 0): 1})

    query = "SELECT id FROM events, known"
    options = {"inputs": {"events": "in", "known": sl.table("known", key="id")}, "window": None}
    with pytest.raises(sl.PipelineError, match="has lost the keys that did not change"):
        pipeline(cluster, query, **options).run(until="latest")

    if advice == "start":
        with pytest.warns(UserWarning, match="loses keys"):
            pipeline(cluster, query, start="earliest", **options).run(until="latest")
    else:
        cluster.admin().alter_configs(topic="known", set={"cleanup.policy": "compact"})
        pipeline(cluster, query, **options).run(until="latest")
    assert written(cluster, column="id") == ["b"]


@pytest.mark.parametrize(
    ("query", "rows", "message"),
    [
        ("SELECT count(*) AS ts FROM events", [{"ts": 1}, {"ts": 1001}, {"ts": 2001}], "group by window_start"),
        ("SELECT ts FROM events", [{"ts": 1.7e9}], "to read them as seconds"),
        ("SELECT ts FROM events", [{"ts": "1700000000"}], "to read them as seconds"),
        ("SELECT ts, window_end FROM events", [{"ts": 1, "window_end": 2}], "is a field, not the end"),
    ],
)
def test_a_run_raises_instead_of_writing_a_wrong_result(
    cluster: sl.Cluster, query: str, rows: Any, message: str
) -> None:
    put(cluster, *rows)
    with pytest.raises(sl.PipelineError, match=message):
        pipeline(cluster, query, inputs=INFERRED).run(until="latest")
    assert cluster.topic("out").record_count == 0


def test_aggregate_without_window_raises_with_single_row_batches(cluster: sl.Cluster) -> None:
    send(cluster, [1, 2])
    with pytest.raises(sl.PipelineError, match="aggregates need a window"):
        run(cluster, "SELECT count(*) AS ts FROM events", window=None, batch_rows=1)


@pytest.mark.parametrize("denied", ["out", "p-rejected", "out-watermarks"])
def test_missing_write_permission_is_reported_at_startup(
    denied: str, caplog: pytest.LogCaptureFixture, recwarn: pytest.WarningsRecorder
) -> None:
    acls = [Acl("User:app", "ALL", kind, "*") for kind in ("TOPIC", "GROUP", "TRANSACTIONAL_ID")]
    acls.append(Acl("User:app", "WRITE", "TOPIC", denied, permission="DENY"))
    with (
        sl.Cluster(users={"app": "secret"}, acls=acls) as cluster,
        sl.connect(**cluster.client_config("app")) as client,
    ):
        send(cluster, [1])
        client.pipeline("p", "FROM events", inputs=INFERRED, window="1s", output="out").run(until="latest")
    messages = caplog.text + "".join(str(warning.message) for warning in recwarn)
    assert messages.count("lacks WRITE permission") == messages.count(f"WRITE permission on topic {denied},") == 1


def test_own_output_used_as_table_must_be_keyed_and_compacted(cluster: sl.Cluster) -> None:
    send(cluster, [1])
    inputs = {"events": "in", "own": sl.table("out", key="ts", schema=TIMES)}
    run(cluster, "SELECT ts FROM events", inputs=inputs, window=None, key="ts")
    assert cluster.topic("out").configs()["cleanup.policy"].value == "compact"
    with pytest.warns(UserWarning, match="has no key= for topic out"):
        run(cluster, "SELECT ts FROM events", inputs=inputs, window=None)
    cluster.topic("out").delete()
    cluster.create_topic("out", retention_ms="7d")
    with pytest.warns(UserWarning, match="set cleanup.policy to compact"):
        run(cluster, "SELECT ts FROM events", inputs=inputs, window=None, key="ts", start="earliest")


@pytest.mark.filterwarnings("ignore:pipeline 'p' starts after")
def test_only_start_position_is_fixed_before_first_query_call(cluster: sl.Cluster) -> None:
    send(cluster, [0])
    assert run(cluster, start="latest", window="1h") == []
    send(cluster, [100, 1500])
    with pytest.raises(sl.PipelineError, match="has no column 'st' to use as its event time"):
        run(cluster, start="latest", inputs={"events": sl.rows("in", time="st")})
    assert run(cluster, start="latest") == [100]


def test_live_pipeline_waits_for_input_topics_to_be_created(cluster: sl.Cluster) -> None:
    inputs = {"events": "in", "users": sl.table("users")}
    with pipeline(
        cluster, "SELECT ts, n FROM events, users", inputs=inputs, window=None, start="latest"
    ).start() as live:
        put(cluster, {"n": 1}, topic="users", key="ada")
        send(cluster, [1])
        until("the row is written", lambda: live.status().written)


def test_columns_can_select_a_field_missing_from_the_sample(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        for number in range(3000):
            producer.send("in", {"odd": "text" if number == 701 else 1} | ({"ts": 7} if number == 700 else {}))
    inputs = {"events": sl.rows("in", columns=["ts"])}
    assert run(cluster, "FROM events WHERE ts > 0", inputs=inputs, window=None, batch_rows=600) == [7]


@pytest.mark.parametrize("value", ["json", "debezium"])
def test_all_null_column_works_in_any_function_until_type_is_known(cluster: sl.Cluster, value: str) -> None:
    query = "SELECT max(n) + 1 AS n, bool_or(note LIKE 'a%') AS has FROM events GROUP BY window_start"
    job = pipeline(cluster, query, inputs={"events": sl.rows("in", time="ts", value_format=value)}, value_format="avro")
    for rows in ([(0, None), (1000, None)], [(1001, 9), (1002, 100), (2000, None)]):
        for row in ({"ts": ts, "n": n, "note": None} for ts, n in rows):
            put(cluster, row if value == "json" else {"op": "c", "after": row, "source": {"ts_ms": 1}})
        job.run(until="latest")
    assert cluster.topic("out").to_pyarrow(value_format="schema")["n"].to_pylist() == [None, 101]


def test_table_with_errors_null_continues_after_a_bad_record(cluster: sl.Cluster) -> None:
    inputs = {"events": "in", "known": sl.table("known", key="id", errors="null")}
    for value, key in [("oops", '{"id":1}'), ({"id": 2}, '{"id":2}'), ("{}", "3")]:
        put(cluster, value, topic="known", key=key)
    send(cluster, [1, 2, 3])
    assert run(cluster, "SELECT ts FROM events JOIN known ON id = ts ORDER BY ts", inputs=inputs, window=None) == [2, 3]


@pytest.mark.parametrize("before", ["_offsets_of", "load"])
def test_broker_timeout_is_fatal_only_on_first_request_of_a_run(monkeypatch: pytest.MonkeyPatch, before: str) -> None:
    timeouts: dict[str, Any] = {"default_api_timeout_ms": 500, "request_timeout_ms": 500, "max_block_ms": 500}
    with sl.Cluster(isolation="process") as cluster, sl.connect(cluster.bootstrap_servers, **timeouts) as client:
        send(cluster, [1])
        broker, original = cluster.brokers[0], getattr(MicroBatchWriter, before)

        def paused_once(store: MicroBatchWriter, *args: str) -> Any:
            monkeypatch.setattr(MicroBatchWriter, before, original)
            broker.pause()
            return original(store, *args)

        monkeypatch.setattr(MicroBatchWriter, before, paused_once)
        monkeypatch.setattr(Runner, "pause", lambda *_: broker.resume())
        job = client.pipeline("p", "SELECT ts FROM events", inputs=INFERRED, output="out")
        assert job.run(until="end").written == 1
        broker.pause()
        with pytest.raises(sl.errors.KafkaError):
            job.run(until="end")
        broker.resume()
