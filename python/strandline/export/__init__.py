"""Exactly-once export of topics, views and captured tables to Parquet files or Delta tables."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Literal
from urllib.parse import urlsplit
from urllib.request import url2pathname

from strandline._base.arguments import convert
from strandline._base.job_arguments import TimePart
from strandline._base.optional import needs
from strandline._jobs.job import BaseJob
from strandline._jobs.status import JobStatus
from strandline._schemas import for_scan, plain
from strandline.export._specs import ExportSpec
from strandline.scan._formats import canonical
from strandline.targets import Target

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline._strandline import Client, Cluster
    from strandline.export._runner import ExportRunner
    from strandline.typing import (
        Duration,
        KeyReading,
        Numbers,
        PathName,
        Position,
        ReadSchema,
        TopicName,
        ValueReading,
    )

__all__ = ["Export", "day", "hour"]


def day(column: str) -> TimePart:
    """Partition an export by the UTC day of a column, in directories such as `at_day=2026-03-01`.

    Parameters
    ----------
    column : str
        A timestamp or date column. "timestamp" refers to the record timestamp, unless the topic's values contain a
        field with that name.

    Returns
    -------
    TimePart
        A value for `partition_by`.

    Examples
    --------
    >>> import strandline as sl
    >>> sl.day("at").name
    'at_day'
    """
    return TimePart(column, "day")


def hour(column: str) -> TimePart:
    """Partition an export by the UTC hour of a column, in directories such as `at_hour=2026-03-01-12`.

    Parameters
    ----------
    column : str
        A timestamp or date column. "timestamp" refers to the record timestamp, unless the topic's values contain a
        field with that name.

    Returns
    -------
    TimePart
        A value for `partition_by`.

    Examples
    --------
    >>> import strandline as sl
    >>> sl.hour("at").name
    'at_hour'
    """
    return TimePart(column, "hour")


def _location(target: PathName | Target) -> str:
    """Return an object store URL, the absolute path of a directory, or the label of a custom target."""
    if isinstance(target, Target):
        return f"custom:{type(target).__name__}"
    if isinstance(target, str) and target.startswith("file://"):
        target = url2pathname(urlsplit(target).path)
    if isinstance(target, str) and "://" in target:
        return target.rstrip("/")
    return os.path.abspath(convert.path("target", target))


class Export(BaseJob[JobStatus]):
    """A job that writes a topic, view or captured table to Parquet files or a Delta table, exactly once.

    Create one with `Cluster.export` or `Client.export`.

    Parameters
    ----------
    client : Cluster or Client
        The cluster that contains the source.
    name : str
        The job's name. An export resumes from the checkpoint of the last run with this name.
    topic : str or Topic
        The source: a topic, a view (`"views.NAME"`) or a captured table (`"CAPTURE.TABLE"`). A view or
        captured table supplies its own columns, types and key, and requires `format="delta"`.
    target : path-like or strandline.targets.Target
        A local directory, `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`, or a custom target.
    format : {"parquet", "delta"}, default "parquet"
        The output format. Delta requires the `delta` extra.
    schema : pyarrow.Schema, dict of str to pyarrow.DataType, pydantic model or dataclass, optional
        The fields of a topic's values. Exports never infer types, so this is required unless the values use a schema
        registry.
        A Protobuf or Avro definition decodes values that have no schema ID.
    key_schema : generated Protobuf class, str or dict, optional
        The Protobuf or Avro definition of keys that have no schema ID.
    partition_by : str, day, hour or a list of those, optional
        The columns for Hive-style partition directories, such as `day=2026-03-01`.
    key : str or list of str, optional
        The columns that identify a row in Delta. With a key, records are upserted, and a tombstone or Debezium delete
        event deletes its row. By default each record of a topic is appended, and tombstones are skipped.
    every : float, str or timedelta, default "1m"
        The longest time that a change waits before it is written. A topic export writes sooner if about 128 MB of
        records accumulate.
    start : position, optional
        Where the first run starts in a topic: "earliest", "latest", a time, or offsets. By default, it starts at the
        earliest records, and an export without `key` raises if the target contains another writer's rows.
    errors : {"raise", "reject"}, default "raise"
        Whether an invalid record in a topic stops the export, or is sent to the topic `NAME-rejected`.
    columns : list of str, or dict of str to str, optional
        The columns to write, or a mapping from output name to source name. When exporting a topic, you can also select
        "key", "timestamp", "partition", "offset" and "headers". Defaults to all fields of the value.
    partitions : list of int, optional
        The topic partitions to read. Defaults to all, including those added later.
    key_format : str, default "text"
        The format of a topic's record keys, such as "int64" or "avro". Used for tombstones and the "key"
        column.
    value_format : str, default "auto"
        The format of a topic's values, such as "text" or "debezium". "auto" reads JSON, Avro and Protobuf.
    storage_options : dict of str to str, optional
        Object store settings, such as `aws_access_key_id`. By default they come from the environment.

    Examples
    --------
    >>> import pyarrow as pa, pyarrow.parquet, strandline as sl, tempfile
    >>> with sl.Cluster() as cluster, tempfile.TemporaryDirectory() as path:
    ...     with cluster.producer() as producer:
    ...         _ = producer.send_table("sales", [{"item": "tea"}, {"item": "cake"}])
    ...     lake = cluster.export("lake", "sales", path, schema={"item": pa.string()})
    ...     lake.run(until="latest").written
    ...     pyarrow.parquet.read_table(path).to_pydict()
    2
    {'item': ['tea', 'cake']}
    """

    __module__ = "strandline"
    _kind = "export"

    def __init__(
        self,
        client: Cluster | Client,
        name: str,
        topic: TopicName,
        target: PathName | Target,
        *,
        format: Literal["parquet", "delta"] = "parquet",
        schema: ReadSchema | None = None,
        partition_by: str | TimePart | Sequence[str | TimePart] | None = None,
        key: str | Sequence[str] | None = None,
        every: Duration = "1m",
        start: Position | None = None,
        errors: Literal["raise", "reject"] = "raise",
        columns: Sequence[str] | Mapping[str, str] | None = None,
        partitions: Numbers | None = None,
        key_format: KeyReading = "text",
        key_schema: ReadSchema | None = None,
        value_format: ValueReading = "auto",
        storage_options: Mapping[str, object] | None = None,
    ) -> None:
        """Validate the arguments without sending a request."""
        needs("pyarrow.parquet", "an export", refuses_older=True)
        custom = target if isinstance(target, Target) else None
        if custom is not None and format != "parquet":
            raise ValueError(f"export {name!r}: a custom target has no format: remove format=")
        if format == "delta":
            needs("deltalake", 'format="delta"')

        if isinstance(partition_by, str | TimePart):
            partition_by = [partition_by]
        selected_columns: list[str] | dict[str, str] | None = None
        if columns is not None:
            selected_columns = dict(columns) if isinstance(columns, Mapping) else convert.names("columns", columns)

        options = {}
        for option, value in (storage_options or {}).items():
            text = str(value).lower() if isinstance(value, bool) else str(value)
            options[option] = convert.store_option(option, text)

        key_format, _ = plain.resolve(key_format, key_schema, is_key=True, default="text")
        value_format, schema = plain.resolve(value_format, schema)

        self._spec = ExportSpec(
            name=name,
            topic=convert.topic("topic", topic),
            target=_location(target),
            format=format if custom is None else "custom",
            custom=custom,
            partition_by=list(partition_by or ()),
            key=[] if key is None else convert.names("key", key),
            every=convert.duration("every", every),
            start="earliest" if start is None else start,
            has_explicit_start=start is not None,
            errors=errors,
            partitions=None if partitions is None else convert.numbers("partitions", partitions),
            columns=selected_columns,
            key_format=canonical(key_format),
            value_format=canonical(value_format),
            schema=None if schema is None else for_scan(schema),
            storage_options=options,
        )
        super().__init__(client, name)

    def _new_runner(self, until: str | None) -> ExportRunner:
        from strandline.export._runner import ExportRunner

        return ExportRunner(self._spec, self._client, until)

    def _reads(self) -> set[str]:
        return {self._spec.topic}

    def reset(self, start: Position | None = None, *, clear: bool = False) -> None:
        """Stop the export wherever it runs, and discard its checkpoint.

        A reset without arguments never causes duplicates. A Delta export resumes at the offsets stored in its table,
        and a Parquet export fails if the directory still contains its earlier files.

        Parameters
        ----------
        start : position, optional
            Where the next run starts in the topic, regardless of what the target contains. Unless the export has a
            `key`, rereading exported records creates duplicates. Not supported for a view or captured table.
        clear : bool, default False
            Also delete the export's own Parquet files, or **all** rows of the Delta table, including those from other
            writers. If the table may have such rows, a warning names the version to restore. The next run can use
            different column types and partitioning.

        Raises
        ------
        JobError
            If the target is inaccessible, or the name belongs to another kind of job.
        """
        self._stop_earlier_run()
        self._new_runner(None).reset(start, clear=clear)

    def __repr__(self) -> str:
        """Show the name, the topic and the target."""
        return f"<Export {self.name!r}: {self._spec.topic} to {self._spec.target}>"
