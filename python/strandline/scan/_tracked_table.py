"""Query inputs from a consumer group scan, whose rows count as received only once an engine has read them all."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline._strandline import NativeBatches

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._strandline import NativeScan


@dataclass(frozen=True, eq=False)
class TrackedTable:
    """The rows that an untracked `reader` has read from `scan`, as a stream source that can be read repeatedly."""

    rows: pa.Table
    scan: NativeScan
    reader: NativeBatches

    def __arrow_c_schema__(self) -> object:
        """Return the schema in a capsule."""
        return self.rows.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Return the rows in a capsule."""
        return NativeBatches.guarded(pa.RecordBatchReader.from_batches(self.rows.schema, self._batches()))

    def _batches(self) -> Iterator[pa.RecordBatch]:
        self.scan.mark_begun()
        yield from self.rows.to_batches()
        self.scan.mark_received(self.reader)


class TrackedCount:
    """An Arrow stream source for a query that needs no column, such as count(*). DuckDB requires at least one."""

    def __init__(self, scan: NativeScan) -> None:
        """Wrap a scan without columns."""
        self._scan = scan
        self._schema = pa.schema({"row": pa.null()})

    def __arrow_c_schema__(self) -> object:
        """Return the schema in a capsule."""
        return self._schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Return a placeholder for each row in a capsule."""
        return NativeBatches.guarded(pa.RecordBatchReader.from_batches(self._schema, self._batches()))

    def _batches(self) -> Iterator[pa.RecordBatch]:
        for batch in self._scan.batches(views=False):
            yield pa.record_batch([pa.nulls(pa.record_batch(batch).num_rows)], schema=self._schema)
