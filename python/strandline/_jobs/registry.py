"""Typed access to the job status in a cluster. The rules and the record format are in `src/client/admin/jobs`."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Literal, NamedTuple, TypedDict

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from strandline._base.clients import Connected
    from strandline._base.partitions import Partition
    from strandline.errors import KafkaError

# Key prefix of status records in a state topic.
STATUS_KEY = b"status/"


class Report(TypedDict, total=False):
    """The status fields that a run publishes."""

    run: str
    kind: str
    state: str
    inputs: Sequence[str]
    outputs: Sequence[str]
    partitions: Mapping[str, Sequence[int]]
    rejected: str | None
    error: str | None
    traceback: str | None
    stalled: bool
    waits_for: str | None
    host: str | None
    query: str | None
    details: Mapping[str, str]
    counters: Mapping[str, int]
    positions: dict[str, dict[str, int]]
    lag: int | None
    heartbeat_ms: int


class ListedJob(Report):
    """A job's entry in the cluster's job listing."""

    name: str
    last_success: int | None
    success_age_ms: int | None
    service_age_ms: int | None
    # The id of the run that last took over the job.
    owner: str | None
    uses_database: bool


class Listing(NamedTuple):
    """Jobs, and the error for each state topic that could not be read."""

    jobs: list[ListedJob]
    unreadable: dict[str, KafkaError]


class Update(TypedDict):
    """A status to publish."""

    report: Report
    success_age_ms: int | None
    service_age_ms: int | None
    is_owner: bool
    takes_over: bool


class Published(NamedTuple):
    """The outcome of publishing a status, and the job's owner before the update."""

    outcome: Literal["written", "missing", "foreign", "deferred", "superseded"]
    owner: str | None


def by_topic(offsets: Mapping[Partition, int]) -> dict[str, dict[str, int]]:
    """Convert positions to their stored form, nested by topic and partition."""
    nested: dict[str, dict[str, int]] = {}
    for (topic, partition), offset in offsets.items():
        nested.setdefault(topic, {})[str(partition)] = offset
    return nested


def by_partition(positions: Mapping[str, Mapping[str, int]]) -> dict[Partition, int]:
    """Convert stored positions to a dict keyed by `(topic, partition)`."""
    flat = {}
    for topic, offsets in positions.items():
        for partition, offset in offsets.items():
            flat[topic, int(partition)] = offset
    return flat


def read(client: Connected, names: list[str] | None = None, *, lag: bool = False, timeout: float = 15.0) -> Listing:
    """Return the jobs with these names, or all jobs."""
    jobs, unreadable = client.admin()._jobs(names, lag, timeout)
    return Listing(json.loads(jobs), dict(unreadable))


def measure_lag(client: Connected, report: Report, timeout: float) -> int | None:
    """Return the number of records after a report's positions, or `None` if it cannot be measured."""
    return client.admin()._job_lag(json.dumps(report), timeout)


def publish(client: Connected, name: str, update: Update, timeout: float) -> Published:
    """Publish a status, unless the job's ownership rules prevent this run from doing so."""
    return Published(**json.loads(client.admin()._publish_job(name, json.dumps(update), timeout)))


def check_deletion(client: Connected, name: str, *, outputs: bool) -> ListedJob | None:
    """Return the job, if it exists. Raise `JobError` if it cannot be deleted."""
    job: ListedJob | None = json.loads(client.admin()._delete_job(name, outputs, check_only=True))
    return job


def delete(client: Connected, name: str, *, outputs: bool) -> None:
    """Delete the resources that a job created in the cluster."""
    client.admin()._delete_job(name, outputs, check_only=False)
