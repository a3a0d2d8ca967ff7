//! A pipelined connection to one broker: requests are sent without waiting, and responses arrive in request order.
//!
//! One task owns the stream. It writes queued requests and matches each response to the oldest in-flight request. A
//! caller may cancel at any time, in which case its response is read and discarded. If the stream ends or a request
//! times out, the whole connection is closed and every caller gets an error.
//!
//! Timeouts are measured from the last progress: bytes received, or bytes of the oldest request sent. Sending later
//! requests is not progress, because the socket buffer accepts them even if the broker is gone.
//!
//! The first request is ApiVersions. A broker that does not support the request's version responds in version 0 with
//! the versions it does support, and the request is retried with one of them. Each later request uses the highest
//! version that both sides support. If configured, the TLS handshake precedes ApiVersions and SASL authentication
//! (`login`) follows it.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod buffers;
mod connector;
mod error;
mod login;
mod node_dialer;
mod probe;
mod progress;
mod proxy;
mod read;
mod requirements;
mod resolver;
mod stage;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
mod traffic;
mod write;

use std::collections::VecDeque;
use std::io;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;
use strandline_common::transport::{BoxStream, IoFuture};
use strandline_protocol::fields::{FieldValueMut, VisitMessageFields};
use strandline_protocol::messages::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use strandline_protocol::{
    AnyMessage, ApiKey, ApiVersionRange, ErrorCode, Frame, Request, RequestHeader, Str, decode_response,
    encode_any_request,
};
use strandline_security::tls_errors;
use tokio::sync::{Notify, mpsc, oneshot};

pub use buffers::ResponseBuffers;
pub use connector::ConnectionFactory;
pub use error::{ClientError, Result, describe_lost_offsets};
use login::{Reauthentication, reauthenticate};
pub use node_dialer::{HostLookupError, NodeDialer};
pub use progress::TransferProgress;
use read::{is_other_server, read};
pub use stage::ConnectStage;
pub use traffic::{TrafficCounters, TrafficSnapshot};
use write::write;

/// The configuration of a connection.
#[derive(Debug, Clone)]
pub struct ConnectionOptions {
    /// `client.id`
    pub client_id: Str,
    /// `socket.connection.setup.timeout.ms`: how long the connection may take to open, before the first request.
    pub connect_timeout: Duration,
    /// `request.timeout.ms`
    pub request_timeout: Duration,
    /// `connections.max.idle.ms`, or `None` to keep idle connections open.
    pub max_idle: Option<Duration>,
    /// The buffers that large responses are read into.
    pub buffers: ResponseBuffers,
    /// The counters that the connection updates.
    pub traffic: TrafficCounters,
}

/// A connection to one broker. Dropping it closes the connection.
#[derive(Debug)]
pub struct Connection {
    shared: Arc<ConnectionState>,
    outgoing: mpsc::UnboundedSender<OutgoingRequest>,
    /// Requests held back until reauthentication finishes, or `None` if no reauthentication is in progress.
    held_requests: Mutex<Option<Vec<OutgoingRequest>>>,
    reauthentications: mpsc::UnboundedSender<Reauthentication>,
    versions: OnceLock<Vec<(ApiKey, ApiVersionRange)>>,
    next_correlation_id: AtomicI32,
    options: ConnectionOptions,
    connector: ConnectionFactory,
}

#[derive(Debug)]
struct ConnectionState {
    address: Arc<str>,
    is_closed: AtomicBool,
    /// Whether the broker has responded to a request other than ApiVersions.
    has_served_request: AtomicBool,
    /// Whether the connection ended on the read side, typically because the broker closed it.
    is_closed_by_peer: AtomicBool,
    close_signal: Notify,
    /// Wakes the callers of [`Connection::closed`].
    close_waiters: Notify,
    /// Why the connection was closed.
    close_cause: Mutex<Option<ClientError>>,
    /// The correlation ID and response channel of each in-flight request, oldest first.
    pending_responses: InFlightRequests,
    in_flight: AtomicUsize,
    /// Whether the connection has carried order-dependent requests, which [`Connection::start`] and
    /// [`Connection::send`] queue.
    is_ordered: AtomicBool,
    /// When the connection was last used, in milliseconds on the monotonic clock.
    last_used: AtomicU64,
    /// When the wait for the next response started or last made progress, in milliseconds on the monotonic clock.
    awaited_since: AtomicU64,
    /// When a partly transferred message last advanced, in milliseconds on the monotonic clock.
    partial_transfer_at: AtomicU64,
    /// When quota throttling ends, in milliseconds on the monotonic clock. No request is sent before then.
    muted_until: AtomicU64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    Regular,
    /// Part of a SASL exchange, which is neither counted nor held back during reauthentication.
    Login,
}

#[derive(Debug)]
struct OutgoingRequest {
    frame: Frame,
    correlation_id: i32,
    reply: RequestCompletionSender,
}

/// How the caller is notified that its request has completed.
#[derive(Debug)]
enum RequestCompletionSender {
    Response(oneshot::Sender<Bytes>),
    /// The request has no response. The caller receives an empty buffer once the whole request is written to the
    /// socket.
    Write(oneshot::Sender<Bytes>),
}

type InFlightRequests = Mutex<VecDeque<(i32, oneshot::Sender<Bytes>)>>;

impl Connection {
    /// Connects to `host:port` and requests the broker's API versions.
    ///
    /// # Errors
    /// [`ClientError::Disconnected`], [`ClientError::Timeout`], [`ClientError::Tls`], an authentication error, or an
    /// error if the broker does not support ApiVersions.
    pub async fn dial(
        connector: &ConnectionFactory,
        host: &str,
        port: u16,
        options: ConnectionOptions,
    ) -> Result<Arc<Connection>> {
        Connection::dial_watched(connector, host, port, options, &|_| {}).await
    }

    /// Like [`Connection::dial`], and calls `on_progress` with the current stage after each step.
    ///
    /// # Errors
    /// The errors of [`Connection::dial`].
    pub fn dial_watched<'a>(
        connector: &'a ConnectionFactory,
        host: &'a str,
        port: u16,
        options: ConnectionOptions,
        on_progress: &'a (dyn Fn(ConnectStage) + Sync),
    ) -> BoxFuture<'a, Result<Arc<Connection>>> {
        if let Some(proxy) = &connector.security.proxy {
            return Box::pin(async move {
                let stream = connector.connect_through(proxy, host, port, options.connect_timeout, on_progress).await?;
                let connected = Box::pin(std::future::ready(Ok(stream)));
                Connection::establish(connector, host, port, connected, None, options, on_progress).await
            });
        }

        let connecting = Box::pin(async move { connector.transport.connect(host, port).await });
        Connection::establish(connector, host, port, connecting, None, options, on_progress)
    }

    /// Awaits the stream and performs the handshakes. Every connection to a broker is opened here. A peer other than
    /// the `expected` cluster and node responds with REBOOTSTRAP_REQUIRED, before it receives any credentials.
    fn establish<'a>(
        connector: &'a ConnectionFactory,
        host: &'a str,
        port: u16,
        connecting: IoFuture<'a, BoxStream>,
        expected: Option<(Str, NodeId)>,
        options: ConnectionOptions,
        on_progress: &'a (dyn Fn(ConnectStage) + Sync),
    ) -> BoxFuture<'a, Result<Arc<Connection>>> {
        Box::pin(async move {
            let address: Arc<str> = HostPort::new(host, port).to_string().into();
            let timeout = options.connect_timeout;
            let mut stream = tokio::select! {
                stream = connecting => {
                    stream.map_err(|cause| ClientError::connect_failed(&address, &cause))?
                }
                () = connector.clock.sleep(timeout) => {
                    return Err(ClientError::timeout(format!("connecting to {address}"), timeout));
                }
            };

            if let Some(tls) = &connector.security.tls {
                on_progress(ConnectStage::Handshaking);
                let timeout = options.request_timeout;
                stream = tokio::select! {
                    stream = tls.connect(stream, host) => stream.map_err(|cause| handshake_failed(&address, host, &cause))?,
                    () = connector.clock.sleep(timeout) => {
                        return Err(ClientError::timeout(format!("the TLS handshake with {address}"), timeout));
                    }
                };
            }

            on_progress(ConnectStage::RequestingApiVersions);
            let connection = Connection::open(connector, stream, address, expected, options).await?;

            on_progress(ConnectStage::LoggingIn);
            connection.log_in(&|| on_progress(ConnectStage::LoggingIn)).await?;
            connection.options.traffic.add_connection(&connection.shared);
            Ok(connection)
        })
    }

    /// Takes over a stream to `address` and requests the broker's API versions.
    ///
    /// # Errors
    /// [`ClientError::Disconnected`], [`ClientError::Timeout`], or an error for a broker that does not support
    /// ApiVersions.
    async fn open(
        connector: &ConnectionFactory,
        stream: BoxStream,
        address: Arc<str>,
        expected: Option<(Str, NodeId)>,
        options: ConnectionOptions,
    ) -> Result<Arc<Connection>> {
        let (outgoing, queue) = mpsc::unbounded_channel();
        let shared = Arc::new(ConnectionState {
            address,
            is_closed: AtomicBool::new(false),
            has_served_request: AtomicBool::new(false),
            is_closed_by_peer: AtomicBool::new(false),
            close_signal: Notify::new(),
            close_waiters: Notify::new(),
            close_cause: Mutex::new(None),
            pending_responses: InFlightRequests::default(),
            in_flight: AtomicUsize::new(0),
            is_ordered: AtomicBool::new(false),
            last_used: AtomicU64::new(connector.clock.monotonic().as_millis() as u64),
            awaited_since: AtomicU64::new(0),
            partial_transfer_at: AtomicU64::new(0),
            muted_until: AtomicU64::new(0),
        });

        let (reauthentications, renewal_queue) = mpsc::unbounded_channel();
        connector.spawn(run(shared.clone(), stream, queue, renewal_queue, connector.clone(), options.clone()));

        let connection = Connection {
            shared,
            outgoing,
            held_requests: Mutex::default(),
            reauthentications,
            versions: OnceLock::new(),
            next_correlation_id: AtomicI32::new(0),
            options,
            connector: connector.clone(),
        };

        let versions = connection.negotiate(expected).await?;
        let _ = connection.versions.set(versions);
        Ok(Arc::new(connection))
    }

    async fn negotiate(&self, expected: Option<(Str, NodeId)>) -> Result<Vec<(ApiKey, ApiVersionRange)>> {
        let (cluster_id, node_id) = expected.unzip();
        let request = ApiVersionsRequest {
            client_software_name: Str::from_static("strandline"),
            client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
            cluster_id,
            node_id: node_id.unwrap_or(-1),
        };

        let max_version = ApiKey::ApiVersions.spec().served.max;
        let mut version = max_version;
        let mut response = self.api_versions(&request, max_version).await?;
        // An older broker lists the ApiVersions versions that it supports, so retry with the highest of those.
        if response.error_code == ErrorCode::UNSUPPORTED_VERSION {
            let supported = response.api_keys.iter().find(|api| api.api_key == ApiKey::ApiVersions as i16);
            version = supported.map_or(0, |api| api.max_version.min(max_version)).max(0);
            response = self.api_versions(&request, version).await?;
        }

        if response.error_code != ErrorCode::NONE {
            let context = format!("ApiVersions {version} to {}", self.shared.address);
            return Err(ClientError::kafka(response.error_code, context));
        }

        let versions = response.api_keys.iter().filter_map(|api| {
            Some((ApiKey::from_i16(api.api_key)?, ApiVersionRange::new(api.min_version, api.max_version)))
        });
        Ok(versions.collect())
    }

    async fn api_versions(&self, request: &ApiVersionsRequest, version: i16) -> Result<ApiVersionsResponse> {
        let frame = self.exchange(request, version, self.options.request_timeout).await?;
        // The error code follows the correlation id. If it is set, the response is in version 0.
        let code = frame.get(4..6).map(|code| i16::from_be_bytes([code[0], code[1]]));
        let is_unsupported = code == Some(ErrorCode::UNSUPPORTED_VERSION.code());
        self.decode::<ApiVersionsRequest>(frame, if is_unsupported { 0 } else { version })
    }

    /// Returns `host:port`.
    pub fn address(&self) -> &Arc<str> {
        &self.shared.address
    }

    /// Returns whether the connection is closed.
    pub fn is_closed(&self) -> bool {
        self.shared.is_closed.load(Ordering::Acquire)
    }

    /// Waits until the connection is closed.
    pub async fn closed(&self) {
        let closing = self.shared.close_waiters.notified();
        if !self.is_closed() {
            closing.await;
        }
    }

    /// Returns whether the connection is open and has not waited `patience` or longer for its next response. Cancelled
    /// requests count too. After a network partition heals, TCP can take up to two minutes to resume an existing
    /// connection, while a new connection would work immediately.
    pub fn is_responsive(&self, patience: Duration) -> bool {
        let is_late = || self.connector.clock.monotonic().saturating_sub(self.awaited_since()) >= patience;
        !self.is_closed() && (self.shared.in_flight.load(Ordering::Acquire) == 0 || !is_late())
    }

    fn awaited_since(&self) -> Duration {
        Duration::from_millis(self.shared.awaited_since.load(Ordering::Relaxed))
    }

    /// Returns whether later requests should use a new connection: the next response is at least `patience` overdue and
    /// its caller has cancelled, so no timeout will close this connection. Always false during quota throttling, or if
    /// the connection carries order-dependent requests.
    pub fn is_stalled(&self, patience: Duration) -> bool {
        if self.shared.is_ordered.load(Ordering::Relaxed) || self.is_responsive(patience) {
            return false;
        }
        let is_throttled = self.connector.clock.monotonic() < self.muted_until() + patience;
        let is_abandoned = self.shared.pending_responses.lock().front().is_some_and(|(_, caller)| caller.is_closed());
        is_abandoned && !is_throttled
    }

    /// Closes the connection. Callers waiting for a response get an error with `cause`.
    pub fn close(&self, cause: &str) {
        self.shared.fail(ClientError::disconnected(&self.shared.address, cause));
    }

    /// Returns when quota throttling ends, on the monotonic clock. No request is sent before then.
    pub fn muted_until(&self) -> Duration {
        Duration::from_millis(self.shared.muted_until.load(Ordering::Relaxed))
    }

    /// Returns the number of requests awaiting a response.
    pub fn in_flight(&self) -> usize {
        self.shared.in_flight.load(Ordering::Relaxed)
    }

    /// Returns the highest version of `api` that both sides support.
    ///
    /// # Errors
    /// [`ClientError::UnsupportedVersion`] if there is none.
    pub fn version(&self, api: ApiKey) -> Result<i16> {
        let client_range = api.spec().served;
        let broker_entry = self.versions.get().and_then(|versions| versions.iter().find(|(key, _)| *key == api));
        if let Some((_, broker_range)) = broker_entry {
            let version = client_range.max.min(broker_range.max);
            if version >= client_range.min && version >= broker_range.min {
                return Ok(version);
            }
        }

        Err(ClientError::UnsupportedVersion {
            address: self.shared.address.clone(),
            api,
            broker: broker_entry.map_or_else(|| "none".to_owned(), |(_, broker_range)| broker_range.to_string()),
            client: client_range.to_string(),
        })
    }

    /// Like [`Connection::version`], but capped at `max_version`.
    ///
    /// # Errors
    /// The errors of [`Connection::version`].
    pub fn version_up_to(&self, api: ApiKey, max_version: i16) -> Result<i16> {
        Ok(self.version(api)?.min(max_version))
    }

    /// Sends a request in the highest version that both sides support, and waits for the response.
    ///
    /// # Errors
    /// [`ClientError::Disconnected`], [`ClientError::Timeout`] (which closes the connection), or an encoding or
    /// decoding error.
    pub async fn call<R: Request>(&self, request: &R) -> Result<R::Response> {
        self.call_at(request, self.version(R::KEY)?, self.options.request_timeout).await
    }

    /// Sends a request in `version`, and waits for the response until there has been no progress for `timeout`.
    ///
    /// # Errors
    /// The errors of [`Connection::call`].
    pub async fn call_at<R: Request>(&self, request: &R, version: i16, timeout: Duration) -> Result<R::Response> {
        let frame = self.exchange(request, version, timeout).await?;
        self.decode::<R>(frame, version)
    }

    /// Queues a request that has no response (Produce with `acks=0`). The handle yields an empty response once the
    /// request is written to the socket. The OS delivers it from there even if the connection is then closed.
    ///
    /// # Errors
    /// [`ClientError::Disconnected`], or an encoding error.
    pub fn send<R: Request>(self: &Arc<Self>, request: &R, version: i16) -> Result<PendingResponse<R>> {
        let (sender, receiver) = oneshot::channel();
        self.shared.is_ordered.store(true, Ordering::Relaxed);
        self.enqueue_request(request, version, RequestCompletionSender::Write(sender), RequestKind::Regular)?;
        Ok(PendingResponse { connection: self.clone(), receiver, version, has_response: false, request: PhantomData })
    }

    /// Queues a request and returns a handle for its response. Requests are sent in the order of these calls.
    ///
    /// # Errors
    /// [`ClientError::Disconnected`], or an encoding error.
    pub fn start<R: Request>(self: &Arc<Self>, request: &R, version: i16) -> Result<PendingResponse<R>> {
        let (sender, receiver) = oneshot::channel();
        self.shared.is_ordered.store(true, Ordering::Relaxed);
        self.enqueue_request(request, version, RequestCompletionSender::Response(sender), RequestKind::Regular)?;
        Ok(PendingResponse { connection: self.clone(), receiver, version, has_response: true, request: PhantomData })
    }

    async fn exchange<R: Request>(&self, request: &R, version: i16, timeout: Duration) -> Result<Bytes> {
        let (sender, receiver) = oneshot::channel();
        self.enqueue_request(request, version, RequestCompletionSender::Response(sender), RequestKind::Regular)?;
        self.reply(R::KEY, receiver, timeout).await
    }

    /// Sends a SASL request, bypassing the requests that are held back during authentication.
    async fn call_sasl<R: Request>(&self, request: &R, version: i16) -> Result<R::Response> {
        let (sender, receiver) = oneshot::channel();
        self.enqueue_request(request, version, RequestCompletionSender::Response(sender), RequestKind::Login)?;
        let frame = self.reply(R::KEY, receiver, self.options.request_timeout).await?;
        self.decode::<R>(frame, version)
    }

    /// Waits for a response. Closes the connection if the broker makes no progress for `timeout`.
    async fn reply(&self, api: ApiKey, mut receiver: oneshot::Receiver<Bytes>, timeout: Duration) -> Result<Bytes> {
        let clock = &self.connector.clock;
        let started_at = clock.monotonic();
        TransferProgress::register(&self.shared);

        let mut remaining = timeout;
        loop {
            tokio::select! {
                biased;
                reply = &mut receiver => {
                    let reply = reply.map_err(|_| self.closed_error())?;
                    // ApiVersions works without authentication, so it does not show that the broker accepts this
                    // client.
                    let is_served = api != ApiKey::ApiVersions && !reply.is_empty();
                    self.shared.has_served_request.fetch_or(is_served, Ordering::Relaxed);
                    return Ok(reply);
                }
                () = clock.sleep(remaining) => {}
            }

            // Time spent throttled by a quota does not count toward the timeout.
            let silent_since = started_at.max(self.muted_until()).max(self.awaited_since());
            remaining = (silent_since + timeout).saturating_sub(clock.monotonic());
            if remaining.is_zero() {
                break;
            }
        }

        // Responses arrive in order, so all later responses are late too.
        self.close(&format!("{api} took longer than {} ms", timeout.as_millis()));
        Err(ClientError::timeout(format!("{api} to {}", self.shared.address), timeout))
    }

    fn enqueue_request<R: Request>(
        &self,
        request: &R,
        version: i16,
        reply: RequestCompletionSender,
        kind: RequestKind,
    ) -> Result<()> {
        self.enqueue_any_request(R::KEY, request, version, reply, kind)
    }

    fn enqueue_any_request(
        &self,
        api_key: ApiKey,
        request: &dyn AnyMessage,
        api_version: i16,
        reply: RequestCompletionSender,
        kind: RequestKind,
    ) -> Result<()> {
        if self.is_closed() {
            return Err(self.closed_error());
        }

        // The mask keeps the id non-negative when the counter wraps.
        let correlation_id = self.next_correlation_id.fetch_add(1, Ordering::Relaxed) & i32::MAX;
        let client_id = Some(self.options.client_id.clone());
        let header = RequestHeader { api_key, api_version, correlation_id, client_id };
        let frame = encode_any_request(&header, request)?;
        if kind == RequestKind::Regular {
            self.options.traffic.record_request(frame.remaining());
        }

        self.shared.touch(&self.connector);
        self.enqueue(OutgoingRequest { frame, correlation_id, reply }, kind)
    }

    fn decode<R: Request>(&self, frame: Bytes, version: i16) -> Result<R::Response> {
        let mut response = decode_response::<R>(frame, version)
            .map_err(|cause| ClientError::Response { address: self.shared.address.clone(), cause })?
            .message;

        if version >= first_client_throttled_version(R::KEY) {
            self.mute(&mut response, version);
        }
        Ok(response)
    }

    /// Pauses sending for the response's `throttle_time_ms`.
    fn mute(&self, response: &mut dyn VisitMessageFields, version: i16) {
        response.each_field(version, &mut |field| {
            if let ("throttle_time_ms", FieldValueMut::I32(millis)) = (field.name, field.value)
                && *millis > 0
            {
                let until = self.connector.clock.monotonic() + Duration::from_millis(u64::from(millis.unsigned_abs()));
                self.shared.muted_until.fetch_max(until.as_millis() as u64, Ordering::Relaxed);
            }
        });
    }

    fn closed_error(&self) -> ClientError {
        let cause = self.shared.close_cause.lock().clone();
        cause.unwrap_or_else(|| ClientError::disconnected(&self.shared.address, "it was closed"))
    }
}

/// A response that has not arrived yet; see [`Connection::start`].
#[derive(Debug)]
pub struct PendingResponse<R> {
    connection: Arc<Connection>,
    receiver: oneshot::Receiver<Bytes>,
    version: i16,
    has_response: bool,
    request: PhantomData<fn() -> R>,
}

impl<R: Request> PendingResponse<R> {
    /// Waits up to `timeout` for the response.
    ///
    /// # Errors
    /// The errors of [`Connection::call`].
    pub async fn wait(self, timeout: Duration) -> Result<R::Response> {
        let frame = self.connection.reply(R::KEY, self.receiver, timeout).await?;
        if self.has_response { self.connection.decode::<R>(frame, self.version) } else { Ok(R::Response::default()) }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close("the client closed it");
    }
}

impl ConnectionState {
    fn fail(&self, cause: ClientError) {
        self.close_cause.lock().get_or_insert(cause);
        self.is_closed.store(true, Ordering::Release);
        self.close_waiters.notify_waiters();
        // `notify_one` stores a permit, so the task is woken even if it is not waiting yet.
        self.close_signal.notify_one();
    }

    /// Restarts the timer for the next response from the connection's last use.
    fn restart_response_timer(&self) {
        self.awaited_since.store(self.last_used.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    fn record_partial_transfer(&self, connector: &ConnectionFactory) {
        let now = connector.clock.monotonic().as_millis() as u64;
        self.awaited_since.store(now, Ordering::Relaxed);
        self.partial_transfer_at.store(now, Ordering::Relaxed);
    }

    fn touch(&self, connector: &ConnectionFactory) {
        self.last_used.store(connector.clock.monotonic().as_millis() as u64, Ordering::Relaxed);
    }
}

/// Returns the first version of `api` in which the client must pause for the throttle time (KIP-219). In earlier
/// versions, the broker delays its response instead.
fn first_client_throttled_version(api: ApiKey) -> i16 {
    match api {
        ApiKey::Produce | ApiKey::Metadata => 6,
        ApiKey::Fetch => 8,
        ApiKey::ListOffsets | ApiKey::JoinGroup => 3,
        _ => 0,
    }
}

/// Returns the error for a failed TLS handshake. It is retriable if the broker merely closed the connection.
fn handshake_failed(address: &Arc<str>, host: &str, cause: &io::Error) -> ClientError {
    let address = address.clone();
    let message = tls_errors::explain(cause, host).into();
    if tls_errors::is_lasting(cause) {
        ClientError::Tls { address, cause: message }
    } else {
        ClientError::Disconnected { address, kind: Some(io::ErrorKind::UnexpectedEof), cause: message }
    }
}

/// Runs a connection's reader, writer and timers until one of them ends, and then fails all pending requests.
async fn run(
    shared: Arc<ConnectionState>,
    stream: BoxStream,
    queue: mpsc::UnboundedReceiver<OutgoingRequest>,
    renewal_queue: mpsc::UnboundedReceiver<Reauthentication>,
    connector: ConnectionFactory,
    options: ConnectionOptions,
) {
    let _close_guard = ConnectionCloseGuard(&shared);
    let (reader, writer) = tokio::io::split(stream);

    let disconnected = |cause: &str| ClientError::disconnected(&shared.address, cause);
    let cause = tokio::select! {
        cause = read(reader, &shared, &connector, &options.buffers) => {
            shared.is_closed_by_peer.store(true, Ordering::Relaxed);
            match tls_errors::after_handshake(&cause) {
                _ if is_other_server(&cause) => ClientError::invalid(format!("{} {cause}", shared.address)),
                Some(message) => ClientError::Tls { address: shared.address.clone(), cause: message.into() },
                None => disconnected(&cause.to_string()),
            }
        }
        cause = write(writer, &shared, queue, &connector) => {
            cause.map_or_else(|cause| disconnected(&cause.to_string()), |()| disconnected("it was closed"))
        }
        () = idle(&shared, &connector, options.max_idle) => disconnected("it was idle for connections.max.idle.ms"),
        () = shared.close_signal.notified() => disconnected("it was closed"),
        cause = reauthenticate(renewal_queue, &connector) => cause,
    };

    tracing::debug!(address = %shared.address, %cause, "connection closed");
    // This connection may be the only one that would have expired the pool.
    options.buffers.release();
    shared.fail(cause);
    shared.in_flight.store(0, Ordering::Relaxed);
    // Dropping the senders in `pending_responses` and in the queue returns an error to every caller.
}

/// Closes a connection and fails its waiting callers when its task ends, even by a panic or cancellation.
struct ConnectionCloseGuard<'a>(&'a ConnectionState);

impl Drop for ConnectionCloseGuard<'_> {
    fn drop(&mut self) {
        self.0.fail(ClientError::disconnected(&self.0.address, "its task ended unexpectedly"));
        self.0.pending_responses.lock().clear();
    }
}

/// Completes once the connection has been idle for `max_idle`.
async fn idle(shared: &ConnectionState, connector: &ConnectionFactory, max_idle: Option<Duration>) {
    let Some(max_idle) = max_idle else { return std::future::pending().await };
    loop {
        let used = Duration::from_millis(shared.last_used.load(Ordering::Relaxed));
        let remaining = (used + max_idle).saturating_sub(connector.clock.monotonic());
        if remaining.is_zero() && shared.in_flight.load(Ordering::Relaxed) == 0 {
            return;
        }
        connector.clock.sleep(remaining.max(Duration::from_millis(100))).await;
    }
}
