"""Encodes a query's result and finds its differences from the previous one. It has no I/O.

Two rows are equal if their JSON is equal.
"""

from __future__ import annotations

import json
import math
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import TRUE, combined, text
from strandline._strandline import _json_rows
from strandline.scan._index import RowIndex
from strandline.scan._row_store import KeyedTable, row_range

if TYPE_CHECKING:
    from strandline.scan._index import Column

# `offset` is a lower bound for the offset of the row's record.
_KEPT = pa.schema({"key": pa.large_binary(), "value": pa.large_binary(), "offset": pa.int64()})


class InvalidKey(ValueError):
    """The view's key does not identify the rows of its result."""

    def __init__(self, problem: str) -> None:
        """Add the advice to a description of the problem."""
        super().__init__(f"{problem}: set key= to the columns that uniquely identify a row")


class Result(NamedTuple):
    """The rows of a query."""

    # The name and DuckDB type of each column.
    columns: list[list[str]]
    # The rows, with each column in the Arrow carrier type for its DuckDB type.
    rows: pa.Table
    # The group of each row, if the view is incremental.
    groups: pa.ChunkedArray | None = None

    def filter(self, mask: Column) -> Result:
        """Return the rows that a mask selects."""
        return Result(self.columns, self.rows.filter(mask), None if self.groups is None else self.groups.filter(mask))


class Changes(NamedTuple):
    """What a refresh must write."""

    # A mask of the result rows that are new or changed, and those rows in encoded form.
    is_changed: pa.ChunkedArray
    upserts: pa.Table
    deleted_keys: pa.ChunkedArray


def json_of(rows: pa.Table) -> pa.Array:
    """Return each row as a JSON object."""
    if not rows.num_columns:
        return pa.repeat(text("{}").cast(pa.large_binary()), rows.num_rows)
    return pa.record_batch(_json_rows(rows))[0]


def column_of(names: list[str], name: str, argument: str) -> str:
    """Return the result column that an argument names, matching case-insensitively as in SQL."""
    for column in names:
        if column.lower() == name.lower():
            return column
    raise ValueError(f"{argument} is {name!r}, but the result has only the columns {', '.join(names)}")


def encoded(result: Result, key: list[str]) -> pa.Table:
    """Return the `key`, the `value` and any `group` of each row. Raises `InvalidKey`."""
    rows = result.rows
    keys = json_of(rows.select([column_of(rows.column_names, name, "key") for name in key]))
    if not key and rows.num_rows > 1:
        raise InvalidKey(f"the query returns {rows.num_rows:,} rows")

    distinct = RowIndex()
    distinct.apply(keys)
    distinct_key_count = distinct.head_count()
    if distinct_key_count < len(keys):
        counts = pc.value_counts(keys)
        duplicate_keys = counts.filter(pc.greater(counts.field("counts"), 1)).field("values")
        raise _duplicate(duplicate_keys[0])

    table = pa.Table.from_arrays([keys, json_of(rows)], ["key", "value"])
    return table if result.groups is None else table.append_column("group", result.groups)


def _duplicate(key: pa.Scalar) -> InvalidKey:
    return InvalidKey(f"multiple result rows have the key {key.as_py().decode():.300}")


class KeptResult:
    """The encoded rows that the view's topic contains, in the order in which they were written."""

    def __init__(self, keys: Column, values: Column, offsets: Column) -> None:
        """Start from the topic's current records. A null value differs from every row."""
        self._table = KeyedTable(_KEPT)
        self._table.upsert(pa.Table.from_arrays([keys, values, offsets], _KEPT.names).cast(_KEPT), keys)

    def rows(self) -> pa.Table:
        """Return all rows."""
        return self._table.store.take(self._table.live_rows())

    def oldest_offset(self) -> int | None:
        """Return an offset before which the topic has no current row, or `None` if the result is empty."""
        row = self._table.index.first_live()
        return None if row is None else int(self._table.store.take(row_range(row, 1))["offset"][0].as_py())

    def changes(self, new: pa.Table, groups: pa.Array | None = None) -> Changes:
        """Compare encoded rows with the rows of these groups, or with all rows. Raises `InvalidKey`."""
        table = self._table
        replaced_rows = table.live_rows() if groups is None else table.index.group_rows(groups)
        old = table.store.take(replaced_rows)

        # For each new row: the stored row with the same key, and that row's position among the replaced rows.
        matching_rows = table.index.find(new["key"])
        positions = table.live_positions(matching_rows) if groups is None else pc.index_in(matching_rows, replaced_rows)
        if positions.null_count > matching_rows.null_count:
            # The key already belongs to a row in another group.
            raise _duplicate(new["key"].filter(pc.and_(matching_rows.is_valid(), positions.is_null()))[0])

        is_changed = pc.not_equal(old["value"].take(positions), new["value"]).fill_null(TRUE)
        deleted_keys = old["key"].slice(0, 0)
        # A replaced row that no new row matches has been deleted.
        if len(matching_rows) - matching_rows.null_count < len(replaced_rows):
            deleted_keys = old["key"].filter(pc.invert(pc.is_in(replaced_rows, matching_rows)))
        return Changes(is_changed, new.filter(is_changed), deleted_keys)

    def delete(self, keys: Column) -> None:
        """Remove the rows with these keys."""
        self._table.delete(keys)

    def upsert(self, new: pa.Table, first_offset: int) -> None:
        """Add encoded rows that are written at or after an offset."""
        rows = pa.Table.from_arrays([new["key"], new["value"], row_range(first_offset, new.num_rows)], schema=_KEPT)
        self._table.upsert(rows, new["key"])

    def assign_groups(self, new: pa.Table) -> None:
        """Record the groups of the encoded rows that were just added."""
        self._table.index.assign_groups(self._table.index.find(new["key"]), new["group"])

    def regroup(self, whole: pa.Table) -> None:
        """Replace the groups of all rows with those of an encoded full result."""
        self._table.index.clear_groups()
        if "group" in whole.column_names:
            self.assign_groups(whole)


def first_difference(incremental_result: pa.Table, full_result: pa.Table) -> str | None:
    """Describe a row in which two encoded results differ by more than floating-point rounding."""
    extra_keys = incremental_result["key"].filter(
        pc.invert(pc.is_in(incremental_result["key"], combined(full_result["key"])))
    )
    if len(extra_keys):
        return f"the full query returns no row for the key {extra_keys[0].as_py().decode():.200}"

    partial_values = incremental_result["value"].take(
        pc.index_in(full_result["key"], combined(incremental_result["key"]))
    )
    differs = pc.not_equal(partial_values, full_result["value"]).fill_null(TRUE)
    for partial, full in zip(partial_values.filter(differs), full_result["value"].filter(differs), strict=True):
        expected = full.as_py().decode()
        if not partial.is_valid:
            return f"only the full query returns the row {expected:.200}"
        actual = partial.as_py().decode()
        if not _is_close(json.loads(actual), json.loads(expected)):
            return f"the full query returns the row {expected:.200}, while its group alone produces {actual:.200}"
    return None


def _is_close(first: Any, second: Any) -> bool:
    if isinstance(first, dict) and isinstance(second, dict):
        return first.keys() == second.keys() and all(_is_close(first[name], second[name]) for name in first)
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(map(_is_close, first, second, strict=True))
    if isinstance(first, float) and isinstance(second, float):
        return math.isclose(first, second, abs_tol=1e-9) or (math.isnan(first) and math.isnan(second))
    return bool(first == second)
