"""Given the same log, both brokers' log cleaners must keep the same records."""

from collections.abc import Callable

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from support.brokers import Broker
from support.compare import Transcript, side_by_side_in_soak
from support.log_files import TIME, dump, files_of
from support.polling import settled
from support.tools import Tools
from support.topics import at, create

Row = tuple[str, str | None, int]


def send(broker: Broker, topic: str, batches: list[list[tuple[str, str | None]]], start: int, **settings: str) -> None:
    """Produce each list as its own batch, with timestamps two seconds apart."""
    for n, pairs in enumerate(batches):
        producer = Producer({**at(broker.bootstrap), "linger.ms": 1000, **settings})
        for key, value in pairs:
            producer.produce(topic, key=key, value=value, partition=0, timestamp=start + 2000 * n)
        assert producer.flush(60) == 0


def rows(broker: Broker, topic: str) -> list[Row]:
    """Return all records of partition 0: key, value and offset."""
    consumer = Consumer({**at(broker.bootstrap), "group.id": "rows", "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, 0, 0)])
    found: list[Row] = []
    while True:
        message = consumer.poll(60)
        assert message is not None, "the partition has no end"
        if error := message.error():
            assert error.code() == KafkaError._PARTITION_EOF, error
            consumer.close()
            return found
        value = message.value()
        found.append((message.key().decode(), value if value is None else value.decode(), message.offset()))


def wait_for(broker: Broker, topic: str, cleaned: Callable[[list[Row]], bool]) -> list[Row]:
    """Read the topic repeatedly until the cleaner has compacted it."""
    return settled(f"{topic} is compacted", lambda: rows(broker, topic), cleaned)


def until_cleaned_to(broker: Broker, topic: str, offset: int) -> None:
    """Wait until `cleaner-offset-checkpoint` has this offset for partition 0 of a topic."""
    path = broker.data_dir / CHECKPOINT
    settled(f"{topic} is cleaned", lambda: path.read_text().splitlines(), lambda lines: f"{topic} 0 {offset}" in lines)


CHECKPOINT = "cleaner-offset-checkpoint"
LOG = [[(f"k{m}", f"v{n}.{m}") for m in range(n % 7, 40, 1 + n % 5)] for n in range(30)]
SETTINGS = {"cleanup_policy": "compact", "segment_ms": "1000", "min_cleanable_dirty_ratio": "0.01"}


@side_by_side_in_soak
def test_the_same_records_survive(broker: Broker, tools: Tools) -> Transcript:
    transcript: list[object] = []
    for codec in ("none", "zstd"):
        topic = f"compacted-{codec}"
        create(broker.bootstrap, topic, **SETTINGS)
        send(broker, topic, LOG, TIME, **{"compression.type": codec})
        # Compaction skips only the active segment, which holds the last batch.
        before = sum(len(batch) for batch in LOG[:-1])

        def once(found: list[Row], before: int = before) -> bool:
            keys = [key for key, _, offset in found if offset < before]
            return len(keys) == len(set(keys))

        until_cleaned_to(broker, topic, before)
        transcript += wait_for(broker, topic, once)
        dumped = dump(tools, *files_of(broker, topic, ".log"), options=("--print-data-log", "--deep-iteration"))
        # Compare only the record lines, because batch boundaries depend on the client.
        transcript += [line for line in dumped if "| offset:" in line]
        for index in files_of(broker, topic, ".index", ".timeindex"):
            if int(index.stem) < before:
                dump(tools, index, options=("--index-sanity-check",))
    return transcript


@side_by_side_in_soak
def test_tombstones_are_removed_after_delete_retention_ms(broker: Broker, tools: Tools) -> Transcript:
    topic = create(broker.bootstrap, "compacted-tombs", delete_retention_ms="0", **SETTINGS)
    start: list[list[tuple[str, str | None]]] = [
        [("gone", "1"), ("stays", "1")],
        [("gone", None), ("stays", "2")],
        [("other", "1")],
    ]
    send(broker, topic, start, TIME)
    first = wait_for(broker, topic, lambda found: ("gone", "1", 0) not in found)
    # The first cleaner pass over a tombstone always keeps it. The next pass may remove it.
    send(broker, topic, [[("more", "1")], [("other", "2")]], TIME + 10_000)
    second = wait_for(broker, topic, lambda found: all(key != "gone" for key, _, _ in found))
    until_cleaned_to(broker, topic, 6)
    dump(tools, *files_of(broker, topic, ".log"), options=("--print-data-log", "--deep-iteration"))
    return [first, second]
