"""Fixtures for a mirror's source and target clusters."""

from collections.abc import Iterator

import pytest

import strandline as sl

SMALL = {"offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}


@pytest.fixture
def old() -> Iterator[sl.Cluster]:
    """The source cluster."""
    with sl.Cluster(schema_registry=True, share_coordinator_state_topic_num_partitions=1, **SMALL) as cluster:
        yield cluster


@pytest.fixture
def new() -> Iterator[sl.Cluster]:
    """The target cluster."""
    with sl.Cluster(schema_registry=True, share_coordinator_state_topic_num_partitions=1, **SMALL) as cluster:
        yield cluster
