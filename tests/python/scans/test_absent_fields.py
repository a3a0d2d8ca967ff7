"""Fields that some or all records lack."""

import dataclasses
import json
import math
from collections.abc import Callable
from typing import Any

import pyarrow as pa
import pydantic
import pytest

import strandline as sl

pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@dataclasses.dataclass
class Misspelled:
    total: int
    discont: int | None = None


class Aliased(pydantic.BaseModel):
    total: int
    rebate: int | None = pydantic.Field(None, alias="discount")


def test_sql_finds_a_field_outside_its_range(cluster: sl.Cluster, topic: sl.Topic, put: Callable[..., None]) -> None:
    put({"total": 5, "coupon": "SPRING", "meta": {"a": 1, "b": 2}}, {"total": 8, "meta": {"a": 1}})
    for optional in ("coupon", "meta.b"):
        query = f"SELECT sum(total), count({optional}) FROM t"
        assert cluster.sql(query, t=topic, start=1).fetchall() == [(8, 0)]
        assert cluster.sql(query, t=topic.scan(1, value_format="json")).fetchall() == [(8, 0)]


@pytest.mark.parametrize("schema", [Misspelled, pa.schema({"total": pa.int64(), "discont": pa.int64()})])
def test_a_misspelled_field_warns(cluster: sl.Cluster, topic: sl.Topic, producer: sl.Producer, schema: Any) -> None:
    producer.send(topic, {"total": 20, "discount": 3}, key="a").result()
    for read in (topic.scan, topic.latest):
        with pytest.warns(UserWarning, match='"discont" was not found'):
            read(value_format="json", schema=schema)
    with pytest.warns(UserWarning, match='"discont" was not found'):
        cluster.sql("FROM t", t=topic, schema=schema)


def test_an_alias_is_not_a_misspelling(topic: sl.Topic, put: Callable[..., None]) -> None:
    put({"total": 20, "discount": 3, "other": 1})
    assert topic.to_pyarrow(value_format="json", schema=Aliased)["rebate"].to_pylist() == [3]


@pytest.mark.parametrize("value", ["Oslo", "NaN", True, [1]])
def test_nan_is_missing_in_a_column_that_is_not_numeric(topic: sl.Topic, producer: sl.Producer, value: Any) -> None:
    for cell in (math.nan, value):
        producer.send(topic, json.dumps({"cell": cell})).result()
    for schema in (None, {"cell": pa.scalar(value).type}):
        assert topic.to_pyarrow(value_format="json", schema=schema)["cell"].to_pylist() == [None, value]
