"""Strandline copes with what happens to its host process: suspension, a closed terminal, and gevent's patches."""

import errno
import io
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pyarrow as pa
import pytest

import strandline as sl
from strandline._base import progress
from support.sharing import Sharer
from support.waiting import until

UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import logging, gevent.event, strandline as sl

get_ident = monkey.get_original("threading", "get_ident")
logged = gevent.event.AsyncResult()
handler = logging.Handler()
handler.emit = lambda record: logged.set(get_ident())
logging.getLogger("strandline").addHandler(handler)

with sl.Cluster() as cluster:
    cluster.create_topic("orders")
    # The broker logs this collision from a native thread, while the main thread waits in the hub.
    (cluster.data_dir / "orders-0").write_text("mine")
    delivery = cluster.producer(retries=0).send("orders", "rejected")
    assert logged.get(timeout=60) == get_ident()
    assert delivery.exception() is not None
"""


class ClosedTerminal(io.StringIO):
    """A terminal that accepts one write, and is then closed."""

    def isatty(self) -> bool:
        return True

    def write(self, text: str) -> int:
        if self.tell():
            raise OSError(errno.EPIPE, "the terminal was closed")
        return super().write(text)


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGSTOP")
def test_warning_names_a_suspended_owner(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    owner = Sharer(tmp_path / "data")
    try:
        os.kill(owner.process.pid, signal.SIGSTOP)
        with sl.open_cluster(tmp_path / "data") as client, ThreadPoolExecutor() as pool:
            topics = pool.submit(client.topics)
            until("the warning names the owner", lambda: f"kill -CONT {owner.process.pid}" in caplog.text)
            os.kill(owner.process.pid, signal.SIGCONT)
            assert topics.result() == []
    finally:
        owner.process.kill()
        owner.close()


def test_closed_terminal_does_not_fail_the_work(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = ClosedTerminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    line = progress.StatusLine()
    monkeypatch.setattr(progress, "monotonic", lambda: float("inf"))
    line.show("first")
    line.show("second")
    line.clear()
    assert terminal.getvalue() == "\rfirst"

    with sl.Cluster() as cluster, cluster.producer() as producer:
        producer.send_table("rows", pa.table({"n": range(10)}))
        assert cluster.topic("rows").scan().to_pyarrow(progress=True).num_rows == 10


def test_gevent_receives_log_lines_on_its_own_thread() -> None:
    subprocess.run([sys.executable, "-c", UNDER_GEVENT], timeout=120, check=True)
