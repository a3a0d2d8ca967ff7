//! Finds the parts of a file that are not in the page cache, without loading them (Linux only).
#![cfg(all(target_os = "linux", not(feature = "portable")))]

use std::ops::Range;
use std::path::Path;
use std::{fs, io};

use memmap2::MmapOptions;

/// Returns the parts of `bytes` that are not cached, in order.
#[allow(unsafe_code)]
pub(super) fn uncached_ranges(path: &Path, bytes: Range<u64>) -> io::Result<Vec<Range<u64>>> {
    // SAFETY: `sysconf` only returns a number.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    let start = bytes.start - bytes.start % page_bytes as u64;
    let len = usize::try_from(bytes.end - start).map_err(io::Error::other)?;
    let map = MmapOptions::new().offset(start).len(len).map_raw_read_only(&fs::File::open(path)?)?;

    let mut flags = vec![0u8; len.div_ceil(page_bytes)];
    // SAFETY: `mincore` does not access the map. It writes one byte per page, which is the length of `flags`.
    if unsafe { libc::mincore(map.as_mut_ptr().cast(), len, flags.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }

    let mut ranges = Vec::new();
    let mut position = start;
    // The lowest bit of each flag is set if the page is resident.
    for run in flags.chunk_by(|left, right| left & 1 == right & 1) {
        let end = position + (run.len() * page_bytes) as u64;
        if run[0] & 1 == 0 {
            ranges.push(position.max(bytes.start)..end.min(bytes.end));
        }
        position = end;
    }
    Ok(ranges)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_the_holes_of_a_newly_written_file_are_uncached() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(8 * MIB).unwrap();
        // The kernel cannot evict these pages while they are dirty.
        file.as_file().write_all_at(&vec![1; 2 * MIB as usize], 2 * MIB).unwrap();

        let ranges = uncached_ranges(file.path(), 5..7 * MIB + 5).unwrap();

        assert_eq!(ranges, [5..2 * MIB, 4 * MIB..7 * MIB + 5]);
    }
}
