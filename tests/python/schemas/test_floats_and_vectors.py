"""Floats are rounded for 32-bit fields, and vectors must have their declared length."""

from typing import Any

import numpy as np
import pyarrow as pa
import pytest

from support.schemas import Subject, record
from support.sending import try_send_table

SCORE = 0.7310585786300049
FLOAT_SCHEMAS = {
    "avro": record("Prediction", score="float"),
    "protobuf": 'syntax = "proto3"; message Prediction { float score = 1; }',
}
all_formats = pytest.mark.parametrize("form", ["json", "json-schema", "avro", "protobuf"])


@pytest.mark.parametrize("form", FLOAT_SCHEMAS)
def test_float_is_rounded_to_32_bits(topic: Subject, form: Any) -> None:
    row = {"score": SCORE}

    topic.producer.send(topic.topic, row, schema=FLOAT_SCHEMAS[form])
    for table in ([row], pa.Table.from_pylist([row])):
        assert topic.producer.send_table(topic.topic, table, schema=FLOAT_SCHEMAS[form]).failed == []

    assert topic.rows() == [{"score": float(np.float32(SCORE))}] * 3


@pytest.mark.parametrize("form", FLOAT_SCHEMAS)
@pytest.mark.parametrize("score", [1e39, 2**24 + 1])
def test_overflow_and_changed_integer_are_rejected(topic: Subject, form: str, score: float) -> None:
    with pytest.raises(ValueError, match="does not fit in 32 bits"):
        topic.producer.send(topic.topic, {"score": score}, schema=FLOAT_SCHEMAS[form])


@all_formats
@pytest.mark.parametrize("item", [pa.float32(), pa.float16()], ids=str)
def test_vector_must_have_its_declared_length(topic: Subject, form: Any, item: pa.DataType) -> None:
    schema = pa.schema({"vector": pa.list_(item, 3)})
    options: dict[str, Any] = {"schema": schema, "value_format": form}
    vector = [0.5, 1.0, 2.0]

    for short in (vector[:2], np.ones(2, "float32")):
        with pytest.raises(ValueError, match="field vector has 2 items, but its declared length is 3"):
            topic.producer.send(topic.topic, {"vector": short}, **options)
    rows = [{"vector": vector}, {"vector": [*vector, 4.0]}, {"vector": None}]
    for table in (rows, pa.Table.from_pylist(rows)):
        assert [row for row, _ in try_send_table(topic.producer, topic.topic, table, **options).failed] == [1]

    assert topic.rows("auto", schema=schema) == [{"vector": vector}, {"vector": None}] * 2
