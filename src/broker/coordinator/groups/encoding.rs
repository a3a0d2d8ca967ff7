//! Record encodings shared by consumer, share and streams groups: the keys, and the target assignment epoch. Only the
//! key type identifies which kind of group a record belongs to.

use bytes::Bytes;
use strandline_common::ids::Timestamp;
use strandline_protocol::{DecodeError, EncodeError, Message, Str, message};

message! {
    /// The key of a per-group record.
    GroupKey (versions 0) {
        group_id: Str,
    }

    /// The key of a per-member or per-regular-expression record.
    MemberKey (versions 0) {
        group_id: Str,
        member_id: Str,
    }

    /// The epoch of the target assignment.
    TargetValue (versions 0, flexible 0+) {
        assignment_epoch: i32,
        assignment_timestamp: i64 [0+] tag 0 ignorable,
    }
}

/// Encodes the key of a per-group record.
pub(super) fn group_key(group_id: &str) -> Result<Bytes, EncodeError> {
    GroupKey { group_id: group_id.into() }.to_bytes(0)
}

/// Encodes the key of a per-member record.
pub(super) fn member_key(group_id: &str, member_id: &str) -> Result<Bytes, EncodeError> {
    MemberKey { group_id: group_id.into(), member_id: member_id.into() }.to_bytes(0)
}

/// An encoded record whose key is not yet prefixed with its type.
#[derive(Debug)]
pub(crate) struct TypedRecord {
    pub(crate) kind: i16,
    pub(crate) key: Bytes,
    pub(crate) value: Option<Bytes>,
}

pub(super) struct KeyIds {
    pub(super) group_id: String,
    pub(super) member_id: String,
}

/// Decodes the group ID and member ID from a key. The member ID is empty unless `is_member_key` is set.
pub(super) fn decode_key_ids(key: Bytes, is_member_key: bool) -> Result<KeyIds, DecodeError> {
    if is_member_key {
        let key = MemberKey::from_bytes(key, 0)?;
        Ok(KeyIds { group_id: key.group_id.into(), member_id: key.member_id.into() })
    } else {
        let key = GroupKey::from_bytes(key, 0)?;
        Ok(KeyIds { group_id: key.group_id.into(), member_id: String::new() })
    }
}

/// Encodes a record's value.
pub(super) fn encode_value<M: Message>(value: Option<M>) -> Result<Option<Bytes>, EncodeError> {
    value.map(|value| value.to_bytes_with_version(0)).transpose()
}

/// Decodes a record's value.
pub(super) fn decode_value<M: Message>(value: Option<Bytes>) -> Result<Option<M>, DecodeError> {
    Ok(value.map(M::from_bytes_with_version).transpose()?.map(|(_, value)| value))
}

/// The version of a group's target assignment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TargetEpoch {
    /// The group epoch that the assignment was computed for.
    pub epoch: i32,
    /// When the assignment was computed.
    pub assigned_at: Timestamp,
}

/// The version of a consumer group or a share group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GroupEpoch {
    /// The group epoch.
    pub epoch: i32,
    /// The hash of the group's topics.
    pub metadata_hash: i64,
}

/// Encodes the epoch of a target assignment, and when it was computed.
pub(super) fn encode_target(value: Option<TargetEpoch>) -> Result<Option<Bytes>, EncodeError> {
    encode_value(
        value.map(|target| TargetValue { assignment_epoch: target.epoch, assignment_timestamp: target.assigned_at }),
    )
}

/// Decodes what [`encode_target`] returns.
pub(super) fn decode_target(value: Option<Bytes>) -> Result<Option<TargetEpoch>, DecodeError> {
    Ok(decode_value::<TargetValue>(value)?
        .map(|value| TargetEpoch { epoch: value.assignment_epoch, assigned_at: value.assignment_timestamp }))
}
