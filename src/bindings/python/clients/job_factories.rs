//! The methods for creating, listing and deleting jobs, shared by `Cluster` and `Client`.

macro_rules! creates_jobs {
    ($class:ident) => {
        #[pymethods]
        impl $class {
            /// Define a mirror: a live copy of another cluster's topics that preserves offsets.
            ///
            /// Parameters
            /// ----------
            /// source : Client, Cluster or str
            ///     The cluster to copy (Kafka 2.3 or later), or its address. It is never modified.
            /// topics : str, Topic or list of those, optional
            ///     The topics to copy. The default is all non-internal topics, including those created later.
            /// start : {"earliest", "latest"}, time or duration, default "earliest"
            ///     Where to start copying. A duration such as "1h" means one hour ago. Applies only to topics that the
            ///     mirror creates at startup.
            /// config : dict, optional
            ///     Topic configs that override those copied from the source.
            /// groups : bool, default True
            ///     Whether to copy consumer group offsets.
            /// schemas : bool, default True
            ///     Whether to copy the `_schemas` topic, which preserves schema ids.
            /// acls : bool, default False
            ///     Whether to copy all ACLs and quotas.
            /// skip_deleted : bool, default False
            ///     Whether to resume after records that the source deleted before they were copied, instead of failing.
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
                                  schemas=True, acls=False, skip_deleted=False)"
            )]
            fn mirror<'py>(
                slf: &Bound<'py, Self>,
                source: &Bound<'py, PyAny>,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::mirror::Mirror.call_with(slf.py(), (slf, source), options)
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
            ///     The job to delete. Its state must be `stopped`, `failed` or `lost`.
            /// outputs : bool, default False
            ///     Also delete its output topics and rejected rows. Files and database tables are never deleted.
            /// url : str, optional
            ///     The PostgreSQL URL. Required to drop a capture's replication slot and publication, or to delete a
            ///     sink's bookkeeping rows.
            ///
            /// Raises
            /// ------
            /// JobError
            ///     If the job does not exist or is running, or if a required `url` is missing. With `outputs=True`,
            ///     also raised if another job uses one of the output topics.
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

            /// Define a stream processing pipeline: SQL or DataFrame code that processes topics exactly once.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     The job name, also used as its transactional id and consumer group. A run resumes from the
            ///     checkpoint in the topic `NAME-state`.
            /// query : str, dict of str to str, or callable
            ///     DuckDB SQL, a dict with one statement per output topic or state, or a function. The function takes
            ///     one parameter per input, and returns a DataFrame or a dict of DataFrames keyed by topic. Use type
            ///     annotations to choose polars, pandas or pyarrow inputs. A parameter or table named `windows`
            ///     receives `window_start` and `window_end` for every window in the call, including empty ones.
            /// inputs : str, list, or dict of str to rows, table, state or DataFrame
            ///     The query's inputs. A topic name or `Topic` is shorthand for `rows`. Unless you pass a dict, each
            ///     input is named after its topic. A DataFrame is passed in full to every call.
            /// output : str or Topic, optional
            ///     The output topic, which is created if necessary.
            /// key : str, list of str, or dict, optional
            ///     The columns that form the record key. Use a dict to set them per topic.
            /// keep_key : bool, default True
            ///     Whether the key columns also appear in the value.
            /// tombstones : str or dict of str to str, optional
            ///     A boolean column that marks deletions: a row with `True` deletes its key. Use a dict to set the
            ///     column per result.
            /// timestamp : str or dict of str to str, optional
            ///     The result column to use as the record timestamp, such as "window_start". The column stays in the
            ///     value. Use a dict to set it per topic. By default, records are timestamped when they are written.
            /// value_format : {"json", "json-schema", "avro", "protobuf", "plain-avro", "plain-protobuf"}, optional
            ///     The output encoding. Without `output_schema`, the default is "json".
            /// output_schema : Schema or dict of str to Schema, optional
            ///     The schema of the output values, or a dict of schemas by topic. By default, types are inferred.
            /// window : float, str, timedelta or sessions, optional
            ///     The length of tumbling windows, such as "5m", "1mo" or "1y". Without a window, the query runs on
            ///     each batch of new rows.
            /// every : float, str or timedelta, optional
            ///     How often a new hopping window starts. The query receives a row once per window that contains
            ///     it.
            /// zone : str or ZoneInfo, optional
            ///     The time zone for windows of days, weeks (starting on Monday) or months, such as "Europe/Berlin".
            /// lateness : float, str or timedelta, optional
            ///     How far out of order the rows within a partition may be. A continuous run with a window requires
            ///     it. Without it, a run with `until` accepts rows in any order, and raises if a row belongs to a
            ///     window that an earlier run has closed.
            /// idle : float, str, timedelta or None, default "30s"
            ///     How long to wait for a partition that has no new records before closing windows without it.
            /// start : position, optional
            ///     Where to start if there is no checkpoint. Records before this position are skipped, even if they
            ///     arrive after the run starts. When windows use record timestamps, a start time is rounded down to a
            ///     window boundary. By default, a new pipeline starts at the earliest records, and raises if an output
            ///     topic already contains records.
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
                                  timestamp=None, value_format=None, output_schema=None, window=None, every=None, \
                                  zone=None, lateness=None, idle='30s', start=None, batch_rows=250000, memory=2147483648)"
            )]
            fn pipeline<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                query: &Bound<'py, PyAny>,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::pipeline::Pipeline.call_with(slf.py(), (slf, name, query), options)
            }

            /// Create a materialized view, which keeps a query's result current in a topic.
            ///
            /// No request is sent until the view runs.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     The name of the view and its result topic. In `sql`, query the result as `views.NAME`.
            /// query : str
            ///     Any query that `sql` accepts. A compacted topic must be read as `latest.TOPIC`.
            /// key : str or list of str, optional
            ///     The result columns that identify a row. Required unless the result has at most one row.
            /// by : str or list of str, optional
            ///     Key columns that split the query into independent groups, so that a refresh recomputes only the
            ///     changed groups. Most ``GROUP BY`` queries are incremental without it. The view stops if it detects
            ///     that the groups are not independent.
            /// every : float, str or timedelta, optional
            ///     Also run a full refresh at this interval. Defaults to 10 seconds if the query depends on the current
            ///     time, as with `now()` or a sliding `start`.
            /// start : position, optional
            ///     Where to start reading each topic. A duration such as "7d" is a sliding window. `latest.TOPIC`
            ///     inputs ignore this option. By default, the view stops if retention has deleted input records. Pass
            ///     "earliest" to cover only the records that remain.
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
            ///     A Protobuf or Avro definition decodes values that have no schema ID.
            /// key_schema : generated Protobuf class, str or dict, optional
            ///     The Protobuf or Avro definition of keys that have no schema ID.
            /// parse_dates : bool or list of str, default True
            ///     Parse JSON strings in ISO 8601 format as dates and timestamps, in all fields or in the listed ones.
            /// errors : {"raise", "null", "column"}, default "raise"
            ///     How to handle an input record that cannot be decoded: stop the view, use nulls, or use nulls and report
            ///     the reason in an extra column.
            /// value_format : {"json", "json-schema", "avro", "protobuf"}, default "json"
            ///     The format of the values in the result topic. To set the format of an input, pass a scan in
            ///     `**tables`.
            /// **tables : Scan, Topic or DataFrame
            ///     Additional tables, which the query refers to by their keyword names. The view uses a scan's start
            ///     position and read options, but keeps reading past the scan's end. A table can have the same name as
            ///     a read option, as in ``errors=frame``.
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
                                  partitions=None, columns=None, key_format='auto', schema=None, key_schema=None, parse_dates=None, \
                                  errors='raise', value_format='json', **tables)"
            )]
            fn view<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                query: &str,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::view::View.call_with(slf.py(), (slf, name, query), options)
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
            /// target : path-like or strandline.targets.Target
            ///     A local directory, `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`, or a custom
            ///     target.
            /// format : {"parquet", "delta"}, default "parquet"
            ///     The output format. Delta requires the `delta` extra.
            /// schema : pyarrow.Schema, dict of str to pyarrow.DataType, pydantic model or dataclass, optional
            ///     The fields of a topic's values. Exports never infer types, so this is required unless the values use
            ///     a schema registry.
            ///     A Protobuf or Avro definition decodes values that have no schema ID.
            /// key_schema : generated Protobuf class, str or dict, optional
            ///     The Protobuf or Avro definition of keys that have no schema ID.
            /// partition_by : str, day, hour or a list of those, optional
            ///     The columns for Hive-style partition directories, such as `day=2026-03-01`.
            /// key : str or list of str, optional
            ///     The columns that identify a row in Delta. With a key, records are upserted, and a tombstone or
            ///     Debezium delete event deletes its row. By default each record of a topic is appended, and tombstones
            ///     are skipped.
            /// every : float, str or timedelta, default "1m"
            ///     The longest time that a change waits before it is written. A topic export writes sooner if about 128
            ///     MB of records accumulate.
            /// start : position, optional
            ///     Where the first run starts in a topic: "earliest", "latest", a time, or offsets. By default, it
            ///     starts at the earliest records, and an export without `key` raises if the target contains another
            ///     writer's rows.
            /// errors : {"raise", "reject"}, default "raise"
            ///     Whether an invalid record in a topic stops the export, or is sent to the topic `NAME-rejected`.
            /// columns : list of str, or dict of str to str, optional
            ///     The columns to write, or a mapping from output name to source name. When exporting a topic, you
            ///     can also select "key", "timestamp", "partition", "offset" and "headers". Defaults to all fields
            ///     of the value.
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
                                  key=None, every='1m', start=None, errors='raise', columns=None, \
                                  partitions=None, key_format='text', key_schema=None, value_format='auto', \
                                  storage_options=None)"
            )]
            fn export<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                topic: &Bound<'py, PyAny>,
                target: &Bound<'py, PyAny>,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::export::Export.call_with(slf.py(), (slf, name, topic, target), options)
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
            ///     An existing publication that covers all changes to the tables. The capture never alters or drops it,
            ///     so the role needs only REPLICATION and SELECT. By default, the capture creates its own publication.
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
                strandline_python_names::postgres::Capture.call_with(slf.py(), (slf, name, url), options)
            }

            /// Create a job that writes a topic, view or captured table to a database table, exactly once.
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
            /// url : str, sqlalchemy.URL or sqlalchemy.Engine
            ///     A libpq connection string, such as "postgresql://bi@dwh/bi", or a SQLAlchemy URL or engine.
            /// table : str
            ///     The target, as `table` or `schema.table`. Only a SQLAlchemy sink creates a missing table.
            /// key : str or list of str, optional
            ///     The columns of a unique index. With a key, records are upserted, and a tombstone or Debezium delete
            ///     event deletes its row. By default each record of a topic is inserted.
            /// columns : list of str, or dict of str to str, optional
            ///     The columns to write, or a mapping from column to source field: `{"user_id": "userId"}`. Other
            ///     fields are ignored, and other columns get their defaults. Without this option, the sink stops if a
            ///     field has no matching column.
            /// key_format : str, default "auto"
            ///     The format of a topic's record keys. "auto" uses the registered key schema if there is one, and
            ///     otherwise reads keys as text.
            /// value_format : str, default "auto"
            ///     The format of a topic's values, such as "connect" or "debezium". "auto" reads JSON, Avro and Protobuf.
            /// schema : generated Protobuf class, str or dict, optional
            ///     The Protobuf or Avro definition of values that have no schema ID. A SQLAlchemy sink also accepts
            ///     a pyarrow schema, a dict of pyarrow types or a model, as the column types of a missing table.
            /// key_schema : generated Protobuf class, str or dict, optional
            ///     The Protobuf or Avro definition of keys that have no schema ID.
            /// errors : {"raise", "reject"}, default "raise"
            ///     Whether an invalid record in a topic stops the sink, or is written to the table
            ///     `strandline_rejected`.
            /// start : position, optional
            ///     Where the first run starts in a topic: "earliest", "latest", a time, or offsets. By default, it
            ///     starts at the earliest records, and a sink without `key` raises if the table already contains rows.
            /// batch_rows : int, default 250000
            ///     The maximum number of offsets to read per transaction. This limit does not apply to a view or
            ///     captured table, whose checkpoints are never split across transactions.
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
                                  value_format='auto', schema=None, key_schema=None, errors='raise', start=None, \
                                  batch_rows=250000)"
            )]
            fn sink<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                topic: &Bound<'py, PyAny>,
                url: &Bound<'py, PyAny>,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::postgres::Sink.call_with(slf.py(), (slf, name, topic, url), options)
            }
        }
    };
}

pub(crate) use creates_jobs;
