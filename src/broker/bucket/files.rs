//! The broker's view of the file names and lengths, and the changes since the last upload round.
//!
//! Every change is applied under one lock, and a round captures the changes under the same lock. A round therefore sees
//! a point-in-time snapshot of the data directory, in which each write is either complete or absent.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use strandline_common::ids::Timestamp;
use strandline_log::checkpoint::RECOVERY_POINT;
use strandline_log::dir::LOCK;
use tokio::sync::Notify;

use crate::cache::CachedInode;
use crate::plan::{DataDirChangeSet, FilePendingUpload};
use crate::scheduler::PendingUploadChanges;
use crate::table::{DataDirManifest, DataDirManifestEntry, FileId};

/// A directory or a file.
#[derive(Debug, Clone)]
pub(crate) enum DataDirEntry {
    Directory,
    File(Arc<CachedInode>),
}

/// Returns whether a file with this name is uploaded. Machine-specific and temporary files are not.
pub(crate) fn is_uploadable(name: &str) -> bool {
    let file = name.rsplit('/').next().unwrap_or(name);
    let is_local = [LOCK, RECOVERY_POINT].contains(&file)
        || file.ends_with(".tmp")
        || file.starts_with(".disk-")
        || file.starts_with("object-store-cache.");
    !is_local
}

/// The files and directories of a data directory, by name. The root's name is the empty string.
#[derive(Debug)]
pub(crate) struct DataDirInodeTable {
    pub(crate) names: BTreeMap<String, DataDirEntry>,
    changed_names: BTreeSet<String>,
    grown_files: BTreeMap<FileId, Arc<CachedInode>>,
    last_id: FileId,
    pub(crate) pending: PendingUploadChanges,
    pub(crate) started_rounds: u64,
    /// The number of bytes that the current round is uploading.
    pub(crate) bytes_in_round: u64,
    /// Whether the next round is the last one.
    pub(crate) is_closing: bool,
    /// Notified when the next round may be due earlier.
    wake: Arc<Notify>,
}

impl DataDirInodeTable {
    /// Builds the inode table from a manifest. No file is cached yet.
    pub(crate) fn from_manifest(stored: &DataDirManifest, wake: Arc<Notify>) -> DataDirInodeTable {
        let to_entry = |entry: &DataDirManifestEntry| match entry {
            DataDirManifestEntry::Directory => Some(DataDirEntry::Directory),
            DataDirManifestEntry::File(id) => {
                stored.files.get(id).map(|file| DataDirEntry::File(CachedInode::uploaded(*id, file)))
            }
        };

        DataDirInodeTable {
            names: stored.names.iter().filter_map(|(name, entry)| Some((name.clone(), to_entry(entry)?))).collect(),
            changed_names: BTreeSet::new(),
            grown_files: BTreeMap::new(),
            last_id: stored.files.keys().max().copied().unwrap_or(0),
            pending: PendingUploadChanges::default(),
            started_rounds: 0,
            bytes_in_round: 0,
            is_closing: false,
            wake,
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&DataDirEntry> {
        if name.is_empty() { Some(&DataDirEntry::Directory) } else { self.names.get(name) }
    }

    /// Returns all descendants of a directory, with their names relative to that directory.
    pub(crate) fn descendants<'a>(&'a self, dir: &str) -> impl Iterator<Item = (&'a str, &'a DataDirEntry)> + use<'a> {
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        let from = self.names.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        from.map_while(move |(name, node)| Some((name.strip_prefix(&prefix)?, node)))
    }

    /// Returns the number of bytes waiting to be uploaded.
    pub(crate) fn unstored_bytes(&self) -> u64 {
        self.pending.bytes + self.bytes_in_round
    }

    /// Checks that the parent directory of `name` exists.
    pub(crate) fn check_parent(&self, name: &str) -> io::Result<()> {
        match self.get(name.rsplit_once('/').map_or("", |(parent, _)| parent)) {
            Some(DataDirEntry::Directory) => Ok(()),
            Some(DataDirEntry::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    pub(crate) fn next_id(&mut self) -> FileId {
        self.last_id += 1;
        self.last_id
    }

    /// Links an unnamed `node` as `name`. Returns the node that it replaces.
    pub(crate) fn insert(&mut self, name: &str, node: DataDirEntry, now: Duration) -> Option<DataDirEntry> {
        let replaced = self.remove(name, now);
        match &node {
            DataDirEntry::Directory => self.record_name_change(name, 0, now),
            DataDirEntry::File(inode) if is_uploadable(name) => {
                inode.has_uploadable_name.store(true, Relaxed);
                // A file's existing bytes join the upload backlog once, when it first gets a name that is uploaded.
                // Later growth is counted by `record_write`.
                let bytes = if inode.is_counted.swap(true, Relaxed) { 0 } else { inode.len() };
                self.record_name_change(name, bytes, now);
            }
            DataDirEntry::File(_) => {}
        }
        self.names.insert(name.to_owned(), node);
        replaced
    }

    /// Unlinks `name`, and returns its node.
    pub(crate) fn remove(&mut self, name: &str, now: Duration) -> Option<DataDirEntry> {
        let node = self.names.remove(name)?;
        let was_stored = match &node {
            DataDirEntry::Directory => true,
            DataDirEntry::File(inode) => inode.has_uploadable_name.swap(false, Relaxed),
        };
        if was_stored {
            self.record_name_change(name, 0, now);
        }
        Some(node)
    }

    /// Unlinks `name` and all its descendants. Returns each node with the part of its name that follows `name`.
    pub(crate) fn remove_tree(&mut self, name: &str, now: Duration) -> Vec<(String, DataDirEntry)> {
        let mut suffixes = vec![String::new()];
        suffixes.extend(self.descendants(name).map(|(rest, _)| format!("/{rest}")));
        let remove = |suffix: String| self.remove(&format!("{name}{suffix}"), now).map(|node| (suffix, node));
        suffixes.into_iter().filter_map(remove).collect()
    }

    /// Records a write that left the file `len` bytes long.
    pub(crate) fn record_write(&mut self, inode: &Arc<CachedInode>, len: u64, modified: Timestamp, now: Duration) {
        let before = inode.len.swap(len, Relaxed);
        inode.modified.store(modified, Relaxed);
        if inode.has_uploadable_name.load(Relaxed) {
            self.grown_files.entry(inode.id()).or_insert_with(|| inode.clone());
            self.record_change(len.saturating_sub(before), now);
        }
    }

    /// Records that a file was overwritten or truncated. It gets a new ID, and is uploaded again as a new file.
    pub(crate) fn record_rewrite(&mut self, inode: &Arc<CachedInode>, now: Duration) {
        self.grown_files.remove(&inode.id());
        inode.id.store(self.next_id(), Relaxed);
        inode.stored_len.store(0, Relaxed);

        let is_same_inode =
            |node: &DataDirEntry| matches!(node, DataDirEntry::File(other) if Arc::ptr_eq(other, inode));
        if let Some(name) = self.names.iter().find(|(_, node)| is_same_inode(node)).map(|(name, _)| name.clone()) {
            self.record_name_change(&name, inode.len(), now);
        }
    }

    fn record_name_change(&mut self, name: &str, bytes: u64, now: Duration) {
        self.changed_names.insert(name.to_owned());
        self.record_change(bytes, now);
    }

    fn record_change(&mut self, bytes: u64, now: Duration) {
        if self.pending.record_change(bytes, now) {
            self.wake.notify_one();
        }
    }

    /// Records that a request is waiting for the next round, and returns that round's number.
    pub(crate) fn need_round(&mut self, now: Duration) -> u64 {
        if self.pending.record_waiter(now) {
            self.wake.notify_one();
        }
        self.started_rounds + 1
    }

    /// Makes the next round the final one, and starts it immediately.
    pub(crate) fn close(&mut self) {
        self.is_closing = true;
        self.wake.notify_one();
    }

    /// Starts a round. Returns the changes since the last round, and the inodes of the changed files.
    pub(crate) fn begin_round(&mut self) -> (DataDirChangeSet, BTreeMap<FileId, Arc<CachedInode>>) {
        let mut inodes = std::mem::take(&mut self.grown_files);
        inodes.retain(|_, inode| inode.has_uploadable_name.load(Relaxed));

        let mut names = Vec::with_capacity(self.changed_names.len());
        for name in std::mem::take(&mut self.changed_names) {
            let entry = match self.names.get(&name) {
                Some(DataDirEntry::Directory) => Some(DataDirManifestEntry::Directory),
                Some(DataDirEntry::File(inode)) if is_uploadable(&name) => {
                    inodes.insert(inode.id(), inode.clone());
                    Some(DataDirManifestEntry::File(inode.id()))
                }
                Some(DataDirEntry::File(_)) | None => None,
            };
            names.push((name, entry));
        }

        let pending_upload = |inode: &Arc<CachedInode>| FilePendingUpload {
            id: inode.id(),
            len: inode.len(),
            modified: inode.modified(),
        };
        self.bytes_in_round = self.pending.take_changes();
        self.started_rounds += 1;

        let files = inodes.values().map(pending_upload).collect();
        (DataDirChangeSet { names, files, is_last: self.is_closing }, inodes)
    }
}
