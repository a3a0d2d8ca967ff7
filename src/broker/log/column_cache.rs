//! The column cache: files beside a log's segments, in which scans keep the columns that they have decoded.
//!
//! A *chunk* is a range of offsets with one or more files. This crate names, identifies, limits and removes the files.
//! Only the scan crate knows their contents.
//!
//! | module | contents |
//! |---|---|
//! | this one | the size limit that all logs of a broker share, and eviction ([`ColumnCache`]) |
//! | `names` | the file names |
//! | `log_chunks` | one log's chunks, which are removed together with their records |
//! | `unopened` | the chunks of the logs that the broker has not opened yet |
//! | `access` | a scan's access to them, and the identity of a chunk ([`CachedChunks`]) |
//!
//! Crash: the files are never synced, so a log removes all of them after an unclean shutdown.

mod access;
mod log_chunks;
pub(crate) mod names;
mod unopened;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

pub use self::access::{CachedChunks, ChunkFiles, ChunkIdentity};
pub(crate) use self::log_chunks::LogChunks;
use self::unopened::UnopenedLogs;
use crate::fs::SharedFs;

/// The cache takes at most the spare disk space divided by this value.
const SPARE_SPACE_DIVISOR: u64 = 4;

/// The size limit of a broker's column cache, and the logs that share it.
#[derive(Debug)]
pub struct ColumnCache {
    /// A failure of this file system only causes a miss, so it must not be one that reports disk failures.
    fs: SharedFs,
    configured_limit: AtomicU64,
    /// The configured limit, reduced to what the disk can spare.
    effective_limit: AtomicU64,
    /// The size of all files, including those that are being written.
    bytes: AtomicU64,
    /// Orders the uses of logs, and numbers the temporary files.
    counter: AtomicU64,
    /// The logs that have had a chunk.
    logs: Mutex<Vec<Weak<LogChunks>>>,
    unopened: UnopenedLogs,
}

impl ColumnCache {
    /// Creates the cache of the log directory `root`, if there is one. It stores nothing until it has a limit and knows the spare disk space.
    pub(crate) fn new(fs: SharedFs, root: Option<PathBuf>) -> Arc<ColumnCache> {
        let unopened = UnopenedLogs::new(root.filter(|_| fs.remote().is_none()));
        let (configured_limit, effective_limit, bytes, counter, logs) = Default::default();
        Arc::new(ColumnCache { fs, configured_limit, effective_limit, bytes, counter, logs, unopened })
    }

    /// Sets the size limit, which applies from the next measurement of the disk. Zero disables the cache. Returns
    /// whether the limit has changed.
    pub fn set_limit(&self, bytes: u64) -> bool {
        // A data directory in an object store would upload the files.
        let bytes = if self.fs.remote().is_some() { 0 } else { bytes };
        self.configured_limit.swap(bytes, Ordering::Relaxed) != bytes
    }

    /// Returns the size of the cache in bytes.
    pub fn size(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Evicts chunks until the cache fits its limit and its share of `spare_bytes`, the space that the disk would have
    /// above its reserve if the cache were empty.
    pub(crate) fn shrink_to_fit(&self, spare_bytes: u64) {
        let limit = self.configured_limit.load(Ordering::Relaxed).min(spare_bytes / SPARE_SPACE_DIVISOR);
        self.effective_limit.store(limit, Ordering::Relaxed);
        self.evict(limit, None);
    }

    /// Removes all chunks. Returns whether there were any.
    pub(crate) fn clear(self: &Arc<Self>) -> bool {
        self.find_unopened_logs();
        self.effective_limit.store(0, Ordering::Relaxed);
        self.evict(0, None)
    }

    fn is_disabled(&self) -> bool {
        self.configured_limit.load(Ordering::Relaxed) == 0
    }

    fn next_number(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn logs(&self) -> Vec<Arc<LogChunks>> {
        let mut logs = self.logs.lock();
        logs.retain(|log| log.strong_count() > 0);
        logs.iter().filter_map(Weak::upgrade).collect()
    }

    /// Returns whether `topic` could add `bytes`, if necessary at the expense of the other topics.
    fn has_room(&self, topic: &str, bytes: u64) -> bool {
        let limit = self.effective_limit.load(Ordering::Relaxed);
        let topic_size = || self.logs().iter().filter(|log| log.topic == topic).map(|log| log.size()).sum::<u64>();
        self.size() + bytes < limit || topic_size() + bytes < limit
    }

    /// Adds `bytes` to the size, or returns `false` if they do not fit. A topic never evicts its own chunks, because
    /// repeated scans would then miss every one of them.
    fn reserve(self: &Arc<Self>, topic: &str, bytes: u64) -> bool {
        self.find_unopened_logs();
        if !self.has_room(topic, bytes) {
            return false;
        }
        let limit = self.effective_limit.load(Ordering::Relaxed);
        self.evict(limit.saturating_sub(bytes), Some(topic));

        let add = |size: u64| Some(size + bytes).filter(|size| *size <= limit);
        self.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    fn release(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Removes chunks of the least recently used logs until at most `target` bytes remain. Returns whether it removed
    /// any.
    fn evict(&self, target: u64, kept_topic: Option<&str>) -> bool {
        if self.size() <= target {
            return false;
        }
        let mut logs = self.logs();
        logs.retain(|log| Some(log.topic.as_str()) != kept_topic);
        logs.sort_by_cached_key(|log| log.last_use());

        let mut has_evicted = false;
        for log in logs {
            while self.size() > target && log.evict_first() {
                has_evicted = true;
            }
        }
        has_evicted
    }
}
