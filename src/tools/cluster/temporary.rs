//! Temporary log directories. They are deleted through the file system that opened the logs, because on Windows it must
//! first close the files, including hard links that a fork or snapshot has open under another name.

use std::io;
use std::path::{Path, PathBuf};

use strandline_log::fs::RealFs;

const PREFIX: &str = "strandline-";

/// A directory that only its OS user can access, and that is deleted when it is closed or dropped.
#[derive(Debug)]
pub struct TemporaryDir {
    path: PathBuf,
    is_closed: bool,
}

impl TemporaryDir {
    /// Creates a directory inside the system's temporary directory.
    pub fn new() -> io::Result<TemporaryDir> {
        TemporaryDir::inside(&std::env::temp_dir())
    }

    /// Creates a temporary directory inside `parent`.
    pub fn inside(parent: &Path) -> io::Result<TemporaryDir> {
        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX);
        #[cfg(unix)]
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        Ok(TemporaryDir { path: builder.tempdir_in(parent)?.keep(), is_closed: false })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Deletes the directory. The error message includes the path.
    pub fn close(mut self) -> io::Result<()> {
        self.is_closed = true;
        let removed = RealFs::shared().remove_dir_all(&self.path);
        removed.map_err(|error| io::Error::new(error.kind(), format!("{error} at path {:?}", self.path)))
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        if !self.is_closed {
            // `drop` cannot report an error.
            let _ = RealFs::shared().remove_dir_all(&self.path);
        }
    }
}
