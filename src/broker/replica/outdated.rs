//! Replaces a log that is left from an earlier assignment of its partition to this broker.
//!
//! A broker that is down can miss both the removal of its replica and a reassignment that adds it back. In between, the
//! other replicas may have removed tombstones and transaction markers, so resuming the old log would restore deleted
//! keys and leave transactions open forever.
//!
//! The metadata holds an *assignment epoch* for each added replica until it joins the ISR, and a log that is created
//! during that time stores the epoch. A log with any other epoch is outdated. Since its replica has not been in sync,
//! the cluster does not rely on its records. They may still become the only copy, so:
//!
//! - The log stays in place while the partition has no leader, and an unclean election can choose it.
//! - Otherwise it is quarantined, and deleted only once the leader has reported a high watermark that covers it.
//!
//! Crash: before the rename, the log is found to be outdated again. After it, the replica is an empty follower.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use strandline_log::{LogDir, StorageError};

use super::quarantine::QuarantinedLog;
use super::{Partition, PartitionSpec, ReplicaManager};

const QUARANTINE_REASON: &str = "outdated";

/// The outdated logs that have been replaced, but not deleted yet.
#[derive(Debug)]
pub(super) struct OutdatedLogs(Mutex<Vec<QuarantinedLog>>);

impl OutdatedLogs {
    /// Finds the logs that an earlier run has replaced.
    pub(super) fn load(dir: &LogDir) -> Result<OutdatedLogs, StorageError> {
        Ok(OutdatedLogs(Mutex::new(QuarantinedLog::find_all(dir, QUARANTINE_REASON)?)))
    }

    pub(super) fn all(&self) -> Vec<QuarantinedLog> {
        self.0.lock().clone()
    }

    /// Stops tracking a log. Returns `false` if another thread already has.
    fn take(&self, log: &QuarantinedLog) -> bool {
        self.0.lock().extract_if(.., |other| other.path == log.path).count() > 0
    }
}

impl Partition {
    /// Returns whether this follower's log predates the assignment in `spec`.
    pub(super) fn is_outdated(&self, spec: &PartitionSpec) -> Result<bool, StorageError> {
        let has_other_leader = spec.leader >= 0 && spec.leader != spec.local_id;
        let is_current = spec.partition_epoch >= self.partition_epoch();
        if spec.assignment_epoch.is_none() || !has_other_leader || !is_current {
            return Ok(false);
        }
        Ok(self.with_log(|log| log.assignment_epoch())? != spec.assignment_epoch)
    }
}

impl ReplicaManager {
    /// Quarantines an outdated log, and returns the partition with an empty one.
    pub(super) fn replace_outdated_log(
        &self,
        partition: &Partition,
        spec: &PartitionSpec,
    ) -> Result<Arc<Partition>, StorageError> {
        debug_assert!(!spec.isr.contains(&spec.local_id), "the cluster does not rely on this replica");
        let _claim = self.openings.claim(&spec.id);

        // The checkpointed high watermark may still be 0 after a crash, so a non-empty log counts as at least 1.
        let has_records = partition.size() > 0;
        let high_watermark = partition.high_watermark().max(has_records.into());
        let old = QuarantinedLog::new(&self.dir, partition, QUARANTINE_REASON, high_watermark);
        self.evict(partition, |log| self.dir.move_log(log, old.path.clone()))?;
        self.outdated_logs.0.lock().push(old);

        tracing::info!(
            partition = %spec.id,
            leader = spec.leader,
            "the replica was removed and assigned again: fetching its log from the start"
        );
        self.open_replacement(spec)
    }

    /// Deletes the outdated logs whose records the leader has. If the leader turns out to lack some, keeps the log as
    /// an ordinary stray directory.
    pub(super) fn release_outdated_logs(&self) -> Result<(), StorageError> {
        for (partition, old) in self.with_replacements(self.outdated_logs.all()) {
            let is_in_isr = partition.is_in_isr();
            let leader_high_watermark = partition.inner.lock().leader_high_watermark;

            if leader_high_watermark.max(partition.high_watermark()) >= old.high_watermark {
                self.delete_outdated_log(&old)?;
            } else if is_in_isr && self.outdated_logs.take(&old) {
                let kept = old.keep_as_stray(&self.dir)?;
                tracing::warn!(
                    partition = %partition.id(),
                    "kept the log from an earlier assignment as {}, because it has records that the leader lacks",
                    kept.display()
                );
            }
        }
        Ok(())
    }

    /// Deletes the outdated logs of a replica that has been removed.
    pub(super) fn delete_outdated_logs(&self, spec: &PartitionSpec) -> Result<(), StorageError> {
        let mut logs = self.outdated_logs.all();
        logs.retain(|old| old.topic_id == spec.topic_id && old.partition == spec.id.partition);
        logs.iter().try_for_each(|old| self.delete_outdated_log(old))
    }

    /// After an error, the directory is reported as a stray.
    fn delete_outdated_log(&self, old: &QuarantinedLog) -> Result<(), StorageError> {
        if !self.outdated_logs.take(old) {
            return Ok(());
        }
        match self.dir.remove_log_dir(&old.path) {
            // The user, or the cleanup of deleted topics, has removed the directory.
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}
