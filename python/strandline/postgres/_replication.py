"""PostgreSQL's streaming replication protocol, and version 1 of the pgoutput message format."""

from __future__ import annotations

import selectors
import struct
import time
from typing import TYPE_CHECKING, Any, NamedTuple

import psycopg
from psycopg.pq import ExecStatus

from strandline._base.clock import monotonic
from strandline._sql.tables import quoted

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline.postgres._database import Connection

# The server closes a connection that sends no reply for this long. A batch may be waiting on the brokers during that
# time.
SENDER_TIMEOUT = "60s"
# How long the server may ignore keepalive requests, in seconds. A busy server responds after half its own timeout.
SILENCE_LIMIT = 50.0
# The interval between status replies, in seconds.
REPLY_INTERVAL = 0.25
# PostgreSQL's epoch, 2000-01-01, in Unix milliseconds.
_EPOCH = 946_684_800_000
# The offset of the pgoutput payload, which follows the byte `w`, two LSNs and a timestamp.
START = 25
_LENGTH = struct.Struct(">I").unpack_from
_NULL, _UNCHANGED = b"nu"

# A row's column values, in text format.
Row = list[bytes | None]
# A row before and after a change. Each is `None` if the message does not contain the complete row.
OldAndNewRows = tuple[Row | None, Row | None]


def _error(result: Any) -> psycopg.Error:
    if result is None or result.status != ExecStatus.FATAL_ERROR or not result.error_field(ord("C")):
        return psycopg.OperationalError("the server closed the connection")
    return psycopg.errors.error_from_result(result)


class Stream:
    """Streams a slot's changes after an LSN. `confirmed_lsn` is the LSN up to which the server may discard them."""

    def __init__(self, db: Connection, name: str, publication: str, lsn: int) -> None:
        """Start streaming on a replication connection."""
        db.execute(f"SET wal_sender_timeout = '{SENDER_TIMEOUT}'")

        names = quoted(publication).replace("'", "''")
        options = f"(proto_version '1', publication_names '{names}')"
        command = f"START_REPLICATION SLOT {quoted(name)} LOGICAL {lsn >> 32:X}/{lsn & 0xFFFFFFFF:X} {options}"

        self._connection = db.pgconn
        self.confirmed_lsn = lsn
        self._replied_at = 0.0
        # The seconds spent waiting since data last arrived.
        self.silent_seconds = 0.0

        result = self._connection.exec_(command.encode())
        if result.status != ExecStatus.COPY_BOTH:
            raise _error(result)

    def messages(self, wait: float) -> Iterator[bytes]:
        """Wait up to `wait` seconds for data, and yield the messages completed by a single socket read."""
        if monotonic() > self._replied_at + REPLY_INTERVAL:
            self.reply()

        # `read(1)` does not block. Its length is 0 if no whole message has arrived, and negative if the stream has
        # ended.
        read = self._connection.get_copy_data
        length, message = read(1)
        if length == 0:
            with selectors.DefaultSelector() as selector:
                selector.register(self._connection.socket, selectors.EVENT_READ)
                has_data = selector.select(wait)
            self.silent_seconds = 0.0 if has_data else self.silent_seconds + wait
            self._connection.consume_input()
            length, message = read(1)

        if length > 0:
            self.silent_seconds = 0.0
        while length > 0:
            yield bytes(message)
            length, message = read(1)
        if length < 0:
            raise _error(self._connection.get_result())

    def reply(self) -> None:
        """Confirm the LSN and request a keepalive, which reports how far the server has decoded."""
        now = int(time.time() * 1000 - _EPOCH) * 1000
        requests_reply = True
        self._connection.put_copy_data(struct.pack(">cQQQq?", b"r", *[self.confirmed_lsn] * 3, now, requests_reply))
        self._connection.flush()
        self._replied_at = monotonic()


class Keepalive(NamedTuple):
    """A keepalive message."""

    lsn: int
    # Whether the server requests an immediate reply.
    is_reply_requested: bool


def keepalive(message: bytes) -> Keepalive:
    """Parse a keepalive message."""
    lsn, _, is_reply_requested = struct.unpack_from(">Qq?", message, 1)
    return Keepalive(lsn, is_reply_requested)


class Begin(NamedTuple):
    """A Begin message."""

    commit_lsn: int
    # In Unix milliseconds.
    commit_time: int


def begin(message: bytes) -> Begin:
    """Parse a Begin message."""
    lsn, micros = struct.unpack_from(">Qq", message, START + 1)
    return Begin(lsn, micros // 1000 + _EPOCH)


def commit(message: bytes) -> int:
    """Parse a Commit message into the transaction's end LSN."""
    return int(struct.unpack_from(">Q", message, START + 10)[0])


def table_of(message: bytes) -> int:
    """Return the table OID of a Relation, Insert, Update or Delete message."""
    return int(_LENGTH(message, START + 1)[0])


class Relation(NamedTuple):
    """A Relation message: the table definition that applies to subsequent changes."""

    oid: int
    # Whether the table has `REPLICA IDENTITY FULL`.
    has_whole_rows: bool
    # Each column's type OID and type modifier.
    columns: dict[str, list[int]]


def relation(message: bytes) -> Relation:
    """Parse a Relation message."""
    # The type byte and the 4-byte OID are followed by the null-terminated schema and table names, the replica identity
    # ("f" for FULL) and a 2-byte column count.
    schema_end = message.index(0, START + 5)
    name_end = message.index(0, schema_end + 1)
    has_whole_rows = message[name_end + 1 : name_end + 2] == b"f"
    (column_count,) = struct.unpack_from(">H", message, name_end + 2)

    # Each column is a flags byte, a null-terminated name, a type OID and a type modifier.
    columns = {}
    offset = name_end + 4
    for _ in range(column_count):
        name_end = message.index(0, offset + 1)
        name = message[offset + 1 : name_end].decode()
        columns[name] = list(struct.unpack_from(">Ii", message, name_end + 1))
        offset = name_end + 9

    return Relation(table_of(message), has_whole_rows, columns)


def truncated(message: bytes) -> tuple[int, ...]:
    """Return the table OIDs in a Truncate message."""
    (count,) = _LENGTH(message, START + 1)
    return struct.unpack_from(f">{count}I", message, START + 6)


def rows(message: bytes) -> OldAndNewRows:
    """Return a change's complete old row and its new row. Unchanged TOASTed values are copied from the old row."""
    # The first row is tagged `N` (new), `O` (the complete old row) or `K` (only the old key).
    tag = message[START + 5 : START + 6]
    offset = START + 6

    old = None
    if tag != b"N":
        first_row, offset = _row(message, offset, old=None)
        if tag == b"O":
            old = first_row
        offset += 1  # Skip the new row's tag.

    if offset >= len(message):
        return old, None
    new, _ = _row(message, offset, old)
    return old, new


def _row(message: bytes, offset: int, old: Row | None) -> tuple[Row, int]:
    """Parse the pgoutput TupleData at `offset`, and return the row and the offset after it."""
    column_count = message[offset] << 8 | message[offset + 1]
    offset += 2

    row: Row = []
    for index in range(column_count):
        kind = message[offset]
        if kind == _NULL:
            row.append(None)
            offset += 1
        elif kind == _UNCHANGED:
            # The message omits a TOASTed value that has not changed.
            row.append(old[index] if old else None)
            offset += 1
        else:
            # The kind byte is followed by a 4-byte length and the value's text.
            start = offset + 5
            offset = start + _LENGTH(message, offset + 1)[0]
            row.append(message[start:offset])
    return row, offset
