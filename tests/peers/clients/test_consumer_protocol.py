"""Tests of the KIP-848 consumer group protocol with librdkafka, the Java consumer and Kafka's tools."""

import re

from confluent_kafka import Consumer, TopicPartition

from support.compare import Transcript, side_by_side_in_soak
from support.groups import poll_until, shares, until_shared
from support.tools import Tools
from support.topics import at, create, fill
from support.waiting import until


def member(bootstrap: str, group: str, **settings: object) -> Consumer:
    """Return a group member that uses the KIP-848 protocol, with auto-commit disabled."""
    base = {
        **at(bootstrap),
        "group.id": group,
        "group.protocol": "consumer",
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
    }
    return Consumer({**base, **settings})


@side_by_side_in_soak
def test_three_consumers_share_a_topic(bootstrap: str) -> Transcript:
    found: dict[str, object] = {}
    for assignor in ("uniform", "range"):
        topic = create(bootstrap, f"new-{assignor}", 6)
        settings = {"group.remote.assignor": assignor}
        one, two, three = (member(bootstrap, f"new-{assignor}", **settings) for _ in range(3))
        one.subscribe([topic])
        until_shared(6, one)
        two.subscribe([topic])
        three.subscribe([topic])
        until_shared(2, one, two, three)
        found[assignor] = sorted(p.partition for c in (one, two, three) for p in c.assignment())
        two.close()
        until_shared(3, one, three)
        one.close()
        until_shared(6, three)
        three.close()
    return found


@side_by_side_in_soak
def test_the_next_consumer_continues_after_the_last_commit(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "new-commit", 1)
    fill(bootstrap, topic, 10)
    first = member(bootstrap, "new-commit")
    first.subscribe(["^new-comm.*"])
    read = [first.consume(1, 60)[0].offset() for _ in range(4)]
    first.commit(asynchronous=False)
    first.close()
    # A classic-protocol consumer takes over the empty group, and then a KIP-848 consumer takes it back.
    second = member(bootstrap, "new-commit", **{"group.protocol": "classic"})
    second.subscribe([topic])
    read.append(second.consume(1, 60)[0].offset())
    second.commit(asynchronous=False)
    second.close()
    third = member(bootstrap, "new-commit")
    third.subscribe([topic])
    read.append(third.consume(1, 60)[0].offset())
    committed = third.committed([TopicPartition(topic, 0)], timeout=60)[0].offset
    third.close()
    return {"read": read, "committed": committed}


@side_by_side_in_soak
def test_members_change_their_protocol_one_by_one(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "new-change", 6)
    read: set[tuple[int, int]] = set()

    def start(protocol: str) -> Consumer:
        protocol_settings = {"heartbeat.interval.ms": 300} if protocol == "classic" else {}
        consumer = member(
            bootstrap, "new-change", **{"group.protocol": protocol, "enable.auto.commit": True, **protocol_settings}
        )
        consumer.subscribe([topic])
        return consumer

    def shared(members: list[Consumer]) -> bool:
        """Poll every member, and return whether the partitions are evenly assigned."""
        for consumer in members:
            for message in consumer.consume(100, 0):
                assert message.error() is None, message.error()
                read.add((message.partition(), message.offset()))
        return shares(*members) == [2, 2, 2]

    written = 0
    members = [start("classic") for _ in range(3)]
    for protocol in ("classic", *["consumer"] * 3, *["classic"] * 3):
        if written:
            members.pop(0).close()
            members.append(start(protocol))
        for partition in range(6):
            fill(bootstrap, topic, 10, partition)
        written += 60
        until("the members have read everything", lambda total=written: shared(members) and len(read) == total)
    for consumer in members:
        consumer.close()
    return {"read": len(read)}


@side_by_side_in_soak
def test_kafkas_tools_read_and_describe_a_group(bootstrap: str, tools: Tools) -> Transcript:
    topic = create(bootstrap, "new-tools", 2)
    fill(bootstrap, topic, 10)
    consumed = tools.java(
        "console-consumer",
        *("--bootstrap-server", bootstrap, "--topic", topic, "--group", "new-tools", "--from-beginning"),
        *("--max-messages", "10", "--timeout-ms", "60000", "--command-property", "group.protocol=consumer"),
    ).ok()
    reader = member(bootstrap, "new-tools")
    reader.subscribe([topic])
    until_shared(2, reader)
    state: list[str] = []

    def is_stable() -> bool:
        described = ("--bootstrap-server", bootstrap, "--describe", "--group", "new-tools", "--state")
        state[:] = re.findall(r"uniform +(\w+) +(\d+)", tools.java("groups", *described).ok().out)
        return bool(state) and state[0][0] == "Stable"

    poll_until("the group is stable", is_stable, reader)
    reader.close()
    listed = tools.java("groups", "--bootstrap-server", bootstrap, "--list", "--type").ok()
    return {
        "records": len(consumed.lines),
        "state": state,
        "type": [line.split()[1:] for line in listed.lines if line.startswith("new-tools ")],
    }
