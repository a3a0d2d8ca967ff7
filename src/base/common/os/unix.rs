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
    File::open(dir)?.sync_all()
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
