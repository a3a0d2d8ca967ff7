//! The records of `__consumer_offsets`, in the format of Apache Kafka 4.3.
//!
//! ```text
//! key    i16 type | the key's fields                type 0, 1: an offset (group, topic, partition)   2: a group (id)
//! value  i16 version | the value's fields           no value: the offset or group is deleted
//!
//! written   an offset: key type 1, value version 4, or 1 if the commit request set its expiry
//!           a group:   key type 2, value version 3
//! read      offset values 0-4, group values 0-4; consumer groups: `groups/consumer/records.rs`; share groups:
//!           `groups/share/records.rs`; streams groups: `groups/streams/records.rs`; other key types are skipped
//! ```
//!
//! Crash: these are ordinary records in an ordinary log, so each batch is atomic. The topic is compacted, so a key's
//! last record is its current state, and replaying all records in order restores the coordinator.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use strandline_common::ids::{Timestamp, Uuid};
use strandline_protocol::{DecodeError, EncodeError, Message, Str, message};

use super::groups::consumer::records::{self as consumer, ConsumerGroupRecord};
use super::groups::offsets::CommittedOffset;
use super::groups::share::records::{self as share, ShareGroupRecord};
use super::groups::streams::records::{self as streams, StreamsGroupRecord};
use crate::groups::encoding::TypedRecord;
use crate::machine::EncodedRecord;

message! {
    /// The key of an offset commit record.
    OffsetCommitKey (versions 0) {
        group: Str,
        topic: Str,
        partition: i32,
    }

    /// A committed offset.
    OffsetCommitValue (versions 0-4, flexible 4+) {
        offset: i64,
        leader_epoch: i32      [3+] ignorable = -1,
        metadata: Str,
        commit_timestamp: i64,
        expire_timestamp: i64  [1] ignorable = -1,
        topic_id: Uuid         [4+] tag 0 ignorable,
    }

    /// The key of a classic group record.
    GroupMetadataKey (versions 0) {
        group: Str,
    }

    /// A classic group.
    GroupMetadataValue (versions 0-4, flexible 4+) {
        protocol_type: Str,
        generation: i32,
        protocol: Option<Str>,
        leader: Option<Str>,
        current_state_timestamp: i64 [2+] ignorable = -1,
        members: Vec<MemberMetadata>,
    }

    /// A member of a classic group.
    MemberMetadata {
        member_id: Str,
        group_instance_id: Option<Str> [3+] ignorable,
        client_id: Str,
        client_host: Str,
        rebalance_timeout: i32         [1+] ignorable = -1,
        session_timeout: i32,
        subscription: Bytes,
        assignment: Bytes,
    }
}

const OFFSET_KEY_LEGACY: i16 = 0;
const OFFSET_KEY: i16 = 1;
const GROUP_KEY: i16 = 2;
const OFFSET_VALUE_VERSION: i16 = 4;
const EXPIRING_OFFSET_VALUE_VERSION: i16 = 1;
const GROUP_VALUE_VERSION: i16 = 3;

/// A record of `__consumer_offsets`.
#[derive(Debug, Clone, PartialEq)]
pub enum GroupRecord {
    /// An offset was committed or deleted.
    Offset {
        /// The group ID.
        group_id: String,
        /// The topic name.
        topic: String,
        /// The partition index.
        partition: i32,
        /// The committed offset, or `None` if it was deleted.
        value: Option<CommittedOffset>,
    },
    /// A classic group's state was stored or deleted.
    Group {
        /// The group ID.
        group_id: String,
        /// The group's state, or `None` if it was deleted.
        value: Option<ClassicGroupSnapshot>,
    },
    /// A consumer group changed.
    Consumer {
        /// The group ID.
        group_id: String,
        /// The change.
        record: ConsumerGroupRecord,
    },
    /// A share group changed.
    Share {
        /// The group ID.
        group_id: String,
        /// The change.
        record: ShareGroupRecord,
    },
    /// A streams group changed.
    Streams {
        /// The group ID.
        group_id: String,
        /// The change.
        record: StreamsGroupRecord,
    },
}

/// The stored state of a classic group.
#[derive(Debug, Clone, PartialEq)]
pub struct ClassicGroupSnapshot {
    /// The protocol type, or empty if the group has none.
    pub protocol_type: String,
    /// The generation.
    pub generation_id: i32,
    /// The selected protocol.
    pub protocol_name: Option<String>,
    /// The leader's member ID.
    pub leader_id: Option<String>,
    /// When the group entered its current state, or -1 if unknown.
    pub state_since: Timestamp,
    /// The group's members.
    pub members: Vec<ClassicMemberSnapshot>,
}

impl Default for ClassicGroupSnapshot {
    fn default() -> ClassicGroupSnapshot {
        ClassicGroupSnapshot {
            protocol_type: String::new(),
            generation_id: 0,
            protocol_name: None,
            leader_id: None,
            state_since: -1,
            members: Vec::new(),
        }
    }
}

/// The stored state of a classic group member.
#[derive(Debug, Clone, PartialEq)]
pub struct ClassicMemberSnapshot {
    /// The member ID.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
    /// How long a rebalance waits for this member, in milliseconds. -1 in version 0 records.
    pub rebalance_timeout_ms: i32,
    /// The session timeout, in milliseconds.
    pub session_timeout_ms: i32,
    /// The member's metadata for the selected protocol.
    pub subscription: Bytes,
    /// The member's assignment.
    pub assignment: Bytes,
}

/// The reason why a record cannot be decoded. During replay, the shard skips and counts such records.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum CoordinatorRecordError {
    /// The key is too short to contain its two-byte type.
    #[error("a record's key has {0} bytes: it must begin with a two-byte type")]
    ShortKey(usize),
    /// The value is too short to contain its two-byte version.
    #[error("a record's value has {0} bytes: it must begin with a two-byte version")]
    ShortValue(usize),
    /// The bytes do not match the format of their type and version.
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

impl GroupRecord {
    pub(super) fn offset(group_id: &str, topic: &str, partition: i32, value: Option<CommittedOffset>) -> GroupRecord {
        GroupRecord::Offset { group_id: group_id.to_owned(), topic: topic.to_owned(), partition, value }
    }

    pub(super) fn group(group_id: &str, value: ClassicGroupSnapshot) -> GroupRecord {
        GroupRecord::Group { group_id: group_id.to_owned(), value: Some(value) }
    }

    pub(super) fn group_tombstone(group_id: &str) -> GroupRecord {
        GroupRecord::Group { group_id: group_id.to_owned(), value: None }
    }

    /// Encodes the record's key and value.
    pub fn encode(&self) -> Result<EncodedRecord, EncodeError> {
        self.encode_with(consumer::MemberStateEncoding::Kafka)
    }

    /// Like [`GroupRecord::encode`], but with the given numbering for member states.
    pub(super) fn encode_with(&self, codes: consumer::MemberStateEncoding) -> Result<EncodedRecord, EncodeError> {
        match self {
            GroupRecord::Offset { group_id, topic, partition, value } => {
                let key = OffsetCommitKey { group: group_id.into(), topic: topic.into(), partition: *partition };
                let key = versioned(OFFSET_KEY, &key.to_bytes(0)?);
                Ok(EncodedRecord { key, value: value.as_ref().map(encode_offset).transpose()? })
            }
            GroupRecord::Group { group_id, value } => {
                let key = versioned(GROUP_KEY, &GroupMetadataKey { group: group_id.into() }.to_bytes(0)?);
                Ok(EncodedRecord { key, value: value.as_ref().map(encode_group).transpose()? })
            }
            GroupRecord::Consumer { group_id, record } => {
                let TypedRecord { kind, key, value } = consumer::encode(group_id, record, codes)?;
                Ok(EncodedRecord { key: versioned(kind, &key), value })
            }
            GroupRecord::Share { group_id, record } => {
                let TypedRecord { kind, key, value } = share::encode(group_id, record)?;
                Ok(EncodedRecord { key: versioned(kind, &key), value })
            }
            GroupRecord::Streams { group_id, record } => {
                let TypedRecord { kind, key, value } = streams::encode(group_id, record)?;
                Ok(EncodedRecord { key: versioned(kind, &key), value })
            }
        }
    }

    /// Decodes a record. Returns `None` if its key type is not supported.
    pub fn decode(mut key: Bytes, value: Option<Bytes>) -> Result<Option<GroupRecord>, CoordinatorRecordError> {
        let length = key.len();
        let kind = key.try_get_i16().map_err(|_| CoordinatorRecordError::ShortKey(length))?;

        match kind {
            OFFSET_KEY_LEGACY | OFFSET_KEY => {
                let key = OffsetCommitKey::from_bytes(key, 0)?;
                let value = value.map(decode_offset).transpose()?;
                Ok(Some(GroupRecord::Offset {
                    group_id: key.group.into(),
                    topic: key.topic.into(),
                    partition: key.partition,
                    value,
                }))
            }
            GROUP_KEY => {
                let key = GroupMetadataKey::from_bytes(key, 0)?;
                Ok(Some(GroupRecord::Group { group_id: key.group.into(), value: value.map(decode_group).transpose()? }))
            }
            kind if consumer::is_consumer_key(kind) => {
                let decoded = consumer::decode(kind, key, value)?;
                Ok(decoded.map(|(group_id, record)| GroupRecord::Consumer { group_id, record }))
            }
            kind if share::is_share_key(kind) => {
                let decoded = share::decode(kind, key, value)?;
                Ok(decoded.map(|(group_id, record)| GroupRecord::Share { group_id, record }))
            }
            kind => {
                let decoded = streams::decode(kind, key, value)?;
                Ok(decoded.map(|(group_id, record)| GroupRecord::Streams { group_id, record }))
            }
        }
    }
}

fn versioned(version: i16, body: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(2 + body.len());
    bytes.put_i16(version);
    bytes.put_slice(body);
    bytes.freeze()
}

fn version_of(value: &mut Bytes) -> Result<i16, CoordinatorRecordError> {
    let length = value.len();
    value.try_get_i16().map_err(|_| CoordinatorRecordError::ShortValue(length))
}

fn encode_offset(value: &CommittedOffset) -> Result<Bytes, EncodeError> {
    let version = if value.expire_timestamp.is_some() { EXPIRING_OFFSET_VALUE_VERSION } else { OFFSET_VALUE_VERSION };
    let message = OffsetCommitValue {
        offset: value.offset,
        leader_epoch: value.leader_epoch,
        metadata: value.metadata.as_str().into(),
        commit_timestamp: value.commit_timestamp,
        expire_timestamp: value.expire_timestamp.unwrap_or(-1),
        topic_id: value.topic_id,
    };
    Ok(versioned(version, &message.to_bytes(version)?))
}

fn decode_offset(mut value: Bytes) -> Result<CommittedOffset, CoordinatorRecordError> {
    let version = version_of(&mut value)?;
    let message = OffsetCommitValue::from_bytes(value, version)?;
    Ok(CommittedOffset {
        offset: message.offset,
        leader_epoch: message.leader_epoch,
        metadata: message.metadata.into(),
        commit_timestamp: message.commit_timestamp,
        expire_timestamp: (message.expire_timestamp != -1).then_some(message.expire_timestamp),
        topic_id: message.topic_id,
    })
}

fn encode_group(value: &ClassicGroupSnapshot) -> Result<Bytes, EncodeError> {
    let members = value.members.iter().map(|member| MemberMetadata {
        member_id: member.member_id.as_str().into(),
        group_instance_id: member.group_instance_id.as_deref().map(Str::from),
        client_id: member.client_id.as_str().into(),
        client_host: member.client_host.as_str().into(),
        rebalance_timeout: member.rebalance_timeout_ms,
        session_timeout: member.session_timeout_ms,
        subscription: member.subscription.clone(),
        assignment: member.assignment.clone(),
    });

    let message = GroupMetadataValue {
        protocol_type: value.protocol_type.as_str().into(),
        generation: value.generation_id,
        protocol: value.protocol_name.as_deref().map(Str::from),
        leader: value.leader_id.as_deref().map(Str::from),
        current_state_timestamp: value.state_since,
        members: members.collect(),
    };
    Ok(versioned(GROUP_VALUE_VERSION, &message.to_bytes(GROUP_VALUE_VERSION)?))
}

fn decode_group(mut value: Bytes) -> Result<ClassicGroupSnapshot, CoordinatorRecordError> {
    let version = version_of(&mut value)?;
    let message = GroupMetadataValue::from_bytes(value, version)?;

    // The record's bytes are slices of a memory-mapped segment. Copy them, so that they do not keep the segment mapped.
    let members = message.members.into_iter().map(|member| ClassicMemberSnapshot {
        member_id: member.member_id.into(),
        group_instance_id: member.group_instance_id.map(String::from),
        client_id: member.client_id.into(),
        client_host: member.client_host.into(),
        rebalance_timeout_ms: member.rebalance_timeout,
        session_timeout_ms: member.session_timeout,
        subscription: Bytes::copy_from_slice(&member.subscription),
        assignment: Bytes::copy_from_slice(&member.assignment),
    });

    Ok(ClassicGroupSnapshot {
        protocol_type: message.protocol_type.into(),
        generation_id: message.generation,
        protocol_name: message.protocol.map(String::from),
        leader_id: message.leader.map(String::from),
        state_since: message.current_state_timestamp,
        members: members.collect(),
    })
}
