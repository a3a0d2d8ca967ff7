"""Tests of Kafka's ACL and quota tools against our broker."""

from collections.abc import Iterator

import pytest

import strandline as sl
from support.tools import Ran, Tools

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(authorizer_class_name=AUTHORIZER, super_users="User:ANONYMOUS") as cluster:
        yield cluster


def test_kafka_acls_tool_creates_lists_and_deletes_acls(cluster: sl.Cluster, tools: Tools) -> None:
    def acls(*args: str) -> Ran:
        return tools.java("acls", "--bootstrap-server", cluster.bootstrap_servers, *args)

    acls("--add", "--allow-principal", "User:alice", "--consumer", "--topic", "flights", "--group", "g").ok()
    acls("--add", "--deny-principal", "User:bob", "--operation", "Write", "--topic", "fli", "--resource-pattern-type",
         "prefixed").ok()  # fmt: skip
    listed = acls("--list", "--topic", "flights", "--resource-pattern-type", "match").ok().out
    assert "(principal=User:alice, host=*, operation=READ, permissionType=ALLOW)" in listed
    assert "(principal=User:bob, host=*, operation=WRITE, permissionType=DENY)" in listed
    found = {(entry.principal, entry.operation, entry.resource_type) for entry in cluster.admin().describe_acls()}
    assert found == {
        ("User:alice", "READ", "TOPIC"),
        ("User:alice", "DESCRIBE", "TOPIC"),
        ("User:alice", "READ", "GROUP"),
        ("User:bob", "WRITE", "TOPIC"),
    }
    acls("--remove", "--force", "--topic", "flights").ok()
    assert {entry.resource_type for entry in cluster.admin().describe_acls(principal="User:alice")} == {"GROUP"}


def test_kafka_configs_tool_sets_and_lists_quotas(cluster: sl.Cluster, tools: Tools) -> None:
    def configs(*args: str) -> Ran:
        return tools.java("configs", "--bootstrap-server", cluster.bootstrap_servers, *args)

    entity = ("--entity-type", "clients", "--entity-name", "loader")
    configs("--alter", *entity, "--add-config", "producer_byte_rate=1024").ok()
    assert "producer_byte_rate=1024.0" in configs("--describe", *entity).ok().out
    configs("--alter", *entity, "--delete-config", "producer_byte_rate").ok()
    assert "producer_byte_rate" not in configs("--describe", *entity).ok().out
