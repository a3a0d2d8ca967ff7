"""Deleting a topic while a broker is down or paused, or during a snapshot or drain."""

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import strandline as sl
from support.brokers import strandline_binary
from support.disk_faults import verify
from support.waiting import until


def test_restarted_broker_removes_topic_deleted_while_it_was_down(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, brokers=3, config={"log.segment.delete.delay.ms": 0}) as cluster:
        cluster.create_topic("customers", 1, 3)
        with cluster.producer() as producer:
            producer.send("customers", "forget").result()
        cluster.brokers[2].stop()
        cluster.topic("customers").delete()
        cluster.brokers[2].start()
        until("the folders are gone", lambda: not list(tmp_path.glob("*/customers-*")))


@pytest.mark.parametrize("is_created_again", [False, True])
def test_snapshot_omits_topic_deleted_while_it_runs(tmp_path: Path, is_created_again: bool) -> None:
    with sl.Cluster() as cluster, cluster.producer() as producer, ThreadPoolExecutor() as pool:
        for topic in ("orders", "scratch"):
            producer.send(topic, "1").result()
        held = cluster.brokers[0].hold_requests("Fetch", times=1)
        command = [strandline_binary(), "snapshot", tmp_path / "backup", "-b", cluster.bootstrap_servers]
        job = pool.submit(subprocess.run, command, capture_output=True, text=True, check=True)
        held.wait()
        cluster.topic("scratch").delete()
        if is_created_again:
            cluster.create_topic("scratch")
        held.end()
        assert "scratch was deleted during the snapshot" in job.result().stdout + job.result().stderr
    backup = sl.open_log(tmp_path / "backup")
    counts = {name: backup.topic(name).scan().count() for name in backup.topics()}
    assert counts == ({"orders": 1, "scratch": 0} if is_created_again else {"orders": 1})


def test_drain_treats_recreated_topic_as_a_new_topic() -> None:
    with sl.Cluster(brokers=3) as cluster:
        cluster.create_topic("scratch", num_partitions=6, replication_factor=2)
        with cluster.producer() as producer:
            for number in range(600):
                producer.send("scratch", os.urandom(5_000), partition=number % 6)
        command = [strandline_binary(), "cluster", "drain", "2", "--throttle", "1000", "-b", cluster.bootstrap_servers]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as drain:
            assert drain.stderr is not None
            drain.stderr.readline()
            cluster.topic("scratch").delete()
            cluster.create_topic("scratch", num_partitions=6, replication_factor=1)
            stderr = drain.communicate()[1]
        assert drain.returncode == 0, stderr


def test_recreated_topic_has_no_offsets_while_their_removal_awaits_replication() -> None:
    with sl.Cluster(brokers=3) as cluster:
        cluster.create_topic("orders")
        with cluster.producer() as producer:
            producer.send("orders", "old", partition=0).result()
        with cluster.consumer("orders", group_id="billing", stop_at_end=True) as consumer:
            assert len(list(consumer)) == 1

        for broker in cluster.brokers:
            broker.record_requests()
        admin = cluster.admin()
        assert admin.committed_offsets("billing")["orders", 0].offset == 1

        # The coordinator received that request. It cannot replicate a write while a follower is paused.
        controller_id = admin.describe_cluster().controller
        for broker in cluster.brokers:
            is_coordinator = any(request.api == "OffsetFetch" for request in broker.requests())
            if not is_coordinator and broker.id != controller_id:
                broker.pause()
                break

        cluster.topic("orders").delete()
        cluster.create_topic("orders", replication_factor=1)
        assert admin.committed_offsets("billing") == {}


@pytest.mark.parametrize("is_recreated", [False, True])
def test_verify_accepts_a_deletion_that_a_crash_interrupted(tmp_path: Path, is_recreated: bool) -> None:
    data = tmp_path / "data"
    checkpoint = data / "replication-offset-checkpoint"
    with sl.Cluster(data) as cluster, cluster.producer() as producer:
        producer.send("deleted", "tea")
        producer.send("kept", "tea")
    before_deletion = checkpoint.read_bytes()

    with sl.Cluster(data) as cluster:
        cluster.topic("deleted").delete()
        if is_recreated:
            cluster.create_topic("deleted")
        cluster.brokers[0].kill()
    # The crash came before the checkpoint was replaced. On a full disk, the renamed directory is already removed.
    checkpoint.write_bytes(before_deletion)
    if not is_recreated:
        shutil.rmtree(next(data.glob("deleted-0.*-delete")))
    assert "is undamaged" in verify(data).stdout

    shutil.rmtree(data / "kept-0")
    assert "the directory of kept-0 is missing" in verify(data).stderr
