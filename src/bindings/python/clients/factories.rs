//! The methods that create clients: the same for a cluster in this process and for a client of another cluster.

/// Gives a class the methods that create topics, producers, consumers and admin clients. Its method `source` returns
/// the connection to the cluster.
macro_rules! creates_clients {
    ($class:ident) => {
        strandline_python_scan::queryable!($class);

        #[pymethods]
        impl $class {
            /// Add a topic to a search.
            fn _search(&self, py: Python<'_>, search: &strandline_python_scan::find::NativeSearch, topic: &str) -> PyResult<()> {
                search.add(py, &strandline_python_scan::origin::Origin::Cluster(self.source()?), topic)
            }

            /// Return the result of a search.
            fn _found(
                &self,
                py: Python<'_>,
                search: &strandline_python_scan::find::NativeSearch,
            ) -> PyResult<strandline_python_scan::find::Finished> {
                search.finish_in(py, self.source()?)
            }

            /// Create a topic.
            ///
            /// On a Strandline cluster, the topic is visible on every reachable broker by the time this method
            /// returns.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     Topic name.
            /// num_partitions : int, default 1
            ///     Number of partitions.
            /// replication_factor : int, optional
            ///     Number of replicas per partition. Defaults to the broker's `default.replication.factor`.
            /// config : dict or path-like, optional
            ///     Topic configuration, as a dict of Kafka config names (`{"retention.ms": 60_000}`) or the path to
            ///     a properties file.
            /// exist_ok : bool, default False
            ///     Return an existing topic instead of raising an error. Its partition count and configuration are
            ///     neither checked nor changed.
            /// partitions : int, optional
            ///     Alias for `num_partitions`.
            /// **configs : ConfigValue
            ///     Topic configuration as keyword arguments, with underscores instead of dots, such as
            ///     `retention_ms=60_000`.
            ///
            /// Returns
            /// -------
            /// Topic
            ///     A handle to the topic.
            ///
            /// Raises
            /// ------
            /// TopicAlreadyExistsError
            ///     If the topic already exists and `exist_ok` is false.
            /// InvalidTopicError
            ///     If the name is invalid.
            /// InvalidConfigError
            ///     If a config name is unknown or its value is invalid.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     topic = cluster.create_topic("flights", num_partitions=4, retention_ms="1d")
            /// ...     topic.num_partitions, topic.configs()["retention.ms"].value
            /// (4, '86400000')
            #[pyo3(signature = (name, num_partitions=None, replication_factor=None, config=None, *, exist_ok=false, partitions=None, **configs))]
            #[allow(clippy::too_many_arguments)]
            fn create_topic(
                &self,
                py: Python<'_>,
                #[pyo3(from_py_with = arg::topic_name)] name: String,
                num_partitions: Option<i32>,
                replication_factor: Option<i16>,
                config: Option<Config<'_>>,
                exist_ok: bool,
                partitions: Option<i32>,
                configs: Option<&Bound<'_, PyDict>>,
            ) -> PyResult<Py<PyAny>> {
                let configs = convert::configs(config.as_deref(), configs)?;
                let topics = [(name, strandline_python_runtime::either!(num_partitions, partitions)?.unwrap_or(1))];
                new_topics::create_topics(self.source()?, topics, replication_factor, configs, exist_ok, true)?.wait(py)
            }

            /// Return a handle to a topic, without checking that it exists.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     Topic name.
            ///
            /// Returns
            /// -------
            /// Topic
            ///     A handle for reading and inspecting the topic.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         _ = producer.send("orders", "tea")
            /// ...         _ = producer.send("orders", "jam")
            /// ...     cluster.topic("orders").record_count
            /// 2
            fn topic(&self, #[pyo3(from_py_with = arg::topic_name)] name: String) -> PyResult<Topic> {
                Ok(Topic::new(self.source()?, &name))
            }

            /// List the names of all topics.
            ///
            /// Parameters
            /// ----------
            /// internal : bool, default False
            ///     Include Kafka's internal topics, such as `__consumer_offsets`.
            ///
            /// Returns
            /// -------
            /// list of str
            ///     The topic names, sorted.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     _ = cluster.create_topic("orders")
            /// ...     _ = cluster.create_topic("customers")
            /// ...     cluster.topics()
            /// ['customers', 'orders']
            #[pyo3(signature = (internal=false))]
            fn topics(&self, py: Python<'_>, internal: bool) -> PyResult<Vec<String>> {
                let admin = self.source()?.admin()?;
                let found = strandline_python_runtime::wait(py, admin.list_topics(internal))?;
                let found = found.map_err(strandline_python_runtime::errors::client)?;
                Ok(found.iter().map(|topic| topic.name.to_string()).collect())
            }

            /// Compare the topics, configs, committed offsets and records of two clusters.
            ///
            /// Records are compared by offset, timestamp, key, value and headers. Records from aborted transactions
            /// are ignored.
            ///
            /// Parameters
            /// ----------
            /// other : Cluster or Client
            ///     Cluster to compare against. Its values appear in the result's `there` column.
            /// topics : str, Topic or list of str or Topic, optional
            ///     Topics to compare. Defaults to all except internal topics.
            /// limit : int, default 10000
            ///     Maximum number of differences to return.
            /// ignore : str or list of str, optional
            ///     Record parts to ignore: `"timestamp"`, `"offset"`, `"key"`, `"value"`, a header
            ///     (`"header:trace"`), or a JSON field (`"card.number"`, `"value.timestamp"`). If you ignore
            ///     offsets, records are paired in order within each partition, and group offsets are not compared.
            /// by : {"offset", "key"}, default "offset"
            ///     How to pair records. `"key"` pairs each key's records in order, regardless of partition and
            ///     offset. This loads one topic of `other` into memory at a time.
            ///
            /// Returns
            /// -------
            /// Differences
            ///     A table with one row per difference. It is empty if the clusters match.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     topic = cluster.create_topic("flights")
            /// ...     with cluster.fork() as copy:
            /// ...         with copy.producer() as producer:
            /// ...             delivery = producer.send("flights", value="EWR-IAH")
            /// ...         print(copy.diff(cluster))
            /// what    topic    partition  offset  name  here     there
            /// record  flights  0          0             EWR-IAH
            #[pyo3(signature = (other, *, topics=None, limit=10_000, ignore=None, by="offset"))]
            fn diff<'py>(
                &self,
                py: Python<'py>,
                other: &Bound<'py, PyAny>,
                #[pyo3(from_py_with = arg::topics)] topics: Option<Vec<String>>,
                limit: usize,
                #[pyo3(from_py_with = arg::ignore)] ignore: Option<Vec<String>>,
                by: &str,
            ) -> PyResult<Bound<'py, PyAny>> {
                diff::diff(py, self.source()?, other, diff::diff_options(topics, limit, ignore, by)?)
            }

            /// Define a mirror: a live copy of another cluster's topics that preserves offsets.
            ///
            /// Parameters
            /// ----------
            /// source : Client, Cluster or str
            ///     The cluster to copy (Kafka 2.3 or later), or its address. It is never modified.
            /// topics : str, Topic or list of those, optional
            ///     The topics to copy. The default is all non-internal topics, including those created later.
            /// start : {"earliest", "latest"}, time or duration, default "earliest"
            ///     Where to start the topics that a run creates at startup. A duration such as "1h" counts back.
            /// config : dict, optional
            ///     Topic configs that override those copied from the source.
            /// groups : bool, default True
            ///     Whether to copy consumer group offsets.
            /// schemas : bool, default True
            ///     Whether to copy the `_schemas` topic, which preserves schema ids.
            /// acls : bool, default False
            ///     Whether to copy all ACLs and quotas.
            ///
            /// Returns
            /// -------
            /// Mirror
            ///     The job definition. Nothing runs until you call `run` or `start`.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as old, sl.Cluster() as new:
            /// ...     _ = old.create_topic("orders")
            /// ...     new.mirror(old).run(until="latest").topics
            /// {'orders': 'mirroring'}
            #[pyo3(
                signature = (source, **options),
                text_signature = "($self, source, *, topics=None, start='earliest', config=None, groups=True, \
                                  schemas=True, acls=False)"
            )]
            fn mirror<'py>(
                slf: &Bound<'py, Self>,
                source: &Bound<'py, PyAny>,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::mirror::Mirror.get(slf.py())?.call((slf, source), options)
            }

            /// List the cluster's pipelines, views, exports, captures and sinks, wherever they run.
            ///
            /// Returns
            /// -------
            /// Jobs
            ///     A table with one row per job: `name`, `kind`, `state`, `inputs`, `outputs`, `lag`, `last_success`,
            ///     `error` and `host`.
            ///
            /// Raises
            /// ------
            /// KafkaError
            ///     If the cluster cannot be reached.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
            /// ...     _ = producer.send("orders", {"amount": 5}).result()
            /// ...     _ = cluster.view("total", "SELECT sum(amount) FROM orders").run(until="latest")
            /// ...     [(job["name"], job["state"], job["lag"]) for job in cluster.jobs()]
            /// [('total', 'stopped', 0)]
            fn jobs<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::job_admin::jobs.call(slf.py(), (slf,))
            }

            /// Delete a job's checkpoint, internal topics and consumer group, which frees its name.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     The name of a job that is stopped, failed or lost.
            /// outputs : bool, default False
            ///     Also delete its output topics and rejected rows. Files and database tables are never deleted.
            /// url : str, optional
            ///     The PostgreSQL URL. Required to drop a capture's replication slot and publication, or to delete a
            ///     sink's bookkeeping rows.
            ///
            /// Raises
            /// ------
            /// JobError
            ///     If the job does not exist, is running, requires `url`, or shares an output that would be deleted.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
            /// ...     _ = producer.send("orders", {"amount": 5}).result()
            /// ...     _ = cluster.view("total", "SELECT sum(amount) FROM orders").run(until="latest")
            /// ...     cluster.delete_job("total", outputs=True)
            /// ...     cluster.topics()
            /// ['orders']
            #[pyo3(signature = (name, *, outputs=false, url=None))]
            fn delete_job(slf: &Bound<'_, Self>, name: &str, outputs: bool, url: Option<&str>) -> PyResult<()> {
                strandline_python_names::job_admin::delete_job.call(slf.py(), (slf, name, outputs, url)).map(drop)
            }

            fn _source(&self) -> PyResult<SourceHandle> {
                Ok(SourceHandle(self.source()?.clone()))
            }

            /// Return a handle to a consumer group or share group, without checking that it exists.
            ///
            /// Parameters
            /// ----------
            /// group_id : str
            ///     Group ID.
            ///
            /// Returns
            /// -------
            /// Group
            ///     A handle for inspecting the group's members and lag.
            fn group<'py>(&self, py: Python<'py>, group_id: &str) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::group::Group.call(py, (self.admin()?, group_id))
            }

            /// Define a stream processing pipeline: SQL or DataFrame code that processes topics exactly once.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     The job name, also used as its transactional id and consumer group. A run resumes from the
            ///     checkpoint in the topic `NAME-state`.
            /// query : str, dict of str to str, or callable
            ///     DuckDB SQL, a dict with one statement per output topic or state, or a function. The function has
            ///     one parameter per input, whose annotation selects polars, pandas or pyarrow, and returns a
            ///     DataFrame or a dict of DataFrames by topic. A parameter or table named `windows` receives
            ///     `window_start` and `window_end` for every window in the call, including empty ones.
            /// inputs : str, list, or dict of str to rows, table, state or DataFrame
            ///     The query's inputs. A topic name or `Topic` is shorthand for `rows`. Outside a dict, an input is
            ///     named after its topic. A DataFrame is passed in full to every call.
            /// output : str or Topic, optional
            ///     The output topic, which is created if necessary.
            /// key : str, list of str, or dict, optional
            ///     The columns that form the record key. Use a dict to set them per topic.
            /// keep_key : bool, default True
            ///     Whether the key columns also appear in the value.
            /// tombstones : str or dict of str to str, optional
            ///     A boolean column; a row with `True` deletes its key. Use a dict to set it per result.
            /// value_format : {"json", "json-schema", "avro", "protobuf"}, optional
            ///     The output encoding. Without `output_schema`, the default is "json".
            /// output_schema : Schema or dict of str to Schema, optional
            ///     The schema of the output values, or a dict of schemas by topic. By default, types are inferred.
            /// window : float, str, timedelta or sessions, optional
            ///     The length of tumbling windows, such as "5m", "1mo" or "1y". Without a window, each call receives
            ///     the new rows.
            /// every : float, str or timedelta, optional
            ///     The interval between hopping windows. The query receives a row once per window that contains it.
            /// zone : str or ZoneInfo, optional
            ///     The time zone for windows of days, weeks (from Monday) or months, such as "Europe/Berlin".
            /// lateness : float, str or timedelta, default "0s"
            ///     How far out of order the rows within a partition may be.
            /// idle : float, str, timedelta or None, default "30s"
            ///     How long a partition without new records keeps windows open.
            /// start : position, default "earliest"
            ///     Where to start without a checkpoint. Earlier records are skipped, even if they arrive later. When
            ///     windows use record timestamps, a start time includes its whole window.
            /// batch_rows : int, default 250000
            ///     The maximum number of offsets per micro-batch.
            /// memory : int or str, default "2GiB"
            ///     The memory limit for rows in open windows.
            ///
            /// Returns
            /// -------
            /// Pipeline
            ///     The job definition. Nothing runs until you call `run` or `start`.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
            /// ...     _ = producer.send_table("orders", [{"amount": 5}, {"amount": 700}])
            /// ...     query = "SELECT amount FROM orders WHERE amount > 100"
            /// ...     large = cluster.pipeline("large", query, inputs="orders", output="large")
            /// ...     large.run(until="latest").written
            /// 1
            #[pyo3(
                signature = (name, query, **options),
                text_signature = "($self, name, query, *, inputs, output=None, key=None, keep_key=True, tombstones=None, \
                                  value_format=None, output_schema=None, window=None, every=None, zone=None, \
                                  lateness='0s', idle='30s', start='earliest', batch_rows=250000, memory=2147483648)"
            )]
            fn pipeline<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                query: &Bound<'py, PyAny>,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::pipeline::Pipeline.get(slf.py())?.call((slf, name, query), options)
            }

            /// Create a materialized view, which keeps a query's result current in a topic.
            ///
            /// No request is sent until the view runs.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     The view's name, which also names its result topic. `sql` reads the result as `views.NAME`.
            /// query : str
            ///     Any query that `sql` accepts. A compacted topic must be read as `latest.TOPIC`.
            /// key : str or list of str, optional
            ///     The result columns that identify a row. Required unless the result has at most one row.
            /// by : str or list of str, optional
            ///     Key columns that split the query into independent groups, so that a refresh recomputes only the changed
            ///     groups. Most ``GROUP BY`` queries are incremental without it. An incorrect declaration stops the view.
            /// every : float, str or timedelta, optional
            ///     Also run a full refresh at this interval. Use it for time-dependent queries, such as those with `now()`.
            /// start : position, optional
            ///     Where to start reading each topic. A duration such as "7d" is a sliding window. `latest.TOPIC` ignores it.
            /// params : list or dict, optional
            ///     Values for the query's `?` or `$name` placeholders.
            /// partitions : int or list of int, optional
            ///     The partitions to read from each input topic. Defaults to all.
            /// columns : list of str or dict, optional
            ///     The columns to read from each input topic, or a mapping from new names to columns.
            /// key_format : str, default "auto"
            ///     How to decode the keys of the input topics.
            /// schema : pyarrow.Schema, dict or type, optional
            ///     The fields and types of the input values. By default they are inferred or read from the schema registry.
            /// parse_dates : bool or list of str, default False
            ///     Parse JSON strings in ISO 8601 format as dates and timestamps, in all fields or in the listed ones.
            /// errors : {"raise", "null", "column"}, default "raise"
            ///     How to handle an input record that cannot be decoded: stop the view, use nulls, or use nulls and report
            ///     the reason in an extra column.
            /// value_format : {"json", "json-schema", "avro", "protobuf"}, default "json"
            ///     The format of the values in the result topic. To set the format of an input, pass a scan as a table.
            /// **tables : Scan, Topic or DataFrame
            ///     Additional tables, by their names in the query. A scan keeps its own start and read options, and follows
            ///     its topic past its end. A table may be named after a read option, as in ``errors=frame``.
            ///
            /// Returns
            /// -------
            /// View
            ///     Call `run` or `start` to maintain the result.
            ///
            /// Raises
            /// ------
            /// TypeError
            ///     If a keyword is neither an option nor a table.
            /// ValueError
            ///     If the name or an option is invalid.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
            /// ...     _ = producer.send_table("orders", [{"amount": 30}, {"amount": 12}])
            /// ...     view = cluster.view("revenue", "SELECT sum(amount) FROM orders")
            /// ...     _ = view.run(until="latest")
            /// ...     cluster.sql("FROM views.revenue").fetchall()
            /// [(42,)]
            #[pyo3(
                signature = (name, query, **options),
                text_signature = "($self, name, query, *, key=None, by=None, every=None, start=None, params=None, \
                                  partitions=None, columns=None, key_format='auto', schema=None, parse_dates=False, \
                                  errors='raise', value_format='json', **tables)"
            )]
            fn view<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                query: &str,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::view::View.get(slf.py())?.call((slf, name, query), options)
            }

            /// Create a job that writes a topic, view or captured table to Parquet or Delta, exactly once.
            ///
            /// No request is sent until the job runs.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     The job's name. An export resumes from the checkpoint of the last run with this name.
            /// topic : str or Topic
            ///     The source: a topic, a view (`"views.NAME"`) or a captured table (`"CAPTURE.TABLE"`). A view or
            ///     captured table supplies its own columns, types and key, and requires `format="delta"`.
            /// target : path-like
            ///     A local directory, `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`.
            /// format : {"parquet", "delta"}, default "parquet"
            ///     The output format. Delta requires the `delta` extra.
            /// schema : pyarrow.Schema, dict of str to type, pydantic model or dataclass, optional
            ///     The fields of a topic's values. Required unless they have a schema in a registry: types are never
            ///     inferred.
            /// partition_by : str, day, hour or a list of those, optional
            ///     The columns for Hive-style partition directories, such as `day=2026-03-01`.
            /// key : str or list of str, optional
            ///     The columns that identify a row in Delta. Records are then upserts, and a tombstone or Debezium
            ///     delete event deletes its row. By default each record of a topic is appended, and tombstones are
            ///     skipped.
            /// every : float, str or timedelta, default "1m"
            ///     The longest time that a change waits before it is written. About 128 MB of a topic's records start a
            ///     micro-batch sooner.
            /// start : position, default "earliest"
            ///     Where the first run starts in a topic: "earliest", "latest", a time, or offsets.
            /// errors : {"raise", "reject"}, default "raise"
            ///     Whether an invalid record in a topic stops the export, or is sent to the topic `NAME-rejected`.
            /// columns : list of str, or dict of str to str, optional
            ///     The columns to write, or a mapping from output name to source name. For a topic they can include
            ///     "key", "timestamp", "partition", "offset" and "headers". Defaults to all fields of the value.
            /// partitions : list of int, optional
            ///     The topic partitions to read. Defaults to all, including those added later.
            /// key_format : str, default "text"
            ///     The format of a topic's record keys, such as "int64" or "avro". Used for tombstones and the "key"
            ///     column.
            /// value_format : str, default "auto"
            ///     The format of a topic's values, such as "text" or "debezium". "auto" reads JSON, Avro and Protobuf.
            /// storage_options : dict of str to str, optional
            ///     Object store settings, such as `aws_access_key_id`. By default they come from the environment.
            ///
            /// Returns
            /// -------
            /// Export
            ///     The job. Call `run` or `start` to run it.
            ///
            /// Raises
            /// ------
            /// ValueError
            ///     If an argument is invalid.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     cluster.export("lake", "shop.orders", "s3://lake/orders", format="delta")
            /// <Export 'lake': shop.orders to s3://lake/orders>
            #[pyo3(
                signature = (name, topic, target, **options),
                text_signature = "($self, name, topic, target, *, format='parquet', schema=None, partition_by=None, \
                                  key=None, every='1m', start='earliest', errors='raise', columns=None, \
                                  partitions=None, key_format='text', value_format='auto', storage_options=None)"
            )]
            fn export<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                topic: &Bound<'py, PyAny>,
                target: &Bound<'py, PyAny>,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::export::Export.get(slf.py())?.call((slf, name, topic, target), options)
            }

            /// Define a change data capture (CDC) job that streams PostgreSQL tables to topics exactly once.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     The job name (`a-z`, `0-9` and `_`), also used for its replication slot, publication and
            ///     transactional id. The output topics are `NAME.SCHEMA.TABLE`.
            /// url : str
            ///     A libpq connection string, such as "postgresql://app@db/shop". The role needs REPLICATION,
            ///     ownership of the tables, and CREATE on the database.
            /// tables : list of str, or dict of str to list of str
            ///     The tables, as `table` or `schema.table`. Each needs a primary key and `REPLICA IDENTITY FULL`.
            ///     Use a dict to select columns.
            /// publication : str, optional
            ///     An existing publication with all changes to the tables. The capture never alters or drops it, and
            ///     the role then needs only REPLICATION and SELECT. By default, the capture creates its own.
            ///
            /// Returns
            /// -------
            /// Capture
            ///     The job definition. Nothing runs until you call `run` or `start`.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     cluster.capture("shop", "postgresql://app@db.example/shop", tables=["orders"])
            /// <Capture 'shop': orders>
            #[pyo3(
                signature = (name, url, **options),
                text_signature = "($self, name, url, *, tables, publication=None)"
            )]
            fn capture<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                url: &str,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::postgres::Capture.get(slf.py())?.call((slf, name, url), options)
            }

            /// Create a job that writes a topic, view or captured table to a PostgreSQL table, exactly once.
            ///
            /// No request is sent until the job runs.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     The job's name. A sink resumes from the checkpoint of the last run with this name.
            /// topic : str or Topic
            ///     The source: a topic, a view (`"views.NAME"`) or a captured table (`"CAPTURE.TABLE"`). A view or
            ///     captured table supplies its own columns and key.
            /// url : str
            ///     A libpq connection string, such as "postgresql://bi@dwh/bi".
            /// table : str
            ///     The target, as `table` or `schema.table`. The sink never creates or alters it.
            /// key : str or list of str, optional
            ///     The columns of a unique index. Records are then upserts, and a tombstone or Debezium delete event
            ///     deletes its row. By default each record of a topic is inserted.
            /// columns : list of str, or dict of str to str, optional
            ///     The columns to write, or a mapping from column to source field: `{"user_id": "userId"}`. Other
            ///     fields are ignored, and other columns get their defaults. By default a field without a column stops
            ///     the sink.
            /// key_format : str, default "auto"
            ///     The format of a topic's record keys. "auto" uses their registered schema, and otherwise reads text.
            /// value_format : {"auto", "json", "schema", "debezium"}, default "auto"
            ///     The format of a topic's values. "auto" reads JSON, Avro and Protobuf.
            /// errors : {"raise", "reject"}, default "raise"
            ///     Whether an invalid record in a topic stops the sink, or is written to the table
            ///     `strandline_rejected`.
            /// start : position, default "earliest"
            ///     Where the first run starts in a topic: "earliest", "latest", a time, or offsets.
            /// batch_rows : int, default 250000
            ///     The maximum number of a topic's offsets per transaction. A table's checkpoint is never split.
            ///
            /// Returns
            /// -------
            /// Sink
            ///     The job. Call `run` or `start` to run it.
            ///
            /// Raises
            /// ------
            /// ValueError
            ///     If an argument is invalid.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     cluster.sink("bi", "views.revenue", "postgresql://bi@dwh/bi", table="revenue")
            /// <Sink 'bi': views.revenue to table revenue>
            #[pyo3(
                signature = (name, topic, url, **options),
                text_signature = "($self, name, topic, url, *, table, key=None, columns=None, key_format='auto', \
                                  value_format='auto', errors='raise', start='earliest', batch_rows=250000)"
            )]
            fn sink<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                topic: &Bound<'py, PyAny>,
                url: &str,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::postgres::Sink.get(slf.py())?.call((slf, name, topic, url), options)
            }

            /// Create a producer.
            ///
            /// Parameters
            /// ----------
            /// config : dict or path-like, optional
            ///     Producer configuration, as a dict of Kafka config names (`{"linger.ms": 20}`) or the path to a
            ///     properties file.
            /// **configs : ConfigValue
            ///     Producer configuration as keyword arguments, with underscores instead of dots, such as
            ///     `acks="all"` or `linger_ms=20`.
            ///
            /// Returns
            /// -------
            /// Producer
            ///     The producer. Use it as a context manager to flush and close it on exit.
            ///
            /// Raises
            /// ------
            /// InvalidConfigError
            ///     If a config name is unknown or its value is invalid.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     with cluster.producer(acks="all", compression_type="zstd") as producer:
            /// ...         _ = producer.send("orders", {"item": "tea"}, key="ada")
            /// ...     cluster.topic("orders").record_count
            /// 1
            #[pyo3(signature = (config=None, **configs))]
            fn producer(
                &self,
                py: Python<'_>,
                config: Option<Config<'_>>,
                configs: Option<&Bound<'_, PyDict>>,
            ) -> PyResult<Producer> {
                Producer::make(py, self.source()?, config.as_deref(), configs)
            }

            /// Create a consumer.
            ///
            /// Parameters
            /// ----------
            /// *topics : str, Topic or list of str or Topic
            ///     Topics to read. If omitted, call `subscribe` or `assign` before reading.
            /// group_id : str, optional
            ///     Consumer group to join. The group divides the partitions among its members. Without a group, the
            ///     consumer reads every partition and commits no offsets.
            /// start : {"earliest", "latest"}, default "latest"
            ///     Where to start in a partition that has no committed offset. Equivalent to Kafka's
            ///     `auto.offset.reset`.
            /// stop_at_end : bool, default False
            ///     Stop iterating after the messages that existed when iteration began, instead of waiting for new
            ///     ones.
            /// config : dict or path-like, optional
            ///     Consumer configuration, as a dict of Kafka config names (`{"max.poll.records": 100}`) or the
            ///     path to a properties file.
            /// **configs : ConfigValue
            ///     Consumer configuration as keyword arguments, with underscores instead of dots, such as
            ///     `enable_auto_commit=False`.
            ///
            /// Returns
            /// -------
            /// Consumer
            ///     The consumer. Iterate over it or call `poll` to receive messages.
            ///
            /// Raises
            /// ------
            /// InvalidConfigError
            ///     If a config name is unknown or its value is invalid.
            /// UnknownTopicOrPartitionError
            ///     If a topic does not exist and `stop_at_end` is set without a `group_id`.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         _ = producer.send("orders", "tea")
            /// ...         _ = producer.send("orders", "jam")
            /// ...     with cluster.consumer("orders", start="earliest", stop_at_end=True) as orders:
            /// ...         for message in orders:
            /// ...             print(message.offset, message.value)
            /// 0 b'tea'
            /// 1 b'jam'
            #[pyo3(signature = (*topics, group_id=None, start=None, stop_at_end=false, config=None, **configs))]
            #[allow(clippy::too_many_arguments)]
            fn consumer(
                &self,
                py: Python<'_>,
                topics: Topics,
                group_id: Option<&str>,
                #[pyo3(from_py_with = arg::start)] start: Option<String>,
                stop_at_end: bool,
                config: Option<Config<'_>>,
                configs: Option<&Bound<'_, PyDict>>,
            ) -> PyResult<Consumer> {
                let (topics, config) = (topics.0, config.as_deref());
                let configs = strandline_python_records::consumer::with_start(py, start, configs)?;
                let wanted = ConsumerSpec { topics, group_id, stop_at_end, config, keywords: Some(&configs) };
                Consumer::make(py, self.source()?, wanted)
            }

            /// Create a work queue backed by a Kafka share group.
            ///
            /// Parameters
            /// ----------
            /// *topics : str, Topic or list of str or Topic
            ///     Topics to take jobs from.
            /// group_id : str
            ///     Share group to join. Each message is delivered to one member at a time.
            /// acknowledgement : {"explicit", "implicit"}, default "implicit"
            ///     How jobs are acknowledged when you iterate over the queue. Has no effect on `process`.
            ///
            ///     - `"explicit"`: a job is accepted only by `job.accept()` or at the end of a `with job:` block.
            ///       Advancing the loop past an unacknowledged job raises `InvalidRequestError`.
            ///     - `"implicit"`: the next iteration, `break` and `return` also accept the job, even if your code
            ///       has not finished processing it.
            /// start : {"earliest", "latest"}, optional
            ///     Where a new group starts reading. The value is saved in the group's configuration. Defaults to
            ///     the group's existing setting, or `"earliest"` if it has none.
            /// auto_offset_reset : str, optional
            ///     Kafka's name for `start`. Also accepts a duration, such as `"by_duration:PT1H"` to start one
            ///     hour ago.
            /// idle_timeout : float, str or timedelta, optional
            ///     Stop iterating or processing when no message arrives for this many seconds. By default, the
            ///     queue waits indefinitely.
            /// config : dict or path-like, optional
            ///     Client configuration, as a dict of Kafka config names (`{"client.id": "billing"}`) or the path
            ///     to a properties file.
            /// **configs : ConfigValue
            ///     Client configuration as keyword arguments, with underscores instead of dots, such as
            ///     `client_id="billing"`.
            ///
            /// Returns
            /// -------
            /// Queue
            ///     The queue. Iterate over it or call `process` to receive jobs.
            ///
            /// Raises
            /// ------
            /// InvalidConfigError
            ///     If a config name is unknown or its value is invalid.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     with cluster.producer() as producer:
            /// ...         _ = producer.send("orders", "tea")
            /// ...         _ = producer.send("orders", "jam")
            /// ...     with cluster.queue("orders", group_id="packers") as queue:
            /// ...         with queue.next() as job:
            /// ...             print(job.value)
            /// b'tea'
            #[pyo3(signature = (*topics, group_id, acknowledgement="implicit", start=None, auto_offset_reset=None, idle_timeout=None, config=None, **configs))]
            #[allow(clippy::too_many_arguments)]
            fn queue<'py>(
                &self,
                py: Python<'py>,
                topics: Topics,
                group_id: &str,
                acknowledgement: &str,
                #[pyo3(from_py_with = arg::start)] start: Option<String>,
                auto_offset_reset: Option<String>,
                #[pyo3(from_py_with = arg::idle_timeout)] idle_timeout: Option<f64>,
                config: Option<Config<'py>>,
                configs: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let start = strandline_python_runtime::either!(start, auto_offset_reset)?;
                let wanted = queue::QueueSpec {
                    topics: topics.0,
                    group_id,
                    acknowledgement,
                    start,
                    idle_timeout,
                    config: config.as_deref(),
                    keywords: configs,
                };
                queue::make(py, self.source()?, &strandline_python_names::queue::Queue, wanted)
            }

            /// Create an asyncio work queue backed by a Kafka share group.
            ///
            /// Parameters
            /// ----------
            /// *topics : str, Topic or list of str or Topic
            ///     Topics to take jobs from.
            /// group_id : str
            ///     Share group to join. Each message is delivered to one member at a time.
            /// acknowledgement : {"explicit", "implicit"}, default "implicit"
            ///     How jobs are acknowledged when you iterate over the queue. Has no effect on `process`.
            ///
            ///     - `"explicit"`: a job is accepted only by `job.accept()` or at the end of a `with job:` block.
            ///       Advancing the loop past an unacknowledged job raises `InvalidRequestError`.
            ///     - `"implicit"`: the next iteration, `break` and `return` also accept the job, even if your code
            ///       has not finished processing it.
            /// start : {"earliest", "latest"}, optional
            ///     Where a new group starts reading. The value is saved in the group's configuration. Defaults to
            ///     the group's existing setting, or `"earliest"` if it has none.
            /// auto_offset_reset : str, optional
            ///     Kafka's name for `start`. Also accepts a duration, such as `"by_duration:PT1H"` to start one
            ///     hour ago.
            /// idle_timeout : float, str or timedelta, optional
            ///     Stop iterating or processing when no message arrives for this many seconds. By default, the
            ///     queue waits indefinitely.
            /// config : dict or path-like, optional
            ///     Client configuration, as a dict of Kafka config names (`{"client.id": "billing"}`) or the path
            ///     to a properties file.
            /// **configs : ConfigValue
            ///     Client configuration as keyword arguments, with underscores instead of dots, such as
            ///     `client_id="billing"`.
            ///
            /// Returns
            /// -------
            /// AsyncQueue
            ///     The queue. Use `async for` or await `process` to receive jobs.
            ///
            /// Raises
            /// ------
            /// InvalidConfigError
            ///     If a config name is unknown or its value is invalid.
            #[pyo3(signature = (*topics, group_id, acknowledgement="implicit", start=None, auto_offset_reset=None, idle_timeout=None, config=None, **configs))]
            #[allow(clippy::too_many_arguments)]
            fn async_queue<'py>(
                &self,
                py: Python<'py>,
                topics: Topics,
                group_id: &str,
                acknowledgement: &str,
                #[pyo3(from_py_with = arg::start)] start: Option<String>,
                auto_offset_reset: Option<String>,
                #[pyo3(from_py_with = arg::idle_timeout)] idle_timeout: Option<f64>,
                config: Option<Config<'py>>,
                configs: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let start = strandline_python_runtime::either!(start, auto_offset_reset)?;
                let wanted = queue::QueueSpec {
                    topics: topics.0,
                    group_id,
                    acknowledgement,
                    start,
                    idle_timeout,
                    config: config.as_deref(),
                    keywords: configs,
                };
                queue::make(py, self.source()?, &strandline_python_names::queue::AsyncQueue, wanted)
            }

            /// Create an admin client.
            ///
            /// Returns
            /// -------
            /// Admin
            ///     A client for managing topics, configs, groups, offsets and security.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     topic = cluster.create_topic("orders")
            /// ...     cluster.admin().create_partitions("orders", 3)
            /// ...     topic.num_partitions
            /// 3
            fn admin(&self) -> PyResult<Admin> {
                Ok(Admin::new(self.source()?))
            }

            /// Start a web console for browsing topics, records, consumer groups and brokers.
            ///
            /// Parameters
            /// ----------
            /// listen : str, default "127.0.0.1:0"
            ///     Address to serve the console on. Port 0 picks a free port. Anyone who can reach this address can
            ///     read all records.
            /// allow_changes : bool, default False
            ///     Allow editing topic configs in the console. For a `Cluster`, this also enables the broker,
            ///     network and clock controls.
            ///
            /// Returns
            /// -------
            /// Console
            ///     The running console. Open its `url` in a browser, or display it inline in a notebook.
            ///
            /// Raises
            /// ------
            /// ValueError
            ///     If `listen` is not in `host:port` form.
            /// OSError
            ///     If the address cannot be bound.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> from urllib.request import urlopen
            /// >>> with sl.Cluster() as cluster, cluster.console() as console:
            /// ...     print(urlopen(console.url).status)
            /// 200
            #[pyo3(signature = (listen="127.0.0.1:0", *, allow_changes=false))]
            fn console(&self, py: Python<'_>, listen: &str, allow_changes: bool) -> PyResult<Console> {
                Console::open(py, self.source()?, listen, allow_changes)
            }

            /// Create an asyncio producer.
            ///
            /// Parameters
            /// ----------
            /// config : dict or path-like, optional
            ///     Producer configuration, as a dict of Kafka config names (`{"linger.ms": 20}`) or the path to a
            ///     properties file.
            /// **configs : ConfigValue
            ///     Producer configuration as keyword arguments, with underscores instead of dots, such as
            ///     `acks="all"` or `linger_ms=20`.
            ///
            /// Returns
            /// -------
            /// AsyncProducer
            ///     The producer. Use it in an `async with` block to flush and close it on exit.
            ///
            /// Raises
            /// ------
            /// InvalidConfigError
            ///     If a config name is unknown or its value is invalid.
            #[pyo3(signature = (config=None, **configs))]
            fn async_producer(
                &self,
                py: Python<'_>,
                config: Option<Config<'_>>,
                configs: Option<&Bound<'_, PyDict>>,
            ) -> PyResult<AsyncProducer> {
                AsyncProducer::make(py, self.source()?, config.as_deref(), configs)
            }

            /// Create an asyncio consumer.
            ///
            /// Parameters
            /// ----------
            /// *topics : str, Topic or list of str or Topic
            ///     Topics to read. If omitted, call `subscribe` or `assign` before reading.
            /// group_id : str, optional
            ///     Consumer group to join. The group divides the partitions among its members. Without a group, the
            ///     consumer reads every partition and commits no offsets.
            /// start : {"earliest", "latest"}, default "latest"
            ///     Where to start in a partition that has no committed offset. Equivalent to Kafka's
            ///     `auto.offset.reset`.
            /// stop_at_end : bool, default False
            ///     Stop iterating after the messages that existed when iteration began, instead of waiting for new
            ///     ones.
            /// config : dict or path-like, optional
            ///     Consumer configuration, as a dict of Kafka config names (`{"max.poll.records": 100}`) or the
            ///     path to a properties file.
            /// **configs : ConfigValue
            ///     Consumer configuration as keyword arguments, with underscores instead of dots, such as
            ///     `enable_auto_commit=False`.
            ///
            /// Returns
            /// -------
            /// AsyncConsumer
            ///     The consumer. Use `async for` or await `poll` to receive messages.
            ///
            /// Raises
            /// ------
            /// InvalidConfigError
            ///     If a config name is unknown or its value is invalid.
            #[pyo3(signature = (*topics, group_id=None, start=None, stop_at_end=false, config=None, **configs))]
            #[allow(clippy::too_many_arguments)]
            fn async_consumer(
                &self,
                py: Python<'_>,
                topics: Topics,
                group_id: Option<&str>,
                #[pyo3(from_py_with = arg::start)] start: Option<String>,
                stop_at_end: bool,
                config: Option<Config<'_>>,
                configs: Option<&Bound<'_, PyDict>>,
            ) -> PyResult<AsyncConsumer> {
                let (topics, config) = (topics.0, config.as_deref());
                let configs = strandline_python_records::consumer::with_start(py, start, configs)?;
                let wanted = ConsumerSpec { topics, group_id, stop_at_end, config, keywords: Some(&configs) };
                AsyncConsumer::make(py, self.source()?, wanted)
            }

            /// Diagnose why a client cannot produce or consume.
            ///
            /// Checks every advertised broker address, TLS, authentication and clock skew, and looks for leaderless
            /// or under-replicated partitions. This usually takes a second or two, and at most about 20 seconds.
            ///
            /// Parameters
            /// ----------
            /// topic : str or Topic, optional
            ///     Also check whether this topic exists, contains records and has an open transaction.
            /// group_id : str, optional
            ///     Also check this consumer group's members, offsets, lag and subscribed topics.
            /// group : str, optional
            ///     Alias for `group_id`.
            ///
            /// Returns
            /// -------
            /// Diagnosis
            ///     The findings, most severe first. Its `ok` property is `False` if a problem was found.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster:
            /// ...     _ = cluster.create_topic("flights")
            /// ...     cluster.doctor(topic="flihgts").findings[0].text
            /// 'Topic flihgts does not exist: did you mean flights?'
            #[pyo3(signature = (topic=None, group_id=None, *, group=None))]
            fn doctor(
                &self,
                py: Python<'_>,
                #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
                group_id: Option<String>,
                group: Option<String>,
            ) -> PyResult<Py<PyAny>> {
                let group = strandline_python_runtime::either!(group_id, group)?;
                doctor::examination(self.source()?, topic, group)?.wait(py)
            }

            /// Create an asyncio admin client.
            ///
            /// Returns
            /// -------
            /// AsyncAdmin
            ///     A client for managing topics, configs, groups, offsets and security.
            fn async_admin(&self) -> PyResult<AsyncAdmin> {
                Ok(AsyncAdmin::new(self.source()?))
            }
        }
    };
}

pub(crate) use creates_clients;
