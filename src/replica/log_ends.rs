//! What a broker reports about its logs, so that the controller elects no replica that has lost records.

use std::collections::BTreeSet;

use strandline_common::ids::TopicPartition;
use strandline_log::checkpoint::Offsets;
use strandline_metadata::plan::{Leaderless, LogEnd};

use super::manager::ReplicaManager;

/// Returns whether a log dir may be new, or lacks the folder of one that had records.
pub(super) fn are_logs_lost(folders: &BTreeSet<TopicPartition>, high_watermarks: &Offsets, was_clean: bool) -> bool {
    let mut lost = high_watermarks.iter().filter(|(id, offset)| **offset > 0 && !folders.contains(id));
    let Some((partition, high_watermark)) = lost.next() else { return folders.is_empty() && !was_clean };
    tracing::error!(%partition, high_watermark, others = lost.count(), "the folder of a partition with records is missing");
    true
}

impl ReplicaManager {
    /// Counts a folder whose records are gone as a lost log. After an unclean shutdown no log is trusted anyway.
    ///
    /// Lists the folder of each partition with records, which only a broker with other replicas needs to do.
    pub fn find_emptied_logs(&mut self) {
        if self.has_lost_logs || !self.dir.was_clean() {
            return;
        }
        let high_watermarks = self.kept.lock().high_watermarks.clone();
        let mut with_records = high_watermarks.iter().filter(|(_, offset)| **offset > 0);
        // A folder that cannot be read is reported when its log is opened.
        let emptied = with_records.find(|(id, offset)| self.dir.is_empty_below(id, **offset).unwrap_or(false));
        if let Some((partition, high_watermark)) = emptied {
            tracing::error!(%partition, high_watermark, "the records in the folder of a partition are missing");
            self.has_lost_logs = true;
        }
    }

    /// Returns whether the log dir was empty at the start, or lacked logs that it had.
    pub fn has_lost_logs(&self) -> bool {
        self.has_lost_logs
    }

    /// Returns where the log of a partition without a leader ends. Does not open it.
    pub fn log_end(&self, Leaderless { id, topic_id, leader_epoch, .. }: &Leaderless) -> LogEnd {
        let (topic_id, leader_epoch) = (*topic_id, *leader_epoch);
        let empty =
            LogEnd { topic_id, partition: id.partition, leader_epoch, last_epoch: -1, offset: 0, is_estimate: false };
        if !self.has(id) {
            return empty;
        }
        // Until the replica has applied this leader epoch, its log may still change.
        match self
            .get(&id.topic, id.partition)
            .filter(|it| (it.topic_id(), it.leader_epoch()) == (topic_id, leader_epoch))
        {
            Some(partition) => {
                let offset = partition.log_end_offset();
                LogEnd { last_epoch: partition.epoch_of(offset - 1), offset, ..empty }
            }
            None => LogEnd { offset: self.offsets(id).1, is_estimate: true, ..empty },
        }
    }
}
