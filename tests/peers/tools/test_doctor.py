"""`strandline doctor` must report the same findings for Apache Kafka as for our broker."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from support.brokers import free_port, start_kafka, strandline_binary
from support.compare import Transcript, side_by_side
from support.polling import settled
from support.topics import at, create, fill, wake_groups


def doctor_findings(bootstrap: str, *args: str) -> tuple[int, list[list[str]]]:
    """Run the doctor, and return its exit code and its findings with addresses, times and ids masked."""
    command = [str(strandline_binary()), "doctor", bootstrap, "--json", *args]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.stderr == ""
    found = [json.loads(line) for line in done.stdout.splitlines()]
    return done.returncode, [[row["severity"], row["code"], plain(row["text"])] for row in found]


def plain(text: str) -> str:
    text = re.sub(r"127\.0\.0\.1:\d+", "ADDRESS", text)
    text = re.sub(r"(broker|controller) \d+", r"\1 ID", text, flags=re.IGNORECASE)
    return re.sub(r"for \d+ s,", "for TIME,", text)


@side_by_side
def test_topics(bootstrap: str) -> Transcript:
    topic, empty = create(bootstrap, "doctor-flights", 3), create(bootstrap, "doctor-empty", min_insync_replicas="2")
    fill(bootstrap, topic, 5)
    found = {name: doctor_findings(bootstrap, "--topic", name) for name in (topic, empty, "doctor-flihgts", "no/name")}
    assert [code for code, _ in found.values()] == [0, 0, 1, 1], found
    assert found["doctor-flihgts"][1][0][1] == "topic-missing"
    return found


@side_by_side
def test_groups(bootstrap: str) -> Transcript:
    wake_groups(bootstrap)
    topic = create(bootstrap, "doctor-groups", 2)
    fill(bootstrap, topic, 5)
    consumer = Consumer({**at(bootstrap), "group.id": "doctor-readers", "auto.offset.reset": "earliest"})
    found: dict[str, Any] = {"missing": doctor_findings(bootstrap, "--group", "doctor-raeders")}
    for name, offset in (("behind", 2), ("beyond", 500), ("done", 5)):
        consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
        found[name] = doctor_findings(bootstrap, "--group", "doctor-readers")
    consumer.subscribe([topic])
    while not consumer.assignment():
        consumer.poll(0.1)
    found["reading"] = doctor_findings(bootstrap, "--group", "doctor-readers", "--topic", topic)
    other = create(bootstrap, "doctor-other")
    found["other topic"] = doctor_findings(bootstrap, "--group", "doctor-readers", "--topic", other)
    consumer.close()
    assert [code for code, _ in found.values()] == [1, 1, 1, 0, 0, 1], found
    return found


@side_by_side
def test_an_open_transaction(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "doctor-open")
    producer = Producer({**at(bootstrap), "transactional.id": "doctor-billing", "linger.ms": 0})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(topic, "open")
    assert producer.flush(60) == 0
    found = settled(
        "the transaction is found",
        lambda: doctor_findings(bootstrap, "--topic", topic),
        lambda found: "open-transaction" in {row[1] for row in found[1]},
    )
    producer.abort_transaction(60)
    return found


@pytest.mark.peer
def test_doctor_reports_an_unreachable_advertised_address(tmp_path: Path) -> None:
    """Run against Apache Kafka only: `tests/rust/doctor.rs` covers our broker."""
    nowhere = f"127.0.0.1:{free_port()}"
    broker = start_kafka(tmp_path, {"advertised.listeners": f"PLAINTEXT://{nowhere}"})
    try:
        code, found = doctor_findings(broker.bootstrap, "--group", "readers")
    finally:
        broker.stop()
    assert code == 1
    assert [row[1] for row in found if row[0] == "problem"] == ["advertised-unreachable"], found
    assert "advertises ADDRESS, which this host cannot reach (nothing is listening on this port)" in found[0][2]
