"""Measures the most that the brokers can do, using a load generator that costs less CPU than they do.

    capacity.py [single] [replicated] [--peers kafka,minimal,strandline] [--only REGEX] [--seconds 2] [--write]

See `capacity_client.c` for the requests, and `capacity_server.c` for the minimal server. Requires Linux, x86-64 and a C
compiler.
"""

import argparse
import os
import re
import resource
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from clusters import SYSTEMS, running
from confluent_kafka.admin import AdminClient
from process import cpu_seconds, jit_seconds
from report import RUNS, Figures, Runs, cell, collected, publish, shown, table, times

from support.topics import at, create
from support.waiting import until


@dataclass(frozen=True)
class Workload:
    """The connections that the load generator opens, which are spread evenly over the partitions."""

    partitions: int
    producers: int
    consumers: int = 0
    batch_records: int = 1
    requests_in_flight: int = 1

    @property
    def suits_minimal_server(self) -> bool:
        """Whether the workload consists only of single-record produce requests, sent one at a time."""
        return self.consumers == 0 and self.batch_records == 1 and self.requests_in_flight == 1


WORKLOADS = {
    "16 KB batches, read once": Workload(10, 10, consumers=10, batch_records=150, requests_in_flight=5),
    "16 KB batches, 1 producer, 100 consumers": Workload(1, 1, consumers=100, batch_records=150),
    "Single records, 1 producer": Workload(1, 1),
    "Single records, 1,000 producers": Workload(100, 1000),
    "Single records, 1,000 producers, read once": Workload(100, 1000, consumers=100),
    "Single records, 1 producer, 500 consumers": Workload(1, 1, consumers=500),
}
TITLES = {"single": "One broker", "replicated": "Three replicas"}
PEERS = ["kafka", "minimal", "strandline"]

#: A thousand producers connect at once.
SETTINGS = {"socket.listen.backlog.size": "2000"}
#: The warm-up ends when JIT compilation uses less than this many cores, or after this many windows per broker.
WARM_JIT_CORES, MAX_WARM_UP_WINDOWS = 0.08, 10

#: The measurements of one system, by workload.
Results = dict[str, Runs]


def compile_program(name: str, directory: Path) -> Path:
    """Compile one of the C programs beside this script, and return the executable."""
    source = Path(__file__).with_name(f"{name}.c")
    subprocess.run(["cc", "-std=gnu23", "-O2", "-msse4.2", source, "-o", directory / name], check=True)
    return directory / name


@dataclass(frozen=True)
class LoadGenerator:
    """The compiled `capacity_client.c`, and the length of its windows."""

    program: Path
    seconds: float

    def window(self, workload: Workload, topic: str, ports: Sequence[int], pids: Sequence[int]) -> Figures:
        """Run a workload for one window, against the servers with these process ids."""
        shape = [workload.producers, workload.batch_records, workload.requests_in_flight, workload.consumers]
        command = [self.program, topic, *map(str, [*shape, self.seconds, *ports])]

        with subprocess.Popen(command, stdout=subprocess.PIPE) as client:
            assert client.stdout is not None
            # The CPU time of opening the connections does not count.
            client.stdout.readline()
            cpu_before = sum(map(cpu_seconds, pids))
            jit_before = sum(map(jit_seconds, pids))
            output = client.stdout.readline()
            cpu = sum(map(cpu_seconds, pids)) - cpu_before
            jit = sum(map(jit_seconds, pids)) - jit_before
        if client.returncode != 0:
            raise subprocess.CalledProcessError(client.returncode, self.program)

        acknowledged, received, elapsed = map(float, output.split())
        figures = {
            "rate": (received if workload.consumers else acknowledged) / elapsed,
            "cores": (cpu - jit) / elapsed,
            "jit cores": jit / elapsed,
        }
        # A broker that is still cold may acknowledge nothing in a warm-up window.
        if acknowledged:
            figures["request cost"] = 1e6 * (cpu - jit) / (acknowledged / workload.batch_records)
        return figures

    def measure(self, workload: Workload, topic: str, ports: Sequence[int], pids: Sequence[int]) -> Runs:
        """Warm up the servers, and return the figures of the following windows."""
        for _ in range(MAX_WARM_UP_WINDOWS * len(pids)):
            if self.window(workload, topic, ports, pids)["jit cores"] < WARM_JIT_CORES:
                break
        return collected(self.window(workload, topic, ports, pids) for _ in range(RUNS))


def measure_minimal_server(generator: LoadGenerator, names: Sequence[str]) -> Results:
    """Run the workloads that the minimal server supports."""
    results = {}
    with tempfile.TemporaryDirectory(prefix="bench-capacity-") as directory:
        program = compile_program("capacity_server", Path(directory))
        with subprocess.Popen([program, directory], stdout=subprocess.PIPE) as server:
            try:
                assert server.stdout is not None
                port = int(server.stdout.readline())
                for name in names:
                    workload = WORKLOADS[name]
                    if workload.suits_minimal_server:
                        ports = [port] * workload.partitions
                        results[name] = generator.measure(workload, "capacity", ports, [server.pid])
            finally:
                server.kill()
    return results


def leader_ports(admin: AdminClient, topic: str, partition_count: int) -> list[int]:
    """Return the port of each partition's leader."""
    ports: list[int] = []

    # The broker that responds may not have learned of the new topic yet.
    def find_leaders() -> bool:
        metadata = admin.list_topics(topic, timeout=30)
        leaders = [partition.leader for _, partition in sorted(metadata.topics[topic].partitions.items())]
        ports[:] = [metadata.brokers[leader].port for leader in leaders if leader in metadata.brokers]
        return len(ports) == partition_count

    until(f"each partition of {topic} has a leader", find_leaders)
    return ports


def measure_brokers(
    generator: LoadGenerator, workloads: dict[str, Workload], system: str, settings: dict[str, str], *, replicated: bool
) -> Results:
    """Run the workloads on one cluster, each with its own topic."""
    results = {}
    with running(system, replicated=replicated, overrides=SETTINGS | settings) as cluster:
        admin = AdminClient(at(cluster.bootstrap))
        for number, (name, workload) in enumerate(workloads.items()):
            topic = create(cluster.bootstrap, f"capacity-{number}", workload.partitions, replicas=len(cluster.pids))
            ports = leader_ports(admin, topic, workload.partitions)
            results[name] = generator.measure(workload, topic, ports, cluster.pids)
            print(f"{SYSTEMS[system]}, {name}: {cell(results[name]['rate'])} records/s", file=sys.stderr)
            admin.delete_topics([topic])[topic].result()
    return results


def figure(results: dict[str, Results], peer: str, name: str, label: str) -> list[float]:
    """Return a figure's value in each window, or no values if the peer did not run the workload."""
    runs = results.get(peer, {}).get(name)
    return runs[label] if runs else []


def median(values: Sequence[float]) -> str:
    """Format the median of a figure, without its range."""
    return shown(statistics.median(values)) if values else "-"


def rate_table(title: str, names: Sequence[str], results: dict[str, Results]) -> str:
    """Return each system's records per second and CPU usage."""
    rows = []
    for name in names:
        kafka, ours = (figure(results, system, name, "rate") for system in SYSTEMS)
        cores = "; ".join(median(figure(results, system, name, "cores")) for system in SYSTEMS)
        rows.append([name, median(kafka), cell(ours), times(ours, kafka), cores])
    rate_heads = [f"{system} (records/s)" for system in SYSTEMS.values()]
    return table([title, *rate_heads, "Times Kafka", "Broker cores (Kafka; Strandline)"], rows)


def cost_table(title: str, results: dict[str, Results]) -> str:
    """Return each system's CPU time per request, relative to the minimal server's."""
    rows = []
    for name, runs in results.get("minimal", {}).items():
        baseline = runs["request cost"]
        ratios = [times(figure(results, system, name, "request cost"), baseline) for system in SYSTEMS]
        rows.append([name, cell(baseline), *ratios])
    ratio_heads = [f"{system}, relative" for system in SYSTEMS.values()]
    return table([f"{title}: CPU per request", "Minimal server (µs)", *ratio_heads], rows)


def main() -> None:
    """Measure, and print or write the tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tables", nargs="*", metavar="TABLE", help="single or replicated; both by default")
    parser.add_argument("--peers", default=",".join(PEERS), help="the systems to measure, separated by commas")
    parser.add_argument("--only", default="", metavar="REGEX", help="measure only the workloads with matching names")
    parser.add_argument("--seconds", type=float, default=2, help="the length of a window")
    parser.add_argument("--write", action="store_true", help="write the tables into the benchmarks page")
    options = parser.parse_args()

    peers = options.peers.split(",")
    workloads = {name: workload for name, workload in WORKLOADS.items() if re.search(options.only, name)}
    names = list(workloads)
    if not set(options.tables) <= set(TITLES):
        parser.error(f"the tables are {', '.join(TITLES)}")
    if not set(peers) <= set(PEERS):
        parser.error(f"the peers are {', '.join(PEERS)}")
    if not names:
        parser.error(f"--only matches none of the workloads: {'; '.join(WORKLOADS)}")
    if options.write and (set(peers) != set(PEERS) or len(names) < len(WORKLOADS)):
        parser.error("--write replaces whole tables, so it requires every peer and workload")

    os.environ.setdefault("STRANDLINE_BIN", str(Path(sys.executable).with_name("strandline")))
    _, max_open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_open_files, max_open_files))

    with tempfile.TemporaryDirectory(prefix="bench-capacity-") as directory:
        generator = LoadGenerator(compile_program("capacity_client", Path(directory)), options.seconds)
        for mark in options.tables or TITLES:
            results = {}
            for peer in peers:
                if peer == "minimal":
                    results[peer] = measure_minimal_server(generator, names)
                else:
                    results[peer] = measure_brokers(generator, workloads, peer, {}, replicated=mark == "replicated")
            tables = [rate_table(TITLES[mark], names, results), cost_table(TITLES[mark], results)]
            publish(f"capacity-{mark}", *tables, write=options.write)


if __name__ == "__main__":
    main()
