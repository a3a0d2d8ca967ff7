"""Each argument type has one converter, which accepts the common forms and names the parameter in its errors."""

import ast
import asyncio
import dataclasses
import datetime as dt
import inspect
import json
import pickle
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import pydantic
import pytest

import strandline as sl
from strandline import _strandline, errors
from strandline._base.arguments import convert
from support import ROOT
from support.backups import run

PAIR = ("t", 0)
# For each stub type: how its error describes the expected value, and the accepted forms for a topic "t".
KINDS: dict[str, tuple[str, Callable[[sl.Topic], list[Any]]]] = {
    "Duration": ("a duration", lambda _: [0.001, "1ms", "0.001 seconds", dt.timedelta(milliseconds=1)]),
    "Size": ("a size", lambda _: [1000, "2GiB"]),
    "PathName": ("a path", lambda _: ["~/one", Path("~/two")]),
    "TopicName": ("a topic", lambda topic: ["t", topic]),
    "Topics": ("a topic", lambda topic: ["t", topic, ["t"], (topic,), {"t"}]),
    "Names": ("a name", lambda _: ["User:x", ["User:x"], {"User:x"}]),
    "Numbers": ("a number", lambda _: [1, [1], range(1, 2), np.array([1]), np.int64(1)]),
    "Partition": ("a partition", lambda topic: [PAIR, sl.TopicPartition(*PAIR), (topic, 0)]),
    "Partitions": ("a partition", lambda topic: [PAIR, sl.TopicPartition(*PAIR), [PAIR], (PAIR,), {(topic, 0)}]),
    "Configs": ("a dict", lambda _: [{}, MappingProxyType({})]),
    "Settings": ("a dict", lambda _: [{}, MappingProxyType({}), "~/empty.properties", Path("~/empty.properties")]),
}
KINDS["PathName | Target"] = KINDS["PathName"]
# A parameter with one of these names must have a type in `KINDS`, apart from two exceptions listed in the test.
NAMES = r"(idle_)?timeout|backoff|max_wait|seconds|throttle|path|data_dir|topics?|dead_letter|partitions|config"
# Record classes take their fields without conversion, and the other exempt functions are internal.
EXEMPT = r"(Message|RecordMetadata|Native\w+|_Convert)\.\w+|\w+\._(poll|search|jobs|job_lag|publish_job)"


class Parameter(NamedTuple):
    owner: str
    function: str
    name: str
    kind: str
    node: ast.FunctionDef

    def __str__(self) -> str:
        return f"{self.owner}.{self.function}-{self.name}"


def parameters() -> Iterator[Parameter]:
    """Yield the parameters in the stub, with `| None` stripped from their types."""
    tree = ast.parse((ROOT / "python" / "strandline" / "_strandline.pyi").read_text())
    classes = [node for node in tree.body if isinstance(node, ast.ClassDef)]
    bodies = {"": tree.body} | {node.name: node.body for node in classes}
    # Both kinds of topic implement the methods of their shared base class.
    shared = bodies.pop("_Scannable")
    bodies["Topic"] += shared
    bodies["DataDirTopic"] += shared
    for owner, body in bodies.items():
        for node in body:
            if isinstance(node, ast.FunctionDef) and not re.fullmatch(EXEMPT, f"{owner}.{node.name}"):
                for argument in [*node.args.args, *node.args.kwonlyargs, *filter(None, [node.args.vararg])]:
                    if argument.annotation is not None:
                        kind = ast.unparse(argument.annotation).removesuffix(" | None")
                        yield Parameter(owner, node.name, argument.arg, kind, node)


def failed(cluster: sl.Cluster) -> Any:
    return cluster.brokers[0].fail_requests("DescribeAcls", "REQUEST_TIMED_OUT")


def stored(cluster: sl.Cluster) -> Any:
    with cluster.producer() as producer:
        for partition in (0, 1):
            producer.send("t", "one", partition=partition)
    cluster.snapshot(Path.home() / "stored")
    return sl.open_log(Path.home() / "stored")


OWNERS: dict[str, Callable[[sl.Cluster], Any]] = {
    "": lambda _: _strandline,
    "_Connected": lambda cluster: cluster,
    "_Consumers": lambda cluster: cluster.consumer("t", stop_at_end=True),
    "Admin": lambda cluster: cluster.admin(),
    "AsyncAdmin": lambda cluster: cluster.async_admin(),
    "AsyncConsumer": lambda cluster: cluster.async_consumer("t", stop_at_end=True),
    "AsyncProducer": lambda cluster: cluster.async_producer(),
    "Broker": lambda cluster: cluster.brokers[0],
    "Client": lambda cluster: sl.connect(cluster.bootstrap_servers),
    "Clock": lambda cluster: cluster.clock,
    "Cluster": lambda cluster: cluster,
    "Consumer": lambda cluster: cluster.consumer("t", stop_at_end=True),
    "DataDir": stored,
    "DataDirTopic": lambda cluster: stored(cluster).topic("t"),
    "Delivery": lambda cluster: cluster.producer().send("t", "one"),
    "Network": lambda cluster: cluster.network,
    "Producer": lambda cluster: cluster.producer(),
    "RequestFault": failed,
    "Topic": lambda cluster: cluster.topic("t"),
}
# Values for required parameters whose types are not in `KINDS`.
REQUIRED: dict[str, Any] = {
    "num_partitions": 2,
    "name": "t",
    "url": "dbname=d",
    "text": "a",
    "api": "DescribeAcls",
    "broker": 1,
    "data": [{"a": 1}],
    "error": "REQUEST_TIMED_OUT",
    "group_id": "g",
    "handler": print,
    "inputs": "events",
    "offset": 0,
    "password": "secret",
    "query": "FROM t",
    "table": "t",
    "targets": {},
    "timestamp": 0,
    "token": "AAAA",
    "topics": {"new": 1},
    "user": "x",
}
# Arguments that are optional in the signature, but that these calls need in order to succeed.
NEEDED: dict[str, dict[str, Any]] = {
    "pipeline": {"window": "2ms"},
    "alter_configs": {"topic": "t"},
    "alter_quotas": {"user": "x"},
    "balance": {"dry_run": True},
    "delete_offsets": {"group_id": "g"},
    "drain": {"dry_run": True},
    "list_offsets": {"group_id": "g"},
    "redrive": {"group_id": "g"},
}


def call(parameter: Parameter, cluster: sl.Cluster, owner: Any, value: object) -> Any:
    """Call the parameter's function with `value` for that parameter and valid values for the required ones."""
    signature = parameter.node.args
    optional = zip(signature.kwonlyargs, signature.kw_defaults, strict=True)
    required = [
        *signature.args[: len(signature.args) - len(signature.defaults)],
        *(argument for argument, default in optional if not default),
    ]
    given = dict(NEEDED.get(parameter.function, {}))
    for argument in required:
        if argument.annotation is not None:
            kind, others = ast.unparse(argument.annotation), {**REQUIRED, "other": cluster, "source": cluster}
            given[argument.arg] = KINDS[kind][1](cluster.topic("t"))[0] if kind in KINDS else others[argument.arg]
    positional: list[object] = [cluster.bootstrap_servers] * any(
        argument.arg == "bootstrap_servers" for argument in signature.args
    )
    if signature.vararg is not None:
        positional.append(value if signature.vararg.arg == parameter.name else "t")
    if signature.vararg is None or signature.vararg.arg != parameter.name:
        given[parameter.name] = value
    function = type(owner) if parameter.function == "__new__" else getattr(owner, parameter.function)
    return function(*positional, **given)


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty home directory, with a separate empty directory as the working directory."""
    for name in ("home", "work"):
        (tmp_path / name).mkdir()
    for variable in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(variable, str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "work")
    return tmp_path / "home"


def test_stub_annotates_common_parameters_with_shared_types() -> None:
    others = {
        (parameter.name, parameter.kind)
        for parameter in parameters()
        if re.fullmatch(NAMES, parameter.name) and parameter.kind not in KINDS
    }
    assert others == {("topics", "dict[str, int] | Topics")}


@pytest.mark.parametrize("parameter", [parameter for parameter in parameters() if parameter.kind in KINDS], ids=str)
def test_parameter_accepts_every_form_and_is_named_in_errors(parameter: Parameter, home: Path) -> None:
    expected_type, spellings = KINDS[parameter.kind]
    (home / "empty.properties").touch()

    async def main(cluster: sl.Cluster) -> None:
        topic = cluster.create_topic("t", num_partitions=2)
        owner = OWNERS[parameter.owner](cluster)
        # `sql()` and `view()` would treat an arbitrary object as a table named `partitions`.
        wrong = ["one"] if parameter.function in ("sql", "view") and parameter.name == "partitions" else object()
        with pytest.raises(
            TypeError, match=f"^(an item of )?{parameter.name} is (object|'one'): it must be {expected_type}"
        ):
            call(parameter, cluster, owner, wrong)
        for value in spellings(topic):
            try:
                result = call(parameter, cluster, owner, value)
                if inspect.isawaitable(result):
                    await result
                elif isinstance(result, sl.Cluster):
                    result.close()
            except (sl.KafkaError, TimeoutError, FileNotFoundError) as error:
                # The cluster may reject the request itself, for example when a topic is deleted twice.
                assert "~" not in str(error)  # noqa: PT017

    with sl.Cluster(clock="manual" if parameter.owner == "Clock" else "system") as cluster:
        asyncio.run(main(cluster))
    assert list(Path.cwd().iterdir()) == []


@pytest.mark.parametrize(
    ("given", "seconds"),
    [
        *[(5, 5), ("5s", 5), ("500ms", 0.5), ("1min", 60), ("1m", 60), ("2 Hours", 7200), ("1h 30m", 5400)],
        *[("1D", 86_400), ("1 week", 604_800), ("PT1M", 60), (dt.timedelta(minutes=1), 60), (np.float32(2), 2)],
        *[(pd.Timedelta("1min"), 60), (np.timedelta64(2 * 10**9, "ns"), 2)],
    ],
)
def test_duration_accepts_numbers_strings_and_timedeltas(given: object, seconds: float) -> None:
    assert convert.duration("it", given) == seconds


@pytest.mark.parametrize("wrong", ["", "5", "soon", "s", "1M", "1 month", "1h30", "1..2s", "-1s", -1, True, None, [1]])
def test_invalid_duration_is_rejected(wrong: object) -> None:
    with pytest.raises(ValueError, match=r"^it is .*: it must be a duration") as raised:
        convert.duration("it", wrong)
    assert isinstance(pickle.loads(pickle.dumps(raised.value)), TypeError)


def test_size_accepts_numbers_and_strings_with_units() -> None:
    sizes = [5, "5", 2e9, "2GiB", "1.5 kB", "1mib", np.int64(7), "1G", "512M"]
    assert [convert.size("it", size) for size in sizes] == [
        5,
        5,
        2 * 10**9,
        2 << 30,
        1500,
        1 << 20,
        7,
        1 << 30,
        512 << 20,
    ]
    for wrong in ("2X", "GiB", "1GiB 1B", float("nan"), None):
        with pytest.raises(TypeError, match=r"^it is .*: it must be a size"):
            convert.size("it", wrong)


def test_config_values_are_converted_to_the_unit_of_their_key(new_topic: Callable[..., sl.Topic]) -> None:
    configs = new_topic(retention_ms="1min", segment_ms=60_000, retention_bytes="2GiB").configs()
    values = [configs[key].value for key in ("retention.ms", "segment.ms", "retention.bytes")]
    assert values == ["60000", "60000", str(2 << 30)]


def test_cli_units_and_integral_floats_give_same_config_values() -> None:
    with sl.Cluster() as cluster:
        configs = ["--config", "retention.ms=2d", "--config", "retention.bytes=2GiB", "-X", "request.timeout.ms=1min"]
        command = ["topics", "create", "a", "-b", cluster.bootstrap_servers, *configs]
        subprocess.run([sys.executable, "-m", "strandline", *command], check=True)
        cluster.admin().create_topics(["b"], retention_ms=2 * 86_400.0 * 1000, retention_bytes=2.0**31)
        for name in "ab":
            values = [cluster.topic(name).configs()[key].value for key in ("retention.ms", "retention.bytes")]
            assert values == ["172800000", "2147483648"]


def test_a_quota_takes_a_size() -> None:
    with sl.Cluster() as cluster:
        cluster.admin().alter_quotas(user="x", set={"producer_byte_rate": "1MiB", "request_percentage": 0.5})
        [(*_, limits)] = cluster.admin().describe_quotas(user="x")
    assert limits == {"producer_byte_rate": 1 << 20, "request_percentage": 0.5}


def test_list_argument_rejects_invalid_items_and_dicts(cluster: sl.Cluster) -> None:
    with cluster.consumer() as consumer:
        with pytest.raises(TypeError, match="an item of partitions is 't': it must be a partition"):
            consumer.assign(["t", 0])  # type: ignore[list-item]
        with pytest.raises(TypeError, match="partitions is dict"):
            consumer.assign({PAIR: 5})


def test_pure_python_functions_use_the_converters(cluster: sl.Cluster, topic: sl.Topic, home: Path) -> None:
    with cluster.producer() as producer:
        producer.send(topic, {"a": 1})
    assert topic.scan("5 minutes", partitions=0).write_parquet("~/one.parquet") == 1
    assert (home / "one.parquet").exists()
    with topic.stream() as stream:
        stream.pause(0)
        assert (stream.paused(), stream.poll("1ms")) == ([0], None)
    rows = sl.rows(topic, before=1, after="1min", partitions=0)
    assert (rows.topic, rows.before, rows.after, rows.options["partitions"]) == (topic.name, 1000, 60_000, [0])
    spec = cluster.pipeline("p", "select * from a", inputs={"a": topic}, window=60, memory="1GiB")._spec
    assert (spec.rows["a"].topic, spec.window, spec.memory) == (topic.name, 60_000, 1 << 30)


def test_settings_may_be_the_first_argument(cluster: sl.Cluster, topic: sl.Topic) -> None:
    settings = {"bootstrap.servers": cluster.bootstrap_servers}
    with sl.Producer(settings) as producer:
        producer.send(topic, "one")
    settings["auto.offset.reset"] = "latest"
    with sl.Consumer(settings, topic, config={"auto.offset.reset": "earliest"}, stop_at_end=True) as consumer:
        assert [message.value for message in consumer] == [b"one"]
    with pytest.raises(TypeError, match="bootstrap_servers is Cluster: it must be 'host:port'"):
        sl.Producer(cluster)  # type: ignore[arg-type]


def test_existing_directory_named_tilde_is_not_expanded(home: Path) -> None:
    assert Path(convert.path("it", "~/data")) == home / "data"
    Path("~/data").mkdir(parents=True)
    assert Path(convert.path("it", "~/data")) == Path.cwd() / "~/data"


@pytest.mark.usefixtures("home")
@pytest.mark.parametrize("address", ["localhost:9092", "a:9092, b:9092", "[::1]:9092", "SSL://kafka.example:443"])
def test_broker_address_is_rejected_as_data_dir(address: str) -> None:
    with pytest.raises(ValueError, match=r"data_dir is .* an address: .* use strandline\.connect\("):
        sl.Cluster(address)
    assert list(Path.cwd().iterdir()) == []


@pytest.mark.usefixtures("home")
def test_url_is_rejected_where_a_local_path_is_required(cluster: sl.Cluster) -> None:
    url, unknown = "s3://shop/events", "hdfs://shop/events"
    calls: list[Callable[[], object]] = [
        lambda: sl.Cluster(unknown),
        lambda: sl.Cluster(log_dirs=unknown),
        lambda: sl.Cluster(log_dir=unknown),
        lambda: sl.Cluster(from_snapshot=url),
        lambda: cluster.fork(url),
        lambda: cluster.snapshot(url),
    ]
    for call in calls:
        with pytest.raises(ValueError, match=r"is a URL \((s3|hdfs)://\.\.\.\): it must be a path"):
            call()
    with pytest.raises(ValueError, match="with a missing slash: pass it as a string"):
        sl.Cluster(Path(url))
    commands = [
        ["serve", "--data-dir", unknown],
        ["serve", "--override", f"log.dirs={unknown}"],
        ["format", "--data-dir", url],
        ["format", "--override", f"log.dirs={url}"],
        ["init", url],
        ["init", "secure", "--target", url],
        ["restore", "monday", url],
        ["restore", url, "data"],
        ["verify", unknown],
        ["find", "tea", "--data-dir", unknown],
        ["snapshot", url, "-b", cluster.bootstrap_servers],
    ]
    for command in commands:
        done = run(*command, check=False)
        assert done.returncode != 0
        assert "://...): it must be a path" in done.stderr, command
    assert list(Path.cwd().iterdir()) == []


@pytest.mark.skipif(sys.platform == "win32", reason="the name of a folder has no colon there")
@pytest.mark.usefixtures("home")
def test_data_dir_name_may_contain_a_colon() -> None:
    for data_dir in ("run:1", "./run:9092", "run:9092", Path("other:9092")):
        sl.Cluster(data_dir).close()
        assert Path(data_dir).is_dir()


def test_creating_a_topic_returns_when_its_leader_serves_it() -> None:
    with sl.Cluster() as cluster, sl.connect(cluster.bootstrap_servers) as client:
        fault = cluster.brokers[0].fail_requests("ListOffsets", "NOT_LEADER_OR_FOLLOWER", times=2)
        client.create_topic("orders")
        assert fault.remaining == 0


def test_exist_ok_makes_topic_creation_idempotent() -> None:
    with sl.Cluster() as cluster:
        admin = cluster.admin()
        assert [cluster.create_topic("a", count, exist_ok=True).num_partitions for count in (2, 3)] == [2, 2]
        assert admin.create_topic("a", exist_ok=True).num_partitions == 2
        assert [topic.num_partitions for topic in admin.create_topics({"a": 5, "b": 4}, exist_ok=True)] == [2, 4]
        with pytest.raises(errors.TopicAlreadyExistsError):
            cluster.create_topic("a")
        with pytest.raises(errors.InvalidTopicError):
            cluster.create_topic("a b", exist_ok=True)


class Customer(pydantic.BaseModel):
    name: str


@dataclasses.dataclass
class Order:
    day: dt.date
    customer: Customer


def test_lists_dataclasses_and_models_are_sent_as_json(cluster: sl.Cluster, topic: sl.Topic) -> None:
    order, expected = (
        Order(dt.date(2013, 1, 1), Customer(name="Ada")),
        {"day": "2013-01-01", "customer": {"name": "Ada"}},
    )
    with cluster.producer() as producer:
        for value in ([1, "a"], order, order.customer, [order]):
            producer.send(topic, value, key=value)
        for wrong in (Order, pd.DataFrame({"a": [1]})):
            with pytest.raises(TypeError, match=r"pydantic model .* send_table"):
                producer.send(topic, wrong)  # type: ignore[arg-type]
    with cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        messages = list(consumer)
    assert [json.loads(message.value or b"") for message in messages] == [
        [1, "a"],
        expected,
        {"name": "Ada"},
        [expected],
    ]
    assert all(message.key == message.value for message in messages)


def test_sending_json_does_not_import_pydantic() -> None:
    program = """if True:
        import dataclasses, sys, strandline
        with strandline.Cluster() as cluster:
            cluster.producer().send("t", dataclasses.make_dataclass("A", ["a"])(1)).result()
        assert "pydantic" not in sys.modules
    """
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
