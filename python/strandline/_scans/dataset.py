"""A scan as a `pyarrow.dataset.Dataset`, for DuckDB, DataFusion and other readers of datasets.

They pass their filter to the dataset and do not apply it again, so it must be exact: conditions on offsets, timestamps
and partitions limit what is read, and pyarrow applies the whole filter to the rows.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.dataset as ds

from strandline._scans import reading
from strandline._scans.bounds import narrow, of_pyarrow

if TYPE_CHECKING:
    import pyarrow.compute as pc

    from strandline._strandline import NativeScan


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
        columns: list[str] | dict[str, pc.Expression] | None = None,
        filter: pc.Expression | None = None,
        batch_size: int | None = None,
        **options: Any,
    ) -> ds.Scanner:
        """Read these columns of the rows that match the filter."""
        scan = self._scan
        if isinstance(columns, list):
            # pyarrow cannot list the columns of a filter, so all columns whose names it prints are read as well.
            expression = "" if filter is None else str(filter)
            scan = reading.only(scan, [name for name, _ in scan.columns if name in columns or name in expression])
        if filter is not None:
            scan = narrow(scan, of_pyarrow(filter))
        if batch_size is not None:
            options["batch_size"] = batch_size
        batches = map(pa.record_batch, reading.complete(scan, False))
        reader = pa.RecordBatchReader.from_batches(reading.schema(scan), batches)
        return ds.Scanner.from_batches(reader, columns=columns, filter=filter, **options)

    def count_rows(self, filter: pc.Expression | None = None, **options: Any) -> int:
        """Count the rows that match the filter; without one, from the headers of their batches."""
        if filter is None:
            return self._scan.count()
        return int(self.scanner(columns=[], filter=filter, **options).count_rows())
