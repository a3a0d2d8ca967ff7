//! Tests of share partitions with a simulated log and clock.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::acknowledge::{AcknowledgeType, ShareAcknowledgement, is_well_formed};
use super::acquire::{AcquiredOffsetRange, ShareAcquireLimit, ShareFetchBatchInfo};
use super::*;
use crate::share::states::{DeliveryState, DeliveryStatesByOffset};

const LOCK_MS: i64 = 30_000;
const ANY: ShareAcquireLimit =
    ShareAcquireLimit { max_records: 500, is_strict: false, target_range_len: 500, dead_letter_delivery: 0 };

fn rules() -> SharePartitionConfig {
    SharePartitionConfig {
        lock_ms: LOCK_MS,
        delivery_limit: 5,
        max_locks: 2_000,
        may_renew: true,
        has_dead_letters: false,
    }
}

fn one(first: Offset, last: Offset, decision: AcknowledgeType) -> ShareAcknowledgement {
    ShareAcknowledgement { first, last, decisions: vec![decision] }
}

/// A share partition with a simulated log and clock. It records the partition's writes, replies and dead letters.
struct Harness {
    partition: SharePartition,
    batches: Vec<ShareFetchBatchInfo>,
    writes: Vec<ShareStateChange>,
    replies: Vec<(u64, Result<(), ErrorCode>)>,
    letters: Vec<DeadLetterRange>,
    now: Timestamp,
    /// Whether writes stay in flight until the test calls [`Harness::written`].
    holds_writes: bool,
}

impl Harness {
    fn new(rules: SharePartitionConfig, batches: &[(Offset, Offset)]) -> Harness {
        let (partition, step) = SharePartition::load(rules, 0, true, []);
        assert_eq!(step, SharePartitionEffects::default());
        let batch = |(first, last): &(Offset, Offset)| ShareFetchBatchInfo {
            first: *first,
            last: *last,
            is_skipped: false,
            size: 100,
        };
        Harness {
            partition,
            batches: batches.iter().map(batch).collect(),
            writes: Vec::new(),
            replies: Vec::new(),
            letters: Vec::new(),
            now: 0,
            holds_writes: false,
        }
    }

    fn follow(&mut self, step: SharePartitionEffects) {
        self.replies.extend(step.replies.into_iter().map(|(token, reply)| (token.0, reply)));
        self.letters.extend(step.dead_letters);
        if let Some(write) = step.write {
            self.writes.push(write);
            if !self.holds_writes {
                self.written(Ok(()));
            }
        }
    }

    fn written(&mut self, result: Result<(), ErrorCode>) {
        let step = self.partition.on_written(result, self.now);
        self.follow(step);
    }

    fn acquire(&mut self, member: &str, wanted: ShareAcquireLimit) -> Vec<(Offset, Offset, i16)> {
        let Some(offset) = self.partition.next_offset() else { return Vec::new() };
        let batches = self.batches.iter().filter(|batch| batch.last >= offset).copied();
        let acquired = self.partition.acquire(&Arc::from(member), wanted, offset, batches, self.now);
        acquired
            .into_iter()
            .map(|AcquiredOffsetRange { first, last, delivery_count }| (first, last, delivery_count))
            .collect()
    }

    fn acknowledge(&mut self, token: u64, member: &str, acknowledgements: &[ShareAcknowledgement]) {
        let step = self.partition.acknowledge(PendingRequestId(token), member, acknowledgements, self.now);
        self.follow(step);
    }
}

#[test]
fn accepted_records_move_the_start_offset() {
    let mut harness = Harness::new(rules(), &[(0, 9), (10, 19)]);
    assert_eq!(harness.acquire("a", ANY), [(0, 19, 1)]);
    assert!(harness.acquire("b", ANY).is_empty());
    harness.acknowledge(1, "a", &[one(5, 19, AcknowledgeType::Accept)]);
    assert_eq!(harness.partition.start(), 0);
    harness.acknowledge(2, "a", &[one(0, 4, AcknowledgeType::Accept)]);
    assert_eq!((harness.partition.start(), harness.partition.is_idle()), (20, true));
    assert_eq!(harness.replies, [(1, Ok(())), (2, Ok(()))]);
    let accepted = OffsetRun {
        first: 5,
        last: 19,
        value: DeliveryState { delivery_count: 1, state: ShareRecordState::Acknowledged },
    };
    let first = ShareStateChange { start_offset: 0, completed_count: 15, batches: vec![accepted] };
    assert_eq!(harness.writes, [first, ShareStateChange { start_offset: 20, completed_count: 0, batches: Vec::new() }]);
}

#[test]
fn whole_batches_are_locked_unless_the_limit_is_strict() {
    let batches = [(0, 9), (10, 19), (20, 29)];
    let mut harness = Harness::new(rules(), &batches);
    assert_eq!(
        harness.acquire(
            "a",
            ShareAcquireLimit { max_records: 12, is_strict: false, target_range_len: 5, dead_letter_delivery: 0 }
        ),
        [(0, 9, 1), (10, 19, 1)]
    );
    let mut harness = Harness::new(rules(), &batches);
    let strict = ShareAcquireLimit { max_records: 12, is_strict: true, target_range_len: 500, dead_letter_delivery: 0 };
    assert_eq!(harness.acquire("a", strict), [(0, 11, 1)]);
    assert_eq!(harness.acquire("b", strict), [(12, 23, 1)]);
    assert_eq!(harness.acquire("c", strict), [(24, 29, 1)]);
}

#[test]
fn released_record_is_archived_at_the_delivery_limit() {
    let mut harness = Harness::new(rules(), &[(0, 0), (1, 1)]);
    for count in 1..=5 {
        assert_eq!(harness.acquire("a", ShareAcquireLimit { max_records: 1, ..ANY }), [(0, 0, count)]);
        harness.acknowledge(0, "a", &[one(0, 0, AcknowledgeType::Release)]);
    }
    assert_eq!(harness.partition.start(), 1, "it was given up");
    assert_eq!(harness.acquire("a", ANY), [(1, 1, 1)]);
}

#[test]
fn handed_back_delivery_does_not_count_towards_the_limit() {
    let mut harness = Harness::new(rules(), &[(0, 0)]);
    for count in 1..=5 {
        for _ in 0..10 {
            assert_eq!(harness.acquire("a", ANY), [(0, 0, count)]);
            harness.acknowledge(0, "a", &[one(0, 0, AcknowledgeType::HandBack)]);
        }
        assert_eq!((harness.partition.locked_count(), harness.partition.take_given_up()), (0, 0));
        assert_eq!((harness.acquire("a", ANY), harness.partition.locked_count()), (vec![(0, 0, count)], 1));
        harness.acknowledge(0, "a", &[one(0, 0, AcknowledgeType::Release)]);
    }
    assert_eq!((harness.partition.start(), harness.partition.take_given_up()), (1, 1));
}

#[test]
fn poison_record_does_not_cause_its_neighbors_to_be_archived() {
    let mut harness = Harness::new(rules(), &[(0, 99)]);
    let mut accepted = BTreeSet::new();
    let bad = 42;
    while harness.partition.start() < 100 {
        let ranges = harness.acquire("a", ANY);
        assert!(!ranges.is_empty(), "only {accepted:?}");
        // The member fails on the poison record, and releases everything that it acquired.
        if ranges.iter().any(|(first, last, _)| (*first..=*last).contains(&bad)) {
            harness.acknowledge(
                0,
                "a",
                &ranges.iter().map(|r| one(r.0, r.1, AcknowledgeType::Release)).collect::<Vec<_>>(),
            );
        } else {
            harness.acknowledge(
                0,
                "a",
                &ranges.iter().map(|r| one(r.0, r.1, AcknowledgeType::Accept)).collect::<Vec<_>>(),
            );
            accepted.extend(ranges.iter().flat_map(|(first, last, _)| *first..=*last));
        }
    }
    assert_eq!(accepted, (0..100).filter(|offset| *offset != bad).collect());
}

#[test]
fn lock_on_a_record_delivered_alone_expires() {
    let mut harness = Harness::new(rules(), &[(0, 1)]);
    assert_eq!(harness.acquire("a", ANY), [(0, 1, 1)]);
    harness.acknowledge(0, "a", &[one(0, 1, AcknowledgeType::Release)]);
    for count in 2..=3 {
        assert_eq!(
            harness.acquire(
                "a",
                ShareAcquireLimit { max_records: 1, is_strict: true, target_range_len: 500, dead_letter_delivery: 0 }
            ),
            [(0, 0, count)]
        );
        harness.acknowledge(0, "a", &[one(0, 0, AcknowledgeType::Release)]);
    }
    assert_eq!(harness.acquire("a", ANY), [(0, 0, 4)]);
    harness.now += LOCK_MS;
    let step = harness.partition.on_time(harness.now);
    harness.follow(step);
    assert_eq!(harness.acquire("b", ANY), [(0, 0, 5)]);
}

#[test]
fn final_delivery_is_repeated_for_member_with_dead_letter_topic() {
    // A member that expects a higher limit still processes the record, which may be what crashes it, so the delivery is
    // not repeated.
    for (dead_letter_delivery, expected) in [(5, vec![1, 2, 3, 4, 5, 5, 5]), (6, vec![1, 2, 3, 4, 5])] {
        let mut harness = Harness::new(rules(), &[(0, 0)]);
        let mut counts = Vec::new();
        for _ in 0..7 {
            counts.extend(
                harness.acquire("a", ShareAcquireLimit { dead_letter_delivery, ..ANY }).iter().map(|range| range.2),
            );
            let step = harness.partition.release("a");
            harness.follow(step);
        }
        assert_eq!(counts, expected);
    }
}

#[test]
fn acknowledge_requires_an_unexpired_lock_held_by_the_member() {
    let mut harness = Harness::new(rules(), &[(0, 9)]);
    harness.acquire("a", ANY);
    harness.acknowledge(1, "b", &[one(0, 0, AcknowledgeType::Accept)]);
    harness.acknowledge(2, "a", &[one(0, 10, AcknowledgeType::Accept)]);
    harness.acknowledge(3, "a", &[one(0, 4, AcknowledgeType::Renew)]);
    assert_eq!(harness.partition.next_deadline(), Some(LOCK_MS));
    harness.now = LOCK_MS - 1;
    harness.acknowledge(4, "a", &[one(0, 4, AcknowledgeType::Renew)]);
    harness.now = LOCK_MS;
    let step = harness.partition.on_time(harness.now);
    harness.follow(step);
    harness.acknowledge(5, "a", &[one(5, 9, AcknowledgeType::Accept)]);
    harness.acknowledge(6, "a", &[one(0, 4, AcknowledgeType::Accept)]);
    let invalid = Err(ErrorCode::INVALID_RECORD_STATE);
    let expected =
        [(1, invalid), (2, Err(ErrorCode::INVALID_REQUEST)), (3, Ok(())), (4, Ok(())), (5, invalid), (6, Ok(()))];
    assert_eq!(harness.replies, expected);
    assert_eq!(harness.acquire("b", ANY), [(5, 9, 2)]);
}

#[test]
fn changes_during_a_write_go_into_the_next_write() {
    let mut harness = Harness::new(rules(), &[(0, 9)]);
    harness.acquire("a", ANY);
    harness.holds_writes = true;
    harness.acknowledge(1, "a", &[one(0, 0, AcknowledgeType::Release), one(1, 1, AcknowledgeType::Accept)]);
    assert_eq!(harness.acquire("b", ANY), [(0, 0, 2)], "a released record need not wait for the log");
    harness.acknowledge(2, "b", &[one(0, 0, AcknowledgeType::Accept)]);
    harness.acknowledge(3, "a", &[one(2, 2, AcknowledgeType::Accept)]);
    assert_eq!((harness.writes.len(), harness.replies.len()), (1, 0));
    harness.written(Ok(()));
    assert_eq!(
        (&*harness.replies, harness.partition.start()),
        (&[(1, Ok(()))][..], 0),
        "the second decision is not in the log"
    );
    harness.written(Ok(()));
    assert_eq!((harness.replies.len(), harness.partition.start()), (3, 3));
}

#[test]
fn a_failed_write_leaves_the_records_locked() {
    let mut harness = Harness::new(rules(), &[(0, 9)]);
    harness.acquire("a", ANY);
    harness.holds_writes = true;
    harness.acknowledge(1, "a", &[one(0, 9, AcknowledgeType::Accept)]);
    harness.written(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    assert_eq!(harness.replies, [(1, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE))]);
    assert!(harness.acquire("b", ANY).is_empty());
    harness.acknowledge(2, "a", &[one(0, 9, AcknowledgeType::Accept)]);
    harness.written(Ok(()));
    harness.written(Ok(()));
    assert_eq!((harness.replies[1], harness.partition.start()), ((2, Ok(())), 10));
}

#[test]
fn max_locks_limits_only_new_records() {
    let mut harness =
        Harness::new(SharePartitionConfig { max_locks: 100, ..rules() }, &[(0, 59), (60, 119), (120, 179)]);
    assert_eq!(harness.acquire("a", ANY), [(0, 119, 1)]);
    assert!(harness.acquire("b", ANY).is_empty());
    harness.acknowledge(1, "a", &[one(60, 64, AcknowledgeType::Release)]);
    assert_eq!(harness.acquire("b", ANY), [(60, 64, 2)]);
    harness.acknowledge(2, "a", &[one(0, 59, AcknowledgeType::Accept)]);
    assert_eq!(harness.acquire("b", ANY), [(120, 179, 1)]);
}

#[test]
fn skipped_compacted_and_deleted_offsets_need_no_acknowledgement() {
    let mut harness = Harness::new(rules(), &[(0, 4), (5, 5), (9, 9)]);
    harness.batches[1].is_skipped = true;
    assert_eq!(harness.acquire("a", ANY), [(0, 4, 1), (9, 9, 1)]);
    harness.acknowledge(1, "a", &[one(0, 4, AcknowledgeType::Accept), one(9, 9, AcknowledgeType::Accept)]);
    assert_eq!(harness.partition.start(), 10);
    let step = harness.partition.on_log_start(20);
    harness.follow(step);
    assert_eq!((harness.partition.start(), harness.partition.next_offset()), (20, Some(20)));
    assert_eq!(harness.writes.last().unwrap().start_offset, 20);
}

#[test]
fn start_offset_waits_for_dead_letter_writes() {
    let mut harness =
        Harness::new(SharePartitionConfig { has_dead_letters: true, delivery_limit: 2, ..rules() }, &[(0, 0), (1, 1)]);
    harness.acquire("a", ANY);
    harness.acknowledge(1, "a", &[one(0, 0, AcknowledgeType::Reject), one(1, 1, AcknowledgeType::Release)]);
    harness.acquire("a", ANY);
    harness.acknowledge(2, "a", &[one(1, 1, AcknowledgeType::Release)]);
    let letters = [
        DeadLetterRange { first: 0, last: 0, delivery_count: 1, is_rejected: true },
        DeadLetterRange { first: 1, last: 1, delivery_count: 2, is_rejected: false },
    ];
    assert_eq!((&*harness.letters, harness.partition.start()), (&letters[..], 0));

    // A new leader resumes the dead-letter writes.
    let stored = harness.writes.iter().flat_map(|write| write.batches.clone());
    let mut states = DeliveryStatesByOffset::default();
    states.merge(stored);
    let (mut next, step) = SharePartition::load(harness.partition.config.clone(), 0, true, states.batches());
    assert_eq!(step.dead_letters, letters);
    assert_eq!(next.on_dead_letters_written(letters[1]).write.map(|write| write.start_offset), Some(0));
    let _ = next.on_written(Ok(()), 0);
    assert_eq!(next.on_dead_letters_written(letters[0]).write.map(|write| write.start_offset), Some(2));
}

#[test]
fn nothing_is_delivered_before_the_start_offset_is_in_the_log() {
    let (mut partition, step) = SharePartition::load(rules(), 7, false, []);
    assert_eq!(step.write, Some(ShareStateChange { start_offset: 7, completed_count: 0, batches: Vec::new() }));
    assert_eq!(partition.next_offset(), None);
    assert!(partition.on_written(Err(ErrorCode::NOT_COORDINATOR), 0).write.is_some());
    let _ = partition.on_written(Ok(()), 0);
    assert_eq!(partition.next_offset(), Some(7));
}

#[test]
fn malformed_acknowledgements_are_detected() {
    let each =
        |first, last, count| ShareAcknowledgement { first, last, decisions: vec![AcknowledgeType::Accept; count] };
    assert!(is_well_formed(&[each(0, 3, 1), each(4, 6, 3)]));
    for wrong in [vec![each(3, 2, 1)], vec![each(0, 3, 3)], vec![each(0, 3, 0)], vec![each(0, 3, 1), each(3, 4, 1)]] {
        assert!(!is_well_formed(&wrong), "{wrong:?}");
    }
    assert!(!is_well_formed(&[each(i64::MIN, i64::MAX, 2)]));
}

#[derive(Debug, Clone)]
enum Event {
    Acquire { member: usize, records: i64, is_strict: bool },
    Decide { member: usize, skip: usize, decision: usize },
    Leave(usize),
    Wait(i64),
    Written(bool),
    Restart,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (0..3_usize, 1..30_i64, any::<bool>())
            .prop_map(|(member, records, is_strict)| Event::Acquire { member, records, is_strict }),
        6 => (0..3_usize, 0..4_usize, 0..6_usize)
            .prop_map(|(member, skip, decision)| Event::Decide { member, skip, decision }),
        1 => (0..3_usize).prop_map(Event::Leave),
        1 => (0..LOCK_MS).prop_map(Event::Wait),
        5 => (0..6).prop_map(|chance| Event::Written(chance > 0)),
        1 => Just(Event::Restart),
    ]
}

proptest! {
    /// For any sequence of events, a record is held by at most one member, an accepted record is never redelivered, and
    /// no record is lost.
    #[test]
    fn records_are_locked_exclusively_and_not_redelivered_once_accepted(events in proptest::collection::vec(event(), 1..150)) {
        const MEMBERS: [&str; 3] = ["a", "b", "c"];
        let batches = [(0, 9), (10, 10), (11, 30), (31, 59)];
        let mut harness = Harness::new(rules(), &batches);
        harness.holds_writes = true;
        let mut stored = DeliveryStatesByOffset::default();
        let mut stored_start = 0;
        let mut locked: BTreeMap<Offset, &str> = BTreeMap::new();
        let mut waiting: BTreeMap<u64, Vec<Offset>> = BTreeMap::new();
        let mut accepted = BTreeSet::new();
        let mut given_up = BTreeSet::new();
        let mut token = 0;
        let mut seen = 0;
        for event in events {
            match event {
                Event::Acquire { member, records, is_strict } => {
                    let wanted = ShareAcquireLimit { max_records: records, is_strict, target_range_len: 10, dead_letter_delivery: 0 };
                    let ranges = harness.acquire(MEMBERS[member], wanted);
                    let got: Vec<(Offset, i16)> =
                        ranges.iter().flat_map(|(first, last, count)| (*first..=*last).map(|at| (at, *count))).collect();
                    prop_assert!(!is_strict || got.len() as i64 <= records);
                    for (offset, count) in got {
                        prop_assert!(locked.insert(offset, MEMBERS[member]).is_none(), "{} has two members", offset);
                        prop_assert!(!accepted.contains(&offset), "{} was accepted", offset);
                        prop_assert!(count <= 5);
                    }
                }
                Event::Decide { member, skip, decision } => {
                    let member = MEMBERS[member];
                    let own: Vec<Offset> =
                        locked.iter().filter(|(_, holder)| **holder == member).map(|(at, _)| *at).skip(skip).take(7).collect();
                    let (Some(first), Some(last)) = (own.first(), own.last()) else { continue };
                    if last - first != own.len() as i64 - 1 {
                        continue;
                    }
                    token += 1;
                    let decision = [AcknowledgeType::Accept, AcknowledgeType::Accept, AcknowledgeType::Accept, AcknowledgeType::Release, AcknowledgeType::Renew,
                        AcknowledgeType::Reject][decision];
                    if decision != AcknowledgeType::Renew {
                        locked.retain(|offset, _| !own.contains(offset));
                    }
                    match decision {
                        AcknowledgeType::Accept => drop(waiting.insert(token, own.clone())),
                        AcknowledgeType::Reject => given_up.extend(own.iter().copied()),
                        _ => {}
                    }
                    harness.acknowledge(token, member, &[one(*first, *last, decision)]);
                }
                Event::Leave(member) => {
                    locked.retain(|_, holder| *holder != MEMBERS[member]);
                    let step = harness.partition.release(MEMBERS[member]);
                    harness.follow(step);
                }
                Event::Wait(time) => {
                    harness.now += time;
                    if harness.partition.next_deadline().is_some_and(|deadline| deadline <= harness.now) {
                        // The model does not track which locks expire, so release them all.
                        for member in MEMBERS {
                            let step = harness.partition.release(member);
                            harness.follow(step);
                        }
                        locked.clear();
                        let step = harness.partition.on_time(harness.now);
                        harness.follow(step);
                    }
                }
                Event::Written(is_ok) if !harness.partition.writes.is_idle() => {
                    let write = harness.writes.last().unwrap().clone();
                    if is_ok {
                        prop_assert!(write.start_offset >= stored_start);
                        stored_start = write.start_offset;
                        stored.merge(write.batches);
                        stored.remove_before(stored_start);
                    } else {
                        // After a failed write, records either stay locked or expire. Release them all to keep the
                        // model exact.
                        for member in MEMBERS {
                            let step = harness.partition.release(member);
                            harness.follow(step);
                        }
                        locked.clear();
                    }
                    harness.written(if is_ok { Ok(()) } else { Err(ErrorCode::COORDINATOR_NOT_AVAILABLE) });
                    if !is_ok {
                        for member in MEMBERS {
                            let step = harness.partition.release(member);
                            harness.follow(step);
                        }
                    }
                }
                Event::Written(_) => {}
                Event::Restart => {
                    let (next, _) = SharePartition::load(rules(), stored_start, true, stored.batches());
                    harness.partition = next;
                    locked.clear();
                    waiting.clear();
                }
            }
            for (token, reply) in harness.replies.drain(seen..) {
                if let (Some(offsets), Ok(())) = (waiting.remove(&token), reply) {
                    accepted.extend(offsets);
                }
            }
            seen = harness.replies.len();
        }
        // All remaining records can still be delivered and accepted.
        harness.holds_writes = false;
        while !harness.partition.writes.is_idle() {
            harness.written(Ok(()));
        }
        for member in MEMBERS {
            let step = harness.partition.release(member);
            harness.follow(step);
        }
        let mut rounds = 0;
        while harness.partition.start() < 60 {
            for (first, last, _) in harness.acquire("d", ANY) {
                prop_assert!((first..=last).all(|offset| !accepted.contains(&offset)));
                harness.acknowledge(0, "d", &[one(first, last, AcknowledgeType::Accept)]);
            }
            rounds += 1;
            prop_assert!(rounds < 200, "stuck at {}", harness.partition.start());
        }
    }
}
