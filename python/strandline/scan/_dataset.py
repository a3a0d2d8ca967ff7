"""Exposes a scan as a `pyarrow.dataset.Dataset`, for DuckDB, DataFusion and other dataset consumers.

These engines push their filter down and do not reapply it, so filtering must be exact. Conditions on the offset,
timestamp and partition narrow the scan, and pyarrow then applies the full filter to the rows.

A pyarrow `Scanner` reads ahead on background threads, however few rows are consumed. Only `ScanDataset.scanner` returns
a real `Scanner`. DuckDB and the other dataset methods read on the consumer's thread.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.dataset as ds

from strandline._strandline import NativeBatches
from strandline.scan import _reading as reading
from strandline.scan._bounds import narrow, of_pyarrow

if TYPE_CHECKING:
    from collections.abc import Iterator

    import pyarrow.compute as pc

    from strandline._strandline import NativeScan

Columns = list[str] | dict[str, "pc.Expression"] | None


class _LazyResult(NamedTuple):
    schema: pa.Schema
    batches: Iterator[pa.RecordBatch]


class _Guarded:
    """A batch stream that other libraries' threads can read safely: it stops calling Python at interpreter exit."""

    def __init__(self, schema: pa.Schema, batches: Iterator[pa.RecordBatch]) -> None:
        self._reader = pa.RecordBatchReader.from_batches(schema, batches)

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        return NativeBatches.guarded(self._reader)

    def to_reader(self) -> pa.RecordBatchReader:
        """Return a batch reader. This is the only `Scanner` method that DuckDB needs."""
        return pa.RecordBatchReader.from_stream(self)


class ScanDataset(ds.Dataset):  # type: ignore[misc]  # pyarrow has no type stubs
    """A dataset backed by a scan. Each scanner rereads the records."""

    def __init__(self, scan: NativeScan) -> None:
        """Wrap a scan."""
        self._scan = scan

    @property
    def schema(self) -> pa.Schema:
        """The scan's schema."""
        return reading.schema(self._scan)

    def scanner(
        self,
        columns: Columns = None,
        filter: pc.Expression | None = None,
        batch_size: int | None = None,
        **options: Any,
    ) -> ds.Scanner:
        """Return a scanner over the given columns of the rows that match the filter."""
        scan = self._scan_with_pushdown(columns, filter)
        if batch_size is not None:
            options["batch_size"] = batch_size

        batches = map(pa.record_batch, reading.complete(scan, views=False))
        reader = _Guarded(reading.schema(scan), batches).to_reader()
        return ds.Scanner.from_batches(reader, columns=columns, filter=filter, **options)

    def to_batches(
        self, columns: Columns = None, filter: pc.Expression | None = None, **options: Any
    ) -> Iterator[pa.RecordBatch]:
        """Yield the given columns of the matching rows, one batch at a time."""
        return self._read(columns, filter, options).batches

    def to_table(self, columns: Columns = None, filter: pc.Expression | None = None, **options: Any) -> pa.Table:
        """Read the given columns of the matching rows into a table."""
        schema, batches = self._read(columns, filter, options)
        return pa.Table.from_batches(batches, schema)

    def head(
        self, num_rows: int, columns: Columns = None, filter: pc.Expression | None = None, **options: Any
    ) -> pa.Table:
        """Read the given columns of the first `num_rows` matching rows."""
        schema, batches = self._read(columns, filter, options)
        taken = []
        while num_rows > 0 and (batch := next(batches, None)) is not None:
            taken.append(batch[:num_rows])
            num_rows -= batch.num_rows
        return pa.Table.from_batches(taken, schema)

    def count_rows(self, filter: pc.Expression | None = None, **options: Any) -> int:
        """Count the rows that match the filter. Without a filter, the count comes mostly from batch headers."""
        if filter is None:
            return self._scan.count()
        return sum(batch.num_rows for batch in self.to_batches([], filter, **options))

    def _scan_with_pushdown(self, columns: Columns, filter: pc.Expression | None) -> NativeScan:
        """Return the scan with the column selection and the filter pushed down."""
        scan = self._scan
        if isinstance(columns, list):
            # pyarrow cannot list a filter's columns, so also read every column whose name appears in its string form.
            expression = "" if filter is None else str(filter)
            scan = reading.only(scan, [name for name, _ in scan.columns if name in columns or name in expression])
        return scan if filter is None else narrow(scan, of_pyarrow(filter, scan))

    def _read(self, columns: Columns, filter: pc.Expression | None, options: dict[str, Any]) -> _LazyResult:
        """Return the result's schema, and a lazy iterator over its batches."""
        scan = self._scan_with_pushdown(columns, filter)
        scanner_options = {name: value for name, value in options.items() if value is not None}
        needs_scanner = filter is not None or columns is not None or bool(scanner_options)
        scanner_options |= {"columns": columns, "filter": filter, "use_threads": False}
        schema = ds.dataset(reading.schema(scan).empty_table()).scanner(**scanner_options).projected_schema

        def batches() -> Iterator[pa.RecordBatch]:
            for batch in map(pa.record_batch, reading.complete(scan, views=False)):
                if not needs_scanner:
                    yield batch
                    continue
                matching = ds.dataset(batch).to_table(**scanner_options).to_batches()
                # Yield an empty batch if no row matches, so that the consumer can stop after any input batch.
                yield from matching or [pa.RecordBatch.from_pylist([], schema)]

        return _LazyResult(schema, batches())


class DuckDataset(ScanDataset):
    """A dataset for DuckDB that does not read ahead, so that LIMIT stops the scan early."""

    def scanner(
        self,
        columns: Columns = None,
        filter: pc.Expression | None = None,
        batch_size: int | None = None,
        **options: Any,
    ) -> _Guarded:
        """Return a stream of the given columns of the rows that match the filter."""
        return _Guarded(*self._read(columns, filter, {"batch_size": batch_size, **options}))
