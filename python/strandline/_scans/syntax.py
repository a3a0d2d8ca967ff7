"""The tables and columns that a query reads, according to DuckDB's parser."""

from __future__ import annotations

import json
import re
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

# The parts of a table's name: `latest.orders` has two.
Name = tuple[str, ...]

# The start of a token that is a name or a keyword. A comment may follow it.
_WORD = re.compile(r'"((?:[^"]|"")*)"|[\w$]+')


class Reads(NamedTuple):
    """What a query reads."""

    tables: list[Name]
    # The only names of columns whose values it can read, in lower case; `None` if it may read any.
    columns: frozenset[str] | None
    # Whether each of `tables` is one. Otherwise they are the names that may be tables.
    is_exact: bool


def reads(duckdb: Any, connection: Any, query: str) -> Reads:
    """Return what a query reads. Statements other than SELECT, such as PIVOT and COPY, have tokens but no tree."""
    tree = json.loads(connection.execute("SELECT json_serialize_sql(?::VARCHAR)", [query]).fetchall()[0][0])
    if not tree.get("statements"):
        # This raises the error of a wrong syntax.
        connection.extract_statements(query)
        return Reads([*dict.fromkeys(_names(duckdb, query))], None, False)
    statements = [it["node"] for it in tree["statements"]]
    names = dict.fromkeys(tables(statements, frozenset()))
    has_pivot = any(node.get("type") == "PIVOT" for node in _nodes(statements))
    return Reads([*names], None if has_pivot or len(statements) > 1 else columns(statements[0]), True)


def tables(node: Any, defined: frozenset[str]) -> Iterator[Name]:
    """Yield the names of the tables that a syntax tree reads, without those that a WITH defines."""
    if isinstance(node, list):
        for child in node:
            yield from tables(child, defined)
    elif isinstance(node, dict):
        if node.get("type") == "RECURSIVE_CTE_NODE":
            defined |= {node["cte_name"].lower()}
        for entry in (node.get("cte_map") or {}).get("map", ()):
            yield from tables(entry["value"], defined)
            defined |= {entry["key"].lower()}
        if node.get("type") == "BASE_TABLE":
            name = (*filter(None, (node.get("catalog_name"), node.get("schema_name"))), node["table_name"])
            if len(name) > 1 or name[0].lower() not in defined:
                yield name
        yield from tables([child for key, child in node.items() if key != "cte_map"], defined)


def _names(duckdb: Any, query: str) -> Iterator[Name]:
    """Yield each name after a token that may come before a table, unless the statements create that table."""
    data = query.encode()
    tokens: list[Name] = []
    is_joined = False
    for (start, kind), (end, _) in pairwise([*duckdb.tokenize(query), (len(data), None)]):
        text = data[start:end].decode()
        word = _WORD.match(text) if kind.name in ("identifier", "keyword") else None
        part = text[:1] if word is None else word[0] if word[1] is None else word[1].replace('""', '"')
        if is_joined:
            tokens[-1] += (part,)
        elif part != ".":
            tokens.append((part,))
        is_joined = part == "." and bool(tokens)
    pairs = [(first[-1].lower(), name) for first, name in pairwise(tokens)]
    created = {name[-1].lower() for first, name in pairs if first in ("table", "view", "exists")}
    before = ("from", "join", "pivot", "unpivot", "pivot_wider", "pivot_longer", "copy", ",")
    yield from (name for first, name in pairs if first in before and (len(name) > 1 or name[0].lower() not in created))


def _nodes(node: Any) -> Iterator[dict[str, Any]]:
    if isinstance(node, dict):
        yield node
    for child in node.values() if isinstance(node, dict) else node if isinstance(node, list) else ():
        yield from _nodes(child)


def columns(tree: dict[str, Any]) -> frozenset[str] | None:
    """Return the names in the references to columns, unless a query can read a column without naming it."""
    names, ends, tables = set[str](), set[str](), set[str]()
    for node in _nodes(tree):
        is_table = "class" not in node and "alias" in node and "type" in node
        if (
            node.get("class") in ("STAR", "POSITIONAL_REFERENCE")
            or node.get("ref_type") == "NATURAL"
            or node.get("column_name_alias")
            or (is_table and node["type"] not in ("BASE_TABLE", "JOIN", "SUBQUERY", "EMPTY"))
        ):
            return None
        names.update(it.lower() for it in (*node.get("column_names", ()), *node.get("using_columns", ())))
        ends.update(it.lower() for it in node.get("column_names", ())[-1:])
        tables.update([node["alias"].lower(), node.get("table_name", "").lower()] if is_table else ())
    # The name of a table stands for its whole row, and a name before the dot of a function may be a column.
    has_methods = any(
        node.get("class") == "FUNCTION" and node.get("schema", "").lower() not in ("", "main") for node in _nodes(tree)
    )
    return frozenset(names) if ends.isdisjoint(tables) and not has_methods else None
