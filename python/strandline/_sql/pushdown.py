"""Pushes filters and limits down into a scan before its records are read for type checking.

DuckDB pushes filters down only when it executes a query, and never pushes limits down. If the query references a table
only once, this module extracts both from the syntax tree:

- WHERE conditions, joined by AND, that compare `partition`, `offset` or `timestamp` with a constant;
- such conditions of the form `key = constant` or `key IN (constants)`;
- the LIMIT, if each table row produces exactly one result row.

Nothing else narrows the scan. DuckDB still applies the whole query to the resulting rows.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._base.optional import needs
from strandline._sql import syntax
from strandline.scan import _bounds as bounds, _reading as reading

if TYPE_CHECKING:
    from collections.abc import Iterator

    import pyarrow as pa

    from strandline._sql.syntax import Node
    from strandline._strandline import NativeScan

_Key = str | bytes | int

_OPERATORS = {
    "COMPARE_EQUAL": "==",
    "COMPARE_LESSTHAN": "<",
    "COMPARE_LESSTHANOREQUALTO": "<=",
    "COMPARE_GREATERTHAN": ">",
    "COMPARE_GREATERTHANOREQUALTO": ">=",
}
_UNITS = ("milliseconds", "seconds", "minutes", "hours", "days", "weeks", "months", "years")
# Functions allowed in a constant expression. DuckDB's parser rewrites INTERVAL 1 HOUR to `trunc` and `to_hours`.
_CONSTANT_FUNCTIONS = {"+", "-", "*", "trunc", "epoch_ms", "to_timestamp", *(f"to_{unit}" for unit in _UNITS)}
_CLOCKS = ("now", "today", "current_timestamp", "current_date")
# Expression classes that produce one value per row, provided that the functions they call are scalar.
_ROW_WISE_CLASSES = {
    *("STAR", "COLUMN_REF", "CONSTANT", "PARAMETER", "CAST", "TYPE", "FUNCTION"),
    *("OPERATOR", "COMPARISON", "CONJUNCTION", "BETWEEN", "CASE"),
}
# The names of DuckDB's scalar functions, loaded on first use.
_SCALARS: set[str] = set()


class Pushdown:
    """Narrows the scans of one query."""

    def __init__(self, duckdb: Any, connection: Any, read: syntax.Reads, params: Any, limit: int | None) -> None:
        """Initialize. `limit` is the maximum number of result rows that the caller will read."""
        self._duckdb = duckdb
        self._connection = connection
        self._trees = read.trees
        self._limit = limit
        self._params = params

    def applied(self, name: syntax.Name, scan: NativeScan) -> NativeScan:
        """Narrow the scan of the table with this lowercase name to the records that the query can use."""
        table = self._only_reference(name)
        names = {column.lower() for column, _ in scan.columns}
        # DuckDB renames a column whose name differs only in case from another.
        if table is None or len(names) < len(scan.columns):
            return scan

        for select in syntax.nodes(self._trees):
            if select.get("type") != "SELECT_NODE" or not _keeps_rows(select["from_table"], table):
                continue
            if select.get("sample"):
                return scan
            if select.get("where_clause"):
                return self._filtered(select, table, scan)
            rows = self._needed_rows(select) if select["from_table"] is table else None
            return scan if rows is None else scan.limit(rows)
        return scan

    def _only_reference(self, name: syntax.Name) -> Node | None:
        """Return the query's only reference to a table, or `None` if the query may also read the table elsewhere."""
        references = []
        for node in syntax.nodes(self._trees):
            if node.get("function_name") in ("query", "query_table"):
                return None
            if syntax.table_key(node) == name:
                references.append(node)
        return references[0] if len(references) == 1 else None

    def _filtered(self, select: Node, table: Node, scan: NativeScan) -> NativeScan:
        """Apply the comparisons that a SELECT's WHERE clause requires of the table's record columns."""
        # A column must be qualified with the table's name, unless this is the only table in the FROM clause.
        prefixes = [[(table["alias"] or table["table_name"]).lower()]]
        if select["from_table"] is table:
            prefixes.append([])
        columns = {column.lower(): (column, content) for column, content in scan.columns}

        comparisons: list[bounds.Comparison] = []
        key_lists = []
        for reference, operator, operands in _conditions(select["where_clause"]):
            *prefix, last = map(str.lower, reference["column_names"])
            # The query runs later, when the current time is greater. That can only raise a lower bound, so lower bounds
            # are safe.
            allows_clock = operator in (">", ">=") and columns.keys().isdisjoint(_CLOCKS)
            are_known = all(_is_constant(operand) or (allows_clock and _follows_clock(operand)) for operand in operands)
            if prefix not in prefixes or last not in columns or not are_known:
                continue

            column, content = columns[last]
            if content in ("partition", "offset", "timestamp"):
                comparisons += self._bounds(column, operator, operands, is_time=content == "timestamp")
            elif content == "key" and operator == "==":
                keys = self._evaluate_keys(operands, reading.schema(scan).field(column).type)
                if keys is not None:
                    key_lists.append(keys)

        # Narrow the offsets first, so that a search for the keys reads only those.
        scan = bounds.narrow(scan, comparisons)
        for keys in key_lists:
            scan = scan.mostly_with_keys(keys)
        return scan

    def _bounds(self, column: str, operator: str, operands: list[Node], is_time: bool) -> Iterator[bounds.Comparison]:
        """Yield the bounds of a column that must match any of the operands."""
        constants = self._evaluate_integers(operands, is_time)
        if constants is None:
            return

        if len(constants) == 1 and not is_time:
            yield column, operator, constants[0]
            return
        # A time may have a fraction of a millisecond.
        if operator in (">", ">=", "=="):
            yield column, ">=", min(constants)
        if operator in ("<", "<=", "=="):
            yield column, "<=", max(constants) + (1 if is_time else 0)

    def _evaluate_keys(self, expressions: list[Node], key_type: pa.DataType) -> list[_Key] | None:
        """Evaluate constants as keys. Return `None` if DuckDB would convert the keys instead, as in `key = 7`."""
        types = needs("pyarrow", "sql").types
        is_text = types.is_string(key_type) or types.is_large_string(key_type) or types.is_string_view(key_type)
        is_binary = types.is_binary(key_type) or types.is_large_binary(key_type) or types.is_binary_view(key_type)

        # A cast could attach a collation to a string.
        has_cast = is_text and any(node.get("class") == "CAST" for node in syntax.nodes(expressions))
        if has_cast or (row := self._evaluate(expressions)) is None:
            return None

        keys: list[_Key] = []
        for value in row:
            if value is None:
                continue
            if is_binary and isinstance(value, str) and value.isascii() and "\\" not in value:
                keys.append(value.encode())
            elif (
                (is_binary and isinstance(value, bytes))
                or (is_text and isinstance(value, str))
                or (types.is_integer(key_type) and type(value) is int)
            ):
                keys.append(value)
            else:
                return None
        return keys

    def _needed_rows(self, select: Node) -> int | None:
        """Return how many table rows a SELECT without a WHERE clause needs, or `None` if it may need all of them."""
        if any(select.get(clause) for clause in ("group_expressions", "group_sets", "having", "qualify")):
            return None
        if select["aggregate_handling"] != "STANDARD_HANDLING":
            return None

        match select["modifiers"]:
            case [] if select is self._trees[-1]:
                rows = self._limit
            case [{"type": "LIMIT_MODIFIER"} as limit] if limit.get("limit_type", "ROW_COUNT") == "ROW_COUNT":
                limit_rows = self._evaluate_row_count(limit["limit"])
                offset_rows = self._evaluate_row_count(limit["offset"]) if limit.get("offset") else 0
                rows = None if limit_rows is None or offset_rows is None else limit_rows + offset_rows
            case _:
                return None
        return rows if rows is not None and self._is_row_by_row(select["select_list"]) else None

    def _evaluate_row_count(self, expression: Node | None) -> int | None:
        if expression is None or not _is_constant(expression):
            return None
        numbers = self._evaluate_integers([expression], is_time=False)
        return numbers[0] if numbers and 0 <= numbers[0] < 2**62 else None

    def _is_row_by_row(self, expressions: list[Node]) -> bool:
        """Return whether the expressions are free of aggregates, windows and anything else that changes the rows."""
        parts = [node for node in syntax.nodes(expressions) if "class" in node]
        if any(node["class"] not in _ROW_WISE_CLASSES for node in parts):
            return False

        functions = {node["function_name"].lower() for node in parts if node["class"] == "FUNCTION"}
        if functions and not _SCALARS:
            query = (
                "SELECT function_name FROM duckdb_functions() GROUP BY ALL HAVING bool_and(function_type = 'scalar')"
            )
            _SCALARS.update([name for (name,) in self._connection.execute(query).fetchall()])
        return functions <= _SCALARS

    def _evaluate_integers(self, expressions: list[Node], is_time: bool) -> list[int] | None:
        """Evaluate constants as integers (whole milliseconds for a time), or return `None`."""
        row = self._evaluate(expressions, "epoch_us(COLUMNS(*)::TIMESTAMPTZ)" if is_time else "COLUMNS(*)::VARCHAR")
        with suppress(TypeError, ValueError):
            return None if row is None else [value // 1000 if is_time else int(value) for value in row]
        return None

    def _evaluate(self, expressions: list[Node], conversion: str = "*") -> list[Any] | None:
        """Return the converted values of constants, or `None` if one is invalid, which the query itself reports."""
        params = syntax.params_of(expressions, self._params)
        with suppress(self._duckdb.Error):
            text = syntax.select_sql(self._connection, select_list=expressions)
            return [*self._connection.execute(f"SELECT {conversion} FROM ({text})", params).fetchall()[0]]
        return None


def _keeps_rows(source: Node, table: Node) -> bool:
    """Return whether a FROM clause includes the table and processes each of its rows independently."""
    if source.get("sample") or source.get("column_name_alias"):
        return False
    if source["type"] != "JOIN":
        return source is table
    is_plain = source["ref_type"] in ("REGULAR", "CROSS", "NATURAL") and not source.get("alias")
    is_plain = is_plain and source["join_type"] in ("INNER", "LEFT", "RIGHT", "FULL")
    return is_plain and any(_keeps_rows(source[side], table) for side in ("left", "right"))


class _Comparison(NamedTuple):
    """A comparison that holds if the column matches any of the operands."""

    column: Node
    operator: str
    operands: list[Node]


def _conditions(node: Node) -> Iterator[_Comparison]:
    """Yield the comparisons that must all hold."""
    match node:
        case {"type": "CONJUNCTION_AND", "children": children}:
            for child in children:
                yield from _conditions(child)
        case {"type": "COMPARE_BETWEEN", "input": {"class": "COLUMN_REF"} as column}:
            yield _Comparison(column, ">=", [node["lower"]])
            yield _Comparison(column, "<=", [node["upper"]])
        case {"type": "COMPARE_IN", "children": [{"class": "COLUMN_REF"} as column, first, *others]}:
            yield _Comparison(column, "==", [first, *others])
        case {"type": kind, "left": left, "right": right} if kind in _OPERATORS:
            if left["class"] == "COLUMN_REF":
                yield _Comparison(left, _OPERATORS[kind], [right])
            if right["class"] == "COLUMN_REF":
                yield _Comparison(right, bounds.MIRRORED[_OPERATORS[kind]], [left])


def _is_constant(expression: Node) -> bool:
    for node in syntax.nodes(expression):
        if node.get("class") == "FUNCTION":
            if node["function_name"].lower() not in _CONSTANT_FUNCTIONS:
                return False
        elif node.get("class") not in (None, "CONSTANT", "PARAMETER", "CAST", "TYPE"):
            return False
    return True


def _follows_clock(expression: Node) -> bool:
    """Return whether an expression is the current time, optionally plus or minus a constant interval."""
    match expression:
        case {"function_name": "+" | "-"}:
            # DuckDB 2 wraps each argument.
            arguments = expression.get("children") or [argument["expression"] for argument in expression["arguments"]]
            return len(arguments) == 2 and _follows_clock(arguments[0]) and _is_constant(arguments[1])
        case {"class": "FUNCTION", "function_name": name} | {"class": "COLUMN_REF", "column_names": [name]}:
            is_call = expression["class"] == "FUNCTION"
            return name.lower() in _CLOCKS and (is_call or name.lower().startswith("current_"))
    return False
