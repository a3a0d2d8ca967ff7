"""Prepares query results for their topics: record timestamps, key checks, and field metadata for schemas."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.times import is_text, is_time, looks_like_seconds, millis_of
from strandline._sending.frames import OBJECT_METADATA
from strandline.pipeline._fields import at_path
from strandline.pipeline._specs import PipelineError
from strandline.scan._arrays import has, parts_of

if TYPE_CHECKING:
    from strandline.pipeline._specs import Spec

# Field metadata that `src/formats/codecs/given.rs` reads.
_RESULT = {"strandline.result": "output_schema"}
_PLACEHOLDER = {"strandline.placeholder": ""}
_FRACTIONS = {"strandline.fractions": ""}


def for_schema(table: pa.Table, value_format: str) -> pa.Table:
    """Return a result with the field metadata that `value_format` requires."""
    if value_format == "json":
        return table
    fields = [_marked(field, _RESULT) for field in map(_with_fractions, table.schema, table.columns, strict=True)]
    marked = map(_as_inferred, fields) if value_format == "json-schema" else fields
    return pa.Table.from_arrays(table.columns, schema=pa.schema(marked))


def with_placeholders(table: pa.Table) -> pa.Table:
    """Mark null-typed columns that have valid Protobuf names, so they get a field before their first value."""
    fields = []
    for field in table.schema:
        has_valid_name = field.name.isascii() and field.name.isidentifier()
        fields.append(_marked(field, _PLACEHOLDER) if pa.types.is_null(field.type) and has_valid_name else field)
    return pa.Table.from_arrays(table.columns, schema=pa.schema(fields))


def record_timestamps(spec: Spec, topic: str, table: pa.Table) -> Any:
    """Return the record timestamps of a result's rows, or `None` if it has no `timestamp=` column."""
    if (name := spec.timestamp_of(topic)) is None:
        return None

    description = f"the result for {topic}" if topic else "the result"
    if (cells := at_path(table, name)) is None:
        known = ", ".join(table.column_names)
        raise PipelineError(f"timestamp: {description} has no column {name!r}: its columns are {known}")
    if not is_time(cells.type) and not is_text(cells.type):
        problem = f"column {name!r} of {description} is {cells.type}"
        raise PipelineError(f"timestamp: {problem}: it must be a timestamp, a date, text or a number")

    # An input's time column keeps its `unit`.
    units = spec.time_names()
    millis = millis_of(cells, units.get(name))
    if millis.null_count or (pc.min(millis).as_py() or 0) < 0:
        problem = f"column {name!r} of {description} has a null, an invalid time or a time before 1970"
        raise PipelineError(f"timestamp: {problem}, which a record cannot have: replace or omit it in the query")
    if units.get(name) is None and looks_like_seconds(cells, millis):
        problem = f"column {name!r} of {description} contains 10-digit numbers, which would fall in 1970"
        raise PipelineError(f"timestamp: {problem}: convert it to a timestamp in the query")
    return millis.cast(pa.timestamp("ms", "UTC"))


def warn_of_float_keys(table: pa.Table, keys: list[str]) -> None:
    """Warn about float key columns that contain whole numbers, which may be integers that were widened."""
    for name in (key for key in keys if key in table.column_names):
        if pa.types.is_float64(table[name].type) and pc.any(pc.equal(pc.floor(table[name]), table[name])).as_py():
            problem = (
                f"key: column {name!r} contains whole-number floats, which are serialized and partitioned "
                "differently from integers"
            )
            warnings.warn(f"{problem}: cast it in the query for integer keys", stacklevel=1)


def _as_inferred(field: pa.Field) -> pa.Field:
    """Mark a nested column as inferred, so that later results can widen its JSON Schema property."""
    is_inferred = pa.types.is_nested(field.type) and not has(field.type, pa.types.is_union)
    return _marked(field, OBJECT_METADATA) if is_inferred else field


def _with_fractions(field: pa.Field, cells: Any) -> pa.Field:
    """Mark the field, or its nested fields, if they contain fractional values."""
    data_type = field.type
    if (field.metadata or {}).get(b"ARROW:extension:name") == b"arrow.json":
        # Match a JSON number with a decimal point or a negative exponent.
        has_fraction = pc.any(pc.match_substring_regex(cells, r"^-?\d+(\.|[eE]-)")).as_py()
        return _marked(field, _FRACTIONS) if has_fraction else field
    if not has(data_type, pa.types.is_floating) and not has(data_type, _has_scale):
        return field

    if pa.types.is_struct(data_type):
        chunks = [*map(parts_of, cells.chunks)]
        parts = (
            pa.chunked_array([chunk[index] for chunk in chunks], child.type) for index, child in enumerate(data_type)
        )
        return field.with_type(pa.struct([*map(_with_fractions, data_type, parts, strict=True)]))
    if pa.types.is_list(data_type) or pa.types.is_large_list(data_type):
        item = _with_fractions(data_type.value_field, pc.list_flatten(cells))
        return field.with_type(pa.list_(item) if pa.types.is_list(data_type) else pa.large_list(item))

    if data_type in (pa.float64(), pa.float32()):
        has_fraction = pc.any(pc.less(pc.floor(cells), cells)).as_py()
    else:
        has_fraction = any(
            map(_has_scale, [member.type for member in data_type] if pa.types.is_union(data_type) else [data_type])
        )
    return _marked(field, _FRACTIONS) if has_fraction else field


def _has_scale(kind: pa.DataType) -> bool:
    return bool(pa.types.is_decimal(kind) and kind.scale > 0)


def _marked(field: pa.Field, mark: dict[str, str]) -> pa.Field:
    return field.with_metadata((field.metadata or {}) | mark)
