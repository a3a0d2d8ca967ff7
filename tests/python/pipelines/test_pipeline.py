"""The queries, inputs and outputs of pipelines, `preview`, and `strandline run`."""

import math
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pytest

import strandline as sl
from strandline._jobs import service
from support import soak
from support.pipelines import TIMES, copy, pipeline, run, send, written
from support.soak import sample
from support.waiting import until


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


def with_polars(events: pl.DataFrame) -> pl.DataFrame:
    return events.group_by("window_start").agg(pl.col("ts").sum())


def with_lazy_polars(events: pl.LazyFrame) -> pl.LazyFrame:
    assert isinstance(events, pl.LazyFrame)
    return events.group_by("window_start").agg(pl.col("ts").sum())


def with_pandas(events: pd.DataFrame) -> Any:
    return events.groupby("window_start")["ts"].sum()


def with_pyarrow(events: pa.Table) -> pa.Table:
    return events.group_by("window_start").aggregate([("ts", "sum")]).rename_columns({"ts_sum": "ts"})


SQL = "SELECT window_start, sum(ts) AS ts FROM events GROUP BY ALL"


@pytest.mark.parametrize("query", [with_polars, with_lazy_polars, with_pandas, with_pyarrow, SQL])
def test_all_query_types_return_the_same_rows(cluster: sl.Cluster, query: Any) -> None:
    send(cluster, [100, 200, 1100, 2500])
    assert pipeline(cluster, query).preview(frame="pyarrow")["ts"].to_pylist() == [300, 1100, 2500]
    assert cluster.admin().list_topics() == ["in"]
    assert run(cluster, query) == [300, 1100]


def test_windows_table_includes_empty_windows(cluster: sl.Cluster) -> None:
    send(cluster, [100, 3500])
    query = "SELECT window_start, count(ts) AS ts FROM windows LEFT JOIN events USING (window_start) GROUP BY ALL"
    assert run(cluster, query) == [1, 0, 0]


@pytest.mark.filterwarnings("ignore:the query of pipeline .* would depend on timing")
def test_a_function_can_write_several_topics(cluster: sl.Cluster) -> None:
    send(cluster, [1, 2])

    def split(events: Any) -> Any:
        is_first = pc.equal(events["ts"], 1)
        return {"out": copy(events).filter(is_first), "rest": copy(events).filter(pc.invert(is_first))}

    run(cluster, split, window=None, output=None)
    assert (written(cluster), written(cluster, "rest")) == ([1], [2])


def test_table_input_keeps_latest_row_per_key_across_restarts(cluster: sl.Cluster) -> None:
    seen = []

    def noting(events: Any, users: Any) -> Any:
        seen.append({row["user"]: row["score"] for row in users.to_pylist()})
        return copy(events)

    def change(**values: Any) -> None:
        with cluster.producer() as producer:
            for user, value in values.items():
                producer.send("users", value, key=user)
        send(cluster, [1])

    change(gone={"score": 1.5}, empty={"score": 2.5}, kept={"score": 3.5})
    joined = pipeline(
        cluster, noting, window=None, inputs={"events": "in", "users": sl.table("users", key_format="user")}
    )
    with joined.start() as live:
        until("the first call", lambda: live.status().written == 1)
        change(gone=None, empty="{}", kept={"score": 4.5})
        until("the second call", lambda: live.status().written == 2)
    change()
    joined.run(until="latest")
    assert seen == [{"gone": 1.5, "empty": 2.5, "kept": 3.5}, *[{"empty": None, "kept": 4.5}] * 2]


def test_missing_table_topic_fails_the_pipeline(cluster: sl.Cluster) -> None:
    send(cluster, [1])
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match="usres"):
        run(cluster, "FROM events", window=None, inputs={"events": "in", "users": sl.table("usres")})


def test_nan_in_own_output_reads_as_null_before_and_after_restart(cluster: sl.Cluster) -> None:
    seen = []

    def noting(events: Any, own: Any) -> Any:
        seen.append(own["x"].to_pylist())
        return pa.table({"id": [7], "ts": [0], "x": [math.nan]})

    inputs = {
        "events": "in",
        "own": sl.table("out", key_format="id", schema=pa.schema({"id": pa.int64(), "x": pa.float64()})),
    }
    for times in ([1, 2], [3]):
        send(cluster, times)
        run(cluster, noting, window=None, inputs=inputs, key="id", batch_rows=1)
    assert seen == [[], [None], [None]]


@pytest.mark.parametrize("value_format", ["avro", "protobuf"])
def test_input_and_output_can_both_use_registry_schemas(cluster: sl.Cluster, value_format: Any) -> None:
    query = "SELECT window_start, name, sum(ts)::BIGINT AS ts FROM events JOIN users USING (id) GROUP BY ALL"
    inputs = {
        "events": sl.rows("in", time="ts", value_format="schema"),
        "users": sl.table("users", key_format="id", value_format="schema"),
    }
    with cluster.producer() as producer:
        users = pa.table({"id": [1], "name": ["Ada"]})
        producer.send_table("users", users, key="id", value_format=value_format)
        for times in ([100, 200], [1100, 2000]):
            producer.send_table("in", pa.table({"ts": times, "id": [1, 1]}), value_format=value_format)
            pipeline(cluster, query, inputs=inputs, value_format=value_format).run(until="latest")
    found = cluster.topic("out").scan(value_format="schema", columns=["name", "ts"]).to_pyarrow()
    assert found.to_pydict() == {"name": ["Ada", "Ada"], "ts": [300, 1100]}


def test_undecodable_record_fails_pipeline_unless_errors_is_reject(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        for value in ('{"ts": 100}', b"\xffno json", '{"ts": 1500}'):
            producer.send("in", value)
    with pytest.raises(sl.PipelineError, match='errors="reject"'):
        run(cluster)
    assert run(cluster, inputs={"events": sl.rows("in", time="ts", errors="reject")}) == [100]
    assert [reason.partition(":")[0] for reason in written(cluster, "p-rejected", "reason")] == ["undecodable"]


def test_event_time_defaults_to_record_timestamp(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", retention_ms=-1)
    with cluster.producer() as producer:
        for number, time in enumerate([100, 1500, 300]):
            producer.send("in", {"ts": number}, timestamp=time)
    assert run(cluster, inputs={"events": "in"}) == [0]
    assert written(cluster, "p-rejected", "reason") == ["late"]


@pytest.mark.parametrize("query", ["SELECT count(*) FROM events", "SELECT ts FROM events LIMIT 1"])
def test_preview_rejects_query_that_depends_on_batch_boundaries(cluster: sl.Cluster, query: str) -> None:
    send(cluster, [100, 1100, 2100])
    with pytest.raises(sl.PipelineError, match="its output would depend on timing"):
        pipeline(cluster, query).preview()
    assert len(pipeline(cluster, query).preview(check=False)) == 1


def test_apply_needs_no_cluster_and_reports_rejected_rows() -> None:
    sums = sl.Pipeline(
        None, "p", with_polars, inputs={"events": sl.rows("in", time="ts")}, window="1s", lateness=0, output="out"
    )
    with pytest.warns(UserWarning, match="rejects 1 of 3 rows: 1 late"):
        assert sums.apply({"events": pl.DataFrame({"ts": [100, 1100, 200]})})["ts"].to_list() == [100, 1100]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"window": "soon"}, "window is 'soon': it must be a duration"),
        ({"window": None, "lateness": "1s"}, "need a window"),
        ({"output": "in"}, "must not be one of its rows"),
        ({"inputs": {"other": "in", "more": "in2"}}, "needs a parameter for each of"),
        ({"inputs": {"events": TIMES}}, r"must be strandline\.rows"),
    ],
)
def test_pipeline_rejects_invalid_arguments(options: dict[str, Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        sl.Pipeline(None, "p", copy, **{"inputs": {"events": "in"}, **options})


def test_importing_the_package_loads_neither_pipelines_nor_pyarrow() -> None:
    code = "import sys, strandline as sl; assert 'strandline.pipeline' not in sys.modules; sl.Pipeline"
    subprocess.run([sys.executable, "-c", f"{code}; assert 'pyarrow' not in sys.modules"], check=True)


def write_job_file(cluster: sl.Cluster, directory: Path) -> str:
    (directory / "job.py").write_text(f"""import strandline as sl
job = sl.connect({cluster.bootstrap_servers!r}).pipeline(
    "p", lambda events: events.select(["ts"]), inputs={{"events": sl.rows("in", time="ts")}},
    window="1s", lateness=0, idle=None, output="out", batch_rows=20)
""")
    return str(directory / "job.py")


def test_run_command_stops_at_latest_and_reports_errors(
    cluster: sl.Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr("logging.basicConfig", lambda **_: None)
    assert service.main([write_job_file(cluster, tmp_path), "--until", "latest"]) == 1
    assert capsys.readouterr().err.startswith("strandline: ")
    send(cluster, [100, 1500])
    assert service.main([write_job_file(cluster, tmp_path), "--until", "latest"]) == 0
    assert "read=2, written=1" in capsys.readouterr().out
    with open(write_job_file(cluster, tmp_path), "a") as file:
        file.write('more = [sl.Pipeline(None, "p", "FROM a", inputs={"a": "a"})]')
    with pytest.raises(SystemExit):
        service.main([file.name])
    assert "two pipelines named 'p'" in capsys.readouterr().err


def test_run_command_serves_metrics_until_sigterm(cluster: sl.Cluster, tmp_path: Path) -> None:
    send(cluster, [100, 1500])
    command = [sys.executable, "-c", "import sys, strandline_command as it; sys.exit(it.main())", "run"]
    with subprocess.Popen(
        [*command, write_job_file(cluster, tmp_path), "--metrics", "0"], stdout=subprocess.PIPE
    ) as process:
        try:
            assert process.stdout
            url = process.stdout.readline().split()[1].decode()
            until("it has written", lambda: b'rows_written_total{pipeline="p"} 1' in urlopen(url).read())
        finally:
            process.send_signal(signal.SIGTERM)
    assert process.returncode == 0


def test_sigterm_stops_all_jobs_concurrently_within_a_deadline(cluster: sl.Cluster, tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text(f"""import threading
import strandline as sl
from strandline._jobs import run, service
service.DEADLINE = 2.0
client = sl.connect({cluster.bootstrap_servers!r})
def stuck(events):
    print("stuck", flush=True)
    for it in list(run._RUNNING.values()):
        it._runner.stopping.wait()
    print("all are stopping", flush=True)
    threading.Event().wait()
idle = client.pipeline("idle", "FROM other", inputs="other", output="copies")
slow = client.pipeline("slow", stuck, inputs={{"events": "in"}}, output="out")
""")
    command = [sys.executable, "-m", "strandline", "run", tmp_path / "jobs.py"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            assert process.stdout.readline().startswith("running: ")
            send(cluster, [100])
            assert process.stdout.readline() == "stuck\n"
            process.terminate()
            output, log = process.communicate(timeout=20)
        finally:
            process.kill()
    assert output == "all are stopping\n"
    assert "exiting 2 s after the signal" in log
    assert process.returncode == 128 + signal.SIGTERM


@pytest.mark.soak
def test_killing_the_process_loses_and_duplicates_no_rows(cluster: sl.Cluster, tmp_path: Path) -> None:
    kills = 1 + soak.TIMES
    times = list(range(0, 60_000 * kills + 1, 100))
    send(cluster, times)
    for count in range(200, 400 * kills, 400):
        with subprocess.Popen(
            [sys.executable, "-m", "strandline", "run", write_job_file(cluster, tmp_path)]
        ) as process:
            try:
                until("it has written more", lambda count=count: len(written(cluster)) >= count)
            finally:
                process.kill()
    inputs = {"events": sl.rows("in", time="ts")}
    assert run(cluster, inputs=inputs) == times[:-1]


@pytest.mark.soak
@pytest.mark.parametrize("isolation", sample(["thread", "process"], in_ci=["process"]))
def test_killing_one_of_three_brokers_loses_and_duplicates_no_rows(three: sl.Cluster) -> None:
    three.create_topic("in", replication_factor=3)
    times = list(range(0, 30_000 * soak.TIMES + 1, 100))
    send(three, times[:-50])
    with pipeline(three, batch_rows=20).start() as live:
        until("it has begun", lambda: live.status().written)
        three.brokers[three.topic("p-state").describe().partitions[0].leader - three.brokers[0].id].kill()
        # These rows ensure that work remains after the kill, however fast the pipeline is.
        send(three, times[-50:])
        until("it has caught up", lambda: live.status().closed == times[-1])
    assert run(three) == times[:-1]


def test_preview_does_not_require_own_output_topic_to_exist(cluster: sl.Cluster) -> None:
    send(cluster, [1, 2])
    totals = sl.table("out", key_format="name", schema=pa.schema({"name": pa.string(), "n": pa.int64()}))
    query = "SELECT 'all' AS name, count(*) + (SELECT coalesce(sum(n), 0) FROM totals)::BIGINT AS n FROM events"
    counting = pipeline(cluster, query, inputs={"events": "in", "totals": totals}, window=None, key="name")
    assert counting.preview(frame="pyarrow").to_pylist() == [{"name": "all", "n": 2}]
    assert "out" not in cluster.admin().list_topics()


def test_run_command_creates_the_topic_linking_two_pipelines(cluster: sl.Cluster) -> None:
    send(cluster, [1])
    second = cluster.pipeline("second", "FROM out", inputs={"out": "out"}, output="end")
    service._create_links([second, pipeline(cluster)])
    assert second.run(until="latest").written == 0
