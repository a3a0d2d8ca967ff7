//! Joining the quorum: a node finds the leader and sends it a hello request to start receiving the metadata log.
//!
//! ```text
//! a starting node   finds the leader through the nodes in its log, the configured voters or the bootstrap servers,
//!                   and sends it its node ID and directory ID
//! the leader        adds a non-voter as an observer, or records a voter's address and directory ID
//! an observer       resends hello if the leader is silent, in case the observer was removed or its address changed
//! ```
//! A voter whose log dir has changed has lost its vote history and is rejected, because it could vote twice in one
//! term. After an operator removes it with RemoveRaftVoter, it rejoins as an observer. Initial voters and nodes with
//! `controller.quorum.auto.join.enable` ask to become voters, and for them the leader automates this: it removes the
//! old voter if the old log dir no longer responds, and promotes the node once it has caught up. A drained node is not
//! promoted.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::address::HostPort;
use strandline_common::ids::{NodeId, Uuid};
use strandline_metadata::ApiError;
use strandline_protocol::messages::quorum_hello::{QuorumHelloRequest, QuorumHelloResponse};
use strandline_protocol::{ErrorCode, Str};

use super::discovery::reported_leader;
use super::network::HelloIntent;
use super::types::QuorumNode;
use super::{Controller, ControllerCore, QuorumLeadership, wire};

/// How long to wait for a hello response before trying another node.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// An observer resends hello after this long without a request from its leader.
pub(super) const LEADER_SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// The initial and maximum backoff before trying the next node.
const JOIN_BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// The state of a node that joins the quorum.
#[derive(Debug, Default)]
pub(super) struct QuorumJoinState {
    /// Bootstrap servers to query for the leader, in addition to the nodes in the log.
    pub(super) bootstrap_servers: Vec<QuorumNode>,
    /// Whether to request promotion whenever this node is not a voter.
    wants_vote: bool,
    /// Whether to request promotion only once, because this node is a configured voter with a new log.
    wants_first_vote: bool,
    /// The leader according to another node's response.
    reported_leader: Mutex<Option<QuorumNode>>,
    next_node_index: AtomicUsize,
}

impl QuorumJoinState {
    pub(super) fn new(bootstrap_servers: Vec<QuorumNode>, wants_vote: bool, wants_first_vote: bool) -> QuorumJoinState {
        QuorumJoinState { bootstrap_servers, wants_vote, wants_first_vote, ..QuorumJoinState::default() }
    }

    /// Returns the leader according to another node's response.
    pub(super) fn reported_leader(&self) -> Option<QuorumNode> {
        self.reported_leader.lock().clone()
    }
}

/// Converts a bootstrap server address to a node with an unknown ID (-1).
pub(super) fn bootstrap_node(address: HostPort) -> QuorumNode {
    QuorumNode { id: -1, host: address.host, port: address.port, ..QuorumNode::default() }
}

/// Why the quorum did not accept this node.
#[derive(Debug)]
struct QuorumJoinRejection {
    problem: String,
    /// Whether an operator must fix the problem.
    is_permanent: bool,
}

/// The node to ask next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QuorumJoinTarget {
    /// The leader known to this node.
    Leader,
    /// The leader reported in the last response, which may also be outdated or unreachable.
    Reported,
    InTurn,
}

/// This node's role in the quorum.
enum QuorumRole {
    /// The leader, or the only voter.
    Leads,
    Votes,
    Observes,
}

impl ControllerCore {
    fn quorum_role(&self) -> QuorumRole {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow();
        let us = self.node.id;
        let membership = &metrics.membership_config;
        if metrics.current_leader == Some(us) || membership.voter_ids().eq([us]) {
            return QuorumRole::Leads;
        }
        let is_us = |voter: &QuorumNode| voter.directory_id == self.node.directory_id;
        match membership.membership().get_node(&us).filter(|voter| is_us(voter)) {
            Some(_) if membership.voter_ids().any(|id| id == us) => QuorumRole::Votes,
            _ => QuorumRole::Observes,
        }
    }

    /// Returns the node to send hello to: the leader selected by `next` if it is known, otherwise the other nodes in
    /// round-robin order.
    fn next_node(&self, next: QuorumJoinTarget) -> Option<QuorumNode> {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow();
        let local_id = self.node.id;
        let known: Vec<QuorumNode> =
            metrics.membership_config.nodes().map(|(_, voter)| self.peers.with_current_address(voter)).collect();
        let leader = || known.iter().find(|voter| Some(voter.id) == metrics.current_leader).cloned();

        let preferred = match next {
            QuorumJoinTarget::Leader => leader().or_else(|| self.join_state.reported_leader()),
            QuorumJoinTarget::Reported => self.join_state.reported_leader(),
            QuorumJoinTarget::InTurn => None,
        };
        if let Some(preferred) = preferred.filter(|preferred| preferred.id != local_id) {
            return Some(preferred);
        }

        let voters = known.into_iter().filter(|node| metrics.membership_config.voter_ids().any(|id| id == node.id));
        let candidates =
            self.voters.iter().cloned().chain(self.join_state.bootstrap_servers.iter().cloned()).chain(voters);
        let candidates: Vec<QuorumNode> =
            candidates.filter(|voter| voter.id != local_id && !voter.host.is_empty()).collect();

        let turn = self.join_state.next_node_index.fetch_add(1, Ordering::Relaxed);
        candidates.get(turn % candidates.len().max(1)).cloned()
    }

    /// Records the leader according to another node's response.
    pub(super) fn set_reported_leader(&self, leader: Option<QuorumNode>) {
        *self.join_state.reported_leader.lock() = leader;
        self.publish_leadership();
    }

    /// Sends a hello request. Returns `true` if `to` is the leader and accepted this node, or `false` if it redirects
    /// to another leader.
    async fn send_hello(&self, to: &QuorumNode, wants_vote: bool) -> Result<bool, QuorumJoinRejection> {
        let transient = |problem: String| QuorumJoinRejection { problem, is_permanent: false };
        if self.is_of_smaller_quorum(to).await {
            return Err(transient("it belongs to another quorum".to_owned()));
        }

        let response = tokio::select! {
            response = self.peers.hello(to, HelloIntent::Join { wants_vote }) => response.map_err(transient)?,
            () = self.clock.sleep(HELLO_TIMEOUT) => return Err(transient("no answer".to_owned())),
        };

        let leader = reported_leader(&response).filter(|leader| leader.id != self.node.id);
        let has_leader = leader.is_some();
        self.set_reported_leader(leader);

        match response.error_code {
            ErrorCode::NONE => Ok(true),
            ErrorCode::NOT_CONTROLLER if has_leader => Ok(false),
            code => {
                let problem = response.error_message.map_or(code.to_string(), |message| message.to_string());
                let is_permanent = !matches!(code, ErrorCode::NOT_CONTROLLER | ErrorCode::REQUEST_TIMED_OUT);
                Err(QuorumJoinRejection { problem, is_permanent })
            }
        }
    }
}

/// The progress of this node's attempts to join.
struct JoinAttempts {
    has_joined: bool,
    target: QuorumJoinTarget,
    backoff: Duration,
    /// The last problem that was logged as an error.
    logged_problem: String,
}

impl JoinAttempts {
    fn new() -> JoinAttempts {
        JoinAttempts {
            has_joined: false,
            target: QuorumJoinTarget::Leader,
            backoff: JOIN_BACKOFF.0,
            logged_problem: String::new(),
        }
    }

    /// Sends a hello to the next node, and returns how long to wait before the next attempt.
    async fn attempt_join(&mut self, core: &ControllerCore, wants_vote: bool) -> Duration {
        let Some(to) = core.next_node(self.target) else { return LEADER_SILENCE_TIMEOUT };

        match core.send_hello(&to, wants_vote).await {
            Ok(true) => {
                self.has_joined = true;
                self.target = QuorumJoinTarget::Leader;
                self.backoff = JOIN_BACKOFF.0;
                LEADER_SILENCE_TIMEOUT
            }
            Ok(false) if self.target != QuorumJoinTarget::Reported => {
                self.target = QuorumJoinTarget::Reported;
                Duration::ZERO
            }
            // The nodes disagree about the leader because an election is in progress.
            Ok(false) => self.back_off(),
            Err(QuorumJoinRejection { problem, is_permanent }) => {
                tracing::debug!(node = core.node.id, to = %to, problem, "not a member of the quorum yet");
                // Log each problem once, because it may persist for a long time.
                if is_permanent && problem != self.logged_problem {
                    tracing::error!(node = core.node.id, to = %to, problem, "the quorum does not accept this node");
                    self.logged_problem = problem;
                }
                self.back_off()
            }
        }
    }

    /// Switches to round-robin order, and returns the doubled backoff.
    fn back_off(&mut self) -> Duration {
        self.target = QuorumJoinTarget::InTurn;
        self.backoff = (self.backoff * 2).min(JOIN_BACKOFF.1);
        self.backoff
    }
}

/// Registers this node with the current leader, until the controller stops.
pub(super) async fn join(core: Arc<ControllerCore>) {
    let mut raft_restarted = core.raft_restarted.subscribe();
    let mut metrics = core.raft().server_metrics();
    let mut attempts = JoinAttempts::new();
    let mut wants_vote = core.join_state.wants_vote || core.join_state.wants_first_vote;

    loop {
        metrics.mark_unchanged();
        let role = core.quorum_role();
        let is_observer = matches!(role, QuorumRole::Observes);
        // An initial voter requests promotion only once, so that it does not undo its own later removal.
        wants_vote &= core.join_state.wants_vote || is_observer;
        let silence = core.clock.monotonic().saturating_sub(*core.last_contact.lock());
        let is_settled = attempts.has_joined && silence < LEADER_SILENCE_TIMEOUT && !wants_vote;

        // `None` means that there is nothing to do until openraft's state changes.
        let pause = match role {
            QuorumRole::Leads => {
                let updated = core.complete_voter_change().await.and(core.update_address().await);
                updated.is_err().then_some(JOIN_BACKOFF.1)
            }
            QuorumRole::Votes if attempts.has_joined => None,
            QuorumRole::Observes if is_settled => Some(LEADER_SILENCE_TIMEOUT),
            _ => Some(attempts.attempt_join(&core, wants_vote && is_observer).await),
        };

        tokio::select! {
            () = async { core.clock.sleep(pause.unwrap_or_default()).await }, if pause.is_some() => {}
            changed = metrics.changed() => if changed.is_err() {
                let _ = raft_restarted.changed().await;
                metrics = core.raft().server_metrics();
            },
        }
    }
}

impl Controller {
    /// Returns whether this node started without a metadata log, as it does with a new data directory.
    pub fn started_empty(&self) -> bool {
        self.core.started_empty
    }

    /// Returns whether this node has caught up with the quorum and, if it should be a voter, is able to vote.
    pub fn is_in_sync(&self) -> bool {
        let core = &self.core;
        let id = core.node.id;
        let requests_vote = core.join_state.wants_vote || core.join_state.wants_first_vote;
        let should_vote = core.voter(id).is_some() || requests_vote && !core.state.image.read().is_drained(id);
        let can_vote = core.is_voter(id, core.node.directory_id) && !core.peers.staleness.is_stale();
        core.is_caught_up() && (can_vote || !should_vote)
    }

    /// Handles a hello request. The leader adds the node to the quorum.
    pub fn handle_hello(&self, request: QuorumHelloRequest) -> BoxFuture<'_, QuorumHelloResponse> {
        Box::pin(async move {
            let leadership = self.core.leadership.borrow().clone();
            let mut response = self.core.hello_response(&leadership);

            let result = self.core.process_hello(&request, leadership.is_us, &mut response).await;
            if let Err(error) = result {
                response.error_code = error.code;
                response.error_message = Some(Str::from(error.message));
            }
            response
        })
    }
}

impl ControllerCore {
    /// Describes this node, its log and its leader.
    fn hello_response(&self, leadership: &QuorumLeadership) -> QuorumHelloResponse {
        let (voters, log_end_offset) = self.quorum_size();
        let last_entry = self.raft().data_metrics().borrow().last_log;
        // A hung write holds the journal lock, so take the lock only if nothing has been applied yet.
        let has_entries =
            log_end_offset > 0 || self.peers.staleness.is_stale() || !self.store.journal.lock().is_pristine();

        let mut response = QuorumHelloResponse {
            last_entry: last_entry.as_ref().map(wire::encode_id),
            directory_id: self.node.directory_id,
            voters,
            log_end_offset,
            term: leadership.epoch,
            has_entries,
            ..QuorumHelloResponse::default()
        };

        let leader = if leadership.is_us { Some(self.node.clone()) } else { leadership.leader.clone() };
        if let Some(leader) = leader {
            response.leader_id = leader.id;
            response.leader_host = Str::from(leader.host);
            response.leader_port = leader.port;
        }
        response
    }

    /// Acts on a hello request, which is a disconnection report, a request to join, or a query.
    async fn process_hello(
        self: &Arc<Self>,
        request: &QuorumHelloRequest,
        is_leader: bool,
        response: &mut QuorumHelloResponse,
    ) -> Result<(), ApiError> {
        let route = &request.way;
        let id = route.sender_id;
        let directory_id = route.sender_directory_id;

        if let Some(ours) = &self.cluster_id
            && **ours != *request.cluster_id
        {
            let message = format!("node {id} belongs to cluster {}: this is cluster {ours}", request.cluster_id);
            return Err(ApiError::new(ErrorCode::INCONSISTENT_CLUSTER_ID, message));
        }

        if request.is_disconnected {
            self.reachability.lock().note_disconnected_broker(self.clock.monotonic());
            return Ok(());
        }

        // A fetching observer is registered without an address, because it polls the leader for entries.
        if request.joins && request.wants_fetch && self.voter(id).is_none() {
            response.accepts_fetch = true;
            self.peers.forget_address(id);
            let sender = QuorumNode { id, directory_id, ..QuorumNode::default() };
            let wants_vote = false;
            return self.admit_node(sender, wants_vote).await;
        }

        if request.joins {
            // The voters of a restored cluster have no addresses in its log yet.
            if self.is_voter(id, directory_id) {
                self.peers.record_address(id, &route.sender_host, route.sender_port);
            }
            let sender = QuorumNode { id, directory_id, host: route.sender_host.to_string(), port: route.sender_port };
            return self.admit_node(sender, request.wants_vote).await;
        }

        if is_leader && !self.is_voter(id, directory_id) {
            self.identity.record_unknown_sender(route);
        }
        // openraft only notices that a stale node's log has shrunk when it sends entries.
        if is_leader && request.is_stale {
            self.append_no_op();
        }
        Ok(())
    }

    /// Adds a node as an observer, and promotes it to voter if `wants_vote` is set.
    async fn admit_node(self: &Arc<Self>, sender: QuorumNode, wants_vote: bool) -> Result<(), ApiError> {
        self.active_term().ok_or_else(|| self.not_controller())?;
        let id = sender.id;
        // The request may come from this node itself, if it is one of its own bootstrap servers.
        if sender == self.node {
            return Ok(());
        }

        if id < 0 || id == self.node.id {
            let message =
                format!("a joining node has the id {id}: it must be at least 0, and not that of {}", self.node);
            return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
        }

        // Do not promote a drained node: the drain removed it from the voters on purpose.
        let wants_vote = wants_vote && (self.voter(id).is_some() || !self.state.image.read().is_drained(id));
        if let Some(known) = self.voter(id) {
            let old = known.directory_id;
            let new = sender.directory_id;
            if !known.has_lost_directory(new) {
                return self.add_observer(sender).await;
            }
            // The voter has a new log dir. Replace it only if the old one is silent, because two nodes may share the
            // ID.
            if !wants_vote || self.is_responsive(id) {
                return Err(directory_changed_error(id, old, new));
            }
            self.remove_voter(id, old).await?;
        }

        self.add_observer(sender.clone()).await?;
        if wants_vote {
            let core = self.clone();
            // Promote in the background, because `add_voter` waits for the node to catch up.
            self.spawn(async move {
                match core.add_voter(sender, core.timeouts.request).await {
                    Ok(()) => tracing::info!(node = id, "a controller is a voter now"),
                    Err(refusal) => tracing::debug!(node = id, %refusal, "a controller is not a voter yet"),
                }
            });
        }
        Ok(())
    }

    /// Updates this node's address and directory ID in the log if they have changed. Does nothing unless this node is
    /// the active leader of a multi-node quorum.
    async fn update_address(&self) -> Result<(), ApiError> {
        let known = self.voter(self.node.id);
        if self.has_others() && self.active_term().is_some() && known.is_some_and(|known| known != self.node) {
            return self.add_observer(self.node.clone()).await;
        }
        Ok(())
    }
}

fn directory_changed_error(id: NodeId, old: Uuid, new: Uuid) -> ApiError {
    let message = format!(
        "voter {id} has lost its votes, because its directory id changed from {old} to {new}: unless it is a voter \
         again within a minute, remove it with `strandline cluster remove-voter --controller-id {id} \
         --controller-directory-id {old}`, after which it joins as an observer"
    );
    ApiError::new(ErrorCode::INVALID_VOTER_KEY, message)
}
