//! The compaction key map: a fixed-size hash table from each record key to its latest offset.
//!
//! ```text
//! slot (20 bytes): SipHash-2-4 of the key u128 | offset - base offset + 1 u32, or 0 if the slot is empty
//! ```
//! Keys are not stored, so their length does not affect the capacity. A hash collision would delete a live record. Each
//! map therefore uses a new random hash key, which makes collisions impossible to craft. The probability of an
//! accidental collision among 5 million keys is below 2^-83.
//!
//! The table is an anonymous memory map with linear probing. Only the pages in use occupy memory, and dropping the map
//! returns them to the operating system instead of the allocator.

use std::io;

use memmap2::MmapMut;
use siphasher::sip128::SipHasher24;
use strandline_common::ids::Offset;
use strandline_common::random;

const HASH_BYTES: usize = 16;
const SLOT_BYTES: usize = HASH_BYTES + 4;
/// The table has one empty slot for this many keys, which keeps probe sequences short.
const KEYS_PER_EMPTY_SLOT: usize = 4;

type KeyHash = [u8; HASH_BYTES];
type Slot = [u8; SLOT_BYTES];

/// The latest offset of each key.
#[derive(Debug)]
pub(super) struct OffsetMap {
    table: MmapMut,
    hasher: SipHasher24,
    /// The first offset that was inserted.
    base_offset: Offset,
    len: usize,
    capacity: usize,
}

impl OffsetMap {
    /// Returns the largest capacity whose table fits into `bytes`.
    pub(super) fn capacity_for(bytes: usize) -> usize {
        let slots = (bytes / SLOT_BYTES).saturating_sub(1);
        slots / (KEYS_PER_EMPTY_SLOT + 1) * KEYS_PER_EMPTY_SLOT
    }

    /// Creates a map for up to `capacity` keys.
    pub(super) fn with_capacity(capacity: usize) -> io::Result<OffsetMap> {
        // More keys than this cannot have distinct relative offsets.
        let capacity = capacity.min(u32::MAX as usize);
        // At least one slot stays empty, which ends every probe sequence.
        let slots = capacity + capacity / KEYS_PER_EMPTY_SLOT + 1;

        let table = MmapMut::map_anon(slots * SLOT_BYTES)?;
        let hasher = SipHasher24::new_with_key(&random::bytes());
        Ok(OffsetMap { table, hasher, base_offset: 0, len: 0, capacity })
    }

    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Sets a key's latest offset. Returns `false` and changes nothing if the key is new and the map is full, or if the
    /// offset is too far from the first offset.
    #[must_use]
    pub(super) fn insert(&mut self, key: &[u8], offset: Offset) -> bool {
        if self.is_empty() {
            self.base_offset = offset;
        }
        // Relative offsets start at 1, because 0 marks an empty slot.
        let Ok(relative_offset @ 1..) = u32::try_from(offset - self.base_offset + 1) else { return false };

        let hash = self.hasher.hash(key).as_bytes();
        let index = self.find(&hash);
        let slot: &mut Slot = &mut self.table.as_chunks_mut().0[index];
        if relative_offset_in(slot) == 0 {
            if self.len == self.capacity {
                return false;
            }
            self.len += 1;
        }

        slot[..HASH_BYTES].copy_from_slice(&hash);
        slot[HASH_BYTES..].copy_from_slice(&relative_offset.to_le_bytes());
        true
    }

    /// Returns a key's latest offset.
    pub(super) fn get(&self, key: &[u8]) -> Option<Offset> {
        let index = self.find(&self.hasher.hash(key).as_bytes());
        let distance = relative_offset_in(&self.slots()[index]).checked_sub(1)?;
        Some(self.base_offset + i64::from(distance))
    }

    fn slots(&self) -> &[Slot] {
        self.table.as_chunks().0
    }

    /// Returns the index of the slot that contains `hash`, or of the empty slot where it belongs.
    fn find(&self, hash: &KeyHash) -> usize {
        let slots = self.slots();
        let high_bits = u128::from_le_bytes(*hash) >> 64;
        let mut index = ((high_bits * slots.len() as u128) >> 64) as usize;

        while relative_offset_in(&slots[index]) != 0 && slots[index][..HASH_BYTES] != *hash {
            index = if index + 1 == slots.len() { 0 } else { index + 1 };
        }
        index
    }
}

fn relative_offset_in(slot: &Slot) -> u32 {
    let [.., a, b, c, d] = *slot;
    u32::from_le_bytes([a, b, c, d])
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn map_matches_a_hash_map_of_the_same_capacity(
            capacity in 0..40usize,
            base_offset in 0..1i64 << 60,
            keys in vec(vec(0..4u8, 0..4), 0..100),
        ) {
            let mut map = OffsetMap::with_capacity(capacity).unwrap();
            let mut model = HashMap::new();
            for (offset, key) in (base_offset..).zip(&keys) {
                let fits = model.len() < capacity || model.contains_key(key);
                prop_assert_eq!(map.insert(key, offset), fits);
                if fits {
                    model.insert(key, offset);
                }
            }

            for key in &keys {
                prop_assert_eq!(map.get(key), model.get(key).copied());
            }
        }

        #[test]
        fn table_fits_its_memory_limit(bytes in SLOT_BYTES..1 << 20) {
            let map = OffsetMap::with_capacity(OffsetMap::capacity_for(bytes)).unwrap();
            prop_assert!(map.table.len() <= bytes);
        }
    }

    #[test]
    fn default_buffer_holds_more_keys_than_in_kafka() {
        // Kafka fills 90% of its 24-byte slots.
        assert!(OffsetMap::capacity_for(128 << 20) >= (128 << 20) / 24 * 9 / 10);
    }

    #[test]
    fn offset_beyond_the_relative_range_is_rejected() {
        let mut map = OffsetMap::with_capacity(10).unwrap();
        let last = 7 + i64::from(u32::MAX) - 1;
        assert!(map.insert(b"key", 7));
        assert!(map.insert(b"key", last));
        assert!(!map.insert(b"key", last + 1));
        assert_eq!(map.get(b"key"), Some(last));
    }

    #[test]
    fn each_map_uses_its_own_hash_key() {
        let hash = || OffsetMap::with_capacity(1).unwrap().hasher.hash(b"key").as_bytes();
        assert_ne!(hash(), hash());
    }
}
