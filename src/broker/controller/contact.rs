//! Tracks this node's last contact with the quorum and the age of its metadata.
//!
//! | fact | a follower | the leader |
//! |---|---|---|
//! | last contact | the last request from a leader | the latest time by which a majority had responded |
//! | metadata last up to date | the last request whose committed entries have been applied | the last contact |
//!
//! Before the first contact, both ages are measured from node startup.

use std::time::Duration;

use strandline_common::ids::NodeId;

use super::types::{LogId, QuorumNode};
use super::{Controller, ControllerCore, LeaderContact};

/// This node's contact with one voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoterContact {
    /// The voter's ID.
    pub id: NodeId,
    /// How long this node's requests have gone unanswered, or `None` if it does not send the voter requests.
    pub silence: Option<Duration>,
}

/// A snapshot of this node's contact with the quorum and the freshness of its metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumContactTracker {
    /// The time since this node last had contact with the quorum.
    pub age: Duration,
    /// The time since this node last had all committed metadata.
    pub metadata_age: Duration,
    /// The number of entries known to be committed but not yet applied.
    pub lag: u64,
    /// The contact with each voter.
    pub voters: Vec<VoterContact>,
}

#[derive(Debug)]
struct ReceivedCommit {
    position: u64,
    received_at: Duration,
}

/// Tracks the requests received from leaders, as a state machine without I/O. Positions are entry counts.
#[derive(Debug)]
pub(super) struct LeaderContactState {
    last_contact_at: Duration,
    committed_index: u64,
    complete_at: Duration,
    /// Whether this node has caught up with a leader's commit position at least once.
    was_complete: bool,
    /// The commit position that this node is catching up to.
    awaited_commit: Option<ReceivedCommit>,
}

impl LeaderContactState {
    pub(super) fn new(now: Duration) -> LeaderContactState {
        LeaderContactState {
            last_contact_at: now,
            committed_index: 0,
            complete_at: now,
            was_complete: false,
            awaited_commit: None,
        }
    }

    /// Records a request from a leader, and the commit position that the request carries, if any.
    fn record_request(&mut self, committed: Option<u64>, applied: u64, now: Duration) {
        self.record_applied(applied);
        self.last_contact_at = now;
        if let Some(committed) = committed {
            self.committed_index = committed;
            self.awaited_commit.get_or_insert(ReceivedCommit { position: committed, received_at: now });
        }
    }

    /// Records how far this node has applied the log.
    fn record_applied(&mut self, applied: u64) {
        if let Some(commit) = self.awaited_commit.take_if(|commit| applied >= commit.position) {
            self.complete_at = commit.received_at;
            self.was_complete = true;
        }
    }
}

fn position(last: Option<LogId>) -> u64 {
    last.map_or(0, |last| last.index + 1)
}

impl ControllerCore {
    /// Records an accepted request from leader `id`, whose last committed entry is `committed`.
    pub(super) fn note_leader(&self, id: NodeId, committed: Option<LogId>) {
        let now = self.clock.monotonic();
        let applied = position(*self.state.last_applied.borrow());
        let committed = committed.is_some().then(|| position(committed));
        self.leader_contact.lock().record_request(committed, applied, now);

        self.peers.forget_silences();
        *self.last_leader_contact.lock() = Some(LeaderContact { id, received_at: now });
        self.record_contact();
    }

    /// Returns whether this node is the active controller, or is in contact with a leader, has applied an entry of the
    /// current term, and has caught up with a leader's commit position at least once.
    pub(super) fn is_caught_up(&self) -> bool {
        let applied = *self.state.last_applied.borrow();
        let term = self.raft().server_metrics().borrow().vote.leader_id.term;
        // A leader only knows the commit position after it has committed an entry in its own term.
        let applied_in_current_term = applied.is_some_and(|applied| applied.leader_id.term == term);

        let has_applied_all = {
            let mut heard = self.leader_contact.lock();
            heard.record_applied(position(applied));
            heard.was_complete
        };
        self.active_term().is_some() || applied_in_current_term && has_applied_all && self.has_contact()
    }

    /// Returns the latest time by which a majority had responded to this node as leader.
    fn majority_responded_at(&self, now: Duration) -> Option<Duration> {
        if self.is_sole_voter() {
            return Some(now);
        }

        let others = self.other_voters();
        let mut times: Vec<Duration> = others.iter().filter_map(|voter| self.peers.answered_at(voter.id)).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        times.get(others.len().div_ceil(2).checked_sub(1)?).copied()
    }
}

impl Controller {
    /// Returns the other voters with their current addresses. Never waits for disk I/O.
    pub fn other_voters(&self) -> Vec<QuorumNode> {
        self.core.other_voters().iter().map(|voter| self.core.peers.with_current_address(voter)).collect()
    }

    /// Returns the current state of this node's contact with the quorum.
    pub fn contact(&self) -> QuorumContactTracker {
        let core = &self.core;
        let now = core.clock.monotonic();
        let applied = position(*core.state.last_applied.borrow());
        // A leader measures contact by the responses from a majority, and a follower by the requests from its leader.
        let majority_responded_at = core.majority_responded_at(now).unwrap_or_default();
        let ids: Vec<NodeId> = core.raft().server_metrics().borrow().membership_config.voter_ids().collect();

        let mut leader_contact_state = core.leader_contact.lock();
        leader_contact_state.record_applied(applied);
        QuorumContactTracker {
            age: now.saturating_sub(leader_contact_state.last_contact_at.max(majority_responded_at)),
            metadata_age: now.saturating_sub(leader_contact_state.complete_at.max(majority_responded_at)),
            lag: leader_contact_state.committed_index.saturating_sub(applied),
            voters: ids.into_iter().map(|id| VoterContact { id, silence: core.peers.silence_of(id) }).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_age_is_measured_from_last_fully_applied_request() {
        let at = Duration::from_secs;
        let mut heard = LeaderContactState::new(at(0));
        heard.record_request(Some(5), 0, at(1));
        heard.record_request(Some(9), 4, at(2));
        assert_eq!((heard.last_contact_at, heard.complete_at), (at(2), at(0)));
        // A node that stays one entry behind a busy leader still has fresh metadata.
        heard.record_request(Some(10), 9, at(3));
        heard.record_request(Some(11), 10, at(4));
        assert_eq!(heard.complete_at, at(3));
        heard.record_request(None, 10, at(9));
        heard.record_applied(11);
        assert_eq!((heard.last_contact_at, heard.complete_at), (at(9), at(4)));
    }
}
