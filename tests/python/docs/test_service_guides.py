"""Runs the manual's web services through the failures that their metrics and readiness check must show."""

import os
import signal
import socket
import subprocess
import sys
import threading
from asyncio import to_thread
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from fastapi.testclient import TestClient
from prometheus_client.parser import text_string_to_metric_families

import strandline as sl
from support.manual import DOCS, blocks
from support.waiting import until

PREFIX = "kafka_producer_producer_metrics_"


@pytest.fixture
def shop() -> Iterator[dict[str, Any]]:
    """The globals of the web service guide's program."""
    namespace: dict[str, Any] = {"__name__": "shop"}
    exec(blocks(DOCS / "python-client" / "web-services.md")[0].text, namespace)
    with namespace["client"]:
        yield namespace


def wait_for_answer(web: TestClient, answer: str) -> None:
    until(f"/ready says {answer!r}", lambda: answer in web.get("/ready").text)


def test_service_is_not_ready_without_a_broker(shop: dict[str, Any]) -> None:
    [broker] = shop["client"].brokers
    with TestClient(shop["app"]) as web:
        wait_for_answer(web, "ready")
        broker.pause()
        try:
            response = web.get("/ready")
        finally:
            broker.resume()
        assert response.status_code == 503
        assert "no broker responds" in response.text
        wait_for_answer(web, "ready")


def test_service_is_not_ready_while_a_handler_is_stuck(shop: dict[str, Any]) -> None:
    database = threading.Event()

    async def bill(_order: sl.Message) -> None:
        await to_thread(database.wait)

    shop.update(bill=bill, STUCK_SECONDS=0.1)
    with TestClient(shop["app"]) as web:
        try:
            web.post("/orders", params={"item": "tea"})
            wait_for_answer(web, "a handler is stuck")
        finally:
            database.set()
        wait_for_answer(web, "ready")


@pytest.fixture
def kiosk(cluster: sl.Cluster, tmp_path: Path) -> Iterator[str]:
    """The URL of the monitoring guide's service, which gunicorn runs with two workers."""
    for block in blocks(DOCS / "operations" / "monitoring.md"):
        if block.title:
            (tmp_path / block.title).write_text(block.text)
    shared = tmp_path / "metrics"
    shared.mkdir()
    environment = {"BOOTSTRAP_SERVERS": cluster.bootstrap_servers, "PROMETHEUS_MULTIPROC_DIR": str(shared)}

    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", "gunicorn", "--no-control-socket", "--workers", "2"]
        command += ["--bind", f"fd://{listener.fileno()}", "kiosk:app"]
        with subprocess.Popen(
            command, cwd=tmp_path, env=os.environ | environment, pass_fds=[listener.fileno()]
        ) as server:
            try:
                yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            finally:
                server.terminate()


@pytest.mark.skipif(sys.platform == "win32", reason="gunicorn needs Unix")
def test_gunicorn_workers_report_totals_across_restarts(kiosk: str, tmp_path: Path) -> None:
    def sell(count: int) -> None:
        for _ in range(count):
            urlopen(f"{kiosk}/sell").close()

    def scrape(name: str) -> list[float]:
        with urlopen(f"{kiosk}/metrics") as response:
            families = text_string_to_metric_families(response.read().decode())
        return [sample.value for family in families for sample in family.samples if sample.name == PREFIX + name]

    def workers() -> set[int]:
        return {int(file.stem.rpartition("_")[2]) for file in (tmp_path / "metrics").glob("gauge_livesum_*.db")}

    def restart_workers(signal_number: int) -> None:
        old = workers()
        for pid in old:
            os.kill(pid, signal_number)
        until("two new workers run", lambda: len(workers()) == 2 and workers().isdisjoint(old))

    until("two workers run", lambda: len(workers()) == 2)
    sell(20)
    until("the first sales are published", lambda: scrape("record_send_total") == [20])
    restart_workers(signal.SIGKILL)

    # A worker that exits gracefully publishes its last counts first.
    sell(20)
    restart_workers(signal.SIGTERM)
    assert scrape("record_send_total") == [40]
    until("only live workers have buffers", lambda: scrape("buffer_total_bytes") == [2 * (32 << 20)])
