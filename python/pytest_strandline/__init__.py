"""The pytest plugin: a real Kafka broker, in this process, as a fixture.

pytest finds it by itself. Importing it takes no noticeable time: strandline is loaded, and the broker started, when a
test first uses a fixture.

| fixture | scope | what it is |
|---|---|---|
| `kafka_cluster` | session | a `strandline.Cluster` |
| `kafka_bootstrap` | session | its address for any client, "127.0.0.1:port" |
| `kafka_schema_registry` | session | the URL of its schema registry, for the serializers of any client |
| `kafka_topic` | test | a new topic, a `strandline.testing.KafkaTopic`: a `str` that is its name |
| `kafka_topic_factory` | test | creates topics for this test: `kafka_topic_factory("dead-letters", num_partitions=2)` |
| `kafka_producer` | test | a `strandline.Producer` with `linger.ms` 0, because a test waits for each of its records |
| `kafka_consumer` | test | a `strandline.Consumer` of `kafka_topic`, from its start; iteration stops at its end |
| `kafka_explore` | test | `strandline.explore.explore`, which fails the test if a fault makes a program lose work |
| `kafka_replay` | test | `strandline.explore.replay`: what two versions of a program write differently |

Options, for `[tool.pytest.ini_options]` in pyproject.toml: `strandline_config` (a list of KEY=VALUE, the broker's
keys), `strandline_topic_config` (the same for the topics of the fixtures), `strandline_topic_partitions` and
`strandline_fresh`.

`@pytest.mark.kafka(fresh=True)` gives a test an empty cluster of its own; `strandline_fresh = true` does so for all.
`@pytest.mark.kafka(config={...}, topic_config={...}, num_partitions=n)` configures another cluster, or another topic,
for one test, a class or a module; its values are added to the options. Tests with the same config share one cluster.
`tls=True` and `users={"app": "secret"}` protect it: `kafka_cluster.client_config("app")` has what a client needs.
`acls=[Acl(...)]` says what the users may do.
`seed=load_orders` names a function that fills a cluster once for the run: each test gets a copy of its own.
With `clock="manual"` a test has its own cluster and controls its time: `kafka_cluster.clock.advance("7d")`.

After each test the faults that it has left are ended, and brokers that are down are started again. Its group
members are removed, and its open transactions are aborted. When a test gets another `kafka_cluster` than the last one,
also because that was closed, the fixtures that depend on it are set up again.

Under pytest-xdist each worker has its own clusters, and a seed is called once for all workers. When a test fails, its
report has a section with the last records of its topics.
"""

from __future__ import annotations

import warnings
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any

import pytest

from pytest_strandline import _options

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from strandline import Cluster, Consumer, Producer
    from strandline.differences import Differences
    from strandline.explore import Report
    from strandline.testing import Clusters, ClusterSpec, KafkaTopic, TopicFactory


class _Run:
    """The state of one pytest run: its clusters, and the topics of each test."""

    def __init__(self, clusters: Clusters) -> None:
        self.clusters = clusters
        # The topics that existed before the current test.
        self.before: set[str] = set()
        self.factories: dict[str, TopicFactory] = {}
        # The spec of the cluster that pytest keeps as `kafka_cluster`, and what makes pytest forget it. The spec is
        # `None` for the cluster of a single test.
        self.kept: tuple[ClusterSpec | None, Callable[[], None]] | None = None
        # The fixtures of users that outlive a test, and may have clients of the cluster.
        self.lasting: set[str] = set()
        self.has_failed = False

    def shared(self) -> Cluster | None:
        """Return `kafka_cluster` if it is set up, and other tests will use it too."""
        return self.clusters.running(self.kept[0]) if self.kept and self.kept[0] else None

    def forget(self) -> None:
        """End `kafka_cluster` and the fixtures that depend on it."""
        if kept := self.kept:
            self.kept = None
            kept[1]()


_RUN = pytest.StashKey[_Run]()
_TEST = pytest.StashKey[pytest.Item]()
_OF_CLUSTER = {"kafka_cluster", "kafka_bootstrap", "kafka_schema_registry"}
_TOPICS = "Kafka topics of this test"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the options of pyproject.toml."""
    parser.addini("strandline_config", "broker keys of kafka_cluster: a list of KEY=VALUE", type="linelist")
    parser.addini("strandline_topic_config", "topic keys of kafka_topic: a list of KEY=VALUE", type="linelist")
    parser.addini("strandline_topic_partitions", "how many partitions kafka_topic has (default: 1)", default="1")
    parser.addini("strandline_fresh", "whether each test gets an empty cluster of its own", type="bool", default=False)


def pytest_configure(config: pytest.Config) -> None:
    """Declare the marker."""
    config.addinivalue_line(
        "markers",
        "kafka(fresh=False, config={}, topic_config={}, num_partitions=n, clock='system', tls=False, users={}, "
        "acls=[], seed=function): whether the test has an empty cluster of its own, "
        "the broker and topic keys, by Kafka's names, the partitions, the clock ('system' or 'manual'), TLS, the users "
        "with their passwords, what they may do, and what fills the cluster of this test's Kafka fixtures",
    )


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Forget a cluster that is not this test's, or is closed, and note which topics existed before this test."""
    item.config.stash[_TEST] = item
    if (run := item.config.stash.get(_RUN, None)) is None:
        return
    run.has_failed = False
    spec = _options.spec(item)
    cluster = None if _options.is_own(item) else run.clusters.running(spec)
    if cluster is not run.shared() or cluster is None:
        run.forget()
    # A fixture of a class may keep the brokers down. Then the topics of the last test's start count.
    if not (cluster and _uses_kafka(item)):
        run.before = set()
    elif any(broker.state == "running" for broker in cluster.brokers):
        run.before = set(cluster.admin().list_topics())


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: pytest.FixtureDef[Any], request: Any) -> Generator[None, object, object]:
    """Heal the clusters after the end of a fixture that has stopped a broker for several tests."""
    run = request.config.stash.get(_RUN, None)
    if run is None or fixturedef.scope == "function":
        return (yield)
    if fixturedef.argname not in _OF_CLUSTER and (_OF_CLUSTER | run.lasting).intersection(fixturedef.argnames):
        run.lasting.add(fixturedef.argname)
        request.addfinalizer(lambda: run.lasting.discard(fixturedef.argname))
    if not run.clusters.are_up():
        return (yield)
    has_stopped = False
    # Added first, so that it runs after the fixture's own end.
    request.addfinalizer(lambda: has_stopped and run.clusters.heal())
    made = yield
    has_stopped = not run.clusters.are_up()
    return made


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the records in the topics of a failed test to its report."""
    made = yield
    run = item.config.stash.get(_RUN, None)
    if run and made.failed and made.when != "teardown":
        run.has_failed = True
        shown = _topics_of(item, run)
        if shown:
            made.sections.append((_TOPICS, shown))
    return made


@pytest.fixture(scope="session")
def _kafka_run(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Iterator[_Run]:
    """The clusters and topics of this pytest run."""
    from strandline.testing import Clusters

    # The workers of pytest-xdist have folders in the same one.
    is_worker = hasattr(pytestconfig, "workerinput")
    shared = tmp_path_factory.getbasetemp().parent / "kafka-seeds" if is_worker else None
    with Clusters(shared) as clusters:
        run = pytestconfig.stash[_RUN] = _Run(clusters)
        yield run
        del pytestconfig.stash[_RUN]


@pytest.fixture(autouse=True)
def _kafka_cleanup(pytestconfig: pytest.Config) -> Iterator[ExitStack]:
    """After the test's own fixtures, heal the clusters, close what needs that, and end what the test has left."""
    run = pytestconfig.stash.get(_RUN, None)
    # A fixture of a class or a module may have stopped a broker for all its tests.
    heals = run is None or run.clusters.are_up()
    cluster = run.shared() if run and heals and _uses_kafka(pytestconfig.stash[_TEST]) else None
    leftovers = None
    if run and cluster:
        from pytest_strandline._leftovers import Leftovers

        leftovers = Leftovers(cluster, keeps_older=bool(run.lasting))
    with ExitStack() as closing:
        yield closing
        run = pytestconfig.stash.get(_RUN, None)
        if run and run.kept and run.kept[0] is None:
            run.forget()
        if run and heals:
            run.clusters.heal()
    # A lasting fixture's client may join its group in the background, or keep a transaction open for later tests.
    if run and leftovers and run.shared() and (run.has_failed or not run.lasting):
        leftovers.end()


@pytest.fixture(scope="session")
def kafka_cluster(request: pytest.FixtureRequest, _kafka_run: _Run) -> Iterator[Cluster]:
    """A Kafka cluster in this process, a `strandline.Cluster`; a parameter may be a dict of broker config keys."""
    # pytest has no public way to end a fixture early. It keeps the error of a failed setup until then.
    own: Any = request
    _kafka_run.kept = None, (finish := lambda: own._fixturedef.finish(own))
    test = request.config.stash[_TEST]
    spec = _options.spec(test)
    if _options.is_own(test):
        with _own_cluster(spec, request.session, _kafka_run) as cluster:
            yield cluster
    else:
        cluster = _kafka_run.clusters.get(spec)
        _kafka_run.kept = spec, finish
        yield cluster
    _kafka_run.kept = None


def _own_cluster(spec: ClusterSpec, session: pytest.Session, run: _Run) -> Cluster:
    return run.clusters.copy(spec, _options.first_user(spec, session)) if spec.seed else spec.start()


@pytest.fixture(scope="session")
def kafka_bootstrap(kafka_cluster: Cluster) -> str:
    """The address of `kafka_cluster`, for any Kafka client."""
    return kafka_cluster.bootstrap_servers


@pytest.fixture(scope="session")
def kafka_schema_registry(kafka_cluster: Cluster) -> str:
    """The URL of the schema registry of `kafka_cluster`: its subjects stay until the cluster is stopped."""
    return kafka_cluster.schema_registry_url


@pytest.fixture
def kafka_topic_factory(
    request: pytest.FixtureRequest, kafka_cluster: Cluster, _kafka_run: _Run, _kafka_cleanup: ExitStack
) -> Iterator[TopicFactory]:
    """Create topics for this test: call it with a suffix for the name, `num_partitions` and `config`, all optional."""
    from strandline.testing import TopicFactory

    node = request.node
    requested = _options.requested(node)
    config = {**_options.pairs(request.config, "strandline_topic_config"), **requested["topic_config"]}
    partitions = requested["num_partitions"] or _options.partitions(request.config)
    factory = _kafka_run.factories[node.nodeid] = TopicFactory(kafka_cluster, node.name, partitions, config)
    _kafka_cleanup.callback(_delete_topics, factory)
    yield factory
    del _kafka_run.factories[node.nodeid]


def _delete_topics(factory: TopicFactory) -> None:
    from strandline.errors import ClosedError

    # A cluster of a single test is closed by now.
    with suppress(ClosedError):
        factory.close()


@pytest.fixture
def kafka_topic(kafka_topic_factory: TopicFactory) -> KafkaTopic:
    """A new topic, named after the test; it is a `str`, so that any Kafka client accepts it."""
    return kafka_topic_factory()


# The producer is closed before the topics are deleted, so that it can still send its remaining records.
@pytest.fixture
def kafka_producer(kafka_cluster: Cluster, kafka_topic_factory: TopicFactory, _kafka_cleanup: ExitStack) -> Producer:
    """A producer with `linger.ms` 0, closed after the test."""
    return _kafka_cleanup.enter_context(kafka_cluster.producer(linger_ms=0))


@pytest.fixture
def kafka_consumer(kafka_cluster: Cluster, kafka_topic: KafkaTopic, _kafka_cleanup: ExitStack) -> Consumer:
    """A consumer of `kafka_topic`, from its start; iteration stops at the topic's end, `poll(timeout=...)` waits."""
    return _kafka_cleanup.enter_context(kafka_cluster.consumer(kafka_topic, start="earliest", stop_at_end=True))


@pytest.fixture
def kafka_explore(request: pytest.FixtureRequest, _kafka_run: _Run) -> Callable[..., Report]:
    """Run a program with a fault at each of its points, and fail if it loses or doubles work; returns the report.

    It takes the arguments of `strandline.explore.explore`. The cluster has the configs and the seed of the marker.
    """
    from strandline.explore import explore

    def explore_and_check(program: Any, **options: Any) -> Report:
        __tracebackhide__ = True
        with ExitStack() as stack:
            if options.get("cluster") is None:
                spec = _options.spec(request.node)
                options["cluster"] = stack.enter_context(_own_cluster(spec, request.session, _kafka_run))
            report = explore(program, **options)
        report.check()
        request.node.add_report_section("call", "kafka_explore", str(report))
        for doubt in report.doubts:
            warnings.warn(f"kafka_explore does not count this run: {doubt}", stacklevel=2)
        for reason in report.warnings:
            warnings.warn(f"kafka_explore may have missed a mistake: {reason}", stacklevel=2)
        return report

    return explore_and_check


@pytest.fixture
def kafka_replay(request: pytest.FixtureRequest) -> Callable[..., Differences]:
    """Run two versions of a program on forks of a snapshot, and return what they wrote differently.

    It takes the arguments of `strandline.explore.replay`. A snapshot's cluster has the configs of the marker.
    """
    from strandline.explore import replay

    def replay_and_show(snapshot: Any, old: Any, new: Any, **options: Any) -> Differences:
        __tracebackhide__ = True
        differences = replay(snapshot, old, new, **{"config": dict(_options.spec(request.node).config), **options})
        request.node.add_report_section("call", "kafka_replay", repr(differences))
        return differences

    return replay_and_show


def _uses_kafka(item: pytest.Item) -> bool:
    return "kafka_cluster" in getattr(item, "fixturenames", ())


def _topics_of(item: pytest.Item, run: _Run) -> str:
    """Report the records in the topics that a test, or the code it called, created."""
    from strandline.errors import KafkaError
    from strandline.testing import report

    factory = run.factories.get(item.nodeid)
    # The fixture does not exist if its setup failed.
    cluster = factory.cluster if factory else getattr(item, "funcargs", {}).get("kafka_cluster")
    if not cluster:
        return ""
    topics = [topic.name for topic in factory.made] if factory else []
    try:
        admin = cluster.admin()
        if not any(broker.state == "running" for broker in cluster.brokers):
            return "could not be read: no broker is running"
        topics += sorted(set(admin.list_topics()) - run.before)
    except KafkaError as error:
        return f"could not be listed: {error}"
    return report(cluster, topics)
