//! `scan` and its short forms: the same for a topic of a cluster and for a topic in a data dir.

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};

/// Gives a class the method `scan` and its short forms. Its method `origin` returns where the records are, and the topic's name.
#[macro_export]
macro_rules! scannable {
    ($class:ident) => {
        #[pymethods]
        impl $class {
            /// Read the topic as a table: a `Scan` of its records between two positions, which this call fixes.
            ///
            /// The columns are `partition`, `offset`, `timestamp`, `key`, `value` and `headers`. `to_pyarrow`,
            /// `to_pandas`, `to_polars` and `write_parquet` look at all records to choose the columns of JSON values; a
            /// scan that is read batch by batch warns about fields without a column.
            ///
            /// Parameters
            /// ----------
            /// start : int, list, dict, datetime, timedelta, str or Committed, default "earliest"
            ///     An offset, a list or dict of offsets by partition, a `datetime` or ISO 8601 (no record with an older
            ///     timestamp is read; UTC if a text has no zone), a `timedelta` or a duration back from now ("90s",
            ///     "15m", "12h", "7d"), "earliest", "latest", or `committed(group_id)`, which needs a running cluster.
            /// end : like `start`, default "latest"
            ///     The record at this position is not included; for a time, no record with this timestamp or a later one.
            ///     Fractions of a millisecond are cut off, as they are in the timestamps of records.
            /// partitions : list of int, optional
            ///     By default all.
            /// columns : list of str or dict of str to str, optional
            ///     The columns to read, also fields of JSON values; a dict renames them (`{"new name": "column"}`). By
            ///     default all. If a field is not among the inferred ones, all records are searched for it.
            ///     A path such as `"meta.at"` names a field within an object; a field whose name has a dot comes first.
            /// headers : bool, default True
            ///     `False` leaves out the column `headers`, whose lists CSV files and `drop_duplicates` cannot handle.
            /// key_format : str, default "binary"
            ///     The format of the bytes: "binary", "text", or a number as Kafka's serializers write it ("int16",
            ///     "int32", "int64", "float32", "float64"). "json", "schema" and "auto" are as for `value_format`, in one
            ///     column.
            /// value_format : str, default "binary"
            ///     Like `key_format`, or "json": each field of the JSON objects becomes a column, which has the field's
            ///     name; if a column of the record has that name, such as `timestamp`, it is called `value.timestamp`.
            ///     Each value is read as it was sent: integers keep all digits, and a field with values of different
            ///     kinds is text. "schema" is for values of a serializer with a schema registry, in Avro, Protobuf or JSON
            ///     Schema: each field becomes a column of its type, also those that only some versions of the schema have.
            ///     "debezium" is for changes of a database in these formats: the row after the change, with the columns
            ///     `op` and `source_time`. "avro" and "protobuf" are other names for "schema".
            ///     "auto" is the first of "schema", "json", "text" and "binary" that decodes all values of a sample;
            ///     `Scan.value_format` says which.
            /// schema : pyarrow.Schema or similar, optional
            ///     The fields of the values and their types. By default they are inferred from about a thousand
            ///     records at the beginning, the end and between.
            /// parse_dates : bool, default False
            ///     Whether an inferred field of JSON becomes a date or a timestamp if all its texts are in ISO 8601. The
            ///     timestamp is in UTC if a text has a zone.
            /// binary : {"auto", "view", "large", "small"}, default "auto"
            ///     The memory layout of bytes: "view" without a copy, "large" and "small" as one contiguous buffer;
            ///     "auto" is views through Arrow's stream interface, and large for pyarrow and pandas.
            /// errors : {"raise", "null", "column"}, default "raise"
            ///     A value that cannot be decoded raises an error after the rows before it, becomes null (in a JSON
            ///     value only the invalid field), or is reported in an additional column, `error`, with the column's
            ///     name, the bytes, and the reason.
            /// batch_rows : int, default 65536
            ///     The largest number of rows in one record batch.
            /// limit : int, optional
            ///     The largest number of rows in total.
            /// isolation_level : {"read_committed", "read_uncommitted"}, default "read_committed"
            ///     "read_uncommitted" includes the records of open and aborted transactions.
            /// read_to_end : bool, default False
            ///     Timestamps need not be sorted, so a scan that ends at a time searches the rest of the topic for older
            ///     records. Over a network it stops after about 16 MiB, and warns that rows may be missing. `True`
            ///     searches to the end.
            /// tombstones : str, optional
            ///     The name of a further column, which is `True` for records without a value. Without it, their fields
            ///     are the same as those of `{}`.
            /// strict : bool, default False
            ///     Whether a `start` offset outside the log raises `OffsetOutOfRangeError`. Otherwise the scan starts at
            ///     the nearest end of the log.
            ///
            /// Raises
            /// ------
            /// UnknownTopicOrPartitionError
            ///     If the topic does not exist.
            /// ValueError
            ///     If an argument is invalid.
            ///
            /// Examples
            /// --------
            /// >>> from strandline import Cluster
            /// >>> with Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         for carrier in ("UA", "AA", "UA"):
            /// ...             _ = producer.send("flights", key=carrier)
            /// ...     scan = cluster.topic("flights").scan(start=1, columns=["offset", "key"], key_format="text")
            /// ...     scan.to_polars().rows()
            /// [(1, 'AA'), (2, 'UA')]
            #[pyo3(
                signature = (
                    start=None, end=None, *, partitions=None, columns=None, headers=true, key_format=None, value_format=None,
                    schema=None, parse_dates=false, binary="auto", errors="raise", batch_rows=None, limit=None,
                    isolation_level=None, read_to_end=false, tombstones=None, strict=false, key=None, value=None, isolation=None
                ),
                text_signature = "($self, start='earliest', end='latest', *, partitions=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, parse_dates=False, binary='auto', errors='raise', \
                    batch_rows=None, limit=None, isolation_level='read_committed', read_to_end=False, tombstones=None, \
                    strict=False)"
            )]
            #[allow(clippy::too_many_arguments)]
            fn scan<'py>(
                &self,
                py: Python<'py>,
                start: Option<&Bound<'py, PyAny>>,
                end: Option<&Bound<'py, PyAny>>,
                #[pyo3(from_py_with = arg::partitions)] partitions: Option<Vec<i32>>,
                columns: Option<&Bound<'py, PyAny>>,
                headers: bool,
                key_format: Option<&str>,
                value_format: Option<&str>,
                schema: Option<&Bound<'py, PyAny>>,
                parse_dates: bool,
                binary: &str,
                errors: &str,
                batch_rows: Option<usize>,
                limit: Option<u64>,
                isolation_level: Option<&str>,
                read_to_end: bool,
                tombstones: Option<String>,
                strict: bool,
                key: Option<&str>,
                value: Option<&str>,
                isolation: Option<&str>,
            ) -> PyResult<Bound<'py, PyAny>> {
                // `key`, `value` and `isolation` are older names, which the signature does not show.
                let (origin, name) = self.origin()?;
                let given = ScanArguments {
                    start,
                    end,
                    partitions,
                    columns,
                    key: strandline_python_runtime::either!(key_format, key)?,
                    value: strandline_python_runtime::either!(value_format, value)?,
                    schema,
                    parse_dates,
                    binary,
                    errors,
                    batch_rows,
                    limit,
                    isolation: strandline_python_runtime::either!(isolation_level, isolation)?.unwrap_or("read_committed"),
                    headers,
                    read_to_end,
                    tombstones,
                    strict,
                    follows: false,
                };
                scan::make(py, &origin, name, given)
            }

            /// Read the last record of each key as a table: the state that the topic describes, now or at a moment.
            ///
            /// In a partition the greatest offset decides, and between partitions the newest timestamp. A tombstone removes
            /// its key, and records without a key are left out. This call reads all keys once. Its memory
            /// grows with the number of keys, and only the records that remain are decoded.
            ///
            /// It warns if retention or compaction has removed records that the result may need.
            ///
            /// Parameters
            /// ----------
            /// as_of : datetime, date, timedelta, str or int, optional
            ///     Only records with a timestamp before this time count. It is as the time `end` of `scan`, and an integer is
            ///     milliseconds since 1970.
            /// start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            ///     As in `scan`, whose other options it takes too.
            ///
            /// Returns
            /// -------
            /// Scan
            ///     If compaction replaces one of its records, reading it raises `OffsetOutOfRangeError`.
            ///
            /// Examples
            /// --------
            /// >>> from strandline import Cluster
            /// >>> with Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         for item, value in [("tea", {"left": 5}), ("jam", {"left": 1}), ("tea", {"left": 4}), ("jam", None)]:
            /// ...             _ = producer.send("stock", value, key=item)
            /// ...     stock = cluster.topic("stock").latest(key_format="auto", value_format="auto")
            /// ...     stock.select(["key", "left"]).to_polars().rows()
            /// [('tea', 4)]
            #[pyo3(
                signature = (as_of=None, **options),
                text_signature = "($self, as_of=None, *, start='earliest', end='latest', partitions=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, parse_dates=False, binary='auto', errors='raise', \
                    batch_rows=None, limit=None, isolation_level='read_committed', read_to_end=False, tombstones=None, \
                    strict=False)"
            )]
            fn latest<'py>(
                slf: &Bound<'py, Self>,
                as_of: Option<&Bound<'py, PyAny>>,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let (origin, name) = slf.get().origin()?;
                let as_of = as_of.map(|as_of| $crate::position::time(&origin, name, as_of, "as_of")).transpose()?;
                strandline_python_names::latest::latest.call(slf.py(), (slf, as_of, options))
            }

            /// Return the first rows of `scan`, which show themselves as a table with the types of its columns.
            ///
            /// Parameters
            /// ----------
            /// rows : int, default 5
            /// start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            ///     As in `scan`, whose other options it takes too.
            #[pyo3(
                signature = (rows=5, **options),
                text_signature = "($self, rows=5, *, start='earliest', end='latest', partitions=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, parse_dates=False, binary='auto', errors='raise', \
                    batch_rows=None, limit=None, isolation_level='read_committed', read_to_end=False, tombstones=None, \
                    strict=False)"
            )]
            fn head<'py>(
                slf: &Bound<'py, Self>,
                rows: i64,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                slf.call_method("scan", (), options)?.call_method1("head", (rows,))
            }

            /// Return the newest rows of `scan`, as `Scan.tail` does.
            ///
            /// Parameters
            /// ----------
            /// rows : int, default 5
            /// start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            ///     As in `scan`, whose other options it takes too.
            #[pyo3(
                signature = (rows=5, **options),
                text_signature = "($self, rows=5, *, start='earliest', end='latest', partitions=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, parse_dates=False, binary='auto', errors='raise', \
                    batch_rows=None, limit=None, isolation_level='read_committed', read_to_end=False, tombstones=None, \
                    strict=False)"
            )]
            fn tail<'py>(
                slf: &Bound<'py, Self>,
                rows: i64,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                slf.call_method("scan", (), options)?.call_method1("tail", (rows,))
            }

            /// Read the topic into a `pandas.DataFrame`: short for `scan(**options).to_pandas()`.
            ///
            /// Parameters
            /// ----------
            /// start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            ///     As in `scan`, whose other options it takes too.
            #[pyo3(
                name = "to_pandas",
                signature = (**options),
                text_signature = "($self, *, start='earliest', end='latest', partitions=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, parse_dates=False, binary='auto', errors='raise', \
                    batch_rows=None, limit=None, isolation_level='read_committed', read_to_end=False, tombstones=None, \
                    strict=False, progress=False)"
            )]
            fn read_pandas<'py>(
                slf: &Bound<'py, Self>,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                $crate::scannable::read(slf.as_any(), "to_pandas", None, options)
            }

            /// Read the topic into a `polars.DataFrame`: short for `scan(**options).to_polars()`.
            ///
            /// Parameters
            /// ----------
            /// start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            ///     As in `scan`, whose other options it takes too.
            #[pyo3(
                name = "to_polars",
                signature = (**options),
                text_signature = "($self, *, start='earliest', end='latest', partitions=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, parse_dates=False, binary='auto', errors='raise', \
                    batch_rows=None, limit=None, isolation_level='read_committed', read_to_end=False, tombstones=None, \
                    strict=False, progress=False)"
            )]
            fn read_polars<'py>(
                slf: &Bound<'py, Self>,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                $crate::scannable::read(slf.as_any(), "to_polars", None, options)
            }

            /// Read the topic into a `pyarrow.Table`: short for `scan(**options).to_pyarrow()`.
            ///
            /// Parameters
            /// ----------
            /// start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            ///     As in `scan`, whose other options it takes too.
            #[pyo3(
                name = "to_pyarrow",
                signature = (**options),
                text_signature = "($self, *, start='earliest', end='latest', partitions=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, parse_dates=False, binary='auto', errors='raise', \
                    batch_rows=None, limit=None, isolation_level='read_committed', read_to_end=False, tombstones=None, \
                    strict=False, progress=False)"
            )]
            fn read_pyarrow<'py>(
                slf: &Bound<'py, Self>,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                $crate::scannable::read(slf.as_any(), "to_pyarrow", None, options)
            }

            /// Return the topic as a DuckDB relation: short for `scan(**options).to_duckdb(connection)`.
            ///
            /// Parameters
            /// ----------
            /// connection : duckdb.DuckDBPyConnection, optional
            ///     By default DuckDB's default connection.
            /// start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            ///     As in `scan`, whose other options it takes too.
            #[pyo3(
                name = "to_duckdb",
                signature = (connection=None, **options),
                text_signature = "($self, connection=None, *, start='earliest', end='latest', partitions=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, parse_dates=False, binary='auto', errors='raise', \
                    batch_rows=None, limit=None, isolation_level='read_committed', read_to_end=False, tombstones=None, \
                    strict=False)"
            )]
            fn read_duckdb<'py>(
                slf: &Bound<'py, Self>,
                connection: Option<&Bound<'py, PyAny>>,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                $crate::scannable::read(slf.as_any(), "to_duckdb", connection, options)
            }

            /// Write the topic to a Parquet file: short for `scan(**options).write_parquet(path)`.
            ///
            /// Parameters
            /// ----------
            /// path : path-like
            /// start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            ///     As in `scan`, whose other options it takes too.
            ///
            /// Returns
            /// -------
            /// int
            ///     The number of rows.
            #[pyo3(
                signature = (path, **options),
                text_signature = "($self, path, *, start='earliest', end='latest', partitions=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, parse_dates=False, binary='auto', errors='raise', \
                    batch_rows=None, limit=None, isolation_level='read_committed', read_to_end=False, tombstones=None, \
                    strict=False, progress=False)"
            )]
            fn write_parquet<'py>(
                slf: &Bound<'py, Self>,
                path: &Bound<'py, PyAny>,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                $crate::scannable::read(slf.as_any(), "write_parquet", Some(path), options)
            }
        }
    };
}

/// Scans a topic and calls a method of the scan, which gets `argument` and the option `progress`.
pub fn read<'py>(
    topic: &Bound<'py, PyAny>,
    method: &str,
    argument: Option<&Bound<'py, PyAny>>,
    options: Option<&Bound<'py, PyDict>>,
) -> PyResult<Bound<'py, PyAny>> {
    let (options, own) =
        (options.map_or_else(|| Ok(PyDict::new(topic.py())), PyDictMethods::copy)?, PyDict::new(topic.py()));
    if let Some(progress) = options.get_item("progress")? {
        options.del_item("progress")?;
        own.set_item("progress", progress)?;
    }
    let arguments = PyTuple::new(topic.py(), argument)?;
    topic.call_method("scan", (), Some(&options))?.call_method(method, arguments, Some(&own))
}
