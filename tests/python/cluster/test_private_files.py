"""Temporary data, and snapshots that contain secrets, are private to the OS user."""

import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import strandline as sl

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs Unix permissions")


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    directory = tmp_path / "tmp"
    directory.mkdir()
    monkeypatch.setenv("TMPDIR", str(directory))
    previous = os.umask(0o022)
    yield directory
    os.umask(previous)


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_clusters_forks_and_unpacked_archives_are_private(tmp_path: Path, temporary: Path) -> None:
    with sl.Cluster() as cluster, cluster.fork():
        cluster.producer().send("wages", "private").result()
        cluster.snapshot(tmp_path / "backup.tar.zst")
        backup = sl.open_log(tmp_path / "backup.tar.zst")
        assert backup.topic("wages").record_count == 1
        assert [mode(directory) for directory in temporary.iterdir()] == [0o700] * 3


def test_the_temporary_directory_of_serve_is_private() -> None:
    command = [sys.executable, "-m", "strandline", "serve", "--port", "0", "--", "sh", "-c", 'ls -ld "$TMPDIR"/*']
    assert "drwx------" in subprocess.check_output(command, text=True, timeout=60)


@pytest.mark.parametrize("suffix", ["", ".tar.zst"])
@pytest.mark.parametrize("secret", ["password", "store key"])
def test_a_snapshot_is_private_once_it_contains_a_secret(tmp_path: Path, suffix: str, secret: str) -> None:
    replaced = tmp_path / f"replaced{suffix}"
    with sl.Cluster() as cluster:
        cluster.admin().alter_configs(all_brokers=True, set={"log.retention.ms": -1})
        cluster.snapshot(replaced)
        assert mode(replaced) & stat.S_IROTH

        if secret == "password":
            cluster.admin().set_password("ann", "fake")
        else:
            cluster.admin().alter_configs(all_brokers=True, set={"object.store.options": "aws_secret_access_key=fake"})
        for path in (replaced, tmp_path / f"new{suffix}"):
            cluster.snapshot(path)
            assert mode(path) & 0o077 == 0
