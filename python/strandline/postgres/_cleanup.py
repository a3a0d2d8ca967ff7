"""Removes the database objects that belong to a deleted capture or sink.

After a fork or a migration, a job on another cluster may have taken these objects over, in which case they are kept.
"""

from __future__ import annotations

import logging
import time
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING

import psycopg

from strandline._base.clock import monotonic
from strandline._jobs.identity import JobId
from strandline._sql.capture_state import FORMAT
from strandline._sql.tables import quoted
from strandline.postgres import _replica as replicas, _sink_state as states, _source as source
from strandline.postgres._database import connection_options, one, reason

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.clients import Connected
    from strandline._jobs.registry import ListedJob
    from strandline.postgres._database import Connection

LOG = logging.getLogger("strandline")
# How long to wait for a lock, or for the server to notice that a slot's reader has disconnected, in seconds.
_WAIT_SECONDS = 5


@contextmanager
def _connect(job: JobId, listed: ListedJob | None, url: str) -> Iterator[Connection]:
    expected_database = None if listed is None else listed["details"].get("database")
    try:
        with closing(psycopg.connect(url, **connection_options(job, url))) as db:
            if expected_database not in (None, db.info.dbname):
                raise job.error(
                    f"{job.title} uses database {expected_database!r}, but the URL names {db.info.dbname!r}"
                )
            db.execute(f"SET lock_timeout = '{_WAIT_SECONDS}s'")
            yield db
    except psycopg.Error as error:
        raise job.error(f"cannot delete {job.title} from its database: {reason(error)}") from error


def drop_capture(client: Connected, listed: ListedJob, url: str) -> None:
    """Drop a capture's replication slot, and its publication unless the user provided it."""
    job = JobId("capture", listed["name"])
    state = FORMAT.last(job, client) or {}
    with _connect(job, listed, url) as db:
        slot = source.slot(db, job.name)
        if slot is None:
            LOG.warning("%s has no replication slot on this server; check that none remains elsewhere", job.title)
        elif not slot.is_in_this_database:
            raise job.error(f"the slot of {job.title} belongs to another database: pass that database's URL")
        elif state.get("lsn") and (slot.confirmed_lsn or 0) > state["lsn"]:
            advice = f"if it is unused, run SELECT pg_drop_replication_slot('{job.name}')"
            LOG.warning("keeping the slot of %s, because another cluster has advanced it: %s", job.title, advice)
            return
        else:
            _await_release(db, job.name)
            db.execute("SELECT pg_drop_replication_slot($1)", [job.name])

        if state.get("publication") is None:
            db.execute(f"DROP PUBLICATION IF EXISTS {quoted(job.name)}")


def _await_release(db: Connection, slot: str) -> None:
    deadline = monotonic() + _WAIT_SECONDS
    while one(db, "SELECT active FROM pg_replication_slots WHERE slot_name = $1", slot) and monotonic() < deadline:
        time.sleep(0.05)


def forget_sink(name: str, listed: ListedJob | None, url: str, table: str) -> None:
    """Delete a sink's checkpoint and rejected rows. `listed` is `None` for a sink that has published no status."""
    job = JobId("sink", name)
    with _connect(job, listed, url) as db, db.transaction():
        schema = states.schema_for(db, table)
        if not states.table_exists(db, quoted(schema, "strandline_state")):
            return

        saved = states.load(db, schema, name)
        owner = saved and saved.run.partition("@")[0]
        if listed is not None and listed["owner"] and owner and owner != listed["owner"]:
            LOG.warning("keeping the checkpoint of %s, because a run on another cluster has written it", job.title)
            return

        replicas.forget(db, schema, name)
        states.delete(db, schema, name)
        if states.table_exists(db, rejected := quoted(schema, "strandline_rejected")):
            db.execute(f"DELETE FROM {rejected} WHERE name = $1", [name])
