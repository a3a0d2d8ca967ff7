"""Acknowledgement latency of a steady load on three replicas, for Strandline and Apache Kafka in turn.

    tail.py [--runs 3] [--seconds 130] [--rate 2000] [--peers both] [--set KEY=VALUE] [--write]

Segments roll and retention deletes them during each run, which also spans the brokers' once-a-minute tasks. A plain
file appender runs beside the load, to show whether the machine itself has stalled.
"""

import argparse
import os
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from broker import KafkaAsShipped
from measures import load
from process import stolen_seconds
from report import RUNS, Figures, cell, collected, publish, table

from support.nodes import Node, Nodes, Ours
from support.topics import create

KINDS: dict[str, type[Node]] = {"kafka": KafkaAsShipped, "strandline": Ours}
RECORD_BYTES = 1_000
SECONDS_PER_SEGMENT = 20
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


def measure(kind: type[Node], seconds: int, rate: int, settings: dict[str, str]) -> Figures:
    """Return the latency percentiles of the acknowledgements and of the plain appender."""
    segment_bytes = str(min(SECONDS_PER_SEGMENT * rate * RECORD_BYTES, 1 << 30))
    defaults = {
        "log.segment.bytes": segment_bytes,
        "log.retention.bytes": segment_bytes,
        "log.retention.check.interval.ms": "5000",
        "log.segment.delete.delay.ms": "1000",
        "min.insync.replicas": "2",
    }
    stop = threading.Event()
    # Otherwise this run would wait while the file system frees the previous run's blocks.
    os.sync()
    with tempfile.TemporaryDirectory(prefix="bench-tail-") as directory, ThreadPoolExecutor(1) as thread:
        nodes = Nodes(Path(directory), defaults | settings, kind=kind)
        try:
            create(nodes.bootstrap, "steady", replicas=3)
            appending = thread.submit(append_until, stop)
            stolen = stolen_seconds()
            ages = load("steady", nodes.bootstrap, "steady", seconds, rate, RECORD_BYTES)
            stolen = stolen_seconds() - stolen
        finally:
            stop.set()
            nodes.kill()
    figures = {f"Latency, {name} (ms)": age for name, age in ages.items()}
    figures["File append delay, p99 (ms)"] = statistics.quantiles(appending.result(), n=100)[-1]
    figures["File append delay, max (ms)"] = max(appending.result())
    figures["CPU steal time (%)"] = 100 * stolen / seconds
    print(kind.__name__, figures, file=sys.stderr)
    return figures


def main() -> None:
    """Measure, and print or write the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=RUNS)
    parser.add_argument("--rate", type=int, default=2_000, help="records per second, in multiples of 1,000")
    parser.add_argument("--peers", choices=["both", *KINDS], default="both")
    parser.add_argument("--seconds", type=int, default=130)
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a config of the brokers")
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    chosen = parser.parse_args()
    settings = dict(setting.split("=", 1) for setting in chosen.set)
    os.environ.setdefault("STRANDLINE_BIN", str(Path(sys.executable).with_name("strandline")))
    runs: dict[str, list[Figures]] = {name: [] for name in KINDS}
    for _ in range(chosen.runs):
        for name in KINDS if chosen.peers == "both" else [chosen.peers]:
            runs[name].append(measure(KINDS[name], chosen.seconds, chosen.rate, settings))
    theirs, ours = map(collected, runs.values())
    title = f"Three replicas at {chosen.rate * RECORD_BYTES / 1e6:g} MB/s for {chosen.seconds} s"
    rows = [[label, cell(theirs[label]), cell(ours[label])] for label in theirs | ours]
    publish("tail", table([title, "Apache Kafka 4.4.0", "Strandline"], rows), write=chosen.write)


if __name__ == "__main__":
    main()
