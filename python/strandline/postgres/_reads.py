"""A read of a table beside the stream, which writes only the differences between the table and its topic.

With `REPLICA IDENTITY FULL` each change has the whole row. So a row that changes during a read comes from the stream,
and every other row is the same whenever it is read. A read therefore needs no snapshot and no long lock:

1. It loads the topic's latest rows into a file. Meanwhile the table's LSN stands still, because otherwise its changes
   would be merged, and a row that is inserted and deleted would have no event. Afterwards each change takes its
   `before` from the file.
2. It writes a first marker into the WAL. A key that changes after it is fresh, also if its JSON stays the same, because
   the row moves to another place. It waits until the stream has passed the marker, because an older change must not
   replace the row of a piece. It also waits for the transactions that have written the table: a commit may be in the
   WAL but not yet visible, and the stream lacks what was written before the table was published.
3. It reads the pieces, writes a second marker, and waits for that, because a piece may be ahead of the stream.
4. It writes the differences, deletions first. If the topic's keys may have another spelling, the table's changes are
   held back until then. Otherwise the key `"5"` could precede the tombstone of `5`, and a sink would delete the row.

Any doubt about the table's shape sends it back to step 2.

Crash: the state has the table as `reading` until the last step, so the next run repeats the load and the pieces. It
repeats no event, because the topic has those that were committed.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from strandline._base.clock import monotonic
from strandline._jobs import topics
from strandline.postgres import _catalog as catalog, _events as events, _source as source
from strandline.postgres._events import Change
from strandline.postgres._pieces import Pieces
from strandline.postgres._rowfile import RowFile

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from strandline._sql.capture_state import SavedTable
    from strandline.postgres._catalog import Table
    from strandline.postgres._database import Connection
    from strandline.postgres._micro_batch import CaptureWriter

# In seconds: the time between tries to get a lock or to see the writers end, and the wait after which the log names it.
RETRY, SLOW = 0.05, 2.0
_LOADED_ROWS = 8192


class Read:
    """The read of one table. Its generators do one part of the work at a time, and yield whether they can go on."""

    def __init__(self, writer: CaptureWriter, db: Connection, table: Table) -> None:
        """Begin with the load."""
        self._writer = writer
        self._runner = writer.runner
        self._db = db
        self.table = table
        self.file = RowFile()
        self.is_loaded = False
        # The first marker, and the one that the stream has yet to pass.
        self.marker: int | None = None
        self.awaited: int | None = None
        # What has kept it waiting for long.
        self.waits_for: str | None = None
        self._next_try = 0.0
        self._work = self._load()

    @property
    def _saved(self) -> SavedTable:
        return self._writer.tables[self.table.title]

    @property
    def is_held(self) -> bool:
        """Whether the table's changes are held back."""
        return self._saved["spelling"] is None

    @property
    def can_follow(self) -> bool:
        """Whether it can take the changes of a stream."""
        return self.is_loaded or self.is_held

    def is_fresh(self, lsn: int) -> bool:
        """Return whether a transaction has committed after the first marker."""
        return self.marker is not None and lsn >= self.marker

    def advance(self) -> bool:
        """Do the next part of the work between two steps of the stream. Return whether more can be done at once."""
        if monotonic() < self._next_try:
            return False
        can_go_on = next(self._work, False)
        self.file.commit()
        return can_go_on

    def review(self, table: Table, *, is_doubtful: bool = False) -> None:
        """Take a new description of the table, and begin again unless its rows are the same."""
        has_same_rows = self._writer.follow_shape(table)
        self.table = table
        if is_doubtful or not has_same_rows:
            self._saved["shape"] = table.shape
            self._begin_again()

    def hold(self) -> None:
        """Hold the table's changes back from this place of the stream on."""
        self._saved["spelling"] = None
        self._begin_again()

    def _begin_again(self) -> None:
        if self.is_loaded:
            self.marker = self.awaited = self.waits_for = None
            self._work = self._read()

    def take(self, changes: Sequence[Change]) -> None:
        """Write the events of changes from the stream within its open step, or hold them back."""
        fresh = [change for change in changes if self.is_fresh(change.origin.lsn)]
        self.file.note_fresh(fresh)
        if self.is_held:
            self.file.hold(fresh)
        else:
            self._write(changes)

    def truncate(self, origin: events.Origin, progress: Callable[[], object]) -> None:
        """Delete each key within the open step. `progress` is called for each part."""
        self._begin_again()
        if not self.is_held:
            for keys in self.file.keys(only_gone=False):
                self._write([Change("d", key, None, origin) for key in keys])
                progress()

    def _write(self, changes: Sequence[Change]) -> None:
        out = events.Events(self.table)
        self.file.apply(changes, out)
        self._writer.send(self.table, out.take())

    def _load(self) -> Iterator[bool]:
        topic = self._runner.client.topic(self.table.topic)
        topics.await_markers(topic, topics.ends(topic), self._runner.pause)
        ends: dict[int, int] = {}
        scan = topic._job_scan(columns=["partition", "offset", "key", "value"], batch_rows=_LOADED_ROWS)
        for batch in scan.to_batches():
            partitions, offsets, keys, values = (column.to_pylist() for column in batch.columns)
            ends |= dict(zip(partitions, offsets, strict=True))
            latest = dict(zip(keys, values, strict=True))
            self.file.store({key: events.row_of(value) for key, value in latest.items() if key is not None})
            yield True
        self._saved["ends"] = {str(partition): offset + 1 for partition, offset in ends.items()}
        self._writer.commit()
        self.file.release_memory()
        self.is_loaded = True
        self._begin_again()
        yield True

    def _read(self) -> Iterator[bool]:
        self.file.forget_table()
        yield from self._fix_beginning()
        yield from self._compare_pieces()
        yield from self._await_stream(source.flushed_end(self._db))
        yield from self._write_deletions()
        yield from self._write_rows()
        self._saved["reading"] = False
        self._saved["spelling"] = self.table.spelling
        self._writer.commit()

    def _wait(self, since: float, reason: str) -> bool:
        """Put off the next try, and name the reason of a wait that is long. Returns what a waiting generator yields."""
        self._next_try = monotonic() + RETRY
        if monotonic() >= since + SLOW:
            self.waits_for = f"{reason}, to read table {self.table.title}"
            self._runner.log_once(self.waits_for, f"waits for {self.waits_for}")
        return False

    def _wait_for_lock(self, since: float) -> bool:
        self.review(catalog.describe(self._db, self._runner.spec, self.table.given))
        return self._wait(since, "a lock that another transaction holds")

    def _await_stream(self, marker: int) -> Iterator[bool]:
        self.awaited = marker
        while self._saved["lsn"] < marker:
            yield False
        self.awaited = None

    def _fix_beginning(self) -> Iterator[bool]:
        since = monotonic()
        while True:
            try:
                self.table, _ = catalog.describe_locked(self._db, self._runner.spec, self.table)
                break
            except catalog.OUT_OF_REACH:
                yield self._wait_for_lock(since)
        self._writer.follow_shape(self.table)
        self._saved["shape"] = self.table.shape
        self._writer.commit()
        self.marker = source.flushed_end(self._db)
        writers = source.writers(self._db, self.table)
        yield from self._await_stream(self.marker)
        while writers := self._still_open(writers):
            pid = next(iter(writers.values()))
            yield self._wait(since, "a prepared transaction" if pid is None else f"the transaction of backend {pid}")
        self.waits_for = None
        # The stream shows another spelling only if the table has changed since the migration.
        if self._saved["spelling"] != self.table.spelling and not self.is_held:
            self._saved["spelling"] = None
            self._writer.commit()

    def _still_open(self, writers: dict[str, int | None]) -> dict[str, int | None]:
        found = source.writers(self._db, self.table) if writers else {}
        return {transaction: pid for transaction, pid in found.items() if transaction in writers}

    def _compare_pieces(self) -> Iterator[bool]:
        pieces = Pieces(self._db, self._runner.spec)
        since = monotonic()
        while not pieces.are_read:
            try:
                table, rows = pieces.read(self.table)
            except catalog.OUT_OF_REACH:
                yield self._wait_for_lock(since)
                continue
            since = monotonic()
            self.waits_for = None
            self.review(table)
            for piece in events.of_piece(table, rows) if rows else ():
                self.file.compare(piece)
            yield True

    def _origin(self) -> events.Origin:
        return events.origin(self._saved["lsn"], int(time.time() * 1000))

    def _write_micro_batch(self, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        origin = self._origin()
        self._write([Change("r", key, row, origin) for key, row in rows])
        if self._writer.log.is_open:
            self._writer.commit()

    def _write_deletions(self) -> Iterator[bool]:
        for keys in self.file.keys(only_gone=True):
            self._saved["respelled"] |= self.is_held and bool(keys)
            self._write_micro_batch([(key, None) for key in keys])
            yield True
        while self.is_held:
            rows, are_last = self.file.held(only_deleted=True)
            self._write_micro_batch(rows)
            if are_last:
                self._saved["spelling"] = self.table.spelling
                self._writer.commit()
            yield True

    def _write_rows(self) -> Iterator[bool]:
        while rows := self.file.held(only_deleted=False)[0]:
            self._write_micro_batch(rows)
            yield True
        while (part := self.file.take_part()) is not None:
            self._writer.send(self.table, events.of_part(self.table, part, self._origin()))
            self._writer.commit()
            yield True
