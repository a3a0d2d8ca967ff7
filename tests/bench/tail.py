"""The slowest records of a steady load on three replicas, while segments roll and retention deletes them.

    tail.py [--runs 5] [--seconds 130] [--set KEY=VALUE] [--write]

A run is long enough to have the work that a broker does once a minute, twice. A bare appender runs beside the load: if
it waits too, the machine has stalled.
"""

import argparse
import os
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from measures import load
from process import stolen_seconds
from report import Figures, collected, publish, shown, table

import strandline as sl

#: Retention keeps one closed segment, so it deletes one every 21 s.
RETENTION = {
    "log.retention.bytes": str(1 << 30),
    "log.retention.check.interval.ms": "5000",
    "log.segment.delete.delay.ms": "1000",
}
PAUSE = 0.005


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


def measure(seconds: int, settings: dict[str, str]) -> Figures:
    """Return the times until an acknowledgement, the stalls of the brokers, and those of the bare appender."""
    stop = threading.Event()
    # Otherwise this run would wait while the file system frees the blocks of the one before it.
    os.sync()
    with (
        tempfile.TemporaryDirectory(prefix="bench-tail-") as folder,
        sl.Cluster(brokers=3, isolation="process", data_dir=folder, config=RETENTION | settings) as cluster,
        ThreadPoolExecutor(1) as thread,
    ):
        cluster.create_topic("steady", 1, 3, min_insync_replicas=2)
        cluster.wait_healthy()
        appending = thread.submit(append_until, stop)
        stolen = stolen_seconds()
        try:
            ages = load("steady", cluster.bootstrap_servers, "steady", seconds, 50_000, 1_000)
        finally:
            stop.set()
        stolen = stolen_seconds() - stolen
        metrics = cluster.metrics().to_polars()
    figures = {f"{name}, ms": age for name, age in ages.items()}
    figures["appends over 50 ms"] = float(metrics.filter(name="strandline_append_stalls_total")["value"].sum())
    figures["bare appender, p99, ms"] = statistics.quantiles(appending.result(), n=100)[-1]
    figures["bare appender, max, ms"] = max(appending.result())
    figures["the host withholds the cores, % of the time"] = 100 * stolen / seconds
    print(figures, file=sys.stderr)
    return figures


def main() -> None:
    """Measure, and print or write the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=130)
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a config of the brokers")
    parser.add_argument("--write", action="store_true", help="write the table into docs/benchmarks.md")
    chosen = parser.parse_args()
    settings = dict(setting.split("=", 1) for setting in chosen.set)
    found = collected(measure(chosen.seconds, settings) for _ in range(chosen.runs))
    # Each run has a column, so that a long tail is above the stalls of the same run.
    heads = [f"three replicas, 50 MB/s for {chosen.seconds} s", *(f"run {n + 1}" for n in range(chosen.runs))]
    rows = []
    for label, runs in found.items():
        rows.append([label, *(f"{run:.0f}" if run % 1 == 0 else shown(run) for run in runs)])
    publish("tail", table(heads, rows), write=chosen.write)


if __name__ == "__main__":
    main()
