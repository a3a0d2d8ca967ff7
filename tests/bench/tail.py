"""Measures record and transaction latency on a running cluster.

Segments roll and retention deletes them during the measurement. A plain file appender runs beside the load, to show
whether the machine itself has stalled.
"""

import os
import statistics
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from clusters import Cluster
from measures import RECORD, latency, load
from process import cpu_seconds, stolen_seconds
from report import Runs, collected

from support.topics import create

SECONDS_PER_SEGMENT = 20
PAUSE = 0.005
TRANSACTIONS = 100
#: Long enough for the previous transaction's markers to be written, so that the client does not have to retry.
TRANSACTION_PAUSE_MS = 50


def append_until(stop: threading.Event) -> list[float]:
    """Append a page to a file after each pause. Return by how many milliseconds each append was late."""
    delays = []
    with tempfile.TemporaryFile(buffering=0) as file:
        while True:
            due = time.monotonic() + PAUSE
            if stop.wait(PAUSE):
                return delays
            file.write(bytes(4096))
            delays.append(1000 * (time.monotonic() - due))


def measure(cluster: Cluster, seconds: int, rate: int) -> Runs:
    """Return the latency of `rate` records per second, and then of transactions."""
    replicas = len(cluster.pids)
    segment_bytes = str(min(max(SECONDS_PER_SEGMENT * rate * RECORD, 1 << 20), 1 << 30))
    create(cluster.bootstrap, "steady", replicas=replicas, segment_bytes=segment_bytes, retention_bytes=segment_bytes)
    os.sync()

    stop = threading.Event()
    start = time.monotonic()
    cpu_before = sum(map(cpu_seconds, cluster.pids))
    stolen_before = stolen_seconds()
    with ThreadPoolExecutor(1) as thread:
        appending = thread.submit(append_until, stop)
        try:
            percentiles = latency(cluster.bootstrap, "steady", seconds, rate)
        finally:
            stop.set()
    elapsed = time.monotonic() - start

    figures = {f"End-to-end latency, {name} (ms)": value for name, value in percentiles.items()}
    figures["Total broker CPU usage (cores)"] = (sum(map(cpu_seconds, cluster.pids)) - cpu_before) / elapsed
    figures["File append delay, p99 (ms)"] = statistics.quantiles(appending.result(), n=100)[-1]
    figures["CPU steal time (%)"] = 100 * (stolen_seconds() - stolen_before) / elapsed

    create(cluster.bootstrap, "transactions", 3, replicas=replicas)
    for label, pause_ms in (("back to back", 0), (f"{TRANSACTION_PAUSE_MS} ms apart", TRANSACTION_PAUSE_MS)):
        durations = load("transact", cluster.bootstrap, "transactions", TRANSACTIONS, 100, pause_ms)
        figures[f"100-record transactions {label}, p50 (ms)"] = durations["p50"]
    return collected([figures])
