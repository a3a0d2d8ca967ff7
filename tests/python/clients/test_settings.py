"""Configs written for other Kafka clients, passed as dicts or as properties files."""

import datetime
import subprocess
import sys
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import strandline as sl

STYLES = ["strandline", "librdkafka", "java", "aiokafka", "kafka-python"]


@pytest.fixture(scope="module")
def secure() -> Iterator[sl.Cluster]:
    """A cluster with TLS and a user, and a topic with one record."""
    with sl.Cluster(tls=True, users={"app": "secret"}) as cluster:
        cluster.create_topic("flights")
        with cluster.producer() as producer:
            producer.send("flights", "EWR").result(30)
        yield cluster


def properties(config: dict[str, Any]) -> str:
    """Serialize a dict in Java properties format."""
    escaped = (f"{key}={str(value).replace(chr(92), chr(92) * 2)}" for key, value in config.items())
    return "\n".join(line.replace("\n", "\\n\\\n") for line in escaped) + "\n"


@pytest.mark.parametrize("style", STYLES)
def test_config_dict_in_every_client_style_connects(secure: sl.Cluster, style: Any) -> None:
    with sl.connect(**secure.client_config(style=style)) as client:
        assert client.admin().list_topics() == ["flights"]
    with sl.Consumer(**secure.client_config(style=style), auto_offset_reset="earliest") as consumer:
        consumer.subscribe(["flights"])
        assert [message.value for message in consumer.poll(timeout=30)] == [b"EWR"]


# A single dict shared by all of a team's clients, mixing producer, consumer and common keys.
SHARED = {
    "group.id": "readers",
    "auto.offset.reset": "smallest",
    "enable.auto.commit": "True",
    "acks": -1,
    "linger.ms": 5.0,
    "compression.codec": "gzip",
    "request.timeout.ms": "30000",
    "client.id": None,
}
REGISTRY = {"schema.registry.url": "https://registry.example", "basic.auth.credentials.source": "USER_INFO"}
FOREIGN = {
    "normalize.schemas": "true",
    "use.latest.version": "true",
    "key.deserializer": "org.apache.kafka.common.serialization.StringDeserializer",
    "interceptor.classes": "io.confluent.monitoring.clients.interceptor.MonitoringConsumerInterceptor",
    "com.example.team": "flights",
}


def test_one_dict_serves_all_clients(secure: sl.Cluster) -> None:
    config = {**secure.client_config(style="librdkafka"), **SHARED}
    with sl.connect(config=config) as client:
        with client.producer() as producer:
            producer.send("flights", "IAH").result(30)
        with client.consumer("flights", stop_at_end=True) as consumer:
            assert [message.value for message in consumer] == [b"EWR", b"IAH"]
        assert "readers" in [group.group_id for group in client.admin().list_groups()]


def test_settings_for_other_libraries_are_ignored_with_warning(secure: sl.Cluster) -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        client = sl.connect(config={**secure.client_config(style="java"), **REGISTRY, **FOREIGN})
        client.consumer("flights").close()
        client.close()
    warned = " ".join(str(warning.message) for warning in caught)
    assert all(name in warned for name in FOREIGN), warned
    assert not any(name in warned for name in REGISTRY), "scans read values with the schemas of this registry"
    assert "normalize.schemas, use.latest.version have no effect on the client" in warned
    with pytest.warns(UserWarning, match=r"linger\.ms has no effect on the consumer"):
        secure.consumer(linger_ms=5).close()


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"sasl.mechansim": "PLAIN"}, r"did you mean sasl\.mechanism\?"),
        ({"ssl.truststore.file": "ca.pem"}, r"ssl\.truststore\.file is not a valid setting"),
        ({"enable.auto.offset.store": False}, r"enable\.auto\.commit=false"),
        ({"partitioner": "crc32"}, "it must be one of .*consistent_random"),
        (
            {"value_deserializer": lambda value: value.decode()},
            "value_deserializer is a function, which is not supported: messages contain raw bytes",
        ),
        ({"acks": "some"}, "acks for the producer is some: it must be one of"),
        ({"bootstrap.servers": None}, "bootstrap_servers is missing"),
    ],
)
def test_misspelled_or_unsupported_settings_are_rejected(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(sl.KafkaError, match=message):
        sl.connect(config={"bootstrap.servers": "127.0.0.1:1", **settings})


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (60_000, "60000"),
        ("60000", "60000"),
        ("7d", "604800000"),
        (datetime.timedelta(minutes=1), "60000"),
        (None, "-1"),
    ],
)
def test_duration_config_accepts_int_string_and_timedelta(value: Any, expected: str) -> None:
    with sl.Cluster() as cluster:
        topic = cluster.create_topic("durations", retention_ms=value)
        assert topic.configs()["retention.ms"].value == expected


FILE = r"""
# The settings of a company, in every form that Java reads.
! Another comment
security.protocol : SASL_SSL
sasl.mechanism PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
    username="app" \
    password="secr\u0065t";
ssl.endpoint.identification.algorithm=
"""


def test_properties_file_works_in_python_and_cli(secure: sl.Cluster, tmp_path: Path) -> None:
    file = tmp_path / "client.properties"
    own = {
        key: value for key, value in secure.client_config(style="java").items() if "truststore" in key or "boot" in key
    }
    file.write_text(FILE + properties({**own, "acks": "all", "group.id": "readers"}))
    with sl.connect(config=file) as client:
        assert client.admin().list_topics() == ["flights"]
    command = [sys.executable, "-m", "strandline", "topics", "list", "--command-config", str(file)]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stderr) == (0, ""), ran.stderr
    assert "flights" in ran.stdout
    with pytest.raises(sl.KafkaError, match=r"missing\.properties: No such file"):
        sl.connect(config=tmp_path / "missing.properties")


@pytest.mark.parametrize(
    ("module", "mechanism"),
    [
        ("org.apache.kafka.common.security.plain.PlainLoginModule", "PLAIN"),
        ("org.apache.kafka.common.security.scram.ScramLoginModule", "SCRAM-SHA-256"),
        ("org.apache.kafka.common.security.scram.ScramLoginModule", "SCRAM-SHA-512"),
    ],
)
def test_each_login_module_logs_in(secure: sl.Cluster, module: str, mechanism: str) -> None:
    jaas = f'{module} required username="app" password="secret";'
    config = {**secure.client_config(style="java"), "sasl.jaas.config": jaas, "sasl.mechanism": mechanism}
    with sl.connect(config=config) as client:
        assert client.admin().list_topics() == ["flights"]


def test_unused_sasl_or_tls_settings_cause_warning() -> None:
    with pytest.warns(UserWarning, match=r"will not authenticate: security\.protocol is PLAINTEXT"):
        sl.connect("127.0.0.1:1", sasl_mechanism="PLAIN", sasl_username="app", sasl_password="secret")
    with pytest.warns(UserWarning, match=r"connections are not encrypted"):
        sl.connect("127.0.0.1:1", ssl_ca_location="ca.pem")
