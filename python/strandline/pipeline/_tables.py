"""Maintains the latest row per key for a `table` input."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import pyarrow.compute as pc

from strandline._base.arrow import integer
from strandline._input.batch import DELETED, OFFSET, PARTITION, PROBLEM
from strandline._input.job_input import Budget
from strandline._input.keys import first_keyless
from strandline.pipeline._fields import concat
from strandline.pipeline._partition_buffer import KEY, STAMP
from strandline.pipeline._read_budget import batch_bytes, partition_share
from strandline.pipeline._specs import PipelineError
from strandline.scan._index import RowIndex

if TYPE_CHECKING:
    from collections.abc import Callable

    import pyarrow as pa

    from strandline._jobs.topics import Ranges
    from strandline.pipeline._inputs import Reader


class KeptTable:
    """The latest row per key of a topic, with the same semantics as `Topic.latest`.

    The table changes only by reading the topic, even if that topic is the pipeline's own output, so it reflects only
    committed records.
    """

    def __init__(self, reader: Reader, check_deletion: Callable[[], object] | None = None) -> None:
        """Create an empty table. `check_deletion` raises if the table must not lose rows that its topic has lost."""
        self.reader = reader
        self._check_deletion = check_deletion
        self._log_starts: dict[int, int] = {}
        self._clear()

    def _clear(self) -> None:
        self.next_offsets: dict[int, int] = {}
        self._index = RowIndex()
        # The records applied to the index, including tombstones and superseded records.
        self._records: pa.Table | None = None
        self._current_rows: pa.Table | None = None

    def read(self, ends: Ranges) -> None:
        """Read up to the ends of these offset ranges."""
        self.reader.cursor.check_epochs(self.next_offsets)

        self._drop_deleted_rows({partition: first for partition, (first, _) in ends.items()})

        is_load = self._records is None
        max_bytes = batch_bytes(self.reader.spec.memory)
        while unread := self._next_ranges(ends):
            batch = self.reader.read(unread, Budget(max_bytes, partition_share(max_bytes, len(unread))))
            table = batch.rows

            # The key field's first value changes the type of the key column.
            has_new_key_type = self._records is not None and self._key_type(self._records) != self._key_type(table)
            may_have_missed_tombstones = bool(batch.possible_gaps) and not is_load
            if has_new_key_type or may_have_missed_tombstones:
                is_load = True
                self._clear()
                continue

            if table.num_rows:
                self._add_records(table.filter(table[PROBLEM].is_null()))
            self.next_offsets.update(batch.ends)

        # Combine the chunks only after the last read, because each time copies the whole table.
        records = self._records
        if records is not None and records[KEY].num_chunks > 8 + math.isqrt(records.num_rows) // 16:
            self._records = records.combine_chunks()

    def _drop_deleted_rows(self, log_starts: dict[int, int]) -> None:
        """Start over if the topic has lost a row or an unread record, so that the table equals that of a restart."""
        moved_starts = {
            partition: start
            for partition, start in log_starts.items()
            if start > self._log_starts.get(partition, start)
        }
        if any(self._needs_records_before(partition, start) for partition, start in moved_starts.items()):
            if self._check_deletion is not None:
                self._check_deletion()
            self._clear()
        self._log_starts = log_starts

    def _needs_records_before(self, partition: int, offset: int) -> bool:
        if self._records is None or self.next_offsets.get(partition, 0) < offset:
            return True
        rows = self._records.select([PARTITION, OFFSET]).filter(self._index.current_mask())
        is_deleted = pc.and_(pc.equal(rows[PARTITION], integer(partition)), pc.less(rows[OFFSET], integer(offset)))
        return bool(pc.any(is_deleted).as_py())

    def _next_ranges(self, ends: Ranges) -> Ranges:
        """Return the next offset range of each partition that has not reached its end."""
        max_offsets = self.reader.spec.batch_rows * 4
        unread = {}
        for partition, (first, end) in ends.items():
            start = max(first, self.next_offsets.get(partition, 0))
            if start < end:
                unread[partition] = start, min(end, start + max_offsets)
        return unread

    def _add_records(self, rows: pa.Table) -> None:
        self._require_keys(rows)
        self._index_records(rows)
        records = rows if self._records is None else concat([self._records, rows])
        if records.num_rows > 1.5 * self._index.head_count():
            records = records.filter(self._index.head_mask())
            self._index = RowIndex()
            self._index_records(records)
        self._records = records
        self._current_rows = None

    def _require_keys(self, rows: pa.Table) -> None:
        reader = self.reader
        if reader.input.options["errors"] == "raise" and (record := first_keyless(reader.input.topic, rows, rows[KEY])):
            problem = f"table {reader.name!r} of pipeline {reader.spec.name!r} would omit {record}, which has no key"
            advice = 'pass key= to sl.table to identify rows by a field, or errors="null" to skip such records'
            raise PipelineError(f"{problem}: {advice}")

    def _index_records(self, rows: pa.Table) -> None:
        self._index.apply(rows[KEY], partitions=rows[PARTITION], timestamps=rows[STAMP], tombstones=rows[DELETED])

    def _key_type(self, rows: pa.Table) -> pa.DataType | None:
        key = self.reader.spec.tables[self.reader.name].key
        return rows[key].type if key in rows.column_names else None

    def update(self, ends: Ranges) -> pa.Table:
        """Read up to the ends of these offset ranges, and return the table."""
        self.read(ends)
        if self._records is None:
            return self.reader.empty()
        if self._current_rows is None:
            is_current = self._index.current_mask()
            self._current_rows = self._records.filter(is_current) if is_current.false_count else self._records
        return self._current_rows
