//! Tracks the latest record of each key. This is the only implementation of the rule below.
//!
//! A *head* is the last record of a key in one partition. If a key has heads in several partitions, the newest
//! timestamp wins, and then the higher partition. The winner is the key's *current* record, unless it is a tombstone.

use ahash::RandomState;
use hashbrown::HashTable;
use strandline_common::ids::{Offset, Timestamp};

use super::{NONE, RowId, chain};

/// The position of a record, and the fields that decide whether it is current.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UpsertRecordMetadata {
    pub(crate) partition: i32,
    pub(crate) offset: Offset,
    pub(crate) timestamp: Timestamp,
    pub(crate) is_tombstone: bool,
}

struct LatestKeyRecord {
    record: UpsertRecordMetadata,
    /// The location of the key in [`KeyIndex::key_bytes`].
    key_start: usize,
    key_len: u32,
    /// The key's head in another partition, or `NONE`.
    next_head: u32,
    /// The row assigned to this record, or `NONE`.
    row: RowId,
    /// Whether this head starts the key's chain.
    is_first: bool,
    /// Whether this head is listed in [`KeyIndex::changed_heads`].
    is_changed: bool,
    /// Whether the record has been deleted from the log.
    is_expired: bool,
}

/// A hash table entry. It stores the hash so that the table can grow without reading any key.
struct KeyIndexHashEntry {
    hash: u32,
    first_head: u32,
}

/// Spreads a stored hash over 64 bits, because the table uses both the lowest and the highest bits.
fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// The rows that a commit added and removed.
pub(super) struct CommittedRows {
    /// The partition and offset of each added row, in row order.
    pub(super) partitions: Vec<i32>,
    pub(super) offsets: Vec<Offset>,
    pub(super) removed: Vec<RowId>,
}

/// The heads of all keys, stored without a separate allocation per key.
#[derive(Default)]
pub(crate) struct KeyIndex {
    hasher: RandomState,
    table: HashTable<KeyIndexHashEntry>,
    heads: Vec<LatestKeyRecord>,
    key_bytes: Vec<u8>,
    /// The first head of each key that has changed since the last commit.
    changed_heads: Vec<u32>,
    /// The rows whose records have been replaced since the last commit.
    replaced_rows: Vec<RowId>,
}

impl KeyIndex {
    /// Returns the number of heads, including tombstones.
    pub(crate) fn head_count(&self) -> usize {
        self.heads.len()
    }

    fn head(&self, id: u32) -> &LatestKeyRecord {
        &self.heads[id as usize]
    }

    fn key(&self, head: &LatestKeyRecord) -> &[u8] {
        &self.key_bytes[head.key_start..][..head.key_len as usize]
    }

    fn hash(&self, key: &[u8]) -> u32 {
        self.hasher.hash_one(key) as u32
    }

    fn first_head(&self, hash: u32, key: &[u8]) -> Option<u32> {
        let matches = |slot: &KeyIndexHashEntry| slot.hash == hash && self.key(self.head(slot.first_head)) == key;
        self.table.find(spread(hash), matches).map(|slot| slot.first_head)
    }

    fn heads_from(&self, first: u32) -> impl Iterator<Item = u32> {
        chain(first, |id| self.head(id).next_head)
    }

    /// Adds a record and returns its head. The records of each partition must arrive in offset order.
    pub(crate) fn add(&mut self, key: &[u8], record: UpsertRecordMetadata) -> u32 {
        let hash = self.hash(key);
        let Some(first) = self.first_head(hash, key) else { return self.add_key(hash, key, record) };
        self.mark_changed(first);
        let existing = self.heads_from(first).find(|id| self.head(*id).record.partition == record.partition);
        let Some(id) = existing else { return self.add_partition(first, record) };
        self.release_row(id);
        let head = &mut self.heads[id as usize];
        head.record = record;
        head.is_expired = false;
        id
    }

    /// Adds a new key with its first head (the key's latest record in one partition), and returns the head's ID.
    fn add_key(&mut self, hash: u32, key: &[u8], record: UpsertRecordMetadata) -> u32 {
        let id = self.heads.len() as u32;
        self.heads.push(LatestKeyRecord {
            record,
            key_start: self.key_bytes.len(),
            key_len: key.len() as u32,
            next_head: NONE,
            row: NONE,
            is_first: true,
            is_changed: true,
            is_expired: false,
        });

        self.key_bytes.extend_from_slice(key);
        self.changed_heads.push(id);
        self.table.insert_unique(spread(hash), KeyIndexHashEntry { hash, first_head: id }, |slot| spread(slot.hash));
        id
    }

    fn add_partition(&mut self, first: u32, record: UpsertRecordMetadata) -> u32 {
        let id = self.heads.len() as u32;
        let head = LatestKeyRecord {
            record,
            row: NONE,
            is_first: false,
            is_changed: false,
            is_expired: false,
            ..*self.head(first)
        };
        self.heads.push(head);
        self.heads[first as usize].next_head = id;
        id
    }

    fn mark_changed(&mut self, first: u32) {
        if !std::mem::replace(&mut self.heads[first as usize].is_changed, true) {
            self.changed_heads.push(first);
        }
    }

    fn release_row(&mut self, id: u32) {
        let row = std::mem::replace(&mut self.heads[id as usize].row, NONE);
        if row != NONE {
            self.replaced_rows.push(row);
        }
    }

    /// Forgets the records that match a predicate. This visits every key.
    pub(super) fn expire(&mut self, is_expired: impl Fn(&UpsertRecordMetadata) -> bool) {
        for first in 0..self.heads.len() as u32 {
            let mut id = if self.head(first).is_first { first } else { NONE };
            while id != NONE {
                if is_expired(&self.head(id).record) {
                    self.heads[id as usize].is_expired = true;
                    self.mark_changed(first);
                }
                id = self.head(id).next_head;
            }
        }
    }

    fn current_head(&self, first: u32) -> Option<u32> {
        let retained = self.heads_from(first).filter(|id| !self.head(*id).is_expired);
        let winner = retained.max_by_key(|id| (self.head(*id).record.timestamp, self.head(*id).record.partition));
        winner.filter(|id| !self.head(*id).record.is_tombstone)
    }

    /// Returns the current record of each key.
    pub(crate) fn current_records(&self) -> impl Iterator<Item = UpsertRecordMetadata> {
        let firsts = (0..self.heads.len() as u32).filter(|id| self.head(*id).is_first);
        firsts.filter_map(|first| self.current_head(first)).map(|id| self.head(id).record)
    }

    /// Returns the record of each head, including tombstones.
    pub(crate) fn head_records(&self) -> impl Iterator<Item = UpsertRecordMetadata> {
        self.heads.iter().filter(|head| !head.is_expired).map(|head| head.record)
    }

    /// Returns the committed row of a key.
    pub(super) fn row(&self, key: &[u8]) -> Option<RowId> {
        let first = self.first_head(self.hash(key), key)?;
        self.heads_from(first).map(|id| self.head(id).row).find(|row| *row != NONE)
    }

    /// Numbers the records that have become current, starting at `next_row`, in partition and offset order.
    pub(super) fn commit(&mut self, next_row: RowId) -> CommittedRows {
        let mut added = Vec::with_capacity(self.changed_heads.len());
        for first in std::mem::take(&mut self.changed_heads) {
            self.heads[first as usize].is_changed = false;
            // A key has a linked list of heads: its latest record in each partition. Only the current head keeps a row.
            let current = self.current_head(first);
            let mut id = first;
            while id != NONE {
                let LatestKeyRecord { record, row, next_head: next, .. } = *self.head(id);
                if current != Some(id) {
                    self.release_row(id);
                } else if row == NONE {
                    added.push((record.partition, record.offset, id));
                }
                id = next;
            }
        }

        added.sort_unstable();
        for (row, (_, _, id)) in (next_row..).zip(&added) {
            self.heads[*id as usize].row = row;
        }

        let (partitions, offsets) = added.into_iter().map(|(partition, offset, _)| (partition, offset)).unzip();
        CommittedRows { partitions, offsets, removed: std::mem::take(&mut self.replaced_rows) }
    }

    /// Renumbers the rows, and drops the heads that cannot affect any result. All changes must be committed first.
    pub(super) fn compact(&mut self, new_rows: &[RowId], keep_tombstones: bool) {
        for head in self.heads.iter_mut().filter(|head| head.row != NONE) {
            head.row = new_rows[head.row as usize];
        }

        let is_needed = |head: &LatestKeyRecord| !head.is_expired && (keep_tombstones || !head.record.is_tombstone);
        if self.heads.iter().all(is_needed) {
            return;
        }

        // Rebuild the index from the heads that are still needed.
        let old = std::mem::take(self);
        for head in old.heads.iter().filter(|head| is_needed(head)) {
            let id = self.add(old.key(head), head.record);
            self.heads[id as usize].row = head.row;
        }

        for first in std::mem::take(&mut self.changed_heads) {
            self.heads[first as usize].is_changed = false;
        }
    }
}
