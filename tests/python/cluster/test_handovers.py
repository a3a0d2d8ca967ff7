"""Third-party producers without idempotence store every record once, unless a leader fails."""

import asyncio
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import confluent_kafka
import pytest
from aiokafka import AIOKafkaConsumer
from confluent_kafka.admin import AdminClient

import strandline as sl
from support.hardware import FaultyHardware
from support.waiting import until

# With this latency between the brokers, a busy leader always has records that its followers lack.
REPLICATION_DELAY = 0.02


@contextmanager
def producing(cluster: sl.Cluster) -> Iterator[None]:
    """Write to `orders` with acks=1 and acks=all during the block. Then check that each record is stored once."""
    is_done = threading.Event()
    results: dict[str, list[confluent_kafka.KafkaError | None]] = {"1": [], "all": []}

    def produce(acks: str) -> None:
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": cluster.bootstrap_servers, "acks": acks, "log_level": 0}
        )
        number = 0
        while not is_done.wait(0.005):
            producer.produce("orders", f"{acks} {number}", on_delivery=lambda error, _: results[acks].append(error))
            producer.poll(0)
            number += 1
        producer.flush()

    threads = [threading.Thread(target=produce, args=[acks]) for acks in results]
    for thread in threads:
        thread.start()
    try:
        until("both producers write", lambda: all(results.values()))
        yield
    finally:
        is_done.set()
        for thread in threads:
            thread.join()

    assert [error for errors in results.values() for error in errors if error] == []
    sent = Counter(f"{acks} {number}".encode() for acks, errors in results.items() for number in range(len(errors)))

    def stored() -> Counter[bytes]:
        return Counter(cluster.topic("orders").scan(columns=["value"]).to_pyarrow()["value"].to_pylist())

    until("every acknowledged record is committed", lambda: not sent - stored())
    assert stored() - sent == Counter()


def create_orders(cluster: sl.Cluster) -> int:
    """Create the topic, slow down its replication, and return its leader."""
    cluster.create_topic("orders", replication_factor=3, min_insync_replicas=2)
    cluster.network.delay(REPLICATION_DELAY)
    return cluster.wait_leader("orders")


def test_a_graceful_restart_and_a_preferred_election_store_every_record_once() -> None:
    with sl.Cluster(brokers=3) as cluster:
        leader = create_orders(cluster)
        with producing(cluster):
            cluster.broker(leader).stop()
            cluster.broker(leader).start()
            cluster.wait_in_sync("orders")
            admin = AdminClient({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0})
            admin.elect_leaders(confluent_kafka.ElectionType.PREFERRED).result()
            until("leadership returns", lambda: cluster.wait_leader("orders") == leader)


def test_a_leader_with_a_full_disk_hands_over_every_record_once() -> None:
    with sl.Cluster(brokers=3) as cluster:
        leader = create_orders(cluster)
        with producing(cluster):
            cluster.disk(leader).fill()
            cluster.wait_leader("orders", not_in={leader})


def test_an_aiokafka_consumer_leaves_a_former_leader_that_stops_replicating() -> None:
    async def consume(cluster: sl.Cluster, producer: sl.Producer, leader: int) -> None:
        servers = cluster.bootstrap_servers
        async with AIOKafkaConsumer("orders", bootstrap_servers=servers, auto_offset_reset="earliest") as consumer:
            assert (await consumer.getone()).value == b"before"
            cluster.disk(leader).fill()
            cluster.wait_leader("orders", not_in={leader})
            producer.send("orders", "after").result()
            assert (await asyncio.wait_for(consumer.getone(), 60)).value == b"after"

    with sl.Cluster(brokers=3) as cluster, cluster.producer() as producer:
        leader = create_orders(cluster)
        producer.send("orders", "before").result()
        asyncio.run(consume(cluster, producer, leader))


@pytest.mark.skipif(sys.platform != "linux", reason="injects faults with LD_PRELOAD")
def test_a_leader_with_a_slow_disk_hands_over_every_record_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hardware = FaultyHardware(tmp_path)
    monkeypatch.setenv("LD_PRELOAD", str(hardware.library))

    with sl.Cluster(tmp_path / "data", brokers=3, isolation="process") as cluster:
        leader = create_orders(cluster)
        with producing(cluster), hardware.fault("slow", cluster.broker(leader).pid):
            # Its metadata log makes the broker wait for an fsync. If it is also the controller, it resigns, and the
            # client repeats a request that may have succeeded.
            cluster.create_topic("returns")
            cluster.wait_leader("orders", not_in={leader})


def test_an_outage_that_changes_no_leader_stores_every_record_once() -> None:
    with sl.Cluster(brokers=3, isolation="process") as cluster:
        leader = cluster.broker(create_orders(cluster))
        cluster.create_topic("probes", replication_factor=3, num_partitions=3)
        with producing(cluster), cluster.producer() as probe:
            cluster.network.partition({0}, {1}, {2})
            until("the leader is cut off", lambda: any("has had no contact" in line for line in leader.log))
            # The busy producers wait for their earlier writes, so only a new request meets the lapsed lease.
            for partition in range(3):
                probe.send("probes", "", partition=partition)
            until("the lease has lapsed", lambda: any("may have been replaced" in line for line in leader.log))
            cluster.network.heal()
