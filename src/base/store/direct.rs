//! Direct I/O (`O_DIRECT`) for large files in a local directory store, bypassing the page cache.
//!
//! An uploaded segment is rarely read soon. Writing it through the page cache costs thirty times the CPU time, because
//! each page is allocated and copied, and it evicts recent records. Reading it back from the cache would also verify
//! only the memory, not the disk.
//!
//! Direct I/O requires aligned memory, positions and lengths, which whole memory-mapped segments satisfy. All other
//! bytes go through the page cache, as does everything on file systems without direct I/O.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use strandline_common::os::{FileExt, sync_all, sync_dir};

/// A multiple of the block size of common disks.
const ALIGNMENT: usize = 4096;

/// Creates a file and its parent directories. Fails if the file exists.
pub(super) fn create(path: &Path) -> io::Result<File> {
    if let Some(parent) = path.parent() {
        create_dir_synced(parent)?;
    }
    File::create_new(path)
}

fn create_dir_synced(dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent() else { return Ok(()) };
    if dir.is_dir() {
        return Ok(());
    }
    create_dir_synced(parent)?;
    fs::create_dir_all(dir)?;
    sync_dir(parent)
}

/// Fsyncs a new file and its parent directory, so that the file survives a power loss.
pub(super) fn sync(file: &File, path: &Path) -> io::Result<()> {
    sync_all(file)?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Writes bytes at a position.
pub(super) fn write_at(file: &File, bytes: &[u8], position: u64) -> io::Result<()> {
    let done = transfer_direct(file, bytes.as_ptr().addr(), bytes.len(), position, |len| {
        file.write_all_at(&bytes[..len], position)
    })?;
    file.write_all_at(&bytes[done..], position + done as u64)
}

/// Fills a buffer with the bytes at a position.
pub(super) fn read_at(file: &File, buffer: &mut [u8], position: u64) -> io::Result<()> {
    let address = buffer.as_ptr().addr();
    let len = buffer.len();
    let done = transfer_direct(file, address, len, position, |len| file.read_exact_at(&mut buffer[..len], position))?;
    file.read_exact_at(&mut buffer[done..], position + done as u64)
}

/// Uses direct I/O, if possible, for the whole blocks of the `len`-byte buffer at `address`. Returns the number of
/// bytes transferred.
fn transfer_direct(
    file: &File,
    address: usize,
    len: usize,
    position: u64,
    transfer: impl FnOnce(usize) -> io::Result<()>,
) -> io::Result<usize> {
    let aligned_len = len - len % ALIGNMENT;
    let is_aligned = address.is_multiple_of(ALIGNMENT) && position.is_multiple_of(ALIGNMENT as u64);
    if aligned_len == 0 || !is_aligned || set_io_mode(file, IoMode::Direct).is_err() {
        return Ok(0);
    }

    let transferred = transfer(aligned_len);
    set_io_mode(file, IoMode::Buffered)?;
    match transferred {
        // The file system requires a larger alignment, so fall back to buffered I/O.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(0),
        transferred => transferred.map(|()| aligned_len),
    }
}

/// Whether reads and writes bypass the page cache.
#[derive(Clone, Copy)]
enum IoMode {
    Direct,
    Buffered,
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn set_io_mode(file: &File, mode: IoMode) -> io::Result<()> {
    use rustix::fs::{OFlags, fcntl_setfl};
    let flags = match mode {
        IoMode::Direct => OFlags::DIRECT,
        IoMode::Buffered => OFlags::empty(),
    };
    Ok(fcntl_setfl(file, flags)?)
}

/// Direct I/O is unsupported on other platforms and in portable builds.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
fn set_io_mode(_file: &File, _mode: IoMode) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use strandline_common::buffer::BufferPool;

    use super::*;

    #[test]
    fn aligned_and_unaligned_writes_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        let buffers = BufferPool::new(0);
        let mut aligned = buffers.take(100_000).unwrap();
        aligned.bytes_mut().iter_mut().enumerate().for_each(|(at, byte)| *byte = (at % 251) as u8);
        let aligned = aligned.freeze();
        for (skipped, len, position) in [(0, 100_000, 0), (0, 8192, 4096), (1, 99_999, 0), (0, 100_000, 7), (0, 5, 0)] {
            let path = dir.path().join(format!("a/b/{skipped}-{len}-{position}"));
            let bytes = &aligned[skipped..][..len];
            let file = create(&path).unwrap();
            write_at(&file, bytes, position).unwrap();
            sync(&file, &path).unwrap();
            assert_eq!(fs::read(&path).unwrap()[position as usize..], *bytes);
            let mut buffer = buffers.take(100_001).unwrap();
            read_at(&file, &mut buffer.bytes_mut()[..len], position).unwrap();
            assert_eq!(buffer.bytes_mut()[..len], *bytes);
            read_at(&file, &mut buffer.bytes_mut()[..len + 1], position).unwrap_err();
            create(&path).unwrap_err();
        }
    }
}
