//! A node's HTTP server, which serves metrics, health checks and the console.
//!
//! | path | response |
//! |---|---|
//! | `/metrics` | all metrics, in the Prometheus text format |
//! | `/healthz` | 200 as long as the process responds |
//! | `/readyz` | 200 if the node has no severe problem, otherwise 503; one line per problem |
//! | `/readyz/in-sync` | 200 if the node has caught up since its startup and has no severe problem of its own, otherwise 503 |
//! | `/` | the [`console`](strandline_console), for the clients that could also use a Kafka listener without a login |
//!
//! The server starts before the node joins its cluster, so that `/readyz` can report what the node is waiting for, and
//! stops with the node. It runs on dedicated threads, because appends run on the broker's threads and a hung disk can
//! block all of them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::extract::State;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use strandline_admin::Admin;
use strandline_broker::Broker;
use strandline_client::ConnectionFactory;
use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;
use strandline_common::supervisor::Supervisor;
use strandline_common::transport::{self, BoxStream, SharedTransport, Transport, TransportListener};
use strandline_config::listener::{self, ListenerEndpoint, SecurityProtocol};
use strandline_config::{ConfigScope, ConfigValues, broker as key};
use strandline_console as console;
use strandline_console::clients::PushedMetrics;
use strandline_console::control::ControlFuture;
use strandline_console::http;
use strandline_metadata::records::BrokerEndpoint;
use strandline_metrics::samples::{MetricSample, MetricSamples};
use strandline_metrics::text::{ExpositionFormat, encode};
use strandline_protocol::messages::describe_cluster::HealthProblem;
use strandline_registry::client::RegistryClient;
use strandline_registry::client::settings::Settings;
use strandline_security::ClientSecurity;
use strandline_server::Server;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use super::BrokerSettings;
use super::running::StartError;
use super::service_login::shares_address;

/// How long in-flight responses may take after shutdown starts.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// An HTTP server that is bound but not serving yet.
#[derive(Debug)]
pub(super) struct HttpServer {
    listener: Box<dyn TransportListener>,
    endpoint: ListenerEndpoint,
    address: SocketAddr,
    runtime: HttpRuntime,
}

/// The server's dedicated runtime. Unlike a plain runtime, it can be dropped inside a task.
#[derive(Debug)]
struct HttpRuntime {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl HttpRuntime {
    fn new() -> io::Result<HttpRuntime> {
        let runtime = Builder::new_multi_thread().worker_threads(2).thread_name("http").enable_all().build()?;
        Ok(HttpRuntime { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }
}

impl Drop for HttpRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl HttpServer {
    /// Binds the configured HTTP address. Returns `None` if no address is configured.
    ///
    /// # Errors
    /// [`StartError::Listeners`] if the address is invalid, or [`StartError::Bind`].
    pub(super) async fn bind(settings: &BrokerSettings) -> Result<Option<HttpServer>, StartError> {
        let Some(text) = &settings.http_address else { return Ok(None) };
        let endpoint = listener::parse(&format!("HTTP://{text}")).map_err(|_| {
            StartError::Listeners(format!(
                "{text:?} is not a valid HTTP address: it must be HOST:PORT, as in 127.0.0.1:9644"
            ))
        })?;
        let bound = HttpServer::bind_endpoint(settings.transport.clone(), endpoint.clone()).await;
        bound.map(Some).map_err(|source| StartError::Bind { endpoint, source })
    }

    async fn bind_endpoint(transport: SharedTransport, endpoint: ListenerEndpoint) -> io::Result<HttpServer> {
        let runtime = HttpRuntime::new()?;
        let mut binding = transport.bind(&endpoint.host, endpoint.port);
        // A socket registers with the runtime that is current when it is created, so poll inside the HTTP runtime.
        let listener = std::future::poll_fn(|context| {
            let _entered = runtime.handle.enter();
            binding.as_mut().poll(context)
        })
        .await?;
        Ok(HttpServer { address: listener.local_addr()?, listener, endpoint: endpoint.clone(), runtime })
    }

    /// Returns the bound address.
    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the configured host with the port that was actually bound.
    pub(super) fn advertised(&self) -> String {
        let advertised = ListenerEndpoint { port: self.address.port(), ..self.endpoint.clone() }.to_string();
        advertised.trim_start_matches("HTTP://").to_owned()
    }

    /// Serves requests until the node starts to shut down. `clients` are the node's client listeners, and `advertised`
    /// are their advertised addresses.
    pub(super) fn start(
        self,
        broker: &Arc<Broker>,
        settings: &BrokerSettings,
        clients: &[Server],
        advertised: &[BrokerEndpoint],
    ) {
        let shutdown = broker.node().shutdown.clone();
        let clock = settings.socket_clock.clone();

        let pages = match open_listener(broker, clients).and_then(|open| admin_client(settings, open, advertised)) {
            Some(admin) => {
                let pushed = Arc::new(Pushed(broker.node().id, Arc::downgrade(broker)));
                let registry = registry_client(broker, settings);
                let options = console::Options { pushed: Some(pushed), registry, ..console::Options::default() };
                let pages = http::only_from_here(console::router(admin, options), vec![self.endpoint.host.clone()]);

                let plaintext = clients.iter().filter(|server| server.spec().protocol == SecurityProtocol::Plaintext);
                if shares_address(self.address.ip(), plaintext) {
                    pages
                } else {
                    http::only_on_loopback(pages, LOOPBACK_ONLY)
                }
            }
            None => Router::new().fallback(async || (StatusCode::NOT_FOUND, NEEDS_LOGIN)),
        };

        let isolation = middleware::from_fn_with_state(shutdown.supervisor().clone(), isolate_panics);
        let router = router(&Arc::downgrade(broker)).merge(pages).layer(isolation);
        tracing::info!(node = broker.node().id, at = %self.address, "serving metrics and health checks over HTTP");

        let server_shutdown = shutdown.clone();
        let drain_shutdown = shutdown.clone();
        let handle = self.runtime.handle.clone();
        let _entered = handle.enter();
        shutdown.spawn(async move {
            // The task owns the HTTP runtime, which keeps it alive until serving ends.
            let _runtime = self.runtime;
            let serving =
                http::serve(self.listener, clock.clone(), router, async move { server_shutdown.begun().await });
            let drain_timeout = async {
                drain_shutdown.begun().await;
                clock.sleep(DRAIN_TIMEOUT).await;
            };
            tokio::select! {
                served = serving => {
                    if let Err(error) = served {
                        tracing::error!(%error, "the HTTP server has failed");
                    }
                }
                () = drain_timeout => {}
            }
        });
    }
}

/// Logs and counts a panic in a request handler, and responds with status 500.
async fn isolate_panics(
    State(supervisor): State<Supervisor>,
    request: Request,
    next: Next,
) -> Result<Response, StatusCode> {
    supervisor.isolate(Box::pin(next.run(request))).await.ok_or(StatusCode::INTERNAL_SERVER_ERROR)
}

const NEEDS_LOGIN: &str = "the console is disabled because this node requires authentication: run `strandline console \
                           HOST:PORT --command-config FILE`\n";

const LOOPBACK_ONLY: &str = "the console accepts only local clients, because no plaintext Kafka listener shares its \
                             address: to serve it anyway, run `strandline console HOST:PORT --http HOST:PORT`\n";

/// Returns a listener that requires neither authentication nor authorization. Without such a listener the console is
/// disabled, because it would expose records to unauthorized users.
fn open_listener<'a>(broker: &Broker, clients: &'a [Server]) -> Option<&'a Server> {
    if !broker.node().values().get(key::AUTHORIZER_CLASS_NAME).is_empty() {
        return None;
    }
    clients.iter().find(|server| server.spec().protocol == SecurityProtocol::Plaintext)
}

/// Returns a listener's address, replacing a wildcard IP with loopback.
fn local_address(listener: &Server) -> SocketAddr {
    let address = listener.address();
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => (Ipv4Addr::LOCALHOST, address.port()).into(),
        IpAddr::V6(ip) if ip.is_unspecified() => (Ipv6Addr::LOCALHOST, address.port()).into(),
        _ => address,
    }
}

/// A transport that redirects this node's advertised address to its local address. The advertised address may be
/// reachable only from elsewhere, such as a container network.
#[derive(Debug)]
struct Direct {
    inner: SharedTransport,
    advertised: Option<BrokerEndpoint>,
    local: HostPort,
}

impl Transport for Direct {
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> transport::IoFuture<'a, Box<dyn TransportListener>> {
        self.inner.bind(host, port)
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> transport::IoFuture<'a, BoxStream> {
        if self.advertised.as_ref().is_some_and(|endpoint| *endpoint.host == *host && endpoint.port == port) {
            self.inner.connect(&self.local.host, self.local.port)
        } else {
            self.inner.connect(host, port)
        }
    }
}

/// Returns a client for the node's own schema registry, if the registry listens on a fixed plaintext port.
fn registry_client(broker: &Broker, settings: &BrokerSettings) -> Option<Arc<RegistryClient>> {
    let spec = listener::schema_registry(&broker.node().values()).ok()??;
    let url = (spec.protocol == SecurityProtocol::Plaintext && spec.endpoint.port != 0).then(|| spec.url())?;
    let found = Settings::from_config([("url", url.as_str())], &[]).ok()??;
    Some(Arc::new(RegistryClient::new(found, settings.transport.clone(), settings.socket_clock.clone())))
}

/// Returns an admin client for the console. The client connects lazily, when the page is first opened.
fn admin_client(settings: &BrokerSettings, open_listener: &Server, advertised: &[BrokerEndpoint]) -> Option<Admin> {
    let address = local_address(open_listener);
    let direct = Direct {
        inner: settings.transport.clone(),
        advertised: advertised.iter().find(|endpoint| *endpoint.name == *open_listener.spec().endpoint.name).cloned(),
        local: address.into(),
    };

    let connector = ConnectionFactory {
        transport: Arc::new(direct),
        clock: settings.socket_clock.clone(),
        runtime: Handle::current(),
        tokens: None,
        security: ClientSecurity::default(),
    };

    let servers = address.to_string();
    let configs = [("bootstrap.servers", servers.as_str()), ("default.api.timeout.ms", "10000")];
    let (values, _) = ConfigValues::client(ConfigScope::Admin, configs).ok()?;
    Admin::new(connector, &values).ok()
}

/// A weak reference to the broker, so that a slow HTTP client cannot keep a stopped broker's data directory locked.
type WeakBroker = Weak<Broker>;

/// Supplies the console with the metrics that clients have pushed to this node.
#[derive(Debug)]
struct Pushed(NodeId, WeakBroker);

impl PushedMetrics for Pushed {
    fn samples(&self) -> ControlFuture<'_, Vec<(NodeId, Vec<MetricSample>)>> {
        let samples = self.1.upgrade().map(|broker| (self.0, broker.client_metrics().all().collect()));
        Box::pin(async { Vec::from_iter(samples) })
    }
}

fn router(broker: &WeakBroker) -> Router {
    let broker_runtime = Handle::current();
    // Unlike the console, these routes accept any `Host`, because scrapers use names that the node does not know, such
    // as a service name.
    Router::new()
        .route(
            "/metrics",
            get(move |broker: State<WeakBroker>, headers: HeaderMap| metrics(broker, headers, broker_runtime.clone())),
        )
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .route("/readyz/in-sync", get(in_sync))
        .with_state(broker.clone())
}

async fn metrics(State(broker): State<WeakBroker>, headers: HeaderMap, broker_runtime: Handle) -> Response {
    let Some(broker) = broker.upgrade() else { return stopping_response() };
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    let format = ExpositionFormat::accepted(accept);

    // Full collection can block on the disk. If the disk stalls, respond with the metrics that are available.
    let samples = tokio::select! {
        biased;
        samples = broker.metrics_once_disk_stalls() => Some(samples),
        samples = collect_metrics(broker.clone(), &broker_runtime) => samples,
    };
    let Some(samples) = samples else { return stopping_response() };

    // Encoding can be slow for a large cluster, so keep it off the HTTP threads.
    match broker.node().shutdown.blocking(move || encode(&samples, format)).await {
        Some(text) => ([(CONTENT_TYPE, format.content_type())], text).into_response(),
        None => stopping_response(),
    }
}

/// Collects all metrics on the broker's runtime, because collection can block on the disk. Returns `None` if the broker
/// stops.
async fn collect_metrics(broker: Arc<Broker>, broker_runtime: &Handle) -> Option<MetricSamples> {
    let (mut sender, receiver) = oneshot::channel();
    let shutdown = broker.node().shutdown.clone();
    let supervisor = shutdown.supervisor().clone();

    let collecting = async move {
        tokio::select! {
            biased;
            // The request was cancelled, or answered without these metrics.
            () = sender.closed() => {}
            samples = supervisor.isolate(broker.metrics()) => drop(sender.send(samples)),
        }
    };
    {
        let _entered = broker_runtime.enter();
        shutdown.spawn(collecting);
    }

    receiver.await.ok().flatten()
}

async fn ready(State(broker): State<WeakBroker>) -> Response {
    let Some(broker) = broker.upgrade() else { return stopping_response() };
    let problems = broker.health().problems;
    let line =
        |problem: &HealthProblem| format!("{}{}\n", if problem.is_severe { "" } else { "warning: " }, problem.text);
    let lines: String = problems.iter().map(line).collect();

    if problems.iter().any(|problem| problem.is_severe) {
        (StatusCode::SERVICE_UNAVAILABLE, lines).into_response()
    } else {
        let catching_up = broker.catching_up().map(|text| format!("warning: {text}\n")).unwrap_or_default();
        format!("ready\n{lines}{catching_up}").into_response()
    }
}

async fn in_sync(State(broker): State<WeakBroker>) -> Response {
    let Some(broker) = broker.upgrade() else { return stopping_response() };
    let reasons = broker.out_of_sync_reasons();
    if reasons.is_empty() {
        "in sync\n".into_response()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n") + "\n").into_response()
    }
}

fn stopping_response() -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, "the node is stopping\n").into_response()
}
