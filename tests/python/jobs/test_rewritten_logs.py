"""A job notices that its input has lost records which it has read, even after new records have reused their offsets."""

import signal
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support import jobs
from support.advice import failure, follow_reset
from support.brokers import strandline_binary
from support.postgres import Postgres, postgres as run_postgres
from support.waiting import until

REWRITTEN = "it has read in-0 up to offset 4, but that log was truncated to offset 2 and rewritten"
SINK = pytest.param(jobs.Sink, marks=pytest.mark.peer)
EXTERNAL = [jobs.ParquetExport, jobs.DeltaExport, SINK]


def each(*kinds: Any) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("kind", kinds, indirect=True)


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with run_postgres() as server:
        yield server


@pytest.fixture
def kind(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[jobs.Kind]:
    with ExitStack() as stack:
        yield request.param(request, tmp_path, stack)


def send(cluster: sl.Cluster, numbers: Iterable[int]) -> None:
    # Compaction keeps the last batch of an idempotent producer, and with it the batch's epoch.
    with cluster.producer(linger_ms=0, enable_idempotence=False) as producer:
        for number in numbers:
            producer.send("in", {"n": number}, key=str(number), partition=0)


def deliver(kind: jobs.Kind, cluster: sl.Cluster, numbers: Iterable[int]) -> list[int]:
    """Send numbers, run the job, and return its whole output."""
    send(cluster, numbers)
    kind.job(cluster).run(until="latest")
    return sorted(kind.delivered(cluster))


@dataclass
class Host:
    """A single broker that caches writes, and can lose power."""

    cluster: sl.Cluster
    data_dir: Path

    @contextmanager
    def losing_writes(self, *topics: str) -> Iterator[None]:
        """Crash the broker after the block, and discard what the block has appended to these topics."""
        segments = [self.data_dir / f"{topic}-0" / f"{0:020}.log" for topic in topics]
        sizes = {segment: segment.stat().st_size if segment.exists() else 0 for segment in segments}
        yield

        self.cluster.brokers[0].kill()
        for segment, size in sizes.items():
            # Replace the file, because a scan in this process may still have it mapped.
            shorter = segment.with_name("shorter")
            shorter.write_bytes(segment.read_bytes()[:size])
            shorter.replace(segment)
        self.cluster.brokers[0].start()

    def crash(self) -> None:
        with self.losing_writes():
            pass


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    """A broker whose topic "in" contains the numbers 0 and 1."""
    with sl.Cluster(tmp_path / "data", log_write_caching=True) as cluster:
        cluster.create_topic("in", num_partitions=2)
        send(cluster, [0, 1])
        yield Host(cluster, tmp_path / "data")


@each(*EXTERNAL)
@pytest.mark.parametrize(("argument", "kept"), [("start", [2, 3]), ("clear", [])])
def test_advice_delivers_the_new_records(kind: jobs.Kind, host: Host, argument: str, kept: list[int]) -> None:
    with host.losing_writes("in"):
        deliver(kind, host.cluster, [2, 3])
    send(host.cluster, [10, 11, 12])

    job = kind.job(host.cluster)
    follow_reset(job, failure(job, REWRITTEN), argument)
    assert deliver(kind, host.cluster, [13]) == [0, 1, *kept, 10, 11, 12, 13]


@each(jobs.Pipeline)
def test_advice_for_a_pipeline(kind: jobs.Kind, host: Host) -> None:
    with host.losing_writes("in"):
        deliver(kind, host.cluster, [2, 3])
    send(host.cluster, [10, 11])

    job = kind.job(host.cluster)
    follow_reset(job, failure(job, REWRITTEN), "clear")
    assert sorted(jobs.numbers_in(host.cluster, "out")) == [0, 1, 10, 11]


@each(jobs.Pipeline, *EXTERNAL)
def test_error_persists_while_the_log_grows(kind: jobs.Kind, host: Host) -> None:
    with host.losing_writes("in"):
        deliver(kind, host.cluster, [2, 3])
    failure(kind.job(host.cluster), "up to offset 4, and that log ends at 2")

    send(host.cluster, [10, 11, 12])
    host.crash()
    failure(kind.job(host.cluster), REWRITTEN)


@each(jobs.ParquetExport, jobs.DeltaExport)
def test_advice_when_the_last_checkpoint_was_lost_too(kind: jobs.Kind, host: Host) -> None:
    with host.losing_writes("in"):
        deliver(kind, host.cluster, [2, 3])
        with host.losing_writes("job-state"):
            deliver(kind, host.cluster, [4])
    send(host.cluster, [10, 11, 12, 13])

    job = kind.job(host.cluster)
    follow_reset(job, failure(job, "truncated to offset 2 and rewritten"), "start")
    assert sorted(kind.delivered(host.cluster)) == [0, 1, 2, 3, 4, 10, 11, 12, 13]


@each(jobs.DeltaExport)
def test_a_delta_table_stores_its_own_epochs(kind: jobs.Kind, host: Host) -> None:
    with host.losing_writes("in"):
        deliver(kind, host.cluster, [2, 3])
    send(host.cluster, [10, 11, 12])

    kind.job(host.cluster).reset()
    failure(kind.job(host.cluster), REWRITTEN)


@each(*EXTERNAL)
def test_a_start_position_is_checked(kind: jobs.Kind, host: Host) -> None:
    with host.losing_writes("in"):
        send(host.cluster, [2, 3])
        kind.job(host.cluster).reset(start="latest")
    send(host.cluster, [10, 11, 12])
    failure(kind.job(host.cluster), REWRITTEN)


@contextmanager
def rewriting_under(kind: jobs.Kind, host: Host) -> Iterator[subprocess.Popen[str]]:
    """Rewrite the log to the same length while the job's process is frozen, so that it never sees a shorter log."""
    file = kind.directory / "job.py"
    file.write_text(kind.program(host.cluster.bootstrap_servers))
    command = [str(strandline_binary()), "run", str(file)]

    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        try:
            with host.losing_writes("in"):
                send(host.cluster, [2, 3])
                until("the job has caught up", lambda: len(kind.delivered(host.cluster)) == 4)
                process.send_signal(signal.SIGSTOP)
            send(host.cluster, [10, 11])
            process.send_signal(signal.SIGCONT)
            yield process
        finally:
            process.kill()


@each(jobs.Pipeline, jobs.ParquetExport, SINK)
def test_a_running_job_stops(kind: jobs.Kind, host: Host) -> None:
    with rewriting_under(kind, host) as process:
        assert REWRITTEN in process.communicate(timeout=60)[1]


@each(jobs.View)
def test_a_running_view_reloads_its_input(kind: jobs.Kind, host: Host) -> None:
    with rewriting_under(kind, host):
        until("the view matches the new log", lambda: sorted(kind.delivered(host.cluster)) == [0, 1, 10, 11])


class TablePipeline(jobs.Pipeline):
    """A pipeline that writes the whole table "in" for each record of the topic "ticks"."""

    expression = """client.pipeline(
        "job",
        "SELECT n FROM ticks, numbers",
        inputs={"ticks": "ticks", "numbers": sl.table("in")},
        output="out",
    )"""

    def delivered(self, cluster: sl.Cluster) -> list[int]:
        with cluster.producer(linger_ms=0) as producer:
            producer.send("ticks", {"tick": 1})
        return list(set(super().delivered(cluster)))


@each(TablePipeline)
def test_a_running_pipeline_stops_if_its_table_was_rewritten(kind: jobs.Kind, host: Host) -> None:
    with rewriting_under(kind, host) as process:
        assert REWRITTEN in process.communicate(timeout=60)[1]


@each(jobs.ParquetExport)
def test_unclean_election_of_a_replica_with_a_longer_earlier_epoch(kind: jobs.Kind) -> None:
    with sl.Cluster(brokers=3, offsets_topic_num_partitions=1, transaction_state_log_num_partitions=1) as cluster:
        cluster.create_topic("in", replication_factor=2, unclean_leader_election_enable=True)
        [partition] = cluster.topic("in").describe().partitions
        first, second = (cluster.brokers[node] for node in partition.replicas)
        send(cluster, [0, 1])
        second.stop()
        send(cluster, [10, 11, 12])

        first.stop()
        second.start()
        cluster.wait_leader("in", not_in={first.id})
        assert deliver(kind, cluster, [2, 3]) == [0, 1, 2, 3]

        second.stop()
        first.start()
        cluster.wait_leader("in", not_in={second.id})
        job = kind.job(cluster)
        follow_reset(job, failure(job, REWRITTEN), "start")
        assert sorted(kind.delivered(cluster)) == [0, 1, 2, 3, 10, 11, 12]


@each(jobs.Pipeline, *EXTERNAL)
def test_leader_changes_and_retention_lose_nothing(kind: jobs.Kind, host: Host) -> None:
    cluster = host.cluster
    host.crash()
    send(cluster, [2])
    host.crash()
    host.crash()
    assert deliver(kind, cluster, []) == [0, 1, 2]

    host.crash()
    assert deliver(kind, cluster, [3]) == [0, 1, 2, 3]

    host.crash()
    cluster.admin().delete_records({("in", 0): 4})
    assert deliver(kind, cluster, [4]) == [0, 1, 2, 3, 4]


@each(jobs.ParquetExport)
def test_a_replica_that_never_saw_a_compacted_epoch_loses_nothing(kind: jobs.Kind) -> None:
    configs: dict[str, Any] = {"cleanup_policy": "compact", "segment_ms": 1, "min_cleanable_dirty_ratio": 0.01}
    with sl.Cluster(brokers=3, log_cleaner_backoff_ms=10, transaction_state_log_num_partitions=1) as cluster:
        topic = cluster.create_topic("in", replication_factor=1, **configs)
        admin = cluster.admin()

        def move_leader() -> None:
            leader = cluster.wait_leader("in")
            admin.alter_partition_reassignments({("in", 0): [(leader + 1) % 3]})
            cluster.wait_leader("in", not_in={leader})

        def has_compacted() -> bool:
            send(cluster, [1])
            return 1 not in topic.to_pyarrow(columns=["offset"])["offset"].to_pylist()

        send(cluster, [0])
        move_leader()
        assert deliver(kind, cluster, [1]) == [0, 1]

        move_leader()
        until("compaction has removed the only record of the job's epoch", has_compacted)
        move_leader()
        assert set(deliver(kind, cluster, [2])) == {0, 1, 2}


@each(jobs.DeltaExport)
@pytest.mark.parametrize("copy", ["fork", "snapshot", "client snapshot", "masked snapshot", "mirror"])
def test_a_copy_of_the_cluster_loses_nothing(kind: jobs.Kind, host: Host, tmp_path: Path, copy: str) -> None:
    old = host.cluster
    host.crash()
    host.crash()
    deliver(kind, old, [2, 3])

    if copy == "fork":
        new = old.fork()
    elif copy == "mirror":
        new = sl.Cluster()
        new.mirror(old).run(until="latest")
        new.mirror(old).promote()
    elif copy == "snapshot":
        old.snapshot(tmp_path / "backup")
        new = sl.Cluster(from_snapshot=tmp_path / "backup")
    else:
        with sl.connect(old.bootstrap_servers) as client:
            mask = (lambda topic, key, value: (key, value)) if copy == "masked snapshot" else None
            client.snapshot(tmp_path / "backup", mask=mask)
        new = sl.Cluster(from_snapshot=tmp_path / "backup")

    with new:
        assert deliver(kind, new, [4]) == [0, 1, 2, 3, 4]


@each(SINK)
def test_a_checkpoint_without_epochs_gains_them(kind: jobs.Sink, host: Host) -> None:
    with host.losing_writes("in"):
        deliver(kind, host.cluster, [2, 3])
        kind.database("UPDATE strandline_state SET offsets = offsets - 'epochs'")
        assert deliver(kind, host.cluster, []) == [0, 1, 2, 3]
    send(host.cluster, [10, 11, 12])
    failure(kind.job(host.cluster), REWRITTEN)
