//! `partition.metadata`: the id of the topic that a partition's folder belongs to.
//!
//! ```text
//! version: 0
//! topic_id: MkU3OEVBNTcwNTJENDM2Qg
//! ```
//! If the folder's topic id differs from the cluster's id for that name, the folder belongs to a topic that was deleted
//! and created again.
//!
//! Crash: the file is written beside and renamed, but not synced, because that would slow down the creation of topics.
//! It is synced with the first records. If it is empty or missing, the records beside it may belong to a deleted topic.

use std::io;
use std::path::Path;

use strandline_common::ids::Uuid;

use super::error::{FileCorruption, StorageError};
use super::fs::{FileSystem, FsyncMode, OpenMode, read_file, replace_file};

/// The file's name.
pub const FILE: &str = "partition.metadata";

/// Returns the file's text.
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

/// Reads the id in the partition's folder `dir`. Returns `None` if there is no readable one.
pub fn read(fs: &dyn FileSystem, dir: &Path) -> Result<Option<Uuid>, StorageError> {
    let path = dir.join(FILE);
    let text = read_file(fs, &path, 4096).map_err(StorageError::io("reading", &path))?;
    Ok(text.and_then(|text| decode(&text).ok()))
}

/// Writes the id into the partition's folder `dir`.
pub fn write(fs: &dyn FileSystem, dir: &Path, topic_id: Uuid) -> Result<(), StorageError> {
    let path = dir.join(FILE);
    replace_file(fs, &path, encode(topic_id).as_bytes(), FsyncMode::Lazy).map_err(StorageError::io("writing", &path))
}

/// Syncs the file in the partition's folder `dir`, if there is one.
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
