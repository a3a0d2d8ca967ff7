"""Tests of third-party clients against our broker with TLS and authentication."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import aiokafka
import confluent_kafka
import confluent_kafka.admin
import kafka as kafka_python
import pytest

import strandline as sl
from support.tools import Tools


@pytest.fixture(scope="module")
def secure() -> Iterator[sl.Cluster]:
    """An in-process broker with TLS and one user."""
    with sl.Cluster(tls=True, users={"app": "secret"}) as cluster:
        for topic in ("librdkafka", "aiokafka", "kafka-python", "java"):
            cluster.create_topic(topic)
        yield cluster


def values(cluster: sl.Cluster, topic: str) -> list[bytes | None]:
    """Return all record values in a topic."""
    with cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        return [message.value for message in consumer]


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_librdkafka_logs_in(secure: sl.Cluster, mechanism: str) -> None:
    producer = confluent_kafka.Producer(
        {**secure.client_config(style="librdkafka"), "sasl.mechanism": mechanism, "message.timeout.ms": 60_000}
    )
    producer.produce("librdkafka", mechanism)
    assert producer.flush(60) == 0
    assert mechanism.encode() in values(secure, "librdkafka")


def test_librdkafka_reports_an_authentication_error_for_wrong_password(secure: sl.Cluster) -> None:
    errors: list[confluent_kafka.KafkaError] = []
    config = {**secure.client_config(style="librdkafka"), "sasl.password": "wrong", "error_cb": errors.append}
    client = confluent_kafka.Producer(config)
    while not any(error.code() == confluent_kafka.KafkaError._AUTHENTICATION for error in errors):
        client.poll(0.1)


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_aiokafka_logs_in(secure: sl.Cluster, mechanism: str) -> None:
    async def send() -> None:
        config = {**secure.client_config(style="aiokafka"), "sasl_mechanism": mechanism}
        async with aiokafka.AIOKafkaProducer(**config) as producer:
            await producer.send_and_wait("aiokafka", mechanism.encode())

    asyncio.run(asyncio.wait_for(send(), 60))
    assert mechanism.encode() in values(secure, "aiokafka")


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_kafka_python_logs_in(secure: sl.Cluster, mechanism: str) -> None:
    config = {**secure.client_config(style="kafka-python"), "sasl_mechanism": mechanism}
    producer = kafka_python.KafkaProducer(**config)
    producer.send("kafka-python", mechanism.encode()).get(60)
    producer.close()
    assert mechanism.encode() in values(secure, "kafka-python")


def test_java_tools_log_in_and_manage_scram_users(secure: sl.Cluster, tools: Tools, tmp_path: Path) -> None:
    def file(name: str, config: dict[str, str]) -> str:
        escaped = [f"{key}={value}".replace("\\", "\\\\").replace("\n", "\\n") for key, value in config.items()]
        (tmp_path / name).write_text("\n".join(escaped))
        return str(tmp_path / name)

    config = secure.client_config(style="java")
    app_config = file("app.properties", config)
    server_args = ("--bootstrap-server", secure.bootstrap_servers, "--command-config")
    assert "java" in tools.java("topics", *server_args, app_config, "--list").ok().lines
    user = ("--entity-type", "users", "--entity-name", "alice")
    secret = "SCRAM-SHA-256=[iterations=8192,password=alice-secret]"
    tools.java("configs", *server_args, app_config, "--alter", "--add-config", secret, *user).ok()
    admin = confluent_kafka.admin.AdminClient(secure.client_config(style="librdkafka"))
    described = admin.describe_user_scram_credentials(["alice"])["alice"].result(60)
    assert [info.iterations for info in described.scram_credential_infos] == [8192]
    login = 'org.apache.kafka.common.security.scram.ScramLoginModule required username="alice" password="alice-secret";'
    alice = file("alice.properties", {**config, "sasl.mechanism": "SCRAM-SHA-256", "sasl.jaas.config": login})
    assert "java" in tools.java("topics", *server_args, alice, "--list").ok().lines
