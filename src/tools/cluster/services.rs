//! HTTP servers for a broker's services. They use the same TLS settings, users and certificates as the Kafka listeners.
//!
//! [`Service`] lists the services. Each has its own listener config key.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::rejection::BytesRejection;
use axum::extract::{DefaultBodyLimit, FromRequest, Request};
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::FutureExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use strandline_broker::Broker;
use strandline_common::clock::SharedClock;
use strandline_common::principal::Principal;
use strandline_common::shutdown::Shutdown;
use strandline_common::transport::{BoxStream, TransportListener};
use strandline_config::listener::{self, ListenerEndpoint, ListenerSpec};
use strandline_config::{ConfigValues, broker as key};
use strandline_console::http;
use strandline_security::listener::{AcceptedTlsStream, ListenerSecurity};
use strandline_server::Server;

use super::BrokerSettings;
use super::running::StartError;
use super::service_login::{ServiceEndpoint, ServiceLogin};
use super::{iceberg_catalog, schema_registry};

/// The TLS handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff after `accept` fails.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// How long in-flight responses may take after shutdown starts.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a connection caches its login. The limit exists because passwords change and tokens expire.
const LOGIN_CACHE_TTL: Duration = Duration::from_secs(60);
/// The maximum size of a request body.
const MAX_BODY: usize = 16 << 20;

/// An HTTP service that a broker can host.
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
            Service::IcebergCatalog => "Iceberg catalog",
        }
    }

    fn listener(self, properties: &ConfigValues) -> Result<Option<ListenerSpec>, listener::ListenerError> {
        match self {
            Service::SchemaRegistry => listener::schema_registry(properties),
            Service::IcebergCatalog => listener::iceberg_catalog(properties),
        }
    }

    /// Builds an error response in this service's format.
    fn error_response(self, status: u16, message: &str, headers: &HeaderMap) -> Response {
        match self {
            Service::SchemaRegistry => schema_registry::error_response(status, message, headers),
            Service::IcebergCatalog => iceberg_catalog::error_response(status, message),
        }
    }

    async fn handle_request(self, broker: &Broker, request: HttpRequest<'_>, client: (&Principal, IpAddr)) -> Response {
        match self {
            Service::SchemaRegistry => schema_registry::handle_request(broker, request, client).await,
            Service::IcebergCatalog => iceberg_catalog::handle_request(broker, request, client).await,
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

/// A service's server that is bound but not serving yet.
#[derive(Debug)]
pub(super) struct ServiceServer {
    service: Service,
    listener: Box<dyn TransportListener>,
    spec: ListenerSpec,
    /// The configured scheme or listener name, in uppercase.
    scheme: String,
    security: ListenerSecurity,
    login: ServiceLogin,
    address: SocketAddr,
}

impl ServiceServer {
    /// Binds a service's listener. Returns `None` if the listener is not configured, or the node is not a broker.
    ///
    /// # Errors
    /// [`StartError::Listeners`], [`StartError::Bind`].
    pub(super) async fn bind(
        service: Service,
        settings: &BrokerSettings,
        properties: &ConfigValues,
        clients: &[Server],
    ) -> Result<Option<ServiceServer>, StartError> {
        let Some(spec) = service.listener(properties)? else { return Ok(None) };
        if !listener::has_role(properties, "broker") {
            return Ok(None);
        }

        let security =
            ListenerSecurity::from_config(properties, &spec).map_err(|error| StartError::Listeners(error.0))?;

        let key = match service {
            Service::SchemaRegistry => key::SCHEMA_REGISTRY_LISTENER,
            Service::IcebergCatalog => key::ICEBERG_CATALOG_LISTENER,
        };
        let scheme = listener::parse(&properties.get(key).unwrap_or_default())?.name;
        let names_listener = scheme == spec.endpoint.name;

        let bound = settings.transport.bind(&spec.endpoint.host, spec.endpoint.port).await;
        let (listener, address) = bound
            .and_then(|listener| listener.local_addr().map(|address| (listener, address)))
            .map_err(|source| StartError::Bind { endpoint: spec.endpoint.clone(), source })?;

        let endpoint = ServiceEndpoint {
            key: key.name(),
            spec: &spec,
            security: &security,
            address: address.ip(),
            names_listener,
        };
        let login = ServiceLogin::from_config(properties, &endpoint, clients).map_err(StartError::Listeners)?;
        Ok(Some(ServiceServer { service, listener, spec, scheme, security, login, address }))
    }

    /// Returns the configured listener with the port that was actually bound.
    pub(super) fn advertised(&self) -> String {
        ListenerEndpoint { name: self.scheme.clone(), port: self.address.port(), ..self.spec.endpoint.clone() }
            .to_string()
    }

    /// Returns the service's URL, with the port that was actually bound.
    pub(super) fn url(&self) -> String {
        let endpoint = ListenerEndpoint { port: self.address.port(), ..self.spec.endpoint.clone() };
        ListenerSpec { endpoint, ..self.spec.clone() }.url()
    }

    /// Serves requests until the node starts to shut down.
    pub(super) fn start(self, broker: &Arc<Broker>, settings: &BrokerSettings) {
        let shutdown = broker.node().shutdown.clone();
        let clock = settings.socket_clock.clone();

        if let Some(issuer) = self.login.sasl().and_then(|logins| logins.issuer.clone()) {
            let refreshing = issuer.keep_current(settings.transport.clone(), clock.clone());
            let stopping = shutdown.clone();
            shutdown.spawn(async move {
                tokio::select! {
                    () = refreshing => {}
                    () = stopping.begun() => {}
                }
            });
        }

        let service = self.service;
        tracing::info!(node = broker.node().id, at = %self.address, "serving the {} over HTTP", service.name());
        // On a loopback address, the `Host` header is checked to prevent DNS rebinding.
        let names = self.address.ip().is_loopback().then_some([self.spec.endpoint.host]);
        let state = ServiceState {
            service,
            broker: Arc::downgrade(broker),
            security: self.security,
            login: self.login,
            allowed_hosts: names,
            clock,
        };
        shutdown.spawn(accept(self.listener, Arc::new(state), shutdown.clone()));
    }
}

/// Accepts connections and serves them concurrently.
async fn accept(listener: Box<dyn TransportListener>, state: Arc<ServiceState>, shutdown: Shutdown) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.begun() => return,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "could not accept an HTTP connection");
                tokio::select! {
                    () = state.clock.sleep(ACCEPT_BACKOFF) => continue,
                    () = shutdown.begun() => return,
                }
            }
        };

        let requests = Box::pin(serve(stream, peer, state.clone(), shutdown.clone()));
        let supervisor = shutdown.supervisor().clone();
        shutdown.spawn(async move { supervisor.isolate(requests).await.unwrap_or_default() });
    }
}

/// Performs a connection's TLS handshake, if any, and serves its requests.
async fn serve(stream: BoxStream, peer: SocketAddr, state: Arc<ServiceState>, shutdown: Shutdown) {
    let handshake = match &state.security.tls {
        None => Ok(AcceptedTlsStream { stream, certificate_user: None }),
        Some(tls) => tokio::select! {
            handshake = tls.accept(stream, state.clock.monotonic()) => handshake,
            () = state.clock.sleep(HANDSHAKE_TIMEOUT) => Err(io::ErrorKind::TimedOut.into()),
            () = shutdown.begun() => return,
        },
    };
    let AcceptedTlsStream { stream, certificate_user: user } = match handshake {
        Ok(handshake) => handshake,
        Err(error) => return tracing::info!(%peer, %error, "an HTTP client failed its TLS handshake"),
    };

    let client = Client { peer, certificate_principal: user.map(Principal::user), verified_login: Mutex::default() };
    let service =
        service_fn(|request| handle_request(&state, &client, request.map(Body::new)).map(Ok::<_, Infallible>).boxed());
    let mut connection = pin!(http1::Builder::new().serve_connection(TokioIo::new(stream), service));

    // Connection errors are ignored, because they affect only that client.
    tokio::select! {
        _ = &mut connection => return,
        () = shutdown.begun() => connection.as_mut().graceful_shutdown(),
    }
    tokio::select! {
        _ = connection => {}
        () = state.clock.sleep(DRAIN_TIMEOUT) => {}
    }
}

/// Per-connection client state.
#[derive(Debug)]
struct Client {
    peer: SocketAddr,
    /// The principal from the client certificate.
    certificate_principal: Option<Principal>,
    /// Cached because password verification is slow.
    verified_login: Mutex<Option<VerifiedLogin>>,
}

/// A connection's last successful login.
#[derive(Debug, Clone)]
struct VerifiedLogin {
    authorization_header: String,
    principal: Principal,
    verified_at: Duration,
    /// How many user deletions the broker had seen before the login.
    deletions_before: u64,
}

/// The state shared by a service's request handlers.
struct ServiceState {
    service: Service,
    /// Weak, so that a slow client cannot keep a stopped broker's data directory locked.
    broker: Weak<Broker>,
    security: ListenerSecurity,
    login: ServiceLogin,
    /// The allowed `Host` name when listening on loopback. Guards against DNS rebinding, where a web page reaches
    /// loopback under its own name.
    allowed_hosts: Option<[String; 1]>,
    clock: SharedClock,
}

impl ServiceState {
    /// Authenticates a request. Returns `None` if credentials are required, but missing or invalid.
    async fn authenticate(&self, broker: &Broker, client: &Client, headers: &HeaderMap) -> Option<Principal> {
        let logins = match &self.login {
            ServiceLogin::Optional => return Some(client.certificate_principal.clone().unwrap_or_default()),
            ServiceLogin::Inherited { .. } if client.certificate_principal.is_some() => {
                return client.certificate_principal.clone();
            }
            ServiceLogin::Inherited { admits_loopback: true, .. } if client.peer.ip().is_loopback() => {
                // As on a loopback address, the `Host` check prevents DNS rebinding.
                if http::refusal(headers, &[]).is_none() {
                    return Some(Principal::default());
                }
                self.login.sasl()?
            }
            login => login.sasl()?,
        };

        let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
        let now = self.clock.monotonic();
        // Every request repeats the credentials, and hashing a password is slow, so a login is cached per connection.
        let deleted_users = &broker.node().deleted_users;
        let cached = client.verified_login.lock().clone();
        if let Some(login) = cached
            && login.authorization_header == header
            && now < login.verified_at + LOGIN_CACHE_TTL
            && !deleted_users.is_deleted_since(&login.principal, login.deletions_before)
        {
            return Some(login.principal);
        }

        let deletions_before = deleted_users.count();
        let principal = broker.log_in_over_http(logins, header).await?;
        *client.verified_login.lock() = Some(VerifiedLogin {
            authorization_header: header.to_owned(),
            principal: principal.clone(),
            verified_at: now,
            deletions_before,
        });
        Some(principal)
    }
}

async fn handle_request(state: &ServiceState, client: &Client, request: Request) -> Response {
    let (Parts { method, uri, headers, .. }, body) = request.into_parts();
    if let Some(reason) = state.allowed_hosts.as_ref().and_then(|names| http::refusal(&headers, names)) {
        return (StatusCode::FORBIDDEN, reason).into_response();
    }

    let body = match read_body(body).await {
        Ok(body) => body,
        Err(rejection) => return rejection.into_response(),
    };

    let service = state.service;
    if http::is_from_another_site(&headers) {
        return service.error_response(403, "this request comes from another website", &headers);
    }

    let Some(broker) = state.broker.upgrade() else {
        return service.error_response(503, "the broker is stopping", &headers);
    };
    let Some(principal) = state.authenticate(&broker, client, &headers).await else {
        let mut response =
            service.error_response(401, "Unauthorized: log in with a user of the Kafka cluster", &headers);
        let scheme = HeaderValue::try_from(format!("Basic realm=\"{}\"", service.name()));
        response.headers_mut().extend(scheme.ok().map(|scheme| (WWW_AUTHENTICATE, scheme)));
        return response;
    };

    let request = HttpRequest { method: &method, uri: &uri, headers: &headers, body };
    service.handle_request(&broker, request, (&principal, client.peer.ip())).await
}

/// Reads a body of at most [`MAX_BODY`].
async fn read_body(body: Body) -> Result<Bytes, BytesRejection> {
    if body.is_end_stream() {
        return Ok(Bytes::new());
    }
    let mut request = Request::new(body);
    DefaultBodyLimit::max(MAX_BODY).apply(&mut request);
    Bytes::from_request(request, &()).await
}
