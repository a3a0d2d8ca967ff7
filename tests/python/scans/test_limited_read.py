"""Byte-limited reads that resume from their next offsets return every committed row exactly once."""

import random
from collections.abc import Iterator
from typing import Literal, NamedTuple

import pyarrow as pa
import pytest

import strandline as sl
from strandline._strandline import NativeScan
from strandline.scan._limited_read import LimitedRead
from support.link import linked_cluster
from support.waiting import until

PARTITIONS = 3
# The fixed width of the `partition`, `offset`, `key` and `value` columns.
ROW_WIDTH = 4 + 8 + 8 + 8
CODECS: tuple[Literal["none", "lz4", "zstd"], ...] = ("none", "lz4", "zstd")


class Row(NamedTuple):
    partition: int
    offset: int
    key: bytes
    value: bytes


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(clock="manual") as cluster:
        fill_with_transactions(cluster)
        fill_and_compact(cluster)
        yield cluster


def send_random(producer: sl.Producer, topic: str, rng: random.Random) -> None:
    for _ in range(rng.randrange(1, 30)):
        value = {"text": "x" * rng.choice([0, 10, 300, 5000])}
        producer.send(topic, value, key=str(rng.randrange(40)), partition=rng.randrange(PARTITIONS))
    producer.flush()


def fill_with_transactions(cluster: sl.Cluster) -> None:
    rng = random.Random(1)
    topic = cluster.create_topic("transactions", num_partitions=PARTITIONS)
    for codec in CODECS:
        with cluster.producer(transactional_id="writer", compression_type=codec, linger_ms=10_000) as producer:
            for is_aborted in (True, False, True, False, True):
                with producer.transaction() as transaction:
                    send_random(producer, topic.name, rng)
                    if is_aborted:
                        transaction.abort()

    def has_ended() -> bool:
        return topic.scan().positions == topic.scan(isolation_level="read_uncommitted").positions

    until("all transactions have ended", has_ended)


def fill_and_compact(cluster: sl.Cluster) -> None:
    rng = random.Random(2)
    topic = cluster.create_topic(
        "compacted", PARTITIONS, cleanup_policy="compact", segment_ms="1m", min_cleanable_dirty_ratio=0
    )
    for codec in CODECS * 3:
        with cluster.producer(compression_type=codec, linger_ms=10_000) as producer:
            send_random(producer, topic.name, rng)
        cluster.clock.advance("2m")
    assert topic.scan().count() < sum(topic.scan().positions.values())


def rows_of(read: LimitedRead) -> list[Row]:
    return [Row(**row) for batch in read for row in batch.to_pylist()]


def ends_of(scan: NativeScan) -> dict[int, int]:
    return {partition: end for partition, _, end in scan.ranges}


def first_rows(rows: list[Row], max_bytes: int, max_partition_bytes: int | None) -> list[Row]:
    """Return the rows that one read must return."""
    taken = []
    sizes = dict.fromkeys(range(PARTITIONS), 0)
    for row in rows:
        if sum(sizes.values()) > max_bytes:
            break
        if max_partition_bytes is None or sizes[row.partition] <= max_partition_bytes:
            taken.append(row)
            sizes[row.partition] += ROW_WIDTH + len(row.key) + len(row.value)
    return taken


@pytest.mark.parametrize("name", ["transactions", "compacted"])
@pytest.mark.parametrize("is_remote", [False, True], ids=["local", "remote"])
@pytest.mark.parametrize("seed", range(3))
def test_reads_resume_without_gaps_or_duplicates(cluster: sl.Cluster, name: str, is_remote: bool, seed: int) -> None:
    rng = random.Random(seed)
    with sl.connect(cluster.bootstrap_servers) as remote:
        topic = remote.topic(name) if is_remote else cluster.topic(name)
        scan = topic.scan(columns=list(Row._fields), batch_rows=4)._native
        unread_rows = rows_of(LimitedRead(scan, None))
        ends = ends_of(scan)
        positions = {partition: start for partition, start, _ in scan.ranges}

        while positions != ends:
            max_bytes = rng.choice([0, 400, 6000, 20_000])
            max_partition_bytes = rng.choice([None, 0, 400, 6000])
            unread = scan.within([(partition, start, ends[partition]) for partition, start in positions.items()])
            read = LimitedRead(unread, max_bytes, max_partition_bytes)

            rows = rows_of(read)
            assert rows == first_rows(unread_rows, max_bytes, max_partition_bytes)

            next_positions = positions | read.next_offsets(ends)
            assert next_positions != positions
            positions = next_positions
            assert rows == [row for row in unread_rows if row.offset < positions[row.partition]]
            unread_rows = [row for row in unread_rows if row not in rows]

    assert unread_rows == []


def test_oversized_record_is_read_alone(cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("oversized", num_partitions=2)
    with cluster.producer() as producer:
        for partition in (0, 0, 1):
            producer.send(topic, b"x" * 100_000, partition=partition)
    scan = topic.scan()._native

    read = LimitedRead(scan, 1000)

    assert [batch.num_rows for batch in read] == [1]
    assert read.next_offsets(ends_of(scan)) == {0: 1}


def test_null_cells_count_against_the_limit(cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("sparse")
    with cluster.producer() as producer:
        for _ in range(100):
            producer.send(topic, "{}")
    schema = pa.schema({f"field{number}": pa.int64() for number in range(100)})

    read = LimitedRead(topic.scan(value_format="json", schema=schema)._native, 8000)

    assert sum(batch.num_rows for batch in read) == 10


def test_read_that_ends_at_its_limit_raises_at_an_omitted_field(cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("undeclared")
    with cluster.producer() as producer:
        producer.send(topic, {"id": 0, "early": 1})
        producer.send(topic, {"id": 1, "late": 1})
    read = LimitedRead(topic.scan(value_format="json", schema={"id": pa.int64()})._native.continued(), 1)

    with pytest.raises(ValueError, match="early"):
        list(read)

    assert read.reader.left_out == ["early"]


def test_next_offsets_include_the_record_that_outgrew_the_schema(cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("outgrown")
    with cluster.producer() as producer:
        for value in ({"id": 0}, {"id": 1, "text": "x" * 2000}, {"id": 2}):
            producer.send(topic, value)
    scan = topic.scan(value_format="json", schema={"id": pa.int64()})._native.continued()

    read = LimitedRead(scan, 1000, stops_if_outgrown=True)
    list(read)

    assert read.reader.outgrown
    assert read.next_offsets(ends_of(scan)) == {0: 2}


def test_unfinished_read_has_no_next_offsets(cluster: sl.Cluster) -> None:
    scan = cluster.topic("compacted").scan(batch_rows=1)._native
    read = LimitedRead(scan, 1 << 20)
    next(iter(read))

    with pytest.raises(RuntimeError, match="has not finished"):
        read.next_offsets(ends_of(scan))


@pytest.mark.parametrize("aborted_records", [0, 40])
def test_remote_read_fetches_little_beyond_each_share(aborted_records: int) -> None:
    value = b"x" * 50_000
    with linked_cluster() as (cluster, link), sl.connect(link.address) as remote:
        topic = cluster.create_topic("large", num_partitions=2)
        with cluster.producer(transactional_id="writer", compression_type="none") as producer:
            with producer.transaction() as transaction:
                for _ in range(aborted_records):
                    producer.send(topic, value, partition=0)
                producer.flush()
                transaction.abort()
            with producer.transaction():
                for number in range(400):
                    producer.send(topic, value, partition=number % 2)
        until("the transaction is visible", lambda: topic.scan().count() == 400)
        scan = remote.topic("large").scan()._native
        link.reset()

        read = LimitedRead(scan, 1 << 30, 120_000)

        assert pa.Table.from_batches(read)["partition"].to_pylist() == [0, 0, 0, 1, 1, 1]
        assert link.downloaded < 200 * len(value)
