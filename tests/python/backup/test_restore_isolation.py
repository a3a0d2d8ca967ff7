"""Which table rows, configs, offsets and stored objects a fork or restored cluster inherits from its origin."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support.backups import TIERED, cluster_id, iso, run, segments, settings, table, tier

TABLE = {"iceberg.mode": "key_value"}
ORIGIN = "remote.log.restore.from"


@pytest.fixture
def store(tmp_path: Path) -> Path:
    return tmp_path / "store"


@pytest.fixture
def origin(tmp_path: Path, store: Path) -> Iterator[sl.Cluster]:
    with sl.Cluster(tmp_path / "origin", offsets_topic_num_partitions=1, **settings(store)) as cluster:
        yield cluster


def send(cluster: sl.Cluster, *values: str, topic: str = "t") -> list[tuple[int, str]]:
    """Send records with the same key, run all background jobs, and return the (offset, value) pairs."""
    with cluster.producer() as producer:
        now = cluster.clock.timestamp
        sent = [(producer.send(topic, value, key="k", timestamp=now).result().offset, value) for value in values]
    tier(cluster)
    return sent


def records(cluster: sl.Cluster) -> list[tuple[int, str]]:
    with cluster.consumer(
        "t", auto_offset_reset="earliest", isolation_level="read_committed", stop_at_end=True
    ) as consumer:
        return [(message.offset, message.value.decode()) for message in consumer]


def rows(cluster: sl.Cluster) -> list[tuple[int, str]]:
    return sorted((row["offset"], row["value"].decode()) for row in table(cluster, "t").to_pylist())


def snapshot(cluster: sl.Cluster, path: Path, through_protocol: bool) -> None:
    if through_protocol:
        run("snapshot", path, "-b", cluster.bootstrap_servers)
    else:
        cluster.snapshot(path)


@pytest.mark.parametrize(
    ("loss", "through_protocol"), [("compacted", False), ("compacted", True), ("deleted", False), ("emptied", True)]
)
def test_point_in_time_restore_keeps_table_rows_of_removed_records(
    origin: sl.Cluster, tmp_path: Path, store: Path, loss: str, through_protocol: bool
) -> None:
    compacted = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.01} if loss == "compacted" else {}
    origin.create_topic("t", config=TABLE | {"segment.ms": 60_000} | compacted)
    early = send(origin, "a", "b")
    moment = origin.clock.timestamp
    for value in "xyz":
        send(origin, value)
    if loss != "compacted":
        origin.admin().delete_records({("t", 0): 4 if loss == "deleted" else -1})
        tier(origin)
    snapshot(origin, tmp_path / "backup", through_protocol)
    notes = run("restore", tmp_path / "backup", tmp_path / "new", "--as-of", iso(moment)).stderr
    assert "topic t may be missing records from that time" in notes
    with sl.Cluster(tmp_path / "new", **settings(store)) as restored:
        tier(restored)
        assert (records(restored), rows(restored)) == ([], early)
        new = send(restored, "new")
        assert new[0][0] > early[-1][0]
        assert (records(restored), rows(restored)) == (new, early + new)


@pytest.mark.parametrize("way", ["fork", "snapshot", "protocol", "as-of"])
def test_copied_table_excludes_transaction_committed_only_in_origin(
    origin: sl.Cluster, tmp_path: Path, store: Path, way: str
) -> None:
    origin.create_topic("t", config=TABLE)
    kept, backup, new = send(origin, "a"), tmp_path / "backup", tmp_path / "new"
    with origin.producer(transactional_id="x") as producer, producer.transaction():
        producer.send("t", "debit", timestamp=origin.clock.timestamp).result()
        with origin.producer() as other:
            kept.append((other.send("t", "plain", timestamp=origin.clock.timestamp).result().offset, "plain"))
        origin.clock.advance("1s")
        moment = origin.clock.timestamp
        if way == "fork":
            origin.fork(new).close()
        elif way != "as-of":
            snapshot(origin, backup, way == "protocol")
        producer.send("t", "credit", timestamp=moment).result()
    send(origin, "late")
    assert len(rows(origin)) == 5
    if way == "as-of":
        origin.snapshot(backup)
    if way != "fork":
        run("restore", backup, new, *(["--as-of", iso(moment)] if way == "as-of" else []))
    with sl.Cluster(new, **settings(store)) as copy:
        kept += send(copy, "new")
        assert rows(copy) == records(copy) == kept


def test_fork_does_not_inherit_rows_from_a_different_iceberg_mode(origin: sl.Cluster) -> None:
    origin.create_topic("t", config=TIERED)
    shared = send(origin, "no", "json")
    with origin.fork() as fork:
        origin.admin().alter_configs(topic="t", set={"iceberg.mode": "json"})
        tier(origin)
        fork.admin().alter_configs(topic="t", set=TABLE)
        shared += send(fork, "own")
        assert rows(fork) == shared


def test_restore_rewinds_a_group_whose_earlier_offset_was_compacted(origin: sl.Cluster, tmp_path: Path) -> None:
    send(origin, "a", "b", "c")
    admin = origin.admin()
    for group in ("busy", "idle"):
        admin.alter_offsets(group, {("t", 0): 1})
    origin.clock.advance("1s")
    moment = origin.clock.timestamp
    admin.alter_configs(topic="__consumer_offsets", set={"segment.ms": 1000, "min.cleanable.dirty.ratio": 0.01})
    for _ in range(4):
        admin.alter_offsets("busy", {("t", 0): 3})
        origin.clock.advance("1m")
    origin.snapshot(tmp_path / "backup")
    notes = run("restore", tmp_path / "backup", tmp_path / "new", "--as-of", iso(moment)).stderr
    assert "group busy restarts at the beginning of t-0, because compaction" in notes
    assert "idle" not in notes

    with sl.Cluster(tmp_path / "new") as restored:
        for group, offset in [("busy", 0), ("idle", 1)]:
            with restored.consumer(group_id=group) as consumer:
                assert consumer.committed_offsets([("t", 0)])["t", 0].offset == offset


@pytest.mark.parametrize("through_protocol", [False, True])
def test_restore_applies_only_the_new_brokers_retention(tmp_path: Path, through_protocol: bool) -> None:
    with sl.Cluster(clock="manual", log_retention_hours=1_000_000) as origin:
        sent = send(origin, "old")
        snapshot(origin, tmp_path / "backup", through_protocol)
    run("restore", tmp_path / "backup", tmp_path / "new")
    with sl.Cluster(tmp_path / "new") as restored:
        assert restored.topic("t").configs()["retention.ms"].value == "-1"
        assert records(restored) == sent
    with sl.Cluster(from_snapshot=tmp_path / "backup", log_retention_hours=1) as chosen:
        assert chosen.topic("t").configs()["retention.ms"].value == "3600000"


def test_restore_from_config_cannot_be_copied_to_another_topic(origin: sl.Cluster) -> None:
    origin.create_topic("t", config=TIERED)
    send(origin, "a")
    with origin.fork() as fork:
        config = fork.topic("t").configs()[ORIGIN]
        assert config.read_only
        with pytest.raises(sl.errors.InvalidConfigError, match="belongs to another topic"):
            fork.create_topic("u", config=TIERED | {ORIGIN: config.value})
        fork.create_topic("u", config=TIERED)
        with pytest.raises(sl.errors.InvalidConfigError, match="is read-only"):
            fork.admin().alter_configs(topic="u", set={ORIGIN: config.value})
        fork.admin().alter_configs(topic="t", set={ORIGIN: config.value, "segment.ms": 1000})


def test_fork_has_its_own_warehouse(tmp_path: Path) -> None:
    options: dict[str, Any] = {"clock": "manual", "iceberg": True, "remote_log_storage_system_enable": True}
    with sl.Cluster(**options) as origin:
        origin.create_topic("t", config=TIERED | TABLE)
        sent = send(origin, "deleted") + send(origin, "remote")
        origin.admin().delete_records({("t", 0): 1})
        assert origin.topic("t").local_size == 0
        origin.fork(tmp_path / "fork").close()
        running = origin.fork()
        assert {path.name for path in (origin.data_dir / "warehouse").iterdir()} == {cluster_id(origin), "tables"}
    with running, sl.Cluster(tmp_path / "fork", **options) as restarted:
        for fork in (running, restarted):
            tier(fork)
            assert (records(fork), rows(fork)) == (sent[1:], sent)
        restarted.topic("t").delete()
        tier(restarted)
        assert not segments(tmp_path / "fork" / "warehouse")


def test_restored_tiered_topic_requires_store_only_after_tiering(
    origin: sl.Cluster, tmp_path: Path, store: Path
) -> None:
    origin.create_topic("t", config=TIERED)
    sent = send(origin, "a")
    snapshot(origin, tmp_path / "backup", through_protocol=True)
    run("restore", tmp_path / "backup", tmp_path / "new")
    with sl.Cluster(tmp_path / "new", clock="manual") as plain:
        sent += send(plain, "b")
        assert records(plain) == sent
    with sl.Cluster(tmp_path / "new", **settings(store)) as tiered:
        tier(tiered)
        assert (records(tiered), tiered.topic("t").local_size) == (sent, 0)
    with pytest.raises(sl.errors.KafkaError, match="topic t is tiered, and may have remote records"):
        sl.Cluster(tmp_path / "new")


def test_topic_that_exists_only_in_fork_requires_fork_cluster_id(origin: sl.Cluster, store: Path) -> None:
    for name in "tu":
        origin.create_topic(name, config=TIERED)
        send(origin, "a", topic=name)
    with origin.fork() as fork:
        for name in "tu":
            origin.topic(name).delete()
            tier(origin)
            failed = run("topics", "restore", "--store", store, "-b", origin.bootstrap_servers, name, check=False)
            assert f"{cluster_id(fork)} (a fork of {cluster_id(origin)})" in failed.stderr
        assert sl.open_log(store, cluster_id(fork)).topic("t").record_count == 1


def test_open_log_points_to_origin_until_restored_cluster_uploads(
    origin: sl.Cluster, tmp_path: Path, store: Path
) -> None:
    origin.create_topic("t", config=TIERED)
    send(origin, "a", "b")
    origin.admin().alter_configs(topic="t", set={"remote.log.copy.disable": True, "local.retention.ms": -2})
    origin.snapshot(tmp_path / "backup")
    with sl.Cluster(tmp_path / "new", from_snapshot=tmp_path / "backup", **settings(store)) as restored:
        tier(restored)
        with pytest.raises(ValueError, match=r"has not uploaded the offsets 0 to 1 of t-0; .*--cluster-id"):
            sl.open_log(store).topic("t")
        assert sl.open_log(store, cluster_id(origin)).topic("t").record_count == 2
        restored.admin().alter_configs(topic="t", set={"remote.log.copy.disable": False, "local.retention.ms": 60_000})
        tier(restored)
        assert sl.open_log(store).topic("t").record_count == 2


def test_trial_restore_does_not_hide_later_records_in_origin(origin: sl.Cluster, tmp_path: Path, store: Path) -> None:
    origin.create_topic("t", config=TIERED)
    send(origin, "a")
    origin.snapshot(tmp_path / "backup")
    send(origin, "b", "c")
    with sl.Cluster(tmp_path / "new", from_snapshot=tmp_path / "backup", **settings(store)) as trial:
        tier(trial)
        with pytest.raises(ValueError, match=r"lacks the origin's offsets 1 to 2 of t-0; .*--cluster-id"):
            sl.open_log(store).topic("t")
        send(trial, "own")
        notes = run("scan", "t", "--data-dir", store).stderr
        assert notes.count(f"name {cluster_id(origin)} with --cluster-id") == 1


def test_topic_restored_from_store_keeps_origin_broker_retention(origin: sl.Cluster, store: Path) -> None:
    origin.admin().alter_configs(all_brokers=True, set={"log.retention.ms": -1})
    origin.create_topic("t", config={"remote.storage.enable": True, "local.retention.ms": 60_000})
    sent = send(origin, "a")
    with sl.Cluster(log_retention_ms=120_000, **settings(store)) as new:
        notes = run("topics", "restore", "--store", store, "-b", new.bootstrap_servers).stderr
        assert "topic t now has retention.ms=-1" in notes
        assert "retention.bytes" not in notes
        tier(new)
        tier(new)
        assert records(new) == sent


def test_restore_warns_about_compaction_under_earlier_cleanup_policy(origin: sl.Cluster, tmp_path: Path) -> None:
    compacted = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.01, "segment.ms": 60_000}
    origin.create_topic("t", config=compacted)
    origin.create_topic("whole")
    send(origin, "a", topic="whole")
    send(origin, "a")
    moment = origin.clock.timestamp
    for topic in ("t", "t", "whole"):
        send(origin, "later", topic=topic)
    origin.admin().alter_configs(topic="t", set={"cleanup.policy": "delete"})
    snapshot(origin, tmp_path / "backup", through_protocol=True)
    notes = run("restore", tmp_path / "backup", tmp_path / "new", "--as-of", iso(moment)).stderr
    assert "topic t may be missing records from that time: compaction" in notes
    assert "topic whole" not in notes


@pytest.mark.parametrize("has_warehouse", [False, True])
def test_table_rows_are_inherited_through_forks_with_iceberg_disabled(origin: sl.Cluster, has_warehouse: bool) -> None:
    with sl.Cluster(clock="manual", iceberg=True) if has_warehouse else origin as first:
        first.create_topic("t", config=TABLE)
        sent = send(first, "deleted", "kept")
        first.admin().delete_records({("t", 0): 1})
        first.admin().alter_configs(topic="t", set={"iceberg.mode": "disabled"})
        with first.fork() as second:
            first.admin().alter_configs(topic="t", set=TABLE)
            send(first, "of the first")
            sent += send(second, "of the second")
            with second.fork() as third, third.fork() as fourth:
                fourth.admin().alter_configs(topic="t", set=TABLE)
                sent += send(fourth, "own")
                assert rows(fourth) == sent


def test_a_restored_tiered_topic_forks_without_a_store(origin: sl.Cluster, tmp_path: Path) -> None:
    origin.create_topic("t", config=TIERED)
    sent = send(origin, "a", "b")
    origin.snapshot(tmp_path / "backup")
    run("restore", tmp_path / "backup", tmp_path / "restored")
    with sl.Cluster(tmp_path / "restored") as restored, restored.fork() as fork:
        assert records(fork) == sent


def test_a_remote_segment_may_start_inside_a_batch(origin: sl.Cluster, store: Path, tmp_path: Path) -> None:
    origin.create_topic("t", config=TIERED)
    with origin.producer(linger_ms=60_000) as producer:
        for value in "abcd":
            producer.send("t", value, key="k", timestamp=origin.clock.timestamp)
    origin.admin().delete_records({("t", 0): 3})
    tier(origin)
    assert sl.open_log(store).topic("t").scan().to_pyarrow()["value"].to_pylist() == [b"d"]
    origin.snapshot(tmp_path / "backup")
    run("verify", tmp_path / "backup")
    with sl.Cluster(tmp_path / "restored", from_snapshot=tmp_path / "backup", **settings(store)) as restored:
        sent = send(restored, "e")
        assert records(restored) == [(3, "d"), *sent]
