"""Runs Apache Kafka and our broker in turn under the same clients, which are not ours; writes docs/benchmarks.md.

    run.py [--quick] [--peers kafka|strandline|both] [--only throughput,groups,...] [--write]

Figures depend on the machine; the ratios of one run are what counts. `--quick` shows in a minute that all of it works.
"""

import argparse
import json
import os
import statistics
import sys
import tempfile
import traceback
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import rows
from cluster import cluster
from measures import FULL, MEASURES, QUICK, RECORD, Sizes
from openmessaging import openmessaging
from process import give_room, raise_file_limit
from report import ROOT, Figures, Row, Runs, cell, collected, of_brokers, publish, table, times

from support.brokers import SERVER_JVM, Broker, start_kafka, start_strandline

# The measures with three brokers of each kind.
WITH_THREE = {"cluster": cluster, "openmessaging": openmessaging}
# The measures that each section of the page needs, by its mark. Many partitions come last, because they slow the disk.
SECTIONS = {
    "clients": ["python", "async"],
    "tables": ["tables"],
    "schemas": ["schemas"],
    "features": ["groups", "transactions", "security"],
    "queues": ["queues"],
    "openmessaging": ["openmessaging"],
    "cluster": ["cluster"],
    "one": ["throughput", "recovery", "partitions"],
}
CLIENTS = {"confluent": "confluent-kafka", "aiokafka": "aiokafka", "kafkarrow": "kafkarrow 0.1.1"}


def kafka(folder: Path, settings: dict[str, str] | None = None, *, more_listeners: Sequence[str] = ()) -> Broker:
    """Start Apache Kafka with the settings of its own start script, and a heap of 1 GiB."""
    return start_kafka(folder, settings, jvm=["-Xmx1G", *SERVER_JVM], seconds=300, more_listeners=more_listeners)


def strandline(folder: Path, settings: dict[str, str] | None = None, *, more_listeners: Sequence[str] = ()) -> Broker:
    """Start our broker."""
    return start_strandline(folder, settings, seconds=300, more_listeners=more_listeners)


def tables(found: dict[str, Runs], sizes: Sizes) -> dict[str, list[str]]:
    """Return the tables of each section."""
    counts = vars(sizes) | {"log": sizes.log * RECORD / 1e9, "backlog": sizes.backlog * RECORD / 1e9}

    def brokers(chosen: list[Row], title: str = "") -> str:
        return of_brokers(title, [replace(row, label=row.label.format(**counts)) for row in chosen], found)

    def clients(chosen: list[tuple[str, str, str]], title: str, *peers: str) -> str:
        lines = []
        for label, broker, figure in chosen:
            *theirs, ours = (found[broker][f"{figure} {client}"] for client in (*peers, "strandline"))
            best = max(filter(None, theirs), key=statistics.median, default=[])
            if ours:
                lines.append([label.format(**counts), *map(cell, theirs), cell(ours), times(ours, best)])
        return table([title, *(CLIENTS[peer] for peer in peers), "strandline", "times better"], lines)

    return {
        "clients": [
            clients(rows.PYTHON_ROWS, "thousand records/s", "confluent"),
            clients(rows.ASYNC_ROWS, "asyncio, thousand sends/s", "aiokafka"),
        ],
        "tables": [clients(rows.TABLE_ROWS, "", "confluent", "kafkarrow")],
        "schemas": [clients(rows.SCHEMA_ROWS, "", "confluent")],
        "features": [brokers(rows.FEATURE_ROWS)],
        "queues": [brokers(rows.QUEUE_ROWS)],
        "openmessaging": [brokers(rows.openmessaging_rows(), "acks=all")],
        "cluster": [brokers(rows.CLUSTER_ROWS, "three replicas, acks=all")],
        "one": [brokers(rows.ROWS)],
    }


def runs(measure: str, kind: str, folder: Path, sizes: Sizes) -> Iterator[Figures]:
    """Run a measure with brokers of one kind, and print the figures as they come."""
    if measure in WITH_THREE:
        found = WITH_THREE[measure](kind, folder, sizes)
    else:
        found = MEASURES[measure](kafka if kind == "kafka" else strandline, folder, sizes)
    for figures in found:
        print(f"{measure}, {kind}: {json.dumps(figures)}", flush=True)
        yield figures


def main() -> int:
    """Measure, and print or write each section as soon as it is complete."""
    known = [measure for measures in SECTIONS.values() for measure in measures]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="small sizes, to see that it works")
    parser.add_argument("--peers", choices=["both", "kafka", "strandline"], default="both")
    parser.add_argument("--only", default=",".join(known), help="which measures, by comma")
    parser.add_argument("--write", action="store_true", help="write the tables into docs/benchmarks.md")
    chosen = parser.parse_args()
    sizes, only = QUICK if chosen.quick else FULL, set(chosen.only.split(","))
    if unknown := only.difference(known):
        parser.error(f"there is no measure {min(unknown)}: choose from {', '.join(known)}, or see costs.py")
    os.environ.setdefault("STRANDLINE_BIN", str(Path(sys.executable).with_name("strandline")))
    raise_file_limit()
    found = {"kafka": collected(), "strandline": collected()}
    failed = set()
    # Small files are deleted at the very end, because ext4 creates files slowly for minutes after many thousands were
    # deleted.
    with tempfile.TemporaryDirectory(prefix="bench-") as base:
        for mark, needed in SECTIONS.items():
            for measure in (measure for measure in needed if measure in only):
                for kind in found if chosen.peers == "both" else [chosen.peers]:
                    folder = Path(tempfile.mkdtemp(dir=base))
                    try:
                        found[kind] |= collected(runs(measure, kind, folder, sizes))
                    except Exception:
                        failed.add(measure)
                        traceback.print_exc()
                    give_room(folder)
            if only.intersection(needed):
                publish(mark, *tables(found, sizes)[mark], write=chosen.write and only - failed >= set(needed))
    results = ROOT / "bench-results"
    results.mkdir(exist_ok=True)
    (results / "latest.json").write_text(json.dumps({"sizes": vars(sizes), "found": found}, indent=1))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
