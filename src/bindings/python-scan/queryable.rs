//! `sql` and `find`: the same for a cluster and for a data dir. Both are written in Python.

/// Gives a class the methods `sql` and `find`. They use its methods `topics`, `topic`, `_search` and `_found`.
#[macro_export]
macro_rules! queryable {
    ($class:ident) => {
        #[pymethods]
        impl $class {
            /// Run SQL on topics, and return the result as a relation of DuckDB, which has `df()`, `pl()` and `fetchall()`.
            ///
            /// Each table that the query does not define is a topic, and `SHOW TABLES` lists them.
            /// `latest.TOPIC` has the last record of each key, as in `Topic.latest`. A name with other characters than
            /// letters, digits and underscores needs double quotes. This needs DuckDB and pyarrow.
            ///
            /// The ends of all topics are fixed before any is read. Only the columns that the query uses are decoded, and a
            /// topic may be larger than memory. `LIMIT` stops the reading, and bounds on `partition`, `offset` and `timestamp`
            /// narrow it.
            ///
            /// Parameters
            /// ----------
            /// query : str
            ///     SQL in DuckDB's dialect. Its time zone is UTC.
            /// params : list or dict, optional
            ///     The values for `?` or for `$name` in the query. With them the query runs at once.
            /// start, end : optional
            ///     As in `Topic.scan`, for each topic. `latest.TOPIC` ignores `start`: it is the state at `end`.
            /// key_format, value_format : str, default "auto"
            ///     As in `Topic.scan`, for each topic.
            /// partitions, columns, schema, errors : optional
            ///     As in `Topic.scan`, for each topic.
            /// parse_dates : bool, default False
            ///     Whether a field of JSON becomes a date or a timestamp if all its texts are in ISO 8601. Otherwise a query
            ///     that compares such a field with a text warns, because it compares their letters.
            /// **tables
            ///     Tables by their names in the query: scans, topics, or frames of pandas, polars or pyarrow. A scan keeps its
            ///     own options.
            ///
            /// Raises
            /// ------
            /// UnknownTopicOrPartitionError
            ///     If a table is no topic; the error lists similar topics.
            /// duckdb.Error
            ///     If the query is invalid.
            ///
            /// Examples
            /// --------
            /// >>> from strandline import Cluster
            /// >>> with Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         for customer, amount in [("ada", 30), ("bo", 5), ("ada", 12)]:
            /// ...             _ = producer.send("orders", {"amount": amount}, key=customer)
            /// ...     cluster.sql("SELECT key, sum(amount) FROM orders GROUP BY key ORDER BY key").fetchall()
            /// [('ada', 42), ('bo', 5)]
            #[pyo3(
                signature = (query, *, start=None, end=None, **tables),
                text_signature = "($self, query, *, params=None, start=None, end=None, partitions=None, columns=None, \
                    key_format='auto', value_format='auto', schema=None, parse_dates=False, errors='raise', **tables)"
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

            /// Search the keys, values and headers of topics for a text, and say which groups have read each record.
            ///
            /// Upper and lower case count as the same. Compressed records are searched too, records with schemas as JSON, and
            /// so are the records of open and aborted transactions. Ctrl-C stops the search. A warning names the topics that
            /// this client may not read.
            ///
            /// Parameters
            /// ----------
            /// text : str or int
            ///     An integer also finds a key that is this number in 4 or 8 bytes.
            /// topics : str, Topic or list of those, optional
            ///     By default all but Kafka's internal topics.
            /// start, end : optional
            ///     As in `Topic.scan`, for each topic.
            /// limit : int, optional
            ///     The largest number of hits, by default 10,000. If there are more, these are the oldest, with a warning.
            /// progress : bool or callable, optional
            ///     As in `Scan.to_batches`. By default, a search that takes more than a second shows how far it is in a
            ///     terminal or a notebook.
            ///
            /// Returns
            /// -------
            /// Hits
            ///     A table with a row for each record, in the order of their timestamps.
            ///
            /// Raises
            /// ------
            /// UnknownTopicOrPartitionError
            ///     If one of `topics` does not exist.
            ///
            /// Examples
            /// --------
            /// >>> from strandline import Cluster
            /// >>> with Cluster() as cluster:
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
                strandline_python_names::hits::_find.call(slf.py(), (slf, text, topics, start, end, limit, progress))
            }
        }
    };
}
