"""Measures the CPU usage of three idle nodes, beside Apache Kafka's."""

import argparse
import os
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from clusters import SYSTEMS, running
from process import cpu_seconds, jit_seconds
from report import RUNS, cell, publish, table

#: Startup work and most JIT compilation end within this time.
SETTLE_SECONDS = {"kafka": 30, "strandline": 5}
WINDOW_SECONDS = 10


def busy_seconds(pids: list[int]) -> float:
    """Return the total CPU time of the processes, excluding JIT compilation."""
    return sum(cpu_seconds(pid) - jit_seconds(pid) for pid in pids)


def measure(system: str) -> list[float]:
    """Return the percentage of one core that a new cluster uses in each window."""
    percentages = []
    with running(system, replicated=True, overrides={}) as cluster:
        time.sleep(SETTLE_SECONDS[system])
        for _ in range(RUNS):
            before = busy_seconds(cluster.pids)
            time.sleep(WINDOW_SECONDS)
            percentages.append(100 * (busy_seconds(cluster.pids) - before) / WINDOW_SECONDS)
    return percentages


def main() -> None:
    """Measure both systems."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    os.environ.setdefault("STRANDLINE_BIN", str(Path(sys.executable).with_name("strandline")))

    row = ["CPU usage (% of a core)", *(cell(measure(system)) for system in SYSTEMS)]
    publish("idle", table(["Three idle nodes", *SYSTEMS.values()], [row]), write=options.write)


if __name__ == "__main__":
    main()
