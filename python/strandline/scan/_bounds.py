"""Filter pushdown: finds the offset ranges that can match a query's filter.

Only the bounds that a filter places on the offset, partition or timestamp are used. Other conditions are ignored. The
result is therefore a superset of the matching offsets, and the reader must still apply the full filter.
"""

from __future__ import annotations

import json
from bisect import bisect_left
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from strandline.scan import _reading as reading

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    import polars as pl
    import pyarrow as pa
    import pyarrow.compute as pc

    from strandline._strandline import NativeScan

# A column name, a comparison operator, and a constant.
Comparison = tuple[str, str, int]

MIRRORED = {"<": ">", "<=": ">=", ">": "<", ">=": "<=", "==": "=="}
# The last millisecond of the year 9999.
_LAST_TIME = 253_402_300_799_999


@dataclass
class _Bounds:
    """The inclusive lower and upper bounds of each column. Times are epoch milliseconds."""

    least: dict[str, int] = field(default_factory=dict)
    greatest: dict[str, int] = field(default_factory=dict)

    def add(self, column: str, operator: str, value: int) -> None:
        if operator in (">", ">=", "=="):
            lower = value + 1 if operator == ">" else value
            self.least[column] = max(lower, self.least.get(column, lower))
        if operator in ("<", "<=", "=="):
            upper = value - 1 if operator == "<" else value
            self.greatest[column] = min(upper, self.greatest.get(column, upper))

    def allows(self, column: str, value: int) -> bool:
        return self.least.get(column, value) <= value <= self.greatest.get(column, value)


def narrow(scan: NativeScan, comparisons: Iterable[Comparison]) -> NativeScan:
    """Restrict the scan to the offsets that can satisfy the comparisons."""
    if scan.most is not None:
        # The limit applies before the filter, so narrowing the scan would change the result.
        return scan

    contents = dict(scan.columns)
    bounds = _Bounds()
    for name, operator, value in comparisons:
        if name in contents:
            bounds.add(contents[name], operator, value)

    ranges = []
    for partition, start, end in scan.ranges:
        if "offset" in bounds.least:
            start = max(start, bounds.least["offset"])
        if "offset" in bounds.greatest:
            end = min(end, bounds.greatest["offset"] + 1)
        if start < end and bounds.allows("partition", partition):
            ranges.append((partition, start, end))
    narrowed = scan.within(ranges)

    since = bounds.least.get("timestamp", 0)
    if since > 0:
        narrowed = narrowed.filtered_since(min(since, _LAST_TIME))
    until = bounds.greatest.get("timestamp", _LAST_TIME)
    if until < _LAST_TIME:
        narrowed = narrowed.mostly_before(max(until, 0) + 1)
    return narrowed


def of_polars(predicate: pl.Expr) -> Iterator[Comparison]:
    """Find the comparisons in a polars expression."""
    try:
        tree = json.loads(predicate.meta.serialize(format="json"))
    except Exception:
        # The JSON format is internal to polars. If serialization fails, nothing is pushed down.
        return
    yield from _comparisons_in(tree)


_POLARS = {"Gt": ">", "GtEq": ">=", "Lt": "<", "LtEq": "<=", "Eq": "=="}


def _comparisons_in(tree: Any) -> Iterator[Comparison]:
    """Yield the column-to-constant comparisons that a serialized polars predicate requires to hold."""
    match tree:
        case {"BinaryExpr": {"left": left, "op": "And" | "LogicalAnd", "right": right}}:
            yield from _comparisons_in(left)
            yield from _comparisons_in(right)
        case {"BinaryExpr": {"left": {"Column": str(name)}, "op": str(op), "right": {"Literal": literal}}}:
            value = _polars_constant(literal)
            if op in _POLARS and value is not None:
                yield name, _POLARS[op], value
        case {"BinaryExpr": {"left": {"Literal": literal}, "op": str(op), "right": {"Column": str(name)}}}:
            value = _polars_constant(literal)
            if op in _POLARS and value is not None:
                yield name, MIRRORED[_POLARS[op]], value
        case _:
            return


_INTEGERS = {"Int", "Int8", "Int16", "Int32", "Int64", "UInt8", "UInt16", "UInt32", "UInt64"}
_UNITS = {"Milliseconds": 1, "Microseconds": 1_000, "Nanoseconds": 1_000_000}


def _polars_constant(literal: Any) -> int | None:
    """Convert an integer or whole-millisecond datetime literal to an int. Return `None` for other literals."""
    match literal:
        case {"Dyn": {"Int": int(value)}}:
            return value
        case {"Scalar": {"Datetime": [int(value), str(unit), _]}} if unit in _UNITS:
            return value // _UNITS[unit] if value % _UNITS[unit] == 0 else None
        case {"Scalar": dict(scalar)} if len(scalar) == 1:
            [(kind, value)] = scalar.items()
            return value if kind in _INTEGERS and isinstance(value, int) else None
        case _:
            return None


def of_pyarrow(filter: pc.Expression, scan: NativeScan) -> Iterator[Comparison]:
    """Find the bounds that a pyarrow expression places on a scan's offset, partition and timestamp."""
    schema = reading.schema(scan)
    candidates = {
        "partition": range(max((partition for partition, _, _ in scan.ranges), default=0) + 1),
        "offset": range(max((end for _, _, end in scan.ranges), default=0) + 1),
        "timestamp": range(_LAST_TIME + 1),
    }
    for name, content in scan.columns:
        if content in candidates:
            yield from _column_bounds(filter, schema, name, candidates[content])


def _column_bounds(filter: pc.Expression, schema: pa.Schema, name: str, values: range) -> Iterator[Comparison]:
    """Bisect for the least and the greatest of a column's `values` that pyarrow cannot rule out."""
    import pyarrow.dataset as ds
    from pyarrow.fs import LocalFileSystem

    from strandline._base.arrow import integer

    def may_match(guarantee: pc.Expression) -> bool:
        # pyarrow omits a file whose partition guarantee contradicts the filter. Listing files never opens them.
        dataset = ds.FileSystemDataset.from_paths(
            ["unopened"], schema, ds.IpcFileFormat(), LocalFileSystem(), partitions=[guarantee]
        )
        return bool([*dataset.get_fragments(filter)])

    column = ds.field(name)
    column_field = schema.field(name)
    # A time range would exclude the records that have no timestamp.
    if column_field.nullable and may_match(column.is_null()):
        return

    def may_match_up_to(value: int) -> bool:
        return may_match(column <= integer(value).cast(column_field.type))

    def may_match_from(value: int) -> bool:
        return may_match(column >= integer(value).cast(column_field.type))

    if not may_match_up_to(values[0]):
        yield name, ">=", bisect_left(values, True, key=may_match_up_to)
    if not may_match_from(values[-1]):
        yield name, "<", bisect_left(values, True, key=lambda value: not may_match_from(value))
