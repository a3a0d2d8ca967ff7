"""Listing and deleting jobs by name: `Client.jobs`, `Client.delete_job` and `strandline jobs delete --url`."""

from __future__ import annotations

import logging
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from strandline._base.optional import needs
from strandline._jobs import registry
from strandline._jobs.identity import JobId
from strandline._strandline import connect
from strandline.errors import JobError
from strandline.results import Jobs

if TYPE_CHECKING:
    from strandline._base.clients import Connected

LOG = logging.getLogger("strandline")


def jobs(client: Connected) -> Jobs:
    """Return the cluster's jobs."""
    listing = registry.read(client, lag=True)
    for topic, error in listing.unreadable.items():
        if error.retriable:
            LOG.warning("the list of jobs may be incomplete, because topic %s is unavailable: %s", topic, error)

    rows = []
    for job in listing.jobs:
        millis = job["last_success"]
        last_success = None if millis is None else datetime.fromtimestamp(millis / 1000, UTC)
        rows.append({**job, "last_success": last_success})
    return Jobs(rows, list(listing.unreadable))


def delete_job(client: Connected, name: str, outputs: bool, url: str | None) -> None:
    """Delete a job, including any state that it keeps in a database."""
    job = registry.check_deletion(client, name, outputs=outputs)
    if job is None:
        raise JobError(f"job {name!r} not found: jobs() lists the cluster's jobs")

    if job["uses_database"] and (dialect := job["details"].get("dialect")):
        if url is None:
            advice = f'pass its SQLAlchemy URL, as in delete_job({name!r}, url="{dialect}://...")'
            raise JobError(f"sink {name!r} keeps state in its database: {advice}")

        needs("sqlalchemy", "deleting this sink")
        from strandline._sql_sink.runner import forget_sink

        forget_sink(name, job, url, job["details"]["table"])
    elif job["uses_database"]:
        job_id = JobId(job["kind"], name)
        if url is None:
            advice = f'pass the database\'s URL, as in delete_job({name!r}, url="postgresql://...")'
            raise JobError(f"{job_id.title} keeps state in a database: {advice}")

        needs("psycopg", f"deleting a {job_id.kind}")
        from strandline.postgres import _cleanup as cleanup

        if job_id.kind == "capture":
            cleanup.drop_capture(client, job, url)
        else:
            cleanup.forget_sink(name, job, url, job["details"]["table"])

    registry.delete(client, name, outputs=outputs)


def delete_from_command(config: list[tuple[str, str]], name: str, outputs: bool, url: str) -> None:
    """Run `strandline jobs delete --url`."""
    with connect(config=dict(config)) as client:
        delete_job(client, name, outputs, url)
