"""The two clusters of a mirror."""

from collections.abc import Iterator

import pytest

import strandline as sl

SMALL = {"offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}


@pytest.fixture
def old() -> Iterator[sl.Cluster]:
    """The source."""
    with sl.Cluster(schema_registry=True, share_coordinator_state_topic_num_partitions=1, **SMALL) as cluster:
        yield cluster


@pytest.fixture
def new() -> Iterator[sl.Cluster]:
    """The target."""
    with sl.Cluster(schema_registry=True, share_coordinator_state_topic_num_partitions=1, **SMALL) as cluster:
        yield cluster
