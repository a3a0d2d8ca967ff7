"""Clusters keep their records and stay available through restarts, lost or slow disks, and one-way link failures."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from pathlib import Path

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaAdminClient, TopicPartition

import strandline as sl
from support import wire
from support.waiting import until

SHORT = {"broker.session.timeout.ms": 3000, "broker.heartbeat.interval.ms": 500}
NOT_ENOUGH_REPLICAS = 19
KAFKA_STORAGE_ERROR = 56
SLOW_SYNCS = """
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>
static int slowly(long call, int file) {
    if (access(SWITCH, F_OK) == 0) usleep(200000);
    char own[4096];
    snprintf(own, sizeof own, SWITCH "-%d", getpid());
    while (access(SWITCH "/.", F_OK) == 0 || access(own, F_OK) == 0) usleep(10000);
    return syscall(call, file);
}
int fsync(int file) { return slowly(SYS_fsync, file); }
int fdatasync(int file) { return slowly(SYS_fdatasync, file); }
"""


@contextmanager
def processes(data_dir: Path, **config: object) -> Iterator[sl.Cluster]:
    """Run three broker processes with the replicated topic `orders`."""
    with sl.Cluster(data_dir, brokers=3, isolation="process", config={**SHORT, **config}) as cluster:
        cluster.create_topic("orders", replication_factor=3, min_insync_replicas=2)
        cluster.wait_healthy()
        yield cluster


def concurrently(action: Callable[[sl.Broker], None], brokers: Iterable[sl.Broker]) -> None:
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(action, brokers))


def numbers(cluster: sl.Cluster, topic: str = "orders") -> list[int]:
    return [int(message.value) for message in cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True)]


def active_controller(cluster: sl.Cluster) -> int:
    lines = "\n".join(line for broker in cluster.brokers for line in broker.log)
    elected = re.findall(r"this node is the active controller node=(\d+) epoch=(\d+)", lines)
    return int(max(elected, key=lambda election: int(election[1]))[0])


def test_batches_in_flight_are_written_once_after_a_clean_restart(tmp_path: Path) -> None:
    results: list[object] = []
    with processes(tmp_path, **{"broker.session.timeout.ms": 9000}) as cluster:
        leader = cluster.wait_leader("orders")
        follower = cluster.brokers[(leader + 1) % 3]
        settings = {"enable.idempotence": True, "linger.ms": 0, "reconnect.backoff.max.ms": 300, "log_level": 0}
        producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap_servers, **settings})
        producer.produce("orders", b"0")
        producer.flush(30)
        follower.pause()
        segment = tmp_path / f"broker-{leader}" / "orders-0" / f"{0:020}.log"
        size = segment.stat().st_size
        for number in (1, 2, 3):
            producer.produce("orders", b"%d" % number, on_delivery=lambda error, _: results.append(error))
            until("the leader has the batch", lambda count=number + 1: segment.stat().st_size >= count * size)
        concurrently(sl.Broker.stop, [broker for broker in cluster.brokers if broker.id != follower.id])
        follower.kill()
        concurrently(sl.Broker.start, cluster.brokers)
        producer.flush(60)
        assert results == [None] * 3
        assert numbers(cluster) == [0, 1, 2, 3]


def test_batches_cannot_overtake_a_rejected_batch() -> None:
    with sl.Cluster(brokers=3) as cluster:
        cluster.create_topic("orders", replication_factor=3, min_insync_replicas=3)
        cluster.wait_healthy()
        leader = cluster.wait_leader("orders")
        follower = cluster.brokers[(leader + 1) % 3]
        with wire.Connection(cluster.bootstrap_servers.split(",")[leader]) as connection:

            def send(sequence: int) -> int:
                records = [wire.record(0, None, b"%d" % sequence)]
                batch = wire.batch(records, producer_id=7, producer_epoch=0, sequence=sequence)
                connection.send(wire.request(wire.PRODUCE, 7, wire.produce("orders", batch)))
                return wire.produced(connection.read(30))[0][1]

            follower.stop()
            assert send(0) == NOT_ENOUGH_REPLICAS
            follower.start()
            cluster.wait_healthy()
            assert [send(sequence) for sequence in (1, 2, 0, 1, 2)] == [NOT_ENOUGH_REPLICAS] * 2 + [0] * 3
        assert numbers(cluster) == [0, 1, 2]


def test_losing_one_replicas_disk_or_log_does_not_truncate_the_others(tmp_path: Path) -> None:
    def lose_the_disk(data_dir: Path) -> None:
        shutil.rmtree(data_dir)

    def lose_the_log(data_dir: Path) -> None:
        shutil.rmtree(data_dir / "orders-0")

    def lose_the_tail(data_dir: Path) -> None:
        (data_dir / "orders-0" / f"{0:020}.log").write_bytes(b"")

    def lose_the_files(data_dir: Path) -> None:
        for file in (data_dir / "orders-0").iterdir():
            file.unlink()

    kill, stop = sl.Broker.kill, sl.Broker.stop
    rounds = [(kill, lose_the_tail), (stop, lose_the_log), (stop, lose_the_files), (kill, lose_the_disk)]
    with processes(tmp_path) as cluster:
        for count, (end, lose) in enumerate(rounds, 1):
            with cluster.producer(acks="all") as producer:
                producer.send("orders", str(count))
            # Restart the victim last, so that it would be elected leader if its data loss went undetected.
            victim = cluster.brokers[cluster.wait_leader("orders")]
            concurrently(end, cluster.brokers)
            lose(tmp_path / f"broker-{victim.id}")
            concurrently(sl.Broker.start, [broker for broker in cluster.brokers if broker.id != victim.id])
            victim.start()
            cluster.wait_healthy()
            assert numbers(cluster) == list(range(1, count + 1)), lose.__name__
            assert not [line for broker in cluster.brokers for line in broker.log if "below the high" in line]


def test_replicas_catch_up_if_the_log_starts_inside_a_batch() -> None:
    with sl.Cluster(brokers=3) as cluster:
        cluster.create_topic("orders", replication_factor=2)
        [partition] = cluster.admin().describe_topics(["orders"])[0].partitions
        [follower] = [cluster.brokers[node] for node in partition.replicas if node != partition.leader]
        [spare] = {0, 1, 2} - set(partition.replicas)
        follower.stop()
        with cluster.producer(linger_ms=60_000) as producer:
            for number in range(100):
                producer.send("orders", str(number))
        cluster.admin().delete_records({("orders", 0): 50})
        follower.start()
        cluster.wait_in_sync("orders")
        admin = KafkaAdminClient(bootstrap_servers=cluster.bootstrap_servers)
        admin.alter_partition_reassignments({TopicPartition("orders", 0): [spare]})
        admin.close()
        cluster.wait_leader("orders", not_in=set(partition.replicas))
        assert numbers(cluster) == list(range(50, 100))


def test_last_broker_stops_cleanly_when_queue_state_cannot_be_stored(tmp_path: Path) -> None:
    with processes(tmp_path) as cluster:
        with cluster.producer() as producer:
            producer.send("orders", "1")
        queue = cluster.queue("orders", group_id="workers")
        assert queue.next(30) is not None
        last = cluster.brokers[cluster.wait_leader("orders")]
        # Stopping the last broker releases the job, but storing that change requires two replicas.
        for broker in [*(broker for broker in cluster.brokers if broker.id != last.id), last]:
            broker.stop()
        assert last.exit_code == 0
        assert sum("could not store the state" in line for line in last.log) < 10
        assert not [line for line in last.log if "giving up waiting" in line]
        queue.close()


def test_cluster_stays_available_when_controller_receives_no_traffic(tmp_path: Path) -> None:
    with processes(tmp_path) as cluster:
        deaf = active_controller(cluster)
        for other in {0, 1, 2} - {deaf}:
            cluster.network.block(other, deaf)
        with cluster.producer(acks="all", request_timeout_ms=2000, metadata_max_age_ms=1000) as producer:
            assert producer.send("orders", "1").result(40).offset == 0
            assert active_controller(cluster) != deaf
            cluster.network.heal()


@pytest.fixture
def switch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a path that controls fsync faults in broker processes.

    If the path is a file, each sync takes 200 ms. If it is a directory, syncs hang. Creating the path with a `-PID`
    suffix makes only that process's syncs hang.
    """
    if sys.platform != "linux":
        pytest.skip("injects faults with LD_PRELOAD")

    # Rust links with `cc`, so it is available on every machine that builds the wheel.
    switch, library = tmp_path / "slow", tmp_path / "slow.so"
    command = ["cc", "-shared", "-fPIC", f'-DSWITCH="{switch}"', "-x", "c", "-", "-o", str(library)]
    subprocess.run(command, input=SLOW_SYNCS, text=True, check=True)
    monkeypatch.setenv("LD_PRELOAD", str(library))
    return switch


def test_broker_stays_responsive_when_blocked_syncs_outnumber_threads(tmp_path: Path, switch: Path) -> None:
    count = 2 * (os.cpu_count() or 1)
    with sl.Cluster(tmp_path / "data", isolation="process") as cluster, ExitStack() as stack:
        cluster.create_topic("synced", num_partitions=count, flush_messages=1)
        producers = [stack.enter_context(cluster.producer(linger_ms=0)) for _ in range(count)]
        for index, producer in enumerate([*producers, stack.enter_context(cluster.producer())]):
            producer.send("synced", "first", partition=index % count).result()
        logs = [tmp_path / "data" / f"synced-{index}" / f"{0:020}.log" for index in range(count)]
        switch.mkdir()
        try:
            for index, producer in enumerate(producers):
                producer.send("synced", "waiting", partition=index)
            until("each append waits for its sync", lambda: all(b"waiting" in log.read_bytes() for log in logs))
            assert (
                "synced" in AdminClient({"bootstrap.servers": cluster.bootstrap_servers}).list_topics(timeout=20).topics
            )
        finally:
            switch.rmdir()


def test_controller_fails_over_despite_slow_fsync(tmp_path: Path, switch: Path) -> None:
    with processes(tmp_path / "data") as cluster:
        cluster.create_topic("three", num_partitions=3, replication_factor=3)
        cluster.wait_healthy()
        victim = active_controller(cluster)
        switch.touch()
        cluster.brokers[victim].kill()
        assert victim not in [cluster.wait_leader("three", index, not_in={victim}, timeout=20) for index in range(3)]
        switch.unlink()


@pytest.mark.parametrize(("is_active", "changes_metadata"), [(False, False), (True, True)])
def test_broker_with_hung_disk_is_fenced_until_disk_recovers(
    tmp_path: Path, switch: Path, is_active: bool, changes_metadata: bool
) -> None:
    with processes(tmp_path / "data") as cluster:
        cluster.wait_healthy()
        victim = cluster.brokers[(active_controller(cluster) + (not is_active)) % 3]
        addresses, request = cluster.bootstrap_servers.split(","), wire.request(wire.METADATA, 1, wire.array([]))
        own = addresses.pop(victim.id)
        admin = AdminClient({"bootstrap.servers": ",".join(addresses), "log_level": 0})
        hangs = Path(f"{switch}-{victim.pid}")
        hangs.touch()
        try:
            created = admin.create_topics([NewTopic("three", 3, 3)]) if changes_metadata else {}
            until("the others lead", lambda: wire.Reader(wire.ask(addresses[0], request)[4:]).i32() == 2)
            until("it refuses to tell its outdated leaders", lambda: isinstance(wire.ask(own, request), str))
            assert any("this broker is fenced until it does" in line for line in victim.log)
        finally:
            hangs.unlink()
        wait(created.values(), 60)
        cluster.wait_healthy()


def send_batch(cluster: sl.Cluster, node: int, sequence: int) -> tuple[int, int]:
    """Send a batch as an idempotent producer, and return the error code and offset."""
    batch = wire.batch([wire.record(0, None, b"%d" % sequence)], producer_id=7, producer_epoch=0, sequence=sequence)
    request = wire.request(wire.PRODUCE, 7, wire.produce("orders", batch))
    address = cluster.bootstrap_servers.split(",")[[broker.id for broker in cluster.brokers].index(node)]
    [[_, error, offset, *_]] = wire.produced(wire.ask(address, request, seconds=30))
    return error, offset


def write(cluster: sl.Cluster, sequence: int) -> int:
    """Send a batch until the leader accepts it, and return its offset."""
    results = []
    until(
        "the leader accepts the batch",
        lambda: results.append(send_batch(cluster, cluster.wait_leader("orders"), sequence)) or results[-1][0] == 0,
    )
    return results[-1][1]


def test_a_batch_that_overtakes_retries_after_a_failover_gets_a_retriable_error() -> None:
    with sl.Cluster(brokers=3) as cluster:
        cluster.create_topic("orders", replication_factor=3)
        cluster.wait_healthy()
        # The old leader stores batches 0 and 1, and never receives batch 2.
        assert [write(cluster, sequence) for sequence in (0, 1)] == [0, 1]
        cluster.brokers[cluster.wait_leader("orders")].stop()
        assert write(cluster, 0) == 0

        # OUT_OF_ORDER_SEQUENCE_NUMBER would make librdkafka resend batch 1 under a new epoch, as a duplicate.
        assert send_batch(cluster, cluster.wait_leader("orders"), 3) == (NOT_ENOUGH_REPLICAS, -1)

        assert [write(cluster, sequence) for sequence in (1, 2, 3)] == [1, 2, 3]
        assert numbers(cluster) == [0, 1, 2, 3]


@pytest.mark.parametrize(
    ("elapsed", "errors"), [("119s", [NOT_ENOUGH_REPLICAS, NOT_ENOUGH_REPLICAS, 0]), ("120s", [0])]
)
def test_unknown_producer_gets_retriable_error_only_soon_after_election(
    tmp_path: Path, elapsed: str, errors: list[int]
) -> None:
    with sl.Cluster(tmp_path, clock="manual") as cluster:
        cluster.create_topic("orders")
        [broker] = cluster.brokers
        broker.kill()
        broker.start()
        # The broker does not open the log until the first batch arrives, which is after the clock has advanced.
        cluster.clock.advance(elapsed)
        assert [send_batch(cluster, broker.id, 5)[0] for _ in errors] == errors


def logged(broker: sl.Broker, text: str) -> int:
    return sum(text in line for line in broker.log)


def others(cluster: sl.Cluster, node: int) -> list[sl.Broker]:
    return [broker for broker in cluster.brokers if broker.id != node]


def test_metadata_never_lists_zero_brokers_during_shutdown(tmp_path: Path) -> None:
    def counts(connection: wire.Connection) -> set[int]:
        found = set()
        while True:
            try:
                connection.send(wire.request(wire.METADATA, 1, wire.array([])))
            except ConnectionError:
                return found
            reply = connection.read(30)
            if isinstance(reply, str):
                return found
            found.add(wire.Reader(reply[4:]).i32())

    with processes(tmp_path) as cluster, ExitStack() as stack, ThreadPoolExecutor(3) as pool:
        # The delay keeps the brokers running for a while after they are fenced.
        cluster.network.delay(0.02)
        connections = [
            stack.enter_context(wire.Connection(address)) for address in cluster.bootstrap_servers.split(",")
        ]
        seen = pool.map(counts, connections)
        concurrently(sl.Broker.stop, cluster.brokers)
        assert 0 not in set().union(*seen)


@pytest.mark.parametrize("is_torn", [False, True])
def test_replica_truncated_after_clean_stop_does_not_become_leader(tmp_path: Path, is_torn: bool) -> None:
    with processes(tmp_path) as cluster:
        assert [write(cluster, sequence) for sequence in (0, 1)] == [0, 1]
        victim = cluster.brokers[cluster.wait_leader("orders")]
        first, second = others(cluster, victim.id)
        # The victim stops last, so it is the last leader. It then restarts before the other eligible replica.
        for broker in (first, second, victim):
            broker.stop()
        segment = tmp_path / f"broker-{victim.id}" / "orders-0" / f"{0:020}.log"
        size = segment.stat().st_size
        os.truncate(segment, size - 10 if is_torn else size // 2)
        concurrently(sl.Broker.start, [victim, first])
        second.start()
        cluster.wait_healthy()
        assert numbers(cluster) == [0, 1]
        until("the log is fetched again", lambda: logged(victim, "repaired a damaged log"))
        assert segment.stat().st_size == size
        assert logged(victim, "has lost records") == 1


def test_the_only_replica_keeps_a_torn_log_and_reports_it_once(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, isolation="process") as cluster:
        cluster.create_topic("orders")
        write(cluster, 0)
        [broker] = cluster.brokers
        broker.stop()
        segment = tmp_path / "orders-0" / f"{0:020}.log"
        size = segment.stat().st_size - 10
        os.truncate(segment, size)
        broker.start()
        assert write(cluster, 1) == 1
        for _ in range(5):
            with pytest.raises(sl.errors.CorruptMessageError, match="the last 10 bytes of the file are missing"):
                numbers(cluster)
        until("the damage is logged", lambda: logged(broker, "found a damaged log"))
        broker.stop()
        assert (logged(broker, "found a damaged log"), segment.stat().st_size) == (1, size)


@pytest.mark.parametrize("is_killed", [False, True])
def test_former_leader_deduplicates_retry_of_deleted_batch(tmp_path: Path, is_killed: bool) -> None:
    with processes(tmp_path) as cluster:
        assert write(cluster, 0) == 0
        leader = cluster.brokers[cluster.wait_leader("orders")]
        if not is_killed:
            leader.stop()
            cluster.wait_leader("orders", not_in={leader.id})
        cluster.admin().delete_records({("orders", 0): 1})
        if is_killed:
            saved = tmp_path / f"broker-{leader.id}" / "log-start-offset-checkpoint"
            until("the log start offset is saved", lambda: saved.exists() and "orders 0 1" in saved.read_text())
            leader.kill()
            cluster.wait_leader("orders", not_in={leader.id})
        leader.start()
        assert write(cluster, 1) == 1
        cluster.wait_healthy()
        # The former leader is first in the replica list, so it is elected next.
        cluster.brokers[cluster.wait_leader("orders")].stop()
        until("it leads again", lambda: cluster.wait_leader("orders") == leader.id)
        assert write(cluster, 0) == 0


def test_voter_that_lost_metadata_log_rejoins_with_new_directory_id(tmp_path: Path) -> None:
    with processes(tmp_path) as cluster:
        write(cluster, 0)
        cluster.brokers[1].stop()
        identity = tmp_path / "broker-1" / "meta.properties"
        before = identity.read_text()
        shutil.rmtree(tmp_path / "broker-1" / "__cluster_metadata-0")
        cluster.brokers[1].start()
        cluster.wait_healthy()
        assert identity.read_text() != before
        assert logged(cluster.brokers[1], "the metadata log is missing") == 1
        assert numbers(cluster) == [0]


@pytest.mark.parametrize("is_missing", [False, True])
def test_single_node_with_bad_metadata_log_fails_with_working_advice(tmp_path: Path, is_missing: bool) -> None:
    with sl.Cluster(data_dir=tmp_path) as cluster, cluster.producer() as producer:
        cluster.create_topic("orders")
        producer.send("orders", b"kept").result(30)
    segment = tmp_path / "__cluster_metadata-0" / f"{0:020}.log"
    if is_missing:
        shutil.rmtree(segment.parent)
    else:
        segment.write_bytes(segment.read_bytes().replace(b"orders", b"orderz"))

    for _ in range(2):
        with pytest.raises(sl.KafkaError, match=r"__cluster_metadata-0.* is (missing|damaged).*open_log") as raised:
            sl.Cluster(data_dir=tmp_path)
    assert sl.open_log(tmp_path).topic("orders").scan().to_pyarrow()["value"].to_pylist() == [b"kept"]

    for name in (
        ["meta.properties"] if is_missing else ["__cluster_metadata-0/committed-offset", ".kafka_cleanshutdown"]
    ):
        assert Path(name).name in str(raised.value)
        (tmp_path / name).unlink()
    sl.Cluster(data_dir=tmp_path).close()


def test_the_loss_of_committed_metadata_is_logged(tmp_path: Path) -> None:
    with processes(tmp_path) as cluster:
        witness, restored, stale = cluster.brokers
        stale.stop()
        cluster.create_topic("kept", replication_factor=1)
        segment = tmp_path / "broker-1" / "__cluster_metadata-0" / f"{0:020}.log"
        size = segment.stat().st_size
        cluster.create_topic("lost", replication_factor=1)
        witness.stop()
        restored.kill()
        # Simulate restoring an earlier copy of the data directory from the same run, which the node cannot detect.
        segment.with_name("committed-offset").unlink()
        os.truncate(segment, size)
        concurrently(sl.Broker.start, [restored, stale])
        witness.start()
        until("the loss is logged", lambda: logged(witness, "below its committed offset"))
