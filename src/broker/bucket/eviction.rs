//! Prefetching and eviction of local copies.
//!
//! Segments and indexes are named after their offsets, so a sequential reader next needs the files that follow the
//! current one in the same directory and have the same suffix.

use std::collections::HashMap;
use std::io;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::bucket::ObjectStoreFsState;
use crate::cache::CachedInode;
use crate::copy::DiskCacheFile;
use crate::files::DataDirEntry;
use crate::plan::LIMITS;

/// The maximum number of files to prefetch.
const MAX_PREFETCH_FILES: usize = 32;
/// The maximum number of bytes to prefetch.
const MAX_PREFETCH_BYTES: u64 = 128 << 20;
/// For each directory and suffix, this many files are exempt from the cache limit if they were used recently:
/// one for the writer and one for a reader. Otherwise, an undersized cache would download a segment on every request.
/// They are still evicted to keep the disk from filling.
const MAX_FILES_IN_USE: usize = 2;
/// How long a file counts as recently used.
const IN_USE_WINDOW: Duration = Duration::from_secs(10);
/// Below this much disk space, reads return copies instead of mapped slices, which would keep an evicted file on disk.
const SMALL_DISK: u64 = 1 << 30;

/// The files of one directory that have the same suffix.
#[derive(PartialEq, Eq, Hash)]
struct FileGroup<'a> {
    dir: &'a str,
    suffix: &'a str,
}

fn file_group(name: &str) -> FileGroup<'_> {
    let (dir, file) = name.rsplit_once('/').unwrap_or(("", name));
    FileGroup { dir, suffix: file.split_once('.').map_or("", |(_, suffix)| suffix) }
}

impl ObjectStoreFsState {
    /// Returns the cache limit imposed by the disk: half of the free space plus the space that the cache already uses.
    fn disk_limit(&self) -> u64 {
        let usable = self.cache.fs.volume(&self.cache.dir).map_or(u64::MAX, |volume| volume.usable);
        let space = usable.saturating_add(self.cache.bytes.load(Relaxed));
        self.cache.is_disk_small.store(space < SMALL_DISK, Relaxed);
        space / 2
    }

    /// Estimates how many cached bytes have been uploaded and can therefore be evicted.
    pub(crate) fn evictable_bytes(&self) -> u64 {
        let unstored = |node: &DataDirEntry| match node {
            DataDirEntry::File(inode) => inode.len().saturating_sub(inode.stored_len.load(Relaxed)),
            DataDirEntry::Directory => 0,
        };
        let unstored: u64 = self.files.lock().names.values().map(unstored).sum();
        self.cache.bytes.load(Relaxed).saturating_sub(unstored)
    }

    /// Starts prefetching the files that follow `name`.
    pub(crate) fn read_ahead(self: &Arc<Self>, name: &str) {
        let mut budget = MAX_PREFETCH_BYTES.min(self.cache_bytes.min(self.disk_limit()) / 4);
        let files = self.files.lock();
        let later = files.names.range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
        let in_same_dir = later.take_while(|(other, _)| file_group(other).dir == file_group(name).dir);
        let similar_files = in_same_dir.filter(|(other, _)| file_group(other) == file_group(name));

        for (other, entry) in similar_files.take(MAX_PREFETCH_FILES) {
            let DataDirEntry::File(inode) = entry else { continue };
            let Some(remaining) = budget.checked_sub(inode.len()) else { break };
            budget = remaining;

            // Smaller files are stored inline in the manifest, so they need no download.
            if inode.len() >= LIMITS.min_idle_tail_bytes && !inode.is_cached.swap(true, Relaxed) {
                let shared = self.clone();
                let inode = inode.clone();
                let other = other.clone();
                self.tasks.supervisor().spawn_blocking(&self.runtime, move || shared.prefetch(&inode, &other));
            }
        }
    }

    fn prefetch(self: &Arc<Self>, inode: &CachedInode, name: &str) {
        let mut slot = inode.local_copy.lock();
        // The reader may have loaded the file first, and that copy may already have been evicted.
        if inode.is_cached.load(Relaxed) {
            // Ignore errors. The reader gets the same error when it loads the file itself.
            let _ = self.load(inode, name, 0, &mut slot);
        }
        drop(slot);
        inode.close_if_unused();
        self.evict();
    }

    /// Evicts uploaded data, least recently used first, until the cache is within its limit.
    pub(crate) fn evict(&self) {
        let disk_limit = self.disk_limit();
        let limit = self.cache_bytes.min(disk_limit);
        if self.cache.bytes.load(Relaxed) <= limit {
            return;
        }

        let mut cached = Vec::new();
        for (name, entry) in &self.files.lock().names {
            if let DataDirEntry::File(inode) = entry
                && inode.is_cached.load(Relaxed)
            {
                cached.push((inode.used_at.load(Relaxed), name.clone(), inode.clone()));
            }
        }
        cached.sort_unstable_by_key(|(used_at, ..)| *used_at);

        // Files in active use may exceed the configured cache size, so that they are not downloaded repeatedly. They
        // are evicted only to stay within the disk limit.
        let recent_since = self.clock.monotonic().saturating_sub(IN_USE_WINDOW).as_micros() as u64;
        let mut busy_counts: HashMap<FileGroup<'_>, usize> = HashMap::new();
        let mut idle = Vec::new();
        let mut busy = Vec::new();
        for (used_at, name, inode) in cached.iter().rev() {
            let count = busy_counts.entry(file_group(name)).or_default();
            if *used_at >= recent_since && inode.was_used.load(Relaxed) && *count < MAX_FILES_IN_USE {
                *count += 1;
                busy.push((inode, *used_at));
            } else {
                idle.push((inode, *used_at));
            }
        }

        for (mut inodes, limit) in [(idle, limit), (busy, disk_limit)] {
            while self.cache.bytes.load(Relaxed) > limit
                && let Some((inode, used_at)) = inodes.pop()
            {
                // A file that was prefetched or read since the sort is among the most recently used.
                if inode.used_at.load(Relaxed) != used_at {
                    continue;
                }
                if let Err(error) = self.evict_file(inode) {
                    tracing::debug!(url = self.url, %error, "could not shrink a cached file");
                }
            }
        }
    }

    /// Evicts the part of a local copy that has already been uploaded.
    pub(crate) fn evict_file(&self, inode: &CachedInode) -> io::Result<()> {
        // A write holds this lock until it has updated the file's length.
        let Some(mut slot) = inode.local_copy.try_lock() else { return Ok(()) };
        if !inode.has_uploadable_name.load(Relaxed) {
            return Ok(());
        }
        let Some(copy) = slot.as_mut() else { return Ok(()) };

        if inode.is_fully_uploaded() {
            *slot = None;
            inode.is_cached.store(false, Relaxed);
            inode.was_used.store(false, Relaxed);
            return Ok(());
        }

        // A file that is appended to continuously is never fully uploaded, so replace its copy with one that holds only
        // the tail.
        let chunked = self.manifest.lock().files.get(&inode.id()).map_or(0, |file| file.chunked_len);
        if chunked > copy.start {
            let mut shorter = DiskCacheFile::create(&self.cache, chunked)?;
            shorter.fill_from(copy)?;
            shorter.close();
            *slot = Some(shorter);
        }
        Ok(())
    }
}
