"""`send_table` streams polars LazyFrames and pyarrow datasets."""

import asyncio
import datetime as dt
import os
import subprocess
import sys
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path

import polars as pl
import pyarrow.dataset as ds
import pytest

import strandline as sl

TRIPS = pl.DataFrame(
    {
        "id": [1, 2, 3],
        "city": pl.Series(["Oslo", None, "Rome"], dtype=pl.Categorical),
        "fare": [Decimal("1.50"), Decimal("2.25"), None],
        "day": [dt.date(2020, 1, 1)] * 3,
        "stops": [[{"name": "a"}], [], None],
    }
)


@pytest.mark.parametrize("rows", [0, 3])
@pytest.mark.parametrize("scan", [pl.scan_parquet, ds.dataset])
def test_a_lazy_table_is_written_like_its_dataframe(
    cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, scan: Callable[[Path], object], rows: int
) -> None:
    async def send() -> None:
        async with cluster.async_producer() as producer:
            await producer.send_table(topic, scan(tmp_path), key="id")

    trips = TRIPS.head(rows)
    trips[:1].write_parquet(tmp_path / "0.parquet")
    trips[1:].write_parquet(tmp_path / "1.parquet")
    with cluster.producer() as producer:
        producer.send_table(topic, trips, key="id")
        assert producer.send_table(topic, scan(tmp_path), key="id").rows == rows
    asyncio.run(send())
    records = topic.scan(columns=["key", "value"]).to_pyarrow().to_pylist()
    assert records == records[:rows] * 3


PRINT_PEAK_MEMORY = """
import sys, pyarrow as pa, pyarrow.dataset as ds, strandline as sl
with sl.Cluster() as cluster, cluster.producer() as producer:
    assert producer.send_table("blobs", ds.dataset(sys.argv[1]), value="blob").rows == 4000
print(pa.default_memory_pool().max_memory())
"""


def test_a_dataset_is_not_loaded_into_memory(tmp_path: Path) -> None:
    path = tmp_path / "blobs.parquet"
    pl.DataFrame({"blob": [os.urandom(10_000) for _ in range(4000)]}).write_parquet(path, row_group_size=50)
    peak = int(subprocess.check_output([sys.executable, "-c", PRINT_PEAK_MEMORY, path]))
    assert peak < path.stat().st_size / 2


def test_scan_dataset_and_lazy_frame_can_be_sent(producer: sl.Producer, topic: sl.Topic) -> None:
    producer.send(topic, {"n": 1}).result()
    scan = topic.scan(value_format="json", columns=["n"])
    assert producer.send_table(topic, scan.dataset()).rows == 1
    assert producer.send_table(topic, scan.scan_polars()).rows == 1


def test_a_failing_query_raises(cluster: sl.Cluster, topic: sl.Topic) -> None:
    query = pl.LazyFrame({"n": ["one"]}).cast(pl.Int64)
    with cluster.producer() as producer, pytest.raises(ValueError, match="conversion from `str` to `i64` failed"):
        producer.send_table(topic, query)
