//! Finds a job's current status and checkpoint by reading its state topic backward.
//!
//! The topic is read uncommitted, so an open transaction never hides a status. Each status summarizes the records
//! before it, so the work does not grow with the number of heartbeats.

use std::collections::HashMap;
use std::ops::Range;

use strandline_common::ids::{Offset, ProducerId};
use strandline_record::{Batch, BatchError, EndTxnMarker, RecordView};

use super::checkpoint::StreamingJobCheckpoint;
use super::status::{JobStatusRecord, KEY_PREFIX, StreamingJobOwnedTopics};

/// The initial and maximum number of offsets read per step.
const FIRST_RANGE: Offset = 2;
const MAX_RANGE: Offset = 256;
/// Maximum size of a decompressed batch, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;

/// The current contents of a state topic.
#[derive(Debug, Default)]
pub(super) struct LatestJobStateRecords {
    pub(super) status: Option<JobStatusRecord>,
    /// The last committed checkpoint.
    pub(super) checkpoint: Option<StreamingJobCheckpoint>,
    /// A later checkpoint whose transaction marker is not written yet.
    pub(super) pending_checkpoint: Option<StreamingJobCheckpoint>,
    /// The offset before which the outcome of every record is known.
    pub(super) resolved_offset: Offset,
    /// Whether the topic contains a record that no job wrote.
    pub(super) has_unknown_records: bool,
}

impl LatestJobStateRecords {
    /// Returns the checkpoint if a reset or another run wrote it after the status.
    pub(super) fn superseding_checkpoint(&self) -> Option<&StreamingJobCheckpoint> {
        let checkpoint = self.checkpoint.as_ref()?;
        let Some(status) = &self.status else { return Some(checkpoint) };
        let is_same_run = checkpoint.run.as_ref() == Some(&status.report.run);
        (checkpoint.offset >= status.seen && !is_same_run).then_some(checkpoint)
    }

    pub(super) fn owned_topics(&self) -> StreamingJobOwnedTopics {
        let mut owned = self.status.as_ref().map(|status| status.owned.clone()).unwrap_or_default();
        if let Some(checkpoint) = &self.checkpoint {
            let saved = checkpoint.owned_topics.clone();
            owned.changelogs.extend(saved.changelogs);
            owned.outputs.extend(saved.outputs);
            owned.rejected = owned.rejected.or(saved.rejected);
        }
        owned
    }
}

/// A backward search: fetch each [`JobStateTopicReverseScanner::next_range`], and pass its batches to
/// [`JobStateTopicReverseScanner::add`], newest first.
#[derive(Debug)]
pub(super) struct JobStateTopicReverseScanner<'a> {
    name: &'a str,
    log_start: Offset,
    /// All records at or after this offset have been read or skipped.
    position: Offset,
    range_size: Offset,
    /// For each producer, whether its earliest transaction marker read so far is a commit.
    outcomes: HashMap<ProducerId, bool>,
    pub(super) tail: LatestJobStateRecords,
}

impl<'a> JobStateTopicReverseScanner<'a> {
    pub(super) fn new(name: &'a str, log: Range<Offset>) -> JobStateTopicReverseScanner<'a> {
        let tail = LatestJobStateRecords { resolved_offset: log.end, ..LatestJobStateRecords::default() };
        let outcomes = HashMap::new();
        JobStateTopicReverseScanner {
            name,
            log_start: log.start,
            position: log.end,
            range_size: FIRST_RANGE,
            outcomes,
            tail,
        }
    }

    /// Returns the next offsets to read, moving backward through the state topic, or `None` when the scan is complete.
    pub(super) fn next_range(&mut self) -> Option<Range<Offset>> {
        let is_legacy = self.tail.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.is_legacy);
        if self.tail.has_unknown_records || is_legacy || self.position <= self.log_start {
            return None;
        }

        // The status record's writer had read everything below `seen`, so skip straight to the checkpoint that it
        // found.
        if let Some(status) = self.tail.status.as_ref().filter(|status| self.position <= status.seen) {
            if self.tail.checkpoint.is_some() {
                return None;
            }
            let offset = status.checkpoint.filter(|offset| (self.log_start..self.position).contains(offset))?;
            self.position = offset;
            return Some(offset..offset + 1);
        }

        let end = self.position;
        self.position = self.log_start.max(end - self.range_size);
        self.range_size = MAX_RANGE.min(self.range_size * 4);
        Some(self.position..end)
    }

    /// Processes a batch. Batches must arrive newest first, so that a transaction's marker precedes its records.
    pub(super) fn add(&mut self, batch: &Batch<'_>) -> Result<(), BatchError> {
        if let Some(marker) = EndTxnMarker::read(batch)? {
            self.outcomes.insert(batch.producer_id(), marker.committed);
        }
        if batch.is_control() {
            return Ok(());
        }

        let checkpoint_offset = self.tail.status.as_ref().and_then(|status| status.checkpoint);
        // `None` means that the transaction is still open. A checkpoint that a status record refers to is committed.
        let is_committed = if !batch.is_transactional() || checkpoint_offset == Some(batch.last_offset()) {
            Some(true)
        } else {
            self.outcomes.get(&batch.producer_id()).copied()
        };

        let body = batch.body(MAX_DECOMPRESSED_BYTES)?;
        let records: Vec<_> = body.iter().flatten().collect();
        for record in records.iter().rev() {
            if record.key.is_some_and(|key| key.starts_with(KEY_PREFIX.as_bytes())) {
                self.add_status(record);
            } else if self.tail.checkpoint.is_none() && is_committed != Some(false) {
                self.add_checkpoint(record, is_committed.is_some());
            }
        }
        Ok(())
    }

    fn add_status(&mut self, record: &RecordView<'_>) {
        let Ok(status) = serde_json::from_slice::<JobStatusRecord>(record.value.unwrap_or_default()) else {
            self.tail.has_unknown_records = true;
            return;
        };
        if self.tail.status.as_ref().is_none_or(|later| status.generation > later.generation) {
            self.tail.status = Some(status);
        }
    }

    fn add_checkpoint(&mut self, record: &RecordView<'_>, is_committed: bool) {
        match StreamingJobCheckpoint::parse(self.name, record) {
            None => self.tail.has_unknown_records = true,
            Some(checkpoint) if is_committed => self.tail.checkpoint = Some(checkpoint),
            Some(checkpoint) => {
                self.tail.resolved_offset = record.offset;
                self.tail.pending_checkpoint.get_or_insert(checkpoint);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use strandline_record::{BatchBuilder, BatchOptions, BatchProducerFields};

    use super::*;

    /// A state topic with one batch per offset.
    #[derive(Default)]
    struct Log(Vec<Vec<u8>>);

    impl Log {
        fn push(&mut self, batch: &[u8]) -> Offset {
            let offset = self.0.len() as Offset;
            let prefix = Batch::parse(batch).unwrap().stamped_prefix(offset, 0);
            self.0.push([&prefix[..], &batch[prefix.len()..]].concat());
            offset
        }

        fn record(&mut self, key: &str, value: &[u8], transactional: bool) -> Offset {
            let producer = BatchProducerFields { id: 7, epoch: 0, base_sequence: 0 };
            let mut builder = BatchBuilder::new(BatchOptions { producer, transactional, ..BatchOptions::default() });
            builder.append(0, Some(key.as_bytes()), Some(value), std::iter::empty());
            self.push(&builder.build().unwrap())
        }

        fn publish(&mut self, status: &JobStatusRecord) {
            self.record(&status.key(), &serde_json::to_vec(status).unwrap(), false);
        }

        /// Returns the tail, and the number of batches read.
        fn search(&self) -> (LatestJobStateRecords, usize) {
            let mut search = JobStateTopicReverseScanner::new("job", 0..self.0.len() as Offset);
            let mut count = 0;
            while let Some(range) = search.next_range() {
                for offset in range.rev() {
                    search.add(&Batch::parse(&self.0[offset as usize]).unwrap()).unwrap();
                    count += 1;
                }
            }
            (search.tail, count)
        }

        fn next_status(&self, takes_over: bool) -> JobStatusRecord {
            let (tail, _) = self.search();
            let generation = tail.status.map_or(0, |status| status.generation) + u64::from(takes_over);
            let checkpoint = tail.checkpoint.map(|checkpoint| checkpoint.offset);
            JobStatusRecord { generation, seen: tail.resolved_offset, checkpoint, ..JobStatusRecord::default() }
        }
    }

    const CHECKPOINT: &[u8] = br#"{"format":"view-1","run":"a","positions":{}}"#;

    #[test]
    fn heartbeats_do_not_lengthen_the_search() {
        let mut log = Log::default();
        log.record("job", CHECKPOINT, false);
        for _ in 0..100 {
            log.publish(&log.next_status(false));
        }
        let (tail, count) = log.search();
        assert!(tail.checkpoint.is_some());
        assert_eq!(count, 3);
    }

    proptest! {
        #[test]
        fn scan_finds_latest_state_despite_delayed_writes_and_open_transactions(events in prop::collection::vec(0..7, 0..40)) {
            let mut log = Log::default();
            let mut in_flight = Vec::new();
            let mut open = None;
            let mut committed = None;
            let mut newest = None;
            for (time, event) in (0..).zip(events) {
                match event {
                    0 | 1 => in_flight.push(log.next_status(event == 0)),
                    2 | 3 => if let Some(status) = in_flight.pop() {
                        newest = newest.max(Some((status.generation, time)));
                        log.publish(&JobStatusRecord { time, ..status });
                    },
                    4 => open = Some(log.record("job", CHECKPOINT, true)),
                    _ => {
                        let marker = EndTxnMarker { committed: event == 5, coordinator_epoch: 0 };
                        log.push(&marker.build(0, 7, 0).unwrap());
                        let ended = open.take();
                        if marker.committed {
                            committed = ended.or(committed);
                        }
                    }
                }
                let (tail, _) = log.search();
                prop_assert_eq!(tail.status.map(|status| (status.generation, status.time)), newest);
                prop_assert_eq!(tail.checkpoint.map(|checkpoint| checkpoint.offset), committed);
                prop_assert_eq!(tail.pending_checkpoint.map(|checkpoint| checkpoint.offset), open);
            }
        }
    }
}
