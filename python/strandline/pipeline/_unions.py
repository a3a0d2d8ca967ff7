"""Keeps the fields of an Avro record readable after a new schema version has made the record a union.

The rows of the new version store their values in one struct per branch. The original fields are filled from those.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline.pipeline._fields import is_branch, moved_branches
from strandline.pipeline._specs import PipelineError

if TYPE_CHECKING:
    from collections.abc import Collection


def with_original_fields(table: pa.Table, metadata_columns: Collection[str]) -> pa.Table:
    """Fill each field that predates a union from the field of the same name in the row's branch."""
    fields = [field for field in table.schema if field.name not in metadata_columns]
    if not table.num_rows or not any(moved_branches(pa.struct(fields))):
        return table

    columns = _filled_fields(fields, [table[field.name].combine_chunks() for field in fields])
    for field, cells in zip(fields, columns, strict=True):
        table = table.set_column(table.column_names.index(field.name), field, cells)
    return table


def _filled(cells: Any) -> Any:
    kind = cells.type
    if not any(moved_branches(kind)):
        return cells
    if pa.types.is_struct(kind):
        children = _filled_fields(list(kind), cells.flatten())
        return pa.StructArray.from_arrays(children, fields=list(kind), mask=cells.is_null())

    # Lists and maps have one child array. Copying drops the offset of a slice.
    cells = pa.concat_arrays([cells])
    buffers = cells.buffers()[: kind.num_buffers]
    return pa.Array.from_buffers(kind, len(cells), buffers, children=[_filled(cells.values)])


def _filled_fields(fields: list[pa.Field], columns: list[Any]) -> list[Any]:
    columns = [_filled(cells) for cells in columns]
    branches = {
        field.name: cells
        for field, cells in zip(fields, columns, strict=True)
        if is_branch(field) and pa.types.is_struct(field.type)
    }
    return [
        cells if is_branch(field) else _from_branches(field, cells, branches)
        for field, cells in zip(fields, columns, strict=True)
    ]


def _from_branches(field: pa.Field, cells: Any, branches: dict[str, Any]) -> Any:
    # A field that is named like a record column has a prefix at the top level.
    name = field.name.removeprefix("value.")
    for branch_name, branch in branches.items():
        if name not in branch.type.names:
            continue
        try:
            cells = pc.if_else(branch.is_valid(), pc.struct_field(branch, [name]).cast(field.type), cells)
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError) as error:
            problem = (
                f"a record has become a union, and {branch_name}.{name} does not fit its earlier type {field.type}"
            )
            advice = "call reset(start=...) with a position after the schema change, and read the branches by name"
            raise PipelineError(f"{problem}: {advice}") from error
    return cells
