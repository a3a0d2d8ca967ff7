"""Existing Kafka tests run with a one-line change: `serve -- COMMAND`, `strandline_listen` or `KafkaContainer`."""

import itertools
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import AdminClient
from kafka import KafkaProducer

import strandline as sl
from strandline.testing import KafkaContainer, RedpandaContainer
from strandline.types import Acl
from support import ROOT
from support.brokers import free_port, strandline_binary
from support.waiting import until

# Prints the error of the first request for a missing topic, the offset of a new record, and the registry's URL.
# It sends Metadata v0 itself, because client libraries repeat the request and may report a later response.
CLIENT = """
import os, socket, struct, strandline as sl
address = os.environ["KAFKA_BOOTSTRAP_SERVERS"]
topic = f"missing-{os.getpid()}".encode()
request = struct.pack(">hhihih", 3, 0, 1, -1, 1, len(topic)) + topic
with socket.create_connection(address.split(":")) as connection, connection.makefile("rb") as stream:
    connection.sendall(struct.pack(">i", len(request)) + request)
    response = stream.read(*struct.unpack(">i", stream.read(4)))
[code] = struct.unpack_from(">h", response, response.index(topic) - 4)
error = {0: None, 3: "UNKNOWN_TOPIC_OR_PART"}[code]
with sl.connect(address) as client, client.producer() as producer:
    print(error, producer.send("runs", "one").result().offset, os.environ.get("SCHEMA_REGISTRY_URL"))
"""


def serve(directory: Path, *arguments: object) -> subprocess.Popen[str]:
    command = [strandline_binary(), "serve", "--listen", "127.0.0.1:0", *map(str, arguments)]
    variables = {**os.environ, "TMPDIR": str(directory)}
    pipe = subprocess.PIPE
    return subprocess.Popen(command, cwd=directory, env=variables, stdin=pipe, stdout=pipe, stderr=pipe, text=True)


def test_serve_runs_command_against_a_temporary_kafka_like_broker(tmp_path: Path) -> None:
    port = free_port()
    registry = f"--override=schema.registry.listener=http://127.0.0.1:{port}"
    out, err = serve(tmp_path, registry, "--", sys.executable, "-c", CLIENT).communicate()
    assert (out, list(tmp_path.iterdir())) == (f"UNKNOWN_TOPIC_OR_PART 0 http://127.0.0.1:{port}\n", []), err


def test_librdkafka_reports_a_topic_that_is_being_created_as_unknown() -> None:
    # librdkafka sends two requests, and on a busy machine the topic may appear between them.
    names = (f"missing-{number}" for number in itertools.count())
    with sl.Cluster(auto_create_topics_wait=False) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0})

        def is_unknown() -> bool:
            name = next(names)
            error = admin.list_topics(name, timeout=60).topics[name].error
            return error is not None and error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART

        until("librdkafka reports an unknown topic", is_unknown)


def test_serve_with_command_honors_data_dir_and_overrides(tmp_path: Path) -> None:
    options = ["--data-dir", "data", "--override", "auto.create.topics.wait=true", "--", sys.executable, "-c", CLIENT]
    assert [serve(tmp_path, *options).communicate()[0] for _ in range(2)] == ["None 0 None\n", "None 1 None\n"]


@pytest.mark.parametrize(
    ("command", "code"), [(["sh", "-c", "exit 7"], 7), (["sh", "-c", "kill -9 $$"], 137), (["no-such-program"], 127)]
)
def test_serve_returns_the_commands_exit_code(tmp_path: Path, command: list[str], code: int) -> None:
    served = serve(tmp_path, "--", *command)
    served.communicate()
    assert (served.returncode, list(tmp_path.iterdir())) == (code, [])


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_a_signal_reaches_the_command_while_the_broker_still_runs(tmp_path: Path, number: signal.Signals) -> None:
    program = f"import signal; signal.pthread_sigmask(0, [{number:d}]); print(flush=True); signal.sigwait([{number:d}])"
    served = serve(tmp_path, "--", sys.executable, "-c", program + CLIENT)
    assert served.stdout is not None
    served.stdout.readline()
    served.send_signal(number)
    assert (served.communicate()[0], served.returncode) == ("UNKNOWN_TOPIC_OR_PART 0 None\n", 0)


@pytest.mark.parametrize("workers", [0, 2])
def test_strandline_listen_starts_a_shared_broker_before_conftest(pytester: pytest.Pytester, workers: int) -> None:
    address = f"127.0.0.1:{free_port()}"
    pytester.makeini(f"[pytest]\nstrandline_listen = {address}\nstrandline_config = num.partitions=3")
    pytester.makeconftest(
        f"""
        import os, pytest, strandline as sl
        CLIENT = sl.connect("{address}", default_api_timeout_ms=20_000)
        CLIENT.create_topic("early", exist_ok=True)

        @pytest.fixture(scope="session", autouse=True)
        def outlasts_the_fixtures():
            yield
            assert "early" in CLIENT.topics()
        """
    )
    pytester.makepyfile(
        f"""
        import os, pytest, urllib.request

        @pytest.mark.parametrize("run", range(2))
        def test_shared(kafka_bootstrap, kafka_cluster, kafka_producer, kafka_topic, kafka_schema_registry, run):
            assert kafka_bootstrap == os.environ["KAFKA_BOOTSTRAP_SERVERS"] == "{address}"
            assert urllib.request.urlopen(kafka_schema_registry + "/subjects").read() == b"[]"
            assert kafka_schema_registry == os.environ["SCHEMA_REGISTRY_URL"] and "early" in kafka_cluster.topics()
            assert len(kafka_producer.partitions_for("by-use")) == 3
            kafka_producer.send(kafka_topic, "tea")
            assert [message.value for message in kafka_topic.messages(1, timeout=60)] == [b"tea"]

        @pytest.mark.kafka(fresh=True)
        def test_own(kafka_cluster):
            assert kafka_cluster.topics() == []

        def test_report(kafka_producer, kafka_topic):
            assert not kafka_producer.send(kafka_topic, "shown").result()
        """
    )
    ran = pytester.runpytest_subprocess("-n", str(workers))
    ran.assert_outcomes(passed=3, failed=1)
    assert "value='shown'" in ran.stdout.str()


def test_fixtures_reuse_a_served_broker_on_the_configured_port(tmp_path: Path) -> None:
    port = free_port()
    options = f"[tool:pytest]\nstrandline_listen = localhost:{port}\nstrandline_config = num.partitions=3\n"
    (tmp_path / "setup.cfg").write_text(options)
    (tmp_path / "test_it.py").write_text(
        "def test_topic(kafka_producer, kafka_topic):\n"
        "    kafka_producer.send(kafka_topic, 'tea')\n"
        "    assert len(kafka_topic.messages(1, timeout=60)) == 1\n"
        "def test_registry(kafka_schema_registry): pass\n"
    )
    command = [strandline_binary(), "serve", "--listen", f"127.0.0.1:{port}", "--", sys.executable, "-m", "pytest"]
    printed = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    assert "1 passed, 1 warning, 1 error" in printed, printed
    assert "has no schema registry: restart it with --override" in printed
    assert "strandline_config does not apply" in printed


def test_an_address_in_use_is_a_usage_error(pytester: pytest.Pytester, cluster: sl.Cluster) -> None:
    ran = pytester.runpytest_subprocess("-o", f"strandline_listen={cluster.bootstrap_servers}")
    assert (ran.ret, "cannot start a broker at" in ran.stderr.str()) == (pytest.ExitCode.USAGE_ERROR, True)


def test_strandline_cluster_ignores_an_overridden_kafka_cluster(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        @pytest.fixture(params=["a container"])
        def kafka_cluster(request):
            return request.param

        @pytest.mark.kafka(brokers=3)
        def test_own(kafka_cluster, strandline_cluster):
            assert (kafka_cluster, len(strandline_cluster.brokers)) == ("a container", 3)
        """
    )
    pytester.runpytest_subprocess().assert_outcomes(passed=1)


def test_the_plugin_works_with_pytest_6(tmp_path: Path) -> None:
    test = "def test_sum(): pass\ndef test_topic(kafka_topic): assert kafka_topic.messages() == []"
    (tmp_path / "test_it.py").write_text(test)
    variables = {
        **os.environ,
        "PYTHONPATH": str(ROOT / ".venv" / ".oldest-pytest"),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [sys.executable, "-m", "pytest", "-p", "pytest_strandline", "--assert=plain"]
    ran = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert ("pytest-6.2" in ran.stdout, "2 passed" in ran.stdout) == (True, True), ran.stdout + ran.stderr


def test_messages_times_out_under_freezegun(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import freezegun, pytest

        @freezegun.freeze_time("2020-01-01")
        def test_nothing_comes(kafka_topic):
            with pytest.raises(AssertionError, match="0 of 1"):
                kafka_topic.messages(1, timeout=0.1)
        """
    )
    pytester.runpytest_subprocess(timeout=120).assert_outcomes(passed=1)


def test_container_accepts_docker_image_environment_variables() -> None:
    container = KafkaContainer("confluentinc/cp-kafka:7.6.0").with_kraft().with_env("KAFKA_NUM_PARTITIONS", 4)
    container.with_env("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://kafka:9092").with_env("KAFKA_CREATE_TOPICS", "a:2:1")
    container.with_bind_ports(9093, port := free_port())
    for _ in range(2):
        with container as kafka, sl.connect(kafka.get_bootstrap_server()) as client, client.producer() as producer:
            assert (kafka.get_exposed_port(9093), client.topics(), client.topic("a").num_partitions) == (port, ["a"], 2)
            assert len(producer.partitions_for("b")) == 4
            assert kafka.get_schema_registry_address() == f"http://127.0.0.1:{kafka.get_exposed_port(8081)}"
            assert client.admin().describe_configs(broker=1)["auto.create.topics.wait"].value == "false"
    with pytest.raises(sl.errors.ClosedError, match="call start"):
        container.get_bootstrap_server()


@pytest.mark.parametrize("kind", [KafkaContainer, RedpandaContainer])
def test_container_supports_testcontainers_methods_without_docker(kind: type[KafkaContainer]) -> None:
    cluster_id = "c3RyYW5kbGluZS10ZXN0cw"
    container = kind(env={"KAFKA_NUM_PARTITIONS": 3}).with_envs(KAFKA_CREATE_TOPICS="a:2:1").with_cluster_id(cluster_id)
    container.with_exposed_ports(9093).with_kwargs(mem_limit="1g").with_tmpfs_mount("/data").maybe_emulate_amd64()
    assert container.waiting_for(None).with_kraft().kraft_enabled
    with container as kafka, sl.connect(kafka.get_bootstrap_server()) as client, client.producer() as producer:
        data_dir = Path(kafka.cluster.data_dir)
        assert kafka.status == "running"
        assert client.admin().describe_cluster().cluster_id == cluster_id
        assert client.topics() == ["a"]
        assert len(producer.partitions_for("b")) == 3
        port = kafka.get_exposed_port(9092 if kind is RedpandaContainer else 9093)
        assert kafka.get_bootstrap_server() == f"127.0.0.1:{port}"
    assert container.status == "not_started"
    assert not data_dir.exists()


@pytest.mark.parametrize("brokers", [1, 2])
def test_each_protocol_has_a_listener_and_each_user_a_certificate(brokers: int) -> None:
    options = {"users": {"app": "a", "guest": "g"}, "acls": [Acl("User:app", "ALL", "TOPIC", "orders")]}
    with sl.Cluster(brokers=brokers, protocols=["SSL", "SASL_SSL"], client_certificates=True, **options) as cluster:
        topic = cluster.create_topic("orders")
        for protocol in ("SASL_PLAINTEXT", "SSL", "SASL_SSL"):
            with sl.connect(**cluster.client_config(protocol=protocol)) as client:
                assert client.topics() == ["orders"]
            with sl.connect(**cluster.client_config("guest", protocol=protocol)) as client:
                assert client.topics() == []
        producer = Producer(cluster.client_config(style="librdkafka", protocol="SSL"))
        producer.produce("orders", "tea")
        assert producer.flush(60) == 0
        other = KafkaProducer(**cluster.client_config(style="kafka-python", protocol="SSL"), enable_idempotence=False)
        other.send("orders", b"cake").get(60)
        other.close()
        assert topic.record_count == 2
        without = {key: value for key, value in cluster.client_config(protocol="SSL").items() if "keystore" not in key}
        with sl.connect(**without) as client, pytest.raises(sl.errors.TlsError, match="client certificate"):
            client.topics()
        with pytest.raises(ValueError, match="must be one of"):
            cluster.client_config(protocol="PLAINTEXT")


def test_builtin_clients_work_when_client_certificates_are_required() -> None:
    with sl.Cluster(tls=True, client_certificates=True, schema_registry=True) as cluster:
        with cluster.producer() as producer:
            producer.send_table("orders", [{"item": "tea"}], value_format="avro")
        assert cluster.topic("orders").to_pyarrow(value_format="schema")["item"].to_pylist() == ["tea"]


def test_outdated_library_is_reported_with_the_required_version(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("pyarrow.__version__", "17.0.0")
    cluster.metrics().to_pyarrow()
    assert "needs pyarrow 22.0 or later, but 17.0.0 is installed" in caplog.text
    with pytest.raises(ImportError, match=r"a pipeline needs pyarrow 22\.0 or later"):
        cluster.pipeline("old", "FROM rows", inputs={"rows": sl.rows("rows")}, output="out")
