"""Fixtures of the side-by-side tests: both brokers and the tools, started once per run.

With `STRANDLINE_PEERS=kafka` (or `=strandline`) the scenarios run against only that broker and print their transcripts
(with `pytest -s`); use this to write a scenario. If a peer is not installed, its tests are skipped with the reason, or
fail if `CI=true`.
"""

import logging
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from support.brokers import Broker, Missing, start_kafka, start_strandline
from support.compare import Stage, absent, present
from support.realm import Realm, start_realm
from support.seaweed import Seaweed, seaweed
from support.secure import Keys, SecureBroker, make_keys, start_secure
from support.three import KafkaCluster
from support.tools import Tools

# The clients' logs about connections would hide the output of the scenarios.
for _client in ("kafka", "aiokafka"):
    logging.getLogger(_client).setLevel(logging.CRITICAL)


def _chosen() -> str:
    chosen = os.environ.get("STRANDLINE_PEERS", "both")
    if chosen not in ("both", "kafka", "strandline"):
        raise pytest.UsageError(f"STRANDLINE_PEERS is {chosen!r}: it must be both, kafka or strandline")
    return chosen


@pytest.fixture(scope="session")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder for the data and logs of the brokers."""
    return tmp_path_factory.mktemp("peers")


@pytest.fixture(scope="session")
def tools(folder: Path) -> Iterator[Tools]:
    """Kafka's tools and kcat."""
    tools = Tools(folder)
    yield tools
    tools.close()


def _serve(start: Callable[[Path], Broker], folder: Path) -> Iterator[Broker]:
    try:
        broker = start(folder)
    except Missing as missing:
        absent(missing)
        raise
    yield broker
    code = broker.stop()
    # A JVM exits with 143 after SIGTERM.
    assert code in (0, 143), f"{broker.name} ended with {code} after SIGTERM"


@pytest.fixture(scope="session")
def kafka(folder: Path) -> Iterator[Broker]:
    """A running Apache Kafka broker."""
    yield from _serve(start_kafka, folder / "kafka")


@pytest.fixture(scope="session")
def three(folder: Path) -> Iterator[KafkaCluster]:
    """A running Apache Kafka cluster of three brokers."""
    try:
        cluster = KafkaCluster(folder / "three")
    except Missing as missing:
        absent(missing)
        raise
    yield cluster
    cluster.stop()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    """Stop the three brokers after their last test, because even idle they take a sixth of a core."""
    cluster = (getattr(item, "funcargs", None) or {}).get("three")
    try:
        return (yield)
    finally:
        if isinstance(cluster, KafkaCluster):
            later = item.session.items[item.session.items.index(item) + 1 :]
            peers = (it for it in later if it.path.parent == item.path.parent)
            if not any("three" in getattr(it, "fixturenames", ()) for it in peers):
                cluster.stop()


@pytest.fixture(scope="session")
def s3(folder: Path) -> Iterator[Seaweed]:
    """A running S3 store with an Iceberg catalog."""
    try:
        with seaweed(folder / "seaweed") as server:
            yield server
    except Missing as missing:
        absent(missing)


@pytest.fixture(scope="session")
def keys(folder: Path) -> Keys:
    """The keys of the brokers with TLS and authentication."""
    return make_keys(folder / "keys")


@pytest.fixture(scope="session")
def any_realm(folder: Path) -> Iterator[Realm | None]:
    """A running Kerberos realm; `None` if its programs are not installed."""
    try:
        realm = start_realm(folder / "realm")
    except Missing:
        yield None
        return
    yield realm
    realm.stop()


@pytest.fixture(scope="session")
def secure_kafka(folder: Path, keys: Keys, any_realm: Realm | None) -> Iterator[SecureBroker]:
    """Apache Kafka with TLS and authentication."""
    broker = present(lambda: start_secure(folder / "secure-kafka", keys, realm=any_realm))
    yield broker
    broker.broker.stop()


@pytest.fixture(scope="session")
def secure_strandline(folder: Path, keys: Keys, any_realm: Realm | None) -> Iterator[SecureBroker]:
    """Our broker with the same configuration."""
    broker = present(lambda: start_secure(folder / "secure-strandline", keys, is_kafka=False, realm=any_realm))
    yield broker
    broker.broker.stop()


@pytest.fixture(scope="session")
def strandline(folder: Path) -> Iterator[Broker]:
    """A running broker of ours."""
    if _chosen() == "kafka":
        pytest.skip("STRANDLINE_PEERS=kafka leaves our broker out")
    yield from _serve(start_strandline, folder / "strandline")


@pytest.fixture(scope="session")
def stage(request: pytest.FixtureRequest, tools: Tools) -> Stage:
    """The brokers that `STRANDLINE_PEERS` names, by default both."""
    names = {"both": ("kafka", "strandline")}.get(_chosen(), (_chosen(),))
    return Stage([request.getfixturevalue(name) for name in names], tools)
