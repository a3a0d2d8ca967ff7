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

/// Decodes the group ID and member ID from a key. The member ID is empty unless `is_member_key` is set.
pub(super) fn decode_key_ids(key: Bytes, is_member_key: bool) -> Result<(String, String), DecodeError> {
    if is_member_key {
        let key = MemberKey::from_bytes(key, 0)?;
        Ok((key.group_id.into(), key.member_id.into()))
    } else {
        let key = GroupKey::from_bytes(key, 0)?;
        Ok((key.group_id.into(), String::new()))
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

/// Encodes the epoch of a target assignment, and when it was computed.
pub(super) fn encode_target(value: Option<(i32, Timestamp)>) -> Result<Option<Bytes>, EncodeError> {
    encode_value(
        value.map(|(assignment_epoch, assignment_timestamp)| TargetValue { assignment_epoch, assignment_timestamp }),
    )
}

/// Decodes what [`encode_target`] returns.
pub(super) fn decode_target(value: Option<Bytes>) -> Result<Option<(i32, Timestamp)>, DecodeError> {
    Ok(decode_value::<TargetValue>(value)?.map(|value| (value.assignment_epoch, value.assignment_timestamp)))
}
