//! The chunks of one log. A chunk is removed as soon as a segment with any of its offsets is replaced or removed, or the
//! log start offset passes its first offset, so a deleted record leaves no decoded copy.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use strandline_common::ids::Offset;

use super::ColumnCache;
use super::names::ChunkFileName;
use crate::fs::remove_if_exists;
use crate::log::LogReadSnapshot;
use crate::segment::Segment;

/// The number of separate ranges that a log remembers as read.
const MAX_READ_RANGES: usize = 256;

/// The files of a range of offsets.
#[derive(Debug, Clone)]
pub(super) struct Chunk {
    pub(super) offsets: Range<Offset>,
    /// The size of each file, by slot.
    pub(super) files: BTreeMap<u8, u64>,
    /// The hash of the batches, which takes a walk over their headers. They cannot change while the chunk exists.
    pub(super) batch_hash: Arc<OnceLock<u64>>,
}

impl Chunk {
    fn size(&self) -> u64 {
        self.files.values().sum()
    }

    pub(super) fn paths<'a>(&'a self, dir: &'a Path) -> impl Iterator<Item = PathBuf> {
        self.files.keys().map(|slot| dir.join(ChunkFileName { offsets: self.offsets.clone(), slot: *slot }.text()))
    }
}

#[derive(Debug, Default)]
pub(super) struct LogChunksState {
    /// The chunks by their end offsets. They never overlap.
    chunks: BTreeMap<Offset, Chunk>,
    /// The offsets that a scan has decoded, as ascending ranges that do not touch.
    pub(super) read_ranges: Vec<Range<Offset>>,
    /// The size of the last file that was offered, which predicts the next.
    pub(super) last_file_bytes: u64,
    /// Whether an open log owns the files, so that they may be changed.
    pub(super) is_owned: bool,
    is_registered: bool,
}

impl LogChunksState {
    /// Returns the first chunk that ends after `offset`.
    pub(super) fn chunk_from(&self, offset: Offset) -> Option<&Chunk> {
        self.chunks.range(offset.saturating_add(1)..).next().map(|(_, chunk)| chunk)
    }

    /// Returns whether a file's slot is free, and its offsets overlap no other chunk.
    pub(super) fn accepts(&self, name: &ChunkFileName) -> bool {
        match self.chunk_from(name.offsets.start) {
            Some(chunk) if chunk.offsets == name.offsets => !chunk.files.contains_key(&name.slot),
            Some(chunk) => name.offsets.end <= chunk.offsets.start,
            None => true,
        }
    }

    pub(super) fn mark_read(&mut self, mut offsets: Range<Offset>) {
        let first = self.read_ranges.partition_point(|range| range.end < offsets.start);
        let last = self.read_ranges.partition_point(|range| range.start <= offsets.end);
        for range in &self.read_ranges[first..last] {
            offsets = offsets.start.min(range.start)..offsets.end.max(range.end);
        }

        self.read_ranges.splice(first..last, [offsets]);
        if self.read_ranges.len() > MAX_READ_RANGES {
            self.read_ranges.remove(0);
        }
    }
}

/// The column cache of one log.
#[derive(Debug)]
pub(crate) struct LogChunks {
    pub(super) cache: Arc<ColumnCache>,
    pub(super) topic: String,
    pub(super) dir: PathBuf,
    pub(super) state: Mutex<LogChunksState>,
    last_use: AtomicU64,
}

impl LogChunks {
    /// Returns the chunks among the files `names` in `dir`, for a reader that never changes them.
    pub(crate) fn read_only(cache: &Arc<ColumnCache>, dir: &Path, names: &[String]) -> Arc<LogChunks> {
        let chunks = LogChunks::new(cache, "", dir);
        let mut state = chunks.state.lock();
        for name in names.iter().filter_map(|name| ChunkFileName::parse(name)) {
            if state.accepts(&name) {
                chunks.insert(&mut state, name, 0);
            }
        }
        drop(state);
        chunks
    }

    /// Takes over the chunks among the files `names` of a log that is being opened. Removes those that are not within
    /// `trusted_offsets`.
    pub(crate) fn open(
        cache: &Arc<ColumnCache>,
        topic: &str,
        dir: &Path,
        names: &[String],
        trusted_offsets: &Range<Offset>,
    ) -> Arc<LogChunks> {
        cache.unopened.hand_over(dir);
        LogChunks::adopt(cache, topic, dir, names, trusted_offsets)
    }

    /// Like [`LogChunks::open`], for a directory that nothing else owns.
    pub(super) fn adopt(
        cache: &Arc<ColumnCache>,
        topic: &str,
        dir: &Path,
        names: &[String],
        trusted_offsets: &Range<Offset>,
    ) -> Arc<LogChunks> {
        let chunks = LogChunks::new(cache, topic, dir);
        let mut state = chunks.state.lock();
        state.is_owned = true;

        for name in names.iter().filter_map(|name| ChunkFileName::parse(name)) {
            let path = dir.join(name.text());
            let is_trusted = trusted_offsets.start <= name.offsets.start && name.offsets.end <= trusted_offsets.end;
            match cache.fs.stat(&path) {
                Ok(Some(stat)) if is_trusted && !cache.is_disabled() && state.accepts(&name) => {
                    cache.bytes.fetch_add(stat.len, Ordering::Relaxed);
                    chunks.insert(&mut state, name, stat.len);
                }
                _ => chunks.remove_file(&path),
            }
        }
        drop(state);
        chunks
    }

    fn new(cache: &Arc<ColumnCache>, topic: &str, dir: &Path) -> Arc<LogChunks> {
        let (state, last_use) = Default::default();
        Arc::new(LogChunks { cache: cache.clone(), topic: topic.to_owned(), dir: dir.to_owned(), state, last_use })
    }

    /// Adds a file that the state [accepts](LogChunksState::accepts), and returns its chunk.
    pub(super) fn insert<'a>(
        self: &Arc<Self>,
        state: &'a mut LogChunksState,
        name: ChunkFileName,
        size: u64,
    ) -> &'a Chunk {
        if state.is_owned && !std::mem::replace(&mut state.is_registered, true) {
            self.cache.logs.lock().push(Arc::downgrade(self));
        }

        let ChunkFileName { offsets, slot } = name;
        let entry = state.chunks.entry(offsets.end);
        let chunk = entry.or_insert(Chunk { offsets, files: BTreeMap::new(), batch_hash: Arc::default() });
        chunk.files.insert(slot, size);
        chunk
    }

    pub(super) fn size(&self) -> u64 {
        self.state.lock().chunks.values().map(Chunk::size).sum()
    }

    pub(super) fn last_use(&self) -> u64 {
        self.last_use.load(Ordering::Relaxed)
    }

    pub(super) fn record_use(&self) {
        self.last_use.store(self.cache.next_number(), Ordering::Relaxed);
    }

    /// Removes the first chunk, or returns `false` if there is none. The log must be read twice before it is cached
    /// again, so that two topics do not evict each other on every read.
    pub(super) fn evict_first(&self) -> bool {
        let mut state = self.state.lock();
        state.read_ranges.clear();
        let Some((_, chunk)) = state.chunks.pop_first() else { return false };
        self.remove_files(&state, &chunk);
        true
    }

    /// Removes the chunks whose records differ between the segments `old` and the `view` that has replaced them.
    pub(crate) fn remove_outdated(&self, old: &[Arc<Segment>], view: &LogReadSnapshot) {
        self.remove_if(|offsets| offsets.start < view.local_log_start || !view.keeps_segments(old, offsets));
    }

    /// Removes the chunks for whose offsets `is_outdated` returns true.
    pub(super) fn remove_if(&self, is_outdated: impl Fn(&Range<Offset>) -> bool) {
        let mut state = self.state.lock();
        let outdated: Vec<_> = state.chunks.extract_if(.., |_, chunk| is_outdated(&chunk.offsets)).collect();
        for (_, chunk) in outdated {
            self.remove_files(&state, &chunk);
        }
    }

    /// Removes all chunks, and accepts no more.
    pub(crate) fn remove_all(&self) {
        let mut state = self.state.lock();
        for chunk in std::mem::take(&mut state.chunks).values() {
            self.remove_files(&state, chunk);
        }
        state.is_owned = false;
    }

    /// Gives up the files, which the next log in this directory takes over.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_owned = false;
        self.cache.release(std::mem::take(&mut state.chunks).values().map(Chunk::size).sum());
    }

    /// The state stays locked, so that a new file cannot take a name that is about to be removed.
    fn remove_files(&self, state: &LogChunksState, chunk: &Chunk) {
        if state.is_owned {
            chunk.paths(&self.dir).for_each(|path| self.remove_file(&path));
            self.cache.release(chunk.size());
        }
    }

    pub(super) fn remove_file(&self, path: &Path) {
        if let Err(error) = remove_if_exists(self.cache.fs.as_ref(), path) {
            tracing::warn!(path = %path.display(), %error, "could not remove cached columns: delete the file");
        }
    }
}

/// Returns the segments that may contain any of `offsets`.
pub(super) fn segments_of<'a>(segments: &'a [Arc<Segment>], offsets: &Range<Offset>) -> &'a [Arc<Segment>] {
    let first = segments.partition_point(|segment| segment.base_offset() <= offsets.start).saturating_sub(1);
    let end = segments.partition_point(|segment| segment.base_offset() < offsets.end);
    &segments[first..end.max(first)]
}

impl LogReadSnapshot {
    /// Returns whether `offsets` are in the same segments as in `old`. A segment's published bytes never change.
    pub(super) fn keeps_segments(&self, old: &[Arc<Segment>], offsets: &Range<Offset>) -> bool {
        let current = segments_of(&self.segments, offsets).iter().map(Arc::as_ptr);
        current.eq(segments_of(old, offsets).iter().map(Arc::as_ptr))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_ranges_are_merged_when_they_touch() {
        let mut state = LogChunksState::default();
        for offsets in [20..30, 0..5, 40..50, 5..8, 25..40] {
            state.mark_read(offsets);
        }
        assert_eq!(state.read_ranges, [0..8, 20..50]);
    }
}
