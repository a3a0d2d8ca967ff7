"""Analyzes a pipeline's SQL with DuckDB's parser."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from functools import lru_cache
from itertools import pairwise
from typing import Any, NamedTuple

from strandline._base.optional import needs
from strandline._sql import syntax


class Sql(NamedTuple):
    """The properties of a SQL query that a pipeline needs before it has any rows."""

    # All identifiers and keywords, in lower case. Comments and string literals are excluded.
    words: frozenset[str]
    # The statement types, such as SELECT and ATTACH.
    kinds: frozenset[str]
    # Whether the SQL reads a table named `windows` without defining it.
    reads_windows: bool
    # Whether the last statement ends with ORDER BY.
    is_ordered: bool
    # The columns that the SQL can read, in lower case, or `None` if it may read any column.
    columns: frozenset[str] | None
    # The lowercase names of the columns that a select list names or computes, as opposed to those that `*` supplies.
    selected: frozenset[str]
    # Whether the SQL uses `*`, and extra input columns would reach the result without changing it otherwise.
    passes_rows: bool


@lru_cache(maxsize=64)
def parsed(text: str) -> Sql:
    """Analyze a SQL query. Syntax errors are ignored here, and reported by the first call."""
    duckdb = needs("duckdb", "a SQL pipeline")
    words = frozenset(word.text for word in _words(duckdb, text))
    with closing(duckdb.connect()) as connection:
        try:
            statements = [(statement.type.name, statement.query) for statement in connection.extract_statements(text)]
        except duckdb.Error:
            statements = []
        reads_windows = "windows" in words and _reads_windows(duckdb, connection, [query for _, query in statements])
        last_tree = _tree(duckdb, connection, statements[-1][1]) if statements else {}

    is_ordered = any(modifier["type"] == "ORDER_MODIFIER" for modifier in last_tree.get("modifiers", ()))
    statement_types = [kind for kind, _ in statements]
    # The columns that the SQL reads are known only for a single SELECT without a pivot.
    is_single_select = statement_types == ["SELECT"] and words.isdisjoint(
        {"pivot", "unpivot", "pivot_wider", "pivot_longer"}
    )
    return Sql(
        words,
        frozenset(statement_types),
        reads_windows,
        is_ordered,
        syntax.columns(syntax.nodes(last_tree)) if is_single_select and last_tree else None,
        frozenset(_selected(last_tree)) if is_single_select else words,
        is_single_select and _passes_rows(last_tree),
    )


def _selected(tree: syntax.Node) -> Iterator[str]:
    for node in syntax.nodes(tree):
        for item in node.get("select_list", ()):
            yield (item["alias"] or item.get("column_names", [""])[-1]).lower()
            yield from (entry["key"].lower() for entry in item.get("replace_list", ()))
            yield from (entry["value"].lower() for entry in item.get("rename_list", ()))


def _passes_rows(tree: syntax.Node) -> bool:
    nodes = [*syntax.nodes(tree)]
    stars = []
    for node in nodes:
        is_distinct = node.get("type") == "DISTINCT_MODIFIER" and not node["distinct_on_targets"]
        compares_rows = is_distinct or node.get("setop_all") is False or node.get("ref_type") == "NATURAL"
        if compares_rows or node.get("setop_type") in ("EXCEPT", "INTERSECT"):
            return False
        if node.get("aggregate_handling") == "STANDARD_HANDLING" and not node["group_expressions"]:
            stars += [item for item in node["select_list"] if item["class"] == "STAR" and not item["columns"]]

    # Check that nothing else reads unnamed columns, such as COLUMNS(*) or a bare table name.
    others = [node for node in nodes if not any(node is star for star in stars)]
    return bool(stars) and syntax.columns(others) is not None


@lru_cache(maxsize=64)
def references_to(name: str, texts: tuple[str, ...]) -> syntax.TableReferences:
    """Return the names by which these queries may refer to the columns of the input `name`."""
    duckdb = needs("duckdb", "a SQL pipeline")
    columns: set[str] = set()
    aliases: set[str] = set()
    with closing(duckdb.connect()) as connection:
        for text in texts:
            # The first call reports a syntax error.
            with suppress(duckdb.Error):
                found = syntax.references_to(duckdb, text, syntax.reads(duckdb, connection, text), (name.lower(),))
                columns |= found.columns
                aliases |= found.aliases
    return syntax.TableReferences(frozenset(columns), frozenset(aliases))


def _reads_windows(duckdb: Any, connection: Any, statements: list[str]) -> bool:
    """Return whether the statements read a table named `windows` before they create one."""
    reads_windows = False
    for statement in statements:
        pairs = {*pairwise(word.text for word in _words(duckdb, statement))}
        if any(first in ("pivot", "unpivot") for first, _ in pairs):
            # DuckDB cannot serialize a PIVOT, whose columns depend on the data, so match tokens instead.
            is_named = any((word, "windows") in pairs for word in ("from", "join", "pivot", "unpivot"))
            reads_windows |= is_named and ("with", "windows") not in pairs
        else:
            names = syntax.tables(_tree(duckdb, connection, statement), frozenset())
            reads_windows |= any(name[-1].lower() == "windows" for name in names)

        if not pairs.isdisjoint({("table", "windows"), ("view", "windows")}):
            # This statement creates `windows`, so later statements read the query's own table.
            break
    return reads_windows


def parse_all(texts: Iterable[str]) -> Sql:
    """Analyze several queries, and combine their properties."""
    words, kinds, reads_windows, is_ordered, columns, selected, passes_rows = zip(*map(parsed, texts), strict=True)
    union = frozenset[str]().union
    all_columns = None if None in columns else union(*columns)
    return Sql(
        union(*words),
        union(*kinds),
        any(reads_windows),
        all(is_ordered),
        all_columns,
        union(*selected),
        any(passes_rows),
    )


class _Word(NamedTuple):
    """A lowercase identifier or keyword, and its byte position in the query."""

    start: int
    text: str


def _words(duckdb: Any, text: str) -> Iterator[_Word]:
    """Yield each identifier and keyword."""
    for token in syntax.tokens(duckdb, text):
        if token.is_word:
            yield _Word(token.start, token.text.lower())


def _tree(duckdb: Any, connection: Any, statement: str) -> dict[str, Any]:
    """Return the syntax tree of the query in a statement such as CREATE TABLE AS. Only queries have a tree."""
    starts = [word.start for word in _words(duckdb, statement) if word.text in ("select", "from", "with")]
    for start in [0, *starts]:
        rest = statement.encode()[start:].decode()
        # If the query is in parentheses, `rest` has an unmatched closing parenthesis, so also try opening one.
        for query in (rest, f"FROM ({rest}"):
            tree = json.loads(connection.execute("SELECT json_serialize_sql(?::VARCHAR)", [query]).fetchone()[0])
            if tree.get("statements"):
                node: dict[str, Any] = tree["statements"][0]["node"]
                return node
    return {}
