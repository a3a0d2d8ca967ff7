//! The implementation for Linux and macOS.

use std::borrow::Cow;
use std::fs::File;
use std::io;
pub use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::io::Errno;

/// The OS error code for a full disk.
pub const DISK_FULL: i32 = Errno::NOSPC.raw_os_error();
/// The OS error codes for a failing disk, most general first.
pub const DISK_FAILED: &[i32] = &[Errno::IO.raw_os_error()];

/// Syncs a directory, which makes changes to its entries durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    sync_all(&File::open(dir)?)
}

/// Flushes a file's data and metadata to stable storage. Use this instead of [`File::sync_all`].
pub fn sync_all(file: &File) -> io::Result<()> {
    let synced = file.sync_all();
    if cfg!(target_vendor = "apple") { fsync_if_unsupported(file, synced) } else { synced }
}

/// Flushes a file's data to stable storage. Use this instead of [`File::sync_data`].
pub fn sync_data(file: &File) -> io::Result<()> {
    let synced = file.sync_data();
    if cfg!(target_vendor = "apple") { fsync_if_unsupported(file, synced) } else { synced }
}

/// Falls back to `fsync` if the file system does not support `F_FULLFSYNC`, which the standard library uses on macOS.
/// Network file systems often do not. I/O errors are never retried, because a second sync can succeed after data was
/// lost.
fn fsync_if_unsupported(file: &File, full_sync: io::Result<()>) -> io::Result<()> {
    const UNSUPPORTED: [Errno; 4] = [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY, Errno::INVAL];

    match full_sync.as_ref().err().and_then(Errno::from_io_error) {
        Some(errno) if UNSUPPORTED.contains(&errno) => Ok(rustix::io::retry_on_intr(|| rustix::fs::fsync(file))?),
        _ => full_sync,
    }
}

/// Returns a path as text, with `/` between its parts.
pub fn with_slashes(path: &Path) -> Cow<'_, str> {
    path.to_string_lossy()
}

/// Returns the URL of an absolute path. Nothing is escaped.
pub fn file_url(path: &Path) -> String {
    format!("file://{}", path.display())
}

/// Returns the path for the part of a URL after `file://`.
pub fn path_in_url(rest: &str) -> &str {
    rest
}

/// Returns this machine's host name.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unsupported_full_sync_falls_back_to_fsync() {
        let directory = File::open(std::env::temp_dir()).unwrap();
        fsync_if_unsupported(&directory, Err(Errno::NOTSUP.into())).unwrap();

        let error = fsync_if_unsupported(&directory, Err(Errno::IO.into())).unwrap_err();
        assert_eq!(Errno::from_io_error(&error), Some(Errno::IO));
    }
}
