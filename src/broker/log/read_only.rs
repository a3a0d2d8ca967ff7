//! Reads the data directory of a stopped Strandline or Apache Kafka broker without modifying it.
//!
//! The reader returns what a broker would serve after opening the directory, except that it continues past a gap
//! between segments. After a clean shutdown, the files are trusted. Otherwise, the journal is applied in memory, and the
//! segments beyond the recovery point are validated batch by batch. Everything from the first invalid batch onward is skipped and reported, unless the
//! manifest lists it as synced, in which case reading it fails. Records are returned up to the log end offset,
//! including any that a multi-broker cluster had not yet replicated.
//!
//! Nothing is repaired: no files are modified or created, and no lock is taken. Missing or invalid indexes are rebuilt
//! in memory. This is enforced by giving the reader only a [`ReadOnlyFs`].
//!
//! A directory that is locked by a running broker is rejected ([`StorageError::InUse`]), for three reasons: only the
//! broker knows which batches are published, the broker truncates partially failed writes, and Apache Kafka truncates
//! files in place. Truncating a mapped file would kill the reading process with SIGBUS.
//!
//! The lock is checked whenever a topic is opened. A broker that starts *later* does not affect existing readers,
//! because they only see complete, valid batches, and recovery only truncates beyond those. The one exception is an
//! Apache Kafka follower that starts on a directory while it is being read, and truncates valid batches to match its
//! leader.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use strandline_common::ids::{Offset, TopicPartition};

use super::aborted_txns::AbortedTxnList;
use super::checkpoint::{self, CheckpointOffsets};
use super::column_cache::{ColumnCache, LogChunks};
use super::config::LogConfig;
use super::digest::ExpectedSegmentContents;
use super::dir::{LOCK, find_partitions, is_marked_clean};
use super::error::{RecoveryReport, StorageError};
use super::fs::file_cache::{DEFAULT_LIMIT, FileCache};
use super::fs::{FileSystem, ReadOnlyFs, RealFs, SharedFs};
use super::journal::replay::JournalReplay;
use super::listing::{DirectoryListing, classify_files};
use super::log::{LogReadSnapshot, LogReader, SharedLogState};
use super::manifest::{LogManifest, ManifestEntry, SegmentScan};
use super::meta_properties::MetaProperties;
use super::order::OffsetOrderValidator;
use super::producer_recovery::{MissingSnapshot, ProducerFileNotes, find_producers, repair_aborted};
use super::recovery::{SegmentCheckResult, base_of, check_in_order, swapped_range};
use super::segment::{self, LOG, Segment, SegmentConfig};
use super::{journal, set_aside, time_bounds};

/// A data directory opened for reading only.
#[derive(Debug, Clone)]
pub struct ReadOnlyDataDir {
    root: PathBuf,
    file_cache: FileCache,
    meta: Option<MetaProperties>,
    /// A message to include in each log's recovery report.
    note: Option<String>,
    /// See [`ReadOnlyDataDir::strict`].
    is_strict: bool,
    /// The journal as it was last read.
    journal: Arc<Mutex<Option<JournalView>>>,
}

/// The directory's files with the journal applied.
#[derive(Debug, Clone)]
struct JournalView {
    /// The journal's files, which every broker that opens the directory replaces.
    files: Vec<(u64, PathBuf)>,
    file_cache: FileCache,
    damage: Vec<String>,
}

/// A log opened from a [`ReadOnlyDataDir`].
#[derive(Debug)]
pub struct ReadOnlyLog {
    /// The log's reader.
    pub reader: LogReader,
    /// The checkpointed log start offset. In a tiered log it may precede the first local segment.
    pub saved_start: Offset,
    /// Whether the partition is known to have other replicas.
    pub is_replicated: bool,
    /// The first offset, if any, whose records recovery would set aside instead of serving.
    pub unserved_from: Option<Offset>,
    /// A summary of what was scanned and what was skipped.
    pub report: RecoveryReport,
}

impl ReadOnlyDataDir {
    /// Opens the data directory `root`.
    ///
    /// # Errors
    /// [`StorageError::InUse`] if a broker has locked the directory, [`StorageError::NoDataDir`] if it contains no
    /// broker files, and file system errors.
    pub fn open(fs: SharedFs, root: &Path) -> Result<ReadOnlyDataDir, StorageError> {
        let file_cache = FileCache::of_process(ReadOnlyFs::over(fs), DEFAULT_LIMIT);
        let mut dir = ReadOnlyDataDir {
            root: root.to_owned(),
            file_cache,
            meta: None,
            note: None,
            is_strict: false,
            journal: Arc::default(),
        };
        let names = dir.fs().list(root).map_err(StorageError::io("listing", root))?;
        dir.check_unlocked()?;

        dir.meta = MetaProperties::read(dir.fs(), root)?;
        if dir.meta.is_none() && dir.partitions()?.is_empty() {
            let has_segments = names.iter().any(|entry| entry.name.ends_with(LOG) && base_of(&entry.name).is_some());
            let text = if has_segments {
                "it is a partition directory: specify its parent directory"
            } else {
                "it contains neither meta.properties nor a partition directory"
            };
            return Err(StorageError::NoDataDir { path: root.to_owned(), text: text.to_owned() });
        }
        Ok(dir)
    }

    /// Adds a message to each log's recovery report.
    #[must_use]
    pub fn with_note(self, note: Option<String>) -> ReadOnlyDataDir {
        ReadOnlyDataDir { note, ..self }
    }

    /// Enables strict mode, which treats two conditions as damage instead of skipping them with a note: missing leading
    /// segments, and a torn tail in a cleanly closed log that has no manifest.
    #[must_use]
    pub fn strict(self) -> ReadOnlyDataDir {
        ReadOnlyDataDir { is_strict: true, ..self }
    }

    /// Returns the partitions that had records at the last checkpoint, but have no directory.
    ///
    /// # Errors
    /// File system errors.
    pub fn missing_partitions(&self) -> Result<Vec<TopicPartition>, StorageError> {
        let present = self.partitions()?;
        let mut expected = self.checkpoint(checkpoint::HIGH_WATERMARK, &mut Vec::new())?;
        expected.retain(|partition, end| *end > 0 && present.binary_search(partition).is_err());
        Ok(expected.into_keys().collect())
    }

    /// Returns the high watermarks saved by a clean shutdown, which each log must reach. The result is empty after a
    /// crash.
    ///
    /// # Errors
    /// File system errors.
    pub fn clean_high_watermarks(&self) -> Result<CheckpointOffsets, StorageError> {
        if !self.is_clean()? {
            return Ok(CheckpointOffsets::new());
        }
        self.checkpoint(checkpoint::HIGH_WATERMARK, &mut Vec::new())
    }

    /// Returns the directory's read-only file system.
    pub fn fs(&self) -> &dyn FileSystem {
        self.file_cache.fs().as_ref()
    }

    fn check_unlocked(&self) -> Result<(), StorageError> {
        let lock = self.root.join(LOCK);
        match self.fs().lock_holder(&lock).map_err(StorageError::io("reading", &lock))? {
            None => Ok(()),
            Some(holder) => Err(StorageError::InUse { path: self.root.clone(), holder }),
        }
    }

    /// The path of the data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The cluster and broker that own the directory, or `None` if `meta.properties` is missing.
    pub fn meta(&self) -> Option<&MetaProperties> {
        self.meta.as_ref()
    }

    /// Returns whether the previous broker shut down cleanly.
    ///
    /// # Errors
    /// File system errors.
    pub fn is_clean(&self) -> Result<bool, StorageError> {
        is_marked_clean(self.fs(), &self.root)
    }

    /// Returns a message for each damaged journal file.
    ///
    /// # Errors
    /// File system errors.
    pub fn journal_damage(&self) -> Result<Vec<String>, StorageError> {
        Ok(self.journal_view()?.damage)
    }

    /// Returns the files with the journal applied. The journal is read again only if a broker has run in the meantime.
    fn journal_view(&self) -> Result<JournalView, StorageError> {
        let files = journal::list_files(self.fs(), &self.root)?;
        if files.is_empty() {
            return Ok(JournalView { files, file_cache: self.file_cache.clone(), damage: Vec::new() });
        }

        let mut cached = self.journal.lock();
        if let Some(view) = cached.as_ref().filter(|view| view.files == files) {
            return Ok(view.clone());
        }

        let replay = JournalReplay::read(self.fs(), &self.root, &files)?;
        let damage = replay.damage();
        let fs = ReadOnlyFs::patched(self.file_cache.fs().clone(), replay.patches);
        let file_cache = FileCache::of_process(fs, DEFAULT_LIMIT);
        Ok(cached.insert(JournalView { files, file_cache, damage }).clone())
    }

    /// Returns the partitions that have a directory, sorted. Directories that were being deleted or moved are excluded.
    ///
    /// # Errors
    /// File system errors.
    pub fn partitions(&self) -> Result<Vec<TopicPartition>, StorageError> {
        let entries = self.fs().list(&self.root).map_err(StorageError::io("listing", &self.root))?;
        find_partitions(self.fs(), &self.root, &entries)
    }

    /// Opens a topic's logs, keyed by partition. The result is empty if the topic has no partition directories.
    ///
    /// # Errors
    /// [`StorageError::InUse`] if a broker has locked the data directory since it was opened, and file system errors.
    pub fn open_topic(&self, topic: &str) -> Result<BTreeMap<i32, ReadOnlyLog>, StorageError> {
        self.check_unlocked()?;
        let was_clean = self.is_clean()?;
        let JournalView { file_cache, damage: mut damage_notes, .. } = self.journal_view()?;
        damage_notes.extend(self.note.clone());
        let recovery_points = self.checkpoint(checkpoint::RECOVERY_POINT, &mut damage_notes)?;
        let log_starts = self.checkpoint(checkpoint::LOG_START, &mut damage_notes)?;
        let cleaned = self.checkpoint(checkpoint::CLEANER, &mut Vec::new())?;

        let mut logs = BTreeMap::new();
        let mut entries = self.fs().list(&self.root).map_err(StorageError::io("listing", &self.root))?;
        entries.retain(|entry| entry.name.rsplit_once('-').is_some_and(|(name, _)| name == topic));
        for partition in find_partitions(self.fs(), &self.root, &entries)? {
            let offset_in = |offsets: &CheckpointOffsets| offsets.get(&partition).copied().unwrap_or(0);
            let dir = self.root.join(partition.to_string());
            let loader = ReadOnlyLogLoader {
                manifest: LogManifest::read(self.fs(), &dir)?,
                is_strict: self.is_strict,
                file_cache: &file_cache,
                dir,
                was_clean,
                recovery_point: if self.fs().remote().is_some() { Offset::MAX } else { offset_in(&recovery_points) },
                log_start: offset_in(&log_starts),
                cleaned_to: offset_in(&cleaned),
                unserved_from: None,
                report: RecoveryReport { notes: damage_notes.clone(), ..RecoveryReport::default() },
            };
            logs.insert(partition.partition, loader.load()?);
        }
        Ok(logs)
    }

    /// Returns the log of a partition that has no directory, because it has never been used.
    pub fn unused_log() -> ReadOnlyLog {
        let view = LogReadSnapshot {
            active_size: 0,
            segments: Vec::new().into(),
            aborted_txns: AbortedTxnList::new(Default::default()),
            log_start: 0,
            local_log_start: 0,
            log_end: 0,
            last_stable: 0,
            ended_txns: None,
        };
        let chunks = LogChunks::read_only(&ColumnCache::new(RealFs::shared(), None), Path::new(""), &[]);
        let shared = SharedLogState { view: RwLock::new(view), readers: Arc::default(), chunks };
        ReadOnlyLog {
            reader: LogReader { shared: Arc::new(shared), check_crcs: true, stop_offset: Offset::MAX },
            saved_start: 0,
            is_replicated: false,
            unserved_from: None,
            report: RecoveryReport::default(),
        }
    }

    fn checkpoint(&self, name: &str, damaged: &mut Vec<String>) -> Result<CheckpointOffsets, StorageError> {
        match checkpoint::read(self.fs(), &self.root, name) {
            Err(StorageError::Damaged { path, damage }) => {
                damaged.push(format!("{}: {damage}; treated as empty", path.display()));
                Ok(CheckpointOffsets::new())
            }
            result => result,
        }
    }
}

struct SegmentFile {
    path: PathBuf,
    /// Whether this is a `.log.swap` file, whose indexes must be rebuilt.
    is_swapped: bool,
}

/// Loads the log in one partition's directory.
struct ReadOnlyLogLoader<'a> {
    file_cache: &'a FileCache,
    manifest: LogManifest,
    is_strict: bool,
    dir: PathBuf,
    was_clean: bool,
    recovery_point: Offset,
    log_start: Offset,
    cleaned_to: Offset,
    unserved_from: Option<Offset>,
    report: RecoveryReport,
}

impl ReadOnlyLogLoader<'_> {
    /// Recovers the log in memory, without modifying any file. `unserved_from` is set to the first offset whose records
    /// a broker's recovery would set aside instead of serving.
    fn load(mut self) -> Result<ReadOnlyLog, StorageError> {
        let clean_end = self.was_clean.then_some(self.recovery_point);
        self.recovery_point = self.recovery_point.max(self.manifest.offsets.end);
        let entries = self.file_cache.fs().list(&self.dir).map_err(StorageError::io("listing", &self.dir))?;
        let listing = classify_files(entries);
        let mut segments = self.segments(&listing, clean_end)?;
        segments.iter().for_each(|segment| segment.mark_unowned());

        let missing = segments.iter().take_while(|segment| segment.is_missing()).count();
        if let Some(first) = segments.get(missing).filter(|first| missing > 0 && first.size() > 0 && !self.is_strict) {
            self.add_note(format!("the segments before offset {} are missing: skipped", first.base_offset()));
            segments.drain(..missing);
        }

        let first = segments.first().map_or(0, |segment| segment.base_offset());
        let mut log_start = self.log_start.max(first);
        let mut log_end = segments.last().map_or(log_start, |last| last.summary().end_offset);
        if log_end < log_start {
            self.add_note(format!("all segments end at {log_end}, before the log start offset {log_start}: skipped"));
            // After a crash, the records up to a legitimate log start offset may be missing.
            if self.was_clean && log_end > first {
                self.unserved_from = Some(first);
            }
            segments.clear();
            log_end = log_start;
        }
        log_start = log_start.min(log_end);

        let mut notes = ProducerFileNotes::default();
        let missing_snapshot = if self.was_clean && self.manifest.is_empty() {
            MissingSnapshot::NoProducers
        } else {
            MissingSnapshot::ReplayLog
        };
        let mut producers =
            find_producers(self.file_cache, &self.dir, &segments, log_end, missing_snapshot, &mut notes)?;
        self.report.notes.extend(notes.unexplained(self.was_clean));
        repair_aborted(self.file_cache, &self.dir, &segments, &self.manifest, &mut producers.aborted_txns)?;

        time_bounds::file::load(self.file_cache.fs().as_ref(), &self.dir, &segments);

        let view = LogReadSnapshot {
            active_size: segments.last().map_or(0, |segment| segment.size()),
            segments: segments.into(),
            aborted_txns: AbortedTxnList::new(producers.aborted_txns),
            log_start,
            local_log_start: log_start,
            log_end,
            last_stable: producers.states.first_open_txn().unwrap_or(log_end).max(log_start),
            ended_txns: None,
        };

        let chunks = LogChunks::read_only(&self.file_cache.column_cache(), &self.dir, &listing.kept_files);
        let shared = SharedLogState { view: RwLock::new(view), readers: Arc::default(), chunks };
        Ok(ReadOnlyLog {
            reader: LogReader { shared: Arc::new(shared), check_crcs: true, stop_offset: Offset::MAX },
            saved_start: self.log_start,
            is_replicated: self.manifest.is_replicated,
            unserved_from: self.unserved_from,
            report: self.report,
        })
    }

    fn add_note(&mut self, text: String) {
        self.report.notes.push(text);
    }

    /// Returns the file of each segment, by base offset.
    fn files(&self, listing: &DirectoryListing) -> Result<BTreeMap<Offset, SegmentFile>, StorageError> {
        let DirectoryListing { kept_files, swap_files, .. } = listing;
        let swapped_offsets = swapped_range(self.file_cache, &self.dir, swap_files)?;
        let named = |name: &String, suffix: &str| {
            if !name.ends_with(suffix) {
                return None;
            }
            let base = base_of(name)?;
            Some((base, SegmentFile { path: self.dir.join(name), is_swapped: suffix != LOG }))
        };
        let kept_files =
            kept_files.iter().filter_map(|name| named(name, LOG)).filter(|(base, _)| !swapped_offsets.contains(base));
        Ok(kept_files.chain(swap_files.iter().filter_map(|name| named(name, ".log.swap"))).collect())
    }

    /// Opens the segments in offset order, up to the first corrupt batch. Segments that may not have been synced are
    /// scanned. `clean_end` is the log end offset after a clean shutdown.
    fn segments(
        &mut self,
        listing: &DirectoryListing,
        clean_end: Option<Offset>,
    ) -> Result<Vec<Arc<Segment>>, StorageError> {
        let mut files = self.files(listing)?;
        let mut sizes = BTreeMap::new();
        for (base, SegmentFile { path, .. }) in &files {
            let stat = self.file_cache.fs().stat(path).map_err(StorageError::io("reading", path))?;
            sizes.insert(*base, stat.map_or(0, |stat| stat.len));
        }
        for base in self.manifest.leftover_segments(&sizes, clean_end) {
            self.add_note(format!("the log's manifest does not list segment {base}: skipped"));
            files.remove(&base);
            sizes.remove(&base);
        }
        for base in self.manifest.mark_missing(|base| files.contains_key(&base)) {
            files.insert(base, SegmentFile { path: segment::path(&self.dir, base, LOG), is_swapped: false });
        }

        let files = Vec::from_iter(files);
        let mut segments = Vec::with_capacity(files.len());
        for (index, (base, SegmentFile { path, is_swapped })) in files.iter().enumerate() {
            let next = files.get(index + 1).map(|(next, _)| *next);
            let size = sizes.get(base).copied().unwrap_or(0);
            if self.is_strict
                && self.was_clean
                && next.is_none()
                && self.manifest.is_empty()
                && self.recovery_point > *base
            {
                // A clean shutdown leaves the recovery point at the log end offset.
                let summary =
                    ExpectedSegmentContents { base_offset: *base, end_offset: self.recovery_point, size, digest: None };
                self.manifest.segments.push(ManifestEntry { summary, is_damaged: false });
            }

            let is_synced = self.manifest.entry(*base).is_some_and(|entry| size <= entry.summary.size);
            let is_trusted =
                !is_swapped && (self.was_clean || is_synced || next.is_some_and(|next| next <= self.recovery_point));
            if is_trusted && let Some(segment) = self.open_trusted(*base, size, next)? {
                segments.push(Arc::new(segment));
                continue;
            }

            let (segment, checked) = self.open_checked(*base, path, size)?;
            segments.push(Arc::new(segment));
            let has_gap = next.is_some_and(|next| next > checked.next_offset.max(self.cleaned_to)) && !is_swapped;
            // Later segments contain records, so this is more than a torn write at the end of the log.
            if (has_gap || checked.corruption.is_some()) && sizes.range(base + 1..).any(|(_, size)| *size > 0) {
                self.unserved_from.get_or_insert(checked.next_offset);
            }

            if let Some(corruption) = checked.corruption {
                let after = files.len() - index - 1;
                self.report.truncated_at = Some(checked.next_offset);
                self.report.dropped_bytes += size - checked.valid_len;
                self.add_note(format!(
                    "{} is valid up to byte {} of {size}, offset {}: {corruption}; the rest and {after} later \
                     segments are skipped",
                    path.display(),
                    checked.valid_len,
                    checked.next_offset,
                ));
                break;
            }
            if let Some(next) = next.filter(|next| *next > checked.next_offset) {
                let end = checked.next_offset;
                self.add_note(format!("segment {base} ends at offset {end}, and the next begins at {next}"));
            }
        }
        Ok(segments)
    }

    /// Opens a segment without validating its batches or indexes. Returns `None` if the last segment ends in a partial
    /// batch, which can happen with an incomplete copy.
    fn open_trusted(&self, base: Offset, size: u64, next: Option<Offset>) -> Result<Option<Segment>, StorageError> {
        let segment = Segment::open(self.file_cache, &self.dir, base, size, segment_config(size));
        match self.manifest.apply(&segment, next, SegmentScan::Partial) {
            Ok(()) => Ok(Some(segment)),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
            Err(error) => Err(StorageError::io("reading", &segment.path())(error)),
        }
    }

    /// Opens a segment up to its first bad batch, and builds its indexes in memory.
    fn open_checked(
        &mut self,
        base: Offset,
        path: &Path,
        size: u64,
    ) -> Result<(Segment, SegmentCheckResult), StorageError> {
        let reading = || StorageError::io("reading", path);
        let segment = Segment::open_at(self.file_cache, path.to_owned(), base, size, segment_config(size));

        // Only unsynced bytes can be torn, so skip the prefix that the manifest lists as synced.
        let synced =
            self.manifest.entry(base).map_or(ExpectedSegmentContents::empty(base), |entry| entry.summary.clone());
        let bytes = segment.slice(synced.size, size).map_err(reading())?;
        let order = OffsetOrderValidator::resume(base, synced.end_offset);
        let mut pass = segment.start_pass(synced.size);
        let mut checked = check_in_order(&bytes, order, |batch| pass.advance(batch.size_in_bytes()));
        if set_aside::contains_records(&bytes[checked.valid_len as usize..], checked.next_offset) {
            self.unserved_from.get_or_insert(checked.next_offset);
        }

        checked.valid_len += synced.size;
        self.report.segments_scanned += 1;
        self.report.bytes_scanned += bytes.len() as u64;

        segment.publish(checked.valid_len);
        self.manifest.apply(&segment, None, SegmentScan::Complete).map_err(reading())?;
        segment.rebuild_indexes().or_else(|_| segment.diagnose()).map_err(reading())?;
        Ok((segment, checked))
    }
}

fn segment_config(size: u64) -> SegmentConfig {
    // Map only the file's actual length, because the file will not grow.
    SegmentConfig { map_len: size, index_interval: LogConfig::default().index_interval_bytes }
}
