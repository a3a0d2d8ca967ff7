//! Reads the metadata of a single-node cluster without starting its controller.

use strandline_common::ids::Timestamp;
use strandline_log::LogDir;
use strandline_metadata::MetadataImage;

use super::journal::MetadataLog;
use super::types::EntryPayload;
use super::{ControllerError, QuorumNode, SnapshotThresholds, batches};

/// Replays the whole metadata log and returns the resulting image. Opening the log may repair it.
///
/// # Errors
/// Fails on a file system error or corrupt metadata.
pub fn replay_metadata(dir: &LogDir, node: &QuorumNode, now: Timestamp) -> Result<MetadataImage, ControllerError> {
    let (journal, restored) =
        MetadataLog::open(dir, node, now, SnapshotThresholds { bytes: u64::MAX, interval_ms: 0 })?;
    let mut image = restored.image;
    let first = restored.last_log_id.map_or(0, |last| last.index + 1);

    for entry in journal.entries(first..u64::MAX, usize::MAX)? {
        if matches!(entry.content, EntryPayload::Blank | EntryPayload::Membership(_)) {
            continue;
        }

        let unknown_offset = -1;
        let base_offset = batches::parse(&entry.batch, unknown_offset)?.base_offset();
        for (offset, record) in (base_offset..).zip(MetadataLog::records_of(&entry)?.iter()) {
            image.apply(record).map_err(|source| ControllerError::Image { offset, source })?;
        }
    }
    Ok(image)
}
