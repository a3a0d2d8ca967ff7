"""Expresses a query's ORDER BY in terms of its result columns, so that readers of the view can apply it."""

from __future__ import annotations

from contextlib import suppress
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

import duckdb

from strandline._sql import syntax
from strandline._sql.tables import SortKey

if TYPE_CHECKING:
    from strandline._sql.syntax import Node

_IGNORED_FIELDS = ("alias", "query_location", "query_location_length")


class Ordering(NamedTuple):
    """The leading sort keys that are result columns, and the first expression that is not one."""

    keys: list[SortKey]
    lost_expression: str | None = None


def ordering_of(connection: Any, query: str, read: syntax.Reads, columns: list[str]) -> Ordering:
    """Return the order of a query whose result has these columns.

    At the first ORDER BY term that is not a result column, return the keys so far along with that term's SQL.
    """
    statement = read.trees[-1] if read.trees else _last_statement(connection, query)
    if statement is None:
        return Ordering([], "in its last statement")

    keys: list[SortKey] = []
    for modifier in statement["modifiers"]:
        for term in modifier.get("orders", ()):
            sorted_columns = _columns_of(connection, term["expression"], statement, columns)
            if not sorted_columns:
                return Ordering(keys, syntax.expression_sql(connection, term["expression"]))
            for column in sorted_columns:
                is_descending = term["type"] == "DESCENDING"
                nulls_first = "FIRST" in term["null_order"]
                keys.append(SortKey(column, is_descending, nulls_first))
    return Ordering(keys)


def _last_statement(connection: Any, query: str) -> Node | None:
    """Return the syntax tree of the last statement. If it has none, return a stand-in with the same ORDER BY."""
    for text in (connection.extract_statements(query)[-1].query, f"FROM result {_final_order_by(query)}"):
        with suppress(duckdb.ParserException):
            if trees := syntax.reads(duckdb, connection, text).trees:
                return trees[-1]
    return None


def _final_order_by(query: str) -> str:
    """Return the text of the last statement starting at its top-level ORDER BY, for when it has no syntax tree."""
    start = None
    depth = 0
    for token, following in pairwise(syntax.tokens(duckdb, query)):
        if not token.is_word:
            depth += (token.text == "(") - (token.text == ")")
        if token.text == ";" and following.text != ";":
            start = None
        elif depth == 0 and (token.text.lower(), following.text.lower()) == ("order", "by"):
            start = token.start
    return "" if start is None else query.encode()[start:].decode()


def _columns_of(connection: Any, expression: Node, statement: Node, columns: list[str]) -> list[str]:
    """Return the result columns that a sort expression stands for, if any."""
    expression_by_column = dict(syntax.result_expressions(statement, columns))
    text = syntax.expression_sql(connection, expression)
    reference = [part.lower() for part in expression.get("column_names", ())]
    same_name_columns = [column for column in columns if [column.lower()] == reference[-1:]]

    if text == "COLUMNS(*)":
        # This is how DuckDB represents ORDER BY ALL.
        matches = columns
    elif text.removeprefix("#").isdecimal():
        # A one-based position, as in ORDER BY 2 or ORDER BY #2.
        matches = [columns[int(text.removeprefix("#")) - 1]]
    elif same_name_columns and len(reference) == 1:
        matches = same_name_columns
    elif (
        same_name_columns
        and same_name_columns[0] not in expression_by_column
        and _selects_all_of(statement, reference[-2])
    ):
        # The column comes from `table.*`.
        matches = same_name_columns
    else:
        matches = [column for column, item in expression_by_column.items() if _is_same(item, expression, statement)][:1]

    # A stored column loses its collation.
    is_collated = any(
        node.get("collation") for node in syntax.nodes([expression_by_column.get(column) for column in matches])
    )
    return [] if is_collated else matches


def _selects_all_of(statement: Node, table: str) -> bool:
    if table not in _table_aliases(statement):
        return False
    for item in statement["select_list"]:
        if item["class"] == "STAR" and item["relation_name"].lower() in ("", table):
            return not (item["replace_list"] or item["rename_list"] or item["qualified_exclude_list"])
    return False


def _table_aliases(statement: Node) -> set[str]:
    tables = [node for node in syntax.nodes(statement.get("from_table")) if "sample" in node and "alias" in node]
    return {(table["alias"] or table.get("table_name", "")).lower() for table in tables}


def _is_same(first: Any, second: Any, statement: Node) -> bool:
    """Compare two expressions, ignoring aliases, case, and a table name that only one of them spells out."""
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(_is_same(*pair, statement) for pair in zip(first, second, strict=True))
    if not isinstance(first, dict) or not isinstance(second, dict):
        return bool(first == second)

    if first.get("class") == second.get("class") == "COLUMN_REF":
        short, long = sorted(([part.lower() for part in node["column_names"]] for node in (first, second)), key=len)
        return short == long or (short == long[1:] and long[0] in _table_aliases(statement))

    fields = [field for field in first if field not in _IGNORED_FIELDS]
    return all(_is_same(first[field], second.get(field), statement) for field in fields)
