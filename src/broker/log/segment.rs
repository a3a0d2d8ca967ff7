//! A segment: a file of consecutive batches, and its indexes.
//!
//! ```text
//! 00000000000000001234.log          record batches without gaps; the name is the base offset of the first one
//! 00000000000000001234.index        offset index, 00000000000000001234.timeindex: time index
//! 00000000000000001234.snapshot     the producer state at the offset where the segment begins
//! ```
//! Only the last segment grows. The writer appends bytes after the published ones, and publishes them when they are
//! complete. Readers take slices of published bytes only. So a write that fails half-way can be truncated before any
//! reader sees it, and published bytes never change.
//!
//! Crash: the file may end in a torn batch, or in zeros. Opening truncates it at the first batch with a wrong length or
//! CRC.
//!
//! This module does not know about producers, leader epochs and retention.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use strandline_common::ids::{Offset, Timestamp};
use strandline_record::{Batch, batches};

use super::error::StorageError;
use super::fs::file_cache::{CachedFile, FileCache};
use super::fs::{Durability, MappedFile, OpenMode, remove_if_exists};
use super::index_file::IndexFile;
use super::offset_index::{self, OffsetIndex};
use super::order::OffsetOrderCheck;
use super::time_index::{self, TimeIndex};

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

/// How many bytes a walk reads first, and at most, if the segment is not mapped.
const INITIAL_WINDOW_BYTES: u64 = 16 << 10;
const MAX_WINDOW_BYTES: u64 = 1 << 20;
/// A segment counts as full if at most its maximum size divided by this is unused.
const FULL_SLACK_DIVISOR: u64 = 32;

/// Returns the path of a segment's file.
pub(crate) fn path(dir: &Path, base_offset: Offset, suffix: &str) -> PathBuf {
    dir.join(format!("{base_offset:020}{suffix}"))
}

/// One segment, shared by the readers and the writer.
#[derive(Debug)]
pub(crate) struct Segment {
    base_offset: Offset,
    log: Arc<CachedFile>,
    handles: FileCache,
    offset_index: IndexFile,
    time_index: IndexFile,
    /// The published size of the file.
    size: AtomicU64,
    /// The largest timestamp and the last offset of its batch, if known.
    max_timestamp: Mutex<Option<time_index::TimeIndexEntry>>,
    /// The maximum size of the file.
    map_len: u64,
    index_interval: usize,
    /// Whether the file's name may still be unsynced.
    unsynced_name: AtomicBool,
    /// Whether the segment contains markers of aborted transactions, and so has an index of them.
    has_aborted: AtomicBool,
    /// Whether disk space may be preallocated past the end of the file.
    is_preallocated: AtomicBool,
    /// Whether an earlier broker wrote the segment and this one did not scan it.
    is_unverified: bool,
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
pub(crate) struct WriteFailure {
    /// The error.
    pub(crate) source: io::Error,
    /// Whether the partial write could not be truncated.
    pub(crate) has_torn_tail: bool,
}

impl Segment {
    fn new(
        handles: &FileCache,
        dir: &Path,
        base_offset: Offset,
        size: u64,
        shape: SegmentConfig,
        fresh: bool,
    ) -> Segment {
        let index = |suffix| {
            let handle = handles.handle(path(dir, base_offset, suffix));
            // The index files of an empty segment may be those from before a truncation.
            if fresh || size == 0 { IndexFile::fresh(handles, handle) } else { IndexFile::closed(handles, handle) }
        };

        Segment {
            base_offset,
            log: handles.handle(path(dir, base_offset, LOG)),
            handles: handles.clone(),
            offset_index: index(INDEX),
            time_index: index(TIME_INDEX),
            size: AtomicU64::new(size),
            max_timestamp: Mutex::new(None),
            map_len: shape.map_len,
            index_interval: shape.index_interval,
            // The name of an empty segment may not have been synced when it was closed.
            unsynced_name: AtomicBool::new(fresh || size == 0),
            has_aborted: AtomicBool::new(false),
            is_preallocated: AtomicBool::new(false),
            is_unverified: !fresh,
        }
    }

    /// Creates a segment without batches. The first append creates its file.
    pub(crate) fn create(handles: &FileCache, dir: &Path, base_offset: Offset, shape: SegmentConfig) -> Segment {
        Segment::new(handles, dir, base_offset, 0, shape, true)
    }

    /// Creates the empty file. If all batches before it are removed, only its name preserves the log end offset.
    pub(crate) fn create_file(&self) -> io::Result<()> {
        self.log.file().map(drop)
    }

    /// Opens the segment in a file of `size` bytes, all of them valid batches.
    pub(crate) fn open(
        handles: &FileCache,
        dir: &Path,
        base_offset: Offset,
        size: u64,
        shape: SegmentConfig,
    ) -> Segment {
        Segment::new(handles, dir, base_offset, size, shape, false)
    }

    /// Opens the segment in the file at `log`, whatever its name, without indexes.
    pub(crate) fn open_at(handles: &FileCache, log: PathBuf, base: Offset, size: u64, shape: SegmentConfig) -> Segment {
        let mut segment = Segment::new(handles, log.parent().unwrap_or(Path::new("")), base, size, shape, true);
        segment.log = handles.handle(log);
        segment
    }

    /// Opens the segment in a file of `size` bytes, and ignores its index files.
    pub(crate) fn open_unindexed(
        handles: &FileCache,
        dir: &Path,
        base: Offset,
        size: u64,
        shape: SegmentConfig,
    ) -> Segment {
        Segment::new(handles, dir, base, size, shape, true)
    }

    /// The offset in the segment's name.
    pub(crate) fn base_offset(&self) -> Offset {
        self.base_offset
    }

    /// The published size in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.size.load(Ordering::Acquire)
    }

    /// The path of the file with the batches.
    pub(crate) fn path(&self) -> PathBuf {
        self.log.path()
    }

    /// The paths of the batches, the offset index and the time index.
    pub(crate) fn paths(&self) -> [PathBuf; 3] {
        [&self.log, self.offset_index.handle(), self.time_index.handle()].map(|handle| handle.path())
    }

    /// Returns the published bytes `start..end`, without a copy.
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

    /// As [`Segment::slice`], for a reader that reads only a few batches of a long range. If slices are copies, it
    /// returns only `window` bytes, or the first batch if that is longer.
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
        // A batch begins with an 8-byte offset and the 4-byte length of the remainder.
        let first_batch_size = 12 + u64::from(bytes.get(8..12).map_or(0, |mut length| length.get_u32()));
        if first_batch_size <= window { Ok(bytes) } else { read(first_batch_size) }
    }

    /// As [`Segment::slice`], for readers that parse the batches. If the segment was not scanned, the slice ends before
    /// the first batch that is incomplete or out of order. So a read always ends after the offset where it began.
    pub(crate) fn slice_in_order(&self, start: u64, end: u64) -> io::Result<Bytes> {
        let mut bytes = self.slice(start, end)?;
        if self.is_unverified {
            let mut order = OffsetOrderCheck::new(self.base_offset);
            let mut valid_len = 0;
            for batch in batches(&bytes).map_while(Result::ok).take_while(|batch| order.take(batch).is_ok()) {
                valid_len += batch.size_in_bytes();
            }
            bytes.truncate(valid_len);
        }
        Ok(bytes)
    }

    /// Writes batches after the published ones, all or none of them. [`Segment::publish`] makes them visible.
    pub(crate) fn write(&self, parts: &mut [IoSlice<'_>]) -> Result<(), WriteFailure> {
        let failure = |source| WriteFailure { source, has_torn_tail: false };
        let file = self.log.file().map_err(failure)?;

        let position = self.size();
        file.write_at(position, parts).map_err(|source| {
            // No reader has the bytes after `position`, so the file may shrink to it.
            let has_torn_tail = file.set_len(position).is_err();
            WriteFailure { source, has_torn_tail }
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

    /// Updates the indexes with a batch. `needs_entry` says whether it gets an entry.
    pub(crate) fn index_batch(&self, batch: &BatchInfo, needs_entry: bool) {
        let mut max = self.max_timestamp.lock();
        if max.is_none_or(|max| batch.max_timestamp > max.timestamp) {
            *max = Some(time_index::TimeIndexEntry { timestamp: batch.max_timestamp, offset: batch.last_offset });
        }

        if needs_entry {
            let entry = offset_index::OffsetIndexEntry { offset: batch.last_offset, position: batch.position };
            self.offset_index.push(&offset_index::encode(self.base_offset, entry));
            if let Some(max) = *max {
                self.push_time_entry(max);
            }
        }
    }

    /// Adds a time index entry, unless the last entry has the same or a later timestamp.
    fn push_time_entry(&self, entry: time_index::TimeIndexEntry) {
        let last_entry =
            self.time_index.with(|_| true, || Ok(Vec::new()), |bytes| TimeIndex::new(self.base_offset, bytes).last());
        if entry.timestamp >= 0 && !matches!(last_entry, Ok(Some(last)) if last.timestamp >= entry.timestamp) {
            self.time_index.push(&time_index::encode(self.base_offset, entry));
        }
    }

    /// Returns the size of the larger index in bytes.
    pub(crate) fn index_len(&self) -> usize {
        self.offset_index.len().max(self.time_index.len())
    }

    /// Calls `lookup` with the offset index, rebuilding it first if its file is missing or invalid.
    fn with_offset_index<T>(&self, lookup: impl FnOnce(OffsetIndex<'_>) -> T) -> io::Result<T> {
        let base = self.base_offset;
        let is_valid = |bytes: &[u8]| {
            let index = OffsetIndex::new(base, bytes);
            index.is_sound(self.size()) && index.last().is_none_or(|last| self.entry_matches_log(last))
        };
        self.offset_index.with(is_valid, || Ok(self.build_indexes()?.0), |bytes| lookup(OffsetIndex::new(base, bytes)))
    }

    /// Returns whether the batch of an index entry is at the entry's position.
    fn entry_matches_log(&self, entry: offset_index::OffsetIndexEntry) -> bool {
        let bytes = self.sparse_slice(entry.position.into(), self.size(), INITIAL_WINDOW_BYTES);
        bytes.is_ok_and(|bytes| Batch::parse(&bytes).is_ok_and(|batch| batch.last_offset() == entry.offset))
    }

    /// Calls `lookup` with the time index, rebuilding it first if its file is missing or invalid.
    fn with_time_index<T>(&self, lookup: impl FnOnce(TimeIndex<'_>) -> T) -> io::Result<T> {
        let base = self.base_offset;
        let is_valid =
            |bytes: &[u8]| TimeIndex::new(base, bytes).is_sound(i64::MAX) && (!bytes.is_empty() || self.size() == 0);
        self.time_index.with(is_valid, || Ok(self.build_indexes()?.1), |bytes| lookup(TimeIndex::new(base, bytes)))
    }

    /// Walks all batches and returns the entries of both indexes.
    pub(crate) fn build_indexes(&self) -> io::Result<(Vec<u8>, Vec<u8>)> {
        let mut offset_index = Vec::new();
        let mut time_index = Vec::new();
        let mut bytes_since_entry = 0;
        let mut max = time_index::TimeIndexEntry { timestamp: -1, offset: self.base_offset };
        let mut last_indexed_timestamp = -1;

        let mut push_time_entry = |max: time_index::TimeIndexEntry| {
            if max.timestamp > last_indexed_timestamp {
                last_indexed_timestamp = max.timestamp;
                time_index.extend_from_slice(&time_index::encode(self.base_offset, max));
            }
        };

        self.walk(0, |info| {
            if info.max_timestamp > max.timestamp {
                max = time_index::TimeIndexEntry { timestamp: info.max_timestamp, offset: info.last_offset };
            }
            if bytes_since_entry > self.index_interval {
                bytes_since_entry = 0;
                let entry = offset_index::OffsetIndexEntry { offset: info.last_offset, position: info.position };
                offset_index.extend_from_slice(&offset_index::encode(self.base_offset, entry));
                push_time_entry(max);
            }
            bytes_since_entry += info.size;
            true
        })?;

        // The last entry must hold the segment's largest timestamp, because `max_timestamp` reads it from there.
        push_time_entry(max);
        Ok((offset_index, time_index))
    }

    /// Calls `visit` for each batch from `position` on, until it returns `false`. A batch must begin at `position`.
    pub(crate) fn walk(&self, position: u32, mut visit: impl FnMut(BatchInfo) -> bool) -> io::Result<()> {
        self.walk_batches(position, |batch_position, batch| visit(BatchInfo::new(batch, batch_position)))
    }

    /// As [`Segment::walk`], but passes the batch itself.
    pub(crate) fn walk_batches(&self, position: u32, mut visit: impl FnMut(u32, &Batch<'_>) -> bool) -> io::Result<()> {
        let mut batch_position = position;
        let size = self.size();
        let mut window = INITIAL_WINDOW_BYTES;
        let mut order = OffsetOrderCheck::new(self.base_offset);

        loop {
            let window_start = batch_position;
            let bytes = self.sparse_slice(batch_position.into(), size, window)?;
            let is_partial = u64::from(window_start) + (bytes.len() as u64) < size;

            for batch in batches(&bytes) {
                let batch = match batch {
                    // The next window begins with this batch.
                    Err(_) if is_partial && batch_position > window_start => break,
                    batch => batch.map_err(|error| self.corruption_error(batch_position, &error.to_string()))?,
                };
                order.take(&batch).map_err(|reason| self.corruption_error(batch_position, &reason))?;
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

    /// Returns the batch that contains `offset`, or the next one after it.
    pub(crate) fn find(&self, offset: Offset) -> io::Result<Option<BatchInfo>> {
        let start_position = self.with_offset_index(|index| index.floor(offset))?;

        let mut matching_batch = None;
        let mut seek = |start_position| {
            self.walk(start_position, |info| {
                matching_batch = (info.last_offset >= offset).then_some(info);
                matching_batch.is_none()
            })
        };

        match seek(start_position) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData && start_position > 0 => {
                // The index is wrong, unless a walk from the start fails too.
                seek(0)?;
                self.rebuild_indexes()?;
            }
            result => result?,
        }
        Ok(matching_batch)
    }

    /// Returns the position from which to walk to reach `offset`.
    pub(crate) fn position_before(&self, offset: Offset) -> io::Result<u32> {
        self.with_offset_index(|index| index.floor(offset))
    }

    /// Returns a position at or before `position` where a batch begins, according to the index alone.
    pub(crate) fn floor_position(&self, position: u32) -> io::Result<u32> {
        self.with_offset_index(|index| index.floor_position(position))
    }

    /// Returns the offset after the last batch.
    pub(crate) fn next_offset(&self) -> io::Result<Offset> {
        let mut next_offset = self.base_offset;
        let start_position = self.with_offset_index(|index| index.floor(Offset::MAX))?;
        self.walk(start_position, |info| {
            next_offset = info.last_offset + 1;
            true
        })?;
        Ok(next_offset)
    }

    /// Returns the largest timestamp, and the last offset of the first batch that has it, or `None` if the segment is
    /// empty.
    pub(crate) fn max_timestamp(&self) -> io::Result<Option<time_index::TimeIndexEntry>> {
        if let Some(max) = *self.max_timestamp.lock() {
            return Ok(Some(max));
        }

        let last = self.with_time_index(|index| index.last())?;
        *self.max_timestamp.lock() = last;
        Ok(last)
    }

    /// Returns the first batch at or after `offset` that has a timestamp at or after `timestamp`.
    pub(crate) fn find_timestamp(&self, timestamp: Timestamp, offset: Offset) -> io::Result<Option<BatchInfo>> {
        let floor = self.with_time_index(|index| index.floor(timestamp))?.max(offset);
        let start_position = self.with_offset_index(|index| index.floor(floor))?;

        let mut matching_batch = None;
        self.walk(start_position, |info| {
            matching_batch = (info.last_offset >= offset && info.max_timestamp >= timestamp).then_some(info);
            matching_batch.is_none()
        })?;
        Ok(matching_batch)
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
        file.sync().map_err(|source| StorageError::SyncFailed { path: self.path(), source })
    }

    /// Syncs the indexes and directory entries. [`Segment::sync`] syncs the batches.
    pub(crate) fn sync_metadata(&self, dir: &Path) -> io::Result<()> {
        if self.size() == 0 {
            return Ok(());
        }

        self.flush_indexes(Durability::Synced)?;
        if self.has_aborted.load(Ordering::Acquire) {
            self.handles.fs().open(&path(dir, self.base_offset, TXN_INDEX), OpenMode::Create)?.sync()?;
        }

        if self.unsynced_name.load(Ordering::Acquire) {
            self.handles.fs().sync_dir(dir)?;
            // The directory may be as new as the segment.
            if let Some(root) = dir.parent() {
                self.handles.fs().sync_dir(root)?;
            }
            self.unsynced_name.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Writes the missing entries to the index files.
    pub(crate) fn flush_indexes(&self, durability: Durability) -> io::Result<()> {
        self.offset_index.flush(durability)?;
        self.time_index.flush(durability)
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

    /// Closes the segment for appends: completes the time index and releases the in-memory indexes.
    ///
    /// Preallocated space is released unless the segment is full, where the gain would not justify stalling the next append.
    pub(crate) fn seal(&self, durability: Durability) -> io::Result<()> {
        let is_full = self.size() >= self.map_len - self.map_len / FULL_SLACK_DIVISOR;
        if self.is_preallocated.swap(false, Ordering::AcqRel) && !is_full {
            self.truncate_unpublished()?;
        }

        self.index_max_timestamp()?;
        self.flush_indexes(durability)?;
        self.offset_index.close();
        self.time_index.close();
        Ok(())
    }

    /// Adds the entry of the largest timestamp so far to the time index.
    pub(crate) fn index_max_timestamp(&self) -> io::Result<()> {
        if let Some(max) = self.max_timestamp()? {
            self.push_time_entry(max);
        }
        Ok(())
    }

    /// Loads the index state that a closed segment needs to accept appends again.
    pub(crate) fn reopen(&self) -> io::Result<()> {
        self.max_timestamp()?;
        self.with_offset_index(|_| ())
    }

    /// Closes all files. The next use reopens them.
    pub(crate) fn close(&self) {
        self.log.close();
        self.offset_index.close();
        self.time_index.close();
    }

    /// Renames the segment's files to `name.log` + `suffix`. Readers that use them are not affected.
    pub(crate) fn add_suffix(&self, suffix: &str) -> io::Result<()> {
        for handle in [&self.log, self.offset_index.handle(), self.time_index.handle()] {
            let to = super::fs::with_suffix(&handle.path(), suffix);
            match handle.rename(&to) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => handle.moved(to),
                result => result?,
            }
        }
        Ok(())
    }

    /// Makes a flush that still has this segment ignore its files, because another segment has taken its name.
    pub(crate) fn retire(&self) {
        self.offset_index.retire();
        self.time_index.retire();
    }

    /// Unlinks the segment's files.
    pub(crate) fn remove(&self) -> io::Result<()> {
        self.retire();
        self.offset_index.remove()?;
        self.time_index.remove()?;
        self.log.close_removed(self.size());
        remove_if_exists(self.handles.fs().as_ref(), &self.log.path())
    }

    /// Records that the segment's directory is being removed with its content.
    pub(crate) fn mark_removed(&self) {
        self.log.close_removed(self.size());
    }

    /// Updates the paths after the directory was renamed to `dir`.
    pub(crate) fn set_dir(&self, dir: &Path) {
        for handle in [&self.log, self.offset_index.handle(), self.time_index.handle()] {
            if let Some(name) = handle.path().file_name() {
                handle.moved(dir.join(name));
            }
        }
    }

    /// Rebuilds both indexes after the file's content was found to differ from them.
    pub(crate) fn rebuild_indexes(&self) -> io::Result<()> {
        let (offset_index, time_index) = self.build_indexes()?;
        self.set_indexes(offset_index, time_index);
        Ok(())
    }

    /// Replaces the entries of both indexes with those from [`Segment::build_indexes`].
    pub(crate) fn set_indexes(&self, offset_index: Vec<u8>, time_index: Vec<u8>) {
        let last = TimeIndex::new(self.base_offset, &time_index).last();
        self.offset_index.set(offset_index);
        self.time_index.set(time_index);
        *self.max_timestamp.lock() = last;
    }

    /// Returns the largest timestamp of the first batch, or `None` if the segment is empty.
    pub(crate) fn first_timestamp(&self) -> io::Result<Option<Timestamp>> {
        let mut first = None;
        self.walk(0, |info| {
            first = Some(info.max_timestamp);
            false
        })?;
        Ok(first)
    }

    /// Returns when the file was last written, or `None` if it does not exist.
    pub(crate) fn modified(&self) -> io::Result<Option<Timestamp>> {
        Ok(self.handles.fs().stat(&self.path())?.map(|stat| stat.modified))
    }
}

/// The fields of a batch in a segment that the log needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchInfo {
    /// Its position in the segment.
    pub(crate) position: u32,
    /// Its length in bytes.
    pub(crate) size: usize,
    /// Its first offset.
    pub(crate) base_offset: Offset,
    /// Its last offset.
    pub(crate) last_offset: Offset,
    /// Its largest timestamp.
    pub(crate) max_timestamp: Timestamp,
}

impl BatchInfo {
    /// Returns the fields of `batch`, which begins at `position`.
    pub(crate) fn new(batch: &Batch<'_>, position: u32) -> BatchInfo {
        BatchInfo {
            position,
            size: batch.size_in_bytes(),
            base_offset: batch.base_offset(),
            last_offset: batch.last_offset(),
            max_timestamp: batch.max_timestamp(),
        }
    }

    /// Returns the position where the next batch begins.
    pub(crate) fn end(&self) -> u64 {
        u64::from(self.position) + self.size as u64
    }
}
