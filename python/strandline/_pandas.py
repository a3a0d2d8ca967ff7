"""A scan as a `pandas.DataFrame`: pyarrow converts it from view columns, except for two kinds of columns.

Integers beside nulls would become floating point numbers, which round those of more than 53 bits. They get the nullable
types of pandas instead, and Python's integers inside lists and structs. And pyarrow creates an array for the headers of
each row, which takes longer than everything else. If no row has headers, one empty, read-only array serves for all.
"""

from __future__ import annotations

from itertools import repeat
from typing import TYPE_CHECKING, Any

import numpy as np
import pandas as pd
import pyarrow as pa

from strandline import _reading

if TYPE_CHECKING:
    from strandline._progress import Progress
    from strandline._strandline import NativeScan


def to_pandas(scan: NativeScan, progress: Progress, options: dict[str, Any]) -> pd.DataFrame:
    """Read the whole scan.

    View types are sufficient here, because pandas copies values into objects of its own.
    """
    table = _reading.table(scan, True, progress)
    own = {} if options.get("types_mapper") else _own_columns(table, "integer_object_nulls" not in options)
    # Blocks of a single column need no second copy.
    options = {"split_blocks": True, "integer_object_nulls": True, **options}
    others = [name for name in table.column_names if name not in own]
    frame: pd.DataFrame = table.select(others).to_pandas(**options)
    if not own:
        return frame
    columns = {name: own[name] if name in own else frame[name] for name in table.column_names}
    return pd.DataFrame(columns, index=frame.index, copy=False)


def _own_columns(table: pa.Table, exact: bool) -> dict[str, Any]:
    """Return the columns that pyarrow does not convert; with `exact` also integers beside nulls."""
    own: dict[str, Any] = {}
    for name, column in zip(table.column_names, table.columns, strict=True):
        if exact and pa.types.is_integer(column.type) and column.null_count:
            # `Int64` for int64, `UInt8` for uint8.
            dtype = pd.api.types.pandas_dtype(str(column.type).replace("uint", "UInt").replace("int", "Int"))
            own[name] = dtype.__from_arrow__(column)
        elif _is_empty(column):
            nothing = np.empty(0, dtype=object)
            nothing.setflags(write=False)
            own[name] = np.fromiter(repeat(nothing, table.num_rows), dtype=object, count=table.num_rows)
    return own


def _is_empty(column: pa.ChunkedArray) -> bool:
    """Return whether the column has lists, and all of them are empty and not null."""
    if not pa.types.is_list(column.type) or column.null_count:
        return False
    return all(len(chunk.flatten()) == 0 for chunk in column.chunks)
