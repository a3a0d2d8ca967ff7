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
use super::fs::handles::{Handle, Handles};
use super::fs::{Durability, OpenMode, remove_if_exists};
use super::index_file::IndexFile;
use super::offset_index::{self, OffsetIndex};
use super::order::Order;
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
/// A segment is full if less than this part of it is unused.
const FULL_SLACK_DIVISOR: u64 = 32;

/// Returns the path of a segment's file.
pub(crate) fn path(dir: &Path, base_offset: Offset, suffix: &str) -> PathBuf {
    dir.join(format!("{base_offset:020}{suffix}"))
}

/// One segment, shared by the readers and the writer.
#[derive(Debug)]
pub(crate) struct Segment {
    base_offset: Offset,
    log: Arc<Handle>,
    handles: Handles,
    offset_index: IndexFile,
    time_index: IndexFile,
    /// The published size of the file.
    size: AtomicU64,
    /// The largest timestamp and the last offset of its batch, if known.
    max_timestamp: Mutex<Option<time_index::Entry>>,
    /// The maximum size of the file.
    map_len: u64,
    index_interval: usize,
    /// Whether the file's name may still be unsynced.
    unsynced_name: AtomicBool,
    /// Whether the segment contains markers of aborted transactions, and so has an index of them.
    has_aborted: AtomicBool,
    /// Whether the file may have space after its end.
    is_preallocated: AtomicBool,
    /// Whether an earlier broker wrote the segment and this one did not scan it.
    is_unverified: bool,
}

/// The part of the log's configuration that a segment needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape {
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
    fn new(handles: &Handles, dir: &Path, base_offset: Offset, size: u64, shape: Shape, fresh: bool) -> Segment {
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
    pub(crate) fn create(handles: &Handles, dir: &Path, base_offset: Offset, shape: Shape) -> Segment {
        Segment::new(handles, dir, base_offset, 0, shape, true)
    }

    /// Creates the empty file. If all batches before it are removed, only its name preserves the log end offset.
    pub(crate) fn create_file(&self) -> io::Result<()> {
        self.log.file().map(drop)
    }

    /// Opens the segment in a file of `size` bytes, all of them valid batches.
    pub(crate) fn open(handles: &Handles, dir: &Path, base_offset: Offset, size: u64, shape: Shape) -> Segment {
        Segment::new(handles, dir, base_offset, size, shape, false)
    }

    /// Opens the segment in the file at `log`, whatever its name, without indexes.
    pub(crate) fn open_at(handles: &Handles, log: PathBuf, base: Offset, size: u64, shape: Shape) -> Segment {
        let mut segment = Segment::new(handles, log.parent().unwrap_or(Path::new("")), base, size, shape, true);
        segment.log = handles.handle(log);
        segment
    }

    /// Opens the segment in a file of `size` bytes, and ignores its index files.
    pub(crate) fn open_unindexed(handles: &Handles, dir: &Path, base: Offset, size: u64, shape: Shape) -> Segment {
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
    pub(crate) fn slice(&self, start: u64, end: u64) -> io::Result<Bytes> {
        if end <= start {
            return Ok(Bytes::new());
        }
        self.log.map(end, self.map_len)?.slice(start, (end - start) as usize)
    }

    /// As [`Segment::slice`], for a reader that reads only a few batches of a long range. If slices are copies, it
    /// returns only `window` bytes, or the first batch if that is longer.
    fn sparse_slice(&self, start: u64, end: u64, window: u64) -> io::Result<Bytes> {
        if end <= start {
            return Ok(Bytes::new());
        }
        let map = self.log.map(end, self.map_len)?;
        if end - start <= window || map.weak_ref().is_some() {
            return map.sparse_slice(start, (end - start) as usize);
        }
        let bytes = map.sparse_slice(start, window as usize)?;
        // A batch begins with its offset, and the length of the rest.
        let first = 12 + u64::from(bytes.get(8..12).map_or(0, |mut length| length.get_u32()));
        if first <= window { Ok(bytes) } else { map.sparse_slice(start, first.min(end - start) as usize) }
    }

    /// As [`Segment::slice`], for readers that parse the batches. If the segment was not scanned, the slice ends before
    /// the first batch that is incomplete or out of order. So a read always ends after the offset where it began.
    pub(crate) fn slice_in_order(&self, start: u64, end: u64) -> io::Result<Bytes> {
        let mut bytes = self.slice(start, end)?;
        if self.is_unverified {
            let (mut order, mut good) = (Order::new(self.base_offset), 0);
            for batch in batches(&bytes).map_while(Result::ok).take_while(|batch| order.take(batch).is_ok()) {
                good += batch.size_in_bytes();
            }
            bytes.truncate(good);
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

    /// Truncates everything after the published bytes. No reader has it.
    pub(crate) fn truncate_unpublished(&self) -> io::Result<()> {
        self.log.file()?.set_len(self.size())
    }

    /// Publishes all bytes up to `size` to readers.
    pub(crate) fn publish(&self, size: u64) {
        self.size.store(size, Ordering::Release);
    }

    /// Updates the indexes with a batch. `indexed` says whether it gets an entry.
    pub(crate) fn index_batch(&self, batch: &BatchInfo, indexed: bool) {
        let mut max = self.max_timestamp.lock();
        if max.is_none_or(|max| batch.max_timestamp > max.timestamp) {
            *max = Some(time_index::Entry { timestamp: batch.max_timestamp, offset: batch.last_offset });
        }
        if indexed {
            let entry = offset_index::Entry { offset: batch.last_offset, position: batch.position };
            self.offset_index.push(&offset_index::encode(self.base_offset, entry));
            if let Some(max) = *max {
                self.push_time_entry(max);
            }
        }
    }

    /// Adds a time index entry, unless the last entry has the same or a later timestamp.
    fn push_time_entry(&self, entry: time_index::Entry) {
        let known =
            self.time_index.with(|_| true, || Ok(Vec::new()), |bytes| TimeIndex::new(self.base_offset, bytes).last());
        if entry.timestamp >= 0 && !matches!(known, Ok(Some(last)) if last.timestamp >= entry.timestamp) {
            self.time_index.push(&time_index::encode(self.base_offset, entry));
        }
    }

    /// Returns the size of the larger index in bytes.
    pub(crate) fn index_len(&self) -> usize {
        self.offset_index.len().max(self.time_index.len())
    }

    fn with_offset_index<T>(&self, f: impl FnOnce(OffsetIndex<'_>) -> T) -> io::Result<T> {
        let base = self.base_offset;
        let check = |bytes: &[u8]| {
            let index = OffsetIndex::new(base, bytes);
            index.is_sound(self.size()) && index.last().is_none_or(|last| self.entry_matches_log(last))
        };
        self.offset_index.with(check, || Ok(self.build_indexes()?.0), |bytes| f(OffsetIndex::new(base, bytes)))
    }

    /// Returns whether the batch of an index entry is at the entry's position.
    fn entry_matches_log(&self, entry: offset_index::Entry) -> bool {
        let bytes = self.sparse_slice(entry.position.into(), self.size(), INITIAL_WINDOW_BYTES);
        bytes.is_ok_and(|bytes| Batch::parse(&bytes).is_ok_and(|batch| batch.last_offset() == entry.offset))
    }

    fn with_time_index<T>(&self, f: impl FnOnce(TimeIndex<'_>) -> T) -> io::Result<T> {
        let base = self.base_offset;
        let check =
            |bytes: &[u8]| TimeIndex::new(base, bytes).is_sound(i64::MAX) && (!bytes.is_empty() || self.size() == 0);
        self.time_index.with(check, || Ok(self.build_indexes()?.1), |bytes| f(TimeIndex::new(base, bytes)))
    }

    /// Walks all batches and returns the entries of both indexes.
    pub(crate) fn build_indexes(&self) -> io::Result<(Vec<u8>, Vec<u8>)> {
        let (mut offset_index, mut time_index) = (Vec::new(), Vec::new());
        let mut pending = 0;
        let mut max = time_index::Entry { timestamp: -1, offset: self.base_offset };
        let mut last = -1;
        let mut put_time = |max: time_index::Entry| {
            if max.timestamp > last {
                last = max.timestamp;
                time_index.extend_from_slice(&time_index::encode(self.base_offset, max));
            }
        };
        self.walk(0, |info| {
            if info.max_timestamp > max.timestamp {
                max = time_index::Entry { timestamp: info.max_timestamp, offset: info.last_offset };
            }
            if pending > self.index_interval {
                pending = 0;
                let entry = offset_index::Entry { offset: info.last_offset, position: info.position };
                offset_index.extend_from_slice(&offset_index::encode(self.base_offset, entry));
                put_time(max);
            }
            pending += info.size;
            true
        })?;
        put_time(max);
        Ok((offset_index, time_index))
    }

    /// Calls `visit` for each batch from `position` on, until it returns `false`. A batch must begin at `position`.
    pub(crate) fn walk(&self, position: u32, mut visit: impl FnMut(BatchInfo) -> bool) -> io::Result<()> {
        self.walk_batches(position, |at, batch| visit(BatchInfo::new(batch, at)))
    }

    /// As [`Segment::walk`], but passes the batch itself.
    pub(crate) fn walk_batches(&self, position: u32, mut visit: impl FnMut(u32, &Batch<'_>) -> bool) -> io::Result<()> {
        let (mut at, size, mut window) = (position, self.size(), INITIAL_WINDOW_BYTES);
        let mut order = Order::new(self.base_offset);
        loop {
            let (start, bytes) = (at, self.sparse_slice(at.into(), size, window)?);
            let is_part = u64::from(start) + (bytes.len() as u64) < size;
            for batch in batches(&bytes) {
                let batch = match batch {
                    // The next window begins with this batch.
                    Err(_) if is_part && at > start => break,
                    batch => batch.map_err(|error| self.corruption_error(at, &error.to_string()))?,
                };
                order.take(&batch).map_err(|text| self.corruption_error(at, &text))?;
                if !visit(at, &batch) {
                    return Ok(());
                }
                at += batch.size_in_bytes() as u32;
            }
            if !is_part || at == start {
                return Ok(());
            }
            window = MAX_WINDOW_BYTES.min(2 * window);
        }
    }

    fn corruption_error(&self, at: u32, text: &str) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, format!("{} at byte {at}: {text}", self.path().display()))
    }

    /// Returns the batch that contains `offset`, or the next one after it.
    pub(crate) fn find(&self, offset: Offset) -> io::Result<Option<BatchInfo>> {
        let from = self.with_offset_index(|index| index.floor(offset))?;
        let mut found = None;
        let mut seek = |from| {
            self.walk(from, |info| {
                found = (info.last_offset >= offset).then_some(info);
                found.is_none()
            })
        };
        match seek(from) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData && from > 0 => {
                // The index is wrong, unless a walk from the start fails too.
                seek(0)?;
                self.rebuild_indexes()?;
            }
            result => result?,
        }
        Ok(found)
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
        let mut next = self.base_offset;
        let from = self.with_offset_index(|index| index.floor(Offset::MAX))?;
        self.walk(from, |info| {
            next = info.last_offset + 1;
            true
        })?;
        Ok(next)
    }

    /// Returns the largest timestamp, and the last offset of the first batch that has it, or `None` if the segment is
    /// empty.
    pub(crate) fn max_timestamp(&self) -> io::Result<Option<time_index::Entry>> {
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
        let from = self.with_offset_index(|index| index.floor(floor))?;
        let mut found = None;
        self.walk(from, |info| {
            found = (info.last_offset >= offset && info.max_timestamp >= timestamp).then_some(info);
            found.is_none()
        })?;
        Ok(found)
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

    /// Syncs the indexes and the names.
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
            // The folder may be as new as the segment.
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

    /// Records that the file may have space after its end.
    pub(crate) fn mark_preallocated(&self) {
        self.is_preallocated.store(true, Ordering::Release);
    }

    /// Gives the file space for `len` bytes, if the system can.
    pub(crate) fn reserve(&self, len: u64) {
        if let Ok(file) = self.log.file() {
            self.mark_preallocated();
            file.reserve(len);
        }
    }

    /// Closes the segment for appends: adds the last entry to the time index, and frees the memory of the indexes. It also frees
    /// the space after the end, unless the segment is full: that would gain little, and the next append would wait for the disk.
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

    /// Reads what a growing segment needs in memory, after it was closed.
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

    /// Records that the segment's folder is being removed with its content.
    pub(crate) fn mark_removed(&self) {
        self.log.close_removed(self.size());
    }

    /// Updates the paths after the folder was renamed to `dir`.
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
