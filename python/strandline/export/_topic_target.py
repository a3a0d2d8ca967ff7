"""The target of a topic export. A micro-batch commits its offsets and rejected records, and then writes its rows."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from strandline import errors
from strandline._delivery.target import Checkpoint, TopicTarget
from strandline._input.batch import OFFSET, PARTITION, read_all, visible
from strandline._input.column_types import decode_schema, encode_schema, paths
from strandline._input.declared import MICRO_BATCH_BYTES, micro_batch_budget, with_originals
from strandline._jobs import topics
from strandline._jobs.cursor import from_saved, to_saved
from strandline._jobs.display import newest_rows
from strandline.export._reader import Reader
from strandline.export._specs import MICRO_BATCHES_PER_FAILOVER, layout_of
from strandline.export._superseded import Superseded
from strandline.export._target import RELOCATE

if TYPE_CHECKING:
    from strandline._input.batch import Batch
    from strandline._input.declared import Rejected
    from strandline._jobs.log import StateLog
    from strandline._jobs.topics import Ranges
    from strandline.export._runner import ExportRunner
    from strandline.export._specs import ExportSpec, ExportState, Settings
    from strandline.export._target import Startup

# How often to check whether a restarted broker has made all committed records visible, in seconds.
_POLL = 0.1
# A rejected record's key or value is omitted above this size, because JSON escaping can make it six times larger.
_MAX_REJECTED_BYTES = 128 << 10
_DEAD_LETTER_FIELDS = pa.schema(
    {"topic": "string", "partition": "int32", "offset": "int64", "reason": "string", "key": "string", "value": "string"}
)


def first_state(spec: ExportSpec, first: Checkpoint) -> ExportState:
    """Return the state of an export that has written nothing."""
    assert first.topic_id is not None
    assert first.epochs is not None
    return {
        "settings": spec.settings(),
        "target": spec.target,
        "id": first.topic_id,
        "first": to_saved(first.offsets),
        "offsets": to_saved(first.offsets),
        "epochs": first.epochs,
        "step": 0,
        "unfinished": None,
        "fields": None,
        "value_format": None,
        "unread_since": first.unread_since,
    }


def state_to_resume(runner: ExportRunner, saved: ExportState | None) -> tuple[ExportState, Startup]:
    """Return the saved state if the export can resume from it, and otherwise a new one."""
    if saved is not None and "offsets" in saved and saved["settings"]["topic"] == runner.spec.topic:
        return saved, "position" if saved.get("is_reset") else "checkpoint"

    was_reset = saved is not None and "run" not in saved
    return first_state(runner.spec, runner.first_checkpoint()), "reset" if was_reset else "new"


def _dead_letters(topic: str, rejected: list[Rejected]) -> pa.Table:
    """Return the records for the dead-letter topic, including each original key and value as a string."""

    def as_text(data: bytes | None) -> str | None:
        return None if data is None or len(data) > _MAX_REJECTED_BYTES else data.decode(errors="backslashreplace")

    rows = []
    for record, key, value in rejected:
        position = {"topic": topic, "partition": record.partition, "offset": record.offset}
        rows.append({**position, "reason": record.problem, "key": as_text(key), "value": as_text(value)})
    return pa.Table.from_pylist(rows, _DEAD_LETTER_FIELDS)


class TopicExport(TopicTarget):
    """Parquet files or a Delta table, together with the checkpoint in the export's state topic."""

    def __init__(self, runner: ExportRunner, log: StateLog[ExportState]) -> None:
        """Create the target without sending a request."""
        self._runner = runner
        self._spec = runner.spec
        self._log = log
        self._superseded: Superseded | None = None

    def resume(self) -> Checkpoint:
        """Verify the checkpoint and the output, save the run ID, and complete an interrupted micro-batch."""
        spec = self._spec
        runner = self._runner
        saved = self._runner.ownership.load(self._log)
        self._check_settings(saved or {})
        state, startup = state_to_resume(runner, saved)
        self._state = state
        cursor = self.cursor = runner.new_cursor(state["id"])
        if cursor.has_failed_over:
            runner.warn_of_failover(spec.topic)

        cursor.restore_epochs(state.get("epochs"))
        self._target = runner.open_output()
        self._target.resume(state, cursor, startup)
        cursor.check_epochs(cursor.positions)
        self._adopt_state()

        self._reader = Reader(spec, runner, cursor, state["value_format"])
        if spec.key:
            self._plan_backfill()
        self._commit()
        self._log.settle_all()
        runner.note_id_saved()

        if state["unfinished"] is not None:
            self._rewrite_last_micro_batch()
        first_offsets = from_saved(state["first"])
        return Checkpoint(spec.topic, state["id"], cursor.positions, state["unread_since"], first_offsets=first_offsets)

    def keep_alive(self) -> None:
        """Raise if another run has taken over."""
        self._runner.ownership.keep_alive(self._log)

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
                problem = f"its {name} changed from {previous.get(name)!r} to {value!r}"
                raise ValueError(f"{problem}: change it back, or {self._relocation_advice(previous)}")

    def _relocation_advice(self, previous: Settings) -> str:
        if previous.get("format") != self._spec.format:
            # Clearing the target in one format would leave the files of the other.
            return RELOCATE
        return self._runner.open_output().relocation_advice()

    def _target_has_rows(self, layout: Settings) -> bool:
        """Return whether the target contains rows that were exported with this layout, possibly before a reset."""
        if layout["target"] != self._spec.target:
            return False
        return self._runner.open_output(layout["format"]).has_exported_rows(self._runner.new_cursor())

    def _adopt_state(self) -> None:
        """Update the checkpoint for this run, this topic and this target.

        After a failover, the saved offsets are rewound to those that exist in this cluster.
        """

        def rewound(offsets: dict[str, int]) -> dict[str, int]:
            return to_saved(self.cursor.rewound(from_saved(offsets)))

        state = self._state
        state["run"] = self._runner.id
        state["settings"] = self._spec.settings()
        state["target"] = self._spec.target
        state["id"] = self.cursor.lineage.saved_id
        state["first"] = rewound(state["first"])
        state["offsets"] = rewound(state["offsets"])
        state["unfinished"] = state["unfinished"] and rewound(state["unfinished"])
        state["backfill"] = rewound(state.get("backfill", {}))

        # These fields are left by a reset, and apply only to the first run after it.
        state.pop("is_reset", None)
        state.pop("layout", None)
        self._advance_offsets(self.cursor.positions)

    def _advance_offsets(self, ends: dict[int, int]) -> None:
        """Move the checkpoint's offsets forward. A micro-batch that repeats records must not move them back."""
        offsets = self._state["offsets"]
        for partition, end in to_saved(ends).items():
            offsets[partition] = max(end, offsets.get(partition, 0))

    def _plan_backfill(self) -> None:
        """Rewind to the start if columns were added, because existing rows would otherwise keep nulls in them."""
        state = self._state
        cursor = self.cursor
        log = cursor.checked_log()

        declared_paths = self._reader.declared_paths()
        exported_paths = state.get("declared") or list(paths(self._target.columns(state)))
        added_paths = [path for path in declared_paths if path not in exported_paths]
        start_offsets = from_saved(state["first"])
        if exported_paths and added_paths and cursor.positions != start_offsets:
            restart_offsets = self._backfill_start(log._ranges, start_offsets)
            action = f"is rereading topic {self._spec.topic} to backfill the new columns {', '.join(added_paths)}"
            self._runner.log_once("backfill", f"{action}. Rows whose records have expired keep nulls there")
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
            position = self.cursor.positions.get(partition, 0)
            offsets[partition] = max(log_start, min(first.get(partition, 0), position))
        return offsets

    def _commit(self) -> None:
        """Commit the checkpoint, including the offsets up to which the target is complete."""
        positions = self.cursor.positions
        self._state["finished"] = to_saved(positions)
        self._state["epochs"] = self.cursor.epochs_to_save(from_saved(self._state["offsets"]))
        self._runner.ownership.check_topic()
        self._log.commit(self._state, {(self._spec.topic, index): offset for index, offset in positions.items()})

    def is_full(self) -> bool:
        """Return whether the unread records fill a micro-batch."""
        unread = self.cursor.unread(self.cursor.checked_log().positions)
        return self.cursor.records(unread).estimated_size() >= MICRO_BATCH_BYTES

    def read(self, unread: Ranges) -> Batch:
        """Decode the next micro-batch."""
        batch = self._reader.read(unread, micro_batch_budget())
        if not self._spec.key:
            return batch

        batch = self._without_superseded(batch, unread)
        if all(batch.ends.get(partition, 0) >= end for partition, (_, end) in unread.items()):
            # It covers only these records.
            self._superseded = None

        # A lost tombstone matters only if the table has rows, and has not applied the tombstone before a backfill.
        applied = from_saved(self._state["backfill"])
        gaps = {}
        for partition, (position, end) in batch.possible_gaps.items():
            first = max(position, applied.get(partition, 0))
            if first < end and self._state["fields"] is not None:
                gaps[partition] = first, end
        return batch._replace(possible_gaps=gaps)

    def read_keys(self, ranges: Ranges) -> Batch:
        """Decode only the key columns."""
        return self._reader.for_keys().read(ranges, micro_batch_budget())

    def write(self, batch: Batch, checkpoint: Checkpoint) -> None:
        """Checkpoint the micro-batch's range and number, so that a restart repeats exactly this one, and write it."""
        state = self._state
        state["hive_paths"] = True
        rows = self._prepare_rows(batch)
        rejected = self._send_rejected(batch)

        self._advance_offsets(batch.ends)
        state["unfinished"] = to_saved(dict.fromkeys(batch.ends, 0) | self.cursor.positions)
        # Numbers jump at each failover, so that two sites never use the same file name.
        earlier_micro_batches = len(self.cursor.lineage.failovers) * MICRO_BATCHES_PER_FAILOVER
        state["step"] = max(state["step"], earlier_micro_batches) + 1
        self._commit()
        self._runner.count(rejected=rejected)

        state["unread_since"] = checkpoint.unread_since
        self._write(batch, rows)

    def _rewrite_last_micro_batch(self) -> None:
        """Write the rows of the last micro-batch again. Its rejected records are already committed."""
        # The start position is fixed, so `start` need not wait for this write.
        self.cursor.checked_log()
        self._runner.note_begun()

        ends = from_saved(self._state["offsets"])
        # On a broker that has just started, some committed records may not be visible yet.
        for partition, (_, end) in self.cursor.unread(ends).items():
            while self.cursor.checked_log().positions.get(partition, 0) < end:
                if (log_end := topics.ends(self.cursor.topic).get(partition, 0)) < end:
                    raise self.cursor.truncated(partition, end, log_end)
                self._runner.pause(_POLL)

        hive_paths = self._state.get("hive_paths", False)
        batch = self._reader.read(self.cursor.unread(ends), hive_paths=hive_paths)
        self._write(batch, self._prepare_rows(batch))

    def _without_superseded(self, batch: Batch, unread: Ranges) -> Batch:
        """Drop superseded records that would stop the export, or that a backfill would write over newer rows.

        A record is superseded if a later one has the same key.
        """
        backfill_ends = from_saved(self._state["backfill"])
        is_backfill = bool(self.cursor.unread(backfill_ends))
        would_stop = batch.invalid.num_rows > 0 and self._spec.errors == "raise"
        if not is_backfill and not would_stop:
            return batch

        if self._superseded is None:
            self._superseded = Superseded(read_all(self.read_keys, unread), self._spec.key)

        invalid_records = batch.invalid
        if invalid_records.num_rows:
            offset_limits = batch.ends if would_stop else backfill_ends
            mask = self._superseded.mask(invalid_records["partition"], invalid_records["offset"], offset_limits)
            batch = batch._replace(invalid=invalid_records.filter(pc.invert(mask)))

        if is_backfill and (rows := batch.rows).num_rows:
            batch = batch.without(self._superseded.mask(rows[PARTITION], rows[OFFSET], backfill_ends))
        return batch

    def _prepare_rows(self, batch: Batch) -> pa.Table | None:
        """Return the rows that a micro-batch writes, and record their columns in the checkpoint."""
        if batch.invalid.num_rows and self._spec.errors == "raise":
            invalid = next(batch.invalid_records())
            record = f"the record at offset {invalid.offset} of {self._spec.topic}-{invalid.partition}"
            problem = invalid.with_advice(f"send such records to {self._spec.rejected_topic}")
            raise errors.JobError(f"{self._runner.title} cannot write {record}, because {problem}")

        if not batch.rows.num_rows:
            return None

        rows = self._target.prepared(batch.rows, self._state)
        known_fields = decode_schema(self._state["fields"])
        absent_fields = [field for field in known_fields if field.name not in rows.column_names]
        self._state["fields"] = encode_schema(pa.schema([*visible(rows).schema, *absent_fields]))
        self._state["value_format"] = self._reader.decided_format
        return rows

    def _send_rejected(self, batch: Batch) -> int:
        """Send the invalid records, except those that an earlier attempt already handled, and return the count."""
        handled_ends = from_saved(self._state["offsets"])
        invalid = []
        for record in batch.invalid_records():
            if record.offset >= handled_ends.get(record.partition, 0):
                invalid.append(record)
            else:
                self._runner.log_once("skipped", f"skipped a record on rereading it, because {record.problem}")

        if invalid:
            topic = self._spec.rejected_topic
            self._log.create(topic)
            for rejected in with_originals(self.cursor, invalid):
                self._log.send(topic, _dead_letters(self._spec.topic, rejected))
            self._runner.log_once("rejected", f"sent a record to {topic}, because {invalid[0].problem}")
        return len(invalid)

    def _write(self, batch: Batch, rows: pa.Table | None) -> None:
        """Write the rows of the checkpointed micro-batch, and record that it is finished."""
        positions = self.cursor.positions | batch.ends
        self._target.write(rows, self._state, self.cursor, positions)
        self.cursor.positions = positions

        if not self._target.columns(self._state).names:
            # The target has no rows yet, so it may not store any offsets.
            self._state["first"] = to_saved(positions)

        if rows is not None:
            self._runner.newest = newest_rows(visible(rows))
        self._runner.count(read=batch.record_count, written=0 if rows is None else rows.num_rows)

        self._state["unfinished"] = None
        self._commit()
