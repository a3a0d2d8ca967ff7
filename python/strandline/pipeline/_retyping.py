"""Reruns a query with guessed types for the fields that have had no value yet."""

from __future__ import annotations

import logging
import sys
from contextlib import suppress
from itertools import product
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa

from strandline._base.optional import imported
from strandline.pipeline import _untyped as untyped
from strandline.pipeline._frames import column_errors
from strandline.pipeline._outputs import with_placeholders
from strandline.pipeline._specs import PipelineError

if TYPE_CHECKING:
    from collections.abc import Callable, Container

    from strandline._input.column_types import Path
    from strandline.pipeline._function_engine import FunctionEngine
    from strandline.pipeline._specs import Spec
    from strandline.pipeline._sql_engine import SqlEngine

LOG = logging.getLogger("strandline")


class _PotentialDoubles(NamedTuple):
    """A cached result of `Retyping._potential_double_columns`."""

    input_schemas: list[pa.Schema]
    columns: set[str]


class Retyping:
    """Runs a query whose inputs may have null-typed fields."""

    def __init__(
        self, spec: Spec, engine: FunctionEngine | SqlEngine, evaluate: Callable[[untyped.Tables], untyped.Tables]
    ) -> None:
        """Start without guesses. `evaluate` runs the engine, and converts its results to tables."""
        self.spec = spec
        self._engine = engine
        self._evaluate = evaluate
        # The null-typed fields that had to be cast to strings for the query to succeed.
        self._paths_cast_to_text: list[Path] = []
        self._cached_doubles = _PotentialDoubles([], set())
        self._logged_untyped_paths: set[Path] = set()

    def run(self, inputs: dict[str, pa.Table]) -> dict[str, pa.Table]:
        """Run the query. Fields that have had no value are null-typed, and are retried as strings if it fails."""
        if not (untyped_paths := untyped.untyped_parts(inputs)):
            return self._evaluate(inputs)

        self._log_untyped_columns(inputs, untyped_paths)
        was_cast_to_text = False
        try:
            results = self._evaluate(inputs)
        except self._retyping_errors() as error:
            if (retried := self._retry_with_text_casts(inputs, untyped_paths)) is None:
                if isinstance(error, column_errors()):
                    error.add_note(untyped.advice(untyped_paths))
                raise
            results = retried
            was_cast_to_text = True
        return self._without_guessed_types(results, inputs, untyped_paths, was_cast_to_text)

    def _without_guessed_types(
        self,
        results: dict[str, pa.Table],
        inputs: dict[str, pa.Table],
        untyped_paths: list[Path],
        was_cast_to_text: bool,
    ) -> dict[str, pa.Table]:
        """Keep the types that were guessed for null-typed fields out of the results' registered schemas."""
        typed_columns = {name for table in inputs.values() for name in table.column_names} - {
            path[1] for path in untyped_paths
        }
        for topic, table in results.items():
            # Plain JSON has no registered schema.
            if (value_format := self.spec.inferred_format(topic)) == "json":
                continue

            # Find the result columns whose types are only guesses. SQL can be rerun with other types to identify them.
            if self.spec.sql is None or self.spec.has_side_effects or value_format == "json-schema":
                guessed_columns = untyped.default_types(
                    table, untyped_paths, "pandas" in self._engine.frame_kinds.values() and value_format == "avro"
                )
            else:
                doubles = self._potential_double_columns(
                    inputs, untyped_paths, self._paths_cast_to_text if was_cast_to_text else [], self.spec.sql.words
                )
                guessed_columns = {
                    field.name for field in table.schema if field.name in doubles and field.type != pa.float64()
                }

            untyped_table = untyped.without_types(table, guessed_columns, was_cast_to_text, typed_columns)
            untyped_table = untyped.without_decimals(untyped_table, guessed_columns - self.spec.key_names())
            results[topic] = with_placeholders(untyped_table) if value_format == "protobuf" else untyped_table
        return results

    def _potential_double_columns(
        self, inputs: untyped.Tables, untyped_paths: list[Path], text_paths: list[Path], sql_words: Container[str]
    ) -> set[str]:
        """Return the SQL result columns that become doubles once a null-typed field gets fractional values.

        While the field is null-typed, `sum(field)` and `coalesce(field, 0.0)` are decimals, which schema evolution
        cannot promote to doubles. Each field is tested both as a double and as a list of doubles.
        """
        schemas = [table.schema for table in inputs.values()]
        if schemas != self._cached_doubles.input_schemas:
            double_columns = set()
            empty = {name: table[:0] for name, table in inputs.items()}
            empty = untyped.with_type(empty, [*{*text_paths} & {*untyped_paths}], pa.string())
            referenced_paths = [path for path in untyped_paths if path[-1].lower() in sql_words]

            for trial_path, trial_type in product(referenced_paths, (pa.float64(), pa.list_(pa.float64()))):
                # Ignore failures, since the query may not accept numbers or empty inputs.
                with suppress(sys.modules["duckdb"].Error, PipelineError, pa.ArrowException, OSError):
                    result = self._engine.run(untyped.with_type(empty, [trial_path], trial_type))
                    for table in result.values() if isinstance(result, dict) else [result]:
                        double_columns |= {field.name for field in table.schema if field.type == pa.float64()}
            self._cached_doubles = _PotentialDoubles(schemas, double_columns)
        return self._cached_doubles.columns

    def _log_untyped_columns(self, inputs: dict[str, pa.Table], parts: list[Path]) -> None:
        """Warn once per null-typed column passed to pandas, where it behaves differently from its eventual type."""
        pandas_inputs = {
            name for name, table in inputs.items() if self._engine.frame_kinds.get(name) == "pandas" and len(table)
        }
        columns = {path for path in parts if path[0] in pandas_inputs} - self._logged_untyped_paths
        if unlogged := sorted(path for path in columns if pa.types.is_null(inputs[path[0]][path[1]].type)):
            self._logged_untyped_paths |= {*unlogged}
            effect = "pandas receives None, so results may differ from a backfill"
            LOG.warning("pipeline %r: %s. %s", self.spec.name, effect, untyped.advice(unlogged))

    def _retyping_errors(self) -> tuple[type[BaseException], ...]:
        """Return the exception types that trigger a retry with other input types. For a function, that is any error."""
        polars = imported("polars")
        function_errors = (Exception, *([polars.exceptions.PanicException] if polars else []))
        return function_errors if self.spec.sql is None else column_errors()

    def _retry_with_text_casts(self, inputs: dict[str, pa.Table], parts: list[Path]) -> dict[str, pa.Table] | None:
        """Retry the query, casting as few null-typed fields to strings as possible. Return `None` if it still fails."""

        def attempt(texts: list[Path]) -> dict[str, pa.Table] | None:
            typed = untyped.with_type(inputs, texts, pa.string())
            with suppress(*self._retyping_errors()):
                return self._evaluate(typed)
            return None

        if self.spec.has_side_effects:
            return attempt(parts)
        if (known := sorted({*self._paths_cast_to_text} & {*parts})) and (results := attempt(known)) is not None:
            return results
        self._paths_cast_to_text, results = untyped.fewest_texts(parts, attempt) or ([], None)
        return results
