//! Communication between controllers.
//!
//! [`QuorumNetwork`] is the quorum's entire network interface: five fallible requests. `transport` implements it over
//! connections, while tests and simulations deliver requests in memory and break links by returning errors.
//! `QuorumPeers` adapts it to openraft and tracks each controller's address, taken from the configuration or the
//! controller's last request, with the log as a fallback. Requests to a node without an address go through `relay`.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use openraft::error::{
    InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, SnapshotMismatch, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::{AnyError, RaftNetwork, RaftNetworkFactory, SnapshotSegmentId};
use parking_lot::{Mutex, RwLock};
use strandline_common::address::HostPort;
use strandline_common::clock::SharedClock;
use strandline_common::ids::{NodeId, Timestamp};
use strandline_protocol::messages::quorum_append::{QuorumAppendRequest, QuorumAppendResponse};
use strandline_protocol::messages::quorum_fetch::{QuorumFetchRequest, QuorumFetchResponse};
use strandline_protocol::messages::quorum_hello::{QuorumHelloRequest, QuorumHelloResponse};
use strandline_protocol::messages::quorum_snapshot::{QuorumSnapshotRequest, QuorumSnapshotResponse};
use strandline_protocol::messages::quorum_vote::{QuorumVoteRequest, QuorumVoteResponse, QuorumWay};
use strandline_protocol::{ErrorCode, Str};
use tokio::sync::Notify;

use super::election::{self, CandidateStateMachine};
use super::fetching::FallbackListener;
use super::host_load::HostLoad;
use super::joining::HELLO_TIMEOUT;
use super::relay::ReplicationRelay;
use super::staleness::{StaleVoterDetector, VoteGrantPolicy};
use super::types::{QuorumNode, RaftTypeConfig, Vote};
use super::wire;

/// The initial and maximum backoff before retrying an unreachable controller.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(100));

/// A pending response, or a description of why the request failed.
pub(crate) type QuorumResponseFuture<'a, R> = Pin<Box<dyn Future<Output = Result<R, String>> + Send + 'a>>;

/// Sends requests to other controllers. A call is dropped if its response is no longer needed.
pub trait QuorumNetwork: Send + Sync + fmt::Debug + 'static {
    /// Requests a vote.
    fn vote<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumVoteRequest,
    ) -> QuorumResponseFuture<'a, QuorumVoteResponse>;
    /// Sends entries.
    fn append<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumAppendRequest,
    ) -> QuorumResponseFuture<'a, QuorumAppendResponse>;
    /// Sends a chunk of a snapshot.
    fn snapshot<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumSnapshotRequest,
    ) -> QuorumResponseFuture<'a, QuorumSnapshotResponse>;
    /// Introduces this node, and asks for the leader.
    fn hello<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumHelloRequest,
    ) -> QuorumResponseFuture<'a, QuorumHelloResponse>;
    /// Polls the leader for its next call. Fails if the connection stalls.
    fn fetch<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumFetchRequest,
    ) -> QuorumResponseFuture<'a, QuorumFetchResponse>;
    /// Waits until the first lookup of a node's host name has succeeded or failed.
    fn wait_for_lookup<'a>(&'a self, _to: &'a QuorumNode) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// A voter's reply to a vote or pre-vote request.
pub(super) struct VoterReply {
    pub(super) response: VoteResponse<NodeId>,
    pub(super) has_leader: bool,
}

/// The client side of the quorum protocol, with per-peer addresses and contact state.
#[derive(Debug)]
pub(super) struct QuorumPeers {
    pub(super) local_node: QuorumNode,
    cluster_id: Option<String>,
    network: Arc<dyn QuorumNetwork>,
    clock: SharedClock,
    pub(super) host_load: HostLoad,
    addresses: RwLock<HashMap<NodeId, HostPort>>,
    follower_contacts: RwLock<HashMap<NodeId, FollowerContactTimes>>,
    /// The controllers that could not be reached by the last request.
    unreachable: Mutex<HashSet<NodeId>>,
    /// The controllers contacted since this node last heard from a leader, mapped to the time of the oldest unanswered
    /// request, if any.
    silent_since: Mutex<HashMap<NodeId, Option<Duration>>>,
    /// This node's election attempt, if one is in progress.
    pub(super) candidacy: Mutex<Option<CandidateStateMachine>>,
    /// Whether this node has resigned: openraft still considers it the leader, but it sends no entries (see
    /// `leadership`).
    has_resigned: AtomicBool,
    /// When each voter last responded to a probe of the resigned leader, on the monotonic clock.
    pub(super) probe_response_times: Mutex<HashMap<NodeId, Duration>>,
    pub(super) staleness: StaleVoterDetector,
    pub(super) fetches_log: bool,
    pub(super) fallback_listener: FallbackListener,
    pub(super) relay: ReplicationRelay,
    /// The non-voting members, whose absence does not affect the quorum.
    pub(super) observers: Mutex<HashSet<NodeId>>,
    /// Notified when a follower knows of a broker that cannot reach this leader (`reachability`).
    pub(super) disconnection_reported: Notify,
}

/// What a hello request asks for.
#[derive(Debug, Clone, Copy)]
pub(super) enum HelloIntent {
    /// Only the recipient's view of the quorum.
    Query,
    /// To receive the log and, with `wants_vote`, to become a voter.
    Join { wants_vote: bool },
}

/// When a follower last responded to an append or a keepalive from this leader, and when it was last fully caught up.
/// -1 means never.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FollowerContactTimes {
    pub(super) responded_at: Timestamp,
    pub(super) caught_up_at: Timestamp,
    /// The time of the last response on the monotonic clock.
    responded_at_monotonic: Duration,
}

impl QuorumPeers {
    pub(super) fn new(
        local_node: QuorumNode,
        cluster_id: Option<String>,
        network: Arc<dyn QuorumNetwork>,
        clock: SharedClock,
        known: &[QuorumNode],
        staleness: StaleVoterDetector,
        fetches_log: bool,
    ) -> QuorumPeers {
        let addresses = known.iter().map(|voter| (voter.id, HostPort::new(&voter.host, voter.port))).collect();
        QuorumPeers {
            local_node,
            cluster_id,
            network,
            clock,
            host_load: HostLoad::default(),
            addresses: RwLock::new(addresses),
            follower_contacts: RwLock::default(),
            unreachable: Mutex::default(),
            silent_since: Mutex::default(),
            candidacy: Mutex::default(),
            has_resigned: AtomicBool::new(false),
            probe_response_times: Mutex::default(),
            staleness,
            fetches_log,
            fallback_listener: FallbackListener::default(),
            relay: ReplicationRelay::default(),
            observers: Mutex::default(),
            disconnection_reported: Notify::new(),
        }
    }

    /// Returns whether this node has resigned as the leader.
    pub(super) fn has_resigned(&self) -> bool {
        self.has_resigned.load(Ordering::Relaxed)
    }

    /// Marks this leader as resigned for `reason`, or clears the mark if `reason` is `None`.
    pub(super) fn set_resigned(&self, reason: Option<&str>) {
        let had_resigned = self.has_resigned.swap(reason.is_some(), Ordering::Relaxed);
        if !had_resigned && let Some(reason) = reason {
            tracing::warn!(node = self.local_node.id, "resigning as the quorum's leader: {reason}");
        }
    }

    /// Fails if this node has resigned and must not send leader requests.
    fn check_leads(&self) -> Result<(), Unreachable> {
        if self.has_resigned() { Err(unreachable("this leader has resigned")) } else { Ok(()) }
    }

    /// Returns a granted response if `voter` has already granted exactly this request.
    pub(super) fn already_granted_response(
        &self,
        voter: NodeId,
        request: &VoteRequest<NodeId>,
    ) -> Option<VoteResponse<NodeId>> {
        let has_granted = self.candidacy.lock().as_ref()?.has_granted(voter, election::ballot(request)?);
        has_granted.then_some(VoteResponse { vote: request.vote, vote_granted: true, last_log_id: request.last_log_id })
    }

    /// Sends one vote or pre-vote request, without retrying. Returns `None` if the request fails or either node
    /// abstains.
    pub(super) async fn request_vote(&self, to: &QuorumNode, request: &VoteRequest<NodeId>) -> Option<VoterReply> {
        let to = self.with_current_address(to);
        let message = self.vote_request(&to, request);
        let response = self.send_request(&to, self.network.vote(&to, message)).await.ok()?;
        response.error_code.ok().ok()?;
        self.note_response(to.id);

        self.staleness.merge(&response.generations);
        if response.abstains || self.staleness.policy() == VoteGrantPolicy::Abstain {
            return None;
        }
        Some(VoterReply { response: wire::read_vote_response(&response).ok()?, has_leader: response.has_leader })
    }

    /// Sends a pre-vote to exchange generations with a voter, and returns the voter's state.
    pub(super) async fn poll_voter(&self, to: &QuorumNode) -> Option<VoteResponse<NodeId>> {
        // The voters of a restored cluster have no addresses in its log yet.
        let to = Some(self.with_current_address(to)).filter(|to| !to.host.is_empty())?;
        let response = self.network.vote(&to, self.vote_request(&to, &election::pre_vote())).await.ok()?;
        response.error_code.ok().ok()?;
        self.staleness.merge(&response.generations);
        wire::read_vote_response(&response).ok()
    }

    fn vote_request(&self, to: &QuorumNode, request: &VoteRequest<NodeId>) -> QuorumVoteRequest {
        QuorumVoteRequest {
            generations: self.staleness.to_message(),
            ..wire::encode_vote_request(self.route_to(to), request)
        }
    }

    /// Sends a hello to all `nodes` concurrently, and returns the responses that arrive before the timeout.
    pub(super) async fn send_hello_to_all(&self, nodes: Vec<QuorumNode>) -> Vec<(QuorumNode, QuorumHelloResponse)> {
        let query = |node: QuorumNode| async move {
            // Slow DNS must not make a running cluster look absent.
            self.network.wait_for_lookup(&node).await;
            let response = tokio::select! {
                response = self.hello(&node, HelloIntent::Query) => response.ok(),
                () = self.clock.sleep(HELLO_TIMEOUT) => None,
            };
            response.map(|response| (node, response))
        };
        join_all(nodes.into_iter().map(query)).await.into_iter().flatten().collect()
    }

    /// Records a controller's address.
    pub(super) fn record_address(&self, id: NodeId, host: &str, port: u16) {
        let is_known = self.addresses.read().get(&id).is_some_and(|known| known.host == host && known.port == port);
        if id != self.local_node.id && !is_known && !host.is_empty() {
            self.addresses.write().insert(id, HostPort::new(host, port));
        }
    }

    /// Forgets the address of a node that fetches the log.
    pub(super) fn forget_address(&self, id: NodeId) {
        self.addresses.write().remove(&id);
    }

    /// Returns when a controller last responded to this node as its leader.
    pub(super) fn follower_contact(&self, id: NodeId) -> FollowerContactTimes {
        self.follower_contacts.read().get(&id).copied().unwrap_or(FollowerContactTimes {
            responded_at: -1,
            caught_up_at: -1,
            responded_at_monotonic: Duration::ZERO,
        })
    }

    /// Returns whether a controller has responded to an append or a keepalive within the last `time`.
    pub(super) fn has_answered_within(&self, id: NodeId, time: Duration) -> bool {
        let since = self.follower_contacts.read().get(&id).map(|answered| answered.responded_at_monotonic);
        since.is_some_and(|since| self.clock.monotonic().saturating_sub(since) < time)
    }

    /// Returns when a controller last responded to this node as its leader, on the monotonic clock.
    pub(super) fn answered_at(&self, id: NodeId) -> Option<Duration> {
        self.follower_contacts.read().get(&id).map(|answered| answered.responded_at_monotonic)
    }

    /// Returns how long a controller has left this node's requests unanswered, or `None` if none were sent.
    pub(super) fn silence_of(&self, id: NodeId) -> Option<Duration> {
        let since = *self.silent_since.lock().get(&id)?;
        Some(since.map_or(Duration::ZERO, |since| self.clock.monotonic().saturating_sub(since)))
    }

    /// Clears the unanswered requests. A follower does not retry them, so they would otherwise stay unanswered forever.
    pub(super) fn forget_silences(&self) {
        self.silent_since.lock().clear();
    }

    fn note_request(&self, id: NodeId) {
        self.silent_since.lock().entry(id).or_default().get_or_insert_with(|| self.clock.monotonic());
    }

    fn note_response(&self, id: NodeId) {
        self.silent_since.lock().insert(id, None);
    }

    fn record_append_response(&self, id: NodeId, is_caught_up: bool) {
        self.note_response(id);
        let responded_at = self.clock.now();
        let responded_at_monotonic = self.clock.monotonic();

        let mut contacts = self.follower_contacts.write();
        let known = contacts.entry(id).or_insert(FollowerContactTimes {
            responded_at,
            caught_up_at: -1,
            responded_at_monotonic,
        });
        known.responded_at = responded_at;
        known.responded_at_monotonic = responded_at_monotonic;
        if is_caught_up {
            known.caught_up_at = responded_at;
        }
    }

    /// Returns the voter with its current address.
    pub(super) fn with_current_address(&self, voter: &QuorumNode) -> QuorumNode {
        match self.addresses.read().get(&voter.id) {
            Some(HostPort { host, port }) => QuorumNode { host: host.clone(), port: *port, ..voter.clone() },
            None => voter.clone(),
        }
    }

    /// Sends a request to a controller, and logs when it becomes unreachable and when it responds again.
    async fn send_request<R>(&self, to: &QuorumNode, request: QuorumResponseFuture<'_, R>) -> Result<R, Unreachable> {
        self.note_request(to.id);
        let result = request.await;
        // Observers are handled separately, because one that fetches logs its own connection problems.
        if to.host.is_empty() || self.observers.lock().contains(&to.id) {
            self.log_observer_contact(to, result.as_ref().err());
            return result.map_err(unreachable);
        }

        match result {
            Ok(response) => {
                if self.unreachable.lock().remove(&to.id) {
                    tracing::info!(%to, "connected to a controller again");
                }
                Ok(response)
            }
            Err(reason) => {
                if self.unreachable.lock().insert(to.id) {
                    tracing::warn!(%to, reason, "cannot reach a controller");
                }
                Err(unreachable(reason))
            }
        }
    }

    /// Logs when an observer's listener becomes unreachable. An observer that fetches logs its own problems.
    fn log_observer_contact(&self, observer: &QuorumNode, failure: Option<&String>) {
        match failure {
            Some(reason) if !observer.host.is_empty() && self.unreachable.lock().insert(observer.id) => {
                tracing::info!(to = observer.id, %reason, "cannot send metadata to a non-voting node");
            }
            None if self.unreachable.lock().remove(&observer.id) => {
                tracing::info!(to = observer.id, "resumed sending metadata to a non-voting node");
            }
            _ => {}
        }
    }

    /// Sends a follower a keepalive, which involves no disk I/O, and records the response.
    pub(super) async fn send_keepalive(&self, to: &QuorumNode, vote: Vote) {
        let to = self.with_current_address(to);
        let message = wire::encode_append(self.route_to(&to), &wire::keepalive_request(vote));
        let response = self.network.append(&to, message).await;
        let response = response.ok().filter(|response| response.error_code.ok().is_ok());
        if response.is_some_and(|response| wire::read_append_response(&response).is_ok_and(|read| read.is_success())) {
            let is_caught_up = false;
            self.record_append_response(to.id, is_caught_up);
        }
    }

    /// Sends a hello request.
    pub(super) async fn hello(&self, to: &QuorumNode, intent: HelloIntent) -> Result<QuorumHelloResponse, String> {
        let (joins, wants_vote) = match intent {
            HelloIntent::Query => (false, false),
            HelloIntent::Join { wants_vote } => (true, wants_vote),
        };
        let is_stale = self.staleness.is_stale();
        let request = QuorumHelloRequest { joins, wants_vote, is_stale, ..self.hello_request(to) };
        self.note_request(to.id);
        self.network.hello(to, request).await.inspect(|_| self.note_response(to.id))
    }

    /// Tells a controller that this broker cannot reach the active controller.
    pub(super) async fn report_disconnection(&self, to: &QuorumNode) {
        let request = QuorumHelloRequest { is_disconnected: true, ..self.hello_request(to) };
        if let Err(reason) = self.network.hello(to, request).await {
            tracing::debug!(%to, reason, "could not report that the active controller is unreachable");
        }
    }

    fn hello_request(&self, to: &QuorumNode) -> QuorumHelloRequest {
        let cluster_id = Str::from(self.cluster_id.as_deref().unwrap_or_default());
        QuorumHelloRequest { way: self.route_to(to), cluster_id, wants_fetch: self.fetches_log, ..Default::default() }
    }

    /// Polls the leader for its next call. `reply` is the ID of the previous call and the reply to it.
    pub(super) async fn fetch(
        &self,
        to: &QuorumNode,
        reply: Option<(i64, Bytes)>,
    ) -> Result<QuorumFetchResponse, String> {
        let (call_id, reply) = reply.unwrap_or((-1, Bytes::new()));
        self.note_request(to.id);
        self.network.fetch(to, QuorumFetchRequest { way: self.route_to(to), call_id, reply }).await
    }

    fn route_to(&self, target: &QuorumNode) -> QuorumWay {
        let fallback = self.fallback_listener.address.borrow().clone();
        let HostPort { host, port } =
            fallback.unwrap_or_else(|| HostPort::new(&self.local_node.host, self.local_node.port));
        QuorumWay {
            sender_id: self.local_node.id,
            sender_directory_id: self.local_node.directory_id,
            sender_host: Str::from(host),
            sender_port: port,
            target_id: target.id,
            target_directory_id: target.directory_id,
        }
    }
}

/// Creates openraft's connections to the other controllers.
#[derive(Debug, Clone)]
pub(super) struct PeerConnectionFactory {
    pub(super) peers: Arc<QuorumPeers>,
    pub(super) response_timeout: Duration,
}

impl RaftNetworkFactory<RaftTypeConfig> for PeerConnectionFactory {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: NodeId, node: &QuorumNode) -> PeerConnection {
        let target = QuorumNode { id: target, ..node.clone() };
        PeerConnection { peers: self.peers.clone(), target, response_timeout: self.response_timeout }
    }
}

/// The connection to one controller.
#[derive(Debug)]
pub(super) struct PeerConnection {
    peers: Arc<QuorumPeers>,
    target: QuorumNode,
    response_timeout: Duration,
}

impl PeerConnection {
    /// Converts a follower's vote for openraft's leader.
    ///
    /// This node can win a term while it is collecting votes for the next one. openraft would adopt such a vote for
    /// itself, and stay the leader without ever replicating or campaigning again. A vote for nobody makes it step down.
    fn vote_for_leader(&self, vote: Vote) -> Vote {
        let is_own_candidacy = !vote.committed && vote.leader_id.voted_for == Some(self.peers.local_node.id);
        if is_own_candidacy { super::vote::undecided(vote.leader_id.term) } else { vote }
    }
}

type RpcResult<R, E = openraft::error::Infallible> = Result<R, RPCError<NodeId, QuorumNode, RaftError<NodeId, E>>>;

fn unreachable(problem: impl fmt::Display) -> Unreachable {
    Unreachable::new(&AnyError::error(problem.to_string()))
}

/// Fails if the other controller rejected the whole request with an error code.
fn check_error_code(code: ErrorCode) -> Result<(), Unreachable> {
    code.ok().map_err(unreachable)
}

fn backoff_delays() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(BACKOFF.0), |wait| Some((*wait * 2).min(BACKOFF.1)))
}

impl RaftNetwork<RaftTypeConfig> for PeerConnection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<RaftTypeConfig>,
        _: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<NodeId>> {
        self.peers.check_leads()?;
        let message = wire::encode_append(self.peers.route_to(&self.target), &request);
        let to = self.peers.with_current_address(&self.target);

        // An observer without an address receives the request through its own long poll.
        let sending: QuorumResponseFuture<'_, QuorumAppendResponse> = if to.host.is_empty() {
            Box::pin(self.peers.relay.call(to.id, message, self.peers.clock.monotonic()))
        } else {
            self.peers.network.append(&to, message)
        };

        let response = tokio::select! {
            biased;
            response = self.peers.send_request(&to, sending) => response?,
            // Unlike `Unreachable`, this error makes openraft retry without a backoff.
            () = self.peers.clock.sleep(self.peers.host_load.extend(self.response_timeout)) => {
                return Err(NetworkError::new(&AnyError::error("no response in time")).into());
            }
        };
        check_error_code(response.error_code)?;
        if response.has_disconnected_broker {
            self.peers.disconnection_reported.notify_waiters();
        }

        let response = wire::read_append_response(&response).map_err(unreachable)?;
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        if let AppendEntriesResponse::HigherVote(vote) = response {
            return Ok(AppendEntriesResponse::HigherVote(self.vote_for_leader(vote)));
        }
        self.peers.record_append_response(self.target.id, response.is_success() && last >= request.leader_commit);
        Ok(response)
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<RaftTypeConfig>,
        _: RPCOption,
    ) -> RpcResult<InstallSnapshotResponse<NodeId>, InstallSnapshotError> {
        self.peers.check_leads()?;
        let id = request.meta.snapshot_id.clone();
        let offset = request.offset;
        let message = wire::encode_snapshot(self.peers.route_to(&self.target), request).map_err(unreachable)?;

        let to = self.peers.with_current_address(&self.target);
        // An observer without an address receives the request through its own long poll.
        let sending: QuorumResponseFuture<'_, QuorumSnapshotResponse> = if to.host.is_empty() {
            Box::pin(self.peers.relay.call(to.id, message, self.peers.clock.monotonic()))
        } else {
            self.peers.network.snapshot(&to, message)
        };

        let response = self.peers.send_request(&to, sending).await?;
        check_error_code(response.error_code)?;
        self.peers.note_response(to.id);

        // This error makes openraft resend the snapshot from the beginning.
        if response.mismatch {
            let expect = SnapshotSegmentId { id: id.clone(), offset: 0 };
            let got = SnapshotSegmentId { id, offset };
            let mismatch = InstallSnapshotError::SnapshotMismatch(SnapshotMismatch { expect, got });
            return Err(RemoteError::new(self.target.id, RaftError::APIError(mismatch)).into());
        }
        Ok(InstallSnapshotResponse {
            vote: self.vote_for_leader(wire::read_vote(&response.vote).map_err(unreachable)?),
        })
    }

    /// Retries until the voter responds. openraft cancels the call when the election ends.
    async fn vote(&mut self, request: VoteRequest<NodeId>, _: RPCOption) -> RpcResult<VoteResponse<NodeId>> {
        if let Some(granted) = self.peers.already_granted_response(self.target.id, &request) {
            return Ok(granted);
        }

        let mut waits = backoff_delays();
        loop {
            let message = self.peers.vote_request(&self.target, &request);
            let to = self.peers.with_current_address(&self.target);
            if let Ok(response) = self.peers.send_request(&to, self.peers.network.vote(&to, message)).await {
                check_error_code(response.error_code)?;
                return Ok(wire::read_vote_response(&response).map_err(unreachable)?);
            }
            self.peers.clock.sleep(waits.next().unwrap_or(BACKOFF.1)).await;
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(backoff_delays())
    }
}
