//! The HTTP servers of a broker's services, protected like its listeners: with their TLS, users and certificates.
//!
//! [`Service`] lists the services. Each has a listener key of its own.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Router;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, DefaultBodyLimit, State};
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, Method, Uri};
use axum::response::Response;
use axum::serve::IncomingStream;
use bytes::Bytes;
use parking_lot::Mutex;
use strandline_broker::Broker;
use strandline_common::clock::SharedClock;
use strandline_common::principal::Principal;
use strandline_common::shutdown::Shutdown;
use strandline_common::transport::{BoxStream, Listener};
use strandline_config::Values;
use strandline_config::listener::{self, Endpoint, ListenerSpec};
use strandline_console::http;
use strandline_security::listener::{ListenerSecurity, Logins};
use tokio::sync::mpsc;

use super::BrokerSettings;
use super::running::StartError;
use super::{iceberg_catalog, schema_registry};

/// How long a handshake may take.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// The delay before the next connection is accepted if the system refused one.
const RETRY: Duration = Duration::from_millis(100);
/// How long responses may take after the node has begun to stop.
const DRAIN: Duration = Duration::from_secs(2);
/// How long a connection's login is remembered: its password may change, and its token may expire.
const REMEMBERED: Duration = Duration::from_secs(60);
/// The largest request.
const MAX_BODY: usize = 16 << 20;

/// What a server is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    /// `schema.registry.listener`
    SchemaRegistry,
    /// `iceberg.catalog.listener`
    IcebergCatalog,
}

impl Service {
    fn name(self) -> &'static str {
        match self {
            Service::SchemaRegistry => "schema registry",
            Service::IcebergCatalog => "catalog of tables",
        }
    }

    fn listener(self, properties: &Values) -> Result<Option<ListenerSpec>, String> {
        match self {
            Service::SchemaRegistry => listener::schema_registry(properties),
            Service::IcebergCatalog => listener::iceberg_catalog(properties),
        }
    }

    /// Returns an error for a client.
    fn refuse(self, status: u16, sentence: &str, headers: &HeaderMap) -> Response {
        match self {
            Service::SchemaRegistry => schema_registry::refuse(status, sentence, headers),
            Service::IcebergCatalog => iceberg_catalog::refuse(status, sentence),
        }
    }

    async fn answer(self, broker: &Broker, request: HttpRequest<'_>, client: (&Principal, IpAddr)) -> Response {
        match self {
            Service::SchemaRegistry => schema_registry::answer(broker, request, client).await,
            Service::IcebergCatalog => iceberg_catalog::answer(broker, request, client).await,
        }
    }
}

/// A request to a service.
#[derive(Debug)]
pub(super) struct HttpRequest<'a> {
    pub(super) method: &'a Method,
    pub(super) uri: &'a Uri,
    pub(super) headers: &'a HeaderMap,
    pub(super) body: Bytes,
}

/// A bound server that does not answer yet.
#[derive(Debug)]
pub(super) struct ServiceServer {
    service: Service,
    listener: Box<dyn Listener>,
    spec: ListenerSpec,
    security: ListenerSecurity,
    address: SocketAddr,
}

impl ServiceServer {
    /// Binds the listener of a service; returns `None` if it is not set.
    ///
    /// # Errors
    /// [`StartError::Listeners`], [`StartError::Bind`].
    pub(super) async fn bind(
        service: Service,
        settings: &BrokerSettings,
        properties: &Values,
    ) -> Result<Option<ServiceServer>, StartError> {
        let spec = service.listener(properties).map_err(StartError::Listeners)?;
        let Some(spec) = spec.filter(|_| listener::has_role(properties, "broker")) else { return Ok(None) };
        let security = ListenerSecurity::of(properties, &spec).map_err(|error| StartError::Listeners(error.0))?;
        let bound = settings.transport.bind(&spec.endpoint.host, spec.endpoint.port).await;
        match bound.and_then(|listener| listener.local_addr().map(|address| (listener, address))) {
            Ok((listener, address)) => Ok(Some(ServiceServer { service, listener, spec, security, address })),
            Err(source) => Err(StartError::Bind { endpoint: spec.endpoint, source }),
        }
    }

    /// Returns the listener in the settings, with the port that was bound.
    pub(super) fn advertised(&self) -> String {
        Endpoint { port: self.address.port(), ..self.spec.endpoint.clone() }.to_string()
    }

    /// Answers requests until the node's shutdown begins.
    pub(super) fn start(self, broker: &Arc<Broker>, settings: &BrokerSettings) {
        let (shutdown, clock) = (broker.node().shutdown.clone(), settings.socket_clock.clone());
        let logins = self.security.logins.clone();
        if let Some(issuer) = logins.as_ref().and_then(|logins| logins.issuer.clone()) {
            let (keeping, stopping) =
                (issuer.keep_current(settings.transport.clone(), clock.clone()), shutdown.clone());
            shutdown.spawn(async move {
                tokio::select! {
                    () = keeping => {}
                    () = stopping.begun() => {}
                }
            });
        }
        let service = self.service;
        tracing::info!(node = broker.node().id, at = %self.address, "serving the {} over HTTP", service.name());
        let served = Served { service, broker: Arc::downgrade(broker), logins, clock: clock.clone() };
        let router = Router::new().fallback(answer).layer(DefaultBodyLimit::max(MAX_BODY)).with_state(Arc::new(served));
        // A page on the internet can reach this machine through a browser, under a name of its own.
        let router = match self.address.ip().is_loopback() {
            true => http::only_from_here(router, vec![self.spec.endpoint.host.clone()]),
            false => router,
        };
        let (sender, ready) = mpsc::channel(64);
        let address = self.address;
        shutdown.spawn(accept(self.listener, Arc::new(self.security), sender, clock.clone(), shutdown.clone()));
        let (ending, ended) = (shutdown.clone(), shutdown.clone());
        shutdown.spawn(async move {
            let service = router.into_make_service_with_connect_info::<Client>();
            let serving = axum::serve(Ready { ready, address }, service).with_graceful_shutdown(async move {
                ending.begun().await;
            });
            let late = async {
                ended.begun().await;
                clock.sleep(DRAIN).await;
            };
            tokio::select! {
                _ = serving => {}
                () = late => {}
            }
        });
    }
}

/// Accepts connections, and performs their handshakes beside each other.
async fn accept(
    listener: Box<dyn Listener>,
    security: Arc<ListenerSecurity>,
    ready: mpsc::Sender<(BoxStream, Client)>,
    clock: SharedClock,
    shutdown: Shutdown,
) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.begun() => return,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "could not accept a connection over HTTP");
                tokio::select! {
                    () = clock.sleep(RETRY) => continue,
                    () = shutdown.begun() => return,
                }
            }
        };
        let (security, ready, clock, stopping) = (security.clone(), ready.clone(), clock.clone(), shutdown.clone());
        shutdown.spawn(async move {
            let secure = async {
                match &security.tls {
                    Some(tls) => tls.accept(stream, clock.monotonic()).await,
                    None => Ok((stream, None)),
                }
            };
            let secured = tokio::select! {
                secured = secure => secured,
                () = clock.sleep(HANDSHAKE) => Err(io::ErrorKind::TimedOut.into()),
                () = stopping.begun() => return,
            };
            match secured {
                Ok((stream, user)) => {
                    let client = Client { peer, user: user.map(Principal::user), known: Arc::default() };
                    // There is no receiver after the server has ended.
                    let _ = ready.send((stream, client)).await;
                }
                Err(error) => tracing::info!(%peer, %error, "a client over HTTP failed its TLS handshake"),
            }
        });
    }
}

/// A connection's client.
#[derive(Debug, Clone)]
struct Client {
    peer: SocketAddr,
    /// The principal of its certificate.
    user: Option<Principal>,
    /// The last login and its time, because checking a password takes a moment.
    known: Arc<Mutex<Option<(String, Principal, Duration)>>>,
}

/// The connections whose handshake is complete.
struct Ready {
    ready: mpsc::Receiver<(BoxStream, Client)>,
    address: SocketAddr,
}

impl axum::serve::Listener for Ready {
    type Io = BoxStream;
    type Addr = Client;

    async fn accept(&mut self) -> (BoxStream, Client) {
        match self.ready.recv().await {
            Some(ready) => ready,
            // The node stops.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<Client> {
        Ok(Client { peer: self.address, user: None, known: Arc::default() })
    }
}

impl Connected<IncomingStream<'_, Ready>> for Client {
    fn connect_info(stream: IncomingStream<'_, Ready>) -> Client {
        stream.remote_addr().clone()
    }
}

/// What answers need.
struct Served {
    service: Service,
    /// A client that reads slowly must not keep the broker's data dir locked.
    broker: Weak<Broker>,
    logins: Option<Arc<Logins>>,
    clock: SharedClock,
}

impl Served {
    /// Returns the principal of a request; `None` if it must log in.
    async fn principal(&self, broker: &Broker, client: &Client, headers: &HeaderMap) -> Option<Principal> {
        let Some(logins) = &self.logins else { return Some(client.user.clone().unwrap_or_default()) };
        let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
        let now = self.clock.monotonic();
        let known = client.known.lock().clone();
        if let Some((_, principal, _)) = known.filter(|(known, _, at)| known == header && now < *at + REMEMBERED) {
            return Some(principal);
        }
        let principal = broker.log_in_over_http(logins, header).await?;
        *client.known.lock() = Some((header.to_owned(), principal.clone(), now));
        Some(principal)
    }
}

async fn answer(
    State(served): State<Arc<Served>>,
    ConnectInfo(client): ConnectInfo<Client>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let service = served.service;
    if http::is_from_another_site(&headers) {
        return service.refuse(403, "this request comes from another website", &headers);
    }
    let Some(broker) = served.broker.upgrade() else { return service.refuse(503, "the broker is stopping", &headers) };
    let Some(principal) = served.principal(&broker, &client, &headers).await else {
        let mut response = service.refuse(401, "Unauthorized: log in with a user of the Kafka cluster", &headers);
        let scheme = HeaderValue::try_from(format!("Basic realm=\"{}\"", service.name()));
        response.headers_mut().extend(scheme.ok().map(|scheme| (WWW_AUTHENTICATE, scheme)));
        return response;
    };
    let request = HttpRequest { method: &method, uri: &uri, headers: &headers, body };
    service.answer(&broker, request, (&principal, client.peer.ip())).await
}
