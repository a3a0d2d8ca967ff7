//! The file that preserves a log's time bounds across a restart.
//!
//! ```text
//! file      CRC u32 | version u16 | segment ...
//! segment   base offset i64 | fingerprint u32 | count u32 | block ...
//! ```
//! All numbers are big endian, and the CRC-32C covers the rest of the file. The file is written when a log closes, and
//! removed before a truncation. A segment's blocks are used only if its fingerprint still matches.
//!
//! Crash: the file is not synced. If it is missing, torn or outdated, lookups rebuild the bounds from the records.

use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use strandline_common::checksum::crc32c;
use strandline_common::ids::Offset;

use super::{BLOCK_BYTES, BLOCK_OFFSETS, TimeBlock};
use crate::error::StorageError;
use crate::fs::{FileSystem, FsyncMode, read_file, remove_if_exists, replace_file};
use crate::segment::Segment;

/// The file's name. Apache Kafka and earlier Strandline releases recognize it as a leftover, which they remove when
/// they open or delete the log. Software that does not maintain the file therefore cannot leave a stale one behind.
pub(crate) const FILE: &str = "segment-checkpoint.part.deleted";
const VERSION: u16 = 0;
const MAX_LEN: usize = 1 << 30;

/// The saved blocks of one segment.
struct SavedSegment {
    base_offset: Offset,
    fingerprint: u32,
    blocks: Vec<TimeBlock>,
}

/// Saves the known bounds of `segments`, unless the log is so small that rebuilding them costs no more than a file.
pub(crate) fn save(fs: &dyn FileSystem, dir: &Path, segments: &[Arc<Segment>]) {
    let bytes: u64 = segments.iter().map(|segment| segment.size()).sum();
    let offsets: Offset = segments.iter().map(|segment| segment.time_bounds.known_offsets()).sum();
    if offsets == 0 || (bytes < BLOCK_BYTES as u64 && offsets < BLOCK_OFFSETS) {
        return;
    }

    let path = dir.join(FILE);
    let encoded = encode(segments);
    if read_file(fs, &path, MAX_LEN).is_ok_and(|stored| stored.as_ref() == Some(&encoded)) {
        return;
    }
    if let Err(error) = replace_file(fs, &path, &encoded, FsyncMode::Lazy) {
        tracing::warn!(path = %path.display(), %error, "could not save the time bounds, so they will be rebuilt");
    }
}

/// Restores the bounds of the segments that have not changed since they were saved.
pub(crate) fn load(fs: &dyn FileSystem, dir: &Path, segments: &[Arc<Segment>]) {
    let Ok(Some(bytes)) = read_file(fs, &dir.join(FILE), MAX_LEN) else { return };

    for saved in decode(&bytes).unwrap_or_default() {
        if let Ok(index) = segments.binary_search_by_key(&saved.base_offset, |segment| segment.base_offset())
            && fingerprint(&segments[index]) == saved.fingerprint
        {
            // Drop the gap after the last batch. If the later segments were lost, appends reuse its offsets.
            let end = segments[index].summary().end_offset;
            let mut blocks = saved.blocks;
            blocks.retain(|block| block.offsets.start < end);
            blocks.iter_mut().for_each(|block| block.offsets.end = block.offsets.end.min(end));
            segments[index].time_bounds.restore(blocks);
        }
    }
}

/// Durably removes the file. Call this before any offset can be assigned to a different record.
pub(crate) fn remove(fs: &dyn FileSystem, dir: &Path) -> Result<(), StorageError> {
    let path = dir.join(FILE);
    if fs.stat(&path).map_err(StorageError::io("reading", &path))?.is_none() {
        return Ok(());
    }
    remove_if_exists(fs, &path).and_then(|()| fs.sync_dir(dir)).map_err(StorageError::io("removing", &path))
}

/// Returns a checksum of what the log knows about a segment without reading it.
fn fingerprint(segment: &Segment) -> u32 {
    let summary = segment.summary();
    let mut bytes = Vec::new();
    bytes.put_u64(segment.size());
    if let Some(digest) = summary.digest {
        bytes.put_u64(digest.hash);
        bytes.put_i64(digest.next_offset);
        bytes.put_i64(digest.max_timestamp);
        for entry in digest.epochs.iter() {
            bytes.put_i64(entry.start_offset);
            bytes.put_i32(entry.epoch);
        }
    }
    crc32c(&bytes)
}

fn encode(segments: &[Arc<Segment>]) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_u16(VERSION);
    for segment in segments {
        let blocks = segment.time_bounds.blocks();
        body.put_i64(segment.base_offset());
        body.put_u32(fingerprint(segment));
        body.put_u32(blocks.len() as u32);
        body.extend(blocks.iter().flat_map(TimeBlock::encode));
    }
    [&crc32c(&body).to_be_bytes()[..], &body].concat()
}

/// Returns `None` if the file is damaged or has another version.
fn decode(mut bytes: &[u8]) -> Option<Vec<SavedSegment>> {
    if bytes.try_get_u32().ok()? != crc32c(bytes) || bytes.try_get_u16().ok()? != VERSION {
        return None;
    }

    let mut segments = Vec::new();
    while bytes.has_remaining() {
        let base_offset = bytes.try_get_i64().ok()?;
        let fingerprint = bytes.try_get_u32().ok()?;
        let len = usize::try_from(bytes.try_get_u32().ok()?).ok()?.checked_mul(TimeBlock::LEN)?;
        let blocks: Vec<_> = bytes.split_off(..len)?.as_chunks().0.iter().map(TimeBlock::decode).collect();

        let are_valid = blocks.iter().all(|block| block.offsets.start >= 0 && !block.offsets.is_empty());
        if !are_valid || !blocks.is_sorted_by(|block, next| block.offsets.end <= next.offsets.start) {
            return None;
        }
        segments.push(SavedSegment { base_offset, fingerprint, blocks });
    }
    Some(segments)
}
