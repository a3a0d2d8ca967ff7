"""Exposes a scan as a Dask DataFrame, with one partition per split.

Dask shuffles partitions as Arrow tables, and stores each column's dtype name in the table metadata. pandas cannot parse
its own dtype names for lists, structs and decimals, so this module overrides Dask's conversions to and from Arrow to
handle those columns.
"""

from __future__ import annotations

import json
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any

import dask
import dask.dataframe
import pandas as pd
import pyarrow as pa
from dask.dataframe.dispatch import from_pyarrow_table_dispatch, to_pyarrow_table_dispatch

from strandline.scan._arrays import replaced, without_views
from strandline.scan._for_pandas import to_frame, with_exact_cells

if TYPE_CHECKING:
    from strandline.scan import Scan

_TO_ARROW = to_pyarrow_table_dispatch.dispatch(pd.DataFrame)
_FROM_ARROW = from_pyarrow_table_dispatch.dispatch(pd.DataFrame)


def from_scans(parts: list[Scan]) -> Any:
    """Build the Dask DataFrame. It uses Arrow dtypes, because Dask would turn lists, structs and bytes into strings."""
    meta = _frame(pa.Table.from_batches([], parts[0].schema))
    with dask.config.set({"dataframe.convert-string": False}):
        return dask.dataframe.from_map(_read, parts, meta=meta, label=f"strandline-{parts[0].topic}")


def _read(part: Scan, columns: list[str]) -> pd.DataFrame:
    """Read one split. `columns` must not have a default, or Dask would never pass an empty list."""
    # Read at least one column, to preserve the row count.
    chosen = part if columns == part.columns else type(part)(part._native.select(columns or part.columns[:1]))
    return _frame(chosen.to_pyarrow())[columns]


def _frame(table: pa.Table) -> pd.DataFrame:
    """Convert a table to pandas, avoiding Arrow dictionaries and timestamps, which Dask cannot sort or index by."""
    table = replaced(without_views(table), pa.types.is_dictionary, lambda array: array.dictionary_decode())
    frame = to_frame(table, types_mapper=lambda kind: None if pa.types.is_timestamp(kind) else pd.ArrowDtype(kind))
    return with_exact_cells(frame)


@cache
def _is_unparsable(name: str) -> bool:
    with suppress(TypeError, ValueError, NotImplementedError):
        pd.api.types.pandas_dtype(name)
        return False
    return name.endswith("[pyarrow]")


def _to_arrow(frame: pd.DataFrame, **options: Any) -> pa.Table:
    table = _TO_ARROW(frame, **options)
    metadata = table.schema.pandas_metadata
    columns = [column for column in (metadata or {}).get("columns", ()) if _is_unparsable(column["numpy_type"])]
    if not columns:
        return table

    for column in columns:
        column["numpy_type"] = "object"
    return table.replace_schema_metadata({**table.schema.metadata, b"pandas": json.dumps(metadata)})


def _from_arrow(meta: pd.DataFrame, table: pa.Table, **options: Any) -> Any:
    dtypes = {}
    for dtype in meta.dtypes:
        if isinstance(dtype, pd.ArrowDtype) and _is_unparsable(str(dtype)):
            dtypes[dtype.pyarrow_dtype] = dtype

    if dtypes:
        options.setdefault("types_mapper", dtypes.get)
    return _FROM_ARROW(meta, table, **options)


to_pyarrow_table_dispatch.register(pd.DataFrame, _to_arrow)
from_pyarrow_table_dispatch.register(pd.DataFrame, _from_arrow)
