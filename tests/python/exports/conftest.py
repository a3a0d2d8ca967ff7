"""Shared fixtures for the export tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import strandline as sl
from support.lakes import Lake


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


@pytest.fixture(params=["parquet", "delta"])
def lake(request: pytest.FixtureRequest, cluster: sl.Cluster, tmp_path: Path) -> Lake:
    """A two-partition topic and an export target, parametrized over Parquet and Delta."""
    return Lake(cluster, tmp_path / "lake", request.param)


@pytest.fixture
def files(cluster: sl.Cluster, tmp_path: Path) -> Lake:
    return Lake(cluster, tmp_path / "lake", "parquet")


@pytest.fixture
def table(cluster: sl.Cluster, tmp_path: Path) -> Lake:
    return Lake(cluster, tmp_path / "lake", "delta")
