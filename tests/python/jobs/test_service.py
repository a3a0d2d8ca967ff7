"""`strandline run --keep-going`, its health check and its metrics."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

import strandline as sl
from strandline._base.clock import monotonic
from strandline._jobs import service
from strandline._jobs.supervisor import Supervisor
from support.jobs import listed, numbers_in
from support.waiting import until

PROGRAM = """
import pathlib
import strandline as sl
from strandline._jobs import supervisor

supervisor.FIRST_DELAY = supervisor.MAX_DELAY = 0.2

def fragile(orders):
    if not pathlib.Path(__file__).with_name("fixed").exists():
        raise ValueError("private value")
    return orders.select(["n"])

client = sl.connect({address!r})
bad = client.pipeline("bad", fragile, inputs="orders", output="a")
good = client.pipeline("good", lambda orders: orders.select(["n"]), inputs="orders", output="b")
"""


def get(url: str) -> tuple[int, str]:
    try:
        return 200, urlopen(url).read().decode()
    except HTTPError as error:
        return error.code, error.read().decode()


def test_failing_job_is_restarted_without_affecting_others(tmp_path: Path) -> None:
    def value(metric: str, **labels: str) -> float:
        parts = [metric + "{", *(f'{label}="{text}"' for label, text in labels.items())]
        lines = get(f"{base}/metrics")[1].splitlines()
        return sum(float(line.split()[-1]) for line in lines if all(part in line for part in parts))

    with sl.Cluster() as cluster:
        cluster.producer().send("orders", {"n": 1}).result()
        (tmp_path / "jobs.py").write_text(PROGRAM.format(address=cluster.bootstrap_servers))
        command = [sys.executable, "-m", "strandline", "run", str(tmp_path / "jobs.py"), "--keep-going"]
        with subprocess.Popen(
            [*command, "--metrics", "0", "--stall-timeout", "10m"], stdout=subprocess.PIPE, text=True
        ) as process:
            try:
                assert process.stdout
                base = process.stdout.readline().split()[1].removesuffix("/metrics")
                until("the job has failed twice", lambda: value("strandline_job_errors_total", name="bad") >= 2)
                code, body = get(f"{base}/healthz")
                assert code == 503
                assert "private" not in body + get(f"{base}/metrics")[1]
                assert value("strandline_job_state", name="good", state="running") == 1
                assert value("strandline_pipeline_lag", pipeline="bad") == 1
                until("the error is listed", lambda: listed(cluster)["bad"]["error"] == "ValueError: private value")
                (tmp_path / "fixed").touch()
                until("the service is healthy", lambda: get(f"{base}/healthz")[0] == 200)
                assert value("strandline_pipeline_rows_written_total", pipeline="bad") == 1
            finally:
                process.terminate()
        assert process.returncode == 0
        assert [job["state"] for job in cluster.jobs()] == ["stopped", "stopped"]


def test_until_with_keep_going_runs_all_jobs_and_reports_failure() -> None:
    with sl.Cluster() as cluster:
        cluster.producer().send("orders", {"n": 1}).result()
        missing = cluster.view("a", "SELECT count(*) FROM missing")
        working = cluster.view("b", "SELECT count(*) FROM orders")
        assert service._run_once({"a": missing, "b": working}, "latest", keep_going=True) == 1
        assert [job["state"] for job in cluster.jobs()] == ["failed", "stopped"]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[sl.Cluster]:
    """A cluster with one order, and supervisors patched to restart jobs without delay."""
    monkeypatch.setattr("strandline._jobs.supervisor.FIRST_DELAY", 0)
    monkeypatch.setattr("strandline._jobs.supervisor.TAKEBACK_DELAY", 0)
    # Runs fence each other as if they were in different processes.
    monkeypatch.setattr(sl.Pipeline, "_stop_earlier_run", lambda _: None)
    with sl.Cluster() as cluster:
        cluster.producer().send("orders", {"n": 1}).result()
        yield cluster


def copy(cluster: sl.Cluster, column: str = "n") -> sl.Pipeline:
    return cluster.pipeline("copy", f"SELECT {column} FROM orders", inputs="orders", output="out")


def restarts(supervisor: Supervisor) -> bool:
    """Wait for the current run to end, and return whether the supervisor starts another."""
    run = supervisor.run
    until("the run has ended", lambda: not run.running)
    supervisor.check()
    supervisor.check()
    return supervisor.run is not run


def test_a_deleted_job_is_not_restarted(cluster: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    supervisor = Supervisor(copy(cluster, "nope"), monotonic())
    until("the job has failed", lambda: not supervisor.run.running)
    copy(cluster).delete()
    assert not restarts(supervisor)
    assert supervisor.is_done
    assert "'copy' will not be restarted, because it was deleted" in caplog.text


def test_a_service_takes_a_job_back_after_a_manual_run(cluster: sl.Cluster) -> None:
    supervisor = Supervisor(copy(cluster), monotonic())
    supervisor.run.catch_up(60)
    with copy(cluster).start():
        cluster.producer().send("orders", {"n": 2}).result()
        assert not restarts(supervisor)
    assert restarts(supervisor)
    cluster.producer().send("orders", {"n": 3}).result()
    with supervisor.run as run:
        run.catch_up(60)
    assert numbers_in(cluster, "out") == [1, 2, 3]


def test_the_newer_service_wins_even_if_the_older_one_claims_the_job_last(cluster: sl.Cluster) -> None:
    new = Supervisor(copy(cluster), monotonic())
    new.run.catch_up(60)
    old = Supervisor(copy(cluster), monotonic() - 3600)
    old.run.catch_up(60)
    cluster.producer().send("orders", {"n": 2}).result()
    assert restarts(new)
    with new.run as run:
        run.catch_up(60)
        cluster.producer().send("orders", {"n": 3}).result()
        assert not restarts(old)


def test_an_older_service_leaves_a_failed_job_to_the_newer_one(cluster: sl.Cluster) -> None:
    old = Supervisor(copy(cluster, "nope"), monotonic() - 3600)
    until("the old run has failed", lambda: not old.run.running)
    new = Supervisor(copy(cluster, "nope"), monotonic())
    until("the new run has failed", lambda: not new.run.running)
    assert not restarts(old)
