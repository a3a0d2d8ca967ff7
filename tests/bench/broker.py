"""Compares Strandline's brokers with a warmed-up Apache Kafka. Each table is printed as soon as it is complete.

    broker.py [single] [replicated] [latency] [startup] [--write]

`single` and `replicated` measure CPU per record on one and three brokers. `latency` sweeps the load on both clusters.
"""

import argparse
import os
import statistics
import sys
from collections import defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import startup
import steady_state
import sweep
from clusters import SYSTEMS, Cluster, running
from readme import update_readme
from report import RUNS, Runs, cell, collected, publish, shown, table, times
from sweep_report import latency_table, write_chart
from workloads import REPLICATED_WORKLOADS, WORKLOADS

TABLES = ["single", "replicated", "latency", "startup"]
CPU_TITLES = {"single": "One broker", "replicated": "Three replicas"}
#: The first workload on a cluster starts from a cold JVM, so its warm-up may take this many times as long.
COLD_START_FACTOR = 3

#: The measurements of each system. They are empty for a system that was not measured.
Comparison = defaultdict[str, Runs]


def new_comparison() -> Comparison:
    """Return an empty comparison."""
    return defaultdict(collected)


def comparison_table(title: str, comparison: Comparison) -> str:
    """Return a table with one row per measurement."""
    kafka, ours = (comparison[system] for system in SYSTEMS)
    return table([title, *SYSTEMS.values()], ([label, cell(kafka[label]), cell(ours[label])] for label in kafka | ours))


def cpu_table(title: str, results: dict[str, Comparison]) -> str:
    """Return a table with a row for each workload."""
    heads = [title, "Kafka 4.4.0 CPU (µs/record)", "Strandline CPU (µs/record)", "Improvement factor"]
    heads += ["Thousand records/s (Kafka; Strandline)", "Warm-up in seconds (Kafka; Strandline)"]
    rows = []
    for name, comparison in results.items():
        kafka, ours = (comparison[system] for system in SYSTEMS)
        costs = [cell(kafka["cost"]), cell(ours["cost"]), times(kafka["cost"], ours["cost"])]
        measured = [runs for runs in (kafka, ours) if runs["cost"]]
        rates = [shown(statistics.median(runs["rate"]) / 1000) for runs in measured]
        warm_ups = [f"{runs['warm-up'][0]:.0f}{'+' if runs['timed out'][0] else ''}" for runs in measured]
        rows.append([WORKLOADS[name].label, *costs, "; ".join(rates), "; ".join(warm_ups)])
    return table(heads, rows)


class Benchmark:
    """Measures and publishes the tables."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.systems = list(SYSTEMS) if options.peers == "both" else [options.peers]
        self.settings = dict(setting.split("=", 1) for setting in options.set)

    def publish(self, mark: str, text: str) -> None:
        publish(mark, text, write=self.options.write)
        if self.options.write:
            update_readme()

    def run_workloads(self, system: str, cluster: Cluster, results: dict[str, Comparison]) -> None:
        for position, (name, comparison) in enumerate(results.items()):
            print(f"{system}: {name}", file=sys.stderr)
            limit = self.options.max_warm_up * (COLD_START_FACTOR if position == 0 else 1)
            if len(cluster.pids) > 1:
                # The JVMs' JIT compilers compete for the same cores.
                limit *= 2
            comparison[system] = steady_state.measure(cluster, name, self.options.window, limit)

    def under_load(self, mark: str) -> None:
        """Measure the selected tables for one cluster size. They share a cluster, so that Kafka warms up once."""
        is_replicated = mark == "replicated"
        names = self.options.only or (REPLICATED_WORKLOADS if is_replicated else WORKLOADS)
        costs = {name: new_comparison() for name in names} if mark in self.options.tables else {}
        sweeps = {}
        for system in self.systems:
            with running(system, replicated=is_replicated, overrides=self.settings) as cluster:
                if "latency" in self.options.tables:
                    print(f"{system}: latency", file=sys.stderr)
                    sweeps[system] = sweep.measure(cluster, self.options.latency_windows)
                self.run_workloads(system, cluster, costs)

        if costs:
            self.publish(mark, cpu_table(CPU_TITLES[mark], costs))
        if sweeps:
            self.publish(f"latency-{mark}", latency_table(CPU_TITLES[mark], sweeps))

    def startup(self) -> None:
        comparison = new_comparison()
        for system in self.systems:
            comparison[system] = startup.measure(system, self.settings)
        self.publish("startup", comparison_table("", comparison))


def main() -> None:
    """Measure the selected tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tables", nargs="*", default=TABLES, help="the tables to measure (default: all)")
    parser.add_argument("--peers", choices=["both", *SYSTEMS], default="both")
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, help="the workloads to measure")
    parser.add_argument("--window", type=float, default=3, help="the seconds per CPU measurement")
    parser.add_argument("--max-warm-up", type=float, default=20, help="the base warm-up limit, in seconds")
    parser.add_argument("--latency-windows", type=int, default=RUNS, help="the latency measurements per rate")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a broker setting")
    parser.add_argument("--write", action="store_true", help="update the benchmarks page and README")
    options = parser.parse_args()
    if not set(options.tables) <= set(TABLES):
        parser.error(f"unknown table: choose from {', '.join(TABLES)}")
    if options.write and (options.only or options.peers != "both"):
        parser.error("--write publishes only complete tables: omit --only and --peers")
    os.environ.setdefault("STRANDLINE_BIN", str(Path(sys.executable).with_name("strandline")))

    benchmark = Benchmark(options)
    if "startup" in options.tables:
        benchmark.startup()
    for mark in CPU_TITLES:
        if {mark, "latency"} & set(options.tables):
            benchmark.under_load(mark)
    if options.write:
        write_chart()


if __name__ == "__main__":
    main()
