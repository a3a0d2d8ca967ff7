"""Tests of multi-broker clusters with injected faults, under both thread and process isolation."""

from pathlib import Path
from typing import Literal

import pytest

import strandline as sl
from support import wire
from support.soak import sample

type Isolation = Literal["thread", "process"]


def values(cluster: sl.Cluster, topic: str) -> list[int]:
    """Return all values in a single-partition topic."""
    consumer = cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True)
    return [int(message.value or b"") for message in consumer]


def test_pipelined_produce_requests_keep_order_while_awaiting_replicas(three: sl.Cluster) -> None:
    three.create_topic("t", replication_factor=3)
    leader, numbers = three.bootstrap_servers.split(",")[three.wait_leader("t")], range(1000)
    three.wait_healthy()
    batches = [wire.batch([wire.record(0, None, b"%d" % number)]) for number in numbers]
    with wire.Connection(leader) as connection:
        connection.send(*(wire.request(wire.PRODUCE, 7, wire.produce("t", batch)) for batch in batches))
        assert [wire.produced(connection.read()) for _ in numbers] == [[[0, 0, number, False, 0]] for number in numbers]
    assert values(three, "t") == list(numbers)


def test_topic_is_replicated_to_three_brokers(three: sl.Cluster) -> None:
    three.create_topic("t", replication_factor=3)
    with three.producer(acks="all") as producer:
        assert [producer.send("t", str(number)).result().offset for number in range(10)] == list(range(10))
    assert [broker.id for broker in three.brokers] == [0, 1, 2]
    [partition] = three.admin().describe_topics(["t"])[0].partitions
    assert sorted(partition.replicas) == sorted(partition.isr) == [0, 1, 2]
    assert len(three.admin().describe_cluster().brokers) == 3
    assert values(three, "t") == list(range(10))
    # With in-process brokers, a scan reads the leader's log directly instead of through a socket.
    assert three.topic("t").scan().count() == 10


@pytest.mark.parametrize("isolation", sample(["thread", "process"], in_ci=["process"]))
def test_killing_any_broker_loses_nothing(three: sl.Cluster) -> None:
    three.create_topic("t", replication_factor=3)
    sent = 0
    with three.producer(acks="all") as producer:
        for _ in range(3):
            for _ in range(20):
                producer.send("t", str(sent)).result()
                sent += 1
            victim = three.brokers[three.wait_leader("t")]
            victim.kill()
            assert not victim.is_running
            for _ in range(20):
                producer.send("t", str(sent)).result()
                sent += 1
            victim.start()
            three.wait_healthy()
    assert values(three, "t") == list(range(sent))


@pytest.mark.parametrize("isolation", sample(["thread", "process"], in_ci=["thread"]))
def test_rolling_restart_causes_no_producer_errors(three: sl.Cluster) -> None:
    three.create_topic("t", replication_factor=3)
    with three.producer(acks="all") as producer:
        for round_, broker in enumerate(three.brokers):
            broker.stop()
            for number in range(10):
                producer.send("t", str(round_ * 10 + number)).result()
            broker.start()
            three.wait_healthy()
    assert values(three, "t") == list(range(30))


@pytest.mark.parametrize("isolation", sample(["thread", "process"], in_ci=["process"]))
def test_group_keeps_committed_offsets_when_coordinator_is_killed(three: sl.Cluster) -> None:
    three.create_topic("t", replication_factor=3)
    with three.producer(acks="all") as producer:
        for number in range(20):
            producer.send("t", str(number)).result()
    seen: list[int] = []
    consumer = three.consumer("t", group_id="g", auto_offset_reset="earliest", enable_auto_commit=False)
    for message in consumer:
        seen.append(int(message.value or b""))
        if len(seen) == 10:
            break
    consumer.commit(message)
    consumer.close()
    # Kill each broker in turn, because one of them is the group coordinator.
    for broker in three.brokers:
        broker.kill()
        with three.consumer("t", group_id="g", enable_auto_commit=False, stop_at_end=True) as again:
            assert [int(message.value or b"") for message in again] == list(range(10, 20))
        broker.start()
        three.wait_healthy()


@pytest.mark.parametrize("isolation", sample(["thread", "process"], in_ci=["thread"]))
def test_an_isolated_leader_is_replaced(three: sl.Cluster) -> None:
    three.create_topic("t", replication_factor=3, min_insync_replicas=2)
    isolated = three.wait_leader("t")
    with three.producer(acks="all", request_timeout_ms=2000) as producer:
        producer.send("t", "0").result()
        three.network.partition({isolated}, {0, 1, 2} - {isolated})
        # Clients can still reach the isolated leader. It cannot acknowledge records, and the other brokers replace it.
        producer.send("t", "1").result(timeout=60)
        three.network.heal()
        three.wait_healthy()
    assert values(three, "t") == [0, 1]


def test_a_broker_that_hangs_is_replaced(three: sl.Cluster) -> None:
    three.create_topic("t", replication_factor=3)
    hung = three.wait_leader("t")
    with three.producer(acks="all", request_timeout_ms=2000) as producer:
        producer.send("t", "0").result()
        three.brokers[hung].pause()
        assert three.brokers[hung].state == "paused"
        with pytest.raises(TimeoutError, match=f"broker {hung} is paused"):
            three.wait_healthy(timeout=0.1)
        with pytest.raises(RuntimeError, match="is paused: resume it, or kill it"):
            three.brokers[hung].stop()
        producer.send("t", "1").result()
        three.brokers[hung].resume()
        three.wait_healthy()
    assert values(three, "t") == [0, 1]


def test_records_after_expired_delivery_are_written_exactly_once(three: sl.Cluster) -> None:
    three.create_topic("t", replication_factor=3)
    follower = three.brokers[(three.wait_leader("t") + 1) % 3]
    with three.producer(acks="all", linger_ms=0, request_timeout_ms=300, delivery_timeout_ms=900) as producer:
        producer.send("t", "0").result()
        follower.pause()
        first = producer.send("t", "1")
        with pytest.raises(sl.errors.RequestTimedOutError):
            producer.flush(timeout=0.5)
        others = [producer.send("t", "2"), producer.send("t", "3")]
        with pytest.raises(sl.errors.RequestTimedOutError):
            first.result()
        # The leader has appended all three records, but has not acknowledged any of them.
        follower.resume()
        assert [other.result().offset for other in others] == [2, 3]
    assert values(three, "t") == [0, 1, 2, 3]


@pytest.mark.parametrize("isolation", sample(["thread", "process"], in_ci=["thread"]))
def test_replication_survives_slow_lossy_and_one_way_links(three: sl.Cluster) -> None:
    three.create_topic("t", replication_factor=3)
    leader = three.wait_leader("t")
    follower = (leader + 1) % 3
    with three.producer(acks="all") as producer:
        three.network.delay(0.02)
        producer.send("t", "0").result()
        three.network.heal()
        # The follower's fetch requests arrive, but the responses do not. The follower must leave the ISR, or writes
        # would block on it.
        three.network.block(leader, follower)
        producer.send("t", "1").result()
        # Injecting and healing a network fault must work while a broker is down.
        three.brokers[follower].kill()
        three.network.drop(0.2)
        three.network.heal()
        three.brokers[follower].start()
        three.wait_healthy()
        producer.send("t", "2").result()
    assert values(three, "t") == [0, 1, 2]


def test_a_broker_that_is_killed_while_it_is_paused_starts_again(three: sl.Cluster) -> None:
    three.brokers[2].pause()
    three.network.partition({2}, {0, 1})
    three.network.heal()
    three.brokers[2].kill()
    assert three.brokers[2].state == "stopped"
    three.brokers[2].start()
    three.wait_healthy()
    assert three.brokers[2].state == "running"


def test_data_survives_a_restart_of_the_cluster(tmp_path: Path, isolation: Isolation) -> None:
    with sl.Cluster(tmp_path, brokers=3, isolation=isolation) as cluster:
        cluster.create_topic("t", replication_factor=3)
        with cluster.producer(acks="all") as producer:
            producer.send("t", "0").result()
    assert sorted(path.name for path in tmp_path.iterdir()) == ["broker-0", "broker-1", "broker-2"]
    with sl.Cluster(tmp_path, brokers=3, isolation=isolation) as cluster:
        cluster.wait_healthy()
        assert values(cluster, "t") == [0]


def test_invalid_cluster_and_fault_arguments_are_rejected(three: sl.Cluster) -> None:
    with pytest.raises(sl.KafkaError, match="must be from 1 to"):
        sl.Cluster(brokers=0)
    with pytest.raises(sl.KafkaError, match=r"node\.id is a per-broker setting"):
        sl.Cluster(brokers=3, node_id=7)
    with pytest.raises(ValueError, match=r"isolation is .container.: it must be 'thread' or 'process'"):
        sl.Cluster(brokers=3, isolation="container")  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="there is no broker 7"):
        three.network.partition({7}, {0})
    with pytest.raises(ValueError, match="in two groups"):
        three.network.partition({0}, {0, 1})
    with pytest.raises(RuntimeError, match="is already running"):
        three.brokers[0].start()
    three.brokers[0].kill()
    with pytest.raises(RuntimeError, match="is not running"):
        three.brokers[0].stop()
    three.create_topic("t", replication_factor=2)
    three.brokers[1].kill()
    three.brokers[2].kill()
    with pytest.raises(TimeoutError, match="not healthy"):
        three.wait_healthy(timeout=0.5)


def test_single_broker_survives_kill_and_restart(isolation: Isolation) -> None:
    with sl.Cluster(isolation=isolation) as cluster:
        cluster.create_topic("t")
        with cluster.producer() as producer:
            producer.send("t", "0").result()
            [broker] = cluster.brokers
            broker.kill()
            broker.start()
            producer.send("t", "1").result()
        assert values(cluster, "t") == [0, 1]


@pytest.mark.parametrize("limit", ["replica.fetch.max.bytes", "replica.fetch.response.max.bytes"])
def test_batches_exceeding_replica_fetch_limit_are_still_replicated(limit: str) -> None:
    with sl.Cluster(brokers=2, config={limit: 3_000, "replica.lag.time.max.ms": 600_000}) as cluster:
        cluster.create_topic("t", num_partitions=12, replication_factor=2)
        size = 4_000 if limit == "replica.fetch.max.bytes" else 2_000
        with cluster.producer(linger_ms=50, delivery_timeout_ms=60_000) as producer:
            sent = [producer.send("t", bytes(size), partition=partition) for partition in range(12)]
            assert [delivery.result(50).offset for delivery in sent] == [0] * 12
