"""A job warns before its output becomes incomplete or duplicated."""

from collections.abc import Iterator

import pytest

import strandline as sl
from support.postgres import postgres


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        cluster.producer().send("orders", {"n": 1}).result()
        yield cluster


def test_a_renamed_pipeline_warns(cluster: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    for name in ("old", "old", "new", "new"):
        cluster.pipeline(name, "SELECT n FROM orders", inputs="orders", output="out").run(until="latest")
    [warning] = [message for message in caplog.messages if "already contains records" in message]
    assert warning.startswith("pipeline 'new'")


@pytest.mark.peer
def test_a_renamed_sink_warns(cluster: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    with postgres() as server:
        db = server.database()
        db("CREATE TABLE copy (n int)")
        for name in ("old", "old", "new", "new"):
            cluster.sink(name, "orders", db.url, table="copy").run(until="latest")
    [warning] = [message for message in caplog.messages if "already contains rows" in message]
    assert warning.startswith("sink 'new'")


def test_a_pipeline_warns_of_a_deleted_output(
    cluster: sl.Cluster, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline.pipeline._micro_batch.PERIODIC_INTERVAL", 0)
    pipeline = cluster.pipeline("copy", "SELECT n FROM orders", inputs="orders", output="out")
    pipeline.run(until="latest")
    cluster.topic("out").delete()
    with pipeline.start() as run:
        assert caplog.text.count("output topic out was deleted") == 1
        cluster.topic("out").delete()
        cluster.producer().send("orders", {"n": 2}).result()
        run.catch_up(60)
    pipeline.reset(clear=True)
    pipeline.run(until="latest")
    assert caplog.text.count("output topic out was deleted") == 2
    assert cluster.topic("out").record_count == 2
