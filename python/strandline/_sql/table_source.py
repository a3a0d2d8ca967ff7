"""Resolves the source name of an export or a sink, and follows the checkpoints of a view or captured table."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import topics
from strandline._jobs.identity import state_topic_of
from strandline._sql import job_tables
from strandline._sql.table_version import TableVersion
from strandline._sql.tables import NotReady

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from strandline._base.clients import Connected
    from strandline._base.partitions import Partition
    from strandline._jobs.runner import BaseRunner
    from strandline._sql.syntax import Name

_NAME_PART = re.compile(r'"((?:[^"]|"")+)"|([^.]+)')
# How often a run with `until` checks whether the upstream table is ready, in seconds.
_POLL = 0.05


def parse(source: str) -> Name:
    """Split a source name as SQL does. Quotes are optional, even if a view's name contains dots."""
    parts = [plain or quoted.replace('""', '"') for quoted, plain in _NAME_PART.findall(source)]
    if len(parts) > 2 and parts[0].lower() == "views":
        return parts[0], ".".join(parts[1:])
    return tuple(parts)


def is_table(client: Connected, source: str) -> bool:
    """Return whether a source is a job's table rather than a topic. A topic with exactly that name takes precedence.

    Raises `UnknownTopicOrPartitionError` if it is neither.
    """
    lookup_error: errors.KafkaError | None = None
    try:
        if topics.exists(client, source):
            return False
    except (errors.TopicAuthorizationFailedError, errors.InvalidTopicError) as error:
        lookup_error = error

    name = parse(source)
    problem = f"topic {source} does not exist"
    if len(name) > 1:
        known_topics = client.topics(internal=True)
        topic = job_tables.topic_behind(client, name, known_topics)
        # `CAPTURE.SCHEMA.TABLE` always means the topic, even before the capture has created it.
        if topic is not None and topic != source:
            return True
        problem += ", and no view or capture has written a table with that name: check the name, or run that job first"
        problem = job_tables.why_missing(client, name, known_topics) or problem
    raise lookup_error or errors.UnknownTopicOrPartitionError(problem)


def table_name_for(client: Connected, topic: str) -> str | None:
    """Return the name of the view or captured table that a topic stores, if there is one."""
    parts = topic.split(".")
    with suppress(errors.TopicAuthorizationFailedError, errors.JobError):
        known = client.topics(internal=True)
        for name in (("views", topic), (parts[0], parts[-1])):
            if job_tables.topic_behind(client, name, known) == topic:
                return ".".join(name)
    return None


def describe_missing(source: str) -> str:
    """Return what a job waits for while its source does not exist."""
    return f"{'table or topic' if '.' in source else 'topic'} {source}, which does not exist"


def await_source(runner: BaseRunner[Any], source: str) -> bool:
    """Wait until a missing source exists, and return `is_table`."""
    while True:
        runner.wait_for(describe_missing(source))
        try:
            source_is_table = is_table(runner.client, source)
        except errors.KafkaError as error:
            if not error.retriable and not isinstance(error, errors.UnknownTopicOrPartitionError):
                raise
        else:
            runner.report(waits_for=None)
            return source_is_table


def reject_options(runner: BaseRunner[Any], source: str, options: Sequence[str]) -> None:
    """Raise if any options were given that apply only to topics."""
    if options:
        names = ", ".join(f"{option}=" for option in options)
        problem = f"{source} is a table, which is replicated in full with its own column types"
        raise runner.job.error(f"{runner.title} cannot run, because {problem}: remove {names}")


class _WrittenVersion(NamedTuple):
    """The version that the target contains, and when it was last known to be current."""

    version: TableVersion
    looked_up_at: float


class TableSource:
    """A view or captured table that a job replicates."""

    def __init__(
        self, runner: BaseRunner[Any], source: str, columns: Mapping[str, str] | None, key: Sequence[str]
    ) -> None:
        """Initialize. `columns` maps target columns to source columns, and `key` is the user's optional `key=`."""
        self._runner = runner
        self._source = source
        self._name = parse(source)
        self._columns = columns
        self._key = key

        known = runner.client.topics(internal=True)
        self._state_topics = [state_topic_of(reference.job) for reference in job_tables.jobs_of(self._name, known)]
        # The end offsets of the upstream job's state topics before the last lookup. Any later record may be a new
        # checkpoint.
        self.seen_ends: dict[Partition, int] = {}
        self._written_version: _WrittenVersion | None = None
        self._looked_up_at = 0.0

    def current(self) -> TableVersion:
        """Return the table at the upstream job's last checkpoint. Raises `NotReady`."""
        client = self._runner.client
        try:
            found = job_tables.find(client, [self._name], self._state_topics).get(self._name)
            if found is None:
                reason = job_tables.why_missing(client, self._name, self._state_topics)
                raise NotReady(reason or f"table {self._source} does not exist")
            return TableVersion(self._runner.job, client, self._source, found, self._columns, self._key)
        except errors.UnknownTopicOrPartitionError as error:
            raise NotReady(f"table {self._source} is unavailable until its job runs again: {error}") from error

    def await_current(self) -> TableVersion:
        """Return `current` once the table is ready. A run with `until` waits only as long as a query does."""
        runner = self._runner
        deadline = monotonic() + job_tables.PATIENCE
        while True:
            self._looked_up_at = monotonic()
            for topic in self._state_topics:
                with suppress(errors.UnknownTopicOrPartitionError):
                    self.seen_ends[topic, 0] = runner.client.topic(topic).scan(columns=["offset"]).positions[0]

            try:
                version = self.current()
            except NotReady as error:
                if runner.until is None:
                    runner.wait_for(f"an input: {error}")
                elif monotonic() < deadline:
                    runner.pause(_POLL)
                else:
                    raise runner.job.error(f"{runner.title} cannot run: {error}") from None
            else:
                runner.report(waits_for=None)
                return version

    def note_written(self, version: TableVersion) -> None:
        """Note that the target contains the version that `await_current` last returned."""
        self._written_version = _WrittenVersion(version, self._looked_up_at)

    def await_written(self, pause: Callable[[float], object]) -> None:
        """Wait, in another thread, until the target is current. Offsets alone would miss a change of columns."""
        started_at = monotonic()
        while True:
            if (written := self._written_version) is not None:
                with suppress(NotReady):
                    if written.looked_up_at > started_at or self.current().is_same(written.version):
                        return
            pause(_POLL)
