"""Runs a pipeline's SQL in DuckDB."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from strandline._base.optional import needs
from strandline._input.batch import INTERNAL_PREFIX
from strandline._input.column_types import leaf_types
from strandline._sql import hints, nanoseconds
from strandline.pipeline import _copying as copying
from strandline.pipeline._duck import for_sql, relation_to_table
from strandline.pipeline._specs import NO_TOPIC, PipelineError
from strandline.pipeline._sql import parsed, references_to

if TYPE_CHECKING:
    from strandline.pipeline._specs import Spec


class SqlEngine:
    """Runs a query that is SQL."""

    def __init__(self, spec: Spec, query: str | dict[str, str], names: list[str]) -> None:
        """Check the names of the inputs, without connecting to DuckDB."""
        if len({name.lower() for name in names}) < len(names):
            raise ValueError(f"two inputs of pipeline {spec.name!r} differ only in case, which SQL ignores: rename one")

        self.spec = spec
        self._query = query
        self._connection: Any = None
        reads_windows = spec.sql is not None and spec.sql.reads_windows
        # The DataFrame type of each table that the SQL can read.
        self.frame_kinds = dict.fromkeys([*names, "windows"] if reads_windows else names, "pyarrow")
        # The DuckDB type of each result column, by topic and column name.
        self.sql_types: dict[str, dict[str, Any]] = {}

    def run(self, inputs: dict[str, pa.Table]) -> Any:
        """Run the SQL statement, or one for each output, in a DuckDB transaction that is always rolled back."""
        query = self._query
        duckdb = needs("duckdb", "a SQL pipeline")
        if self._connection is None:
            self._connection = duckdb.connect()
            self._connection.execute(f"SET TimeZone = '{self.spec.sql_zone}'")

        statement_types = self.spec.sql.kinds if self.spec.sql is not None else frozenset()
        forbids_attached_writes = "ATTACH" in statement_types and "TRANSACTION" not in statement_types
        # Use a transaction, so that objects that the SQL creates, such as macros, do not persist into the next call.
        self._connection.begin()
        try:
            if forbids_attached_writes:
                # A DuckDB transaction can write to only one database, so this write makes writes to attached databases
                # fail.
                self._connection.execute(f'CREATE TABLE memory.main."{INTERNAL_PREFIX}" (unused INTEGER)')
            if isinstance(query, dict):
                return {name: self._select(name, statement, inputs) for name, statement in query.items()}
            return self._select(self.spec.output or NO_TOPIC, query, inputs)
        except duckdb.TransactionException as error:
            if not forbids_attached_writes:
                raise
            message = (
                f"the SQL of pipeline {self.spec.name!r} writes to an attached database, which would be rolled back"
            )
            raise PipelineError(f"{message}: select the rows, and copy them from the output topic") from error
        finally:
            self._connection.rollback()

    def _select(self, topic: str, query: str, inputs: dict[str, pa.Table]) -> pa.Table:
        """Run one statement. Its `*` omits the record columns, and passes on the hidden columns if possible."""
        spec = self.spec
        sql = parsed(query)
        # The columns that the options need from the result.
        needed = {*spec.keys_of(topic), *(spec.states[topic].schema.names if topic in spec.states else ())}
        needed.add(spec.timestamp_of(topic) or "")

        tables = {}
        for name, table in inputs.items():
            used = {*references_to(name, (query,)).columns, *needed}
            unused = [column for column in copying.record_columns(table) if column not in used]
            tables[name] = table.drop_columns(unused) if len(unused) < table.num_columns else table

        columns = {column for table in tables.values() for column in table.column_names}
        hidden = [] if spec.keys_of(topic) or not sql.passes_rows else [copying.RECORD_KEY]
        if sql.passes_rows and spec.schema_of(topic) is None:
            copied = [column for column in columns if column.lower() not in sql.selected and column not in needed]
            hidden += [copying.ORIGINAL + column for column in copied]

        result = None
        if not columns.isdisjoint(hidden):
            # This fails if the hidden columns give the sides of a UNION different widths.
            with suppress(sys.modules["duckdb"].BinderException):
                result = self._bind(query, tables, hidden)
        if result is None:
            result = self._bind(query, tables, [])
        self.sql_types[topic] = dict(zip(result.columns, result.types, strict=True))
        rows = copying.without_hidden(relation_to_table(result, spec.inferred_format(topic) == "protobuf"), hidden)

        fields = {column for table in tables.values() for column in copying.value_columns(table)}
        starred = columns - fields if sql.columns is None else set()
        return copying.without_starred(rows, starred - {copying.RECORD_KEY}, sql.selected, needed)

    def _bind(self, query: str, inputs: dict[str, pa.Table], hidden: list[str]) -> Any:
        """Return the relation of a statement, whose inputs have only these hidden columns."""
        used_columns = self.spec.sql.columns if self.spec.sql else None
        tables = {
            name: for_sql(name, copying.without_hidden(table, hidden), used_columns) for name, table in inputs.items()
        }
        try:
            result = self._relation(query, tables)
        except sys.modules["duckdb"].BinderException as error:
            for name in inputs.keys() & {*self.spec.rows, *self.spec.tables}:
                named = self.spec.date_fields(name) - {*copying.record_columns(inputs[name]), "window_start"}
                for path, kind in leaf_types(inputs[name].schema).items():
                    if path[0].lower() in named and pa.types.is_temporal(kind):
                        error.add_note(hints.parsed_as_time(".".join(path), f"input {name!r}"))
            raise
        if result is None:
            raise PipelineError(f"the SQL of pipeline {self.spec.name!r} returns no rows: it must end with a SELECT")
        return result

    def _relation(self, query: str, tables: dict[str, pa.Table]) -> Any:
        connection = self._connection
        for name, table in tables.items():
            connection.register(name, table)
        try:
            return connection.sql(query)
        except sys.modules["duckdb"].BinderException as error:
            if not nanoseconds.are_unsupported(error):
                raise

        for name, table in tables.items():
            connection.register(name, nanoseconds.as_microseconds(connection, table))
        return connection.sql(query)
