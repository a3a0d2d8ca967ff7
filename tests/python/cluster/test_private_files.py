"""Data directories, snapshots and embedded brokers are private to the OS user."""

import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support.backups import run
from support.peers import NOT_PERMITTED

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
        cluster.create_topic("wages")
        cluster.snapshot(replaced)
        replaced.chmod(0o755)
        cluster.snapshot(replaced)
        assert mode(replaced) == 0o755

        if secret == "password":
            cluster.admin().set_password("ann", "fake")
        else:
            cluster.admin().alter_configs(all_brokers=True, set={"object.store.options": "aws_secret_access_key=fake"})
        for path in (replaced, tmp_path / f"new{suffix}"):
            cluster.snapshot(path)
            assert mode(path) & 0o077 == 0


@pytest.mark.parametrize("options", [{}, {"brokers": 2}, {"iceberg": True}, {"isolation": "process"}], ids=str)
def test_a_new_data_directory_is_private(tmp_path: Path, options: dict[str, Any]) -> None:
    sl.Cluster(tmp_path / "data", **options).close()
    assert mode(tmp_path / "data") == 0o700


def test_shared_directories_forks_snapshots_and_restores_are_private(tmp_path: Path) -> None:
    with sl.open_cluster(tmp_path / "shared") as client:
        client.snapshot(tmp_path / "fetched")
    with sl.Cluster(tmp_path / "from_snapshot", from_snapshot=tmp_path / "fetched") as cluster:
        cluster.fork(tmp_path / "fork").close()
        cluster.snapshot(tmp_path / "copied.tar.zst")
    run("restore", tmp_path / "copied.tar.zst", tmp_path / "restored")

    for name in ("shared", "fetched", "from_snapshot", "fork", "copied.tar.zst", "restored"):
        assert mode(tmp_path / name) & 0o077 == 0, name


def test_an_existing_data_directory_keeps_its_mode(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    sl.Cluster(tmp_path / "data").close()
    assert mode(tmp_path / "data") == 0o755


# Creates a socket as another user, and sends ApiVersions version 0.
OTHER_USER = """
import os, socket, struct, sys
os.setuid(65534)
with socket.socket() as connection:
    connection.connect(("127.0.0.1", int(sys.argv[1])))
    try:
        connection.sendall(struct.pack(">ihhih", 10, 18, 0, 1, -1))
        print(bool(connection.recv(4)))
    except ConnectionError:
        print(False)
"""


def admits_other_user(client: sl.Cluster | sl.Client) -> bool:
    port = client.bootstrap_servers.rpartition(":")[2]
    return subprocess.check_output([sys.executable, "-c", OTHER_USER, port], text=True, timeout=60).strip() == "True"


@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason=f"{NOT_PERMITTED} to act as another user")
def test_an_embedded_broker_with_a_data_directory_rejects_other_users(tmp_path: Path) -> None:
    with sl.open_cluster(tmp_path / "shared") as client:
        assert not admits_other_user(client)
    for isolation in ("thread", "process"):
        with sl.Cluster(tmp_path / "data", isolation=isolation) as cluster:
            assert not admits_other_user(cluster)
            assert cluster.topics() == []
    with sl.Cluster(tmp_path / "data", listen="127.0.0.1:0") as cluster:
        assert admits_other_user(cluster)
