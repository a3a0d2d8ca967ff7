"""Finds the functions that let a query's result change while its inputs stay the same.

This works on tokens, because statements such as PIVOT have no syntax tree.
"""

from __future__ import annotations

from functools import cache
from typing import NamedTuple

import duckdb

from strandline._sql import syntax

# DuckDB's stability flag cannot identify clocks: it also marks functions that depend only on the time zone, such as
# `date_trunc`, and a view's time zone is fixed.
_CLOCK_KEYWORDS = {"current_date", "current_time", "current_timestamp", "localtime", "localtimestamp"}
_CLOCK_FUNCTIONS = {
    "current_localtime",
    "current_localtimestamp",
    "get_current_time",
    "get_current_timestamp",
    "now",
    "today",
    "transaction_timestamp",
}


class UnstableCalls(NamedTuple):
    """The name of one clock function and one volatile function that a query calls, directly or through a macro."""

    clock: str | None
    volatile: str | None


class _FunctionCatalog(NamedTuple):
    volatile_functions: set[str]
    macro_definitions: dict[str, str]


@cache
def _catalog() -> _FunctionCatalog:
    """Return DuckDB's volatile functions, and the definitions of its macros."""
    query = """
        SELECT lower(function_name), bool_or(stability = 'VOLATILE'), string_agg(macro_definition, ', ')
        FROM duckdb_functions() GROUP BY 1
    """
    with duckdb.connect(config={"threads": 1}) as connection:
        functions = connection.execute(query).fetchall()

    volatile = {name for name, is_volatile, _ in functions if is_volatile}
    macros = {name: definition for name, _, definition in functions if definition}
    # `error` is marked volatile only to prevent constant folding.
    return _FunctionCatalog((volatile - {"error"}) | {"txid_current"}, macros)


def unstable_calls(query: str, expanding: frozenset[str] = frozenset()) -> UnstableCalls:
    """Find the time-dependent and volatile calls in a query. `expanding` lists the enclosing macros."""
    volatile_functions, macros = _catalog()
    clock_call = volatile_call = None
    tokens = list(syntax.tokens(duckdb, query))

    for index, token in enumerate(tokens):
        name = token.text.lower()
        previous = tokens[index - 1].text.lower() if index else ""
        # After a dot or AS, a word such as `current_date` is a column name or an alias.
        if name in _CLOCK_KEYWORDS and previous not in (".", "as"):
            clock_call = name

        is_call = index + 1 < len(tokens) and tokens[index + 1].text == "("
        if not is_call:
            continue

        # With one argument, `age` subtracts from the current date.
        if name in _CLOCK_FUNCTIONS or (name == "age" and _has_one_argument(tokens[index + 1 :])):
            clock_call = f"{name}()"
        elif name in volatile_functions:
            volatile_call = f"{name}()"
        elif name in macros and name not in expanding:
            macro_calls = unstable_calls(macros[name], expanding | {name})
            if macro_calls.clock:
                clock_call = f"{name}()"
            if macro_calls.volatile:
                volatile_call = f"{name}()"
    return UnstableCalls(clock_call, volatile_call)


def _has_one_argument(tokens: list[syntax.Token]) -> bool:
    depth = 0
    for token in tokens:
        depth += (token.text == "(") - (token.text == ")")
        if depth == 0:
            break
        if depth == 1 and token.text == ",":
            return False
    return True
