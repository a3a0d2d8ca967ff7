//! Control records, which brokers write between data batches and consumers never see.
//!
//! ```text
//! key:   version i16 (0) | type i16
//! value of an end marker: version i16 (0) | coordinator epoch i32
//! ```
//! A control batch has one record. Only transaction markers are built here. The other types are only recognised.

use bytes::Bytes;
use strandline_common::ids::{ProducerEpoch, ProducerId, Timestamp};

use super::batch::Batch;
use super::builder::{BatchBuilder, BatchOptions, BatchProducerFields};
use super::error::BatchError;

/// The type of a control record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlRecordType {
    /// A transaction was aborted.
    Abort,
    /// A transaction was committed.
    Commit,
    /// A Raft leader was elected.
    LeaderChange,
    /// A Raft snapshot begins.
    SnapshotHeader,
    /// A Raft snapshot ends.
    SnapshotFooter,
    /// The version of the Raft protocol.
    KRaftVersion,
    /// The voters of the Raft quorum.
    KRaftVoters,
    /// An unknown type.
    Unknown(i16),
}

impl ControlRecordType {
    /// Parses the key of a control record. Returns `None` if it is invalid.
    pub fn from_key(key: &[u8]) -> Option<ControlRecordType> {
        let (version, rest) = key.split_first_chunk()?;
        let (id, _) = rest.split_first_chunk()?;
        if i16::from_be_bytes(*version) < 0 {
            return None;
        }

        Some(match i16::from_be_bytes(*id) {
            0 => ControlRecordType::Abort,
            1 => ControlRecordType::Commit,
            2 => ControlRecordType::LeaderChange,
            3 => ControlRecordType::SnapshotHeader,
            4 => ControlRecordType::SnapshotFooter,
            5 => ControlRecordType::KRaftVersion,
            6 => ControlRecordType::KRaftVoters,
            other => ControlRecordType::Unknown(other),
        })
    }
}

/// A transaction marker, which the transaction coordinator writes to each partition of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndTxnMarker {
    /// Whether the transaction was committed. Otherwise it was aborted.
    pub committed: bool,
    /// The coordinator epoch. Markers from a coordinator with an older epoch are rejected.
    pub coordinator_epoch: i32,
}

impl EndTxnMarker {
    /// Returns a batch with only this marker.
    ///
    /// # Errors
    /// The errors of the builder, which cannot occur for a marker.
    pub fn build(self, now: Timestamp, id: ProducerId, epoch: ProducerEpoch) -> Result<Bytes, BatchError> {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: BatchProducerFields { id, epoch, base_sequence: -1 },
            transactional: true,
            control: true,
            capacity: 128,
            ..BatchOptions::default()
        });
        let key = [0, 0, 0, u8::from(self.committed)];
        let mut value = [0; 6];
        value[2..].copy_from_slice(&self.coordinator_epoch.to_be_bytes());
        builder.append(now, Some(&key), Some(&value), std::iter::empty());
        builder.build()
    }

    /// Returns the transaction marker in `batch`, or `None` if the batch does not contain one.
    ///
    /// # Errors
    /// [`BatchError::Record`] if the control record is malformed.
    pub fn read(batch: &Batch<'_>) -> Result<Option<EndTxnMarker>, BatchError> {
        if !batch.is_control() {
            return Ok(None);
        }

        let malformed = |what| BatchError::Record { base_offset: batch.base_offset(), index: 0, what };
        let Some(record) = batch.records(batch.body_bytes()).next().transpose()? else { return Ok(None) };
        let committed = match record.key.and_then(ControlRecordType::from_key) {
            Some(ControlRecordType::Commit) => true,
            Some(ControlRecordType::Abort) => false,
            Some(_) => return Ok(None),
            None => return Err(malformed("its key is not that of a control record")),
        };

        // The value is a 2-byte version, followed by the coordinator epoch.
        let epoch = record.value.and_then(|value| value.get(2..)?.first_chunk()).copied();
        let epoch = epoch.ok_or_else(|| malformed("its value is not that of a transaction marker"))?;
        Ok(Some(EndTxnMarker { committed, coordinator_epoch: i32::from_be_bytes(epoch) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_marker_survives_a_round_trip() {
        for committed in [true, false] {
            let marker = EndTxnMarker { committed, coordinator_epoch: 7 };
            let bytes = marker.build(1_000, 42, 3).unwrap();
            let batch = Batch::parse(&bytes).unwrap();
            assert!(batch.is_control() && batch.is_transactional());
            assert_eq!((batch.producer_id(), batch.producer_epoch(), batch.base_sequence()), (42, 3, -1));
            assert_eq!(EndTxnMarker::read(&batch).unwrap(), Some(marker));
        }
    }

    #[test]
    fn other_control_types_are_recognised() {
        assert_eq!(ControlRecordType::from_key(&[0, 0, 0, 2]), Some(ControlRecordType::LeaderChange));
        assert_eq!(ControlRecordType::from_key(&[0, 0, 0, 77]), Some(ControlRecordType::Unknown(77)));
        assert_eq!(ControlRecordType::from_key(&[0, 0, 0]), None);
    }
}
