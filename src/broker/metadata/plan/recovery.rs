//! Unclean recovery (KIP-966): elects the replica with the longest log when none is known to have every record.
//!
//! This happens when all in-sync and eligible replicas have stopped uncleanly, as in a power loss. Each may have lost
//! the tail of its log, and followers will truncate anything that the new leader is missing. Brokers therefore report
//! the log ends of their leaderless partitions in every heartbeat.
//!
//! ```text
//! all replicas have reported     elect the longest log, by the last record's epoch and then the end offset
//! the last leader has reported   wait a while for the others, then elect the longest reported log
//! and has kept its disk          (if its own log is empty, only once a majority has reported)
//! otherwise                      wait until an operator requests an unclean election
//! ```
//! Apache Kafka instead elects the last leader, even with an empty disk. Reports are not persisted, because a new
//! controller receives them with the next heartbeats.

use std::collections::HashMap;
use std::time::Duration;

use strandline_common::ids::{LeaderEpoch, NodeId, Offset, TopicPartition, Uuid};

use super::change::PartitionChangeBuilder;
use super::failover::NO_LEADER;
use crate::image::{MetadataImage, PartitionImage, TopicImage};
use crate::records::MetadataRecord;

/// A replicated partition without a leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderlessPartition {
    /// The partition.
    pub id: TopicPartition,
    /// The topic ID.
    pub topic_id: Uuid,
    /// The partition's leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Whether the leader must be chosen by comparing log ends.
    pub needs_recovery: bool,
}

/// A replica's log end, reported while its partition has no leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReportedReplicaLogEnd {
    /// The id of the topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The partition's leader epoch. The log cannot change during this epoch, because it has no leader.
    pub leader_epoch: LeaderEpoch,
    /// The epoch of the last record; -1 if unknown.
    pub last_epoch: LeaderEpoch,
    /// The log end offset.
    pub offset: Offset,
    /// Whether the offset is only the saved high watermark, because the log is not open.
    pub is_estimate: bool,
}

impl ReportedReplicaLogEnd {
    fn is_after(&self, other: &ReportedReplicaLogEnd) -> bool {
        if self.last_epoch >= 0 && other.last_epoch >= 0 {
            (self.last_epoch, self.offset) > (other.last_epoch, other.offset)
        } else {
            self.offset > other.offset
        }
    }
}

impl PartitionImage {
    /// Returns whether the partition is leaderless and has several replicas, none of which is known to have every
    /// record.
    pub fn needs_recovery(&self) -> bool {
        self.leader == NO_LEADER && self.isr.is_empty() && self.eligible.is_empty() && self.replicas.len() > 1
    }
}

/// Returns the partitions whose log ends broker `id` must report.
pub fn leaderless(image: &MetadataImage, id: NodeId) -> Vec<LeaderlessPartition> {
    let mut found = Vec::new();
    for topic in image.topics() {
        for (index, partition) in (0..).zip(&topic.partitions) {
            if partition.leader == NO_LEADER && partition.replicas.len() > 1 && partition.replicas.contains(&id) {
                found.push(LeaderlessPartition {
                    id: TopicPartition::new(topic.name.as_str(), index),
                    topic_id: topic.id,
                    leader_epoch: partition.leader_epoch,
                    needs_recovery: partition.needs_recovery(),
                });
            }
        }
    }
    found
}

#[derive(Debug, Clone, Copy)]
struct TrackedLogEnd {
    end: ReportedReplicaLogEnd,
    /// When the wait for the other replicas' reports started, if it has.
    waiting_since: Option<Duration>,
}

/// A broker's latest report.
#[derive(Debug)]
struct BrokerLogEndReport {
    broker_epoch: i64,
    /// The reported log ends, by topic ID and partition index.
    ends: HashMap<(Uuid, usize), TrackedLogEnd>,
}

/// The log ends that the brokers have reported to the active controller.
#[derive(Debug, Default)]
pub struct ReportedReplicaLogEnds {
    reports: HashMap<NodeId, BrokerLogEndReport>,
}

impl ReportedReplicaLogEnds {
    /// Replaces a broker's report. The wait starts only once the partition needs recovery. Before that an eligible
    /// replica is still absent, and if it returned uncleanly after the wait had expired, it would have no time to
    /// report.
    pub fn report(
        &mut self,
        image: &MetadataImage,
        id: NodeId,
        broker_epoch: i64,
        ends: &[ReportedReplicaLogEnd],
        now: Duration,
    ) {
        let previous = self.reports.remove(&id).filter(|report| report.broker_epoch == broker_epoch);

        let mut reported = HashMap::new();
        for end in ends {
            let Ok(index) = usize::try_from(end.partition) else { continue };
            let Some(topic) = image.topic_by_id(end.topic_id) else { continue };
            let Some(partition) = topic.partitions.get(index) else { continue };

            let key = (end.topic_id, index);
            let known = previous.as_ref().and_then(|report| report.ends.get(&key));
            let known_since = known.filter(|known| known.end == *end).and_then(|known| known.waiting_since);
            let waiting_since = partition.needs_recovery().then(|| known_since.unwrap_or(now));
            reported.insert(key, TrackedLogEnd { end: *end, waiting_since });
        }

        self.reports.insert(id, BrokerLogEndReport { broker_epoch, ends: reported });
    }

    /// Elects leaders, where possible, for the partitions that broker `id` has reported. Once a partition's last known
    /// leader has reported, the election waits up to `max_wait` for the other replicas.
    pub fn elect(&self, image: &MetadataImage, id: NodeId, max_wait: Duration, now: Duration) -> Vec<MetadataRecord> {
        let Some(report) = self.reports.get(&id) else { return Vec::new() };

        let mut records = Vec::new();
        for &(topic_id, index) in report.ends.keys() {
            if let Some(topic) = image.topic_by_id(topic_id)
                && self.is_ready_for_recovery(image, topic, index, max_wait, now)
                && let Some(leader) = self.longest(image, topic, index)
            {
                records.extend(elect(image, topic, index, leader));
            }
        }
        records
    }

    /// Returns whether a partition needs recovery, and enough of its replicas have reported to choose a leader.
    fn is_ready_for_recovery(
        &self,
        image: &MetadataImage,
        topic: &TopicImage,
        index: usize,
        max_wait: Duration,
        now: Duration,
    ) -> bool {
        let Some(partition) = topic.partitions.get(index).filter(|partition| partition.needs_recovery()) else {
            return false;
        };

        let exact_end =
            |node: &NodeId| self.end_of(image, *node, topic, index).filter(|tracked| !tracked.end.is_estimate);
        let report_count = partition.replicas.iter().filter_map(exact_end).count();
        if report_count == partition.replicas.len() {
            return true;
        }

        // An empty partition has no directory, so an empty log may really be a lost one. Require a majority in that
        // case.
        let has_majority = 2 * report_count > partition.replicas.len();
        partition.last_known_eligible.iter().filter_map(exact_end).any(|TrackedLogEnd { end, waiting_since }| {
            let has_waited = waiting_since.is_some_and(|since| now >= since + max_wait);
            has_waited && (end.offset > 0 || has_majority)
        })
    }

    /// Returns the available replica with the longest reported log. Ties go to the last leader.
    pub(super) fn longest(&self, image: &MetadataImage, topic: &TopicImage, index: usize) -> Option<NodeId> {
        let partition = topic.partitions.get(index)?;
        let last = partition.last_known_eligible.iter().filter(|node| partition.replicas.contains(node));
        let ends =
            last.chain(&partition.replicas).filter_map(|id| Some((*id, self.end_of(image, *id, topic, index)?.end)));
        ends.reduce(|best, next| if next.1.is_after(&best.1) { next } else { best }).map(|(id, _)| id)
    }

    /// Returns an available replica's log end and the start of its wait, if its report is current.
    fn end_of(&self, image: &MetadataImage, id: NodeId, topic: &TopicImage, index: usize) -> Option<TrackedLogEnd> {
        let broker = image.broker(id)?;
        let report = self.reports.get(&id)?;
        let tracked = *report.ends.get(&(topic.id, index))?;
        let is_current = tracked.end.leader_epoch == topic.partitions.get(index)?.leader_epoch;
        (is_current && broker.is_active() && broker.epoch == report.broker_epoch).then_some(tracked)
    }
}

/// Elects broker `id` for the partitions that need recovery and that it last led. This can lose records, so only tests
/// use it.
#[cfg(any(test, feature = "test-util"))]
pub fn elect_last_leader(image: &MetadataImage, id: NodeId) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for topic in image.topics() {
        for (index, partition) in topic.partitions.iter().enumerate() {
            if partition.needs_recovery() && partition.last_known_eligible == [id] {
                records.extend(elect(image, topic, index, id));
            }
        }
    }
    records
}

fn elect(image: &MetadataImage, topic: &TopicImage, index: usize, leader: NodeId) -> Option<MetadataRecord> {
    let mut change = PartitionChangeBuilder::new(image, topic, index)?;
    change.longest_log_replica = Some(leader);
    change.finish().map(MetadataRecord::PartitionChange)
}

#[cfg(test)]
mod tests {
    use super::super::change::tests::{keep, restart};
    use super::super::failover::tests::{apply, cluster, fence, unfence};
    use super::*;
    use crate::plan::{self, ElectionType, NewBrokerRegistration};

    const MAX_WAIT: Duration = Duration::from_secs(9);

    /// Returns a cluster whose three brokers have lost power. Broker 3 is the last leader, and may have a new disk.
    fn after_power_loss(keeps_eligible: bool, has_new_disk: bool) -> MetadataImage {
        let mut image = cluster(&[&[3, 1, 2]]);
        if keeps_eligible {
            keep(&mut image);
        }
        [1, 2].into_iter().for_each(|id| restart(&mut image, id, false));
        let log_dir = if has_new_disk { Uuid::random() } else { image.broker(3).unwrap().log_dirs[0] };
        let records = plan::register_broker(&image, &NewBrokerRegistration::new(3, "localhost", 9092, log_dir), false);
        apply(&mut image, records.unwrap());
        image
    }

    /// Unfences a broker and reports its log end. Returns the resulting leader.
    fn report(
        image: &mut MetadataImage,
        ends: &mut ReportedReplicaLogEnds,
        id: NodeId,
        end: (LeaderEpoch, Offset),
        now: Duration,
    ) -> NodeId {
        unfence(image, id);
        let LeaderlessPartition { topic_id, leader_epoch, .. } = leaderless(image, id).remove(0);
        let end = ReportedReplicaLogEnd {
            topic_id,
            partition: 0,
            leader_epoch,
            last_epoch: end.0,
            offset: end.1,
            is_estimate: false,
        };
        ends.report(image, id, image.broker(id).unwrap().epoch, &[end], now);
        let records = ends.elect(image, id, MAX_WAIT, now);
        apply(image, records);
        image.partition("t", 0).unwrap().leader
    }

    #[test]
    fn the_longest_log_leads_when_all_replicas_have_reported() {
        for (reported, leader) in [
            ([(4, 100), (4, 100), (4, 100)], 3),
            ([(4, 90), (4, 100), (4, 80)], 2),
            ([(4, 90), (3, 100), (3, 100)], 1),
            ([(4, 90), (-1, 100), (-1, 0)], 2),
        ] {
            let mut image = after_power_loss(true, false);
            let mut ends = ReportedReplicaLogEnds::default();
            let leaders = [3, 1, 2].map(|id| report(&mut image, &mut ends, id, reported[id as usize - 1], MAX_WAIT));
            assert_eq!(leaders, [NO_LEADER, NO_LEADER, leader], "{reported:?}");
            assert!(image.partition("t", 0).unwrap().is_leader_recovering);
        }
    }

    #[test]
    fn wait_for_a_missing_replica_times_out_after_last_leader_reports() {
        let mut image = after_power_loss(true, false);
        let mut ends = ReportedReplicaLogEnds::default();
        assert_eq!(report(&mut image, &mut ends, 1, (4, 100), Duration::ZERO), NO_LEADER);
        assert_eq!(report(&mut image, &mut ends, 3, (4, 90), MAX_WAIT), NO_LEADER);
        assert_eq!(report(&mut image, &mut ends, 3, (4, 90), MAX_WAIT + MAX_WAIT / 2), NO_LEADER);
        assert_eq!(report(&mut image, &mut ends, 3, (4, 90), 2 * MAX_WAIT), 1);
    }

    #[test]
    fn last_leader_with_empty_log_needs_a_majority_of_reports() {
        let mut image = after_power_loss(true, false);
        let mut ends = ReportedReplicaLogEnds::default();
        for now in [Duration::ZERO, 100 * MAX_WAIT] {
            assert_eq!(report(&mut image, &mut ends, 3, (-1, 0), now), NO_LEADER);
        }
        assert_eq!(report(&mut image, &mut ends, 2, (4, 100), 100 * MAX_WAIT), 2);
    }

    #[test]
    fn the_wait_begins_when_the_last_eligible_replica_returns_uncleanly() {
        let mut image = cluster(&[&[3, 1, 2]]);
        let mut ends = ReportedReplicaLogEnds::default();
        keep(&mut image);
        [1, 2].into_iter().for_each(|id| fence(&mut image, id));
        restart(&mut image, 3, false);
        assert_eq!(image.partition("t", 0).unwrap().eligible, [2]);
        for now in [Duration::ZERO, 100 * MAX_WAIT] {
            assert_eq!(report(&mut image, &mut ends, 3, (4, 90), now), NO_LEADER);
        }
        restart(&mut image, 2, false);
        assert_eq!(report(&mut image, &mut ends, 3, (4, 90), 100 * MAX_WAIT), NO_LEADER);
        assert_eq!(report(&mut image, &mut ends, 2, (4, 100), 100 * MAX_WAIT), NO_LEADER);
        assert_eq!(report(&mut image, &mut ends, 3, (4, 90), 101 * MAX_WAIT), 2);
    }

    #[test]
    fn after_a_lost_disk_the_partition_waits_for_all_replicas_or_an_operator() {
        for (keeps_eligible, is_forced) in [(true, true), (true, false), (false, true), (false, false)] {
            let mut image = after_power_loss(keeps_eligible, true);
            let mut ends = ReportedReplicaLogEnds::default();
            for now in [Duration::ZERO, 100 * MAX_WAIT] {
                assert_eq!(report(&mut image, &mut ends, 3, (-1, 0), now), NO_LEADER);
                assert_eq!(report(&mut image, &mut ends, 1, (4, 90), now), NO_LEADER);
            }
            assert_eq!(elect_last_leader(&image, 3), []);
            if is_forced {
                let records = plan::elect_leader(&image, "t", 0, ElectionType::Unclean, &ends).unwrap();
                apply(&mut image, records);
                assert_eq!(image.partition("t", 0).unwrap().leader, 1);
            } else {
                assert_eq!(report(&mut image, &mut ends, 2, (4, 100), 100 * MAX_WAIT), 2);
            }
        }
    }

    #[test]
    fn report_from_a_since_fenced_or_restarted_broker_is_ignored() {
        for restarts in [false, true] {
            let mut image = after_power_loss(true, true);
            let mut ends = ReportedReplicaLogEnds::default();
            report(&mut image, &mut ends, 1, (4, 100), MAX_WAIT);
            fence(&mut image, 1);
            if restarts {
                restart(&mut image, 1, false);
                unfence(&mut image, 1);
            }
            assert_eq!([2, 3].map(|id| report(&mut image, &mut ends, id, (4, 9), MAX_WAIT)), [NO_LEADER; 2]);
        }
    }
}
