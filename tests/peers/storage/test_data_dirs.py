"""Our broker and `open_log` must read an Apache Kafka data directory, after a clean stop or a kill."""

import datetime as dt
import hashlib
import os
import shutil
import signal
import warnings
from dataclasses import dataclass
from pathlib import Path

import pyarrow as pa
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

import strandline as sl
from support.brokers import Broker, released_binary, start_kafka, start_strandline
from support.compare import Transcript, difference
from support.scans import CODECS, FIRST, OPEN, produce, transact
from support.tools import Tools
from support.topics import at, create, fill, wake_groups

# A killed Kafka leaves two preallocated indexes for each of its hundred partitions, which at the default size would
# take gigabytes.
SMALL_INDEXES = {"log.index.size.max.bytes": "65536"}


def listing(directory: Path) -> dict[str, tuple[int, int, str]]:
    """Return the size, modification time and content hash of every entry under a directory."""
    found = {}
    for path in sorted(directory.rglob("*")):
        stat = path.lstat()
        digest = hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else "folder"
        found[str(path.relative_to(directory))] = (stat.st_size, stat.st_mtime_ns, digest)
    return found


def populate_broker(kafka: Broker) -> list[str]:
    """Create topics that cover every codec, multiple segments, transactions and deleted records, plus a group."""
    topics = []
    for codec in CODECS:
        topics.append(create(kafka.bootstrap, f"dir-{codec}", 2, retention_ms="-1"))
        produce(kafka.bootstrap, topics[-1], codec, 60, partitions=2)
    topics.append(create(kafka.bootstrap, "dir-segments", segment_bytes="1048576", retention_ms="-1"))
    producer = Producer({**at(kafka.bootstrap), "batch.size": 16_384, "linger.ms": 1})
    for n in range(4_000):
        producer.produce(topics[-1], bytes(1_000), f"k{n}", timestamp=FIRST + n * 1_000)
    assert producer.flush(60) == 0
    topics.append(create(kafka.bootstrap, "dir-transactions", retention_ms="-1"))
    transact(kafka.bootstrap, topics[-1])
    topics.append(create(kafka.bootstrap, "dir-cut", retention_ms="-1"))
    fill(kafka.bootstrap, topics[-1], 20)
    admin = AdminClient(at(kafka.bootstrap))
    for future in admin.delete_records([TopicPartition("dir-cut", 0, 8)]).values():
        future.result(60)
    create(kafka.bootstrap, "default-retention")
    wake_groups(kafka.bootstrap)
    consumer = Consumer({**at(kafka.bootstrap), "group.id": "dir"})
    consumer.commit(offsets=[TopicPartition("dir-zstd", n, 5 + n, metadata="here") for n in (0, 1)], asynchronous=False)
    consumer.close()
    return topics


def tables(topic: sl.Topic | sl.DataDirTopic) -> list[object]:
    """Scan a topic by isolation level, time and offset, and return all the results."""
    found: list[object] = []
    for isolation in ("read_uncommitted", "read_committed"):
        scan = topic.scan(isolation_level=isolation)
        found += [scan.ranges, scan.count(), pa.table(scan)]
    for seconds in (0, 7, 1_500, 3_999, 5_000):
        start = dt.datetime.fromtimestamp(FIRST / 1000 + seconds, dt.UTC)
        try:
            scan = topic.scan(start=start, limit=3, columns=["partition", "offset", "timestamp", "key"])
        except sl.errors.OffsetOutOfRangeError as error:
            found.append(str(error))
            continue
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "ranges may include rows")
            found += [scan.ranges, scan.to_pyarrow()]
    with warnings.catch_warnings():
        # Some topics do not contain these offsets.
        warnings.filterwarnings("ignore", "end offset|topic .* is compacted")
        scan = topic.scan(start=2_345, end=2_350, columns=["offset", "key"])
    found += [scan.ranges, scan.to_pyarrow()]
    return found


def answers(bootstrap: str, tools: Tools) -> dict[str, Transcript]:
    """Return what kcat and Kafka's tools report about the test topics and group."""
    form = "%p %o %T %k %s %h\n"
    found: dict[str, Transcript] = {}
    for topic in (*(f"dir-{codec}" for codec in CODECS), "dir-cut"):
        options = ("-C", "-t", topic, "-e", "-q", "-o", "beginning", "-f", form)
        found[topic] = tools.kcat("-b", bootstrap, *options).ok().lines
    server = ("--bootstrap-server", bootstrap)
    described = tools.java("topics", *server, "--describe", "--topic", "dir-.*").ok()
    # The brokers list configs in different orders, and only Apache Kafka lists min.insync.replicas.
    found["topics"] = [
        [head, sorted(set(configs.split(",")) - {"min.insync.replicas=1"})]
        for head, _, configs in (line.partition("Configs: ") for line in described.lines)
    ]
    found["groups"] = tools.java("groups", *server, "--describe", "--group", "dir").ok().lines
    found["times"] = tools.java("get-offsets", *server, "--topic", "dir-.*", "--time", str(FIRST + 3_500)).ok().lines
    return found


@dataclass(frozen=True)
class Kept:
    """Apache Kafka's data directories, and the results that it returned while it was running."""

    dirs: dict[str, Path]
    tables: dict[str, list[object]]
    answers: dict[str, Transcript]


@pytest.fixture(scope="module")
def kept(directory: Path, tools: Tools) -> Kept:
    """The data directory of a cleanly stopped Kafka broker, and a copy in the state that a kill would leave."""
    kafka = start_kafka(directory / "data-dirs", SMALL_INDEXES)
    killed = directory / "data-dirs" / "killed"
    try:
        topics = populate_broker(kafka)
        with sl.connect(kafka.bootstrap) as client:
            given = {name: tables(client.topic(name)) for name in topics}
        before = answers(kafka.bootstrap, tools)
        with pytest.raises(sl.errors.KafkaStorageError, match=f"in use by the broker of process {kafka.process.pid},"):
            sl.open_log(kafka.data_dir)
        # The files of a suspended broker are identical to those that SIGKILL would leave.
        os.kill(kafka.process.pid, signal.SIGSTOP)
        shutil.copytree(kafka.data_dir, killed)
    finally:
        os.kill(kafka.process.pid, signal.SIGCONT)
        OPEN.clear()
        kafka.stop()
    assert len(before["dir-none"]) == 60
    assert [line.split()[1] for line in before["dir-cut"]] == [str(n) for n in range(8, 20)]
    return Kept({"stopped": kafka.data_dir, "killed": killed}, given, before)


@pytest.mark.parametrize("end", ["stopped", "killed"])
def test_open_log_on_kafka_data_dir_matches_the_live_broker(end: str, kept: Kept) -> None:
    data_dir = kept.dirs[end]
    assert len(list((data_dir / "dir-segments-0").glob("*.log"))) >= 3
    before = listing(data_dir)
    data = sl.open_log(data_dir)
    assert set(kept.tables) <= set(data.topics())
    for name, expected in kept.tables.items():
        if (end, name) == ("killed", "dir-cut"):
            # The log start offset is checkpointed only once a minute, so a killed broker may lose it.
            continue
        topic = data.topic(name)
        has_open_transaction = topic.scan().ranges != topic.scan(isolation_level="read_uncommitted").ranges
        assert bool(topic.notes) == has_open_transaction, name
        assert all("behind an open transaction" in note for note in topic.notes), name
        assert tables(topic) == expected, name
    assert "closed cleanly" in repr(data)
    assert ("not closed cleanly" in repr(data)) == (end == "killed")
    assert listing(data_dir) == before


@pytest.mark.parametrize("end", ["stopped", "killed"])
def test_our_broker_opens_a_kafka_data_dir(end: str, kept: Kept, tmp_path: Path, tools: Tools) -> None:
    ours = start_strandline(tmp_path, SMALL_INDEXES, data_dir=shutil.copytree(kept.dirs[end], tmp_path / "copy"))
    try:
        after = answers(ours.bootstrap, tools)
    finally:
        ours.stop()
    # A killed broker may lose its log start offset, so skip the results that depend on it.
    forgotten = ("dir-cut", "times") if end == "killed" else ()
    before, after = ({name: found[name] for name in found if name not in forgotten} for found in (kept.answers, after))
    if before != after:
        pytest.fail(difference(before, after, "Apache Kafka", "strandline on its files"), pytrace=False)


@pytest.mark.peer
def test_kafka_restarts_on_a_data_dir_written_by_our_broker(tmp_path: Path) -> None:
    def add(broker: Broker, value: str) -> list[bytes | None]:
        try:
            with sl.connect(broker.bootstrap) as client, client.producer() as producer:
                producer.send("orders", value).result()
                return [
                    message.value
                    for message in client.consumer("orders", auto_offset_reset="earliest", stop_at_end=True)
                ]
        finally:
            broker.stop()

    kafka = start_kafka(tmp_path / "kafka")
    create(kafka.bootstrap, "orders")
    add(kafka, "1")
    assert add(start_strandline(tmp_path, data_dir=kafka.data_dir), "2") == [b"1", b"2"]
    assert add(start_kafka(tmp_path / "kafka"), "3") == [b"1", b"2", b"3"]
    assert add(start_strandline(tmp_path, data_dir=kafka.data_dir), "4") == [b"1", b"2", b"3", b"4"]


@pytest.mark.peer
@pytest.mark.parametrize("peer", ["kafka", "previous release"])
def test_other_brokers_ignore_the_column_cache(peer: str, tmp_path: Path) -> None:
    def start() -> Broker:
        return start_kafka(tmp_path) if peer == "kafka" else start_strandline(tmp_path, binary=released_binary())

    def notes(source: sl.Cluster | sl.Client) -> list[str]:
        return source.topic("orders").to_pyarrow(value_format="json")["note"].to_pylist()

    def send(source: sl.Cluster | sl.Client, values: list[str]) -> None:
        with source.producer() as producer:
            for value in values:
                producer.send("orders", {"note": value})

    broker = start()
    create(broker.bootstrap, "orders")
    broker.stop()

    written = [f"{number:01000}" for number in range(1_000)]
    with sl.Cluster(broker.data_dir) as cluster:
        send(cluster, written)
        assert notes(cluster) == notes(cluster) == written
    assert list(broker.data_dir.glob("orders-0/*.index.part.deleted"))

    broker = start()
    try:
        with sl.connect(broker.bootstrap) as client:
            send(client, ["last"])
            assert notes(client) == [*written, "last"]
    finally:
        broker.stop()
    # The other broker may delete or compact the records, so it must not keep their cached copies.
    assert not list(broker.data_dir.glob("orders-0/*.index.part.deleted"))

    with sl.Cluster(broker.data_dir) as cluster:
        assert notes(cluster) == [*written, "last"]


def test_only_topics_from_kafka_keep_its_default_retention(kept: Kept, tmp_path: Path) -> None:
    def retention(topic: sl.Topic) -> str | None:
        return topic.configs()["retention.ms"].value

    shutil.copytree(kept.dirs["stopped"], tmp_path / "data")
    with sl.Cluster(tmp_path / "data") as cluster:
        assert retention(cluster.create_topic("new")) == "-1"
    with sl.Cluster(tmp_path / "data") as cluster:
        assert [retention(cluster.topic(name)) for name in ("default-retention", "new")] == ["604800000", "-1"]
    with sl.Cluster(tmp_path / "data", log_retention_hours=720) as cluster:
        assert retention(cluster.topic("default-retention")) == "2592000000"
