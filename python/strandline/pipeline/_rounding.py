"""Compares query results while ignoring floating-point rounding, at any depth. This module does no I/O.

A model's output varies in its last digits with the batch size. It often computes in float32 even if its result column
is float64, so both types get the same tolerance.

A value near zero can be the difference of larger ones, and carries their rounding errors. Its tolerance therefore
depends on the *scale* of its column or struct field, as well as on its own magnitude.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import defaultdict
from numbers import Real
from statistics import median_low
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import real
from strandline.scan._arrays import has

# Two floats are equal if they differ by at most this share of their magnitude plus their scale.
_TOLERANCE = 1e-4
_FLOAT16_TOLERANCE = 1e-2

# The name of a column, followed by the struct fields that lead to a value. All items of a list share one path.
_Path = tuple[str, ...]


class _Shape(NamedTuple):
    """Everything about a row but the values of its finite floats."""

    exact_values: str
    float_paths: tuple[_Path, ...]


class _Tolerance(NamedTuple):
    """The rounding error that is allowed at one path."""

    share: float
    scale: float

    def around(self, value: float) -> float:
        """Return the largest difference from `value` that counts as rounding."""
        return self.share * (abs(value) + self.scale)


def may_have_floats(kind: pa.DataType) -> bool:
    """Return whether values of this type can contain a float."""
    return has(kind, lambda part: pa.types.is_floating(part) or isinstance(part, pa.BaseExtensionType))


def floats_differ(left: Any, right: Any) -> bool:
    """Return whether two float32 or float64 columns differ by more than rounding, row by row."""
    left_magnitudes = pc.abs(left)
    magnitudes = pc.min_element_wise(left_magnitudes, pc.abs(right))
    tolerances = pc.multiply(pc.add(magnitudes, real(_column_scale(left_magnitudes))), real(_TOLERANCE))
    is_far = pc.any(pc.greater(pc.abs(pc.subtract(left, right)), tolerances)).as_py()
    return bool(is_far) or not left.is_null(nan_is_null=True).equals(right.is_null(nan_is_null=True))


def has_rows(table: pa.Table, wanted: pa.Table, *, counts_duplicates: bool) -> bool:
    """Return whether `table` contains every row of `wanted` in any order, apart from rounding."""
    # A row's shape is everything except its float values. Shapes must match exactly, and floats approximately.
    candidates = _floats_by_shape(table)
    wanted_rows = _floats_by_shape(wanted)
    tolerance_by_path = _tolerances(wanted.schema, wanted_rows)

    for shape, rows in wanted_rows.items():
        tolerances = [tolerance_by_path[path] for path in shape.float_paths]
        # Start at the end, where deleting a candidate is cheap.
        for floats in reversed(rows):
            index = _find(candidates[shape], floats, tolerances)
            if index is None:
                return False
            if counts_duplicates:
                del candidates[shape][index]
    return True


def _scale(median: float, maximum: float) -> float:
    """Return the scale of some floats, given the median and the maximum of their finite, nonzero magnitudes."""
    # The median resists outliers. The maximum matters if most values are mere float32 rounding errors around zero.
    return min(1.0, max(median, maximum / 100))


def _column_scale(magnitudes: Any) -> float:
    nonzero = magnitudes.filter(pc.and_(pc.is_finite(magnitudes), pc.greater(magnitudes, real(0.0))))
    if not len(nonzero):
        return 0.0
    median, maximum = pc.quantile(nonzero, q=[0.5, 1.0], interpolation="lower").to_pylist()
    return _scale(median, maximum)


def _tolerances(schema: pa.Schema, rows_by_shape: dict[_Shape, list[list[float]]]) -> dict[_Path, _Tolerance]:
    magnitudes: defaultdict[_Path, list[float]] = defaultdict(list)
    for shape, rows in rows_by_shape.items():
        for index, path in enumerate(shape.float_paths):
            magnitudes[path] += [abs(floats[index]) for floats in rows if floats[index]]

    float16_columns = {field.name for field in schema if has(field.type, pa.types.is_float16)}
    tolerances = {}
    for path, nonzero in magnitudes.items():
        share = _FLOAT16_TOLERANCE if path[0] in float16_columns else _TOLERANCE
        tolerances[path] = _Tolerance(share, _scale(median_low(nonzero), max(nonzero)) if nonzero else 0.0)
    return tolerances


def _floats_by_shape(table: pa.Table) -> defaultdict[_Shape, list[list[float]]]:
    """Group the rows by everything but their finite floats, and return those floats in sorted order."""
    groups = defaultdict(list)
    for row in table.to_pylist():
        floats: list[tuple[_Path, float]] = []
        exact_values = [_without_floats(value, (name,), floats) for name, value in row.items()]
        shape = _Shape(repr(exact_values), tuple(path for path, _ in floats))
        groups[shape].append([value for _, value in floats])
    for rows in groups.values():
        rows.sort()
    return groups


def _without_floats(value: object, path: _Path, floats: list[tuple[_Path, float]]) -> object:
    """Return a value with a placeholder for each finite float, and append those floats to `floats`."""
    # Before version 21, pyarrow returns a float16 as a NumPy scalar.
    if isinstance(value, float | Real) and not isinstance(value, int) and math.isfinite(value):
        floats.append((path, float(value)))
        return ...
    if isinstance(value, dict):
        return {name: _without_floats(part, (*path, name), floats) for name, part in value.items()}
    if isinstance(value, list | tuple):
        return [_without_floats(part, path, floats) for part in value]
    return value


def _find(candidates: list[list[float]], floats: list[float], tolerances: list[_Tolerance]) -> int | None:
    """Return the index of the last sorted candidate that equals `floats` apart from rounding."""
    if not floats:
        return len(candidates) - 1 if candidates else None

    margins = [tolerance.around(value) for tolerance, value in zip(tolerances, floats, strict=True)]
    for index in reversed(range(bisect_right(candidates, [floats[0] + margins[0], math.inf]))):
        if candidates[index][0] < floats[0] - margins[0]:
            break
        triples = zip(floats, candidates[index], margins, strict=True)
        if all(abs(left - right) <= margin for left, right, margin in triples):
            return index
    return None
