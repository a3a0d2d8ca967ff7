//! The consumer group records in `__consumer_offsets`, in Apache Kafka's format.
//!
//! ```text
//! key    i16 type | group [, member or expression]         value  i16 0 | fields, flexible
//!
//!  3  group epoch and topic metadata hash                   6  target assignment epoch
//!  5  member subscription and client details                7  member's target assignment
//! 16  regular expression and matching topics                8  member's current assignment
//! ```
//!
//! After compaction, any of these records may be a group's first. Deleting a group writes a tombstone for each key, in
//! this order of types: 8, 7, 6, 5, 16, 3.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use strandline_common::ids::{Timestamp, TopicIdPartition, Uuid};
use strandline_protocol::{DecodeError, EncodeError, Str, message};

use super::PartitionsByTopic;
use crate::groups::classic::member::ClassicMemberProtocol;
use crate::groups::encoding::{
    GroupEpoch, KeyIds, TargetEpoch, TypedRecord, decode_key_ids, decode_target, decode_value, encode_target,
    encode_value, group_key, member_key,
};

message! {
    /// A group's epoch and topic metadata hash.
    GroupValue (versions 0, flexible 0+) {
        epoch: i32,
        metadata_hash: i64 [0+] tag 0,
    }

    /// A member's subscription and client details.
    MemberValue (versions 0, flexible 0+) {
        instance_id: Option<Str>,
        rack_id: Option<Str>,
        client_id: Str,
        client_host: Str,
        subscribed_topic_names: Vec<Str>,
        subscribed_topic_regex: Option<Str>,
        rebalance_timeout_ms: i32 = -1,
        server_assignor: Option<Str>,
        classic_member_metadata: Option<ClassicMemberValue> [0+] tag 0,
    }

    /// Additional metadata of a classic protocol member.
    ClassicMemberValue {
        session_timeout_ms: i32,
        supported_protocols: Vec<ClassicProtocolValue>,
    }

    /// A protocol that the member supports.
    ClassicProtocolValue {
        name: Str,
        metadata: Bytes,
    }

    /// A member's target assignment.
    TargetMemberValue (versions 0, flexible 0+) {
        topic_partitions: Vec<TargetPartitions>,
    }

    /// Partitions of one topic.
    TargetPartitions {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }

    /// A member's current assignment.
    CurrentValue (versions 0, flexible 0+) {
        member_epoch: i32,
        previous_member_epoch: i32,
        state: i8,
        assigned_partitions: Vec<CurrentPartitions>,
        partitions_pending_revocation: Vec<CurrentPartitions>,
    }

    /// The partitions of one topic, with the epoch at which each was assigned to the member.
    CurrentPartitions {
        topic_id: Uuid,
        partitions: Vec<i32>,
        assignment_epochs: Option<Vec<i32>> [0+] tag 0,
    }

    /// The topics that match a regular expression.
    ExpressionValue (versions 0, flexible 0+) {
        topics: Vec<Str>,
        version: i64,
        timestamp: i64,
    }
}

const GROUP: i16 = 3;
const MEMBER: i16 = 5;
const TARGET: i16 = 6;
const TARGET_MEMBER: i16 = 7;
const CURRENT: i16 = 8;
const EXPRESSION: i16 = 16;

/// A change to a consumer group. A value of `None` is a tombstone.
#[derive(Debug, Clone, PartialEq)]
pub enum ConsumerGroupRecord {
    /// The group's epoch and the hash of its topics.
    Group(Option<GroupEpoch>),
    /// A member's subscription and client details.
    Member(String, Option<ConsumerMemberMetadata>),
    /// The epoch of the target assignment, and when it was computed.
    Target(Option<TargetEpoch>),
    /// A member's target assignment.
    TargetMember(String, Option<PartitionsByTopic>),
    /// A member's current assignment.
    Current(String, Option<ConsumerMemberAssignment>),
    /// A regular expression and the topics that match it.
    Expression(String, Option<ResolvedTopicRegex>),
}

impl ConsumerGroupRecord {
    /// Returns whether the record deletes its key.
    pub fn is_tombstone(&self) -> bool {
        matches!(
            self,
            ConsumerGroupRecord::Group(None)
                | ConsumerGroupRecord::Member(_, None)
                | ConsumerGroupRecord::Target(None)
                | ConsumerGroupRecord::TargetMember(_, None)
                | ConsumerGroupRecord::Current(_, None)
                | ConsumerGroupRecord::Expression(_, None)
        )
    }
}

/// A member's client details and subscription.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsumerMemberMetadata {
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The client's `client.rack`.
    pub rack_id: Option<String>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
    /// The subscribed topics.
    pub topics: BTreeSet<String>,
    /// The subscribed regular expression.
    pub topic_regex: Option<String>,
    /// How long the member may take to revoke partitions.
    pub rebalance_timeout_ms: i32,
    /// The member's preferred assignor.
    pub assignor: Option<String>,
    /// Additional metadata of a classic protocol member. `None` for other members.
    pub classic: Option<ClassicProtocolMetadata>,
}

/// Additional metadata of a member that uses the classic protocol.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClassicProtocolMetadata {
    /// The member's session timeout.
    pub session_timeout_ms: i32,
    /// The protocols that the member supports, in order of preference.
    pub protocols: Vec<ClassicMemberProtocol>,
}

/// A member's current assignment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsumerMemberAssignment {
    /// The member epoch: the assignment epoch that the member has reached.
    pub epoch: i32,
    /// The previous member epoch.
    pub previous_epoch: i32,
    /// The member's reconciliation state.
    pub state: MemberReconciliationState,
    /// The partitions that the member may use, with the epoch at which each was assigned.
    pub assigned: BTreeMap<TopicIdPartition, i32>,
    /// The partitions that the member must revoke.
    pub revoked: BTreeMap<TopicIdPartition, i32>,
}

/// A member's progress towards its target assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MemberReconciliationState {
    /// The member has reached its target assignment.
    #[default]
    Stable,
    /// The member must revoke partitions.
    Unrevoked,
    /// The member is waiting for other members to release partitions.
    Unreleased,
    /// A state written by a newer version of Apache Kafka.
    Unknown,
}

/// The topics that match a regular expression.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ResolvedTopicRegex {
    /// The matching topic names.
    pub topics: BTreeSet<String>,
    /// When the expression was resolved.
    pub resolved_at: Timestamp,
}

/// The numbering used to store a member's reconciliation state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberStateEncoding {
    Kafka = 0,
    /// The numbering of early Strandline releases, which starts at 1. Those releases would misread Kafka's code for
    /// `Unrevoked` as `Stable`.
    FromOne = 1,
}

impl MemberReconciliationState {
    fn code(self, codes: MemberStateEncoding) -> i8 {
        match self {
            MemberReconciliationState::Stable => codes as i8,
            MemberReconciliationState::Unrevoked => codes as i8 + 1,
            MemberReconciliationState::Unreleased => codes as i8 + 2,
            MemberReconciliationState::Unknown => 127,
        }
    }

    /// Decodes a stored state. Early releases numbered the states from 1, so a code can be ambiguous. `has_revoked`
    /// resolves this, because only an `Unrevoked` member has partitions pending revocation.
    fn from_code(code: i8, has_revoked: bool) -> MemberReconciliationState {
        match code {
            0..=3 if has_revoked => MemberReconciliationState::Unrevoked,
            0 | 1 => MemberReconciliationState::Stable,
            2 | 3 => MemberReconciliationState::Unreleased,
            _ => MemberReconciliationState::Unknown,
        }
    }
}

/// Returns whether records with this key type belong to consumer groups.
pub(crate) fn is_consumer_key(kind: i16) -> bool {
    matches!(kind, GROUP | MEMBER | TARGET | TARGET_MEMBER | CURRENT | EXPRESSION)
}

/// Encodes a record as its key type, key and value.
pub(crate) fn encode(
    group_id: &str,
    record: &ConsumerGroupRecord,
    codes: MemberStateEncoding,
) -> Result<TypedRecord, EncodeError> {
    let group = || group_key(group_id);
    let part = |id: &str| member_key(group_id, id);

    Ok(match record {
        ConsumerGroupRecord::Group(value) => {
            let value = value.map(|GroupEpoch { epoch, metadata_hash }| GroupValue { epoch, metadata_hash });
            TypedRecord { kind: GROUP, key: group()?, value: encode_value(value)? }
        }
        ConsumerGroupRecord::Member(member, value) => {
            TypedRecord { kind: MEMBER, key: part(member)?, value: encode_value(value.as_ref().map(member_value))? }
        }
        ConsumerGroupRecord::Target(value) => {
            TypedRecord { kind: TARGET, key: group()?, value: encode_target(*value)? }
        }
        ConsumerGroupRecord::TargetMember(member, value) => {
            let topic = |(id, partitions): (&Uuid, &BTreeSet<i32>)| TargetPartitions {
                topic_id: *id,
                partitions: partitions.iter().copied().collect(),
            };
            let value =
                value.as_ref().map(|value| TargetMemberValue { topic_partitions: value.iter().map(topic).collect() });
            TypedRecord { kind: TARGET_MEMBER, key: part(member)?, value: encode_value(value)? }
        }
        ConsumerGroupRecord::Current(member, value) => {
            let value = value.as_ref().map(|value| CurrentValue {
                member_epoch: value.epoch,
                previous_member_epoch: value.previous_epoch,
                state: value.state.code(codes),
                assigned_partitions: by_topic(&value.assigned),
                partitions_pending_revocation: by_topic(&value.revoked),
            });
            TypedRecord { kind: CURRENT, key: part(member)?, value: encode_value(value)? }
        }
        ConsumerGroupRecord::Expression(expression, value) => {
            let value = value.as_ref().map(|value| ExpressionValue {
                topics: value.topics.iter().map(|topic| Str::from(topic.as_str())).collect(),
                version: 0,
                timestamp: value.resolved_at,
            });
            TypedRecord { kind: EXPRESSION, key: part(expression)?, value: encode_value(value)? }
        }
    })
}

/// Decodes a record whose key type is `kind`. Returns the group ID and the record, or `None` if it is not a consumer
/// group record.
pub(crate) fn decode(
    kind: i16,
    key: Bytes,
    value: Option<Bytes>,
) -> Result<Option<(String, ConsumerGroupRecord)>, DecodeError> {
    if !is_consumer_key(kind) {
        return Ok(None);
    }

    let KeyIds { group_id, member_id: id } = decode_key_ids(key, !matches!(kind, GROUP | TARGET))?;
    let record = match kind {
        GROUP => ConsumerGroupRecord::Group(
            decode_value::<GroupValue>(value)?
                .map(|value| GroupEpoch { epoch: value.epoch, metadata_hash: value.metadata_hash }),
        ),
        TARGET => ConsumerGroupRecord::Target(decode_target(value)?),
        MEMBER => ConsumerGroupRecord::Member(id, decode_value::<MemberValue>(value)?.map(subscription)),
        TARGET_MEMBER => {
            let topics = decode_value::<TargetMemberValue>(value)?.map(|value| {
                let topics = value.topic_partitions.into_iter();
                topics.map(|topic| (topic.topic_id, topic.partitions.into_iter().collect())).collect()
            });
            ConsumerGroupRecord::TargetMember(id, topics)
        }
        CURRENT => {
            let current = decode_value::<CurrentValue>(value)?.map(|value| ConsumerMemberAssignment {
                epoch: value.member_epoch,
                previous_epoch: value.previous_member_epoch,
                state: MemberReconciliationState::from_code(
                    value.state,
                    !value.partitions_pending_revocation.is_empty(),
                ),
                assigned: with_epochs(&value.assigned_partitions, value.member_epoch),
                revoked: with_epochs(&value.partitions_pending_revocation, value.member_epoch),
            });
            ConsumerGroupRecord::Current(id, current)
        }
        _ => {
            let matches = decode_value::<ExpressionValue>(value)?.map(|value| ResolvedTopicRegex {
                topics: value.topics.into_iter().map(String::from).collect(),
                resolved_at: value.timestamp,
            });
            ConsumerGroupRecord::Expression(id, matches)
        }
    };

    Ok(Some((group_id, record)))
}

fn member_value(value: &ConsumerMemberMetadata) -> MemberValue {
    let classic_member_metadata = value.classic.as_ref().map(|member| {
        let protocols = member.protocols.iter().map(|protocol| ClassicProtocolValue {
            name: protocol.name.as_str().into(),
            metadata: protocol.metadata.clone(),
        });
        ClassicMemberValue { session_timeout_ms: member.session_timeout_ms, supported_protocols: protocols.collect() }
    });

    let text = |text: &Option<String>| text.as_deref().map(Str::from);
    MemberValue {
        instance_id: text(&value.instance_id),
        rack_id: text(&value.rack_id),
        client_id: value.client_id.as_str().into(),
        client_host: value.client_host.as_str().into(),
        subscribed_topic_names: value.topics.iter().map(|topic| Str::from(topic.as_str())).collect(),
        subscribed_topic_regex: text(&value.topic_regex),
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        server_assignor: text(&value.assignor),
        classic_member_metadata,
    }
}

fn subscription(value: MemberValue) -> ConsumerMemberMetadata {
    let classic = value.classic_member_metadata.map(|member| {
        let protocols = member
            .supported_protocols
            .into_iter()
            .map(|protocol| ClassicMemberProtocol { name: protocol.name.into(), metadata: protocol.metadata });
        ClassicProtocolMetadata { session_timeout_ms: member.session_timeout_ms, protocols: protocols.collect() }
    });

    ConsumerMemberMetadata {
        instance_id: value.instance_id.map(String::from),
        rack_id: value.rack_id.map(String::from),
        client_id: value.client_id.into(),
        client_host: value.client_host.into(),
        topics: value.subscribed_topic_names.into_iter().map(String::from).collect(),
        topic_regex: value.subscribed_topic_regex.map(String::from),
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        assignor: value.server_assignor.map(String::from),
        classic,
    }
}

/// Groups partitions and their assignment epochs by topic. The map's order keeps each topic's partitions adjacent.
fn by_topic(partitions: &BTreeMap<TopicIdPartition, i32>) -> Vec<CurrentPartitions> {
    let mut topics: Vec<CurrentPartitions> = Vec::new();
    for (TopicIdPartition { topic_id, partition }, epoch) in partitions {
        if topics.last().is_none_or(|last| last.topic_id != *topic_id) {
            topics.push(CurrentPartitions {
                topic_id: *topic_id,
                partitions: Vec::new(),
                assignment_epochs: Some(Vec::new()),
            });
        }
        if let Some(last) = topics.last_mut() {
            last.partitions.push(*partition);
            last.assignment_epochs.get_or_insert_default().push(*epoch);
        }
    }
    topics
}

/// Returns each partition with its assignment epoch. Older records have no assignment epochs, and default to
/// `member_epoch`.
fn with_epochs(topics: &[CurrentPartitions], member_epoch: i32) -> BTreeMap<TopicIdPartition, i32> {
    let partitions = topics.iter().flat_map(|topic| {
        let epochs = topic.assignment_epochs.as_deref().unwrap_or_default();
        let partitions = topic.partitions.iter().enumerate();
        partitions.map(|(at, index)| {
            (
                TopicIdPartition { topic_id: topic.topic_id, partition: *index },
                epochs.get(at).copied().unwrap_or(member_epoch),
            )
        })
    });
    partitions.collect()
}

#[cfg(test)]
mod tests {
    use strandline_protocol::Message;

    use super::*;

    #[test]
    fn member_state_round_trips_in_kafka_and_legacy_encodings() {
        let partitions = BTreeMap::from([(TopicIdPartition { topic_id: Uuid::random(), partition: 0 }, 3)]);
        let earlier = [
            (MemberReconciliationState::Stable, 1),
            (MemberReconciliationState::Unrevoked, 2),
            (MemberReconciliationState::Unreleased, 3),
        ];
        for (kafka_code, (state, earlier)) in (0..).zip(earlier) {
            let revoked =
                if state == MemberReconciliationState::Unrevoked { partitions.clone() } else { BTreeMap::new() };
            let current =
                ConsumerMemberAssignment { epoch: 3, previous_epoch: 2, state, assigned: partitions.clone(), revoked };
            let record = ConsumerGroupRecord::Current("m".to_owned(), Some(current));
            for (codes, code) in [(MemberStateEncoding::Kafka, kafka_code), (MemberStateEncoding::FromOne, earlier)] {
                let TypedRecord { kind, key, value } = encode("g", &record, codes).unwrap();
                assert_eq!(CurrentValue::from_bytes_with_version(value.clone().unwrap()).unwrap().1.state, code);
                assert_eq!(decode(kind, key, value).unwrap(), Some(("g".to_owned(), record.clone())));
            }
        }
    }
}
