"""Tests that a new user's first guess at the API either works, or produces a hint about the correct call."""

import asyncio
import re
import uuid
import warnings
from collections.abc import Callable, Iterator

import pyarrow as pa
import pytest

import strandline as sl
from support.sending import try_send_table


def test_selecting_a_field_decodes_the_values(topic: sl.Topic, put: Callable[..., None]) -> None:
    put({"mass": 900}, key="gull")
    assert topic.to_pyarrow(columns=["mass"]).to_pylist() == [{"mass": 900}]
    assert topic.latest(columns=["mass"]).to_pyarrow().to_pylist() == [{"mass": 900}]
    assert "900" in repr(topic.head(columns=["mass"]))
    with topic.stream("earliest", columns=["mass"]) as stream:
        assert next(stream).to_pylist() == [{"mass": 900}]
    assert topic.scan(columns=["value"]).value_format == "binary"
    with pytest.raises(ValueError, match="value_format"):
        topic.scan().select("mass")


@pytest.mark.parametrize(
    ("guess", "hint"),
    [
        ("cluster.list_topics()", "use topics()"),
        ("sl.connect(cluster.bootstrap_servers).list_topics()", "use topics()"),
        ("sl.read_kafka", "topic(name).to_pandas("),
        ("topic.write", "send_table(topic, frame)"),
        ("topic.to_pandas(nrows=3)", "use limit=3"),
        ("topic.scan().to_pandas(nrows=3)", "use limit(3)"),
    ],
)
def test_a_wrong_guess_gets_a_hint(cluster: sl.Cluster, topic: sl.Topic, guess: str, hint: str) -> None:
    with pytest.raises((AttributeError, TypeError), match=re.escape(hint)):
        eval(guess, {"sl": sl, "cluster": cluster, "topic": topic})


def test_a_misspelled_schema_field_warns(topic: sl.Topic, put: Callable[..., None]) -> None:
    put({"mass": 900, "ring": None})
    with pytest.warns(UserWarning, match=r'"mas" was not found .* mass'):
        topic.scan(value_format="json", schema={"mas": pa.int64()})
    assert topic.to_pyarrow(value_format="json", schema={"ring": pa.int64()})["ring"].to_pylist() == [None]


def test_stop_at_end_explains_an_empty_result(
    cluster: sl.Cluster, topic: sl.Topic, put: Callable[..., None], caplog: pytest.LogCaptureFixture
) -> None:
    async def read_from_default_start() -> list[sl.Message]:
        async with cluster.async_consumer(topic, stop_at_end=True) as consumer:
            return [message async for message in consumer]

    put("gull")
    for start in ("earliest", "latest"):
        with cluster.consumer(topic, start=start, stop_at_end=True) as consumer:
            list(consumer)
    assert "stop_at_end" not in caplog.text
    assert asyncio.run(read_from_default_start()) == []
    assert 'pass start="earliest" to read the existing records' in caplog.text
    with cluster.consumer(f"{topic.name}-typo", start="earliest", stop_at_end=True) as consumer:
        assert list(consumer) == []
    assert "check the topic's name" in caplog.text


def test_timestamps_can_be_iso_strings(producer: sl.Producer, topic: sl.Topic) -> None:
    rows = [{"at": "1970-01-02", "n": 1}, {"at": "1970-01-01T02:00:01+02:00", "n": 2}]
    producer.send_table(topic, rows, timestamp="at")
    assert topic.to_pyarrow()["timestamp"].cast(pa.int64()).to_pylist() == [86_400_000, 1000]
    with pytest.raises(ValueError, match='"soon": expected ISO 8601'):
        producer.send_table(topic, [{"at": "soon", "n": 3}], timestamp="at")


def test_an_expired_row_warns_before_the_next_batch_is_read(
    producer: sl.Producer, new_topic: Callable[..., sl.Topic]
) -> None:
    topic = new_topic(retention_ms="7d")
    batch = pa.record_batch({"at": [None, -5, 1000], "n": [1, 2, 3]})
    seen: list[str] = []

    def batches() -> Iterator[pa.RecordBatch]:
        yield batch
        seen.extend(str(warning.message) for warning in caught)

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try_send_table(producer, topic, pa.RecordBatchReader.from_batches(batch.schema, batches()), timestamp="at")
    assert any("retention may delete it" in message for message in seen)


def test_uuid_keys_are_text_unless_binary_is_chosen(producer: sl.Producer, topic: sl.Topic) -> None:
    key = uuid.UUID(int=7)
    rows = [{"id": key, "plan": "old"}]
    producer.send_table(topic, rows, key="id", key_format="binary")
    producer.send_table(topic, rows, key="id")
    producer.send_table(topic, rows, key="id", key_format="text")
    producer.send(topic, None, key=key).result()
    assert topic.to_pyarrow()["key"].to_pylist() == [key.bytes] + [str(key).encode()] * 3


def test_html_timeline_preserves_gaps(topic: sl.Topic, put: Callable[..., None]) -> None:
    put("first", timestamp="2025-01-01")
    put("last", timestamp="2025-12-01")
    assert re.search("white-space: pre[^<]*█ {5,}█", topic._repr_html_())
