"""Micro-batches are full during a backlog, and neither they nor the read-ahead exceed their byte budget."""

import json
import random
from collections.abc import Iterator
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline._input.batch import Batch
from strandline.pipeline._inputs import Reader
from support.link import linked_cluster
from support.pipelines import run, send

RECORD_BYTES = 1_000_000
BUDGET = 4 << 20
MEMORY = 8 * BUDGET
BACKLOG = 10 * BUDGET // RECORD_BYTES + 1
IMAGES = pa.schema({"ts": pa.int64(), "image": pa.string()})


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The size of each table that a pipeline has read."""
    sizes = []
    read = Reader._read

    def measured(self: Reader, *arguments: Any) -> Batch:
        batch = read(self, *arguments)
        sizes.append(batch.rows.nbytes)
        return batch

    monkeypatch.setattr(Reader, "_read", measured)
    return sizes


def send_images(cluster: sl.Cluster, sizes: list[int], partitions: int = 1) -> None:
    """Send one record per size, a second apart. Compression hides the sizes from any estimate based on the log."""
    cluster.create_topic("in", num_partitions=partitions, retention_ms=-1)
    with cluster.producer(compression_type="lz4", max_request_size=8 << 20) as producer:
        for number, size in enumerate(sizes):
            value = json.dumps({"ts": 1000 * number, "image": "x" * size})
            producer.send("in", value, key=str(number % 2), partition=number % partitions, timestamp=1000 * number)


def test_calls_are_full_with_many_partitions(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", num_partitions=24)
    rng = random.Random(1)
    with cluster.producer() as producer:
        for time in range(100):
            producer.send("in", {"ts": time}, partition=rng.randrange(24))
    counts = []

    def noting(events: pa.Table) -> pa.Table:
        counts.append(events.num_rows)
        return events.select(["ts"])

    inputs = sl.rows("in", time="ts")
    cluster.pipeline("p", noting, inputs=inputs, output="out", batch_rows=32).run(until="latest", check=False)

    assert counts == [32, 32, 32, 4]
    assert cluster.topic("out").scan(value_format="json").to_pyarrow()["ts"].to_pylist() == list(range(100))


def test_rows_with_equal_times_are_split_into_full_calls(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", num_partitions=3)
    for partition in range(3):
        send(cluster, [7] * 5, partition)
    counts = []

    def noting(events: pa.Table) -> pa.Table:
        counts.append(events.num_rows)
        return events.select(["partition", "offset"])

    inputs = sl.rows("in", time="ts")
    cluster.pipeline("p", noting, inputs=inputs, output="out", batch_rows=4).run(until="latest", check=False)

    assert counts == [4, 4, 4, 3]
    values = cluster.topic("out").scan().to_pyarrow()["value"].to_pylist()
    assert [tuple(json.loads(value).values()) for value in values] == [divmod(number, 5) for number in range(15)]


@pytest.mark.parametrize(
    ("partitions", "small_records", "options"),
    [(1, 0, {}), (4, 0, {"schema": IMAGES}), (8, 0, {"value_format": "text"}), (2, 600, {})],
    ids=["inferred", "declared", "text", "after-small-records"],
)
def test_backlog_of_large_records_stays_within_the_budget(
    cluster: sl.Cluster, reads: list[int], partitions: int, small_records: int, options: dict[str, Any]
) -> None:
    send_images(cluster, [1] * small_records + [RECORD_BYTES] * BACKLOG, partitions)
    calls = []
    read_ahead = []

    def noting(events: pa.Table) -> pa.Table:
        calls.append(events.nbytes)
        read_ahead.append(sum(reads) - sum(calls))
        return pa.table({"ts": events["timestamp"].cast(pa.int64())})

    job = cluster.pipeline("p", noting, inputs=sl.rows("in", **options), output="out", memory=MEMORY, batch_rows=100)
    job.run(until="latest", check=False)

    times = cluster.topic("out").scan(value_format="json").to_pyarrow()["ts"].to_pylist()
    assert times == [1000 * number for number in range(small_records + BACKLOG)]
    assert BUDGET // 2 < max(calls) <= BUDGET
    assert max(reads) <= BUDGET + 1.1 * RECORD_BYTES
    assert max(read_ahead) <= 2 * BUDGET + partitions * RECORD_BYTES


def test_windows_over_large_records_stay_within_the_memory_limit(cluster: sl.Cluster, reads: list[int]) -> None:
    send_images(cluster, [RECORD_BYTES] * BACKLOG, partitions=4)

    job = cluster.pipeline(
        "p",
        lambda events: events.select(["ts"]),
        inputs="in",
        output="out",
        window="2s",
        lateness=0,
        idle=None,
        memory=MEMORY,
    )

    assert job.run(until="end").written == BACKLOG
    assert max(reads) <= BUDGET + 1.1 * RECORD_BYTES


def test_table_input_is_loaded_within_the_budget(cluster: sl.Cluster, reads: list[int]) -> None:
    send_images(cluster, [RECORD_BYTES] * BACKLOG, partitions=2)
    send(cluster, [0], topic="ticks")
    inputs = {"ticks": "ticks", "images": sl.table("in")}

    found = run(cluster, lambda ticks, images: images.select(["ts"]), inputs=inputs, window=None, memory=MEMORY)

    assert sorted(found) == [1000 * (BACKLOG - 2), 1000 * (BACKLOG - 1)]
    assert max(reads) <= BUDGET + 1.1 * RECORD_BYTES


@pytest.mark.parametrize("window", [None, "1s"])
def test_record_that_exceeds_the_budget_is_processed(cluster: sl.Cluster, window: str | None) -> None:
    send_images(cluster, [1, BUDGET + RECORD_BYTES, 1])

    job = cluster.pipeline(
        "p", lambda events: events.select(["ts"]), inputs="in", output="out", window=window, memory=MEMORY
    )

    assert job.run(until="end").written == 3


def test_backlog_of_large_records_is_not_downloaded_once_per_read() -> None:
    value = "x" * 100_000
    records = 200
    with linked_cluster() as (cluster, link), sl.connect(link.address) as remote:
        with cluster.producer(compression_type="none") as producer:
            for number in range(records):
                producer.send("in", value, key={"id": number})
        inputs = sl.rows("in", key_format="json", value_format="text")

        job = remote.pipeline(
            "p", lambda events: events.select(["offset"]), inputs=inputs, output="out", memory=8 << 20
        )

        assert job.run(until="latest", check=False).written == records
        assert link.downloaded < 10 * records * len(value)
