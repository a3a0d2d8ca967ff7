"""A schema inferred from Python objects accepts the same application's later objects, even after an upgrade."""

from __future__ import annotations

import dataclasses
import datetime as dt
import enum
import itertools
import json
import math
import types
import uuid
from collections.abc import Callable
from decimal import Decimal

import jsonschema
import numpy as np
import pandas as pd
import polars as pl
import pytest

from support.random_json import plain
from support.schemas import Subject
from support.sending import try_send_table

ID, DAY = uuid.UUID(int=255), dt.date(2025, 1, 1)
both_formats = pytest.mark.parametrize("form", ["avro", "protobuf"])


def send(topic: Subject, form: str, *tables: list[object] | pl.Series) -> list[object]:
    """Send each list or Series as column `x`, and return the topic's entire `x` column."""
    for cells in tables:
        table = cells.to_frame("x") if isinstance(cells, pl.Series) else [{"x": cell} for cell in cells]
        assert topic.producer.send_table(topic.topic, table, value_format=form).failed == []
    return [row["x"] for row in topic.rows()]


def test_inferred_json_schema_accepts_any_sequence_of_value_types(topic: Subject) -> None:
    own = [None, 5, 5.5, "cafe", True, [], [1], ["a"], {}, {"a": 1}, {"a": 0.5, "b": "x"}]
    others = [(DAY, str(DAY)), (b"\1", "01"), (Decimal("1.25"), 1.25), ({1: 2}, {"1": 2}), (math.nan, None)]
    pairs = [*itertools.product([*zip(own, own, strict=True), *others], repeat=2)]
    # The pandas representation of an empty map is an empty list.
    pairs.remove((({1: 2}, {"1": 2}), ([], [])))
    given, expected = (
        [{f"f{index}": pair[turn][side] for index, pair in enumerate(pairs)} for turn in (0, 1, 0, 1)]
        for side in (0, 1)
    )
    assert len(send(topic, "json-schema", *([cell] for cell in given))) == 4
    values, latest = [json.loads(message.value[5:]) for message in topic.messages()], topic.latest()
    assert (values, latest["version"]) == ([{"x": cell} for cell in expected], 2)
    validator = jsonschema.Draft7Validator(json.loads(latest["schema"]))
    assert all(map(validator.is_valid, values))


def test_widening_a_property_keeps_the_other_property_types(topic: Subject) -> None:
    first, later = {"price": 5, "zip": 10115, "day": DAY}, {"price": 5.5, "zip": "SW1", "day": math.nan}
    assert send(topic, "json-schema", [first], [later]) == [first | {"zip": "10115"}, later | {"day": None}]


def test_nested_decimal_can_gain_digits(topic: Subject) -> None:
    cells = [{"price": Decimal(price)} for price in ("9.99", "1.999", "5.5")]
    assert send(topic, "json-schema", *([cell] for cell in cells)) == cells


@pytest.mark.parametrize("method", ["to_pandas", "to_polars", "to_duckdb"])
def test_resent_map_stays_a_json_object(topic: Subject, method: str) -> None:
    send(topic, "json-schema", [{"counts": {101: 2}}])
    frame = getattr(topic.scan(columns=["x"]), method)()
    topic.producer.send_table(topic.topic, frame, value_format="json-schema")
    first, again = topic.messages()
    assert again.value == first.value


def test_duckdb_interval_does_not_turn_durations_into_strings(topic: Subject) -> None:
    send(topic, "json-schema", [{"took": dt.timedelta(hours=1)}])
    with pytest.raises(ValueError, match="the schema has duration"):
        topic.producer.send_table(topic.topic, topic.scan(columns=["x"]).to_duckdb(), value_format="json-schema")


def test_ids_used_as_keys_do_not_create_a_version_per_send(topic: Subject) -> None:
    send(topic, "json-schema", [{"id0": 0}])
    schema = json.loads(topic.latest()["schema"])
    schema["properties"]["x"]["strandline.inferred"] = 255
    topic.register(schema, "JSON")
    cells = [{f"id{index}": index} for index in range(5)]
    texts = send(topic, "json-schema", *([cell] for cell in cells[1:]))
    assert ([*map(json.loads, texts)], topic.latest()["version"]) == (cells, 4)


def test_hundreds_of_optional_keys_keep_their_types(topic: Subject) -> None:
    cells = [{f"p{index}": index} for index in range(300)]
    read = send(topic, "json-schema", cells, cells, [{"further": 1}])
    assert (plain(read), topic.latest()["version"]) == ([*cells, *cells, {"further": 1}], 2)


@both_formats
def test_sparse_keys_stay_aligned_with_their_rows_among_nulls(topic: Subject, form: str) -> None:
    kinds = [lambda index: index, lambda index: index + 0.5, str, lambda index: {"in": index}]
    cells = [
        {"id": index, f"p{index % 200}": kinds[index % 4](index)} if index % 7 else None for index in range(1, 600)
    ]
    assert plain(send(topic, form, cells)) == cells


@both_formats
def test_dicts_with_a_lone_surrogate_are_sent_as_json(topic: Subject, form: str) -> None:
    cells = [{"note": "cut \ud83d"}, {"note": "whole"}]
    with pytest.warns(UserWarning, match="column 'x' is sent as JSON, because UTF-8 cannot encode"):
        assert [*map(json.loads, send(topic, form, cells))] == cells


def test_a_declared_property_is_not_widened(topic: Subject) -> None:
    send(topic, "json-schema", pl.Series([{"price": 5}]))
    report = try_send_table(topic.producer, topic.topic, [{"x": {"price": 5.5}}], value_format="json-schema")
    assert (len(report.failed), topic.latest()["version"]) == (1, 1)


@both_formats
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_string_field_from_previous_release_accepts_the_same_objects(topic: Subject, form: str) -> None:
    cells = [{"id": ID}, [ID], {"hash": 2**63}, [2**70], frozenset([1]), types.MappingProxyType({"a": 1})]
    polars_series = [pl.Series([{"a": 1}], dtype=pl.Object), pl.Series([7], dtype=pl.Int128)]
    texts = send(topic, form, ["0"], *([cell] for cell in cells), *polars_series)
    expected = [0, {"id": str(ID)}, [str(ID)], {"hash": 2**63}, [2**70], [1], {"a": 1}, {"a": 1}, 7]
    assert ([*map(json.loads, texts)], topic.latest()["version"]) == (expected, 1)


@pytest.mark.parametrize(("form", "cell", "text"), [("avro", dt.timedelta(0, 1), "PT1S"), ("protobuf", DAY, str(DAY))])
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_unsupported_type_is_written_as_a_string_field(
    new: Callable[[], Subject], form: str, cell: object, text: str
) -> None:
    for cells in ([cell, math.nan], [cell, pd.NA], pl.Series([cell, None], dtype=pl.Object)):
        assert send(new(), form, cells) == [text, None]


@both_formats
def test_nested_nan_is_null_in_every_optional_field(topic: Subject, form: str) -> None:
    full = {"count": 2**60 + 1, "note": "a", "flag": True, "user": {"id": 1}, "size": 0.5}
    gaps = dict.fromkeys(full, math.nan)
    assert repr(send(topic, form, [full, gaps], [full], [gaps])) == repr([full, dict.fromkeys(full)] * 2)


def test_nested_nan_does_not_set_the_type_of_a_new_field(topic: Subject) -> None:
    assert send(topic, "avro", [{"note": math.nan}], [{"note": "a"}]) == [{"note": None}, {"note": "a"}]


def test_nan_in_non_nullable_field_stays_nan_or_fails_the_row(topic: Subject) -> None:
    topic.register('syntax = "proto3"; message Row { repeated double x = 1; repeated int64 y = 2; }', "PROTOBUF")
    cells = [1.0, math.nan]
    assert repr(send(topic, "protobuf", [cells], [np.array(cells)])) == repr([cells] * 2)
    frame = pd.DataFrame({"x": [np.array(cells)] * 2, "y": [[1], [1, math.nan]]})
    assert [row for row, _ in try_send_table(topic.producer, topic.topic, frame, value_format="protobuf").failed] == [1]


@both_formats
def test_nested_floats_of_mixed_widths_stay_numbers(topic: Subject, form: str) -> None:
    cells = [{"v": np.float32(1.5)}, {"v": 0.25}, {"v": 0}]
    assert send(topic, form, cells) == cells


def test_whole_decimal_does_not_widen_an_integer_property(topic: Subject) -> None:
    assert repr(send(topic, "json-schema", [{"n": 1}], [{"n": Decimal(2)}])) == repr([{"n": 1}, {"n": 2}])


@both_formats
def test_bytes_dict_keys_become_field_names(topic: Subject, form: str) -> None:
    assert send(topic, form, [{b"id": 1}], [{"id": 2}]) == [{"id": 1}, {"id": 2}]


@both_formats
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_decimals_mixed_with_integers_can_gain_digits(topic: Subject, form: str) -> None:
    assert send(topic, form, [Decimal("1.5"), 0], [Decimal("1.25"), 0]) == ["1.5", "0", "1.25", "0"]


@both_formats
@pytest.mark.parametrize("short", [np.float16, np.float32])
def test_nan_among_float16_or_float32_stays_nan(topic: Subject, form: str, short: type) -> None:
    assert repr(send(topic, form, [short(1), math.nan])) == "[1.0, nan]"


@both_formats
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_infinity_among_strings_is_preserved(topic: Subject, form: str) -> None:
    assert send(topic, form, [["a"]], [["a", -math.inf]])[1] == ["a", "-Infinity"]


@pytest.mark.parametrize("form", ["avro", "json-schema"])
def test_nan_among_decimals_is_null(topic: Subject, form: str) -> None:
    assert send(topic, form, [Decimal("1.5"), Decimal("NaN"), pd.NA]) == [Decimal("1.5"), None, None]


def test_all_nan_column_does_not_widen_a_property(topic: Subject) -> None:
    assert send(topic, "json-schema", [[0.5]], [math.nan]) == [[0.5], None]


def test_thousands_of_rare_keys_are_not_inferred_as_properties(topic: Subject) -> None:
    assert send(topic, "json-schema", [{f"id{index}": 1} for index in range(2_001)])[0] == '{"id0":1}'


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_large_integer_mixed_with_a_float_keeps_its_digits(topic: Subject, form: str) -> None:
    assert send(topic, form, [2**60 + 1, math.nan])[0] == str(2**60 + 1)


def test_numpy_uint64_is_written_as_protobuf_unsigned_integer(topic: Subject) -> None:
    assert send(topic, "protobuf", [np.uint64(2**63), np.uint64(1)], [np.uint64(2)]) == [2**63, 1, 2]


@both_formats
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_string_field_accepts_numpy_arrays_mixed_with_lists(topic: Subject, form: str) -> None:
    assert send(topic, form, ["[]"], [np.ones(1), [0.5]]) == ["[]", "[1.0]", "[0.5]"]


@both_formats
def test_key_as_bytes_in_some_dicts_and_str_in_others_keeps_values(topic: Subject, form: str) -> None:
    cells = [{f"f{index}": row for index in range(7) if row >> index & 1} for row in range(1, 128)]
    with_bytes_keys = [{name.encode(): part for name, part in cell.items()} for cell in cells]
    assert plain(send(topic, form, cells, cells + with_bytes_keys)) == cells * 3


@both_formats
def test_dict_with_the_same_key_as_bytes_and_str_is_rejected(topic: Subject, form: str) -> None:
    with pytest.raises(ValueError, match="'id' both as text and as bytes"):
        send(topic, form, [{"id": 0}], [{"id": 1, b"id": 2}])


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
@pytest.mark.parametrize("place", [lambda cell: cell, lambda cell: [cell], lambda cell: {"in": cell}])
def test_later_dicts_stay_structs_after_an_empty_first_dict(
    topic: Subject, form: str, place: Callable[[object], object]
) -> None:
    assert send(topic, form, [place({})], [place({"a": 1})]) == [place({"a": None}), place({"a": 1})]


def test_a_decimal_with_more_digits_than_the_first_stays_a_number(topic: Subject) -> None:
    prices = [Decimal(10), Decimal("9.99")]
    assert send(topic, "json-schema", prices[:1], prices[1:]) == prices
    assert send(topic, "json-schema", topic.scan().to_polars()["x"]) == prices * 2


@pytest.mark.filterwarnings("ignore:field .* is text")
def test_uint64_in_polars_object_column_keeps_its_digits_in_avro(topic: Subject) -> None:
    assert send(topic, "avro", pl.Series([np.uint64(2**63)], dtype=pl.Object)) == [str(2**63)]


@pytest.mark.parametrize("form", ["json", "json-schema"])
def test_bytes_dict_keys_in_pandas_are_decoded_as_utf8(topic: Subject, form: str) -> None:
    frame = pd.DataFrame([{"x": {b"a": [{"é".encode(): 1}]}}])
    topic.producer.send_table(topic.topic, frame, value_format=form)
    assert topic.messages()[0].value.endswith('{"x":{"a":[{"é":1}]}}'.encode())


@pytest.mark.matrix
@pytest.mark.parametrize(
    "place", [lambda cell: {"zip": cell}, lambda cell: [cell], lambda cell: [{"to": {"zip": cell}}]]
)
@pytest.mark.parametrize("days", [["10115", 10117], ["true", "x", False], [{"a": "5"}, {"a": 5}, {"a": "5"}, 7]])
@pytest.mark.filterwarnings("ignore:the text")
def test_string_reads_the_same_across_versions_and_resends_unchanged(
    topic: Subject, place: Callable[[object], object], days: list[object]
) -> None:
    cells = [*map(place, [*days, days[0]])]
    read = send(topic, "json-schema", *([cell] for cell in cells))
    assert read[0] == read[-1]
    topic.producer.send_table(topic.topic, topic.scan(columns=["x"]), value_format="json-schema")
    assert [json.loads(message.value[5:])["x"] for message in topic.messages()] == cells * 2


@pytest.mark.parametrize("form", ["json", "json-schema", "avro", "protobuf"])
def test_sending_mixed_type_scan_column_to_another_topic_warns(new: Callable[[], Subject], form: str) -> None:
    source, target = new(), new()
    send(source, "json-schema", ["5", 5])
    with pytest.warns(UserWarning, match="written as strings"):
        target.producer.send_table(target.topic, source.scan(columns=["x"]), value_format=form)


@pytest.mark.parametrize("own", [DAY, b"a"])
def test_string_in_a_date_or_bytes_property_warns(topic: Subject, own: object) -> None:
    with pytest.warns(UserWarning, match="the column has text, but the schema has"):
        send(topic, "json-schema", [own], [own, "cafe"])


def test_matching_dataclass_or_enum_does_not_widen_a_property(topic: Subject) -> None:
    line, two = dataclasses.make_dataclass("Line", ["n"]), enum.Enum("Count", {"TWO": 2})(2)
    assert send(topic, "json-schema", [{"n": 1}], [{"n": two}], [line(3)]) == [{"n": 1}, {"n": 2}, {"n": 3}]


@pytest.mark.parametrize(("small", "read"), [(np.uint64(1), int), (1, str), (-1, str)])
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_large_uint64_mixed_with_small_integer_is_written_as_protobuf(
    topic: Subject, small: object, read: type
) -> None:
    assert send(topic, "protobuf", [np.uint64(2**63), small]) == [read(2**63), read(small)]


def test_column_of_only_decimal_nan_is_null(topic: Subject) -> None:
    assert send(topic, "avro", [Decimal("1.5")], [Decimal("NaN")]) == [Decimal("1.5"), None]


@pytest.mark.parametrize("form", ["json", "json-schema"])
@pytest.mark.parametrize(("other", "name"), [(b"\xff", "ff"), (b"\n\0", "0a00"), (1, "1"), ("1", "1")])
def test_bytes_dict_keys_stay_hex_unless_all_keys_are_text_bytes(
    topic: Subject, form: str, other: object, name: str
) -> None:
    topic.producer.send_table(topic.topic, pd.DataFrame([{"x": {b"1": 1, other: 2}}]), value_format=form)
    assert topic.messages()[0].value.endswith(f'{{"x":{{"31":1,"{name}":2}}}}'.encode())


def test_unused_schema_version_does_not_change_how_strings_are_read(topic: Subject) -> None:
    send(topic, "json-schema", ["10115"])
    schema = json.loads(topic.latest()["schema"])
    schema["properties"]["x"]["type"].append("integer")
    topic.register(schema, "JSON")
    assert send(topic, "json-schema") == ["10115"]
