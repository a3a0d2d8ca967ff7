//! Finds the last record of each key in a scan, by the rule in `index/keys.rs`. Records without a key are skipped.
//!
//! Compaction may remove a key's record before the search reaches it, in favor of a record beyond the scan's end. After
//! a pass that has seen gaps, the search therefore checks whether the log has grown, and reads the new records too.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type, TimestampMillisecondType};
use arrow_array::{Array, RecordBatch};
use strandline_common::ids::{Offset, Timestamp};

use super::ScanError;
use super::index::keys::{KeyIndex, UpsertRecordMetadata};
use super::index::{NO_TIMESTAMP, check_capacity};
use super::kept_records::RecordKeeper;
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
    cutoff_timestamp: Option<Timestamp>,
    /// Whether the search may continue beyond the scan's end offsets.
    is_open_ended: bool,
    /// Whether the log contains records that were not considered, because of the cutoff or the scan's end.
    has_later_records: bool,
    has_gaps: bool,
    lost: Vec<LostRange>,
    first_keyless: Option<(i32, Offset)>,
    keys: KeyIndex,
}

impl LatestByKeySearch {
    /// Starts a search over `scan`, optionally limited to records with timestamps earlier than `before`. Set
    /// `is_open_ended` if the scan's end offsets only stand for the end of the log.
    ///
    /// # Errors
    /// The errors of [`TopicScan::with_shape`].
    pub fn new(
        scan: &TopicScan,
        before: Option<Timestamp>,
        is_open_ended: bool,
    ) -> Result<LatestByKeySearch, ScanError> {
        let mut reader = key_reader(scan)?;
        reader.chunks.keeper = scan.source.as_remote().map(|_| RecordKeeper::default());
        Ok(LatestByKeySearch {
            scan: scan.clone(),
            reader,
            cutoff_timestamp: before,
            is_open_ended,
            has_later_records: false,
            has_gaps: false,
            lost: Vec::new(),
            first_keyless: None,
            keys: KeyIndex::default(),
        })
    }

    /// Reads the next batch of keys. Returns `false` when the search is complete.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`].
    pub fn advance(&mut self) -> Result<bool, ScanError> {
        let batch = self.reader.next_batch()?;
        self.lost.extend(self.reader.take_lost());
        let Some(batch) = batch else { return self.start_next_pass() };

        check_capacity(self.keys.head_count() + batch.num_rows())?;
        self.add(&batch);
        if let Some(last_indexed) = self.reader.last_row()
            && let Some(keeper) = self.reader.chunks.keeper.take_if(|keeper| keeper.needs_pruning())
        {
            // A head that is not current can become current again, if its rival in another partition is replaced.
            self.reader.chunks.keeper = keeper.pruned(&selection_of(self.keys.head_records()), last_indexed);
        }
        Ok(true)
    }

    /// Starts reading the records that may have replaced those missing from the last pass. Returns `false` if there are
    /// none, or they are beyond a fixed end.
    fn start_next_pass(&mut self) -> Result<bool, ScanError> {
        if !self.reader.progress().has_gaps() {
            return Ok(false);
        }
        self.has_gaps = true;

        let logs = self.scan.source.bounds(self.scan.read_committed)?;
        let log_ends: BTreeMap<i32, Offset> = logs.iter().map(|log| (log.partition, log.end)).collect();
        let mut tails = self.scan.ranges.clone();
        for tail in &mut tails {
            tail.start = tail.end;
            tail.end = log_ends.get(&tail.partition).map_or(tail.end, |log_end| tail.end.max(*log_end));
        }
        if tails.iter().all(|tail| tail.start == tail.end) {
            return Ok(false);
        }
        if !self.is_open_ended {
            self.has_later_records = true;
            return Ok(false);
        }

        for (range, tail) in self.scan.ranges.iter_mut().zip(&tails) {
            range.end = tail.end;
        }
        let keeper = self.reader.chunks.keeper.take();
        self.reader = key_reader(&TopicScan { ranges: tails, ..self.scan.clone() })?;
        self.reader.chunks.keeper = keeper;
        Ok(true)
    }

    /// Indexes the keyed records that precede the cutoff timestamp. `batch` must have the columns of `key_reader`.
    fn add(&mut self, batch: &RecordBatch) {
        let partitions = batch.column(0).as_primitive::<Int32Type>();
        let offsets = batch.column(1).as_primitive::<Int64Type>();
        let timestamps = batch.column(2).as_primitive::<TimestampMillisecondType>();
        let keys = batch.column(3).as_binary_view();
        let tombstones = batch.column(4).as_boolean();

        for row in 0..batch.num_rows() {
            let timestamp = if timestamps.is_valid(row) { timestamps.value(row) } else { NO_TIMESTAMP };
            if self.cutoff_timestamp.is_some_and(|before| timestamp >= before || timestamp == NO_TIMESTAMP) {
                self.has_later_records = true;
            } else if keys.is_valid(row) {
                let record = UpsertRecordMetadata {
                    partition: partitions.value(row),
                    offset: offsets.value(row),
                    timestamp,
                    is_tombstone: tombstones.value(row),
                };
                self.keys.add(keys.value(row), record);
            } else if !tombstones.value(row) {
                self.first_keyless.get_or_insert((partitions.value(row), offsets.value(row)));
            }
        }
    }

    /// Takes the deleted offsets that the search has skipped since the last call.
    pub fn take_lost(&mut self) -> Vec<LostRange> {
        std::mem::take(&mut self.lost)
    }

    /// Returns the partition and offset of the first record that was skipped because it has a value but no key.
    pub fn first_keyless(&self) -> Option<(i32, Offset)> {
        self.first_keyless
    }

    /// Returns whether compaction may have replaced a record with one after the cutoff or the scan's end.
    pub fn may_lack_history(&self) -> bool {
        self.has_later_records && self.has_gaps
    }

    /// Returns a scan of the latest records found.
    pub fn into_scan(self) -> TopicScan {
        let mut selection = selection_of(self.keys.current_records());
        selection.records = self.reader.chunks.keeper.and_then(|keeper| keeper.finish(&selection)).map(Arc::new);
        self.scan.with_selection(selection, self.cutoff_timestamp)
    }
}

fn selection_of(records: impl Iterator<Item = UpsertRecordMetadata>) -> SelectedOffsetsByPartition {
    let mut offsets = BTreeMap::<i32, Vec<Offset>>::new();
    for record in records {
        offsets.entry(record.partition).or_default().push(record.offset);
    }
    SelectedOffsetsByPartition::new(offsets)
}

fn key_reader(scan: &TopicScan) -> Result<ScanReader, ScanError> {
    let scan_schema = ScanSchema::from_columns(&[
        ScanColumn::Partition,
        ScanColumn::Offset,
        ScanColumn::Timestamp,
        ScanColumn::Key,
        ScanColumn::Tombstone,
    ]);
    Ok(scan.with_shape(scan_schema)?.reader())
}
