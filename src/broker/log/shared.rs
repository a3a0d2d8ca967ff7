//! Finds the offset ranges that two logs have in common because their closed segments are the same files.
//!
//! A copy of a log hard-links its closed segments, which are immutable. However, a record's visibility also depends on
//! its transaction's outcome, which may be in a later segment and differ between the logs. A segment therefore only
//! counts as shared if both logs have aborted the same transactions in it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use strandline_common::ids::Offset;

use super::error::StorageError;
use super::fs::file_cache::FileCache;
use super::fs::{FileSystem, SharedFs};
use super::segment::{self, LOG};
use super::transaction_index::{self, AbortedTxn};

/// The size of the file cache for reading transaction indexes.
const MAX_OPEN_FILES: usize = 16;

/// Returns the offset ranges that are identical in both logs, in ascending order, without reading any records.
///
/// # Errors
/// File system errors.
pub fn shared_offsets(fs: &SharedFs, here: &Path, there: &Path) -> Result<Vec<Range<Offset>>, StorageError> {
    let ours = closed_segments(fs.as_ref(), here)?;
    let theirs = closed_segments(fs.as_ref(), there)?;
    let mut shared: Vec<Range<Offset>> = Vec::new();
    for (base, end) in &ours {
        let Some(their_end) = theirs.get(base) else { continue };
        if is_same_file(fs.as_ref(), &segment::path(here, *base, LOG), &segment::path(there, *base, LOG))? {
            shared.push(*base..*end.min(their_end));
        }
    }

    // Identical files can still differ for readers, if a transaction was later aborted in only one of the logs.
    if !shared.is_empty() {
        let ours = aborted(fs, here)?;
        let theirs = aborted(fs, there)?;
        let overlapping = |aborted: &[AbortedTxn], range: &Range<Offset>| -> BTreeSet<_> {
            let inside = aborted.iter().filter(|txn| txn.first_offset < range.end && txn.last_offset >= range.start);
            inside.map(|txn| (txn.producer_id, txn.first_offset)).collect()
        };
        shared.retain(|range| overlapping(&ours, range) == overlapping(&theirs, range));
    }
    Ok(shared)
}

/// Maps the base offset of each closed segment to the base offset of the next segment.
fn closed_segments(fs: &dyn FileSystem, dir: &Path) -> Result<BTreeMap<Offset, Offset>, StorageError> {
    let bases = segment_base_offsets(fs, dir)?;
    Ok(bases.iter().copied().zip(bases.iter().copied().skip(1)).collect())
}

fn segment_base_offsets(fs: &dyn FileSystem, dir: &Path) -> Result<BTreeSet<Offset>, StorageError> {
    let names = fs.list(dir).map_err(StorageError::io("listing", dir))?;
    Ok(names.iter().filter_map(|entry| crate::ownership::segment_base(&entry.name)).collect())
}

fn is_same_file(fs: &dyn FileSystem, one: &Path, other: &Path) -> Result<bool, StorageError> {
    let id = |path: &Path| -> Result<_, StorageError> {
        Ok(fs.stat(path).map_err(StorageError::io("reading", path))?.map(|stat| stat.id))
    };
    // Either segment may be removed concurrently.
    Ok(id(one)?.is_some_and(|one| id(other).is_ok_and(|other| other == Some(one))))
}

/// Returns the aborted transactions of a log.
fn aborted(fs: &SharedFs, dir: &Path) -> Result<Vec<AbortedTxn>, StorageError> {
    let file_cache = FileCache::new(fs.clone(), MAX_OPEN_FILES);
    let mut all = Vec::new();
    for base in segment_base_offsets(fs.as_ref(), dir)? {
        all.extend(transaction_index::load(&file_cache, dir, base)?);
    }
    Ok(all)
}
