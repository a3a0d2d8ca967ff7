"""Delegation tokens must behave the same on both brokers, for Kafka's tool, the Java clients and our client."""

import re
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import pytest

import strandline as sl
from support.secure import LOGIN, TOKEN_SECRET, SecureBroker
from support.tools import Ran, Tools
from support.waiting import until


@dataclass(frozen=True)
class Secure:
    """A broker that requires authentication, and a directory for client config files."""

    server: SecureBroker
    directory: Path
    tools: Tools

    def config(self, user: str, password: str = "secret", *, is_token: bool = False) -> dict[str, str]:
        """Return a Java client configuration that authenticates with a password or a token."""
        module = "scram.ScramLoginModule" if is_token else "plain.PlainLoginModule"
        option = ' tokenauth="true"' if is_token else ""
        return {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "SCRAM-SHA-512" if is_token else "PLAIN",
            "sasl.jaas.config": f'{LOGIN}.{module} required username="{user}" password="{password}"{option};',
        }

    def java(self, tool: str, config: dict[str, str], *args: str, listener: str = "SASL_PLAINTEXT") -> Ran:
        """Run one of Kafka's tools with a client's configuration."""
        file = self.directory / "client.properties"
        file.write_text("".join(f"{key}={value}\n" for key, value in config.items()))
        return self.tools.java(
            tool, "--bootstrap-server", self.server.at(listener), "--command-config", str(file), *args
        )

    def admin(self, config: dict[str, str]) -> sl.Admin:
        """Return our admin client, configured with the given Java client properties."""
        return sl.Admin(self.server.at("SASL_PLAINTEXT"), config=config)

    def until_applied(self, hmac: str, *, exists: bool) -> None:
        """Wait until a token change has propagated: Apache Kafka responds before its nodes have applied it."""
        app, stranger = self.admin(self.config("app")), self.admin(self.config("stranger"))

        def is_applied() -> bool:
            # Check both roles: the controller handles the renew request, and the broker handles the describe request.
            with pytest.raises(sl.KafkaError) as refused:
                stranger.renew_delegation_token(hmac)
            is_missing = isinstance(refused.value, sl.errors.DelegationTokenNotFoundError)
            return [not is_missing, hmac in [token.hmac for token in app.describe_delegation_tokens()]] == [exists] * 2

        until("the change of the token is applied", is_applied)


@pytest.fixture(scope="module", params=["kafka", "strandline"])
def secure(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, tools: Tools) -> Secure:
    """Each of the two brokers."""
    server = request.getfixturevalue(f"secure_{request.param}")
    return Secure(server, tmp_path_factory.mktemp("tokens"), tools)


def created(ran: Ran) -> tuple[str, str]:
    """Parse a new token's id and HMAC from the output of Kafka's tool."""
    found = re.search(r"^(\S{22}) +(\S{88}) +User:app +User:app ", ran.ok().out, re.MULTILINE)
    assert found is not None, ran.out
    return found[1], found[2]


def test_kafkas_tool_manages_tokens(secure: Secure) -> None:
    def tokens(user: str, *args: str) -> Ran:
        return secure.java("delegation-tokens", secure.config(user), *args)

    create = ("--create", "--max-life-time-period")
    name, hmac = created(tokens("app", *create, "-1", "--renewer-principal", "User:other"))
    own, own_hmac = created(tokens("app", *create, "3600000"))
    for created_hmac in (hmac, own_hmac):
        secure.until_applied(created_hmac, exists=True)
    listed = tokens("other", "--describe", "--owner-principal", "User:app").ok().out
    # Without an authorizer everyone may list all tokens.
    assert "Total number of tokens : 2" in listed
    assert name in listed
    assert "Completed renew" in tokens("other", "--renew", "--renew-time-period", "-1", "--hmac", hmac).ok().out
    expire = ("--expire", "--expiry-time-period", "-1", "--hmac")
    refusals = {
        "DelegationTokenOwnerMismatchException": tokens("other", *expire, own_hmac),
        "DelegationTokenNotFoundException": tokens("app", *expire, "AAAA"),
        "InvalidPrincipalTypeException": tokens("app", *create, "-1", "--renewer-principal", "Group:x"),
    }
    for error, ran in refusals.items():
        assert ran.code == 1, ran
        assert error in ran.err, ran.err
    assert "Completed expire" in tokens("app", *expire, hmac).ok().out
    assert "Completed expire" in tokens("app", *expire, own_hmac).ok().out
    secure.until_applied(own_hmac, exists=False)
    assert own not in tokens("app", "--describe", "--owner-principal", "User:app").ok().out


def test_clients_log_in_with_a_token(secure: Secure) -> None:
    app = secure.admin(secure.config("app"))
    if "flights" not in app.list_topics():
        app.create_topic("flights")
    token = app.create_delegation_token()
    secure.until_applied(token.hmac, exists=True)
    config = secure.config(token.token_id, token.hmac, is_token=True)
    assert "flights" in secure.java("topics", config, "--list").ok().lines
    ours = secure.admin(config)
    assert "flights" in ours.list_topics()
    for manage in (ours.create_delegation_token, ours.describe_delegation_tokens):
        with pytest.raises(sl.errors.DelegationTokenRequestNotAllowedError):
            manage()
    refused = secure.java("delegation-tokens", config, "--create", "--max-life-time-period", "-1")
    assert "Delegation Token requests are not allowed" in refused.err
    app.expire_delegation_token(token)
    secure.until_applied(token.hmac, exists=False)
    with pytest.raises(sl.errors.SaslAuthenticationFailedError):
        secure.admin(config).list_topics()


def test_our_client_manages_tokens(secure: Secure) -> None:
    app, other = secure.admin(secure.config("app")), secure.admin(secure.config("other"))
    token = app.create_delegation_token(["User:other"], max_lifetime="2d")
    assert (token.owner, token.requester, token.renewers) == ("User:app", "User:app", ["User:other"])
    assert (token.expires - token.issued, token.renewable_until - token.issued) == (
        timedelta(days=1),
        timedelta(days=2),
    )
    secure.until_applied(token.hmac, exists=True)
    assert token in other.describe_delegation_tokens()
    assert app.describe_delegation_tokens(["User:nobody"]) == []
    assert token.issued < other.renew_delegation_token(token, "1h") < token.expires
    assert other.renew_delegation_token(token, "30d") < token.renewable_until
    assert app.expire_delegation_token(token, "30d") == token.renewable_until
    app.expire_delegation_token(token)
    secure.until_applied(token.hmac, exists=False)
    with pytest.raises(sl.errors.DelegationTokenNotFoundError):
        app.expire_delegation_token(token)
    plain = sl.Admin(secure.server.at("PLAINTEXT"))
    with pytest.raises(sl.errors.DelegationTokenRequestNotAllowedError):
        plain.create_delegation_token()


def test_metadata_log_stores_tokens_in_kafka_format_without_secrets(secure: Secure) -> None:
    app = secure.admin(secure.config("app"))
    token = app.create_delegation_token(["User:other"])
    secure.until_applied(token.hmac, exists=True)
    app.expire_delegation_token(token)
    log = secure.server.broker.data_dir / "__cluster_metadata-0" / "00000000000000000000.log"
    dumped = secure.tools.java("dump-log", "--cluster-metadata-decoder", "--files", str(log)).ok().out
    [record] = re.findall(rf'.*"type":"DELEGATION_TOKEN_RECORD".*"tokenId":"{token.token_id}".*', dumped)
    assert '"owner":"User:app","requester":"User:app","renewers":["User:other"]' in record
    assert f'"type":"REMOVE_DELEGATION_TOKEN_RECORD","version":0,"data":{{"tokenId":"{token.token_id}"}}' in dumped
    assert token.hmac not in dumped
    assert not any(secret in secure.server.broker.log.read_text() for secret in (token.hmac, TOKEN_SECRET))
