"""A fetch response buffered in a socket is unaffected by later log changes, and tiered fetches are verified."""

import os
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import strandline as sl
from strandline.errors import CorruptMessageError
from support import wire
from support.waiting import until

# Large enough for sendfile, and small enough for the broker to hand the whole response to the kernel.
SIZE = 70_000
TIERED = {"remote.storage.enable": True, "retention.ms": -1, "local.retention.ms": 60_000}


@contextmanager
def stalled_fetch(address: str, topic: str, expected: bytes, offset: int = 0) -> Iterator[None]:
    """Fetch one record, but read the response only after the block."""
    host, port = address.split(":")
    limits = struct.pack(">iiiib", -1, 30_000, 1, SIZE, 0)
    partitions = wire.array([struct.pack(">iqi", 0, offset, SIZE)])
    request = wire.request(1, 4, limits + wire.array([wire.string(topic) + partitions]))
    with socket.create_connection((host, int(port)), timeout=60) as connection, connection.makefile("rb") as stream:
        connection.sendall(wire.i32(len(request)) + request)
        connection.recv(1, socket.MSG_PEEK)
        yield
        is_unchanged = expected * SIZE in stream.read(int.from_bytes(stream.read(4), "big"))
    assert is_unchanged


def address_of(cluster: sl.Cluster, broker: sl.Broker) -> str:
    return cluster.bootstrap_servers.split(",")[broker.id]


def send(cluster: sl.Cluster, topic: str, letter: bytes, count: int = 1) -> None:
    with cluster.producer(compression_type="none", batch_size=1) as producer:
        for _ in range(count):
            producer.send(topic, letter * SIZE, key="key")


def run_background_jobs(cluster: sl.Cluster) -> None:
    for _ in range(4):
        cluster.clock.advance("6m")


def test_stalled_response_survives_cache_eviction(tmp_path: Path) -> None:
    config = {
        "object.store.url": "memory://store",
        "remote.log.storage.system.enable": True,
        "remote.log.index.file.cache.total.size.bytes": 8 << 20,
        "remote.fetch.max.wait.ms": 30_000,
    }
    with sl.Cluster(tmp_path, clock="manual", config=config) as cluster:
        for name in "abc":
            cluster.create_topic(name, config=TIERED)
            send(cluster, name, name.encode(), 125)
        run_background_jobs(cluster)

        with stalled_fetch(cluster.bootstrap_servers, "a", b"a"):
            [cached] = tmp_path.glob("**/object-store-cache.*")
            for name in "bc":
                with stalled_fetch(cluster.bootstrap_servers, name, name.encode()):
                    pass
        until("the chunk is evicted", lambda: not cached.exists())


def test_stalled_response_survives_compaction(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, clock="manual") as cluster:
        topic = cluster.create_topic("users", cleanup_policy="compact", segment_bytes="1MiB")
        send(cluster, "users", b"a")
        with stalled_fetch(cluster.bootstrap_servers, "users", b"a"):
            send(cluster, "users", b"b", 20)
            run_background_jobs(cluster)
            assert 0 not in topic.to_pyarrow()["offset"].to_pylist()


def test_stalled_response_survives_truncation(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, brokers=3) as cluster:
        config = {"min.insync.replicas": 1, "unclean.leader.election.enable": True}
        cluster.create_topic("orders", 1, replication_factor=2, config=config)
        send(cluster, "orders", b"-")
        leader = cluster.brokers[cluster.wait_leader("orders")]
        [follower] = [
            broker
            for broker in cluster.brokers
            if broker.id != leader.id and (tmp_path / f"broker-{broker.id}/orders-0").exists()
        ]
        follower.stop()
        send(cluster, "orders", b"a")

        with stalled_fetch(address_of(cluster, leader), "orders", b"a", offset=1):
            leader.kill()
            follower.start()
            until("the follower leads", lambda: cluster.wait_leader("orders") == follower.id)
            send(cluster, "orders", b"b")
            leader.start()
            [segment] = tmp_path.glob(f"broker-{leader.id}/orders-0/*.log")
            until("the record is replaced", lambda: b"b" * SIZE in segment.read_bytes())


def test_stalled_response_survives_replica_repair(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, brokers=3, log_scrub_interval_ms=1000) as cluster:
        cluster.create_topic("orders", 1, replication_factor=3)
        send(cluster, "orders", b"a")
        send(cluster, "orders", b"b")
        leader = cluster.brokers[cluster.wait_leader("orders")]
        [segment] = tmp_path.glob(f"broker-{leader.id}/orders-0/*.log")

        with stalled_fetch(address_of(cluster, leader), "orders", b"a"), segment.open("r+b", buffering=0) as file:
            file.seek(-100, os.SEEK_END)
            file.write(b"!")
            until("the damaged copy is deleted", lambda: os.fstat(file.fileno()).st_nlink == 0)


def test_the_broker_does_not_serve_a_damaged_remote_batch(tmp_path: Path) -> None:
    with sl.Cluster(clock="manual", remote_log_storage_system_enable=True, object_store_url=str(tmp_path)) as cluster:
        cluster.create_topic("ledger", config=TIERED)
        for letter in (b"a", b"b", b"c"):
            send(cluster, "ledger", letter)
        run_background_jobs(cluster)
        [segment] = tmp_path.glob("*/ledger-*/0/0*")
        segment.write_bytes(segment.read_bytes().replace(b"bbbb", b"bbbB", 1))

        with cluster.consumer("ledger", start="earliest", stop_at_end=True, check_crcs=False) as consumer:
            offsets: list[int] = []
            with pytest.raises(CorruptMessageError):
                offsets.extend(message.offset for message in consumer)
            consumer.seek(sl.TopicPartition("ledger", 0), 2)
            offsets.extend(message.offset for message in consumer)
        assert offsets == [0, 2]
