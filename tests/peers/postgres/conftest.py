"""Fixtures for the PostgreSQL connector tests: one shared cluster, and a fresh database per test."""

from collections.abc import Iterator

import pytest

import strandline as sl
from support.captures import Case
from support.postgres import Database, Postgres


@pytest.fixture(scope="session")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


@pytest.fixture
def db(postgres: Postgres) -> Database:
    return postgres.database()


@pytest.fixture
def case(cluster: sl.Cluster, db: Database) -> Iterator[Case]:
    case = Case(cluster, db)
    yield case
    case.capture().reset()


@pytest.fixture
def small(case: Case) -> Case:
    """A capture that has completed its initial read of a two-row table."""
    case.db.table("t", "id int PRIMARY KEY, v int")
    assert case.after("INSERT INTO t VALUES (1, 1), (2, 2)") == "rr"
    return case
