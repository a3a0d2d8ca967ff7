//! Explores every ordering of election messages among three voters.
//!
//! The candidate state machine is the real implementation, while openraft is replaced by a model of Raft's rules.
//! Initially node 2 leads term 1 and has an entry in flight. Any message may be delivered next or lost, and a candidate
//! may give up at any time. Voters never reject a pre-vote for having a leader, because any timeout may have expired.
//!
//! Invariants: each term has at most one leader, and a new leader has every entry committed in an earlier term.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher, RandomState};

use strandline_common::ids::NodeId;

use super::candidacy::{
    CandidacyEffect, CandidacyEvent, CandidateStateMachine, CandidateVoteRequest, ElectionOutcome, VoterState,
};

const VOTERS: [NodeId; 3] = [0, 1, 2];

/// The term of each entry, followed by zeros.
type ModelCheckerRaftLog = [u8; 6];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum ModelCheckerRaftMessage {
    /// An effect that a candidate has yet to execute.
    Effect(NodeId, CandidacyEffect),
    /// A response in flight to a candidate.
    Event(NodeId, CandidacyEvent),
    /// A leader's entire log, in flight to a follower.
    Append { to: NodeId, leader: NodeId, term: u64, log: ModelCheckerRaftLog },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ModelCheckerRaftNode {
    term: u64,
    voted_for: Option<NodeId>,
    has_leader: bool,
    log: ModelCheckerRaftLog,
    /// Whether this node can still start its election attempt.
    may_begin: bool,
    candidacy: Option<CandidateStateMachine>,
}

fn length(log: &ModelCheckerRaftLog) -> usize {
    log.iter().take_while(|term| **term > 0).count()
}

impl ModelCheckerRaftNode {
    fn state(&self) -> VoterState {
        let index = length(&self.log) - 1;
        let last_entry = Some((u64::from(self.log[index]), index as u64));
        VoterState { term: self.term, voted_for: self.voted_for, has_leader: self.has_leader, last_entry }
    }

    /// Applies Raft's voting rule and returns whether the vote is granted. With no candidate, only the term advances.
    fn vote(&mut self, term: u64, candidate: Option<NodeId>, last: Option<(u64, u64)>) -> bool {
        let is_free = !self.has_leader && (self.voted_for.is_none() || self.voted_for == candidate);
        let grants = last >= self.state().last_entry && (term > self.term || term == self.term && is_free);
        if grants {
            self.term = term;
            self.voted_for = candidate;
            self.has_leader = false;
        }
        grants
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ModelCheckerQuorumState {
    nodes: [ModelCheckerRaftNode; 3],
    /// In-flight messages, sorted so that equivalent states compare equal.
    messages: Vec<ModelCheckerRaftMessage>,
    /// Each term that elected a leader, with that leader's log.
    elected: Vec<(u64, ModelCheckerRaftLog)>,
    /// Each term in which a follower accepted the leader's log, which commits that log.
    committed: Vec<(u64, ModelCheckerRaftLog)>,
    /// Injects a bug: collected votes count for any openraft request, not just the granted one.
    reuses_votes: bool,
}

impl ModelCheckerQuorumState {
    /// Creates the initial state: node 2 leads term 1 and has one entry that is still in flight to the others. A log
    /// lists the term of each entry, padded with zeros.
    fn new(candidates: &[NodeId], reuses_votes: bool) -> ModelCheckerQuorumState {
        let short = [1, 0, 0, 0, 0, 0];
        let log = [1, 1, 0, 0, 0, 0];
        let node = |id| ModelCheckerRaftNode {
            term: 1,
            voted_for: Some(2),
            has_leader: true,
            log: if id == 2 { log } else { short },
            may_begin: candidates.contains(&id),
            candidacy: None,
        };
        let messages = [0, 1].map(|to| ModelCheckerRaftMessage::Append { to, leader: 2, term: 1, log }).to_vec();
        ModelCheckerQuorumState {
            nodes: VOTERS.map(node),
            messages,
            elected: vec![(1, log)],
            committed: Vec::new(),
            reuses_votes,
        }
    }

    fn node(&mut self, id: NodeId) -> &mut ModelCheckerRaftNode {
        &mut self.nodes[usize::try_from(id).unwrap()]
    }

    /// Returns every state reachable in one step.
    fn successors(&self) -> Vec<ModelCheckerQuorumState> {
        let after = |step: &dyn Fn(&mut ModelCheckerQuorumState)| {
            let mut next = self.clone();
            step(&mut next);
            next.messages.sort_unstable();
            next
        };
        let deliver = |index| {
            after(&|world| {
                let message = world.messages.remove(index);
                world.deliver(message);
            })
        };

        let mut successors: Vec<ModelCheckerQuorumState> = (0..self.messages.len()).map(deliver).collect();
        for (id, node) in VOTERS.into_iter().zip(&self.nodes) {
            successors.extend(node.may_begin.then(|| after(&|world| world.begin(id))));
            successors.extend(node.candidacy.is_some().then(|| after(&|world| world.end(id))));
        }
        successors
    }

    fn begin(&mut self, id: NodeId) {
        let (candidacy, effects) =
            CandidateStateMachine::begin(id, vec![BTreeSet::from(VOTERS)], self.node(id).state());
        let node = self.node(id);
        node.may_begin = false;
        node.candidacy = Some(candidacy);

        self.messages.extend(effects.into_iter().map(|effect| ModelCheckerRaftMessage::Effect(id, effect)));
    }

    /// Ends an election attempt. Only its state-changing requests remain in flight.
    fn end(&mut self, id: NodeId) {
        self.node(id).candidacy = None;
        self.messages.retain(|message| match message {
            ModelCheckerRaftMessage::Effect(
                _,
                CandidacyEffect::RequestVote(..) | CandidacyEffect::AdvanceTerm(..) | CandidacyEffect::Elect,
            ) => true,
            ModelCheckerRaftMessage::Effect(owner, _) | ModelCheckerRaftMessage::Event(owner, _) => *owner != id,
            ModelCheckerRaftMessage::Append { .. } => true,
        });
    }

    fn deliver(&mut self, message: ModelCheckerRaftMessage) {
        match message {
            ModelCheckerRaftMessage::Effect(id, effect) => self.execute_effect(id, effect),
            ModelCheckerRaftMessage::Event(id, event) => self.handle(id, event),
            ModelCheckerRaftMessage::Append { to, leader, term, log } if term >= self.node(to).term => {
                let node = self.node(to);
                node.term = term;
                node.voted_for = Some(leader);
                node.has_leader = true;
                node.log = log;
                if let Err(at) = self.committed.binary_search(&(term, log)) {
                    self.committed.insert(at, (term, log));
                }
            }
            ModelCheckerRaftMessage::Append { .. } => {}
        }
    }

    fn handle(&mut self, id: NodeId, event: CandidacyEvent) {
        let Some(candidacy) = &mut self.node(id).candidacy else { return };
        let has_contact = false;
        let effects = candidacy.handle(event, has_contact);
        let is_campaigning = candidacy.is_campaigning();
        // Pre-votes change no state, and their responses are ignored once the campaign has started.
        self.messages.retain(|message| match message {
            ModelCheckerRaftMessage::Effect(owner, CandidacyEffect::RequestPreVote(_))
            | ModelCheckerRaftMessage::Event(owner, CandidacyEvent::PreVote(..)) => *owner != id || !is_campaigning,
            _ => true,
        });

        for effect in effects {
            match effect {
                CandidacyEffect::End(attempt) => {
                    assert!(
                        attempt != ElectionOutcome::Won || self.node(id).voted_for == Some(id),
                        "{id} wins by mistake"
                    );
                    self.end(id);
                }
                effect => self.messages.push(ModelCheckerRaftMessage::Effect(id, effect)),
            }
        }
    }

    fn execute_effect(&mut self, id: NodeId, effect: CandidacyEffect) {
        let event = match effect {
            CandidacyEffect::RequestPreVote(voter) => CandidacyEvent::PreVote(voter, Some(self.node(voter).state())),
            CandidacyEffect::RequestVote(voter, ballot) => {
                let voter_node = self.node(voter);
                let is_rival = voter_node.candidacy.as_ref().is_some_and(|own| own.rejects_rival(ballot));
                CandidacyEvent::Vote(voter, !is_rival && voter_node.vote(ballot.term, Some(id), ballot.last_entry))
            }
            CandidacyEffect::AwaitResult(ballot) => {
                let node = self.node(id);
                let leads = node.has_leader && (node.term, node.voted_for) == (ballot.term, Some(id));
                return self.handle(id, CandidacyEvent::Result(leads));
            }
            own => {
                match own {
                    CandidacyEffect::AdvanceTerm(term, last) => _ = self.node(id).vote(term, None, last),
                    CandidacyEffect::Elect => self.elect(id),
                    _ => {}
                }
                let state = self.node(id).state();
                return self.handle(id, CandidacyEvent::State(Some(state)));
            }
        };

        if self.node(id).candidacy.is_some() {
            self.messages.push(ModelCheckerRaftMessage::Event(id, event));
        }
    }

    /// Models openraft's election using the collected votes. The requests openraft sends itself are standard Raft and
    /// are omitted.
    fn elect(&mut self, id: NodeId) {
        let reuses_votes = self.reuses_votes;
        let node = self.node(id);
        node.term += 1;
        node.voted_for = Some(id);
        node.has_leader = false;

        let ballot = CandidateVoteRequest { term: node.term, candidate: id, last_entry: node.state().last_entry };
        let others = VOTERS.into_iter().filter(|voter| *voter != id);
        let has_majority = node
            .candidacy
            .as_ref()
            .is_some_and(|candidacy| reuses_votes || others.clone().any(|voter| candidacy.has_granted(voter, ballot)));

        if has_majority {
            node.has_leader = true;
            node.log[length(&node.log)] = u8::try_from(node.term).unwrap();
            let term = node.term;
            let log = node.log;
            self.messages.extend(others.map(|to| ModelCheckerRaftMessage::Append { to, leader: id, term, log }));
            self.elected.push((term, log));
            self.elected.sort_unstable();
        }
    }

    /// Returns the invariant that this state violates, if any.
    fn violation(&self) -> Option<&'static str> {
        let misses_committed = |(term, log): &(u64, ModelCheckerRaftLog)| {
            self.committed.iter().any(|(since, entries)| since < term && !log.starts_with(&entries[..length(entries)]))
        };
        let has_two_leaders = self.elected.windows(2).any(|pair| pair[0].0 == pair[1].0);
        let is_lost = self.elected.iter().any(misses_committed);
        if has_two_leaders {
            Some("a term has two leaders")
        } else if is_lost {
            Some("a leader lacks a committed entry")
        } else {
            None
        }
    }
}

/// Visits every state reachable from `first`. Returns the maximum number of leaders elected, or the first violation.
fn explore(first: ModelCheckerQuorumState) -> Result<usize, String> {
    let hasher = RandomState::new();
    let mut seen = HashSet::new();
    let mut leaders = 0;
    let mut open = vec![first];

    while let Some(world) = open.pop() {
        if let Some(fault) = world.violation() {
            return Err(format!("{fault}: {world:?}"));
        }
        leaders = leaders.max(world.elected.len());
        open.extend(world.successors().into_iter().filter(|next| seen.insert(hasher.hash_one(next))));
    }
    println!("{} states", seen.len());
    Ok(leaders)
}

#[test]
fn no_order_of_messages_elects_two_leaders_or_loses_an_entry() {
    // Nodes 0 and 1 start in the same state, so these two pairs cover all cases. With three concurrent candidates, the
    // search does not finish within minutes.
    for candidates in [[0, 1], [1, 2]] {
        assert_eq!(
            explore(ModelCheckerQuorumState::new(&candidates, false)),
            Ok(1 + candidates.len()),
            "{candidates:?}"
        );
    }
}

#[test]
fn reusing_votes_for_another_request_violates_an_invariant() {
    assert!(explore(ModelCheckerQuorumState::new(&VOTERS, true)).is_err());
}
