"""Tests of access control lists through the admin client, the command line and an ordinary client."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import strandline as sl
from strandline.types import Acl

BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"


def test_acls_are_created_listed_and_deleted() -> None:
    with sl.Cluster(authorizer_class_name=AUTHORIZER, super_users="User:ANONYMOUS") as cluster:
        admin = cluster.admin()
        reads = Acl("User:alice", "READ", "TOPIC", "flights")
        writes = Acl("User:bob", "write", "topic", "fli", pattern_type="prefixed", permission="deny")
        admin.create_acls([reads, writes, reads])
        assert admin.describe_acls(principal="User:alice") == [reads]
        [denied] = admin.describe_acls(permission="DENY")
        assert denied == Acl("User:bob", "WRITE", "TOPIC", "fli", "PREFIXED", "*", "DENY")
        found = admin.describe_acls(resource_type="TOPIC", resource_name="flights", pattern_type="MATCH")
        assert sorted(found) == [reads, denied]
        with pytest.raises(TypeError, match="specify at least one field of the ACLs"):
            admin.delete_acls()
        assert admin.delete_acls(resource_name="flights") == [reads]
        assert admin.describe_acls() == [denied]
        with pytest.raises(ValueError, match=r"\"FLY\" is not an operation: it must be one of ALL, READ"):
            admin.create_acls([Acl("User:alice", "FLY", "TOPIC", "flights")])


def test_describe_acls_raises_without_an_authorizer(cluster: sl.Cluster) -> None:
    with pytest.raises(sl.errors.SecurityDisabledError):
        cluster.admin().describe_acls()


def test_client_is_denied_until_an_acl_grants_permission() -> None:
    config = {"allow.everyone.if.no.acl.found": True}
    with sl.Cluster(authorizer_class_name=AUTHORIZER, config=config) as cluster:
        admin = cluster.admin()
        cluster.create_topic("open")
        cluster.create_topic("closed")
        admin.create_acls([Acl("User:alice", "WRITE", "TOPIC", "closed")])
        with cluster.producer() as producer:
            assert producer.send("open", "1").result().offset == 0
            with pytest.raises(sl.errors.TopicAuthorizationFailedError):
                producer.send("closed", "1").result()
            admin.create_acls([Acl("User:ANONYMOUS", "WRITE", "TOPIC", "closed")])
            assert producer.send("closed", "1").result().offset == 0


def test_cli_manages_acls() -> None:
    with sl.Cluster(authorizer_class_name=AUTHORIZER, super_users="User:ANONYMOUS") as cluster:

        def run(*args: str) -> subprocess.CompletedProcess[str]:
            command = [BINARY, "acls", *args, "-b", cluster.bootstrap_servers]
            return subprocess.run(command, capture_output=True, text=True, timeout=60)

        operations = ("--operation", "read", "--operation", "describe-configs")
        assert run("create", "--allow", "User:alice", *operations, "--topic", "flights").returncode == 0
        listed = [json.loads(line) for line in run("list", "--json").stdout.splitlines()]
        assert {entry["operation"] for entry in listed} == {"READ", "DESCRIBE_CONFIGS"}
        assert run("delete").stderr == "strandline: specify what to delete: a resource, --principal or --operation\n"
        assert "flights" in run("delete", "--topic", "flights").stdout
        assert run("list", "--json").stdout == ""
