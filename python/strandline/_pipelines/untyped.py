"""Runs a query whose inputs have parts that have had no value. They have the type null, or are text if it needs that.

Neither type is known to be right, so it must reach no other part, and must not be fixed by the schema of an output.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline._pipelines.fields import conformed, retyped
from strandline._pipelines.times import is_text

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline._pipelines.fields import Path

Tables = dict[str, pa.Table]


def untyped_parts(inputs: Tables) -> list[Path]:
    """Return the paths of the parts with the type null. Each begins with the name of its input."""

    def within(kind: pa.DataType, path: Path) -> Iterator[Path]:
        if pa.types.is_struct(kind):
            for field in kind:
                yield from within(field.type, (*path, field.name))
        elif pa.types.is_list(kind) or pa.types.is_large_list(kind):
            yield from within(kind.value_type, path)
        elif pa.types.is_null(kind):
            yield path

    return [path for name, table in inputs.items() for path in within(pa.struct(table.schema), (name,))]


def with_type(inputs: Tables, parts: list[Path], kind: pa.DataType) -> Tables:
    """Return the inputs with a type for these parts."""
    return {
        name: conformed(table, retyped(table.schema, {it[1:] for it in parts if it[0] == name}, kind))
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


def without_types(result: pa.Table, inputs: Tables, has_texts: bool, has_nan: bool) -> pa.Table:
    """Give the type null to the columns without a value whose type may come from an untyped part of the inputs.

    The query got such parts as text if it `has_texts`. With `has_nan`, NaN and NaT are missing values of any type.
    """
    untyped = {path[1] for path in untyped_parts(inputs)}
    given = {name for table in inputs.values() for name in table.column_names}

    def is_provisional(field: pa.Field) -> bool:
        if field.name in given:
            return field.name in untyped
        may_be_nan = pa.types.is_floating(field.type) or pa.types.is_temporal(field.type)
        return (has_texts and is_text(field.type)) or (has_nan and may_be_nan)

    empty = {it.name for it in result.schema if result[it.name].null_count == len(result) and is_provisional(it)}
    return conformed(result, pa.schema([it.with_type(pa.null()) if it.name in empty else it for it in result.schema]))


def is_short_decimal(kind: pa.DataType) -> bool:
    """Return whether a type has decimals whose digits a double keeps."""
    return bool(pa.types.is_decimal(kind) and kind.precision <= sys.float_info.dig)


def with_doubles(result: pa.Table, names: set[str]) -> pa.Table:
    """Make doubles of the short decimals in these columns. Only a cast of their text gives the nearest ones."""
    for at, field in enumerate(result.schema):
        if field.name in names and is_short_decimal(field.type):
            result = result.set_column(at, field.name, result[at].cast(pa.string()).cast(pa.float64()))
    return result


def advice(parts: list[Path]) -> str:
    """Return the note for the error of a query that had untyped parts."""
    names = ", ".join(map(".".join, parts[:10]))
    return (
        f"These fields have had no value, so they have the type null: {names}. A schema= of the input gives them one."
    )
