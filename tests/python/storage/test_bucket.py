"""A data directory in an object store, simulated with a `file://` URL.

Killing a broker erases its local copies.
"""

import os
import pickle
import subprocess
from pathlib import Path
from typing import Any, Literal

import confluent_kafka as ck
import polars as pl
import pytest
from pyiceberg.catalog import load_catalog

import strandline as sl
from strandline.errors import KafkaStorageError
from support.brokers import strandline_binary
from support.crashes import Serving
from support.waiting import until

TAKEN_OVER = r"was taken over by host .* at .*: only one broker can write it"
MIB = 1 << 20


@pytest.fixture
def store(tmp_path: Path) -> Path:
    return tmp_path / "my störe"


@pytest.fixture
def url(store: Path) -> str:
    return store.as_uri()


def send(cluster: sl.Cluster, topic: str, *values: bytes, **options: Any) -> None:
    with cluster.producer(**options) as producer:
        for value in values:
            producer.send(topic, value)


def values(place: sl.Cluster | sl.DataDir, topic: str) -> list[bytes]:
    found: list[bytes] = place.topic(topic).scan().to_pyarrow()["value"].to_pylist()
    return found


def size(directory: Path) -> int:
    """Return the total size of a directory, retrying if files are deleted concurrently."""
    try:
        return sum(file.stat().st_size for file in directory.rglob("*") if file.is_file())
    except FileNotFoundError:
        return size(directory)


def test_acknowledged_writes_survive_a_kill(url: str, isolation: Literal["thread", "process"]) -> None:
    with sl.Cluster(url, isolation=isolation, schema_registry=True) as first:
        assert first.data_dir == url
        first.create_topic("orders", retention_ms=-1)
        send(first, "orders", b"deleted", b"read", b"unread", acks=1)
        first.producer().send_table("typed", [{"n": 1}], value_format="avro")
        with first.consumer("orders", group_id="shop", auto_offset_reset="earliest") as consumer:
            assert [next(consumer).value, next(consumer).value] == [b"deleted", b"read"]
            consumer.commit()
        first.admin().delete_records({sl.TopicPartition("orders", 0): 1})
        first.brokers[0].kill()
    with sl.Cluster(url + "/", listen="localhost:0", schema_registry=True) as second:
        assert values(second, "orders") == [b"read", b"unread"]
        assert [message.value for message in second.consumer("orders", group_id="shop", stop_at_end=True)] == [
            b"unread"
        ]
        assert second.topic("typed").scan(value_format="avro").to_polars()["n"].to_list() == [1]


def test_open_log_needs_no_broker_and_does_not_disturb_a_running_one(url: str, store: Path) -> None:
    with sl.Cluster(url, schema_registry=True) as cluster:
        with cluster.producer(transactional_id="job") as producer, producer.transaction():
            producer.send_table("orders", [{"item": "tea"}], value_format="avro")
        scan = sl.open_log(url).topic("orders").scan(value_format="avro")
        assert pickle.loads(pickle.dumps(scan)).to_polars()["item"].to_list() == ["tea"]
        send(cluster, "deleted", b"x")
        cluster.topic("deleted").delete()
        assert "deleted" not in sl.open_log(url).topics()
        with cluster.producer(transactional_id="job") as producer, producer.transaction():
            producer.send_table("orders", [{"item": "milk"}], value_format="avro")
        cluster.brokers[0].kill()
    objects = sorted(store.rglob("*"))
    assert sl.open_log(url).sql("SELECT item FROM orders").fetchall() == [("tea",), ("milk",)]
    for command in (["scan", "orders", "--value-format", "avro"], ["find", "milk"], ["sql", "FROM orders"]):
        done = subprocess.run([strandline_binary(), *command, "--data-dir", url], capture_output=True, check=True)
        assert b"milk" in done.stdout
    assert sorted(store.rglob("*")) == objects


def test_second_broker_fences_the_first(url: str, isolation: Literal["thread", "process"]) -> None:
    first = sl.Cluster(url, isolation=isolation)
    send(first, "orders", b"kept")
    late = first.producer()
    late.send("orders", b"also kept").result()
    with sl.Cluster(url) as second:
        with pytest.raises(KafkaStorageError, match=TAKEN_OVER) as raised:
            late.send("orders", b"too late").result()
        assert isinstance(raised.value, sl.errors.ClosedError)
        assert not raised.value.retriable
        until("the first has ended", lambda: first.brokers[0].state == "died")
        with pytest.raises(KafkaStorageError, match=TAKEN_OVER) as raised:
            first.topics()
        assert not raised.value.retriable, "jobs would try again for ever"
        with pytest.raises(KafkaStorageError, match=TAKEN_OVER):
            first.close()
        assert values(second, "orders") == [b"kept", b"also kept"]


def test_idle_broker_detects_takeover_at_shutdown(url: str, tmp_path: Path) -> None:
    first = sl.Cluster(url)
    second = Serving(tmp_path, 0, {"log.dirs": url})
    try:
        assert "has not closed" in second.logged()
        with pytest.raises(KafkaStorageError, match=TAKEN_OVER):
            first.close()
        sl.Cluster(url).close()
    finally:
        assert second.stop() == 1
    assert "was taken over by host" in second.logged()


def test_open_log_on_missing_directory_raises_and_creates_nothing(url: str, store: Path) -> None:
    with pytest.raises(ValueError, match="its directory does not exist"):
        sl.open_log(url)
    assert not store.exists()


def test_multiple_brokers_and_unrelated_files_are_rejected(url: str, store: Path) -> None:
    with pytest.raises(ValueError, match="so its cluster has only one broker"):
        sl.Cluster(url, brokers=3)
    with pytest.raises(ValueError, match="so its cluster has only one broker"):
        sl.Cluster(url, controller_quorum_voters="2@localhost:1", process_roles="broker")
    store.mkdir()
    (store / "notes.txt").write_text("mine")
    with pytest.raises(KafkaStorageError, match="is not empty and is not a data directory"):
        sl.Cluster(url)
    assert [file.name for file in store.iterdir()] == ["notes.txt"]


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["backup", "backup.tar.zst"])
def test_bucket_supports_restore_fork_and_snapshot(
    url: str, tmp_path: Path, name: str, isolation: Literal["thread", "process"]
) -> None:
    records = [os.urandom(300_000) for _ in range(8)]
    with sl.Cluster(log_segment_bytes=MIB) as local:
        send(local, "orders", *records)
        local.snapshot(tmp_path / name)
    sl.Cluster(url, from_snapshot=tmp_path / name).close()
    with sl.Cluster(url, isolation=isolation) as cluster:
        with pytest.raises(sl.KafkaError, match="is not empty"):
            sl.Cluster(url, from_snapshot=tmp_path / name)
        send(cluster, "orders", b"later")
        with cluster.fork() as fork:
            assert values(fork, "orders") == [*records, b"later"]
        cluster.snapshot(tmp_path / "again")
    assert values(sl.open_log(tmp_path / "again"), "orders") == [*records, b"later"]


def test_restart_loads_no_closed_segments_and_cache_stays_bounded(url: str, tmp_path: Path) -> None:
    cache = tmp_path / "cache"
    records = [os.urandom(MIB // 4) for _ in range(160)]
    with sl.Cluster(url, log_segment_bytes=MIB) as first:
        send(first, "orders", *records)
        first.brokers[0].kill()
    with sl.Cluster(url, log_segment_bytes=MIB, bucket_cache_dir=str(cache), bucket_cache_bytes=8 * MIB) as second:
        send(second, "orders", b"one more")
        assert size(cache) < 2 * MIB
        messages = second.consumer("orders", auto_offset_reset="earliest", stop_at_end=True)
        for message, record in zip(messages, [*records, b"one more"], strict=True):
            assert message.value == record
            assert size(cache) < 14 * MIB
    assert list(cache.iterdir()) == []


def test_missing_chunk_fails_only_reads_of_the_affected_file(url: str, store: Path) -> None:
    with sl.Cluster(url, log_segment_bytes=3 * MIB // 2, bucket_journal_interval_ms=0) as first:
        first.create_topic("damaged", max_message_bytes=2 * MIB)
        send(first, "damaged", os.urandom(MIB), max_request_size=2 * MIB)
        (chunk,) = (store / "chunks").iterdir()
        send(first, "damaged", os.urandom(MIB), max_request_size=2 * MIB)
        send(first, "whole", b"tea")
    saved = chunk.read_bytes()
    chunk.unlink()
    with sl.Cluster(url) as second:
        with pytest.raises((OSError, sl.KafkaError), match=rf"chunks/{chunk.name} of damaged-0/0+\.log is missing"):
            values(second, "damaged")
        assert values(second, "whole") == [b"tea"]
        chunk.write_bytes(saved)
        assert len(values(second, "damaged")) == 2


def test_compaction_retention_and_deletion_free_the_store(url: str, store: Path) -> None:
    with sl.Cluster(url, clock="manual", log_segment_bytes=MIB, bucket_journal_interval_ms=0) as cluster:
        cluster.create_topic("compacted", cleanup_policy="compact", max_compaction_lag_ms=1000)
        cluster.create_topic("expired", retention_ms=60_000)
        with cluster.producer() as producer:
            for number in range(40):
                for topic in ("compacted", "expired", "deleted"):
                    producer.send(topic, b"%d" % number + os.urandom(300_000), key="one")
        assert size(store) > 30 * MIB
        cluster.topic("deleted").delete()
        for _ in range(3):
            cluster.clock.advance("10m")
    assert size(store / "chunks") < 2 * MIB
    assert [value[:2] for value in values(sl.open_log(url), "compacted")][-1] == b"39"
    assert values(sl.open_log(url), "expired") == []


def test_iceberg_tables_and_tiered_segments_match_log_after_kills(url: str) -> None:
    options: dict[str, Any] = {"clock": "manual", "iceberg": True, "remote_log_storage_system_enable": True}
    config = {
        "iceberg.mode": "key_value",
        "remote.storage.enable": True,
        "local.retention.bytes": MIB,
        "retention.ms": -1,
    }
    written: list[bytes] = []
    for run in range(3):
        with sl.Cluster(url, log_segment_bytes=MIB, **options) as cluster:
            if run == 0:
                cluster.create_topic("orders", config=config)
            written += [os.urandom(300_000) for _ in range(8)]
            send(cluster, "orders", *written[-8:])
            cluster.clock.advance("10m")
            table = load_catalog("topics", type="rest", uri=cluster.iceberg_catalog_url).load_table("topics.orders")
            assert pl.scan_iceberg(table).sort("offset").collect()["value"].to_list() == written
            assert values(cluster, "orders") == written
            cluster.brokers[0].kill()
    tiered = values(sl.open_log(url + "/store"), "orders")
    assert len(tiered) > 16
    assert tiered == written[: len(tiered)]


def test_an_idle_broker_writes_nothing(url: str, store: Path) -> None:
    with sl.Cluster(url, clock="manual") as cluster:
        send(cluster, "orders", b"tea")
        cluster.clock.advance("2h")
        send(cluster, "orders", b"milk")
        cluster.clock.advance("2m")
        cluster.create_topic("first")
        before = len(list((store / "journal").iterdir()))
        cluster.clock.advance("30m")
    # The journal object written at shutdown would contain any changes made while idle.
    *_, last = sorted((store / "journal").iterdir())
    assert len(list((store / "journal").iterdir())) <= before + 2
    assert last.stat().st_size < 4096


def last_round(store: Path) -> int:
    return max(int(path.stem.partition("-")[2]) for path in (store / "journal").iterdir())


def test_pipelined_produces_and_commits_share_rounds_in_order(url: str, store: Path) -> None:
    records = [b"%d" % number for number in range(2000)]
    with sl.Cluster(url) as cluster:
        cluster.create_topic("orders")
        config: dict[str, Any] = {"bootstrap.servers": cluster.bootstrap_servers}
        producer = ck.Producer({**config, "batch.num.messages": 1})
        for record in records:
            producer.produce("orders", record)
        assert producer.flush(60) == 0
        assert values(cluster, "orders") == records
        consumer = ck.Consumer({**config, "group.id": "shop"})
        consumer.commit(offsets=[ck.TopicPartition("orders", 0, 0)], asynchronous=False)
        before = last_round(store)
        for offset in range(1, 501):
            consumer.commit(offsets=[ck.TopicPartition("orders", 0, offset)])
        consumer.commit(offsets=[ck.TopicPartition("orders", 0, 501)], asynchronous=False)
        assert consumer.committed([ck.TopicPartition("orders", 0)], 60)[0].offset == 501
        consumer.close()
        assert last_round(store) - before < 250


def test_invalid_settings_do_not_stop_the_running_broker(url: str, store: Path) -> None:
    valid: dict[str, Any] = {"remote_log_storage_system_enable": True}
    mistakes: list[tuple[dict[str, Any], str]] = [
        ({"node_id": 7}, "node.id"),
        ({"remote_log_storage_system_enable": False}, "orders is tiered"),
        ({"object_store_url": "ftp://typo"}, "object.store.url"),
        ({"advertised_listeners": "PLAINTEXT://0.0.0.0:1"}, "advertised.listeners"),
        ({"iceberg_catalog_client_options": "typo"}, "iceberg.catalog.client.options"),
    ]
    with sl.Cluster(url, **valid) as cluster:
        cluster.create_topic("orders", remote_storage_enable=True)
        for mistake, expected in mistakes:
            with pytest.raises(sl.KafkaError, match=expected):
                sl.Cluster(url, **(valid | mistake))
        assert len(list((store / "writers").iterdir())) == 1
        assert cluster.producer().send("orders", "tea").result().offset == 0


def write_tiered(data_dir: str | Path, **config: Any) -> list[bytes]:
    """Write seven records, of which the first six end up only in tiered storage."""
    records = [b"record %d." % number + b"x" * 300_000 for number in range(7)]
    with sl.Cluster(data_dir, clock="manual", remote_log_storage_system_enable=True, **config) as cluster:
        topic = cluster.create_topic("orders", remote_storage_enable=True, local_retention_bytes=1, segment_bytes=MIB)
        # One batch per record puts three records into each segment.
        send(cluster, "orders", *records, batch_size=0)
        cluster.clock.advance("1m")
        cluster.clock.advance("10m")
        assert topic.local_size < MIB // 2
        cluster.admin().delete_records({sl.TopicPartition("orders", 0): 1})
    return records


def test_a_reader_includes_tiered_records(url: str, store: Path) -> None:
    records = write_tiered(url)[1:]
    topic = sl.open_log(url).topic("orders")
    assert topic.notes == []
    assert topic.size // 300_000 == 7
    # The first record of that hour was deleted.
    with pytest.raises(sl.errors.OffsetOutOfRangeError, match="deleted records 0 to 1"):
        topic.scan("1h")
    for scan in (topic.scan(), pickle.loads(pickle.dumps(topic.scan()))):
        assert scan.to_pyarrow()["value"].to_pylist() == records
    for command in (["scan", "orders"], ["find", "record 2."]):
        done = subprocess.run([strandline_binary(), *command, "--data-dir", url], capture_output=True, check=True)
        assert b"record 2." in done.stdout
    min(store.glob("store/*/orders-*/0/0*")).unlink()
    with pytest.raises((OSError, sl.KafkaError), match="is damaged, because a remote segment of orders-0"):
        topic.to_pyarrow()


@pytest.mark.parametrize("in_bucket", [False, True])
def test_a_reader_reports_tiered_records_in_another_store(
    url: str, tmp_path: Path, caplog: pytest.LogCaptureFixture, in_bucket: bool
) -> None:
    data_dir = url if in_bucket else tmp_path / "data"
    records = write_tiered(data_dir, object_store_url=str(tmp_path / "remote"))
    assert sl.open_log(data_dir).sql("SELECT count(*) FROM orders").fetchall() == [(1,)]
    assert "orders-0: offsets 1 to 5 are omitted" in caplog.text
    assert values(sl.open_log(tmp_path / "remote"), "orders") == records[1:6]


def test_a_reader_reports_an_open_transaction_and_a_mistyped_url(url: str) -> None:
    with sl.Cluster(url) as cluster, cluster.producer(transactional_id="job") as producer, producer.transaction():
        producer.send("orders", "open").result()
        send(cluster, "orders", b"behind it")
        topic = sl.open_log(url).topic("orders")
    (note,) = topic.notes
    assert note.startswith("orders-0: offsets 0 to 1 are behind an open transaction")
    assert repr(topic).endswith("incomplete: see its notes")
    with pytest.raises(ValueError, match="check the URL for typos"):
        sl.open_log(url + "/journal")
