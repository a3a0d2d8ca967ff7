"""Each concept has one preferred name, and its aliases behave identically."""

import ast
import datetime as dt
import inspect
import pickle
import re
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import strandline as sl
from strandline import types, typing
from strandline._base.aliases import _MODULES
from strandline.explore import ExplorationError
from strandline.testing import TopicFactory
from support import ROOT

# Maps each parameter alias to its preferred name and a regex for the functions in which it applies.
PARAMETERS = {
    "group": ("group_id", r".*"),
    "auto_offset_reset": ("start", r".*"),
    "partitions": ("num_partitions", r".*\.create_topic"),
    "total": ("num_partitions", r".*"),
    "id": ("broker", r"Cluster\..*"),
    "node": ("broker", r".*"),
    "validate_only": ("dry_run", r".*"),
}
# Maps each method or property alias to its preferred name.
MEMBERS = {
    "beginning_offsets": "earliest_offsets",
    "end_offsets": "latest_offsets",
    "list_offsets": "committed_offsets",
    "committed": "committed_offsets",
    "partitions": "num_partitions",
}
# Aliases that no signature or `older_names` decorator declares, as (alias, preferred name).
UNDECLARED = {
    ("isolation", "isolation_level"),
    # Spark options.
    ("path", "topic"),
    ("subscribe", "topic"),
    # Formats.
    ('"avro"', '"schema"'),
    ('"json-schema"', '"schema"'),
    ('"protobuf"', '"schema"'),
    ('"utf8"', '"text"'),
}
# Sample arguments for the preferred names, and for the other required parameters of the same functions.
ARGUMENTS: dict[str, Any] = {
    **dict.fromkeys(("name", "topic", "dead_letter", "group_id"), "t"),
    "start": "earliest",
    "num_partitions": 1,
    "broker": 0,
    "dry_run": True,
}
STUB = ast.parse((ROOT / "python" / "strandline" / "_strandline.pyi").read_text())
CLASSES = {
    node.name: [member for member in node.body if isinstance(member, ast.FunctionDef)]
    for node in STUB.body
    if isinstance(node, ast.ClassDef) and not re.match("Native|_Convert", node.name)
}


def aliases() -> Iterator[tuple[str, ast.FunctionDef, str, str]]:
    """Yield (class, function, preferred name, alias) for each aliased parameter in the stub."""
    for owner, functions in CLASSES.items():
        for function in functions:
            for parameter in [*function.args.args, *function.args.kwonlyargs]:
                preferred, function_pattern = PARAMETERS.get(parameter.arg, ("", ""))
                if re.fullmatch(function_pattern, f"{owner}.{function.name}"):
                    yield owner, function, preferred, parameter.arg


@pytest.fixture(scope="module")
def owners(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """An instance of each class that has an aliased parameter."""
    data_dir = tmp_path_factory.mktemp("names")
    with sl.Cluster(data_dir) as stopped, stopped.producer() as producer:
        producer.send("t", "one")
    with sl.Cluster() as cluster:
        topics = {"Topic": cluster.create_topic("t"), "DataDirTopic": sl.open_log(data_dir).topic("t")}
        admins = {"Admin": cluster.admin(), "AsyncAdmin": cluster.async_admin()}
        yield {"Cluster": cluster, "_Connected": cluster, **topics, **admins}


def test_every_alias_in_stub_has_a_preferred_counterpart(owners: dict[str, Any]) -> None:
    assert {alias for *_, alias in aliases()} == PARAMETERS.keys()
    for owner, function, preferred, alias in aliases():
        assert alias in [argument.arg for argument in function.args.kwonlyargs], (owner, function.name)
        required = function.args.args[1 : len(function.args.args) - len(function.args.defaults)]
        given = {argument.arg: ARGUMENTS[argument.arg] for argument in required} | dict.fromkeys(
            (preferred, alias), ARGUMENTS[preferred]
        )
        if function.name.endswith("queue"):
            given["group_id"] = "g"
        if function.name == "alter_configs":
            given["topic"] = "t"
        with pytest.raises(TypeError, match=f"^{preferred} and {alias} are aliases"):
            getattr(owners[owner], function.name)(**given)
    for owner, functions in CLASSES.items():
        names = {function.name for function in functions}
        assert {MEMBERS[name] for name in names & MEMBERS.keys()} <= names, owner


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
        producer.send_table("t", [{"id": 7, "n": 1}], key="id", key_format="utf8", partition=0)
        formats: dict[str, Any] = {"key_format": "text", "value_format": "json", "columns": ["key", "n"]}
        assert topic.to_duckdb(**formats).fetchall() == [("7", 1)]
        assert topic.write_parquet(tmp_path / "t.parquet", **formats) == 1
        assert pq.read_table(tmp_path / "t.parquet").to_pylist() == [{"key": "7", "n": 1}]
        assert topic.scan().write_parquet(where=tmp_path / "t.parquet") == 1
        with topic.stream() as stream:
            assert stream.latest_offsets() == stream.end_offsets() == {0: 1, 1: 0, 2: 0}
        first = sl.TopicPartition("t", 0)
        with sl.Consumer(cluster.bootstrap_servers, "t", start="earliest", stop_at_end=True) as consumer:
            assert len(list(consumer)) == 1
            assert (consumer.earliest_offsets(first), consumer.latest_offsets(first)) == ({first: 0}, {first: 1})
        admin.alter_offsets(group_id="g", offsets={first: 1})
        with cluster.consumer(group_id="g") as consumer:
            assert admin.committed_offsets(group_id="g") == consumer.committed_offsets(first) != {}
        assert admin.list_offsets(group="g") == admin.committed_offsets("g")
        queue = cluster.queue("t", group_id="q", start="earliest")
        assert queue.process(lambda _: queue.stop()) == sl.ProcessResult(done=1, failed=0)


def test_aliases_behave_like_preferred_names(tmp_path: Path) -> None:
    """Exercise the aliases explicitly, so that their coverage does not depend on other tests."""
    formats: dict[str, Any] = {"key": "utf8", "value": "json", "isolation": "read_uncommitted", "columns": ["key", "n"]}
    first, rows = sl.TopicPartition("t", 0), [{"key": "k", "n": 1}]
    with sl.Cluster(tmp_path) as cluster, cluster.producer(transactional_id="x") as producer:
        admin, topic = cluster.admin(), cluster.create_topic("t", partitions=2)
        admin.create_partitions("t", total=3)
        assert (topic.partitions, cluster.broker(id=1).id) == (3, 1)
        with producer.transaction() as transaction:
            producer.send("t", {"n": 1}, key="k", partition=0).result()
            transaction.abort()
        assert topic.scan(**formats).to_pyarrow().to_pylist() == rows
        with topic.stream(start="earliest", **formats) as stream:
            assert pa.table(next(iter(stream))).to_pylist() == rows
        admin.alter_configs(group="g", set={"share.delivery.count.limit": 3})
        admin.alter_configs(group="g", set={"share.delivery.count.limit": 4}, validate_only=True)
        assert admin.describe_configs(group="g")["share.delivery.count.limit"].value == "3"
        admin.alter_offsets(group="g", offsets={first: 1})
        with cluster.consumer(group_id="g", auto_offset_reset="earliest") as consumer:
            assert consumer.committed(first) == admin.list_offsets("g") != {}
            assert consumer.beginning_offsets(first) == {first: 0}
            assert consumer.end_offsets(first) == consumer.latest_offsets(first)
        admin.delete_offsets(group="g", partitions=[first])
        assert admin.committed_offsets("g") == {}
    assert sl.open_log(tmp_path).topic("t").scan(**formats).to_pyarrow().to_pylist() == rows
    assert sl.Queue.run is sl.Queue.process


def test_pipeline_accepts_preferred_names(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        producer.send_table(topic, [{"at": 1_000, "n": 5}, {"at": 61_000, "n": 1}], key="n", keep_key=True)
    query, output = "SELECT window_start, max(n) AS n FROM t GROUP BY ALL", f"{topic.name}-out"
    inputs = {"t": sl.rows(topic, time="at", value_format="json")}
    pipeline = cluster.pipeline(topic.name, query, inputs=inputs, window=60, output=output, key="n", keep_key=False)
    assert pipeline.run(until="latest").closed_at == dt.datetime(1970, 1, 1, 0, 1, tzinfo=dt.timezone.utc)
    [message] = cluster.consumer(output, start="earliest", stop_at_end=True)
    assert [*message.json()] == ["window_start"]
    assert sl.rows("t", key_format="text", value_format="text") == sl.rows("t", key="utf8", value="utf8")
    assert sl.PipelineStatus().closed_at is None


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda c: c.consumer(start="latest", auto_offset_reset="latest"), "start and auto_offset_reset are aliases"),
        (lambda c: c.consumer(start=5), "start is 5: it must be 'earliest' or 'latest'"),
        (lambda c: c.admin().count_jobs(), "the argument group_id is missing"),
        (lambda c: c.admin().balance(progress="yes"), "progress is 'yes': it must be True, or a function"),
        (lambda c: c.consumer().seek_to_timestamp("soon"), "timestamp is 'soon': it must be an int"),
        (lambda c: TopicFactory(c, "t")(num_partitions=1, partitions=1), "num_partitions and partitions are aliases"),
        (lambda _: sl.rows("t", value_format="json", value="json"), "value_format and value are aliases"),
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


def test_broker_info_keeps_legacy_pickle_and_repr(cluster: sl.Cluster) -> None:
    stored = b"\x80\x02cstrandline.types\nBroker\n(K\x01X\x01\x00\x00\x00hK\x02Nt\x81."
    assert pickle.loads(stored) == types.BrokerInfo(1, "h", 2)
    assert repr(types.BrokerInfo(1, "h", 2)) == "Broker(id=1, host='h', port=2, rack=None)"
    assert isinstance(cluster.admin().describe_cluster().brokers[0], types.Broker)


@pytest.mark.parametrize(
    ("module_name", "alias", "preferred"),
    [
        ("strandline", "Job", "QueueMessage"),
        ("strandline", "Worked", "ProcessResult"),
        ("strandline._strandline", "Job", "QueueMessage"),
        ("strandline._strandline", "NativeAsyncJobs", "NativeAsyncQueueMessages"),
        ("strandline._strandline", "NativeJobs", "NativeQueueMessages"),
        ("strandline.types", "JobCounts", "QueueMessageCounts"),
        ("strandline.types", "Redriven", "RedriveResult"),
        ("strandline.types", "Worked", "ProcessResult"),
    ],
)
@pytest.mark.filterwarnings("error")
def test_queue_class_alias_is_the_same_class(module_name: str, alias: str, preferred: str) -> None:
    module = import_module(module_name)
    assert getattr(module, alias) is getattr(module, preferred)
    assert getattr(module, alias).__name__ == preferred
    assert {alias, preferred} <= set(module.__all__)


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        (b"\x80\x02cstrandline.types\nWorked\nK\x02K\x01\x86\x81.", types.ProcessResult(done=2, failed=1)),
        (b"\x80\x02cstrandline.types\nRedriven\nK\x02K\x01\x86\x81.", types.RedriveResult(sent=2, skipped=1)),
        (
            b"\x80\x02cstrandline.types\nJobCounts\n(K\x01K\x02NNNt\x81.",
            types.QueueMessageCounts(1, 2, None, None, None),
        ),
    ],
    ids=["Worked", "Redriven", "JobCounts"],
)
def test_pickle_that_names_an_alias_loads(stored: bytes, expected: object) -> None:
    loaded = pickle.loads(stored)
    assert type(loaded) is type(expected)
    assert loaded == expected


def test_pickled_reference_to_job_class_loads() -> None:
    assert pickle.loads(b"\x80\x02cstrandline\nJob\n.") is sl.QueueMessage


def class_and_method_aliases() -> Iterator[tuple[str, str]]:
    """Yield (alias, preferred name) for each public class or Python method that is bound to a second name."""
    for module_name in ("strandline", "strandline.errors", "strandline.testing", "strandline.types"):
        module = import_module(module_name)
        for name in module.__all__:
            cls = getattr(module, name)
            if not inspect.isclass(cls):
                continue
            if name != cls.__name__:
                yield name, cls.__name__
            for member_name, member in vars(cls).items():
                if inspect.isfunction(member) and not member_name.startswith("_") and member_name != member.__name__:
                    yield member_name, member.__name__


def aliases_in_python_source() -> Iterator[tuple[str, str]]:
    """Yield (alias, preferred name) for each `strandline_` fixture and each keyword of an `older_names` decorator."""
    for file in (ROOT / "python" / "pytest_strandline").glob("*.py"):
        for name in re.findall(r"(?m)^def strandline_(\w+)", file.read_text()):
            yield f"strandline_{name}", f"kafka_{name}"
    for file in (ROOT / "python" / "strandline").rglob("*.py"):
        for keywords in re.findall(r"@older_names\(([^)]*)\)", file.read_text()):
            yield from re.findall(r'(\w+)="(\w+)"', keywords)


def test_alias_table_lists_every_alias_once() -> None:
    expected = {(alias, preferred) for alias, (preferred, _) in PARAMETERS.items()}
    expected.update(MEMBERS.items(), _MODULES.items(), UNDECLARED)
    expected.update(class_and_method_aliases(), aliases_in_python_source())

    page = (ROOT / "docs" / "reference" / "python" / "aliases.md").read_text()
    rows = re.findall(r"(?m)^\| (\w+) \| `(.+?)` \| `(.+?)` \|", page)
    assert len(rows) == len(set(rows))
    assert {(alias, preferred) for _, alias, preferred in rows} == expected
