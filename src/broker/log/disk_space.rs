//! Tracks the free space of a log directory, and the reserve that keeps a node running when its disk is full.
//!
//! ```text
//! free space               allowed writes
//! above the reserve        everything
//! up to the reserve        no produced records: the disk is full until free space exceeds 1.25 times the reserve
//! up to half the reserve   only metadata, internal topics and small files: no user records or segment copies
//! ```
//! Followers may use the upper half of the reserve, so that they can replicate what their leaders have already
//! appended.
//!
//! Other processes do not respect the reserve, so part of it is held in a placeholder file that counts as free space.
//! If a write that may use the whole reserve runs out of space, the file is halved and the write is retried.
//!
//! The [`ColumnCache`] also counts as free space, because each measurement shrinks it to a share of what remains.
//!
//! Crash: the reserve file's contents are irrelevant, and any length is valid.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use strandline_common::checksum::crc32c;

use super::column_cache::ColumnCache;
use super::fs::{OpenMode, SharedFs, VolumeSpace, preallocated_bytes};
use super::speculative_blocks::PreallocationEstimate;

/// The name of the placeholder file that holds part of the reserve.
pub const RESERVE_FILE: &str = ".disk-reserve";
/// The maximum size of the reserve file.
const MAX_RESERVE_FILE_BYTES: u64 = 4 << 20;
/// The maximum number of record bytes written between two free space measurements.
const MAX_UNMEASURED: u64 = 8 << 20;
/// The default reserve is capped at the volume's size divided by this value.
const DEFAULT_RESERVE_DIVISOR: u64 = 16;
/// The directory name prefixes of internal topics.
const INTERNAL_TOPIC_PREFIXES: [&str; 3] = ["__consumer_offsets-", "__transaction_state-", "__share_group_state-"];

/// The configured size of the reserve (`log.dir.reserve.bytes`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpaceReserve {
    /// The size in bytes.
    pub bytes: u64,
    /// Whether the size is the default, in which case it is reduced on small volumes.
    pub is_default: bool,
}

/// A free space measurement, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpaceMeasurement {
    /// The volume's free space, including the reserve file and the column cache.
    pub free: u64,
    /// The volume's size.
    pub total: u64,
    /// The effective reserve for this volume.
    pub reserve: u64,
}

/// Whether an operation may take space from the reserve file when the disk is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReserveUse {
    Allowed,
    Forbidden,
}

/// The free space tracker of one log directory.
#[derive(Debug)]
pub struct DiskSpace {
    fs: SharedFs,
    root: PathBuf,
    /// Whether part of the reserve is held in a file.
    has_reserve_file: bool,
    /// This lock also serializes measurements and changes to the reserve file.
    reserve: Mutex<DiskSpaceReserve>,
    last_measurement: Mutex<Option<DiskSpaceMeasurement>>,
    is_full: AtomicBool,
    /// Whether a write has failed for lack of space since the last call to [`DiskSpace::take_exhaustion`].
    was_exhausted: AtomicBool,
    /// Whether records may use the whole reserve, because they were acknowledged before a crash.
    is_restoring: AtomicBool,
    /// How many bytes of records may be written before the next measurement.
    bytes_until_measurement: AtomicI64,
    /// The bytes of records that were written since the last measurement.
    unmeasured_bytes: AtomicU64,
    preallocation: Mutex<PreallocationEstimate>,
    column_cache: Arc<ColumnCache>,
}

/// Returns whether an error means that the volume is full or the user's quota is exceeded.
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether a file contains user records or a copy of a segment. Such files may use only half of the reserve.
pub(crate) fn is_bulk(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_metadata =
        path.parent().is_some_and(|dir| dir.iter().rev().take(2).any(|component| component == "__cluster_metadata-0"));

    let dir_name = path.parent().and_then(Path::file_name).and_then(|name| name.to_str()).unwrap_or_default();
    let is_internal = |prefix: &&str| dir_name.strip_prefix(*prefix).is_some_and(|index| index.parse::<u32>().is_ok());
    let has_records = name.ends_with(".log") && !INTERNAL_TOPIC_PREFIXES.iter().any(is_internal);

    !is_metadata && (has_records || name.ends_with(".log.cleaned") || name.starts_with("object-store-cache."))
}

impl Drop for DiskSpace {
    fn drop(&mut self) {
        self.column_cache.close();
    }
}

impl DiskSpace {
    /// Creates a tracker for the log directory `root`, which does not have to exist yet.
    pub fn new(fs: SharedFs, root: PathBuf, reserve: DiskSpaceReserve, has_reserve_file: bool) -> DiskSpace {
        DiskSpace {
            column_cache: ColumnCache::new(fs.clone(), Some(root.clone())),
            fs,
            root,
            has_reserve_file,
            reserve: Mutex::new(reserve),
            last_measurement: Mutex::new(None),
            is_full: AtomicBool::new(false),
            was_exhausted: AtomicBool::new(false),
            is_restoring: AtomicBool::new(false),
            bytes_until_measurement: AtomicI64::new(0),
            unmeasured_bytes: AtomicU64::new(0),
            preallocation: Mutex::default(),
        }
    }

    /// Returns the result of the last measurement, without waiting for the disk.
    pub fn last_measured(&self) -> Option<DiskSpaceMeasurement> {
        *self.last_measurement.lock()
    }

    /// Returns the path of the log directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the column cache of the log directory.
    pub fn column_cache(&self) -> &Arc<ColumnCache> {
        &self.column_cache
    }

    /// Changes the reserve.
    pub fn set_reserve(&self, reserve: DiskSpaceReserve) {
        if std::mem::replace(&mut *self.reserve.lock(), reserve) != reserve {
            self.measure();
        }
    }

    /// Changes the size limit of the column cache, and evicts what exceeds it.
    pub fn set_column_cache_limit(&self, bytes: u64) {
        if self.column_cache.set_limit(bytes) {
            self.measure();
        }
    }

    /// Returns whether the disk was full at the last measurement or write.
    pub fn was_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Returns whether the disk is full. While the disk is full, each call measures again, so that writes resume as
    /// soon as space is freed.
    pub fn is_full(&self) -> bool {
        if self.was_full() {
            self.measure();
        }
        self.was_full()
    }

    /// Runs `restore`, during which records may use the whole reserve. A broker that cannot replay its journal cannot
    /// start, and so cannot delete any topic.
    pub fn while_restoring<T>(&self, restore: impl FnOnce() -> T) -> T {
        self.is_restoring.store(true, Ordering::Relaxed);
        let result = restore();
        self.is_restoring.store(false, Ordering::Relaxed);
        result
    }

    pub(crate) fn is_restoring(&self) -> bool {
        self.is_restoring.load(Ordering::Relaxed)
    }

    /// Returns whether a write has failed for lack of space since the last call.
    pub fn take_exhaustion(&self) -> bool {
        self.was_exhausted.swap(false, Ordering::Relaxed)
    }

    /// Measures the free space and updates whether the disk is full. Returns `None` if the file system does not report
    /// free space.
    pub fn measure(&self) -> Option<DiskSpaceMeasurement> {
        let configured = self.reserve.lock();
        let file_len = self.reserve_file_len();
        let space = self.fs.volume(&self.root).ok().filter(|volume| volume.total > 0).map(|volume| {
            let max_reserve = if configured.is_default { volume.total / DEFAULT_RESERVE_DIVISOR } else { u64::MAX };
            let reserve = configured.bytes.min(max_reserve);
            let reclaimable = file_len + self.column_cache.size() + self.preallocated(volume, reserve);
            let free = volume.usable.saturating_add(reclaimable);
            DiskSpaceMeasurement { free, total: volume.total, reserve }
        });
        let DiskSpaceMeasurement { free, reserve, .. } =
            space.unwrap_or(DiskSpaceMeasurement { free: u64::MAX, total: u64::MAX, reserve: configured.bytes });

        let was_full = self.was_full();
        // A full disk needs 25% more than the reserve to recover, so that its state does not flap.
        let limit = reserve.saturating_add(if was_full { reserve / 4 } else { 0 });
        self.column_cache.shrink_to_fit(free.saturating_sub(limit));

        let target_len = if self.has_reserve_file { MAX_RESERVE_FILE_BYTES.min(reserve / 4) } else { 0 };
        // Free space does not reflect quotas, so a full disk only recovers once a trial write of twice the reserve
        // file's size succeeds.
        let trial_len = if was_full { 2 * target_len } else { target_len };
        let is_full = free <= limit || self.grow_file(file_len, trial_len, target_len).is_err();
        self.is_full.store(is_full, Ordering::Relaxed);
        *self.last_measurement.lock() = space;

        // Measure more often as the free space approaches the next threshold.
        let until_next_limit = free.saturating_sub(if is_full { reserve / 2 } else { reserve });
        self.bytes_until_measurement.store((until_next_limit / 4).min(MAX_UNMEASURED).cast_signed(), Ordering::Relaxed);
        space
    }

    fn preallocated(&self, volume: VolumeSpace, reserve: u64) -> u64 {
        let written = self.unmeasured_bytes.swap(0, Ordering::Relaxed);
        if !volume.preallocates {
            return 0;
        }
        self.preallocation.lock().update(volume.usable, written, reserve, || preallocated_bytes(&self.root))
    }

    /// Accounts for `bytes` that are about to be written to a file for which [`is_bulk`] is true.
    ///
    /// # Errors
    /// Fails if the write would leave less than half of the reserve free.
    pub(crate) fn account_for_write(&self, bytes: u64) -> io::Result<()> {
        self.unmeasured_bytes.fetch_add(bytes, Ordering::Relaxed);
        if self.bytes_until_measurement.fetch_sub(bytes.cast_signed(), Ordering::Relaxed) >= bytes.cast_signed() {
            return Ok(());
        }
        if self.measure().is_some_and(|space| space.free < (space.reserve / 2).saturating_add(bytes)) {
            let message = "the disk is full, except for log.dir.reserve.bytes";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        self.bytes_until_measurement.fetch_sub(bytes.cast_signed(), Ordering::Relaxed);
        Ok(())
    }

    /// Runs an operation that needs space. If space runs out, empties the column cache and retries, and then marks the
    /// disk full. If allowed, halves the reserve file and retries until the operation succeeds or the file is empty.
    pub(crate) fn run_with_space<T>(
        &self,
        reserve_use: ReserveUse,
        mut work: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            match work() {
                Err(error) if is_out_of_space(&error) && self.column_cache.clear() => {}
                Err(error) if is_out_of_space(&error) => {
                    self.is_full.store(true, Ordering::Relaxed);
                    if !(reserve_use == ReserveUse::Allowed && self.halve_file()) {
                        self.was_exhausted.store(true, Ordering::Relaxed);
                        return Err(error);
                    }
                }
                done => return done,
            }
        }
    }

    /// Returns the size of the reserve file.
    fn reserve_file_len(&self) -> u64 {
        self.fs.stat(&self.root.join(RESERVE_FILE)).ok().flatten().map_or(0, |stat| stat.len)
    }

    /// Halves the reserve file. Returns whether any space was freed.
    fn halve_file(&self) -> bool {
        let _locked = self.reserve.lock();
        let file_len = self.reserve_file_len();
        let path = self.root.join(RESERVE_FILE);
        file_len > 0 && self.fs.open(&path, OpenMode::Create).and_then(|file| file.set_len(file_len / 2)).is_ok()
    }

    /// Extends the reserve file from its current size, `held`, to `end`, and then truncates it to `len`.
    ///
    /// # Errors
    /// Fails only when out of space. Other disk errors are left for real writes to detect.
    fn grow_file(&self, held: u64, end: u64, len: u64) -> io::Result<()> {
        if held >= end {
            return Ok(());
        }

        let grown = self.fs.open(&self.root.join(RESERVE_FILE), OpenMode::Create).and_then(|file| {
            // Write incompressible data, because zeros would take no space on a compressed volume.
            let block: Vec<u8> = (0..1u32 << 14).flat_map(|n| crc32c(&n.to_le_bytes()).to_le_bytes()).collect();
            let written = (held..end).step_by(block.len()).try_for_each(|position| {
                let count = usize::try_from(end - position).map_or(block.len(), |left| left.min(block.len()));
                file.write_at(position, &mut [IoSlice::new(&block[..count])])
            });
            file.set_len(if written.is_ok() { len } else { held }).and(written)
        });
        grown.or_else(|error| if is_out_of_space(&error) { Err(error) } else { Ok(()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::FileSystem;
    use crate::fs::memory::MemoryFs;

    #[test]
    fn only_user_records_and_segment_copies_are_bulk() {
        for (path, expected) in [
            ("/d/flights-0/00000000000000000000.log", true),
            ("/d/__consumer_offsets-7-0/00000000000000000000.log", true),
            ("/d/__consumer_offsets-7/00000000000000000000.log.cleaned", true),
            ("/d/__consumer_offsets-7/00000000000000000000.log", false),
            ("/d/__cluster_metadata-0/strandline/00000000000000000000.log", false),
            ("/d/flights-0/00000000000000000000.index", false),
        ] {
            assert_eq!(is_bulk(Path::new(path)), expected, "{path}");
        }
    }

    #[test]
    fn full_disk_recovers_only_well_above_the_reserve() {
        let fs = Arc::new(MemoryFs::new());
        fs.create_dir_all(Path::new("/d")).unwrap();
        let free = fs.volume(Path::new("/d")).unwrap().usable;
        let disk_space = DiskSpace::new(fs, "/d".into(), DiskSpaceReserve { bytes: u64::MAX, is_default: true }, false);
        assert_eq!(
            disk_space.measure(),
            Some(DiskSpaceMeasurement { free, total: free, reserve: free / DEFAULT_RESERVE_DIVISOR })
        );
        for (bytes, is_full) in [(free - 1, false), (free, true), (free - 1, true), (free / 2, false)] {
            disk_space.set_reserve(DiskSpaceReserve { bytes, is_default: false });
            assert_eq!(disk_space.was_full(), is_full, "with a reserve of {bytes} bytes");
        }
        assert!(
            disk_space.account_for_write(free / 2).is_ok() && disk_space.account_for_write(free - free / 8).is_err()
        );
    }
}
