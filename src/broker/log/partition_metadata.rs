//! The `partition.metadata` file, which stores the id of the topic that owns a partition's directory.
//!
//! ```text
//! version: 0
//! topic_id: MkU3OEVBNTcwNTJENDM2Qg
//! assignment_epoch: 12
//! ```
//! If the stored id differs from the cluster's id for that topic name, the directory belongs to a topic that has since
//! been deleted and recreated.
//!
//! The last line exists only in a log that a reassignment created, and holds the partition epoch that added the
//! replica. Apache Kafka and earlier Strandline releases ignore it.
//!
//! Crash: the file is replaced atomically, but is only fsynced along with the first records, to keep topic creation
//! fast. If it is empty or missing, the records in the directory may belong to a deleted topic.

use std::io;
use std::path::Path;

use strandline_common::ids::Uuid;

use super::error::{FileCorruption, StorageError};
use super::fs::{FileSystem, FsyncMode, OpenMode, read_file, replace_file};

/// The file's name.
pub const FILE: &str = "partition.metadata";
const ASSIGNMENT_EPOCH_PREFIX: &str = "assignment_epoch: ";

/// Serializes a topic id in the file's format.
pub fn encode(topic_id: Uuid) -> String {
    format!("version: 0\ntopic_id: {topic_id}")
}

/// Parses the file's text.
pub fn decode(text: &[u8]) -> Result<Uuid, FileCorruption> {
    let text = String::from_utf8_lossy(text);
    let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(": "));
    match (value("version"), value("topic_id").map(str::parse)) {
        (Some("0"), Some(Ok(topic_id))) => Ok(topic_id),
        _ => Err(FileCorruption(format!("{text:?} is not \"version: 0\" and a topic_id"))),
    }
}

/// Reads the topic id in the partition directory `dir`. Returns `None` if the file is missing or invalid.
pub fn read(fs: &dyn FileSystem, dir: &Path) -> Result<Option<Uuid>, StorageError> {
    let path = dir.join(FILE);
    let text = read_file(fs, &path, 4096).map_err(StorageError::io("reading", &path))?;
    Ok(text.and_then(|text| decode(&text).ok()))
}

/// Writes the topic id to the partition directory `dir`.
pub fn write(fs: &dyn FileSystem, dir: &Path, topic_id: Uuid) -> Result<(), StorageError> {
    let path = dir.join(FILE);
    replace_file(fs, &path, encode(topic_id).as_bytes(), FsyncMode::Lazy).map_err(StorageError::io("writing", &path))
}

/// Like [`write()`], but also stores the assignment epoch.
pub(crate) fn write_assignment(
    fs: &dyn FileSystem,
    dir: &Path,
    topic_id: Uuid,
    epoch: i32,
) -> Result<(), StorageError> {
    let path = dir.join(FILE);
    let text = format!("{}\n{ASSIGNMENT_EPOCH_PREFIX}{epoch}", encode(topic_id));
    replace_file(fs, &path, text.as_bytes(), FsyncMode::Lazy).map_err(StorageError::io("writing", &path))
}

/// Reads the assignment epoch in the partition directory `dir`. Returns `None` if it is missing or invalid.
pub(crate) fn read_assignment_epoch(fs: &dyn FileSystem, dir: &Path) -> Result<Option<i32>, StorageError> {
    let path = dir.join(FILE);
    let bytes = read_file(fs, &path, 4096).map_err(StorageError::io("reading", &path))?.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.lines().find_map(|line| line.strip_prefix(ASSIGNMENT_EPOCH_PREFIX)?.parse().ok()))
}

/// Fsyncs the file in the partition directory `dir`, if it exists.
pub(crate) fn sync(fs: &dyn FileSystem, dir: &Path) -> Result<(), StorageError> {
    let path = dir.join(FILE);
    match fs.open(&path, OpenMode::Read).and_then(|file| file.sync()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        synced => synced.map_err(StorageError::io("syncing", &path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_topic_id_survives_a_round_trip() {
        let id = Uuid::random();
        assert_eq!(decode(encode(id).as_bytes()).unwrap(), id);
        assert!(decode(b"").is_err() && decode(b"version: 1\ntopic_id: AAAAAAAAAAAAAAAAAAAAAQ").is_err());
    }
}
