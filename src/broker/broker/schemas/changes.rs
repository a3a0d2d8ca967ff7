//! Reads the committed records of `_schemas` that follow a position, and encodes them for another broker.
//!
//! ```text
//! position   topic ID (16 bytes) | next offset (i64) | leader epoch of the preceding offset (i32)
//! changes    flags (u8) | position after the records | record batches
//! ```

use bytes::{Buf, BufMut, Bytes};
use strandline_common::ids::{LeaderEpoch, Offset, Uuid};
use strandline_record::{BatchError, batches};
use strandline_replica::{FetchError, Partition};

/// How many bytes of the topic are read at a time.
const READ_CHUNK_BYTES: usize = 4 << 20;
const IS_RESET: u8 = 1;
const IS_LAST: u8 = 2;

/// Why the topic cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum SchemaTopicReplayError {
    #[error(transparent)]
    Read(#[from] FetchError),
    #[error(transparent)]
    Batch(#[from] BatchError),
}

/// Identifies a prefix of the topic. Replicas that agree on an offset's epoch have the same records up to that offset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LogPosition {
    pub(super) topic_id: Uuid,
    /// The offset of the next record.
    pub(super) next_offset: Offset,
    /// The leader epoch of the offset before `next_offset`.
    last_epoch: LeaderEpoch,
}

impl LogPosition {
    fn in_log(partition: &Partition, next_offset: Offset) -> LogPosition {
        LogPosition { topic_id: partition.topic_id(), next_offset, last_epoch: partition.epoch_of(next_offset - 1) }
    }

    /// Returns whether a replica's log contains the prefix that ends at this position.
    pub(super) fn is_in(self, partition: &Partition) -> bool {
        let offsets = partition.local_log_start_offset()..=partition.log_end_offset();
        offsets.contains(&self.next_offset) && self == LogPosition::in_log(partition, self.next_offset)
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = self.topic_id.0.to_vec();
        bytes.put_i64(self.next_offset);
        bytes.put_i32(self.last_epoch);
        bytes
    }

    pub(super) fn decode(bytes: &mut Bytes) -> Option<LogPosition> {
        let topic_id = Uuid(bytes.try_get_u128().ok()?.to_be_bytes());
        let next_offset = bytes.try_get_i64().ok()?;
        let last_epoch = bytes.try_get_i32().ok()?;
        Some(LogPosition { topic_id, next_offset, last_epoch })
    }
}

/// One chunk of committed records.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SchemaChanges {
    /// Whether the records start at the beginning of the log, because it does not contain the requested position. This
    /// happens on the first read, and after the topic was recreated or truncated by an unclean election.
    pub(super) is_reset: bool,
    /// Whether the records reach the high watermark.
    pub(super) is_last: bool,
    /// The position after the records.
    pub(super) end: LogPosition,
    pub(super) records: Bytes,
}

impl SchemaChanges {
    /// Reads the next chunk after `position`. Blocks on the disk.
    pub(super) fn read(partition: &Partition, position: LogPosition) -> Result<SchemaChanges, SchemaTopicReplayError> {
        let high_watermark = partition.high_watermark();
        // If the position is not part of this log, the reader must rebuild its state from the beginning.
        let is_reset = !position.is_in(partition);
        let start = if is_reset { partition.local_log_start_offset() } else { position.next_offset };

        let mut records = Bytes::new();
        if start < high_watermark {
            let min_one_batch = true;
            let chunk = partition.log_reader().read(start, READ_CHUNK_BYTES, high_watermark, min_one_batch);
            records = chunk.map_err(FetchError::from)?.records;
        }

        let mut next = start.max(high_watermark);
        for batch in batches(&records) {
            next = batch?.next_offset();
        }
        let end = LogPosition::in_log(partition, next);
        Ok(SchemaChanges { is_reset, is_last: next >= high_watermark, end, records })
    }

    pub(super) fn encode(&self) -> Bytes {
        let flags = (u8::from(self.is_reset) * IS_RESET) | (u8::from(self.is_last) * IS_LAST);
        [&[flags][..], &self.end.encode(), &self.records].concat().into()
    }

    pub(super) fn decode(mut bytes: Bytes) -> Option<SchemaChanges> {
        let flags = bytes.try_get_u8().ok()?;
        let end = LogPosition::decode(&mut bytes)?;
        Some(SchemaChanges { is_reset: flags & IS_RESET != 0, is_last: flags & IS_LAST != 0, end, records: bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_round_trip_and_truncated_headers_are_rejected() {
        let end = LogPosition { topic_id: Uuid([7; 16]), next_offset: 12, last_epoch: 3 };
        for (is_reset, is_last) in [(false, false), (false, true), (true, false), (true, true)] {
            let changes = SchemaChanges { is_reset, is_last, end, records: "batches".into() };
            let encoded = changes.encode();

            for length in 0..encoded.len() - changes.records.len() {
                assert_eq!(SchemaChanges::decode(encoded.slice(..length)), None);
            }
            assert_eq!(SchemaChanges::decode(encoded), Some(changes));
        }
    }
}
