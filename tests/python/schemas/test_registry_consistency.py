"""The built-in registry on three nodes: every node reads every acknowledged write, or fails with a retriable error."""

import itertools
import json
import random
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from typing import Any

import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

import strandline as sl
from strandline.types import Acl
from support.schemas import record, seeds
from support.waiting import until

NODES = range(3)
SCHEMAS = ("_schemas", 0)
_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def shared() -> Iterator[sl.Cluster]:
    with sl.Cluster(brokers=3, schema_registry=True) as cluster:
        yield cluster


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(brokers=3, schema_registry=True) as cluster:
        yield cluster


class Registry:
    """Sends requests to a chosen node."""

    def __init__(self, cluster: sl.Cluster) -> None:
        self.urls = cluster.schema_registry_url.split(",")

    def connect(self, node: int) -> HTTPConnection:
        return HTTPConnection(self.urls[node].removeprefix("http://"), timeout=120)

    def request(self, node: int, method: str, path: str, **body: Any) -> tuple[int, Any]:
        with closing(self.connect(node)) as connection:
            connection.request(method, path, json.dumps(body) if body else None)
            response = connection.getresponse()
            return response.status, json.load(response)

    def answer(self, node: int, method: str, path: str, **body: Any) -> Any:
        """Repeat a request while its error is retriable. Return the response, or `None` for "not found"."""
        responses = []

        def has_final_response() -> bool:
            responses.append(self.request(node, method, path, **body))
            return responses[-1][0] != 500

        until(f"node {node} answers {method} {path}", has_final_response)
        status, response = responses[-1]
        assert status in (200, 404), response
        return response if status == 200 else None

    def register(self, node: int, subject: str, schema: Any, **more: Any) -> int:
        response = self.answer(node, "POST", f"/subjects/{subject}/versions", schema=json.dumps(schema), **more)
        return int(response["id"])


def new_schema() -> dict[str, Any]:
    """Return a schema that differs from, but is compatible with, all earlier ones."""
    return record("Event", **{f"field{next(_NUMBERS)}": ("int", 0)})


class Model:
    """The expected contents of a registry, to which it applies random writes."""

    def __init__(self, registry: Registry, rng: random.Random) -> None:
        self.registry = registry
        self.rng = rng
        self.live_ids: dict[str, list[int]] = {"a": [], "b": [], "c": []}
        self.schemas: dict[int, Any] = {}
        self.level = "BACKWARD"

    def write(self, node: int) -> str:
        """Perform a random write, and return the subject to check."""
        subject = self.rng.choice([*self.live_ids])
        action = self.rng.choice(["register"] * 4 + ["delete", "configure"])
        if action == "register":
            schema = new_schema()
            schema_id = self.registry.register(node, subject, schema)
            assert schema_id not in self.schemas
            self.schemas[schema_id] = schema
            self.live_ids[subject].append(schema_id)
        elif action == "delete":
            self.registry.answer(node, "DELETE", f"/subjects/{subject}")
            self.live_ids[subject].clear()
        else:
            self.level = "FULL" if self.level == "BACKWARD" else "BACKWARD"
            self.registry.answer(node, "PUT", "/config", compatibility=self.level)
        return subject

    def check(self, node: int, subject: str) -> None:
        """Compare a node's responses with the model, in random order, because only the first read can be stale."""
        checks = [self._check_latest, self._check_listings, self._check_lookups, self._check_level]
        self.rng.shuffle(checks)
        for check in checks:
            check(node, subject)

    def _check_latest(self, node: int, subject: str) -> None:
        latest = self.registry.answer(node, "GET", f"/subjects/{subject}/versions/latest")
        assert ([] if latest is None else [latest["id"]]) == self.live_ids[subject][-1:]

    def _check_listings(self, node: int, subject: str) -> None:
        versions = self.registry.answer(node, "GET", f"/schemas?subjectPrefix={subject}")
        assert [version["id"] for version in versions] == self.live_ids[subject]
        assert self.registry.answer(node, "GET", "/subjects") == [name for name, ids in self.live_ids.items() if ids]

    def _check_lookups(self, node: int, subject: str) -> None:
        for schema_id in self.live_ids[subject][-1:]:
            schema = self.schemas[schema_id]
            assert json.loads(self.registry.answer(node, "GET", f"/schemas/ids/{schema_id}")["schema"]) == schema
            found = self.registry.answer(node, "POST", f"/subjects/{subject}", schema=json.dumps(schema))
            assert found["id"] == schema_id

    def _check_level(self, node: int, _subject: str) -> None:
        assert self.registry.answer(node, "GET", "/config")["compatibilityLevel"] == self.level


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds(4, in_ci=1))
def test_every_node_matches_a_model_through_lag_and_leader_changes(cluster: sl.Cluster, seed: int) -> None:
    rng = random.Random(seed)
    model = Model(Registry(cluster), rng)
    model.registry.answer(0, "PUT", "/config", compatibility=model.level)
    faults = ["delay", "move", "shrink", "kill"]
    rng.shuffle(faults)

    for fault in faults:
        leader = cluster.wait_leader("_schemas")
        running = [*NODES]
        if fault == "delay":
            cluster.network.delay(0.01)
        elif fault == "kill":
            cluster.brokers[leader].kill()
            running.remove(leader)
        else:
            # The leader loses its replica, and with "shrink", so does a follower.
            others = [node for node in NODES if node != leader]
            cluster.admin().reassign({SCHEMAS: rng.sample(others, 1 if fault == "shrink" else 2)})

        for _ in range(6):
            subject = model.write(rng.choice(running))
            for node in rng.sample(running, len(running)):
                model.check(node, subject)

        # A restarted node has missed these writes.
        cluster.heal()
        model.check(leader, subject)
        cluster.admin().reassign({SCHEMAS: rng.sample(NODES, 3)})
        cluster.wait_in_sync("_schemas")


def test_a_cut_off_node_serves_known_schemas_and_fails_other_reads_retriably(cluster: sl.Cluster) -> None:
    registry = Registry(cluster)
    registry.register(0, "money", record("Money", cents="long"))
    reference = {"name": "Money", "subject": "money", "version": 1}
    order_id = registry.register(0, "orders", record("Order", price="Money"), references=[reference])
    leader = cluster.wait_leader("_schemas")
    follower, outsider = (node for node in NODES if node != leader)
    cluster.admin().reassign({SCHEMAS: [leader, follower]})
    for node in NODES:
        assert registry.answer(node, "GET", "/subjects") == ["money", "orders"]

    cluster.network.partition({leader}, {follower}, {outsider})

    with ExitStack() as stack:
        pending = []
        for node, path in itertools.product([follower, outsider], ["/subjects", f"/schemas/ids/{order_id + 1}"]):
            pending.append(stack.enter_context(closing(registry.connect(node))))
            pending[-1].request("GET", path)

        for node, path in itertools.product(NODES, ["/", f"/schemas/ids/{order_id}", "/subjects/money/versions/1"]):
            assert registry.request(node, "GET", path)[0] == 200
        for connection in pending:
            response = connection.getresponse()
            assert (response.status, json.load(response)["error_code"]) == (500, 50003)


def test_a_replaced_leader_does_not_serve_stale_reads() -> None:
    with sl.Cluster(brokers=3, schema_registry=True, broker_session_timeout_ms=2000) as cluster:
        registry = Registry(cluster)
        registry.register(0, "orders", new_schema())
        old_leader = cluster.wait_leader("_schemas")
        others = {node for node in NODES if node != old_leader}

        cluster.network.partition({old_leader}, others)
        new_leader = cluster.wait_leader("_schemas", not_in={old_leader}, timeout=120)
        latest_id = registry.register(new_leader, "orders", new_schema())

        status, response = registry.request(old_leader, "GET", "/subjects/orders/versions/latest")
        assert (status, response.get("error_code")) == (500, 50003)
        cluster.network.heal()
        assert registry.answer(old_leader, "GET", "/subjects/orders/versions/latest")["id"] == latest_id


def test_reads_do_not_create_the_topic_and_follow_its_recreation(cluster: sl.Cluster) -> None:
    registry = Registry(cluster)
    assert [registry.answer(node, "GET", "/subjects") for node in NODES] == [[]] * 3
    assert "_schemas" not in cluster.topics(internal=True)

    for subject in ("first", "second"):
        schema = new_schema()
        assert registry.register(0, subject, schema) == 1
        for node in NODES:
            assert json.loads(registry.answer(node, "GET", "/schemas/ids/1")["schema"]) == schema
            assert registry.answer(node, "GET", "/subjects") == [subject]
        cluster.topic("_schemas").delete()


def test_a_node_without_a_replica_sees_deletions_that_were_compacted_away() -> None:
    with sl.Cluster(brokers=3, schema_registry=True, log_cleaner_backoff_ms=50) as cluster:
        registry = Registry(cluster)
        registry.register(0, "erased", new_schema())
        leader = cluster.wait_leader("_schemas")
        outsider = (leader + 1) % 3
        cluster.admin().reassign({SCHEMAS: [leader]})
        assert registry.answer(outsider, "GET", "/subjects") == ["erased"]

        registry.answer(leader, "DELETE", "/subjects/erased")
        registry.answer(leader, "DELETE", "/subjects/erased?permanent=true")
        cluster.admin().alter_configs(topic="_schemas", set={"max.compaction.lag.ms": "1", "delete.retention.ms": "0"})

        def has_lost_the_tombstone() -> bool:
            registry.register(leader, "kept", new_schema())
            keys = cluster.topic("_schemas").to_polars()["key"]
            return not any(b"erased" in key and b'"SCHEMA"' in key for key in keys)

        until("compaction removes the tombstone", has_lost_the_tombstone)
        assert registry.answer(outsider, "GET", "/subjects?deleted=true") == ["kept"]


def test_known_ids_are_authorized_locally_and_new_subjects_are_not_denied() -> None:
    acls = [Acl("User:app", "WRITE", "TOPIC", "*"), Acl("User:reader", "READ", "TOPIC", "orders")]
    with sl.Cluster(brokers=3, schema_registry=True, users={"app": "a", "reader": "r"}, acls=acls) as cluster:

        def client(user: str, node: int) -> SchemaRegistryClient:
            config = cluster.client_config(user, style="schema-registry")
            return SchemaRegistryClient({**config, "url": config["url"].split(",")[node]})

        schema = Schema('"string"', "AVRO")
        schema_id = client("app", 0).register_schema("private-value", schema)
        leader = cluster.wait_leader("_schemas")
        outsider = (leader + 1) % 3
        cluster.admin().reassign({SCHEMAS: [leader]})
        assert client("app", outsider).get_subjects() == ["private-value"]

        client("app", leader).register_schema("orders-value", schema)
        assert client("reader", outsider).get_schema(schema_id).schema_str == schema.schema_str
        cluster.brokers[leader].kill()
        assert client("reader", outsider).get_schema(schema_id).schema_str == schema.schema_str


def registry_requests(cluster: sl.Cluster) -> float:
    """Return how many registry requests the brokers have sent each other."""
    samples = cluster.metrics().to_polars()
    requests = samples.filter(name="kafka_network_requestmetrics_requests_total", request="SchemaRegistry")
    return float(requests["value"].sum())


def test_unknown_ids_share_requests_to_the_leader_and_known_ids_need_none(shared: sl.Cluster) -> None:
    registry = Registry(shared)
    known_id = registry.register(0, "flood", new_schema())
    follower = (shared.wait_leader("_schemas") + 1) % 3
    registry.answer(follower, "GET", "/subjects")
    before = registry_requests(shared)

    for _ in range(20):
        assert registry.request(follower, "GET", f"/schemas/ids/{known_id}")[0] == 200
    assert registry_requests(shared) == before

    with ExitStack() as stack:
        connections = [stack.enter_context(closing(registry.connect(follower))) for _ in range(100)]
        for connection in connections:
            connection.connect()
        shared.network.delay(0.02)
        stack.callback(shared.network.heal)
        for number, connection in enumerate(connections):
            connection.request("GET", f"/schemas/ids/{1_000_000 + number}")
        assert [connection.getresponse().status for connection in connections] == [404] * 100
    assert 0 < registry_requests(shared) - before < 50


def order_class(package: str) -> Any:
    """Return the class that protoc would generate for an order.proto that imports a money.proto."""
    field = descriptor_pb2.FieldDescriptorProto
    money = descriptor_pb2.FileDescriptorProto(name=f"{package}/money.proto", package=package, syntax="proto3")
    money.message_type.add(name="Money").field.add(name="cents", number=1, type=field.TYPE_INT64)
    order = descriptor_pb2.FileDescriptorProto(name=f"{package}/order.proto", package=package, syntax="proto3")
    order.dependency.append(money.name)
    price = order.message_type.add(name="Order").field.add(name="price", number=1, type=field.TYPE_MESSAGE)
    price.type_name = f".{package}.Money"

    pool = descriptor_pool.DescriptorPool()
    for file in (money, order):
        pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{package}.Order"))


@pytest.mark.parametrize("language", ["AVRO", "JSON", "PROTOBUF"])
def test_confluent_serializers_with_references_work_through_every_node(shared: sl.Cluster, language: str) -> None:
    urls = shared.schema_registry_url.split(",")
    for writer_url, reader_url in itertools.product(urls, urls):
        # Without retries, which could hide a node that is behind.
        writer = SchemaRegistryClient({"url": writer_url, "max.retries": 0})
        reader = SchemaRegistryClient({"url": reader_url, "max.retries": 0})
        name = f"shop{next(_NUMBERS)}"
        order: Any = {"price": {"cents": 250}}
        serializer: Any
        deserializer: Any

        if language == "PROTOBUF":
            order = order_class(name)(**order)
            serializer = ProtobufSerializer(type(order), writer)
            deserializer = ProtobufDeserializer(type(order), schema_registry_client=reader)
        elif language == "AVRO":
            writer.register_schema(name, Schema(json.dumps(record(f"{name}.Money", cents="long")), language))
            text = json.dumps(record("Order", price=f"{name}.Money"))
            serializer = AvroSerializer(writer, Schema(text, language, [SchemaReference(f"{name}.Money", name, 1)]))
            deserializer = AvroDeserializer(reader)
        else:
            writer.register_schema(name, Schema(json.dumps({"title": name, "required": ["cents"]}), language))
            text = json.dumps({"title": "Order", "properties": {"price": {"$ref": "money.json"}}})
            serializer = JSONSerializer(Schema(text, language, [SchemaReference("money.json", name, 1)]), writer)
            deserializer = JSONDeserializer(None, schema_registry_client=reader)

        context = SerializationContext(name, MessageField.VALUE)
        assert deserializer(serializer(order, context), context) == order
