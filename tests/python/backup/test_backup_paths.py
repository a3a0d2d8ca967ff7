"""Snapshots and restores with symlinks, file permissions, fresh volumes, interruptions and concurrent deletes."""

from __future__ import annotations

import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

import strandline as sl
from support.backups import run


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        send(cluster, "t", "{}")
        yield cluster


def send(cluster: sl.Cluster, topic: str, *values: str) -> None:
    with cluster.producer(linger_ms=1000) as producer:
        for value in values:
            producer.send(topic, value)


@pytest.mark.parametrize(("suffix", "mode"), [("", 0o750), (".tar.zst", 0o600)])
def test_replacing_snapshot_preserves_symlink_and_permissions(
    cluster: sl.Cluster, tmp_path: Path, suffix: str, mode: int
) -> None:
    link, real = tmp_path / f"link{suffix}", tmp_path / "volume" / f"real{suffix}"
    link.symlink_to(real.relative_to(tmp_path))
    with pytest.raises(sl.errors.KafkaStorageError, match="whose directory does not exist"):
        cluster.snapshot(link)
    real.parent.mkdir()
    cluster.snapshot(link)
    real.chmod(mode)
    send(cluster, "t", "{}")
    cluster.snapshot(link)
    assert link.is_symlink()
    assert (sl.open_log(real).topic("t").record_count, stat.S_IMODE(real.stat().st_mode)) == (2, mode)


def test_directory_with_only_lost_and_found_counts_as_empty(cluster: sl.Cluster, tmp_path: Path) -> None:
    for name in ("restored", "fork"):
        (tmp_path / name / "lost+found").mkdir(parents=True)
    cluster.snapshot(tmp_path / "backup")
    assert run("restore", tmp_path / "missing", tmp_path / "restored", check=False).returncode
    run("restore", tmp_path / "backup", tmp_path / "restored")
    cluster.fork(tmp_path / "fork").close()
    assert len(list(tmp_path.glob("*/lost+found"))) == 2


@pytest.mark.parametrize("brokers", [1, 2])
def test_interrupted_restore_blocks_startup_and_can_be_rerun(cluster: sl.Cluster, tmp_path: Path, brokers: int) -> None:
    data = tmp_path / "data"
    cluster.snapshot(tmp_path / "backup")
    restore = ("restore", tmp_path / "backup", data, "--brokers", brokers)
    run(*restore)
    # Simulate a restore that was killed just before it finished.
    (data / ".strandline-incomplete").touch()
    next(data.rglob("meta.properties")).unlink()
    with pytest.raises((sl.errors.KafkaError, OSError), match="has not finished"):
        sl.Cluster(data, brokers=brokers)
    (data / "notes.txt").touch()
    assert "is not empty" in run(*restore, check=False).stderr
    (data / "notes.txt").unlink()
    run(*restore)
    assert sl.open_log(next(data.rglob("t-0")).parent).topic("t").record_count == 1


@pytest.mark.parametrize("start", [2, 3])
def test_records_may_be_deleted_during_a_snapshot(cluster: sl.Cluster, tmp_path: Path, start: int) -> None:
    send(cluster, "u", "a", "b", "c")

    def delete(_topic: str, key: bytes | None, value: bytes | None) -> tuple[bytes | None, bytes | None]:
        # The first call is for `t`, after the offsets of `u` were read.
        cluster.admin().delete_records({("u", 0): start})
        return key, value

    lacking = f"lacks the offsets 0 to {start - 1} of u-0"
    with sl.connect(cluster.bootstrap_servers) as client, pytest.warns(UserWarning, match=lacking):
        client.snapshot(tmp_path / "backup", mask=delete)
    with pytest.warns(UserWarning, match=lacking):
        restored = sl.Cluster(from_snapshot=tmp_path / "backup")
    with restored:
        assert (restored.topic("u").earliest_offsets(), restored.topic("u").latest_offsets()) == ([start], [3])


def test_mask_error_reports_offset_of_non_json_record(cluster: sl.Cluster, tmp_path: Path) -> None:
    send(cluster, "t", '{"email": "a"}', "{}", "junk", "{}")
    failed = run("snapshot", tmp_path / "backup", "-b", cluster.bootstrap_servers, "--mask", "email", check=False)
    assert "t-0 at offset 3: the value is not JSON" in failed.stderr
