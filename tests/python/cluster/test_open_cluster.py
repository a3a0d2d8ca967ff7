"""`open_cluster` shares one broker per directory."""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import strandline as sl
from strandline import errors

KERNEL = """
import sys, strandline as sl
client = sl.Cluster(sys.argv[1])
client.producer().send("labels", "gull").result()
print(client.bootstrap_servers, flush=True)
sys.stdin.read()
"""


@pytest.fixture
def kernel(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, "-c", KERNEL, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield process
        process.kill()


def test_the_broker_runs_until_its_last_client_closes(tmp_path: Path) -> None:
    address = sl.open_cluster(tmp_path).bootstrap_servers
    first = sl.open_cluster(tmp_path)
    with sl.open_cluster(tmp_path / ".." / tmp_path.name) as second:
        assert first.bootstrap_servers == second.bootstrap_servers == address
        first.close()
        first.close()
        second.producer().send("labels", "gull").result()
    assert "labels" in sl.open_log(tmp_path).topics()


def test_concurrent_callers_share_one_broker(tmp_path: Path) -> None:
    def append(number: int) -> None:
        with sl.open_cluster(tmp_path) as client, client.producer() as producer:
            producer.send("numbers", str(number)).result()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(append, range(8)))
    assert sl.open_log(tmp_path).topic("numbers").record_count == 8


def test_client_must_reopen_after_owning_process_dies(tmp_path: Path, kernel: subprocess.Popen[str]) -> None:
    assert kernel.stdout is not None
    address = kernel.stdout.readline().strip()
    for exclusive in (sl.Cluster, sl.open_log):
        with pytest.raises(errors.KafkaStorageError, match=re.escape(f'connect("{address}")')):
            exclusive(tmp_path)

    with sl.open_cluster(tmp_path) as client:
        assert client.bootstrap_servers == address
        consumer = client.consumer("labels", start="earliest")
        producer = client.producer()
        scan = client.topic("labels").scan()
        assert next(consumer).value == b"gull"
        kernel.kill()
        kernel.wait()
        for call in (client.topics, consumer.__next__, lambda: producer.send("labels", "tern").result()):
            with pytest.raises(errors.ClusterFailedError, match=r"call open_cluster\(.*\) again"):
                call()
        for read in (scan.count, scan.to_pyarrow, scan.limit(1).to_polars, scan.__arrow_c_stream__):
            with pytest.raises(errors.ClusterFailedError, match=r"call open_cluster\(.*\) again"):
                read()

    with sl.open_cluster(tmp_path) as client:
        assert client.topic("labels").record_count == 1


@pytest.mark.parametrize("brokers", [1, 3])
def test_an_existing_cluster_keeps_its_lifetime(tmp_path: Path, brokers: int) -> None:
    with sl.Cluster(tmp_path, brokers=brokers) as cluster:
        with sl.open_cluster(tmp_path) as client:
            assert client.bootstrap_servers in cluster.bootstrap_servers
        cluster.create_topic("labels")
    with sl.open_cluster(tmp_path) as client:
        assert client.topics() == ["labels"]


def test_a_new_directory_accepts_a_later_retention_limit(tmp_path: Path) -> None:
    sl.open_cluster(tmp_path / "new").close()
    with sl.Cluster(tmp_path / "new", log_retention_hours=1) as cluster:
        assert cluster.create_topic("labels").configs()["retention.ms"].value == "3600000"


@pytest.mark.skipif(sys.platform == "win32", reason="open files cannot be deleted")
def test_a_deleted_directory_starts_empty(tmp_path: Path) -> None:
    sl.open_cluster(tmp_path / "data").create_topic("labels")
    shutil.rmtree(tmp_path / "data")
    with sl.open_cluster(tmp_path / "data") as client:
        assert client.topics() == []
