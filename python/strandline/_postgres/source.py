"""The tables, the publication and the slot of a capture, and the checks that keep it from harming the application."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._postgres.database import one, quoted, table_name
from strandline.errors import PipelineError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline._postgres.database import Connection
    from strandline._postgres.specs import CaptureSpec

# The first version that publishes generated columns.
_GENERATED = 180000
_TABLE = """
SELECT c.oid::bigint, nspname, relname, relkind, relpersistence, relreplident, pg_has_role(relowner, 'USAGE'),
    relfilenode::bigint,
    array(SELECT attname::text
        FROM pg_index, unnest(indkey[:indnkeyatts - 1]) WITH ORDINALITY k (number, place), pg_attribute
        WHERE indrelid = c.oid AND indisprimary AND attrelid = c.oid AND attnum = number ORDER BY place),
    (SELECT r.oid::bigint FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid
        WHERE pubname = $2 AND prrelid = c.oid),
    EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND NOT indimmediate)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = to_regclass($1)"""
_COLUMNS = """
SELECT attname, attnum, atttypid::bigint, atttypmod, attgenerated FROM pg_attribute
WHERE attrelid = $1::oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""
_SLOT = """
SELECT (confirmed_flush_lsn - '0/0')::bigint, wal_status = 'lost', database IS NOT DISTINCT FROM current_database(),
    (pg_current_wal_lsn() - '0/0')::bigint, greatest(pg_current_wal_lsn() - restart_lsn, 0)::bigint
FROM pg_replication_slots WHERE slot_name = $1"""


@dataclass(frozen=True)
class Table:
    """A captured table as the catalog describes it."""

    oid: int
    schema: str
    name: str
    topic: str
    key: list[str]
    # The number, the type and the type's modifier of each captured column.
    columns: dict[str, list[int]]
    chosen: list[str] | None
    # The generated columns that the server cannot publish.
    left_out: list[str]
    # The id of its file, which changes if it is rewritten, and that of its entry in the publication.
    file: int
    entry: int | None

    @property
    def title(self) -> str:
        """Its name in messages and in the state."""
        return f"{self.schema}.{self.name}"

    @property
    def sql(self) -> str:
        """Its name in a statement, without the tables that inherit from it."""
        return f"ONLY {quoted(self.schema, self.name)}"


class Slot(NamedTuple):
    """A replication slot. `current` is the server's LSN, and `held` the bytes of WAL that the slot keeps."""

    confirmed: int | None
    is_lost: bool | None
    is_here: bool
    current: int
    held: int


def _refusal(spec: CaptureSpec, problem: str) -> PipelineError:
    return PipelineError(f"capture {spec.name!r} cannot run, because {problem}")


def check_server(db: Connection, spec: CaptureSpec) -> None:
    """Refuse a server or a role that cannot have the publication and the slot."""
    if db.info.server_version < 140000:
        raise _refusal(spec, f"the server is PostgreSQL {db.info.server_version // 10000}: it must be 14 or later")
    query = """
        SELECT current_setting('wal_level'), pg_is_in_recovery(), oid::regrole::text, rolreplication OR rolsuper
            OR EXISTS (SELECT FROM pg_roles r WHERE r.rolname = 'rds_replication' AND pg_has_role(r.oid, 'USAGE'))
        FROM pg_roles WHERE rolname = current_user"""
    [(level, is_standby, role, replicates)] = db.execute(query).fetchall()
    if level != "logical":
        raise _refusal(spec, f"wal_level is {level}: run ALTER SYSTEM SET wal_level = logical, and restart the server")
    if not replicates:
        raise _refusal(spec, f"its role may not replicate: run ALTER ROLE {role} REPLICATION")
    if is_standby:
        raise _refusal(spec, "the server is a standby: connect to the primary")


def check_room(db: Connection, spec: CaptureSpec) -> None:
    """Refuse to begin if the publication, the slot or the temporary slot of a snapshot could not be created."""
    if not one(db, "SELECT has_database_privilege(current_database(), 'CREATE')"):
        statement = f"GRANT CREATE ON DATABASE {quoted(db.info.dbname)} TO {quoted(db.info.user)}"
        raise _refusal(spec, f"its role may not create a publication: run {statement}")
    if one(db, "SELECT current_setting('max_replication_slots')::int - count(*) FROM pg_replication_slots") < 2:
        raise _refusal(spec, "it needs two free replication slots: raise max_replication_slots, and restart the server")


def describe(db: Connection, spec: CaptureSpec) -> list[Table]:
    """Return the tables. Refuse one whose changes the log would lack, or whose updates a publication would stop."""
    tables = [_described(db, spec, given, chosen) for given, chosen in spec.tables.items()]
    for at, table in enumerate(tables):
        if other := next((it for it in tables[:at] if it.topic == table.topic), None):
            raise _refusal(spec, f"tables {other.title} and {table.title} would have the same topic {table.topic}")
    return tables


def _described(db: Connection, spec: CaptureSpec, given: str, chosen: list[str] | None) -> Table:
    if (row := db.execute(_TABLE, [table_name(given), spec.name]).fetchone()) is None:
        raise _refusal(spec, f"table {given} does not exist. If it was dropped or renamed, change tables=")
    oid, schema, name, kind, persistence, identity, is_owned, file, key, entry, is_deferrable = row
    found = db.execute(_COLUMNS, [oid]).fetchall()
    alter, virtual = f"run ALTER TABLE {quoted(schema, name)}", [it[0] for it in found if it[4] == "v"]
    found = [it for it in found if chosen is None or it[0] in chosen]
    left_out = [it[0] for it in found if it[4] and db.info.server_version < _GENERATED]
    columns = {it[0]: [*it[1:4]] for it in found if it[0] not in left_out}
    for is_wrong, problem in [
        (kind == "p", "is partitioned: name its partitions in tables="),
        (kind != "r", "is no plain table"),
        (persistence != "p", f"is not logged: {alter} SET LOGGED"),
        (not is_owned, f"belongs to another role: {alter} OWNER TO {quoted(db.info.user)}, or grant that role"),
        (not key, f"has no primary key: {alter} ADD PRIMARY KEY (<columns>)"),
        (is_deferrable, "has a deferrable primary key, so two rows may have the same key within a transaction"),
        (identity != "f", f"does not log the whole old row: {alter} REPLICA IDENTITY FULL"),
        (virtual, f"has a virtual column, so its updates would fail: make {', '.join(virtual)} STORED"),
        (not {*key} <= {*columns}, f"has the key {', '.join(key)}, which must be among its captured columns"),
    ]:
        if is_wrong:
            raise _refusal(spec, f"table {given} {problem}")
    topic = re.sub(r"[^\w.-]", "_", f"{spec.name}.{schema}.{name}", flags=re.ASCII)
    return Table(oid, schema, name, topic, key, columns, chosen, left_out, file, entry)


def publication(db: Connection, name: str) -> dict[str, Any] | None:
    """Return the options of a publication, and the number of its `tables`."""
    count = "jsonb_build_object('tables', (SELECT count(*) FROM pg_publication_rel WHERE prpubid = p.oid))"
    found: dict[str, Any] | None = one(
        db, f"SELECT to_jsonb(p) || {count} FROM pg_publication p WHERE pubname = $1", name
    )
    return found


def is_complete(options: dict[str, Any]) -> bool:
    """Return whether a publication has all kinds of changes, and all columns."""
    return (
        all(options[f"pub{it}"] for it in ("insert", "update", "delete", "truncate"))
        and options.get("pubgencols") != "n"
    )


def publish(db: Connection, name: str, tables: Iterable[Table]) -> None:
    """Give the publication exactly these tables. It has no column list, which would make updates fail."""
    names = ", ".join(table.sql for table in tables)
    if publication(db, name) is not None:
        db.execute(f"ALTER PUBLICATION {quoted(name)} SET TABLE {names}")
    else:
        options = " WITH (publish_generated_columns = stored)" if db.info.server_version >= _GENERATED else ""
        db.execute(f"CREATE PUBLICATION {quoted(name)} FOR TABLE {names}{options}")


def slot(db: Connection, name: str) -> Slot | None:
    """Return a slot of the server, if it exists."""
    row = db.execute(_SLOT, [name]).fetchone()
    return None if row is None else Slot(*row)


def free_slot(db: Connection, name: str) -> None:
    """End the backend that has a slot, and wait until it is gone."""
    db.execute("SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots WHERE slot_name = $1", [name])


def flushed_end(db: Connection) -> int:
    """Return an LSN after all commits so far, also asynchronous ones, which the stream is sure to reach."""
    with db.transaction():
        db.execute("SET LOCAL synchronous_commit = local")
        return int(one(db, "SELECT pg_logical_emit_message(true, 'strandline', ''::text) - '0/0'"))
