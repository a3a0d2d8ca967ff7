"""The tables and columns that a query reads, according to DuckDB's parser."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

# The parts of a table's name: `latest.orders` has two.
Name = tuple[str, ...]
# A node of a syntax tree, as `json_serialize_sql` returns it.
Node = dict[str, Any]

# Matches an identifier or keyword at the start of a token's text, which may be followed by a comment.
_WORD = re.compile(r'"((?:[^"]|"")*)"|[\w$]+')
# Matches the start of any other token, except a string literal.
_SIGN = re.compile(r"::|[<>=!]+|\S")
# A quoted part of a type: an enum value, a type name, or a field name with the space that follows it.
_QUOTED = re.compile(r"""'[^']*'|(?:"[^"]*")+ ?""")
# The tokens that can introduce a table.
_BEFORE_TABLE = ("from", "join", "pivot", "unpivot", "pivot_wider", "pivot_longer", "copy", ",")


class Reads(NamedTuple):
    """The tables and columns that a query reads."""

    tables: list[Name]
    # The lowercase names of the columns that the query can read, or `None` if it may read any column.
    columns: frozenset[str] | None
    # Whether every entry in `tables` is definitely a table. Otherwise, the entries are only candidates.
    is_exact: bool
    # The syntax tree of each statement. Empty unless `is_exact`.
    trees: tuple[dict[str, Any], ...] = ()


class Token(NamedTuple):
    """A token of a query."""

    # The byte offset in the query.
    start: int
    # Whether the token is an identifier or keyword.
    is_word: bool
    # The unquoted word, or the operator. For a string literal, this is `'`.
    text: str


def tokens(duckdb: Any, query: str) -> Iterator[Token]:
    """Yield the tokens of a query, without its comments."""
    data = query.encode()
    boundaries: list[tuple[int, Any]] = [*duckdb.tokenize(query), (len(data), None)]
    for (start, kind), (end, _) in pairwise(boundaries):
        # Some DuckDB versions do not tokenize comments, so the token's text may include a trailing comment.
        text = data[start:end].decode()
        if kind.name == "string_const":
            yield Token(start, is_word=False, text="'")
        elif kind.name in ("identifier", "keyword") and (word := _WORD.match(text)):
            yield Token(start, is_word=True, text=word[0] if word[1] is None else word[1].replace('""', '"'))
        elif kind.name != "comment" and (sign := _SIGN.match(text)):
            yield Token(start, is_word=False, text=sign[0])


def column_names(duckdb: Any, query: str, read: Reads) -> list[str]:
    """Return the distinct names that may refer to a column, unquoted and in their original case.

    Without a syntax tree, these are all identifiers and keywords.
    """
    if not read.is_exact:
        return [*dict.fromkeys(token.text for token in tokens(duckdb, query) if token.is_word)]

    return [*dict.fromkeys(part for parts in column_references(nodes(read.trees)) for part in parts)]


def column_references(tree_nodes: Iterable[Node]) -> Iterator[list[str]]:
    """Yield the parts of each column name in these nodes, including those in USING."""
    for node in tree_nodes:
        if node.get("class") == "COLUMN_REF":
            yield node["column_names"]
        yield from ([column] for column in node.get("using_columns", ()))


class TableReferences(NamedTuple):
    """The lowercase names by which a query may refer to the columns of one table."""

    columns: frozenset[str]
    # The names that the query gives to its own expressions.
    aliases: frozenset[str]
    has_natural_join: bool = False


def references_to(duckdb: Any, query: str, read: Reads, table: Name) -> TableReferences:
    """Return the column names that are unqualified, or qualified by the lowercase name `table` or by a subquery."""
    if not read.is_exact:
        return _references_in_tokens(duckdb, query)

    other_tables = {tuple(map(str.lower, name)) for name in read.tables} - {table}
    qualifiers = {*table, "value"}
    aliases = set()
    names: set[str] = set()
    for node in nodes(read.trees):
        names.update(map(str.lower, _modified_by_star(node)))
        if "class" in node:
            aliases.add(node["alias"].lower())
        elif _is_table(node) and table_key(node) not in other_tables:
            qualifiers.update([node["alias"].lower(), *table_key(node)])

    for parts in column_references(nodes(read.trees)):
        names.add(next((part for part in map(str.lower, parts) if part not in qualifiers), parts[-1].lower()))
    has_natural_join = any(node.get("ref_type") == "NATURAL" for node in nodes(read.trees))
    return TableReferences(frozenset(names), frozenset(aliases), has_natural_join)


def defined_names(trees: tuple[Node, ...]) -> set[str] | None:
    """Return the lowercase column names that a query selects or defines, or `None` if it may define any name."""
    table_names = {"", *_table_names(nodes(trees))}
    names: set[str] = set()
    for node in nodes(trees):
        if node.get("class") == "STAR":
            expands_table = node["relation_name"].lower() in table_names and not node["columns"]
            if not expands_table:
                return None
        elif _renames_columns(node) or node.get("function_name") in ("unnest", "unlist"):
            return None

        names.update(item["alias"] or item.get("column_names", [""])[-1] for item in node.get("select_list", ()))
        names.update(entry["value"] for entry in node.get("rename_list", ()))
        names.update(_modified_by_star(node), node.get("using_columns", ()), node.get("aliases", ()))
    return set(map(str.lower, names))


def _modified_by_star(node: Node) -> Iterator[str]:
    """Yield the columns in the EXCLUDE, REPLACE and RENAME clauses of a `*`."""
    yield from node.get("exclude_list", ())
    yield from (entry["column"] for entry in node.get("qualified_exclude_list", ()))
    yield from (entry["key"] for entry in node.get("replace_list", ()))
    yield from (entry["key"]["column"] for entry in node.get("rename_list", ()))


def _references_in_tokens(duckdb: Any, query: str) -> TableReferences:
    """Return every word of a query, except the types and keywords in `::TIMESTAMP`, `TIMESTAMP '...'` or `OFFSET 5`."""
    words = list(tokens(duckdb, query))
    texts = ["", *(token.text.lower() for token in words), ""]
    names = set()
    aliases = set()
    for token, before, text, after in zip(words, texts, texts[1:], texts[2:], strict=False):
        if before == "as":
            aliases.add(text)
        elif token.is_word and before != "::" and after != "'" and not after.isdigit():
            names.add(text)
    return TableReferences(frozenset(names), frozenset(aliases), has_natural_join="natural" in names)


def without_semicolons(duckdb: Any, statement: str) -> str:
    """Return a single statement in a form that can be a subquery. It may still end with a line comment."""
    data = bytearray(statement.encode())
    for token in tokens(duckdb, statement):
        if token.text == ";" and not token.is_word:
            data[token.start] = ord(" ")
    return data.decode()


def reads(duckdb: Any, connection: Any, query: str) -> Reads:
    """Return what a query reads. Statements other than SELECT, such as PIVOT and COPY, have tokens but no tree."""
    tree = json.loads(connection.execute("SELECT json_serialize_sql(?::VARCHAR)", [query]).fetchall()[0][0])
    if not tree.get("statements"):
        # This raises if the query has a syntax error.
        connection.extract_statements(query)
        return Reads([*dict.fromkeys(_names(duckdb, query))], None, is_exact=False)

    statements = [statement["node"] for statement in tree["statements"]]
    names = dict.fromkeys(tables(statements, frozenset()))
    has_pivot = any(node.get("type") == "PIVOT" for node in nodes(statements))
    read_columns = None if has_pivot or len(statements) > 1 else columns(nodes(statements[0]))
    return Reads([*names], read_columns, is_exact=True, trees=tuple(statements))


def tables(node: Any, cte_names: frozenset[str]) -> Iterator[Name]:
    """Yield the names of the tables that a syntax tree reads, excluding common table expressions."""
    if isinstance(node, list):
        for child in node:
            yield from tables(child, cte_names)
    elif isinstance(node, dict):
        if node.get("type") == "RECURSIVE_CTE_NODE":
            cte_names |= {node["cte_name"].lower()}
        for entry in (node.get("cte_map") or {}).get("map", ()):
            yield from tables(entry["value"], cte_names)
            cte_names |= {entry["key"].lower()}
        if node.get("type") == "BASE_TABLE":
            name = table_name(node)
            if len(name) > 1 or name[0].lower() not in cte_names:
                yield name
        yield from tables([child for key, child in node.items() if key != "cte_map"], cte_names)


def _names(duckdb: Any, query: str) -> Iterator[Name]:
    """Yield each name that follows a token that can introduce a table, except tables that the statements create."""
    names: list[Name] = []
    follows_dot = False
    for token in tokens(duckdb, query):
        if follows_dot:
            names[-1] += (token.text,)
        elif token.text != ".":
            names.append((token.text,))
        follows_dot = token.text == "." and bool(names)

    # Pair each name with the word before it. In CREATE TABLE IF NOT EXISTS, that word is "exists".
    pairs = [(previous[-1].lower(), name) for previous, name in pairwise(names)]
    created = {name[-1].lower() for previous, name in pairs if previous in ("table", "view", "exists")}
    for previous, name in pairs:
        is_created = len(name) == 1 and name[0].lower() in created
        if previous in _BEFORE_TABLE and not is_created:
            yield name


def nodes(node: Any) -> Iterator[dict[str, Any]]:
    """Yield every node of a syntax tree or a list of trees."""
    if isinstance(node, dict):
        yield node
        node = [*node.values()]
    if isinstance(node, list | tuple):
        for child in node:
            yield from nodes(child)


def table_name(node: dict[str, Any]) -> Name:
    """Return the qualified name in a table reference node."""
    return (*filter(None, (node.get("catalog_name"), node.get("schema_name"))), node["table_name"])


def table_key(node: Node) -> Name:
    """Return the lowercase name of the table that a node refers to, or an empty name for any other node."""
    return tuple(map(str.lower, table_name(node))) if node.get("type") == "BASE_TABLE" else ()


def select_sql(connection: Any, **clauses: Any) -> str:
    """Return the SQL for a SELECT with these syntax tree fields."""
    tree = json.loads(connection.execute("SELECT json_serialize_sql('SELECT 1')").fetchall()[0][0])
    tree["statements"][0]["node"].update(clauses)
    return str(connection.execute("SELECT json_deserialize_sql(?::JSON)", [json.dumps(tree)]).fetchall()[0][0])


def expression_sql(connection: Any, expression: Node) -> str:
    """Return the SQL for an expression, without its alias."""
    return select_sql(connection, select_list=[{**expression, "alias": ""}]).removeprefix("SELECT ")


def type_sql(sql_type: Any) -> str:
    """Return a DuckDB type as the target of a cast. The type of a bare NULL is not a valid target."""
    return _QUOTED.sub(lambda quoted: "INTEGER" if quoted[0] == '"NULL"' else quoted[0], str(sql_type))


def params_of(tree: Any, params: Any) -> dict[str, Any]:
    """Return the parameters that part of a query uses, by name. Positional parameters are named by their numbers."""
    named = params if isinstance(params, Mapping) else dict(enumerate(params or (), 1))
    used = {node["identifier"].lower() for node in nodes(tree) if node.get("class") == "PARAMETER"}
    return {str(name): value for name, value in named.items() if str(name).lower() in used}


def result_expressions(statement: Node, result_columns: list[str]) -> Iterator[tuple[str, Node]]:
    """Yield each result column whose expression can be identified in the select list."""
    items = statement.get("select_list", [])
    explicit = []
    for item in items:
        if not any(node.get("class") in ("STAR", "POSITIONAL_REFERENCE") for node in nodes(item)):
            explicit.append(item)
    if len(explicit) == len(items) == len(result_columns):
        yield from zip(result_columns, items, strict=True)
        return

    # An item expands to several columns, so positions are unreliable.
    by_name = {column.lower(): column for column in result_columns}
    for item in explicit:
        name = (item["alias"] or item.get("column_names", [""])[-1]).lower()
        if name in by_name:
            yield by_name[name], item


def columns(tree_nodes: Iterable[Node]) -> frozenset[str] | None:
    """Return the names used in column references, or `None` if the query can read a column without naming it."""
    tree_nodes = list(tree_nodes)
    if any(map(_reads_unnamed_columns, tree_nodes)):
        return None

    references = list(column_references(tree_nodes))
    # A bare table name selects the whole row.
    if not _table_names(tree_nodes).isdisjoint(parts[-1].lower() for parts in references):
        return None
    return frozenset(part.lower() for parts in references for part in parts)


def _table_names(tree_nodes: Iterable[Node]) -> set[str]:
    """Return the lowercase names and aliases of the tables in these nodes."""
    return {node.get(key, "").lower() for node in filter(_is_table, tree_nodes) for key in ("alias", "table_name")}


def _is_table(node: Node) -> bool:
    return "class" not in node and "alias" in node and "type" in node


def _reads_unnamed_columns(node: Node) -> bool:
    if node.get("class") == "FUNCTION":
        # The qualifier in a call such as `x.f()` may be a column.
        return node.get("schema", "").lower() not in ("", "main")
    is_positional = node.get("class") in ("STAR", "POSITIONAL_REFERENCE")
    return is_positional or node.get("ref_type") == "NATURAL" or _renames_columns(node)


def _renames_columns(node: Node) -> bool:
    """Return whether a node is a source whose columns need not have the names of a table's columns."""
    is_generated = _is_table(node) and node["type"] not in ("BASE_TABLE", "JOIN", "SUBQUERY", "EMPTY")
    return is_generated or bool(node.get("column_name_alias"))
