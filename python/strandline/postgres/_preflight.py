"""Startup checks of a sink's target table and role. Each problem is reported with the SQL statement that fixes it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._sql.tables import quoted
from strandline.errors import PipelineError
from strandline.postgres._database import one
from strandline.postgres._sink_state import table_exists

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from strandline._input.specs import SinkSpec
    from strandline.postgres._database import Connection
    from strandline.postgres._target import Target

# The foreign keys from and to a table, with the table at the other end and the checkpoint table in its schema.
_FOREIGN_KEYS = """
SELECT conname, conrelid::regclass::text, other.oid::bigint, other.oid::regclass::text, state.oid::regclass::text,
    has_table_privilege(state.oid, 'SELECT') AND has_schema_privilege(state.relnamespace, 'USAGE')
FROM pg_constraint
    JOIN pg_class other ON other.oid = CASE conrelid WHEN $1::oid THEN confrelid ELSE conrelid END
    JOIN pg_class state ON state.relnamespace = other.relnamespace AND state.relname = 'strandline_state'
WHERE contype = 'f' AND $1::oid IN (conrelid, confrelid) ORDER BY conname"""
_CHILDREN = """
SELECT inhrelid::regclass::text FROM pg_inherits JOIN pg_class c ON c.oid = inhparent
WHERE inhparent = $1::oid AND relkind = 'r' ORDER BY 1"""


def _grant(db: Connection, table: str, privileges: Sequence[str]) -> str | None:
    """Return a GRANT statement for any of these table privileges that the role lacks, or `None` if it has all."""
    missing = []
    for privilege in privileges:
        function = "has_table_privilege" if privilege == "DELETE" else "has_any_column_privilege"
        if not one(db, f"SELECT {function}($1::text, $2::text)", table, privilege):
            missing.append(privilege)
    if not missing:
        return None
    return f"GRANT {', '.join(missing)} ON {table} TO {quoted(db.info.user)}"


def _can_save(db: Connection, spec: SinkSpec, state: str) -> bool:
    """Return whether the role can save the checkpoint. Only the first run inserts it, and only a reset deletes it."""
    if _grant(db, state, ["SELECT", "UPDATE"]):
        return False
    has_checkpoint = bool(one(db, f"SELECT 1 FROM {state} WHERE name = $1", spec.name))
    return has_checkpoint or not _grant(db, state, ["INSERT"])


def check_permissions(db: Connection, spec: SinkSpec, target: Target, more_tables: Iterable[str] = ()) -> None:
    """Reject a role under which no micro-batch could succeed. `more_tables` lists additional bookkeeping tables."""
    role = quoted(db.info.user)
    statements = [_grant(db, quoted(target.schema, target.name), ["INSERT"])]

    state = quoted(target.schema, "strandline_state")
    has_state = table_exists(db, state)
    has_rejected = table_exists(db, quoted(target.schema, "strandline_rejected"))
    if has_state and not _can_save(db, spec, state):
        statements.append(_grant(db, state, ["SELECT", "INSERT", "UPDATE", "DELETE"]))

    must_create = not (has_state and has_rejected)
    for name in more_tables:
        table = quoted(target.schema, name)
        if table_exists(db, table):
            statements.append(_grant(db, table, ["SELECT", "INSERT", "UPDATE", "DELETE"]))
        else:
            must_create = True

    if must_create and not one(db, "SELECT has_schema_privilege($1, 'CREATE')", target.schema):
        statements.append(f"GRANT CREATE ON SCHEMA {quoted(target.schema)} TO {role}")
    if target.is_staged and not one(db, "SELECT has_database_privilege(current_database(), 'TEMPORARY')"):
        statements.append(f"GRANT TEMPORARY ON DATABASE {quoted(db.info.dbname)} TO {role}")

    # Permissions that only some records need are no reason to fail, but they complete the advice.
    if any(statements):
        statements += _record_dependent_grants(db, spec, target, has_rejected=has_rejected)
        advice = "; ".join(filter(None, statements))
        raise PipelineError(f"sink {spec.name!r} cannot run, because its role lacks a permission: run {advice}")


def _record_dependent_grants(db: Connection, spec: SinkSpec, target: Target, *, has_rejected: bool) -> list[str]:
    """Return GRANT statements for the missing permissions that only some records need."""
    statements = []
    if target.key:
        statements.append(_grant(db, quoted(target.schema, target.name), ["SELECT", "UPDATE", "DELETE"]))
    if spec.errors == "reject" and has_rejected:
        statements.append(_grant(db, quoted(target.schema, "strandline_rejected"), ["INSERT"]))
    return [statement for statement in statements if statement]


def cautions(db: Connection, spec: SinkSpec, target: Target) -> Iterator[str]:
    """Yield a warning for each reason that the sink may fail later. Its checkpoint must already be saved."""
    table = quoted(target.schema, target.name)
    if statements := _record_dependent_grants(db, spec, target, has_rejected=True):
        yield f"will stop at a record for which its role lacks a permission: run {'; '.join(statements)}"

    foreign_keys = db.execute(_FOREIGN_KEYS, [target.oid]).fetchall()
    for name, owner, other_oid, other_table, state_table, is_readable in foreign_keys:
        # Warn if another sink writes the table at the other end, or if its checkpoint table is unreadable.
        if not is_readable or one(db, f"SELECT 1 FROM {state_table} WHERE table_oid = $1", other_oid):
            problem = f"may stop permanently at the foreign key {name} between {table} and {other_table}"
            reason = "sinks do not write rows in dependency order"
            yield f"{problem}, because {reason}: run ALTER TABLE {owner} DROP CONSTRAINT {quoted(name)}"

    if target.key:
        for (child,) in db.execute(_CHILDREN, [target.oid]).fetchall():
            problem = f"does not update the rows of the child table {child}, but deletes do apply to them"
            yield f"{problem}: run ALTER TABLE {child} NO INHERIT {table}"
