"""Writes a capture's events and checkpoint in one Kafka transaction per micro-batch."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pyarrow as pa

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs.display import newest_rows
from strandline._jobs.log import RefusedRow
from strandline._sql.capture_state import CaptureState, saved_tables
from strandline.errors import PipelineError

if TYPE_CHECKING:
    from strandline._jobs.log import StateLog
    from strandline.postgres._capture_context import CaptureContext
    from strandline.postgres._catalog import Table


class CaptureWriter:
    """Holds one attempt's checkpoint state, including the changes made by the open micro-batch."""

    def __init__(self, context: CaptureContext, log: StateLog[CaptureState], state: CaptureState) -> None:
        """Resume from a checkpoint."""
        self.context = context
        self.log = log
        self.tables = saved_tables(state)
        # The lowest table LSN in the last checkpoint.
        self.lsn = state.get("lsn", 0)
        self.state_topic_id = state.get("topic_id")
        self.saved_at = monotonic()
        # When the open micro-batch started, and how many records it contains.
        self.began_at: float | None = None
        self._record_count = 0

    def send(self, table: Table, records: pa.Table | None) -> None:
        """Write keys and values within the open micro-batch."""
        context = self.context
        # This raises if the job has been stopped.
        context.pause(0)
        if records is None or not records.num_rows:
            return

        self.began_at = self.began_at or monotonic()
        try:
            self.log.send_rows(table.topic, records, key="key", value="value")
        except RefusedRow as refused:
            key = records["key"].cast(pa.binary())[refused.row].as_py().decode(errors="replace")
            raise self._rejected_event(table, key, refused.__cause__) from refused.__cause__

        ends = self.log.written_ends(table.topic)
        self.tables[table.title]["ends"] |= {str(partition): end for partition, end in ends.items()}
        self._record_count += records.num_rows
        context.count(read=records.num_rows)
        context.newest = newest_rows(records)

    def _rejected_event(self, table: Table, key: str, cause: BaseException | None) -> PipelineError:
        if isinstance(cause, errors.MessageTooLargeError):
            advice = f"increase the client's max_request_size and max.message.bytes for topic {table.topic}"
            problem = f"is too large: {advice}"
        else:
            problem = f"was refused: {cause}"

        event = f"the event for key {key:.200} of table {table.title}"
        return PipelineError(f"{self.context.title} stopped because {event} {problem}")

    def commit(self) -> None:
        """Write the checkpoint and commit the micro-batch."""
        context = self.context
        # The stream must resume from the table that is furthest behind.
        self.lsn = min((table["lsn"] for table in self.tables.values()), default=self.lsn)
        state = CaptureState(run=context.id, lsn=self.lsn, tables=self.tables, publication=context.spec.publication)
        if self.state_topic_id is not None:
            state["topic_id"] = self.state_topic_id
        self.log.commit(state)

        context.progress.checkpoint_lsn = self.lsn
        context.count(written=self._record_count)
        context.progress.table_titles = list(self.tables)
        # The topics are complete up to the LSN only if no table's snapshot is still being read.
        if self.tables and not any(table["reading"] for table in self.tables.values()):
            context.progress.complete_lsn = self.lsn
        if self._record_count:
            context.note_success()

        self.saved_at = monotonic()
        self.began_at = None
        self._record_count = 0

    def abort(self) -> None:
        """Discard the open micro-batch's events, and roll back to the last checkpoint."""
        self.log.abort()
        state = self.context.ownership.load(self.log)
        self.tables = saved_tables(state or {})
        self.context.count(read=-self._record_count)
        self.began_at = None
        self._record_count = 0

    def follow_shape(self, table: Table) -> bool:
        """Save a table's new shape if it leaves the existing rows unchanged, and return whether it does."""
        saved = self.tables[table.title]
        if saved["oid"] != table.oid:
            raise self.context.lost_changes_error(f"table {table.title} was replaced by a different table")
        if saved["key"] != table.key:
            raise self.context.lost_changes_error(f"the primary key of table {table.title} has changed")

        if not table.has_rows_of(saved["shape"]):
            return False
        saved["shape"] = table.shape
        if not saved["reading"]:
            saved["spelling"] = table.spelling
        return True
