"""A table read's temporary SQLite file, used to compare the table's rows with the latest rows in its topic.

| table | contents |
|---|---|
| `topic` | the latest row for each key in the topic, including the open micro-batch's events |
| `fresh` | the keys that changed after the first marker, for which the stream overrides any piece |
| `held` | the rows of fresh keys whose changes are held back; null for a deleted row |
| `seen` | the rows of `topic` whose keys have appeared in a piece |
| `parts` | the rows from pieces that differ from `topic`, as Arrow tables |

Crash: the file is lost, and the next read builds a new one.
"""

from __future__ import annotations

import itertools
import sqlite3
from typing import TYPE_CHECKING, Any, NamedTuple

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
# The parameters per statement: an even number within old SQLite's limit.
_PARAMETERS = 998
MICRO_BATCH_ROWS = 20_000


def _take_micro_batch(rows: Iterable[Any]) -> list[Any]:
    """Return as many query results as fit in a micro-batch. Each result is a key followed by encoded table rows."""
    taken = []
    size = 0
    for row in rows:
        taken.append(row)
        size += sum(len(part) for part in row if isinstance(part, bytes))
        if size >= events.BATCH_BYTES or len(taken) >= MICRO_BATCH_ROWS:
            break
    return taken


def _parameters(values: Iterable[Any]) -> Iterator[list[bytearray]]:
    """Yield the values in chunks, one per statement. `sqlite3` binds a `bytearray` much faster than `bytes`."""
    remaining = map(bytearray, values)
    while chunk := list(itertools.islice(remaining, _PARAMETERS)):
        yield chunk


class HeldBatch(NamedTuple):
    """A batch of held-back changes."""

    # Each key with its row, or with `None` if it was deleted.
    rows: list[tuple[bytes, bytes | None]]
    is_last: bool


class RowFile:
    """The temporary SQLite database of one table read. Keys and rows are stored as JSON bytes."""

    def __init__(self) -> None:
        """Create an empty temporary database."""
        self._db = sqlite3.connect("", cached_statements=16)
        self._db.executescript(_TABLES)

    def close(self) -> None:
        """Delete the file."""
        self._db.close()

    def commit(self) -> None:
        """Keep the changes made by a committed micro-batch."""
        self._db.commit()

    def rollback(self) -> None:
        """Undo the changes made by an aborted micro-batch."""
        self._db.rollback()

    def release_memory(self) -> None:
        """Release the page cache, because many tables may be waiting for their turn."""
        self._db.execute("PRAGMA shrink_memory")

    def _find(self, columns: str, table: str, keys: Sequence[bytes]) -> Iterator[Any]:
        if self._db.execute(f"SELECT 1 FROM {table} LIMIT 1").fetchone() is not None:
            for chunk in _parameters(keys):
                placeholders = ",".join("?" * len(chunk))
                yield from self._db.execute(f"SELECT {columns} FROM {table} WHERE key IN ({placeholders})", chunk)

    def _upsert(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        for chunk in _parameters(itertools.chain.from_iterable(rows)):
            placeholders = ",".join(["(?,?)"] * (len(chunk) // 2))
            self._db.execute(_UPSERT.format(placeholders), chunk)

    def store(self, rows: dict[bytes, bytes | None]) -> None:
        """Record the topic's latest row for each of these keys. `None` is a tombstone."""
        self._db.executemany("DELETE FROM topic WHERE key = ?", [(key,) for key, row in rows.items() if row is None])
        self._upsert((key, row) for key, row in rows.items() if row is not None)

    def forget_table(self) -> None:
        """Discard everything read from the table, but keep the topic's rows."""
        for table in ("fresh", "held", "seen", "parts"):
            self._db.execute(f"DELETE FROM {table}")

    def note_fresh(self, changes: Iterable[Change]) -> None:
        """Mark the keys of these changes as fresh, so that their streamed rows override rows read from the table."""
        self._db.executemany("INSERT OR IGNORE INTO fresh VALUES (?)", [(change.key,) for change in changes])

    def hold(self, changes: Iterable[Change]) -> None:
        """Hold back the latest of these changes for each key."""
        self._db.executemany(
            "INSERT OR REPLACE INTO held VALUES (?, ?)", [(change.key, change.row) for change in changes]
        )

    def apply(self, changes: Sequence[Change], out: Events) -> None:
        """Add the events for `changes` to `out`, using the topic's current row for each key as `before`."""
        keys = list(dict.fromkeys(change.key for change in changes))
        rows: dict[bytes, bytes | None] = dict(self._find("key, row", "topic", keys))
        for change in changes:
            out.add(rows.get(change.key), change)
            rows[change.key] = change.row

        self.store(rows)
        self._db.executemany("DELETE FROM held WHERE key = ?", [*self._find("key", "held", keys)])

    def compare(self, piece: pa.Table) -> None:
        """Store the rows of a piece that differ from the topic. `piece` has the columns `key` and `after`."""
        keys = piece["key"].cast(pa.binary()).to_pylist()
        topic_entries = list(self._find("key, row, id", "topic", keys))
        # A key of the topic that no piece marks as seen has been deleted from the table.
        self._db.executemany("INSERT OR IGNORE INTO seen VALUES (?)", [(row_id,) for _, _, row_id in topic_entries])

        if topic_entries:
            topic_rows = {key: row for key, row, _ in topic_entries if row != events.NO_ROW}
            before = [topic_rows.get(key) for key in keys]
            pairs = zip(before, piece["after"].cast(pa.binary()).to_pylist(), strict=True)
            differs = [old is None or not events.is_same_row(old, new) for old, new in pairs]
            piece = piece.append_column("before", pa.array(before, pa.string())).filter(differs)
        else:
            piece = piece.append_column("before", pa.nulls(piece.num_rows, pa.string()))

        if piece.num_rows:
            # Queue the differing rows as an Arrow IPC stream, for `take_part`.
            stream = pa.BufferOutputStream()
            with pa.ipc.new_stream(stream, piece.schema) as writer:
                writer.write_table(piece)
            self._db.execute("INSERT INTO parts (rows) VALUES (?)", [memoryview(stream.getvalue())])

    def keys(self, *, only_gone: bool) -> Iterator[list[bytes]]:
        """Yield the topic's keys in batches. With `only_gone`, skip keys seen in a piece or in the stream."""
        query = "SELECT key, row, id FROM topic WHERE id BETWEEN ? AND ?"
        if only_gone:
            query += " AND id NOT IN seen AND key NOT IN fresh"

        # The caller modifies the table between batches, so page by ID and ignore rows added in the meantime.
        [(max_id,)] = self._db.execute("SELECT max(id) FROM topic")
        last_id = 0
        while True:
            [(first_id,)] = self._db.execute("SELECT min(id) FROM topic WHERE id > ? AND id <= ?", [last_id, max_id])
            if first_id is None:
                return

            candidates = self._db.execute(f"{query} ORDER BY id", [first_id, first_id + MICRO_BATCH_ROWS])
            rows = _take_micro_batch(candidates)
            # Resume after the ID of the last row taken, or after the whole range if nothing in it matched.
            last_id = rows[-1][2] if rows else first_id + MICRO_BATCH_ROWS
            yield [key for key, _, _ in rows]

    def held(self, *, only_deleted: bool) -> HeldBatch:
        """Return the next batch of held-back changes."""
        # The topic's row is selected only so that it counts toward the micro-batch size.
        query = "SELECT key, held.row, topic.row FROM held LEFT JOIN topic USING (key)"
        cursor = self._db.execute(f"{query} WHERE held.row IS NULL" if only_deleted else query)
        rows = _take_micro_batch(cursor)
        is_last = cursor.fetchone() is None
        cursor.close()
        return HeldBatch([(key, row) for key, row, _ in rows], is_last)

    def take_part(self) -> pa.Table | None:
        """Return the next batch of differing rows, excluding fresh keys, and record them as written to the topic."""
        part = self._db.execute("SELECT id, rows FROM parts ORDER BY id LIMIT 1").fetchone()
        if part is None:
            return None

        part_id, ipc_bytes = part
        self._db.execute("DELETE FROM parts WHERE id = ?", [part_id])
        rows = pa.ipc.open_stream(ipc_bytes).read_all()

        keys = rows["key"].cast(pa.binary()).to_pylist()
        # A fresh key has changed since the table read began, so the stream supplies its row.
        if fresh := {key for (key,) in self._find("key", "fresh", keys)}:
            rows = rows.filter([key not in fresh for key in keys])
            keys = [key for key in keys if key not in fresh]

        self._upsert(zip(keys, rows["after"].cast(pa.binary()).to_pylist(), strict=True))
        return rows
