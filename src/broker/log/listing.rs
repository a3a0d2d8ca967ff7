//! Classifies the files in a partition's directory for recovery.

use super::column_cache::names::ChunkFileName;
use super::fs::DirEntry;
use super::manifest;
use super::ownership::is_log_file;
use super::recovery::base_of;
use super::time_bounds::file::FILE as TIME_BOUNDS;

/// The file names in a partition's directory, grouped by how recovery handles them. Each list is sorted.
#[derive(Debug, Default)]
pub(super) struct DirectoryListing {
    /// Files that are kept.
    pub(super) kept_files: Vec<String>,
    /// Complete compacted segments that have not replaced their source segments yet.
    pub(super) swap_files: Vec<String>,
    /// Leftover files to remove.
    pub(super) leftover_files: Vec<String>,
}

/// Classifies the log's files into a [`DirectoryListing`], ignoring the user's files.
pub(super) fn classify_files(entries: Vec<DirEntry>) -> DirectoryListing {
    let mut names: Vec<String> = entries.into_iter().filter(is_log_file).map(|entry| entry.name).collect();
    names.sort_unstable();

    let is_dead = |name: &str| {
        ![manifest::FILE, TIME_BOUNDS].contains(&name)
            && ChunkFileName::parse(name).is_none()
            && [".deleted", ".cleaned", ".tmp"].iter().any(|suffix| name.ends_with(suffix))
    };
    // After an interrupted segment split, remove the `.swap` parts along with the unfinished `.cleaned` part.
    let cleaned = names.iter().filter(|name| name.ends_with(".cleaned")).filter_map(|name| base_of(name)).min();

    let mut listing = DirectoryListing::default();
    for name in names {
        let is_swap = name.ends_with(".swap");
        let is_partial_split =
            is_swap && cleaned.zip(base_of(&name)).is_some_and(|(first_cleaned, base)| base >= first_cleaned);
        if is_dead(&name) || is_partial_split {
            listing.leftover_files.push(name);
        } else if is_swap {
            listing.swap_files.push(name);
        } else {
            listing.kept_files.push(name);
        }
    }
    listing
}
