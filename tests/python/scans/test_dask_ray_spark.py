"""Tests for scans as data sources for Dask, Ray and Spark.

Ray probes the network at startup, so its read tasks are run directly, without starting Ray.
"""

import importlib.util
import json
import logging
import pickle
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from support.brokers import JARS, SHORT_JVM, Missing
from support.compare import absent
from support.lakes import Lake

# Row 777 has the only float, and row 778 has the only `rare` field. The inference sample includes neither row.
ROWS = [
    {"id": n, "a": 0.5 if n == 777 else n, "tags": [n, 1], "user": {"name": f"u{n}"}, "rare": "x" if n == 778 else None}
    for n in range(6_000)
]
FIELDS = list(ROWS[0])
DELTA_JARS = JARS.with_name("delta-spark")
DELTA_CONFIGS = {
    "spark.driver.extraClassPath": str(DELTA_JARS / "*"),
    "spark.sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
    "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
    "spark.databricks.delta.snapshotPartitions": "1",
}


def fill(cluster: sl.Cluster, topic: str, rows: list[dict[str, Any]]) -> None:
    with cluster.producer() as producer:
        for row in rows:
            value = {name: cell for name, cell in row.items() if cell is not None}
            producer.send(topic, value, key=b"\xff" + bytes([row["id"] % 256]), partition=row["id"] % 2)


@pytest.fixture(scope="module")
def scan(cluster: sl.Cluster) -> sl.Scan:
    topic = cluster.create_topic("engines", num_partitions=2)
    fill(cluster, topic.name, ROWS)
    found = topic.scan(value_format="json")
    assert "rare" not in found.columns
    return found


def by_id(table: pa.Table) -> list[dict[str, Any]]:
    return list(table.select(FIELDS).sort_by("id").to_pylist())


def test_all_splits_have_the_same_columns(scan: sl.Scan) -> None:
    tables = [pickle.loads(pickle.dumps(part)).to_pyarrow() for part in scan.splits(5)]
    assert by_id(pa.concat_tables(tables)) == ROWS


def test_dask_preserves_list_struct_and_binary_columns(scan: sl.Scan, tmp_path: Path) -> None:
    import pyarrow.parquet
    from distributed import Client

    from support.workers import ANY_PORT

    frame = scan.to_dask(4)
    options = {"n_workers": 1, "threads_per_worker": 2, "host": "127.0.0.1"}
    with Client(**options, dashboard_address=ANY_PORT, local_directory=tmp_path):
        frame.to_parquet(tmp_path / "out", write_index=False)
        assert (frame.npartitions, len(frame), frame["id"].sum().compute()) == (4, 6_000, sum(range(6_000)))
    table = pyarrow.parquet.read_table(tmp_path / "out")
    assert by_id(table) == ROWS
    assert table["key"][0].as_py().startswith(b"\xff")


def test_a_password_reaches_dask_workers_but_no_token_plan_or_log(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    from distributed import Client

    from support.workers import ANY_PORT

    password = "not-a-secret"
    caplog.set_level(logging.DEBUG, "distributed")
    options = {
        "n_workers": 1,
        "processes": False,
        "protocol": "tcp",
        "host": "127.0.0.1",
        "dashboard_address": ANY_PORT,
    }
    with sl.Cluster(users={"ann": password}) as cluster, sl.connect(**cluster.client_config("ann")) as client:
        fill(cluster, cluster.create_topic("orders", num_partitions=2).name, ROWS[:10])
        scan = client.topic("orders").scan(value_format="json")
        frame = scan.to_dask(2)
        with Client(**options, local_directory=tmp_path):
            assert frame["id"].sum().compute() == 45

        assert password.encode() in pickle.dumps(scan)
        shown = [scan, scan.__reduce__(), scan.__dask_tokenize__(), frame.expr.tree_repr(), dict(frame.dask)]
        for text in [*map(repr, shown), caplog.text]:
            assert password not in text


@pytest.mark.long
def test_ray_read_tasks_return_all_rows(scan: sl.Scan, monkeypatch: pytest.MonkeyPatch) -> None:
    import ray.cloudpickle
    import ray.data

    monkeypatch.setattr(ray.data, "read_datasource", lambda source, **_: source)
    source = scan.to_ray(3)
    tasks = ray.cloudpickle.loads(ray.cloudpickle.dumps(source.get_read_tasks(3)))
    table = pa.concat_tables(block for task in tasks for block in task())
    assert (len(tasks), by_id(table), tasks[0].schema) == (3, ROWS, table.schema)
    assert 0.5 < source.estimate_inmemory_data_size() / table.nbytes < 2


@pytest.fixture(scope="module")
def spark(needs: Callable[[str], None]) -> Iterator[Any]:
    needs("java")
    if importlib.util.find_spec("pyspark") is None:
        absent(Missing("pyspark is not installed: `make test-peers` installs it"))
    if not DELTA_JARS.exists():
        absent(Missing("Spark's Delta connector is not installed: `make test-peers` installs it"))
    from pyspark.sql import SparkSession

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SPARK_LOCAL_IP", "127.0.0.1")
        patch.setenv("PYSPARK_PYTHON", sys.executable)
        # The JVM decodes file names with the locale's encoding.
        patch.setenv("LC_ALL", "C.UTF-8")
        builder = SparkSession.builder.master("local[2]").config(map=DELTA_CONFIGS).config("spark.ui.enabled", "false")
        builder = builder.config("spark.driver.extraJavaOptions", " ".join(SHORT_JVM))
        interrupt_handler = signal.getsignal(signal.SIGINT)
        with builder.config("spark.driver.host", "127.0.0.1").getOrCreate() as session:
            # Spark installs its own handler, and never removes it.
            signal.signal(signal.SIGINT, interrupt_handler)
            yield session


@pytest.mark.timeout(900)
@pytest.mark.peer
def test_spark_reads_a_topic(spark: Any, cluster: sl.Cluster, scan: sl.Scan) -> None:
    reader = spark.read.format("strandline").options(bootstrap_servers=cluster.bootstrap_servers, value_format="json")
    table = reader.load(scan.topic).toArrow()
    assert by_id(table) == ROWS
    assert table["key"][0].as_py().startswith(b"\xff")
    with pytest.raises(Exception, match="put client settings in a properties file"):
        reader.option("sasl.password", "secret").load(scan.topic)


@pytest.mark.timeout(900)
@pytest.mark.peer
def test_spark_stream_resumes_from_checkpoint(spark: Any, cluster: sl.Cluster, tmp_path: Path) -> None:
    topic = cluster.create_topic("engines-stream", num_partitions=2)
    options = {"bootstrap_servers": cluster.bootstrap_servers, "value_format": "json", "start": "earliest"}

    def catch_up() -> list[int]:
        rows = spark.readStream.format("strandline").options(**options).load(topic.name).select("id")
        writer = rows.writeStream.format("json").option("checkpointLocation", str(tmp_path / "checkpoint"))
        query = writer.start(str(tmp_path / "out"))
        try:
            query.processAllAvailable()
        finally:
            query.stop()
        files = (tmp_path / "out").glob("*.json")
        return sorted(json.loads(line)["id"] for file in files for line in file.read_text().splitlines())

    for end in (10, 20):
        fill(cluster, topic.name, ROWS[end - 10 : end])
        assert catch_up() == list(range(end))
    cluster.admin().delete_topics([topic.name])
    fill(cluster, cluster.create_topic(topic.name, num_partitions=2).name, ROWS[:30])
    with pytest.raises(Exception, match="recreated"):
        catch_up()


@pytest.mark.timeout(900)
@pytest.mark.peer
@pytest.mark.parametrize(("value_format", "late_value"), [("json", {"tip": 7}), ("auto", {"user": {"tip": 7}})])
def test_spark_stream_raises_at_a_late_field(
    spark: Any, cluster: sl.Cluster, value_format: str, late_value: dict[str, Any]
) -> None:
    topic = cluster.create_topic(f"engines-late-{value_format}", num_partitions=2)
    options = {"bootstrap_servers": cluster.bootstrap_servers, "value_format": value_format, "start": "earliest"}

    def load(schema: str | None = None) -> Any:
        reader = spark.readStream.format("strandline").options(**options)
        return (reader if schema is None else reader.schema(schema)).load(topic.name)

    def row_count(rows: Any) -> int:
        query = rows.writeStream.format("memory").queryName("late").start()
        try:
            query.processAllAvailable()
        finally:
            query.stop()
        return int(spark.table("late").count())

    fill(cluster, topic.name, ROWS[:2])
    inferred = load()
    fill(cluster, topic.name, [{"id": 2, **late_value}])
    with pytest.raises(Exception, match=r"appeared after Spark inferred its schema \((user\.)?tip\)"):
        row_count(inferred)
    assert row_count(load()) == 3
    assert row_count(load("id BIGINT")) == 3


@pytest.mark.timeout(900)
@pytest.mark.peer
@pytest.mark.parametrize("format", ["parquet", "delta"])
def test_spark_reads_an_export(spark: Any, cluster: sl.Cluster, tmp_path: Path, format: str) -> None:
    cities = ["São Paulo", "L\u2019Aquila", "दिल्ली", "a/b=c 100%+", None, ""]
    lake = Lake(cluster, tmp_path, format)
    options: dict[str, Any] = {"schema": {"n": pa.int64(), "city": pa.string()}, "partition_by": "city"}
    # The second run merges into the Delta table.
    for numbers in (range(2), range(2, 6)):
        lake.send({"n": n, "city": cities[n]} for n in numbers)
        lake.run(**options, key="n" if format == "delta" else None, errors="reject")
    found = {row.n: row.city for row in spark.read.format(format).load(str(tmp_path)).collect()}
    # The empty string is rejected, because it would be read as null.
    assert found == dict(enumerate(cities[:5]))
