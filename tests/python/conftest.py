"""Shared fixtures for the Python package tests: clusters and per-test topics."""

import asyncio
import gc
import itertools
import shutil
import sys
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any, Literal, TypeVar

import pytest
import uvloop

import strandline as sl
from strandline._strandline import _flush_log
from strandline._workers.handlers import TRACING
from support.brokers import Missing
from support.compare import absent
from support.hardware import FaultyHardware

T = TypeVar("T")
type Isolation = Literal["thread", "process"]


@pytest.fixture(scope="session", autouse=True)
def _cheap_collections() -> None:
    """Freeze the objects of imported libraries, to speed up the many tests that call `gc.collect()`."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def _no_leaked_tracing() -> Iterator[None]:
    """Fail a test that leaves tracing enabled, which would add a header to the records of later tests."""
    was_enabled = TRACING.span is not None
    yield
    assert was_enabled or TRACING.span is None, "the test must call StrandlineInstrumentor().uninstrument()"


@pytest.fixture
def caplog(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    """Garbage-collect clients that earlier tests abandoned, so that they do not log during this test."""
    gc.collect()
    _flush_log()
    return caplog


@pytest.fixture
def hardware(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FaultyHardware:
    """Inject disk and clock faults into the broker processes that the test starts."""
    if sys.platform != "linux":
        pytest.skip("injects faults with LD_PRELOAD")

    hardware = FaultyHardware(tmp_path)
    monkeypatch.setenv("LD_PRELOAD", str(hardware.library))
    return hardware


@pytest.fixture
def pytester(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    """Run nested sessions without unrelated plugins, which account for almost half of their startup time."""
    monkeypatch.setenv("PYTEST_ADDOPTS", "-p no:hypothesispytest -p no:anyio")
    return pytester


@pytest.fixture(scope="session")
def cluster() -> Iterator[sl.Cluster]:
    """A single-broker cluster shared by all tests that do not interfere with other tests."""
    # Many tests use fixed, old timestamps. Make retention checks rare, so that a topic with its own retention setting
    # does not lose records mid-test.
    with sl.Cluster(log_retention_check_interval_ms=86_400_000) as cluster:
        yield cluster


@pytest.fixture(params=["thread", "process"])
def isolation(request: pytest.FixtureRequest) -> Isolation:
    """Run the test twice: with brokers in threads, and with brokers in subprocesses."""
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
    """Return a function that skips a `peer` test if a program is not installed. In CI, the test fails instead."""

    def needs(program: str) -> None:
        if shutil.which(program) is None:
            absent(Missing(f"{program} is not installed: `make setup` installs it"))

    return needs


@pytest.fixture
def new_topic(cluster: sl.Cluster) -> Callable[..., sl.Topic]:
    """Return a function that creates topics with unique names."""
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
    """Return a function that runs a coroutine in a new event loop, with a timeout."""

    def run(main: Coroutine[Any, Any, T]) -> T:
        async def bounded() -> T:
            return await asyncio.wait_for(main, 60)

        if request.param == "uvloop":
            return uvloop.run(bounded())
        return asyncio.run(bounded())

    return run


_ALL = itertools.count()
