"""Each Python object is encoded according to its own type and its field's type, regardless of other rows."""

from __future__ import annotations

import datetime as dt
import enum
import io
import itertools
import json
import math
import random
import uuid
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import duckdb
import fastavro
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from google.protobuf import json_format

import strandline as sl
from strandline._sending.objects import Typed
from support.random_json import plain
from support.schemas import Subject, avro, logical, record, seeds
from support.sending import try_send_table

EVENTS = [record("Placed", item="long", note=("string", "none")), record("Cancelled", reason="string")]
#: Maps each field to its Avro type and to values that fastavro accepts for it.
AVRO: dict[str, tuple[Any, list[Any]]] = {
    "any": (["null", "string", "long", "boolean", "double"], [None, "5", 5, True, 0.5]),
    "event": (EVENTS, [{"item": 1}, {"item": 2, "note": "a"}, {"reason": "late"}]),
    "labels": ({"type": "map", "values": ["null", "long", "string"]}, [{}, {"b": 1, "a": None}, {"a": "x", "b": 2}]),
    "ids": ({"type": "map", "values": "long"}, [{f"id{number}": number} for number in range(1_000)]),
    "items": ({"type": "array", "items": ["long", *[event["name"] for event in EVENTS]]}, [[], [1, {"reason": ""}]]),
    "id": (logical("string", "uuid"), [uuid.UUID(int=7)]),
    "size": (("long", 7), [1, ...]),
}
PROTO = """syntax = "proto3"; message Row { map<string, Line> lines = 1; map<int32, string> names = 2; Line line = 3;
    repeated double sizes = 4; uint64 id = 5; message Line { int64 count = 1; string note = 2; } }"""
PROTOBUF: dict[str, list[Any]] = {
    "lines": [{}, {"a": {"count": 1}}, {"b": {"note": "x"}}],
    "names": [{}, {1: "a"}, ...],
    "line": [{}, {"count": 2}, {"note": "y", "count": 3}, None],
    "sizes": [[], [1, 0.5], [2]],
    "id": [1, 2**64 - 1, ...],
}


def random_rows(seed: int, choices: dict[str, list[Any]], count: int) -> list[dict[str, Any]]:
    """Return `count` random rows. Choosing `...` omits the field."""
    rng = random.Random(seed)
    rows = ({name: rng.choice(own) for name, own in choices.items()} for _ in range(count))
    return [{name: cell for name, cell in row.items() if cell is not ...} for row in rows]


def sent(topic: Subject, form: str, *holders: Any) -> list[bytes]:
    """Send each table, and return all of the topic's values without their schema ID prefix."""
    for holder in holders:
        assert topic.producer.send_table(topic.topic, holder, value_format=form).failed == []
    return [message.value[5:] for message in topic.messages()]


@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.soak
def test_avro_encoding_of_dicts_matches_fastavro(topic: Subject, seed: int) -> None:
    schema = record("Row", **{name: kind for name, (kind, _) in AVRO.items()})
    topic.register(schema)
    rows = random_rows(seed, {name: choices for name, (_, choices) in AVRO.items()}, 200)
    frame = pd.DataFrame([{"size": 7} | row for row in rows], dtype=object)
    polars_frame = pl.DataFrame([pl.Series(name, frame[name].tolist(), pl.Object) for name in frame])
    written = sent(topic, "avro", rows, frame, polars_frame, *([row] for row in rows[:10]))
    assert written == [avro(schema, row) for row in rows * 3 + rows[:10]]
    assert topic.latest()["version"] == 1


@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.soak
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_protobuf_encoding_of_dicts_matches_the_protobuf_library(topic: Subject, seed: int) -> None:
    topic.register(PROTO, "PROTOBUF")
    rows, message = random_rows(seed, PROTOBUF, 50), topic.message("Row")
    written = sent(topic, "protobuf", rows, *([row] for row in rows[:10]))
    assert [message.FromString(value[1:]) for value in written] == [message(**row) for row in rows + rows[:10]]
    scan = topic.scan(columns=list(PROTOBUF))
    again = sent(topic, "protobuf", scan.to_pandas(), scan.to_polars())
    read = [json_format.MessageToDict(message.FromString(value[1:])) for value in again]
    assert (read[60:], topic.latest()["version"]) == (read[:60] * 2, 1)


FEATURES = {f"f{index}": [index, ...] for index in range(12)}


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
def test_dicts_with_many_key_combinations_share_one_struct_type(topic: Subject, form: str) -> None:
    cells = random_rows(0, FEATURES | {"note": ["a", None, ...]}, 300)
    assert Typed(form == "json-schema", False).column(cells).type.num_fields == 13
    rows = [{"x": cell} for cell in [{}, None, *cells]]
    written = sent(topic, form, rows, *(rows[start : start + 50] for start in range(0, len(rows), 50)))
    assert (written[: len(rows)], topic.latest()["version"]) == (written[len(rows) :], 1)
    assert plain(topic.rows()) == plain(rows * 2)


def test_field_missing_from_every_union_branch_adds_a_version(topic: Subject) -> None:
    topic.register(EVENTS)
    sent(topic, "avro", [{"item": 1}, {"item": 2, "further": 3}])
    assert topic.latest()["version"] == 2


def test_sparse_dicts_are_written_to_the_matching_record_or_map(topic: Subject) -> None:
    shared = dict.fromkeys(FEATURES, ("long", -1))
    events = [record("Placed", **shared, item="long", why=("long", 0)), record("Left", **shared, why="string")]
    schema = record("Row", event=events, labels={"type": "map", "values": "long"})
    topic.register(schema)
    own = itertools.cycle([{"item": 1}, {"why": "late"}])
    rows = [{"event": cell | next(own), "labels": cell} for cell in random_rows(0, FEATURES, 300)]
    assert (sent(topic, "avro", rows), topic.latest()["version"]) == ([avro(schema, row) for row in rows], 1)


@pytest.mark.parametrize("values", ["long", ["null", "long"], "int64"], ids=str)
def test_map_does_not_inherit_keys_from_other_rows(topic: Subject, values: Any) -> None:
    form, labels = "protobuf" if values == "int64" else "avro", {"type": "map", "values": values}
    messages = """syntax = "proto3"; message Row { map<string, int64> own = 1; repeated Item items = 2; }
        message Item { map<string, int64> inner = 1; }"""
    schema = record("Row", own=labels, items={"type": "array", "items": record("Item", inner=labels)})
    topic.register(schema if form == "avro" else messages, form.upper())
    rows = [{"own": cell, "items": [{"inner": cell}]} for cell in ({"a": 1}, {"b": 0}, {}, {"a": 2, "b": 3})]
    table = pa.Table.from_pylist(rows)
    holders = [table, pl.from_arrow(table), duckdb.from_arrow(table), table.to_pandas(types_mapper=pd.ArrowDtype)]
    alone = sent(topic, form, *([row] for row in rows))
    assert sent(topic, form, *holders) == alone * 5


def test_dict_keeps_null_map_values_but_arrow_struct_drops_them(topic: Subject) -> None:
    inner = record("Inner", labels={"type": "map", "values": ["null", "long"]})
    topic.register(schema := record("Row", objects=inner, structs="Inner"))
    cell = {"labels": {"a": 1, "b": None}}
    frame = pd.DataFrame({"objects": [cell], "structs": pd.arrays.ArrowExtensionArray(pa.array([cell]))})
    assert sent(topic, "avro", frame) == [avro(schema, {"objects": cell, "structs": {"labels": {"a": 1}}})]


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
def test_inferred_schema_covers_the_fields_of_all_dicts(topic: Subject, form: str) -> None:
    rows = [{"tags": ["new"], "user": {"id": 1}}, {"tags": [], "user": {"name": "a", "id": 0.5}}]
    later = [{"tags": [], "user": {"age": 3}}, {"tags": [], "user": {"age": 4, "name": "b"}}]
    sent(topic, form, rows, later)
    assert (plain(topic.rows()), topic.latest()["version"]) == (rows + later, 2)


@pytest.mark.parametrize("form", ["avro", "protobuf"])
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_string_field_accepts_objects_of_mixed_types(topic: Subject, form: str) -> None:
    columns = [[[1, "a"]], [{"a": 1}, {"a": "x"}], [{1: 2}], [1, 2.5], [np.ones((1, 1))], [2**70], [Decimal("1.5"), 0]]
    sent(topic, form, *(pd.DataFrame({"x": pd.Series(cells, dtype=object)}) for cells in columns))
    texts = ['[1,"a"]', '{"a":1}', '{"a":"x"}', '{"1":2}', "1", "2.5", "[[1.0]]", str(2**70), "1.5", "0"]
    assert (topic.rows(), topic.latest()["version"]) == ([{"x": text} for text in texts], 1)


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
@pytest.mark.parametrize("known", [uuid.UUID(int=5), uuid.UUID(int=255)])
def test_uuid_is_written_to_a_string_field_in_canonical_form(topic: Subject, form: str, known: uuid.UUID) -> None:
    texts, uuids = ({"id": cell, "ids": [cell], "user": {"id": cell}} for cell in (str(known), known))
    sent(topic, form, [texts], [uuids], [uuids, texts], pd.DataFrame([uuids]))
    assert (topic.rows(), topic.latest()["version"]) == ([texts] * 5, 1)


@pytest.mark.parametrize(("form", "prices"), [("avro", ["1.50", "0"]), ("json-schema", [Decimal("1.50"), 0])])
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_an_integer_among_decimals_or_times_keeps_its_digits(topic: Subject, form: str, prices: list[object]) -> None:
    sent(topic, form, pd.DataFrame({"price": [Decimal("1.50"), 0], "at": [dt.datetime(2024, 1, 1), 1704067200000]}))
    assert [row["price"] for row in topic.rows()] == prices
    assert topic.rows()[1]["at"] == "1704067200000"


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
def test_empty_untyped_table_registers_no_schema(topic: Subject, form: str) -> None:
    sent(topic, form, [], [{"id": 1}], [], (), pd.DataFrame(columns=["note"]))
    assert topic.producer.send_table(topic.topic, [], key="id", key_format="text", value_format=form).rows == 0
    assert (topic.rows(), topic.latest()["version"]) == ([{"id": 1}], 1)


@pytest.mark.parametrize("form", ["avro", "protobuf"])
def test_decimal_is_accepted_by_numeric_field_only_if_lossless(topic: Subject, form: str) -> None:
    sums = duckdb.sql("select sum(i) as n, sum(i * 1.10) as x, [n] as ns, 'a' as further from range(5) t(i)")
    sent(topic, form, [{"n": 1, "x": 0.5, "ns": [1]}], sums, sums.pl(), sums.to_arrow_table().to_pylist())
    assert topic.rows()[1:] == [{"n": 10, "x": 11.0, "ns": [10], "further": "a"}] * 3
    cells = [(0, "0"), (2**63, "1"), (-100, "-9.99"), (1, "0.12345678901234567891"), (1, 2**53 + 1)]
    rows = [{"n": Decimal(n), "x": Decimal(x)} for n, x in cells]
    assert [row for row, _ in try_send_table(topic.producer, topic.topic, rows, value_format=form).failed] == [1, 3, 4]
    assert [(row["n"], row["x"]) for row in topic.rows()[4:]] == [(0, 0), (-100, -9.99)]


@pytest.mark.parametrize("first", [1, 0.5, [0.5]], ids=str)
def test_decimals_keep_their_type_if_compatibility_allows_it(topic: Subject, first: object) -> None:
    topic.ask("PUT", f"/config/{topic.name}", compatibility="NONE")
    number = Decimal(2**70 + 1)
    row = {"x": [number] if isinstance(first, list) else number}
    values = sent(topic, "avro", [{"x": first}], [row])
    assert values[1] == avro(json.loads(topic.latest()["schema"]), row)


NOON = dt.datetime(2025, 1, 1, 12, 0, 0, 500_000)
UTC_NOON = NOON.replace(tzinfo=dt.UTC)


@pytest.mark.parametrize("form", ["avro", "protobuf"])
def test_int_enums_and_mixed_naive_and_aware_times_keep_their_type(topic: Subject, form: str) -> None:
    plain = {"n": 1, "at": UTC_NOON, "all": [UTC_NOON]}
    sent(topic, form, [{"n": enum.IntEnum("State", "NEW").NEW, "at": NOON, "all": [NOON]}, plain], [plain])
    assert topic.rows() == [plain] * 3


@pytest.mark.parametrize("form", ["avro", "protobuf"])
@pytest.mark.parametrize("gap", [pd.NA, pd.NaT, math.nan], ids=str)
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_missing_value_markers_among_objects_are_written_as_null(topic: Subject, form: str, gap: object) -> None:
    sent(topic, form, [{"old": "true"}], [{"old": True, "new": True}, {"old": gap, "new": gap}])
    assert topic.rows()[1:] == [{"old": "true", "new": True}, {"old": None, "new": None}]


@pytest.mark.parametrize(
    ("cells", "of_pandas", "form", "expected"),
    [
        ([np.float32(9.99), 0.5], False, "json", "9.989999771118164"),
        ([np.float32(9.99), 0.5], True, "avro", "9.989999771118164"),
        ([3, 0.5], True, "avro", "3"),
        ([1e-7, pd.NA], False, "json", "1e-07"),
        ([NOON, math.nan], False, "json", '"2025-01-01T12:00:00.500"'),
        ([NOON, pd.NaT], False, "json", '"2025-01-01T12:00:00.500"'),
        ([{"at": pd.Timestamp(1)}], True, "json", '{"at":"1970-01-01T00:00:00.000000001"}'),
        ([np.ma.array([1, 2], mask=[0, 1])], False, "json", "[1,null]"),
        ([NOON, pd.Timestamp(1)], False, "avro", '"2025-01-01T12:00:00.500"'),
    ],
)
def test_mixed_type_keys_have_a_stable_spelling(
    topic: Subject, cells: list[object], of_pandas: bool, form: str, expected: str
) -> None:
    rows = [{"k": cell, "n": 0} for cell in cells]
    data = pd.DataFrame(rows, dtype=object) if of_pandas else rows
    topic.producer.send_table(topic.topic, data, key=["k"], keep=False, value_format=form, partition=0)
    assert topic.cluster.topic(topic.topic).to_polars()["key"][0].decode() == f'{{"k":{expected}}}'


@pytest.mark.parametrize("key", [{"at": pd.Timestamp(1)}, [NOON, pd.Timestamp(1)], {"all": [pd.Timedelta(1)]}], ids=str)
def test_a_nested_key_that_loses_nanoseconds_raises(topic: Subject, key: object) -> None:
    with pytest.raises(ValueError, match="without its nanoseconds"):
        topic.producer.send_table(topic.topic, [{"k": key, "n": 0}], key=["k"], keep=False, value_format="avro")


def test_decimals_mixed_with_other_numbers_match_a_double_field(topic: Subject) -> None:
    sent(topic, "avro", [{"x": 0.5}], *([{"x": other}, {"x": Decimal("2.5")}] for other in (1, 1.5)))
    assert [row["x"] for row in topic.rows()] == [0.5, 1, 2.5, 1.5, 2.5]


def test_sending_a_scan_raises_at_an_unsampled_field_that_avro_cannot_name(topic: Subject) -> None:
    source = topic.cluster.create_topic(f"{topic.name}-source")
    for number in range(9_000):
        topic.producer.send(source, {"a": number} | ({"no name of Avro": 1} if number == 2_500 else {}))
    topic.producer.flush()
    with pytest.raises(ValueError, match="no name of Avro"):
        sent(topic, "avro", source.scan(value_format="json", columns=["value"]))


@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
def test_sending_mixed_type_values_scanned_as_strings_warns(topic: Subject, form: str) -> None:
    topic.send_json({"a": 5}, {"a": "n/a"})
    with pytest.warns(UserWarning, match='"a" has values of several types as text'):
        sent(topic, form, topic.cluster.topic(topic.topic).to_pyarrow(value_format="json", columns=["value"]))


@pytest.mark.filterwarnings("ignore:field .* is text")
def test_decimal_uses_the_union_branch_that_keeps_all_its_digits(topic: Subject) -> None:
    kinds = ["long", "double", logical("bytes", "decimal", precision=9, scale=2)]
    schema, rows = (
        record("Row", x=kinds, y=["double", "string"]),
        [{"x": Decimal(2), "y": y} for y in (Decimal(1) / 3, "a")],
    )
    topic.register(schema)
    assert sent(topic, "avro", rows) == [avro(schema, row | {"y": str(row["y"])}) for row in rows]


@pytest.mark.parametrize(("unit", "own"), [("date", 0), ("timestamp-millis", 10**3), ("local-timestamp-micros", 10**6)])
def test_timestamp_in_the_wrong_unit_is_rejected(topic: Subject, unit: str, own: int) -> None:
    kind = logical("long" if own else "int", unit)
    schema = record("Row", trip=["null", record("Trip", stops={"type": "array", "items": ["null", kind]})])
    topic.register(schema)
    for factor in (0, 1, 10**3, 10**6, 10**9) if own else (0, 1):
        number = (1_700_000_000 if own else 20200102) * factor
        rows = [{"trip": {"stops": [7, number]}}] * 2
        if factor in (0, own):
            assert sent(topic, "avro", rows, pl.DataFrame(rows))[-4:] == [avro(schema, rows[0])] * 4
            continue
        for table in (rows, pl.DataFrame(rows)):
            with pytest.raises(sl.errors.InvalidRequestError, match=r"field trip\.stops is read as"):
                topic.producer.send_table(topic.topic, table, value_format="avro")


@pytest.mark.parametrize("form", ["json", "avro", "protobuf", "json-schema"])
def test_pandas_arrays_become_lists_and_numpy_ints_become_ints(topic: Subject, form: str) -> None:
    arrays = {"texts": pd.array(["a", "b"]), "kinds": pd.Categorical(["x"]), "ns": pd.array([1]), "at": pd.Index([2])}
    rows = [arrays | {"id": number} for number in (np.int64(1), np.uint64(1))]
    sent(topic, form, rows, pd.DataFrame(rows, dtype=object))
    expected = {"texts": ["a", "b"], "kinds": ["x"], "ns": [1], "at": [2], "id": 1}
    assert topic.rows("json" if form == "json" else "schema") == [expected] * 4


def test_incompatible_version_error_names_the_column(topic: Subject) -> None:
    with pytest.raises(sl.errors.SchemaRegistryError, match=r'field "note" of \w+: the column is Int64'):
        sent(topic, "avro", [{"note": "a"}], [{"note": 5}])
    local, zoned = ([{"at": pd.Timestamp("2026-01-01", tz=zone)}] for zone in (None, "Asia/Tokyo"))
    with pytest.raises(ValueError, match="long with local-timestamp"):
        sent(topic, "avro", local, zoned)


@pytest.mark.parametrize("form", ["avro", "protobuf"])
def test_bytes_mixed_with_strings_are_hex_encoded_with_a_warning(topic: Subject, form: str) -> None:
    with pytest.warns(UserWarning, match="field x mixes bytes with other types") as warned:
        sent(topic, form, [{"x": "a"}], [{"x": b"a"}, {"x": "a"}])
    assert ([row["x"] for row in topic.rows()], len(warned)) == (["a", "61", "a"], 1)


def test_untyped_property_accepts_any_value(topic: Subject) -> None:
    topic.register({"type": "object", "properties": {"x": {}}, "additionalProperties": False}, "JSON")
    assert sent(topic, "json-schema", [{"x": {"a": b"\1"}}], [{"x": [2**70, "a"]}]) == [
        b'{"x":{"a":"01"}}',
        b'{"x":[%d,"a"]}' % 2**70,
    ]


@pytest.mark.parametrize(
    ("form", "kind", "schema"),
    [
        ("avro", "AVRO", record("Row", id="long", note=["null", "string"], flag=["null", "boolean"])),
        (
            "protobuf",
            "PROTOBUF",
            "message R {required int64 id = 1; optional string note = 2; optional bool flag = 3;}",
        ),
        (
            "json-schema",
            "JSON",
            {"type": "object", "properties": {"note": {"type": "string"}, "flag": {"type": "boolean"}}},
        ),
    ],
)
def test_all_null_column_matches_any_optional_field(topic: Subject, form: str, kind: str, schema: Any) -> None:
    topic.register(schema, kind)
    text = "id,note,flag\n1,,\n"
    relation = duckdb.sql("select 1 as id, null as note, null as flag")
    sent(topic, form, pd.read_csv(io.StringIO(text)), pl.read_csv(text.encode()), relation)
    assert (plain(topic.rows()), topic.latest()["version"]) == ([{"id": 1}] * 3, 1)
    # A non-null value after the first batch fails its row instead of being dropped.
    batches = pl.DataFrame({"id": 1, "note": [None, 0.5], "flag": None}).to_arrow().to_reader(1)
    assert [row for row, _ in try_send_table(topic.producer, topic.topic, batches, value_format=form).failed] == [1]


def test_pandas_nan_is_null_only_in_nullable_fields(new: Callable[[], Subject]) -> None:
    frame, topics = pd.DataFrame({"x": [math.nan], "y": [math.nan]}), [new(), new()]
    schema = record("Row", x="double", y=["null", "double"])
    topics[0].register(schema)
    topics[1].register('syntax = "proto3"; message Row { double x = 1; optional double y = 2; }', "PROTOBUF")
    [value], _ = map(sent, topics, ["avro", "protobuf"], [frame] * 2, strict=True)
    read = [fastavro.schemaless_reader(io.BytesIO(value), schema), *topics[1].rows()]
    assert repr(read) == repr([{"x": math.nan, "y": None}] * 2)
