//! The records of `__share_group_state`, in the format of Apache Kafka 4.4.
//!
//! ```text
//! key    i16 type | group | topic id | partition       type 0: snapshot       type 1: incremental update
//! value  i16 0 | fields, flexible                      a type 0 key without a value is a tombstone
//! ```
//!
//! The topic is not compacted. Instead, the coordinator periodically snapshots all states, and deletes the log before
//! the snapshots.
//!
//! Crash: a state is rebuilt from its last snapshot and all later updates. Each record is written atomically.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp, Uuid};
use strandline_common::runs::OffsetRun;
use strandline_protocol::{EncodeError, Message, Str, message};

use super::SharePartitionKey;
use super::states::{DeliveryState, ShareRecordState, ShareStateBatch};
use crate::machine::EncodedRecord;
use crate::records::CoordinatorRecordError;

message! {
    /// The key of a share partition's state.
    StateKey (versions 0) {
        group_id: Str,
        topic_id: Uuid,
        partition: i32,
    }

    /// A full snapshot of a share partition's state.
    SnapshotValue (versions 0, flexible 0+) {
        snapshot_epoch: i32,
        state_epoch: i32,
        leader_epoch: i32,
        start_offset: i64,
        delivery_complete_count: i32 [0+] tag 0 = -1,
        create_timestamp: i64,
        write_timestamp: i64,
        state_batches: Vec<StateBatchValue>,
    }

    /// An incremental update to a share partition's state.
    UpdateValue (versions 0, flexible 0+) {
        snapshot_epoch: i32,
        leader_epoch: i32,
        start_offset: i64,
        delivery_complete_count: i32 [0+] tag 0 = -1,
        state_batches: Vec<StateBatchValue>,
    }

    /// A contiguous range of records with the same delivery state and count.
    StateBatchValue {
        first_offset: i64,
        last_offset: i64,
        delivery_state: i8,
        delivery_count: i16,
    }
}

const SNAPSHOT: i16 = 0;
const UPDATE: i16 = 1;

/// A record of `__share_group_state`.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareStateRecord {
    /// The share partition.
    pub key: SharePartitionKey,
    /// The snapshot, update or deletion.
    pub value: ShareStateRecordValue,
}

/// The value of a [`ShareStateRecord`].
#[derive(Debug, Clone, PartialEq)]
pub enum ShareStateRecordValue {
    /// The share partition's full state.
    Snapshot(ShareSnapshot),
    /// An incremental update, with the epoch of the snapshot that it builds on.
    Update(i32, ShareUpdate),
    /// A tombstone, which deletes the state.
    Deleted,
}

/// A full snapshot of a share partition's state.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareSnapshot {
    /// The snapshot epoch, which increases with each snapshot.
    pub epoch: i32,
    /// The group epoch at which the state was created.
    pub state_epoch: i32,
    /// When the state was created.
    pub created_at: Timestamp,
    /// When this record was written.
    pub written_at: Timestamp,
    /// The fields that a snapshot shares with an update.
    pub update: ShareUpdate,
}

/// An incremental update to a share partition's state.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareUpdate {
    /// The epoch of the partition leader that wrote the update.
    pub leader_epoch: LeaderEpoch,
    /// The first offset that is not done, or -1 if it is unchanged or not yet chosen.
    pub start_offset: Offset,
    /// The number of records at or after the start offset that are done, or -1 if unknown.
    pub completed_count: i32,
    /// The delivery states, by offset range.
    pub batches: Vec<ShareStateBatch>,
}

impl ShareStateRecord {
    /// Encodes the record's key and value.
    pub fn encode(&self) -> Result<EncodedRecord, EncodeError> {
        let SharePartitionKey { group_id, topic_id, partition } = &self.key;
        let key = StateKey { group_id: group_id.as_str().into(), topic_id: *topic_id, partition: *partition };

        let (kind, value) = match &self.value {
            ShareStateRecordValue::Snapshot(snapshot) => {
                let value = SnapshotValue {
                    snapshot_epoch: snapshot.epoch,
                    state_epoch: snapshot.state_epoch,
                    leader_epoch: snapshot.update.leader_epoch,
                    start_offset: snapshot.update.start_offset,
                    delivery_complete_count: snapshot.update.completed_count,
                    create_timestamp: snapshot.created_at,
                    write_timestamp: snapshot.written_at,
                    state_batches: snapshot.update.batches.iter().map(batch_value).collect(),
                };
                (SNAPSHOT, Some(value.to_bytes_with_version(0)?))
            }
            ShareStateRecordValue::Update(snapshot_epoch, update) => {
                let value = UpdateValue {
                    snapshot_epoch: *snapshot_epoch,
                    leader_epoch: update.leader_epoch,
                    start_offset: update.start_offset,
                    delivery_complete_count: update.completed_count,
                    state_batches: update.batches.iter().map(batch_value).collect(),
                };
                (UPDATE, Some(value.to_bytes_with_version(0)?))
            }
            ShareStateRecordValue::Deleted => (SNAPSHOT, None),
        };

        let key = key.to_bytes(0)?;
        let mut bytes = BytesMut::with_capacity(2 + key.len());
        bytes.put_i16(kind);
        bytes.put_slice(&key);
        Ok(EncodedRecord { key: bytes.freeze(), value })
    }

    /// Decodes a record. Returns `None` if its key type is unknown.
    pub fn decode(mut key: Bytes, value: Option<Bytes>) -> Result<Option<ShareStateRecord>, CoordinatorRecordError> {
        let length = key.len();
        let kind = key.try_get_i16().map_err(|_| CoordinatorRecordError::ShortKey(length))?;
        if !matches!(kind, SNAPSHOT | UPDATE) {
            return Ok(None);
        }

        let StateKey { group_id, topic_id, partition } = StateKey::from_bytes(key, 0)?;
        let key = SharePartitionKey { group_id: group_id.into(), topic_id, partition };

        let value = match (kind, value) {
            (_, None) => ShareStateRecordValue::Deleted,
            (SNAPSHOT, Some(value)) => {
                let (_, value) = SnapshotValue::from_bytes_with_version(value)?;
                ShareStateRecordValue::Snapshot(ShareSnapshot {
                    epoch: value.snapshot_epoch,
                    state_epoch: value.state_epoch,
                    created_at: value.create_timestamp,
                    written_at: value.write_timestamp,
                    update: ShareUpdate {
                        leader_epoch: value.leader_epoch,
                        start_offset: value.start_offset,
                        completed_count: value.delivery_complete_count,
                        batches: value.state_batches.iter().filter_map(state_batch).collect(),
                    },
                })
            }
            (_, Some(value)) => {
                let (_, value) = UpdateValue::from_bytes_with_version(value)?;
                let update = ShareUpdate {
                    leader_epoch: value.leader_epoch,
                    start_offset: value.start_offset,
                    completed_count: value.delivery_complete_count,
                    batches: value.state_batches.iter().filter_map(state_batch).collect(),
                };
                ShareStateRecordValue::Update(value.snapshot_epoch, update)
            }
        };
        Ok(Some(ShareStateRecord { key, value }))
    }
}

fn batch_value(batch: &ShareStateBatch) -> StateBatchValue {
    StateBatchValue {
        first_offset: batch.first,
        last_offset: batch.last,
        delivery_state: batch.value.state.code(),
        delivery_count: batch.value.delivery_count,
    }
}

/// Converts a stored batch. Returns `None` for an invalid range, or for a delivery state from a newer Kafka version, so
/// that those records are delivered again.
fn state_batch(value: &StateBatchValue) -> Option<ShareStateBatch> {
    let state = ShareRecordState::from_code(value.delivery_state)?;
    let delivery = DeliveryState { delivery_count: value.delivery_count, state };
    (0 <= value.first_offset && value.first_offset <= value.last_offset && value.last_offset < Offset::MAX)
        .then_some(OffsetRun { first: value.first_offset, last: value.last_offset, value: delivery })
}
