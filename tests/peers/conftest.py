"""Fixtures for our broker and the third-party peers, each started once per pytest worker.

Tests that use a fixture in `PEERS` get the `peer` marker. If a peer is not installed, its tests are skipped with the
reason, or fail if `CI=true`.
"""

import logging
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from support import ROOT
from support.brokers import Broker, Missing, start_kafka, start_strandline
from support.postgres import Postgres, postgres as run_postgres
from support.realm import Realm, start_realm
from support.seaweed import Seaweed, seaweed
from support.secure import Keys, SecureBroker, make_keys, start_secure
from support.three import KafkaCluster
from support.tools import Tools

# Silence the clients' connection logs, which would drown out the scenarios' output.
for _client in ("kafka", "aiokafka"):
    logging.getLogger(_client).setLevel(logging.CRITICAL)


# The fixtures that need Java, kcat, Go, Kerberos, PostgreSQL or an S3 server.
PEERS = {"tools", "kafka", "three", "keys", "any_realm", "s3", "franz_go", "postgres"}


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark a test as `peer` if it uses a peer fixture, directly or through other fixtures."""
    if PEERS.intersection(getattr(item, "fixturenames", ())):
        item.add_marker(pytest.mark.peer)


@pytest.fixture(scope="session")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory for the brokers' data and logs."""
    return tmp_path_factory.mktemp("peers")


@pytest.fixture(scope="session")
def tools(directory: Path) -> Iterator[Tools]:
    """Kafka's tools and kcat."""
    tools = Tools(directory)
    yield tools
    tools.close()


def _serve(start: Callable[[Path], Broker], directory: Path) -> Iterator[Broker]:
    broker = start(directory)
    yield broker
    code = broker.stop()
    # A JVM exits with 143 after SIGTERM.
    assert code in (0, 143), f"{broker.name} ended with {code} after SIGTERM"


@pytest.fixture(scope="session")
def kafka(directory: Path) -> Iterator[Broker]:
    """A running Apache Kafka broker."""
    yield from _serve(start_kafka, directory / "kafka")


@pytest.fixture(scope="session")
def three(directory: Path) -> Iterator[KafkaCluster]:
    """A running Apache Kafka cluster of three brokers."""
    cluster = KafkaCluster(directory / "three")
    yield cluster
    cluster.stop()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    """Stop the three-broker cluster after its last test, because even when idle it uses a sixth of a core."""
    cluster = (getattr(item, "funcargs", None) or {}).get("three")
    try:
        return (yield)
    finally:
        if isinstance(cluster, KafkaCluster):
            later = item.session.items[item.session.items.index(item) + 1 :]
            peers = (later_item for later_item in later if later_item.path.parent == item.path.parent)
            if not any("three" in getattr(later_item, "fixturenames", ()) for later_item in peers):
                cluster.stop()


@pytest.fixture(scope="session")
def s3(directory: Path) -> Iterator[Seaweed]:
    """A running S3 store with an Iceberg catalog."""
    with seaweed(directory / "seaweed") as server:
        yield server


@pytest.fixture(scope="session")
def postgres() -> Iterator[Postgres]:
    """A running PostgreSQL server."""
    with run_postgres() as server:
        yield server


@pytest.fixture(scope="session")
def franz_go() -> Path:
    """The path of the franz-go group member binary."""
    program = ROOT / ".peers" / "franz-go"
    if not program.exists():
        raise Missing("no franz-go here: `make test-peers` builds it with Go 1.27 or later")
    return program


@pytest.fixture(scope="session")
def keys(directory: Path) -> Keys:
    """The keys and certificates for the brokers that use TLS and authentication."""
    return make_keys(directory / "keys")


@pytest.fixture(scope="session")
def any_realm(directory: Path) -> Iterator[Realm | None]:
    """A running Kerberos realm, or `None` if Kerberos is not installed."""
    try:
        realm = start_realm(directory / "realm")
    except Missing:
        yield None
        return
    yield realm
    realm.stop()


@pytest.fixture(scope="session")
def secure_kafka(directory: Path, keys: Keys, any_realm: Realm | None) -> Iterator[SecureBroker]:
    """Apache Kafka with TLS and authentication."""
    broker = start_secure(directory / "secure-kafka", keys, realm=any_realm)
    yield broker
    broker.broker.stop()


@pytest.fixture(scope="session")
def secure_strandline(directory: Path, keys: Keys, any_realm: Realm | None) -> Iterator[SecureBroker]:
    """Our broker, with the same TLS and authentication settings as `secure_kafka`."""
    broker = start_secure(directory / "secure-strandline", keys, is_kafka=False, realm=any_realm)
    yield broker
    broker.broker.stop()


@pytest.fixture(scope="session")
def strandline(directory: Path) -> Iterator[Broker]:
    """A running Strandline broker."""
    yield from _serve(start_strandline, directory / "strandline")


@pytest.fixture
def broker(request: pytest.FixtureRequest, side: str) -> Broker:
    """The broker that a scenario runs against: `kafka` or `strandline`."""
    return request.getfixturevalue(side)  # type: ignore[no-any-return]


@pytest.fixture
def bootstrap(broker: Broker) -> str:
    """The address of the broker that a scenario runs against."""
    return broker.bootstrap
