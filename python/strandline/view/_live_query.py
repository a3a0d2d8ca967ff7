"""A query whose inputs are kept up to date, so that it can run again after each change."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple

import duckdb

from strandline._base.arrow import as_table
from strandline._jobs.identity import state_topic_of
from strandline._jobs.origins import topic_id
from strandline._sql import hints, job_tables, names, query_columns, syntax
from strandline._sql.storage_types import carried
from strandline._sql.tables import NotReady, quoted
from strandline._strandline import Topic
from strandline.scan import Scan, _latest as latest
from strandline.view._database import Database
from strandline.view._inputs import AllRecords, Input, LatestRecords
from strandline.view._results import Result
from strandline.view._sources import JobSource, ScanSource, TopicSource

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

    import pyarrow as pa

    from strandline._base.clients import Connected
    from strandline._base.partitions import Partition
    from strandline._jobs.topics import Ranges
    from strandline._sql.syntax import Name
    from strandline._strandline import NativeScan
    from strandline.view._sources import Source
    from strandline.view._specs import QuerySpec


class LacksRecords(Exception):
    """The query cannot be bound, and an input has no records to infer columns from. The message names that input."""


class _TopicRanges(NamedTuple):
    topic_id: str
    ranges: Ranges


class LiveQuery:
    """A query and its inputs."""

    def __init__(self, client: Connected, spec: QuerySpec, by: list[str], pause: Callable[[float], object]) -> None:
        """Resolve the query's table names, without reading any records.

        Raises `UnknownTopicOrPartitionError` if a table does not exist, and `NotReady` if a job's table is not
        available yet.
        """
        self._client = client
        self.spec = spec
        self.by = by
        self.database = Database()
        self.inputs: dict[Name, Input] = {}
        # For each upstream job's state topic: its ID and offset ranges when the job's tables were last resolved.
        self._state_ends: dict[str, _TopicRanges | None] = {}
        # The number of times that an input has been loaded.
        self.load_count = 0
        # The SQL by which each input's name is currently defined.
        self._definitions: dict[Name, str] = {}
        self._log_scans: dict[Name, NativeScan] = {}

        try:
            self._resolve_tables(spec, pause)
        except BaseException:
            self.close()
            raise

    def _resolve_tables(self, spec: QuerySpec, pause: Callable[[float], object]) -> None:
        """Parse the query, and create an input for each topic, job table or scan that it reads."""
        client = self._client
        connection = self.database.connection
        read = self.read = syntax.reads(duckdb, connection, spec.text)
        # DuckDB wraps the text in a subquery to project it, which fails if a comment follows a semicolon.
        self.text = syntax.without_semicolons(duckdb, spec.text) if len(read.trees) == 1 else spec.text
        self._wanted_columns = read.columns

        self.known_topics = client.topics(internal=True)
        resolved = names.resolve(duckdb, connection, client, read, spec.tables, self.known_topics, job_tables.find)
        self._possible_views = {name for name, table in resolved.topics.items() if table.may_be_view}
        used = set(map(names.lowered, read.tables))
        column_names = syntax.column_names(duckdb, spec.text, read)

        sources: dict[Name, Source] = {}
        for name, (topic, is_latest, _) in resolved.topics.items():
            if not isinstance(topic, Topic):
                raise TypeError(
                    f"table {name[0]} is a topic in a data directory, which never changes: pass a DataFrame"
                )
            references = syntax.references_to(duckdb, spec.text, read, name)
            sources[name] = TopicSource(topic, spec.start, spec.options, column_names, references, is_keyed=is_latest)
        for name, job_table in resolved.job_tables.items():
            sources[name] = JobSource(client.topic(job_table.table.topic), job_table)
            for job, _ in job_tables.jobs_of(name, self.known_topics):
                self._state_ends[state_topic_of(job)] = None

        for name, table in resolved.keyword_tables.items():
            if not isinstance(table, Scan):
                # A DataFrame never changes, so it needs no input that follows a topic.
                connection.register(names.own_name(name), table)
            elif name in used:
                headers = query_columns.headers_of_given_scan(name, resolved, read, column_names)
                references = syntax.references_to(duckdb, spec.text, read, name)
                sources[name] = ScanSource(
                    self._topic_of(name, table), table, headers, references, spec.options.get("parse_dates")
                )

        for name, source in sources.items():
            input_class = LatestRecords if source.is_keyed else AllRecords
            self.inputs[name] = input_class(self.database, source, pause)
        self.table_names = {*sources, *resolved.keyword_tables}

    def _topic_of(self, name: Name, scan: Scan) -> Any:
        """Return the topic of a scan that was passed as a keyword argument."""
        topic = self._client.topic(scan.topic)
        if scan._native.most is not None:
            raise ValueError(f"table {name[0]} is a scan with a limit, which cannot follow a topic: pass a DataFrame")

        has_same_address = scan._native.records().state().get("bootstrap_servers") == self._client.bootstrap_servers
        if not has_same_address and topic_id(scan) != topic_id(topic.scan(columns=["offset"])):
            raise ValueError(f"table {name[0]} is a scan of another cluster: pass its Topic or a DataFrame")
        return topic

    def close(self) -> None:
        """Close the database, which deletes the input tables."""
        self.database.close()

    def interrupt(self) -> None:
        """Interrupt the running statement. This may be called from any thread."""
        self.database.connection.interrupt()

    def poll(self) -> bool:
        """Snapshot the end offsets of all inputs, and return whether any input has changed. Raises `NotReady`."""
        self._find_job_tables()
        self._log_scans = {name: table.source.log() for name, table in self.inputs.items()}
        return any(table.has_news(self._log_scans[name]) for name, table in self.inputs.items())

    def _find_job_tables(self) -> None:
        """Resolve upstream jobs' tables from their latest checkpoints, if any checkpoint has changed."""
        scans = {topic: self._client.topic(topic).scan(columns=["offset"]) for topic in self._state_ends}
        ends = {topic: _TopicRanges(topic_id(scan), scan._ranges) for topic, scan in scans.items()}
        if ends == self._state_ends:
            return

        sources = {name: table.source for name, table in self.inputs.items() if isinstance(table.source, JobSource)}
        locations = job_tables.find(self._client, sources, self.known_topics)
        for name, source in sources.items():
            if name not in locations:
                reason = job_tables.why_missing(self._client, name, self.known_topics)
                raise NotReady(reason or f"table {'.'.join(name)} is not in the last checkpoint of its job")
            source.found = locations[name]
        self._state_ends.update(ends)

    def seen_ends(self) -> dict[Partition, int]:
        """Return the end offsets seen by the last `poll`. For a job's tables, use those of its state topic."""
        ends = {}
        for name, log in self._log_scans.items():
            if not isinstance(self.inputs[name].source, JobSource):
                ends.update({(log.topic, partition): end for partition, _, end in log.ranges})

        for topic, state_end in self._state_ends.items():
            if state_end is not None:
                ends.update({(topic, partition): end for partition, (_, end) in state_end.ranges.items()})
        return ends

    def _require_all_records(self) -> None:
        """Raise if retention has deleted records that the query should cover."""
        if latest.is_earliest(self.spec.start):
            return
        for name, table in self.inputs.items():
            if (missing := table.source.missing_records(self._log_scans[name])) is not None:
                raise ValueError(
                    f"retention or DeleteRecords has deleted {missing}, so the result would be incomplete: pass "
                    'start="earliest" to cover only the records that remain, or a duration shorter than the '
                    "retention. For an all-time total, use a pipeline with sl.state"
                )

    def update(self, *, must_load: bool = False) -> None:
        """Read the inputs up to the end offsets seen by the last `poll`."""
        self._require_all_records()
        for name, table in self.inputs.items():
            table.update(self._log_scans[name], self._wanted_columns, must_load=must_load)
            if not table.was_loaded:
                continue

            self.load_count += 1
            self._definitions.pop(name, None)
            self._define_input(name, table.query())
            names.publish(self.database.connection, name, self.inputs)
            if isinstance(table.source, TopicSource) and name in self._possible_views:
                job_tables.reject_hidden_view(self._client, table.source.shape, self.known_topics)

    def _define_input(self, name: Name, query: str) -> None:
        if self._definitions.get(name) != query:
            self._create_view(name, query)
            self._definitions[name] = query

    def _create_view(self, name: Name, query: str) -> None:
        self.database.execute(f"CREATE OR REPLACE TEMPORARY VIEW {quoted(names.own_name(name))} AS {query}")

    def _expose_inputs(self, gathered: Collection[Name] = ()) -> None:
        """Point each input's name at all of its rows, or only at those that were gathered."""
        for name, table in self.inputs.items():
            if name not in gathered:
                table.rows.sync()
            self._define_input(name, table.query(gathered=name in gathered))

    def read_ends(self) -> dict[Partition, int]:
        """Return the offsets up to which every input of a partition has been read."""
        offsets: dict[Partition, int] = {}
        for table in self.inputs.values():
            for partition, (_, end) in table.ranges.items():
                key = (table.source.topic.name, partition)
                offsets[key] = min(end, offsets.get(key, end))
        return offsets

    def take_read_count(self) -> int:
        """Return how many records the inputs have read since the last call."""
        count = 0
        for table in self.inputs.values():
            count += table.read_count
            table.read_count = 0
        return count

    def whole(self) -> Result:
        """Run the query on all rows. Raises `LacksRecords`."""
        return self.on_all_rows(self.run)

    def gather(self, grouped: Collection[Name], groups: pa.Array) -> None:
        """Restrict the `grouped` inputs to these groups, until the next run on all rows."""
        for name in grouped:
            self.inputs[name].rows.gather(groups)
        self._expose_inputs(grouped)

    def on_all_rows[T](self, run: Callable[[], T]) -> T:
        """Call `run` in a transaction. If a column is missing, search all records for fields and retry."""
        self._expose_inputs()
        try:
            with self._waiting_for_columns(), self.database.rolled_back():
                return run()
        except duckdb.BinderException:
            # Reload the inputs with all their columns.
            self._wanted_columns = None
            self.update(must_load=True)

        self._expose_inputs()
        try:
            with self.database.rolled_back():
                return run()
        except duckdb.BinderException as error:
            raise self._with_hints(error) from None

    def _with_hints(self, error: duckdb.BinderException) -> duckdb.BinderException:
        """Return a binder error that also reports the inputs' decoding errors, and suggests fixes."""
        scans = [table.source.shape for table in self.inputs.values() if isinstance(table.source, TopicSource)]
        advice = hints.for_binding(self.read, scans, scans, self.spec.options)
        unique_advice = dict.fromkeys(advice)
        causes = [table.decoding_error for table in self.inputs.values() if table.decoding_error]
        return duckdb.BinderException("\n".join([str(error), *causes, *unique_advice]))

    @contextmanager
    def _waiting_for_columns(self) -> Iterator[None]:
        try:
            yield
        except duckdb.BinderException:
            for table in self.inputs.values():
                if table.source.lacks_values:
                    raise LacksRecords(f"the first record of topic {table.source.topic.name}") from None
            raise

    def run_where(self, filtered: Collection[Name], condition: str) -> Result:
        """Run the query with a condition on the `filtered` inputs. Call this only within `on_all_rows`."""
        for name in filtered:
            self._create_view(name, self.inputs[name].query(condition=condition))
        return self.run()

    def run(self) -> Result:
        """Run the query on the inputs as they are currently defined."""
        relation = self.database.connection.sql(self.text, params=self.spec.params)
        if relation is None:
            raise ValueError("its query produces no result: the last statement must be a SELECT")

        columns: list[str] = relation.columns
        if len({name.lower() for name in columns}) < len(columns):
            raise ValueError(f"its result has duplicate column names ({', '.join(columns)}): rename one with AS")

        described = [[name, syntax.type_sql(sql_type)] for name, sql_type in zip(columns, relation.types, strict=True)]
        return Result(described, as_table(carried(relation)))
