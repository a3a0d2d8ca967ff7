//! Logs that an empty log has replaced, and that are kept until their records are known to exist elsewhere.
//!
//! The directory is renamed to `TOPIC-PARTITION.REASON_HIGHWATERMARK_UNIQUE-stray`, so its name tells a restarted
//! broker when the log may be deleted.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use strandline_common::ids::{Offset, Uuid};
use strandline_log::{LogDir, StorageError, ownership, partition_metadata};

use super::{Partition, PartitionSpec, ReplicaManager};

/// A log that has been replaced, but not deleted yet.
#[derive(Debug, Clone)]
pub(super) struct QuarantinedLog {
    pub(super) path: PathBuf,
    pub(super) topic_id: Uuid,
    pub(super) partition: i32,
    pub(super) high_watermark: Offset,
}

impl QuarantinedLog {
    /// Chooses the directory for a partition's log. `reason` must be one that [`ownership::split_suffix`] knows.
    pub(super) fn new(dir: &LogDir, partition: &Partition, reason: &str, high_watermark: Offset) -> QuarantinedLog {
        let id = partition.id();
        let name = format!("{id}.{reason}_{high_watermark}_{:032x}-stray", u128::from_be_bytes(Uuid::random().0));
        // Directory names are limited to 255 bytes.
        let path = dir.root().join(&name[name.len().saturating_sub(255)..]);
        QuarantinedLog { path, topic_id: partition.topic_id(), partition: id.partition, high_watermark }
    }

    /// Finds the logs that an earlier run has quarantined for `reason`.
    pub(super) fn find_all(dir: &LogDir, reason: &str) -> Result<Vec<QuarantinedLog>, StorageError> {
        let parse = |path: PathBuf| {
            let (id, suffix) = path.file_name()?.to_str()?.rsplit_once('.')?;
            let partition = id.rsplit_once('-')?.1.parse().ok()?;
            let high_watermark = suffix.strip_prefix(reason)?.strip_prefix('_')?.split_once('_')?.0.parse().ok()?;
            let topic_id = partition_metadata::read(dir.file_cache().fs().as_ref(), &path).ok()??;
            Some(QuarantinedLog { path, topic_id, partition, high_watermark })
        };
        Ok(dir.strays()?.into_iter().filter_map(parse).collect())
    }

    /// Turns the log into an ordinary stray directory, which only the user deletes. Returns its new path.
    pub(super) fn keep_as_stray(&self, dir: &LogDir) -> Result<PathBuf, StorageError> {
        let kept = self.path.with_extension(format!("{:032x}-stray", u128::from_be_bytes(Uuid::random().0)));
        let fs = dir.file_cache().fs().as_ref();
        ownership::move_log(fs, &self.path, &kept).map_err(StorageError::io("renaming", &self.path))?;
        Ok(kept)
    }
}

impl ReplicaManager {
    /// Opens the empty log that replaces a quarantined one. The caller must have claimed the opening.
    pub(super) fn open_replacement(&self, spec: &PartitionSpec) -> Result<Arc<Partition>, StorageError> {
        self.dir.file_cache().fs().sync_dir(self.root()).map_err(StorageError::io("syncing", self.root()))?;
        self.open_claimed(spec, None)
    }

    /// Pairs each quarantined log with its replacement, if that is open.
    pub(super) fn with_replacements(&self, logs: Vec<QuarantinedLog>) -> Vec<(Arc<Partition>, QuarantinedLog)> {
        if logs.is_empty() {
            return Vec::new();
        }

        let keyed = |partition: Arc<Partition>| ((partition.topic_id(), partition.id().partition), partition);
        let open: HashMap<_, _> = self.all_open().into_iter().map(keyed).collect();
        logs.into_iter().filter_map(|old| Some((open.get(&(old.topic_id, old.partition))?.clone(), old))).collect()
    }
}
