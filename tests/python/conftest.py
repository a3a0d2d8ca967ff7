"""Fixtures for the tests of the package: a cluster, and topics for a single test."""

import asyncio
import gc
import itertools
import shutil
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Literal, TypeAlias, TypeVar

import pytest
import uvloop

import strandline as sl
from strandline._strandline import _flush_log
from support.brokers import Missing
from support.compare import absent

T = TypeVar("T")
Isolation: TypeAlias = Literal["thread", "process"]


@pytest.fixture(scope="session", autouse=True)
def _cheap_collections() -> None:
    """Hides the objects of all imported libraries from the garbage collector, which many tests call."""
    gc.collect()
    gc.freeze()


@pytest.fixture
def caplog(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    """Collects the clients that earlier tests abandoned, which would otherwise log during this test."""
    gc.collect()
    _flush_log()
    return caplog


@pytest.fixture
def pytester(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    """Runs nested sessions without unrelated plugins, which account for almost half of their startup time."""
    monkeypatch.setenv("PYTEST_ADDOPTS", "-p no:hypothesispytest -p no:anyio")
    return pytester


@pytest.fixture(scope="session")
def cluster() -> Iterator[sl.Cluster]:
    """A broker for all tests that do not disturb others."""
    # Many tests use fixed timestamps. A topic with its own retention must not lose records in the middle of a test.
    with sl.Cluster(log_retention_ms=-1, log_retention_check_interval_ms=86_400_000) as cluster:
        yield cluster


@pytest.fixture(params=["thread", "process"])
def isolation(request: pytest.FixtureRequest) -> Isolation:
    """How brokers run: in threads or in processes. The tests are the same for both."""
    return request.param  # type: ignore[no-any-return]


@pytest.fixture
def three(isolation: Isolation) -> Iterator[sl.Cluster]:
    """Three brokers with short timeouts, so that they notice a failed broker quickly."""
    with sl.Cluster(
        brokers=3,
        isolation=isolation,
        broker_session_timeout_ms=2000,
        broker_heartbeat_interval_ms=500,
        replica_lag_time_max_ms=2000,
    ) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def needs() -> Callable[[str], None]:
    """Returns a function that skips a `peer` test if a program is not installed. In CI the test fails instead."""

    def needs(program: str) -> None:
        if shutil.which(program) is None:
            absent(Missing(f"{program} is not installed: `make setup` installs it"))

    return needs


@pytest.fixture
def new_topic(cluster: sl.Cluster) -> Callable[..., sl.Topic]:
    """Returns a function that creates topics with unique names."""
    numbers = itertools.count()

    def make(partitions: int = 1, **configs: object) -> sl.Topic:
        return cluster.create_topic(f"topic-{next(_ALL)}-{next(numbers)}", num_partitions=partitions, **configs)

    return make


@pytest.fixture
def topic(new_topic: Callable[..., sl.Topic]) -> sl.Topic:
    """A topic with one partition for a single test."""
    return new_topic()


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Callable[[Coroutine[Any, Any, T]], T]:
    """Returns a function that runs a coroutine in a new event loop, with a timeout."""

    def run(main: Coroutine[Any, Any, T]) -> T:
        async def bounded() -> T:
            return await asyncio.wait_for(main, 60)

        if request.param == "uvloop":
            return uvloop.run(bounded())
        return asyncio.run(bounded())

    return run


_ALL = itertools.count()
