//! The default [`QuorumNetwork`], which sends quorum requests over network connections.
//!
//! Each peer has one connection, opened on first use. The connection is replaced if it closes or a response is overdue.
//! In-flight requests keep using the old connection, because a peer with a slow disk may still respond.
//!
//! A connection attempt outlives the request that started it, and the next request resumes it. Requests to a silent
//! peer queue up, so each has only one heartbeat interval left when its turn comes: too little for a handshake on a
//! slow link.
//!
//! The messages are Strandline's own, and their versions are not negotiated: a node that does not know them closes the
//! connection.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use strandline_common::ids::NodeId;
use strandline_connection::{Connection, ConnectionOptions, NodeDialer, ResponseBuffers, TrafficCounters};
use strandline_protocol::messages::quorum_append::{QuorumAppendRequest, QuorumAppendResponse};
use strandline_protocol::messages::quorum_fetch::{QuorumFetchRequest, QuorumFetchResponse};
use strandline_protocol::messages::quorum_hello::{QuorumHelloRequest, QuorumHelloResponse};
use strandline_protocol::messages::quorum_snapshot::{QuorumSnapshotRequest, QuorumSnapshotResponse};
use strandline_protocol::messages::quorum_vote::{QuorumVoteRequest, QuorumVoteResponse};
use strandline_protocol::{ErrorCode, Request, Str};
use tokio::sync::Mutex;

use super::network::{QuorumNetwork, QuorumResponseFuture};
use super::types::QuorumNode;

/// The version of the messages.
pub(super) const VERSION: i16 = 0;
/// The timeout of each handshake step, as a multiple of the connect timeout. A peer that accepted the connection is
/// reachable, so starting over would only add to its load.
const HANDSHAKE_TIMEOUT_FACTOR: u32 = 4;

type SharedConnectionSlot = Arc<Mutex<QuorumConnectionSlot>>;

/// A controller at one particular address.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct QuorumRoute {
    id: NodeId,
    host: String,
    port: u16,
}

impl QuorumRoute {
    pub(super) fn to(node: &QuorumNode) -> QuorumRoute {
        QuorumRoute { id: node.id, host: node.host.clone(), port: node.port }
    }
}

/// The connections to the other controllers.
#[derive(Debug)]
pub(super) struct QuorumConnections {
    dialer: NodeDialer,
    timeout: Duration,
    stall_timeout: Duration,
    slots: parking_lot::Mutex<HashMap<QuorumRoute, SharedConnectionSlot>>,
}

#[derive(Default)]
struct QuorumConnectionSlot {
    connection: Option<Arc<Connection>>,
    /// When the last attempt began, on the monotonic clock.
    dialed_at: Duration,
    pending_dial: Option<QuorumResponseFuture<'static, Arc<Connection>>>,
}

impl fmt::Debug for QuorumConnectionSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuorumConnectionSlot").field("open", &self.connection).finish_non_exhaustive()
    }
}

impl QuorumConnections {
    /// Creates the pool. A connection is closed if a response takes longer than `timeout`, and is not used for new
    /// requests once a response has been pending for `stall_timeout`.
    pub(super) fn new(dialer: NodeDialer, timeout: Duration, stall_timeout: Duration) -> QuorumConnections {
        QuorumConnections { dialer, timeout, stall_timeout, slots: parking_lot::Mutex::default() }
    }

    fn slot(&self, to: &QuorumNode) -> SharedConnectionSlot {
        self.slots.lock().entry(QuorumRoute::to(to)).or_default().clone()
    }

    /// Makes the next request reconnect, unless the connection is recent.
    fn expire_connection(&self, to: &QuorumNode) {
        let now = self.dialer.connector().clock.monotonic();
        if let Ok(mut slot) = self.slot(to).try_lock_owned()
            && now >= slot.dialed_at + self.stall_timeout
        {
            slot.connection = None;
        }
    }

    /// Returns a responsive connection to `to`, dialing a new one if necessary.
    async fn connection(&self, to: &QuorumNode) -> Result<Arc<Connection>, String> {
        let slot = self.slot(to);
        let mut slot = slot.lock().await;

        if let Some(attempt) = &mut slot.pending_dial {
            // This attempt may have been abandoned long ago, so its failure does not fail the request.
            let result = attempt.await;
            slot.pending_dial = None;
            slot.connection =
                result.inspect_err(|reason| tracing::debug!(%to, reason, "a connection attempt failed")).ok();
        }
        if let Some(open) = slot.connection.as_ref().filter(|connection| connection.is_responsive(self.stall_timeout)) {
            return Ok(open.clone());
        }

        slot.connection = None;
        slot.dialed_at = self.dialer.connector().clock.monotonic();
        // Store the attempt in the slot, so that the next request can resume it if this one is cancelled.
        let result = slot.pending_dial.insert(self.dial(to.clone())).await;
        slot.pending_dial = None;
        slot.connection = result.clone().ok();
        result
    }

    fn dial(&self, to: QuorumNode) -> QuorumResponseFuture<'static, Arc<Connection>> {
        let dialer = self.dialer.clone();
        let options = ConnectionOptions {
            client_id: Str::from_static("strandline-controller"),
            connect_timeout: self.stall_timeout,
            request_timeout: self.stall_timeout * HANDSHAKE_TIMEOUT_FACTOR,
            max_idle: None,
            buffers: ResponseBuffers::default(),
            traffic: TrafficCounters::default(),
        };
        Box::pin(async move {
            dialer.dial(to.known_id(), &to.host, to.port, options).await.map_err(|error| error.to_string())
        })
    }

    fn send_request<'a, R: Request + Send + Sync + 'a>(
        &'a self,
        to: &'a QuorumNode,
        request: R,
    ) -> QuorumResponseFuture<'a, R::Response>
    where
        R::Response: Send,
    {
        Box::pin(async move {
            let connection = self.connection(to).await?;
            connection.call_at(&request, VERSION, self.timeout).await.map_err(|error| error.to_string())
        })
    }
}

impl QuorumNetwork for QuorumConnections {
    fn vote<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumVoteRequest,
    ) -> QuorumResponseFuture<'a, QuorumVoteResponse> {
        self.send_request(to, request)
    }

    fn append<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumAppendRequest,
    ) -> QuorumResponseFuture<'a, QuorumAppendResponse> {
        self.send_request(to, request)
    }

    fn snapshot<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumSnapshotRequest,
    ) -> QuorumResponseFuture<'a, QuorumSnapshotResponse> {
        self.send_request(to, request)
    }

    fn hello<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumHelloRequest,
    ) -> QuorumResponseFuture<'a, QuorumHelloResponse> {
        Box::pin(async move {
            let response = self.send_request(to, request).await?;
            // A bootstrap server cannot be verified, so a stale name may have led to the wrong node.
            let names_leader = response.leader_id >= 0 && response.error_code != ErrorCode::INCONSISTENT_CLUSTER_ID;
            if to.known_id().is_none() && !names_leader {
                self.expire_connection(to);
            }
            Ok(response)
        })
    }

    fn fetch<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumFetchRequest,
    ) -> QuorumResponseFuture<'a, QuorumFetchResponse> {
        Box::pin(async move {
            let connection = self.connection(to).await?;
            connection.call_at(&request, VERSION, self.stall_timeout).await.map_err(|error| error.to_string())
        })
    }

    fn wait_for_lookup<'a>(&'a self, to: &'a QuorumNode) -> BoxFuture<'a, ()> {
        // The resolver logs a failure, and the next request returns it.
        Box::pin(async move { _ = self.dialer.resolve(&to.host).await })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use futures_util::future::join_all;
    use strandline_connection::testing::{FakeBroker, ScriptedResponse, all_versions, connector, while_time_passes};
    use strandline_protocol::messages::api_versions::ApiVersionsRequest;

    use super::*;
    use crate::QuorumTimeouts;

    /// Requests a connection at the keepalive rate for six seconds. Returns whether the last request got a connection.
    async fn connects_for_keepalives(peer: &Arc<FakeBroker>) -> bool {
        let timing = QuorumTimeouts::default();
        let (connector, clock) = connector(peer);
        let connections =
            QuorumConnections::new(NodeDialer::new(connector.clone(), None), timing.request, 2 * timing.response);
        let voter = QuorumNode { host: "fake".to_owned(), ..Default::default() };

        let keepalive = async |number: u32| {
            connector.clock.sleep(timing.heartbeat * number).await;
            tokio::select! {
                result = connections.connection(&voter) => result.is_ok(),
                () = connector.clock.sleep(timing.response) => false,
            }
        };
        while_time_passes(&clock, join_all((0..80).map(&keepalive))).await.pop().unwrap()
    }

    #[tokio::test]
    async fn a_slow_handshake_outlives_the_requests_that_wait_for_it() {
        let peer = FakeBroker::new(1);
        peer.on(|_: ApiVersionsRequest, _| ScriptedResponse::Later(Duration::from_secs(3), all_versions()));
        assert!(connects_for_keepalives(&peer).await);
        assert_eq!(peer.connects.load(Ordering::SeqCst), 1);
    }

    #[tokio::test]
    async fn a_silent_peer_does_not_get_a_connection_per_request() {
        let peer = FakeBroker::new(1);
        peer.on(|_: ApiVersionsRequest, _| ScriptedResponse::Silence);
        assert!(!connects_for_keepalives(&peer).await);
        assert_eq!(peer.connects.load(Ordering::SeqCst), 1);
    }
}
