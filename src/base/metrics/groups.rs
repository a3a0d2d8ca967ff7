//! The committed offsets and the lag of a consumer group.

use std::collections::BTreeMap;

use strandline_common::ids::{Offset, TopicPartition};

use super::samples::MetricSamples;
use super::table::Metric;

/// A partition, its committed offset, and its lag if known.
pub type PartitionLag<'a> = (&'a TopicPartition, Offset, Option<Offset>);

/// Adds a group's committed offsets and lag as per-topic sums, and also per partition if `per_partition` is set.
pub fn add_progress<'a>(
    group_id: &str,
    progress: impl Iterator<Item = PartitionLag<'a>>,
    per_partition: bool,
    samples: &mut MetricSamples,
) {
    let mut sums: BTreeMap<&str, (Offset, Option<Offset>)> = BTreeMap::new();
    for (name, committed, lag) in progress {
        if per_partition {
            let labels: [&str; 3] = [group_id, &name.topic, &name.partition.to_string()];
            samples.add(Metric::CommittedOffset, &labels, committed);
            if let Some(lag) = lag {
                samples.add(Metric::Lag, &labels, lag);
            }
        }

        let (offsets, lags) = sums.entry(&name.topic).or_insert((0, Some(0)));
        *offsets += committed;
        // Omit the sum if any partition's lag is unknown, because it would be too small.
        *lags = lags.zip(lag).map(|(sum, lag)| sum + lag);
    }

    for (topic, (offsets, lags)) in sums {
        samples.add(Metric::CommittedOffsets, &[group_id, topic], offsets);
        if let Some(lags) = lags {
            samples.add(Metric::LagSum, &[group_id, topic], lags);
        }
    }
}
