"""Group, transaction and producer state in snapshots, what `verify` detects, and which files commands modify."""

from __future__ import annotations

import json
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
import zstandard

import strandline as sl
from support.backups import iso, run, work


@pytest.fixture
def origin() -> Iterator[sl.Cluster]:
    with sl.Cluster(clock="manual") as cluster:
        yield cluster


def send(cluster: sl.Cluster, *values: str, topic: str = "orders") -> None:
    with cluster.producer() as producer:
        for value in values:
            producer.send(topic, value, key=value[0], timestamp=cluster.clock.timestamp).result()


def values(cluster: sl.Cluster | sl.DataDir, topic: str = "orders") -> list[str]:
    return list(cluster.topic(topic).scan(value_format="text").to_pyarrow()["value"].to_pylist())


def test_snapshot_is_consistent_despite_concurrent_writes(origin: sl.Cluster, tmp_path: Path) -> None:
    def write_during_snapshot(_topic: str, key: bytes, value: bytes) -> tuple[bytes, bytes]:
        send(origin, "later")
        origin.admin().alter_offsets("billing", {("orders", 0): origin.topic("orders").latest_offsets()[0]})
        return key, value

    send(origin, "finished")
    assert work(origin, "orders", 1) == [(0, b"finished")]
    origin.admin().alter_configs(group_id="workers", set={"share.isolation.level": "read_committed"})
    origin.admin().alter_offsets("billing", {("orders", 0): sl.types.CommittedOffset(1, metadata="mine")})
    origin.admin().alter_offsets("ahead", {("orders", 0): 1_000})
    origin.admin().alter_configs(all_brokers=True, set={"log.retention.ms": -1})
    send(origin, "waiting")
    origin.create_topic("ledger")
    one, other = origin.producer(transactional_id="one"), origin.producer(transactional_id="other")
    with one, other, other.transaction(), sl.connect(origin.bootstrap_servers) as client:
        with one.transaction():
            one.send("ledger", "committed").result()
            other.send("ledger", "open").result()
            one.send("ledger", "committed too").result()
        client.snapshot(tmp_path / "backup", mask=write_during_snapshot)
    with sl.Cluster(from_snapshot=tmp_path / "backup") as copy, copy.producer() as producer:
        assert producer.send("orders", "new").result().offset == 2
        producer.send("ledger", "new").result()
        assert values(copy, "ledger") == ["committed", "committed too", "new"]
        assert values(copy) == ["finished", "waiting", "new"]
        (billing,), (ahead,) = (copy.admin().committed_offsets(group).values() for group in ("billing", "ahead"))
        assert (billing.offset, billing.metadata, ahead.offset) == (1, "mine", 2)
        assert copy.admin().describe_configs(group_id="workers")["share.isolation.level"].value == "read_committed"
        assert copy.topic("orders").configs()["retention.ms"].value == "-1"
        assert work(copy, "orders", 2) == [(1, b"waiting"), (2, b"new")]


def test_restored_leader_epoch_exceeds_epochs_in_log(tmp_path: Path) -> None:
    with sl.Cluster(brokers=3) as cluster:
        cluster.create_topic("orders", replication_factor=3)
        leader = cluster.wait_leader("orders")
        next(broker for broker in cluster.brokers if broker.id == leader).stop()
        cluster.wait_leader("orders", not_in={leader})
        with cluster.producer() as producer:
            producer.send("orders", "old").result()
        run("snapshot", tmp_path / "backup", "-b", cluster.bootstrap_servers)
    with sl.Cluster(from_snapshot=tmp_path / "backup") as copy:
        with copy.producer() as producer:
            producer.send("orders", "new").result()
        old, new = copy.consumer("orders", auto_offset_reset="earliest", stop_at_end=True)
        assert 0 < old.leader_epoch < new.leader_epoch


def test_share_group_is_restored_to_point_in_time(origin: sl.Cluster, tmp_path: Path) -> None:
    send(origin, "finished")
    work(origin, "orders", 1)
    send(origin, "waiting")
    origin.clock.advance("1m")
    moment = origin.clock.timestamp
    send(origin, "undone", "undone")
    work(origin, "orders", 3)
    origin.snapshot(tmp_path / "backup")
    run("restore", tmp_path / "backup", tmp_path / "data", "--as-of", iso(moment))
    with sl.Cluster(tmp_path / "data", clock="manual") as restored:
        send(restored, "new")
        assert work(restored, "orders", 2) == [(1, b"waiting"), (2, b"new")]


def test_groups_of_a_protocol_snapshot_skip_no_records_after_a_restore_to_a_point_in_time(tmp_path: Path) -> None:
    with sl.Cluster() as origin:
        moment = origin.clock.timestamp - 60_000
        with origin.producer() as producer:
            producer.send("orders", "waiting", timestamp=moment - 1)
            producer.send("orders", "undone", timestamp=moment)
        origin.admin().alter_offsets("billing", {("orders", 0): 2})
        work(origin, "orders", 2)
        run("snapshot", tmp_path / "backup", "-b", origin.bootstrap_servers)

    notes = run("restore", tmp_path / "backup", tmp_path / "data", "--as-of", iso(moment)).stderr
    assert "group billing restarts at the beginning of orders-0" in notes
    assert "share group workers restarts at the beginning of orders-0" in notes
    with sl.Cluster(tmp_path / "data") as restored:
        assert restored.admin().committed_offsets("billing")["orders", 0].offset == 0
        assert work(restored, "orders", 1) == [(0, b"waiting")]

    # A full restore keeps the latest offsets.
    assert "restarts" not in run("restore", tmp_path / "backup", tmp_path / "full").stderr
    with sl.Cluster(tmp_path / "full") as restored:
        assert restored.admin().committed_offsets("billing")["orders", 0].offset == 2


def test_share_group_with_pruned_state_skips_no_records(tmp_path: Path) -> None:
    state_log = "__share_group_state"
    with sl.Cluster(clock="manual", share_coordinator_state_topic_num_partitions=1) as origin:
        send(origin, "finished")
        work(origin, "orders", 1)
        send(origin, "waiting")
        # The state is lost only once its segment is deleted.
        origin.admin().alter_configs(topic=state_log, set={"segment.ms": 1_000})
        origin.clock.advance("1m")
        before_pruning = origin.clock.timestamp
        while origin.topic(state_log).earliest_offsets() == [0]:
            origin.admin().alter_offsets("workers", {("orders", 0): 1})
        origin.clock.advance("1m")
        after_pruning = origin.clock.timestamp
        assert work(origin, "orders", 1) == [(1, b"waiting")]
        origin.snapshot(tmp_path / "backup")

    for moment, first_offset in [(before_pruning, 0), (after_pruning, 1)]:
        data = tmp_path / str(moment)
        notes = run("restore", tmp_path / "backup", data, "--as-of", iso(moment)).stderr
        assert ("share group workers restarts at the beginning of orders-0" in notes) == (first_offset == 0)
        with sl.Cluster(data, clock="manual") as restored:
            records = [(0, b"finished"), (1, b"waiting")][first_offset:]
            assert work(restored, "orders", len(records)) == records


def test_an_aborted_transaction_with_old_timestamps_stays_aborted(origin: sl.Cluster, tmp_path: Path) -> None:
    origin.create_topic("orders", retention_ms=-1)
    with origin.producer(transactional_id="t") as producer:
        with producer.transaction():
            producer.send("orders", "committed", timestamp=1_000)
        with producer.transaction() as transaction:
            producer.send("orders", "aborted", timestamp=1_000).result()
            origin.clock.advance("10s")
            moment = origin.clock.timestamp
            transaction.abort()
    run("snapshot", tmp_path / "backup", "-b", origin.bootstrap_servers)
    run("restore", tmp_path / "backup", tmp_path / "data", "--as-of", iso(moment))
    assert values(sl.open_log(tmp_path / "data")) == ["committed"]


def test_restore_warns_about_topics_compacted_after_restore_point(origin: sl.Cluster, tmp_path: Path) -> None:
    moments = []
    for topic in ("changed", "whole"):
        origin.create_topic(topic, cleanup_policy="compact", segment_ms=60_000, min_cleanable_dirty_ratio=0.01)
    for changed, whole in (("ab", "ab"), ("a", "c"), ("z", "z")):
        send(origin, *changed, topic="changed")
        send(origin, *whole, topic="whole")
        origin.clock.advance("10m")
        moments.append(origin.clock.timestamp)
    origin.snapshot(tmp_path / "own")
    run("snapshot", tmp_path / "fetched", "-b", origin.bootstrap_servers)
    for kind in ("own", "fetched"):
        notes = run("restore", tmp_path / kind, tmp_path / f"{kind}-data", "--as-of", iso(moments[0])).stderr
        assert "topic changed may be missing records from that time: compaction" in notes
        assert "topic whole" not in notes


def test_verify_detects_corruption_outside_batch_crcs(origin: sl.Cluster, tmp_path: Path) -> None:
    origin.create_topic("orders", segment_bytes=1 << 20)
    send(origin, *["x" * 300_000] * 5)
    backup = tmp_path / "backup"
    origin.snapshot(backup)
    segment = min(backup.glob("orders-0/*.log"))
    last = 2 * (12 + struct.unpack_from(">i", segment.read_bytes(), 8)[0])
    manifest = backup / "snapshot.json"
    digit = manifest.read_text().index('"taken": ') + 12
    # Corrupt the last batch's base offset and leader epoch, an index file, and the manifest.
    for path, position in (
        (segment, last + 5),
        (segment, last + 15),
        (segment.with_suffix(".index"), 3),
        (manifest, digit),
    ):
        original = path.read_bytes()
        path.write_bytes(original[:position] + bytes([original[position] ^ 1]) + original[position + 1 :])
        assert f"{path}: " in run("verify", backup, check=False).stderr
        path.write_bytes(original)
    (backup / "README").touch()
    run("verify", backup)
    (backup / "orders-0" / "00000000000000000099.log").touch()
    assert "99.log: the file was added" in run("restore", backup, tmp_path / "data", check=False).stderr


def test_snapshot_and_restore_never_modify_user_files(origin: sl.Cluster, tmp_path: Path) -> None:
    send(origin, "saved")
    neighbors = ["backup.old/notes", "backup.part/notes", "data.unpacked/notes", "one.tar.zst.unpacked/notes"]
    user_files = [*neighbors, "one.tar.zst.packed", "one.tar.zst.part", "mine.tar.zst", "mine/snapshot.json"]
    for name in user_files:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("mine")
    for name in ("backup", "one.tar.zst") * 2:
        origin.snapshot(tmp_path / name)
    run("verify", tmp_path / "one.tar.zst")
    run("restore", tmp_path / "one.tar.zst", tmp_path / "data")
    user_files.append("backup/orders-0/notes")
    (tmp_path / user_files[-1]).write_text("mine")
    for name in ("mine.tar.zst", "mine", "backup"):
        with pytest.raises(sl.errors.KafkaStorageError, match="specify a new path"):
            origin.snapshot(tmp_path / name)
    assert [(tmp_path / name).read_text() for name in user_files] == ["mine"] * len(user_files)
    assert not list(tmp_path.glob("**/.strandline-*"))


def test_archive_created_by_tar_is_readable(origin: sl.Cluster, tmp_path: Path) -> None:
    send(origin, "saved")
    origin.snapshot(tmp_path / "backup")
    packed = subprocess.run(["tar", "-c", "-f", "-", "-C", tmp_path / "backup", "."], capture_output=True, check=True)
    (tmp_path / "backup.tar.zst").write_bytes(zstandard.compress(packed.stdout))
    with sl.Cluster(from_snapshot=tmp_path / "backup.tar.zst") as copy:
        assert values(copy) == ["saved"]
    # The unpacked files must remain available to a scan that outlives its topic object.
    scan = sl.open_log(tmp_path / "backup.tar.zst").topic("orders").scan()
    assert scan.to_pyarrow().num_rows == 1


def test_mask_changes_only_the_listed_fields(origin: sl.Cluster, tmp_path: Path) -> None:
    texts = ['{"total": 1.10, "id": 123456789012345678901234567890,  "card": %s}', '{"other": [1e999, "\\u00e9"]}']
    send(origin, texts[0] % 42, texts[1])
    send(origin, "a schema", topic="_schemas")
    run("snapshot", tmp_path / "backup", "--mask", "card,key", "-b", origin.bootstrap_servers)
    backup = sl.open_log(tmp_path / "backup")
    assert values(backup) == [texts[0] % 0, texts[1]]
    assert backup.topic("_schemas").scan().to_pyarrow()["key"].to_pylist() == [b"a"]


def test_diff_reports_which_record_fields_differ(origin: sl.Cluster) -> None:
    def found(**options: object) -> list[tuple[object, ...]]:
        return list(here.diff(origin, **options).to_polars().select("offset", "name", "here", "there").rows())

    origin.create_topic("orders", num_partitions=2, retention_ms=-1)
    records = [
        ({}, {"timestamp": 2}),
        ({"headers": {"trace": "1"}}, {}),
        ({"key": b"\xfe"}, {"key": b"\xff"}),
        ({"value": json.dumps({"n": 1, "at": {"id": 7}})}, {"value": '{"n":1,"at":{}}', "timestamp": 2}),
    ]
    with origin.fork() as here, here.producer() as ours, origin.producer() as theirs:
        for number, pair in enumerate(records):
            for producer, own in zip((ours, theirs), pair, strict=True):
                record = {"value": "same", "key": str(number), "timestamp": 1, "partition": 0, **own}
                producer.send("orders", **record).result()
        assert found() == [
            (0, "timestamp", "1", "2"),
            (1, "header:trace", "1", None),
            (2, "key", "\\xfe", "\\xff"),
            (3, "value, timestamp", '{"n": 1, "at": {"id": 7}}', '{"n":1,"at":{}}'),
        ]
        ignored = ["timestamp", "header:trace", "at.id"]
        assert found(ignore=[*ignored, "key"]) == []
        here.admin().delete_records({("orders", 0): 4})
        origin.admin().delete_records({("orders", 0): 4})
        with here.producer(transactional_id="t") as shifted, shifted.transaction() as transaction:
            shifted.send("orders", "aborted", partition=0).result()
            transaction.abort()
        for producer in (ours, theirs):
            producer.send("orders", "same", key="a", timestamp=1, partition=0).result()
        while here.admin().list_transactions(["PrepareAbort"]):
            pass
        assert (len(found()), found(ignore=["offset"])) == (2, [])
        ours.send("orders", "1", key="b", timestamp=1, partition=0).result()
        theirs.send("orders", "only there", key="c", timestamp=1, partition=1).result()
        theirs.send("orders", "2", key="b", timestamp=1, partition=1).result()
        assert [row[1:] for row in found(by="key")] == [("value", "1", "2"), (None, None, "only there")]
        with pytest.raises(ValueError, match='it must be "offset" or "key"'):
            found(by="time")


def test_a_snapshot_of_some_topics_includes_their_schemas(tmp_path: Path) -> None:
    def register(cluster: sl.Cluster, subject: str, schema: str) -> int:
        url = f"{cluster.schema_registry_url}/subjects/{subject}/versions"
        schema_id: int = httpx.post(url, json={"schema": schema}, trust_env=False).json()["id"]
        return schema_id

    with sl.Cluster(schema_registry=True) as origin, sl.connect(origin.bootstrap_servers) as client:
        origin.create_topic("orders")
        original_id = register(origin, "orders-value", '"string"')
        client.snapshot(tmp_path / "backup", topics=["orders"])

    with sl.Cluster(from_snapshot=tmp_path / "backup", schema_registry=True) as restored:
        assert register(restored, "prices-value", '"long"') != original_id
        assert register(restored, "orders-value", '"string"') == original_id
