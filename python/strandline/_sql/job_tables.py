"""The tables that jobs keep in compacted topics, under their names in SQL: `views.NAME` and `CAPTURE.TABLE`.

Such a table is the last row of each key at the offsets of one record in `JOB-state`, with the columns that this record
lists. So all tables of one job in a query show the job after one and the same step.
"""

from __future__ import annotations

import time
from importlib import import_module
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._base.clock import monotonic
from strandline._base.optional import needs
from strandline._jobs.identity import state_topic_of
from strandline._jobs.log import last_record
from strandline._jobs.origins import Lineage, lineage_of, topic_id
from strandline._strandline import DataDir
from strandline.errors import JobError
from strandline.scan import _latest as latest

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    import pyarrow

    from strandline._sql.syntax import Name
    from strandline._strandline import NativeScan, Topic

# How long a query waits until a job has a table ready, and how often it looks, in seconds.
PATIENCE = 5.0
_POLL = 0.02
# For each kind of job, by the beginning of its state's format: the module with its function `table_of`. That function
# takes the job's name, its state and the rest of the table's name, and returns a `JobTable`, or `None` if the job has
# no such table. It raises `NotReady` if a later state may have the table.
_FINDERS = {"view-": "strandline._sql.view_tables", "capture-": "strandline._sql.capture_tables"}


class NotReady(JobError):
    """The last state of a job does not have a table in a form that can be read. The message says why."""


class JobTable(NamedTuple):
    """A table as one state of its job describes it."""

    topic: str
    # The id that the job has saved for the topic, as `Lineage.saved_id` spells it.
    saved_id: str | None
    # The offset after the table's records in each partition. A partition that is not listed has none.
    ends: Mapping[int, int]
    schema: pyarrow.Schema
    # Takes the topic, records of it that are no tombstones, and the names of columns. Returns a row with those columns
    # for each record, in the order of the records.
    rows: Callable[[Topic, NativeScan, list[str]], Iterable[pyarrow.RecordBatch]]
    # DuckDB's type of each column that needs a cast from its type in `schema`.
    sql_types: Mapping[str, str] = {}

    def columns(self, wanted: Collection[str] | None) -> list[str]:
        """Return its columns among these names in lower case, but at least one; `None` means all."""
        names: list[str] = self.schema.names
        return [name for name in names if wanted is None or name.lower() in wanted] or names[:1]

    def select_list(self, columns: Iterable[str]) -> str:
        """Return the expressions that give these columns their types in SQL."""
        expressions = []
        for column in columns:
            name = quoted(column)
            kind = self.sql_types.get(column)
            expressions.append(name if kind is None else f"CAST({name} AS {kind}) AS {name}")
        return ", ".join(expressions)


class Found(NamedTuple):
    """A table of a job, and the committed records of its topic up to the table's ends."""

    table: JobTable
    records: NativeScan


def quoted(*parts: str) -> str:
    """Return an identifier of SQL with these parts."""
    return ".".join('"' + part.replace('"', '""') + '"' for part in parts)


def jobs_of(name: Name, known: Collection[str]) -> Iterable[tuple[str, Name]]:
    """Yield each job with a state that a name may mean, and the rest of the name."""
    meanings = [(name[0], name[1:])] if len(name) > 1 else []
    if len(name) == 2 and name[0].lower() == "views":
        meanings.insert(0, (name[1], ()))
    for job, rest in meanings:
        topic = state_topic_of(job)
        alike = [topic] if topic in known else [it for it in known if it.lower() == topic.lower()]
        if len(alike) == 1:
            yield alike[0][: len(job)], rest


def find(client: Any, names: Iterable[Name], known: Collection[str]) -> dict[Name, Found]:
    """Return those of these names that are tables of jobs. `known` has the cluster's topics. Raises `NotReady`."""
    states: dict[str, dict[str, Any]] = {}
    found = {}
    for name in names:
        for job, rest in jobs_of(name, known):
            if job not in states:
                states[job] = _state_of(client, job)
            if (table := _table_of(job, states[job], rest)) is not None:
                found[name] = Found(table, _records_of(client, name, table))
                break
    return found


def find_when_ready(client: Any, names: Collection[Name], known: Collection[str]) -> dict[Name, Found]:
    """Return the result of `find`, for which a running job gets some seconds."""
    deadline = monotonic() + PATIENCE
    while True:
        try:
            return find(client, names, known)
        except NotReady as error:
            if isinstance(client, DataDir) or monotonic() >= deadline:
                raise JobError(str(error)) from None
        time.sleep(_POLL)


def why_missing(client: Any, name: Name, known: Collection[str]) -> str | None:
    """Return the error's text if a name means a table of a capture that has no tables, as after its `reset`."""
    for job, rest in jobs_of(name, known):
        state = _state_of(client, job)
        if rest and str(state.get("format")).startswith("capture-") and not state.get("tables"):
            return f"table {'.'.join(name)} does not exist: capture {job!r} has no tables until it runs (again)"
    return None


def _state_of(client: Any, job: str) -> dict[str, Any]:
    """Return the last state of a job. It is empty if the topic has none, because it may be the user's own."""
    try:
        state: object = last_record(client.topic(state_topic_of(job)))
    except (TypeError, ValueError):
        return {}
    return state if isinstance(state, dict) else {}


def _table_of(job: str, state: dict[str, Any], rest: Name) -> JobTable | None:
    for prefix, module in _FINDERS.items():
        if str(state.get("format")).startswith(prefix):
            table: JobTable | None = import_module(module).table_of(job, state, rest)
            return table
    return None


def _records_of(client: Any, name: Name, table: JobTable) -> NativeScan:
    """Return the records before the ends of a table, once all of them are visible."""
    topic = client.topic(table.topic)
    # A commit reaches the topics one after another, so the markers may still be missing.
    deadline = monotonic() + (0 if isinstance(client, DataDir) else 1)
    while True:
        scan = topic.scan(columns=["offset"])
        ends = _ends_in(client, scan, name, table)
        if all(scan.ranges.get(partition, (0, 0))[1] >= end for partition, end in ends.items()):
            records: NativeScan = scan._native.within([(at, 0, ends.get(at, 0)) for at in scan.ranges])
            return records
        if monotonic() >= deadline:
            raise NotReady(f"table {'.'.join(name)} is not complete, because topic {table.topic} lacks its last step")
        time.sleep(_POLL / 4)


def _ends_in(client: Any, scan: Any, name: Name, table: JobTable) -> dict[int, int]:
    """Return the ends of a table in the topic of this scan, which may be a copy of the one that the job has written."""
    own_id = topic_id(scan)
    # A data dir does not show the configs of a topic, so only the ends can be checked there.
    if isinstance(client, DataDir) or Lineage((own_id,)).is_own(table.saved_id):
        return dict(table.ends)
    lineage = lineage_of(client, scan)
    if not lineage.continues(table.saved_id):
        problem = f"topic {table.topic} was deleted and created again"
        raise NotReady(f"table {'.'.join(name)} has no rows until its job has run again, because {problem}")
    return {partition: lineage.rewound(table.saved_id, partition, end) for partition, end in table.ends.items()}


def relation(connection: Any, client: Any, found: Found, wanted: Collection[str] | None) -> Any:
    """Return the rows of a table as a relation of DuckDB, with the `wanted` columns."""
    pa = needs("pyarrow", "sql")
    table = found.table
    topic = client.topic(table.topic)
    columns = table.columns(wanted)
    kept = latest.select(topic, found.records, None, is_whole=False)
    schema = pa.schema([table.schema.field(name) for name in columns])
    rows = pa.Table.from_batches(table.rows(topic, kept, columns), schema)
    return connection.from_arrow(rows).project(table.select_list(columns))
