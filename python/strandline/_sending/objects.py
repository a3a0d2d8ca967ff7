"""Converts Python objects to Arrow columns, preserving each cell's own type.

JSON is serialized directly from the objects. Writing with a schema requires Arrow types, so a mixed-type column becomes
a union, in which dicts with different keys are different structs. If there are very many such structs, they are merged
into one struct with absent cells.
"""

from __future__ import annotations

import dataclasses
import datetime as dt
import graphlib
import json
import math
import numbers
import operator
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from itertools import chain, pairwise
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from strandline._sending.reduction import MISSING, is_list, plain
from strandline._strandline import _json_texts

if TYPE_CHECKING:
    import pyarrow

_NONE = type(None)
_SINGLE = frozenset([_NONE, bool, int, float, str, bytes, dt.date, Decimal, UUID])
_GROUPS = ((numbers.Integral, int), (float, float), (str, str), (bytes | bytearray, bytes), (Mapping, dict))
# The type groups whose common supertype is float.
NUMBERS = frozenset([int, float, "float32", "float16"])
# A union has at most 128 children.
_CHILDREN = 100
# Building and writing an array takes over 50 µs. An absent cell costs about 0.1 µs and five bytes.
_CELLS_PER_ARRAY = 400


class _UnionChild(NamedTuple):
    """One child of a dense union: the indexes of the rows that it holds, and their values."""

    name: str
    row_indexes: list[int]
    values: pyarrow.Array


class Absent:
    """Marks a field that is missing from a dict."""


class _Json(str):
    """A string that already contains serialized JSON."""


def _has_nanos(cell: object) -> bool:
    return getattr(cell, "nanosecond", 0) > 0 or getattr(cell, "nanoseconds", 0) > 0


def has_inner_nanos(cell: Any) -> bool:
    """Return whether a cell has a time with nanoseconds, at any depth."""
    parts = cell.values() if isinstance(cell, Mapping) else cell if _group(cell) is list else ()
    return _has_nanos(cell) or any(map(has_inner_nanos, parts))


def _group(cell: Any) -> object:
    """Return a cell's type group: pyarrow converts cells of one group together losslessly. `object` means none."""
    kind = type(cell)
    if kind in _SINGLE or kind in (dict, list, Absent, _Json):
        return kind

    name = kind.__name__
    if name in MISSING:
        return _NONE
    if isinstance(cell, dt.datetime | dt.timedelta):
        # Times share an Arrow type only if they agree in kind, in having a time zone, and in having nanoseconds.
        return isinstance(cell, dt.datetime), getattr(cell, "tzinfo", None) is None, _has_nanos(cell)
    if name in ("datetime64", "timedelta64", "float32", "float16", "bool", "bool_") and hasattr(cell, "dtype"):
        if cell.dtype.kind == "b":
            return bool
        # pyarrow has no time unit coarser than seconds.
        return cell.dtype.name if cell.dtype.name.endswith(("s]", "32", "16")) else object
    if isinstance(cell, dt.time):
        return dt.time if cell.tzinfo is None else object
    if is_list(cell) or (name in ("ndarray", "MaskedArray") and cell.shape):
        return list
    return next((group for base, group in _GROUPS if isinstance(cell, base)), object)


def groups_of(cells: Sequence[Any]) -> set[object]:
    """Return the type groups of the non-missing cells. NaN counts as missing when mixed with non-numeric cells."""
    kinds: set[object] = set(map(type, cells))
    groups = (kinds if kinds <= _SINGLE else set(map(_group, cells))) - {_NONE, Absent}
    if float in groups and groups - {int, float} and all(cell != cell for cell in cells if isinstance(cell, float)):
        groups.remove(float)
    return groups


def has_foreign_nulls(cells: Sequence[Any]) -> bool:
    """Return whether a missing value has a different type from the other cells, such as `pd.NA`, or NaN among dates."""
    kinds = set(map(type, cells)) - {_NONE, Absent}
    if len(kinds) <= 1:
        return False

    names = {kind.__name__ for kind in kinds}
    if "NAType" in names:
        return True
    if "NaTType" in names and not all(issubclass(kind, dt.datetime) for kind in kinds):
        return True
    has_floats = any(issubclass(kind, float) for kind in kinds)
    return has_floats and not groups_of(cells) <= NUMBERS


def has_foreign_parts(cells: Sequence[Any], is_inner: bool = False) -> bool:
    """Return whether cells are or contain objects that pyarrow does not convert, such as a UUID within a dict."""
    kinds = set(map(type, cells))
    if any(issubclass(kind, Mapping | frozenset) and not issubclass(kind, dict) for kind in kinds):
        return True
    if is_inner and any(issubclass(kind, UUID) for kind in kinds):
        return True
    if is_inner and any(type(cell) is int and not -(2**63) <= cell < 2**63 for cell in cells):
        return True

    nested = {kind for kind in kinds if issubclass(kind, dict | list | tuple | set)}
    if len(nested | {kind for kind in kinds if kind.__name__ == "ndarray"}) > 1:
        return True
    parts = (cell.values() if isinstance(cell, dict) else cell for cell in cells if type(cell) in nested)
    return bool(nested) and has_foreign_parts([*chain.from_iterable(parts)], is_inner=True)


def _is_special_decimal(cell: object) -> bool:
    """Return whether a cell is a decimal NaN or infinity, which Arrow cannot represent."""
    return isinstance(cell, Decimal) and not cell.is_finite()


def _is_name(key: object) -> bool:
    """Return whether a dict key can be used as a field name."""
    return isinstance(key, str) or (isinstance(key, bytes) and key.isascii())


def _doubled_names(names: Sequence[object]) -> set[str]:
    """Return the names that occur as both `str` and `bytes`, which would become duplicate struct fields."""
    return {name.decode() for name in names if isinstance(name, bytes)}.intersection(names)


def has_inexact_integers(cells: Sequence[Any]) -> bool:
    """Return whether floats are mixed with integers too large for a float to represent exactly."""
    return groups_of(cells) == {int, float} and any(_group(cell) is int and abs(int(cell)) > 2**53 for cell in cells)


def any_size(group: object) -> object:
    """Collapse type groups that differ only in time zone or precision: all timestamps, all durations, all floats."""
    if isinstance(group, tuple):
        return group[:1]
    return float if group in NUMBERS - {int} else group


def has_one_type(
    cells: Sequence[Any],
    merges_numbers: bool,
    merges_names: bool = True,
    wider: Callable[[object], object] = lambda group: group,
) -> bool:
    """Return whether a single Arrow type can hold all cells, allowing nested integers to become floats.

    With `merges_names`, dicts may have different keys, and their struct contains all of the keys. `wider` maps groups
    that should be treated as one to the same value.
    """
    groups = set(map(wider, groups_of(cells)))

    if groups == {dict}:
        fields: dict[object, list[object]] = {}
        for name, part in (item for cell in cells if isinstance(cell, Mapping) for item in cell.items()):
            fields.setdefault(name, []).append(part)
        if not merges_names and any(len(cell) < len(fields) for cell in cells if isinstance(cell, Mapping)):
            return False
        return all(
            _is_name(name) and has_one_type(parts, merges_numbers=True, merges_names=merges_names, wider=wider)
            for name, parts in fields.items()
        )

    if groups == {list}:
        lists = [cell for cell in cells if _group(cell) is list]
        # A numeric array is homogeneous, so checking its first item is enough.
        items = (sequence[:1] if getattr(sequence, "dtype", "O") != "O" else sequence for sequence in lists)
        is_flat = all(getattr(sequence, "ndim", 1) == 1 for sequence in lists)
        if not is_flat:
            return False
        elements = [*chain.from_iterable(items)]
        return has_one_type(elements, merges_numbers=True, merges_names=merges_names, wider=wider)

    return (len(groups) <= 1 and object not in groups) or (merges_numbers and groups == {int, float})


def in_one_unit(cells: list[Any]) -> list[Any]:
    """Convert NumPy datetimes to a common unit that pyarrow supports. A value that would overflow keeps its unit."""
    units = {cell.dtype for cell in cells if type(cell).__name__ == "datetime64"}
    if not units:
        return cells
    unit = sys.modules["numpy"].result_type("M8[ms]", *units)

    def converted(cell: Any) -> Any:
        # On overflow, NumPy either raises or wraps around, depending on its version.
        try:
            in_unit = cell.astype(unit)
            return in_unit if cell != cell or in_unit.astype(cell.dtype) == cell else cell
        except OverflowError:
            return cell

    return [converted(cell) if type(cell).__name__ == "datetime64" else cell for cell in cells]


def single(cells: Sequence[Any], nan_is_null: bool) -> pyarrow.Array:
    """Convert cells that have one type."""
    import pyarrow as pa

    try:
        array = pa.array(cells, from_pandas=nan_is_null)
    except pa.ArrowInvalid:
        if groups_of(cells) != {int}:
            raise
        # pyarrow cannot mix signed and unsigned NumPy integers.
        array = pa.array([int(cell) if _group(cell) is int else None for cell in cells])

    is_timestamp = pa.types.is_timestamp(array.type)
    # pyarrow drops the nanoseconds from pandas timestamps and timedeltas.
    if (is_timestamp or pa.types.is_duration(array.type)) and any(map(_has_nanos, cells)):
        nanosecond_type = pa.timestamp("ns", array.type.tz) if is_timestamp else pa.duration("ns")
        return pa.array(cells, nanosecond_type, from_pandas=True)
    return array


def with_more_digits(decimals: pyarrow.Array) -> pyarrow.Array:
    """Widen decimals to at least 18 digits, 10 or more before the point, so the schema accepts larger values later.

    With the full 38 digits, pyarrow could not add the values, and DuckDB would round them when combining two scales.
    """
    import pyarrow as pa

    kind = decimals.type
    return decimals.cast(pa.decimal128(min(max(18, kind.scale + 10, kind.precision), 38), kind.scale))


@dataclasses.dataclass(frozen=True)
class Typed:
    """Converts objects to Arrow, each with its own type."""

    # Whether the values are written as JSON, which can represent everything that Arrow rejects.
    is_json: bool
    nan_is_null: bool
    # Whether the cells are nested in dicts or lists. A nested NaN is kept separate, because its meaning depends on the
    # field.
    is_nested: bool = False

    def column(self, cells: Sequence[Any], may_be_text: bool = False) -> pyarrow.Array:
        """Convert cells of mixed types, to a union array unless one Arrow type suffices.

        With `may_be_text`, a field with no other suitable type receives them as JSON.
        """
        import pyarrow as pa

        groups = groups_of(cells)
        # Arrow decimals cannot represent NaN or infinity.
        if Decimal in groups and any(map(_is_special_decimal, cells)):
            nan = None if groups == {Decimal} and not self.is_nested else math.nan
            cleaned = [(nan if cell.is_nan() else float(cell)) if _is_special_decimal(cell) else cell for cell in cells]
            return self.column(cleaned, may_be_text)

        has_floats = bool(groups & NUMBERS - {int})
        # In a nested field of a schema-based format, NaN gets its own union child.
        separates_nan = has_floats and self.is_nested and not self.is_json
        is_simple = len(groups) <= 1 and not may_be_text and set(map(type, cells)) <= _SINGLE
        # Fast path for cells of one simple type. Only NaN differs from itself.
        if is_simple and not (separates_nan and any(map(operator.ne, cells, cells, strict=True))):
            try:
                return self._single_type_array(
                    cells, nan_is_null=self.nan_is_null or self.is_json or float not in groups
                )
            except OverflowError:
                pass

        rows_by_kind = self._rows_by_kind(cells, has_floats=has_floats, separates_nan=separates_nan)
        special_kinds = (("null", _NONE), ("absent", Absent), ("nan", "nan"))
        special_rows = {name: rows_by_kind.pop(kind) for name, kind in special_kinds if kind in rows_by_kind}
        may_be_text |= object in rows_by_kind

        # Small and large integers share one array only if all of them are unsigned NumPy integers.
        if "uint64" in rows_by_kind:
            integers = [*rows_by_kind["uint64"], *rows_by_kind.get(int, ())]
            if all(type(cells[row]).__name__.startswith("uint") for row in integers):
                rows_by_kind["uint64"] += rows_by_kind.pop(int, ())
            else:
                may_be_text = True
        _merge_dicts(rows_by_kind)

        if len(rows_by_kind) == 1 and special_rows.keys() <= {"null"} and not may_be_text:
            nulls = set(special_rows.get("null", ()))
            return self._array_of_kind(
                next(iter(rows_by_kind)), [None if row in nulls else cell for row, cell in enumerate(cells)]
            )
        if not rows_by_kind and special_rows.keys() <= {"null"}:
            return pa.nulls(len(cells))

        children = [
            _UnionChild(label, child_rows, pa.repeat(math.nan if label == "nan" else None, len(child_rows)))
            for label, child_rows in special_rows.items()
        ]
        children += self._value_children(cells, rows_by_kind)
        if may_be_text:
            # Add an empty string child, because the common supertype of string and any other type is string.
            children.append(_UnionChild("text", [], pa.array([], pa.string())))
        return _union(children, len(cells))

    def _rows_by_kind(self, cells: Sequence[Any], *, has_floats: bool, separates_nan: bool) -> dict[object, list[int]]:
        """Group the row indexes by the kind of array that can hold their cells."""
        rows: dict[object, list[int]] = {}
        for row, cell in enumerate(cells):
            kind = _group(cell)
            if kind is dict and all(isinstance(key, str) or (not self.is_json and _is_name(key)) for key in cell):
                kind = (dict, *cell)
            elif kind is int and not -(2**63) <= cell < 2**63:
                kind = "uint64" if 0 < cell < 2**64 else object
            elif kind in NUMBERS and separates_nan and cell != cell:
                kind = "nan"
            elif kind is float and cell != cell and (self.nan_is_null or not has_floats):
                kind = _NONE
            rows.setdefault(kind, []).append(row)
        return rows

    def _value_children(self, cells: Sequence[Any], rows: dict[object, list[int]]) -> list[_UnionChild]:
        """Return one union child per kind, or nested unions if there are too many kinds."""
        children: list[_UnionChild] = []
        if len(rows) <= _CHILDREN:
            for kind, child_rows in rows.items():
                values = self._array_of_kind(kind, [cells[row] for row in child_rows])
                children.append(_UnionChild("one", child_rows, values))
            return children

        row_groups = list(rows.values())
        kinds_per_child = math.ceil(len(rows) / _CHILDREN)
        for start in range(0, len(row_groups), kinds_per_child):
            child_rows = [row for group in row_groups[start : start + kinds_per_child] for row in group]
            children.append(_UnionChild("several", child_rows, self.column([cells[row] for row in child_rows])))
        return children

    def _array_of_kind(self, kind: object, cells: list[Any]) -> pyarrow.Array:
        """Convert cells that are all of one kind, or `None`. A struct's kind is the tuple `(dict, *field_names)`."""
        import pyarrow as pa

        if kind is object:
            return self.column([_simpler(cell) for cell in cells])
        if kind is _Json:
            return pa.array(cells, pa.json_())
        if kind == "uint64":
            return pa.array(cells, pa.uint64())

        mask = pa.array([cell is None for cell in cells])
        nested_converter = Typed(self.is_json, nan_is_null=True, is_nested=True)
        if isinstance(kind, tuple) and kind[0] is dict:
            for name in _doubled_names(kind):
                raise ValueError(f"a dict has the name {name!r} both as text and as bytes: rename one of them")
            parts = [*nested_converter._field_arrays(kind[1:], cells)]
            if not parts:
                return pa.array([None if cell is None else {} for cell in cells], pa.struct([]))
            return pa.StructArray.from_arrays(parts, kind[1:], mask=mask)

        if kind not in (list, dict):
            return self._single_type_array(cells, self.nan_is_null)

        # The remaining kinds are lists, and dicts that become maps. Both need offsets into their flattened items.
        non_null_cells = [cell for cell in cells if cell is not None]
        offsets = [0]
        for cell in cells:
            offsets.append(offsets[-1] + (0 if cell is None else len(cell)))
        if kind is dict:
            keys = self.column(_map_keys(non_null_cells))
            values = nested_converter.column([value for cell in non_null_cells for value in cell.values()])
            return pa.MapArray.from_arrays(pa.array(offsets, pa.int32()), keys, values, mask=mask)

        are_same_dtype_arrays = all(
            type(array).__name__ == "ndarray" and array.ndim == 1 and array.dtype == non_null_cells[0].dtype != "O"
            for array in non_null_cells
        )
        if are_same_dtype_arrays:
            items = pa.concat_arrays([self._single_type_array(cell, nan_is_null=True) for cell in non_null_cells])
            if items.null_count and pa.types.is_floating(items.type) and not self.is_json:
                items = _with_nan_apart(items)
        else:
            items = nested_converter.column([item for cell in non_null_cells for item in cell])
        return pa.LargeListArray.from_arrays(offsets, items, mask=mask)

    def _field_arrays(self, names: Sequence[object], dicts: list[Any]) -> Iterator[pyarrow.Array]:
        """Convert each field to an array. All dicts that are missing a field share one converted `Absent` cell."""
        import pyarrow as pa

        rows_by_name: dict[object, list[int]] = {name: [] for name in names}
        is_sparse = any(cell is not None and len(cell) < len(names) for cell in dicts)
        for row, cell in enumerate(dicts if is_sparse else ()):
            for name in cell or ():
                rows_by_name[name].append(row)

        non_null_count = sum(cell is not None for cell in dicts)
        for name, rows in rows_by_name.items():
            if not is_sparse or len(rows) == non_null_count:
                yield self.column([None if cell is None else cell[name] for cell in dicts])
                continue
            # These int32 indexes start as zero, which selects the `Absent` cell.
            indexes = memoryview(bytearray(4 * len(dicts))).cast("i")
            for index, row in enumerate(rows, 1):
                indexes[row] = index
            present_values = self.column([Absent(), *(dicts[row][name] for row in rows)])
            yield present_values.take(pa.Array.from_buffers(pa.int32(), len(dicts), [None, pa.py_buffer(indexes)]))

    def _single_type_array(self, cells: Sequence[Any], nan_is_null: bool) -> pyarrow.Array:
        import pyarrow as pa

        try:
            array = single(cells, nan_is_null)
        except pa.ArrowException, TypeError, ValueError:
            if not self.is_json:
                raise
            return pa.array(_json_texts(list(cells), "value", allow_nan=False), pa.json_())

        if pa.types.is_decimal128(array.type):
            return with_more_digits(array)
        return array.cast(pa.large_string()) if array.type == pa.string() else array


def _map_keys(dicts: list[Any]) -> list[Any]:
    """Return the keys of all dicts. Arrow maps do not allow null keys, so one null turns every key into JSON text."""
    keys = [key for cell in dicts for key in cell]
    if not any(_group(key) is _NONE or key != key for key in keys):
        return keys
    texts = _json_texts([{key: 0} for key in keys], "value", allow_nan=False)
    return [name for text in texts for name in json.loads(str(text))]


def _merge_dicts(rows: dict[object, list[int]]) -> None:
    """Merge many dict shapes into one, if the absent cells cost less than one array per field of each shape."""
    kinds = [kind for kind in rows if isinstance(kind, tuple) and kind[0] is dict]
    names = [*dict.fromkeys(chain.from_iterable(kinds))]
    cell_count = len(names) * sum(len(rows[kind]) for kind in kinds)
    if len(kinds) <= _CHILDREN or _doubled_names(names) or cell_count > _CELLS_PER_ARRAY * sum(map(len, kinds)):
        return

    order: graphlib.TopologicalSorter[object] = graphlib.TopologicalSorter()
    for before, after in dict.fromkeys(chain.from_iterable(map(pairwise, kinds))):
        order.add(after, before)
    # Preserve each dict's key order, unless two dicts have conflicting orders.
    with suppress(graphlib.CycleError):
        names = [*order.static_order()]
    rows[tuple(names)] = [row for kind in kinds for row in rows.pop(kind)]


def _with_nan_apart(floats: pyarrow.Array) -> pyarrow.Array:
    """Convert a float array whose nulls were originally NaN to a union with a separate child for the NaNs."""
    import pyarrow as pa
    import pyarrow.compute as pc

    valid_rows = pc.indices_nonzero(floats.is_valid()).to_pylist()
    nan_rows = pc.indices_nonzero(floats.is_null()).to_pylist()
    children = [
        _UnionChild("nan", nan_rows, pa.repeat(math.nan, len(nan_rows))),
        _UnionChild("one", valid_rows, floats.drop_null()),
    ]
    return _union(children, len(floats))


def _simpler(cell: object) -> object:
    """Convert an object that has no Arrow type to a value that does."""
    form, value = ("json", str(cell)) if type(cell) is int else plain(cell)
    return _Json(value) if form == "json" else value


def _union(children: Iterable[_UnionChild], count: int) -> pyarrow.Array:
    """Build a dense union of `count` rows."""
    import pyarrow as pa

    names, child_rows, arrays = zip(*children, strict=True)
    kinds = [0] * count
    offsets = [0] * count
    for kind, rows in enumerate(child_rows):
        for offset, row in enumerate(rows):
            kinds[row] = kind
            offsets[row] = offset

    return pa.UnionArray.from_dense(
        pa.array(kinds, pa.int8()), pa.array(offsets, pa.int32()), list(arrays), list(names)
    )
