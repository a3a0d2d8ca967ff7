"""Builds README's performance table from the benchmark pages. As a script, it prints the table."""

import statistics
from collections import defaultdict

from report import ROOT, published_rows, published_section, shown, table, with_section

CPU_TITLES = {"single": "One broker", "replicated": "Three replicas"}
CAPACITY_MARKS = ("capacity-single", "capacity-replicated")
CAPACITY_WORKLOAD = "16 KB batches"
FAILOVER_FAULTS = ("Killed", "Unplugged", "Hung disk")
REPLAY_VOLUME = "125 MB/s volume"

STARTUP = "docs/development/failover-benchmarks.md#startup-and-recovery"
FAILOVER = "docs/development/failover-benchmarks.md#failover"
SLOW_NODES = "docs/development/failover-benchmarks.md#slow-nodes"
CAPACITY = "docs/development/benchmarks.md#capacity"
REPLAY = "docs/development/benchmarks.md#replay-from-a-slow-disk"
THROUGHPUT = "docs/development/benchmarks.md#throughput-and-cpu-per-record"


def median(cell: str) -> str:
    """Return a published figure without its range."""
    return cell.partition(" (")[0]


def millions(cell: str) -> str:
    """Return a published rate in millions, without its range."""
    return shown(float(median(cell).replace(",", "")) / 1e6)


def startup_row() -> list[str]:
    """Return each system's startup time and idle memory."""
    startup, memory, _ = published_rows("startup")
    cells = [f"{median(time)} / {median(size)}" for time, size in zip(startup[1:], memory[1:], strict=True)]
    return [f"[Startup time (ms) / idle memory (MiB)]({STARTUP})", *cells]


def failover_row() -> list[str]:
    """Return each system's election time after three kinds of leader failure."""
    elections = {}
    for fault, broker, election, *_ in published_rows("failover"):
        elections[fault, broker] = election

    cells = [" / ".join(elections[fault, broker] for fault in FAILOVER_FAULTS) for broker in ("Kafka", "Strandline")]
    return [f"[Leader election: {' / '.join(FAILOVER_FAULTS).lower()} (s)]({FAILOVER})", *cells]


def slow_node_row() -> list[str] | None:
    """Return the Java producer's median latency with a slow follower and with a slow leader, if it is published."""
    latencies = {}
    for fault, layout, *_, java in published_rows("failover-slow"):
        if layout == "All nodes":
            latencies[fault] = java.split("; ")
    if not latencies:
        return None

    cells = map(" / ".join, zip(latencies["Slow follower"], latencies["Slow leader"], strict=True))
    return [f"[Median write latency with a slow follower / leader (s)]({SLOW_NODES})", *cells]


def capacity_row() -> list[str] | None:
    """Return each system's records per second on one broker and with three replicas, if they are published."""
    rates = []
    for mark in CAPACITY_MARKS:
        for workload, kafka, ours, *_ in published_rows(mark):
            if workload == CAPACITY_WORKLOAD:
                rates.append([millions(kafka), millions(ours)])
    if len(rates) < len(CAPACITY_MARKS):
        return None

    cells = map(" / ".join, zip(*rates, strict=True))
    return [f"[Million 100-byte records/s: one broker / three replicas]({CAPACITY})", *cells]


def replay_row() -> list[str]:
    """Return the latency of live traffic while other consumers replay old records from a slow disk."""
    p99_by_broker = {}
    for volume, broker, _, p99, *_ in published_rows("replay", table_index=1):
        if volume == REPLAY_VOLUME:
            p99_by_broker[broker] = p99

    kafka = f"{p99_by_broker['Apache Kafka 4.4.0']} ({p99_by_broker['Kafka, tuned']} tuned)"
    return [f"[p99 latency beside eight replays from a slow disk (ms)]({REPLAY})", kafka, p99_by_broker["Strandline"]]


def cpu_row() -> list[str]:
    """Return the median and the range of the improvement factors."""
    factors = [float(row[3]) for mark in CPU_TITLES for row in published_rows(mark)]
    label = f"[Relative CPU efficiency, median of {len(factors)} workloads]({THROUGHPUT})"
    return [label, "1", f"{statistics.median_low(factors):.2g} ({min(factors):.2g} to {max(factors):.2g})"]


def sources() -> str:
    """Return one line that names each machine on which the table's figures were measured, with its commits."""
    commits_by_machine = defaultdict(set)
    for mark in (*CAPACITY_MARKS, *CPU_TITLES, "replay", "failover", "failover-slow", "startup"):
        if section := published_section(mark):
            machine, _, commit = section[-1].strip("*").rpartition(", commit ")
            commits_by_machine[machine].add(commit)

    descriptions = []
    for machine, commits in sorted(commits_by_machine.items()):
        noun = "commit" if len(commits) == 1 else "commits"
        descriptions.append(f"{machine}, {noun} {', '.join(sorted(commits))}")
    return f"*{'; '.join(descriptions)}*"


def summary() -> str:
    """Return the table, followed by the hardware and commit of its sources."""
    rows = [capacity_row(), cpu_row(), replay_row(), failover_row(), slow_node_row(), startup_row()]
    heads = [text.strip() for text in published_section("startup")[0][1:-1].split("|")]
    return "\n\n".join([table(heads, filter(None, rows)), sources()])


def update_readme() -> None:
    """Replace the table in README."""
    readme = ROOT / "README.md"
    readme.write_text(with_section(readme.read_text(), "summary", summary()))


if __name__ == "__main__":
    print(summary())
