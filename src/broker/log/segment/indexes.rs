//! Maintains and searches a segment's offset index and time index.

use std::io;

use strandline_common::ids::{Offset, Timestamp};
use strandline_record::Batch;

use super::{BatchInfo, INITIAL_WINDOW_BYTES, Segment};
use crate::fs::FsyncMode;
use crate::index_file::FilePrefixChecksum;
use crate::offset_index::{self, OffsetIndex, OffsetIndexEntry};
use crate::time_index::{self, TimeIndex, TimeIndexEntry};

/// The entries of a segment's indexes, in their file format.
#[derive(Debug, Clone)]
pub(crate) struct EncodedIndexes {
    offset_index: Vec<u8>,
    time_index: Vec<u8>,
}

/// Builds both indexes from consecutive batches.
pub(super) struct IndexBuilder {
    base_offset: Offset,
    interval: usize,
    offset_index: Vec<u8>,
    time_index: Vec<u8>,
    bytes_since_entry: usize,
    max: TimeIndexEntry,
    last_indexed_timestamp: Timestamp,
}

impl IndexBuilder {
    pub(super) fn new(base_offset: Offset, interval: usize) -> IndexBuilder {
        IndexBuilder {
            base_offset,
            interval,
            offset_index: Vec::new(),
            time_index: Vec::new(),
            bytes_since_entry: 0,
            max: TimeIndexEntry { timestamp: -1, offset: base_offset },
            last_indexed_timestamp: -1,
        }
    }

    pub(super) fn push(&mut self, batch: &BatchInfo) {
        if batch.max_timestamp > self.max.timestamp {
            self.max = TimeIndexEntry { timestamp: batch.max_timestamp, offset: batch.last_offset };
        }
        if self.bytes_since_entry > self.interval {
            self.bytes_since_entry = 0;
            let entry = OffsetIndexEntry { offset: batch.last_offset, position: batch.position };
            self.offset_index.extend_from_slice(&offset_index::encode(self.base_offset, entry));
            self.push_time_entry();
        }
        self.bytes_since_entry += batch.size;
    }

    fn push_time_entry(&mut self) {
        if self.max.timestamp > self.last_indexed_timestamp {
            self.last_indexed_timestamp = self.max.timestamp;
            self.time_index.extend_from_slice(&time_index::encode(self.base_offset, self.max));
        }
    }

    fn finish(mut self) -> EncodedIndexes {
        // The last entry must hold the segment's largest timestamp, because `max_timestamp` reads it from there.
        self.push_time_entry();
        EncodedIndexes { offset_index: self.offset_index, time_index: self.time_index }
    }
}

impl Segment {
    /// Tracks a batch's timestamp and, if `needs_entry` is set, adds index entries for the batch.
    pub(crate) fn index_batch(&self, batch: &BatchInfo, needs_entry: bool) {
        let mut max = self.max_timestamp.lock();
        if max.is_none_or(|max| batch.max_timestamp > max.timestamp) {
            *max = Some(TimeIndexEntry { timestamp: batch.max_timestamp, offset: batch.last_offset });
        }

        if needs_entry {
            let entry = OffsetIndexEntry { offset: batch.last_offset, position: batch.position };
            self.offset_index.push(&offset_index::encode(self.base_offset, entry));
            if let Some(max) = *max {
                self.push_time_entry(max);
            }
        }
    }

    /// Adds a time index entry, unless the last entry has the same or a later timestamp.
    fn push_time_entry(&self, entry: TimeIndexEntry) {
        let last_entry = self.last_time_entry(|_| true);
        if entry.timestamp >= 0 && !matches!(last_entry, Ok(Some(last)) if last.timestamp >= entry.timestamp) {
            self.time_index.push(&time_index::encode(self.base_offset, entry));
        }
    }

    /// Adds the maximum timestamp so far to the time index.
    pub(crate) fn index_max_timestamp(&self) -> io::Result<()> {
        if let Some(max) = self.max_timestamp()? {
            self.push_time_entry(max);
        }
        Ok(())
    }

    /// Returns the size of the larger index in bytes.
    pub(crate) fn index_len(&self) -> usize {
        self.offset_index.len().max(self.time_index.len())
    }

    /// Returns the position from which to walk to reach `offset`.
    pub(crate) fn position_before(&self, offset: Offset) -> io::Result<u32> {
        Ok(self.entry_before(offset)?.map_or(0, |entry| entry.position))
    }

    /// Returns the last offset index entry at or before `offset`.
    pub(super) fn entry_before(&self, offset: Offset) -> io::Result<Option<OffsetIndexEntry>> {
        self.last_offset_entry(|entry| entry.offset <= offset)
    }

    /// Returns the offset from which to search for the first record at or after `timestamp`.
    pub(crate) fn offset_before(&self, timestamp: Timestamp) -> io::Result<Offset> {
        self.with_diagnosis(|| {
            let Some(entry) = self.last_time_entry(|indexed| indexed < timestamp)? else { return Ok(self.base_offset) };
            if self.find(entry.offset)?.is_none_or(|batch| batch.max_timestamp != entry.timestamp) {
                return Err(self.corruption_error(0, "the time index does not match the batches"));
            }
            Ok(entry.offset)
        })
    }

    /// Returns the last indexed batch position at or before `position`, or 0 if there is none.
    pub(crate) fn floor_position(&self, position: u32) -> io::Result<u32> {
        Ok(self.last_offset_entry(|entry| entry.position <= position)?.map_or(0, |entry| entry.position))
    }

    /// Returns the last offset index entry that satisfies `is_before`. Rebuilds the index first if its
    /// file is missing or invalid.
    fn last_offset_entry(&self, is_before: impl Fn(OffsetIndexEntry) -> bool) -> io::Result<Option<OffsetIndexEntry>> {
        let base = self.base_offset;
        let is_valid = |bytes: &[u8]| {
            let index = OffsetIndex::new(base, bytes);
            index.is_valid(self.size()) && index.last().is_none_or(|last| self.entry_matches_log(last))
        };
        let rebuild = || Ok(self.build_indexes()?.offset_index);

        let entry = self.offset_index.floor(is_valid, rebuild, |entry| is_before(offset_index::decode(base, entry)))?;
        Ok(entry.map(|entry| offset_index::decode(base, &entry)))
    }

    /// Returns whether the batch of an index entry is at the entry's position.
    fn entry_matches_log(&self, entry: OffsetIndexEntry) -> bool {
        let bytes = self.sparse_slice(entry.position.into(), self.size(), INITIAL_WINDOW_BYTES);
        bytes.is_ok_and(|bytes| Batch::parse(&bytes).is_ok_and(|batch| batch.last_offset() == entry.offset))
    }

    /// Returns the last time index entry whose timestamp satisfies `is_before`. Rebuilds the index first if its file is
    /// missing or invalid.
    pub(super) fn last_time_entry(&self, is_before: impl Fn(Timestamp) -> bool) -> io::Result<Option<TimeIndexEntry>> {
        let base = self.base_offset;
        let is_valid = |bytes: &[u8]| {
            let index = TimeIndex::new(base, bytes);
            index.is_valid(i64::MAX) && index.last().map_or(self.size() == 0, |last| self.is_max_timestamp(last))
        };
        let rebuild = || Ok(self.build_indexes()?.time_index);

        let entry =
            self.time_index.floor(is_valid, rebuild, |entry| is_before(time_index::decode(base, entry).timestamp))?;
        Ok(entry.map(|entry| time_index::decode(base, &entry)))
    }

    /// Returns whether the last time index entry plausibly holds the segment's maximum timestamp, which retention
    /// relies on.
    fn is_max_timestamp(&self, entry: TimeIndexEntry) -> bool {
        if let Some(digest) = self.summary().digest {
            return digest.max_timestamp == entry.timestamp;
        }
        // Trust the index in an object store, which checksums it, because reading the batches would download them.
        if self.file_cache.fs().remote().is_some() {
            return true;
        }

        // To avoid a full scan, check only the batches near the entry's offset and those at the end of the segment.
        let mut is_present = false;
        let mut is_exceeded = false;
        let mut compare = |offset| {
            self.walk(self.position_before(offset)?, |batch| {
                is_present |= batch.max_timestamp == entry.timestamp;
                is_exceeded |= batch.max_timestamp > entry.timestamp;
                batch.last_offset < offset
            })
        };
        compare(entry.offset).and_then(|()| compare(Offset::MAX)).is_ok() && is_present && !is_exceeded
    }

    /// Walks all batches and returns the entries of both indexes.
    pub(crate) fn build_indexes(&self) -> io::Result<EncodedIndexes> {
        let mut indexes = IndexBuilder::new(self.base_offset, self.index_interval);
        self.walk_to_end(0, |batch| indexes.push(&batch))?;
        Ok(indexes.finish())
    }

    /// Replaces both indexes after [`Segment::diagnose`]. Batches appended during the scan lose their index entries,
    /// but stay readable.
    pub(super) fn repair_indexes(&self, indexes: IndexBuilder) {
        let EncodedIndexes { offset_index, time_index } = indexes.finish();
        let last = TimeIndex::new(self.base_offset, &time_index).last();

        let mut max = self.max_timestamp.lock();
        self.offset_index.set(offset_index);
        self.time_index.set(time_index);
        *max = max.iter().copied().chain(last).max_by_key(|entry| entry.timestamp);
    }

    /// Rebuilds both indexes from the segment's batches.
    pub(crate) fn rebuild_indexes(&self) -> io::Result<()> {
        self.set_indexes(self.build_indexes()?);
        Ok(())
    }

    /// Replaces the entries of both indexes with those from [`Segment::build_indexes`].
    pub(crate) fn set_indexes(&self, indexes: EncodedIndexes) {
        let EncodedIndexes { offset_index, time_index } = indexes;
        let last = TimeIndex::new(self.base_offset, &time_index).last();
        self.offset_index.set(offset_index);
        self.time_index.set(time_index);
        *self.max_timestamp.lock() = last;
    }

    /// Writes the missing entries to the index files.
    pub(crate) fn flush_indexes(&self, durability: FsyncMode) -> io::Result<()> {
        self.offset_index.flush(durability)?;
        self.time_index.flush(durability)
    }

    /// Moves index entries from memory to the files once enough have accumulated.
    pub(crate) fn spill_indexes(&self) {
        // In an object store, indexes are uploaded once, when the segment closes.
        if self.file_cache.fs().remote().is_none() {
            // After a failure, the entries stay in memory, and the next flush reports the error.
            let _ = self.offset_index.spill().and_then(|()| self.time_index.spill());
        }
    }

    /// Completes the time index, and returns the fingerprints of both indexes.
    pub(crate) fn index_fingerprints(&self) -> io::Result<Option<[FilePrefixChecksum; 2]>> {
        self.reopen()?;
        self.index_max_timestamp()?;
        Ok(self.offset_index.fingerprint().zip(self.time_index.fingerprint()).map(Into::into))
    }

    /// Resets both indexes to an earlier [`Segment::index_fingerprints`]. If this returns `false`, they must be
    /// rebuilt.
    pub(crate) fn restore_indexes(&self, [offsets, times]: [FilePrefixChecksum; 2]) -> io::Result<bool> {
        if !self.offset_index.restore(offsets)? || !self.time_index.restore(times)? {
            return Ok(false);
        }

        self.reopen()?;
        Ok(true)
    }

    /// Indexes the batches starting at `position`. Call this after [`Segment::restore_indexes`].
    pub(crate) fn extend_indexes(&self, position: u32) -> io::Result<()> {
        let mut last_indexed = self.floor_position(position)?;
        self.walk_to_end(position, |batch| {
            let needs_entry = (batch.position - last_indexed) as usize > self.index_interval;
            if needs_entry {
                last_indexed = batch.position;
            }
            self.index_batch(&batch, needs_entry);
        })?;
        self.index_max_timestamp()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::FileCache;
    use crate::fs::memory::MemoryFs;
    use crate::segment::SegmentConfig;

    #[test]
    fn floor_position_returns_last_entry_at_or_before_the_position() {
        let cache = FileCache::new(Arc::new(MemoryFs::new()), 8);
        let segment = Segment::create(&cache, "/".as_ref(), 100, SegmentConfig { map_len: 1 << 20, index_interval: 0 });
        for (offset, position) in [(104, 0), (110, 5000), (190, 9000)] {
            segment.offset_index.push(&offset_index::encode(100, OffsetIndexEntry { offset, position }));
        }
        assert_eq!(
            [0, 4999, 5000, 20_000].map(|position| segment.floor_position(position).unwrap()),
            [0, 0, 5000, 9000]
        );
    }
}
