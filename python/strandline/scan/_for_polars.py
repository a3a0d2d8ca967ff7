"""Converts scans to polars. LazyFrames push down column selection, limits, and offset, partition and time filters."""

from __future__ import annotations

from typing import TYPE_CHECKING

import polars as pl
from polars.io.plugins import register_io_source

from strandline.scan import _reading as reading
from strandline.scan._bounds import narrow, of_polars

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.progress import Progress
    from strandline._strandline import NativeScan


def scan_polars(scan: NativeScan) -> pl.LazyFrame:
    """Expose a scan as a LazyFrame."""

    def read(
        with_columns: list[str] | None, predicate: pl.Expr | None, n_rows: int | None, batch_size: int | None
    ) -> Iterator[pl.DataFrame]:
        narrowed = scan
        # polars passes both a limit and a predicate only if the limit applies first.
        if n_rows is not None:
            narrowed = narrowed.limit(n_rows)
        elif predicate is not None:
            narrowed = narrow(narrowed, of_polars(predicate))
        if with_columns is not None:
            needed_columns = set(with_columns) | set(predicate.meta.root_names() if predicate is not None else ())
            narrowed = reading.only(narrowed, needed_columns)

        for frame in frames(narrowed):
            if predicate is not None:
                frame = frame.filter(predicate)
            if with_columns is not None:
                frame = frame.select(with_columns)
            yield frame

    return register_io_source(read, schema=_empty(scan).schema, validate_schema=True)


def to_polars(scan: NativeScan, progress: Progress = False) -> pl.DataFrame:
    """Read the whole scan."""
    scan, batches = reading.whole(scan, views=True, progress=progress, is_for_polars=True)
    dataframes = [pl.DataFrame(batch) for batch in batches]
    return pl.concat(dataframes, rechunk=False) if dataframes else _empty(scan)


def frames(scan: NativeScan) -> Iterator[pl.DataFrame]:
    """Yield one DataFrame per batch. This bounds memory usage, since polars would read a stream in full."""
    for batch in reading.complete(scan, views=True, is_for_polars=True):
        yield pl.DataFrame(batch)


def _empty(scan: NativeScan) -> pl.DataFrame:
    """Return an empty DataFrame with the scan's schema."""
    return pl.DataFrame(reading.Exported(scan.untracked().limit(0), views=True))
