"""Filter pushdown: finds the offset ranges that can match a query's filter.

Only comparisons of the offset, partition or timestamp with a constant are used, alone or in a conjunction. Other
conditions are ignored. The result is therefore a superset of the matching offsets, and the reader must still apply the
full filter.
"""

from __future__ import annotations

import datetime as dt
import json
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

    import polars as pl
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


def narrow(scan: NativeScan, comparisons: Iterator[Comparison]) -> NativeScan:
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


def of_pyarrow(filter: pc.Expression) -> Iterator[Comparison]:
    """Find the comparisons in a pyarrow expression by parsing its string representation."""
    text = str(filter)
    # Skip expressions with string or binary literals, whose contents could confuse the parser.
    if '"' not in text and "'" not in text:
        yield from _of_text(text)


_COMPARISON = re.compile(r"(?P<name>\w+) (?P<operator><=|>=|<|>|==) (?P<value>.+)")


def _of_text(text: str) -> Iterator[Comparison]:
    inside = _unwrapped(text.strip())
    parts = _split(inside, " and ")
    if len(parts) > 1:
        for part in parts:
            yield from _of_text(part)
        return

    match = _COMPARISON.fullmatch(inside)
    value = _pyarrow_constant(match["value"]) if match else None
    if match and value is not None:
        yield match["name"], match["operator"], value


def _unwrapped(text: str) -> str:
    """Remove the parentheses that enclose the whole expression."""
    # In `(a) and (b)`, the outer parentheses are not a pair: removing them leaves an unmatched `)`.
    while text.startswith("(") and text.endswith(")") and len(_split(text[1:-1], ")")) == 1:
        text = text[1:-1].strip()
    return text


def _split(text: str, separator: str) -> list[str]:
    """Split at each `separator` outside parentheses."""
    parts = []
    depth = 0
    start = 0
    position = 0
    while position < len(text):
        if depth == 0 and text.startswith(separator, position):
            parts.append(text[start:position])
            position = start = position + len(separator)
            continue

        if text[position] == "(":
            depth += 1
        elif text[position] == ")":
            depth -= 1
        position += 1
    return [*parts, text[start:]]


def _pyarrow_constant(text: str) -> int | None:
    """Parse an integer, or a whole-millisecond UTC timestamp as epoch milliseconds. Return `None` otherwise."""
    if re.fullmatch(r"-?\d+", text):
        return int(text)
    match = re.fullmatch(r"(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d)(?:\.(\d{3})0*)?Z", text)
    if not match:
        return None

    moment = dt.datetime.strptime(match[1], "%Y-%m-%d %H:%M:%S").replace(tzinfo=dt.UTC)
    return int(moment.timestamp()) * 1000 + int(match[2] or 0)
