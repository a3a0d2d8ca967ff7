"""Each test of views has a cluster of its own, because its queries name the topics."""

from collections.abc import Iterator

import pytest

import strandline as sl


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster
