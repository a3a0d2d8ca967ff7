"""Measures how long default-configured clients stall when a node fails or slows down, on Strandline and Apache Kafka.

    failover.py [--broker NAME] [--fault NAME]... [--runs 3] [--jobs 3] [--results FILE] [--write]

Each run is a `failover_run.py` process in its own namespaces. Runs mostly wait, so they execute concurrently, in waves.
"""

import argparse
import json
import math
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from failover_run import BROKERS, CLIENTS, FAULTS, LAYOUTS, LIMIT, SETTLED_FROM, SETTLED_UNTIL
from readme import update_readme
from report import RUNS, Figures, machine, publish, table

from support.apart import way_in
from support.brokers import tail
from support.tools import compiled

BROKER_TITLES = {"kafka": "Kafka", "strandline": "Strandline"}
LAYOUT_TITLES = {"one-leader": "One leader", "all-nodes": "All nodes"}
FAILURES = [name for name, fault in FAULTS.items() if not fault.is_slowdown]
SLOWDOWNS = [name for name, fault in FAULTS.items() if fault.is_slowdown]

#: Starting JVMs saturates the CPU, so no run starts up within this many seconds after another run's fault.
QUIET_SECONDS = 15
#: The pause between the startup of a wave and its first fault, and between its faults, in seconds.
SETTLE_SECONDS, STAGGER_SECONDS = 3, 0.7
#: The time that the clients of one run need to start.
CLIENT_STARTUP_SECONDS = 1.5
#: The number of times that a run is started before the benchmark gives up.
ATTEMPTS = 3


class Results:
    """The figures of each completed run, stored in a file with one JSON object per line."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._runs: defaultdict[tuple[str, str], list[Figures]] = defaultdict(list)
        path.touch()
        for line in path.read_text().splitlines():
            run = json.loads(line)
            self._runs[run["broker"], run["fault"]].append(run["figures"])

    def add(self, broker: str, fault: str, figures: Figures) -> None:
        """Store a run."""
        self._runs[broker, fault].append(figures)
        with self._path.open("a") as file:
            print(json.dumps({"broker": broker, "fault": fault, "machine": machine(), "figures": figures}), file=file)

    def count(self, broker: str, fault: str) -> int:
        """Return the number of stored runs."""
        return len(self._runs[broker, fault])

    def values(self, broker: str, fault: str, figure: str) -> list[float]:
        """Return a figure's value in each run."""
        return [figures[figure] for figures in self._runs[broker, fault]]


class Run:
    """A `failover_run.py` process."""

    def __init__(self, broker: str, fault: str, directory: Path, java_classes: Path) -> None:
        self.broker = broker
        self.fault = fault
        script = Path(__file__).with_name("failover_run.py")
        command = [*way_in(), sys.executable, str(script), broker, fault, str(java_classes)]
        # JVMs in different namespaces can have the same pid, and would then share a file of performance counters.
        environment = {**os.environ, "JAVA_TOOL_OPTIONS": "-XX:-UsePerfData", "TMPDIR": str(directory)}
        with tempfile.NamedTemporaryFile(dir=directory, suffix=".log", delete=False) as log:
            self.log = Path(log.name)
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, env=environment, bufsize=0
            )

    def read_line(self) -> bytes:
        """Wait for the next line of output. It is empty if the run has failed."""
        assert self.process.stdout is not None
        return self.process.stdout.readline()

    def proceed(self) -> None:
        """Let the run enter its next phase."""
        assert self.process.stdin is not None
        # `collect` reports a run that has failed.
        with suppress(BrokenPipeError):
            self.process.stdin.write(b"\n")


def start_up(wave: Sequence[Run]) -> None:
    """Take the runs through their startup phases in step, until each one waits to inject its fault."""
    # The clusters start.
    for run in wave:
        run.read_line()

    # The clients start. Starting all of them at once would starve the brokers into failing over.
    for run in wave:
        run.proceed()
        time.sleep(CLIENT_STARTUP_SECONDS)
    for run in wave:
        run.read_line()

    # Any leader or controller that has moved nevertheless is moved back.
    for run in wave:
        run.proceed()
    for run in wave:
        run.read_line()


def collect(wave: Sequence[Run], results: Results) -> None:
    """Wait until the runs have ended, and store their figures."""
    for run in wave:
        output = run.read_line()
        if run.process.wait() == 0:
            results.add(run.broker, run.fault, json.loads(output))
            print(f"{run.broker}, {run.fault}: done", file=sys.stderr)
        else:
            print(f"{run.broker}, {run.fault}: failed\n{tail(run.log, 15)}", file=sys.stderr)


def measure(broker: str, faults: Sequence[str], jobs: int, results: Results, java_classes: Path) -> None:
    """Run each entry of `faults` once. A wave starts up while the previous wave waits for its clients' timeouts."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-failover-")))
        previous_wave: list[Run] = []
        for start in range(0, len(faults), jobs):
            if previous_wave:
                # A slow node's latency is measured for longer, and is sensitive to load throughout.
                has_slowdown = any(run.fault in SLOWDOWNS for run in previous_wave)
                time.sleep(SETTLED_UNTIL if has_slowdown else QUIET_SECONDS)

            wave = [Run(broker, fault, directory, java_classes) for fault in faults[start : start + jobs]]
            for run in wave:
                stack.callback(run.process.wait)
                stack.callback(run.process.kill)

            start_up(wave)
            collect(previous_wave, results)

            time.sleep(SETTLE_SECONDS)
            for run in wave:
                run.proceed()
                time.sleep(STAGGER_SECONDS)
            previous_wave = wave
        collect(previous_wave, results)


def missing_runs(results: Results, broker: str, faults: Sequence[str], runs: int) -> list[str]:
    """Return each fault once for every run that it still needs."""
    return [fault for fault in faults for _ in range(runs - results.count(broker, fault))]


def seconds(value: float, *, infinite: str = f"over {LIMIT}") -> str:
    """Format a time, with more decimals if it would otherwise round to zero."""
    if math.isinf(value):
        return infinite
    return f"{value:.3f}" if value < 0.095 else f"{value:.1f}"


def seconds_range(values: Sequence[float]) -> str:
    """Format the range of some times, as a single figure if both ends look the same."""
    lowest = seconds(min(values))
    highest = seconds(max(values))
    return lowest if lowest == highest else f"{lowest} to {highest}"


def comparison(results: Results, fault: str, figure: str, *, infinite: str = f"over {LIMIT}") -> str:
    """Format Kafka's median followed by Strandline's."""
    medians = []
    for broker in BROKERS:
        values = results.values(broker, fault, figure)
        medians.append(seconds(statistics.median(values), infinite=infinite) if values else "-")
    return "; ".join(medians)


def measured(results: Results, faults: Sequence[str]) -> list[str]:
    """Return the faults that have a run on either broker."""
    return [fault for fault in faults if any(results.count(broker, fault) for broker in BROKERS)]


def election_table(results: Results) -> str:
    """Return the median and the range of the time until the election."""
    rows = []
    for fault in FAILURES:
        for broker, title in BROKER_TITLES.items():
            if values := results.values(broker, fault, "election"):
                rows.append([FAULTS[fault].title, title, seconds(statistics.median(values)), seconds_range(values)])
    return table(["Leader fault", "Broker", "Election (s)", "Range"], rows)


def outage_table(results: Results, layout: str, role: str) -> str:
    """Return the outage of each client's producer or consumer."""
    # Idempotence is a producer setting.
    clients = {client: title for client, title in CLIENTS.items() if role == "producer" or client != "idempotent"}
    rows = []
    for fault in measured(results, FAILURES):
        cells = [comparison(results, fault, f"{client} {layout} {role}") for client in clients]
        rows.append([FAULTS[fault].title, *cells])
    return table([f"{role.capitalize()} outage (s)", *(f"{title} client" for title in clients.values())], rows)


def slowdown_table(results: Results, title: str, figure: str, infinite: str) -> str:
    """Return one figure of each producer with a slow node."""
    rows = []
    for fault in measured(results, SLOWDOWNS):
        for layout in LAYOUTS:
            cells = [comparison(results, fault, f"{name} {layout} {figure}", infinite=infinite) for name in CLIENTS]
            rows.append([FAULTS[fault].title, LAYOUT_TITLES[layout], *cells])
    return table([title, "Layout", *(f"{title} client" for title in CLIENTS.values())], rows)


def publish_tables(results: Results, *, write: bool) -> None:
    """Print the tables, and with `write` also replace them in the docs."""
    publish("failover", election_table(results), write=write)
    for layout in LAYOUTS:
        print(f"\n{LAYOUT_TITLES[layout]}:")
        tables = [outage_table(results, layout, role) for role in ("producer", "consumer")]
        publish(f"failover-{layout}", *tables, write=write)

    # The median record is sent in the middle of the period, and is observed from then until the limit.
    longest_latency = LIMIT - (SETTLED_FROM + SETTLED_UNTIL) // 2
    latency = slowdown_table(results, "Median write latency (s)", "latency", f"over {longest_latency}")
    recovery = slowdown_table(results, "Fast again after (s)", "recovery", "never")
    publish("failover-slow", latency, recovery, write=write)


def main() -> None:
    """Measure the selected runs that the results do not contain yet, and print or write the tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--broker", action="append", choices=BROKERS, help="measure only this broker")
    parser.add_argument("--fault", action="append", choices=FAULTS, help="measure only this fault")
    parser.add_argument("--runs", type=int, default=RUNS, help="the number of runs per broker and fault")
    parser.add_argument("--jobs", type=int, default=3, help="the number of runs in a wave")
    parser.add_argument("--results", type=Path, help="store each run in this file, and skip the runs that it contains")
    parser.add_argument("--write", action="store_true", help="write the tables into the benchmarks page and README")
    options = parser.parse_args()
    os.environ.setdefault("STRANDLINE_BIN", str(Path(sys.executable).with_name("strandline")))
    brokers = options.broker or list(BROKERS)
    faults = options.fault or list(FAULTS)

    with tempfile.TemporaryDirectory(prefix="bench-failover-") as directory:
        results = Results(options.results or Path(directory, "results.jsonl"))
        java_classes = compiled(Path(directory))
        for broker in brokers:
            for _ in range(ATTEMPTS):
                measure(
                    broker, missing_runs(results, broker, faults, options.runs), options.jobs, results, java_classes
                )
            if failed := missing_runs(results, broker, faults, options.runs):
                sys.exit(f"these runs on {broker} failed {ATTEMPTS} times: {dict(Counter(failed))}")

    is_complete = not any(missing_runs(results, broker, list(FAULTS), options.runs) for broker in BROKERS)
    publish_tables(results, write=options.write and is_complete)
    if options.write and not is_complete:
        sys.exit("nothing was written: --write requires every fault on both brokers, measured or in --results")
    if options.write:
        update_readme()


if __name__ == "__main__":
    main()
