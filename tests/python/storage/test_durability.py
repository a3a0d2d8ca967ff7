"""An acknowledged record is on disk: in its segment, or in the journal."""

import itertools
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import strandline as sl
from support import wire
from support.disk_faults import flip, verify
from support.hardware import FaultyHardware
from support.waiting import until

OFFSET_COMMIT = 8
VALUES = [b"order-%02d" % number for number in range(20)]


def journal_files(data_dir: Path) -> list[Path]:
    return sorted(data_dir.glob("strandline-journal-*[0-9]"))


def journal_with(data_dir: Path, value: bytes) -> Path | None:
    return next((file for file in journal_files(data_dir) if value in file.read_bytes()), None)


def write_until_journaled(producer: sl.Producer, data_dir: Path) -> None:
    """Write to `orders` until its appends go through the journal, which is created in the background."""
    numbers = itertools.count()

    def is_journaled() -> bool:
        value = b"warm-up-%06d" % next(numbers)
        producer.send("orders", value).result()
        return journal_with(data_dir, value) is not None

    until("a record is journaled", is_journaled)


def orders(source: sl.Cluster | sl.DataDir) -> list[bytes]:
    values = source.topic("orders").scan(value_format="binary").to_pyarrow()["value"].to_pylist()
    return [value for value in values if not value.startswith(b"warm-up")]


@pytest.fixture
def after_power_loss(tmp_path: Path) -> Path:
    """Return the data directory of a killed broker, whose segment has lost everything that only the journal synced."""
    data_dir = tmp_path / "data"
    with sl.Cluster(data_dir, clock="manual") as cluster, cluster.producer(compression_type="none") as producer:
        cluster.create_topic("orders", 1)
        write_until_journaled(producer, data_dir)
        [segment] = data_dir.glob("orders-0/*.log")
        synced_size = segment.stat().st_size

        for value in VALUES:
            producer.send("orders", value).result()
        cluster.brokers[0].kill()

    os.truncate(segment, synced_size)
    return data_dir


@pytest.fixture
def journaling(tmp_path: Path, hardware: FaultyHardware) -> Iterator[sl.Cluster]:
    """Start a broker process that journals the appends to `orders`."""
    with sl.Cluster(tmp_path / "data", isolation="process") as cluster:
        cluster.create_topic("orders", 1)
        with cluster.producer(compression_type="none") as producer:
            write_until_journaled(producer, tmp_path / "data")
        yield cluster


def produce_request(value: bytes, acks: int, topic: str = "orders") -> bytes:
    batch = wire.batch([wire.record(0, None, value)])
    return wire.request(wire.PRODUCE, 7, wire.produce(topic, batch, acks=acks))


def error_of(reply: bytes | str) -> int:
    [[_, error, *_]] = wire.produced(reply)
    return error


def is_appended(data_dir: Path, value: bytes) -> bool:
    return any(value in segment.read_bytes() for segment in data_dir.glob("*/*.log"))


def test_a_broker_recovers_journaled_records(after_power_loss: Path, tmp_path: Path) -> None:
    with sl.Cluster(after_power_loss) as cluster:
        assert orders(cluster) == VALUES
        with cluster.fork() as fork:
            assert orders(fork) == VALUES
        cluster.snapshot(tmp_path / "snapshot")

    assert orders(sl.open_log(tmp_path / "snapshot")) == VALUES


def test_readers_of_a_crashed_directory_see_journaled_records(after_power_loss: Path) -> None:
    assert orders(sl.open_log(after_power_loss)) == VALUES
    assert verify(after_power_loss).returncode == 0
    assert not is_appended(after_power_loss, VALUES[0]), "readers do not modify the directory"


def test_a_copy_of_a_crashed_directory_contains_the_journaled_records(after_power_loss: Path, tmp_path: Path) -> None:
    shutil.copytree(after_power_loss, tmp_path / "copy")

    with sl.Cluster(tmp_path / "copy") as cluster:
        assert orders(cluster) == VALUES


def test_a_torn_producer_snapshot_is_not_reported_as_damage(after_power_loss: Path) -> None:
    (after_power_loss / "orders-0" / f"{1:020}.snapshot").touch()

    report = verify(after_power_loss)
    assert "producer snapshot" not in report.stdout + report.stderr
    with sl.Cluster(after_power_loss, isolation="process") as cluster:
        assert orders(cluster) == VALUES
        assert not any("producer snapshot" in line for line in cluster.brokers[0].log)


def test_a_damaged_journal_is_reported_and_kept(after_power_loss: Path) -> None:
    journal = journal_with(after_power_loss, VALUES[7])
    assert journal is not None
    flip(journal, journal.read_bytes().index(VALUES[7]))

    report = verify(after_power_loss)
    assert report.returncode == 1
    assert f"the journal {journal} is damaged" in report.stdout + report.stderr
    with sl.Cluster(after_power_loss) as cluster:
        assert orders(cluster) == VALUES[:7]
    assert journal.with_suffix(".damaged").exists()


def test_a_damaged_journal_loses_nothing_if_only_the_process_crashed(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path) as cluster, cluster.producer(compression_type="none") as producer:
        cluster.create_topic("orders", 1)
        write_until_journaled(producer, tmp_path)
        for value in VALUES:
            producer.send("orders", value).result()
        cluster.brokers[0].kill()
    journal = journal_with(tmp_path, VALUES[7])
    assert journal is not None
    flip(journal, journal.read_bytes().index(VALUES[7]))

    with sl.Cluster(tmp_path) as cluster:
        assert orders(cluster) == VALUES


def test_a_clean_shutdown_removes_the_journal(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path) as cluster, cluster.producer(compression_type="none") as producer:
        cluster.create_topic("orders", 1)
        write_until_journaled(producer, tmp_path)

    assert journal_files(tmp_path) == []


@pytest.mark.parametrize("acks", [1, -1])
@pytest.mark.parametrize("size", [10, 500_000], ids=["journaled", "direct"])
def test_a_record_is_neither_acknowledged_nor_visible_before_its_sync(
    journaling: sl.Cluster, hardware: FaultyHardware, tmp_path: Path, acks: int, size: int
) -> None:
    value = b"p" * size
    with wire.Connection(journaling.bootstrap_servers) as connection:
        with hardware.fault("hung", journaling.brokers[0].pid):
            connection.send(produce_request(value, acks))
            until("the record is in the page cache", lambda: is_appended(tmp_path / "data", value))
            assert orders(journaling) == []
            assert connection.read(seconds=0.2) == "silence"
        assert error_of(connection.read()) == 0

    assert orders(journaling) == [value]


@pytest.mark.parametrize("acks", [1, -1])
@pytest.mark.parametrize("size", [10, 500_000], ids=["journaled", "direct"])
def test_a_failed_sync_acknowledges_nothing(
    journaling: sl.Cluster, hardware: FaultyHardware, acks: int, size: int
) -> None:
    [broker] = journaling.brokers
    with hardware.fault("failing", broker.pid):
        assert error_of(wire.ask(journaling.bootstrap_servers, produce_request(b"p" * size, acks))) != 0

    # A second fsync would succeed, although the kernel may have discarded the record.
    assert error_of(wire.ask(journaling.bootstrap_servers, produce_request(b"rejected", acks))) != 0
    assert orders(journaling) == []
    until("the failure is logged", lambda: any("could not sync a log" in line for line in broker.log))

    broker.kill()
    broker.start()
    with journaling.producer() as producer:
        producer.send("orders", b"accepted").result()
    assert orders(journaling)[-1] == b"accepted"


def test_a_topic_with_write_caching_does_not_wait_for_the_disk(
    journaling: sl.Cluster, hardware: FaultyHardware
) -> None:
    journaling.create_topic("metrics", 1, config={"write.caching": True})
    request = produce_request(b"cached", -1, "metrics")
    until("the first segment exists", lambda: error_of(wire.ask(journaling.bootstrap_servers, request)) == 0)

    with hardware.fault("hung", journaling.brokers[0].pid):
        assert error_of(wire.ask(journaling.bootstrap_servers, request)) == 0


def test_a_transaction_is_synced_even_on_a_topic_with_write_caching(
    journaling: sl.Cluster, hardware: FaultyHardware, tmp_path: Path
) -> None:
    """The coordinator's log is durable, so it would never replace a lost record or marker."""
    journaling.create_topic("ledger", 1, config={"write.caching": True})
    with journaling.producer(transactional_id="teller", compression_type="none") as producer, producer.transaction():
        producer.send("ledger", b"debit").result()

        with hardware.fault("hung", journaling.brokers[0].pid):
            delivery = producer.send("ledger", b"credit")
            until("the record is in the page cache", lambda: is_appended(tmp_path / "data", b"credit"))
            with pytest.raises(TimeoutError):
                delivery.result(timeout=0.2)
        assert delivery.result().offset == 1


def test_a_temporary_cluster_does_not_wait_for_the_disk(hardware: FaultyHardware) -> None:
    with sl.Cluster(isolation="process") as cluster, cluster.producer() as producer:
        cluster.create_topic("orders", 1)
        producer.send("orders", VALUES[0]).result()

        with hardware.fault("hung", cluster.brokers[0].pid):
            producer.send("orders", VALUES[1]).result()
            assert orders(cluster) == VALUES[:2]


def test_asynchronous_commits_share_a_sync(journaling: sl.Cluster, hardware: FaultyHardware, tmp_path: Path) -> None:
    """Otherwise a consumer that commits every message would be limited to one message per disk flush."""
    journaling.admin().alter_offsets("billing", {("orders", 0): 0})

    def commit_request(offset: int) -> bytes:
        group = wire.string("billing") + wire.i32(-1) + wire.string("") + wire.i64(-1)
        partition = wire.i32(0) + wire.i64(offset) + wire.string(f"commit-{offset}")
        return wire.request(OFFSET_COMMIT, 2, group + wire.array([wire.string("orders") + wire.array([partition])]))

    with wire.Connection(journaling.bootstrap_servers) as connection:
        with hardware.fault("hung", journaling.brokers[0].pid):
            connection.send(*map(commit_request, range(50)))
            until("the last commit is appended", lambda: is_appended(tmp_path / "data", b"commit-49"))
            assert connection.read(seconds=0.2) == "silence"
        assert [connection.read()[-2:] for _ in range(50)] == [wire.i16(0)] * 50

    assert journaling.admin().committed_offsets("billing")["orders", 0].offset == 49
