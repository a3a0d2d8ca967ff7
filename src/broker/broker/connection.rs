//! Per-connection state, and the actions that can result from a request.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use strandline_common::principal::Principal;
use strandline_metrics::connections::ConnectionCountGuard;
use strandline_protocol::{Frame, Str};
use strandline_security::listener::SaslSettings;
use strandline_security::session::SaslSession;

use super::Listener;
use super::coalescing::ProduceCoalescer;
use super::rejected_batches::RejectedProduceBatches;
use crate::client_refresh::eligibility::ConnectionUsage;
use crate::fetching::config::FetchConfigCache;
use crate::fetching::queued_lookups::QueuedLookups;
use crate::request_timer::SpareTimer;

/// What the server must do after handling a request.
#[derive(Debug)]
pub enum ResponseAction {
    /// Sends the frame.
    Send(Frame),
    /// Sends the frame, if any, and then stops reading from the connection for the given time.
    Mute(Option<Frame>, Duration),
    /// Sends nothing. The connection stays open.
    Nothing,
    /// Closes the connection, with the given reason.
    Close(String),
    /// Sends the frame, and then closes the connection with the given reason.
    Last(Frame, String),
    /// Sends nothing, because the request needs the active controller and this node is not active. Client requests are
    /// then forwarded, so [`Broker::handle`](super::Broker::handle) never returns this.
    NotController,
}

/// A future that resolves to a request's [`ResponseAction`].
pub type ResponseActionFuture = Pin<Box<dyn Future<Output = ResponseAction> + Send>>;

/// The client library, as reported in ApiVersions.
#[derive(Debug, Clone, Default)]
pub(super) struct ClientSoftware {
    pub(super) name: Str,
    pub(super) version: Str,
}

/// The broker's view of one client connection.
#[derive(Debug)]
pub struct Connection {
    /// Increases with each connection.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// The kind of listener that accepted the connection.
    pub listener: Listener,
    /// The listener's name. Responses advertise each broker's address for the listener of the same name. Empty if the
    /// connection did not come from a listener.
    pub listener_name: Str,
    /// The login, if the listener requires one.
    pub sasl_session: Option<SaslSession>,
    /// When the connection was opened, on the socket clock.
    pub(super) opened_at: Duration,
    /// How many user deletions this node had seen when the connection was opened.
    pub(super) deletions_at_open: u64,
    /// The client's principal, or `None` if the client is anonymous.
    pub(super) principal: RwLock<Option<Arc<Principal>>>,
    /// Whether the client logged in with a delegation token.
    pub(super) is_delegated: AtomicBool,
    /// Whether this is the broker's internal connection to itself.
    pub(super) is_from_self: bool,
    /// The name and version of the client library, if the client has sent them.
    pub(super) client_software: OnceLock<ClientSoftware>,
    pub(super) usage: ConnectionUsage,
    pub(super) spare_timer: SpareTimer,
    /// Whether a request was rejected because this broker may have been replaced, since the last Metadata request.
    pub(super) must_ask_elsewhere: AtomicBool,
    /// How many produce requests await the replication of batches that a retry would duplicate.
    pub(super) unrepeatable_requests: AtomicU32,
    /// The id of the broker that sends heartbeats on this connection, or -1.
    pub(super) heartbeat_broker_id: AtomicI32,
    /// How long the next request has been queued behind earlier requests, in microseconds. Used only for metrics.
    pub(super) queue_time_micros: AtomicU64,
    /// Keeps this connection in the count of open connections.
    pub(super) _count_guard: Option<ConnectionCountGuard>,
    /// The open burst of produce requests, if any.
    pub(super) produce_burst: Mutex<Option<Arc<Mutex<ProduceCoalescer>>>>,
    /// Held by the request that is appending. Requests start in order and this lock is fair, so a connection's writes
    /// are appended in the order sent, even if the first write must open a log.
    pub(super) append_lock: tokio::sync::Mutex<RejectedProduceBatches>,
    /// Held by a fetch until its response is ready, so that a later fetch never returns an older state.
    pub(super) fetch_lock: tokio::sync::Mutex<()>,
    pub(super) fetch_config: FetchConfigCache,
    pub(super) queued_lookups: QueuedLookups,
    /// Whether an injected fault has held or delayed a request on this connection. Later requests then wait for
    /// `hold_lock`.
    pub(super) was_held: AtomicBool,
    /// Locked by a held or delayed request, so that later requests cannot overtake it.
    pub(super) hold_lock: tokio::sync::Mutex<()>,
}

impl Connection {
    /// Returns the client's principal.
    pub fn principal(&self) -> Arc<Principal> {
        self.principal.read().clone().unwrap_or_default()
    }

    pub(super) fn is_strandline_client(&self) -> bool {
        self.client_software.get().is_some_and(|software| &*software.name == "strandline")
    }

    /// Sets the client's principal. Until then it is anonymous.
    pub fn authenticate(&self, principal: Principal) {
        *self.principal.write() = Some(Arc::new(principal));
    }

    /// Returns whether the client logged in with a delegation token.
    pub fn is_delegated(&self) -> bool {
        self.is_delegated.load(Ordering::Relaxed)
    }

    /// Records whether the client logged in with a delegation token.
    pub fn set_delegated(&self, is_delegated: bool) {
        self.is_delegated.store(is_delegated, Ordering::Relaxed);
    }
}

/// A client's certificate identity, and the SASL login that its listener requires.
#[derive(Debug, Default)]
pub struct ClientIdentity {
    /// The user name from the client's certificate.
    pub user: Option<String>,
    /// The listener's SASL settings, if it requires a login.
    pub sasl_settings: Option<Arc<SaslSettings>>,
}
