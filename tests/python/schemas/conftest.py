"""Fixtures for the tests of values with schemas."""

from collections.abc import Callable, Iterator

import pytest

import strandline as sl
from support.schemas import Subject


@pytest.fixture(scope="module")
def new() -> Iterator[Callable[[], Subject]]:
    """Create topics in a cluster with a registry."""
    with sl.Cluster(schema_registry=True) as cluster, cluster.producer(linger_ms=0) as producer:
        yield lambda: Subject(cluster, producer)


@pytest.fixture
def topic(new: Callable[[], Subject]) -> Subject:
    """A new topic."""
    return new()
