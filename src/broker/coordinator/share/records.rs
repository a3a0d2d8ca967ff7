//! The records of `__share_group_state`, in the format of Apache Kafka 4.4.
//!
//! ```text
//! key    i16 type | group | topic id | partition       0  a whole state       1  the changes since then
//! value  i16 0 | fields, flexible                      a key of type 0 without a value: the state is deleted
//! ```
//! The topic is not compacted. The coordinator writes whole states from time to time, and deletes the log before them.
//!
//! Crash: a state is its last record of type 0 and all later records of type 1. Records are there completely or not at all.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp, Uuid};
use strandline_common::runs::OffsetRun;
use strandline_protocol::{EncodeError, Message, Str, message};

use super::SharePartitionKey;
use super::states::{DeliveryState, ShareRecordState, ShareStateBatch};
use crate::records::CoordinatorRecordError;

message! {
    /// The key of a share partition's state.
    StateKey (versions 0) {
        group_id: Str,
        topic_id: Uuid,
        partition: i32,
    }

    /// A whole state.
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

    /// Changes of a state.
    UpdateValue (versions 0, flexible 0+) {
        snapshot_epoch: i32,
        leader_epoch: i32,
        start_offset: i64,
        delivery_complete_count: i32 [0+] tag 0 = -1,
        state_batches: Vec<StateBatchValue>,
    }

    /// Neighbouring records with the same progress.
    StateBatchValue {
        first_offset: i64,
        last_offset: i64,
        delivery_state: i8,
        delivery_count: i16,
    }
}

const SNAPSHOT: i16 = 0;
const UPDATE: i16 = 1;

/// One record.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareStateRecord {
    /// The share partition.
    pub key: SharePartitionKey,
    /// What it says.
    pub value: ShareStateRecordValue,
}

/// What a record says about a share partition.
#[derive(Debug, Clone, PartialEq)]
pub enum ShareStateRecordValue {
    /// Its whole state.
    Snapshot(ShareSnapshot),
    /// Changes of its state, since the whole state with this epoch.
    Update(i32, ShareUpdate),
    /// The state is deleted.
    Deleted,
}

/// A whole state.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareSnapshot {
    /// Increases with each whole state.
    pub epoch: i32,
    /// The epoch of the group at which the state was created.
    pub state_epoch: i32,
    /// When the state was created.
    pub created_at: Timestamp,
    /// When this record was written.
    pub written_at: Timestamp,
    /// The rest, as in an update.
    pub update: ShareUpdate,
}

/// Changes of a state.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareUpdate {
    /// The epoch of the leader that wrote it.
    pub leader_epoch: LeaderEpoch,
    /// The first offset that is not done; -1 if it is unchanged or not decided.
    pub start: Offset,
    /// The number of records from the start offset on that are done; -1 if unknown.
    pub done: i32,
    /// The progress of records.
    pub batches: Vec<ShareStateBatch>,
}

impl ShareStateRecord {
    /// Returns the record's key and value as bytes.
    pub fn encode(&self) -> Result<(Bytes, Option<Bytes>), EncodeError> {
        let SharePartitionKey { group_id, topic_id, partition } = &self.key;
        let key = StateKey { group_id: group_id.as_str().into(), topic_id: *topic_id, partition: *partition };
        let (kind, value) = match &self.value {
            ShareStateRecordValue::Snapshot(snapshot) => {
                let value = SnapshotValue {
                    snapshot_epoch: snapshot.epoch,
                    state_epoch: snapshot.state_epoch,
                    leader_epoch: snapshot.update.leader_epoch,
                    start_offset: snapshot.update.start,
                    delivery_complete_count: snapshot.update.done,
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
                    start_offset: update.start,
                    delivery_complete_count: update.done,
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
        Ok((bytes.freeze(), value))
    }

    /// Decodes a record; `None` if its key type is unknown.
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
                        start: value.start_offset,
                        done: value.delivery_complete_count,
                        batches: value.state_batches.iter().filter_map(state_batch).collect(),
                    },
                })
            }
            (_, Some(value)) => {
                let (_, value) = UpdateValue::from_bytes_with_version(value)?;
                let update = ShareUpdate {
                    leader_epoch: value.leader_epoch,
                    start: value.start_offset,
                    done: value.delivery_complete_count,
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
        delivery_count: batch.value.count,
    }
}

/// Returns a stored batch. A state of a later version of Kafka is left out, so its records are delivered again.
fn state_batch(value: &StateBatchValue) -> Option<ShareStateBatch> {
    let state = ShareRecordState::from_code(value.delivery_state)?;
    let delivery = DeliveryState { count: value.delivery_count, state };
    (0 <= value.first_offset && value.first_offset <= value.last_offset && value.last_offset < Offset::MAX)
        .then_some(OffsetRun { first: value.first_offset, last: value.last_offset, value: delivery })
}
