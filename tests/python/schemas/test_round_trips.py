"""Data sent with `send_table` round-trips, with both the sync and the async producer."""

import asyncio
import datetime as dt
import json
import time
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import HealthCheck, Phase, given, settings, strategies as st

from support.schemas import Subject, record
from support.sending import try_send_table

UTC = st.just(dt.UTC)
NANOSECONDS = st.integers(-(2**62), 2**62).map(lambda nanos: nanos // 10 * 10 + 1)
# The Arrow type and value strategy of each kind of column. Strings are kept too short to be parsed as dates.
KINDS: list[tuple[pa.DataType, st.SearchStrategy[Any]]] = [
    (pa.int64(), st.integers(-(2**63), 2**63 - 1)),
    (pa.float64(), st.floats(allow_nan=False, allow_infinity=False)),
    (pa.bool_(), st.booleans()),
    (pa.string(), st.text(max_size=9)),
    (pa.date32(), st.dates()),
    (pa.timestamp("us"), st.datetimes()),
    (pa.timestamp("us", "UTC"), st.datetimes(timezones=UTC)),
    (pa.timestamp("ns"), NANOSECONDS),
]


@st.composite
def frames(draw: st.DrawFn) -> pa.Table:
    count = draw(st.integers(1, 5))
    times = st.datetimes(dt.datetime(2002, 1, 1), dt.datetime(2024, 1, 1), timezones=UTC)
    columns = {"id": pa.array(range(count)), "at": pa.array([draw(times) for _ in range(count)])}
    for number, (kind, cells) in enumerate(draw(st.lists(st.sampled_from(KINDS), max_size=6))):
        # The first value is never null, because an all-null column has no type in JSON.
        columns[f"c{number}"] = pa.array([draw(cells), *(draw(st.none() | cells) for _ in range(count - 1))], kind)
    return pa.table(columns)


@pytest.mark.parametrize("form", ["json", "avro"])
@settings(
    max_examples=25, deadline=None, suppress_health_check=list(HealthCheck), derandomize=True, phases=[Phase.generate]
)
@given(frame=frames(), key_format=st.sampled_from(["binary", "text"]))
def test_table_round_trips_unchanged(new: Callable[[], Subject], form: Any, frame: pa.Table, key_format: Any) -> None:
    own = new()
    topic = own.cluster.create_topic(f"{own.topic}-kept", retention_ms=-1)
    own.producer.send_table(topic, frame, key="id", key_format=key_format, timestamp="at", keep=True, value_format=form)
    back = topic.to_pyarrow(value_format="auto", parse_dates=True, columns=["value"], binary="small")
    assert (back.schema, back) == (frame.schema, frame)


@pytest.mark.parametrize("options", [{}, {"value_format": "avro"}, {"schema": {"id": pa.int64(), "at": pa.int64()}}])
def test_keep_leaves_key_and_timestamp_fields_in_dict_values(topic: Subject, options: dict[str, Any]) -> None:
    rows = [{"id": 1, "at": time.time_ns() // 10**6 - 5_000}]

    async def send_later() -> None:
        async with topic.cluster.async_producer() as producer:
            await producer.send_table(topic.topic, rows, key="id", timestamp="at", keep=True, **options)

    topic.producer.send_table(topic.topic, rows, key="id", timestamp="at", keep=True, **options)
    asyncio.run(send_later())
    assert topic.rows("auto") == rows * 2
    assert [message.timestamp for message in topic.messages()] == [rows[0]["at"]] * 2


def test_sync_and_async_producers_keep_a_rare_field_of_a_scan(new: Callable[[], Subject]) -> None:
    source, copy = new(), new()
    source.producer.send_table(source.topic, pa.table({"id": range(700)}))
    source.send_json({"id": 700, "coupon": "SPRING"})
    source.producer.send_table(source.topic, pa.table({"id": range(701, 3000)}))
    scan = source.scan("json", columns=["value"])

    async def send_later() -> None:
        async with copy.cluster.async_producer() as producer:
            await producer.send_table(copy.topic, scan)

    copy.producer.send_table(copy.topic, scan)
    asyncio.run(send_later())
    assert [row["id"] for row in copy.rows("json") if row["coupon"]] == [700, 700]


@pytest.mark.parametrize("form", ["json", "avro", "protobuf"])
def test_tombstone_rows_need_no_value_columns(topic: Subject, form: Any) -> None:
    rows = [{"id": "a", "gone": True}, {"id": "b", "gone": False}]
    tables: list[Any] = [rows, pa.Table.from_pylist(rows)]
    for table in tables:
        [(row, error)] = try_send_table(
            topic.producer, topic.topic, table, key="id", keep=False, tombstones="gone", value_format=form
        ).failed
        assert (row, "no column is left for the value" in str(error)) == (1, True)
    assert [(message.key, message.value) for message in topic.messages()] == [(b"a", None)] * 2


def test_a_declared_float32_keeps_its_digits_in_json(topic: Subject) -> None:
    schema = pa.schema({"price": pa.float32(), "sizes": pa.list_(pa.float32())})
    row = {"price": 9.99, "sizes": [0.1]}
    topic.producer.send_table(topic.topic, pa.Table.from_pylist([row], schema), schema=schema)
    numpy_row = {"price": np.float32(9.99), "sizes": np.array([0.1], np.float32)}
    topic.producer.send(topic.topic, numpy_row, schema=schema).result()
    assert [json.loads(message.value) for message in topic.messages()] == [row] * 2


def test_large_decimal_is_accepted_as_double_only_if_digits_match(topic: Subject) -> None:
    topic.register(record("Row", total="double"))
    topic.ask("PUT", f"/config/{topic.topic}-value", compatibility="FULL")
    totals = pa.array([Decimal(10**37), Decimal(10**37 + 1)], pa.decimal128(38, 0))
    [(row, _)] = try_send_table(topic.producer, topic.topic, pa.table({"total": totals}), value_format="avro").failed
    assert (row, topic.rows()) == (1, [{"total": 1e37}])
