"""Encodes the result of a query, and finds its differences from the last one. It has no I/O.

Two rows are the same if their JSON is. A *group* is the hash of a row's `by` columns: if two values have one hash, a
step only computes more rows than it needs.
"""

from __future__ import annotations

import json
import math
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import TRUE, combined, integer, null, text
from strandline._strandline import _json_rows

_ENCODED = pa.schema({"key": pa.large_binary(), "value": pa.large_binary(), "group": pa.uint64()})
# The kept rows are copied together when they are in so many parts.
_MAX_CHUNKS = 200
_NO_GROUP = integer(0).cast(pa.uint64())


class Result(NamedTuple):
    """The rows of a query."""

    # The name and DuckDB's type of each column.
    columns: list[list[str]]
    # The rows, in the carriers of those types.
    rows: pa.Table
    # The group of each row; `None` without `by`.
    groups: pa.ChunkedArray | None


class Changes(NamedTuple):
    """What a step must write."""

    # For each row of the result, whether it is new or has changed.
    is_changed: pa.ChunkedArray
    # The keys of the rows that are gone.
    deleted_keys: pa.ChunkedArray


def json_of(rows: pa.Table) -> pa.Array:
    """Return each row as a JSON object."""
    if not rows.num_columns:
        return pa.repeat(text("{}").cast(pa.large_binary()), rows.num_rows)
    return pa.record_batch(_json_rows(rows))[0]


def column_of(names: list[str], name: str, argument: str) -> str:
    """Return the column of a result that an argument names. Case does not matter, as in SQL."""
    for column in names:
        if column.lower() == name.lower():
            return column
    raise ValueError(f"{argument} is {name!r}, but the result has only the columns {', '.join(names)}")


def encoded(result: Result, key: list[str]) -> pa.Table:
    """Return the `key`, the `value` and the `group` of each row. Refuses a result in which two rows have one key."""
    rows = result.rows
    keys = json_of(rows.select([column_of(rows.column_names, name, "key") for name in key]))
    if not key and rows.num_rows > 1:
        raise ValueError(f"its result has {rows.num_rows:,} rows: give key= the columns that identify a row")
    if pc.count_distinct(keys).as_py() < len(keys):
        counts = pc.value_counts(keys)
        repeated = counts.filter(pc.greater(counts.field("counts"), 1)).field("values")[0].as_py().decode()
        raise ValueError(f"several rows of its result have the key {repeated:.300}: key= must identify a row")
    groups = pa.repeat(_NO_GROUP, len(keys)) if result.groups is None else result.groups
    return pa.table([keys, json_of(rows), groups], schema=_ENCODED)


def from_topic(keys: pa.ChunkedArray, values: pa.ChunkedArray | pa.Array) -> pa.Table:
    """Return the rows that a topic has, as `encoded` does. Their groups are unknown. A null equals no value."""
    groups = pa.repeat(_NO_GROUP, len(keys))
    return pa.table([keys.cast(pa.large_binary()), values.cast(pa.large_binary()), groups], schema=_ENCODED)


def _old_values(old: pa.Table, new: pa.Table) -> pa.ChunkedArray:
    """Return the old value of each new row, or null."""
    return old["value"].take(pc.index_in(new["key"], combined(old["key"])))


def _changes(old: pa.Table, new: pa.Table) -> Changes:
    is_changed = pc.not_equal(_old_values(old, new), new["value"]).fill_null(TRUE)
    is_deleted = pc.invert(pc.is_in(old["key"], combined(new["key"])))
    return Changes(is_changed, old["key"].filter(is_deleted))


class KeptResult:
    """The encoded rows that the view's topic has."""

    def __init__(self, rows: pa.Table) -> None:
        """Create it with the result of `from_topic`."""
        # A row whose group is null was replaced. Dropping it at once would copy all others in each step.
        self._rows = rows

    def rows(self) -> pa.Table:
        """Return the rows."""
        if self._rows["group"].null_count:
            self._rows = self._rows.filter(self._rows["group"].is_valid())
        return self._rows

    def replace_all(self, new: pa.Table) -> Changes:
        """Take the whole result, and return the differences."""
        changes = _changes(self.rows(), new)
        self._rows = new
        return changes

    def replace_groups(self, groups: pa.Array, new: pa.Table) -> Changes:
        """Take the rows of some groups, and return the differences."""
        is_replaced = pc.is_in(self._rows["group"], groups)
        changes = _changes(self._rows.filter(is_replaced), new)
        remaining = pc.if_else(is_replaced, null(pa.uint64()), self._rows["group"])
        self._rows = pa.concat_tables([self._rows.set_column(2, _ENCODED.field("group"), remaining), new])
        if remaining.null_count > len(remaining) // 2 or remaining.num_chunks > _MAX_CHUNKS:
            self._rows = self.rows().combine_chunks()
        return changes


def first_difference(in_parts: pa.Table, whole: pa.Table) -> str | None:
    """Describe a row in which two encoded results differ by more than the order of a sum of floats explains."""
    changes = _changes(in_parts, whole)
    if len(changes.deleted_keys):
        return f"the whole query has no row for the key {changes.deleted_keys[0].as_py().decode():.200}"
    changed = whole.filter(changes.is_changed)
    for old, new in zip(_old_values(in_parts, changed), changed["value"], strict=True):
        right = new.as_py().decode()
        if not old.is_valid:
            return f"only the whole query has the row {right:.200}"
        if not _is_close(json.loads(old.as_py()), json.loads(right)):
            return f"the whole query has the row {right:.200}, and its group alone gives {old.as_py().decode():.200}"
    return None


def _is_close(first: Any, second: Any) -> bool:
    if isinstance(first, dict) and isinstance(second, dict):
        return first.keys() == second.keys() and all(_is_close(first[name], second[name]) for name in first)
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(map(_is_close, first, second))
    if isinstance(first, float) and isinstance(second, float):
        return math.isclose(first, second, abs_tol=1e-9) or (math.isnan(first) and math.isnan(second))
    return bool(first == second)
