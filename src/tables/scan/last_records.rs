//! Finds the last record of each key in a scan, by the rule in `index/keys.rs`. Records without a key are skipped.

use std::collections::BTreeMap;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type, TimestampMillisecondType};
use arrow_array::{Array, RecordBatch};
use strandline_common::ids::{Offset, Timestamp};

use super::ScanError;
use super::index::keys::{KeyIndex, UpsertRecordMetadata};
use super::index::{NO_TIMESTAMP, check_capacity};
use super::missing::LostRange;
use super::reader::ScanReader;
use super::scan::TopicScan;
use super::schema::{ScanColumn, ScanSchema};
use super::selection::SelectedOffsetsByPartition;

/// An incremental search for the latest record of each key. Memory usage grows with the number of keys, not records.
pub struct LatestByKeySearch {
    scan: TopicScan,
    reader: ScanReader,
    /// If set, only records before this time are considered.
    before: Option<Timestamp>,
    has_later: bool,
    keys: KeyIndex,
}

impl LatestByKeySearch {
    /// Starts a search over `scan`, optionally limited to records with timestamps earlier than `before`.
    ///
    /// # Errors
    /// The errors of [`TopicScan::with_shape`].
    pub fn new(scan: &TopicScan, before: Option<Timestamp>) -> Result<LatestByKeySearch, ScanError> {
        let scan_schema = ScanSchema::from_columns(&[
            ScanColumn::Partition,
            ScanColumn::Offset,
            ScanColumn::Timestamp,
            ScanColumn::Key,
            ScanColumn::Tombstone,
        ]);
        let reader = scan.with_shape(scan_schema)?.reader();
        Ok(LatestByKeySearch { scan: scan.clone(), reader, before, has_later: false, keys: KeyIndex::default() })
    }

    /// Reads the next batch of keys. Returns `false` when the scan is exhausted.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`].
    pub fn advance(&mut self) -> Result<bool, ScanError> {
        let Some(batch) = self.reader.next_batch()? else { return Ok(false) };
        check_capacity(self.keys.head_count() + batch.num_rows())?;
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
                let record = UpsertRecordMetadata {
                    partition: partitions.value(row),
                    offset: offsets.value(row),
                    timestamp,
                    is_tombstone: tombstones.value(row),
                };
                self.keys.add(keys.value(row), record);
            }
        }
    }

    /// Takes the deleted offsets that the search has skipped since the last call.
    pub fn take_lost(&mut self) -> Vec<LostRange> {
        self.reader.take_lost()
    }

    /// Returns whether compaction may have replaced a record older than the `before` cutoff with a newer record.
    pub fn may_lack_history(&self) -> bool {
        self.has_later && self.reader.progress().has_gaps()
    }

    /// Returns a scan of the latest records found.
    pub fn scan(&self) -> TopicScan {
        let mut offsets = BTreeMap::<i32, Vec<Offset>>::new();
        for record in self.keys.current_records() {
            offsets.entry(record.partition).or_default().push(record.offset);
        }
        self.scan.with_selection(SelectedOffsetsByPartition::new(offsets), self.before)
    }
}
