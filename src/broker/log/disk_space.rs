//! The free space of a log dir, and the reserve that keeps a node working when its disk is full.
//!
//! ```text
//! free space            what may be written
//! above the reserve     everything
//! up to the reserve     the disk is full: no records of producers. It has room again at 1.25 times the reserve
//! up to half of it      no records at all, and no copies of segments: only metadata, internal topics and small files
//! ```
//! Followers may use the upper half, so that they can copy what their leaders have already appended.
//!
//! Other programs take no notice of the reserve. So a part of it is a file, which counts as free space. If a write that may
//! use the whole reserve finds no space, the file is halved, and the write is repeated.
//!
//! Crash: the file has no content that matters, and any length is valid.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::Mutex;

use super::fs::{OpenMode, SharedFs};

/// The name of the file that holds a part of the reserve.
pub const RESERVE_FILE: &str = ".disk-reserve";
/// The largest size of that file.
const MAX_RESERVE_FILE_BYTES: u64 = 4 << 20;
/// The free space is measured again after this many bytes of records at the latest.
const MAX_UNMEASURED: u64 = 8 << 20;
/// A default reserve is at most this part of the volume.
const DEFAULT_RESERVE_DIVISOR: u64 = 16;
/// The folders of the internal topics begin with these names.
const INTERNAL_TOPIC_PREFIXES: [&str; 3] = ["__consumer_offsets-", "__transaction_state-", "__share_group_state-"];

/// The configured size of the reserve (`log.dir.reserve.bytes`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpaceReserve {
    /// The number of bytes.
    pub bytes: u64,
    /// Whether it is the default, which is less on a small volume.
    pub is_default: bool,
}

/// The result of a measurement, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpaceMeasurement {
    /// The free space of the volume, with the file of the reserve.
    pub free: u64,
    /// The reserve on this volume.
    pub reserve: u64,
}

/// The free space of one log dir.
#[derive(Debug)]
pub struct DiskSpace {
    fs: SharedFs,
    root: PathBuf,
    /// Whether a part of the reserve is a file.
    has_file: bool,
    /// Also locked while the space is measured, or the file is changed.
    reserve: Mutex<DiskSpaceReserve>,
    measured: Mutex<Option<DiskSpaceMeasurement>>,
    is_full: AtomicBool,
    /// Whether the file system itself has refused a write since the last call of [`DiskSpace::take_exhaustion`].
    was_exhausted: AtomicBool,
    /// How many bytes of records may be written before the next measurement.
    unmeasured: AtomicI64,
}

/// Returns whether an error means that the volume, or the user's quota of it, is used up.
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether a file has the records of users or is a copy of a segment, and so may not use the whole reserve.
pub(crate) fn is_bulk(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_metadata =
        path.parent().is_some_and(|dir| dir.iter().rev().take(2).any(|component| component == "__cluster_metadata-0"));
    let dir_name = path.parent().and_then(Path::file_name).and_then(|name| name.to_str()).unwrap_or_default();
    let is_internal = |prefix: &&str| dir_name.strip_prefix(*prefix).is_some_and(|index| index.parse::<u32>().is_ok());
    let has_records = name.ends_with(".log") && !INTERNAL_TOPIC_PREFIXES.iter().any(is_internal);
    !is_metadata && (has_records || name.ends_with(".log.cleaned") || name.starts_with("object-store-cache."))
}

impl DiskSpace {
    /// Creates the room of the log dir `root`, which need not exist yet.
    pub fn new(fs: SharedFs, root: PathBuf, reserve: DiskSpaceReserve, has_file: bool) -> DiskSpace {
        let (measured, is_full, was_exhausted, unmeasured) = Default::default();
        DiskSpace { fs, root, has_file, reserve: Mutex::new(reserve), measured, is_full, was_exhausted, unmeasured }
    }

    /// Returns the result of the last measurement, without waiting for the disk.
    pub fn last_measured(&self) -> Option<DiskSpaceMeasurement> {
        *self.measured.lock()
    }

    /// Returns the log dir.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Changes the reserve.
    pub fn set_reserve(&self, reserve: DiskSpaceReserve) {
        if std::mem::replace(&mut *self.reserve.lock(), reserve) != reserve {
            self.measure();
        }
    }

    /// Returns whether the disk was full at the last measurement or write.
    pub fn was_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Returns whether the disk is full. If it was, this measures again, so that writing resumes at once.
    pub fn is_full(&self) -> bool {
        if self.was_full() {
            self.measure();
        }
        self.was_full()
    }

    /// Returns whether the file system has refused a write since the last call.
    pub fn take_exhaustion(&self) -> bool {
        self.was_exhausted.swap(false, Ordering::Relaxed)
    }

    /// Measures the free space, and decides whether the disk is full. Returns `None` if the file system does not report it.
    pub fn measure(&self) -> Option<DiskSpaceMeasurement> {
        let configured = self.reserve.lock();
        let held = self.reserve_file_len();
        let space = self.fs.volume(&self.root).ok().filter(|volume| volume.total > 0).map(|volume| {
            let max_reserve = if configured.is_default { volume.total / DEFAULT_RESERVE_DIVISOR } else { u64::MAX };
            DiskSpaceMeasurement {
                free: volume.usable.saturating_add(held),
                reserve: configured.bytes.min(max_reserve),
            }
        });
        let DiskSpaceMeasurement { free, reserve } =
            space.unwrap_or(DiskSpaceMeasurement { free: u64::MAX, reserve: configured.bytes });
        let was_full = self.was_full();
        let limit = reserve.saturating_add(if was_full { reserve / 4 } else { 0 });
        let len = if self.has_file { MAX_RESERVE_FILE_BYTES.min(reserve / 4) } else { 0 };
        // A quota does not show in the free space. So a full disk must prove that it takes more than the file.
        let is_full = free <= limit || self.grow_file(held, if was_full { 2 * len } else { len }, len).is_err();
        self.is_full.store(is_full, Ordering::Relaxed);
        *self.measured.lock() = space;
        let until_next_limit = free.saturating_sub(if is_full { reserve / 2 } else { reserve });
        self.unmeasured.store((until_next_limit / 4).min(MAX_UNMEASURED).cast_signed(), Ordering::Relaxed);
        space
    }

    /// Counts bytes that are about to be written to a file for which [`is_bulk`] is true.
    ///
    /// # Errors
    /// They would leave less than half of the reserve.
    pub(crate) fn admit(&self, bytes: u64) -> io::Result<()> {
        if self.unmeasured.fetch_sub(bytes.cast_signed(), Ordering::Relaxed) >= bytes.cast_signed() {
            return Ok(());
        }
        if self.measure().is_some_and(|space| space.free < (space.reserve / 2).saturating_add(bytes)) {
            let sentence = "the disk is full, except for log.dir.reserve.bytes";
            return Err(io::Error::new(io::ErrorKind::StorageFull, sentence));
        }
        self.unmeasured.fetch_sub(bytes.cast_signed(), Ordering::Relaxed);
        Ok(())
    }

    /// Runs an operation that needs space. If it finds none, the disk is full, and with `may_use_reserve` it is repeated as
    /// long as the file of the reserve can give some.
    pub(crate) fn provide<T>(&self, may_use_reserve: bool, mut work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            match work() {
                Err(error) if is_out_of_space(&error) => {
                    self.is_full.store(true, Ordering::Relaxed);
                    if !(may_use_reserve && self.halve_file()) {
                        self.was_exhausted.store(true, Ordering::Relaxed);
                        return Err(error);
                    }
                }
                done => return done,
            }
        }
    }

    /// Returns the length of the file.
    fn reserve_file_len(&self) -> u64 {
        self.fs.stat(&self.root.join(RESERVE_FILE)).ok().flatten().map_or(0, |stat| stat.len)
    }

    /// Frees half of the file. Returns whether it had any bytes.
    fn halve_file(&self) -> bool {
        let _locked = self.reserve.lock();
        let (held, path) = (self.reserve_file_len(), self.root.join(RESERVE_FILE));
        held > 0 && self.fs.open(&path, OpenMode::Create).and_then(|file| file.set_len(held / 2)).is_ok()
    }

    /// Writes the file from its length `reserve_file_len` up to `end`, and leaves `len` bytes of it.
    ///
    /// # Errors
    /// Only a lack of space. Other failures of the disk are noticed by the writes that matter.
    fn grow_file(&self, held: u64, end: u64, len: u64) -> io::Result<()> {
        if held >= end {
            return Ok(());
        }
        let grown = self.fs.open(&self.root.join(RESERVE_FILE), OpenMode::Create).and_then(|file| {
            // Zeros would take no space on a volume that compresses.
            let block: Vec<u8> = (0..1u32 << 14).flat_map(|n| crc32c::crc32c(&n.to_le_bytes()).to_le_bytes()).collect();
            let written = (held..end).step_by(block.len()).try_for_each(|at| {
                let count = usize::try_from(end - at).map_or(block.len(), |left| left.min(block.len()));
                file.write_at(at, &mut [IoSlice::new(&block[..count])])
            });
            file.set_len(if written.is_ok() { len } else { held }).and(written)
        });
        grown.or_else(|error| if is_out_of_space(&error) { Err(error) } else { Ok(()) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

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
        assert_eq!(disk_space.measure(), Some(DiskSpaceMeasurement { free, reserve: free / DEFAULT_RESERVE_DIVISOR }));
        for (bytes, is_full) in [(free - 1, false), (free, true), (free - 1, true), (free / 2, false)] {
            disk_space.set_reserve(DiskSpaceReserve { bytes, is_default: false });
            assert_eq!(disk_space.was_full(), is_full, "with a reserve of {bytes} bytes");
        }
        assert!(disk_space.admit(free / 2).is_ok() && disk_space.admit(free - free / 8).is_err());
    }
}
