//! A simulated share group. Members lock and acknowledge the records of one partition, while its leader, the share
//! coordinator and the members may fail at any step. The state machines, the coordinator's log and its loading are the
//! real code. Only the network is simulated.
//!
//! ```text
//! members ---- fetch, acknowledge ----> leader ---- one write at a time, late or repeated ----> share coordinator
//!                                         |
//!                                         +-------- records that are given up ----------------> dead-letter topic
//! ```
//! | invariant | meaning |
//! |---|---|
//! | exclusive locks | no record is locked by two members |
//! | final | an accepted or rejected record is never redelivered once the member has received the response |
//! | fenced | a leader's write has no effect if it arrives after the next leader has read the state |
//! | complete | once all faults have stopped, every record is accepted, rejected, or has reached the delivery limit. Records that were not accepted are in the dead-letter topic, if there is one |
//!
//! `STRANDLINE_SEEDS` and `STRANDLINE_FIRST_SEED` select the seeds, as in the main simulation.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::clock::{Clock, ManualClock};
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_coordinator::share::partition::acknowledge::{AcknowledgeType, ShareAcknowledgement};
use strandline_coordinator::share::partition::acquire::{AcquiredOffsetRange, ShareAcquireLimit, ShareFetchBatchInfo};
use strandline_coordinator::share::partition::{
    DeadLetterRange, MemberId, SharePartition, SharePartitionConfig, SharePartitionEffects, ShareStateChange,
};
use strandline_coordinator::share::records::ShareUpdate;
use strandline_coordinator::share::shard::{
    Reply, ShareCoordinatorResult, ShareStateChangeResult, ShareStateLogRequest, ShareStateLogResponse,
    ShareStateReadResult,
};
use strandline_coordinator::share::{ShareCoordinatorShard, SharePartitionKey};
use strandline_coordinator::{Coordinator, PendingRequestId, TypedPendingRequestId};
use strandline_log::fs::memory::choices;
use strandline_metadata::MetadataImage;
use strandline_protocol::ErrorCode;

use super::NOW;
use super::cluster::{Broker, Running, coordinator, image, topic_id};

const TOPIC: &str = "emails";
const MEMBERS: [&str; 3] = ["a", "b", "c"];
const LOCK_MS: i64 = 30_000;
/// The maximum number of delivery attempts per record.
const LIMIT: i16 = 5;
/// The group epoch at which the share state was initialized.
const STATE_EPOCH: i32 = 1;
/// The number of steps between two fault-free recovery phases.
const STEPS: usize = 800;

/// The leader of the partition.
struct Leader {
    machine: SharePartition,
    /// The write in flight to the share coordinator.
    pending_write: Option<ShareUpdate>,
    dead_letters: Vec<DeadLetterRange>,
}

/// An acknowledgement that is awaiting its response.
struct Request {
    member: usize,
    offsets: RangeInclusive<Offset>,
    decision: AcknowledgeType,
}

/// The delivery history of one record.
#[derive(Debug, Default)]
struct RecordHistory {
    deliveries: i16,
    /// Whether a member has sent an accept (or, below, a reject). It may have taken effect even without a response.
    was_accepted: bool,
    was_rejected: bool,
    /// Whether a member knows that its decision took effect.
    is_final: bool,
    is_dead_lettered: bool,
}

struct Simulation {
    choose: Box<dyn FnMut(usize) -> usize>,
    clock: Arc<ManualClock>,
    image: MetadataImage,
    /// The broker with the share coordinator.
    broker: Broker,
    coordinator: Option<Running<ShareCoordinatorShard>>,
    next_token: u64,
    config: SharePartitionConfig,
    leader: Option<Leader>,
    leader_epoch: LeaderEpoch,
    late_writes: Vec<ShareUpdate>,
    log: Vec<ShareFetchBatchInfo>,
    log_start: Offset,
    records: BTreeMap<Offset, RecordHistory>,
    /// The member that holds each locked record, and when the lock expires.
    locked: BTreeMap<Offset, (usize, Timestamp)>,
    requests: BTreeMap<PendingRequestId, Request>,
    is_calm: bool,
    /// Injected bug: members get their response before the acknowledgement is persisted.
    answers_early: bool,
    event_log: Vec<String>,
}

fn key() -> SharePartitionKey {
    SharePartitionKey { group_id: "senders".to_owned(), topic_id: topic_id(TOPIC), partition: 0 }
}

impl Simulation {
    fn new(seed: u64, answers_early: bool) -> Simulation {
        let mut choose = choices(seed);
        let has_dead_letters = choose(2) == 1;
        let mut simulation = Simulation {
            choose: Box::new(choose),
            clock: ManualClock::new(NOW),
            image: image(&[Broker::new(TOPIC, 0)], 0),
            broker: Broker::new("__share_group_state", 0),
            coordinator: None,
            next_token: 0,
            config: SharePartitionConfig {
                lock_ms: LOCK_MS,
                delivery_limit: LIMIT,
                max_locks: 200,
                may_renew: true,
                has_dead_letters,
            },
            leader: None,
            leader_epoch: 0,
            late_writes: Vec::new(),
            log: Vec::new(),
            log_start: 0,
            records: BTreeMap::new(),
            locked: BTreeMap::new(),
            requests: BTreeMap::new(),
            is_calm: false,
            answers_early,
            event_log: Vec::new(),
        };

        simulation.coordinate();
        let created = simulation.ask(|shard, token, now| shard.initialize(token, key(), STATE_EPOCH, 0, now));
        assert_eq!(created, Some(ShareStateChangeResult(Ok(()))));
        simulation
    }

    fn one_of(&mut self, count: usize) -> usize {
        (self.choose)(count)
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.one_of(100) < percent
    }

    /// Returns `true` with a probability of `percent`, unless fault injection is off.
    fn fails(&mut self, percent: usize) -> bool {
        !self.is_calm && self.chance(percent)
    }

    fn trace(&mut self, event: String) {
        self.event_log.push(event);
    }

    /// Starts the share coordinator.
    fn coordinate(&mut self) {
        if self.coordinator.is_none() {
            let partition = self.broker.start(&self.clock);
            self.coordinator = Some(coordinator(partition, &self.clock, &self.image));
            self.trace("the coordinator starts".to_owned());
        }
    }

    /// Sends a request to the share coordinator. Returns `None` if the coordinator is not running.
    fn ask<T: TryFrom<Reply>>(
        &mut self,
        ask: impl FnOnce(&mut ShareCoordinatorShard, TypedPendingRequestId<T>, Timestamp) -> ShareCoordinatorResult,
    ) -> Option<T> {
        self.next_token += 1;
        let (shard, inbox) = self.coordinator.as_mut()?;
        let mut reply = shard
            .send_request(PendingRequestId(self.next_token), |machine, token, now| ask(machine, token.into(), now));

        while let Ok(call) = inbox.calls.try_recv() {
            let partition = self.broker.partition()?;
            let answer = match call {
                ShareStateLogRequest::End(_) => ShareStateLogResponse::End(Some(partition.log_end_offset())),
                ShareStateLogRequest::Cut(_, offset) => {
                    partition.delete_records(offset).unwrap();
                    ShareStateLogResponse::Cut
                }
            };
            shard.step(self.clock.now(), |machine, now| machine.on_answer(answer, now));
        }
        T::try_from(reply.try_recv().unwrap()).ok()
    }

    /// Elects a leader, which reads the stored state.
    fn elect(&mut self) {
        if self.leader.is_some() {
            return;
        }

        let epoch = self.leader_epoch + 1;
        let Some(ShareStateReadResult(read)) = self.ask(|shard, token, _| shard.read(token, key(), epoch)) else {
            return;
        };
        if self.fails(10) {
            // The response is lost, and the leader reads again.
            return;
        }

        let state = read.unwrap();
        let start = state.start_offset.max(self.log_start);
        let (machine, step) = SharePartition::load(self.config.clone(), start, true, state.states.batches());
        self.trace(format!("leader {epoch} begins at {start}"));
        self.leader_epoch = epoch;
        self.leader = Some(Leader { machine, pending_write: None, dead_letters: Vec::new() });
        self.follow(step);
    }

    /// Kills the leader. Its last write may still arrive.
    fn resign(&mut self) {
        let Some(leader) = self.leader.take() else { return };
        self.trace(format!("leader {} is killed", self.leader_epoch));
        if self.chance(50) {
            self.late_writes.extend(leader.pending_write);
        }
        self.locked.clear();
        self.requests.clear();
    }

    /// Shuts down the whole cluster. The coordinator stops first, and then the leader releases its members' records.
    /// The leader cannot persist the release, so it stops too.
    fn shut_down(&mut self) {
        self.trace("the cluster shuts down".to_owned());
        self.coordinator = None;
        self.broker.kill();
        (0..MEMBERS.len()).for_each(|member| self.disconnect(member));
        self.resign();
    }

    fn follow(&mut self, step: SharePartitionEffects) {
        for (token, reply) in step.replies {
            let Some(Request { offsets, decision, .. }) = self.requests.remove(&token) else { continue };
            self.trace(format!("{decision:?} of {offsets:?}: {reply:?}"));
            assert_ne!(reply, Err(ErrorCode::INVALID_RECORD_STATE), "a member has lost its lock of {offsets:?}");
            if reply.is_ok() && matches!(decision, AcknowledgeType::Accept | AcknowledgeType::Reject) {
                self.settle_records(offsets);
            }
        }

        let Some(leader) = &mut self.leader else { return };
        leader.dead_letters.extend(step.dead_letters);
        if let Some(ShareStateChange { start_offset, completed_count, batches }) = step.write {
            assert!(leader.pending_write.is_none(), "two writes are under way");
            leader.pending_write =
                Some(ShareUpdate { leader_epoch: self.leader_epoch, start_offset, completed_count, batches });
        }
    }

    /// Marks records as final, because their member knows that its acknowledgement took effect.
    fn settle_records(&mut self, offsets: RangeInclusive<Offset>) {
        self.records.range_mut(offsets.clone()).for_each(|(_, record)| record.is_final = true);
        self.locked.retain(|offset, _| !offsets.contains(offset));
    }

    /// Delivers the leader's pending write. If there is no response, the leader usually retries and sometimes gives up.
    fn write(&mut self) {
        let Some(update) = self.leader.as_ref().and_then(|leader| leader.pending_write.clone()) else { return };
        let written = self.ask(|shard, token, now| shard.change(token, key(), STATE_EPOCH, update, now));
        let result = match written {
            Some(ShareStateChangeResult(result)) if !self.fails(15) => result,
            _ if self.chance(80) => return,
            _ => Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
        };

        assert!(matches!(result, Ok(()) | Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)), "the leader gets {result:?}");
        let (now, Some(leader)) = (self.clock.now(), &mut self.leader) else { return };
        leader.pending_write = None;
        let step = leader.machine.on_written(result, now);
        self.follow(step);
    }

    /// Delivers a write of an earlier leader.
    fn write_late(&mut self) {
        let Some(update) = self.late_writes.pop() else { return };
        let is_fenced = update.leader_epoch < self.leader_epoch;
        let written = self.ask(|shard, token, now| shard.change(token, key(), STATE_EPOCH, update, now));
        if is_fenced && let Some(ShareStateChangeResult(result)) = written {
            assert_eq!(result, Err(ErrorCode::FENCED_LEADER_EPOCH), "an earlier leader has changed the state");
        }
    }

    /// Writes the next range to the dead-letter topic. The leader may fail before it records the write.
    fn write_dead_letters(&mut self) {
        let Some(leader) = self.leader.as_mut().filter(|leader| !leader.dead_letters.is_empty()) else { return };
        let letters = leader.dead_letters.remove(0);
        self.records.range_mut(letters.first..=letters.last).for_each(|(_, record)| record.is_dead_lettered = true);
        if self.fails(20) {
            return self.resign();
        }
        if let Some(leader) = &mut self.leader {
            let step = leader.machine.on_dead_letters_written(letters);
            self.follow(step);
        }
    }

    /// Appends a batch, which is sometimes aborted or preceded by an offset gap.
    fn produce(&mut self) {
        let gap = if self.chance(10) { self.one_of(5) } else { 0 };
        let first = self.log.last().map_or(0, |batch| batch.last + 1) + gap as Offset;
        let last = first + self.one_of(10) as Offset;
        let is_skipped = self.chance(10);
        self.log.push(ShareFetchBatchInfo { first, last, is_skipped, size: 100 });
        if !is_skipped {
            self.records.extend((first..=last).map(|offset| (offset, RecordHistory::default())));
        }
    }

    /// Deletes old records.
    fn delete(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        let Some(batch) = self.log.iter().find(|batch| batch.last > leader.machine.start()) else { return };
        self.log_start = batch.last + 1;
        let step = leader.machine.on_log_start(self.log_start);
        self.records = self.records.split_off(&self.log_start);
        self.locked = self.locked.split_off(&self.log_start);
        self.trace(format!("the log begins at {}", self.log_start));
        self.follow(step);
    }

    fn pass(&mut self, ms: i64) {
        self.clock.advance(Duration::from_millis(ms.unsigned_abs()));
        let now = self.clock.now();
        self.locked.retain(|_, (_, until)| *until > now);
        if let Some(leader) = &mut self.leader {
            let step = leader.machine.on_time(now);
            self.follow(step);
        }
    }

    /// Disconnects a member, which releases its locks.
    fn disconnect(&mut self, member: usize) {
        // Records with a pending accept or reject are not released.
        let decides = |request: &&Request| {
            request.member == member && matches!(request.decision, AcknowledgeType::Accept | AcknowledgeType::Reject)
        };
        let decided = self.requests.values().filter(decides);
        let under_way: BTreeSet<Offset> = decided.flat_map(|request| request.offsets.clone()).collect();
        self.locked.retain(|offset, (holder, _)| *holder != member || under_way.contains(offset));
        if let Some(leader) = &mut self.leader {
            let step = leader.machine.release(MEMBERS[member]);
            self.follow(step);
        }
    }

    fn fetch(&mut self, member: usize) {
        let wanted = ShareAcquireLimit {
            max_records: 1 + self.one_of(30) as i64,
            is_strict: self.chance(50),
            target_range_len: 10,
            dead_letter_delivery: 0,
        };
        let now = self.clock.now();
        let read = 1 + self.one_of(6);

        let Some(leader) = &mut self.leader else { return };
        let Some(offset) = leader.machine.next_offset() else { return };
        let from = self.log.partition_point(|batch| batch.last < offset);
        let batches: Vec<ShareFetchBatchInfo> = self.log[from..].iter().take(read).copied().collect();
        let acquired = leader.machine.acquire(&MemberId::from(MEMBERS[member]), wanted, offset, batches, now);
        self.trace(format!("{} gets {acquired:?}", MEMBERS[member]));

        for AcquiredOffsetRange { first, last, delivery_count: count } in acquired {
            assert!(count <= LIMIT, "{first} to {last} are delivered {count} times");
            for offset in first..=last {
                let record = self.records.get_mut(&offset).unwrap_or_else(|| panic!("there is no record at {offset}"));
                assert!(!record.is_final, "{offset} is delivered again after {record:?}");
                record.deliveries += 1;
                let holder = self.locked.insert(offset, (member, now + LOCK_MS));
                assert_eq!(holder, None, "{offset} is with two members");
            }
        }
    }

    /// Has a member acknowledge some of its locked records with `decision`.
    fn decide(&mut self, member: usize, decision: AcknowledgeType) {
        let under_way: BTreeSet<Offset> = self.requests.values().flat_map(|request| request.offsets.clone()).collect();
        let is_own =
            |(offset, (holder, _)): &(&Offset, &(usize, Timestamp))| *holder == member && !under_way.contains(offset);
        let own: Vec<Offset> = self.locked.iter().filter(is_own).map(|(offset, _)| *offset).collect();
        if own.is_empty() {
            return;
        }

        let at = self.one_of(own.len());
        let max_records = 1 + self.one_of(8);
        let first = own[at];
        let neighbours =
            (first..).zip(&own[at..]).take_while(|(expected, offset)| expected == *offset).take(max_records);
        let last = first + neighbours.count() as Offset - 1;

        self.next_token += 1;
        let token = PendingRequestId(self.next_token);
        let now = self.clock.now();
        let offsets = first..=last;
        for (_, record) in self.records.range_mut(offsets.clone()) {
            record.was_accepted |= decision == AcknowledgeType::Accept;
            record.was_rejected |= decision == AcknowledgeType::Reject;
        }

        match decision {
            AcknowledgeType::Release => self.locked.retain(|offset, _| !offsets.contains(offset)),
            AcknowledgeType::Renew => {
                self.locked.range_mut(offsets.clone()).for_each(|(_, (_, until))| *until = now + LOCK_MS);
            }
            _ if self.answers_early => self.settle_records(offsets.clone()),
            _ => {}
        }

        self.requests.insert(token, Request { member, offsets, decision });
        let Some(leader) = &mut self.leader else { return };
        let acknowledgement = ShareAcknowledgement { first, last, decisions: vec![decision] };
        let step = leader.machine.acknowledge(token, MEMBERS[member], &[acknowledgement], now);
        self.follow(step);
    }

    fn run_step(&mut self) {
        let member = self.one_of(MEMBERS.len());
        match self.one_of(200) {
            0..2 => {
                self.trace("the coordinator is killed".to_owned());
                self.coordinator = None;
                self.broker.kill();
            }
            2..4 => self.resign(),
            4 => self.shut_down(),
            5..14 => self.coordinate(),
            14..24 => self.elect(),
            24..26 => self.pass(LOCK_MS / 3),
            26..28 => self.disconnect(member),
            28 => self.delete(),
            29..32 => self.write_late(),
            32..40 => self.write_dead_letters(),
            40..55 => self.produce(),
            55..110 => self.write(),
            110..140 => self.fetch(member),
            _ => {
                use AcknowledgeType::{Accept, Reject, Release, Renew};
                let decision = [Accept, Accept, Accept, Accept, Accept, Release, Reject, Renew][self.one_of(8)];
                self.decide(member, decision);
            }
        }
    }

    /// Stops all faults, lets one member process the remaining records, and checks each record's outcome. Returns the
    /// number of accepted records.
    fn settle(&mut self) -> usize {
        self.is_calm = true;
        self.coordinate();
        while !self.late_writes.is_empty() {
            self.write_late();
        }
        self.elect();
        self.finish();
        self.pass(LOCK_MS);

        let end = self.log.last().map_or(0, |batch| batch.last + 1);
        for round in 0.. {
            self.finish();
            let start = self.leader.as_ref().unwrap().machine.start();
            if start >= end {
                break;
            }
            assert!(round < 10_000, "the group stays at {start}, and the log ends at {end}");
            self.fetch(0);
            self.decide(0, AcknowledgeType::Accept);
        }

        for (offset, record) in &self.records {
            let is_given_up = if self.config.has_dead_letters {
                record.is_dead_lettered
            } else {
                record.was_rejected || record.deliveries >= LIMIT
            };
            assert!(record.was_accepted || is_given_up, "{offset} is lost: {record:?}");
        }

        self.is_calm = false;
        self.records.values().filter(|record| record.is_final && record.was_accepted).count()
    }

    /// Delivers all writes and dead letters.
    fn finish(&mut self) {
        while self
            .leader
            .as_ref()
            .is_some_and(|leader| leader.pending_write.is_some() || !leader.dead_letters.is_empty())
        {
            self.write();
            self.write_dead_letters();
        }
    }
}

/// Runs a seed, and returns the number of accepted records.
fn run(seed: u64, answers_early: bool) -> usize {
    let mut simulation = Simulation::new(seed, answers_early);
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let mut accepted = 0;
        for _ in 0..3 {
            (0..STEPS).for_each(|_| simulation.run_step());
            accepted = simulation.settle();
        }
        accepted
    }));
    result.unwrap_or_else(|panic| {
        if !answers_early {
            println!("{}\nseed {seed} fails: STRANDLINE_FIRST_SEED={seed}", simulation.event_log.join("\n"));
        }
        std::panic::resume_unwind(panic)
    })
}

#[test]
fn share_group_processes_every_record_despite_failures() {
    let first = strandline_common::soak::first_seed();
    let seeds = strandline_common::soak::seeds("STRANDLINE_SEEDS", 60);
    let accepted: usize = (first..first + seeds).map(|seed| run(seed, false)).sum();
    assert!(accepted as u64 >= seeds * 50, "only {accepted} records were accepted in {seeds} seeds");
}

#[test]
fn detects_response_sent_before_acknowledgement_is_persisted() {
    assert!((0..50).any(|seed| std::panic::catch_unwind(|| run(seed, true)).is_err()));
}
