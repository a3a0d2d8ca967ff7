//! The metrics of the groups that this broker coordinates.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use strandline_common::ids::{Timestamp, TopicPartition};
use strandline_coordinator::groups::admin::GroupMetricsSnapshot;
use strandline_coordinator::share::SharePartitionKey;
use strandline_metrics::groups::add_progress;
use strandline_metrics::samples::MetricSamples;
use strandline_metrics::table::Metric;

use super::GroupLags;
use crate::Broker;

/// How long to wait for the share coordinators to respond.
const SHARE_STATE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of concurrent share partition state requests.
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// A group that has been idle for this long has no series of its own. Kafka would have deleted it by default.
const ABANDONED_AFTER_MS: i64 = 7 * 24 * 60 * 60 * 1000;

/// The numbers of groups and committed offsets, including those of abandoned groups.
#[derive(Debug, Clone, Copy)]
pub(super) struct GroupTotals {
    groups: usize,
    offsets: usize,
}

/// Counts the groups, and then removes the abandoned ones, whose series would grow and alert forever.
pub(super) fn remove_abandoned(groups: &mut Vec<GroupMetricsSnapshot>, now: Timestamp) -> GroupTotals {
    let totals = GroupTotals { groups: groups.len(), offsets: groups.iter().map(|group| group.offsets.len()).sum() };
    groups.retain(|group| group.idle_since.is_none_or(|since| now.saturating_sub(since) < ABANDONED_AFTER_MS));
    totals
}

/// The number of records beyond the start offset whose delivery is complete, by share group and partition.
pub(super) type ShareDeliveryCompleteCounts = HashMap<String, HashMap<TopicPartition, i64>>;

impl Broker {
    /// Adds the start offsets of share groups to `groups`, and returns their delivery-complete counts. Skips partitions
    /// whose share coordinator does not respond in time.
    pub(super) async fn add_share_offsets(&self, groups: &mut [GroupMetricsSnapshot]) -> ShareDeliveryCompleteCounts {
        let mut share_partitions = Vec::new();
        // A share group commits no offsets.
        for (index, group) in groups.iter().enumerate().filter(|(_, group)| group.offsets.is_empty()) {
            let id = &group.group_id;
            let topics =
                self.coordinators.groups.read(id, |shard| Some(shard.share_group(id)?.state_partitions.clone())).await;
            for (topic_id, (topic, partitions)) in topics.iter().flatten().flat_map(|states| &states.initialized) {
                share_partitions.extend(partitions.iter().map(|partition| {
                    let key = SharePartitionKey { group_id: id.clone(), topic_id: *topic_id, partition: *partition };
                    (index, TopicPartition::new(topic.as_str(), *partition), key)
                }));
            }
        }

        let mut requests = Vec::new();
        for (index, name, key) in share_partitions {
            requests.push(async move { (index, name, self.coordinators.share.summary(&key).await) });
        }
        let timeout = self.node.socket_clock.sleep(SHARE_STATE_TIMEOUT);
        let summaries: Vec<_> =
            stream::iter(requests).buffered(MAX_CONCURRENT_REQUESTS).take_until(timeout).collect().await;

        let mut complete_counts = ShareDeliveryCompleteCounts::new();
        for (index, name, summary) in summaries {
            if let Some(summary) = summary.ok().filter(|summary| summary.start_offset >= 0) {
                let group = &mut groups[index];
                complete_counts
                    .entry(group.group_id.clone())
                    .or_default()
                    .insert(name.clone(), summary.completed_count.max(0).into());
                group.offsets.push((name, summary.start_offset));
            }
        }
        complete_counts
    }
}

/// Adds each group's state, offsets and lag. For share groups, `complete_counts` contains the number of records after
/// the start offset whose delivery is complete, which do not count as lag.
pub(super) fn add(
    groups: &[GroupMetricsSnapshot],
    totals: GroupTotals,
    lags: &GroupLags,
    complete_counts: &ShareDeliveryCompleteCounts,
    per_partition: bool,
    samples: &mut MetricSamples,
) {
    samples.add(Metric::Groups, &[], totals.groups);
    samples.add(Metric::GroupOffsets, &[], totals.offsets);

    for GroupMetricsSnapshot { group_id, state, members, offsets, .. } in groups {
        samples.add(Metric::Members, &[group_id], *members);
        samples.add(Metric::GroupState, &[group_id, state], 1);

        let progress = offsets.iter().map(|(name, offset)| {
            let complete = complete_counts.get(group_id).and_then(|counts| counts.get(name)).copied().unwrap_or(0);
            (name, *offset, lags.records(name, *offset).map(|lag| (lag - complete).max(0)))
        });
        add_progress(group_id, progress, per_partition, samples);

        if !per_partition {
            continue;
        }
        for (name, offset) in offsets {
            if let Some(seconds) = lags.seconds(name, *offset) {
                samples.add(Metric::LagSeconds, &[group_id, &name.topic, &name.partition.to_string()], seconds);
            }
        }
    }
}
