"""Tests of exports to SeaweedFS, behind a fault-injecting proxy."""

import itertools
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from support.lakes import Lake, delta_rows
from support.seaweed import Seaweed
from support.store_proxy import Fault, store_proxy
from support.waiting import until

SHOPS = ["a/b", "Grüße 100%", "c"]


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


def read(lake: Lake, s3: Seaweed) -> pl.DataFrame:
    options = {**s3.options(), "aws_allow_http": "true"}
    if lake.format == "delta":
        return pl.DataFrame(delta_rows(lake.target, options))
    return pl.read_parquet(f"{lake.target}/**/*.parquet", hive_partitioning=True, storage_options=options)


@pytest.mark.parametrize("format", ["parquet", "delta"])
def test_failed_store_requests_cause_no_loss_or_duplicates(
    cluster: sl.Cluster, s3: Seaweed, tmp_path: Path, format: str
) -> None:
    lake = Lake(cluster, f"s3://bucket/{tmp_path.name}", format)
    faults = itertools.cycle(
        [Fault.NONE, Fault.RESPONSE_LOST, Fault.NONE, Fault.REFUSED, Fault.NONE, Fault.NONE, Fault.CUT]
    )
    with store_proxy(s3.endpoint) as proxy:
        options: dict[str, Any] = {"schema": {"n": pa.int64(), "shop": pa.string()}, "partition_by": "shop"}
        options["storage_options"] = {**s3.options(), "aws_endpoint": proxy.url}
        proxy.choose = lambda method, _path: next(faults) if method == "PUT" else Fault.NONE
        for first in range(0, 24, 6):
            lake.send({"n": number, "shop": SHOPS[number % 3]} for number in range(first, first + 6))
            lake.run(**options)
        assert all(proxy.faults[fault] for fault in (Fault.RESPONSE_LOST, Fault.REFUSED, Fault.CUT))
        expected = [(number, SHOPS[number % 3]) for number in range(24)]
        assert read(lake, s3).select("n", "shop").sort("n").rows() == expected
        proxy.recover()
        lake.export(**options).reset(clear=True)
        assert lake.run(**options).written == 24
        assert read(lake, s3).select("n", "shop").sort("n").rows() == expected


@pytest.mark.parametrize("methods", [{"PUT"}, {"PUT", "GET", "HEAD"}], ids=["writes", "all"])
def test_delta_export_survives_a_store_outage(
    cluster: sl.Cluster, s3: Seaweed, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, methods: set[str]
) -> None:
    # Surviving an outage must not rely on the few retries for unclassified errors, or on deltalake's own retries.
    monkeypatch.setattr("strandline.export._runner._RETRIES", 0)
    lake = Lake(cluster, f"s3://bucket/{tmp_path.name}", "delta")
    lake.send([1])
    with store_proxy(s3.endpoint) as proxy:
        options = {**s3.options(), "aws_endpoint": proxy.url}
        with lake.export(key="n", every="10ms", storage_options=options).start() as run:
            until("the first row is written", lambda: run.status().written == 1)
            proxy.choose = lambda method, _path: Fault.REFUSED if method in methods else Fault.NONE
            lake.send([2])
            until("deltalake has given up", lambda: run.status() and proxy.faults[Fault.REFUSED] > 24)
            proxy.recover()
            until("the second row is written", lambda: run.status().written == 2)
    assert sorted(read(lake, s3)["n"]) == [1, 2]


def test_a_large_file_is_uploaded_in_parts(cluster: sl.Cluster, s3: Seaweed, tmp_path: Path) -> None:
    lake = Lake(cluster, f"s3://bucket/{tmp_path.name}", "parquet")
    values = [os.urandom(1 << 19) for _ in range(20)]
    lake.send(values, partition=0)
    lake.run(schema=None, value_format="binary", storage_options=s3.options())
    assert read(lake, s3)["value"].to_list() == values


@pytest.mark.parametrize("format", ["parquet", "delta"])
def test_wrong_credentials_fail_the_export_immediately(cluster: sl.Cluster, s3: Seaweed, format: str) -> None:
    with pytest.raises(sl.JobError, match="cannot use s3://bucket/denied"):
        Lake(cluster, "s3://bucket/denied", format).run(storage_options=s3.options("wrong"))
