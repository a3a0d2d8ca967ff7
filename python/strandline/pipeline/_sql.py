"""What DuckDB's parser says about the SQL of a pipeline."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import closing
from functools import lru_cache
from itertools import pairwise
from typing import Any, NamedTuple

from strandline._base.optional import needs
from strandline._sql import syntax


class Sql(NamedTuple):
    """The facts about SQL that a pipeline needs before it has rows."""

    # The names and keywords, in lower case. Comments and texts have none.
    words: frozenset[str]
    # The kinds of its statements, such as SELECT and ATTACH.
    kinds: frozenset[str]
    # Whether it reads a table `windows` that it does not define.
    reads_windows: bool
    # Whether its last statement ends with ORDER BY.
    is_ordered: bool
    # The only names of columns whose values it can read, in lower case; `None` if it may read any.
    columns: frozenset[str] | None


@lru_cache(maxsize=64)
def parsed(text: str) -> Sql:
    """Return the facts about SQL. A mistake in its syntax is left for the first call to report."""
    duckdb = needs("duckdb", "a SQL pipeline")
    words = frozenset(word for _, word in _words(duckdb, text))
    with closing(duckdb.connect()) as connection:
        try:
            statements = [(statement.type.name, statement.query) for statement in connection.extract_statements(text)]
        except duckdb.Error:
            statements = []
        reads_windows = False
        for _, statement in statements if "windows" in words else ():
            pairs = {*pairwise(word for _, word in _words(duckdb, statement))}
            if any(first in ("pivot", "unpivot") for first, _ in pairs):
                # A PIVOT has no tree, because its columns depend on its rows.
                is_named = any((word, "windows") in pairs for word in ("from", "join", "pivot", "unpivot"))
                reads_windows |= is_named and ("with", "windows") not in pairs
            else:
                names = syntax.tables(_tree(duckdb, connection, statement), frozenset())
                reads_windows |= any(name[-1].lower() == "windows" for name in names)
            if not pairs.isdisjoint({("table", "windows"), ("view", "windows")}):
                break
        last = _tree(duckdb, connection, statements[-1][1]) if statements else {}
    is_ordered = any(modifier["type"] == "ORDER_MODIFIER" for modifier in last.get("modifiers", ()))
    kinds = [kind for kind, _ in statements]
    is_plain = kinds == ["SELECT"] and words.isdisjoint({"pivot", "unpivot", "pivot_wider", "pivot_longer"})
    return Sql(words, frozenset(kinds), reads_windows, is_ordered, syntax.columns(last) if is_plain and last else None)


def of_all(texts: Iterable[str]) -> Sql:
    """Return the facts about several queries together."""
    words, kinds, reads_windows, is_ordered, columns = zip(*map(parsed, texts), strict=True)
    union = frozenset[str]().union
    return Sql(
        union(*words), union(*kinds), any(reads_windows), all(is_ordered), None if None in columns else union(*columns)
    )


def _words(duckdb: Any, text: str) -> Iterator[tuple[int, str]]:
    """Yield the position in bytes and the text of each name and keyword."""
    for token in syntax.tokens(duckdb, text):
        if token.is_word:
            yield token.start, token.text.lower()


def _tree(duckdb: Any, connection: Any, statement: str) -> dict[str, Any]:
    """Return the syntax tree of the query in a statement, such as CREATE TABLE AS. Only queries have one."""
    starts = [start for start, word in _words(duckdb, statement) if word in ("select", "from", "with")]
    for start in [0, *starts]:
        rest = statement.encode()[start:].decode()
        # A query in parentheses ends before the statement does.
        for query in (rest, f"FROM ({rest}"):
            tree = json.loads(connection.execute("SELECT json_serialize_sql(?::VARCHAR)", [query]).fetchone()[0])
            if tree.get("statements"):
                node: dict[str, Any] = tree["statements"][0]["node"]
                return node
    return {}
