"""Our brokers beside the floor: `floor.c`, which only receives, checks, appends and passes on the same bytes.

    floor.py [--runs 5] [--gb 2] [--seconds 60] [--only costs,tail] [--set KEY=VALUE] [--write]

The floor and the brokers take turns. For the tail, a bare appender runs beside the steady load: if it stalls too, the
machine has stalled. It needs Linux, x86-64 and a C compiler.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from measures import LOAD, RECORD, measured
from process import user_and_system_seconds
from report import RUNS, Figures, cell, collected, publish, shown, table, times

import strandline as sl

#: The replicas and the bytes of a batch, by the label of their row.
LOADS = {
    "one broker, batches of 1 MB": (1, 1_000_000),
    "three replicas, batches of 1 MB": (3, 1_000_000),
    "one broker, batches of 16 KiB": (1, 16 << 10),
    "three replicas, batches of 16 KiB": (3, 16 << 10),
}
TOPIC = "floor"


@contextmanager
def running(replicas: int, settings: dict[str, str]) -> Iterator[sl.Cluster]:
    """Run brokers as processes, with a topic of one partition on all of them."""
    with (
        tempfile.TemporaryDirectory(prefix="bench-floor-") as folder,
        sl.Cluster(brokers=replicas, isolation="process", data_dir=folder, config=settings) as cluster,
    ):
        cluster.create_topic(TOPIC, 1, replicas)
        cluster.wait_healthy()
        yield cluster
    # Otherwise the next run would wait while the file system frees the blocks of this one.
    os.sync()


def costs(floor: Path, replicas: int, batch: int, gb: float, settings: dict[str, str]) -> Figures:
    """Return the CPU seconds for a GB of the floor and of the brokers, and the leader's user time for a request."""
    command = [floor, floor.parent, str(replicas - 1), str(batch), str(gb), "map"]
    least = float(subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()[-1])
    with running(replicas, settings) as cluster:
        pids = [broker.pid for broker in cluster.brokers if broker.pid]
        before = [user_and_system_seconds(pid) for pid in pids]
        measured(LOAD, "produce", cluster.bootstrap_servers, TOPIC, int(gb * 1e9 / RECORD), RECORD, batch)
        after = [user_and_system_seconds(pid) for pid in pids]
    used = [(late[0] - early[0], late[1] - early[1]) for early, late in zip(before, after, strict=True)]
    # The leader is the broker that works the most.
    user, _ = max(used, key=sum)
    return {"floor": least, "ours": sum(map(sum, used)) / gb, "user": user * 1e6 / (gb * 1e9 / batch)}


def append_until(stop: threading.Event) -> list[float]:
    """Append a page to a file every millisecond. Return how many milliseconds each step took, with its pause."""
    steps, last = [], time.monotonic()
    with tempfile.TemporaryFile(buffering=0) as file:
        while not stop.wait(0.001):
            file.write(bytes(4096))
            now = time.monotonic()
            steps.append(1000 * (now - last))
            last = now
    return steps


def tail(seconds: int, settings: dict[str, str]) -> Figures:
    """Return the tail of a steady load on three replicas, the stalls of the brokers, and those of a bare appender."""
    stop = threading.Event()
    with running(3, settings) as cluster, ThreadPoolExecutor(1) as thread:
        appending = thread.submit(append_until, stop)
        try:
            load = measured(LOAD, "steady", cluster.bootstrap_servers, TOPIC, seconds, 50_000, 1_000)
        finally:
            stop.set()
        stalls = cluster.metrics().to_polars().filter(name="strandline_append_stalls_total")["value"].sum()
    return {
        "p99, ms": load["p99"],
        "the slowest record, ms": load["max"],
        "appends of the brokers over 50 ms": float(stalls),
        "steps of a bare appender over 50 ms": sum(step > 50 for step in appending.result()),
        "its slowest step, ms": max(appending.result()),
    }


def main() -> None:
    """Measure, and print or write the tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=RUNS)
    parser.add_argument("--gb", type=float, default=2.0, help="how much each run of the costs produces")
    parser.add_argument("--seconds", type=int, default=60, help="how long each run of the tail takes")
    parser.add_argument("--only", default="costs,tail", help="which tables, by comma")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a config of the brokers")
    parser.add_argument("--write", action="store_true", help="write the tables into docs/benchmarks.md")
    chosen = parser.parse_args()
    settings = dict(setting.split("=", 1) for setting in chosen.set)
    if "costs" in chosen.only.split(","):
        rows = []
        with tempfile.TemporaryDirectory(prefix="bench-floor-") as folder:
            floor = Path(folder, "floor")
            subprocess.run(["cc", "-O2", "-msse4.2", Path(__file__).with_suffix(".c"), "-o", floor], check=True)
            for label, (replicas, batch) in LOADS.items():
                found = collected(costs(floor, replicas, batch, chosen.gb, settings) for _ in range(chosen.runs))
                least, ours = found["floor"], found["ours"]
                rows.append([label, cell(least), cell(ours), times(ours, least), cell(found["user"])])
        heads = ["floor, CPU s/GB", "all our brokers", "times the floor", "leader's user time for a request, µs"]
        publish("floor", table([f"{chosen.gb:g} GB of 1 KiB records", *heads], rows), write=chosen.write)
    if "tail" in chosen.only.split(","):
        found = collected(tail(chosen.seconds, settings) for _ in range(chosen.runs))
        # Each run has a column, so that a long tail stands above the stalls of the same run.
        heads = [f"three replicas, 50 MB/s for {chosen.seconds} s", *(f"run {n + 1}" for n in range(chosen.runs))]
        rows = [
            [label, *(f"{run:.0f}" if run % 1 == 0 else shown(run) for run in runs)] for label, runs in found.items()
        ]
        publish("tail", table(heads, rows), write=chosen.write)


if __name__ == "__main__":
    main()
