//! Reads the metadata without starting a controller.

use std::path::Path;

use strandline_common::ids::Timestamp;
use strandline_log::fs::{FileSystem, read_file};
use strandline_log::{LogDir, StorageError, ownership};
use strandline_metadata::MetadataImage;

use super::journal::MetadataLog;
use super::snapshot::{self, SnapshotId};
use super::types::EntryPayload;
use super::{ControllerError, QuorumNode, SnapshotThresholds, batches, from_kafka, metadata_dir};

/// Replays the whole metadata log of a single-node cluster, and returns the resulting image. Opening the log may repair it.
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

/// Returns the metadata in the log dir `root`, up to the first torn batch. Does not modify any file.
///
/// # Errors
/// Fails on a file system error or corrupt metadata, and if the directory has no metadata log.
pub fn peek_metadata(fs: &dyn FileSystem, root: &Path) -> Result<MetadataImage, ControllerError> {
    let dir = from_kafka::node_log_dir(fs, &metadata_dir(root))?;
    let files = fs.list(&dir).map_err(StorageError::io("listing", &dir))?;

    let mut image = MetadataImage::default();
    let snapshot_id = files.iter().filter_map(|file| SnapshotId::from_name(&file.name)).max();
    if let Some(id) = snapshot_id
        && let Some(bytes) = snapshot::read(fs, &dir, id)?
    {
        image = snapshot::decode(&bytes)?.image;
    }

    let mut segments: Vec<_> = files.iter().filter(|file| ownership::segment_base(&file.name).is_some()).collect();
    segments.sort_unstable_by_key(|file| &file.name);
    let snapshot_end = snapshot_id.map_or(0, |id| id.offset);
    for segment in segments {
        let path = dir.join(&segment.name);
        let bytes = read_file(fs, &path, usize::MAX).map_err(StorageError::io("reading", &path))?.unwrap_or_default();
        for batch in strandline_record::batches(&bytes) {
            let Ok(batch) = batch.and_then(|batch| batch.verify_crc().map(|()| batch)) else { return Ok(image) };
            for (offset, record) in (batch.base_offset()..).zip(batches::records(batch.as_bytes())?) {
                if offset >= snapshot_end {
                    image.apply(&record).map_err(|source| ControllerError::Image { offset, source })?;
                }
            }
        }
    }
    Ok(image)
}
