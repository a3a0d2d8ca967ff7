//! Keeps the lag of stalled partitions current.
//!
//! A consumer learns a partition's end offset from fetch responses, but stops fetching when its prefetch buffer is full
//! or the partition is paused. Lag would then freeze just when the application falls behind. So this task looks up the
//! end offsets of partitions that have not been fetched for a while. It sends nothing while the application keeps up.

use std::collections::HashMap;
use std::time::Duration;

use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::offsets::{LATEST, ListedOffset, list_offsets_each};

use super::fetcher::Fetcher;
use super::subscription::Assignment;
use crate::Result;

/// How long a partition goes without a fetch before its end offset is looked up, and the interval between lookups.
const INTERVAL: Duration = Duration::from_secs(1);

/// The next offset to fetch in each partition that has no fetch in flight.
type UnfetchedPartitions = HashMap<TopicPartition, Offset>;

/// Looks up the end offsets of partitions whose fetches have stalled, to keep their lag current. Runs until aborted.
pub(super) async fn track(fetcher: Fetcher) {
    let mut previous = UnfetchedPartitions::new();
    loop {
        fetcher.network.connector().clock.sleep(INTERVAL).await;

        let current = unfetched(&fetcher.assignment.lock());
        let stalled = current.iter().filter(|(name, offset)| previous.get(*name) == Some(*offset));
        let wanted: Vec<_> = stalled.map(|(name, _)| (name.clone(), LATEST)).collect();
        previous = current;

        if !wanted.is_empty() {
            let read_committed = fetcher.config.read_committed;
            list_offsets_each(&fetcher.network, &wanted, read_committed, |results| store(&fetcher, results)).await;
        }
    }
}

fn unfetched(assignment: &Assignment) -> UnfetchedPartitions {
    let unfetched = assignment.iter().filter(|partition| !partition.is_fetching && partition.fetch_offset >= 0);
    unfetched.map(|partition| (TopicPartition::clone(&partition.name), partition.fetch_offset)).collect()
}

/// Updates the partitions' watermarks with the end offsets in `results`.
fn store(fetcher: &Fetcher, results: Vec<(TopicPartition, Result<ListedOffset>)>) {
    for (name, result) in results {
        let end = match result {
            Ok(listed) => listed.offset,
            Err(error) => {
                // Connection failures are logged separately.
                tracing::debug!(%error, "could not look up the end offset of a stalled partition");
                if error.wants_metadata() {
                    fetcher.refresh_assigned();
                }
                continue;
            }
        };

        // A fetch response may have reported a later offset in the meantime.
        if let Some(partition) = fetcher.assignment.lock().get_mut(&name) {
            partition.watermarks.high_watermark = partition.watermarks.high_watermark.max(end);
            if fetcher.config.read_committed {
                partition.watermarks.last_stable = partition.watermarks.last_stable.max(end);
            }
        }
    }
}
