"""Prepares objects and rows for the schema-based writer in `src/bindings/python-records/objects.rs`."""

from __future__ import annotations

import datetime as dt
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any
from uuid import UUID

from strandline._schemas import kinds
from strandline._sending.models import ModelFields, fields_of
from strandline._sending.reduction import MISSING, plain

_EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)

# A type tag, a tag-specific string such as a time zone or class name, and a simpler value.
type _ReducedValue = tuple[str, str, Any]


def _nanos(duration: dt.timedelta, finer: object = None) -> int:
    micros = (duration.days * 86_400 + duration.seconds) * 10**6 + duration.microseconds
    return micros * 1000 + int(getattr(finer, "nanosecond", 0))


def reduced(value: Any) -> _ReducedValue:
    """Reduce an object to a type tag, a tag-specific string and a simpler value. Times become nanoseconds."""
    value_type = type(value)
    match value:
        case _ if value_type.__name__ in MISSING:
            return "value", "", None
        case dt.datetime():
            parts = (value.year, value.month, value.day, value.hour, value.minute, value.second, value.microsecond)
            since_epoch = dt.datetime(*parts, dt.UTC) - _EPOCH - (value.utcoffset() or dt.timedelta())
            return "timestamp", "" if value.tzinfo is None else "UTC", _nanos(since_epoch, value)
        case dt.date():
            return "date", "", _nanos(value - _EPOCH.date())
        case dt.time() if value.tzinfo is None:
            return "time", "", _nanos(dt.datetime.combine(_EPOCH, value, dt.UTC) - _EPOCH)
        case Decimal() if value.is_finite():
            return "digits", str(value), None
        case UUID():
            return "uuid", "", value.bytes
        case int() if value_type is int:
            return ("integer", "", value) if abs(value) < 2**126 else ("digits", str(value), None)
        case _ if hasattr(value_type, "SerializeToString"):
            return "message", value.DESCRIPTOR.full_name, value.SerializeToString()
        case ModelFields():
            return "model", "", value.fields
        case _ if (fields := fields_of(value)) is not None:
            if isinstance(fields, ModelFields):
                return "model", value_type.__name__, fields.fields
            return "record", value_type.__name__, fields
        case _ if value_type.__name__ == "datetime64" and value.dtype == "M8[ns]" and value.item() is not None:
            return "timestamp", "", value.item()

    try:
        tag, simpler_value = plain(value)
    except TypeError:
        tag = "other"
        simpler_value = None
    if tag == "floats":
        return "floats", "", simpler_value
    if tag in ("value", "nanoseconds"):
        return "value" if tag == "value" else "duration", "", simpler_value
    return "other", f"{value!r}", None


def split(
    rows: Sequence[Any],
    used: list[str],
    value: tuple[list[str], bool],
    others: tuple[list[str], list[str]],
    is_declared: bool,
) -> tuple[list[Any], list[dict[str, Any]]] | None:
    """Split rows into record values and the cells of the `used` columns, which supply the other record parts.

    `value` holds the columns selected for the value, and whether a single selected column is the value itself. If none
    are selected, the value contains all fields except those in `others[0]` that are not also in `others[1]`. Without a
    declared schema, return `None` if the rows must go through schema inference.
    """
    value_columns, is_whole_value = value
    dropped_columns, retained_columns = others
    excluded = {*dropped_columns} - {*retained_columns}

    if not is_declared and not (rows and all(type(row) is dict for row in rows)):
        return None
    if any(row is None for row in rows):
        raise TypeError("a row is None: it must be a dict, a model or a dataclass")
    if not used and not value_columns:
        return [*rows], []

    cells = [row if type(row) is dict else _cells(row) for row in rows]
    if missing := [name for name in (*used, *value_columns) if rows and not any(name in row for row in cells)]:
        if not is_declared:
            return None
        raise ValueError(f"there is no column {missing[0]!r}: the first row has {', '.join(map(str, cells[0]))}")

    if is_whole_value and value_columns[0] not in retained_columns:
        values = [row.get(value_columns[0]) for row in cells]
    elif value_columns:
        values = [_with(row, value_columns) for row in cells]
    elif excluded:
        values = [_without(row, excluded) for row in cells]
    else:
        values = [*rows]

    # Fall back to inference, which rejects a table that has no value columns.
    if not is_declared and not any(values):
        return None
    return values, [{name: row.get(name) for name in used} for row in cells]


def _with(row: Mapping[Any, Any], names: list[str]) -> Mapping[Any, Any]:
    if type(row) is ModelFields:
        return row.only(lambda field_names: not field_names.isdisjoint(names))
    return {name: row[name] for name in names if name in row}


def _without(row: Mapping[Any, Any], names: set[str]) -> Mapping[Any, Any]:
    if type(row) is ModelFields:
        return row.only(names.isdisjoint)
    return {name: value for name, value in row.items() if name not in names}


def _cells(row: Any) -> Mapping[Any, Any]:
    if hasattr(row, "SerializeToString"):
        return {
            field.name: getattr(row, field.name)
            for field in row.DESCRIPTOR.fields
            if not field.has_presence or row.HasField(field.name)
        }
    fields = row if isinstance(row, Mapping) else fields_of(row)
    if fields is None:
        raise TypeError(f"a row is {type(row).__name__}: it must be a dict, a model or a dataclass")
    return fields


def suggestion(value: object, argument: str = "schema") -> str:
    """Return a ready-to-paste schema argument that declares a value's types."""
    if kinds.is_model(type(value)) or hasattr(value, "SerializeToString"):
        return f"{argument}={type(value).__name__}"
    kind = kinds.of_value(value)
    if kind.type_name == "struct":
        return f"{argument}=pa.schema({kinds.spelled(kind)})"
    return f"{argument}={kinds.spelled(kind)}"


def undeclared(topic: str, part: str, language: str, value: object) -> ValueError:
    """Return the error for a key or a value whose subject has no schema."""
    argument = "key_schema" if part == "key" else "schema"
    return ValueError(f"topic {topic} has no {language} schema for its {part}s: pass {suggestion(value, argument)}")
