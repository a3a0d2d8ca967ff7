"""A pipeline detects each input's format from its records, and keeps using that format."""

import inspect
from collections.abc import Iterator
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline.typing import ReadOptions, ScanOptions


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


def run(cluster: sl.Cluster, name: str, query: str = "SELECT n FROM t", **options: Any) -> list[Any]:
    """Run a pipeline on the topic `name`, and return the first column of its entire output."""
    output = f"{name}-out"
    cluster.pipeline(name, query, inputs={"t": sl.rows(name, **options)}, output=output).run(until="latest")
    table = cluster.topic(output).to_pyarrow(value_format="json", columns=["value"])
    return table[0].to_pylist() if table.num_rows else []


@pytest.mark.matrix
@pytest.mark.parametrize("form", ["avro", "protobuf"])
@pytest.mark.parametrize("options", [{}, {"value_format": "auto"}, {"schema": {"n": pa.int64()}}], ids=[*"abc"])
def test_registry_format_is_detected_without_options(cluster: sl.Cluster, form: Any, options: Any) -> None:
    name = cluster.create_topic(f"{form}-{'-'.join(options)}").name
    assert run(cluster, name, **options) == []
    with cluster.producer() as producer:
        for n in (1, 2):
            producer.send_table(name, [{"n": n}], value_format=form)
            assert run(cluster, name, **options) == [1, 2][:n]


def test_stray_records_do_not_change_the_detected_format(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send("stray", "hello").result()
        assert run(cluster, "stray", errors="reject") == []
        producer.send_table("stray", [{"n": 1}], value_format="avro")
        assert run(cluster, "stray", errors="reject") == [1]
        producer.send("stray", {"n": 2}).result()
        producer.send_table("stray", [{"n": 3}], value_format="avro")
    assert run(cluster, "stray", errors="reject") == [1, 3]
    assert cluster.topic("stray-rejected").scan().count() == 2


def test_json_schema_values_are_read_as_plain_json(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send_table("framed", pa.table({"day": pa.array([0], pa.date32())}), value_format="json-schema")
    assert run(cluster, "framed", "SELECT typeof(day) AS kind FROM t") == ["DATE"]


def test_auto_format_reads_plain_text(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send("lines", "hello", key="to").result()
    query = "SELECT upper(key || value) AS line FROM t"
    assert run(cluster, "lines", query, key_format="auto", value_format="auto") == ["TOHELLO"]


def test_read_options_appear_in_every_reader_signature(cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("shown")
    short = ["scan", "latest", "head", "tail", "to_pandas", "to_polars", "to_pyarrow", "to_duckdb", "write_parquet"]
    for name in short:
        assert ScanOptions.__annotations__.keys() <= inspect.signature(getattr(topic, name)).parameters.keys(), name
    functions: list[Any] = [topic.scan, topic.stream, cluster.sql, sl.rows, sl.table]
    for function in functions:
        parameters = inspect.signature(function).parameters.keys()
        assert ReadOptions.__annotations__.keys() <= parameters
        assert parameters.isdisjoint({"value", "isolation"})


def test_every_reader_accepts_the_same_formats(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send("older", {"n": 1}, key="a").result()
    topic = cluster.topic("older")
    formats: dict[str, Any] = {"key_format": "text", "value_format": "json"}
    options: dict[str, Any] = {**formats, "isolation_level": "read_committed", "columns": ["key", "n"]}
    expected = [{"key": "a", "n": 1}]
    assert topic.scan(**options).to_pyarrow().to_pylist() == expected
    assert topic.to_pyarrow(**options).to_pylist() == expected
    assert topic.latest(**options).to_pyarrow().to_pylist() == expected
    with topic.stream("earliest", **options) as stream:
        assert next(stream).to_pylist() == expected
    assert sl.rows("t", **formats) == sl.rows("t", key_format="text", value_format="json")
