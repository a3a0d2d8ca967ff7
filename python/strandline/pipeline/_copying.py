"""Makes a row that passes through a pipeline keep its record's fields unchanged, along with its key.

An input's record columns are marked, so that `*` can omit them. Two kinds of hidden columns travel through `*` with
each row: the record key, and the original text of each parsed field.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

if TYPE_CHECKING:
    from collections.abc import Collection

# The prefix of hidden columns. Unlike internal columns, they stay with a row until the query has run.
_HIDDEN = "\x1fcopy of "
RECORD_KEY = _HIDDEN + "the key"
ORIGINAL = _HIDDEN + "field "
_RECORD_MARK = b"strandline.record"


def record_columns(table: pa.Table) -> list[str]:
    """Return the names of the marked columns."""
    return [field.name for field in table.schema if _RECORD_MARK in (field.metadata or ())]


def with_marks(table: pa.Table, names: Collection[str]) -> pa.Table:
    """Mark exactly these columns as record columns."""
    for name in {*names} ^ {*record_columns(table)}:
        index = table.column_names.index(name)
        field = table.field(index).with_metadata({_RECORD_MARK: b""} if name in names else {})
        table = table.set_column(index, field, table[index])
    return table


def without_hidden(table: pa.Table, kept: Collection[str] = ()) -> pa.Table:
    """Drop the hidden columns, except the first with each of the names in `kept`."""
    names = table.column_names
    is_kept = [not name.startswith(_HIDDEN) or (name in kept and name not in names[:i]) for i, name in enumerate(names)]
    return table.select([index for index in range(len(names)) if is_kept[index]])


def value_columns(result: pa.Table) -> list[str]:
    """Return the columns of a result that may be written to the record value."""
    excluded = {RECORD_KEY, *record_columns(result)}
    return [name for name in result.column_names if name not in excluded]


def without_starred(
    result: pa.Table, names: Collection[str], selected: Collection[str], kept: Collection[str]
) -> pa.Table:
    """Drop the copies of these record columns that `*` supplied. Those in `kept` are marked instead."""
    marked = []
    for name in names:
        positions = result.schema.get_all_field_indices(name)
        if name in kept and name not in selected and positions:
            marked.append(name)
        for position in reversed(positions[:-1] if name in selected or name in kept else positions):
            result = result.remove_column(position)
    return with_marks(result, marked)


def without_passed(result: pa.Table, inputs: list[pa.Table], kept: Collection[str], *, has_key: bool) -> pa.Table:
    """Treat a function's result like `*` if it has all record columns of an input. Changed columns stay values.

    The columns in `kept` are marked instead of dropped. Unless the output `has_key`, rows keep their record keys.
    """
    passed = [table for table in inputs if {*record_columns(table)} <= {*result.column_names}]
    cells_by_name: dict[str, list[pa.Array]] = {}
    for table in passed:
        for name in record_columns(table):
            cells_by_name.setdefault(name, []).append(table[name])
    unchanged = {name for name, cells in cells_by_name.items() if _is_among(result[name], cells)}

    for name in () if has_key else sorted(unchanged & {"key", "record:key"})[-1:]:
        key_type = cells_by_name[name][0].type
        if key_type in (pa.binary(), pa.large_binary(), pa.string(), pa.large_string()):
            result = result.append_column(RECORD_KEY, result[name].cast(pa.large_binary()))
        else:
            # The bytes of a decoded key are unknown, so it can only stay in the value.
            unchanged.remove(name)
    return without_starred(result, unchanged, selected=(), kept=kept)


def _is_among(cells: pa.ChunkedArray, originals: list[pa.ChunkedArray]) -> bool:
    """Return whether a column has the type of the `originals`, in any layout, and no other values."""
    kind = originals[0].type
    if cells.type != pa.null() and str(cells.type).removeprefix("large_") != str(kind).removeprefix("large_"):
        return False
    with suppress(pa.ArrowException):
        cells = cells.cast(kind)
        known = pa.chunked_array([chunk for column in originals for chunk in column.chunks], kind)
        return bool(cells.equals(known) or pc.all(pc.is_in(cells, known), min_count=0).as_py())
    return False


def with_originals(result: pa.Table) -> pa.Table:
    """Replace each parsed column that has a hidden copy with its original text."""
    for index, name in enumerate(result.column_names):
        # In an outer join, the column can also have values from an input without the copy.
        if ORIGINAL + name in result.column_names and result[ORIGINAL + name].null_count <= result[index].null_count:
            result = result.set_column(index, name, result[ORIGINAL + name])
    return without_hidden(result, [RECORD_KEY])
