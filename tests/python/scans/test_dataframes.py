"""Tests for sending DataFrames: each column is either sent as its displayed value, or named in an error."""

import datetime as dt
import enum
import json
import subprocess
import sys
import uuid
from collections.abc import Callable
from decimal import Decimal

import duckdb
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl

ID = uuid.UUID(int=7)
NOON = pd.Timestamp("2026-01-01 12:00", tz="UTC")
# An integer that a float cannot represent exactly.
LARGE = 2**53 + 1

Send = Callable[..., list[dict[str, object]]]


class Color(enum.Enum):
    RED = "red"


@pytest.fixture
def send(cluster: sl.Cluster, topic: sl.Topic) -> Send:
    """Return a function that sends a DataFrame and returns the resulting JSON objects."""

    def run(frame: object, **options: object) -> list[dict[str, object]]:
        with cluster.producer() as producer:
            sent = producer.send_table(topic.name, frame, **options)
        assert sent.failed == []
        texts = topic.scan(value_format="text", columns=["value"]).to_pyarrow()["value"].to_pylist()
        return [json.loads(text, parse_float=Decimal) for text in texts]

    return run


PANDAS = {
    "month": (pd.period_range("2026-01", periods=1, freq="M"), "2026-01"),
    "quarter": (pd.period_range("2026Q1", periods=1, freq="Q"), "2026Q1"),
    "interval": (pd.interval_range(0, 1), {"left": 0, "right": 1, "closed": "right"}),
    "cut": (pd.cut(pd.Series([2]), [0, 3]), {"left": 0, "right": 3, "closed": "right"}),
    "months as categories": (pd.Categorical(pd.period_range("2026-01", periods=1, freq="M")), "2026-01"),
    "category": (pd.Categorical(["a"]), "a"),
    "timedelta": (pd.to_timedelta(["1.5s"]), "PT1.5S"),
    "sparse": (pd.arrays.SparseArray([1.5]), Decimal("1.5")),
    "nullable": (pd.array([LARGE], "Int64"), LARGE),
    "time zone": (pd.DatetimeIndex([NOON.tz_convert("Europe/Berlin")]), "2026-01-01T12:00:00Z"),
    "long double": (np.array([1.5], "longdouble"), Decimal("1.5")),
    "decimal": ([Decimal("1.50")], Decimal("1.50")),
    "uuid": ([ID], str(ID)),
    "date": ([dt.date(2026, 1, 1)], "2026-01-01"),
    "time": ([dt.time(12, 30)], "12:30:00"),
    "bytes": ([b"\x01\xff"], "01ff"),
    "large integer": ([2**70], 2**70),
    "enum": ([Color.RED], "red"),
    "lists": ([[LARGE, None, "a"]], [LARGE, None, "a"]),
    "objects": ([{"a": {1: ID, "b": NOON}}], {"a": {"1": str(ID), "b": "2026-01-01T12:00:00Z"}}),
    "times in lists": ([[NOON.tz_convert("Europe/Berlin")]], ["2026-01-01T12:00:00Z"]),
}


@pytest.mark.parametrize("name", PANDAS)
def test_pandas_column_is_sent_as_its_displayed_value(send: Send, name: str) -> None:
    values, expected = PANDAS[name]
    assert send(pd.DataFrame({name: values})) == [{name: expected}]


def test_mixed_type_column_preserves_each_value_type(send: Send) -> None:
    values = [1, "a", LARGE, 0.5, np.float32(1.1), True, None, np.nan, pd.NaT, Decimal("2.50"), b"\xff"]
    days = [dt.date(2026, 1, 1), dt.datetime(2026, 1, 1, 12), None]
    rows = send(
        pd.DataFrame({"a": pd.Series(values, dtype=object), "b": pd.Series(days, dtype=object).reindex(range(11))})
    )
    assert [row["a"] for row in rows] == [
        1, "a", LARGE, Decimal("0.5"), Decimal("1.1"), True, None, None, None, Decimal("2.50"), "ff",
    ]  # fmt: skip
    assert [row["b"] for row in rows][:3] == ["2026-01-01", "2026-01-01T12:00:00", None]


CITIES = pd.DataFrame({"city": ["Oslo", "Rome", "Bern"]})
YEARS = pd.MultiIndex.from_tuples([(2025, "a"), (2025, "b"), (2026, "a")], names=["year", None])


@pytest.mark.parametrize(
    ("frame", "first"),
    [
        (CITIES[CITIES["city"] != "Rome"], {"city": "Oslo"}),
        (CITIES.sort_values("city"), {"city": "Bern"}),
        (pd.concat([CITIES, CITIES]), {"city": "Oslo"}),
        (CITIES.set_index(pd.Index([70, 20, 90], name="id")), {"city": "Oslo", "id": 70}),
        (CITIES.set_index(pd.RangeIndex(1, 4, name="id")), {"city": "Oslo", "id": 1}),
        (CITIES.set_index(pd.Index(["x", "y", "z"])), {"city": "Oslo", "index": "x"}),
        (CITIES.set_index(pd.period_range("2026-01", periods=3, freq="M")), {"city": "Oslo", "index": "2026-01"}),
        (CITIES.set_index(YEARS), {"city": "Oslo", "year": 2025, "level_1": "a"}),
        (CITIES.set_index("city", drop=False), {"city": "Oslo"}),
        (CITIES.groupby("city").size(), None),
    ],
    ids=["filter", "sort", "concat", "name", "range", "labels", "periods", "levels", "both", "series"],
)
def test_pandas_index_is_sent_unless_it_is_row_numbers(
    send: Send, frame: pd.DataFrame, first: dict[str, object] | None
) -> None:
    if first is None:
        with pytest.raises(ValueError, match="which is not a table"):
            send(frame)
    else:
        assert send(frame)[0] == first


def test_an_index_may_be_the_key(send: Send, topic: sl.Topic) -> None:
    frame = CITIES.set_index(pd.RangeIndex(1, 4, name="id"))
    assert send(frame, key="id")[0] == {"city": "Oslo"}
    assert topic.scan(key_format="int64").to_pyarrow()["key"].to_pylist() == [1, 2, 3]


def test_pandas_row_number_column_in_arrow_table_is_not_sent(send: Send) -> None:
    # `DataFrame.to_parquet` writes the same columns.
    table = pa.Table.from_pandas(CITIES.sort_values("city"))
    assert table.column_names == ["city", "__index_level_0__"]
    assert send(table)[0] == {"city": "Bern"}


POLARS = {
    "enum": (pl.Series(["a"], dtype=pl.Enum(["b", "a"])), "a"),
    "duration": (pl.Series([dt.timedelta(seconds=1.5)]), "PT1.5S"),
    "time": (pl.Series([dt.time(12, 30)]), "12:30:00"),
    "object": (pl.Series([{ID}], dtype=pl.Object), [str(ID)]),
    "struct": (pl.Series([{"a": LARGE}]), {"a": LARGE}),
    "array": (pl.Series([[1, 2]], dtype=pl.Array(pl.Int8, 2)), [1, 2]),
    "int128": (pl.Series([2**100], dtype=pl.Int128), 2**100),
    "int128 in lists": (pl.Series([[2**100]], dtype=pl.List(pl.Int128)), [2**100]),
    "null": (pl.Series([None]), None),
    "decimal": (pl.Series([Decimal("1.50")]), Decimal("1.50")),
    "binary": (pl.Series([b"\xff"]), "ff"),
}


@pytest.mark.parametrize("name", POLARS)
def test_polars_column_is_sent_as_its_displayed_value(send: Send, name: str) -> None:
    values, expected = POLARS[name]
    assert send(pl.DataFrame({name: values})) == [{name: expected}]


def union() -> pa.Array:
    return pa.UnionArray.from_sparse(pa.array([0, 1], pa.int8()), [pa.array([1, 2]), pa.array(["a", "b"])])


ARROW = {
    "dictionary": (pa.array(["a", None]).dictionary_encode(), ["a", None]),
    "runs": (pa.RunEndEncodedArray.from_arrays([1, 2], pa.array([LARGE, None])), [LARGE, None]),
    "view": (pa.array(["longer than a view", None], pa.string_view()), ["longer than a view", None]),
    "list view": (pa.array([[1], None], pa.list_view(pa.int8())), [[1], None]),
    "uuid": (pa.array([ID.bytes, None], pa.uuid()), [str(ID), None]),
    "json": (pa.array(['{"a": [1.50]}', None], pa.json_()), [{"a": [Decimal("1.50")]}, None]),
    "bool8": (pa.array([1, None], pa.bool8()), [True, None]),
    "union": (union(), [1, "b"]),
    "map": (pa.array([[(1, "a")], None], pa.map_(pa.int8(), pa.string())), [{"1": "a"}, None]),
    "decimal256": (pa.array([Decimal("1" * 50 + ".5"), None], pa.decimal256(60, 1)), [Decimal("1" * 50 + ".5"), None]),
    "duration": (pa.array([1500, None], pa.duration("ms")), ["PT1.5S", None]),
    "time zone in a struct": (
        pa.array([{"at": NOON}, None], pa.struct([("at", pa.timestamp("s", "Europe/Berlin"))])),
        [{"at": "2026-01-01T12:00:00Z"}, None],
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", ARROW)
def test_arrow_column_is_sent_as_its_logical_value(send: Send, name: str) -> None:
    column, expected = ARROW[name]
    assert [row[name] for row in send(pa.table({name: column}))] == expected


@pytest.mark.parametrize("value", ["'12:00:00+02'::timetz", "['101'::bit]", "{'n': '123'::bignum}"])
def test_incorrectly_exported_duckdb_type_warns(send: Send, value: str) -> None:
    with pytest.warns(UserWarning, match="column 'x' (is|contains) .*, which DuckDB exports incorrectly"):
        assert len(send(duckdb.sql(f"select {value} as x"))) == 1


def test_decimals_and_numpy_numbers_in_dicts_round_trip_as_avro() -> None:
    with sl.Cluster(schema_registry=True) as cluster, cluster.producer() as producer:
        first = [{"price": Decimal("9.99"), "size": size} for size in (np.int32(3), np.float32(0.5))]
        later = [{"price": Decimal("1999.99"), "size": 1.5}]
        for rows in (first, later):
            assert not producer.send_table("orders", rows, value_format="avro").failed
        found = cluster.topic("orders").to_pyarrow(value_format="schema", columns=["price", "size"])
    assert found.to_pylist() == first + later


def test_intervals_and_maps_of_duckdb_are_sent(send: Send) -> None:
    rows = send(duckdb.sql("select interval 3 months as i, map {1: 'x'} as m"))
    assert rows == [{"i": "3 mons", "m": {"1": "x"}}]


@pytest.mark.parametrize(
    ("frame", "options", "expected"),
    [
        (pd.DataFrame({"z": [1j]}), {}, "column 'z' has complex numbers"),
        (pd.DataFrame([[1, 2]], columns=["a", "a"]), {}, "two columns are named 'a': rename one of them"),
        (pa.table([[1], [2]], ["a", "a"]), {}, 'two columns are named "a": rename one of them'),
        (pd.DataFrame({"a": [object()]}), {}, "column 'a': .* is object, which JSON does not support"),
        (CITIES.set_index(pd.Index([1, 2, 3], name="city")), {}, "a column and the index are both named 'city'"),
        (pd.DataFrame({"k": [1, "a"], "v": [1, 2]}), {"key": "k"}, "column 'k' has values of type int, str"),
        (pl.DataFrame({"k": pl.Series([1], dtype=pl.Int128), "v": [1]}), {"key": "k"}, "column 'k' is Int128"),
        (
            pa.table({"p": pa.Table.from_pandas(pd.DataFrame({"p": PANDAS["month"][0]}))["p"]}),
            {},
            "convert them to text",
        ),
    ],
    ids=["complex", "twice", "twice in arrow", "object", "index", "mixed key", "int128 key", "period in arrow"],
)
def test_unsupported_column_is_named_in_error(
    cluster: sl.Cluster, topic: sl.Topic, frame: object, options: dict[str, object], expected: str
) -> None:
    with cluster.producer() as producer, pytest.raises(ValueError, match=expected):
        producer.send_table(topic.name, frame, **options)
    assert topic.record_count == 0


def test_unstreamable_lazy_frame_error_suggests_collect(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer, pytest.raises(TypeError, match=r"call collect\(\) and send the result"):
        producer.send_table(topic.name, pl.LazyFrame({"a": [1]}, schema={"a": pl.Int128}))


def test_wide_dataframe_round_trips_all_columns(cluster: sl.Cluster, topic: sl.Topic) -> None:
    frame = pl.DataFrame({f"gene{number}": [number, number + 1] for number in range(5_000)})
    with cluster.producer() as producer:
        producer.send_table(topic.name, frame)
    scan = topic.scan(value_format="json", columns=["value"])
    assert scan.to_polars().equals(frame)
    assert scan.to_pandas().equals(frame.to_pandas())


def test_to_pandas_keeps_precision_of_nullable_integers(
    cluster: sl.Cluster, topic: sl.Topic, new_topic: Callable[..., sl.Topic]
) -> None:
    keys = new_topic()
    with cluster.producer() as producer:
        for value in (f'{{"id":{LARGE},"ids":[{LARGE},null],"in":{{"id":{LARGE}}}}}', '{"in":{"id":null}}'):
            producer.send(topic.name, value)
        for key in (LARGE.to_bytes(8, "big"), None):
            producer.send(keys.name, key=key)
    frame = topic.scan(value_format="json").to_pandas()
    assert (str(frame["id"].dtype), frame["id"][0], frame["id"][1]) == ("Int64", LARGE, pd.NA)
    assert (list(frame["ids"][0]), frame["in"][0]) == ([LARGE, None], {"id": LARGE})
    assert str(frame["offset"].dtype) == "int64"
    assert keys.scan(key_format="int64").to_pandas()["key"][0] == LARGE
    schema = pa.schema([("id", pa.uint64())])
    assert str(topic.scan(value_format="json", schema=schema).to_pandas()["id"].dtype) == "UInt64"
    # Explicit pyarrow options take precedence.
    assert str(topic.scan(value_format="json").to_pandas(types_mapper=pd.ArrowDtype)["id"].dtype) == "int64[pyarrow]"
    assert str(topic.scan(value_format="json").to_pandas(integer_object_nulls=False)["id"].dtype) == "float64"


WHILE_IMPORTING = """
import importlib, sys, threading
import polars as pl
import strandline as sl

is_half_imported, is_sent = threading.Event(), threading.Event()


class Pause:
    def find_spec(self, name, *_):
        if name == "pyarrow.lib":
            is_half_imported.set()
            # A call that waits for this import ends only after it.
            is_sent.wait(1)


with sl.Cluster() as cluster, cluster.producer() as producer:
    sys.meta_path.insert(0, Pause())
    importing = threading.Thread(target=importlib.import_module, args=["pyarrow"])
    importing.start()
    assert is_half_imported.wait(60)
    assert producer.send_table("orders", pl.DataFrame({"id": [1]})).rows == 1
    is_sent.set()
    importing.join()
"""


def test_send_table_works_while_another_thread_imports_pyarrow() -> None:
    subprocess.run([sys.executable, "-c", WHILE_IMPORTING], check=True, timeout=120)
