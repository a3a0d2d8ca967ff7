"""Tests that a value's encoding depends only on its own type, and that key encodings stay stable."""

import datetime as dt
import json
import math
import random
import struct
import uuid
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import duckdb
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from support.random_json import random_object
from support.schemas import seeds

EPOCH = dt.datetime(1970, 1, 1)
ZONE = dt.timezone(dt.timedelta(hours=2))


def micros(rng: random.Random) -> dt.timedelta:
    return dt.timedelta(microseconds=rng.randrange(-(10**9), 10**9) * 10 ** rng.randrange(7) * rng.randrange(2))


def double(rng: random.Random) -> float:
    number = rng.choice([struct.unpack("d", rng.randbytes(8))[0], rng.random() * 10.0 ** rng.randint(-9, 20)])
    return float(number) if math.isfinite(number) else 0.0


#: Random value generators. Every library stores each generator's values in a single-typed column.
KINDS: dict[str, Callable[[random.Random], Any]] = {
    "integer": lambda rng: rng.randrange(-(2**63) + 1, 2**63) >> rng.randrange(64),
    "double": double,
    "text": lambda rng: "".join(rng.choices('a"\\\n\x01\x7fä漢', k=rng.randrange(40))),
    "boolean": lambda rng: rng.random() < 0.5,
    "bytes": lambda rng: rng.randbytes(rng.randrange(3)),
    "decimal": lambda rng: Decimal(rng.choice([0, rng.randrange(10**20)])).scaleb(-8),
    "date": lambda rng: dt.date.fromordinal(rng.randint(1, 3_000_000)),
    "time": lambda rng: (EPOCH + micros(rng)).time(),
    "local": lambda rng: EPOCH + micros(rng),
    "moment": lambda rng: (EPOCH + micros(rng)).replace(tzinfo=ZONE),
    "nested": lambda rng: {"at": [EPOCH + micros(rng)], "x": double(rng)},
    "duration": micros,
}


def values(topic: sl.Topic, part: str = "value") -> list[bytes]:
    return list(topic.to_pyarrow()[part].to_pylist())


@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.soak
def test_all_table_types_produce_the_same_bytes(topic: sl.Topic, producer: sl.Producer, seed: int) -> None:
    rng = random.Random(seed)
    rows = [{name: make(rng) for name, make in KINDS.items()} for _ in range(100)]
    table = pa.Table.from_pylist([{**row, "moment": row["moment"].astimezone(dt.UTC)} for row in rows])
    for row in rows:
        producer.send(topic.name, row)
    holders = [rows, table, pd.DataFrame(rows), pd.DataFrame(rows, dtype=object), pl.from_arrow(table)]
    for holder in holders:
        producer.send_table(topic.name, holder)
    written = values(topic)
    assert written[100:] == written[:100] * len(holders)
    # DuckDB has intervals instead of durations.
    producer.send_table(topic.name, duckdb.from_arrow(table.drop_columns("duration")))
    assert values(topic)[-100:] == [value.rpartition(b',"duration"')[0] + b"}" for value in written[:100]]


@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.soak
def test_json_encoding_and_decoding_match_python_json_module(topic: sl.Topic, producer: sl.Producer, seed: int) -> None:
    rng = random.Random(seed)
    rows = [{"any": random_object(rng, 3), "x": rng.choice([double(rng), 1, math.inf])} for _ in range(300)]
    producer.send_table(topic.name, rows, allow_nan=True)
    producer.send_table(topic.name, pd.DataFrame(rows, dtype=object), allow_nan=True)
    expected = [json.dumps(row, ensure_ascii=False, separators=(",", ":")).encode() for row in rows]
    assert values(topic) == expected * 2
    odd = [
        b"-0",
        b"1e400",
        b"[-0.0, NaN]",
        b'"\\ud83d"',
        b'{"a":1,"a":2}',
        "[1]".encode("utf-16"),
        "[1]".encode("utf-8-sig"),
        b"[" * 400 + b"]" * 400,
    ]
    for text in [*expected, *odd, *(json.dumps(row, indent=1).encode() for row in rows)]:
        assert repr(sl.Message("t", 0, 0, value=text).json()) == repr(json.loads(text))
    for text in (b"[1,]", b"007", b'"\n"', b'"\xff"', b"{} {}", b""):
        with pytest.raises(ValueError, match="is not JSON"):
            sl.Message("t", 0, 0, value=text).json()


@pytest.mark.parametrize(
    ("cell", "text"),
    [
        (1e16, "1e+16"),
        (12345678901.5, "12345678901.5"),
        (1.5e-5, "1.5e-05"),
        (np.float32(1.1), "1.1"),
        (np.float32(1e10), "10000000000.0"),
        (np.array([1.1], "float32"), "[1.1]"),
        (np.datetime64("2025-01-01"), '"2025-01-01"'),
        (Decimal("0E-8"), "0.00000000"),
        (Decimal("1E+3"), "1000"),
        (dt.timedelta(0), '"PT0S"'),
        (dt.time(1, 0, 0, 500_000), '"01:00:00.500"'),
        (uuid.UUID(int=7), '"00000000-0000-0000-0000-000000000007"'),
    ],
)
@pytest.mark.filterwarnings("ignore:key. field")
def test_key_encoding_is_stable_for_send_and_send_table(
    topic: sl.Topic, producer: sl.Producer, cell: object, text: str
) -> None:
    producer.send(topic.name, {"v": cell}, key={"k": cell})
    producer.send_table(topic.name, [{"k": cell, "v": cell}], key=["k"], keep=False)
    assert values(topic, "key") == [f'{{"k":{text}}}'.encode()] * 2
    assert values(topic) == [f'{{"v":{text}}}'.encode()] * 2


@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.soak
def test_all_table_types_produce_the_same_keys_as_send(topic: sl.Topic, producer: sl.Producer, seed: int) -> None:
    rng = random.Random(seed)
    rows = [{name: make(rng) for name, make in KINDS.items()} for _ in range(100)]
    table = pa.Table.from_pylist([{**row, "moment": row["moment"].astimezone(dt.UTC)} for row in rows])
    for row in rows:
        producer.send(topic.name, key=row)
    holders = [rows, table, pd.DataFrame(rows), pd.DataFrame(rows, dtype=object), pl.from_arrow(table)]
    for holder in holders:
        producer.send_table(topic.name, holder, key=list(KINDS))

    keys = values(topic, "key")
    assert keys[100:] == keys[:100] * len(holders)


@pytest.mark.parametrize("cells", [(Decimal("1.5"), Decimal("2.25")), ([1], [0.5]), ({"a": 1}, {"b": 1})], ids=str)
def test_key_encoding_that_depends_on_other_rows_raises(
    topic: sl.Topic, producer: sl.Producer, cells: tuple[object, ...]
) -> None:
    frame = pd.DataFrame({"k": cells, "v": 1})
    producer.send_table(topic, frame.iloc[[0, 0]], key=["k"])
    with pytest.raises(ValueError, match="because other rows need that type"):
        producer.send_table(topic, frame, key=["k"])
    assert len(values(topic, "key")) == 2


def test_integer_keys_are_not_widened_to_floats(topic: sl.Topic, producer: sl.Producer) -> None:
    with pytest.raises(ValueError, match=r"3 in field 'k' would be sent as 3\.0"):
        producer.send_table(topic, pd.DataFrame({"k": [3, 0.5], "v": 1}, dtype=object), key="k")


def test_numpy_datetimes_in_mixed_units_are_valid_text_keys(topic: sl.Topic, producer: sl.Producer) -> None:
    rows = [{"k": np.datetime64(text), "n": 0} for text in ("2025-01-01", "2025-01-01T01:02")]
    producer.send_table(topic, [*rows, {"k": np.datetime64("NaT", "h")}], key="k", key_format="text", partition=0)
    assert topic.to_polars()["key"].to_list() == [b"2025-01-01T00:00:00", b"2025-01-01T01:02:00", None]
    far = [{"k": np.datetime64(1, "ns"), "n": 0}, {"k": np.datetime64("9999-12-31")}]
    with pytest.raises(ValueError, match="convert them to text"):
        producer.send_table(topic, far, key="k", key_format="text")


def test_uint64_key_can_be_sent_as_text(topic: sl.Topic, producer: sl.Producer) -> None:
    producer.send_table(topic, [{"k": key, "v": 1} for key in (1, 2**64 - 1, None)], key="k", key_format="text")
    assert values(topic, "key") == [b"1", b"%d" % (2**64 - 1), None]
    with pytest.raises(ValueError, match="do not fit in 64 bits"):
        producer.send_table(topic, [{"k": 2**64, "v": 1}], key="k")


def test_short_strings_escape_every_character_at_every_position(topic: sl.Topic, producer: sl.Producer) -> None:
    letters, characters = "abcdefghijklmnopq", [*map(chr, range(128)), "é", "€", "😀"]
    texts = [
        letters[:at] + character + letters[at:size]
        for size in range(18)
        for at in range(size + 1)
        for character in characters
    ]
    sent = {text: text for text in ["", *texts]}
    producer.send(topic, sent).result()
    assert values(topic) == [json.dumps(sent, ensure_ascii=False, separators=(",", ":")).encode()]


def test_self_referential_object_is_rejected(topic: sl.Topic, producer: sl.Producer) -> None:
    items: list[object] = []
    items.append(items)
    with pytest.raises(RecursionError, match="contains itself"):
        producer.send(topic.name, items)


def test_pandas_nan_is_written_only_with_allow_nan(topic: sl.Topic, producer: sl.Producer) -> None:
    frame = pd.DataFrame({"x": [math.nan], "missing": pd.array([None], "Float64"), "list": [np.float32([1.1, "nan"])]})
    for allow_nan in (True, False):
        producer.send_table(topic.name, frame, allow_nan=allow_nan)
    assert values(topic) == [b'{"x":%s,"missing":null,"list":[1.1,%s]}' % (nan, nan) for nan in (b"NaN", b"null")]


def test_all_header_representations_produce_the_same_headers(topic: sl.Topic, producer: sl.Producer) -> None:
    header = {"key": "a", "value": b"x"}
    rows = [{"h": cell, "v": 1} for cell in ({"a": "x"}, [("a", b"x")], [header], None)]
    for holder in (rows, pd.DataFrame(rows)):
        producer.send_table(topic.name, holder, headers="h")
    producer.send_table(topic.name, topic.to_pandas(), value="value", headers="headers")
    assert topic.to_pyarrow()["headers"].to_pylist() == [[header], [header], [header], []] * 4


@pytest.mark.parametrize(
    "cell",
    [
        dt.datetime.max.replace(tzinfo=dt.timezone(dt.timedelta(hours=-5))),
        dt.datetime.min.replace(tzinfo=ZONE),
        pd.DateOffset(months=14, days=-2),
        pd.DateOffset(hours=-1, seconds=-61),
        pa.MonthDayNano([0, 0, 0]),
        pa.MonthDayNano([0, 1, 5]),
        {"a": 1}.values(),
    ],
    ids=str,
)
def test_python_object_is_encoded_like_its_arrow_column(topic: sl.Topic, producer: sl.Producer, cell: object) -> None:
    for holder in (pa.table({"x": [cell]}), [{"x": cell}]):
        producer.send_table(topic.name, holder)
    from_arrow, from_python = values(topic)
    assert from_python == from_arrow


@pytest.mark.parametrize(("zone", "key"), [("Asia/Tokyo", b"00:00:00Z"), ("+02:00", b"02:00:00+02:00")])
def test_zoned_timestamp_can_be_sent_as_text_key(topic: sl.Topic, producer: sl.Producer, zone: str, key: bytes) -> None:
    table = pa.table({"at": pa.array([0], pa.timestamp("s", zone)), "n": [1]})
    producer.send_table(topic.name, table, key="at", key_format="text")
    assert values(topic, "key") == [b"1970-01-01T" + key]
