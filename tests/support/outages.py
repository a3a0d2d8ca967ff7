"""Measures how long clients with default settings stall when their leader fails. Requires `@apart`.

All clients write to and read from one partition, whose leader is also their group coordinator. The fault is never
repaired, so a client can resume only by finding the new leader.
"""

import functools
import itertools
import math
import os
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

from confluent_kafka.admin import AdminClient, NewTopic

import strandline as sl

from . import ROOT, wire
from .apart import Network
from .hardware import FaultyHardware
from .nodes import PATIENCE, Node, Nodes
from .partitions import both_ways
from .waiting import until

FAULTS = ("killed", "unplugged", "cut-off", "frozen", "hung-disk")
TOPIC = "events"
SETTINGS = {"offsets.topic.num.partitions": "1", "share.coordinator.state.topic.num.partitions": "1"}
FIND_COORDINATOR = 10


def python_clients(*names: str) -> dict[str, list[str]]:
    """Return the commands that run these clients."""
    return {name: [sys.executable, "-m", "support.default_clients", name] for name in names}


class ClientProcess:
    """A running client process, and the times at which it reported records."""

    def __init__(self, name: str, command: Sequence[str]) -> None:
        self.name = name
        roles = ["producer", "consumer", *(["queue", "scan"] if name == "strandline" else [])]
        self.events: dict[str, list[float]] = {role: [] for role in roles}
        self.acknowledged: list[str] = []
        self.errors: list[str] = []
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT / "tests")
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            role, _, value = line.strip().partition(" ")
            if role in self.events:
                self.events[role].append(time.monotonic())
            if role == "producer":
                self.acknowledged.append(value)
            elif role == "failed":
                self.errors.append(value)

    def has_progressed_since(self, moment: float) -> bool:
        """Return whether every role has reported a record after this time."""
        return all(times and times[-1] > moment for times in self.events.values())

    def kill(self) -> None:
        """Kill the process."""
        self._process.kill()
        self._process.wait()
        self._reader.join()
        assert self._process.stdout is not None
        self._process.stdout.close()


@dataclass
class Outcome:
    """The result of one fault. Times are in seconds, and infinite if they exceed the limit."""

    election: float
    #: The longest time without a record, by client and role.
    outages: dict[tuple[str, str], float]
    clients: list[ClientProcess]
    #: The number of times each value appears in the new leader's log.
    stored: Counter[str]


def coordinator(node: Node) -> int:
    """Return the group coordinator's id as reported by a node, or -1 on error. All groups share one coordinator."""
    reply = wire.ask(node.place.address, wire.request(FIND_COORDINATOR, 0, wire.string("any")))
    if isinstance(reply, str):
        return -1
    reader = wire.Reader(reply[4:])
    return -1 if reader.i16() else reader.i32()


def time_of(condition: Callable[[], bool], deadline: float) -> float:
    """Return the time at which a condition first holds, or infinity if the deadline passes."""
    with suppress(AssertionError):
        until("the deadline", condition, deadline - time.monotonic())
        return time.monotonic()
    return math.inf


def outage(times: Sequence[float], failed_at: float, settled_at: float) -> float:
    """Return the longest gap between records after the fault, or infinity if the client never resumed."""
    if times[-1] <= settled_at:
        return math.inf
    gaps = itertools.pairwise([failed_at, *(moment for moment in times if moment > failed_at)])
    return max(end - start for start, end in gaps)


@contextmanager
def injected(fault: str, node: Node, network: Network, hardware: FaultyHardware) -> Iterator[None]:
    """Apply one of `FAULTS` to a node. For `hung-disk`, the node must have loaded the hardware's library."""
    assert node.process is not None
    with ExitStack() as stack:
        if fault == "killed":
            node.kill()
        elif fault == "unplugged":
            stack.enter_context(network.unplugged(node.number))
        elif fault == "cut-off":
            others = [number for number in range(len(network.places)) if number != node.number]
            links = [link for other in others for link in both_ways(node.number, other)]
            stack.enter_context(network.cut(links))
        elif fault == "frozen":
            node.pause()
        elif fault == "hung-disk":
            stack.enter_context(hardware.fault("hung", node.process.pid))
        else:
            raise ValueError(f"unknown fault {fault!r}")
        yield


def measure(
    directory: Path,
    kind: type[Node],
    fault: str,
    commands: Mapping[str, Sequence[str]],
    *,
    limit: float = 120,
    settings: Mapping[str, str] | None = None,
) -> Outcome:
    """Start a cluster and the clients, inject a fault, and wait up to `limit` seconds for all clients to resume."""
    network = Network(3)
    hardware = FaultyHardware(directory)
    with ExitStack() as stack:
        with mock.patch.dict(os.environ, {"LD_PRELOAD": str(hardware.library)} if fault == "hung-disk" else {}):
            nodes = Nodes(directory, {**SETTINGS, **(settings or {})}, kind=kind, places=network.places)
        stack.callback(nodes.kill)
        until("groups have a coordinator", lambda: coordinator(nodes.all[0]) >= 0, PATIENCE)
        leader = nodes.all[coordinator(nodes.all[0])]
        followers = [node for node in nodes.all if node is not leader]
        create_topic(nodes, [leader, *followers], is_synced=fault == "hung-disk")

        clients = []
        for name, command in commands.items():
            clients.append(ClientProcess(name, [*command, nodes.bootstrap, TOPIC]))
            stack.callback(clients[-1].kill)
        for client in clients:
            until(f"{client.name} works", functools.partial(client.has_progressed_since, 0), PATIENCE)
        assert coordinator(followers[0]) == leader.number, "the leader changed before the fault"

        stack.enter_context(injected(fault, leader, network, hardware))
        failed_at = time.monotonic()

        elected_at = time_of(lambda: coordinator(followers[0]) not in (-1, leader.number), failed_at + limit)
        # A record that is reported right after the election may still come from the old leader.
        settled_at = elected_at + 2
        time_of(lambda: all(client.has_progressed_since(settled_at) for client in clients), failed_at + limit)

        outages = {}
        for client in clients:
            client.kill()
            for role, times in client.events.items():
                outages[client.name, role] = outage(times, failed_at, settled_at)
        stored = stored_values(followers[0]) if math.isfinite(elected_at) else Counter()
        return Outcome(elected_at - failed_at, outages, clients, stored)


def create_topic(nodes: Nodes, replicas: Sequence[Node], *, is_synced: bool) -> None:
    """Create the topic with the first replica as leader. With `is_synced`, every append is fsynced."""
    config = {"min.insync.replicas": "2", **({"flush.messages": "1"} if is_synced else {})}
    topic = NewTopic(TOPIC, 1, replica_assignment=[[node.number for node in replicas]], config=config)
    admin = AdminClient({"bootstrap.servers": nodes.bootstrap, "log_level": 0})
    admin.create_topics([topic])[TOPIC].result(PATIENCE)


def stored_values(node: Node) -> Counter[str]:
    """Count the values in the topic."""
    with sl.connect(node.place.address) as client:
        messages = client.consumer(TOPIC, auto_offset_reset="earliest", stop_at_end=True)
        return Counter((message.value or b"").decode() for message in messages)
