"""Brokers with a network partition, a slow or hung disk, or a skewed clock."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient, NewTopic

import strandline as sl
from support import wire
from support.brokers import free_port
from support.hardware import FaultyHardware
from support.nodes import Nodes, Ours, on_loopback
from support.waiting import until

SHORT = {"broker.session.timeout.ms": 3000, "broker.heartbeat.interval.ms": 500}
OFFSET_COMMIT = 8
FIND_COORDINATOR = 10
NOT_LEADER_OR_FOLLOWER = 6
HOUR_MS = 3_600_000


def create(bootstrap: str, topic: str, replicas: list[int], config: dict[str, str] | None = None) -> None:
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[replicas], config=config or {})])[topic].result(60)


def produce_request(topic: str, acks: int) -> bytes:
    batch = wire.batch([wire.record(0, None, b"raw")])
    return wire.request(wire.PRODUCE, 7, wire.produce(topic, batch, acks=acks))


def error_of(reply: bytes | str) -> int:
    [[_, error, *_]] = wire.produced(reply)
    return error


def write(address: str, topic: str, acks: int) -> int:
    return error_of(wire.ask(address, produce_request(topic, acks)))


def findings(client: sl.Cluster | sl.Client, code: str) -> str:
    return " ".join(finding.text for finding in client.admin().doctor().findings if finding.code == code)


def active_controller(cluster: sl.Cluster) -> int:
    """Return the node that most recently logged that it is the active controller."""
    lines = [(line, broker.id) for broker in cluster.brokers for line in broker.log]
    return max(entry for entry in lines if "this node is the active controller" in entry[0])[1]


def test_last_surviving_broker_serves_reads_and_unreplicated_writes() -> None:
    with sl.Cluster(brokers=3, config=SHORT) as cluster:
        cluster.create_topic("replicated", replication_factor=3)
        survivor = cluster.wait_leader("replicated")
        address = cluster.bootstrap_servers.split(",")[survivor]
        create(address, "unreplicated", [survivor])
        # Create the offsets topic while there is still a controller, because librdkafka looks up its coordinator.
        wire.ask(address, wire.request(FIND_COORDINATOR, 0, wire.string("unused")))
        cluster.wait_healthy()
        assert write(address, "replicated", -1) == 0
        others = {0, 1, 2} - {survivor}
        cluster.network.partition({survivor}, others)
        for other in others:
            cluster.broker(other).kill()

        until("it rejects writes", lambda: write(address, "replicated", 1) == NOT_LEADER_OR_FOLLOWER)
        assert write(address, "replicated", -1) == NOT_LEADER_OR_FOLLOWER
        assert write(address, "unreplicated", -1) == 0
        with sl.connect(address) as client:
            messages = client.consumer("replicated", auto_offset_reset="earliest", stop_at_end=True)
            assert [message.value for message in messages] == [b"raw"]
            assert client.topic("replicated").scan().to_pyarrow().num_rows == 1
            assert findings(client, "no-controller")

        config = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True, "log_level": 0}
        consumer = confluent_kafka.Consumer({"bootstrap.servers": address, **config})
        consumer.assign([confluent_kafka.TopicPartition("replicated", 0, 0)])
        assert consumer.poll(60).value() == b"raw"
        assert consumer.poll(60).error().code() == confluent_kafka.KafkaError._PARTITION_EOF
        consumer.close()


def test_paused_leader_rejects_queued_writes_after_resuming() -> None:
    with sl.Cluster(brokers=3, isolation="process", config=SHORT) as cluster:
        cluster.create_topic("orders", replication_factor=3)
        old = cluster.wait_leader("orders")
        with wire.Connection(cluster.bootstrap_servers.split(",")[old]) as connection:
            cluster.network.partition({old}, {0, 1, 2} - {old})
            cluster.broker(old).pause()
            cluster.wait_leader("orders", not_in={old})
            # A follower fetch that was queued during the pause is stale, so it must not count as a sign of life.
            replica_id = wire.i32((old + 1) % 3)
            fetch = wire.request(wire.FETCH, 4, replica_id + 3 * wire.i32(0) + wire.i8(0) + wire.array([]))
            connection.send(fetch, produce_request("orders", 1))
            cluster.broker(old).resume()
            assert isinstance(connection.read(), bytes)
            assert error_of(connection.read()) == NOT_LEADER_OR_FOLLOWER
        cluster.heal()


def test_heal_ends_the_probation_of_a_slow_follower() -> None:
    # With a long session, the cut fences no broker, which would also end its probation.
    with sl.Cluster(brokers=3, config={"broker.session.timeout.ms": 60_000}) as cluster:
        create(cluster.bootstrap_servers, "orders", [1, 2, 0])
        cluster.network.partition({1}, {2})
        with cluster.producer() as producer:
            producer.send("orders", "tea").result()
        assert "broker 2 " in findings(cluster, "broker-slow").lower()

        cluster.heal()
        assert not findings(cluster, "broker-slow")


def test_doctor_reports_a_broker_that_is_down_as_a_problem() -> None:
    with sl.Cluster(brokers=3) as cluster:
        cluster.broker(2).stop()
        severities = {finding.code: finding.severity for finding in cluster.admin().doctor().findings}
        assert severities["node-not-serving"] == "problem"
        assert "reachable" not in severities


def test_dedicated_controller_probes_a_killed_broker_whatever_its_listener_name(tmp_path: Path) -> None:
    class InternalListener(Ours):
        def defaults(self) -> dict[str, str]:
            protocols = {"listener.security.protocol.map": "INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT"}
            if self.number == 0:
                return {"process.roles": "controller", **protocols}
            return {"inter.broker.listener.name": "INTERNAL", **protocols}

        def listeners(self, votes: bool) -> list[str]:
            return super().listeners(votes)[1:] if votes else [f"INTERNAL://{self.place.address}"]

    with ExitStack() as stack:
        nodes = Nodes(tmp_path, kind=InternalListener, voters=[0])
        stack.callback(nodes.kill)
        controller, _, broker = nodes.all

        broker.kill()
        until("the broker is fenced", lambda: "fencing a broker" in controller.log.read_text())
        assert "its port is closed" in controller.log.read_text()


def test_transactions_do_not_wait_for_a_fenced_coordinator_or_leader() -> None:
    # With this timeout, only the fencing can end a request from one broker to another.
    with sl.Cluster(brokers=3, isolation="process", config={"request.timeout.ms": HOUR_MS}) as cluster:
        cluster.create_topic("orders", num_partitions=3, replication_factor=3)
        # These ids have their coordinators on all three brokers.
        producers = [cluster.producer(transactional_id=f"checkout-{number}") for number in range(6)]

        def commit_to_every_partition(producer: sl.Producer) -> None:
            with producer.transaction():
                for partition in range(3):
                    producer.send("orders", "order", partition=partition)

        for producer in producers:
            commit_to_every_partition(producer)

        cluster.broker(2).pause()
        with ThreadPoolExecutor(len(producers)) as threads:
            list(threads.map(commit_to_every_partition, producers))

        def count_committed() -> int:
            consumer = cluster.consumer("orders", start="earliest", stop_at_end=True, isolation_level="read_committed")
            with consumer:
                return len(list(consumer))

        until("every transaction is visible", lambda: count_committed() == 2 * 3 * len(producers))
        cluster.broker(2).resume()


def test_clock_skew_is_reported_and_expires_no_records(hardware: FaultyHardware) -> None:
    config = {"broker.heartbeat.interval.ms": 200, "log.retention.check.interval.ms": 100}
    with sl.Cluster(brokers=3, isolation="process", config=config) as cluster, cluster.producer() as producer:
        skewed = cluster.broker(1)
        create(cluster.bootstrap_servers, "hourly", [skewed.id], {"retention.ms": str(HOUR_MS)})
        create(cluster.bootstrap_servers, "brief", [skewed.id], {"retention.ms": "1"})
        producer.send("hourly", "kept").result()

        def rows(topic: str) -> int:
            return len(list(cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True)))

        with hardware.fault("behind", skewed.pid):
            until("doctor warns", lambda: "node 1 is 5.0 h behind" in findings(cluster, "clock-differs"))
            with pytest.raises(sl.KafkaError, match="later than the broker's clock allows"):
                producer.send("hourly", "rejected").result()
        until("the warning ends", lambda: not findings(cluster, "clock-differs"))

        with hardware.fault("ahead", skewed.pid):
            producer.send("brief", "expired").result()
            until("doctor warns", lambda: "node 1 is 5.0 h ahead" in findings(cluster, "clock-differs"))
            checks_done_at = time.monotonic() + 1
            until("retention has had ten turns", lambda: time.monotonic() > checks_done_at)
            until("the node logs it", lambda: any("clock-skew" in line for line in skewed.log))
            assert rows("brief") == 1
        until("retention resumes", lambda: rows("brief") == 0)
        assert rows("hourly") == 1


def test_a_slow_disk_on_a_follower_is_reported(tmp_path: Path, hardware: FaultyHardware) -> None:
    with sl.Cluster(tmp_path / "data", brokers=3, isolation="process") as cluster, cluster.producer() as producer:
        create(cluster.bootstrap_servers, "orders", [0, 1, 2])
        producer.send("orders", "fast").result()
        follower = cluster.broker(2)
        with hardware.fault("slow", follower.pid):
            for _ in range(3):
                producer.send("orders", "slow").result()
            until("doctor warns", lambda: "disk of node 2 is slow" in findings(cluster, "disk-slow"))
            until("the node logs it", lambda: any("disk-slow" in line for line in follower.log))
            until("doctor names the broker", lambda: "broker 2 " in findings(cluster, "broker-slow").lower())


def test_a_controller_with_a_hung_disk_hands_over_its_partitions(tmp_path: Path, hardware: FaultyHardware) -> None:
    with sl.Cluster(tmp_path / "data", brokers=3, isolation="process") as cluster, cluster.producer() as producer:
        hung = active_controller(cluster)
        others = [broker for broker in cluster.brokers if broker.id != hung]
        config = {"min.insync.replicas": "2"}
        create(cluster.bootstrap_servers, "orders", [hung, *(broker.id for broker in others)], config)
        producer.send("orders", "before").result()

        def decisions() -> list[str]:
            return [line for broker in others for line in broker.log if "away from a slow broker" in line]

        with hardware.fault("hung", cluster.broker(hung).pid):
            producer.send("orders", "during").result()
            until("the successor logs its decision", decisions)
            [decision] = decisions()
            assert "a disk write has been pending" in decision

        messages = cluster.consumer("orders", auto_offset_reset="earliest", stop_at_end=True)
        assert [message.value for message in messages] == [b"before", b"during"]


def test_clock_skew_and_slow_disk_on_controller_are_reported(tmp_path: Path, hardware: FaultyHardware) -> None:
    class SingleRole(Ours):
        def defaults(self) -> dict[str, str]:
            return {"process.roles": "controller", "broker.heartbeat.interval.ms": "200"}

        def listeners(self, votes: bool) -> list[str]:
            client, controller = super().listeners(votes)
            return [controller] if votes else [client, controller]

    with ExitStack() as stack:
        nodes = Nodes(tmp_path, kind=SingleRole, voters=[0, 1])
        stack.callback(nodes.kill)
        first, second, broker = nodes.all
        client = stack.enter_context(sl.connect(broker.place.address))

        # Skew both controllers, because either one may be active.
        with hardware.fault("ahead", first.process.pid), hardware.fault("behind", second.process.pid):
            until("doctor names the first", lambda: "node 0 is 5.0 h ahead" in findings(client, "clock-differs"))
            until("doctor names the second", lambda: "node 1 is 5.0 h behind" in findings(client, "clock-differs"))
            until("the node logs it", lambda: "clock-skew" in second.log.read_text())
        until("the warnings end", lambda: not findings(client, "clock-differs"))

        with hardware.fault("slow", second.process.pid):
            until("the node logs it", lambda: "disk-slow" in second.log.read_text())
            until("doctor warns", lambda: "disk of node 1 is slow" in findings(client, "disk-slow"))


def test_a_connection_that_is_stuck_on_a_hung_disk_is_closed(tmp_path: Path, hardware: FaultyHardware) -> None:
    with ExitStack() as stack:
        # Use a single voter, which cannot write its own fencing record while its disk hangs.
        nodes = Nodes(tmp_path, places=on_loopback(2), voters=[0])
        stack.callback(nodes.kill)
        leader = nodes.all[0]
        address = leader.place.address
        create(address, "orders", [0, 1])
        until("it leads", lambda: write(address, "orders", -1) == 0)

        with hardware.fault("hung", leader.process.pid):
            assert wire.ask(address, produce_request("orders", 1), seconds=50) == "closed"
            assert write(address, "orders", 1) == NOT_LEADER_OR_FOLLOWER
            metadata = wire.ask(address, wire.request(wire.METADATA, 1, wire.array([wire.string("orders")])))
            assert wire.Reader(metadata[4:]).i32() == 2, "it lists itself for as long as its peer does"


def test_commits_that_queue_behind_a_hung_write_do_not_silence_the_broker(
    tmp_path: Path, hardware: FaultyHardware
) -> None:
    with ExitStack() as stack:
        settings = {"offsets.topic.num.partitions": "1"}
        nodes = Nodes(tmp_path, settings | {"offsets.topic.replication.factor": "1"}, places=on_loopback(1))
        stack.callback(nodes.kill)
        create(nodes.bootstrap, "orders", [0])
        wire.ask(nodes.bootstrap, wire.request(FIND_COORDINATOR, 0, wire.string("group")))

        offset = wire.i32(0) + wire.i64(0) + wire.string("")
        group = wire.string("group") + wire.i32(-1) + wire.string("") + wire.i64(-1)
        commit = wire.request(OFFSET_COMMIT, 2, group + wire.array([wire.string("orders") + wire.array([offset])]))
        until("a commit succeeds", lambda: wire.ask(nodes.bootstrap, commit)[-2:] == wire.i16(0))

        with hardware.fault("hung", nodes.all[0].process.pid):
            # Queue more commits than the broker has threads.
            for _ in range(2 * (os.cpu_count() or 1) + 1):
                stack.enter_context(wire.Connection(nodes.bootstrap)).send(commit)
                metadata = wire.ask(nodes.bootstrap, wire.request(wire.METADATA, 1, wire.array([])), seconds=20)
                assert isinstance(metadata, bytes)


def test_a_hung_disk_blocks_neither_readiness_nor_metrics(tmp_path: Path, hardware: FaultyHardware) -> None:
    http_port = free_port()

    class WithHttp(Ours):
        flags = ("--http", f"127.0.0.1:{http_port}")

    def get(path: str) -> str:
        with closing(HTTPConnection("127.0.0.1", http_port, timeout=30)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    with ExitStack() as stack:
        nodes = Nodes(tmp_path, kind=WithHttp, places=on_loopback(1))
        stack.callback(nodes.kill)
        # Block more appends than the broker has threads. Each partition's second batch has to roll a new segment.
        batch = wire.batch([wire.record(0, None, bytes(600_000))])
        count = 2 * (os.cpu_count() or 1)
        with sl.connect(nodes.bootstrap) as client:
            client.create_topic("orders", num_partitions=count, segment_bytes=1 << 20)
        connections = [stack.enter_context(wire.Connection(nodes.bootstrap)) for _ in range(count)]
        for partition, connection in enumerate(connections):
            connection.send(wire.request(wire.PRODUCE, 7, wire.produce("orders", batch, partition=partition)))
            assert error_of(connection.read()) == 0

        with hardware.fault("hung", nodes.all[0].process.pid):
            for partition, connection in enumerate(connections):
                connection.send(wire.request(wire.PRODUCE, 7, wire.produce("orders", batch, partition=partition)))
            assert "strandline_node_ready" in get("/metrics")
            until("it is not ready", lambda: "has stalled" in get("/readyz"))
            assert 'strandline_node_problem{cause="disk-hangs"} 1' in get("/metrics")
        assert [error_of(connection.read()) for connection in connections] == [0] * count
        until("all metrics return", lambda: "kafka_topic_partition_leader{" in get("/metrics"))
