//! A voter's attempt to become the leader, as a state machine without I/O.
//!
//! ```text
//! pre-votes ──▶ own term raised ──▶ votes ──▶ own state unchanged ──▶ openraft's election ──▶ its result
//!     │         (if it is behind)     │                │                       │                  │
//!     ▼ Refused                       ▼ Lost           ▼ Lost                  ▼ Lost             ▼ Won or Lost
//! ```
//! A collected vote is passed to openraft only for the exact request that the voter granted: the same term, candidate
//! and last entry (see [`CandidateStateMachine::has_granted`]). To openraft it is indistinguishable from a response to
//! its own request, so Raft's safety rules hold. `model_check` verifies this for every message ordering among three
//! voters.

use std::collections::BTreeSet;

use strandline_common::ids::NodeId;

/// The term and index of a log's last entry, or `None` for an empty log. A greater value means a more up-to-date log.
pub(crate) type LastLogTermAndIndex = Option<(u64, u64)>;

/// A voter's persisted vote and last log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct VoterState {
    pub(crate) term: u64,
    /// The candidate or leader that the voter supports in this term.
    pub(crate) voted_for: Option<NodeId>,
    /// Whether `voted_for` has won the election.
    pub(crate) has_leader: bool,
    pub(crate) last_entry: LastLogTermAndIndex,
}

/// A request for a vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct CandidateVoteRequest {
    pub(crate) term: u64,
    pub(crate) candidate: NodeId,
    pub(crate) last_entry: LastLogTermAndIndex,
}

/// The outcome of an election attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ElectionOutcome {
    Won,
    /// The pre-vote failed, or a leader or candidate made contact during it. No term or vote has changed.
    Refused,
    /// The attempt timed out, a vote was not granted, or this node's state changed during the attempt.
    Lost,
}

/// An action for the candidate to perform. Every effect except `End` produces one [`CandidacyEvent`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum CandidacyEffect {
    /// Asks a voter for its state.
    RequestPreVote(NodeId),
    /// Advances this node's term without voting, because openraft always campaigns for its current term plus one.
    AdvanceTerm(u64, LastLogTermAndIndex),
    RequestVote(NodeId, CandidateVoteRequest),
    /// Reads this node's state.
    ReadState,
    /// Starts openraft's election.
    Elect,
    /// Waits until openraft's election for this ballot is over.
    AwaitResult(CandidateVoteRequest),
    End(ElectionOutcome),
}

/// The result of a [`CandidacyEffect`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum CandidacyEvent {
    /// A voter's state, or `None` if the voter has a leader or did not respond.
    PreVote(NodeId, Option<VoterState>),
    /// Whether a voter has granted its vote.
    Vote(NodeId, bool),
    /// This node's state after a call to openraft, or `None` if openraft has stopped.
    State(Option<VoterState>),
    /// Whether this node won the election.
    Result(bool),
}

/// The phases of an attempt, in chronological order: [`CandidateStateMachine::rejects_rival`] compares them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum CandidacyPhase {
    CollectingPreVotes,
    AdvancingTerm,
    CollectingVotes,
    CheckingState,
    Electing,
    AwaitingResult,
}

/// An attempt to become the leader.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct CandidateStateMachine {
    /// The voters. Joint consensus has two sets, and requires a majority of each.
    voter_sets: Vec<BTreeSet<NodeId>>,
    /// The state of this node on which the ballot is based.
    own_state: VoterState,
    /// The vote request. During the pre-vote, its term is one above the highest term seen so far.
    ballot: CandidateVoteRequest,
    phase: CandidacyPhase,
    /// This node and the voters that have not rejected the pre-vote.
    potential_supporters: BTreeSet<NodeId>,
    /// This node and the voters that have granted the pre-vote.
    pre_votes: BTreeSet<NodeId>,
    /// This node and the voters that have granted the ballot.
    votes: BTreeSet<NodeId>,
}

impl CandidateStateMachine {
    /// Starts an election attempt for voter `id`, and returns the first effects to execute.
    pub(crate) fn begin(
        id: NodeId,
        voter_sets: Vec<BTreeSet<NodeId>>,
        own_state: VoterState,
    ) -> (CandidateStateMachine, Vec<CandidacyEffect>) {
        let mut candidacy = CandidateStateMachine {
            potential_supporters: voter_sets.iter().flatten().copied().chain([id]).collect(),
            voter_sets,
            own_state,
            ballot: CandidateVoteRequest { term: own_state.term + 1, candidate: id, last_entry: own_state.last_entry },
            phase: CandidacyPhase::CollectingPreVotes,
            pre_votes: BTreeSet::from([id]),
            votes: BTreeSet::from([id]),
        };

        let effects = if candidacy.is_majority(&candidacy.pre_votes) {
            candidacy.request_votes()
        } else {
            candidacy.peers_in(&candidacy.potential_supporters).map(CandidacyEffect::RequestPreVote).collect()
        };
        (candidacy, effects)
    }

    /// Handles the result of an effect. `has_contact` is whether a leader or a candidate has recently sent a request.
    pub(crate) fn handle(&mut self, event: CandidacyEvent, has_contact: bool) -> Vec<CandidacyEffect> {
        let CandidateVoteRequest { term, candidate, last_entry } = self.ballot;
        let term_and_vote = |state: &VoterState| (state.term, state.voted_for);

        match (self.phase, event) {
            (CandidacyPhase::CollectingPreVotes, CandidacyEvent::PreVote(voter, state)) => {
                self.count_pre_vote(voter, state, has_contact)
            }
            // A late pre-vote: a majority was already reached without this voter.
            (_, CandidacyEvent::PreVote(..)) => Vec::new(),
            (CandidacyPhase::AdvancingTerm, CandidacyEvent::State(Some(state)))
                if term_and_vote(&state) == (term - 1, None) =>
            {
                self.own_state = state;
                self.request_votes()
            }
            (CandidacyPhase::CollectingVotes, CandidacyEvent::Vote(voter, true)) => {
                self.votes.insert(voter);
                self.advance_if_all_granted()
            }
            (CandidacyPhase::CheckingState, CandidacyEvent::State(Some(state)))
                if term_and_vote(&state) == term_and_vote(&self.own_state) && state.last_entry == last_entry =>
            {
                self.enter_phase(CandidacyPhase::Electing, CandidacyEffect::Elect)
            }
            // If this node already leads, it has appended its first entry, so the last entry may differ.
            (CandidacyPhase::Electing, CandidacyEvent::State(Some(state)))
                if term_and_vote(&state) == (term, Some(candidate))
                    && (state.has_leader || state.last_entry == last_entry) =>
            {
                self.enter_phase(CandidacyPhase::AwaitingResult, CandidacyEffect::AwaitResult(self.ballot))
            }
            (CandidacyPhase::AwaitingResult, CandidacyEvent::Result(true)) => {
                vec![CandidacyEffect::End(ElectionOutcome::Won)]
            }
            // Anything else is a rejected vote, or means that this node's term, vote or log changed during the
            // election.
            _ => vec![CandidacyEffect::End(ElectionOutcome::Lost)],
        }
    }

    /// Counts a pre-vote, which is granted unless the voter has a leader or a more complete log, or did not respond.
    fn count_pre_vote(&mut self, voter: NodeId, state: Option<VoterState>, has_contact: bool) -> Vec<CandidacyEffect> {
        debug_assert_eq!(self.phase, CandidacyPhase::CollectingPreVotes);

        match state.filter(|state| state.last_entry <= self.own_state.last_entry) {
            Some(state) => {
                self.ballot.term = self.ballot.term.max(state.term + 1);
                self.pre_votes.insert(voter);
            }
            None => _ = self.potential_supporters.remove(&voter),
        }

        let has_majority = self.is_majority(&self.pre_votes);
        // Give up if a leader or a candidate has appeared in the meantime, or if a majority is no longer possible.
        if has_majority && has_contact || !self.is_majority(&self.potential_supporters) {
            vec![CandidacyEffect::End(ElectionOutcome::Refused)]
        } else if !has_majority {
            Vec::new()
        } else if self.ballot.term > self.own_state.term + 1 {
            // openraft increments the term by exactly one for an election, so first advance to the preceding term.
            self.enter_phase(
                CandidacyPhase::AdvancingTerm,
                CandidacyEffect::AdvanceTerm(self.ballot.term - 1, self.ballot.last_entry),
            )
        } else {
            self.request_votes()
        }
    }

    /// Requests a vote from each voter that granted the pre-vote.
    fn request_votes(&mut self) -> Vec<CandidacyEffect> {
        debug_assert!(self.is_majority(&self.pre_votes), "votes require a pre-vote majority");
        debug_assert_eq!(self.ballot.term, self.own_state.term + 1, "openraft campaigns for the term after its own");

        self.phase = CandidacyPhase::CollectingVotes;
        let mut effects = self.advance_if_all_granted();
        effects.extend(self.peers_in(&self.pre_votes).map(|voter| CandidacyEffect::RequestVote(voter, self.ballot)));
        effects
    }

    /// Once all votes are granted, rereads this node's state, because a change in the meantime invalidates the ballot.
    fn advance_if_all_granted(&mut self) -> Vec<CandidacyEffect> {
        if self.votes == self.pre_votes {
            self.enter_phase(CandidacyPhase::CheckingState, CandidacyEffect::ReadState)
        } else {
            Vec::new()
        }
    }

    fn enter_phase(&mut self, phase: CandidacyPhase, effect: CandidacyEffect) -> Vec<CandidacyEffect> {
        debug_assert!(phase > self.phase, "phases only advance");

        self.phase = phase;
        vec![effect]
    }

    fn is_majority(&self, voters: &BTreeSet<NodeId>) -> bool {
        self.voter_sets.iter().all(|set| set.intersection(voters).count() * 2 > set.len())
    }

    fn peers_in<'a>(&'a self, voters: &'a BTreeSet<NodeId>) -> impl Iterator<Item = NodeId> + 'a {
        voters.iter().copied().filter(|voter| *voter != self.ballot.candidate)
    }

    /// Returns whether this node has finished the pre-vote and moved on to the real election.
    pub(crate) fn is_campaigning(&self) -> bool {
        self.phase != CandidacyPhase::CollectingPreVotes
    }

    /// Returns the granted vote requests. They are resent as heartbeats so that those voters do not start their own
    /// election.
    pub(crate) fn requests_to_repeat(&self) -> Vec<(NodeId, CandidateVoteRequest)> {
        self.peers_in(&self.votes).map(|voter| (voter, self.ballot)).collect()
    }

    /// Returns whether a voter has granted exactly this ballot.
    pub(crate) fn has_granted(&self, voter: NodeId, ballot: CandidateVoteRequest) -> bool {
        self.ballot == ballot && self.votes.contains(&voter)
    }

    /// Returns whether this candidate denies its vote to a rival for the same term. To avoid a split vote, the lower id
    /// yields, unless it already has a majority.
    pub(crate) fn rejects_rival(&self, rival: CandidateVoteRequest) -> bool {
        let has_majority = self.phase > CandidacyPhase::CollectingVotes;
        self.is_campaigning()
            && self.ballot.term == rival.term
            && (has_majority || self.ballot.candidate > rival.candidate)
    }
}
