"""The broker's built-in schema registry, tested with unmodified confluent-kafka serializers and deserializers."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pyarrow as pa
import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, SchemaRegistryError
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

import strandline as sl
from strandline.types import Acl
from support.brokers import free_port

BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")
ORDER = """{"type": "record", "name": "Order", "namespace": "shop", "fields": [
    {"name": "id", "type": "long"}, {"name": "note", "type": ["null", "string"], "default": null}]}"""
VALUE = SerializationContext("orders", MessageField.VALUE)


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    """The address of a registry."""
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster.schema_registry_url


@pytest.fixture
def registry(url: str, request: pytest.FixtureRequest) -> SchemaRegistryClient:
    """Confluent's registry client, with a separate schema context for each test."""
    name = request.node.name.replace("[", "-").replace("]", "")
    return SchemaRegistryClient({"url": f"{url}/contexts/.{name}"})


def message_class(name: str, fields: list[tuple[str, int, int]], package: str = "shop") -> Any:
    """Return a Protobuf class with the given `(name, number, type)` fields."""
    file = descriptor_pb2.FileDescriptorProto(name=f"{name}.proto", package=package, syntax="proto3")
    message = file.message_type.add(name=name)
    for field, number, kind in fields:
        message.field.add(name=field, number=number, type=kind, label=1)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{package}.{name}"))


@pytest.mark.parametrize("registers", [True, False])
def test_avro_values_round_trip(registry: SchemaRegistryClient, registers: bool) -> None:
    if not registers:
        registry.register_schema("orders-value", Schema(ORDER, "AVRO"))
    serializer = AvroSerializer(registry, ORDER, conf={"auto.register.schemas": registers})
    order = {"id": 7, "note": "late"}
    data = serializer(order, VALUE)
    assert data is not None
    assert data[:5] == b"\0\0\0\0\1"
    assert AvroDeserializer(registry)(data, VALUE) == order


def test_json_values_round_trip(registry: SchemaRegistryClient) -> None:
    schema = '{"title": "Order", "type": "object", "properties": {"id": {"type": "integer"}}, "required": ["id"]}'
    data = JSONSerializer(schema, registry)({"id": 7}, VALUE)
    assert JSONDeserializer(None, schema_registry_client=registry)(data, VALUE) == {"id": 7}


def test_protobuf_values_round_trip(registry: SchemaRegistryClient) -> None:
    order = message_class("Order", [("id", 1, 3), ("note", 2, 9)])
    serializer = ProtobufSerializer(order, registry, {"use.deprecated.format": False})
    data = serializer(order(id=7, note="late"), VALUE)
    deserializer = ProtobufDeserializer(order, {"use.deprecated.format": False}, schema_registry_client=registry)
    assert deserializer(data, VALUE) == order(id=7, note="late")
    assert 'syntax = "proto3";\npackage shop;' in registry.get_latest_version("orders-value").schema.schema_str


def test_incompatible_schema_is_rejected_with_a_hint(registry: SchemaRegistryClient) -> None:
    registry.register_schema("orders-value", Schema(ORDER, "AVRO"))
    changed = json.loads(ORDER)
    changed["fields"].append({"name": "price", "type": "double"})
    schema = Schema(json.dumps(changed), "AVRO")
    assert not registry.test_compatibility("orders-value", schema)
    with pytest.raises(
        SchemaRegistryError, match=r'"price" of shop.Order has no default .* give it a default'
    ) as refused:
        registry.register_schema("orders-value", schema)
    assert refused.value.http_status_code == 409
    registry.set_compatibility("orders-value", "NONE")
    assert registry.get_compatibility("orders-value") == "NONE"
    assert registry.register_schema("orders-value", schema) == 2


def test_referenced_version_is_deletable_only_after_its_referrer(registry: SchemaRegistryClient) -> None:
    line = '{"type": "record", "name": "Line", "namespace": "shop", "fields": []}'
    registry.register_schema("line", Schema(line, "AVRO"))
    basket = '{"type": "record", "name": "Basket", "namespace": "shop", "fields": [{"name": "l", "type": "Line"}]}'
    registry.register_schema("basket", Schema(basket, "AVRO", [SchemaReference("shop.Line", "line", 1)]))
    assert [subject.split(":")[-1] for subject in registry.get_subjects()] == ["basket", "line"]
    with pytest.raises(SchemaRegistryError, match="references exist"):
        registry.delete_version("line", 1)
    assert registry.delete_subject("basket") == [1]
    assert registry.delete_subject("basket", permanent=True) == [1]
    assert registry.delete_version("line", 1) == 1


def test_unknown_route_accept_header_and_foreign_origin_are_handled(url: str) -> None:
    with pytest.raises(HTTPError) as missing:
        urlopen(f"{url}/associations/resources/-/orders?resourceType=topic")
    assert (missing.value.code, json.load(missing.value)["error_code"]) == (404, 404)
    with urlopen(Request(url, headers={"Accept": "application/json"})) as answer:
        assert (answer.headers["Content-Type"], answer.read()) == ("application/json", b"{}")
    foreign = Request(f"{url}/subjects", headers={"Origin": "https://evil.example"})
    with pytest.raises(HTTPError, match="403"):
        urlopen(foreign)


def test_users_need_their_password_and_permissions() -> None:
    acls = [Acl("User:app", "WRITE", "TOPIC", "orders"), Acl("User:reader", "READ", "TOPIC", "orders")]
    users = {"app": "secret", "reader": "s2", "other": "s3"}
    with sl.Cluster(schema_registry=True, tls=True, users=users, acls=acls) as cluster:
        clients = {user: SchemaRegistryClient(cluster.client_config(user, style="schema-registry")) for user in users}
        assert clients["app"].register_schema("orders-value", Schema(ORDER, "AVRO")) == 1
        assert clients["reader"].get_schema(1).schema_type == "AVRO"
        assert [client.get_subjects() for client in clients.values()] == [["orders-value"], ["orders-value"], []]
        for user, call in [
            ("reader", lambda client: client.register_schema("orders-value", Schema('"int"', "AVRO"))),
            ("other", lambda client: client.get_schema(1)),
            ("app", lambda client: client.set_compatibility("orders-value", "NONE")),
        ]:
            with pytest.raises(SchemaRegistryError) as denied:
                call(clients[user])
            assert denied.value.error_code == 40301
        config = cluster.client_config("app", style="schema-registry")
        wrong = SchemaRegistryClient({**config, "basic.auth.user.info": "app:wrong"})
        with pytest.raises(SchemaRegistryError) as refused:
            wrong.get_subjects()
        assert refused.value.http_status_code == 401


def test_every_broker_serves_the_registry_and_schemas_survive_failover() -> None:
    with sl.Cluster(brokers=3, schema_registry=True) as cluster:
        urls = cluster.schema_registry_url.split(",")
        clients = [SchemaRegistryClient({"url": url}) for url in urls]
        for index, client in enumerate(clients):
            assert (
                client.register_schema(
                    f"s{index}", Schema(f'{{"type": "fixed", "name": "F", "size": {index + 1}}}', "AVRO")
                )
                == index + 1
            )
        leader = cluster.wait_leader("_schemas")
        assert cluster.topic("_schemas").replication_factor == 3
        cluster.brokers[leader].kill()
        cluster.wait_leader("_schemas", not_in={leader})
        others = [client for index, client in enumerate(clients) if index != leader]
        assert [client.register_schema("new", Schema('"int"', "AVRO")) for client in others] == [4, 4]
        for client in others:
            assert client.get_latest_version("s2").schema_id == 3


def test_clients_reach_the_registry_when_the_first_broker_is_down() -> None:
    with sl.Cluster(brokers=3, schema_registry=True) as cluster, cluster.producer() as producer:
        topic = cluster.create_topic("orders", replication_factor=3)
        producer.send_table("orders", [{"id": 1}], value_format="avro")
        cluster.brokers[0].stop()
        producer.send_table("orders", [{"id": 2, "new": True}], value_format="avro")
        assert topic.to_polars(value_format="schema")["new"].to_list() == [None, True]


def test_cli_scan_uses_the_registry_of_a_standalone_broker(tmp_path: Path) -> None:
    url = f"http://127.0.0.1:{free_port()}"
    command = [BINARY, "serve", "--listen", "127.0.0.1:0", "--data-dir", str(tmp_path / "data")]
    with subprocess.Popen(
        [*command, "--override", f"schema.registry.listener={url}"], stdout=subprocess.PIPE, text=True
    ) as broker:
        assert broker.stdout
        found = re.search(r"(\S+:\d+)", broker.stdout.readline())
        assert found
        with sl.connect(found[1], schema_registry=url) as client, client.producer() as producer:
            table = pa.table({"id": [1], "note": ["late"]})
            assert producer.send_table("orders", table, value_format="avro").rows == 1
        scan = [BINARY, "scan", "orders", "-b", found[1], "--value-format", "schema", "--columns", "id,note"]
        scan += ["--schema-registry", url, "--format", "json"]
        output = subprocess.run(scan, capture_output=True, text=True, timeout=60, check=True).stdout
        broker.send_signal(signal.SIGTERM)
        assert broker.wait(30) == 0
    assert json.loads(output) == {"id": 1, "note": "late"}


def test_http_connection_is_kept_alive_until_the_cluster_stops() -> None:
    def ask(method: str, body: bytes | None = None, **headers: str) -> tuple[int, bytes]:
        connection.request(method, "/config", body, headers)
        with connection.getresponse() as response:
            return response.status, response.read()

    with sl.Cluster(schema_registry=True) as cluster:
        connection = HTTPConnection(cluster.schema_registry_url.removeprefix("http://"), timeout=60)
        assert ask("GET", Host="elsewhere.example")[0] == 403
        first = connection.sock
        assert ask("HEAD")[1] == b""
        assert ask("PUT", b'{"compatibility": "NONE"}'.ljust(16 << 20))[0] == 200
        assert b"NONE" in ask("GET")[1]
        assert connection.sock is first
        assert ask("PUT", bytes((16 << 20) + 1))[0] == 413
        connection.close()
        assert ask("GET")[0] == 200
    assert connection.sock.recv(1) == b""
    connection.close()
