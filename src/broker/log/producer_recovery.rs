//! Restores producer state and aborted transactions from a log's latest valid snapshot, the snapshot's history file,
//! and the batches after the snapshot.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use strandline_common::ids::Offset;
use strandline_record::EndTxnMarker;

use super::append::producer_batch;
use super::error::{FileCorruption, StorageError};
use super::fs::file_cache::FileCache;
use super::fs::{read_file, remove_if_exists};
use super::manifest::LogManifest;
use super::producer_state::ProducerStates;
use super::segment::{Segment, TXN_INDEX};
use super::segment_checkpoint::SegmentCheckpoint;
use super::transaction_index::{self, AbortedTxn};
use super::{in_doubt, producer_history, producer_snapshot};

/// The approximate number of bytes to replay before a snapshot that has no history. In-flight batches are close
/// together in the log.
const READ_BACK: u64 = 16 << 20;

/// What the absence of a producer snapshot means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingSnapshot {
    /// The log has no producers, because a clean close would otherwise have written a snapshot.
    NoProducers,
    /// The producer state must be rebuilt from the start of the log.
    ReplayLog,
}

/// Restores the producer state at `log_end`, and repairs any files that disagree with it. Corruption is reported in
/// `notes`.
pub(super) fn load_producers(
    file_cache: &FileCache,
    dir: &Path,
    segments: &[Arc<Segment>],
    log_end: Offset,
    missing_snapshot: MissingSnapshot,
    checkpoint: Option<SegmentCheckpoint>,
    notes: &mut Vec<String>,
) -> Result<RecoveredProducers, StorageError> {
    let recovered = find_producers_from(file_cache, dir, segments, log_end, missing_snapshot, checkpoint, notes)?;
    for path in &recovered.unusable_files {
        remove_if_exists(file_cache.fs().as_ref(), path).map_err(StorageError::io("removing", path))?;
    }

    // An index entry without a marker belongs to a marker that was truncated or never fully written.
    if recovered.aborted_txns != recovered.indexed_aborted_txns {
        write_transaction_indexes(file_cache, dir, segments, &recovered.aborted_txns)?;
    }
    Ok(recovered)
}

/// Replaces the transaction indexes of all segments.
pub(super) fn write_transaction_indexes(
    file_cache: &FileCache,
    dir: &Path,
    segments: &[Arc<Segment>],
    aborted: &[AbortedTxn],
) -> Result<(), StorageError> {
    for segment in segments {
        let offsets = segment.base_offset()..segment.summary().end_offset;
        let entries: Vec<_> = aborted.iter().filter(|txn| offsets.contains(&txn.last_offset)).copied().collect();
        transaction_index::replace(file_cache, dir, offsets.start, &entries)?;
    }
    Ok(())
}

/// Rebuilds from the transaction markers the entries of `aborted` that the manifest cannot confirm. Returns whether any
/// entry changed.
pub(super) fn repair_aborted(
    file_cache: &FileCache,
    dir: &Path,
    segments: &[Arc<Segment>],
    manifest: &LogManifest,
    aborted: &mut Vec<AbortedTxn>,
) -> Result<bool, StorageError> {
    let mut first_replayed = 0;
    // If the manifest's checksum confirms the entries that it covers, only the later segments need a replay.
    if manifest.matches_aborted(aborted) {
        first_replayed = segments.partition_point(|segment| segment.summary().end_offset <= manifest.offsets.end);
        // Restoring the producers has already replayed the unsynced part of the active segment.
        if manifest.is_empty() || first_replayed + 1 >= segments.len() {
            return Ok(false);
        }
    }

    let Some(from) = segments.get(first_replayed).map(|segment| segment.base_offset()) else { return Ok(false) };

    let earlier_segments = &segments[..=first_replayed];
    let mut states =
        find_producers(file_cache, dir, earlier_segments, from, MissingSnapshot::ReplayLog, &mut Vec::new())?.states;
    let mut rebuilt: Vec<_> =
        aborted.iter().filter(|txn| first_replayed > 0 && txn.last_offset < from).copied().collect();
    for segment in &segments[first_replayed..] {
        replay(segment, from, Offset::MAX, &mut states, &mut rebuilt)
            .map_err(StorageError::io("reading", &segment.path()))?;
    }
    keep_indexed_if_damaged(segments, aborted, &mut rebuilt);

    // If the entries still do not match, an abort marker may have been lost in a damaged range.
    if !manifest.matches_aborted(&rebuilt) && segments.iter().any(|segment| segment.is_damaged()) {
        in_doubt::mark_transactions(segments).map_err(StorageError::io("reading", dir))?;
    }

    let has_changed = rebuilt != *aborted;
    *aborted = rebuilt;
    Ok(has_changed)
}

/// The producer state recovered from a partition's directory.
#[derive(Debug)]
pub(super) struct RecoveredProducers {
    /// The state of the producers.
    pub(super) states: ProducerStates,
    /// The aborted transactions, sorted by marker offset.
    pub(super) aborted_txns: Vec<AbortedTxn>,
    /// The aborted transactions according to the transaction indexes.
    indexed_aborted_txns: Vec<AbortedTxn>,
    /// The offset of the snapshot, or -1 if there was none.
    pub(super) snapshot_at: Offset,
    /// Snapshot files that are corrupt or outside the log's offset range.
    unusable_files: Vec<PathBuf>,
}

/// Restores the producer state at `log_end` from the latest valid snapshot and the batches after it. Modifies no files.
/// Corruption is reported in `notes`.
pub(super) fn find_producers(
    file_cache: &FileCache,
    dir: &Path,
    segments: &[Arc<Segment>],
    log_end: Offset,
    missing_snapshot: MissingSnapshot,
    notes: &mut Vec<String>,
) -> Result<RecoveredProducers, StorageError> {
    find_producers_from(file_cache, dir, segments, log_end, missing_snapshot, None, notes)
}

/// Like [`find_producers`], but starts from `checkpoint` if it is set.
fn find_producers_from(
    file_cache: &FileCache,
    dir: &Path,
    segments: &[Arc<Segment>],
    log_end: Offset,
    missing_snapshot: MissingSnapshot,
    checkpoint: Option<SegmentCheckpoint>,
    notes: &mut Vec<String>,
) -> Result<RecoveredProducers, StorageError> {
    let fs = file_cache.fs().as_ref();
    let entries = fs.list(dir).map_err(StorageError::io("listing", dir))?;
    let mut snapshots: Vec<Offset> =
        entries.iter().filter_map(|entry| producer_snapshot::offset_of(&entry.name)).collect();
    snapshots.sort_unstable();

    // Use the newest valid snapshot, and collect the files of any newer ones for removal.
    let mut unusable_files = Vec::new();
    let mut snapshot = None;
    while snapshot.is_none()
        && let Some(offset) = snapshots.pop()
    {
        // A snapshot from before the first segment cannot be brought up to date, because the batches in between are
        // gone.
        let is_outside_log = offset > log_end || segments.first().is_some_and(|first| offset < first.base_offset());
        if !is_outside_log && let Some(mut states) = read_snapshot(file_cache, dir, offset, notes)? {
            add_history(file_cache, dir, segments, offset, &mut states)?;
            snapshot = Some((offset, states));
        } else {
            unusable_files.extend(producer_snapshot::files(dir, offset));
        }
    }

    let snapshot_at = snapshot.as_ref().map_or(-1, |(offset, _)| *offset);
    let checkpoint = checkpoint.map(|checkpoint| (checkpoint.end_offset, checkpoint.producers));
    let (replay_from, mut states) = match checkpoint.or(snapshot) {
        Some(saved) => saved,
        None if missing_snapshot == MissingSnapshot::NoProducers => (log_end, ProducerStates::new()),
        None => (0, ProducerStates::new()),
    };

    let has_index = entries.iter().any(|entry| entry.name.ends_with(TXN_INDEX));
    let indexed_aborted_txns =
        if has_index { read_transaction_indexes(file_cache, dir, segments, notes)? } else { Vec::new() };

    // Trust the transaction indexes before `replay_from`. The replay rebuilds the later entries from their markers.
    let mut aborted_txns: Vec<AbortedTxn> =
        indexed_aborted_txns.iter().filter(|txn| txn.last_offset < replay_from).copied().collect();
    let first = segments.partition_point(|segment| segment.base_offset() <= replay_from).saturating_sub(1);
    for segment in segments.get(first..).unwrap_or(&[]) {
        replay(segment, replay_from, log_end, &mut states, &mut aborted_txns)
            .map_err(StorageError::io("reading", &segment.path()))?;
    }

    let count_in_log = indexed_aborted_txns.partition_point(|txn| txn.last_offset < log_end);
    keep_indexed_if_damaged(segments, &indexed_aborted_txns[..count_in_log], &mut aborted_txns);
    Ok(RecoveredProducers { states, aborted_txns, indexed_aborted_txns, snapshot_at, unusable_files })
}

/// Reads the producer snapshot at `offset`. If it is corrupt, adds a note and returns `None`.
fn read_snapshot(
    file_cache: &FileCache,
    dir: &Path,
    offset: Offset,
    notes: &mut Vec<String>,
) -> Result<Option<ProducerStates>, StorageError> {
    let fs = file_cache.fs().as_ref();
    let path = producer_snapshot::path(dir, offset);
    let bytes = read_file(fs, &path, producer_snapshot::MAX_LEN).map_err(StorageError::io("reading", &path))?;

    let damage = match producer_snapshot::decode(&bytes.unwrap_or_default()) {
        Ok(states) if states.end() <= offset => return Ok(Some(states)),
        // An open transaction beyond the snapshot's offset could put the last stable offset past the end of the log.
        Ok(states) => FileCorruption(format!("it has offset {}, which is after its own", states.end() - 1)),
        Err(damage) => damage,
    };
    notes.push(format!("{}: {damage}; ignored", path.display()));
    Ok(None)
}

/// Reads the transaction indexes of `segments`, in marker order. A corrupt index is noted and skipped.
fn read_transaction_indexes(
    file_cache: &FileCache,
    dir: &Path,
    segments: &[Arc<Segment>],
    notes: &mut Vec<String>,
) -> Result<Vec<AbortedTxn>, StorageError> {
    let mut indexed: Vec<AbortedTxn> = Vec::new();
    for segment in segments {
        match transaction_index::load(file_cache, dir, segment.base_offset()) {
            Ok(entries) => indexed.extend(entries),
            Err(StorageError::Damaged { path, damage }) => notes.push(format!("{}: {damage}", path.display())),
            Err(error) => return Err(error),
        }
    }

    // A crash during compaction may leave an entry in two files.
    indexed.sort_by_key(|txn| txn.last_offset);
    indexed.dedup();
    Ok(indexed)
}

/// Merges `indexed` into `replayed` if any segment is damaged. Replay cannot see transactions that start or end in a
/// damaged range, so the indexes take precedence.
fn keep_indexed_if_damaged(segments: &[Arc<Segment>], indexed: &[AbortedTxn], replayed: &mut Vec<AbortedTxn>) {
    if segments.iter().any(|segment| segment.is_damaged()) {
        *replayed = [indexed, replayed].concat();
        replayed.sort_by_key(|txn| txn.last_offset);
        replayed.dedup_by_key(|txn| txn.last_offset);
    }
}

/// Adds the earlier batches of each producer to the state from the snapshot at `offset`.
fn add_history(
    file_cache: &FileCache,
    dir: &Path,
    segments: &[Arc<Segment>],
    offset: Offset,
    states: &mut ProducerStates,
) -> Result<(), StorageError> {
    if states.is_empty() {
        return Ok(());
    }

    let path = producer_history::path(dir, offset);
    let bytes = read_file(file_cache.fs().as_ref(), &path, producer_history::MAX_LEN);
    match bytes.map_err(StorageError::io("reading", &path))?.map(|bytes| producer_history::decode(&bytes)) {
        Some(Ok(history)) => states.add_history(history),
        // The snapshot was written by Kafka or an earlier release, or a power loss corrupted its history file.
        _ if states.may_lack_history() => states.add_history(rebuild_from_tail(segments, offset)?),
        _ => {}
    }
    Ok(())
}

/// Rebuilds producer state from the last [`READ_BACK`] bytes before offset `end`.
fn rebuild_from_tail(segments: &[Arc<Segment>], end: Offset) -> Result<ProducerStates, StorageError> {
    let earlier_segments = &segments[..segments.partition_point(|segment| segment.base_offset() < end)];
    let mut first = earlier_segments.len();
    let mut from = end;
    let mut remaining_bytes = READ_BACK;
    while first > 0 && remaining_bytes > 0 {
        first -= 1;
        let base = earlier_segments[first].base_offset();
        let size = earlier_segments[first].size();
        // The records of a segment are assumed to have similar sizes.
        let records = i128::from(from - base) * i128::from(remaining_bytes.min(size)) / i128::from(size.max(1));
        from = if size <= remaining_bytes { base } else { from - Offset::try_from(records).unwrap_or(0) };
        remaining_bytes = remaining_bytes.saturating_sub(size);
    }

    let mut states = ProducerStates::new();
    for segment in &earlier_segments[first..] {
        replay(segment, from, end, &mut states, &mut Vec::new())
            .map_err(StorageError::io("reading", &segment.path()))?;
    }
    Ok(states)
}

/// Applies a segment's batches to the producer state, starting at offset `from`.
fn replay(
    segment: &Segment,
    from: Offset,
    log_end: Offset,
    states: &mut ProducerStates,
    aborted: &mut Vec<AbortedTxn>,
) -> io::Result<()> {
    if from >= log_end {
        return Ok(());
    }

    // Append times are not stored in the log, so the file's modification time serves as an upper bound.
    let modified = segment.modified()?.unwrap_or(-1);
    segment.visit_intact(from, |batch| {
        // Segments before the recovery point have not been validated, so ignore batches outside the expected offset
        // range.
        let is_in_range = from <= batch.base_offset() && batch.last_offset() < log_end;
        let producer = if is_in_range { producer_batch(batch, batch.base_offset()) } else { None };
        let marker =
            if producer.is_some() && batch.is_control() { EndTxnMarker::read(batch).ok().flatten() } else { None };

        match (producer, marker) {
            (Some(producer), Some(marker)) => {
                let completed_txn = states.end_txn(
                    producer.producer_id,
                    producer.epoch,
                    marker.coordinator_epoch,
                    producer.last_offset,
                    producer.timestamp,
                    !marker.committed,
                );
                if let Some(aborted_txn) = completed_txn.filter(|txn| txn.is_aborted) {
                    let last_stable_offset = states.first_open_txn().unwrap_or(producer.last_offset + 1);
                    aborted.push(AbortedTxn::new(aborted_txn, last_stable_offset));
                }
            }
            (Some(producer), None) if !batch.is_control() => {
                states.update(&producer);
                states.note_append_time(&producer, modified);
            }
            _ => {}
        }
        batch.last_offset() < log_end
    })
}
