"""Signatures show one name for each concept, and the names that Kafka's clients use behave identically."""

import ast
import datetime as dt
import inspect
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
import pytest

import strandline as sl
from strandline import typing
from strandline.explore import ExplorationError
from support import ROOT

STUB = ast.parse((ROOT / "python" / "strandline" / "_strandline.pyi").read_text())
CLASSES = {
    node.name: [member for member in node.body if isinstance(member, ast.FunctionDef)]
    for node in STUB.body
    if isinstance(node, ast.ClassDef) and not re.match("Native|_Convert", node.name)
}


@pytest.mark.parametrize(
    ("method", "required"),
    [
        (sl.Admin.alter_offsets, ["group_id", "offsets"]),
        (sl.Admin.count_jobs, ["group_id"]),
        (sl.Admin.create_partitions, ["topic", "num_partitions"]),
        (sl.Admin.delete_offsets, ["group_id", "partitions"]),
        (sl.Admin.redrive, ["group_id", "dead_letter"]),
        (sl.Admin.unregister, ["broker"]),
        (sl.Cluster.broker, ["broker"]),
    ],
)
def test_required_arguments_have_no_default(method: Callable[..., object], required: list[str]) -> None:
    _, *parameters = inspect.signature(method).parameters.values()
    assert [parameter.name for parameter in parameters if parameter.default is parameter.empty] == required


def test_signatures_show_only_public_types() -> None:
    shown = {
        node.id
        for functions in CLASSES.values()
        for function in functions
        for part in filter(None, (function.args, function.returns))
        for node in ast.walk(part)
        if isinstance(node, ast.Name)
    }
    assert {"Position", "Duration"} <= shown & {*typing.__all__}
    # These are `datetime` classes, aliased in the stub because `Message` has properties with the same names.
    assert {name for name in shown if name.startswith("_")} <= {"_datetime", "_timedelta"}


def test_preferred_names_work(tmp_path: Path) -> None:
    with sl.Cluster() as cluster, cluster.producer() as producer:
        admin, topic = cluster.admin(), cluster.create_topic("t", num_partitions=2)
        admin.create_partitions("t", num_partitions=3)
        admin.alter_configs(topic="t", set={"retention.ms": 5}, dry_run=True)
        assert (topic.num_partitions, topic.configs()["retention.ms"].value != "5") == (3, True)
        assert (cluster.topics(), cluster.broker(broker=1).id) == (["t"], 1)
        producer.send_table("t", [{"id": 7, "n": 1}], key="id", key_format="text", partition=0)
        formats: dict[str, Any] = {"key_format": "text", "value_format": "json", "columns": ["key", "n"]}
        assert topic.to_duckdb(**formats).fetchall() == [("7", 1)]
        assert topic.write_parquet(tmp_path / "t.parquet", **formats) == 1
        assert pq.read_table(tmp_path / "t.parquet").to_pylist() == [{"key": "7", "n": 1}]
        assert topic.scan().write_parquet(path=tmp_path / "t.parquet") == 1
        with topic.stream() as stream:
            assert stream.latest_offsets() == {0: 1, 1: 0, 2: 0}
        first = sl.TopicPartition("t", 0)
        with sl.Consumer(cluster.bootstrap_servers, "t", start="earliest", stop_at_end=True) as consumer:
            assert len(list(consumer)) == 1
            assert (consumer.earliest_offsets(first), consumer.latest_offsets(first)) == ({first: 0}, {first: 1})
        admin.alter_offsets(group_id="g", offsets={first: 1})
        with cluster.consumer(group_id="g") as consumer:
            assert admin.committed_offsets(group_id="g") == consumer.committed_offsets(first) != {}
        queue = cluster.queue("t", group_id="q", start="earliest")
        assert queue.process(lambda _: queue.stop()) == sl.ProcessResult(done=1, failed=0)


def test_kafka_names_behave_like_preferred_names(cluster: sl.Cluster, topic: sl.Topic) -> None:
    admin = cluster.admin()
    first = sl.TopicPartition(topic.name, 0)
    admin.alter_configs(topic=topic, set={"retention.ms": 5}, validate_only=True)
    assert topic.configs()["retention.ms"].value != "5"

    with cluster.producer() as producer:
        producer.send(topic, "one")
    admin.alter_offsets(topic.name, {first: 1})
    with cluster.consumer(group_id=topic.name, auto_offset_reset="earliest") as consumer:
        assert consumer.committed(first)[first].offset == 1
        assert consumer.beginning_offsets(first) == {first: 0}
        assert consumer.end_offsets(first) == {first: 1}


def test_pipeline_accepts_preferred_names(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        producer.send_table(topic, [{"at": 1_000, "n": 5}, {"at": 61_000, "n": 1}], key="n")
    query, output = "SELECT window_start, max(n) AS n FROM t GROUP BY ALL", f"{topic.name}-out"
    inputs = {"t": sl.rows(topic, time="at", value_format="json")}
    pipeline = cluster.pipeline(topic.name, query, inputs=inputs, window=60, output=output, key="n", keep_key=False)
    assert pipeline.run(until="latest").closed_at == dt.datetime(1970, 1, 1, 0, 1, tzinfo=dt.UTC)
    [message] = cluster.consumer(output, start="earliest", stop_at_end=True)
    assert [*message.json()] == ["window_start"]
    assert sl.PipelineStatus().closed_at is None


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda c: c.consumer(start="latest", auto_offset_reset="latest"), "start and auto_offset_reset are aliases"),
        (lambda c: c.consumer(start=5), "start is 5: it must be 'earliest' or 'latest'"),
        (lambda c: c.admin().alter_configs(dry_run=True, validate_only=True), "dry_run and validate_only are aliases"),
        (lambda c: c.admin().balance(progress="yes"), "progress is 'yes': it must be True, or a function"),
        (lambda c: c.consumer().seek_to_timestamp("soon"), "timestamp is 'soon': it must be an int"),
    ],
)
def test_type_errors_name_the_offending_parameter(
    cluster: sl.Cluster, call: Callable[[Any], object], message: str
) -> None:
    with pytest.raises(TypeError, match=f"^{message}"):
        call(cluster)


@pytest.mark.parametrize("address", ["localhost:9092", "a:9092,b:9092", "SASL_SSL://a:9093"])
def test_open_log_rejects_broker_address(address: str) -> None:
    with pytest.raises(ValueError, match=r"^data_dir is .*, which is an address: .*strandline\.connect"):
        sl.open_log(address)


def test_balance_shows_progress_bar_only_when_requested(
    cluster: sl.Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster.admin().balance(progress=False)
    assert capsys.readouterr().err == ""
    cluster.admin().balance(progress=True)
    assert "moves" in capsys.readouterr().err


def test_errors_share_a_base_class_and_keep_their_other_bases() -> None:
    assert issubclass(sl.KafkaError, sl.StrandlineError)
    assert not issubclass(sl.KafkaError, RuntimeError)
    for error in (sl.PipelineError, ExplorationError):
        assert [issubclass(error, base) for base in (sl.StrandlineError, RuntimeError, sl.KafkaError)] == [
            True,
            True,
            False,
        ]
