"""Warns when a query reads a job's table that has stopped following its sources."""

from __future__ import annotations

import logging
from datetime import timedelta
from typing import TYPE_CHECKING

from strandline._jobs import registry
from strandline._jobs.health import UNHEALTHY
from strandline._jobs.identity import state_topic_of
from strandline._strandline import DataDir
from strandline.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from strandline._base.clients import Connected, Readable
    from strandline._jobs.registry import ListedJob
    from strandline._sql.job_tables import Found
    from strandline._sql.syntax import Name

LOG = logging.getLogger("strandline")
# The longest that an unavailable upstream job delays a query, in seconds.
_TIMEOUT = 3.0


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
    """Describe the jobs that keep a topic from being current, if there are any."""
    reasons = []
    try:
        for job in _upstream(client, topic, known):
            if (problem := _problem(client, job)) is not None:
                role = "" if topic in job["outputs"] else "upstream "
                reasons.append(f"{role}{job['kind']} {job['name']!r} {problem}")
    except KafkaError as error:
        reasons.append(f"its status could not be read: {error}")
    return "; ".join(reasons) or None


def _upstream(client: Connected, topic: str, known: Collection[str]) -> Iterator[ListedJob]:
    """Yield the jobs that write a topic, then those that write their inputs, and so on."""
    visited = set()
    topics = {topic}
    while topics:
        inputs: set[str] = set()
        for job in _possible_writers(client, topics, known):
            if job["name"] not in visited and topics.intersection(job["outputs"]):
                visited.add(job["name"])
                inputs.update(name for name in job["inputs"] if name in known)
                yield job
        topics = inputs


def _possible_writers(client: Connected, topics: set[str], known: Collection[str]) -> list[ListedJob]:
    # A pipeline's output can have any name, but comes with watermarks. Views and captures name their topics.
    if any(f"{topic}-watermarks" in known for topic in topics):
        return registry.read(client, timeout=_TIMEOUT).jobs
    candidates = topics | {topic.partition(".")[0] for topic in topics}
    names = [name for name in candidates if state_topic_of(name) in known]
    return registry.read(client, names, timeout=_TIMEOUT).jobs if names else []


def _problem(client: Connected, job: ListedJob) -> str | None:
    age_ms = job["success_age_ms"]
    age = "it has never succeeded" if age_ms is None else f"last updated {timedelta(seconds=age_ms // 1000)} ago"
    if job["state"] == "lost":
        return f"is lost ({age}): {job['error'] or 'its process has stopped sending heartbeats'}"
    if job["state"] in UNHEALTHY:
        verb = "has" if job["state"] == "failed" else "is"
        return f"{verb} {job['state']} ({age}): {job['error']}"
    if job["state"] == "stopped" and job["kind"] == "view" and (lag := registry.measure_lag(client, job, _TIMEOUT)):
        return f"is stopped with a lag of {lag:,} ({age}): run it to update the result"
    return None
