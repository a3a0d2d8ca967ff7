//! Online migration of a non-empty group between the classic and consumer protocols.
//!
//! - A classic group is upgraded by the first ConsumerGroupHeartbeat from a new member. The generation becomes the
//!   group epoch, the assignment epoch and every member's epoch. Existing members keep their partitions, and continue
//!   to use the classic protocol.
//! - A consumer group is downgraded when its last consumer protocol member is gone and classic members remain. They
//!   rebalance unless their assignment is already settled.
//!
//! `group.consumer.migration.policy` can disable either direction.

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::{Timestamp, Uuid};
use strandline_metadata::MetadataImage;
use strandline_protocol::embedded;

use super::classic::{assignment, by_id};
use super::group::{ConsumerGroup, ConsumerGroupChange, ConsumerGroupMember, SubscribedTopic};
use super::heartbeat::{ConsumerGroupConfig, by_topic};
use super::records::{
    ClassicProtocolMetadata, ConsumerGroupRecord, ConsumerMemberAssignment, ConsumerMemberMetadata,
    MemberReconciliationState,
};
use super::target::{knows_topics, metadata_hash};
use crate::groups::classic::group::ClassicGroup;
use crate::groups::classic::member;
use crate::groups::encoding::{GroupEpoch, TargetEpoch};
use crate::records::{ClassicGroupSnapshot, ClassicMemberSnapshot};

/// Converts a classic group to a consumer group.
///
/// # Errors
/// The reason why the group must stay classic.
pub(crate) fn upgrade(
    classic: &ClassicGroup,
    image: &MetadataImage,
    config: &ConsumerGroupConfig,
    now: Timestamp,
) -> Result<ConsumerGroupChange, String> {
    let id = &classic.group_id;
    let reject = |reason: &str| Err(format!("Group {id} has members with group.protocol=classic. {reason}"));
    if !config.may_upgrade {
        return reject("group.consumer.migration.policy does not allow an upgrade: stop them first.");
    }
    if !classic.has_consumers() {
        return reject("They are not consumers.");
    }
    if classic.members().len() >= config.max_size {
        return reject("There are more of them than group.consumer.max.size allows.");
    }

    let mut members = BTreeMap::new();
    for member in classic.members().values() {
        let Some(converted_member) = convert_member(classic, member, image) else {
            return reject("The assignor of a member adds data of its own to the assignment: stop them first.");
        };
        members.insert(member.member_id.clone(), converted_member);
    }

    let mut change = ConsumerGroupChange::new(&ConsumerGroup::new(id));
    // Member epoch 0 means that a member is joining, so the group starts at epoch 1 or later.
    let epoch = classic.generation_id().max(1);
    let names: BTreeSet<&String> = members.values().flat_map(|member| &member.subscription.topics).collect();
    let topics = names.into_iter().filter_map(|name| {
        let topic = image.topic(name)?;
        let partitions = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        Some((name.clone(), SubscribedTopic { id: topic.id, partitions }))
    });
    let topics: BTreeMap<String, SubscribedTopic> = topics.collect();

    change.write(ConsumerGroupRecord::Group(Some(GroupEpoch { epoch, metadata_hash: metadata_hash(&topics) })));
    change.group.topics = topics.into();
    change.group.changed_at = now;

    for (id, member) in members {
        change.write(ConsumerGroupRecord::Member(id.clone(), Some(member.subscription)));
        change.write(ConsumerGroupRecord::TargetMember(id.clone(), Some(by_topic(&member.current))));
        change.write(ConsumerGroupRecord::Current(id, Some(member.current)));
    }

    // Use timestamp 0, so that the assignment interval does not delay the new member's assignment.
    change.write(ConsumerGroupRecord::Target(Some(TargetEpoch { epoch, assigned_at: 0 })));
    Ok(change)
}

/// Converts a classic member to a consumer group member. Returns `None` if its metadata cannot be decoded, or its
/// assignment contains user data.
fn convert_member(
    group: &ClassicGroup,
    member: &member::ClassicGroupMember,
    image: &MetadataImage,
) -> Option<ConsumerGroupMember> {
    let protocol = match group.protocol_name() {
        Some(name) => member.protocols.iter().find(|protocol| protocol.name == name)?,
        None => member.protocols.first()?,
    };
    let (_, subscription): (_, embedded::Subscription) = embedded::read(protocol.metadata.clone()).ok()?;

    let assigned = if member.assignment.is_empty() {
        // The member has joined but has not received an assignment yet.
        Vec::new()
    } else {
        let (_, assignment): (_, embedded::Assignment) = embedded::read(member.assignment.clone()).ok()?;
        if assignment.user_data.is_some_and(|data| !data.is_empty()) {
            return None;
        }
        assignment.assigned_partitions
    };

    let epoch = group.generation_id().max(1);
    Some(ConsumerGroupMember {
        subscription: ConsumerMemberMetadata {
            instance_id: member.group_instance_id.clone(),
            rack_id: subscription.rack_id.map(String::from),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            topics: subscription.topics.into_iter().map(String::from).collect(),
            topic_regex: None,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            assignor: None,
            classic: Some(ClassicProtocolMetadata {
                session_timeout_ms: member.session_timeout_ms,
                protocols: member.protocols.clone(),
            }),
        },
        current: ConsumerMemberAssignment {
            epoch,
            previous_epoch: epoch,
            state: MemberReconciliationState::Stable,
            assigned: by_id(&assigned, image).into_iter().map(|partition| (partition, epoch)).collect(),
            revoked: BTreeMap::new(),
        },
    })
}

/// Converts a consumer group to a classic group. Returns `None` if the group cannot be downgraded, or must wait until
/// its topic metadata is known.
pub fn downgrade(
    group: &ConsumerGroup,
    config: &ConsumerGroupConfig,
    max_size: usize,
    now: Timestamp,
) -> Option<ClassicGroup> {
    let members: Vec<(&String, &ConsumerGroupMember, &ClassicProtocolMetadata)> = group
        .members
        .iter()
        .map(|(id, member)| Some((id, &**member, member.subscription.classic.as_ref()?)))
        .collect::<Option<_>>()?;
    if members.is_empty() || members.len() > max_size || !config.may_downgrade || !knows_topics(group) {
        return None;
    }

    let is_common =
        |name: &str| members.iter().all(|(.., other)| other.protocols.iter().any(|known| known.name == name));
    let (.., first_member) = members.first()?;
    let protocol = first_member.protocols.iter().map(|protocol| &protocol.name).find(|name| is_common(name))?;

    let name_of = |id: Uuid| group.topics.iter().find(|(_, topic)| topic.id == id).map(|(name, _)| name.clone());
    let member_snapshot = |(id, member, classic): &(&String, &ConsumerGroupMember, &ClassicProtocolMetadata)| {
        let ConsumerMemberMetadata { instance_id, client_id, client_host, rebalance_timeout_ms, .. } =
            &member.subscription;
        let protocol = classic.protocols.iter().find(|known| known.name == *protocol);
        ClassicMemberSnapshot {
            member_id: (*id).clone(),
            group_instance_id: instance_id.clone(),
            client_id: client_id.clone(),
            client_host: client_host.clone(),
            rebalance_timeout_ms: *rebalance_timeout_ms,
            session_timeout_ms: classic.session_timeout_ms,
            subscription: protocol.map(|protocol| protocol.metadata.clone()).unwrap_or_default(),
            assignment: assignment(member, protocol, name_of),
        }
    };

    let snapshot = ClassicGroupSnapshot {
        protocol_type: "consumer".to_owned(),
        generation_id: group.epoch,
        protocol_name: Some(protocol.clone()),
        leader_id: None,
        state_since: now,
        members: members.iter().map(member_snapshot).collect(),
    };
    Some(ClassicGroup::from_snapshot(&group.group_id, &snapshot))
}

/// Returns whether the members can keep their generation and assignment when `group` is downgraded to `classic`.
pub fn is_settled(group: &ConsumerGroup, classic: &ClassicGroup) -> bool {
    let has_protocol = |member: &ConsumerGroupMember| {
        let protocols = member.subscription.classic.as_ref().map(|classic| &classic.protocols);
        let first = protocols.and_then(|protocols| protocols.first());
        first.map(|protocol| protocol.name.as_str()) == classic.protocol_name()
    };
    let mut members = group.members.values();
    group.epoch == group.assignment_epoch && members.all(|member| group.is_settled(member) && has_protocol(member))
}
