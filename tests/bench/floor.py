"""Compares our brokers with the baseline `floor.c`, which only receives, checksums, appends and forwards bytes.

    floor.py [--runs 3] [--gb 2] [--set KEY=VALUE] [--write]

The baseline and the brokers run alternately. Requires Linux, x86-64 and a C compiler.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from measures import BATCH, RECORD, load, records_in
from process import cpu_seconds
from report import RUNS, Figures, cell, collected, publish, table, times

import strandline as sl

#: The page cache budgets of the baseline's leader and of each follower, in MiB. The second entry matches a broker: the
#: default `log.page.cache.bytes`, and a follower's cache window.
BUDGETS = {"baseline caches 64 MiB": (64, 64), "baseline uses the broker's cache size": (1024, 32)}
LOADS = {"One broker": 1, "Three replicas": 3}


def measure_floor(floor: Path, replicas: int, gigabytes: float, budgets: tuple[int, int]) -> float:
    """Return the baseline's CPU seconds per GB."""
    command = [floor, floor.parent, *map(str, (replicas - 1, BATCH, gigabytes, *budgets))]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return float(output.split()[-1])


def measure_brokers(replicas: int, gigabytes: float, settings: dict[str, str]) -> float:
    """Return the total CPU seconds per GB of all brokers."""
    with (
        tempfile.TemporaryDirectory(prefix="bench-floor-") as directory,
        sl.Cluster(brokers=replicas, isolation="process", data_dir=directory, config=settings) as cluster,
    ):
        cluster.create_topic("floor", 1, replicas)
        cluster.wait_healthy()
        pids = [broker.pid for broker in cluster.brokers if broker.pid]
        before = sum(map(cpu_seconds, pids))
        load("produce", cluster.bootstrap_servers, "floor", records_in(gigabytes), RECORD, BATCH)
        return (sum(map(cpu_seconds, pids)) - before) / gigabytes


def measure_all(floor: Path, replicas: int, gigabytes: float, settings: dict[str, str]) -> Figures:
    """Measure the baseline with each cache budget, and then the brokers."""
    figures = {}
    for label in [*BUDGETS, "ours"]:
        # Otherwise this run would wait while the file system frees the previous run's blocks.
        os.sync()
        if label == "ours":
            figures[label] = measure_brokers(replicas, gigabytes, settings)
        else:
            figures[label] = measure_floor(floor, replicas, gigabytes, BUDGETS[label])
    print(figures, file=sys.stderr)
    return figures


def main() -> None:
    """Measure, and print or write the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=RUNS)
    parser.add_argument("--gb", type=float, default=2.0, help="how much each run produces")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a config of the brokers")
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    options = parser.parse_args()
    # The baseline does not sync either.
    settings = {"log.write.caching": "true"} | dict(setting.split("=", 1) for setting in options.set)
    rows = []
    with tempfile.TemporaryDirectory(prefix="bench-floor-") as directory:
        floor = Path(directory, "floor")
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-std=gnu23", "-O2", "-msse4.2", source, "-o", floor], check=True)
        for name, replicas in LOADS.items():
            results = collected(measure_all(floor, replicas, options.gb, settings) for _ in range(options.runs))
            for budget in BUDGETS:
                rows.append([f"{name}; {budget}", cell(results[budget]), times(results["ours"], results[budget])])
    heads = [f"{options.gb:g} GB of 1 KiB records", "Baseline CPU (s/GB)", "Strandline CPU relative to baseline"]
    publish("floor", table(heads, rows), write=options.write)


if __name__ == "__main__":
    main()
