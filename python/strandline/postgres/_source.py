"""Checks and manages a capture's source server, publication and replication slot."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._sql.tables import quoted
from strandline.postgres._catalog import GENERATED, cannot_capture
from strandline.postgres._database import one

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline.postgres._catalog import Table
    from strandline.postgres._database import Connection
    from strandline.postgres._specs import CaptureSpec

_SLOT = """
SELECT (confirmed_flush_lsn - '0/0')::bigint, wal_status = 'lost', database IS NOT DISTINCT FROM current_database(),
    (pg_current_wal_lsn() - '0/0')::bigint, greatest(pg_current_wal_lsn() - restart_lsn, 0)::bigint
FROM pg_replication_slots WHERE slot_name = $1"""
_PUBLISHED = """
SELECT prrelid::bigint, prrelid::regclass::text FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid
WHERE pubname = $1"""
_WRITERS = """
SELECT virtualtransaction, pid FROM pg_locks
WHERE mode = 'RowExclusiveLock' AND granted AND relation::bigint = ANY ($1::bigint[])
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())"""


class Slot(NamedTuple):
    """A replication slot.

    `current_lsn` is the server's current LSN, and `retained_wal_bytes` is the bytes of WAL that the slot retains.
    """

    confirmed_lsn: int | None
    is_lost: bool | None
    is_in_this_database: bool
    current_lsn: int
    retained_wal_bytes: int


def check_server(db: Connection, spec: CaptureSpec) -> None:
    """Reject a server or role that cannot support logical replication."""
    if db.info.server_version < 140000:
        raise cannot_capture(
            spec, f"the server is PostgreSQL {db.info.server_version // 10000}: it must be 14 or later"
        )

    query = """
        SELECT current_setting('wal_level'), pg_is_in_recovery(), oid::regrole::text, rolreplication OR rolsuper
            OR EXISTS (SELECT FROM pg_roles r WHERE r.rolname = 'rds_replication' AND pg_has_role(r.oid, 'USAGE'))
        FROM pg_roles WHERE rolname = current_user"""
    [(level, is_standby, role, can_replicate)] = db.execute(query).fetchall()

    if level != "logical":
        raise cannot_capture(
            spec, f"wal_level is {level}: run ALTER SYSTEM SET wal_level = logical, and restart the server"
        )
    if not can_replicate:
        raise cannot_capture(spec, f"its role lacks the REPLICATION attribute: run ALTER ROLE {role} REPLICATION")
    if is_standby:
        raise cannot_capture(spec, "the server is a standby: connect to the primary")


def check_can_create(db: Connection, spec: CaptureSpec) -> None:
    """Reject a first run if the publication or the slot could not be created."""
    if spec.publication is None and not one(db, "SELECT has_database_privilege(current_database(), 'CREATE')"):
        statement = f"GRANT CREATE ON DATABASE {quoted(db.info.dbname)} TO {quoted(db.info.user)}"
        advice = f"run {statement}, or select an existing publication with publication="
        raise cannot_capture(spec, f"its role is not allowed to create a publication: {advice}")

    if one(db, "SELECT current_setting('max_replication_slots')::int - count(*) FROM pg_replication_slots") < 1:
        raise cannot_capture(spec, "no replication slot is free: increase max_replication_slots and restart the server")


def publication(db: Connection, name: str) -> dict[str, Any] | None:
    """Return the options of a publication, if it exists."""
    options: dict[str, Any] | None = one(db, "SELECT to_jsonb(p) FROM pg_publication p WHERE pubname = $1", name)
    return options


def has_all_changes(options: dict[str, Any]) -> bool:
    """Return whether a publication publishes inserts, updates, deletes and truncates."""
    return all(options[f"pub{operation}"] for operation in ("insert", "update", "delete", "truncate"))


def check_published(db: Connection, spec: CaptureSpec, tables: Sequence[Table]) -> None:
    """Reject a publication that does not cover all changes to these tables."""
    name = spec.publication_name
    if (options := publication(db, name)) is None:
        statement = f"CREATE PUBLICATION {quoted(name)} FOR TABLE {', '.join(table.sql for table in tables)}"
        raise cannot_capture(spec, f"the database has no publication {name}: run {statement}")

    if not has_all_changes(options):
        statement = f"ALTER PUBLICATION {quoted(name)} SET (publish = 'insert, update, delete, truncate')"
        raise cannot_capture(spec, f"publication {name} does not publish all operations: run {statement}")

    for table in tables:
        if table.publication_problem is not None:
            raise cannot_capture(spec, f"publication {name} {table.publication_problem}")


def statements_to_publish(db: Connection, name: str, tables: Sequence[Table]) -> list[str]:
    """Return the statements that make the capture's own publication contain exactly these tables.

    Each statement covers one table, so none holds a lock while waiting for another. Column lists are not used, because
    they would make updates fail.
    """
    alter = f"ALTER PUBLICATION {quoted(name)}"
    options = publication(db, name)

    statements = []
    if options is None:
        generated = ", publish_generated_columns = stored" if db.info.server_version >= GENERATED else ""
        statements.append(f"CREATE PUBLICATION {quoted(name)} WITH (publish_via_partition_root = true{generated})")
    elif not options["pubviaroot"] and any(table.is_partitioned for table in tables):
        statements.append(f"{alter} SET (publish_via_partition_root = true)")

    published: dict[int, str] = dict(db.execute(_PUBLISHED, [name]).fetchall())
    kept = {table.oid for table in tables if table.oid in published and table.publication_problem is None}
    statements += [f"{alter} DROP TABLE ONLY {sql}" for oid, sql in published.items() if oid not in kept]
    statements += [f"{alter} ADD TABLE {table.sql}" for table in tables if table.oid not in kept]
    return statements


def slot(db: Connection, name: str) -> Slot | None:
    """Return a replication slot, if it exists."""
    row = db.execute(_SLOT, [name]).fetchone()
    return None if row is None else Slot(*row)


def free_slot(db: Connection, name: str) -> None:
    """Terminate the backend that is using a slot, and wait for it to exit."""
    db.execute("SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots WHERE slot_name = $1", [name])


def flushed_end(db: Connection) -> int:
    """Return an LSN after all commits so far, including asynchronous ones, that the stream is certain to reach."""
    with db.transaction():
        db.execute("SET LOCAL synchronous_commit = local")
        return int(one(db, "SELECT pg_logical_emit_message(true, 'strandline', ''::text) - '0/0'"))


def writers(db: Connection, table: Table) -> dict[str, int | None]:
    """Map each open transaction that has written to a table to its backend PID, or `None` if it is prepared."""
    return dict(db.execute(_WRITERS, [table.oids]).fetchall())
