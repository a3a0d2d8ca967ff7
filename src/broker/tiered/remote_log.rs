//! Reads a partition's remote segments: fetches by offset, timestamp lookups and aborted transaction lookups.
//!
//! Batches are verified and returned unmodified, as slices of the [`SegmentReader`]'s buffers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_log::{AbortedTxn, TieredLogStart, TimestampAndOffset};
use strandline_log::{MarkersToRewrite, first_record};
use strandline_record::{Batch, LOG_OVERHEAD, batches};

use super::files::{RemoteSegmentStore, RemoteStorageError};
use super::names::{self, RemotePartitionDir};
use super::object::{CorruptSegment, SegmentFooter};
use super::state::{RemoteLogState, RemoteSegment};

/// The read size for timestamp lookups.
const TIME_SEARCH_READ_BYTES: usize = 1 << 20;
/// The extra bytes to read to allow for batches before the requested batch, because the index is sparse.
const INDEX_SLACK_BYTES: usize = 128 << 10;

/// Reads remote segment objects, optionally through a cache.
pub trait SegmentReader: Send + Sync {
    /// Returns a non-empty prefix of a byte range of the segment's batches: as much as is available without copying.
    fn bytes<'a>(
        &'a self,
        segment: &'a RemoteSegment,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Bytes, RemoteStorageError>>;
    /// Returns the indexes and metadata that follow the batches.
    fn tail<'a>(&'a self, segment: &'a RemoteSegment) -> BoxFuture<'a, Result<Arc<SegmentFooter>, RemoteStorageError>>;
    /// Returns the position of the batch with `offset`, if it is known without the index.
    fn position(&self, _segment: &RemoteSegment, _offset: Offset) -> Option<u64> {
        None
    }
    /// Records where a reader stopped: the batch with `offset` starts at `position`.
    fn stopped(&self, _segment: &RemoteSegment, _offset: Offset, _position: u64) {}
}

impl SegmentReader for RemoteSegmentStore {
    fn bytes<'a>(
        &'a self,
        segment: &'a RemoteSegment,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Bytes, RemoteStorageError>> {
        Box::pin(self.read(&segment.object, range))
    }

    fn tail<'a>(&'a self, segment: &'a RemoteSegment) -> BoxFuture<'a, Result<Arc<SegmentFooter>, RemoteStorageError>> {
        Box::pin(async move { Ok(Arc::new(RemoteSegmentStore::tail(self, segment).await?)) })
    }
}

/// A view of a partition's records in the object store.
#[derive(Clone, Copy)]
pub struct RemoteLog<'a> {
    /// The state that lists the partition's segments.
    pub state: &'a RemoteLogState,
    /// The reader for the segments' objects.
    pub reader: &'a dyn SegmentReader,
}

impl RemoteLog<'_> {
    /// Reads up to `max_bytes` of whole batches from a single segment, starting with the first batch that ends at or
    /// after `offset`. With `min_one`, the first batch is returned even if it exceeds `max_bytes`. Returns `None` if
    /// the store has no records at or after `offset`.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub async fn read(
        &self,
        offset: Offset,
        max_bytes: usize,
        min_one: bool,
    ) -> Result<Option<Bytes>, RemoteStorageError> {
        let Some(first) = self.state.find(offset) else { return Ok(None) };
        for segment in &self.state.segments[first..] {
            if let Some(records) = self.read_segment(segment, offset, max_bytes, min_one).await? {
                return Ok(Some(records));
            }
        }
        Ok(None)
    }

    /// Reads up to `max_bytes` of batches, starting with the one that contains `offset`. With `min_one`, the first
    /// batch is returned even if it is larger. Returns `None` if the segment has no such batch.
    async fn read_segment(
        &self,
        segment: &RemoteSegment,
        offset: Offset,
        max_bytes: usize,
        min_one: bool,
    ) -> Result<Option<Bytes>, RemoteStorageError> {
        // A sequential reader resumes at the exact position where it stopped. Otherwise, the sparse index points before
        // the batch, so read extra bytes to reach it.
        let (mut position, slack_bytes) = match self.reader.position(segment, offset) {
            Some(exact) => (exact, 0),
            None if offset > segment.start => {
                let tail = self.reader.tail(segment).await?;
                (tail.position_before(offset), INDEX_SLACK_BYTES)
            }
            None => (0, 0),
        };

        let corrupt = |reason| RemoteStorageError::CorruptBatch { object: segment.object.clone(), offset, reason };
        let is_resuming = position > 0 && slack_bytes == 0;
        let mut selector = BatchSelector {
            offsets: offset..segment.end,
            object_end: names::end_of(&segment.object).unwrap_or(Offset::MAX),
            previous_end: if is_resuming { offset } else { 0 },
            max_bytes,
            min_one,
        };

        let mut needs_whole_batch = false;
        while position < segment.bytes {
            let read_len = (max_bytes + slack_bytes).max(INDEX_SLACK_BYTES) as u64;
            let read_end = segment.bytes.min(position + read_len);
            let bytes = if needs_whole_batch {
                self.whole_batch(segment, position).await?
            } else {
                self.reader.bytes(segment, position..read_end).await?
            };

            match selector.select(&bytes) {
                RemoteBatchScanResult::Batches { range, next } => {
                    if !range.is_empty() {
                        self.reader.stopped(segment, next, position + range.end as u64);
                    }
                    return Ok(Some(bytes.slice(range)));
                }
                RemoteBatchScanResult::Corrupt(reason) => return Err(corrupt(reason)),
                RemoteBatchScanResult::End => return Ok(None),
                RemoteBatchScanResult::Skipped(0) if needs_whole_batch => {
                    return Err(corrupt(format!("it has no valid batch at byte {position}")));
                }
                // The first batch extends past these bytes, so read it in full.
                RemoteBatchScanResult::Skipped(0) => needs_whole_batch = true,
                RemoteBatchScanResult::Skipped(skipped_bytes) => {
                    position += skipped_bytes as u64;
                    needs_whole_batch = false;
                }
            }
        }

        Ok(None)
    }

    /// Returns the batch at a position.
    async fn whole_batch(&self, segment: &RemoteSegment, position: u64) -> Result<Bytes, RemoteStorageError> {
        let header_end = position + LOG_OVERHEAD as u64;
        let header = self.read_exact(segment, position..segment.bytes.min(header_end)).await?;
        let length = header.get(8..12).and_then(|length| length.try_into().ok()).map_or(0, u32::from_be_bytes);

        let batch_end = header_end + u64::from(length);
        self.read_exact(segment, position..segment.bytes.min(batch_end)).await
    }

    async fn read_exact(&self, segment: &RemoteSegment, range: Range<u64>) -> Result<Bytes, RemoteStorageError> {
        let first = self.reader.bytes(segment, range.clone()).await?;
        let mut position = range.start + first.len() as u64;
        if position >= range.end {
            return Ok(first);
        }

        let mut joined = BytesMut::from(&first[..]);
        while position < range.end {
            let next = self.reader.bytes(segment, position..range.end).await?;
            position += next.len() as u64;
            joined.extend_from_slice(&next);
        }
        Ok(joined.freeze())
    }

    /// Returns the aborted transactions with records in `from..to`.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub async fn aborted(&self, from: Offset, to: Offset) -> Result<Vec<AbortedTxn>, RemoteStorageError> {
        // Deduplicate, because a transaction may span several segments.
        let mut found = BTreeMap::new();
        for segment in self.state.find(from).map_or(&[][..], |first| &self.state.segments[first..]) {
            if segment.aborted_from.is_some_and(|first| first < to) {
                let tail = self.reader.tail(segment).await?;
                let overlaps = |txn: &&AbortedTxn| txn.first_offset < to && txn.last_offset >= from;
                found.extend(tail.aborted.iter().filter(overlaps).map(|txn| (txn.last_offset, *txn)));
            }
        }
        Ok(found.into_values().collect())
    }

    /// Returns the first record at or after both `timestamp` and offset `start`.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub async fn find_time(
        &self,
        timestamp: Timestamp,
        start: Offset,
    ) -> Result<Option<TimestampAndOffset>, RemoteStorageError> {
        let may_match = |segment: &&RemoteSegment| segment.max_timestamp >= timestamp && segment.end > start;
        for segment in self.state.segments.iter().filter(may_match) {
            let tail = self.reader.tail(segment).await?;
            let at_least_one_batch = true;
            let mut offset = tail.offset_before(timestamp).max(segment.start).max(start);

            while offset < segment.end
                && let Some(bytes) =
                    self.read_segment(segment, offset, TIME_SEARCH_READ_BYTES, at_least_one_batch).await?
            {
                let from = offset;
                for batch in batches(&bytes).map_while(Result::ok) {
                    offset = batch.next_offset();
                    let wanted = |record: &TimestampAndOffset| record.timestamp >= timestamp && record.offset >= from;
                    if batch.max_timestamp() >= timestamp
                        && let Some(found) =
                            first_record(batch.as_bytes(), wanted).map_err(|error| CorruptSegment(error.0))?
                    {
                        return Ok(Some(found));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Returns the first record with the largest timestamp in the store.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub async fn largest_timestamp(&self) -> Result<Option<TimestampAndOffset>, RemoteStorageError> {
        match self.state.segments.iter().map(|segment| segment.max_timestamp).max() {
            Some(largest) => self.find_time(largest, self.state.log_start).await,
            None => Ok(None),
        }
    }

    /// Returns the state from which an empty local log can start after the remote segment that contains `offset - 1`,
    /// or `None` if the store does not reach that offset. `name` is the partition's own directory, and `leader_epoch`
    /// is set if this replica is the leader.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub async fn log_start_after(
        &self,
        name: &RemotePartitionDir,
        offset: Offset,
        leader_epoch: Option<LeaderEpoch>,
    ) -> Result<Option<TieredLogStart>, RemoteStorageError> {
        let index = self.state.segments.partition_point(|segment| segment.end < offset);
        let Some(segment) = self.state.segments.get(index) else { return Ok(None) };
        let tail = self.reader.tail(segment).await?;

        let mut start = TieredLogStart {
            log_start: self.state.log_start,
            offset: segment.end,
            epochs: tail.epochs.clone(),
            producers: tail.producers.to_vec(),
            markers: None,
        };

        let damaged = |error| CorruptSegment(format!("{}: {error}", segment.object));
        // The segment was inherited from another topic incarnation, whose producers do not apply to this one.
        if !segment.object.starts_with(&format!("{name}/")) {
            start.forget_producers().map_err(damaged)?;
        }
        start.markers =
            leader_epoch.map(|leader_epoch| MarkersToRewrite { leader_epoch, aborted_txns: tail.aborted.clone() });
        Ok(Some(start))
    }
}

/// The result of scanning part of a segment for the requested batches.
enum RemoteBatchScanResult {
    /// The byte range of the batches to return, and the offset after them.
    Batches { range: Range<usize>, next: Offset },
    /// Only batches before the requested offset were found. Contains their total size.
    Skipped(usize),
    /// The next batch is beyond the segment's end offset, because the segment was truncated after its upload.
    End,
    /// A damaged batch that may contain the requested offset.
    Corrupt(String),
}

/// Selects the batches for one read from consecutive parts of a segment.
struct BatchSelector {
    /// From the requested offset to the end of the segment.
    offsets: Range<Offset>,
    /// The end offset of the object, which may contain more than the segment.
    object_end: Offset,
    /// The offset after the last valid batch.
    previous_end: Offset,
    max_bytes: usize,
    min_one: bool,
}

impl BatchSelector {
    /// Selects the requested batches in `bytes`, stopping at the first corrupt batch.
    fn select(&mut self, bytes: &[u8]) -> RemoteBatchScanResult {
        let offset = self.offsets.start;
        // `range` covers the selected bytes. While batches are being skipped, it is empty and marks the scan position.
        let mut range = 0..0;
        for batch in batches(bytes).map_while(Result::ok) {
            let batch_end = range.end + batch.size_in_bytes();
            let is_too_large = batch_end - range.start > self.max_bytes;
            let is_beyond_end = batch.next_offset() > self.offsets.end;
            if !range.is_empty() && (is_too_large || is_beyond_end) {
                break;
            }

            let following = bytes[batch_end..].first_chunk().copied().map(Offset::from_be_bytes);
            match self.verify(&batch, following) {
                Ok(()) => self.previous_end = batch.next_offset(),
                Err(_) if !range.is_empty() => break,
                // A batch with a bad CRC can be skipped if the requested offset is past it. An overlap cannot, because
                // either offset may be the corrupt one.
                Err(_) if batch.verify_crc().is_err() && following.is_some_and(|following| following <= offset) => {
                    range = batch_end..batch_end;
                    continue;
                }
                Err(reason) => return RemoteBatchScanResult::Corrupt(reason),
            }

            if is_beyond_end {
                return RemoteBatchScanResult::End;
            } else if batch.next_offset() <= offset {
                range.start = batch_end;
            } else if is_too_large && !self.min_one {
                return RemoteBatchScanResult::Batches { range, next: offset };
            }
            range.end = batch_end;
        }

        if range.is_empty() {
            return RemoteBatchScanResult::Skipped(range.end);
        }
        RemoteBatchScanResult::Batches { range, next: self.previous_end }
    }

    /// Validates a batch. `following` is the base offset of the next batch, if known.
    fn verify(&self, batch: &Batch<'_>, following: Option<Offset>) -> Result<(), String> {
        batch.verify_crc().map_err(|error| error.to_string())?;

        // The CRC does not cover the base offset.
        let base_offset = batch.base_offset();
        let follows_gap = base_offset > self.previous_end;
        // A gap may come from compaction or from a corrupt base offset, which would overlap the following batch.
        let end = match following {
            Some(following) if follows_gap => following,
            _ => self.object_end,
        };
        if base_offset < self.previous_end || batch.next_offset() > end {
            return Err(format!("the batch at offset {base_offset} overlaps its neighbors"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use strandline_record::{BatchBuilder, BatchOptions};

    use super::*;

    fn batch(base_offset: Offset) -> Bytes {
        let mut builder = BatchBuilder::new(BatchOptions { base_offset, ..Default::default() });
        builder.append(0, None, Some(b"value"), std::iter::empty());
        builder.build().unwrap()
    }

    #[test]
    fn no_flipped_bit_changes_or_skips_a_record() {
        let size = batch(0).len();
        let original = [0, 1, 2, 3].map(batch).concat();
        let is_in_leader_epoch = |bit: &usize| (12..16).contains(&(bit / 8 % size));
        for bit in (0..8 * original.len()).filter(|bit| !is_in_leader_epoch(bit)) {
            let mut bytes = original.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);

            for offset in 0..4 {
                let position = offset as usize * size;
                let mut selector = BatchSelector {
                    offsets: offset..4,
                    object_end: 4,
                    previous_end: 0,
                    max_bytes: 1000,
                    min_one: true,
                };
                match selector.select(&bytes) {
                    RemoteBatchScanResult::Batches { range, .. } => {
                        assert!(original[position..].starts_with(&bytes[range]), "bit {bit}")
                    }
                    RemoteBatchScanResult::End => panic!("bit {bit} hides offset {offset}"),
                    RemoteBatchScanResult::Skipped(_) | RemoteBatchScanResult::Corrupt(_) => {
                        assert!(bit / 8 < position + size, "bit {bit}")
                    }
                }
            }
        }
    }
}
