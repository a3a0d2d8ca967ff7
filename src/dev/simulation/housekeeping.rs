//! Log maintenance on a broker: fsyncs, checkpoints, record deletion and retention.
//!
//! Records are deleted as with DeleteRecords: by a broker that considers itself the leader, up to any offset that
//! readers have seen. Deleting a producer's last records also removes its sequence state from replicas that are created
//! later, and Kafka then no longer guarantees deduplication. The simulation therefore retains each producer's last
//! batches, which might still be resent. A real retention period of days would retain far more.

use std::collections::BTreeMap;

use strandline_common::ids::{NodeId, Offset, ProducerId, Timestamp};
use strandline_log::LogConfig;

use super::clients::{IN_FLIGHT, batch_len, parse_value};
use super::{InjectedBug, NODES, World};

/// The segment sizes that a seed chooses from, ranging from a single segment for the whole log to very few records per
/// segment.
const SEGMENTS: [u64; 4] = [1 << 30, 4_000, 800, 200];

impl World {
    /// Returns the log settings of the topic.
    pub(super) fn log_config(choose: &mut impl FnMut(usize) -> usize) -> LogConfig {
        let segment_bytes = SEGMENTS[choose(SEGMENTS.len())];
        let index_interval_bytes = if segment_bytes > 1_000 { 1_000 } else { 100 };
        LogConfig { delete: true, segment_bytes, index_interval_bytes, ..LogConfig::default() }
    }

    /// Runs one of the broker's periodic jobs.
    pub(super) fn run_maintenance(&mut self, id: NodeId) {
        let now = self.wall(id);
        let which = self.one_of(5);
        let wrong = self.injected_bug;
        let Some(partition) = self.partition(id) else { return };
        let manager = &self.up(id).unwrap().manager;

        let (what, done) = match which {
            0 if wrong == InjectedBug::TrustsWhatIsNotSynced => {
                let trusted = partition.with_log(|log| log.flush_job().map(|job| log.complete_flush(job.skip())));
                ("synced", trusted.unwrap_or(Ok(())))
            }
            0 => ("synced", partition.with_log(|log| log.flush())),
            1 => ("written down", manager.checkpoint()),
            2 => {
                manager.advance_recovery_points(|| false);
                ("checkpointed", Ok(()))
            }
            3 => {
                manager.enforce_retention(now);
                ("trimmed", Ok(()))
            }
            _ => {
                manager.empty_trash(Timestamp::MAX);
                ("rid of what was removed", Ok(()))
            }
        };

        self.trace(|| format!("the log of {id} is {what}: {done:?}"));
    }

    /// Deletes old records on some broker that considers itself the leader.
    pub(super) fn delete_records(&mut self) {
        // Record everything that readers have seen before it is deleted.
        self.check_logs();
        let leads = |id: &NodeId| self.partition(*id).is_some_and(|partition| partition.is_leader());
        let leaders: Vec<NodeId> = NODES.into_iter().filter(leads).collect();
        if leaders.is_empty() {
            return;
        }

        let id = leaders[self.one_of(leaders.len())];
        let partition = self.partition(id).unwrap();
        let from = partition.log_start_offset();
        let to = self.deletable_offset().min(partition.high_watermark());
        if to <= from {
            return;
        }

        let to = from + 1 + self.one_of(usize::try_from(to - from).unwrap()) as Offset;
        let start = partition.delete_records(to).unwrap();
        self.deleted_to = self.deleted_to.max(start);
        self.stats.deleted += 1;
        self.trace(|| format!("{id} deletes the records before {start}"));
    }

    /// Returns the offset below which records can safely be deleted. Each producer's recent batches and the last offset
    /// commit are retained.
    fn deletable_offset(&self) -> Offset {
        let committed = self.committer.committed.map_or(Offset::MAX, |(_, at)| at);
        let producers = self.producers.iter().filter(|producer| producer.id >= 0);
        let mut counts: BTreeMap<ProducerId, usize> = producers.map(|producer| (producer.id, 0)).collect();
        for (offset, value) in self.acknowledged.iter().rev() {
            let (producer, sequence) = parse_value(value);
            if let Some(count) = counts.get_mut(&producer)
                && sequence % batch_len(producer) == 0
            {
                *count += 1;
            }
            if counts.values().all(|count| *count > 2 * IN_FLIGHT) {
                return committed.min(*offset);
            }
        }
        0
    }
}
