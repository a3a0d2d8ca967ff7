"""A topic as Parquet files or a Delta table, exactly once: the result of `Client.export`."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Literal
from urllib.parse import urlsplit
from urllib.request import url2pathname

from strandline._base.arguments import convert
from strandline._base.optional import needs
from strandline._jobs.job import BaseJob
from strandline._jobs.status import JobStatus
from strandline._schemas import for_scan
from strandline.export._specs import ExportSpec, TimePart
from strandline.scan._formats import canonical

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
    """Partition an export by the day of a column in UTC. The folders are named like `at_day=2026-03-01`.

    Parameters
    ----------
    column : str
        A column of timestamps or dates. "timestamp" is that of the record, unless the rows have such a column.
    """
    return TimePart(column, "day")


def hour(column: str) -> TimePart:
    """Partition an export by the hour of a column in UTC. The folders are named like `at_hour=2026-03-01-12`.

    Parameters
    ----------
    column : str
        As in `day`.
    """
    return TimePart(column, "hour")


def _location(target: PathName) -> str:
    """Return the URL of a cloud, or the absolute path of a folder."""
    if isinstance(target, str) and target.startswith("file://"):
        target = url2pathname(urlsplit(target).path)
    if isinstance(target, str) and "://" in target:
        return target.rstrip("/")
    return os.path.abspath(convert.path("target", target))


class Export(BaseJob[JobStatus]):
    """The records of a topic, written to Parquet files or to a Delta table exactly once.

    It is created by `Cluster.export` and `Client.export`, which take the arguments after `client`. No type is inferred:
    the schema is declared, or is that of the registry.

    Parameters
    ----------
    client : Cluster or Client
    name : str
        Its transactional id, and the beginning of the names of its files. Its state is in the topic `NAME-state`.
    topic : str or Topic
    target : path-like
        A folder, or the URL of one: `s3://BUCKET/FOLDER`, `gs://BUCKET/FOLDER` or `az://CONTAINER/FOLDER`.
    format : {"parquet", "delta"}, default "parquet"
        "delta" needs the extra `delta`.
    schema : pyarrow.Schema, dict of str to type, pydantic model or dataclass, optional
        The fields of the values. Without it, the values must have a schema in a registry.
    partition_by : str, day, hour or a list of those, optional
        The columns whose values name the folders, as in Hive: `day=2026-03-01`.
    key : str or list of str, optional
        For Delta, the columns that identify a row. The last record of each key is merged, and a tombstone or
        Debezium's `d` deletes. Without them each record is a new row, and a tombstone is none.
    every : float, str or timedelta, default "1m"
        How long a record waits for its step at most. A step begins earlier if it has about 128 MB.
    start : position, default "earliest"
        Where an export without a state begins, as in `Topic.scan`.
    errors : {"raise", "reject"}, default "raise"
        Whether a record that does not fit stops the export, or goes to the topic `NAME-rejected`.
    columns : list of str, or dict of str to str, optional
        The columns to write, as in `Topic.scan`; by default the fields of the value.
    partitions : list of int, optional
        By default all, also those that are added later.
    key_format : str, default "text"
        The format of the records' keys, as in `Topic.scan`. It is used for the column `key`, and for tombstones.
    value_format : str, default "auto"
        As in `Topic.scan`. "auto" reads JSON, Avro and Protobuf.
    storage_options : dict of str to str, optional
        The options of the object store, such as `aws_access_key_id`. By default they come from the environment.

    Examples
    --------
    >>> import pyarrow as pa, pyarrow.parquet, strandline as sl, tempfile
    >>> with sl.Cluster() as cluster, tempfile.TemporaryDirectory() as folder:
    ...     with cluster.producer() as producer:
    ...         _ = producer.send_table("sales", [{"item": "tea"}, {"item": "cake"}])
    ...     lake = cluster.export("lake", "sales", folder, schema={"item": pa.string()})
    ...     lake.run(until="latest").written
    ...     pyarrow.parquet.read_table(folder).to_pydict()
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
        target: PathName,
        *,
        format: Literal["parquet", "delta"] = "parquet",
        schema: ReadSchema | None = None,
        partition_by: str | TimePart | Sequence[str | TimePart] | None = None,
        key: str | Sequence[str] | None = None,
        every: Duration = "1m",
        start: Position = "earliest",
        errors: Literal["raise", "reject"] = "raise",
        columns: Sequence[str] | Mapping[str, str] | None = None,
        partitions: Numbers | None = None,
        key_format: KeyReading = "text",
        value_format: ValueReading = "auto",
        storage_options: Mapping[str, object] | None = None,
    ) -> None:
        """Check the arguments; sends no request."""
        needs("pyarrow.parquet", "an export", refuses_older=True)
        if format == "delta":
            needs("deltalake", 'format="delta"')
        if isinstance(partition_by, str | TimePart):
            partition_by = [partition_by]
        chosen: list[str] | dict[str, str] | None = None
        if columns is not None:
            chosen = dict(columns) if isinstance(columns, Mapping) else convert.names("columns", columns)
        options = {}
        for option, value in (storage_options or {}).items():
            options[option] = str(value).lower() if isinstance(value, bool) else str(value)
        self._spec = ExportSpec(
            name=name,
            topic=convert.topic("topic", topic),
            target=_location(target),
            format=format,
            partition_by=list(partition_by or ()),
            key=[] if key is None else convert.names("key", key),
            every=convert.duration("every", every),
            start=start,
            errors=errors,
            partitions=None if partitions is None else convert.numbers("partitions", partitions),
            columns=chosen,
            key_format=canonical(key_format),
            value_format=canonical(value_format),
            schema=None if schema is None else for_scan(schema),
            storage_options=options,
        )
        self._given_client = client

    @property
    def name(self) -> str:
        """Its name."""
        return self._spec.name

    @property
    def _client(self) -> Cluster | Client:
        return self._given_client

    def _new_runner(self, until: str | None) -> ExportRunner:
        from strandline.export._runner import ExportRunner

        return ExportRunner(self._spec, self._client, until)

    def _reads(self) -> set[str]:
        return {self._spec.topic}

    def reset(self, *, clear: bool = False) -> None:
        """Stop it wherever it runs, and forget its state. No row is written twice afterwards.

        The next run refuses a folder that still has its Parquet files. A Delta table has its own offsets, at which the
        next run continues.

        Parameters
        ----------
        clear : bool, default False
            Also deletes its Parquet files, and no others; or all rows of the Delta table, with their offsets.
        """
        self._stop_earlier()
        self._new_runner(None).reset(clear=clear)

    def __repr__(self) -> str:
        """Show the name, the topic and the target."""
        return f"<Export {self.name!r}: {self._spec.topic} to {self._spec.target}>"
