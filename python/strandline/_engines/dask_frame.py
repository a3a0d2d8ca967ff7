"""The splits of a scan as the partitions of a Dask frame."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import dask
import dask.dataframe
import pandas

if TYPE_CHECKING:
    from strandline.scan import Scan


def of(parts: list[Scan]) -> Any:
    """Return the frame. Its columns have Arrow's types, because Dask would convert lists, structs and bytes to text."""
    meta = parts[0].schema.empty_table().to_pandas(types_mapper=pandas.ArrowDtype)
    with dask.config.set({"dataframe.convert-string": False}):
        return dask.dataframe.from_map(_read, parts, meta=meta, label=f"strandline-{parts[0].topic}")


def _read(part: Scan, columns: list[str] | None = None) -> pandas.DataFrame:
    """Read a split. Dask passes the columns that it needs to a parameter of this name."""
    # Without a column, a frame would have no rows either.
    table = (part if columns is None else part.select(columns or part.columns[:1])).to_pyarrow()
    frame = table.to_pandas(types_mapper=pandas.ArrowDtype)
    return frame if columns is None else frame[columns]
