"""`reset(clear=True)` warns if it deletes another writer's rows, and errors do not suggest it for such a table."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import deltalake
import pyarrow as pa
import pytest

import strandline as sl
from support.advice import failure, follow_reset
from support.lakes import Lake
from support.postgres import Database, postgres

UNDO = r"restore\((\d+)\)"


@pytest.fixture
def table(cluster: sl.Cluster, tmp_path: Path) -> Lake:
    return Lake(cluster, tmp_path / "table", "delta")


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


def append(table: Lake, numbers: list[int]) -> None:
    deltalake.write_deltalake(table.target, pa.table({"n": pa.array(numbers, pa.int64())}), mode="append")


def export_row(table: Lake, number: int) -> None:
    table.send([number])
    table.run(start="earliest")


def clear(job: Any, caplog: pytest.LogCaptureFixture) -> str:
    """Clear a job's output, and return what that logged."""
    caplog.clear()
    job.reset(clear=True)
    return caplog.text


@pytest.mark.parametrize("is_added_first", [True, False])
def test_an_export_names_the_version_to_restore(
    table: Lake, caplog: pytest.LogCaptureFixture, is_added_first: bool
) -> None:
    if not is_added_first:
        export_row(table, 1)
    append(table, [0])
    export_row(table, 2)
    rows = table.column()

    # The second round clears the restored table.
    for _ in range(2):
        [version] = re.findall(UNDO, clear(table.export(), caplog))
        deltalake.DeltaTable(table.target).restore(int(version))
        assert table.column() == rows


def test_an_export_clears_its_own_rows_without_a_warning(table: Lake, caplog: pytest.LogCaptureFixture) -> None:
    append(table, [])
    export_row(table, 1)
    export_row(table, 2)
    deltalake.DeltaTable(table.target).optimize.compact()
    deltalake.DeltaTable(table.target).delete("n = 1")
    assert clear(table.export(), caplog) == ""

    append(table, [0])
    assert re.search(UNDO, clear(table.export(), caplog))
    table.run()
    assert clear(table.export(), caplog) == ""


def test_an_export_warns_once_the_history_has_expired(table: Lake, caplog: pytest.LogCaptureFixture) -> None:
    append(table, [0])
    export_row(table, 1)
    export_row(table, 2)
    deltalake.DeltaTable(table.target).create_checkpoint()
    (table.target / "_delta_log" / f"{0:020}.json").unlink()

    assert re.search(UNDO, clear(table.export(), caplog))


def test_an_export_never_suggests_clearing_a_shared_table(
    table: Lake, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    export_row(table, 1)
    append(table, [0])
    table.send([2], partition=0)
    messages = [
        failure(table.export(schema={"n": pa.float64()}), "was written as int64"),
        failure(table.export(key="n"), "its key changed"),
    ]
    table.topic.delete()
    table.topic = table.cluster.create_topic(table.topic.name)
    table.send([3])
    messages.append(failure(table.export(), "was deleted and recreated"))

    assert "another writer changed" in caplog.text
    for message in [*messages, caplog.text]:
        assert "clear=True" not in message
        assert "choose an empty target" in message

    table.target = tmp_path / "empty"
    follow_reset(table.export(), messages[-1], "")
    assert table.column() == [3]


@pytest.mark.parametrize("moment", ["before", "after", "never"])
def test_a_pipeline_warns_of_another_producers_records(caplog: pytest.LogCaptureFixture, moment: str) -> None:
    with sl.Cluster() as cluster, cluster.producer() as producer:
        producer.send("orders", {"n": 1}).result()
        pipeline = cluster.pipeline("copy", "SELECT n FROM orders", inputs="orders", output="out", start="earliest")
        if moment == "before":
            producer.send("out", {"n": 0}).result()
        pipeline.run(until="latest")
        if moment == "after":
            producer.send("out", {"n": 0}).result()

        has_warned = "deleted records from topic out that another producer" in clear(pipeline, caplog)
        assert has_warned == (moment != "never")

        assert clear(pipeline, caplog) == ""
        pipeline.run(until="latest")
        assert clear(pipeline, caplog) == ""


@pytest.fixture
def db() -> Iterator[Database]:
    with postgres() as server:
        yield server.database()


@pytest.mark.peer
def test_a_sink_protects_the_rows_that_a_table_had_before(db: Database, caplog: pytest.LogCaptureFixture) -> None:
    db("CREATE TABLE copy AS SELECT 0 AS n")
    with sl.Cluster() as cluster:
        cluster.producer().send("orders", {"n": 1}).result()
        cluster.sink("copy", "orders", db.url, table="copy", start="earliest").run(until="latest")
        sink = cluster.sink("copy", "orders", db.url, table="copy")

        cluster.topic("orders").delete()
        cluster.producer().send("orders", {"n": 2}).result()
        moved_sink = cluster.sink("copy", cluster.create_topic("other"), db.url, table="copy")
        assert "clear=True" not in failure(moved_sink, "its topic changed")
        message = failure(sink, "was deleted and recreated.*delete only the sink's rows")
        assert "clear=True" not in message

        db("DELETE FROM copy WHERE n = 1")
        follow_reset(sink, message, "")
        assert db("SELECT n FROM copy ORDER BY n") == [(0,), (2,)]

        assert "deleted all rows from table copy (2 in total)" in clear(sink, caplog)
        assert clear(sink, caplog) == ""
