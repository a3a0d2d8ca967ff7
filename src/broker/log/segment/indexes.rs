//! Maintains and searches a segment's offset index and time index.

use std::io;

use strandline_common::ids::{Offset, Timestamp};
use strandline_record::Batch;

use super::{BatchInfo, INITIAL_WINDOW_BYTES, Segment};
use crate::fs::FsyncMode;
use crate::index_file::FilePrefixChecksum;
use crate::offset_index::{self, OffsetIndex, OffsetIndexEntry};
use crate::time_index::{self, TimeIndex, TimeIndexEntry};

impl Segment {
    /// Updates the indexes with a batch. `needs_entry` says whether it gets an entry.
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

    /// Adds the entry of the largest timestamp so far to the time index.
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
        self.last_indexed_position(|entry| entry.offset <= offset)
    }

    /// Returns a position at or before `position` where a batch begins, according to the index alone.
    pub(crate) fn floor_position(&self, position: u32) -> io::Result<u32> {
        self.last_indexed_position(|entry| entry.position <= position)
    }

    /// Returns the position of the last indexed batch that satisfies `is_before`, or 0. Rebuilds the index first if its
    /// file is missing or invalid.
    fn last_indexed_position(&self, is_before: impl Fn(OffsetIndexEntry) -> bool) -> io::Result<u32> {
        let base = self.base_offset;
        let is_valid = |bytes: &[u8]| {
            let index = OffsetIndex::new(base, bytes);
            index.is_sound(self.size()) && index.last().is_none_or(|last| self.entry_matches_log(last))
        };
        let rebuild = || Ok(self.build_indexes()?.0);

        let entry = self.offset_index.floor(is_valid, rebuild, |entry| is_before(offset_index::decode(base, entry)))?;
        Ok(entry.map_or(0, |entry| offset_index::decode(base, &entry).position))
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
        let is_valid =
            |bytes: &[u8]| TimeIndex::new(base, bytes).is_sound(i64::MAX) && (!bytes.is_empty() || self.size() == 0);
        let rebuild = || Ok(self.build_indexes()?.1);

        let entry =
            self.time_index.floor(is_valid, rebuild, |entry| is_before(time_index::decode(base, entry).timestamp))?;
        Ok(entry.map(|entry| time_index::decode(base, &entry)))
    }

    /// Walks all batches and returns the entries of both indexes.
    pub(crate) fn build_indexes(&self) -> io::Result<(Vec<u8>, Vec<u8>)> {
        let mut offset_index = Vec::new();
        let mut time_index = Vec::new();
        let mut bytes_since_entry = 0;
        let mut max = TimeIndexEntry { timestamp: -1, offset: self.base_offset };
        let mut last_indexed_timestamp = -1;

        let mut push_time_entry = |max: TimeIndexEntry| {
            if max.timestamp > last_indexed_timestamp {
                last_indexed_timestamp = max.timestamp;
                time_index.extend_from_slice(&time_index::encode(self.base_offset, max));
            }
        };

        self.walk(0, |info| {
            if info.max_timestamp > max.timestamp {
                max = TimeIndexEntry { timestamp: info.max_timestamp, offset: info.last_offset };
            }
            if bytes_since_entry > self.index_interval {
                bytes_since_entry = 0;
                let entry = OffsetIndexEntry { offset: info.last_offset, position: info.position };
                offset_index.extend_from_slice(&offset_index::encode(self.base_offset, entry));
                push_time_entry(max);
            }
            bytes_since_entry += info.size;
            true
        })?;

        // The last entry must hold the segment's largest timestamp, because `max_timestamp` reads it from there.
        push_time_entry(max);
        Ok((offset_index, time_index))
    }

    /// Rebuilds both indexes after the file's content was found to differ from them.
    pub(crate) fn rebuild_indexes(&self) -> io::Result<()> {
        let (offset_index, time_index) = self.build_indexes()?;
        self.set_indexes(offset_index, time_index);
        Ok(())
    }

    /// Replaces the entries of both indexes with those from [`Segment::build_indexes`].
    pub(crate) fn set_indexes(&self, offset_index: Vec<u8>, time_index: Vec<u8>) {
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
        if self.handles.fs().remote().is_none() {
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

    /// Resets both indexes to an earlier [`Segment::index_fingerprints`]. If this returns `false`, they must be rebuilt.
    pub(crate) fn restore_indexes(&mut self, [offsets, times]: [FilePrefixChecksum; 2]) -> io::Result<bool> {
        if !self.offset_index.restore(offsets)? || !self.time_index.restore(times)? {
            return Ok(false);
        }

        self.is_unverified = true;
        self.reopen()?;
        Ok(true)
    }

    /// Indexes the batches from `position` on, after [`Segment::restore_indexes`].
    pub(crate) fn extend_indexes(&self, position: u32) -> io::Result<()> {
        let mut last_indexed = self.floor_position(position)?;
        self.walk(position, |batch| {
            let needs_entry = (batch.position - last_indexed) as usize > self.index_interval;
            if needs_entry {
                last_indexed = batch.position;
            }
            self.index_batch(&batch, needs_entry);
            true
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
    fn the_floor_of_a_position_is_the_last_entry_at_or_before_it() {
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
