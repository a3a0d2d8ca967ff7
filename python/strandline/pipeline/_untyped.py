"""Handles input fields that have had no value yet, and whose type is therefore unknown.

Such a field has the null type, or is cast to a string if the query requires it. Either type is only a guess, so it must
not affect other fields or become part of an output's registered schema.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa

from strandline._base.times import is_text
from strandline._input.column_types import leaf_types, retyped
from strandline.pipeline._fields import conformed

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._input.column_types import Path

Tables = dict[str, pa.Table]


def untyped_parts(inputs: Tables) -> list[Path]:
    """Return the paths of all null-typed fields. Each path starts with the input's name."""
    return [
        (name, *path)
        for name, table in inputs.items()
        for path, kind in leaf_types(table.schema).items()
        if pa.types.is_null(kind)
    ]


def with_type(inputs: Tables, parts: list[Path], kind: pa.DataType) -> Tables:
    """Return the inputs with the fields at `parts` cast to `kind`."""
    return {
        name: conformed(table, retyped(table.schema, {path[1:] for path in parts if path[0] == name}, kind))
        for name, table in inputs.items()
    }


class TextCasts(NamedTuple):
    """The fields that a query needs as strings, and the query's results with those casts."""

    paths: list[Path]
    results: Tables


def fewest_texts(untyped_paths: list[Path], attempt: Callable[[list[Path]], Tables | None]) -> TextCasts | None:
    """Find a minimal set of fields that the query needs as strings. Return `None` if every attempt fails."""
    # A path starts with its input and column. Try casting all fields, and then one column's fields at a time.
    paths_by_column: dict[Path, list[Path]] = {}
    for path in untyped_paths:
        paths_by_column.setdefault(path[:2], []).append(path)

    for text_paths in [untyped_paths, *(paths_by_column.values() if len(paths_by_column) > 1 else ())]:
        if (results := attempt(text_paths)) is not None:
            break
    else:
        return None

    # A struct may have many null-typed fields, so eliminate them by bisection.
    pending = [text_paths]
    while pending:
        group = pending.pop()
        if (fewer := sorted({*text_paths} - {*group})) and (fewer_results := attempt(fewer)) is not None:
            text_paths = fewer
            results = fewer_results
        elif len(group) > 1:
            pending += [group[len(group) // 2 :], group[: len(group) // 2]]
    return TextCasts(text_paths, results)


def default_types(result: pa.Table, parts: list[Path], has_nan: bool) -> set[str]:
    """Return the result columns whose type may only be the query library's default for null.

    polars and DuckDB treat null as int32. If `has_nan` is true, float and temporal columns are included, because pandas
    uses NaN and NaT for missing values of any type.
    """
    untyped = {path[1] for path in parts}
    names = set()
    for field in result.schema:
        may_be_null_default = field.name in untyped and field.type == pa.int32()
        may_be_nan = has_nan and (pa.types.is_floating(field.type) or pa.types.is_temporal(field.type))
        if may_be_null_default or may_be_nan:
            names.add(field.name)
    return names


def without_types(result: pa.Table, names: set[str], has_texts: bool, typed: set[str]) -> pa.Table:
    """Cast the all-null columns among `names` to the null type.

    If `has_texts` is true, all-null string columns are cast too. Columns in `typed` have a known type in the inputs,
    and keep their types.
    """
    names = names | {field.name for field in result.schema if has_texts and is_text(field.type)}
    empty = {name for name in names - typed if result[name].null_count == len(result)}
    fields = [field.with_type(pa.null()) if field.name in empty else field for field in result.schema]
    return conformed(result, pa.schema(fields))


def without_decimals(result: pa.Table, names: set[str]) -> pa.Table:
    """Cast short decimals in these columns to float64, and integer sums to int64, so that the schema can evolve."""
    for index, field in enumerate(result.schema):
        if field.name in names and pa.types.is_decimal(field.type) and field.type.precision <= sys.float_info.dig:
            # Cast through strings, because a direct decimal cast does not always yield the nearest float.
            result = result.set_column(index, field.name, result[index].cast(pa.string()).cast(pa.float64()))
        elif field.name in names and field.type == pa.decimal128(38, 0):
            # A sum that overflows int64 remains a decimal.
            with suppress(pa.ArrowInvalid):
                result = result.set_column(index, field.name, result[index].cast(pa.int64()))
    return result


def advice(parts: list[Path]) -> str:
    """Return the note to attach to the error of a query that had null-typed fields."""
    names = ", ".join(map(".".join, parts[:10]))
    return (
        f"These fields have no values yet, so their type is null: {names}. Pass schema= to the input to set their "
        "types."
    )
