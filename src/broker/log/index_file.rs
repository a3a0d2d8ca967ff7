//! The storage of an index: a file of fixed-size entries, with only the newest ones in memory.
//!
//! ```text
//! |<------------- in the file ------------->|
//! |<--- evicted --->|<------------- tail, in memory ------------->|
//! ```
//! Appends and tailing readers use only the tail, which is written out and trimmed once it reaches [`MAX_TAIL_BYTES`].
//! Older entries are found by a binary search of the file. An index therefore needs no memory map, and its heap usage
//! does not depend on the size of its segment. This module does not interpret the entries.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use strandline_common::blocking::{DiskMutex, DiskRwLock};
use strandline_common::checksum::crc32c_append;

use super::fs::file_cache::{CachedFile, FileCache};
use super::fs::{FsyncMode, remove_if_exists, replace_file, unshare};

/// The size at which the tail is written out. Unit tests use tiny limits, so that they all exceed them.
const MAX_TAIL_BYTES: usize = if cfg!(test) { 48 } else { 2_000 };
/// The number of entries kept in memory after the tail is written out, for readers that are slightly behind.
const RETAINED_ENTRIES: usize = if cfg!(test) { 2 } else { 32 };
/// Once a binary search has narrowed to this many entries, it reads them all in one call.
const ENTRIES_PER_READ: usize = if cfg!(test) { 2 } else { 512 };

/// An index with entries of `N` bytes.
#[derive(Debug)]
pub(crate) struct IndexFile<const N: usize> {
    cache: FileCache,
    file: Arc<CachedFile>,
    /// `None` until the file has been validated.
    entries: DiskRwLock<Option<IndexEntries<N>>>,
    /// Whether the file has content that was never synced.
    is_unsynced: AtomicBool,
    /// Held during a sync, which must not block appends and lookups.
    sync_lock: DiskMutex<()>,
    /// Whether the file has been removed or taken over by another segment.
    is_retired: AtomicBool,
}

/// Identifies a prefix of a file by its length and CRC-32C.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FilePrefixChecksum {
    pub(crate) len: usize,
    pub(crate) crc: u32,
}

impl FilePrefixChecksum {
    fn extended(self, bytes: &[u8]) -> FilePrefixChecksum {
        FilePrefixChecksum { len: self.len + bytes.len(), crc: crc32c_append(self.crc, bytes) }
    }
}

#[derive(Debug)]
struct IndexEntries<const N: usize> {
    /// The length and checksum of the entries that are only in the file.
    evicted: FilePrefixChecksum,
    tail: Vec<u8>,
    /// The number of bytes written to the file. `None` if the file must be rewritten, in which case nothing is evicted.
    written_len: Option<usize>,
}

impl<const N: usize> IndexEntries<N> {
    fn unwritten(bytes: Vec<u8>) -> Self {
        IndexEntries { evicted: FilePrefixChecksum::default(), tail: bytes, written_len: None }
    }

    fn from_file(bytes: Vec<u8>) -> Self {
        let mut entries = IndexEntries::unwritten(bytes);
        entries.mark_written();
        entries
    }

    fn len(&self) -> usize {
        self.evicted.len + self.tail.len()
    }

    fn is_written(&self) -> bool {
        self.written_len == Some(self.len())
    }

    /// Records that the file contains every entry, and trims the tail.
    fn mark_written(&mut self) {
        self.written_len = Some(self.len());

        let excess = self.tail.len().saturating_sub(RETAINED_ENTRIES * N);
        self.evicted = self.evicted.extended(&self.tail[..excess]);
        self.tail = self.tail[excess..].to_vec();
    }
}

impl<const N: usize> IndexFile<N> {
    /// Creates an index that reads `file` on first use or, if `is_empty`, ignores its content.
    pub(crate) fn new(cache: &FileCache, file: Arc<CachedFile>, is_empty: bool) -> Self {
        IndexFile {
            cache: cache.clone(),
            file,
            entries: DiskRwLock::new(is_empty.then(|| IndexEntries::unwritten(Vec::new()))),
            is_unsynced: AtomicBool::new(false),
            sync_lock: DiskMutex::new(()),
            is_retired: AtomicBool::new(false),
        }
    }

    /// The handle of the index file.
    pub(crate) fn handle(&self) -> &Arc<CachedFile> {
        &self.file
    }

    /// Returns the last entry that satisfies `is_before`, which must hold for a prefix of the entries.
    ///
    /// On first use, `is_valid` checks the file's content. If the file is invalid, missing or has shrunk, `rebuild`
    /// provides the entries.
    pub(crate) fn floor(
        &self,
        is_valid: impl FnOnce(&[u8]) -> bool,
        rebuild: impl FnOnce() -> io::Result<Vec<u8>>,
        is_before: impl Fn(&[u8; N]) -> bool,
    ) -> io::Result<Option<[u8; N]>> {
        let mut is_lost = false;
        if let Some(entries) = &*self.entries.read() {
            match self.search(entries, &is_before) {
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
                    is_lost = true;
                }
                result => return result,
            }
        }

        let mut state = self.entries.write();
        let entries = match &mut *state {
            Some(entries) if !is_lost => entries,
            state => {
                let stored = if is_lost { None } else { self.read_file()? };
                state.insert(match stored.filter(|bytes| is_valid(bytes)) {
                    Some(bytes) => IndexEntries::from_file(bytes),
                    None => IndexEntries::unwritten(rebuild()?),
                })
            }
        };
        self.search(entries, &is_before)
    }

    fn search(&self, entries: &IndexEntries<N>, is_before: &impl Fn(&[u8; N]) -> bool) -> io::Result<Option<[u8; N]>> {
        let floor_in = |entries: &[[u8; N]]| entries[..entries.partition_point(is_before)].last().copied();

        // The newest entries (`tail`) are in memory. The older ones (`evicted`) must be read from the file.
        let in_tail = floor_in(entries.tail.as_chunks().0);
        if in_tail.is_some() || entries.evicted.len == 0 {
            return Ok(in_tail);
        }

        let file = self.file.reader()?;
        let read = |first_entry: usize, buffer: &mut [u8]| -> io::Result<()> {
            let len = file.read_at((first_entry * N) as u64, buffer)?;
            if len == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
        };

        // The result, if there is one, is among the candidates.
        let mut candidates = 0..entries.evicted.len / N;
        while candidates.len() > ENTRIES_PER_READ {
            let middle = candidates.start.midpoint(candidates.end);
            let mut entry = [0; N];
            read(middle, &mut entry)?;
            candidates = if is_before(&entry) { middle..candidates.end } else { candidates.start..middle };
        }

        let mut remaining = vec![0u8; candidates.len() * N];
        read(candidates.start, &mut remaining)?;
        Ok(floor_in(remaining.as_chunks().0))
    }

    fn read_file(&self) -> io::Result<Option<Vec<u8>>> {
        let file = match self.file.reader() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        self.file.close();

        // `segment.index.bytes` is an `i32`, so a longer file is not an index.
        let Ok(len) = i32::try_from(file.len()?) else { return Ok(None) };
        let mut bytes = vec![0; len as usize];
        let len = file.read_at(0, &mut bytes)?;
        bytes.truncate(len);
        Ok(Some(bytes))
    }

    /// Appends an entry. The index must be new, or have been loaded by [`IndexFile::floor`].
    pub(crate) fn push(&self, entry: &[u8; N]) {
        match &mut *self.entries.write() {
            Some(entries) => entries.tail.extend_from_slice(entry),
            None => debug_assert!(false, "an entry for an index that was not read"),
        }
    }

    /// Replaces all entries.
    pub(crate) fn set(&self, entries: Vec<u8>) {
        *self.entries.write() = Some(IndexEntries::unwritten(entries));
    }

    /// Returns the size of the entries in bytes, or 0 if they were not loaded yet.
    pub(crate) fn len(&self) -> usize {
        self.entries.read().as_ref().map_or(0, IndexEntries::len)
    }

    /// Returns the fingerprint of all entries, or `None` if they were not loaded yet.
    pub(crate) fn fingerprint(&self) -> Option<FilePrefixChecksum> {
        self.entries.read().as_ref().map(|entries| entries.evicted.extended(&entries.tail))
    }

    /// Truncates the index to `prefix`. Returns `false` and changes nothing if the file does not start with that
    /// prefix.
    pub(crate) fn restore(&self, prefix: FilePrefixChecksum) -> io::Result<bool> {
        let Some(mut bytes) = self.read_file()? else { return Ok(false) };
        let is_longer = bytes.len() > prefix.len;
        bytes.truncate(prefix.len / N * N);

        let entries = IndexEntries::from_file(bytes);
        if entries.evicted.extended(&entries.tail) != prefix {
            return Ok(false);
        }

        if is_longer {
            // The file may be hard-linked to a copy of the log, which must not be truncated with it.
            unshare(self.cache.fs().as_ref(), &self.file.path())?;
            self.file.file()?.set_len(prefix.len as u64)?;
            self.file.close();
        }
        // An earlier recovery may have truncated the file without syncing it.
        self.is_unsynced.store(true, Ordering::Release);
        *self.entries.write() = Some(entries);
        Ok(true)
    }

    /// Writes the tail to the file if it has outgrown its limit.
    pub(crate) fn spill(&self) -> io::Result<()> {
        let is_full = self.entries.read().as_ref().is_some_and(|entries| entries.tail.len() >= MAX_TAIL_BYTES);
        if is_full { self.write_tail() } else { Ok(()) }
    }

    /// Writes the missing entries to the file, and syncs it if `durability` requires that.
    pub(crate) fn flush(&self, durability: FsyncMode) -> io::Result<()> {
        self.write_tail()?;
        if durability == FsyncMode::Lazy {
            return Ok(());
        }

        let _syncing = self.sync_lock.lock();
        let file = {
            // `retire` waits for this lock, so a removed file is not recreated.
            let _entries = self.entries.read();
            if self.is_retired.load(Ordering::Acquire) || !self.is_unsynced.swap(false, Ordering::AcqRel) {
                return Ok(());
            }
            self.file.file()
        };
        self.file.close();
        file.and_then(|file| file.sync()).inspect_err(|_| self.is_unsynced.store(true, Ordering::Release))
    }

    fn write_tail(&self) -> io::Result<()> {
        let mut state = self.entries.write();
        let Some(entries) = &mut *state else { return Ok(()) };
        if entries.is_written() || self.is_retired.load(Ordering::Acquire) {
            return Ok(());
        }

        // Both branches may put another file at this path.
        self.file.close();
        let fs = self.cache.fs().as_ref();
        let path = self.file.path();
        match entries.written_len {
            Some(written) => {
                unshare(fs, &path)?;
                let missing = &entries.tail[written - entries.evicted.len..];
                self.file.file()?.write_at(written as u64, &mut [IoSlice::new(missing)])?;
                // Index writes are rare, so close the file to leave room in the file cache for segments.
                self.file.close();
            }
            None => replace_file(fs, &path, &entries.tail, FsyncMode::Lazy)?,
        }

        self.is_unsynced.store(true, Ordering::Release);
        entries.mark_written();
        Ok(())
    }

    /// Releases the file handle, and the in-memory entries unless some are unwritten. Released entries are reloaded and
    /// validated on next use.
    pub(crate) fn close(&self) {
        self.entries.write().take_if(|entries| entries.is_written());
        self.file.close();
    }

    /// Prevents any further writes to the file.
    pub(crate) fn retire(&self) {
        let _entries = self.entries.write();
        self.is_retired.store(true, Ordering::Release);
    }

    /// Removes the file.
    pub(crate) fn remove(&self) -> io::Result<()> {
        self.file.close();
        remove_if_exists(self.cache.fs().as_ref(), &self.file.path())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;
    use crate::fs::RealFs;

    fn floor(index: &IndexFile<4>, target: u32, rebuilt: &[u8]) -> Option<u32> {
        let entry = index.floor(|_| true, || Ok(rebuilt.to_vec()), |entry| u32::from_be_bytes(*entry) <= target);
        entry.unwrap().map(u32::from_be_bytes)
    }

    #[test]
    fn concurrent_lookups_find_evicted_entries_with_a_bounded_tail() {
        let dir = tempfile::tempdir().unwrap();
        let cache = FileCache::new(RealFs::shared(), 1);
        let index = IndexFile::<4>::new(&cache, cache.handle(dir.path().join("index")), true);
        let newest = AtomicU32::new(0);

        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for entry in (2..=4_000u32).step_by(2) {
                    index.push(&entry.to_be_bytes());
                    index.spill().unwrap();
                    newest.store(entry, Ordering::Release);
                    assert!(index.entries.read().as_ref().unwrap().tail.len() < MAX_TAIL_BYTES);
                }
            });
            let mut is_last_pass = false;
            while !is_last_pass {
                is_last_pass = writer.is_finished();
                for target in 0..newest.load(Ordering::Acquire) {
                    assert_eq!(floor(&index, target, &[]), (target >= 2).then_some(target / 2 * 2));
                }
            }
        });
    }

    #[test]
    fn index_is_rebuilt_if_its_file_disappears() {
        let dir = tempfile::tempdir().unwrap();
        let cache = FileCache::new(RealFs::shared(), 1);
        let index = IndexFile::<4>::new(&cache, cache.handle(dir.path().join("index")), true);
        let entries: Vec<u8> = (0..100u32).flat_map(u32::to_be_bytes).collect();
        index.set(entries.clone());
        index.spill().unwrap();

        std::fs::remove_file(dir.path().join("index")).unwrap();
        assert_eq!(floor(&index, 7, &entries), Some(7));
    }
}
