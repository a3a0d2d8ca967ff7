"""`send_table` streams polars LazyFrames and pyarrow datasets."""

import asyncio
import datetime as dt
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


def test_a_failing_query_raises(cluster: sl.Cluster, topic: sl.Topic) -> None:
    query = pl.LazyFrame({"n": ["one"]}).cast(pl.Int64)
    with cluster.producer() as producer, pytest.raises(ValueError, match="conversion from `str` to `i64` failed"):
        producer.send_table(topic, query)
