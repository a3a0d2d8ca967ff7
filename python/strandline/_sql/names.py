"""Resolves the table names in a query, for both `sql` and views."""

from __future__ import annotations

import difflib
import json
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._base.optional import needs
from strandline._jobs.identity import state_topic_of
from strandline._sql import syntax
from strandline._sql.job_tables import is_hidden, is_view, why_missing
from strandline._sql.tables import quoted
from strandline._strandline import DataDir, DataDirTopic, Topic
from strandline.errors import TopicAuthorizationFailedError, UnknownTopicOrPartitionError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from strandline._base.clients import Readable
    from strandline._sql.job_tables import Found
    from strandline._sql.syntax import Name


class TopicTable(NamedTuple):
    """A topic that a query reads."""

    topic: Topic | DataDirTopic
    # Whether the name selects only the latest record for each key.
    is_latest: bool
    # Whether the name would refer to a view, if the topic turned out to store one.
    may_be_view: bool = False


class Tables(NamedTuple):
    """The tables that a query reads, keyed by lowercase name."""

    # DataFrames and scans passed as keyword arguments.
    keyword_tables: dict[Name, Any]
    topics: dict[Name, TopicTable]
    job_tables: dict[Name, Found]


def resolve(
    duckdb: Any,
    connection: Any,
    client: Readable,
    read: syntax.Reads,
    keyword_tables: Mapping[str, Any],
    known_topics: Collection[str],
    find_job_tables: Callable[[Any, list[Name], Collection[str]], dict[Name, Found]],
) -> Tables:
    """Resolve the tables that a query reads. Keyword arguments take precedence, then views, topics and captured tables.

    `known_topics` lists the cluster's topics, and `find_job_tables` is a lookup function from `job_tables`.
    """
    tables: dict[Name, Any] = {(name.lower(),): table for name, table in keyword_tables.items()}
    topics: dict[Name, TopicTable] = {}
    unresolved = []
    for name in read.tables:
        key = lowered(name)
        if isinstance(table := tables.get(key), Topic | DataDirTopic):
            topics[key] = TopicTable(table, is_latest=False)
        elif key in tables:
            continue
        elif topic := _topic(name, known_topics):
            is_latest = _prefix(name) == "latest"
            if not is_latest and is_view(client, topic, known_topics):
                # The topic also contains the outdated versions of the view's rows.
                unresolved.append(name)
                continue
            if key in topics and topics[key].topic.name != topic:
                raise ValueError(
                    f"DuckDB ignores case, so topics {topics[key].topic.name} and {topic} collide: pass one under "
                    f"another name, as in sql(query, other=client.topic({topic!r}))"
                )
            topics[key] = TopicTable(client.topic(topic), is_latest, may_be_view=not is_latest)
        else:
            unresolved.append(name)

    found_job_tables = find_job_tables(client, unresolved, known_topics)
    for name in unresolved:
        # Names that were only guessed from tokens may not be tables, so DuckDB reports those itself.
        if read.is_exact and name not in found_job_tables:
            _check_exists(duckdb, connection, client, name, known_topics)

    frames = {name: table for name, table in tables.items() if not isinstance(table, Topic | DataDirTopic)}
    return Tables(frames, topics, {lowered(name): found for name, found in found_job_tables.items()})


def lowered(name: Name) -> Name:
    """Return a name in lower case, because DuckDB ignores case."""
    return tuple(part.lower() for part in name)


def _prefix(name: Name) -> str | None:
    """Return the lowercase first part of a name that has several."""
    return name[0].lower() if len(name) > 1 else None


def _topic_name(name: Name) -> str:
    """Return the topic that a name would refer to."""
    return ".".join(name[1:] if _prefix(name) == "latest" else name)


def _topic(name: Name, known: Collection[str]) -> str | None:
    """Return the existing topic that a name refers to, in any letter case."""
    wanted = _topic_name(name)
    matches = [wanted] if wanted in known else [topic for topic in known if topic.lower() == wanted.lower()]
    return matches[0] if len(matches) == 1 and len(name) <= 2 else None


def _check_exists(duckdb: Any, connection: Any, client: Readable, name: Name, known_topics: Collection[str]) -> None:
    """Raise an error that suggests similar topics, unless DuckDB can resolve the table itself, such as a file."""
    try:
        connection.sql(f"FROM {quoted(*name)}")
    except duckdb.CatalogException, duckdb.BinderException:
        if (reason := why_missing(client, name, known_topics)) is not None:
            raise UnknownTopicOrPartitionError(reason) from None

        if len(name) == 2 and name[0].lower() == "views":
            _check_permission(client, name, known_topics)
            message = f"table {'.'.join(name)} does not exist: view not found (check the name, or run the view first)"
            raise UnknownTopicOrPartitionError(message) from None

        missing_topic = _topic_name(name)
        user_topics = [topic for topic in known_topics if not topic.startswith("__")]
        similar = _similar_topics(missing_topic, user_topics)
        advice = _topic_advice(similar, user_topics)
        _check_permission(client, name, known_topics, f" ({advice})" if similar else "")
        raise UnknownTopicOrPartitionError(f'topic "{missing_topic}" not found ({advice})') from None


def _similar_topics(wanted: str, topics: list[str]) -> list[str]:
    """Return the topics whose names are close to `wanted`, followed by those that contain it."""
    by_lowercase = {topic.lower(): topic for topic in topics}
    close = [by_lowercase[candidate] for candidate in difflib.get_close_matches(wanted.lower(), by_lowercase)]
    containing = [topic for topic in topics if wanted.lower() in topic.lower()]
    return list(dict.fromkeys(close + containing))


def _topic_advice(similar: list[str], topics: list[str]) -> str:
    """Suggest the `similar` topics, or else list the cluster's topics."""
    if not topics:
        return "the cluster has no topics"

    listed = [topic if topic.isidentifier() else f'"{topic}"' for topic in (similar or topics)[:10]]
    if similar:
        return f"did you mean {' or '.join(listed)}?"
    more = f" and {len(topics) - 10:,} more" if len(topics) > 10 else ""
    return f"the topics are {', '.join(listed)}{more}"


def _check_permission(client: Readable, name: Name, known_topics: Collection[str], advice: str = "") -> None:
    """Raise if the cluster hides a topic that this name may refer to."""
    if isinstance(client, DataDir):
        return

    prefix = _prefix(name)
    candidates = [state_topic_of(name[1]) if prefix == "views" else _topic_name(name)]
    if prefix not in (None, "views", "latest"):
        candidates.append(state_topic_of(name[0]))

    for topic in candidates:
        if topic not in known_topics and is_hidden(client, topic):
            raise TopicAuthorizationFailedError(
                f'cannot read table {".".join(name)}: this client is not authorized to access topic "{topic}". '
                f"Ask for the READ permission on it, or check the name{advice}"
            ) from None


def check_missing_table(
    duckdb: Any, connection: Any, client: Readable, query: str, candidates: Collection[Name], known: Collection[str]
) -> None:
    """Raise if a query without a syntax tree has failed because one of its `candidates` is a forbidden topic."""
    missing_table = _first_missing_table(duckdb, connection, query)
    for name in candidates:
        if name[-1] == missing_table:
            _check_permission(client, name, known)


def _first_missing_table(duckdb: Any, connection: Any, query: str) -> str | None:
    """Bind a query's statements without running them, and return the first table that DuckDB's catalog lacks."""
    connection.execute("SET errors_as_json = true")
    for statement in connection.extract_statements(query):
        try:
            connection.execute(f"EXPLAIN {statement.query}")
        except duckdb.CatalogException as error:
            # The JSON object follows the name of the exception.
            details = json.loads(str(error)[str(error).index("{") :])
            if details.get("error_subtype") == "MISSING_ENTRY" and details.get("type") == "Table":
                return str(details["name"])
        except duckdb.Error:
            continue
    return None


def own_name(name: Name) -> str:
    """Return the name of the temporary view that holds a table's rows."""
    return name[0] if len(name) == 1 else f"table {'.'.join(name)}"


def publish(connection: Any, name: Name, all_names: Collection[Name]) -> None:
    """Expose the view `own_name(name)` under the name used in the query, which may include a schema and catalog."""
    source = quoted(own_name(name))
    if len(name) == 2 and any(len(other) > 2 and other[0] == name[0] for other in all_names):
        # DuckDB rejects a schema with the same name as a catalog, but it also resolves two-part names in that catalog.
        name = (name[0], "main", name[1])
    if len(name) > 2:
        connection.execute(f"ATTACH IF NOT EXISTS ':memory:' AS {quoted(name[0])}")
    if len(name) > 1:
        connection.execute(f"CREATE SCHEMA IF NOT EXISTS {quoted(*name[:-1])}")
        connection.execute(f"CREATE OR REPLACE VIEW {quoted(*name)} AS FROM {source}")


def table_names(query: str) -> list[Name]:
    """Return the names of the tables that a query reads."""
    duckdb = needs("duckdb", "sql")
    try:
        with duckdb.connect() as connection:
            return list(syntax.reads(duckdb, connection, query).tables)
    except duckdb.Error:
        # The error is reported when the query runs.
        return []


def possible_topics(query: str, given: Mapping[str, Any]) -> set[str]:
    """Return the topics that a query may read, without contacting a cluster.

    A captured table's name is kept whole, because a capture's topics start with the capture's name.
    """
    topics = set()
    for parts in table_names(query):
        topics.add(".".join(parts[1:] if _prefix(parts) in ("latest", "views") else parts))

    for name, table in given.items():
        topics.discard(name)
        if isinstance(table, Topic):
            topics.add(table.name)
        elif hasattr(table, "_native"):
            topics.add(table.topic)
    return topics
