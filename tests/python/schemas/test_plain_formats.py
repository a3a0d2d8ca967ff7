"""Avro and Protobuf without a schema ID, in every reader and writer. The cluster has no registry."""

import asyncio
import json
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from google.protobuf.source_context_pb2 import SourceContext
from opentelemetry.proto.logs.v1.logs_pb2 import LogsData, SeverityNumber

import strandline as sl
from support.brokers import strandline_binary
from support.schemas import Subject, avro, record

NAMES = ["a.txt", "b.txt", ""]
FILES = [{"file_name": name} for name in NAMES]


@dataclass(frozen=True)
class Language:
    """A schema with the single field `file_name`, and its reference encoder."""

    name: Any
    schema: Any
    text: str
    encode: Callable[[str], bytes]


AVRO_FILE = record("File", file_name="string")
AVRO = Language("avro", AVRO_FILE, json.dumps(AVRO_FILE), lambda name: avro(AVRO_FILE, {"file_name": name}))
PROTOBUF = Language(
    "protobuf",
    SourceContext,
    'syntax = "proto3"; message File { string file_name = 1; }',
    lambda name: SourceContext(file_name=name).SerializeToString(),
)


@pytest.fixture(params=[AVRO, PROTOBUF], ids=["avro", "protobuf"])
def language(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(offsets_topic_num_partitions=1, transaction_state_log_num_partitions=1) as cluster:
        yield cluster


@pytest.fixture
def files(cluster: sl.Cluster, language: Language) -> sl.Topic:
    """A topic with each of `NAMES` as a key and as a value."""
    with cluster.producer() as producer:
        for name in NAMES:
            producer.send("files", language.encode(name), key=language.encode(name), partition=0)
    return cluster.topic("files")


def test_scans_streams_and_sql_decode_keys_and_values(cluster: sl.Cluster, files: sl.Topic, language: Language) -> None:
    options = {"schema": language.schema, "key_schema": language.schema}
    expected = [{"key": file, **file} for file in FILES]

    scan = files.scan(columns=["key", "file_name"], key_format=language.name, value_format=language.name, **options)
    assert scan.to_pyarrow().to_pylist() == expected
    assert scan.value_format == f"plain-{language.name}"
    assert pickle.loads(pickle.dumps(scan)).to_pyarrow().to_pylist() == expected

    with files.stream("earliest", columns=["key", "file_name"], stop_at_end=True, **options) as stream:
        assert pa.Table.from_batches(stream).to_pylist() == expected

    query = "SELECT key.file_name, file_name FROM latest.files ORDER BY 1"
    assert cluster.sql(query, **options).fetchall() == [(name, name) for name in sorted(NAMES)]


def test_messages_decode_keys_and_values(cluster: sl.Cluster, files: sl.Topic, language: Language) -> None:
    with cluster.producer() as producer:
        producer.send(files, None, key=language.encode("gone"), partition=0)

    with cluster.consumer(files, start="earliest", stop_at_end=True) as consumer:
        messages = list(consumer)

    assert [message.decode(schema=language.schema) for message in messages] == [*FILES, None]
    assert messages[-1].decode("key", schema=language.text) == {"file_name": "gone"}


def test_stream_of_an_empty_topic_has_the_schemas_columns(cluster: sl.Cluster, language: Language) -> None:
    topic = cluster.create_topic("files")
    with topic.stream(columns=["value"], schema=language.schema) as stream, cluster.producer() as producer:
        producer.send(topic, language.encode("late")).result()
        assert next(iter(stream)).to_pylist() == [{"file_name": "late"}]


def test_producers_write_no_prefix(cluster: sl.Cluster, language: Language) -> None:
    form = f"plain-{language.name}"
    options: dict[str, Any] = {"value_format": form, "schema": language.schema}
    options |= {"key_format": form, "key_schema": language.schema}

    async def send() -> None:
        async with cluster.async_producer() as producer:
            await producer.send("files", FILES[0], key=FILES[0], **options)

    asyncio.run(send())
    with cluster.producer() as producer:
        producer.send("files", FILES[0], key=FILES[0], **options)
        assert producer.send_table("files", pa.Table.from_pylist(FILES[:1]), key=["file_name"], **options).failed == []

    encoded = language.encode(NAMES[0])
    assert cluster.topic("files").to_polars(columns=["key", "value"]).rows() == [(encoded, encoded)] * 3


@pytest.mark.parametrize("form", ["plain-avro", "plain-protobuf"])
def test_model_is_a_schema_for_writing_and_reading(cluster: sl.Cluster, form: Any) -> None:
    @dataclass
    class Order:
        item: str
        price: float

    with cluster.producer() as producer:
        producer.send("orders", Order("tea", 2.5), value_format=form, schema=Order)

    rows = cluster.topic("orders").to_polars(columns=["value"], value_format=form, schema=Order).rows()
    assert rows == [("tea", 2.5)]


@pytest.mark.parametrize(("kind", "value"), [("bytes", b"\0raw"), ("string", "text"), ("long", -5)])
def test_top_level_avro_scalars_match_fastavro(cluster: sl.Cluster, kind: str, value: Any) -> None:
    schema = json.dumps(kind)
    with cluster.producer() as producer:
        producer.send_table("values", pa.table({"v": [value]}), value="v", value_format="plain-avro", schema=schema)

    assert cluster.topic("values").to_polars()["value"].to_list() == [avro(kind, value)]
    assert cluster.topic("values").to_polars(schema=schema)["value"].to_list() == [value]


def test_view_reads_plain_records(cluster: sl.Cluster, files: sl.Topic, language: Language) -> None:
    query = "SELECT file_name, count(key.file_name) AS n FROM files GROUP BY ALL"
    view = cluster.view("counts", query, key="file_name", schema=language.schema, key_schema=language.schema)
    view.run(until="latest")

    counts = cluster.sql("SELECT file_name, n FROM views.counts ORDER BY 1").fetchall()
    assert counts == [(name, 1) for name in sorted(NAMES)]


def test_pipeline_reads_and_writes_plain_records(cluster: sl.Cluster, files: sl.Topic, language: Language) -> None:
    def run() -> None:
        inputs = {"files": sl.rows(files, schema=language.schema, key_schema=language.schema)}
        output: dict[str, Any] = {"value_format": f"plain-{language.name}", "output_schema": language.schema}
        cluster.pipeline("copy", "SELECT file_name FROM files", inputs=inputs, output="out", **output).run(
            until="latest"
        )

    run()
    with cluster.producer() as producer:
        producer.send(files, language.encode("resumed"), partition=0)
    run()

    output = cluster.topic("out")
    assert output.to_polars(schema=language.schema)["file_name"].to_list() == [*NAMES, "resumed"]
    assert output.to_polars()["value"][-1] == language.encode("resumed")


def test_export_reads_plain_records(cluster: sl.Cluster, files: sl.Topic, language: Language, tmp_path: Path) -> None:
    options = {"schema": language.schema, "key_schema": language.schema}
    cluster.export("lake", files, tmp_path / "lake", columns=["key", "value"], **options).run(until="latest")

    [path] = (tmp_path / "lake").rglob("*.parquet")
    assert pq.read_table(path).to_pylist() == [{"key": file, **file} for file in FILES]


def test_commands_write_and_read_plain_records(cluster: sl.Cluster, language: Language, tmp_path: Path) -> None:
    def run(*command: Any, stdin: str = "") -> str:
        options = ["--schema", tmp_path / "schema", "-b", cluster.bootstrap_servers]
        return subprocess.check_output([*command, *options], input=stdin, text=True)

    (tmp_path / "schema").write_text(language.text)
    cluster.create_topic("files")
    binary = strandline_binary()

    run(binary, "produce", "files", "--value-format", f"plain-{language.name}", stdin=json.dumps(FILES[0]))
    assert cluster.topic("files").to_polars()["value"].to_list() == [language.encode("a.txt")]

    assert run(binary, "scan", "files", "--columns", "file_name", "--format", "csv") == "file_name\na.txt\n"
    query = "SELECT file_name FROM files"
    assert run(sys.executable, "-m", "strandline", "sql", query, "--format", "csv") == "file_name\na.txt\n"


def test_command_resolves_protobuf_imports(cluster: sl.Cluster, tmp_path: Path) -> None:
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/file.proto").write_text(PROTOBUF.text)
    text = 'syntax = "proto3"; import "shop/file.proto"; message Other {} message Upload { File file = 1; }'
    (tmp_path / "shop/upload.proto").write_text(text)
    inner = PROTOBUF.encode("a.txt")
    with cluster.producer() as producer:
        producer.send("uploads", bytes([0x0A, len(inner)]) + inner)

    options = ["--schema", str(tmp_path / "shop/upload.proto"), "--message", "Upload", "--columns", "file.file_name"]
    command = [str(strandline_binary()), "scan", "uploads", *options, "--format", "csv"]
    assert subprocess.check_output([*command, "-b", cluster.bootstrap_servers]) == b"file.file_name\na.txt\n"


def test_otlp_logs_match_the_protobuf_library(cluster: sl.Cluster) -> None:
    logs = LogsData()
    resource = logs.resource_logs.add()
    resource.resource.attributes.add(key="service.name").value.string_value = "shop"
    scope = resource.scope_logs.add()
    for number in range(3):
        entry = scope.log_records.add(time_unix_nano=2**63 + number, trace_id=bytes([number] * 16))
        entry.severity_number = SeverityNumber.SEVERITY_NUMBER_WARN
        entry.body.string_value = f"line {number}"
        entry.attributes.add(key="attempt").value.int_value = -number
        entry.attributes.add(key="tags").value.array_value.values.add(bool_value=True)
    with cluster.producer() as producer:
        producer.send("logs", logs.SerializeToString())

    table = cluster.topic("logs").to_pyarrow(columns=["value"], value_format="protobuf", schema=LogsData)
    [[found]] = table["resource_logs"].to_pylist()

    assert found["resource"]["attributes"][0]["value"]["string_value"] == "shop"
    for row, entry in zip(found["scope_logs"][0]["log_records"], scope.log_records, strict=True):
        assert row["time_unix_nano"] == entry.time_unix_nano
        assert row["trace_id"] == entry.trace_id
        assert row["severity_number"] == SeverityNumber.Name(entry.severity_number)
        assert row["body"]["string_value"] == entry.body.string_value
        assert row["attributes"][0]["value"]["int_value"] == entry.attributes[0].value.int_value
        # `AnyValue` is recursive, so a nested one is JSON text.
        [tag] = row["attributes"][1]["value"]["array_value"]["values"]
        assert json.loads(tag) == {"bool_value": True}

    with cluster.producer() as producer:
        producer.send("copy", logs, value_format="plain-protobuf", schema=LogsData)
    assert LogsData.FromString(cluster.topic("copy").to_polars()["value"][0]) == logs


def test_registered_records_read_as_plain_name_the_right_option(topic: Subject, language: Language) -> None:
    topic.producer.send(topic.topic, FILES[0], schema=language.schema).result()
    advice = r'starts like a schema registry record .* value_format="schema"'

    with pytest.raises(sl.errors.InvalidRecordError, match=advice):
        topic.rows(language.name, schema=language.schema)
    with pytest.raises(ValueError, match=advice):
        topic.messages()[0].decode(schema=language.schema)
    assert topic.rows(language.name) == FILES[:1]


def test_plain_records_read_as_registered_name_the_right_option(topic: Subject, language: Language) -> None:
    topic.send_json(language.encode("a.txt"))
    advice = "written without a registry, pass its definition as the schema"

    with pytest.raises(ValueError, match=advice):
        topic.rows(language.name)
    with pytest.raises(ValueError, match=advice):
        topic.messages()[0].decode()


def test_missing_registry_error_names_the_plain_formats(files: sl.Topic, language: Language) -> None:
    with pytest.raises(sl.KafkaError, match=f"plain-{language.name}"):
        files.scan(value_format=language.name)


def test_format_must_match_the_schema(cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("files")

    with pytest.raises(ValueError, match='pass value_format="avro"'):
        topic.scan(value_format="protobuf", schema=AVRO.schema)
    with pytest.raises(ValueError, match="pass key_schema="):
        topic.scan(key_format="plain-avro")
    with cluster.producer() as producer, pytest.raises(ValueError, match="pass schema="):
        producer.send(topic, FILES[0], value_format="plain-avro")


@pytest.mark.parametrize("path", ["order.avsc", "schemas/order.proto", Path("order.avsc")], ids=str)
def test_a_schema_path_asks_for_the_contents(topic: Subject, path: Any) -> None:
    with pytest.raises(TypeError, match="pass the file's contents"):
        topic.rows("avro", schema=path)
