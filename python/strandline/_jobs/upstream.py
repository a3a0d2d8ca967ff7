"""Finds the upstream jobs, direct or indirect, that are making a topic stale."""

from __future__ import annotations

import logging
from datetime import timedelta
from typing import TYPE_CHECKING, NamedTuple

from strandline._jobs import registry
from strandline._jobs.health import UNHEALTHY
from strandline._jobs.identity import state_topic_of
from strandline.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from strandline._base.clients import Connected
    from strandline._jobs.identity import JobId
    from strandline._jobs.registry import ListedJob

LOG = logging.getLogger("strandline")
# Maximum time to wait for an upstream job's status, in seconds.
_TIMEOUT = 3.0


class UpstreamProblem(NamedTuple):
    """A job that makes its output topics stale, and why."""

    job: ListedJob
    description: str


def problems(client: Connected, topics: Collection[str], known: Collection[str]) -> Iterator[UpstreamProblem]:
    """Yield each job that makes these topics stale, with a description. `known` contains the cluster's topics."""
    for job in _upstream(client, set(topics), known):
        if (problem := _problem(client, job)) is not None:
            yield UpstreamProblem(job, f"{job['kind']} {job['name']!r} {problem}")


def check_inputs(client: Connected, job: JobId, inputs: Collection[str], *, must_be_current: bool) -> None:
    """Warn if a job's inputs are stale. With `must_be_current`, raise if an upstream job is failed or lost."""
    if not inputs:
        return
    try:
        upstream_problems = list(problems(client, inputs, set(client.topics())))
    except KafkaError as error:
        LOG.warning("%s could not check its upstream jobs: %s", job.title, error)
        return

    for upstream_job, problem in upstream_problems:
        if upstream_job["name"] == job.name:
            continue
        if must_be_current and upstream_job["state"] in ("failed", "lost"):
            raise job.error(f"{job.title} cannot catch up, because upstream {problem}")
        LOG.warning("the output of %s may be stale: upstream %s", job.title, problem)


def _upstream(client: Connected, topics: set[str], known: Collection[str]) -> Iterator[ListedJob]:
    """Yield the jobs that write these topics, then those that write their inputs, and so on."""
    visited = set()
    while topics:
        inputs: set[str] = set()
        for job in _possible_writers(client, topics, known):
            if job["name"] not in visited and topics.intersection(job["outputs"]):
                visited.add(job["name"])
                inputs.update(name for name in job["inputs"] if name in known)
                yield job
        topics = inputs


def _possible_writers(client: Connected, topics: set[str], known: Collection[str]) -> list[ListedJob]:
    # A pipeline's output can have any name, but has a watermarks topic. View and capture outputs are named after the
    # job.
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
    if job["state"] == "waiting" and job["error"]:
        return f"is blocked ({age}): {job['error']}"
    if job["state"] == "stopped" and job["kind"] == "view" and (lag := registry.measure_lag(client, job, _TIMEOUT)):
        return f"is stopped with a lag of {lag:,} ({age}): run it to update the result"
    return None
