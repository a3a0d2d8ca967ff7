"""Tests of injected disk faults: when a broker shuts down or stays up, and that no acknowledged record is lost."""

import contextlib
import json
import subprocess
import sys
from typing import Literal

import pytest

import strandline as sl

type Isolation = Literal["thread", "process"]


def values(cluster: sl.Cluster, topic: str) -> list[int]:
    """Return all values in a single-partition topic."""
    consumer = cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True)
    return [int(message.value or b"") for message in consumer]


@pytest.mark.matrix
@pytest.mark.parametrize("whose", ["leader", "follower"])
def test_broker_shuts_down_on_disk_failure_without_data_loss(three: sl.Cluster, whose: str) -> None:
    three.create_topic("t", replication_factor=3, min_insync_replicas=2)
    leader = three.wait_leader("t")
    victim = three.brokers[leader if whose == "leader" else (leader + 1) % 3]
    with three.producer(acks="all") as producer:
        for number in range(20):
            producer.send("t", str(number)).result()
        three.disk(victim.id).fail()
        for number in range(20, 40):
            producer.send("t", str(number)).result()
        victim.wait_down()
        assert victim.state == "died"
        assert "its disk failed, and other brokers can take over" in (victim.reason or "")
        assert "Input/output error" in (victim.reason or "")
        assert victim.exit_code == (None if victim.log == [] else 1)
        assert three.wait_leader("t", not_in={victim.id}) != victim.id
        # The disk is still broken.
        with pytest.raises((OSError, sl.KafkaError)):
            victim.start()
        three.disk(victim.id).heal()
        victim.start()
        three.wait_healthy()
        producer.send("t", "40").result()
    assert values(three, "t") == list(range(41))
    # The restarted broker has caught up.
    [partition] = three.topic("t").describe().partitions
    assert partition.log_ends == dict.fromkeys(partition.replicas, 41)


@pytest.mark.matrix
@pytest.mark.parametrize("whose", ["leader", "follower"])
def test_broker_with_full_disk_stays_up_while_others_accept_writes(three: sl.Cluster, whose: str) -> None:
    three.create_topic("t", replication_factor=3, min_insync_replicas=2)
    leader = three.wait_leader("t")
    victim = three.brokers[leader if whose == "leader" else (leader + 1) % 3]
    with three.producer(acks="all") as producer:
        three.disk(victim.id).fill()
        for number in range(20):
            producer.send("t", str(number)).result()
        assert three.wait_leader("t", not_in={victim.id}) != victim.id
        assert victim.state == "running"
        three.disk(victim.id).heal()
        three.wait_healthy()
        producer.send("t", "20").result()
    assert values(three, "t") == list(range(21))


def test_a_partial_write_is_truncated_and_the_log_stays_usable(three: sl.Cluster) -> None:
    """Fail one write to the leader's log halfway, leaving a partial batch that must not be read as records."""
    three.create_topic("t", replication_factor=3, min_insync_replicas=2)
    victim = three.brokers[three.wait_leader("t")]
    with three.producer(acks="all") as producer:
        producer.send("t", "0").result()
        three.disk(victim.id).fail(files="t-0/*.log", times=1)
        producer.send("t", "1").result()
        victim.wait_down()
        # The fault fires only once, so the restart succeeds.
        victim.start()
        three.wait_healthy()
        producer.send("t", "2").result()
        for broker in three.brokers:
            if broker.id != victim.id:
                broker.stop()
                broker.start()
                three.wait_healthy()
    assert values(three, "t") == [0, 1, 2]


def test_cluster_survives_disk_failure_on_active_controller(three: sl.Cluster) -> None:
    command = [sys.executable, "-m", "strandline", "cluster", "status", "--json", "-b", three.bootstrap_servers]
    controller = json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout)["controller"]
    three.disk(controller).fail(files="__cluster_metadata-0/*")
    # The request either fails or is handled by the next controller.
    with contextlib.suppress(sl.errors.KafkaStorageError):
        three.create_topic("t", replication_factor=2)
    three.brokers[controller].wait_down()
    three.wait_healthy()
    three.create_topic("u", replication_factor=2)


@pytest.mark.matrix
@pytest.mark.parametrize("whose", ["leader", "follower"])
def test_broker_shuts_down_on_read_failure_without_data_loss(three: sl.Cluster, whose: str) -> None:
    three.create_topic("t", replication_factor=3, min_insync_replicas=2)
    leader = three.wait_leader("t")
    victim = three.brokers[leader if whose == "leader" else (leader + 1) % 3]
    with three.producer(acks="all") as producer:
        for number in range(20):
            producer.send("t", str(number)).result()
        # Consumers read from the leader, so a read fault alone may not affect a follower. Fail its writes too.
        three.disk(victim.id).fail(reads=True, writes=whose == "follower")
        assert values(three, "t") == list(range(20))
        if whose == "follower":
            producer.send("t", "20").result()
        victim.wait_down()
        assert victim.state == "died"
        assert "Input/output error" in (victim.reason or "")
        with pytest.raises((OSError, sl.KafkaError)):
            victim.start()
        three.disk(victim.id).heal()
        victim.start()
        three.wait_healthy()
        producer.send("t", "21").result()
    assert values(three, "t") == [*range(20), *([20] if whose == "follower" else []), 21]


def test_a_failed_read_of_a_single_broker_is_retried(isolation: Isolation) -> None:
    with sl.Cluster(isolation=isolation) as cluster:
        [broker] = cluster.brokers
        cluster.create_topic("t")
        with cluster.producer() as producer:
            producer.send("t", "0").result()
            cluster.disk(broker.id).fail(files="t-0/*.log", times=3, reads=True, writes=False)
            assert values(cluster, "t") == [0]
            producer.send("t", "1").result()
        assert broker.state == "running"
        assert values(cluster, "t") == [0, 1]


def test_single_broker_with_failed_disk_rejects_writes_and_stays_up(isolation: Isolation) -> None:
    with sl.Cluster(isolation=isolation) as cluster:
        [broker] = cluster.brokers
        disk = cluster.disk(broker.id)
        cluster.create_topic("t")
        with cluster.producer(retries=0, enable_idempotence=False) as producer:
            producer.send("t", "0").result()
            for inject_fault in (disk.fill, disk.fail):
                inject_fault()
                with pytest.raises(sl.errors.KafkaStorageError):
                    producer.send("t", "lost").result()
                assert broker.state == "running"
                assert values(cluster, "t") == [0]
                disk.heal()
            producer.send("t", "1").result()
        broker.kill()
        broker.start()
        assert values(cluster, "t") == [0, 1]


def test_disk_fault_api_rejects_invalid_arguments() -> None:
    with sl.Cluster() as cluster:
        [broker] = cluster.brokers
        disk = cluster.disk(broker.id)
        with pytest.raises(sl.KafkaError, match="there is no broker 7: the brokers are"):
            cluster.disk(7)
        with pytest.raises(ValueError, match="times is 0"):
            disk.fail(times=0)
        with pytest.raises(ValueError, match="are both False"):
            disk.fail(writes=False)
        broker.stop()
        with pytest.raises(RuntimeError, match="is not running"):
            disk.fail(times=1)
        assert repr(disk) == f"<Disk of broker {broker.id}>"
        disk.fail()
        with pytest.raises(sl.errors.KafkaStorageError, match="Input/output error"):
            broker.start()
        disk.heal()
        broker.start()
        with pytest.raises(TimeoutError, match=f"broker {broker.id} is still running"):
            broker.wait_down(timeout=0.01)


FEW_FILES = """
import resource, strandline as sl
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
with sl.Cluster() as first, sl.Cluster(brokers=3) as second:
    for cluster in (first, second):
        cluster.create_topic("t", num_partitions=300, replication_factor=1)
        with cluster.producer(retries=0, enable_idempotence=False) as producer:
            for delivery in [producer.send("t", "x", partition=index) for index in range(300)]:
                delivery.result()
        assert cluster.topic("t").scan().count() == 300
"""


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no limit of open files")
def test_brokers_in_one_process_share_the_open_file_limit() -> None:
    done = subprocess.run([sys.executable, "-c", FEW_FILES], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    assert "Too many open files" not in done.stderr
