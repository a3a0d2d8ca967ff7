"""Delegation tokens let a client authenticate as the token's owner until the token expires."""

import asyncio
import json
import os
import pickle
import re
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

import strandline as sl
from strandline.types import Acl, DelegationToken
from support import ROOT

BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
SECRET = "the-secret-key"
USERS = {"alice": "secret", "scheduler": "secret"}


@pytest.fixture(scope="module")
def secure() -> Iterator[sl.Cluster]:
    """A cluster with an authorizer. It has three brokers, so that most changes are forwarded to another broker."""
    # Brokers connect to the controllers as `User:ANONYMOUS`.
    acls = {"authorizer_class_name": AUTHORIZER, "super_users": "User:strandline;User:ANONYMOUS"}
    with sl.Cluster(brokers=3, users=USERS, delegation_token_secret_key=SECRET, **acls) as cluster:
        cluster.create_topic("flights")
        allowed = [Acl("User:alice", operation, "TOPIC", "flights") for operation in ("READ", "WRITE")]
        cluster.admin().create_acls(allowed)
        yield cluster


def with_token(cluster: sl.Cluster, token: DelegationToken, mechanism: str = "SCRAM-SHA-256") -> dict[str, object]:
    """Return the configuration of a client that logs in with the token."""
    login = {"sasl_username": token.token_id, "sasl_password": token.hmac, "sasl_tokenauth": True}
    return {**cluster.client_config(), "sasl_mechanism": mechanism, **login}


def admin(cluster: sl.Cluster, user: str) -> sl.Admin:
    """Return an admin client of this user."""
    return sl.Admin(**cluster.client_config(user))


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_a_token_has_the_permissions_of_its_owner(secure: sl.Cluster, mechanism: str) -> None:
    token = admin(secure, "alice").create_delegation_token()
    with sl.connect(**with_token(secure, token, mechanism)) as client:
        with client.producer() as producer:
            offset = producer.send("flights", mechanism).result(30).offset
        with client.consumer("flights", auto_offset_reset="earliest", stop_at_end=True) as consumer:
            assert [message.value for message in consumer][offset] == mechanism.encode()
    jaas = f'Scram required username="{token.token_id}" password="{token.hmac}" tokenauth="true";'
    java = {**secure.client_config("alice"), "sasl_mechanism": mechanism, "sasl_jaas_config": jaas}
    del java["sasl_username"], java["sasl_password"]
    assert sl.Admin(**java).list_topics() == ["flights"]
    for wrong in ({"sasl_password": "guess"}, {"sasl_tokenauth": False}, {"sasl_username": "alice"}):
        with pytest.raises(sl.errors.SaslAuthenticationFailedError) as refused:
            sl.Admin(**{**with_token(secure, token, mechanism), **wrong}).list_topics()
        assert token.hmac not in str(refused.value)
    with pytest.raises(ValueError, match="require SCRAM"):
        sl.connect(**with_token(secure, token, "PLAIN"))


def test_token_authenticated_client_cannot_manage_tokens(secure: sl.Cluster) -> None:
    token = admin(secure, "alice").create_delegation_token()
    client = sl.Admin(**with_token(secure, token))
    # Requests rotate across the brokers, and two of the three forward them to the controller.
    for _ in range(6):
        with pytest.raises(sl.errors.DelegationTokenRequestNotAllowedError):
            client.create_delegation_token()
    with pytest.raises(sl.errors.DelegationTokenRequestNotAllowedError):
        client.renew_delegation_token(token)


def test_owners_and_renewers_manage_a_token(secure: sl.Cluster) -> None:
    alice, scheduler = admin(secure, "alice"), admin(secure, "scheduler")
    token = alice.create_delegation_token(["User:scheduler"], max_lifetime="12h")
    assert (token.owner, token.requester, token.renewers) == ("User:alice", "User:alice", ["User:scheduler"])
    assert token.renewable_until - token.issued == timedelta(hours=12)
    [listed] = scheduler.describe_delegation_tokens()
    assert listed == token
    expires = scheduler.renew_delegation_token(token, timedelta(hours=1))
    assert token.issued < expires < token.expires
    assert scheduler.renew_delegation_token(token.hmac, "7d") == token.renewable_until
    own = alice.create_delegation_token()
    with pytest.raises(sl.errors.DelegationTokenOwnerMismatchError):
        scheduler.expire_delegation_token(own)
    alice.expire_delegation_token(own)
    scheduler.expire_delegation_token(token)
    with pytest.raises(sl.errors.DelegationTokenNotFoundError):
        alice.renew_delegation_token(token)
    with pytest.raises(sl.errors.SaslAuthenticationFailedError):
        sl.Admin(**with_token(secure, token)).list_topics()
    with pytest.raises(sl.errors.DelegationTokenAuthorizationFailedError):
        scheduler.create_delegation_token(owner="User:alice")


def test_expired_token_cannot_authenticate() -> None:
    config = {"delegation.token.secret.key": SECRET, "delegation.token.expiry.check.interval.ms": 86_400_000}
    with sl.Cluster(clock="manual", users=USERS, config=config) as cluster:
        alice = admin(cluster, "alice")
        token = alice.create_delegation_token(max_lifetime="1h")
        assert sl.Admin(**with_token(cluster, token)).list_topics() == []
        cluster.clock.advance("61m")
        with pytest.raises(sl.errors.SaslAuthenticationFailedError):
            sl.Admin(**with_token(cluster, token)).list_topics()
        with pytest.raises(sl.errors.DelegationTokenExpiredError):
            alice.renew_delegation_token(token)
        assert [left.token_id for left in alice.describe_delegation_tokens()] == [token.token_id]
        cluster.clock.advance("1d")
        assert alice.describe_delegation_tokens() == []


def test_the_hmac_is_not_printed(secure: sl.Cluster) -> None:
    token = admin(secure, "alice").create_delegation_token()
    for text in (repr(token), str(token), f"{token}", repr([token])):
        assert token.token_id in text
        assert token.hmac not in text
    assert pickle.loads(pickle.dumps(token)) == token
    described = secure.admin().describe_configs(broker=1)["delegation.token.secret.key"]
    assert (described.value, described.sensitive) == (None, True)


def test_tokens_need_a_login_and_a_secret_key() -> None:
    with sl.Cluster(delegation_token_secret_key=SECRET) as cluster:
        admin_without_login = cluster.admin()
        with pytest.raises(sl.errors.DelegationTokenRequestNotAllowedError):
            admin_without_login.create_delegation_token()
    with sl.Cluster(users=USERS) as cluster:
        alice = admin(cluster, "alice")
        with pytest.raises(sl.errors.DelegationTokenAuthDisabledError):
            alice.describe_delegation_tokens()


def test_invalid_token_arguments_raise_specific_errors(secure: sl.Cluster) -> None:
    alice = admin(secure, "alice")
    with pytest.raises(ValueError, match="such as User:alice"):
        alice.create_delegation_token(["alice"])
    with pytest.raises(ValueError, match="max_lifetime is '12'"):
        alice.create_delegation_token(max_lifetime="12")
    with pytest.raises(TypeError, match="the token is int"):
        alice.renew_delegation_token(5)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="must be base64") as refused:
        alice.renew_delegation_token("no base64!")
    assert "no base64!" not in str(refused.value)


def test_async_admin_manages_tokens(secure: sl.Cluster) -> None:
    async def manage() -> None:
        alice = sl.AsyncAdmin(**secure.client_config("alice"))
        token = await alice.create_delegation_token()
        assert await alice.renew_delegation_token(token) >= token.expires
        assert token.token_id in [known.token_id for known in await alice.describe_delegation_tokens(["User:alice"])]
        await alice.expire_delegation_token(token)
        assert token.token_id not in [known.token_id for known in await alice.describe_delegation_tokens()]

    asyncio.run(manage())


def test_the_documented_commands_run(secure: sl.Cluster, tmp_path: Path) -> None:
    page = (ROOT / "docs" / "reference/security.md").read_text()
    commands = re.findall(r"^\$ strandline (tokens .*)$", page, re.MULTILINE)
    assert [command.split()[1] for command in commands] == ["create", "list", "renew", "expire"]
    config = secure.client_config("alice", style="java")
    (tmp_path / "alice.properties").write_text("\n".join(f"{key}={value}" for key, value in config.items()))
    name = ""
    for command in commands:
        arguments = command.replace("TOKEN_ID", name).split()
        ran = subprocess.run(
            [BINARY, *arguments], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
        )
        assert ran.returncode == 0, ran.stderr
        name = name or ran.stdout.splitlines()[1].split()[0]
        assert (name in ran.stdout) == ("expire" not in command)


def test_the_command_line_manages_tokens(secure: sl.Cluster, tmp_path: Path) -> None:
    file = tmp_path / "alice.properties"
    config = secure.client_config("alice", style="java")
    file.write_text("\n".join(f"{key}={value}" for key, value in config.items()))

    def run(*args: str) -> list[dict[str, object]]:
        command = [BINARY, "tokens", *args, "--json", "--command-config", str(file)]
        ran = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert ran.returncode == 0, ran.stderr
        return [json.loads(line) for line in ran.stdout.splitlines()]

    [token] = run("create", "--renewer", "User:scheduler", "--max-lifetime", "2h")
    assert (token["owner"], token["renewers"]) == ("User:alice", ["User:scheduler"])
    name = str(token["token_id"])
    assert token["hmac"] in [listed["hmac"] for listed in run("list", "--hmac")]
    [listed] = [listed for listed in run("list", "--owner", "User:scheduler") if listed["token_id"] == name]
    assert "hmac" not in listed
    [renewed] = run("renew", name, "--period", "90m")
    assert str(renewed["expires"]) < str(token["expires"])
    assert run("expire", name) == []
    assert name not in [listed["token_id"] for listed in run("list")]
