//! The table: each name in the data dir, and where the bytes of each file are.
//!
//! A file has an id, so that a rename moves no bytes, and exactly one name. Its content is its chunks, followed by its *tail*:
//! the bytes that are in the journal.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use strandline_common::ids::Timestamp;

use crate::names::ChunkObjectName;

/// The id of a file. The bytes with an id never change.
pub(crate) type FileId = u64;

/// What a name stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataDirManifestEntry {
    Folder,
    File(FileId),
}

/// A part of a file that is an object of its own.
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
    /// The length of all chunks.
    pub(crate) chunked: u64,
    pub(crate) tail: Vec<Bytes>,
    pub(crate) len: u64,
    /// Whether it got bytes since the last checkpoint.
    pub(crate) has_grown: bool,
}

/// A change of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DataDirManifestEdit {
    /// Sets or removes a name, which is relative to the data dir and has `/` between its parts.
    Name(String, Option<DataDirManifestEntry>),
    /// Appends to the tail of a file, and creates the file if it is new.
    Bytes(FileId, Timestamp, Bytes),
    /// Replaces the tail of a file by a chunk, and creates the file if it is new.
    Chunk(FileId, Timestamp, UploadedFileChunk),
}

/// The state of a data dir at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DataDirManifest {
    pub(crate) names: BTreeMap<String, DataDirManifestEntry>,
    pub(crate) files: BTreeMap<FileId, UploadedFile>,
}

impl DataDirManifest {
    /// Applies the changes of one round. Returns the chunks of the files that have lost their name.
    pub(crate) fn apply(&mut self, changes: &[DataDirManifestEdit], is_checkpoint: bool) -> Vec<ChunkObjectName> {
        let names = changes.iter().filter_map(|change| match change {
            DataDirManifestEdit::Name(name, entry) => Some((name, *entry)),
            DataDirManifestEdit::Bytes(..) | DataDirManifestEdit::Chunk(..) => None,
        });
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
                file.chunked += u64::from(chunk.len);
                file.tail.clear();
                file.len = file.chunked;
            }
        }
    }

    fn grow(&mut self, id: FileId, modified: Timestamp) -> &mut UploadedFile {
        let file = self.files.entry(id).or_default();
        file.modified = modified;
        file.has_grown = true;
        file
    }

    /// Returns the files that have no name after these names are set or removed.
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

    /// Returns the changes that make this table of an empty one.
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
