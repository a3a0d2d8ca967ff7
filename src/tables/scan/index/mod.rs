//! An index over the rows of a changing table: from key to current row, and from group to rows.
//!
//! The caller stores the rows in an append-only sequence, and the index tracks which row numbers are *live*. An update
//! removes one row and appends another. [`UpsertRowIndex::compact`] closes the gaps and preserves the order.
//!
//! Keys are applied before values are read: [`UpsertRowIndex::apply`] any number of batches, then
//! [`UpsertRowIndex::commit`] to learn which records to append. Superseded records therefore never need decoding.

mod groups;
pub(crate) mod keys;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use arrow_array::{Array, BooleanArray, Int32Array, Int64Array, LargeBinaryArray, RecordBatch, UInt64Array};
use arrow_buffer::{BooleanBuffer, BooleanBufferBuilder};
use strandline_common::ids::{Offset, Timestamp};

use self::groups::GroupByIndex;
use self::keys::{CommittedRows, KeyIndex, UpsertRecordMetadata};
use crate::ScanError;

/// A row number.
type RowId = u32;
/// Marks the absence of a row, head or group. An `Option` would double the size of each link.
const NONE: u32 = u32::MAX;
/// The timestamp of a record that has none.
pub(crate) const NO_TIMESTAMP: Timestamp = -1;
/// Compaction is not worth its fixed cost for fewer obsolete entries than this.
const MIN_GARBAGE: usize = 4096;

/// The effect of a commit.
pub struct UpsertRowChanges {
    /// The partitions of the records that the caller must append, in order.
    pub partitions: Int32Array,
    /// The offsets of those records.
    pub offsets: Int64Array,
    /// The rows that were replaced or deleted.
    pub removed: Int64Array,
}

/// Maps keys to their current rows, and groups to their rows.
#[derive(Default)]
pub struct UpsertRowIndex {
    keys: KeyIndex,
    groups: GroupByIndex,
    is_live: Vec<bool>,
    live_count: usize,
    /// No row before this one is live.
    first_live: usize,
    /// The number of records applied since the last commit.
    uncommitted_count: usize,
    /// The number of tombstones applied since the last compaction.
    tombstone_count: usize,
}

impl UpsertRowIndex {
    /// Returns the number of live rows.
    pub fn live_count(&self) -> usize {
        self.live_count
    }

    /// Returns the number of distinct pairs of key and partition, including deleted keys.
    pub fn head_count(&self) -> usize {
        self.keys.head_count()
    }

    /// Returns the oldest live row.
    pub fn first_live(&self) -> Option<usize> {
        (self.live_count > 0).then_some(self.first_live)
    }

    /// Applies records, skipping those without a key. Only the column `key` is required.
    ///
    /// The optional columns are `partition`, `timestamp` (in milliseconds), `tombstone` and `offset`. By default,
    /// offsets count the records since the last commit.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if a column has the wrong type or the index is full.
    pub fn apply(&mut self, records: &RecordBatch) -> Result<(), ScanError> {
        let keys: &LargeBinaryArray = column(records, "key")?;
        let partitions: Option<&Int32Array> = optional_column(records, "partition")?;
        let offsets: Option<&Int64Array> = optional_column(records, "offset")?;
        let timestamps: Option<&Int64Array> = optional_column(records, "timestamp")?;
        let tombstones: Option<&BooleanArray> = optional_column(records, "tombstone")?;
        check_capacity(self.is_live.len() + self.head_count() + keys.len())?;

        for (row, key) in keys.iter().enumerate() {
            let Some(key) = key else { continue };
            let record = UpsertRecordMetadata {
                partition: partitions.map_or(0, |column| column.value(row)),
                offset: offsets.map_or((self.uncommitted_count + row) as Offset, |column| column.value(row)),
                timestamp: timestamps
                    .filter(|column| column.is_valid(row))
                    .map_or(NO_TIMESTAMP, |column| column.value(row)),
                is_tombstone: tombstones.is_some_and(|column| column.value(row)),
            };
            self.tombstone_count += usize::from(record.is_tombstone);
            self.keys.add(key, record);
        }

        self.uncommitted_count += keys.len();
        Ok(())
    }

    /// Forgets the records before each partition's log start offset. Their rows are removed by the next commit.
    pub fn expire(&mut self, log_starts: &BTreeMap<i32, Offset>) {
        self.keys.expire(|record| log_starts.get(&record.partition).is_some_and(|start| record.offset < *start));
    }

    /// Appends a row for each record that has become current, and removes the rows of superseded records.
    pub fn commit(&mut self) -> UpsertRowChanges {
        let CommittedRows { partitions, offsets, removed } = self.keys.commit(self.is_live.len() as RowId);
        self.uncommitted_count = 0;
        self.grow(offsets.len());
        for row in &removed {
            self.remove_row(*row);
        }
        UpsertRowChanges { partitions: partitions.into(), offsets: offsets.into(), removed: sorted(removed) }
    }

    /// Returns a mask over the records applied since the last commit that selects the current records. With
    /// `all_heads`, it selects the last record of each key in each partition instead. Only for callers that use the
    /// default offsets and never commit.
    pub fn record_mask(&self, all_heads: bool) -> BooleanArray {
        let mut mask = BooleanBufferBuilder::new(self.uncommitted_count);
        mask.append_n(self.uncommitted_count, false);
        let select = |record: UpsertRecordMetadata| {
            if (record.offset as usize) < self.uncommitted_count {
                mask.set_bit(record.offset as usize, true);
            }
        };
        if all_heads {
            self.keys.head_records().for_each(select);
        } else {
            self.keys.current_records().for_each(select);
        }
        mask.finish().into()
    }

    /// Appends rows that have no key.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if the index is full.
    pub fn append(&mut self, count: usize) -> Result<(), ScanError> {
        check_capacity(self.is_live.len().saturating_add(count))?;
        self.grow(count);
        Ok(())
    }

    fn grow(&mut self, count: usize) {
        self.is_live.resize(self.is_live.len() + count, true);
        self.live_count += count;
    }

    /// Removes rows that have no key.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if a row is not live.
    pub fn remove(&mut self, rows: &Int64Array) -> Result<(), ScanError> {
        for row in rows.values() {
            self.remove_row(self.live_row(*row)?);
        }
        Ok(())
    }

    fn live_row(&self, row: i64) -> Result<RowId, ScanError> {
        let live = RowId::try_from(row).ok().filter(|row| self.is_live.get(*row as usize) == Some(&true));
        live.ok_or_else(|| ScanError::Invalid(format!("row {row} is not in the index")))
    }

    fn remove_row(&mut self, row: RowId) {
        self.is_live[row as usize] = false;
        self.live_count -= 1;
        self.groups.remove(row);
        while self.is_live.get(self.first_live) == Some(&false) {
            self.first_live += 1;
        }
    }

    /// Returns whether each row in `start..end` is live.
    pub fn live_mask(&self, start: usize, end: usize) -> BooleanArray {
        BooleanBuffer::collect_bool(end.saturating_sub(start), |at| self.is_live.get(start + at) == Some(&true)).into()
    }

    /// Returns the row of each key, or null if it has none.
    pub fn find(&self, keys: &LargeBinaryArray) -> Int64Array {
        keys.iter().map(|key| self.keys.row(key?).map(i64::from)).collect()
    }

    /// Returns the distinct rows of these keys in ascending order.
    pub fn key_rows(&self, keys: &LargeBinaryArray) -> Int64Array {
        sorted(keys.iter().filter_map(|key| self.keys.row(key?)).collect())
    }

    /// Assigns each row to a group.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if a row is not live or already has a group.
    pub fn assign_groups(&mut self, rows: &Int64Array, groups: &UInt64Array) -> Result<(), ScanError> {
        for (row, group) in rows.values().iter().zip(groups.values()) {
            let row = self.live_row(*row)?;
            if self.groups.contains(row) {
                return Err(ScanError::Invalid(format!("row {row} already has a group")));
            }
            self.groups.insert(row, *group);
        }
        Ok(())
    }

    /// Removes every row from its group.
    pub fn clear_groups(&mut self) {
        self.groups = GroupByIndex::default();
    }

    /// Returns the groups that have gained or lost a row since the last call or compaction.
    pub fn take_touched_groups(&mut self) -> UInt64Array {
        self.groups.take_touched().into()
    }

    /// Returns the number of rows in these distinct groups, without visiting the rows.
    pub fn count_group_rows(&self, groups: &UInt64Array) -> usize {
        groups.values().iter().map(|group| self.groups.size(*group)).sum()
    }

    /// Returns the rows of these groups in ascending order, which keeps floating-point sums reproducible.
    pub fn group_rows(&mut self, groups: &UInt64Array) -> Int64Array {
        let mut rows = Vec::new();
        for group in groups.values() {
            self.groups.collect_rows(*group, &mut rows);
        }
        sorted(rows)
    }

    /// Returns whether enough entries are obsolete to amortize the cost of a compaction.
    pub fn needs_compaction(&self) -> bool {
        let garbage = (self.is_live.len() - self.live_count).max(self.tombstone_count);
        garbage > self.live_count.max(self.head_count() / 2) + MIN_GARBAGE
    }

    /// Renumbers the live rows from zero. All changes must be committed.
    ///
    /// Tombstones must be kept if the records come from several partitions, because they hide older records there.
    pub fn compact(&mut self, keep_tombstones: bool) {
        let mut new_rows = Vec::with_capacity(self.is_live.len());
        let mut next_row = 0;
        for is_live in &self.is_live {
            new_rows.push(next_row);
            next_row += RowId::from(*is_live);
        }
        self.keys.compact(&new_rows, keep_tombstones);
        self.groups.compact(&new_rows);
        self.is_live = vec![true; self.live_count];
        self.first_live = 0;
        self.tombstone_count = 0;
    }
}

/// Checks that `entries` rows and keys fit in 32-bit IDs.
pub(crate) fn check_capacity(entries: usize) -> Result<(), ScanError> {
    if entries < NONE as usize {
        return Ok(());
    }
    Err(ScanError::Invalid(format!("cannot index more than {NONE} rows and keys: read fewer partitions or offsets")))
}

/// Follows a linked list that ends with `NONE`.
fn chain(first: u32, next: impl Fn(u32) -> u32) -> impl Iterator<Item = u32> {
    std::iter::successors(Some(first), move |id| Some(next(*id)).filter(|id| *id != NONE))
}

fn sorted(mut rows: Vec<RowId>) -> Int64Array {
    rows.sort_unstable();
    rows.dedup();
    rows.into_iter().map(i64::from).collect::<Vec<_>>().into()
}

/// Returns a column as a concrete array type.
///
/// # Errors
/// [`ScanError::Invalid`] if the column is missing or has another type.
pub fn column<'a, A: 'static>(batch: &'a RecordBatch, name: &str) -> Result<&'a A, ScanError> {
    let array = batch.column_by_name(name).and_then(|array| array.as_any().downcast_ref());
    array
        .ok_or_else(|| ScanError::Invalid(format!("expected a column {name:?} of type {}", std::any::type_name::<A>())))
}

fn optional_column<'a, A: 'static>(batch: &'a RecordBatch, name: &str) -> Result<Option<&'a A>, ScanError> {
    batch.column_by_name(name).map(|_| column(batch, name)).transpose()
}
