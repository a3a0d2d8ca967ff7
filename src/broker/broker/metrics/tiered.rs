//! Tiered storage metrics.

use strandline_metrics::samples::MetricSamples;
use strandline_metrics::table::Metric;

use crate::partitions::LocalPartitions;
use crate::tiered::{RemoteTransferCounts, RemoteTransferDirection};

/// The request, error and byte metrics for each transfer direction.
const TRANSFERS: [(RemoteTransferDirection, Metric, Metric, Option<Metric>); 3] = [
    (RemoteTransferDirection::Copy, Metric::RemoteCopies, Metric::RemoteCopyErrors, Some(Metric::RemoteCopyBytes)),
    (RemoteTransferDirection::Read, Metric::RemoteFetches, Metric::RemoteFetchErrors, Some(Metric::RemoteFetchBytes)),
    (RemoteTransferDirection::Delete, Metric::RemoteDeletes, Metric::RemoteDeleteErrors, None),
];

/// Adds the metrics, if there is an object store.
pub(super) fn add(partitions: &LocalPartitions, samples: &mut MetricSamples) {
    let Some(remote_segments) = &partitions.remote_segments else { return };
    let mut counts = remote_segments.traffic().counts();
    // The total has an empty topic label.
    let mut sum = [RemoteTransferCounts::default(); TRANSFERS.len()];
    for counts in counts.values() {
        sum.iter_mut().zip(counts).for_each(|(sum, counts)| sum.add(counts));
    }
    counts.insert(String::new(), sum);

    for (topic, counts) in counts {
        for (direction, requests, errors, bytes) in TRANSFERS {
            let counts = counts[direction as usize];
            samples.add(requests, &[&topic], counts.requests);
            samples.add(errors, &[&topic], counts.errors);
            if let Some(bytes) = bytes {
                samples.add(bytes, &[&topic], counts.bytes);
            }
        }
    }

    let now = partitions.node.clock.now();
    for partition in partitions.replicas.all_open().iter().filter(|partition| partition.is_leader()) {
        let segments = partition.with_log(|log| log.config().tiered.is_some().then(|| log.segment_infos(now)));
        let Some(Ok(segments)) = segments else { continue };

        let state = remote_segments.known_state(partition);
        let copied_end = state.as_ref().and_then(|state| state.end()).unwrap_or(0);
        let end = partition.log_end_offset();
        // Exclude the active segment.
        let pending_segments = segments.iter().filter(|segment| segment.end > copied_end && segment.end < end);

        let labels: [&str; 2] = [&partition.id().topic, &partition.id().partition.to_string()];
        samples.add(Metric::RemoteCopyLag, &labels, pending_segments.map(|segment| segment.bytes).sum::<u64>());
        samples.add(Metric::RemoteLogSize, &labels, state.as_ref().map_or(0, |state| state.bytes()));
        samples.add(Metric::RemoteDeleteLag, &labels, state.as_ref().map_or(0, |state| state.garbage.len()));
    }
}
