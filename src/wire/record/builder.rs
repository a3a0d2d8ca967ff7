//! The batch builder: appends records to one buffer that becomes the batch.
//!
//! The first 61 bytes of the buffer are reserved and filled in at the end, so an uncompressed batch is never copied. A
//! compressed batch is compressed once, when it is built, into a second buffer.

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

use super::batch::{
    ATTRIBUTES_AT, BASE_SEQUENCE_AT, BASE_TIMESTAMP_AT, CONTROL_BIT, COUNT_AT, HEADER_LEN, LAST_DELTA_AT,
    LEADER_EPOCH_AT, LENGTH_AT, LOG_APPEND_TIME_BIT, LOG_OVERHEAD, MAGIC, MAGIC_AT, MAX_TIMESTAMP_AT,
    PRODUCER_EPOCH_AT, PRODUCER_ID_AT, TRANSACTIONAL_BIT, TimestampType, put, seal,
};
use super::compression::{Codec, Compression};
use super::error::BatchError;
use super::records::Header;
use super::varint::{
    MAX_VARINT, MAX_VARLONG, read_varint, read_varlong, varint_len, varlong_len, write_varint, write_varlong,
};

/// The producer of a batch, and the batch's position in the producer's sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchProducerFields {
    /// The producer's id.
    pub id: ProducerId,
    /// The producer's epoch.
    pub epoch: ProducerEpoch,
    /// The sequence number of the batch's first record.
    pub base_sequence: i32,
}

impl BatchProducerFields {
    /// No idempotent producer.
    pub const NONE: BatchProducerFields = BatchProducerFields { id: -1, epoch: -1, base_sequence: -1 };
}

/// The header fields and settings of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchOptions {
    /// The compression of the records; none by default.
    pub compression: Compression,
    /// The offset of the first record. Defaults to 0, because the leader assigns the real offset.
    pub base_offset: Offset,
    /// The leader epoch; -1 by default.
    pub leader_epoch: LeaderEpoch,
    /// The producer; none by default.
    pub producer: BatchProducerFields,
    /// Whether the batch belongs to a transaction.
    pub transactional: bool,
    /// Whether the batch contains control records.
    pub control: bool,
    /// The source of the timestamps; the producer by default.
    pub timestamp_type: TimestampType,
    /// How many bytes to reserve for the batch. Defaults to 16 KiB, like Kafka's `batch.size`.
    pub capacity: usize,
}

impl Default for BatchOptions {
    fn default() -> BatchOptions {
        BatchOptions {
            compression: Compression::NONE,
            base_offset: 0,
            leader_epoch: -1,
            producer: BatchProducerFields::NONE,
            transactional: false,
            control: false,
            timestamp_type: TimestampType::CreateTime,
            capacity: 16 * 1024,
        }
    }
}

/// Builds one batch, record by record.
#[derive(Debug)]
pub struct BatchBuilder {
    options: BatchOptions,
    buffer: Vec<u8>,
    record_count: i32,
    base_timestamp: Timestamp,
    max_timestamp: Timestamp,
    /// The expected ratio of compressed to uncompressed size.
    expected_ratio: f32,
}

impl BatchBuilder {
    /// Creates a batch without records.
    pub fn new(options: BatchOptions) -> BatchBuilder {
        BatchBuilder::with_buffer(options, Vec::with_capacity(options.capacity.max(HEADER_LEN)))
    }

    /// Creates a batch without records in an existing buffer, whose content is discarded.
    pub fn with_buffer(options: BatchOptions, mut buffer: Vec<u8>) -> BatchBuilder {
        buffer.clear();
        buffer.resize(HEADER_LEN, 0);
        BatchBuilder { options, buffer, record_count: 0, base_timestamp: -1, max_timestamp: -1, expected_ratio: 1.0 }
    }

    /// Appends a record and returns its index in the batch.
    ///
    /// A batch can have up to `i32::MAX` records and bytes. Callers finish it long before that
    /// ([`BatchBuilder::is_full`]).
    #[inline]
    pub fn append<'h>(
        &mut self,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = Header<'h>> + Clone,
    ) -> i32 {
        let index = self.record_count;
        if index == 0 {
            self.base_timestamp = timestamp;
            self.max_timestamp = timestamp;
        } else if timestamp > self.max_timestamp {
            self.max_timestamp = timestamp;
        }

        let timestamp_delta = timestamp.wrapping_sub(self.base_timestamp);
        let mut header_count = 0;
        let mut headers_len = 0;
        for header in headers.clone() {
            header_count += 1;
            headers_len += bytes_len(Some(header.key)) + bytes_len(header.value);
        }

        // The first byte is the record's attributes.
        let length = 1
            + varlong_len(timestamp_delta)
            + varint_len(index)
            + bytes_len(key)
            + bytes_len(value)
            + varint_len(header_count)
            + headers_len;

        self.buffer.reserve(length + MAX_VARINT);
        // Encode all fields before the key into one array, so that they are appended with a single copy.
        let mut head = [0; 3 * MAX_VARINT + MAX_VARLONG + 1];
        let mut head_len = write_varint(&mut head, length as i32);
        head_len += 1; // the attributes, 0
        head_len += write_varlong(&mut head[head_len..], timestamp_delta);
        head_len += write_varint(&mut head[head_len..], index);
        head_len += write_varint(&mut head[head_len..], key.map_or(-1, |key| key.len() as i32));
        self.buffer.extend_from_slice(&head[..head_len]);

        if let Some(key) = key {
            self.buffer.extend_from_slice(key);
        }
        push_bytes(&mut self.buffer, value);
        push_varint(&mut self.buffer, header_count);
        for header in headers {
            push_bytes(&mut self.buffer, Some(header.key));
            push_bytes(&mut self.buffer, header.value);
        }

        self.record_count += 1;
        index
    }

    /// Appends all records of `other`, unless this batch is empty or its uncompressed size would exceed `limit`.
    /// Returns whether the records were appended.
    pub fn append_all(&mut self, other: &BatchBuilder, limit: usize) -> bool {
        let len = self.buffer.len();
        let may_fit = self.record_count > 0 && len + other.buffer.len() - HEADER_LEN <= limit;
        if !may_fit || self.copy_records(other).is_none() || self.buffer.len() > limit {
            self.buffer.truncate(len);
            return false;
        }
        self.record_count += other.record_count;
        self.max_timestamp = self.max_timestamp.max(other.max_timestamp);
        true
    }

    /// Copies the records of `other`, rebasing their offset and timestamp deltas onto this batch.
    fn copy_records(&mut self, other: &BatchBuilder) -> Option<()> {
        let bytes = other.buffer.as_slice();
        let mut at = HEADER_LEN;
        for index in self.record_count..self.record_count.checked_add(other.record_count)? {
            let length = usize::try_from(read_varint(bytes, &mut at)?).ok()?;
            let end = at + length;

            at += 1; // the attributes, 0
            let timestamp = other.base_timestamp.wrapping_add(read_varlong(bytes, &mut at)?);
            let _old_offset_delta = read_varint(bytes, &mut at)?;
            let timestamp_delta = timestamp.wrapping_sub(self.base_timestamp);
            let payload = bytes.get(at..end)?;

            let mut head = [0; 2 * MAX_VARINT + MAX_VARLONG + 1];
            let new_length = 1 + varlong_len(timestamp_delta) + varint_len(index) + payload.len();
            let mut head_len = write_varint(&mut head, new_length as i32);
            head_len += 1; // the attributes, 0
            head_len += write_varlong(&mut head[head_len..], timestamp_delta);
            head_len += write_varint(&mut head[head_len..], index);

            self.buffer.extend_from_slice(&head[..head_len]);
            self.buffer.extend_from_slice(payload);
            at = end;
        }
        Some(())
    }

    /// Allocates room for `capacity` uncompressed bytes in total.
    pub fn set_capacity(&mut self, capacity: usize) {
        self.buffer.reserve_exact(capacity.saturating_sub(self.buffer.len()));
    }

    /// Returns an upper bound on the encoded size of a record with the given key, value and header sizes.
    pub fn record_size_bound(key: usize, value: usize, headers: usize) -> usize {
        1 + MAX_VARLONG + 5 * MAX_VARINT + key + value + headers
    }

    /// Returns the number of records.
    #[inline]
    pub fn record_count(&self) -> i32 {
        self.record_count
    }

    /// Returns whether there are no records.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.record_count == 0
    }

    /// Returns the largest timestamp so far, or -1 without records.
    pub fn max_timestamp(&self) -> Timestamp {
        self.max_timestamp
    }

    /// Returns the uncompressed length so far, including the header.
    #[inline]
    pub fn uncompressed_size(&self) -> usize {
        self.buffer.len()
    }

    /// Sets the expected ratio of compressed to uncompressed size (1.0 by default). Callers estimate it from earlier
    /// batches.
    pub fn set_expected_ratio(&mut self, ratio: f32) {
        self.expected_ratio = ratio;
    }

    /// Returns the expected length of the finished batch. It is exact without compression.
    #[inline]
    pub fn estimated_size(&self) -> usize {
        if self.options.compression.codec() == Codec::None {
            self.buffer.len()
        } else {
            HEADER_LEN + ((self.buffer.len() - HEADER_LEN) as f32 * self.expected_ratio) as usize
        }
    }

    /// Returns whether the batch has reached `limit` bytes.
    #[inline]
    pub fn is_full(&self, limit: usize) -> bool {
        self.estimated_size() >= limit
    }

    /// Returns whether a record of at most `bound` bytes ([`BatchBuilder::record_size_bound`]) still fits into `limit`.
    /// The first record always fits.
    #[inline]
    pub fn has_room(&self, bound: usize, limit: usize) -> bool {
        self.record_count == 0 || self.estimated_size() + bound <= limit
    }

    /// Sets the producer, after its id is known.
    pub fn set_producer(&mut self, producer: BatchProducerFields) {
        self.options.producer = producer;
    }

    /// Finishes the batch.
    ///
    /// # Errors
    /// [`BatchError::Compression`] if the codec fails; [`BatchError::Contradiction`] if the batch exceeds `i32::MAX`
    /// bytes.
    pub fn build(self) -> Result<Bytes, BatchError> {
        self.build_vec().map(Bytes::from)
    }

    /// Like [`BatchBuilder::build`], but returns a `Vec` that the caller can still modify.
    ///
    /// # Errors
    /// The errors of [`BatchBuilder::build`].
    pub fn build_vec(self) -> Result<Vec<u8>, BatchError> {
        let BatchBuilder { options, mut buffer, record_count, base_timestamp, max_timestamp, .. } = self;
        let codec = options.compression.codec();
        if codec != Codec::None {
            let mut compressed = Vec::with_capacity(buffer.len() / 2 + 128);
            compressed.resize(HEADER_LEN, 0);
            options
                .compression
                .compress(&buffer[HEADER_LEN..], &mut compressed)
                .map_err(|cause| BatchError::Compression { base_offset: options.base_offset, codec, cause })?;
            buffer = compressed;
        }

        let length = i32::try_from(buffer.len() - LOG_OVERHEAD).map_err(|_| BatchError::Contradiction {
            base_offset: options.base_offset,
            what: "length of the batch",
            found: buffer.len() as i64,
            expected: i64::from(i32::MAX),
        })?;

        let mut attributes = i16::from(codec.id());
        if options.timestamp_type == TimestampType::LogAppendTime {
            attributes |= LOG_APPEND_TIME_BIT;
        }
        if options.transactional {
            attributes |= TRANSACTIONAL_BIT;
        }
        if options.control {
            attributes |= CONTROL_BIT;
        }

        let header = &mut buffer[..HEADER_LEN];
        put(header, 0, &options.base_offset.to_be_bytes());
        put(header, LENGTH_AT, &length.to_be_bytes());
        put(header, LEADER_EPOCH_AT, &options.leader_epoch.to_be_bytes());
        put(header, MAGIC_AT, &MAGIC.to_be_bytes());
        put(header, ATTRIBUTES_AT, &attributes.to_be_bytes());
        put(header, LAST_DELTA_AT, &(record_count - 1).to_be_bytes());
        put(header, BASE_TIMESTAMP_AT, &base_timestamp.to_be_bytes());
        put(header, MAX_TIMESTAMP_AT, &max_timestamp.to_be_bytes());
        put(header, PRODUCER_ID_AT, &options.producer.id.to_be_bytes());
        put(header, PRODUCER_EPOCH_AT, &options.producer.epoch.to_be_bytes());
        put(header, BASE_SEQUENCE_AT, &options.producer.base_sequence.to_be_bytes());
        put(header, COUNT_AT, &record_count.to_be_bytes());

        seal(&mut buffer);
        Ok(buffer)
    }
}

#[inline]
fn bytes_len(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint_len(bytes.len() as i32) + bytes.len())
}

#[inline]
fn push_bytes(buffer: &mut Vec<u8>, bytes: Option<&[u8]>) {
    push_varint(buffer, bytes.map_or(-1, |bytes| bytes.len() as i32));
    if let Some(bytes) = bytes {
        buffer.extend_from_slice(bytes);
    }
}

#[inline]
pub(crate) fn push_varint(buffer: &mut Vec<u8>, value: i32) {
    // -64 to 63 take one byte. Nearly all header lengths and counts are in this range.
    if (-64..64).contains(&value) {
        buffer.push(((value << 1) ^ (value >> 31)) as u8);
    } else {
        let mut number = [0; MAX_VARINT];
        let len = write_varint(&mut number, value);
        buffer.extend_from_slice(&number[..len]);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type TestRecord = (Timestamp, Option<Vec<u8>>, Option<Vec<u8>>);

    fn builder(records: &[TestRecord]) -> BatchBuilder {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for (timestamp, key, value) in records {
            let headers = key.iter().map(|key| Header { key, value: value.as_deref() });
            builder.append(*timestamp, key.as_deref(), value.as_deref(), headers);
        }
        builder
    }

    proptest! {
        #[test]
        fn append_all_equals_single_batch_or_leaves_builder_unchanged(
            records in prop::collection::vec(any::<TestRecord>(), 2..90), cut: usize, slack in 0..3_usize,
        ) {
            let (first, second) = records.split_at(1 + cut % (records.len() - 1));
            let limit = builder(&records).uncompressed_size() + slack - 1;
            let mut joined = builder(first);
            let has_joined = joined.append_all(&builder(second), limit);
            prop_assert!(!has_joined || slack > 0);
            prop_assert!(has_joined || builder(first).append_all(&builder(second), usize::MAX));
            prop_assert_eq!(joined.build().unwrap(), builder(if has_joined { &records } else { first }).build().unwrap());
        }
    }
}
