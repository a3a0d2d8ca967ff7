//! The [`FileSystem`] implementation. Paths that start with the data directory's URL refer to the object store, and all
//! other paths go to the local file system.
//!
//! File metadata is kept in memory, so only reads and writes can block on the store. Syncing is a no-op, and hard links
//! are not supported.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use strandline_log::fs::{
    DirEntry, File, FileIdentity, FileLock, FileStat, FileSystem, MappedFile, OpenMode, RemoteFs, VolumeSpace,
    WeakMmapRef,
};

use crate::bucket::{ObjectStoreFs, ObjectStoreFsState};
use crate::cache::CachedInode;
use crate::files::{DataDirEntry, is_uploadable};

/// The size limit for comparing a renamed file with the file that it replaces.
const MAX_COMPARED: u64 = 4 << 20;

impl ObjectStoreFs {
    /// Returns `path` relative to the data directory, or `None` if it is outside.
    fn name(&self, path: &Path) -> Option<String> {
        let inside = path.strip_prefix(&self.shared.url).ok()?;
        Some(inside.iter().map(|part| part.to_string_lossy()).collect::<Vec<_>>().join("/"))
    }

    fn local(&self) -> &dyn FileSystem {
        self.shared.cache.fs.as_ref()
    }

    /// Opens a file inside the data directory. `Fresh` creates a new inode instead of truncating the existing one.
    fn open_inside(&self, name: String, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let shared = &self.shared;
        let mut files = shared.files.lock();
        let inode = match (files.get(&name), mode) {
            (Some(DataDirEntry::Directory), _) => return Err(io::ErrorKind::IsADirectory.into()),
            (Some(DataDirEntry::File(inode)), OpenMode::Read | OpenMode::Create) => inode.clone(),
            (None, OpenMode::Read) => return Err(io::ErrorKind::NotFound.into()),
            (_, OpenMode::Create | OpenMode::Fresh) => {
                files.check_parent(&name)?;
                let inode = CachedInode::empty(files.next_id(), shared.clock.now());
                files.insert(&name, DataDirEntry::File(inode.clone()), shared.clock.monotonic());
                inode
            }
        };

        drop(files);
        Ok(Arc::new(BucketFile { handle: OpenFileHandle::new(shared, inode, name), mode }))
    }

    fn rename_inside(&self, from: &str, to: &str) -> io::Result<()> {
        let shared = &self.shared;
        // Replacing an uploaded file with an identical temporary file only needs to remove the temporary file.
        let changes_nothing = !is_uploadable(from) && is_uploadable(to) && self.has_same_bytes(from, to);

        let now = shared.clock.monotonic();
        let mut files = shared.files.lock();
        files.check_parent(to)?;
        match (files.get(from), files.get(to)) {
            (None, _) => return Err(io::ErrorKind::NotFound.into()),
            (Some(DataDirEntry::File(_)), Some(DataDirEntry::Directory)) => {
                return Err(io::ErrorKind::IsADirectory.into());
            }
            (Some(DataDirEntry::Directory), Some(_)) => return Err(io::ErrorKind::AlreadyExists.into()),
            // The file may have no local copy, and the rename would delete its only copy from the store.
            (Some(DataDirEntry::File(_)), _) if is_uploadable(from) && !is_uploadable(to) => {
                return Err(io::ErrorKind::Unsupported.into());
            }
            _ => {}
        }

        let moved = files.remove_tree(from, now);
        if changes_nothing {
            return Ok(());
        }

        let replaced: Vec<_> =
            moved.into_iter().map(|(suffix, entry)| files.insert(&format!("{to}{suffix}"), entry, now)).collect();
        // Release the lock first, because dropping the replaced files deletes their local copies.
        drop(files);
        drop(replaced);
        Ok(())
    }

    /// Returns whether two small cached files are identical. This avoids an upload when an idle broker rewrites a
    /// checkpoint file with the same content.
    fn has_same_bytes(&self, one: &str, other: &str) -> bool {
        let cached = |name: &str| match self.shared.files.lock().get(name) {
            Some(DataDirEntry::File(inode)) if inode.is_cached.load(Relaxed) && inode.len() <= MAX_COMPARED => {
                Some(inode.clone())
            }
            _ => None,
        };
        let read = |inode: &CachedInode, name| self.shared.read(inode, name, 0..inode.len()).ok();
        match (cached(one), cached(other)) {
            (Some(first), Some(second)) if first.len() == second.len() => {
                read(&first, one).is_some_and(|bytes| Some(bytes) == read(&second, other))
            }
            _ => false,
        }
    }
}

impl FileSystem for ObjectStoreFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        match self.name(path) {
            Some(name) => self.open_inside(name, mode),
            None => self.local().open(path, mode),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let Some(name) = self.name(dir) else { return self.local().list(dir) };
        let files = self.shared.files.lock();
        match files.get(&name) {
            Some(DataDirEntry::Directory) => {}
            Some(DataDirEntry::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
            None => return Err(io::ErrorKind::NotFound.into()),
        }

        let children = files.descendants(&name).filter(|(rest, _)| !rest.contains('/'));
        let entries = children.map(|(name, entry)| DirEntry {
            name: name.to_owned(),
            is_dir: matches!(entry, DataDirEntry::Directory),
            is_link: false,
        });
        Ok(entries.collect())
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        let Some(name) = self.name(path) else { return self.local().stat(path) };
        let stat = |node: &DataDirEntry| match node {
            DataDirEntry::Directory => {
                FileStat { len: 0, modified: 0, is_linked: false, id: FileIdentity { device: u64::MAX, inode: 0 } }
            }
            DataDirEntry::File(inode) => {
                let id = FileIdentity { device: u64::MAX, inode: Arc::as_ptr(inode).addr() as u64 };
                FileStat { len: inode.len(), modified: inode.modified(), is_linked: false, id }
            }
        };
        Ok(self.shared.files.lock().get(&name).map(stat))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let Some(name) = self.name(dir) else { return self.local().create_dir_all(dir) };
        let mut files = self.shared.files.lock();
        for end in name.match_indices('/').map(|(end, _)| end).chain([name.len()]) {
            match files.get(&name[..end]) {
                Some(DataDirEntry::Directory) => {}
                Some(DataDirEntry::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
                None => drop(files.insert(&name[..end], DataDirEntry::Directory, self.shared.clock.monotonic())),
            }
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        match (self.name(from), self.name(to)) {
            (Some(from), Some(to)) => self.rename_inside(&from, &to),
            (None, None) => self.local().rename(from, to),
            _ => Err(io::ErrorKind::CrossesDevices.into()),
        }
    }

    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        match self.name(file).or(self.name(name)) {
            Some(_) => Err(io::ErrorKind::Unsupported.into()),
            None => self.local().reflink(file, name),
        }
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        match self.name(file).or(self.name(name)) {
            Some(_) => Err(io::ErrorKind::Unsupported.into()),
            None => self.local().link(file, name),
        }
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let Some(name) = self.name(path) else { return self.local().remove_file(path) };
        let mut files = self.shared.files.lock();
        if let Some(DataDirEntry::Directory) = files.get(&name) {
            return Err(io::ErrorKind::IsADirectory.into());
        }

        let removed = files.remove(&name, self.shared.clock.monotonic());
        drop(files);
        removed.map(drop).ok_or(io::ErrorKind::NotFound.into())
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let Some(name) = self.name(dir) else { return self.local().remove_dir_all(dir) };
        let removed = self.shared.files.lock().remove_tree(&name, self.shared.clock.monotonic());
        if removed.is_empty() { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.name(dir).map_or_else(|| self.local().sync_dir(dir), |_| Ok(()))
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        if self.name(dir).is_none() {
            return self.local().volume(dir);
        }

        // The broker measures its space every second and between large writes. Evicting here also makes room when no
        // round runs, for example because another program fills the disk.
        self.shared.evict();
        let mut volume = self.local().volume(&self.shared.cache.dir)?;
        volume.usable = volume.usable.saturating_add(self.shared.evictable_bytes());
        Ok(volume)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let Some(name) = self.name(path) else { return self.local().lock(path) };
        self.open_inside(name, OpenMode::Create)?;
        Ok(Box::new(BucketLock))
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        self.name(path).map_or_else(|| self.local().lock_holder(path), |_| Ok(None))
    }

    fn read_link(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        self.name(path).map_or_else(|| self.local().read_link(path), |_| Ok(None))
    }

    fn set_access(&self, path: &Path, like: Option<&Path>) -> io::Result<()> {
        self.name(path).map_or_else(|| self.local().set_access(path, like), |_| Ok(()))
    }

    fn remote(&self) -> Option<&dyn RemoteFs> {
        Some(self)
    }
}

/// A no-op file lock. The claim already excludes other brokers.
#[derive(Debug)]
struct BucketLock;

impl FileLock for BucketLock {
    fn set_holder(&self, _text: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_volume(&self) -> io::Result<()> {
        Ok(())
    }
}

impl ObjectStoreFsState {
    /// Reads `range`, which must lie within the file.
    pub(crate) fn read(self: &Arc<Self>, inode: &CachedInode, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        if bytes.is_empty() {
            return Ok(Bytes::new());
        }
        if self.read_at(inode, name, range.start, &mut bytes)? < bytes.len() {
            return Err(io::Error::other(format!("the copy of {name} ends before byte {}", range.end)));
        }
        Ok(bytes.into())
    }

    fn read_at(
        self: &Arc<Self>,
        inode: &CachedInode,
        name: &str,
        position: u64,
        buffer: &mut [u8],
    ) -> io::Result<usize> {
        let (start, file) =
            self.with_local_copy(inode, name, position, |copy| Ok((copy.start, copy.file()?.clone())))?;
        file.read_at(position - start, buffer)
    }
}

/// An open handle or memory map of a file. It does not pin the local copy, which is downloaded again after an eviction.
#[derive(Debug)]
struct OpenFileHandle {
    shared: Arc<ObjectStoreFsState>,
    inode: Arc<CachedInode>,
    /// The name by which the file was opened.
    name: String,
}

impl OpenFileHandle {
    fn new(shared: &Arc<ObjectStoreFsState>, inode: Arc<CachedInode>, name: String) -> OpenFileHandle {
        inode.open_count.fetch_add(1, Relaxed);
        OpenFileHandle { shared: shared.clone(), inode, name }
    }
}

impl Drop for OpenFileHandle {
    fn drop(&mut self) {
        self.inode.open_count.fetch_sub(1, Relaxed);
        self.inode.close_if_unused();
    }
}

#[derive(Debug)]
struct BucketFile {
    handle: OpenFileHandle,
    mode: OpenMode,
}

impl BucketFile {
    /// Modifies the file starting at `position`. `write` receives the local copy and the corresponding position in it,
    /// and `len` computes the file's new length from its old length.
    fn change(
        &self,
        position: u64,
        len: impl FnOnce(u64) -> u64,
        write: impl FnOnce(&dyn File, u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let OpenFileHandle { shared, inode, name } = &self.handle;
        if self.mode == OpenMode::Read {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        let has_uploadable_name = inode.has_uploadable_name.load(Relaxed);
        // Throttle compaction and restores, which write new files at disk speed. Producers are already throttled by
        // waiting for their rounds.
        if has_uploadable_name && self.mode == OpenMode::Fresh {
            shared.wait_for_space()?;
        }

        let rewrites = has_uploadable_name && position < inode.len();
        // An upload round must not see the bytes that it has captured change, so no round may run during an overwrite.
        let _round_guard = if rewrites { Some(shared.block_on(shared.round_lock.clone().lock_owned())?) } else { None };
        // A rewritten file is uploaded again from its first byte.
        let from = if position < inode.len() { 0 } else { position };
        shared.with_local_copy(inode, name, from, |copy| {
            let local_position = position - copy.start;
            let written = write(copy.file()?.as_ref(), local_position);
            let len = if written.is_ok() { len(inode.len()) } else { inode.len() };
            copy.set_end(len);

            let now = shared.clock.monotonic();
            let mut files = shared.files.lock();
            if written.is_ok() {
                files.record_write(inode, len, shared.clock.now(), now);
            }
            if rewrites {
                files.record_rewrite(inode, now);
            }
            written
        })
    }
}

impl File for BucketFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        match parts.iter().map(|part| part.len() as u64).sum::<u64>() {
            0 => Ok(()),
            size => self.change(position, |len| len.max(position + size), |file, at| file.write_at(at, parts)),
        }
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let OpenFileHandle { shared, inode, name } = &self.handle;
        let len = inode.len().saturating_sub(position).min(buffer.len() as u64) as usize;
        if len == 0 {
            return Ok(0);
        }
        shared.read_at(inode, name, position, &mut buffer[..len])
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.handle.inode.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        // Bytes left by a failed write are not part of the length, and the next write overwrites them.
        if len == self.handle.inode.len() { Ok(()) } else { self.change(len, |_| len, |file, at| file.set_len(at)) }
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        let OpenFileHandle { shared, inode, name } = &self.handle;
        Ok(Arc::new(BucketMappedFile { handle: OpenFileHandle::new(shared, inode.clone(), name.clone()), len }))
    }
}

/// A position in the map of a file's local copy.
struct LocalMapPosition {
    map: Arc<dyn MappedFile>,
    position: u64,
}

#[derive(Debug)]
struct BucketMappedFile {
    handle: OpenFileHandle,
    len: u64,
}

impl BucketMappedFile {
    /// Returns the map of a local copy that includes `position`, and the corresponding position in that map.
    fn map_local_copy(&self, position: u64) -> io::Result<LocalMapPosition> {
        let OpenFileHandle { shared, inode, name } = &self.handle;
        // An empty slice at the end of the file still needs a non-empty map.
        let from = position.min(self.len.saturating_sub(1));
        shared.with_local_copy(inode, name, from, |copy| {
            Ok(LocalMapPosition { map: copy.map(self.len)?.clone(), position: position - copy.start })
        })
    }
}

#[allow(unsafe_code)]
impl MappedFile for BucketMappedFile {
    fn len(&self) -> u64 {
        self.len
    }

    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        let LocalMapPosition { map, position } = self.map_local_copy(start)?;
        let bytes = unsafe { map.slice(position, len) }?;
        let is_disk_small = self.handle.shared.cache.is_disk_small.load(Relaxed);
        Ok(if is_disk_small { Bytes::copy_from_slice(&bytes) } else { bytes })
    }

    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn sparse_slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        let LocalMapPosition { map, position } = self.map_local_copy(start)?;
        unsafe { map.sparse_slice(position, len) }
    }

    fn weak_ref(&self) -> Option<WeakMmapRef> {
        self.handle.inode.local_copy.lock().as_ref()?.weak_ref()
    }
}
