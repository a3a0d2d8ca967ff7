"""The statements that make a PostgreSQL table a replica of a view or captured table.

A replica never deletes a row that it did not write, so it tracks its rows' keys in `strandline_keys`. A snapshot
deletes the tracked rows that are no longer in the source. `strandline_replicas` stores each replica's `Layout`.

Rows are matched with UPDATE and INSERT instead of ON CONFLICT, because a unique index does not match null keys.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, NamedTuple, TypedDict

import psycopg

from strandline._sql.tables import quoted
from strandline.errors import PipelineError
from strandline.postgres._database import one
from strandline.postgres._target import STAGE, copy_rows

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    import pyarrow as pa

    from strandline.postgres._database import Connection
    from strandline.postgres._target import Column, Target

# `key` holds each key column as text. `id` is that array as text, or its hash if it is too long to index.
TABLES = {
    "strandline_keys": 'name text COLLATE "C", id text COLLATE "C", key text[] NOT NULL, PRIMARY KEY (name, id)',
    "strandline_replicas": "name text PRIMARY KEY, layout jsonb NOT NULL",
}
_REMOVED = "pg_temp.strandline_removed"
# A temporary table with at least this many rows is analyzed, so that the planner has statistics.
_ANALYZED_ROWS = 1000


class Layout(TypedDict):
    """The table layout at a replica's last write. A change in anything but `digest` requires a snapshot."""

    table_oid: int
    # The table's file node, which TRUNCATE changes.
    file: int | None
    # The attribute number, type and source type of each written column.
    columns: dict[str, list[Any]]
    key: list[str]
    # `Bookmark.digest`; `None` before the first snapshot.
    digest: int | None


def load_layout(db: Connection, schema: str, name: str) -> Layout | None:
    """Return the layout of a sink that replicates a table."""
    table = quoted(schema, "strandline_replicas")
    # This is null if the table is missing. A sink that reads a topic does not need access to it.
    if not one(db, "SELECT has_table_privilege(to_regclass($1), 'SELECT')", table):
        return None
    layout: Layout | None = one(db, f"SELECT layout FROM {table} WHERE name = $1", name)
    return layout


def save_layout(db: Connection, schema: str, name: str, layout: Layout) -> None:
    """Store the layout of a sink."""
    insert = f"INSERT INTO {quoted(schema, 'strandline_replicas')} VALUES ($1, $2)"
    db.execute(f"{insert} ON CONFLICT (name) DO UPDATE SET layout = excluded.layout", [name, json.dumps(layout)])


def forget(db: Connection, schema: str, name: str) -> None:
    """Delete a sink's layout and keys, if it has any."""
    if load_layout(db, schema, name) is not None:
        for table in TABLES:
            db.execute(f"DELETE FROM {quoted(schema, table)} WHERE name = $1", [name])


def is_empty(db: Connection, target: Target) -> bool:
    """Return whether a table has no rows."""
    return not one(db, f"SELECT true FROM {quoted(target.schema, target.name)} LIMIT 1")


def create_work_table(db: Connection) -> None:
    """Create the connection's temporary table for the keys of rows to delete."""
    db.execute(f"CREATE TABLE IF NOT EXISTS {_REMOVED} (key text[]) ON COMMIT DELETE ROWS")


class _KeyConditions(NamedTuple):
    """SQL conditions for the source rows that have one combination of null key columns."""

    row_filter: str
    join_condition: str


class Replica:
    """Writes one transaction.

    In its SQL, `t` is the target, `s` a temporary table, and `k` the table of tracked keys.
    """

    def __init__(self, db: Connection, name: str, target: Target) -> None:
        """Prepare the SQL fragments for the sink called `name`."""
        self._db = db
        self._sink_name = name
        self.target = target
        self._quoted_table = quoted(target.schema, target.name)
        self._keys_table = quoted(target.schema, "strandline_keys")
        self._stage_columns = {column.name: f"c{index}" for index, column in enumerate(target.written)}

        key_texts = ", ".join(f's.{self._stage_columns[column]}::text COLLATE "C"' for column in target.key)
        self._key_sql = f"ARRAY[{key_texts}]"
        key_text = f"{self._key_sql}::text"
        # A key's ID is its text, or a hash if the text is too long for a B-tree index entry.
        self._key_id_sql = (
            f"CASE WHEN octet_length({key_text}) < 2000 THEN {key_text} ELSE sha256(textsend({key_text}))::text END"
        )
        self.staged_rows = 0

    def stage(self, texts: pa.Table) -> None:
        """Copy rows into the temporary table, where the server parses their text."""
        names = [name for name in texts.column_names if name in self._stage_columns]
        stage_columns = ", ".join(self._stage_columns[name] for name in names)
        copy_rows(self._db, f"{STAGE} ({stage_columns})", texts.select(names))
        self.staged_rows += texts.num_rows

    def _analyze(self, table: str, rows: int) -> None:
        if rows >= _ANALYZED_ROWS:
            self._db.execute(f"ANALYZE {table}")

    def _key_conditions(self, source: str, values: dict[str, str]) -> Iterator[_KeyConditions]:
        """Yield a filter on `source` and a join condition for each combination of null key columns.

        `IS NOT DISTINCT FROM` could use neither an index nor a hash join.
        """
        null_tests = ", ".join(f"{value} IS NULL" for value in values.values())
        for nulls in self._db.execute(f"SELECT DISTINCT {null_tests} FROM {source} s").fetchall():
            filters = []
            conditions = []
            for (name, value), is_null in zip(values.items(), nulls, strict=True):
                filters.append(f"{value} IS NULL" if is_null else f"{value} IS NOT NULL")
                conditions.append(f"t.{quoted(name)} IS NULL" if is_null else f"t.{quoted(name)} = {value}")
            yield _KeyConditions(row_filter=" AND ".join(filters), join_condition=" AND ".join(conditions))

    def delete_keys(self, keys: pa.Table, layout: Layout) -> bool:
        """Delete the written rows with these keys. Return `False` if a key does not match its column's type."""
        try:
            with self._db.transaction():
                self.stage(keys)
        except psycopg.DataError:
            return False

        self._analyze(STAGE, self.staged_rows)
        self.delete_written(layout, f"k.id IN (SELECT {self._key_id_sql} FROM {STAGE} s)")
        self._db.execute(f"DELETE FROM {STAGE}")
        self.staged_rows = 0
        return True

    def delete_unstaged(self, layout: Layout) -> None:
        """Delete previously written rows that are not in the staged snapshot, or all of them if the key has changed."""
        key = [column and column.name for column in self._key_columns(layout)]
        if key == self.target.key:
            self.delete_written(layout, f"NOT EXISTS (SELECT FROM {STAGE} s WHERE {self._key_id_sql} = k.id)")
        else:
            self.delete_written(layout)

    def _key_columns(self, layout: Layout) -> list[Column | None]:
        """Return the columns that the tracked keys refer to, following renames. A dropped column is `None`."""
        by_name = {column.name: column for column in self.target.columns}
        by_number = {column.number: column for column in self.target.columns}
        names = layout["key"] or sorted(layout["columns"])
        return [by_name.get(name) or by_number.get(layout["columns"][name][0]) for name in names]

    def delete_written(self, layout: Layout, condition: str = "true") -> None:
        """Delete the rows whose tracked key meets a condition, and stop tracking them.

        The sink tracks the key of each row that it has written in `strandline_keys`, which `condition` refers to as
        `k`.
        """
        db = self._db
        create_work_table(db)
        delete_keys = f"DELETE FROM {self._keys_table} k WHERE name = $1 AND {condition} RETURNING key"
        count = db.execute(
            f"WITH gone AS ({delete_keys}) INSERT INTO {_REMOVED} TABLE gone", [self._sink_name]
        ).rowcount
        if not count or is_empty(db, self.target):
            return

        self._analyze(_REMOVED, count)
        values = {}
        for position, column in enumerate(self._key_columns(layout), 1):
            if column is not None:
                values[column.name] = f"(s.key[{position}]::{column.staged_type})"
        # The rows cannot be identified if a key column has been dropped.
        if not values or len(values) < len(layout["key"]):
            raise self._missing_key_error(layout)

        try:
            for row_filter, join_condition in self._key_conditions(_REMOVED, values):
                db.execute(
                    f"DELETE FROM {self._quoted_table} t USING {_REMOVED} s WHERE {row_filter} AND {join_condition}"
                )
        except psycopg.DataError as error:
            raise self._missing_key_error(layout) from error

    def _missing_key_error(self, layout: Layout) -> PipelineError:
        key = ", ".join(layout["key"] or layout["columns"])
        problem = f"its previous key ({key}) was dropped from table {self.target.name} or changed its type there"
        advice = (
            f"delete those rows yourself, and then run DELETE FROM {self._keys_table} WHERE name = '{self._sink_name}'"
        )
        return PipelineError(
            f"sink {self._sink_name!r} cannot identify the rows it has written, because {problem}: {advice}"
        )

    def upsert_staged(self, retired_columns: Sequence[str]) -> None:
        """Insert the staged rows, or update those that differ. The `retired_columns` become null."""
        if not self.staged_rows:
            return

        db = self._db
        target = self.target
        self._analyze(STAGE, self.staged_rows)

        assignments = [f"{quoted(name)} = NULL" for name in retired_columns]
        differences = [f"t.{quoted(name)} IS NOT NULL" for name in retired_columns]
        for column in target.written:
            if column.name not in target.key and not column.is_always_identity:
                name = quoted(column.name)
                value = f"s.{self._stage_columns[column.name]}"
                assignments.append(f"{name} = {value}")
                # Not every type has an equality operator.
                differences.append(f'(t.{name}::{column.staged_type})::text COLLATE "C" IS DISTINCT FROM {value}::text')

        names = ", ".join(map(quoted, self._stage_columns))
        stage_columns = ", ".join(self._stage_columns.values())
        insert = f"INSERT INTO {self._quoted_table} ({names}) OVERRIDING SYSTEM VALUE SELECT {stage_columns}"
        key_values = {name: f"s.{self._stage_columns[name]}" for name in target.key}

        # Null keys need their own join condition, so there is one pass per combination of null key columns.
        for row_filter, join_condition in self._key_conditions(STAGE, key_values):
            if assignments:
                update = f"UPDATE {self._quoted_table} t SET {', '.join(assignments)} FROM {STAGE} s"
                db.execute(f"{update} WHERE {row_filter} AND {join_condition} AND ({' OR '.join(differences)})")

            existing_row = f"SELECT FROM {self._quoted_table} t WHERE {join_condition}"
            new_rows = f"SELECT * FROM {STAGE} s WHERE {row_filter} AND NOT EXISTS ({existing_row})"
            # Materialized, so that the search for existing rows never scans the rows that are being inserted.
            db.execute(f"WITH new AS MATERIALIZED ({new_rows}) {insert} FROM new WHERE (SELECT count(*) FROM new) > 0")

        # Track the written keys, so that the sink later deletes only its own rows.
        staged_keys = f"SELECT $1::text, {self._key_id_sql}, {self._key_sql} FROM {STAGE} s"
        db.execute(f"INSERT INTO {self._keys_table} {staged_keys} ON CONFLICT DO NOTHING", [self._sink_name])

    def other_rows(self) -> int:
        """Return how many rows of the table are not part of the snapshot that was just written."""
        return int(one(self._db, f"SELECT count(*) FROM {self._quoted_table}")) - self.staged_rows
