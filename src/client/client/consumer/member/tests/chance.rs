//! Randomized membership tests. Requests and responses are lost or delayed, the coordinator removes the member or
//! starts a rebalance, and the caller polls, commits and leaves at arbitrary times.
//!
//! Invariants:
//! - The caller is never assigned a partition twice, and loses only partitions that it owns.
//! - A member joins only after the caller has released the partitions that the protocol requires it to.
//! - A commit is accepted only while no other member can own its partitions.
//! - Once the failures stop, the member gets partitions. After it has left, the coordinator no longer lists it.
//!
//! To validate the checks, a member can break a rule on purpose ([`InjectedBug`]), and some seed must then fail. Set
//! `STRANDLINE_SEEDS=100000` to run more seeds.

use strandline_protocol::messages::consumer_group_heartbeat::{Assignment, TopicPartitions};

use super::super::classic::ClassicMember;
use super::super::consumer::ConsumerMember;
use super::*;
use crate::consumer::protocol::{read_subscription, write_assignment};

/// The default number of seeds, which `STRANDLINE_SEEDS` overrides.
const SEEDS: u64 = 100;
const STEPS: usize = 400;
/// The number of failure-free steps after which the member must own partitions.
const RECOVERY_STEPS: usize = 300;

/// A deterministic pseudorandom number generator.
struct TestRng(u64);

impl TestRng {
    fn below(&mut self, count: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % count
    }

    fn is(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// The coordinator of a group with one member.
trait Coordinator {
    fn handle(&mut self, request: GroupMemberRequest, chance: &mut TestRng) -> GroupMemberResponse;
    /// Removes the member, so that its partitions may be reassigned.
    fn remove(&mut self);
    fn rebalance(&mut self);
    fn commit(&self, committer: &ConsumerGroupMetadata) -> ErrorCode;
    /// Returns the partitions that are reserved for this member.
    fn held(&self) -> &BTreeSet<TopicPartition>;
    fn lists_members(&self) -> bool;
}

#[derive(Default)]
struct Classic {
    ids: u32,
    members: BTreeSet<String>,
    /// Member ids that were handed out but have not joined yet.
    chosen: BTreeSet<String>,
    generation: i32,
    is_rebalancing: bool,
    held: BTreeSet<TopicPartition>,
}

impl Coordinator for Classic {
    fn handle(&mut self, request: GroupMemberRequest, chance: &mut TestRng) -> GroupMemberResponse {
        match request {
            GroupMemberRequest::Join(request) => {
                let id = request.member_id.to_string();
                if id.is_empty() {
                    self.ids += 1;
                    let member_id = format!("m-{}", self.ids);
                    self.chosen.insert(member_id.clone());
                    let error_code = ErrorCode::MEMBER_ID_REQUIRED;
                    let member_id = member_id.into();
                    return GroupMemberResponse::Join(JoinGroupResponse {
                        error_code,
                        member_id,
                        ..Default::default()
                    });
                }
                if !self.chosen.remove(&id) && !self.members.contains(&id) {
                    let error_code = ErrorCode::UNKNOWN_MEMBER_ID;
                    return GroupMemberResponse::Join(JoinGroupResponse { error_code, ..Default::default() });
                }
                let protocol = &request.protocols[0];
                let instance = None;
                let assignor = PartitionAssignor::from_name(&protocol.name).unwrap();
                let member = read_subscription(assignor, &id, instance, protocol.metadata.clone()).unwrap();
                self.members = BTreeSet::from([id.clone()]);
                (self.generation, self.is_rebalancing) = (self.generation + 1, false);
                self.held = member.owned.into_iter().filter(|name| self.held.contains(name)).collect();
                GroupMemberResponse::Join(JoinGroupResponse {
                    generation_id: self.generation,
                    protocol_name: Some(protocol.name.clone()),
                    leader: "boss".into(),
                    member_id: id.into(),
                    ..Default::default()
                })
            }
            GroupMemberRequest::Sync(request) => {
                let error_code = self.check(&request.member_id, request.generation_id);
                let partitions = if chance.is(70) { names("t", &[0, 1]) } else { names("t", &[1]) };
                if error_code == ErrorCode::NONE {
                    self.held.extend(partitions.iter().cloned());
                }
                let assignment = write_assignment(&partitions);
                GroupMemberResponse::Sync(SyncGroupResponse { error_code, assignment, ..Default::default() })
            }
            GroupMemberRequest::Heartbeat(request) => {
                let error_code = self.check(&request.member_id, request.generation_id);
                GroupMemberResponse::Heartbeat(HeartbeatResponse { error_code, ..Default::default() })
            }
            GroupMemberRequest::Leave(leave) => {
                self.chosen.remove(&leave.member_id);
                if self.members.remove(&leave.member_id) {
                    self.held.clear();
                }
                GroupMemberResponse::Leave(LeaveGroupResponse::default())
            }
            other => panic!("{other:?}"),
        }
    }

    fn remove(&mut self) {
        self.members.clear();
        self.held.clear();
    }

    fn rebalance(&mut self) {
        self.is_rebalancing = true;
    }

    fn commit(&self, committer: &ConsumerGroupMetadata) -> ErrorCode {
        match self.check(&committer.member_id, committer.generation) {
            // An empty group accepts commits from non-members.
            _ if committer.generation < 0 && self.members.is_empty() => ErrorCode::NONE,
            // Commits are accepted while a rebalance is waiting for members to join.
            ErrorCode::REBALANCE_IN_PROGRESS => ErrorCode::NONE,
            code => code,
        }
    }

    fn held(&self) -> &BTreeSet<TopicPartition> {
        &self.held
    }

    fn lists_members(&self) -> bool {
        !self.members.is_empty()
    }
}

impl Classic {
    fn check(&self, member_id: &str, generation: i32) -> ErrorCode {
        if !self.members.contains(member_id) {
            ErrorCode::UNKNOWN_MEMBER_ID
        } else if generation != self.generation {
            ErrorCode::ILLEGAL_GENERATION
        } else if self.is_rebalancing {
            ErrorCode::REBALANCE_IN_PROGRESS
        } else {
            ErrorCode::NONE
        }
    }
}

#[derive(Default)]
struct Consumer {
    /// The epoch of the member, if there is one.
    epoch: Option<i32>,
    group_epoch: i32,
    assigned: BTreeSet<TopicPartition>,
    held: BTreeSet<TopicPartition>,
}

impl Coordinator for Consumer {
    fn handle(&mut self, request: GroupMemberRequest, chance: &mut TestRng) -> GroupMemberResponse {
        let GroupMemberRequest::ConsumerHeartbeat(request) = request else { panic!("{request:?}") };
        let refused = |error_code| {
            GroupMemberResponse::ConsumerHeartbeat(ConsumerGroupHeartbeatResponse { error_code, ..Default::default() })
        };
        let owned = request
            .topic_partitions
            .as_ref()
            .map(|topics| -> BTreeSet<_> { topics.iter().flat_map(|topic| names("t", &topic.partitions)).collect() });
        match (request.member_epoch, self.epoch) {
            (-1, _) => {
                self.remove();
                return GroupMemberResponse::ConsumerHeartbeat(ConsumerGroupHeartbeatResponse::default());
            }
            (0, _) => {
                assert_eq!(owned, Some(BTreeSet::new()), "a member joins without partitions");
                self.group_epoch += 1;
                self.held.clear();
            }
            (_, None) => return refused(ErrorCode::UNKNOWN_MEMBER_ID),
            (epoch, Some(current)) if epoch != current && epoch + 1 != current => {
                return refused(ErrorCode::FENCED_MEMBER_EPOCH);
            }
            _ => {}
        }
        let before = self.assigned.clone();
        if self.epoch != Some(self.group_epoch) {
            self.assigned = names("t", if chance.is(70) { &[0, 1] } else { &[1] }).into_iter().collect();
        }
        if let Some(owned) = &owned {
            self.held.retain(|name| owned.contains(name));
        }
        self.held.extend(self.assigned.iter().cloned());
        self.epoch = Some(self.group_epoch);
        let is_complete = request.rebalance_timeout_ms != -1;
        let partitions = self.assigned.iter().map(|name| name.partition).collect();
        let assignment = (is_complete || before != self.assigned)
            .then(|| Assignment { topic_partitions: vec![TopicPartitions { topic_id: id("t"), partitions }] });
        GroupMemberResponse::ConsumerHeartbeat(ConsumerGroupHeartbeatResponse {
            member_epoch: self.group_epoch,
            heartbeat_interval_ms: 5_000,
            assignment,
            ..Default::default()
        })
    }

    fn remove(&mut self) {
        self.epoch = None;
        self.assigned.clear();
        self.held.clear();
    }

    fn rebalance(&mut self) {
        self.group_epoch += 1;
    }

    fn commit(&self, committer: &ConsumerGroupMetadata) -> ErrorCode {
        match self.epoch {
            None if committer.generation < 0 => ErrorCode::NONE,
            None => ErrorCode::UNKNOWN_MEMBER_ID,
            Some(_) if committer.generation < 0 => ErrorCode::UNKNOWN_MEMBER_ID,
            Some(epoch) if epoch != committer.generation => ErrorCode::STALE_MEMBER_EPOCH,
            Some(_) => ErrorCode::NONE,
        }
    }

    fn held(&self) -> &BTreeSet<TopicPartition> {
        &self.held
    }

    fn lists_members(&self) -> bool {
        self.epoch.is_some()
    }
}

struct World<M, C> {
    member: M,
    coordinator: C,
    chance: TestRng,
    now: Duration,
    topics: BTreeSet<String>,
    view: MetadataSnapshot,
    wake_at: Option<Duration>,
    /// In-flight responses, with their arrival times and tickets.
    answers: Vec<(Duration, u64, Result<GroupMemberResponse>)>,
    requests: Vec<OutgoingMemberRequest>,
    /// The partitions that the caller reads. `revoked` is the subset that the next poll releases.
    owned: BTreeSet<TopicPartition>,
    revoked: Vec<TopicPartition>,
    is_eager: bool,
    /// Whether failures are being injected.
    fails: bool,
}

impl<M: GroupMembership, C: Coordinator> World<M, C> {
    fn new(seed: u64, member: M, coordinator: C, is_eager: bool) -> World<M, C> {
        let MemberHarness { member, now, topics, view, .. } = MemberHarness::from_member(member);
        World {
            member,
            coordinator,
            chance: TestRng(seed),
            now,
            topics,
            view,
            wake_at: None,
            answers: Vec::new(),
            requests: Vec::new(),
            owned: BTreeSet::new(),
            revoked: Vec::new(),
            is_eager,
            fails: true,
        }
    }

    fn take(&mut self, step: GroupMemberEffects) {
        assert!(step.wake_at.is_none_or(|at| at > self.now), "it would wake at once, for ever");
        self.wake_at = step.wake_at;
        for event in step.events {
            match event {
                RebalanceEvent::Assigned(names) => {
                    assert!(names.into_iter().all(|name| self.owned.insert(name)), "assigned twice");
                }
                RebalanceEvent::Revoked(names) => {
                    assert!(names.iter().all(|name| self.owned.contains(name)), "revoked without being assigned");
                    self.revoked = names;
                }
                RebalanceEvent::Lost(names) => {
                    assert!(names.iter().all(|name| self.owned.remove(name)), "lost without being assigned");
                    assert!(self.owned.is_empty(), "kept after a loss");
                }
            }
        }
        for outgoing in &step.requests {
            let joins = match &outgoing.request {
                GroupMemberRequest::Join(_) => self.is_eager,
                GroupMemberRequest::ConsumerHeartbeat(request) => request.member_epoch == 0,
                _ => false,
            };
            assert!(!joins || self.owned.is_empty(), "joins while the caller reads {:?}", self.owned);
        }
        self.requests.extend(step.requests);
    }

    /// Sends the member's queued requests. While failures are injected, some are delayed or lost.
    fn send(&mut self) {
        for OutgoingMemberRequest { ticket, request } in std::mem::take(&mut self.requests) {
            if self.fails && self.chance.is(20) {
                self.requests.push(OutgoingMemberRequest { ticket, request });
                continue;
            }
            if !self.member.send(ticket) {
                continue;
            }
            let is_lost = self.fails && self.chance.is(8);
            let mut answer = Err(lost_connection());
            if !is_lost {
                answer = Ok(self.coordinator.handle(request, &mut self.chance));
            }
            if self.fails && self.chance.is(8) {
                answer = Err(lost_connection());
            }
            let delay = if self.fails { self.chance.below(4_000) } else { 10 };
            self.answers.push((self.now + Duration::from_millis(delay), ticket, answer));
        }
    }

    /// Advances the clock to the next response or timer.
    fn advance_time(&mut self) {
        let next = self.answers.iter().map(|(at, ..)| *at).chain(self.wake_at).min();
        self.now = next.unwrap_or(self.now).max(self.now + Duration::from_millis(1));
        let due: Vec<_> = self.answers.extract_if(.., |(at, ..)| *at <= self.now).collect();
        for (_, ticket, answer) in due {
            let step = self.member.on_response(ticket, answer, self.now);
            self.take(step);
        }
        if self.wake_at.is_some_and(|at| at <= self.now) {
            let step = self.member.wake(self.now);
            self.take(step);
        }
    }

    fn poll(&mut self) {
        self.member.idle_since(None);
        for name in std::mem::take(&mut self.revoked) {
            self.owned.remove(&name);
        }
        let step = self.member.poll(Some(&self.topics), &self.view, self.now);
        assert!(step.error.is_none(), "{:?}", step.error);
        self.take(step);
        self.member.idle_since(Some(self.now));
    }

    fn commit(&mut self) {
        let names: Vec<_> = self.owned.iter().cloned().collect();
        let mut committer = self.member.committer();
        for _ in 0..3 {
            if self.member.removal_error().is_some() || names.is_empty() {
                return;
            }
            let code = self.coordinator.commit(&committer);
            if code == ErrorCode::NONE {
                let held = self.coordinator.held();
                assert!(
                    names.iter().all(|name| held.contains(name)),
                    "{committer:?} sets back {names:?}, not {held:?}"
                );
                return;
            }
            let error = ClientError::kafka(code, "commit");
            let names = names.iter().collect::<Vec<_>>();
            let (verdict, step) = self.member.on_commit_rejected(&committer, &names, error, self.now);
            self.take(step);
            match verdict {
                CommitErrorAction::Repeat(current) => committer = current,
                CommitErrorAction::RepeatLater | CommitErrorAction::Refused(_) => return,
            }
        }
        panic!("a commit is repeated for ever");
    }

    fn leave(&mut self) {
        let step = self.member.leave("closed", self.now);
        self.owned.clear();
        self.revoked.clear();
        self.take(step);
    }

    fn random_step(&mut self) {
        match self.chance.below(100) {
            0..30 => self.advance_time(),
            30..60 => self.send(),
            60..85 => self.poll(),
            85..93 => self.commit(),
            93..95 => self.coordinator.remove(),
            95..98 => self.coordinator.rebalance(),
            98 => self.now += Duration::from_millis(self.chance.below(20_000)),
            _ => self.leave(),
        }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            self.random_step();
        }
        self.fails = false;
        for _ in 0..RECOVERY_STEPS {
            self.send();
            self.advance_time();
            self.poll();
            self.commit();
        }
        assert!(!self.owned.is_empty() && self.owned.is_subset(self.coordinator.held()), "{:?}", self.owned);
        self.leave();
        while !self.member.has_left() {
            self.send();
            self.advance_time();
        }
        assert!(!self.coordinator.lists_members(), "it has left");
    }
}

/// A rule that a member breaks on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InjectedBug {
    Nothing,
    /// After being removed, the member commits as a non-member.
    ForgetsItself,
    /// The member reports that it has left before the coordinator has responded.
    DoesNotWait,
}

/// A member that may break a rule.
#[derive(Debug)]
struct FaultyMember<M>(M, InjectedBug);

impl<M: GroupMembership> GroupMembership for FaultyMember<M> {
    fn poll(
        &mut self,
        topics: Option<&BTreeSet<String>>,
        view: &MetadataSnapshot,
        now: Duration,
    ) -> GroupMemberEffects {
        self.0.poll(topics, view, now)
    }

    fn idle_since(&mut self, end: Option<Duration>) {
        self.0.idle_since(end);
    }

    fn wake(&mut self, now: Duration) -> GroupMemberEffects {
        self.0.wake(now)
    }

    fn send(&mut self, ticket: u64) -> bool {
        self.0.send(ticket)
    }

    fn on_response(&mut self, ticket: u64, answer: Result<GroupMemberResponse>, now: Duration) -> GroupMemberEffects {
        self.0.on_response(ticket, answer, now)
    }

    fn leave(&mut self, reason: &'static str, now: Duration) -> GroupMemberEffects {
        self.0.leave(reason, now)
    }

    fn has_left(&self) -> bool {
        self.1 == InjectedBug::DoesNotWait || self.0.has_left()
    }

    fn committer(&self) -> ConsumerGroupMetadata {
        if self.1 == InjectedBug::ForgetsItself && self.0.removal_error().is_some() {
            ConsumerGroupMetadata::non_member("g")
        } else {
            self.0.committer()
        }
    }

    fn removal_error(&self) -> Option<ClientError> {
        if self.1 == InjectedBug::ForgetsItself { None } else { self.0.removal_error() }
    }

    fn on_commit_rejected(
        &mut self,
        committer: &ConsumerGroupMetadata,
        partitions: &[&TopicPartition],
        error: ClientError,
        now: Duration,
    ) -> (CommitErrorAction, GroupMemberEffects) {
        self.0.on_commit_rejected(committer, partitions, error, now)
    }
}

fn seeds() -> std::ops::Range<u64> {
    strandline_common::soak::seed_range("STRANDLINE_SEEDS", SEEDS)
}

fn run_classic(seed: u64, bug: InjectedBug) {
    let assignor = ["range", "cooperative-sticky"][seed as usize % 2];
    let pairs = [("partition.assignment.strategy", assignor), ("max.poll.interval.ms", "30000")];
    let member = FaultyMember(ClassicMember::new(settings(&pairs)), bug);
    World::new(seed, member, Classic::default(), assignor == "range").run();
}

fn run_consumer(seed: u64, bug: InjectedBug) {
    let member = ConsumerMember::new(settings(&[("max.poll.interval.ms", "30000")]), "id".to_owned());
    World::new(seed, FaultyMember(member, bug), Consumer::default(), false).run();
}

#[test]
fn classic_members_survive_random_failures() {
    seeds().for_each(|seed| run_classic(seed, InjectedBug::Nothing));
}

#[test]
fn members_of_consumer_groups_survive_random_failures() {
    seeds().for_each(|seed| run_consumer(seed, InjectedBug::Nothing));
}

#[test]
fn simulation_detects_injected_member_bugs() {
    for bug in [InjectedBug::ForgetsItself, InjectedBug::DoesNotWait] {
        for run in [run_classic, run_consumer] {
            let fails = |seed| std::panic::catch_unwind(|| run(seed, bug)).is_err();
            assert!((0..SEEDS).any(fails), "{bug:?}");
        }
    }
}
