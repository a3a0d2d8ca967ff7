"""Tests for reading a stopped broker's data directory as tables, without modifying it."""

import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pyarrow as pa
import pytest

import strandline as sl

T0 = 1_357_000_000_000
BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")


def listing(directory: Path) -> dict[str, tuple[int, int, str]]:
    """Return the size, modification time and content hash of every file in a directory."""
    found = {}
    for path in sorted(directory.rglob("*")):
        stat = path.lstat()
        digest = hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else "folder"
        found[str(path.relative_to(directory))] = (stat.st_size, stat.st_mtime_ns, digest)
    return found


def fill(client: sl.Cluster | sl.Client, count: int = 300) -> None:
    """Fill three partitions, using each compression codec in turn."""
    client.create_topic("flights", num_partitions=3, retention_ms=-1)
    for turn, codec in enumerate(("none", "gzip", "snappy", "lz4", "zstd")):
        with client.producer(compression_type=codec, linger_ms=5) as producer:
            for n in range(turn * count // 5, (turn + 1) * count // 5):
                value = None if n % 7 == 0 else json.dumps({"n": n, "carrier": "UA" if n % 2 else "AA"})
                headers = {"n": str(n)} if n % 3 == 0 else None
                producer.send("flights", value, key=f"k{n}", partition=n % 3, timestamp=T0 + n * 1000, headers=headers)


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, pa.Table]:
    """Return a closed cluster's data directory, and the records of its topic."""
    data_dir = tmp_path_factory.mktemp("stopped")
    with sl.Cluster(data_dir, log_segment_bytes=1 << 20) as cluster:
        fill(cluster)
        return data_dir, cluster.topic("flights").scan().to_pyarrow()


@pytest.mark.filterwarnings("ignore:ranges may include rows")
def test_open_log_reads_topics_without_modifying_directory(stopped: tuple[Path, pa.Table]) -> None:
    data_dir, table = stopped
    before = listing(data_dir)
    data = sl.open_log(data_dir)
    assert data.path == data_dir
    assert data.topics() == ["flights"]
    assert "__cluster_metadata" in data.topics(internal=True)
    topic = data.topic("flights")
    assert (topic.name, topic.record_count, topic.notes) == ("flights", 300, [])
    assert topic.ranges == {0: (0, 100), 1: (0, 100), 2: (0, 100)}
    scan = topic.scan()
    assert scan.to_pyarrow() == table
    assert scan.count() == 300
    assert topic.scan(start=T0_ISO, partitions=[1]).ranges == {1: (10, 100)}
    columns = topic.scan(value_format="json", columns=["offset", "carrier"], partitions=[0], end=3).to_polars()
    assert columns.rows() == [(0, None), (1, "UA"), (2, "AA")]
    assert [row for part in scan.splits(4) for row in part.to_pyarrow().to_pylist()] == table.to_pylist()
    assert listing(data_dir) == before


# Thirty seconds after the first record: the offset is 10 in each partition.
T0_ISO = "2013-01-01T00:27:10Z"


def test_a_data_dir_and_its_topics_have_a_repr(stopped: tuple[Path, pa.Table]) -> None:
    data = sl.open_log(stopped[0])
    assert repr(data) == f"DataDir '{stopped[0]}': 1 topic, 3 partitions, of node 1, closed cleanly"
    topic = data.topic("flights")
    assert re.fullmatch(r"Topic 'flights' in a data dir: 3 partitions, 300 records, \d+\.\d kB", repr(topic))
    assert topic.size > 1000


def test_table_remains_valid_after_data_dir_is_deleted(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path / "data") as cluster:
        fill(cluster)
        expected = cluster.topic("flights").scan(binary="view").to_pyarrow()
    data = sl.open_log(tmp_path / "data")
    table = pa.table(data.topic("flights").scan())
    for path in sorted((tmp_path / "data").rglob("*"), reverse=True):
        path.rmdir() if path.is_dir() else path.unlink()
    assert table == expected


def test_log_is_read_to_last_complete_batch_after_kill(tmp_path: Path) -> None:
    data_dir = tmp_path / "data"
    command = [BINARY, "serve", "--listen", "127.0.0.1:0", "--data-dir", str(data_dir)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as broker:
        assert broker.stdout
        found = re.search(r"(\S+:\d+)", broker.stdout.readline())
        assert found
        client = sl.connect(found[1])
        fill(client)
        table = client.topic("flights").scan(binary="view").to_pyarrow()
        with pytest.raises(sl.errors.KafkaStorageError, match=f"in use by the broker of process {broker.pid},"):
            sl.open_log(data_dir)
        client.close()
        broker.send_signal(signal.SIGKILL)
    before = listing(data_dir)
    topic = sl.open_log(data_dir).topic("flights")
    assert (pa.table(topic.scan()), topic.notes) == (table, [])
    assert "not closed cleanly" in repr(sl.open_log(data_dir))
    assert listing(data_dir) == before

    # An incomplete write, as after a power loss.
    (log,) = (data_dir / "flights-1").glob("*.log")
    whole = log.read_bytes()
    log.write_bytes(whole + whole[:70])
    before = listing(data_dir)
    topic = sl.open_log(data_dir).topic("flights")
    assert pa.table(topic.scan()) == table
    (note,) = topic.notes
    assert re.match(rf"flights-1: .* is valid up to byte {len(whole)} of {len(whole) + 70}, offset 100: ", note), note
    assert repr(topic).endswith(", damaged: see its notes")
    assert listing(data_dir) == before


def test_an_unreadable_data_dir_is_reported(
    tmp_path: Path, stopped: tuple[Path, pa.Table], cluster: sl.Cluster
) -> None:
    with pytest.raises(FileNotFoundError, match="nowhere"):
        sl.open_log(tmp_path / "nowhere")
    with pytest.raises(ValueError, match=r"is not a data directory: it contains neither meta\.properties"):
        sl.open_log(tmp_path)
    with pytest.raises(ValueError, match="it is a partition directory"):
        sl.open_log(stopped[0] / "flights-0")
    with pytest.raises(sl.errors.KafkaStorageError, match=f"in use by the broker of process {os.getpid()},"):
        sl.open_log(cluster.data_dir)
    data = sl.open_log(stopped[0])
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match=r"topic trains: .* has flights"):
        data.topic("trains")
    with pytest.raises(ValueError, match="which needs a running cluster"):
        data.topic("flights").scan(start=sl.committed("group"))
    with pytest.raises(ValueError, match="has no partition 7"):
        data.topic("flights").scan(partitions=[7])


def test_a_topic_that_was_never_used_is_empty_but_a_lost_one_is_missing(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path) as cluster, cluster.producer() as producer:
        cluster.create_topic("unused", num_partitions=2)
        cluster.admin().delete_topics([cluster.create_topic("deleted").name])
        producer.send("lost", "order")
    shutil.rmtree(tmp_path / "lost-0")

    data = sl.open_log(tmp_path)
    assert data.topics() == ["unused"]
    assert data.topic("unused").scan(partitions=[1]).count() == 0
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError):
        data.topic("lost")
