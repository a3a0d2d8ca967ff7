"""Exactly-once PostgreSQL connectors, created with `Client.capture` and `Client.sink`.

>>> import strandline as sl
>>> with sl.Cluster() as cluster:
...     cluster.capture("shop", "postgresql://app@db.example/shop", tables=["orders"])
...     cluster.sink("sums", "revenue", "postgresql://bi@dwh.example/bi", table="revenue")
<Capture 'shop': orders>
<Sink 'sums': revenue to table revenue>
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Literal

from strandline._base.arguments import convert
from strandline._base.optional import needs
from strandline._input.specs import SinkSpec
from strandline._jobs.job import BaseJob
from strandline._jobs.status import PipelineStatus
from strandline._schemas import for_scan, plain
from strandline._sql_sink import uses_sqlalchemy
from strandline.postgres._specs import CaptureSpec
from strandline.scan._formats import canonical

if TYPE_CHECKING:
    import sqlalchemy

    from strandline._delivery.sink import BaseSinkRunner
    from strandline._jobs.registry import ListedJob
    from strandline._strandline import Client, Cluster
    from strandline.postgres._capture import CaptureRunner
    from strandline.typing import CapturedTables, KeyReading, Position, ReadSchema, TopicName, ValueFormat

__all__ = ["Capture", "Sink"]


def _check_libraries(what: str) -> None:
    try:
        needs("psycopg", what)
        needs("pyarrow", what)
    except ImportError as error:
        raise ImportError(f'{what} needs psycopg and pyarrow: pip install "psycopg[binary]" pyarrow') from error


class Capture(BaseJob[PipelineStatus]):
    """A change data capture (CDC) job that streams PostgreSQL tables to topics as Debezium events, exactly once.

    Create one with `Cluster.capture` or `Client.capture`. Its replication slot retains WAL while the job is not
    running, so call `delete` when you are finished with the capture.

    Parameters
    ----------
    client : Cluster or Client
        The cluster to write to.
    name : str
        The job name (`a-z`, `0-9` and `_`), also used for its replication slot, publication and
        transactional id. The output topics are `NAME.SCHEMA.TABLE`.
    url : str
        A libpq connection string, such as "postgresql://app@db/shop". The role needs REPLICATION,
        ownership of the tables, and CREATE on the database.
    tables : list of str, or dict of str to list of str
        The tables, as `table` or `schema.table`. Each needs a primary key and `REPLICA IDENTITY FULL`.
        Use a dict to select columns.
    publication : str, optional
        An existing publication that covers all changes to the tables. The capture never alters or drops it, so the role
        needs only REPLICATION and SELECT. By default, the capture creates its own publication.
    """

    _kind = "capture"

    def __init__(
        self, client: Cluster | Client, name: str, url: str, *, tables: CapturedTables, publication: str | None = None
    ) -> None:
        """Validate the arguments without sending a request."""
        _check_libraries("a capture")
        selections = tables if isinstance(tables, Mapping) else dict.fromkeys(convert.names("tables", tables))
        columns = {
            table: None if names is None else convert.names("tables", names) for table, names in selections.items()
        }
        self._spec = CaptureSpec(name, url, columns, publication)
        super().__init__(client, name)

    def _new_runner(self, until: str | None) -> CaptureRunner:
        from strandline.postgres._capture import CaptureRunner

        return CaptureRunner(self._spec, self._client, until)

    def _writes(self, topic: str) -> bool:
        return topic.startswith(f"{self.name}.")

    def _delete_from_database(self, listed: ListedJob | None) -> None:
        from strandline.postgres._cleanup import drop_capture

        if listed is not None and listed["uses_database"]:
            drop_capture(self._client, listed, self._spec.url)

    def reset(self) -> None:
        """Stop the capture wherever it runs, drop its slot and any publication it created, and discard its checkpoint.

        The topics remain. The next run takes a new snapshot and writes only the differences, including deletions, so
        there is no `start` or `clear` option.
        """
        self._stop_earlier_run()
        self._new_runner(None).reset()

    def __repr__(self) -> str:
        """Show the name and the tables."""
        return f"<Capture {self.name!r}: {', '.join(self._spec.tables)}>"


class Sink(BaseJob[PipelineStatus]):
    """A job that writes a topic, view or captured table to a database table, exactly once.

    Create one with `Cluster.sink` or `Client.sink`. Columns are matched by name.

    Parameters
    ----------
    client : Cluster or Client
        The cluster that contains the source.
    name : str
        The job's name. A sink resumes from the checkpoint of the last run with this name.
    topic : str or Topic
        The source: a topic, a view (`"views.NAME"`) or a captured table (`"CAPTURE.TABLE"`). A view or
        captured table supplies its own columns and key.
    url : str, sqlalchemy.URL or sqlalchemy.Engine
        A libpq connection string, such as "postgresql://bi@dwh/bi", or a SQLAlchemy URL or engine.
    table : str
        The target, as `table` or `schema.table`. Only a SQLAlchemy sink creates a missing table.
    key : str or list of str, optional
        The columns of a unique index. With a key, records are upserted, and a tombstone or Debezium delete event
        deletes its row. By default each record of a topic is inserted.
    columns : list of str, or dict of str to str, optional
        The columns to write, or a mapping from column to source field: `{"user_id": "userId"}`. Other fields are
        ignored, and other columns get their defaults. Without this option, the sink stops if a field has no matching
        column.
    key_format : str, default "auto"
        The format of a topic's record keys. "auto" uses the registered key schema if there is one, and otherwise reads
        keys as text.
    value_format : str, default "auto"
        The format of a topic's values, such as "connect" or "debezium". "auto" reads JSON, Avro and Protobuf.
    schema : generated Protobuf class, str or dict, optional
        The Protobuf or Avro definition of values that have no schema ID. A SQLAlchemy sink also accepts a
        pyarrow schema, a dict of pyarrow types or a model, as the column types of a missing table. A record without
        a required field is invalid.
    key_schema : generated Protobuf class, str or dict, optional
        The Protobuf or Avro definition of keys that have no schema ID.
    errors : {"raise", "reject"}, default "raise"
        Whether an invalid record in a topic stops the sink, or is written to the table
        `strandline_rejected`.
    start : position, optional
        Where the first run starts in a topic: "earliest", "latest", a time, or offsets. By default, it starts at the
        earliest records, and a sink without `key` raises if the table already contains rows.
    batch_rows : int, default 250000
        The maximum number of offsets to read per transaction. This limit does not apply to a view or captured table,
        whose checkpoints are never split across transactions.
    """

    _kind = "sink"

    def __init__(
        self,
        client: Cluster | Client,
        name: str,
        topic: TopicName,
        url: str | sqlalchemy.URL | sqlalchemy.Engine,
        *,
        table: str = "",
        key: str | Sequence[str] | None = None,
        columns: Sequence[str] | Mapping[str, str] | None = None,
        key_format: KeyReading = "auto",
        value_format: ValueFormat | Literal["auto", "schema", "connect", "debezium"] = "auto",
        schema: ReadSchema | None = None,
        key_schema: ReadSchema | None = None,
        errors: Literal["raise", "reject"] = "raise",
        start: Position | None = None,
        batch_rows: int = 250_000,
    ) -> None:
        """Validate the arguments without sending a request."""
        # Reject an object store URL or a plain path. A libpq connection string contains `=` or `:`.
        if re.fullmatch(r"(s3|gs|az|abfss?|file)://.*|[^=:@]+", str(url)):
            advice = f"use export({name!r}, topic, {str(url)!r}) to write Parquet files or a Delta table there"
            raise ValueError(f"sink {name!r}: {url} is not a database URL: {advice}")
        if not table:
            raise TypeError(f"sink {name!r} needs table=, the name of the target table")
        self._sqlalchemy_url = url if uses_sqlalchemy(url) else None
        if self._sqlalchemy_url is None:
            _check_libraries("a sink")

        if columns is not None and not isinstance(columns, Mapping):
            columns = {column: column for column in convert.names("columns", columns)}

        key_format, _ = plain.resolve(key_format, key_schema, is_key=True)
        value_format, declared = plain.resolve(value_format, schema)
        if schema is not None and value_format not in plain.FORMATS and self._sqlalchemy_url is None:
            raise TypeError(
                f"sink {name!r}: schema must be an Avro or Protobuf definition: the table defines the types"
            )

        self._spec = SinkSpec(
            name=name,
            topic=convert.topic("topic", topic),
            url=str(url),
            schema=None if declared is None or self._sqlalchemy_url is None else for_scan(declared),
            table=table,
            key=[] if key is None else convert.names("key", key),
            columns=None if columns is None else dict(columns),
            key_format=canonical(key_format),
            value_format=canonical(value_format),
            errors=errors,
            start="earliest" if start is None else start,
            has_explicit_start=start is not None,
            batch_rows=int(batch_rows),
        )
        super().__init__(client, name)

    def _new_runner(self, until: str | None) -> BaseSinkRunner:
        if self._sqlalchemy_url is not None:
            from strandline._sql_sink.runner import SqlSinkRunner

            return SqlSinkRunner(self._spec, self._client, until, self._sqlalchemy_url)

        from strandline.postgres._sink import SinkRunner

        return SinkRunner(self._spec, self._client, until)

    def _delete_from_database(self, listed: ListedJob | None) -> None:
        if listed is not None and not listed["uses_database"]:
            return

        if self._sqlalchemy_url is None:
            from strandline.postgres import _cleanup as cleanup

            cleanup.forget_sink(self.name, listed, self._spec.url, self._spec.table)
        else:
            from strandline._sql_sink.runner import forget_sink

            forget_sink(self.name, listed, self._sqlalchemy_url, self._spec.table)

    def _reads(self) -> set[str]:
        return {self._spec.topic}

    def reset(self, start: Position | None = None, *, clear: bool = False) -> None:
        """Stop the sink wherever it runs, and discard its checkpoint.

        Existing rows remain unless `clear` is set, so a topic sink without a `key` inserts duplicates. If the source is
        a view or captured table, the next run takes a new snapshot.

        Parameters
        ----------
        start : position, optional
            Where the next run starts in the topic. Defaults to the sink's `start`. Not supported for a view or captured
            table.
        clear : bool, default False
            Also delete rows from the target table. If the source is a topic, this deletes **all** rows and logs a
            warning. For a view or captured table, it deletes only those that the sink has written.

        Raises
        ------
        PipelineError
            If the database is inaccessible.
        """
        self._stop_earlier_run()
        self._new_runner(None).reset(start, clear=clear)

    def __repr__(self) -> str:
        """Show the name, the topic and the table."""
        return f"<Sink {self.name!r}: {self._spec.topic} to table {self._spec.table}>"
