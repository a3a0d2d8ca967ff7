//! Writes and reads large files of a folder without the page cache (`O_DIRECT`).
//!
//! A copy of a remote segment is rarely read soon. Through the page cache it costs thirty times the processor time, because
//! each page is allocated and copied, and it displaces recent records. Reading it back would compare only the memory.
//!
//! Direct I/O needs aligned memory, positions and lengths, which whole mapped segments have. All other bytes go through
//! the page cache, and so does everything on file systems without direct I/O.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use strandline_common::os::{FileExt, sync_all, sync_dir};

/// A multiple of the block size of usual disks.
const ALIGNMENT: usize = 4096;

/// Creates a file and the folders above it. Fails if the file exists.
pub(super) fn create(path: &Path) -> io::Result<File> {
    if let Some(folder) = path.parent() {
        create_folder(folder)?;
    }
    File::create_new(path)
}

fn create_folder(folder: &Path) -> io::Result<()> {
    let Some(parent) = folder.parent().filter(|_| !folder.is_dir()) else { return Ok(()) };
    create_folder(parent)?;
    fs::create_dir_all(folder)?;
    sync_dir(parent)
}

/// Makes a new file survive a power loss, with its name.
pub(super) fn sync(file: &File, path: &Path) -> io::Result<()> {
    sync_all(file)?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Writes bytes at a position.
pub(super) fn write_at(file: &File, bytes: &[u8], position: u64) -> io::Result<()> {
    let done =
        directly(file, bytes.as_ptr().addr(), bytes.len(), position, |len| file.write_all_at(&bytes[..len], position))?;
    file.write_all_at(&bytes[done..], position + done as u64)
}

/// Fills a buffer with the bytes at a position.
pub(super) fn read_at(file: &File, buffer: &mut [u8], position: u64) -> io::Result<()> {
    let (address, len) = (buffer.as_ptr().addr(), buffer.len());
    let done = directly(file, address, len, position, |len| file.read_exact_at(&mut buffer[..len], position))?;
    file.read_exact_at(&mut buffer[done..], position + done as u64)
}

/// Transfers the whole blocks of `len` bytes at this address without the page cache, if that is possible. Returns how many
/// bytes these were.
fn directly(
    file: &File,
    address: usize,
    len: usize,
    position: u64,
    transfer: impl FnOnce(usize) -> io::Result<()>,
) -> io::Result<usize> {
    let blocks = len - len % ALIGNMENT;
    let is_aligned = address.is_multiple_of(ALIGNMENT) && position.is_multiple_of(ALIGNMENT as u64);
    if blocks == 0 || !is_aligned || set_direct(file, true).is_err() {
        return Ok(0);
    }
    let transferred = transfer(blocks);
    set_direct(file, false)?;
    match transferred {
        // This file system has larger blocks.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(0),
        transferred => transferred.map(|()| blocks),
    }
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn set_direct(file: &File, is_direct: bool) -> io::Result<()> {
    use rustix::fs::{OFlags, fcntl_setfl};
    Ok(fcntl_setfl(file, if is_direct { OFlags::DIRECT } else { OFlags::empty() })?)
}

/// Other systems have no such flag.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
fn set_direct(_file: &File, _is_direct: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use strandline_common::buffer::BufferPool;

    use super::*;

    #[test]
    fn bytes_of_any_alignment_are_read_as_they_were_written() {
        let (dir, buffers) = (tempfile::tempdir().unwrap(), BufferPool::new(0));
        let mut aligned = buffers.take(100_000).unwrap();
        aligned.bytes_mut().iter_mut().enumerate().for_each(|(at, byte)| *byte = (at % 251) as u8);
        let aligned = aligned.freeze();
        for (skipped, len, position) in [(0, 100_000, 0), (0, 8192, 4096), (1, 99_999, 0), (0, 100_000, 7), (0, 5, 0)] {
            let (path, bytes) =
                (dir.path().join(format!("a/b/{skipped}-{len}-{position}")), &aligned[skipped..][..len]);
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
