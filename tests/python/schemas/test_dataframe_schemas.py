"""A DataFrame's own schema restores its types, and vector columns are written like any other list."""

import datetime as dt
import math
import pickle
import subprocess
import sys
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from polars.testing import assert_frame_equal

import strandline as sl


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


def send(cluster: sl.Cluster, data: Any, **options: Any) -> sl.Topic:
    with cluster.producer() as producer:
        assert producer.send_table("rows", data, **options).failed == []
    return cluster.topic("rows")


@pytest.mark.parametrize("form", ["json", "json-schema", "avro"])
def test_polars_schema_round_trips_the_dataframe(cluster: sl.Cluster, form: Any) -> None:
    cells = [
        (1, pl.Int8),
        (2**32 - 1, pl.UInt32),
        (2**40, pl.UInt64),
        (1.1, pl.Float32),
        ("a", pl.Categorical),
        ("a", pl.Enum(["b", "a"])),
        (b"\xff", pl.Binary),
        (dt.date(2025, 1, 1), pl.Date),
        (dt.datetime(2025, 1, 1), pl.Datetime("ms", "Europe/Berlin")),
        (Decimal("1.20"), pl.Decimal(9, 2)),
        ([1.1, 2.0], pl.Array(pl.Float32, 2)),
        (["a"], pl.List(pl.Enum(["b", "a"]))),
        ({"n": 1}, pl.Struct({"n": pl.Int16})),
    ]
    frame = pl.DataFrame([pl.Series(f"c{index}", [cell, None], dtype) for index, (cell, dtype) in enumerate(cells)])
    topic = send(cluster, frame, schema=frame.schema, value_format=form)
    assert_frame_equal(topic.to_polars(schema=frame.schema, columns=frame.columns), frame)


@pytest.mark.parametrize("form", ["json", "avro"])
def test_pandas_dtypes_round_trip_the_dataframe(cluster: sl.Cluster, form: Any) -> None:
    dtypes = ["int8", "Int32", "float32", "Float64", "bool", "boolean", "string", "str", "category", "int16[pyarrow]"]
    frame = pd.DataFrame({f"c{index}": pd.Series([1, 0]).astype(dtype) for index, dtype in enumerate(dtypes)})
    frame["size"] = pd.Categorical(["large", "small"], ["small", "medium", "large"], ordered=True)
    frame["at"] = pd.to_datetime(["2025-01-01", None]).tz_localize("Europe/Berlin")
    topic = send(cluster, frame, schema=frame.dtypes, value_format=form)
    pd.testing.assert_frame_equal(topic.to_pandas(schema=frame.dtypes, columns=list(frame)), frame)


def test_a_value_outside_a_declared_type_is_an_invalid_record(cluster: sl.Cluster) -> None:
    topic = send(cluster, pa.table({"n": [[1], [300]]}), value_format="avro")
    options: Any = {"value_format": "avro", "schema": {"n": pa.large_list(pa.int8())}}
    with pytest.raises(sl.errors.InvalidRecordError, match="offset 1"):
        topic.to_pyarrow(**options)
    assert topic.to_pyarrow(**options, errors="null")["n"].to_pylist() == [[1], None]
    error = topic.to_pyarrow(**options, errors="column")["error"][1].as_py()
    assert topic.to_pyarrow()["value"][1].as_py() in error.values()


@pytest.mark.matrix
@pytest.mark.parametrize("dtype", ["float32", "float64"])
@pytest.mark.parametrize("items", ["float", "double", ["null", "float"], ["double", "null"], ["float", "double"]])
def test_bulk_vector_encoding_matches_per_item_encoding(cluster: sl.Cluster, dtype: str, items: Any) -> None:
    schema = {"type": "record", "name": "Row", "fields": [{"name": "v", "type": {"type": "array", "items": items}}]}
    plain = [[0.5, -math.inf], [], [float(n) for n in range(70)]]
    vectors = [*plain, [math.nan], [1.0, None if "null" in items else 2.0]]
    topic = send(cluster, [{"v": vector} for vector in vectors], schema=schema)
    expected = topic.to_pyarrow()["value"].to_pylist()

    send(cluster, pa.table({"v": pa.array([[9.0], *vectors], pa.list_(pa.type_for_alias(dtype)))[1:]}), schema=schema)
    send(cluster, pd.DataFrame({"v": [np.array(vector, dtype) for vector in plain]}), schema=schema)
    assert topic.to_pyarrow()["value"].to_pylist() == expected * 2 + expected[: len(plain)]


def test_cast_suggested_for_avro_durations_works(cluster: sl.Cluster) -> None:
    waits = pa.array([dt.timedelta(seconds=1)])
    with pytest.raises(ValueError, match=r'cast the durations in column "wait" to integers first$'):
        send(cluster, pa.table({"wait": waits}), value_format="avro")
    send(cluster, pa.table({"wait": waits.cast(pa.int64())}), value_format="avro")


def test_an_unpickled_message_decodes_without_carrying_credentials(cluster: sl.Cluster) -> None:
    send(cluster, [{"n": 1}], value_format="avro")
    registry = cluster.schema_registry_url.replace("://", "://ann:secret@")
    with sl.connect(cluster.bootstrap_servers, schema_registry=registry) as client:
        [message] = client.consumer("rows", start="earliest", stop_at_end=True)
    pickled = pickle.dumps(pickle.loads(pickle.dumps(message)))
    assert b"secret" not in pickled
    assert pickle.loads(pickled).decode() == {"n": 1}
    worker = "import pickle, sys; assert pickle.load(sys.stdin.buffer).decode() == {'n': 1}"
    subprocess.run([sys.executable, "-c", worker], input=pickled, check=True)
