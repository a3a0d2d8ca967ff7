"""Replicates a view or captured table to Delta. Each commit moves the replica to one checkpoint of the upstream job.

Crash: the Delta table stores its own bookmark, so the export's checkpoint only records ownership and progress.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline._jobs.display import newest_rows
from strandline._jobs.runner import LOG
from strandline._sql.table_values import Converter
from strandline._sql.table_version import Bookmark
from strandline.export._delta_store import Contents, DeltaStore, marks_for
from strandline.export._table_rows import TableRows
from strandline.export._target import CLEAR, visible

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._jobs.arrivals import Arrivals
    from strandline._jobs.log import StateLog
    from strandline._sql.table_source import TableSource
    from strandline._sql.table_version import TableVersion
    from strandline.export._context import ExportContext
    from strandline.export._delta_store import Marks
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


class TableMicroBatchLoop:
    """The micro-batch loop for one attempt."""

    def __init__(self, context: ExportContext, log: StateLog[ExportState], source: TableSource) -> None:
        """Load the checkpoint, and open the Delta table."""
        self._context = context
        self._reporter = context.reporter
        self._spec = context.spec
        self._log = log
        self._source = source
        self._state = context.ownership.load(log) or {}
        self._store = DeltaStore(self._spec)
        self._store.sync()

    def run(self, arrivals: Arrivals) -> None:
        """Replicate the table immediately, and then after each change, until the run stops."""
        version = self._source.await_current()
        self._check_may_overwrite(version)
        self._warn_of_new_source()
        self._take_ownership(version)

        with closing(Converter()) as converter:
            while True:
                self._replicate(version, TableRows(self._spec, version, converter))
                self._checkpoint_replica(version)

                if self._context.until is not None:
                    self._log.settle_all()
                    return
                version = self._await_change(version, arrivals)

    def _warn_of_new_source(self) -> None:
        """Warn if the export is about to replace its replica of a different table."""
        spec = self._spec
        target_is_replica = self._state.get("is_table") and self._state.get("target") == spec.target
        if not target_is_replica:
            return

        previous_source = self._state["settings"]["topic"]
        if previous_source != spec.topic and self._store.has_rows:
            change = f"previously replicated {previous_source}, and is replacing those rows with {spec.topic}"
            self._reporter.log_once("new source", change)

    def _take_ownership(self, version: TableVersion) -> None:
        """Commit this run's ID, and report the position that the Delta table stores as the export's progress."""
        bookmark = bookmark_of(self._store, version)
        replicated_offsets = dict.fromkeys(version.ends, 0) if bookmark is None else bookmark.offsets

        # Keep the previous run's settings: `_check_may_overwrite` needs them until the Delta table is a replica.
        self._commit_checkpoint(version, replicated_offsets)
        self._log.settle_all()

        self._reporter.note_id_saved()
        self._reporter.note_begun()

    def _checkpoint_replica(self, version: TableVersion) -> None:
        """Record that the Delta table contains `version`."""
        self._state = {"settings": self._spec.settings(), "target": self._spec.target, "is_table": True}
        self._commit_checkpoint(version, version.ends)

        self._context.note_written()
        self._source.note_written(version)

    def _commit_checkpoint(self, version: TableVersion, offsets: dict[int, int]) -> None:
        self._state["run"] = self._context.run_id
        self._context.ownership.check_topic()

        positions = {(version.table.topic, partition): offset for partition, offset in offsets.items()}
        self._log.commit(self._state, positions)

    def _await_change(self, written_version: TableVersion, arrivals: Arrivals) -> TableVersion:
        """Wait until the source table changes, then wait for the `every` interval, and return the current version."""
        while self._source.await_current().is_same(written_version):
            self._context.note_idle(self._log)
            arrivals.wait(self._source.seen_ends)

        # Look up the version again after the interval, so that one commit includes the changes made during it.
        self._context.await_interval(self._log)
        return self._source.await_current()

    def _check_may_overwrite(self, version: TableVersion) -> None:
        """Raise unless the Delta table is empty, is a replica, or is a keyed export of the source table's topic."""
        spec = self._spec
        store = self._store
        self._check_failovers(version)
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

    def _check_failovers(self, version: TableVersion) -> None:
        """Raise if the Delta table was written after an unknown failover. Warn of a failover since its last write."""
        lineage = version.cursor.lineage
        saved_failovers = self._store.failovers(lineage)

        lineage.check_failovers(self._spec.job, self._spec.target, saved_failovers)
        if saved_failovers < len(lineage.failovers):
            self._reporter.warn_of_failover(version.table.topic)

    def _replicate(self, version: TableVersion, rows: TableRows) -> None:
        """Bring the Delta table up to `version`, by merging the changes if possible and otherwise with a snapshot."""
        # Another writer may have changed the Delta table since the last micro-batch, so repeat the check.
        self._store.reopen()
        self._check_may_overwrite(version)

        # This is `None` if the changes since the table's stored position cannot be determined.
        changes = version.changes_since(self._trusted_bookmark(version, rows))
        is_up_to_date = changes is not None and not changes.record_count
        if is_up_to_date:
            return

        marks = marks_for(version.cursor.lineage, version.ends, Contents.TABLE, version.bookmark().digest)
        if changes is None:
            self._write_snapshot(version, rows, marks)
            return

        # This is `None` if the changes cannot be merged, for example because they are too large.
        changed_rows = rows.for_merge(changes)
        if changed_rows is None:
            self._write_snapshot(version, rows, marks)
            return

        self._store.merge(changed_rows, version.key, marks)
        self._reporter.newest = newest_rows(visible(changed_rows))
        self._reporter.count(read=changes.record_count, written=changed_rows.num_rows)

    def _trusted_bookmark(self, version: TableVersion, rows: TableRows) -> Bookmark | None:
        """Return the table's bookmark, unless its rows, columns or partitioning differ from what the export writes."""
        store = self._store
        bookmark = bookmark_of(store, version)

        # A merge touches only the keys that changed in the source, so it would not undo another writer's changes.
        foreign_change = store.foreign_change(ignore_exports=False)
        if foreign_change is not None:
            title = self._reporter.title
            LOG.warning("%s is taking a new snapshot of %s, because %s", title, version.name, foreign_change)
            return None

        has_same_columns = set(store.schema) == set(rows.schema)
        if not has_same_columns or store.partition_columns != self._spec.partition_columns:
            return None
        return bookmark

    def _write_snapshot(self, version: TableVersion, rows: TableRows, marks: Marks) -> None:
        """Replace the Delta table's contents with all rows of `version`, in one streaming commit."""
        records = version.snapshot()
        row_count = records.count()
        LOG.info("%s writes a snapshot of %s (%d rows)", self._reporter.title, version.name, row_count)

        def batches() -> Iterator[pa.RecordBatch]:
            for batch in rows.batches(records):
                # Report progress and honor a stop request, because a snapshot can take a long time.
                self._context.pause(0)
                self._reporter.newest = newest_rows(pa.Table.from_batches([batch]))
                yield batch

        self._store.replace(rows.schema, batches(), marks, is_keyed=True)
        self._reporter.count(read=row_count, written=row_count)
