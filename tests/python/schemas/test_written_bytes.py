"""DataFrames encode to the bytes in `written_bytes.json`, whether the schema is inferred or declared.

To record new cases, run `PYTHONPATH=tests python tests/python/schemas/test_written_bytes.py`.
"""

from __future__ import annotations

import datetime as dt
import json
import math
import uuid
from decimal import Decimal
from pathlib import Path
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest

import strandline as sl
from support.schemas import Subject, logical, record
from support.sending import try_send_table

STORED = Path(__file__).with_name("written_bytes.json")
NOON = dt.datetime(2026, 3, 2, 12, 0, 0, 500_000)
BEFORE_1970 = dt.datetime(1960, 1, 1, 0, 0, 1, 250_000)
PAIRS = [[("a", 1), ("b", -2)], []]

# Each test column is an Arrow array, a pandas Series or a list of Python objects.
COLUMNS: dict[str, Any] = {
    "bool": pa.array([True, False, None]),
    "int8": pa.array([-128, 127, None], pa.int8()),
    "int32": pa.array([-(2**31), 7, None], pa.int32()),
    "int64": pa.array([-(2**63), 2**63 - 1, 0, 1, None]),
    "uint32": pa.array([2**32 - 1, 0], pa.uint32()),
    "uint64": pa.array([2**64 - 1, 1], pa.uint64()),
    "float32": pa.array([9.99, -0.0, math.inf, None], pa.float32()),
    "float64": pa.array([9.99, 2.0, 1e300, math.nan, None]),
    "text": pa.array(["", "RED", "é" * 70, None]),
    "text view": pa.array(["RED", "a text of more than twelve bytes"], pa.string_view()),
    "dictionary": pa.array(["RED", "BLUE", None]).dictionary_encode(),
    "bytes": pa.array([b"", b"abcd", b"\xff\0", None]),
    "uuid": [uuid.UUID(int=255), None],
    "date": pa.array([dt.date(1, 1, 1), dt.date(2026, 3, 2), None]),
    "date64": pa.array([dt.date(2026, 3, 2)], pa.date64()),
    "time32": pa.array([dt.time(23, 59, 59)], pa.time32("s")),
    "time64": pa.array([dt.time(0, 0, 0, 1), dt.time(1), None]),
    "seconds": pa.array([dt.datetime(2026, 3, 2)], pa.timestamp("s")),
    "local time": pa.array([NOON, BEFORE_1970, dt.datetime(9999, 1, 1), None]),
    "zoned time": pa.array([NOON, BEFORE_1970], pa.timestamp("ms", "Asia/Tokyo")),
    "nanoseconds": pa.array([1, -1], pa.timestamp("ns", "UTC")),
    "duration": pa.array([dt.timedelta(seconds=-1.5), dt.timedelta(days=2), None]),
    "decimal": pa.array([Decimal("-1.50"), Decimal("1.28"), Decimal(0), None], pa.decimal128(9, 2)),
    "whole decimal": pa.array([Decimal(10**37), Decimal(5)], pa.decimal128(38, 0)),
    "wide decimal": pa.array([Decimal("1.5")], pa.decimal256(50, 1)),
    "nulls": pa.nulls(2),
    "numbers": pa.array([[1, -1, 300], [], [None], None]),
    "texts": pa.array([["a", ""], []]),
    "vectors": pa.array([[0.5, 9.99]], pa.list_(pa.float32(), 2)),
    "map": pa.array([*PAIRS, None], pa.map_(pa.string(), pa.int64())),
    "map of integers": pa.array([[(1, 2)]], pa.map_(pa.int32(), pa.int64())),
    "entries": pa.array([[{"key": "a", "value": 1}], []]),
    "pairs": [[["a", 1]], [["b", 2], ["c", 3]]],
    "struct": pa.array([{"a": 1, "b": "x"}, {"a": None, "b": None}, {"a": 2}, None]),
    "structs": pa.array([[{"a": 1, "at": NOON}], []]),
    "dicts": [{"a": 1}, {"b": "x"}, {"a": 2, "b": None}, {}, None],
    "mixed": [1, "a", 0.5, True, None],
    "gaps": [{"a": math.nan}, {"a": 1}],
    "NaN of pandas": pd.Series([0.5, math.nan, 2.0]),
}
COLORS = {"type": "enum", "name": "Color", "symbols": ["BLUE", "RED"]}
# Pairs of an already registered field type and the name of the column to send to that field.
AVRO_FIELDS: list[tuple[Any, str]] = [
    ("int", "int64"),
    (["null", "long"], "float64"),
    ("float", "float64"),
    ("double", "NaN of pandas"),
    ("double", "decimal"),
    ("string", "bytes"),
    (["null", "string"], "mixed"),
    (COLORS, "dictionary"),
    (logical("long", "timestamp-millis"), "local time"),
    (logical("int", "date"), "seconds"),
    (logical("bytes", "decimal", precision=6, scale=3), "decimal"),
    (["null", "float", "string", "double", "long", "boolean"], "mixed"),
    (["double", "int", "long"], "int64"),
    ({"type": "map", "values": "long"}, "pairs"),
    ({"type": "map", "values": "long"}, "entries"),
    ({"type": "map", "values": ["null", "long", "string"]}, "dicts"),
    ({"type": "map", "values": ["null", "long", "string"]}, "struct"),
    (["null", record("Inner", b=(["string", "null"], "none"), a=("long", 7))], "dicts"),
]
PROTOBUF_FIELDS = [
    ("sint32", "int64"),
    ("optional fixed64", "float64"),
    ("double", "NaN of pandas"),
    ("Color", "int8"),
    ("optional Color", "dictionary"),
    ("google.protobuf.Int64Value", "int64"),
    ("Empty", "bool"),
    ("repeated sfixed32", "numbers"),
    ("map<string, int32>", "pairs"),
    ("optional string", "mixed"),
]
PROTO = """syntax = "proto3"; import "google/protobuf/wrappers.proto";
    message Row { %s x = 1; message Empty {} } enum Color { BLUE = 0; RED = 1; }"""
# Maps each case to its format, its column name, and the registered field type (`None` to infer the schema).
CASES: dict[str, tuple[Any, str, Any]] = {
    f"{form}: {name}": (form, name, None) for form in ("avro", "protobuf") for name in COLUMNS
}
for form, fields in [("avro", AVRO_FIELDS), ("protobuf", PROTOBUF_FIELDS)]:
    for number, (field, name) in enumerate(fields):
        CASES[f"{form}: {name} in field {number}"] = form, name, field


def table_of(cells: Any) -> Any:
    if isinstance(cells, list):
        return pd.DataFrame({"x": pd.Series(cells, dtype=object)})
    return pd.DataFrame({"x": cells}) if isinstance(cells, pd.Series) else pa.table({"x": cells})


def written(topic: Subject, case: str, **options: Any) -> list[str | None] | None:
    """Return each row's encoded bytes in hex, without the schema ID prefix.

    A row that fails is `None`. If the whole column is rejected, the result is `None`.
    """
    form, column, _ = CASES[case]
    table, source = table_of(COLUMNS[column]), topic.cluster.topic(topic.topic)
    start = source.latest_offsets()
    try:
        failed = {row for row, _ in try_send_table(topic.producer, source, table, value_format=form, **options).failed}
    except ValueError:
        return None
    values = iter(source.scan(start).to_pyarrow()["value"].to_pylist())
    return [None if row in failed else next(values)[5:].hex() for row in range(len(table))]


def inferred(topic: Subject, case: str) -> list[str | None] | None:
    form, _, field = CASES[case]
    if field is not None:
        topic.register(record("Row", x=field) if form == "avro" else PROTO % field, form.upper())
    return written(topic, case)


@pytest.mark.parametrize("case", CASES)
@pytest.mark.filterwarnings("ignore:field .* is text")
def test_dataframe_encoding_matches_the_recorded_bytes(topic: Subject, case: str) -> None:
    expected = json.loads(STORED.read_text())[case]
    assert inferred(topic, case) == expected
    _, column, field = CASES[case]
    if expected is not None and field is None and isinstance(COLUMNS[column], pa.Array):
        assert written(topic, case, schema=topic.latest()["schema"]) == expected


if __name__ == "__main__":
    stored = json.loads(STORED.read_text()) if STORED.exists() else {}
    with sl.Cluster(schema_registry=True) as cluster, cluster.producer(linger_ms=0) as producer:
        for case in CASES:
            if case not in stored:
                stored[case] = inferred(Subject(cluster, producer), case)
    lines = [f"{json.dumps(case)}: {json.dumps(values)}" for case, values in stored.items()]
    STORED.write_text("{\n" + ",\n".join(lines) + "\n}\n")
