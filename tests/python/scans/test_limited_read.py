"""Byte-limited reads that resume from their next offsets return every committed row exactly once."""

from collections.abc import Iterator

import pyarrow as pa
import pytest

import strandline as sl
from strandline.scan._limited_read import LimitedRead
from support.waiting import until

ROW_BYTES = 1000
ROWS_PER_PARTITION = 7
# Each partition ends with a transaction marker.
ENDS = {0: ROWS_PER_PARTITION + 1, 1: ROWS_PER_PARTITION + 1}


@pytest.fixture(scope="module")
def topic() -> Iterator[sl.Topic]:
    with sl.Cluster() as cluster:
        cluster.create_topic("in", num_partitions=len(ENDS))
        with cluster.producer(transactional_id="writer") as producer, producer.transaction():
            for partition in ENDS:
                for _ in range(ROWS_PER_PARTITION):
                    producer.send("in", b"x" * ROW_BYTES, partition=partition)
        topic = cluster.topic("in")
        until("the transaction is visible", lambda: topic.scan().positions == ENDS)
        yield topic


@pytest.mark.parametrize(
    ("max_bytes", "splits_last_batch", "first_read_rows"),
    [(None, False, 14), (1, False, 4), (1, True, 1), (5500, True, 6), (9500, True, 10), (1 << 20, True, 14)],
)
def test_reads_resume_without_gaps_or_duplicates(
    topic: sl.Topic, max_bytes: int | None, splits_last_batch: bool, first_read_rows: int
) -> None:
    scan = topic.scan(columns={"p": "partition", "o": "offset", "value": "value"}, batch_rows=4)._native
    positions = dict.fromkeys(ENDS, 0)
    reads: list[pa.Table] = []

    while unread := [(index, start, ENDS[index]) for index, start in positions.items() if start < ENDS[index]]:
        read = LimitedRead(scan.within(unread), max_bytes, splits_last_batch=splits_last_batch)
        if batches := list(read):
            reads.append(pa.Table.from_batches(batches))
        next_positions = positions | read.next_offsets(ENDS)
        assert next_positions != positions
        positions = next_positions

    found = [(row["p"], row["o"]) for row in pa.concat_tables(reads).to_pylist()]
    assert found == [(partition, offset) for partition in ENDS for offset in range(ROWS_PER_PARTITION)]
    assert reads[0].num_rows == first_read_rows
