"""Writes the records of a topic to a table, one micro-batch per transaction."""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, NamedTuple, cast

import psycopg
import pyarrow as pa
import pyarrow.compute as pc

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs.display import newest_rows
from strandline._jobs.key_order import KeyOrder
from strandline._jobs.origins import failovers_in
from strandline._jobs.pace import MicroBatchPace
from strandline._jobs.topics import RECORD_COLUMNS
from strandline._sql.upstream import upstream_of
from strandline.errors import PipelineError
from strandline.postgres import _replica as replicas, _target as targets
from strandline.postgres._database import one, quoted, reason
from strandline.postgres._preflight import cautions
from strandline.postgres._rows import (
    NULL_KEY,
    UNDECODABLE,
    UNREADABLE_TOMBSTONE,
    MicroBatch,
    Reader,
    chosen_fields,
    with_formats,
    with_source_columns,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._jobs.arrivals import Arrivals
    from strandline._jobs.key_order import RecordKeys
    from strandline._jobs.topics import Ranges
    from strandline._sql.upstream import Upstream
    from strandline.postgres._database import Connection
    from strandline.postgres._sink_context import SinkContext
    from strandline.postgres._sink_state import Checkpoint, Saved
    from strandline.postgres._target import Target
    from strandline.typing import ValueReading

_OUT_OF_ORDER = " (sinks do not write rows in foreign key dependency order)"
_SEES_ALL_ROWS = "SELECT has_any_column_privilege($1::oid, 'SELECT') AND NOT row_security_active($1::oid)"
# A table's size requires no permission. A partitioned table stores its rows in its partitions.
_HAS_PAGES = """
SELECT pg_relation_size($1::oid) > 0
    OR EXISTS (SELECT FROM pg_partition_tree($1::oid) WHERE pg_relation_size(relid) > 0)"""


class Rejection(NamedTuple):
    """An invalid record, and the reason why it cannot be written."""

    partition: int
    offset: int
    problem: str


class _Milestone(NamedTuple):
    """A time and the topic's end offsets at that time. Once they are reached, all unread records are newer."""

    time: float
    ends: dict[int, int]


def _rejection_reason(error: psycopg.Error, target: Target, row: pa.Table) -> str:
    message = reason(error)
    for index, column in enumerate(target.written):
        if column.is_array and (row[f"c{index}"][0].as_py() or "").startswith("["):
            message += f" (an array column does not accept a JSON list: make column {column.name} jsonb)"
    if isinstance(error, psycopg.errors.ForeignKeyViolation):
        message += _OUT_OF_ORDER
    return message


def _advice(problem: str) -> str:
    """Return the remedies for a record that is invalid for this reason."""
    reject = 'errors="reject" to write such records to strandline_rejected'
    if problem.endswith(_OUT_OF_ORDER):
        return "Drop the foreign key, or insert the referenced row"
    if problem.startswith(UNREADABLE_TOMBSTONE):
        return f'Pass the format of the key, such as key_format="int64", or {reject} without deleting any row'
    if problem.startswith(UNDECODABLE):
        return f"Pass the value_format and key_format that match the record, or {reject}"
    if problem.startswith(NULL_KEY):
        return f"Pass {reject}"
    return f"Change the table, or pass {reject}"


def _upstream(context: SinkContext) -> Upstream | None:
    if context.spec.value_format != "debezium":
        return None
    return upstream_of(context.client, context.spec.topic, context.pause)


def _source_columns(context: SinkContext) -> list[str]:
    """Return the columns that the sink would write, or an empty list if they are unknown."""
    spec = context.spec
    if spec.columns:
        return list(spec.columns)

    upstream = _upstream(context)
    if upstream is not None and upstream.columns:
        return upstream.columns

    change_columns = ["op", "source_time"] if spec.value_format == "debezium" else []
    with suppress(errors.KafkaError, ValueError):
        scan = context.client.topic(spec.topic).scan(value_format=cast("ValueReading", spec.value_format))
        return [
            name
            for name, content in scan._native.columns
            if content not in RECORD_COLUMNS and name not in change_columns
        ]
    return []


def describe_target(context: SinkContext, db: Connection) -> Target:
    """Return the sink's table. If it is missing, the error outlines a `CREATE TABLE` statement."""
    spec = context.spec
    if (target := targets.describe(db, spec)) is not None:
        return target

    definitions = [f"{quoted(name)} <type>" for name in _source_columns(context)] or ["<column> <type>"]
    if spec.key:
        definitions.append(f"PRIMARY KEY ({', '.join(map(quoted, spec.key))})")
    statement = targets.create_statement(db, spec.table, definitions)
    raise PipelineError(f"table {spec.table} of {context.reporter.title} does not exist: complete and run {statement}")


def may_have_rows(db: Connection, target: Target) -> bool:
    """Return whether a table contains rows or, if the role cannot see all of them, has ever stored any."""
    if one(db, _SEES_ALL_ROWS, target.oid):
        return not replicas.is_empty(db, target)
    return bool(one(db, _HAS_PAGES, target.oid))


class TopicMicroBatchLoop:
    """The micro-batch loop for one database connection."""

    def __init__(self, context: SinkContext, db: Connection) -> None:
        """Verify the checkpoint, and take ownership of it."""
        self._context = context
        self._db = db
        self._target = describe_target(context, db)
        self._checkpoint = context.claim.acquire(db, self._target, self._resume)
        self._key_order = KeyOrder(self._cursor, self._checkpoint.first_offsets or {}, self._read_keys)
        # The target for which the temporary table was created.
        self._staged_target: Target | None = None

    def _needs_reset(self, problem: str) -> PipelineError:
        advice = f"call reset() to start over and keep the existing rows, or {self._context.rebuild_advice()}"
        return PipelineError(f"{self._context.reporter.title} cannot continue, because {problem}: {advice}")

    def _resume(self, saved: Saved | None) -> Checkpoint:
        """Validate the saved checkpoint, or create the first one, and position the cursor at it."""
        context = self._context
        topic = context.spec.topic
        checkpoint = context.first_checkpoint() if saved is None else saved.checkpoint
        if checkpoint.topic != topic:
            raise self._needs_reset(f"its topic changed from {checkpoint.topic} to {topic}")

        if saved is not None:
            context.claim.check_table(self._db, self._target, saved)
        elif not context.spec.key and not context.spec.has_explicit_start:
            self._require_empty_table()

        cursor = self._cursor = context.new_cursor(checkpoint.topic_id)
        cursor.lineage.check_failovers(context.job, f"table {context.spec.table}", failovers_in(checkpoint.topic_id))
        if cursor.has_failed_over:
            context.reporter.warn_of_failover(topic)

        cursor.positions = cursor.rewound(checkpoint.offsets)
        cursor.restore_epochs(checkpoint.epochs)
        cursor.check_epochs(cursor.positions)
        epochs = cursor.epochs_to_save(cursor.positions)

        # Discard the bookkeeping left behind if this sink previously replicated a table.
        replicas.forget(self._db, self._target.schema, context.name)
        first_offsets = checkpoint.first_offsets and cursor.rewound(checkpoint.first_offsets)
        return checkpoint._replace(
            topic_id=cursor.id_to_save, offsets=cursor.positions, epochs=epochs, first_offsets=first_offsets
        )

    def _require_empty_table(self) -> None:
        if may_have_rows(self._db, self._target):
            problem = f"has no checkpoint, and table {self._context.spec.table} already contains rows"
            advice = (
                'truncate the table, pass key= to upsert, or pass start="earliest" or start="latest" to append to it'
            )
            raise PipelineError(f"{self._context.reporter.title} {problem}, which it could duplicate: {advice}")

    def run(self, arrivals: Arrivals) -> None:
        """Write micro-batches until the run is stopped, or has reached `until`."""
        context = self._context
        cursor = self._cursor
        milestone = _Milestone(time.time(), cursor.checked_log().positions)
        for message in cautions(self._db, context.spec, self._target):
            context.reporter.log_once(message, message)
        context.reporter.note_begun()

        pace = MicroBatchPace()
        while True:
            started_at = monotonic()
            now = time.time()
            ends = cursor.checked_log().positions
            # A milestone is a time and the end offsets at that time. Once they are reached, all unread records are
            # newer than that time.
            if not cursor.unread(milestone.ends):
                self._checkpoint = self._checkpoint._replace(unread_since=milestone.time)
                milestone = _Milestone(now, ends)

            if context.until is not None:
                # The end offsets are fixed on the first pass, and survive retries.
                ends = context.stop_offsets = context.stop_offsets or ends
            if unread := cursor.unread(ends):
                self._run_micro_batch(unread, milestone)
                pace.note_micro_batch(started_at, monotonic())
            elif context.until is None:
                # An idle sink saves no checkpoint, so it must check explicitly whether another run has taken over.
                context.check_claim(self._db, self._target)
            context.reporter.note_success()

            if cursor.unread(ends):
                # Continue immediately. This only raises if the job has been stopped.
                context.pause(0)
            elif context.until is not None:
                context.reporter.report(lag=0)
                return
            elif seconds := pace.rest(monotonic()):
                context.pause(seconds)
            else:
                arrivals.wait({(context.spec.topic, partition): end for partition, end in ends.items()})

    def _check_same_table(self, oid: int | None) -> None:
        if oid != self._target.oid:
            raise self._needs_reset(f"table {self._context.spec.table} was recreated")

    def _run_micro_batch(self, unread: Ranges, milestone: _Milestone) -> None:
        """Write up to `batch_rows` unread records, and save the checkpoint in the same transaction."""
        context = self._context
        db = self._db
        table = describe_target(context, db)
        self._check_same_table(table.oid)
        self._target = table

        if context.spec.key:
            # Compaction may have removed unread tombstones, whose rows would then never be deleted.
            self._cursor.check_tombstones(unread, self._checkpoint.unread_since)
        limit = context.spec.batch_rows
        rows_per_partition = max(1, limit // len(unread))
        partitions = list(unread.items())[:limit]
        ranges = {partition: (first, min(end, first + rows_per_partition)) for partition, (first, end) in partitions}

        context.spec = with_formats(context.spec, partial(self._cursor.scan, ranges))
        named_columns = self._named_columns()
        reader, (rows, count, ends) = self._read(ranges, named_columns)
        self._check_fields(reader)
        if context.spec.key and rows.num_rows and self._key_order.is_needed:
            is_outdated = self._key_order.outdated_mask(reader.record_keys(rows))
            rows = rows.filter(pc.invert(is_outdated)) if is_outdated.true_count else rows

        target = reader.target
        if target != self._staged_target:
            targets.create_stage(db, target)
            self._staged_target = target

        offsets = self._cursor.positions | ends
        checkpoint = self._checkpoint._replace(
            offsets=offsets,
            epochs=self._cursor.epochs_to_save(offsets),
            named_columns=frozenset(named_columns) if context.spec.columns is None else None,
        )
        # Once the milestone's end offsets are reached, all unread records are newer than its time.
        if all(checkpoint.offsets.get(partition, 0) >= end for partition, end in milestone.ends.items()):
            checkpoint = checkpoint._replace(unread_since=milestone.time)

        with db.transaction():
            context.claim.save(db, target, checkpoint)
            # A deferred constraint would fail at commit, where the offending row cannot be identified.
            db.execute("SET CONSTRAINTS ALL IMMEDIATE")
            rejected = len(self._write(db, target, rows)) if rows.num_rows else 0
            self._check_same_table(targets.oid_of(db, context.spec.table))
            context.claim.count_on_commit(checkpoint, read=count, written=rows.num_rows - rejected, rejected=rejected)

        self._checkpoint = checkpoint
        self._cursor.positions = checkpoint.offsets
        if rows.num_rows:
            names = [column.name for column in target.written]
            context.reporter.newest = pa.table(newest_rows(rows).columns[: len(names)], names)
        context.claim.note_committed(checkpoint)

    def _read_keys(self, ranges: Ranges) -> Iterator[RecordKeys]:
        spec = self._context.spec
        reader = Reader(spec, with_source_columns(spec, self._target, ()), self._cursor.scan)
        for partition, (first, end) in ranges.items():
            while first < end:
                self._context.pause(0)
                micro_batch = reader.read({partition: (first, end)})
                first = micro_batch.next_offsets[partition]
                if micro_batch.rows.num_rows:
                    yield reader.record_keys(micro_batch.rows)

    def _named_columns(self) -> set[str]:
        """Return the table's columns that the records before the checkpoint have named."""
        if self._checkpoint.named_columns is not None or self._context.spec.columns is not None:
            return set(self._checkpoint.named_columns or ())

        # The checkpoint does not list them, as after a run with `columns`, so read the retained records again.
        named_columns: set[str] = set()
        for partition, (first, _) in self._cursor.log()._ranges.items():
            while first < (end := self._cursor.positions.get(partition, 0)):
                self._context.pause(0)
                _, micro_batch = self._read({partition: (first, end)}, named_columns)
                first = micro_batch.next_offsets[partition]
        return named_columns

    def _read(self, ranges: Ranges, named_columns: set[str]) -> tuple[Reader, MicroBatch]:
        """Read records as rows, after adding the columns that they name to `named_columns`."""
        spec = self._context.spec
        writable = {column.name for column in self._target.written}
        while True:
            reader = Reader(spec, with_source_columns(spec, self._target, named_columns), self._cursor.scan)
            micro_batch = reader.read(ranges)
            new_columns = writable.intersection(reader.unmapped_fields) - named_columns
            if spec.columns is not None or not new_columns:
                return reader, micro_batch
            named_columns |= new_columns

    def _check_selected_columns(self) -> bool:
        """Fail if `columns` names a field that the captured table lacks. Return whether that could be checked."""
        if self._context.spec.columns is None or (upstream := _upstream(self._context)) is None:
            return False
        if missing := [field for field in chosen_fields(self._context.spec) if field not in upstream.columns]:
            problem = f"the captured table {upstream.title} has no column {missing[0]!r}"
            advice = f"if it was dropped or renamed, change columns=. Its columns are {', '.join(upstream.columns)}"
            raise PipelineError(f"{self._context.reporter.title} has stopped, because {problem}: {advice}")
        return True

    def _check_fields(self, reader: Reader) -> None:
        """Fail before a micro-batch that would lose a field, or write nulls for a column that no longer exists."""
        if self._context.spec.columns is None:
            if lacking := self._without_dropped(reader.unmapped_fields):
                raise reader.lacks_columns(lacking)
        elif not self._check_selected_columns() and reader.unmapped_fields:
            # In a topic that is not from a capture, the field may just be rare, so only warn.
            for field in sorted(reader.empty_fields):
                others = ", ".join(reader.unmapped_fields[:10])
                message = f"found no value for the field {field!r} of columns=, but the records have {others}"
                self._context.reporter.log_once(f"field {field}", f"{message}. It writes null, so check the name")

    def _without_dropped(self, fields: list[str]) -> list[str]:
        """Exclude the fields that the captured table has dropped, because later events replace those rows."""
        while fields and self._context.spec.key and (upstream := _upstream(self._context)) is not None:
            needed = [field for field in fields if field in upstream.columns]
            if needed or not upstream.is_reading_table:
                self._context.reporter.report(waits_for=None)
                return needed
            if self._context.until is not None:
                break
            self._context.wait_for(f"the capture to read table {upstream.title}")
        return fields

    def _write(self, db: Connection, target: Target, rows: pa.Table) -> list[Rejection]:
        """Write the valid rows and return the invalid ones. Without ``errors="reject"``, raise on the first."""
        is_invalid = rows["reason"].is_valid()
        stops_on_error = self._context.spec.errors == "raise"
        invalid = rows.select(["partition", "offset", "reason"]).filter(is_invalid)
        if invalid.num_rows and stops_on_error:
            # Still write the earlier rows: if the database rejects one of them, that is the first error.
            first_invalid = pc.index(is_invalid, True).as_py()
            rows = rows[:first_invalid]
        elif invalid.num_rows:
            rows = rows.filter(pc.invert(is_invalid))

        rejected_by_database = self._write_valid_rows(db, target, rows)
        rejected_by_reader = zip(*invalid.to_pydict().values(), strict=True)
        rejected = []
        for partition, offset, problem in chain(rejected_by_database, rejected_by_reader):
            if stops_on_error:
                raise self._cannot_write(partition, offset, problem)
            rejected.append(Rejection(partition, offset, problem))

        if rejected:
            self._write_rejected(db, target, rejected)
        return rejected

    def _cannot_write(self, partition: int, offset: int, problem: str) -> PipelineError:
        spec = self._context.spec
        record = f"the record at offset {offset} of {spec.topic}-{partition}"
        action = f"{self._context.reporter.title} cannot write {record} to table {spec.table}"
        return PipelineError(f"{action}: {problem}. {_advice(problem)}")

    def _write_valid_rows(self, db: Connection, target: Target, rows: pa.Table) -> Iterator[Rejection]:
        """Write rows in order, bisecting any failed chunk to isolate and yield each invalid row."""
        next_row = 0
        next_chunk_rows = rows.num_rows
        # The end of the last failed chunk, and the index after the last invalid row.
        failed_chunk_end = after_invalid = 0
        # The number of rows in the temporary table. Dead rows from failed chunks also slow down later writes.
        staged_rows = 0

        while next_row < rows.num_rows:
            self._context.pause(0)
            chunk_rows = max(1, (failed_chunk_end - next_row) // 2) if next_row < failed_chunk_end else next_chunk_rows
            chunk = rows.slice(next_row, chunk_rows)

            if staged_rows > targets.STALE_ROWS:
                targets.truncate_stage(db, target)
                staged_rows = 0
            staged_rows += chunk.num_rows

            error = targets.try_to_write(db, target, chunk, is_last=next_row + chunk.num_rows == rows.num_rows)
            if error is None:
                next_row += chunk.num_rows
                next_chunk_rows *= 2
            elif chunk.num_rows > 1:
                failed_chunk_end = next_row + chunk.num_rows
            else:
                problem = _rejection_reason(error, target, chunk)
                yield Rejection(chunk["partition"][0].as_py(), chunk["offset"][0].as_py(), problem)
                next_row += 1
                # Assume that the next invalid row is about as far away as this one was.
                next_chunk_rows = next_row - after_invalid
                failed_chunk_end = after_invalid = next_row

    def _write_rejected(self, db: Connection, target: Target, rejected: list[Rejection]) -> None:
        """Copy the rejected records' original values, with their reasons, to the table `strandline_rejected`."""
        context = self._context
        table = quoted(target.schema, "strandline_rejected")

        problems_by_partition: dict[int, dict[int, str]] = {}
        for partition, offset, problem in rejected:
            # PostgreSQL text cannot contain a NUL character.
            problems_by_partition.setdefault(partition, {})[offset] = problem.replace("\0", "\\u0000")

        with db.cursor().copy(f'COPY {table} (name, topic, partition, "offset", reason, value) FROM STDIN') as copy:
            for partition, problems in sorted(problems_by_partition.items()):
                for offset, value in self._original_values(partition, sorted(problems)):
                    copy.write_row([context.name, context.spec.topic, partition, offset, problems[offset], value])

        context.reporter.log_once("rejected", f"wrote a rejected record to {table}: {rejected[0].problem}")

    def _original_values(self, partition: int, offsets: list[int]) -> Iterator[tuple[int, bytes | None]]:
        """Yield these sorted offsets with their values, or `None` if compaction has removed a record.

        The values are read in batches, because they can be far larger than the micro-batch's selected columns.
        """
        scan = self._cursor.scan({partition: (offsets[0], offsets[-1] + 1)}, columns=["offset", "value"])
        wanted = pa.array(offsets)
        missing = set(offsets)
        for batch in scan.to_batches():
            records = batch.filter(pc.is_in(batch["offset"], wanted))
            for offset, value in zip(records["offset"].to_pylist(), records["value"], strict=True):
                missing.remove(offset)
                yield offset, value.as_py()

        for offset in sorted(missing):
            yield offset, None
