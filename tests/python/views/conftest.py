"""Each view test gets its own cluster, because the queries use fixed topic names."""

from collections.abc import Iterator

import pytest

import strandline as sl


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster
