"""Decodes replication stream messages into change events for the open micro-batch."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline._sql.capture_state import columns_of, spelling_of
from strandline.postgres import _catalog as catalog, _events as events, _replication as replication

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from strandline.postgres._catalog import Table
    from strandline.postgres._database import Connection
    from strandline.postgres._micro_batch import CaptureWriter
    from strandline.postgres._reads import Read
    from strandline.postgres._replication import Relation

_KEEPALIVE, _BEGIN, _COMMIT, _RELATION, _TRUNCATE, _INSERT, _UPDATE, _DELETE = b"kBCRTIUD"


class NeedsReread(Exception):
    """Raised when some tables' topics may be out of sync, so the micro-batch must be aborted and the tables reread."""

    def __init__(self, tables: list[Table]) -> None:
        """Record the affected tables."""
        super().__init__()
        self.tables = tables


class _Definition(NamedTuple):
    """A table's current definition, according to the catalog."""

    table: Table
    # Without a lock, the WAL may contain a migration that is not yet visible in the catalog.
    was_locked: bool


class _RowFormat(NamedTuple):
    """How the stream encodes the changes that follow a Relation message."""

    # Whether the table and its partition both have `REPLICA IDENTITY FULL`.
    has_whole_rows: bool
    # The encoding of the primary key, or `None` if the changes lack a key column.
    key_spelling: list[list[int]] | None

    @property
    def is_usable(self) -> bool:
        """Whether the changes can be converted to events."""
        return self.has_whole_rows and self.key_spelling is not None


def _row_format(table: Table, relation: Relation, partition: Relation | None) -> _RowFormat:
    has_whole_rows = relation.has_whole_rows and (partition is None or partition.has_whole_rows)
    return _RowFormat(has_whole_rows, spelling_of(table.key, relation.columns))


def _is_described_by(table: Table, relation: Relation, partition: Relation | None) -> bool:
    """Return whether Relation messages match a table's partitions, and the names and types of its leading columns."""
    if partition is not None and partition.oid not in table.oids:
        return False

    sent = [(name, type_oid) for name, (type_oid, _) in relation.columns.items()]
    expected = [(column.name, column.type) for column in columns_of(table.shape, "kept", "omitted")]
    return sent == expected[: len(sent)]


class Decoder:
    """Decodes one replication stream for a set of tables. Each table skips transactions before its own LSN."""

    def __init__(
        self,
        writer: CaptureWriter,
        db: Connection,
        stream: replication.Stream,
        tables: Iterable[Table],
        reads: Mapping[str, Read],
        end: int | None,
    ) -> None:
        """Create a decoder that stops before the first transaction that commits at or after the LSN `end`."""
        self._writer = writer
        self._db = db
        self._stream = stream
        self._reads = reads
        self._end_lsn = end
        self.tables = {table.oid: table for table in tables}

        # By table OID: the last Relation message, the partition's Relation that followed it, and the buffered changes.
        self._relations: dict[int, Relation] = {}
        self._partition_relations: dict[int, Relation] = {}
        self._changes: dict[int, events.Changes] = {}
        # The partitioned table whose Relation has just arrived.
        self._root_oid: int | None = None

        # The LSN up to which all transactions have been decoded, and the transaction currently being decoded.
        self.decoded_lsn = writer.lsn
        self.origin: events.Origin | None = None
        self.committed_lsn = writer.lsn

        # The size of the buffered, unsent messages, and whether the open micro-batch has already sent changes.
        self._buffered_bytes = 0
        self._has_flushed = False
        # Whether the server is waiting for its LSN to be confirmed, as it does before a shutdown.
        self.is_reply_requested = False

    @property
    def has_changes(self) -> bool:
        """Whether the open micro-batch contains any changes."""
        return self._buffered_bytes > 0 or self._has_flushed

    def read(self, wait: float, *, stops_at_commit: bool) -> bool:
        """Decode the messages that arrive within `wait` seconds, and return whether there were any."""
        message_type = None
        for message in self._stream.messages(wait):
            # Any message other than a keepalive wraps a pgoutput message, whose first byte is its type.
            message_type = _KEEPALIVE if message[0] == _KEEPALIVE else message[replication.START]

            if self.origin is None:
                # No transaction is open.
                if message_type == _KEEPALIVE:
                    lsn, is_reply_requested = replication.keepalive(message)
                    self.decoded_lsn = max(self.decoded_lsn, lsn)
                    self.is_reply_requested |= is_reply_requested
                elif message_type == _BEGIN:
                    lsn, millis = replication.begin(message)
                    if self._end_lsn is not None and lsn >= self._end_lsn:
                        # Transactions arrive in commit order, so all those before the end have been decoded.
                        self.decoded_lsn = self._end_lsn
                        break
                    self.origin = events.origin(lsn, millis)
            elif message_type in (_INSERT, _UPDATE, _DELETE):
                self._buffer_change(message_type, message, self.origin)
            elif message_type == _COMMIT:
                self.origin = None
                self.decoded_lsn = replication.commit(message)
                if stops_at_commit:
                    break
            elif message_type == _RELATION:
                self._store_relation(replication.relation(message))
            elif message_type == _TRUNCATE:
                self._truncate(replication.truncated(message), self.origin)

        return message_type is not None

    def _buffer_change(self, kind: int, message: bytes, origin: events.Origin) -> None:
        """Buffer an Insert, Update or Delete message, unless its table skips the transaction."""
        oid = replication.table_of(message)
        changes = self._changes.get(oid) or self._open_change_buffer(oid, origin.lsn)
        if changes is None:
            return

        old, new = replication.rows(message)
        if old is None and kind != _INSERT:
            raise self._writer.context.lost_changes_error(
                f"table {changes.table.title} was modified without REPLICA IDENTITY FULL"
            )
        changes.add(old, new, origin)

        # Add a per-column overhead: a null takes one byte in the message, but the event includes the column name.
        self._buffered_bytes += len(message) + 64 * len(old or new or ())
        if self._buffered_bytes >= events.BATCH_BYTES:
            self._flush()

    def commit(self) -> None:
        """Commit the micro-batch, which contains all transactions before `decoded_lsn`."""
        self._flush()
        for table in self.tables.values():
            saved = self._writer.tables[table.title]
            saved["lsn"] = max(saved["lsn"], self.decoded_lsn)

        self._writer.commit()
        for read in self._reads.values():
            read.file.commit()

        self.committed_lsn = self.decoded_lsn
        self._has_flushed = self.is_reply_requested = False
        self._stream.confirmed_lsn = self._writer.lsn
        self._stream.reply()

    def _flush(self) -> None:
        for changes in self._changes.values():
            self._send(changes)
        self._has_flushed |= self._buffered_bytes > 0
        self._buffered_bytes = 0

    def _send(self, changes: events.Changes) -> None:
        if (read := self._reads.get(changes.table.title)) is None:
            self._writer.send(changes.table, changes.take_events())
        elif rows := changes.take_rows():
            read.accept_changes(rows)

    def _store_relation(self, relation: Relation) -> None:
        """Store a Relation message until the table's next change arrives.

        A partitioned table's Relation message is followed by one for the partition.
        """
        root = self._root_oid
        self._root_oid = None

        if (table := self.tables.get(relation.oid)) is not None:
            if (changes := self._changes.pop(table.oid, None)) is not None:
                self._send(changes)
            self._relations[table.oid] = relation
            self._root_oid = table.oid if table.is_partitioned else None
        elif root is not None:
            self._partition_relations[root] = relation

    def _should_skip(self, table: Table, lsn: int) -> bool:
        """Return whether to skip a transaction's changes to a table.

        They are skipped if they are already in the topic, or if a table read will supply their rows.
        """
        read = self._reads.get(table.title)
        if read is not None and read.is_held and not read.is_fresh(lsn):
            return True
        return lsn < self._writer.tables[table.title]["lsn"]

    def _open_change_buffer(self, oid: int, lsn: int) -> events.Changes | None:
        """Validate a table at its first change after a Relation message, and create its change buffer.

        Returns `None` if the change is skipped. Raises `NeedsReread` if the stream alone cannot keep the topic in sync.
        """
        partition_relation = self._partition_relations.pop(oid, None)
        table = self.tables.get(oid)
        if table is None or self._should_skip(table, lsn):
            return None

        relation = self._relations[oid]
        table, was_locked = self._current_definition(table)
        # Unless the locked catalog entry matches the Relation message, a schema change may have altered rows.
        may_have_migrated = not was_locked or not _is_described_by(table, relation, partition_relation)
        row_format = _row_format(table, relation, partition_relation)

        snapshot_read = self._reads.get(table.title)
        if snapshot_read is None:
            has_same_rows = self._writer.follow_shape(table)
            if may_have_migrated or not has_same_rows or not row_format.is_usable:
                raise NeedsReread([table])
        else:
            # The table is already being read, so restart that read instead of requesting another.
            snapshot_read.adopt_definition(table, may_have_changed_rows=may_have_migrated)
            self._hold_incompatible_changes(snapshot_read, row_format)
            # A restart resets the read's marker, so a read that holds back changes now supplies this row itself.
            if self._should_skip(table, lsn):
                return None

        self._changes[oid] = events.Changes(table, relation.columns)
        return self._changes[oid]

    def _hold_incompatible_changes(self, read: Read, row_format: _RowFormat) -> None:
        """Make a read hold back its table's changes if they are incomplete, or encode keys unlike the topic."""
        title = read.table.title
        if not row_format.has_whole_rows:
            problem = f"found changes to table {title} without REPLICA IDENTITY FULL"
            self._writer.context.log_once(problem, f"{problem}, so it writes only the resulting rows")

        topic_spelling = self._writer.tables[title]["spelling"]
        has_new_spelling = topic_spelling is not None and topic_spelling != row_format.key_spelling
        if has_new_spelling or not row_format.is_usable:
            read.hold()

    def _current_definition(self, table: Table) -> _Definition:
        """Describe a table from the catalog, under a lock if one is granted in time.

        The Relation message alone is not enough, because `ALTER ... USING` to the same type leaves it unchanged.
        """
        spec = self._writer.context.spec
        try:
            locked = catalog.describe_locked(self._db, spec, table).table
        except catalog.LOCK_ERRORS:
            locked = None

        described = locked or catalog.describe(self._db, spec, table.given_name)
        if described.title != table.title:
            raise self._writer.context.lost_changes_error(f"table {table.title} was replaced by a different table")
        return _Definition(described, was_locked=locked is not None)

    def _truncate(self, oids: Iterable[int], origin: events.Origin) -> None:
        self._root_oid = None
        self._partition_relations.clear()

        tables = [self.tables[oid] for oid in oids if oid in self.tables]
        tables = [table for table in tables if not self._should_skip(table, origin.lsn)]
        # Deleting every key requires the list of keys, which only a table read's row file has.
        if unread := [table for table in tables if table.title not in self._reads]:
            raise NeedsReread(unread)

        self._flush()
        for table in tables:
            self._has_flushed = True
            self._reads[table.title].truncate(origin, self._stream.reply)
