"""Errors for queries that compare times as strings, and hints for missing-column and type errors."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._sql import syntax
from strandline._sql.query_columns import HEADER_PREFIXES

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from strandline._strandline import NativeScan

_HEADER_COLUMNS = (
    "Only topics and scans have header columns. If the query reads several tables, qualify the header with the scan's "
    'name, as in orders."header:id". If columns= renames a header, use its new name'
)
_WITHOUT_FIELDS = {
    "binary": "is read as bytes: it is empty, mixes several formats, contains a value that its schema cannot decode, "
    'or needs a schema registry URL. Set value_format, and pass errors="null" to read other values as nulls. '
    "For Avro or Protobuf that was written without a registry, pass its definition as schema",
    "text": "is read as text, because some of its values are not JSON objects: "
    'pass value_format="json" and errors="null" to read those values as nulls',
}
_JSON_LISTS = "has records with several JSON objects, as lines or an array"
_COMPARING = ("=", "==", "!=", "<>", "<", "<=", ">", ">=")
_SELECTING = ("select", "from", "with")
# A lowercase column name, optionally preceded by its table or followed by nested fields.
Name = syntax.Name
# The token positions of the subqueries that enclose a token.
_Scope = tuple[int, ...]


def reject_times_as_text(duckdb: Any, query: str, params: Any, scans: Iterable[NativeScan]) -> None:
    """Raise if the query compares a column that stores times as strings with a string literal."""
    values = params.values() if isinstance(params, Mapping) else params or ()
    compared = compared_with_text(duckdb, query, any(isinstance(value, str) for value in values))
    for scan in scans:
        for column in unparsed_dates(scan, compared):
            raise ValueError(compared_as_text(column, scan.topic))


class _Alias(NamedTuple):
    """A name that a query introduces with AS."""

    name: str
    # `None` if the alias stands for an expression other than a column.
    column: Name | None
    scope: _Scope


def compared_with_text(duckdb: Any, query: str, has_text_params: bool = False) -> set[Name]:
    """Return the columns that a query compares with a string literal, including through an alias, `min` or `max`.

    This works on tokens, because statements such as COPY have no syntax tree.
    """
    terms = _terms(duckdb, query, has_text_params)
    compared: list[tuple[Name, _Scope]] = []
    aliases: list[_Alias] = []

    for index, (term, scope) in enumerate(terms):
        # A term is a name (a tuple of words) or a symbol, with "'" for a string literal. `before` lists the nearest
        # first.
        before = [neighbor for neighbor, _ in terms[max(0, index - 2) : index]][::-1]
        after = [neighbor for neighbor, _ in terms[index + 1 : index + 5] if neighbor != ("not",)]
        match term, before, after:
            case ("as",), [source, *outer], [(alias,), *_]:
                is_column = isinstance(source, tuple) and outer != ["::"] and source != ("end",)
                aliases.append(_Alias(alias, (*source,) if is_column else None, scope))
            # An alias without AS.
            case (alias,), [tuple() as source, ("select" | "distinct",) | ","], ["," | ("from",), *_] if source != (
                "distinct",
            ):
                aliases.append(_Alias(alias, (*source,), scope))
            # A type name or an operand of a cast is not compared as text.
            case _, ["::", *_], _:
                pass
            case _, _, ["::", *_]:
                pass
            case tuple(), [operator, "'"], _ if operator in _COMPARING:
                compared.append(((*term,), scope))
            case tuple(), _, [operator, "'", *rest] if operator in (*_COMPARING, ("between",)) and rest[:1] != ["::"]:
                compared.append(((*term,), scope))
            case tuple(), _, [("in",), "(", "'", *_]:
                compared.append(((*term,), scope))

    columns: set[Name] = set()
    for name, scope in compared:
        columns.update(_sources(name, scope, aliases))
    return columns


def _sources(name: Name, scope: _Scope, aliases: list[_Alias]) -> Iterator[Name]:
    """Yield the columns that a name may refer to. An alias in another subquery shadows the column of the same name."""
    matching = [alias for alias in aliases if alias.name == name[-1]]
    if all(scope[: len(alias_scope)] == alias_scope for _, _, alias_scope in matching):
        yield name
    others = [alias for alias in aliases if alias.name != name[-1]]
    for _, source, alias_scope in matching:
        if source is not None:
            yield from _sources(source, alias_scope, others)


def _terms(duckdb: Any, query: str, has_text_params: bool) -> list[tuple[Name | str, _Scope]]:
    """Return a query's names and symbols with their subquery scopes. `min(day)` and `max(day)` reduce to `day`."""
    terms: list[tuple[Name | str, _Scope]] = []
    tokens = [*syntax.tokens(duckdb, query)]

    # The position of each open parenthesis, or `None` if it does not start a subquery.
    open_parentheses: list[int | None] = []
    for index, token in enumerate(tokens):
        scope = tuple(position for position in open_parentheses if position is not None)
        word = token.text.lower()
        match [term for term, _ in terms[-3:]]:
            # Extend a dotted name.
            case [*_, tuple() as name, "."] if token.is_word:
                terms[-2:] = [((*name, word), scope)]
            case [("min" | "max",), "(", tuple() as name] if word == ")":
                terms[-3:] = [(name, scope)]
            case _ if index > 0 and tokens[index - 1].text == "$" and not tokens[index - 1].is_word:
                # This is the name or the number of a parameter.
                pass
            case _ if token.is_word:
                terms.append(((word,), scope))
            case _:
                # A parameter counts as a string literal if any parameter is text.
                terms.append(("'" if has_text_params and word in ("?", "$") else word, scope))

        if word == "(" and not token.is_word:
            is_subquery = index + 1 < len(tokens) and tokens[index + 1].text.lower() in _SELECTING
            open_parentheses.append(index if is_subquery else None)
        elif word == ")" and not token.is_word and open_parentheses:
            open_parentheses.pop()
    return terms


def is_used_without_cast(duckdb: Any, query: str, path: Name) -> bool:
    """Return whether a query names a column, or a field within one, and never casts it."""
    lowered = tuple(part.lower() for part in path)
    # A query can also reach a field through the struct or list that contains it.
    prefixes = [lowered[:length] for length in range(1, len(lowered) + 1)]
    terms: list[Name | str] = ["", "", *(term for term, _ in _terms(duckdb, query, has_text_params=False)), ""]

    is_used = False
    for index, term in enumerate(terms):
        if not isinstance(term, tuple) or not any(term[-len(prefix) :] == prefix for prefix in prefixes):
            continue
        if terms[index + 1] == "::" or terms[index - 2 : index] in ([("cast",), "("], [("try_cast",), "("]):
            return False
        is_used = True
    return is_used


def unparsed_dates(scan: NativeScan, names: Iterable[Name]) -> list[str]:
    """Return the scan's columns that match one of these names and contain unparsed ISO 8601 strings."""
    known = {column.lower() for column, content in scan.columns if content in ("field", "path")}
    candidates = [name for name in names if not known.isdisjoint(name)]
    if not candidates:
        return []

    columns = []
    for path in scan.unparsed_dates():
        lowered = tuple(part.lower() for part in path)
        if any(name[-len(path) :] == lowered for name in candidates):
            columns.append(".".join(path))
    return columns


def compared_as_text(column: str, topic: str) -> str:
    """Return the error message for a column of time strings that a query compares with a string."""
    spelling = f'"{column}"' if column.startswith("value.") else column
    return (
        f"{column} of topic {topic} stores times as text, so the query would compare them as strings: "
        f"read the topic with parse_dates=True (--parse-dates on the command line), or write {spelling}::VARCHAR to "
        "compare strings"
    )


def for_binding(
    duckdb: Any,
    query: str,
    read: syntax.Reads,
    scans: list[NativeScan],
    auto_format_scans: list[NativeScan],
    options: Mapping[str, Any],
) -> Iterator[str]:
    """Yield hints that may explain why DuckDB could not bind a column or function in a query on these scans.

    `auto_format_scans` contains the scans whose value format was detected by "auto". `options` are the read options.
    """
    names = [term for term, _ in _terms(duckdb, query, has_text_params=False) if isinstance(term, tuple)]
    unknown = _unknown_columns(read, scans)
    unknown_headers = [parts for parts in unknown if any(part.startswith(HEADER_PREFIXES) for part in parts)]
    if unknown_headers:
        yield _HEADER_COLUMNS
    has_unknown_field = len(unknown) > len(unknown_headers)

    for scan in auto_format_scans:
        _, value_format = scan.formats
        if value_format == "text" and scan.has_json_lists():
            option = 'value_format="json-list" (in a view, to a scan of the input)'
            yield f"Topic {scan.topic} {_JSON_LISTS}: pass {option}, and {_unnest_advice(scan)}"
        elif reason := _WITHOUT_FIELDS.get(value_format):
            yield f"Topic {scan.topic} {reason}"
    for scan in scans:
        fields = {name for name, content in scan.columns if content == "field"}
        _, value_format = scan.formats
        if value_format == "json-list" and has_unknown_field:
            yield f"Topic {scan.topic} has a list of objects in its value column: {_unnest_advice(scan)}"
        if value_format == "json" and fields == {"schema", "payload"}:
            yield f'Topic {scan.topic} has Kafka Connect envelopes: pass value_format="connect" to decode them'
        for column in unparsed_dates(scan, names):
            yield f"{column} of topic {scan.topic} stores times as text: pass parse_dates=True to convert them"

    flat_scans = [scan for scan in scans if scan.formats[1] != "json-list"]
    has_fields = any(content == "field" for scan in flat_scans for _, content in scan.columns)
    if has_fields and has_unknown_field and "schema" in options:
        yield "schema= applies to every topic in the query, so it must list the fields of all of them"


def _unnest_advice(scan: NativeScan) -> str:
    return f'read FROM (SELECT unnest(value, max_depth := 2) FROM "{scan.topic}") to get one row per object'


def _unknown_columns(read: syntax.Reads, scans: list[NativeScan]) -> list[set[str]]:
    """Return the lowercase parts of each name in a query that is neither a column of these scans nor an alias."""
    known = {column.lower() for scan in scans for column, _ in scan.columns}
    named = []
    for node in syntax.nodes(read.trees):
        if "class" in node:
            known.add(node["alias"].lower())
        if node.get("class") == "COLUMN_REF":
            named.append({part.lower() for part in node["column_names"]})
        named += [{column.lower()} for column in node.get("using_columns", ())]
    return [parts for parts in named if known.isdisjoint(parts)]
