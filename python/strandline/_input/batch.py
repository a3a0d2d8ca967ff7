"""A micro-batch's rows, and why its other records are invalid."""

from __future__ import annotations

from enum import IntEnum
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import integer, null, text

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from strandline._jobs.topics import Ranges
    from strandline._strandline import NativeScan

# The prefix of internal columns. It uses control characters, because field names can start with underscores.
INTERNAL_PREFIX = "\x1f\x1f"
PARTITION = INTERNAL_PREFIX + "partition"
OFFSET = INTERNAL_PREFIX + "offset"
TIMESTAMP = INTERNAL_PREFIX + "timestamp"
# Whether the row deletes its key.
DELETED = INTERNAL_PREFIX + "deleted"
# While a reader validates rows, these columns contain the fields of `InvalidRecord`, or null for a valid row.
REASON = INTERNAL_PREFIX + "reason"
PROBLEM = INTERNAL_PREFIX + "problem"
# The internal columns that locate a record, by their content in a scan.
POSITIONS = {"partition": PARTITION, "offset": OFFSET, "timestamp": TIMESTAMP}
NO_ROWS = pa.table({})


class Reason(IntEnum):
    """Why a record is invalid. The reason selects the advice in an error message."""

    UNDECODABLE = 1
    SCHEMA_MISMATCH = 2
    NULL_KEY = 3
    # A tombstone's key lacks the key columns, and a different `key_format` cannot help, may help, or is known to help.
    UNUSABLE_KEY = 4
    UNKNOWN_KEY_FORMAT = 5
    WRONG_KEY_FORMAT = 6
    PARTITION_VALUE = 7
    MISSING_REFERENCE = 8
    TABLE_MISMATCH = 9


_ADVICE = {
    Reason.UNDECODABLE: "Pass the value_format and key_format that match the record, or {reject}",
    Reason.SCHEMA_MISMATCH: "Change the schema or value_format to match the record, or pass {reject}",
    Reason.NULL_KEY: "Pass {reject}",
    Reason.UNUSABLE_KEY: "Pass {reject} without deleting any row",
    Reason.UNKNOWN_KEY_FORMAT: (
        'Pass the format of the key, such as key_format="int64", or {reject} without deleting any row'
    ),
    Reason.PARTITION_VALUE: "Remove the column from partition_by, or pass {reject}",
    Reason.MISSING_REFERENCE: "Drop the foreign key, or insert the referenced row",
    Reason.TABLE_MISMATCH: "Change the table, or pass {reject}",
}


class InvalidRecord(NamedTuple):
    """A record that cannot be written. `problem` is phrased to follow "because"."""

    partition: int
    offset: int
    reason: Reason
    problem: str

    def with_advice(self, rejection: str) -> str:
        """Return the problem and its remedies. `rejection` says what ``errors="reject"`` does."""
        if self.reason is Reason.WRONG_KEY_FORMAT:
            # The problem names the format. Rejecting the tombstone would leave its row in the table permanently.
            return self.problem
        advice = _ADVICE[self.reason].format(reject=f'errors="reject" to {rejection}')
        return f"{self.problem}. {advice}"


class Batch(NamedTuple):
    """The decoded records of one micro-batch."""

    # The rows and deletions in offset order, with their internal columns. An empty table may have no columns.
    rows: pa.Table
    # The end offsets of the records that were read.
    ends: dict[int, int]
    record_count: int
    # The offsets among which compaction may have removed a tombstone.
    possible_gaps: Ranges
    # The records that `without_invalid` has removed, in order, with the fields of `InvalidRecord`.
    invalid: pa.Table = NO_ROWS
    # The fields that the records have, but that were not decoded.
    undeclared_fields: Sequence[str] = ()

    def without_invalid(self) -> Batch:
        """Move the rows that were flagged to `invalid`."""
        is_invalid = self.rows[REASON].is_valid()
        invalid = self.rows.select([PARTITION, OFFSET, REASON, PROBLEM]).filter(is_invalid)
        rows = self.rows.drop_columns([REASON, PROBLEM])
        return self._replace(rows=rows, invalid=invalid.rename_columns(InvalidRecord._fields)).without(is_invalid)

    def without(self, mask: pa.Array) -> Batch:
        """Return the batch without the rows in `mask`."""
        return self._replace(rows=self.rows.filter(pc.invert(mask))) if pc.any(mask).as_py() else self

    def invalid_records(self) -> Iterator[InvalidRecord]:
        """Yield the invalid records, in order."""
        for chunk in self.invalid.to_batches(max_chunksize=1024):
            for partition, offset, reason, problem in zip(*chunk.to_pydict().values(), strict=True):
                yield InvalidRecord(partition, offset, Reason(reason), problem)


def read_all(read: Callable[[Ranges], Batch], ranges: Ranges) -> Iterator[Batch]:
    """Read all records in these ranges, one micro-batch at a time."""
    while ranges := {partition: (first, end) for partition, (first, end) in ranges.items() if first < end}:
        batch = read(ranges)
        yield batch
        ranges = {partition: (batch.ends.get(partition, first), end) for partition, (first, end) in ranges.items()}


def with_positions(scan: NativeScan, records: NativeScan) -> NativeScan:
    """Return a scan of `records` with the columns of `scan`, and any of the `POSITIONS` that it lacks."""
    contents = {content for _, content in scan.columns}
    return scan.over(records, [(name, content) for content, name in POSITIONS.items() if content not in contents])


def position_columns(scan: NativeScan, rows: pa.Table | pa.RecordBatch) -> dict[str, pa.Array]:
    """Return the `POSITIONS` among a scan's rows, under their internal names."""
    return {POSITIONS[content]: rows[name] for name, content in scan.columns if content in POSITIONS}


def decoding_errors(errors: pa.Array, reason: Reason) -> dict[str, pa.Array]:
    """Return the columns `REASON` and `PROBLEM` for a scan's error column."""
    details = pc.struct_field(errors, "reason").cast(pa.string())
    return {
        REASON: pc.if_else(details.is_valid(), integer(reason), null(pa.int64())),
        PROBLEM: pc.binary_join_element_wise(text("it cannot be decoded"), details, text(": ")),
    }


def flag(rows: pa.Table, mask: pa.Array, reason: Reason, problem: str) -> pa.Table:
    """Mark the rows in `mask` as invalid. A row keeps its first reason."""
    if pc.any(mask).as_py():
        for name, value in ((REASON, integer(reason)), (PROBLEM, text(problem))):
            rows = with_column(rows, name, pc.coalesce(rows[name], pc.if_else(mask, value, null(value.type))))
    return rows


def with_column(rows: pa.Table, name: str, values: pa.Array) -> pa.Table:
    """Replace a column."""
    return rows.set_column(rows.column_names.index(name), name, values)


def visible(rows: pa.Table) -> pa.Table:
    """Return rows without the internal columns."""
    return rows.select([name for name in rows.column_names if not name.startswith(INTERNAL_PREFIX)])
