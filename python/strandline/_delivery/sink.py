"""The rules for writing a topic to a table, in any database that stores the checkpoint together with the rows."""

from __future__ import annotations

from abc import abstractmethod
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, cast

import pyarrow as pa
import pyarrow.compute as pc

from strandline import errors
from strandline._delivery.runner import DeliveryRunner
from strandline._delivery.target import TopicTarget
from strandline._delivery.text_reader import Reader, chosen_fields, with_formats
from strandline._input.batch import OFFSET, PARTITION, InvalidRecord, read_all, visible
from strandline._input.column_types import required
from strandline._input.declared import EVENT_COLUMNS, micro_batch_budget, with_originals
from strandline._jobs.cursor import ONLY_RETAINED
from strandline._jobs.display import newest_rows
from strandline._jobs.origins import failovers_in
from strandline._jobs.status import PipelineStatus
from strandline._jobs.topics import RECORD_COLUMNS
from strandline._sql.upstream import upstream_of
from strandline.errors import PipelineError

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from strandline._delivery.target import Checkpoint
    from strandline._delivery.text_reader import TableColumns
    from strandline._input.batch import Batch, Reason
    from strandline._input.declared import Rejected
    from strandline._input.specs import SinkSpec
    from strandline._jobs.topics import Ranges
    from strandline._sql.upstream import Upstream
    from strandline.typing import ValueReading


def _part(ranges: Ranges, start: int, end: int) -> Ranges:
    """Return the offsets from position `start` to `end` within each range."""
    parts = {partition: (first + start, min(last, first + end)) for partition, (first, last) in ranges.items()}
    return {partition: (first, last) for partition, (first, last) in parts.items() if first < last}


class BaseSinkRunner(DeliveryRunner[PipelineStatus]):
    """Runs a sink."""

    # The target replaces the spec when it detects a format.
    spec: SinkSpec
    kind = "sink"
    # The offsets and counts of a micro-batch whose commit has not been acknowledged yet.
    _pending_commit: tuple[dict[int, int], dict[str, int]] | None = None

    @abstractmethod
    def reset(self, start: object, *, clear: bool) -> None:
        """Replace the checkpoint in one transaction, which stops the run that owns it."""

    def reset_advice(self) -> str:
        """Return how a topic sink can start over without duplicating its rows."""
        table = self.spec.table
        return f"call reset(clear=True) to delete all rows of table {table}, whoever wrote them, and start over"

    def rebuild_advice(self) -> str:
        """Return `reset_advice` for a topic that has lost records."""
        return f"{self.reset_advice()} ({ONLY_RETAINED})"

    def warn_of_cleared_rows(self, deleted_rows: int) -> None:
        """Warn that a reset has deleted rows whose writer is unknown."""
        problem = f"deleted all rows from table {self.spec.table} ({deleted_rows:,} in total)"
        advice = "If another writer added some of them, restore those from a database backup"
        self.log_once("cleared", f"{problem}. {advice}")

    def count_on_commit(self, checkpoint: Checkpoint, **counts: int) -> None:
        """Add these counts to the status once the checkpoint is known to be committed."""
        self._pending_commit = checkpoint.offsets, counts

    def note_committed(self, checkpoint: Checkpoint) -> None:
        """Publish the checkpoint that is committed in the database."""
        if self._pending_commit is not None:
            offsets, counts = self._pending_commit
            if offsets == checkpoint.offsets:
                self.count(**counts)
        self._pending_commit = None
        self.note_external_commit({(checkpoint.topic, index): offset for index, offset in checkpoint.offsets.items()})

    def upstream(self) -> Upstream | None:
        """Return the captured table whose change events the topic contains, if there is one."""
        return upstream_of(self.client, self.spec.topic, self.pause) if self.spec.value_format == "debezium" else None

    def source_columns(self) -> list[str]:
        """Return the columns that the sink would write, or an empty list if they are unknown."""
        spec = self.spec
        if spec.columns:
            return list(spec.columns)

        upstream = self.upstream()
        if upstream is not None and upstream.columns:
            return upstream.columns

        change_columns = EVENT_COLUMNS if spec.value_format == "debezium" else ()
        with suppress(errors.KafkaError, ValueError):
            scan = self.client.topic(spec.topic).scan(value_format=cast("ValueReading", spec.value_format))
            return [
                name
                for name, content in scan._native.columns
                if content not in RECORD_COLUMNS and name not in change_columns
            ]
        return []


class SinkTarget(TopicTarget):
    """A database table. A subclass calls `seek` from `resume`, and `write_rows` in the transaction of `write`."""

    def __init__(self, runner: BaseSinkRunner) -> None:
        """Create the target without sending a request."""
        self.runner = runner
        # The value of `Checkpoint.named_columns` after the last read.
        self.named_columns: frozenset[str] | None = None

    @abstractmethod
    def describe(self) -> TableColumns:
        """Return the table's current columns."""

    @abstractmethod
    def may_have_rows(self) -> bool:
        """Return whether the table may contain rows."""

    @abstractmethod
    def try_to_write(self, rows: pa.Table, *, is_last: bool) -> tuple[Reason, str] | None:
        """Write all rows, or write none and return why one is invalid. `is_last` means that no more rows follow."""

    @abstractmethod
    def write_rejected(self, records: Iterable[Rejected]) -> str:
        """Store invalid records with their original values, and return the name of the table that contains them."""

    def needs_reset(self, problem: str) -> PipelineError:
        """Return the error for a checkpoint that cannot be resumed."""
        advice = f"call reset() to start over and keep the existing rows, or {self.runner.reset_advice()}"
        return PipelineError(f"{self.runner.title} cannot continue, because {problem}: {advice}")

    def seek(self, saved: Checkpoint | None) -> Checkpoint:
        """Validate the saved checkpoint, or create the first one, and position the cursor at it."""
        runner = self.runner
        spec = runner.spec
        checkpoint = saved or runner.first_checkpoint()
        if checkpoint.topic != spec.topic:
            raise self.needs_reset(f"its topic changed from {checkpoint.topic} to {spec.topic}")
        if saved is None and not spec.key and not spec.has_explicit_start and self.may_have_rows():
            problem = f"has no checkpoint, and table {spec.table} already contains rows, which it could duplicate"
            append = 'pass start="earliest" or start="latest" to append to it'
            raise PipelineError(f"{runner.title} {problem}: truncate the table, pass key= to upsert, or {append}")

        cursor = self.cursor = runner.new_cursor(checkpoint.topic_id)
        runner.check_site(cursor, f"table {spec.table}", failovers_in(checkpoint.topic_id))
        cursor.positions = cursor.rewound(checkpoint.offsets)
        cursor.restore_epochs(checkpoint.epochs)
        cursor.check_epochs(cursor.positions)
        self.named_columns = checkpoint.named_columns
        return checkpoint._replace(
            topic_id=cursor.id_to_save,
            offsets=cursor.positions,
            epochs=cursor.epochs_to_save(cursor.positions),
            first_offsets=checkpoint.first_offsets and cursor.rewound(checkpoint.first_offsets),
        )

    def read(self, unread: Ranges) -> Batch:
        """Decode up to `batch_rows` records."""
        runner = self.runner
        self._table = self.describe()
        limit = runner.spec.batch_rows
        rows_per_partition = max(1, limit // len(unread))
        partitions = list(unread.items())[:limit]
        ranges = {partition: (first, min(end, first + rows_per_partition)) for partition, (first, end) in partitions}

        runner.spec = with_formats(runner.spec, partial(self.cursor.scan, ranges))
        named_columns = self._earlier_named_columns()
        batch = self._read_and_name(ranges, named_columns)
        self._check_fields(batch, named_columns)
        self.named_columns = frozenset(named_columns) if runner.spec.columns is None else None
        return batch._replace(possible_gaps=unread)

    def read_keys(self, ranges: Ranges) -> Batch:
        """Decode the key columns, and any that `columns` selects."""
        return self._read(ranges, ())

    def _read(self, ranges: Ranges, named_columns: Collection[str]) -> Batch:
        reader = Reader(self.runner.spec, self.cursor, self.runner.pause, self._table, named_columns)
        return reader.read(ranges, micro_batch_budget())

    def _earlier_named_columns(self) -> set[str]:
        """Return the table's columns that the records before the checkpoint have named."""
        if self.named_columns is not None or self.runner.spec.columns is not None:
            return set(self.named_columns or ())

        # The checkpoint does not list them, as after a run with `columns`, so read the retained records again.
        named_columns: set[str] = set()
        positions = self.cursor.positions
        ranges = {index: (first, positions.get(index, 0)) for index, (first, _) in self.cursor.log()._ranges.items()}
        for batch in read_all(self.read_keys, ranges):
            named_columns |= {*self.runner.spec.key, *batch.undeclared_fields}.intersection(self._table.writable)
        return named_columns

    def _new_columns(self, batch: Batch, named_columns: set[str]) -> set[str]:
        return set(self._table.writable).intersection(batch.undeclared_fields) - named_columns

    def _read_and_name(self, ranges: Ranges, named_columns: set[str]) -> Batch:
        """Read records as rows, after adding the columns that they name to `named_columns`.

        The micro-batch ends before a record that names a new column, if the earlier rows would otherwise write null to
        that column instead of leaving its value or default.
        """
        spec = self.runner.spec
        if spec.columns is not None:
            return self._read(ranges, ())

        while new_columns := self._new_columns(batch := self._read(ranges, named_columns), named_columns):
            covered = {partition: (ranges[partition][0], end) for partition, end in batch.ends.items()}
            if not spec.key and new_columns.isdisjoint(self._table.with_defaults):
                named_columns |= new_columns
            elif first_columns := self._new_columns(self._read(_part(covered, 0, 1), named_columns), named_columns):
                named_columns |= first_columns
            else:
                ranges = _part(covered, 0, self._count_before_new_column(covered, named_columns))
        return batch

    def _count_before_new_column(self, ranges: Ranges, named_columns: set[str]) -> int:
        """Return how many offsets of each partition precede a new column. The first offsets must not name one."""
        count = 1
        limit = max(end - first for first, end in ranges.values()) - 1
        while count < limit:
            # Read at most as many offsets again, because a new column tends to appear early.
            middle = min(2 * count, (count + limit + 1) // 2)
            if self._new_columns(self._read(_part(ranges, count, middle), named_columns), named_columns):
                limit = middle - 1
            else:
                count = middle
        return count

    def _check_selected_columns(self) -> bool:
        """Fail if `columns` names a field that the captured table lacks. Return whether that could be checked."""
        if self.runner.spec.columns is None or (upstream := self.runner.upstream()) is None:
            return False
        if missing := [field for field in chosen_fields(self.runner.spec).values() if field not in upstream.columns]:
            problem = f"the captured table {upstream.title} has no column {missing[0]!r}"
            advice = f"if it was dropped or renamed, change columns=. Its columns are {', '.join(upstream.columns)}"
            raise PipelineError(f"{self.runner.title} has stopped, because {problem}: {advice}")
        return True

    def _check_fields(self, batch: Batch, named_columns: set[str]) -> None:
        """Fail before a micro-batch that would lose a field, or write nulls for a column that no longer exists."""
        spec = self.runner.spec
        undeclared = list(batch.undeclared_fields)
        if spec.columns is None:
            if lacking := self._without_dropped(undeclared):
                raise self._lacks_columns(lacking, named_columns)
        elif not self._check_selected_columns() and undeclared and batch.rows.num_rows:
            # In a topic that is not from a capture, the field may just be rare, so only warn.
            for name, field in chosen_fields(spec).items():
                if batch.rows[name].null_count == batch.rows.num_rows:
                    others = ", ".join(undeclared[:10])
                    message = f"found no value for the field {field!r} of columns=, but the records have {others}"
                    self.runner.log_once(f"field {field}", f"{message}. It writes null, so check the name")

    def _lacks_columns(self, fields: list[str], named_columns: set[str]) -> PipelineError:
        """Return the error for fields that have no target column."""
        spec = self.runner.spec
        table = self._table
        # SQLite adds only one column per statement.
        statements = [f"ALTER TABLE {table.sql_name} ADD COLUMN {table.quote(name)} <type>" for name in fields[:10]]
        advice = f"run {'; '.join(statements)}, or choose fields with columns="

        similar = {name: field for name in table.writable for field in fields if name.lower() == field.lower()}
        if similar and named_columns.isdisjoint(similar):
            written = sorted({*named_columns, *spec.key, *required(spec.schema).intersection(table.writable)})
            columns = {name: f"value.{name}" if name in RECORD_COLUMNS else name for name in written} | similar
            advice = f"its column {min(similar)} differs only in case, so pass columns={columns!r}"
        elif similar:
            advice += f". If the database ignores case, use another name than {min(similar)}, and map it with columns="
        if spec.value_format != "debezium" and {"before", "after"} <= {*fields}:
            advice = 'the events of a capture need value_format="debezium". Otherwise ' + advice

        problem = f"records of {spec.topic} have fields that table {spec.table} lacks ({', '.join(fields[:10])})"
        return PipelineError(f"sink {spec.name!r} has stopped, because {problem}: {advice}")

    def _without_dropped(self, fields: list[str]) -> list[str]:
        """Exclude the fields that the captured table has dropped, because later events replace those rows."""
        while fields and self.runner.spec.key and (upstream := self.runner.upstream()) is not None:
            needed = [field for field in fields if field in upstream.columns]
            if needed or not upstream.is_reading_table:
                self.runner.report(waits_for=None)
                return needed
            if self.runner.until is not None:
                break
            self.runner.wait_for(f"the capture to read table {upstream.title}")
        return fields

    def write_rows(self, batch: Batch, checkpoint: Checkpoint) -> None:
        """Write the valid rows and reject the others. Without ``errors="reject"``, raise on the first invalid one."""
        runner = self.runner
        spec = runner.spec
        rows = batch.rows
        if rows.num_rows and batch.invalid.num_rows and spec.errors == "raise":
            # Still write the earlier rows: if the database rejects one of them, that is the first error.
            first = next(batch.invalid_records())
            is_earlier = pc.and_(pc.equal(rows[PARTITION], first.partition), pc.less(rows[OFFSET], first.offset))
            rows = rows.filter(pc.or_(is_earlier, pc.less(rows[PARTITION], first.partition)))

        rejected = []
        for invalid in chain(self._write_valid_rows(rows), batch.invalid_records()):
            if spec.errors == "raise":
                record = f"the record at offset {invalid.offset} of {spec.topic}-{invalid.partition}"
                problem = invalid.with_advice("write such records to strandline_rejected")
                raise PipelineError(f"{runner.title} cannot write {record} to table {spec.table}: {problem}")
            rejected.append(invalid)

        if rejected:
            table = self.write_rejected(chain.from_iterable(with_originals(self.cursor, rejected)))
            runner.log_once("rejected", f"wrote a rejected record to {table}: {rejected[0].problem}")
        if rows.num_rows:
            runner.newest = newest_rows(visible(rows))
        written = rows.num_rows + batch.invalid.num_rows - len(rejected)
        runner.count_on_commit(checkpoint, read=batch.record_count, written=written, rejected=len(rejected))

    def _write_valid_rows(self, rows: pa.Table) -> Iterator[InvalidRecord]:
        """Write rows in order, bisecting any failed chunk to isolate and yield each invalid row."""
        next_row = 0
        next_chunk_rows = rows.num_rows
        # The end of the last failed chunk, and the index after the last invalid row.
        failed_chunk_end = after_invalid = 0

        while next_row < rows.num_rows:
            self.runner.pause(0)
            chunk_rows = max(1, (failed_chunk_end - next_row) // 2) if next_row < failed_chunk_end else next_chunk_rows
            chunk = rows.slice(next_row, chunk_rows)

            failure = self.try_to_write(chunk, is_last=next_row + chunk.num_rows == rows.num_rows)
            if failure is None:
                next_row += chunk.num_rows
                next_chunk_rows *= 2
            elif chunk.num_rows > 1:
                failed_chunk_end = next_row + chunk.num_rows
            else:
                yield InvalidRecord(chunk[PARTITION][0].as_py(), chunk[OFFSET][0].as_py(), *failure)
                next_row += 1
                # Assume that the next invalid row is about as far away as this one was.
                next_chunk_rows = next_row - after_invalid
                failed_chunk_end = after_invalid = next_row
