"""A scan as a `pyarrow.dataset.Dataset`, for DuckDB, DataFusion and other readers of datasets.

They pass their filter to the dataset and do not apply it again, so it must be exact: conditions on offsets, timestamps
and partitions limit what is read, and pyarrow applies the whole filter to the rows.

A scanner of pyarrow reads ahead on threads of its own, however few rows are taken. So only `ScanDataset.scanner`
returns one; DuckDB and the dataset's other methods read on the thread that takes the rows.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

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


class _Guarded:
    """Batches for the threads of other libraries, which must not call Python once the interpreter exits."""

    def __init__(self, schema: pa.Schema, batches: Iterator[pa.RecordBatch]) -> None:
        self._reader = pa.RecordBatchReader.from_batches(schema, batches)

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        return NativeBatches.guarded(self._reader)

    def to_reader(self) -> pa.RecordBatchReader:
        """Return the reader. DuckDB needs no other method of a scanner."""
        return pa.RecordBatchReader.from_stream(self)


class ScanDataset(ds.Dataset):  # type: ignore[misc]  # pyarrow brings no types
    """The rows of a scan; each scanner reads them again."""

    def __init__(self, scan: NativeScan) -> None:
        """Wrap a scan."""
        self._scan = scan

    @property
    def schema(self) -> pa.Schema:
        """The schema of its rows."""
        return reading.schema(self._scan)

    def scanner(
        self,
        columns: Columns = None,
        filter: pc.Expression | None = None,
        batch_size: int | None = None,
        **options: Any,
    ) -> ds.Scanner:
        """Read these columns of the rows that match the filter."""
        scan = self._pushed_down(columns, filter)
        if batch_size is not None:
            options["batch_size"] = batch_size
        reader = _Guarded(reading.schema(scan), map(pa.record_batch, reading.complete(scan, False))).to_reader()
        return ds.Scanner.from_batches(reader, columns=columns, filter=filter, **options)

    def to_batches(
        self, columns: Columns = None, filter: pc.Expression | None = None, **options: Any
    ) -> Iterator[pa.RecordBatch]:
        """Read these columns of the rows that match the filter, batch by batch."""
        return self._read(columns, filter, options)[1]

    def to_table(self, columns: Columns = None, filter: pc.Expression | None = None, **options: Any) -> pa.Table:
        """Read these columns of the rows that match the filter."""
        schema, batches = self._read(columns, filter, options)
        return pa.Table.from_batches(batches, schema)

    def head(
        self, num_rows: int, columns: Columns = None, filter: pc.Expression | None = None, **options: Any
    ) -> pa.Table:
        """Read these columns of the first rows that match the filter."""
        schema, batches = self._read(columns, filter, options)
        taken = []
        while num_rows > 0 and (batch := next(batches, None)) is not None:
            taken.append(batch[:num_rows])
            num_rows -= batch.num_rows
        return pa.Table.from_batches(taken, schema)

    def count_rows(self, filter: pc.Expression | None = None, **options: Any) -> int:
        """Count the rows that match the filter; without one, from the headers of their batches."""
        if filter is None:
            return self._scan.count()
        return sum(batch.num_rows for batch in self.to_batches([], filter, **options))

    def _pushed_down(self, columns: Columns, filter: pc.Expression | None) -> NativeScan:
        """Return the scan without the columns and the records that cannot matter."""
        scan = self._scan
        if isinstance(columns, list):
            # pyarrow cannot list the columns of a filter, so all columns whose names it prints are read as well.
            expression = "" if filter is None else str(filter)
            scan = reading.only(scan, [name for name, _ in scan.columns if name in columns or name in expression])
        return scan if filter is None else narrow(scan, of_pyarrow(filter))

    def _read(
        self, columns: Columns, filter: pc.Expression | None, options: dict[str, Any]
    ) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
        """Return the schema and the batches of the result. A batch is read only when it is taken."""
        scan = self._pushed_down(columns, filter)
        chosen = {name: value for name, value in options.items() if value is not None}
        chosen |= {"columns": columns, "filter": filter, "use_threads": False}
        schema = ds.dataset(reading.schema(scan).empty_table()).scanner(**chosen).projected_schema

        def batches() -> Iterator[pa.RecordBatch]:
            for batch in map(pa.record_batch, reading.complete(scan, False)):
                # A batch without a match gives an empty one, so that the reader can stop between any two.
                yield from ds.dataset(batch).to_table(**chosen).to_batches() or [pa.RecordBatch.from_pylist([], schema)]

        return schema, batches()


class DuckDataset(ScanDataset):
    """A dataset for DuckDB, whose LIMIT stops the reading."""

    def scanner(
        self,
        columns: Columns = None,
        filter: pc.Expression | None = None,
        batch_size: int | None = None,
        **options: Any,
    ) -> _Guarded:
        """Read these columns of the rows that match the filter."""
        return _Guarded(*self._read(columns, filter, {"batch_size": batch_size, **options}))
