//! The transaction index: the aborted transactions that end in a segment, in `base.txnindex`.
//!
//! ```text
//! 0         2              10             18            26                    34
//! +---------+--------------+--------------+-------------+---------------------+
//! | i16 = 0 | producer id  | first offset | last offset | last stable offset  | ...    big endian
//! +---------+--------------+--------------+-------------+---------------------+
//! ```
//! The last offset is the abort marker's offset. The last stable offset is the log's last stable offset just after the
//! marker was appended. Entries are sorted by last offset. A segment with no aborted transactions has no index file.
//!
//! Crash: an entry is written along with its marker. Entries beyond the recovery point are rebuilt from the markers.

use std::io::IoSlice;
use std::path::Path;

use strandline_common::ids::{Offset, ProducerId};

use super::error::{FileCorruption, StorageError};
use super::fs::file_cache::FileCache;
use super::fs::{FsyncMode, OpenMode, read_file, remove_if_exists, replace_file, unshare};
use super::producer_state::CompletedTxn;
use super::segment::{self, TXN_INDEX};

const ENTRY_LEN: usize = 34;
const VERSION: i16 = 0;
const MAX_LEN: usize = 256 << 20;

/// An aborted transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTxn {
    /// The producer id.
    pub producer_id: ProducerId,
    /// The transaction's first offset.
    pub first_offset: Offset,
    /// The offset of the abort marker.
    pub last_offset: Offset,
    /// The last stable offset after the abort.
    pub last_stable_offset: Offset,
}

impl AbortedTxn {
    /// Creates the entry for a transaction that was aborted.
    pub fn new(done: CompletedTxn, last_stable_offset: Offset) -> AbortedTxn {
        let CompletedTxn { producer_id, first_offset, last_offset, .. } = done;
        AbortedTxn { producer_id, first_offset, last_offset, last_stable_offset }
    }

    /// Encodes the entry.
    pub fn encode(&self) -> [u8; ENTRY_LEN] {
        let mut bytes = [0; ENTRY_LEN];
        bytes[..2].copy_from_slice(&VERSION.to_be_bytes());
        let fields = [self.producer_id, self.first_offset, self.last_offset, self.last_stable_offset];
        for (chunk, field) in bytes[2..].as_chunks_mut().0.iter_mut().zip(fields) {
            *chunk = field.to_be_bytes();
        }
        bytes
    }
}

/// Parses a file's entries.
pub fn decode(bytes: &[u8]) -> Result<Vec<AbortedTxn>, FileCorruption> {
    let (entries, rest) = bytes.as_chunks::<ENTRY_LEN>();
    if !rest.is_empty() {
        return Err(FileCorruption(format!("it has {} bytes after the last entry", rest.len())));
    }

    let mut transactions: Vec<AbortedTxn> = Vec::with_capacity(entries.len());
    for entry in entries {
        let [v0, v1, fields @ ..] = entry;
        let version = i16::from_be_bytes([*v0, *v1]);
        let mut fields = fields.as_chunks::<8>().0.iter().map(|field| i64::from_be_bytes(*field));
        let mut field = || fields.next().unwrap_or(-1);
        let producer_id = field();
        let first_offset = field();
        let last_offset = field();
        let last_stable_offset = field();

        if version != VERSION || transactions.last().is_some_and(|last| last.last_offset >= last_offset) {
            return Err(FileCorruption(format!(
                "an entry has version {version} and last offset {last_offset}: the version must \
                                       be {VERSION}, and the offsets must ascend"
            )));
        }
        transactions.push(AbortedTxn { producer_id, first_offset, last_offset, last_stable_offset });
    }
    Ok(transactions)
}

/// Appends an entry to the file of the segment at `base`.
pub(crate) fn append(
    file_cache: &FileCache,
    dir: &Path,
    base: Offset,
    aborted: &AbortedTxn,
) -> Result<(), StorageError> {
    let path = segment::path(dir, base, TXN_INDEX);
    let write = || {
        unshare(file_cache.fs().as_ref(), &path)?;
        let file = file_cache.fs().open(&path, OpenMode::Create)?;
        file.write_at(file.len()?, &mut [IoSlice::new(&aborted.encode())])
    };
    write().map_err(StorageError::io("appending to", &path))
}

/// Rewrites the index of the segment at `base` with `entries`, or removes the file if `entries` is empty.
pub(crate) fn replace(
    file_cache: &FileCache,
    dir: &Path,
    base: Offset,
    entries: &[AbortedTxn],
) -> Result<(), StorageError> {
    let fs = file_cache.fs().as_ref();
    let path = segment::path(dir, base, TXN_INDEX);
    let bytes: Vec<u8> = entries.iter().flat_map(AbortedTxn::encode).collect();
    if bytes.is_empty() {
        return remove_if_exists(fs, &path).map_err(StorageError::io("removing", &path));
    }
    replace_file(fs, &path, &bytes, FsyncMode::Synced).map_err(StorageError::io("writing", &path))
}

/// Reads the index of the segment at `base`. A missing file is treated as empty.
pub(crate) fn load(file_cache: &FileCache, dir: &Path, base: Offset) -> Result<Vec<AbortedTxn>, StorageError> {
    let path = segment::path(dir, base, TXN_INDEX);
    match read_file(file_cache.fs().as_ref(), &path, MAX_LEN).map_err(StorageError::io("reading", &path))? {
        None => Ok(Vec::new()),
        Some(bytes) => decode(&bytes).map_err(|damage| StorageError::Damaged { path, damage }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_round_trip_and_corrupt_entries_are_rejected() {
        let entry = |last_offset| AbortedTxn { producer_id: 7, first_offset: 1, last_offset, last_stable_offset: 9 };
        let bytes = [entry(5).encode(), entry(8).encode()].concat();
        assert_eq!(decode(&bytes).unwrap(), [entry(5), entry(8)]);
        assert!(decode(&bytes[..40]).is_err());
        assert!(decode(&[entry(8).encode(), entry(5).encode()].concat()).is_err());
    }
}
