//! The manifest, which records the expected contents of a log's synced data to detect missing, truncated and altered
//! files.
//!
//! ```text
//! file      CRC u32 | version u16 | topic id | replicated u8 | start i64 | end i64 | aborted CRC u32 | epochs
//!           | count u32 | segment ...
//! segment   base offset i64 | end offset i64 | size u64 | flags u8 | digest, if flags has bit 1
//! digest    hash u64 | next offset i64 | max timestamp i64 | epochs
//! epochs    count u32 | (start offset i64 | leader epoch i32) ...
//! flags     bit 0: damaged, bit 1: has a digest, bit 2: has gaps
//! ```
//! All numbers are big endian, and the first CRC-32C covers the rest of the file.
//!
//! The file name deliberately ends in `.deleted`. Apache Kafka and earlier Strandline releases remove such files when
//! they open a log, so software that does not maintain the manifest cannot leave a stale one behind.
//!
//! Crash: the manifest describes only synced bytes, and is removed before any of them are deleted or replaced. It is
//! written under the log's lock, and fsynced afterwards without it ([`UnsyncedManifest`]). If a power loss in between
//! leaves it missing or torn, it is rebuilt from the segments ([`Log::rebuild_manifest`]).

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, TryGetError};
use strandline_common::checksum::{crc32c, crc32c_append};
use strandline_common::ids::{Offset, Uuid};

use super::digest::{BatchHeadersDigest, ExpectedSegmentContents};
use super::error::StorageError;
use super::fs::{FileSystem, FsyncMode, OpenMode, read_file, remove_if_exists, replace_file};
use super::leader_epoch::{LeaderEpochEntry, LeaderEpochs};
use super::log::Log;
use super::segment::{Segment, SummarySource};
use super::transaction_index::AbortedTxn;

/// The file's name.
pub const FILE: &str = "manifest.valid-until.deleted";
const VERSION: u16 = 0;
const MAX_LEN: usize = 256 << 20;

const IS_DAMAGED: u8 = 1;
const HAS_DIGEST: u8 = 2;
const HAS_GAPS: u8 = 4;

/// The expected content of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogManifest {
    /// The synced offsets, which `aborted_crc` and `epochs` cover.
    pub(crate) offsets: Range<Offset>,
    /// Whether the partition has other replicas.
    pub(crate) is_replicated: bool,
    pub(crate) topic_id: Uuid,
    aborted_crc: u32,
    epochs: Vec<LeaderEpochEntry>,
    pub(crate) segments: Vec<ManifestEntry>,
}

/// How much of a segment recovery has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SegmentScan {
    Complete,
    Partial,
}

/// The synced prefix of one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ManifestEntry {
    pub(crate) summary: ExpectedSegmentContents,
    /// Whether the segment is known to be damaged. Persisted so that the finding survives a restart.
    pub(crate) is_damaged: bool,
}

/// The manifest bookkeeping of an open log.
#[derive(Debug, Default)]
pub(super) struct ManifestState {
    pub(super) is_enabled: bool,
    topic_id: Uuid,
    is_replicated: bool,
    /// The CRC of the file, if it exists.
    pub(super) stored_crc: Option<u32>,
    stored_start: Offset,
    /// Whether the file may not be durable yet.
    is_unsynced: bool,
    /// The synced prefix of the segment that contains the recovery point.
    pub(super) synced_tail: Option<ExpectedSegmentContents>,
}

/// A manifest that has been written, but not fsynced.
#[derive(Debug)]
#[must_use = "a power loss can remove the manifest until it is synced"]
pub struct UnsyncedManifest {
    dir: PathBuf,
}

impl UnsyncedManifest {
    /// Fsyncs the manifest, unless its log has since removed it or been deleted.
    ///
    /// # Errors
    /// File system errors.
    pub fn sync(self, fs: &dyn FileSystem) -> Result<(), StorageError> {
        let path = self.dir.join(FILE);
        let synced = fs.open(&path, OpenMode::Read).and_then(|file| file.sync());
        match synced.and_then(|()| fs.sync_dir(&self.dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            synced => synced.map_err(StorageError::io("syncing", &path)),
        }
    }
}

impl LogManifest {
    /// Reads the manifest in `dir`. Returns an empty one if it is missing or torn.
    pub(crate) fn read(fs: &dyn FileSystem, dir: &Path) -> Result<LogManifest, StorageError> {
        let path = dir.join(FILE);
        let bytes = read_file(fs, &path, MAX_LEN).map_err(StorageError::io("reading", &path))?;
        Ok(bytes.and_then(|bytes| LogManifest::decode(&bytes).ok()?).unwrap_or_default())
    }

    pub(crate) fn write(&self, fs: &dyn FileSystem, dir: &Path) -> Result<(), StorageError> {
        let path = dir.join(FILE);
        replace_file(fs, &path, &self.encode(), FsyncMode::Lazy).map_err(StorageError::io("writing", &path))
    }

    pub(crate) fn remove(fs: &dyn FileSystem, dir: &Path) -> Result<(), StorageError> {
        let path = dir.join(FILE);
        remove_if_exists(fs, &path).map_err(StorageError::io("removing", &path))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(crate) fn entry(&self, base_offset: Offset) -> Option<&ManifestEntry> {
        let index = self.segments.binary_search_by_key(&base_offset, |entry| entry.summary.base_offset).ok()?;
        Some(&self.segments[index])
    }

    /// Returns how many bytes of a segment are known to be synced.
    pub(crate) fn synced_size(&self, base_offset: Offset) -> u64 {
        self.entry(base_offset).map_or(0, |entry| entry.summary.size)
    }

    /// Returns the base offsets of listed segments whose files are missing. A crash cannot explain a missing file, even
    /// for an unsynced segment, so each entry is adjusted to cover at least one record.
    pub(crate) fn mark_missing(&mut self, exists: impl Fn(Offset) -> bool) -> Vec<Offset> {
        let mut missing = Vec::new();
        for ManifestEntry { summary, .. } in &mut self.segments {
            if !exists(summary.base_offset) {
                summary.size = summary.size.max(1);
                summary.end_offset = summary.end_offset.max(summary.base_offset + 1);
                missing.push(summary.base_offset);
            }
        }
        missing
    }

    /// Returns the base offsets of segment files that contradict the manifest. Such files are left over when a
    /// directory is copied over an older copy. `sizes` maps each file's base offset to its size, and `clean_end` is the
    /// log end offset after a clean shutdown.
    pub(crate) fn leftover_segments(&self, sizes: &BTreeMap<Offset, u64>, clean_end: Option<Offset>) -> Vec<Offset> {
        let Some(last) = self.segments.last().map(|entry| &entry.summary) else { return Vec::new() };
        let size_of = |base| sizes.get(&base).copied().unwrap_or(0);
        let end = self.offsets.end;
        // The clean shutdown marker can itself be a leftover.
        let has_grown = size_of(last.base_offset) > last.size || size_of(end) > 0;
        let is_complete = clean_end == Some(end) && !has_grown;

        let mut leftovers = Vec::new();
        for (&base, &size) in sizes.iter().filter(|(base, _)| self.entry(**base).is_none()) {
            let preceding = self.segments.partition_point(|entry| entry.summary.base_offset < base);
            let overlaps = self.segments[..preceding].last().is_some_and(|entry| base < entry.summary.end_offset);
            // Empty segments are never listed.
            let should_be_listed = size > 0 && base < end;
            if overlaps || should_be_listed || (is_complete && base > end) {
                leftovers.push(base);
            }
        }
        leftovers
    }

    /// Sets the expected contents of a newly opened segment, and locates the damage if the segment is known not to
    /// match.
    pub(crate) fn apply(&self, segment: &Segment, next_base: Option<Offset>, scan: SegmentScan) -> io::Result<()> {
        let base_offset = segment.base_offset();
        let size = segment.size();
        let entry = self.entry(base_offset);
        let is_recent = !self.is_empty() && base_offset >= self.offsets.end;
        let unknown = |end_offset| ExpectedSegmentContents { base_offset, end_offset, size, digest: None };

        // Computing a digest requires reading the batch headers. For an old segment that is neither listed nor fully
        // scanned, record only its size and end offset.
        let summary = match entry {
            Some(entry) => segment.summarize(entry.summary.clone()),
            None if is_recent || scan == SegmentScan::Complete || size == 0 => {
                segment.summarize(ExpectedSegmentContents::empty(base_offset))
            }
            None => next_base.map_or_else(|| segment.next_offset(), Ok).map(unknown),
        };
        let mut is_damaged = entry.is_some_and(|entry| entry.is_damaged || entry.summary.size > size);
        let mut summary = match (summary, next_base) {
            (Err(error), Some(next_base)) if error.kind() == io::ErrorKind::InvalidData => {
                is_damaged = true;
                unknown(next_base)
            }
            (summary, _) => summary?,
        };

        summary.end_offset = next_base.unwrap_or(summary.end_offset);
        let source = if entry.is_some() { SummarySource::Manifest } else { SummarySource::File };
        segment.set_summary(summary, source);
        if is_damaged { segment.diagnose() } else { Ok(()) }
    }

    /// Returns whether `aborted`, as loaded from the transaction indexes, matches the checksum in the manifest.
    pub(crate) fn matches_aborted(&self, aborted: &[AbortedTxn]) -> bool {
        aborted_crc(aborted, &self.offsets) == self.aborted_crc
    }

    /// Rebuilds the leader epochs, from the manifest for the synced offsets and from `segments` for later batches.
    pub(crate) fn leader_epochs(&self, segments: &[Arc<Segment>]) -> io::Result<LeaderEpochs> {
        let mut epochs = LeaderEpochs::new();
        self.epochs.iter().for_each(|entry| epochs.assign(entry.epoch, entry.start_offset));
        for segment in segments {
            segment.visit_intact(self.offsets.end, |batch| {
                epochs.record_recovered(batch.partition_leader_epoch(), batch.base_offset());
                true
            })?;
        }
        Ok(epochs)
    }

    /// Returns whether `epochs`, as loaded from the checkpoint file, match the manifest for the synced offsets at or
    /// after `log_start`.
    pub(crate) fn matches_epochs(&self, epochs: &LeaderEpochs, log_start: Offset) -> bool {
        let offsets = self.offsets.start.max(log_start)..self.offsets.end;
        let expected = |offset| self.epochs.iter().rfind(|entry| entry.start_offset <= offset).map(|entry| entry.epoch);
        let starts = self.epochs.iter().map(|entry| entry.start_offset);
        let starts = starts.chain(epochs.entries().iter().map(|entry| entry.start_offset)).chain([offsets.start]);
        starts.filter(|start| offsets.contains(start)).all(|start| epochs.epoch_for(start) == expected(start))
    }

    /// Returns the state of a log that was opened with this manifest.
    pub(super) fn state(&self, was_clean: bool) -> ManifestState {
        ManifestState {
            is_enabled: !self.is_empty(),
            topic_id: self.topic_id,
            is_replicated: self.is_replicated,
            stored_crc: (!self.is_empty()).then(|| self.crc()),
            stored_start: self.offsets.start,
            is_unsynced: !was_clean && !self.is_empty(),
            synced_tail: self.segments.last().map(|entry| entry.summary.clone()),
        }
    }

    fn crc(&self) -> u32 {
        self.encode().as_slice().get_u32()
    }

    fn encode(&self) -> Vec<u8> {
        // The first four bytes are reserved for the CRC of the rest.
        let mut bytes = vec![0; 4];
        bytes.put_u16(VERSION);
        bytes.put_slice(&self.topic_id.0);
        bytes.put_u8(self.is_replicated.into());
        bytes.put_i64(self.offsets.start);
        bytes.put_i64(self.offsets.end);
        bytes.put_u32(self.aborted_crc);
        put_epochs(&mut bytes, &self.epochs);

        bytes.put_u32(self.segments.len() as u32);
        for ManifestEntry { summary, is_damaged } in &self.segments {
            bytes.put_i64(summary.base_offset);
            bytes.put_i64(summary.end_offset);
            bytes.put_u64(summary.size);

            let flags = if *is_damaged { IS_DAMAGED } else { 0 };
            let Some(digest) = &summary.digest else {
                bytes.put_u8(flags);
                continue;
            };
            bytes.put_u8(flags | HAS_DIGEST | if digest.has_gaps { HAS_GAPS } else { 0 });
            bytes.put_u64(digest.hash);
            bytes.put_i64(digest.next_offset);
            bytes.put_i64(digest.max_timestamp);
            put_epochs(&mut bytes, &digest.epochs);
        }

        let crc = crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Result<Option<LogManifest>, TryGetError> {
        if bytes.try_get_u32()? != crc32c(bytes) || bytes.try_get_u16()? != VERSION {
            return Ok(None);
        }
        let topic_id = Uuid(bytes.try_get_u128()?.to_be_bytes());
        let is_replicated = bytes.try_get_u8()? != 0;
        let offsets = bytes.try_get_i64()?..bytes.try_get_i64()?;
        let aborted_crc = bytes.try_get_u32()?;
        let epochs = get_epochs(&mut bytes)?;

        let mut segments = Vec::new();
        for _ in 0..bytes.try_get_u32()? {
            let base_offset = bytes.try_get_i64()?;
            let end_offset = bytes.try_get_i64()?;
            let size = bytes.try_get_u64()?;
            let flags = bytes.try_get_u8()?;

            let mut summary = ExpectedSegmentContents { base_offset, end_offset, size, digest: None };
            if flags & HAS_DIGEST != 0 {
                summary.digest = Some(BatchHeadersDigest {
                    hash: bytes.try_get_u64()?,
                    next_offset: bytes.try_get_i64()?,
                    has_gaps: flags & HAS_GAPS != 0,
                    max_timestamp: bytes.try_get_i64()?,
                    epochs: Arc::new(get_epochs(&mut bytes)?),
                });
            }
            segments.push(ManifestEntry { summary, is_damaged: flags & IS_DAMAGED != 0 });
        }
        Ok(Some(LogManifest { offsets, is_replicated, topic_id, aborted_crc, epochs, segments }))
    }
}

/// Returns whether the manifest and `partition.metadata` in `dir` contain different topic ids. If so, either
/// `partition.metadata` is corrupt or a recreated topic was copied over its predecessor, so neither id justifies
/// deleting the directory.
///
/// # Errors
/// File system errors.
pub fn contradicts_topic_id(fs: &dyn FileSystem, dir: &Path) -> Result<bool, StorageError> {
    let manifest = LogManifest::read(fs, dir)?;
    let topic_id = super::partition_metadata::read(fs, dir)?;
    Ok(!manifest.is_empty() && topic_id.is_some_and(|topic_id| topic_id != manifest.topic_id))
}

fn put_epochs(bytes: &mut Vec<u8>, epochs: &[LeaderEpochEntry]) {
    bytes.put_u32(epochs.len() as u32);
    for entry in epochs {
        bytes.put_i64(entry.start_offset);
        bytes.put_i32(entry.epoch);
    }
}

fn get_epochs(bytes: &mut &[u8]) -> Result<Vec<LeaderEpochEntry>, TryGetError> {
    (0..bytes.try_get_u32()?)
        .map(|_| Ok(LeaderEpochEntry { start_offset: bytes.try_get_i64()?, epoch: bytes.try_get_i32()? }))
        .collect()
}

fn aborted_crc(aborted: &[AbortedTxn], offsets: &Range<Offset>) -> u32 {
    let covered = aborted.iter().filter(|txn| offsets.contains(&txn.last_offset));
    covered.fold(0, |crc, txn| crc32c_append(crc, &txn.encode()))
}

impl Log {
    /// Enables the manifest. Has no effect on a log in an object store, whose journal already lists and checksums every
    /// file.
    pub fn enable_manifest(&mut self, topic_id: Uuid) {
        self.manifest.topic_id = topic_id;
        self.manifest.is_enabled = self.file_cache.fs().remote().is_none();
    }

    /// Records whether the partition has other replicas, so that offline tools know whether it can be repaired.
    pub fn set_replicated(&mut self, is_replicated: bool) {
        self.manifest.is_replicated = is_replicated;
    }

    /// Writes the manifest, if it is enabled and has changed.
    ///
    /// # Errors
    /// File system errors. The previous manifest stays valid.
    pub fn save_manifest(&mut self) -> Result<(), StorageError> {
        if !self.manifest.is_enabled || self.has_failed {
            return Ok(());
        }

        let manifest = self.capture_manifest();
        let crc = manifest.crc();
        if !manifest.is_empty() && self.manifest.stored_crc != Some(crc) {
            manifest.write(self.file_cache.fs().as_ref(), &self.dir)?;
            self.manifest.stored_crc = Some(crc);
            self.manifest.stored_start = manifest.offsets.start;
            self.manifest.is_unsynced = true;
        }
        Ok(())
    }

    /// Returns the manifest if it has been written since the last call. Sync it without locking the log.
    pub fn take_unsynced_manifest(&mut self) -> Option<UnsyncedManifest> {
        std::mem::take(&mut self.manifest.is_unsynced).then(|| UnsyncedManifest { dir: self.dir.clone() })
    }

    /// Recreates a missing manifest, by reading the segments that recovery has skipped. Call it after an unclean
    /// shutdown. Corruption is reported through [`Log::damage`].
    ///
    /// # Errors
    /// File system errors.
    pub fn rebuild_manifest(&mut self) -> Result<(), StorageError> {
        if !self.manifest.is_enabled || self.manifest.stored_crc.is_some() {
            return Ok(());
        }

        for segment in self.segments.iter().filter(|segment| segment.summary().digest.is_none()) {
            segment.verify(Offset::MAX).map_err(StorageError::io("verifying", &segment.path()))?;
        }
        self.save_manifest()
    }

    /// Returns the log start offset to save in `log-start-offset-checkpoint`, first updating the manifest if it would
    /// contradict that offset.
    ///
    /// # Errors
    /// File system errors.
    pub fn confirm_log_start(&mut self) -> Result<Offset, StorageError> {
        if self.manifest.is_enabled && self.manifest.is_replicated && self.manifest.stored_start < self.log_start {
            self.save_manifest().or_else(|_| self.invalidate_manifest())?;
        }
        Ok(self.log_start)
    }

    /// Removes the manifest. Call it before synced files are deleted or replaced.
    pub(super) fn invalidate_manifest(&mut self) -> Result<(), StorageError> {
        if self.manifest.stored_crc.is_some() {
            LogManifest::remove(self.file_cache.fs().as_ref(), &self.dir)?;
            self.manifest.stored_crc = None;
        }
        Ok(())
    }

    /// Writes the manifest if there is none. After a failure, the next checkpoint retries and reports the error.
    pub(super) fn restore_manifest(&mut self) {
        if self.manifest.stored_crc.is_none() {
            let _ = self.save_manifest();
        }
    }

    fn capture_manifest(&self) -> LogManifest {
        let mut segments: Vec<ManifestEntry> = Vec::new();
        let mut is_in_doubt = false;
        for segment in &self.segments {
            let summary = segment.summary();
            let damage = segment.damage();
            let is_damaged = damage.iter().any(|damage| !damage.is_in_doubt);
            is_in_doubt |= damage.iter().any(|damage| damage.is_in_doubt);
            if summary.size == 0 {
                continue;
            }
            if summary.end_offset <= self.recovery_point {
                segments.push(ManifestEntry { summary, is_damaged });
                continue;
            }

            // The first segment is listed even before it is synced, because its loss would advance the log start
            // offset.
            let tail = self.manifest.synced_tail.clone().filter(|tail| tail.base_offset == summary.base_offset);
            let is_first_of_several = segments.is_empty() && self.segments.len() > 1;
            let tail =
                tail.or_else(|| is_first_of_several.then(|| ExpectedSegmentContents::empty(summary.base_offset)));
            segments.extend(tail.map(|summary| ManifestEntry { summary, is_damaged }));
            break;
        }

        let end = segments.last().map_or(0, |entry| entry.summary.end_offset).min(self.recovery_point);
        let offsets = self.local_log_start..end;
        let epochs = self.epochs.entries().iter().filter(|entry| entry.start_offset < end.max(offsets.start));
        LogManifest {
            is_replicated: self.manifest.is_replicated,
            topic_id: self.manifest.topic_id,
            // While a transaction is in doubt, store a mismatching CRC so that the missing index entry is detected
            // again after a restart.
            aborted_crc: aborted_crc(&self.aborted_txns.read(), &offsets) ^ u32::from(is_in_doubt),
            epochs: epochs.copied().collect(),
            offsets,
            segments,
        }
    }
}
