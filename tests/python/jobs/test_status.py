"""Job status in the cluster: listing, lag, stale reads, and how the API, CLI and console show it."""

import json
import logging
import subprocess
import sys
import threading
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pyarrow as pa
import pytest

import strandline as sl
from strandline._jobs.description import redact
from strandline._jobs.health import Health
from support.brokers import strandline_binary
from support.jobs import listed
from support.waiting import until

TOTAL = "SELECT sum(amount::INTEGER) AS total FROM sales"


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        sell(cluster, "5")
        yield cluster


def sell(cluster: sl.Cluster, amount: str) -> None:
    with cluster.producer(linger_ms=0) as producer:
        producer.send("sales", {"amount": amount})


def fail_total(cluster: sl.Cluster) -> None:
    run = cluster.view("total", TOTAL).start()
    sell(cluster, "none")
    with pytest.raises(sl.JobError, match="none"):
        run.catch_up(timeout=60)


def command(cluster: sl.Cluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    words = [strandline_binary(), "jobs", *arguments, "-b", cluster.bootstrap_servers]
    return subprocess.run(words, capture_output=True, text=True, check=False)


def test_failed_job_is_shown_by_api_cli_console_and_doctor(cluster: sl.Cluster) -> None:
    fail_total(cluster)
    [job] = cluster.jobs().to_pyarrow().to_pylist()
    assert (job["state"], job["inputs"], job["outputs"], job["lag"]) == ("failed", ["sales"], ["total"], 1)
    assert "'none'" in job["error"]
    assert "failed" in repr(cluster.jobs())

    printed = json.loads(command(cluster, "list", "--json").stdout)
    assert printed | {"last_success": datetime.fromisoformat(printed["last_success"].replace("Z", "+00:00"))} == job
    assert TOTAL in command(cluster, "describe", "total").stdout

    with cluster.console() as console:
        [row] = json.load(urlopen(f"{console.url}api/jobs"))["rows"]
    assert (row["state"], row["lag"], row["error"]) == ("failed", 1, job["error"])

    assert cluster.doctor().findings[0].code == "job-failed"
    assert not cluster.doctor(topic="total").ok
    assert cluster.doctor(topic="sales").ok

    assert command(cluster, "delete", "total", "--outputs").returncode == 0
    assert cluster.topics() == ["sales"]
    assert command(cluster, "describe", "total").returncode == 1


def test_a_job_without_heartbeats_is_lost(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("strandline._jobs.publisher.HEARTBEAT", 0.05)
    # The fork contains the job's last heartbeat, but no process sends it further heartbeats.
    with cluster.view("total", TOTAL).start():
        fork = cluster.fork()
    with fork:
        until("the job is lost", lambda: listed(fork)["total"]["state"] == "lost")
        assert fork.doctor().findings[0].code == "job-lost"
        fork.sql("FROM views.total")
        assert "view 'total' is lost" in caplog.text
        fork.delete_job("total")


def test_a_stale_read_names_the_upstream_job(cluster: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    fail_total(cluster)
    with cluster.view("double", "SELECT 2 * total AS n FROM views.total").start():
        caplog.clear()
        assert cluster.sql("FROM views.double").fetchall() == [(10,)]
    [message] = caplog.messages
    assert "views.double may be stale: upstream view 'total' has failed (last updated 0:" in message
    assert "'none'" in message


def test_a_job_reports_an_upstream_job_that_failed_earlier(
    cluster: sl.Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    fail_total(cluster)
    double = cluster.view("double", "SELECT 2 * total AS n FROM views.total")
    double.run(until="latest")
    assert "the output of view 'double' may be stale: upstream view 'total' has failed" in caplog.text
    with double.start() as run, pytest.raises(sl.JobError, match="upstream view 'total' has failed"):
        run.catch_up(timeout=60)


def test_sql_watch_warns_about_stale_view(cluster: sl.Cluster) -> None:
    fail_total(cluster)
    words = [sys.executable, "-m", "strandline", "sql", "--watch", "FROM views.total", "-b", cluster.bootstrap_servers]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr
            assert "views.total may be stale" in process.stderr.readline()
        finally:
            process.kill()


def test_a_stopped_view_warns_only_if_it_has_lag(cluster: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    cluster.view("total", TOTAL).run(until="latest")
    cluster.sql("FROM views.total")
    assert not caplog.messages
    sell(cluster, "1")
    cluster.sql("FROM views.total")
    assert "is stopped with a lag of 1" in caplog.text


def test_markers_and_aborted_records_are_not_lag(cluster: sl.Cluster) -> None:
    def lag_seconds() -> list[float]:
        return [row["value"] for row in cluster.metrics() if row["name"] == "kafka_consumergroup_lag_seconds"]

    def await_end(offset: int) -> None:
        until("the marker is written", lambda: cluster.topic("sales").scan().ranges[0][1] == offset)

    view = cluster.view("total", TOTAL)
    view.run(until="latest")
    with cluster.producer(transactional_id="writer") as producer:
        with producer.transaction() as transaction:
            producer.send("sales", {"amount": "1"}).result()
            transaction.abort()
        await_end(3)
        assert (view.status().lag, listed(cluster)["total"]["lag"]) == (0, 0)
        until("the group is not behind", lambda: lag_seconds() == [0])
        with producer.transaction():
            producer.send("sales", {"amount": "1"})
    await_end(5)
    assert (view.status().lag, listed(cluster)["total"]["lag"]) == (1, 1)
    until("the group is behind", lambda: lag_seconds() > [0])


def test_the_lag_of_a_recreated_input_is_absent(cluster: sl.Cluster) -> None:
    cluster.view("total", TOTAL).run(until="latest")
    cluster.topic("sales").delete()
    assert listed(cluster)["total"]["lag"] is None
    sell(cluster, "1")
    assert listed(cluster)["total"]["lag"] is None


def test_a_blocked_job_reports_its_current_lag(cluster: sl.Cluster) -> None:
    release = threading.Event()

    def blocked(sales: pa.Table) -> pa.Table:
        release.wait()
        return sales.select(["amount"])

    with cluster.pipeline("copy", blocked, inputs="sales", output="out").start() as run:
        try:
            sell(cluster, "1")
            assert run.status().lag == 2
            with pytest.raises(TimeoutError, match="did not catch up"):
                run.catch_up(timeout=0.01)
        finally:
            release.set()
        assert run.catch_up(timeout=60)[:4] == (2, 2, 0, 0)
    with pytest.raises(sl.JobError, match="is stopped"):
        run.catch_up()


def test_catch_up_waits_for_upstream_jobs_and_skips_export_interval(
    cluster: sl.Cluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    export = cluster.export("lake", "out", tmp_path, schema={"amount": pa.string()}, every="1h")
    copy = cluster.pipeline("copy", "SELECT amount FROM sales", inputs="sales", output="out")
    with export.start() as run:
        assert listed(cluster)["lake"]["state"] == "waiting"
        assert not [record for record in caplog.records if record.levelno >= logging.WARNING]
        with copy.start():
            sell(cluster, "1")
            assert run.catch_up(timeout=60).written == 2


def test_heartbeats_cause_no_refresh_downstream(cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline._jobs.publisher.HEARTBEAT", 0.01)
    noisy = cluster.view("noisy", "SELECT total, random() AS noise FROM views.total")
    with cluster.view("total", TOTAL).start(), noisy.start() as run:
        until("the first result is written", lambda: run.status().written)
        states = cluster.topic("total-state")
        goal = states.latest_offsets()[0] + 40
        until("there are many heartbeats", lambda: states.latest_offsets()[0] > goal)
        assert run.status().written == 1
        assert cluster.sql("FROM views.total").fetchall() == [(5,)]


def test_a_reset_clears_a_failure(cluster: sl.Cluster) -> None:
    broken = cluster.pipeline("copy", "SELECT nope FROM sales", inputs="sales", output="out")
    with pytest.raises(Exception, match="nope"):
        broken.run(until="latest")
    assert listed(cluster)["copy"]["state"] == "failed"
    broken.reset()
    until("the reset is visible", lambda: listed(cluster)["copy"]["state"] == "stopped")
    assert listed(cluster)["copy"]["error"] is None


def test_credentials_are_not_published(cluster: sl.Cluster) -> None:
    def leak(sales: pa.Table) -> Any:
        raise RuntimeError("cannot reach postgresql://app:hunter2@db/shop" + "!" * 5000)

    cluster.view("v", "SELECT count(*) AS n, 'host=db password=hunter2' AS dsn FROM sales").run(until="latest")
    with pytest.raises(RuntimeError):
        cluster.pipeline("p", leak, inputs="sales", output="out").run(until="latest")
    assert listed(cluster)["p"]["error"] == "RuntimeError: cannot reach postgresql://***@db/shop" + "!" * 5000
    assert not cluster.find("hunter2", topics=["v-state", "p-state"])


@pytest.mark.parametrize(
    "text",
    [
        "s3://AKIA:hunter2/x@bucket/lake",
        "read_csv('https://host/a.csv?sv=1&sig=hunter2')",
        "CREATE SECRET (TYPE s3, KEY_ID 'hunter2', SECRET 'hunter2')",
        "SET s3_secret_access_key = 'a hunter2'",
        "postgres_scan('user=app password=''a hunter2''', 'public', 't')",
        '{"api_key": "hunter2"}',
        "AccountName=a;AccountKey=hunter2==",
        "Authorization: Bearer hunter2",
    ],
)
def test_redaction(text: str) -> None:
    assert "hunter2" not in redact(text)


def test_an_outage_is_logged_with_backoff() -> None:
    health = Health()
    logged = [second for second in range(1200) if health.note_error("down", second)]
    assert logged == [0, 2, 4, 8, 16, 32, 64, 128, 256, 512, 812, 1112]
    assert health.retry_delay(1200) == 5
    health.note_success(1200)
    assert health.note_error("down", 1201)
    assert health.retry_delay(1201) == 0.5
