//! Support for classic protocol members in a consumer group, which lets applications migrate to the consumer protocol
//! one member at a time.
//!
//! Rules
//! - JoinGroup responds immediately. The generation is the member's epoch, the protocol is the first in the member's
//!   list, and there is no leader.
//! - SyncGroup returns the assignment that the coordinator computed, or REBALANCE_IN_PROGRESS if there is a newer one.
//! - Heartbeat returns REBALANCE_IN_PROGRESS if the member must rejoin: its epoch is stale, it must revoke partitions,
//!   or the partitions that it is waiting for have been released.
//! - LeaveGroup removes the member.

use std::collections::BTreeSet;

use bytes::Bytes;
use strandline_common::ids::{Timestamp, TopicIdPartition};
use strandline_metadata::MetadataImage;
use strandline_protocol::embedded::{self, Assignment, Subscription, TopicIndexes};
use strandline_protocol::{DecodeError, ErrorCode, Str};

use super::group::{ConsumerGroup, ConsumerGroupChange, ConsumerGroupMember};
use super::heartbeat::{
    ConsumerGroupConfig, ConsumerHeartbeat, TopicMetadataSnapshot, by_topic, check_size, reconcile_member, take_over,
};
use super::reconcile::{self, OwnedPartitions};
use super::records::{ClassicProtocolMetadata, MemberReconciliationState};
use super::target;
use crate::groups::classic::group::CONSUMER_PROTOCOL_TYPE;
use crate::groups::classic::heartbeat::HeartbeatRequest;
use crate::groups::classic::join::{self, ClassicJoinRequest, JoinGroupReply};
use crate::groups::classic::leave::{LeaveGroupMemberResult, LeavingMember};
use crate::groups::classic::member::ClassicMemberProtocol;
use crate::groups::classic::sync::{ClassicSyncRequest, SyncGroupReply};

/// Converts a classic member's partitions from topic names to topic IDs. Skips deleted topics.
pub(super) fn by_id(topics: &[TopicIndexes], image: &MetadataImage) -> OwnedPartitions {
    let known = topics.iter().filter_map(|topic| Some((image.topic(&topic.topic)?.id, &topic.partitions)));
    known
        .flat_map(|(id, partitions)| {
            partitions.iter().map(move |index| TopicIdPartition { topic_id: id, partition: *index })
        })
        .collect()
}

/// Converts a JoinGroup request to the equivalent consumer heartbeat.
///
/// # Errors
/// The subscription cannot be decoded.
pub fn as_heartbeat(request: &ClassicJoinRequest, image: &MetadataImage) -> Result<ConsumerHeartbeat, DecodeError> {
    // Every protocol's metadata lists the same topics and partitions, so use the first.
    let metadata = request.protocols.first().map(|protocol| protocol.metadata.clone()).unwrap_or_default();
    let (_, subscription): (_, Subscription) = embedded::read(metadata)?;
    let name = request.group_instance_id.as_deref().unwrap_or(&request.client_id);

    Ok(ConsumerHeartbeat {
        group_id: request.group_id.clone(),
        member_id: match &*request.member_id {
            "" => join::member_id(name, request.new_member_id),
            id => id.to_owned(),
        },
        epoch: 0,
        instance_id: request.group_instance_id.clone(),
        rack_id: subscription.rack_id.map(String::from),
        rebalance_timeout_ms: join::rebalance_timeout(request.rebalance_timeout_ms, request.session_timeout_ms),
        topics: Some(subscription.topics.into_iter().map(String::from).collect()),
        topic_regex: Some(String::new()),
        assignor: None,
        owned_partitions: Some(by_id(&subscription.owned_partitions, image)),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        classic: Some(ClassicProtocolMetadata {
            session_timeout_ms: request.session_timeout_ms,
            protocols: request.protocols.clone(),
        }),
    })
}

/// Why a JoinGroup request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRejection {
    /// The error code.
    pub code: ErrorCode,
    /// The member ID to include in the response.
    pub member_id: String,
}

/// Handles JoinGroup. `heartbeat` must be the result of [`as_heartbeat`] for `request`.
///
/// # Errors
/// If the member may not join, or must retry with the member ID in the rejection.
pub fn join(
    change: &mut ConsumerGroupChange,
    request: &ClassicJoinRequest,
    heartbeat: &ConsumerHeartbeat,
    view: &TopicMetadataSnapshot,
    config: &ConsumerGroupConfig,
    now: Timestamp,
) -> Result<JoinGroupReply, JoinRejection> {
    let id = &heartbeat.member_id;
    let reject = |code| Err(JoinRejection { code, member_id: request.member_id.clone() });
    // A classic member may join a consumer group only if the migration policy allows at least one direction.
    let is_allowed = config.may_upgrade || config.may_downgrade;
    if !is_allowed || !supports(&change.group, id, &request.protocol_type, &request.protocols) {
        return reject(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    }

    let has_no_id = request.member_id.is_empty();
    if has_no_id && request.group_instance_id.is_none() && request.requires_known_member_id {
        return Err(JoinRejection { code: ErrorCode::MEMBER_ID_REQUIRED, member_id: id.clone() });
    }

    let predecessor = request.group_instance_id.as_deref().and_then(|instance| change.group.static_member(instance));
    let predecessor = predecessor.map(|(id, member)| (id.clone(), ConsumerGroupMember::clone(member)));
    // `holder` is the member that currently owns the instance ID. A restarted static member joins without a member ID
    // and replaces the holder.
    let previous = match predecessor {
        Some((holder, _)) if holder != *id && !has_no_id => return reject(ErrorCode::FENCED_INSTANCE_ID),
        Some((holder, member)) if holder != *id => take_over(change, &holder, member, id),
        None if request.group_instance_id.is_some() && !has_no_id => return reject(ErrorCode::UNKNOWN_MEMBER_ID),
        _ => match change.group.members.get(id) {
            Some(member) => ConsumerGroupMember::clone(member),
            None => {
                check_size(&change.group, config)
                    .map_err(|error| JoinRejection { code: error.code, member_id: request.member_id.clone() })?;
                ConsumerGroupMember::default()
            }
        },
    };

    let current = reconcile_member(change, heartbeat, &previous, view, config, now);
    Ok(JoinGroupReply {
        error: ErrorCode::NONE,
        generation_id: current.epoch,
        protocol_type: Some(CONSUMER_PROTOCOL_TYPE.to_owned()),
        protocol_name: request.protocols.first().map(|protocol| protocol.name.clone()),
        leader: String::new(),
        skip_assignment: false,
        member_id: id.clone(),
        members: Vec::new(),
    })
}

/// Returns whether a joining member shares a protocol with all other classic members. A common protocol is needed if
/// the group is downgraded to a classic group.
fn supports(group: &ConsumerGroup, member_id: &str, protocol_type: &str, protocols: &[ClassicMemberProtocol]) -> bool {
    let others = group.members.iter().filter(|(id, _)| *id != member_id);
    let others: Vec<&ClassicProtocolMetadata> =
        others.filter_map(|(_, member)| member.subscription.classic.as_ref()).collect();
    let is_known =
        |name: &str, other: &&ClassicProtocolMetadata| other.protocols.iter().any(|protocol| protocol.name == name);
    protocol_type == CONSUMER_PROTOCOL_TYPE
        && protocols.iter().any(|protocol| others.iter().all(|other| is_known(&protocol.name, other)))
}

/// Looks up the classic member that sent a request, and validates its instance ID and generation.
fn find<'a>(
    group: &'a ConsumerGroup,
    member_id: &str,
    instance_id: Option<&str>,
    generation_id: i32,
) -> Result<(&'a ConsumerGroupMember, &'a ClassicProtocolMetadata), ErrorCode> {
    if let Some(instance) = instance_id {
        match group.static_member(instance) {
            None => return Err(ErrorCode::UNKNOWN_MEMBER_ID),
            Some((holder, _)) if holder != member_id => return Err(ErrorCode::FENCED_INSTANCE_ID),
            Some(_) => {}
        }
    }
    let member = group.members.get(member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
    let classic = member.subscription.classic.as_ref().ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
    if generation_id != member.current.epoch {
        return Err(ErrorCode::ILLEGAL_GENERATION);
    }
    Ok((member, classic))
}

/// Handles SyncGroup.
pub fn sync(group: &ConsumerGroup, request: &ClassicSyncRequest, image: &MetadataImage) -> SyncGroupReply {
    let found = find(group, &request.member_id, request.group_instance_id.as_deref(), request.generation_id);
    let (member, classic) = match found {
        Ok(found) => found,
        Err(error) => return SyncGroupReply::error(error),
    };

    let protocol = classic.protocols.first();
    let name = protocol.map(|protocol| protocol.name.clone());
    let differs =
        |requested: &Option<String>, actual: Option<&str>| requested.is_some() && requested.as_deref() != actual;
    if differs(&request.protocol_type, Some(CONSUMER_PROTOCOL_TYPE)) || differs(&request.protocol_name, name.as_deref())
    {
        return SyncGroupReply::error(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    }

    // A member that must revoke partitions stays at its old epoch, and needs this response to find out which ones.
    if member.current.epoch < group.assignment_epoch && member.current.state != MemberReconciliationState::Unrevoked {
        return SyncGroupReply::error(ErrorCode::REBALANCE_IN_PROGRESS);
    }

    let name_of = |id| image.topic_by_id(id).map(|topic| topic.name.clone());
    SyncGroupReply {
        error: ErrorCode::NONE,
        protocol_type: Some(CONSUMER_PROTOCOL_TYPE.to_owned()),
        protocol_name: name,
        assignment: assignment(member, protocol, name_of),
    }
}

/// Encodes a member's assignment, using the same format version as its subscription.
pub(super) fn assignment(
    member: &ConsumerGroupMember,
    protocol: Option<&ClassicMemberProtocol>,
    name_of: impl Fn(strandline_common::ids::Uuid) -> Option<String>,
) -> Bytes {
    let version = protocol.and_then(|protocol| protocol.metadata.first_chunk()).map_or(0, |at| i16::from_be_bytes(*at));
    let topic = |(id, partitions): (_, BTreeSet<i32>)| {
        let topic = Str::from(name_of(id)?);
        Some(TopicIndexes { topic, partitions: partitions.into_iter().collect() })
    };
    let assigned_partitions = by_topic(&member.current).into_iter().filter_map(topic).collect();
    embedded::write(&Assignment { assigned_partitions, user_data: None }, version)
}

/// Handles Heartbeat, and returns the response's error code.
pub fn heartbeat(group: &ConsumerGroup, request: &HeartbeatRequest) -> ErrorCode {
    match find(group, &request.member_id, request.group_instance_id.as_deref(), request.generation_id) {
        Ok((member, _)) if must_rejoin(group, &request.member_id, member) => ErrorCode::REBALANCE_IN_PROGRESS,
        Ok(_) => ErrorCode::NONE,
        Err(error) => error,
    }
}

/// Returns whether a classic member must rejoin to continue reconciling its assignment.
pub fn must_rejoin(group: &ConsumerGroup, member_id: &str, member: &ConsumerGroupMember) -> bool {
    let are_free = || reconcile::next(group, member_id, member, None).state == MemberReconciliationState::Stable;
    // Computing the next assignment requires topic metadata, which the member's JoinGroup request supplies.
    let awaits_topics = || group.assignment_epoch < group.epoch && !target::knows_topics(group);
    member.current.epoch < group.assignment_epoch
        || awaits_topics()
        || match member.current.state {
            MemberReconciliationState::Unrevoked => true,
            MemberReconciliationState::Unreleased => are_free(),
            MemberReconciliationState::Stable | MemberReconciliationState::Unknown => false,
        }
}

/// Handles LeaveGroup. Administrators also use it to remove members of the consumer protocol.
pub fn leave(
    change: &mut ConsumerGroupChange,
    members: Vec<LeavingMember>,
    now: Timestamp,
) -> Vec<LeaveGroupMemberResult> {
    let mut results = Vec::with_capacity(members.len());
    for LeavingMember { member_id, group_instance_id, .. } in members {
        let holder = group_instance_id.as_deref().map(|instance| change.group.static_member(instance));
        let holder = holder.map(|found| found.map(|(id, _)| id.clone()));
        // `holder` is `None` if no instance ID was given, and `Some(None)` if no member has that instance ID. An empty
        // member ID selects whichever member has it.
        let leaving_id = match (holder, &*member_id) {
            (Some(None), _) | (None, "") => Err(ErrorCode::UNKNOWN_MEMBER_ID),
            (Some(Some(holder)), "") => Ok(holder),
            (Some(Some(holder)), id) if holder != id => Err(ErrorCode::FENCED_INSTANCE_ID),
            (_, id) if change.group.members.contains_key(id) => Ok(id.to_owned()),
            _ => Err(ErrorCode::UNKNOWN_MEMBER_ID),
        };

        if let Ok(id) = &leaving_id {
            change.remove(id, now);
        }
        results.push(LeaveGroupMemberResult {
            member_id,
            group_instance_id,
            error: leaving_id.err().unwrap_or(ErrorCode::NONE),
        });
    }
    results
}
