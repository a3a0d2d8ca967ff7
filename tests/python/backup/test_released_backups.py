"""Object stores, snapshots and transactions written by earlier releases remain fully readable.

The `more` fixture contains a data directory with remote segments, an object store that includes a fork's directory, and
a snapshot. The `backups` fixture contains a snapshot of a tiered topic (three remote and two local records), its store
(with four later records), and a snapshot taken over the Kafka protocol in which a group's offset is past the log end.
"""

import hashlib
import shutil
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support.backups import run, segments, settings, tier, work
from support.released import EXPECTED, NO_EXPIRY, sampled_versions, unpack, versions_with


def read(cluster: sl.Cluster, topic: str) -> list[sl.Message]:
    return list(cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True))


def digest(cluster: sl.Cluster, topic: str) -> list[Any]:
    """Return the number of messages, and a hash of their contents."""
    rows = [(message.offset, message.timestamp, message.key, message.value) for message in read(cluster, topic)]
    return [len(rows), hashlib.sha256(repr(rows).encode()).hexdigest()]


@pytest.mark.parametrize("version", sampled_versions("more", oldest="format-1-tiered"))
def test_remote_segments_are_read_and_restored(version: str, tmp_path: Path) -> None:
    unpack(version, "more", tmp_path)
    store, expected = tmp_path / "store", EXPECTED[version]["more"]
    assert sl.open_log(store).topic("old").record_count == expected["old"][0]
    with sl.Cluster(tmp_path / "data", **settings(store), **NO_EXPIRY) as cluster:
        assert digest(cluster, "old") == expected["old"]
        assert [offset for offset, _ in work(cluster, "jobs", len(expected["jobs left"]))] == expected["jobs left"]
        cluster.clock.advance("31s")
    with sl.Cluster(**settings(store), **NO_EXPIRY) as cluster:
        run("topics", "restore", "--store", store, "-b", cluster.bootstrap_servers)
        assert digest(cluster, "old") == expected["old"]


@pytest.mark.parametrize("version", versions_with("more"))
def test_a_snapshot_is_verified_and_restored(version: str, tmp_path: Path) -> None:
    unpack(version, "more", tmp_path)
    assert "is complete:" in run("verify", tmp_path / "snapshot.tar.zst").stdout
    with sl.Cluster(from_snapshot=tmp_path / "snapshot.tar.zst", **NO_EXPIRY) as cluster:
        assert digest(cluster, "jobs") == EXPECTED[version]["snapshot"]


def test_snapshot_without_remote_records_reads_them_from_store(tmp_path: Path) -> None:
    unpack("format-1-tiered", "backups", tmp_path)
    snapshot, store = tmp_path / "own.tar.zst", tmp_path / "store"
    before, verified = segments(store), run("verify", snapshot)
    assert "the offsets 0 to 2 of orders-0 are only in the object store" in verified.stderr
    assert "complete" not in verified.stdout
    assert "is complete together with the store" in run("verify", snapshot, "--store", store).stdout
    assert (
        "only in the object store"
        in run("restore", snapshot, tmp_path / "no", "--as-of", "2002-01-01T00:00:00Z", check=False).stderr
    )
    assert not list((tmp_path / "no").iterdir())
    run("restore", snapshot, tmp_path / "data")
    with sl.Cluster(tmp_path / "data", **settings(store), **NO_EXPIRY) as cluster, cluster.fork() as fork:
        for target in (fork, cluster):
            with target.producer() as producer:
                producer.send("orders", "x", key="new")
            tier(target)
            assert [message.key for message in read(target, "orders")] == [b"remote"] * 3 + [b"local"] * 2 + [b"new"]
    assert before <= segments(store)
    shutil.rmtree(store)
    assert "lacks the offsets 0 to 2" in run("verify", snapshot, "--store", store, check=False).stderr


def test_restore_caps_group_offsets_and_hides_uncommitted_records(tmp_path: Path) -> None:
    unpack("format-1-tiered", "backups", tmp_path)
    with sl.Cluster(from_snapshot=tmp_path / "fetched.tar.zst", **NO_EXPIRY) as cluster:
        assert [committed.offset for committed in cluster.admin().committed_offsets("ahead").values()] == [3]
        for _ in range(3):
            with cluster.producer() as producer:
                producer.send("ledger", "x", key="new")
        assert [message.key for message in read(cluster, "ledger")] == [b"committed", b"plain", *[b"new"] * 3]


@pytest.mark.matrix
@pytest.mark.parametrize("is_forked", [False, True])
@pytest.mark.parametrize("version", versions_with("rights"))
def test_transactions_users_and_groups_are_kept(version: str, tmp_path: Path, is_forked: bool) -> None:
    unpack(version, "rights", tmp_path)
    expected = EXPECTED[version]["rights"]
    with sl.Cluster(tmp_path / "rights", **NO_EXPIRY) as cluster, cluster.fork() as fork:
        target = fork if is_forked else cluster
        for isolation, (count, _) in expected["ledger"].items():
            assert target.topic("ledger").scan(isolation_level=isolation).to_pyarrow().num_rows == count
        assert len(target.admin().describe_users()) == len(expected["users"])
        (group,) = target.admin().list_groups()
        offsets = target.admin().committed_offsets(group.group_id)
        assert {f"{key.topic}-{key.partition}": committed.offset for key, committed in offsets.items()} == expected[
            "group"
        ]
