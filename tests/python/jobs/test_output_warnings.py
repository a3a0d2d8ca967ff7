"""A job raises or warns before its output becomes incomplete or duplicated."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from support.pipelines import CrashError, written
from support.postgres import postgres


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        cluster.producer().send("orders", {"n": 1}).result()
        yield cluster


@pytest.mark.parametrize("is_declared", [True, False], ids=["declared output", "output named by the function"])
def test_a_renamed_pipeline_raises_unless_it_has_a_start(cluster: sl.Cluster, is_declared: bool) -> None:
    def copy(orders: pa.Table) -> dict[str, pa.Table]:
        return {"out": orders.select(["n"])}

    def run(name: str, **options: Any) -> None:
        output = "out" if is_declared else None
        cluster.pipeline(name, copy, inputs="orders", output=output, **options).run(until="latest")

    run("old")
    cluster.producer().send("orders", {"n": 2}).result()
    run("old")
    for _ in range(2):
        with pytest.raises(sl.PipelineError, match=r"topic out already contains records .* start="):
            run("new")
    assert written(cluster, column="n") == [1, 2]

    run("continued", start=sl.committed("old"))
    assert written(cluster, column="n") == [1, 2]
    run("new", start="earliest")
    assert written(cluster, column="n") == [1, 2, 1, 2]


def test_aborted_records_do_not_fill_an_output(cluster: sl.Cluster) -> None:
    with cluster.producer(transactional_id="crashed") as producer, suppress(CrashError), producer.transaction():
        producer.send("out", {"n": 0}).result()
        raise CrashError

    cluster.pipeline("copy", "SELECT n FROM orders", inputs="orders", output="out").run(until="latest")
    assert written(cluster, column="n") == [1]


@pytest.mark.peer
def test_a_renamed_sink_raises_unless_it_has_a_start(cluster: sl.Cluster) -> None:
    with postgres() as server:
        db = server.database()
        db("CREATE TABLE copy (n int)")
        for _ in range(2):
            cluster.sink("old", "orders", db.url, table="copy").run(until="latest")
            with pytest.raises(sl.PipelineError, match=r'table copy already contains rows.* start="earliest"'):
                cluster.sink("new", "orders", db.url, table="copy").run(until="latest")
        assert db("SELECT n FROM copy") == [(1,)]

        cluster.sink("new", "orders", db.url, table="copy", start="earliest").run(until="latest")
        assert db("SELECT n FROM copy") == [(1,), (1,)]


@pytest.mark.peer
@pytest.mark.parametrize(
    "definition",
    ["(n int)", "(n int) PARTITION BY RANGE (n); CREATE TABLE part PARTITION OF copy DEFAULT"],
    ids=["plain", "partitioned"],
)
def test_a_renamed_sink_raises_without_the_select_permission(cluster: sl.Cluster, definition: str) -> None:
    with postgres() as server:
        db = server.database()
        db(f"CREATE TABLE copy {definition}; REVOKE SELECT ON copy FROM app")
        cluster.sink("old", "orders", db.url, table="copy").run(until="latest")
        with pytest.raises(sl.PipelineError, match="table copy already contains rows"):
            cluster.sink("new", "orders", db.url, table="copy").run(until="latest")

        db("TRUNCATE copy")
        assert cluster.sink("new", "orders", db.url, table="copy").run(until="latest").written == 1


def test_a_pipeline_with_a_deleted_output_raises_unless_it_has_a_start(
    cluster: sl.Cluster, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline.pipeline._micro_batch.PERIODIC_INTERVAL", 0)
    default = cluster.pipeline("copy", "SELECT n FROM orders", inputs="orders", output="out")
    default.run(until="latest")
    cluster.topic("out").delete()
    for _ in range(2):
        with pytest.raises(sl.PipelineError, match=r"output topic out was deleted.* reset\(clear=True\)"):
            default.run(until="latest")

    pipeline = cluster.pipeline("copy", "SELECT n FROM orders", inputs="orders", output="out", start="latest")
    with pipeline.start() as run:
        assert caplog.text.count("output topic out was deleted") == 1
        cluster.topic("out").delete()
        cluster.producer().send("orders", {"n": 2}).result()
        run.catch_up(60)
    default.reset(clear=True)
    default.run(until="latest")
    assert caplog.text.count("output topic out was deleted") == 2
    assert cluster.topic("out").record_count == 2
