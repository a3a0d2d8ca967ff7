//! The format of a remote segment. Batches, indexes and metadata are stored in a single object, so an upload is never
//! partial.
//!
//! ```text
//! +---------+--------------+------------+------------------+---------------+-----------+--------+
//! | batches | offset index | time index | aborted          | leader epochs | producers | footer |
//! |         |              |            | transactions     |               |           | 60 B   |
//! +---------+--------------+------------+------------------+---------------+-----------+--------+
//! footer: "strandl1" | i64 first offset | i64 end offset | u64 length of the batches
//!         | u32 lengths of the five parts after them | u32 CRC-32C of the batches
//!         | u32 CRC-32C of everything after the batches, without this field                      big endian
//! ```
//! Each section uses the format of the corresponding local log file. Index offsets are relative to the first offset,
//! and positions to the start of the object. The producer state is as of the end of the segment, and the leader epochs
//! run from the log start offset to the end of the segment. Together, they let an empty replica start its log after the
//! segment.
//!
//! The time index section ends with the segment's time bounds (`time_bounds.rs`).

use bytes::{BufMut, Bytes, BytesMut};
use strandline_common::checksum::{crc32c, crc32c_append};
use strandline_common::ids::{Offset, Timestamp};
use strandline_log::leader_epoch::{LeaderEpochEntry, LeaderEpochs};
use strandline_log::offset_index::{self, OffsetIndex};
use strandline_log::time_index::{self, TimeIndex};
use strandline_log::{AbortedTxn, ClosedSegment, TimeBlock, transaction_index};
use strandline_record::batches;

use super::state::RemoteSegment;
use super::time_bounds;

const MAGIC: &[u8; 8] = b"strandl1";
/// The length of the footer in bytes.
const FOOTER_LEN: usize = 60;
/// The number of batch bytes between index entries.
const INDEX_INTERVAL: u64 = 64 << 10;

/// An error that describes a corrupt remote segment.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CorruptSegment(pub String);

/// An encoded segment, ready to upload.
#[derive(Debug, Clone)]
pub struct SegmentUploadPayload {
    /// The segment's entry in the state file.
    pub segment: RemoteSegment,
    /// The batches.
    pub batches: Bytes,
    /// The indexes, metadata and footer that follow the batches.
    pub tail: Bytes,
}

impl SegmentUploadPayload {
    /// Encodes a closed segment as an object named `object`, verifying the CRC of every batch.
    ///
    /// # Errors
    /// A batch is damaged.
    pub fn new(object: String, closed: &ClosedSegment) -> Result<SegmentUploadPayload, CorruptSegment> {
        let mut indexes = SegmentIndexes::build(closed)?;
        let time_blocks = time_bounds::coarsened(&closed.time_blocks, closed.start..closed.end);
        time_bounds::append_to_index(&time_blocks, &mut indexes.time_index);
        let mut epochs = LeaderEpochs::from_entries(&closed.epochs);
        let tail = encode_tail(closed, &indexes, &epochs);

        epochs.truncate_from_start(closed.start);
        let segment_epochs = epochs.entries().iter().filter(|entry| entry.start_offset < closed.end);

        let segment = RemoteSegment {
            object,
            start: closed.start,
            end: closed.end,
            bytes: closed.batches.len() as u64,
            tail: tail.len() as u64,
            max_timestamp: indexes.max_timestamp,
            min_timestamp: time_blocks.iter().map(|block| block.bounds.min).min(),
            aborted_from: closed.aborted.iter().map(|txn| txn.first_offset).min(),
            epochs: segment_epochs.map(|entry| (entry.epoch, entry.start_offset)).collect(),
        };
        Ok(SegmentUploadPayload { segment, batches: closed.batches.clone(), tail })
    }
}

/// The encoded indexes of a segment, and the totals from the same pass over its batches.
struct SegmentIndexes {
    offset_index: Vec<u8>,
    time_index: Vec<u8>,
    max_timestamp: Timestamp,
    /// The CRC-32C of the batches.
    crc: u32,
}

impl SegmentIndexes {
    /// Indexes a segment's batches, verifying the CRC of each.
    fn build(closed: &ClosedSegment) -> Result<SegmentIndexes, CorruptSegment> {
        let mut offset_index = Vec::new();
        let mut time_index = Vec::new();
        let mut newest = time_index::TimeIndexEntry { timestamp: -1, offset: closed.start };
        let mut crc = 0;

        let mut position = 0u64;
        let mut indexed_position = 0u64;
        let mut indexed_timestamp = -1;
        for batch in batches(&closed.batches) {
            let corrupt = |what: String| CorruptSegment(format!("the segment is damaged at byte {position}: {what}"));
            let batch = batch.map_err(|error| corrupt(error.to_string()))?;
            batch.verify_crc().map_err(|error| corrupt(error.to_string()))?;

            // Checksum the batch while it is still in the CPU cache.
            crc = crc32c_append(crc, batch.as_bytes());
            if batch.max_timestamp() > newest.timestamp {
                newest = time_index::TimeIndexEntry { timestamp: batch.max_timestamp(), offset: batch.last_offset() };
            }

            if position >= indexed_position + INDEX_INTERVAL {
                indexed_position = position;
                let position = u32::try_from(position).map_err(|_| corrupt("it is longer than 4 GiB".to_owned()))?;
                let entry = offset_index::OffsetIndexEntry { offset: batch.last_offset(), position };
                offset_index.extend_from_slice(&offset_index::encode(closed.start, entry));

                if newest.timestamp > indexed_timestamp {
                    indexed_timestamp = newest.timestamp;
                    time_index.extend_from_slice(&time_index::encode(closed.start, newest));
                }
            }
            position += batch.size_in_bytes() as u64;
        }

        Ok(SegmentIndexes { offset_index, time_index, max_timestamp: newest.timestamp, crc })
    }
}

/// Encodes the five sections after the batches, followed by the footer.
fn encode_tail(closed: &ClosedSegment, indexes: &SegmentIndexes, epochs: &LeaderEpochs) -> Bytes {
    let aborted: Vec<u8> = closed.aborted.iter().flat_map(AbortedTxn::encode).collect();
    let epochs = epochs.encode();
    let sections: [&[u8]; 5] =
        [&indexes.offset_index, &indexes.time_index, &aborted, epochs.as_bytes(), &closed.producers];
    let sections_len: usize = sections.iter().map(|section| section.len()).sum();

    let mut tail = BytesMut::with_capacity(sections_len + FOOTER_LEN);
    for section in sections {
        tail.put_slice(section);
    }

    tail.put_slice(MAGIC);
    tail.put_i64(closed.start);
    tail.put_i64(closed.end);
    tail.put_u64(closed.batches.len() as u64);
    for section in sections {
        tail.put_u32(section.len() as u32);
    }
    tail.put_u32(indexes.crc);

    let tail_crc = crc32c(&tail);
    tail.put_u32(tail_crc);
    tail.freeze()
}

/// The indexes and metadata that follow a remote segment's batches.
#[derive(Debug, Clone)]
pub struct SegmentFooter {
    start: Offset,
    offset_index: Bytes,
    time_index: Bytes,
    /// The aborted transactions with records or markers in the segment.
    pub aborted: Vec<AbortedTxn>,
    /// The leader epochs up to the segment's end.
    pub epochs: Vec<LeaderEpochEntry>,
    /// The producer state at the end of the segment, encoded as a producer snapshot.
    pub producers: Bytes,
    /// The CRC-32C of the batches.
    pub crc: u32,
}

impl SegmentFooter {
    /// Parses the bytes after the batches of `segment`.
    ///
    /// # Errors
    /// Fails if the bytes are corrupt or do not belong to `segment`.
    pub fn parse(segment: &RemoteSegment, bytes: &Bytes) -> Result<SegmentFooter, CorruptSegment> {
        let damaged = |what: &str| CorruptSegment(format!("{} has no valid footer: {what}", segment.object));
        let sections_len = bytes.len().checked_sub(FOOTER_LEN).ok_or_else(|| damaged("it is too short"))?;
        // Footer fields by byte position: magic (0), start offset (8), end offset (16), size of the batches (24), five
        // section lengths (32), CRC of the batches (52), and CRC of the sections and footer (56).
        let footer = &bytes[sections_len..];
        let u32_at = |at: usize| u32::from_be_bytes([footer[at], footer[at + 1], footer[at + 2], footer[at + 3]]);
        let u64_at = |at: usize| u64::from(u32_at(at)) << 32 | u64::from(u32_at(at + 4));

        if footer[..8] != *MAGIC {
            return Err(damaged("it does not begin with strandl1"));
        }
        if u32_at(FOOTER_LEN - 4) != crc32c(&bytes[..bytes.len() - 4]) {
            return Err(damaged("its CRC does not match"));
        }
        let lengths = [32, 36, 40, 44, 48].map(|at| u32_at(at) as usize);
        if u64_at(24) != segment.bytes || lengths.iter().sum::<usize>() != sections_len {
            return Err(damaged("its lengths do not match"));
        }

        let mut remaining = bytes.clone();
        let [offset_index, time_index, aborted, epochs, producers] = lengths.map(|len| remaining.split_to(len));
        let aborted = transaction_index::decode(&aborted).map_err(|error| damaged(&error.to_string()))?;
        let epochs = LeaderEpochs::decode(&epochs).map_err(|error| damaged(&error.to_string()))?.entries().to_vec();

        Ok(SegmentFooter {
            start: u64_at(8) as Offset,
            offset_index,
            time_index,
            aborted,
            epochs,
            producers,
            crc: u32_at(52),
        })
    }

    /// Returns the position from which to walk to reach `offset`.
    pub fn position_before(&self, offset: Offset) -> u64 {
        OffsetIndex::new(self.start, &self.offset_index).floor(offset).into()
    }

    /// Returns a position past all batches with offsets before `end`, or `None` if reading must continue to the last
    /// batch.
    pub fn position_after(&self, end: Offset) -> Option<u64> {
        let index = OffsetIndex::new(self.start, &self.offset_index);
        // An entry holds its batch's last offset, so the batch of the first remaining entry may still be needed.
        let later = index.entries().skip_while(|entry| entry.offset < end - 1).nth(1);
        later.map(|entry| entry.position.into())
    }

    /// Returns the segment's time bounds. A segment from an earlier release has none.
    pub(crate) fn time_blocks(&self) -> Vec<TimeBlock> {
        time_bounds::from_index(&self.time_index)
    }

    /// Returns an offset at or before the first record with this or a later timestamp.
    pub fn offset_before(&self, timestamp: Timestamp) -> Offset {
        TimeIndex::new(self.start, &self.time_index).floor(timestamp)
    }
}
