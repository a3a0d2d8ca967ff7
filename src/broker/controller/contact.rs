//! How old this node's knowledge of the quorum is.
//!
//! | fact | a follower | the leader |
//! |---|---|---|
//! | last contact | the last request of a leader | the last time by which a majority had responded |
//! | the metadata was complete | at the last request whose committed entries it has applied | at its last contact |
//!
//! Until there is a first contact, both ages count from the start of the node.

use std::time::Duration;

use strandline_common::ids::NodeId;

use super::types::{LogId, QuorumNode};
use super::{Controller, ControllerCore};

/// What this node knows of the quorum, and since when.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumContactTracker {
    /// The time since its last contact.
    pub age: Duration,
    /// The time since it last had all committed metadata.
    pub metadata_age: Duration,
    /// The committed entries that it knows of and has not applied.
    pub lag: u64,
    /// Each voter, with how long it has left this node's requests unanswered; `None` if this node sends it none.
    pub voters: Vec<(NodeId, Option<Duration>)>,
}

/// What leaders have sent to this node: a state machine without I/O. Positions are numbers of entries.
#[derive(Debug)]
pub(super) struct LeaderContactState {
    at: Duration,
    committed: u64,
    complete_at: Duration,
    /// Whether it has applied the committed position of any request.
    was_complete: bool,
    /// The committed position that it waits to apply, and when it heard of it.
    awaited: Option<(u64, Duration)>,
}

impl LeaderContactState {
    pub(super) fn new(now: Duration) -> LeaderContactState {
        LeaderContactState { at: now, committed: 0, complete_at: now, was_complete: false, awaited: None }
    }

    /// Records a request of a leader, with its committed position if it has one.
    fn note(&mut self, committed: Option<u64>, applied: u64, now: Duration) {
        self.settle(applied);
        self.at = now;
        if let Some(committed) = committed {
            self.committed = committed;
            self.awaited.get_or_insert((committed, now));
        }
    }

    /// Records how far this node has applied the log.
    fn settle(&mut self, applied: u64) {
        if let Some((_, at)) = self.awaited.take_if(|(committed, _)| applied >= *committed) {
            self.complete_at = at;
            self.was_complete = true;
        }
    }
}

fn position(last: Option<LogId>) -> u64 {
    last.map_or(0, |last| last.index + 1)
}

impl ControllerCore {
    /// Records that a request from a leader was accepted, which has committed the entries up to `committed`.
    pub(super) fn note_leader(&self, id: NodeId, committed: Option<LogId>) {
        let (now, applied) = (self.clock.monotonic(), position(*self.state.applied.borrow()));
        self.heard.lock().note(committed.is_some().then(|| position(committed)), applied, now);
        self.peers.forget_silences();
        *self.last_leader_contact.lock() = Some((id, now));
        self.record_contact();
    }

    /// Returns whether this node is the active controller, or has applied everything that its leader has committed.
    pub(super) fn is_caught_up(&self) -> bool {
        let applied = *self.state.applied.borrow();
        let term = self.raft().server_metrics().borrow().vote.leader_id.term;
        // A leader only knows what is committed once an entry of its own term is.
        let applied_in_current_term = applied.is_some_and(|applied| applied.leader_id.term == term);

        let has_applied_all = {
            let mut heard = self.heard.lock();
            heard.settle(position(applied));
            heard.was_complete
        };
        self.active_term().is_some() || applied_in_current_term && has_applied_all && self.has_contact()
    }

    /// Returns the last time by which a majority had responded to this node as its leader.
    fn majority_responded_at(&self, now: Duration) -> Option<Duration> {
        if self.votes_alone() {
            return Some(now);
        }
        let others = self.other_voters();
        let mut times: Vec<Duration> = others.iter().filter_map(|voter| self.peers.answered_at(voter.id)).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        times.get(others.len().div_ceil(2).checked_sub(1)?).copied()
    }
}

impl Controller {
    /// Returns the voters besides this node, with their current addresses. It does not wait for the disk.
    pub fn other_voters(&self) -> Vec<QuorumNode> {
        self.core.other_voters().iter().map(|voter| self.core.peers.located(voter)).collect()
    }

    /// Returns what this node knows of the quorum, and since when.
    pub fn contact(&self) -> QuorumContactTracker {
        let core = &self.core;
        let (now, applied) = (core.clock.monotonic(), position(*core.state.applied.borrow()));
        let majority_responded_at = core.majority_responded_at(now).unwrap_or_default();
        let ids: Vec<NodeId> = core.raft().server_metrics().borrow().membership_config.voter_ids().collect();
        let mut heard = core.heard.lock();
        heard.settle(applied);
        QuorumContactTracker {
            age: now.saturating_sub(heard.at.max(majority_responded_at)),
            metadata_age: now.saturating_sub(heard.complete_at.max(majority_responded_at)),
            lag: heard.committed.saturating_sub(applied),
            voters: ids.into_iter().map(|id| (id, core.peers.silence_of(id))).collect(),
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
        heard.note(Some(5), 0, at(1));
        heard.note(Some(9), 4, at(2));
        assert_eq!((heard.at, heard.complete_at), (at(2), at(0)));
        // A node that stays one entry behind a busy leader is not outdated.
        heard.note(Some(10), 9, at(3));
        heard.note(Some(11), 10, at(4));
        assert_eq!(heard.complete_at, at(3));
        heard.note(None, 10, at(9));
        heard.settle(11);
        assert_eq!((heard.at, heard.complete_at), (at(9), at(4)));
    }
}
