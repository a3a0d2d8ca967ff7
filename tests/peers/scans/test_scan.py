"""Compare the results of `sl.connect(...).topic(...).scan(...)` over the network on both brokers."""

import datetime as dt
import json
import warnings

import pyarrow as pa
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

import strandline as sl
from support.compare import Transcript, side_by_side
from support.scans import CODECS, FIRST, plain, produce, rows, transact
from support.topics import at, create, fill, wake_groups

# These tests compare how ranges outside the log are clamped. `test_pinned_ranges.py` covers the warnings.
pytestmark = pytest.mark.filterwarnings("ignore:end offset|end has no offset|.*the requested range is incomplete")


@side_by_side
def test_every_codec_and_every_kind_of_record(bootstrap: str) -> Transcript:
    found = {}
    client = sl.connect(bootstrap)
    for codec in CODECS:
        topic = create(bootstrap, f"scan-{codec}", 2)
        produce(bootstrap, topic, codec, 60, partitions=2)
        scan = client.topic(topic).scan()
        views = pa.table(scan).to_pylist()
        assert views == scan.to_pyarrow().to_pylist()
        found[codec] = [str(scan.schema), scan.count(), repr(scan), rows(scan)]
    found["all"] = [found[codec][-1] == found["none"][-1] for codec in CODECS]
    client.close()
    return found


@side_by_side
def test_bounds_are_the_same_as_with_a_consumer(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "scan-bounds", 3)
    produce(bootstrap, topic, "lz4", 90, partitions=3)
    # Add out-of-order timestamps, as producers on several machines would.
    fill(bootstrap, topic, 10, partition=1, first_timestamp=FIRST)
    wake_groups(bootstrap)
    consumer = Consumer({**at(bootstrap), "group.id": "scan-group"})
    consumer.commit(offsets=[TopicPartition(topic, 0, 7), TopicPartition(topic, 2, 30)], asynchronous=False)
    consumer.close()
    client = sl.connect(bootstrap)
    moment = dt.datetime.fromtimestamp(FIRST / 1000 + 30, dt.UTC)
    starts: list[object] = [
        "earliest",
        "latest",
        0,
        25,
        10_000,
        {1: 35},
        [5, 6, 7],
        moment,
        moment.isoformat(),
        moment + dt.timedelta(milliseconds=1),
        dt.date(2000, 1, 1),
        dt.date(2030, 1, 1),
        "1d",
        sl.committed("scan-group"),
        sl.committed("nobody"),
    ]
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "ranges may include rows")
        found = [[plain(client.topic(topic).scan(start=start).ranges) for start in starts]]
        # An end must name every partition that has records.
        ends = [{0: 30, 1: 35, 2: 30} if start == {1: 35} else start for start in starts]
        found.append([plain(client.topic(topic).scan(end=end).ranges) for end in ends])
    between = client.topic(topic).scan(start=moment, end=moment + dt.timedelta(seconds=9), columns=["offset", "key"])
    found.append([rows(between), between.count()])
    parts = client.topic(topic).scan(columns=["partition", "offset"]).splits(4)
    found.append([[plain(part.ranges), rows(part)] for part in parts])
    found.append(rows(client.topic(topic).scan(start=3, limit=4, partitions=[2, 0], batch_rows=3)))
    client.close()
    return found


@side_by_side
def test_values_are_decoded_the_same_on_both_brokers(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "scan-json")
    values = [{"carrier": "UA", "delay": 2.5, "stops": ["EWR", "IAH"]}, {"carrier": "AA", "at": {"gate": 7}}, {}]
    producer = Producer({**at(bootstrap), "compression.type": "zstd", "linger.ms": 50})
    for n, value in enumerate(values):
        producer.produce(topic, json.dumps(value), (n).to_bytes(8, "big"), timestamp=FIRST)
    producer.produce(topic, b'{"carrier": ', b"short", timestamp=FIRST)
    producer.produce(topic, None, None, timestamp=FIRST)
    assert producer.flush(60) == 0
    client = sl.connect(bootstrap)
    scanned = client.topic(topic)
    inferred = scanned.scan(value_format="json", errors="column", columns=["offset", "value"])
    schema = pa.schema([("delay", pa.decimal128(10, 2)), ("carrier", pa.string())])
    typed = scanned.scan(
        key_format="int64", value_format="json", schema=schema, errors="null", columns=["key", "value"]
    )
    found = [str(inferred.schema), rows(inferred), str(typed.schema), rows(typed)]
    for wrong in ({"key_format": "int64"}, {"value_format": "json", "schema": schema}):
        try:
            scanned.scan(**wrong).to_pyarrow()
        except sl.KafkaError as error:
            found.append([type(error).__name__, str(error)])
    client.close()
    return found


@side_by_side
def test_deleted_records_are_reported(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "scan-gone")
    fill(bootstrap, topic, 20)
    client = sl.connect(bootstrap)
    before = client.topic(topic).scan(columns=["offset", "value"], strict=True)
    admin = AdminClient(at(bootstrap))
    for future in admin.delete_records([TopicPartition(topic, 0, 8)]).values():
        future.result(60)
    found = []
    for read in (before.to_pyarrow, before.count):
        try:
            read()
        except sl.KafkaError as error:
            found.append([type(error).__name__, str(error)])
    after = client.topic(topic).scan(columns=["offset", "value"])
    found += [plain(after.ranges), rows(after), after.count(), plain(client.topic(topic).scan("earliest", 10).ranges)]
    try:
        client.topic("scan-nowhere").scan()
    except sl.KafkaError as error:
        found.append([type(error).__name__, str(error)])
    client.close()
    return found


@side_by_side
def test_read_committed_excludes_open_and_aborted_transactions(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "scan-transactions")
    transact(bootstrap, topic)
    client = sl.connect(bootstrap)
    scans = {
        isolation: client.topic(topic).scan(columns=["value"], value_format="text", isolation_level=isolation)
        for isolation in ("read_uncommitted", "read_committed")
    }
    values = {isolation: scan.to_pyarrow().column(0).to_pylist() for isolation, scan in scans.items()}
    assert {isolation: scan.count() for isolation, scan in scans.items()} == {
        isolation: len(found) for isolation, found in values.items()
    }
    plain = [f"{end} {n}" for end in ("commit", "abort", "open") for n in range(3)] + [f"plain {n}" for n in range(3)]
    assert sorted(values["read_uncommitted"]) == sorted(plain)
    assert values["read_committed"] == ["commit 0", "commit 1", "commit 2", "plain 0", "plain 1"]
    client.close()
    return values
