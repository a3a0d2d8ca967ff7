"""Our client against Apache Kafka with TLS and authentication."""

import time
from typing import Any

import pytest

import strandline as sl
from support.secure import STORE, SecureBroker, rejection_message, run
from support.waiting import until


@pytest.fixture
def kafka(secure_kafka: SecureBroker) -> SecureBroker:
    """Apache Kafka, running with all its listeners."""
    return secure_kafka


def assert_round_trip(kafka: SecureBroker, listener: str, **security: Any) -> None:
    """Write a record and read it back over a listener."""
    topic = f"through-{listener.lower()}"
    with sl.connect(kafka.at(listener), **security) as client:
        if topic not in client.admin().list_topics():
            client.create_topic(topic)
        with client.producer() as producer:
            offset = producer.send(topic, "hello").result(60).offset
        with client.consumer(topic, auto_offset_reset="earliest", stop_at_end=True) as consumer:
            assert [message.offset for message in consumer if message.value == b"hello"][-1] == offset


def refused(kafka: SecureBroker, listener: str, **security: Any) -> str:
    """Return the first request's error. The one-day timeout makes the test hang if the client retries it."""
    with (
        sl.connect(kafka.at(listener), default_api_timeout_ms=86_400_000, **security) as client,
        pytest.raises(sl.KafkaError) as error,
    ):
        client.admin().list_topics()
    return f"{type(error.value).__name__}: {rejection_message(error.value)}"


def login(mechanism: str = "PLAIN", user: str = "app", password: str = "secret") -> dict[str, str]:
    """Return the SASL keyword arguments for a login."""
    return {"sasl_mechanism": mechanism, "sasl_username": user, "sasl_password": password}


def test_trusted_certificates_load_from_every_format(kafka: SecureBroker) -> None:
    keys = kafka.keys
    pem = keys.pem("server")
    stores = [{"ssl_truststore_location": keys.trust("jks", "server", kind="JKS"), "ssl_truststore_password": STORE}]
    stores += [
        {"ssl_truststore_location": keys.directory / "clients-of-server.pkcs12", "ssl_truststore_password": STORE}
    ]
    stores += [{"ssl_ca_location": pem}, {"ssl_cafile": pem}, {"ssl_truststore_certificates": pem.read_text()}]
    for store in stores:
        assert_round_trip(kafka, "SSL", security_protocol="SSL", **store)


def test_client_certificate_loads_from_every_format(kafka: SecureBroker) -> None:
    keys = kafka.keys
    tls = {"security_protocol": "SSL", "ssl_ca_location": keys.pem("server")}
    jks = keys.directory / "client.jks"
    run("keytool", "-importkeystore", "-srckeystore", keys.directory / "client.pkcs12", "-destkeystore", jks,
        "-srcstorepass", STORE, "-deststorepass", STORE, "-deststoretype", "JKS", "-noprompt")  # fmt: skip
    identities: list[dict[str, object]] = [
        {"ssl_keystore_location": keys.directory / "client.pkcs12", "ssl_keystore_password": STORE},
        {"ssl_keystore_location": jks, "ssl_keystore_password": STORE},
        {"ssl_certificate_location": keys.pem("client"), "ssl_key_location": keys.key("client")},
        {
            "ssl_certificate_location": keys.pem("client"),
            "ssl_key_location": keys.key("client", "locked"),
            "ssl_key_password": "locked",
        },
    ]
    for identity in identities:
        assert_round_trip(kafka, "MUTUAL", **tls, **identity)
    assert "requires a client certificate" in refused(kafka, "MUTUAL", **tls)


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_password_login_succeeds_only_with_the_right_password(kafka: SecureBroker, mechanism: str) -> None:
    tls = {"ssl_ca_location": kafka.keys.pem("server")}
    assert_round_trip(kafka, "SASL_SSL", security_protocol="SASL_SSL", **tls, **login(mechanism))
    plain = {"security_protocol": "sasl_plaintext"}
    assert_round_trip(kafka, "SASL_PLAINTEXT", **plain, **login(mechanism))
    error = refused(kafka, "SASL_PLAINTEXT", **plain, **login(mechanism, password="wrong"))
    assert error.startswith(f"SaslAuthenticationFailedError: login at localhost:PORT as app by {mechanism}: "), error
    assert "wrong" not in error


def test_oauth_token_provider_callback_supplies_tokens(kafka: SecureBroker) -> None:
    import base64
    import json

    calls = []

    def token() -> tuple[str, float]:
        calls.append(1)
        now = time.time()
        parts = [{"alg": "none"}, {"sub": "app", "iat": now, "exp": now + 600}]
        texts = [base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") for part in parts]
        return ".".join([*texts, ""]), now + 600

    tls = {"ssl_ca_location": kafka.keys.pem("server"), "sasl_mechanism": "OAUTHBEARER"}
    assert_round_trip(kafka, "SASL_SSL", security_protocol="SASL_SSL", sasl_oauth_token_provider=token, **tls)
    assert calls

    def broken() -> str:
        raise LookupError("no network")

    error = refused(kafka, "SASL_SSL", security_protocol="SASL_SSL", sasl_oauth_token_provider=broken, **tls)
    assert "no network" in error


def test_expiring_session_reauthenticates_on_the_same_connection(kafka: SecureBroker) -> None:
    with sl.connect(kafka.at("SHORT"), security_protocol="SASL_PLAINTEXT", **login()) as client:
        client.create_topic("renewed")
        with client.producer(linger_ms=0, retries=0, enable_idempotence=False) as producer:
            # The broker expires sessions by wall-clock time, so keep sending for longer than two session lifetimes.
            # With retries disabled, a closed connection would fail a send.
            producer.send("renewed", "x").result(60)
            end = time.monotonic() + 3.5
            until("two sessions are over", lambda: producer.send("renewed", "x").result(60) and time.monotonic() > end)


def test_tls_and_sasl_errors_explain_the_misconfiguration(kafka: SecureBroker) -> None:
    trusted = {"ssl_ca_location": kafka.keys.pem("server")}
    cases = {
        "did not respond with TLS|may not use TLS": ("PLAINTEXT", {"security_protocol": "SSL", **trusted}),
        "CA that is not trusted": (
            "SSL",
            {"security_protocol": "SSL", "ssl_ca_location": kafka.keys.pem("other")},
        ),
        "for elsewhere.example, not for localhost": (
            "OTHERNAME",
            {"security_protocol": "SSL", "ssl_ca_location": kafka.keys.pem("other")},
        ),
        "the broker offers PLAIN: set sasl.mechanism": (
            "SHORT",
            {"security_protocol": "SASL_PLAINTEXT", **login("SCRAM-SHA-256")},
        ),
        "does not use authentication": ("PLAINTEXT", {"security_protocol": "SASL_PLAINTEXT", **login()}),
    }
    for expected, (listener, security) in cases.items():
        error = refused(kafka, listener, **security)
        assert any(part in error for part in expected.split("|")), f"{expected}: {error}"
    # An empty identification algorithm disables host name verification.
    other = {"ssl_ca_location": kafka.keys.pem("other"), "ssl_endpoint_identification_algorithm": ""}
    assert_round_trip(kafka, "OTHERNAME", security_protocol="SSL", **other)


def test_plaintext_client_on_a_tls_port_gets_an_error_about_tls(kafka: SecureBroker) -> None:
    admin = sl.Admin(kafka.at("SSL"))
    with pytest.raises(sl.KafkaError) as error:
        admin.list_topics()
    assert "TLS" in str(error.value), error.value
