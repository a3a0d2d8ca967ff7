"""Sorts rows by event time."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import combined
from strandline._input.batch import INTERNAL_PREFIX
from strandline.pipeline._partition_buffer import END, EXACT, START, TIME, is_sorted

if TYPE_CHECKING:
    from strandline._base.job_arguments import Rows


def with_time_columns_only(table: pa.Table) -> pa.Table:
    """Drop the internal columns, except those that assign rows to windows and order them."""
    kept = (TIME, EXACT, START, END)
    return table.select([name for name in table.column_names if name in kept or not name.startswith(INTERNAL_PREFIX)])


def in_time_order(source: Rows, table: pa.Table) -> pa.Table:
    """Sort an input's rows at the full precision of their time column. Ties keep their order."""
    time_columns = [column for column in (EXACT, *source.time_names) if column in table.column_names]
    exact_columns = [column for column in time_columns if not pa.types.is_null(table[column].type)][:1]
    # `TIME` is the time column rounded to milliseconds. One sort key is much faster than two, and suffices unless the
    # column became text when its types were unified.
    if all(_is_ordered_like_time(table[column]) for column in exact_columns):
        times = table[exact_columns[0] if exact_columns else TIME]
        return table if is_sorted(times) else table.take(pc.array_sort_indices(combined(times)))

    keys = [TIME, *exact_columns]
    return table.take(pc.sort_indices(table.select(keys).combine_chunks(), [(key, "ascending") for key in keys]))


def _is_ordered_like_time(times: Any) -> bool:
    kinds = (pa.types.is_timestamp, pa.types.is_date, pa.types.is_integer, pa.types.is_floating)
    return not times.null_count and any(is_kind(times.type) for is_kind in kinds)
