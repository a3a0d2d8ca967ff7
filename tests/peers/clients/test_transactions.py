"""Tests of third-party clients' transactions on both brokers: commits, aborts and error codes."""

import asyncio
from typing import Any

import aiokafka
import kafka
from aiokafka import AIOKafkaProducer
from confluent_kafka import Consumer, KafkaException, TopicPartition
from kafka import KafkaProducer

import strandline as sl
from support.compare import Transcript, side_by_side, side_by_side_in_soak
from support.topics import at, create, fill
from support.transactions import transactional, until_complete, values


def values_by_isolation(bootstrap: str, topic: str, *transactional_ids: str) -> dict[str, list[Any]]:
    """Wait for these producers' transaction markers, then return the values visible at each isolation level."""
    until_complete(bootstrap, *transactional_ids)
    return {level: values(bootstrap, topic, level) for level in ("read_committed", "read_uncommitted")}


@side_by_side_in_soak
def test_librdkafka_commits_and_aborts(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "txn-rd", 2)
    producer = transactional(bootstrap, "txn-rd")
    found: dict[str, Any] = {}
    for number, committed in enumerate((True, False, True, False)):
        producer.begin_transaction()
        for partition in (0, 1):
            producer.produce(topic, f"{number}-{partition}", partition=partition)
        assert producer.flush(60) == 0
        if committed:
            producer.commit_transaction(60)
        else:
            producer.abort_transaction(60)
    found["closed"] = [values_by_isolation(bootstrap, topic, "txn-rd"), values(bootstrap, topic, "read_committed", 1)]
    producer.begin_transaction()
    producer.produce(topic, "open", partition=0)
    assert producer.flush(60) == 0
    found["open"] = values_by_isolation(bootstrap, topic, "txn-rd")
    # A new producer with the same transactional id aborts the open transaction.
    successor = transactional(bootstrap, "txn-rd")
    try:
        producer.commit_transaction(60)
    except KafkaException as error:
        found["fenced"] = [error.args[0].name(), error.args[0].fatal()]
    successor.begin_transaction()
    successor.produce(topic, "after", partition=0)
    successor.commit_transaction(60)
    found["after"] = values_by_isolation(bootstrap, topic, "txn-rd")
    return found


@side_by_side_in_soak
def test_offsets_are_committed_with_the_records(bootstrap: str) -> Transcript:
    source, target = create(bootstrap, "txn-in"), create(bootstrap, "txn-out")
    fill(bootstrap, source, 20)
    settings = {"group.id": "txn-copy", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    producer = transactional(bootstrap, "txn-copy")
    found = []
    for committed in (False, True):
        consumer = Consumer({**at(bootstrap), **settings, "isolation.level": "read_committed"})
        consumer.subscribe([source])
        copied = 0
        producer.begin_transaction()
        while copied < 10:
            message = consumer.poll(1)
            if message is not None:
                assert message.error() is None
                producer.produce(target, message.value())
                copied += 1
        offsets = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 60)
        assert producer.flush(60) == 0
        if committed:
            producer.commit_transaction(60)
        else:
            producer.abort_transaction(60)
        found.append([p.offset for p in consumer.committed([TopicPartition(source, 0)], timeout=60)])
        consumer.close()
    return [found, values_by_isolation(bootstrap, target, "txn-copy")]


@side_by_side_in_soak
def test_aiokafka_and_kafka_python(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "txn-py")

    async def play() -> None:
        async with AIOKafkaProducer(bootstrap_servers=bootstrap, transactional_id="txn-ai") as producer:
            async with producer.transaction():
                await producer.send_and_wait(topic, b"aiokafka")
                group = {aiokafka.TopicPartition(topic, 0): 5}
                await producer.send_offsets_to_transaction(group, "txn-ai")
            await producer.begin_transaction()
            await producer.send_and_wait(topic, b"aiokafka, aborted")
            await producer.abort_transaction()

    asyncio.run(play())
    producer = KafkaProducer(bootstrap_servers=bootstrap, transactional_id="txn-kp")
    producer.init_transactions()
    for committed in (True, False, True):
        producer.begin_transaction()
        producer.send(topic, f"kafka-python {committed}".encode()).get(60)
        group = {kafka.TopicPartition(topic, 0): kafka.OffsetAndMetadata(7, "", -1)}
        producer.send_offsets_to_transaction(group, "txn-kp")
        if committed:
            producer.commit_transaction()
        else:
            producer.abort_transaction()
    producer.close()
    until_complete(bootstrap, "txn-ai", "txn-kp")
    groups = {}
    for group_id in ("txn-ai", "txn-kp"):
        consumer = Consumer({**at(bootstrap), "group.id": group_id})
        groups[group_id] = consumer.committed([TopicPartition(topic, 0)], timeout=60)[0].offset
        consumer.close()
    return [groups, values_by_isolation(bootstrap, topic, "txn-ai", "txn-kp")]


@side_by_side
def test_our_own_producer(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "txn-own", 1)
    client = sl.connect(bootstrap)
    found: dict[str, Any] = {}
    with client.producer(transactional_id="txn-own") as producer:
        for committed in (True, False, True):
            with producer.transaction() as tx:
                producer.send(topic, f"{committed}", partition=0).result(60)
                if not committed:
                    tx.abort()
        with producer.transaction():
            producer.send(topic, "open", partition=0).result(60)
            admin = client.admin()
            (described,) = admin.describe_transactions(["txn-own"])
            found["open"] = [described.state, described.timeout, described.partitions == [(topic, 0)]]
    found["values"] = values_by_isolation(bootstrap, topic, "txn-own")
    found["scanned"] = client.topic(topic).scan(value_format="text").to_pyarrow()["value"].to_pylist()
    return found
