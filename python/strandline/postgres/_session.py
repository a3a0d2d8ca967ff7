"""One attempt of a capture: follows the replication stream, and advances table reads between micro-batches.

Crash: a micro-batch contains whole database transactions, and each table's LSN after them. The slot is confirmed only
after the commit, up to the lowest of these LSNs, and the next run streams from there.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import psycopg

from strandline._base.clock import monotonic
from strandline._jobs import topics
from strandline._jobs.origins import lineage_of_topic, topic_id
from strandline._jobs.topic_configs import COMPACTED, TopicConfigs
from strandline._jobs.watchdog import Obstacle
from strandline._sql.capture_state import SavedTable
from strandline.postgres import _catalog as catalog, _replication as replication, _source as source
from strandline.postgres._database import end_other_backends
from strandline.postgres._decoder import Decoder, NeedsReread
from strandline.postgres._reads import Read

if TYPE_CHECKING:
    from strandline.postgres._catalog import Table
    from strandline.postgres._database import Connection
    from strandline.postgres._micro_batch import CaptureWriter

# The minimum time between micro-batches, which is also the time slice for table reads, in seconds.
MICRO_BATCH_SECONDS = 0.2
# The maximum time between catalog checks, in seconds. A check also checkpoints an LSN that advanced without changes.
CHORES = 10.0
# Delay compaction by a week, so that a lagging consumer still sees every change.
_TOPIC_CONFIGS = TopicConfigs(COMPACTED, tuning={"min.compaction.lag.ms": str(7 * 86_400_000)})


class Session:
    """One attempt of a capture, which interleaves the replication stream with table reads."""

    def __init__(self, writer: CaptureWriter, db: Connection) -> None:
        """Create the session without sending a request."""
        self.writer = writer
        self.db = db
        self.context = writer.context
        self.name = writer.context.spec.name
        self.tables: dict[str, Table] = {}
        self.reads: dict[str, Read] = {}
        self._reconciled_at = monotonic()
        # Whether a table read can continue without waiting for the stream or the database.
        self._has_runnable_read = False

    def close(self) -> None:
        """Delete the table reads' temporary files, and clear the session's obstacles."""
        self._set_obstacle("stream", None)
        self._set_obstacle("read", None)
        for read in self.reads.values():
            read.file.close()

    def _set_obstacle(self, component: str, reason: str | None) -> None:
        self.context.watchdog.set_obstacle(component, None if reason is None else Obstacle(reason), monotonic())

    def _check_stream(self, stream: replication.Stream) -> None:
        """Report a stream that sends nothing, not even keepalives, and eventually reconnect."""
        is_overdue = stream.silent_seconds > 4 * replication.REPLY_INTERVAL
        self._set_obstacle("stream", "PostgreSQL's replication stream" if is_overdue else None)
        if self.context.has_default_timeouts and stream.silent_seconds > replication.SILENCE_LIMIT:
            raise psycopg.OperationalError(f"the replication stream was silent for {replication.SILENCE_LIMIT:g} s")

    def run(self) -> None:
        """Take ownership of the checkpoint, and follow the stream until the goal is reached."""
        context = self.context
        # Take over the checkpoint before touching the slot, so that a run that has been replaced fails first.
        self.writer.commit()
        self.writer.log.settle(context.job.state_topic)
        context.note_id_saved()

        end_other_backends(self.db)
        source.free_slot(self.db, self.name)
        if not self.writer.lsn:
            # The LSN is zero until the slot has been created.
            self._create_slot()
        self._handle_failover()
        self._check_slot()
        self._reconcile()

        context.publisher.note_change()
        context.note_begun()
        if context.until is not None and context.progress.stop_lsn is None:
            context.progress.stop_lsn = source.flushed_end(self.db)

        while not self._has_ended():
            try:
                self._stream_changes()
            except NeedsReread as error:
                # The stream alone cannot keep these tables' topics in sync, so snapshot them again.
                self._reread(error.tables)

        self.writer.log.settle_all()
        context.measure_slot(self.db)

    def _reread(self, tables: list[Table]) -> None:
        """Abort the open micro-batch, and start a table read for each of these tables."""
        self.writer.abort()
        for read in self.reads.values():
            read.file.rollback()

        for table in tables:
            self._start_read(table)
        self.writer.commit()

    def _has_ended(self) -> bool:
        stop_lsn = self.context.progress.stop_lsn
        return stop_lsn is not None and self.writer.lsn >= stop_lsn and not self.reads

    def _create_slot(self) -> None:
        """Create the publication before the slot, because a slot fails on changes that predate its publication."""
        self._published_tables()
        if source.slot(self.db, self.name) is None:
            self.db.execute("SELECT pg_create_logical_replication_slot($1, 'pgoutput')", [self.name])
        if (slot := source.slot(self.db, self.name)) is not None:
            self.writer.lsn = slot.confirmed_lsn or 0
        self.writer.commit()

    def _check_slot(self) -> None:
        slot = self.context.measure_slot(self.db)
        if slot is None or not slot.is_in_this_database:
            raise self.context.lost_changes_error(f"the database has no replication slot {self.name}")
        if slot.is_lost:
            raise self.context.lost_changes_error(
                f"the server has removed WAL that slot {self.name} needs (max_slot_wal_keep_size)"
            )
        if slot.confirmed_lsn is None or slot.confirmed_lsn > self.writer.lsn:
            raise self.context.lost_changes_error(
                f"slot {self.name} is ahead of the capture's checkpoint, so changes are missing from its topics"
            )
        if slot.current_lsn < self.writer.lsn:
            raise self.context.lost_changes_error("the server's WAL ends before the saved LSN, as after a restore")

    def _handle_failover(self) -> None:
        """Record the topics' IDs in this cluster, and mark all tables for rereading after a failover.

        After a failover, the checkpoint may be older than the slot, and each topic may be ahead of or behind the
        checkpoint. The changes that remain in the slot are applied on top of whatever rows the topic contains.
        """
        writer = self.writer
        client = self.context.client
        state_topic = self.context.job.state_topic
        lineage = lineage_of_topic(client, state_topic)
        failed_over_topic = state_topic if lineage.has_failed_over(writer.state_topic_id) else None
        writer.state_topic_id = lineage.saved_id

        described = catalog.describe_all(self.db, self.context.spec)
        tables = [table for table in described if table.title in writer.tables]
        for table in tables:
            saved = writer.tables[table.title]
            if not topics.exists(client, table.topic):
                continue
            lineage = lineage_of_topic(client, table.topic)
            if lineage.continues(saved["topic_id"]):
                if lineage.has_failed_over(saved["topic_id"]):
                    failed_over_topic = table.topic
                saved["topic_id"] = lineage.saved_id

        slot = source.slot(self.db, self.name)
        if failed_over_topic is None or slot is None or slot.confirmed_lsn is None:
            return

        self.context.warn_of_failover(failed_over_topic)
        writer.lsn = slot.confirmed_lsn
        for saved in writer.tables.values():
            saved["lsn"] = slot.confirmed_lsn
            saved["reading"] = True
        for table in tables:
            saved = writer.tables[table.title]
            # The topic and the checkpoint may be on opposite sides of a change in key encoding.
            if saved["respelled"] or saved["spelling"] != table.spelling:
                saved["spelling"] = None

    def _published_tables(self) -> list[Table]:
        """Return the tables, after ensuring that the publication covers all their changes."""
        db = self.db
        spec = self.context.spec
        tables = catalog.describe_all(db, spec)
        # The capture manages its own publication, unless the user provided one.
        if spec.publication is None:
            options = source.publication(db, self.name)
            # A `pubgencols` of "n" means that the publication omits generated columns.
            is_complete = options is not None and source.has_all_changes(options) and options.get("pubgencols") != "n"
            if self.writer.lsn and not is_complete:
                raise self.context.lost_changes_error(f"publication {self.name} was dropped or altered")
            if statements := source.statements_to_publish(db, self.name, tables):
                # This commit fails if another run, which may capture different tables, has taken over.
                self.writer.commit()
                for statement in statements:
                    db.execute(statement)
                tables = catalog.describe_all(db, spec)

        source.check_published(db, spec, tables)
        return tables

    def _reconcile(self) -> bool:
        """Reconcile the checkpoint with the catalog and the topics, and return whether to restart the stream."""
        writer = self.writer
        self.context.ownership.check_topic()

        previous_titles = set(self.tables)
        self.tables = {table.title: table for table in self._published_tables()}
        needs_restart = previous_titles != set(self.tables)
        for title in writer.tables.keys() - self.tables.keys():
            self._end_read(title)
            del writer.tables[title]

        # A table needs a new snapshot read if it or its topic is new, if a schema change may have altered its rows, or
        # if an earlier run left its read unfinished.
        for title, table in self.tables.items():
            has_same_rows = title in writer.tables and writer.follow_shape(table)
            if not self._has_same_topic(table):
                self._add_table(table)
            elif title in self.reads:
                self.reads[title].adopt_definition(table)
                continue
            elif has_same_rows and not writer.tables[title]["reading"]:
                continue
            self._start_read(table)
            needs_restart = True

        writer.commit()
        self._reconciled_at = monotonic()
        return needs_restart

    def _has_same_topic(self, table: Table) -> bool:
        """Create a table's topic if needed, and return whether it is the topic that the checkpoint describes."""
        client = self.context.client
        if not topics.exists(client, table.topic):
            self.writer.log.forget(table.topic)
        self.writer.log.create(table.topic, partitions=1, configs=_TOPIC_CONFIGS)

        if (saved := self.writer.tables.get(table.title)) is None:
            return False
        scan = topics.once_known(lambda: client.topic(table.topic).scan(columns=["offset"]), self.context.pause)
        return saved["topic_id"] is None or saved["topic_id"].rpartition("/")[2] == topic_id(scan)

    def _add_table(self, table: Table) -> None:
        """Add a table to the checkpoint, assuming nothing about the contents of its topic."""
        writer = self.writer
        client = self.context.client
        self._end_read(table.title)
        writer.log.forget(table.topic)
        ends = topics.once_known(lambda: topics.ends(client.topic(table.topic)), self.context.pause)

        writer.tables[table.title] = SavedTable(
            oid=table.oid,
            key=table.key,
            topic_id=lineage_of_topic(client, table.topic).saved_id,
            ends={},
            lsn=max((saved["lsn"] for saved in writer.tables.values()), default=writer.lsn),
            shape=table.shape,
            reading=True,
            # An empty topic cannot contain keys in a different encoding.
            spelling=None if any(ends.values()) else table.spelling,
            respelled=False,
        )

    def _start_read(self, table: Table) -> None:
        saved = self.writer.tables[table.title]
        saved["reading"] = True
        saved["shape"] = table.shape
        self.tables[table.title] = table
        self.reads[table.title] = Read(self.writer, self.db, table)

    def _end_read(self, title: str) -> None:
        if (read := self.reads.pop(title, None)) is not None:
            read.file.close()

    def _advance_reads(self) -> None:
        """Give the table reads a time slice.

        Topic loads come first, because the slot cannot advance until they finish.
        """
        deadline = monotonic() + MICRO_BATCH_SECONDS
        self._has_runnable_read = False
        for title, read in sorted(self.reads.items(), key=lambda item: item[1].is_loaded):
            while not self._has_runnable_read and read.advance():
                self.context.pause(0)
                self._has_runnable_read = monotonic() >= deadline
            if not self.writer.tables[title]["reading"]:
                self._end_read(title)

        waits_for = next((read.waits_for for read in self.reads.values() if read.waits_for), None)
        self.context.report(waits_for=waits_for)
        self._set_obstacle("read", self.context.status.waits_for)

    def _stream_changes(self) -> None:
        """Stream from the lowest LSN until the goal is reached or the stream must be restarted."""
        context = self.context
        writer = self.writer
        # A small topic finishes loading here, so its table does not have to be excluded from the stream.
        self._advance_reads()

        # A table is excluded from the stream while its read is loading the topic.
        loading_reads = {title: read for title, read in self.reads.items() if not read.accepts_changes}
        streamed_tables = [table for title, table in self.tables.items() if title not in loading_reads]
        source.free_slot(self.db, self.name)
        self._check_slot()

        with context.connect(replication="database") as db:
            stream = replication.Stream(db, self.name, context.spec.publication_name, writer.lsn)
            # If another reader had just advanced the slot, the server would silently skip to the slot's LSN.
            self._check_slot()
            stop_lsn = None if self.reads else context.progress.stop_lsn
            decoder = Decoder(writer, self.db, stream, streamed_tables, self.reads, stop_lsn)
            while not self._has_ended():
                self._run_micro_batch(decoder, stream)
                if not self.reads:
                    context.note_success()
                # Check the catalog periodically. A changed set of tables or a new read requires a restart.
                if monotonic() >= self._reconciled_at + CHORES and self._reconcile():
                    return
                if self.reads:
                    self._advance_reads()
                # Restart the stream, so that it includes the tables that have finished loading.
                if loading_reads and all(read.is_loaded for read in loading_reads.values()):
                    return

    def _run_micro_batch(self, decoder: Decoder, stream: replication.Stream) -> None:
        """Decode whole transactions until a commit or a table read is due, and then commit if necessary."""
        writer = self.writer
        context = self.context
        # Commit as soon as the stream reaches an LSN that a table read, `until` or a caller is waiting for.
        if self.reads:
            awaited = [read.awaited for read in self.reads.values()]
        else:
            awaited = [context.progress.stop_lsn, *context.progress.awaited_lsns]
        target_lsns = [lsn for lsn in awaited if lsn is not None and lsn > decoder.committed_lsn]
        due_at = (monotonic() if self._has_runnable_read else writer.saved_at) + MICRO_BATCH_SECONDS

        while True:
            # This raises if the job has been stopped.
            context.pause(0)
            is_due = monotonic() >= due_at
            # `origin` is `None` between source transactions, the only place where a micro-batch may end.
            should_yield = self._has_runnable_read and decoder.origin is None
            has_messages = decoder.read(0 if should_yield else MICRO_BATCH_SECONDS / 2, stops_at_commit=is_due)
            self._check_stream(stream)
            if decoder.origin is None:
                is_at_target = bool(target_lsns) and decoder.decoded_lsn >= min(target_lsns)
                if is_due or is_at_target or (should_yield and not has_messages):
                    break

        needs_checkpoint = is_at_target or decoder.is_reply_requested or monotonic() >= self._reconciled_at + CHORES
        if decoder.has_changes or (needs_checkpoint and decoder.decoded_lsn > decoder.committed_lsn):
            decoder.commit()
