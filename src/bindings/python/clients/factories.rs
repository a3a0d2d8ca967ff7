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

            /// Create a topic and return it. When this returns, every reachable broker of this package knows the topic.
            ///
            /// Parameters
            /// ----------
            /// name : str
            /// num_partitions : int, default 1
            /// replication_factor : int, optional
            ///     By default the broker's `default.replication.factor`.
            /// config, **configs
            ///     Kafka's topic keys, as keywords with underscores (`retention_ms=60_000`), or with dots in the dict
            ///     `config`.
            /// exist_ok : bool, default False
            ///     If the topic exists, return it as it is, whatever its partitions and configs are.
            /// partitions : int, optional
            ///     Another name for `num_partitions`.
            ///
            /// Raises
            /// ------
            /// TopicAlreadyExistsError
            ///     If there is a topic with this name, unless `exist_ok`.
            /// InvalidTopicError
            ///     If the name is invalid.
            /// InvalidConfigError
            ///     If a key is unknown or a value is invalid.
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

            /// Return a topic by its name; sends no request yet.
            ///
            /// Parameters
            /// ----------
            /// name : str
            fn topic(&self, #[pyo3(from_py_with = arg::topic_name)] name: String) -> PyResult<Topic> {
                Ok(Topic::new(self.source()?, &name))
            }

            /// Return the names of all topics, in order.
            ///
            /// Parameters
            /// ----------
            /// internal : bool, default False
            ///     Whether to include Kafka's internal topics.
            #[pyo3(signature = (internal=false))]
            fn topics(&self, py: Python<'_>, internal: bool) -> PyResult<Vec<String>> {
                let admin = self.source()?.admin()?;
                let found = strandline_python_runtime::wait(py, admin.list_topics(internal))?;
                let found = found.map_err(strandline_python_runtime::errors::client)?;
                Ok(found.iter().map(|topic| topic.name.to_string()).collect())
            }

            /// Compare this cluster with another one, and return what differs: topics, configs, committed offsets, records.
            ///
            /// Records are compared by their offset, timestamp, key, value and headers. Aborted records do not count. The
            /// column `name` has the parts in which two records differ, and `here` and `there` show the first of them.
            ///
            /// Parameters
            /// ----------
            /// other : Cluster or Client
            /// topics : str, Topic or list of those, optional
            ///     The topics to compare; by default all but internal ones.
            /// limit : int, default 10000
            ///     The largest number of differences to return.
            /// ignore : list of str, optional
            ///     What does not count: `"timestamp"`, `"offset"`, `"key"`, `"value"`, a header as in `"header:trace"`, or a
            ///     field of JSON values as in `"card.number"` or `"value.timestamp"`. Without offsets, the records of each
            ///     partition are matched in their order, and the offsets of groups are not compared.
            /// by : {"offset", "key"}, default "offset"
            ///     With `"key"`, the records of each key are matched in their order, whatever their partitions and offsets.
            ///     This holds one topic of `other` in memory.
            ///
            /// Returns
            /// -------
            /// Differences
            ///     A table for pandas, polars and pyarrow, with a row for each difference; empty if there is none.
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

            /// Create a mirror: a live copy of another cluster's topics in this one, with the same offsets.
            ///
            /// It sends no request yet.
            ///
            /// Parameters
            /// ----------
            /// source : Client, Cluster or str
            ///     Any Kafka cluster, or its address. It is only read.
            /// **options
            ///     `topics`, `start`, `config`, `groups`, `schemas` and `acls`: see `Mirror`.
            ///
            /// Returns
            /// -------
            /// Mirror
            ///     It has `run`, `start`, `status`, `promote` and `failover`.
            #[pyo3(signature = (source, **options))]
            fn mirror<'py>(
                slf: &Bound<'py, Self>,
                source: &Bound<'py, PyAny>,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::mirror::Mirror.get(slf.py())?.call((slf, source), options)
            }

            fn _source(&self) -> PyResult<SourceHandle> {
                Ok(SourceHandle(self.source()?.clone()))
            }

            /// Return a group by its id; sends no request yet. The group lists its members and its lag.
            ///
            /// Parameters
            /// ----------
            /// group_id : str
            fn group<'py>(&self, py: Python<'py>, group_id: &str) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::group::Group.call(py, (self.admin()?, group_id))
            }

            /// Create a pipeline: SQL or DataFrame code that runs on topics exactly once. It sends no request yet.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     A pipeline continues where the last one of this name has stopped.
            /// query : str or callable
            ///     SQL for DuckDB, or a function with a frame of polars, pandas or pyarrow for each input.
            /// **options
            ///     `inputs`, `output`, `key`, `window`, `lateness` and the other keywords of `Pipeline`.
            ///
            /// Returns
            /// -------
            /// Pipeline
            ///     It has `preview`, `run`, `start` and `reset`.
            #[pyo3(signature = (name, query, **options))]
            fn pipeline<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                query: &Bound<'py, PyAny>,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::pipeline::Pipeline.get(slf.py())?.call((slf, name, query), options)
            }

            /// Create a view: the result of an SQL query, kept up to date in a topic. It sends no request yet.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     The topic of the result, which `sql` reads as `views.NAME`.
            /// query : str
            ///     Any query that `sql` takes.
            /// key, by, every, start, parse_dates, value_format, **tables
            ///     See `View`. `key` names the columns that identify a row of the result.
            ///
            /// Returns
            /// -------
            /// View
            ///     It has `run`, `start` and `status`.
            #[pyo3(
                signature = (name, query, **options),
                text_signature = "($self, name, query, *, key=None, by=None, every=None, start=None, parse_dates=False, \
                                  value_format='json', **tables)"
            )]
            fn view<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                query: &str,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::view::View.get(slf.py())?.call((slf, name, query), options)
            }

            /// Create an export: the records of a topic, written to Parquet files or a Delta table exactly once.
            ///
            /// It sends no request yet.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     An export continues where the last one of this name has stopped.
            /// topic : str or Topic
            /// target : path-like
            ///     A folder, or the URL of one in S3, GCS or Azure.
            /// **options
            ///     `format`, `schema`, `partition_by`, `every`, `key` and the other keywords of `Export`.
            ///
            /// Returns
            /// -------
            /// Export
            ///     It has `run`, `start`, `status` and `reset`.
            #[pyo3(signature = (name, topic, target, **options))]
            fn export<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                topic: &Bound<'py, PyAny>,
                target: &Bound<'py, PyAny>,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::export::Export.get(slf.py())?.call((slf, name, topic, target), options)
            }

            /// Create a capture: the changes of PostgreSQL tables, written to topics exactly once. It sends no request yet.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     A capture continues where the last one of this name has stopped. Its topics are `NAME.SCHEMA.TABLE`.
            /// url : str
            ///     The database, as libpq takes it: "postgresql://app@db/shop".
            /// **options
            ///     `tables` and the other keywords of `Capture`.
            ///
            /// Returns
            /// -------
            /// Capture
            ///     It has `run`, `start` and `reset`.
            #[pyo3(signature = (name, url, **options))]
            fn capture<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                url: &str,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::postgres::Capture.get(slf.py())?.call((slf, name, url), options)
            }

            /// Create a sink: the records of a topic, written to a PostgreSQL table exactly once. It sends no request yet.
            ///
            /// Parameters
            /// ----------
            /// name : str
            ///     A sink continues where the last one of this name has stopped.
            /// topic : str or Topic
            /// url : str
            ///     The database, as libpq takes it: "postgresql://bi@dwh/bi".
            /// **options
            ///     `table`, `key`, `columns`, `value_format` and the other keywords of `Sink`.
            ///
            /// Returns
            /// -------
            /// Sink
            ///     It has `run`, `start` and `reset`.
            #[pyo3(signature = (name, topic, url, **options))]
            fn sink<'py>(
                slf: &Bound<'py, Self>,
                name: &str,
                topic: &Bound<'py, PyAny>,
                url: &str,
                options: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                strandline_python_names::postgres::Sink.get(slf.py())?.call((slf, name, topic, url), options)
            }

            /// Create a producer for the cluster.
            ///
            /// Parameters
            /// ----------
            /// config, **configs
            ///     Kafka's producer keys, as keywords with underscores (`acks="all"`, `linger_ms=20`), or in the forms of
            ///     `connect`.
            ///
            /// Raises
            /// ------
            /// InvalidConfigError
            ///     If a key is unknown or a value is invalid.
            #[pyo3(signature = (config=None, **configs))]
            fn producer(
                &self,
                py: Python<'_>,
                config: Option<Config<'_>>,
                configs: Option<&Bound<'_, PyDict>>,
            ) -> PyResult<Producer> {
                Producer::make(py, self.source()?, config.as_deref(), configs)
            }

            /// Create a consumer of these topics; see `Consumer`.
            ///
            /// Parameters
            /// ----------
            /// *topics : str, Topic or list of those
            ///     Without topics, call `subscribe` or `assign` before reading.
            /// group_id : str, optional
            ///     The group that shares the partitions; by default the consumer reads all of them.
            /// start : {"earliest", "latest"}, default "latest"
            ///     Where to begin in a partition without a committed offset. Kafka's name for it is `auto_offset_reset`.
            /// stop_at_end : bool, default False
            ///     Whether iteration ends when all messages that existed when it began have been returned.
            /// config, **configs
            ///     Kafka's consumer keys, as keywords with underscores (`enable_auto_commit=False`), or in the forms
            ///     of `connect`.
            ///
            /// Raises
            /// ------
            /// InvalidConfigError
            ///     If a key is unknown or a value is invalid.
            /// UnknownTopicOrPartitionError
            ///     If a topic does not exist, and `stop_at_end` is set without a `group_id`.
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

            /// Create a queue: a member of a share group, which gets the topics' messages one by one; see `Queue`.
            ///
            /// Parameters
            /// ----------
            /// *topics : str, Topic or list of those
            /// group_id : str
            ///     The group whose members share the messages. Each message is with one member at a time.
            /// acknowledgement : {"explicit", "implicit"}, default "implicit"
            ///     What finishes a job of a loop. With `"explicit"`, only `job.accept()` or the end of `with job:` does, and
            ///     the loop raises `InvalidRequestError` if its last job is undecided. With `"implicit"`, the next turn,
            ///     `break` and `return` accept the job too, even if its work is not done. `process` is the same with both.
            /// start : {"earliest", "latest"}, optional
            ///     Where the group begins. It becomes a config of the group. By default the group keeps its own, and a
            ///     group without one begins at the earliest message.
            /// auto_offset_reset : str, optional
            ///     Kafka's name for `start`. It also takes `"by_duration:PT1H"` for the messages of the last hour.
            /// idle_timeout : float, str or timedelta, optional
            ///     Loops and `process` end if no message arrives for this many seconds. By default they wait for ever.
            /// config, **configs
            ///     Keys that all clients have, as in `connect`.
            ///
            /// Raises
            /// ------
            /// InvalidConfigError
            ///     If a key is unknown or a value is invalid.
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

            /// Create a queue for asyncio; see `AsyncQueue`.
            ///
            /// Parameters
            /// ----------
            /// *topics, group_id, acknowledgement, start, auto_offset_reset, idle_timeout, config, **configs
            ///     As in `queue`.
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

            /// Create an admin client: topics, partitions, configs, groups and their offsets.
            fn admin(&self) -> PyResult<Admin> {
                Ok(Admin::new(self.source()?))
            }

            /// Serve a web page that shows the cluster: topics with their records, groups with their lag, brokers.
            ///
            /// Parameters
            /// ----------
            /// listen : str, default "127.0.0.1:0"
            ///     The address of the page; port 0 picks a free port. Everyone who can open it can read all records.
            /// allow_changes : bool, default False
            ///     Whether the page can change the cluster: the configs of topics, and for a `Cluster` its brokers, its
            ///     network and its clock.
            ///
            /// Returns
            /// -------
            /// Console
            ///     It has the address of the page. A notebook shows the page itself.
            ///
            /// Raises
            /// ------
            /// ValueError
            ///     If `listen` is not `host:port`.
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

            /// Create a producer for asyncio; see `AsyncProducer`.
            ///
            /// Parameters
            /// ----------
            /// config, **configs
            ///     As in `producer`.
            #[pyo3(signature = (config=None, **configs))]
            fn async_producer(
                &self,
                py: Python<'_>,
                config: Option<Config<'_>>,
                configs: Option<&Bound<'_, PyDict>>,
            ) -> PyResult<AsyncProducer> {
                AsyncProducer::make(py, self.source()?, config.as_deref(), configs)
            }

            /// Create a consumer of these topics for asyncio; see `AsyncConsumer`.
            ///
            /// Parameters
            /// ----------
            /// *topics, group_id, start, stop_at_end, config, **configs
            ///     As in `consumer`.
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

            /// Find out why a client reads or writes nothing. This takes a second or two, and at most about 20.
            ///
            /// It tries every address that the brokers advertise, TLS and authentication, compares the clocks, and looks for
            /// partitions without a leader or without enough replicas. `AsyncAdmin.doctor` does the same for asyncio.
            ///
            /// Parameters
            /// ----------
            /// topic : str or Topic, optional
            ///     Also check this topic: whether it exists, has records, and has an open transaction.
            /// group_id : str, optional
            ///     Also check this consumer group: its members, its offsets and its lag, and the topics that it reads.
            /// group : str, optional
            ///     Another name for `group_id`.
            ///
            /// Returns
            /// -------
            /// Diagnosis
            ///     The findings, the most severe first. `ok` is `False` if there is a problem.
            ///
            /// Examples
            /// --------
            /// >>> from strandline import Cluster
            /// >>> with Cluster() as cluster:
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

            /// Create an admin client for asyncio; see `AsyncAdmin`.
            fn async_admin(&self) -> PyResult<AsyncAdmin> {
                Ok(AsyncAdmin::new(self.source()?))
            }
        }
    };
}

pub(crate) use creates_clients;
