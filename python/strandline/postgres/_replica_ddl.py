"""Builds the DDL statements that a replica's error messages suggest. A sink never runs them itself."""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING

import psycopg

from strandline._sql.capture_state import FLOATS, INTEGERS, NUMERIC
from strandline._sql.tables import quoted
from strandline.postgres._database import one
from strandline.postgres._target import create_statement

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from strandline._sql.table_version import TableVersion
    from strandline.postgres._database import Connection
    from strandline.postgres._target import Column, Target

_PRIMARY_KEY_WITH = (
    "SELECT conname FROM pg_constraint WHERE conrelid = $1::oid AND contype = 'p' AND conkey && $2::int2[]"
)
_UNIQUE_ON = """
SELECT conname FROM pg_constraint
WHERE conrelid = $1::oid AND contype IN ('p', 'u') AND conkey @> $2::int2[] AND conkey <@ $2::int2[]"""
_IS_CONSTRAINT = "SELECT true FROM pg_constraint WHERE conrelid = $1::regclass AND conname = $2"


def create_table(db: Connection, table: str, version: TableVersion, types: Mapping[str, str]) -> str:
    """Return the statement that creates a replica's table."""
    definitions = [f"{quoted(name)} {type_name}" for name, type_name in types.items()]
    if version.key:
        # A view's key may be null.
        constraint = "UNIQUE" if version.table.captured is None else "PRIMARY KEY"
        definitions.append(f"{constraint} ({', '.join(map(quoted, version.key))})")
    return create_statement(db, table, definitions)


def _alter(target: Target, actions: list[str]) -> str:
    return f"ALTER TABLE {quoted(target.schema, target.name)} {', '.join(actions)}"


def _allow_nulls(db: Connection, target: Target, names: Collection[str]) -> list[str]:
    columns = [column for column in target.columns if column.name in names and column.is_required]
    actions = [f"ALTER COLUMN {quoted(column.name)} DROP NOT NULL" for column in columns]
    if primary_key := one(db, _PRIMARY_KEY_WITH, target.oid, [column.number for column in columns]):
        actions.insert(0, f"DROP CONSTRAINT {quoted(primary_key)}")
    return actions


def add_columns(
    db: Connection, target: Target, types: Mapping[str, str], retired: Collection[str], previous_key: list[str]
) -> str:
    """Return a statement that adds columns, makes retired columns nullable, and extends the key if it has grown."""
    actions = [f"ADD COLUMN {quoted(name)} {type_name}" for name, type_name in types.items()]
    if types.keys() & {*target.key}:
        numbers = [column.number for column in target.columns if column.name in previous_key]
        actions += [f"DROP CONSTRAINT {quoted(name)}" for (name,) in db.execute(_UNIQUE_ON, [target.oid, numbers])]
        actions.append(f"ADD UNIQUE ({', '.join(map(quoted, target.key))})")

    actions += _allow_nulls(db, target, retired)
    return _alter(target, list(dict.fromkeys(actions)))


def rename_column(target: Target, old: str, new: str) -> str:
    """Return the statement that renames a column."""
    return _alter(target, [f"RENAME COLUMN {quoted(old)} TO {quoted(new)}"])


def change_type(db: Connection, target: Target, column: Column, type_name: str) -> str:
    """Return a statement that changes a column to the source's type, and loses as little as possible.

    It converts the values if all of them can be cast. Otherwise it replaces them with nulls, which the sink refills. A
    key cannot be null, so for a key column it deletes the rows instead.
    """
    name = quoted(column.name)
    if _can_cast_all_rows(db, target, column, type_name):
        return _alter(target, [f"ALTER COLUMN {name} TYPE {type_name} USING {name}::text::{type_name}"])

    retype_as_null = [f"ALTER COLUMN {name} DROP DEFAULT", f"ALTER COLUMN {name} TYPE {type_name} USING NULL"]
    if column.name in target.key:
        statement = f"TRUNCATE {quoted(target.schema, target.name)}; {_alter(target, retype_as_null)}"
        loss = "deletes all rows"
    else:
        statement = _alter(target, _allow_nulls(db, target, [column.name]) + retype_as_null)
        loss = "discards the column's values"

    advice = "The sink rewrites its own rows; to keep others, repeat the source's migration"
    return f"{statement} /* {loss}, because they do not convert. {advice} */"


def _can_cast_all_rows(db: Connection, target: Target, column: Column, type_name: str) -> bool:
    """Scan the table. A failed cast would abort an open transaction, so call this outside of one."""
    cast = f"{quoted(column.name)}::text::{type_name}"
    try:
        db.execute(f"SELECT count({cast}) FROM {quoted(target.schema, target.name)}")
    except psycopg.DataError:
        return False
    return True


def _resolution(type_name: str) -> float | None:
    """Return how many digits of precision a type keeps, or `None` if PostgreSQL does not round to that type."""
    if match := re.match(r"numeric\(\d+,(-?\d+)\)|time(?:stamp)?\((\d)\)", type_name):
        return int(match[1] or match[2])
    if type_name.startswith("time"):
        return 6
    return {"date": -math.inf, "real": 6, "double precision": 15, "numeric": math.inf}.get(type_name)


def is_lossy(column: Column, source_type: str) -> bool:
    """Return whether PostgreSQL would silently round the source's values to fit a column, or turn "007" into 7."""
    if source_type.startswith(("text", "character")):
        return column.type in (*INTEGERS, *FLOATS, NUMERIC)
    kept = _resolution(column.type_name)
    needed = _resolution(source_type)
    return kept is not None and needed is not None and kept < needed


def remedy(db: Connection, target: Target, types: Mapping[str, str], error: psycopg.Error) -> str | None:
    """Return a statement that makes the table accept a row that it rejected, if one is known."""
    details = error.diag
    if isinstance(error, psycopg.errors.NotNullViolation) and details.column_name:
        actions = _allow_nulls(db, target, [details.column_name])
        return _alter(target, actions) if actions else None

    if details.constraint_name and details.schema_name and details.table_name:
        table = quoted(details.schema_name, details.table_name)
        if one(db, _IS_CONSTRAINT, table, details.constraint_name):
            return f"ALTER TABLE {table} DROP CONSTRAINT {quoted(details.constraint_name)}"
        return f"DROP INDEX {quoted(details.schema_name, details.constraint_name)}"

    # COPY names the staged column only in the error's context.
    if match := re.search(r"COPY strandline_stage, [^:]*\bc(\d+)", details.context or ""):
        column = target.written[int(match[1])]
        if column.type_name != types[column.name]:
            return change_type(db, target, column, types[column.name])
    return None
