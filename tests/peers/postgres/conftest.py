"""A cluster for all tests of the connectors, and a database for each."""

from collections.abc import Iterator

import pytest

import strandline as sl
from support.postgres import Database, Postgres


@pytest.fixture(scope="session")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


@pytest.fixture
def db(postgres: Postgres) -> Database:
    return postgres.database()
