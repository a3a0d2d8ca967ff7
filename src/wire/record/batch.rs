//! The record batch: the layout of its header, and a view that reads it in place.
//!
//! ```text
//!  0               8       12      16 17      21  23      27
//! +---------------+-------+-------+--+-------+---+-------+
//! | base offset   | length| leader|ma| crc   |att| last  |
//! | i64           | i32   | epoch |2 | u32   |i16| delta |
//! +---------------+-------+-------+--+-------+---+-------+
//!  27              35              43              51  53      57      61
//! +---------------+---------------+---------------+---+-------+-------+---------------
//! | base timestamp| max timestamp | producer id   |ep.| base  | record| records,
//! | i64           | i64           | i64           |i16| seq.  | count | perhaps compressed
//! +---------------+---------------+---------------+---+-------+-------+---------------
//!
//! attributes: bits 0-2 codec, 3 timestamps are log append time, 4 transactional, 5 control, 6 delete horizon
//! ```
//!
//! All numbers are big-endian. `length` counts the bytes after it, so a batch has `length + 12` bytes. The CRC-32C
//! covers everything from `attributes` on. Base offset, length, leader epoch and magic are before that, so a leader can
//! stamp a batch without changing the rest.

use std::fmt;

use bytes::Bytes;
use strandline_common::checksum::crc32c;
use strandline_common::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

use super::compression::{Codec, Compression};
use super::error::BatchError;
use super::lz4;

/// The length of the header. The records begin after it.
pub const HEADER_LEN: usize = 61;
/// The size of the base offset and the length field, which are needed to find the end of a batch.
pub const LOG_OVERHEAD: usize = 12;
/// The size of the prefix that a leader rewrites on append: base offset, length and leader epoch.
pub const STAMP_LEN: usize = 16;
/// The only supported format version.
pub const MAGIC: i8 = 2;

pub(super) const LENGTH_AT: usize = 8;
pub(super) const LEADER_EPOCH_AT: usize = 12;
pub(super) const MAGIC_AT: usize = 16;
pub(super) const CRC_AT: usize = 17;
pub(super) const ATTRIBUTES_AT: usize = 21;
pub(super) const LAST_DELTA_AT: usize = 23;
pub(super) const BASE_TIMESTAMP_AT: usize = 27;
pub(super) const MAX_TIMESTAMP_AT: usize = 35;
pub(super) const PRODUCER_ID_AT: usize = 43;
pub(super) const PRODUCER_EPOCH_AT: usize = 51;
pub(super) const BASE_SEQUENCE_AT: usize = 53;
pub(super) const COUNT_AT: usize = 57;

pub(super) const CODEC_BITS: i16 = 0x07;
pub(super) const LOG_APPEND_TIME_BIT: i16 = 0x08;
pub(super) const TRANSACTIONAL_BIT: i16 = 0x10;
pub(super) const CONTROL_BIT: i16 = 0x20;
pub(super) const DELETE_HORIZON_BIT: i16 = 0x40;

/// The source of a batch's timestamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum TimestampType {
    /// The producer: each record has its own timestamp.
    #[default]
    CreateTime,
    /// The broker, when it appended the batch: all records have the batch's max timestamp.
    LogAppendTime,
}

/// A view of the bytes of exactly one batch.
///
/// [`Batch::parse`] only checks the length and the magic byte. For other checks, see [`Batch::verify_crc`] and
/// [`Batch::validate`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Batch<'a> {
    header: &'a [u8; HEADER_LEN],
    bytes: &'a [u8],
}

impl<'a> Batch<'a> {
    /// Parses the first batch in `bytes`, and ignores everything after it.
    ///
    /// # Errors
    /// [`BatchError::Incomplete`] if the bytes end before the batch does; [`BatchError::Length`] and
    /// [`BatchError::Magic`] if they cannot become a valid batch.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Batch<'a>, BatchError> {
        let Some(overhead) = bytes.first_chunk::<LOG_OVERHEAD>() else {
            return Err(BatchError::Incomplete { needed: LOG_OVERHEAD, available: bytes.len() });
        };
        let length = i32::from_be_bytes(field(overhead, LENGTH_AT));

        // Check the magic byte first: it has the same position in every format, and a batch in an older format may be
        // shorter than the v2 header.
        if let Some(&magic) = bytes.get(MAGIC_AT)
            && magic as i8 != MAGIC
            && length > (MAGIC_AT - LOG_OVERHEAD) as i32
        {
            return Err(BatchError::Magic { base_offset: base_offset_of(overhead), magic: magic as i8 });
        }
        if length < (HEADER_LEN - LOG_OVERHEAD) as i32 {
            return Err(BatchError::Length { base_offset: base_offset_of(overhead), length });
        }

        let needed = LOG_OVERHEAD + length as usize;
        match (bytes.get(..needed), bytes.first_chunk()) {
            (Some(bytes), Some(header)) => Ok(Batch { header, bytes }),
            _ => Err(BatchError::Incomplete { needed, available: bytes.len() }),
        }
    }

    /// Returns all bytes of the batch, header and records.
    #[inline]
    pub fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the bytes after the header, which may be compressed.
    #[inline]
    pub fn body_bytes(&self) -> &'a [u8] {
        &self.bytes[HEADER_LEN..]
    }

    /// Returns the length of the batch in bytes, including the header.
    #[inline]
    pub fn size_in_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the offset of the first record when the batch was built. Compaction may have removed that record.
    #[inline]
    pub fn base_offset(&self) -> Offset {
        i64::from_be_bytes(field(self.header, 0))
    }

    /// Returns the epoch of the leader that appended the batch, or -1 if it has not been appended yet.
    #[inline]
    pub fn partition_leader_epoch(&self) -> LeaderEpoch {
        i32::from_be_bytes(field(self.header, LEADER_EPOCH_AT))
    }

    /// Returns the format version, which is always 2.
    #[inline]
    pub fn magic(&self) -> i8 {
        self.header[MAGIC_AT] as i8
    }

    /// Returns the CRC-32C in the header.
    #[inline]
    pub fn crc(&self) -> u32 {
        u32::from_be_bytes(field(self.header, CRC_AT))
    }

    /// Returns the attributes; see the layout above.
    #[inline]
    pub fn attributes(&self) -> i16 {
        i16::from_be_bytes(field(self.header, ATTRIBUTES_AT))
    }

    /// Returns the codec of the records.
    ///
    /// # Errors
    /// [`BatchError::UnknownCodec`] if Kafka does not define the number.
    #[inline]
    pub fn codec(&self) -> Result<Codec, BatchError> {
        let codec = (self.attributes() & CODEC_BITS) as u8;
        Codec::from_id(codec).ok_or(BatchError::UnknownCodec { base_offset: self.base_offset(), codec })
    }

    /// Returns whether the records are compressed, with any codec.
    #[inline]
    pub fn is_compressed(&self) -> bool {
        self.attributes() & CODEC_BITS != 0
    }

    /// Returns the source of the timestamps.
    #[inline]
    pub fn timestamp_type(&self) -> TimestampType {
        if self.attributes() & LOG_APPEND_TIME_BIT != 0 {
            TimestampType::LogAppendTime
        } else {
            TimestampType::CreateTime
        }
    }

    /// Returns whether the batch belongs to a transaction.
    #[inline]
    pub fn is_transactional(&self) -> bool {
        self.attributes() & TRANSACTIONAL_BIT != 0
    }

    /// Returns whether the batch contains control records, which consumers do not see.
    #[inline]
    pub fn is_control(&self) -> bool {
        self.attributes() & CONTROL_BIT != 0
    }

    /// Returns the time after which compaction may remove this batch's tombstones, if set. It is stored in the base
    /// timestamp field.
    #[inline]
    pub fn delete_horizon(&self) -> Option<Timestamp> {
        (self.attributes() & DELETE_HORIZON_BIT != 0).then(|| self.base_timestamp())
    }

    /// Returns the difference between the last offset and the base offset.
    #[inline]
    pub fn last_offset_delta(&self) -> i32 {
        i32::from_be_bytes(field(self.header, LAST_DELTA_AT))
    }

    /// Returns the last offset of the batch.
    #[inline]
    pub fn last_offset(&self) -> Offset {
        self.base_offset().saturating_add(i64::from(self.last_offset_delta()))
    }

    /// Returns the offset after the batch.
    #[inline]
    pub fn next_offset(&self) -> Offset {
        self.last_offset().saturating_add(1)
    }

    /// Returns the base of the records' timestamp deltas.
    #[inline]
    pub fn base_timestamp(&self) -> Timestamp {
        i64::from_be_bytes(field(self.header, BASE_TIMESTAMP_AT))
    }

    /// Returns the timestamp of the first record. Falls back to the max timestamp if the batch uses log append time or
    /// has a delete horizon.
    pub fn first_timestamp(&self) -> Timestamp {
        match (self.timestamp_type(), self.delete_horizon()) {
            (TimestampType::CreateTime, None) => self.base_timestamp(),
            _ => self.max_timestamp(),
        }
    }

    /// Returns the largest timestamp in the batch, according to the header.
    #[inline]
    pub fn max_timestamp(&self) -> Timestamp {
        i64::from_be_bytes(field(self.header, MAX_TIMESTAMP_AT))
    }

    /// Returns the producer id, or -1 without idempotence.
    #[inline]
    pub fn producer_id(&self) -> ProducerId {
        i64::from_be_bytes(field(self.header, PRODUCER_ID_AT))
    }

    /// Returns whether the batch has a producer id.
    #[inline]
    pub fn has_producer_id(&self) -> bool {
        self.producer_id() >= 0
    }

    /// Returns the producer epoch, or -1 without idempotence.
    #[inline]
    pub fn producer_epoch(&self) -> ProducerEpoch {
        i16::from_be_bytes(field(self.header, PRODUCER_EPOCH_AT))
    }

    /// Returns the sequence number of the first record, or -1 without idempotence.
    #[inline]
    pub fn base_sequence(&self) -> i32 {
        i32::from_be_bytes(field(self.header, BASE_SEQUENCE_AT))
    }

    /// Returns the sequence number of the last record, or -1 without idempotence.
    #[inline]
    pub fn last_sequence(&self) -> i32 {
        match self.base_sequence() {
            none if none < 0 => none,
            base => increment_sequence(base, self.last_offset_delta()),
        }
    }

    /// Returns the number of records, according to the header.
    #[inline]
    pub fn record_count(&self) -> i32 {
        i32::from_be_bytes(field(self.header, COUNT_AT))
    }

    /// Computes the CRC-32C of the bytes.
    #[inline]
    pub fn compute_crc(&self) -> u32 {
        crc32c(&self.bytes[ATTRIBUTES_AT..])
    }

    /// Checks the CRC.
    ///
    /// # Errors
    /// [`BatchError::Crc`].
    #[inline]
    pub fn verify_crc(&self) -> Result<(), BatchError> {
        let stored = self.crc();
        let computed = self.compute_crc();
        if stored == computed {
            Ok(())
        } else {
            Err(BatchError::Crc { base_offset: self.base_offset(), stored, computed })
        }
    }

    /// Returns the first 16 bytes of this batch with this base offset and leader epoch.
    ///
    /// Write this prefix followed by `as_bytes()[16..]`. The CRC stays valid, because it does not cover the prefix.
    #[inline]
    pub fn stamped_prefix(&self, base_offset: Offset, leader_epoch: LeaderEpoch) -> [u8; STAMP_LEN] {
        let mut prefix = [0; STAMP_LEN];
        prefix[..8].copy_from_slice(&base_offset.to_be_bytes());
        prefix[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&self.header[LENGTH_AT..LENGTH_AT + 4]);
        prefix[LEADER_EPOCH_AT..].copy_from_slice(&leader_epoch.to_be_bytes());
        prefix
    }

    /// Returns a copy with a new timestamp type and max timestamp, and an updated CRC. The records are unchanged: with
    /// [`TimestampType::LogAppendTime`], readers use the max timestamp for all of them.
    pub fn with_timestamps(&self, kind: TimestampType, max_timestamp: Timestamp) -> Bytes {
        let mut copy = self.bytes.to_vec();
        let attributes = match kind {
            TimestampType::CreateTime => self.attributes() & !LOG_APPEND_TIME_BIT,
            TimestampType::LogAppendTime => self.attributes() | LOG_APPEND_TIME_BIT,
        };
        put(&mut copy, ATTRIBUTES_AT, &attributes.to_be_bytes());
        put(&mut copy, MAX_TIMESTAMP_AT, &max_timestamp.to_be_bytes());
        seal(&mut copy);
        Bytes::from(copy)
    }

    /// Returns a copy with a new producer ID, epoch and base sequence, and an updated CRC. A producer uses this to
    /// resend a batch after an epoch bump.
    pub fn with_producer(&self, id: ProducerId, epoch: ProducerEpoch, base_sequence: i32) -> Bytes {
        let mut copy = self.bytes.to_vec();
        put(&mut copy, PRODUCER_ID_AT, &id.to_be_bytes());
        put(&mut copy, PRODUCER_EPOCH_AT, &epoch.to_be_bytes());
        put(&mut copy, BASE_SEQUENCE_AT, &base_sequence.to_be_bytes());
        seal(&mut copy);
        Bytes::from(copy)
    }

    /// Appends a copy of this batch to `out` for a mirror topic. The copy is non-transactional and has no producer ID.
    /// Its otherwise unused base sequence field stores the batch's leader epoch.
    pub fn write_without_producer(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(self.bytes);
        let copy = &mut out[start..];
        put(copy, ATTRIBUTES_AT, &(self.attributes() & !TRANSACTIONAL_BIT).to_be_bytes());
        put(copy, PRODUCER_ID_AT, &(-1i64).to_be_bytes());
        put(copy, PRODUCER_EPOCH_AT, &(-1i16).to_be_bytes());
        put(copy, BASE_SEQUENCE_AT, &self.partition_leader_epoch().to_be_bytes());
        seal(copy);
    }

    /// Returns whether the records are in a form of LZ4 that Java clients cannot decompress, such as linked blocks.
    /// [`Batch::recompressed`] returns a copy that they can read.
    pub fn has_incompatible_lz4(&self) -> bool {
        matches!(self.codec(), Ok(Codec::Lz4)) && !lz4::is_kafka_compatible(self.body_bytes())
    }

    /// Returns a copy that is recompressed with `compression`, as required by a topic's `compression.type`. The records
    /// themselves are unchanged.
    ///
    /// # Errors
    /// [`BatchError::UnknownCodec`] or [`BatchError::Compression`]. The latter includes records that decompress to more
    /// than `limit` bytes.
    pub fn recompressed(&self, compression: Compression, limit: usize) -> Result<Bytes, BatchError> {
        let body = self.body(limit)?;

        let mut copy = Vec::with_capacity(HEADER_LEN + body.as_bytes().len() / 2);
        copy.extend_from_slice(self.header);
        compression.compress(body.as_bytes(), &mut copy).map_err(|cause| BatchError::Compression {
            base_offset: self.base_offset(),
            codec: compression.codec(),
            cause,
        })?;

        let attributes = (self.attributes() & !CODEC_BITS) | i16::from(compression.codec().id());
        put(&mut copy, ATTRIBUTES_AT, &attributes.to_be_bytes());
        let length = (copy.len() - LOG_OVERHEAD) as i32;
        put(&mut copy, LENGTH_AT, &length.to_be_bytes());

        seal(&mut copy);
        Ok(Bytes::from(copy))
    }
}

impl fmt::Debug for Batch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch")
            .field("offsets", &(self.base_offset()..=self.last_offset()))
            .field("size_in_bytes", &self.size_in_bytes())
            .field("leader_epoch", &self.partition_leader_epoch())
            .field("attributes", &format_args!("{:#x}", self.attributes()))
            .field("max_timestamp", &self.max_timestamp())
            .field("producer", &(self.producer_id(), self.producer_epoch(), self.base_sequence()))
            .field("record_count", &self.record_count())
            .finish()
    }
}

/// Adds `by` to `sequence`, wrapping from `i32::MAX` to 0.
#[inline]
pub fn increment_sequence(sequence: i32, by: i32) -> i32 {
    match sequence.checked_add(by) {
        Some(sum) => sum,
        // Wraps around over the 2^31 numbers from 0 to i32::MAX.
        None => by - (i32::MAX - sequence) - 1,
    }
}

/// Subtracts `by` from `sequence`, wrapping from 0 to `i32::MAX`.
#[inline]
pub fn decrement_sequence(sequence: i32, by: i32) -> i32 {
    if sequence >= by { sequence - by } else { i32::MAX - (by - sequence) + 1 }
}

/// Iterates over the consecutive batches in `bytes`.
///
/// The iterator ends at the end of `bytes`. If a batch is invalid or incomplete, the last item is the error.
pub fn batches(bytes: &[u8]) -> RecordBatchIter<'_> {
    RecordBatchIter { bytes, position: 0 }
}

/// The iterator of [`batches`].
#[derive(Debug, Clone)]
pub struct RecordBatchIter<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl RecordBatchIter<'_> {
    /// Returns the position of the next batch, after the last valid one.
    pub fn position(&self) -> usize {
        self.position
    }
}

impl<'a> Iterator for RecordBatchIter<'a> {
    type Item = Result<Batch<'a>, BatchError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let rest = &self.bytes[self.position..];
        if rest.is_empty() {
            return None;
        }
        let batch = Batch::parse(rest);
        match &batch {
            Ok(batch) => self.position += batch.size_in_bytes(),
            // Batch boundaries are unknown after an error, so stop with the position at the invalid batch.
            Err(_) => self.bytes = &self.bytes[..self.position],
        }
        Some(batch)
    }
}

#[inline]
fn field<const N: usize, const M: usize>(header: &[u8; M], at: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&header[at..at + N]);
    out
}

fn base_offset_of(overhead: &[u8; LOG_OVERHEAD]) -> Offset {
    i64::from_be_bytes(field(overhead, 0))
}

#[inline]
pub(super) fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    bytes[at..at + value.len()].copy_from_slice(value);
}

/// Computes the CRC and writes it into the header.
pub(super) fn seal(batch: &mut [u8]) {
    let crc = crc32c(&batch[ATTRIBUTES_AT..]);
    put(batch, CRC_AT, &crc.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, BatchOptions};

    fn batch(values: &[&str]) -> Bytes {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for value in values {
            builder.append(7, None, Some(value.as_bytes()), std::iter::empty());
        }
        builder.build().unwrap()
    }

    #[test]
    fn a_truncated_batch_is_reported_as_incomplete() {
        let whole = batch(&["a", "b"]);
        assert_eq!(Batch::parse(&whole).unwrap().size_in_bytes(), whole.len());
        for end in 0..whole.len() {
            let error = Batch::parse(&whole[..end]).unwrap_err();
            let needed = if end < LOG_OVERHEAD { LOG_OVERHEAD } else { whole.len() };
            assert_eq!(error, BatchError::Incomplete { needed, available: end });
        }
    }

    #[test]
    fn invalid_length_or_magic_is_rejected() {
        let mut bytes = batch(&["a"]).to_vec();
        bytes[MAGIC_AT] = 1;
        assert!(matches!(Batch::parse(&bytes), Err(BatchError::Magic { magic: 1, .. })));
        bytes[MAGIC_AT] = 2;
        put(&mut bytes, LENGTH_AT, &(-1i32).to_be_bytes());
        assert!(matches!(Batch::parse(&bytes), Err(BatchError::Length { length: -1, .. })));
        put(&mut bytes, LENGTH_AT, &i32::MAX.to_be_bytes());
        assert!(matches!(Batch::parse(&bytes), Err(BatchError::Incomplete { .. })));
    }

    #[test]
    fn bit_flip_after_the_magic_byte_fails_the_crc() {
        let good = batch(&["a"]);
        Batch::parse(&good).unwrap().verify_crc().unwrap();
        for at in CRC_AT..good.len() {
            let mut bad = good.to_vec();
            bad[at] ^= 1;
            assert!(matches!(Batch::parse(&bad).unwrap().verify_crc(), Err(BatchError::Crc { .. })), "byte {at}");
        }
    }

    #[test]
    fn stamping_offset_and_epoch_keeps_the_crc_valid() {
        let built = batch(&["a", "b", "c"]);
        let prefix = Batch::parse(&built).unwrap().stamped_prefix(1_000, 5);
        let stamped = [&prefix[..], &built[STAMP_LEN..]].concat();
        let stamped = Batch::parse(&stamped).unwrap();
        stamped.verify_crc().unwrap();
        assert_eq!((stamped.base_offset(), stamped.last_offset(), stamped.next_offset()), (1_000, 1_002, 1_003));
        assert_eq!(stamped.partition_leader_epoch(), 5);
    }

    #[test]
    fn log_append_time_applies_to_all_records() {
        let built = batch(&["a", "b"]);
        let copy = Batch::parse(&built).unwrap().with_timestamps(TimestampType::LogAppendTime, 99);
        let copy = Batch::parse(&copy).unwrap();
        copy.verify_crc().unwrap();
        assert_eq!((copy.timestamp_type(), copy.max_timestamp()), (TimestampType::LogAppendTime, 99));
        let body = copy.body(1 << 20).unwrap();
        assert!(body.iter().all(|record| record.unwrap().timestamp == 99));
    }

    #[test]
    fn a_batch_can_be_rewritten_for_another_producer() {
        let built = batch(&["a", "b"]);
        let copy = Batch::parse(&built).unwrap().with_producer(9, 3, i32::MAX);
        let copy = Batch::parse(&copy).unwrap();
        copy.verify_crc().unwrap();
        assert_eq!((copy.producer_id(), copy.producer_epoch(), copy.base_sequence()), (9, 3, i32::MAX));
        assert_eq!(copy.last_sequence(), 0);
    }

    #[test]
    fn sequence_numbers_wrap_at_i32_max() {
        assert_eq!(increment_sequence(i32::MAX, 1), 0);
        assert_eq!(increment_sequence(i32::MAX - 1, 4), 2);
        assert_eq!(decrement_sequence(2, 4), i32::MAX - 1);
        assert_eq!(decrement_sequence(5, 5), 0);
    }

    #[test]
    fn iteration_over_batches_ends_at_the_first_error() {
        let one = batch(&["a"]);
        let two = [&one[..], &one[..], &one[..20]].concat();
        let mut all = batches(&two);
        assert!(all.next().unwrap().is_ok() && all.next().unwrap().is_ok());
        assert!(matches!(all.next(), Some(Err(BatchError::Incomplete { .. }))));
        assert!(all.next().is_none());
        assert_eq!(all.position(), 2 * one.len());
    }

    #[test]
    fn recompression_keeps_the_records() {
        let built = batch(&["a", "b", "a long value, a long value, a long value, a long value"]);
        let original = Batch::parse(&built).unwrap();
        for codec in Codec::ALL {
            let copy = original.recompressed(Compression::new(codec), 1 << 20).unwrap();
            let copy = Batch::parse(&copy).unwrap();
            copy.verify_crc().unwrap();
            assert_eq!(copy.codec().unwrap(), codec);
            assert_eq!(copy.body(1 << 20).unwrap().as_bytes(), original.body_bytes());
        }
    }
}
