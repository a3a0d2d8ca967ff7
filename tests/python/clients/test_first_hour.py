"""The lines that people try first work, or say what to write."""

import json
import re
import struct
from collections.abc import Callable
from typing import Any

import pandas as pd
import pytest

import strandline as sl
from strandline.testing import KafkaTopic
from support import ROOT

NewTopic = Callable[..., sl.Topic]


@pytest.fixture
def flights(cluster: sl.Cluster, new_topic: NewTopic) -> sl.Topic:
    """Twenty records that alternate between two partitions, in transactions, whose markers take offsets."""
    topic = new_topic(2, retention_ms=-1)
    with cluster.producer(transactional_id=topic.name) as producer:
        for half in (0, 10):
            with producer.transaction():
                for n in range(half, half + 10):
                    producer.send(topic.name, {"n": n, "to": "<IAH>"}, key="UA", partition=n % 2, timestamp=n)
    return topic


def values(topic: sl.Topic) -> list[Any]:
    return [json.loads(value) for value in topic.to_pyarrow()["value"].to_pylist()]


def test_the_extra_in_readme_has_what_its_example_needs() -> None:
    [extra] = re.findall(r"pip install '\.\[(\w+)\]'", (ROOT / "README.md").read_text())
    [packages] = re.findall(rf"^{extra} = (.*)", (ROOT / "pyproject.toml").read_text(), re.MULTILINE)
    assert {"pandas", "pyarrow"} <= set(re.findall(r'"(\w+)', packages))


def test_topics_and_scans_show_rows_and_types(flights: sl.Topic) -> None:
    scan = flights.scan(value="json", columns=["n", "to"])
    for thing in (flights, scan, scan.head()):
        html = thing._repr_html_()
        assert "<td>int64</td><td>string</td>" in html
        assert html.count("<td>&lt;IAH&gt;</td>") == 5
    assert repr(scan.head(1)) == "n      to\nint64  string\n0      <IAH>"
    assert len(flights.to_pandas()) == flights.to_polars(value="json").height == 20


def test_head_and_tail_have_the_first_and_the_newest_rows(flights: sl.Topic) -> None:
    assert flights.head(3, value="json").to_polars()["n"].to_list() == [0, 2, 4]
    for rows in (0, 1, 3, 13, 99):
        assert sorted(flights.tail(rows, value="json").to_polars()["n"]) == list(range(max(20 - rows, 0), 20))
    assert flights.scan(value="json", limit=7).tail(2).to_polars()["n"].to_list() == [10, 12]
    with pytest.raises(ValueError, match="rows is -1"):
        flights.head(-1)


def test_dicts_are_sent_and_read_as_json(cluster: sl.Cluster, topic: sl.Topic) -> None:
    rows = [{"a": 1, "b": {"x": 1}}, {"a": 2.5, "b": {"y": 2**70}, "c": "late"}]
    with cluster.producer() as producer:
        producer.send(topic.name, {"a": 1}, key={"k": 1})
        assert producer.send_table(topic.name, rows).rows == 2
        assert producer.send_table(topic.name, [], key="a").rows == 0
        with pytest.raises(TypeError, match=r"write \[data\] for one row"):
            producer.send_table(topic.name, rows[0])
    messages = KafkaTopic(topic.name, cluster).messages()
    assert [message.json() for message in messages] == [{"a": 1}, {**rows[0], "c": None}, rows[1]]
    assert [message.json("key") for message in messages] == [{"k": 1}, None, None]
    with pytest.raises(ValueError, match="the value at offset 3 of t-0 is not JSON: it is b'no'"):
        sl.Message("t", 0, 3, value="no").json()


@pytest.mark.parametrize(
    ("options", "key", "value"),
    [
        ({}, struct.pack(">q", 7), {"a": 1}),
        ({"keep_key": True}, struct.pack(">q", 7), {"id": 7, "a": 1}),
        ({"key_format": "text"}, b"7", {"a": 1}),
        ({"key_format": "text", "keep_key": True}, b"7", {"id": 7, "a": 1}),
        ({"key_format": "text", "value": ["id"]}, b"7", {"id": 7}),
        ({"key": ["id"], "keep_key": True}, b'{"id":7}', {"id": 7, "a": 1}),
    ],
)
def test_a_key_is_binary_or_text_and_may_stay_in_the_value(
    cluster: sl.Cluster, topic: sl.Topic, options: dict[str, Any], key: bytes, value: object
) -> None:
    with cluster.producer() as producer:
        producer.send_table(topic.name, pd.DataFrame({"id": [7], "a": [1]}), **{"key": "id", **options})
    assert (topic.to_pyarrow()["key"].to_pylist(), values(topic)) == ([key], [value])


def test_a_float_key_that_came_from_a_null_is_refused(cluster: sl.Cluster, topic: sl.Topic) -> None:
    frame = pd.DataFrame({"id": [7, None], "a": [1, 2]})
    with cluster.producer() as producer:
        with pytest.raises(ValueError, match=r"astype\(\{'id': 'Int64'\}\)"):
            producer.send_table(topic.name, frame, key="id")
        with pytest.raises(ValueError, match="no exact text"):
            producer.send_table(topic.name, frame.dropna(), key="id", key_format="text")
        producer.send_table(topic.name, frame.astype({"id": "Int64"}), key="id", key_format="text")
    assert topic.to_pyarrow()["key"].to_pylist() == [b"7", None]


def test_a_block_commits_its_scan_if_it_succeeds(cluster: sl.Cluster, flights: sl.Topic) -> None:
    group = sl.committed(flights.name)
    with pytest.raises(ZeroDivisionError), flights.scan(group):
        raise ZeroDivisionError
    with flights.scan(group).drop("headers") as new, cluster.producer() as producer:
        producer.send(flights.name, "during the run", partition=1).result()
        assert new.count() == 20
    assert (flights.scan(group).count(), flights.scan(group, partitions=[0]).count()) == (1, 0)
    for scan in (flights.scan(), flights.scan(group, limit=1), flights.scan(group, "1h"), flights.scan(group).head()):
        with pytest.raises(ValueError, match=r"no group|would skip"), scan:
            pytest.fail("the block must not run")
    cluster.admin().delete_records({(flights.name, 1): flights.latest_offsets()[1]})
    with pytest.warns(UserWarning, match=f"before group {flights.name} read them"):
        flights.scan(group)


def test_positions_survive_json(cluster: sl.Cluster, flights: sl.Topic) -> None:
    scan = flights.scan()
    positions, ranges = json.loads(json.dumps([scan.positions, scan.ranges]))
    with cluster.producer() as producer:
        producer.send(flights.name, "new")
    assert (flights.scan(positions).count(), flights.scan().within(ranges).count()) == (1, 20)
    with flights.stream(positions, max_wait=0) as stream:
        assert next(stream).num_rows == 1
        assert flights.scan(json.loads(json.dumps(stream.positions))).count() == 0


@pytest.mark.parametrize("columns", [None, ["b", "offset"]])
def test_a_stream_of_an_empty_topic_waits_for_its_fields(
    cluster: sl.Cluster, topic: sl.Topic, columns: list[str] | None
) -> None:
    with topic.stream(value="json", columns=columns, max_wait=0) as stream, cluster.producer() as producer:
        assert stream.poll(0) is None
        for number in range(2):
            producer.send(topic.name, {"a": "x", "b": number}).result()
            batch = next(stream)
            assert (batch["b"].to_pylist(), batch.schema) == ([number], stream.schema)
        assert stream.columns == (columns or ["partition", "offset", "timestamp", "key", "a", "b", "headers"])


def test_messages_are_waited_for(cluster: sl.Cluster, topic: sl.Topic) -> None:
    waited = KafkaTopic(topic.name, cluster)
    with cluster.producer(linger_ms=100) as producer:
        producer.send(waited, "first")
        assert [message.value for message in waited.messages(1, timeout=20)] == [b"first"]
    with pytest.raises(AssertionError, match=r"(?s)1 of 3 records arrived .* within 0.05 s.*value='first'"):
        waited.messages(3, timeout=0.05)


def test_a_frame_without_headers_is_written_and_deduplicated(flights: sl.Topic) -> None:
    whole = flights.scan(key="utf8", value="json")
    for scan in (flights.scan(key="utf8", value="json", headers=False), whole.drop("headers")):
        assert scan.to_polars().write_csv().startswith("partition,offset,timestamp,key,n,to\n")
        assert len(scan.to_pandas().drop_duplicates()) == 20
    with pytest.raises(ValueError, match='no column "header"'):
        whole.drop("header")


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("consumer.poll(1.0)", "poll(timeout=1.0)"),
        ("consumer.poll(0)", "poll(timeout=0)"),
        ("consumer.consume(10, 1.0)", "poll(max_records="),
        ("consumer.topics()", "list_topics()"),
        ("consumer.get_watermark_offsets(None)", "end_offsets("),
        ("producer.produce('t', b'v')", "send(topic, value"),
        ("producer.poll(0)", "in the background"),
        ("producer.init_transactions()", "producer.transaction()"),
        ("producer.send(topic.name, b'v').get(timeout=10)", "result(timeout="),
        ("producer.send(topic.name, key=7)", "str(7)"),
        ("message.error()", "message.value, without ()"),
        ("topic.scan().groupby('key')", "to_pandas()"),
        ("topic.scan().shape", "to_pandas()"),
        ("topic.scan().collect()", "to_polars()"),
        ("topic.scan().to_csv('t.csv')", "headers=False"),
        ("topic.columns", "scan().columns"),
    ],
)
def test_a_line_from_another_tutorial_says_what_to_write(
    cluster: sl.Cluster, topic: sl.Topic, line: str, advice: str
) -> None:
    with cluster.producer() as producer, cluster.consumer(topic.name) as consumer:
        names = {"producer": producer, "consumer": consumer, "topic": topic, "message": sl.Message("t", 0, 0)}
        with pytest.raises((AttributeError, TypeError, sl.KafkaError), match=re.escape(advice)):
            eval(line, names)


def test_a_cluster_names_its_registry_and_catalog() -> None:
    with sl.Cluster(schema_registry=True, iceberg=True) as cluster:
        assert f"schema registry at {cluster.schema_registry_url}" in cluster._repr_html_()
        assert f"Iceberg catalog at {cluster.iceberg_catalog_url}" in cluster._repr_html_()
