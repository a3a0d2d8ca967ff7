"""Offers other types for fields that have only been null, which are inferred as text for lack of evidence."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations, islice, product
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline.scan._tracked_table import TrackedTable

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from strandline._sql.syntax import Name

# A table, followed by the names of a column and of its nested fields.
type _FieldPath = tuple[Name, *tuple[str, ...]]

_TYPES = (pa.timestamp("us", "UTC"), pa.float64())
# Enough for every combination of types for five fields.
_MAX_ALTERNATIVES = 250


def alternatives(tables: Mapping[Name, Any], referenced: Collection[str]) -> Iterator[dict[Name, Any]]:
    """Yield the tables with other types for the `referenced` null fields, starting with the fewest changes."""
    rows = {name: table.rows if isinstance(table, TrackedTable) else table for name, table in tables.items()}
    held_rows = {name: table for name, table in rows.items() if isinstance(table, pa.Table)}
    lowercase_names = {name.lower() for name in referenced}
    paths: list[_FieldPath] = []
    for name, table in held_rows.items():
        for column_name, column in zip(table.column_names, table.columns, strict=True):
            paths += _null_paths((name, column_name), column, lowercase_names)

    for types in islice(_assignments(paths), _MAX_ALTERNATIVES):
        retyped = dict(tables)
        for name in {path[0] for path in types}:
            table = held_rows[name]
            table = table.cast(pa.schema(_retyped((name, field.name), field, types) for field in table.schema))
            retyped[name] = replace(tables[name], rows=table) if isinstance(tables[name], TrackedTable) else table
        yield retyped


def _null_paths(path: _FieldPath, column: pa.ChunkedArray, names: Collection[str]) -> Iterator[_FieldPath]:
    if pa.types.is_struct(column.type):
        for field in column.type:
            yield from _null_paths((*path, field.name), pc.struct_field(column, [field.name]), names)
    elif column.type == pa.string() and column.null_count == len(column) and str(path[-1]).lower() in names:
        yield path


def _assignments(paths: list[_FieldPath]) -> Iterator[dict[_FieldPath, pa.DataType]]:
    for count in range(1, len(paths) + 1):
        for changed, types in product(combinations(paths, count), product(_TYPES, repeat=count)):
            yield dict(zip(changed, types, strict=True))


def _retyped(path: _FieldPath, field: pa.Field, types: Mapping[_FieldPath, pa.DataType]) -> pa.Field:
    if pa.types.is_struct(field.type):
        return field.with_type(pa.struct([_retyped((*path, child.name), child, types) for child in field.type]))
    return field.with_type(types.get(path, field.type))
