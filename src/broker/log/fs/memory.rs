//! An in-memory disk simulator for tests. It can lose unsynced data, tear writes and inject errors.
//!
//! Every change is recorded in a journal. [`MemoryFs::crash`] replays the first `at` operations onto a new disk, to
//! simulate a power loss at that point. For each file, it applies the operations up to the last sync, plus an arbitrary
//! prefix of the later ones. The final write may be torn at any byte or partly zeroed. Each directory's entries are
//! treated the same way. A single test run can therefore cover a crash at every write. [`MemoryFs::fail_at`] makes a
//! future operation fail.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use strandline_common::ids::Timestamp;

use super::{
    DirEntry, File, FileIdentity, FileLock, FileStat, FileSystem, MappedFile, OpenMode, VolumeSpace, read_lock_holder,
};

/// The capacity that the simulated disk reports.
const TOTAL: u64 = 1 << 30;

/// An in-memory disk. Clones share the same contents.
#[derive(Debug, Clone, Default)]
pub struct MemoryFs {
    state: Arc<Mutex<MemoryFsState>>,
}

/// How the simulated file system can share data between two files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FileLinkSupport {
    /// Reflinks, as on Btrfs and XFS.
    Blocks,
    /// Hard links only, as on ext4.
    #[default]
    Names,
    /// Neither reflinks nor hard links.
    Nothing,
}

#[derive(Debug, Default)]
struct MemoryFsState {
    inodes: Vec<MemoryFsInode>,
    names: BTreeMap<PathBuf, MemoryFsNode>,
    locks: BTreeSet<PathBuf>,
    journal: Vec<MemoryFsJournalOp>,
    fault: Option<MemoryFsFault>,
    now: Timestamp,
    sharing: FileLinkSupport,
}

#[derive(Debug, Default)]
struct MemoryFsInode {
    data: Vec<u8>,
    modified: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MemoryFsNode {
    Dir,
    File(usize),
}

#[derive(Debug, Clone)]
enum MemoryFsJournalOp {
    Write {
        inode: usize,
        position: u64,
        data: Vec<u8>,
    },
    SetLen {
        inode: usize,
        len: u64,
    },
    Sync {
        inode: usize,
    },
    Create {
        path: PathBuf,
        inode: usize,
    },
    Link {
        path: PathBuf,
        inode: usize,
    },
    CreateDir {
        path: PathBuf,
    },
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    Remove {
        path: PathBuf,
    },
    SyncDir {
        dir: PathBuf,
    },
    SyncAll,
    /// An operation that failed and changed nothing.
    Failed,
}

/// An error to inject into the simulated disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryFsFault {
    /// The index of the first operation that fails, as counted by [`MemoryFs::operations`].
    pub at: usize,
    /// The kind of error to return.
    pub kind: io::ErrorKind,
    /// Whether all later operations fail too, as on a full or read-only disk.
    pub is_permanent: bool,
    /// How many bytes of a failed write are written anyway.
    pub partial_write_bytes: usize,
}

impl MemoryFs {
    /// Creates an empty disk.
    pub fn new() -> MemoryFs {
        MemoryFs::default()
    }

    /// Returns the number of write operations so far, including failed ones.
    pub fn operations(&self) -> usize {
        self.state.lock().journal.len()
    }

    /// Returns the number of file, directory and volume syncs so far.
    pub fn syncs(&self) -> usize {
        let journal = &self.state.lock().journal;
        journal
            .iter()
            .filter(|op| {
                matches!(
                    op,
                    MemoryFsJournalOp::Sync { .. } | MemoryFsJournalOp::SyncDir { .. } | MemoryFsJournalOp::SyncAll
                )
            })
            .count()
    }

    /// Schedules a fault for a future operation. `None` clears the fault.
    pub fn fail_at(&self, fault: Option<MemoryFsFault>) {
        self.state.lock().fault = fault;
    }

    /// Sets which kinds of links the file system supports.
    pub fn set_sharing(&self, sharing: FileLinkSupport) {
        self.state.lock().sharing = sharing;
    }

    /// Sets the modification time of files written from now on.
    pub fn set_now(&self, now: Timestamp) {
        self.state.lock().now = now;
    }

    /// Returns one possible state of the disk after a power loss that follows the first `at` operations. `choose(n)`
    /// must return a value in `0..n`.
    pub fn crash(&self, at: usize, choose: &mut dyn FnMut(usize) -> usize) -> MemoryFs {
        let state = self.state.lock();
        let journal = &state.journal[..at.min(state.journal.len())];

        // Group the operations by the file or directory that they modify. A crash loses a suffix of each group.
        let mut groups: BTreeMap<FsyncTarget, (Vec<usize>, usize)> = BTreeMap::new();
        let mut directories = MemoryFsDirectoryIds::default();
        for (index, op) in journal.iter().enumerate() {
            let group = match op {
                MemoryFsJournalOp::Failed => continue,
                MemoryFsJournalOp::SyncAll => {
                    groups.values_mut().for_each(|(ops, synced)| *synced = ops.len());
                    continue;
                }
                op => directories.group_of(op),
            };
            let (ops, synced) = groups.entry(group).or_default();
            directories.track(index, op);
            match op {
                MemoryFsJournalOp::Sync { .. } | MemoryFsJournalOp::SyncDir { .. } => *synced = ops.len(),
                _ => ops.push(index),
            }
        }

        // Each group keeps its synced operations and a chosen number of later ones. The next operation may be torn.
        let mut kept = BTreeMap::new();
        let mut ops_by_directory = Vec::new();
        for (group, (ops, synced)) in &groups {
            let end = synced + choose(ops.len() - synced + 1);
            kept.extend(ops[..end].iter().map(|index| (*index, journal[*index].clone())));
            if let FsyncTarget::Directory(Some(created_at)) = group {
                ops_by_directory.push((*created_at, &ops[..end]));
            }
            if let Some(index) = ops.get(end)
                && let Some(torn) = journal[*index].torn(choose)
            {
                kept.insert(*index, torn);
            }
        }

        // If a directory's creation was lost, drop the operations inside it, because another directory may have the
        // same name.
        for (created_at, ops) in ops_by_directory {
            if !kept.contains_key(&created_at) {
                ops.iter().for_each(|index| drop(kept.remove(index)));
            }
        }

        let mut image = MemoryFsState { now: state.now, ..MemoryFsState::default() };
        for op in kept.values() {
            image.apply(op);
        }

        // If a directory's entry was lost, its contents are lost too.
        let dirs: BTreeSet<PathBuf> = image.names.keys().cloned().collect();
        let exists = |dir: &Path| dir == Path::new("/") || dir == Path::new("") || dirs.contains(dir);
        image.names.retain(|name, _| name.ancestors().skip(1).all(exists));
        image.reset_journal();
        MemoryFs { state: Arc::new(Mutex::new(image)) }
    }

    /// Flips every bit of one byte of a file, without an entry in the journal.
    pub fn damage(&self, path: &Path, position: usize) {
        let mut state = self.state.lock();
        if let Some(MemoryFsNode::File(inode)) = state.names.get(path).copied()
            && let Some(byte) = state.inodes[inode].data.get_mut(position)
        {
            *byte = !*byte;
        }
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FsyncTarget {
    File(usize),
    /// A directory, identified by the index of the operation that created it, or `None` if it always existed.
    Directory(Option<usize>),
}

/// Maps paths to directory identities during journal replay, because a removed directory's name can be reused.
#[derive(Debug, Default)]
struct MemoryFsDirectoryIds(BTreeMap<PathBuf, usize>);

impl MemoryFsDirectoryIds {
    fn group_of(&self, op: &MemoryFsJournalOp) -> FsyncTarget {
        let directory = |path: Option<&Path>| FsyncTarget::Directory(path.and_then(|path| self.0.get(path)).copied());
        match op {
            MemoryFsJournalOp::Write { inode, .. }
            | MemoryFsJournalOp::SetLen { inode, .. }
            | MemoryFsJournalOp::Sync { inode } => FsyncTarget::File(*inode),
            MemoryFsJournalOp::Create { path, .. }
            | MemoryFsJournalOp::Link { path, .. }
            | MemoryFsJournalOp::CreateDir { path }
            | MemoryFsJournalOp::Remove { path } => directory(path.parent()),
            MemoryFsJournalOp::Rename { to, .. } => directory(to.parent()),
            MemoryFsJournalOp::SyncDir { dir } => directory(Some(dir)),
            // `SyncAll` belongs to all groups and `Failed` to none. Callers must handle both first.
            MemoryFsJournalOp::SyncAll | MemoryFsJournalOp::Failed => FsyncTarget::Directory(None),
        }
    }

    /// Updates the directory IDs for the journal operation at `index`. A directory's ID is the index of the operation
    /// that created it, and survives renames.
    fn track(&mut self, index: usize, op: &MemoryFsJournalOp) {
        match op {
            // The root always exists.
            MemoryFsJournalOp::CreateDir { path } if path.parent().is_some() => _ = self.0.insert(path.clone(), index),
            MemoryFsJournalOp::Remove { path } => {
                at_or_below(&self.0, path).iter().for_each(|name| _ = self.0.remove(name))
            }
            MemoryFsJournalOp::Rename { from, to } => {
                for name in at_or_below(&self.0, from) {
                    if let (Some(created_at), Ok(rest)) = (self.0.remove(&name), name.strip_prefix(from)) {
                        self.0.insert(if rest.as_os_str().is_empty() { to.clone() } else { to.join(rest) }, created_at);
                    }
                }
            }
            _ => {}
        }
    }
}

/// Returns `path` and its descendants, which sort directly after it.
fn at_or_below<T>(names: &BTreeMap<PathBuf, T>, path: &Path) -> Vec<PathBuf> {
    names.range(path.to_owned()..).map(|(name, _)| name).take_while(|name| name.starts_with(path)).cloned().collect()
}

impl MemoryFsJournalOp {
    /// Returns a torn version of a write, either truncated or with a zeroed tail. Returns `None` for other operations.
    fn torn(&self, choose: &mut dyn FnMut(usize) -> usize) -> Option<MemoryFsJournalOp> {
        let MemoryFsJournalOp::Write { inode, position, data } = self else { return None };
        let intact_len = choose(data.len().max(1));
        let mut data = data.clone();
        match choose(2) {
            0 => data.truncate(intact_len),
            _ => data[intact_len..].fill(0),
        }
        Some(MemoryFsJournalOp::Write { inode: *inode, position: *position, data })
    }
}

impl MemoryFsState {
    /// Adds `op` to the journal and applies it, unless it is set to fail.
    fn perform(&mut self, op: MemoryFsJournalOp) -> io::Result<()> {
        let index = self.journal.len();
        let fault = self.fault.filter(|fault| index == fault.at || (fault.is_permanent && index > fault.at));
        let op = match (fault, op) {
            (None, op) => op,
            (Some(fault), MemoryFsJournalOp::Write { inode, position, mut data }) if fault.partial_write_bytes > 0 => {
                data.truncate(fault.partial_write_bytes);
                MemoryFsJournalOp::Write { inode, position, data }
            }
            (Some(fault), _) => {
                // Failed operations are counted too. Otherwise a single fault would hit every later operation.
                self.journal.push(MemoryFsJournalOp::Failed);
                return Err(fault.kind.into());
            }
        };

        self.apply(&op);
        self.journal.push(op);
        fault.map_or(Ok(()), |fault| Err(fault.kind.into()))
    }

    fn apply(&mut self, op: &MemoryFsJournalOp) {
        let now = self.now;
        if let MemoryFsJournalOp::Write { inode, .. }
        | MemoryFsJournalOp::SetLen { inode, .. }
        | MemoryFsJournalOp::Create { inode, .. } = op
        {
            while self.inodes.len() <= *inode {
                self.inodes.push(MemoryFsInode::default());
            }
            self.inodes[*inode].modified = now;
        }

        match op {
            MemoryFsJournalOp::Write { inode, position, data } => {
                let file = &mut self.inodes[*inode].data;
                let end = *position as usize + data.len();
                if file.len() < end {
                    // Avoid `resize`, which writes one byte at a time in unoptimized builds.
                    file.append(&mut vec![0; end - file.len()]);
                }
                file[*position as usize..end].copy_from_slice(data);
            }
            MemoryFsJournalOp::SetLen { inode, len } => self.inodes[*inode].data.resize(*len as usize, 0),
            MemoryFsJournalOp::Create { path, inode } => {
                self.names.insert(path.clone(), MemoryFsNode::File(*inode));
            }
            MemoryFsJournalOp::Link { path, inode } => {
                while self.inodes.len() <= *inode {
                    self.inodes.push(MemoryFsInode::default());
                }
                self.names.insert(path.clone(), MemoryFsNode::File(*inode));
            }
            MemoryFsJournalOp::CreateDir { path } => {
                self.names.insert(path.clone(), MemoryFsNode::Dir);
            }
            MemoryFsJournalOp::Rename { from, to } => {
                for name in at_or_below(&self.names, from) {
                    if let (Some(node), Ok(rest)) = (self.names.remove(&name), name.strip_prefix(from)) {
                        let name = if rest.as_os_str().is_empty() { to.clone() } else { to.join(rest) };
                        self.names.insert(name, node);
                    }
                }
            }
            MemoryFsJournalOp::Remove { path } => {
                at_or_below(&self.names, path).iter().for_each(|name| _ = self.names.remove(name))
            }
            MemoryFsJournalOp::Sync { .. }
            | MemoryFsJournalOp::SyncDir { .. }
            | MemoryFsJournalOp::SyncAll
            | MemoryFsJournalOp::Failed => {}
        }
    }

    /// Resets the journal to a fully synced snapshot of the current contents, as the baseline for later crashes.
    fn reset_journal(&mut self) {
        let mut journal = Vec::new();
        for (path, node) in &self.names {
            journal.push(match *node {
                MemoryFsNode::Dir => MemoryFsJournalOp::CreateDir { path: path.clone() },
                MemoryFsNode::File(inode) => MemoryFsJournalOp::Create { path: path.clone(), inode },
            });
        }
        let parents: BTreeSet<_> = self.names.keys().filter_map(|path| path.parent()).collect();
        journal.extend(parents.into_iter().map(|dir| MemoryFsJournalOp::SyncDir { dir: dir.to_owned() }));
        for (inode, file) in self.inodes.iter().enumerate() {
            journal.push(MemoryFsJournalOp::Write { inode, position: 0, data: file.data.clone() });
            journal.push(MemoryFsJournalOp::Sync { inode });
        }
        self.journal = journal;
    }

    fn file(&self, path: &Path) -> io::Result<usize> {
        match self.names.get(path) {
            Some(MemoryFsNode::File(inode)) => Ok(*inode),
            Some(MemoryFsNode::Dir) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

impl FileSystem for MemoryFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.state.lock();
        let inode = match (state.file(path), mode) {
            (Err(error), OpenMode::Create | OpenMode::Fresh) if error.kind() == io::ErrorKind::NotFound => {
                let inode = state.inodes.len();
                state.perform(MemoryFsJournalOp::Create { path: path.to_owned(), inode })?;
                inode
            }
            (Ok(inode), OpenMode::Fresh) => {
                state.perform(MemoryFsJournalOp::SetLen { inode, len: 0 })?;
                inode
            }
            (inode, _) => inode?,
        };
        Ok(Arc::new(MemoryFile { state: Arc::clone(&self.state), inode }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.state.lock();
        if state.names.get(dir) != Some(&MemoryFsNode::Dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inside = state.names.iter().filter(|(name, _)| name.parent() == Some(dir));
        let entry = |(name, node): (&PathBuf, &MemoryFsNode)| {
            let name = name.file_name()?.to_str()?.to_owned();
            Some(DirEntry { name, is_dir: *node == MemoryFsNode::Dir, is_link: false })
        };
        Ok(inside.filter_map(entry).collect())
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        let state = self.state.lock();
        Ok(state.names.get(path).map(|node| match node {
            MemoryFsNode::Dir => {
                FileStat { len: 0, modified: 0, is_linked: false, id: FileIdentity { device: 0, inode: 0 } }
            }
            MemoryFsNode::File(inode) => {
                let file = &state.inodes[*inode];
                let is_linked = state.names.values().filter(|other| *other == node).nth(1).is_some();
                FileStat {
                    len: file.data.len() as u64,
                    modified: file.modified,
                    is_linked,
                    id: FileIdentity { device: 1, inode: *inode as u64 },
                }
            }
        }))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let mut missing: Vec<_> = dir.ancestors().take_while(|dir| !state.names.contains_key(*dir)).collect();
        while let Some(path) = missing.pop() {
            state.perform(MemoryFsJournalOp::CreateDir { path: path.to_owned() })?;
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        if !state.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.perform(MemoryFsJournalOp::Rename { from: from.to_owned(), to: to.to_owned() })
    }

    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let source = state.file(file)?;
        if state.sharing != FileLinkSupport::Blocks {
            return Err(io::ErrorKind::Unsupported.into());
        }
        if state.names.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }

        let inode = state.inodes.len();
        let data = state.inodes[source].data.clone();
        state.perform(MemoryFsJournalOp::Create { path: name.to_owned(), inode })?;
        state.perform(MemoryFsJournalOp::Write { inode, position: 0, data })
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.sharing == FileLinkSupport::Nothing {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let inode = state.file(file)?;
        if state.names.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        state.perform(MemoryFsJournalOp::Link { path: name.to_owned(), inode })
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.file(path)?;
        state.perform(MemoryFsJournalOp::Remove { path: path.to_owned() })
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.names.get(dir) != Some(&MemoryFsNode::Dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.perform(MemoryFsJournalOp::Remove { path: dir.to_owned() })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.state.lock().perform(MemoryFsJournalOp::SyncDir { dir: dir.to_owned() })
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        let state = self.state.lock();
        if state.names.get(dir) != Some(&MemoryFsNode::Dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let files = state.names.values().filter_map(|node| match node {
            MemoryFsNode::File(inode) => Some(state.inodes[*inode].data.len() as u64),
            MemoryFsNode::Dir => None,
        });
        Ok(VolumeSpace { total: TOTAL, usable: TOTAL.saturating_sub(files.sum()), preallocates: false })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.open(path, OpenMode::Create)?;
        if !self.state.lock().locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(MemoryFsLock { fs: self.clone(), path: path.to_owned() }))
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        let held = self.state.lock().locks.contains(path);
        Ok(held.then(|| read_lock_holder(self, path)))
    }
}

#[derive(Debug)]
struct MemoryFsLock {
    fs: MemoryFs,
    path: PathBuf,
}

impl FileLock for MemoryFsLock {
    fn set_holder(&self, text: &str) -> io::Result<()> {
        self.fs.open(&self.path, OpenMode::Fresh)?.write_at(0, &mut [IoSlice::new(text.as_bytes())])
    }

    fn sync_volume(&self) -> io::Result<()> {
        self.fs.state.lock().perform(MemoryFsJournalOp::SyncAll)
    }
}

impl Drop for MemoryFsLock {
    fn drop(&mut self) {
        self.fs.state.lock().locks.remove(&self.path);
    }
}

#[derive(Debug)]
struct MemoryFile {
    state: Arc<Mutex<MemoryFsState>>,
    inode: usize,
}

impl File for MemoryFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        let data = parts.iter().map(|part| &**part).collect::<Vec<&[u8]>>().concat();
        self.state.lock().perform(MemoryFsJournalOp::Write { inode: self.inode, position, data })
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let state = self.state.lock();
        let data = &state.inodes[self.inode].data;
        let start = data.len().min(position as usize);
        let len = buffer.len().min(data.len() - start);
        buffer[..len].copy_from_slice(&data[start..start + len]);
        Ok(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.state.lock().inodes[self.inode].data.len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.state.lock().perform(MemoryFsJournalOp::SetLen { inode: self.inode, len })
    }

    fn sync(&self) -> io::Result<()> {
        self.state.lock().perform(MemoryFsJournalOp::Sync { inode: self.inode })
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        Ok(Arc::new(MemoryFsMappedFile { state: Arc::clone(&self.state), inode: self.inode, len }))
    }
}

#[derive(Debug)]
struct MemoryFsMappedFile {
    state: Arc<Mutex<MemoryFsState>>,
    inode: usize,
    len: u64,
}

#[allow(unsafe_code)]
impl MappedFile for MemoryFsMappedFile {
    fn len(&self) -> u64 {
        self.len
    }

    // SAFETY: the bytes are a copy, so later changes to the file cannot affect them.
    unsafe fn slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        let state = self.state.lock();
        let file = &state.inodes[self.inode].data;
        let range = start as usize..start as usize + len;
        // On a real machine this would be a SIGBUS, so a test must fail here.
        assert!(range.end <= file.len(), "a mapped read of {range:?} in a file of {} bytes", file.len());
        Ok(Bytes::copy_from_slice(&file[range]))
    }
}

/// Returns a deterministic, seeded random source for [`MemoryFs::crash`].
pub fn choices(seed: u64) -> impl FnMut(usize) -> usize {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    move |n| {
        // xorshift64*
        state ^= state >> 12;
        state ^= state << 25;
        state ^= state >> 27;
        (state.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) as usize % n.max(1)
    }
}

#[cfg(test)]
mod tests;
