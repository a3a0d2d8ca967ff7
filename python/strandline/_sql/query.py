"""Implements `Cluster.sql`: registers each topic in a query as a DuckDB table, with only the columns it reads."""

from __future__ import annotations

import datetime as dt
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple, SupportsIndex, cast

from strandline._base.arguments import convert
from strandline._base.optional import needs
from strandline._jobs import registry
from strandline._jobs.identity import state_topic_of
from strandline._sql import hints, job_tables, names, nanoseconds, natural_joins, query_columns, stale, starred, syntax
from strandline._sql.pushdown import Pushdown
from strandline._strandline import DataDir
from strandline.scan import Scan, _latest as latest, _reading as reading
from strandline.scan._progress import Display

if TYPE_CHECKING:
    from collections.abc import Collection

    from strandline._sql.syntax import Name
    from strandline._strandline import Client, Cluster, NativeScan

# One shared database per process ID for simple queries, because opening a database takes as long as a small query.
_SHARED: dict[int, Any] = {}
# The `sql` keywords that are options rather than tables: `params` and the keys of `strandline.typing.ReadOptions`.
_OPTIONS = (
    "params",
    "partitions",
    "columns",
    "key_format",
    "value_format",
    "schema",
    "key_schema",
    "parse_dates",
    "errors",
)
# The table that replaces SHOW TABLES.
_LISTING = "__strandline_tables"


def sql(
    client: Cluster | Client | DataDir,
    query: str,
    start: Any,
    end: Any,
    keywords: dict[str, Any] | None,
    limit: int | None = None,
) -> Any:
    """Return a query's relation. `keywords` holds options and tables. The caller reads at most `limit` rows."""
    options, keyword_tables = options_and_tables(keywords or {})
    params = options.pop("params", None)
    check_params(params)
    # In older DuckDB versions, a relation does not keep its connection open.
    duckdb = needs("duckdb", "sql", refuses_older=True)
    needs("pyarrow.dataset", "sql")

    connection, read = _connect_and_parse(duckdb, query)

    if _shows_tables(read):
        query = _with_listing(duckdb, query)
        keyword_tables = {**keyword_tables, _LISTING: _listing({*_data_topics(client), *keyword_tables})}

    known_topics = client.topics(internal=True)
    resolved = names.resolve(duckdb, connection, client, read, keyword_tables, known_topics, job_tables.find_when_ready)
    if resolved.job_tables and end is not None:
        problem = f"table {'.'.join(next(iter(resolved.job_tables)))} has only its current rows"
        raise ValueError(f"end is {end!r}, but {problem}: omit end=, or read latest.TOPIC")

    stale.warn(client, resolved.job_tables, known_topics)
    with Display():
        topics = resolved.topics
        tables = resolved.keyword_tables | _scans(topics, start, end, options)
        for key, topic_table in topics.items():
            if topic_table.may_be_view:
                job_tables.reject_hidden_view(client, tables[key]._native, known_topics)

        referenced_columns = syntax.column_names(duckdb, query, read)
        references = {name: syntax.references_to(duckdb, query, read, name) for name in tables}
        scans = {name: table._native for name, table in tables.items() if isinstance(table, Scan)}
        default_names = [name for name, scan in scans.items() if query_columns.has_default_columns(scan)]
        for name, scan in scans.items():
            headers = referenced_columns
            if name not in topics:
                headers = query_columns.headers_of_given_scan(name, resolved, read, referenced_columns)
            parses_dates = name not in topics and options.get("parse_dates") is not False
            dated = scan.parsing_dates() if parses_dates else scan
            scans[name] = query_columns.spelled(query_columns.with_headers(dated, headers), references[name])
        for name, job_table in resolved.job_tables.items():
            tables[name] = job_tables.relation(connection, client, job_table, read.columns)

        def bind(scans: dict[Name, NativeScan], columns: frozenset[str] | None, *, is_narrowed: bool = False) -> Any:
            inputs = {
                name: _for_duckdb(scan, columns, referenced_columns, references[name], is_narrowed)
                for name, scan in scans.items()
            }
            sources = tables | {name: Scan(scan) for name, (scan, _) in inputs.items()}
            default_scans = {name: inputs[name][0] for name in default_names}
            text = natural_joins.rewritten(connection, read, sources, default_scans) or query

            rows = {name: table for name, (_, table) in inputs.items()}
            relation = _Statement(duckdb, connection, text, params, tables).bind(rows, referenced_columns)
            starred.note(relation, read, sources)
            return relation

        pushdown = Pushdown(duckdb, connection, read, params, limit)
        narrowed = {name: pushdown.applied(name, scan) for name, scan in scans.items()}
        # First try with only the columns and offsets that the query needs.
        if read.columns is not None or narrowed != scans:
            with suppress(duckdb.BinderException, _NameChanged):
                return bind(narrowed, read.columns, is_narrowed=True)

        try:
            # A statement such as COPY has no syntax tree that could show an unknown name.
            is_opaque = not read.is_exact and len(connection.extract_statements(query)) == 1
            if is_opaque or hints.unknown_columns(read, scans.values()):
                with suppress(duckdb.BinderException):
                    return bind(scans, None)
                # The sample may have missed a rare field, and the scanned range may lack an optional one.
                for key, scan in scans.items():
                    if reading.accepts_new_fields(scan):
                        scans[key] = query_columns.spelled(scan.widened_to_topic(), references[key])
            # Bind all columns, so that the error for a misspelled name suggests a match.
            return bind(scans, None)
        except duckdb.BinderException as error:
            auto_scans = [scans[name] for name in topics if options.get("value_format", "auto") == "auto"]
            advice = dict.fromkeys(hints.for_binding(read, list(scans.values()), auto_scans, options))
            if advice:
                raise duckdb.BinderException("\n".join([str(error), *advice])) from None
            raise
        except duckdb.CatalogException:
            if not read.is_exact:
                names.check_missing_table(duckdb, connection, client, query, read.tables, known_topics)
            raise


class _Statement(NamedTuple):
    """A query, and the tables that it reads."""

    duckdb: Any
    connection: Any
    query: str
    params: Any
    tables: dict[Name, Any]

    def bind(self, rows: dict[Name, Any], referenced: Collection[str]) -> Any:
        """Return the relation on the `rows` of the scans. A field that has only been null may change its type."""
        from strandline._sql import null_fields

        try:
            return self._bind_times(rows)
        except self.duckdb.BinderException as error:
            # Of several statements, the earlier ones have already run.
            if "VARCHAR" in str(error) and len(self.connection.extract_statements(self.query)) == 1:
                for retyped_rows in null_fields.alternatives(rows, referenced):
                    with suppress(self.duckdb.BinderException):
                        return self._bind_times(retyped_rows)
            raise

    def _bind_times(self, rows: dict[Name, Any]) -> Any:
        try:
            return self._relation(rows)
        except self.duckdb.BinderException as error:
            if not nanoseconds.are_unsupported(error):
                raise
        return self._relation({name: nanoseconds.as_microseconds(self.connection, rows[name]) for name in rows})

    def _relation(self, rows: dict[Name, Any]) -> Any:
        for name, table in (self.tables | rows).items():
            self.connection.register(names.own_name(name), table)
            names.publish(self.connection, name, self.tables)
        sql = self.connection.sql
        return sql(self.query) if self.params is None else sql(self.query, params=self.params)


def check_params(params: object) -> None:
    """Reject a naive datetime wherever `start=` does, because DuckDB would read it as UTC."""
    if isinstance(params, dt.datetime) and params.tzinfo is None and params == params:  # NaT differs from itself
        convert.timestamp(params)
    elif isinstance(params, Mapping | list | tuple):
        for value in params.values() if isinstance(params, Mapping) else params:
            check_params(value)


class _NameChanged(Exception):
    """A field outside the sample took over a record column's name, so filters on that name cannot be pushed down."""


def _connect_and_parse(duckdb: Any, query: str) -> tuple[Any, syntax.Reads]:
    """Return a connection on which the query can register its tables, and what the query reads."""
    if os.getpid() not in _SHARED:
        _SHARED[os.getpid()] = _database(duckdb)
    connection = _SHARED[os.getpid()].cursor()

    read = syntax.reads(duckdb, connection, query)
    if not read.is_exact or any(len(name) > 1 for name in read.tables):
        # Only temporary views are private to a connection. Use a new database so that other queries cannot see this
        # query's schemas and tables.
        connection = _database(duckdb)
    connection.execute("SET TimeZone = 'UTC'")
    return connection, read


class QueryKeywords(NamedTuple):
    """A query's keyword arguments, split into read options and named tables."""

    options: dict[str, Any]
    tables: dict[str, Any]


def options_and_tables(keywords: dict[str, Any]) -> QueryKeywords:
    """Split keywords into options and tables. A table may share an option's name, so the value's type decides."""
    options = {}
    tables = {}
    for name, value in keywords.items():
        is_schema = hasattr(value, "__arrow_c_schema__") and not hasattr(value, "__arrow_c_stream__")
        is_option = is_schema or value is None or isinstance(value, SupportsIndex | type | Sequence | Mapping | set)
        if name not in _OPTIONS or not is_option:
            tables[name] = value
        elif value is not None:
            options[name] = value
        if name not in _OPTIONS and _is_plain(value):
            advice = f"a keyword must be a table, or one of start, end, {', '.join(_OPTIONS)}"
            raise TypeError(f"{name} is {value!r}: {advice}")
    return QueryKeywords(options, tables)


def _is_plain(value: object) -> bool:
    """Return whether a value can only be an option. DuckDB accepts a list of NumPy arrays as a table."""
    items = value if isinstance(value, list | tuple | set) else [value]
    return all(isinstance(item, str | int | type) for item in items)


def _shows_tables(read: syntax.Reads) -> bool:
    shown = [node.get("table_name") or "" for node in syntax.nodes(read.trees) if node.get("type") == "SHOW_REF"]
    return any(name.strip('"').lower() == "tables" for name in shown)


def _with_listing(duckdb: Any, query: str) -> str:
    """Rewrite each SHOW TABLES to read the listing table, because no topics are registered with DuckDB yet."""
    data = query.encode()
    for first, second in reversed([*pairwise(syntax.tokens(duckdb, query))]):
        if (first.text.lower(), second.text.lower()) == ("show", "tables"):
            end = data.index(second.text.encode(), second.start) + len(second.text)
            data = data[: first.start] + f"FROM {_LISTING}".encode() + data[end:]
    return data.decode()


def _data_topics(client: Cluster | Client | DataDir) -> list[str]:
    """Return all topics except those in which jobs keep their state and watermarks."""
    topics = client.topics()
    if isinstance(client, DataDir):
        return topics

    jobs = registry.read(client).jobs
    state_topics = {state_topic_of(job["name"]) for job in jobs}
    hidden = state_topics | {f"{output}-watermarks" for job in jobs for output in job.get("outputs", ())}
    changelog_prefixes = tuple(f"{topic}-" for topic in state_topics)
    return [topic for topic in topics if topic not in hidden and not topic.startswith(changelog_prefixes)]


def _listing(tables: Collection[str]) -> Any:
    pa = needs("pyarrow", "sql")
    return pa.table({"name": pa.array(sorted(tables), pa.string())})


def _database(duckdb: Any) -> Any:
    """Return a connection to a new database. Its relations keep it open."""
    return duckdb.connect(config={"python_enable_replacements": False})


def _scans(topics: dict[Name, names.TopicTable], start: Any, end: Any, options: dict[str, Any]) -> dict[Name, Scan]:
    """Return a scan for each name, with these `ReadOptions`. All end offsets are fixed before any record is read."""
    options = {"key_format": "auto", "value_format": "auto", "parse_dates": True, **options}
    partitions = options.pop("partitions", None)
    full_scans = {name: topic.scan(partitions=partitions)._native for name, (topic, *_) in topics.items()}

    scans = {}
    for name, (topic, is_latest, _) in topics.items():
        records = full_scans[name]
        as_of = None
        if end is not None or (start is not None and not is_latest):
            first = "earliest" if is_latest or start is None else start
            selected = topic.scan(first, end, partitions=partitions)._native
            as_of = selected.end_time
            # A point-in-time state also needs the later records, which show whether compaction affects the result.
            is_point_in_time = is_latest and as_of is not None
            if not is_point_in_time:
                records = selected.within(records.ranges)

        if is_latest:
            has_end = end not in (None, "latest") and as_of is None
            records = latest.select(
                topic,
                records,
                as_of,
                requires_all_keys=not latest.is_earliest(start),
                has_end=has_end,
                skips_keyless=latest.tolerates_errors(options),
            )
        scans[name] = topic.scan(cast("Any", records), **options)
    return scans


def _for_duckdb(
    scan: NativeScan,
    columns: frozenset[str] | None,
    referenced: Collection[str],
    references: syntax.TableReferences,
    is_narrowed: bool,
) -> tuple[NativeScan, Any]:
    """Return a scan of these columns, and its rows: an in-memory table if they are small, or else a dataset."""
    from strandline.scan._dataset import DuckDataset

    needed = scan.select([]) if columns == frozenset() else reading.for_names(scan, columns)
    scan, table = reading.held_for_queries(needed)

    # Reading all records may have revealed more fields.
    respelled = query_columns.spelled(scan, references)
    if is_narrowed and not {*needed.columns} <= {*respelled.columns}:
        raise _NameChanged
    if respelled.columns != scan.columns:
        scan, table = reading.held_for_queries(respelled)

    query_columns.reject_other_case(scan, referenced)
    return scan, DuckDataset(scan) if table is None else table
