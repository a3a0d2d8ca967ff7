"""Tests that a time range returns every late record, and reads little more than it returns."""

import datetime as dt
import pickle
import random
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from support.link import Link, linked_cluster

FIRST = dt.datetime(2024, 1, 1, tzinfo=dt.UTC)
HOUR_ROWS = 1000
HOURS = 60
#: The offsets of two blocks of time bounds, each of which ends with a whole batch.
TWO_BLOCKS = 2 * (4096 + 1000)


def hour(number: int) -> dt.datetime:
    return FIRST + dt.timedelta(hours=number)


def load(cluster: sl.Cluster, name: str, hours: list[int], **configs: Any) -> sl.Topic:
    """Create a topic with one row for each entry of `hours`."""
    topic = cluster.create_topic(name, **configs)
    times = pa.array([int(FIRST.timestamp() * 1000) + number * 3_600_000 for number in hours], pa.timestamp("ms"))
    table = pa.table({"at": times, "n": range(len(hours)), "text": pa.repeat("x" * 60, len(hours))})
    with cluster.producer(batch_size=16_384) as producer:
        producer.send_table(topic, table, timestamp="at", value=["n", "text"])
    return topic


def hours_with_a_late_row() -> list[int]:
    """Return sorted hours, except that a row of hour 1 arrives in the middle of the last batch."""
    hours = [row // HOUR_ROWS for row in range(HOURS * HOUR_ROWS)]
    hours[-2] = 1
    return hours


def offsets_read(scan: sl.Scan) -> int:
    """Read a scan, and return the number of offsets that its reader has covered."""
    progress: list[int] = []
    scan.to_pyarrow(progress=lambda done, _total: progress.append(done))
    return max(progress)


def check_hour_one(topic: sl.Topic | sl.DataDirTopic) -> None:
    scan = topic.scan(hour(1), hour(2), value_format="json")
    assert scan.to_pyarrow()["n"].to_pylist() == [*range(HOUR_ROWS, 2 * HOUR_ROWS), HOURS * HOUR_ROWS - 2]
    assert offsets_read(scan) <= TWO_BLOCKS


@pytest.fixture(scope="module")
def linked() -> Iterator[tuple[sl.Cluster, Link]]:
    with linked_cluster() as (cluster, link):
        load(cluster, "readings", hours_with_a_late_row())
        yield cluster, link


def test_an_hour_skips_the_other_blocks_in_process(linked: tuple[sl.Cluster, Link]) -> None:
    cluster, _ = linked
    check_hour_one(cluster.topic("readings"))


@pytest.mark.parametrize("reader", ["scan", "pickled", "sql", "where", "find"])
def test_an_hour_downloads_a_fraction_of_a_remote_topic(linked: tuple[sl.Cluster, Link], reader: str) -> None:
    _, link = linked
    with sl.connect(link.address) as client:
        topic = client.topic("readings")
        link.reset()
        assert topic.scan().count() == HOURS * HOUR_ROWS
        topic_bytes = link.downloaded

        link.reset()
        if reader == "scan":
            rows = topic.scan(hour(1), hour(2)).count()
        elif reader == "pickled":
            rows = pickle.loads(pickle.dumps(topic.scan(hour(1), hour(2)))).count()
        elif reader == "sql":
            [(rows,)] = client.sql("SELECT count(n) FROM readings", start=hour(1), end=hour(2)).fetchall()
        elif reader == "where":
            query = "SELECT count(n) FROM readings WHERE timestamp BETWEEN '2024-01-01 01:00' AND '2024-01-01 01:59'"
            [(rows,)] = client.sql(query).fetchall()
        else:
            rows = len(client.find("xxx", topics="readings", start=hour(1), end=hour(2)))

    assert rows == HOUR_ROWS + 1
    assert link.downloaded < topic_bytes / 2


def test_a_search_since_a_time_skips_a_later_backfill(linked: tuple[sl.Cluster, Link]) -> None:
    cluster, link = linked
    load(cluster, "backfilled", [5, *[0] * 40_000, 5])
    with sl.connect(link.address) as client:
        link.reset()
        assert len(client.find("xxx", topics="backfilled", start=hour(5))) == 2
    assert link.downloaded < 40_000 * 60 / 2


@pytest.mark.parametrize("is_saved", [True, False])
def test_an_hour_skips_the_other_blocks_after_a_restart(tmp_path: Path, is_saved: bool) -> None:
    with sl.Cluster(tmp_path) as cluster:
        load(cluster, "readings", hours_with_a_late_row())
    [saved] = tmp_path.glob("**/readings-0/segment-checkpoint.part.deleted")
    if not is_saved:
        saved.unlink()

    check_hour_one(sl.open_log(tmp_path).topic("readings"))
    with sl.Cluster(tmp_path) as cluster:
        check_hour_one(cluster.topic("readings"))


def test_an_hour_skips_the_other_blocks_of_tiered_segments(tmp_path: Path) -> None:
    store = tmp_path / "store"
    settings: dict[str, Any] = {"remote_log_storage_system_enable": True, "object_store_url": str(store)}
    tiered = {"remote_storage_enable": True, "segment_bytes": 2 << 20, "local_retention_bytes": 1}
    with sl.Cluster(tmp_path / "data", clock="manual", **settings) as cluster:
        # Later rows close the segment with the late row.
        topic = load(cluster, "readings", [*hours_with_a_late_row(), *[HOURS] * 30_000], **tiered)
        cluster.clock.advance("31s")
        cluster.clock.advance("5m")
        local_start = min(int(path.stem) for path in tmp_path.glob("data/**/readings-0/*.log"))
        assert local_start >= HOURS * HOUR_ROWS

        check_hour_one(topic)
        with sl.connect(cluster.bootstrap_servers) as client:
            check_hour_one(client.topic("readings"))
    check_hour_one(sl.open_log(f"file://{store}").topic("readings"))


def test_a_late_record_is_found_beyond_large_batches_without_matches(cluster: sl.Cluster, topic: sl.Topic) -> None:
    # Each batch spans the time range, so none can be skipped. Together they exceed a reader's buffer.
    with cluster.producer(compression_type="lz4", batch_size=1_000_000, linger_ms=10_000) as producer:
        for _ in range(72):
            producer.send(topic, "early", timestamp=hour(0))
            producer.send(topic, bytes(500_000), timestamp=hour(5))
        producer.send(topic, "last", timestamp=hour(1))

    assert topic.scan(hour(1), hour(2), binary="view").to_pyarrow()["value"].to_pylist() == [b"last"]


def test_time_ranges_equal_a_filter_of_the_whole_topic(tmp_path: Path) -> None:
    rng = random.Random(0)

    def check(topic: sl.Topic | sl.DataDirTopic) -> None:
        columns = ["partition", "offset", "timestamp"]
        for isolation in ("read_committed", "read_uncommitted"):
            everything = topic.scan(columns=columns, isolation_level=isolation).to_polars()
            first = rng.randrange(5)
            start = hour(first)
            end = hour(first + rng.randrange(1, 3))
            expected = everything.filter(everything["timestamp"].is_between(start, end, closed="left"))

            scan = topic.scan(start, end, columns=columns, isolation_level=isolation)
            assert scan.to_polars().equals(expected)
            assert sum(part.count() for part in scan.splits(3)) == expected.height
            assert len(scan.tail(5)) == min(5, expected.height)

    def send(producer: sl.Producer) -> None:
        times = [hour(rng.randrange(6))] * 4100
        times[rng.randrange(4100)] = hour(rng.randrange(6))
        table = pa.table({"at": times, "n": range(4100)})
        producer.send_table("events", table, timestamp="at", partition=rng.randrange(2))

    for is_first_run in (True, False):
        with sl.Cluster(tmp_path) as cluster, sl.connect(cluster.bootstrap_servers) as client:
            if is_first_run:
                cluster.create_topic("events", 2)
            with cluster.producer(transactional_id="loader", compression_type="lz4") as producer:
                for _ in range(4):
                    with suppress(InterruptedError), producer.transaction():
                        send(producer)
                        producer.flush()
                        if rng.random() < 0.3:
                            raise InterruptedError
            # The next transaction waits for the markers of the last one.
            with cluster.producer(transactional_id="loader") as producer, producer.transaction():
                pass

            check(cluster.topic("events"))
            check(client.topic("events"))
    check(sl.open_log(tmp_path).topic("events"))
