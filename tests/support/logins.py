"""Writes and reads one record with each client library, over a connection with TLS and authentication."""

import asyncio
import base64
import itertools
import json
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import aiokafka
import aiokafka.abc
import aiokafka.errors
import confluent_kafka
import kafka
import kafka.errors
from aiokafka.helpers import create_ssl_context
from kafka.net.sasl.oauth import AbstractTokenProvider

import strandline as sl

from .brokers import properties
from .secure import LOGIN, STORE, SecureBroker
from .tools import Tools

PASSED = "written and read"
USER = "app"
_FILES = itertools.count()


@dataclass(frozen=True)
class Login:
    """A client's connection settings, and the topic and group that it accesses."""

    broker: SecureBroker
    protocol: str
    mechanism: str | None = None
    password: str = "secret"
    #: The OAuth token's remaining lifetime. A negative value produces an expired token.
    seconds: int = 600
    topic: str = "open"
    group: str = "open"

    @property
    def address(self) -> str:
        """The address of the listener."""
        return self.broker.at(self.protocol)

    @property
    def certificate(self) -> str:
        """The file with the certificate that the client trusts."""
        return str(self.broker.keys.pem("server"))

    def token(self) -> str:
        """Return an unsigned JWT."""
        now = time.time()
        parts = [{"alg": "none"}, {"sub": USER, "iat": now - 3600, "exp": now + self.seconds}]
        texts = [base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") for part in parts]
        return ".".join([*texts, ""])


type Client = Callable[[Sequence[Login], Tools], list[str]]


def librdkafka(login: Login) -> str:
    """Write and read a record with confluent-kafka, and return `PASSED` or the error name."""
    errors: list[str] = []
    config: dict[str, Any] = {
        "bootstrap.servers": login.address,
        "security.protocol": login.protocol,
        "ssl.ca.location": login.certificate,
        "log_level": 0,
        "error_cb": lambda error: errors.append(error.name()),
    }
    if login.mechanism == "OAUTHBEARER":
        # Report a future expiry even for an expired token, because librdkafka would otherwise reject it locally.
        config |= {"sasl.mechanism": login.mechanism, "oauth_cb": lambda _: (login.token(), time.time() + 600)}
    elif login.mechanism:
        config |= {"sasl.mechanism": login.mechanism, "sasl.username": USER, "sasl.password": login.password}
    producer = confluent_kafka.Producer(config)
    producer.produce(login.topic, "x", on_delivery=lambda error, _: errors.append(error.name() if error else PASSED))
    while not errors:
        producer.poll(0.1)
    if errors[0] != PASSED:
        return errors[0]
    consumer = confluent_kafka.Consumer({**config, "group.id": login.group, "auto.offset.reset": "earliest"})
    consumer.subscribe([login.topic])
    while (message := consumer.poll(0.1)) is None:
        pass
    error = message.error()
    consumer.close()
    return error.name() if error else PASSED


class Token(aiokafka.abc.AbstractTokenProvider):
    """An OAuth token provider for aiokafka."""

    def __init__(self, login: Login) -> None:
        self._login = login

    async def token(self) -> str:
        """Return the token."""
        return self._login.token()


def aiokafka_client(login: Login) -> str:
    """Write and read a record with aiokafka, and return `PASSED` or the error name."""

    async def use() -> str:
        config: dict[str, Any] = {"bootstrap_servers": login.address, "security_protocol": login.protocol}
        if "SSL" in login.protocol:
            config["ssl_context"] = create_ssl_context(cafile=login.certificate)
        if login.mechanism == "OAUTHBEARER":
            config |= {"sasl_mechanism": login.mechanism, "sasl_oauth_token_provider": Token(login)}
        elif login.mechanism:
            config |= {"sasl_mechanism": login.mechanism, "sasl_plain_username": USER}
            config["sasl_plain_password"] = login.password
        producer = aiokafka.AIOKafkaProducer(**config)
        consumer = aiokafka.AIOKafkaConsumer(login.topic, **config, group_id=login.group, auto_offset_reset="earliest")
        # Avoid `async with`, which would not stop a client whose start fails.
        try:
            await producer.start()
            await producer.send_and_wait(login.topic, b"x")
            await consumer.start()
            await consumer.getone()
        finally:
            await producer.stop()
            await consumer.stop()
        return PASSED

    try:
        return asyncio.run(asyncio.wait_for(use(), 120))
    except aiokafka.errors.KafkaError as error:
        return type(error).__name__


class PlainToken(AbstractTokenProvider):  # type: ignore[misc]
    """An OAuth token provider for kafka-python."""

    def __init__(self, login: Login) -> None:
        self._login = login

    def token(self) -> str:
        """Return the token."""
        return self._login.token()


def kafka_python(login: Login) -> str:
    """Write and read a record with kafka-python, and return `PASSED` or the error name."""
    # kafka-python retries a rejected login until the bootstrap timeout, so shorten it when a failure is expected.
    is_valid = login.password == "secret" and login.seconds > 0
    config: dict[str, Any] = {"bootstrap_timeout_ms": 120_000 if is_valid else 5000}
    config |= {"bootstrap_servers": login.address, "security_protocol": login.protocol}
    if "SSL" in login.protocol:
        config["ssl_cafile"] = login.certificate
    if login.mechanism == "OAUTHBEARER":
        config |= {"sasl_mechanism": login.mechanism, "sasl_oauth_token_provider": PlainToken(login)}
    elif login.mechanism:
        config |= {"sasl_mechanism": login.mechanism, "sasl_plain_username": USER}
        config["sasl_plain_password"] = login.password
    try:
        producer = kafka.KafkaProducer(**config, max_block_ms=60_000)
        producer.send(login.topic, b"x").get(60)
        producer.close()
        consumer = kafka.KafkaConsumer(login.topic, **config, group_id=login.group, auto_offset_reset="earliest")
        next(consumer)
        consumer.close()
    except kafka.errors.KafkaError as error:
        return type(error).__name__
    return PASSED


def strandline(login: Login) -> str:
    """Write and read a record with our client, and return `PASSED` or the error name."""
    config: dict[str, Any] = {"security_protocol": login.protocol}
    if "SSL" in login.protocol:
        config["ssl_ca_location"] = login.certificate
    if login.mechanism == "OAUTHBEARER":
        config |= {"sasl_mechanism": login.mechanism, "sasl_oauth_token_provider": login.token}
    elif login.mechanism:
        config |= {"sasl_mechanism": login.mechanism, "sasl_username": USER, "sasl_password": login.password}
    try:
        with sl.connect(login.address, **config) as client:
            with client.producer() as producer:
                producer.send(login.topic, "x").result(60)
            with client.consumer(login.topic, group_id=login.group, auto_offset_reset="earliest") as consumer:
                next(iter(consumer))
    except sl.KafkaError as error:
        return type(error).__name__
    return PASSED


def java_config(login: Login) -> dict[str, str]:
    """Return the Java client properties for a login."""
    config = {"bootstrap.servers": login.address, "security.protocol": login.protocol}
    config |= {"group.id": login.group, "auto.offset.reset": "earliest"}
    if "SSL" in login.protocol:
        store = login.broker.keys.directory / "clients-of-server.pkcs12"
        config |= {"ssl.truststore.location": str(store), "ssl.truststore.password": STORE}
    if login.mechanism == "OAUTHBEARER":
        module = f'oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="{USER}"'
    else:
        kind = "plain.Plain" if login.mechanism == "PLAIN" else "scram.Scram"
        module = f'{kind}LoginModule required username="{USER}" password="{login.password}"'
    if login.mechanism:
        config |= {"sasl.mechanism": login.mechanism, "sasl.jaas.config": f"{LOGIN}.{module};"}
    return config


def java(logins: Sequence[Login], tools: Tools) -> list[str]:
    """Try every login with the Java producer and consumer, in a single JVM (`java/Logins.java`)."""
    files = [tools.scratch(f"login-{next(_FILES)}.properties") for _ in logins]
    for file, login in zip(files, logins, strict=True):
        file.write_text(properties({**java_config(login), "topic": login.topic}))
    return tools.java("Logins", *map(str, files)).ok().lines


def concurrent_client(use: Callable[[Login], str]) -> Client:
    """Wrap a Python client function so that it tries several logins concurrently."""

    def use_all(logins: Sequence[Login], _tools: Tools) -> list[str]:
        with ThreadPoolExecutor(len(logins)) as pool:
            return list(pool.map(use, logins))

    return use_all


# Each client takes a list of logins, and returns one outcome per login.
CLIENTS: dict[str, Client] = {
    "java": java,
    "librdkafka": concurrent_client(librdkafka),
    "aiokafka": concurrent_client(aiokafka_client),
    "kafka-python": concurrent_client(kafka_python),
    "strandline": concurrent_client(strandline),
}
