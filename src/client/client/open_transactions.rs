//! Names the open transactions that hold back a `read_committed` consumer or queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use strandline_admin::Admin;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::NetworkClient;

use crate::Result;

/// How long a transaction may hold back a reader before it is logged.
const WARNING_DELAY: Duration = Duration::from_secs(5);
/// The minimum time between two warnings, for producers whose transactions are all slow.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The number of partitions that a warning lists.
const PARTITIONS_SHOWN: usize = 5;

/// The last stable offset of each partition that has records beyond it.
pub(crate) type BlockedPartitions = BTreeMap<TopicPartition, Offset>;

/// Decides when a blocked partition is logged: once per transaction. An I/O-free state machine.
#[derive(Debug, Default)]
pub(crate) struct OpenTransactionWatch {
    /// When each blocked offset is due to be logged, or `None` if it has been.
    warning_times: BTreeMap<(TopicPartition, Offset), Option<Duration>>,
    quiet_until: Duration,
}

impl OpenTransactionWatch {
    /// Records which partitions are blocked now, and returns those to log.
    pub(crate) fn observe(&mut self, blocked: BlockedPartitions, now: Duration) -> BlockedPartitions {
        let previous = std::mem::take(&mut self.warning_times);
        let mut due = BlockedPartitions::new();
        for position in blocked {
            let mut warn_at = previous.get(&position).copied().unwrap_or(Some(now + WARNING_DELAY));
            if warn_at.take_if(|warn_at| now >= self.quiet_until.max(*warn_at)).is_some() {
                due.insert(position.0.clone(), position.1);
            }
            self.warning_times.insert(position, warn_at);
        }

        if !due.is_empty() {
            self.quiet_until = now + WARNING_INTERVAL;
        }
        due
    }
}

/// Logs the transactions that block these partitions.
pub(crate) async fn warn(network: Arc<NetworkClient>, blocked: BlockedPartitions) {
    let timeout = network.config().request_timeout;
    let ids = transactional_ids(&Admin::with_network(network, timeout), &blocked).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "could not look up the open transactions");
        Vec::new()
    });

    let shown = blocked.iter().take(PARTITIONS_SHOWN);
    let mut positions: Vec<_> = shown.map(|(partition, offset)| format!("{partition} at offset {offset}")).collect();
    if blocked.len() > PARTITIONS_SHOWN {
        positions.push("...".to_owned());
    }
    let positions = positions.join(", ");

    match ids.first() {
        Some(first) => tracing::warn!(
            "an open transaction of transactional id {} holds back reading from {positions}: commit it, or abort it \
             with `strandline transactions abort {first}`",
            ids.join(", ")
        ),
        None => tracing::warn!(
            "an open transaction holds back reading from {positions}: run `strandline doctor --topic TOPIC` to find \
             and end it"
        ),
    }
}

/// Returns the ids of the transactions that begin at the blocked offsets, as far as this user may see them.
async fn transactional_ids(admin: &Admin, blocked: &BlockedPartitions) -> Result<Vec<String>> {
    let topics: BTreeSet<String> = blocked.keys().map(|partition| partition.topic.clone()).collect();
    let mut open = admin.open_transactions(&Vec::from_iter(topics)).await?;
    open.retain(|transaction| blocked.get(&transaction.partition) == Some(&transaction.first_offset));

    let producers: Vec<_> = open.iter().map(|transaction| transaction.producer_id).collect();
    // An empty filter would match every transaction.
    if producers.is_empty() {
        return Ok(Vec::new());
    }
    let listed = admin.list_transactions(&[], &producers).await?;
    Ok(listed.into_iter().map(|transaction| transaction.id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which a partition is logged, if it is blocked at the offset that `offset_at` returns.
    fn warning_times(offset_at: impl Fn(u64) -> Offset) -> Vec<u64> {
        let mut watch = OpenTransactionWatch::default();
        let is_logged = |second: &u64| {
            let blocked = [(TopicPartition::new("t", 0), offset_at(*second))].into();
            !watch.observe(blocked, Duration::from_secs(*second)).is_empty()
        };
        (0..130).filter(is_logged).collect()
    }

    #[test]
    fn long_transaction_is_logged_once() {
        assert_eq!(warning_times(|_| 7), [5]);
    }

    #[test]
    fn short_transactions_are_not_logged() {
        assert!(warning_times(|second| (second / 4) as Offset).is_empty());
    }

    #[test]
    fn slow_transactions_are_logged_once_a_minute() {
        assert_eq!(warning_times(|second| (second / 10) as Offset), [5, 65, 125]);
    }
}
