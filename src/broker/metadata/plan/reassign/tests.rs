//! Example-based and property-based tests of partition reassignment.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::super::failover::tests::{BROKERS, apply, cluster, fence, isr_request, unfence};
use super::super::{ElectionType, NO_LEADER, alter_isr, delete_topic, elect_leader, prefer_leaders};
use super::*;

fn move_to(target: &[NodeId]) -> ReassignmentTarget {
    ReassignmentTarget { topic: "t".into(), partition: 0, target: Some(target.to_vec()), may_change_factor: true }
}

fn cancel() -> ReassignmentTarget {
    ReassignmentTarget { target: None, ..move_to(&[]) }
}

fn apply_reassignment(image: &mut MetadataImage, request: &ReassignmentTarget) {
    let records = reassign(image, request).unwrap();
    apply(image, records);
}

fn complete(image: &mut MetadataImage) {
    apply(image, complete_reassignments(image));
}

/// Sets the ISR that the leader requests.
fn set_isr(image: &mut MetadataImage, isr: &[NodeId]) {
    let records = alter_isr(image, &isr_request(image, isr)).unwrap();
    apply(image, records);
}

fn partition(image: &MetadataImage) -> &PartitionImage {
    image.partition("t", 0).unwrap()
}

/// Returns (replicas, ISR, adding, removing, leader).
fn state(image: &MetadataImage) -> (&[NodeId], &[NodeId], &[NodeId], &[NodeId], NodeId) {
    let now = partition(image);
    (&now.replicas, &now.isr, &now.adding, &now.removing, now.leader)
}

const NONE: &[NodeId] = &[];

#[test]
fn new_replicas_join_before_old_ones_are_removed() {
    let mut image = cluster(&[&[1, 2, 3]]);
    apply_reassignment(&mut image, &move_to(&[1, 4, 5]));
    assert_eq!(state(&image), (&[1, 4, 5, 2, 3][..], &[1, 2, 3][..], &[4, 5][..], &[2, 3][..], 1));
    assert_eq!(partition(&image).leader_epoch, 0, "the leader goes on in its epoch, with followers more");
    assert!(reassign(&image, &move_to(&[1, 4, 5])).unwrap().is_empty(), "asked twice");
    set_isr(&mut image, &[1, 2, 3, 4]);
    assert!(partition(&image).is_reassigning());
    set_isr(&mut image, &[1, 2, 3, 4, 5]);
    assert_eq!(state(&image), (&[1, 4, 5][..], &[1, 4, 5][..], NONE, NONE, 1));
    assert_eq!(partition(&image).leader_epoch, 1, "those that went can no longer fetch in the leader's epoch");
    assert_eq!(partition(&image).directories.len(), 3);
}

#[test]
fn a_running_leader_is_removed_only_by_a_handover() {
    let mut image = cluster(&[&[1, 2]]);
    apply_reassignment(&mut image, &move_to(&[4, 3]));
    set_isr(&mut image, &[1, 2, 3]);
    assert_eq!(complete_reassignments(&image), []);
    set_isr(&mut image, &[1, 2, 3, 4]);
    assert_eq!(partition(&image).leader, 1);

    let mut after_failure = image.clone();
    fence(&mut after_failure, 1);
    complete(&mut image);
    for image in [image, after_failure] {
        assert_eq!(state(&image), (&[4, 3][..], &[3, 4][..], NONE, NONE, 4));
    }
}

#[test]
fn move_to_in_sync_replicas_completes_immediately() {
    let mut image = cluster(&[&[1, 2, 3]]);
    apply_reassignment(&mut image, &move_to(&[3, 1, 2]));
    assert_eq!(state(&image), (&[3, 1, 2][..], &[1, 2, 3][..], NONE, NONE, 1), "another order: the leader stays");
    apply_reassignment(&mut image, &move_to(&[2]));
    complete(&mut image);
    assert_eq!(state(&image), (&[2][..], &[2][..], NONE, NONE, 2), "fewer");
    assert!(reassign(&image, &move_to(&[2])).unwrap().is_empty());
    apply_reassignment(&mut image, &move_to(&[2, 4]));
    set_isr(&mut image, &[2, 4]);
    assert_eq!(state(&image), (&[2, 4][..], &[2, 4][..], NONE, NONE, 2), "more");
}

#[test]
fn a_move_waits_for_a_lagging_replica() {
    let mut image = cluster(&[&[1, 2, 3]]);
    set_isr(&mut image, &[1, 2]);
    apply_reassignment(&mut image, &move_to(&[1, 3]));
    assert_eq!(state(&image), (&[1, 3, 2][..], &[1, 2][..], NONE, &[2][..], 1));
    set_isr(&mut image, &[1, 2, 3]);
    assert_eq!(state(&image).0, [1, 3]);
}

#[test]
fn move_does_not_wait_for_a_lagging_retained_replica() {
    let mut image = cluster(&[&[1, 2, 3]]);
    [2, 3].into_iter().for_each(|id| fence(&mut image, id));
    apply_reassignment(&mut image, &move_to(&[1, 4, 3]));
    set_isr(&mut image, &[1, 4]);
    assert_eq!(state(&image), (&[1, 4, 3][..], &[1, 4][..], NONE, NONE, 1));
}

#[test]
fn a_move_can_be_cancelled() {
    let mut image = cluster(&[&[1, 2, 3]]);
    apply_reassignment(&mut image, &move_to(&[4, 5]));
    set_isr(&mut image, &[1, 2, 3, 4]);
    apply_reassignment(&mut image, &cancel());
    assert_eq!(state(&image), (&[1, 2, 3][..], &[1, 2, 3][..], NONE, NONE, 1));
    assert_eq!(reassign(&image, &cancel()).unwrap_err().code, ErrorCode::NO_REASSIGNMENT_IN_PROGRESS);

    // An added replica is the leader. After the cancellation, another replica takes over.
    apply_reassignment(&mut image, &move_to(&[4, 5]));
    set_isr(&mut image, &[1, 2, 3, 4]);
    [1, 2, 3].into_iter().for_each(|id| fence(&mut image, id));
    assert_eq!((state(&image).1, state(&image).4), (&[4][..], 4));
    assert_eq!(
        reassign(&image, &cancel()).unwrap_err().code,
        ErrorCode::INVALID_REPLICA_ASSIGNMENT,
        "only 4 has it all"
    );
    unfence(&mut image, 2);
    set_isr(&mut image, &[4, 2]);
    apply_reassignment(&mut image, &cancel());
    assert_eq!((state(&image).0, state(&image).1, state(&image).4), (&[1, 2, 3][..], &[2][..], 2));
}

#[test]
fn a_second_target_replaces_the_first() {
    let mut image = cluster(&[&[1, 2, 3]]);
    apply_reassignment(&mut image, &move_to(&[1, 2, 4]));
    apply_reassignment(&mut image, &move_to(&[1, 2, 5]));
    assert_eq!(state(&image), (&[1, 2, 5, 3, 4][..], &[1, 2, 3][..], &[5][..], &[3, 4][..], 1));
    set_isr(&mut image, &[1, 2, 3, 5]);
    assert_eq!(state(&image), (&[1, 2, 5][..], &[1, 2, 5][..], NONE, NONE, 1));
    // Revert to the previous target.
    apply_reassignment(&mut image, &move_to(&[1, 2, 4]));
    apply_reassignment(&mut image, &move_to(&[1, 2, 5]));
    assert_eq!(state(&image), (&[1, 2, 5][..], &[1, 2, 5][..], NONE, NONE, 1));
    // A replica that was being removed stays. Kafka's controller would still remove it.
    set_isr(&mut image, &[1]);
    apply_reassignment(&mut image, &move_to(&[1, 2]));
    assert_eq!(state(&image).3, [5]);
    apply_reassignment(&mut image, &move_to(&[1, 2, 5]));
    assert_eq!(state(&image), (&[1, 2, 5][..], &[1][..], NONE, NONE, 1));
}

#[test]
fn a_move_waits_for_a_fenced_broker() {
    let mut image = cluster(&[&[1, 2]]);
    fence(&mut image, 4);
    apply_reassignment(&mut image, &move_to(&[1, 4]));
    let refused = alter_isr(&image, &isr_request(&image, &[1, 2, 4])).unwrap_err();
    assert_eq!(refused.code, ErrorCode::INELIGIBLE_REPLICA);
    unfence(&mut image, 4);
    assert!(partition(&image).is_reassigning());
    set_isr(&mut image, &[1, 2, 4]);
    assert_eq!(state(&image).0, [1, 4]);
}

#[test]
fn a_topic_can_be_deleted_during_a_move() {
    let mut image = cluster(&[&[1, 2]]);
    apply_reassignment(&mut image, &move_to(&[3, 4]));
    let late = isr_request(&image, &[1, 2, 3]);
    let gone = delete_topic(image.topic("t").unwrap());
    apply(&mut image, gone);
    assert_eq!(alter_isr(&image, &late).unwrap_err().code, ErrorCode::UNKNOWN_TOPIC_ID);
    assert_eq!(reassign(&image, &cancel()).unwrap_err().code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
}

#[test]
fn invalid_targets_are_rejected() {
    let mut image = cluster(&[&[1, 2]]);
    let code = |image: &MetadataImage, request: &ReassignmentTarget| reassign(image, request).unwrap_err().code;
    for target in [&[][..], &[1, 1], &[1, 9], &[-1]] {
        assert_eq!(code(&image, &move_to(target)), ErrorCode::INVALID_REPLICA_ASSIGNMENT, "{target:?}");
    }
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    assert_eq!(code(&image, &ReassignmentTarget { topic: "u".into(), ..move_to(&[1]) }), unknown);
    assert_eq!(code(&image, &ReassignmentTarget { partition: 1, ..move_to(&[1]) }), unknown);
    assert_eq!(code(&image, &ReassignmentTarget { partition: -1, ..cancel() }), unknown);
    let same_factor = |target| ReassignmentTarget { may_change_factor: false, ..move_to(target) };
    assert_eq!(code(&image, &same_factor(&[1])), ErrorCode::INVALID_REPLICATION_FACTOR);
    apply_reassignment(&mut image, &same_factor(&[3, 4]));
    assert_eq!(partition(&image).replicas, [3, 4, 1, 2]);
    assert_eq!(
        code(&image, &same_factor(&[3, 4, 5])),
        ErrorCode::INVALID_REPLICATION_FACTOR,
        "two are to stay, not four"
    );
    apply_reassignment(&mut image, &same_factor(&[3, 5]));
}

#[test]
fn preferred_leaders_are_elected_in_batches() {
    let mut image = cluster(&[&[1, 2], &[1, 3], &[2, 1], &[1]]);
    fence(&mut image, 1);
    unfence(&mut image, 1);
    assert!(prefer_leaders(&image, 10).is_empty(), "it is in sync nowhere");
    set_isr(&mut image, &[2, 1]);
    let records = prefer_leaders(&image, 10);
    assert_eq!(records.len(), 1);
    apply(&mut image, records);
    assert_eq!(state(&image).4, 1);

    let mut image = cluster(&[&[1, 2], &[1, 3], &[1, 4], &[2, 1]]);
    for partition in 0..3 {
        let target = partition + 2;
        apply_reassignment(&mut image, &ReassignmentTarget { partition, ..move_to(&[target, 1]) });
    }
    let records = prefer_leaders(&image, 2);
    let all = prefer_leaders(&image, 9);
    assert_eq!((records.len(), all.len()), (2, 3));
    apply(&mut image, records);
    let rest = prefer_leaders(&image, 2);
    assert_eq!(rest.len(), 1);
    apply(&mut image, rest);
    assert!(image.topic("t").unwrap().partitions.iter().all(|partition| partition.leader == partition.replicas[0]));
}

#[derive(Debug, Clone)]
enum Event {
    Fence(NodeId),
    Unfence(NodeId),
    Alter(Vec<NodeId>),
    Elect(bool),
    Move(Vec<NodeId>),
    Cancel,
    Prefer,
    Complete,
}

fn any_event() -> impl Strategy<Value = Event> {
    let nodes = || prop::collection::btree_set(1..=BROKERS, 1..5).prop_map(|nodes| nodes.into_iter().collect());
    prop_oneof![
        2 => (1..=BROKERS).prop_map(Event::Fence),
        3 => (1..=BROKERS).prop_map(Event::Unfence),
        4 => nodes().prop_map(Event::Alter),
        1 => any::<bool>().prop_map(Event::Elect),
        3 => nodes().prop_shuffle().prop_map(Event::Move),
        1 => Just(Event::Cancel),
        1 => Just(Event::Prefer),
        3 => Just(Event::Complete),
    ]
}

/// Applies an event. Returns whether it was accepted.
fn apply_event(image: &mut MetadataImage, event: &Event) -> bool {
    let plan = match event {
        Event::Fence(id) => {
            fence(image, *id);
            return true;
        }
        Event::Unfence(id) => {
            unfence(image, *id);
            return true;
        }
        Event::Alter(isr) => alter_isr(image, &isr_request(image, isr)),
        Event::Elect(true) => elect_leader(image, "t", 0, ElectionType::Unclean, &Default::default()),
        Event::Elect(false) => elect_leader(image, "t", 0, ElectionType::Preferred, &Default::default()),
        Event::Move(target) => reassign(image, &move_to(target)),
        Event::Cancel => reassign(image, &cancel()),
        Event::Prefer => Ok(prefer_leaders(image, 10)),
        Event::Complete => Ok(complete_reassignments(image)),
    };
    let granted = plan.is_ok();
    apply(image, plan.unwrap_or_default());
    granted
}

proptest! {
    #[test]
    fn move_completes_without_data_loss_after_random_events(events in prop::collection::vec(any_event(), 0..60)) {
        let mut image = cluster(&[&[1, 2, 3], &[4, 5, 1]]);
        let mut leaders: BTreeMap<i32, NodeId> = BTreeMap::new();
        let mut target: BTreeSet<NodeId> = [1, 2, 3].into();
        for event in events {
            let previous = partition(&image).clone();
            let granted = apply_event(&mut image, &event);
            let current = partition(&image);
            match &event {
                Event::Move(to) if granted => target = to.iter().copied().collect(),
                Event::Cancel if granted => target = current.replicas.iter().copied().collect(),
                _ => {}
            }
            prop_assert!(!current.isr.is_empty() && current.isr.iter().all(|node| current.replicas.contains(node)));
            prop_assert!(current.leader == NO_LEADER || current.isr.contains(&current.leader), "{:?}", current);
            // Only the leader can add replicas to the ISR, and only an unclean election can elect a replica outside it.
            let is_unclean = matches!(event, Event::Elect(true)) && current.is_leader_recovering;
            let complete_replicas = if let Event::Alter(isr) = &event { isr } else { &previous.isr };
            prop_assert!(is_unclean || current.isr.iter().all(|node| complete_replicas.contains(node) || previous.isr == current.isr), "{previous:?} {current:?}");
            let is_available = |node: &NodeId| image.broker(*node).unwrap().is_active();
            prop_assert!(current.leader != NO_LEADER || !current.isr.iter().any(is_available), "{current:?}");
            if *current != previous {
                prop_assert_eq!(current.partition_epoch, previous.partition_epoch + 1);
            }
            if previous.replicas.iter().any(|node| !current.replicas.contains(node)) {
                prop_assert!(current.leader_epoch > previous.leader_epoch, "one that went may fetch on");
            }
            if current.leader != NO_LEADER {
                let leader = *leaders.entry(current.leader_epoch).or_insert(current.leader);
                prop_assert_eq!(leader, current.leader, "two leaders in one epoch");
            }
            // Unless a reassignment is in progress, the replicas must equal the target.
            let assigned: BTreeSet<NodeId> = current.replicas.iter().copied().collect();
            prop_assert!(current.is_reassigning() || assigned == target, "{current:?} is not at {target:?}");
            prop_assert!(target.is_subset(&assigned));
        }
        (1..=BROKERS).for_each(|id| unfence(&mut image, id));
        let all = partition(&image).replicas.clone();
        if all.iter().any(|node| !partition(&image).isr.contains(node)) {
            set_isr(&mut image, &all);
        }
        complete(&mut image);
        let current = partition(&image);
        prop_assert!(!current.is_reassigning(), "{current:?}");
        prop_assert_eq!(current.replicas.iter().copied().collect::<BTreeSet<_>>(), target);
    }
}
