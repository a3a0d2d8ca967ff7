"""A pytest plugin that provides an embedded Kafka-compatible broker as a fixture.

pytest discovers the plugin automatically. Strandline is not imported, and no broker starts, until a
test uses one of these fixtures:

| Fixture | Scope | Value |
|---|---|---|
| `kafka_cluster` | session | A `strandline.Cluster` |
| `kafka_bootstrap` | session | The cluster's `host:port` address, for any Kafka client |
| `kafka_schema_registry` | session | The schema registry URL |
| `kafka_topic` | function | A new topic, as a `strandline.testing.KafkaTopic` (a `str` subclass) |
| `kafka_topic_factory` | function | Creates more topics: `kafka_topic_factory("dead-letters", num_partitions=2)` |
| `kafka_producer` | function | A `strandline.Producer` that sends immediately (`linger.ms=0`) |
| `kafka_async_producer` | function | A `strandline.AsyncProducer` that sends immediately, for async tests |
| `kafka_consumer` | function | A `strandline.Consumer` that reads `kafka_topic` from beginning to end |
| `kafka_explore` | function | Runs `strandline.explore.explore`, and fails the test on any finding |
| `kafka_replay` | function | Runs `strandline.explore.replay` to compare two versions of a program |

`strandline_cluster` is always the plugin's cluster, even if a project defines its own `kafka_cluster`.

Set project-wide options under `[tool.pytest]` or `[tool.pytest.ini_options]` in pyproject.toml:

- `strandline_config`: broker configs, as a list of `KEY=VALUE` strings.
- `strandline_topic_config`: configs for fixture topics, in the same format.
- `strandline_topic_partitions`: number of partitions in fixture topics.
- `strandline_fresh`: give every test its own empty cluster.
- `strandline_listen`: start a broker at this fixed address before test collection.

Use `@pytest.mark.kafka(...)` to extend these options for a test, class or module. Tests with the
same configuration share a cluster.

- `fresh=True` gives the test its own empty cluster.
- `brokers`, `config`, `topic_config` and `num_partitions` configure the cluster and its topics.
- `tls=True`, `users={"app": "secret"}` and `acls=[Acl(...)]` enable security. Connect with
  `kafka_cluster.client_config("app")`.
- `seed=load_orders` populates a cluster once, and gives each test its own fork.
- `clock="manual"` gives the test its own cluster with a frozen clock. Move it with
  `kafka_cluster.clock.advance("7d")`.

After each test, the plugin clears injected faults, restarts stopped brokers, removes leftover group
members and aborts open transactions. Whenever `kafka_cluster` changes between tests, fixtures that
depend on it are set up again. A failed test's report shows the last records in its topics.

With pytest-xdist, each worker has its own clusters, and each seed function runs once across all
workers.

pytest imports this module in every run, so it must stay compatible with pytest 6 and pluggy 0.13.
"""

from __future__ import annotations

import warnings
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakKeyDictionary

import pytest

from pytest_strandline import _options
from pytest_strandline._broker_log import pytest_runtest_call  # noqa: F401
from pytest_strandline._fixtures import *  # noqa: F403

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from pytest_strandline._listening import Listening
    from strandline import Cluster
    from strandline.explore import Report
    from strandline.results import Differences
    from strandline.testing import Clusters, ClusterSpec, TopicFactory


class _CachedFixture(NamedTuple):
    """The cached value of the `kafka_cluster` fixture."""

    # `None` if the cluster belongs to a single test.
    spec: ClusterSpec | None
    tear_down: Callable[[], None]


class _Run:
    """The state of one pytest run: its clusters, and the topics of each test."""

    def __init__(self, clusters: Clusters, listening: Listening | None) -> None:
        self.clusters = clusters
        self.listening = listening
        self.topics_before_test: set[str] = set()
        self.factories: dict[str, TopicFactory] = {}
        self.cached_fixture: _CachedFixture | None = None
        # Active user fixtures with a scope wider than one test that depend on the cluster, and so may hold clients.
        self.long_lived_fixtures: set[str] = set()
        self.has_failed = False

    def running(self, spec: ClusterSpec) -> Cluster | None:
        """Return the cluster that tests with this spec share, if it is open."""
        if self.listening and self.listening.spec == spec:
            return self.listening.running()
        return self.clusters.running(spec)

    def start(self, spec: ClusterSpec) -> Cluster:
        """Return the cluster that tests with this spec share, starting it if necessary."""
        if not self.listening or self.listening.spec != spec:
            return self.clusters.get(spec)
        if self.listening.owns_cluster:
            self.clusters._watch(self.listening.cluster())
        return self.listening.cluster()

    def shared(self) -> Cluster | None:
        """Return `kafka_cluster` if it is set up and shared between tests."""
        return self.running(self.cached_fixture.spec) if self.cached_fixture and self.cached_fixture.spec else None

    def is_listening(self, cluster: Cluster) -> bool:
        """Return whether this is the cluster configured by `strandline_listen`."""
        return self.listening is not None and cluster is self.listening.running()

    def forget(self) -> None:
        """Tear down `kafka_cluster` and the fixtures that depend on it."""
        if cached := self.cached_fixture:
            self.cached_fixture = None
            cached.tear_down()


_RUNS: dict[pytest.Config, _Run] = {}
_LISTENING: WeakKeyDictionary[pytest.Config, Listening] = WeakKeyDictionary()
# The currently running test.
_TESTS: dict[pytest.Config, pytest.Item] = {}
_CLUSTER_FIXTURES = {
    f"{prefix}_{name}" for prefix in ("kafka", "strandline") for name in ("cluster", "bootstrap", "schema_registry")
}
_TOPICS = "Kafka topics of this test"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the plugin's configuration options."""
    parser.addini("strandline_config", "Broker configs for kafka_cluster, one KEY=VALUE per line", type="linelist")
    parser.addini("strandline_topic_config", "Topic configs for kafka_topic, one KEY=VALUE per line", type="linelist")
    parser.addini(
        "strandline_topic_partitions",
        "Number of partitions in kafka_topic (default: 1)",
        type=_options.INT_OR_STRING,
        default="1",
    )
    parser.addini("strandline_fresh", "Give every test its own empty cluster", type="bool", default=False)
    parser.addini("strandline_listen", "Start a session-wide broker at this HOST:PORT before test collection")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Start the `strandline_listen` broker before any `conftest.py` can try to connect."""
    options = early_config.known_args_namespace
    if not (getattr(options, "help", False) or getattr(options, "version", False)):
        _listen(early_config)


def _listen(config: pytest.Config) -> Listening | None:
    if (address := config.getini("strandline_listen")) and config not in _LISTENING:
        from pytest_strandline._listening import Listening

        _LISTENING[config] = Listening(config, address)
    return _LISTENING.get(config)


def pytest_configure(config: pytest.Config) -> None:
    """Register the `kafka` marker."""
    config.addinivalue_line(
        "markers",
        "kafka(fresh=False, brokers=1, config={}, topic_config={}, num_partitions=n, clock='system', tls=False, "
        "users={}, acls=[], seed=function): configure this test's Kafka fixtures. fresh=True uses a new, empty "
        "cluster. config and topic_config take Kafka broker and topic configs. clock='manual' freezes time. tls, "
        "users and acls enable security. seed is a function that populates the cluster.",
    )


def pytest_unconfigure(config: pytest.Config) -> None:
    """Release the reference to the last test."""
    _TESTS.pop(config, None)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Tear down the cached cluster if this test cannot reuse it, and record the pre-existing topics."""
    _TESTS[item.config] = item
    if (run := _RUNS.get(item.config)) is None:
        return
    from strandline.testing._health import is_down

    run.has_failed = False
    spec = _options.spec(item)
    cluster = None if _options.is_own(item) else run.running(spec)
    # `forget` tears down the cached cluster fixture, and the fixtures that depend on it.
    if cluster is not run.shared() or cluster is None:
        run.forget()

    # A class-scoped fixture may keep the brokers down. In that case, reuse the previous test's topic list.
    if not (cluster and _uses_kafka(item)):
        run.topics_before_test = set()
    elif not is_down(cluster):
        run.topics_before_test = set(cluster.admin().list_topics())


@pytest.hookimpl(hookwrapper=True)
def pytest_fixture_setup(fixturedef: pytest.FixtureDef[Any], request: Any) -> Iterator[None]:
    """Heal the clusters on teardown of a wider-scoped fixture whose setup stopped a broker."""
    run = _RUNS.get(request.config)
    if run is None or fixturedef.scope == "function":
        yield
        return

    uses_cluster = (_CLUSTER_FIXTURES | run.long_lived_fixtures).intersection(fixturedef.argnames)
    # Track wider-scoped fixtures that use a cluster, so that per-test cleanup spares their clients.
    if uses_cluster and fixturedef.argname not in _CLUSTER_FIXTURES:
        run.long_lived_fixtures.add(fixturedef.argname)
        request.addfinalizer(lambda: run.long_lived_fixtures.discard(fixturedef.argname))

    if not run.clusters.are_up():
        # A broker was already down, so this fixture is not responsible for restarting it.
        yield
        return

    has_stopped = False
    # Finalizers run in reverse order, so this one runs after the fixture's own teardown.
    request.addfinalizer(lambda: run.clusters.heal() if has_stopped else None)
    yield
    has_stopped = not run.clusters.are_up()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add the records in the topics of a failed test to its report."""
    outcome = yield
    run = _RUNS.get(item.config)
    if run is None or outcome.excinfo:
        return

    test_report = outcome.get_result()
    if test_report.failed and test_report.when != "teardown":
        run.has_failed = True
        topic_report = _topic_report(item, run)
        if topic_report:
            test_report.sections.append((_TOPICS, topic_report))


@pytest.fixture(scope="session")
def _kafka_run(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Iterator[_Run]:
    """The clusters and topics of this pytest run."""
    from strandline.testing import Clusters

    # All pytest-xdist workers have their temporary directories under the same parent.
    is_worker = hasattr(pytestconfig, "workerinput")
    shared = tmp_path_factory.getbasetemp().parent / "kafka-seeds" if is_worker else None
    with Clusters(shared) as clusters:
        run = _RUNS[pytestconfig] = _Run(clusters, _listen(pytestconfig))
        yield run
        del _RUNS[pytestconfig]


@pytest.fixture(autouse=True)
def _kafka_cleanup(pytestconfig: pytest.Config) -> Iterator[ExitStack]:
    """Heal the clusters after each test, then close its clients and topics and clean up its leftovers."""
    run = _RUNS.get(pytestconfig)
    # A class- or module-scoped fixture may have stopped a broker for all of its tests.
    should_heal = run is None or run.clusters.are_up()
    cluster = run.shared() if run and should_heal and _uses_kafka(_TESTS[pytestconfig]) else None

    leftovers = None
    # Skip the `strandline_listen` cluster: other workers and project fixtures keep clients on it between tests.
    if run and cluster and not run.is_listening(cluster):
        from pytest_strandline._leftovers import Leftovers

        leftovers = Leftovers(cluster, keeps_older=bool(run.long_lived_fixtures))

    with ExitStack() as closing:
        yield closing
        run = _RUNS.get(pytestconfig)
        # A cached fixture without a spec is a cluster dedicated to this test, so tear it down.
        if run and run.cached_fixture and run.cached_fixture.spec is None:
            run.forget()
        if run and should_heal:
            run.clusters.heal()

    # A wider-scoped fixture's client may join its group in the background, or keep a transaction open across tests.
    if run and leftovers and run.shared() and (run.has_failed or not run.long_lived_fixtures):
        leftovers.end()


@pytest.fixture(scope="session")
def strandline_cluster(request: pytest.FixtureRequest, _kafka_run: _Run) -> Iterator[Cluster]:
    """An embedded `strandline.Cluster`. Parametrize it indirectly with a dict to set broker configs."""
    # pytest has no public API for early fixture teardown, and it caches a setup error until teardown.
    untyped_request: Any = request

    def finish() -> None:
        untyped_request._fixturedef.finish(untyped_request)

    # Without a spec, the fixture is torn down after this test. That covers a dedicated cluster and a failed setup.
    _kafka_run.cached_fixture = _CachedFixture(spec=None, tear_down=finish)

    test = _TESTS[request.config]
    spec = _options.spec(test)
    if _options.is_own(test):
        with _own_cluster(spec, request.session, _kafka_run) as cluster:
            yield cluster
    else:
        cluster = _kafka_run.start(spec)
        _kafka_run.cached_fixture = _CachedFixture(spec, finish)
        yield cluster
    _kafka_run.cached_fixture = None


def _own_cluster(spec: ClusterSpec, session: pytest.Session, run: _Run) -> Cluster:
    return run.clusters.copy(spec, _options.first_user(spec, session)) if spec.seed else spec.start()


@pytest.fixture(scope="session")
def kafka_cluster(strandline_cluster: Cluster) -> Cluster:
    """An embedded `strandline.Cluster`. Parametrize it indirectly with a dict to set broker configs."""
    return strandline_cluster


@pytest.fixture
def kafka_explore(request: pytest.FixtureRequest, _kafka_run: _Run) -> Callable[..., Report]:
    """A function that crash-tests a program, and fails the test if its delivery guarantee is violated.

    It accepts the arguments of `strandline.explore.explore` and returns the report. The cluster uses
    the configs and seed from the test's `kafka` marker.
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
            warnings.warn(f"kafka_explore may have missed a bug: {reason}", stacklevel=2)
        return report

    return explore_and_check


@pytest.fixture
def kafka_replay(request: pytest.FixtureRequest) -> Callable[..., Differences]:
    """A function that runs two versions of a program on a snapshot and returns their differences.

    It accepts the arguments of `strandline.explore.replay`. A cluster restored from a snapshot uses the
    configs from the test's `kafka` marker.
    """
    from strandline.explore import replay

    def replay_and_show(snapshot: Any, old: Any, new: Any, **options: Any) -> Differences:
        __tracebackhide__ = True
        differences = replay(snapshot, old, new, **{"config": dict(_options.spec(request.node).config), **options})
        request.node.add_report_section("call", "kafka_replay", repr(differences))
        return differences

    return replay_and_show


def _uses_kafka(item: pytest.Item) -> bool:
    return "strandline_cluster" in getattr(item, "fixturenames", ())


def _topic_report(item: pytest.Item, run: _Run) -> str:
    """Report the records in the topics that a test, or the code it called, created."""
    from strandline import Cluster
    from strandline.errors import KafkaError
    from strandline.testing import report
    from strandline.testing._health import is_down

    factory = run.factories.get(item.nodeid)
    fixtures = getattr(item, "funcargs", {})
    # A project may override `kafka_cluster` with a Strandline cluster or with an unrelated object.
    project_cluster = fixtures.get("kafka_cluster") if isinstance(fixtures.get("kafka_cluster"), Cluster) else None
    # The fixture does not exist if its setup failed.
    cluster = factory.cluster if factory else fixtures.get("strandline_cluster", project_cluster)
    if not cluster:
        return ""

    topics = [topic.name for topic in factory.made] if factory else []
    try:
        admin = cluster.admin()
        if is_down(cluster):
            return "could not be read: no broker is running"
        topics += sorted(set(admin.list_topics()) - run.topics_before_test)
    except KafkaError as error:
        return f"could not be listed: {error}"
    return report(cluster, topics)
