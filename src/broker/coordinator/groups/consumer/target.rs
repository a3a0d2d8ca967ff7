//! When and how a group's target assignment is computed.
//!
//! A new target is computed when the group epoch is ahead of the assignment epoch, at most once per
//! `group.consumer.assignment.interval.ms`. If the interval delays the computation, a coordinator timer runs it later.

use std::collections::BTreeMap;

use strandline_common::ids::Timestamp;

use super::PartitionsByTopic;
use super::assignor::{ConsumerAssignorMember, ServerSideAssignor};
use super::group::{ConsumerGroup, ConsumerGroupChange, SubscribedTopic};
use super::records::ConsumerGroupRecord;
use crate::groups::encoding::TargetEpoch;

/// Returns whether the cached metadata of the subscribed topics is current. After a restart, it is missing until a
/// request supplies the cluster metadata.
pub fn knows_topics(group: &ConsumerGroup) -> bool {
    metadata_hash(&group.topics) == group.metadata_hash
}

/// Hashes the names, IDs and partition counts of the subscribed topics. Returns 0 if there are none.
pub fn metadata_hash(topics: &BTreeMap<String, SubscribedTopic>) -> i64 {
    if topics.is_empty() {
        return 0;
    }

    // FNV-1a. The hash is persisted, so it must be stable across versions.
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let mut add = |bytes: &[u8]| {
        for byte in bytes {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    };

    for (name, topic) in topics {
        add(name.as_bytes());
        add(&[0]);
        add(&topic.id.0);
        add(&topic.partitions.to_be_bytes());
    }
    i64::from_be_bytes(hash.to_be_bytes())
}

/// Returns when the next target assignment is due, or `None` if the target is current or the group is empty.
pub fn due_at(group: &ConsumerGroup, interval_ms: i64) -> Option<Timestamp> {
    let is_behind = group.assignment_epoch < group.epoch && !group.members.is_empty();
    is_behind.then(|| group.assigned_at.saturating_add(interval_ms))
}

/// Returns the assignor that most members prefer, or `None` if no member has a preference.
pub fn preferred_assignor(group: &ConsumerGroup) -> Option<ServerSideAssignor> {
    let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
    for name in group.members.values().filter_map(|member| member.subscription.assignor.as_deref()) {
        *votes.entry(name).or_default() += 1;
    }
    let winner = votes.into_iter().max_by_key(|(_, votes)| *votes);
    winner.and_then(|(name, _)| ServerSideAssignor::named(name))
}

/// Returns the members' preferred assignor if the broker allows it, and otherwise the broker's first assignor.
pub fn assignor(group: &ConsumerGroup, known: &[ServerSideAssignor]) -> ServerSideAssignor {
    let preferred = preferred_assignor(group).filter(|assignor| known.contains(assignor));
    preferred.or_else(|| known.first().copied()).unwrap_or(ServerSideAssignor::Uniform)
}

/// Computes the target assignment for the group's epoch.
pub fn assign(change: &mut ConsumerGroupChange, assignors: &[ServerSideAssignor], now: Timestamp) {
    let group = &change.group;
    let mut members = BTreeMap::new();
    for (id, member) in &group.members {
        let topics = group.subscribed_topics(&member.subscription).filter_map(|name| group.topics.get(name));
        let subscriber = ConsumerAssignorMember {
            instance_id: member.subscription.instance_id.clone(),
            topics: topics.map(|topic| topic.id).collect(),
            previous_assignment: group
                .target_assignment
                .get(id)
                .map(|target| PartitionsByTopic::clone(target))
                .unwrap_or_default(),
        };
        members.insert(id.clone(), subscriber);
    }
    let topics = group.topics.values().map(|topic| (topic.id, topic.partitions)).collect();

    for (id, partitions) in assignor(group, assignors).assign(&members, &topics) {
        if change.group.target_assignment.get(&id).is_none_or(|target| **target != partitions) {
            change.write(ConsumerGroupRecord::TargetMember(id, Some(partitions)));
        }
    }
    change.write(ConsumerGroupRecord::Target(Some(TargetEpoch { epoch: change.group.epoch, assigned_at: now })));
}
