"""Keeps each output's key type stable, because equal keys of different types are serialized differently.

The checkpoint stores the *form* of each topic's first keys. A JSON key also has one form per field.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from strandline._input.column_types import leaf_types, leaves, paths, retyped
from strandline.pipeline._specs import PipelineError

if TYPE_CHECKING:
    from strandline.pipeline._specs import Spec

_TYPE = "the type "
_TEXT = "text or bytes"
# From this magnitude on, a float of each width may be a rounded integer.
_EXACT_LIMITS = {16: 2**11, 32: 2**24, 64: 2**53}


def with_stable_keys(spec: Spec, forms: dict[str, str], topic: str, table: pa.Table) -> pa.Table:
    """Cast a result's keys to the types of the topic's earlier keys, or raise if that would change a key.

    The forms of the first keys are added to `forms`.
    """
    names = spec.keys_of(topic)
    is_json = isinstance(spec.key_of(topic), list)
    # A column without a value does not show its nested fields.
    if is_json and not any(pa.types.is_null(table[name].type) for name in names):
        fields = "the fields " + ", ".join(paths(map(table.field, names)))
        if (known := forms.setdefault(topic, fields)) != fields:
            raise _changed_key_error(spec, f"the key of topic {topic}", known, fields)

    for name in names:
        for path, kind in leaf_types(pa.schema([table.field(name)])).items():
            if pa.types.is_null(kind) or table[name].null_count == table.num_rows:
                continue

            form = _json_form(kind) if is_json else _binary_form(kind)
            # A topic name cannot contain a space.
            known = forms.setdefault(f"{topic} {'.'.join(path)}" if is_json else topic, form)
            if known == form:
                continue

            converted = _converted(table, path, kind, known)
            if converted is None:
                raise _changed_key_error(spec, f"key {'.'.join(path)!r} of topic {topic}", known, form)
            table = converted
    return table


def _binary_form(kind: pa.DataType) -> str:
    kind = kind.value_type if pa.types.is_dictionary(kind) else kind
    return f"{_TYPE}{kind}" if pa.types.is_primitive(kind) else _TEXT


def _json_form(kind: pa.DataType) -> str:
    """Describe a field of a JSON key, in which the width of a number does not matter."""
    kind = kind.value_type if pa.types.is_dictionary(kind) else kind
    if pa.types.is_integer(kind) or (pa.types.is_decimal(kind) and kind.scale == 0):
        return f"{_TYPE}int64"
    if pa.types.is_floating(kind):
        return f"{_TYPE}double"
    if pa.types.is_decimal(kind):
        return f"decimals of scale {kind.scale}"
    return f"{_TYPE}bool" if pa.types.is_boolean(kind) else _TEXT


def _converted(table: pa.Table, path: tuple[str, ...], kind: pa.DataType, form: str) -> pa.Table | None:
    """Cast the numbers at `path` to the type that `form` names. Return `None` unless that is lossless."""
    if not _is_number(kind) or not form.startswith(_TYPE):
        return None
    target = pa.type_for_alias(form.removeprefix(_TYPE))
    if not _is_number(target):
        return None

    name = path[0]
    if pa.types.is_floating(kind):
        for batch in table.select([name]).to_batches():
            numbers = dict(leaves(batch.to_struct_array()))[path].cast(pa.float64())
            if (pc.max(pc.abs(numbers)).as_py() or 0) >= _EXACT_LIMITS[kind.bit_width]:
                return None

    field = retyped(pa.schema([table.field(name)]), {path}, target).field(0)
    with suppress(pa.ArrowInvalid, pa.ArrowNotImplementedError):
        cells = table[name].cast(field.type)
        # Arrow narrows floats without checking them.
        if cells.cast(table[name].type).equals(table[name]):
            return table.set_column(table.column_names.index(name), field, cells)
    return None


def _is_number(kind: pa.DataType) -> bool:
    return bool(pa.types.is_integer(kind) or pa.types.is_floating(kind))


def _changed_key_error(spec: Spec, subject: str, known: str, form: str) -> PipelineError:
    problem = f"{subject} changed from {known} to {form}, so a key would no longer replace its earlier records"
    advice = "cast the key in the query, or call reset(clear=True) to rewrite the output with the new type"
    return PipelineError(f"pipeline {spec.name!r} has stopped, because {problem}: {advice}")
