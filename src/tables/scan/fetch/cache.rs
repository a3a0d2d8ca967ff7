//! Caches the record batches fetched during sampling, so that the following scan can reuse them.

use std::collections::BTreeMap;

use bytes::Bytes;
use strandline_common::ids::Offset;
use strandline_network::scheduler::FetchedChunk;
use strandline_record::batches;

use crate::source::PartitionOffsetRange;

/// The cache capacity in bytes. A full cache ignores new chunks instead of evicting, because a scan needs the earliest
/// chunks first.
const CAPACITY: usize = 16 << 20;

/// A piece of an offset range, which is either cached or must be fetched.
#[derive(Debug)]
pub(super) enum RangePart {
    Cached(FetchedChunk),
    Missing(PartitionOffsetRange),
}

/// Identifies a cached chunk. The field order keeps a partition's chunks adjacent and sorted by offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ChunkKey {
    read_committed: bool,
    partition: i32,
    start: Offset,
}

/// The cached chunks of one topic.
#[derive(Debug, Default)]
pub(super) struct ChunkCache {
    /// A chunk contains every batch from its first offset up to its `next_offset`.
    chunks: BTreeMap<ChunkKey, FetchedChunk>,
    bytes: usize,
}

impl ChunkCache {
    /// Adds a chunk that was fetched from the start of `range`.
    pub(super) fn insert(&mut self, range: PartitionOffsetRange, read_committed: bool, chunk: &FetchedChunk) {
        // A scan downloads the stored batch anyway, and would do so once for each side of a cached excerpt.
        if chunk.is_excerpt || self.bytes + chunk.batches.len() > CAPACITY {
            return;
        }
        // A fetch returns whole batches, so the chunk may begin before the requested offset.
        let first_batch = batches(&chunk.batches).next().and_then(Result::ok);
        let start = first_batch.map_or(range.start, |batch| batch.base_offset().min(range.start));

        // A slice would keep the whole response in memory.
        let copy = FetchedChunk { batches: Bytes::copy_from_slice(&chunk.batches), ..chunk.clone() };
        self.bytes += copy.batches.len();
        if let Some(replaced) = self.chunks.insert(ChunkKey { read_committed, partition: range.partition, start }, copy)
        {
            self.bytes -= replaced.batches.len();
        }
    }

    /// Returns the first offset and the contents of each chunk that overlaps `range`.
    pub(super) fn overlapping(
        &self,
        range: PartitionOffsetRange,
        read_committed: bool,
    ) -> impl Iterator<Item = (Offset, &FetchedChunk)> {
        let key_at = |start| ChunkKey { read_committed, partition: range.partition, start };
        let chunks = self.chunks.range(key_at(Offset::MIN)..key_at(range.end)).map(|(key, chunk)| (key.start, chunk));
        chunks.filter(move |(_, chunk)| chunk.next_offset > range.start)
    }

    /// Splits a range into cached and missing parts, in offset order.
    pub(super) fn split(&self, range: PartitionOffsetRange, read_committed: bool) -> Vec<RangePart> {
        let mut parts = Vec::new();
        let mut remaining = range;
        for (start, chunk) in self.overlapping(range, read_committed) {
            if remaining.start < start {
                parts.push(RangePart::Missing(PartitionOffsetRange { end: start, ..remaining }));
            }
            if remaining.start < chunk.next_offset.min(range.end) {
                parts.push(RangePart::Cached(chunk.clone()));
                remaining.start = chunk.next_offset;
            }
        }

        if remaining.start < remaining.end {
            parts.push(RangePart::Missing(remaining));
        }
        parts
    }

    /// Removes the chunks that overlap a range.
    pub(super) fn remove(&mut self, range: PartitionOffsetRange, read_committed: bool) {
        let starts: Vec<Offset> = self.overlapping(range, read_committed).map(|(start, _)| start).collect();
        for start in starts {
            if let Some(chunk) = self.chunks.remove(&ChunkKey { read_committed, partition: range.partition, start }) {
                self.bytes -= chunk.batches.len();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: Offset, end: Offset) -> PartitionOffsetRange {
        PartitionOffsetRange { partition: 0, start, end }
    }

    fn missing(cache: &ChunkCache, read_committed: bool) -> Vec<PartitionOffsetRange> {
        let parts = cache.split(range(0, 100), read_committed).into_iter();
        parts.filter_map(|part| if let RangePart::Missing(range) = part { Some(range) } else { None }).collect()
    }

    #[test]
    fn chunks_beyond_the_capacity_are_fetched_again() {
        let mut cache = ChunkCache::default();
        let batches = Bytes::from(vec![0; CAPACITY / 2]);
        for start in [10, 30, 50] {
            let chunk = FetchedChunk { batches: batches.clone(), next_offset: start + 10, ..FetchedChunk::default() };
            cache.insert(range(start, start + 10), true, &chunk);
        }
        assert_eq!(missing(&cache, true), [range(0, 10), range(20, 30), range(40, 100)]);
        assert_eq!(missing(&cache, false), [range(0, 100)]);

        cache.remove(range(15, 35), true);
        assert_eq!(cache.bytes, 0);
    }
}
