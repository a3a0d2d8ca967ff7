//! A scan's access to the chunks of one log.
//!
//! A chunk is identified by its content: a hash of each batch's base offset, length and CRC, and of the aborted
//! transactions. A topic ID and leader epochs would not be enough, because two copies of a data directory share them.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::Offset;

use super::log_chunks::{LogChunks, segments_of};
use super::names::{self, ChunkFileName, MAX_OFFSETS};
use crate::fs::{MappedFile, OpenMode};
use crate::log::{LogReadSnapshot, LogReader};

/// The maximum number of files per chunk.
const MAX_FILES: u8 = 16;

/// Identifies the records in a range of offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ChunkIdentity {
    batch_hash: u64,
    aborted_hash: u64,
    /// Whether a transaction with records in the range was aborted.
    pub has_aborted: bool,
}

/// The mapped files of a range of offsets, and the identity of the records that the log has there now.
#[derive(Debug)]
pub struct ChunkFiles {
    /// The chunk's offsets.
    pub offsets: Range<Offset>,
    /// A file is valid only if it was written for this identity.
    pub identity: ChunkIdentity,
    maps: Vec<Arc<dyn MappedFile>>,
    next_slot: u8,
}

impl ChunkFiles {
    /// Returns the size of each file.
    pub fn sizes(&self) -> impl Iterator<Item = u64> {
        self.maps.iter().map(|map| map.len())
    }

    /// Returns a part of the file at `index`, which stays valid after the file is removed. Returns `None` if the file
    /// has no such part.
    #[allow(unsafe_code)]
    pub fn slice(&self, index: usize, bytes: Range<u64>) -> Option<Bytes> {
        let len = usize::try_from(bytes.end.checked_sub(bytes.start)?).ok()?;
        // SAFETY: the map is as long as its file, which is complete before it gets its name, and never changes.
        unsafe { self.maps.get(index)?.slice(bytes.start, len) }.ok()
    }

    /// Returns whether the chunk may get another file.
    pub fn accepts_file(&self) -> bool {
        self.next_slot < MAX_FILES
    }
}

/// The column cache of a log, as of one moment.
#[derive(Debug, Clone)]
pub struct CachedChunks {
    reader: LogReader,
    view: LogReadSnapshot,
    stable_end: Offset,
}

impl LogReader {
    /// Returns the log's column cache, for the records below `high_watermark` that no open transaction can change.
    pub fn cached_chunks(&self, high_watermark: Offset) -> CachedChunks {
        let view = self.view();
        CachedChunks { reader: self.clone(), stable_end: view.last_stable_below(high_watermark), view }
    }

    /// Returns the size of the log's column cache in bytes.
    pub fn cached_columns_size(&self) -> u64 {
        self.shared.chunks.size()
    }
}

impl CachedChunks {
    fn chunks(&self) -> &Arc<LogChunks> {
        &self.reader.shared.chunks
    }

    /// Returns the offsets of the first chunk that ends after `offset`.
    pub fn chunk_from(&self, offset: Offset) -> Option<Range<Offset>> {
        self.chunks().state.lock().chunk_from(offset).map(|chunk| chunk.offsets.clone())
    }

    /// Records that a scan has decoded these offsets.
    pub fn mark_read(&self, offsets: Range<Offset>) {
        self.chunks().state.lock().mark_read(offsets);
    }

    /// Returns the first offsets from `offset` on that a scan has decoded before, and that one chunk could contain.
    pub fn read_range_from(&self, offset: Offset) -> Option<Range<Offset>> {
        let state = self.chunks().state.lock();
        let read = state.read_ranges.iter().find(|range| range.end > offset)?;
        let start = read.start.max(offset);
        let end = read.end.min(self.stable_end).min(start.saturating_add(MAX_OFFSETS));
        (start < end).then_some(start..end)
    }

    /// Returns whether another file is likely to be accepted.
    pub fn has_room(&self) -> bool {
        let chunks = self.chunks();
        let state = chunks.state.lock();
        let expected_bytes = state.is_owned.then_some(state.last_file_bytes);
        drop(state);
        expected_bytes.is_some_and(|bytes| chunks.cache.has_room(&chunks.topic, bytes))
    }

    /// Maps the files of the chunk with exactly these offsets, which are none if it is new. Returns `None` if the offsets
    /// are not stable, their segments are damaged, or a file cannot be mapped.
    pub fn open(&self, offsets: Range<Offset>) -> Option<ChunkFiles> {
        let segments = segments_of(&self.view.segments, &offsets);
        let is_readable = self.view.local_log_start <= offsets.start && offsets.end <= self.stable_end;
        if !is_readable || segments.iter().any(|segment| segment.is_damaged()) {
            return None;
        }

        let chunks = self.chunks();
        let chunk = chunks.state.lock().chunk_from(offsets.start).filter(|chunk| chunk.offsets == offsets).cloned();
        let Some(chunk) = chunk else {
            let identity = self.identity(&offsets, self.hash_batches(&offsets).ok()?);
            return Some(ChunkFiles { offsets, identity, maps: Vec::new(), next_slot: 0 });
        };

        let batch_hash = match chunk.batch_hash.get() {
            Some(hash) => *hash,
            None => self.hash_batches(&offsets).map(|hash| *chunk.batch_hash.get_or_init(|| hash)).ok()?,
        };
        let maps: io::Result<_> = chunk.paths(&chunks.dir).map(|path| self.map(&path)).collect();
        let maps = maps.inspect_err(|error| self.discard(&offsets, error)).ok()?;

        chunks.record_use();
        let next_slot = chunk.files.last_key_value().map_or(0, |(slot, _)| slot + 1);
        Some(ChunkFiles { identity: self.identity(&offsets, batch_hash), offsets, maps, next_slot })
    }

    fn map(&self, path: &Path) -> io::Result<Arc<dyn MappedFile>> {
        let file = self.chunks().cache.fs.open(path, OpenMode::Read)?;
        match file.len()? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            len => file.map(len),
        }
    }

    fn hash_batches(&self, offsets: &Range<Offset>) -> io::Result<u64> {
        let mut hasher = DefaultHasher::new();
        offsets.hash(&mut hasher);
        for segment in segments_of(&self.view.segments, offsets) {
            let Some(first) = segment.find(offsets.start)? else { continue };
            segment.walk_batches(first.position, |_, batch| {
                let is_inside = batch.base_offset() < offsets.end;
                if is_inside {
                    (batch.base_offset(), batch.size_in_bytes(), batch.crc()).hash(&mut hasher);
                }
                is_inside
            })?;
        }
        Ok(hasher.finish())
    }

    fn identity(&self, offsets: &Range<Offset>, batch_hash: u64) -> ChunkIdentity {
        let aborted = self.view.aborted_txns.overlapping(offsets.start, offsets.end);
        let mut hasher = DefaultHasher::new();
        for txn in &aborted {
            (txn.producer_id, txn.first_offset, txn.last_offset).hash(&mut hasher);
        }
        ChunkIdentity { batch_hash, aborted_hash: hasher.finish(), has_aborted: !aborted.is_empty() }
    }

    /// Removes a chunk whose files are damaged or outdated.
    pub fn discard(&self, offsets: &Range<Offset>, reason: &dyn std::fmt::Display) {
        let dir = self.chunks().dir.display();
        tracing::info!(%dir, ?offsets, %reason, "discarding cached columns, so their records will be decoded again");
        self.chunks().remove_if(|chunk| chunk == offsets);
    }

    /// Adds a file to a chunk. Its contents must come from reads that began after this object was created. Returns `false`
    /// if the cache is full or the write failed.
    pub fn store(&self, chunk: &ChunkFiles, parts: &mut [IoSlice<'_>]) -> bool {
        let chunks = self.chunks();
        let size = parts.iter().map(|part| part.len() as u64).sum();
        chunks.state.lock().last_file_bytes = size;
        if !self.has_room() || !chunks.cache.reserve(&chunks.topic, size) {
            return false;
        }

        let temporary = chunks.dir.join(names::temporary(chunks.cache.next_number()));
        let written = chunks.cache.fs.open(&temporary, OpenMode::Fresh).and_then(|file| file.write_at(0, parts));
        let added = written.and_then(|()| self.add_file(chunk, &temporary, size));
        if !matches!(added, Ok(true)) {
            chunks.remove_file(&temporary);
            chunks.cache.release(size);
        }

        // The directory disappears when its topic is deleted.
        if let Err(error) = &added
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(dir = %chunks.dir.display(), %error, "could not cache decoded columns");
        }
        added.is_ok()
    }

    /// Gives a complete file its name. Returns `false` if the log has changed, or another scan was faster.
    fn add_file(&self, chunk: &ChunkFiles, temporary: &Path, size: u64) -> io::Result<bool> {
        let chunks = self.chunks();
        let name = ChunkFileName { offsets: chunk.offsets.clone(), slot: chunk.next_slot };
        let mut state = chunks.state.lock();

        // The writer publishes a view before it locks the state, so either this check or the writer sees the change.
        let view = self.reader.view();
        let is_current =
            view.local_log_start <= name.offsets.start && view.keeps_segments(&self.view.segments, &name.offsets);
        if !is_current || !state.is_owned || !chunk.accepts_file() || !state.accepts(&name) {
            return Ok(false);
        }

        chunks.cache.fs.rename(temporary, &chunks.dir.join(name.text()))?;
        chunks.insert(&mut state, name, size).batch_hash.get_or_init(|| chunk.identity.batch_hash);
        chunks.record_use();
        Ok(true)
    }
}
