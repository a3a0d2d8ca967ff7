//! The exact names of logs and their files.

use std::path::Path;

use strandline_common::ids::{Offset, TopicPartition};

use crate::fs::DirEntry;
use crate::{leader_epoch, manifest, partition_metadata, segment_checkpoint};

/// An empty file that marks a former log directory, which was kept because it contains the user's files. A new log may
/// reuse that directory.
pub(super) const REUSABLE_MARKER: &str = ".strandline-partition";

/// The extensions of the files that are named after an offset.
const OFFSET_EXTENSIONS: [&str; 7] = ["log", "index", "timeindex", "txnindex", "snapshot", "producers", "checkpoint"];
/// The other files of a log. The last six occur only in the metadata log.
const FIXED_NAMES: [&str; 12] = [
    partition_metadata::FILE,
    leader_epoch::FILE,
    manifest::FILE,
    segment_checkpoint::FILE,
    "next-segment.tmp",
    REUSABLE_MARKER,
    "bootstrap.checkpoint",
    "committed-offset",
    "force-vote",
    "kafka-end-offset",
    "quorum-state",
    "voter-generations",
];
/// The suffixes of a file that is being written, replaced or deleted, or that was set aside.
const STATE_SUFFIXES: [&str; 7] = ["tmp", "part", "cleaned", "swap", "deleted", "damaged", "set-aside"];

/// The names of the entries that operating systems, file managers and Jupyter may create in any directory or volume.
const SYSTEM_ENTRIES: [&str; 17] = [
    "lost+found",
    ".directory",
    ".DS_Store",
    ".localized",
    ".DocumentRevisions-V100",
    ".Spotlight-V100",
    ".TemporaryItems",
    ".Trashes",
    ".fseventsd",
    "Icon\r",
    "$RECYCLE.BIN",
    "System Volume Information",
    "Thumbs.db",
    "desktop.ini",
    ".ipynb_checkpoints",
    ".jupyter_ystore.db",
    ".virtual_documents",
];

/// Returns whether an operating system, a file manager or Jupyter creates entries with this name.
pub fn is_system_entry(name: &str) -> bool {
    SYSTEM_ENTRIES.contains(&name) || name.starts_with("._") || name.starts_with(".Trash-")
}

/// Returns whether `text` consists of one or more decimal digits.
pub fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_unique_id(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Parses `TOPIC-PARTITION`. Rejects any spelling that the broker would not write, such as `run-01`.
pub fn parse_partition(name: &str) -> Option<TopicPartition> {
    let (topic, digits) = name.rsplit_once('-')?;
    let index: i32 = digits.parse().ok()?;
    (!topic.is_empty() && index.to_string() == digits).then(|| TopicPartition::new(topic, index))
}

/// Returns the base offset in a segment's `.log` file name, or `None` for any other name.
pub fn segment_base(name: &str) -> Option<Offset> {
    name.strip_suffix(".log").filter(|digits| digits.len() == 20 && is_number(digits))?.parse().ok()
}

/// Why a log directory has a suffix after its partition's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogDirSuffix {
    /// `.UNIQUE-delete`: the log is being deleted.
    Delete,
    /// `.UNIQUE-stray`, `.damaged_OFFSET_UNIQUE-stray` or `.outdated_OFFSET_UNIQUE-stray`: the log was set aside.
    Stray,
    /// `.UNIQUE-future`: Kafka was moving the log between disks.
    Future,
}

/// Splits the name of a renamed log directory into its original name and its suffix.
///
/// The format is `<topic>-<partition>.<unique ID>-<delete|stray|future>`. In a quarantined log's name, the unique ID
/// follows `damaged_` or `outdated_` and one more field.
pub fn split_suffix(name: &str) -> Option<(&str, LogDirSuffix)> {
    let (original, suffix) = name.rsplit_once('.')?;
    let (unique, kind) = suffix.split_once('-')?;
    let after_reason = unique.strip_prefix("damaged_").or_else(|| unique.strip_prefix("outdated_"));
    let quarantined = after_reason.and_then(|rest| rest.split_once('_'));

    let kind = match (kind, quarantined) {
        ("delete", None) => LogDirSuffix::Delete,
        ("stray", _) => LogDirSuffix::Stray,
        ("future", None) => LogDirSuffix::Future,
        _ => return None,
    };

    let has_partition = original.rsplit_once('-').is_some_and(|(_, index)| is_number(index));
    (has_partition && is_unique_id(quarantined.map_or(unique, |(_, unique)| unique))).then_some((original, kind))
}

/// Strips a log file's name from the start of `name` and returns the rest, or `None` if `name` has no such prefix.
fn after_log_name(name: &str) -> Option<&str> {
    if let Some(rest) = FIXED_NAMES.iter().find_map(|fixed| name.strip_prefix(fixed)) {
        return Some(rest);
    }

    let (stem, rest) = name.split_once('.')?;
    // The name of a metadata snapshot also contains its epoch.
    let (offset, epoch) = stem.split_once('-').unwrap_or((stem, "0000000000"));
    let is_offset = offset.len() == 20 && is_number(offset) && epoch.len() == 10 && is_number(epoch);
    if !is_offset {
        return None;
    }
    OFFSET_EXTENSIONS.iter().find_map(|extension| rest.strip_prefix(extension))
}

/// Returns whether `name` is the temporary name of a file that was deleted while still open on Windows.
pub(super) fn is_pending_deletion(name: &str) -> bool {
    name.strip_prefix(".strandline-").and_then(|rest| rest.strip_suffix(".deleted")).is_some_and(is_unique_id)
}

/// Returns whether an entry of a log directory is one of the log's files.
///
/// The broker creates no symbolic links. A link counts as a log file only if its name has no state suffix such as
/// `.tmp`, which covers a segment that an operator has moved to another disk.
pub fn is_log_file(entry: &DirEntry) -> bool {
    if entry.is_dir {
        return false;
    }
    let Some(rest) = after_log_name(&entry.name) else { return is_pending_deletion(&entry.name) };
    let Some(suffixes) = rest.strip_prefix('.') else { return rest.is_empty() };

    // The second copy that recovery sets aside is `*.2.set-aside`.
    let suffixes = match suffixes.split_once('.') {
        Some((number, rest)) if is_number(number) && rest.starts_with("set-aside") => rest,
        _ => suffixes,
    };
    !entry.is_link && suffixes.split('.').all(|suffix| STATE_SUFFIXES.contains(&suffix))
}

/// The [`OwnershipRule`](super::OwnershipRule) of a log directory.
pub fn is_log_entry(parent: &Path, entry: &DirEntry) -> bool {
    // After a takeover from Kafka, this node's metadata log is nested in the directory of Kafka's metadata log.
    let is_nested_log = entry.name == "strandline" || entry.name.strip_prefix("strandline-").is_some_and(is_number);
    let is_in_metadata_log = || {
        let parent_name = parent.file_name().unwrap_or_default();
        parent_name.as_encoded_bytes().starts_with(b"__cluster_metadata-0")
    };
    is_log_file(entry) || entry.is_dir && is_nested_log && is_in_metadata_log()
}
