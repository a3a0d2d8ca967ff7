//! Point-in-time restore: truncates a copy's logs at a timestamp, and reports the data from that time that can no
//! longer be recovered.

use std::collections::{BTreeMap, BTreeSet};

use strandline_broker::PointInTimeRestore;
use strandline_codecs::catalog::SCHEMAS_TOPIC;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_common::job_names;
use strandline_log::fs::SharedFs;
use strandline_log::{Log, LogReader, TruncateToTimeError};
use strandline_metadata::topic_name::OFFSETS_TOPIC;
use strandline_record::{Batch, EndTxnMarker, RecordView};

use super::assemble::{AssembledLogDir, CopyError, open_log};
use super::later_schemas;

/// How far before the restore point to look for commit markers of transactions that straddle it, in milliseconds.
const LONGEST_TRANSACTION: i64 = 15 * 60 * 1000;
/// The maximum size of a decompressed batch.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

/// Calls `visit` for each batch, starting at `offset`.
fn walk(reader: &LogReader, offset: Offset, mut visit: impl FnMut(&Batch<'_>)) -> Result<(), TruncateToTimeError> {
    let mut batches = reader.batches(offset..Offset::MAX);
    while let Some(batch) = batches.next_batch()? {
        visit(&batch);
    }
    Ok(())
}

/// Calls `visit` for each record, starting at `offset`. Control records are skipped.
pub(super) fn walk_records(
    reader: &LogReader,
    offset: Offset,
    mut visit: impl FnMut(&RecordView<'_>),
) -> Result<(), TruncateToTimeError> {
    let mut result = Ok(());
    let mut visit_all = |batch: &Batch<'_>| -> Result<(), TruncateToTimeError> {
        for record in batch.body(MAX_DECOMPRESSED_BYTES)?.iter() {
            let record = record?;
            if record.offset >= offset {
                visit(&record);
            }
        }
        Ok(())
    };

    walk(reader, offset, |batch| {
        if result.is_ok() && !batch.is_control() {
            result = visit_all(batch);
        }
    })?;
    result
}

/// Returns `Some(true)` for a commit marker, `Some(false)` for an abort marker, and `None` for any other batch.
fn outcome(batch: &Batch<'_>) -> Option<bool> {
    if !batch.is_control() {
        return None;
    }
    EndTxnMarker::read(batch).ok().flatten().map(|marker| marker.committed)
}

/// Returns whether any offset in `start..end` is missing from the log.
fn has_gaps(reader: &LogReader, start: Offset, end: Offset) -> Result<bool, TruncateToTimeError> {
    let mut next = start;
    let mut has_gaps = false;
    walk(reader, reader.log_start_offset().max(start), |batch| {
        let is_thinned = batch.record_count() <= batch.last_offset_delta();
        has_gaps |= next < end && (batch.base_offset() > next || is_thinned);
        next = batch.next_offset();
    })?;
    Ok(has_gaps)
}

/// Returns whether a log of `__consumer_offsets` predates its snapshot. A snapshot that is taken over the Kafka
/// protocol writes the whole log itself.
fn has_group_history(reader: &LogReader, snapshot_time: Timestamp) -> Result<bool, TruncateToTimeError> {
    Ok(reader.end_at(snapshot_time)?.unwrap_or(reader.log_end_offset()) > 0)
}

/// Returns the offset after the last record before `end`, or 0 if the log has none.
fn after_last_record(reader: &LogReader, end: Offset) -> Result<Offset, TruncateToTimeError> {
    // The record is usually just before `end`, so search backward in growing steps.
    let mut from = end;
    let mut step = 1;
    while from > reader.log_start_offset() {
        from = end.saturating_sub(step).max(reader.log_start_offset());
        step = step.saturating_mul(16);

        let mut after_last = None;
        let mut batches = reader.batches(from..end);
        while let Some(batch) = batches.next_batch()? {
            for record in batch.body(MAX_DECOMPRESSED_BYTES)?.iter() {
                after_last = Some(record?.offset + 1).filter(|after| *after <= end).or(after_last);
            }
        }
        if let Some(after_last) = after_last {
            return Ok(after_last);
        }
    }
    Ok(0)
}

/// Records each producer's latest commit, starting [`LONGEST_TRANSACTION`] before the restore point.
fn note_commits(reader: &LogReader, as_of: &mut PointInTimeRestore) -> Result<(), TruncateToTimeError> {
    let Some(since) = reader.offset_for_timestamp(as_of.restore_time.saturating_sub(LONGEST_TRANSACTION))? else {
        return Ok(());
    };

    let note_commit = |batch: &Batch<'_>| {
        if outcome(batch) == Some(true) {
            let last = as_of.committed_txns.entry(batch.producer_id()).or_default();
            *last = (batch.max_timestamp(), batch.producer_epoch()).max(*last);
        }
    };
    walk(reader, since.offset, note_commit)
}

impl AssembledLogDir {
    /// Truncates all logs at `restore_time`. Returns the information needed to recover the copy's groups and
    /// transactions to that time.
    pub(super) fn truncate_to_time(
        &mut self,
        fs: &SharedFs,
        restore_time: Timestamp,
        snapshot_time: Timestamp,
        now: Timestamp,
    ) -> Result<PointInTimeRestore, CopyError> {
        let mut as_of = PointInTimeRestore { restore_time, lacks_group_history: true, ..PointInTimeRestore::default() };
        let remote = self.remote_ranges(fs.as_ref())?;
        let mut topics_by_loss_reason: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();

        // Process the internal topics first, because truncating the other logs requires the groups' offsets.
        let (internal, others): (Vec<_>, Vec<_>) =
            self.unchecked_partitions.iter().cloned().partition(|id| id.topic.starts_with("__"));
        for id in internal.into_iter().chain(others) {
            let dir = self.root.join(id.to_string());
            let fail = |error: TruncateToTimeError| CopyError::file(&dir)(std::io::Error::other(error.to_string()));
            let is_clean = true;
            let mut log = open_log(fs, &self.root, &id, is_clean, now)?;

            let reader = log.reader();
            let start = self.start_offsets.get(&id).copied().unwrap_or(0);
            // This is `None` if no record was written at or after the restore time.
            let first_newer_offset = reader.end_at(restore_time).map_err(fail)?;
            let log_start = reader.log_start_offset();
            // The restore time may fall within records that exist only in the object store.
            if remote.contains_key(&id)
                && (first_newer_offset == Some(log_start) || log_start == reader.log_end_offset())
            {
                return Err(CopyError::RemoteMoment { partition: id, offset: log_start });
            }

            as_of.start_offsets.insert(id.clone(), if remote.contains_key(&id) { start } else { start.max(log_start) });
            as_of.truncation_offsets.extend(first_newer_offset.map(|offset| (id.clone(), offset)));
            let is_internal = id.topic.starts_with("__");
            let retained_end = first_newer_offset.unwrap_or(reader.log_end_offset());
            let last_record_end = after_last_record(&reader, retained_end).map_err(fail)?;
            if last_record_end < retained_end {
                as_of.unknown_from.insert(id.clone(), last_record_end);
            }

            if let Some(cause) = self.data_loss_reason(&id, &reader, start, retained_end).map_err(fail)? {
                if is_internal {
                    as_of.lossy_partitions.insert(id.clone());
                } else {
                    topics_by_loss_reason.entry(cause).or_default().insert(id.topic.clone());
                }
            }

            if id.topic == OFFSETS_TOPIC && has_group_history(&reader, snapshot_time).map_err(fail)? {
                as_of.lacks_group_history = false;
            }
            as_of.add_offsets(&id, &reader, retained_end)?;
            if let Some(first_newer_offset) = first_newer_offset
                && PointInTimeRestore::is_truncated(&id.topic)
            {
                let has_older = self.truncate_log(&mut log, &reader, &id, first_newer_offset, &mut as_of, now)?;
                if has_older {
                    let cause = "a partition is cut at its first newer record, which was followed by older records";
                    topics_by_loss_reason.entry(cause).or_default().insert(id.topic.clone());
                }
            }
            note_commits(&reader, &mut as_of).map_err(fail)?;

            log.close_unsynced()?;
            let end = log.log_end_offset();
            self.cleaned_offsets.entry(id.clone()).and_modify(|to| *to = end.min(*to));
            self.end_offsets.insert(id, end);
        }

        for (cause, topics) in topics_by_loss_reason {
            for topic in topics {
                self.notes.push(format!("topic {topic} may be missing records from that time: {cause}"));
            }
        }
        Ok(as_of)
    }

    /// Truncates a log at `truncation_offset`, and records the outcomes of the transactions that end after it. Returns
    /// whether any truncated record is older than the restore point.
    fn truncate_log(
        &self,
        log: &mut Log,
        reader: &LogReader,
        id: &TopicPartition,
        truncation_offset: Offset,
        as_of: &mut PointInTimeRestore,
        now: Timestamp,
    ) -> Result<bool, CopyError> {
        let dir = self.root.join(id.to_string());
        let fail = |error: TruncateToTimeError| CopyError::file(&dir)(std::io::Error::other(error.to_string()));
        let restore_time = as_of.restore_time;
        let start = self.start_offsets.get(id).copied().unwrap_or(0);
        let is_internal = id.topic.starts_with("__");

        let mut schemas = Vec::new();
        let mut has_older = false;
        if id.topic == SCHEMAS_TOPIC {
            schemas = later_schemas::read(reader, truncation_offset).map_err(fail)?;
        } else if !is_internal {
            let note_older = |record: &RecordView<'_>| has_older |= record.timestamp < restore_time;
            walk_records(reader, truncation_offset.max(start), note_older).map_err(fail)?;
        }

        let pipeline_position = self.max_pipeline_position(as_of, id).min(reader.log_end_offset());
        let note_outcome = |batch: &Batch<'_>| {
            if let Some(committed) = outcome(batch) {
                let key = (id.clone(), batch.producer_id());
                as_of.txn_outcomes.entry(key).or_insert((committed, batch.producer_epoch()));
            }
        };
        walk(reader, truncation_offset, note_outcome).map_err(fail)?;

        // Deleted records stay deleted, and their offsets are never reused.
        if truncation_offset <= start {
            log.truncate_fully_and_start_at(start, now)?;
        } else {
            log.cut_to(truncation_offset, now).map_err(fail)?;
        }
        // Nor are the offsets of compacted records, which a table may still contain, or of records that a
        // pipeline has read.
        if !is_internal {
            log.skip_to(truncation_offset.max(pipeline_position), restore_time.saturating_sub(1), now).map_err(fail)?;
            later_schemas::append(log, &schemas, restore_time.saturating_sub(1), now).map_err(fail)?;
        }
        Ok(has_older)
    }

    /// Returns the highest offset that any pipeline has read in a partition. A pipeline stores its positions in the
    /// topic `NAME-state`, where they cannot be clamped to the log end, and also commits them as the group `NAME`.
    fn max_pipeline_position(&self, as_of: &PointInTimeRestore, id: &TopicPartition) -> Offset {
        let is_pipeline = |group: &str| self.image.topic(&job_names::state_topic(group)).is_some();
        let read = as_of.highest_commits.iter().filter(|((group, read), _)| read == id && is_pipeline(group));
        read.map(|(_, offset)| *offset).max().unwrap_or(0)
    }

    /// Returns the reason that a partition truncated at `truncation_offset` may be missing records that it contained at
    /// the restore point.
    fn data_loss_reason(
        &self,
        id: &TopicPartition,
        reader: &LogReader,
        start: Offset,
        truncation_offset: Offset,
    ) -> Result<Option<&'static str>, TruncateToTimeError> {
        // A snapshot taken over the Kafka protocol does not know how far compaction had progressed. The cleanup policy
        // may have changed since, so offset gaps are the only evidence.
        let may_be_compacted =
            self.cleaned_offsets.get(id).map_or(truncation_offset < reader.log_end_offset(), |cleaned_to| {
                *cleaned_to > truncation_offset && *cleaned_to > start
            });
        if may_be_compacted && has_gaps(reader, start, truncation_offset)? {
            return Ok(Some("compaction has removed the values of keys that were overwritten later"));
        }
        Ok((start > 0 && truncation_offset <= start)
            .then_some("retention or DeleteRecords has deleted all older records"))
    }
}
