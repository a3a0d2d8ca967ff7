"""`/readyz/in-sync` gates rolling restarts, and data loss from restarts that ignore it is reported."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

import strandline as sl
from support import wire
from support.brokers import free_port, strandline_binary
from support.nodes import Ours, on_loopback
from support.probes import probe
from support.waiting import until

CONTROLLER = 0
INIT_PRODUCER_ID = 22
IN_SYNC = (200, "in sync\n")


class Deployment:
    """A dedicated controller, and brokers 1 and 2."""

    def __init__(self, directory: Path) -> None:
        places = on_loopback(3)
        controller = f"127.0.0.1:{places[CONTROLLER].controller_port}"
        self.http_ports = [free_port() for _ in places]
        self.nodes = []
        for number, place in enumerate(places):
            settings = {"controller.quorum.voters": f"{CONTROLLER}@{controller}", "broker.session.timeout.ms": "6000"}
            if number == CONTROLLER:
                settings |= {"process.roles": "controller", "listeners": f"CONTROLLER://{controller}"}
            else:
                settings |= {"process.roles": "broker", "listeners": f"PLAINTEXT://{place.address}"}
            node = Ours(number, place, directory, settings)
            node.flags = ["--from-env", "--http", f"127.0.0.1:{self.http_ports[number]}"]
            self.nodes.append(node)
        self.bootstrap = ",".join(place.address for place in places[1:])

    def start(self, *numbers: int) -> None:
        for number in numbers:
            self.nodes[number].spawn()
        for number in numbers:
            self.nodes[number].until_ready(self.bootstrap)

    def get(self, number: int, path: str = "/readyz/in-sync") -> tuple[int, str]:
        return probe("127.0.0.1", self.http_ports[number], path)

    def wait_in_sync(self, *numbers: int) -> None:
        until(f"{numbers} are in sync", lambda: all(self.get(number) == IN_SYNC for number in numbers))

    def throttle_broker_2(self, bytes_per_second: int) -> None:
        name = "follower.replication.throttled.rate"
        entry = ConfigEntry(name, str(bytes_per_second), incremental_operation=AlterConfigOpType.SET)
        admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})
        resource = ConfigResource("broker", "2", incremental_configs=[entry])
        admin.incremental_alter_configs([resource])[resource].result()

    def leave_broker_2_behind(self, **topic_config: bool) -> None:
        """Stop broker 2, and write more to `orders` than its replication throttle allows it to fetch."""
        self.throttle_broker_2(1)
        with sl.connect(self.nodes[1].place.address) as client:
            client.create_topic("orders", 1, 2, follower_replication_throttled_replicas="*", **topic_config)
            self.nodes[2].stop()
            with client.producer() as producer:
                for _ in range(20):
                    producer.send("orders", os.urandom(500_000))

    def losses(self) -> list[str]:
        with sl.connect(self.bootstrap) as client:
            return [finding.text for finding in client.doctor().findings if finding.code == "log-lost"]


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    deployment = Deployment(tmp_path)
    try:
        deployment.start(CONTROLLER, 1, 2)
        deployment.wait_in_sync(CONTROLLER, 1, 2)
        yield deployment
    finally:
        for node in deployment.nodes:
            node.kill()


def test_probe_waits_for_isr_but_does_not_depend_on_other_nodes(deployment: Deployment) -> None:
    catching_up = "node 2 is catching up: it is not in the ISR of orders-0 yet\n"
    deployment.leave_broker_2_behind()
    deployment.start(2)
    until("the probe names the partition", lambda: deployment.get(2) == (503, catching_up))
    assert deployment.get(2, "/readyz") == (200, f"ready\nwarning: {catching_up}")

    # The probe must pass while the leader is down: in an ordered cold start, broker 1 would not start until broker 2 is
    # ready.
    deployment.nodes[1].stop()
    deployment.wait_in_sync(2)
    deployment.start(1)
    until("the partition counts again", lambda: deployment.get(2) == (503, catching_up))

    deployment.throttle_broker_2(10**9)
    deployment.wait_in_sync(2)
    assert deployment.losses() == []

    deployment.nodes[CONTROLLER].kill()
    deployment.nodes[1].kill()
    until("broker 2 misses the quorum", lambda: deployment.get(2, "/readyz")[0] == 503)
    assert deployment.get(2) == IN_SYNC


def test_emptying_the_last_in_sync_replica_is_reported(deployment: Deployment) -> None:
    deployment.leave_broker_2_behind()
    deployment.start(2)
    segment = deployment.nodes[2].data_dir / "orders-0" / f"{0:020}.log"
    until("broker 2 has fetched once", lambda: segment.exists() and segment.stat().st_size > 0)

    deployment.nodes[1].stop()
    shutil.rmtree(deployment.nodes[1].data_dir)
    deployment.start(1)
    deployment.wait_in_sync(1, 2)

    emptied, elected = deployment.losses()
    assert "orders-0 may have lost committed records, because node 1 started with an empty" in emptied
    assert "orders-0 has lost committed records" in elected
    assert " to 19, " in elected
    status = subprocess.check_output([strandline_binary(), "cluster", "status", "-b", deployment.bootstrap], text=True)
    assert "orders-0 has lost committed records" in status
    assert "all in sync" not in status

    with sl.connect(deployment.bootstrap) as client:
        client.topic("orders").delete()
    assert deployment.losses() == []


def test_an_unclean_election_and_an_emptied_sole_replica_are_reported(deployment: Deployment) -> None:
    deployment.leave_broker_2_behind(unclean_leader_election_enable=True)
    deployment.nodes[1].stop()
    deployment.start(2)
    with sl.connect(deployment.nodes[2].place.address) as client, client.producer() as producer:
        client.create_topic("unreplicated", 1, 1)
        producer.send("unreplicated", b"only copy")
        assert producer.send("orders", b"after the election").result().offset == 0
    deployment.start(1)
    deployment.wait_in_sync(1)

    deployment.nodes[2].stop()
    shutil.rmtree(deployment.nodes[2].data_dir)
    deployment.start(2)

    truncated, emptied = deployment.losses()
    assert "orders-0 has lost committed records, including offsets 0 to 19" in truncated
    assert "unreplicated-0 may have lost committed records" in emptied
    assert "(affected partitions: 1)" in emptied


def test_brokers_assign_producer_ids_while_the_controller_is_down(deployment: Deployment) -> None:
    def new_id(number: int) -> int:
        request = wire.request(INIT_PRODUCER_ID, 0, wire.i16(-1) + wire.i32(0))
        response = wire.ask(deployment.nodes[number].place.address, request, seconds=20)
        assert isinstance(response, bytes)
        fields = wire.Reader(response[8:])
        assert fields.i16() == 0
        return fields.i64()

    # Exhaust broker 1's first block of producer IDs. Broker 2 has not assigned any IDs yet.
    ids = {new_id(1) for _ in range(1000)}
    with sl.connect(deployment.bootstrap) as client:
        # Act as a barrier: the controller handles this request after any pending producer ID allocation.
        client.create_topic("barrier")
    deployment.nodes[CONTROLLER].kill()

    assert len(ids | {new_id(1), new_id(2)}) == 1002
