"""Members of a share group, all in one process: each fetches, accepts with the next fetch, and looks at no record.

shares.py BOOTSTRAP TOPIC MEMBERS COUNT

Prints the seconds from the first heartbeat to the first record, and the records per second until COUNT were accepted.
"""

import json
import selectors
import socket
import sys
import time
import uuid
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from groups import varint

from support import wire

FIND_COORDINATOR, ALTER_CONFIGS, HEARTBEAT, FETCH = 10, 44, 76, 78
GROUP = 32
ACCEPT = varint(2) + wire.i8(1) + b"\0"
# Errors after which a member joins again: the coordinator or the topic is not there yet.
PASSING = (14, 15, 16)

# The partitions of a topic, each with the ranges of offsets to accept.
Ranges = dict[bytes, dict[int, list[tuple[int, int]]]]


class Member:
    """One member with its own connection. It sends one request at a time."""

    def __init__(self, bootstrap: str, group: str, topic: str) -> None:
        host, _, port = bootstrap.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout=30)
        self.names = wire.compact(group) + wire.compact(str(uuid.uuid4()))
        self.topic = topic
        self.epoch = 0
        self.session = 0
        self.partitions: Ranges = {}
        self.received = bytearray()
        self.size = -1

    def send(self, api: int, body: bytes) -> None:
        """Send a request."""
        frame = wire.request(api, 1, body, flexible=True)
        self.socket.sendall(wire.i32(len(frame)) + frame)

    def answer(self) -> wire.Reader | None:
        """Receive what has arrived, and return the response once it is complete."""
        more = self.socket.recv(1 << 20)
        if not more:
            raise RuntimeError("the broker closed the connection")
        self.received += more
        if self.size < 0 and len(self.received) >= 4:
            self.size = 4 + int.from_bytes(self.received[:4], "big")
        if self.size < 0 or len(self.received) < self.size:
            return None
        # A view is not copied when a part of it is taken.
        reader = wire.Reader(memoryview(bytes(self.received)))  # type: ignore[arg-type]
        self.received, self.size = bytearray(), -1
        reader.take(8)
        reader.i8()
        reader.i32()
        return reader

    def beat(self) -> None:
        """Join, or ask for the partitions."""
        topics = varint(2) + wire.compact(self.topic) if self.epoch == 0 else b"\0"
        self.send(HEARTBEAT, self.names + wire.i32(self.epoch) + b"\0" + topics + b"\0")

    def joined(self, reader: wire.Reader) -> float:
        """Follow the response to a heartbeat, and return when the next one is due."""
        error = reader.i16()
        text = bytes(reader.take(max(reader.uvarint() - 1, 0)))
        if error in PASSING:
            return 0.05
        if error:
            raise RuntimeError(f"heartbeat: error {error} {text.decode()}")
        reader.take(max(reader.uvarint() - 1, 0))
        self.epoch = reader.i32()
        interval = reader.i32() / 1000
        if reader.i8() > 0:
            for _ in range(reader.uvarint() - 1):
                topic = bytes(reader.take(16))
                self.partitions[topic] = {reader.i32(): [] for _ in range(reader.uvarint() - 1)}
                reader.i8()
        return interval

    def fetch(self) -> None:
        """Ask for records, and accept those of the last response."""
        topics = []
        for topic, partitions in self.partitions.items():
            rows = []
            for index, ranges in partitions.items():
                if ranges or self.session == 0:
                    batches = (wire.i64(first) + wire.i64(last) + ACCEPT for first, last in ranges)
                    rows.append(wire.i32(index) + varint(len(ranges) + 1) + b"".join(batches) + b"\0")
                partitions[index] = []
            if rows:
                topics.append(topic + varint(len(rows) + 1) + b"".join(rows) + b"\0")
        limits = b"".join(map(wire.i32, (self.session, 500, 1, 1 << 20, 500, 500)))
        self.send(FETCH, self.names + limits + varint(len(topics) + 1) + b"".join(topics) + varint(1) + b"\0")
        self.session += 1

    def fetched(self, reader: wire.Reader) -> int:
        """Follow the response to a fetch, and return the number of its records."""
        error = reader.i16()
        text = bytes(reader.take(max(reader.uvarint() - 1, 0)))
        if error:
            raise RuntimeError(f"fetch: error {error} {text.decode()}")
        reader.i32()
        count = 0
        for _ in range(reader.uvarint() - 1):
            topic = bytes(reader.take(16))
            for _ in range(reader.uvarint() - 1):
                index = reader.i32()
                for _ in range(2):
                    # The errors of the fetch and of the acknowledgements.
                    error = reader.i16()
                    text = bytes(reader.take(max(reader.uvarint() - 1, 0)))
                    if error:
                        raise RuntimeError(f"partition {index}: error {error} {text.decode()}")
                reader.take(9)
                reader.take(max(reader.uvarint() - 1, 0))
                for _ in range(reader.uvarint() - 1):
                    first, last = reader.i64(), reader.i64()
                    reader.take(3)
                    self.partitions[topic][index].append((first, last))
                    count += last - first + 1
                reader.i8()
            reader.i8()
        return count


def begin_at_the_start(bootstrap: str, group: str) -> None:
    """Let the group read its topics from the first record on."""
    config = wire.compact("share.auto.offset.reset") + wire.i8(0) + wire.compact("earliest") + b"\0"
    resource = wire.i8(GROUP) + wire.compact(group) + varint(2) + config + b"\0"
    answer = wire.ask(bootstrap, wire.request(ALTER_CONFIGS, 1, varint(2) + resource + b"\0\0", flexible=True))
    if isinstance(answer, str) or answer[10:12] != b"\0\0":
        raise RuntimeError(f"the config of {group} was not changed: {answer!r}")


def main(bootstrap: str, topic: str, members: int, count: int) -> dict[str, float]:
    """Read records with a new group."""
    group = f"shares-{uuid.uuid4().hex[:8]}"
    begin_at_the_start(bootstrap, group)
    # Only this request lets Apache Kafka create the topic of the group coordinator.
    wire.ask(bootstrap, wire.request(FIND_COORDINATOR, 1, wire.string(group) + wire.i8(0)))
    began = time.perf_counter()
    crowd = [Member(bootstrap, group, topic) for _ in range(members)]
    selector = selectors.DefaultSelector()
    due: dict[int, float] = {}
    for number, member in enumerate(crowd):
        selector.register(member.socket, selectors.EVENT_READ, number)
        member.beat()
    first, seen = 0.0, 0
    while seen < count:
        for number, moment in list(due.items()):
            if moment <= time.perf_counter():
                del due[number]
                crowd[number].beat()
        wait = min(due.values()) - time.perf_counter() if due else 30
        for key, _ in selector.select(max(wait, 0)):
            member = crowd[key.data]
            reader = member.answer()
            if reader is None:
                continue
            if member.session == 0:
                interval = member.joined(reader)
                if not member.partitions:
                    due[key.data] = time.perf_counter() + interval
                    continue
            else:
                found = member.fetched(reader)
                if found and not seen:
                    first = time.perf_counter()
                seen += found
            member.fetch()
    return {"first": first - began, "rate": seen / (time.perf_counter() - first)}


if __name__ == "__main__":
    at, name, *numbers = sys.argv[1:]
    print(json.dumps(main(at, name, int(numbers[0]), int(numbers[1]))))
