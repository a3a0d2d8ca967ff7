"""The Delta export of `views.NAME` equals the view after each commit."""

import random
import subprocess
from pathlib import Path
from typing import Any

import deltalake
import pyarrow as pa
import pytest

import strandline as sl
from strandline._jobs.log import StateLog
from strandline._sql import job_tables, view_tables
from strandline.export._delta_store import DeltaStore
from strandline.export._table_rows import TableRows
from support.advice import failure, follow_reset
from support.brokers import strandline_binary
from support.lakes import Lake, delta_rows
from support.replicas import SCALARS, Crashes, as_bag, exported, queried, select_list
from support.soak import TIMES
from support.views import put
from support.waiting import until


class Replicated:
    """A topic of rows with `id` and `n`, a view over that topic, and an export of the view."""

    def __init__(self, cluster: sl.Cluster, path: Path, name: str = "lake") -> None:
        self.cluster = cluster
        self.path = path
        self.name = name
        self.topic = f"{name}.view"
        self.source = f'views."{self.topic}"'
        self.select = "id, n"
        self.key: Any = "id"

    def change(self, numbers: dict[int, int | None]) -> None:
        put(self.cluster, f"{self.name}_rows", {id: n and {"id": id, "n": n} for id, n in numbers.items()})
        query = f"SELECT {self.select} FROM latest.{self.name}_rows GROUP BY ALL"
        self.cluster.view(self.topic, query, key=self.key).run(until="latest")

    def export(self, **options: Any) -> sl.Export:
        return self.cluster.export(self.name, f"views.{self.topic}", self.path, **{"format": "delta", **options})

    def sync(self, **options: Any) -> str:
        """Run the export, compare it with the view, and return the table's last operation."""
        self.export(**options).run(until="latest")
        assert exported(self.path) == queried(self.cluster, self.source)
        return str(next(deltalake.DeltaTable(self.path).history(1))["operation"])


@pytest.fixture
def case(table: Lake) -> Replicated:
    case = Replicated(table.cluster, table.target, table.name)
    case.change({1: 1, 2: 2, 3: 3})
    return case


QUERIES = [
    ("id, n", "id"),
    ("id, n AS renamed, n / 2 AS added", "id"),
    ("id::VARCHAR AS id, n::VARCHAR AS n", "id"),
    ("id, n", ["id", "n"]),
    ("nullif(n % 3, 0) AS bucket, sum(n)", "bucket"),
    ("count(*) AS total", None),
]


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(TIMES))
def test_export_matches_view_after_random_writes_changes_and_crashes(
    case: Replicated, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng = random.Random(seed)
    methods = [(StateLog, "commit"), (DeltaStore, "merge"), (DeltaStore, "replace"), (TableRows, "_complete")]
    crashes = Crashes(monkeypatch, seed, *methods)
    case.sync()
    for _ in range(16):
        if rng.random() < 0.35:
            case.select, case.key = rng.choice(QUERIES)
        case.change({rng.randrange(2, 8): rng.choice([None, None, 1, 2, 3, 4]) for _ in range(3)})
        before = exported(case.path)
        expected = queried(case.cluster, case.source)
        allowed = [expected] if crashes.survives(case.export()) else [expected, before]
        assert exported(case.path) in allowed
    assert crashes.count
    case.sync()


def test_every_scalar_type_works_as_a_key(case: Replicated) -> None:
    keys = SCALARS | {"nanos": "make_timestamp_ns(n)", "json": "to_json([n])"}
    case.select = select_list(keys | {"id": "id", "nested": "{'a': [n, NULL], 'b': MAP {'k': n}}"})
    case.key = list(keys)
    case.change({})
    assert case.sync() == "WRITE"
    case.change({1: None, 2: None, 3: None, 4: 1})
    assert case.sync() == "MERGE"
    case.change({4: 2})
    assert case.sync() == "MERGE"


def test_nested_keys_and_large_changes_use_a_snapshot(case: Replicated, monkeypatch: pytest.MonkeyPatch) -> None:
    case.select = "[id] AS id, n"
    case.change({})
    case.sync()
    case.change({1: None})
    assert case.sync() == "WRITE"
    monkeypatch.setattr("strandline.export._table_rows.MERGE_BYTES", 1)
    case.change({2: 7})
    assert case.sync() == "WRITE"


def test_a_key_type_that_changes_back_between_runs_loses_no_row(case: Replicated) -> None:
    case.sync()
    for case.select in ("id::VARCHAR AS id, n", "id, n"):
        case.change({})
    case.sync()


def test_the_key_of_a_legacy_view_comes_from_its_records(case: Replicated, monkeypatch: pytest.MonkeyPatch) -> None:
    table_of = view_tables.table_of
    monkeypatch.setattr(view_tables, "table_of", lambda *arguments: table_of(*arguments)._replace(key=None))
    case.sync(key="id")
    case.change({1: None})
    assert case.sync() == "MERGE"


def test_an_unchanged_view_causes_no_commit(case: Replicated) -> None:
    case.sync()
    case.change({})
    case.export().reset()
    assert case.export().run(until="latest").written == 0
    assert deltalake.DeltaTable(case.path).version() == 0


def test_a_running_export_waits_for_its_view_and_follows_it(table: Lake) -> None:
    case = Replicated(table.cluster, table.target, table.name)
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match="run that job first"):
        case.sync()
    with case.export(every="10ms").start() as run:
        case.change({1: 1})
        until("the snapshot is written", lambda: run.status().written == 1)
        case.select = "id, n, n + 1 AS added"
        case.change({})
        until("the new column is written", lambda: run.status().written == 2)
    assert table.rows().to_pylist() == [{"id": 1, "n": 1, "added": 2}]


def test_catch_up_waits_for_a_type_change_that_writes_no_record(case: Replicated) -> None:
    with case.export(every="1h").start() as run:
        run.catch_up(timeout=60)
        case.select = "id, n::SMALLINT AS n"
        case.change({})
        run.catch_up(timeout=60)
        assert delta_rows(case.path)["n"].type == pa.int16()


def test_invalid_option_errors_suggest_a_fix(case: Replicated) -> None:
    failure(case.export(format="parquet"), 'append-only: pass format="delta"')
    failure(case.export(schema={"n": pa.int64()}, start="latest"), "remove schema=, start=")
    failure(case.export(key="n"), "remove key=")
    failure(case.export(columns=["n"]), "add 'id' to columns=")
    failure(case.export(columns=["id", "m"]), "select from id, n")
    with pytest.raises(sl.JobError, match="remove start="):
        case.export().reset(start="latest")
    case.export().reset()
    case.sync(columns=["n", "id"])
    renamed = case.export(columns={"number": "ID"}, key="number")
    renamed.run(until="latest")
    case.change({1: None, 2: None})
    renamed.run(until="latest")
    assert delta_rows(case.path).to_pylist() == [{"number": 3}]


def test_partitioning_can_change(case: Replicated) -> None:
    case.select = "id, ['a', 'é', NULL, ''][n] AS city"
    case.change({})
    case.sync()
    case.sync(partition_by="city")
    case.change({1: 3, 2: None, 3: 1})
    assert case.sync(partition_by="city") == "MERGE"
    case.change({1: 4})
    failure(case.export(partition_by="city"), "remove the column from partition_by")
    case.sync()


@pytest.mark.parametrize(
    ("invalid", "partition_by", "advice", "valid"),
    [
        ("repeat('x', abs(n - 2))", "v", "with id=2 cannot be partitioned.*change the value", "repeat('x', n)"),
        ("'2026-01-01'", sl.day("v"), "cast it in the view", "'2026-01-01'::DATE"),
    ],
)
def test_the_recommended_change_to_the_view_works(
    case: Replicated, invalid: str, partition_by: Any, advice: str, valid: str
) -> None:
    case.select = f"id, {invalid} AS v"
    case.change({})
    failure(case.export(partition_by=partition_by), advice)
    case.select = f"id, {valid} AS v"
    case.change({})
    case.export(partition_by=partition_by).run(until="latest")
    assert as_bag(delta_rows(case.path).select(["id", "v"]).to_pylist()) == queried(case.cluster, case.source)


@pytest.mark.parametrize("event", ["failed", "deleted", "recreated", "legacy"])
def test_running_the_view_makes_its_table_available(
    case: Replicated, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    if event == "failed":
        view = case.cluster.view(case.topic, f"SELECT id, ('x' || n)::INT AS n FROM latest.{case.name}_rows", key="id")
        view.delete(outputs=True)
        failure(view, "Could not convert")
    elif event == "legacy":
        case.change({1: None, 2: None, 3: None})
        table_of = view_tables.table_of
        monkeypatch.setattr(view_tables, "table_of", lambda *arguments: table_of(*arguments)._replace(key=None))
    else:
        case.cluster.topic(case.topic).delete()
    if event == "recreated":
        case.cluster.create_topic(case.topic, cleanup_policy="compact")
    monkeypatch.setattr(job_tables, "PATIENCE", 0)
    failure(case.export(), "no result yet: run it" if event == "failed" else "until its (job|view) runs again")
    monkeypatch.undo()
    case.change({4: 4})
    case.sync()


def test_running_a_stale_view_updates_its_export(case: Replicated, caplog: pytest.LogCaptureFixture) -> None:
    put(case.cluster, f"{case.name}_rows", {1: None, 2: None})
    case.export().run(until="latest")
    assert "run it to update the result" in caplog.text
    case.change({})
    case.sync()
    assert delta_rows(case.path).to_pylist() == [{"id": 3, "n": 3}]


@pytest.mark.parametrize(("argument", "expected"), [("start", [1, 2, 3, 9]), ("clear", [9])])
def test_appending_to_a_replica_requires_a_reset(
    case: Replicated, table: Lake, argument: str, expected: list[int]
) -> None:
    case.sync()
    case.export().delete()
    table.send([9])
    follow_reset(table.export(), failure(table.export(), "is the replica of a view"), argument)
    assert table.column() == expected


def test_switching_between_topic_and_view_source_needs_empty_target(
    case: Replicated, table: Lake, tmp_path: Path
) -> None:
    table.send([9])
    table.run()
    failure(case.export(), "contains the export of a topic.*choose an empty target")
    case.path = tmp_path / "replica"
    case.sync()
    table.format = "parquet"
    message = failure(table.export(), "is a topic: choose an empty target")
    table.target = tmp_path / "files"
    follow_reset(table.export(), message, "")
    assert table.column() == [9]


def test_a_topic_with_the_same_name_takes_precedence(case: Replicated) -> None:
    case.sync()
    put(case.cluster, f"views.{case.topic}", {1: {"n": 9}})
    export = case.export(schema={"n": pa.int64()})
    follow_reset(export, failure(export, "is a topic"), "clear")
    assert delta_rows(case.path).to_pylist() == [{"n": 9}]


def test_export_never_overwrites_foreign_table(case: Replicated, tmp_path: Path) -> None:
    deltalake.write_deltalake(case.path, pa.table({"id": [9]}))
    failure(case.export(), "another writer's rows.*choose an empty target")
    with pytest.raises(sl.JobError, match="another writer's rows"):
        case.export().reset(clear=True)
    assert delta_rows(case.path).to_pylist() == [{"id": 9}]
    case.path = tmp_path / "empty"
    case.sync()


@pytest.mark.parametrize("key", ["id", None])
def test_an_export_of_the_changelog_can_switch_to_the_table(case: Replicated, key: str | None) -> None:
    failure(case.cluster.export(case.name, case.topic, case.path), f'export "views.{case.topic}" with format="delta"')
    options: dict[str, Any] = {"format": "delta", "key": key, "schema": {"id": pa.int64()}}
    case.cluster.export(case.name, case.topic, case.path, **options).run(until="latest")
    if key is None:
        follow_reset(case.export(), failure(case.export(), "contains the export of a topic"), "clear")
    case.sync()
    assert "delta.targetFileSize" in deltalake.DeltaTable(case.path).metadata().configuration


def test_maintenance_is_tolerated_and_foreign_changes_are_repaired(case: Replicated) -> None:
    case.sync()
    case.change({4: 4})
    case.sync()
    deltalake.DeltaTable(case.path).optimize.compact()
    deltalake.DeltaTable(case.path).vacuum(0, dry_run=False, enforce_retention_duration=False)
    case.change({1: 5})
    assert case.sync() == "MERGE"
    deltalake.DeltaTable(case.path).delete("id = 2")
    assert case.sync() == "WRITE"


def test_a_fork_with_other_records_at_the_same_offsets_takes_a_snapshot(tmp_path: Path) -> None:
    with sl.Cluster() as cluster:
        case = Replicated(cluster, tmp_path)
        case.change({1: 1})
        with cluster.fork() as fork:
            case.change({2: 2})
            case.sync()
            case.cluster = fork
            case.change({3: 3})
            case.sync()


def test_a_compacted_tombstone_causes_a_snapshot(tmp_path: Path) -> None:
    with sl.Cluster(clock="manual") as cluster:
        case = Replicated(cluster, tmp_path)
        configs = {"delete.retention.ms": 1, "segment.ms": 1000, "min.cleanable.dirty.ratio": 0}
        topic = cluster.create_topic(case.topic, cleanup_policy="compact", config=configs)
        case.change({1: 1})
        case.change({2: 2})
        case.sync()
        case.change({1: None})

        def is_compacted() -> bool:
            cluster.clock.advance("20s")
            case.change({3: topic.latest_offsets()[0]})
            return b'{"id":1}' not in topic.to_pyarrow(columns=["key"])["key"].to_pylist()

        until("the tombstone is gone", is_compacted)
        assert case.sync() == "WRITE"


def test_run_until_orders_the_export_after_its_view(table: Lake, tmp_path: Path) -> None:
    table.send([1, 2])
    (tmp_path / "jobs.py").write_text(f"""
import strandline as sl
client = sl.connect({table.cluster.bootstrap_servers!r})
lake = client.export({table.name!r}, "views.ordered", {str(table.target)!r}, format="delta")
view = client.view("ordered", 'SELECT n FROM "{table.topic.name}"', key="n")
""")
    subprocess.run([strandline_binary(), "run", tmp_path / "jobs.py", "--until", "latest"], check=True)
    assert table.column() == [1, 2]


def test_a_new_source_replaces_the_rows_with_a_warning(case: Replicated, caplog: pytest.LogCaptureFixture) -> None:
    case.sync()
    warning = f"previously replicated views.{case.topic}"
    case.topic = f"{case.name}_other"
    case.source = f"views.{case.topic}"
    case.change({1: None})
    case.sync()
    case.sync()
    assert caplog.text.count(warning) == 1
