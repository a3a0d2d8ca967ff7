//! The `Cluster` class: an embedded cluster that creates producers, consumers, topics and admin clients.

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
mod sharing;
pub(crate) mod snapshot;
mod startup;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};
use strandline_cluster::temporary::TemporaryDir;
use strandline_cluster::{ClusterAccess, ClusterSecurity, LocalError, metrics_table};
use strandline_common::ids::NodeId;
use strandline_config::bucket;
use strandline_config::listener::SecurityProtocol;
use strandline_python_names as names;
use strandline_python_records::consumer::{AsyncConsumer, Consumer, ConsumerSpec};
use strandline_python_records::producer::{AsyncProducer, Producer};
use strandline_python_records::queue;
use strandline_python_runtime as runtime;
use strandline_python_runtime::call::Call;
use strandline_python_runtime::closing::CloseCause;
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::errors::local;
use strandline_python_runtime::kinds::TopicsArgument;
use strandline_python_runtime::lost_records::Reporting;
use strandline_python_runtime::{ProcessLocal, arg, convert, errors, log, paths};
use strandline_python_scan::batches::NativeBatch;
use strandline_python_source::brokers::{LocalBrokers, UncleanStopError};
use strandline_python_source::settings::Config;
use strandline_python_source::time::ClusterTime;
use strandline_python_source::{CLOSE_CLIENTS, ClusterSource, SourceHandle};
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

/// The maximum number of brokers in a cluster.
const MAX_BROKERS: u32 = 100;
/// Config keys that must differ between brokers.
const PER_BROKER_KEYS: [&str; 8] = [
    "node.id",
    "broker.id",
    "log.dir",
    "log.dirs",
    "listeners",
    "advertised.listeners",
    "controller.listener.names",
    "controller.quorum.voters",
];
/// An embedded Kafka-compatible cluster that starts in milliseconds.
///
/// The cluster runs real brokers, so any Kafka client can connect to its `bootstrap_servers`. It shuts
/// down when you call `close()`, leave its `with` block or exit the interpreter. Any producers and
/// consumers that it created are closed first.
///
/// Parameters
/// ----------
/// data_dir : str or path-like, optional
///     Directory to store data in, using Apache Kafka's on-disk layout. Defaults to a temporary
///     directory that is never fsynced and is deleted on close.
///
///     With a URL such as `"s3://BUCKET/PREFIX"`, a single broker stores all acknowledged data in that
///     object store. Starting a second cluster on the same URL fences the first.
/// brokers : int, default 1
///     Number of brokers. A single broker has node ID 1. Multiple brokers are numbered from 0, store
///     their data in `broker-<id>` subdirectories, and replicate and elect leaders as in Apache Kafka.
///     Resize a multi-broker cluster with `add_broker` and `remove_broker`.
/// isolation : {"thread", "process"}, default "thread"
///     Whether brokers run in this process or in child processes. With `"process"`, `Broker.kill`,
///     `stop`, `pause` and `resume` send real signals. Scans then read over a socket, and brokers use
///     the system clock. The child processes exit when their parent exits or is killed.
/// listen : str, optional
///     Address to listen on. Port 0 picks a free port. With a fixed port, multiple brokers use
///     consecutive ports. Defaults to a free port on 127.0.0.1. On Linux, a cluster with a `data_dir`
///     and without `listen` or `users` accepts connections only from its OS user and root.
/// clock : {"system", "manual"}, default "system"
///     Use `"manual"` to test time-dependent behavior. Time is then frozen until you call
///     `cluster.clock.advance`.
/// tls : bool, default False
///     Enable TLS with generated certificates. `client_config` returns the matching client settings.
/// users : dict of str to str, optional
///     Usernames mapped to passwords. When set, clients must authenticate with PLAIN, SCRAM-SHA-256 or
///     SCRAM-SHA-512.
/// protocols : list of str, optional
///     Additional listeners to open on free ports: `"PLAINTEXT"`, `"SSL"`, `"SASL_PLAINTEXT"` or
///     `"SASL_SSL"`. `tls` and `users` determine the main listener's protocol. Use
///     `client_config(protocol=...)` to connect to the others.
/// client_certificates : bool, default False
///     Require client certificates (mutual TLS) on the `"SSL"` listener. `client_config` provides a
///     certificate for each user.
/// acls : list of Acl, optional
///     Permissions to grant to the users. Anything else is denied. If omitted, users have full access.
///     Clients created by the cluster itself always have full access.
/// schema_registry : bool, default False
///     Serve a schema registry for Avro, Protobuf and JSON Schema at `schema_registry_url`. It uses the
///     cluster's TLS settings, users and ACLs.
/// iceberg : bool, default False
///     Expose topics that set `iceberg.mode` as Iceberg tables, for engines such as DuckDB, Spark and
///     Trino. The catalog at `iceberg_catalog_url` uses the cluster's TLS settings, users and ACLs.
///     Table files are stored at `object.store.url` if set, and otherwise under `warehouse` in the data
///     directory.
/// from_snapshot : str or path-like, optional
///     Snapshot to start from, written by `Cluster.snapshot` or `Client.snapshot`. The snapshot is not
///     modified.
/// config : dict or path-like, optional
///     Broker configuration, as a dict of Kafka config names or the path to a properties file. It takes
///     precedence over `listen` and `data_dir`. Unlike in Kafka, `group.initial.rebalance.delay.ms`
///     defaults to 0, so new consumer groups start immediately.
/// **configs : ConfigValue
///     Broker configuration as keyword arguments, with underscores instead of dots, such as
///     `num_partitions=4`.
///
/// Raises
/// ------
/// InvalidConfigError
///     If a config name is unknown or its value is invalid.
/// KafkaStorageError
///     If the data directory cannot be opened or is in use by another broker. Later calls, including
///     `close`, also raise this error if the directory is moved, replaced, deleted or fenced.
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
    inner: ProcessLocal<ClusterState>,
}

struct ClusterState {
    brokers: Arc<LocalBrokers>,
    source: Arc<ClusterSource>,
}

impl Cluster {
    pub(crate) fn from_parts(brokers: Arc<LocalBrokers>, source: Arc<ClusterSource>) -> Cluster {
        Cluster { inner: ProcessLocal::new("cluster", ClusterState { brokers, source }) }
    }

    /// Returns the brokers, or an error if the cluster is closed or has failed.
    pub(crate) fn running(&self) -> PyResult<Arc<LocalBrokers>> {
        self.source()?;
        Ok(self.inner.get()?.brokers.clone())
    }
}

impl Cluster {
    pub(crate) fn source(&self) -> PyResult<&Arc<ClusterSource>> {
        let ClusterState { brokers, source } = self.inner.get()?;
        if brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }
        source.check_failure().map(|()| source)
    }
}

impl Cluster {
    fn closing(&self, py: Python<'_>, cause: CloseCause) -> PyResult<Call> {
        let ClusterState { brokers, source } = self.inner.get()?;
        let brokers = brokers.clone();
        let source = source.clone();
        let reporting = Reporting::of_close(py, cause)?;
        let callbacks = source.begin_close(py, cause)?;

        let closed_source = source.clone();
        let closing = async move {
            source.close(CLOSE_CLIENTS).await;
            match brokers.mark_closed() {
                Some((local, temporary)) => LocalBrokers::stop(local, temporary).await,
                None => Ok(()),
            }
        };
        let closing = Call::raw(closing, move |py, closed: Result<(), UncleanStopError>| match closed {
            Ok(()) => closed_source.end_close(py, reporting).map(|()| py.None()),
            Err(error) => closed_source.end_close(py, Reporting::Log).and(Err(errors::unclean_stop(error.0))),
        });
        Ok(closing.uncancellable().after_callbacks(callbacks))
    }
}

creates_clients!(Cluster);

#[pymethods]
impl Cluster {
    #[new]
    #[pyo3(signature = (
        data_dir=None, *, brokers=1, isolation="thread", listen=None, clock="system", tls=false, users=None,
        protocols=None, client_certificates=false, acls=None, schema_registry=false, iceberg=false, from_snapshot=None,
        config=None, **configs
    ))]
    #[allow(clippy::too_many_arguments)]
    fn new(
        py: Python<'_>,
        #[pyo3(from_py_with = arg::data_dir)] data_dir: Option<PathBuf>,
        brokers: u32,
        isolation: &str,
        listen: Option<&str>,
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
            let message = format!("brokers is {brokers}: it must be from 1 to {MAX_BROKERS}");
            return Err(errors::invalid(message));
        }

        let has_chosen_listener = listen.is_some() || users.is_some();
        let listen = listen.unwrap_or("127.0.0.1:0");

        log::show(py)?;
        runtime::raise_open_files_limit();
        let time = ClusterTime::named(clock)?;
        let mut settings = startup::initial_settings(py, isolation, &time)?;

        let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host);
        let users = users.into_iter().flatten().map(|(user, password)| (user, Secret::new(password)));
        let protocols = protocols.iter().flatten().map(|name| access::protocol_named(name, SecurityProtocol::ALL));
        let security = ClusterSecurity {
            has_tls: tls,
            users: users.collect(),
            protocols: protocols.collect::<PyResult<_>>()?,
            has_client_certificates: client_certificates,
        };
        let access = ClusterAccess::configure_security(&mut settings, host, security).map_err(errors::invalid)?;
        startup::set_listeners(&mut settings, &access, listen, schema_registry, iceberg);

        let configs = paths::resolve_configs(convert::configs(config.as_deref(), configs)?)?;
        let has_chosen_access = has_chosen_listener || configs.iter().any(|(key, _)| key == "listeners");
        startup::apply_configs(&mut settings, configs, brokers)?;
        if acls.is_some() || settings.is_set("authorizer.class.name") && !access.users.is_empty() {
            access.enable_authorization(&mut settings).map_err(errors::invalid)?;
        }
        access.secure_controller_listener(&mut settings);

        let (data_dir, temporary) = startup::choose_data_dir(&mut settings, data_dir)?;
        let url = data_dir.to_str().filter(|data_dir| bucket::is_url(data_dir));
        if brokers > 1
            && let Some(url) = url
        {
            return Err(errors::invalid(bucket::only_one_broker(url)));
        }
        let is_in_bucket = settings.is_in_bucket();
        if iceberg && !settings.is_set("object.store.url") && !is_in_bucket {
            let store_dir = if data_dir.as_os_str().is_empty() { ".".as_ref() } else { data_dir.as_path() };
            settings = settings.with_store_in(&paths::resolve(store_dir)?);
        }
        // Temporary data is deleted on close, so fsync would only cost time.
        if temporary.is_some() {
            settings = settings.without_sync();
        }

        // The port must not expose more than the private data directory does.
        if temporary.is_none() && !has_chosen_access {
            settings = settings.for_owner_only();
        }

        // Some clients need certificate files, which cannot be stored in a bucket.
        let temporary = if is_in_bucket { Some(TemporaryDir::new()?) } else { temporary };

        if let Some(from) = from_snapshot {
            if data_dir.as_os_str().is_empty() {
                return Err(errors::invalid("from_snapshot needs the argument data_dir, not log_dirs"));
            }
            restore::restore(py, &settings, &from, &data_dir, NodeId::try_from(brokers).unwrap_or(NodeId::MAX))?;
        }

        let starting =
            startup::start_brokers(settings, NodeId::try_from(brokers).unwrap_or(NodeId::MAX), listen, &data_dir);
        let started = Arc::new(runtime::wait(py, starting)?.map_err(|error| match error {
            // With a single broker, omit the broker ID from the message.
            LocalError::Start { source, .. } if brokers == 1 => errors::started(source.to_string(), &source),
            other => local(other),
        })?);
        let brokers = LocalBrokers::new(started, temporary, data_dir, access, time)?;
        let source = ClusterSource::of_brokers(&brokers, py)?;
        log::all(py)?;

        let acls: Vec<_> = acls.into_iter().flatten().map(|given| given.0).collect();
        if !acls.is_empty() {
            let admin = source.owned_admin()?;
            runtime::wait(py, async move { admin.create_acls(&acls).await })?.map_err(errors::client)?;
        }

        Ok(Cluster::from_parts(brokers, source))
    }

    /// The comma-separated `host:port` addresses that any Kafka client can connect to.
    #[getter]
    fn bootstrap_servers(&self) -> PyResult<String> {
        Ok(self.inner.get()?.source.bootstrap())
    }

    /// The schema registry URL. With multiple brokers, a comma-separated list of URLs.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If the cluster was started without `schema_registry=True`.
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
        let urls = self.inner.get()?.brokers.local.schema_registries();
        if urls.is_empty() {
            Err(errors::invalid("this cluster has no schema registry: start it with schema_registry=True"))
        } else {
            Ok(urls.join(","))
        }
    }

    /// The Iceberg REST catalog URL. With multiple brokers, a comma-separated list of URLs.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If the cluster was started without `iceberg=True`.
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
        let urls = self.inner.get()?.brokers.local.iceberg_catalogs();
        if urls.is_empty() {
            Err(errors::invalid("this cluster has no Iceberg catalog: start it with iceberg=True"))
        } else {
            Ok(urls.join(","))
        }
    }

    /// Return the settings that a client needs to connect to this cluster.
    ///
    /// Parameters
    /// ----------
    /// user : str, optional
    ///     User to authenticate as. Defaults to the first of the cluster's `users`, if any.
    /// style : str, default "strandline"
    ///     Client library to format the settings for. `connect` accepts every style except the last.
    ///
    ///     - `"strandline"`: for `connect(**config)`.
    ///     - `"librdkafka"`: for `confluent_kafka.Producer(config)`.
    ///     - `"java"`: for Java client properties.
    ///     - `"aiokafka"`: for `AIOKafkaProducer(**config)`.
    ///     - `"kafka-python"`: for `KafkaProducer(**config)`.
    ///     - `"schema-registry"`: for confluent-kafka's `SchemaRegistryClient(config)`.
    /// protocol : str, optional
    ///     Listener to connect to, from the cluster's `protocols`. Defaults to the main listener.
    ///
    /// Returns
    /// -------
    /// dict
    ///     The client settings, including the password.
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
        let ClusterState { brokers, source } = self.inner.get()?;
        if style == "schema-registry" {
            let url = self.schema_registry_url()?;
            return access::registry_config(py, &url, &brokers.access, user, &brokers.client_files_dir());
        }
        let main = brokers.access.protocol;
        let protocol = protocol.map_or(Ok(main), |name| access::protocol_named(name, brokers.access.protocols()))?;
        let bootstrap = if protocol == main { source.bootstrap() } else { brokers.local.addresses_of(protocol.name()) };
        access::client_config(py, protocol, &bootstrap, &brokers.access, user, style)
    }

    /// The data directory as a `pathlib.Path`, or as a URL string for an object store.
    ///
    /// A temporary directory is deleted when the cluster closes.
    #[getter]
    fn data_dir<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let data_dir = &self.inner.get()?.brokers.data_dir;
        match data_dir.to_str().filter(|data_dir| bucket::is_url(data_dir)) {
            Some(url) => url.into_bound_py_any(py),
            None => data_dir.into_bound_py_any(py),
        }
    }

    /// The size in bytes of deleted segments that zero-copy tables still reference.
    ///
    /// A table read from an embedded cluster can point directly into the log files. If retention,
    /// compaction or topic deletion removes those files, their disk space and memory are freed only after
    /// the last such table is released. Always 0 with `isolation="process"`.
    #[getter]
    fn held_bytes(&self) -> PyResult<u64> {
        let ClusterState { brokers, .. } = self.inner.get()?;
        if brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }
        Ok(brokers.local().running().iter().map(|broker| broker.held_bytes()).sum())
    }

    /// Collect request, throughput, partition and consumer lag metrics from all running brokers.
    ///
    /// Metric names match common Apache Kafka dashboards and the `/metrics` endpoint of
    /// `strandline serve --http`.
    ///
    /// Returns
    /// -------
    /// Metrics
    ///     A table with one row per sample, convertible to pandas, polars or pyarrow.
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
        let brokers = self.inner.get()?.brokers.clone();
        let metrics = runtime::wait(py, async move { brokers.local().metrics().await })?;
        let table = metrics_table(&metrics).map_err(|error| PyValueError::new_err(error.to_string()))?;
        names::results::Metrics.call(py, (NativeBatch::new(table),))
    }

    /// The cluster's clock, which you can advance if the cluster uses `clock="manual"`.
    #[getter]
    fn clock(&self) -> PyResult<Clock> {
        let ClusterState { brokers, .. } = self.inner.get()?;
        Ok(Clock::new(brokers.time().clone(), brokers.clone()))
    }

    /// The brokers, sorted by node ID. Each can be stopped, killed, paused and restarted.
    #[getter]
    fn brokers(&self) -> PyResult<Vec<Broker>> {
        let ClusterState { brokers, .. } = self.inner.get()?;
        Ok(brokers.local().ids().into_iter().map(|id| Broker::new(brokers.clone(), id)).collect())
    }

    /// The network between the brokers, for injecting network partitions and latency.
    #[getter]
    fn network(&self) -> PyResult<Network> {
        Ok(Network::new(self.inner.get()?.brokers.clone()))
    }

    /// Return a broker's disk, for fault injection.
    ///
    /// Parameters
    /// ----------
    /// broker : int
    ///     Node ID of the broker.
    ///
    /// Returns
    /// -------
    /// Disk
    ///     A handle for simulating I/O errors or a full disk.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If no broker has this ID.
    fn disk(&self, broker: NodeId) -> PyResult<Disk> {
        Disk::new(self.inner.get()?.brokers.clone(), broker)
    }

    /// Wait until the cluster is healthy.
    ///
    /// A cluster is healthy when every running broker is eligible to lead, every partition has a leader,
    /// and all replicas on running brokers are in sync. On timeout, the error lists the unmet conditions.
    ///
    /// Parameters
    /// ----------
    /// timeout : float, str or timedelta, default 30.0
    ///     Maximum time to wait, in seconds.
    ///
    /// Raises
    /// ------
    /// TimeoutError
    ///     If the timeout expires.
    #[pyo3(signature = (timeout=30.0))]
    fn wait_healthy(&self, py: Python<'_>, #[pyo3(from_py_with = arg::timeout)] timeout: f64) -> PyResult<()> {
        let within = convert::timeout(Some(timeout))?.unwrap_or(Duration::ZERO);
        self.source()?;
        let brokers = self.inner.get()?.brokers.clone();
        runtime::wait(py, async move { brokers.local().wait_healthy(within).await })?.map_err(local)
    }

    /// Wait until a partition has a running leader.
    ///
    /// Parameters
    /// ----------
    /// topic : str or Topic
    ///     Topic that the partition belongs to.
    /// partition : int, default 0
    ///     Partition number.
    /// not_in : set of int, optional
    ///     Keep waiting while one of these node IDs is the leader. Pass the previous leader to wait for a
    ///     failover.
    /// timeout : float, str or timedelta, default 30.0
    ///     Maximum time to wait, in seconds.
    ///
    /// Returns
    /// -------
    /// int
    ///     The leader's node ID.
    ///
    /// Raises
    /// ------
    /// TimeoutError
    ///     If the timeout expires.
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
        // This fails if the cluster is closed.
        self.source()?;
        let brokers = self.inner.get()?.brokers.clone();
        let not_in = not_in.unwrap_or_default();
        let waiting = async move { brokers.local().wait_leader(&topic, partition, &not_in, within).await };
        runtime::wait(py, waiting)?.map_err(local)
    }

    /// Wait until all of a topic's replicas are in sync, including those on stopped brokers.
    ///
    /// Parameters
    /// ----------
    /// topic : str or Topic
    ///     Topic to wait for.
    /// timeout : float, str or timedelta, default 30.0
    ///     Maximum time to wait, in seconds.
    ///
    /// Raises
    /// ------
    /// TimeoutError
    ///     If the timeout expires.
    #[pyo3(signature = (topic, timeout=30.0))]
    fn wait_in_sync(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = arg::topic)] topic: String,
        #[pyo3(from_py_with = arg::timeout)] timeout: f64,
    ) -> PyResult<()> {
        let within = convert::timeout(Some(timeout))?.unwrap_or(Duration::ZERO);
        self.source()?;
        let brokers = self.inner.get()?.brokers.clone();
        runtime::wait(py, async move { brokers.local().wait_in_sync(&topic, within).await })?.map_err(local)
    }

    /// Close the cluster's producers and consumers, then stop its brokers.
    ///
    /// A temporary data directory is deleted. Calling this method again has no effect.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.closing(py, CloseCause::Call)?.wait(py).map(drop)
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (*_exception))]
    fn __exit__(&self, py: Python<'_>, _exception: &Bound<'_, PyTuple>) -> PyResult<()> {
        self.closing(py, CloseCause::of_block(_exception))?.wait(py).map(drop)
    }

    fn __aenter__(slf: &Bound<'_, Self>) -> Coroutine {
        Coroutine::for_aenter("Cluster.__aenter__", slf)
    }

    /// Closes the cluster as `close` does, without blocking the event loop.
    #[pyo3(signature = (*_exception))]
    fn __aexit__(slf: &Bound<'_, Self>, _exception: &Bound<'_, PyTuple>) -> PyResult<Coroutine> {
        Ok(slf.get().closing(slf.py(), CloseCause::of_block(_exception))?.later("Cluster.__aexit__", slf))
    }

    fn __getattr__(&self, py: Python<'_>, name: &str) -> PyResult<()> {
        strandline_python_records::advice::missing(py, "Cluster", name)
    }

    fn __repr__(&self) -> PyResult<String> {
        let ClusterState { brokers, source } = self.inner.get()?;
        let state = if brokers.is_closed() { ", closed" } else { "" };
        let services = [
            ("schema registry", brokers.local.schema_registries()),
            ("Iceberg catalog", brokers.local.iceberg_catalogs()),
        ];
        let served = services.iter().filter(|(_, urls)| !urls.is_empty());
        let served: Vec<String> = served.map(|(name, urls)| format!(", {name} at {}", urls.join(","))).collect();
        let address = source.bootstrap();
        let dir = brokers.data_dir.display();
        Ok(format!("<Cluster at {address}{}, data in {dir}{state}>", served.concat()))
    }

    /// Returns the HTML for notebooks: the cluster's topics.
    fn _repr_html_<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        names::scan_html::cluster.call(slf.py(), (slf,))
    }
}
