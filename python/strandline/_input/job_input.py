"""Reads offset ranges of a job's input topic within a byte budget."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa

from strandline._input.batch import Batch
from strandline.scan import _latest as latest, _reading as reading
from strandline.scan._limited_read import LimitedRead

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from strandline._jobs.cursor import InputCursor
    from strandline._jobs.topics import Ranges
    from strandline._strandline import NativeScan, Topic


class Budget(NamedTuple):
    """The byte limits of a read, which ends with the row that exceeds one of them."""

    max_bytes: int | None = None
    max_partition_bytes: int | None = None


UNLIMITED = Budget()


class Scanned(NamedTuple):
    """The rows of a scan, and the offset ranges that they cover."""

    rows: pa.Table
    ranges: Ranges
    # Whether compaction has removed records from these ranges.
    has_gaps: bool = False
    # Whether a record requires a wider schema. Then `rows` is incomplete, and the ranges must be read again.
    is_outgrown: bool = False
    undeclared_fields: Sequence[str] = ()

    def batch(self, rows: pa.Table) -> Batch:
        """Return the micro-batch of these records, which were converted to `rows`."""
        ends = {partition: end for partition, (_, end) in self.ranges.items()}
        gaps = self.ranges if self.has_gaps else {}
        return Batch(rows, ends, self.rows.num_rows, gaps, undeclared_fields=self.undeclared_fields)


def has_non_null(topic: Topic, records: NativeScan, part: str) -> bool:
    """Return whether any record has a non-null `part`, which is "key" or "value"."""
    batches = latest.shaped(topic, records, columns=[part], batch_rows=1000).to_batches()
    return any(batch[part].null_count < batch.num_rows for batch in batches)


class JobInput(ABC):
    """One input topic of a job. A subclass decides the column types."""

    def __init__(self, cursor: InputCursor, pause: Callable[[float], object] | None = None) -> None:
        """Create the input without sending a request. `pause` is called between batches, and may raise to cancel."""
        self.cursor = cursor
        self.topic = cursor.topic
        self._pause = pause

    @abstractmethod
    def read(self, ranges: Ranges, budget: Budget = UNLIMITED) -> Batch:
        """Decode the committed records at the start of these ranges."""

    def _read_scan(self, scan: NativeScan, ranges: Ranges, budget: Budget, *, may_widen: bool = True) -> Scanned:
        """Read a scan of `ranges`. A field without a column ends the read if `may_widen`, or else is only listed."""
        read = LimitedRead(scan, *budget, stops_if_outgrown=may_widen)
        reader = read.reader
        if not may_widen:
            reader.keep_quiet()

        batches = []
        for batch in read:
            if self._pause is not None:
                self._pause(0)
            batches.append(batch)

        if budget != UNLIMITED:
            next_offsets = read.next_offsets({partition: end for partition, (_, end) in ranges.items()})
            ranges = {partition: (ranges[partition][0], end) for partition, end in next_offsets.items()}
        rows = pa.Table.from_batches(batches, reading.schema(scan))
        return Scanned(rows, ranges, reader.has_gaps, reader.outgrown, reader.left_out)
