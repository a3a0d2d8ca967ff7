"""Runs a query whose inputs have parts that have had no value. They have the type null, or are text if it needs that.

Neither type is known to be right, so it must reach no other part, and must not be fixed by the schema of an output.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline.pipeline._fields import conformed, leaf_types, retyped
from strandline.pipeline._times import is_text

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline.pipeline._fields import Path

Tables = dict[str, pa.Table]


def untyped_parts(inputs: Tables) -> list[Path]:
    """Return the paths of the parts with the type null. Each begins with the name of its input."""
    return [
        (name, *path)
        for name, table in inputs.items()
        for path, kind in leaf_types(table.schema).items()
        if pa.types.is_null(kind)
    ]


def with_type(inputs: Tables, parts: list[Path], kind: pa.DataType) -> Tables:
    """Return the inputs with a type for these parts."""
    return {
        name: conformed(table, retyped(table.schema, {path[1:] for path in parts if path[0] == name}, kind))
        for name, table in inputs.items()
    }


def fewest_texts(parts: list[Path], attempt: Callable[[list[Path]], Tables | None]) -> tuple[list[Path], Tables] | None:
    """Return the parts that a query needs as text, and its results; `None` if each attempt fails."""
    columns: dict[Path, list[Path]] = {}
    for path in parts:
        columns.setdefault(path[:2], []).append(path)
    for texts in [parts, *(columns.values() if len(columns) > 1 else ())]:
        if (results := attempt(texts)) is not None:
            break
    else:
        return None
    # An object may have very many such parts, so they are taken away by halves.
    waiting = [texts]
    while waiting:
        group = waiting.pop()
        if (fewer := sorted({*texts} - {*group})) and (found := attempt(fewer)) is not None:
            texts, results = fewer, found
        elif len(group) > 1:
            waiting += [group[len(group) // 2 :], group[: len(group) // 2]]
    return texts, results


def default_types(result: pa.Table, parts: list[Path], has_nan: bool) -> set[str]:
    """Return the columns of a result that have a type which its library makes of null.

    polars and DuckDB compute with null as int32. With `has_nan`, pandas' NaN and NaT are missing values of any type.
    """
    untyped = {path[1] for path in parts}
    return {
        field.name
        for field in result.schema
        if (field.name in untyped and field.type == pa.int32())
        or (has_nan and (pa.types.is_floating(field.type) or pa.types.is_temporal(field.type)))
    }


def without_types(result: pa.Table, names: set[str], has_texts: bool, typed: set[str]) -> pa.Table:
    """Give the type null to those of these columns that have no value; if the query `has_texts`, also to such text.

    The columns that are `typed` in the inputs keep their types.
    """
    names = names | {field.name for field in result.schema if has_texts and is_text(field.type)}
    empty = {name for name in names - typed if result[name].null_count == len(result)}
    return conformed(
        result, pa.schema([field.with_type(pa.null()) if field.name in empty else field for field in result.schema])
    )


def without_decimals(result: pa.Table, names: set[str]) -> pa.Table:
    """Make doubles of the short decimals in these columns, and integers of the sums. A schema can promote those."""
    for index, field in enumerate(result.schema):
        if field.name in names and pa.types.is_decimal(field.type) and field.type.precision <= sys.float_info.dig:
            # Only a cast of their text gives the nearest ones.
            result = result.set_column(index, field.name, result[index].cast(pa.string()).cast(pa.float64()))
        elif field.name in names and field.type == pa.decimal128(38, 0):
            # A sum beyond 64 bits stays a decimal.
            with suppress(pa.ArrowInvalid):
                result = result.set_column(index, field.name, result[index].cast(pa.int64()))
    return result


def advice(parts: list[Path]) -> str:
    """Return the note for the error of a query that had untyped parts."""
    names = ", ".join(map(".".join, parts[:10]))
    return (
        f"These fields have no values yet, so their type is null: {names}. Pass schema= to the input to set their "
        "types."
    )
