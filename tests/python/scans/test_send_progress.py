"""Tests for progress reporting in `send_table` and `strandline load`."""

import asyncio
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pyarrow as pa
import pytest

import strandline as sl
from support.waiting import until

BATCH = pa.record_batch({"n": range(1500)})
ALL_ACKNOWLEDGED = "stopped after 1,500 rows: 1,500 acknowledged, 0 failed, and 0 in flight"


def one_batch_then(*actions: Callable[[], object]) -> pa.RecordBatchReader:
    def batches() -> Iterator[pa.RecordBatch]:
        yield BATCH
        for action in actions:
            action()

    return pa.RecordBatchReader.from_batches(BATCH.schema, batches())


def fail() -> None:
    raise OSError("the source failed")


def interrupt() -> None:
    signal.raise_signal(signal.SIGINT)


def notes(error: BaseException) -> str:
    return "\n".join(getattr(error, "__notes__", []))


@pytest.mark.parametrize(("stop", "expected"), [(fail, ValueError), (interrupt, KeyboardInterrupt)])
def test_a_stopped_call_reports_its_acknowledged_rows(
    cluster: sl.Cluster, topic: sl.Topic, stop: Callable[[], None], expected: type[BaseException]
) -> None:
    with cluster.producer() as producer, pytest.raises(expected) as raised:
        producer.send_table(topic, one_batch_then(producer.flush, stop))
    assert f"topic {topic.name} {ALL_ACKNOWLEDGED}" in notes(raised.value)


def test_buffered_rows_do_not_count_as_acknowledged(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def send() -> None:
        async with cluster.async_producer(linger_ms=60_000, batch_size=500_000) as producer:
            await producer.send_table(topic, one_batch_then(fail))

    with pytest.raises(ValueError, match="the source failed") as raised:
        asyncio.run(send())
    assert "0 acknowledged, 0 failed, and 1,500 in flight" in notes(raised.value)
    assert topic.record_count == 1500


def test_a_cancelled_call_logs_its_rows(cluster: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    topic = cluster.create_topic("cancelled-replay", retention_ms=-1)
    # The last row is due a day after the others.
    table = pa.table({"n": range(1501), "at": [0] * 1500 + [86_400_000]})

    async def send() -> None:
        async with cluster.async_producer() as producer:
            task = asyncio.ensure_future(producer.send_table(topic, table, timestamp="at", pace=1))
            await asyncio.to_thread(until, "the first rows are written", lambda: topic.record_count == 1500)
            await producer.flush()
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    asyncio.run(send())
    until("the warning is logged", lambda: ALL_ACKNOWLEDGED in caplog.text)


@pytest.mark.parametrize("is_terminal", [False, True])
def test_send_table_shows_a_status_line_in_terminals(
    cluster: sl.Cluster,
    topic: sl.Topic,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    is_terminal: bool,
) -> None:
    monkeypatch.delitem(sys.modules, "ipykernel", raising=False)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    monkeypatch.setattr("strandline._base.progress._QUIET", 0)
    monkeypatch.setattr("strandline._base.progress._UPDATE", 0)
    with cluster.producer() as producer, ThreadPoolExecutor() as background:
        background.submit(producer.send_table, topic, BATCH).result()
        assert not capsys.readouterr().err
        producer.send_table(topic, BATCH)
    output = capsys.readouterr()
    assert not output.out
    assert bool(output.err) == is_terminal
    assert output.err.endswith(f"\rsent 1,500 rows\r{' ' * 15}\r") == is_terminal


@pytest.mark.parametrize("is_terminal", [False, True])
def test_load_shows_a_status_line_in_terminals(tmp_path: Path, is_terminal: bool) -> None:
    path = tmp_path / "rows.csv"
    # Each row needs its own request.
    path.write_text(f"id,name\n1,{'a' * 600_000}\n2,{'b' * 600_000}\n")
    reader, writer = os.openpty() if is_terminal else os.pipe()
    with sl.Cluster() as cluster:
        cluster.brokers[0].delay_requests("Produce", 1.5)
        command = [sys.executable, "-m", "strandline", "load", "rows", str(path), "-b", cluster.bootstrap_servers]
        assert subprocess.check_output(command, stderr=writer) == b"2 records sent to rows\n"
    os.close(writer)

    shown = b""
    # A terminal raises an error instead of signaling the end of its output.
    with open(reader, "rb", buffering=0) as stderr, suppress(OSError):
        while chunk := stderr.read(4096):
            shown += chunk
    assert bool(shown) == is_terminal
    assert bool(re.search(rb"\rsent 1 of 2 records *\r +\r$", shown)) == is_terminal
