"""Warns when a query reads a job's table that has stopped following its sources."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from strandline._jobs import upstream
from strandline._strandline import DataDir
from strandline.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from strandline._base.clients import Connected, Readable
    from strandline._sql.job_tables import Found
    from strandline._sql.syntax import Name

LOG = logging.getLogger("strandline")


def warn(
    client: Readable, tables: Mapping[Name, Found], known: Collection[str], reported: Collection[Name] = ()
) -> set[Name]:
    """Return the stale tables, and log those that were not `reported` before. `known` contains the cluster's topics."""
    # A data directory is a snapshot, in which no job is expected to be running.
    if isinstance(client, DataDir):
        return set()
    stale = set()
    for name, found in tables.items():
        if (reason := _why_stale(client, found.table.topic, known)) is not None:
            stale.add(name)
            if name not in reported:
                LOG.warning("table %s may be stale: %s", ".".join(name), reason)
    return stale


def _why_stale(client: Connected, topic: str, known: Collection[str]) -> str | None:
    """Describe the jobs that are making a topic stale, if any."""
    reasons = []
    try:
        for job, problem in upstream.problems(client, [topic], known):
            reasons.append(problem if topic in job["outputs"] else f"upstream {problem}")
    except KafkaError as error:
        reasons.append(f"its status could not be read: {error}")
    return "; ".join(reasons) or None
