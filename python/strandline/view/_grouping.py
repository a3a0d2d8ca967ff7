"""Decides whether a query can be refreshed one group at a time, and how rows map to groups.

In a GROUP BY query, a result column that contains no aggregate is constant within each group. If that column is
computed from one input alone, then evaluating it on a changed input row identifies the result rows that the change can
affect. A *group* is the hash of all such columns, so a collision only recomputes more rows than necessary.

Columns that an inner join equates are interchangeable, so `GROUP BY c.id` also groups `o` in `ON c.id = o.customer`.
"""

from __future__ import annotations

import copy
from typing import TYPE_CHECKING, Any, NamedTuple

import duckdb

from strandline._sql import names, syntax
from strandline._sql.tables import quoted
from strandline.view._results import column_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from strandline._sql.syntax import Name, Node
    from strandline.view._functions import UnstableCalls

# The join types in which each row of a side is matched independently, and is never replaced by nulls.
_PRESERVING_JOINS = {"left": ("INNER", "LEFT", "SEMI", "ANTI"), "right": ("INNER", "RIGHT")}
_PRESERVING_CONDITIONS = {"left": ("REGULAR", "NATURAL", "CROSS", "ASOF"), "right": ("REGULAR", "NATURAL", "CROSS")}
_UNSUPPORTED_NODES = {
    "LIMIT_MODIFIER": "LIMIT or OFFSET",
    "LIMIT_PERCENT_MODIFIER": "LIMIT or OFFSET",
    "DISTINCT_MODIFIER": "DISTINCT",
    "WINDOW": "a window function",
    "SUBQUERY": "a subquery",
    "COLLATE": "a collation",
}
# Equal values of these types can be cast to each other without loss.
_INTEGERS = {"TINYINT", "SMALLINT", "INTEGER", "BIGINT", "HUGEINT"}


class _Column(NamedTuple):
    """A column of a table in the FROM clause."""

    alias: str
    name: str
    type: str


class GroupHash(NamedTuple):
    """The SQL expression that computes the group of an input row."""

    expression: str
    # The name by which the expression refers to the input.
    alias: str = "input"
    params: dict[str, Any] | None = None


class Grouping(NamedTuple):
    """How the rows of the inputs and of the result map to groups."""

    inputs: dict[Name, GroupHash]
    # The result columns that define a group, and the expression that hashes them.
    columns: list[str]
    result_hash: str


def _hash_of(columns: list[str], types: Mapping[str, str]) -> str:
    values = [f"CAST({quoted(column)} AS {types[column]})" for column in columns]
    return f"hash({', '.join(values)})"


def declared(by: list[str], types: Mapping[str, str], input_columns: Mapping[Name, list[str]]) -> Grouping:
    """Return the grouping for `by=`, given the type of each result column."""
    columns = [column_of(list(types), name, "by") for name in by]
    expression = _hash_of(columns, types)

    inputs = {}
    for name, available in input_columns.items():
        if set(map(str.lower, by)) <= set(map(str.lower, available)):
            inputs[name] = GroupHash(expression)
    if not inputs:
        raise ValueError(f"by is {by}, but no input has all of these columns: omit by= for computed groups")
    return Grouping(inputs, columns, expression)


def obstacle(read: syntax.Reads, calls: UnstableCalls, known_tables: Collection[Name]) -> str | None:
    """Return why the query's syntax rules out derived groups, if it does.

    With derived groups, a view uses its GROUP BY columns to recompute only the groups whose input rows changed.
    """
    if len(read.trees) != 1 or read.trees[0]["type"] != "SELECT_NODE":
        return "the query is not a single SELECT"

    select = read.trees[0]
    if select["cte_map"]["map"]:
        return "the query uses a common table expression"

    for node in syntax.nodes(select):
        for kind in (node.get("class"), node.get("type")):
            if isinstance(kind, str) and kind in _UNSUPPORTED_NODES:
                return f"the query uses {_UNSUPPORTED_NODES[kind]}"
        if node.get("collation"):
            return "the query uses a collation"
        if node.get("sample"):
            return "the query uses a sample"

    if not _has_group_by(select):
        return "the query has no GROUP BY"
    if len(select["group_sets"]) > 1:
        return "the query has several grouping sets"
    if calls.clock or calls.volatile:
        return f"the query calls {calls.clock or calls.volatile}, whose value can change between refreshes"

    for table in _tables(select["from_table"]):
        if table["type"] != "BASE_TABLE" or _name_of(table) not in known_tables:
            return "the query reads a file or a table function"
        if table["column_name_alias"]:
            return "the query renames columns in a table alias"
    return None


def _has_group_by(select: Node) -> bool:
    return bool(select["group_expressions"]) or select["aggregate_handling"] == "FORCE_AGGREGATES"


def _tables(source: Node) -> list[Node]:
    if source["type"] != "JOIN":
        return [source]
    return _tables(source["left"]) + _tables(source["right"])


def _preserved_tables(source: Node) -> Iterator[Node]:
    if source["type"] != "JOIN":
        yield source
        return
    for side in ("left", "right"):
        if source["join_type"] in _PRESERVING_JOINS[side] and source["ref_type"] in _PRESERVING_CONDITIONS[side]:
            yield from _preserved_tables(source[side])


def _name_of(table: Node) -> Name:
    return names.lowered(syntax.table_name(table))


def _alias_of(table: Node) -> str:
    return str(table["alias"] or table["table_name"]).lower()


def candidates(select: Node) -> dict[Name, Node]:
    """Return the tables that occur once, and not on the nullable side of a join."""
    all_names = [_name_of(table) for table in _tables(select["from_table"])]
    preserved = {_name_of(table): table for table in _preserved_tables(select["from_table"])}
    return {name: table for name, table in preserved.items() if all_names.count(name) == 1}


class Deriver:
    """Derives groups from a SELECT by asking DuckDB to bind parts of it."""

    def __init__(self, connection: Any, select: Node, params: Any, types: Mapping[str, str]) -> None:
        """Prepare for a query that has run on this connection, given the type of each result column."""
        self._connection = connection
        self._select = select
        self._params = params
        self._types = types

    def grouping(self, name: Name, columns: Collection[str] | None = None) -> Grouping | None:
        """Return the groups defined by one of the `candidates`, if any, using only these result `columns`.

        The query must have no `obstacle`.
        """
        table = candidates(self._select)[name]
        equivalents = self._equivalent_columns(table)
        # Keep the SELECT items that can be computed from this table alone, after replacing other tables' join columns
        # with this table's. A row's group is the hash of those items.
        items = [(column, item) for column, item in self._select_items() if columns is None or column in columns]
        items = [(column, self._substitute_columns(_without_schema(item, name), equivalents)) for column, item in items]
        items = [(column, item) for column, item in items if self._uses_only(item, table)]

        expressions = dict(self._row_expressions(items, table))
        if not expressions:
            return None

        # An expression may fail on a row that the WHERE clause excludes. The group of such a row is irrelevant.
        values = [f"TRY({syntax.expression_sql(self._connection, item)})" for item in expressions.values()]
        params = syntax.params_of(list(expressions.values()), self._params)
        group_hash = GroupHash(f"hash({', '.join(values)})", _alias_of(table), params or None)
        return Grouping({name: group_hash}, list(expressions), _hash_of(list(expressions), self._types))

    def group_by_columns(self) -> list[str]:
        """Return the result columns of a GROUP BY query that depend on the inputs but contain no aggregate."""
        if not _has_group_by(self._select):
            return []
        items = [(column, item) for column, item in self._select_items() if _references(item)]
        return [column for column, _ in self._row_expressions(items, self._select["from_table"])]

    def _select_items(self) -> Iterator[tuple[str, Node]]:
        return syntax.result_expressions(self._select, list(self._types))

    def _row_expressions(self, items: list[tuple[str, Node]], source: Node) -> Iterator[tuple[str, Node]]:
        """Yield the items that can be computed from a single row of `source`, with the type of their column."""
        for column, item in items:
            expression = syntax.expression_sql(self._connection, item)
            select = syntax.select_sql(
                self._connection,
                select_list=[{**item, "alias": ""}],
                from_table=source,
                cte_map=self._select["cte_map"],
            )

            params = syntax.params_of([item, source, self._select["cte_map"]], self._params)
            try:
                # WHERE rejects aggregates and `unnest`, even inside a macro.
                probe = self._connection.sql(f"{select} WHERE ({expression}) IS NULL LIMIT 0", params=params or None)
            except duckdb.BinderException, duckdb.ParserException, duckdb.CatalogException:
                continue
            if [syntax.type_sql(sql_type) for sql_type in probe.types] == [self._types[column]]:
                yield column, item

    def _resolve_column(self, source: Node, reference: Name) -> _Column | None:
        """Return the column that a reference names in a FROM clause, unless it is ambiguous or a struct field."""
        qualifier = reference[:-1]
        name = reference[-1]

        matches = []
        for table in _tables(source):
            alias = _alias_of(table)
            if qualifier in ((), (alias,), _name_of(table)):
                matches += [_Column(alias, name, sql_type) for sql_type in self._types_in(table, name)]
        return matches[0] if len(matches) == 1 else None

    def _equalities(self, source: Node) -> Iterator[tuple[_Column | None, _Column | None]]:
        """Yield the pairs of columns that inner joins equate."""
        if source["type"] != "JOIN":
            return
        yield from self._equalities(source["left"])
        yield from self._equalities(source["right"])

        if source["join_type"] != "INNER":
            return

        for column in map(str.lower, source["using_columns"]):
            yield self._resolve_column(source["left"], (column,)), self._resolve_column(source["right"], (column,))
        for left, right in _equated_references(source["condition"]):
            yield self._resolve_column(source, left), self._resolve_column(source, right)

    def _equivalent_columns(self, table: Node) -> dict[_Column, _Column]:
        """Map other tables' columns to the column of `table` that has the same value in every joined row."""
        source = self._select["from_table"]
        preserved = set(map(_alias_of, _preserved_tables(source)))

        # Build a graph of join equalities. On the nullable side of an outer join, an equality need not hold.
        neighbors: dict[_Column, list[_Column]] = {}
        for left, right in self._equalities(source):
            if left is None or right is None or not {left.alias, right.alias} <= preserved:
                continue
            if left.type == right.type or {left.type, right.type} <= _INTEGERS:
                neighbors.setdefault(left, []).append(right)
                neighbors.setdefault(right, []).append(left)

        # Equality is transitive, so traverse the graph from the columns of `table`.
        equivalents = {column: column for column in neighbors if column.alias == _alias_of(table)}
        pending = list(equivalents)
        while pending:
            column = pending.pop()
            for neighbor in neighbors[column]:
                if neighbor not in equivalents:
                    equivalents[neighbor] = equivalents[column]
                    pending.append(neighbor)
        return {column: equivalent for column, equivalent in equivalents.items() if column != equivalent}

    def _substitute_columns(self, item: Node, equivalents: Mapping[_Column, _Column]) -> Node:
        """Return a copy of an expression in which columns are replaced by their equivalents."""
        item = copy.deepcopy(item)
        nodes = list(syntax.nodes(item))
        # A lambda's parameter can hide a column.
        if not equivalents or any(node.get("class") == "LAMBDA" for node in nodes):
            return item

        for node in nodes:
            if node.get("class") != "COLUMN_REF":
                continue
            column = self._resolve_column(self._select["from_table"], names.lowered(node["column_names"]))
            if column is not None and (equivalent := equivalents.get(column)) is not None:
                # Parse a cast to the original column's type, and overwrite the node with it in place.
                query = f"SELECT CAST({quoted(equivalent.alias, equivalent.name)} AS {column.type})"
                [cast] = syntax.reads(duckdb, self._connection, query).trees[0]["select_list"]
                del node["column_names"]
                node.update(cast, alias=node["alias"])
        return item

    def _uses_only(self, item: Node, table: Node) -> bool:
        """Return whether an expression reads a column of `table`, and nothing from another table."""
        source = self._select["from_table"]
        others = [other for other in _tables(source) if other is not table]
        uses_table = False

        # A reference is a dotted name. Its first part is a table alias, or else an unqualified column.
        for first, *rest in _references(item):
            if rest and first == _alias_of(table):
                uses_table = True
            elif rest and first in map(_alias_of, others):
                return False
            elif self._types_in(table, first) and self._is_unambiguous(source, first):
                uses_table = True
            elif first == _alias_of(table) or self._types_in(source, first):
                return False
        return uses_table

    def _types_in(self, source: Node, column: str) -> set[str]:
        """Return the types that a column has in the tables of a FROM clause."""
        types = set()
        for table in _tables(source):
            relation = self._connection.sql(f"FROM {quoted(*_name_of(table))}")
            for name, sql_type in zip(relation.columns, relation.types, strict=True):
                if name.lower() == column:
                    types.add(str(sql_type))
        return types

    def _is_unambiguous(self, source: Node, column: str) -> bool:
        """Return whether all tables with this column are joined on it, so that they agree on its value."""
        if source["type"] != "JOIN":
            return True

        left = self._types_in(source["left"], column)
        right = self._types_in(source["right"], column)
        is_joined = source["ref_type"] == "NATURAL" or column in map(str.lower, source["using_columns"])
        if left and right and not (is_joined and left == right):
            return False
        return self._is_unambiguous(source["left"], column) and self._is_unambiguous(source["right"], column)


def _equated_references(condition: Node | None) -> Iterator[tuple[Name, Name]]:
    """Yield the pairs of column references that must be equal for a condition to hold."""
    if condition is None:
        return
    if condition["type"] == "CONJUNCTION_AND":
        for child in condition["children"]:
            yield from _equated_references(child)
    elif condition["type"] == "COMPARE_EQUAL":
        left = condition["left"]
        right = condition["right"]
        if left["class"] == right["class"] == "COLUMN_REF":
            yield names.lowered(left["column_names"]), names.lowered(right["column_names"])


def _references(item: Node) -> list[Name]:
    """Return the columns that an expression reads. In `name.upper()`, the column is parsed as the function's schema."""
    references = []
    for node in syntax.nodes(item):
        if node.get("class") == "COLUMN_REF":
            references.append(names.lowered(node["column_names"]))
        elif node.get("class") == "FUNCTION" and node["schema"].lower() not in ("", "main"):
            references.append(names.lowered(tuple(filter(None, (node["catalog"], node["schema"])))))
    return references


def _without_schema(item: Node, table: Name) -> Node:
    """Return a copy of an expression in which references such as `latest.orders.id` are shortened to `orders.id`."""
    item = copy.deepcopy(item)
    for node in syntax.nodes(item):
        if node.get("class") == "COLUMN_REF" and names.lowered(node["column_names"][: len(table)]) == table:
            del node["column_names"][: len(table) - 1]
    return item
