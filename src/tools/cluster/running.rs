//! Starts a node: binds its listeners, opens its logs, joins its cluster and registers its address.
//!
//! A controller-only node has no client listener, and does not register.
//!
//! Binding is a separate step ([`BoundBroker`]), because every node must know the others' controller addresses before
//! it can start.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use strandline_broker::{Broker, BrokerOptions, BrokerStartError, has_started_before};
use strandline_common::address::HostPort;
use strandline_common::clock::SharedClock;
use strandline_common::ids::NodeId;
use strandline_common::os::host_name;
use strandline_config::listener::{
    self, ConfiguredVoter, ListenerEndpoint, ListenerRole, ListenerSpec, advertised, bound,
};
use strandline_config::{ConfigError, ConfigOwner, ConfigValues, broker as key, rules, topic};
use strandline_controller::QuorumNode;
use strandline_log::dir::LOCK;
use strandline_log::fs::pinned::{DirectoryLost, PinnedDirFs};
use strandline_metadata::ApiError;
use strandline_metadata::records::BrokerEndpoint;
use strandline_metrics::Metrics;
use strandline_protocol::{ErrorCode, Str};
use strandline_security::listener::ListenerSecurity;
use strandline_security::nodes;
use strandline_server::Server;
use tokio::sync::watch;

use super::BrokerSettings;
use super::http::HttpServer;
use super::monitor::kill_on_failure;
use super::orders::Bound;
use super::owner::{DirectoryOwner, clear_stale_address};
use super::services::{Service, ServiceServer};
use crate::shared_dir::SharedDirId;

/// The backoff between attempts to bind a port that is still in use.
const REBIND_BACKOFF: Duration = Duration::from_millis(50);
/// The maximum number of bind retries.
const MAX_REBIND_RETRIES: usize = 40;

/// Why a broker failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An invalid config.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// This broker does not support the configured listeners.
    #[error("{0}")]
    Listeners(String),
    /// The address cannot be bound.
    #[error("cannot listen on {endpoint}: {source}")]
    Bind {
        /// The endpoint.
        endpoint: ListenerEndpoint,
        /// The reason.
        source: std::io::Error,
    },
    /// The cluster rejected the broker.
    #[error("{0}")]
    Join(ApiError),
    /// The broker was stopped before it joined its cluster.
    #[error("stopped before it had joined its cluster")]
    Stopped,
    /// The broker cannot be opened.
    #[error(transparent)]
    Open(#[from] BrokerStartError),
    /// An error reported by a broker subprocess.
    #[error("{message}")]
    Reported {
        /// Kafka's error code.
        code: ErrorCode,
        /// The OS error number, if any.
        errno: Option<i32>,
        /// The complete message.
        message: String,
    },
    /// The broker's process cannot be started.
    #[error("could not start its process: {0}")]
    Process(std::io::Error),
    /// The subprocess exited before it started serving.
    #[error("{0}")]
    Ended(String),
}

impl From<listener::ListenerError> for StartError {
    fn from(error: listener::ListenerError) -> StartError {
        StartError::Listeners(error.0)
    }
}

impl StartError {
    /// Returns Kafka's error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            StartError::Config(_) | StartError::Listeners(_) => ErrorCode::INVALID_CONFIG,
            StartError::Join(refusal) => refusal.code,
            StartError::Open(_) => ErrorCode::KAFKA_STORAGE_ERROR,
            StartError::Reported { code, .. } => *code,
            StartError::Bind { .. } | StartError::Stopped | StartError::Process(_) | StartError::Ended(_) => {
                ErrorCode::UNKNOWN_SERVER_ERROR
            }
        }
    }

    /// Returns the OS error number, if any.
    pub fn errno(&self) -> Option<i32> {
        match self {
            StartError::Bind { source, .. } | StartError::Process(source) => source.raw_os_error(),
            StartError::Reported { errno, .. } => *errno,
            _ => None,
        }
    }
}

/// A broker with bound listeners that has not started yet.
#[derive(Debug)]
pub struct BoundBroker {
    settings: BrokerSettings,
    properties: Arc<ConfigValues>,
    /// The client listeners, in the order of `listeners`. Empty for a controller-only node.
    client_listeners: Vec<Server>,
    controller_listener: Option<Server>,
    http: Option<HttpServer>,
    registry: Option<ServiceServer>,
    catalog: Option<ServiceServer>,
}

impl BoundBroker {
    /// Like [`BoundBroker::bind`], but retries while the port is in use, as it may be right after a restart.
    pub(super) async fn bind_with_retry(settings: &BrokerSettings) -> Result<BoundBroker, StartError> {
        for _ in 0..MAX_REBIND_RETRIES {
            match BoundBroker::bind(settings.clone()).await {
                Err(StartError::Bind { source, .. }) if source.kind() == std::io::ErrorKind::AddrInUse => {
                    settings.socket_clock.sleep(REBIND_BACKOFF).await;
                }
                bound => return bound,
            }
        }
        BoundBroker::bind(settings.clone()).await
    }

    /// Returns the bound addresses of all listeners.
    pub(super) fn bound_addresses(&self) -> Bound {
        let controller = self.controller_address();
        Bound {
            id: self.id(),
            listeners: self.listeners(),
            ports: self.client_listeners.iter().map(Server::address).chain(controller).map(|at| at.port()).collect(),
            controller: controller.map(|address| (address.ip().to_string(), address.port())),
            http: self.http.as_ref().map(HttpServer::advertised),
            registry: self.registry.as_ref().map(ServiceServer::advertised),
            catalog: self.catalog.as_ref().map(ServiceServer::advertised),
        }
    }

    /// Checks the settings and binds their listeners.
    ///
    /// # Errors
    /// [`StartError::Config`], [`StartError::Listeners`], [`StartError::Bind`].
    pub async fn bind(settings: BrokerSettings) -> Result<BoundBroker, StartError> {
        let (properties, notices) = ConfigValues::broker(settings.properties.iter().map(|(key, value)| (key, value)))?;
        for notice in notices {
            tracing::info!("{notice}");
        }
        if !settings.unknown_keys.is_empty() {
            tracing::warn!(keys = settings.unknown_keys.join(","), "ignoring unknown keys in the properties file");
        }

        let warnings = nodes::review(&properties, settings.socket_clock.now());
        for warning in warnings.map_err(|error| StartError::Listeners(error.0))? {
            tracing::warn!("{warning}");
        }

        #[cfg(target_os = "linux")]
        let settings = super::owner_only::restrict(settings);

        let properties = Arc::new(properties);
        let listeners = bound(&properties, ListenerRole::Client)?;
        let mut clients = Vec::new();
        for spec in &listeners {
            clients.push(bind(&settings, &properties, spec.clone()).await?);
        }

        let has_quorum_config =
            !listener::voters(&properties)?.is_empty() || !listener::bootstrap_servers(&properties)?.is_empty();
        let controller_specs = bound(&properties, ListenerRole::Controller)?;
        let controllers = match controller_specs.as_slice() {
            // A broker-only node needs none, because it fetches the metadata.
            [] if has_quorum_config && listener::has_role(&properties, "controller") => {
                Some(bind_implicit_controller_listener(&settings, &properties).await?)
            }
            [] => None,
            [spec] => Some(bind(&settings, &properties, spec.clone()).await?),
            several => {
                let count = several.len();
                let message = format!("{count} listeners are in controller.listener.names: there can be only one");
                return Err(StartError::Listeners(message));
            }
        };

        let http = HttpServer::bind(&settings).await?;
        let registry = ServiceServer::bind(Service::SchemaRegistry, &settings, &properties, &clients).await?;
        let catalog = ServiceServer::bind(Service::IcebergCatalog, &settings, &properties, &clients).await?;
        Ok(BoundBroker {
            settings,
            properties,
            client_listeners: clients,
            controller_listener: controllers,
            http,
            registry,
            catalog,
        })
    }

    /// `node.id`
    pub fn id(&self) -> NodeId {
        rules::node_id(&self.properties)
    }

    /// Returns the address of the first client listener, or of the controller listener on a controller-only node.
    pub fn address(&self) -> SocketAddr {
        address(&self.client_listeners, &self.controller_listener)
    }

    /// Returns the address of the controller listener, if the node has one.
    pub fn controller_address(&self) -> Option<SocketAddr> {
        self.controller_listener.as_ref().map(Server::address)
    }

    /// Returns `listeners`, with the ports that were bound.
    fn listeners(&self) -> String {
        let endpoint = |server: &Server| {
            ListenerEndpoint { port: server.address().port(), ..server.spec().endpoint.clone() }.to_string()
        };
        // Omit an implicit controller listener, which gets a new port at each startup.
        let has_controllers = bound(&self.properties, ListenerRole::Controller).is_ok_and(|specs| !specs.is_empty());
        let controllers = if has_controllers { self.controller_listener.as_ref() } else { None };
        self.client_listeners.iter().chain(controllers).map(endpoint).collect::<Vec<_>>().join(",")
    }

    /// Starts the broker on the current tokio runtime, and returns once it serves requests and can lead partitions.
    /// `voters` are the cluster's initial voters. If there are none, the broker is its own controller.
    ///
    /// # Errors
    /// [`StartError::Open`], [`StartError::Join`], [`StartError::Listeners`].
    pub async fn start(self, voters: Vec<QuorumNode>) -> Result<RunningBroker, StartError> {
        self.start_unless(std::future::pending(), voters).await
    }

    /// Like [`BoundBroker::start`], but aborts if `stopped` completes before the broker has joined its cluster.
    async fn start_unless(
        self,
        stopped: impl Future<Output = ()>,
        voters: Vec<QuorumNode>,
    ) -> Result<RunningBroker, StartError> {
        let BoundBroker { settings, properties, client_listeners, controller_listener, http, registry, catalog } = self;
        let controller_endpoint =
            controller_listener.as_ref().map(|server| advertised_controller(&properties, server)).transpose()?;
        // Checked first, because opening a data directory in an object store stops its current broker.
        // A controller-only node has no client endpoints.
        let endpoints = if client_listeners.is_empty() {
            Vec::new()
        } else {
            advertised_endpoints(&properties, &client_listeners).map_err(StartError::Listeners)?
        };

        clear_stale_address(&properties);
        // A data directory in an object store is never locked through this file system, so it is not pinned.
        let root = rules::data_dirs(&properties).into_iter().next().unwrap_or_default();
        let data_dir = PinnedDirFs::new(settings.data_file_system(), Path::new(&root), LOCK);
        let options = broker_options(&settings, &properties, &data_dir, controller_endpoint.clone(), voters);
        let opening = Broker::open(options);

        let mut stopped = std::pin::pin!(stopped);
        let broker = tokio::select! {
            broker = opening => broker?,
            // An object store may be unavailable for minutes.
            () = &mut stopped, if settings.is_in_bucket() => return Err(StartError::Stopped),
        };
        data_dir.watch_for_overwrite();

        let address = address(&client_listeners, &controller_listener);
        let http_address = http.as_ref().map(HttpServer::address);
        if let Some(http) = http {
            http.start(&broker, &settings, &client_listeners, &endpoints);
        }
        if let Some(controller_listener) = controller_listener {
            controller_listener.start(broker.clone(), settings.socket_clock.clone());
        } else if !listener::has_role(&properties, "controller") {
            broker.node().shutdown.spawn(open_fallback_listener(broker.clone(), settings.clone(), properties.clone()));
        }

        if client_listeners.is_empty() {
            broker.start_clock_checks();
            let HostPort { host, port } = controller_endpoint.unwrap_or_default();
            let advertised = vec![HostPort::new(if host.is_empty() { host_name() } else { host }, port)];
            return Ok(RunningBroker::new(broker, data_dir, settings.socket_clock, address, http_address, advertised));
        }

        let advertised =
            endpoints.iter().map(|endpoint| HostPort::new(endpoint.host.to_string(), endpoint.port)).collect();
        let plaintext = listener::SecurityProtocol::Plaintext.code();
        let is_plaintext = endpoints.first().is_some_and(|endpoint| endpoint.security_protocol == plaintext);
        let joined = join_cluster(&broker, endpoints, stopped).await;
        if let Err(error) = joined.and_then(|()| check_listeners(&broker, &client_listeners)) {
            let hands_over = false;
            broker.stop(hands_over).await?;
            return Err(error);
        }

        let schema_registry_url = registry.as_ref().map(ServiceServer::url);
        for service in registry.into_iter().chain(catalog) {
            service.start(&broker, &settings);
        }

        // Serve clients only after joining, because the earlier metadata may be stale and other brokers may have taken
        // over its partitions. Requests that arrive earlier wait.
        for server in client_listeners {
            server.start(broker.clone(), settings.socket_clock.clone());
        }
        broker.create_first_topics(settings.first_topics).await;

        let running = RunningBroker {
            schema_registry_url,
            ..RunningBroker::new(broker, data_dir, settings.socket_clock, address, http_address, advertised)
        };
        running.directory_owner(is_plaintext, settings.shared_dir).publish(&properties);
        Ok(running)
    }
}

/// Returns the address of the first client listener, or else of the controller listener. Config validation guarantees
/// that one of them exists.
fn address(clients: &[Server], controllers: &Option<Server>) -> SocketAddr {
    let server = clients.first().or(controllers.as_ref());
    server.map_or_else(|| SocketAddr::from(([0, 0, 0, 0], 0)), Server::address)
}

async fn bind(settings: &BrokerSettings, properties: &ConfigValues, spec: ListenerSpec) -> Result<Server, StartError> {
    let endpoint = spec.endpoint.clone();
    let security = ListenerSecurity::from_config(properties, &spec).map_err(|error| StartError::Listeners(error.0))?;
    if spec.role == ListenerRole::Controller || !has_started_before(properties, &*settings.file_system) {
        security.check(&spec).map_err(|error| StartError::Listeners(error.0))?;
    }
    Server::bind(&settings.transport, spec, security).await.map_err(|source| StartError::Bind { endpoint, source })
}

/// Binds a controller listener that is not in `listeners` to a free port.
async fn bind_implicit_controller_listener(
    settings: &BrokerSettings,
    properties: &ConfigValues,
) -> Result<Server, StartError> {
    let listeners = bound(properties, ListenerRole::Client)?;
    let host = listeners.first().map(|spec| spec.endpoint.host.clone()).unwrap_or_default();
    let names = properties.get(key::CONTROLLER_LISTENER_NAMES);
    let name = names.first().map_or_else(|| "CONTROLLER".to_owned(), |name| name.to_ascii_uppercase());
    let protocol = listener::protocol_of(properties, &name)?;

    let endpoint = ListenerEndpoint { name, host, port: 0 };
    bind(settings, properties, ListenerSpec { endpoint, role: ListenerRole::Controller, protocol }).await
}

/// Opens a controller listener on a broker-only node, if it turns out to be a voter.
async fn open_fallback_listener(broker: Arc<Broker>, settings: BrokerSettings, properties: Arc<ConfigValues>) {
    let opening = async {
        broker.controller().fallback_listener_needed().await;
        let server = bind_implicit_controller_listener(&settings, &properties).await?;
        let address = advertised_controller(&properties, &server)?;
        let port = address.port;
        server.start(broker.clone(), settings.socket_clock.clone());
        broker.controller().set_fallback_listener(address);
        Ok::<u16, StartError>(port)
    };

    match broker.node().shutdown.unless_begun(opening).await {
        Some(Ok(port)) => tracing::info!(port, "opened a controller listener, because this node is still a voter"),
        Some(Err(error)) => {
            tracing::error!(%error, "cannot open a controller listener, which this node needs until its vote is removed");
        }
        None => {}
    }
}

/// A running broker. Call [`RunningBroker::stop`] to shut it down.
#[derive(Debug)]
pub struct RunningBroker {
    broker: Arc<Broker>,
    data_dir: Arc<PinnedDirFs>,
    address: SocketAddr,
    http_address: Option<SocketAddr>,
    advertised: Vec<String>,
    schema_registry_url: Option<String>,
    exit_reason: watch::Receiver<Option<String>>,
}

impl RunningBroker {
    /// Wraps a broker that is already serving, and starts its failure monitor.
    fn new(
        broker: Arc<Broker>,
        data_dir: Arc<PinnedDirFs>,
        clock: SharedClock,
        address: SocketAddr,
        http_address: Option<SocketAddr>,
        advertised: Vec<HostPort>,
    ) -> RunningBroker {
        let advertised = advertised.iter().map(HostPort::to_string).collect();

        let died = kill_on_failure(&broker, data_dir.clone(), clock);
        let running = RunningBroker {
            broker,
            data_dir,
            address,
            http_address,
            advertised,
            schema_registry_url: None,
            exit_reason: died,
        };

        let node = running.broker.node();
        let at = running.bootstrap_servers();
        tracing::info!(node = node.id, at, cluster = %node.cluster_id, version = env!("CARGO_PKG_VERSION"), "node is ready");
        running
    }

    /// Returns the record that tells other processes how to reach this broker.
    fn directory_owner(&self, is_plaintext: bool, shared_dir: Option<SharedDirId>) -> DirectoryOwner {
        DirectoryOwner {
            process: std::process::id().to_string(),
            bootstrap_servers: self.bootstrap_servers(),
            is_plaintext,
            schema_registry: self.schema_registry_url.clone(),
            shared_dir,
            network: Some(super::owner::network_identity()),
        }
    }

    /// Binds and starts a broker on the current tokio runtime, and returns once it serves requests. The initial voters
    /// come from `controller.quorum.voters` or from the bootstrap servers. With neither, the broker is its own
    /// controller.
    ///
    /// # Errors
    /// The errors of [`BoundBroker::bind`] and [`BoundBroker::start`].
    pub async fn start(settings: BrokerSettings) -> Result<RunningBroker, StartError> {
        RunningBroker::start_unless(std::future::pending(), settings).await
    }

    /// Like [`RunningBroker::start`], but aborts if `stopped` completes before the broker has joined its cluster.
    ///
    /// # Errors
    /// [`StartError::Stopped`], and the errors of [`RunningBroker::start`].
    pub async fn start_unless(
        stopped: impl Future<Output = ()>,
        settings: BrokerSettings,
    ) -> Result<RunningBroker, StartError> {
        let bound = BoundBroker::bind(settings).await?;
        let voters = listener::voters(&bound.properties)?;
        let voters = voters.into_iter().map(|ConfiguredVoter { id, address: HostPort { host, port } }| QuorumNode {
            id,
            host,
            port,
            ..Default::default()
        });
        let voters = voters.collect();
        bound.start_unless(stopped, voters).await
    }

    /// Returns the bound address of the first client listener, or of the controller listener on a controller-only node.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Tells the operator that topics grow without bound, unless a limit is set or the node stores no topics.
    pub fn log_unlimited_retention(&self) {
        let values = self.broker().node().values();
        if !listener::has_role(&values, "broker") {
            return;
        }

        let (defaults, _) = ConfigValues::stored(ConfigOwner::topic(""), values, std::iter::empty::<(&str, &str)>());
        if defaults.get(topic::RETENTION_MS) < 0 && defaults.get(topic::RETENTION_BYTES) < 0 {
            tracing::info!(
                "records are kept without a limit, until the disk is full: set log.retention.hours or \
                 log.retention.bytes for all topics, or retention.ms for one"
            );
        }
    }

    /// Returns the address of the HTTP server, if enabled.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http_address
    }

    /// Returns the `host:port` for a client's `bootstrap.servers`, or for `bootstrap.controllers` on a controller-only
    /// node.
    pub fn bootstrap_servers(&self) -> String {
        self.advertised.first().cloned().unwrap_or_default()
    }

    /// Returns the advertised `host:port` of each client listener, or of the controller listener on a controller-only
    /// node.
    pub fn advertised(&self) -> &[String] {
        &self.advertised
    }

    /// Returns the URL of the schema registry, if enabled.
    pub fn schema_registry_url(&self) -> Option<&str> {
        self.schema_registry_url.as_deref()
    }

    /// Returns the underlying broker.
    pub fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// Checks that the data directory is still in place.
    pub(super) fn check_data_dir(&self) -> Result<(), DirectoryLost> {
        self.data_dir.check()
    }

    /// Returns the reason for the broker's unexpected exit, or `None` if it has not failed.
    pub fn exit_reason(&self) -> Option<String> {
        self.exit_reason.borrow().clone()
    }

    /// Waits for an unexpected exit, and returns the reason. Returns `None` if the broker is stopped or killed first.
    pub fn wait_for_unexpected_exit(&self) -> impl Future<Output = Option<String>> + Send + use<> {
        let mut died = self.exit_reason.clone();
        async move { died.wait_for(Option::is_some).await.ok().and_then(|death| death.clone()) }
    }

    /// Stops the broker cleanly: it hands over its partitions, answers pending requests, closes all logs, and records
    /// the clean shutdown.
    ///
    /// # Errors
    /// An error if a log cannot be closed.
    pub async fn stop(self) -> Result<(), BrokerStartError> {
        self.shut_down(true).await
    }

    /// Like [`RunningBroker::stop`], but does not hand over partitions. Use this when the whole cluster is stopping.
    ///
    /// # Errors
    /// An error if a log cannot be closed.
    pub async fn stop_with_all(self) -> Result<(), BrokerStartError> {
        self.shut_down(false).await
    }

    /// Stops the broker. With `hands_over`, it first hands its partitions over to other brokers.
    async fn shut_down(self, hands_over: bool) -> Result<(), BrokerStartError> {
        // A clean stop would flush to an object store, which may be inside the lost directory.
        if let Err(loss) = self.check_data_dir() {
            self.broker.kill().await;
            return Err(loss.into());
        }

        // Log any corruption found since the last heartbeat.
        for replica in self.broker.replicas().damaged() {
            replica.report();
        }

        self.broker.stop(hands_over).await?;
        tracing::info!(node = self.broker.node().id, "node has stopped");
        Ok(())
    }

    /// Kills the broker as `kill -9` would, without completing requests, closing logs or recording a clean shutdown.
    pub async fn kill(self) {
        self.broker.kill().await;
    }
}

/// Returns the advertised address of the controller listener. Host names are not resolved, because certificates and
/// Kerberos principals contain the name, and its IP address may change. The host is empty for a wildcard listener.
fn advertised_controller(properties: &ConfigValues, server: &Server) -> Result<HostPort, StartError> {
    Ok(listener::advertised_controller(properties, &server.spec().endpoint.host, server.address().port())?)
}

/// Returns the endpoints to advertise: `advertised.listeners`, or else the bound listeners, with port 0 and wildcard
/// hosts replaced by real values. An unadvertised listener is usable only by clients that already know its address.
fn advertised_endpoints(properties: &ConfigValues, clients: &[Server]) -> Result<Vec<BrokerEndpoint>, String> {
    let advertised = advertised(properties)?;
    let mut endpoints = Vec::new();
    for server in clients {
        let bound = server.spec();
        let Some(endpoint) = advertised.iter().find(|advertised| advertised.name == bound.endpoint.name) else {
            continue;
        };

        let port = if endpoint.port == 0 { server.address().port() } else { endpoint.port };
        let is_wildcard = endpoint.host.is_empty() || endpoint.host == "0.0.0.0" || endpoint.host == "::";
        // An explicitly advertised `0.0.0.0` or `::` is an error. Any other wildcard becomes this machine's name.
        let host = match (is_wildcard, properties.is_set(key::ADVERTISED_LISTENERS)) {
            (true, true) if !endpoint.host.is_empty() => {
                return Err(format!(
                    "advertised.listeners contains {}: it must be an address that clients can connect to",
                    endpoint.host
                ));
            }
            (true, _) => host_name(),
            (false, _) => endpoint.host.clone(),
        };

        endpoints.push(BrokerEndpoint {
            name: Str::from(endpoint.name.as_str()),
            host: Str::from(host),
            port,
            security_protocol: bound.protocol.code(),
        });
    }

    if endpoints.is_empty() {
        return Err("advertised.listeners must include at least one of the configured listeners".to_owned());
    }
    Ok(endpoints)
}

/// Returns the options for opening the broker that `settings` describes.
fn broker_options(
    settings: &BrokerSettings,
    properties: &Arc<ConfigValues>,
    data_dir: &Arc<PinnedDirFs>,
    controller_listener: Option<HostPort>,
    voters: Vec<QuorumNode>,
) -> BrokerOptions {
    BrokerOptions {
        properties: properties.clone(),
        clock: settings.clock.clone(),
        socket_clock: settings.socket_clock.clone(),
        transport: settings.transport.clone(),
        metrics: if settings.has_metrics { Metrics::counting() } else { Metrics::default() },
        file_system: data_dir.clone(),
        is_durable: settings.durable,
        cluster_id: settings.cluster_id.clone(),
        controller_listener,
        voters,
        iceberg_sink_factory: Some(strandline_iceberg_sink::PROVIDER),
        object_store: None,
    }
}

/// Applies the broker's dynamic configs to its client listeners, and checks the listeners and certificates. The dynamic
/// configs are known only after the broker has joined.
fn check_listeners(broker: &Arc<Broker>, clients: &[Server]) -> Result<(), StartError> {
    for server in clients {
        server.reload_security(&broker.node().values());
    }

    let checked = clients.iter().try_for_each(Server::check).and_then(|()| broker.check_certificates());
    checked.map_err(|error| StartError::Listeners(error.0))
}

/// Registers the broker with the cluster. Fails early if the node is superseded, a task panics, or `stopped` completes.
async fn join_cluster(
    broker: &Arc<Broker>,
    endpoints: Vec<BrokerEndpoint>,
    stopped: impl Future<Output = ()>,
) -> Result<(), StartError> {
    tokio::select! {
        joined = broker.join(endpoints) => joined.map_err(StartError::Join),
        Some(reason) = broker.controller().wait_until_superseded() => {
            Err(StartError::Join(ApiError::new(ErrorCode::INCONSISTENT_VOTER_SET, reason)))
        }
        cause = broker.node().shutdown.supervisor().failed() => Err(BrokerStartError::Panicked(cause).into()),
        () = stopped => Err(StartError::Stopped),
    }
}
