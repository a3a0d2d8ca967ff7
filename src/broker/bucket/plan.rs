//! Decides which bytes of a round go into its journal object, and which into chunks. Performs no I/O.
//!
//! A request costs the same regardless of size, and startup reads the whole journal. Small writes therefore share the
//! journal object, and move into a chunk once enough of them have accumulated. Each byte is kept only once, and chunks
//! are never merged or rewritten.

use std::collections::BTreeSet;
use std::ops::Range;

use strandline_common::ids::Timestamp;

use crate::table::{DataDirManifest, DataDirManifestEntry, FileId};

/// The thresholds for planning a round. Sizes are in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UploadRoundLimits {
    pub(crate) max_chunk_bytes: u64,
    /// A file that grew by at least this much in one round is uploaded directly as chunks.
    pub(crate) min_chunk_growth: u64,
    /// A checkpoint moves a file's tail into a chunk if the tail is at least this large.
    pub(crate) min_tail_bytes: u64,
    /// Replaces `min_tail_bytes` for files that have not grown since the last checkpoint.
    pub(crate) min_idle_tail_bytes: u64,
    /// The number of journal objects after which the next round writes a checkpoint.
    pub(crate) journal_objects: usize,
    /// A round writes a checkpoint if the file data journaled since the last checkpoint would reach this size.
    pub(crate) journal_bytes: u64,
}

pub(crate) const LIMITS: UploadRoundLimits = UploadRoundLimits {
    max_chunk_bytes: 8 << 20,
    min_chunk_growth: 1 << 20,
    min_tail_bytes: 128 << 10,
    min_idle_tail_bytes: 1 << 10,
    journal_objects: 256,
    journal_bytes: 32 << 20,
};

/// The changes to the data directory since the previous round.
#[derive(Debug, Default)]
pub(crate) struct DataDirChangeSet {
    /// The names that were set or removed.
    pub(crate) names: Vec<(String, Option<DataDirManifestEntry>)>,
    /// The files that grew, or were created or renamed.
    pub(crate) files: Vec<FilePendingUpload>,
    /// Whether the data directory is closed after this round.
    pub(crate) is_last: bool,
}

/// A changed file's metadata at the start of the round.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FilePendingUpload {
    pub(crate) id: FileId,
    pub(crate) len: u64,
    pub(crate) modified: Timestamp,
}

/// A byte range of a file that a round uploads, either as a chunk or inside the journal object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileRangeToUpload {
    pub(crate) file: FileId,
    pub(crate) modified: Timestamp,
    pub(crate) bytes: Range<u64>,
    pub(crate) is_chunk: bool,
}

impl FileRangeToUpload {
    pub(crate) fn len(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }
}

/// Returns the ranges that a round uploads. Each file's ranges are in ascending order.
pub(crate) fn ranges_to_upload(
    manifest: &DataDirManifest,
    change_set: &DataDirChangeSet,
    is_checkpoint: bool,
    limits: &UploadRoundLimits,
) -> Vec<FileRangeToUpload> {
    let mut pieces = Vec::new();
    let mut grown = BTreeSet::new();
    for file in &change_set.files {
        let stored = manifest.files.get(&file.id);
        if stored.is_some_and(|stored| stored.len == file.len) {
            continue;
        }
        grown.insert(file.id);

        // Large growth is uploaded as chunk objects. Small growth is stored inline in the journal, as the file's tail.
        let (chunked, len) = stored.map_or((0, 0), |stored| (stored.chunked_len, stored.len));
        if file.len - len >= limits.min_chunk_growth || is_checkpoint && file.len - chunked >= limits.min_tail_bytes {
            pieces.extend(chunks(*file, chunked, limits));
        } else {
            pieces.push(FileRangeToUpload {
                file: file.id,
                modified: file.modified,
                bytes: len..file.len,
                is_chunk: false,
            });
        }
    }

    // A checkpoint repeats every inline tail, so also move the large tails of unchanged files into chunks.
    if is_checkpoint {
        let removed = manifest.removed_by(change_set.names.iter().map(|(name, entry)| (name, *entry)));
        for (id, file) in &manifest.files {
            let min_tail = if file.has_grown { limits.min_tail_bytes } else { limits.min_idle_tail_bytes };
            if file.len - file.chunked_len >= min_tail && !grown.contains(id) && !removed.contains(id) {
                let upload = FilePendingUpload { id: *id, len: file.len, modified: file.modified };
                pieces.extend(chunks(upload, file.chunked_len, limits));
            }
        }
    }
    pieces
}

/// Splits a file into chunks, from position `from` to its end.
fn chunks(file: FilePendingUpload, from: u64, limits: &UploadRoundLimits) -> impl Iterator<Item = FileRangeToUpload> {
    let size = limits.max_chunk_bytes;
    (from..file.len).step_by(size as usize).map(move |start| {
        let bytes = start..file.len.min(start + size);
        FileRangeToUpload { file: file.id, modified: file.modified, bytes, is_chunk: true }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::DataDirManifestEdit;

    const MIB: u64 = 1 << 20;

    /// Plans a round for a file that has grown from a tail of `stored` bytes to `len` bytes.
    fn planned(stored: u64, has_grown: bool, len: u64, is_checkpoint: bool) -> Vec<(Range<u64>, bool)> {
        let mut table = DataDirManifest::default();
        table.apply(&[DataDirManifestEdit::Bytes(1, 0, vec![0; stored as usize].into())], !has_grown);
        let change_set = DataDirChangeSet {
            files: vec![FilePendingUpload { id: 1, len, modified: 0 }],
            ..DataDirChangeSet::default()
        };
        ranges_to_upload(&table, &change_set, is_checkpoint, &LIMITS)
            .into_iter()
            .map(|piece| (piece.bytes, piece.is_chunk))
            .collect()
    }

    #[test]
    fn file_is_chunked_immediately_only_if_it_grows_by_one_mib() {
        assert_eq!(planned(100, true, MIB + 99, false), [(100..MIB + 99, false)]);
        assert_eq!(planned(100, true, MIB + 100, false), [(0..MIB + 100, true)]);
        assert_eq!(planned(0, true, 9 * MIB, false), [(0..8 * MIB, true), (8 * MIB..9 * MIB, true)]);
    }

    #[test]
    fn checkpoint_moves_large_and_idle_tails_into_chunks() {
        assert_eq!(planned(131_000, true, 131_071, true), [(131_000..131_071, false)]);
        assert_eq!(planned(131_000, true, 131_072, true), [(0..131_072, true)]);
        assert_eq!(planned(1024, true, 1024, true), []);
        assert_eq!(planned(1024, false, 1024, true), [(0..1024, true)]);
        assert_eq!(planned(1023, false, 1023, true), []);
        assert_eq!(planned(1024, false, 1024, false), []);
    }
}
