"""One run of the failover benchmark. `failover.py` starts it in its own namespaces.

    failover_run.py BROKER FAULT JAVA_CLASSES

After each of its startup phases, it prints `ready` and waits for a line on stdin, so that concurrent runs stay in step.
It then injects the fault, and prints its figures as JSON.
"""

import json
import math
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from confluent_kafka import ElectionType
from confluent_kafka.admin import AdminClient, NewTopic
from report import Figures

from support import wire
from support.apart import Disk, Network
from support.brokers import java_command
from support.hardware import FaultyHardware
from support.nodes import PATIENCE, Kafka, Node, Nodes, Ours
from support.outages import coordinator, injected, outage
from support.topics import at
from support.waiting import until


@dataclass(frozen=True)
class Fault:
    """A fault, and the node that has it: by default, a leader that is not the active controller."""

    title: str
    #: One of `support.outages.FAULTS`, or a key of `WRITE_DELAYS`.
    injection: str
    on_controller: bool = False
    on_follower: bool = False

    @property
    def is_slowdown(self) -> bool:
        """Whether the node keeps working, so that the result is a latency instead of an outage."""
        return self.injection == "slow-writes"


BROKERS: dict[str, type[Node]] = {"kafka": Kafka, "strandline": Ours}
FAULTS = {
    "killed": Fault("Killed", "killed"),
    "unplugged": Fault("Unplugged", "unplugged"),
    "cut-off": Fault("Cut off from its peers", "cut-off"),
    "frozen": Fault("Frozen", "frozen"),
    "hung-disk": Fault("Hung disk", "hung-disk"),
    "hung-controller": Fault("Hung disk on the controller", "hung-disk", on_controller=True),
    "hung-writes": Fault("Hung writes", "hung-writes"),
    "slow-follower": Fault("Slow follower", "slow-writes", on_follower=True),
    "slow-leader": Fault("Slow leader", "slow-writes"),
}
CLIENTS = {
    "strandline": "Strandline",
    "librdkafka": "librdkafka",
    "idempotent": "Idempotent librdkafka",
    "java": "Java",
}
#: The number of partitions in each client layout's topic. Only partition 0 is measured.
LAYOUTS = {"one-leader": 1, "all-nodes": 3}

#: The time after the fault at which a run ends at the latest, in seconds.
LIMIT = 75
#: With a slow node, the median covers the records that are sent between these times after the fault.
SETTLED_FROM, SETTLED_UNTIL = 15, 45
#: Writes are fast again once every record sent during `FAST_PERIOD` seconds is acknowledged within `FAST_LATENCY`.
FAST_PERIOD, FAST_LATENCY = 5, 0.5
#: The duration of each write and fsync, in seconds.
WRITE_DELAYS = {"hung-writes": 2 * LIMIT, "slow-writes": 2}
#: A pause of this many seconds makes the active controller lose its role, but does not get its broker fenced.
ELECTION_PAUSES = {"kafka": 4, "strandline": 1}

OFFSETS_TOPIC = "__consumer_offsets"
DESCRIBE_QUORUM = 55


@dataclass
class Timeline:
    """The times at which one client sent, got acknowledgements for and received the records of one topic."""

    sent: dict[str, float] = field(default_factory=dict)
    acknowledged: dict[str, float] = field(default_factory=dict)
    received: list[float] = field(default_factory=list)

    def progress(self) -> dict[str, list[float]]:
        """Return the times at which the producer and the consumer each completed a record."""
        return {"producer": list(self.acknowledged.values()), "consumer": list(self.received)}

    def has_progressed_since(self, moment: float) -> bool:
        """Return whether both the producer and the consumer have completed a record after this time."""
        return all(times and times[-1] > moment for times in self.progress().values())

    def latencies(self, start: float, end: float) -> list[float]:
        """Return the latency of each record sent in a period. It is infinite for an unacknowledged record."""
        sent = self.sent.copy()
        return [self.acknowledged.get(value, math.inf) - sent[value] for value in sent if start <= sent[value] < end]

    def fast_again_at(self, failed_at: float) -> float:
        """Return when the first period of fast writes after the fault began, or infinity if there was none."""
        for start in self.sent.copy().values():
            is_observed = failed_at <= start <= failed_at + SETTLED_UNTIL - FAST_PERIOD
            if is_observed and max(self.latencies(start, start + FAST_PERIOD)) <= FAST_LATENCY:
                return start
        return math.inf


#: The timelines of a run, by client and layout.
Timelines = dict[tuple[str, str], Timeline]


def start_client(client: str, bootstrap: str, java_classes: Path, timelines: Timelines) -> subprocess.Popen[str]:
    """Start a client's process, and record its events in the background."""
    if client == "java":
        program = java_command("FailoverClients", extra_path=java_classes)
    else:
        program = [sys.executable, str(Path(__file__).with_name("failover_clients.py")), client]
    topics = [f"{layout}:{partitions}" for layout, partitions in LAYOUTS.items()]
    process = subprocess.Popen([*program, bootstrap, *topics], stdout=subprocess.PIPE, text=True)

    def record_events() -> None:
        assert process.stdout is not None
        for line in process.stdout:
            event, layout, value = line.split()
            timeline = timelines[client, layout]
            if event == "sent":
                timeline.sent[value] = time.monotonic()
            elif event == "acknowledged":
                timeline.acknowledged[value] = time.monotonic()
            else:
                timeline.received.append(time.monotonic())

    threading.Thread(target=record_events, daemon=True).start()
    return process


def active_controller(node: Node) -> int:
    """Return the id of the active controller, as reported by a node. Waits during an election."""
    # One topic with partition 0, in compact arrays. Each level ends with an empty list of tagged fields.
    body = b"\2" + wire.compact("__cluster_metadata") + b"\2" + wire.i32(0) + b"\0\0\0"
    for _ in range(60):
        reply = wire.ask(node.place.address, wire.request(DESCRIBE_QUORUM, 0, body, flexible=True))
        if isinstance(reply, bytes) and b"__cluster_metadata" in reply:
            # The topic's name is followed by the number of partitions, and the partition's index, error and leader.
            reader = wire.Reader(reply.partition(b"__cluster_metadata")[2])
            reader.take(5)
            if reader.i16() == 0:
                return reader.i32()
        time.sleep(0.5)
    raise RuntimeError(f"node {node.number} reports no active controller: {reply!r}")


def create_topics(admin: AdminClient, replicas: list[int], fault: Fault) -> None:
    """Create the topics. The first replica leads each partition 0, and therefore coordinates the groups too."""
    config = {"min.insync.replicas": "2"}
    topics = [NewTopic(OFFSETS_TOPIC, 1, replica_assignment=[replicas], config={**config, "cleanup.policy": "compact"})]

    # A hung fsync affects only the topics that wait for it.
    if fault.injection == "hung-disk":
        config["flush.messages"] = "1"
    for layout, partitions in LAYOUTS.items():
        assignment = [replicas[first:] + replicas[:first] for first in range(partitions)]
        topics.append(NewTopic(layout, partitions, replica_assignment=assignment, config=config))

    for creation in admin.create_topics(topics).values():
        creation.result(PATIENCE)


def is_placed_as_created(admin: AdminClient) -> bool:
    """Return whether every partition is led by its first replica, and has a complete ISR."""
    metadata = admin.list_topics(timeout=PATIENCE)
    for topic in [OFFSETS_TOPIC, *LAYOUTS]:
        for partition in metadata.topics[topic].partitions.values():
            if partition.leader != partition.replicas[0] or len(partition.isrs) < len(partition.replicas):
                return False
    return True


def restore_controller(nodes: Nodes, faulty_node: Node, fault: Fault) -> None:
    """Force elections until the faulty node is the active controller if, and only if, the fault requires it."""
    for _ in range(10):
        controller = nodes.all[active_controller(faulty_node)]
        if (controller is faulty_node) == fault.on_controller:
            return
        controller.pause()
        time.sleep(ELECTION_PAUSES[controller.kind])
        controller.resume()
        time.sleep(1)


def restore_placement(admin: AdminClient) -> None:
    """Undo any failover that the load of starting many processes has caused."""
    deadline = time.monotonic() + 30
    while not is_placed_as_created(admin):
        assert time.monotonic() < deadline, "the cluster did not recover from its startup"
        admin.elect_leaders(ElectionType.PREFERRED).result(PATIENCE)
        time.sleep(1)


@contextmanager
def delayed_writes(node: Node, seconds: int) -> Iterator[None]:
    """Delay each write and fsync of the files in a node's data directory, for the duration of the block."""
    # Our broker appends with direct system calls, which a preloaded library cannot intercept.
    assert node.process is not None
    calls = "write,writev,pwrite64,pwritev,pwritev2,fsync,fdatasync"
    command = ["strace", "-f", "-o", os.devnull, "-e", f"trace={calls}", "-e", f"inject={calls}:delay_enter={seconds}s"]
    # Kafka uses the same calls for files and for sockets, so the files must be named.
    paths = [f"--trace-path={path}" for path in node.data_dir.resolve().rglob("*")]

    with subprocess.Popen([*command, *paths, "-p", str(node.process.pid)], stderr=subprocess.PIPE, text=True) as tracer:
        try:
            assert tracer.stderr is not None
            message = tracer.stderr.readline()
            assert "attached" in message, message
            yield
        finally:
            tracer.kill()


def poll(condition: Callable[[], bool], deadline: float) -> float:
    """Return the time at which a condition first holds, or infinity if the deadline passes."""
    while time.monotonic() < deadline:
        if condition():
            return time.monotonic()
        time.sleep(0.05)
    return math.inf


def measure_outages(timelines: Timelines, failed_at: float, leader: Node, observer: Node) -> Figures:
    """Wait until every client has resumed, and return the time until the election and each client's outage."""
    deadline = failed_at + LIMIT
    elected_at = poll(lambda: coordinator(observer) not in (-1, leader.number), deadline)
    # A record that is reported right after the election may still come from the old leader.
    settled_at = elected_at + 2
    poll(lambda: all(timeline.has_progressed_since(settled_at) for timeline in timelines.values()), deadline)

    figures = {"election": elected_at - failed_at}
    for (client, layout), timeline in timelines.items():
        for role, times in timeline.progress().items():
            figures[f"{client} {layout} {role}"] = outage(times, failed_at, settled_at)
    return figures


def measure_latencies(timelines: Timelines, failed_at: float) -> Figures:
    """Return each producer's median latency after the cluster has had time to react, and its time to recover."""

    def median_latency(timeline: Timeline) -> float:
        return statistics.median(timeline.latencies(failed_at + SETTLED_FROM, failed_at + SETTLED_UNTIL))

    time.sleep(SETTLED_UNTIL + FAST_LATENCY)
    # Records are acknowledged in order, so the median is known long before the last record's latency.
    poll(lambda: all(math.isfinite(median_latency(timeline)) for timeline in timelines.values()), failed_at + LIMIT)

    figures = {}
    for (client, layout), timeline in timelines.items():
        figures[f"{client} {layout} latency"] = median_latency(timeline)
        figures[f"{client} {layout} recovery"] = timeline.fast_again_at(failed_at) - failed_at
    return figures


def wait_for_other_runs() -> None:
    """Report that a startup phase is complete, and wait for permission to continue."""
    print("ready", flush=True)
    input()


def measure(directory: Path, broker: str, fault: Fault, java_classes: Path) -> Figures:
    """Start a cluster and the clients, inject the fault, and return the figures."""
    network = Network(3)
    # On a real disk, the fsyncs of concurrent runs would delay each other.
    directory = Disk(directory / "disk").at
    hardware = FaultyHardware(directory)
    preload = {"LD_PRELOAD": str(hardware.library)} if fault.injection == "hung-disk" else {}
    with ExitStack() as stack:
        with mock.patch.dict(os.environ, preload):
            nodes = Nodes(directory, {"offsets.topic.num.partitions": "1"}, kind=BROKERS[broker], places=network.places)
        stack.callback(nodes.kill)
        wait_for_other_runs()

        controller = nodes.all[active_controller(nodes.all[0])]
        first, second = (node for node in nodes.all if node is not controller)
        leader, observer, follower = (controller, first, second) if fault.on_controller else (first, controller, second)
        admin = AdminClient(at(nodes.bootstrap))
        create_topics(admin, [leader.number, observer.number, follower.number], fault)

        timelines = {(client, layout): Timeline() for client in CLIENTS for layout in LAYOUTS}
        for client in CLIENTS:
            stack.callback(start_client(client, nodes.bootstrap, java_classes, timelines).kill)
        until("all clients work", lambda: all(each.has_progressed_since(0) for each in timelines.values()), PATIENCE)
        wait_for_other_runs()

        faulty_node = follower if fault.on_follower else leader
        restore_controller(nodes, faulty_node, fault)
        restore_placement(admin)
        wait_for_other_runs()

        is_controller = active_controller(observer) == faulty_node.number
        assert is_controller == fault.on_controller, "the controller changed before the fault"
        assert is_placed_as_created(admin), "a leader or an ISR changed before the fault"

        if fault.injection in WRITE_DELAYS:
            stack.enter_context(delayed_writes(faulty_node, WRITE_DELAYS[fault.injection]))
        else:
            stack.enter_context(injected(fault.injection, faulty_node, network, hardware))
        failed_at = time.monotonic()

        if fault.is_slowdown:
            return measure_latencies(timelines, failed_at)
        return measure_outages(timelines, failed_at, leader, observer)


def main() -> None:
    """Measure the run that the arguments name."""
    broker, fault, java_classes = sys.argv[1:]
    with tempfile.TemporaryDirectory(prefix="bench-failover-", ignore_cleanup_errors=True) as directory:
        figures = measure(Path(directory), broker, FAULTS[fault], Path(java_classes))
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
