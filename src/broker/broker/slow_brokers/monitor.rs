//! Periodically checks whether this broker's disk or one of its followers is slow.
//!
//! A leader whose followers all lag is not slow: a bulk load that saturates a healthy network looks the same.

use std::sync::Arc;

use strandline_common::disk_health::DiskHealth;
use strandline_config::broker as key;
use strandline_protocol::Str;
use strandline_replica::SLOWNESS_CHECK_INTERVAL;

use super::Slowness;
use crate::lifecycle::BrokerLifecycle;
use crate::partitions::LocalPartitions;

/// The number of consecutive checks that must find a write pending. After a pause of the whole process, any write looks
/// slow at the first check.
const SLOW_WRITE_CHECKS: u32 = 4;

/// Runs the checks until the broker stops.
pub(crate) async fn run(partitions: Arc<LocalPartitions>, lifecycle: Arc<BrokerLifecycle>) {
    let LocalPartitions { node, replicas, .. } = &*partitions;
    let values = node.values();
    if !values.get(key::SLOW_BROKER_DETECTION_ENABLE) {
        return;
    }
    // If the operator has changed `replica.lag.time.max.ms`, it alone decides when a follower leaves the ISR.
    let has_custom_lag = values.is_customized(key::REPLICA_LAG_TIME_MAX_MS);

    let mut stalled_checks = 0u32;
    while next_check(&partitions).await.is_some() {
        if !has_custom_lag {
            replicas.evict_slow_followers(node.socket_clock.monotonic());
        }

        // A write counts as stuck only after several consecutive checks have seen one pending.
        let is_waiting = node.disk.longest_wait() >= SLOWNESS_CHECK_INTERVAL;
        stalled_checks = if is_waiting { stalled_checks.saturating_add(1) } else { 0 };

        let health = node.disk_health();
        let has_stuck_write = health >= DiskHealth::Stuck && stalled_checks >= SLOW_WRITE_CHECKS;
        let cause = if has_stuck_write {
            Some(Str::from_static("a disk write has been pending for 2 s"))
        } else if health == DiskHealth::Slow {
            Some(Str::from_static("its disk writes are repeatedly slow"))
        } else {
            None
        };

        let is_slow = cause.is_some();
        let slowness = Slowness { cause, has_stuck_write, is_disk_busy: health >= DiskHealth::Busy };
        let was_slow = std::mem::replace(&mut *node.slowness.lock(), slowness).cause.is_some();
        if is_slow && !was_slow {
            lifecycle.trigger_heartbeat();
        }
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
