"""The temporary file of a read, in which the rows of a table are compared with the latest rows of its topic.

| table | what it has |
|---|---|
| `topic` | the latest row of each key of the topic, with the events of the open step |
| `fresh` | the keys that have changed after the first marker, for which the stream counts and no piece does |
| `held` | the rows of the fresh keys whose changes are held back; null for a deleted row |
| `seen` | the rows of `topic` whose keys a piece has had |
| `parts` | the rows of the pieces that differ from `topic`, as tables of Arrow |

Crash: the file is lost, and the next read fills another one.
"""

from __future__ import annotations

import itertools
import sqlite3
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from strandline.postgres import _events as events

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from strandline.postgres._events import Change, Events

_TABLES = """
PRAGMA cache_size = -8000;
CREATE TABLE topic (id INTEGER PRIMARY KEY, key BLOB UNIQUE, row BLOB);
CREATE TABLE fresh (key BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE held (key BLOB UNIQUE, row BLOB);
CREATE TABLE seen (id INTEGER PRIMARY KEY);
CREATE TABLE parts (id INTEGER PRIMARY KEY, rows BLOB);"""
_UPSERT = "INSERT INTO topic (key, row) VALUES {} ON CONFLICT (key) DO UPDATE SET row = excluded.row"
# An even number of parameters that an old SQLite takes in a statement, and the most rows of a step.
_PARAMETERS, MICRO_BATCH_ROWS = 998, 20_000


def _take_micro_batch(rows: Iterable[Any]) -> list[Any]:
    """Return as many rows of a query as fit into a step. Each has a key and then rows of the table."""
    taken = []
    size = 0
    for row in rows:
        taken.append(row)
        size += sum(len(part) for part in row if isinstance(part, bytes))
        if size >= events.BATCH_BYTES or len(taken) >= MICRO_BATCH_ROWS:
            break
    return taken


def _parameters(values: Iterable[Any]) -> Iterator[list[bytearray]]:
    """Yield the parameters of one statement after another. `sqlite3` binds a `bytearray` much faster than `bytes`."""
    remaining = map(bytearray, values)
    while chunk := list(itertools.islice(remaining, _PARAMETERS)):
        yield chunk


class RowFile:
    """See the module. Keys and rows are the bytes of their JSON."""

    def __init__(self) -> None:
        """Create it without rows."""
        self._db = sqlite3.connect("", cached_statements=16)
        self._db.executescript(_TABLES)

    def close(self) -> None:
        """Delete the file."""
        self._db.close()

    def commit(self) -> None:
        """Keep the changes of a step that was committed."""
        self._db.commit()

    def rollback(self) -> None:
        """Undo the changes of a step that was aborted."""
        self._db.rollback()

    def release_memory(self) -> None:
        """Empty the cache, because many tables may wait for their turn."""
        self._db.execute("PRAGMA shrink_memory")

    def _find(self, columns: str, table: str, keys: Sequence[bytes]) -> Iterator[Any]:
        if self._db.execute(f"SELECT 1 FROM {table} LIMIT 1").fetchone() is not None:
            for chunk in _parameters(keys):
                placeholders = ",".join("?" * len(chunk))
                yield from self._db.execute(f"SELECT {columns} FROM {table} WHERE key IN ({placeholders})", chunk)

    def _upsert(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        for chunk in _parameters(itertools.chain.from_iterable(rows)):
            self._db.execute(_UPSERT.format(",".join(["(?,?)"] * (len(chunk) // 2))), chunk)

    def store(self, rows: dict[bytes, bytes | None]) -> None:
        """Note the rows that the topic has for some keys. `None` is a tombstone."""
        self._db.executemany("DELETE FROM topic WHERE key = ?", [(key,) for key, row in rows.items() if row is None])
        self._upsert((key, row) for key, row in rows.items() if row is not None)

    def forget_table(self) -> None:
        """Forget all that is known of the table, and keep the rows of the topic."""
        for table in ("fresh", "held", "seen", "parts"):
            self._db.execute(f"DELETE FROM {table}")

    def note_fresh(self, changes: Iterable[Change]) -> None:
        """Note that the stream counts for the keys of these changes."""
        self._db.executemany("INSERT OR IGNORE INTO fresh VALUES (?)", [(change.key,) for change in changes])

    def hold(self, changes: Iterable[Change]) -> None:
        """Keep the last of these changes of each key for later."""
        self._db.executemany(
            "INSERT OR REPLACE INTO held VALUES (?, ?)", [(change.key, change.row) for change in changes]
        )

    def apply(self, changes: Sequence[Change], out: Events) -> None:
        """Add the events of changes, each of which continues the row that the topic has."""
        keys = [*{change.key: None for change in changes}]
        rows: dict[bytes, bytes | None] = dict(self._find("key, row", "topic", keys))
        for change in changes:
            out.add(rows.get(change.key), change)
            rows[change.key] = change.row
        self.store(rows)
        self._db.executemany("DELETE FROM held WHERE key = ?", [*self._find("key", "held", keys)])

    def compare(self, piece: pa.Table) -> None:
        """Keep those rows of a piece that differ from the topic's. It has the columns `key` and `after`."""
        keys = piece["key"].cast(pa.binary()).to_pylist()
        known = [*self._find("key, row, id", "topic", keys)]
        self._db.executemany("INSERT OR IGNORE INTO seen VALUES (?)", [(match[2],) for match in known])
        if known:
            rows = {key: row for key, row, _ in known if row != events.NO_ROW}
            before = [rows.get(key) for key in keys]
            pairs = zip(before, piece["after"].cast(pa.binary()).to_pylist(), strict=True)
            differs = [old is None or not events.is_same_row(old, new) for old, new in pairs]
            piece = piece.append_column("before", pa.array(before, pa.string())).filter(differs)
        else:
            piece = piece.append_column("before", pa.nulls(piece.num_rows, pa.string()))
        if piece.num_rows:
            stream = pa.BufferOutputStream()
            with pa.ipc.new_stream(stream, piece.schema) as writer:
                writer.write_table(piece)
            self._db.execute("INSERT INTO parts (rows) VALUES (?)", [memoryview(stream.getvalue())])

    def keys(self, *, only_gone: bool) -> Iterator[list[bytes]]:
        """Yield the keys of the topic in parts; with `only_gone`, those that neither a piece nor the stream has had."""
        query = "SELECT key, row, id FROM topic WHERE id BETWEEN ? AND ?"
        if only_gone:
            query += " AND id NOT IN seen AND key NOT IN fresh"
        [(end,)] = self._db.execute("SELECT max(id) FROM topic")
        last = 0
        while True:
            [(first,)] = self._db.execute("SELECT min(id) FROM topic WHERE id > ? AND id <= ?", [last, end])
            if first is None:
                return
            rows = _take_micro_batch(self._db.execute(f"{query} ORDER BY id", [first, first + MICRO_BATCH_ROWS]))
            last = rows[-1][2] if rows else first + MICRO_BATCH_ROWS
            yield [key for key, _, _ in rows]

    def held(self, *, only_deleted: bool) -> tuple[list[tuple[bytes, bytes | None]], bool]:
        """Return some keys that are held back with their rows, and whether they are the last ones."""
        # The topic's row only counts for the size of the step.
        query = "SELECT key, held.row, topic.row FROM held LEFT JOIN topic USING (key)"
        cursor = self._db.execute(f"{query} WHERE held.row IS NULL" if only_deleted else query)
        rows = _take_micro_batch(cursor)
        are_last = cursor.fetchone() is None
        cursor.close()
        return [(key, row) for key, row, _ in rows], are_last

    def take_part(self) -> pa.Table | None:
        """Return the next rows that differ, without the fresh ones, and note that the topic has them."""
        part = self._db.execute("SELECT id, rows FROM parts ORDER BY id LIMIT 1").fetchone()
        if part is None:
            return None
        self._db.execute("DELETE FROM parts WHERE id = ?", [part[0]])
        rows = pa.ipc.open_stream(part[1]).read_all()
        keys = rows["key"].cast(pa.binary()).to_pylist()
        if fresh := {key for (key,) in self._find("key", "fresh", keys)}:
            rows = rows.filter([key not in fresh for key in keys])
            keys = [key for key in keys if key not in fresh]
        self._upsert(zip(keys, rows["after"].cast(pa.binary()).to_pylist(), strict=True))
        return rows
