//! The simulated consumer: the real group membership state machine, inside a simplified version of the real client's
//! driver code (`client/consumer/`: `group`, `rebalance`, `commit`, `locate`).
//!
//! A poll returns either assignment changes or records. Records are read directly from the partition's leader, without
//! a Fetch request.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use strandline_client::consumer::RebalanceEvent;
use strandline_client::consumer::member::classic::ClassicMember;
use strandline_client::consumer::member::consumer::ConsumerMember;
use strandline_client::consumer::member::{
    CommitErrorAction, GroupMemberConfig, GroupMemberEffects, GroupMemberRequest, GroupMemberResponse, GroupMembership,
    OutgoingMemberRequest,
};
use strandline_client::{ClientError, Result};
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::offsets::{self, CommittedOffset, ConsumerGroupMetadata};
use strandline_protocol::{ApiKey, ErrorCode};

use super::network::{ConnectionKey, Purpose};
use super::{Event, InjectedBug, NODES, ORDERS, Simulation};

/// `request.timeout.ms`
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for `close`, and for the commit before partitions are revoked.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a commit waits for a rebalance to finish.
const COMMIT_REBALANCE_TIMEOUT: Duration = Duration::from_secs(2);
/// The last OffsetCommit and OffsetFetch version that uses topic names. Later versions use topic ids.
const LAST_TOPIC_NAME_VERSION: i16 = 9;

/// Offsets to commit.
pub(super) type Offsets = HashMap<TopicPartition, CommittedOffset>;
/// A callback that receives the result of a commit.
type Then = Box<dyn FnOnce(&mut Simulation, Result<()>)>;

/// The position in an assigned partition.
#[derive(Debug, Default)]
struct Position {
    next_offset: Option<Offset>,
    /// The id of the committed offset lookup in progress.
    lookup_id: Option<u64>,
    not_before: Duration,
}

/// The result of a poll. At least one of the two fields is empty.
#[derive(Debug, Default)]
pub(super) struct Polled {
    pub(super) events: Vec<RebalanceEvent>,
    /// The values of the records, by partition.
    pub(super) records: Vec<(TopicPartition, Vec<String>)>,
}

pub(super) struct Consumer {
    pub(super) group: &'static str,
    member: Box<dyn GroupMembership>,
    settings: GroupMemberConfig,
    /// A generation counter for scheduled wake-ups. Only the latest wake-up takes effect.
    wake_generation: u64,
    coordinator: Option<usize>,
    positions: BTreeMap<TopicPartition, Position>,
    revoked: Vec<TopicPartition>,
    /// Rebalance events that are held back until the commit before a revocation has finished.
    events: Vec<RebalanceEvent>,
    /// Whether the commit before a revocation is in progress.
    commits_last: bool,
    /// `auto.commit.interval.ms`
    auto_commit: Option<Duration>,
    next_commit: Duration,
    /// Commits that are queued behind the commit in progress, or `None` if no commit is in progress.
    queued_commits: Option<VecDeque<Event>>,
    /// Whether `close` was called. `is_leaving` is set once the consumer has started to leave its group.
    is_closing: bool,
    is_leaving: bool,
}

/// A commit in progress.
struct Commit {
    committer: ConsumerGroupMetadata,
    offsets: Offsets,
    started_at: Duration,
    timeout: Duration,
    failures: u32,
    then: Then,
}

impl Consumer {
    pub(super) fn new(
        settings: GroupMemberConfig,
        group: &'static str,
        member_id: String,
        is_classic: bool,
        auto_commit: Option<Duration>,
        now: Duration,
    ) -> Consumer {
        let member: Box<dyn GroupMembership> = if is_classic {
            Box::new(ClassicMember::new(settings.clone()))
        } else {
            Box::new(ConsumerMember::new(settings.clone(), member_id))
        };

        Consumer {
            group,
            member,
            settings,
            wake_generation: 0,
            coordinator: None,
            positions: BTreeMap::new(),
            revoked: Vec::new(),
            events: Vec::new(),
            commits_last: false,
            auto_commit,
            next_commit: now + auto_commit.unwrap_or_default(),
            queued_commits: None,
            is_closing: false,
            is_leaving: false,
        }
    }

    /// Returns the known positions as offsets to commit.
    pub(super) fn positions(&self) -> Offsets {
        let known = self.positions.iter().filter_map(|(name, position)| Some((name, position.next_offset?)));
        known.map(|(name, next)| (name.clone(), CommittedOffset::new(next))).collect()
    }
}

impl Simulation {
    /// Feeds an event to the membership state machine, and sends the resulting requests.
    fn drive(
        &mut self,
        id: usize,
        event: impl FnOnce(&mut dyn GroupMembership, Duration) -> GroupMemberEffects,
    ) -> GroupMemberEffects {
        let now = self.now();
        let Some(consumer) = self.consumers.get_mut(&id) else { return GroupMemberEffects::default() };
        let mut step = event(&mut *consumer.member, now);

        consumer.wake_generation += 1;
        let wakes = consumer.wake_generation;
        if let Some(at) = step.wake_at {
            assert!(at > now, "member {id} would wake at once, for ever");
            self.at(at, move |simulation| simulation.wake(id, wakes));
        }

        for outgoing in step.requests.drain(..) {
            self.exchange(id, outgoing);
        }
        self.check_closed(id);
        step
    }

    fn wake(&mut self, id: usize, wakes: u64) {
        if self.consumers.get(&id).is_some_and(|consumer| consumer.wake_generation == wakes) {
            self.drive(id, |member, now| member.wake(now));
        }
    }

    /// Finds the consumer's group coordinator, and passes the result to `then`.
    fn with_coordinator(&mut self, id: usize, then: impl FnOnce(&mut Simulation, Result<usize>) + 'static) {
        let Some(consumer) = self.consumers.get(&id) else {
            return then(self, Err(ClientError::Closed("consumer")));
        };
        if let Some(node) = consumer.coordinator {
            return then(self, Ok(node));
        }

        let latency = self.latency();
        self.at(self.now() + latency, move |simulation| {
            let node = simulation.placements[simulation.cluster.group_coordinator()].node;
            let found = if simulation.nodes[node].is_up {
                Ok(node)
            } else {
                Err(ClientError::kafka(ErrorCode::COORDINATOR_NOT_AVAILABLE, "FindCoordinator"))
            };
            if let Some(consumer) = simulation.consumers.get_mut(&id) {
                consumer.coordinator = found.as_ref().ok().copied();
            }
            then(simulation, found);
        });
    }

    fn forget_coordinator(&mut self, id: usize) {
        if let Some(consumer) = self.consumers.get_mut(&id) {
            consumer.coordinator = None;
        }
    }

    /// Sends a group member's request.
    fn exchange(&mut self, id: usize, OutgoingMemberRequest { ticket, request }: OutgoingMemberRequest) {
        if let GroupMemberRequest::Assign(plan) = request {
            // Simulate the metadata lookup for the partition counts.
            let latency = self.latency();
            return self.at(self.now() + latency, move |simulation| {
                let counts = BTreeMap::from([(ORDERS.to_owned(), simulation.count(ORDERS))]);
                simulation.drive(id, |member, now| {
                    member.on_response(ticket, Ok(GroupMemberResponse::Assigned(plan.assign(counts))), now)
                });
            });
        }
        self.with_coordinator(id, move |simulation, found| match found {
            Ok(node) => simulation.send_to(id, node, ticket, request),
            Err(error) => {
                simulation.drive(id, |member, now| member.on_response(ticket, Err(error), now));
            }
        });
    }

    fn send_to(&mut self, id: usize, node: usize, ticket: u64, request: GroupMemberRequest) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        if !consumer.member.send(ticket) {
            return;
        }

        let join_timeout = consumer.settings.max_poll_interval.max(REQUEST_TIMEOUT) + Duration::from_secs(5);
        let heartbeat_timeout = REQUEST_TIMEOUT.min(consumer.settings.session_timeout);
        self.narrate(|| format!("member {id} sends {request:?}"));
        let connection = |purpose| ConnectionKey { client: id, node, purpose };
        let leave_version = self.release.version(ApiKey::LeaveGroup, i16::MAX);

        macro_rules! ask {
            ($purpose:ident, $request:expr, $timeout:expr, $answer:path) => {
                self.call(connection(Purpose::$purpose), &$request, i16::MAX, $timeout, move |simulation, answer| {
                    simulation.member_answered(id, ticket, answer.map($answer));
                })
            };
        }

        match request {
            GroupMemberRequest::Join(request) => {
                // An earlier JoinGroup is still pending, and this one would queue behind it.
                if self.is_busy(connection(Purpose::Join)) {
                    self.close(connection(Purpose::Join));
                }
                ask!(Join, request, join_timeout, GroupMemberResponse::Join);
            }
            GroupMemberRequest::Sync(request) => ask!(Join, request, REQUEST_TIMEOUT, GroupMemberResponse::Sync),
            GroupMemberRequest::Heartbeat(request) => {
                ask!(Group, request, heartbeat_timeout, GroupMemberResponse::Heartbeat)
            }
            GroupMemberRequest::Leave(leave) => {
                ask!(Group, leave.request(leave_version), REQUEST_TIMEOUT, GroupMemberResponse::Leave)
            }
            GroupMemberRequest::ConsumerHeartbeat(request) => {
                ask!(Group, request, REQUEST_TIMEOUT, GroupMemberResponse::ConsumerHeartbeat);
            }
            GroupMemberRequest::Assign(_) => unreachable!("it needs no coordinator"),
        }
    }

    fn member_answered(&mut self, id: usize, ticket: u64, answer: Result<GroupMemberResponse>) {
        let code = answer.as_ref().map_or(ErrorCode::NOT_COORDINATOR, GroupMemberResponse::code);
        if matches!(code, ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE) {
            self.forget_coordinator(id);
        }
        self.drive(id, |member, now| member.on_response(ticket, answer, now));
    }

    /// Polls without waiting.
    pub(super) fn poll(&mut self, id: usize) -> Result<Polled> {
        let Some(consumer) = self.consumers.get_mut(&id) else { return Ok(Polled::default()) };
        consumer.member.idle_since(None);
        self.auto_commit(id);
        let polled = self.advance(id).map(|events| {
            let records = if events.is_empty() { self.fetch(id) } else { Vec::new() };
            Polled { events, records }
        });

        let now = self.now();
        if let Some(consumer) = self.consumers.get_mut(&id) {
            consumer.member.idle_since(Some(now));
        }
        polled
    }

    /// Polls the membership state machine, and applies any assignment changes.
    fn advance(&mut self, id: usize) -> Result<Vec<RebalanceEvent>> {
        let Some(consumer) = self.consumers.get_mut(&id).filter(|consumer| !consumer.commits_last) else {
            return Ok(Vec::new());
        };
        if !consumer.events.is_empty() {
            return Ok(std::mem::take(&mut consumer.events));
        }

        for name in std::mem::take(&mut consumer.revoked) {
            consumer.positions.remove(&name);
        }

        let view = self.metadata.clone();
        let topics = BTreeSet::from([ORDERS.to_owned()]);
        let step = self.drive(id, |member, now| member.poll(Some(&topics), &view, now));
        if let Some(error) = step.error {
            return Err(error);
        }

        let wrong = self.injected_bug;
        let Some(consumer) = self.consumers.get_mut(&id) else { return Ok(Vec::new()) };
        for event in &step.events {
            match event {
                RebalanceEvent::Assigned(names) => {
                    let new = names.iter().map(|name| (name.clone(), Position::default()));
                    consumer.positions.extend(new);
                }
                RebalanceEvent::Revoked(names) => consumer.revoked.clone_from(names),
                RebalanceEvent::Lost(_) if wrong == InjectedBug::ReadsLostPartitions => {}
                RebalanceEvent::Lost(names) => consumer.positions.retain(|name, _| !names.contains(name)),
            }
        }

        if consumer.revoked.is_empty() || consumer.auto_commit.is_none() {
            return Ok(step.events);
        }

        consumer.events = step.events;
        consumer.commits_last = true;
        self.commit(id, None, CLOSE_TIMEOUT, move |simulation, _| {
            if let Some(consumer) = simulation.consumers.get_mut(&id) {
                consumer.commits_last = false;
            }
        });
        Ok(Vec::new())
    }

    /// Reads the next records of each partition with a known position, and looks up the other positions.
    fn fetch(&mut self, id: usize) -> Vec<(TopicPartition, Vec<String>)> {
        let now = self.now();
        let Some(consumer) = self.consumers.get_mut(&id).filter(|consumer| !consumer.commits_last) else {
            return Vec::new();
        };

        let group = consumer.group;
        let is_unknown = |position: &Position| {
            position.next_offset.is_none() && position.lookup_id.is_none() && position.not_before <= now
        };
        let unknown: Vec<_> =
            consumer.positions.iter().filter(|entry| is_unknown(entry.1)).map(|(name, _)| name.clone()).collect();
        let known: Vec<_> =
            consumer.positions.iter().filter_map(|(name, state)| Some((name.clone(), state.next_offset?))).collect();

        if !unknown.is_empty() {
            self.look_up(id, unknown);
        }

        let mut records = Vec::new();
        for (name, offset) in known {
            let Some((values, next)) = self.read(group, &name, offset) else { continue };
            if let Some(position) = self.consumers.get_mut(&id).and_then(|consumer| consumer.positions.get_mut(&name)) {
                position.next_offset = Some(next);
            }
            if !values.is_empty() {
                records.push((name, values));
            }
        }
        records
    }

    /// Looks up the committed offsets of partitions.
    fn look_up(&mut self, id: usize, names: Vec<TopicPartition>) {
        self.next_lookup += 1;
        let number = self.next_lookup;
        let consumer = self.consumers.get_mut(&id).unwrap();
        names.iter().for_each(|name| consumer.positions.get_mut(name).unwrap().lookup_id = Some(number));

        self.with_coordinator(id, move |simulation, found| {
            let answered = move |simulation: &mut Simulation, committed: Result<Offsets>| {
                let now = simulation.now();
                if committed.is_err() {
                    simulation.forget_coordinator(id);
                }
                let Some(consumer) = simulation.consumers.get_mut(&id) else { return };
                for (name, position) in &mut consumer.positions {
                    if position.lookup_id.take_if(|lookup| *lookup == number).is_none() {
                        continue;
                    }
                    match &committed {
                        Ok(committed) => {
                            position.next_offset = Some(committed.get(name).map_or(0, |found| found.offset))
                        }
                        Err(_) => position.not_before = now + consumer.settings.retry.initial,
                    }
                }
            };

            let node = match found {
                Ok(node) => node,
                Err(error) => return answered(simulation, Err(error)),
            };

            let version = simulation.release.version(ApiKey::OffsetFetch, LAST_TOPIC_NAME_VERSION);
            let Some(consumer) = simulation.consumers.get(&id) else { return };
            let request = offsets::committed_request(consumer.group, Some(&names), true, version);
            let connection = ConnectionKey { client: id, node, purpose: Purpose::Group };
            simulation.call(connection, &request, version, REQUEST_TIMEOUT, move |simulation, response| {
                answered(simulation, response.and_then(|response| offsets::read_committed("group", response)));
            });
        });
    }

    fn auto_commit(&mut self, id: usize) {
        let now = self.now();
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        let Some(interval) = consumer.auto_commit else { return };
        if now < consumer.next_commit {
            return;
        }

        consumer.next_commit = now + interval;

        let committer = self.committer(id);
        let offsets = self.consumers[&id].positions();
        // If a commit is in progress, the next one will include these offsets.
        if offsets.is_empty() || self.consumers[&id].queued_commits.is_some() || self.removal(id).is_some() {
            return;
        }

        self.consumers.get_mut(&id).unwrap().queued_commits = Some(VecDeque::new());
        self.commit_once(id, committer.clone(), offsets.clone(), move |simulation, result| {
            if let Err(error) = result {
                simulation.commit_refused(id, &committer, &offsets, error);
            }
            simulation.next_turn(id);
        });
    }

    /// Returns the group identity to use in commits.
    pub(super) fn committer(&self, id: usize) -> ConsumerGroupMetadata {
        let consumer = &self.consumers[&id];
        match self.injected_bug {
            InjectedBug::ForgetsWhoItWas if consumer.member.removal_error().is_some() => {
                ConsumerGroupMetadata::non_member(consumer.group)
            }
            _ => consumer.member.committer(),
        }
    }

    /// Returns the error that prevents a member from committing, if the group has removed it.
    fn removal(&self, id: usize) -> Option<ClientError> {
        if self.injected_bug == InjectedBug::ForgetsWhoItWas {
            None
        } else {
            self.consumers[&id].member.removal_error()
        }
    }

    /// Commits `offsets`, or the current positions if `offsets` is `None`.
    pub(super) fn commit(
        &mut self,
        id: usize,
        offsets: Option<Offsets>,
        timeout: Duration,
        then: impl FnOnce(&mut Simulation, Result<()>) + 'static,
    ) {
        let committer = self.committer(id);

        let begin = move |simulation: &mut Simulation| {
            let Some(consumer) = simulation.consumers.get(&id) else {
                return then(simulation, Err(ClientError::Closed("consumer")));
            };
            let offsets = offsets.unwrap_or_else(|| consumer.positions());
            let started_at = simulation.now();
            let then: Then = Box::new(move |simulation, result| {
                then(simulation, result);
                simulation.next_turn(id);
            });
            simulation.try_commit(id, Commit { committer, offsets, started_at, timeout, failures: 0, then });
        };

        match &mut self.consumers.get_mut(&id).unwrap().queued_commits {
            Some(waiting) => waiting.push_back(Box::new(begin)),
            turn => {
                *turn = Some(VecDeque::new());
                begin(self);
            }
        }
    }

    fn next_turn(&mut self, id: usize) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        match consumer.queued_commits.as_mut().and_then(VecDeque::pop_front) {
            Some(next) => next(self),
            None => consumer.queued_commits = None,
        }
    }

    fn try_commit(&mut self, id: usize, commit: Commit) {
        if !self.consumers.contains_key(&id) {
            return (commit.then)(self, Err(ClientError::Closed("consumer")));
        }
        if let Some(error) = self.removal(id) {
            return (commit.then)(self, Err(error));
        }
        if commit.offsets.is_empty() {
            return (commit.then)(self, Ok(()));
        }

        let committer = commit.committer.clone();
        let offsets = commit.offsets.clone();
        self.commit_once(id, committer, offsets, move |simulation, result| match result {
            Ok(()) => (commit.then)(simulation, Ok(())),
            Err(error) => simulation.handle_commit_error(id, commit, error),
        });
    }

    /// Retries or fails a commit after an error.
    fn handle_commit_error(&mut self, id: usize, mut commit: Commit, error: ClientError) {
        let Some(consumer) = self.consumers.get(&id) else { return (commit.then)(self, Err(error)) };

        let retry = consumer.settings.retry;
        let waited = self.now() - commit.started_at;
        commit.failures += 1;
        let backoff = retry.with_jitter(commit.failures, 0.5);
        if error.retriable() && waited + backoff < commit.timeout {
            return self.at(self.now() + backoff, move |simulation| simulation.try_commit(id, commit));
        }

        match self.commit_refused(id, &commit.committer, &commit.offsets, error.clone()) {
            CommitErrorAction::Refused(error) => (commit.then)(self, Err(error)),
            CommitErrorAction::Repeat(current) if waited < commit.timeout => {
                commit.committer = current;
                self.at(self.now(), move |simulation| simulation.try_commit(id, commit));
            }
            CommitErrorAction::RepeatLater if waited < commit.timeout.min(COMMIT_REBALANCE_TIMEOUT) => {
                self.at(self.now() + retry.initial, move |simulation| simulation.try_commit(id, commit));
            }
            CommitErrorAction::Repeat(_) | CommitErrorAction::RepeatLater => (commit.then)(self, Err(error)),
        }
    }

    fn commit_refused(
        &mut self,
        id: usize,
        committer: &ConsumerGroupMetadata,
        offsets: &Offsets,
        error: ClientError,
    ) -> CommitErrorAction {
        let mut verdict = CommitErrorAction::Refused(error.clone());
        let partitions: Vec<_> = offsets.keys().collect();
        self.drive(id, |member, now| {
            let (decided, step) = member.on_commit_rejected(committer, &partitions, error, now);
            verdict = decided;
            step
        });
        verdict
    }

    fn commit_once(
        &mut self,
        id: usize,
        committer: ConsumerGroupMetadata,
        offsets: Offsets,
        then: impl FnOnce(&mut Simulation, Result<()>) + 'static,
    ) {
        self.with_coordinator(id, move |simulation, found| {
            let node = match found {
                Ok(node) => node,
                Err(error) => return then(simulation, Err(error)),
            };

            let version = simulation.release.version(ApiKey::OffsetCommit, LAST_TOPIC_NAME_VERSION);
            let request = offsets::commit_request(&committer, &offsets, version);
            let connection = ConnectionKey { client: id, node, purpose: Purpose::Group };
            simulation.call(connection, &request, version, REQUEST_TIMEOUT, move |simulation, response| {
                let committed = response.and_then(|response| offsets::check_committed("group", &response));
                if committed.as_ref().is_err_and(ClientError::retriable) {
                    simulation.forget_coordinator(id);
                }
                then(simulation, committed);
            });
        });
    }

    /// Commits if auto-commit is enabled, leaves the group, and stops the consumer.
    pub(super) fn close_consumer(&mut self, id: usize) {
        let Some(consumer) = self.consumers.get_mut(&id).filter(|consumer| !consumer.is_closing) else { return };
        consumer.is_closing = true;
        let is_auto = consumer.auto_commit.is_some();

        let leave = move |simulation: &mut Simulation| {
            let Some(consumer) = simulation.consumers.get_mut(&id).filter(|consumer| !consumer.is_leaving) else {
                return;
            };
            consumer.is_leaving = true;
            consumer.positions.clear();
            if simulation.injected_bug == InjectedBug::LeavesSilently && simulation.is_joining(id) {
                return simulation.end_consumer(id);
            }
            simulation.drive(id, |member, now| member.leave("the consumer was closed", now));
        };

        self.at(self.now() + CLOSE_TIMEOUT.mul_f64(0.8), leave);
        self.at(self.now() + CLOSE_TIMEOUT, move |simulation| simulation.end_consumer(id));
        if is_auto {
            self.commit(id, None, CLOSE_TIMEOUT, move |simulation, _| leave(simulation));
        } else {
            leave(self);
        }
    }

    /// Returns whether a consumer is waiting for a JoinGroup response.
    fn is_joining(&self, id: usize) -> bool {
        (0..NODES).any(|node| self.is_busy(ConnectionKey { client: id, node, purpose: Purpose::Join }))
    }

    /// Returns whether a consumer is running and has not been closed.
    pub(super) fn is_open(&self, id: usize) -> bool {
        self.consumers.get(&id).is_some_and(|consumer| !consumer.is_closing)
    }

    /// Clears the positions, so that the committed offsets are looked up again.
    pub(super) fn forget_positions(&mut self, id: usize) {
        if let Some(consumer) = self.consumers.get_mut(&id) {
            consumer.positions.values_mut().for_each(|position| *position = Position::default());
        }
    }

    /// Removes a closed consumer once it has left its group.
    fn check_closed(&mut self, id: usize) {
        let is_over = |consumer: &Consumer| consumer.is_leaving && consumer.member.has_left();
        if self.consumers.get(&id).is_some_and(is_over) {
            self.end_consumer(id);
        }
    }

    /// Stops a consumer immediately, as if its process were killed. Its queued commits fail, so that its application
    /// restarts.
    pub(super) fn end_consumer(&mut self, id: usize) {
        let Some(consumer) = self.consumers.remove(&id) else { return };
        self.narrate(|| format!("consumer {id} has ended"));
        self.hang_up(id);
        consumer.queued_commits.into_iter().flatten().for_each(|commit| self.at(self.now(), commit));
    }
}
