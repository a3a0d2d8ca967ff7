"""Replicates a view or captured table to Delta. Each commit moves the replica to one checkpoint of the upstream job.

Crash: the Delta table stores its own bookmark, so the export's checkpoint only records ownership and progress.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pyarrow as pa

from strandline._delivery.target import TableTarget
from strandline._input.batch import visible
from strandline._jobs.display import newest_rows
from strandline._jobs.runner import LOG
from strandline._sql.table_version import Bookmark
from strandline.export._delta_store import Contents, DeltaStore, marks_for
from strandline.export._table_rows import TableRows
from strandline.export._target import CLEAR

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._jobs.log import StateLog
    from strandline._sql.table_values import Converter
    from strandline._sql.table_version import Changes, TableVersion
    from strandline.export._delta_store import Marks
    from strandline.export._runner import ExportRunner
    from strandline.export._specs import ExportSpec, ExportState


def bookmark_of(store: DeltaStore, version: TableVersion) -> Bookmark | None:
    """Return the bookmark of a Delta table, if it is a replica."""
    digest = store.mark("digest")
    if digest is None or store.mark("contents") != Contents.TABLE:
        return None
    return Bookmark(store.offsets(version.cursor.lineage, version.ends), digest)


def check_written(spec: ExportSpec, store: DeltaStore, version: TableVersion | None) -> None:
    """Raise if a Delta table contains rows, none of which this export wrote."""
    is_marked_as_written = store.mark("contents") in (Contents.TOPIC, Contents.TABLE)
    if is_marked_as_written or not store.has_rows:
        return

    # A table without the `contents` mark still belongs to this export if it stores the export's offsets.
    if version is not None and store.offsets(version.cursor.lineage, version.ends):
        return

    problem = f"{spec.target} contains another writer's rows, which this export would overwrite"
    raise ValueError(f"{problem}: choose an empty target")


class DeltaReplica(TableTarget):
    """A Delta table that replicates a view or captured table."""

    def __init__(self, runner: ExportRunner, log: StateLog[ExportState], converter: Converter) -> None:
        """Load the checkpoint, and open the Delta table."""
        self._spec = runner.spec
        self._runner = runner
        self._log = log
        self._converter = converter
        self._state = runner.ownership.load(log) or {}
        self._store = DeltaStore(runner.spec)
        self._store.sync()
        self._is_owner = False

    def resume(self, version: TableVersion) -> Bookmark | None:
        """Return the table's bookmark, unless its rows, columns or partitioning differ from what the export writes."""
        store = self._store
        # Another writer may have changed the Delta table since the last micro-batch.
        store.reopen()
        self._check_may_overwrite(version)
        bookmark = bookmark_of(store, version)
        if not self._is_owner:
            self._warn_of_new_source()
            self._take_ownership(version, bookmark)
        self._rows = TableRows(self._spec, version, self._converter)

        # A merge touches only the keys that changed in the source, so it would not undo another writer's changes.
        foreign_change = store.foreign_change(ignore_exports=False)
        if foreign_change is not None:
            title = self._runner.title
            LOG.warning("%s is taking a new snapshot of %s, because %s", title, version.name, foreign_change)
            return None

        has_same_columns = set(store.schema) == set(self._rows.schema)
        return bookmark if has_same_columns and store.partition_columns == self._spec.partition_columns else None

    def write(self, version: TableVersion, changes: Changes | None) -> None:
        """Bring the Delta table up to `version`, by merging the changes if possible and otherwise with a snapshot."""
        if changes is None or changes.record_count:
            marks = marks_for(version.cursor.lineage, version.ends, Contents.TABLE, version.bookmark().digest)
            if changes is None or (changed_rows := self._rows.for_merge(changes)) is None:
                self._write_snapshot(version, self._rows, marks)
            else:
                self._store.merge(changed_rows, version.key, marks)
                self._runner.newest = newest_rows(visible(changed_rows))
                self._runner.count(read=changes.record_count, written=changed_rows.num_rows)

        self._state = {"settings": self._spec.settings(), "target": self._spec.target, "is_table": True}
        self._commit_checkpoint(version, version.ends)

    def keep_alive(self) -> None:
        """Raise if another run has taken over."""
        self._runner.ownership.keep_alive(self._log)

    def _warn_of_new_source(self) -> None:
        """Warn if the export is about to replace its replica of a different table."""
        spec = self._spec
        target_is_replica = self._state.get("is_table") and self._state.get("target") == spec.target
        if not target_is_replica:
            return

        previous_source = self._state["settings"]["topic"]
        if previous_source != spec.topic and self._store.has_rows:
            change = f"previously replicated {previous_source}, and is replacing those rows with {spec.topic}"
            self._runner.log_once("new source", change)

    def _take_ownership(self, version: TableVersion, bookmark: Bookmark | None) -> None:
        """Commit this run's ID, and report the position that the Delta table stores as the export's progress."""
        replicated_offsets = dict.fromkeys(version.ends, 0) if bookmark is None else bookmark.offsets

        # Keep the previous run's settings: `_check_may_overwrite` needs them until the Delta table is a replica.
        self._commit_checkpoint(version, replicated_offsets)
        self._log.settle_all()

        self._is_owner = True
        self._runner.note_id_saved()
        self._runner.note_begun()

    def _commit_checkpoint(self, version: TableVersion, offsets: dict[int, int]) -> None:
        self._state["run"] = self._runner.id
        self._runner.ownership.check_topic()

        positions = {(version.table.topic, partition): offset for partition, offset in offsets.items()}
        self._log.commit(self._state, positions)

    def _check_may_overwrite(self, version: TableVersion) -> None:
        """Raise unless the Delta table is empty, is a replica, or is a keyed export of the source table's topic."""
        spec = self._spec
        store = self._store
        self._runner.check_site(version.cursor, spec.target, store.failovers(version.cursor.lineage))
        check_written(spec, store, version)

        is_replica = store.mark("contents") == Contents.TABLE
        if is_replica or not store.has_rows:
            return

        # A keyed export of the table's own topic holds the same rows, so nothing is lost by replacing them.
        previous_settings = self._state.get("settings", {})
        if previous_settings.get("key") and previous_settings.get("topic") == version.table.topic:
            return

        problem = f"{spec.target} contains the export of a topic, which a snapshot of {version.name} would replace"
        # Do not suggest clearing the table if that could delete another writer's rows.
        alternative = "" if store.may_have_foreign_rows() else f", or {CLEAR}"
        raise ValueError(f"{problem}: choose an empty target{alternative}")

    def _write_snapshot(self, version: TableVersion, rows: TableRows, marks: Marks) -> None:
        """Replace the Delta table's contents with all rows of `version`, in one streaming commit."""
        records = version.snapshot()
        row_count = records.count()
        LOG.info("%s writes a snapshot of %s (%d rows)", self._runner.title, version.name, row_count)

        def batches() -> Iterator[pa.RecordBatch]:
            for batch in rows.batches(records):
                # Report progress and honor a stop request, because a snapshot can take a long time.
                self._runner.pause(0)
                self._runner.newest = newest_rows(pa.Table.from_batches([batch]))
                yield batch

        self._store.replace(rows.schema, batches(), marks, is_keyed=True)
        self._runner.count(read=row_count, written=row_count)
