//! The system calls behind prefetching: probing the page cache, and loading a range into it (Linux only).
#![cfg(all(target_os = "linux", not(feature = "portable")))]

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};

use memmap2::MmapRaw;
use rustix::fs::{Advice, fadvise};

/// Linux truncates each hint to the device's largest request or its read-ahead, which can be this small.
const MIN_HINT_BYTES: usize = 128 << 10;

/// Requests `bytes` from the disk, and waits until the last of them has arrived.
pub(super) fn load(file: &File, bytes: Range<u64>) -> io::Result<()> {
    // Each hint extends to the end, so that requests are as large as the device allows. Linux skips the pages that an
    // earlier hint has requested.
    for start in bytes.clone().step_by(MIN_HINT_BYTES) {
        fadvise(file, start, NonZeroU64::new(bytes.end - start), Advice::WillNeed)?;
    }

    // A read reports a bad sector as an error, where an access to the map would raise SIGBUS.
    file.read_at(&mut [0], bytes.end.saturating_sub(1)).map(drop)
}

/// Returns whether this process may see which of the file's pages are cached.
pub(super) fn is_cache_visible(file: &File) -> io::Result<bool> {
    let user = rustix::process::geteuid();
    Ok(user.is_root() || user.as_raw() == file.metadata()?.uid())
}

/// Returns whether the page that contains `position` is in the page cache.
#[allow(unsafe_code)]
pub(super) fn is_page_cached(map: &MmapRaw, position: u64) -> bool {
    // SAFETY: `sysconf` only returns a number.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    let page = map.as_mut_ptr().wrapping_add(position as usize / page_bytes * page_bytes);

    let mut flag = 0u8;
    // SAFETY: `mincore` does not access the page. For a single page, it writes one byte to `flag`.
    let result = unsafe { libc::mincore(page.cast(), 1, &raw mut flag) };
    result == 0 && flag & 1 == 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::uncached::uncached_ranges;

    const MIB: u64 = 1 << 20;

    #[test]
    fn load_caches_exactly_the_range() {
        // The holes of a new file are uncached. The directory of the test binary is unlikely to be a tmpfs, which
        // never caches holes.
        let executable = std::env::current_exe().unwrap();
        let file = tempfile::NamedTempFile::new_in(executable.parent().unwrap()).unwrap();
        file.as_file().set_len(8 * MIB).unwrap();

        load(file.as_file(), 2 * MIB..4 * MIB).unwrap();

        assert_eq!(uncached_ranges(file.path(), 0..8 * MIB).unwrap(), [0..2 * MIB, 4 * MIB..8 * MIB]);
        let map = memmap2::MmapOptions::new().map_raw_read_only(file.as_file()).unwrap();
        assert!(is_page_cached(&map, 4 * MIB - 1));
        assert!(!is_page_cached(&map, 4 * MIB));
    }
}
