//! The content of an index file: in memory while its segment grows, mapped on demand after the segment is closed.
//!
//! Entries are appended in memory and written to the file when the index is flushed. So an append to the log costs no
//! disk call for the index. The file grows at its end or is replaced by a new one. It never shrinks, because a reader
//! may have mapped it, and it is replaced if a copy of the log shares it. This module does not interpret the entries.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use strandline_common::blocking::DiskRwLock;

use super::fs::file_cache::{CachedFile, FileCache};
use super::fs::{Durability, remove_if_exists, replace_file};

/// An index's file and its entries.
#[derive(Debug)]
pub(crate) struct IndexFile {
    handles: FileCache,
    file: Arc<CachedFile>,
    state: DiskRwLock<IndexState>,
    /// Whether the file has content that was never synced.
    unsynced: AtomicBool,
}

#[derive(Debug)]
enum IndexState {
    /// Not read yet.
    Unread,
    /// The content of the file.
    Closed(Bytes),
    /// Growing: the first `written` bytes are in the file. `None`: the file's content is invalid and must be replaced.
    Open { entries: Vec<u8>, written: Option<usize> },
}

impl IndexFile {
    /// Creates the index for the file of `handle`. The file is read on first use.
    pub(crate) fn closed(handles: &FileCache, file: Arc<CachedFile>) -> IndexFile {
        IndexFile {
            handles: handles.clone(),
            file,
            state: DiskRwLock::new(IndexState::Unread),
            unsynced: AtomicBool::new(false),
        }
    }

    /// Creates an index without entries and ignores the file's content.
    pub(crate) fn fresh(handles: &FileCache, file: Arc<CachedFile>) -> IndexFile {
        let state = DiskRwLock::new(IndexState::Open { entries: Vec::new(), written: None });
        IndexFile { handles: handles.clone(), file, state, unsynced: AtomicBool::new(false) }
    }

    /// The handle of the index file.
    pub(crate) fn handle(&self) -> &Arc<CachedFile> {
        &self.file
    }

    /// Runs `f` on the entries. On first use, `check` decides whether the file's content is valid. If it is not, or if
    /// the file is missing, `rebuild` returns the entries.
    pub(crate) fn with<T>(
        &self,
        check: impl FnOnce(&[u8]) -> bool,
        rebuild: impl FnOnce() -> io::Result<Vec<u8>>,
        f: impl FnOnce(&[u8]) -> T,
    ) -> io::Result<T> {
        match &*self.state.read() {
            IndexState::Closed(bytes) => return Ok(f(bytes)),
            IndexState::Open { entries, .. } => return Ok(f(entries)),
            IndexState::Unread => {}
        }
        let mut state = self.state.write();
        if let IndexState::Unread = &*state {
            let loaded = self.load()?.filter(|bytes| check(bytes));
            *state = match loaded {
                Some(bytes) => IndexState::Closed(bytes),
                None => IndexState::Open { entries: rebuild()?, written: None },
            };
        }
        Ok(match &*state {
            IndexState::Closed(bytes) => f(bytes),
            IndexState::Open { entries, .. } => f(entries),
            IndexState::Unread => f(&[]),
        })
    }

    #[allow(unsafe_code)]
    fn load(&self) -> io::Result<Option<Bytes>> {
        let len = match self.file.reader() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?.len()?,
        };
        match len {
            0 => Ok(Some(Bytes::new())),
            // SAFETY: the file has `len` bytes, and an index file is only appended to or replaced by a rename.
            _ => Ok(Some(unsafe { self.file.map(len, len)?.slice(0, len as usize) }?)),
        }
    }

    /// Appends an entry. The index must have been read by [`IndexFile::with`], or be new.
    pub(crate) fn push(&self, entry: &[u8]) {
        let mut state = self.state.write();
        match &mut *state {
            IndexState::Open { entries, .. } => entries.extend_from_slice(entry),
            IndexState::Closed(bytes) => {
                let mut entries = bytes.to_vec();
                let written = Some(entries.len());
                entries.extend_from_slice(entry);
                *state = IndexState::Open { entries, written };
            }
            IndexState::Unread => debug_assert!(false, "an entry for an index that was not read"),
        }
    }

    /// Replaces all entries.
    pub(crate) fn set(&self, entries: Vec<u8>) {
        *self.state.write() = IndexState::Open { entries, written: None };
    }

    /// Returns the size of the entries in bytes, or 0 if they were not read yet.
    pub(crate) fn len(&self) -> usize {
        match &*self.state.read() {
            IndexState::Open { entries, .. } => entries.len(),
            IndexState::Closed(bytes) => bytes.len(),
            IndexState::Unread => 0,
        }
    }

    /// Writes the missing entries to the file, and syncs it if `durability` requires that.
    pub(crate) fn flush(&self, durability: Durability) -> io::Result<()> {
        let mut state = self.state.write();
        if let IndexState::Open { entries, written } = &mut *state
            && *written != Some(entries.len())
        {
            self.unsynced.store(true, Ordering::Release);
            let is_shared =
                || self.handles.fs().stat(&self.file.path()).map(|stat| stat.is_some_and(|it| it.is_linked));
            match written {
                Some(written) if !is_shared()? => {
                    let file = self.file.file()?;
                    file.write_at(*written as u64, &mut [IoSlice::new(&entries[*written..])])?;
                }
                _ => {
                    self.file.close();
                    replace_file(self.handles.fs().as_ref(), &self.file.path(), entries, Durability::Lazy)?;
                }
            }
            *written = Some(entries.len());
        }
        if durability == Durability::Synced && self.unsynced.load(Ordering::Acquire) {
            self.file.file()?.sync()?;
            self.unsynced.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Releases the memory of entries that are in the file. They are mapped on the next use.
    pub(crate) fn close(&self) {
        let mut state = self.state.write();
        if !matches!(&*state, IndexState::Open { entries, written } if *written != Some(entries.len())) {
            *state = IndexState::Unread;
            self.file.close();
        }
    }

    /// Marks all entries as written, so that none is written to the file any more.
    pub(crate) fn retire(&self) {
        let mut state = self.state.write();
        if let IndexState::Open { entries, written } = &mut *state {
            *written = Some(entries.len());
        }
        self.unsynced.store(false, Ordering::Release);
    }

    /// Removes the file.
    pub(crate) fn remove(&self) -> io::Result<()> {
        self.file.close();
        remove_if_exists(self.handles.fs().as_ref(), &self.file.path())
    }
}
