//! Log recovery, which validates and repairs a log's files when the log is opened.
//!
//! After a clean shutdown, the files are trusted, and only the file names, the last index entry and the batches after
//! it are read. Otherwise, the segments that extend past the recovery point are scanned, and each batch's length and
//! CRC are checked. The log is truncated at the first invalid batch, and any records after it are [`set_aside`]. The
//! indexes of scanned segments are rebuilt. Producer state is restored from the last snapshot and the batches after it,
//! and leader epochs from their checkpoint and the batches. A [`SegmentCheckpoint`] lets recovery start in the middle
//! of a segment.
//!
//! A crash cannot corrupt the synced data that the [`LogManifest`] lists, so corruption there is reported as damage and
//! never truncated.
//!
//! Leftover files follow Kafka's naming. `.deleted` files (removed segments) and `.cleaned` and `.tmp` files
//! (unfinished writes) are removed. A `.swap` file (a complete compacted segment) replaces the segments that it was
//! compacted from.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use strandline_common::ids::Offset;
use strandline_record::{Batch, batches};

use super::aborted_txns::AbortedTxnList;
use super::column_cache::LogChunks;
use super::digest::{check_gap, peek_base_offset};
use super::error::{RecoveryReport, StorageError};
use super::fs::file_cache::FileCache;
use super::fs::names::{check_partition_dir, create_partition_dir};
use super::fs::{FileSystem, OpenMode, SharedFs, remove_if_exists, unshare};
use super::leader_epoch::LeaderEpochs;
use super::listing::{DirectoryListing, classify_files};
use super::log::{ActiveSegment, Log, LogOptions, LogReadSnapshot, SharedLogState, segment_config};
use super::manifest::{self, LogManifest, SegmentScan};
use super::order::OffsetOrderValidator;
use super::pending_deletions::PendingDeletions;
use super::producer_recovery::{
    MissingSnapshot, ProducerFileNotes, RecoveredProducers, load_producers, repair_aborted, write_transaction_indexes,
};
use super::producer_snapshot;
use super::producer_state::{GapRetryWindow, ProducerStates};
use super::segment::{self, INDEX, LOG, SUFFIXES, Segment, SegmentConfig, TIME_INDEX, TXN_INDEX};
use super::segment_checkpoint::{self, SegmentCheckpoint};
use super::set_aside;
use super::time_bounds::file::{self as time_bounds_file, FILE as TIME_BOUNDS};
use super::transaction_index::AbortedTxn;
use super::verification::TxnVerifications;

impl Log {
    /// Opens the log in a directory, or creates an empty log. The report describes what was scanned and dropped.
    ///
    /// # Errors
    /// File system errors. A damaged log opens successfully and reports the damage through [`Log::damage`].
    pub fn open(options: LogOptions) -> Result<(Log, RecoveryReport), StorageError> {
        LogLoader {
            report: RecoveryReport::default(),
            options,
            snapshot_at: -1,
            is_new: false,
            checkpoint: None,
            manifest: LogManifest::default(),
        }
        .open()
    }
}

/// A segment after recovery has validated its batches.
struct ScannedSegment {
    segment: Segment,
    end_offset: Offset,
    /// Whether nothing had to be truncated.
    is_intact: bool,
}

struct LogLoader {
    options: LogOptions,
    report: RecoveryReport,
    snapshot_at: Offset,
    is_new: bool,
    /// The checkpoint from which recovery has resumed.
    checkpoint: Option<SegmentCheckpoint>,
    manifest: LogManifest,
}

impl LogLoader {
    fn fs(&self) -> &dyn FileSystem {
        self.options.file_cache.fs().as_ref()
    }

    fn open(mut self) -> Result<(Log, RecoveryReport), StorageError> {
        let dir = self.options.dir.clone();
        let files = self.clean_up_files(&dir)?;

        let clean_end = self.options.was_clean.then_some(self.options.recovery_point);
        if files.iter().any(|name| name == manifest::FILE) {
            self.load_manifest(&dir)?;
        }

        let stored_epochs = self.load_epochs(&dir)?;
        let are_epochs_missing = stored_epochs.is_none();
        let mut epochs = stored_epochs.unwrap_or_default();
        let mut segments = self.load_segments(&files, clean_end, &mut epochs, are_epochs_missing)?;

        let first = segments.first().map_or(0, |segment| segment.base_offset());
        // In a tiered log, the records before the first local segment are in the object store.
        let is_tiered = self.options.config.tiered.is_some();
        let mut log_start =
            if is_tiered { self.options.log_start_offset } else { self.options.log_start_offset.max(first) };
        let mut log_end = segments.last().map_or(log_start, |last| last.summary().end_offset);
        if log_end < log_start {
            self.add_note(format!("all segments end at {log_end}, before the log start offset {log_start}: removed"));
            LogManifest::remove(self.fs(), &dir)?;
            self.manifest = LogManifest::default();
            for segment in segments.drain(..) {
                self.remove_segment(&segment)?;
            }
            log_end = log_start;
        }

        // Start a new segment if there is none, or if the last one has lost its tail and so cannot be appended to.
        if segments.last().is_none_or(|last| last.size() < last.summary().size) {
            let segment_config = segment_config(&self.options.config);
            segments.push(Arc::new(Segment::create(&self.options.file_cache, &dir, log_end, segment_config)));
        }
        log_start = log_start.min(log_end);
        epochs.truncate_from_end(log_end);
        epochs.truncate_from_start(log_start);

        let clean = self.options.was_clean;
        // Use the checkpoint only for the active segment, because any later segment starts with a newer producer
        // snapshot.
        let active_base = segments.last().map(|segment| segment.base_offset());
        let checkpoint = self.checkpoint.take().filter(|checkpoint| Some(checkpoint.base_offset) == active_base);
        // A log with a manifest always writes a producer snapshot on close, so a missing snapshot must have been lost.
        let missing_snapshot =
            if clean && self.manifest.is_empty() { MissingSnapshot::NoProducers } else { MissingSnapshot::ReplayLog };
        let mut notes = ProducerFileNotes::default();
        let RecoveredProducers { states: mut producers, aborted_txns: mut aborted, snapshot_at, .. } = load_producers(
            &self.options.file_cache,
            &dir,
            &segments,
            log_end,
            missing_snapshot,
            checkpoint,
            &mut notes,
        )?;
        self.report.notes.extend(notes.unexplained(clean));

        if repair_aborted(&self.options.file_cache, &dir, &segments, &self.manifest, &mut aborted)? {
            write_transaction_indexes(&self.options.file_cache, &dir, &segments, &aborted)?;
            self.add_note("the transaction indexes did not match the log; rebuilt".to_owned());
        }

        // The most recent files are only known to be synced after a clean shutdown.
        if clean {
            self.snapshot_at = snapshot_at;
        } else {
            epochs.mark_unsynced();
            mark_segments_with_aborted(&segments, &aborted, log_end);
        }

        producers.expire(self.options.now, self.options.config.producer_id_expiration_ms);
        if files.iter().any(|name| name == TIME_BOUNDS) {
            time_bounds_file::load(self.fs(), &dir, &segments);
        }
        let log = self.assemble(&files, segments, producers, aborted, epochs, log_start..log_end)?;
        Ok((log, self.report))
    }

    fn load_manifest(&mut self, dir: &Path) -> Result<(), StorageError> {
        self.manifest = LogManifest::read(self.fs(), dir)?;
        self.options.recovery_point = self.options.recovery_point.max(self.manifest.offsets.end);

        // Trust the manifest over the checkpoint, which has no checksum. As leader, this replica would propagate a
        // corrupt log start offset and make the other replicas delete records.
        if self.manifest.is_replicated {
            self.options.log_start_offset = self.options.log_start_offset.min(self.manifest.offsets.start);
        }
        Ok(())
    }

    fn assemble(
        &self,
        files: &[String],
        segments: Vec<Arc<Segment>>,
        producers: ProducerStates,
        aborted_txns: Vec<AbortedTxn>,
        epochs: LeaderEpochs,
        offsets: std::ops::Range<Offset>,
    ) -> Result<Log, StorageError> {
        let std::ops::Range { start: log_start, end: log_end } = offsets;
        let LogOptions { partition, dir, config, file_cache, recovery_point, cleaned_to, was_clean, now, .. } =
            self.options.clone();

        let mut created = now;
        if let Some(active) = segments.last()
            && active.size() > 0
        {
            active.reopen().map_err(StorageError::io("reading", &active.path()))?;
            created = active.modified().ok().flatten().unwrap_or(now);
            if !was_clean {
                active.mark_preallocated();
            }
        }

        let local_log_start = segments.first().map_or(0, |segment| segment.base_offset()).clamp(log_start, log_end);
        let aborted_txns = AbortedTxnList::new(aborted_txns);
        let view = LogReadSnapshot {
            segments: segments.as_slice().into(),
            aborted_txns: aborted_txns.clone(),
            active_size: segments.last().map_or(0, |segment| segment.size()),
            log_start,
            local_log_start,
            log_end,
            last_stable: producers.first_open_txn().unwrap_or(log_end).max(log_start),
            ended_txns: Some(producers.ended_txns()).filter(|ended| !ended.is_empty()).map(Arc::from),
        };
        let cached_offsets = if was_clean { local_log_start..log_end } else { 0..0 };
        let chunks = LogChunks::open(&file_cache.column_cache(), &partition.topic, &dir, files, &cached_offsets);
        let shared = SharedLogState { view: RwLock::new(view), readers: Arc::default(), chunks };
        let recovery_point = if was_clean { log_end } else { recovery_point.min(log_end) };
        let is_remote = file_cache.fs().remote().is_some();

        Ok(Log {
            pending_deletions: PendingDeletions::new(&dir),
            partition,
            dir,
            file_cache,
            config,
            shared: Arc::new(shared),
            segments,
            aborted_txns,
            active: ActiveSegment::reopened(created),
            producers,
            gap_retries: GapRetryWindow::default(),
            verifications: TxnVerifications::default(),
            epochs,
            log_start,
            local_log_start,
            log_end,
            copied_to: 0,
            recovery_point,
            stored_end: recovery_point,
            transactional_end: log_end,
            journal: Weak::new(),
            journal_link: None,
            is_remote,
            // After an unclean shutdown, earlier removals and truncations may still be unsynced.
            unsynced_removal: !was_clean && !self.is_new,
            truncation_count: 0,
            has_failed: false,
            snapshot_at: self.snapshot_at,
            is_closed: false,
            has_torn_tail: false,
            cleaned_to: cleaned_to.clamp(local_log_start, log_end),
            manifest: self.manifest.state(was_clean),
        })
    }

    fn add_note(&mut self, text: String) {
        self.report.notes.push(text);
    }

    /// Removes leftover files and completes pending swaps. Returns the names of the remaining files.
    fn clean_up_files(&mut self, dir: &Path) -> Result<Vec<String>, StorageError> {
        let entries = self.fs().list(dir);
        // Check after listing, because a colliding topic's directory may have been created just before.
        check_partition_dir(self.fs(), dir).map_err(StorageError::io("opening", dir))?;
        let entries = match entries {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                create_partition_dir(self.fs(), dir).map_err(StorageError::io("making", dir))?;
                self.is_new = true;
                return Ok(Vec::new());
            }
            entries => entries.map_err(StorageError::io("listing", dir))?,
        };

        let DirectoryListing { kept_files, swap_files, leftover_files } = classify_files(entries);
        for name in leftover_files {
            let path = dir.join(&name);
            remove_if_exists(self.fs(), &path).map_err(StorageError::io("removing", &path))?;
        }
        if swap_files.is_empty() { Ok(kept_files) } else { self.finish_swap(dir, kept_files, &swap_files) }
    }

    /// Removes the segments that the swap files replace, then renames the swap files. A swap file's transaction index
    /// is already in place.
    fn finish_swap(&mut self, dir: &Path, kept: Vec<String>, swaps: &[String]) -> Result<Vec<String>, StorageError> {
        let swapped_offsets = swapped_range(&self.options.file_cache, dir, swaps)?;
        let mut names = Vec::new();
        for name in kept {
            let is_index = name.ends_with(TXN_INDEX) && swaps.iter().any(|swap| base_of(swap) == base_of(&name));
            let is_replaced = !is_index && base_of(&name).is_some_and(|base| swapped_offsets.contains(&base));
            if is_replaced && SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) {
                let path = dir.join(&name);
                remove_if_exists(self.fs(), &path).map_err(StorageError::io("removing", &path))?;
            } else {
                names.push(name);
            }
        }

        for name in swaps {
            let target = name.trim_end_matches(".swap");
            // Only segment files are swapped in. Their indexes are rebuilt.
            if target.ends_with(LOG) {
                self.fs()
                    .rename(&dir.join(name), &dir.join(target))
                    .map_err(StorageError::io("renaming", &dir.join(name)))?;
                names.push(target.to_owned());
                self.add_note(format!("{name} replaced the segments that it was compacted from"));
            } else {
                let path = dir.join(name);
                remove_if_exists(self.fs(), &path).map_err(StorageError::io("removing", &path))?;
            }
        }

        names.sort_unstable();
        Ok(names)
    }

    /// Reads the leader epoch checkpoint. Returns `None` if it is missing or corrupt.
    fn load_epochs(&mut self, dir: &Path) -> Result<Option<LeaderEpochs>, StorageError> {
        match LeaderEpochs::load(self.fs(), dir) {
            Err(StorageError::Damaged { path, damage }) => {
                self.add_note(format!("{}: {damage}; recreated", path.display()));
                Ok(None)
            }
            loaded => loaded,
        }
    }

    fn load_segments(
        &mut self,
        names: &[String],
        clean_end: Option<Offset>,
        epochs: &mut LeaderEpochs,
        are_epochs_missing: bool,
    ) -> Result<Vec<Arc<Segment>>, StorageError> {
        let dir = self.options.dir.clone();
        let bases = Vec::from_iter(self.reconcile_segment_files(&dir, names, clean_end)?);

        let has_checkpoint = !self.options.was_clean && names.iter().any(|name| name == segment_checkpoint::FILE);
        // If the leader epoch file is missing, ignore the segment checkpoint, because the epochs must be rebuilt from
        // all batches.
        let mut checkpoint =
            if has_checkpoint && !are_epochs_missing { SegmentCheckpoint::read(self.fs(), &dir)? } else { None };

        let mut segments = Vec::with_capacity(bases.len());
        let mut is_truncated = false;
        for (index, (base, size)) in bases.iter().copied().enumerate() {
            let segment_config = segment_config(&self.options.config);
            let next_base = bases.get(index + 1).map(|(next, _)| *next);
            let is_synced = next_base.is_some_and(|next| next <= self.options.recovery_point);

            if is_truncated {
                self.report.dropped_bytes += size;
                self.add_note(format!(
                    "segment {base} with {size} bytes was removed, because it is after a truncated one"
                ));
                self.remove_segment(&Segment::open(&self.options.file_cache, &dir, base, size, segment_config))?;
            } else if self.options.was_clean || is_synced || size < self.manifest.synced_size(base) {
                // Synced segments need no scan. One shorter than its synced size is damaged, and must not be truncated.
                let segment = Segment::open(&self.options.file_cache, &dir, base, size, segment_config);
                self.manifest
                    .apply(&segment, next_base, SegmentScan::Partial)
                    .map_err(StorageError::io("reading", &segment.path()))?;
                segments.push(Arc::new(segment));
            } else {
                let is_partly_synced = base < self.options.recovery_point;
                let checkpoint = checkpoint.take_if(|checkpoint| is_partly_synced && checkpoint.base_offset == base);
                let ScannedSegment { segment, end_offset: end, is_intact } =
                    self.scan(base, size, checkpoint, epochs)?;
                is_truncated = !is_intact;
                segments.push(Arc::new(segment));

                // Each segment starts where the previous one ends, so a gap means that data was lost in a power
                // failure. Compacted logs are exempt: compaction creates gaps, and each segment is synced before the
                // next one starts. So is the compacted prefix of a log whose compaction has since been disabled.
                if let Some(next) = next_base.filter(|next| *next > end && !is_truncated)
                    && !self.options.config.compact
                    && next > self.options.cleaned_to
                {
                    self.add_note(format!("segment {base} ends at offset {end}, and the next begins at {next}"));
                    self.report.truncated_at = Some(end);
                    is_truncated = true;
                }
            }
        }

        if has_checkpoint && self.checkpoint.is_none() {
            SegmentCheckpoint::remove(self.fs(), &dir)?;
        }
        if let Some(last) = segments.last() {
            self.unshare_file(last)?;
        }
        if is_truncated {
            // Sync the removals, or the next power loss could bring the dropped data back.
            self.fs().sync_dir(&dir).map_err(StorageError::io("syncing", &dir))?;
        }

        self.repair_epochs(&segments, epochs, are_epochs_missing).map_err(StorageError::io("reading", &dir))?;
        Ok(segments)
    }

    /// Removes leftover segments and orphaned indexes, and returns the size of each remaining segment by base offset.
    /// A segment that only the manifest lists has size 0.
    fn reconcile_segment_files(
        &mut self,
        dir: &Path,
        names: &[String],
        clean_end: Option<Offset>,
    ) -> Result<BTreeMap<Offset, u64>, StorageError> {
        let mut sizes = BTreeMap::new();
        for name in names.iter().filter(|name| name.ends_with(LOG)) {
            let Some(base) = base_of(name) else { continue };
            let path = dir.join(name);
            let stat = self.fs().stat(&path).map_err(StorageError::io("reading", &path))?;
            sizes.insert(base, stat.map_or(0, |stat| stat.len));
        }

        for base in self.manifest.leftover_segments(&sizes, clean_end) {
            let size = sizes.remove(&base).unwrap_or(0);
            self.add_note(format!("segment {base} was removed, because the log's manifest does not list it"));
            let config = segment_config(&self.options.config);
            self.remove_segment(&Segment::open(&self.options.file_cache, dir, base, size, config))?;
        }
        let missing = self.manifest.mark_missing(|base| sizes.contains_key(&base));
        sizes.extend(missing.into_iter().map(|base| (base, 0)));

        for name in names {
            let is_index = [INDEX, TIME_INDEX, TXN_INDEX].iter().any(|suffix| name.ends_with(suffix));
            if is_index && base_of(name).is_some_and(|base| !sizes.contains_key(&base)) {
                let path = dir.join(name);
                remove_if_exists(self.fs(), &path).map_err(StorageError::io("removing", &path))?;
            }
        }
        Ok(sizes)
    }

    /// Rebuilds the leader epochs if their file is missing or disagrees with the manifest.
    fn repair_epochs(
        &mut self,
        segments: &[Arc<Segment>],
        epochs: &mut LeaderEpochs,
        are_epochs_missing: bool,
    ) -> io::Result<()> {
        if !self.manifest.matches_epochs(epochs, self.options.log_start_offset) {
            self.add_note("the leader epoch file did not match the log; rebuilt".to_owned());
        } else if !are_epochs_missing || !epochs.entries().is_empty() {
            // An empty file is trusted: a truncation removed all epochs.
            return Ok(());
        }

        *epochs = self.manifest.leader_epochs(segments)?;
        Ok(())
    }

    /// Breaks any hard link to the active segment's file, so that a linked copy of the log does not see later appends.
    fn unshare_file(&self, active: &Segment) -> Result<(), StorageError> {
        let log = active.path();
        if self.fs().stat(&log).map_err(StorageError::io("reading", &log))?.is_some_and(|stat| stat.is_linked) {
            active.close();
            unshare(self.fs(), &log).map_err(StorageError::io("copying", &log))?;
        }
        Ok(())
    }

    /// Validates and indexes a segment's batches after `checkpoint`, and truncates the segment at the first invalid
    /// batch.
    fn scan(
        &mut self,
        base: Offset,
        size: u64,
        checkpoint: Option<SegmentCheckpoint>,
        epochs: &mut LeaderEpochs,
    ) -> Result<ScannedSegment, StorageError> {
        let dir = self.options.dir.clone();
        let segment_config = segment_config(&self.options.config);
        let segment = Segment::open_unindexed(&self.options.file_cache, &dir, base, size, segment_config);
        let path = segment.path();

        let mut start = 0;
        let mut order = OffsetOrderValidator::new(base);
        if let Some(checkpoint) = checkpoint
            && checkpoint
                .restore(&self.options.file_cache, &dir, &segment)
                .map_err(StorageError::io("reading", &path))?
        {
            start = checkpoint.size;
            order = OffsetOrderValidator::resume(base, checkpoint.end_offset);
            self.checkpoint = Some(checkpoint);
        }

        // Only unsynced bytes can be torn, so skip the synced prefix, which is verified when it is read.
        let indexed_size = start;
        if let Some(entry) = self.manifest.entry(base).filter(|entry| entry.summary.size > u64::from(start)) {
            start = entry.summary.size as u32;
            order = OffsetOrderValidator::resume(base, entry.summary.end_offset);
        }

        // After a failed fsync, Linux keeps the unwritten pages cached as if they were on disk. They would be counted
        // as stored, and vanish later.
        if !self.options.config.write_caching && u64::from(start) < size {
            self.fs().open(&path, OpenMode::Read).map_err(StorageError::io("opening", &path))?.evict_from(start.into());
        }

        let bytes = segment.slice(start.into(), size).map_err(StorageError::io("reading", &path))?;
        let mut pass = segment.start_pass(start.into());
        let SegmentCheckResult { valid_len, next_offset: next, corruption } = check_in_order(&bytes, order, |batch| {
            pass.advance(batch.size_in_bytes());
            epochs.record_recovered(batch.partition_leader_epoch(), batch.base_offset());
        });

        let tail = &bytes[valid_len as usize..];
        let set_aside_path = if set_aside::contains_records(tail, next) {
            Some(set_aside::copy_tail(self.fs(), &path, tail).map_err(StorageError::io("copying", &path))?)
        } else {
            None
        };
        let valid_len = u64::from(start) + valid_len;
        drop(bytes);
        self.report.segments_scanned += 1;
        self.report.bytes_scanned += size - u64::from(start);

        if let Some(text) = &corruption {
            self.report.truncated_at = Some(next);
            self.report.dropped_bytes += size - valid_len;
            self.add_note(format!("segment {base} was truncated at byte {valid_len}, offset {next}: {text}"));
            if let Some(set_aside_path) = &set_aside_path {
                self.note_set_aside(set_aside_path);
            }

            // There are no readers yet, so the file can be truncated in place once it is unmapped.
            segment.close();
            unshare(self.fs(), &path).map_err(StorageError::io("copying", &path))?;
            let file = self.fs().open(&path, OpenMode::Create).map_err(StorageError::io("opening", &path))?;
            // Sync the truncation immediately. If the recovery point is already at the new end, no later flush would
            // sync it.
            file.set_len(valid_len).and_then(|()| file.sync()).map_err(StorageError::io("cutting", &path))?;
            epochs.truncate_from_end(next);
        }

        segment.publish(valid_len);
        let scan = if start == 0 { SegmentScan::Complete } else { SegmentScan::Partial };
        self.manifest.apply(&segment, None, scan).map_err(StorageError::io("reading", &path))?;
        if !segment.is_damaged() {
            let indexed =
                if indexed_size == 0 { segment.rebuild_indexes() } else { segment.extend_indexes(indexed_size) };
            indexed.or_else(|_| segment.diagnose()).map_err(StorageError::io("reading", &path))?;
        }
        segment.spill_indexes();
        Ok(ScannedSegment { segment, end_offset: next, is_intact: corruption.is_none() })
    }

    /// Removes a segment from the log, and sets its records aside.
    fn remove_segment(&mut self, segment: &Segment) -> Result<(), StorageError> {
        let path = segment.path();
        if segment.size() > 0 {
            segment.close();
            let kept = set_aside::move_segment(self.fs(), &path).map_err(StorageError::io("renaming", &path))?;
            self.note_set_aside(&kept);
        }
        segment.remove_all(self.fs(), &self.options.dir).map_err(StorageError::io("removing", &path))
    }

    fn note_set_aside(&mut self, path: &Path) {
        self.add_note(format!(
            "the removed records are kept in {}: delete that file if they are not needed",
            path.display()
        ));
    }
}

/// Marks each segment that contains an abort marker, so that a flush also syncs its transaction index.
fn mark_segments_with_aborted(segments: &[Arc<Segment>], aborted: &[AbortedTxn], log_end: Offset) {
    for (index, segment) in segments.iter().enumerate() {
        let end = segments.get(index + 1).map_or(log_end, |next| next.base_offset());
        if aborted.iter().any(|txn| (segment.base_offset()..end).contains(&txn.last_offset)) {
            segment.mark_has_aborted();
        }
    }
}

/// Returns the offset range that the swap files cover. They replace the segments whose base offsets are in this range.
pub(super) fn swapped_range(
    file_cache: &FileCache,
    dir: &Path,
    swaps: &[String],
) -> Result<Range<Offset>, StorageError> {
    let mut range: Option<Range<Offset>> = None;
    for name in swaps.iter().filter(|name| name.ends_with(".log.swap")) {
        let Some(base) = base_of(name) else { continue };
        let path = dir.join(name);
        let size = file_cache.fs().stat(&path).map_err(StorageError::io("reading", &path))?.map_or(0, |stat| stat.len);

        let segment_config = SegmentConfig { map_len: size, index_interval: usize::MAX };
        let segment = Segment::open_at(file_cache, path.clone(), base, size, segment_config);
        let next = segment.next_offset().map_err(StorageError::io("reading", &path))?;
        range = Some(range.map_or(base..next, |range| range.start.min(base)..range.end.max(next)));
    }
    Ok(range.unwrap_or(0..0))
}

/// The result of checking a segment's batches.
#[derive(Debug)]
pub(super) struct SegmentCheckResult {
    /// The size of the valid batches in bytes.
    pub(super) valid_len: u64,
    /// The offset after the last valid batch.
    pub(super) next_offset: Offset,
    /// The error for the first invalid batch, if any.
    pub(super) corruption: Option<String>,
}

/// Validates the batches in `bytes`, a segment with base offset `base`, and calls `visit` for each batch before the
/// first invalid one.
pub(super) fn check(bytes: &[u8], base: Offset, visit: impl FnMut(&Batch<'_>)) -> SegmentCheckResult {
    check_in_order(bytes, OffsetOrderValidator::new(base), visit)
}

/// Like [`check`], but can start in the middle of a segment.
pub(super) fn check_in_order(
    bytes: &[u8],
    mut order: OffsetOrderValidator,
    mut visit: impl FnMut(&Batch<'_>),
) -> SegmentCheckResult {
    let mut valid_len = 0;
    for batch in batches(bytes) {
        let intact = batch.and_then(|batch| batch.verify_crc().map(|()| batch)).map_err(|error| error.to_string());
        let ordered = intact.and_then(|batch| {
            check_gap(&batch, order.next(), peek_base_offset(&bytes[valid_len as usize + batch.size_in_bytes()..]))?;
            order.accept_batch(&batch).map(|()| batch)
        });
        match ordered {
            Ok(batch) => {
                visit(&batch);
                valid_len += batch.size_in_bytes() as u64;
            }
            Err(text) => return SegmentCheckResult { valid_len, next_offset: order.next(), corruption: Some(text) },
        }
    }
    SegmentCheckResult { valid_len, next_offset: order.next(), corruption: None }
}

/// Validates all batches in a segment file. Returns a message with the location and cause of the first corruption, if
/// any.
///
/// # Errors
/// File system errors.
pub fn damage_in(fs: &SharedFs, path: &Path) -> io::Result<Option<String>> {
    let base = path.file_name().and_then(|name| base_of(name.to_str()?)).ok_or(io::ErrorKind::InvalidInput)?;
    let len = fs.open(path, OpenMode::Read)?.len()?;

    let file_cache = FileCache::new(fs.clone(), 1);
    let config = SegmentConfig { map_len: len, index_interval: usize::MAX };
    let segment = Segment::open_at(&file_cache, path.to_owned(), base, len, config);

    let bytes = segment.slice(0, len)?;
    let mut pass = segment.start_pass(0);
    let SegmentCheckResult { valid_len, next_offset: next, corruption } =
        check(&bytes, base, |batch| pass.advance(batch.size_in_bytes()));
    Ok(corruption.map(|text| format!("damaged at byte {valid_len}, offset {next}: {text}")))
}

/// Parses the offset at the beginning of a file name.
pub(super) fn base_of(name: &str) -> Option<Offset> {
    let (digits, rest) = name.split_at_checked(20)?;
    digits.parse().ok().filter(|offset| *offset >= 0 && rest.starts_with('.'))
}

impl Segment {
    /// Unlinks all files named after the segment's base offset.
    pub(super) fn remove_all(&self, fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
        self.remove()?;
        remove_if_exists(fs, &segment::path(dir, self.base_offset(), TXN_INDEX))?;
        producer_snapshot::files(dir, self.base_offset()).iter().try_for_each(|path| remove_if_exists(fs, path))
    }
}
