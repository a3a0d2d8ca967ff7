"""Helpers for topics with schemas, which register schemas over HTTP and encode values with other libraries."""

from __future__ import annotations

import base64
import io
import itertools
import json
import urllib.error
import urllib.request
from typing import Any
from urllib.parse import quote

import fastavro
from google.protobuf import descriptor_pb2, descriptor_pool, duration_pb2, message_factory, timestamp_pb2

import strandline as sl
from support.soak import IS_SOAK, TIMES

OWN_COLUMNS = ["partition", "offset", "timestamp", "key", "headers"]
_NUMBERS = itertools.count()


def seeds(count: int, *, in_ci: int | None = None) -> range:
    """Return `count` seeds for a property test, or only `in_ci` outside soak runs. Soak runs use more seeds."""
    if in_ci is not None and not IS_SOAK:
        return range(in_ci)
    return range(count * TIMES)


def record(name: str, /, **fields: Any) -> dict[str, Any]:
    """Return an Avro record schema. Each field is given as a type or a (type, default) pair."""
    pairs = {field: kind if isinstance(kind, tuple) else (kind,) for field, kind in fields.items()}
    listed = [dict(zip(("name", "type", "default"), (field, *pair), strict=False)) for field, pair in pairs.items()]
    return {"type": "record", "name": name, "fields": listed}


def logical(kind: str, name: str, **attributes: int) -> dict[str, Any]:
    """Return an Avro type with a logical type."""
    return {"type": kind, "logicalType": name, **attributes}


def avro(schema: Any, value: Any) -> bytes:
    """Encode a value with fastavro."""
    out = io.BytesIO()
    fastavro.schemaless_writer(out, fastavro.parse_schema(schema), value)
    return out.getvalue()


class Subject:
    """A new topic, and the schema registry subject for its values."""

    def __init__(self, cluster: sl.Cluster, producer: sl.Producer, **config: Any) -> None:
        self.cluster, self.producer, self.topic = cluster, producer, f"topic{next(_NUMBERS)}"
        self.name = f"{self.topic}-value"
        cluster.create_topic(self.topic, config={key.replace("_", "."): value for key, value in config.items()})

    def ask(self, method: str, path: str, **body: Any) -> Any:
        """Send a request to the schema registry, and return the JSON response, even for an error."""
        data = json.dumps(body).encode() if body else None
        request = urllib.request.Request(self.cluster.schema_registry_url + path, data, method=method)
        try:
            with urllib.request.urlopen(request, timeout=120) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                return json.load(error)

    def post(self, schema: Any, kind: str = "AVRO", subject: str = "", **more: Any) -> Any:
        """Post a schema and return the response. Strings other than Avro type names are sent verbatim."""
        text = schema if isinstance(schema, str) and not schema.isalpha() else json.dumps(schema)
        return self.ask(
            "POST", f"/subjects/{quote(subject or self.name)}/versions", schema=text, schemaType=kind, **more
        )

    def register(self, schema: Any, kind: str = "AVRO", subject: str = "", **more: Any) -> int:
        """Register a schema, and return its id."""
        response = self.post(schema, kind, subject, **more)
        assert "id" in response, response
        return int(response["id"])

    def latest(self, query: str = "") -> Any:
        """Return the latest version."""
        return self.ask("GET", f"/subjects/{self.name}/versions/latest{query}")

    def message(self, name: str) -> Any:
        """Return the google.protobuf message class `name`, generated from the subject's latest version."""
        file = descriptor_pb2.FileDescriptorProto.FromString(
            base64.b64decode(self.latest("?format=serialized")["schema"])
        )
        pool = descriptor_pool.DescriptorPool()
        for known in (timestamp_pb2, duration_pb2):
            pool.AddSerializedFile(known.DESCRIPTOR.serialized_pb)
        pool.Add(file)
        return message_factory.GetMessageClass(pool.FindMessageTypeByName(name))

    def send(self, number: int, *values: bytes) -> None:
        """Send values prefixed with the magic byte and the schema id `number`."""
        for value in values:
            self.producer.send(self.topic, b"\0" + number.to_bytes(4, "big") + value)
        self.producer.flush()

    def send_avro(self, schema: Any, *values: Any) -> None:
        """Register a schema, and send values with it."""
        self.send(self.register(schema), *(avro(schema, value) for value in values))

    def send_json(self, *values: Any) -> None:
        """Send values as JSON without a schema. Bytes are sent unchanged."""
        for value in values:
            self.producer.send(self.topic, value if isinstance(value, bytes) else json.dumps(value))
        self.producer.flush()

    def scan(self, value: str = "schema", **options: Any) -> sl.Scan:
        """Return a scan of the topic."""
        return self.cluster.topic(self.topic).scan(value_format=value, **options)

    def rows(self, value: str = "schema", **options: Any) -> list[dict[str, Any]]:
        """Scan the topic, and return its rows without the record metadata columns."""
        table = self.scan(value, **options).to_pyarrow()
        table.validate(full=True)
        return list(table.drop_columns([name for name in OWN_COLUMNS if name in table.column_names]).to_pylist())

    def messages(self) -> list[sl.Message]:
        """Return all records."""
        with self.cluster.consumer(self.topic, auto_offset_reset="earliest", stop_at_end=True) as consumer:
            return list(consumer)
