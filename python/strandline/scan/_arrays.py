"""Helpers to find and replace Arrow types that a library does not support, including in nested columns."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

_WITHOUT_VIEWS = {pa.string_view(): pa.large_string(), pa.binary_view(): pa.large_binary()}


def has(data_type: pa.DataType, test: Callable[[pa.DataType], bool]) -> bool:
    """Return whether `test` is true for a type or any of its nested types."""
    if pa.types.is_dictionary(data_type):
        children = [data_type.value_type]
    else:
        children = [data_type.field(index).type for index in range(data_type.num_fields)]
    return test(data_type) or any(has(child, test) for child in children)


def parts_of(structs: pa.StructArray) -> list[pa.Array]:
    """Return the child arrays of a struct array. Unlike `flatten`, this does not abort the process on a union."""
    unions = [pa.types.is_union(field.type) for field in structs.type]
    if not any(unions):
        return [*structs.flatten()]
    return [
        structs.field(index) if is_union else pc.struct_field(structs, [index]) for index, is_union in enumerate(unions)
    ]


def replaced(data: pa.Table, test: Callable[[pa.DataType], bool], change: Callable[[pa.Array], pa.Array]) -> pa.Table:
    """Apply `change` to every array in the table, at any depth, whose type satisfies `test`."""
    for index, field in enumerate(data.schema):
        if has(field.type, test):
            chunks = data[index].chunks or [pa.nulls(0, field.type)]
            column = pa.chunked_array([_replaced_array(chunk, test, change) for chunk in chunks])
            data = data.set_column(index, field.with_type(column.type), column)
    return data


def _replaced_array(
    array: pa.Array, test: Callable[[pa.DataType], bool], change: Callable[[pa.Array], pa.Array]
) -> pa.Array:
    """Apply `change` to each nested array whose type passes `test`, and rebuild the arrays around it."""
    data_type = array.type
    if test(data_type):
        return change(array)
    if not has(data_type, test):
        return array

    recurse = partial(_replaced_array, test=test, change=change)
    if pa.types.is_dictionary(data_type):
        return pa.DictionaryArray.from_arrays(array.indices, recurse(array.dictionary), ordered=data_type.ordered)
    if pa.types.is_fixed_size_list(data_type):
        return recurse(array.cast(pa.list_(data_type.value_field)))

    mask = array.is_null()
    if pa.types.is_struct(data_type):
        children = [recurse(child) for child in parts_of(array)]
        return pa.StructArray.from_arrays(children, [field.name for field in data_type], mask=mask)

    # Copy the offsets, because Arrow cannot combine a null mask with the offsets of a slice.
    offsets = pc.add(array.offsets, pa.scalar(0, array.offsets.type))
    if pa.types.is_map(data_type):
        return pa.MapArray.from_arrays(offsets, recurse(array.keys), recurse(array.items), mask=mask)
    return type(array).from_arrays(offsets, recurse(array.values), mask=mask)


def nested_fields(fields: Iterable[pa.Field], parent: str = "") -> Iterator[tuple[str, pa.Field]]:
    """Yield each field at any depth, after the path of its parent, which is empty or ends with a dot."""
    for field in fields:
        yield parent, field
        yield from nested_fields(map(field.type.field, range(field.type.num_fields)), f"{parent}{field.name}.")


def alike_names(fields: Iterable[pa.Field]) -> Iterator[tuple[str, str]]:
    """Yield the paths of each pair of fields whose names differ only in case, which DuckDB treats as equal."""
    seen: dict[tuple[str, str], str] = {}
    for parent, field in nested_fields(fields):
        if (first := seen.setdefault((parent, field.name.lower()), field.name)) != field.name:
            yield parent + first, parent + field.name


def is_view(data_type: pa.DataType) -> bool:
    """Return whether a type is `string_view` or `binary_view`."""
    return data_type in _WITHOUT_VIEWS


def without_views(table: pa.Table) -> pa.Table:
    """Cast view types to large strings and binaries, because many pyarrow functions do not support views."""
    return replaced(table, is_view, lambda array: array.cast(_WITHOUT_VIEWS[array.type]))


def for_parquet(table: pa.Table) -> pa.Table:
    """Replace the types that Parquet cannot store: views, and empty structs, which become the string `{}`."""
    return replaced(
        without_views(table),
        lambda value: value == pa.struct([]),
        lambda value: pc.if_else(value.is_valid(), "{}", None),
    )
