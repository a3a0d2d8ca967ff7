//! Deletes and moves the broker's files, and leaves other files in place.
//!
//! A directory is renamed atomically where possible. It is moved file by file if it contains other files, is a symbolic
//! link, or is in a lower overlayfs layer, whose directories cannot be renamed.
//!
//! Crash: a file-by-file move takes a log's segments first and its `partition.metadata` last. After an interrupted
//! move, the source therefore still identifies its topic, and can be deleted, set aside or repaired again. Its
//! manifest, unless already moved, reveals the missing segments.

use std::io;
use std::path::Path;

use super::contents::first_foreign;
use super::names::{REUSABLE_MARKER, is_log_entry};
use crate::fs::{DirEntry, FileSystem, OpenMode, copy_file, remove_if_exists};
use crate::partition_metadata;

/// Returns whether an entry of the given directory belongs to the broker. The rule is also applied to the entries of
/// each subdirectory that it accepts.
pub type OwnershipRule<'a> = &'a dyn Fn(&Path, &DirEntry) -> bool;

/// Returns whether `dir` is not a symbolic link, and `is_owned` accepts every entry below it.
fn is_fully_owned(fs: &dyn FileSystem, dir: &Path, is_owned: OwnershipRule<'_>) -> io::Result<bool> {
    for entry in fs.list(dir)? {
        if !is_owned(dir, &entry) || entry.is_dir && !is_fully_owned(fs, &dir.join(&entry.name), is_owned)? {
            return Ok(false);
        }
    }
    Ok(fs.read_link(dir)?.is_none())
}

/// Deletes the owned entries in `dir`, but not `dir` itself. A subdirectory is kept if it contains other entries.
///
/// # Errors
/// File system errors.
pub fn remove_owned(fs: &dyn FileSystem, dir: &Path, is_owned: OwnershipRule<'_>) -> io::Result<()> {
    for entry in fs.list(dir)?.iter().filter(|entry| is_owned(dir, entry)) {
        let path = dir.join(&entry.name);
        if entry.is_dir { remove_tree(fs, &path, is_owned)? } else { remove_if_exists(fs, &path)? }
    }
    Ok(())
}

/// Deletes the owned entries in `dir`, and `dir` itself unless it contains other entries or is a symbolic link.
pub(super) fn remove_tree(fs: &dyn FileSystem, dir: &Path, is_owned: OwnershipRule<'_>) -> io::Result<()> {
    if is_fully_owned(fs, dir, is_owned)? { fs.remove_dir_all(dir) } else { remove_owned(fs, dir, is_owned) }
}

/// Deletes the files of a log, and its directory unless that contains other entries or is a symbolic link.
///
/// # Errors
/// File system errors.
pub fn remove_log(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    remove_tree(fs, dir, &is_log_entry)
}

/// Moves the files of a log to the new directory `to`. Foreign files stay in `from`, which a new log may then reuse.
///
/// # Errors
/// File system errors. Some files may have moved.
pub fn move_log(fs: &dyn FileSystem, from: &Path, to: &Path) -> io::Result<()> {
    if is_fully_owned(fs, from, &is_log_entry)? {
        return move_tree(fs, from, to);
    }

    if first_foreign(fs, from, &is_log_entry)?.is_some() {
        fs.open(&from.join(REUSABLE_MARKER), OpenMode::Create)?;
    }
    move_entries(fs, from, to, &|parent, entry| is_log_entry(parent, entry) && entry.name != REUSABLE_MARKER)
}

/// Moves a directory with all its contents. If `to` exists, the contents are added to it.
///
/// # Errors
/// File system errors. Some files may have moved.
pub fn move_tree(fs: &dyn FileSystem, from: &Path, to: &Path) -> io::Result<()> {
    if fs.stat(to)?.is_none() {
        match fs.rename(from, to) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
            renamed => return renamed,
        }
    }
    move_entries(fs, from, to, &|_, _| true)
}

/// Moves the selected entries one by one, and then removes `from` if it is empty and not a symbolic link.
fn move_entries(fs: &dyn FileSystem, from: &Path, to: &Path, is_selected: OwnershipRule<'_>) -> io::Result<()> {
    let mut entries = fs.list(from)?;
    entries.retain(|entry| is_selected(from, entry));
    entries.sort_unstable();
    // Move `partition.metadata` last, so that a partly moved log still identifies its topic.
    entries.sort_by_key(|entry| entry.name == partition_metadata::FILE);

    fs.create_dir_all(to)?;
    fs.sync_dir(to.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))?;

    for entry in entries {
        let source = from.join(&entry.name);
        let target = to.join(&entry.name);
        if entry.is_dir { move_entries(fs, &source, &target, is_selected)? } else { move_file(fs, &source, &target)? }
    }

    fs.sync_dir(to)?;
    fs.sync_dir(from)?;

    if fs.list(from)?.is_empty() && fs.read_link(from)?.is_none() {
        fs.remove_dir_all(from)?;
    }
    Ok(())
}

fn move_file(fs: &dyn FileSystem, from: &Path, to: &Path) -> io::Result<()> {
    match fs.rename(from, to) {
        // A background task has removed its temporary file.
        Err(error) if error.kind() == io::ErrorKind::NotFound && fs.stat(from)?.is_none() => Ok(()),
        // The log directory is a symbolic link to another volume.
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let len = fs.stat(from)?.ok_or(io::ErrorKind::NotFound)?.len;
            copy_file(fs, from, to, len)?;
            fs.open(to, OpenMode::Create)?.sync()?;
            fs.sync_dir(to.parent().unwrap_or(Path::new(".")))?;
            fs.remove_file(from)
        }
        renamed => renamed,
    }
}
