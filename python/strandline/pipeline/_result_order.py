"""Sorts the results of a windowed query by time."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.times import millis_of
from strandline.pipeline._partition_buffer import floor, is_sorted
from strandline.pipeline._sql import parsed

if TYPE_CHECKING:
    from strandline.pipeline._grid import Grid
    from strandline.pipeline._specs import Spec
    from strandline.pipeline._windows import Call


def sort_result(spec: Spec, topic: str, table: pa.Table, call: Call, grid: Grid) -> pa.Table:
    """Sort a result by time, so that the row order does not depend on the number of windows per call."""
    unsortable = (pa.types.is_null, pa.types.is_nested, pa.types.is_dictionary, pa.types.is_interval)
    window_columns = ["window_start"] if spec.sessions is None else ["window_end", "window_start"]
    time_columns = [column for column in (*window_columns, *spec.time_names()) if column in table.column_names]
    primary_sort_columns = [
        column for column in time_columns if not any(is_kind(table[column].type) for is_kind in unsortable)
    ]
    temporal = [
        field.name for field in table.schema if pa.types.is_timestamp(field.type) or pa.types.is_date(field.type)
    ]

    statement = spec.query[topic] if isinstance(spec.query, dict) else spec.query
    is_ordered = isinstance(statement, str) and parsed(statement).is_ordered
    # Every integer is on a boundary of the implicit 1 ms windows, so any column could pass for a time there.
    if not primary_sort_columns and table.num_rows > 1 and not spec.has_implicit_window:
        # The query may have renamed its time column, so look for it among the temporal columns.
        primary_sort_columns = _guess_time_columns(table, temporal, call, grid, is_ordered)[:1]
    # Other temporal columns break ties, unless the query's own ORDER BY already does.
    columns = [*dict.fromkeys(primary_sort_columns if is_ordered else primary_sort_columns + temporal)]
    return table if not columns or _is_in_order(table, columns) else table.sort_by(_ascending(columns))


def _guess_time_columns(table: pa.Table, stamps: list[str], call: Call, grid: Grid, is_ordered: bool) -> list[str]:
    """Guess the time columns to sort by, for a result that has neither `window_start` nor an input's time column."""
    numbers = [field.name for field in table.schema if field.type == pa.int64()]
    times = {column: millis_of(table[column]) for column in stamps + numbers}
    spans = {column: pc.min_max(cells).as_py() for column, cells in times.items() if cells.null_count < table.num_rows}
    within = [column for column, span in spans.items() if call.start <= span["min"] and span["max"] <= call.end]
    boundaries = [column for column in within if floor(times[column], grid).equals(times[column])]
    rising = [column for column in stamps if column in spans and is_sorted(times[column])]

    if is_ordered:
        return [] if any(spans[column]["min"] < spans[column]["max"] for column in rising) else boundaries
    return [column for column in rising + stamps if column in within] or boundaries


def _is_in_order(table: pa.Table, columns: list[str]) -> bool:
    """Return whether rows are known to be sorted by these columns. Checking is much faster than sorting."""
    is_tied = None
    for column in columns:
        cells = table[column]
        if cells.null_count or not (pa.types.is_temporal(cells.type) or pa.types.is_integer(cells.type)):
            return False

        is_descending = pc.greater(cells[:-1], cells[1:])
        if pc.any(is_descending if is_tied is None else pc.and_(is_tied, is_descending)).as_py():
            return False
        is_equal = pc.equal(cells[:-1], cells[1:])
        is_tied = is_equal if is_tied is None else pc.and_(is_tied, is_equal)
    return True


def _ascending(columns: list[str]) -> list[tuple[str, str]]:
    return [(name, "ascending") for name in columns]
