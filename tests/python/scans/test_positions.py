"""Tests for scan bounds: offsets, times, `head` and `tail`, and committed consumer group positions."""

import datetime as dt
import json
import pickle
import random
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl

START = dt.datetime(2024, 1, 1, tzinfo=dt.UTC)
MILLIS = 1_600_000_000_000


@pytest.fixture
def topic(new_topic: Callable[..., sl.Topic]) -> sl.Topic:
    """Return a topic that accepts old timestamps without a warning."""
    return new_topic(retention_ms=-1)


def day(number: int) -> dt.datetime:
    return START + dt.timedelta(days=number)


@pytest.fixture
def ten(cluster: sl.Cluster, topic: sl.Topic) -> sl.Topic:
    with cluster.producer() as producer:
        producer.send_table(topic.name, [{"n": n} for n in range(10)])
    return topic


@pytest.fixture
def client(cluster: sl.Cluster) -> Iterator[sl.Client]:
    with sl.connect(cluster.bootstrap_servers) as client:
        yield client


@pytest.mark.parametrize("compression", ["none", "lz4"])
def test_time_range_scan_returns_exactly_matching_rows(
    cluster: sl.Cluster, client: sl.Client, new_topic: Callable[..., sl.Topic], compression: str
) -> None:
    topic, days = new_topic(3, retention_ms=-1), random.Random(1).choices(range(8), k=300)
    rows = [{"when": day(number), "n": n, "key": str(n)} for n, number in enumerate(days)]
    with cluster.producer(compression_type=compression, batch_size=200) as producer:
        producer.send_table(topic.name, rows, key="key", timestamp="when")
    for source in (topic, client.topic(topic.name)):
        for first, last in [(2, 3), (0, 1), (5, 9), (4, 4), (6, 2), (None, 3), (6, None)]:
            start, end = "earliest" if first is None else day(first), "latest" if last is None else day(last)
            scan = source.scan(start, end, value_format="json")
            expected = [n for n, number in enumerate(days) if (first or 0) <= number < (last or 9)]
            assert (sorted(scan.to_polars()["n"]), scan.count()) == (expected, len(expected))
    scan = topic.scan(day(2), day(3))
    assert sum(pickle.loads(pickle.dumps(part)).count() for part in scan.splits(3)) == days.count(2)
    assert topic.scan().since(day(7)).count() == days.count(7)
    assert len(scan.tail(4)) == len(scan.head(4)) == 4


def test_a_large_remote_topic_is_searched_to_its_end(
    cluster: sl.Cluster, client: sl.Client, new_topic: Callable[..., sl.Topic]
) -> None:
    topic = new_topic(retention_ms=-1)
    with cluster.producer() as producer:
        for number in [1, *[5] * 60, 1]:
            producer.send(topic.name, bytes(500_000), timestamp=day(number))
    remote = client.topic(topic.name)
    assert remote.scan(day(1), day(2)).count() == topic.scan(day(1), day(2)).count() == 2
    topic.delete()


def test_a_filter_applies_after_the_limit(ten: sl.Topic) -> None:
    scan = ten.scan(limit=5)
    assert scan.scan_polars().filter(pl.col("offset") > 2).collect()["offset"].to_list() == [3, 4]
    assert scan.to_duckdb().filter('"offset" > 2').select('"offset"').fetchall() == [(3,), (4,)]


@pytest.mark.parametrize("integer", [np.int64, np.uint8, pa.scalar], ids=["int64", "uint8", "arrow"])
def test_numpy_and_arrow_integers_are_accepted_as_integers(cluster: sl.Cluster, ten: sl.Topic, integer: Any) -> None:
    zero, seven, name = integer(0), integer(7), (ten.name, integer(0))
    assert (ten.scan(seven).count(), ten.scan(end=seven).count(), ten.scan({zero: seven}).count()) == (3, 7, 3)
    assert ten.scan(partitions=[zero], limit=seven, batch_rows=seven).count() == len(ten.head(seven)) == 7
    with ten.stream(seven, max_wait=zero) as stream:
        assert next(stream)["offset"][0].as_py() == 7
    cluster.admin().alter_offsets(ten.name, {name: seven})
    assert ten.scan(sl.committed(ten.name)).count() == 3
    with cluster.producer(linger_ms=zero) as producer:
        assert producer.send_table(ten.name, [{"n": seven}], partition=zero).rows == 1
        with pytest.raises(TypeError, match=r"str\(7\) for text, or struct.pack\('>q', 7\)"):
            producer.send(ten.name, seven)
        with pytest.raises(TypeError, match=r"Write struct.pack\('>q', 7\) to match the int64 keys of send_table"):
            producer.send(ten.name, key=seven)
    with sl.Cluster(clock="manual", auto_create_topics_enable=np.False_) as manual:
        before = manual.clock.timestamp
        manual.clock.advance(seven)
        manual.clock.advance(np.timedelta64(1, "s"))
        assert manual.clock.timestamp == before + 8000


def test_start_accepts_library_arrays_and_time_scalars(ten: sl.Topic) -> None:
    after = ten.scan(limit=7).to_pandas().groupby("partition")["offset"].max() + 1
    for start in (after, (7,), np.array([7]), pl.Series([7]), pa.array([7]), {sl.TopicPartition(ten.name, 0): 7}):
        assert ten.scan(start).count() == 3
    for start in (np.timedelta64(1, "h"), pd.Timedelta("1h"), pa.scalar(START), np.datetime64("2024-01-01")):
        assert ten.scan(start).count() == 10


@pytest.mark.parametrize(
    ("position", "error"),
    [
        ("40", "could be an offset or a time"),
        (-5, r"cannot be negative.*tail\(5\)"),
        ({0: -1}, "of partition 0 is -1"),
        ([1.5], "must be an integer"),
        (1_704_067_200, "as an offset .* looks like a time.*'s'"),
        (np.int64(1_704_067_200_000), "as an offset .* looks like a time.*'ms'"),
        (2**70, "63 bits"),
        (dt.timedelta(hours=-1), "is ambiguous"),
    ],
)
def test_ambiguous_position_is_rejected(topic: sl.Topic, position: Any, error: str) -> None:
    for what in ("start", "end"):
        with pytest.raises(ValueError, match=f"{what} .*{error}"):
            topic.scan(**{what: position})


@pytest.mark.parametrize("position", [{0: MILLIS}, [MILLIS]])
def test_timestamp_as_partition_offset_is_rejected(topic: sl.Topic, position: Any) -> None:
    for side in ("start", "end"):
        with pytest.raises(ValueError, match="looks like a time"):
            topic.scan(**{side: position})


def test_date_with_zone_but_no_time_is_rejected(topic: sl.Topic) -> None:
    with pytest.raises(ValueError, match="ISO 8601"):
        topic.scan(start="2013-01-01+09:00")


@pytest.mark.parametrize("text", ["2013-01-01T12:00,5", "2013-01-01 12.30", "20130101T1200.5"])
def test_fractional_hours_and_minutes_are_rejected(topic: sl.Topic, text: str) -> None:
    with pytest.raises(ValueError, match="ISO 8601"):
        topic.scan(start=text)


def test_head_and_tail_return_first_and_newest_rows(twenty: sl.Topic) -> None:
    assert twenty.head(3, value_format="json").to_polars()["n"].to_list() == [0, 2, 4]
    for rows in (0, 1, 3, 13, 99):
        assert sorted(twenty.tail(rows, value_format="json").to_polars()["n"]) == list(range(max(20 - rows, 0), 20))
    assert twenty.scan(value_format="json", limit=7).tail(2).to_polars()["n"].to_list() == [10, 12]
    with pytest.raises(ValueError, match="rows is -1"):
        twenty.head(-1)


def test_narrowing_head_stays_within_its_rows(topic: sl.Topic, put: Callable[..., None]) -> None:
    for number in range(5):
        put("x", timestamp=1_700_000_000_000 + number)
    for part in (topic.head(2).since(1_700_000_000_001), topic.head(2).within({0: (1, 5)})):
        assert part.to_pyarrow()["offset"].to_pylist() == [1]


def test_tail_positions_cover_all_partitions(new_topic: Callable[..., sl.Topic], producer: sl.Producer) -> None:
    topic = new_topic(partitions=3)
    producer.send_table(topic.name, [{"p": n % 2, "n": n} for n in range(6)], partition="p")
    assert topic.tail(1).positions == {0: 3, 1: 3, 2: 0}


def test_with_block_commits_scan_only_on_success(cluster: sl.Cluster, twenty: sl.Topic) -> None:
    group = sl.committed(twenty.name)
    with pytest.raises(ZeroDivisionError), twenty.scan(group):
        raise ZeroDivisionError
    with twenty.scan(group).drop("headers") as new, cluster.producer() as producer:
        producer.send(twenty.name, "during the run", partition=1).result()
        assert new.to_pyarrow().num_rows == 20
    assert (twenty.scan(group).count(), twenty.scan(group, partitions=[0]).count()) == (1, 0)
    for scan in (twenty.scan(), twenty.scan(group).limit(1), twenty.scan(group, "1h"), twenty.scan(group).head()):
        with pytest.raises(ValueError, match=r"no group|would skip"), scan:
            pytest.fail("the block must not run")
    cluster.admin().delete_records({(twenty.name, 1): twenty.latest_offsets()[1]})
    with pytest.raises(sl.errors.OffsetOutOfRangeError, match="alter_offsets"):
        twenty.scan(group)


def test_positions_survive_json(cluster: sl.Cluster, twenty: sl.Topic) -> None:
    scan = twenty.scan()
    positions, ranges = json.loads(json.dumps([scan.positions, scan.ranges]))
    with cluster.producer() as producer:
        producer.send(twenty.name, "new")
    assert (twenty.scan(positions).count(), twenty.scan().within(ranges).count()) == (1, 20)
    with twenty.stream(positions, max_wait=0) as stream:
        assert next(stream).num_rows == 1
        assert twenty.scan(json.loads(json.dumps(stream.positions))).count() == 0


def test_end_before_committed_offset_does_not_rewind_group(topic: sl.Topic, put: Callable[..., None]) -> None:
    put(*"abcdef")
    counts = []
    for end in ("latest", 2, "earliest", "latest"):
        with topic.scan(sl.committed(topic.name), end) as scan:
            counts.append(scan.to_pyarrow().num_rows)
    assert counts == [6, 0, 0, 0]
    assert topic.scan({0: 4}, 2).positions == {0: 4}


def test_positions_beyond_the_end_raise(topic: sl.Topic, put: Callable[..., None]) -> None:
    put("x", "y")
    assert topic.scan({"0": 2}).count() == 0
    with pytest.raises(sl.errors.OffsetOutOfRangeError, match=r"offset 5 of .* ends at 2.*'earliest'"):
        topic.scan({"0": 5})


def test_positions_of_deleted_records_raise(cluster: sl.Cluster, topic: sl.Topic, put: Callable[..., None]) -> None:
    put(*"abcd")
    cluster.admin().delete_records({(topic.name, 0): 3})
    with pytest.raises(sl.errors.OffsetOutOfRangeError, match="starts at offset 3"):
        topic.scan({"0": 1})


def test_positions_never_move_backward(cluster: sl.Cluster, topic: sl.Topic, producer: sl.Producer) -> None:
    nightly = sl.committed(topic.name)
    producer.send(topic.name, "a").result()
    older = topic.scan(nightly)
    with cluster.producer(transactional_id=topic.name) as other, other.transaction():
        other.send(topic.name, "b").result()
        producer.send(topic.name, "c").result()
        assert topic.scan([3]).positions == topic.stream([3]).positions == {0: 3}
        topic.scan(nightly, isolation_level="read_uncommitted").commit()
        topic.scan(nightly).commit()
        assert cluster.admin().committed_offsets(topic.name)[topic.name, 0].offset == 3
        with pytest.raises(sl.errors.IllegalGenerationError, match="another run has moved"):
            older.commit()
        assert cluster.admin().committed_offsets(topic.name)[topic.name, 0].offset == 3


def test_commit_rejects_recreated_topic(cluster: sl.Cluster, topic: sl.Topic, producer: sl.Producer) -> None:
    producer.send(topic.name, "a").result()
    scan = topic.scan(sl.committed(topic.name))
    cluster.admin().delete_topics([topic.name])
    cluster.create_topic(topic.name)
    with pytest.raises(sl.KafkaError, match="recreated"):
        scan.commit()


@pytest.mark.parametrize("group_id", [None, "later"])
def test_a_stream_waits_for_its_start_time(topic: sl.Topic, producer: sl.Producer, group_id: str | None) -> None:
    start = np.datetime64(MILLIS + 5, "ms")
    with topic.stream(start, value_format="json", headers=False, max_wait=0, group_id=group_id) as stream:
        producer.send_table(topic.name, [{"n": n, "at": MILLIS + n} for n in (0, 9, 1)], timestamp="at")
        batch = next(stream)
        assert (batch["n"].to_pylist(), "headers" in batch.schema.names) == ([9, 1], False)
