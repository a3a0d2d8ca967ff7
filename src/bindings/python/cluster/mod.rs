//! A cluster on this machine, and the producers, consumers, topics and admin clients that it creates.

pub(crate) mod access;
pub(crate) mod broker;
pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod fork;
pub(crate) mod heal;
pub(crate) mod interception;
pub(crate) mod process;
pub(crate) mod request_fault;
pub(crate) mod resize;
pub(crate) mod restore;
pub(crate) mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};
use strandline_cluster::{Access, BrokerSettings, LocalCluster, LocalError, Protection, metrics_table};
use strandline_common::ids::NodeId;
use strandline_config::bucket;
use strandline_config::listener::SecurityProtocol;
use strandline_protocol::ErrorCode;
use strandline_python_names as names;
use strandline_python_records::consumer::{AsyncConsumer, Consumer, ConsumerSpec};
use strandline_python_records::producer::{AsyncProducer, Producer};
use strandline_python_records::queue;
use strandline_python_runtime as runtime;
use strandline_python_runtime::call::Call;
use strandline_python_runtime::closing::Ending;
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::errors::local;
use strandline_python_runtime::kinds::Topics;
use strandline_python_runtime::{Home, arg, convert, errors};
use strandline_python_scan::batches::NativeBatch;
use strandline_python_source::brokers::Brokers;
use strandline_python_source::settings::Config;
use strandline_python_source::temporary::TemporaryDir;
use strandline_python_source::time::Time;
use strandline_python_source::{CLOSE_CLIENTS, Source, SourceHandle};
use strandline_security::Secret;

use crate::clients::acls::AclArgument;
use crate::clients::admin::{Admin, AsyncAdmin};
use crate::clients::console::Console;
use crate::clients::factories::creates_clients;
use crate::clients::topic::Topic;
use crate::clients::{diff, doctor, new_topics};
use crate::cluster::broker::{Broker, Network};
use crate::cluster::clock::Clock;
use crate::cluster::disk::Disk;

/// The largest number of brokers in one process.
const MAX_BROKERS: u32 = 100;
/// Config keys that must differ between brokers.
const OF_EACH: [&str; 8] = [
    "node.id",
    "broker.id",
    "log.dir",
    "log.dirs",
    "listeners",
    "advertised.listeners",
    "controller.listener.names",
    "controller.quorum.voters",
];
/// A Kafka cluster in this process: a real broker that any Kafka client can connect to, started in milliseconds.
///
/// A cluster ends with `close()`, at the end of its `with` block, or with the interpreter; it first closes the
/// producers and consumers that it created.
///
/// Parameters
/// ----------
/// data_dir : path-like, optional
///     The folder for the data, in Apache Kafka's own layout. By default the data is in a temporary folder that is
///     deleted when the cluster is closed, and nothing waits for the disk. With a URL such as "s3://BUCKET/FOLDER",
///     all that the single broker acknowledges is in that object store, and a second start there ends the first.
/// brokers : int, default 1
///     One broker has node id 1, and several have ids from 0. They replicate and elect leaders as Apache Kafka's do.
///     Each can be stopped, killed and cut off from the network: see `brokers`, `network` and `wait_healthy`. Their
///     data is in `broker-<id>` in the data dir. `add_broker` and `remove_broker` change their number.
/// isolation : {"thread", "process"}, default "thread"
///     With "process" each broker is a process of its own, with the same methods: `kill` sends SIGKILL, `stop` sends
///     SIGTERM, `pause` and `resume` send SIGSTOP and SIGCONT. The broker processes end with this process, even if it
///     is killed. Scans then use a socket, as with `connect`, and the clock is the machine's.
/// listen : str, default "127.0.0.1:0"
///     The address that the broker binds. Port 0 picks a free port, which `bootstrap_servers` contains. Several brokers
///     listen on the given port and the next ones.
/// clock : {"system", "manual"}, default "system"
///     With "manual" the cluster has its own clock, which is frozen until `cluster.clock.advance("7d")` moves it. Use
///     it to test time-dependent behaviour; see `Clock`.
/// tls : bool, default False
///     Whether connections use TLS. The certificates are made for this cluster; `client_config` has what a client needs.
/// users : dict of str to str, optional
///     Users with their passwords. Clients must then log in, by PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512.
/// protocols : list of str, optional
///     More listeners on free ports, among "PLAINTEXT", "SSL", "SASL_PLAINTEXT" and "SASL_SSL". `tls` and `users` choose
///     the main one. `client_config(protocol=...)` has what a client of each needs.
/// client_certificates : bool, default False
///     Whether the listener "SSL" demands a certificate. `client_config` has one for each of the users.
/// acls : list of Acl, optional
///     What the users may do; everything else is refused to them. The clients that the cluster itself creates may do
///     everything. Without a list, so may the users.
/// schema_registry : bool, default False
///     Whether the cluster has a registry of schemas at `schema_registry_url`, for the Avro, Protobuf and JSON Schema
///     serializers of any client. It has the cluster's TLS, users and ACLs.
/// iceberg : bool, default False
///     Whether topics can be Iceberg tables, for DuckDB, Spark, Trino and others: those with the config `iceberg.mode`. Their
///     catalog is at `iceberg_catalog_url`, with the cluster's TLS, users and ACLs, and their files are in the folder
///     `warehouse` of the data dir, unless `object.store.url` names another place.
/// from_snapshot : path-like, optional
///     A snapshot with which the cluster begins: see `Cluster.snapshot` and `Client.snapshot`. It is not changed.
/// config, **configs
///     Kafka's broker keys, as keywords with underscores (`num_partitions=4`), or with dots in the dict `config`. They
///     override `listen` and `data_dir`. One key has another default than Kafka's: `group_initial_rebalance_delay_ms`
///     is 0, so that the first consumer of a group does not wait three seconds for others.
///
/// Raises
/// ------
/// InvalidConfigError
///     If a key is unknown or a value is invalid.
/// KafkaStorageError
///     If the data dir cannot be opened, or another broker uses it. If a broker has lost its data dir in an object
///     store, later calls and `close` raise it too.
/// OSError
///     If the address cannot be bound.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster:
/// ...     topic = cluster.create_topic("flights", num_partitions=4)
/// ...     with cluster.producer() as producer:
/// ...         delivery = producer.send("flights", key="UA", value="EWR-IAH")
/// ...     for message in cluster.consumer("flights", start="earliest", stop_at_end=True):
/// ...         print(message.key, message.value)
/// b'UA' b'EWR-IAH'
#[pyclass(frozen, module = "strandline")]
pub(crate) struct Cluster {
    inner: Home<(Arc<Brokers>, Arc<Source>)>,
}

impl Cluster {
    pub(crate) fn of(brokers: Arc<Brokers>, source: Arc<Source>) -> Cluster {
        Cluster { inner: Home::new("cluster", (brokers, source)) }
    }

    /// Returns the brokers, unless they were closed.
    pub(crate) fn running(&self) -> PyResult<Arc<Brokers>> {
        self.source()?;
        Ok(self.inner.get()?.0.clone())
    }
}

impl Cluster {
    pub(crate) fn source(&self) -> PyResult<&Arc<Source>> {
        let (brokers, source) = self.inner.get()?;
        if brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }
        match brokers.local.failure() {
            Some(sentence) => Err(lost(sentence)),
            None => Ok(source),
        }
    }
}

/// Returns the exception of a cluster that has lost its data dir. No later call can succeed, so jobs do not repeat it.
fn lost(sentence: String) -> PyErr {
    let error = errors::coded(ErrorCode::KAFKA_STORAGE_ERROR, sentence);
    Python::attach(|py| error.value(py).setattr("retriable", false)).err().unwrap_or(error)
}

/// Closes the clients of a cluster if it loses its data dir, because they would wait for its broker for ever.
fn close_clients_if_lost(local: &Arc<LocalCluster>, source: &Arc<Source>) -> PyResult<()> {
    let (failed, source) = (local.failed(), Arc::downgrade(source));
    runtime::handle()?.spawn(async move {
        if let Some(source) = failed.await.and_then(|_| source.upgrade()) {
            source.close(Duration::ZERO).await;
        }
    });
    Ok(())
}

impl Cluster {
    fn closing(&self, py: Python<'_>, ending: Ending) -> PyResult<Call> {
        let (brokers, source) = self.inner.get()?;
        let (brokers, source) = (brokers.clone(), source.clone());
        let callbacks = source.begin_close(py, ending)?;
        let closing = async move {
            source.close(CLOSE_CLIENTS).await;
            match brokers.take() {
                Some((local, temporary)) => Brokers::stop(local, temporary).await,
                None => Ok(()),
            }
        };
        let closing = Call::raw(closing, |py, closed: Result<(), String>| match closed {
            Ok(()) => Ok(py.None()),
            Err(sentence) => Err(errors::coded(ErrorCode::KAFKA_STORAGE_ERROR, sentence)),
        });
        Ok(closing.whole().after(callbacks))
    }
}

creates_clients!(Cluster);

#[pymethods]
impl Cluster {
    #[new]
    #[pyo3(signature = (
        data_dir=None, *, brokers=1, isolation="thread", listen="127.0.0.1:0", clock="system", tls=false, users=None,
        protocols=None, client_certificates=false, acls=None, schema_registry=false, iceberg=false, from_snapshot=None,
        config=None, **configs
    ))]
    #[allow(clippy::too_many_arguments)]
    fn new(
        py: Python<'_>,
        #[pyo3(from_py_with = arg::data_dir)] data_dir: Option<PathBuf>,
        brokers: u32,
        isolation: &str,
        listen: &str,
        clock: &str,
        tls: bool,
        users: Option<BTreeMap<String, String>>,
        protocols: Option<Vec<String>>,
        client_certificates: bool,
        acls: Option<Vec<AclArgument>>,
        schema_registry: bool,
        iceberg: bool,
        #[pyo3(from_py_with = arg::from_snapshot)] from_snapshot: Option<PathBuf>,
        config: Option<Config<'_>>,
        configs: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Cluster> {
        if brokers == 0 || brokers > MAX_BROKERS {
            let sentence = format!("brokers is {brokers}: it must be from 1 to {MAX_BROKERS}");
            return Err(errors::invalid(sentence));
        }
        let time = Time::named(clock)?;
        let mut settings = BrokerSettings::new().with_metrics();
        match (isolation, &time) {
            ("thread", _) => {}
            ("process", Time::System) => settings = settings.in_processes(process::command(py)?),
            ("process", Time::Manual(_)) => {
                let sentence = "clock='manual' does not work with isolation='process', where brokers use the system \
                                clock: use isolation='thread'";
                return Err(errors::invalid(sentence));
            }
            (other, _) => {
                let sentence = format!("isolation is {other:?}: it must be 'thread' or 'process'");
                return Err(PyValueError::new_err(sentence));
            }
        }
        if let Time::Manual(clock) = &time {
            settings = settings.with_moved_clock(clock.clone());
        }
        settings.set("group.initial.rebalance.delay.ms", "0");
        let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host);
        let users = users.into_iter().flatten().map(|(user, password)| (user, Secret::new(password)));
        let protocols = protocols.iter().flatten().map(|name| access::protocol_named(name, SecurityProtocol::ALL));
        let protection = Protection {
            has_tls: tls,
            users: users.collect(),
            protocols: protocols.collect::<PyResult<_>>()?,
            has_client_certificates: client_certificates,
        };
        let access = Access::protect(&mut settings, host, protection).map_err(errors::invalid)?;
        let further: String = access.further.iter().map(|protocol| format!(",{protocol}://{host}:0")).collect();
        settings.set("listeners", &format!("{}://{listen}{further}", access.protocol));
        if schema_registry {
            settings.set("schema.registry.listener", &format!("{}://{host}:0", access.protocol));
        }
        if iceberg {
            settings.set("iceberg.catalog.listener", &format!("{}://{host}:0", access.protocol));
        }
        for (key, value) in convert::configs(config.as_deref(), configs)? {
            if brokers > 1 && OF_EACH.contains(&key.as_str()) {
                let sentence = format!("{key} is each broker's own: with brokers={brokers} the cluster gives it");
                return Err(errors::invalid(sentence));
            }
            settings.set(&key, &value);
        }
        if acls.is_some() || settings.is_set("authorizer.class.name") && !access.users.is_empty() {
            access.authorize(&mut settings).map_err(errors::invalid)?;
        }
        access.protect_controllers(&mut settings);
        let named = settings.is_set("log.dirs") || settings.is_set("log.dir");
        let temporary = match (&data_dir, named) {
            (None, false) => Some(TemporaryDir::new()?),
            _ => None,
        };
        let data_dir = match (&temporary, data_dir) {
            (Some(folder), _) => folder.path().to_owned(),
            (None, Some(folder)) => folder,
            (None, None) => PathBuf::new(),
        };
        if !named {
            let text = data_dir.to_str().ok_or_else(|| errors::invalid("data_dir is not valid UTF-8"))?;
            settings.set("log.dirs", text);
        }
        let url = data_dir.to_str().filter(|data_dir| bucket::is_url(data_dir));
        if let Some(url) = url.filter(|_| brokers > 1) {
            return Err(errors::invalid(bucket::only_one_broker(url)));
        }
        let is_in_bucket = settings.is_in_bucket();
        if iceberg && !settings.is_set("object.store.url") && !is_in_bucket {
            settings = settings.with_store_in(&data_dir);
        }
        if temporary.is_some() {
            settings = settings.without_sync();
        }
        // Some clients need their certificates in files.
        let temporary = if is_in_bucket { Some(TemporaryDir::new()?) } else { temporary };
        if let Some(from) = from_snapshot {
            if data_dir.as_os_str().is_empty() {
                return Err(errors::invalid("from_snapshot needs the argument data_dir, not log_dirs"));
            }
            restore::restore(py, &settings, &from, &data_dir, NodeId::try_from(brokers).unwrap_or(NodeId::MAX))?;
        }
        let starting = {
            let (listen, data_dir) = (listen.to_owned(), data_dir.clone());
            async move {
                if brokers == 1 {
                    return LocalCluster::alone(settings).await;
                }
                let (host, port) = listen.rsplit_once(':').unwrap_or((&listen, "0"));
                let count = NodeId::try_from(brokers).unwrap_or(NodeId::MAX);
                LocalCluster::start(&settings, count, (host, port.parse().unwrap_or(0)), &data_dir).await
            }
        };
        let started = Arc::new(runtime::wait(py, starting)?.map_err(|error| match error {
            // With one broker the error need not name it.
            LocalError::Start { source, .. } if brokers == 1 => errors::started(source.to_string(), &source),
            other => local(other),
        })?);
        let brokers = Brokers::new(started, temporary, data_dir, access, time)?;
        let source = Source::of_brokers(&brokers, py)?;
        if is_in_bucket {
            close_clients_if_lost(brokers.local(), &source)?;
        }

        let acls: Vec<_> = acls.into_iter().flatten().map(|given| given.0).collect();
        if !acls.is_empty() {
            let admin = source.asker()?;
            runtime::wait(py, async move { admin.create_acls(&acls).await })?.map_err(errors::client)?;
        }
        Ok(Cluster::of(brokers, source))
    }

    /// The addresses for clients: `host:port,...`, for any Kafka client in any language.
    #[getter]
    fn bootstrap_servers(&self) -> PyResult<String> {
        Ok(self.inner.get()?.1.bootstrap())
    }

    /// The URL of the schema registry: `http://host:port`, with several brokers one for each, separated by commas.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If the cluster has none, because it was started without `schema_registry=True`.
    ///
    /// Examples
    /// --------
    /// >>> import json
    /// >>> import strandline as sl
    /// >>> from urllib.request import urlopen
    /// >>> with sl.Cluster(schema_registry=True) as cluster:
    /// ...     print(json.load(urlopen(cluster.schema_registry_url + "/subjects")))
    /// []
    #[getter]
    fn schema_registry_url(&self) -> PyResult<String> {
        let urls = self.inner.get()?.0.local.schema_registries();
        match urls.is_empty() {
            true => Err(errors::invalid("this cluster has no schema registry: start it with schema_registry=True")),
            false => Ok(urls.join(",")),
        }
    }

    /// The URL of the catalog of Iceberg tables: `http://host:port`, or one for each broker, separated by commas.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If the cluster has none, because it was started without `iceberg=True`.
    ///
    /// Examples
    /// --------
    /// >>> import json
    /// >>> import strandline as sl
    /// >>> from urllib.request import urlopen
    /// >>> with sl.Cluster(iceberg=True) as cluster:
    /// ...     print(json.load(urlopen(cluster.iceberg_catalog_url + "/v1/namespaces")))
    /// {'namespaces': [['topics']]}
    #[getter]
    fn iceberg_catalog_url(&self) -> PyResult<String> {
        let urls = self.inner.get()?.0.local.iceberg_catalogs();
        match urls.is_empty() {
            true => Err(errors::invalid("this cluster has no catalog of tables: start it with iceberg=True")),
            false => Ok(urls.join(",")),
        }
    }

    /// Return the configuration with which a client connects to this cluster.
    ///
    /// Parameters
    /// ----------
    /// user : str, optional
    ///     One of the cluster's `users`; by default the first one, if there are any.
    /// style : {"strandline", "librdkafka", "java", "aiokafka", "kafka-python", "schema-registry"}, default "strandline"
    ///     The client that takes the result as it is: `connect(**config)`, `confluent_kafka.Producer(config)`, the
    ///     properties of a Java client, `AIOKafkaProducer(**config)`, `KafkaProducer(**config)`, and
    ///     `SchemaRegistryClient(config)` of `confluent_kafka.schema_registry`. `connect` takes each of the first five.
    /// protocol : str, optional
    ///     One of the cluster's `protocols`, for a client of that listener; by default the main listener.
    ///
    /// Returns
    /// -------
    /// dict
    ///     The configuration, with the password.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster(tls=True, users={"app": "secret"}) as cluster:
    /// ...     with sl.connect(**cluster.client_config("app")) as client:
    /// ...         print(client.create_topic("flights").name)
    /// flights
    #[pyo3(signature = (user=None, *, style="strandline", protocol=None))]
    fn client_config<'py>(
        &self,
        py: Python<'py>,
        user: Option<&str>,
        style: &str,
        protocol: Option<&str>,
    ) -> PyResult<Bound<'py, PyDict>> {
        let (brokers, source) = self.inner.get()?;
        if style == "schema-registry" {
            let url = self.schema_registry_url()?;
            return access::registry_config(py, &url, &brokers.access, user, &brokers.folder_for_clients());
        }
        let main = brokers.access.protocol;
        let protocol = protocol.map_or(Ok(main), |name| access::protocol_named(name, brokers.access.protocols()))?;
        let bootstrap = if protocol == main { source.bootstrap() } else { brokers.local.addresses_of(protocol.name()) };
        access::client_config(py, (protocol, &bootstrap), &brokers.access, user, style)
    }

    /// The folder with the data, as a `pathlib.Path`, or its URL as text; a temporary folder is deleted when the cluster is
    /// closed.
    #[getter]
    fn data_dir<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let data_dir = &self.inner.get()?.0.data_dir;
        match data_dir.to_str().filter(|data_dir| bucket::is_url(data_dir)) {
            Some(url) => url.into_bound_py_any(py),
            None => data_dir.into_bound_py_any(py),
        }
    }

    /// The number of bytes of deleted segments that are still held by tables.
    ///
    /// A table of a cluster in this process refers to the bytes of the log itself. It keeps them when retention,
    /// compaction or the deletion of the topic unlinks their files. The disk space and memory are free again when the
    /// last such table is dropped; until then this metric counts them. Brokers in processes of their own share no bytes
    /// with tables: there it is 0.
    #[getter]
    fn held_bytes(&self) -> PyResult<u64> {
        let (brokers, _) = self.inner.get()?;
        if brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }
        Ok(brokers.local().running().iter().map(|broker| broker.held_bytes()).sum())
    }

    /// Return the metrics of all running brokers as a table: requests, traffic, partitions, groups with their lag.
    ///
    /// The names are those of dashboards for Apache Kafka, and the same as on the page `/metrics` of a broker that was
    /// started with `strandline serve --http`.
    ///
    /// Returns
    /// -------
    /// Metrics
    ///     A table for pandas, polars and pyarrow, with a row for each value.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster:
    /// ...     topic = cluster.create_topic("flights", num_partitions=4)
    /// ...     frame = cluster.metrics().to_pandas()
    /// >>> frame[(frame["name"] == "kafka_topic_partitions") & (frame["topic"] == "flights")]["value"].item()
    /// 4.0
    fn metrics<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.source()?;
        let brokers = self.inner.get()?.0.clone();
        let metrics = runtime::wait(py, async move { brokers.local().metrics().await })?;
        let table = metrics_table(&metrics).map_err(|error| PyValueError::new_err(error.to_string()))?;
        names::metrics::Metrics.call(py, (NativeBatch::new(table),))
    }

    /// The cluster's clock: the machine's, or a manual one.
    #[getter]
    fn clock(&self) -> PyResult<Clock> {
        let (brokers, _) = self.inner.get()?;
        Ok(Clock::new(brokers.time().clone(), brokers.clone()))
    }

    /// The brokers, in the order of their node ids; each can be stopped, killed, paused and started again.
    #[getter]
    fn brokers(&self) -> PyResult<Vec<Broker>> {
        let (brokers, _) = self.inner.get()?;
        Ok(brokers.local().ids().into_iter().map(|id| Broker::new(brokers.clone(), id)).collect())
    }

    /// The network between the brokers, which can be cut and healed.
    #[getter]
    fn network(&self) -> PyResult<Network> {
        Ok(Network::new(self.inner.get()?.0.clone()))
    }

    /// Return the disk of a broker, which can be broken and healed.
    ///
    /// Parameters
    /// ----------
    /// broker : int
    ///     The broker's node id.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If no broker has this id.
    fn disk(&self, broker: NodeId) -> PyResult<Disk> {
        Disk::new(self.inner.get()?.0.clone(), broker)
    }

    /// Wait until the cluster is healthy.
    ///
    /// Then every running broker can lead partitions, and every partition has a leader and all its running replicas in
    /// sync.
    ///
    /// Parameters
    /// ----------
    /// timeout : float, str or timedelta, default 30.0
    ///     In seconds.
    ///
    /// Raises
    /// ------
    /// TimeoutError
    ///     After `timeout`, with the conditions that do not hold.
    #[pyo3(signature = (timeout=30.0))]
    fn wait_healthy(&self, py: Python<'_>, #[pyo3(from_py_with = arg::timeout)] timeout: f64) -> PyResult<()> {
        let within = convert::timeout(Some(timeout))?.unwrap_or(Duration::ZERO);
        self.source()?;
        let brokers = self.inner.get()?.0.clone();
        runtime::wait(py, async move { brokers.local().wait_healthy(within).await })?.map_err(local)
    }

    /// Wait until a running broker leads a partition, and return the broker's node id.
    ///
    /// Parameters
    /// ----------
    /// topic : str or Topic
    /// partition : int, default 0
    /// not_in : set of int, optional
    ///     Node ids that do not count, such as that of the previous leader.
    /// timeout : float, str or timedelta, default 30.0
    ///     In seconds.
    ///
    /// Raises
    /// ------
    /// TimeoutError
    ///     After `timeout`.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster(brokers=3) as cluster:
    /// ...     topic = cluster.create_topic("flights", replication_factor=3)
    /// ...     first = cluster.wait_leader("flights")
    /// ...     cluster.brokers[first].kill()
    /// ...     second = cluster.wait_leader("flights", not_in={first})
    /// ...     cluster.brokers[first].start()
    /// ...     cluster.wait_in_sync("flights")
    /// ...     print(first != second, cluster.topic("flights").describe().in_sync)
    /// True True
    #[pyo3(signature = (topic, partition=0, *, not_in=None, timeout=30.0))]
    fn wait_leader(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = arg::topic)] topic: String,
        partition: i32,
        not_in: Option<BTreeSet<NodeId>>,
        #[pyo3(from_py_with = arg::timeout)] timeout: f64,
    ) -> PyResult<NodeId> {
        let within = convert::timeout(Some(timeout))?.unwrap_or(Duration::ZERO);
        self.source()?;
        let (brokers, not_in) = (self.inner.get()?.0.clone(), not_in.unwrap_or_default());
        let waiting = async move { brokers.local().wait_leader(&topic, partition, &not_in, within).await };
        runtime::wait(py, waiting)?.map_err(local)
    }

    /// Wait until every replica of a topic is in sync, including replicas on brokers that are down.
    ///
    /// Parameters
    /// ----------
    /// topic : str or Topic
    /// timeout : float, str or timedelta, default 30.0
    ///     In seconds.
    ///
    /// Raises
    /// ------
    /// TimeoutError
    ///     After `timeout`.
    #[pyo3(signature = (topic, timeout=30.0))]
    fn wait_in_sync(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = arg::topic)] topic: String,
        #[pyo3(from_py_with = arg::timeout)] timeout: f64,
    ) -> PyResult<()> {
        let within = convert::timeout(Some(timeout))?.unwrap_or(Duration::ZERO);
        self.source()?;
        let brokers = self.inner.get()?.0.clone();
        runtime::wait(py, async move { brokers.local().wait_in_sync(&topic, within).await })?.map_err(local)
    }

    /// Close the producers and consumers that this cluster created, stop its brokers, and delete a temporary data dir;
    /// a second call does nothing.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.closing(py, Ending::Call)?.wait(py).map(drop)
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (*_exception))]
    fn __exit__(&self, py: Python<'_>, _exception: &Bound<'_, PyTuple>) -> PyResult<()> {
        self.closing(py, Ending::of_block(_exception))?.wait(py).map(drop)
    }

    fn __aenter__(slf: &Bound<'_, Self>) -> Coroutine {
        Coroutine::enters("Cluster.__aenter__", slf)
    }

    /// Closes the cluster as `close` does, without blocking the event loop.
    #[pyo3(signature = (*_exception))]
    fn __aexit__(slf: &Bound<'_, Self>, _exception: &Bound<'_, PyTuple>) -> PyResult<Coroutine> {
        Ok(slf.get().closing(slf.py(), Ending::of_block(_exception))?.later("Cluster.__aexit__", slf))
    }

    fn __repr__(&self) -> PyResult<String> {
        let (brokers, source) = self.inner.get()?;
        let state = if brokers.is_closed() { ", closed" } else { "" };
        let services = [
            ("schema registry", brokers.local.schema_registries()),
            ("Iceberg catalog", brokers.local.iceberg_catalogs()),
        ];
        let served = services.iter().filter(|(_, urls)| !urls.is_empty());
        let served: Vec<String> = served.map(|(name, urls)| format!(", {name} at {}", urls.join(","))).collect();
        let (address, dir) = (source.bootstrap(), brokers.data_dir.display());
        Ok(format!("<Cluster at {address}{}, data in {dir}{state}>", served.concat()))
    }

    /// Returns the HTML for notebooks: the cluster's topics.
    fn _repr_html_<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        names::scan_html::cluster.call(slf.py(), (slf,))
    }
}
