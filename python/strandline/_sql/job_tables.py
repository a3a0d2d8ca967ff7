"""Exposes the tables that jobs keep in compacted topics to SQL, as `NAME`, `views.NAME` and `CAPTURE.TABLE`.

Such a table consists of the latest row for each key, as of the offsets in one `JOB-state` checkpoint and with the
columns that the checkpoint lists. Within a query, all of a job's tables therefore reflect the same micro-batch.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from strandline._base.clock import monotonic
from strandline._base.optional import needs
from strandline._jobs.identity import state_topic_of
from strandline._jobs.log import last_record
from strandline._jobs.origins import Lineage, lineage_of, topic_id
from strandline._sql.tables import JobTable, NotReady, quoted
from strandline._strandline import DataDir
from strandline.errors import InvalidTopicError, JobError, TopicAuthorizationFailedError, UnknownTopicOrPartitionError
from strandline.scan import _latest as latest

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from strandline._base.clients import Connected, Readable
    from strandline._sql.syntax import Name
    from strandline._strandline import NativeScan

# How long a query waits for a job's table to become ready, and the poll interval, in seconds.
PATIENCE = 5.0
_POLL = 0.02


class Found(NamedTuple):
    """A job's table, and its topic's committed records up to the table's end offsets."""

    table: JobTable
    records: NativeScan
    # The suffix of `records` that contains every current row.
    live_records: NativeScan


class JobReference(NamedTuple):
    """A table name, split into the job that it refers to and the remaining parts."""

    job: str
    rest: Name


def jobs_of(name: Name, known: Collection[str]) -> Iterable[JobReference]:
    """Yield each job with a state topic that a name may refer to, together with the rest of the name."""
    meanings = [(name[0], name[1:])] if len(name) > 1 else []
    if len(name) == 2 and name[0].lower() == "views":
        meanings.insert(0, (name[1], ()))
    elif len(name) <= 2 and any(topic.lower() == ".".join(name).lower() for topic in known):
        # A view's topic has the name of the view.
        meanings.insert(0, (".".join(name), ()))

    for job, rest in meanings:
        topic = state_topic_of(job)
        if topic in known:
            matches = [topic]
        else:
            matches = [candidate for candidate in known if candidate.lower() == topic.lower()]
        if len(matches) == 1:
            yield JobReference(matches[0][: len(job)], rest)


def find(client: Readable, names: Iterable[Name], known: Collection[str]) -> dict[Name, Found]:
    """Look up the names that refer to job tables. `known` lists the cluster's topics. Raises `NotReady`."""
    states: dict[str, dict[str, Any]] = {}

    found = {}
    for name in names:
        for job, rest in jobs_of(name, known):
            if job not in states:
                states[job] = state_of(client, job)
            if (table := _table_of(job, states[job], rest)) is not None:
                found[name] = locate(client, name, table)
                break
    return found


def find_when_ready(client: Readable, names: Collection[Name], known: Collection[str]) -> dict[Name, Found]:
    """Call `find`, retrying for a few seconds while a table is not ready."""
    deadline = monotonic() + PATIENCE
    while True:
        try:
            return find(client, names, known)
        except NotReady as error:
            if isinstance(client, DataDir) or monotonic() >= deadline:
                raise JobError(str(error)) from None
        time.sleep(_POLL)


def topic_behind(client: Readable, name: Name, known: Collection[str]) -> str | None:
    """Return the topic of the table that `find` would look for, even while that table is not ready."""
    from strandline._sql import capture_state, capture_tables

    for job, rest in jobs_of(name, known):
        state = state_of(client, job)
        if kind_of(state) == "view" and not rest:
            return job
        if kind_of(state) == "capture":
            return capture_tables.topic_behind(job, cast("capture_state.CaptureState", state), rest)
    return None


def why_missing(client: Readable, name: Name, known: Collection[str]) -> str | None:
    """Return an error message if a name refers to a capture that has no tables, as is the case after `reset`."""
    for job, rest in jobs_of(name, known):
        state = state_of(client, job)
        if rest and kind_of(state) == "capture" and not state.get("tables"):
            return f"table {'.'.join(name)} does not exist: capture {job!r} has no tables until it runs (again)"
    return None


def is_view(client: Readable, topic: str, known: Collection[str]) -> bool:
    """Return whether a topic is known to store the result of a view."""
    # A client that reads a job's output may not have access to its checkpoint: see `reject_hidden_view`.
    return state_topic_of(topic) in known and kind_of(readable_state(client, topic)) == "view"


def reject_hidden_view(client: Readable, scan: NativeScan, known: Collection[str]) -> None:
    """Raise if a query would read all records of a topic that may store a view whose checkpoint is forbidden.

    A view's topic is compacted, and its keys are JSON objects that repeat fields of the value.
    """
    if isinstance(client, DataDir) or scan.formats[0] != "json" or not _is_state_forbidden(client, scan.topic, known):
        return

    topic = client.topic(scan.topic)
    with suppress(TopicAuthorizationFailedError):
        if "compact" not in (topic.configs()["cleanup.policy"].value or ""):
            return
    schema = topic.scan(key_format="auto", value_format="auto").schema
    key_type = schema.field("record:key" if "record:key" in schema.names else "key").type
    if not all(key_type.field(index).name in schema.names for index in range(key_type.num_fields)):
        return

    name = topic.name if topic.name.isidentifier() else quoted(topic.name)
    raise TopicAuthorizationFailedError(
        f"topic {topic.name} may contain outdated rows of a view, and this client is not authorized to check that in "
        f'topic "{state_topic_of(topic.name)}": read latest.{name} for the current rows, or ask for the READ '
        f"permission on that topic. To read all records, pass the topic as a keyword: t=client.topic({topic.name!r})"
    )


def _is_state_forbidden(client: Connected, job: str, known: Collection[str]) -> bool:
    if state_topic_of(job) in known:
        return _is_denied(lambda: state_of(client, job))
    return is_hidden(client, state_topic_of(job))


def is_hidden(client: Connected, topic: str) -> bool:
    """Return whether an unlisted topic is forbidden rather than missing. A broker lists only the permitted topics."""
    return _is_denied(lambda: client.admin().describe_topics([topic]))


def _is_denied(request: Callable[[], object]) -> bool:
    try:
        request()
    except (TopicAuthorizationFailedError, UnknownTopicOrPartitionError, InvalidTopicError) as error:
        return isinstance(error, TopicAuthorizationFailedError)
    return False


def state_of(client: Readable, job: str) -> dict[str, Any]:
    """Return a job's last checkpoint, or an empty dict if there is none, as when the topic belongs to the user."""
    try:
        state: object = last_record(client.topic(state_topic_of(job)))
    except TypeError, ValueError:
        return {}
    return state if isinstance(state, dict) else {}


def readable_state(client: Readable, job: str) -> dict[str, Any]:
    """Like `state_of`, but also return an empty dict if the job's state topic is missing or forbidden."""
    with suppress(TopicAuthorizationFailedError, UnknownTopicOrPartitionError):
        return state_of(client, job)
    return {}


def kind_of(state: Mapping[str, object]) -> str:
    """Return the kind of job that wrote a checkpoint, such as "view" for the format "view-1"."""
    return str(state.get("format")).rpartition("-")[0]


def _table_of(job: str, state: dict[str, Any], rest: Name) -> JobTable | None:
    """Return the job's table of that name, if any. Raise `NotReady` if a later checkpoint may contain it."""
    # These modules import pyarrow, which is optional.
    if kind_of(state) == "view":
        from strandline._sql import view_tables

        return view_tables.table_of(job, cast("view_tables.ViewState", state), rest)
    if kind_of(state) == "capture":
        from strandline._sql import capture_state, capture_tables

        return capture_tables.table_of(job, cast("capture_state.CaptureState", state), rest)
    return None


def locate(client: Readable, name: Name, table: JobTable) -> Found:
    """Return the records up to a table's end offsets, waiting until all of them are visible."""
    topic = client.topic(table.topic)
    # Commit markers reach the topics one at a time, so this topic's markers may not have arrived yet.
    deadline = monotonic() + (0 if isinstance(client, DataDir) else 1)
    while True:
        scan = topic._job_scan(columns=["offset"])
        ends = _ends_in(client, scan, name, table)
        if all(scan._ranges.get(partition, (0, 0))[1] >= end for partition, end in ends.items()):
            break
        if monotonic() >= deadline:
            raise NotReady(f"table {'.'.join(name)} is incomplete: topic {table.topic} lacks the last commit")
        time.sleep(_POLL / 4)

    records: NativeScan = scan._native.within([(partition, 0, ends.get(partition, 0)) for partition in scan._ranges])
    # If a failover has rewound the ends, rows before the saved starts are current again.
    starts = table.starts if ends == table.ends else {}
    live_ranges = [(partition, starts.get(partition, 0), ends.get(partition, 0)) for partition in scan._ranges]
    return Found(table, records, records.within(live_ranges))


def _ends_in(client: Readable, scan: Any, name: Name, table: JobTable) -> dict[int, int]:
    """Return a table's end offsets in the scanned topic, which may be a mirror of the topic that the job wrote."""
    own_id = topic_id(scan)
    # Topic configs are not available from a data directory, so only the end offsets can be checked there.
    if isinstance(client, DataDir) or Lineage((own_id,)).is_own(table.saved_id):
        return dict(table.ends)

    lineage = lineage_of(client, scan)
    if not lineage.continues(table.saved_id):
        problem = f"topic {table.topic} was recreated"
        raise NotReady(f"table {'.'.join(name)} is unavailable until its job runs again, because {problem}")
    return {partition: lineage.rewound(table.saved_id, partition, end) for partition, end in table.ends.items()}


def relation(connection: Any, client: Readable, found: Found, wanted: Collection[str] | None) -> Any:
    """Return the `wanted` columns of a table as a DuckDB relation."""
    pa = needs("pyarrow", "sql")
    table = found.table
    topic = client.topic(table.topic)
    columns = table.columns_for_query(wanted)

    current_records = latest.at_checkpoint(found.live_records)
    schema = pa.schema([table.schema.field(name) for name in columns])
    rows = pa.Table.from_batches(table.rows(topic, current_records, columns), schema)
    typed = connection.from_arrow(rows).project(table.select_list(columns))
    return typed.order(table.order_by()) if table.order else typed
