//! Reads one partition from an object store, using concurrent range requests that are consumed in order.
//!
//! In the first and last segments, only the byte range that covers the scan's offsets is requested. Every batch's CRC
//! is verified here, because these bytes bypass both the broker and the client.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use strandline_common::ids::Offset;
use strandline_record::{BatchError, LOG_OVERHEAD, batches};
use strandline_tiered::object::CorruptSegment;
use strandline_tiered::{RemoteLog, RemoteSegment, RemoteStorageError, SegmentReader, names};
use tokio::task::JoinHandle;

use super::ObjectStoreSource;
use crate::ScanError;
use crate::source::{PartitionCursor, PartitionOffsetRange, RawRecordBatches};

/// The size of each range request, in bytes.
const PART_BYTES: u64 = 8 << 20;
/// The maximum number of requests in flight.
const MAX_IN_FLIGHT: usize = 4;
/// The capacity in bytes of the pool of free buffers, which lives as long as the cursor. The parts that an Arrow record
/// batch refers to are freed together, and allocating new buffers would cost more than reading into them.
const BUFFER_POOL_BYTES: usize = 128 << 20;

/// A byte range of a segment. `B` is either the bytes or the pending request for them.
pub(super) struct RemoteSegmentRangeRead<B> {
    /// The index of the segment in the partition's state.
    segment: usize,
    /// Whether this is the last part needed from the segment. If so, it ends on a batch boundary.
    is_last: bool,
    pub(super) bytes: B,
}

/// A byte range of the segment with this index.
struct SegmentByteRange {
    segment: usize,
    bytes: Range<u64>,
}

/// The segment index and next offset of a batch that passed verification.
#[derive(Clone, Copy)]
struct VerifiedBatch {
    segment: usize,
    next_offset: Offset,
}

pub(super) struct ObjectStoreCursor {
    source: ObjectStoreSource,
    /// The offsets that were not returned yet.
    range: PartitionOffsetRange,
    read_committed: bool,
    /// The indexes of the segments that were not requested yet.
    segments: Range<usize>,
    /// The rest of the segment that is being requested.
    unrequested: Option<SegmentByteRange>,
    /// The requests in flight, in order.
    pub(super) requests: VecDeque<RemoteSegmentRangeRead<JoinHandle<Result<Bytes, RemoteStorageError>>>>,
    /// The start of a batch that continues in the next part.
    partial_batch: Bytes,
    /// The rest of a part, after the bytes that completed `partial_batch`.
    unread_part: Option<RemoteSegmentRangeRead<Bytes>>,
    last_verified: Option<VerifiedBatch>,
}

/// The batches of a part that are within the scan's range.
struct SelectedBatches {
    batches: Bytes,
    /// The offset after the batches.
    end_offset: Offset,
}

impl ObjectStoreCursor {
    pub(super) fn new(
        source: ObjectStoreSource,
        range: PartitionOffsetRange,
        read_committed: bool,
    ) -> ObjectStoreCursor {
        let source = ObjectStoreSource { files: source.files.with_buffers(BUFFER_POOL_BYTES), ..source };
        let all = source.partitions.get(&range.partition).map_or(&[][..], |state| &state.segments);
        let first = all.partition_point(|segment| segment.end <= range.start);
        let segments = first..all.partition_point(|segment| segment.start < range.end);
        ObjectStoreCursor {
            source,
            range,
            read_committed,
            segments,
            unrequested: None,
            requests: VecDeque::new(),
            partial_batch: Bytes::new(),
            unread_part: None,
            last_verified: None,
        }
    }

    /// Returns the segment at `index`, which must come from `segments`. That range is empty for an unknown partition,
    /// so the lookup cannot panic.
    fn segment(&self, index: usize) -> &RemoteSegment {
        &self.source.partitions[&self.range.partition].segments[index]
    }

    /// Blocks until a request completes.
    fn wait<T>(&self, request: JoinHandle<Result<T, RemoteStorageError>>) -> Result<T, ScanError> {
        let result = self.source.runtime.block_on(request).map_err(|error| ScanError::Store(error.to_string()))?;
        result.map_err(|error| self.source.scan_error(self.range.partition, &error))
    }

    /// Issues range requests until `MAX_IN_FLIGHT` are pending or none remain.
    pub(super) fn request(&mut self) -> Result<(), ScanError> {
        while self.requests.len() < MAX_IN_FLIGHT {
            let SegmentByteRange { segment, bytes } = match self.unrequested.take() {
                Some(remaining) => remaining,
                None => {
                    let Some(index) = self.segments.next() else { return Ok(()) };
                    SegmentByteRange { segment: index, bytes: self.needed_bytes(self.segment(index))? }
                }
            };

            let end = bytes.end.min(bytes.start + PART_BYTES);
            let files = self.source.files.clone();
            let object = self.segment(segment).object.clone();
            let request = self.source.runtime.spawn(async move { files.read(&object, bytes.start..end).await });
            self.requests.push_back(RemoteSegmentRangeRead { segment, is_last: end == bytes.end, bytes: request });
            self.unrequested = (end < bytes.end).then_some(SegmentByteRange { segment, bytes: end..bytes.end });
        }
        Ok(())
    }

    /// Returns the byte range of `segment` that covers the scan's offsets.
    fn needed_bytes(&self, segment: &RemoteSegment) -> Result<Range<u64>, ScanError> {
        let PartitionOffsetRange { start, end, .. } = self.range;
        if start <= segment.start && segment.end <= end {
            return Ok(0..segment.bytes);
        }
        let source = self.source.clone();
        let owned_segment = segment.clone();
        let tail = self.wait(self.source.runtime.spawn(async move { source.tail(&owned_segment).await }))?;
        Ok(tail.position_before(start)..tail.position_after(end).unwrap_or(segment.bytes))
    }

    /// Returns the next part, which starts on a batch boundary.
    fn next_part(&mut self) -> Result<Option<RemoteSegmentRangeRead<Bytes>>, ScanError> {
        if let Some(ready) = self.unread_part.take() {
            return Ok(Some(ready));
        }

        self.request()?;
        let Some(RemoteSegmentRangeRead { segment, is_last, bytes }) = self.requests.pop_front() else {
            return Ok(None);
        };
        let bytes = self.wait(bytes)?;
        if self.partial_batch.is_empty() {
            return Ok(Some(RemoteSegmentRangeRead { segment, is_last, bytes }));
        }

        // Only the batch that spans two parts is copied.
        let CompletedBatch { batch, rest } = complete_batch(&self.partial_batch, bytes);
        self.unread_part = (!rest.is_empty()).then_some(RemoteSegmentRangeRead { segment, is_last, bytes: rest });
        Ok(Some(RemoteSegmentRangeRead { segment, is_last: is_last && self.unread_part.is_none(), bytes: batch }))
    }

    /// Verifies the batches in `part`, and saves a trailing incomplete batch for the next part.
    fn verify_and_select(&mut self, part: &RemoteSegmentRangeRead<Bytes>) -> Result<SelectedBatches, CorruptSegment> {
        let segment = self.segment(part.segment);
        let checked = self.last_verified.filter(|verified| verified.segment == part.segment);
        let mut next_offset = checked.map_or(segment.start, |verified| verified.next_offset);
        let object_end = names::end_of(&segment.object).unwrap_or(Offset::MAX);

        let mut position = 0;
        let mut selected_bytes = 0..0;
        let mut selected_end_offset = self.range.start;
        for batch in batches(&part.bytes) {
            let damaged = |what: &dyn std::fmt::Display| {
                CorruptSegment(format!("{} is damaged at offset {next_offset}: {what}", segment.object))
            };
            let batch = match batch {
                Err(BatchError::Incomplete { .. }) if !part.is_last => break,
                batch => batch.and_then(|batch| batch.verify_crc().map(|()| batch)).map_err(|error| damaged(&error))?,
            };

            // The CRC does not cover the base offset, so check it separately. A segment can start inside its first
            // batch if the earlier records were deleted.
            let contains_segment_start =
                next_offset == segment.start && (batch.base_offset()..batch.next_offset()).contains(&next_offset);
            if !contains_segment_start && !(next_offset..object_end).contains(&batch.base_offset()) {
                let found = batch.base_offset();
                return Err(damaged(&format_args!(
                    "a batch has offset {found}: it must be from {next_offset} to {}",
                    object_end - 1
                )));
            }

            position += batch.size_in_bytes();
            next_offset = batch.next_offset();
            // `selected_bytes` is the byte range to return. It restarts after each batch that precedes the scan's
            // range.
            if next_offset <= self.range.start {
                selected_bytes = position..position;
            } else if batch.base_offset() < segment.end.min(self.range.end) {
                selected_bytes.end = position;
                selected_end_offset = next_offset;
            }
        }

        self.partial_batch = part.bytes.slice(position..);
        self.last_verified = Some(VerifiedBatch { segment: part.segment, next_offset });
        Ok(SelectedBatches { batches: part.bytes.slice(selected_bytes), end_offset: selected_end_offset })
    }

    /// Returns the producer ID and first offset of each aborted transaction that overlaps `start..end`.
    fn aborted_transactions(&self, start: Offset, end: Offset) -> Result<Vec<(i64, Offset)>, ScanError> {
        let source = self.source.clone();
        let partition = self.range.partition;
        let found = self.wait(self.source.runtime.spawn(async move {
            RemoteLog { state: &source.partitions[&partition], reader: &source }.aborted(start, end).await
        }))?;
        Ok(found.iter().map(|txn| (txn.producer_id, txn.first_offset)).collect())
    }
}

/// A batch that spans two parts.
struct CompletedBatch {
    batch: Bytes,
    /// The bytes of the second part that follow the batch.
    rest: Bytes,
}

/// Completes the `partial` batch with bytes from `part`.
fn complete_batch(partial: &Bytes, mut part: Bytes) -> CompletedBatch {
    let length = partial.iter().chain(&part).skip(8).take(4).fold(0, |length, byte| length << 8 | usize::from(*byte));
    let missing = (LOG_OVERHEAD + length).saturating_sub(partial.len()).min(part.len());
    let end = part.split_to(missing);
    CompletedBatch { batch: [&partial[..], &end].concat().into(), rest: part }
}

impl PartitionCursor for ObjectStoreCursor {
    fn next(&mut self) -> Result<Option<RawRecordBatches>, ScanError> {
        while self.range.start < self.range.end
            && let Some(part) = self.next_part()?
        {
            let SelectedBatches { batches, end_offset: end } = self
                .verify_and_select(&part)
                .map_err(|error| self.source.scan_error(self.range.partition, &error.into()))?;
            if !batches.is_empty() {
                let aborted =
                    if self.read_committed { self.aborted_transactions(self.range.start, end)? } else { Vec::new() };
                self.range.start = end;
                return Ok(Some(RawRecordBatches { batches, aborted }));
            }
        }
        Ok(None)
    }
}

impl Drop for ObjectStoreCursor {
    fn drop(&mut self) {
        self.requests.iter().for_each(|request| request.bytes.abort());
    }
}
