//! The time bounds of remote segments, which let a time range scan skip segments and parts of segments.
//!
//! The encoded [`TimeBlock`]s follow the entries of the object's time index, four bytes per entry:
//!
//! ```text
//! | time index entries | i64::MAX, 4 bytes | i64::MAX, 4 bytes | ...
//! ```
//! A lookup never selects an entry with that timestamp, so a reader that does not know about time bounds is unaffected.
//! It would reject an additional section.

use std::ops::Range;

use strandline_common::ids::{Offset, Timestamp};
use strandline_log::time_index::ENTRY_LEN;
use strandline_log::{SkipSearch, TimeBlock, TimeBounds};

use super::files::RemoteStorageError;
use super::remote_log::RemoteLog;

/// The timestamp of the index entries that carry time bounds.
const MARKER: [u8; 8] = Timestamp::MAX.to_be_bytes();
/// The maximum number of blocks per segment, which limits the size of its footer.
const MAX_BLOCKS: usize = 1024;

/// Returns at most [`MAX_BLOCKS`] blocks that cover exactly `offsets`.
pub(crate) fn coarsened(blocks: &[TimeBlock], offsets: Range<Offset>) -> Vec<TimeBlock> {
    let mut covering = Vec::new();
    let mut start = offsets.start;
    for block in blocks {
        let end = block.offsets.end.min(offsets.end);
        if start < end {
            let bounds = if block.offsets.start <= start { block.bounds } else { TimeBounds::UNKNOWN };
            covering.push(TimeBlock { offsets: start..end, bounds });
            start = end;
        }
    }
    if start < offsets.end {
        covering.push(TimeBlock { offsets: start..offsets.end, bounds: TimeBounds::UNKNOWN });
    }

    let merge = |first: TimeBlock, next: TimeBlock| TimeBlock {
        offsets: first.offsets.start..next.offsets.end,
        bounds: first.bounds.union(next.bounds),
    };
    let group_size = covering.len().div_ceil(MAX_BLOCKS).max(1);
    covering.chunks(group_size).filter_map(|group| group.iter().cloned().reduce(merge)).collect()
}

/// Appends `blocks` to an encoded time index.
pub(crate) fn append_to_index(blocks: &[TimeBlock], time_index: &mut Vec<u8>) {
    let encoded: Vec<u8> = blocks.iter().flat_map(TimeBlock::encode).collect();
    for word in encoded.chunks(ENTRY_LEN - MARKER.len()) {
        time_index.extend_from_slice(&MARKER);
        time_index.extend_from_slice(word);
    }
}

/// Returns the blocks at the end of an encoded time index.
pub(crate) fn from_index(time_index: &[u8]) -> Vec<TimeBlock> {
    let (entries, _) = time_index.as_chunks::<ENTRY_LEN>();
    let encoded: Vec<u8> = entries.iter().filter_map(|entry| entry.strip_prefix(&MARKER)).flatten().copied().collect();
    // One ordinary entry may have the marker's timestamp too. It ends up in the remainder.
    let (_, blocks) = encoded.as_rchunks();
    blocks.iter().map(TimeBlock::decode).collect()
}

impl RemoteLog<'_> {
    /// Returns the offsets that a time range scan can skip. Reads a segment's footer only if the state is not enough.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub async fn skippable_offsets(&self, mut search: SkipSearch) -> Result<Vec<Range<Offset>>, RemoteStorageError> {
        for segment in &self.state.segments {
            let offsets = search.clip(&(segment.start..segment.end));
            let bounds =
                TimeBounds { min: segment.min_timestamp.unwrap_or(Timestamp::MIN), max: segment.max_timestamp };
            let is_all_read = search.times.contains(&bounds.min) && search.times.contains(&bounds.max);
            if offsets.is_empty() || is_all_read {
                continue;
            }
            if bounds.excludes(&search.times) {
                search.add(&TimeBlock { offsets, bounds });
                continue;
            }

            for block in self.reader.tail(segment).await?.time_blocks() {
                // The object extends beyond a segment that was truncated after its upload.
                let offsets = block.offsets.start.max(offsets.start)..block.offsets.end.min(offsets.end);
                search.add(&TimeBlock { offsets, ..block });
            }
        }
        Ok(search.skippable)
    }
}

#[cfg(test)]
mod tests {
    use strandline_log::time_index::{self, TimeIndex, TimeIndexEntry};

    use super::*;

    fn block(offsets: Range<Offset>, min: Timestamp, max: Timestamp) -> TimeBlock {
        TimeBlock { offsets, bounds: TimeBounds { min, max } }
    }

    #[test]
    fn blocks_round_trip_without_changing_timestamp_lookups() {
        let blocks = [block(100..105, 3, 10), block(105..111, -1, Timestamp::MAX)];
        for last_timestamp in [20, Timestamp::MAX] {
            let entries = [(10, 104), (last_timestamp, 110)];
            let encode = |(timestamp, offset)| time_index::encode(100, TimeIndexEntry { timestamp, offset });
            let plain = entries.map(encode).concat();
            let mut extended = plain.clone();
            append_to_index(&blocks, &mut extended);

            assert_eq!(from_index(&plain), []);
            assert_eq!(from_index(&extended), blocks);
            for timestamp in [0, 10, 11, 21, Timestamp::MAX] {
                let floor = |bytes| TimeIndex::new(100, bytes).floor(timestamp);
                assert_eq!(floor(&extended), floor(&plain));
            }
        }
    }

    #[test]
    fn offsets_without_bounds_may_have_any_timestamp() {
        let unknown = |offsets| TimeBlock { offsets, bounds: TimeBounds::UNKNOWN };
        let blocks = [block(0..5, 1, 2), block(5..20, 3, 4), block(25..30, 5, 6)];
        assert_eq!(coarsened(&blocks, 10..40), [block(10..20, 3, 4), unknown(20..30), unknown(30..40)]);
    }

    #[test]
    fn many_blocks_are_merged() {
        let blocks: Vec<_> = (0..2048).map(|offset| block(offset..offset + 1, offset, offset)).collect();
        let merged = coarsened(&blocks, 0..2048);
        assert_eq!(merged.len(), MAX_BLOCKS);
        assert_eq!(merged[1], block(2..4, 2, 3));
    }
}
