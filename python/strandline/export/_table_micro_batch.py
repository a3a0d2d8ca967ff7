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
    if store.mark("contents") in (Contents.TOPIC, Contents.TABLE) or not store.has_rows:
        return
    if version is None or not store.offsets(version.cursor.lineage, version.ends):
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

    def run(self, arrivals: Arrivals) -> None:
        """Replicate the table immediately, and then after each change, until the run stops."""
        context = self._context
        version = self._source.await_current()
        self._check_may_overwrite(version)
        self._warn_of_new_source()

        # The Delta table stores its own position. This first commit only takes ownership and reports progress.
        bookmark = bookmark_of(self._store, version)
        self._commit(version, dict.fromkeys(version.ends, 0) if bookmark is None else bookmark.offsets)
        self._log.settle_all()
        context.reporter.note_id_saved()
        context.reporter.note_begun()

        with closing(Converter()) as converter:
            while True:
                self._replicate(version, TableRows(self._spec, version, converter))
                self._state = {"settings": self._spec.settings(), "target": self._spec.target, "is_table": True}
                self._commit(version, version.ends)
                context.note_written()
                self._source.note_written(version)
                if context.until is not None:
                    self._log.settle_all()
                    return
                version = self._await_change(version, arrivals)

    def _warn_of_new_source(self) -> None:
        spec = self._spec
        if not self._state.get("is_table") or self._state.get("target") != spec.target:
            return

        previous = self._state["settings"]["topic"]
        if previous != spec.topic and self._store.has_rows:
            change = f"previously replicated {previous}, and is replacing those rows with {spec.topic}"
            self._reporter.log_once("new source", change)

    def _commit(self, version: TableVersion, offsets: dict[int, int]) -> None:
        self._state["run"] = self._context.run_id
        self._context.ownership.check_topic()
        positions = {(version.table.topic, partition): offset for partition, offset in offsets.items()}
        self._log.commit(self._state, positions)

    def _await_change(self, written: TableVersion, arrivals: Arrivals) -> TableVersion:
        """Return the current version once a change has waited for `every`."""
        context = self._context
        while self._source.await_current().is_same(written):
            context.note_idle(self._log)
            arrivals.wait(self._source.seen_ends)
        context.await_interval(self._log)
        return self._source.await_current()

    def _check_may_overwrite(self, version: TableVersion) -> None:
        """Check that the export may overwrite the Delta table."""
        spec = self._spec
        store = self._store
        lineage = version.cursor.lineage
        lineage.check_failovers(spec.job, spec.target, store.failovers(lineage))
        if store.failovers(lineage) < len(lineage.failovers):
            self._reporter.warn_of_failover(version.table.topic)

        check_written(spec, store, version)
        if store.mark("contents") == Contents.TABLE or not store.has_rows:
            return

        # A keyed export of the table's own topic holds the same rows, so nothing is lost by replacing them.
        settings = self._state.get("settings", {})
        if not settings.get("key") or settings.get("topic") != version.table.topic:
            problem = f"{spec.target} contains the export of a topic, which a snapshot of {version.name} would replace"
            alternative = "" if store.may_have_foreign_rows() else f", or {CLEAR}"
            raise ValueError(f"{problem}: choose an empty target{alternative}")

    def _replicate(self, version: TableVersion, rows: TableRows) -> None:
        """Bring the Delta table up to `version`, by merging the changes if possible and otherwise with a snapshot."""
        store = self._store
        store.reopen()
        self._check_may_overwrite(version)

        # This is `None` if the changes since the table's stored position cannot be determined.
        changes = version.changes_since(self._trusted_bookmark(version, rows))
        if changes is not None and not changes.record_count:
            return

        marks = marks_for(version.cursor.lineage, version.ends, Contents.TABLE, version.bookmark().digest)
        changed_rows = None if changes is None else rows.for_merge(changes)
        if changes is None or changed_rows is None:
            self._write_snapshot(version, rows, marks)
            return

        store.merge(changed_rows, version.key, marks)
        self._reporter.newest = newest_rows(visible(changed_rows))
        self._reporter.count(read=changes.record_count, written=changed_rows.num_rows)

    def _trusted_bookmark(self, version: TableVersion, rows: TableRows) -> Bookmark | None:
        """Return the table's bookmark, unless its rows, columns or partitioning differ from what the export writes."""
        store = self._store
        bookmark = bookmark_of(store, version)
        if (change := store.foreign_change(ignore_exports=False)) is not None:
            LOG.warning("%s is taking a new snapshot of %s, because %s", self._reporter.title, version.name, change)
            return None
        if set(store.schema) != set(rows.schema) or store.partition_columns != self._spec.partition_columns:
            return None
        return bookmark

    def _write_snapshot(self, version: TableVersion, rows: TableRows, marks: Marks) -> None:
        context = self._context
        records = version.snapshot()
        count = records.count()
        LOG.info("%s writes a snapshot of %s (%d rows)", context.reporter.title, version.name, count)

        def batches() -> Iterator[pa.RecordBatch]:
            for batch in rows.batches(records):
                context.pause(0)
                context.reporter.newest = newest_rows(pa.Table.from_batches([batch]))
                yield batch

        self._store.replace(rows.schema, batches(), marks, is_keyed=True)
        context.reporter.count(read=count, written=count)
