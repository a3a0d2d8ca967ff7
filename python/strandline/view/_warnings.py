"""Detects the situations in which a view keeps running, but its result is probably not what the user intended."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa

from strandline.view._sources import OFFSET, PARTITION, TIMESTAMP, TopicSource

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from strandline.view._inputs import Input
    from strandline.view._live_query import LiveQuery
    from strandline.view._refresh import Refresher
    from strandline.view._specs import ViewSpec

_TEXT_TYPES = (pa.string(), pa.large_string(), pa.string_view())


class ViewWarning(NamedTuple):
    """A warning that is logged once for each `kind`. The text follows the view's name."""

    kind: str
    text: str


def after_refresh(spec: ViewSpec, query: LiveQuery, refresher: Refresher) -> Iterator[ViewWarning]:
    """Yield each warning that applies."""
    for topic, partition, first in query.lost_offsets():
        loss = f"is missing records from {topic}-{partition} before offset {first}, which were deleted"
        advice = "a view reflects only retained records. For an all-time total, use a pipeline with sl.state"
        yield ViewWarning("retention", f"{loss}: {advice}")

    clock = refresher.unstable_calls.clock
    if spec.query.has_sliding_start and not all(query_input.source.is_keyed for query_input in query.inputs.values()):
        clock = f"start={spec.query.start!r}"
    if clock is not None and spec.every is None:
        problem = f"depends on the current time through {clock}, but is refreshed only when records arrive"
        yield ViewWarning("clock", f'{problem}: pass an interval such as every="10s"')

    if (lost := refresher.ordering.lost_expression) is not None:
        problem = f"does not preserve ORDER BY {lost}, which is not a plain column of the result"
        yield ViewWarning("order", f"{problem}: select that value as a column, or sort when you read the view")


class TypeChanges:
    """Detects numeric and temporal input columns that become text, which changes the meaning of `max` and `<`."""

    def __init__(self, saved: dict[str, dict[str, str]]) -> None:
        """Start from the expected types of the last checkpoint."""
        # "numeric" or "temporal", by input and column. An inferred column keeps its entry while it is text.
        self.expected_types = saved
        # The warnings that apply to the inputs as last loaded.
        self.current_warnings: list[str] = []
        self._load_count = 0

    def detect(self, query: LiveQuery) -> list[str]:
        """Mark the inputs whose types have degraded, and return the warnings that are new since the last call."""
        if query.load_count == self._load_count:
            return []
        self._load_count = query.load_count
        reported = self.current_warnings
        self.current_warnings = []

        tables = {".".join(name): query_input for name, query_input in query.inputs.items()}
        self.expected_types = {table: self._compare_types(table, tables[table], query.read.columns) for table in tables}
        return [warning for warning in self.current_warnings if warning not in reported]

    def _compare_types(self, table: str, query_input: Input, used: frozenset[str] | None) -> dict[str, str]:
        """Warn about columns that were numeric or temporal and have become text. Return the kinds to expect next."""
        source = query_input.source
        is_inferred = isinstance(source, TopicSource) and source.is_inferred
        fields = [field for field in query_input.schema if field.name not in (PARTITION, OFFSET, TIMESTAMP)]
        if used is not None:
            fields = [field for field in fields if field.name.lower() in used]

        previous = self.expected_types.get(table, {})
        expected = {}
        query_input.has_degraded_types = False
        for path, data_type in _leaves(fields):
            if _is_numeric(data_type) or pa.types.is_temporal(data_type):
                expected[path] = "numeric" if _is_numeric(data_type) else "temporal"
            elif path in previous and data_type in _TEXT_TYPES:
                self.current_warnings.append(_became_text(table, path, previous[path], is_inferred=is_inferred))
                # Removing the offending rows can restore an inferred type, so keep expecting it.
                if is_inferred:
                    expected[path] = previous[path]
                    query_input.has_degraded_types = True
        return expected


def _became_text(table: str, column: str, previous_kind: str, *, is_inferred: bool) -> str:
    problem = (
        f"column {json.dumps(column)} of {table} changed from {previous_kind} to text, so it is compared alphabetically"
    )
    advice = "convert it with TRY_CAST in the query"
    if is_inferred:
        advice += ', or declare the fields of all input topics with schema= and pass errors="null"'
    return f"{problem}: {advice}"


def _leaves(fields: Iterable[pa.Field], prefix: str = "") -> Iterator[tuple[str, pa.DataType]]:
    for field in fields:
        data_type = getattr(field.type, "storage_type", field.type)
        if data_type.num_fields:
            yield from _leaves(map(data_type.field, range(data_type.num_fields)), f"{prefix}{field.name}.")
        else:
            yield prefix + field.name, data_type


def _is_numeric(data_type: pa.DataType) -> bool:
    return bool(pa.types.is_integer(data_type) or pa.types.is_floating(data_type) or pa.types.is_decimal(data_type))
