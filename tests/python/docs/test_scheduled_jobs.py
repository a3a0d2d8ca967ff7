"""The scripts of the guide to scheduled jobs keep their guarantees."""

import importlib.util
import pickle
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import strandline as sl
from support.brokers import Missing
from support.compare import absent
from support.manual import DOCS, blocks


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[sl.Cluster]:
    monkeypatch.chdir(tmp_path)
    with sl.Cluster() as cluster:
        cluster.create_topic("trips", num_partitions=2)
        yield cluster


def send(cluster: sl.Cluster, numbers: range) -> None:
    with cluster.producer() as producer:
        for number in numbers:
            producer.send("trips", {"id": number, "fare": 10 + number}, partition=number % 2)


def run_script(cluster: sl.Cluster, title: str, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Run a script of the guide as an importable module, so that its classes can be pickled."""
    [code] = [block.text for block in blocks(DOCS / "python-client" / "scheduled-jobs.md") if block.title == title]
    path = Path(title)
    path.write_text(code.replace("127.0.0.1:9092", cluster.bootstrap_servers))
    spec = importlib.util.spec_from_file_location(path.stem, path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, path.stem, module)
    spec.loader.exec_module(module)
    return module


def test_the_cron_script_stores_each_row_once(cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for numbers in (range(0), range(4), range(0), range(4, 6)):
        send(cluster, numbers)
        run_script(cluster, "hourly.py", monkeypatch)
    stored = [number for path in Path().glob("*.parquet") for number in pq.read_table(path)["id"].to_pylist()]
    assert sorted(stored) == list(range(6))
    assert len(list(Path().glob("*.parquet"))) == 2, "a run without new rows leaves no file"


def test_the_cron_script_stores_whole_fares_as_floats(cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """DuckDB takes a column's type from the first file, so one file of integers would round the fares of the others."""
    send(cluster, range(2))
    run_script(cluster, "hourly.py", monkeypatch)

    [path] = Path().glob("*.parquet")
    assert pq.read_schema(path).field("fare").type == pa.float64()


def test_the_model_sees_each_row_once(cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for numbers, rows in [(range(0), 0), (range(4), 4), (range(0), 4), (range(4, 5), 5)]:
        send(cluster, numbers)
        assert run_script(cluster, "train.py", monkeypatch).model.rows == rows


@pytest.mark.long
def test_the_dagster_assets_commit_after_storing(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    if importlib.util.find_spec("dagster") is None:
        absent(Missing("dagster is not installed: `make soak` installs it"))
    monkeypatch.setenv("DAGSTER_DISABLE_TELEMETRY", "1")
    import dagster as dg

    stored: list[int] = []
    is_available = False

    class Warehouse(dg.IOManager):
        def handle_output(self, context: object, obj: Any) -> None:
            if not is_available:
                raise OSError("the warehouse is down")
            stored.extend(obj["id"])

        def load_input(self, context: object) -> None:
            raise AssertionError("no asset reads the warehouse")

    module = run_script(cluster, "assets.py", monkeypatch)
    assets = [module.new_trips, module.fares, module.trips_committed]
    resources = {"warehouse": Warehouse(), "io_manager": dg.FilesystemIOManager(base_dir=str(tmp_path / "storage"))}
    with dg.DagsterInstance.ephemeral(settings={"telemetry": {"enabled": False}}) as instance:

        def materialize() -> bool:
            return bool(dg.materialize(assets, resources=resources, instance=instance, raise_on_error=False).success)

        send(cluster, range(4))
        assert not materialize()
        is_available = True
        for numbers in (range(4, 6), range(0), range(6, 7)):
            send(cluster, numbers)
            assert materialize()
    assert sorted(stored) == list(range(7))
    assert pickle.loads((tmp_path / "storage" / "new_trips").read_bytes()) == {0: (3, 4), 1: (3, 3)}
