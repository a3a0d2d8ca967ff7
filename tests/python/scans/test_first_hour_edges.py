"""The edges of what people try first: positions, columns, times and keys are right, or say that they may not be."""

from __future__ import annotations

import datetime as dt
import json
import uuid
import warnings
from collections.abc import Iterator
from typing import Any

import numpy as np
import pandas as pd
import pytest

import strandline as sl

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.filterwarnings("error::UserWarning")

ZONE = dt.timezone(dt.timedelta(hours=2))
NANOS = "2020-01-01T00:00:00.123456789"


class Bench:
    """A new topic and a producer."""

    def __init__(self, cluster: sl.Cluster, producer: sl.Producer) -> None:
        self.cluster, self.producer, self.name = cluster, producer, uuid.uuid4().hex
        self.topic = cluster.create_topic(self.name, retention_ms=-1)

    def put(self, *values: Any, **options: Any) -> None:
        for value in values:
            self.producer.send(self.name, value, **options)
        self.producer.flush()

    def table(self, data: Any, **options: Any) -> None:
        self.producer.send_table(self.name, data, **options)

    def column(self, name: str = "value") -> list[Any]:
        return self.topic.to_pyarrow()[name].to_pylist()


@pytest.fixture(scope="module")
def shared() -> Iterator[tuple[sl.Cluster, sl.Producer]]:
    with sl.Cluster() as cluster, cluster.producer(linger_ms=0) as producer:
        yield cluster, producer


@pytest.fixture
def bench(shared: tuple[sl.Cluster, sl.Producer]) -> Bench:
    return Bench(*shared)


def test_a_field_called_value_can_be_named(bench: Bench) -> None:
    row = {"sensor": "a", "value": 3}
    with bench.topic.stream(value="json", columns=list(row), max_wait=0) as stream:
        bench.put({**row, "timestamp": 1})
        assert stream.poll(5).to_pylist() == [row]
    assert bench.topic.to_pyarrow(value="json", columns=list(row)).to_pylist() == [row]
    assert bench.topic.scan(value="json", columns=["value"]).columns == ["sensor", "value", "timestamp"]
    every = bench.topic.scan(value="json").columns
    assert bench.topic.scan(value="json", columns=every).columns == every


def test_a_field_keeps_its_prefix_only_beside_the_column_of_its_name(bench: Bench) -> None:
    bench.put({"timestamp": 1})
    assert bench.topic.scan(value="json", columns=["value.timestamp"]).columns == ["timestamp"]
    both = ["timestamp", "value.timestamp"]
    assert bench.topic.scan(value="json", columns=both).columns == both


def test_an_end_before_the_position_does_not_move_it_back(bench: Bench) -> None:
    bench.put(*"abcdef")
    counts = []
    for end in ("latest", 2, "earliest", "latest"):
        with bench.topic.scan(sl.committed(bench.name), end) as scan:
            counts.append(scan.count())
    assert counts == [6, 0, 0, 0]
    assert bench.topic.scan({0: 4}, 2).positions == {0: 4}


def test_positions_beyond_the_end_warn(bench: Bench) -> None:
    bench.put("x", "y")
    assert bench.topic.scan({"0": 2}).count() == 0
    with pytest.warns(UserWarning, match="offset 5 of .* ends at 2.*'earliest'"):
        bench.topic.scan({"0": 5})


def test_positions_of_deleted_records_warn(bench: Bench) -> None:
    bench.put(*"abcd")
    bench.cluster.admin().delete_records({(bench.name, 0): 3})
    with pytest.warns(UserWarning, match="deleted records 1 to 3"):
        assert bench.topic.scan({"0": 1}).count() == 1


def test_a_stream_waits_for_the_type_of_its_named_field(bench: Bench) -> None:
    with bench.topic.stream(value="json", columns=["a"], max_wait=0) as stream:
        for value in ({"b": 1}, {"a": 2}):
            bench.put(value)
            assert stream.poll(5).to_pylist() == [{"a": value.get("a")}]


def test_a_stream_warns_of_a_column_that_became_text(bench: Bench) -> None:
    with bench.topic.stream(value="json", columns=["a", "b"], max_wait=0) as stream:
        bench.put({"b": 1})
        stream.poll(5)
        bench.put({"a": 2})
        with pytest.warns(UserWarning, match="column a .* give a schema"):
            stream.poll(5)


@pytest.mark.parametrize(
    ("cell", "text"),
    [
        (pd.Timestamp(NANOS), NANOS),
        (pd.Timestamp(NANOS, tz="UTC"), NANOS + "Z"),
        (pd.Timedelta(-5), "-PT0.000000005S"),
        (np.datetime64(NANOS), NANOS),
        (np.array([NANOS], "datetime64[ns]"), [NANOS]),
        (np.timedelta64(5, "ns"), "PT0.000000005S"),
        (dt.time(1, tzinfo=ZONE), "01:00:00+02:00"),
    ],
)
def test_times_keep_nanoseconds_and_zones(bench: Bench, cell: object, text: object) -> None:
    bench.put({"a": cell})
    bench.table([{"a": cell}])
    assert [json.loads(value) for value in bench.column()] == [{"a": text}] * 2


def test_times_with_and_without_a_zone_stay_apart(bench: Bench) -> None:
    rows = [{"a": dt.datetime(2020, 1, 1)}, {"a": dt.datetime(2020, 1, 1, 3, tzinfo=ZONE)}]
    bench.table(rows)
    bench.table(pd.DataFrame(rows))
    assert [json.loads(value)["a"] for value in bench.column()] == ["2020-01-01T00:00:00", "2020-01-01T01:00:00Z"] * 2


def test_addresses_of_objects_are_not_sent(bench: Bench) -> None:
    for kind in (object, [("name", object)]):
        with pytest.raises(TypeError, match="array of Python objects"):
            bench.put(np.zeros(1, kind))
    bench.put(np.zeros(1, [("Open", "u1")]))
    assert bench.column() == [b"\0"]
    with pytest.warns(UserWarning, match="without its unit"):
        bench.put(np.datetime64(NANOS))


def test_empty_dicts_are_records(bench: Bench) -> None:
    bench.table([{}, {}])
    assert bench.column() == [b"{}", b"{}"]


def test_a_part_of_a_head_has_only_its_rows(bench: Bench) -> None:
    for number in range(5):
        bench.put("x", timestamp=1_700_000_000_000 + number)
    for part in (bench.topic.head(2).since(1_700_000_000_001), bench.topic.head(2).within({0: (1, 5)})):
        assert part.to_pyarrow()["offset"].to_pylist() == [1]


@pytest.mark.parametrize("timestamp", ["20231114", 1_700_000_000, "1700000000", np.int64(1_700_000_000)])
def test_digits_that_look_like_another_time_warn(bench: Bench, timestamp: Any) -> None:
    with pytest.warns(UserWarning, match="read as milliseconds"):
        bench.put("x", timestamp=timestamp)
    with pytest.warns(UserWarning, match="read as milliseconds"):
        bench.topic.scan().since(timestamp)


def test_whole_floats_as_keys_warn(bench: Bench) -> None:
    frame = pd.DataFrame({"id": [1, None], "v": 1}).dropna()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        bench.table(frame, key="id")
    assert [("'Int64'" in str(one.message), one.filename) for one in caught] == [(True, __file__)]
    bench.table(frame.astype({"id": "Float64"}), key="id")


def test_a_closed_cluster_is_replaced_for_the_next_test(pytester: pytest.Pytester) -> None:
    pytester.makepyfile("""
        def test_closes(kafka_cluster, kafka_bootstrap, kafka_producer, kafka_consumer):
            kafka_cluster.close()

        def test_next(kafka_cluster, kafka_bootstrap, kafka_producer, kafka_topic):
            assert kafka_bootstrap == kafka_cluster.bootstrap_servers
            kafka_producer.send(kafka_topic, "x").result()
    """)
    pytester.runpytest_inprocess().assert_outcomes(passed=2)


def test_a_uuid_is_a_text_key(bench: Bench) -> None:
    key = uuid.UUID("01234567-89ab-cdef-0123-456789abcdef")
    bench.table([{"id": key, "v": 1}, {"id": None, "v": 2}], key="id", key_format="text")
    assert bench.column("key") == [str(key).encode(), None]
