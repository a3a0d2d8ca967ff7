//! Reconciles a member with its target assignment: first revoke old partitions, then assign new ones.
//!
//! 1. The member must revoke the partitions that are not in its target. It stays at its epoch, and may use only the
//!    remaining partitions.
//! 2. The revoked partitions are released once a heartbeat no longer lists them as owned.
//! 3. The member advances to the target's epoch, and receives the new partitions that are free. If other members still
//!    hold some of them, each later heartbeat tries again.
//!
//! This ensures that a partition never has two owners.

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::{TopicIdPartition, Uuid};

use super::group::{ConsumerGroup, ConsumerGroupMember};
use super::records::{ConsumerMemberAssignment, MemberReconciliationState};

/// Partitions that a member owns.
pub type OwnedPartitions = BTreeSet<TopicIdPartition>;

/// Computes a member's next assignment. `owned` lists the partitions that the member reports owning. `None` means that
/// it sent no report, so no revocation is acknowledged.
pub fn next(
    group: &ConsumerGroup,
    member_id: &str,
    member: &ConsumerGroupMember,
    owned: Option<&OwnedPartitions>,
) -> ConsumerMemberAssignment {
    let current = &member.current;
    let is_behind = current.epoch != group.assignment_epoch;
    match current.state {
        // `Unknown` comes from a newer Kafka version, and is treated like `Stable`.
        MemberReconciliationState::Stable | MemberReconciliationState::Unknown
            if !is_behind && has_only_subscribed(group, member) =>
        {
            current.clone()
        }
        MemberReconciliationState::Unrevoked => {
            let has_revoked = owned.is_some_and(|owned| current.revoked.keys().all(|lost| !owned.contains(lost)));
            if has_revoked { towards_target(group, member_id, member, owned) } else { current.clone() }
        }
        _ => towards_target(group, member_id, member, owned),
    }
}

fn topics_of(group: &ConsumerGroup, member: &ConsumerGroupMember) -> BTreeSet<Uuid> {
    group
        .subscribed_topics(&member.subscription)
        .filter_map(|name| group.topics.get(name))
        .map(|topic| topic.id)
        .collect()
}

fn has_only_subscribed(group: &ConsumerGroup, member: &ConsumerGroupMember) -> bool {
    let topics = topics_of(group, member);
    member.current.assigned.keys().all(|partition| topics.contains(&partition.topic_id))
}

/// Moves a member one step toward its target assignment. The member stays at its epoch until it has revoked the
/// partitions that it loses, and gets each new partition only after the previous owner has released it.
fn towards_target(
    group: &ConsumerGroup,
    member_id: &str,
    member: &ConsumerGroupMember,
    owned: Option<&OwnedPartitions>,
) -> ConsumerMemberAssignment {
    let current = &member.current;
    let topics = topics_of(group, member);
    let target: BTreeSet<TopicIdPartition> = group
        .target_assignment
        .get(member_id)
        .into_iter()
        .flat_map(|target| target.iter())
        .filter(|(topic, _)| topics.contains(topic))
        .flat_map(|(topic, partitions)| {
            partitions.iter().map(|partition| TopicIdPartition { topic_id: *topic, partition: *partition })
        })
        .collect();

    let (mut assigned, revoked): (BTreeMap<_, _>, BTreeMap<_, _>) = current
        .assigned
        .iter()
        .map(|(partition, epoch)| (*partition, *epoch))
        .partition(|(partition, _)| target.contains(partition));
    // If the member reported its owned partitions, it has already revoked any that are not listed.
    let must_revoke = revoked.keys().any(|lost| owned.is_none_or(|owned| owned.contains(lost)));
    if must_revoke {
        return ConsumerMemberAssignment {
            epoch: current.epoch,
            previous_epoch: current.epoch,
            state: MemberReconciliationState::Unrevoked,
            assigned,
            revoked,
        };
    }

    let mut state = MemberReconciliationState::Stable;
    for partition in target {
        match group.partition_owner(partition) {
            Some(holder) if holder != member_id => state = MemberReconciliationState::Unreleased,
            _ => {
                assigned.entry(partition).or_insert(group.assignment_epoch);
            }
        }
    }

    let previous_epoch = if current.epoch == group.assignment_epoch { current.previous_epoch } else { current.epoch };
    ConsumerMemberAssignment {
        epoch: group.assignment_epoch,
        previous_epoch,
        state,
        assigned,
        revoked: BTreeMap::new(),
    }
}
