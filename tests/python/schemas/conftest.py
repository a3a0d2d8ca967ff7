"""Fixtures for the schema tests."""

from collections.abc import Callable, Iterator

import pytest

import strandline as sl
from support.schemas import Subject


@pytest.fixture(scope="module")
def new() -> Iterator[Callable[[], Subject]]:
    """Yield a factory that creates topics in a cluster with a schema registry."""
    with sl.Cluster(schema_registry=True) as cluster, cluster.producer(linger_ms=0) as producer:
        yield lambda: Subject(cluster, producer)


@pytest.fixture
def topic(new: Callable[[], Subject]) -> Subject:
    """A new topic."""
    return new()
