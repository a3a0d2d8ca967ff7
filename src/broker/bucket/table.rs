//! The manifest, which lists every name in the data directory and the location of each file's bytes.
//!
//! Each file has exactly one name, and an ID so that a rename moves no data. A file's content is its chunks followed by
//! its *tail*: the bytes stored inline in the journal.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use strandline_common::ids::Timestamp;

use crate::names::ChunkObjectName;

/// Identifies a file. The content under an ID is append-only.
pub(crate) type FileId = u64;

/// A directory, or the ID of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataDirManifestEntry {
    Directory,
    File(FileId),
}

/// A part of a file that is stored as a separate object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UploadedFileChunk {
    pub(crate) name: ChunkObjectName,
    pub(crate) len: u32,
    pub(crate) crc: u32,
}

/// The content of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UploadedFile {
    pub(crate) modified: Timestamp,
    pub(crate) chunks: Vec<UploadedFileChunk>,
    pub(crate) chunked_len: u64,
    pub(crate) tail: Vec<Bytes>,
    pub(crate) len: u64,
    /// Whether the file has grown since the last checkpoint.
    pub(crate) has_grown: bool,
}

/// An edit to the manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DataDirManifestEdit {
    /// Sets or removes a name, which is a `/`-separated path relative to the data directory.
    Name(String, Option<DataDirManifestEntry>),
    /// Appends to the tail of a file, and creates the file if it is new.
    Bytes(FileId, Timestamp, Bytes),
    /// Appends a chunk that replaces the file's tail, and creates the file if it is new.
    Chunk(FileId, Timestamp, UploadedFileChunk),
}

/// A point-in-time state of a data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DataDirManifest {
    pub(crate) names: BTreeMap<String, DataDirManifestEntry>,
    pub(crate) files: BTreeMap<FileId, UploadedFile>,
}

impl DataDirManifest {
    /// Applies one round's edits. Returns the chunks of the files that the edits deleted or replaced.
    pub(crate) fn apply(&mut self, changes: &[DataDirManifestEdit], is_checkpoint: bool) -> Vec<ChunkObjectName> {
        let names = changes.iter().filter_map(|change| match change {
            DataDirManifestEdit::Name(name, entry) => Some((name, *entry)),
            DataDirManifestEdit::Bytes(..) | DataDirManifestEdit::Chunk(..) => None,
        });
        // This must precede the edits, because it looks up the files that the names currently refer to.
        let removed = self.removed_by(names);

        for change in changes {
            self.apply_one(change);
        }
        if is_checkpoint {
            self.files.values_mut().for_each(|file| file.has_grown = false);
        }

        let removed = removed.iter().filter_map(|id| self.files.remove(id));
        removed.flat_map(|file| file.chunks).map(|chunk| chunk.name).collect()
    }

    fn apply_one(&mut self, change: &DataDirManifestEdit) {
        match change {
            DataDirManifestEdit::Name(name, Some(entry)) => {
                self.names.insert(name.clone(), *entry);
            }
            DataDirManifestEdit::Name(name, None) => {
                self.names.remove(name);
            }
            DataDirManifestEdit::Bytes(id, modified, bytes) => {
                let file = self.grow(*id, *modified);
                file.len += bytes.len() as u64;
                file.tail.push(bytes.clone());
            }
            DataDirManifestEdit::Chunk(id, modified, chunk) => {
                let file = self.grow(*id, *modified);
                file.chunks.push(*chunk);
                file.chunked_len += u64::from(chunk.len);
                // A chunk starts where the previous chunk ends, so it supersedes the inline tail.
                file.tail.clear();
                file.len = file.chunked_len;
            }
        }
    }

    fn grow(&mut self, id: FileId, modified: Timestamp) -> &mut UploadedFile {
        let file = self.files.entry(id).or_default();
        file.modified = modified;
        file.has_grown = true;
        file
    }

    /// Returns the files that would be left without a name by these name changes.
    pub(crate) fn removed_by<'a>(
        &self,
        names: impl Iterator<Item = (&'a String, Option<DataDirManifestEntry>)>,
    ) -> BTreeSet<FileId> {
        let mut displaced = BTreeSet::new();
        let mut named = BTreeSet::new();
        for (name, entry) in names {
            if let Some(DataDirManifestEntry::File(id)) = self.names.get(name) {
                displaced.insert(*id);
            }
            if let Some(DataDirManifestEntry::File(id)) = entry {
                named.insert(id);
            }
        }
        &displaced - &named
    }

    /// Returns the edits that rebuild this manifest from an empty one.
    pub(crate) fn as_changes(&self) -> Vec<DataDirManifestEdit> {
        let mut changes = Vec::new();
        for (id, file) in &self.files {
            changes.extend(file.chunks.iter().map(|chunk| DataDirManifestEdit::Chunk(*id, file.modified, *chunk)));
            changes.push(DataDirManifestEdit::Bytes(*id, file.modified, file.tail.concat().into()));
        }
        changes.extend(self.names.iter().map(|(name, entry)| DataDirManifestEdit::Name(name.clone(), Some(*entry))));
        changes
    }

    /// Returns the chunks of all files.
    pub(crate) fn chunks(&self) -> BTreeSet<ChunkObjectName> {
        self.files.values().flat_map(|file| &file.chunks).map(|chunk| chunk.name).collect()
    }
}
