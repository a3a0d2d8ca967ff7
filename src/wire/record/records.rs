//! The records of a batch: views, and the broker's validation of a produced batch.
//!
//! ```text
//! +--------+----+----------+--------+--------+-----+----------+-------+----------+---------
//! | length | 0  | timestamp| offset | key    | key | value    | value | header   | headers
//! | varint | i8 | delta    | delta  | length |     | length   |       | count    |
//! |        |    | varlong  | varint | varint |     | varint   |       | varint   |
//! +--------+----+----------+--------+--------+-----+----------+-------+----------+---------
//! each header: key length varint, key, value length varint, value
//! ```
//! Deltas are relative to the batch's base offset and base timestamp. A length of -1 means null (a header's key cannot
//! be null).

use std::borrow::Cow;
use std::fmt;

use parking_lot::Mutex;
use strandline_common::ids::{Offset, Timestamp};

use super::batch::{Batch, TimestampType};
use super::compression::{CompressionError, decompress};
use super::error::BatchError;
use super::varint::{read_varint, read_varlong};

/// Batches that decompress to at most this many bytes are validated without taking `LARGE_BATCH_LOCK`.
const MAX_UNLOCKED_BYTES: usize = 16 << 20;
/// Held while a batch above `MAX_UNLOCKED_BYTES` is decompressed and validated.
static LARGE_BATCH_LOCK: Mutex<()> = Mutex::new(());

/// A batch and its records, decompressed if necessary.
#[derive(Debug, Clone)]
pub struct DecompressedBatch<'a> {
    batch: Batch<'a>,
    bytes: Cow<'a, [u8]>,
}

/// One record, as slices of its batch's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordView<'a> {
    /// The record's offset in the partition.
    pub offset: Offset,
    /// The record's timestamp, or the batch's timestamp under log append time. -1 if there is none.
    pub timestamp: Timestamp,
    /// The record's key.
    pub key: Option<&'a [u8]>,
    /// The record's value. `None` marks a tombstone.
    pub value: Option<&'a [u8]>,
    /// The record's headers.
    pub headers: Headers<'a>,
}

/// One header of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header<'a> {
    /// The header's key, which should be UTF-8.
    pub key: &'a [u8],
    /// The header's value.
    pub value: Option<&'a [u8]>,
}

/// The headers of a record, in order and with duplicates. They are parsed during iteration.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Headers<'a> {
    bytes: &'a [u8],
    count: usize,
}

/// The results of validating a produced batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchValidationSummary {
    /// The number of records.
    pub record_count: i32,
    /// The index of the first record without a key. A compacted topic rejects such a record.
    pub first_null_key: Option<i32>,
    /// The largest timestamp (CreateTime: from the records; LogAppendTime: from the header).
    pub max_timestamp: Timestamp,
    /// The smallest timestamp of the records.
    pub min_timestamp: Timestamp,
    /// The index of the first record with [`BatchValidationSummary::max_timestamp`].
    pub index_of_max_timestamp: i32,
}

impl<'a> Batch<'a> {
    /// Returns the batch's records. They are borrowed if they are not compressed.
    ///
    /// # Errors
    /// [`BatchError::UnknownCodec`], or [`BatchError::Compression`] if the body cannot be decompressed or has more than
    /// `limit` bytes.
    pub fn body(&self, limit: usize) -> Result<DecompressedBatch<'a>, BatchError> {
        let bytes = if self.is_compressed() {
            let mut out = Vec::new();
            self.decompress_into(limit, &mut out)?;
            Cow::Owned(out)
        } else {
            Cow::Borrowed(self.body_bytes())
        };
        Ok(DecompressedBatch { batch: *self, bytes })
    }

    /// Decompresses the batch's records and appends them to `out`. Fails if they exceed `limit` bytes.
    ///
    /// # Errors
    /// The errors of [`Batch::body`].
    pub fn decompress_into(&self, limit: usize, out: &mut Vec<u8>) -> Result<(), BatchError> {
        let codec = self.codec()?;
        decompress(codec, self.body_bytes(), limit, out).map_err(|cause| BatchError::Compression {
            base_offset: self.base_offset(),
            codec,
            cause,
        })
    }

    /// Iterates over the records in `body`, which must come from [`Batch::body`] or [`Batch::decompress_into`] for this
    /// batch.
    pub fn records<'b>(&self, body: &'b [u8]) -> RecordIter<'b> {
        self.records_from(body, 0, 0)
    }

    /// Like [`Batch::records`], but resumes at record `index`, which starts at byte `at` of `body`. The two values come
    /// from [`RecordIter::index`] and [`RecordIter::position`].
    pub fn records_from<'b>(&self, body: &'b [u8], at: usize, index: i32) -> RecordIter<'b> {
        RecordIter {
            body,
            position: at.min(body.len()),
            index,
            count: self.record_count(),
            base_offset: self.base_offset(),
            last_offset_delta: self.last_offset_delta(),
            base_timestamp: self.base_timestamp(),
            append_time: (self.timestamp_type() == TimestampType::LogAppendTime).then(|| self.max_timestamp()),
        }
    }

    /// Validates a produced batch without allocating records: the count matches the last offset delta, offset deltas
    /// are consecutive from 0, every length is exact, and no bytes are left over. [`Batch::verify_crc`] checks the CRC.
    ///
    /// `scratch` is a reusable buffer for the decompressed records, and `limit` is their maximum size. Batches that
    /// decompress to more than 16 MiB are validated one at a time across the whole process.
    ///
    /// # Errors
    /// Any [`BatchError`] except `Incomplete`, `Length`, `Magic` and `Crc`.
    pub fn validate(&self, limit: usize, scratch: &mut Vec<u8>) -> Result<BatchValidationSummary, BatchError> {
        let count = self.record_count();
        if count <= 0 {
            return Err(self.contradiction("record count", i64::from(count), 1));
        }
        if self.last_offset_delta() != count - 1 {
            return Err(self.contradiction("last offset delta", self.last_offset_delta().into(), i64::from(count) - 1));
        }

        if !self.is_compressed() {
            return self.validate_records(self.body_bytes());
        }

        scratch.clear();
        match self.decompress_into(limit.min(MAX_UNLOCKED_BYTES), scratch) {
            Err(BatchError::Compression { cause: CompressionError::TooLarge { .. }, .. })
                if limit > MAX_UNLOCKED_BYTES =>
            {
                // Serialize large batches, so that concurrent decompression bombs cannot add up in memory.
                let _guard = LARGE_BATCH_LOCK.lock();
                *scratch = Vec::new();
                let summary = self.decompress_into(limit, scratch).and_then(|()| self.validate_records(scratch));
                *scratch = Vec::new();
                summary
            }
            decompressed => decompressed.and_then(|()| self.validate_records(scratch)),
        }
    }

    /// Checks the decompressed records in `body`, and summarizes their keys and timestamps.
    fn validate_records(&self, body: &[u8]) -> Result<BatchValidationSummary, BatchError> {
        let count = self.record_count();
        let base_timestamp = self.base_timestamp();

        let mut at = 0;
        let mut first_null_key = None;
        let mut max_delta = i64::MIN;
        let mut min_delta = i64::MAX;
        let mut index_of_max = 0;
        for index in 0..count {
            let record = read_record(body, &mut at).map_err(|what| self.malformed(index, what))?;
            if record.offset_delta != index {
                return Err(self.malformed(index, "its offset delta is not its index"));
            }
            if record.key.is_none() && first_null_key.is_none() {
                first_null_key = Some(index);
            }

            if record.timestamp_delta > max_delta {
                max_delta = record.timestamp_delta;
                index_of_max = index;
            }
            min_delta = min_delta.min(record.timestamp_delta);
        }
        if at != body.len() {
            return Err(self.contradiction("length of the records", body.len() as i64, at as i64));
        }

        let (max_timestamp, min_timestamp, index_of_max_timestamp) = match self.timestamp_type() {
            TimestampType::CreateTime => {
                (base_timestamp.saturating_add(max_delta), base_timestamp.saturating_add(min_delta), index_of_max)
            }
            TimestampType::LogAppendTime => (self.max_timestamp(), self.max_timestamp(), 0),
        };
        Ok(BatchValidationSummary {
            record_count: count,
            first_null_key,
            max_timestamp,
            min_timestamp,
            index_of_max_timestamp,
        })
    }

    fn contradiction(&self, what: &'static str, found: i64, expected: i64) -> BatchError {
        BatchError::Contradiction { base_offset: self.base_offset(), what, found, expected }
    }

    fn malformed(&self, index: i32, what: &'static str) -> BatchError {
        BatchError::Record { base_offset: self.base_offset(), index, what }
    }
}

impl<'a> DecompressedBatch<'a> {
    /// The batch.
    pub fn batch(&self) -> Batch<'a> {
        self.batch
    }

    /// Returns the decompressed bytes of the records.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Iterates over the records.
    pub fn iter(&self) -> RecordIter<'_> {
        self.batch.records(&self.bytes)
    }
}

/// Iterates over the records of a batch in order. If a record is invalid, the last item is the error.
#[derive(Debug, Clone)]
pub struct RecordIter<'a> {
    body: &'a [u8],
    position: usize,
    index: i32,
    count: i32,
    base_offset: Offset,
    last_offset_delta: i32,
    base_timestamp: Timestamp,
    append_time: Option<Timestamp>,
}

impl RecordIter<'_> {
    /// Returns the position of the next record in the body.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Returns the index of the next record in the batch.
    pub fn index(&self) -> i32 {
        self.index
    }

    fn fail(&mut self, what: &'static str) -> BatchError {
        let error = BatchError::Record { base_offset: self.base_offset, index: self.index, what };
        self.count = self.index;
        self.position = self.body.len();
        error
    }
}

impl<'a> Iterator for RecordIter<'a> {
    type Item = Result<RecordView<'a>, BatchError>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.index >= self.count {
            if self.position < self.body.len() {
                return Some(Err(self.fail("bytes follow the last record")));
            }
            return None;
        }

        let record = match read_record(self.body, &mut self.position) {
            Ok(record) => record,
            Err(what) => return Some(Err(self.fail(what))),
        };
        // Compaction leaves gaps, so offset deltas need not be consecutive here, but they must fall within the batch.
        if record.offset_delta < 0 || record.offset_delta > self.last_offset_delta {
            return Some(Err(self.fail("its offset is outside the batch")));
        }

        self.index += 1;
        Some(Ok(RecordView {
            offset: self.base_offset.saturating_add(i64::from(record.offset_delta)),
            timestamp: match self.append_time {
                Some(timestamp) => timestamp,
                None => self.base_timestamp.saturating_add(record.timestamp_delta),
            },
            key: record.key,
            value: record.value,
            headers: record.headers,
        }))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        // A record takes at least seven bytes. Cap the hint accordingly, so that a false count cannot make a caller
        // over-allocate.
        let remaining = (self.count - self.index).max(0) as usize;
        (0, Some(remaining.min((self.body.len() - self.position) / 7 + 1)))
    }
}

struct RawRecord<'a> {
    timestamp_delta: i64,
    offset_delta: i32,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: Headers<'a>,
}

/// Reads the record at `*at` and advances `*at` past it.
#[inline]
fn read_record<'a>(body: &'a [u8], at: &mut usize) -> Result<RawRecord<'a>, &'static str> {
    const LENGTH: &str = "its length does not fit into the batch";
    let length = read_varint(body, at).ok_or(LENGTH)?;
    let length = usize::try_from(length).map_err(|_| LENGTH)?;
    let end = at.checked_add(length).filter(|end| *end <= body.len()).ok_or(LENGTH)?;
    let record = &body[*at..end];
    *at = end;

    // Skip the record's attributes byte, which is unused.
    let mut at = 1;
    let timestamp_delta = read_varlong(record, &mut at).ok_or("its timestamp is incomplete")?;
    let offset_delta = read_varint(record, &mut at).ok_or("its offset is incomplete")?;
    let key = read_bytes(record, &mut at).ok_or("its key is longer than the record")?;
    let value = read_bytes(record, &mut at).ok_or("its value is longer than the record")?;

    let count = read_varint(record, &mut at).ok_or("its header count is incomplete")?;
    let count = usize::try_from(count).map_err(|_| "its header count is negative")?;
    let headers = Headers { bytes: &record[at..], count };
    for _ in 0..count {
        read_header(record, &mut at).ok_or("a header is longer than the record")?;
    }

    if at != record.len() {
        return Err("it has bytes after its last field");
    }
    Ok(RawRecord { timestamp_delta, offset_delta, key, value, headers })
}

/// Reads length-prefixed bytes. Returns `None` if they are malformed, and `Some(None)` if they are null.
#[inline(always)]
fn read_bytes<'a>(record: &'a [u8], at: &mut usize) -> Option<Option<&'a [u8]>> {
    let length = read_varint(record, at)?;
    if length == -1 {
        return Some(None);
    }
    let end = at.checked_add(usize::try_from(length).ok()?)?;
    let bytes = record.get(*at..end)?;
    *at = end;
    Some(Some(bytes))
}

fn read_header<'a>(record: &'a [u8], at: &mut usize) -> Option<Header<'a>> {
    let key = read_bytes(record, at)??;
    let value = read_bytes(record, at)?;
    Some(Header { key, value })
}

impl<'a> Headers<'a> {
    /// Returns the number of remaining headers.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether no headers remain.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Wraps the encoding of `count` headers, which must be valid.
    pub(super) fn encoded(bytes: &'a [u8], count: usize) -> Headers<'a> {
        Headers { bytes, count }
    }

    /// Returns the encoded headers without their count.
    pub fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }
}

impl<'a> Iterator for Headers<'a> {
    type Item = Header<'a>;

    fn next(&mut self) -> Option<Header<'a>> {
        if self.count == 0 {
            return None;
        }
        let mut at = 0;
        // The headers were already validated when the record was read.
        let header = read_header(self.bytes, &mut at)?;
        self.bytes = &self.bytes[at..];
        self.count -= 1;
        Some(header)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.count, Some(self.count))
    }
}

impl ExactSizeIterator for Headers<'_> {}

impl fmt::Debug for Headers<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(*self).finish()
    }
}
