"""Compares query results while ignoring floating-point rounding, at any depth. This module does no I/O.

A model's output varies in its last digits with the batch size. It often computes in float32 even if its result column
is float64, so both types get the same tolerance.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import defaultdict
from numbers import Real
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import real
from strandline.scan._arrays import has

# Two floats are equal if they differ by at most this share of their magnitude plus one.
_TOLERANCE = 1e-4
_FLOAT16_TOLERANCE = 1e-2


def may_have_floats(kind: pa.DataType) -> bool:
    """Return whether values of this type can contain a float."""
    return has(kind, lambda part: pa.types.is_floating(part) or isinstance(part, pa.BaseExtensionType))


def floats_differ(left: Any, right: Any) -> bool:
    """Return whether two float32 or float64 columns differ by more than rounding, row by row."""
    magnitude = pc.min_element_wise(pc.abs(left), pc.abs(right))
    tolerance = pc.multiply(pc.add(magnitude, real(1.0)), real(_TOLERANCE))
    is_far = pc.any(pc.greater(pc.abs(pc.subtract(left, right)), tolerance)).as_py()
    return bool(is_far) or not left.is_null(nan_is_null=True).equals(right.is_null(nan_is_null=True))


def has_rows(table: pa.Table, wanted: pa.Table, *, counts_duplicates: bool) -> bool:
    """Return whether `table` contains every row of `wanted` in any order, apart from rounding."""
    has_float16 = any(has(field.type, pa.types.is_float16) for field in wanted.schema)
    tolerance = _FLOAT16_TOLERANCE if has_float16 else _TOLERANCE

    candidates = _floats_by_shape(table)
    for shape, rows in _floats_by_shape(wanted).items():
        # Start at the end, where deleting a candidate is cheap.
        for floats in reversed(rows):
            index = _find(candidates[shape], floats, tolerance)
            if index is None:
                return False
            if counts_duplicates:
                del candidates[shape][index]
    return True


def _floats_by_shape(table: pa.Table) -> defaultdict[str, list[list[float]]]:
    """Group the rows by everything but their finite floats, and return those floats in sorted order."""
    groups = defaultdict(list)
    for row in table.to_pylist():
        floats: list[float] = []
        groups[repr(_shape([*row.values()], floats))].append(floats)
    for rows in groups.values():
        rows.sort()
    return groups


def _shape(value: object, floats: list[float]) -> object:
    """Return a value with a placeholder for each finite float, and append those floats to `floats`."""
    # Before version 21, pyarrow returns a float16 as a NumPy scalar.
    if isinstance(value, float | Real) and not isinstance(value, int) and math.isfinite(value):
        floats.append(float(value))
        return ...
    if isinstance(value, dict):
        return {name: _shape(part, floats) for name, part in value.items()}
    if isinstance(value, list | tuple):
        return [_shape(part, floats) for part in value]
    return value


def _find(candidates: list[list[float]], floats: list[float], tolerance: float) -> int | None:
    """Return the index of the last sorted candidate that equals `floats` apart from rounding."""
    if not floats:
        return len(candidates) - 1 if candidates else None

    margin = tolerance * (abs(floats[0]) + 1)
    for index in reversed(range(bisect_right(candidates, [floats[0] + margin, math.inf]))):
        if candidates[index][0] < floats[0] - margin:
            break
        pairs = zip(floats, candidates[index], strict=True)
        if all(abs(left - right) <= tolerance * (abs(left) + 1) for left, right in pairs):
            return index
    return None
