"""A sink's checkpoint: one row in the `strandline_state` table, in the same schema as the target table.

Crash: a micro-batch is one database transaction that contains the next offsets, the rows and the rejected rows. It
starts by updating the checkpoint only if the run ID matches, so a superseded run writes nothing.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, NamedTuple

from strandline._delivery.target import Checkpoint
from strandline._jobs.cursor import from_saved
from strandline._sql.tables import quoted
from strandline.postgres._database import SCHEMA_OF, end_other_backends, one

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from strandline._delivery.sink import BaseSinkRunner
    from strandline.postgres._database import Connection
    from strandline.postgres._target import Target

# `run` is the owner's ID, `@`, and the OIDs of the database and this table, which let a later run detect a restore.
# `offsets` maps each partition to its next offset, "columns" to `Checkpoint.named_columns`, "epochs" to
# `Checkpoint.epochs`, and "first" to `Checkpoint.first_offsets`.
_TABLES = {
    "strandline_state": "name text PRIMARY KEY, run text NOT NULL, topic text NOT NULL, topic_id text, "
    "table_oid bigint NOT NULL, offsets jsonb NOT NULL, unread_since double precision NOT NULL",
    "strandline_rejected": 'name text, topic text, partition integer, "offset" bigint, reason text, value bytea',
}
_COLUMNS = "run, table_oid, topic, topic_id, offsets, unread_since"
_STATE_LOCATION = "SELECT oid || '.' || $1::regclass::oid FROM pg_database WHERE datname = current_database()"
# Whether a table was created before the checkpoint row was written, as in a restore. ALTER never changes a system
# column.
_IS_OLDER = """
SELECT age(a.xmin) >= age(s.xmin) FROM pg_attribute a, {state} s
WHERE attrelid = $1::oid AND attname = 'ctid' AND s.name = $2"""
# Only ordinary and partitioned tables have the column `xmin`.
_HAS_READABLE_XMIN = """
SELECT relkind IN ('r', 'p') AND has_table_privilege(oid, 'SELECT') FROM pg_class WHERE oid = $1::oid"""
_HAS_EARLIER_ROWS = """
SELECT EXISTS (SELECT FROM {table} WHERE age(xmin) > (
    SELECT age(xmin) FROM pg_attribute WHERE attrelid = to_regclass($1) AND attname = 'ctid'))"""


class Saved(NamedTuple):
    """A row of `strandline_state`."""

    run: str
    table_oid: int
    checkpoint: Checkpoint


def table_exists(db: Connection, table: str) -> bool:
    """Return whether a table exists, given its quoted name."""
    return bool(one(db, "SELECT to_regclass($1) IS NOT NULL", table))


def create_tables(db: Connection, schema: str, tables: Mapping[str, str] = _TABLES) -> None:
    """Create bookkeeping tables, given their column definitions, unless they exist."""
    for name, columns in tables.items():
        if not table_exists(db, quoted(schema, name)):
            with db.transaction():
                # Two sinks that create the same table concurrently would fail in spite of IF NOT EXISTS.
                db.execute("SELECT pg_advisory_xact_lock(hashtext('strandline_state'))")
                db.execute(f"CREATE TABLE IF NOT EXISTS {quoted(schema, name)} ({columns})")


def schema_for(db: Connection, table: str) -> str:
    """Return the schema that contains a sink's bookkeeping tables, even if its own table is missing."""
    first_part, dot, _ = table.partition(".")
    if dot:
        return first_part
    return str(one(db, SCHEMA_OF, quoted(table)) or one(db, SCHEMA_OF, "strandline_state") or "public")


def _state_table(schema: str) -> str:
    return quoted(schema, "strandline_state")


def load(db: Connection, schema: str, name: str, *, lock: bool = False) -> Saved | None:
    """Return a sink's checkpoint row, if it has one."""
    if not table_exists(db, _state_table(schema)):
        return None

    query = f"SELECT {_COLUMNS} FROM {_state_table(schema)} WHERE name = $1 {'FOR UPDATE' if lock else ''}"
    if (row := db.execute(query, [name]).fetchone()) is None:
        return None

    run, table_oid, topic, topic_id, offsets, unread_since = row
    named_columns = frozenset(offsets.pop("columns")) if "columns" in offsets else None
    epochs = offsets.pop("epochs", None)
    first_offsets = from_saved(offsets.pop("first")) if "first" in offsets else None
    checkpoint = Checkpoint(topic, topic_id, from_saved(offsets), unread_since, named_columns, epochs, first_offsets)
    return Saved(run, table_oid, checkpoint)


def has_earlier_rows(db: Connection, target: Target) -> bool:
    """Return whether a table has rows that are older than `strandline_state`, so that no sink can have written them."""
    if not one(db, _HAS_READABLE_XMIN, target.oid):
        return False
    query = _HAS_EARLIER_ROWS.format(table=quoted(target.schema, target.name))
    return bool(one(db, query, _state_table(target.schema)))


def _values(saved: Saved) -> list[object]:
    topic, topic_id, offsets, unread_since, named_columns, epochs, first_offsets = saved.checkpoint
    progress: dict[str, object] = {str(partition): offset for partition, offset in offsets.items()}
    if named_columns is not None:
        progress["columns"] = sorted(named_columns)
    if epochs is not None:
        progress["epochs"] = epochs
    if first_offsets is not None:
        progress["first"] = first_offsets
    return [saved.run, saved.table_oid, topic, topic_id, json.dumps(progress), unread_since]


def insert(db: Connection, schema: str, name: str, saved: Saved) -> bool:
    """Insert a sink's checkpoint row. Return `False` if it already has one."""
    statement = f"INSERT INTO {_state_table(schema)} (name, {_COLUMNS}) VALUES ($1, $2, $3, $4, $5, $6, $7)"
    return bool(db.execute(f"{statement} ON CONFLICT DO NOTHING", [name, *_values(saved)]).rowcount)


def delete(db: Connection, schema: str, name: str) -> None:
    """Delete a sink's checkpoint row."""
    db.execute(f"DELETE FROM {_state_table(schema)} WHERE name = $1", [name])


class Claim:
    """A run's ownership of the checkpoint, across all of its attempts."""

    def __init__(self, runner: BaseSinkRunner) -> None:
        """Create the claim without sending a request."""
        self._runner = runner
        self._owner_id = runner.id
        # The previous attempt's backend, which keeps its locks if only the client saw the connection drop.
        self._backend_pid: int | None = None

    def acquire(self, db: Connection, target: Target, resume: Callable[[Saved | None], Checkpoint]) -> Checkpoint:
        """Take ownership. `resume` verifies the locked row, and returns the checkpoint to continue from."""
        runner = self._runner
        create_tables(db, target.schema)
        # A previous attempt's backend may still hold its locks, if only the client saw the connection drop.
        end_other_backends(db, self._backend_pid if runner.has_loaded_state else None)
        self._backend_pid = db.info.backend_pid

        with db.transaction():
            # If another process has taken the lock in the meantime, the next attempt terminates its backend too.
            db.execute("SET LOCAL lock_timeout = '5s'")
            saved = load(db, target.schema, runner.name, lock=True)
            owner = None if saved is None else saved.run.partition("@")[0]
            runner.check_owner(owner or None)

            # The OIDs of the database and the state table let a later run detect a restore.
            location = one(db, _STATE_LOCATION, _state_table(target.schema))
            self._owner_id = f"{runner.id}@{location}"
            checkpoint = resume(saved)
            if saved is not None:
                self._update(db, target, checkpoint, saved.run)
            elif not insert(db, target.schema, runner.name, Saved(self._owner_id, target.oid, checkpoint)):
                # Another run inserted its checkpoint first.
                raise runner.replaced()

        runner.note_id_saved()
        runner.note_committed(checkpoint)
        return checkpoint

    def check_table(self, db: Connection, target: Target, saved: Saved) -> None:
        """Reject a table with a different OID, unless it was restored together with the checkpoint."""
        if saved.table_oid == target.oid:
            return

        runner = self._runner
        state = _state_table(target.schema)
        saved_location = saved.run.partition("@")[2]
        current_location = self._owner_id.partition("@")[2]
        has_moved = saved_location not in ("", current_location)
        if not has_moved or not one(db, _IS_OLDER.format(state=state), target.oid, runner.name):
            statement = f"UPDATE {state} SET table_oid = {target.oid} WHERE name = '{runner.name}'"
            problem = f"table {target.name} is not the one that it has written before"
            advice = f"call reset() to start over. If the table contains the earlier rows, run {statement} instead"
            raise runner.job.error(f"{runner.title} cannot continue, because {problem}: {advice}")

    def _update(self, db: Connection, target: Target, checkpoint: Checkpoint, owner: str) -> None:
        statement = f"UPDATE {_state_table(target.schema)} SET ({_COLUMNS}) = ($3, $4, $5, $6, $7, $8)"
        values = [self._runner.name, owner, *_values(Saved(self._owner_id, target.oid, checkpoint))]
        if not db.execute(f"{statement} WHERE name = $1 AND run = $2", values).rowcount:
            raise self._runner.replaced()

    def save(self, db: Connection, target: Target, checkpoint: Checkpoint) -> None:
        """Write the checkpoint, as the first statement of a micro-batch's transaction."""
        self._update(db, target, checkpoint, self._owner_id)

    def check(self, db: Connection, target: Target) -> None:
        """Stop if another run or a reset has replaced the checkpoint."""
        owner = one(db, f"SELECT run FROM {_state_table(target.schema)} WHERE name = $1", self._runner.name)
        if owner != self._owner_id:
            raise self._runner.replaced()
