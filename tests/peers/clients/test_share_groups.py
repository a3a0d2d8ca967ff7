"""Share groups: Java's share consumer, Kafka's tools, librdkafka's share consumer, and our queues."""

import itertools
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import ShareConsumer

import strandline as sl
from support.compare import Transcript, side_by_side, side_by_side_in_soak
from support.scans import plain
from support.tools import Tools, result
from support.topics import at, create, fill, until_applied
from support.waiting import until


def begin(bootstrap: str, name: str, count: int = 6) -> str:
    """Create a topic with records, and configure a share group of the same name to start at the earliest offset."""
    create(bootstrap, name)
    fill(bootstrap, name, count)
    with sl.connect(bootstrap) as client:
        client.admin().alter_configs(group_id=name, set={"share.auto.offset.reset": "earliest"})
    until_applied(bootstrap)
    return name


def member(bootstrap: str, tools: Tools, name: str, *steps: str, **configs: object) -> list[str]:
    """Run a script of steps in the Java share consumer (`java/ShareMember.java`), and return its output."""
    settings = {"client_id": "member", **configs}
    pairs = ",".join(f"{key.replace('_', '.')}={value}" for key, value in settings.items())
    return tools.java("ShareMember", bootstrap, name, name, pairs, *steps).ok().lines


@side_by_side_in_soak
def test_javas_share_consumer(bootstrap: str, tools: Tools) -> Transcript:
    explicit = {"share_acknowledgement_mode": "explicit"}
    implicit = begin(bootstrap, "share-implicit")
    explicit_topic = begin(bootstrap, "share-explicit")
    limited = begin(bootstrap, "share-limit", 0)
    with sl.connect(bootstrap).producer(linger_ms=20_000) as producer:
        for number in range(10):
            producer.send(limited, f"v{number}")
    return {
        "implicit": member(bootstrap, tools, implicit, "read=6", "commit="),
        "explicit": member(
            bootstrap,
            tools,
            explicit_topic,
            *("read=6", "accept=v0,v5", "release=v1,v2", "reject=v3", "renew=v4", "commit="),
            # The Java client redelivers renewed records, in a poll that returns no other records.
            *("read=1", "accept=v4", "commit=", "read=2", "accept=v1,v2", "commit="),
            **explicit,
        ),
        "what is left": [member(bootstrap, tools, name, "poll=700", **explicit) for name in (implicit, explicit_topic)],
        "a strict limit": member(
            bootstrap, tools, limited, "read=3", "commit=", share_acquire_mode="record_limit", max_poll_records=3
        ),
        "whole batches": member(bootstrap, tools, limited, "read=7", "commit=", max_poll_records=3),
    }


@side_by_side_in_soak
def test_kafkas_tools_for_share_groups(bootstrap: str, tools: Tools) -> Transcript:
    name = create(bootstrap, "share-tools")
    fill(bootstrap, name, 6)
    config = ("--entity-type", "groups", "--entity-name", name, "--add-config", "share.auto.offset.reset=earliest")
    tools.java("configs", "--bootstrap-server", bootstrap, "--alter", *config).ok()
    until_applied(bootstrap)

    def groups(*args: str) -> tuple[int, list[str]]:
        return result(tools.java("share-groups", "--bootstrap-server", bootstrap, *args))

    def described(*args: str) -> list[str]:
        return [re.sub(r" +", " ", row) for row in groups("--describe", "--group", name, *args)[1]]

    read = ("--bootstrap-server", bootstrap, "--topic", name, "--group", name, "--timeout-ms", "60000")
    consumed = tools.java("console-share-consumer", *read, "--max-messages", "4").ok().lines
    found = {
        "read": consumed,
        "offsets": described(),
        "members": described("--members"),
        "state": described("--state"),
        "reset": groups("--reset-offsets", "--group", name, "--topic", name, "--to-earliest", "--execute"),
        "offsets after": described(),
        "delete offsets": groups("--delete-offsets", "--group", name, "--topic", name),
        "delete": groups("--delete", "--group", name),
        "describe what is not": groups("--describe", "--group", name),
    }
    listed = tools.java("share-groups", "--bootstrap-server", bootstrap, "--list").ok().lines
    return {**found, "listed": name in listed}


@side_by_side_in_soak
def test_librdkafkas_share_consumers_share_a_partition(bootstrap: str) -> Transcript:
    name = begin(bootstrap, "share-confluent", 200)
    values: list[bytes] = []

    def read() -> None:
        with ShareConsumer({**at(bootstrap), "group.id": name}) as consumer:
            consumer.subscribe([name])

            def has_read_all() -> bool:
                values.extend(message.value() for message in consumer.poll(0.2))
                # Without this commit, the last poll's records are released and redelivered to the other reader.
                consumer.commit_sync()
                return len(values) >= 200

            until("all records are read", has_read_all)

    with ThreadPoolExecutor(2) as pool:
        for reader in [pool.submit(read) for _ in range(2)]:
            reader.result()
    return {"records": len(values), "different": len(set(values))}


@side_by_side
def test_our_queue(bootstrap: str) -> Transcript:
    tries: Counter[bytes | None] = Counter()

    def handle(job: sl.QueueMessage) -> None:
        tries[job.value] += 1
        if job.value == b"7" or (job.value == b"8" and tries[b"8"] < 3):
            raise ValueError(job.value)

    with sl.connect(bootstrap) as client:
        topic = create(bootstrap, "share-queue", 3)
        dead = create(bootstrap, "share-queue.dead")
        with client.producer() as producer:
            for number in range(40):
                producer.send(topic, str(number), key=str(number))
        with ThreadPoolExecutor(1) as pool, client.queue(topic, group_id=topic) as queue:
            running = pool.submit(queue.process, handle, workers=8, retries=2, backoff=0.05, dead_letter=dead)
            until("all jobs are decided", lambda: running.done() or queue.counts.accepted + queue.counts.rejected >= 40)
            queue.stop()
            worked = running.result()
        [letter] = client.consumer(dead, auto_offset_reset="earliest", stop_at_end=True)
        with client.queue(topic, group_id=topic) as queue:
            # Any unfinished job would be delivered ahead of the new job in its partition.
            with client.producer() as producer:
                for partition in range(3):
                    producer.send(topic, "last", partition=partition)
            left = []
            for job in itertools.islice(queue, 3):
                left.append(job.value)
                job.accept()
    return {
        "worked": worked,
        "jobs": len(tries),
        "tried again": {int(value or b""): count for value, count in sorted(tries.items()) if count != 1},
        "dead letter": plain([letter.key, letter.value, dict(letter.headers)["__dlq.errors.message"]]),
        "left": plain(left),
    }
