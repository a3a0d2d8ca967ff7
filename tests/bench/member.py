"""A member of a consumer group that sends only heartbeats, and never fetches."""

import uuid
from dataclasses import dataclass, field

from support import wire

HEARTBEAT = 68
# Retriable errors: the coordinator is loading, unavailable or on another broker.
RETRIABLE_ERRORS = (14, 15, 16)


def varint(value: int) -> bytes:
    """Encode an unsigned varint."""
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
            + wire.i32(self.epoch)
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
        """Apply a heartbeat response, and return the seconds until the next heartbeat."""
        reply.i8()
        reply.i32()
        error = reply.i16()
        message = reply.take(max(reply.uvarint() - 1, 0))
        if error in RETRIABLE_ERRORS:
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
            # Acknowledge a new assignment immediately, as real clients do.
            self.owned, self.reports = owned, True
            return 0
        return interval
