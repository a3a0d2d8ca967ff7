"""A node that rejoins with stale or corrupt files does not alter data, and a hung node does not delay new clients."""

import os
import socket
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

import strandline as sl
from support.waiting import until

SHORT = {"broker.session.timeout.ms": 3000, "broker.heartbeat.interval.ms": 500, "log.cleaner.backoff.ms": 50}


def processes(data_dir: Path) -> sl.Cluster:
    return sl.Cluster(data_dir, brokers=3, isolation="process", config=SHORT)


def create(cluster: sl.Cluster, replicas: list[int], config: dict[str, str] | None = None) -> None:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0})
    admin.create_topics([NewTopic("orders", 1, replica_assignment=[replicas], config=config or {})])["orders"].result(
        30
    )


def write(cluster: sl.Cluster, *values: bytes) -> None:
    with cluster.producer(acks="all") as producer:
        for value in values:
            producer.send("orders", value).result(30)


def read(cluster: sl.Cluster) -> list[bytes | None]:
    settings = {"auto_offset_reset": "earliest", "isolation_level": "read_committed"}
    with cluster.consumer("orders", stop_at_end=True, **settings) as consumer:
        return [message.value for message in consumer]


def logged(broker: sl.Broker, text: str) -> int:
    return sum(text in line for line in broker.log)


@pytest.mark.parametrize("is_killed", [False, True])
def test_partition_directory_without_topic_id_is_quarantined(tmp_path: Path, is_killed: bool) -> None:
    with processes(tmp_path) as cluster:
        first, _, offline_broker = cluster.brokers
        create(cluster, [0, 1, 2])
        cluster.wait_in_sync("orders")
        write(cluster, b"old")
        offline_broker.kill() if is_killed else offline_broker.stop()
        cluster.admin().delete_topic("orders")
        create(cluster, [0, 2, 1])
        write(cluster, b"new", b"newer")
        (tmp_path / "broker-2" / "orders-0" / "partition.metadata").write_bytes(b"")
        offline_broker.start()
        cluster.wait_in_sync("orders")
        first.stop()
        assert cluster.wait_leader("orders", not_in={0}) == 2
        assert read(cluster) == [b"new", b"newer"]


@pytest.mark.parametrize("victims", [[2], [0, 1, 2]])
def test_an_empty_partition_without_topic_id_is_not_quarantined(tmp_path: Path, victims: list[int]) -> None:
    """A power loss discards the topic id of every new partition that has no records yet."""
    with processes(tmp_path) as cluster, ThreadPoolExecutor(3) as pool:
        create(cluster, [0, 1, 2])
        until("every replica exists", lambda: len(list(tmp_path.glob("*/orders-0/partition.metadata"))) == 3)
        for node in victims:
            cluster.broker(node).kill()
            (tmp_path / f"broker-{node}" / "orders-0" / "partition.metadata").write_bytes(b"")
        list(pool.map(sl.Broker.start, map(cluster.broker, victims)))

        cluster.wait_in_sync("orders")
        write(cluster, b"first")
        assert read(cluster) == [b"first"]
        assert list(tmp_path.glob("*/*-stray")) == []


@pytest.mark.parametrize("replicas", [[0], [0, 1, 2]])
def test_records_stay_if_no_replica_has_a_topic_id(tmp_path: Path, replicas: list[int]) -> None:
    with processes(tmp_path) as cluster, ThreadPoolExecutor(3) as pool:
        create(cluster, replicas)
        cluster.wait_in_sync("orders")
        write(cluster, b"kept")
        list(pool.map(sl.Broker.stop, cluster.brokers))
        files = [tmp_path / f"broker-{node}" / "orders-0" / "partition.metadata" for node in replicas]
        for file in files:
            file.unlink()
        list(pool.map(sl.Broker.start, cluster.brokers))
        cluster.wait_in_sync("orders")
        assert read(cluster) == [b"kept"]
        until("each folder has the id again", lambda: all(file.exists() for file in files))


def test_markers_and_tombstones_stay_until_every_replica_has_them(tmp_path: Path) -> None:
    config = {"cleanup.policy": "compact", "delete.retention.ms": "0", "min.cleanable.dirty.ratio": "0"}
    with processes(tmp_path) as cluster:
        leader, _, offline_broker = cluster.brokers
        create(cluster, [0, 2, 1], {**config, "segment.ms": "1"})
        cluster.wait_in_sync("orders")
        with cluster.producer(transactional_id="writer") as writer, cluster.producer(acks="all") as plain:

            def compacts(count: int) -> bool:
                plain.send("orders", key="filler", value="filler").result(30)
                return logged(leader, "compacted a log") >= count

            plain.send("orders", key="deleted", value="deleted").result(30)
            with writer.transaction() as transaction:
                writer.send("orders", key="aborted", value="aborted").result(30)
                offline_broker.stop()
                transaction.abort()
            plain.send("orders", key="deleted", value=None).result(30)
            with writer.transaction():
                writer.send("orders", key="committed", value="committed")
            count = logged(leader, "compacted a log") + 6
            until("the cleaner has run several times", lambda: compacts(count))
            offline_broker.start()
            cluster.wait_in_sync("orders")
            leader.stop()
            assert cluster.wait_leader("orders", not_in={0}) == 2
            values = read(cluster)
            assert b"committed" in values
            assert b"aborted" not in values
            assert b"deleted" not in values or None in values
            leader.start()
            until("the tombstone is removed", lambda: compacts(0) and not {None, b"deleted"} & set(read(cluster)))


def test_voter_that_lost_committed_metadata_does_not_elect_stale_voter(tmp_path: Path) -> None:
    with processes(tmp_path) as cluster, ThreadPoolExecutor(2) as pool:
        good, short, stale = cluster.brokers
        cluster.wait_healthy()
        stale.stop()
        segment = tmp_path / "broker-1" / "__cluster_metadata-0" / f"{0:020}.log"
        size = segment.stat().st_size
        create(cluster, [0, 1])
        cluster.wait_in_sync("orders")
        write(cluster, b"kept")
        short.stop()
        good.stop()
        os.truncate(segment, size)
        elections = sum(logged(broker, "is the active controller") for broker in (short, stale))
        starts = [pool.submit(broker.start) for broker in (short, stale)]
        # If these two voters could elect a leader without the third, they would do so well within this timeout.
        assert not wait(starts, timeout=2).done
        assert sum(logged(broker, "is the active controller") for broker in (short, stale)) <= elections
        good.start()
        for start in starts:
            start.result(60)
        cluster.wait_healthy()
        assert read(cluster) == [b"kept"]
        assert logged(short, "the metadata log has lost committed changes") == 1
        assert logged(short, "but was committed up to") == 1
        assert len(list((tmp_path / "broker-1").glob("__cluster_metadata-0.*-stray"))) == 1
        assert not logged(good, "below its committed offset")


def test_unresponsive_bootstrap_server_does_not_block_producer() -> None:
    with sl.Cluster() as cluster, ExitStack() as stack:
        cluster.create_topic("orders")
        silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        servers = f"127.0.0.1:{silent.getsockname()[1]},{cluster.bootstrap_servers}"
        # Each producer tries a random bootstrap server first.
        producers = [stack.enter_context(sl.Producer(bootstrap_servers=servers)) for _ in range(10)]
        for delivery in [producer.send("orders", "1") for producer in producers]:
            delivery.result(20)
