"""A hand-written Kafka protocol encoder and decoder, for building requests that no real client would send."""

import socket
import struct
import time
from collections.abc import Iterable
from typing import Any

PRODUCE, FETCH, LIST_OFFSETS, METADATA, API_VERSIONS, CREATE_TOPICS = 0, 1, 2, 3, 18, 19


def i8(value: int) -> bytes:
    """Encode an INT8."""
    return struct.pack(">b", value)


def i16(value: int) -> bytes:
    """Encode an INT16."""
    return struct.pack(">h", value)


def i32(value: int) -> bytes:
    """Encode an INT32."""
    return struct.pack(">i", value)


def i64(value: int) -> bytes:
    """Encode an INT64."""
    return struct.pack(">q", value)


def string(text: str | None) -> bytes:
    """Encode a nullable string with an INT16 length, which is -1 for null."""
    return i16(-1) if text is None else i16(len(text.encode())) + text.encode()


def compact(text: str) -> bytes:
    """Encode a compact string, which must be shorter than 127 bytes."""
    return bytes([len(text.encode()) + 1]) + text.encode()


def array(items: Iterable[bytes]) -> bytes:
    """Encode an array with an INT32 length."""
    items = list(items)
    return i32(len(items)) + b"".join(items)


def request(api: int, version: int, body: bytes = b"", *, correlation: int = 7, flexible: bool = False) -> bytes:
    """Encode a request, without the length prefix."""
    return i16(api) + i16(version) + i32(correlation) + string("peer") + (b"\0" if flexible else b"") + body


class Reader:
    """Parses a response."""

    def __init__(self, data: bytes) -> None:
        self.data = data

    def take(self, count: int) -> bytes:
        """Consume and return the next `count` bytes, raising `ValueError` if fewer remain."""
        taken, self.data = self.data[:count], self.data[count:]
        if len(taken) != count:
            raise ValueError(f"the reply ends {count - len(taken)} bytes too early")
        return taken

    def i8(self) -> int:
        """Read an INT8."""
        return int(struct.unpack(">b", self.take(1))[0])

    def i16(self) -> int:
        """Read an INT16."""
        return int(struct.unpack(">h", self.take(2))[0])

    def i32(self) -> int:
        """Read an INT32."""
        return int(struct.unpack(">i", self.take(4))[0])

    def i64(self) -> int:
        """Read an INT64."""
        return int(struct.unpack(">q", self.take(8))[0])

    def uvarint(self) -> int:
        """Read an unsigned varint."""
        value = shift = 0
        while True:
            byte = self.take(1)[0]
            value |= (byte & 127) << shift
            if byte < 128:
                return value
            shift += 7

    def string(self) -> str | None:
        """Read a nullable string."""
        count = self.i16()
        return None if count < 0 else self.take(count).decode()


class Connection:
    """A raw socket connection that sends and receives individual frames."""

    def __init__(self, bootstrap: str) -> None:
        host, _, port = bootstrap.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), timeout=60)

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def write(self, data: bytes) -> None:
        """Write raw bytes, without a length prefix."""
        self._socket.sendall(data)

    def end(self) -> None:
        """Close the sending side of the connection."""
        self._socket.shutdown(socket.SHUT_WR)

    def send(self, *frames: bytes) -> None:
        """Send length-prefixed frames in a single write."""
        self.write(b"".join(i32(len(frame)) + frame for frame in frames))

    def read(self, seconds: float = 60) -> bytes | str:
        """Return the next frame, `"closed"` if the connection closes, or `"silence"` on timeout."""
        head = self._read(4, seconds)
        if isinstance(head, str):
            return head
        return self._read(struct.unpack(">i", head)[0], seconds)

    def _read(self, count: int, seconds: float) -> bytes | str:
        data, deadline = b"", time.monotonic() + seconds
        while len(data) < count:
            self._socket.settimeout(max(deadline - time.monotonic(), 0.001))
            try:
                piece = self._socket.recv(count - len(data))
            except TimeoutError:
                return "silence"
            except ConnectionError:
                return "closed"
            if not piece:
                return "closed"
            data += piece
        return data


def ask(bootstrap: str, *frames: bytes, seconds: float = 60) -> bytes | str:
    """Send frames on a new connection, and return one response."""
    with Connection(bootstrap) as connection:
        connection.send(*frames)
        return connection.read(seconds)


_CRC = []
for _byte in range(256):
    _value = _byte
    for _ in range(8):
        _value = (_value >> 1) ^ (0x82F63B78 if _value & 1 else 0)
    _CRC.append(_value)


def crc32c(data: bytes) -> int:
    """Return the CRC-32C checksum of `data`."""
    value = 0xFFFFFFFF
    for byte in data:
        value = (value >> 8) ^ _CRC[(value ^ byte) & 255]
    return value ^ 0xFFFFFFFF


def varint(value: int) -> bytes:
    """Encode a zigzag varint."""
    rest, out = (value << 1) ^ (value >> 63), b""
    while rest > 127:
        out, rest = out + bytes([rest & 127 | 128]), rest >> 7
    return out + bytes([rest])


def record(offset: int, key: bytes | None, value: bytes | None, timestamp: int = 0) -> bytes:
    """Encode a record in the magic 2 format, without headers."""
    body = b"\0" + varint(timestamp) + varint(offset)
    for field in (key, value):
        body += varint(-1) if field is None else varint(len(field)) + field
    body += varint(0)
    return varint(len(body)) + body


def batch(records: list[bytes], **change: Any) -> bytes:
    """Encode a magic 2 record batch. Keyword arguments override individual fields, possibly with invalid values."""
    now = change.get("timestamp", int(time.time() * 1000))
    count = change.get("count", len(records))
    after_crc = i16(change.get("attributes", 0)) + i32(change.get("last_offset_delta", len(records) - 1))
    after_crc += i64(now) + i64(change.get("max_timestamp", now))
    after_crc += i64(change.get("producer_id", -1)) + i16(change.get("producer_epoch", -1))
    after_crc += i32(change.get("sequence", -1)) + i32(count)
    after_crc += change.get("payload", b"".join(records))
    crc = change.get("crc", crc32c(after_crc))
    body = i32(change.get("leader_epoch", -1)) + i8(change.get("magic", 2)) + struct.pack(">I", crc) + after_crc
    return i64(change.get("base_offset", 0)) + i32(change.get("length", len(body))) + body


def produce(topic: str, records: bytes | None, *, partition: int = 0, acks: int = -1, version: int = 7) -> bytes:
    """Encode the body of a Produce request, in any version from 0 to 8."""
    field = i32(-1) if records is None else i32(len(records)) + records
    topics = array([string(topic) + array([i32(partition) + field])])
    return (string(None) if version >= 3 else b"") + i16(acks) + i32(10_000) + topics


def produced(reply: bytes | str) -> object:
    """Parse a version 7 Produce response.

    Returns one list per partition: its index, error code, base offset, whether a log append time is set, and log start
    offset.
    """
    if isinstance(reply, str):
        return reply
    reader = Reader(reply)
    reader.i32()
    found = []
    for _ in range(reader.i32()):
        reader.string()
        for _ in range(reader.i32()):
            found.append([reader.i32(), reader.i16(), reader.i64(), reader.i64() != -1, reader.i64()])
    reader.i32()
    assert not reader.data, f"{len(reader.data)} bytes too many"
    return found
