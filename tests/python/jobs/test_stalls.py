"""Jobs that stall without raising an error. `test_lifecycle_events` tests a stall for every kind of job."""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psycopg
import pytest

import strandline as sl
from strandline._base.clock import monotonic
from strandline._jobs import monitoring
from strandline._jobs.watchdog import Blockage, Obstacle, Watchdog
from strandline.postgres._sink import SinkRunner
from support.jobs import listed
from support.lakes import Lake
from support.memory_s3 import memory_s3
from support.postgres import Postgres, postgres as run_postgres
from support.waiting import until


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with run_postgres() as server:
        yield server


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        cluster.producer().send("orders", {"n": 1}).result()
        yield cluster


def await_error(cluster: sl.Cluster, job: str, text: str) -> None:
    until(f"job {job} reports {text}", lambda: text in (listed(cluster)[job]["error"] or ""))


def test_watchdog_reports_obstacle_despite_polling_progress() -> None:
    watchdog = Watchdog()
    watchdog.start(0)
    for now, expected in [
        (0, None),
        (29, None),
        (30, Blockage("a lock", 30, False)),
        (300, Blockage("a lock", 300, True)),
    ]:
        watchdog.note_progress(now)
        watchdog.set_obstacle("read", Obstacle("a lock"), now)
        assert watchdog.blockage(now) == expected
    watchdog.set_obstacle("read", None, 300)
    assert watchdog.blockage(329) is None
    assert watchdog.blockage(330) is not None


def test_retries_do_not_reset_the_stall_clock() -> None:
    watchdog = Watchdog()
    watchdog.start(0)
    for now in range(40, 300, 40):
        watchdog.note_retry(now)
        watchdog.note_progress(now)
    assert not watchdog.has_stalled_retrying(299)
    assert watchdog.has_stalled_retrying(300)
    watchdog.note_recovery()
    assert not watchdog.has_stalled_retrying(300)


def test_a_long_attempt_that_advances_after_a_retry_has_not_stalled() -> None:
    watchdog = Watchdog()
    watchdog.start(0)
    watchdog.note_retry(40)
    watchdog.note_progress(1000)
    assert not watchdog.has_stalled_retrying(1001)


def test_idle_and_waiting_jobs_make_progress(cluster: sl.Cluster, tmp_path: Path) -> None:
    cluster.create_topic("empty")
    jobs: list[Any] = [
        cluster.pipeline("idle", "SELECT n FROM orders", inputs="orders", output="out"),
        cluster.pipeline("early", "SELECT n FROM later", inputs="later", output="other"),
        cluster.view("first", "SELECT sum(n) FROM empty"),
        cluster.export("hourly", "orders", tmp_path, schema={"n": "int64"}, every="1h"),
    ]
    with ExitStack() as stack:
        watchdogs = [stack.enter_context(job.start())._runner.watchdog for job in jobs]
        # Without further progress, each job would be blocked at this time.
        later = monotonic() + 32
        until("all jobs have made progress", lambda: not any(watchdog.blockage(later) for watchdog in watchdogs))


def test_a_hanging_function_is_reported_everywhere(cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def hang(orders: Any) -> Any:
        entered.set()
        released.wait(120)
        return orders.select(["n"])

    entered = threading.Event()
    released = threading.Event()
    monkeypatch.setattr("strandline._jobs.watchdog.BLOCKED_AFTER", 0.5)
    with cluster.pipeline("slow", hang, inputs="orders", output="out").start() as run, ExitStack() as stack:
        stack.callback(released.set)
        assert entered.wait(60)
        await_error(cluster, "slow", "waiting for its Python function")
        assert run.status().waits_for == "its Python function"
        assert monitoring.health({"slow": run}) == (200, "ok\nslow: waiting\n")
        run._runner.watchdog.stall_timeout = 0.5
        assert monitoring.health({"slow": run}) == (503, "unhealthy\nslow: waiting (stalled)\n")
        assert 'strandline_job_stalled{name="slow",kind="pipeline"} 1' in monitoring.metrics({"slow": run})
        until("the doctor reports it", lambda: "slow has stalled" in str(cluster.doctor()))


@pytest.mark.parametrize("format", ["parquet", "delta"])
def test_unresponsive_object_store_is_reported(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, format: str
) -> None:
    monkeypatch.setattr("strandline._jobs.watchdog.BLOCKED_AFTER", 0.5)
    lake = Lake(cluster, "s3://shop/lake", format)
    with memory_s3() as s3, lake.export(storage_options=s3.options(), every=0.02).start() as run:
        with s3.lock:
            lake.send([1])
            await_error(cluster, lake.name, "waiting for its target's storage")
        assert run.catch_up(60).written == 1


def test_an_export_that_starts_during_a_store_outage_waits_for_a_limited_time(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline.export._delta_options._RETRY_TIMEOUT", "1ms")
    monkeypatch.setattr("strandline.export._runner._REQUEST_RETRY_SECONDS", 0)
    lake = Lake(cluster, "s3://shop/lake", "delta")
    lake.send([1])
    with memory_s3() as s3:
        export = lake.export(storage_options=s3.options())
        s3.unavailable = 8
        assert export.run(until="end").written == 1

        monkeypatch.setattr("strandline.export._runner._STARTUP_RETRY_SECONDS", 0)
        s3.unavailable = 8
        with pytest.raises(sl.errors.JobError, match="cannot use s3://shop/lake"):
            export.run(until="end")


def test_an_export_that_keeps_retrying_stalls_with_a_plain_error(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline.export._delta_options._RETRY_TIMEOUT", "1ms")
    monkeypatch.setattr("strandline.export._runner._REQUEST_RETRY_SECONDS", 0)
    monkeypatch.setattr("strandline._jobs.watchdog.STALL_TIMEOUT", 2.0)
    lake = Lake(cluster, "s3://shop/lake", "delta")
    with memory_s3() as s3, lake.export(storage_options=s3.options(), every=0.02).start() as run:
        s3.unavailable = sys.maxsize
        lake.send([1])
        until("the export has stalled", lambda: "retrying (stalled)" in monitoring.health({"lake": run})[1])
        await_error(cluster, lake.name, "503 Service Unavailable")
        error = listed(cluster)[lake.name]["error"]
        assert error.isprintable()
        assert "↳" not in error
        until(
            "doctor reports a problem",
            lambda: ("job-retrying", "problem") in {(item.code, item.severity) for item in cluster.doctor().findings},
        )

        s3.unavailable = 0
        assert run.catch_up(60).written == 1
        until("the export is healthy", lambda: monitoring.health({"lake": run})[0] == 200)


@pytest.mark.skipif(sys.platform == "win32", reason="requires a pseudo-terminal")
def test_missing_view_error_is_truncated_to_terminal_width(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline._jobs.watchdog.BLOCKED_AFTER", 0.5)
    with cluster.view("reader", "SELECT count(*) FROM views.gone").start():
        await_error(cluster, "reader", "whose job 'gone' does not exist")
        controller, terminal = os.openpty()
        subprocess.run(["stty", "cols", "60", "rows", "24"], stdin=terminal, check=True)
        command = [sys.executable, "-m", "strandline", "jobs", "list", "-b", cluster.bootstrap_servers]
        subprocess.run(command, stdout=terminal, check=True)
    with open(controller) as output, open(terminal):
        assert output.readline().split() == ["NAME", "KIND", "STATE", "LAG", "ERROR"]
        assert len(output.readline().rstrip()) == 60


@pytest.mark.peer
def test_readers_report_a_table_that_their_capture_has_dropped(
    cluster: sl.Cluster, postgres: Postgres, tmp_path: Path
) -> None:
    db = postgres.database()
    for table in ("carts", "baskets"):
        db.table(table, "n int PRIMARY KEY")
        cluster.capture("shop", db.url, tables=[table]).run(until="latest")
    db("CREATE TABLE copy (n int PRIMARY KEY)")
    jobs: list[Any] = [
        cluster.view("view", "SELECT count(*) FROM shop.carts"),
        cluster.export("export", "shop.carts", tmp_path, format="delta"),
        cluster.sink("sink", "shop.carts", db.url, table="copy"),
        cluster.pipeline("pipeline", "FROM carts", inputs={"carts": "shop.public.carts"}, output="out"),
    ]
    with ExitStack() as stack:
        runs = [stack.enter_context(job.start()) for job in jobs]
        for job in jobs:
            await_error(cluster, job.name, "carts, which capture 'shop' does not provide")
        cluster.capture("shop", db.url, tables=["carts"]).run(until="latest")
        until("all jobs have resumed", lambda: all(run._runner.state == "running" for run in runs))


@pytest.mark.peer
def test_a_capture_names_the_transaction_that_delays_its_first_start(
    cluster: sl.Cluster, postgres: Postgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline._jobs.watchdog.BLOCKED_AFTER", 0.5)
    db = postgres.database()
    db.table("carts", "n int PRIMARY KEY")
    capture = cluster.capture("delayed", db.url, tables=["carts"])
    with ThreadPoolExecutor() as pool, psycopg.connect(db.url) as writer:
        writer.execute("INSERT INTO carts VALUES (1)")
        finished = pool.submit(capture.run, until="latest")
        until("the capture is listed", lambda: "delayed" in listed(cluster))
        reason = f"PostgreSQL backend {writer.info.backend_pid} to end its open transaction"
        await_error(cluster, "delayed", reason)
    assert finished.result().written == 1


@pytest.mark.peer
def test_a_sink_reconnects_to_a_frozen_server(
    cluster: sl.Cluster, postgres: Postgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline._jobs.watchdog.BLOCKED_AFTER", 0.5)
    db = postgres.database()
    db("CREATE TABLE copy (n int)")
    postmaster = int((postgres.directory / "data/postmaster.pid").read_text().split()[0])
    with (
        cluster.sink("copy", "orders", f"{db.url}?connect_timeout=5", table="copy").start() as run,
        ExitStack() as frozen,
    ):
        run.catch_up(60)
        assert isinstance(run._runner, SinkRunner)
        [connection] = run._runner._connections
        assert connection.info.get_parameters()["tcp_user_timeout"] == "30000"
        for pid in (postmaster, connection.info.backend_pid):
            os.kill(pid, signal.SIGSTOP)
            frozen.callback(os.kill, pid, signal.SIGCONT)
        cluster.producer().send("orders", {"n": 2}).result()
        until("the sink is retrying", lambda: run._runner.state == "retrying")
        frozen.close()
        run.catch_up(60)
    assert db("SELECT n FROM copy ORDER BY n") == [(1,), (2,)]
