"""The database worker of the manual dead-letters no good message while PostgreSQL is unavailable."""

import asyncio
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any

import pytest

import strandline as sl
from support.manual import DOCS, blocks
from support.postgres import Postgres, postgres
from support.waiting import until

pytestmark = pytest.mark.peer
MESSAGES_PER_FAULT = 40


@contextmanager
def stopped(server: Postgres) -> Iterator[None]:
    options = (server.directory / "data" / "postmaster.opts").read_text().partition(" ")[2].strip()
    server.control("stop", "-m", "immediate")
    try:
        yield
    finally:
        server.control("start", "-o", options)


@contextmanager
def frozen(server: Postgres) -> Iterator[None]:
    postmaster = (server.directory / "data" / "postmaster.pid").read_text().split()[0]

    def signal_all(number: int) -> None:
        os.kill(int(postmaster), number)
        for child in subprocess.check_output(["pgrep", "-P", postmaster], text=True).split():
            with suppress(ProcessLookupError):
                os.kill(int(child), number)

    try:
        signal_all(signal.SIGSTOP)
        yield
    finally:
        signal_all(signal.SIGCONT)


@contextmanager
def read_only(server: Postgres) -> Iterator[None]:
    server.admin("ALTER SYSTEM SET default_transaction_read_only = on", "SELECT pg_reload_conf()")
    try:
        yield
    finally:
        server.admin("ALTER SYSTEM RESET default_transaction_read_only", "SELECT pg_reload_conf()")


def test_worker_survives_a_restart_a_freeze_and_a_read_only_period() -> None:
    guide: dict[str, Any] = {"__name__": "worker"}
    exec(blocks(DOCS / "python-client" / "database-workers.md")[0].text, guide)
    guide["TIMEOUT"] = 0.5
    faults: list[Callable[[Postgres], AbstractContextManager[None]]] = [stopped, frozen, read_only]

    # The faults would disturb the tests that share a server.
    with postgres() as server, ThreadPoolExecutor(1) as thread, sl.Cluster() as cluster:
        db = server.database()
        db("CREATE TABLE readings (id bigint PRIMARY KEY, kwh numeric NOT NULL)")
        producer = cluster.producer()
        consumer = cluster.async_consumer("readings", group_id="db")
        worker = thread.submit(asyncio.run, guide["store_readings"](consumer, db.url))

        def send_readings(first: int, count: int) -> None:
            producer.send_table("readings", [{"id": number, "kwh": 1} for number in range(first, first + count)])

        def wait_until_stored(count: int) -> None:
            until("all readings are stored", lambda: db("SELECT count(*) FROM readings") == [(count,)])

        sent = 4
        send_readings(0, sent)
        wait_until_stored(sent)
        for fault in faults:
            with fault(server):
                send_readings(sent, MESSAGES_PER_FAULT)
                until("the worker has paused", lambda: consumer.metrics()["handler-paused-seconds"] > 0.5)
            sent += MESSAGES_PER_FAULT
            wait_until_stored(sent)

        assert cluster.topic("readings.failed").record_count == 0
    assert worker.result().failed == 0
