//! Sends slices of mapped files to a socket without copying them (Linux only).
//!
//! Records travel from the log to a connection as plain bytes. This module keeps an index of the process's maps, so
//! that the code that writes to the socket can find the file behind those bytes.
//!
//! The socket references the file's pages until the peer has received them, which may be after the slice was dropped.
//! That is safe because published bytes never change: truncation and compaction replace the file, and no cache reuses
//! one.
#![cfg(target_os = "linux")]

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Weak};
use std::time::Duration;

use memmap2::MmapRaw;
use parking_lot::RwLock;
use strandline_common::blocking::in_place;

/// The maximum number of bytes per call, which bounds the cost of the page cache check. It is enough for a
/// default-sized partition fetch.
const MAX_SEND_BYTES: usize = 1 << 20;
const MIN_PAGE_BYTES: usize = 4 << 10;
/// Shorter ranges are not prefaulted, because kernel readahead loads them along with their first page.
const MIN_FAULT_IN_BYTES: usize = 64 << 10;
/// How long to wait to lock [`MAPS`]. In a forked child, the lock may be held by a thread that no longer exists.
const LOCK_TIMEOUT: Duration = Duration::from_millis(1);

type WeakMappedFile = (Weak<MmapRaw>, Weak<File>);

/// The maps by start address. The references are weak, so the file cache alone decides which files stay open.
static MAPS: RwLock<BTreeMap<usize, WeakMappedFile>> = RwLock::new(BTreeMap::new());

/// Adds a map of `file`, starting at its first byte, to the index.
pub(super) fn register(map: &Arc<MmapRaw>, file: &Arc<File>) {
    if let Some(mut maps) = MAPS.try_write_for(LOCK_TIMEOUT) {
        maps.insert(map.as_ptr().addr(), (Arc::downgrade(map), Arc::downgrade(file)));
    }
}

/// Removes a map from the index.
pub(super) fn unregister(map: &MmapRaw) {
    if let Some(mut maps) = MAPS.try_write_for(LOCK_TIMEOUT) {
        maps.remove(&map.as_ptr().addr());
    }
}

/// A slice of a mapped file, along with its position in the file.
#[derive(Debug)]
pub struct FileRegion<'a> {
    bytes: &'a [u8],
    file: Arc<File>,
    position: u64,
}

impl<'a> FileRegion<'a> {
    /// Returns the file region behind `bytes`. Returns `None` if the bytes need an ordinary write: they are not mapped,
    /// their file was closed, or SIGPIPE (which `sendfile` cannot suppress) could kill the process.
    pub fn find(bytes: &'a [u8]) -> Option<FileRegion<'a>> {
        let address = bytes.as_ptr().addr();
        let maps = MAPS.try_read()?;
        let (start, (map, file)) = maps.range(..=address).next_back()?;
        let position = address - start;
        // While the map is alive, nothing else can occupy its addresses.
        let map = map.upgrade()?;
        let file = file.upgrade()?;
        drop(maps);

        let can_send = position + bytes.len() <= map.len() && is_sigpipe_ignored();
        can_send.then_some(FileRegion { bytes, file, position: position as u64 })
    }

    /// Sends a prefix of the region and returns its length. If this requires a disk read, the current thread's async
    /// tasks move to another thread.
    pub fn send_to(&self, socket: BorrowedFd<'_>) -> io::Result<usize> {
        let len = self.bytes.len().min(MAX_SEND_BYTES);
        let mut position = self.position;
        let mut send = || rustix::fs::sendfile(socket, &*self.file, Some(&mut position), len);

        let sent = if is_cached(&self.bytes[..len]) { send() } else { in_place(send) };
        Ok(sent?)
    }
}

/// Faults in any of these mapped bytes that are not in the page cache. During the disk read, the current thread's async
/// tasks move to another thread.
pub(crate) fn fault_in(bytes: &[u8]) {
    if bytes.len() >= MIN_FAULT_IN_BYTES && !bytes.chunks(MAX_SEND_BYTES).all(is_cached) {
        in_place(|| std::hint::black_box(bytes.iter().step_by(MIN_PAGE_BYTES).fold(0, |sum, byte| sum ^ byte)));
    }
}

/// Returns whether all pages of these mapped bytes are in the page cache.
#[allow(unsafe_code)]
fn is_cached(bytes: &[u8]) -> bool {
    // SAFETY: `sysconf` only returns a number.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    let offset_in_page = bytes.as_ptr().addr() % page_bytes;
    let start = bytes.as_ptr().wrapping_sub(offset_in_page);
    let len = offset_in_page + bytes.len();

    let mut flags = [0u8; MAX_SEND_BYTES / MIN_PAGE_BYTES + 1];
    let flags = &mut flags[..len.div_ceil(page_bytes)];
    // SAFETY: `mincore` does not access the range. It writes one byte per page, which is the length of `flags`.
    let result = unsafe { libc::mincore(start.cast_mut().cast(), len, flags.as_mut_ptr()) };
    result == 0 && flags.iter().all(|flag| flag & 1 == 1)
}

/// Returns whether SIGPIPE is ignored. Rust and Python ignore it by default, but an application that embeds a broker
/// may not.
#[allow(unsafe_code)]
fn is_sigpipe_ignored() -> bool {
    // SAFETY: all zeros is a valid `sigaction`. Without a new action, the call only writes the current one to `action`.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGPIPE, std::ptr::null(), &mut action) == 0 && action.sa_sigaction == libc::SIG_IGN
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::fd::AsFd;

    use super::*;
    use crate::fs::MappedFile;
    use crate::fs::map::ReadOnlyMmap;

    #[test]
    #[allow(unsafe_code)]
    fn only_slices_of_open_files_are_sent_from_the_file() {
        let content: Vec<u8> = (0..251).cycle().take(20_000).collect();
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&content).unwrap();
        let file = Arc::new(file);
        let map = ReadOnlyMmap::new(&file, 1 << 20).unwrap();
        // SAFETY: the range exists in the file, which does not change.
        let slice = unsafe { map.slice(5_001, 4_000) }.unwrap();

        // Retry, because both calls give up if another test holds the index's lock.
        let region = (0..10_000).find_map(|_| {
            map.enable_sendfile(&file);
            FileRegion::find(&slice)
        });
        let (mut receiver, sender) = io::pipe().unwrap();
        assert_eq!(region.unwrap().send_to(sender.as_fd()).unwrap(), 4_000);
        let mut received = vec![0; 4_000];
        receiver.read_exact(&mut received).unwrap();
        assert_eq!(received, content[5_001..9_001]);

        assert!(FileRegion::find(&content).is_none());
        drop(file);
        assert!(FileRegion::find(&slice).is_none());
    }
}
