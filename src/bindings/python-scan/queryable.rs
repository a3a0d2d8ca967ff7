//! The `sql` and `find` methods shared by clusters and data directories. Both are implemented in Python.

/// Adds the `sql` and `find` methods to a class, which must provide `topics`, `topic`, `_search` and `_found`.
#[macro_export]
macro_rules! queryable {
    ($class:ident) => {
        #[pymethods]
        impl $class {
            /// Query topics with SQL. Requires DuckDB and pyarrow.
            ///
            /// Table names refer to topics, and `SHOW TABLES` lists them. `latest.TOPIC` contains the latest record
            /// for each key as of `end`, regardless of `start`. Use double quotes around names that contain
            /// characters other than letters, digits and underscores.
            ///
            /// The end offsets of all topics are captured before reading starts. Topics can be larger than memory.
            /// Only the columns that the query uses are decoded, and `LIMIT` and filters on `partition`, `offset`
            /// and `timestamp` are pushed down to the scan.
            ///
            /// Parameters
            /// ----------
            /// query : str
            ///     Query in DuckDB's SQL dialect. The session time zone is UTC.
            /// params : list or dict, optional
            ///     Values to bind to `?` or `$name` placeholders. A query with parameters runs immediately instead
            ///     of lazily.
            /// start : Position, optional
            ///     Where to start in each topic: an offset, a time, or a duration before now such as `"15m"`.
            ///     Defaults to the earliest record.
            /// end : Position, optional
            ///     Where to stop in each topic (exclusive). Defaults to the current end.
            /// partitions : int or list of int, optional
            ///     Partitions to read. Defaults to all partitions.
            /// columns : list of str or dict of str to str, optional
            ///     Columns or value fields to read. Defaults to all. Use `{"new_name": "column"}` to rename.
            /// key_format : str, default "auto"
            ///     How to decode keys: `"auto"`, `"binary"`, `"text"`, `"json"`, `"schema"`, or a numeric type such
            ///     as `"int64"`. `"auto"` detects each topic's format from a sample.
            /// value_format : str, default "auto"
            ///     How to decode values: any key format, or `"debezium"`. Structured formats produce one column per
            ///     field.
            /// schema : pyarrow.Schema, dict, model, generated Protobuf class or str, optional
            ///     Names and types of the value fields. Inferred from the records by default. A Protobuf or Avro
            ///     definition decodes values that have no schema ID.
            /// key_schema : generated Protobuf class, str or dict, optional
            ///     The Protobuf or Avro definition of keys that have no schema ID.
            /// parse_dates : bool or list of str, default True
            ///     Parse JSON fields that contain only ISO 8601 strings as dates or timestamps.
            ///     A list, such as `["at", "meta.seen"]`, selects the fields to parse.
            /// errors : {"raise", "null", "column"}, default "raise"
            ///     Whether an undecodable value raises an error, becomes null, or is reported in an `error` column.
            /// **tables : Scan, Topic, DataFrame or pyarrow.Table
            ///     Additional tables, available in the query under their keyword names. A `Scan` keeps the read
            ///     options that you passed to it.
            ///
            /// Returns
            /// -------
            /// duckdb.DuckDBPyRelation
            ///     The result. Call `df()` for a pandas DataFrame, `pl()` for a polars DataFrame, or `fetchall()`
            ///     for tuples.
            ///
            /// Raises
            /// ------
            /// UnknownTopicOrPartitionError
            ///     If a table name does not match a topic. The message suggests similar names.
            /// duckdb.Error
            ///     If the query is invalid.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         for customer, amount in [("ada", 30), ("bo", 5), ("ada", 12)]:
            /// ...             _ = producer.send("orders", {"amount": amount}, key=customer)
            /// ...     cluster.sql("SELECT key, sum(amount) FROM orders GROUP BY key ORDER BY key").fetchall()
            /// [('ada', 42), ('bo', 5)]
            #[pyo3(
                signature = (query, *, start=None, end=None, **tables),
                text_signature = "($self, query, *, params=None, start=None, end=None, partitions=None, columns=None, \
                    key_format='auto', value_format='auto', schema=None, key_schema=None, parse_dates=True, errors='raise', **tables)"
            )]
            fn sql<'py>(
                slf: &Bound<'py, Self>,
                query: &str,
                start: Option<&Bound<'py, PyAny>>,
                end: Option<&Bound<'py, PyAny>>,
                tables: Option<&Bound<'py, pyo3::types::PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::sql::sql.call(slf.py(), (slf, query, start, end, tables))
            }

            /// Search record keys, values and headers, and report which groups have consumed each match.
            ///
            /// The search is case-insensitive, and includes compressed records and records from open and aborted
            /// transactions. Records with a registered schema are searched as JSON. Topics that the client is not
            /// authorized to read are skipped with a warning. Press Ctrl-C to interrupt a search.
            ///
            /// Parameters
            /// ----------
            /// text : str or int
            ///     Text to search for. An integer also matches keys that store it as a 4- or 8-byte binary number.
            /// topics : str, Topic or list of str or Topic, optional
            ///     Topics to search. Defaults to all except internal topics.
            /// start : Position, optional
            ///     Where to start in each topic: an offset, a time, or a duration before now such as `"15m"`.
            ///     Defaults to the earliest record.
            /// end : Position, optional
            ///     Where to stop in each topic (exclusive). Defaults to the current end.
            /// limit : int, optional
            ///     Maximum number of matches, 10,000 by default. If there are more, the oldest are returned with a
            ///     warning.
            /// progress : bool or callable, optional
            ///     Pass `True` to show a tqdm progress bar, or a function to be called as
            ///     `progress(offsets_read, total)`. By default, terminals and notebooks show progress after one
            ///     second.
            ///
            /// Returns
            /// -------
            /// Hits
            ///     A table with one row per matching record, sorted by timestamp.
            ///
            /// Raises
            /// ------
            /// UnknownTopicOrPartitionError
            ///     If one of `topics` does not exist.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         _ = producer.send("orders", {"id": 4711})
            /// ...     cluster.admin().alter_offsets("billing", {("orders", 0): 0})
            /// ...     cluster.find("4711").to_polars().select("topic", "offset", "waiting_for").rows()
            /// [('orders', 0, ['billing'])]
            #[pyo3(signature = (text, topics=None, *, start=None, end=None, limit=None, progress=None))]
            fn find<'py>(
                slf: &Bound<'py, Self>,
                text: &Bound<'py, PyAny>,
                topics: Option<&Bound<'py, PyAny>>,
                start: Option<&Bound<'py, PyAny>>,
                end: Option<&Bound<'py, PyAny>>,
                limit: Option<&Bound<'py, PyAny>>,
                progress: Option<&Bound<'py, PyAny>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::find::find.call(slf.py(), (slf, text, topics, start, end, limit, progress))
            }
        }
    };
}
