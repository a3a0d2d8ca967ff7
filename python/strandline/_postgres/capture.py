"""The snapshots and the stream of a capture.

The state has the run's id, the `lsn` up to which the topics have all changes, and what is known of the `tables` whose
rows are in their topics. A column that has vanished is `None` there, because its topic may have old values of it.

Crash: a step has whole transactions of the database and the LSN after them. The slot is confirmed only afterwards, and
the next run streams from the saved LSN. A snapshot is one step, so a crash repeats it.
"""

from __future__ import annotations

import time
from contextlib import ExitStack, closing, suppress
from typing import TYPE_CHECKING, Any

from strandline import errors
from strandline._clock import monotonic
from strandline._jobs.log import SETTLING
from strandline._jobs.topics import exists, once_known
from strandline._postgres import events, replication, source
from strandline._postgres.database import DatabaseRunner, end_other_backends, one, quoted
from strandline._postgres.journal import Journal, last_state
from strandline.errors import JobError, PipelineError

if TYPE_CHECKING:
    from strandline._jobs.status import PipelineStatus
    from strandline._postgres.database import Connection
    from strandline._postgres.source import Table
    from strandline._postgres.specs import CaptureSpec

# In seconds: the least time between steps, the time between measurements of the slot, and the longest time until the
# catalog is compared and an LSN without changes is saved.
STEP, MEASURE, CHORES = 0.2, 1.0, 10.0
_KEEPALIVE, _BEGIN, _COMMIT, _RELATION, _TRUNCATE, _INSERT, _UPDATE, _DELETE = b"kBCRTIUD"


class CaptureRunner(DatabaseRunner):
    """Runs a capture."""

    kind = "capture"

    def __init__(self, spec: CaptureSpec, client: Any, until: str | None) -> None:
        """Create it; sends no request yet."""
        super().__init__(spec.name, spec.url, client, until)
        self.spec = spec
        self.report(wal_bytes=0)
        # The LSN at which a run with `until` ends, and the last one that was saved.
        self.goal: int | None = None
        self.saved: int | None = None

    def lost(self, problem: str) -> JobError:
        """Return the error for changes that the capture cannot get any more."""
        return self.needs_reset(problem, "it reads its tables again, and deletes the keys that are gone")

    def check_unused(self, db: Connection) -> None:
        """Refuse to begin without a state if the name is in use, or the server has no room."""
        for what, found in [("slot", source.slot(db, self.name)), ("publication", source.publication(db, self.name))]:
            if found is not None:
                problem = f"the server has a {what} {self.name}, but this cluster has no state of {self.title}"
                advice = f"choose another name. If nothing else uses the {what}, reset() drops it"
                raise PipelineError(f"{problem}, so it may be another cluster's: {advice}")
        source.check_room(db, self.spec)

    def measure(self, db: Connection) -> source.Slot | None:
        """Report the lag and the WAL that the slot holds, and return the slot."""
        if (slot := source.slot(db, self.name)) is not None:
            position = self.saved or slot.confirmed or slot.current
            self.report(lag=max(0, (self.goal or slot.current) - position), wal_bytes=slot.held)
        return slot

    def saved_status(self) -> PipelineStatus:
        """Return the lag of the saved LSN, and the WAL that the slot holds."""
        self.saved = last_state(self).get("lsn")
        with self.explained(), self.connect() as db:
            self.measure(db)
        return self.status

    def prepare(self) -> None:
        """Check the server and the tables, before anything is created."""
        with self.connect() as db:
            source.check_server(db, self.spec)
            tables = source.describe(db, self.spec)
            if not exists(self.client, f"{self.name}-state"):
                self.check_unused(db)
        # A pooler may refuse only this kind of connection.
        with self.connect(replication="database"):
            pass
        known = last_state(self).get("tables", {})
        for table in tables:
            found = {*table.columns, *table.left_out, *known.get(table.title, {}).get("columns", ())}
            if missing := [name for name in table.chosen or () if name not in found]:
                raise PipelineError(f"table {table.title} of {self.title} has no column {missing[0]!r}")

    def _check_still_owner(self) -> None:
        if self.has_loaded_state:
            topic = self.client.topic(f"{self.name}-state")
            try:
                # A broker that has just started may not know the topic yet.
                once_known(lambda: topic.partitions, self.pause)
            except errors.UnknownTopicOrPartitionError:
                raise self.lost(f"topic {topic.name} was deleted") from None
            self.check_owner(last_state(self).get("run"))

    def attempt(self) -> None:
        """Continue from the state with a new producer and new connections."""
        try:
            with self.connect() as db, ExitStack() as stack:
                self.measure(db)
                # A new producer would fence the process that has replaced this one.
                self._check_still_owner()
                self.report(read=self.status.written)
                Session(self, db, Journal(self, stack)).run()
        except PipelineError:
            # A reset or another run explains a missing slot or publication.
            with suppress(errors.KafkaError):
                self._check_still_owner()
            raise

    def reset(self) -> None:
        """Forget the state, which stops the run that owns it, and drop the slot and the publication."""
        with self.explained(), self.connect() as db, ExitStack() as stack:
            if exists(self.client, f"{self.name}-state"):
                last_state(self)
                journal = Journal(self, stack)
                journal.commit({})
                journal.settle(journal.state_topic)
            end_other_backends(db)
            if (slot := source.slot(db, self.name)) is not None and slot.is_here:
                source.free_slot(db, self.name)
                db.execute(
                    "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1",
                    [self.name],
                )
            db.execute(f"DROP PUBLICATION IF EXISTS {quoted(self.name)}")


class Session:
    """One attempt of a capture, with one producer."""

    def __init__(self, runner: CaptureRunner, db: Connection, journal: Journal) -> None:
        """Load the state, save the run's id, and create the publication and the slot of a new capture."""
        self.runner, self.db, self.journal, self.name = runner, db, journal, runner.name
        state = journal.load()
        runner.check_owner(state.get("run"))
        if "run" not in state:
            runner.check_unused(db)
        self.lsn: int = state.get("lsn", 0)
        self.known: dict[str, dict[str, Any]] = state.get("tables", {})
        self.tables: list[Table] = []
        self._topic_ids: dict[str, str | None] = {}
        self.save()
        journal.settle(journal.state_topic)
        runner.note_id_saved()
        end_other_backends(db)
        if not self.lsn:
            source.publish(db, self.name, source.describe(db, runner.spec))
            source.free_slot(db, self.name)
            if source.slot(db, self.name) is None:
                self._warn_of_open_transactions()
                db.execute("SELECT pg_create_logical_replication_slot($1, 'pgoutput')", [self.name])
            if (slot := source.slot(db, self.name)) is not None:
                self.lsn = slot.confirmed or 0
            self.save()
        self._check_slot()

    def save(self) -> None:
        """Commit a step."""
        self.journal.commit({"run": self.runner.id, "lsn": self.lsn, "tables": self.known})
        self.runner.saved = self.lsn

    def _warn_of_open_transactions(self) -> None:
        query = (
            "SELECT min(pid) FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND xact_start < now() - interval '5s'"
        )
        if (pid := one(self.db, query)) is not None:
            self.runner.log_once(f"backend {pid}", f"waits for the open transaction of backend {pid}")

    def _check_slot(self) -> None:
        slot = self.runner.measure(self.db)
        if slot is None or not slot.is_here:
            raise self.runner.lost(f"the database has no slot {self.name}")
        if slot.is_lost:
            raise self.runner.lost(f"the server has removed WAL that slot {self.name} needs (max_slot_wal_keep_size)")
        if slot.confirmed is None or slot.confirmed > self.lsn:
            raise self.runner.lost(f"slot {self.name} is ahead of its state, so changes are missing from its topics")
        if slot.current < self.lsn:
            raise self.runner.lost("the server's WAL ends before the saved LSN, as after a restore")

    def run(self) -> None:
        """Read the tables that need it and follow the stream in turns, until the goal is reached."""
        runner = self.runner
        while True:
            stale = self._compare()
            runner.note_begun()
            if runner.until is not None and runner.goal is None:
                runner.goal = source.flushed_end(self.db)
            if stale:
                self._snapshot(stale)
            elif runner.goal is None or self.lsn < runner.goal:
                self._follow(runner.goal, ends_if_stale=True)
            else:
                break
        deadline = monotonic() + SETTLING
        for table in self.tables:
            self.journal.settle(table.topic, deadline)
        runner.measure(self.db)

    def _compare(self) -> list[Table]:
        """Compare the catalog and the topics with the state, and return the tables that must be read."""
        runner, db = self.runner, self.db
        self.journal.check_state_topic()
        tables, options = source.describe(db, runner.spec), source.publication(db, self.name)
        if options is None or not source.is_complete(options):
            raise runner.lost(f"publication {self.name} was dropped or altered")
        for table in tables:
            known = self.known.get(table.title)
            if known is not None and known["oid"] != table.oid:
                raise runner.lost(f"table {table.title} was replaced by another one")
            if known is not None and known["key"] != table.key:
                raise runner.lost(f"the primary key of table {table.title} has changed")
            if table.left_out:
                sentence = f"leaves out {', '.join(table.left_out)} of {table.title}"
                runner.log_once(sentence, f"{sentence}, because only PostgreSQL 18 and later publish generated columns")
        entries = {title: known["entry"] for title, known in self.known.items()}
        if options["tables"] != len(tables) or any(
            not it.entry or entries.get(it.title, it.entry) != it.entry for it in tables
        ):
            # This commit fails if another run has taken over, whose tables may be others.
            self.save()
            source.publish(db, self.name, tables)
            tables = source.describe(db, runner.spec)
        self.tables, self._topic_ids = tables, {it.title: self.journal.create(it.topic) for it in tables}
        kept = {}
        for table in tables:
            known = self.known.get(table.title)
            if known is not None and (known["entry"], known["topic_id"]) == (table.entry, self._topic_ids[table.title]):
                known["columns"] |= dict.fromkeys(known["columns"].keys() - table.columns.keys())
                kept[table.title] = known
            else:
                self.journal.forget(table.topic)
        self.known = kept
        return [table for table in tables if self._condition(table) is not None]

    def _condition(self, table: Table) -> str | None:
        """Return the condition of the rows that must be read, which is empty for all rows, or `None` for no row."""
        if (known := self.known.get(table.title)) is None:
            return ""
        if any(known["columns"].get(name, column) != column for name, column in table.columns.items()):
            return ""
        added = [quoted(name) for name in table.columns if name not in known["columns"]]
        return f" WHERE num_nonnulls({', '.join(added)}) > 0" if added else None

    def _snapshot(self, stale: list[Table]) -> None:
        """Write the rows of some tables exactly at the LSN of a snapshot, unless one is altered before it is locked."""
        runner, journal = self.runner, self.journal
        self._warn_of_open_transactions()
        with runner.connect() as reader:
            with runner.connect(replication="database") as exporter:
                command = f"CREATE_REPLICATION_SLOT strandline_{runner.id} TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT"
                [(_, point, snapshot, _)] = exporter.execute(command).fetchall()
                # A policy must raise an error, and not hide rows.
                reader.execute("SET row_security = off")
                reader.execute(
                    f"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT '{snapshot}'"
                )
                exporter.execute(f"DROP_REPLICATION_SLOT strandline_{runner.id}")
            reader.execute(f"LOCK {', '.join(table.sql for table in stale)} IN ACCESS SHARE MODE")
            # A table that was rewritten after the snapshot would look empty in it.
            then, now = (source.describe(db, runner.spec) for db in (reader, self.db))
            if any(table not in then or table not in now for table in stale):
                return
            lsn = replication.lsn_of(point)
            self._follow(lsn, ends_if_stale=False)
            where = events.origin(lsn, int(time.time() * 1000))
            for table in stale:
                condition = self._condition(table)
                query = f"SELECT {', '.join(map(quoted, table.columns))} FROM {table.sql}{condition or ''}"
                count = max(1, events.BATCH_VALUES // len(table.columns))
                with ExitStack() as stack:
                    others = None if condition else stack.enter_context(journal.keys(table.topic))
                    for rows in stack.enter_context(
                        closing(replication.copied(reader, query, count, events.BATCH_BYTES))
                    ):
                        journal.send(table, records := events.of_snapshot(table, rows, where))
                        runner.measure(self.db)
                        if others is not None:
                            others.remove(records["key"])
                    for records in others.tombstones() if others is not None else ():
                        journal.send(table, records)
                columns = (self.known[table.title]["columns"] if condition else {}) | table.columns
                self.known[table.title] = {"oid": table.oid, "entry": table.entry, "key": table.key, "columns": columns}
                self.known[table.title]["topic_id"] = self._topic_ids[table.title]
            self.save()

    def _follow(self, end: int | None, *, ends_if_stale: bool) -> None:
        """Write the transactions that have committed before the LSN `end`, or until a table must be read again."""
        source.free_slot(self.db, self.name)
        self._check_slot()
        with self.runner.connect(replication="database") as db:
            stream = replication.Stream(db, self.name, self.lsn)
            decoder = Decoder(self, stream, end)
            saved_at = compared_at = measured_at = monotonic()
            while True:
                self.runner.pause(0)
                is_due = monotonic() >= saved_at + STEP
                decoder.read(STEP / 2, stops_at_commit=is_due)
                now = monotonic()
                if now >= measured_at + MEASURE:
                    measured_at, _ = now, self.runner.measure(self.db)
                if decoder.origin is not None:
                    continue
                has_ended = end is not None and decoder.position >= end
                compares = ends_if_stale and (decoder.has_other_columns or now >= compared_at + CHORES)
                has_changes = decoder.size > 0 or self.journal.is_open
                is_wanted = has_changes or decoder.is_urgent or now >= saved_at + CHORES
                if decoder.position > self.lsn and (has_ended or compares or (is_due and is_wanted)):
                    decoder.flush()
                    self.lsn = decoder.position
                    self.save()
                    stream.confirmed, decoder.is_urgent, saved_at = self.lsn, False, monotonic()
                    stream.reply()
                if has_ended:
                    return
                if compares:
                    decoder.has_other_columns, compared_at = False, now
                    if self._compare():
                        return


class Decoder:
    """Turns the messages of a stream into events for the journal."""

    def __init__(self, session: Session, stream: replication.Stream, end: int | None) -> None:
        """Create it. It reads no transaction that commits at the LSN `end` or later."""
        self.session, self.stream, self.end = session, stream, end
        self.tables = {table.oid: table for table in session.tables if table.title in session.known}
        self.changes: dict[int, events.Changes] = {}
        # The LSN before which all transactions are decoded, and the source of the events of the one that is open.
        self.position = session.lsn
        self.origin: str | None = None
        # The bytes of the messages whose events are not sent yet.
        self.size = 0
        self.has_other_columns = False
        # Whether the server waits for its LSN to be confirmed, as it does before a shutdown.
        self.is_urgent = False

    def read(self, wait: float, *, stops_at_commit: bool) -> None:
        """Decode the messages that have arrived, or that arrive within so many seconds."""
        for message in self.stream.messages(wait):
            kind = _KEEPALIVE if message[0] == _KEEPALIVE else message[replication.START]
            if kind in (_INSERT, _UPDATE, _DELETE):
                if (changes := self.changes.get(replication.table_of(message))) is not None:
                    old, new = replication.rows(message)
                    if old is None and kind != _INSERT:
                        raise self.session.runner.lost(
                            f"table {changes.table.title} was changed without REPLICA IDENTITY FULL"
                        )
                    changes.add(old, new, self.origin or "")
                    # A null takes one byte of a message, but its name in the event.
                    self.size += len(message) + 64 * len(old or new or ())
                    if self.size >= events.BATCH_BYTES:
                        self.flush()
            elif kind == _BEGIN:
                lsn, millis = replication.begin(message)
                if self.end is not None and lsn >= self.end:
                    self.position = self.end
                    return
                self.origin = events.origin(lsn, millis)
            elif kind == _COMMIT:
                self.origin, self.position = None, replication.commit(message)
                if stops_at_commit:
                    return
            elif kind == _KEEPALIVE and self.origin is None:
                lsn, is_urgent = replication.keepalive(message)
                self.position, self.is_urgent = max(self.position, lsn), self.is_urgent or is_urgent
            elif kind == _RELATION:
                self._describe(replication.table_of(message), replication.relation(message))
            elif kind == _TRUNCATE:
                self._truncate(replication.truncated(message))

    def flush(self) -> None:
        """Send the events that are collected."""
        for changes in self.changes.values():
            if (records := changes.take()) is not None:
                self.session.journal.send(changes.table, records)
        self.size = 0

    def _describe(self, oid: int, columns: dict[str, list[int]]) -> None:
        if (table := self.tables.get(oid)) is None:
            return
        if not {*table.key} <= columns.keys():
            raise self.session.runner.lost(f"the primary key of table {table.title} has changed")
        if (earlier := self.changes.get(oid)) is not None and (records := earlier.take()) is not None:
            self.session.journal.send(table, records)
        self.changes[oid] = events.Changes(table, columns)
        known = self.session.known[table.title]["columns"]
        vanished = [name for name, it in known.items() if it is not None and it[1:] != columns.get(name)]
        known |= dict.fromkeys(vanished)
        self.has_other_columns |= bool(vanished) or any(
            not known.get(it) for it in columns if it in (table.chosen or columns)
        )

    def _truncate(self, oids: tuple[int, ...]) -> None:
        self.flush()
        for table in (self.tables[oid] for oid in oids if oid in self.tables):
            with self.session.journal.keys(table.topic, self.stream.reply) as keys:
                for records in keys.tombstones():
                    self.session.journal.send(table, records)
                    self.stream.reply()
