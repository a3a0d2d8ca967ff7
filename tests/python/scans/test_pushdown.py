"""Tests that pushdown reduces reads without changing results, and that readers never block process exit."""

import datetime as dt
import signal
import subprocess
import sys
from typing import Any

import duckdb
import pyarrow as pa
import pytest

import strandline as sl
from strandline.scan import _reading as reading

DAY = 1_767_225_600_000


@pytest.fixture(scope="module")
def events(cluster: sl.Cluster) -> sl.Topic:
    """Return a topic with three partitions of 100 records each, one second apart."""
    topic = cluster.create_topic("events-to-narrow", num_partitions=3, retention_ms=-1)
    numbers = range(300)
    table = pa.table({"n": numbers, "at": [DAY + n // 3 * 1000 for n in numbers], "to": [n % 3 for n in numbers]})
    with cluster.producer() as producer:
        producer.send_table(topic, table, timestamp="at", partition="to")
    return topic


@pytest.mark.parametrize(
    ("query", "params", "read"),
    [
        ("FROM t LIMIT 5", None, 5),
        ("SELECT abs(n) + 1 FROM t LIMIT ? OFFSET 2", [5], 7),
        ("SELECT sum(n) FROM (FROM t LIMIT 5)", None, 5),
        ("SELECT sum(n) FROM t LIMIT 5", None, 300),
        ("SELECT DISTINCT partition FROM t ORDER BY 1 LIMIT 5", None, 300),
        ("SELECT count(*) OVER () FROM t LIMIT 5", None, 300),
        ("FROM t ORDER BY n DESC LIMIT 5", None, 300),
        ("FROM t WHERE n > 200 LIMIT 5", None, 300),
        ("FROM t LIMIT 10%", None, 300),
        ("FROM t WHERE partition > 1 AND n::TEXT != 'x'", None, 100),
        ('FROM t WHERE partition IN (0, 1) AND "offset" BETWEEN $a AND $b', {"a": 10, "b": "19"}, 20),
        ('FROM t WHERE 90 <= "offset"', None, 30),
        ('FROM t WHERE "offset" > 89.5', None, 300),
        ('FROM t WHERE "offset" < 5 OR n = 200', None, 300),
        ("FROM t WHERE timestamp >= '2026-01-01 00:01:30'", None, 30),
        ("FROM t WHERE timestamp < TIMESTAMP '2026-01-01' + INTERVAL 9500 MILLISECONDS", None, 30),
        ("FROM t WHERE timestamp = ?", [dt.datetime(2026, 1, 1, 0, 0, 7)], 3),
        ("FROM t WHERE timestamp > now() + INTERVAL 100 YEARS", None, 0),
        ("FROM t WHERE timestamp < now() - INTERVAL 100 YEARS", None, 300),
        ("FROM range(3) r LEFT JOIN t x ON n = range WHERE x.partition = 2", None, 100),
        ("FROM range(3) r ASOF JOIN t x ON range >= n WHERE x.partition = 1", None, 300),
        ("SELECT (SELECT count(*) FROM t) FROM t WHERE partition = 2", None, 300),
        ("FROM (SELECT n AS partition FROM t) WHERE partition = 200", None, 300),
    ],
)
def test_pushdown_reads_only_required_rows(
    cluster: sl.Cluster, events: sl.Topic, monkeypatch: pytest.MonkeyPatch, query: str, params: Any, read: int
) -> None:
    connection = duckdb.connect()
    connection.execute("SET TimeZone = 'UTC'")
    connection.register("t", events.to_pyarrow(key_format="auto", value_format="auto"))
    counts, held = [], reading.held_for_queries

    def counting(scan: Any) -> Any:
        counts.append(scan.count())
        return held(scan)

    monkeypatch.setattr(reading, "held_for_queries", counting)
    found = cluster.sql(query, params=params, t=events)
    assert counts == [read]
    assert found.to_arrow_table().to_pylist() == connection.sql(query, params=params).to_arrow_table().to_pylist()


def test_limit_stops_streaming_read_early(
    topic: sl.Topic, producer: sl.Producer, monkeypatch: pytest.MonkeyPatch
) -> None:
    producer.send_table(topic, pa.table({"n": range(50_000)}))
    complete, batches = reading.complete, []

    def counting(scan: Any, views: bool) -> Any:
        for batch in complete(scan, views):
            batches.append(batch)
            yield batch

    monkeypatch.setattr(reading, "complete", counting)
    scan = topic.scan(value_format="json", schema={"n": pa.int64()}, batch_rows=500)
    assert scan.to_duckdb().filter("n >= 1000").limit(1).select("n").fetchall() == [(1000,)]
    assert scan.dataset().head(1, columns=["n"]).to_pylist() == [{"n": 0}]
    assert len(batches) < 20


# Prelude for a script whose scans never end. With `interrupts`, it sends itself Ctrl-C while a library reads.
ENDLESS = """
import os, signal, threading
import pyarrow as pa, strandline as sl
from strandline.scan import _reading as reading

cluster = sl.Cluster()
with cluster.producer() as producer:
    producer.send_table("events", pa.table({"n": range(5000)}))
scan = cluster.topic("events").scan(value_format="json", schema={"n": pa.int64()})
complete, is_reading = reading.complete, threading.Event()

def endless(scan, views, **options):
    while True:
        yield from complete(scan, views, **options)
        if interrupts and not is_reading.is_set():
            os.kill(os.getpid(), signal.SIGINT)
        is_reading.set()

reading.complete = endless
"""
# Each statement abandons a reader before the end of the scan. Dask is omitted, because its tasks read whole splits.
ABANDONING = {
    "pyarrow": "reader = scan.dataset().scanner(filter=pa.dataset.field('n') < 0).to_reader()",
    "duckdb": "reader = scan.to_duckdb().to_arrow_reader(20_000); reader.read_next_batch()",
    "polars": "frames = iter(scan.scan_polars().collect_batches(chunk_size=20_000)); next(frames)",
}
# Each statement reads until it is interrupted.
READING = {
    "pyarrow": "scan.dataset().to_table(filter=pa.dataset.field('n') < 0)",
    "duckdb": "scan.to_duckdb().sum('n').fetchall()",
    "polars": "scan.scan_polars().select('n').sum().collect(engine='streaming')",
}


def run_endless_scan(statement: str, *, interrupts: bool) -> subprocess.CompletedProcess[str]:
    program = f"interrupts = {interrupts}\n{ENDLESS}\n{statement}\nassert is_reading.wait(60)"
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=90, check=False)


@pytest.mark.parametrize("library", ABANDONING)
def test_abandoned_reader_does_not_block_process_exit(library: str) -> None:
    process = run_endless_scan(ABANDONING[library], interrupts=False)
    assert (process.returncode, process.stderr) == (0, "")


@pytest.mark.parametrize("library", READING)
def test_ctrl_c_terminates_process_during_read(library: str) -> None:
    process = run_endless_scan(READING[library], interrupts=True)
    assert "KeyboardInterrupt" in process.stderr
    assert process.returncode in (1, -signal.SIGINT), process.stderr
