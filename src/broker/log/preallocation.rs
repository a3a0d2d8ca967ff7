//! Preallocates segment files, so that a high-throughput log does not stall on block allocation.
//!
//! As a file grows, the file system searches for free blocks, reading its allocation maps from a disk that is busy
//! writing records. Appends to the file stall during that search: for up to 0.4 s on ext4 at 150 MB/s. When a log fills
//! half a segment within a minute, the next segment's file is therefore preallocated in the background. A segment that
//! started without such a file is preallocated in one call if its first sixteenth fills at that rate. Slower logs
//! preallocate nothing, and a log that slows down releases its preallocated space.
//!
//! Crash: the preallocated file's name ends in `.tmp`, so it is removed when the log is opened. A segment's unused
//! space is released when the segment is closed before it is full, even if that only happens after a crash.

use std::path::PathBuf;

use strandline_common::ids::Timestamp;

use super::error::StorageError;
use super::fs::remove_if_exists;
use super::log::Log;
use super::segment::Segment;

/// The name of the preallocated file for the next segment.
const NAME: &str = "next-segment.tmp";
/// The minimum segment size for which preallocation is worthwhile.
const MIN_SEGMENT_BYTES: u64 = 64 << 20;
/// A log is fast if it fills half of a segment within this time.
const FAST_MS: i64 = 60_000;

/// The active segment is preallocated once it reaches its maximum size divided by this value.
const THRESHOLD_DIVISOR: u64 = 16;

impl Log {
    /// Preallocates the rest of the active segment if the append at position `start` reached the size threshold quickly
    /// enough.
    ///
    /// This runs inline because the call blocks appends to the file anyway, and a background thread might outlive the
    /// segment.
    pub(super) fn reserve_active_segment(&self, start: u64, now: Timestamp) {
        let segment = self.active_segment();
        let limit = self.config.segment_bytes;
        let is_filled =
            limit >= MIN_SEGMENT_BYTES && (start + 1..=segment.size()).contains(&(limit / THRESHOLD_DIVISOR));
        if is_filled && now.saturating_sub(self.active.created_at) < 2 * FAST_MS / THRESHOLD_DIVISOR as i64 {
            segment.reserve(limit);
        }
    }

    /// Preallocates the next segment if the active segment is filling quickly.
    pub(super) fn reserve_next_segment(&mut self, now: Timestamp) {
        let size = self.active_segment().size();
        let limit = self.config.segment_bytes;
        let is_half_full = limit >= MIN_SEGMENT_BYTES && size >= limit / 2;
        if is_half_full && !self.active.has_reserved_next && now.saturating_sub(self.active.created_at) < FAST_MS {
            self.active.has_reserved_next = true;
            self.file_cache.fs().reserve(&self.reserved_file(), limit);
        }
    }

    /// Releases preallocated space if the log has slowed down, judging by the age of the active segment at `now`.
    ///
    /// # Errors
    /// The segment cannot be truncated to its size.
    pub fn release_preallocation(&mut self, now: Timestamp) -> Result<(), StorageError> {
        let is_fast = now.saturating_sub(self.active.created_at) < 2 * FAST_MS;
        if is_fast || self.is_closed || self.has_failed || self.file_cache.fs().remote().is_some() {
            return Ok(());
        }

        self.free_reserved_file();
        self.active.has_reserved_next = false;
        let segment = self.active_segment();
        segment.release_preallocation().map_err(StorageError::io("releasing the unused space of", &segment.path()))
    }

    /// Uses the preallocated file, if it is ready, for a new segment that has no file yet.
    pub(super) fn use_reserved_file(&self, segment: &Segment) {
        if self.active.has_reserved_next && self.file_cache.fs().rename(&self.reserved_file(), &segment.path()).is_ok()
        {
            segment.mark_preallocated();
        }
    }

    /// Removes the preallocated file. If this fails, the file is removed when the log is next opened.
    pub(super) fn free_reserved_file(&self) {
        if self.active.has_reserved_next {
            let _ = remove_if_exists(self.file_cache.fs().as_ref(), &self.reserved_file());
        }
    }

    fn reserved_file(&self) -> PathBuf {
        self.dir.join(NAME)
    }
}

#[cfg(all(test, target_os = "linux", not(feature = "portable")))]
mod tests {
    use std::os::unix::fs::MetadataExt;
    use std::path::Path;
    use std::time::Duration;

    use strandline_common::clock::SystemClock;

    use super::*;
    use crate::fs::RealFs;
    use crate::fs::faulty::DiskFaults;
    use crate::fs::watched::ErrorReportingFs;
    use crate::tests::{NOW, all, batch, options};
    use crate::{LogConfig, LogOptions};

    /// Returns the disk space allocated to a file.
    fn space(path: &Path) -> u64 {
        std::fs::metadata(path).map_or(0, |data| data.blocks() * 512)
    }

    #[test]
    fn only_a_fast_first_segment_is_preallocated_until_close() {
        for (ms_for_a_batch, is_fast) in [(1, true), (2_000, false)] {
            let dir = tempfile::tempdir().unwrap();
            let config = LogConfig { segment_bytes: MIN_SEGMENT_BYTES, ..LogConfig::default() };
            let fs = ErrorReportingFs::wrap(DiskFaults::default().wrap(RealFs::shared()), |_, error| panic!("{error}"));
            let (mut log, _) = Log::open(options(&fs, dir.path().join("flights-0").to_str().unwrap(), config)).unwrap();
            let value = "x".repeat(1_000_000);
            let active = log.active_segment().path();
            for n in 0..6 {
                assert!(n > 4 || space(&active) < 8 << 20, "reserved after {n} MB");
                log.append_as_leader(batch(&[&value]), 0, NOW + n * ms_for_a_batch).unwrap();
            }
            let is_ext4 = rustix::fs::statfs(dir.path()).unwrap().f_type == 0xEF53;
            assert_eq!(space(&active) >= MIN_SEGMENT_BYTES, is_fast && is_ext4);
            assert_eq!((std::fs::metadata(&active).unwrap().len(), all(&log).len()), (log.size(), 6));
            log.close().unwrap();
            assert!(space(&active) < 8 << 20, "{}", space(&active));
        }
    }

    #[test]
    fn fast_log_rolls_into_a_preallocated_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("flights-0");
        let config = LogConfig { segment_bytes: MIN_SEGMENT_BYTES, ..LogConfig::default() };
        // Brokers started from Python use this wrapper.
        let fs = DiskFaults::default().wrap(RealFs::shared());
        let options = options(&fs, path.to_str().unwrap(), config);
        let progress = fs.progress();
        let (mut log, _) = Log::open(options.clone()).unwrap();
        let value = "x".repeat((1 << 20) - 1000);
        let reserved = path.join(NAME);
        for n in 0..70 {
            log.append_as_leader(batch(&[&value]), 0, NOW + n).unwrap();
            assert!(n > 30 || !reserved.exists(), "reserved after {n} MiB");
            let clock = SystemClock::shared();
            let began = clock.monotonic();
            while n == 40 && !(reserved.exists() && fs.progress() > progress) {
                assert!(clock.monotonic() - began < Duration::from_secs(20), "no file was reserved or written");
                std::thread::yield_now();
            }
        }
        let active = log.active_segment().path();
        assert_eq!((log.segment_count(), reserved.exists()), (2, false));
        assert!(space(&active) >= MIN_SEGMENT_BYTES, "{}", space(&active));
        // Rolling did not block to release the first segment's unused space.
        let is_ext4 = rustix::fs::statfs(dir.path()).unwrap().f_type == 0xEF53;
        assert!(!is_ext4 || space(&log.segments[0].path()) >= MIN_SEGMENT_BYTES);

        // A killed broker leaves the space allocated. The next broker releases it when it closes the log.
        drop(log);
        let (mut log, report) = Log::open(options.clone()).unwrap();
        assert_eq!((report.is_clean(), log.log_end_offset()), (true, 70));
        log.close().unwrap();
        assert!(space(&active) < 16 << 20, "{}", space(&active));
        assert_eq!(all(&Log::open(LogOptions { was_clean: true, ..options }).unwrap().0).len(), 70);
    }
}
