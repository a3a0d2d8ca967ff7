//! The broker's network layer: listeners, and connections that read requests and write responses.
//!
//! A [`Server`] binds one of the broker's listeners, and accepts connections within the limits (`connection_limiter`).
//! It serves each connection in a separate task (`connection`), which splits the incoming data into frames ([`frame`]).
//! Only the broker interprets the requests. Once shutdown starts, no more connections are accepted, and existing
//! connections send their final responses.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod bucket_pipeline;
mod closable_stream;
mod connection;
mod connection_limiter;
pub mod frame;
mod interruptions;
mod low_watermark;
mod pipeline;
mod read_ahead;
mod sendfile;

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use strandline_broker::{Broker, Listener};
use strandline_common::buffer::BufferPool;
use strandline_common::clock::SharedClock;
use strandline_common::shutdown::Shutdown;
use strandline_common::transport::{BoxStream, SharedTransport, TransportListener};
use strandline_config::listener::ListenerSpec;
use strandline_config::{ConfigValues, broker as key, rules};
use strandline_protocol::Str;
use strandline_security::SecurityConfigError;
use strandline_security::listener::ListenerSecurity;
use tracing::{info, warn};

use closable_stream::ClosableStream;
use connection::ConnectionContext;
use connection_limiter::{ConnectionLimiter, ConnectionPermit};
use frame::{FrameReader, RequestMemoryPool};

/// How many bytes of request buffers are kept for reuse.
const POOLED_BUFFER_BYTES: usize = 16 << 20;
/// The backoff after a failed accept, for example when the system is out of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// How long a client connection may be inactive while the broker is fenced because its disk is stalled.
const HUNG_DISK_MAX_IDLE: Duration = Duration::from_secs(2);

/// Returns the TCP transport for a broker. On Linux, it serves large plaintext fetches with `sendfile`.
pub fn tcp_transport() -> SharedTransport {
    #[cfg(target_os = "linux")]
    let transport = sendfile::SendfileTransport;
    #[cfg(not(target_os = "linux"))]
    let transport = strandline_common::transport::TcpTransport;
    Arc::new(transport)
}

/// The current limits on connections.
#[derive(Debug)]
struct ConnectionLimits {
    /// `max.connections`
    connections: usize,
    /// `max.connections.per.ip`
    per_address: usize,
    /// `max.connections.per.ip.overrides`
    by_address: HashMap<IpAddr, usize>,
}

impl ConnectionLimits {
    fn from_config(values: &ConfigValues) -> ConnectionLimits {
        let count = |limit: i32| usize::try_from(limit).unwrap_or(0);
        ConnectionLimits {
            connections: count(values.get(key::MAX_CONNECTIONS)),
            per_address: count(values.get(key::MAX_CONNECTIONS_PER_IP)),
            // The value was validated when it was set.
            by_address: rules::connections_by_address(values).unwrap_or_default(),
        }
    }

    /// Returns the connection limit for an address.
    fn limit_for(&self, address: IpAddr) -> usize {
        self.by_address.get(&address.to_canonical()).copied().unwrap_or(self.per_address)
    }
}

/// A listener that is bound but does not accept connections yet. Its address is known, so the broker can advertise it.
#[derive(Debug)]
pub struct Server {
    listener: Box<dyn TransportListener>,
    transport: SharedTransport,
    spec: ListenerSpec,
    security: Arc<ListenerSecurity>,
    address: SocketAddr,
}

impl Server {
    /// Binds a listener with the given security settings. Port 0 selects any free port.
    pub async fn bind(
        transport: &SharedTransport,
        spec: ListenerSpec,
        security: ListenerSecurity,
    ) -> io::Result<Server> {
        let listener = transport.bind(&spec.endpoint.host, spec.endpoint.port).await?;
        let address = listener.local_addr()?;
        Ok(Server { listener, transport: transport.clone(), spec, security: Arc::new(security), address })
    }

    /// Returns the listener's specification.
    pub fn spec(&self) -> &ListenerSpec {
        &self.spec
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Checks that the listener's certificates and keys could be read.
    ///
    /// # Errors
    /// A message that names the config key.
    pub fn check(&self) -> Result<(), SecurityConfigError> {
        self.security.check(&self.spec)
    }

    /// Reloads the certificates and keys for new connections after a config change.
    pub fn reload_security(&self, values: &ConfigValues) {
        match self.security.follow(values, &self.spec) {
            Ok(true) => {
                info!(
                    listener = %self.spec.endpoint,
                    "reloaded the certificates for new connections after a configuration change"
                )
            }
            Ok(false) => {}
            Err(error) => warn!(%error, "could not reload the certificates: the old ones stay in use"),
        }
    }

    /// Accepts connections and serves them until the broker's shutdown begins.
    pub fn start(self, broker: Arc<Broker>, clock: SharedClock) {
        let shutdown = broker.node().shutdown.clone();
        broker.watch_certificates(&self.spec.endpoint.name, &self.security);
        if let Some(issuer) = self.security.logins.as_ref().and_then(|logins| logins.issuer.clone()) {
            let refreshing = issuer.keep_current(self.transport.clone(), clock.clone());
            let stopping = shutdown.clone();
            shutdown.spawn(async move {
                tokio::select! {
                    () = refreshing => {}
                    () = stopping.begun() => {}
                }
            });
        }

        let values = broker.node().values();
        // Set the size only if configured. A fixed size disables the kernel's autotuning, and limits a distant reader
        // to one buffer per round trip.
        if values.is_set(key::SOCKET_SEND_BUFFER_BYTES)
            && let Ok(bytes) = usize::try_from(values.get(key::SOCKET_SEND_BUFFER_BYTES))
            && let Err(reason) = self.listener.limit_send_buffer(bytes)
        {
            warn!(address = %self.address, %reason, "could not set the send buffer size to socket.send.buffer.bytes");
        }
        shutdown.clone().spawn(self.accept(broker, clock, shutdown));
    }

    /// Accepts connections within the current limits until shutdown, and spawns a task for each. At `max.connections`,
    /// new connections wait in the kernel's backlog.
    async fn accept(self, broker: Arc<Broker>, clock: SharedClock, shutdown: Shutdown) {
        let mut configs = broker.node().watch_values();
        let mut values = configs.borrow().clone();
        self.reload_security(&values);

        let memory_pool = request_memory_pool(&values);
        let max_idle = u64::try_from(values.get(key::CONNECTIONS_MAX_IDLE_MS)).ok().map(Duration::from_millis);

        let limiter = ConnectionLimiter::default();
        if self.spec.role == Listener::Client {
            shutdown.spawn(release_stuck_clients(broker.clone(), limiter.clone(), clock.clone()));
        }
        let name = Str::from(self.spec.endpoint.name.as_str());

        loop {
            let current = configs.borrow_and_update().clone();
            if !Arc::ptr_eq(&current, &values) {
                self.reload_security(&current);
                values = current;
            }

            let limits = ConnectionLimits::from_config(&values);
            limiter.shrink(limits.connections);
            let is_full = limiter.count() >= limits.connections;
            let accepted = tokio::select! {
                biased;
                () = shutdown.begun() => return,
                // This cannot fail, because the broker is alive here and owns the sender.
                _ = configs.changed() => continue,
                () = limiter.wait_for_close(), if is_full => continue,
                accepted = self.listener.accept(), if !is_full => accepted,
            };

            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(reason) => {
                    warn!(address = %self.address, %reason, "could not accept a connection");
                    if shutdown.unless_begun(clock.sleep(ACCEPT_BACKOFF)).await.is_none() {
                        return;
                    }
                    continue;
                }
            };

            let Some(permit) = admit(&limiter, &limits, peer, clock.monotonic()) else { continue };

            let is_client = broker.node().is_for_clients(self.spec.role, &name);
            if is_client && let Some(time) = broker.access().refuse_connection(peer.ip()) {
                info!(%peer, "connection refused: its address exceeded the rate limit (connection_creation_rate)");
                shutdown.spawn(hold(stream, permit, clock.clone(), shutdown.clone(), time));
                continue;
            }

            let stream = ClosableStream::new(stream);
            permit.set_closer(stream.handle());
            let reader = self.frame_reader(&stream, memory_pool.clone());

            let session = ConnectionContext {
                broker: broker.clone(),
                listener: self.spec.role,
                security: self.security.clone(),
                name: name.clone(),
                clock: clock.clone(),
                shutdown: shutdown.clone(),
                max_idle,
                reader,
                permit,
            };
            shutdown.spawn(connection::serve(session, Box::new(stream), peer));

            // Pause accepting if the broker-wide connection creation rate is exceeded.
            let pause = if is_client { broker.access().count_connection() } else { Duration::ZERO };
            if !pause.is_zero() && shutdown.unless_begun(clock.sleep(pause)).await.is_none() {
                return;
            }
        }
    }

    /// Creates the frame reader for a new connection.
    fn frame_reader(&self, stream: &ClosableStream, memory_pool: RequestMemoryPool) -> FrameReader {
        let mut reader = FrameReader::new(memory_pool);
        if self.security.tls.is_some() {
            reader.set_low_watermark(low_watermark::ReceiveLowWatermark::new(stream.handle()));
        }
        reader
    }
}

/// Registers a connection. Returns `None` if its address already has too many connections.
fn admit(
    limiter: &ConnectionLimiter,
    limits: &ConnectionLimits,
    peer: SocketAddr,
    now: Duration,
) -> Option<ConnectionPermit> {
    match limiter.admit(peer.ip(), limits.limit_for(peer.ip()), now) {
        Ok(permit) => Some(permit),
        Err(count) => {
            info!(%peer, "connection closed: its address already has {count} connections (max.connections.per.ip)");
            None
        }
    }
}

fn request_memory_pool(values: &ConfigValues) -> RequestMemoryPool {
    RequestMemoryPool::new(
        BufferPool::new(POOLED_BUFFER_BYTES),
        usize::try_from(values.get(key::SOCKET_REQUEST_MAX_BYTES)).unwrap_or(0),
        usize::try_from(values.get(key::QUEUED_MAX_REQUEST_BYTES)).ok(),
    )
}

/// Closes inactive connections while the broker's disk is stalled or it is handing over its partitions. Otherwise, a
/// client whose request is stuck on the disk would wait for its own timeout before looking for the new leader.
async fn release_stuck_clients(broker: Arc<Broker>, connections: ConnectionLimiter, clock: SharedClock) {
    let node = broker.node();
    while node.shutdown.unless_begun(node.wait_to_release_clients()).await.is_some() {
        let count = connections.close_inactive(clock.monotonic().saturating_sub(HUNG_DISK_MAX_IDLE));
        if count > 0 {
            info!(count, "closed stuck and idle connections because the disk hangs or this broker is slow");
        }
        if node.shutdown.unless_begun(clock.sleep(HUNG_DISK_MAX_IDLE / 2)).await.is_none() {
            return;
        }
    }
}

/// Holds a connection open for `time` without serving it, and then closes it.
async fn hold(stream: BoxStream, permit: ConnectionPermit, clock: SharedClock, shutdown: Shutdown, time: Duration) {
    tokio::select! {
        () = clock.sleep(time) => {}
        () = permit.must_close() => {}
        () = shutdown.begun() => {}
    }
    drop(stream);
}
