//! The data dir into which a restore or a fork writes.
//!
//! It must be new or empty, except for the `lost+found` of a volume. It has the locked file `.strandline-incomplete` from before
//! the first write until after the last sync.
//!
//! Crash: brokers refuse a data dir with that file. The next restore or fork finds its lock free, and deletes what was written.

use std::io;
use std::path::{Path, PathBuf};

pub use strandline_log::dir::WAREHOUSE;
use strandline_log::dir::{CLEAN_SHUTDOWN, LOCK};
use strandline_log::fs::{DirEntry, FileLock, FileSystem, FsyncMode, SharedFs};
use strandline_log::meta_properties::{self, INCOMPLETE};

use super::CopyError;
use super::folder::{partition_of, sync_all};

/// The folder that a new volume has. Only root may read it.
pub(super) const LOST_AND_FOUND: &str = "lost+found";

/// The data dir; see the module. It is emptied if this value is dropped before it is complete.
#[derive(Debug)]
pub struct Destination {
    fs: SharedFs,
    dir: PathBuf,
    durability: FsyncMode,
    is_complete: bool,
    _lock: Box<dyn FileLock>,
}

/// Returns the entries of a data dir, without those that an empty one may have.
fn contents(fs: &dyn FileSystem, dir: &Path) -> io::Result<Vec<DirEntry>> {
    let mut entries = fs.list(dir)?;
    entries.retain(|entry| entry.name != LOST_AND_FOUND && entry.name != INCOMPLETE);
    Ok(entries)
}

/// Returns whether a restore or a fork writes an entry with this name.
fn is_written(DirEntry { name, is_dir }: &DirEntry) -> bool {
    match is_dir {
        true => {
            let known = ["copy", WAREHOUSE, "__cluster_metadata-0"];
            partition_of(name).is_some() || name.starts_with(".strandline-") || known.contains(&name.as_str())
        }
        false => {
            let name = name.trim_end_matches(".tmp");
            name.ends_with("-checkpoint") || [meta_properties::FILE, CLEAN_SHUTDOWN, LOCK].contains(&name)
        }
    }
}

/// Deletes everything that was written into a data dir.
///
/// # Errors
/// File system errors.
pub fn clear(fs: &dyn FileSystem, dir: &Path) -> Result<(), CopyError> {
    let remove = |entry: DirEntry| match entry.is_dir {
        true => fs.remove_dir_all(&dir.join(entry.name)),
        false => fs.remove_file(&dir.join(entry.name)),
    };
    let entries = contents(fs, dir).map_err(CopyError::file(dir))?;
    entries.into_iter().filter(is_written).try_for_each(remove).map_err(CopyError::file(dir))
}

impl Destination {
    /// Marks `dir` as incomplete, and deletes what an interrupted restore or fork has left in it.
    ///
    /// # Errors
    /// [`CopyError::NotEmpty`] if it has other files, or another command writes into it; file system errors.
    pub fn claim(fs: &SharedFs, dir: &Path, durability: FsyncMode) -> Result<Destination, CopyError> {
        let (mark, failed) = (dir.join(INCOMPLETE), || CopyError::file(dir));
        fs.create_dir_all(dir).map_err(failed())?;
        let entries = contents(fs.as_ref(), dir).map_err(failed())?;
        let was_interrupted = fs.stat(&mark).map_err(failed())?.is_some();
        if !entries.iter().all(|entry| was_interrupted && is_written(entry)) {
            return Err(CopyError::NotEmpty(dir.to_owned()));
        }
        let lock = fs.lock(&mark).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => CopyError::NotEmpty(dir.to_owned()),
            _ => failed()(error),
        })?;
        let destination =
            Destination { fs: fs.clone(), dir: dir.to_owned(), durability, is_complete: false, _lock: lock };
        destination.sync_names()?;
        if was_interrupted {
            clear(fs.as_ref(), dir)?;
        }
        Ok(destination)
    }

    /// Syncs the data dir if it must be durable, and lets brokers open it.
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
        match matches!(self.durability, FsyncMode::Synced) {
            true => self.fs.sync_dir(&self.dir).map_err(CopyError::file(&self.dir)),
            false => Ok(()),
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
