"""One adapter per job kind, for the test matrix that runs every kind through every lifecycle event.

Each job moves numbers: the test feeds them to the job's input, and reads them back from its output.
"""

import os
import signal
import warnings
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any, ClassVar

import pyarrow as pa
import pyarrow.dataset
import pytest

import strandline as sl
from support.lakes import delta_rows

# Events that stop a job whose offsets are stored outside its cluster, with part of the expected error.
_STOPS_OUTSIDE = {
    "topic_created_again": "deleted and recreated",
    "old_site_returns": "after a failover that is unknown to this cluster",
}


@contextmanager
def _held_requests(cluster: sl.Cluster, api: str, topic: str | None = None) -> Iterator[None]:
    fault = cluster.brokers[0].hold_requests(api, topic=topic)
    try:
        yield
    finally:
        fault.end()


class Kind(ABC):
    """A job kind, together with the external resources that it needs."""

    #: The expression that creates the job with `client`. It may use `pa`, `sl` and the names in `variables`.
    expression: ClassVar[str]
    #: The topic that the test deletes and recreates.
    topic = "in"
    #: Events that must stop the job, each with part of the expected error. The job must survive all other events.
    stops: ClassVar[dict[str, str]] = {"topic_created_again": "deleted and recreated"}
    needs_postgres = False
    #: Whether the numbers come from a database, and whether `topic` is refilled after it was deleted.
    reads_database = False
    refills_topic = False
    #: What the job must report waiting for during `silence`.
    dependency = "a broker"

    def __init__(self, request: pytest.FixtureRequest, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.variables: dict[str, str] = {"folder": str(directory / "lake")}

    def program(self, address: str) -> str:
        """Return the source of a job file for `strandline run`."""
        lines = ["import pyarrow as pa", "import strandline as sl", f"client = sl.connect({address!r})"]
        lines += [f"{name} = {value!r}" for name, value in self.variables.items()]
        return "\n".join([*lines, f"job = {self.expression}"])

    def job(self, client: sl.Cluster | sl.Client) -> Any:
        return eval(self.expression, {"pa": pa, "sl": sl, "client": client, **self.variables})

    def input_cluster(self, cluster: sl.Cluster) -> sl.Cluster:
        return cluster

    def feed(self, cluster: sl.Cluster, numbers: Iterable[int]) -> None:
        cluster = self.input_cluster(cluster)
        cluster.create_topic("in", num_partitions=2, exist_ok=True)
        with cluster.producer(linger_ms=0) as producer:
            for number in numbers:
                producer.send("in", {"n": number}, partition=number % 2)

    def silence(self, cluster: sl.Cluster) -> AbstractContextManager[None]:
        """Make a dependency stop responding, while `feed` and status updates keep working."""
        return _held_requests(cluster, "EndTxn")

    def database_leftovers(self) -> list[Any]:
        """Return the job's bookkeeping entries in PostgreSQL, such as state rows and replication slots."""
        return []

    @abstractmethod
    def delivered(self, cluster: sl.Cluster) -> list[int]:
        """Return the numbers in the job's output, including any duplicates."""


def listed(client: sl.Cluster | sl.Client) -> dict[str, dict[str, Any]]:
    """Return a cluster's jobs by name."""
    return {job["name"]: job for job in client.jobs()}


def numbers_in(cluster: sl.Cluster, topic: str, **options: Any) -> list[int]:
    if topic not in cluster.topics():
        return []
    options = {"value_format": "json", "schema": {"n": pa.int64()}, "columns": ["n"], **options}
    return list(cluster.topic(topic).to_pyarrow(**options)["n"].to_pylist())


class Pipeline(Kind):
    expression = """client.pipeline(
        "job",
        {"out": "SELECT n FROM numbers ANTI JOIN seen USING (n)", "seen": "SELECT n FROM numbers"},
        inputs={"numbers": "in", "seen": sl.state(key="n", schema={"n": pa.int64()})},
        output_schema={"n": pa.int64()},
    )"""

    def delivered(self, cluster: sl.Cluster) -> list[int]:
        assert "job-state-seen" not in cluster.topics() or cluster.topic("job-state-seen").earliest_offsets() == [0]
        return numbers_in(cluster, "out")


class View(Kind):
    expression = """client.view("job", 'SELECT n, count(*) AS times FROM "in" GROUP BY n', key="n", by="n")"""
    stops: ClassVar[dict[str, str]] = {}

    def delivered(self, cluster: sl.Cluster) -> list[int]:
        if not numbers_in(cluster, "job"):
            return []
        rows = cluster.sql("FROM views.job").fetchall()
        return [number for number, times in rows for _ in range(times)]


class ParquetExport(Kind):
    expression = """client.export("job", "in", folder, schema={"n": pa.int64()}, every="20ms")"""
    stops = _STOPS_OUTSIDE

    def delivered(self, cluster: sl.Cluster) -> list[int]:
        files = list((self.directory / "lake").glob("*.parquet"))
        return list(pyarrow.dataset.dataset(files).to_table()["n"].to_pylist()) if files else []


class DeltaExport(Kind):
    expression = """client.export("job", "in", folder, format="delta", schema={"n": pa.int64()}, every="20ms")"""
    stops = _STOPS_OUTSIDE

    def delivered(self, cluster: sl.Cluster) -> list[int]:
        if not list((self.directory / "lake").glob("_delta_log/*.json")):
            return []
        return list(delta_rows(self.directory / "lake")["n"].to_pylist())


class Mirror(Kind):
    expression = "client.mirror(source)"
    dependency = "the source or target cluster"
    # A mirror can only resume into a mirror topic, and these events turn the copy into an ordinary topic.
    stops: ClassVar[dict[str, str]] = {
        **dict.fromkeys(["fork", "restore"], "is not a mirror topic"),
        **dict.fromkeys(["promote", "failover"], '"in"'),
        "topic_created_again": "was recreated on the source",
    }

    def __init__(self, request: pytest.FixtureRequest, directory: Path, stack: ExitStack) -> None:
        super().__init__(request, directory, stack)
        self.source = stack.enter_context(sl.Cluster())
        self.variables["source"] = self.source.bootstrap_servers

    def input_cluster(self, cluster: sl.Cluster) -> sl.Cluster:
        return self.source

    def silence(self, cluster: sl.Cluster) -> AbstractContextManager[None]:
        return _held_requests(self.source, "Fetch")

    def delivered(self, cluster: sl.Cluster) -> list[int]:
        return numbers_in(cluster, "in")


class Sink(Kind):
    expression = """client.sink("job", "in", url, table="numbers")"""
    dependency = "PostgreSQL"
    stops = _STOPS_OUTSIDE
    needs_postgres = True

    def __init__(self, request: pytest.FixtureRequest, directory: Path, stack: ExitStack) -> None:
        super().__init__(request, directory, stack)
        self.database = request.getfixturevalue("postgres").database()
        self.database("CREATE TABLE numbers (n bigint)")
        self.variables["url"] = self.database.url

    @contextmanager
    def silence(self, cluster: sl.Cluster) -> Iterator[None]:
        with self.database.connect() as connection:
            connection.execute("LOCK TABLE numbers")
            yield

    def delivered(self, cluster: sl.Cluster) -> list[int]:
        return [number for (number,) in self.database("SELECT n FROM numbers")]

    def database_leftovers(self) -> list[Any]:
        return list(self.database("SELECT name FROM strandline_state"))


class Capture(Kind):
    expression = """client.capture(name, url, tables=["numbers"])"""
    dependency = "PostgreSQL"
    stops: ClassVar[dict[str, str]] = {"old_site_returns": "is ahead of the capture's checkpoint"}
    needs_postgres = True
    reads_database = True
    refills_topic = True

    def __init__(self, request: pytest.FixtureRequest, directory: Path, stack: ExitStack) -> None:
        super().__init__(request, directory, stack)
        self.database = request.getfixturevalue("postgres").database()
        self.database.table("numbers", "n bigint PRIMARY KEY")
        self.variables |= {"url": self.database.url, "name": self.database.name}
        self.topic = f"{self.database.name}.public.numbers"

    @contextmanager
    def silence(self, cluster: sl.Cluster) -> Iterator[None]:
        [(sender,)] = self.database("SELECT active_pid FROM pg_replication_slots WHERE database = current_database()")
        os.kill(sender, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(sender, signal.SIGCONT)

    def feed(self, cluster: sl.Cluster, numbers: Iterable[int]) -> None:
        for number in numbers:
            self.database(f"INSERT INTO numbers VALUES ({number})")

    def delivered(self, cluster: sl.Cluster) -> list[int]:
        return numbers_in(cluster, self.topic, value_format="debezium")

    def database_leftovers(self) -> list[Any]:
        slots = "SELECT slot_name FROM pg_replication_slots WHERE database = current_database()"
        return list(self.database(f"{slots} UNION ALL SELECT pubname FROM pg_publication"))


class SourceView(View):
    expression = """client.view("source", 'SELECT n FROM "in"', key="n")"""
    topic = "source"


class Replica(Kind):
    """A job that reads the table of an upstream job by name. Feeding it runs the upstream job."""

    stops: ClassVar[dict[str, str]] = {"old_site_returns": _STOPS_OUTSIDE["old_site_returns"]}
    refills_topic = True

    def __init__(self, request: pytest.FixtureRequest, directory: Path, stack: ExitStack) -> None:
        super().__init__(request, directory, stack)
        self.upstream = (Capture if self.reads_database else SourceView)(request, directory, stack)
        self.topic = self.upstream.topic
        self.variables["source"] = self.topic.replace(".public", "") if self.reads_database else "views.source"

    def feed(self, cluster: sl.Cluster, numbers: Iterable[int]) -> None:
        self.upstream.feed(cluster, numbers)
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "(view|capture) .* after a failover")
            self.upstream.job(cluster).run(until="latest")


class ViewExport(Replica, DeltaExport):
    expression = """client.export("job", source, folder, format="delta", every="20ms")"""

    def silence(self, cluster: sl.Cluster) -> AbstractContextManager[None]:
        # The upstream job must still be able to commit.
        return _held_requests(cluster, "TxnOffsetCommit", self.topic)


class CaptureExport(ViewExport):
    needs_postgres = True
    reads_database = True


class ViewSink(Replica, Sink):
    expression = """client.sink("job", source, url, table="numbers")"""

    def database_leftovers(self) -> list[Any]:
        replicas = self.database("SELECT name FROM strandline_keys UNION SELECT name FROM strandline_replicas")
        return [*super().database_leftovers(), *replicas]


class CaptureSink(ViewSink):
    reads_database = True


#: `ViewExport` and `CaptureSink` already cover every source and target, so outside `make soak` these two kinds run only
#: a subset of the events.
LONG = [CaptureExport, ViewSink]
KINDS = [Pipeline, View, ParquetExport, DeltaExport, Mirror, Sink, Capture, ViewExport, CaptureSink, *LONG]
