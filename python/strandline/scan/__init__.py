"""Lazy Arrow tables over topics, returned by `Topic.scan`.

Reads are zero-copy where the Arrow layout allows: for an embedded cluster, keys and values point
into the memory-mapped log files. A table stays valid even after its log, topic or cluster is
deleted.

Examples
--------
>>> import strandline as sl
>>> with sl.Cluster() as cluster:
...     with cluster.producer() as producer:
...         for number in range(3):
...             _ = producer.send("numbers", value=str(number))
...     scan = cluster.topic("numbers").scan(columns=["offset", "value"], value_format="text")
...     scan.to_pyarrow().to_pydict()
{'offset': [0, 1, 2], 'value': ['0', '1', '2']}
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, SupportsIndex

from strandline._base import advice
from strandline._base.committed import Committed, committed
from strandline._base.optional import needs
from strandline._base.progress import Progress
from strandline.errors import KafkaError
from strandline.scan import _commits as commits, _ends as ends, _preview as preview, _reading as reading
from strandline.scan._conversions import ScanConversions
from strandline.scan._pickling import PickledScan, token
from strandline.scan._warnings import warn_incomplete_ranges

if TYPE_CHECKING:
    import datetime
    from collections.abc import Callable, Mapping, Sequence
    from typing import Self

    import dask.dataframe
    import pyarrow

    from strandline._strandline import NativeScan

__all__ = ["Committed", "Preview", "Progress", "Scan", "committed"]

# The maximum number of rows that a preview displays.
_MAX_PREVIEW_ROWS = 1000
# The target number of offsets per Dask, Ray or Spark task.
_SPLIT_OFFSETS = 1_000_000


class Scan(ScanConversions):
    """A lazy table over a fixed range of a topic's records, returned by `Topic.scan`.

    Rows are ordered by partition, then by offset. You can read a scan repeatedly, and each read covers the same
    offsets. If retention has deleted some of them, reading raises `OffsetOutOfRangeError`. A scan from the
    earliest offsets only warns if its oldest rows expire before they are read.

    A scan implements the Arrow PyCapsule interface, so `polars.DataFrame(scan)`, `pyarrow.table(scan)`
    and `duckdb.sql("SELECT * FROM scan")` all work directly. Conversion methods raise `ImportError` if
    the library that they need is not installed.
    """

    __slots__ = ("_initial_forks",)

    def __init__(self, native: NativeScan) -> None:
        """Wrap the result of `Topic.scan`."""
        self._wrapped = native
        self._initial_forks = commits.fork_count()

    @property
    def topic(self) -> str:
        """The topic name."""
        return self._native.topic

    @property
    def columns(self) -> list[str]:
        """The column names."""
        return [name for name, _ in self._native.columns]

    @property
    def key_format(self) -> str:
        """The key format. If you passed `"auto"`, this is the detected format."""
        return self._native.formats[0]

    @property
    def value_format(self) -> str:
        """The value format. If you passed `"auto"`, this is the detected format."""
        return self._native.formats[1]

    @property
    def ranges(self) -> dict[int, tuple[int, int]]:
        """The `(start, end)` offsets to read in each partition. The end is exclusive.

        Warns if the scan also selects rows by time, limit or key, because passing the offsets to `within`
        reproduces those rows only on a scan with the same options.
        """
        warn_incomplete_ranges(self._native)
        return self._ranges

    @property
    def _ranges(self) -> dict[int, tuple[int, int]]:
        """`ranges` without the warning, for callers that do not use the offsets to reproduce the rows."""
        return {partition: (start, end) for partition, start, end in self._native.ranges}

    @property
    def positions(self) -> dict[int, int]:
        """The offset at which the scan ends in each partition.

        Pass this as the `start` of a later scan to resume from here. It can be saved as JSON.

        Raises
        ------
        ValueError
            If the scan has a row limit or ends at a timestamp, because resuming would skip records.
        """
        if self._native.most is not None or self._native.end_time is not None:
            raise ValueError(
                f"this scan of {self.topic} has a limit or ends at a time, so resuming from its end would skip "
                "records: set end to offsets or 'latest'"
            )
        return self._native.positions

    @property
    def schema(self) -> pyarrow.Schema:
        """The scan's schema, as a `pyarrow.Schema`."""
        return reading.schema(self._native)

    def _repr_html_(self) -> str:
        from strandline.scan import _html

        return _html.scan(repr(self), self._native.untracked())

    def to_dask(self, npartitions: int | None = None) -> dask.dataframe.DataFrame:
        """Expose the scan as a Dask DataFrame.

        Each Dask partition reads one of the scan's `splits`, and decodes only the columns in use.

        Parameters
        ----------
        npartitions : int, optional
            Number of Dask partitions. Defaults to one per million offsets, or the number of topic
            partitions if that is larger.

        Returns
        -------
        dask.dataframe.DataFrame
            A lazy DataFrame. Timestamps use the pandas dtype, and all other columns use Arrow dtypes.
        """
        needs("dask.dataframe", "Scan.to_dask")
        from strandline.scan import _dask_frame as dask_frame

        return dask_frame.from_scans(self._parts(npartitions))

    def to_ray(self, blocks: int | None = None) -> Any:
        """Expose the scan as a Ray Dataset.

        Parameters
        ----------
        blocks : int, optional
            Number of read tasks. Defaults to one per million offsets, or the number of topic partitions if
            that is larger.

        Returns
        -------
        ray.data.Dataset
            A dataset in which each task reads one of the scan's `splits`.
        """
        module = needs("ray.data", "Scan.to_ray")
        from strandline.scan._ray_source import ScanDatasource

        parts = self._parts(blocks)
        return module.read_datasource(ScanDatasource(parts), override_num_blocks=len(parts))

    def _parts(self, count: int | None = None) -> list[Scan]:
        """Split the scan into tasks for Dask, Ray or Spark."""
        offsets = sum(end - start for start, end in self._ranges.values())
        if count is None:
            count = max(1, len(self._ranges), offsets // _SPLIT_OFFSETS)
        return self._split(count)

    def count(self) -> int:
        """Count the records without decoding them.

        The count comes from batch headers. A batch is decompressed only if the scan starts or ends inside it, or
        selects rows by timestamp.

        Returns
        -------
        int
            The number of records in the scan.
        """
        return self._native.count()

    def select(self, columns: str | Sequence[str]) -> Scan:
        """Select columns from the scan.

        Parameters
        ----------
        columns : str or list of str
            Columns to keep, in output order. A name such as "timestamp" means the field if there is one, and
            "record:timestamp" always means the record column.

        Returns
        -------
        Scan
            A new scan with only those columns.

        Raises
        ------
        ValueError
            If a column does not exist.
        """
        names = _names(columns)
        spellings = {}
        for name, content in self._native.columns:
            spellings[f"record:{name}" if name == content else f"value.{name}"] = name
        sources = [name if name in self.columns else spellings.get(name, name) for name in names]
        selected = self._native.select([*dict.fromkeys(sources)]).renamed([*zip(names, sources, strict=True)])

        # As in `columns=`, a record column keeps its prefix only if the field is selected too.
        short_names = {name: name.removeprefix("record:") for name in names}
        return Scan(
            selected.renamed([(name if short in names else short, name) for name, short in short_names.items()])
        )

    def drop(self, columns: str | Sequence[str]) -> Scan:
        """Remove columns from the scan.

        Parameters
        ----------
        columns : str or list of str
            Columns to remove. Dropping an inferred value field first reads all records to determine the
            remaining fields.

        Returns
        -------
        Scan
            A new scan without those columns.

        Raises
        ------
        ValueError
            If a column does not exist.
        """
        return Scan(self._native.without(_names(columns)))

    def head(self, rows: SupportsIndex = 5) -> Preview:
        """Preview the first rows.

        Parameters
        ----------
        rows : int, default 5
            Maximum number of rows to return.

        Returns
        -------
        Preview
            A scan of those rows that displays as a table.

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
        """Preview the last rows.

        With multiple partitions, this takes the last rows of each and keeps those with the newest
        timestamps.

        Parameters
        ----------
        rows : int, default 5
            Maximum number of rows to return.

        Returns
        -------
        Preview
            A scan of those rows that displays as a table.
        """
        return Preview(ends.last(self._native, ends.counted(rows)).as_part())

    def commit(self) -> None:
        """Commit the scan's end offsets, so that the group's next scan reads only new records.

        The scan must have been created with `start=committed(group_id)`. It keeps its group when pickled.

        This method commits the whole scan, whether or not you have read it. A `with` block commits only
        what the program has received, and nothing if the block raises an exception or a read fails. If the block
        reads none of its rows, it raises `InvalidRequestError`.

        If another run has moved the group since the scan was created, this method warns, and keeps any
        later offsets.

        Raises
        ------
        ValueError
            If the scan does not start at committed offsets, or ends at a timestamp.
        KafkaError
            If the group has active members.
        IllegalGenerationError
            If another run has moved the group. Nothing is committed.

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
        positions = self._to_commit()
        self._native.mark_received()
        self._native.commit(positions)

    def _to_commit(self) -> dict[int, int]:
        if self._native.group_id is None:
            raise ValueError(
                f"this scan of {self.topic} has no group to commit for: create it with start=committed(group_id), and "
                "commit that scan rather than a part of it; to cap a run, pass limit= to scan()"
            )
        return self.positions

    def __enter__(self) -> Self:
        """Check that the scan can be committed, and return it."""
        self._to_commit()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_details: object) -> None:
        """Commit the rows that the application received, unless the block raised an exception."""
        if kind is None:
            commits.commit_received(self._native, has_forked=commits.fork_count() > self._initial_forks)
        else:
            self._native.forget_reads()

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> object:
            """Raise an `AttributeError` that suggests an alternative if `name` is a DataFrame method."""
            raise AttributeError(advice.missing("Scan", name))

    def limit(self, rows: int) -> Scan:
        """Limit the number of rows.

        Parameters
        ----------
        rows : int
            Maximum number of rows to read.

        Returns
        -------
        Scan
            A new scan with at most that many rows.
        """
        return Scan(self._native.limit(ends.counted(rows)))

    def within(self, ranges: Mapping[int, Sequence[int]] | Mapping[str, Sequence[int]]) -> Scan:
        """Restrict the scan to the given offset ranges.

        Parameters
        ----------
        ranges : dict of int to (int, int)
            The `(start, end)` offsets for each partition. The end is exclusive. Also accepts a
            `Scan.ranges` value that was saved as JSON.

        Returns
        -------
        Scan
            A new scan of the records in those ranges.

        Raises
        ------
        OffsetOutOfRangeError
            If the topic lacks some of the offsets.
        """
        offsets = [(int(key) if isinstance(key, str) else key, start, end) for key, (start, end) in ranges.items()]
        self._native.check_ranges(offsets)
        return Scan(ends.pinned(self._native).within(offsets).as_part().failing_at_gaps())

    def since(self, timestamp: int | datetime.date | str) -> Scan:
        """Restrict the scan to records at or after a given time.

        Parameters
        ----------
        timestamp : int, datetime, date or str
            Earliest timestamp to include. Integers are milliseconds since the Unix epoch, and strings are
            ISO 8601. A datetime needs a zone; other times are UTC.

        Returns
        -------
        Scan
            A new scan without the older records.

        Raises
        ------
        OffsetOutOfRangeError
            If records after that time may have been deleted.
        """
        recent = ends.pinned(self._native).since(timestamp)
        recent.check_start_time()
        return Scan(recent.as_part())

    def splits(self, count: int) -> list[Scan]:
        """Split the scan into parts of roughly equal size for parallel processing.

        All parts have the same columns. If the columns are inferred, this method first reads all records to
        determine them. Pass a `schema` to `Topic.scan` to avoid that.

        Scans can be pickled, so you can pass the parts to Dask, Ray, Spark or `multiprocessing`. Each
        worker opens its own connection, even after a fork, so the cluster must still be running, or the data
        directory must be available at the same path. **A pickled scan contains all `connect` options,
        including credentials.** Send it only to workers that you trust.

        Parameters
        ----------
        count : int
            Number of parts. Fewer are returned if the scan has fewer offsets than this.

        Returns
        -------
        list of Scan
            Scans that, concatenated in order, contain the same rows as this one.

        Raises
        ------
        ValueError
            If `count` is 0 or the scan has a row limit.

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
        parts = self._split(count)
        self._native.mark_handed_out()
        return parts

    def _split(self, count: int) -> list[Scan]:
        """Split the scan without assuming that anything will read the parts."""
        # Validate `count` first, because `reading.fixed` may read every record.
        self._native.untracked().splits(count)
        return [Scan(part) for part in reading.fixed(self._native).splits(count)]

    def __reduce__(self) -> tuple[Callable[[PickledScan], Scan], tuple[PickledScan]]:
        """Pickle the scan: see `splits`."""
        self._wrapped.mark_pickled()
        return _restore, (PickledScan(self._wrapped.state()),)

    def __dask_tokenize__(self) -> object:
        """Identify the scan to Dask, which would otherwise pickle it as if for a worker."""
        return token(self._wrapped)

    def __copy__(self) -> Scan:
        """Return the same object: scans are immutable."""
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> Scan:
        """Return the same object: scans are immutable."""
        return self

    def __repr__(self) -> str:
        """Show the number of offsets and partitions, and the columns."""
        return preview.summary(self._native)


class Preview(Scan):
    """A small scan that displays as a table, returned by `head` and `tail`.

    Displaying a preview requires pyarrow. Unless you specified formats, keys and values are displayed
    using the `"auto"` format, and a footer notes this.
    """

    __slots__ = ()

    def __len__(self) -> int:
        """Count the rows."""
        return self.count()

    def _repr_html_(self) -> str:
        from strandline.scan import _html

        return _html.records(self._native, _MAX_PREVIEW_ROWS)

    def __repr__(self) -> str:
        """Show the rows as a table, headed by the column names and types."""
        try:
            return preview.cells(self._native, _MAX_PREVIEW_ROWS).text()
        except (KafkaError, ImportError, ValueError) as error:
            return f"{super().__repr__()}: {error}"


def _names(columns: str | Sequence[str]) -> list[str]:
    return [columns] if isinstance(columns, str) else list(columns)


def _restore(pickled: PickledScan) -> Scan:
    """Restore a pickled scan."""
    from strandline._strandline import NativeScan

    return Scan(NativeScan.restore(pickled.state))
