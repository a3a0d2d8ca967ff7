"""`Topic.mapping` and `Topic.async_mapping`: the latest value of each key, kept current in the background."""

import asyncio
import math
import os
import pickle
import random
import struct
import sys
import threading
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline.mapping import _follower as follower
from strandline.mapping._latest import LatestRecords
from support.compaction import EAGER, compact_away
from support.waiting import until

NewTopic = Callable[..., sl.Topic]
Run = Callable[[Coroutine[Any, Any, Any]], Any]


def write(cluster: sl.Cluster, topic: sl.Topic, records: Mapping[Any, Any], **options: Any) -> None:
    with cluster.producer() as producer:
        for key, value in records.items():
            producer.send(topic, value, key=key, **options)


def reader_threads() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if thread.name == "strandline-mapping"}


def fails(mapping: sl.TopicMapping) -> bool:
    try:
        len(mapping)
    except sl.KafkaError:
        return True
    return False


def test_mapping_is_loaded_when_returned_and_follows_the_topic(cluster: sl.Cluster, new_topic: NewTopic) -> None:
    topic = new_topic(4)
    write(cluster, topic, {f"user {number}": {"visits": number} for number in range(25_000)})
    write(cluster, topic, {"user 1": {"visits": -1}, "user 2": None, None: {"visits": 0}})

    with topic.mapping(key_format="text", value_format="json") as users:
        assert isinstance(users, Mapping)
        assert len(users) == 24_999
        assert users["user 1"] == users[b"user 1"] == {"visits": -1}
        assert "user 2" not in users
        assert users.get(None) is None
        with pytest.raises(KeyError, match="user 2"):
            users["user 2"]

        write(cluster, topic, {"user 2": {"visits": 2}, "user 3": None})
        until("the records arrive", lambda: "user 2" in users and "user 3" not in users)
        assert repr(users) == f"<TopicMapping of '{topic.name}': 24,999 keys>"


def test_catch_up_reads_every_acknowledged_write(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with topic.mapping(value_format="json") as counters, cluster.producer(linger_ms=0) as producer:
        assert counters == {}
        for number in range(30):
            producer.send(topic, {"count": number}, key="a").result()
            counters.catch_up()
            assert counters["a"] == {"count": number}


@pytest.mark.parametrize("seed", range(3))
def test_mapping_equals_latest_when_keys_span_partitions(cluster: sl.Cluster, new_topic: NewTopic, seed: int) -> None:
    topic = new_topic(3, retention_ms=-1)
    generator = random.Random(seed)
    with topic.mapping() as followed:
        with cluster.producer(linger_ms=0) as producer:
            # A tombstone is only remembered until the mapping has caught up, so the timestamps must not decrease.
            for number in range(200):
                value = None if generator.random() < 0.3 else str(number)
                key = str(generator.randrange(30))
                producer.send(topic, value, key=key, partition=generator.randrange(3), timestamp=number).result()
        followed.catch_up()

        expected = {row["key"]: row["value"] for row in topic.latest().to_pyarrow().to_pylist()}
        assert followed.copy() == expected
    with topic.mapping() as loaded:
        assert loaded.copy() == expected


@pytest.mark.parametrize("seed", range(20))
def test_latest_records_do_not_depend_on_the_order_of_partitions(seed: int) -> None:
    generator = random.Random(seed)
    logs: list[list[sl.Message]] = [[], [], []]
    for _ in range(60):
        partition = generator.randrange(3)
        value = generator.choice([None, b"value"])
        key = str(generator.randrange(8))
        logs[partition].append(sl.Message("t", partition, len(logs[partition]), generator.randrange(5), key, value))
    heads = {(message.key, message.partition): message for log in logs for message in log}
    ordered = sorted(heads.values(), key=lambda message: (message.timestamp, message.partition))
    latest = {message.key: message for message in ordered}

    records = LatestRecords()
    while unread := [log for log in logs if log]:
        records.apply([generator.choice(unread).pop(0)])
    assert records.current == {key: message for key, message in latest.items() if message.value is not None}


def test_deleted_keys_are_freed(cluster: sl.Cluster, topic: sl.Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    records = LatestRecords()
    monkeypatch.setattr("strandline.mapping._reader.LatestRecords", lambda: records)
    with topic.mapping() as sessions:
        write(cluster, topic, dict.fromkeys(map(str, range(100)), "open"))
        write(cluster, topic, dict.fromkeys(map(str, range(100))))
        sessions.catch_up()
        sessions.catch_up()
        assert records.deletion_count == 100
        assert not records._heads
        assert not records._deletions


def test_only_committed_transactions_are_visible(cluster: sl.Cluster, topic: sl.Topic) -> None:
    write(cluster, topic, {"a": "first"})
    with cluster.producer(transactional_id=topic.name) as producer:
        with producer.transaction():
            producer.send(topic, "committed", key="a").result()
            mapping = topic.mapping(value_format="text")
            with pytest.raises(TimeoutError, match=r"did not catch up within 0.1 s.*a transaction may be open"):
                mapping.catch_up("100ms")
            assert mapping["a"] == "first"
        with suppress(ZeroDivisionError), producer.transaction():
            producer.send(topic, None, key="a").result()
            raise ZeroDivisionError
    with mapping:
        mapping.catch_up()
        assert mapping["a"] == "committed"
    with topic.mapping(value_format="text") as loaded:
        assert loaded == {b"a": "committed"}


def test_new_partitions_are_read(cluster: sl.Cluster, topic: sl.Topic) -> None:
    write(cluster, topic, {"moved": "old", "deleted": "old"}, partition=0)
    with topic.mapping(key_format="text", value_format="text") as mapping:
        cluster.admin().create_partitions(topic, 3)
        write(cluster, topic, {"moved": "new", "deleted": None}, partition=2)
        mapping.catch_up()
        assert mapping == {"moved": "new"}


def test_new_partition_does_not_reload_the_mapping(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    with topic.mapping() as mapping, cluster.producer(linger_ms=0) as producer:
        for count in range(2, 14):
            producer.send(topic, "new", key=str(count), partition=0).result()
            cluster.admin().create_partitions(topic, count)
            mapping.catch_up()
        assert len(mapping) == 12
    assert "reloading" not in caplog.text


def test_staleness_is_unknown_after_loading_behind_a_transaction(
    cluster: sl.Cluster, topic: sl.Topic, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(follower, "CHECK_INTERVAL", 0.05)
    with cluster.producer(transactional_id=topic.name) as producer, producer.transaction():
        producer.send(topic, "open", key="a").result()
        write(cluster, topic, {"hidden": "acknowledged"})
        mapping = topic.mapping()
        assert "hidden" not in mapping
        assert mapping.staleness == math.inf

        monkeypatch.setattr(follower, "STALE_AFTER", 0.1)
        until("the warning", lambda: "may lack records of any age" in caplog.text)
        assert mapping.staleness == math.inf

    with mapping:
        until("the staleness is known", lambda: mapping.staleness < math.inf)
        assert "hidden" in mapping

    before_load = follower.monotonic()
    with topic.mapping() as loaded:
        assert loaded.staleness <= follower.monotonic() - before_load


def test_mapping_survives_a_failover() -> None:
    with sl.Cluster(brokers=3, broker_session_timeout_ms=2000, broker_heartbeat_interval_ms=500) as cluster:
        topic = cluster.create_topic("features", num_partitions=3, replication_factor=3)
        write(cluster, topic, dict.fromkeys("abcdef", "old"))
        with topic.mapping(key_format="text", value_format="text") as features:
            cluster.brokers[cluster.wait_leader(topic)].kill()
            assert features["a"] == "old"
            write(cluster, topic, dict.fromkeys("abcdef", "new"))
            features.catch_up(60)
            assert features == dict.fromkeys("abcdef", "new")


def test_staleness_grows_during_an_outage(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(follower, "CHECK_INTERVAL", 0.05)
    with sl.Cluster() as cluster, sl.connect(cluster.bootstrap_servers, default_api_timeout_ms=2000) as client:
        write(cluster, cluster.create_topic("features"), {"a": "old"})
        with client.topic("features").mapping() as features:
            now = follower.monotonic()
            until("a periodic check", lambda: features._follower.fresh_at > now + 0.1)
            cluster.brokers[0].stop()
            monkeypatch.setattr(follower, "STALE_AFTER", features.staleness + 0.3)
            until("the warning", lambda: "'features' may lack the records of the last" in caplog.text)
            assert features.staleness >= 0.3
            assert features["a"] == b"old"

            cluster.brokers[0].start()
            write(cluster, cluster.topic("features"), {"a": "new"})
            now = follower.monotonic()
            features.catch_up(60)
            assert features.staleness <= follower.monotonic() - now
            assert features["a"] == b"new"


def test_mapping_reloads_if_unread_records_are_deleted(caplog: pytest.LogCaptureFixture) -> None:
    with sl.Cluster() as cluster:
        topic = cluster.create_topic("features")
        write(cluster, topic, {"a": "old"})
        with topic.mapping() as features:
            fault = cluster.brokers[0].fail_requests("Fetch", "NOT_LEADER_OR_FOLLOWER", times=1000)
            until("a fetch fails", lambda: fault.remaining != 1000)
            write(cluster, topic, {"a": None, "b": "new"})
            cluster.admin().delete_records({(topic.name, 0): 2})
            fault.end()
            features.catch_up()
            assert features == {b"b": b"new"}
    assert "'features' is reloading" in caplog.text


@pytest.mark.parametrize("is_recreated", [False, True])
def test_lookups_raise_once_the_topic_is_deleted(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture, is_recreated: bool
) -> None:
    write(cluster, topic, {"a": "old"})
    with topic.mapping() as mapping:
        topic.delete()
        if is_recreated:
            write(cluster, cluster.create_topic(topic.name), {"b": "new", "c": "new"})
        for call in (mapping.catch_up, lambda: mapping.get("a"), lambda: "a" in mapping, lambda: mapping.staleness):
            with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match=r"the mapping of topic .* has stopped"):
                call()
    assert "has stopped" in caplog.text


def test_unexpected_error_in_the_reader_reaches_lookups(
    cluster: sl.Cluster, topic: sl.Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise KeyError("bug")

    with topic.mapping() as mapping:
        monkeypatch.setattr(LatestRecords, "apply", fail)
        write(cluster, topic, {"a": "new"})
        until("the reader dies", lambda: fails(mapping))
        with pytest.raises(sl.KafkaError, match="has stopped: 'bug'"):
            mapping.get("a")


def test_closing_or_dropping_a_mapping_ends_its_thread(cluster: sl.Cluster, topic: sl.Topic) -> None:
    before = reader_threads()
    closed = topic.mapping()
    closed.close()
    closed.close()
    with pytest.raises(sl.errors.ClosedError, match="is closed"):
        closed.get("a")

    topic.mapping()
    with sl.connect(cluster.bootstrap_servers) as client:
        orphan = client.topic(topic.name).mapping()
    until("the threads end", lambda: reader_threads() <= before)
    with pytest.raises(sl.errors.ClosedError):
        orphan.get("a")


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_lookups_raise_in_a_forked_child(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with topic.mapping() as mapping:
        if (child := os.fork()) == 0:
            try:
                mapping.get("a")
            except sl.errors.ForkedError:
                mapping.close()
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0

        write(cluster, topic, {"a": "new"})
        mapping.catch_up()
        assert mapping["a"] == b"new"


def test_iteration_uses_a_snapshot(cluster: sl.Cluster, topic: sl.Topic) -> None:
    write(cluster, topic, {"a": "1", "b": "2"})
    with topic.mapping(key_format="text", value_format="text") as mapping:
        iterators = [iter(mapping), iter(mapping.values()), iter(mapping.items())]
        write(cluster, topic, {"a": None, "c": "3", "d": "4"})
        mapping.catch_up()
        assert [list(iterator) for iterator in iterators] == [["a", "b"], ["1", "2"], [("a", "1"), ("b", "2")]]


def test_numeric_formats(cluster: sl.Cluster, topic: sl.Topic) -> None:
    write(cluster, topic, {struct.pack(">q", -7): struct.pack(">d", 0.5)})
    with topic.mapping(key_format="int64", value_format="float64") as mapping:
        assert mapping == {-7: 0.5}
        assert mapping[-7] == mapping[struct.pack(">q", -7)] == 0.5
        with pytest.raises(TypeError, match="a number that fits int64"):
            mapping.get("-7")


@pytest.mark.parametrize(
    ("key_format", "good_key", "bad_key"),
    [
        ("int64", struct.pack(">q", 7), b"42"),
        ("int32", struct.pack(">i", 7), struct.pack(">q", 42)),
        ("float64", struct.pack(">d", 7), b""),
        ("text", "th\u00e9".encode(), struct.pack(">q", 200)),
    ],
)
@pytest.mark.parametrize("value_format", ["binary", "schema"])
def test_key_in_another_format_is_reported_once(
    caplog: pytest.LogCaptureFixture, key_format: Any, good_key: bytes, bad_key: bytes, value_format: Any
) -> None:
    with sl.Cluster(schema_registry=True) as cluster:
        topic = cluster.create_topic("features")
        write(cluster, topic, {good_key: "good", None: "keyless"})
        with topic.mapping(key_format=key_format, value_format=value_format) as mapping:
            assert "key_format" not in caplog.text

            for _ in range(2):
                write(cluster, topic, {bad_key: "bad"})
                mapping.catch_up()
            assert bad_key in mapping
    assert caplog.text.count("do not match key_format") == 1
    assert f"the key at offset 2 of features-0 cannot be decoded as {key_format}" in caplog.text


def test_error_for_a_numeric_lookup_says_which_format_reads_text_keys(cluster: sl.Cluster, topic: sl.Topic) -> None:
    write(cluster, topic, {"42": "found"})
    with topic.mapping() as mapping, pytest.raises(TypeError, match='"json" for numbers written as text'):
        mapping.get(42)
    with topic.mapping(key_format="json") as mapping:
        assert mapping[42] == b"found"


def test_json_keys_are_compared_by_value(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    write(cluster, topic, {'{"id": 1, "tags": ["a"]}': "1", '{"tags":["a"],"id":1}': "2", "7": "null", "{": "3"})
    with topic.mapping(key_format="json", value_format="json") as mapping:
        assert mapping[b"{"] == 3
        with pytest.raises(ValueError, match="the key at offset 3"):
            list(mapping)

        write(cluster, topic, {"{": None})
        mapping.catch_up()
        assert len(mapping) == 2
        assert mapping[{"id": 1, "tags": ["a"]}] == mapping[b'{"id":1,"tags":["a"]}'] == 2
        assert mapping[7] is None
        assert [mapping[key] for key in mapping] == [2, None]
    assert "do not match key_format, so lookups need their bytes: the key at offset 3" in caplog.text


def test_records_without_a_key_are_never_omitted_silently(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with topic.mapping() as mapping:
        write(cluster, topic, {None: "keyless"})
        for read in (mapping.catch_up, topic.mapping, lambda: mapping.get("a"), lambda: "a" in mapping):
            with pytest.raises(ValueError, match="has records without a key"):
                read()

        write(cluster, topic, {"a": "keyed"})
        mapping.catch_up()
        assert (mapping["a"], mapping.get("b")) == (b"keyed", None)
        for read in (mapping.copy, lambda: list(mapping)):
            with pytest.raises(ValueError, match="has records without a key"):
                read()


def test_mapping_reloads_if_compaction_removed_an_unread_tombstone(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(time=lambda: 0.0)
    monkeypatch.setattr(follower, "time", clock)

    with sl.Cluster(clock="manual") as cluster:
        topic = cluster.create_topic("features", config=EAGER)
        write(cluster, topic, {"deleted": "1"})
        with topic.mapping() as mapping:
            fault = cluster.brokers[0].fail_requests("Fetch", "NOT_LEADER_OR_FOLLOWER")
            # This record completes the fetch that is already waiting.
            write(cluster, topic, {"other": "1"})
            compact_away(cluster, topic, "deleted")
            clock.time = lambda: 60.0
            fault.end()

            mapping.catch_up()
            assert "deleted" not in mapping


@pytest.mark.parametrize("value_format", ["json", "text", "int32"])
def test_bad_value_affects_only_its_key(cluster: sl.Cluster, topic: sl.Topic, value_format: Any) -> None:
    write(cluster, topic, {"good": b"1234", "bad": b"\xff"})
    with topic.mapping(value_format=value_format) as mapping:
        assert mapping["good"] in (1234, "1234", int.from_bytes(b"1234", "big"))
        assert "bad" in mapping
        with pytest.raises(ValueError, match=f"the value at offset 1 of {topic.name}-0"):
            mapping.get("bad")


def test_registered_schemas_decode_as_messages_do() -> None:
    with sl.Cluster(schema_registry=True) as cluster:
        topic = cluster.create_topic("features")
        with cluster.producer() as producer:
            keys: dict[str, Any] = {"key_format": "avro", "key_schema": pa.schema({"id": pa.int64()})}
            schema = pa.schema({"visits": pa.int64()})
            producer.send(topic, {"visits": 3}, key={"id": 1}, value_format="avro", schema=schema, **keys)
            producer.send(topic, b"not Avro", key={"id": 2}, **keys)
        good, _ = cluster.consumer(topic, start="earliest", stop_at_end=True)

        with topic.mapping(key_format="schema", value_format="avro") as features:
            assert features[good.decode("key")] == features[{"id": 1}] == good.decode() == {"visits": 3}
            with pytest.raises(ValueError, match="the value at offset 1 of features-0 cannot be decoded"):
                features[{"id": 2}]
            with pytest.raises(TypeError, match=r'look up message.decode\("key"\)'):
                features.get(good.key)
        with (
            sl.connect(cluster.bootstrap_servers) as client,
            pytest.raises(ValueError, match="needs a schema registry"),
        ):
            client.topic("features").mapping(value_format="schema")


def test_invalid_use_is_rejected(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with pytest.raises(ValueError, match="value_format is 'auto': it must be one of binary, text, json"):
        topic.mapping(value_format="auto")  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="timeout is -1"):
        topic.mapping(timeout=-1)
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError):
        cluster.topic("no-features").mapping()
    assert "no-features" not in cluster.topics()

    with topic.mapping() as mapping:
        with pytest.raises(TypeError, match="the key is 7: it must be bytes or str"):
            mapping.get(7)
        with pytest.raises(TypeError, match="does not support item assignment"):
            mapping["a"] = b"new"  # type: ignore[index]
        with pytest.raises(TypeError, match=r"pickle mapping.copy\(\)"):
            pickle.dumps(mapping)


def test_load_that_times_out_or_is_cancelled_leaves_no_thread() -> None:
    async def cancel(topic: sl.Topic) -> None:
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(topic.async_mapping(), 0.1)

    before = reader_threads()
    with sl.Cluster() as cluster:
        topic = cluster.create_topic("features")
        write(cluster, topic, {"a": "old"})
        cluster.brokers[0].fail_requests("Fetch", "NOT_LEADER_OR_FOLLOWER")
        with pytest.raises(sl.errors.RequestTimedOutError, match="did not catch up within"):
            topic.mapping(timeout=0.1)
        asyncio.run(cancel(topic))
        until("the threads end", lambda: reader_threads() <= before)


def test_async_mapping(cluster: sl.Cluster, topic: sl.Topic, run: Run) -> None:
    async def main() -> None:
        unloaded = topic.async_mapping(value_format="text")
        with pytest.raises(sl.errors.InvalidRequestError, match="await it, or use async with"):
            unloaded.get("a")

        async with await unloaded as mapping, cluster.async_producer() as producer:
            assert mapping["a"] == "old"
            await producer.send(topic, "new", key="a")
            await asyncio.gather(mapping.catch_up(), mapping.catch_up())
            assert mapping["a"] == "new"
        with pytest.raises(sl.errors.ClosedError):
            await mapping.catch_up()

    write(cluster, topic, {"a": "old"})
    run(main())
