//! Leader election: decides when a voter becomes a candidate, and tolerates slow disks and links.
//!
//! ```text
//! timeout               no leader has made contact for the election timeout plus random jitter
//! pre-vote              the voter continues only if a majority has neither a leader nor a more complete log, so that
//!                       a partitioned or lagging voter never advances the term
//! votes                 it requests that majority's votes for the next term, and waits until they are persisted
//! openraft's election   it enters that term, and openraft receives the votes already granted
//! ```
//! Votes are collected first because granting one takes two fsyncs, while openraft waits only for the length of a
//! leader lease, which is kept short for fast failover. `candidacy` is the state machine, and this module executes its
//! effects.
//!
//! Until it leads, the candidate repeats its request at the heartbeat interval, so that its supporters do not start an
//! election while it waits for its own disk. The jitter doubles after each lost election.
//!
//! `staleness` restricts a voter that may have lost committed entries.

mod candidacy;
#[cfg(test)]
mod model_check;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{CommittedLeaderId, ServerState};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use strandline_common::disk_health::HUNG_AFTER;
use strandline_common::ids::NodeId;
use strandline_common::random;

pub(super) use self::candidacy::CandidateStateMachine;
use self::candidacy::{
    CandidacyEffect, CandidacyEvent, CandidateVoteRequest, ElectionOutcome, LastLogTermAndIndex, VoterState,
};
use super::types::{LogId, QuorumNode, Vote};
use super::{ControllerCore, vote};

/// Caps the exponential backoff of the jitter and the pre-vote timeout.
const MAX_BACKOFF_EXPONENT: u32 = 3;

fn last_entry(last: Option<LogId>) -> LastLogTermAndIndex {
    last.map(|last| (last.leader_id.term, last.index))
}

fn last_log_id(last: LastLogTermAndIndex) -> Option<LogId> {
    last.map(|(term, index)| LogId::new(CommittedLeaderId::new(term, 0), index))
}

fn voter_state(VoteResponse { vote, last_log_id, .. }: VoteResponse<NodeId>) -> VoterState {
    let term = vote.leader_id.term;
    let voted_for = vote.leader_id.voted_for;
    VoterState { term, voted_for, has_leader: vote.committed, last_entry: last_entry(last_log_id) }
}

/// Extracts the ballot from a vote request, or returns `None` for a pre-vote.
pub(super) fn ballot(request: &VoteRequest<NodeId>) -> Option<CandidateVoteRequest> {
    let leader = &request.vote.leader_id;
    Some(CandidateVoteRequest {
        term: leader.term,
        candidate: leader.voted_for?,
        last_entry: last_entry(request.last_log_id),
    })
}

fn vote_request(ballot: CandidateVoteRequest) -> VoteRequest<NodeId> {
    VoteRequest { vote: Vote::new(ballot.term, ballot.candidate), last_log_id: last_log_id(ballot.last_entry) }
}

/// Builds a pre-vote request.
pub(super) fn pre_vote() -> VoteRequest<NodeId> {
    VoteRequest { vote: vote::undecided(0), last_log_id: None }
}

/// Starts an election whenever the leader falls silent, until the controller stops.
pub(super) async fn run_election_timer(core: Arc<ControllerCore>) {
    let seed = core.timeouts.seed.map(|seed| seed.wrapping_add(core.node.id.unsigned_abs().into()));
    let mut rng = StdRng::seed_from_u64(seed.unwrap_or_else(random::value));
    let max_jitter = core.timeouts.max_election_jitter;
    let mut raft_restarted = core.raft_restarted.subscribe();
    let mut metrics = core.raft().server_metrics();
    let mut has_tried = false;
    let mut lost_elections = 0;

    loop {
        let (is_eligible, had_leader) = {
            let metrics = metrics.borrow_and_update();
            let mut voters = metrics.membership_config.voter_ids();
            let is_eligible = metrics.state != ServerState::Leader && voters.any(|id| id == core.node.id);
            (is_eligible, metrics.vote.committed)
        };

        let election_timeout = core.election_timeout();
        let backoff = 1 << lost_elections.min(MAX_BACKOFF_EXPONENT);
        let jitter = (max_jitter * backoff).mul_f64(rng.random_range(0.0..1.0));
        // Wait the full timeout only if a leader may still be alive.
        let may_have_leader = core.has_contact() || had_leader && !has_tried;
        let wait = if may_have_leader { election_timeout + jitter } else { max_jitter / 2 + jitter };
        // If brokers recently could not reach this node, let the other voters campaign first.
        let was_unreachable = core.reachability.lock().is_cooling_down(core.clock.monotonic());
        let wait = if was_unreachable { wait + 2 * (election_timeout + max_jitter) } else { wait };

        tokio::select! {
            biased;
            () = core.contact_signal.notified() => {
                has_tried = false;
                lost_elections = 0;
            }
            // The metrics channel closes when openraft stops, so subscribe again after it has restarted.
            changed = metrics.changed() => if changed.is_err() {
                let _ = raft_restarted.changed().await;
                metrics = core.raft().server_metrics();
            },
            () = async { core.clock.sleep(wait).await }, if is_eligible => {
                let outcome = core.attempt_election(election_timeout * backoff).await;
                has_tried = outcome != ElectionOutcome::Won;
                lost_elections = match outcome {
                    ElectionOutcome::Won => 0,
                    ElectionOutcome::Refused => lost_elections,
                    ElectionOutcome::Lost => lost_elections + 1,
                };
            }
        }
    }
}

impl ControllerCore {
    /// Returns whether a leader or a candidate has sent a request within the election timeout.
    pub(super) fn has_contact(&self) -> bool {
        let last = *self.last_contact.lock();
        !last.is_zero() && self.clock.monotonic().saturating_sub(last) < self.election_timeout()
    }

    /// Returns whether this node must reject pre-votes, because it is the leader, follows a leader, or is in an
    /// election. A leader that has resigned as slow rejects them too, or the candidate would wait for its disk.
    pub(super) fn has_leader(&self) -> bool {
        let is_slow = self.reachability.lock().is_slow();
        let leads = self.leading_term().is_some() && (is_slow || !self.peers.has_resigned());
        leads
            || self.has_contact()
            || self.peers.candidacy.lock().as_ref().is_some_and(CandidateStateMachine::is_campaigning)
    }

    /// Returns this node's vote and last entry once they are persisted, or `None` if openraft has stopped.
    pub(super) async fn own_state(&self) -> Option<VoteResponse<NodeId>> {
        self.raft().vote(pre_vote()).await.ok()
    }

    /// Makes one attempt to become the leader. `timeout` limits the pre-vote phase.
    async fn attempt_election(self: &Arc<Self>, timeout: Duration) -> ElectionOutcome {
        let own_state = self.own_state().await;
        let Some(own_state) = own_state.filter(|state| self.peers.staleness.policy().allows(state.last_log_id)) else {
            return ElectionOutcome::Refused;
        };

        let voter_sets =
            self.raft().server_metrics().borrow().membership_config.membership().get_joint_config().clone();
        let (candidacy, effects) = CandidateStateMachine::begin(self.node.id, voter_sets, voter_state(own_state));
        *self.peers.candidacy.lock() = Some(candidacy);
        let outcome = self.campaign(effects, timeout).await;
        *self.peers.candidacy.lock() = None;
        outcome
    }

    /// Executes the effects of this node's candidacy until it ends or times out.
    async fn campaign(self: &Arc<Self>, mut effects: Vec<CandidacyEffect>, timeout: Duration) -> ElectionOutcome {
        let voters = self.other_voters();
        let mut events = FuturesUnordered::new();
        let mut deadline = self.clock.sleep(timeout);
        let mut heartbeat = self.clock.sleep(self.timeouts.heartbeat);
        let mut is_campaigning = false;

        loop {
            for effect in effects.drain(..) {
                if let CandidacyEffect::End(outcome) = effect {
                    return outcome;
                }
                if !is_campaigning && !matches!(effect, CandidacyEffect::RequestPreVote(_)) {
                    // Unlike pre-votes, the remaining phases wait for disks, so they need a longer deadline.
                    is_campaigning = true;
                    deadline = self.clock.sleep(2 * HUNG_AFTER);
                }
                events.push(self.execute_effect(effect, &voters));
            }

            tokio::select! {
                biased;
                Some(event) = events.next() => {
                    let has_contact = self.has_contact();
                    if let Some(candidacy) = self.peers.candidacy.lock().as_mut() {
                        effects.extend(candidacy.handle(event, has_contact));
                    }
                }
                () = &mut heartbeat => {
                    self.repeat_requests(&voters);
                    heartbeat = self.clock.sleep(self.timeouts.heartbeat);
                }
                () = &mut deadline => return ElectionOutcome::Lost,
            }
        }
    }

    /// Executes one effect and returns the resulting event.
    async fn execute_effect(&self, effect: CandidacyEffect, voters: &[QuorumNode]) -> CandidacyEvent {
        let send_request = async |id: NodeId, request: VoteRequest<NodeId>| {
            self.peers.request_vote(voters.iter().find(|voter| voter.id == id)?, &request).await
        };

        let own_state = match effect {
            CandidacyEffect::RequestPreVote(id) => {
                let reply = send_request(id, pre_vote()).await.filter(|reply| !reply.has_leader);
                return CandidacyEvent::PreVote(id, reply.map(|reply| voter_state(reply.response)));
            }
            CandidacyEffect::RequestVote(id, ballot) => {
                let vote = vote_request(ballot).vote;
                let response = send_request(id, vote_request(ballot)).await.map(|reply| reply.response);
                let is_granted = response.is_some_and(|response| response.vote_granted && response.vote == vote);
                return CandidacyEvent::Vote(id, is_granted);
            }
            CandidacyEffect::AwaitResult(ballot) => {
                let vote = vote_request(ballot).vote;
                // The vote increases when it is committed, or when a later term supersedes it. Either ends the
                // election.
                let mut metrics = self.raft().server_metrics();
                let outcome = metrics.wait_for(|metrics| metrics.vote > vote).await;
                return CandidacyEvent::Result(outcome.is_ok_and(|outcome| outcome.state == ServerState::Leader));
            }
            CandidacyEffect::AdvanceTerm(term, last) => {
                self.raft().vote(VoteRequest { vote: vote::undecided(term), last_log_id: last_log_id(last) }).await.ok()
            }
            CandidacyEffect::Elect if self.raft().trigger().elect().await.is_err() => None,
            CandidacyEffect::Elect | CandidacyEffect::ReadState | CandidacyEffect::End(_) => self.own_state().await,
        };
        CandidacyEvent::State(own_state.map(voter_state))
    }

    /// Resends the vote request to the voters that have granted it.
    fn repeat_requests(self: &Arc<Self>, voters: &[QuorumNode]) {
        let requests_to_repeat =
            self.peers.candidacy.lock().as_ref().map(CandidateStateMachine::requests_to_repeat).unwrap_or_default();
        for (id, ballot) in requests_to_repeat {
            let Some(voter) = voters.iter().find(|voter| voter.id == id).cloned() else { continue };
            let core = self.clone();
            self.spawn_request(async move { _ = core.peers.request_vote(&voter, &vote_request(ballot)).await });
        }
    }
}
