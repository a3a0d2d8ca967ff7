"""A topic as a table: what `Topic.scan` returns.

>>> import strandline as sl
>>> with sl.Cluster() as cluster:
...     with cluster.producer() as producer:
...         for number in range(3):
...             _ = producer.send("numbers", value=str(number))
...     scan = cluster.topic("numbers").scan(columns=["offset", "value"], value_format="text")
...     scan.to_pyarrow().to_pydict()
{'offset': [0, 1, 2], 'value': ['0', '1', '2']}

Nothing is copied if the layout allows it: the bytes of a cluster in this process are views into its mapped log files. A
table stays valid even if its log, topic or cluster is deleted.
"""

from __future__ import annotations

import warnings
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, SupportsIndex

from strandline._base import advice
from strandline._base.arguments import older_names
from strandline._base.optional import needs
from strandline._base.progress import Progress
from strandline.errors import KafkaError
from strandline.scan import _ends as ends, _preview as preview, _reading as reading

if TYPE_CHECKING:
    import datetime
    from collections.abc import Callable, Iterator, Mapping, Sequence

    import dask.dataframe
    import duckdb
    import pandas
    import polars
    import pyarrow
    import pyarrow.dataset
    from typing_extensions import Self

    from strandline._strandline import NativeScan
    from strandline.typing import PathName

__all__ = ["Committed", "Preview", "Progress", "Scan", "committed"]

# The largest number of rows that a preview shows.
_SHOWN = 1000
# About how many offsets a task of another engine reads.
_SPLIT_OFFSETS = 1_000_000


@dataclass(frozen=True)
class Committed:
    """The committed offsets of a group, as the `start` or `end` of a scan; created by `committed`."""

    group_id: str


def committed(group_id: str) -> Committed:
    """Use the committed offsets of a group in `Topic.scan`, as the start of the records that the group has not read.

    For a partition without a committed offset, the start is its first record, and the end is after its last. A scan
    with this start can commit its end: see `Scan.commit`.

    Parameters
    ----------
    group_id : str
        The id of the group.

    Examples
    --------
    >>> from strandline import committed
    >>> committed("billing")
    Committed(group_id='billing')
    """
    return Committed(group_id)


class Scan:
    """A table of a topic's records, between offsets that are fixed when the scan is created; it can be read repeatedly.

    The partitions follow one another, each in the order of its offsets. Each reading returns the same rows, or raises
    `OffsetOutOfRangeError` if retention has removed some of them. Libraries with Arrow's PyCapsule interface accept a
    scan directly: ``polars.DataFrame(scan)``, ``pyarrow.table(scan)``, ``duckdb.sql("select * from scan")``. A method
    that needs a library raises `ImportError` if it is not installed.
    """

    __slots__ = ("_native",)

    def __init__(self, native: NativeScan) -> None:
        """Wrap the result of `Topic.scan`."""
        self._native = native

    @property
    def topic(self) -> str:
        """The topic's name."""
        return self._native.topic

    @property
    def columns(self) -> list[str]:
        """The names of its columns."""
        return [name for name, _ in self._native.columns]

    @property
    def key_format(self) -> str:
        """The format of its keys; for "auto", the one that was chosen."""
        return self._native.formats[0]

    @property
    def value_format(self) -> str:
        """The format of its values; for "auto", the one that was chosen."""
        return self._native.formats[1]

    @property
    def ranges(self) -> dict[int, tuple[int, int]]:
        """The offsets to read in each partition: the first, and the one after the last."""
        return {partition: (start, end) for partition, start, end in self._native.ranges}

    @property
    def positions(self) -> dict[int, int]:
        """The offset after its rows in each partition: the `start` of the next scan, also after a trip through JSON.

        Raises
        ------
        ValueError
            If the scan has a limit or ends at a time, because it then leaves out records before these offsets.
        """
        if self._native.most is not None or self._native.end_time is not None:
            raise ValueError(
                f"this scan of {self.topic} has a limit or ends at a time, so a scan that starts at its end would skip "
                "records: end it at offsets, or at 'latest'"
            )
        return self._native.positions

    @property
    def schema(self) -> pyarrow.Schema:
        """The schema of `to_pyarrow`, as a `pyarrow.Schema`."""
        return reading.schema(self._native)

    def _repr_html_(self) -> str:
        from strandline.scan import _html

        return _html.scan(repr(self), self._native)

    def __arrow_c_schema__(self) -> object:
        """Return the schema of `__arrow_c_stream__`, in a capsule."""
        return self._native.schema(True)

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Read the scan as an Arrow stream in a capsule; bytes have view types unless the scan has another layout.

        If `requested_schema` has the same column names, the columns have its types.
        """
        return self._native.stream(requested_schema, True)

    def to_pyarrow(self, *, progress: Progress = False) -> pyarrow.Table:
        """Read the whole scan into a `pyarrow.Table`.

        If the fields of JSON values were inferred, the table's columns fit every value: `schema` is inferred from a
        sample, and if a record has other fields or values of other types, the whole scan is read once more.
        `to_pandas`, `to_polars` and `write_parquet` do the same. `to_duckdb`, `dataset` and `scan_polars` read a scan
        of up to 256 MB once in advance.

        Parameters
        ----------
        progress : bool or callable, default False
            As in `to_batches`.
        """
        return reading.table(self._native, False, progress)

    def to_batches(self, *, progress: Progress = False) -> Iterator[pyarrow.RecordBatch]:
        """Read the scan as pyarrow batches; only a few of them are in memory at a time.

        All batches have the same `schema`. Fields of JSON values that it lacks are left out, and a warning names them
        at the end.

        Parameters
        ----------
        progress : bool or callable, default False
            `True` shows a tqdm bar (tqdm must be installed), in a terminal and in a notebook. A function is called
            after each batch with the number of offsets read and the total.

        Returns
        -------
        iterator of pyarrow.RecordBatch

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for number in range(9):
        ...             _ = producer.send("numbers", value=str(number))
        ...     scan = cluster.topic("numbers").scan(batch_rows=1000)
        ...     table = scan.to_pyarrow(progress=lambda read, total: print(f"{read} of {total}"))
        9 of 9
        """
        module = needs("pyarrow", "Scan.to_batches")
        return (module.record_batch(batch) for batch in reading.batches(self._native, False, progress))

    def to_pandas(self, *, progress: Progress = False, **options: Any) -> pandas.DataFrame:
        """Read the whole scan into a `pandas.DataFrame`.

        Parameters
        ----------
        progress : bool or callable, default False
            As in `to_batches`.
        **options
            The options of `pyarrow.Table.to_pandas`.
        """
        needs("pandas", "Scan.to_pandas")
        needs("pyarrow", "Scan.to_pandas")
        from strandline.scan._for_pandas import to_frame

        return to_frame(reading.table(self._native, True, progress), **options)

    def to_polars(self, *, progress: Progress = False) -> polars.DataFrame:
        """Read the whole scan into a `polars.DataFrame`.

        Parameters
        ----------
        progress : bool or callable, default False
            As in `to_batches`.
        """
        needs("polars", "Scan.to_polars")
        from strandline.scan._for_polars import to_polars

        return to_polars(self._native, progress)

    def scan_polars(self) -> polars.LazyFrame:
        """Return a `polars.LazyFrame` of the scan: only the columns and rows that a query needs are read.

        >>> import polars as pl, strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for number in range(9):
        ...             _ = producer.send("numbers", value=str(number))
        ...     lazy = cluster.topic("numbers").scan(value_format="text").scan_polars()
        ...     lazy.filter(pl.col("offset") > 6).select("value").collect().to_series().to_list()
        ['7', '8']
        """
        needs("polars", "Scan.scan_polars")
        from strandline.scan._for_polars import scan_polars

        return scan_polars(reading.for_queries(self._native))

    def to_duckdb(self, connection: duckdb.DuckDBPyConnection | None = None) -> duckdb.DuckDBPyRelation:
        """Return a DuckDB relation that reads only what its queries need.

        Parameters
        ----------
        connection : duckdb.DuckDBPyConnection, optional
            By default DuckDB's default connection.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for carrier in ("UA", "AA", "UA"):
        ...             _ = producer.send("flights", key=carrier)
        ...     flights = cluster.topic("flights").scan(key_format="text").to_duckdb()
        ...     flights.aggregate("key, count(*) as flights").order("key").fetchall()
        [('AA', 1), ('UA', 2)]
        """
        module = needs("duckdb", "Scan.to_duckdb")
        needs("pyarrow.dataset", "Scan.to_duckdb")
        from strandline.scan._arrays import alike_names
        from strandline.scan._dataset import DuckDataset

        dataset = DuckDataset(reading.for_queries(self._native))
        if alike := next(alike_names(dataset.schema), None):
            warnings.warn(
                f"DuckDB ignores case, so {alike[1]} means the column {alike[0]}: rename or drop one", stacklevel=2
            )
        relation: duckdb.DuckDBPyRelation = (connection or module).from_arrow(dataset)
        return relation

    def to_dask(self, npartitions: int | None = None) -> dask.dataframe.DataFrame:
        """Return a Dask frame whose partitions are `splits` that read only the columns in use.

        Timestamps have the type of pandas, and all other columns have Arrow's types.

        Parameters
        ----------
        npartitions : int, optional
            By default one for each million offsets, and at least as many as the scan has partitions.
        """
        needs("dask.dataframe", "Scan.to_dask")
        from strandline.scan import _dask_frame as dask_frame

        return dask_frame.of(self._parts(npartitions))

    def to_ray(self, blocks: int | None = None) -> Any:
        """Return a `ray.data.Dataset` whose read tasks are `splits`.

        Parameters
        ----------
        blocks : int, optional
            The number of tasks, by default as in `to_dask`.
        """
        module = needs("ray.data", "Scan.to_ray")
        from strandline.scan._ray_source import ScanDatasource

        parts = self._parts(blocks)
        return module.read_datasource(ScanDatasource(parts), override_num_blocks=len(parts))

    def _parts(self, count: int | None = None) -> list[Scan]:
        """Split it for another engine."""
        offsets = sum(end - start for start, end in self.ranges.values())
        return self.splits(max(1, len(self.ranges), offsets // _SPLIT_OFFSETS) if count is None else count)

    def dataset(self) -> pyarrow.dataset.Dataset:
        """Return a `pyarrow.dataset.Dataset` with exact filters that pushes down columns, offsets and partitions."""
        needs("pyarrow.dataset", "Scan.dataset")
        from strandline.scan._dataset import ScanDataset

        return ScanDataset(reading.for_queries(self._native))

    def count(self) -> int:
        """Count the records from the headers of their batches, without decoding them.

        Batches are not decompressed, unless the scan starts or ends at a time.
        """
        return self._native.count()

    @older_names(where="path")
    def write_parquet(self, path: PathName, *, progress: Progress = False, **options: Any) -> int:
        """Write the scan to a Parquet file, batch by batch, and return the number of rows.

        The file appears only when it is complete: if this fails, an existing file is unchanged.

        Parameters
        ----------
        path : path-like
            The path of the file.
        progress : bool or callable, default False
            As in `to_batches`.
        **options
            The options of `pyarrow.parquet.ParquetWriter`.
        """
        needs("pyarrow.parquet", "Scan.write_parquet")
        from strandline.scan._parquet import write

        return write(self._native, path, progress, options)

    def select(self, columns: str | Sequence[str]) -> Scan:
        """Return the same scan with only these of its columns, in this order.

        Parameters
        ----------
        columns : list of str
            Names from `columns`.

        Raises
        ------
        ValueError
            If the scan has no such column.
        """
        return Scan(self._native.select(_names(columns)))

    def drop(self, columns: str | Sequence[str]) -> Scan:
        """Return the same scan without these of its columns.

        Parameters
        ----------
        columns : str or list of str
            Names from `columns`. For an inferred field of the values, all records are read first to fix the others.

        Raises
        ------
        ValueError
            If the scan has no such column.
        """
        return Scan(self._native.without(_names(columns)))

    def head(self, rows: SupportsIndex = 5) -> Preview:
        """Return a scan of the first rows, which shows them as a table with the types of its columns.

        Parameters
        ----------
        rows : int, default 5
            The largest number of rows.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for delay in range(9):
        ...             _ = producer.send("flights", {"delay": delay})
        ...     cluster.topic("flights").scan(value_format="json", columns=["offset", "delay"]).head(2)
        offset  delay
        int64   int64
        0       0
        1       1
        """
        return Preview(self._native.limit(ends.counted(rows)))

    def tail(self, rows: SupportsIndex = 5) -> Preview:
        """Return a scan of the last rows, which shows them as `head` does.

        Among the last rows of several partitions, it has those with the newest timestamps.

        Parameters
        ----------
        rows : int, default 5
            The largest number of rows.
        """
        return Preview(ends.last(self._native, ends.counted(rows)))

    def commit(self) -> None:
        """Commit `positions` for the group of `start=committed(group_id)`, so that its next scan has only new records.

        A ``with`` block on such a scan calls this at its end, unless the block raises an exception. A later commit of
        the group stays. Brokers forget a group after `offsets.retention.minutes` (a week) without a commit.

        Raises
        ------
        ValueError
            If the scan has another start, has a limit or ends at a time.
        KafkaError
            If the group has active members.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster, cluster.producer() as producer:
        ...     for run in range(2):
        ...         _ = producer.send("orders", str(run)).result()
        ...         with cluster.topic("orders").scan(sl.committed("nightly")) as new:
        ...             print(new.to_pyarrow()["value"].to_pylist())
        [b'0']
        [b'1']
        """
        self._native.commit(self._to_commit())

    def _to_commit(self) -> dict[int, int]:
        if self._native.group_id is None:
            raise ValueError(
                f"this scan of {self.topic} has no group to commit for: create it with start=committed(group_id), and "
                "commit that scan rather than a part of it"
            )
        return self.positions

    def __enter__(self) -> Self:
        """Return the scan itself, if it can `commit`."""
        self._to_commit()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_details: object) -> None:
        """Commit, unless the block has raised an exception."""
        if kind is None:
            self.commit()

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> object:
            """Say what to write instead of a method of a frame."""
            raise AttributeError(advice.missing("Scan", name))

    def limit(self, rows: int) -> Scan:
        """Return the same scan with at most this many rows.

        Parameters
        ----------
        rows : int
            The largest number of rows.
        """
        return Scan(self._native.limit(ends.counted(rows)))

    def within(self, ranges: Mapping[int, Sequence[int]] | Mapping[str, Sequence[int]]) -> Scan:
        """Return the same scan with only these offsets.

        Parameters
        ----------
        ranges : dict of int to (int, int)
            For each partition the first offset, and the one after the last; also `ranges` after a trip through JSON.
        """
        offsets = [(int(key) if isinstance(key, str) else key, start, end) for key, (start, end) in ranges.items()]
        return Scan(ends.pinned(self._native).within(offsets))

    def since(self, timestamp: int | datetime.date | str) -> Scan:
        """Return the same scan without the records before a time.

        Parameters
        ----------
        timestamp : int, datetime, date or str
            As in `Producer.send`: an integer is milliseconds since 1970.
        """
        return Scan(ends.pinned(self._native).since(timestamp))

    def splits(self, count: int) -> list[Scan]:
        """Split the scan into scans with about the same number of offsets.

        Together, in order, they have the rows of this scan, and all have the same columns. If these are inferred, this
        call reads all records to fix them; a `schema` for JSON avoids that.

        Scans can be pickled, so Dask's ``client.map``, Ray, Spark
        and `multiprocessing` accept the parts directly. A pickled scan has the address of its cluster, the topic and
        its id, the offsets, the columns, and **all options of `connect`, including secrets**, because the other process
        opens its own connections: send it only where the secrets may go. The other process reads the same rows. It
        reads the topic of a `Cluster` from its `bootstrap_servers`, so the cluster must still run, and a topic in a
        data dir from its path.

        Parameters
        ----------
        count : int
            The number of scans; there are fewer if there are fewer offsets.

        Raises
        ------
        ValueError
            If `count` is 0, or the scan has a limit.

        Examples
        --------
        >>> import pickle, strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for number in range(9):
        ...             _ = producer.send("numbers", value=str(number))
        ...     parts = cluster.topic("numbers").scan().splits(3)
        ...     [pickle.loads(pickle.dumps(part)).count() for part in parts]
        [3, 3, 3]
        """
        # Wrong arguments are refused before all records are read.
        self._native.splits(count)
        return [Scan(part) for part in reading.fixed(self._native).splits(count)]

    def __reduce__(self) -> tuple[Callable[[dict[str, Any]], Scan], tuple[dict[str, Any]]]:
        """Pickle the scan: see `splits`."""
        return _restore, (self._native.state(),)

    def __copy__(self) -> Scan:
        """Return the same object: scans are immutable."""
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> Scan:
        """Return the same object: scans are immutable."""
        return self

    def __repr__(self) -> str:
        """Show the number of offsets and partitions, and the columns."""
        ranges = self._native.ranges
        offsets = sum(end - start for _, start, end in ranges)
        plural = "" if len(ranges) == 1 else "s"
        columns = ", ".join(self.columns)
        return f"<Scan of '{self.topic}': {offsets:,} offsets in {len(ranges)} partition{plural}; {columns}>"


class Preview(Scan):
    """A scan of a few rows, from `head` or `tail`: its repr is a table of them, which needs pyarrow.

    The repr shows keys and values with the format "auto", unless the scan names a format. Its last line then says so.
    """

    __slots__ = ()

    def __len__(self) -> int:
        """Count the rows."""
        return self.count()

    def _repr_html_(self) -> str:
        from strandline.scan import _html

        return _html.records(self._native, _SHOWN)

    def __repr__(self) -> str:
        """Show the rows below the names and the types of their columns."""
        try:
            return preview.cells(self._native, _SHOWN).text()
        except (KafkaError, ImportError, ValueError) as error:
            return f"{super().__repr__()}: {error}"


def _names(columns: str | Sequence[str]) -> list[str]:
    return [columns] if isinstance(columns, str) else list(columns)


def _left_out(topic: str, fields: list[tuple[str, int]]) -> None:
    """Warn about fields that have no column."""
    reported = ", ".join(f"{name} ({count:,} record{'' if count == 1 else 's'})" for name, count in fields[:10])
    more = f" and {len(fields) - 10:,} more" if len(fields) > 10 else ""
    warnings.warn(
        f"records of {topic} have fields without a column, because the columns were inferred from other records: "
        f"{reported}"
        f"{more}; give a schema that has them, or read all at once (to_pyarrow, to_polars, to_pandas). "
        "With a registry, a new stream has the fields of the latest version",
        stacklevel=3,
    )


def _restore(state: dict[str, Any]) -> Scan:
    """Restore a pickled scan."""
    from strandline._strandline import NativeScan

    return Scan(NativeScan.restore(state))
