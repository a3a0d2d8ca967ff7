"""Injects random faults under traffic, requires that clients see no errors, and verifies all logs afterward.

The same faults run against our cluster and Apache Kafka's. Each fault occurs once, or repeatedly in `make soak`.
`STRANDLINE_CHAOS_SEED` determines the order of the faults and the brokers that they hit. After each fault, the longest
gap between any partition's acknowledgements is printed.
"""

import json
import os
import random
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import ElectionType, KafkaException
from confluent_kafka.admin import AdminClient, NewTopic, TopicMetadata

import strandline as sl

from .brokers import strandline_binary
from .load import PARTITIONS, PATIENCE, assert_same, read_all
from .nodes import Kafka, Node, Nodes, Ours
from .soak import TIMES
from .traffic import TOPICS, Traffic
from .waiting import until

SEED = int(os.environ.get("STRANDLINE_CHAOS_SEED", "20"))
# The session timeout of brokers and of the quorum, in seconds.
SESSION = 1.5
# Detect failed brokers quickly, and roll segments often.
SETTINGS = {
    "broker.session.timeout.ms": str(int(SESSION * 1000)),
    "broker.heartbeat.interval.ms": "300",
    "replica.lag.time.max.ms": "2000",
    "log.segment.bytes": "1048576",
    "log.retention.check.interval.ms": "3600000",
    "group.initial.rebalance.delay.ms": "0",
}

Fault = Callable[[Nodes, Node, Traffic], AbstractContextManager[None]]

# The clusters under test. Running against Apache Kafka shows that the test requires nothing beyond Kafka's behavior.
OURS = pytest.param(Ours, id="strandline", marks=pytest.mark.soak)
# On a busy machine, three JVMs miss these short sessions, which adds faults that the test did not inject.
KAFKA = pytest.param(Kafka, id="kafka", marks=[pytest.mark.peer, pytest.mark.long, pytest.mark.alone])


def rounds(kind: type[Node]) -> int:
    """Return the number of times to inject each fault: always one for Apache Kafka, which restarts slowly."""
    return 1 if kind is Kafka else TIMES


@contextmanager
def running(
    directory: Path, kind: type[Node], settings: dict[str, str] | None = None, **options: Any
) -> Iterator[Nodes]:
    """Start brokers with short timeouts, and kill them when the block exits."""
    nodes = Nodes(directory, {**SETTINGS, **(settings or {})}, kind=kind, **options)
    try:
        yield nodes
    finally:
        nodes.kill()


@contextmanager
def killed(nodes: Nodes, node: Node, traffic: Traffic) -> Iterator[None]:
    """Kill the broker with SIGKILL, and restart it when the block exits."""
    node.kill()
    yield
    nodes.start(node)


@contextmanager
def stopped(nodes: Nodes, node: Node, traffic: Traffic) -> Iterator[None]:
    """Stop the broker with SIGTERM, and restart it when the block exits."""
    node.stop()
    yield
    nodes.start(node)


@contextmanager
def frozen(nodes: Nodes, node: Node, traffic: Traffic) -> Iterator[None]:
    """Suspend the broker with SIGSTOP, wait for the failover, and resume the broker when the block exits."""
    node.pause()
    until_failed_over(nodes, node, traffic)
    yield
    node.resume()


def active_controller(nodes: Nodes) -> Node:
    """Return the active controller."""
    command = [str(strandline_binary()), "cluster", "status", "--json", "-b", nodes.bootstrap]
    status = json.loads(subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout)
    return next(node for node in nodes.all if node.number == int(status["controller"]))


def frozen_controller(nodes: Nodes, node: Node, traffic: Traffic) -> AbstractContextManager[None]:
    """Suspend the active controller, which is also a partition leader, instead of the given node."""
    return frozen(nodes, active_controller(nodes), traffic)


# Process-level faults, by name.
PROCESS: dict[str, Fault] = {
    "kill": killed,
    "stop": stopped,
    "freeze": frozen,
    "freeze the controller instead": frozen_controller,
}


def admin(bootstrap: str) -> AdminClient:
    """Return an admin client that does not log unreachable brokers."""
    return AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})


def seen_by(node: Node) -> dict[str, TopicMetadata] | None:
    """Return one broker's metadata for the test topics, or `None` if it is unavailable or incomplete."""
    try:
        metadata = admin(node.place.address).list_topics(timeout=5)
    except KafkaException:
        return None
    found = {topic: metadata.topics[topic] for topic in TOPICS if topic in metadata.topics}
    is_complete = all(topic.error is None and len(topic.partitions) == PARTITIONS for topic in found.values())
    return found if is_complete and len(found) == len(TOPICS) else None


def all_see(nodes: Sequence[Node], holds: Callable[[Any], bool]) -> bool:
    """Return whether a condition holds for all partitions according to each of these brokers."""
    return all(
        seen is not None and all(holds(part) for topic in seen.values() for part in topic.partitions.values())
        for seen in map(seen_by, nodes)
    )


def is_without(seer: Node, node: Node) -> bool:
    """Return whether `seer` reports a leader for every partition, and `node` as neither leader nor in any ISR."""
    return all_see([seer], lambda part: part.leader >= 0 and node.number not in (part.leader, *part.isrs))


def until_failed_over(nodes: Nodes, node: Node, traffic: Traffic) -> None:
    """Wait until all other brokers report that `node` has lost its leaderships and left every ISR."""
    others = [other for other in nodes.all if other is not node]
    traffic.until(f"the others go on without {node.number}", lambda: all(is_without(other, node) for other in others))


def are_in_sync(nodes: Nodes) -> bool:
    """Return whether all replicas of all partitions are in sync according to every broker."""
    return all_see(nodes.all, lambda part: part.leader >= 0 and len(part.isrs) == len(part.replicas))


def until_in_sync(nodes: Nodes) -> None:
    """Wait until all replicas are in sync."""
    until("all replicas are in sync", lambda: are_in_sync(nodes))


def has_preferred_leaders(nodes: Nodes) -> bool:
    """Request a preferred leader election, and return whether every partition has its preferred leader."""
    client = admin(nodes.bootstrap)
    try:
        client.elect_leaders(ElectionType.PREFERRED).result(PATIENCE)
    except KafkaException:
        return False
    return all_see(nodes.all, lambda part: part.leader == part.replicas[0])


def create(nodes: Nodes, replicas: Sequence[int] | None = None) -> None:
    """Create the test topics with a replica on each broker, evenly spread leaders and `min.insync.replicas=2`."""
    broker_ids = replicas or [node.number for node in nodes.all]
    assignment = [
        [broker_ids[(first + n) % len(broker_ids)] for n in range(len(broker_ids))] for first in range(PARTITIONS)
    ]
    new = [
        NewTopic(topic, PARTITIONS, replica_assignment=assignment, config={"min.insync.replicas": "2"})
        for topic in TOPICS
    ]
    # Keep a reference to the client, because dropping it would cancel its pending requests.
    client = admin(nodes.bootstrap)
    for future in client.create_topics(new).values():
        future.result(PATIENCE)
    until_in_sync(nodes)


def roll(nodes: Nodes, traffic: Traffic, count: int) -> None:
    """Perform `count` rolling restarts, and assert that the consumer reads no record twice."""
    for _ in range(count):
        for node in nodes.all:
            traffic.load.begin_gaps()
            node.stop()
            traffic.until_more(300)
            nodes.start(node)
            traffic.until(f"all are in sync after {node.number} was restarted", lambda: are_in_sync(nodes))
            traffic.until_read()
            print(f"restarted broker {node.number}: felt for {traffic.load.gap:.2f} s", flush=True)
    assert traffic.reader.read_again == 0


def play(
    nodes: Nodes,
    traffic: Traffic,
    faults: dict[str, Fault],
    count: int,
    dice: random.Random,
    victims: Sequence[Node] | None = None,
) -> None:
    """Inject `count` faults one at a time, each on a random broker once the preferred leaders are restored."""
    deck: list[str] = []
    for _ in range(count):
        # Every fault happens once before any of them is repeated.
        if not deck:
            deck = dice.sample(sorted(faults), len(faults))
        node, fault = dice.choice(victims or nodes.all), deck.pop()
        traffic.until("preferred leaders lead", lambda: has_preferred_leaders(nodes))
        traffic.load.begin_gaps()
        print(f"{time.strftime('%H:%M:%S')} {fault}, broker {node.number}; {traffic.progress()}", flush=True)
        with faults[fault](nodes, node, traffic):
            traffic.until_more(300)
        traffic.until(f"all are in sync after {fault}", lambda: are_in_sync(nodes))
        traffic.until_more(150)
        traffic.until_read()
        print(f"{fault}, broker {node.number}: felt for {traffic.load.gap:.2f} s", flush=True)


def check(nodes: Nodes, traffic: Traffic, holders: Sequence[Node] | None = None) -> None:
    """Verify the acknowledged records against what a consumer reads and against every broker's log."""
    # The consumer must get each record once, at its acknowledged offset, and in the order of sending.
    for topic, acknowledged in traffic.acknowledged.items():
        for partition, found in enumerate(read_all(nodes.bootstrap, topic)):
            numbers = [number for _, number in found]
            assert numbers == sorted(set(numbers)), f"{topic}-{partition} has records twice, or out of order"
            assert_same(f"{topic}-{partition}", acknowledged[partition], found)
    # Every broker's log must contain the same records. Kill the brokers, and read their files directly.
    until_in_sync(nodes)
    nodes.kill()
    for topic, acknowledged in traffic.acknowledged.items():
        tables = []
        for node in holders or nodes.all:
            table = sl.open_log(node.data_dir).topic(topic).scan().to_pyarrow().select(["partition", "offset", "value"])
            tables.append(table.sort_by([("partition", "ascending"), ("offset", "ascending")]))
        assert [table.num_rows for table in tables] == [sum(map(len, acknowledged))] * len(tables), topic
        assert all(table.equals(tables[0]) for table in tables), f"{topic} differs from broker to broker"
