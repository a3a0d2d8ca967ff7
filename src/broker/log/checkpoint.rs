//! Offset checkpoints: small text files that store one offset for each partition in a log directory.
//!
//! ```text
//! 0                    version
//! 2                    how many lines follow
//! flights 0 1234       topic, partition, offset
//! flights 1 99
//! ```
//! Four files in the root of the log directory use this format: `recovery-point-offset-checkpoint` (everything before
//! this offset is fsynced), `replication-offset-checkpoint` (the high watermark), `log-start-offset-checkpoint` (the
//! log start offset, if DeleteRecords advanced it into the middle of a segment) and `cleaner-offset-checkpoint` (the
//! log is compacted up to this offset).
//!
//! Crash: a checkpoint is replaced atomically (write a temporary file, fsync, rename), so either the old or the new
//! version survives. A corrupt checkpoint is reported and treated as empty. Losing the recovery points only slows down
//! recovery, but losing the log start offsets can make deleted records readable again.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use strandline_common::ids::{Offset, TopicPartition};

use super::error::{FileCorruption, StorageError};
use super::fs::{FileSystem, FsyncMode, read_file, replace_file};

/// The checkpoint of recovery points. All data before a recovery point is fsynced.
pub const RECOVERY_POINT: &str = "recovery-point-offset-checkpoint";
/// The checkpoint of high watermarks.
pub const HIGH_WATERMARK: &str = "replication-offset-checkpoint";
/// The checkpoint of log start offsets.
pub const LOG_START: &str = "log-start-offset-checkpoint";
/// The checkpoint of the offsets up to which logs are compacted.
pub const CLEANER: &str = "cleaner-offset-checkpoint";

/// The size limit of a checkpoint file, in bytes.
pub(crate) const MAX_LEN: usize = 256 << 20;

/// An offset for each partition.
pub type CheckpointOffsets = BTreeMap<TopicPartition, Offset>;

/// Serializes a checkpoint.
pub fn encode(offsets: &CheckpointOffsets) -> String {
    let mut text = format!("0\n{}\n", offsets.len());
    for (partition, offset) in offsets {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{} {} {offset}", partition.topic, partition.partition);
    }
    text
}

/// Parses a checkpoint's text.
pub fn decode(text: &[u8]) -> Result<CheckpointOffsets, FileCorruption> {
    let mut offsets = CheckpointOffsets::new();
    for line in lines(text)? {
        let Some((partition, offset)) = decode_line(line) else {
            return Err(FileCorruption(format!("{line:?} is not \"topic partition offset\"")));
        };
        offsets.insert(partition, offset);
    }
    Ok(offsets)
}

fn decode_line(line: &str) -> Option<(TopicPartition, Offset)> {
    let mut words = line.split_ascii_whitespace();
    let topic = words.next()?;
    let index: i32 = words.next()?.parse().ok()?;
    let offset: Offset = words.next()?.parse().ok()?;

    let is_complete = words.next().is_none();
    is_complete.then(|| (TopicPartition::new(topic, index), offset))
}

/// Validates the version and the entry count, and returns the entry lines. Also used by the leader epoch checkpoint.
pub(super) fn lines(text: &[u8]) -> Result<Vec<&str>, FileCorruption> {
    let text = std::str::from_utf8(text).map_err(|_| FileCorruption("not a text file".to_owned()))?;
    // Kafka initially creates checkpoints as empty files.
    if text.is_empty() {
        return Ok(Vec::new());
    }

    let mut lines = text.lines();
    match lines.next() {
        Some("0") => {}
        version => return Err(FileCorruption(format!("its version is {:?}: it must be \"0\"", version.unwrap_or("")))),
    }

    let count = lines.next().unwrap_or("");
    let lines: Vec<_> = lines.collect();
    match count.parse::<usize>() {
        Ok(count) if count == lines.len() => Ok(lines),
        _ => Err(FileCorruption(format!("it has {} entries, but its second line is {count:?}", lines.len()))),
    }
}

/// Reads the checkpoint `name` in the log directory `root`. A missing file is treated as empty.
pub fn read(fs: &dyn FileSystem, root: &Path, name: &str) -> Result<CheckpointOffsets, StorageError> {
    let path = root.join(name);
    match read_file(fs, &path, MAX_LEN).map_err(StorageError::io("reading", &path))? {
        None => Ok(CheckpointOffsets::new()),
        Some(text) => decode(&text).map_err(|damage| StorageError::Damaged { path, damage }),
    }
}

/// Atomically replaces and fsyncs the checkpoint `name` in the log directory `root`.
pub fn write(fs: &dyn FileSystem, root: &Path, name: &str, offsets: &CheckpointOffsets) -> Result<(), StorageError> {
    let path = root.join(name);
    replace_file(fs, &path, encode(offsets).as_bytes(), FsyncMode::Synced).map_err(StorageError::io("writing", &path))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fs::RealFs;

    #[test]
    fn checkpoint_round_trips_in_kafka_format() {
        let dir = tempfile::tempdir().unwrap();
        let offsets = CheckpointOffsets::from([
            (TopicPartition::new("flights", 1), 99),
            (TopicPartition::new("__consumer_offsets", 0), 1 << 40),
        ]);
        assert_eq!(read(&RealFs, dir.path(), LOG_START).unwrap(), CheckpointOffsets::new());
        write(&RealFs, dir.path(), LOG_START, &offsets).unwrap();
        let text = std::fs::read_to_string(dir.path().join(LOG_START)).unwrap();
        assert_eq!(text, "0\n2\n__consumer_offsets 0 1099511627776\nflights 1 99\n");
        assert_eq!(read(&RealFs, dir.path(), LOG_START).unwrap(), offsets);
    }

    #[test]
    fn invalid_checkpoints_are_reported() {
        let text = |text: &str| decode(text.as_bytes()).unwrap_err().to_string();
        assert!(text("1\n0\n").contains("version is \"1\""));
        assert!(text("0\n2\na 0 1\n").contains("1 entries, but its second line is \"2\""));
        assert!(text("0\n1\na b 1\n").contains("\"a b 1\""));
        assert!(text("\n").contains("version"));
        assert_eq!(decode(b"").unwrap(), CheckpointOffsets::new());
    }

    proptest! {
        #[test]
        fn decode_never_panics_on_random_input(text in "[0-9a \n-]{0,60}") {
            let _ = decode(text.as_bytes());
        }
    }
}
