//! The committed offsets and the lag of a consumer group.

use std::collections::BTreeMap;

use strandline_common::ids::{Offset, TopicPartition};

use super::samples::MetricSamples;
use super::table::Metric;

/// A partition with its committed offset, and the number of records after that if it is known.
pub type PartitionLag<'a> = (&'a TopicPartition, Offset, Option<Offset>);

/// Adds the offsets and the lag of a group, as sums for each topic and, if `per_partition`, for each partition.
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
        // If the lag of one partition is unknown, the sum would be too small.
        *lags = lags.zip(lag).map(|(sum, lag)| sum + lag);
    }
    for (topic, (offsets, lags)) in sums {
        samples.add(Metric::CommittedOffsets, &[group_id, topic], offsets);
        if let Some(lags) = lags {
            samples.add(Metric::LagSum, &[group_id, topic], lags);
        }
    }
}
