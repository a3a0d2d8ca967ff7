"""The methods of `Scan` that pass its rows to Arrow, DataFrame libraries and Parquet files."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from strandline._base.optional import needs
from strandline._base.progress import Progress
from strandline._strandline import NativeScan
from strandline.scan import _commits as commits, _reading as reading
from strandline.scan._progress import Display
from strandline.scan._warnings import warn_case_collision

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    import duckdb
    import pandas
    import polars
    import pyarrow
    import pyarrow.dataset
    from numpy.typing import DTypeLike, NDArray

    from strandline.typing import PathName


class ScanConversions:
    """The base class of `Scan`, with the conversions that read records in the current process."""

    __slots__ = ("_wrapped",)

    _wrapped: NativeScan

    @property
    def _native(self) -> NativeScan:
        """The native scan. In a forked child it reconnects first, as it would after unpickling."""
        if self._wrapped.is_inherited:
            self._wrapped = NativeScan.restore(self._wrapped.state())
        return self._wrapped

    def __arrow_c_schema__(self) -> object:
        """Return the schema of `__arrow_c_stream__`, in a capsule."""
        return self._native.schema(views=True)

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Export the scan as an Arrow stream capsule.

        Strings and bytes use view types unless the scan sets a layout.

        If `requested_schema` has the same column names, the columns are cast to its types.
        """
        return self._native.stream(requested_schema, views=True)

    def to_pyarrow(self, *, progress: Progress | None = None) -> pyarrow.Table:
        """Read the scan into a pyarrow Table.

        JSON columns are inferred from a sample. If other records contain additional fields or different
        types, the scan is read again with a wider schema, so no data is lost. `to_pandas`, `to_polars` and
        `write_parquet` do the same. The lazy `to_duckdb`, `dataset` and `scan_polars` methods instead check
        the schema up front, for scans of up to 256 MB.

        Parameters
        ----------
        progress : bool or callable, optional
            Pass `True` to show a progress bar (requires tqdm), or a function to be called as
            `progress(offsets_read, total)` after each batch. By default, terminals and notebooks show
            progress after one second.

        Returns
        -------
        pyarrow.Table
            A table with one row per record.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         _ = producer.send("orders", "tea")
        ...         _ = producer.send("orders", "jam")
        ...     table = cluster.topic("orders").scan(columns=["offset", "value"]).to_pyarrow()
        >>> table.to_pydict()
        {'offset': [0, 1], 'value': [b'tea', b'jam']}
        """
        with commits.read_attempt(self._native), Display(progress, self._native.topic) as report:
            return reading.table(self._native, views=False, progress=report)

    def to_batches(self, *, progress: Progress = False) -> Iterator[pyarrow.RecordBatch]:
        """Iterate over the scan in record batches, keeping only a few in memory at a time.

        All batches share the scan's `schema`. If it was inferred, and a record has a field that the sample
        lacked, iteration raises `ValueError`.

        Parameters
        ----------
        progress : bool or callable, default False
            Pass `True` to show a progress bar (requires tqdm), or a function to be called as
            `progress(offsets_read, total)` after each batch.

        Returns
        -------
        iterator of pyarrow.RecordBatch
            Batches of at most `batch_rows` rows.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         _ = producer.send("orders", "tea")
        ...         _ = producer.send("orders", "jam")
        ...     scan = cluster.topic("orders").scan()
        ...     sum(batch.num_rows for batch in scan.to_batches())
        2
        """
        module = needs("pyarrow", "Scan.to_batches")
        scan = self._native
        batches = commits.tracked_batches(scan, scan.batches(views=False), progress)
        return (module.record_batch(batch) for batch in batches)

    def to_pandas(self, *, progress: Progress | None = None, **options: Any) -> pandas.DataFrame:
        """Read the scan into a pandas DataFrame.

        Parameters
        ----------
        progress : bool or callable, optional
            Pass `True` to show a progress bar (requires tqdm), or a function to be called as
            `progress(offsets_read, total)` after each batch. By default, terminals and notebooks show
            progress after one second.
        **options : object
            Keyword arguments passed to `pyarrow.Table.to_pandas`.

        Returns
        -------
        pandas.DataFrame
            A DataFrame with one row per record.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         _ = producer.send("flights", {"carrier": "UA", "delay": 11})
        ...         _ = producer.send("flights", {"carrier": "AA", "delay": 4})
        ...     scan = cluster.topic("flights").scan(value_format="json")
        ...     scan.select(["carrier", "delay"]).to_pandas()
          carrier  delay
        0      UA     11
        1      AA      4
        """
        with commits.read_attempt(self._native):
            needs("pandas", "Scan.to_pandas")
            needs("pyarrow", "Scan.to_pandas")
            from strandline.scan._for_pandas import restore_dtypes, to_frame

            if "nrows" in options:
                raise TypeError(f"unexpected keyword argument 'nrows': use limit({options['nrows']}).to_pandas()")

            with Display(progress, self._native.topic) as report:
                table = reading.table(self._native, views=True, progress=report)
            frame = to_frame(table, **options)
            return frame if options.get("types_mapper") else restore_dtypes(frame, table, self._native)

    def to_polars(self, *, progress: Progress | None = None) -> polars.DataFrame:
        """Read the scan into a polars DataFrame.

        Parameters
        ----------
        progress : bool or callable, optional
            Pass `True` to show a progress bar (requires tqdm), or a function to be called as
            `progress(offsets_read, total)` after each batch. By default, terminals and notebooks show
            progress after one second.

        Returns
        -------
        polars.DataFrame
            A DataFrame with one row per record.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         _ = producer.send("flights", {"carrier": "UA", "delay": 11})
        ...         _ = producer.send("flights", {"carrier": "AA", "delay": 4})
        ...     df = cluster.topic("flights").scan(value_format="json").to_polars()
        >>> df["delay"].mean()
        7.5
        """
        with commits.read_attempt(self._native):
            needs("polars", "Scan.to_polars")
            from strandline.scan._for_polars import to_polars

            with Display(progress, self._native.topic) as report:
                return to_polars(self._native, report)

    def to_numpy(self, dtype: DTypeLike, shape: int | Sequence[int] | None = None) -> NDArray[Any]:
        """Read the raw record values into one NumPy array, with a single copy.

        Parameters
        ----------
        dtype : numpy.dtype or str
            Numeric type that the values were sent with. The bytes are reinterpreted, not converted.
        shape : int or tuple of int, optional
            Shape of one record, such as `(28, 28)`, or `()` for a single number. One dimension can be -1.
            Defaults to a vector as long as the first record.

        Returns
        -------
        numpy.ndarray
            A writable array of shape `(records, *shape)`, ordered by partition and then by offset.

        Raises
        ------
        ValueError
            If a record has the wrong size or is a tombstone, or if the scan decodes its values. Also raised
            if the first value is encoded with a registered schema, unless the scan has `value_format="binary"`.

        Examples
        --------
        >>> import numpy as np, strandline as sl
        >>> with sl.Cluster() as cluster, cluster.producer() as producer:
        ...     _ = producer.send_table("vectors", np.ones((2, 3), "float32"))
        ...     cluster.topic("vectors").scan().to_numpy("float32").shape
        (2, 3)
        """
        with commits.read_attempt(self._native):
            needs("numpy", "Scan.to_numpy")
            from strandline.scan._for_numpy import to_numpy

            array: NDArray[Any] = to_numpy(self._native, dtype, shape)
            return array

    def scan_polars(self) -> polars.LazyFrame:
        """Expose the scan as a polars LazyFrame.

        Returns
        -------
        polars.LazyFrame
            A LazyFrame that reads only the columns and rows that a query needs.

        Examples
        --------
        >>> import polars as pl, strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for number in range(9):
        ...             _ = producer.send("numbers", value=str(number))
        ...     lazy = cluster.topic("numbers").scan(value_format="text").scan_polars()
        ...     lazy.filter(pl.col("offset") > 6).select("value").collect().to_series().to_list()
        ['7', '8']
        """
        with commits.read_attempt(self._native):
            needs("polars", "Scan.scan_polars")
            from strandline.scan._for_polars import scan_polars

            return scan_polars(reading.for_queries(self._native))

    def to_duckdb(self, connection: duckdb.DuckDBPyConnection | None = None) -> duckdb.DuckDBPyRelation:
        """Expose the scan as a DuckDB relation.

        Parameters
        ----------
        connection : duckdb.DuckDBPyConnection, optional
            Connection on which to create the relation. Defaults to DuckDB's global connection.

        Returns
        -------
        duckdb.DuckDBPyRelation
            A lazy relation that reads only the data that a query needs.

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
        with commits.read_attempt(self._native):
            module = needs("duckdb", "Scan.to_duckdb")
            needs("pyarrow.dataset", "Scan.to_duckdb")
            from strandline.scan._dataset import DuckDataset

            dataset = DuckDataset(reading.for_queries(self._native))
            warn_case_collision(dataset.schema)
            relation: duckdb.DuckDBPyRelation = (connection or module).from_arrow(dataset)
            return relation

    def dataset(self) -> pyarrow.dataset.Dataset:
        """Expose the scan as a pyarrow Dataset.

        Returns
        -------
        pyarrow.dataset.Dataset
            A dataset that supports any filter, and pushes down column selection and filters on `offset` and
            `partition`.
        """
        with commits.read_attempt(self._native):
            needs("pyarrow.dataset", "Scan.dataset")
            from strandline.scan._dataset import ScanDataset

            return ScanDataset(reading.for_queries(self._native))

    def write_parquet(self, path: PathName, *, progress: Progress | None = None, **options: Any) -> int:
        """Write the scan to a Parquet file, one row group (about 65,000 rows or 64 MB) at a time.

        For a regular local file, the write is atomic: if it fails, any existing file is left unchanged.

        Parameters
        ----------
        path : str or path-like
            File to write.
        progress : bool or callable, optional
            Pass `True` to show a progress bar (requires tqdm), or a function to be called as
            `progress(offsets_read, total)` after each batch. By default, terminals and notebooks show
            progress after one second.
        **options : object
            Keyword arguments passed to `pyarrow.parquet.ParquetWriter`.

        Returns
        -------
        int
            The number of rows written.
        """
        with commits.read_attempt(self._native):
            needs("pyarrow.parquet", "Scan.write_parquet")
            from strandline.scan._parquet import write

            with Display(progress, self._native.topic) as report:
                return write(self._native, path, report, options)
