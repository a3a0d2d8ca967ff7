//! Restores producer state and aborted transactions from a log's latest valid snapshot, the snapshot's history file,
//! and the batches after the snapshot.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use strandline_common::ids::{Offset, Timestamp};
use strandline_record::{Batch, EndTxnMarker};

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
const HISTORY_REPLAY_BYTES: u64 = 16 << 20;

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
    notes: &mut ProducerFileNotes,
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
    let Some(first_index) = first_unconfirmed_segment(segments, manifest, aborted) else { return Ok(false) };
    let replay_from = segments[first_index].base_offset();

    // A transaction that is aborted in the replayed segments may have begun before them, so the replay starts from
    // the producer state at `replay_from`.
    let leading_segments = &segments[..=first_index];
    let mut states = find_producers(
        file_cache,
        dir,
        leading_segments,
        replay_from,
        MissingSnapshot::ReplayLog,
        &mut ProducerFileNotes::default(),
    )?
    .states;

    let mut rebuilt = Vec::new();
    if first_index > 0 {
        rebuilt.extend(aborted.iter().filter(|txn| txn.last_offset < replay_from).copied());
    }
    replay_segments(&segments[first_index..], replay_from..Offset::MAX, &mut states, &mut rebuilt)?;
    keep_indexed_if_damaged(segments, aborted, &mut rebuilt);

    // If the entries still do not match, an abort marker may have been lost in a damaged range.
    if !manifest.matches_aborted(&rebuilt) && segments.iter().any(|segment| segment.is_damaged()) {
        in_doubt::mark_transactions(segments).map_err(StorageError::io("reading", dir))?;
    }

    let has_changed = rebuilt != *aborted;
    *aborted = rebuilt;
    Ok(has_changed)
}

/// Returns the index of the first segment whose entries in `aborted` must be rebuilt, or `None` if there is none.
fn first_unconfirmed_segment(
    segments: &[Arc<Segment>],
    manifest: &LogManifest,
    aborted: &[AbortedTxn],
) -> Option<usize> {
    // The manifest has one checksum for all the entries that it covers, so a mismatch could be in any segment.
    if !manifest.matches_aborted(aborted) {
        return if segments.is_empty() { None } else { Some(0) };
    }

    let confirmed_count = segments.partition_point(|segment| segment.summary().end_offset <= manifest.offsets.end);
    // Restoring the producers has already replayed the unsynced part of the active segment.
    let are_closed_segments_confirmed = confirmed_count + 1 >= segments.len();
    if manifest.is_empty() || are_closed_segments_confirmed { None } else { Some(confirmed_count) }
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

/// A message for each corrupt snapshot or transaction index.
#[derive(Debug, Default)]
pub(super) struct ProducerFileNotes {
    malformed_files: Vec<String>,
    inconsistent_files: Vec<String>,
}

impl ProducerFileNotes {
    /// Returns the messages that a crash does not explain. A power loss routinely tears the newest files, which the
    /// batches then replace.
    pub(super) fn unexplained(mut self, was_clean: bool) -> Vec<String> {
        if was_clean {
            self.inconsistent_files.append(&mut self.malformed_files);
        }
        self.inconsistent_files
    }
}

/// The producer state after all batches before `offset`.
struct SavedProducers {
    offset: Offset,
    states: ProducerStates,
}

/// The result of a search through a log's producer snapshots.
struct SnapshotSearch {
    newest_valid: Option<SavedProducers>,
    /// The files of the snapshots that were tried first, which are corrupt or outside the log's offset range.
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
    notes: &mut ProducerFileNotes,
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
    notes: &mut ProducerFileNotes,
) -> Result<RecoveredProducers, StorageError> {
    let dir_entries = file_cache.fs().list(dir).map_err(StorageError::io("listing", dir))?;
    let snapshot_offsets = dir_entries.iter().filter_map(|entry| producer_snapshot::offset_of(&entry.name)).collect();
    let SnapshotSearch { newest_valid: snapshot, unusable_files } =
        find_newest_snapshot(file_cache, dir, segments, log_end, snapshot_offsets, notes)?;
    let snapshot_at = snapshot.as_ref().map_or(-1, |snapshot| snapshot.offset);

    let checkpoint =
        checkpoint.map(|checkpoint| SavedProducers { offset: checkpoint.end_offset, states: checkpoint.producers });
    let SavedProducers { offset: replay_from, mut states } = checkpoint.or(snapshot).unwrap_or_else(|| {
        let offset = match missing_snapshot {
            MissingSnapshot::NoProducers => log_end,
            MissingSnapshot::ReplayLog => 0,
        };
        SavedProducers { offset, states: ProducerStates::new() }
    });

    let has_txn_index = dir_entries.iter().any(|entry| entry.name.ends_with(TXN_INDEX));
    let indexed_aborted_txns =
        if has_txn_index { read_transaction_indexes(file_cache, dir, segments, notes)? } else { Vec::new() };

    // Trust the transaction indexes before `replay_from`. The replay rebuilds the later entries from their markers.
    let mut aborted_txns: Vec<AbortedTxn> =
        indexed_aborted_txns.iter().filter(|txn| txn.last_offset < replay_from).copied().collect();
    let first_index = segments.partition_point(|segment| segment.base_offset() <= replay_from).saturating_sub(1);
    replay_segments(&segments[first_index..], replay_from..log_end, &mut states, &mut aborted_txns)?;

    let count_in_log = indexed_aborted_txns.partition_point(|txn| txn.last_offset < log_end);
    keep_indexed_if_damaged(segments, &indexed_aborted_txns[..count_in_log], &mut aborted_txns);

    Ok(RecoveredProducers { states, aborted_txns, indexed_aborted_txns, snapshot_at, unusable_files })
}

/// Loads the newest valid snapshot among those at `snapshot_offsets`, with its history.
fn find_newest_snapshot(
    file_cache: &FileCache,
    dir: &Path,
    segments: &[Arc<Segment>],
    log_end: Offset,
    mut snapshot_offsets: Vec<Offset>,
    notes: &mut ProducerFileNotes,
) -> Result<SnapshotSearch, StorageError> {
    snapshot_offsets.sort_unstable();

    let mut unusable_files = Vec::new();
    for offset in snapshot_offsets.into_iter().rev() {
        // A snapshot from before the first segment cannot be brought up to date, because the batches in between are
        // gone.
        let is_before_log = segments.first().is_some_and(|first| offset < first.base_offset());
        let is_in_log = !is_before_log && offset <= log_end;
        if is_in_log && let Some(mut states) = read_snapshot(file_cache, dir, offset, notes)? {
            add_history(file_cache, dir, segments, offset, &mut states)?;
            return Ok(SnapshotSearch { newest_valid: Some(SavedProducers { offset, states }), unusable_files });
        }
        unusable_files.extend(producer_snapshot::files(dir, offset));
    }
    Ok(SnapshotSearch { newest_valid: None, unusable_files })
}

/// Reads the producer snapshot at `offset`. If it is corrupt, adds a note and returns `None`.
fn read_snapshot(
    file_cache: &FileCache,
    dir: &Path,
    offset: Offset,
    notes: &mut ProducerFileNotes,
) -> Result<Option<ProducerStates>, StorageError> {
    let fs = file_cache.fs().as_ref();
    let path = producer_snapshot::path(dir, offset);
    let bytes = read_file(fs, &path, producer_snapshot::MAX_LEN).map_err(StorageError::io("reading", &path))?;

    match producer_snapshot::decode(&bytes.unwrap_or_default()) {
        Ok(states) if states.end() <= offset => return Ok(Some(states)),
        // An open transaction beyond the snapshot's offset could put the last stable offset past the end of the log.
        Ok(states) => {
            let damage = FileCorruption(format!("it has offset {}, which is after its own", states.end() - 1));
            notes.inconsistent_files.push(format!("{}: {damage}; ignored", path.display()));
        }
        Err(damage) => notes.malformed_files.push(format!("{}: {damage}; ignored", path.display())),
    }
    Ok(None)
}

/// Reads the transaction indexes of `segments`, in marker order. A corrupt index is noted and skipped.
fn read_transaction_indexes(
    file_cache: &FileCache,
    dir: &Path,
    segments: &[Arc<Segment>],
    notes: &mut ProducerFileNotes,
) -> Result<Vec<AbortedTxn>, StorageError> {
    let mut indexed: Vec<AbortedTxn> = Vec::new();
    for segment in segments {
        match transaction_index::load(file_cache, dir, segment.base_offset()) {
            Ok(entries) => indexed.extend(entries),
            Err(StorageError::Damaged { path, damage }) => {
                notes.malformed_files.push(format!("{}: {damage}", path.display()))
            }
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
    let bytes = read_file(file_cache.fs().as_ref(), &path, producer_history::MAX_LEN)
        .map_err(StorageError::io("reading", &path))?;
    let history = bytes.and_then(|bytes| producer_history::decode(&bytes).ok());

    if let Some(history) = history {
        states.add_history(history);
    } else if states.may_lack_history() {
        // The snapshot was written by Kafka or an earlier release, or a power loss corrupted its history file.
        states.add_history(rebuild_from_tail(segments, offset)?);
    }
    Ok(())
}

/// Rebuilds producer state from the last [`HISTORY_REPLAY_BYTES`] bytes before offset `end`.
fn rebuild_from_tail(segments: &[Arc<Segment>], end: Offset) -> Result<ProducerStates, StorageError> {
    let earlier_segments = &segments[..segments.partition_point(|segment| segment.base_offset() < end)];

    // Walk backward through the segments until the byte budget is spent.
    let mut first_index = earlier_segments.len();
    let mut replay_from = end;
    let mut remaining_bytes = HISTORY_REPLAY_BYTES;
    while first_index > 0 && remaining_bytes > 0 {
        first_index -= 1;
        let base_offset = earlier_segments[first_index].base_offset();
        let size = earlier_segments[first_index].size();

        if size <= remaining_bytes {
            replay_from = base_offset;
        } else {
            // Only the segment's tail fits. Estimate where it starts by assuming that records have similar sizes.
            let tail_records = i128::from(replay_from - base_offset) * i128::from(remaining_bytes) / i128::from(size);
            replay_from -= Offset::try_from(tail_records).unwrap_or(0);
        }
        remaining_bytes = remaining_bytes.saturating_sub(size);
    }

    let mut states = ProducerStates::new();
    replay_segments(&earlier_segments[first_index..], replay_from..end, &mut states, &mut Vec::new())?;
    Ok(states)
}

/// Applies the batches within `offsets` to `states`, and appends the transactions that they abort to `aborted`.
fn replay_segments(
    segments: &[Arc<Segment>],
    offsets: Range<Offset>,
    states: &mut ProducerStates,
    aborted: &mut Vec<AbortedTxn>,
) -> Result<(), StorageError> {
    if offsets.is_empty() {
        return Ok(());
    }

    for segment in segments {
        replay_segment(segment, &offsets, states, aborted).map_err(StorageError::io("reading", &segment.path()))?;
    }
    Ok(())
}

fn replay_segment(
    segment: &Segment,
    offsets: &Range<Offset>,
    states: &mut ProducerStates,
    aborted: &mut Vec<AbortedTxn>,
) -> io::Result<()> {
    // Append times are not stored in the log, so the file's modification time serves as an upper bound.
    let append_time = segment.modified()?.unwrap_or(-1);

    segment.visit_intact(offsets.start, |batch| {
        // Segments before the recovery point have not been validated, so ignore batches outside the expected offset
        // range.
        let is_before_end = batch.last_offset() < offsets.end;
        if is_before_end && batch.base_offset() >= offsets.start {
            replay_batch(batch, append_time, states, aborted);
        }
        is_before_end
    })
}

fn replay_batch(batch: &Batch<'_>, append_time: Timestamp, states: &mut ProducerStates, aborted: &mut Vec<AbortedTxn>) {
    let Some(producer) = producer_batch(batch, batch.base_offset()) else { return };

    if !batch.is_control() {
        states.update(&producer);
        states.note_append_time(&producer, append_time);
        return;
    }

    let Ok(Some(marker)) = EndTxnMarker::read(batch) else { return };
    let completed_txn = states.end_txn(
        producer.producer_id,
        producer.epoch,
        marker.coordinator_epoch,
        producer.last_offset,
        producer.timestamp,
        !marker.committed,
    );

    if let Some(aborted_txn) = completed_txn.filter(|txn| txn.is_aborted) {
        // This must follow `end_txn`, so that the aborted transaction does not hold back the last stable offset.
        let last_stable_offset = states.first_open_txn().unwrap_or(producer.last_offset + 1);
        aborted.push(AbortedTxn::new(aborted_txn, last_stable_offset));
    }
}
