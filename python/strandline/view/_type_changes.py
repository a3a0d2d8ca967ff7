"""Stops a query when an input column changes its meaning: it becomes text, or a field takes over its name."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import duckdb
import pyarrow as pa

from strandline._base.times import is_text
from strandline._input.batch import OFFSET, PARTITION, TIMESTAMP
from strandline._jobs.topics import RECORD_COLUMNS
from strandline._sql import syntax
from strandline._sql.hints import became_field
from strandline.view._sources import JobSource, TopicSource

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from strandline._sql.syntax import Name
    from strandline.view._inputs import Input
    from strandline.view._live_query import LiveQuery


class TypeChanges:
    """Remembers which input columns are numeric or temporal."""

    def __init__(self, saved: dict[str, dict[str, str]]) -> None:
        """Start from the expected types of the last checkpoint."""
        # "numeric", "temporal" or "record", by input and column. An inferred column keeps its entry while it is text.
        self.expected_types = saved
        self._load_count = 0

    def check(self, query: LiveQuery) -> None:
        """Mark the inputs whose types have degraded. Raise if the query uses such a column without a cast."""
        if query.load_count == self._load_count:
            return

        tables = {".".join(name): query_input for name, query_input in query.inputs.items()}
        self.expected_types = {table: self._compare_types(table, tables[table], query) for table in tables}
        self._load_count = query.load_count

    def _compare_types(self, table: str, query_input: Input, query: LiveQuery) -> dict[str, str]:
        """Check the columns that were numeric or temporal and have become text. Return the kinds to expect next."""
        source = query_input.source
        is_inferred = isinstance(source, TopicSource) and source.is_inferred
        # A view passes on the types that it has inferred. Other types were declared, so a change is deliberate.
        is_view = isinstance(source, JobSource) and source.found.table.captured is None
        fields = [field for field in query_input.schema if field.name not in (PARTITION, OFFSET, TIMESTAMP)]
        if query.read.columns is not None:
            fields = [field for field in fields if field.name.lower() in query.read.columns]

        previous = self.expected_types.get(table, {})
        expected = {}
        contents = dict(source.shape.columns) if isinstance(source, TopicSource) else {}
        query_input.has_degraded_types = False
        for parts, data_type in _leaves(fields):
            path = ".".join(parts)
            if contents.get(parts[0]) in RECORD_COLUMNS:
                expected[parts[0]] = "record"
            elif previous.get(parts[0].lower()) == "record" and parts[0].lower() in RECORD_COLUMNS:
                raise ValueError(became_field(table, parts[0]))
            elif _is_numeric(data_type) or pa.types.is_temporal(data_type):
                expected[path] = "numeric" if _is_numeric(data_type) else "temporal"
            elif path in previous and is_text(data_type):
                if (is_inferred or is_view) and _is_used_without_cast(query.spec.text, parts):
                    raise ValueError(_became_text(table, path, previous[path], is_inferred=is_inferred))
                # Removing the offending rows can restore an inferred type, so keep expecting it.
                if is_inferred:
                    expected[path] = previous[path]
                    query_input.has_degraded_types = True
        return expected


def _is_used_without_cast(query: str, path: Name) -> bool:
    """Return whether a query names a column, or the struct or list that contains it, and never casts it."""
    # The tokens, in which a dotted name is a tuple of its lowercase parts.
    terms: list[Any] = ["", ""]
    for token in syntax.tokens(duckdb, query):
        if token.is_word and terms[-1] == "." and isinstance(terms[-2], tuple):
            terms[-2:] = [(*terms[-2], token.text.lower())]
        else:
            terms.append((token.text.lower(),) if token.is_word else token.text)

    prefixes = [tuple(map(str.lower, path[:length])) for length in range(1, len(path) + 1)]
    uses = [index for index, term in enumerate(terms) if any(term[-len(prefix) :] == prefix for prefix in prefixes)]
    casts = ([("cast",), "("], [("try_cast",), "("])
    return bool(uses) and not any(terms[use + 1 : use + 2] == ["::"] or terms[use - 2 : use] in casts for use in uses)


def _became_text(table: str, column: str, previous_kind: str, *, is_inferred: bool) -> str:
    problem = f"column {json.dumps(column)} of {table} changed from {previous_kind} to text"
    advice = "convert it with TRY_CAST in the query, or cast it to VARCHAR to accept text"
    if is_inferred:
        advice += '. Alternatively, declare the fields of all input topics with schema= and pass errors="null"'
    return f"{problem}, so it would be compared alphabetically: {advice}"


def _leaves(fields: Iterable[pa.Field], parents: Name = ()) -> Iterator[tuple[Name, pa.DataType]]:
    for field in fields:
        data_type = getattr(field.type, "storage_type", field.type)
        if data_type.num_fields:
            yield from _leaves(map(data_type.field, range(data_type.num_fields)), (*parents, field.name))
        else:
            yield (*parents, field.name), data_type


def _is_numeric(data_type: pa.DataType) -> bool:
    return bool(pa.types.is_integer(data_type) or pa.types.is_floating(data_type) or pa.types.is_decimal(data_type))
