"""Test how each kind of job handles lifecycle events. `tests/support/jobs.py` defines the job kinds.

Each test starts with a job that has delivered the numbers 0 to 9, and triggers its event. The job must then deliver the
later numbers exactly once (apart from those lost in a failover), or fail with the error in `Kind.stops`, whose keys are
the test names without `test_`. Except for mirrors, `Site.catch_up` checks the published status, and the job is deleted
at teardown.

`make soak` runs every combination. CI runs `test_failover` for every kind, a test that has `in_ci` for the kinds that
it lists, and the other tests for every applicable kind except those in `jobs.LONG`.
"""

import subprocess
from collections import Counter
from collections.abc import Container, Iterator
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from strandline._jobs import monitoring
from support import jobs
from support.brokers import strandline_binary
from support.postgres import Postgres, postgres as run_postgres
from support.waiting import until


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with run_postgres() as server:
        yield server


@dataclass
class Site:
    """A job and its cluster."""

    kind: jobs.Kind
    cluster: sl.Cluster
    stack: ExitStack
    #: Text from the error that the job must fail with after this test's event, or `None` if it must continue.
    stop: str | None

    def feed(self, first: int, end: int) -> None:
        self.kind.feed(self.cluster, range(first, end))

    def catch_up(self) -> sl.JobStatus:
        status: sl.JobStatus = self.kind.job(self.cluster).run(until="latest")
        self.check_status("stopped", lag=0)
        return status

    def check_status(self, state: str, *, lag: int | None = None, error: str | None = None) -> None:
        """Check the job's status as listed by the cluster."""
        if isinstance(self.kind, jobs.Mirror):
            assert not self.cluster.jobs()
            return
        listed = self.listed()
        assert (listed["kind"], listed["state"]) == (self.kind.job(self.cluster)._kind, state)
        assert listed["last_success"] is not None
        assert listed["error"] is None if error is None else error in listed["error"]
        # Only a running capture can measure its lag.
        if lag is not None:
            assert listed["lag"] == (None if isinstance(self.kind, jobs.Capture) else lag)

    def listed(self) -> dict[str, Any]:
        return jobs.listed(self.cluster)[self.kind.job(self.cluster).name]

    def check_deletion(self) -> None:
        job = self.kind.job(self.cluster)
        job.delete(outputs=True)
        assert job.name not in jobs.listed(self.cluster)
        assert not [topic for topic in self.cluster.topics() if topic.startswith((job.name, "out"))]
        assert job.name not in [group.group_id for group in self.cluster.admin().list_groups()]
        assert not self.kind.database_leftovers()

    def delivered(self) -> list[int]:
        return sorted(self.kind.delivered(self.cluster))

    def await_numbers(self, end: int) -> None:
        until(f"the job has delivered {end} numbers", lambda: len(self.delivered()) >= end)

    def spawn(self) -> subprocess.Popen[bytes]:
        file = self.kind.directory / "job.py"
        file.write_text(self.kind.program(self.cluster.bootstrap_servers))
        process = self.stack.enter_context(subprocess.Popen([strandline_binary(), "run", file], stdout=subprocess.PIPE))
        self.stack.callback(process.kill)
        assert process.stdout is not None
        assert process.stdout.readline().startswith(b"running: ")
        return process

    def move_to(self, cluster: sl.Cluster) -> None:
        self.cluster = self.stack.enter_context(cluster)

    def check_next_run(self, end: int) -> None:
        """Check that the next run delivers all remaining numbers below `end`, or fails with the expected error."""
        if self.stop is not None:
            with pytest.raises(sl.JobError, match=self.stop):
                self.catch_up()
            self.check_status("failed", error=self.stop)
            return
        self.catch_up()
        assert self.delivered() == list(range(end))


def kind_param(kind: type[jobs.Kind], *, soak_only: Container[type[jobs.Kind]] = jobs.LONG) -> object:
    marks = [pytest.mark.peer] if kind.needs_postgres else []
    if kind in soak_only:
        marks.append(pytest.mark.long)
    return pytest.param(kind, id=kind.__name__, marks=marks)


def except_for(*kinds: type[jobs.Kind], in_ci: Container[type[jobs.Kind]] | None = None) -> pytest.MarkDecorator:
    """Parametrize a test over every job kind except `kinds`. If `in_ci` is given, the others run in `make soak`."""
    soak_only = jobs.LONG if in_ci is None else [kind for kind in jobs.KINDS if kind not in in_ci]
    params = [kind_param(kind, soak_only=soak_only) for kind in jobs.KINDS if not issubclass(kind, kinds)]
    return pytest.mark.parametrize("site", params, indirect=True)


def in_ci(*kinds: type[jobs.Kind]) -> pytest.MarkDecorator:
    """Parametrize a test over every job kind, but run only `kinds` outside `make soak`."""
    return except_for(in_ci=kinds)


POSTGRES_KINDS = [kind for kind in jobs.KINDS if kind.needs_postgres]
#: The kinds that use PostgreSQL, except those that run only a subset of the events outside `make soak`.
MAIN_POSTGRES_KINDS = [kind for kind in POSTGRES_KINDS if kind not in jobs.LONG]


@pytest.fixture(params=map(kind_param, jobs.KINDS))
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Site]:
    """A job that has delivered the numbers 0 to 9."""
    with ExitStack() as stack:
        kind = request.param(request, tmp_path, stack)
        event = request.node.originalname.removeprefix("test_")
        data_dir = (tmp_path / "data").as_uri() if event == "lost_machine" else tmp_path / "data"
        cluster = sl.Cluster(data_dir, bucket_journal_interval_ms=0)
        site = Site(kind, stack.enter_context(cluster), stack, kind.stops.get(event))
        site.feed(0, 10)
        site.catch_up()
        yield site
        if not isinstance(kind, jobs.Mirror):
            site.check_deletion()


@in_ci(jobs.Pipeline, jobs.Mirror, jobs.ViewExport, *MAIN_POSTGRES_KINDS)
def test_status_without_a_run(site: Site) -> None:
    job = site.kind.job(site.cluster)
    site.feed(10, 13)
    lag = job.status().lag
    # A capture measures its lag in bytes instead of records.
    assert lag > 0 if isinstance(site.kind, jobs.Capture) else lag == 3
    assert site.delivered() == list(range(10))
    site.check_status("stopped", lag=3)
    with job.start() as run:
        assert isinstance(run, sl.Run)
        until("the run has written", lambda: (current := job.status().lag) is not None and current < lag)
        site.feed(13, 16)
        run.catch_up(timeout=60)
        assert site.delivered() == list(range(16))
        site.check_status("running")


def test_kill(site: Site) -> None:
    process = site.spawn()
    site.feed(10, 20)
    site.await_numbers(11)
    site.feed(20, 30)
    process.kill()
    process.wait()
    site.check_next_run(30)


def test_second_process(site: Site) -> None:
    first = site.kind.job(site.cluster).start()
    second = site.spawn()
    site.feed(10, 20)
    site.await_numbers(20)
    if isinstance(site.kind, jobs.Mirror):
        # Mirrors are stateless, so several can run concurrently without fencing each other.
        first.stop()
    else:
        with pytest.raises(sl.JobError, match="was started or reset elsewhere"):
            first.wait(60)
        # The first run may have fenced the second one, which publishes its recovery in the background.
        until("the second run is healthy", lambda: site.listed()["state"] == "running")
    site.check_status("running")
    second.terminate()
    assert second.wait(60) == 0
    site.check_next_run(20)


@in_ci(jobs.Pipeline, jobs.View, jobs.DeltaExport, jobs.Mirror, *MAIN_POSTGRES_KINDS)
def test_broker_restart(site: Site) -> None:
    with sl.connect(site.cluster.bootstrap_servers) as client, site.kind.job(client).start():
        site.feed(10, 20)
        site.cluster.brokers[0].kill()
        site.cluster.brokers[0].start()
        site.feed(20, 30)
        site.await_numbers(30)
    site.check_next_run(30)


# CI runs one kind for each dependency, plus an export.
@in_ci(jobs.Pipeline, jobs.DeltaExport, jobs.Mirror, jobs.Sink, jobs.Capture)
def test_dependency_stops_answering(
    site: Site, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("strandline._jobs.watchdog.STALL_TIMEOUT", 1.0)
    reason = f"waiting for {site.kind.dependency}"
    with site.kind.job(site.cluster).start() as run:
        run.catch_up(timeout=60)
        with site.kind.silence(site.cluster):
            site.feed(10, 20)
            until("the health check fails", lambda: "(stalled)" in monitoring.health({"job": run})[1])
            until("the cause is logged", lambda: f"{run._runner.title} has stalled: it is {reason}" in caplog.text)
            if not isinstance(site.kind, jobs.Mirror):
                until("the cause is listed", lambda: reason in (site.listed()["error"] or ""))
        run.catch_up(timeout=60)
        until("the job is healthy", lambda: monitoring.health({"job": run})[0] == 200)
    site.check_next_run(20)


# The broker recovers from the bucket, which is the same for every kind. `test_broker_restart` covers the jobs' part.
@in_ci(jobs.Pipeline, jobs.ParquetExport, jobs.Capture)
def test_lost_machine(site: Site) -> None:
    # The data directory is in a bucket, and killing the broker erases all of its local state.
    test_broker_restart(site)
    site.feed(30, 35)
    site.cluster.brokers[0].kill()
    site.move_to(sl.Cluster(site.cluster.data_dir, bucket_journal_interval_ms=0))
    site.check_next_run(35)


@in_ci(jobs.View, jobs.ParquetExport, jobs.Mirror, *POSTGRES_KINDS)
def test_fork(site: Site) -> None:
    site.feed(10, 15)
    site.move_to(site.cluster.fork())
    site.feed(15, 20)
    site.check_next_run(20)


@in_ci(jobs.Pipeline, jobs.DeltaExport, jobs.ViewExport, *POSTGRES_KINDS)
def test_restore(site: Site, tmp_path: Path) -> None:
    site.feed(10, 15)
    site.cluster.snapshot(tmp_path / "backup")
    site.move_to(sl.Cluster(from_snapshot=tmp_path / "backup"))
    site.feed(15, 20)
    site.check_next_run(20)


@in_ci(jobs.View, jobs.ParquetExport, jobs.Mirror, *MAIN_POSTGRES_KINDS)
def test_promote(site: Site) -> None:
    site.feed(10, 15)
    old = site.cluster
    site.move_to(sl.Cluster())
    site.cluster.mirror(old).run(until="latest")
    site.cluster.mirror(old).promote()
    site.feed(15, 20)
    site.check_next_run(20)


# Mirrors and sinks have no state topic.
@except_for(jobs.Mirror, jobs.Sink)
def test_start_before_promote(site: Site) -> None:
    old = site.cluster
    site.move_to(sl.Cluster())
    site.cluster.mirror(old).run(until="latest")
    with pytest.raises(sl.errors.PolicyViolationError, match="is a read-only mirror"):
        site.kind.job(site.cluster).start().wait(20)
    site.check_status("stopped", lag=0)
    site.cluster = old


# These job kinds keep running when they cannot determine a topic's origin.
@except_for(jobs.Mirror, jobs.View, jobs.Capture, jobs.Replica)
def test_promote_without_describe_configs(site: Site) -> None:
    old = site.cluster
    site.move_to(sl.Cluster())
    site.cluster.mirror(old).run(until="latest")
    site.cluster.mirror(old).promote()
    site.feed(10, 15)
    refusal = site.cluster.brokers[0].fail_requests("DescribeConfigs", error="TOPIC_AUTHORIZATION_FAILED", times=1000)
    assert "DescribeConfigs on topic in" in site.kind.job(site.cluster).status().waits_for
    with pytest.raises(sl.JobError, match="needs the permission DescribeConfigs on topic") as stopped:
        site.catch_up()
    assert "reset" not in str(stopped.value)
    refusal.end()
    site.check_next_run(15)


@in_ci(*jobs.KINDS)
def test_failover(site: Site) -> None:
    old = site.cluster
    new = sl.Cluster()
    new.mirror(old).run(until="latest")
    # The job delivers five more numbers. The second site receives the job's state, but not those input records or their
    # results.
    site.feed(10, 15)
    site.catch_up()
    if states := [topic for topic in old.topics() if topic.endswith("-state")]:
        new.mirror(old, topics=states).run(until="latest")
    site.move_to(new)
    new.mirror(old).failover()
    site.feed(15, 20)
    if site.stop is not None:
        site.check_next_run(20)
        return
    with pytest.warns(
        UserWarning, match="results from the seconds before the failover may be missing or duplicated"
    ) as warned:
        site.catch_up()
    assert len(warned) == 1
    assert "reset()" not in str(warned[0].message)
    site.feed(20, 25)
    site.catch_up()
    counts = Counter(site.delivered())
    assert [counts[number] for number in [*range(10), *range(15, 25)]] == [1] * 20
    assert max(counts.values()) == 1


# A mirror leaves no job on the second site that the first site could interfere with.
@except_for(
    jobs.Mirror, in_ci=[jobs.Pipeline, jobs.View, jobs.ParquetExport, jobs.DeltaExport, jobs.Sink, jobs.Capture]
)
@pytest.mark.filterwarnings("ignore:.*continues after a failover")
def test_old_site_returns(site: Site) -> None:
    old = site.cluster
    site.move_to(sl.Cluster())
    site.cluster.mirror(old).run(until="latest")
    if not site.kind.reads_database:
        site.kind.feed(old, range(100, 120))
    site.cluster.mirror(old).failover()
    site.feed(10, 15)
    site.catch_up()
    with nullcontext() if site.stop is None else pytest.raises(sl.JobError, match=site.stop):
        site.kind.job(old).run(until="latest")
    site.stop = None
    site.feed(15, 40)
    site.check_next_run(40)
    # Fail back: the first site starts empty, mirrors the second site, and is then promoted.
    second = site.cluster
    site.move_to(sl.Cluster())
    site.cluster.mirror(second).run(until="latest")
    site.cluster.mirror(second).promote()
    site.feed(40, 45)
    site.check_next_run(45)


def test_topic_created_again(site: Site) -> None:
    cluster = site.kind.input_cluster(site.cluster)
    cluster.topic(site.kind.topic).delete()
    # A view reflects only what its source topics contain. A capture's topic is its output, which the capture refills.
    site.feed(10 if site.kind.refills_topic else 0, 20)
    if site.stop is not None and not isinstance(site.kind, jobs.Mirror):
        assert site.stop in site.kind.job(site.cluster).status().waits_for
    site.check_next_run(20)
