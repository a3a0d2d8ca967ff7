"""TLS and authentication, with correctly and incorrectly configured clients."""

import datetime
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import strandline as sl
from strandline.types import Acl

USERS = {"app": "secret", "other": 'odd "\\;= secret'}


@pytest.fixture(scope="module")
def secure() -> Iterator[sl.Cluster]:
    """A cluster with TLS and two users."""
    with sl.Cluster(tls=True, users=USERS) as cluster:
        cluster.create_topic("flights")
        yield cluster


def refused(error: type[Exception], **config: object) -> str:
    """Return the error message of the client's first request.

    The API timeout is so long that a client that retried would exceed the test's timeout.
    """
    patient = {**config, "default_api_timeout_ms": 3_600_000}
    with sl.connect(**patient) as client, pytest.raises(error) as raised:  # type: ignore[arg-type]
        client.admin().list_topics()
    return str(raised.value)


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
@pytest.mark.parametrize("user", USERS)
def test_every_user_can_authenticate_with_every_mechanism(secure: sl.Cluster, user: str, mechanism: str) -> None:
    config = {**secure.client_config(user), "sasl_mechanism": mechanism}
    with sl.connect(**config) as client:
        with client.producer() as producer:
            offset = producer.send("flights", user).result(30).offset
        with client.consumer("flights", auto_offset_reset="earliest", stop_at_end=True) as consumer:
            assert [message.value for message in consumer][offset] == user.encode()


def test_authentication_and_tls_errors_explain_the_cause(secure: sl.Cluster) -> None:
    config = secure.client_config("app")
    wrong = refused(sl.errors.SaslAuthenticationFailedError, **{**config, "sasl_password": "guess"})
    assert "login at 127.0.0.1:" in wrong
    assert " as app by PLAIN" in wrong
    assert "guess" not in wrong
    unknown = refused(sl.errors.SaslAuthenticationFailedError, **{**config, "sasl_username": "ghost"})
    assert unknown.replace("ghost", "app").rpartition("by PLAIN")[2] == wrong.rpartition("by PLAIN")[2]
    offered = refused(
        sl.errors.UnsupportedSaslMechanismError,
        **{**config, "sasl_mechanism": "OAUTHBEARER", "sasl_oauth_token_provider": lambda: "token"},
    )
    assert "the broker offers PLAIN, SCRAM-SHA-256, SCRAM-SHA-512" in offered
    untrusted = {key: value for key, value in config.items() if key != "ssl_truststore_certificates"}
    with sl.Cluster(tls=True) as elsewhere:
        untrusted["ssl_truststore_certificates"] = elsewhere.client_config()["ssl_truststore_certificates"]
    assert "CA that is not trusted" in refused(sl.errors.TlsError, **untrusted)
    with sl.Cluster() as plain:
        config["bootstrap_servers"] = plain.bootstrap_servers
        assert "may not use TLS" in refused(sl.errors.TlsError, **config)


def test_plaintext_client_on_tls_port_gets_a_configuration_hint(secure: sl.Cluster) -> None:
    assert "security.protocol to SSL or SASL_SSL" in refused(
        sl.errors.TlsError, bootstrap_servers=secure.bootstrap_servers
    )


def test_producer_and_consumer_report_authentication_failure(secure: sl.Cluster) -> None:
    config = {**secure.client_config("app"), "sasl_password": "guess"}
    with sl.connect(**config) as client:
        with client.producer() as producer, pytest.raises(sl.errors.SaslAuthenticationFailedError):
            producer.send("flights", "x").result(30)
        with client.consumer(group_id="g") as consumer:
            consumer.subscribe(["flights"])
            with pytest.raises(sl.errors.SaslAuthenticationFailedError):
                consumer.poll(timeout=30)


@pytest.mark.parametrize("brokers", [1, 3])
def test_user_can_do_only_what_its_acls_allow(brokers: int) -> None:
    refusal = sl.errors.TopicAuthorizationFailedError
    acls = [Acl("User:other", "READ", "TOPIC", "flights"), Acl("User:other", "READ", "GROUP", "*")]
    with sl.Cluster(brokers=brokers, users=USERS, acls=acls) as cluster:
        cluster.create_topic("flights", replication_factor=brokers)
        with cluster.producer() as producer:
            producer.send("flights", "EWR").result(30)
        with sl.connect(**cluster.client_config("other")) as client:
            with client.consumer("flights", group_id="g", auto_offset_reset="earliest", stop_at_end=True) as consumer:
                assert [message.value for message in consumer] == [b"EWR"]
            with client.producer(enable_idempotence=False) as producer, pytest.raises(refusal):
                producer.send("flights", "IAH").result(30)
        with sl.connect(**cluster.client_config("app")) as client:
            assert client.admin().list_topics() == []


def test_acls_option_requires_users() -> None:
    with pytest.raises(sl.errors.InvalidRequestError, match="acls requires users"):
        sl.Cluster(acls=[])


@pytest.mark.parametrize("isolation", ["thread", "process"])
def test_brokers_log_in_to_each_other(isolation: str) -> None:
    with sl.Cluster(brokers=3, isolation=isolation, tls=True, users={"app": "secret"}) as cluster:  # type: ignore[arg-type]
        cluster.create_topic("flights", replication_factor=3)
        with sl.connect(**cluster.client_config()) as client, client.producer(acks="all") as producer:
            producer.send("flights", "x").result(30)
        cluster.wait_in_sync("flights")


def test_cli_reads_client_settings_from_command_config(secure: sl.Cluster, tmp_path: Path) -> None:
    file = tmp_path / "client.properties"
    lines = [f"{key}={value}" for key, value in secure.client_config("other", style="java").items()]
    escaped = [line.replace("\\", "\\\\").replace("\n", "\\n") for line in lines]
    file.write_text("\n".join([*escaped, "acks=all"]))
    command = [sys.executable, "-m", "strandline", "topics", "list", "--command-config", str(file)]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "flights" in ran.stdout, ran.stderr


def test_security_settings_are_validated_at_connect(tmp_path: Path) -> None:
    def message(**config: object) -> str:
        with pytest.raises(sl.KafkaError) as error:
            sl.connect("localhost:9", **config)
        return str(error.value)

    assert "Kerberos does not use a password" in message(
        security_protocol="SASL_SSL", sasl_username="a", sasl_password="b"
    )
    plain = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "PLAIN"}
    assert "sasl.username is not set" in message(**plain)
    assert "sasl.password is not set" in message(**plain, sasl_plain_username="a")
    assert "sasl.jaas.config" in message(**plain, sasl_jaas_config="x")
    missing = tmp_path / "none.pem"
    assert f"ssl.truststore.location is {missing}" in message(security_protocol="SSL", ssl_cafile=missing)


def test_a_token_provider_may_return_an_expiry_in_any_form() -> None:
    now = datetime.datetime.now(datetime.UTC)
    later = now + datetime.timedelta(hours=1)
    config = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "OAUTHBEARER"}
    for expires in (later, later.timestamp(), later.timestamp() * 1000):
        sl.connect("localhost:9", **config, sasl_oauth_token_provider=lambda expires=expires: ("t", expires)).close()
    with pytest.raises(TypeError, match="function that returns a token"):
        sl.connect("localhost:9", **config, sasl_oauth_token_provider=5)


def test_stalled_tls_handshake_does_not_delay_other_clients(secure: sl.Cluster) -> None:
    host, _, port = secure.bootstrap_servers.rpartition(":")
    with socket.create_connection((host, int(port))), sl.connect(**secure.client_config()) as client:
        assert "flights" in client.admin().list_topics()
