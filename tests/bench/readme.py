"""Builds README's performance tables from the benchmark pages. As a script, it prints them."""

from collections import defaultdict

from report import ROOT, published_rows, published_section, shown, table, with_section

#: The label, section and workload of each row of the first table.
DURABILITY_ROWS = [
    ("Java producer, on an imitated cloud volume", "durability-clients", "Java"),
    ("confluent-kafka, on that volume", "durability-clients", "confluent-kafka, not idempotent"),
    ("aiokafka, on that volume", "durability-clients", "aiokafka"),
    ("A producer that waits for each record, on that volume", "durability-volume", "1 producer"),
    ("Load generator, 1 MB batches", "durability-single", "Batches of 1 MB"),
    ("Load generator, 1,000 producers of single records", "durability-single", "1,000 producers"),
    ("Load generator, three replicas, 16 KB batches", "durability-replicated", "Batches of 16 KB"),
]
FAILOVER_FAULTS = ("Killed", "Unplugged", "Hung disk")
REPLAY_VOLUME = "125 MB/s volume"

STARTUP = "docs/development/failover-benchmarks.md#startup-and-recovery"
FAILOVER = "docs/development/failover-benchmarks.md#failover"
SLOW_NODES = "docs/development/failover-benchmarks.md#slow-nodes"
DURABILITY = "docs/development/benchmarks.md#durability"
REPLAY = "docs/development/benchmarks.md#replay-from-a-slow-disk"


def median(cell: str) -> str:
    """Return a published figure without its range."""
    return cell.partition(" (")[0]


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


def durability_table() -> str:
    """Return the throughput of Kafka, of Kafka with fsync and of Strandline."""
    rows = []
    for label, mark, workload in DURABILITY_ROWS:
        [rates] = (row[1:4] for row in published_rows(mark) if row[0] == workload)
        rows.append([label, *(shown(float(rate.replace(",", "")) / 1000) for rate in rates)])

    title = f"[Thousand records/s]({DURABILITY})"
    return table([title, "Apache Kafka 4.4.0, no fsync", "Kafka with fsync", "Strandline, with fsync"], rows)


def replay_row() -> list[str]:
    """Return the latency of live traffic while other consumers replay old records from a slow disk."""
    p99_by_broker = {}
    for volume, broker, _, p99, *_ in published_rows("replay", table_index=1):
        if volume == REPLAY_VOLUME:
            p99_by_broker[broker] = p99

    kafka = f"{p99_by_broker['Apache Kafka 4.4.0']} ({p99_by_broker['Kafka, tuned']} tuned)"
    return [f"[p99 latency beside eight replays from a slow disk (ms)]({REPLAY})", kafka, p99_by_broker["Strandline"]]


def sources() -> str:
    """Return one line that names each machine on which the table's figures were measured, with its commits."""
    commits_by_machine = defaultdict(set)
    for mark in (
        *(mark for _, mark, _ in DURABILITY_ROWS),
        "replay",
        "failover",
        "failover-slow",
        "startup",
    ):
        if section := published_section(mark):
            machine, _, commit = section[-1].strip("*").rpartition(", commit ")
            commits_by_machine[machine].add(commit)

    descriptions = []
    for machine, commits in sorted(commits_by_machine.items()):
        noun = "commit" if len(commits) == 1 else "commits"
        descriptions.append(f"{machine}, {noun} {', '.join(sorted(commits))}")
    return f"*{'; '.join(descriptions)}*"


def summary() -> str:
    """Return the tables, followed by the hardware and commit of their sources."""
    rows = [replay_row(), failover_row(), slow_node_row(), startup_row()]
    heads = [text.strip() for text in published_section("startup")[0][1:-1].split("|")]
    return "\n\n".join([durability_table(), table(heads, filter(None, rows)), sources()])


def update_readme() -> None:
    """Replace the table in README."""
    readme = ROOT / "README.md"
    readme.write_text(with_section(readme.read_text(), "summary", summary()))


if __name__ == "__main__":
    print(summary())
