"""Table reads: incremental snapshots that run alongside the stream and write only what differs from the topic.

With `REPLICA IDENTITY FULL`, each change contains the whole row. A row that changes during a read therefore comes from
the stream, and every other row is the same whenever it is read. So a read needs neither a database snapshot nor a
long-held lock. It has four phases:

1. Load the topic's latest rows into a file. The table's LSN does not advance during the load, because its changes would
   otherwise be merged, and a row that is inserted and then deleted would produce no event. After the load, each change
   takes its `before` from the file.
2. Write the first marker to the WAL. A key that changes after it is *fresh*, even if its JSON stays the same, because
   the row moves to another `ctid`. Wait until the stream has passed the marker, because an older change must not
   replace a row read from the table. Also wait for the transactions that have written to the table: a commit may be in
   the WAL but not yet visible, and the stream omits writes made before the table was published.
3. Read the table in pieces. Then write a second marker and wait for it, because a piece may be ahead of the stream.
4. Write the differences, deletions first. If the topic's keys may use a different encoding (`spelling`), the table's
   changes are held back until this phase. Otherwise the key `"5"` could precede the tombstone for `5`, and a sink would
   delete the row.

If the table's shape may have changed, the read restarts at phase 2.

Crash: the checkpoint marks the table as `reading` until the last micro-batch, so the next run repeats the load and the
pieces. No event is duplicated, because the committed events are already in the topic.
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

# The retry interval when waiting for a lock or for writers to finish, in seconds.
RETRY = 0.05
# The delay before logging such a wait, in seconds.
SLOW = 2.0
_LOADED_ROWS = 8192


class Read:
    """An incremental snapshot of one table.

    Its generators do one unit of work at a time, and yield whether they can continue without waiting.
    """

    def __init__(self, writer: CaptureWriter, db: Connection, table: Table) -> None:
        """Start by loading the topic."""
        self._writer = writer
        self._context = writer.context
        self._db = db
        self.table = table
        self.file = RowFile()
        self.is_loaded = False

        # The LSN of the first marker, and of the marker that the stream has yet to pass.
        self.first_marker_lsn: int | None = None
        self.awaited: int | None = None
        # The reason for the current wait, once it has become slow.
        self.waits_for: str | None = None
        self._retry_at = 0.0
        self._steps = self._load_topic()

    @property
    def _saved_table(self) -> SavedTable:
        return self._writer.tables[self.table.title]

    @property
    def is_held(self) -> bool:
        """Whether the table's changes are held back."""
        return self._saved_table["spelling"] is None

    @property
    def accepts_changes(self) -> bool:
        """Whether the read is ready to accept changes from the stream."""
        return self.is_loaded or self.is_held

    def is_fresh(self, lsn: int) -> bool:
        """Return whether a transaction committed after the first marker."""
        return self.first_marker_lsn is not None and lsn >= self.first_marker_lsn

    def advance(self) -> bool:
        """Do one unit of work between the stream's micro-batches, and return whether more can be done immediately."""
        if monotonic() < self._retry_at:
            return False
        can_continue = next(self._steps, False)
        self.file.commit()
        return can_continue

    def adopt_definition(self, table: Table, *, may_have_changed_rows: bool = False) -> None:
        """Adopt a new table definition, and restart the read if the table's rows may have changed."""
        has_same_rows = self._writer.follow_shape(table)
        self.table = table
        if may_have_changed_rows or not has_same_rows:
            self._saved_table["shape"] = table.shape
            self._restart_read()

    def hold(self) -> None:
        """Hold back the table's changes, starting at the current stream position."""
        self._saved_table["spelling"] = None
        self._restart_read()

    def _restart_read(self) -> None:
        if self.is_loaded:
            self.first_marker_lsn = self.awaited = self.waits_for = None
            self._steps = self._read_table()

    def accept_changes(self, changes: Sequence[Change]) -> None:
        """Write the events for streamed changes in the open micro-batch, or hold the changes back."""
        fresh = [change for change in changes if self.is_fresh(change.origin.lsn)]
        self.file.note_fresh(fresh)
        if self.is_held:
            self.file.hold(fresh)
        else:
            self._write_changes(changes)

    def truncate(self, origin: events.Origin, progress: Callable[[], object]) -> None:
        """Delete every key in the open micro-batch, calling `progress` after each batch of keys."""
        self._restart_read()
        if not self.is_held:
            for keys in self.file.keys(only_gone=False):
                self._write_changes([Change("d", key, None, origin) for key in keys])
                progress()

    def _write_changes(self, changes: Sequence[Change]) -> None:
        new_events = events.Events(self.table)
        self.file.apply(changes, new_events)
        self._writer.send(self.table, new_events.take())

    def _load_topic(self) -> Iterator[bool]:
        """Load the topic's latest row for each key into the temporary file, and then start reading the table.

        Yields `True` after each batch, meaning that the read can continue without waiting.
        """
        topic = self._context.client.topic(self.table.topic)
        topics.await_markers(topic, topics.ends(topic), self._context.pause)

        last_offsets: dict[int, int] = {}
        scan = topic._job_scan(columns=["partition", "offset", "key", "value"], batch_rows=_LOADED_ROWS)
        for batch in scan.to_batches():
            partitions, offsets, keys, values = (column.to_pylist() for column in batch.columns)
            last_offsets |= dict(zip(partitions, offsets, strict=True))
            latest = dict(zip(keys, values, strict=True))
            self.file.store({key: events.row_of(value) for key, value in latest.items() if key is not None})
            yield True

        self._saved_table["ends"] = {str(partition): offset + 1 for partition, offset in last_offsets.items()}
        self._writer.commit()

        self.file.release_memory()
        self.is_loaded = True
        self._restart_read()
        yield True

    def _read_table(self) -> Iterator[bool]:
        self.file.forget_table()
        yield from self._set_first_marker()
        yield from self._compare_pieces()
        yield from self._await_stream(source.flushed_end(self._db))
        yield from self._write_deletions()
        yield from self._write_rows()

        self._saved_table["reading"] = False
        self._saved_table["spelling"] = self.table.spelling
        self._writer.commit()

    def _schedule_retry(self, since: float, reason: str) -> bool:
        """Schedule a retry, and report the reason if the wait is long. Returns `False` for the generator to yield."""
        self._retry_at = monotonic() + RETRY
        if monotonic() >= since + SLOW:
            self.waits_for = f"{reason}, to read table {self.table.title}"
            self._context.log_once(self.waits_for, f"waits for {self.waits_for}")
        return False

    def _wait_for_lock(self, since: float) -> bool:
        self.adopt_definition(catalog.describe(self._db, self._context.spec, self.table.given_name))
        return self._schedule_retry(since, "a lock that another transaction holds")

    def _await_stream(self, marker: int) -> Iterator[bool]:
        self.awaited = marker
        while self._saved_table["lsn"] < marker:
            yield False
        self.awaited = None

    def _set_first_marker(self) -> Iterator[bool]:
        """Mark the current WAL position, and wait until all earlier changes to the table are streamed and visible.

        A row that changes after the marker comes from the stream instead of the table. Yields `False` while waiting.
        """
        waiting_since = monotonic()
        while True:
            try:
                self.table = catalog.describe_locked(self._db, self._context.spec, self.table).table
                break
            except catalog.LOCK_ERRORS:
                yield self._wait_for_lock(waiting_since)

        self._writer.follow_shape(self.table)
        self._saved_table["shape"] = self.table.shape
        self._writer.commit()

        self.first_marker_lsn = source.flushed_end(self._db)
        open_transactions = source.writers(self._db, self.table)
        yield from self._await_stream(self.first_marker_lsn)

        # A commit may be in the WAL but not yet visible, so wait for the transactions that wrote to the table.
        while open_transactions := self._remaining_writers(open_transactions):
            pid = next(iter(open_transactions.values()))
            yield self._schedule_retry(
                waiting_since, "a prepared transaction" if pid is None else f"the transaction of backend {pid}"
            )
        self.waits_for = None

        # Check the key encoding here too: the stream reveals a new one only if a row has changed since the migration.
        if self._saved_table["spelling"] != self.table.spelling and not self.is_held:
            # The key encoding is unknown from here on, which holds back the table's changes until the read ends.
            self._saved_table["spelling"] = None
            self._writer.commit()

    def _remaining_writers(self, writers: dict[str, int | None]) -> dict[str, int | None]:
        current_writers = source.writers(self._db, self.table) if writers else {}
        return {transaction: pid for transaction, pid in current_writers.items() if transaction in writers}

    def _compare_pieces(self) -> Iterator[bool]:
        """Read the table in `ctid` ranges (pieces), and store the rows that differ from the topic.

        Yields whether the read can continue without waiting.
        """
        pieces = Pieces(self._db, self._context.spec)
        waiting_since = monotonic()
        while not pieces.is_finished:
            try:
                table, rows = pieces.read(self.table)
            except catalog.LOCK_ERRORS:
                yield self._wait_for_lock(waiting_since)
                continue

            waiting_since = monotonic()
            self.waits_for = None
            # This restarts the read if a schema change may have altered the rows.
            self.adopt_definition(table)
            if rows:
                for piece in events.of_piece(table, rows):
                    self.file.compare(piece)
            yield True

    def _origin(self) -> events.Origin:
        return events.origin(self._saved_table["lsn"], int(time.time() * 1000))

    def _write_micro_batch(self, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        origin = self._origin()
        self._write_changes([Change("r", key, row, origin) for key, row in rows])
        if self._writer.log.is_open:
            self._writer.commit()

    def _write_deletions(self) -> Iterator[bool]:
        for keys in self.file.keys(only_gone=True):
            self._saved_table["respelled"] |= self.is_held and bool(keys)
            self._write_micro_batch([(key, None) for key in keys])
            yield True

        while self.is_held:
            rows, are_last = self.file.held(only_deleted=True)
            self._write_micro_batch(rows)
            if are_last:
                self._saved_table["spelling"] = self.table.spelling
                self._writer.commit()
            yield True

    def _write_rows(self) -> Iterator[bool]:
        while rows := self.file.held(only_deleted=False).rows:
            self._write_micro_batch(rows)
            yield True

        while (part := self.file.take_part()) is not None:
            self._writer.send(self.table, events.snapshot_events(self.table, part, self._origin()))
            self._writer.commit()
            yield True
