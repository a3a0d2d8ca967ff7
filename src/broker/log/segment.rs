//! A segment: a file of consecutive batches, and its indexes.
//!
//! ```text
//! 00000000000000001234.log          record batches in offset order; the name is the segment's base offset
//! 00000000000000001234.index        offset index, 00000000000000001234.timeindex: time index
//! 00000000000000001234.snapshot     the producer state at the base offset
//! ```
//! Only the last segment grows. The writer appends after the published bytes, and publishes the new bytes once the
//! write is complete. Readers only take slices of published bytes, which never change, so a partial write can be
//! truncated before any reader sees it.
//!
//! Crash: the file may end in a torn batch or in zeros. Recovery truncates it at the first batch with an invalid length
//! or CRC.
//!
//! This module is independent of producer state, leader epochs and retention.

mod indexes;
mod integrity;
mod prefetching;
mod reads;

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use strandline_common::blocking::DiskMutex;
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_record::{Batch, batches};

pub(crate) use self::indexes::EncodedIndexes;
use self::integrity::SegmentIntegrity;
pub(crate) use self::integrity::SummarySource;
pub(crate) use self::reads::{SegmentBatches, SegmentReadParams};
use super::error::StorageError;
use super::fs::file_cache::{CachedFile, FileCache};
use super::fs::{FsyncMode, MappedFile, OpenMode, remove_if_exists};
use super::index_file::IndexFile;
use super::offset_index;
use super::order::OffsetOrderValidator;
use super::time_bounds::SegmentTimeBounds;
use super::time_index;
use super::trust::VerifiedSegmentRanges;

/// The suffixes of a segment's files, after the base offset.
pub(crate) const SUFFIXES: [&str; 4] = [LOG, INDEX, TIME_INDEX, TXN_INDEX];
/// The batches.
pub(crate) const LOG: &str = ".log";
/// The offset index.
pub(crate) const INDEX: &str = ".index";
/// The time index.
pub(crate) const TIME_INDEX: &str = ".timeindex";
/// The index of aborted transactions.
pub(crate) const TXN_INDEX: &str = ".txnindex";

/// The initial size of the read window for walking a segment that is not memory-mapped. It doubles up to
/// [`MAX_WINDOW_BYTES`].
const INITIAL_WINDOW_BYTES: u64 = 16 << 10;
const MAX_WINDOW_BYTES: u64 = 1 << 20;
/// A segment counts as full when its unused space is at most its maximum size divided by this value.
const FULL_SLACK_DIVISOR: u64 = 32;

/// Returns the path of a segment's file.
pub(crate) fn path(dir: &Path, base_offset: Offset, suffix: &str) -> PathBuf {
    dir.join(format!("{base_offset:020}{suffix}"))
}

/// Whether a segment's files can be trusted from an earlier run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SegmentOrigin {
    /// Any index files are ignored, and the directory entry is not assumed to be synced.
    Fresh,
    Existing,
}

/// One segment, shared by the readers and the writer.
#[derive(Debug)]
pub(crate) struct Segment {
    base_offset: Offset,
    log: Arc<CachedFile>,
    file_cache: FileCache,
    offset_index: IndexFile<{ offset_index::ENTRY_LEN }>,
    time_index: IndexFile<{ time_index::ENTRY_LEN }>,
    pub(crate) time_bounds: SegmentTimeBounds,
    /// The published size of the file.
    size: AtomicU64,
    /// The largest timestamp and the last offset of its batch, if known.
    max_timestamp: Mutex<Option<time_index::TimeIndexEntry>>,
    /// The maximum size of the file.
    map_len: u64,
    index_interval: usize,
    /// Whether the file's directory entry may still be unsynced.
    has_unsynced_dir_entry: AtomicBool,
    /// Whether an fsync has failed. Locked during each fsync, because the kernel reports a failure to only one of
    /// several concurrent calls.
    has_failed_sync: DiskMutex<bool>,
    /// Whether the segment contains abort markers, and so has a transaction index.
    has_aborted: AtomicBool,
    /// Whether disk space may be preallocated past the end of the file.
    is_preallocated: AtomicBool,
    integrity: SegmentIntegrity,
}

/// The part of the log's configuration that a segment needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentConfig {
    /// The maximum size of the file.
    pub(crate) map_len: u64,
    /// `index.interval.bytes`.
    pub(crate) index_interval: usize,
}

/// A write that failed.
#[derive(Debug)]
pub(crate) struct SegmentWriteFailure {
    /// The error.
    pub(crate) source: io::Error,
    /// Whether the partial write could not be truncated.
    pub(crate) has_torn_tail: bool,
}

impl Segment {
    fn new(
        file_cache: &FileCache,
        dir: &Path,
        base_offset: Offset,
        size: u64,
        segment_config: SegmentConfig,
        origin: SegmentOrigin,
    ) -> Segment {
        let file = |suffix| file_cache.handle(path(dir, base_offset, suffix));
        // An empty segment's index files may be left over from before a truncation, so ignore them.
        let is_unindexed = origin == SegmentOrigin::Fresh || size == 0;

        Segment {
            base_offset,
            log: file(LOG),
            file_cache: file_cache.clone(),
            offset_index: IndexFile::new(file_cache, file(INDEX), is_unindexed),
            time_index: IndexFile::new(file_cache, file(TIME_INDEX), is_unindexed),
            time_bounds: SegmentTimeBounds::new(),
            size: AtomicU64::new(size),
            max_timestamp: Mutex::new(None),
            map_len: segment_config.map_len,
            index_interval: segment_config.index_interval,
            // An empty segment's directory entry may not have been synced when the log was closed.
            has_unsynced_dir_entry: AtomicBool::new(origin == SegmentOrigin::Fresh || size == 0),
            has_failed_sync: DiskMutex::new(false),
            has_aborted: AtomicBool::new(false),
            is_preallocated: AtomicBool::new(false),
            integrity: SegmentIntegrity::new(base_offset, size),
        }
    }

    /// Creates an empty segment. Its file is created by the first append.
    pub(crate) fn create(
        file_cache: &FileCache,
        dir: &Path,
        base_offset: Offset,
        segment_config: SegmentConfig,
    ) -> Segment {
        Segment::new(file_cache, dir, base_offset, 0, segment_config, SegmentOrigin::Fresh)
    }

    /// Creates the segment's empty file, whose name preserves the log end offset if all earlier batches are removed.
    pub(crate) fn create_file(&self) -> io::Result<()> {
        self.log.file().map(drop)
    }

    /// Opens an existing segment whose file contains `size` bytes of valid batches.
    pub(crate) fn open(
        file_cache: &FileCache,
        dir: &Path,
        base_offset: Offset,
        size: u64,
        segment_config: SegmentConfig,
    ) -> Segment {
        Segment::new(file_cache, dir, base_offset, size, segment_config, SegmentOrigin::Existing)
    }

    /// Opens a segment from the file at an arbitrary path, `log`, ignoring any index files.
    pub(crate) fn open_at(
        file_cache: &FileCache,
        log: PathBuf,
        base: Offset,
        size: u64,
        segment_config: SegmentConfig,
    ) -> Segment {
        let mut segment = Segment::new(
            file_cache,
            log.parent().unwrap_or(Path::new("")),
            base,
            size,
            segment_config,
            SegmentOrigin::Fresh,
        );
        segment.log = file_cache.handle(log);
        segment
    }

    /// Opens the segment in a file of `size` bytes, and ignores its index files.
    pub(crate) fn open_unindexed(
        file_cache: &FileCache,
        dir: &Path,
        base: Offset,
        size: u64,
        segment_config: SegmentConfig,
    ) -> Segment {
        Segment::new(file_cache, dir, base, size, segment_config, SegmentOrigin::Fresh)
    }

    /// The offset in the segment's name.
    pub(crate) fn base_offset(&self) -> Offset {
        self.base_offset
    }

    /// The published size in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.size.load(Ordering::Acquire)
    }

    /// The path of the `.log` file.
    pub(crate) fn path(&self) -> PathBuf {
        self.log.path()
    }

    /// The paths of the `.log`, `.index` and `.timeindex` files.
    pub(crate) fn paths(&self) -> [PathBuf; 3] {
        [&self.log, self.offset_index.handle(), self.time_index.handle()].map(|handle| handle.path())
    }

    /// Returns the published bytes `start..end`, without a copy if the file is memory-mapped.
    #[allow(unsafe_code)]
    pub(crate) fn slice(&self, start: u64, end: u64) -> io::Result<Bytes> {
        if end <= start {
            return Ok(Bytes::new());
        }

        let map = self.map_published(end)?;
        // SAFETY: the range is published, and published bytes are immutable while readers exist.
        unsafe { map.slice(start, (end - start) as usize) }
    }

    /// Returns a map that covers the first `end` bytes. Fails unless all of them are published.
    fn map_published(&self, end: u64) -> io::Result<Arc<dyn MappedFile>> {
        if end > self.size() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.log.map(end, self.map_len)
    }

    /// Like [`Segment::slice`], but for a reader that needs only a few batches of a long range. If the file is not
    /// memory-mapped, reads only `window` bytes, or the first batch if that is longer.
    #[allow(unsafe_code)]
    fn sparse_slice(&self, start: u64, end: u64, window: u64) -> io::Result<Bytes> {
        if end <= start {
            return Ok(Bytes::new());
        }

        let map = self.map_published(end)?;
        let available = end - start;
        // SAFETY: the range is clamped to published bytes, which are immutable while readers exist.
        let read = |len: u64| unsafe { map.sparse_slice(start, len.min(available) as usize) };
        if available <= window || map.weak_ref().is_some() {
            return read(available);
        }

        let bytes = read(window)?;
        // A batch starts with an 8-byte offset and the 4-byte length of the remainder.
        let first_batch_size = 12 + u64::from(bytes.get(8..12).map_or(0, |mut length| length.get_u32()));
        if first_batch_size <= window { Ok(bytes) } else { read(first_batch_size) }
    }

    /// Writes batches after the published bytes, rolling back a partial write. [`Segment::publish`] makes the batches
    /// visible.
    pub(crate) fn write(&self, parts: &mut [IoSlice<'_>]) -> Result<(), SegmentWriteFailure> {
        let failure = |source| SegmentWriteFailure { source, has_torn_tail: false };
        let file = self.log.file().map_err(failure)?;

        let position = self.size();
        file.write_at(position, parts).map_err(|source| {
            // Truncating is safe, because no reader can reference the bytes after `position`.
            let has_torn_tail = file.set_len(position).is_err();
            SegmentWriteFailure { source, has_torn_tail }
        })
    }

    /// Truncates everything after the published bytes. Readers cannot reference that range.
    pub(crate) fn truncate_unpublished(&self) -> io::Result<()> {
        self.log.file()?.set_len(self.size())
    }

    /// Publishes all bytes up to `size` to readers.
    pub(crate) fn publish(&self, size: u64) {
        self.size.store(size, Ordering::Release);
    }

    /// Calls `visit` for each batch, starting at `position`, until it returns `false`. `position` must be a batch
    /// boundary.
    pub(crate) fn walk(&self, position: u32, mut visit: impl FnMut(BatchInfo) -> bool) -> io::Result<()> {
        self.walk_batches(position, |batch_position, batch| visit(BatchInfo::new(batch, batch_position)))
    }

    /// Like [`Segment::walk`], but passes the batch itself.
    pub(crate) fn walk_batches(&self, position: u32, visit: impl FnMut(u32, &Batch<'_>) -> bool) -> io::Result<()> {
        self.walk_range(position, self.size(), visit)
    }

    /// Like [`Segment::walk_batches`], but limited to the first `size` bytes.
    fn walk_range(&self, position: u32, size: u64, mut visit: impl FnMut(u32, &Batch<'_>) -> bool) -> io::Result<()> {
        let mut batch_position = position;
        let mut window = INITIAL_WINDOW_BYTES;
        let mut order = OffsetOrderValidator::new(self.base_offset);

        loop {
            let window_start = batch_position;
            let bytes = self.sparse_slice(batch_position.into(), size, window)?;
            let is_partial = u64::from(window_start) + (bytes.len() as u64) < size;

            for batch in batches(&bytes) {
                let batch = match batch {
                    // The batch is cut off by the end of the window, so start the next window with it.
                    Err(_) if is_partial && batch_position > window_start => break,
                    batch => batch.map_err(|error| self.corruption_error(batch_position, &error.to_string()))?,
                };
                order.accept_batch(&batch).map_err(|reason| self.corruption_error(batch_position, &reason))?;
                if !visit(batch_position, &batch) {
                    return Ok(());
                }
                batch_position += batch.size_in_bytes() as u32;
            }

            if !is_partial || batch_position == window_start {
                return Ok(());
            }
            window = MAX_WINDOW_BYTES.min(2 * window);
        }
    }

    fn corruption_error(&self, position: u32, reason: &str) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, format!("{} at byte {position}: {reason}", self.path().display()))
    }

    /// Returns the offset after the last batch.
    pub(crate) fn next_offset(&self) -> io::Result<Offset> {
        let mut next_offset = self.base_offset;
        let start_position = self.position_before(Offset::MAX)?;
        self.walk(start_position, |info| {
            next_offset = info.last_offset + 1;
            true
        })?;
        Ok(next_offset)
    }

    /// Returns the maximum timestamp and the last offset of the first batch with that timestamp, or `None` if the
    /// segment is empty.
    pub(crate) fn max_timestamp(&self) -> io::Result<Option<time_index::TimeIndexEntry>> {
        if let Some(max) = *self.max_timestamp.lock() {
            return Ok(Some(max));
        }

        let last = self.with_diagnosis(|| self.last_time_entry(|_| true))?;
        *self.max_timestamp.lock() = last;
        Ok(last)
    }

    /// Syncs the batches.
    ///
    /// # Errors
    /// [`StorageError::SyncFailed`] if batches may be lost. If the file could not be opened, nothing has changed.
    pub(crate) fn sync(&self) -> Result<(), StorageError> {
        let file = match self.log.reader() {
            // The file was never written, or was removed before the flush ran.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file.map_err(StorageError::io("opening", &self.path()))?,
        };

        let mut has_failed = self.has_failed_sync.lock();
        if *has_failed {
            return Err(self.earlier_sync_failure());
        }
        let result = file.sync();
        *has_failed = result.is_err();
        result.map_err(|source| StorageError::SyncFailed { path: self.path(), source })
    }

    /// Returns an error if any sync of the batches has failed.
    pub(crate) fn check_syncs(&self) -> Result<(), StorageError> {
        if *self.has_failed_sync.lock() { Err(self.earlier_sync_failure()) } else { Ok(()) }
    }

    fn earlier_sync_failure(&self) -> StorageError {
        StorageError::SyncFailed { path: self.path(), source: io::Error::other("an earlier sync has failed") }
    }

    /// Copies the published bytes at `position` into `buffer`, without mapping the file.
    pub(crate) fn read_exact(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        let is_complete = self.log.reader()?.read_at(position, buffer)? == buffer.len();
        if is_complete { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Returns whether a power loss could remove the file from its directory.
    pub(crate) fn has_unsynced_dir_entry(&self) -> bool {
        self.has_unsynced_dir_entry.load(Ordering::Acquire)
    }

    /// Records that the file's directory, and that directory's own entry, have been synced.
    pub(crate) fn mark_dir_entry_synced(&self) {
        self.has_unsynced_dir_entry.store(false, Ordering::Release);
    }

    /// Syncs the indexes and directory entries. [`Segment::sync`] syncs the batches.
    pub(crate) fn sync_metadata(&self, dir: &Path) -> io::Result<()> {
        if self.size() == 0 {
            return Ok(());
        }

        self.flush_indexes(FsyncMode::Synced)?;
        if self.has_aborted.load(Ordering::Acquire) {
            self.file_cache.fs().open(&path(dir, self.base_offset, TXN_INDEX), OpenMode::Create)?.sync()?;
        }

        if self.has_unsynced_dir_entry() {
            self.file_cache.fs().sync_dir(dir)?;
            // The directory may be as new as the segment.
            if let Some(root) = dir.parent() {
                self.file_cache.fs().sync_dir(root)?;
            }
            self.mark_dir_entry_synced();
        }
        Ok(())
    }

    /// Records that the segment's index of aborted transactions has an entry.
    pub(crate) fn mark_has_aborted(&self) {
        self.has_aborted.store(true, Ordering::Release);
    }

    /// Records that disk space may be preallocated past the end of the file.
    pub(crate) fn mark_preallocated(&self) {
        self.is_preallocated.store(true, Ordering::Release);
    }

    /// Preallocates `len` bytes of disk space, where supported.
    pub(crate) fn reserve(&self, len: u64) {
        if let Ok(file) = self.log.file() {
            self.mark_preallocated();
            file.reserve(len);
        }
    }

    /// Returns preallocated disk space to the file system.
    pub(crate) fn release_preallocation(&self) -> io::Result<()> {
        if self.is_preallocated.swap(false, Ordering::AcqRel) { self.truncate_unpublished() } else { Ok(()) }
    }

    /// Closes the segment for appends: completes the time index and releases the in-memory indexes.
    ///
    /// Preallocated space is released unless the segment is full, where the gain would not justify stalling the next
    /// append.
    pub(crate) fn seal(&self, durability: FsyncMode) -> io::Result<()> {
        let is_full = self.size() >= self.map_len - self.map_len / FULL_SLACK_DIVISOR;
        if !is_full {
            self.release_preallocation()?;
        }

        self.integrity.state.lock().verified_ranges = VerifiedSegmentRanges::default();
        self.index_max_timestamp()?;
        self.flush_indexes(durability)?;
        self.offset_index.close();
        self.time_index.close();
        Ok(())
    }

    /// Loads the index state that a closed segment needs to accept appends again.
    pub(crate) fn reopen(&self) -> io::Result<()> {
        self.max_timestamp()?;
        self.with_diagnosis(|| self.last_time_entry(|_| true))?;
        self.with_diagnosis(|| self.position_before(Offset::MAX)).map(drop)
    }

    /// Closes all files. The next use reopens them.
    pub(crate) fn close(&self) {
        self.log.close();
        self.offset_index.close();
        self.time_index.close();
    }

    /// Appends `suffix` to the names of the segment's files. Existing readers are not affected.
    pub(crate) fn add_suffix(&self, suffix: &str) -> io::Result<()> {
        self.detach();
        for handle in [&self.log, self.offset_index.handle(), self.time_index.handle()] {
            let to = super::fs::with_suffix(&handle.path(), suffix);
            match handle.rename(&to) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => handle.update_path(to),
                result => result?,
            }
        }
        Ok(())
    }

    /// Stops pending flushes from writing this segment's index files, because another segment has taken over its name.
    pub(crate) fn retire(&self) {
        self.detach();
        self.offset_index.retire();
        self.time_index.retire();
    }

    /// Unlinks the segment's files.
    pub(crate) fn remove(&self) -> io::Result<()> {
        self.retire();
        self.offset_index.remove()?;
        self.time_index.remove()?;
        self.log.close_removed(self.size());
        remove_if_exists(self.file_cache.fs().as_ref(), &self.log.path())
    }

    /// Records that the segment is being removed along with its directory.
    pub(crate) fn mark_removed(&self) {
        self.log.close_removed(self.size());
    }

    /// Updates the paths after the directory was renamed to `dir`.
    pub(crate) fn set_dir(&self, dir: &Path) {
        for handle in [&self.log, self.offset_index.handle(), self.time_index.handle()] {
            if let Some(name) = handle.path().file_name() {
                handle.update_path(dir.join(name));
            }
        }
    }

    /// Returns the largest timestamp of the first batch, or `None` if the segment is empty.
    pub(crate) fn first_timestamp(&self) -> io::Result<Option<Timestamp>> {
        let mut first = None;
        let walked = self.walk(0, |info| {
            first = Some(info.max_timestamp);
            false
        });
        match walked {
            // Damage must not prevent appends, so the batch counts as having no timestamp.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Some(-1)),
            walked => walked.map(|()| first),
        }
    }

    /// Returns when the file was last written, or `None` if it does not exist.
    pub(crate) fn modified(&self) -> io::Result<Option<Timestamp>> {
        Ok(self.file_cache.fs().stat(&self.path())?.map(|stat| stat.modified))
    }
}

/// Returns the largest timestamp of the first batch in a segment's file, or `None` if the file is empty.
pub(crate) fn first_batch_timestamp(file: &dyn crate::fs::File) -> io::Result<Option<Timestamp>> {
    let file_len = file.len()?;
    if file_len == 0 {
        return Ok(None);
    }

    let mut bytes = Vec::new();
    loop {
        let needed = match Batch::parse(&bytes) {
            Ok(batch) => return Ok(Some(batch.max_timestamp())),
            Err(strandline_record::BatchError::Incomplete { needed, .. }) if needed as u64 <= file_len => needed,
            Err(error) => return Err(io::Error::new(io::ErrorKind::InvalidData, error)),
        };

        let start = bytes.len();
        bytes.resize(needed, 0);
        match file.read_at(start as u64, &mut bytes[start..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => bytes.truncate(start + count),
        }
    }
}

/// A batch's header fields and its position in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchInfo {
    /// The byte position in the segment.
    pub(crate) position: u32,
    /// The size in bytes.
    pub(crate) size: usize,
    /// The first offset.
    pub(crate) base_offset: Offset,
    /// The last offset.
    pub(crate) last_offset: Offset,
    /// The maximum record timestamp.
    pub(crate) max_timestamp: Timestamp,
    /// The epoch of the leader that appended the batch.
    pub(crate) leader_epoch: LeaderEpoch,
}

impl BatchInfo {
    /// Extracts the fields of `batch`, which is stored at `position`.
    pub(crate) fn new(batch: &Batch<'_>, position: u32) -> BatchInfo {
        BatchInfo {
            position,
            size: batch.size_in_bytes(),
            base_offset: batch.base_offset(),
            last_offset: batch.last_offset(),
            max_timestamp: batch.max_timestamp(),
            leader_epoch: batch.partition_leader_epoch(),
        }
    }

    /// Returns the position of the next batch.
    pub(crate) fn end(&self) -> u64 {
        u64::from(self.position) + self.size as u64
    }
}
