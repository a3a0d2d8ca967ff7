//! Elections: when a voter becomes a candidate, and how it wins on slow disks and slow links.
//!
//! ```text
//! no request of a leader   for the election timeout and a random time
//! pre-vote                 the voter asks the others for their state. It continues if a majority has no leader and no
//!                          longer log. So a voter that is cut off or behind never raises the term
//! votes                    it requests the votes of that majority for the next term, and waits for their disks
//! openraft's election      it enters that term. openraft gets the votes that were granted already
//! ```
//! openraft waits for a vote only as long as a leader's lease lasts, which is short for a fast failover. A voter needs
//! two syncs to grant one. That is why the votes are collected first. This is safe, because each is the response to
//! exactly the request that openraft sends later: the same term, candidate and last entry.
//!
//! From the first vote until it leads, the candidate repeats its request like a heartbeat, so that no other voter
//! starts an election while it waits for its own disk. Of two candidates for one term, the one with the lower id votes
//! for the other. After each lost election the random time doubles.
//!
//! A voter whose log has lost committed entries is no candidate, and votes as if it still had them.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::raft::{VoteRequest, VoteResponse};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use strandline_common::ids::NodeId;

use super::leadership::SLOWEST_DISK;
use super::types::{LogId, Vote, Voter};
use super::{Core, vote};

/// How often the random time and the timeout of a pre-vote may double.
const MAX_DOUBLINGS: u32 = 3;

/// An election in which this node collects votes, or has collected them.
#[derive(Debug)]
pub(super) struct Candidacy {
    request: VoteRequest<NodeId>,
    granted: HashMap<NodeId, VoteResponse<NodeId>>,
    has_majority: bool,
}

impl Candidacy {
    /// Returns the vote that a voter has granted to this request already.
    pub(super) fn granted(&self, voter: NodeId, request: &VoteRequest<NodeId>) -> Option<VoteResponse<NodeId>> {
        self.granted.get(&voter).filter(|_| self.request == *request).cloned()
    }

    /// Returns whether this candidate refuses its vote to another one.
    pub(super) fn refuses(&self, other: &Vote) -> bool {
        let (ours, theirs) = (&self.request.vote.leader_id, &other.leader_id);
        ours.term == theirs.term && (self.has_majority || ours.voted_for > theirs.voted_for)
    }
}

/// How an attempt to become the leader ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    Won,
    /// No majority granted the pre-vote, so nothing has changed.
    Refused,
    /// The pre-vote timed out, or a vote was refused.
    Lost,
}

/// Returns the request of a pre-vote.
pub(super) fn pre_vote() -> VoteRequest<NodeId> {
    VoteRequest { vote: vote::undecided(0), last_log_id: None }
}

/// Starts an election whenever the requests of a leader end, until the controller stops.
pub(super) async fn stand(core: Arc<Core>) {
    let seed = core.timing.seed.map(|seed| seed.wrapping_add(core.node.id.unsigned_abs().into()));
    let mut random = StdRng::seed_from_u64(seed.unwrap_or_else(rand::random));
    let (spread, patience) = core.timing.election;
    let mut raised = core.raised.subscribe();
    let mut metrics = core.raft().server_metrics();
    let (mut has_tried, mut lost) = (false, 0);
    loop {
        let (follows, had_leader) = {
            let metrics = metrics.borrow_and_update();
            let mut voters = metrics.membership_config.voter_ids();
            let follows = metrics.state != ServerState::Leader && voters.any(|id| id == core.node.id);
            (follows, metrics.vote.committed)
        };
        let factor = 1 << lost.min(MAX_DOUBLINGS);
        let drawn = (spread * factor).mul_f64(random.random_range(0.0..1.0));
        let wait = if core.has_contact() || had_leader && !has_tried { patience + drawn } else { spread / 2 + drawn };
        tokio::select! {
            biased;
            () = core.contact.notified() => (has_tried, lost) = (false, 0),
            changed = metrics.changed() => if changed.is_err() {
                let _ = raised.changed().await;
                metrics = core.raft().server_metrics();
            },
            () = async { core.clock.sleep(wait).await }, if follows => {
                (has_tried, lost) = match core.run_for_leader(patience * factor).await {
                    Attempt::Won => (false, 0),
                    Attempt::Refused => (true, lost),
                    Attempt::Lost => (true, lost + 1),
                };
            }
        }
    }
}

impl Core {
    /// Returns whether a leader or a candidate has sent a request within the election timeout.
    fn has_contact(&self) -> bool {
        let last = *self.last_contact.lock();
        !last.is_zero() && self.clock.monotonic().saturating_sub(last) < self.timing.election.1
    }

    /// Returns whether this node refuses a pre-vote: it leads, follows a leader, or takes part in an election.
    pub(super) fn has_leader(&self) -> bool {
        let leads = self.leading_term().is_some() && !self.peers.has_resigned();
        leads || self.has_contact() || self.peers.candidacy.lock().is_some()
    }

    /// Returns this node's vote and last entry, after its disk has them; `None` if openraft has stopped.
    pub(super) async fn own_state(&self) -> Option<VoteResponse<NodeId>> {
        self.raft().vote(pre_vote()).await.ok()
    }

    /// Returns the last committed entry if this node's log has lost it.
    pub(super) fn lost_entry(&self) -> Option<LogId> {
        self.store.journal.lock().lost_entry()
    }

    /// Tries once to become the leader. `timeout` is that of the pre-vote.
    async fn run_for_leader(self: &Arc<Self>, timeout: Duration) -> Attempt {
        let Some(mut own) = self.own_state().await else { return Attempt::Refused };
        if self.lost_entry().is_some() {
            return Attempt::Refused;
        }
        let (voters, term) = tokio::select! {
            found = self.request_pre_votes(&own) => match found {
                Some(found) if !self.has_contact() => found,
                _ => return Attempt::Refused,
            },
            () = self.clock.sleep(timeout) => return Attempt::Lost,
        };
        let request = VoteRequest { vote: Vote::new(term + 1, self.node.id), last_log_id: own.last_log_id };
        let candidacy = Candidacy { request: request.clone(), granted: HashMap::new(), has_majority: false };
        *self.peers.candidacy.lock() = Some(candidacy);
        let winning = async {
            if term > own.vote.leader_id.term {
                // openraft's election is for the term after its own.
                own = self.raft().vote(VoteRequest { vote: vote::undecided(term), ..request }).await.ok()?;
                (own.vote == vote::undecided(term)).then_some(())?;
            }
            try_join_all(voters.iter().map(|voter| self.request_vote(voter, &request))).await.ok()?;
            self.enter_term(&own, &request).await
        };
        let won = tokio::select! {
            won = winning => won,
            never = self.repeat_request(&voters, &request) => match never {},
            () = self.clock.sleep(2 * SLOWEST_DISK) => None,
        };
        *self.peers.candidacy.lock() = None;
        won.map_or(Attempt::Lost, |()| Attempt::Won)
    }

    /// Returns voters that would vote for this node and are a majority with it, and the highest term among them all.
    async fn request_pre_votes(&self, own: &VoteResponse<NodeId>) -> Option<(Vec<Voter>, u64)> {
        // During a change of the voters there are two sets of them.
        let sets = self.raft().server_metrics().borrow().membership_config.membership().get_joint_config().clone();
        let is_majority = |voters: &[Voter]| {
            let counts = |id: &&NodeId| **id == self.node.id || voters.iter().any(|voter| voter.id == **id);
            sets.iter().all(|set: &BTreeSet<NodeId>| set.iter().filter(counts).count() * 2 > set.len())
        };
        let ask = |voter: Voter| async move {
            let answer = self.peers.request_vote(&voter, &pre_vote()).await;
            (voter, answer)
        };
        let mut possible = self.other_voters();
        let mut answers: FuturesUnordered<_> = possible.iter().cloned().map(ask).collect();
        let (mut granted, mut term) = (Vec::new(), own.vote.leader_id.term);
        while !is_majority(&granted) {
            match answers.next().await? {
                (voter, Some((state, false))) if state.last_log_id <= own.last_log_id => {
                    term = term.max(state.vote.leader_id.term);
                    granted.push(voter);
                }
                (voter, _) => possible.retain(|other| other.id != voter.id),
            }
            is_majority(&possible).then_some(())?;
        }
        Some((granted, term))
    }

    /// Requests a vote, and keeps it for openraft.
    async fn request_vote(&self, voter: &Voter, request: &VoteRequest<NodeId>) -> Result<(), ()> {
        let (response, _) = self.peers.request_vote(voter, request).await.ok_or(())?;
        if !response.vote_granted || response.vote != request.vote {
            return Err(());
        }
        self.peers.candidacy.lock().as_mut().ok_or(())?.granted.insert(voter.id, response);
        Ok(())
    }

    /// Starts openraft's election, unless this node has voted or appended since it was in the state `before`. Returns
    /// when this node leads; `None` if it has lost.
    async fn enter_term(&self, before: &VoteResponse<NodeId>, request: &VoteRequest<NodeId>) -> Option<()> {
        self.peers.candidacy.lock().as_mut()?.has_majority = true;
        let has_request = |state: &VoteResponse<NodeId>, vote: &Vote| {
            state.vote.leader_id == vote.leader_id && state.last_log_id == request.last_log_id
        };
        self.own_state().await.filter(|state| has_request(state, &before.vote))?;
        let mut metrics = self.raft().server_metrics();
        self.raft().trigger().elect().await.ok()?;
        let state = self.own_state().await.filter(|state| state.vote.leader_id == request.vote.leader_id)?;
        // A leader has appended its first entry already.
        if !state.vote.committed && !has_request(&state, &request.vote) {
            return None;
        }
        let ended = metrics.wait_for(|metrics| metrics.vote > request.vote).await.ok()?;
        (ended.state == ServerState::Leader).then_some(())
    }

    /// Sends the request again and again to the voters that have granted it.
    async fn repeat_request(self: &Arc<Self>, voters: &[Voter], request: &VoteRequest<NodeId>) -> Infallible {
        loop {
            self.clock.sleep(self.timing.heartbeat).await;
            for voter in voters.iter().filter(|voter| self.peers.granted(voter.id, request).is_some()) {
                let (core, voter, request) = (self.clone(), voter.clone(), request.clone());
                self.spawn_request(async move { _ = core.peers.request_vote(&voter, &request).await });
            }
        }
    }
}
