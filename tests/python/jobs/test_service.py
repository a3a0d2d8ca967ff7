"""`strandline run --keep-going`, its health check and its metrics."""

import subprocess
import sys
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

import strandline as sl
from strandline._jobs import service
from strandline._jobs.supervisor import Supervisor
from support.jobs import listed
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


def test_a_job_fails_alone_and_is_restarted(tmp_path: Path) -> None:
    def value(metric: str, **labels: str) -> float:
        parts = [metric + "{", *(f'{label}="{text}"' for label, text in labels.items())]
        lines = get(f"{base}/metrics")[1].splitlines()
        return sum(float(line.split()[-1]) for line in lines if all(part in line for part in parts))

    with sl.Cluster() as cluster:
        cluster.producer().send("orders", {"n": 1}).result()
        (tmp_path / "jobs.py").write_text(PROGRAM.format(address=cluster.bootstrap_servers))
        command = [sys.executable, "-m", "strandline", "run", str(tmp_path / "jobs.py"), "--keep-going"]
        with subprocess.Popen([*command, "--metrics", "0"], stdout=subprocess.PIPE, text=True) as process:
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


def test_until_runs_every_job_and_lists_a_first_failure() -> None:
    with sl.Cluster() as cluster:
        cluster.producer().send("orders", {"n": 1}).result()
        missing = cluster.view("a", "SELECT count(*) FROM missing")
        working = cluster.view("b", "SELECT count(*) FROM orders")
        assert service._run_once({"a": missing, "b": working}, "latest", keep_going=True) == 1
        assert [job["state"] for job in cluster.jobs()] == ["failed", "stopped"]


@pytest.mark.parametrize("event", ["taken it over", "deleted"])
def test_a_restart_does_not_undo_an_operators_action(
    event: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("strandline._jobs.supervisor.FIRST_DELAY", 0)
    with sl.Cluster() as cluster:
        cluster.producer().send("orders", {"n": 1}).result()
        broken = cluster.pipeline("copy", "SELECT nope FROM orders", inputs="orders", output="out")
        supervisor = Supervisor(broken, has_upstream=False, is_cancelled=bool)
        until("the job has failed", lambda: not supervisor.run.running)
        supervisor.check()
        if event == "deleted":
            broken.delete()
        else:
            cluster.pipeline("copy", "SELECT n FROM orders", inputs="orders", output="out").run(until="latest")
        supervisor.check()
        assert supervisor.is_done
        messages = [message for message in caplog.messages if "pipeline 'copy'" in message]
        assert event in messages[-1]
