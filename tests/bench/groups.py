"""Members of consumer groups, many in one process: they send only heartbeats, and never fetch.

groups.py stable BOOTSTRAP TOPIC MEMBERS    seconds until all partitions have owners, and again after a member left
groups.py idle BOOTSTRAP TOPIC GROUPS SECONDS    groups with one member each; prints `ready`, and idles
"""

import heapq
import json
import selectors
import socket
import sys
import time
import uuid
from dataclasses import dataclass, field
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from support import wire

HEARTBEAT = 68
LEAVES = -1
# Errors after which a member tries again: the coordinator or the topic is not there yet.
PASSING = (14, 15, 16)


def varint(value: int) -> bytes:
    """An unsigned varint."""
    data = b""
    while value > 127:
        data += bytes([value & 127 | 128])
        value >>= 7
    return data + bytes([value])


@dataclass
class Member:
    """One member of a group."""

    group: str
    topic: str
    epoch: int = 0
    id: str = field(default_factory=lambda: str(uuid.uuid4()))
    owned: dict[bytes, list[int]] = field(default_factory=dict)
    # Whether the next heartbeat lists the owned partitions.
    reports: bool = True
    leaves: bool = False

    def request(self, number: int) -> bytes:
        """Return the next heartbeat, as a frame."""
        joins = self.epoch == 0
        topics = varint(2) + wire.compact(self.topic) if joins else b"\0"
        owned = b"\0"
        if self.reports or joins:
            parts = (
                topic + varint(len(indexes) + 1) + b"".join(map(wire.i32, indexes)) + b"\0"
                for topic, indexes in self.owned.items()
            )
            owned = varint(len(self.owned) + 1) + b"".join(parts)
        body = (
            wire.compact(self.group)
            + wire.compact(self.id)
            + wire.i32(LEAVES if self.leaves else self.epoch)
            + b"\0\0"
            + wire.i32(300_000 if joins else -1)
            + topics
            + b"\0\0"
            + owned
            + b"\0"
        )
        self.reports = False
        frame = wire.request(HEARTBEAT, 1, body, correlation=number, flexible=True)
        return wire.i32(len(frame)) + frame

    def answered(self, reply: wire.Reader) -> float:
        """Follow a response, and return the seconds until the next heartbeat."""
        reply.i8()
        reply.i32()
        error = reply.i16()
        message = reply.take(max(reply.uvarint() - 1, 0))
        if error in PASSING:
            return 0.05
        if error:
            raise RuntimeError(f"heartbeat of {self.group}: error {error} {message.decode()}")
        reply.take(max(reply.uvarint() - 1, 0))
        self.epoch = reply.i32()
        interval = reply.i32() / 1000
        if reply.i8() < 0:
            return interval
        owned = {}
        for _ in range(reply.uvarint() - 1):
            topic = reply.take(16)
            owned[topic] = [reply.i32() for _ in range(reply.uvarint() - 1)]
            reply.i8()
        if owned != self.owned:
            # As every client, it confirms a new assignment at once.
            self.owned, self.reports = owned, True
            return 0
        return interval


class Crowd:
    """Members that share some connections."""

    def __init__(self, bootstrap: str, connections: int) -> None:
        host, _, port = bootstrap.rpartition(":")
        self.members: list[Member] = []
        self.due: list[tuple[float, int]] = []
        self.selector = selectors.DefaultSelector()
        self.sockets = [socket.create_connection((host, int(port)), timeout=30) for _ in range(connections)]
        self.received = dict.fromkeys(self.sockets, b"")
        for connection in self.sockets:
            self.selector.register(connection, selectors.EVENT_READ)

    def add(self, member: Member) -> None:
        """Let a member join."""
        heapq.heappush(self.due, (time.monotonic(), len(self.members)))
        self.members.append(member)

    def turn(self, until: float) -> None:
        """Send the heartbeats that are due, and handle responses."""
        now = time.monotonic()
        while self.due and self.due[0][0] <= now:
            _, number = heapq.heappop(self.due)
            self.sockets[number % len(self.sockets)].sendall(self.members[number].request(number))
        wait = min(until, self.due[0][0] if self.due else until) - time.monotonic()
        for key, _ in self.selector.select(max(wait, 0)):
            connection = key.fileobj
            assert isinstance(connection, socket.socket)
            self.receive(connection)

    def receive(self, connection: socket.socket) -> None:
        """Handle the responses that have arrived on a connection."""
        data = self.received[connection] + connection.recv(1 << 20)
        while len(data) >= 4 and len(data) >= 4 + (size := int.from_bytes(data[:4], "big")):
            reply, data = wire.Reader(data[4 : 4 + size]), data[4 + size :]
            number = reply.i32()
            member = self.members[number]
            wait = member.answered(reply)
            if member.epoch != LEAVES:
                heapq.heappush(self.due, (0 if member.leaves else time.monotonic() + wait, number))
        self.received[connection] = data


def stable(bootstrap: str, topic: str, count: int) -> dict[str, float]:
    """Measure how long a group needs until each partition has an owner that confirmed it."""
    crowd = Crowd(bootstrap, count)

    def settle(partitions: int, members: list[Member]) -> float:
        before = time.monotonic()
        while True:
            crowd.turn(before + 120)
            shares = [sum(map(len, member.owned.values())) for member in members]
            is_even = sum(shares) == partitions and max(shares) - min(shares) <= 1
            if is_even and len({member.epoch for member in members}) == 1:
                return time.monotonic() - before
            if time.monotonic() > before + 120:
                raise RuntimeError(f"the group did not settle: {shares}")

    for _ in range(count):
        crowd.add(Member("crowd", topic))
    partitions = 10 * count
    joined = settle(partitions, crowd.members)
    # Both brokers compute at most one assignment a second, which would punish the one whose group was stable sooner.
    rested = time.monotonic() + 1.5
    while time.monotonic() < rested:
        crowd.turn(rested)
    leaver, *others = crowd.members
    leaver.leaves = True
    crowd.due = [(0.0 if number == 0 else at, number) for at, number in crowd.due]
    heapq.heapify(crowd.due)
    return {"joined": joined, "left": settle(partitions, others)}


def idle(bootstrap: str, topic: str, groups: int, seconds: int) -> None:
    """Keep groups of one member alive."""
    crowd = Crowd(bootstrap, 50)
    for number in range(groups):
        crowd.add(Member(f"idle-{number}", topic))
        crowd.turn(time.monotonic())
    while not all(member.owned for member in crowd.members):
        crowd.turn(time.monotonic() + 1)
    print("ready", flush=True)
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        crowd.turn(end)


if __name__ == "__main__":
    command, at, name, *numbers = sys.argv[1:]
    if command == "stable":
        print(json.dumps(stable(at, name, int(numbers[0]))))
    else:
        idle(at, name, int(numbers[0]), int(numbers[1]))
