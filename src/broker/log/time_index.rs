//! The time index: maps a timestamp to the offset from which to search for it.
//!
//! ```text
//! 0                        8               12
//! +------------------------+---------------+----
//! | timestamp (ms)         | rel. offset   | ...     i64 + u32, big endian, ascending timestamps
//! +------------------------+---------------+----
//! ```
//! An entry contains the maximum timestamp so far, and the last offset of the batch with that timestamp. The last entry
//! of a closed segment holds the segment's maximum timestamp. The index for `base.log` is `base.timeindex`.
//!
//! Crash: recovery is the same as for the offset index.

use strandline_common::ids::{Offset, Timestamp};

/// The size of an entry in bytes.
pub const ENTRY_LEN: usize = 12;

/// A time index entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeIndexEntry {
    /// The largest timestamp so far.
    pub timestamp: Timestamp,
    /// The last offset of the batch with that timestamp.
    pub offset: Offset,
}

/// Encodes an entry for the segment with base offset `base`.
pub fn encode(base: Offset, entry: TimeIndexEntry) -> [u8; ENTRY_LEN] {
    let mut bytes = [0; ENTRY_LEN];
    bytes[..8].copy_from_slice(&entry.timestamp.to_be_bytes());
    bytes[8..].copy_from_slice(&((entry.offset - base) as u32).to_be_bytes());
    bytes
}

/// Decodes an entry for the segment with base offset `base`.
pub(crate) fn decode(base: Offset, bytes: &[u8; ENTRY_LEN]) -> TimeIndexEntry {
    let [t0, t1, t2, t3, t4, t5, t6, t7, o0, o1, o2, o3] = *bytes;
    let offset = base + i64::from(u32::from_be_bytes([o0, o1, o2, o3]));
    TimeIndexEntry { timestamp: i64::from_be_bytes([t0, t1, t2, t3, t4, t5, t6, t7]), offset }
}

/// A view of an index's bytes as entries.
#[derive(Debug, Clone, Copy)]
pub struct TimeIndex<'a> {
    base_offset: Offset,
    entries: &'a [[u8; ENTRY_LEN]],
    /// Whether the bytes end with a complete entry.
    ends_with_whole_entry: bool,
}

impl<'a> TimeIndex<'a> {
    /// Creates a view of the complete entries in `bytes`, for the segment with base offset `base_offset`.
    pub fn new(base_offset: Offset, bytes: &'a [u8]) -> TimeIndex<'a> {
        let (entries, rest) = bytes.as_chunks();
        TimeIndex { base_offset, entries, ends_with_whole_entry: rest.is_empty() }
    }

    /// Iterates over all entries in order.
    pub fn entries(&self) -> impl Iterator<Item = TimeIndexEntry> {
        self.entries.iter().map(|bytes| self.decode(bytes))
    }

    /// Returns the last entry.
    pub(crate) fn last(&self) -> Option<TimeIndexEntry> {
        self.entries.last().map(|bytes| self.decode(bytes))
    }

    /// Returns the offset at which to start searching for the first record at or after `timestamp`. This is the offset
    /// in the last entry with an earlier timestamp, because all records up to that offset are also earlier.
    pub fn floor(&self, timestamp: Timestamp) -> Offset {
        let after = self.entries.partition_point(|entry| self.decode(entry).timestamp < timestamp);
        self.entries.get(after.wrapping_sub(1)).map_or(self.base_offset, |entry| self.decode(entry).offset)
    }

    /// Returns whether all entries are complete, ascending, and refer to offsets before `next_offset`.
    pub(crate) fn is_valid(&self, next_offset: Offset) -> bool {
        let ascending = self.entries.windows(2).all(|pair| {
            let before = self.decode(&pair[0]);
            let after = self.decode(&pair[1]);
            before.timestamp < after.timestamp && before.offset < after.offset
        });
        let is_valid = self.entries.first().is_none_or(|first| self.decode(first).timestamp >= -1);
        self.ends_with_whole_entry && ascending && is_valid && self.last().is_none_or(|last| last.offset < next_offset)
    }

    fn decode(&self, bytes: &[u8; ENTRY_LEN]) -> TimeIndexEntry {
        decode(self.base_offset, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(entries: &[(Timestamp, Offset)]) -> Vec<u8> {
        let entry =
            |(timestamp, offset): &(Timestamp, Offset)| TimeIndexEntry { timestamp: *timestamp, offset: *offset };
        entries.iter().flat_map(|pair| encode(100, entry(pair))).collect()
    }

    #[test]
    fn floor_returns_last_entry_before_the_timestamp() {
        let bytes = index(&[(10, 104), (20, 110)]);
        let index = TimeIndex::new(100, &bytes);
        assert_eq!([5, 10, 11, 20, 21].map(|timestamp| index.floor(timestamp)), [100, 100, 104, 104, 110]);
        assert_eq!(index.last(), Some(TimeIndexEntry { timestamp: 20, offset: 110 }));
        assert!(!TimeIndex::new(100, &bytes[1..]).is_valid(111));
        assert!(index.is_valid(111) && !index.is_valid(110));
    }

    #[test]
    fn index_with_unordered_entries_is_unsound() {
        assert!(!TimeIndex::new(100, &index(&[(20, 104), (10, 105)])).is_valid(1000));
        assert!(!TimeIndex::new(100, &index(&[(20, 104), (30, 104)])).is_valid(1000));
    }
}
