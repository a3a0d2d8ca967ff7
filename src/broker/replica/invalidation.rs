//! Resets the broker's state about a log when that log is truncated, replaced or removed.
//!
//! Most of this state is keyed by topic name and partition index, so it would otherwise apply to whichever records
//! take the old ones' place. Any new state about a log belongs in this table and in this module.
//!
//! | state | truncated | replaced by an empty log | removed from this broker |
//! |---|---|---|---|
//! | the four offset checkpoints | lowered | dropped | dropped |
//! | the open partition, its fetcher and its waiting requests | | closed | closed |
//! | the lists of lost, short, unidentified and uncleanable logs | | dropped | dropped |
//! | the election time, reported record losses and the last opening error | | | dropped |
//! | logs kept from an earlier assignment ([`outdated`](super::outdated)) | | | deleted |
//!
//! A log is replaced when it is corrupt, belongs to another topic or predates the replica's assignment. It is removed
//! when its topic is deleted or the replica is reassigned.
//!
//! Work in flight needs no reset, because it identifies its log. Flushes and compactions carry the log's truncation
//! count, delayed deletions follow the log's directory, and ISR responses carry the topic ID.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_log::checkpoint::{self, CheckpointOffsets};
use strandline_log::{Log, LogDir, StorageError};

use super::manager::OffsetCheckpoints;
use super::shared_state::LogTruncationHook;
use super::{Partition, PartitionSpec, ReplicaManager};

impl OffsetCheckpoints {
    /// Returns each checkpoint with its file name.
    fn all(&mut self) -> [(&'static str, &mut CheckpointOffsets); 4] {
        [
            (checkpoint::RECOVERY_POINT, &mut self.recovery_points),
            (checkpoint::HIGH_WATERMARK, &mut self.high_watermarks),
            (checkpoint::LOG_START, &mut self.log_starts),
            (checkpoint::CLEANER, &mut self.cleaner_offsets),
        ]
    }

    /// Durably lowers a partition's offset to `end` in the checkpoints whose name `is_selected` accepts.
    fn lower_checkpoints(
        &mut self,
        dir: &LogDir,
        id: &TopicPartition,
        end: Offset,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<(), StorageError> {
        for (name, offsets) in self.all() {
            if is_selected(name) && offsets.get(id).is_some_and(|offset| *offset > end) {
                // Change a copy, so that a failed write is repeated by the next attempt.
                let mut lowered = offsets.clone();
                lowered.insert(id.clone(), end);
                dir.write_checkpoint(name, &lowered)?;
                *offsets = lowered;
            }
        }
        Ok(())
    }
}

/// Returns a hook that lowers a log's checkpoints before the log is truncated, and prevents them from being raised
/// until the truncation is done.
pub(super) fn truncation_hook(dir: &Arc<LogDir>, checkpoints: Arc<Mutex<OffsetCheckpoints>>) -> LogTruncationHook {
    // Use a weak reference, so that a lingering reader does not keep a stopped broker's log dir locked.
    let dir = Arc::downgrade(dir);
    Box::new(move |id, to, cut| {
        let Some(dir) = dir.upgrade() else { return Ok(()) };
        let mut checkpoints = checkpoints.lock();

        // Lowering the log start offset first would make deleted records readable after a crash.
        checkpoints.lower_checkpoints(&dir, id, to, |name| name != checkpoint::LOG_START)?;
        // Truncation removes whole batches, so the log may end before `to`.
        let Some(end) = cut() else { return Ok(()) };
        checkpoints.lower_checkpoints(&dir, id, end, |_| true)
    })
}

impl ReplicaManager {
    /// Lowers the checkpoints of a log that recovery has truncated. Otherwise the records that replace its tail would
    /// count as synced or compacted after the next restart.
    pub(super) fn forget_lost_tail(&self, log: &Log) -> Result<(), StorageError> {
        // Nearly every log ends below its high watermark after a power loss. That checkpoint is clamped on opening.
        let is_selected = |name: &str| [checkpoint::RECOVERY_POINT, checkpoint::CLEANER].contains(&name);
        self.checkpoints.lock().lower_checkpoints(&self.dir, log.partition(), log.log_end_offset(), is_selected)
    }

    /// Closes an open partition whose log is being replaced or removed. `move_log` must rename the log's directory.
    pub(super) fn evict<T>(
        &self,
        partition: &Partition,
        move_log: impl FnOnce(&mut Log) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let id = partition.id();
        self.fetchers.unfollow(id);
        partition.retire();
        let moved = partition.with_log(move_log)?;
        self.cleaner.forget(partition);

        let mut open = self.open_partitions.write();
        if let Some(partitions) = open.get_mut(&id.topic) {
            partitions.remove(&id.partition);
            if partitions.is_empty() {
                open.remove(&id.topic);
            }
        }
        Ok(moved)
    }

    /// Drops the state of logs whose directories are gone. Rewrites each checkpoint at most once.
    pub(super) fn forget_logs(&self, ids: &BTreeSet<TopicPartition>) -> Result<(), StorageError> {
        for id in ids {
            self.lost_logs.lock().remove(id);
            self.short_logs.lock().remove(id);
            self.logs_without_topic_id.lock().remove(id);
        }

        let mut checkpoints = self.checkpoints.lock();
        for (name, offsets) in checkpoints.all() {
            if ids.iter().any(|id| offsets.contains_key(id)) {
                let mut remaining = offsets.clone();
                remaining.retain(|id, _| !ids.contains(id));
                self.dir.write_checkpoint(name, &remaining)?;
                *offsets = remaining;
            }
        }
        Ok(())
    }

    /// Drops the state of a replica that has been removed from this broker, whether or not it had a log.
    pub(super) fn forget_replica(&self, spec: &PartitionSpec) -> Result<(), StorageError> {
        let id = &spec.id;
        self.shared_state.election_times.forget(id);
        self.shared_state.record_losses.forget(id);
        self.open_failures.lock().remove(id);
        self.delete_outdated_logs(spec)
    }
}
