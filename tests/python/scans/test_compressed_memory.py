"""The memory limits of scans and queries apply to decompressed data."""

import contextlib

import pyarrow as pa
import pytest

import strandline as sl
from strandline.scan import _reading as reading
from support.waiting import until

ROWS = 2000


@pytest.fixture(scope="module")
def compressed(cluster: sl.Cluster) -> sl.Topic:
    """Return a topic that stores 20 MB of JSON in under 1 MB, with one field too rare to be sampled."""
    topic = cluster.create_topic("highly_compressed")
    with cluster.producer(compression_type="zstd", batch_size=500_000, linger_ms=60_000) as producer:
        for number in range(ROWS):
            rare = {"rare": True} if number == 700 else {}
            producer.send(topic, {"text": "x" * 10_000, **rare})
            if number % 20 == 19:
                producer.flush()
    return topic


def test_batches_are_limited_by_their_decompressed_size(compressed: sl.Topic) -> None:
    batches = list(compressed.scan(value_format="json", columns=["text"]).to_batches())
    assert sum(batch.num_rows for batch in batches) == ROWS
    assert max(batch.nbytes for batch in batches) < 3 << 20


def test_a_small_batch_does_not_decompress_the_whole_topic(compressed: sl.Topic) -> None:
    batches = list(compressed.scan(columns=["offset", "value"], batch_rows=100).to_batches())
    assert pa.Table.from_batches(batches)["offset"].to_pylist() == list(range(ROWS))
    assert max(batch.get_total_buffer_size() for batch in batches) < 3 << 20


@pytest.mark.parametrize("start", [0, 200], ids=["from data", "from a marker"])
def test_aborted_transactions_do_not_enlarge_batches(cluster: sl.Cluster, start: int) -> None:
    topic = cluster.create_topic(f"compressed_transactions_{start}")
    committed = []
    with cluster.producer(transactional_id=topic.name, compression_type="zstd", batch_size=300_000) as producer:
        for number in range(8):
            with contextlib.suppress(InterruptedError), producer.transaction():
                deliveries = [producer.send(topic, bytes(10_000)) for _ in range(200)]
                producer.flush()
                if number % 3 == 1:
                    raise InterruptedError
                committed += [delivery.result().offset for delivery in deliveries]
    until("the markers are written", lambda: topic.latest_offsets() == [8 * 201])

    batches = list(topic.scan(start=start, columns=["offset", "value"], batch_rows=100).to_batches())
    assert pa.Table.from_batches(batches)["offset"].to_pylist() == [offset for offset in committed if offset >= start]
    assert max(batch.get_total_buffer_size() for batch in batches) < 7 << 20


def test_query_validates_large_compressed_topic_without_buffering(
    cluster: sl.Cluster, compressed: sl.Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reading, "_CHECKED_BYTES", 8 << 20)
    _, held = reading.held_for_queries(compressed.scan(value_format="json", columns=["text"])._native)
    assert held is None
    assert cluster.sql(f"SELECT length(text) FROM {compressed.name} WHERE rare").fetchall() == [(10_000,)]


def test_buffered_batches_are_released_well_before_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    class Reader:
        progress = (0, 1000)

        def __iter__(self) -> Reader:
            return self

        def mark_as_preparatory(self) -> None:
            pass

        def __next__(self) -> pa.RecordBatch:
            done, total = self.progress
            if done == total:
                raise StopIteration
            self.progress = (done + 1, total)
            growth.append(pa.total_allocated_bytes() - baseline)
            return pa.record_batch({"n": range(1024)})

    growth: list[int] = []
    baseline = pa.total_allocated_bytes()
    monkeypatch.setattr(reading, "_CHECKED_BYTES", 4 << 20)
    assert reading._hold_if_small(Reader()) is None  # type: ignore[arg-type]
    assert len(growth) == 1000
    assert max(growth) < 1 << 20
