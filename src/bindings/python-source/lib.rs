//! The state shared by all clients of one cluster: the bootstrap servers, the common config, and the clients to close
//! along with the cluster.

pub mod brokers;
pub mod failure;
pub mod registries;
pub mod settings;
mod sharing;
pub mod store_keys;
pub mod time;
pub mod transactions;
mod transport;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pyo3::exceptions::PyUserWarning;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyMapping, PyTuple};
use strandline_admin::Admin;
use strandline_client::{ClientError, ConnectionFactory};
use strandline_cluster::{EmbeddedSource, LeaderWait, LocalCluster};
use strandline_common::clock::{SharedClock, SystemClock};
use strandline_common::ids::Timestamp;
use strandline_config::adopt::NormalizedClientSettings;
use strandline_config::{ConfigScope, ConfigValues, find};
use strandline_console::ConsoleServer;
use strandline_protocol::ErrorCode;
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::closing::{CloseCause, LastCallback};
use strandline_python_runtime::lost_records::{self, LostRecords, LostRecordsRegistry, Reporting};
use strandline_python_runtime::tokens::PyTokenProvider;
use strandline_python_runtime::{Close, CloseFuture, CloseRegistry, closing, convert, errors, kinds, log};
use strandline_registry::client::RegistryClient;
use strandline_registry::client::settings::Settings;
use strandline_scan::ScanError;
use strandline_security::ClientSecurity;
use strandline_security::token::OAuthTokenSource;
use strandline_tiered::RemoteSegmentStore;

use crate::brokers::LocalBrokers;
use crate::failure::FailureCheck;
use crate::sharing::DirectoryLease;
use crate::transport::SourceTransport;

static COMMITS_SOON: AtomicBool = AtomicBool::new(false);

/// Gives each new consumer of this process an `auto.commit.interval.ms` of 50, for the explorer's runs with faults.
#[pyfunction]
pub fn _commit_soon() {
    COMMITS_SOON.store(true, Ordering::Relaxed);
}

/// The client-side state of a cluster, shared by all of its clients.
pub struct ClusterSource {
    bootstrap: String,
    config: Vec<(String, String)>,
    /// The brokers, if they run in this process. This reference keeps them running while any client exists, unless they
    /// are closed explicitly.
    brokers: Option<Arc<LocalBrokers>>,
    /// The clock of the clients.
    clock: SharedClock,
    clients: CloseRegistry,
    consoles: Mutex<Vec<Arc<OpenConsole>>>,
    admin: Admin,
    token_provider: Option<Arc<PyTokenProvider>>,
    /// The schema registry client, if a registry is configured.
    registry: Option<Arc<RegistryClient>>,
    /// The object store that contains the topics' remote segments, if known.
    store: Option<RemoteSegmentStore>,
    transport: Arc<SourceTransport>,
    /// The lease on the shared directory, for a client from `open_cluster`.
    lease: Option<Arc<DirectoryLease>>,
    failure: FailureCheck,
    close_hooks: Mutex<Vec<CloseHook>>,
    lost_records: LostRecordsRegistry,
}

/// The last step of closing a client, which needs the GIL.
pub type CloseHook = Box<dyn FnOnce(Python<'_>) -> PyResult<()> + Send>;

/// The [`ClusterSource`] of a `Cluster` or a `Client`, for functions that take either.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct SourceHandle(pub Arc<ClusterSource>);

impl ClusterSource {
    /// Creates the shared client state for a local cluster.
    pub fn of_brokers(brokers: &Arc<LocalBrokers>, py: Python<'_>) -> PyResult<Arc<ClusterSource>> {
        ClusterSource::new(py, brokers.local.bootstrap_servers(), brokers.client_config()?, Some(brokers.clone()), None)
    }

    /// Creates the shared client state for the cluster at `bootstrap`. `config` applies to all of its clients.
    pub fn new(
        py: Python<'_>,
        bootstrap: String,
        config: Vec<(String, String)>,
        brokers: Option<Arc<LocalBrokers>>,
        tokens: Option<Arc<PyTokenProvider>>,
    ) -> PyResult<Arc<ClusterSource>> {
        let lease = DirectoryLease::unpickle(py, &config)?;
        ClusterSource::with_lease(py, bootstrap, config, brokers, tokens, lease)
    }

    fn with_lease(
        py: Python<'_>,
        bootstrap: String,
        config: Vec<(String, String)>,
        brokers: Option<Arc<LocalBrokers>>,
        tokens: Option<Arc<PyTokenProvider>>,
        lease: Option<Arc<DirectoryLease>>,
    ) -> PyResult<Arc<ClusterSource>> {
        // Prefer the lease's addresses, because an unpickled lease can redirect only the addresses that were pickled
        // with it.
        let bootstrap = lease.as_ref().and_then(|lease| lease.bootstrap_servers()).unwrap_or(bootstrap);
        log::show(py)?;
        closing::watch_exit(py)?;

        let values = |scope| {
            let pairs = std::iter::once((SERVERS, bootstrap.as_str())).chain(settings_for_scope(scope, &config));
            ConfigValues::client(scope, pairs).map_err(|error| errors::config(&error))
        };
        // Validate the config for every client type now, so that errors point at the user's call. Warnings about
        // settings that have no effect on a producer or consumer are emitted when that client is created.
        values(ConfigScope::Producer)?;
        values(ConfigScope::Consumer)?;
        let (values, notices) = values(ConfigScope::Admin)?;
        warn(py, &notices)?;

        let clock = brokers.as_ref().map_or_else(SystemClock::shared, |brokers| brokers.time().client_clock());
        let failure = FailureCheck::default();
        let transport = SourceTransport::new(lease.clone(), failure.clone());
        let admin = Admin::new(connector(&transport, &clock, &tokens)?, &values).map_err(errors::client)?;

        let settings =
            Settings::from_config([], &config).map_err(|error| errors::coded(ErrorCode::INVALID_CONFIG, error.0))?;
        warn(py, settings.as_ref().map_or(&[][..], |settings| &settings.notices))?;
        let registry = settings.map(|settings| registries::open(settings, transport.clone()));

        let clients = CloseRegistry::default();
        let consoles = Mutex::default();
        let store = store_keys::open_store(&config)?;
        let source = Arc::new(ClusterSource {
            bootstrap,
            config,
            brokers,
            clock,
            clients,
            consoles,
            admin,
            token_provider: tokens,
            registry,
            store,
            transport,
            lease,
            failure,
            close_hooks: Mutex::default(),
            lost_records: LostRecordsRegistry::default(),
        });

        source.transport.source.get_or_init(|| Arc::downgrade(&source));
        source.watch_brokers()?;
        Ok(source)
    }

    /// Creates the shared client state from Python arguments. `scope` is the client type that the settings are for, or
    /// [`ConfigScope::Client`] for all types. The settings may include the bootstrap servers.
    pub fn with_configs(
        py: Python<'_>,
        scope: ConfigScope,
        bootstrap_servers: Option<&Bound<'_, PyAny>>,
        config: Option<&Bound<'_, PyDict>>,
        keywords: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Arc<ClusterSource>> {
        ClusterSource::with_services(py, scope, bootstrap_servers, Vec::new(), config, keywords)
    }

    /// Like [`ClusterSource::with_configs`], with extra schema registry and object store settings in `services`, which
    /// take precedence.
    pub fn with_services(
        py: Python<'_>,
        scope: ConfigScope,
        bootstrap_servers: Option<&Bound<'_, PyAny>>,
        services: Vec<(String, String)>,
        config: Option<&Bound<'_, PyDict>>,
        keywords: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Arc<ClusterSource>> {
        // confluent-kafka clients take their settings as the first argument.
        if let Some(first) = bootstrap_servers.filter(|first| first.cast::<PyMapping>().is_ok()) {
            let all = kinds::mapping("bootstrap_servers", first)?.copy()?;
            if let Some(config) = config {
                all.update(config.as_mapping())?;
            }
            return ClusterSource::with_services(py, scope, None, services, Some(&all), keywords);
        }

        let tokens = PyTokenProvider::find_in_config(config, keywords)?;
        let NormalizedClientSettings { pairs, registry: mut service_config, notices } =
            settings::normalize(scope, config, keywords)?;
        warn(py, &notices)?;

        let (servers, config): (Vec<_>, Vec<_>) = pairs.into_iter().partition(|(name, _)| *name == SERVERS);
        let bootstrap = match bootstrap_servers {
            Some(given) => convert::config_value("bootstrap_servers", given).map_err(|_| {
                kinds::invalid_argument(
                    "bootstrap_servers",
                    given,
                    "'host:port', a list of those, or a dict of settings",
                )
            })?,
            None => servers.into_iter().next_back().map(|(_, servers)| servers).ok_or_else(|| {
                let hint = "pass a broker address, as in connect(\"host:9092\"), or set bootstrap.servers in config";
                errors::invalid(format!("bootstrap_servers is missing: {hint}"))
            })?,
        };

        service_config.extend(runtime::paths::resolve_configs(services)?);
        let config = config.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(service_config).collect();
        ClusterSource::new(py, bootstrap, config, None, tokens)
    }

    /// Returns the user's OAuth token provider, if any.
    pub fn token_provider(&self, py: Python<'_>) -> Option<Py<PyAny>> {
        self.token_provider.as_ref().map(|tokens| tokens.object(py))
    }

    /// Returns the bootstrap servers as `host:port,...`. For a local cluster, the list tracks the current brokers.
    pub fn bootstrap(&self) -> String {
        let embedded = self.brokers.as_ref().map(|brokers| brokers.local.bootstrap_servers());
        embedded.or_else(|| self.lease.as_ref()?.bootstrap_servers()).unwrap_or_else(|| self.bootstrap.clone())
    }

    /// Returns the config that applies to all clients.
    pub fn config(&self) -> &[(String, String)] {
        &self.config
    }

    /// Returns the schema registry client, if a registry is configured.
    pub fn registry(&self) -> Option<&Arc<RegistryClient>> {
        self.registry.as_ref()
    }

    /// Returns the object store that contains the topics' remote segments, if known. If the brokers run in this
    /// process, the store is first updated with their current options, such as credentials.
    pub fn store(&self) -> PyResult<Option<&RemoteSegmentStore>> {
        if let (Some(files), Some(brokers)) = (&self.store, &self.brokers) {
            store_keys::sync_store_options(&brokers.local, files)?;
        }
        Ok(self.store.as_ref())
    }

    /// Returns whether this is an embedded cluster that has been closed.
    pub fn is_cluster_closed(&self) -> bool {
        self.brokers.as_ref().is_some_and(|brokers| brokers.is_closed())
    }

    /// Returns the connection factory for this cluster's clients, which bundles their clock, transport and runtime.
    pub fn connector(&self) -> PyResult<ConnectionFactory> {
        if self.is_cluster_closed() {
            return Err(errors::closed("cluster"));
        }
        self.check_failure()?;
        connector(&self.transport, &self.clock, &self.token_provider)
    }

    /// Returns the brokers, if they run in this process.
    pub fn brokers(&self) -> Option<&Arc<LocalBrokers>> {
        self.brokers.as_ref()
    }

    /// Returns the cluster, if its brokers run in this process, so that their logs can be read directly.
    pub fn embedded_cluster(&self) -> Option<&Arc<LocalCluster>> {
        Some(self.brokers.as_ref()?.local()).filter(|cluster| !cluster.is_apart())
    }

    /// Returns how direct reads wait for a leader: as long as the admin client waits for a response.
    fn leader_wait(&self) -> PyResult<LeaderWait> {
        Ok(LeaderWait { clock: self.clock.clone(), runtime: runtime::handle()?.clone(), timeout: self.admin.timeout() })
    }

    /// Opens a topic's logs for direct reading. Returns `None` if the topic must be read with fetch requests, because
    /// the brokers are in other processes or some records are only in the object store.
    pub fn embedded_source(&self, py: Python<'_>, topic: &str) -> PyResult<Option<EmbeddedSource>> {
        let Some(cluster) = self.embedded_cluster() else { return Ok(None) };
        let opening = EmbeddedSource::open(cluster.clone(), topic, self.leader_wait()?);
        let error = match runtime::wait(py, opening)? {
            Ok(source) => return Ok(source),
            Err(error) => error,
        };

        let ScanError::Client(ClientError::Kafka { code, .. }) = &error else { return Err(errors::scan(error)) };
        // The leader may still be waiting for the object store. Fetch requests are retried until it is ready.
        if *code == ErrorCode::KAFKA_STORAGE_ERROR && self.store()?.is_some() {
            return Ok(None);
        }
        // Keep the exception type, which applications may catch, but report the real cause.
        let cause = if self.is_cluster_closed() { "the cluster is closed" } else { code.message() };
        Err(errors::coded(*code, format!("topic {topic}: {cause}")))
    }

    /// Resolves the relative paths in dynamic configs for embedded brokers. A remote broker resolves its own.
    pub fn resolve_broker_paths(&self, configs: Vec<(String, String)>) -> PyResult<Vec<(String, String)>> {
        let is_embedded = self.brokers.is_some() || self.shares_directory();
        Ok(if is_embedded { runtime::paths::resolve_configs(configs)? } else { configs })
    }

    /// Returns the current time according to the clients' clock.
    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Returns the cluster's shared admin client.
    pub fn admin(&self) -> PyResult<&Admin> {
        if let Some(brokers) = &self.brokers {
            if brokers.is_closed() {
                return Err(errors::closed("cluster"));
            }
            brokers.local().deprioritize_unresponsive(self.admin.network());
        }
        self.check_failure()?;
        Ok(&self.admin)
    }

    /// Returns an owned handle to the shared admin client, for a call that may outlive its caller.
    pub fn owned_admin(self: &Arc<Self>) -> PyResult<SourceAdmin> {
        self.admin().map(|_| SourceAdmin(self.clone()))
    }

    /// Builds a client's configuration. From highest to lowest precedence: `keywords`, `config`, `overrides`, and the
    /// settings common to all clients.
    pub fn values(
        &self,
        py: Python<'_>,
        scope: ConfigScope,
        config: Option<&Bound<'_, PyDict>>,
        keywords: Option<&Bound<'_, PyDict>>,
        overrides: &[(&str, &str)],
    ) -> PyResult<ConfigValues> {
        let given = settings::normalize(scope, config, keywords)?;

        let servers = self.bootstrap();
        let mut pairs = vec![(SERVERS, servers.as_str())];
        pairs.extend(settings_for_scope(scope, &self.config));
        pairs.extend(overrides);
        pairs.extend(given.pairs.iter().map(|(key, value)| (*key, value.as_str())));
        if scope == ConfigScope::Consumer && COMMITS_SOON.load(Ordering::Relaxed) {
            pairs.push(("auto.commit.interval.ms", "50"));
        }

        let (values, notices) = ConfigValues::client(scope, pairs).map_err(|error| errors::config(&error))?;

        warn(py, &given.notices)?;
        if self.registry.is_none() && !given.registry.is_empty() {
            let message =
                "the schema registry has no effect on a single client: set it with connect(schema_registry=...)";
            warn(py, &[message.to_owned()])?;
        }
        warn(py, &notices)?;
        Ok(values)
    }

    /// Registers a client to be closed with the cluster, or at the interpreter's exit.
    pub fn register(&self, client: &Arc<impl Close + 'static>) -> PyResult<()> {
        self.clients.add(client);
        runtime::close_at_exit(client)
    }

    /// Keeps a console running until it is closed, or its cluster or client is, even if its Python object is dropped.
    pub fn keep_console(&self, console: &Arc<OpenConsole>) -> PyResult<()> {
        let mut consoles = self.consoles.lock();
        consoles.retain(|known| !known.is_closed());
        consoles.push(console.clone());
        self.register(console)
    }

    /// Starts closing all registered clients, and returns their pending callbacks.
    pub fn begin_close(&self, py: Python<'_>, ending: CloseCause) -> PyResult<Vec<LastCallback>> {
        self.clients.begin_close(py, ending)
    }

    /// Closes all registered clients, and the connections of the admin client.
    pub async fn close(&self, within: Duration) {
        self.clients.close(within).await;
        self.admin.close();
    }

    /// Registers a hook for [`ClusterSource::end_close`] to run.
    pub fn add_close_hook(&self, hook: CloseHook) {
        self.close_hooks.lock().push(hook);
    }

    /// Registers a closed producer's failures, for [`ClusterSource::end_close`] or the exit hook to report.
    pub fn add_lost_records(&self, lost: Arc<dyn LostRecords>) {
        self.lost_records.add(lost.clone());
        lost_records::check_at_exit(lost);
    }

    /// Runs the hooks of the closed clients, logs the pending lines, and reports the records that producers have lost.
    pub fn end_close(&self, py: Python<'_>, reporting: Reporting) -> PyResult<()> {
        let hooks = std::mem::take(&mut *self.close_hooks.lock());
        hooks.into_iter().try_for_each(|hook| hook(py))?;
        log::all(py)?;
        self.lost_records.report(py, reporting).map(drop)
    }
}

/// An admin client that keeps the cluster's state alive.
pub struct SourceAdmin(Arc<ClusterSource>);

impl std::ops::Deref for SourceAdmin {
    type Target = Admin;

    fn deref(&self) -> &Admin {
        &self.0.admin
    }
}

impl Drop for ClusterSource {
    fn drop(&mut self) {
        self.admin.close();
    }
}

/// Returns the exception for a client without a schema registry.
pub fn no_registry() -> PyErr {
    let message = "this operation needs a schema registry: use connect(..., schema_registry=\"http://host:8081\"), or \
         Cluster(schema_registry=True). For Avro or Protobuf without a registry, pass a schema and the format \
         \"plain-avro\" or \"plain-protobuf\"";
    errors::invalid(message)
}

fn connector(
    transport: &Arc<SourceTransport>,
    clock: &SharedClock,
    tokens: &Option<Arc<PyTokenProvider>>,
) -> PyResult<ConnectionFactory> {
    let tokens = tokens.clone().map(|tokens| tokens as Arc<dyn OAuthTokenSource>);
    Ok(ConnectionFactory {
        transport: transport.clone(),
        clock: clock.clone(),
        runtime: runtime::handle()?.clone(),
        tokens,
        security: ClientSecurity::default(),
    })
}

/// The config key for the bootstrap servers.
const SERVERS: &str = "bootstrap.servers";

/// Filters the common settings down to those that apply to a client of this scope.
fn settings_for_scope(scope: ConfigScope, config: &[(String, String)]) -> impl Iterator<Item = (&str, &str)> {
    let own = config.iter().filter(move |(name, _)| find(scope, name).is_some());
    own.map(|(name, value)| (name.as_str(), value.as_str()))
}

/// Emits each notice as a `UserWarning`.
pub fn warn(py: Python<'_>, notices: &[String]) -> PyResult<()> {
    for notice in notices {
        let text = std::ffi::CString::new(notice.as_str()).unwrap_or_default();
        PyErr::warn(py, &py.get_type::<PyUserWarning>(), &text, 1)?;
    }
    Ok(())
}

/// A running web console. It is served until it is closed, or its cluster or client is.
pub struct OpenConsole {
    /// The console's URL.
    pub url: String,
    /// The HTTP server, or `None` once the console is closed.
    pub server: Mutex<Option<ConsoleServer>>,
}

impl OpenConsole {
    /// Returns whether the console was closed.
    pub fn is_closed(&self) -> bool {
        self.server.lock().is_none()
    }
}

impl Close for OpenConsole {
    fn close(self: Arc<Self>, _within: Duration) -> CloseFuture {
        let served = self.server.lock().take();
        Box::pin(async move {
            if let Some(served) = served {
                served.close().await;
            }
        })
    }
}

/// The result of `__reduce__`: a callable that recreates the object, and its arguments.
pub type PickleReduction<'py> = (Bound<'py, PyAny>, Bound<'py, PyTuple>);

/// Implements `__reduce__` for an object that is recreated by calling `method` on a `Client`. The unpickled object
/// opens its own connections.
pub fn reduce_via_client<'py>(
    py: Python<'py>,
    source: &Arc<ClusterSource>,
    method: &str,
    name: Option<&str>,
) -> PyResult<PickleReduction<'py>> {
    let class = names::extension::Client.get(py)?;
    let client = class.call_method1("_of", (SourceHandle(source.clone()),))?;
    Ok((client.getattr(method)?, PyTuple::new(py, name)?))
}

/// The time that clients are given to flush their records and leave their groups when their cluster is closed.
pub const CLOSE_CLIENTS: Duration = Duration::from_secs(30);
