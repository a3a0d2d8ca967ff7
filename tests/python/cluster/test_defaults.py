"""By default, a cluster keeps its records and offsets, and replicates its topics."""

import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

import strandline as sl
from strandline.errors import KafkaError
from support.backups import run
from support.brokers import strandline_binary
from support.released import unpack
from support.waiting import until

MIB = 1 << 20


def min_in_sync(cluster: sl.Cluster, topic: str) -> str | None:
    return cluster.topic(topic).configs()["min.insync.replicas"].value


def replica_count(cluster: sl.Cluster, topic: str) -> int:
    return len(cluster.admin().describe_topics([topic])[0].partitions[0].replicas)


def finding(cluster: sl.Cluster, code: str) -> str | None:
    return next((found.text for found in cluster.doctor().findings if found.code == code), None)


def run_advice(cluster: sl.Cluster, text: str) -> None:
    commands = re.findall(r"`strandline (.*?)`", text)
    assert commands, text
    for command in commands:
        run(*shlex.split(command), "-b", cluster.bootstrap_servers)


@pytest.mark.filterwarnings("error")
def test_records_and_offsets_never_expire_even_after_a_restore(tmp_path: Path) -> None:
    with sl.Cluster() as origin, origin.producer() as producer:
        producer.send("orders", "backfilled", timestamp=1_000).result()
        origin.admin().alter_offsets("billing", {("orders", 0): 1})
        origin.snapshot(tmp_path / "backup")

    with sl.Cluster(from_snapshot=tmp_path / "backup", clock="manual") as cluster:
        for step in ("3650d", "1h"):
            assert cluster.admin().committed_offsets("billing")["orders", 0].offset == 1
            cluster.clock.advance(step)
        assert cluster.topic("orders").record_count == 1
        assert cluster.admin().committed_offsets("billing")["orders", 0].offset == 1


def test_only_topics_that_took_the_default_gain_replicas() -> None:
    with sl.Cluster(brokers=2) as cluster, cluster.producer() as producer:
        cluster.create_topic("chosen", replication_factor=2)
        producer.send("default", "before").result()
        assert replica_count(cluster, "default") == 2
        assert min_in_sync(cluster, "default") == "1"
        assert cluster.admin().describe_configs(broker=1)["default.replication.factor"].value == "2"

        cluster.add_broker()
        until("the third replica is in sync", lambda: min_in_sync(cluster, "default") == "2")
        assert replica_count(cluster, "default") == 3
        assert replica_count(cluster, "chosen") == 2

        text = finding(cluster, "few-replicas")
        assert text is not None
        assert "1 topic (chosen)" in text
        run_advice(cluster, text)
        until("the doctor is satisfied", lambda: finding(cluster, "few-replicas") is None)


@pytest.mark.parametrize("taken_by", ["cluster", "client"])
@pytest.mark.parametrize(("origin_brokers", "restored_brokers"), [(1, 3), (3, 2)])
def test_a_restored_topic_gains_the_replicas_that_it_lacked_brokers_for(
    tmp_path: Path, taken_by: str, origin_brokers: int, restored_brokers: int
) -> None:
    with sl.Cluster(brokers=origin_brokers) as origin:
        origin.create_topic("orders")
        if taken_by == "cluster":
            origin.snapshot(tmp_path / "backup")
        else:
            run("snapshot", str(tmp_path / "backup"), "-b", origin.bootstrap_servers)

    with sl.Cluster(brokers=restored_brokers, from_snapshot=tmp_path / "backup") as cluster:
        for _ in range(restored_brokers, 3):
            cluster.add_broker()
        until("the topic has three replicas", lambda: replica_count(cluster, "orders") == 3)


def test_the_schemas_gain_replicas_although_the_controller_runs_no_registry(tmp_path: Path) -> None:
    with sl.Cluster(schema_registry=True) as origin, origin.producer() as producer:
        producer.send("orders", "tea", value_format="avro", schema='"string"').result()
        origin.snapshot(tmp_path / "backup")
    with sl.Cluster(brokers=3, from_snapshot=tmp_path / "backup") as cluster:
        until("the schemas have three replicas", lambda: replica_count(cluster, "_schemas") == 3)


def test_each_restored_data_directory_is_private(tmp_path: Path) -> None:
    with sl.Cluster() as origin:
        origin.snapshot(tmp_path / "backup")
    run("restore", str(tmp_path / "backup"), str(tmp_path / "restored"), "--node-ids", "1,2,3")
    assert [path.stat().st_mode & 0o077 for path in (tmp_path / "restored").glob("broker-*")] == [0, 0, 0]


def test_one_replica_of_three_cannot_acknowledge_a_record() -> None:
    # Five nodes, so that the controllers keep their majority.
    with sl.Cluster(brokers=5) as cluster:
        cluster.create_topic("orders")
        [partition] = cluster.admin().describe_topics(["orders"])[0].partitions
        assert len(partition.replicas) == 3
        for follower in set(partition.replicas) - {partition.leader}:
            cluster.broker(follower).stop()

        with (
            cluster.producer(enable_idempotence=False, retries=0) as producer,
            pytest.raises(KafkaError, match="NOT_ENOUGH_REPLICAS"),
        ):
            producer.send("orders", "paid").result()


def test_a_changed_property_applies_unless_a_user_set_a_dynamic_value(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, min_insync_replicas=3) as cluster:
        cluster.create_topic("orders")
    with sl.Cluster(tmp_path, min_insync_replicas=2) as cluster:
        assert min_in_sync(cluster, "orders") == "2"
        cluster.admin().alter_configs(all_brokers=True, set={"min.insync.replicas": 1})
    with sl.Cluster(tmp_path, min_insync_replicas=2) as cluster:
        assert min_in_sync(cluster, "orders") == "1"


def test_a_property_replaces_the_minimum_that_an_earlier_release_stored(tmp_path: Path) -> None:
    unpack("format-1", "one", tmp_path)
    with sl.Cluster(tmp_path / "one", min_insync_replicas=2) as cluster:
        cluster.create_topic("new")
        until("the property applies", lambda: min_in_sync(cluster, "new") == "2")


def test_a_mirror_follows_the_replication_factor_of_its_source() -> None:
    with sl.Cluster(brokers=3) as source, sl.Cluster(brokers=3) as target:
        for factor in (2, 3):
            source.create_topic(f"copies-{factor}", replication_factor=factor)
        target.mirror(source).run(until="latest")
        assert [target.topic(f"copies-{factor}").replication_factor for factor in (2, 3)] == [2, 3]


@pytest.mark.parametrize(("overrides", "count"), [([], 1), (["--override", "log.retention.hours=1"], 0)])
def test_serve_says_once_that_records_are_kept_without_a_limit(
    tmp_path: Path, overrides: list[str], count: int
) -> None:
    command = [str(strandline_binary()), "serve", "--port", "0", "--data-dir", str(tmp_path), *overrides]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as broker:
        assert broker.stdout is not None
        broker.stdout.readline()
        broker.terminate()
        assert broker.communicate(timeout=60)[1].count("kept without a limit") == count


def test_the_largest_topics_are_named_before_the_disk_is_full(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path) as cluster, cluster.producer(compression_type="none") as producer:
        producer.send("small", "a").result()
        producer.send("large", bytes(MIB // 2)).result()
        # The remaining third of the free space is less than this reserve.
        reserve = shutil.disk_usage(tmp_path).free * 2 // 3
        cluster.admin().alter_configs(all_brokers=True, set={"log.dir.reserve.bytes": reserve})

        until("the doctor warns", lambda: "small" in (finding(cluster, "disk-filling") or ""))
        text = finding(cluster, "disk-filling") or ""
        assert re.search(r"largest topics are large \(.*\), small \(", text)
        producer.send("small", "still accepted").result()
        # These topics are far too small to explain the shortage, so the advice must not delete their records.
        assert "enlarge the disk" in text
        assert "`strandline" not in text
