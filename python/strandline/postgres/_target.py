"""A sink's target table: its columns, and the statements that write rows to it.

Rows are loaded with COPY in CSV format, so the server parses each value. Upserts are staged in a temporary table, where
the server compares the keys. Rows are also staged if the table has a `timestamp` column, because that type's parser
would drop a UTC offset.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, NamedTuple

import psycopg
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv

from strandline._base.arrow import integer, text
from strandline._input.batch import DELETED
from strandline._sql.capture_state import TIMESTAMP
from strandline._sql.tables import quoted
from strandline.errors import PipelineError
from strandline.postgres._database import one, table_name

if TYPE_CHECKING:
    from strandline._input.specs import SinkSpec
    from strandline.postgres._database import Connection

STAGE = "pg_temp.strandline_stage"
_COPIED_ROWS = 16_384
# Truncating the temporary table costs about as much as skipping this many dead rows over a few writes.
STALE_ROWS = 2000

# A domain is resolved to its base type, because a delete leaves nulls in the other columns of the temporary table.
_COLUMNS = """
WITH RECURSIVE typed AS (
    SELECT attnum, atttypid AS type, atttypmod AS modifier FROM pg_attribute WHERE attrelid = $1::oid AND attnum > 0
    UNION ALL
    SELECT attnum, typbasetype, typtypmod FROM typed JOIN pg_type t ON t.oid = type AND typtype = 'd')
SELECT attname, type::bigint,
    format_type(CASE type WHEN 1114 THEN 1184 ELSE type END, modifier)
        || CASE attcollation WHEN 0 THEN '' ELSE ' COLLATE ' || attcollation::regcollation END,
    typcategory = 'A', attgenerated <> '', attidentity = 'a', attnum, attnotnull, format_type(type, modifier),
    atthasdef OR attidentity <> '' OR (SELECT typdefault IS NOT NULL FROM pg_type WHERE oid = atttypid)
FROM typed JOIN pg_attribute USING (attnum) JOIN pg_type t ON t.oid = type AND typtype <> 'd'
WHERE attrelid = $1::oid AND NOT attisdropped ORDER BY attnum"""
_UNIQUE = """
SELECT array(
    SELECT attname::text FROM pg_attribute WHERE attrelid = indrelid AND attnum = ANY (indkey[:indnkeyatts - 1]))
FROM pg_index
WHERE indrelid = $1::oid AND indisunique AND indisvalid AND indimmediate AND indpred IS NULL AND indexprs IS NULL"""


class Column(NamedTuple):
    """A column of the table. `staged_type` is its type in the temporary table."""

    name: str
    type: int
    staged_type: str
    is_array: bool
    is_generated: bool
    is_always_identity: bool
    number: int
    is_required: bool
    type_name: str
    has_default: bool


@dataclass(frozen=True)
class Target:
    """A target table as described by the catalog. `written` lists the columns that the sink writes."""

    oid: int
    schema: str
    name: str
    columns: list[Column]
    written: list[Column]
    key: list[str]

    @property
    def is_staged(self) -> bool:
        """Whether rows go through the temporary table."""
        # COPY requires at least one column.
        return bool(self.key) or not self.written or any(column.type == TIMESTAMP for column in self.written)


def oid_of(db: Connection, table: str) -> int | None:
    """Return a table's OID, which changes if the table is recreated."""
    oid: int | None = one(db, "SELECT to_regclass($1)::oid::bigint", table_name(table))
    return oid


def describe_all(db: Connection, spec: SinkSpec) -> Target | None:
    """Return a sink's table with all its writable columns and no key, if it exists."""
    if (oid := oid_of(db, spec.table)) is None:
        return None

    query = "SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = $1::oid"
    [(schema, name)] = db.execute(query, [oid]).fetchall()
    columns = [Column(*row) for row in db.execute(_COLUMNS, [oid])]
    writable = [column for column in columns if not column.is_generated]
    return Target(oid, schema, name, columns, written=writable, key=[])


def describe(db: Connection, spec: SinkSpec) -> Target | None:
    """Return a topic sink's target table, if it exists. Reject a table that does not match `columns` and `key`."""
    if (target := describe_all(db, spec)) is None:
        return None

    writable = [column.name for column in target.written]
    spec.check_writable(writable)

    written = [column for column in target.written if column.name in (spec.columns or writable)]
    target = replace(target, written=written, key=spec.key)
    if spec.key and (statement := missing_index(db, target)) is not None:
        problem = f"sink {spec.name!r} cannot write table {spec.table}"
        raise PipelineError(
            f"{problem}, because key= must match a unique index that is not deferrable: run {statement}"
        )
    return target


def create_statement(db: Connection, table: str, definitions: list[str]) -> str:
    """Return the SQL that creates a table, and its schema if that is missing too."""
    statement = f"CREATE TABLE {table_name(table)} ({', '.join(definitions)})"
    schema, dot, _ = table.partition(".")
    if dot and one(db, "SELECT to_regnamespace($1) IS NULL", quoted(schema)):
        return f"CREATE SCHEMA {quoted(schema)}; {statement}"
    return statement


def missing_index(db: Connection, target: Target) -> str | None:
    """Return the statement that creates a unique index on the key, unless the table has one."""
    unique_keys = [set(names) for (names,) in db.execute(_UNIQUE, [target.oid])]
    if set(target.key) in unique_keys:
        return None
    return f"CREATE UNIQUE INDEX ON {quoted(target.schema, target.name)} ({', '.join(map(quoted, target.key))})"


def create_stage(db: Connection, target: Target) -> None:
    """Create the temporary staging table, if the target needs one."""
    if target.is_staged:
        columns = "".join(f"c{index} {column.staged_type}, " for index, column in enumerate(target.written))
        db.execute(f"DROP TABLE IF EXISTS {STAGE}")
        db.execute(f"CREATE TABLE {STAGE} ({columns}deleted boolean, turn bigint) ON COMMIT DELETE ROWS")


def truncate_stage(db: Connection, target: Target) -> None:
    """Clear the dead rows that earlier writes in this transaction left in the temporary table."""
    if target.is_staged:
        db.execute(f"TRUNCATE {STAGE}")


def as_bytea(texts: pa.ChunkedArray) -> pa.ChunkedArray:
    """Add the prefix of `bytea` to hex strings. A capture writes it only for a domain over `bytea`."""
    prefixed = pc.binary_join_element_wise(text("\\x").cast(texts.type), texts, text("").cast(texts.type))
    return pc.if_else(pc.starts_with(texts, "\\x"), texts, prefixed)


def copy_rows(db: Connection, destination: str, rows: pa.Table) -> None:
    """Copy string columns into `destination`, which is a table name with an optional column list."""
    # Every string is quoted, so only a null becomes an empty field.
    options = pyarrow.csv.WriteOptions(include_header=False)
    with db.cursor().copy(f"COPY {destination} FROM STDIN (FORMAT csv)") as copy:
        for batch in rows.to_batches(_COPIED_ROWS):
            csv = pa.BufferOutputStream()
            pyarrow.csv.write_csv(batch, csv, options)
            copy.write(memoryview(csv.getvalue()))


def try_to_write(db: Connection, target: Target, rows: pa.Table, *, is_last: bool) -> psycopg.Error | None:
    """Write the rows atomically under a savepoint, and return the error if any row is invalid.

    The rows have the written columns and `DELETED`. Bisecting for an invalid row makes many small writes, so each write
    uses as few round trips as possible.
    """
    staged = [column.name for column in target.written]
    try:
        db.execute("SAVEPOINT part")
        statements = []
        if target.is_staged:
            turns = pc.cumulative_sum(pa.repeat(integer(1), rows.num_rows))
            copy_rows(db, STAGE, rows.select([*staged, DELETED]).append_column("turn", turns))
            statements = _from_stage(target, has_deletes=bool(pc.any(rows[DELETED]).as_py()))
            if not is_last:
                # Empty the staging table for the next write in this transaction.
                statements.append(f"DELETE FROM {STAGE}")
        else:
            names = ", ".join(quoted(column.name) for column in target.written)
            copy_rows(db, f"{quoted(target.schema, target.name)} ({names})", rows.select(staged))
        db.execute("; ".join([*statements, "RELEASE part"]))
    except psycopg.Error as error:
        # Only SQLSTATE classes 22 (data exception) and 23 (constraint violation) are caused by a row.
        if not (error.sqlstate or "").startswith(("22", "23")):
            raise
        db.execute("ROLLBACK TO part; RELEASE part")
        return error
    return None


def _from_stage(target: Target, *, has_deletes: bool) -> list[str]:
    """Return the statements that apply the rows of the temporary table."""
    table = quoted(target.schema, target.name)
    names = ", ".join(quoted(column.name) for column in target.written)
    staged = {column.name: f"c{index}" for index, column in enumerate(target.written)}
    destination = f"{table} ({names})" if names else table
    insert = f"INSERT INTO {destination} OVERRIDING SYSTEM VALUE SELECT {', '.join(staged.values())} FROM"
    if not target.key:
        return [f"{insert} {STAGE}"]

    keys = ", ".join(staged[name] for name in target.key)
    # Only the last record for each key is applied. `turn` is the record's position in the micro-batch.
    latest_rows = f"(SELECT DISTINCT ON ({keys}) * FROM {STAGE} ORDER BY {keys}, turn DESC) s"
    statements = []
    if has_deletes:
        join_condition = " AND ".join(f"t.{quoted(name)} = s.{staged[name]}" for name in target.key)
        statements.append(f"DELETE FROM {table} t USING {latest_rows} WHERE s.deleted AND {join_condition}")

    statements.append(f"{insert} {latest_rows} WHERE NOT deleted ORDER BY turn {_on_conflict(target)}")
    return statements


def _on_conflict(target: Target) -> str:
    """Return the clause that turns an INSERT into an upsert."""
    assignments = []
    for column in target.written:
        if column.name not in target.key and not column.is_always_identity:
            assignments.append(f"{quoted(column.name)} = excluded.{quoted(column.name)}")

    action = f"UPDATE SET {', '.join(assignments)}" if assignments else "NOTHING"
    return f"ON CONFLICT ({', '.join(map(quoted, target.key))}) DO {action}"
