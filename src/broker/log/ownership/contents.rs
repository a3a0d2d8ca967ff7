//! Distinguishes a log from a user's directory with a similar name, such as `sales-2024`.

use std::io;
use std::path::{Path, PathBuf};

use strandline_common::ids::Uuid;

use super::names::{REUSABLE_MARKER, is_log_entry, is_log_file, is_system_entry};
use super::removal::OwnershipRule;
use crate::error::StorageError;
use crate::fs::{DirEntry, FileSystem, OpenMode};
use crate::partition_metadata;

/// The contents of the path that a partition's directory would use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogDirContents {
    /// A missing directory, one with only system entries, or a former log directory that is marked as reusable.
    Vacant,
    /// A log, which may be damaged or incomplete.
    Log,
    /// A regular file, or a directory that is not recognized as a log or as vacant.
    Foreign,
}

/// Classifies the directory `dir` by its contents.
///
/// Two files with the exact names of log files make the directory a log, however damaged they are. A single such file
/// does too, unless it holds somebody else's text. Symbolic links are not counted.
///
/// # Errors
/// File system errors.
pub fn inspect(fs: &dyn FileSystem, dir: &Path) -> io::Result<LogDirContents> {
    let entries = match fs.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(LogDirContents::Vacant),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(LogDirContents::Foreign),
        entries => entries?,
    };

    let is_evidence = |entry: &&DirEntry| is_log_file(entry) && !entry.is_link && entry.name != REUSABLE_MARKER;
    let mut log_files = entries.iter().filter(is_evidence);
    let is_log = match (log_files.next(), log_files.next()) {
        (None, _) => false,
        (Some(only), None) => !is_foreign_text(&read_head(fs, &dir.join(&only.name))?),
        (Some(_), Some(_)) => true,
    };

    let is_reusable = entries.iter().any(|entry| entry.name == REUSABLE_MARKER);

    Ok(if is_log {
        LogDirContents::Log
    } else if is_reusable || entries.iter().all(|entry| is_system_entry(&entry.name)) {
        LogDirContents::Vacant
    } else {
        LogDirContents::Foreign
    })
}

/// Returns whether the start of a file is plain text that is not one of a log's text files, even a torn or damaged one.
/// An unused partition has only `partition.metadata`, and one damaged byte must not make its directory foreign.
fn is_foreign_text(head: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(head) else { return false };
    let is_plain = text.chars().all(|character| !character.is_control() || character.is_ascii_whitespace());
    let is_metadata = "version: ".starts_with(text) || text.contains("version: ") || text.contains("topic_id: ");
    is_plain && !is_metadata && !text.starts_with("0\n")
}

/// Returns whether a file starts with one of `prefixes`. Also accepts what a crash can leave behind: a file that is
/// empty, ends within a prefix, or starts with a zero byte.
pub(super) fn starts_with_any(fs: &dyn FileSystem, path: &Path, prefixes: &[&[u8]]) -> io::Result<bool> {
    let head = read_head(fs, path)?;
    let matches = |prefix: &&[u8]| head.starts_with(prefix) || prefix.starts_with(&head);
    Ok(head.first() == Some(&0) || prefixes.iter().any(matches))
}

/// Returns up to the first 32 bytes of a file, or no bytes if the file does not exist.
pub(super) fn read_head(fs: &dyn FileSystem, path: &Path) -> io::Result<Vec<u8>> {
    let file = match fs.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        file => file?,
    };

    let mut head = vec![0; 32];
    let len = file.read_at(0, &mut head)?;
    head.truncate(len);
    Ok(head)
}

/// Returns the first entry below `dir` that is neither accepted by `is_owned` nor a system entry.
///
/// # Errors
/// File system errors.
pub fn first_foreign(fs: &dyn FileSystem, dir: &Path, is_owned: OwnershipRule<'_>) -> io::Result<Option<PathBuf>> {
    let mut entries = fs.list(dir)?;
    entries.sort_unstable();

    for entry in entries.iter().filter(|entry| !is_system_entry(&entry.name)) {
        let path = dir.join(&entry.name);
        if !is_owned(dir, entry) {
            return Ok(Some(path));
        }
        if entry.is_dir
            && let Some(foreign) = first_foreign(fs, &path, is_owned)?
        {
            return Ok(Some(foreign));
        }
    }
    Ok(None)
}

/// Checks that a log can be created at `dir` without touching the user's files.
///
/// With `topic_id`, also rejects a log whose `partition.metadata` names another topic. Without `topic_id`, an existing
/// log is accepted, because a deleted topic's log may not have been removed yet. If `dir` is a symbolic link to a log,
/// the topic ids must match.
///
/// # Errors
/// [`StorageError::Foreign`] for a name collision, and file system errors.
pub fn check_available(fs: &dyn FileSystem, dir: &Path, topic_id: Option<Uuid>) -> Result<(), StorageError> {
    let reading = || StorageError::io("reading", dir);
    let is_link = fs.read_link(dir).map_err(reading())?.is_some();
    let exists = fs.stat(dir).map_err(reading())?.is_some();

    let contents = if exists {
        inspect(fs, dir).map_err(reading())?
    } else if is_link {
        LogDirContents::Foreign
    } else {
        LogDirContents::Vacant
    };

    let is_available = match contents {
        LogDirContents::Vacant => true,
        LogDirContents::Foreign => false,
        LogDirContents::Log => match (partition_metadata::read(fs, dir)?, topic_id) {
            (Some(found), Some(wanted)) => found == wanted,
            _ => !is_link,
        },
    };
    if is_available {
        return Ok(());
    }

    let example = first_foreign(fs, dir, &is_log_entry).ok().flatten();
    let example = example.map(|path| format!(" (it contains {})", path.display())).unwrap_or_default();
    let text = format!(
        "a partition needs this name for its directory, but the path is already in use{example}: move it out of the data \
         directory, or choose another topic name"
    );
    Err(StorageError::Foreign { path: dir.to_owned(), text })
}
