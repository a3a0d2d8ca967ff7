//! Which files are loaded in advance, and which copies are dropped.
//!
//! Segments and their indexes are named by their offsets, so the files that follow one in its folder and have its suffix are
//! those that a reader needs next.

use std::collections::HashMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::bucket::Shared;
use crate::cache::Inode;
use crate::files::Node;
use crate::plan::LIMITS;

/// How many files and bytes are loaded in advance at most.
const AHEAD: (usize, u64) = (32, 128 << 20);
/// Of each kind in a folder, this many files stay if they were used within this time: one for the writer, one for a reader.
/// Otherwise a cache that is too small for them would load a segment for each request.
const IN_USE: (usize, Duration) = (2, Duration::from_secs(10));

/// Returns the folder and the suffix of a name.
fn kind(name: &str) -> (&str, &str) {
    let (folder, file) = name.rsplit_once('/').unwrap_or(("", name));
    (folder, file.split_once('.').map_or("", |(_, suffix)| suffix))
}

impl Shared {
    /// Returns how many bytes the copies may have: `bucket.cache.bytes`, or half of the space that the disk has for them.
    fn cache_limit(&self) -> u64 {
        let usable = self.cache.fs.volume(&self.cache.dir).map_or(u64::MAX, |volume| volume.usable);
        self.cache_bytes.min(usable.saturating_add(self.cache.bytes.load(Relaxed)) / 2)
    }

    /// Begins to load the files that follow `name`.
    pub(crate) fn read_ahead(self: &Arc<Self>, name: &str) {
        let mut room = AHEAD.1.min(self.cache_limit() / 4);
        let files = self.files.lock();
        let later = files.names.range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
        let in_folder = later.take_while(|(other, _)| kind(other).0 == kind(name).0);
        for (other, node) in in_folder.filter(|(other, _)| kind(other) == kind(name)).take(AHEAD.0) {
            let Node::File(inode) = node else { continue };
            let Some(left) = room.checked_sub(inode.len()) else { break };
            room = left;
            // The table has the bytes of a smaller file.
            if inode.len() >= LIMITS.resting_tail && !inode.is_cached.swap(true, Relaxed) {
                let (shared, inode, other) = (self.clone(), inode.clone(), other.clone());
                self.runtime.spawn_blocking(move || shared.load_in_advance(&inode, &other));
            }
        }
    }

    fn load_in_advance(self: &Arc<Self>, inode: &Inode, name: &str) {
        let mut slot = inode.copy.lock();
        // The reader may have been faster, and its copy may have been dropped since.
        if inode.is_cached.load(Relaxed) {
            // The reader gets the error when it needs the file.
            let _ = self.load(inode, name, &mut slot);
        }
        drop(slot);
        inode.close_if_unused();
        self.evict();
    }

    /// Drops the least recently used copies of stored files, while the cache is above its limit.
    pub(crate) fn evict(&self) {
        let limit = self.cache_limit();
        if self.cache.bytes.load(Relaxed) <= limit {
            return;
        }
        let mut cached = Vec::new();
        for (name, node) in &self.files.lock().names {
            match node {
                Node::File(inode) if inode.is_cached.load(Relaxed) => {
                    cached.push((inode.used_at.load(Relaxed), name.clone(), inode.clone()));
                }
                _ => {}
            }
        }
        cached.sort_unstable_by_key(|(used_at, ..)| *used_at);
        let recent = self.clock.monotonic().saturating_sub(IN_USE.1).as_micros() as u64;
        let mut in_use: HashMap<(&str, &str), usize> = HashMap::new();
        let mut droppable = Vec::new();
        for (used_at, name, inode) in cached.iter().rev() {
            let count = in_use.entry(kind(name)).or_default();
            if *used_at >= recent && inode.was_used.load(Relaxed) && *count < IN_USE.0 {
                *count += 1;
            } else {
                droppable.push(inode);
            }
        }
        while self.cache.bytes.load(Relaxed) > limit
            && let Some(inode) = droppable.pop()
        {
            // A write has this lock until it has changed the length.
            if let Some(mut slot) = inode.copy.try_lock()
                && inode.has_stored_name.load(Relaxed)
                && inode.is_stored()
                && slot.take().is_some()
            {
                inode.is_cached.store(false, Relaxed);
                inode.was_used.store(false, Relaxed);
            }
        }
    }
}
