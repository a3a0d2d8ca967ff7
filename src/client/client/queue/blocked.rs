//! Warns when an open transaction holds back a queue. Share fetch responses do not reveal that, so this task compares
//! the partitions' end offsets while a caller is waiting.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use strandline_common::ids::{Timestamp, TopicPartition};
use strandline_network::NetworkClient;
use strandline_network::offsets::{IsolationLevel, LATEST, list_offsets};

use super::ShareConsumerInner;
use crate::Result;
use crate::open_transactions::{self, BlockedPartitions, OpenTransactionWatch};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Logs the open transactions that block the queue's partitions, until the queue is dropped.
pub(super) async fn watch(weak: Weak<ShareConsumerInner>, network: Arc<NetworkClient>) {
    let clock = &network.connector().clock;
    let mut watch = OpenTransactionWatch::default();
    loop {
        clock.sleep(CHECK_INTERVAL).await;
        let Some(awaited) = weak.upgrade().map(|inner| awaited_partitions(&inner)) else { return };
        if awaited.is_empty() {
            continue;
        }

        match find_blocked(&network, &awaited).await {
            Ok(blocked) => {
                let due = watch.observe(blocked, clock.monotonic());
                if !due.is_empty() {
                    open_transactions::warn(network.clone(), due).await;
                }
            }
            // The heartbeats and fetches report any failure that affects the queue itself.
            Err(error) => tracing::debug!(%error, "could not check for open transactions"),
        }
    }
}

/// Returns the partitions whose committed records a caller is waiting for, as queries for their end offsets.
fn awaited_partitions(inner: &ShareConsumerInner) -> HashMap<TopicPartition, Timestamp> {
    let view = inner.network.view();
    let state = inner.state.lock();
    if !state.reads_committed || !state.demand.has_waiting_callers() {
        return HashMap::new();
    }

    let mut awaited = HashMap::new();
    for partition in state.assigned.iter() {
        if let Some(topic) = view.topics.values().find(|topic| topic.id == partition.topic_id) {
            awaited.insert(TopicPartition::new(&*topic.name, partition.index), LATEST);
        }
    }
    awaited
}

async fn find_blocked(
    network: &NetworkClient,
    partitions: &HashMap<TopicPartition, Timestamp>,
) -> Result<BlockedPartitions> {
    // In this order, only an open transaction can make the last stable offset the lower one.
    let ends = list_offsets(network, partitions, IsolationLevel::ReadUncommitted, CHECK_INTERVAL).await?;
    let stable_ends = list_offsets(network, partitions, IsolationLevel::ReadCommitted, CHECK_INTERVAL).await?;

    let mut blocked = BlockedPartitions::new();
    for (partition, stable) in stable_ends {
        if ends.get(&partition).is_some_and(|end| stable.offset < end.offset) {
            blocked.insert(partition, stable.offset);
        }
    }
    Ok(blocked)
}
