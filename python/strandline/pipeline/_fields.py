"""Unifies the schemas of an input's batches, which are read at different times and may have different fields."""

from __future__ import annotations

import warnings
from contextlib import suppress
from functools import reduce
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.times import is_text
from strandline._input.column_types import became_text, leaf_types, leaves, paths, retyped
from strandline._sending.frames import written
from strandline._strandline import _join_types
from strandline.pipeline._specs import RECORD_COLUMNS
from strandline.scan._arrays import parts_of

if TYPE_CHECKING:
    from collections.abc import Iterator

# Limits on the fields added after the first sample, per column and in total. A JSON object used as a map would
# otherwise add fields without bound.
MAX_ADDED = 1000
MAX_ADDED_IN_ALL = 3000
_NO_COMMON_TYPE = (pa.ArrowTypeError, pa.ArrowInvalid, pa.ArrowNotImplementedError)


def column_names(fields: list[str]) -> list[str]:
    """Return the names of these value fields in a scan of `RECORD_FIRST_COLUMNS`."""
    taken = dict.fromkeys(RECORD_COLUMNS)
    for name in fields:
        column = name
        while column in taken:
            column = f"value.{column}"
        taken[column] = None
    return list(taken)[len(RECORD_COLUMNS) :]


def at_path(table: pa.Table, path: str) -> Any:
    """Return the column or nested field at a dotted path such as `meta.at`, or `None` if it does not exist.

    The longest matching name is tried first at each level, so a field with a dot in its name takes precedence.
    """
    return _within(dict(zip(table.column_names, table.columns, strict=True)), path)


def _within(columns: dict[str, Any], path: str) -> Any:
    prefixes = [name for name in columns if f"{path}.".startswith(f"{name}.")]
    for name in sorted(prefixes, key=len, reverse=True):
        cells = columns[name]
        if name == path:
            return cells
        if pa.types.is_struct(cells.type):
            children = {field.name: pc.struct_field(cells, [index]) for index, field in enumerate(cells.type)}
            if (nested := _within(children, path[len(name) + 1 :])) is not None:
                return nested
    return None


def moved_branches(kind: pa.DataType, prefix: str = "") -> Iterator[str]:
    """Yield the branch paths of each Avro union whose struct also holds fields from when it was a plain record."""
    fields = [kind.field(index) for index in range(kind.num_fields)]
    branches = [prefix + field.name for field in fields if is_branch(field)]
    if len(branches) < len(fields):
        yield from branches

    for field in fields:
        yield from moved_branches(field.type, f"{prefix}{field.name}." if pa.types.is_struct(kind) else prefix)


def joined(known: pa.DataType, found: pa.DataType, fixed: pa.DataType | None = None, grows: bool = True) -> pa.DataType:
    """Return a type that can represent the values of both `known` and `found`.

    Leaf fields with a non-null type in `fixed` keep their `known` type, except that times gain precision. If `grows` is
    false, structs gain no fields.
    """
    if pa.types.is_null(known) or pa.types.is_null(found) or known == found:
        return found if pa.types.is_null(known) else known

    if pa.types.is_struct(known) and pa.types.is_struct(found):
        found_fields = {field.name: field for field in found}
        fixed_types = (
            {field.name: field.type for field in fixed} if fixed is not None and pa.types.is_struct(fixed) else {}
        )
        known_fields = [
            field.with_type(
                joined(field.type, found_fields.pop(field.name, field).type, fixed_types.get(field.name), grows)
            )
            for field in known
        ]
        return pa.struct([*known_fields, *(found_fields.values() if grows else ())])

    if pa.types.is_list(known) and pa.types.is_list(found):
        fixed_item = fixed.value_type if fixed is not None and pa.types.is_list(fixed) else None
        return pa.list_(joined(known.value_type, found.value_type, fixed_item, grows))

    if _is_more_precise_time(found, known):
        return found
    if fixed is not None and not pa.types.is_null(fixed):
        return known

    if (serialized := _join_types(pa.schema({"known": known, "found": found}).serialize().to_pybytes())) is not None:
        return pa.ipc.read_schema(pa.py_buffer(serialized)).field(0).type
    # Fall back to pyarrow for the types that the native join does not support, such as large_string.
    with suppress(*_NO_COMMON_TYPE):
        schemas = [pa.schema({"": kind}) for kind in (known, found)]
        return pa.unify_schemas(schemas, promote_options="permissive").field(0).type
    return pa.string()


def _is_more_precise_time(kind: pa.DataType, other: pa.DataType) -> bool:
    if not pa.types.is_timestamp(kind):
        return False
    return bool(other == pa.date32() or (kind.unit == "ns" and other == pa.timestamp("us", kind.tz)))


class GrownStruct(NamedTuple):
    """A struct type with new fields, and the reason for each column that lacks some of its new fields."""

    struct: pa.StructType
    omission_reasons: dict[str, str]


def grown(known: pa.StructType, found: pa.StructType, fixed: pa.StructType) -> GrownStruct:
    """Return the `joined` struct, subject to the limits on new fields.

    `fixed` is the schema of the first sample, against which new fields are counted. The result includes the reason for
    each limit that was reached.
    """
    sampled_field_counts = {field.name: len([*paths([field])]) for field in fixed}

    def added_count(column: pa.Field) -> int:
        return len([*paths([column])]) - sampled_field_counts.get(column.name, 0)

    with_new_fields = joined(known, found, fixed)
    without_new_fields = joined(known, found, fixed, grows=False)
    columns_at_limit = {}
    for old, new in zip(without_new_fields, with_new_fields, strict=False):
        if old != new and added_count(new) > MAX_ADDED:
            columns_at_limit[old.name] = old

    limited = pa.struct([columns_at_limit.get(field.name, field) for field in with_new_fields])
    if sum(map(added_count, limited)) > MAX_ADDED_IN_ALL:
        kept_fields = {*without_new_fields}
        incomplete = [field.name for field in with_new_fields if field not in kept_fields]
        reason = f"its values have more than {MAX_ADDED_IN_ALL} new fields"
        return GrownStruct(without_new_fields, dict.fromkeys(incomplete, reason))
    return GrownStruct(limited, {name: f"{name} has more than {MAX_ADDED} new fields" for name in columns_at_limit})


def mixed_type_fields(known: pa.Schema | None, found: pa.Schema, both: pa.Schema) -> set[str]:
    """Return the mixed-type fields that are strings in the joined schema `both`.

    A field has mixed types if it has a non-string type in `known` or `found`, or if the scan marked it as JSON.
    """
    json_columns = {field.name for field in found if _has_json(field.metadata or {})}
    text_columns = {path[0] for path, kind in leaf_types(both).items() if is_text(kind)}
    return became_text(known or both, both) | became_text(found, both) | (json_columns & text_columns)


def _has_json(marks: dict[bytes, bytes]) -> bool:
    """Return whether a field's metadata marks it as containing JSON; see `src/formats/codecs/json_schema/marks.rs`."""
    is_untyped = marks.get(b"strandline.json") in (b"untyped", b"inferred")
    return is_untyped or marks.get(b"strandline.json.places", b"null") != b"null"


def with_zone(fields: pa.Schema, zone: str | None) -> pa.Schema:
    """Give each naive or UTC timestamp field a zone, in which a scan then reads the strings without an offset."""
    for path, kind in leaf_types(fields).items() if zone is not None else ():
        if pa.types.is_timestamp(kind) and kind.tz in (None, "UTC"):
            fields = retyped(fields, [path], pa.timestamp(kind.unit, zone))
    return fields


def as_inferred(shown: pa.Field, inferred: pa.Field) -> pa.Field:
    """Return a scan's field with its inferred null types and Avro union branch metadata restored."""
    kind = inferred.type if pa.types.is_null(inferred.type) else shown.type
    if pa.types.is_struct(kind):
        kind = pa.struct([*map(as_inferred, kind, inferred.type, strict=False)])
    elif pa.types.is_list(kind):
        kind = pa.list_(as_inferred(kind.value_field, inferred.type.value_field))
    return (inferred.with_name(shown.name) if is_branch(inferred) else shown).with_type(kind)


def is_branch(field: pa.Field) -> bool:
    """Return whether a field is a branch of an Avro union."""
    return b"avro.branch" in (field.metadata or ())


def conformed(table: pa.Table, schema: pa.Schema) -> pa.Table:
    """Cast a table to a schema with the same columns."""
    for index, field in enumerate(schema):
        if field.type != table.field(index).type:
            chunks = [_cast_to_wider(chunk, field.type) for chunk in table[index].chunks]
            converted_field = table.field(index).with_type(field.type)
            table = table.set_column(index, converted_field, pa.chunked_array(chunks, field.type))
    return table


def _cast_to_wider(cells: Any, target_type: pa.DataType) -> Any:
    """Cast an array to a wider type, recursively. Missing struct fields become null."""
    if cells.type == target_type:
        return cells
    if cells.null_count == len(cells):
        return pa.nulls(len(cells), target_type)

    if pa.types.is_struct(target_type):
        children = dict(zip(cells.type.names, parts_of(cells), strict=True))
        parts = [_cast_to_wider(children.get(field.name, pa.nulls(len(cells))), field.type) for field in target_type]
        return pa.StructArray.from_arrays(parts, fields=list(target_type), mask=cells.is_null())

    if pa.types.is_list(target_type) or pa.types.is_large_list(target_type):
        # Copy the array, because Arrow cannot combine a null mask with the offsets of a slice.
        cells = pa.concat_arrays([cells])
        items = _cast_to_wider(cells.values, target_type.value_type)
        return type(cells).from_arrays(cells.offsets, items, type=target_type, mask=cells.is_null())

    if is_text(target_type) and (pa.types.is_nested(cells.type) or "binary" in str(cells.type)):
        return pa.array([None if cell is None else written(cell) for cell in cells.to_pylist()], target_type)
    return cells.cast(target_type)


def concat(tables: list[pa.Table]) -> pa.Table:
    """Concatenate tables of one input, adding and widening columns as needed. Incompatible types become strings."""
    with suppress(pa.ArrowInvalid):
        return pa.concat_tables(tables)

    types_by_column: dict[str, list[pa.DataType]] = {}
    for table in tables:
        for field in table.schema:
            types_by_column.setdefault(field.name, []).append(field.type)

    for name, column_types in types_by_column.items():
        if len(distinct := dict.fromkeys(column_types)) > 1:
            common_type = reduce(joined, distinct)
            try:
                common_type = _lossless_type(common_type, name, tables)
                tables = [_with_type(table, name, common_type) for table in tables]
            except _NO_COMMON_TYPE:
                tables = [_with_type(table, name, pa.string()) for table in tables]
    return pa.concat_tables(tables, promote_options="default")


def _lossless_type(common_type: pa.DataType, name: str, tables: list[pa.Table]) -> pa.DataType:
    """Return `common_type` with string in place of each leaf type that cannot represent all of the column's values."""
    column = pa.schema({name: common_type})
    types_by_path = leaf_types(column)
    lossy_paths = set()

    for table in tables:
        if name not in table.column_names or table[name].type == common_type:
            continue
        for path, cells in (leaf for chunk in table[name].chunks for leaf in leaves(chunk, (name,))):
            try:
                _cast_to_wider(cells, types_by_path.get(path, cells.type))
            except _NO_COMMON_TYPE:
                lossy_paths.add(path)

    for path in sorted(lossy_paths):
        warnings.warn(
            f"{'.'.join(path)} is read as text because {types_by_path[path]} cannot represent all its values",
            stacklevel=1,
        )
    return retyped(column, lossy_paths, pa.string()).field(0).type


def _with_type(table: pa.Table, name: str, kind: pa.DataType) -> pa.Table:
    fields = [field.with_type(kind) if field.name == name else field for field in table.schema]
    return conformed(table, pa.schema(fields))
