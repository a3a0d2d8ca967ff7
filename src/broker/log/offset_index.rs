//! The offset index: maps an offset to a position in the segment, accurate to `index.interval.bytes`.
//!
//! ```text
//! 0               4           8
//! +---------------+-----------+----
//! | rel. offset   | position  | ...     u32 + u32, big endian, ascending in both
//! +---------------+-----------+----
//! ```
//! An entry contains the *last* offset of a batch, relative to the segment's base offset, and the batch's position in
//! the file. The index for `base.log` is `base.index`.
//!
//! Crash: the file may be missing entries or end in garbage. Entries before the recovery point are synced, and later
//! entries are rebuilt from the batches. An index that is missing, out of order or out of bounds is rebuilt on first
//! use.

use strandline_common::ids::Offset;

/// The size of an entry in bytes.
pub const ENTRY_LEN: usize = 8;

/// An index entry, which maps a batch's last offset to its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetIndexEntry {
    /// The last offset of the batch.
    pub offset: Offset,
    /// The batch's position in the segment.
    pub position: u32,
}

/// Encodes an entry for the segment with base offset `base`.
pub fn encode(base: Offset, entry: OffsetIndexEntry) -> [u8; ENTRY_LEN] {
    let mut bytes = [0; ENTRY_LEN];
    bytes[..4].copy_from_slice(&((entry.offset - base) as u32).to_be_bytes());
    bytes[4..].copy_from_slice(&entry.position.to_be_bytes());
    bytes
}

/// Decodes an entry for the segment with base offset `base`.
pub(crate) fn decode(base: Offset, bytes: &[u8; ENTRY_LEN]) -> OffsetIndexEntry {
    let [o0, o1, o2, o3, p0, p1, p2, p3] = *bytes;
    let offset = base + i64::from(u32::from_be_bytes([o0, o1, o2, o3]));
    OffsetIndexEntry { offset, position: u32::from_be_bytes([p0, p1, p2, p3]) }
}

/// A view of an index's bytes as entries.
#[derive(Debug, Clone, Copy)]
pub struct OffsetIndex<'a> {
    base_offset: Offset,
    entries: &'a [[u8; ENTRY_LEN]],
    /// Whether the bytes end with a complete entry.
    ends_with_whole_entry: bool,
}

impl<'a> OffsetIndex<'a> {
    /// Creates a view of the complete entries in `bytes`, for the segment with base offset `base_offset`.
    pub fn new(base_offset: Offset, bytes: &'a [u8]) -> OffsetIndex<'a> {
        let (entries, rest) = bytes.as_chunks();
        OffsetIndex { base_offset, entries, ends_with_whole_entry: rest.is_empty() }
    }

    /// Iterates over all entries in order.
    pub fn entries(&self) -> impl Iterator<Item = OffsetIndexEntry> {
        self.entries.iter().map(|bytes| self.decode(bytes))
    }

    /// Returns the last entry.
    pub(crate) fn last(&self) -> Option<OffsetIndexEntry> {
        self.get(self.entries.len().wrapping_sub(1))
    }

    /// Returns the entry at `index`.
    fn get(&self, index: usize) -> Option<OffsetIndexEntry> {
        self.entries.get(index).map(|bytes| self.decode(bytes))
    }

    fn decode(&self, bytes: &[u8; ENTRY_LEN]) -> OffsetIndexEntry {
        decode(self.base_offset, bytes)
    }

    /// Returns the position at which to start searching for `offset`: the position in the last entry at or before
    /// `offset`, or 0.
    pub fn floor(&self, offset: Offset) -> u32 {
        let after = self.entries.partition_point(|entry| self.decode(entry).offset <= offset);
        self.get(after.wrapping_sub(1)).map_or(0, |entry| entry.position)
    }

    /// Returns whether all entries are complete, ascending, and within a segment of `segment_len` bytes.
    pub(crate) fn is_valid(&self, segment_len: u64) -> bool {
        let ascending = self.entries.windows(2).all(|pair| {
            let before = self.decode(&pair[0]);
            let after = self.decode(&pair[1]);
            before.offset < after.offset && before.position < after.position
        });
        self.ends_with_whole_entry
            && ascending
            && self.entries.last().is_none_or(|last| u64::from(self.decode(last).position) < segment_len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(entries: &[(Offset, u32)]) -> Vec<u8> {
        entries
            .iter()
            .flat_map(|(offset, position)| encode(100, OffsetIndexEntry { offset: *offset, position: *position }))
            .collect()
    }

    #[test]
    fn floor_returns_last_entry_at_or_before_the_offset() {
        let bytes = index(&[(104, 0), (110, 5000), (190, 9000)]);
        let index = OffsetIndex::new(100, &bytes);
        assert_eq!([100, 104, 109, 110, 500].map(|offset| index.floor(offset)), [0, 0, 0, 5000, 9000]);
    }

    #[test]
    fn index_with_unordered_or_out_of_bounds_entries_is_unsound() {
        let sound = |entries: &[(Offset, u32)]| OffsetIndex::new(100, &index(entries)).is_valid(6000);
        assert!(sound(&[]) && sound(&[(104, 10), (105, 5999)]));
        // A partial entry would misalign any entry appended after it.
        assert!(!OffsetIndex::new(100, &[0]).is_valid(6000));
        assert!(
            !sound(&[(104, 10), (105, 6000)]) && !sound(&[(104, 10), (104, 20)]) && !sound(&[(104, 10), (105, 10)])
        );
    }
}
