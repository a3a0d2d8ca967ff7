//! A temporary directory next to a target path. Commands create and delete files only inside it, so they never touch
//! the user's files.
//!
//! ```text
//! .strandline-<checksum of the path's name>-<random id>/
//!   .lock       held while the command runs
//!   new         the files that the command writes or unpacks
//!   old         an older snapshot, while it is being replaced
//! ```
//! Crash: the next command for the same path finds the directory by its name and sees that its lock is free. It moves
//! `old` back unless `new` has replaced it, and deletes the rest.

use std::path::{Path, PathBuf};

use strandline_common::checksum::crc32c;
use strandline_common::ids::Uuid;
use strandline_log::fs::{FileLock, FileSystem, SharedFs};
use strandline_log::ownership::{is_system_entry, move_tree};

use super::CopyError;
use super::archive::is_archive;

const LOCK: &str = ".lock";
const NEW: &str = "new";
const OLD: &str = "old";
/// The maximum number of symbolic links to follow, the same as in Linux.
const MAX_LINKS: usize = 40;

/// A staging directory next to a target path. It is deleted on drop.
pub struct Workspace {
    fs: SharedFs,
    dir: PathBuf,
    path: PathBuf,
    is_for_archive: bool,
    _lock: Box<dyn FileLock>,
}

impl std::fmt::Debug for Workspace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Workspace").field(&self.dir).finish()
    }
}

/// Returns the directory that contains `path`.
fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Returns whether `name` has exactly the form of a workspace name.
pub(super) fn is_workspace_name(name: &str) -> bool {
    let fields = name.strip_prefix(".strandline-").and_then(|rest| rest.split_once('-'));
    fields.is_some_and(|(checksum, id)| checksum.len() == 8 && id.parse::<Uuid>().is_ok())
}

/// Deletes a workspace. An older snapshot in it is moved back first, unless the new snapshot has replaced it.
fn clean_up(fs: &dyn FileSystem, dir: &Path, path: &Path) -> std::io::Result<()> {
    let old = dir.join(OLD);
    if fs.stat(&old)?.is_some() {
        let is_replaced = fs.stat(&dir.join(NEW))?.is_none() && fs.stat(path)?.is_some();
        if is_replaced { keep_system_entries(fs, &old, path)? } else { move_tree(fs, &old, path)? }
    }
    fs.remove_dir_all(dir)
}

/// Moves the files that a desktop or Jupyter left in the replaced snapshot `old` to the same location in `new`.
fn keep_system_entries(fs: &dyn FileSystem, old: &Path, new: &Path) -> std::io::Result<()> {
    for entry in fs.list(old)? {
        let source = old.join(&entry.name);
        let target = new.join(&entry.name);
        if is_system_entry(&entry.name) {
            fs.create_dir_all(new)?;
            if entry.is_dir { move_tree(fs, &source, &target)? } else { fs.rename(&source, &target)? }
        } else if entry.is_dir {
            keep_system_entries(fs, &source, &target)?;
        }
    }
    Ok(())
}

/// Resolves a chain of symbolic links. Returns `path` itself if it is not a link.
fn resolve_symlinks(fs: &dyn FileSystem, path: &Path) -> std::io::Result<PathBuf> {
    // Strip any trailing slash, so that the path names the link itself.
    let mut path: PathBuf = path.components().collect();
    for _ in 0..MAX_LINKS {
        let Some(target) = fs.read_link(&path)? else { return Ok(path) };
        path = parent(&path).join(target).components().collect();
        // The link target's volume may not be mounted.
        if fs.stat(parent(&path))?.is_none() {
            let text = format!("it is a link to {}, whose directory does not exist", path.display());
            return Err(std::io::Error::new(std::io::ErrorKind::NotFound, text));
        }
    }
    Err(std::io::Error::other("its symbolic links form a cycle"))
}

impl Workspace {
    /// Creates the workspace for a snapshot at `path`. If that is a symbolic link, the link stays and its target is replaced.
    pub(super) fn for_replacing(fs: &SharedFs, path: &Path) -> Result<Workspace, CopyError> {
        let mut workspace =
            Workspace::beside(fs, &resolve_symlinks(fs.as_ref(), path).map_err(CopyError::file(path))?)?;
        workspace.is_for_archive = is_archive(path);
        Ok(workspace)
    }

    /// Returns whether the snapshot is an archive. For a symbolic link, the link's name decides, not its target's.
    pub(super) fn is_for_archive(&self) -> bool {
        self.is_for_archive
    }

    /// Copies the permissions of the target path, if it exists, to a file or directory in the workspace.
    pub(super) fn keep_access(&self, new: &Path) -> Result<(), CopyError> {
        match self.fs.stat(&self.path).map_err(CopyError::file(&self.path))? {
            Some(_) => self.fs.set_access(new, Some(&self.path)).map_err(CopyError::file(&self.path)),
            None => Ok(()),
        }
    }

    /// Restricts a new snapshot to its owner, or warns if the volume does not support permissions.
    pub(super) fn make_private(&self, new: &Path) {
        if let Err(error) = self.fs.set_access(new, None) {
            tracing::warn!(path = %self.path.display(), %error, "the snapshot may be readable by other users");
        }
    }

    /// Creates a workspace for `path`, and cleans up workspaces left by interrupted commands.
    ///
    /// # Errors
    /// File system errors.
    pub fn beside(fs: &SharedFs, path: &Path) -> Result<Workspace, CopyError> {
        let parent = parent(path);
        let name = path.file_name().unwrap_or_default();
        let prefix = format!(".strandline-{:08x}-", crc32c(name.as_encoded_bytes()));

        fs.create_dir_all(parent).map_err(CopyError::file(parent))?;
        for entry in fs.list(parent).map_err(CopyError::file(parent))? {
            let is_workspace = entry.is_dir && entry.name.starts_with(&prefix) && is_workspace_name(&entry.name);
            let dir = parent.join(&entry.name);
            // A running command holds its workspace's lock, so a workspace that can be locked was abandoned.
            if is_workspace && let Ok(_unused) = fs.lock(&dir.join(LOCK)) {
                clean_up(fs.as_ref(), &dir, path).map_err(CopyError::file(&dir))?;
            }
        }

        let dir = parent.join(format!("{prefix}{}", Uuid::random()));
        let lock = fs.create_dir_all(&dir).and_then(|()| fs.lock(&dir.join(LOCK))).map_err(CopyError::file(parent))?;
        // Restrict access, because a snapshot may contain passwords. Some volumes do not support permissions.
        if let Err(error) = fs.set_access(&dir, None) {
            tracing::debug!(path = %dir.display(), %error, "a temporary directory may be readable by other users");
        }
        Ok(Workspace { fs: fs.clone(), dir, path: path.to_owned(), is_for_archive: false, _lock: lock })
    }

    /// Returns the path of the directory for the command's output. The caller must create it.
    pub fn snapshot_dir(&self) -> PathBuf {
        self.dir.join(NEW)
    }

    /// Returns a path for an additional file in the workspace.
    pub(super) fn file(&self) -> PathBuf {
        self.dir.join("file")
    }

    /// Returns the target path.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn fs(&self) -> &dyn FileSystem {
        self.fs.as_ref()
    }

    /// Moves the directory at the target path into the workspace. It is deleted with the workspace once a new snapshot
    /// has replaced it.
    pub(super) fn set_aside(&self) -> Result<(), CopyError> {
        move_tree(self.fs(), &self.path, &self.dir.join(OLD)).map_err(CopyError::file(&self.path))
    }

    /// Renames a file or directory in the workspace to the target path, and fsyncs the parent directory.
    pub(super) fn move_out(&self, from: &Path) -> Result<(), CopyError> {
        let renamed = self.fs.rename(from, &self.path);
        renamed.and_then(|()| self.fs.sync_dir(parent(&self.path))).map_err(CopyError::file(&self.path))
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        if let Err(error) = clean_up(self.fs.as_ref(), &self.dir, &self.path) {
            tracing::warn!(path = %self.dir.display(), %error, "could not delete a temporary directory");
        }
    }
}
