//! Periodically checks whether one of this broker's followers is slow.

use std::sync::Arc;

use strandline_config::broker as key;
use strandline_replica::SLOWNESS_CHECK_INTERVAL;

use crate::partitions::LocalPartitions;

/// Runs the checks until the broker stops.
pub(crate) async fn run(partitions: Arc<LocalPartitions>) {
    let LocalPartitions { node, replicas, .. } = &*partitions;
    let values = node.values();
    if !values.get(key::SLOW_BROKER_DETECTION_ENABLE) || values.is_set(key::REPLICA_LAG_TIME_MAX_MS) {
        return;
    }

    while next_check(&partitions).await.is_some() {
        replicas.check_followers(node.socket_clock.monotonic());
    }
}

/// Waits until a check is due, or returns `None` if the broker stops first.
async fn next_check(partitions: &LocalPartitions) -> Option<()> {
    let LocalPartitions { node, metadata, .. } = partitions;
    // A cluster's only broker has nothing to check, and avoids the extra wakeups.
    while !metadata.has_other_brokers() {
        node.next_tick().await?;
    }
    node.shutdown.unless_begun(node.socket_clock.sleep(SLOWNESS_CHECK_INTERVAL)).await
}
