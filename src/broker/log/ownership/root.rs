//! The names that a broker reserves in the root of its data directory.

use std::io;
use std::path::Path;

use super::contents::{LogDirContents, inspect, read_head, starts_with_any};
use super::names::{is_log_entry, is_number, is_pending_deletion, parse_partition, split_suffix};
use super::removal::remove_tree;
use crate::checkpoint;
use crate::dir::{CLEAN_SHUTDOWN, LOCK};
use crate::disk_space::RESERVE_FILE;
use crate::error::StorageError;
use crate::fs::{DirEntry, FileSystem};
use crate::journal::format::parse_file_name;
use crate::journal::replay::DAMAGED_SUFFIX;
use crate::meta_properties::{self, MetaProperties};

const METADATA_LOG: &str = "__cluster_metadata-0";

/// The names of the files that a broker overwrites or deletes, paired with each file's expected prefix. The same names
/// with the suffix `.tmp` are reserved too. An empty prefix accepts any content.
const RESERVED_FILES: [(&str, &[u8]); 12] = [
    (meta_properties::FILE, b"#\n"),
    (CLEAN_SHUTDOWN, b"{"),
    (checkpoint::RECOVERY_POINT, b"0\n"),
    (checkpoint::HIGH_WATERMARK, b"0\n"),
    (checkpoint::LOG_START, b"0\n"),
    (checkpoint::CLEANER, b"0\n"),
    (RESERVE_FILE, b"\xc7\x4b\x67\x48"),
    (".disk-probe", b"\n"),
    (".address", b"{\"process\":"),
    (".unconfigured", b"\0"),
    ("deleted-tiered-topics", b""),
    ("object-store-checkpoint", b""),
];

fn reserved_prefix(name: &str) -> Option<&'static [u8]> {
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    RESERVED_FILES.iter().find(|(reserved, _)| *reserved == name).map(|(_, prefix)| *prefix)
}

/// Checks that the reserved names in `root` are not used by the user's files, judging by each file's first bytes. Skips
/// the check if `root` contains `meta.properties` or cannot be listed.
///
/// # Errors
/// [`StorageError::Foreign`] for a name collision, and file system errors.
pub fn check_unformatted(fs: &dyn FileSystem, root: &Path) -> Result<(), StorageError> {
    let entries = match fs.list(root) {
        Ok(entries) if !MetaProperties::is_in(fs, root) => entries,
        // Opening the directory reports why it cannot be read.
        _ => return Ok(()),
    };

    for entry in entries {
        let path = root.join(&entry.name);
        let is_file = !entry.is_dir && !entry.is_link;
        let is_ours = match (entry.name.as_str(), reserved_prefix(&entry.name)) {
            (METADATA_LOG, _) => inspect(fs, &path).map(|contents| contents != LogDirContents::Foreign),
            (LOCK, _) | (_, Some(_)) if !is_file => Ok(false),
            // A broker's lock file is empty or contains a process ID.
            (LOCK, _) => read_head(fs, &path).map(|head| head.iter().all(|byte| byte.is_ascii_digit() || *byte == 0)),
            (_, Some(prefix)) => starts_with_any(fs, &path, &[prefix]),
            (_, None) => Ok(true),
        };
        if !is_ours.map_err(StorageError::io("reading", &path))? {
            return Err(collision(&path));
        }
    }
    Ok(())
}

/// Checks that `path` is missing, or is a regular file that starts with `prefix` or with what a crash could leave of
/// it.
///
/// # Errors
/// [`StorageError::Foreign`] for a name collision, and file system errors.
pub fn check_replaceable(fs: &dyn FileSystem, path: &Path, prefix: &[u8]) -> Result<(), StorageError> {
    let is_ours = || io::Result::Ok(fs.read_link(path)?.is_none() && starts_with_any(fs, path, &[prefix])?);
    if is_ours().map_err(StorageError::io("reading", path))? { Ok(()) } else { Err(collision(path)) }
}

fn collision(path: &Path) -> StorageError {
    let text = "a data directory needs this name for its own use, but Strandline did not create this path: move it, or \
                choose another directory";
    StorageError::Foreign { path: path.to_owned(), text: text.to_owned() }
}

/// The [`OwnershipRule`](super::OwnershipRule) of the data directory `root`, including its logs.
pub fn is_data_dir_entry(root: &Path, parent: &Path, entry: &DirEntry) -> bool {
    let name = entry.name.as_str();
    if parent != root {
        is_log_entry(parent, entry)
    } else if entry.is_dir {
        parse_partition(name).is_some() || split_suffix(name).is_some()
    } else {
        let is_cache_file = name.strip_prefix("object-store-cache.").is_some_and(is_number);
        let is_journal = parse_file_name(name.strip_suffix(DAMAGED_SUFFIX).unwrap_or(name)).is_some();
        let is_reserved = name == LOCK || reserved_prefix(name).is_some();
        !entry.is_link && (is_reserved || is_cache_file || is_journal || is_pending_deletion(name))
    }
}

/// Deletes a stopped broker's files, and its data directory unless that contains anything else.
///
/// # Errors
/// File system errors.
pub fn remove_data_dir(fs: &dyn FileSystem, root: &Path) -> io::Result<()> {
    let mut foreign_dirs = Vec::new();
    for entry in fs.list(root)?.into_iter().filter(|entry| entry.is_dir && is_data_dir_entry(root, root, entry)) {
        if inspect(fs, &root.join(&entry.name))? == LogDirContents::Foreign {
            foreign_dirs.push(entry);
        }
    }
    remove_tree(fs, root, &|parent, entry| is_data_dir_entry(root, parent, entry) && !foreign_dirs.contains(entry))
}
