"""Tests for sending tables as records from each supported library, both in-process and over a socket."""

import contextlib
import datetime as dt
import itertools
import json
import random
import re
import signal
import threading
from collections.abc import Callable, Iterator
from typing import Any

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pytest

import strandline as sl
from strandline.types import SentPartition, SentTable
from support.sending import try_send_table

T0 = 1_357_000_000_000
FLIGHTS = {
    "carrier": ["UA", "AA", None, "B6"],
    "to": ["IAH", "MIA", "ORD", "BQN"],
    "delay": [11, None, -4, 850],
}
OBJECTS = [
    {"to": "IAH", "delay": 11},
    {"to": "MIA", "delay": None},
    {"to": "ORD", "delay": -4},
    {"to": "BQN", "delay": 850},
]


@pytest.fixture(params=["in this process", "over a socket"])
def producer(request: pytest.FixtureRequest, cluster: sl.Cluster) -> Iterator[sl.Producer]:
    """Yield a producer that is either in-process or connected over a socket."""
    client = cluster if request.param == "in this process" else sl.connect(cluster.bootstrap_servers)
    with client.producer() as producer:
        yield producer


def read(topic: sl.Topic, **options: object) -> list[dict[str, object]]:
    return topic.scan(**options).to_pyarrow().to_pylist()


def arrow_table() -> pa.Table:
    return pa.table(FLIGHTS)


def pandas_frame() -> pd.DataFrame:
    return pd.DataFrame({**FLIGHTS, "delay": pd.array(FLIGHTS["delay"], dtype="Int64")})


def row_by_row_reader() -> pa.RecordBatchReader:
    table = arrow_table()

    def batches() -> Iterator[pa.RecordBatch]:
        for row in range(table.num_rows):
            yield from table.slice(row, 1).to_batches()
            yield from table.slice(0, 0).to_batches()

    return pa.RecordBatchReader.from_batches(table.schema, batches())


Wrap = Callable[[pa.RecordBatchReader], object]


class StreamOnly:
    """An object with Arrow's stream interface and without the methods of pyarrow's readers."""

    def __init__(self, reader: pa.RecordBatchReader) -> None:
        self._reader = reader

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._reader.__arrow_c_stream__(requested_schema)


def reader(batches: Iterator[pa.RecordBatch]) -> pa.RecordBatchReader:
    return pa.RecordBatchReader.from_batches(pa.schema([("v", pa.string())]), batches)


def bounded(before_each: Callable[[], None]) -> Iterator[pa.RecordBatch]:
    """Yield batches of up to 50 MB in total, so that the test ends even if an interrupt is lost."""
    # Build the batch first, because pyarrow can abort the process if an interrupt arrives while it infers a type.
    batch = pa.record_batch({"v": ["x" * 100] * 1000})
    for _ in range(500):
        before_each()
        yield batch


@pytest.mark.parametrize(
    "make",
    [
        arrow_table,
        lambda: arrow_table().to_batches()[0],
        lambda: arrow_table().to_struct_array().combine_chunks(),
        row_by_row_reader,
        lambda: pl.DataFrame(FLIGHTS),
        lambda: pl.DataFrame(FLIGHTS, schema_overrides={"carrier": pl.Categorical, "to": pl.Categorical}),
        pandas_frame,
        lambda: duckdb.sql(
            "select * from (values ('UA','IAH',11),('AA','MIA',null),(null,'ORD',-4),('B6','BQN',850))"
            ' flights(carrier, "to", delay)'
        ),
    ],
    ids=["table", "batch", "struct", "reader", "polars", "categorical", "pandas", "duckdb"],
)
def test_tables_from_all_libraries_produce_the_same_records(
    make: Callable[[], object], producer: sl.Producer, topic: sl.Topic
) -> None:
    sent = producer.send_table(topic.name, make(), key="carrier", keep=False)
    assert sent == SentTable(4, {0: SentPartition(4, 0, 3)}, [])
    rows = read(topic, key_format="text", value_format="text")
    assert [row["key"] for row in rows] == FLIGHTS["carrier"]
    assert [json.loads(row["value"]) for row in rows] == OBJECTS


def test_a_scan_is_copied_exactly(
    producer: sl.Producer, cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]
) -> None:
    source, target = new_topic(3), new_topic(3)
    with cluster.producer(compression_type="zstd") as first:
        for n in range(2000):
            headers = [("n", str(n).encode()), ("n", None)] if n % 3 else None
            value = None if n % 7 == 0 else b"v" * (n % 50)
            key = None if n % 5 == 0 else f"k{n}"
            first.send(source.name, value, key=key, partition=n % 3, timestamp=T0 + n, headers=headers)
    for readable_topic in (source, sl.connect(cluster.bootstrap_servers).topic(source.name)):
        target = new_topic(3)
        sent = producer.send_table(
            target.name,
            readable_topic.scan(),
            key="key",
            value="value",
            partition="partition",
            timestamp="timestamp",
            headers="headers",
        )
        assert (sent.rows, sent.failed) == (2000, [])
        assert sent.partitions == {
            0: SentPartition(667, 0, 666),
            1: SentPartition(667, 0, 666),
            2: SentPartition(666, 0, 665),
        }
        assert read(target) == read(source)


def test_numeric_keys_and_values_round_trip(producer: sl.Producer, topic: sl.Topic) -> None:
    table = pa.table({"id": pa.array([1, -2, 2**62, None]), "x": pa.array([0.5, -1e300, float("inf"), None])})
    producer.send_table(topic.name, table, key="id", value="x")
    found = topic.scan(key_format="int64", value_format="float64", columns=["key", "value"]).to_pyarrow()
    assert found.rename_columns(["id", "x"]).to_pydict() == table.to_pydict()


def test_key_and_value_can_be_objects_of_selected_columns(producer: sl.Producer, topic: sl.Topic) -> None:
    moment = dt.datetime(2013, 1, 1, 10, tzinfo=dt.UTC)
    table = pa.table(
        {
            "a": ["x"],
            "b": [1],
            "at": pa.array([moment], pa.timestamp("us", "Europe/Berlin")),
            "deep": [{"list": [1, None], "word": "w"}],
            "left": [b"out"],
        }
    )
    producer.send_table(topic.name, table, key=["b", "a"], value=["deep", "at"], timestamp="at")
    [row] = read(topic, key_format="text", value_format="text")
    assert row["key"] == '{"b":1,"a":"x"}'
    assert row["value"] == '{"deep":{"list":[1,null],"word":"w"},"at":"2013-01-01T10:00:00+00:00"}'
    assert row["timestamp"] == moment
    found = topic.scan(value_format="json", columns=["at", "deep"]).to_pyarrow().to_pylist()
    assert found == [{"at": "2013-01-01T10:00:00+00:00", "deep": {"list": [1, None], "word": "w"}}]


def test_rows_go_to_the_given_partitions(producer: sl.Producer, new_topic: Callable[..., sl.Topic]) -> None:
    topic = new_topic(4)
    table = pa.table(
        {"p": pa.array([3, None, 1, 3], pa.uint8()), "key": ["a", "b", "c", "d"], "v": ["1", "2", "3", "4"]}
    )
    sent = producer.send_table(topic.name, table, key="key", value="v", partition="p")
    by_key = producer.send(topic.name, b"", key="b").result(60).partition
    expected = {
        row["key"]: row["partition"] for row in read(topic, key_format="text", value_format="text") if row["value"]
    }
    assert expected == {"a": 3, "b": by_key, "c": 1, "d": 3}
    assert sum(part.rows for part in sent.partitions.values()) == sent.rows == 4
    result = producer.send_table(topic.name, table, value="v", partition=2)
    assert list(result.partitions) == [2]


def test_many_rows_keep_their_order_in_each_partition(
    producer: sl.Producer, new_topic: Callable[..., sl.Topic]
) -> None:
    topic = new_topic(3)
    count = 100_000
    table = pa.table({"n": pa.array(range(count)), "v": pa.array([f"value {n}" for n in range(count)])})
    sent = producer.send_table(topic.name, table, key="n", value="v")
    assert (sent.rows, sent.failed) == (count, [])
    found = topic.scan(key_format="int64", value_format="text").to_pyarrow()
    assert found.num_rows == count
    for partition, part in sent.partitions.items():
        rows = found.filter(pc.equal(found["partition"], partition))
        numbers = rows["key"].to_pylist()
        assert numbers == sorted(numbers)
        assert len(numbers) == part.rows == part.last_offset + 1
        assert rows["value"].to_pylist() == [f"value {n}" for n in numbers]


def test_table_larger_than_buffer_memory_is_sent_completely(cluster: sl.Cluster, topic: sl.Topic) -> None:
    value = "x" * 1000
    batches = (pa.record_batch({"v": [value] * 1000}) for _ in range(20))
    reader = pa.RecordBatchReader.from_batches(pa.schema([("v", pa.string())]), batches)
    with cluster.producer(buffer_memory=200_000, linger_ms=10_000) as producer:
        sent = producer.send_table(topic.name, reader, value="v")
    assert sent.partitions == {0: SentPartition(20_000, 0, 19_999)}
    assert topic.record_count == 20_000


def batch_sizes(
    topic_config: dict[str, Any], producer_config: dict[str, Any], *, may_describe: bool = True, **broker_config: Any
) -> list[int]:
    """Send a large table, and return the total value size of each produced batch."""
    values = [b"%01000d" % number for number in range(12_000)]
    with sl.Cluster(**broker_config) as cluster:
        topic, broker = cluster.create_topic("large", num_partitions=1, **topic_config), cluster.brokers[0]
        if not may_describe:
            broker.fail_requests("DescribeConfigs", error="TOPIC_AUTHORIZATION_FAILED", times=100)
        broker.record_requests()
        with cluster.producer(linger_ms=10_000, **{"buffer_memory": 4 << 20, **producer_config}) as producer:
            producer.send_table(topic.name, pa.table({"v": values}), value="v")
            # With `acks=0` there is no response to wait for, so consume the records instead.
            with cluster.consumer(topic.name, auto_offset_reset="earliest") as consumer:
                assert [message.value for message in itertools.islice(consumer, len(values))] == values
        batches = [request for request in broker.requests() if request.api == "Produce"]
    assert not any(batch.error for batch in batches)
    return [1000 * (batch.records or 0) for batch in batches]


@pytest.mark.parametrize(
    ("topic_config", "producer_config", "may_describe", "largest"),
    [
        ({}, {}, True, 1_000_000),
        ({}, {}, False, 1_000_000),
        ({}, {"acks": 1}, True, 1_000_000),
        ({}, {"acks": 1}, False, 1_000_000),
        ({}, {"compression_type": "lz4"}, True, 1_000_000),
        ({"max_message_bytes": 200_000}, {"acks": 1}, True, 200_000),
        ({"max_message_bytes": 20_000}, {"acks": 1}, True, 20_000),
        (
            {"segment_bytes": 1 << 20, "max_message_bytes": 10_000_000},
            {"max_request_size": 10_000_000},
            True,
            1_000_000,
        ),
        ({}, {"acks": 1, "max_request_size": 400_000}, True, 400_000),
        ({}, {"acks": 1, "buffer_memory": 600_000}, True, 150_000),
        ({}, {"batch_size": 16_384}, True, 16_384),
        ({}, {"acks": 0}, True, 16_384),
    ],
)
def test_large_table_batches_grow_to_the_allowed_size(
    topic_config: dict[str, Any], producer_config: dict[str, Any], may_describe: bool, largest: int
) -> None:
    assert 0.9 * largest < max(batch_sizes(topic_config, producer_config, may_describe=may_describe)) <= largest


def test_batches_grow_to_half_of_a_small_request_limit() -> None:
    assert 900_000 < max(batch_sizes({}, {"acks": 1}, socket_request_max_bytes=2_000_000)) <= 1_000_000
    assert 90_000 < max(batch_sizes({}, {"acks": 1}, socket_request_max_bytes=200_000)) <= 100_000


@pytest.mark.parametrize("acks", ["all", 0])
def test_large_table_batches_fit_broker_request_size_limit(acks: Any) -> None:
    values = [b"%01000d" % number for number in range(8_000)]
    with sl.Cluster(socket_request_max_bytes=200_000) as cluster:
        topic = cluster.create_topic("large", num_partitions=1)
        with cluster.producer(acks=acks, buffer_memory=2 << 20, linger_ms=10_000) as producer:
            assert not producer.send_table(topic.name, pa.table({"v": values}), value="v").failed
            # With `acks=0` there is no response to wait for, so consume the records instead.
            with cluster.consumer(topic.name, auto_offset_reset="earliest") as consumer:
                assert [message.value for message in itertools.islice(consumer, len(values))] == values


@pytest.mark.parametrize("acks", [0, 1])
def test_lowering_the_size_limit_keeps_all_records_in_order(cluster: sl.Cluster, topic: sl.Topic, acks: int) -> None:
    values = [b"%01000d" % number for number in range(6_000)]
    with cluster.producer(acks=acks) as producer, cluster.consumer(topic.name, start="earliest") as consumer:
        for half in (values[:3_000], values[3_000:]):
            producer.send_table(topic.name, pa.table({"v": half}), value="v", partition=0)
            assert [message.value for message in itertools.islice(consumer, len(half))] == half
            cluster.admin().alter_configs(topic=topic.name, set={"max.message.bytes": 100_000})


def test_batches_do_not_grow_while_the_limit_of_a_replica_is_unknown() -> None:
    with sl.Cluster(brokers=3) as cluster:
        topic = cluster.create_topic("large", num_partitions=1, replication_factor=3)
        leader = cluster.brokers[cluster.wait_leader("large")]
        cluster.brokers[(leader.id + 1) % 3].stop()
        leader.record_requests()
        with cluster.producer(buffer_memory=2 << 20, linger_ms=10_000) as producer:
            assert not producer.send_table(topic.name, pa.table({"v": [b"x" * 1000] * 4_000}), value="v").failed
        assert 0 < max(request.records or 0 for request in leader.requests() if request.api == "Produce") <= 16


@pytest.mark.parametrize(
    "make",
    [
        lambda rows: pa.Table.from_pylist(rows).to_pandas(types_mapper=pd.ArrowDtype),
        pl.DataFrame,
        pa.Table.from_pylist,
        pa.RecordBatch.from_pylist,
        lambda rows: pa.Table.from_pylist(rows).to_reader(),
    ],
)
@pytest.mark.parametrize("row", [{"a\0b": 1}, {"a": [{"a\0b": 1}]}])
def test_column_name_with_nul_is_rejected_not_truncated(
    producer: sl.Producer, topic: sl.Topic, make: Callable[[Any], Any], row: dict[str, Any]
) -> None:
    with pytest.raises(ValueError, match=r"the name 'a\\x00b' contains U\+0000"):
        producer.send_table(topic.name, make([row]))
    assert topic.record_count == 0
    if make is not pl.DataFrame:
        assert producer.send_table(topic.name, make([row | {"v": "x"}]), value="v").rows == 1


def test_dict_rows_allow_nul_only_in_nested_names(producer: sl.Producer, topic: sl.Topic) -> None:
    with pytest.raises(ValueError, match=r"the name 'a\\x00b' contains U\+0000"):
        producer.send_table(topic.name, [{"a\0b": 1}])
    assert topic.record_count == 0
    nested = {"a": [{"a\0b": 1}]}
    producer.send_table(topic.name, [nested])
    assert [json.loads(value) for value in topic.to_pyarrow(value_format="text")["value"].to_pylist()] == [nested]
    assert producer.send_table(topic.name, [{"a\0b": 1, "v": "x"}], value="v").rows == 1


@pytest.mark.parametrize("settings", [{"acks": 0, "batch_size": 50_000}, {"acks": 1}])
def test_batches_still_fit_when_compression_ratio_drops(settings: dict[str, Any]) -> None:
    values = [b"x" * 1000] * 12_000 + [random.Random(number).randbytes(1000) for number in range(3_000)]
    with sl.Cluster() as cluster:
        topic = cluster.create_topic("large", num_partitions=1)
        with cluster.producer(compression_type="lz4", buffer_memory=2 << 20, linger_ms=10_000, **settings) as producer:
            producer.send_table(topic.name, pa.table({"v": values}), value="v")
            with cluster.consumer(topic.name, auto_offset_reset="earliest") as consumer:
                assert [message.value for message in itertools.islice(consumer, len(values))] == values


@pytest.mark.parametrize("rows", [0, 1])
def test_tables_with_no_or_one_row_are_sent(producer: sl.Producer, topic: sl.Topic, rows: int) -> None:
    for table in (arrow_table(), pl.DataFrame(FLIGHTS)):
        sent = producer.send_table(topic.name, table[:rows], key="carrier")
        assert (sent.rows, sent.failed) == (rows, [])
    assert topic.record_count == 2 * rows


def test_each_failed_row_is_reported_and_affects_no_other(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]
) -> None:
    topic = new_topic(2, max_message_bytes=4000)
    values = [b"small", b"x" * 10_000, b"too large for the topic" * 250, b"fine", b"nowhere", b"before time", b"last"]
    table = pa.table(
        {
            "v": values,
            "p": [0, 0, 0, 1, 7, 1, -1],
            "at": pa.array([T0, T0, T0, T0, T0, -1, T0]),
            "h": pa.array(
                [[], [], [], [{"key": "k", "value": b"v"}], [], [], []],
                pa.list_(pa.struct([("key", pa.string()), ("value", pa.binary())])),
            ),
        }
    )
    with cluster.producer(max_request_size=8000) as producer:
        sent = try_send_table(producer, topic.name, table, value="v", partition="p", timestamp="at", headers="h")
    assert sent.rows == 2
    assert sent.partitions == {0: SentPartition(1, 0, 0), 1: SentPartition(1, 0, 0)}
    result = dict(sent.failed)
    assert list(result) == [1, 2, 4, 5, 6]
    assert isinstance(result[1], sl.errors.MessageTooLargeError)
    assert "max.request.size allows 8000" in str(result[1])
    assert isinstance(result[2], sl.errors.MessageTooLargeError)
    assert "has no partition 7: it has 2" in str(result[4])
    assert "timestamp is -1" in str(result[5])
    assert "partition is -1: it must be at least 0" in str(result[6])
    rows = read(topic)
    assert [(row["value"], row["headers"]) for row in rows] == [
        (b"small", []),
        (b"fine", [{"key": "k", "value": b"v"}]),
    ]


@pytest.mark.parametrize(
    ("data", "options", "message"),
    [
        (FLIGHTS, {"key": "carier"}, 'key: there is no column "carier": the columns are carrier, to, delay'),
        (FLIGHTS, {"value": ["to", "fro"]}, 'value: there is no column "fro"'),
        (FLIGHTS, {"timestamp": "to"}, 'timestamp: column "to" is'),
        (FLIGHTS, {"headers": "to"}, 'headers: column "to" is'),
        (FLIGHTS, {"partition": "to"}, 'partition: column "to" is'),
        (FLIGHTS, {"partition": 1}, "has no partition 1: it has 1"),
        (FLIGHTS, {"partition": -1}, "partition is -1: it must be at least 0"),
        (FLIGHTS, {"partition": 2**40}, "it must be from 0 to 2147483647"),
        (FLIGHTS, {"key": "carrier", "value": []}, "value is an empty list"),
        ({"a": [True]}, {"value": "a"}, 'cast it, or send it as JSON with value=["a"]'),
        ({"a": ["x"]}, {"key": "a", "keep": False}, "no column is left for the value"),
    ],
)
def test_invalid_arguments_are_rejected_before_sending(
    producer: sl.Producer, topic: sl.Topic, data: dict[str, list[object]], options: dict[str, object], message: str
) -> None:
    with pytest.raises(ValueError, match=re.escape(message)):
        producer.send_table(topic.name, pa.table(data), **options)
    assert topic.record_count == 0


def test_non_table_data_and_wrong_argument_types_are_rejected(producer: sl.Producer, topic: sl.Topic) -> None:
    with pytest.raises(TypeError, match="data is list: it must support Arrow"):
        producer.send_table(topic.name, [1, 2])  # type: ignore[arg-type]
    for column in (pa.chunked_array([[1]]), pa.array([1]), pl.Series([1])):
        with pytest.raises(ValueError, match="which is not a table"):
            producer.send_table(topic.name, column)
    with pytest.raises(TypeError, match="key is int: it must be a column's name, a list of them, or None"):
        producer.send_table(topic.name, arrow_table(), key=1)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="partition is bool"):
        producer.send_table(topic.name, arrow_table(), partition=True)
    with pytest.raises(sl.errors.InvalidTopicError):
        producer.send_table("no such/name", arrow_table())


def test_source_exception_is_chained_to_value_error(cluster: sl.Cluster, topic: sl.Topic) -> None:
    def batches() -> Iterator[pa.RecordBatch]:
        yield pa.record_batch({"v": ["one", "two"]})
        raise RuntimeError("the well is dry")

    with cluster.producer() as producer:
        message = r"starting at row 2 \(the rows before it were sent\).*the well is dry"
        with pytest.raises(ValueError, match=message) as raised:
            producer.send_table(topic.name, reader(batches()), value="v")
        assert isinstance(raised.value.__cause__, RuntimeError)
        producer.flush()
        assert topic.record_count == 2
        # A plain Arrow stream preserves only the exception's message.
        with pytest.raises(ValueError, match=message):
            producer.send_table(topic.name, StreamOnly(reader(batches())), value="v")


@pytest.mark.parametrize("wrap", [lambda source: source, StreamOnly], ids=["reader", "stream"])
def test_ctrl_c_stops_send_table_and_keeps_accepted_rows(cluster: sl.Cluster, topic: sl.Topic, wrap: Wrap) -> None:
    pulled = threading.Event()

    def interrupt() -> None:
        pulled.wait()
        signal.raise_signal(signal.SIGINT)

    thread = threading.Thread(target=interrupt)
    handler = signal.getsignal(signal.SIGINT)
    with cluster.producer() as producer:
        thread.start()
        # The interrupt may arrive while the Python generator runs, or while the rows are being sent.
        with pytest.raises(KeyboardInterrupt):
            producer.send_table(topic.name, wrap(reader(bounded(pulled.set))), value="v")
        producer.flush()
        sent = topic.record_count
        producer.send_table(topic.name, pa.table({"v": ["after"]}), value="v")
    thread.join()
    assert topic.record_count == sent + 1
    assert signal.getsignal(signal.SIGINT) is handler


@pytest.mark.parametrize("wrap", [lambda source: source, StreamOnly], ids=["reader", "stream"])
def test_interrupt_swallowed_by_source_still_stops_send_table(cluster: sl.Cluster, topic: sl.Topic, wrap: Wrap) -> None:
    # pyarrow swallows interrupts like this while it tries to import pandas.
    def swallow() -> None:
        with contextlib.suppress(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)

    with cluster.producer() as producer, pytest.raises(KeyboardInterrupt):
        producer.send_table(topic.name, wrap(reader(bounded(swallow))), value="v")


def test_source_can_catch_interrupt_and_finish_cleanly(cluster: sl.Cluster, topic: sl.Topic) -> None:
    def batches() -> Iterator[pa.RecordBatch]:
        yield pa.record_batch({"v": ["one"]})
        with contextlib.suppress(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)
        yield pa.record_batch({"v": ["last"]})

    with cluster.producer() as producer:
        assert producer.send_table(topic.name, reader(batches()), value="v").rows == 2


def test_send_table_on_closed_producer_raises(cluster: sl.Cluster, topic: sl.Topic) -> None:
    producer = cluster.producer()
    producer.close()
    with pytest.raises(sl.errors.ClosedError):
        producer.send_table(topic.name, arrow_table())
