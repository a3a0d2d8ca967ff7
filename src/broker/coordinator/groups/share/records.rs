//! The share group records in `__consumer_offsets`, in Apache Kafka's format.
//!
//! ```text
//! key    i16 type | group [, member]                       value  i16 0 | fields, flexible
//!
//! 10  member subscription and client details               13  member's target assignment
//! 11  group epoch and topic metadata hash                  14  member's current assignment
//! 12  target assignment epoch                              15  partitions that have state in the share coordinator
//! ```
//!
//! After compaction, any of these records may be a group's first. Deleting a group writes a tombstone for each key, in
//! this order of types: 14, 13, 12, 10, 15, 11.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use strandline_common::ids::Uuid;
use strandline_protocol::{DecodeError, EncodeError, Str, message};

use crate::groups::consumer::PartitionsByTopic;
use crate::groups::encoding::{
    GroupEpoch, KeyIds, TargetEpoch, TypedRecord, decode_key_ids, decode_target, decode_value, encode_target,
    encode_value, group_key, member_key,
};

message! {
    /// A member's subscription and client details.
    MemberValue (versions 0, flexible 0+) {
        rack_id: Option<Str>,
        client_id: Str,
        client_host: Str,
        subscribed_topic_names: Vec<Str>,
    }

    /// A group's epoch and topic metadata hash.
    GroupValue (versions 0, flexible 0+) {
        epoch: i32,
        metadata_hash: i64,
    }

    /// A member's target assignment.
    TargetMemberValue (versions 0, flexible 0+) {
        topic_partitions: Vec<TopicPartitions>,
    }

    /// A member's current assignment.
    CurrentValue (versions 0, flexible 0+) {
        member_epoch: i32,
        previous_member_epoch: i32,
        state: i8,
        assigned_partitions: Vec<TopicPartitions>,
    }

    /// Partitions of one topic.
    TopicPartitions {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }

    /// The partitions that have state in the share coordinator.
    StatesValue (versions 0, flexible 0+) {
        initializing_topics: Vec<NamedPartitions>,
        initialized_topics: Vec<NamedPartitions>,
        deleting_topics: Vec<NamedTopic>,
    }

    /// A topic's ID, name and partitions.
    NamedPartitions {
        topic_id: Uuid,
        topic_name: Str,
        partitions: Vec<i32>,
    }

    /// A topic.
    NamedTopic {
        topic_id: Uuid,
        topic_name: Str,
    }
}

const MEMBER: i16 = 10;
const GROUP: i16 = 11;
const TARGET: i16 = 12;
const TARGET_MEMBER: i16 = 13;
const CURRENT: i16 = 14;
const STATES: i16 = 15;

/// Kafka's code for a stable member, which is the only state that share group members have.
const STABLE: i8 = 0;

/// A change to a share group. A value of `None` is a tombstone.
#[derive(Debug, Clone, PartialEq)]
pub enum ShareGroupRecord {
    /// The group's epoch and the hash of its topics.
    Group(Option<GroupEpoch>),
    /// A member's subscription and client details.
    Member(String, Option<ShareMemberMetadata>),
    /// The epoch of the target assignment, and when it was computed.
    Target(Option<TargetEpoch>),
    /// A member's target assignment.
    TargetMember(String, Option<PartitionsByTopic>),
    /// A member's current assignment.
    Current(String, Option<ShareMemberAssignment>),
    /// The partitions that have state in the share coordinator.
    States(Option<ShareStatePartitionMetadata>),
}

/// A member's client details and subscription.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShareMemberMetadata {
    /// The client's `client.rack`.
    pub rack_id: Option<String>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
    /// The subscribed topics.
    pub topics: BTreeSet<String>,
}

/// A member's current assignment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShareMemberAssignment {
    /// The member epoch: the assignment epoch that the member has reached.
    pub epoch: i32,
    /// The previous member epoch.
    pub previous_epoch: i32,
    /// The assigned partitions.
    pub assigned: PartitionsByTopic,
}

/// Maps each topic ID to the topic's name and a set of its partitions.
pub type NamedTopicPartitions = BTreeMap<Uuid, (String, BTreeSet<i32>)>;

/// Tracks which partitions have state in the share coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShareStatePartitionMetadata {
    /// The partitions whose state is being initialized.
    pub initializing: NamedTopicPartitions,
    /// The partitions whose state exists.
    pub initialized: NamedTopicPartitions,
    /// The topics whose state is being deleted.
    pub deleting: BTreeMap<Uuid, String>,
}

impl ShareGroupRecord {
    /// Returns whether the record deletes its key.
    pub fn is_tombstone(&self) -> bool {
        matches!(
            self,
            ShareGroupRecord::Group(None)
                | ShareGroupRecord::Member(_, None)
                | ShareGroupRecord::Target(None)
                | ShareGroupRecord::TargetMember(_, None)
                | ShareGroupRecord::Current(_, None)
                | ShareGroupRecord::States(None)
        )
    }
}

/// Encodes a record as its key type, key and value.
pub(crate) fn encode(group_id: &str, record: &ShareGroupRecord) -> Result<TypedRecord, EncodeError> {
    let group = || group_key(group_id);
    let member = |id: &str| member_key(group_id, id);

    Ok(match record {
        ShareGroupRecord::Group(value) => {
            let value = value.map(|GroupEpoch { epoch, metadata_hash }| GroupValue { epoch, metadata_hash });
            TypedRecord { kind: GROUP, key: group()?, value: encode_value(value)? }
        }
        ShareGroupRecord::Member(id, value) => {
            let value = value.as_ref().map(|value| MemberValue {
                rack_id: value.rack_id.as_deref().map(Str::from),
                client_id: value.client_id.as_str().into(),
                client_host: value.client_host.as_str().into(),
                subscribed_topic_names: value.topics.iter().map(|topic| Str::from(topic.as_str())).collect(),
            });
            TypedRecord { kind: MEMBER, key: member(id)?, value: encode_value(value)? }
        }
        ShareGroupRecord::Target(value) => TypedRecord { kind: TARGET, key: group()?, value: encode_target(*value)? },
        ShareGroupRecord::TargetMember(id, value) => {
            let value = value.as_ref().map(|value| TargetMemberValue { topic_partitions: by_topic(value) });
            TypedRecord { kind: TARGET_MEMBER, key: member(id)?, value: encode_value(value)? }
        }
        ShareGroupRecord::Current(id, value) => {
            let value = value.as_ref().map(|value| CurrentValue {
                member_epoch: value.epoch,
                previous_member_epoch: value.previous_epoch,
                state: STABLE,
                assigned_partitions: by_topic(&value.assigned),
            });
            TypedRecord { kind: CURRENT, key: member(id)?, value: encode_value(value)? }
        }
        ShareGroupRecord::States(value) => {
            let value = value.as_ref().map(|value| StatesValue {
                initializing_topics: to_wire_partitions(&value.initializing),
                initialized_topics: to_wire_partitions(&value.initialized),
                deleting_topics: value
                    .deleting
                    .iter()
                    .map(|(id, name)| NamedTopic { topic_id: *id, topic_name: name.as_str().into() })
                    .collect(),
            });
            TypedRecord { kind: STATES, key: group()?, value: encode_value(value)? }
        }
    })
}

/// Returns whether a key of type `kind` belongs to a share group.
pub(crate) fn is_share_key(kind: i16) -> bool {
    (MEMBER..=STATES).contains(&kind)
}

/// Decodes a record whose key type is `kind`. Returns the group ID and the record, or `None` if it is not a share group
/// record.
pub(crate) fn decode(
    kind: i16,
    key: Bytes,
    value: Option<Bytes>,
) -> Result<Option<(String, ShareGroupRecord)>, DecodeError> {
    let is_member_key = matches!(kind, MEMBER | TARGET_MEMBER | CURRENT);
    if !is_member_key && !matches!(kind, GROUP | TARGET | STATES) {
        return Ok(None);
    }

    let KeyIds { group_id, member_id: id } = decode_key_ids(key, is_member_key)?;
    let record = match kind {
        GROUP => ShareGroupRecord::Group(
            decode_value::<GroupValue>(value)?
                .map(|value| GroupEpoch { epoch: value.epoch, metadata_hash: value.metadata_hash }),
        ),
        TARGET => ShareGroupRecord::Target(decode_target(value)?),
        MEMBER => {
            let member = decode_value::<MemberValue>(value)?.map(|value| ShareMemberMetadata {
                rack_id: value.rack_id.map(String::from),
                client_id: value.client_id.into(),
                client_host: value.client_host.into(),
                topics: value.subscribed_topic_names.into_iter().map(String::from).collect(),
            });
            ShareGroupRecord::Member(id, member)
        }
        TARGET_MEMBER => {
            let target = decode_value::<TargetMemberValue>(value)?.map(|value| partitions(value.topic_partitions));
            ShareGroupRecord::TargetMember(id, target)
        }
        CURRENT => {
            let current = decode_value::<CurrentValue>(value)?.map(|value| ShareMemberAssignment {
                epoch: value.member_epoch,
                previous_epoch: value.previous_member_epoch,
                assigned: partitions(value.assigned_partitions),
            });
            ShareGroupRecord::Current(id, current)
        }
        _ => {
            let states = decode_value::<StatesValue>(value)?.map(|value| ShareStatePartitionMetadata {
                initializing: from_wire_partitions(value.initializing_topics),
                initialized: from_wire_partitions(value.initialized_topics),
                deleting: value
                    .deleting_topics
                    .into_iter()
                    .map(|topic| (topic.topic_id, topic.topic_name.into()))
                    .collect(),
            });
            ShareGroupRecord::States(states)
        }
    };

    Ok(Some((group_id, record)))
}

fn by_topic(partitions: &PartitionsByTopic) -> Vec<TopicPartitions> {
    let topic = |(topic_id, partitions): (&Uuid, &BTreeSet<i32>)| TopicPartitions {
        topic_id: *topic_id,
        partitions: partitions.iter().copied().collect(),
    };
    partitions.iter().map(topic).collect()
}

fn partitions(topics: Vec<TopicPartitions>) -> PartitionsByTopic {
    topics.into_iter().map(|topic| (topic.topic_id, topic.partitions.into_iter().collect())).collect()
}

fn to_wire_partitions(topics: &NamedTopicPartitions) -> Vec<NamedPartitions> {
    let topic = |(topic_id, (name, partitions)): (&Uuid, &(String, BTreeSet<i32>))| NamedPartitions {
        topic_id: *topic_id,
        topic_name: name.as_str().into(),
        partitions: partitions.iter().copied().collect(),
    };
    topics.iter().map(topic).collect()
}

fn from_wire_partitions(topics: Vec<NamedPartitions>) -> NamedTopicPartitions {
    let topic = |topic: NamedPartitions| {
        (topic.topic_id, (String::from(topic.topic_name), topic.partitions.into_iter().collect()))
    };
    topics.into_iter().map(topic).collect()
}
