//! Guards the data directory that a restore or a fork writes into.
//!
//! The directory must be new or empty, apart from system files such as `lost+found`. It contains the locked marker file
//! `.strandline-incomplete` from before the first write until after the last fsync.
//!
//! Crash: brokers reject a data directory that contains the marker. The next restore or fork finds the marker unlocked,
//! and deletes the partial output.

use std::io;
use std::path::{Path, PathBuf};

pub use strandline_log::dir::WAREHOUSE;
use strandline_log::dir::create_data_dir;
use strandline_log::fs::{DirEntry, FileLock, FileSystem, FsyncMode, SharedFs};
use strandline_log::meta_properties::INCOMPLETE;
use strandline_log::ownership::{self, is_number};
use strandline_tiered::names;

use super::CopyError;
use super::directory::sync_all;
use super::workspace::is_workspace_name;

/// A claimed data directory. Its contents are deleted if this guard is dropped before [`Destination::complete`].
#[derive(Debug)]
pub struct Destination {
    fs: SharedFs,
    dir: PathBuf,
    durability: FsyncMode,
    is_complete: bool,
    _lock: Box<dyn FileLock>,
}

/// Returns whether this entry of the directory `parent` is something that a restore or fork into `root` writes.
fn is_written(root: &Path, parent: &Path, entry: &DirEntry) -> bool {
    let path = parent.join(&entry.name);
    let relative = path.strip_prefix(root).unwrap_or(&path);
    let parts: Vec<&str> = relative.iter().filter_map(|part| part.to_str()).collect();

    // The logs are collected in `copy/of-ID`, and then distributed to `broker-ID`.
    let is_numbered = |name: &str, prefix: &str| name.strip_prefix(prefix).is_some_and(is_number);
    let is_data_dir = |name: &str| name == "copy" || is_numbered(name, "of-") || is_numbered(name, "broker-");
    match parts.as_slice() {
        [first, ..] if is_workspace_name(first) => true,
        [WAREHOUSE, ..] => {
            let object = parts.join("/");
            let is_object = names::is_segment(&object) || names::is_state(&object) || names::is_table_file(&object);
            entry.is_dir || is_object && !entry.is_link
        }
        ["brokers.json" | "brokers.json.tmp"] => !entry.is_dir && !entry.is_link,
        // The last two cases overlap, because a topic may be named `broker`.
        [parents @ .., name] if parents.iter().all(|parent| is_data_dir(parent)) => {
            entry.is_dir && is_data_dir(name)
                || ownership::is_data_dir_entry(parent, parent, entry)
                || !parents.is_empty() && ownership::is_log_file(entry)
        }
        _ => ownership::is_log_entry(parent, entry),
    }
}

/// Deletes what a restore or a fork has written into a data directory.
///
/// # Errors
/// File system errors.
pub fn clear(fs: &dyn FileSystem, dir: &Path) -> Result<(), CopyError> {
    ownership::remove_owned(fs, dir, &|parent, entry| is_written(dir, parent, entry)).map_err(CopyError::file(dir))
}

impl Destination {
    /// Marks `dir` as incomplete, and deletes any leftovers from an interrupted restore or fork.
    ///
    /// # Errors
    /// [`CopyError::NotEmpty`] if `dir` contains other files or another command is writing to it; file system errors.
    pub fn claim(fs: &SharedFs, dir: &Path, durability: FsyncMode) -> Result<Destination, CopyError> {
        let marker = dir.join(INCOMPLETE);
        let file_error = || CopyError::file(dir);
        create_data_dir(fs.as_ref(), dir).map_err(file_error())?;

        let was_interrupted = fs.stat(&marker).map_err(file_error())?.is_some();
        let not_empty = |path: PathBuf| CopyError::NotEmpty { dir: dir.to_owned(), example: path };
        let is_leftover = |parent: &Path, entry: &DirEntry| {
            was_interrupted && (entry.name == INCOMPLETE || is_written(dir, parent, entry))
        };
        if let Some(foreign) = ownership::first_foreign(fs.as_ref(), dir, &is_leftover).map_err(file_error())? {
            return Err(not_empty(foreign));
        }

        // Locking creates the marker. It must be durable before any data is written, so that a crash leaves it behind.
        let lock = fs.lock(&marker).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => not_empty(marker.clone()),
            _ => file_error()(error),
        })?;
        let destination =
            Destination { fs: fs.clone(), dir: dir.to_owned(), durability, is_complete: false, _lock: lock };
        destination.sync_names()?;

        if was_interrupted {
            clear(fs.as_ref(), dir)?;
        }
        Ok(destination)
    }

    /// Fsyncs the data directory if it must be durable, and removes the marker so that brokers can open it.
    ///
    /// # Errors
    /// File system errors.
    pub fn complete(mut self) -> Result<(), CopyError> {
        if matches!(self.durability, FsyncMode::Synced) {
            sync_all(self.fs.as_ref(), &self.dir)?;
        }
        self.remove_mark()?;
        self.is_complete = true;
        self.sync_names()
    }

    fn remove_mark(&self) -> Result<(), CopyError> {
        self.fs.remove_file(&self.dir.join(INCOMPLETE)).map_err(CopyError::file(&self.dir))
    }

    fn sync_names(&self) -> Result<(), CopyError> {
        if matches!(self.durability, FsyncMode::Synced) {
            self.fs.sync_dir(&self.dir).map_err(CopyError::file(&self.dir))
        } else {
            Ok(())
        }
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if !self.is_complete
            && let Err(error) = clear(self.fs.as_ref(), &self.dir).and_then(|()| self.remove_mark())
        {
            tracing::warn!(%error, "could not delete an incomplete data directory");
        }
    }
}
