//! Finds the last record of each key.
//!
//! In a partition the last record counts. If a key is in several partitions, the newest timestamp among their last records
//! decides, and then the greater partition. A tombstone removes its key, and records without a key are left out.
//! `python/strandline/scan/_last_rows.py` applies the same rule to the decoded rows of a pipeline.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};
use std::ops::Range;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type, TimestampMillisecondType};
use arrow_array::{Array, RecordBatch};
use strandline_common::ids::{Offset, Timestamp};

use super::ScanError;
use super::reader::ScanReader;
use super::scan::Scan;
use super::schema::{Column, Shape};
use super::selection::Selection;

/// The timestamp of a record that has none.
const NO_TIMESTAMP: Timestamp = -1;

/// The search for the last records of a scan. Its memory grows with the keys, not with the records.
pub struct LastRecords {
    scan: Scan,
    reader: ScanReader,
    /// Only records before this time count.
    before: Option<Timestamp>,
    has_later: bool,
    keys: Keys,
}

/// The last record of a key in one partition.
#[derive(Clone, Copy)]
struct Record {
    partition: i32,
    offset: Offset,
    timestamp: Timestamp,
    is_tombstone: bool,
}

struct Entry {
    /// The place of the key in [`Keys::bytes`].
    key: Range<usize>,
    record: Record,
    /// The previous entry whose key has the same hash. It is nearly always the same key in another partition.
    previous: Option<usize>,
}

/// A table of keys that needs no allocation for each.
#[derive(Default)]
struct Keys {
    hasher: RandomState,
    /// The newest entry for each hash.
    newest: HashMap<u64, usize, BuildHasherDefault<Unchanged>>,
    entries: Vec<Entry>,
    bytes: Vec<u8>,
}

/// The hasher for numbers that are hashes already.
#[derive(Default)]
struct Unchanged(u64);

impl Hasher for Unchanged {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| hash.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

impl Keys {
    /// Adds the next record. The partitions must follow one another, each in the order of its offsets.
    fn add(&mut self, key: &[u8], record: Record) {
        let new = self.entries.len();
        let newest = self.newest.entry(self.hasher.hash_one(key)).or_insert(new);
        let previous = Some(*newest).filter(|at| *at != new);
        let mut next = previous;
        while let Some(at) = next.filter(|at| self.entries[*at].record.partition == record.partition) {
            let entry = &mut self.entries[at];
            if self.bytes[entry.key.clone()] == *key {
                entry.record = record;
                return;
            }
            next = entry.previous;
        }
        *newest = new;
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.entries.push(Entry { key: start..self.bytes.len(), record, previous });
    }

    /// Returns the offsets of the records that count, by partition.
    fn offsets(&self) -> BTreeMap<i32, Vec<Offset>> {
        let key = |at: usize| &self.bytes[self.entries[at].key.clone()];
        // Whether an entry was compared with the others of its hash, and whether it has lost against one of them.
        let mut is_compared = vec![false; self.entries.len()];
        let mut is_replaced = vec![false; self.entries.len()];
        let mut rivals = Vec::new();
        for (newest, entry) in self.entries.iter().enumerate().rev() {
            if entry.previous.is_none() || is_compared[newest] {
                continue;
            }
            rivals.clear();
            rivals.extend(std::iter::successors(Some(newest), |at| self.entries[*at].previous));
            rivals.sort_unstable_by_key(|at| {
                let record = self.entries[*at].record;
                (key(*at), record.timestamp, record.partition)
            });
            for pair in rivals.windows(2) {
                is_replaced[pair[0]] = key(pair[0]) == key(pair[1]);
            }
            for at in &rivals {
                is_compared[*at] = true;
            }
        }
        let mut offsets = BTreeMap::<i32, Vec<Offset>>::new();
        for (Entry { record, .. }, is_replaced) in self.entries.iter().zip(is_replaced) {
            if !is_replaced && !record.is_tombstone {
                offsets.entry(record.partition).or_default().push(record.offset);
            }
        }
        offsets
    }
}

impl LastRecords {
    /// Begins the search among the records of a scan, or among those `before` a time.
    ///
    /// # Errors
    /// The errors of [`Scan::with_shape`].
    pub fn new(scan: &Scan, before: Option<Timestamp>) -> Result<LastRecords, ScanError> {
        let shape = Shape::of(&[Column::Partition, Column::Offset, Column::Timestamp, Column::Key, Column::Tombstone]);
        let reader = scan.with_shape(shape)?.reader();
        Ok(LastRecords { scan: scan.clone(), reader, before, has_later: false, keys: Keys::default() })
    }

    /// Reads the next batch of keys. Returns `false` if there is none.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`].
    pub fn advance(&mut self) -> Result<bool, ScanError> {
        let Some(batch) = self.reader.next_batch()? else { return Ok(false) };
        self.add(&batch);
        Ok(true)
    }

    fn add(&mut self, batch: &RecordBatch) {
        let partitions = batch.column(0).as_primitive::<Int32Type>();
        let offsets = batch.column(1).as_primitive::<Int64Type>();
        let timestamps = batch.column(2).as_primitive::<TimestampMillisecondType>();
        let keys = batch.column(3).as_binary_view();
        let tombstones = batch.column(4).as_boolean();
        for row in 0..batch.num_rows() {
            let timestamp = if timestamps.is_valid(row) { timestamps.value(row) } else { NO_TIMESTAMP };
            if self.before.is_some_and(|before| timestamp >= before || timestamp == NO_TIMESTAMP) {
                self.has_later = true;
            } else if keys.is_valid(row) {
                let record = Record {
                    partition: partitions.value(row),
                    offset: offsets.value(row),
                    timestamp,
                    is_tombstone: tombstones.value(row),
                };
                self.keys.add(keys.value(row), record);
            }
        }
    }

    /// Returns whether compaction may have replaced a record before the time with one after it.
    pub fn may_lack_history(&self) -> bool {
        self.has_later && self.reader.progress().has_gaps()
    }

    /// Returns the scan of the records that were found.
    pub fn scan(&self) -> Scan {
        self.scan.with_selection(Selection::new(self.keys.offsets()), self.before)
    }
}
