//! Which files are loaded in advance, and which copies are dropped.
//!
//! Segments and their indexes are named by their offsets, so the files that follow one in its folder and have its suffix are
//! those that a reader needs next.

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

/// How many files and bytes are loaded in advance at most.
const PREFETCH_LIMITS: (usize, u64) = (32, 128 << 20);
/// Of each kind in a folder, this many files stay if they were used within this time: one for the writer, one for a reader.
/// Otherwise a cache that is too small for them would load a segment for each request. They are still evicted to keep
/// the disk from filling.
const IN_USE: (usize, Duration) = (2, Duration::from_secs(10));
/// With less space than this, reads copy their bytes: a mapped slice would keep an evicted file on the disk.
const SMALL_DISK: u64 = 1 << 30;

/// Returns the folder and the suffix of a name.
fn dir_and_suffix(name: &str) -> (&str, &str) {
    let (dir, file) = name.rsplit_once('/').unwrap_or(("", name));
    (dir, file.split_once('.').map_or("", |(_, suffix)| suffix))
}

impl ObjectStoreFsState {
    /// Returns half of the space that the disk has for the copies.
    fn disk_limit(&self) -> u64 {
        let usable = self.cache.fs.volume(&self.cache.dir).map_or(u64::MAX, |volume| volume.usable);
        let space = usable.saturating_add(self.cache.bytes.load(Relaxed));
        self.cache.is_disk_small.store(space < SMALL_DISK, Relaxed);
        space / 2
    }

    /// Returns about how many cached bytes the store also has.
    pub(crate) fn evictable_bytes(&self) -> u64 {
        let unstored = |node: &DataDirEntry| match node {
            DataDirEntry::File(inode) => inode.len().saturating_sub(inode.stored_len.load(Relaxed)),
            DataDirEntry::Folder => 0,
        };
        let unstored: u64 = self.files.lock().names.values().map(unstored).sum();
        self.cache.bytes.load(Relaxed).saturating_sub(unstored)
    }

    /// Begins to load the files that follow `name`.
    pub(crate) fn read_ahead(self: &Arc<Self>, name: &str) {
        let mut budget = PREFETCH_LIMITS.1.min(self.cache_bytes.min(self.disk_limit()) / 4);
        let files = self.files.lock();
        let later = files.names.range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
        let in_same_dir = later.take_while(|(other, _)| dir_and_suffix(other).0 == dir_and_suffix(name).0);
        for (other, node) in
            in_same_dir.filter(|(other, _)| dir_and_suffix(other) == dir_and_suffix(name)).take(PREFETCH_LIMITS.0)
        {
            let DataDirEntry::File(inode) = node else { continue };
            let Some(left) = budget.checked_sub(inode.len()) else { break };
            budget = left;
            // The table has the bytes of a smaller file.
            if inode.len() >= LIMITS.resting_tail && !inode.is_cached.swap(true, Relaxed) {
                let (shared, inode, other) = (self.clone(), inode.clone(), other.clone());
                self.tasks.supervisor().spawn_blocking(&self.runtime, move || shared.prefetch(&inode, &other));
            }
        }
    }

    fn prefetch(self: &Arc<Self>, inode: &CachedInode, name: &str) {
        let mut slot = inode.copy.lock();
        // The reader may have been faster, and its copy may have been dropped since.
        if inode.is_cached.load(Relaxed) {
            // The reader gets the error when it needs the file.
            let _ = self.load(inode, name, 0, &mut slot);
        }
        drop(slot);
        inode.close_if_unused();
        self.evict();
    }

    /// Drops the least recently used copies of stored files, while the cache is above its limit.
    pub(crate) fn evict(&self) {
        let disk_limit = self.disk_limit();
        let limit = self.cache_bytes.min(disk_limit);
        if self.cache.bytes.load(Relaxed) <= limit {
            return;
        }
        let mut cached = Vec::new();
        for (name, node) in &self.files.lock().names {
            match node {
                DataDirEntry::File(inode) if inode.is_cached.load(Relaxed) => {
                    cached.push((inode.used_at.load(Relaxed), name.clone(), inode.clone()));
                }
                _ => {}
            }
        }
        cached.sort_unstable_by_key(|(used_at, ..)| *used_at);
        let recent = self.clock.monotonic().saturating_sub(IN_USE.1).as_micros() as u64;
        let mut in_use: HashMap<(&str, &str), usize> = HashMap::new();
        let mut idle = Vec::new();
        let mut busy = Vec::new();
        for (used_at, name, inode) in cached.iter().rev() {
            let count = in_use.entry(dir_and_suffix(name)).or_default();
            if *used_at >= recent && inode.was_used.load(Relaxed) && *count < IN_USE.0 {
                *count += 1;
                busy.push(inode);
            } else {
                idle.push(inode);
            }
        }
        for (mut inodes, limit) in [(idle, limit), (busy, disk_limit)] {
            while self.cache.bytes.load(Relaxed) > limit
                && let Some(inode) = inodes.pop()
            {
                if let Err(error) = self.evict_file(inode) {
                    tracing::debug!(url = self.url, %error, "could not shrink a cached file");
                }
            }
        }
    }

    /// Drops the bytes of a copy that the store also has.
    pub(crate) fn evict_file(&self, inode: &CachedInode) -> io::Result<()> {
        // A write holds this lock until it has changed the length.
        let Some(mut slot) = inode.copy.try_lock() else { return Ok(()) };
        let Some(copy) = slot.as_mut().filter(|_| inode.has_stored_name.load(Relaxed)) else { return Ok(()) };
        if inode.is_stored() {
            *slot = None;
            inode.is_cached.store(false, Relaxed);
            inode.was_used.store(false, Relaxed);
            return Ok(());
        }
        // Under continuous appends a file is never completely stored, so its end moves to a new copy.
        let chunked = self.table.lock().files.get(&inode.id()).map_or(0, |file| file.chunked);
        if chunked > copy.start {
            let mut shorter = DiskCacheFile::create(&self.cache, chunked)?;
            shorter.fill_from(copy)?;
            shorter.close();
            *slot = Some(shorter);
        }
        Ok(())
    }
}
