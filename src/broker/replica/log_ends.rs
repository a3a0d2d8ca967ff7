//! Reports the state of a broker's logs, so that the controller does not elect a replica that has lost records.

use std::collections::BTreeSet;

use strandline_common::ids::{Offset, TopicPartition};
use strandline_log::checkpoint::CheckpointOffsets;
use strandline_metadata::plan::{LeaderlessPartition, ReportedReplicaLogEnd};

use super::manager::ReplicaManager;

/// The range of a partition's committed records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionOffsets {
    /// The log start offset.
    pub log_start: Offset,
    /// The high watermark.
    pub high_watermark: Offset,
}

/// Returns whether the log dir may be new, or is missing the directory of a partition that had records.
pub(super) fn are_logs_lost(
    partition_dirs: &BTreeSet<TopicPartition>,
    missing: &CheckpointOffsets,
    was_clean: bool,
) -> bool {
    let mut lost = missing.iter();
    // No checkpointed partition is missing, but the log dir may be new if it is empty and not marked as clean.
    let Some((partition, high_watermark)) = lost.next() else { return partition_dirs.is_empty() && !was_clean };
    tracing::error!(
        %partition,
        high_watermark,
        others = lost.count(),
        "the directory of a non-empty partition is missing"
    );
    true
}

impl ReplicaManager {
    /// Returns the log start offset and the high watermark of a partition without opening it. If it is not open, these
    /// are the last checkpointed offsets, or 0 where none was saved.
    pub fn offsets(&self, id: &TopicPartition) -> PartitionOffsets {
        if let Some(open) = self.get(&id.topic, id.partition) {
            return PartitionOffsets { log_start: open.log_start_offset(), high_watermark: open.high_watermark() };
        }

        let checkpoints = self.checkpoints.lock();
        let saved = |offsets: &CheckpointOffsets| offsets.get(id).copied().unwrap_or(0);
        PartitionOffsets {
            log_start: saved(&checkpoints.log_starts),
            high_watermark: saved(&checkpoints.high_watermarks),
        }
    }

    /// Marks logs with a missing or corrupt tail as lost. Does nothing after an unclean shutdown, when no log is
    /// trusted anyway.
    ///
    /// This reads the tail of every non-empty log, so call it only on a broker whose partitions have other replicas.
    pub fn find_short_logs(&mut self) {
        if !self.dir.was_clean() {
            return;
        }

        for partition in self.unopened_partitions.get_mut().iter() {
            // An unreadable directory is reported when its log is opened.
            if let Ok(Some(problem)) = self.dir.lost_end(partition) {
                tracing::error!(%partition, problem, "a log has lost records since the last shutdown");
                self.short_logs.get_mut().insert(partition.clone());
                self.has_lost_logs = true;
            } else if matches!(self.dir.topic_id(partition), Ok(None))
                && matches!(self.dir.holds_records(partition), Ok(true))
            {
                // The directory may be set aside as a stray, so this replica must not remain an eligible leader.
                tracing::warn!(%partition, "a partition directory has records but no topic id");
                self.has_lost_logs = true;
            }
        }

        if self.has_lost_logs {
            // If the broker stops before reporting the loss, the next startup must not treat the shutdown as clean.
            self.set_broker_epoch(-1);
        }
    }

    /// Logs that a log cannot be opened, unless the previous attempt failed with the same error.
    pub fn log_open_failure(&self, partition: &TopicPartition, error: &str) {
        let previous = self.open_failures.lock().insert(partition.clone(), error.to_owned());
        if previous.as_deref() != Some(error) {
            tracing::error!(%partition, error, "could not open the log of a partition");
        }
    }

    /// Returns whether the log dir was empty at startup, or was missing logs that it used to contain.
    pub fn has_lost_logs(&self) -> bool {
        self.has_lost_logs
    }

    /// Returns the log end of a leaderless partition, without opening its log.
    pub fn log_end(&self, leaderless: &LeaderlessPartition) -> ReportedReplicaLogEnd {
        let id = &leaderless.id;
        let topic_id = leaderless.topic_id;
        let leader_epoch = leaderless.leader_epoch;
        let empty = ReportedReplicaLogEnd {
            topic_id,
            partition: id.partition,
            leader_epoch,
            last_epoch: -1,
            offset: 0,
            is_estimate: false,
        };
        if !self.has(id) {
            return empty;
        }

        // Until the replica has applied this leader epoch, its log may still change.
        let replica = self.get(&id.topic, id.partition);
        match replica.filter(|partition| partition.topic_id() == topic_id && partition.leader_epoch() == leader_epoch) {
            Some(partition) => {
                let offset = partition.log_end_offset();
                ReportedReplicaLogEnd { last_epoch: partition.epoch_of(offset - 1), offset, ..empty }
            }
            None => ReportedReplicaLogEnd { offset: self.offsets(id).high_watermark, is_estimate: true, ..empty },
        }
    }
}
