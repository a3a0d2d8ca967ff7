"""A subject that Python's objects have made takes the later objects of the same program, also after an upgrade."""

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

ID, DAY = uuid.UUID(int=255), dt.date(2025, 1, 1)
both_formats = pytest.mark.parametrize("form", ["avro", "protobuf"])


def send(topic: Subject, form: str, *tables: list[object] | pl.Series) -> list[object]:
    """Send each as the column `x`, and return that column of the topic."""
    for cells in tables:
        table = cells.to_frame("x") if isinstance(cells, pl.Series) else [{"x": cell} for cell in cells]
        assert topic.producer.send_table(topic.topic, table, value_format=form).failed == []
    return [row["x"] for row in topic.rows()]


def test_the_json_schema_of_dicts_takes_each_kind_after_each_other(topic: Subject) -> None:
    own = [None, 5, 5.5, "cafe", True, [], [1], ["a"], {}, {"a": 1}, {"a": 0.5, "b": "x"}]
    others = [(DAY, str(DAY)), (b"\1", "01"), (Decimal("1.25"), 1.25), ({1: 2}, {"1": 2}), (math.nan, None)]
    pairs = [*itertools.product([*zip(own, own, strict=True), *others], repeat=2)]
    # pandas has an empty map as an empty list.
    pairs.remove((({1: 2}, {"1": 2}), ([], [])))
    given, expected = (
        [{f"f{at}": pair[turn][side] for at, pair in enumerate(pairs)} for turn in (0, 1, 0, 1)] for side in (0, 1)
    )
    assert len(send(topic, "json-schema", *([cell] for cell in given))) == 4
    values, latest = [json.loads(message.value[5:]) for message in topic.messages()], topic.latest()
    assert (values, latest["version"]) == ([{"x": cell} for cell in expected], 2)
    validator = jsonschema.Draft7Validator(json.loads(latest["schema"]))
    assert all(map(validator.is_valid, values))


def test_a_wider_property_keeps_the_types_that_still_hold(topic: Subject) -> None:
    first, later = {"price": 5, "zip": 10115, "day": DAY}, {"price": 5.5, "zip": "SW1", "day": math.nan}
    assert send(topic, "json-schema", [first], [later]) == [first | {"zip": "10115"}, later | {"day": None}]


def test_a_decimal_within_a_dict_may_get_more_digits(topic: Subject) -> None:
    cells = [{"price": Decimal(price)} for price in ("9.99", "1.999", "5.5")]
    assert send(topic, "json-schema", *([cell] for cell in cells)) == cells


@pytest.mark.parametrize("method", ["to_pandas", "to_polars", "to_duckdb"])
def test_a_map_that_is_sent_back_stays_an_object(topic: Subject, method: str) -> None:
    send(topic, "json-schema", [{"counts": {101: 2}}])
    frame = getattr(topic.scan(columns=["x"]), method)()
    topic.producer.send_table(topic.topic, frame, value_format="json-schema")
    first, again = topic.messages()
    assert again.value == first.value


def test_an_interval_does_not_make_text_of_earlier_durations(topic: Subject) -> None:
    send(topic, "json-schema", [{"took": dt.timedelta(hours=1)}])
    with pytest.raises(ValueError, match="the schema has duration"):
        topic.producer.send_table(topic.topic, topic.scan(columns=["x"]).to_duckdb(), value_format="json-schema")


def test_ids_as_names_do_not_make_a_version_for_each_table(topic: Subject) -> None:
    send(topic, "json-schema", [{"id0": 0}])
    schema = json.loads(topic.latest()["schema"])
    schema["properties"]["x"]["strandline.inferred"] = 255
    topic.register(schema, "JSON")
    cells = [{f"id{at}": at} for at in range(5)]
    texts = send(topic, "json-schema", *([cell] for cell in cells[1:]))
    assert ([*map(json.loads, texts)], topic.latest()["version"]) == (cells, 4)


def test_hundreds_of_optional_names_keep_their_types(topic: Subject) -> None:
    cells = [{f"p{at}": at} for at in range(300)]
    read = send(topic, "json-schema", cells, cells, [{"further": 1}])
    assert (plain(read), topic.latest()["version"]) == ([*cells, *cells, {"further": 1}], 2)


@both_formats
def test_sparse_names_keep_their_rows_beside_gaps(topic: Subject, form: str) -> None:
    kinds = [lambda at: at, lambda at: at + 0.5, str, lambda at: {"in": at}]
    cells = [{"id": at, f"p{at % 200}": kinds[at % 4](at)} if at % 7 else None for at in range(1, 600)]
    assert plain(send(topic, form, cells)) == cells


@both_formats
def test_half_a_character_within_dicts_is_kept_as_json(topic: Subject, form: str) -> None:
    cells = [{"note": "cut \ud83d"}, {"note": "whole"}]
    with pytest.warns(UserWarning, match="column 'x' is sent as JSON, because UTF-8 cannot encode"):
        assert [*map(json.loads, send(topic, form, cells))] == cells


def test_a_declared_property_is_not_widened(topic: Subject) -> None:
    send(topic, "json-schema", pl.Series([{"price": 5}]))
    report = topic.producer.send_table(topic.topic, [{"x": {"price": 5.5}}], value_format="json-schema")
    assert (len(report.failed), topic.latest()["version"]) == (1, 1)


@both_formats
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_the_field_of_text_of_the_last_release_takes_the_objects_that_made_it(topic: Subject, form: str) -> None:
    cells = [{"id": ID}, [ID], {"hash": 2**63}, [2**70], frozenset([1]), types.MappingProxyType({"a": 1})]
    of_polars = [pl.Series([{"a": 1}], dtype=pl.Object), pl.Series([7], dtype=pl.Int128)]
    texts = send(topic, form, ["0"], *([cell] for cell in cells), *of_polars)
    expected = [0, {"id": str(ID)}, [str(ID)], {"hash": 2**63}, [2**70], [1], {"a": 1}, {"a": 1}, 7]
    assert ([*map(json.loads, texts)], topic.latest()["version"]) == (expected, 1)


@pytest.mark.parametrize(("form", "cell", "text"), [("avro", dt.timedelta(0, 1), "PT1S"), ("protobuf", DAY, str(DAY))])
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_they_get_a_field_of_text_if_the_format_lacks_their_type(
    new: Callable[[], Subject], form: str, cell: object, text: str
) -> None:
    for cells in ([cell, math.nan], [cell, pd.NA], pl.Series([cell, None], dtype=pl.Object)):
        assert send(new(), form, cells) == [text, None]


@both_formats
def test_nan_within_a_dict_is_null_in_each_optional_field(topic: Subject, form: str) -> None:
    full = {"count": 2**60 + 1, "note": "a", "flag": True, "user": {"id": 1}, "size": 0.5}
    gaps = dict.fromkeys(full, math.nan)
    assert repr(send(topic, form, [full, gaps], [full], [gaps])) == repr([full, dict.fromkeys(full)] * 2)


def test_nan_within_a_dict_gives_no_type_to_a_new_field(topic: Subject) -> None:
    assert send(topic, "avro", [{"note": math.nan}], [{"note": "a"}]) == [{"note": None}, {"note": "a"}]


def test_nan_is_a_number_or_fails_its_row_where_null_is_impossible(topic: Subject) -> None:
    topic.register('syntax = "proto3"; message Row { repeated double x = 1; repeated int64 y = 2; }', "PROTOBUF")
    cells = [1.0, math.nan]
    assert repr(send(topic, "protobuf", [cells], [np.array(cells)])) == repr([cells] * 2)
    frame = pd.DataFrame({"x": [np.array(cells)] * 2, "y": [[1], [1, math.nan]]})
    assert [row for row, _ in topic.producer.send_table(topic.topic, frame, value_format="protobuf").failed] == [1]


@both_formats
def test_floats_of_several_sizes_within_dicts_are_numbers(topic: Subject, form: str) -> None:
    cells = [{"v": np.float32(1.5)}, {"v": 0.25}, {"v": 0}]
    assert send(topic, form, cells) == cells


def test_a_whole_decimal_leaves_a_property_of_integers_as_it_is(topic: Subject) -> None:
    assert repr(send(topic, "json-schema", [{"n": 1}], [{"n": Decimal(2)}])) == repr([{"n": 1}, {"n": 2}])


@both_formats
def test_bytes_are_names_of_fields(topic: Subject, form: str) -> None:
    assert send(topic, form, [{b"id": 1}], [{"id": 2}]) == [{"id": 1}, {"id": 2}]


@both_formats
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_decimals_with_integers_may_get_more_digits(topic: Subject, form: str) -> None:
    assert send(topic, form, [Decimal("1.5"), 0], [Decimal("1.25"), 0]) == ["1.5", "0", "1.25", "0"]


@both_formats
@pytest.mark.parametrize("short", [np.float16, np.float32])
def test_nan_beside_short_floats_stays_a_number(topic: Subject, form: str, short: type) -> None:
    assert repr(send(topic, form, [short(1), math.nan])) == "[1.0, nan]"


@both_formats
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_an_infinite_number_among_texts_is_not_lost(topic: Subject, form: str) -> None:
    assert send(topic, form, [["a"]], [["a", -math.inf]])[1] == ["a", "-Infinity"]


@pytest.mark.parametrize("form", ["avro", "json-schema"])
def test_nan_among_decimals_is_null(topic: Subject, form: str) -> None:
    assert send(topic, form, [Decimal("1.5"), Decimal("NaN"), pd.NA]) == [Decimal("1.5"), None, None]


def test_nan_alone_widens_no_property(topic: Subject) -> None:
    assert send(topic, "json-schema", [[0.5]], [math.nan]) == [[0.5], None]


def test_thousands_of_rare_names_get_no_properties(topic: Subject) -> None:
    assert send(topic, "json-schema", [{f"id{at}": 1} for at in range(2_001)])[0] == '{"id0":1}'


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_a_large_id_beside_a_float_keeps_its_digits(topic: Subject, form: str) -> None:
    assert send(topic, form, [2**60 + 1, math.nan])[0] == str(2**60 + 1)


def test_hashes_of_numpy_are_unsigned_integers(topic: Subject) -> None:
    assert send(topic, "protobuf", [np.uint64(2**63), np.uint64(1)], [np.uint64(2)]) == [2**63, 1, 2]


@both_formats
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_a_field_of_text_takes_arrays_beside_lists(topic: Subject, form: str) -> None:
    assert send(topic, form, ["[]"], [np.ones(1), [0.5]]) == ["[]", "[1.0]", "[0.5]"]


@both_formats
def test_a_name_as_bytes_in_some_dicts_and_as_text_in_others_keeps_its_values(topic: Subject, form: str) -> None:
    cells = [{f"f{at}": row for at in range(7) if row >> at & 1} for row in range(1, 128)]
    of_bytes = [{name.encode(): part for name, part in cell.items()} for cell in cells]
    assert plain(send(topic, form, cells, cells + of_bytes)) == cells * 3


@both_formats
def test_a_dict_with_one_name_as_bytes_and_as_text_is_refused(topic: Subject, form: str) -> None:
    with pytest.raises(ValueError, match="'id' both as text and as bytes"):
        send(topic, form, [{"id": 0}], [{"id": 1, b"id": 2}])


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
@pytest.mark.parametrize("place", [lambda it: it, lambda it: [it], lambda it: {"in": it}])
def test_an_empty_first_dict_leaves_later_ones_structs(
    topic: Subject, form: str, place: Callable[[object], object]
) -> None:
    assert send(topic, form, [place({})], [place({"a": 1})]) == [place({"a": None}), place({"a": 1})]


def test_a_decimal_with_more_digits_than_the_first_stays_a_number(topic: Subject) -> None:
    prices = [Decimal(10), Decimal("9.99")]
    assert send(topic, "json-schema", prices[:1], prices[1:]) == prices
    assert send(topic, "json-schema", topic.scan().to_polars()["x"]) == prices * 2


@pytest.mark.filterwarnings("ignore:field .* is text")
def test_a_hash_among_the_objects_of_polars_keeps_its_digits_in_avro(topic: Subject) -> None:
    assert send(topic, "avro", pl.Series([np.uint64(2**63)], dtype=pl.Object)) == [str(2**63)]


@pytest.mark.parametrize("form", ["json", "json-schema"])
def test_bytes_as_names_in_pandas_are_text_as_for_pyarrow(topic: Subject, form: str) -> None:
    frame = pd.DataFrame([{"x": {b"a": [{"é".encode(): 1}]}}])
    topic.producer.send_table(topic.topic, frame, value_format=form)
    assert topic.messages()[0].value.endswith('{"x":{"a":[{"é":1}]}}'.encode())


@pytest.mark.parametrize("place", [lambda it: {"zip": it}, lambda it: [it], lambda it: [{"to": {"zip": it}}]])
@pytest.mark.parametrize("days", [["10115", 10117], ["true", "x", False], [{"a": "5"}, {"a": 5}, {"a": "5"}, 7]])
@pytest.mark.filterwarnings("ignore:the text")
def test_a_string_has_one_text_under_all_versions_and_is_sent_back_as_it_was(
    topic: Subject, place: Callable[[object], object], days: list[object]
) -> None:
    cells = [*map(place, [*days, days[0]])]
    read = send(topic, "json-schema", *([cell] for cell in cells))
    assert read[0] == read[-1]
    topic.producer.send_table(topic.topic, topic.scan(columns=["x"]), value_format="json-schema")
    assert [json.loads(message.value[5:])["x"] for message in topic.messages()] == cells * 2


@pytest.mark.parametrize("form", ["json", "json-schema", "avro", "protobuf"])
def test_values_of_any_type_that_another_topic_gets_as_text_warn(new: Callable[[], Subject], form: str) -> None:
    source, target = new(), new()
    send(source, "json-schema", ["5", 5])
    with pytest.warns(UserWarning, match="written as strings"):
        target.producer.send_table(target.topic, source.scan(columns=["x"]), value_format=form)


@pytest.mark.parametrize("own", [DAY, b"a"])
def test_text_among_the_values_of_a_marked_property_warns(topic: Subject, own: object) -> None:
    with pytest.warns(UserWarning, match="the column has text, but the schema has"):
        send(topic, "json-schema", [own], [own, "cafe"])


def test_a_dataclass_or_an_enum_that_fits_widens_no_property(topic: Subject) -> None:
    line, two = dataclasses.make_dataclass("Line", ["n"]), enum.Enum("Count", {"TWO": 2})(2)
    assert send(topic, "json-schema", [{"n": 1}], [{"n": two}], [line(3)]) == [{"n": 1}, {"n": 2}, {"n": 3}]


@pytest.mark.parametrize(("small", "read"), [(np.uint64(1), int), (1, str), (-1, str)])
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_a_large_hash_beside_a_small_number_fits_protobuf(topic: Subject, small: object, read: type) -> None:
    assert send(topic, "protobuf", [np.uint64(2**63), small]) == [read(2**63), read(small)]


def test_a_decimal_nan_alone_is_null(topic: Subject) -> None:
    assert send(topic, "avro", [Decimal("1.5")], [Decimal("NaN")]) == [Decimal("1.5"), None]


@pytest.mark.parametrize("form", ["json", "json-schema"])
@pytest.mark.parametrize(("other", "name"), [(b"\xff", "ff"), (b"\n\0", "0a00"), (1, "1"), ("1", "1")])
def test_names_in_pandas_stay_hexadecimal_unless_all_are_text(
    topic: Subject, form: str, other: object, name: str
) -> None:
    topic.producer.send_table(topic.topic, pd.DataFrame([{"x": {b"1": 1, other: 2}}]), value_format=form)
    assert topic.messages()[0].value.endswith(f'{{"x":{{"31":1,"{name}":2}}}}'.encode())


def test_a_version_without_records_leaves_declared_strings_as_they_are(topic: Subject) -> None:
    send(topic, "json-schema", ["10115"])
    schema = json.loads(topic.latest()["schema"])
    schema["properties"]["x"]["type"].append("integer")
    topic.register(schema, "JSON")
    assert send(topic, "json-schema") == ["10115"]
