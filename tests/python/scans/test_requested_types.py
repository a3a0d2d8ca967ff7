"""A cast that an Arrow consumer requests never changes a value silently."""

from collections.abc import Callable
from decimal import Decimal

import pyarrow as pa
import pytest

import strandline as sl


def read_as(topic: sl.Topic, wanted: pa.DataType, column: str = "x") -> list[object]:
    scan = topic.scan(value_format="json", columns=[column])
    reader = pa.RecordBatchReader.from_stream(scan, schema=pa.schema({column: wanted}))
    values: list[object] = reader.read_all()[column].to_pylist()
    return values


@pytest.mark.parametrize(
    ("value", "wanted"),
    [
        (1.5, pa.int64()),
        (1.234, pa.decimal128(10, 2)),
        (1e300, pa.float32()),
        (2**53 + 1, pa.float64()),
        (5, pa.bool_()),
        ([1.0, 2.5], pa.list_(pa.int32())),
        ({"y": 2.5}, pa.struct({"y": pa.int32()})),
        ("1.234", pa.decimal128(10, 2)),
        ("2026-01-01T12:00:00", pa.date32()),
        ("2026-01-01T12:00:00.5", pa.timestamp("s")),
    ],
    ids=str,
)
def test_a_lossy_cast_raises(topic: sl.Topic, put: Callable[..., None], value: object, wanted: pa.DataType) -> None:
    put({"x": value})
    with pytest.raises(pa.ArrowInvalid, match=r'column "x" has the value .* which would become'):
        read_as(topic, wanted)


@pytest.mark.parametrize(
    ("value", "wanted", "expected"),
    [
        (2.0, pa.int8(), 2),
        (-0.0, pa.int64(), 0),
        (1.15, pa.decimal128(10, 2), Decimal("1.15")),
        (0.1, pa.float32(), pytest.approx(0.1)),
        ("007", pa.int64(), 7),
        ([1, None], pa.list_(pa.float32()), [1, None]),
    ],
    ids=str,
)
def test_an_exact_cast_works(
    topic: sl.Topic, put: Callable[..., None], value: object, wanted: pa.DataType, expected: object
) -> None:
    put({"x": value}, {"x": None})
    assert read_as(topic, wanted) == [expected, None]


def test_rounding_to_float32_warns(topic: sl.Topic, put: Callable[..., None]) -> None:
    put({"x": 1 / 3})
    with pytest.warns(UserWarning, match="rounded to Float32"):
        read_as(topic, pa.float32())


def test_timestamps_are_not_truncated(topic: sl.Topic, put: Callable[..., None]) -> None:
    put({}, timestamp=1500)
    assert len(read_as(topic, pa.timestamp("us", "UTC"), "timestamp")) == 1
    with pytest.raises(pa.ArrowInvalid, match="would become"):
        read_as(topic, pa.timestamp("s", "UTC"), "timestamp")
