"""A query whose inputs are kept up to date, so that it can run again after each change."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import as_table
from strandline._jobs.identity import state_topic_of
from strandline._jobs.origins import topic_id
from strandline._sql import hints, job_tables, names, syntax
from strandline._sql.carriers import carrier_of
from strandline._sql.tables import NotReady, quoted
from strandline._strandline import Topic
from strandline.scan import Scan
from strandline.view._database import Database
from strandline.view._inputs import AllRecords, Input, LatestRecords
from strandline.view._results import Result, column_of
from strandline.view._sources import JobSource, ScanSource, TopicSource

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline._base.clients import Connected
    from strandline._jobs.topics import Ranges
    from strandline._sql.syntax import Name
    from strandline._strandline import NativeScan
    from strandline.view._sources import Source
    from strandline.view._specs import QuerySpec

_T = TypeVar("_T")
_GROUP = "\x1fgroup"


class LacksRecords(Exception):
    """The query cannot be bound, and an input has no value that would show its columns. The message names it."""


class LiveQuery:
    """A query and its inputs."""

    def __init__(self, client: Connected, spec: QuerySpec, by: list[str], pause: Callable[[float], object]) -> None:
        """Resolve the names of the query; reads no records yet.

        Raises `UnknownTopicOrPartitionError` for a table that does not exist, and `NotReady` for that of a job.
        """
        self._client = client
        self._spec = spec
        self._by = by
        self._database = Database()
        self.inputs: dict[Name, Input] = {}
        # The topic with the state of each job whose tables it reads, and its end when those tables were found.
        self._state_ends: dict[str, tuple[str, Ranges] | None] = {}
        # The columns of the last whole result.
        self._columns: list[list[str]] = []
        self._logs: dict[Name, NativeScan] = {}
        try:
            self._resolve(spec, pause)
        except BaseException:
            self.close()
            raise

    def _resolve(self, spec: QuerySpec, pause: Callable[[float], object]) -> None:
        client = self._client
        connection = self._database.connection
        read = self._read = syntax.reads(duckdb, connection, spec.text)
        self._wanted = read.columns
        self.known_topics = client.topics(internal=True)
        found = names.resolve(duckdb, connection, client, read, spec.tables, self.known_topics, job_tables.find)
        used = set(map(names.lowered, read.tables))
        sources: dict[Name, Source] = {}
        for name, (topic, is_latest) in found.topics.items():
            if not isinstance(topic, Topic):
                raise TypeError(f"table {name[0]} is a topic in a data dir, which gets no new records: pass a frame")
            sources[name] = TopicSource(topic, spec.start, spec.options, is_keyed=is_latest)
        for name, of_job in found.of_jobs.items():
            sources[name] = JobSource(client.topic(of_job.table.topic), of_job)
            for job, _ in job_tables.jobs_of(name, self.known_topics):
                self._state_ends[state_topic_of(job)] = None
        for name, table in found.given.items():
            if not isinstance(table, Scan):
                connection.register(names.own_name(name), table)
            elif name in used:
                sources[name] = ScanSource(self._topic_of(name, table), table)
        for name, source in sources.items():
            kind = LatestRecords if source.is_keyed else AllRecords
            self.inputs[name] = kind(self._database, source, self._by, pause)

    def _topic_of(self, name: Name, scan: Scan) -> Any:
        """Return the topic of a scan that a keyword gives."""
        topic = self._client.topic(scan.topic)
        if scan._native.most is not None:
            raise ValueError(f"table {name[0]} is a scan with a limit, which cannot follow its topic: pass a frame")
        has_same_address = scan._native.records().state().get("bootstrap_servers") == self._client.bootstrap_servers
        if not has_same_address and topic_id(scan) != topic_id(topic.scan(columns=["offset"])):
            raise ValueError(f"table {name[0]} is a scan of another cluster: pass its Topic, or a frame")
        return topic

    def close(self) -> None:
        """Delete its tables."""
        self._database.close()

    def interrupt(self) -> None:
        """End the statement that runs. Any thread may call this."""
        self._database.connection.interrupt()

    def poll(self) -> bool:
        """Fix the ends of all inputs, and return whether one of them has news. Raises `NotReady`."""
        self._find_job_tables()
        self._logs = {name: it.source.log() for name, it in self.inputs.items()}
        return any(it.has_news(self._logs[name]) for name, it in self.inputs.items())

    def _find_job_tables(self) -> None:
        """Take the tables of jobs from their last states, if one of those has changed."""
        scans = {topic: self._client.topic(topic).scan(columns=["offset"]) for topic in self._state_ends}
        ends = {topic: (topic_id(scan), scan.ranges) for topic, scan in scans.items()}
        if ends == self._state_ends:
            return
        sources = {name: it.source for name, it in self.inputs.items() if isinstance(it.source, JobSource)}
        found = job_tables.find(self._client, sources, self.known_topics)
        for name, source in sources.items():
            if name not in found:
                reason = job_tables.why_missing(self._client, name, self.known_topics)
                raise NotReady(reason or f"table {'.'.join(name)} is not in the last state of its job")
            source.found = found[name]
        self._state_ends.update(ends)

    def seen_ends(self) -> dict[tuple[str, int], int]:
        """Return the ends that the last `poll` has fixed. The tables of a job change only with its state."""
        ends = {}
        for name, log in self._logs.items():
            if not isinstance(self.inputs[name].source, JobSource):
                ends.update({(log.topic, partition): end for partition, _, end in log.ranges})
        for topic, found in self._state_ends.items():
            if found is not None:
                ends.update({(topic, partition): end for partition, (_, end) in found[1].items()})
        return ends

    def lost_offsets(self) -> Iterator[tuple[str, int, int]]:
        """Yield the topic, the partition and the log start wherever an input would begin earlier than its log."""
        for name, it in self.inputs.items():
            for partition, first, _ in () if isinstance(it.source, JobSource) else self._logs[name].ranges:
                if first > 0 and it.ranges[partition][0] == first:
                    yield it.source.topic.name, partition, first

    def update(self, *, must_load: bool = False) -> None:
        """Read the inputs up to the ends of the last `poll`."""
        for name, it in self.inputs.items():
            it.update(self._logs[name], self._wanted, must_load=must_load)
            if it.was_loaded:
                self._define(name, it.query())
                names.publish(self._database.connection, name, self.inputs)
            if it.was_loaded and isinstance(it.source, TopicSource):
                hints.warn_of_times_as_text(duckdb, self._spec.text, self._spec.params, [it.source.shape])

    def _define(self, name: Name, query: str) -> None:
        self._database.execute(f"CREATE OR REPLACE TEMPORARY VIEW {quoted(names.own_name(name))} AS {query}")

    def take_read_count(self) -> int:
        """Return how many records the inputs have read since the last call."""
        count = 0
        for it in self.inputs.values():
            count += it.read_count
            it.read_count = 0
        return count

    def narrowed_inputs(self) -> list[str]:
        """Return the name of each input that `by` narrows, with its columns."""
        return [f"{'.'.join(name)} ({', '.join(it.by_columns)})" for name, it in self.inputs.items() if it.by_columns]

    def touched_groups(self) -> pa.Array | None:
        """Return the groups that the last update has changed; `None` if any row of the result may have changed."""
        changed = [it for it in self.inputs.values() if it.has_changed]
        if not self._by or not self._columns or any(it.was_loaded or not it.by_columns for it in changed):
            return None
        chunks = []
        for it in changed:
            query = f'SELECT {self._group_of(it.by_columns)} FROM "strandline touched"'
            chunks += self._database.fetch(query, touched=pa.concat_tables(it.touched))[0].chunks
        return pc.unique(pa.chunked_array(chunks, pa.uint64()))

    def _group_of(self, columns: list[str]) -> str:
        """Return the expression for the group of a row with these columns, which get the types of the result."""
        kinds = {column[0]: column[1] for column in self._columns}
        values = []
        for column, name in zip(columns, self._by, strict=True):
            values.append(f"CAST({quoted(column)} AS {kinds[column_of(list(kinds), name, 'by')]})")
        return f"hash({', '.join(values)})"

    def whole(self) -> Result:
        """Run the whole query. Raises `LacksRecords`."""
        return self._bound(self._run_whole)

    def whole_and_halves(self) -> tuple[Result, list[Result]]:
        """Run the whole query, and then on each of two halves of the groups. All have the same `now()`."""

        def run() -> tuple[Result, list[Result]]:
            whole = self._run_whole()
            if not any(it.by_columns for it in self.inputs.values()):
                raise ValueError(f"by is {self._by}, but no input has all of these columns")
            middle = self._middle_group()
            return whole, [self._run_part(f"{{}} {operator} {middle}") for operator in ("<=", ">")]

        return self._bound(run)

    def _middle_group(self) -> int:
        """Return a group that has others on both sides, if the inputs have two or more."""
        tables = [
            f"SELECT {self._group_of(it.by_columns)} FROM {it.table}" for it in self.inputs.values() if it.by_columns
        ]
        ends = self._database.fetch(f"SELECT min(hash), max(hash) FROM ({' UNION ALL '.join(tables)}) AS groups(hash)")
        return sum(column[0].as_py() or 0 for column in ends.columns) // 2

    def groups(self, groups: pa.Array) -> Result | None:
        """Run the query on the rows of some groups. Return `None` if they give other columns, as a PIVOT may."""
        with self._database.rolled_back(), self._database.registered(groups=pa.table({"hash": groups})):
            result = self._run_part('{} IN (FROM "strandline groups")')
        return result if result.columns == self._columns else None

    def _bound(self, run: Callable[[], _T]) -> _T:
        """Return the result of `run`. If the query names a missing column, first search all records for fields."""
        try:
            with self._waiting_for_columns(), self._database.rolled_back():
                return run()
        except duckdb.BinderException:
            self._wanted = None
            self.update(must_load=True)
        try:
            with self._database.rolled_back():
                return run()
        except duckdb.BinderException as error:
            scans = [it.source.shape for it in self.inputs.values() if isinstance(it.source, TopicSource)]
            advice = dict.fromkeys(hints.for_binding(duckdb, self._spec.text, self._read, scans, scans))
            raise duckdb.BinderException("\n".join([str(error), *advice])) from None

    @contextmanager
    def _waiting_for_columns(self) -> Iterator[None]:
        try:
            yield
        except duckdb.BinderException:
            for it in self.inputs.values():
                if it.source.lacks_values:
                    self._columns = []
                    raise LacksRecords(f"the first record of topic {it.source.topic.name}") from None
            raise

    def _run_whole(self) -> Result:
        result = self._run("true")
        self._columns = result.columns
        return result

    def _run_part(self, condition: str) -> Result:
        """Run the query on the groups that meet a condition, in which `{}` stands for the group."""
        for name, it in self.inputs.items():
            if it.by_columns:
                self._define(name, it.query(condition.replace("{}", self._group_of(it.by_columns))))
        return self._run(condition)

    def _run(self, condition: str) -> Result:
        """Run the query, and return the rows of the groups that meet a condition."""
        relation = self._database.connection.sql(self._spec.text, params=self._spec.params)
        if relation is None:
            raise ValueError("its query returns no rows: it must be a SELECT, or end with one")
        columns: list[str] = relation.columns
        if len({name.lower() for name in columns}) < len(columns):
            raise ValueError(f"its result has two columns of one name, among {', '.join(columns)}: rename one with AS")
        expressions = []
        for name, kind in zip(columns, relation.types, strict=True):
            expressions.append(f"CAST({quoted(name)} AS {carrier_of(name, kind)}) AS {quoted(name)}")
        described = [[name, _text_of(kind)] for name, kind in zip(columns, relation.types, strict=True)]
        if not self._by:
            return Result(described, as_table(relation.project(", ".join(expressions))), None)
        group = f"hash({', '.join(quoted(column_of(columns, name, 'by')) for name in self._by)})"
        relation = relation.project(", ".join([*expressions, f"{group} AS {quoted(_GROUP)}"]))
        # An input without the columns of `by` counts whole, so it may give rows of other groups.
        rows = as_table(relation.filter(condition.replace("{}", quoted(_GROUP))))
        return Result(described, rows.drop_columns(_GROUP), rows[_GROUP])


def _text_of(kind: Any) -> str:
    """Return a type as SQL. A column of only NULL has a type that no cast takes."""
    return str(kind).replace('"NULL"', "INTEGER")
