"""Validates the tables passed to and returned by DuckDB, including their nested fields."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import as_table
from strandline._base.optional import needs
from strandline._sending import duck
from strandline.pipeline._specs import RECORD_COLUMNS, PipelineError
from strandline.scan._arrays import alike_names, has, parts_of, replaced

if TYPE_CHECKING:
    from collections.abc import Iterator


def for_sql(name: str, table: pa.Table, used_columns: frozenset[str] | None) -> pa.Table:
    """Return an input table for DuckDB, and raise if two of its names differ only in case.

    Nested names are checked only in `used_columns`, or in all columns if that is `None`. A record column is
    dropped if its name differs only in case from a field.
    """
    shadowed = {column.lower() for column in table.column_names if not column.islower()}.intersection(RECORD_COLUMNS)
    table = table.select([column for column in table.column_names if column not in shadowed])

    # Check the top-level names of unread columns too, because DuckDB could rename a duplicate to a used name.
    fields = [
        field if used_columns is None or field.name.lower() in used_columns else field.with_type(pa.null())
        for field in table.schema
    ]
    for first, other in alike_names(fields):
        advice = "rename one with columns=" if other in table.column_names else "exclude one with schema="
        raise PipelineError(
            f"input {name!r} has the columns {first} and {other}, which SQL treats as the same name: {advice}"
        )

    for field in fields:
        if _loses_nanoseconds(field.type):
            try:
                table[field.name].cast(pa.timestamp("us", field.type.tz))
            except pa.ArrowInvalid:
                problem = f"column {field.name!r} of input {name!r} has nanoseconds, which this DuckDB version drops"
                raise PipelineError(f"{problem}: upgrade to DuckDB 2.0 or later, or use a Python function") from None
    return table


def _loses_nanoseconds(kind: pa.DataType) -> bool:
    """Return whether the installed DuckDB reads this type in microseconds, although it has nanoseconds."""
    has_zone_and_nanos = pa.types.is_timestamp(kind) and kind.unit == "ns" and kind.tz is not None
    return has_zone_and_nanos and needs("duckdb", "a SQL pipeline").__version__.startswith("1.")


def _leaves(cells: pa.Array) -> Iterator[pa.Array]:
    """Yield the leaf arrays of a nested array."""
    if pa.types.is_map(cells.type):
        cells = cells.cast(pa.list_(cells.type.field(0)))
    if pa.types.is_union(cells.type):
        parts = [cells.field(index) for index in range(cells.type.num_fields)]
    elif pa.types.is_nested(cells.type):
        parts = parts_of(cells) if pa.types.is_struct(cells.type) else [cells.flatten()]
    else:
        yield cells
        return

    for part in parts:
        yield from _leaves(part)


def _is_infinite(cells: pa.Array) -> bool:
    """Return whether a date or timestamp array contains infinity, which DuckDB exports as the largest integer."""
    if not pa.types.is_timestamp(cells.type) and not pa.types.is_date(cells.type):
        return False
    bits = cells.type.bit_width
    bounds = pc.min_max(cells.view(pa.int32() if bits == 32 else pa.int64())).as_py()
    return 2 ** (bits - 1) - 1 in (bounds["max"], -(bounds["min"] or 0))


def _has_null_key_type(kind: pa.DataType) -> bool:
    """Return whether a type is a map with null-typed keys, which makes some pyarrow functions abort the process."""
    return bool(pa.types.is_map(kind) and pa.types.is_null(kind.key_type))


def _with_text_keys(maps: pa.Array) -> pa.Array:
    cells: list[Any] = [[] if is_valid else None for is_valid in maps.is_valid().to_pylist()]
    return pa.array(cells, pa.map_(pa.string(), maps.type.item_type))


def narrowed(arrow_type: pa.DataType, duckdb_type: Any) -> pa.DataType:
    """Return `arrow_type` with int64 in place of each decimal that is a HUGEINT in `duckdb_type`."""
    if not has(arrow_type, pa.types.is_decimal):
        return arrow_type
    if duckdb_type.id == "hugeint":
        return pa.int64()

    children = duck.children(duckdb_type)
    if pa.types.is_struct(arrow_type):
        pairs = zip(arrow_type, children, strict=True)
        return pa.struct([field.with_type(narrowed(field.type, child)) for field, child in pairs])
    if pa.types.is_map(arrow_type):
        return pa.map_(narrowed(arrow_type.key_type, children[0]), narrowed(arrow_type.item_type, children[1]))
    if duckdb_type.id in ("list", "array"):
        item_type = narrowed(arrow_type.value_type, children[0])
        if item_type != arrow_type.value_type:
            return pa.list_(item_type)
    return arrow_type


def durations(column: str, advice: str, cells: Any) -> pa.Array:
    """Convert intervals to durations. Raise if an interval has a month component."""
    intervals = cells.to_pylist()
    if any(interval and interval.months for interval in intervals):
        raise PipelineError(f"column {column!r} has intervals with months, which {advice}")
    micros = [interval and interval.days * 86_400_000_000 + interval.nanoseconds // 1000 for interval in intervals]
    return pa.array(micros, pa.duration("us"))


def relation_to_table(relation: Any, is_protobuf: bool) -> pa.Table:
    """Convert a DuckDB relation to a table. Raise if the Arrow export would change its values."""
    kinds = relation.types
    for column, kind in zip(relation.columns, kinds, strict=True):
        for message in duck.wrong_exports(column, kind):
            raise PipelineError(message)
    table = replaced(as_table(relation), _has_null_key_type, _with_text_keys)
    for column, cells in zip(table.column_names, table.columns, strict=True):
        if any(_is_infinite(leaf) for chunk in cells.chunks for leaf in _leaves(chunk)):
            message = f"column {column!r} has an infinite date or timestamp, which only DuckDB supports"
            raise PipelineError(f"{message}: replace it with null, or cast it to VARCHAR")
    return _for_protobuf(table, kinds) if is_protobuf else table


def _for_protobuf(table: pa.Table, kinds: list[Any]) -> pa.Table:
    """Convert the types that Protobuf lacks. `kinds` are the DuckDB types of the columns."""
    # DuckDB sums integers as 128-bit HUGEINT, which Protobuf does not support.
    fields = [field.with_type(narrowed(field.type, kind)) for field, kind in zip(table.schema, kinds, strict=True)]
    table = table.cast(pa.schema(fields))
    for index, name in enumerate(table.column_names):
        convert = partial(durations, name, "Protobuf does not support: cast it to VARCHAR")
        column = replaced(table.select([index]), pa.types.is_interval, convert)
        table = table.set_column(index, column.field(0), column[0])
    return table
