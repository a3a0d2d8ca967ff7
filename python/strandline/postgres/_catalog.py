"""Describes captured tables from the system catalog, and checks that capturing them is safe for the application."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import psycopg
from psycopg import sql

from strandline._sql.capture_state import Column, Shape, columns_of, spelling_of, topic_of
from strandline._sql.tables import quoted
from strandline.errors import PipelineError
from strandline.postgres._database import results, table_name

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
# Values of `relkind`, `relpersistence` and `relreplident` in `pg_class`, and of `attgenerated` in `pg_attribute`.
_ORDINARY_TABLE = "r"
_PARTITIONED_TABLE = "p"
_TABLE_KINDS = (_ORDINARY_TABLE, _PARTITIONED_TABLE)
_LOGGED = "p"
_FULL_IDENTITY = "f"
_VIRTUAL = "v"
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
# locks no table. `_parse_catalog_entry` names the elements of its JSON arrays.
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
        SELECT number, typbasetype, typtypmod FROM typed JOIN pg_type t ON t.oid = type AND typtype = 'd'),
    nested (number, type) AS (
        SELECT attnum, atttypid FROM pg_attribute, own WHERE attrelid = own.oid AND attnum > 0
        UNION
        SELECT number, part FROM nested JOIN pg_type t ON t.oid = type, LATERAL (
            VALUES (typbasetype), (typelem)
            UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
            UNION ALL SELECT rngsubtype FROM pg_range WHERE t.oid IN (rngtypid, rngmultitypid)) parts (part)
        WHERE part <> 0)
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
    'labels', array(
        SELECT json_build_array(number, e.oid::bigint, e.xmin::text::bigint)
        FROM nested JOIN pg_enum e ON enumtypid = type),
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
        if earlier["files"] != self.shape["files"] or earlier["entries"] != self.shape["entries"]:
            return False

        # Renaming an enum label changes the text of its rows without writing them.
        label_versions = self.shape.get("labels", {})
        if any(label_versions.get(oid, version) != version for oid, version in earlier.get("labels", {}).items()):
            return False

        # Columns are in attribute number order and include dropped ones, so added columns can only be at the end.
        old_columns = [Column(*column)._replace(modifier=0) for column in earlier["columns"]]
        new_columns = [Column(*column)._replace(modifier=0) for column in self.shape["columns"]]
        if new_columns[: len(old_columns)] != old_columns:
            return False

        added_columns = new_columns[len(old_columns) :]
        return not any(column.use == "dropped" or column.name in self.backfilled_columns for column in added_columns)


class _Attribute(NamedTuple):
    """A column's row in `pg_attribute`."""

    name: str
    type_oid: int
    modifier: int
    is_dropped: bool
    # Empty for an ordinary column, "s" for a stored generated column, and "v" for a virtual one.
    generation: str
    # For a domain, the base type's OID and modifier.
    base_type: list[int] | None


class _Relation(NamedTuple):
    """A captured table, or one of its partitions at any depth."""

    oid: int
    file_node: int
    # The ID of the transaction that attached the partition, or 0 for the captured table itself.
    attached_by: int
    name: str
    kind: str
    persistence: str
    replica_identity: str


class _PublicationEntry(NamedTuple):
    """How the publication includes a captured table, or a partitioned table above it."""

    table_oid: int
    table_name: str
    # The OID of the catalog row that publishes this table, if any: by name, by schema or with `FOR ALL TABLES`.
    oid: int | None
    # Whether the entry has a row filter or a column list.
    is_filtered: bool


class _CatalogEntry(NamedTuple):
    """The result of the `_TABLE` query."""

    oid: int
    schema: str
    name: str
    kind: str
    is_owned: bool
    is_readable: bool
    has_row_security: bool
    key: list[str]
    is_key_deferrable: bool
    attributes: list[_Attribute]
    backfilled_columns: list[str]
    # The table and its partitions.
    relations: list[_Relation]
    children: dict[int, str]
    # The column number, OID and row version of each enum label that a column can contain.
    labels: list[list[int]]
    # The row of `pg_publication` and its version, or an empty dict if the publication does not exist.
    publication: dict[str, Any]
    publication_entries: list[_PublicationEntry]

    @property
    def quoted_name(self) -> str:
        return quoted(self.schema, self.name)

    @property
    def is_partitioned(self) -> bool:
        return self.kind == _PARTITIONED_TABLE


def cannot_capture(spec: CaptureSpec, problem: str) -> PipelineError:
    """Return the error for a source that cannot be captured."""
    return PipelineError(f"capture {spec.name!r} cannot run because {problem}")


def describe_all(db: Connection, spec: CaptureSpec) -> list[Table]:
    """Describe all the captured tables.

    Rejects a table if the WAL would miss its changes, or if publishing it would make its updates fail.
    """
    tables = [describe(db, spec, given_name) for given_name in spec.tables]
    _check_no_overlap(spec, tables)
    _check_children(spec, tables)
    return tables


def _check_children(spec: CaptureSpec, tables: list[Table]) -> None:
    """Raise if some rows of a table are stored in a child table that is not captured."""
    captured_oids = {table.oid for table in tables}
    for table in tables:
        if omitted := [name for oid, name in table.children.items() if oid not in captured_oids]:
            problem = f"table {table.title} includes the rows of its child tables {', '.join(omitted)}"
            raise cannot_capture(spec, f"{problem}: add them to tables=")


def _check_no_overlap(spec: CaptureSpec, tables: list[Table]) -> None:
    """Raise if two tables share a topic or a partition."""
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


def describe(db: Connection, spec: CaptureSpec, given_name: str) -> Table:
    """Describe a table without locking it. A migration that is already in the WAL may not be visible yet."""
    [rows] = results(db, _catalog_query(db, spec, given_name))
    return _table_from_rows(db, spec, given_name, rows)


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
    result_sets = results(db, *lock, _catalog_query(db, spec, table.given_name), *statements)

    locked_table = _table_from_rows(db, spec, table.given_name, result_sets[0])
    return LockedDescription(locked_table, last_rows=result_sets[-1])


def _catalog_query(db: Connection, spec: CaptureSpec, given_name: str) -> str:
    return _TABLE.format(
        table=sql.quote(table_name(given_name), db),
        publication=sql.quote(spec.publication_name, db),
        of_schema=_SCHEMA_ENTRY if db.info.server_version >= _SCHEMAS else "NULL",
    )


def _parse_catalog_entry(fields: dict[str, Any]) -> _CatalogEntry:
    return _CatalogEntry(
        oid=fields["oid"],
        schema=fields["schema"],
        name=fields["name"],
        kind=fields["kind"],
        is_owned=fields["is_owned"],
        is_readable=fields["is_readable"],
        has_row_security=fields["hides_rows"],
        key=fields["key"],
        is_key_deferrable=fields["is_deferrable"],
        attributes=[_Attribute(*values) for values in fields["columns"]],
        backfilled_columns=fields["filled"],
        relations=[_Relation(*values) for values in fields["tree"]],
        children=dict(fields["children"]),
        labels=fields["labels"],
        publication=fields["publication"] or {},
        publication_entries=[_PublicationEntry(*values) for values in fields["entries"]],
    )


def _table_from_rows(db: Connection, spec: CaptureSpec, given_name: str, rows: list[Any]) -> Table:
    """Build a `Table` from the result of the `_TABLE` query, or raise if the table cannot be captured."""
    if not rows:
        raise cannot_capture(spec, f"table {given_name} does not exist. If it was dropped or renamed, change tables=")
    [(fields,)] = rows
    table = _parse_catalog_entry(fields)

    selected_columns = spec.tables[given_name]
    # PostgreSQL 18 and later publish generated columns, unless the publication's `pubgencols` is "n" (none).
    sends_generated = db.info.server_version >= GENERATED and table.publication.get("pubgencols") != "n"
    columns = [_column(attribute, selected_columns, sends_generated) for attribute in table.attributes]

    problem = (
        _storage_problem(db, table)
        or _ownership_problem(db, spec, table)
        or _primary_key_problem(table)
        or _replica_identity_problem(table)
        or _column_selection_problem(given_name, table, columns, selected_columns)
    )
    if problem:
        raise cannot_capture(spec, f"table {given_name} {problem}")

    return Table(
        given_name=given_name,
        oid=table.oid,
        schema=table.schema,
        name=table.name,
        topic=topic_of(spec.name, f"{table.schema}.{table.name}"),
        key=table.key,
        selected_columns=selected_columns,
        shape=_shape(table, columns),
        is_partitioned=table.is_partitioned,
        backfilled_columns=table.backfilled_columns,
        children=table.children,
        publication_problem=_publication_problem(spec, table),
        read_problem=_read_problem(db, table),
    )


def _column(attribute: _Attribute, selected_columns: list[str] | None, sends_generated: bool) -> Column:
    """Return a column with its use: whether the replication stream includes it, and whether the capture keeps it."""
    if attribute.is_dropped:
        return Column(name="", type=0, modifier=0, use="dropped", base=None)

    use: Literal["kept", "omitted", "unsent"]
    if attribute.generation and not sends_generated:
        use = "unsent"
    elif selected_columns is None or attribute.name in selected_columns:
        use = "kept"
    else:
        use = "omitted"
    return Column(attribute.name, attribute.type_oid, attribute.modifier, use, attribute.base_type)


def _shape(table: _CatalogEntry, columns: list[Column]) -> Shape:
    """Identify each partition's storage and the publication's entries, to detect a rewrite or a publication change."""
    publication_version = table.publication.get("version", 0)
    entry_oids = [entry.oid for entry in table.publication_entries if entry.oid]

    # Use lists, because a tuple would never equal the same shape loaded from the checkpoint's JSON.
    return Shape(
        files=[[relation.oid, relation.file_node, relation.attached_by] for relation in table.relations],
        entries=[publication_version, *entry_oids],
        columns=[list(column) for column in columns],
        labels={str(oid): version for number, oid, version in table.labels if columns[number - 1].use == "kept"},
        children=list(table.children.values()),
    )


def _storage_problem(db: Connection, table: _CatalogEntry) -> str | None:
    """Return why the WAL would miss changes to a table or to one of its partitions."""
    if table.kind not in _TABLE_KINDS:
        return "is not a regular table"
    if table.is_partitioned and db.info.server_version < _PARTITIONED_TABLES_VERSION:
        return "is partitioned, which needs PostgreSQL 15 or later: name its partitions in tables="

    for relation in table.relations:
        subject = "" if relation.oid == table.oid else f"has the partition {relation.name}, which "
        if relation.kind not in _TABLE_KINDS:
            return f"{subject}is not a regular table"
        if relation.persistence != _LOGGED:
            return f"{subject}is unlogged: run ALTER TABLE {relation.name} SET LOGGED"
    return None


def _ownership_problem(db: Connection, spec: CaptureSpec, table: _CatalogEntry) -> str | None:
    """Return why the capture cannot add a table to its own publication, which only the table's owner may do."""
    if spec.publication is not None or table.is_owned:
        return None

    statement = f"ALTER TABLE {table.quoted_name} OWNER TO {quoted(db.info.user)}"
    return f"belongs to another role: run {statement}, grant that role, or name a publication with publication="


def _primary_key_problem(table: _CatalogEntry) -> str | None:
    """Return why a table's primary key cannot identify its rows."""
    if not table.key:
        return f"has no primary key: run ALTER TABLE {table.quoted_name} ADD PRIMARY KEY (<columns>)"
    if table.is_key_deferrable:
        return "has a deferrable primary key, so two rows may have the same key within a transaction"
    return None


def _replica_identity_problem(table: _CatalogEntry) -> str | None:
    """Return why a table's changes cannot be published with their complete old rows."""
    statements = []
    for relation in table.relations:
        needs_full_identity = relation.kind == _ORDINARY_TABLE or relation.oid == table.oid
        if needs_full_identity and relation.replica_identity != _FULL_IDENTITY:
            statements.append(f"ALTER TABLE {relation.name} REPLICA IDENTITY FULL")
    if statements:
        return f"does not log the whole old row: run {'; '.join(statements)}"

    virtual_columns = []
    for attribute in table.attributes:
        if attribute.generation == _VIRTUAL and not attribute.is_dropped:
            virtual_columns.append(attribute.name)
    if virtual_columns:
        return f"has a virtual column, so its updates would fail: make {', '.join(virtual_columns)} STORED"
    return None


def _column_selection_problem(
    given_name: str, table: _CatalogEntry, columns: list[Column], selected_columns: list[str] | None
) -> str | None:
    """Return why the selected columns cannot be captured: they omit part of the key, or one is unavailable."""
    captured_names = {column.name for column in columns if column.use == "kept"}
    if not captured_names.issuperset(table.key):
        return f"has the key {', '.join(table.key)}, which must be among its captured columns"

    existing_names = {column.name for column in columns}
    for name in selected_columns or ():
        if name not in existing_names:
            return f"has no column {name!r}. If it was dropped or renamed, change tables="

    unsent_names = [column.name for column in columns if column.use == "unsent"]
    if wanted := [name for name in unsent_names if selected_columns is None or name in selected_columns]:
        cause = "only PostgreSQL 18 and later publish them, with publish_generated_columns = stored"
        selection = {given_name: [column.name for column in columns if column.use == "kept"]}
        return (
            f"has generated columns that would be missing ({', '.join(wanted)}), because {cause}: to omit them, select "
            f"the other columns, as in tables={selection!r}"
        )
    return None


def _publication_problem(spec: CaptureSpec, table: _CatalogEntry) -> str | None:
    """Return why the publication misses changes to a table, including the fix, or `None` if it covers them all."""
    name = table.quoted_name
    alter = f"ALTER PUBLICATION {quoted(spec.publication_name)}"

    # Check this first: a publication that does not exist has no entries, and no `pubviaroot` to read.
    entries = [entry for entry in table.publication_entries if entry.oid is not None]
    if not entries:
        return f"does not include table {name}: run {alter} ADD TABLE {name}"

    publishes_via_root = table.publication["pubviaroot"]
    for entry in entries:
        published = entry.table_name
        is_ancestor = entry.table_oid != table.oid
        if publishes_via_root and is_ancestor:
            return f"publishes changes to {name} under the name {published}: name that table in tables="
        if entry.is_filtered:
            statements = f"{alter} DROP TABLE {published}; {alter} ADD TABLE {published}"
            return f"publishes only some rows or columns of {published}: name another publication, or run {statements}"

    if table.is_partitioned and not publishes_via_root:
        statement = f"{alter} SET (publish_via_partition_root = true)"
        return f"publishes changes to {name} under the names of its partitions: run {statement}"
    return None


def _read_problem(db: Connection, table: _CatalogEntry) -> str | None:
    """Return why the capture's role cannot read all of a table's rows, including the fix."""
    role = quoted(db.info.user)
    if not table.is_readable:
        return f"is not readable by the capture's role: run GRANT SELECT ON {table.quoted_name} TO {role}"
    if table.has_row_security:
        return f"has row security policies that hide rows from the capture's role: run ALTER ROLE {role} BYPASSRLS"
    return None
