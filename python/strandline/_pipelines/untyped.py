"""Runs a query whose inputs have parts that have had no value. They have the type null, or are text if it needs that.

Neither type is known to be right, so it must reach no other part, and must not be fixed by the schema of an output.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pyarrow as pa

from strandline._pipelines.fields import conformed, retyped
from strandline._pipelines.times import is_text
from strandline._sending.frames import had_nan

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


def with_texts(inputs: Tables, parts: list[Path]) -> Tables:
    """Return the inputs with text for these parts."""
    return {
        name: conformed(table, retyped(table.schema, {it[1:] for it in parts if it[0] == name}, pa.string()))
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


def without_types(result: pa.Table, inputs: Tables, has_texts: bool, value_format: str) -> pa.Table:
    """Give the type null to the columns without a value whose type may come from an untyped part of the inputs."""
    untyped = {path[1] for path in untyped_parts(inputs)}
    given = {name for table in inputs.values() for name in table.column_names}

    def is_provisional(field: pa.Field) -> bool:
        if field.name in given:
            return field.name in untyped
        # pandas has NaN for a missing value of any type. A JSON Schema that cannot change would make text of null.
        return (has_texts and is_text(field.type)) or (had_nan(field) and value_format != "json-schema")

    empty = {it.name for it in result.schema if result[it.name].null_count == len(result) and is_provisional(it)}
    return conformed(result, pa.schema([it.with_type(pa.null()) if it.name in empty else it for it in result.schema]))


def advice(parts: list[Path]) -> str:
    """Return the note for the error of a query that had untyped parts."""
    names = ", ".join(map(".".join, parts[:10]))
    return (
        f"These fields have had no value, so they have the type null: {names}. A schema= of the input gives them one."
    )
