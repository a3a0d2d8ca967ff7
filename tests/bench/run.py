"""Runs Apache Kafka and our broker in turn under the same clients, which are not ours; writes docs/benchmarks.md.

    run.py [--quick] [--peers kafka|strandline|both] [--only starting,throughput,...] [--write]

Figures depend on the machine; the ratios of one run are what counts. `--quick` shows in a minute that all of it works.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests"))

from cluster import cluster  # noqa: E402
from measures import FULL, MEASURES, QUICK, Figures, Start  # noqa: E402
from openmessaging import HUNDRED, WORKLOADS, openmessaging  # noqa: E402
from process import give_room, raise_file_limit  # noqa: E402

from support.brokers import SERVER_JVM, Broker, start_kafka, start_strandline  # noqa: E402

PAGE = ROOT / "docs" / "benchmarks.md"
MEASURES_OF_FEATURES = {"groups", "transactions", "security"}
MEASURES_OF_QUEUES = {"queues"}
# The measurement with three brokers of each kind.
CLUSTER = "cluster"
MEASURES_OF_SCHEMAS = {"schemas"}
# The workloads of the OpenMessaging Benchmark, with three brokers of each kind too.
OPENMESSAGING = "openmessaging"
# The marks of the tables in the docs: for one broker, for its groups, transactions and security, for queues, for values
# with schemas, for three brokers, and for the workloads of the OpenMessaging Benchmark.
ONE, FEATURES, QUEUES, SCHEMAS = "bench", "bench-features", "bench-queues", "bench-schemas"
THREE, OPEN = "bench-cluster", "bench-openmessaging"


@dataclass(frozen=True)
class Row:
    """A row of the table."""

    figure: str
    label: str
    unit: str
    reach: str
    more_is_better: bool = False


ROWS = [
    Row("produce cpu", "produce 1 KiB records, broker cpu", "s/GB", "<= 1.2"),
    Row("produce rate", "the same, throughput", "MB/s", ">= 1.3 x", more_is_better=True),
    Row("small cpu", "produce with 16 KiB batches, broker cpu", "s/GB", "<= 6"),
    Row("small rate", "the same, throughput", "MB/s", ">= 1.3 x", more_is_better=True),
    Row("consume cpu", "consume 1 KiB records, broker cpu", "s/GB", "<= 0.6"),
    Row("consume rate", "the same, throughput", "MB/s", ">= 1.3 x, or the client's limit", more_is_better=True),
    Row("consume client", "the same, cores that the client itself kept busy", "", "1 and more: it is the limit"),
    Row("p50", "end to end at 1,000/s, p50", "ms", "<= 0.35"),
    Row("p99", "end to end at 1,000/s, p99", "ms", "<= 1.5"),
    Row("start", "start to first answer", "ms", "<= 50"),
    Row("resident", "idle resident memory", "MiB", "<= 16"),
    Row("create", "{partitions:,} partitions: create", "s", "<= 4"),
    Row("clean", "{partitions:,} partitions: clean restart", "s", "<= 2"),
    Row("killed", "{partitions:,} partitions: restart after kill -9", "s", "<= 4"),
    Row("recovery", "restart after kill -9 with {log:.2g} GB of log", "s", "<= 2"),
    Row("connections", "{connections:,} idle connections, more memory", "MiB", "<= 60"),
]

FEATURE_ROWS = [
    Row(
        "joined", "a consumer group with {members:,} members, ten partitions each: until it is stable", "s", "<= 0.5 x"
    ),
    Row("left", "the same after a member has left", "s", "<= 0.5 x"),
    Row("idle memory", "{groups:,} consumer groups with one member, more memory", "MiB", ""),
    Row("idle cpu", "the same, broker cpu for heartbeats", "% of a core", ""),
    Row(
        "transactions 100 rate", "transactions of 100 records, one after another", "1/s", ">= 1 x", more_is_better=True
    ),
    Row("transactions 100 cpu", "the same, broker cpu for each", "ms", "<= 0.5 x"),
    Row("transactions 10000 rate", "transactions of 10,000 records", "1/s", ">= 1 x", more_is_better=True),
    Row("transactions 10000 cpu", "the same, broker cpu for each", "ms", "<= 0.5 x"),
    Row("tls produce cpu", "produce 1 KiB records over TLS, broker cpu", "s/GB", "<= 0.5 x"),
    Row("tls produce rate", "the same, throughput", "MB/s", "", more_is_better=True),
    Row("tls consume cpu", "consume 1 KiB records over TLS, broker cpu", "s/GB", "<= 0.5 x"),
    Row("tls consume rate", "the same, throughput", "MB/s", "", more_is_better=True),
    Row("handshakes rate", "TLS handshakes, one after another", "1/s", "", more_is_better=True),
    Row("handshakes cpu", "the same, broker cpu for each", "ms", ""),
    Row("acls few", "a Metadata request with 2 ACLs, broker cpu", "µs", ""),
    Row("acls many", "the same with {acls:,} more", "µs", "as with few"),
]

QUEUE_ROWS = [
    Row("shared first", "a new share group: from its first heartbeat to its first record", "s", "<= 0.5"),
    Row("shared 1 rate", "a share group with one member, thousand records", "1/s", ">= 3 x", more_is_better=True),
    Row("shared 1 cpu", "the same, broker cpu for each record", "µs", "<= 0.33 x"),
    Row("shared 50 rate", "the same with 50 members, thousand records", "1/s", ">= 3 x", more_is_better=True),
    Row("shared 50 cpu", "the same, broker cpu for each record", "µs", "<= 0.33 x"),
    Row("workers loop", "our consumer, a handler that waits 10 ms, in a loop", "1/s", "", more_is_better=True),
    Row("workers process", "the same with 32 workers", "1/s", ">= 30 x the loop", more_is_better=True),
]

# Three brokers, with all replicas in sync.
CLUSTER_ROWS = [
    Row("three start", "from nothing to a replicated record read back (ours: in this process)", "ms", "<= 250"),
    Row("three resident", "resident memory of the three then", "MiB", "<= 60"),
    Row("three 1 KiB cpu", "produce 1 KiB records, cpu of all brokers", "s/GB", "<= 5"),
    Row("three 1 KiB rate", "the same, throughput", "MB/s", ">= 3 x", more_is_better=True),
    Row("three 16 KiB batches cpu", "produce with 16 KiB batches, cpu of all brokers", "s/GB", "<= 25"),
    Row("three 16 KiB batches rate", "the same, throughput", "MB/s", ">= 3 x", more_is_better=True),
    Row("three 100 B cpu", "produce 100 B records, cpu of all brokers", "s/GB", "<= 8"),
    Row("three 100 B rate", "the same, throughput", "MB/s", ">= 3 x", more_is_better=True),
    Row("three 100 B client", "the same, cores that the client itself kept busy", "", ""),
    Row("three table cpu", "produce 100 B records by `send_table`, cpu of all brokers", "s/GB", "<= 8"),
    Row("three table rate", "the same, throughput", "MB/s", ">= 3 x", more_is_better=True),
    Row("three table client", "the same, cores that the client itself kept busy", "", ""),
    Row("three p50", "end to end at 1,000/s, p50", "ms", "<= 0.8"),
    Row("three p99", "end to end at 1,000/s, p99", "ms", "<= 4"),
    Row("three killed", "leader killed (kill -9), default settings: longest gap between acknowledgements", "s", "<= 1"),
    Row("three killed inside", "the same in one process", "s", "<= 0.5"),
    Row(
        "three hung",
        "leader hangs (SIGSTOP), `socket.timeout.ms=1000`, metadata every 0.5 s: longest gap",
        "s",
        "<= 10: session timeout + 1",
    ),
    Row("three controller", "active controller killed: until another has made a topic", "s", "<= 1"),
    Row("three create", "{partitions:,} partitions: create, until all are led", "s", "<= 10"),
    Row("three led again", "{partitions:,} partitions, a broker killed: until all are led again", "s", "<= 3"),
    Row("three catch up", "a follower catches up {log:.2g} GB", "MB/s", ">= 400", more_is_better=True),
    Row("three catch up cpu", "the same, cpu of all programs and the system", "s/GB", ""),
    Row("three plain copy", "the same bytes copied by `cp` just before", "MB/s", "", more_is_better=True),
    Row("three live alone", "a load of 1 KiB records, as fast as it goes, while no follower is behind", "MB/s", ""),
    Row("three live cores", "the same, cores that all programs and the system keep busy", "", ""),
    Row("three live cpu", "the same, cpu of all of them", "s/GB", ""),
    Row("three live cost", "what the load loses of that while a follower catches up", "%", "<= 20"),
    Row("three catch up beside", "how fast that one catches up then", "MB/s", "", more_is_better=True),
    Row("three half cost", "what a load of half as much loses meanwhile", "%", "<= 20"),
    Row("three catch up beside half", "how fast that one catches up then", "MB/s", "", more_is_better=True),
]


def openmessaging_rows() -> list[Row]:
    """Return two rows for each workload and client, and those for latencies and a backlog."""
    rows = []
    names = [f"{workload.name}, java" for workload in WORKLOADS]
    names += [f"{workload.name}, librdkafka" for workload in WORKLOADS if workload.partitions == 1]
    for name in [*names, f"{HUNDRED}, librdkafka"]:
        rows.append(Row(f"{name} rate", name, "thousand/s", ">= 1 x", more_is_better=True))
        rows.append(Row(f"{name} cpu", "the same, cpu of all brokers for each record", "µs", "<= 1 x"))
    rows += [
        Row("steady p50", "50,000 records of 1,000 B a second, 3 replicas, librdkafka, for {steady} s: p50", "ms", ""),
        Row("steady p99", "the same, p99", "ms", "<= 2"),
        Row("steady p99.9", "the same, p99.9", "ms", "<= 10"),
        Row("steady max", "the same, the slowest", "ms", "<= 50"),
        Row(
            "backlog",
            "a backlog of {backlog:.2g} GB is read while 20 MB/s are produced",
            "MB/s",
            ">= 1 x",
            more_is_better=True,
        ),
    ]
    return rows


# The rates of Python clients, in thousands of records a second: where the broker is, and the figure.
PYTHON_ROWS = [
    ("`send()` of 100 B records, broker in the same process", "strandline", "python send inside", ">= 1,000"),
    ("iterate a consumer, broker in the same process", "strandline", "python iterate inside", ">= 1,000"),
    ("`send()`, `strandline serve`", "strandline", "python send served", ""),
    ("iterate, `strandline serve`", "strandline", "python iterate served", ""),
    ("`send()`, Apache Kafka", "kafka", "python send served", ""),
    ("iterate, Apache Kafka", "kafka", "python iterate served", ""),
]

# The same for sends that are awaited together.
ASYNC_ROWS = [
    ("{awaited:,} sends awaited together, broker in the same process", "strandline", "asyncio inside", ">= 300"),
    ("the same in uvloop", "strandline", "uvloop inside", ">= 300"),
    ("the same, `strandline serve`", "strandline", "asyncio served", ""),
    ("the same, Apache Kafka", "kafka", "asyncio served", ""),
]


# Topics as tables: where the broker is, the figure, and the target.
TABLE_ROWS = [
    ("cluster in this process to Arrow, 100 B, MB/s", "strandline", "inside arrow 100", ">= 1,000"),
    ("the same, 1 KiB, MB/s", "strandline", "inside arrow 1024", ">= 1,500"),
    ("the same as a stream, 100 B, MB/s", "strandline", "inside stream 100", ""),
    ("the same as a stream, 1 KiB, MB/s", "strandline", "inside stream 1024", ""),
    ("more memory of its own while it streams, 1 KiB, MiB", "strandline", "inside memory 1024", "bounded"),
    ("to pyarrow's compute layout (`to_pyarrow`: a copy), 100 B, MB/s", "strandline", "inside pyarrow 100", ""),
    ("the same, 1 KiB, MB/s", "strandline", "inside pyarrow 1024", ""),
    ("to polars, 100 B, MB/s", "strandline", "inside polars 100", ">= 70 % of Arrow"),
    ("to polars, 1 KiB, MB/s", "strandline", "inside polars 1024", ">= 70 % of Arrow"),
    ("to pandas, 100 B, MB/s", "strandline", "inside pandas 100", ">= 40 % of Arrow"),
    ("to pandas, 1 KiB, MB/s", "strandline", "inside pandas 1024", ">= 40 % of Arrow"),
    ("`strandline serve` over TCP to Arrow, 100 B, MB/s", "strandline", "tcp read 100", ">= 500"),
    ("the same, 1 KiB, MB/s", "strandline", "tcp read 1024", ">= 500"),
    ("Apache Kafka to Arrow, 100 B, MB/s", "kafka", "tcp read 100", ""),
    ("the same, 1 KiB, MB/s", "kafka", "tcp read 1024", ""),
    ("JSON of 235 B to typed columns, million rows a second of a core", "strandline", "table json", ">= 0.8"),
    ("`send_table`, 100 B, batches of 128 KiB, million rows/s", "strandline", "table send", ">= 3, >= 6 x"),
    ("the same with default settings, million rows/s", "strandline", "table send defaults", ">= 4"),
    ("`count()` of {counted:,} records, ms", "strandline", "table count", "<= 50"),
    ("pytest: cluster, topic, first record read back, ms", "strandline", "table first", "<= 100"),
    ("pytest: the same in each next test, ms", "strandline", "table next", "<= 10"),
]


# Values with schemas, beside a loop with the deserializers of confluent-kafka.
SCHEMA_ROWS = [
    ("Avro to polars, million rows/s", "strandline", "avro", ">= 2, >= 50 x"),
    ("the same, two columns", "strandline", "avro two", ""),
    ("Protobuf to polars, million rows/s", "strandline", "protobuf", ""),
    ("the same, two columns", "strandline", "protobuf two", ""),
    ("JSON Schema to polars, million rows/s", "strandline", "json", ""),
    ("the same, two columns", "strandline", "json two", ""),
    ("polars to Avro, million rows/s", "strandline", "sent", ""),
    ("registry with 10,000 schemas: start of the broker to the first answer, ms", "strandline", "start", "<= 100"),
    ("the same: a schema by its id, ms", "strandline", "lookup", "<= 1"),
]


def kafka(folder: Path, settings: dict[str, str] | None = None, *, more_listeners: Sequence[str] = ()) -> Broker:
    """Start Apache Kafka with the settings of its own start script, and a heap of 1 GiB."""
    return start_kafka(folder, settings, jvm=["-Xmx1G", *SERVER_JVM], seconds=300, more_listeners=more_listeners)


def strandline(folder: Path, settings: dict[str, str] | None = None, *, more_listeners: Sequence[str] = ()) -> Broker:
    """Start our broker."""
    return start_strandline(folder, settings, seconds=300, more_listeners=more_listeners)


def shown(value: float | None) -> str:
    """Format a figure with three significant digits."""
    if value is None:
        return "-"
    return f"{value:,.0f}" if value >= 100 else f"{value:#.3g}"


def table(found: dict[str, Figures], sizes: dict[str, float], rows: list[Row], title: str = "") -> list[str]:
    """Return the table in Markdown. A ratio above 1 means that our broker is better."""
    lines = [f"| {title} | Apache Kafka 4.4.0 | strandline | times better | to reach |", "|---|---|---|---|---|"]
    for row in rows:
        theirs, ours = found.get("kafka", {}).get(row.figure), found.get("strandline", {}).get(row.figure)
        if theirs is None and ours is None:
            continue
        label = row.label.format(**sizes) + (f", {row.unit}" if row.unit else "")
        # A figure without a unit explains the one before it.
        better = "" if not row.unit else times(ours, theirs) if row.more_is_better else times(theirs, ours)
        lines.append(f"| {label} | {shown(theirs)} | {shown(ours)} | {better} | {row.reach} |")
    return lines if len(lines) > 2 else []


def client_table(
    found: dict[str, Figures], rows: list[tuple[str, str, str, str]], title: str, peer: str, sizes: dict[str, float]
) -> list[str]:
    """Return the table of our client and another one, both with the same broker."""
    lines = []
    for label, broker, figure, reach in rows:
        theirs, ours = (
            found.get(broker, {}).get(f"{figure} {client}") for client in (peer.split("-")[0], "strandline")
        )
        if theirs is not None or ours is not None:
            name = label.format(**sizes)
            lines.append(f"| {name} | {shown(theirs)} | {shown(ours)} | {times(ours, theirs)} | {reach} |")
    heads = [f"| {title} | {peer} | strandline | times better | to reach |", "|---|---|---|---|---|"]
    return ["", *heads, *lines] if lines else []


def tables_table(found: dict[str, Figures], sizes: dict[str, float]) -> list[str]:
    """Return the table of reading and writing topics as tables.

    The ratio compares with the better of the other libraries.
    """
    lines = []
    for label, broker, figure, reach in TABLE_ROWS:
        names = ("confluent", "kafkarrow", "strandline")
        confluent, kafkarrow, ours = (found.get(broker, {}).get(f"{figure} {client}") for client in names)
        if ours is not None:
            theirs = max(confluent or 0, kafkarrow or 0)
            cells = (label.format(**sizes), shown(confluent), shown(kafkarrow), shown(ours), times(ours, theirs), reach)
            lines.append(f"| {' | '.join(cells)} |")
    heads = [
        "| Topics as tables | confluent-kafka loop | kafkarrow 0.1.1 | strandline | times better | to reach |",
        "|---|---|---|---|---|---|",
    ]
    return ["", *heads, *lines] if lines else []


def times(more: float | None, less: float | None) -> str:
    """Return the ratio `more / less`, or nothing if one of them is unknown or too small."""
    return shown(more / less) if more and less and more > 0 and less > 0 else "-"


def machine() -> str:
    """Describe the machine."""
    with open("/proc/cpuinfo") as file:
        models = [line.partition(":")[2].strip() for line in file if line.startswith("model name")]
    commit = subprocess.run(
        ["git", "rev-parse", "--short", "HEAD"], capture_output=True, text=True, cwd=ROOT, check=False
    )
    return f"On {os.cpu_count()} cores of {models[0] if models else 'an unknown kind'}, at {commit.stdout.strip()}."


def write(mark: str, lines: list[str]) -> None:
    """Write a table between its marks in the docs, without the column of targets."""
    begin, end = f"<!-- {mark}:begin -->", f"<!-- {mark}:end -->"
    before, rest = PAGE.read_text().split(begin)
    _, after = rest.split(end)
    has_targets = "to reach" in lines[0]
    shorter = [line[: line.rstrip("|").rindex("|") + 1] if has_targets and line[:1] == "|" else line for line in lines]
    PAGE.write_text(f"{before}{begin}\n" + "\n".join(shorter) + f"\n{end}{after}")


def main() -> int:
    """Measure, and print or write the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="small sizes, to see that it works")
    parser.add_argument("--peers", choices=["both", "kafka", "strandline"], default="both")
    parser.add_argument(
        "--only", default=",".join([*MEASURES, CLUSTER, OPENMESSAGING]), help="which measures, by comma"
    )
    parser.add_argument("--write", action="store_true", help="write the tables into docs/benchmarks.md")
    chosen = parser.parse_args()
    sizes = QUICK if chosen.quick else FULL
    os.environ.setdefault("STRANDLINE_BIN", str(Path(sys.executable).with_name("strandline")))
    raise_file_limit()
    starts: dict[str, Start] = {"kafka": kafka, "strandline": strandline}
    names = list(starts) if chosen.peers == "both" else [chosen.peers]
    found: dict[str, Figures] = {name: {} for name in names}
    failed = 0
    # Small files are deleted at the very end, because ext4 creates files slowly for minutes after many thousands were
    # deleted.
    folders: list[Path] = []
    for measure in chosen.only.split(","):
        for name in names:
            folder = Path(tempfile.mkdtemp(prefix=f"bench-{name}-"))
            folders.append(folder)
            try:
                if measure == CLUSTER:
                    figures = cluster(name, folder, sizes)
                elif measure == OPENMESSAGING:
                    figures = openmessaging(name, folder, sizes)
                else:
                    figures = MEASURES[measure](starts[name], folder, sizes)
                found[name] |= figures
                print(f"{measure}, {name}: " + ", ".join(f"{k} {shown(v)}" for k, v in figures.items()), flush=True)
            except Exception as error:
                failed += 1
                print(f"{measure}, {name}: failed: {error}", file=sys.stderr, flush=True)
            give_room(folder)
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)
    counts = {
        "partitions": sizes.partitions,
        "log": sizes.log * 1024 / 1e9,
        "connections": sizes.connections,
        "counted": sizes.counted,
        "awaited": sizes.awaited,
        "members": sizes.members,
        "groups": sizes.groups,
        "acls": sizes.acls,
        "steady": sizes.steady,
        "backlog": sizes.backlog * 1024 / 1e9,
    }
    threads = client_table(found, PYTHON_ROWS, "Python, thousand records/s", "confluent-kafka", counts)
    loops = client_table(found, ASYNC_ROWS, "asyncio, thousand sends/s", "aiokafka", counts)
    three = table(found, counts, CLUSTER_ROWS, "three brokers, three replicas, acks=all")
    one = [*table(found, counts, ROWS), *threads, *loops, *tables_table(found, counts)]
    features = table(found, counts, FEATURE_ROWS)
    queues = table(found, counts, QUEUE_ROWS)
    schemas = client_table(found, SCHEMA_ROWS, "Values with schemas, ten fields", "confluent-kafka loop", counts)[1:]
    workloads = table(found, counts, openmessaging_rows(), "as in the OpenMessaging Benchmark, acks=all")
    pages = {ONE: one, FEATURES: features, QUEUES: queues, SCHEMAS: schemas, THREE: three, OPEN: workloads}
    written = {mark: [*rows, "", machine()] for mark, rows in pages.items() if rows}
    print("\n" + "\n\n".join("\n".join(lines) for lines in written.values()))
    results = ROOT / "bench-results"
    results.mkdir(exist_ok=True)
    (results / "latest.json").write_text(json.dumps({"sizes": vars(sizes), "found": found}, indent=1))
    measured = set(chosen.only.split(","))
    needed = {
        ONE: set(MEASURES) - MEASURES_OF_FEATURES - MEASURES_OF_QUEUES - MEASURES_OF_SCHEMAS,
        FEATURES: MEASURES_OF_FEATURES,
        QUEUES: MEASURES_OF_QUEUES,
        SCHEMAS: MEASURES_OF_SCHEMAS,
        THREE: {CLUSTER},
        OPEN: {OPENMESSAGING},
    }
    if chosen.write and not failed:
        # A table is only written if all its figures were measured.
        for mark, lines in written.items():
            if measured >= needed[mark]:
                write(mark, lines)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
