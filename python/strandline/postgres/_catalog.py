"""Describes captured tables from the system catalog, and checks that capturing them is safe for the application."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

import psycopg
from psycopg import sql

from strandline._sql.capture_state import Column, Shape, columns_of, spelling_of, topic_of
from strandline.errors import PipelineError
from strandline.postgres._database import quoted, results, table_name

if TYPE_CHECKING:
    from strandline.postgres._database import Connection
    from strandline.postgres._specs import CaptureSpec

# The first PostgreSQL version that can publish generated columns.
GENERATED = 180000
# The first version that can publish whole schemas.
_SCHEMAS = 150000
# The first version that publishes all changes to a partitioned table. In 14, an old row omits the default of an added
# column, and a table that was written to before being attached may stay unpublished.
_PARTITIONED_TABLES_VERSION = 150000
# Keep lock waits short: an application statement that needs an exclusive lock queues behind ours, and blocks all
# others.
_LOCK_TIMEOUT = "50ms"
# The lock was not granted, or the table or one of its columns has been renamed.
LOCK_ERRORS = (
    psycopg.errors.LockNotAvailable,
    psycopg.errors.UndefinedTable,
    psycopg.errors.InvalidSchemaName,
    psycopg.errors.UndefinedColumn,
)
# A single statement, so that all parts come from one snapshot. Unlike `pg_partition_tree` and the system views, it
# locks no table.
_TABLE = """
WITH RECURSIVE
    own AS (SELECT * FROM pg_class WHERE oid = (SELECT to_regclass({table}))),
    pub AS (SELECT xmin::text::bigint AS version, * FROM pg_publication WHERE pubname = {publication}),
    tree (id, link) AS (
        SELECT oid, 0::bigint FROM own
        UNION ALL
        SELECT inhrelid, i.xmin::text::bigint FROM tree, pg_inherits i, own WHERE inhparent = id AND relkind = 'p'),
    line (id) AS (
        SELECT oid FROM own
        UNION ALL
        SELECT inhparent FROM line, pg_inherits, own WHERE inhrelid = id AND relispartition),
    typed (number, type, modifier) AS (
        SELECT attnum, atttypid, atttypmod FROM pg_attribute, own WHERE attrelid = own.oid AND attnum > 0
        UNION ALL
        SELECT number, typbasetype, typtypmod FROM typed JOIN pg_type t ON t.oid = type AND typtype = 'd')
SELECT json_build_object(
    'oid', own.oid::bigint, 'schema', nspname, 'name', relname, 'kind', relkind,
    'is_owned', pg_has_role(relowner, 'USAGE'), 'is_readable', has_table_privilege(own.oid, 'SELECT'),
    'hides_rows', row_security_active(own.oid),
    'key', array(
        SELECT attname FROM pg_index, unnest(indkey[:indnkeyatts - 1]) WITH ORDINALITY k (number, place), pg_attribute
        WHERE indrelid = own.oid AND indisprimary AND attrelid = own.oid AND attnum = number ORDER BY place),
    'is_deferrable', EXISTS (SELECT FROM pg_index WHERE indrelid = own.oid AND indisprimary AND NOT indimmediate),
    'columns', array(
        SELECT json_build_array(attname, atttypid::bigint, atttypmod, attisdropped, attgenerated, (
            SELECT json_build_array(type::bigint, modifier) FROM typed JOIN pg_type t ON t.oid = type
            WHERE number = attnum AND typtype <> 'd' AND type <> atttypid))
        FROM pg_attribute WHERE attrelid = own.oid AND attnum > 0 ORDER BY attnum),
    'filled', array(SELECT DISTINCT attname FROM tree, pg_attribute WHERE attrelid = id AND atthasmissing),
    'tree', array(
        SELECT json_build_array(
            id::bigint, relfilenode::bigint, link, id::regclass::text, relkind, relpersistence, relreplident)
        FROM tree JOIN pg_class c ON c.oid = id ORDER BY id),
    'children', array(
        SELECT json_build_array(inhrelid::bigint, inhrelid::regclass::text) FROM pg_inherits
        WHERE inhparent = own.oid AND relkind = 'r' ORDER BY inhrelid),
    'publication', (SELECT to_jsonb(pub) FROM pub),
    'entries', array(
        SELECT json_build_array(
            id::bigint, id::regclass::text,
            coalesce(r.oid, {of_schema}, CASE WHEN puballtables THEN pub.oid END)::bigint,
            coalesce(to_jsonb(r) ->> 'prqual', to_jsonb(r) ->> 'prattrs') IS NOT NULL)
        FROM line JOIN pg_class c ON c.oid = id CROSS JOIN pub
            LEFT JOIN pg_publication_rel r ON prpubid = pub.oid AND prrelid = id
        ORDER BY id))
FROM own JOIN pg_namespace n ON n.oid = relnamespace"""
_SCHEMA_ENTRY = "(SELECT s.oid FROM pg_publication_namespace s WHERE pnpubid = pub.oid AND pnnspid = c.relnamespace)"


@dataclass(frozen=True)
class Table:
    """A captured table."""

    # The table's name as given in `tables`.
    given_name: str
    oid: int
    schema: str
    name: str
    topic: str
    key: list[str]
    selected_columns: list[str] | None
    shape: Shape
    is_partitioned: bool
    # The columns that were added with a default value for existing rows.
    backfilled_columns: list[str]
    # The names of the tables that inherit from this one, by OID.
    children: dict[int, str]
    # Why the publication misses changes to the table, and why the role cannot read all rows. Both include advice.
    publication_problem: str | None
    read_problem: str | None

    @property
    def title(self) -> str:
        """The qualified name used in messages and in the checkpoint."""
        return f"{self.schema}.{self.name}"

    @property
    def sql(self) -> str:
        """The table reference for SQL statements, which includes partitions but excludes inheritance children."""
        return f"{'' if self.is_partitioned else 'ONLY '}{quoted(self.schema, self.name)}"

    @property
    def oids(self) -> list[int]:
        """The OIDs of the table and its partitions."""
        return [oid for oid, _, _ in self.shape["files"]]

    @property
    def columns(self) -> list[Column]:
        """The columns included in the table's change events."""
        return columns_of(self.shape, "kept")

    @property
    def spelling(self) -> list[list[int]] | None:
        """The key column properties that determine how keys are encoded as JSON."""
        return spelling_of(self.key, {column.name: (column.type, column.modifier) for column in self.columns})

    def has_rows_of(self, earlier: Shape) -> bool:
        """Return whether each row has the same JSON as under the `earlier` shape, apart from streamed changes.

        This holds if the files are the same, and the only changes are to type modifiers or the addition of empty
        columns.
        """
        if (earlier["files"], earlier["entries"]) != (self.shape["files"], self.shape["entries"]):
            return False

        old_columns = [Column(*column)._replace(modifier=0) for column in earlier["columns"]]
        new_columns = [Column(*column)._replace(modifier=0) for column in self.shape["columns"]]
        if new_columns[: len(old_columns)] != old_columns:
            return False

        added_columns = new_columns[len(old_columns) :]
        return not any(column.use == "dropped" or column.name in self.backfilled_columns for column in added_columns)


def cannot_capture(spec: CaptureSpec, problem: str) -> PipelineError:
    """Return the error for a source that cannot be captured."""
    return PipelineError(f"capture {spec.name!r} cannot run because {problem}")


def describe_all(db: Connection, spec: CaptureSpec) -> list[Table]:
    """Describe all the captured tables.

    Rejects a table if the WAL would miss its changes, or if publishing it would make its updates fail.
    """
    tables = [describe(db, spec, given) for given in spec.tables]

    by_topic: dict[str, Table] = {}
    by_oid: dict[int, Table] = {}
    for table in tables:
        other = by_topic.setdefault(table.topic, table)
        if other is not table:
            raise cannot_capture(spec, f"tables {other.title} and {table.title} map to the same topic {table.topic}")

        for oid in table.oids:
            other = by_oid.setdefault(oid, table)
            if other is not table:
                problem = f"one of {other.title} and {table.title} is a partition of the other: name only one"
                raise cannot_capture(spec, problem)

    return tables


def describe(db: Connection, spec: CaptureSpec, given: str) -> Table:
    """Describe a table without locking it. A migration that is already in the WAL may not be visible yet."""
    [rows] = results(db, _query(db, spec, given))
    return _table(db, spec, given, rows)


class LockedDescription(NamedTuple):
    """A table's definition, and the rows of the last statement that ran under the same lock."""

    table: Table
    last_rows: list[Any]


def describe_locked(db: Connection, spec: CaptureSpec, table: Table, *statements: str) -> LockedDescription:
    """Lock and describe a table, and run `statements` under the lock.

    Everything is sent as one message and runs in one transaction, so the server never waits for this process while
    holding the lock. Raises one of `LOCK_ERRORS` if the table cannot be locked.
    """
    lock = [f"SET LOCAL lock_timeout = '{_LOCK_TIMEOUT}'", f"LOCK {table.sql} IN ACCESS SHARE MODE"]
    result_sets = results(db, *lock, _query(db, spec, table.given_name), *statements)
    return LockedDescription(_table(db, spec, table.given_name, result_sets[0]), result_sets[-1])


def _query(db: Connection, spec: CaptureSpec, given: str) -> str:
    return _TABLE.format(
        table=sql.quote(table_name(given), db),
        publication=sql.quote(spec.publication_name, db),
        of_schema=_SCHEMA_ENTRY if db.info.server_version >= _SCHEMAS else "NULL",
    )


def _table(db: Connection, spec: CaptureSpec, given_name: str, rows: list[Any]) -> Table:
    """Build a `Table` from the result of the `_TABLE` query, or raise if the table cannot be captured."""
    if not rows:
        raise cannot_capture(spec, f"table {given_name} does not exist. If it was dropped or renamed, change tables=")
    [(catalog_entry,)] = rows

    options = catalog_entry["publication"] or {}
    # PostgreSQL 18 and later publish generated columns, unless the publication's `pubgencols` is "n" (none).
    sends_generated = db.info.server_version >= GENERATED and options.get("pubgencols") != "n"
    columns = [_column(attribute, spec.tables[given_name], sends_generated) for attribute in catalog_entry["columns"]]
    if problem := _problem(db, spec, catalog_entry, columns, spec.tables[given_name]):
        raise cannot_capture(spec, f"table {given_name} {problem}")

    # The shape identifies each partition's storage and the publication's entries, so that a rewrite or a
    # publication change is detected.
    shape = Shape(
        files=[[oid, file_node, link] for oid, file_node, link, *_ in catalog_entry["tree"]],
        entries=[options.get("version", 0), *(entry for _, _, entry, _ in catalog_entry["entries"] if entry)],
        columns=[list(column) for column in columns],
    )

    return Table(
        given_name=given_name,
        oid=catalog_entry["oid"],
        schema=catalog_entry["schema"],
        name=catalog_entry["name"],
        topic=topic_of(spec.name, f"{catalog_entry['schema']}.{catalog_entry['name']}"),
        key=catalog_entry["key"],
        selected_columns=spec.tables[given_name],
        shape=shape,
        is_partitioned=catalog_entry["kind"] == "p",
        backfilled_columns=catalog_entry["filled"],
        children=dict(catalog_entry["children"]),
        publication_problem=_publication_problem(spec, catalog_entry),
        read_problem=_read_problem(db, catalog_entry),
    )


def _column(attribute: list[Any], chosen: list[str] | None, sends_generated: bool) -> Column:
    name, type_oid, modifier, is_dropped, generation, base = attribute
    if is_dropped:
        return Column("", 0, 0, "dropped", None)
    if generation and not sends_generated:
        return Column(name, type_oid, modifier, "unsent", base)
    return Column(name, type_oid, modifier, "kept" if chosen is None or name in chosen else "omitted", base)


def _problem(
    db: Connection,
    spec: CaptureSpec,
    catalog_entry: dict[str, Any],
    columns: list[Column],
    selected_columns: list[str] | None,
) -> str | None:
    """Return why a table cannot be captured, including the SQL statement that fixes it."""
    if problem := _storage_problem(db, catalog_entry):
        return problem

    alter = f"run ALTER TABLE {quoted(catalog_entry['schema'], catalog_entry['name'])}"
    if spec.publication is None and not catalog_entry["is_owned"]:
        advice = f"{alter} OWNER TO {quoted(db.info.user)}, grant that role, or name a publication with publication="
        return f"belongs to another role: {advice}"

    key = catalog_entry["key"]
    if not key:
        return f"has no primary key: {alter} ADD PRIMARY KEY (<columns>)"
    if catalog_entry["is_deferrable"]:
        return "has a deferrable primary key, so two rows may have the same key within a transaction"

    if problem := _replica_identity_problem(catalog_entry):
        return problem

    captured_names = {column.name for column in columns if column.use == "kept"}
    if not captured_names.issuperset(key):
        return f"has the key {', '.join(key)}, which must be among its captured columns"

    names = {column.name for column in columns}
    if missing := [name for name in selected_columns or () if name not in names]:
        return f"has no column {missing[0]!r}. If it was dropped or renamed, change tables="
    return None


def _storage_problem(db: Connection, catalog_entry: dict[str, Any]) -> str | None:
    """Return why the WAL would miss changes to a table or to one of its partitions."""
    if catalog_entry["kind"] not in ("r", "p"):
        return "is not a regular table"
    if catalog_entry["kind"] == "p" and db.info.server_version < _PARTITIONED_TABLES_VERSION:
        return "is partitioned, which needs PostgreSQL 15 or later: name its partitions in tables="

    for oid, _, _, name, kind, persistence, _ in catalog_entry["tree"]:
        subject = "" if oid == catalog_entry["oid"] else f"has the partition {name}, which "
        if kind not in ("r", "p"):
            return f"{subject}is not a regular table"
        if persistence != "p":
            return f"{subject}is unlogged: run ALTER TABLE {name} SET LOGGED"
    return None


def _replica_identity_problem(catalog_entry: dict[str, Any]) -> str | None:
    """Return why a table's changes cannot be published with their complete old rows."""
    # `tree` lists the table and its partitions. Kind "r" is an ordinary table, and identity "f" is FULL.
    statements = []
    for oid, _, _, name, kind, _, identity in catalog_entry["tree"]:
        if identity != "f" and (kind == "r" or oid == catalog_entry["oid"]):
            statements.append(f"ALTER TABLE {name} REPLICA IDENTITY FULL")
    if statements:
        return f"does not log the whole old row: run {'; '.join(statements)}"

    virtual_columns = []
    for name, _, _, is_dropped, generation, _ in catalog_entry["columns"]:
        if generation == "v" and not is_dropped:
            virtual_columns.append(name)
    if virtual_columns:
        return f"has a virtual column, so its updates would fail: make {', '.join(virtual_columns)} STORED"
    return None


def _publication_problem(spec: CaptureSpec, catalog_entry: dict[str, Any]) -> str | None:
    """Return why the publication misses changes to a table, including the fix, or `None` if it covers them all."""
    name = quoted(catalog_entry["schema"], catalog_entry["name"])
    alter = f"ALTER PUBLICATION {quoted(spec.publication_name)}"
    # There is an entry for the table and for each partitioned table above it. Its third field is the OID of the catalog
    # row that publishes it, if any.
    entries = [entry for entry in catalog_entry["entries"] if entry[2] is not None]
    if not entries:
        return f"does not include table {name}: run {alter} ADD TABLE {name}"

    publishes_via_root = catalog_entry["publication"]["pubviaroot"]
    for oid, published, _, is_limited in entries:
        if publishes_via_root and oid != catalog_entry["oid"]:
            return f"publishes changes to {name} under the name {published}: name that table in tables="
        if is_limited:
            statements = f"{alter} DROP TABLE {published}; {alter} ADD TABLE {published}"
            return f"publishes only some rows or columns of {published}: name another publication, or run {statements}"

    is_partitioned = catalog_entry["kind"] == "p"
    if is_partitioned and not publishes_via_root:
        statement = f"{alter} SET (publish_via_partition_root = true)"
        return f"publishes changes to {name} under the names of its partitions: run {statement}"
    return None


def _read_problem(db: Connection, catalog_entry: dict[str, Any]) -> str | None:
    role = quoted(db.info.user)
    if not catalog_entry["is_readable"]:
        table = quoted(catalog_entry["schema"], catalog_entry["name"])
        return f"is not readable by the capture's role: run GRANT SELECT ON {table} TO {role}"
    if catalog_entry["hides_rows"]:
        return f"has row security policies that hide rows from the capture's role: run ALTER ROLE {role} BYPASSRLS"
    return None
