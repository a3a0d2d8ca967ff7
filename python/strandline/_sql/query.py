"""`Cluster.sql`: gives DuckDB a table for each topic that a query names, with only the columns that it reads."""

from __future__ import annotations

import os
import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import TYPE_CHECKING, Any, SupportsIndex

from strandline._base.optional import needs
from strandline._sql import changelogs, hints, job_tables, names, stale, syntax
from strandline._sql.pushdown import Pushdown
from strandline._strandline import DataDirTopic, Topic
from strandline.scan import Scan, _latest as latest, _reading as reading
from strandline.scan._progress import Display

if TYPE_CHECKING:
    from collections.abc import Collection

    from strandline._sql.syntax import Name
    from strandline._strandline import Client, Cluster, DataDir, NativeScan

# The database for the plain queries of each process: opening one takes as long as a small query.
_SHARED: dict[int, Any] = {}
# The keywords of `sql` that name no table: `params`, and those of `strandline.typing.ReadOptions`.
_OPTIONS = ("params", "partitions", "columns", "key_format", "value_format", "schema", "parse_dates", "errors")
# The table that takes the place of SHOW TABLES.
_LISTING = "__strandline_tables"


def sql(
    client: Cluster | Client | DataDir,
    query: str,
    start: Any,
    end: Any,
    keywords: dict[str, Any] | None,
    limit: int | None = None,
) -> Any:
    """Return the relation of a query. `keywords` has options and tables; the caller takes at most `limit` rows."""
    options, given = options_and_tables(keywords or {})
    params = options.pop("params", None)
    # The relations of an older DuckDB do not keep their connection open.
    duckdb = needs("duckdb", "sql", refuses_older=True)
    needs("pyarrow.dataset", "sql")
    if os.getpid() not in _SHARED:
        _SHARED[os.getpid()] = _database(duckdb)
    connection = _SHARED[os.getpid()].cursor()
    read = syntax.reads(duckdb, connection, query)
    if not read.is_exact or any(len(name) > 1 for name in read.tables):
        # Only temporary views belong to one connection. Schemas and tables must not be seen by other queries.
        connection = _database(duckdb)
    connection.execute("SET TimeZone = 'UTC'")
    if _shows_tables(read):
        query = _with_listing(duckdb, query)
        given = {**given, _LISTING: _listing({*client.topics(), *given})}
    known = client.topics(internal=True)
    found = names.resolve(duckdb, connection, client, read, given, known, job_tables.find_when_ready)
    if found.of_jobs and end is not None:
        name = ".".join(next(iter(found.of_jobs)))
        raise ValueError(f"end is {end!r}, but table {name} has only its current rows: omit end=, or read latest.TOPIC")
    stale.warn(client, found.of_jobs, known)
    changelogs.warn(client, found, given, known)
    with Display():
        topics = found.topics
        tables = found.given | _scans(topics, start, end, options)
        for key, of_job in found.of_jobs.items():
            tables[key] = job_tables.relation(connection, client, of_job, read.columns)
        scans = {name: table._native for name, table in tables.items() if isinstance(table, Scan)}
        hints.warn_of_times_as_text(duckdb, query, params, scans.values())
        pushdown = Pushdown(duckdb, connection, read, params, limit)
        narrowed = {name: pushdown.applied(name, scan) for name, scan in scans.items()}
        if read.columns is not None or narrowed != scans:
            with suppress(duckdb.BinderException):
                needed = {name: Scan(scan) for name, scan in narrowed.items()}
                return _relation(connection, query, tables | needed, read.columns, params)
        try:
            # A field may be too rare for the sample. If the name is wrong, the error suggests one among all columns.
            return _relation(connection, query, tables, None, params)
        except duckdb.BinderException as error:
            chosen = [scans[name] for name in topics if options.get("value_format", "auto") == "auto"]
            if advice := [*dict.fromkeys(hints.for_binding(duckdb, query, read, [*scans.values()], chosen, options))]:
                raise duckdb.BinderException("\n".join([str(error), *advice])) from None
            raise
        except duckdb.CatalogException as error:
            if not read.is_exact:
                names.check_reported_table(client, read.tables, known, error)
            raise


def options_and_tables(keywords: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Split the keywords. A table may have the name of an option, so the kind of its value decides."""
    options, tables = {}, {}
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
    return options, tables


def _is_plain(value: object) -> bool:
    """Return whether a value can only be meant for an option. DuckDB takes a list of NumPy's arrays as a table."""
    items = value if isinstance(value, list | tuple | set) else [value]
    return all(isinstance(item, str | int | type) for item in items)


def _shows_tables(read: syntax.Reads) -> bool:
    shown = [node.get("table_name") or "" for node in syntax.nodes(read.trees) if node.get("type") == "SHOW_REF"]
    return any(name.strip('"').lower() == "tables" for name in shown)


def _with_listing(duckdb: Any, query: str) -> str:
    """Return a query that reads the listing in place of each SHOW TABLES, because DuckDB knows no topic yet."""
    data = query.encode()
    for first, second in reversed([*pairwise(syntax.tokens(duckdb, query))]):
        if (first.text.lower(), second.text.lower()) == ("show", "tables"):
            end = data.index(second.text.encode(), second.start) + len(second.text)
            data = data[: first.start] + f"FROM {_LISTING}".encode() + data[end:]
    return data.decode()


def _listing(tables: Collection[str]) -> Any:
    pa = needs("pyarrow", "sql")
    return pa.table({"name": pa.array(sorted(tables), pa.string())})


def _database(duckdb: Any) -> Any:
    """Return a connection to a new database. Its relations keep it open."""
    return duckdb.connect(config={"python_enable_replacements": False})


def _scans(
    topics: dict[Name, tuple[Topic | DataDirTopic, bool]], start: Any, end: Any, options: dict[str, Any] | None = None
) -> dict[Name, Scan]:
    """Return a scan for each name, with these `ReadOptions`. No record is read before the ends of all are fixed."""
    options = {"key_format": "auto", "value_format": "auto", **(options or {})}
    partitions = options.pop("partitions", None)
    wholes = {name: topic.scan(partitions=partitions)._native for name, (topic, _) in topics.items()}
    scans = {}
    for name, (topic, is_latest) in topics.items():
        records, as_of = wholes[name], None
        if end is not None or (start is not None and not is_latest):
            first = "earliest" if is_latest or start is None else start
            part = topic.scan(first, end, partitions=partitions, read_to_end=True)._native
            as_of = part.end_time
            # The state at a time needs the later records too, because they show whether compaction matters.
            records = records if is_latest and as_of is not None else part.within(records.ranges)
        if is_latest:
            records = latest.select(topic, records, as_of, is_whole=True)
        scans[name] = latest.shaped(topic, records, **options)
    return scans


def _relation(
    connection: Any, query: str, tables: dict[Name, Any], columns: frozenset[str] | None, params: Any = None
) -> Any:
    for name, table in tables.items():
        rows = _for_duckdb(table._native, columns) if isinstance(table, Scan) else table
        connection.register(names.own_name(name), rows)
        names.publish(connection, name, tables)
    return connection.sql(query) if params is None else connection.sql(query, params=params)


def _for_duckdb(scan: NativeScan, columns: frozenset[str] | None) -> Any:
    """Return these columns of a scan: a table if they are small, otherwise a dataset that streams."""
    from strandline.scan._arrays import alike_names
    from strandline.scan._dataset import DuckDataset

    needed = scan.select([]) if columns == frozenset() else reading.for_names(scan, columns)
    scan, table = reading.held_for_queries(needed)
    if alike := next(alike_names(reading.schema(scan)), None):
        warnings.warn(
            f"DuckDB ignores case, so {alike[1]} of {scan.topic} refers to the column {alike[0]}", stacklevel=4
        )
    return DuckDataset(scan) if table is None else table
