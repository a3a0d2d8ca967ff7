//! ShareGroupHeartbeat: the request with which members join, report changes, receive assignments and leave.
//!
//! Rules
//! - Member epoch 0 joins the group, and requires at least one topic. An existing member keeps its state.
//! - The member's current epoch is accepted. So is its previous epoch, because the last response may have been lost.
//!   Any other epoch gets FENCED_MEMBER_EPOCH, and the member must rejoin.
//! - Epoch -1 leaves the group.
//! - A null field means that the value is unchanged.
//! - The response's assignment is null if unchanged, unless the member is joining or sent its topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use strandline_common::ids::Timestamp;
use strandline_config::{ConfigValues, share};
use strandline_metadata::MetadataImage;
use strandline_metadata::image::ResourceConfigMap;
use strandline_protocol::ErrorCode;

use super::group::{ShareGroup, ShareGroupChange};
use super::records::{ShareGroupRecord, ShareMemberMetadata};
use crate::groups::consumer::PartitionsByTopic;
use crate::groups::consumer::group::SubscribedTopic;
use crate::groups::consumer::heartbeat::HeartbeatError;
use crate::groups::consumer::target::metadata_hash;
use crate::groups::timeouts::GroupTimeouts;

/// The epoch with which a member leaves.
const LEAVE_GROUP_EPOCH: i32 = -1;

/// The share group settings that the group coordinator uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareGroupConfig {
    /// The session timeout, the heartbeat interval and the assignment interval.
    pub timeouts: GroupTimeouts,
    /// group.share.max.size
    pub max_size: usize,
}

impl ShareGroupConfig {
    /// Reads the settings from a broker's configuration.
    pub fn new(values: &ConfigValues) -> ShareGroupConfig {
        let max_size = usize::try_from(values.get(share::MAX_SIZE)).unwrap_or(usize::MAX);
        ShareGroupConfig { timeouts: GroupTimeouts::new(values, share::GROUP_TIMES), max_size }
    }

    /// Returns the configuration with a group's own overrides applied.
    pub fn with_overrides(&self, overrides: &ResourceConfigMap) -> ShareGroupConfig {
        ShareGroupConfig { timeouts: self.timeouts.with_overrides(overrides), max_size: self.max_size }
    }
}

/// A ShareGroupHeartbeat request. `None` means that the value is unchanged.
#[derive(Debug, Clone, Default)]
pub struct ShareHeartbeat {
    /// The group ID.
    pub group_id: String,
    /// The member ID.
    pub member_id: String,
    /// The member's epoch: 0 to join, and -1 to leave.
    pub epoch: i32,
    /// The client's `client.rack`.
    pub rack_id: Option<String>,
    /// The subscribed topics.
    pub topics: Option<BTreeSet<String>>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
}

/// The response to a heartbeat.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareHeartbeatReply {
    /// The member's epoch, or -1 if it is leaving.
    pub epoch: i32,
    /// The time until the next heartbeat is due.
    pub interval_ms: i64,
    /// All partitions assigned to the member, or `None` if they are unchanged.
    pub assignment: Option<PartitionsByTopic>,
}

/// The result of a heartbeat.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareHeartbeatResult(pub Result<ShareHeartbeatReply, HeartbeatError>);

/// The ID and partition count of each topic that a heartbeat may need, as of its arrival. `None` if the topic does not
/// exist.
pub type TopicPartitionCounts = BTreeMap<String, Option<SubscribedTopic>>;

/// Looks up the IDs and partition counts of the named topics.
pub fn look_up_topics<'a>(image: &MetadataImage, names: impl Iterator<Item = &'a str>) -> TopicPartitionCounts {
    let topic = |name: &str| {
        let topic = image.topic(name)?;
        Some(SubscribedTopic { id: topic.id, partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX) })
    };
    names.map(|name| (name.to_owned(), topic(name))).collect()
}

/// Handles a heartbeat.
///
/// # Errors
/// The error for the client. The caller must then discard `change`.
pub fn heartbeat(
    change: &mut ShareGroupChange,
    request: &ShareHeartbeat,
    partition_counts: &TopicPartitionCounts,
    config: &ShareGroupConfig,
    now: Timestamp,
) -> Result<ShareHeartbeatReply, HeartbeatError> {
    check(request)?;

    let id = &request.member_id;
    let previous = change.group.members.get(id).cloned();
    let interval_ms = config.timeouts.heartbeat_ms;
    match &previous {
        None if request.epoch != 0 => {
            let reason = format!("Member {id} is not a member of group {}.", request.group_id);
            return Err(HeartbeatError::new(ErrorCode::UNKNOWN_MEMBER_ID, reason));
        }
        None if change.group.members.len() >= config.max_size => {
            let reason = format!("The share group has reached its maximum capacity of {} members.", config.max_size);
            return Err(HeartbeatError::new(ErrorCode::GROUP_MAX_SIZE_REACHED, reason));
        }
        Some(_) if request.epoch == LEAVE_GROUP_EPOCH => {
            change.remove(id);
            change.assign(config.timeouts.assignment_ms, now);
            return Ok(ShareHeartbeatReply { epoch: LEAVE_GROUP_EPOCH, interval_ms, assignment: None });
        }
        // Epoch 0 is a rejoin, and the previous epoch means that the member missed the last response.
        Some(member) if ![0, member.current.epoch, member.current.previous_epoch].contains(&request.epoch) => {
            let reason = format!(
                "The share group member has epoch {} and the one known by the group coordinator is {}. The member must \
                 rejoin.",
                request.epoch, member.current.epoch
            );
            return Err(HeartbeatError::new(ErrorCode::FENCED_MEMBER_EPOCH, reason));
        }
        _ => {}
    }

    let previous = previous.map(|member| (*member).clone()).unwrap_or_default();
    let old = &previous.metadata;
    let new = ShareMemberMetadata {
        rack_id: request.rack_id.clone().or_else(|| old.rack_id.clone()),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics: request.topics.clone().unwrap_or_else(|| old.topics.clone()),
    };

    let is_new = !change.group.members.contains_key(id);
    let affects_assignment = is_new || new.topics != old.topics;
    if is_new || new != *old {
        change.write(ShareGroupRecord::Member(id.clone(), Some(new)));
    }

    refresh_topics(change, partition_counts, affects_assignment);
    change.assign(config.timeouts.assignment_ms, now);
    change.reconcile_member(id);

    let current = change.group.members.get(id).map(|member| member.current.clone()).unwrap_or_default();
    let sends_assignment =
        request.epoch == 0 || request.topics.is_some() || current.assigned != previous.current.assigned;
    Ok(ShareHeartbeatReply {
        epoch: current.epoch,
        interval_ms,
        assignment: sends_assignment.then_some(current.assigned),
    })
}

/// Builds the delayed response for a member that was waiting for its share state to be initialized.
pub fn deferred_heartbeat_reply(group: &ShareGroup, member_id: &str, config: &ShareGroupConfig) -> ShareHeartbeatReply {
    let current = group.members.get(member_id).map(|member| member.current.clone()).unwrap_or_default();
    let interval_ms = config.timeouts.heartbeat_ms;
    ShareHeartbeatReply { epoch: current.epoch, interval_ms, assignment: Some(current.assigned) }
}

/// Updates the group's topic metadata, and bumps the group epoch if the metadata changed or `affects_assignment` is
/// set. Partitions without share state are marked for initialization.
fn refresh_topics(change: &mut ShareGroupChange, sizes: &TopicPartitionCounts, affects_assignment: bool) {
    let names = change.group.subscribed_topics();
    // A subscription may have changed after the topics were looked up. The next heartbeat then repeats the lookup.
    if names.iter().all(|name| sizes.contains_key(*name)) {
        let topics = names.iter().filter_map(|name| Some(((*name).to_owned(), sizes.get(*name).copied()??)));
        change.group.topics = Arc::new(topics.collect());
    }

    change.create_missing_states();
    if affects_assignment || metadata_hash(&change.group.topics) != change.group.metadata_hash {
        change.begin_epoch();
    }
}

/// Validates the fields of a request.
fn check(request: &ShareHeartbeat) -> Result<(), HeartbeatError> {
    let invalid = |reason: &str| Err(HeartbeatError::new(ErrorCode::INVALID_REQUEST, reason));
    if request.group_id.trim().is_empty() {
        return invalid("GroupId can't be empty.");
    }
    if request.member_id.trim().is_empty() {
        return invalid("MemberId can't be empty.");
    }
    // Kafka's own member IDs have 22 characters, and other clients' IDs have 36.
    if request.member_id.len() > 36 {
        return invalid("Invalid member id in the request.");
    }
    if request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) {
        return invalid("RackId can't be empty.");
    }

    if request.epoch == 0 && request.topics.as_ref().is_none_or(BTreeSet::is_empty) {
        return invalid("SubscribedTopicNames must be set in first request.");
    }
    if request.epoch < LEAVE_GROUP_EPOCH {
        return invalid("MemberEpoch is invalid: it must be at least -1.");
    }
    Ok(())
}
