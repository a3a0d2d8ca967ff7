"""Broker-side schema validation on three nodes, tested with confluent-kafka's serializers."""

import itertools
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import KafkaError, Producer
from confluent_kafka.schema_registry import (
    SchemaRegistryClient,
    header_schema_id_serializer,
    record_subject_name_strategy,
    topic_record_subject_name_strategy,
    topic_subject_name_strategy,
)
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.source_context_pb2 import SourceContext

import strandline as sl
from support.schemas import record
from support.waiting import until

VALIDATES_KEYS = {"confluent.key.schema.validation": "true"}
VALIDATES_VALUES = {"confluent.value.schema.validation": "true"}
STRATEGIES = {
    "TopicNameStrategy": topic_subject_name_strategy,
    "RecordNameStrategy": record_subject_name_strategy,
    "TopicRecordNameStrategy": topic_record_subject_name_strategy,
}
_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(brokers=3, schema_registry=True) as cluster:
        yield cluster


def new_topic(cluster: sl.Cluster, config: dict[str, str]) -> str:
    """Create a topic with one partition per broker."""
    name = f"topic{next(_NUMBERS)}"
    cluster.create_topic(name, num_partitions=len(cluster.brokers), config=config)
    return name


def registry(cluster: sl.Cluster, node: int = 0) -> SchemaRegistryClient:
    return SchemaRegistryClient({"url": cluster.schema_registry_url.split(",")[node]})


def serialized(client: SchemaRegistryClient, context: SerializationContext, language: str = "avro", **conf: Any) -> Any:
    """Serialize a value with a new schema, which the serializer registers."""
    conf.setdefault("subject.name.strategy", topic_subject_name_strategy)
    if language == "protobuf":
        return ProtobufSerializer(SourceContext, client, conf)(SourceContext(file_name="a"), context)

    number = next(_NUMBERS)
    if language == "json":
        schema = json.dumps({"title": f"File{number}", "type": "object"})
        return JSONSerializer(schema, client, conf=conf)({}, context)
    schema = json.dumps(record("File", **{f"field{number}": ("int", 0)}))
    return AvroSerializer(client, schema, conf=conf)({}, context)


def value_of(topic: str) -> SerializationContext:
    return SerializationContext(topic, MessageField.VALUE, [])


def error_code(producer: Producer, topic: str, value: bytes | None, **options: Any) -> int:
    """Send one record with librdkafka, and return its error code, which is 0 on success."""
    codes = []
    producer.produce(topic, value, on_delivery=lambda error, _: codes.append(error.code() if error else 0), **options)
    assert producer.flush(60) == 0
    return codes[0]


@pytest.fixture(scope="module")
def producer(cluster: sl.Cluster) -> Producer:
    return Producer({"bootstrap.servers": cluster.bootstrap_servers, "linger.ms": 0, "compression.type": "lz4"})


def test_only_records_with_a_registered_schema_are_accepted(cluster: sl.Cluster, producer: Producer) -> None:
    topic = new_topic(cluster, VALIDATES_VALUES)
    valid = serialized(registry(cluster), value_of(topic))
    of_other_topic = serialized(registry(cluster), value_of("other"))

    for partition in range(3):
        for value in (valid, None):
            assert error_code(producer, topic, value, key=b"any key", partition=partition) == 0
        for value in (b"text", b"", valid[:3], b"\0\x7f\0\0\0", of_other_topic):
            assert error_code(producer, topic, value, partition=partition) == KafkaError.INVALID_RECORD

    assert cluster.topic(topic).to_polars()["value"].to_list() == [valid, None] * 3


@pytest.mark.parametrize("language", ["avro", "json", "protobuf"])
@pytest.mark.parametrize("strategy", STRATEGIES)
def test_subject_must_follow_the_strategy(
    cluster: sl.Cluster, producer: Producer, strategy: str, language: str
) -> None:
    setting = {"confluent.value.subject.name.strategy": f"io.confluent.kafka.serializers.subject.{strategy}"}
    topic = new_topic(cluster, VALIDATES_VALUES | setting)
    other_strategy = STRATEGIES["TopicRecordNameStrategy" if strategy == "TopicNameStrategy" else "TopicNameStrategy"]

    for subject_name, expected in ((other_strategy, KafkaError.INVALID_RECORD), (STRATEGIES[strategy], 0)):
        value = serialized(registry(cluster), value_of(topic), language, **{"subject.name.strategy": subject_name})
        assert error_code(producer, topic, value) == expected


def test_keys_are_validated_against_the_key_subject(cluster: sl.Cluster, producer: Producer) -> None:
    topic = new_topic(cluster, VALIDATES_KEYS)
    key = serialized(registry(cluster), SerializationContext(topic, MessageField.KEY))
    value = serialized(registry(cluster), value_of(topic))

    assert error_code(producer, topic, b"any value", key=key) == 0
    assert error_code(producer, topic, b"any value", key=None) == 0
    assert error_code(producer, topic, value, key=value) == KafkaError.INVALID_RECORD


def test_schema_id_may_be_in_a_header(cluster: sl.Cluster, producer: Producer) -> None:
    context = value_of(new_topic(cluster, VALIDATES_VALUES))
    value = serialized(registry(cluster), context, "json", **{"schema.id.serializer": header_schema_id_serializer})

    assert error_code(producer, context.topic, value, headers=context.headers) == 0
    assert error_code(producer, context.topic, value) == KafkaError.INVALID_RECORD


def test_schema_just_registered_through_any_node_is_accepted_by_all(cluster: sl.Cluster, producer: Producer) -> None:
    topic = new_topic(cluster, VALIDATES_VALUES)
    clients = [registry(cluster, node) for node in range(3)]

    for client, partition in itertools.product(clients, range(3)):
        assert error_code(producer, topic, serialized(client, value_of(topic)), partition=partition) == 0


def test_broker_without_a_replica_of_the_schemas_asks_their_leader() -> None:
    with sl.Cluster(brokers=3, schema_registry=True) as cluster:
        topic = new_topic(cluster, VALIDATES_VALUES)
        serialized(registry(cluster), value_of(topic))
        cluster.admin().reassign({("_schemas", 0): [cluster.wait_leader("_schemas")]})

        with cluster.producer(linger_ms=0) as producer:
            for partition in range(3):
                value = serialized(registry(cluster, partition), value_of(topic))
                producer.send(topic, value, partition=partition).result()
                with pytest.raises(sl.errors.InvalidRecordError, match="is not in the schema registry"):
                    producer.send(topic, b"\0\x7f\0\0\0", partition=partition).result()


def test_deleted_schema_is_rejected(cluster: sl.Cluster, producer: Producer) -> None:
    topic = new_topic(cluster, VALIDATES_VALUES)
    value = serialized(registry(cluster), value_of(topic))
    assert error_code(producer, topic, value) == 0

    registry(cluster).delete_subject(f"{topic}-value")
    until(
        "the schema is rejected", lambda: error_code(producer, topic, value, partition=0) == KafkaError.INVALID_RECORD
    )


def test_error_names_the_record_and_the_cause(cluster: sl.Cluster) -> None:
    topic = new_topic(cluster, VALIDATES_VALUES)
    valid = serialized(registry(cluster), value_of(topic))
    of_other_topic = serialized(registry(cluster), value_of("other"))

    with cluster.producer(linger_ms=60_000) as producer:
        deliveries = [producer.send(topic, value, partition=0) for value in (valid, of_other_topic, valid)]
        with pytest.raises(sl.errors.InvalidRecordError, match="1 record was not written"):
            producer.flush()
        with pytest.raises(sl.errors.InvalidRecordError, match=f'value of record 1 .* subject "{topic}-value"'):
            deliveries[1].result()

    assert cluster.topic(topic).to_polars()["value"].to_list() == [valid, valid]


def test_one_response_names_every_invalid_record(cluster: sl.Cluster) -> None:
    topic = new_topic(cluster, VALIDATES_VALUES)
    valid = serialized(registry(cluster), value_of(topic))
    causes = {b"text": "does not begin with a schema id", b"\0\x7f\0\0\0": "is not in the schema registry"}
    values = [valid, *causes] * 50

    with cluster.producer(linger_ms=60_000) as producer:
        deliveries = [producer.send(topic, value, partition=0) for value in values]
        with pytest.raises(sl.errors.InvalidRecordError, match="100 records were not written"):
            producer.flush()
        for value, delivery in zip(values, deliveries, strict=True):
            if value != valid:
                with pytest.raises(sl.errors.InvalidRecordError, match=causes[value]):
                    delivery.result()
        assert producer.metrics()["record-send-total"] == len(values) + 50

    assert cluster.topic(topic).to_polars()["value"].to_list() == [valid] * 50


def test_validation_can_be_switched_on_and_off(cluster: sl.Cluster, producer: Producer) -> None:
    topic = new_topic(cluster, {})

    cluster.admin().alter_configs(topic=topic, set=VALIDATES_VALUES)
    until("text is rejected", lambda: error_code(producer, topic, b"text", partition=0) == KafkaError.INVALID_RECORD)
    cluster.admin().alter_configs(topic=topic, set={"confluent.value.schema.validation": "false"})
    until("text is accepted", lambda: error_code(producer, topic, b"text", partition=0) == 0)


@pytest.mark.parametrize("brokers", [1, 3])
def test_enabling_validation_without_a_registry_fails(brokers: int) -> None:
    with sl.Cluster(brokers=brokers) as cluster:
        with pytest.raises(sl.errors.InvalidConfigError, match=r"no built-in schema registry.*schema_registry=True"):
            cluster.create_topic("orders", config=VALIDATES_VALUES)

        cluster.create_topic("orders")
        with pytest.raises(sl.errors.InvalidConfigError, match=r"confluent\.key\.schema\.validation is true"):
            cluster.admin().alter_configs(topic="orders", set=VALIDATES_KEYS)


def test_replication_restores_and_mirrors_copy_older_invalid_records(cluster: sl.Cluster, tmp_path: Path) -> None:
    topic = cluster.create_topic("older", replication_factor=1)
    with cluster.producer() as producer:
        producer.send(topic, b"text")
    cluster.admin().alter_configs(topic=topic, set=VALIDATES_VALUES)

    other_broker = min({broker.id for broker in cluster.brokers} - {cluster.wait_leader(topic)})
    cluster.admin().reassign({("older", 0): [other_broker]})
    assert topic.to_polars()["value"].to_list() == [b"text"]

    cluster.snapshot(tmp_path / "backup", topics=["older"])
    with sl.Cluster(from_snapshot=tmp_path / "backup", schema_registry=True) as restored:
        assert restored.topic("older").to_polars()["value"].to_list() == [b"text"]
        with restored.producer() as producer, pytest.raises(sl.errors.InvalidRecordError):
            producer.send("older", b"text").result()

    with sl.Cluster() as target:
        target.mirror(cluster, topics=["older"], groups=False).run(until="latest")
        assert target.topic("older").to_polars()["value"].to_list() == [b"text"]
