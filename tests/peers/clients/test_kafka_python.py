"""Tests with kafka-python, an independent client in pure Python."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import NewTopic
from kafka.errors import KafkaError

from support.compare import Transcript, side_by_side_in_soak
from support.topics import create, fill, until_applied
from support.waiting import until


def outcome(call: Callable[[], Any]) -> Any:
    """Return the result of a call, or the name of its error."""
    try:
        return call()
    except KafkaError as error:
        return type(error).__name__


def settle(consumers: list[KafkaConsumer], shares: list[int]) -> None:
    """Poll each consumer in its own thread until their assignment sizes match `shares`."""

    def are_shared() -> bool:
        return [len(consumer.assignment()) for consumer in consumers] == shares

    def poll(consumer: KafkaConsumer) -> None:
        def polled() -> bool:
            # Use a long timeout: a poll that times out while the member is joining restarts the rebalance.
            if not are_shared():
                consumer.poll(timeout_ms=1000)
            return are_shared()

        until(f"the members have {shares} partitions", polled)

    with ThreadPoolExecutor(len(consumers)) as pool:
        list(pool.map(poll, consumers))


@side_by_side_in_soak
def test_every_codec_there_and_back(bootstrap: str) -> Transcript:
    found = {}
    for codec in (None, "gzip", "snappy", "lz4", "zstd"):
        for idempotent in (False, True):
            topic = create(bootstrap, f"kp-{codec}-{idempotent}")
            producer = KafkaProducer(
                bootstrap_servers=bootstrap, compression_type=codec, enable_idempotence=idempotent, linger_ms=20
            )
            sent = [
                producer.send(topic, key=b"%d" % n, value=b"value %d " % n * 20, headers=[("h", b"%d" % n)])
                for n in range(50)
            ]
            offsets = [future.get(60).offset for future in sent]
            producer.close()
            consumer = KafkaConsumer(topic, bootstrap_servers=bootstrap, auto_offset_reset="earliest", check_crcs=True)
            messages = [next(consumer) for _ in range(50)]
            consumer.close()
            is_intact = all(
                m.value == b"value %d " % n * 20 and m.headers[0][1] == b"%d" % n for n, m in enumerate(messages)
            )
            found[topic] = [offsets == list(range(50)), [m.offset for m in messages] == offsets, is_intact]
    return found


@side_by_side_in_soak
def test_offsets_and_times(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "kp-times", 2)
    fill(bootstrap, topic, 20)
    consumer = KafkaConsumer(bootstrap_servers=bootstrap)
    one, two = TopicPartition(topic, 0), TopicPartition(topic, 1)
    times = consumer.offsets_for_times({one: 1_600_000_004_500, two: 5})
    found: dict[str, object] = {
        "beginning": sorted([p.partition, o] for p, o in consumer.beginning_offsets([one, two]).items()),
        "end": sorted([p.partition, o] for p, o in consumer.end_offsets([one, two]).items()),
        "times": sorted([p.partition, t and [t.offset, t.timestamp, t.leader_epoch]] for p, t in times.items()),
        "partitions": sorted(consumer.partitions_for_topic(topic) or []),
    }
    consumer.assign([one])
    consumer.seek(one, 15)
    found["after a seek"] = [[m.offset, m.timestamp, m.timestamp_type, m.key.decode()] for m in (next(consumer),)]
    consumer.seek_to_end(one)
    found["end position"] = consumer.position(one)
    consumer.close()
    return found


@side_by_side_in_soak
def test_a_group_of_three(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "kp-group", 6)
    fill(bootstrap, topic, 10)

    def join() -> KafkaConsumer:
        consumer = KafkaConsumer(
            bootstrap_servers=bootstrap,
            group_id="kp-group",
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            heartbeat_interval_ms=300,
        )
        # Fetch the topic's metadata before joining, or this client may become group leader and assign no partitions.
        assert consumer.partitions_for_topic(topic) == set(range(6))
        consumer.subscribe([topic])
        return consumer

    consumers = [join()]
    settle(consumers, [6])
    consumers.append(join())
    settle(consumers, [3, 3])
    consumers.append(join())
    settle(consumers, [2, 2, 2])
    consumers[0].close()
    settle(consumers[1:], [3, 3])
    owner = next(c for c in consumers[1:] if TopicPartition(topic, 0) in c.assignment())
    owner.seek(TopicPartition(topic, 0), 6)
    read = [next(owner).offset for _ in range(2)]
    owner.commit()
    committed = owner.committed(TopicPartition(topic, 0))
    for consumer in consumers[1:]:
        consumer.close()
    return [read, committed]


@side_by_side_in_soak
def test_the_admin_client(bootstrap: str) -> Transcript:
    admin = KafkaAdminClient(bootstrap_servers=bootstrap)
    consumer = KafkaConsumer(bootstrap_servers=bootstrap, group_id="kp-admin", enable_auto_commit=False)
    found: dict[str, object] = {
        "create": outcome(lambda: admin.create_topics([NewTopic("kp-admin", 2, 1)]) and "done"),
        "again": outcome(lambda: admin.create_topics([NewTopic("kp-admin", 2, 1)]) and "done"),
    }
    until_applied(bootstrap)
    found["listed"] = "kp-admin" in admin.list_topics()
    fill(bootstrap, "kp-admin", 5)
    consumer.assign([TopicPartition("kp-admin", 0)])
    consumer.seek(TopicPartition("kp-admin", 0), 3)
    consumer.commit()
    consumer.close()
    described = admin.describe_topics(["kp-admin"])
    found["described"] = [[t["name"], len(t["partitions"])] for t in described]
    found["delete"] = outcome(lambda: admin.delete_topics(["kp-admin"]) and "done")
    found["delete again"] = outcome(lambda: admin.delete_topics(["kp-admin"]) and "done")
    admin.close()
    return found


@side_by_side_in_soak
def test_records_that_are_refused(bootstrap: str) -> Transcript:
    small = create(bootstrap, "kp-small", max_message_bytes="1000")
    compacted = create(bootstrap, "kp-compacted", cleanup_policy="compact")

    def send(topic: str, **record: Any) -> Any:
        # Use a new producer for each record, because kafka-python fails all records that follow a rejected batch.
        producer = KafkaProducer(bootstrap_servers=bootstrap, max_block_ms=60_000)
        try:
            return outcome(lambda: producer.send(topic, **record).get(60).offset)
        finally:
            producer.close(timeout=60)

    return {
        "too large": send(small, value=b"x" * 2000),
        "no key": send(compacted, value=b"x"),
        "from tomorrow": send(small, value=b"x", timestamp_ms=int(time.time() * 1000) + 86_400_000),
        "good": send(small, value=b"x"),
    }
