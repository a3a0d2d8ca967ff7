"""Derives the PostgreSQL type and input text for each column of a view or captured table."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._sql.capture_state import BYTEA
from strandline._sql.table_values import NESTED, Converter, text_of
from strandline._sql.tables import quoted

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._sql.table_version import TableVersion
    from strandline._strandline import NativeScan
    from strandline.postgres._database import Connection
    from strandline.postgres._target import Target

# Keyed by DuckDB type ID. Any other type becomes text.
_POSTGRES_TYPES = {
    **{name: name for name in ("boolean", "smallint", "integer", "bigint", "date", "interval", "uuid")},
    **{name: name for name in ("timestamp with time zone", "time with time zone")},
    **dict.fromkeys(("timestamp", "timestamp_s", "timestamp_ms"), "timestamp without time zone"),
    **dict.fromkeys(("tinyint", "utinyint"), "smallint"),
    **dict.fromkeys(("ubigint", "hugeint", "uhugeint", "bignum"), "numeric"),
    **dict.fromkeys(NESTED, "jsonb"),
    "usmallint": "integer",
    "uinteger": "bigint",
    "float": "real",
    "double": "double precision",
    "time": "time without time zone",
    "blob": "bytea",
}
# Only built-in types have the same OID in every database.
_CAPTURED_TYPES = """
SELECT CASE WHEN id < 10000 THEN format_type(id::oid, modifier) ELSE 'text' END
FROM unnest($1::bigint[], $2::integer[]) WITH ORDINALITY AS types (id, modifier, place) ORDER BY place"""


def _postgres_type(sql_type: Any) -> str:
    if sql_type.id == "decimal":
        return str(sql_type).replace("DECIMAL", "numeric")
    if str(sql_type) == "JSON":
        return "jsonb"
    return _POSTGRES_TYPES.get(sql_type.id, "text")


class Values:
    """Converts rows to text. A capture's events already contain PostgreSQL's own text, and need no DuckDB."""

    def __init__(self) -> None:
        """Create the converter. DuckDB is opened on first use."""
        self._open_converter: Converter | None = None

    @property
    def _converter(self) -> Converter:
        if self._open_converter is None:
            self._open_converter = Converter()
        return self._open_converter

    def close(self) -> None:
        """Close DuckDB."""
        if self._open_converter is not None:
            self._open_converter.close()

    def types(self, db: Connection, version: TableVersion) -> dict[str, str]:
        """Return the PostgreSQL type that stores each target column exactly."""
        table = version.table
        sources = version.columns.values()
        if table.captured is None:
            types = [_postgres_type(self._converter.sql_type(table, source)) for source in sources]
        else:
            ids, modifiers = zip(*map(table.captured.postgres_type, sources), strict=True)
            types = [name for (name,) in db.execute(_CAPTURED_TYPES, [list(ids), list(modifiers)])]
        return dict(zip(version.columns, types, strict=True))

    def rows(self, version: TableVersion, target: Target, records: NativeScan) -> Iterator[pa.Table]:
        """Yield batches of rows as text, under their target column names."""
        table = version.table
        read = table.rows if table.captured is None else table.captured.texts
        source_columns = list(dict.fromkeys(version.columns.values()))
        for batch in read(version.cursor.topic, records, source_columns):
            yield self._to_text_columns(version, target, pa.Table.from_batches([batch]))

    def keys(self, version: TableVersion, target: Target, deleted_keys: pa.Table) -> pa.Table | None:
        """Return `Changes.deleted_keys` as text, or `None` if a key was written with an earlier type."""
        if version.table.captured is not None:
            return self._to_text_columns(version, target, deleted_keys)
        keys = self._converter.decode_keys(version.table, deleted_keys)
        return None if keys is None else self._to_text_columns(version, target, keys)

    def _to_text_columns(self, version: TableVersion, target: Target, rows: pa.Table) -> pa.Table:
        """Convert rows to PostgreSQL text values, named after the target's columns."""
        table = version.table
        columns = {}
        expressions = {}
        for column in target.written:
            source = version.columns[column.name]
            if source not in rows.column_names:
                continue

            columns[column.name] = rows[source]
            # A view's values have DuckDB types and need converting. A captured table's values are already text.
            if table.captured is None:
                sql_type = self._converter.sql_type(table, source)
                value = f"CAST({quoted(column.name)} AS {sql_type})"
                expressions[column.name] = text_of(value, sql_type, is_array=column.is_array)
            elif table.captured.postgres_type(source)[0] == BYTEA:
                # Add the hex prefix if it is missing. Only domains over bytea are captured with it.
                columns[column.name] = pc.replace_substring_regex(rows[source], r"^(?:\\x)?", r"\\x")

        texts = pa.Table.from_arrays(list(columns.values()), list(columns))
        return self._converter.convert(texts, expressions) if expressions else texts
