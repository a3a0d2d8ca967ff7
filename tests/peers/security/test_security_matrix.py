"""Test every client with each protocol and mechanism, against both brokers with the same configuration."""

from dataclasses import replace

import pytest
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

from support.logins import CLIENTS, PASSED, Login
from support.secure import SecureBroker
from support.tools import Tools
from support.topics import at, create, until_applied, wake_groups

MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")


def prepare(broker: SecureBroker) -> None:
    """Create the topics, and ACLs that restrict the topic and group named `secret` to the user `boss`."""
    plain = broker.at("PLAINTEXT")
    create(plain, "open")
    create(plain, "secret")
    wake_groups(plain)
    admin = AdminClient(at(plain))
    boss_access = ("User:boss", "*", AclOperation.ALL, AclPermissionType.ALLOW)
    kinds = (ResourceType.TOPIC, ResourceType.GROUP)
    entries = [AclBinding(kind, "secret", ResourcePatternType.LITERAL, *boss_access) for kind in kinds]
    for future in admin.create_acls(entries).values():
        future.result(60)
    until_applied(plain)


@pytest.fixture(scope="module")
def pair(secure_kafka: SecureBroker, secure_strandline: SecureBroker) -> list[SecureBroker]:
    """Apache Kafka and our broker."""
    pair = [secure_kafka, secure_strandline]
    for broker in pair:
        prepare(broker)
    return pair


@pytest.mark.parametrize("name", CLIENTS)
def test_client_logins_succeed_and_fail_as_on_kafka(pair: list[SecureBroker], tools: Tools, name: str) -> None:
    kinds = [("SSL", None), *((kind, way) for kind in ("SASL_SSL", "SASL_PLAINTEXT") for way in MECHANISMS)]

    def right(broker: SecureBroker) -> dict[str, Login]:
        # Use a separate group per login, because members of one group would wait for each other's rebalances.
        return {f"{kind} {way}": Login(broker, kind, way, group=f"{name} {kind} {way}") for kind, way in kinds}

    def wrong(broker: SecureBroker) -> dict[str, Login]:
        login = Login(broker, "SASL_SSL", "PLAIN")
        logins = {way: replace(login, mechanism=way, password="guess") for way in MECHANISMS[:3]}
        # Skip two clients: Java validates the token locally, and aiokafka ignores the reason for a rejected token.
        if name not in ("java", "aiokafka"):
            logins["expired token"] = replace(login, mechanism="OAUTHBEARER", seconds=-600)
        return {**logins, "topic": replace(login, topic="secret"), "group": replace(login, group="secret")}

    logins = {
        (broker.broker.name, way): login for broker in pair for way, login in {**right(broker), **wrong(broker)}.items()
    }
    outcomes = dict(zip(logins, CLIENTS[name](list(logins.values()), tools), strict=True))
    kafkas, ours = ({way: outcomes[broker.broker.name, way] for way in wrong(broker)} for broker in pair)
    passed = {way: outcome for way, outcome in outcomes.items() if way[1] not in ours}
    assert set(passed.values()) == {PASSED}, passed
    assert len(passed) == 2 * len(kinds)
    assert ours == kafkas
    assert PASSED not in ours.values()
