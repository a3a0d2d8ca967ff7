//! The `scan` method and its shorthands, shared by cluster topics and data directory topics.

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};

/// Expands to the docstring entries for the options that the shorthand methods forward to `scan`.
#[macro_export]
macro_rules! scan_options_doc {
    () => {
        r#"start : Position, default "earliest"
    Where to start: an offset, per-partition offsets, a time, or a duration before now (`"15m"`).
end : Position, default "latest"
    Where to stop (exclusive). Accepts the same values as `start`.
partitions : int or list of int, optional
    Partitions to read. Defaults to all partitions.
keys : list, optional
    Read only the records with these keys, given as `key_format` would decode them.
columns : list of str or dict of str to str, optional
    Columns or value fields to read. Defaults to all. Use `{"new_name": "column"}` to rename.
headers : bool, default True
    Include the `headers` column.
key_format : str, default "binary"
    How to decode keys: `"binary"`, `"text"`, `"json"`, `"schema"`, `"auto"`, or a numeric type such
    as `"int64"`.
value_format : str, default "binary"
    How to decode values: any key format, or `"debezium"`. Structured formats produce one column per
    field.
schema : pyarrow.Schema, dict, model, generated Protobuf class or str, optional
    Names and types of the value fields. Inferred from the records by default. A Protobuf or Avro
    definition decodes values that have no schema ID.
key_schema : generated Protobuf class, str or dict, optional
    The Protobuf or Avro definition of keys that have no schema ID.
parse_dates : bool or list of str, default False
    Parse JSON fields that contain only ISO 8601 strings as dates or timestamps.
    A list, such as `["at", "meta.seen"]`, selects the fields to parse.
binary : {"auto", "view", "large", "small"}, default "auto"
    Arrow layout for binary columns. `"view"` is zero-copy.
errors : {"raise", "null", "column"}, default "raise"
    Whether an undecodable value raises an error, becomes null, or is reported in an `error` column.
batch_rows : int, default 65536
    Maximum number of rows per Arrow record batch.
limit : int, optional
    Maximum number of rows to read.
isolation_level : {"read_committed", "read_uncommitted"}, default "read_committed"
    Use `"read_uncommitted"` to include records from open and aborted transactions.
tombstones : str, optional
    Add a boolean column with this name that is `True` for records with a null value.
strict : bool, default False
    Also raise if retention deletes the oldest rows before they are read, or if a single offset is
    past the end of the topic.
check_crcs : bool, default True
    Verify each record batch's checksum, and raise `CorruptMessageError` on a mismatch."#
    };
}

/// Adds `scan` and its shorthand methods to a class. The class must have an `origin` method that returns the
/// `TopicOrigin` and the topic name.
#[macro_export]
macro_rules! scannable {
    ($class:ident) => {
        #[pymethods]
        impl $class {
            /// Lazily read a range of the topic as an Arrow table.
            ///
            /// The range is resolved to offsets when you call this method, so records written later are not
            /// included. The default columns are `partition`, `offset`, `timestamp`, `key`, `value` and `headers`.
            ///
            /// For JSON values, `to_pyarrow`, `to_pandas`, `to_polars` and `write_parquet` include every field of
            /// every record. If you read batch by batch, the scan infers its schema from a sample, and raises at a
            /// field that is missing from that schema.
            ///
            /// Parameters
            /// ----------
            /// start : int, list, dict, datetime, timedelta, str or Committed, default "earliest"
            ///     Where to start reading:
            ///
            ///     - `"earliest"` or `"latest"`.
            ///     - An offset, or a list or dict of per-partition offsets.
            ///     - A `datetime` or ISO 8601 string, in UTC unless it has a time zone. Records with earlier
            ///       timestamps are excluded.
            ///     - A duration before now, as a `timedelta` or a string such as `"90s"`, `"15m"` or `"7d"`.
            ///     - `committed(group_id)`, for a group's committed offsets. Requires a running cluster.
            /// end : int, list, dict, datetime, timedelta, str or Committed, default "latest"
            ///     Where to stop reading (exclusive). Accepts the same values as `start`. If you pass a time,
            ///     records with timestamps at or after that time are excluded. Times are truncated to milliseconds,
            ///     like record timestamps.
            /// partitions : int or list of int, optional
            ///     Partitions to read. Defaults to all partitions.
            /// keys : list, optional
            ///     Read only the records with these keys, without decoding the other values. Pass each key as
            ///     `key_format` would decode it: `str` or `bytes` by default, a number for `"int64"`, a dict for
            ///     `"json"`. `None` in the list selects records without a key. Every partition is searched.
            /// columns : list of str or dict of str to str, optional
            ///     Columns or value fields to read. Defaults to all. Use `{"new_name": "column"}` to rename. A
            ///     dotted path such as `"meta.at"` selects a nested field, unless a field has that exact name.
            ///     If a requested field is not in the records sampled for schema inference, all records are
            ///     searched for it. `"header:NAME"` selects the last header with that name as text, and
            ///     `"header_bytes:NAME"` selects it as bytes. A name such as `"timestamp"` means the field if there
            ///     is one. `"record:timestamp"` always means the record column.
            /// headers : bool, default True
            ///     Include the `headers` column. Disable this for operations that do not support list columns, such
            ///     as CSV export or `drop_duplicates` in pandas.
            /// key_format : str, default "binary"
            ///     How to decode keys. Accepts every `value_format` except `"debezium"` and `"json-list"`, but
            ///     always produces a single column.
            /// value_format : str, default "binary"
            ///     How to decode values:
            ///
            ///     - `"binary"` or `"text"`: raw bytes or UTF-8 strings.
            ///     - `"int16"`, `"int32"`, `"int64"`, `"float32"` or `"float64"`: big-endian numbers, as written by
            ///       Kafka's serializers.
            ///     - `"json"`: one column per field. A default column with the same name as a field gets a prefix,
            ///       as in `record:timestamp`. Integers keep full precision, and fields of mixed types become
            ///       strings.
            ///     - `"schema"` (aliases `"avro"` and `"protobuf"`): Avro, Protobuf or JSON Schema, decoded using
            ///       the schema registry. Produces one column per field, across all schema versions.
            ///     - `"plain-avro"` or `"plain-protobuf"`: records without a schema ID, decoded using `schema`.
            ///       `"avro"` and `"protobuf"` mean the same if `schema` is an Avro or Protobuf definition.
            ///     - `"json-list"`: several JSON objects per record, as lines or an array. Produces a `value`
            ///       column with a list of structs. `schema` describes one object.
            ///     - `"connect"`: Kafka Connect's JSON envelope. Produces one column per payload field.
            ///     - `"debezium"`: change data capture events. Produces the row after each change, plus `op` and
            ///       `source_time` columns.
            ///     - `"auto"`: the first of `"schema"`, `"json"`, `"text"` and `"binary"` that decodes every
            ///       sampled value. `Scan.value_format` reports the choice.
            /// schema : pyarrow.Schema, dict, model, generated Protobuf class or str, optional
            ///     Names and types of the value fields. By default, they are inferred from about 1,000 records
            ///     sampled across the range. A generated Protobuf class, `.proto` source or Avro schema
            ///     decodes plain Protobuf or Avro, which has no schema ID.
            /// key_schema : generated Protobuf class, str or dict, optional
            ///     The Protobuf or Avro definition of keys that have no schema ID.
            /// parse_dates : bool or list of str, default False
            ///     Parse inferred JSON fields that contain only ISO 8601 strings as dates or timestamps. If any
            ///     string has a time zone, the column is in UTC.
            ///     A list, such as `["at", "meta.seen"]`, selects the fields to parse.
            /// binary : {"auto", "view", "large", "small"}, default "auto"
            ///     Arrow layout for binary columns. `"view"` is zero-copy, while `"large"` and `"small"` copy into
            ///     a contiguous buffer. `"auto"` uses views for the Arrow stream interface, and `"large"` when
            ///     converting to pyarrow or pandas.
            /// errors : {"raise", "null", "column"}, default "raise"
            ///     How to handle a value that cannot be decoded:
            ///
            ///     - `"raise"`: raise an error when reading reaches that row.
            ///     - `"null"`: replace it with null. In a JSON object, only the invalid field becomes null.
            ///     - `"column"`: like `"null"`, but add an `error` column with the column name, raw bytes and
            ///       reason.
            /// batch_rows : int, default 65536
            ///     Maximum number of rows per Arrow record batch.
            /// limit : int, optional
            ///     Maximum number of rows to read. With `start=committed(group_id)`, the partitions share the limit
            ///     equally, and a commit covers exactly the returned rows.
            /// isolation_level : {"read_committed", "read_uncommitted"}, default "read_committed"
            ///     Use `"read_uncommitted"` to include records from open and aborted transactions.
            /// tombstones : str, optional
            ///     Add a boolean column with this name that is `True` for records with a null value. Without it, a
            ///     tombstone looks the same as an empty JSON object.
            /// strict : bool, default False
            ///     Also raise if retention deletes the oldest rows before they are read, or if a single offset is
            ///     past the end of the topic.
            /// check_crcs : bool, default True
            ///     Verify each record batch's checksum, and raise `CorruptMessageError` on a mismatch.
            ///
            /// Returns
            /// -------
            /// Scan
            ///     A lazy table. Read it with a method such as `to_polars`, or pass it to any Arrow-compatible
            ///     library.
            ///
            /// Raises
            /// ------
            /// UnknownTopicOrPartitionError
            ///     If the topic does not exist.
            /// OffsetOutOfRangeError
            ///     If records after the start offset or start time were deleted.
            /// ValueError
            ///     If an argument is invalid.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         for carrier in ("UA", "AA", "UA"):
            /// ...             _ = producer.send("flights", key=carrier)
            /// ...     scan = cluster.topic("flights").scan(start=1, columns=["offset", "key"], key_format="text")
            /// ...     scan.to_polars().rows()
            /// [(1, 'AA'), (2, 'UA')]
            #[pyo3(
                signature = (
                    start=None, end=None, *, partitions=None, keys=None, columns=None, headers=true, key_format=None, value_format=None,
                    schema=None, key_schema=None, parse_dates=None, binary="auto", errors="raise", batch_rows=None, limit=None,
                    isolation_level="read_committed", tombstones=None, strict=false, check_crcs=true,
                    _for_job=false, **unknown
                ),
                text_signature = "($self, start='earliest', end='latest', *, partitions=None, keys=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, key_schema=None, parse_dates=False, \
                    binary='auto', errors='raise', batch_rows=None, limit=None, isolation_level='read_committed', \
                    tombstones=None, strict=False, check_crcs=True)"
            )]
            #[allow(clippy::too_many_arguments)]
            fn scan<'py>(
                &self,
                py: Python<'py>,
                start: Option<&Bound<'py, PyAny>>,
                end: Option<&Bound<'py, PyAny>>,
                #[pyo3(from_py_with = arg::partitions)] partitions: Option<Vec<i32>>,
                keys: Option<&Bound<'py, PyAny>>,
                columns: Option<&Bound<'py, PyAny>>,
                headers: bool,
                key_format: Option<&Bound<'py, pyo3::types::PyString>>,
                value_format: Option<&Bound<'py, pyo3::types::PyString>>,
                schema: Option<&Bound<'py, PyAny>>,
                key_schema: Option<&Bound<'py, PyAny>>,
                parse_dates: Option<&Bound<'py, PyAny>>,
                binary: &str,
                errors: &str,
                batch_rows: Option<usize>,
                limit: Option<u64>,
                isolation_level: &str,
                tombstones: Option<String>,
                strict: bool,
                check_crcs: bool,
                _for_job: bool,
                unknown: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                $crate::guesses::reject_unknown(stringify!($class), "scan", unknown)?;

                let (origin, name) = self.origin()?;
                let given = ScanArguments {
                    start,
                    end,
                    partitions,
                    keys,
                    columns,
                    key: key_format,
                    value: value_format,
                    schema,
                    key_schema,
                    parse_dates,
                    binary,
                    errors,
                    batch_rows,
                    limit,
                    isolation: isolation_level,
                    headers,
                    tombstones,
                    strict,
                    check_crcs,
                    follows: false,
                    group_id: None,
                    for_job: _for_job,
                };
                scan::make(py, &origin, name, given)
            }

            /// Like `scan`, for a job: a read fails at deleted offsets instead of skipping them.
            #[pyo3(signature = (*bounds, **options))]
            fn _job_scan<'py>(
                slf: &Bound<'py, Self>,
                bounds: &Bound<'py, pyo3::types::PyTuple>,
                options: Option<Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let options = options.unwrap_or_else(|| pyo3::types::PyDict::new(slf.py()));
                options.set_item("_for_job", true)?;
                slf.call_method("scan", bounds, Some(&options))
            }

            /// Read the latest record for each key, either now or as of a given time.
            ///
            /// Within a partition, the record with the highest offset wins. Across partitions, the newest timestamp
            /// wins. Tombstones delete their key. A record without a key raises `ValueError`, unless `errors="null"`.
            ///
            /// This method reads all keys once, so memory usage grows with the number of distinct keys. Only the
            /// latest records are decoded. It raises `OffsetOutOfRangeError` if retention or compaction has removed
            /// records that could affect the result. Pass `start="earliest"` to use the records that remain.
            ///
            /// Parameters
            /// ----------
            /// as_of : datetime, date, timedelta, str or int, optional
            ///     Consider only records with a timestamp before this time. Integers are milliseconds since the
            ///     Unix epoch, and durations are measured back from now.
            #[doc = $crate::scan_options_doc!()]
            ///
            /// Returns
            /// -------
            /// Scan
            ///     A lazy table with one row per key. Reading it raises `OffsetOutOfRangeError` if compaction
            ///     removes a selected record after this call.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         for item, value in [("tea", {"left": 5}), ("jam", {"left": 1}), ("tea", {"left": 4}), ("jam", None)]:
            /// ...             _ = producer.send("stock", value, key=item)
            /// ...     stock = cluster.topic("stock").latest(key_format="auto", value_format="auto")
            /// ...     stock.select(["key", "left"]).to_polars().rows()
            /// [('tea', 4)]
            #[pyo3(
                signature = (as_of=None, **options),
                text_signature = "($self, as_of=None, *, start=None, end='latest', partitions=None, keys=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, key_schema=None, parse_dates=False, \
                    binary='auto', errors='raise', batch_rows=None, limit=None, isolation_level='read_committed', \
                    tombstones=None, strict=False, check_crcs=True)"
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

            /// Preview the first rows of the topic.
            ///
            /// Shorthand for `scan(...).head(rows)`.
            ///
            /// Parameters
            /// ----------
            /// rows : int, default 5
            ///     Maximum number of rows to return.
            #[doc = $crate::scan_options_doc!()]
            ///
            /// Returns
            /// -------
            /// Preview
            ///     A scan of those rows that displays as a table.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         _ = producer.send("flights", {"carrier": "UA", "delay": 11})
            /// ...         _ = producer.send("flights", {"carrier": "AA", "delay": 4})
            /// ...     cluster.topic("flights").head(1, value_format="json", columns=["offset", "delay"])
            /// offset  delay
            /// int64   int64
            /// 0       11
            #[pyo3(
                signature = (rows=5, **options),
                text_signature = "($self, rows=5, *, start='earliest', end='latest', partitions=None, keys=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, key_schema=None, parse_dates=False, \
                    binary='auto', errors='raise', batch_rows=None, limit=None, isolation_level='read_committed', \
                    tombstones=None, strict=False, check_crcs=True)"
            )]
            fn head<'py>(
                slf: &Bound<'py, Self>,
                rows: i64,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                slf.call_method("scan", (), options)?.call_method1("head", (rows,))
            }

            /// Preview the most recent rows of the topic.
            ///
            /// Shorthand for `scan(...).tail(rows)`.
            ///
            /// Parameters
            /// ----------
            /// rows : int, default 5
            ///     Maximum number of rows to return.
            #[doc = $crate::scan_options_doc!()]
            ///
            /// Returns
            /// -------
            /// Preview
            ///     A scan of those rows that displays as a table.
            #[pyo3(
                signature = (rows=5, **options),
                text_signature = "($self, rows=5, *, start='earliest', end='latest', partitions=None, keys=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, key_schema=None, parse_dates=False, \
                    binary='auto', errors='raise', batch_rows=None, limit=None, isolation_level='read_committed', \
                    tombstones=None, strict=False, check_crcs=True)"
            )]
            fn tail<'py>(
                slf: &Bound<'py, Self>,
                rows: i64,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                slf.call_method("scan", (), options)?.call_method1("tail", (rows,))
            }

            /// Read the topic into a pandas DataFrame.
            ///
            /// Shorthand for `scan(...).to_pandas()`.
            ///
            /// Parameters
            /// ----------
            #[doc = $crate::scan_options_doc!()]
            /// progress : bool or callable, optional
            ///     Pass `True` to show a progress bar (requires tqdm), or a function to be called as
            ///     `progress(offsets_read, total)` after each batch. By default, terminals and notebooks show
            ///     progress after one second.
            ///
            /// Returns
            /// -------
            /// pandas.DataFrame
            ///     A DataFrame with one row per record.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         _ = producer.send("flights", {"carrier": "UA", "delay": 11})
            /// ...         _ = producer.send("flights", {"carrier": "AA", "delay": 4})
            /// ...     df = cluster.topic("flights").to_pandas(value_format="json")
            /// >>> df[["carrier", "delay"]]
            ///   carrier  delay
            /// 0      UA     11
            /// 1      AA      4
            #[pyo3(
                name = "to_pandas",
                signature = (**options),
                text_signature = "($self, *, start='earliest', end='latest', partitions=None, keys=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, key_schema=None, parse_dates=False, \
                    binary='auto', errors='raise', batch_rows=None, limit=None, isolation_level='read_committed', \
                    tombstones=None, strict=False, check_crcs=True, progress=None)"
            )]
            fn read_pandas<'py>(
                slf: &Bound<'py, Self>,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                $crate::scannable::read(slf.as_any(), "to_pandas", None, options)
            }

            /// Read the topic into a polars DataFrame.
            ///
            /// Shorthand for `scan(...).to_polars()`.
            ///
            /// Parameters
            /// ----------
            #[doc = $crate::scan_options_doc!()]
            /// progress : bool or callable, optional
            ///     Pass `True` to show a progress bar (requires tqdm), or a function to be called as
            ///     `progress(offsets_read, total)` after each batch. By default, terminals and notebooks show
            ///     progress after one second.
            ///
            /// Returns
            /// -------
            /// polars.DataFrame
            ///     A DataFrame with one row per record.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         _ = producer.send("flights", {"carrier": "UA", "delay": 11})
            /// ...         _ = producer.send("flights", {"carrier": "AA", "delay": 4})
            /// ...     df = cluster.topic("flights").to_polars(value_format="json")
            /// >>> df.select("carrier", "delay").rows()
            /// [('UA', 11), ('AA', 4)]
            #[pyo3(
                name = "to_polars",
                signature = (**options),
                text_signature = "($self, *, start='earliest', end='latest', partitions=None, keys=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, key_schema=None, parse_dates=False, \
                    binary='auto', errors='raise', batch_rows=None, limit=None, isolation_level='read_committed', \
                    tombstones=None, strict=False, check_crcs=True, progress=None)"
            )]
            fn read_polars<'py>(
                slf: &Bound<'py, Self>,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                $crate::scannable::read(slf.as_any(), "to_polars", None, options)
            }

            /// Read the topic into a pyarrow Table.
            ///
            /// Shorthand for `scan(...).to_pyarrow()`.
            ///
            /// Parameters
            /// ----------
            #[doc = $crate::scan_options_doc!()]
            /// progress : bool or callable, optional
            ///     Pass `True` to show a progress bar (requires tqdm), or a function to be called as
            ///     `progress(offsets_read, total)` after each batch. By default, terminals and notebooks show
            ///     progress after one second.
            ///
            /// Returns
            /// -------
            /// pyarrow.Table
            ///     A table with one row per record.
            #[pyo3(
                name = "to_pyarrow",
                signature = (**options),
                text_signature = "($self, *, start='earliest', end='latest', partitions=None, keys=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, key_schema=None, parse_dates=False, \
                    binary='auto', errors='raise', batch_rows=None, limit=None, isolation_level='read_committed', \
                    tombstones=None, strict=False, check_crcs=True, progress=None)"
            )]
            fn read_pyarrow<'py>(
                slf: &Bound<'py, Self>,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                $crate::scannable::read(slf.as_any(), "to_pyarrow", None, options)
            }

            /// Expose the topic as a DuckDB relation.
            ///
            /// Shorthand for `scan(...).to_duckdb(connection)`.
            ///
            /// Parameters
            /// ----------
            /// connection : duckdb.DuckDBPyConnection, optional
            ///     Connection on which to create the relation. Defaults to DuckDB's global connection.
            #[doc = $crate::scan_options_doc!()]
            ///
            /// Returns
            /// -------
            /// duckdb.DuckDBPyRelation
            ///     A lazy relation with one row per record.
            #[pyo3(
                name = "to_duckdb",
                signature = (connection=None, **options),
                text_signature = "($self, connection=None, *, start='earliest', end='latest', partitions=None, keys=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, key_schema=None, parse_dates=False, \
                    binary='auto', errors='raise', batch_rows=None, limit=None, isolation_level='read_committed', \
                    tombstones=None, strict=False, check_crcs=True)"
            )]
            fn read_duckdb<'py>(
                slf: &Bound<'py, Self>,
                connection: Option<&Bound<'py, PyAny>>,
                options: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                $crate::scannable::read(slf.as_any(), "to_duckdb", connection, options)
            }

            /// Write the topic to a Parquet file.
            ///
            /// Shorthand for `scan(...).write_parquet(path)`.
            ///
            /// Parameters
            /// ----------
            /// path : str or path-like
            ///     File to write.
            #[doc = $crate::scan_options_doc!()]
            /// progress : bool or callable, optional
            ///     Pass `True` to show a progress bar (requires tqdm), or a function to be called as
            ///     `progress(offsets_read, total)` after each batch. By default, terminals and notebooks show
            ///     progress after one second.
            ///
            /// Returns
            /// -------
            /// int
            ///     The number of rows written.
            #[pyo3(
                signature = (path, **options),
                text_signature = "($self, path, *, start='earliest', end='latest', partitions=None, keys=None, columns=None, headers=True, \
                    key_format='binary', value_format='binary', schema=None, key_schema=None, parse_dates=False, \
                    binary='auto', errors='raise', batch_rows=None, limit=None, isolation_level='read_committed', \
                    tombstones=None, strict=False, check_crcs=True, progress=None)"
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

/// Scans a topic and calls `method` on the scan, passing it `argument` and the `progress` option.
pub fn read<'py>(
    topic: &Bound<'py, PyAny>,
    method: &str,
    argument: Option<&Bound<'py, PyAny>>,
    options: Option<&Bound<'py, PyDict>>,
) -> PyResult<Bound<'py, PyAny>> {
    let options = options.map_or_else(|| Ok(PyDict::new(topic.py())), PyDictMethods::copy)?;
    let method_options = PyDict::new(topic.py());
    let arguments = PyTuple::new(topic.py(), argument)?;
    let progress = options.get_item("progress")?;
    let display =
        strandline_python_names::scan_progress::Display.call(topic.py(), (&progress, topic.getattr("name")?))?;
    if progress.is_some() {
        options.del_item("progress")?;
        method_options.set_item("progress", display.getattr("for_batches")?)?;
    }

    // Start the progress display before calling `scan`, which downloads the sample.
    display.call_method0("__enter__")?;
    // An error is returned only after the progress display has been closed.
    let result = topic
        .call_method("scan", (), Some(&options))
        .and_then(|scan| scan.call_method(method, arguments, Some(&method_options)));
    display.call_method0("__exit__")?;
    result
}
