"""Exports a topic. A micro-batch reads records, commits its offsets and rejected records, and then writes its rows."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline import errors
from strandline._jobs import topics
from strandline._jobs.cursor import from_saved, to_saved
from strandline._jobs.display import newest_rows
from strandline._jobs.key_order import KeyOrder
from strandline.export import _columns as columns, _deletions as deletions, _partitioning as partitioning
from strandline.export._keys import record_keys
from strandline.export._reader import MICRO_BATCH_BYTES, NULL_KEY
from strandline.export._specs import MICRO_BATCHES_PER_FAILOVER, OFFSET, PARTITION, layout_of
from strandline.export._superseded import Superseded
from strandline.export._target import RELOCATE, visible

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._jobs.arrivals import Arrivals
    from strandline._jobs.key_order import RecordKeys
    from strandline._jobs.log import StateLog
    from strandline._jobs.topics import Ranges
    from strandline._strandline import NativeScan
    from strandline.export._context import ExportContext
    from strandline.export._reader import MicroBatch
    from strandline.export._specs import ExportState

# How often to check whether a restarted broker has made all committed records visible, in seconds.
_POLL = 0.1


class TopicMicroBatchLoop:
    """The micro-batch loop for one attempt."""

    def __init__(self, context: ExportContext, log: StateLog[ExportState]) -> None:
        """Verify the checkpoint and the target, and save the run ID."""
        self._context = context
        self._reporter = context.reporter
        self._spec = context.spec
        self._log = log
        self._superseded: Superseded | None = None

        saved = context.ownership.load(log)
        self._check_settings(saved or {})
        self._state, startup = context.state_to_resume(saved)
        self._cursor = context.new_cursor(self._state["id"])
        if self._cursor.has_failed_over:
            context.reporter.warn_of_failover(self._spec.topic)

        self._cursor.restore_epochs(self._state.get("epochs"))
        self._target = context.new_target()
        self._target.resume(self._state, self._cursor, startup)
        self._cursor.check_epochs(self._cursor.positions)
        self._adopt_state()

        self._reader = context.new_reader(self._state["value_format"])
        if self._spec.key:
            self._plan_backfill()
        self._key_order = KeyOrder(self._cursor, from_saved(self._state["first"]), self._read_keys)

        self._commit()
        log.settle_all()
        context.reporter.note_id_saved()

    def _check_settings(self, saved: ExportState) -> None:
        """Reject changed settings while the target contains the export's rows."""
        settings = self._spec.settings()
        has_written = bool(saved.get("fields") or saved.get("is_table"))
        previous = saved["settings"] if has_written else layout_of(saved) or {}

        if saved.get("is_table"):
            problem = f"it replicated the table {previous['topic']}, but {self._spec.topic} is a topic"
            raise ValueError(f"{problem}: {self._relocation_advice(previous)}")

        for name, value in settings.items():
            if previous.get(name, value) != value and (has_written or self._target_has_rows(previous)):
                problem = f"its {name} changed from {previous[name]!r} to {value!r}"
                raise ValueError(f"{problem}: change it back, or {self._relocation_advice(previous)}")

    def _relocation_advice(self, previous: dict[str, Any]) -> str:
        if previous.get("format") != self._spec.format:
            # Clearing the target in one format would leave the files of the other.
            return RELOCATE
        return self._context.new_target().relocation_advice()

    def _target_has_rows(self, layout: dict[str, Any]) -> bool:
        """Return whether the target contains rows that were exported with this layout, possibly before a reset."""
        if layout["target"] != self._spec.target:
            return False
        return self._context.new_target(layout["format"]).has_exported_rows(self._context.new_cursor())

    def _adopt_state(self) -> None:
        """Update the checkpoint for this run, this topic and this target.

        After a failover, the saved offsets are rewound to those that exist in this cluster.
        """

        def rewound(offsets: dict[str, int]) -> dict[str, int]:
            return to_saved(self._cursor.rewound(from_saved(offsets)))

        state = self._state
        state["run"] = self._context.run_id
        state["settings"] = self._spec.settings()
        state["target"] = self._spec.target
        state["id"] = self._cursor.lineage.saved_id
        state["first"] = rewound(state["first"])
        state["offsets"] = rewound(state["offsets"])
        state["unfinished"] = state["unfinished"] and rewound(state["unfinished"])
        state["backfill"] = rewound(state.get("backfill", {}))

        # These fields are left by a reset, and apply only to the first run after it.
        state.pop("is_reset", None)
        state.pop("layout", None)
        self._advance_offsets(self._cursor.positions)

    def _advance_offsets(self, ends: dict[int, int]) -> None:
        """Move the checkpoint's offsets forward. A micro-batch that repeats records must not move them back."""
        offsets = self._state["offsets"]
        for partition, end in to_saved(ends).items():
            offsets[partition] = max(end, offsets.get(partition, 0))

    def _plan_backfill(self) -> None:
        """Rewind to the start if columns were added, because existing rows would otherwise keep nulls in them."""
        state = self._state
        cursor = self._cursor
        log = cursor.checked_log()

        declared_paths = self._reader.declared_paths(log._native)
        exported_paths = state.get("declared") or columns.paths(self._target.columns(state))
        added_paths = [path for path in declared_paths if path not in exported_paths]
        start_offsets = from_saved(state["first"])
        if exported_paths and added_paths and cursor.positions != start_offsets:
            restart_offsets = self._backfill_start(log._ranges, start_offsets)
            action = f"is rereading topic {self._spec.topic} to backfill the new columns {', '.join(added_paths)}"
            self._reporter.log_once("backfill", f"{action}. Rows whose records have expired keep nulls there")
            state["backfill"] = dict(state["offsets"])
            cursor.positions = restart_offsets
            # Crash: `declared` is saved only after the table's offsets have moved, so a restart plans this again.
            self._commit()
            self._target.write(None, state, cursor, restart_offsets)

        state["declared"] = declared_paths

    def _backfill_start(self, ranges: Ranges, first: dict[int, int]) -> dict[int, int]:
        """Return the export's first offsets, limited to the records that the topic still retains."""
        offsets = {}
        for partition, (log_start, _) in ranges.items():
            position = self._cursor.positions.get(partition, 0)
            offsets[partition] = max(log_start, min(first.get(partition, 0), position))
        return offsets

    def _commit(self) -> None:
        """Commit the checkpoint, including the offsets up to which the target is complete."""
        positions = self._cursor.positions
        self._state["finished"] = to_saved(positions)
        self._state["epochs"] = self._cursor.epochs_to_save(from_saved(self._state["offsets"]))
        self._context.ownership.check_topic()
        self._log.commit(self._state, {(self._spec.topic, index): offset for index, offset in positions.items()})

    def run(self, arrivals: Arrivals) -> None:
        """Write micro-batches until the run is stopped, or has reached `until`."""
        context = self._context
        # Called only for its checks of the log, so that a problem is raised before the run counts as started.
        self._unread_records()
        context.reporter.note_begun()

        if self._state["unfinished"] is not None:
            # The last micro-batch was checkpointed, but its rows may not have been written completely.
            self._rewrite_last_micro_batch()

        if context.until is not None:
            records = self._unread_records(context.stop_offsets or None)
            context.stop_offsets = context.stop_offsets or _ends(records)
            self._export_until(context.stop_offsets, time.time(), records)
            self._log.settle_all()
            context.reporter.note_success()
            context.reporter.report(lag=self._unread_records().count())
            return

        while True:
            self._await_records(arrivals)
            now = time.time()
            records = self._unread_records()
            self._export_until(_ends(records), now, records)

    def _unread_records(self, ends: dict[int, int] | None = None) -> NativeScan:
        """Return the committed records after the positions, and before `ends`."""
        log = self._cursor.checked_log()
        log_ends = log.positions
        if ends is not None:
            log_ends = {partition: min(end, ends.get(partition, 0)) for partition, end in log_ends.items()}

        unread = self._cursor.unread(log_ends)
        return log._native.within([(partition, first, end) for partition, (first, end) in unread.items()])

    def _await_records(self, arrivals: Arrivals) -> None:
        """Wait until a record has waited for `every`, or the records fill a micro-batch."""
        while True:
            now = time.time()
            ends = self._cursor.checked_log().positions
            if self._cursor.unread(ends):
                break
            self._state["unread_since"] = now
            self._context.note_idle(self._log)
            arrivals.wait({(self._spec.topic, partition): end for partition, end in ends.items()})

        self._context.await_interval(self._log, lambda: self._unread_records().estimated_size() >= MICRO_BATCH_BYTES)

    def _export_until(self, ends: dict[int, int], ends_at: float, records: NativeScan) -> None:
        """Write micro-batches up to `ends`, which were the topic's end offsets at time `ends_at`.

        `records` are the unread records before those offsets.
        """
        state = self._state
        while records.ranges:
            batch = self._reader.read(records)
            if self._spec.key:
                self._check_tombstones(batch)
                batch = self._without_outdated(self._without_superseded(batch, records))

            state["hive_paths"] = True
            rows = self._prepare_rows(batch)
            rejected = self._send_rejected(records, batch)

            # Checkpoint the micro-batch's range and number before writing, so that a restart repeats exactly this one.
            self._advance_offsets(batch.ends)
            state["unfinished"] = to_saved(dict.fromkeys(batch.ends, 0) | self._cursor.positions)
            # Numbers jump at each failover, so that two sites never use the same file name.
            earlier_micro_batches = len(self._cursor.lineage.failovers) * MICRO_BATCHES_PER_FAILOVER
            state["step"] = max(state["step"], earlier_micro_batches) + 1
            self._commit()
            self._reporter.count(rejected=rejected)

            positions = self._cursor.positions | batch.ends
            if all(positions.get(partition, 0) >= end for partition, end in ends.items()):
                state["unread_since"] = ends_at
            self._write(batch, rows)
            # Free the rows before the next micro-batch is read.
            del batch, rows
            if not self._cursor.unread(ends):
                break
            records = self._unread_records(ends)
        self._superseded = None

    def _rewrite_last_micro_batch(self) -> None:
        """Write the rows of the last micro-batch again. Its rejected records are already committed."""
        ends = from_saved(self._state["offsets"])
        # On a broker that has just started, some committed records may not be visible yet.
        for partition, (_, end) in self._cursor.unread(ends).items():
            while _ends(self._unread_records(ends)).get(partition, 0) < end:
                if (log_end := topics.ends(self._cursor.topic).get(partition, 0)) < end:
                    raise self._cursor.truncated(partition, end, log_end)
                self._context.pause(_POLL)

        hive_paths = self._state.get("hive_paths", False)
        batch = self._reader.read(self._unread_records(ends), is_whole=True, hive_paths=hive_paths)
        self._write(batch, self._prepare_rows(batch))

    def _check_tombstones(self, batch: MicroBatch) -> None:
        """Fail if compaction may have removed a tombstone for a key that is in the table."""
        if not batch.has_gaps or self._state["fields"] is None:
            return

        applied = from_saved(self._state["backfill"])
        unseen = {}
        for partition, (position, end) in self._cursor.unread(batch.ends).items():
            first = max(position, applied.get(partition, 0))
            if first < end:
                unseen[partition] = first, end

        self._cursor.check_tombstones(unseen, self._state["unread_since"])

    def _without_superseded(self, batch: MicroBatch, records: NativeScan) -> MicroBatch:
        """Drop superseded records that would stop the export, or that a backfill would write over newer rows.

        A record is superseded if a later one has the same key. `batch.misfits` lists the invalid records.
        """
        backfill_ends = from_saved(self._state["backfill"])
        is_backfill = bool(self._cursor.unread(backfill_ends))
        would_stop = batch.misfits.num_rows > 0 and self._spec.errors == "raise"
        if not is_backfill and not would_stop:
            return batch

        if self._superseded is None:
            self._superseded = Superseded(self._reader.for_keys(), self._spec.key, records)

        invalid_records = batch.misfits
        if invalid_records.num_rows:
            offset_limits = batch.ends if would_stop else backfill_ends
            mask = self._superseded.mask(invalid_records["partition"], invalid_records["offset"], offset_limits)
            batch = batch._replace(misfits=invalid_records.filter(pc.invert(mask)))

        if is_backfill and (rows := batch.rows) is not None:
            rows = rows.filter(pc.invert(self._superseded.mask(rows[PARTITION], rows[OFFSET], backfill_ends)))
            batch = batch._replace(rows=rows if rows.num_rows else None)
        return batch

    def _without_outdated(self, batch: MicroBatch) -> MicroBatch:
        """Drop the rows whose key has a newer record in another partition."""
        if batch.rows is None or not self._key_order.is_needed:
            return batch

        is_outdated = self._key_order.outdated_mask(record_keys(batch.rows, self._spec.key))
        if not is_outdated.true_count:
            return batch
        rows = batch.rows.filter(pc.invert(is_outdated))
        return batch._replace(rows=rows if rows.num_rows else None)

    def _read_keys(self, ranges: Ranges) -> Iterator[RecordKeys]:
        offsets = [(partition, first, end) for partition, (first, end) in ranges.items()]
        for batch in self._reader.for_keys().read_all(self._cursor.log()._native.within(offsets)):
            if batch.rows is not None:
                yield record_keys(batch.rows, self._spec.key)

    def _prepare_rows(self, batch: MicroBatch) -> pa.Table | None:
        """Return the rows that a micro-batch writes, and record their columns in the checkpoint."""
        # `misfits` lists the invalid records, in order.
        if batch.misfits.num_rows and self._spec.errors == "raise":
            partition, offset, reason = (column[0].as_py() for column in batch.misfits.columns)
            record = f"the record at offset {offset} of {self._spec.topic}-{partition}"
            raise errors.JobError(f"{self._reporter.title} cannot write {record}, because {self._with_advice(reason)}")

        if batch.rows is None:
            return None

        rows = self._target.prepared(batch.rows, self._state)
        known_fields = columns.from_text(self._state["fields"])
        absent_fields = [field for field in known_fields if field.name not in rows.column_names]
        self._state["fields"] = columns.to_text(pa.schema([*visible(rows).schema, *absent_fields]))
        self._state["value_format"] = self._reader.decided_format
        return rows

    def _with_advice(self, reason: str) -> str:
        """Return why a record is invalid, followed by the remedies that apply to that reason."""
        reject = f'errors="reject" to send such records to {self._spec.rejected_topic}'
        if reason.endswith(deletions.EXPECTED_KEY):
            return f"{reason}. Pass {reject} without deleting any row"
        if reason.startswith(deletions.LACKS_KEY):
            # The reason names a `key_format`. A rejected tombstone would leave its row in the table permanently.
            return reason
        if reason.startswith(NULL_KEY):
            return f"{reason}. Pass {reject}"
        if reason.endswith((partitioning.TOO_LONG, partitioning.MEANS_NULL)):
            return f"{reason}. Remove the column from partition_by, or pass {reject}"
        return f"{reason}. Change the schema or value_format to match the record, or pass {reject}"

    def _send_rejected(self, records: NativeScan, batch: MicroBatch) -> int:
        """Send the invalid records, except those that an earlier attempt already handled, and return the count."""
        if not batch.misfits.num_rows:
            return 0

        checkpoint_offsets = from_saved(self._state["offsets"])
        positions = zip(batch.misfits["partition"].to_pylist(), batch.misfits["offset"].to_pylist(), strict=True)
        new_invalid_records = batch.misfits.filter(
            [offset >= checkpoint_offsets.get(partition, 0) for partition, offset in positions]
        )
        if new_invalid_records.num_rows < batch.misfits.num_rows:
            self._reporter.log_once(
                "skipped", f"skipped a record on rereading it, because {batch.misfits['reason'][0]}"
            )

        if new_invalid_records.num_rows:
            topic = self._spec.rejected_topic
            self._log.create(topic)
            for rejected in self._reader.rejections(records, new_invalid_records):
                self._log.send(topic, rejected)
            self._reporter.log_once("rejected", f"sent a record to {topic}, because {new_invalid_records['reason'][0]}")

        count: int = new_invalid_records.num_rows
        return count

    def _write(self, batch: MicroBatch, rows: pa.Table | None) -> None:
        """Write the rows of the checkpointed micro-batch, and record that it is finished."""
        positions = self._cursor.positions | batch.ends
        self._target.write(rows, self._state, self._cursor, positions)
        self._cursor.positions = positions

        if not self._target.columns(self._state).names:
            # The target has no rows yet, so it may not store any offsets.
            self._state["first"] = to_saved(positions)

        if rows is not None:
            self._reporter.newest = newest_rows(visible(rows))
        self._reporter.count(read=batch.record_count, written=0 if rows is None else rows.num_rows)

        self._state["unfinished"] = None
        self._commit()
        self._context.note_written()


def _ends(records: NativeScan) -> dict[int, int]:
    return {partition: end for partition, _, end in records.ranges}
