//! Unreplicated partitions whose files have disappeared.
//!
//! Such a log resumes at its saved high watermark. If it restarted at offset 0, consumer groups would skip the new
//! records below their committed offsets.

use strandline_common::ids::{Offset, TopicPartition};
use strandline_log::{Log, StorageError};

use super::{PartitionSpec, ReplicaManager};

impl ReplicaManager {
    /// Returns the partitions whose records were missing at startup, each with its saved high watermark. Excludes those
    /// that are being fetched from another replica.
    pub fn lost_logs(&self) -> Vec<(TopicPartition, Offset)> {
        self.lost_logs.lock().clone().into_iter().collect()
    }

    /// Records the loss of an empty log's records and advances it to `saved_end`, unless another replica can restore
    /// them. A tiered log is not advanced.
    pub(super) fn resume_lost_log(
        &self,
        spec: &PartitionSpec,
        log: &mut Log,
        saved_end: Offset,
    ) -> Result<(), StorageError> {
        if spec.replicas != [spec.local_id] || log.log_end_offset() >= saved_end || log.reader().size() > 0 {
            return Ok(());
        }

        // Advancing the start of a tiered log would delete its remote segments.
        if spec.config.tiered.is_none() {
            log.truncate_fully_and_start_at(saved_end, self.clock.now())?;
        }
        self.lost_logs.lock().insert(spec.id.clone(), saved_end);
        tracing::error!(
            partition = %spec.id,
            "the only replica has lost its records before offset {saved_end}: resuming at offset {}",
            log.log_end_offset()
        );
        Ok(())
    }
}
