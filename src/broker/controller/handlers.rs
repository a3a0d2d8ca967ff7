//! Handlers for vote, append and snapshot requests from other controllers.
//!
//! A request is rejected with INVALID_VOTER_KEY if it targets another node or another log dir of this node (replacing a
//! disk loses the old votes), or if it comes from a voter whose log dir has changed. The second check applies only once
//! this node's log lists this node, and not to a leader that has rejoined the quorum in this node's absence (see
//! `identity`). A malformed request is rejected with INVALID_REQUEST. If this node is the only voter and is not stale,
//! it rejects these requests with INCONSISTENT_VOTER_SET: no other node can be a leader or candidate, because adding a
//! voter requires this node's consent.

use futures_util::future::BoxFuture;
use openraft::error::{InstallSnapshotError, RaftError};
use openraft::raft::AppendEntriesResponse;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::quorum_append::{QuorumAppendRequest, QuorumAppendResponse};
use strandline_protocol::messages::quorum_snapshot::{QuorumSnapshotRequest, QuorumSnapshotResponse};
use strandline_protocol::messages::quorum_vote::{QuorumVoteRequest, QuorumVoteResponse, QuorumWay};

use super::error::ControllerError;
use super::staleness::VoteGrantPolicy;
use super::{Controller, election, wire};

/// The role in which a controller sends a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SenderRole {
    Candidate,
    Leader,
}

impl Controller {
    /// Checks that the request is meant for this node, and records the sender's address.
    async fn validate_route(&self, route: &QuorumWay, role: SenderRole) -> Result<(), ErrorCode> {
        let local_node = &self.core.node;
        if route.target_id != local_node.id || !local_node.matches_directory(route.target_directory_id) {
            return self.reject(route, ErrorCode::INVALID_VOTER_KEY, "it is meant for another controller or log dir");
        }
        // A stale node may only appear to be the sole voter, because it is still replaying old entries.
        if self.core.is_sole_voter() && !self.core.peers.staleness.is_stale() {
            // Every observer polls the voters when it restarts (`staleness`), so this needs no warning.
            if self.core.observer(route).is_some() {
                self.core.identity.record_unknown_sender(route);
                return Err(ErrorCode::INCONSISTENT_VOTER_SET);
            }
            return self.reject(route, ErrorCode::INCONSISTENT_VOTER_SET, "this controller is the only voter");
        }

        let known = self.core.voter(route.sender_id);
        let has_new_dir = known.is_some_and(|voter| !voter.matches_directory(route.sender_directory_id));
        // Until a new node has replayed its own admission, its membership may predate the leader's log dir.
        if has_new_dir && self.core.is_member() {
            // A candidate may be replaying entries that list its lost log dir as a voter. A leader has won an election.
            let has_rejoined = role == SenderRole::Leader && self.core.has_rejoined(route).await;
            if !has_rejoined {
                let reason = "the log directory id of the sender has changed";
                return self.reject(route, ErrorCode::INVALID_VOTER_KEY, reason);
            }
        }

        // A fetching node keeps using the address that it connected to.
        if !self.core.peers.fetches_log {
            self.core.peers.record_address(route.sender_id, &route.sender_host, route.sender_port);
        }
        Ok(())
    }

    /// Returns `code` as an error. Logs only when the reason for this sender changes, because senders retry many times
    /// a second.
    fn reject(&self, way: &QuorumWay, code: ErrorCode, reason: &'static str) -> Result<(), ErrorCode> {
        if self.core.last_rejections.lock().insert(way.sender_id, reason) != Some(reason) {
            tracing::warn!(sender = way.sender_id, target = way.target_id, "rejected a quorum request: {reason}");
        }
        self.core.identity.record_unknown_sender(way);
        Err(code)
    }

    /// Handles a candidate's request for a vote or a pre-vote.
    pub fn handle_vote(&self, request: QuorumVoteRequest) -> BoxFuture<'_, QuorumVoteResponse> {
        Box::pin(async move {
            let error_response = |error_code| QuorumVoteResponse { error_code, ..Default::default() };
            if let Err(code) = self.validate_route(&request.way, SenderRole::Candidate).await {
                return error_response(code);
            }

            let staleness = &self.core.peers.staleness;
            staleness.merge(&request.generations);
            let request = match wire::read_vote_request(&request) {
                Ok(request) => request,
                Err(error) => return error_response(malformed_request(&error)),
            };

            let ballot = election::ballot(&request);
            let is_rival = {
                let candidacy = self.core.peers.candidacy.lock();
                candidacy.as_ref().zip(ballot).is_some_and(|(own, rival)| own.rejects_rival(rival))
            };
            let policy = staleness.policy();

            // Report this node's state without granting a vote if the request is a pre-vote (no ballot), loses to this
            // node's own candidacy, or is ruled out because this node may have lost entries.
            if ballot.is_none() || is_rival || !policy.allows(request.last_log_id) {
                // `own_state` waits for the disk, so it includes a vote that is still being persisted.
                let Some(mut state) = self.core.own_state().await else {
                    return error_response(ErrorCode::NOT_CONTROLLER);
                };
                if let VoteGrantPolicy::Require(required) = policy {
                    // A stale node's own log may be too short, so report the position that a candidate must have
                    // reached.
                    state.last_log_id = state.last_log_id.max(required);
                }
                let abstains = policy == VoteGrantPolicy::Abstain;
                return QuorumVoteResponse {
                    granted: false,
                    // Earlier releases ignore `abstains`, so also report it as `has_leader`.
                    has_leader: abstains || self.core.has_leader(),
                    generations: staleness.to_message(),
                    abstains,
                    ..wire::encode_vote_response(&state)
                };
            }

            match self.core.raft().vote(request).await {
                Ok(response) => {
                    if response.vote_granted {
                        self.core.record_contact();
                    }
                    wire::encode_vote_response(&response)
                }
                Err(_) => error_response(ErrorCode::NOT_CONTROLLER),
            }
        })
    }

    /// Handles an append request (entries or a heartbeat) from a leader.
    pub fn handle_append(&self, request: QuorumAppendRequest) -> BoxFuture<'_, QuorumAppendResponse> {
        Box::pin(async move {
            let error_response = |error_code| QuorumAppendResponse { error_code, ..Default::default() };
            if let Err(code) = self.validate_route(&request.way, SenderRole::Leader).await {
                return error_response(code);
            }

            let leader = request.way.sender_id;
            let request = match wire::read_append(&request) {
                Ok(request) => request,
                Err(error) => return error_response(malformed_request(&error)),
            };

            let committed = request.leader_commit;
            if self.core.accepts_leader(&request.vote) {
                // Record the contact first: openraft only responds after persisting the entries, and a slow disk must
                // not trigger an election.
                self.core.note_leader(leader, committed);
                if wire::is_keepalive(&request) {
                    return wire::encode_append_response(&AppendEntriesResponse::Success);
                }
            }

            match self.core.raft().append_entries(request).await {
                Ok(response) => {
                    if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
                        self.core.note_leader(leader, committed);
                    }
                    let now = self.core.clock.monotonic();
                    let has_disconnected_broker = self.core.reachability.lock().has_disconnected_broker(now);
                    QuorumAppendResponse { has_disconnected_broker, ..wire::encode_append_response(&response) }
                }
                Err(_) => error_response(ErrorCode::NOT_CONTROLLER),
            }
        })
    }

    /// Handles a chunk of a leader's snapshot.
    pub fn handle_snapshot(&self, request: QuorumSnapshotRequest) -> BoxFuture<'_, QuorumSnapshotResponse> {
        Box::pin(async move {
            let error_response = |error_code| QuorumSnapshotResponse { error_code, ..Default::default() };
            if let Err(code) = self.validate_route(&request.way, SenderRole::Leader).await {
                return error_response(code);
            }

            let leader = request.way.sender_id;
            let request = match wire::read_snapshot(&request) {
                Ok(request) => request,
                Err(error) => return error_response(malformed_request(&error)),
            };

            let vote = request.vote;
            match self.core.raft().install_snapshot(request).await {
                Ok(response) => {
                    if response.vote == vote {
                        self.core.note_leader(leader, None);
                    }
                    QuorumSnapshotResponse { vote: wire::encode_vote(&response.vote), ..Default::default() }
                }
                Err(RaftError::APIError(InstallSnapshotError::SnapshotMismatch(_))) => {
                    QuorumSnapshotResponse { mismatch: true, ..Default::default() }
                }
                Err(RaftError::Fatal(_)) => error_response(ErrorCode::NOT_CONTROLLER),
            }
        })
    }
}

fn malformed_request(error: &ControllerError) -> ErrorCode {
    tracing::warn!(%error, "cannot read the request of a controller");
    ErrorCode::INVALID_REQUEST
}
