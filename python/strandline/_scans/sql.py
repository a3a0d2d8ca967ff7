"""`Cluster.sql`: gives DuckDB a table for each topic that a query names, with only the columns that it reads."""

from __future__ import annotations

import difflib
import json
import os
import sys
import warnings
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from strandline._optional import needs
from strandline._scans import latest, reading, syntax
from strandline._strandline import DataDirTopic, Topic, connect, open_log
from strandline.errors import UnknownTopicOrPartitionError
from strandline.scan import Scan

if TYPE_CHECKING:
    from collections.abc import Collection
    from pathlib import Path

    from strandline._scans.syntax import Name
    from strandline._strandline import Client, Cluster, DataDir, NativeScan

# The database for the plain queries of each process: opening one takes as long as a small query.
_SHARED: dict[int, Any] = {}


def sql(client: Cluster | Client | DataDir, query: str, start: Any, end: Any, given: dict[str, Any] | None) -> Any:
    """Return the relation of a query; `given` has tables by their names."""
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
    tables: dict[Name, Any] = {(name.lower(),): table for name, table in (given or {}).items()}
    topics: dict[Name, tuple[Topic | DataDirTopic, bool]] = {}
    known = client.topics(internal=True)
    for name in read.tables:
        key = tuple(part.lower() for part in name)
        if isinstance(table := tables.get(key), Topic | DataDirTopic):
            topics[key] = table, False
        elif key in tables:
            continue
        elif found := _topic(name, known):
            if key in topics and topics[key][0].name != found[0]:
                raise ValueError(
                    f"DuckDB ignores case, so topics {topics[key][0].name} and {found[0]} are one table: pass one by "
                    f"another name, as in sql(query, other=client.topic({found[0]!r}))"
                )
            topics[key] = client.topic(found[0]), found[1]
        elif read.is_exact:
            _check_exists(duckdb, connection, name, known)
    tables |= _scans(topics, start, end)
    tables = {name: table for name, table in tables.items() if not isinstance(table, Topic | DataDirTopic)}
    if read.columns is not None:
        with suppress(duckdb.BinderException):
            return _relation(connection, query, tables, read.columns)
    try:
        # A field may be too rare for the sample. If the name is wrong, the error suggests one among all columns.
        return _relation(connection, query, tables, None)
    except duckdb.BinderException as error:
        if names := [topic.name for key, (topic, _) in topics.items() if tables[key].value_format == "binary"]:
            advice = "it is empty, has values of several formats, or needs the address of its schema registry"
            raise duckdb.BinderException(f"{error}\nTopic {names[0]} is read as bytes: {advice}") from None
        raise


def _database(duckdb: Any) -> Any:
    """Return a connection to a new database. Its relations keep it open."""
    return duckdb.connect(config={"python_enable_replacements": False})


def _topic(name: Name, known: Collection[str]) -> tuple[str, bool] | None:
    """Return the topic that a name means, and whether it means the last record of each key."""
    is_latest = len(name) > 1 and name[0].lower() == "latest"
    wanted = ".".join(name[is_latest:])
    alike = [wanted] if wanted in known else [topic for topic in known if topic.lower() == wanted.lower()]
    return (alike[0], is_latest) if len(alike) == 1 and len(name) <= 2 else None


def _quoted(name: Name) -> str:
    return ".".join('"' + part.replace('"', '""') + '"' for part in name)


def _check_exists(duckdb: Any, connection: Any, name: Name, known: Collection[str]) -> None:
    """Raise an error with similar topics, unless DuckDB knows the table, as it knows a file."""
    try:
        connection.sql(f"FROM {_quoted(name)}")
    except (duckdb.CatalogException, duckdb.BinderException):
        wanted = ".".join(name[1:] if len(name) > 1 and name[0].lower() == "latest" else name)
        own = [topic for topic in known if not topic.startswith("__")]
        by_case = {topic.lower(): topic for topic in own}
        close = [by_case[it] for it in difflib.get_close_matches(wanted.lower(), by_case)]
        similar = [*dict.fromkeys(close + [topic for topic in own if wanted.lower() in topic.lower()])]
        listed = [it if it.isidentifier() else f'"{it}"' for it in (similar or own)[:10]]
        advice = f"did you mean {' or '.join(listed)}?" if similar else f"the topics are {', '.join(listed) or 'none'}"
        more = "" if similar or len(own) <= 10 else f" and {len(own) - 10:,} more"
        raise UnknownTopicOrPartitionError(f"table {'.'.join(name)} is no topic: {advice}{more}") from None


def _scans(topics: dict[Name, tuple[Topic | DataDirTopic, bool]], start: Any, end: Any) -> dict[Name, Scan]:
    """Return a scan for each name. No record is read before the ends of all topics are fixed."""
    wholes = {name: topic.scan()._native for name, (topic, _) in topics.items()}
    scans = {}
    for name, (topic, is_latest) in topics.items():
        records, as_of = wholes[name], None
        if end is not None or (start is not None and not is_latest):
            part = topic.scan("earliest" if is_latest or start is None else start, end, read_to_end=True)._native
            as_of = part.end_time
            # The state at a time needs the later records too, because they show whether compaction matters.
            records = records if is_latest and as_of is not None else part.within(records.ranges)
        if is_latest:
            records = latest.select(topic, records, as_of, is_whole=True)
        scans[name] = latest.shaped(topic, records, key_format="auto", value_format="auto")
    return scans


def _relation(connection: Any, query: str, tables: dict[Name, Any], columns: frozenset[str] | None) -> Any:
    for name, table in tables.items():
        own = ".".join(name) if len(name) == 1 else f"table {'.'.join(name)}"
        connection.register(own, _for_duckdb(table._native, columns) if isinstance(table, Scan) else table)
        if len(name) > 1:
            connection.execute(f"CREATE SCHEMA IF NOT EXISTS {_quoted(name[:1])}")
            connection.execute(f"CREATE OR REPLACE VIEW {_quoted(name)} AS FROM {_quoted((own,))}")
    return connection.sql(query)


def _for_duckdb(scan: NativeScan, columns: frozenset[str] | None) -> Any:
    """Return these columns of a scan: a table if they are small, otherwise a dataset that streams."""
    from strandline._scans.arrays import alike_names
    from strandline._scans.dataset import ScanDataset

    names = [name for name, _ in scan.columns]
    # DuckDB renames a column whose name differs only in case from another, so all columns are kept then.
    if columns is not None and len({name.lower() for name in names}) == len(names):
        scan = reading.only(scan, [name for name in names if name.lower() in columns] or names[:1])
    scan, table = reading.held_for_queries(scan)
    if alike := next(alike_names(reading.schema(scan)), None):
        warnings.warn(f"DuckDB ignores case, so {alike[1]} of {scan.topic} means the column {alike[0]}", stacklevel=4)
    return ScanDataset(scan) if table is None else table


def of_command(
    query: str, start: str, end: str, data_dir: Path | None, options: list[tuple[str, str]], limit: int | None
) -> Any:
    """Return the rows for ``strandline sql``, whose `start` and `end` are JSON."""
    warnings.showwarning = lambda message, *_details, **_more: print(f"strandline: {message}", file=sys.stderr)
    client = connect(config=dict(options)) if data_dir is None else open_log(data_dir, **dict(options))
    first, last = json.loads(start), json.loads(end)
    relation = sql(client, query, None if first == "earliest" else first, None if last == "latest" else last, None)
    if relation is None:
        # A statement such as COPY has no rows.
        return needs("pyarrow", "sql").table({})
    return relation if limit is None else relation.limit(limit)
