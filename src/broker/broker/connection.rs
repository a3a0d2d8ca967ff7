//! A client's connection, and what happens in response to its requests.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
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
use crate::fetching::config::FetchConfigCache;
use crate::fetching::queued_lookups::QueuedLookups;

/// What happens in response to a request.
#[derive(Debug)]
pub enum ResponseAction {
    /// Sends these bytes.
    Send(Frame),
    /// Sends these bytes, if there are any, and then reads nothing from the connection for this long.
    Mute(Option<Frame>, Duration),
    /// Sends nothing. The connection stays open.
    Nothing,
    /// Closes the connection, for this reason.
    Close(String),
    /// Sends these bytes, and then closes the connection, for this reason.
    Last(Frame, String),
    /// Sends nothing, because only the active controller can answer, and this node is not it. Requests of clients are
    /// then forwarded, so [`Broker::handle`](super::Broker::handle) never returns this.
    NotController,
}

/// The future of a response.
pub type ResponseActionFuture = Pin<Box<dyn Future<Output = ResponseAction> + Send>>;

/// The broker's view of one client connection.
#[derive(Debug)]
pub struct Connection {
    /// Increases with each connection.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// The kind of listener that accepted it.
    pub listener: Listener,
    /// The name of that listener. Responses give the addresses that other brokers have under the same name. Empty if
    /// the connection came from no listener.
    pub listener_name: Str,
    /// The login, if the listener requires one.
    pub login: Option<SaslSession>,
    /// When it was opened, on the socket clock.
    pub(super) since: Duration,
    /// The client's principal; `None` for the anonymous one.
    pub(super) principal: RwLock<Option<Arc<Principal>>>,
    /// Whether the client logged in with a delegation token.
    pub(super) is_delegated: AtomicBool,
    /// Whether this broker sends requests to itself on it.
    pub(super) is_own: bool,
    /// The name and the version of the client's library, if it has sent them.
    pub(super) software: OnceLock<(Str, Str)>,
    /// The broker that sends its heartbeats on this connection; -1 for none.
    pub(super) broker: AtomicI32,
    /// How long the request that begins next has waited for earlier ones, in microseconds. Only counted for metrics.
    pub(super) waited: AtomicU64,
    /// Counts it as open.
    pub(super) _counted: Option<ConnectionCountGuard>,
    /// The burst that is being gathered.
    pub(super) burst: Mutex<Option<Arc<Mutex<ProduceCoalescer>>>>,
    /// Held by the request that may write now. Requests start in their order and this lock is fair, so the writes of
    /// one connection are appended in the order in which they were sent, even if the first of them must open a log.
    pub(super) append_lock: tokio::sync::Mutex<RejectedProduceBatches>,
    /// Held by the fetch that may read now, until it has its response. So a later fetch never shows an older state.
    pub(super) reading: tokio::sync::Mutex<()>,
    pub(super) fetch_config: FetchConfigCache,
    pub(super) queued_lookups: QueuedLookups,
    /// Whether an injected fault has held or delayed one of its requests. Later requests then wait for `held`.
    pub(super) was_held: AtomicBool,
    /// Locked by the request that is held or delayed, so that no later one overtakes it.
    pub(super) held: tokio::sync::Mutex<()>,
}

impl Connection {
    /// Returns the client's principal.
    pub fn principal(&self) -> Arc<Principal> {
        self.principal.read().clone().unwrap_or_default()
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

/// How a client has identified itself, and must do so.
#[derive(Debug, Default)]
pub struct ClientIdentity {
    /// The user of its certificate.
    pub user: Option<String>,
    /// The logins of the listener, if it requires one.
    pub logins: Option<Arc<SaslSettings>>,
}
