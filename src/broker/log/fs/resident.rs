//! Limits how much mapped segments add to the process's resident set size (RSS).
//!
//! A page that was read through a memory map stays mapped, and counts toward RSS even though it belongs to the page
//! cache. This module queues the ranges that readers have released, and unmaps the oldest ranges when their total
//! exceeds a limit. The pages stay in the page cache, and the next reader faults them in again.
#![cfg(unix)]

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use memmap2::{MmapRaw, UncheckedAdvice};
use parking_lot::Mutex;

/// The maximum number of released bytes that stay mapped.
const MAX_RESIDENT_BYTES: usize = 64 << 20;
/// When [`MAX_RESIDENT_BYTES`] is exceeded, ranges are unmapped until this many bytes remain.
const TARGET_RESIDENT_BYTES: usize = 32 << 20;
/// The granularity of ranges: a multiple of every page size, and what Linux maps on one page fault.
const BLOCK: usize = 64 << 10;

/// The process-wide queue of released ranges that may still be mapped.
static RANGES: Mutex<ResidentMmapRanges> = Mutex::new(ResidentMmapRanges { queue: VecDeque::new(), bytes: 0 });

#[derive(Debug, Default)]
struct ResidentMmapRanges {
    /// Ordered from oldest to newest.
    queue: VecDeque<ResidentMmapRange>,
    bytes: usize,
}

#[derive(Debug)]
struct ResidentMmapRange {
    map: Weak<MmapRaw>,
    start: usize,
    end: usize,
}

impl ResidentMmapRange {
    /// Merges `other` into this range if they overlap or are adjacent in the same map. Returns whether they were
    /// merged.
    fn join(&mut self, other: &ResidentMmapRange) -> bool {
        let joins = Weak::ptr_eq(&self.map, &other.map) && other.start <= self.end && self.start <= other.end;
        if joins {
            self.start = self.start.min(other.start);
            self.end = self.end.max(other.end);
        }
        joins
    }
}

/// Records that a reader has released `start..start + len`.
pub(super) fn release_range(map: &Arc<MmapRaw>, start: usize, len: usize) {
    // Only count blocks that the reader has read to the end. Otherwise, every small batch would cost a queue entry and
    // a system call, and would unmap the page that the next fetch needs.
    let end = (start + len) / BLOCK * BLOCK;
    let start = start / BLOCK * BLOCK;
    let len = end - start;
    if len == 0 {
        return;
    }

    // Use `try_lock`, because a process forked while another thread held the lock would deadlock.
    let Some(mut ranges) = RANGES.try_lock() else { return unmap(map, start, len) };
    ranges.add(ResidentMmapRange { map: Arc::downgrade(map), start, end: start + len });
    let due = ranges.take_due();
    drop(ranges);

    for ResidentMmapRange { map, start, end } in due {
        if let Some(map) = map.upgrade() {
            unmap(&map, start, end - start);
        }
    }
}

impl ResidentMmapRanges {
    fn add(&mut self, range: ResidentMmapRange) {
        if let Some(last) = self.queue.back_mut() {
            let before = last.end - last.start;
            if last.join(&range) {
                self.bytes += last.end - last.start - before;
                return;
            }
        }
        self.bytes += range.end - range.start;
        self.queue.push_back(range);
    }

    /// Removes and returns the oldest ranges if there are more than [`MAX_RESIDENT_BYTES`] bytes.
    fn take_due(&mut self) -> Vec<ResidentMmapRange> {
        let mut due = Vec::new();
        if self.bytes <= MAX_RESIDENT_BYTES {
            return due;
        }
        while self.bytes > TARGET_RESIDENT_BYTES
            && let Some(range) = self.queue.pop_front()
        {
            self.bytes -= range.end - range.start;
            due.push(range);
        }
        due
    }
}

#[allow(unsafe_code)]
fn unmap(map: &MmapRaw, start: usize, len: usize) {
    // SAFETY: this is a read-only, shared file mapping, so dropped pages are faulted back in from the page cache with
    // the same contents, even for readers that still hold slices. The range is within the map, because it comes from a
    // slice.
    let done = unsafe { map.unchecked_advise_range(UncheckedAdvice::DontNeed, start, len) };
    if let Err(error) = done {
        tracing::debug!(%error, "could not unmap pages of a segment");
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::super::MappedFile;
    use super::super::map::ReadOnlyMmap;
    use super::*;

    /// Returns the resident size of a file's mapping, according to `/proc/self/smaps`.
    fn resident(path: &std::path::Path) -> usize {
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut lines = maps.lines().skip_while(|line| !line.ends_with(path.to_str().unwrap()));
        let line = lines.find(|line| line.starts_with("Rss:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() << 10
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
    #[allow(unsafe_code)]
    fn pages_are_unmapped_after_their_readers_are_done() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let piece: Vec<u8> = (0..1 << 20).map(|at| (at % 251) as u8).collect();
        let pieces = 160;
        (0..pieces).for_each(|_| file.write_all(&piece).unwrap());
        let map = ReadOnlyMmap::new(file.as_file(), (pieces * piece.len()) as u64).unwrap();
        // SAFETY: these bytes are written, and do not change while the slice is in use.
        let held = unsafe { map.slice(0, piece.len()) }.unwrap();
        for at in 0..pieces {
            // SAFETY: these bytes are written, and do not change while the slice is in use.
            assert_eq!(unsafe { map.slice((at * piece.len()) as u64, piece.len()) }.unwrap(), piece);
        }
        let resident = resident(file.path());
        assert!(resident <= MAX_RESIDENT_BYTES + (4 << 20), "{resident} bytes of the map are resident");
        assert_eq!(held, piece, "a slice that is held outlives that");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
    #[allow(unsafe_code)]
    fn sparse_slice_through_fs_wrappers_unmaps_nothing() {
        use crate::fs::{OpenMode, RealFs, faulty::DiskFaults, watched::ErrorReportingFs};
        let file = tempfile::NamedTempFile::new().unwrap();
        let len = 2 * MAX_RESIDENT_BYTES;
        file.as_file().set_len(len as u64).unwrap();
        let fs = ErrorReportingFs::wrap(DiskFaults::default().wrap(RealFs::shared()), |_, error| panic!("{error}"));
        let map = fs.open(file.path(), OpenMode::Read).unwrap().map(len as u64).unwrap();
        // SAFETY: these bytes are written, and do not change while the slice is in use.
        assert_eq!(unsafe { map.sparse_slice(0, len) }.unwrap()[0], 0);
        assert!(resident(file.path()) > 0);
    }

    #[test]
    fn adjacent_ranges_are_merged() {
        let mut ranges = ResidentMmapRanges::default();
        let range = |start, end| ResidentMmapRange { map: Weak::new(), start, end };
        [range(0, 10), range(10, 20), range(5, 12), range(40, 50)].into_iter().for_each(|range| ranges.add(range));
        assert_eq!((ranges.queue.len(), ranges.bytes), (2, 30));
    }
}
