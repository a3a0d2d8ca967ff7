"""Kafka's dump tool must read our on-disk files exactly as it reads its own."""

import re
from pathlib import Path

from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient

from support import wire
from support.brokers import Broker, start_strandline
from support.compare import Transcript, side_by_side
from support.log_files import TIME, dump, files_of
from support.polling import settled
from support.tools import Tools
from support.topics import at, create
from support.wire import ask, batch, record, request


def send(broker: Broker, topic: str, data: bytes) -> None:
    """Append hand-built batches, so that every byte of the log is known."""
    output = wire.produced(ask(broker.bootstrap, request(wire.PRODUCE, 7, wire.produce(topic, data))))
    assert isinstance(output, list), output
    assert output[0][1] == 0, output


@side_by_side
def test_both_log_tools_print_the_same(broker: Broker, tools: Tools) -> Transcript:
    create(broker.bootstrap, "file-log")
    send(
        broker,
        "file-log",
        batch([record(0, b"k", b"v"), record(1, None, b"w", 5)], timestamp=TIME, max_timestamp=TIME + 5),
    )
    send(broker, "file-log", batch([record(0, b"k", None)], timestamp=TIME + 1))
    for sequence in range(7):
        data = batch(
            [record(0, b"k", b"%d" % sequence)],
            timestamp=TIME,
            producer_id=4242,
            producer_epoch=3,
            sequence=sequence,
        )
        send(broker, "file-log", data)
    options = ("--print-data-log", "--deep-iteration")
    return dump(tools, *files_of(broker, "file-log", ".log"), options=options)


@side_by_side
def test_segments_and_indexes_are_valid_for_both_tools(broker: Broker, tools: Tools) -> Transcript:
    """Write several segments, and check them along with their indexes and producer snapshots."""
    create(broker.bootstrap, "file-segments", segment_bytes="1048576", index_interval_bytes="4096")
    for n in range(400):
        records = [record(m, b"%d" % m, bytes(1000)) for m in range(8)]
        send(
            broker,
            "file-segments",
            batch(records, timestamp=TIME + n, producer_id=4243, producer_epoch=0, sequence=8 * n),
        )
    directory = broker.data_dir / "file-segments-0"
    logs = files_of(broker, "file-segments", ".log")
    assert len(logs) >= 3, logs
    shown = [path.name for path in logs]
    dump(tools, *logs)
    closed = {path.stem for path in logs[:-1]}
    indexes = [path for path in files_of(broker, "file-segments", ".index", ".timeindex") if path.stem in closed]
    dump(tools, *indexes, options=("--index-sanity-check",))
    for path in indexes:
        dump(tools, path)
    snapshots = files_of(broker, "file-segments", ".snapshot")
    producers = [
        [re.sub(r"(lastTimestamp|currentTxnFirstOffset): \S+", r"\1", line) for line in dump(tools, path)]
        for path in snapshots
    ]
    epochs = (directory / "leader-epoch-checkpoint").read_text().split()
    return [shown, [path.name for path in snapshots], producers, epochs]


@side_by_side
def test_groups_are_kept_in_kafkas_record_format(broker: Broker, tools: Tools) -> Transcript:
    topic = create(broker.bootstrap, "file-groups", 2)
    settings = {**at(broker.bootstrap), "group.id": "file-groups", "enable.auto.commit": False}
    consumer = Consumer({**settings, "client.id": "teller", "partition.assignment.strategy": "range"})
    consumer.subscribe([topic])
    while not consumer.assignment():
        consumer.poll(0.1)
    consumer.commit(offsets=[TopicPartition(topic, 1, 7, metadata="a note")], asynchronous=False)
    consumer.close()
    admin = AdminClient(at(broker.bootstrap))
    admin.delete_consumer_groups(["file-groups"])["file-groups"].result(60)
    logs = [path for path in broker.data_dir.glob("__consumer_offsets-*/*.log") if path.stat().st_size]
    (log,) = [path for path in logs if b"file-groups" in path.read_bytes()]
    lines = dump(tools, log, options=("--offsets-decoder",))
    payloads = [line[line.index("key:") :] for line in lines if "file-groups" in line and "key:" in line]
    return [log.parent.name, *map(mask_volatile_fields, payloads)]


def mask_volatile_fields(line: str) -> str:
    """Replace the timestamps, member ids and topic ids in a payload with placeholders."""
    line = re.sub(r'"topicId":"[^"]{22}"', '"topicId":"ID"', line)
    line = re.sub(r'("?\w*[tT]imestamp"?[:=])\d+', r"\1T", line)
    return re.sub(r"teller-[0-9a-f-]{36}", "teller-ID", line)


def test_kafka_dump_tool_reads_our_metadata_snapshot(directory: Path, tools: Tools) -> None:
    """Use a dedicated broker with a short snapshot interval, so that a metadata snapshot is written promptly."""
    ours = start_strandline(directory / "snapshot", {"metadata.log.max.snapshot.interval.ms": "200"})
    try:
        create(ours.bootstrap, "snapshot", 3, retention_ms="1234")
        home = ours.data_dir / "__cluster_metadata-0"
        found = settled(
            "a snapshot has the topic",
            lambda: sorted(home.glob("*.checkpoint")),
            lambda found: found and b"snapshot" in found[-1].read_bytes(),
        )
        output = dump(tools, found[-1], options=("--cluster-metadata-decoder",))
    finally:
        ours.stop()
    shown = "\n".join(output)
    assert "SnapshotHeader" in shown, shown
    assert "SnapshotFooter" in shown, shown
    kinds = re.findall(r'"type":"(\w+)"', shown)
    assert kinds[0] == "FEATURE_LEVEL_RECORD", shown
    assert kinds.count("PARTITION_RECORD") == 3, shown
    assert '"name":"retention.ms","value":"1234"' in shown, shown
