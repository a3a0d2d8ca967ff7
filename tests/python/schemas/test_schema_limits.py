"""Schema registry limits.

No schema can crash or hang the registry, no value can exhaust memory, and the registry keeps the schemas that records
need.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from typing import Any

import pytest
from google.protobuf import descriptor_pb2

import strandline as sl
from support.schemas import Subject, record
from support.sending import try_send_table


def doubled(levels: int, first: dict[str, Any], *default: Any) -> dict[str, Any]:
    """Return an Avro record in which each level contains the previous level's type twice."""
    for level in range(1, levels):
        first = record(f"T{level}", a=(first, *default), b=(f"T{level - 1}", *default))
    return first


def test_deeply_nested_protobuf_groups_are_rejected(topic: Subject) -> None:
    text = 'syntax = "proto2";' + "extend A { optional group G = 1 {" * 5000 + "}}" * 5000
    assert "more than 32 deep" in topic.post(text, "PROTOBUF")["message"]


def test_compatibility_check_handles_a_long_chain_of_messages(topic: Subject) -> None:
    chain = "".join(f"message M{level} {{ M{level + 1} next = 1; }}" for level in range(3000))
    responses = []
    for kind in ("int32", "string"):
        topic.register(f'syntax = "proto3"; {chain} message M3000 {{ {kind} end = 1; }}', "PROTOBUF", kind)
        references = [{"name": "chain.proto", "subject": kind, "version": 1}]
        text = 'syntax = "proto3"; import "chain.proto"; message A { M0 first = 1; }'
        responses.append(topic.post(text, "PROTOBUF", references=references))
    assert "field end is string" in responses[1]["message"]
    topic.send(responses[0]["id"], b"\0\n\0")
    assert topic.rows() == [{"first": {"next": None}}]
    assert topic.scan().to_polars().height == 1


def test_long_chain_of_avro_records_is_rejected(topic: Subject) -> None:
    chain = [record("T0"), *(record(f"T{level}", a=f"T{level - 1}") for level in range(1, 3000))]
    topic.register(chain, subject="chain")
    response = topic.post(record("Row", a="T2999"), references=[{"name": "T0", "subject": "chain", "version": 1}])
    assert "nested more than 100 deep" in response["message"]


def test_exponentially_expanding_schemas_do_not_hang_the_registry(new: Callable[[], Subject]) -> None:
    new().register(doubled(40, record("T0", x=("int", 0)), {}))
    topic = new()
    for kind in ("integer", "string"):
        parts: dict[str, Any] = {"d0": {"type": kind}}
        for level in range(1, 40):
            before = {"$ref": f"#/definitions/d{level - 1}"}
            parts[f"d{level}"] = {"anyOf": [before, {"allOf": [before]}]}
        response = topic.post({"$ref": "#/definitions/d39", "definitions": parts}, "JSON")
    assert "too complex to compare" in response["message"]


def test_exponentially_expanding_value_raises(topic: Subject) -> None:
    topic.send(topic.register(doubled(40, record("T0"))), b"")
    with pytest.raises(sl.KafkaError, match="more than 4 MiB"):
        topic.rows()


def test_nulls_of_a_large_fixed_type_take_no_memory(topic: Subject) -> None:
    topic.send_avro(record("Row", a=["null", {"type": "fixed", "name": "Large", "size": 2**28}]), {"a": None})
    assert topic.scan().to_pyarrow().nbytes < 1000


def test_mutually_recursive_messages_produce_few_columns(topic: Subject) -> None:
    fields = "".join(f"M{n} m{n} = {n + 1};" for n in range(7))
    topic.send(
        topic.register('syntax = "proto3";' + "".join(f"message M{n} {{ {fields} }}" for n in range(7)), "PROTOBUF"),
        b"\0",
    )
    assert topic.scan().to_pyarrow().nbytes < 5000


def test_comments_and_nan_defaults_are_accepted(new: Callable[[], Subject]) -> None:
    new().register('syntax = "proto3"; /*/ a note */ message A {}', "PROTOBUF")
    fields = (
        '{"name": "a", "doc": "//", "type": "float", "default": "NaN"}, {"name": "b", "type": "double", "default": NaN}'
    )
    new().register('/* a note */ {"type": "record", "name": "R", // another\n "fields": [' + fields + "]}")


def test_only_new_schemas_must_have_valid_defaults(topic: Subject) -> None:
    schema = record("my-shop.Row", id=("long", None))
    assert topic.post(schema)["error_code"] == 42201
    topic.ask("PUT", f"/mode/{topic.name}", mode="IMPORT")
    topic.send(topic.register(schema, id=90_000), b"\n")
    assert topic.rows() == [{"id": 5}]


def test_referenced_subject_cannot_be_deleted(new: Callable[[], Subject]) -> None:
    address, customers = new(), new()
    address.register(record("Address", city="string"))
    customers.register(
        record("Customer", home="Address"), references=[{"name": "Address", "subject": address.name, "version": 1}]
    )
    assert address.ask("DELETE", f"/subjects/{address.name}")["error_code"] == 42206
    assert [topic.ask("DELETE", f"/subjects/{topic.name}") for topic in (customers, address)] == [[1], [1]]
    # Records that use the soft-deleted version must remain readable, so its reference cannot be permanently deleted.
    assert address.ask("DELETE", f"/subjects/{address.name}?permanent=true")["error_code"] == 42206
    assert [topic.ask("DELETE", f"/subjects/{topic.name}?permanent=true") for topic in (customers, address)] == [
        [1],
        [1],
    ]


def test_changed_field_option_creates_a_new_version(topic: Subject) -> None:
    text = (
        'syntax = "proto3"; import "confluent/meta.proto"; message User { string mail = 1 [(confluent.field_meta)%s]; }'
    )
    ids = [
        topic.register(text % option, "PROTOBUF")
        for option in ('.tags = "PUBLIC"', '.tags = "PII"', '= {tags: ["PII"]}')
    ]
    assert ids[0] != ids[1] == ids[2]
    file = descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(topic.latest("?format=serialized")["schema"]))
    file.message_type[0].field[0].options.MergeFromString(b"\x82\x44\x08\x1a\x06SECRET")
    topic.register(base64.b64encode(file.SerializeToString()).decode(), "PROTOBUF")
    assert (topic.latest()["version"], "SECRET" in topic.latest()["schema"]) == (3, True)


def test_groups_keep_their_declaration_order_among_messages(topic: Subject) -> None:
    text = """syntax = "proto2";
        message A { message First {} optional group Second = 1 {} message Third {} extensions 5; }
        extend A { optional group B = 5 {} } message C {}"""
    topic.register(text, "PROTOBUF")
    file = descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(topic.latest("?format=serialized")["schema"]))
    assert [message.name for message in file.message_type] == ["A", "B", "C"]
    assert [message.name for message in file.message_type[0].nested_type] == ["First", "Second", "Third"]


def test_overlong_names_are_rejected(topic: Subject) -> None:
    fixed = {f"f{n}": {"type": "fixed", "name": f"F{n}", "size": 1} for n in range(2000)}
    long, fields = "a" * 300_000, "".join(f"M f{n} = {n + 1};" for n in range(100))
    for kind, schema, problem in [
        ("AVRO", record(f"{long}.R", **fixed), "more than 16 MiB"),
        ("AVRO", {**record(f"{long}.R"), "aliases": list(fixed)}, "more than 16 MiB"),
        ("AVRO", record("R", **{long: "int"}), "at most 1024"),
        ("PROTOBUF", f"package {long};" + "".join(f"message {name} {{}}" for name in fixed), "more than 64 MiB"),
        ("PROTOBUF", f'syntax = "proto3"; package a{".a" * 5000}; message M {{ {fields} }}', "more than 64 MiB"),
        ("PROTOBUF", f"package {long}; message M {{}}", "at most 1024"),
        ("JSON", {"properties": {long: {}}}, "at most 1024"),
    ]:
        assert problem in topic.post(schema, kind)["message"]


def test_imported_schema_may_have_long_names(topic: Subject) -> None:
    topic.ask("PUT", f"/mode/{topic.name}", mode="IMPORT")
    topic.send(topic.register(record("a" * 5000 + ".Row", id="long"), id=95_000), b"\n")
    assert topic.rows() == [{"id": 5}]


def test_large_patterns_count_toward_the_complexity_limit(new: Callable[[], Subject]) -> None:
    topic, usual = new(), new()
    for subject, pattern, count in [(topic, "(a{999}){99}", 300), (usual, r"^\w{1,64}-", 20)]:
        schema = {"type": "object", "patternProperties": {f"{pattern}{n}": {} for n in range(count)}}
        subject.register(schema, "JSON")
        response = subject.post({**schema, "properties": {f"p{n}": {} for n in range(count)}}, "JSON")
        assert ("too complex to compare" in response.get("message", "")) == (subject is topic)
    [(_, error)] = try_send_table(topic.producer, topic.topic, [{"x": 1}], value_format="json-schema").failed
    assert "the schema is invalid" in str(error)


def test_schema_at_the_maximum_nesting_depth_is_accepted(topic: Subject) -> None:
    schema = '"int"'
    for depth in range(100):
        schema = json.dumps(record(f"R{depth}", x=0)).replace(": 0", f": {schema}")
    topic.send(topic.register(schema), b"\2")
    assert len(topic.rows()) == 1
    assert "nested more than 100 deep" in topic.post(f'{{"type": "array", "items": {schema}}}')["message"]


def test_the_options_of_extension_ranges_are_stored(topic: Subject) -> None:
    for ranges in ("extensions 5, 100 to 200 [verification = UNVERIFIED];", "extensions 5, 100 to 200 [(own) = 1];"):
        topic.register(f'syntax = "proto2"; message M {{ extensions 2; {ranges} }}', "PROTOBUF")
        assert f"extensions 2;\n  {ranges}" in topic.latest()["schema"]


def test_a_schema_above_the_message_size_limit_is_a_client_error(new: Callable[[], Subject]) -> None:
    response = new().post({"type": "object", "description": "x" * 2_000_000}, "JSON")
    assert response["error_code"] == 42209
    assert "max.message.bytes" in response["message"]
