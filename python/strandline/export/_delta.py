"""Appends or merges a topic's micro-batches into a Delta table, which also stores the offsets to resume from."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._input.batch import DELETED, visible
from strandline._input.column_types import continued
from strandline._input.keys import latest_rows
from strandline._jobs.cursor import digest, from_saved
from strandline.export._delta_store import Contents, DeltaStore, marks_for
from strandline.export._delta_types import delta_schema
from strandline.export._target import Overtaken, Target

if TYPE_CHECKING:
    from strandline._jobs.cursor import InputCursor
    from strandline._jobs.origins import Lineage
    from strandline._jobs.runner import BaseRunner
    from strandline.export._specs import ExportSpec, ExportState
    from strandline.export._target import Startup


def _payload_digest(records: list[dict[str, Any]]) -> int:
    """Return a digest that stays the same if an application resends the same records to an empty topic."""
    return digest([(record["offset"], record["key"], record["value"]) for record in records])


class DeltaTarget(Target):
    """A Delta table."""

    def __init__(self, spec: ExportSpec, runner: BaseRunner[Any]) -> None:
        """Open the table, if it exists."""
        super().__init__(spec, runner)
        self._store = DeltaStore(spec)

    @property
    def _is_blank(self) -> bool:
        """Whether the next rows define the table's columns and partitioning."""
        store = self._store
        return not store.exists or (store.mark("contents") == Contents.CLEARED and not store.has_rows)

    def positions(self, state: ExportState, lineage: Lineage, partitions: list[int]) -> dict[int, int]:
        """Return the table's offsets, and the start position for partitions that have none."""
        positions = from_saved(state["first"])
        # The previous primary site may have created the table after this site's checkpoint was copied.
        written_id = lineage.id_after(self._store.failovers(lineage))
        for partition, offset in self._store.offsets(lineage, partitions).items():
            positions[partition] = lineage.rewound(written_id, partition, offset)
        return positions

    def resume(self, state: ExportState, cursor: InputCursor, startup: Startup) -> None:
        """Resume at the table's offsets, first updating them in the table after a failover or `reset(start=...)`."""
        spec = self.spec
        store = self._store
        lineage = cursor.lineage
        partitions = list(cursor.log().ranges)
        store.sync()
        table_positions = self.positions(state, lineage, partitions)

        lineage.check_failovers(spec.job, spec.target, store.failovers(lineage))
        if not self._is_blank and store.partition_columns != spec.partition_columns:
            advice = f"pass partition_by={self._partitioning_source()}, or {self.relocation_advice()}"
            raise ValueError(f"table {spec.target} is partitioned by {store.partition_columns}: {advice}")

        if startup == "position":
            # After `reset(start=...)`, the requested offsets override those in the table.
            cursor.positions = cursor.rewound(dict.fromkeys(partitions, 0) | from_saved(state["first"]))
        else:
            cursor.positions = cursor.rewound(table_positions)
            cursor.restore_epochs(store.saved_epochs())
            self._check_matches_checkpoint(state, cursor, startup, store.offsets(lineage, partitions))

        state["unfinished"] = None
        has_new_failover = store.failovers(lineage) < len(lineage.failovers)
        if startup == "position" or cursor.positions != table_positions or has_new_failover:
            # Commit the new offsets without any rows.
            self.write(None, state, cursor, cursor.positions)

    def _partitioning_source(self) -> str:
        """Return Python source for the `partition_by` that matches the table."""
        declared = [] if self.spec.schema is None else pa.schema(self.spec.schema).names
        times = [field.name for field in self._store.schema if pa.types.is_temporal(field.type)]

        parts = []
        for name in self._store.partition_columns:
            column, _, unit = name.rpartition("_")
            is_derived = unit in ("day", "hour") and column in (*times, "timestamp") and name not in declared
            parts.append(f"sl.{unit}({column!r})" if is_derived else repr(name))
        return f"[{', '.join(parts)}]"

    def _check_matches_checkpoint(
        self, state: ExportState, cursor: InputCursor, startup: Startup, offsets: dict[int, int]
    ) -> None:
        """Check that the table, whose stored offsets are `offsets`, is consistent with the checkpoint.

        `startup` is "checkpoint" when resuming, "reset" after a reset, and "new" for the first run.
        """
        target = self.spec.target
        saved_offsets = state.get("finished") or state["unfinished"] or state["offsets"]
        finished_offsets = cursor.rewound(from_saved(saved_offsets))
        is_behind = startup == "checkpoint" and bool(cursor.unread(finished_offsets))
        if not offsets and self._store.has_rows:
            # The table has rows but none of this export's offsets. Without a key, exporting again would duplicate rows.
            is_first_use = startup != "checkpoint" or state["target"] != target
            if is_first_use and startup != "reset" and not self.spec.key:
                self._check_not_exported(cursor)
            if is_behind and not is_first_use and not self.spec.key:
                raise self.would_duplicate(
                    f"{target} contains rows, but the export's offsets are missing", finished_offsets
                )
            if is_first_use or is_behind:
                self.warn_of_existing_rows()
        elif is_behind:
            self.runner.log_once("behind", f"is re-exporting rows that are missing from {target}")

        checkpoint_offsets = from_saved(state["offsets"])
        is_ahead = any(offset > checkpoint_offsets.get(partition, 0) for partition, offset in offsets.items())
        # A table that is ahead of the checkpoint must have been written from the same records as this cluster has.
        if is_ahead and startup == "checkpoint" and not cursor.has_failed_over:
            cursor.checked_log()
            if self._store.mark("digest") not in (None, cursor.fingerprint(offsets)):
                problem = f"{target} contains records missing from this cluster (for example, after a restore or fork)"
                raise self.would_duplicate(problem, checkpoint_offsets)

        self._warn_of_foreign_change()

    def _check_not_exported(self, cursor: InputCursor) -> None:
        """Reject appending to a replica, or appending the same records again, as when a notebook is rerun.

        Other records are accepted, because a batch job may load each day's data through a new cluster.
        """
        target = self.spec.target
        contents = self._store.mark("contents")
        if contents in (None, Contents.CLEARED):
            self.reject_foreign_rows()
        if contents == Contents.TABLE:
            raise self.would_duplicate(f"{target} is the replica of a view or captured table", "earliest")

        ends = {partition: self._store.mark(f"end/{partition}") or 0 for partition in cursor.log().ranges}
        has_same_end = self._store.mark("payload") == _payload_digest(cursor.last_records(ends))
        if contents == Contents.TOPIC and has_same_end and cursor.unread(ends):
            problem = f"{target} already contains this topic's records, exported from another cluster or topic"
            raise self.would_duplicate(problem, "earliest")

    def _warn_of_foreign_change(self) -> None:
        if (change := self._store.foreign_change(ignore_exports=True)) is not None:
            advice = f"If that was not intended, {self.rebuild_advice()}"
            self.runner.log_once("foreign change", f"found that {change}. {advice}")

    def may_have_foreign_rows(self) -> bool:
        """Return whether `clear` could delete rows that another writer added."""
        return self._store.may_have_foreign_rows()

    def has_exported_rows(self, cursor: InputCursor) -> bool:
        """Return whether the target contains rows that this export has written."""
        store = self._store
        has_written = store.mark("contents") == Contents.TOPIC or store.offsets(cursor.lineage, cursor.log().ranges)
        return bool(has_written) and store.has_rows

    def columns(self, state: ExportState) -> pa.Schema:
        """Return the table's columns."""
        return pa.schema([]) if self._is_blank else self._store.schema

    def prepared(self, rows: pa.Table, state: ExportState) -> pa.Table:
        """Convert rows to the table's types. With a key, keep the last row of each key and the `DELETED` column."""
        if self.spec.key:
            rows = latest_rows(rows, self.spec.key)
        output = visible(rows)
        output = output.cast(delta_schema(output.schema))

        known = self.columns(state)
        if self.spec.schema is not None:
            # Other columns of the table keep their values.
            known = pa.schema([field for field in known if field.name in output.column_names])
        output = continued(known, output, self.relocation_advice)
        return output.append_column(DELETED, rows[DELETED]) if self.spec.key else output

    def write(self, rows: pa.Table | None, state: ExportState, cursor: InputCursor, ends: dict[int, int]) -> None:
        """Append or merge the rows, and store their end offsets in the same commit."""
        store = self._store
        key = self.spec.key
        was_blank = self._is_blank

        if store.reopen():
            if self._is_blank != was_blank:
                raise Overtaken(f"another process has created or replaced table {self.spec.target}")
            self._warn_of_foreign_change()

        last_records = cursor.last_records(ends)
        # Marks are values stored in the Delta commit. The digests let a later run verify that the topic still has the
        # same records at these offsets.
        marks = marks_for(cursor.lineage, ends, Contents.TOPIC, digest(last_records))
        marks["payload"] = _payload_digest(last_records)
        marks |= {f"end/{partition}": ends.get(partition, 0) for partition in cursor.known_ranges}
        store.epochs_to_save = cursor.epochs_to_save(ends)

        # Without rows there is no schema to create a table from, so only an existing table gets the offsets.
        if rows is None:
            if not was_blank:
                store.append(None, marks)
        elif was_blank:
            if key:
                rows = visible(rows.filter(pc.invert(rows[DELETED])))
            store.replace(rows.schema, rows.to_batches(), marks, is_keyed=bool(key))
        elif key:
            store.merge(rows, key, marks)
        else:
            store.append(rows, marks)

    def clear(self, lineage: Lineage | None, partitions: list[int]) -> None:
        """Delete all rows of the table. Warn if another writer may have added some of them."""
        store = self._store
        may_have_foreign_rows = store.may_have_foreign_rows()
        version = store.version
        store.clear(lineage, partitions)

        if may_have_foreign_rows:
            problem = f"deleted rows from {self.spec.target} that another writer may have added"
            self.runner.log_once("cleared", f"{problem}. To undo this, call restore({version}) on the DeltaTable")
