//! Takeover of an Apache Kafka data directory. Kafka's metadata log is left untouched so that Kafka can restart on it.
//!
//! ```text
//! __cluster_metadata-0/       Kafka's log and snapshots; Kafka ignores subdirectories
//!   strandline/               this node's log, which starts with a snapshot of Kafka's metadata
//!     kafka-end-offset        the end offset of Kafka's log at the takeover
//!   strandline-1234/          the log from an earlier takeover, set aside because Kafka ran again
//! ```
//! If Kafka's log has grown, Kafka has run since the takeover, and its metadata is imported again.
//!
//! Crash: `kafka-end-offset` is written last. A directory without it is removed and recreated.

use std::path::{Path, PathBuf};

use strandline_common::ids::{Offset, ProducerId, Timestamp};
use strandline_log::fs::{FileSystem, FsyncMode, read_file, replace_file, with_suffix};
use strandline_log::{Log, LogDir, StorageError, ownership};

/// The subdirectory of Kafka's metadata directory that holds this node's log.
const OWN_DIR: &str = "strandline";
/// The file that stores the end offset of Kafka's log at takeover.
const KAFKA_END: &str = "kafka-end-offset";

/// Returns the directory of this node's log, given `__cluster_metadata-0`.
pub(super) fn node_log_dir(fs: &dyn FileSystem, dir: &Path) -> Result<PathBuf, StorageError> {
    let path = dir.join(OWN_DIR).join(KAFKA_END);
    let is_taken_over = fs.stat(&path).map_err(StorageError::io("reading", &path))?.is_some();
    Ok(if is_taken_over { dir.join(OWN_DIR) } else { dir.to_owned() })
}

/// Returns this node's metadata log: the continuation of `found` if one exists and Kafka has not run since, otherwise
/// `found` itself.
pub(super) fn open_node_log(dir: &LogDir, found: Log, now: Timestamp) -> Result<Log, StorageError> {
    let fs = dir.file_cache().fs();
    let own_path = found.dir().join(OWN_DIR);
    let path = own_path.join(KAFKA_END);
    let Some(text) = read_file(fs.as_ref(), &path, 64).map_err(StorageError::io("reading", &path))? else {
        return Ok(found);
    };

    // `end` is where Kafka's log (`found`) ended when this node took over. A longer log means that Kafka has run since.
    let end = String::from_utf8_lossy(&text).trim().parse().unwrap_or(Offset::MAX);
    if found.log_end_offset() <= end {
        return open(dir, &found, now);
    }

    let earlier = with_suffix(&own_path, &format!("-{end}"));
    ownership::move_log(fs.as_ref(), &own_path, &earlier).map_err(StorageError::io("renaming", &own_path))?;
    tracing::warn!(kept = %earlier.display(), "Apache Kafka has run on this data dir again: continuing from its metadata");
    Ok(found)
}

/// Closes Kafka's log and returns a new, empty log that starts at `end`.
pub(super) fn start_continuation_log(
    dir: &LogDir,
    kafka_log: &mut Log,
    end: Offset,
    now: Timestamp,
) -> Result<Log, StorageError> {
    let fs = dir.file_cache().fs();
    let own = kafka_log.dir().join(OWN_DIR);
    kafka_log.close()?;
    // Remove any continuation log left by an interrupted conversion.
    if fs.stat(&own).map_err(StorageError::io("reading", &own))?.is_some() {
        ownership::remove_log(fs.as_ref(), &own).map_err(StorageError::io("removing", &own))?;
    }
    let mut log = open(dir, kafka_log, now)?;
    log.truncate_fully_and_start_at(end, now)?;
    Ok(log)
}

/// Records that the log in `own` has a snapshot of Kafka's metadata up to `end`.
pub(super) fn mark_converted(fs: &dyn FileSystem, own: &Path, end: Offset) -> Result<(), StorageError> {
    let path = own.join(KAFKA_END);
    replace_file(fs, &path, end.to_string().as_bytes(), FsyncMode::Synced)
        .map_err(StorageError::io("writing", &path))?;
    tracing::warn!(
        "this is a data dir of Apache Kafka, whose metadata stays as it is. Kafka can start on it again, but will not know the \
         topics, partitions, configs, users and ACLs that are created, changed or deleted from now on"
    );
    Ok(())
}

/// Returns the first producer ID to allocate after a takeover. If Kafka runs again, it resumes its own ID sequence, and
/// would treat a new producer's first batches as duplicates if Strandline had used the same ID. Deriving the ID from
/// the time also keeps successive takeovers apart.
pub(super) fn first_producer_id(now: Timestamp) -> ProducerId {
    now.saturating_mul(1000)
}

fn open(dir: &LogDir, kafka_log: &Log, now: Timestamp) -> Result<Log, StorageError> {
    let id = kafka_log.partition().clone();
    let own = kafka_log.dir().join(OWN_DIR);
    kafka_log.release();
    let (log, report) = dir.open_log_in(own, id.clone(), kafka_log.config().clone(), now)?;
    report.notes.iter().for_each(|note| tracing::warn!(partition = %id, "{note}"));
    Ok(log)
}
