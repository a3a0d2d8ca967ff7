//! Temporary folders for logs. They are deleted by the file system that opened the logs: on Windows it must first close the
//! files, also those that a fork or a snapshot shares and has open by another name.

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
    /// Creates one in the system's temporary folder.
    pub fn new() -> io::Result<TemporaryDir> {
        TemporaryDir::inside(&std::env::temp_dir())
    }

    /// Creates a temporary folder in `parent`.
    pub fn inside(parent: &Path) -> io::Result<TemporaryDir> {
        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX);
        #[cfg(unix)]
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        Ok(TemporaryDir { path: builder.tempdir_in(parent)?.keep(), is_closed: false })
    }

    /// Returns the path of the folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Deletes the folder. An error names it.
    pub fn close(mut self) -> io::Result<()> {
        self.is_closed = true;
        let removed = RealFs::shared().remove_dir_all(&self.path);
        removed.map_err(|error| io::Error::new(error.kind(), format!("{error} at path {:?}", self.path)))
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        if !self.is_closed {
            // There is no caller to report it to.
            let _ = RealFs::shared().remove_dir_all(&self.path);
        }
    }
}
