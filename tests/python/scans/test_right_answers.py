"""A scan has the rows that its arguments appear to name, and nothing disappears without a warning."""

import asyncio
import datetime as dt
import pickle
import random
import subprocess
import sys
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl

NewTopic = Callable[..., sl.Topic]
START = dt.datetime(2024, 1, 1, tzinfo=dt.timezone.utc)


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
def test_a_scan_between_times_has_exactly_their_rows(
    cluster: sl.Cluster, client: sl.Client, new_topic: NewTopic, compression: str
) -> None:
    topic, days = new_topic(3, retention_ms=-1), random.Random(1).choices(range(8), k=300)
    rows = [{"when": day(number), "n": n, "key": str(n)} for n, number in enumerate(days)]
    with cluster.producer(compression_type=compression, batch_size=200) as producer:
        producer.send_table(topic.name, rows, key="key", timestamp="when")
    for source in (topic, client.topic(topic.name)):
        for first, last in [(2, 3), (0, 1), (5, 9), (4, 4), (6, 2), (None, 3), (6, None)]:
            start, end = "earliest" if first is None else day(first), "latest" if last is None else day(last)
            scan = source.scan(start, end, value="json")
            right = [n for n, number in enumerate(days) if (first or 0) <= number < (last or 9)]
            assert (sorted(scan.to_polars()["n"]), scan.count()) == (right, len(right))
    scan = topic.scan(day(2), day(3))
    assert sum(pickle.loads(pickle.dumps(part)).count() for part in scan.splits(3)) == days.count(2)
    assert topic.scan().since(day(7)).count() == days.count(7)
    assert len(scan.tail(4)) == len(scan.head(4)) == 4


def test_a_large_remote_topic_is_searched_on_request(
    cluster: sl.Cluster, client: sl.Client, new_topic: NewTopic
) -> None:
    topic = new_topic(retention_ms=-1)
    with cluster.producer() as producer:
        for number in [1, *[5] * 60, 1]:
            producer.send(topic.name, bytes(500_000), timestamp=day(number))
    remote = client.topic(topic.name)
    with pytest.warns(UserWarning, match="may be missing.*read_to_end=True"):
        assert remote.scan(day(1), day(2)).count() == 1
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        assert remote.scan(day(1), day(2), read_to_end=True).count() == topic.scan(day(1), day(2)).count() == 2
    topic.delete()


def test_a_filter_applies_after_the_limit(ten: sl.Topic) -> None:
    scan = ten.scan(limit=5)
    assert scan.scan_polars().filter(pl.col("offset") > 2).collect()["offset"].to_list() == [3, 4]
    assert scan.to_duckdb().filter('"offset" > 2').select('"offset"').fetchall() == [(3,), (4,)]


@pytest.mark.parametrize("integer", [np.int64, np.uint8, pa.scalar], ids=["int64", "uint8", "arrow"])
def test_integers_of_libraries_are_integers(cluster: sl.Cluster, ten: sl.Topic, integer: Any) -> None:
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
            producer.send(ten.name, key=seven)
    with sl.Cluster(clock="manual", auto_create_topics_enable=np.False_) as manual:
        before = manual.clock.timestamp
        manual.clock.advance(seven)
        manual.clock.advance(np.timedelta64(1, "s"))
        assert manual.clock.timestamp == before + 8000


def test_columns_of_libraries_are_offsets_by_partition(ten: sl.Topic) -> None:
    after = ten.scan(limit=7).to_pandas().groupby("partition")["offset"].max() + 1
    for start in (after, (7,), np.array([7]), pl.Series([7]), pa.array([7]), {sl.TopicPartition(ten.name, 0): 7}):
        assert ten.scan(start).count() == 3
    for start in (np.timedelta64(1, "h"), pd.Timedelta("1h"), pa.scalar(START), np.datetime64("2024-01-01")):
        assert ten.scan(start).count() == 10


@pytest.mark.parametrize(
    ("position", "error"),
    [
        ("40", "may be an offset or a time"),
        (-5, r"at least 0.*tail\(5\)"),
        ({0: -1}, "of partition 0 is -1"),
        ([1.5], "must be an integer"),
        (1_704_067_200, "as an offset .* looks like a time.*'s'"),
        (np.int64(1_704_067_200_000), "as an offset .* looks like a time.*'ms'"),
        (2**70, "63 bits"),
        (dt.timedelta(hours=-1), "in the past or in the future"),
    ],
)
def test_an_ambiguous_position_is_refused(topic: sl.Topic, position: Any, error: str) -> None:
    for what in ("start", "end"):
        with pytest.raises(ValueError, match=f"{what} .*{error}"):
            topic.scan(**{what: position})


def test_records_that_retention_deletes_cause_one_warning(cluster: sl.Cluster, new_topic: NewTopic) -> None:
    async def send_later(name: str) -> None:
        async with cluster.async_producer() as producer:
            await producer.send_table(name, [{"when": START, "n": 1}], timestamp="when")

    sends: list[Callable[[sl.Producer, str], object]] = [
        lambda producer, name: [producer.send(name, "v", timestamp=START) for _ in range(2)],
        lambda producer, name: producer.send_table(name, [{"when": START, "n": 1}], timestamp="when"),
        lambda _, name: asyncio.run(send_later(name)),
    ]
    keeping = [{"retention_ms": -1}, {"cleanup_policy": "compact"}, {"message_timestamp_type": "LogAppendTime"}]
    with cluster.producer() as producer:
        for send in sends:
            with pytest.warns(UserWarning, match="days old.*retention_ms=-1") as warned:
                send(producer, new_topic().name)
            assert len(warned) == 1
        with warnings.catch_warnings():
            warnings.simplefilter("error")
            for configs in keeping:
                producer.send(new_topic(**configs).name, "v", key="k", timestamp=START)
            name, now = new_topic().name, dt.datetime.now(dt.timezone.utc)
            producer.send(name, "v", timestamp=now - dt.timedelta(days=6))
        with pytest.warns(UserWarning, match="8 days old"):
            producer.send(name, "v", timestamp=now - dt.timedelta(days=8))


def test_a_rare_field_can_be_named_and_is_not_left_out_silently(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        for n in range(4000):
            producer.send(topic.name, '{"a":1,"rare":5}' if n == 1000 else '{"a":1}')
    scan = topic.scan(value="json")
    assert "rare" not in scan.columns
    for named in (topic.scan(value="json", columns=["rare"]), scan.select(["rare"]), scan.drop("a"), scan.drop("key")):
        assert named.to_polars()["rare"].drop_nulls().to_list() == [5]
    assert topic.scan(2000, value="json", columns=["rare"]).to_polars()["rare"].null_count() == 2000
    with pytest.raises(ValueError, match=r'no column "other".*rare'):
        topic.scan(value="json", columns=["other"])
    with pytest.warns(UserWarning, match=r"rare \(1 record\)"):
        scan.to_duckdb().filter("a = 1").fetchall()


@pytest.mark.parametrize("kind", ["avro", "protobuf"])
def test_text_among_other_objects_gets_no_quotes(kind: Any) -> None:
    tables = [pd.DataFrame({"x": [1, "a"]}), pl.DataFrame({"x": pl.Series([1, "a"], dtype=pl.Object)})]
    with sl.Cluster(schema_registry=True) as cluster, cluster.producer() as producer:
        for table in [*tables, [{"x": 1}, {"x": "a"}]]:
            producer.send_table("t", table, value_format=kind)
        assert cluster.topic("t").to_polars(value="schema")["x"].to_list() == ["1", "a"] * 3


@pytest.mark.parametrize("has_written", [False, True])
def test_a_replaced_producer_is_fenced_when_it_sends_offsets(
    cluster: sl.Cluster, topic: sl.Topic, has_written: bool
) -> None:
    old, new = (cluster.producer(transactional_id=topic.name) for _ in range(2))
    with old, new, cluster.consumer(group_id=topic.name, enable_auto_commit=False) as group:
        with pytest.raises(sl.errors.ProducerFencedError), old.transaction() as transaction:  # noqa: PT012
            if has_written:
                old.send(topic.name, "v").result()
            with new.transaction():
                pass
            transaction.send_offsets(group, {(topic.name, 0): 0})
        assert topic.scan().count() == 0


def test_blanks_around_a_quoted_cell_are_no_text(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path) -> None:
    file = tmp_path / "people.csv"
    file.write_text('name,id\n "Lee, Ann" ,1\n\t"Bo ""B""\nBerg",2\n "Hi" she said,3\n"a, ""b""",4\n 5" nail, "5"')
    command = [sys.executable, "-m", "strandline", "load", topic.name, str(file), "-b", cluster.bootstrap_servers]
    subprocess.run(command, check=True, capture_output=True)
    names = ["Lee, Ann", 'Bo "B"\nBerg', ' "Hi" she said', 'a, "b"', ' 5" nail']
    assert topic.to_polars(value="json", columns=["id", "name"]).rows() == list(enumerate(names, 1))
