"""The broker's costs, beside Apache Kafka, on a machine that nothing has prepared.

    costs.py [--runs 5] [--peers kafka|strandline|both] [--only large,replicated,...] [--set KEY=VALUE] [--write]

Each run starts new brokers, and the two kinds take turns. The tables have the median and the range of the runs.
The first one has the figures of README: `--only starting,large,replicated`.
"""

import argparse
import os
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import cluster_failures
import cluster_load
import measures
import run
from measures import FULL, GROUPS, RECORD, TABLES, load, loaded, measured, measured_runs
from process import raise_file_limit
from report import RUNS, Figures, Row, collected, of_brokers, publish, shown

from support.brokers import Broker
from support.topics import create, wake_groups

# Records of 1 KiB in 5 GB, in the part of them that is read again, and in 2 GB.
PRODUCED, READ, REPLICATED = 4_883_000, 1_000_000, 1_953_000
# With these settings the controller takes a silent broker for dead after two seconds.
SHORT_SESSIONS = {"broker.session.timeout.ms": "2000", "broker.heartbeat.interval.ms": "400"}

COSTS = [
    Row("start", "start to first answer", "ms"),
    Row("resident", "idle resident memory", "MiB"),
    Row("large cpu", "produce 5 GB of 1 KiB records, broker CPU", "s/GB"),
    Row("large rate", "the same, throughput", "MB/s", more_is_better=True),
    Row("replay cpu", "read the first of these 5 GB again, broker CPU", "s/GB"),
    Row("replay rate", "the same, throughput", "MB/s", more_is_better=True),
    Row("three cpu", "produce 2 GB to three replicas, CPU of all brokers", "s/GB"),
    Row("three rate", "the same, throughput", "MB/s", more_is_better=True),
]
OTHERS = [
    Row("arrow", "our client reads 1 KiB records over TCP to Arrow", "MB/s", more_is_better=True),
    Row("hung", "a leader hangs, with short sessions: longest gap between acknowledgements", "s"),
    Row("left", "a member leaves a group of 100: until it is stable", "s"),
    Row("connections", "5,000 idle connections, more memory", "MiB"),
]


@dataclass(frozen=True)
class Peer:
    """Starts brokers of one kind in a folder."""

    name: str
    folder: Path
    settings: dict[str, str]

    def start(self, folder: Path) -> Broker:
        """Start one broker."""
        return getattr(run, self.name)(folder, self.settings)

    @contextmanager
    def one(self) -> Iterator[Broker]:
        """Run one broker."""
        with measures.running(self.start, self.folder) as broker:
            yield broker

    @contextmanager
    def three(self, settings: dict[str, str]) -> Iterator[cluster_load.Three]:
        """Run three brokers."""
        with cluster_load.running(cluster_load.KINDS[self.name], self.folder, self.settings | settings) as three:
            yield three


def large(peer: Peer) -> Figures:
    """Produce large batches, and read the oldest of them again."""
    with peer.one() as broker:
        create(broker.bootstrap, "large")
        produced = loaded("produce", broker, "large", PRODUCED, RECORD, 1_000_000)
        read = loaded("consume", broker, "large", READ)
    found = {"large": produced, "replay": read}
    names = {"cpu": "cpu_per_gb", "rate": "mb_per_second"}
    return {f"{step} {name}": figures[key] for step, figures in found.items() for name, key in names.items()}


def replicated(peer: Peer) -> Figures:
    """Produce large batches to three replicas."""
    with peer.three({}) as three:
        cluster_load.create(three, "large")
        return measures.named("three {}", cluster_load.produced(three, "large", REPLICATED, RECORD, 1_000_000))


def arrow(peer: Peer) -> Figures:
    """Read a topic to a table."""
    with peer.one() as broker:
        create(broker.bootstrap, "table")
        load("produce", broker, "table", FULL.small, RECORD, 1_000_000)
        reads = measured_runs(TABLES, 3, "read", "strandline", broker.bootstrap, "table", FULL.small, RECORD)
        return {"arrow": statistics.median(figures["read"] for figures in reads)}


def hung(peer: Peer) -> Figures:
    """Suspend the leader of a partition."""
    with peer.three(SHORT_SESSIONS) as three:
        cluster_load.create(three, "hung")
        return {"hung": cluster_failures.longest_gap(three, "hung", "STOP", 60)}


def left(peer: Peer) -> Figures:
    """Let a member leave a large group."""
    with peer.one() as broker:
        create(broker.bootstrap, "crowd", FULL.members * 10)
        wake_groups(broker.bootstrap)
        return {"left": measured(GROUPS, "stable", broker.bootstrap, "crowd", FULL.members)["left"]}


MEASURES: dict[str, Callable[[Peer], Figures]] = {
    **{measure.__name__: measure for measure in (large, replicated, arrow, hung, left)},
    "connections": lambda peer: measures.connections(peer.start, peer.folder, FULL),
    "starting": lambda peer: measures.starting(peer.start, peer.folder),
}


def main() -> None:
    """Measure, and print or write the tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=RUNS)
    parser.add_argument("--peers", choices=["both", "kafka", "strandline"], default="both")
    parser.add_argument("--only", default=",".join(MEASURES), help="which measures, by comma")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a config of the brokers")
    parser.add_argument("--write", action="store_true", help="write the tables into docs/benchmarks.md")
    chosen = parser.parse_args()
    os.environ.setdefault("STRANDLINE_BIN", str(Path(sys.executable).with_name("strandline")))
    raise_file_limit()
    settings = dict(setting.split("=", 1) for setting in chosen.set)
    found = {"kafka": collected(), "strandline": collected()}
    for measure in chosen.only.split(","):
        for name in chosen.runs * (list(found) if chosen.peers == "both" else [chosen.peers]):
            with tempfile.TemporaryDirectory(prefix=f"bench-{name}-") as folder:
                figures = MEASURES[measure](Peer(name, Path(folder), settings))
            # Otherwise the next run would wait while the file system frees the blocks of this one.
            os.sync()
            print(f"{name}: " + ", ".join(f"{key} {shown(value)}" for key, value in figures.items()), flush=True)
            for key, value in figures.items():
                found[name][key].append(value)
    for mark, rows in (("costs", COSTS), ("others", OTHERS)):
        if table := of_brokers("", rows, found):
            publish(mark, table, write=chosen.write)


if __name__ == "__main__":
    main()
