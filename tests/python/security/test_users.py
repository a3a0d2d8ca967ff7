"""Managing users, passwords and quotas from Python and from the command line."""

import asyncio
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from strandline.types import Quota, User

BINARY = os.environ.get("STRANDLINE_BIN", "strandline")
BOTH = ["SCRAM-SHA-256", "SCRAM-SHA-512"]


@pytest.fixture(scope="module")
def secure() -> Iterator[sl.Cluster]:
    """A cluster with one preconfigured user."""
    with sl.Cluster(users={"admin": "secret"}) as cluster:
        yield cluster


def login(cluster: sl.Cluster, user: str, password: str, mechanism: str = "SCRAM-SHA-512") -> list[str]:
    """List the topics as a user."""
    config: dict[str, Any] = {"sasl_mechanism": mechanism, "sasl_username": user, "sasl_password": password}
    return sl.Admin(**{**cluster.client_config(), **config}).list_topics()


def test_password_can_be_set_changed_and_deleted(secure: sl.Cluster) -> None:
    admin = secure.admin()
    admin.set_password("alice", "first")
    assert admin.describe_users(["alice"]) == [User("alice", BOTH)]
    assert [login(secure, "alice", "first", mechanism) for mechanism in BOTH] == [[], []]
    admin.set_password("alice", "second", mechanisms=["SCRAM-SHA-512"], iterations=8192)
    assert login(secure, "alice", "second") == []
    with pytest.raises(sl.errors.SaslAuthenticationFailedError):
        login(secure, "alice", "first")
    admin.delete_users(["alice"])
    with pytest.raises(sl.errors.ResourceNotFoundError, match="describe user alice"):
        admin.describe_users(["alice"])
    with pytest.raises(sl.errors.SaslAuthenticationFailedError):
        login(secure, "alice", "second")


@pytest.mark.parametrize(
    ("arguments", "error", "message"),
    [
        ({"password": ""}, sl.errors.InvalidRequestError, "the password of user bob is empty"),
        ({"mechanisms": ["PLAIN"]}, sl.errors.InvalidRequestError, "PLAIN does not support setting passwords"),
        ({"mechanisms": ["MD5"]}, sl.errors.InvalidRequestError, "it must be SCRAM-SHA-256 or SCRAM-SHA-512"),
        ({"iterations": 100}, sl.errors.UnacceptableCredentialError, "Too few iterations"),
    ],
)
def test_set_password_rejects_invalid_arguments(
    secure: sl.Cluster, arguments: dict[str, Any], error: type[Exception], message: str
) -> None:
    with pytest.raises(error, match=message):
        secure.admin().set_password("bob", **{"password": "hush", **arguments})


def test_quotas_are_set_and_removed(secure: sl.Cluster) -> None:
    async def main() -> list[Quota]:
        admin = secure.async_admin()
        await admin.alter_quotas(user="carl", set={"producer_byte_rate": 1000, "request_percentage": 50})
        await admin.alter_quotas(user="carl", delete=["request_percentage"])
        await admin.alter_quotas(user="<default>", client_id="x", set={"consumer_byte_rate": 5})
        return await admin.describe_quotas(user="carl")

    assert asyncio.run(main()) == [Quota("carl", None, None, {"producer_byte_rate": 1000.0})]
    admin = secure.admin()
    assert admin.describe_quotas(user="<default>") == [Quota("<default>", "x", None, {"consumer_byte_rate": 5.0})]
    with pytest.raises(sl.errors.InvalidRequestError, match="producer_byte_rate is 0"):
        admin.alter_quotas(user="carl", set={"producer_byte_rate": 0})
    with pytest.raises(TypeError, match="specify a quota entity"):
        admin.alter_quotas(set={"producer_byte_rate": 1})


def test_cli_manages_users_and_quotas(secure: sl.Cluster, tmp_path: Path) -> None:
    file = tmp_path / "admin.properties"
    file.write_text("\n".join(f"{key}={value}" for key, value in secure.client_config(style="java").items()))

    def run(*words: str, stdin: str = "", code: int = 0) -> str:
        command = [BINARY, *words, "--command-config", str(file)]
        ran = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
        assert ran.returncode == code, ran.stderr
        return ran.stdout + ran.stderr

    run("users", "set", "dora", stdin="hush hush\n")
    assert login(secure, "dora", "hush hush") == []
    assert '{"user":"dora","mechanisms":["SCRAM-SHA-256","SCRAM-SHA-512"]}' in run("users", "list", "--json")
    assert "no password given for dora" in run("users", "set", "dora", code=1)
    run("users", "delete", "dora")
    assert "describe user dora" in run("users", "delete", "dora", code=1)
    run("quotas", "set", "--ip", "192.0.2.1", "--connection-creation-rate", "10")
    assert "192.0.2.1  connection_creation_rate   10.0" in run("quotas", "list", "--ip", "192.0.2.1")
    run("quotas", "delete", "--ip", "192.0.2.1")
    assert "ip 192.0.2.1 has no quotas" in run("quotas", "delete", "--ip", "192.0.2.1", code=1)
    assert "specify a quota entity" in run("quotas", "set", "--request-percentage", "5", code=1)
