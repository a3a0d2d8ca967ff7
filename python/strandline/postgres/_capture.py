"""One run of a capture, including its preflight checks, retries and reset."""

from __future__ import annotations

import math
import sqlite3
import threading
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

import psycopg

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs.catch_up import POLL
from strandline._jobs.health import RETRY
from strandline._jobs.log import Ownership, longest_transaction
from strandline._jobs.topics import exists
from strandline._sql.capture_state import FORMAT, CaptureState, topic_of
from strandline._sql.tables import quoted
from strandline.errors import PipelineError
from strandline.postgres import _catalog as catalog, _source as source
from strandline.postgres._capture_context import CaptureContext, CaptureProgress
from strandline.postgres._database import end_other_backends, one
from strandline.postgres._micro_batch import CaptureWriter
from strandline.postgres._session import Session

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._base.clients import Connected
    from strandline._jobs.description import Description
    from strandline._jobs.status import PipelineStatus
    from strandline.postgres._database import Connection
    from strandline.postgres._specs import CaptureSpec

# The time between measurements of the slot, in seconds. A measurement expires after three intervals.
MEASURE_INTERVAL = 1.0
_BLOCKER = """
SELECT (pg_blocking_pids(pid))[1] FROM pg_stat_activity
WHERE application_name = current_setting('application_name') AND datname = current_database()
    AND wait_event_type = 'Lock' AND query_start < now() - interval '1s'"""


class CaptureRunner(CaptureContext):
    """Runs a capture."""

    kind = "capture"

    def __init__(self, spec: CaptureSpec, client: Connected, until: str | None) -> None:
        """Create the runner without sending a request."""
        super().__init__(spec.name, spec.url, client, until)
        self.spec = spec
        self.ownership = Ownership(self, FORMAT, ": call reset() to take a new snapshot of its tables")
        # Guards status updates, which the `watch` thread also makes.
        self._status_lock = threading.RLock()

        self.report(wal_bytes=0)
        self.progress = CaptureProgress()
        self._has_slot = False
        self._measured_at = -math.inf

    def describe(self) -> Description:
        """Return the tables and their topics."""
        tables = [self.table_label(table) for table in self.spec.tables]
        topics = [topic_of(self.name, title) for title in self.progress.table_titles]
        return self.description(tables, topics, slot=self.name, publication=self.spec.publication_name)

    def writes(self, name: str) -> bool:
        """Return whether a topic or table name belongs to this capture."""
        return name.startswith(f"{self.name}.")

    def report(self, **counts: Any) -> None:
        """Update counters in the status."""
        with self._status_lock:
            super().report(**counts)

    def own_gauges(self) -> dict[str, int]:
        """Return the last measurement of the slot, unless it has expired."""
        if monotonic() - self._measured_at > 3 * MEASURE_INTERVAL:
            return {}
        lag = self.status.lag
        return {"wal_bytes": self.status.wal_bytes or 0} | ({} if lag is None else {"lag": lag})

    def gauges(self) -> dict[str, int]:
        """Return the measurements. The slot of a failed capture keeps growing, so it is measured on demand."""
        if self.final_state is not None:
            with suppress(psycopg.Error, PipelineError), self.connect() as db:
                self.measure_slot(db)
        return self.own_gauges()

    def await_inputs(self, pause: Callable[[float], object]) -> None:
        """Wait until the topics contain every transaction that the database has committed."""
        goal_lsn = None
        while goal_lsn is None:
            with self.explained():
                try:
                    with self.connect() as db:
                        goal_lsn = source.flushed_end(db)
                except psycopg.OperationalError:
                    pause(RETRY)

        # Registering the LSN makes the capture checkpoint as soon as it gets there, even without changes.
        self.progress.awaited_lsns.append(goal_lsn)
        try:
            while self.progress.complete_lsn < goal_lsn:
                pause(POLL)
        finally:
            self.progress.awaited_lsns.remove(goal_lsn)

    def run_attempts(self) -> None:
        """Run the capture, with a second thread that keeps measuring the slot even if a micro-batch is stuck."""
        done = threading.Event()
        watcher = threading.Thread(target=self._keep_watching, args=[done], name="strandline-lag", daemon=True)
        watcher.start()
        try:
            super().run_attempts()
        finally:
            done.set()
            watcher.join(MEASURE_INTERVAL)

    def _keep_watching(self, done: threading.Event) -> None:
        while not done.wait(MEASURE_INTERVAL):
            # Outages are reported by the job's main thread.
            with suppress(psycopg.Error, PipelineError):
                self.watch(done)

    def _last_state(self) -> CaptureState:
        return FORMAT.last(self.job, self.client) or {}

    def _check_unused(self, db: Connection) -> None:
        """Reject a first run if the slot or publication name is in use, or the server has no capacity for the slot."""
        publication = source.publication(db, self.name) if self.spec.publication is None else None
        for object_type, existing in [("slot", source.slot(db, self.name)), ("publication", publication)]:
            if existing is not None:
                problem = f"the server has a {object_type} {self.name}, but this cluster has no state for {self.title}"
                advice = f"choose another name. If nothing else uses the {object_type}, reset() drops it"
                if object_type == "publication":
                    advice += f". To use it as it is, pass publication={self.name!r}"

                raise PipelineError(f"{problem}, so it may belong to another cluster: {advice}")

        source.check_can_create(db, self.spec)

    def measure_slot(self, db: Connection) -> source.Slot | None:
        """Report the lag and the amount of WAL that the slot retains, and return the slot."""
        slot = source.slot(db, self.name)
        self._has_slot = slot is not None and not slot.is_lost
        if slot is not None:
            with self._status_lock:
                position = self.progress.checkpoint_lsn or slot.confirmed_lsn or slot.current_lsn
                self.report(
                    lag=max(0, (self.progress.stop_lsn or slot.current_lsn) - position),
                    wal_bytes=slot.retained_wal_bytes,
                )
                self._measured_at = monotonic()

        return slot

    def watch(self, done: threading.Event) -> None:
        """Keep measuring the slot, and report any backend that blocks a statement, such as slot creation."""
        descriptions = self.watchdog.descriptions
        try:
            with self.connect() as db:
                while not done.is_set():
                    self.measure_slot(db)
                    if (pid := one(db, _BLOCKER)) is not None:
                        self.log_once(f"backend {pid}", f"is waiting for the open transaction of backend {pid}")
                        descriptions["PostgreSQL"] = f"PostgreSQL backend {pid} to end its open transaction"
                    else:
                        descriptions.pop("PostgreSQL", None)
                    done.wait(MEASURE_INTERVAL)
        finally:
            descriptions.pop("PostgreSQL", None)

    def left_behind(self) -> str | None:
        """Return a warning that the slot retains WAL while the capture is stopped, if there is a slot."""
        if not self._has_slot:
            return None
        effect = f"its replication slot {self.name} retains all new WAL and can fill the server's disk"
        return f"while {self.title} is stopped, {effect}: restart it soon, or drop the slot with reset()"

    def saved_status(self) -> PipelineStatus:
        """Return a status with the lag of the checkpointed LSN and the amount of WAL that the slot retains."""
        self.progress.checkpoint_lsn = self._last_state().get("lsn")
        with self.explained(), self.connect() as db:
            self.measure_slot(db)
        return self.status

    def prepare(self) -> None:
        """Check the server and the tables, before anything is created."""
        with self.connect() as db:
            source.check_server(db, self.spec)
            state = self._last_state()
            # A checkpoint names its run. The state is empty before the first run and after a reset.
            if "run" in state:
                self.measure_slot(db)

            tables = catalog.describe_all(db, self.spec)
            for table in tables:
                # Only a table that is new to the checkpoint is sure to need a full read.
                if table.read_problem is not None and table.title not in state.get("tables", {}):
                    raise catalog.cannot_capture(self.spec, f"table {table.given_name} {table.read_problem}")
            if self.spec.publication is not None:
                source.check_published(db, self.spec, tables)

            if not state:
                self._check_unused(db)

        # A connection pooler may accept regular connections but reject replication connections.
        with self.connect(replication="database"):
            pass

    def attempt(self) -> None:
        """Resume from the checkpoint with a new producer and new connections."""
        try:
            with self.connect() as db:
                self._attempt(db)
        except PipelineError:
            # A missing slot or publication may be due to a reset or a takeover, so check for those first.
            with suppress(errors.KafkaError):
                self.ownership.check()
            raise
        except sqlite3.OperationalError as error:
            advice = "the directory in SQLITE_TMPDIR or TMPDIR needs free space for two copies of a table"
            raise PipelineError(f"{self.title} cannot use its temporary file ({error}): {advice}") from error

    def _attempt(self, db: Connection) -> None:
        """Load the checkpoint and run one capture session, until it finishes or fails."""
        limit_ms = longest_transaction(self.client)
        with self.ownership.new_log(transaction_timeout_ms=limit_ms) as log:
            self.report(read=self.status.written)

            state = self.ownership.load(log) or {}
            if "run" not in state:
                # No run has saved a checkpoint, so an existing slot with this name may belong to someone else.
                self._check_unused(db)

            # By default, the capture uses its own publication, which is named after it.
            saved_publication = state.get("publication") or self.name
            if state.get("lsn") and saved_publication != self.spec.publication_name:
                raise self.lost_changes_error(
                    f"its publication changed from {saved_publication} to {self.spec.publication_name}"
                )

            writer = CaptureWriter(self, log, state)
            try:
                with closing(Session(writer, db)) as session:
                    session.run()
            finally:
                # Every retry may fail the same way, so log the cause.
                if writer.began_at is not None and (monotonic() - writer.began_at) * 1000 >= limit_ms:
                    problem = f"exceeded the brokers' transaction timeout ({limit_ms} ms)"
                    self.log_once("overdue", f"{problem}: increase their transaction.max.timeout.ms")

    def reset(self) -> None:
        """Discard the checkpoint, which stops its owner, and drop the slot and the capture's own publication."""
        with self.explained(), self.connect() as db:
            state = self._last_state()
            if exists(self.client, self.job.state_topic):
                with self.ownership.new_log() as log:
                    log.commit({})
                    log.settle(self.job.state_topic)

            end_other_backends(db)
            if (slot := source.slot(db, self.name)) is not None and slot.is_in_this_database:
                source.free_slot(db, self.name)
                db.execute(
                    "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1",
                    [self.name],
                )

            # Never drop a publication that the user provided. A checkpoint records which one the last run used.
            provided_publication = state.get("publication") if "run" in state else self.spec.publication
            if provided_publication is None and self.spec.publication != self.name:
                db.execute(f"DROP PUBLICATION IF EXISTS {quoted(self.name)}")
