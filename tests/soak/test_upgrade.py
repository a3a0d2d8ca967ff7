"""A rolling upgrade from the last release under load, with groups, queues and transactions.

`STRANDLINE_RELEASED_BIN` is the path of that release's binary, which `make test-peers` and `make soak` build. `make
soak` also downgrades the first node once, and kills the active controller after every step.
"""

import random
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

import strandline as sl
from support import chaos
from support.brokers import free_port, released_binary
from support.nodes import Nodes, Ours, on_loopback
from support.soak import IS_SOAK
from support.traffic import LOAD, traffic
from support.waiting import until

pytestmark = [pytest.mark.peer, pytest.mark.soak]

# Each step is (node, whether it restarts on the new release, whether the active controller is then killed).
SHORT = [(0, True, False), (1, True, True), (2, True, False)]
LONG = [(0, True, True), (0, False, True), (0, True, True), (1, True, True), (2, True, True)]


class Released(Ours):
    """A node that runs the last release until it is upgraded."""

    is_upgraded = False

    def program(self) -> str:
        """Return the binary to use for the node's next start."""
        return super().program() if self.is_upgraded else str(released_binary())

    def listeners(self, votes: bool) -> list[str]:
        """Return Kafka's usual listeners: a broker-only node has no controller listener."""
        return super().listeners(votes)[: 2 if votes else 1]


@contextmanager
def working(nodes: Nodes) -> Iterator[tuple[set[tuple[int, int]], set[tuple[int, int]]]]:
    """Run a queue worker and a KIP-848 group member, and yield the (partition, offset) pairs that each has seen."""
    client, stopping = sl.connect(nodes.bootstrap), threading.Event()
    jobs: set[tuple[int, int]] = set()
    messages: set[tuple[int, int]] = set()

    def work() -> None:
        with client.queue(LOAD, group_id="workers") as queue:
            while not stopping.is_set():
                if (job := queue.next(0.2)) is not None:
                    jobs.add((job.partition, job.offset))
                    job.accept()

    def consume() -> None:
        options = {"group_id": "members", "group_protocol": "consumer", "auto_offset_reset": "earliest"}
        with client.consumer(LOAD, **options) as consumer:
            while not stopping.is_set():
                messages.update((message.partition, message.offset) for message in consumer.poll(timeout=0.2))

    threads = [threading.Thread(target=target, daemon=True) for target in (work, consume)]
    for thread in threads:
        thread.start()
    try:
        yield jobs, messages
    finally:
        stopping.set()
        for thread in threads:
            thread.join(60)


def test_rolling_upgrade_causes_no_loss_or_client_errors(tmp_path: Path) -> None:
    rng = random.Random(chaos.SEED)
    with chaos.running(tmp_path, Released, {"broker.session.timeout.ms": "6000"}) as nodes:
        chaos.create(nodes)
        with working(nodes) as (jobs, messages):
            with traffic(nodes, tmp_path, rng, copies=True) as workload:
                for number, is_upgraded, kills in LONG if IS_SOAK else SHORT:
                    node = nodes.all[number]
                    node.stop()
                    node.is_upgraded = is_upgraded
                    workload.until_more(300)
                    nodes.start(node)
                    workload.until(f"all are in sync after {number} was restarted", lambda: chaos.are_in_sync(nodes))
                    if kills:
                        chaos.play(nodes, workload, {"kill": chaos.killed}, 1, rng, [chaos.active_controller(nodes)])
            expected = {
                (partition, offset)
                for (topic, partition), found in workload.reader.found.items()
                if topic == LOAD
                for offset in found
            }
            until("all records were jobs and messages", lambda: jobs == expected == messages)
        chaos.check(nodes, workload)


@pytest.mark.parametrize(
    "order",
    [
        pytest.param([3, 0, 1, 2], id="broker first"),
        pytest.param([0, 1, 2, 3], id="controllers first"),
        # A repeated step is a downgrade.
        pytest.param([0, 1, 2, 3, 0, 1, 2, 3], id="and back", marks=pytest.mark.long),
        pytest.param([0, 1, 2, 3, 3], id="broker back", marks=pytest.mark.long),
    ],
)
def test_a_broker_only_node_receives_metadata_throughout_an_upgrade(tmp_path: Path, order: list[int]) -> None:
    with (
        chaos.running(tmp_path, Released, places=on_loopback(4), voters=[0, 1, 2]) as nodes,
        sl.connect(nodes.bootstrap) as client,
    ):
        chaos.create(nodes)
        for step, number in enumerate(order):
            node = nodes.all[number]
            node.stop()
            # If the stopped node was the active controller, this call waits for the failover.
            client.create_topic(f"stopped-{step}", 1, 1)
            node.is_upgraded = not node.is_upgraded
            nodes.start(node)
            chaos.until_in_sync(nodes)

            # The write is acknowledged only if every node has learned of the topic.
            topic = f"step-{step}"
            client.create_topic(topic, 1, 4, config={"min.insync.replicas": 4})
            with client.producer() as producer:
                assert producer.send(topic, "record").result().offset == 0


@pytest.mark.parametrize("is_shutdown_clean", [True, False], ids=["stopped", "killed"])
def test_a_single_broker_rolls_back_and_upgrades_again(tmp_path: Path, is_shutdown_clean: bool) -> None:
    """After a kill, each version replays the other's journal."""
    with chaos.running(tmp_path, Released, places=on_loopback(1)) as nodes:
        [node] = nodes.all
        values: list[bytes] = []

        def write_and_check() -> None:
            with sl.connect(nodes.bootstrap) as client, client.producer() as producer:
                client.create_topic("orders", 1, exist_ok=True)
                for _ in range(200):
                    values.append(b"order-%d" % len(values))
                    producer.send("orders", values[-1]).result()
                messages = client.consumer("orders", start="earliest", stop_at_end=True)
                assert [message.value for message in messages] == values

        write_and_check()
        for is_upgraded in (True, False, True):
            if node.is_upgraded:
                until("the journal exists", lambda: any(tmp_path.rglob("strandline-journal-*")))
            if is_shutdown_clean:
                node.stop()
            else:
                node.kill()
            node.is_upgraded = is_upgraded
            nodes.start(node)
            write_and_check()


class ReleasedWithRegistry(Released):
    """A node of the last release that also serves the schema registry."""

    registry_url = ""

    def defaults(self) -> dict[str, str]:
        """Add a registry listener on a port of the node's own."""
        self.registry_url = f"http://127.0.0.1:{free_port()}"
        return {**super().defaults(), "schema.registry.listener": self.registry_url}


@pytest.mark.parametrize("upgrades_leader", [False, True], ids=["follower", "leader"])
def test_an_upgraded_node_serves_and_validates_schemas_beside_older_nodes(
    tmp_path: Path, upgrades_leader: bool
) -> None:
    with chaos.running(tmp_path, ReleasedWithRegistry) as nodes, sl.connect(nodes.bootstrap) as client:
        node = nodes.all[0]
        assert isinstance(node, ReleasedWithRegistry)
        node.stop()
        node.is_upgraded = True
        nodes.start(node)

        with SchemaRegistryClient({"url": node.registry_url}) as registry:
            registry.register_schema("first", Schema('"int"', "AVRO"))
        # Removing the other replicas forces a leader, which stays the leader when they return.
        replicas = [0, 1, 2] if upgrades_leader else [1, 0, 2]
        client.admin().reassign({("_schemas", 0): replicas[:1]})
        client.admin().reassign({("_schemas", 0): replicas})
        client.create_topic("orders", 3, 3, config={"confluent.value.schema.validation": True})

        with SchemaRegistryClient({"url": node.registry_url}) as registry:
            schema_id = registry.register_schema("orders-value", Schema('"string"', "AVRO"))
            assert registry.get_subjects() == ["first", "orders-value"]
        with client.producer() as producer:
            for partition in range(3):
                producer.send("orders", b"\0" + schema_id.to_bytes(4, "big") + b"\0", partition=partition).result()
                with pytest.raises(sl.errors.InvalidRecordError, match="is not in the schema registry"):
                    producer.send("orders", b"\0\x7f\0\0\0", partition=partition).result()
