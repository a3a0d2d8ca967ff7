//! Warns when a message that this member holds stalls its partition for the whole group.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use strandline_admin::Admin;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::NetworkClient;

use super::{PartitionId, ShareConsumerInner, blocked};

/// The interval between checks. The brokers are queried only about messages that were locked at two consecutive checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Watches for stalls and open transactions until the member has left its group, or the queue is dropped.
pub(super) fn start(inner: &Arc<ShareConsumerInner>) {
    let watching = watch(Arc::downgrade(inner), inner.network.clone(), inner.config.group_id.clone());
    let watching_transactions = blocked::watch(Arc::downgrade(inner), inner.network.clone());
    let mut has_left = inner.has_left.subscribe();
    inner.network.spawn(async move {
        tokio::select! {
            () = watching => {}
            () = watching_transactions => {}
            // An error means that the queue was dropped.
            _ = has_left.changed() => {}
        }
    });
}

/// Logs one warning for each message that stalls its partition.
async fn watch(weak: Weak<ShareConsumerInner>, network: Arc<NetworkClient>, group: String) {
    let admin = Admin::with_network(network.clone(), network.config().request_timeout);
    let mut previous: HashMap<TopicPartition, Offset> = HashMap::new();
    let mut reported: HashMap<TopicPartition, Offset> = HashMap::new();
    loop {
        network.connector().clock.sleep(CHECK_INTERVAL).await;
        let Some(oldest) = oldest_jobs(&weak) else { return };

        // Check only the messages that were already the oldest in the previous round, and have not been reported.
        let mut slow = oldest.clone();
        slow.retain(|partition, offset| previous.get(partition) == Some(&*offset));
        slow.retain(|partition, offset| reported.get(partition) != Some(&*offset));
        previous = oldest;
        if slow.is_empty() {
            continue;
        }

        match admin.share_group_stalls(&group, &slow).await {
            Ok(stalls) => {
                for stall in stalls {
                    tracing::warn!("group {group}: {stall}");
                    reported.insert(stall.partition, stall.start);
                }
            }
            // The heartbeats and fetches report any failure that affects the queue itself.
            Err(error) => tracing::debug!("group {group}: could not check for stalled partitions: {error}"),
        }
    }
}

/// Returns the lowest locked offset of each partition, or `None` if the queue was dropped.
fn oldest_jobs(weak: &Weak<ShareConsumerInner>) -> Option<HashMap<TopicPartition, Offset>> {
    let inner = weak.upgrade()?;
    let first_offsets = inner.state.lock().locks.first_offsets();
    let view = inner.network.view();

    let mut oldest = HashMap::new();
    for (PartitionId { topic_id, index }, offset) in first_offsets {
        if let Some(topic) = view.topics.values().find(|topic| topic.id == topic_id) {
            oldest.insert(TopicPartition::new(&*topic.name, index), offset);
        }
    }
    Some(oldest)
}
