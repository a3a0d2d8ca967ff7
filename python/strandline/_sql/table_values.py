"""Decodes the rows of a job's table as `sql` does, and converts them for a replica, one batch at a time."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa

from strandline._base.arrow import as_table
from strandline._base.optional import needs
from strandline._sql.tables import quoted
from strandline.errors import JobError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._sql.tables import JobTable

NESTED = ("list", "array", "struct", "tuple", "map")


def text_of(value: str, sql_type: Any, *, is_array: bool = False) -> str:
    """Return a DuckDB expression for a value's text in a sink. `is_array` selects PostgreSQL's array syntax."""
    if sql_type.id == "blob":
        return rf"'\x' || hex({value})"

    if is_array and sql_type.id in ("list", "array"):
        item = text_of("item", sql_type.children[0][1])
        literal = rf"""coalesce('"' || replace(replace({item}, '\', '\\'), '"', '\"') || '"', 'NULL')"""
        items = f"coalesce(array_to_string([{literal} FOR item IN {value}], ','), '')"
        return f"CASE WHEN {value} IS NOT NULL THEN '{{' || {items} || '}}' END"

    if sql_type.id in NESTED:
        return f"CAST(to_json({value}) AS VARCHAR)"
    return f"CAST({value} AS VARCHAR)"


class Converter:
    """Evaluates DuckDB expressions on Arrow batches."""

    def __init__(self) -> None:
        """Open an in-memory database."""
        self._duckdb = needs("duckdb", "replicating a view or captured table")
        self._connection = self._duckdb.connect(config={"threads": 1, "python_enable_replacements": False})
        self._connection.execute("SET TimeZone = 'UTC'")

    def close(self) -> None:
        """Close the database."""
        self._connection.close()

    def sql_type(self, table: JobTable, column: str) -> Any:
        """Return the DuckDB type that a query sees for a column."""
        if column in table.sql_types:
            return self._connection.sqltype(table.sql_types[column])
        empty = pa.Table.from_arrays([pa.nulls(0, table.schema.field(column).type)], [column])
        return self._connection.from_arrow(empty).types[0]

    def convert(self, rows: pa.Table, expressions: Mapping[str, str]) -> pa.Table:
        """Replace each column that has an expression with the expression's result. Raises `ValueError`."""
        names = [name for name in rows.column_names if name in expressions]
        if not names:
            return rows

        select_list = ", ".join(f"{expressions[name]} AS {quoted(name)}" for name in names)
        try:
            converted = as_table(self._connection.from_arrow(rows.select(names)).project(select_list))
        except (self._duckdb.Error, OSError) as error:
            raise ValueError(f"a value in {', '.join(names)} cannot be converted: {error}") from None

        for name, column in zip(names, converted.columns, strict=True):
            rows = rows.set_column(rows.column_names.index(name), name, column)
        return rows

    def decode_keys(self, table: JobTable, texts: pa.Table) -> pa.Table | None:
        """Convert `Changes.deleted_keys` to the types of `table.schema`; `None` if a key has an earlier type."""
        try:
            if table.captured is not None:
                return pa.Table.from_batches(map(table.captured.decode, texts.to_batches()))

            expressions = {}
            for name in texts.column_names:
                stored = table.schema.field(name).type
                if stored == pa.binary():
                    expressions[name] = f"unhex({quoted(name)})"
                elif stored != pa.string():
                    expressions[name] = f"CAST({quoted(name)} AS {table.sql_types[name]})"
            schema = pa.schema(map(table.schema.field, texts.column_names))
            return self.convert(texts, expressions).cast(schema)
        except JobError, ValueError, pa.ArrowException:
            return None
