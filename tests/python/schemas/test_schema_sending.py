"""DataFrames sent with `value_format=` can be read by Confluent's deserializers and by our own scans."""

from __future__ import annotations

import base64
import datetime
import decimal
import json
import urllib.request
from collections.abc import Iterator
from typing import Any

import pandas as pd
import polars as pl
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.json_schema import JSONDeserializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory, timestamp_pb2

import strandline as sl
from support.sending import try_send_table

UTC = datetime.UTC


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    """A broker with a registry."""
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def registry(cluster: sl.Cluster) -> SchemaRegistryClient:
    """Confluent's client."""
    return SchemaRegistryClient({"url": cluster.schema_registry_url})


def test_dataframe_is_sent_as_avro(cluster: sl.Cluster, registry: SchemaRegistryClient) -> None:
    moment = datetime.datetime(2013, 1, 1, 5, 15, tzinfo=UTC)
    frame = pl.DataFrame(
        {
            "id": [1, 2],
            "price": [decimal.Decimal("1.50"), None],
            "at": [moment, None],
            "tags": [["a", None], []],
            "to": [{"city": "x"}, {"city": None}],
        }
    )
    with cluster.producer() as producer:
        sent = producer.send_table("sent", frame, key="id", value_format="avro")
        assert (sent.rows, sent.failed) == (2, [])
        rows = (
            cluster.topic("sent")
            .scan(key_format="int64", value_format="schema", columns=["key", "price", "at", "tags", "to"])
            .to_polars()
        )
        assert rows.rows() == frame.rows()
        # The same columns, or a subset of them, reuse the registered schema.
        producer.send_table("sent", frame.select("id", "price"), key="id", value_format="avro")
        assert registry.get_versions("sent-value") == [1]
        more = frame.select("id", "price", pl.lit("x").alias("note"))
        producer.send_table("sent", more, key="id", value_format="avro")
        assert registry.get_versions("sent-value") == [1, 2]
        with pytest.raises(sl.errors.SchemaRegistryError, match="incompatible"):
            producer.send_table("sent", pl.DataFrame({"price": [True]}), value_format="avro")


def test_dataframe_is_sent_as_json_schema(cluster: sl.Cluster, registry: SchemaRegistryClient) -> None:
    frame = pl.DataFrame(
        {
            "id": [1, 2],
            "price": [decimal.Decimal("1.50"), None],
            "at": [datetime.datetime(2013, 1, 1, 5, 15, tzinfo=UTC), None],
            "day": [datetime.date(2013, 1, 1), None],
            "tags": [["a", None], []],
            "to": [{"city": "x"}, {"city": None}],
        }
    )
    read = JSONDeserializer(None, schema_registry_client=registry)
    context = SerializationContext("as-json", MessageField.VALUE)
    with cluster.producer() as producer:

        def send(frame: pl.DataFrame, **options: Any) -> list[Any]:
            """Send a DataFrame, and return all of the topic's values as decoded by Confluent's deserializer."""
            assert producer.send_table("as-json", frame, value_format="json-schema", **options).failed == []
            with cluster.consumer("as-json", auto_offset_reset="earliest", stop_at_end=True) as consumer:
                return [read(message.value, context) for message in consumer]

        first, second = send(frame, key="id")
        assert first == {
            "id": 1,
            "price": 1.5,
            "at": "2013-01-01T05:15:00+00:00",
            "day": "2013-01-01",
            "tags": ["a", None],
            "to": {"city": "x"},
        }
        assert second == {"id": 2, "price": None, "at": None, "day": None, "tags": [], "to": {"city": None}}
        # The same columns, or a subset of them, reuse the registered schema.
        assert send(frame.select("id", "price"), key="id", keep=False)[2:] == [{"price": 1.5}, {"price": None}]
        assert registry.get_versions("as-json-value") == [1]
        assert send(frame.select("price", note=pl.lit("x")))[-1] == {"price": None, "note": "x"}
        assert registry.get_versions("as-json-value") == [1, 2]
        with pytest.raises(sl.errors.SchemaRegistryError, match="incompatible"):
            send(pl.DataFrame({"price": [True]}))
        rows = cluster.topic("as-json").scan(value_format="schema", columns=["price", "day", "note"]).to_polars()
        assert rows.rows()[-1] == (None, None, "x")
        # With `value=`, that column's cells are the record values, with no enclosing object.
        assert producer.send_table("alone", frame, value="id", value_format="json-schema").rows == 2
    with cluster.consumer("alone", auto_offset_reset="earliest", stop_at_end=True) as consumer:
        assert [message.decode() for message in consumer] == [1, 2]


def registered_message(cluster: sl.Cluster, subject: str, name: str) -> Any:
    """Return the Protobuf class of a registered schema."""
    url = f"{cluster.schema_registry_url}/subjects/{subject}/versions/latest?format=serialized"
    with urllib.request.urlopen(url) as answer:
        descriptor = base64.b64decode(json.load(answer)["schema"])
    file = descriptor_pb2.FileDescriptorProto.FromString(descriptor)
    file.name = f"{subject}.proto"
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(name))


def test_dataframe_is_sent_as_protobuf(cluster: sl.Cluster, registry: SchemaRegistryClient) -> None:
    moment = datetime.datetime(1969, 12, 31, 23, 59, 59, 500_000, tzinfo=UTC)
    frame = pl.DataFrame(
        {
            "id": [1, -2],
            "price": [1.5, None],
            "note": ["ä", None],
            "at": [moment, None],
            "raw": [b"\0\xff", None],
            "tags": [["a", "b"], []],
            "counts": [[1, -1], []],
            "to": [{"city": "x", "floor": 0}, {"city": None, "floor": None}],
        }
    )
    context = SerializationContext("as-protobuf", MessageField.VALUE)
    with cluster.producer() as producer:

        def send(frame: pl.DataFrame) -> list[Any]:
            """Send a DataFrame, and return all of the topic's values as decoded by Confluent's deserializer."""
            assert producer.send_table("as-protobuf", frame, value_format="protobuf").failed == []
            kind = registered_message(cluster, "as-protobuf-value", "as_protobuf")
            read = ProtobufDeserializer(kind, {"use.deprecated.format": False}, schema_registry_client=registry)
            with cluster.consumer("as-protobuf", auto_offset_reset="earliest", stop_at_end=True) as consumer:
                return [
                    json_format.MessageToDict(read(message.value, context), preserving_proto_field_name=True)
                    for message in consumer
                ]

        first, second = send(frame)
        assert first == {
            "id": "1",
            "price": 1.5,
            "note": "ä",
            "at": "1969-12-31T23:59:59.500Z",
            "raw": "AP8=",
            "tags": ["a", "b"],
            "counts": ["1", "-1"],
            "to": {"city": "x", "floor": "0"},
        }
        assert second == {"id": "-2", "to": {}}
        rows = cluster.topic("as-protobuf").scan(value_format="schema", columns=frame.columns).to_polars()
        assert rows.rows() == frame.rows()
        # The same columns, or a subset of them, reuse the registered schema. New columns add a version.
        assert send(frame.select("price", "id"))[2:] == [{"id": "1", "price": 1.5}, {"id": "-2"}]
        assert registry.get_versions("as-protobuf-value") == [1]
        assert send(frame.select("id", more=pl.lit(True)))[-1] == {"id": "-2", "more": True}
        assert registry.get_versions("as-protobuf-value") == [1, 2]
        with pytest.raises(ValueError, match=r"column \"price\" is .*, but its field is double"):
            send(pl.DataFrame({"price": ["much"]}))
        with pytest.raises(ValueError, match="cast it to text or a number"):
            send(pl.DataFrame({"cost": [decimal.Decimal("1.5")]}))


def test_null_in_a_repeated_protobuf_field_is_rejected(cluster: sl.Cluster) -> None:
    frame = pl.DataFrame({"tags": [["a", None], ["b"]]})
    with cluster.producer() as producer:
        sent = try_send_table(producer, "no-nulls", frame, value_format="protobuf")
    [(row, error)] = sent.failed
    assert (sent.rows, row) == (1, 0)
    assert "field tags[1] is null: it must be string" in str(error)


@pytest.mark.parametrize("kind", ["avro", "protobuf"])
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_string_in_a_mixed_type_column_is_not_json_quoted(kind: Any) -> None:
    tables = [pd.DataFrame({"x": [1, "a"]}), pl.DataFrame({"x": pl.Series([1, "a"], dtype=pl.Object)})]
    with sl.Cluster(schema_registry=True) as cluster, cluster.producer() as producer:
        for table in [*tables, [{"x": 1}, {"x": "a"}]]:
            producer.send_table("t", table, value_format=kind)
        assert cluster.topic("t").to_polars(value_format="schema")["x"].to_list() == ["1", "a"] * 3
