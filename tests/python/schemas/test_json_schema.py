"""JSON Schema values: distinct valid values remain distinguishable, and invalid rows are not sent."""

import json
from datetime import date
from decimal import Decimal
from typing import Any

import jsonschema
import pyarrow as pa
import pytest

import strandline as sl
from support.schemas import Subject
from support.sending import try_send_table


def with_x(x: Any, **keywords: Any) -> dict[str, Any]:
    """Return the JSON Schema of an object with the property `x`."""
    return {"type": "object", "properties": {"x": x}, **keywords}


def send(topic: Subject, form: str, *rows: dict[str, Any]) -> list[str]:
    """Send rows, and return the errors of those that failed."""
    sent = try_send_table(topic.producer, topic.topic, pa.Table.from_pylist(list(rows)), value_format=form)
    return [str(error) for _, error in sent.failed]


@pytest.mark.parametrize(
    ("kind", "values", "read"),
    [
        ({"type": ["string", "integer"]}, [5, "5", "a"], ["5", '"5"', "a"]),
        ({}, [{"a": 1}, '{"a":1}', "null", None], ['{"a":1}', r'"{\"a\":1}"', '"null"', None]),
        ({"enum": ["1", "true"]}, ["1", "true"], ["1", "true"]),
        (
            {"type": "array", "prefixItems": [{"type": "string"}], "items": {"type": "integer"}},
            [["a", 1]],
            [["a", "1"]],
        ),
        ({"properties": {"y": {"type": "integer"}}}, [{"y": 1}, 5, "5"], ['{"y":1}', "5", '"5"']),
        ({"type": "integer"}, [1, 1.5e22], ["1", "1.5e+22"]),
    ],
)
def test_distinct_valid_values_remain_distinguishable(
    topic: Subject, kind: Any, values: list[Any], read: list[Any]
) -> None:
    topic.send(topic.register(with_x(kind), "JSON"), *(json.dumps({"x": value}).encode() for value in values))
    assert [row["x"] for row in topic.rows()] == read


def test_empty_schema_reads_objects_and_scalars(topic: Subject) -> None:
    topic.send(topic.register({}, "JSON"), b'{"a": 1}', b"5")
    assert topic.rows() == [{"a": 1, "value": None}, {"a": None, "value": 5}]


def test_non_string_value_in_a_string_property_raises(topic: Subject) -> None:
    topic.send(topic.register(with_x({"type": "string"}), "JSON"), b'{"x":"5"}', b'{"x":5}', b'{"x":{"a":1}}')
    with pytest.raises(sl.KafkaError, match=r'offset 1 .* x: 5 does not satisfy "type"'):
        topic.rows()
    assert topic.rows(errors="null") == [{"x": "5"}, {"x": None}, {"x": None}]


@pytest.mark.parametrize("other", [with_x({"type": "array", "items": {"type": "string"}}), {"type": "object"}])
def test_string_is_not_decoded_as_another_versions_bytes(topic: Subject, other: Any) -> None:
    raw = with_x({"type": "array", "items": {"type": "string", "strandline.type": "bytes"}})
    topic.send(topic.register(raw, "JSON"), *[b'{"x":["01"]}'] * 400)
    # This record is outside the sample.
    topic.send(topic.register(other, "JSON", f"other-{topic.name}"), b'{"x":["cafe"]}')
    topic.send(topic.register(raw, "JSON"), *[b'{"x":["01"]}'] * 1700)
    assert topic.rows()[399:401] == [{"x": ["01"]}, {"x": ["cafe"]}]


def test_numbers_in_values_keep_full_precision(topic: Subject) -> None:
    price = {"type": "number", "strandline.type": "decimal(20,2)"}
    number = topic.register(
        {"properties": {"x": {"type": "number"}, "prices": {"type": "array", "items": price}}}, "JSON"
    )
    topic.send(number, b'{"x":0.1,"prices":[0.10]}', b'{"x":1.000000000000000001}')
    assert [row["x"] for row in topic.rows()] == ["0.1", "1.000000000000000001"]
    topic.send(number, b'{"x":1e400}')
    assert [message.decode() for message in topic.messages()] == [
        {"x": 0.1, "prices": [Decimal("0.10")]},
        {"x": Decimal("1.000000000000000001")},
        {"x": Decimal("1e400")},
    ]


def test_numbers_in_schema_keywords_are_stored_with_full_precision(topic: Subject) -> None:
    maximum = "99999999999999999999.99"
    topic.register(json.dumps(with_x({"maximum": 0}, additionalProperties=False)).replace("0", maximum), "JSON")
    [error] = send(topic, "json-schema", {"x": Decimal(maximum), "y": 1}, {"x": Decimal(maximum) * 2, "y": 1})
    assert ("maximum" in error, maximum in topic.latest()["schema"], topic.latest()["version"]) == (True, True, 2)


@pytest.mark.parametrize(
    ("schema", "valid", "invalid"),
    [
        (with_x({"multipleOf": 5}), 10, 7),
        (with_x({"if": {"minimum": 5}, "then": {"maximum": 6}}), 4, 7),
        (with_x({"dependentRequired": {"a": ["b"]}, "type": "object"}), None, {"a": 1}),
        (with_x({"type": "array", "contains": {"const": 1}}), [2, 1], [2]),
        (with_x({"propertyNames": {"maxLength": 1}}), None, {"ab": 1}),
        (with_x({"allOf": [{"prefixItems": [{}]}], "unevaluatedItems": False}), [1], [1, 2]),
        (with_x({"unevaluatedProperties": False}), None, {"a": 1}),
        (
            with_x({"minimum": 0, "exclusiveMinimum": True}, **{"$schema": "http://json-schema.org/draft-04/schema#"}),
            1,
            0,
        ),
        (with_x({"pattern": "^(?!a)[a-c]+$"}), "ba", "ab"),
        (with_x({"maximum": 2**53}), 2**53, 2**53 + 1),
    ],
)
def test_an_invalid_row_is_not_sent(topic: Subject, schema: Any, valid: Any, invalid: Any) -> None:
    topic.register(schema, "JSON")
    assert len(send(topic, "json-schema", {"x": valid}, {"x": invalid})) == 1
    oracle = jsonschema.validators.validator_for(schema)(schema)
    assert [oracle.is_valid(json.loads(message.value[5:])) for message in topic.messages()] == [True]


DRAFT_2020 = {"$schema": "https://json-schema.org/draft/2020-12/schema"}
ITEM = {"$dynamicAnchor": "item", "type": "integer", "minimum": 0}


@pytest.mark.parametrize(
    ("x", "keywords", "values"),
    [
        ({"type": "string", "pattern": r"^(?!tmp)(\w)\1"}, {}, ["aab", "abb", "tmp", "ttt"]),
        ({"type": "string", "pattern": r"^\<\w+\>$", "examples": "<b>"}, {}, ["<a>", "a"]),
        (
            {"$ref": "#/definitions/Page<Größe 1>"},
            {"definitions": {"Page<Größe 1>": {"type": "integer", "minimum": 1}}},
            [1, 0],
        ),
        ({"type": "string", "maxLength": 1}, {}, ["\U0001f375", "e\u0301", ""]),
        ({"type": "number", "multipleOf": 0.5, "exclusiveMaximum": 2}, {}, [1.5, 1.25, 2.0]),
        ({"type": "array", "items": {"type": "number"}, "uniqueItems": True}, {}, [[1.0, 2.0], [1.0, 1.0]]),
        (
            {"type": "integer", "if": {"minimum": 10}, "then": {"multipleOf": 10}, "else": {"not": {"const": 3}}},
            {},
            [20, 21, 3, 4],
        ),
        (
            {"type": "array", "items": {"type": "integer"}, "contains": {"const": 1}, "minContains": 2},
            DRAFT_2020,
            [[1, 1], [1, 2]],
        ),
        ({"type": "integer", "$dynamicRef": "#item"}, {**DRAFT_2020, "$defs": {"item": ITEM}}, [1, -1]),
        (
            {"type": "integer", "$ref": "#even"},
            {**DRAFT_2020, "$defs": {"e": {"$anchor": "even", "multipleOf": 2}}},
            [2, 3],
        ),
        ({"type": "string", "format": "email", "minLength": 2}, {}, ["not an address", "x"]),
    ],
)
def test_validation_agrees_with_the_reference_implementation(
    topic: Subject, x: Any, keywords: dict[str, Any], values: list[Any]
) -> None:
    schema = with_x(x, **keywords)
    topic.register(schema, "JSON")
    oracle = jsonschema.validators.validator_for(schema, jsonschema.Draft7Validator)(schema)
    expected = [oracle.is_valid({"x": value}) for value in values]
    assert set(expected) == {True, False}
    assert [not send(topic, "json-schema", {"x": value}) for value in values] == expected


@pytest.mark.parametrize("draft", [{}, {"$schema": "http://json-schema.org/draft-07/schema#"}], ids=["default", "7"])
@pytest.mark.parametrize("siblings", [{"maximum": 5}, {"allOf": [{"maximum": 5}]}], ids=["keyword", "allOf"])
def test_keywords_beside_a_reference_apply_as_in_confluent_kafka(
    topic: Subject, draft: dict[str, str], siblings: dict[str, Any]
) -> None:
    count = {"type": "integer", "minimum": 0}
    schema = with_x({"$ref": "#/definitions/count", **siblings}, definitions={"count": count}, **draft)
    topic.register(schema, "JSON")
    # confluent-kafka chooses its validator like this.
    oracle = jsonschema.validators.validator_for(schema)(schema)
    for value in (-1, 3, 6):
        assert (not send(topic, "json-schema", {"x": value})) == oracle.is_valid({"x": value}), value


def test_a_hyphen_after_a_class_escape_is_literal(topic: Subject) -> None:
    topic.register(with_x({"type": "string", "pattern": r"^[\w-\.]+@shop$"}), "JSON")
    assert len(send(topic, "json-schema", {"x": "ada-b.c@shop"}, {"x": "ada b@shop"})) == 1


def test_a_price_is_a_multiple_of_a_cent(topic: Subject) -> None:
    topic.register(with_x({"type": "number", "multipleOf": 0.01}), "JSON")
    assert send(topic, "json-schema", *({"x": cents / 100} for cents in range(3000))) == []
    assert len(send(topic, "json-schema", {"x": 19.995})) == 1


def test_nested_one_of_is_rejected_without_exponential_blowup(topic: Subject) -> None:
    choices = {f"d{n}": {"oneOf": [{"$ref": f"#/definitions/d{n + 1}"}] * 2} for n in range(40)}
    topic.register(with_x({"$ref": "#/definitions/d0"}, definitions={**choices, "d40": {}}), "JSON")
    [error] = send(topic, "json-schema", {"x": 1})
    assert "too complex to check" in error


def test_maps_and_dates_round_trip_and_infinity_fails_its_row(topic: Subject) -> None:
    maps = pa.array([[("a", 1), ("b", 2)]] * 2, pa.map_(pa.string(), pa.int32()))
    table = pa.table({"map": maps, "day": pa.array([0, 0], pa.date64()), "x": [[0.5], [float("inf")]]})
    [(_, error)] = try_send_table(topic.producer, topic.topic, table, value_format="json-schema").failed
    assert "infinite" in str(error)
    assert topic.rows() == [{"map": [("a", 1), ("b", 2)], "day": date(1970, 1, 1), "x": [0.5]}]


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        (with_x({"type": "string", "pattern": "^https?://.{1,2000}$"}), {"x": "https://shop.test/tea"}),
        (with_x({"type": "string", "pattern": r"^\p{Lu}[\p{L} .'-]{1,49}$"}), {"x": "Åre"}),
        ({"$defs": {"Part": with_x({"$ref": "#/$defs/Part"})}, "$ref": "#/$defs/Part"}, {"x": {"x": {}}}),
        (with_x({"type": "string", "required": True}), {"x": "tea"}),
    ],
    ids=["long repetition", "repeated Unicode class", "recursive model", "required as in draft 3"],
)
def test_valid_schemas_accept_their_values(topic: Subject, schema: dict[str, Any], value: dict[str, Any]) -> None:
    assert topic.producer.send(topic.topic, value, value_format="json-schema", schema=schema).result().offset == 0
