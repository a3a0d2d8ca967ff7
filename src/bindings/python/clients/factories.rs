//! The factory methods that `Cluster` and `Client` share.

/// Adds the methods that create topics, producers, consumers and admin clients to a class. The class must have a
/// `source` method that returns its `ClusterSource`.
macro_rules! creates_clients {
    ($class:ident) => {
        strandline_python_scan::queryable!($class);
        $crate::clients::job_factories::creates_jobs!($class);

        #[pymethods]
        impl $class {
            /// Add a topic to a search.
            fn _search(&self, py: Python<'_>, search: &strandline_python_scan::find::NativeSearch, topic: &str) -> PyResult<()> {
                search.add(py, &strandline_python_scan::origin::TopicOrigin::Cluster(self.source()?), topic)
            }

            /// Return the result of a search.
            fn _found(
                &self,
                py: Python<'_>,
                search: &strandline_python_scan::find::NativeSearch,
            ) -> PyResult<strandline_python_scan::find::SearchOutcome> {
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
            #[pyo3(signature = (name, num_partitions=1, replication_factor=None, config=None, *, exist_ok=false, **configs))]
            #[allow(clippy::too_many_arguments)]
            fn create_topic(
                &self,
                py: Python<'_>,
                #[pyo3(from_py_with = arg::topic_name)] name: String,
                num_partitions: i32,
                replication_factor: Option<i16>,
                config: Option<Config<'_>>,
                exist_ok: bool,
                configs: Option<&Bound<'_, PyDict>>,
            ) -> PyResult<Py<PyAny>> {
                let configs = convert::configs(config.as_deref(), configs)?;
                let topics = [(name, num_partitions)];
                new_topics::create_topics(self.source()?, topics, replication_factor, configs, exist_ok, new_topics::ResultShape::Single)?.wait(py)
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
                let found = strandline_python_runtime::wait(py, admin.list_topics_with_internal(internal))?;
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
            ///     offset. Pairing by key loads the other cluster's topics into memory, one at a time.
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
            /// start : {"earliest", "latest"}, optional
            ///     Where to start in a partition that has no committed offset. Equivalent to Kafka's
            ///     `auto.offset.reset`. Defaults to `"earliest"` with a `group_id`, and to `"latest"` without one.
            /// stop_at_end : bool, default False
            ///     Stop iterating after the messages that existed when iteration began, instead of waiting for new
            ///     ones. Without a group, pass `start="earliest"` too. If the `with` block raises after the loop
            ///     has ended, the group's next run receives the loop's messages again.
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
            ///     If `stop_at_end` is set without a `group_id`, a topic does not exist, and automatic topic
            ///     creation is disabled. By default, the topic is created and a warning is logged.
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
                topics: TopicsArgument,
                group_id: Option<&str>,
                #[pyo3(from_py_with = arg::start)] start: Option<String>,
                stop_at_end: bool,
                config: Option<Config<'_>>,
                configs: Option<&Bound<'_, PyDict>>,
            ) -> PyResult<Consumer> {
                let topics = topics.0;
                let config = config.as_deref();
                let configs = strandline_python_records::consumer::with_start(py, start, configs)?;
                let wanted = ConsumerSpec { topics, group_id, stop_at_end, config, keywords: Some(&configs) };
                Consumer::make(py, self.source()?, wanted)
            }

            /// Create a work queue backed by a Kafka share group.
            ///
            /// Parameters
            /// ----------
            /// *topics : str, Topic or list of str or Topic
            ///     Topics to take messages from.
            /// group_id : str
            ///     Share group to join. Each message is delivered to one member at a time.
            /// acknowledgement : {"explicit", "implicit"}, default "implicit"
            ///     How messages are acknowledged when you iterate over the queue. Has no effect on `process`.
            ///
            ///     - `"explicit"`: a message is accepted only by `message.accept()` or at the end of a
            ///       `with message:` block. Advancing the loop past an unacknowledged message raises
            ///       `InvalidRequestError`.
            ///     - `"implicit"`: a message is also accepted when the loop advances, even if your code has not
            ///       finished processing it. A loop that ends early, as with `break`, releases its last message.
            /// start : {"earliest", "latest"}, optional
            ///     Where a new group starts reading. The value is saved in the group's configuration. Defaults to
            ///     the group's existing setting, or `"earliest"` if it has none.
            /// auto_offset_reset : str, optional
            ///     Kafka's name for `start`. Also accepts a duration, such as `"by_duration:PT1H"` to start one
            ///     hour ago.
            /// isolation_level : {"read_committed", "read_uncommitted"}, optional
            ///     Pass `"read_uncommitted"` to receive the messages of open and aborted transactions. The value is
            ///     saved in the group's configuration. Defaults to the group's existing setting, or
            ///     `"read_committed"` if it has none.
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
            ///     The queue. Iterate over it or call `process` to receive messages.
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
            /// ...         with queue.next() as message:
            /// ...             print(message.value)
            /// b'tea'
            #[pyo3(signature = (*topics, group_id, acknowledgement="implicit", start=None, auto_offset_reset=None, isolation_level=None, idle_timeout=None, config=None, **configs))]
            #[allow(clippy::too_many_arguments)]
            fn queue<'py>(
                &self,
                py: Python<'py>,
                topics: TopicsArgument,
                group_id: &str,
                acknowledgement: &str,
                #[pyo3(from_py_with = arg::start)] start: Option<String>,
                auto_offset_reset: Option<String>,
                isolation_level: Option<String>,
                #[pyo3(from_py_with = arg::idle_timeout)] idle_timeout: Option<f64>,
                config: Option<Config<'py>>,
                configs: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let start = strandline_python_runtime::spelling::one_of("start", start, "auto_offset_reset", auto_offset_reset)?;
                let wanted = queue::QueueSpec {
                    topics: topics.0,
                    group_id,
                    acknowledgement,
                    start,
                    isolation_level,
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
            ///     Topics to take messages from.
            /// group_id : str
            ///     Share group to join. Each message is delivered to one member at a time.
            /// acknowledgement : {"explicit", "implicit"}, default "implicit"
            ///     How messages are acknowledged when you iterate over the queue. Has no effect on `process`.
            ///
            ///     - `"explicit"`: a message is accepted only by `message.accept()` or at the end of a
            ///       `with message:` block. Advancing the loop past an unacknowledged message raises
            ///       `InvalidRequestError`.
            ///     - `"implicit"`: a message is also accepted when the loop advances, even if your code has not
            ///       finished processing it. A loop that ends early, as with `break`, releases its last message.
            /// start : {"earliest", "latest"}, optional
            ///     Where a new group starts reading. The value is saved in the group's configuration. Defaults to
            ///     the group's existing setting, or `"earliest"` if it has none.
            /// auto_offset_reset : str, optional
            ///     Kafka's name for `start`. Also accepts a duration, such as `"by_duration:PT1H"` to start one
            ///     hour ago.
            /// isolation_level : {"read_committed", "read_uncommitted"}, optional
            ///     Pass `"read_uncommitted"` to receive the messages of open and aborted transactions. The value is
            ///     saved in the group's configuration. Defaults to the group's existing setting, or
            ///     `"read_committed"` if it has none.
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
            ///     The queue. Use `async for` or await `process` to receive messages.
            ///
            /// Raises
            /// ------
            /// InvalidConfigError
            ///     If a config name is unknown or its value is invalid.
            #[pyo3(signature = (*topics, group_id, acknowledgement="implicit", start=None, auto_offset_reset=None, isolation_level=None, idle_timeout=None, config=None, **configs))]
            #[allow(clippy::too_many_arguments)]
            fn async_queue<'py>(
                &self,
                py: Python<'py>,
                topics: TopicsArgument,
                group_id: &str,
                acknowledgement: &str,
                #[pyo3(from_py_with = arg::start)] start: Option<String>,
                auto_offset_reset: Option<String>,
                isolation_level: Option<String>,
                #[pyo3(from_py_with = arg::idle_timeout)] idle_timeout: Option<f64>,
                config: Option<Config<'py>>,
                configs: Option<&Bound<'py, PyDict>>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let start = strandline_python_runtime::spelling::one_of("start", start, "auto_offset_reset", auto_offset_reset)?;
                let wanted = queue::QueueSpec {
                    topics: topics.0,
                    group_id,
                    acknowledgement,
                    start,
                    isolation_level,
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
            /// start : {"earliest", "latest"}, optional
            ///     Where to start in a partition that has no committed offset. Equivalent to Kafka's
            ///     `auto.offset.reset`. Defaults to `"earliest"` with a `group_id`, and to `"latest"` without one.
            /// stop_at_end : bool, default False
            ///     Stop iterating after the messages that existed when iteration began, instead of waiting for new
            ///     ones. Without a group, pass `start="earliest"` too. If the `with` block raises after the loop
            ///     has ended, the group's next run receives the loop's messages again.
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
                topics: TopicsArgument,
                group_id: Option<&str>,
                #[pyo3(from_py_with = arg::start)] start: Option<String>,
                stop_at_end: bool,
                config: Option<Config<'_>>,
                configs: Option<&Bound<'_, PyDict>>,
            ) -> PyResult<AsyncConsumer> {
                let topics = topics.0;
                let config = config.as_deref();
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
            ///     Also check that this topic exists and contains records, and look for open transactions.
            /// group_id : str, optional
            ///     Also check this consumer group's members, offsets, lag and subscribed topics.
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
            #[pyo3(signature = (topic=None, group_id=None))]
            fn doctor(
                &self,
                py: Python<'_>,
                #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
                group_id: Option<String>,
            ) -> PyResult<Py<PyAny>> {
                doctor::examination(self.source()?, topic, group_id)?.wait(py)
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
