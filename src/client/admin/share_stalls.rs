//! Finds the partitions in which one unfinished record stalls a share group.
//!
//! A broker delivers only the `share.partition.max.record.locks` offsets that follow a partition's start offset, which
//! is its first unfinished record. Once those are delivered, the whole group waits for that record.

use std::collections::HashMap;
use std::fmt;

use futures_util::future::BoxFuture;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_connection::Result;
use strandline_network::offsets::LATEST;

use super::Admin;
use super::configs::ConfigResource;
use super::share_groups::SharePartitionBacklog;

/// The group config that limits the in-flight records of a partition.
const MAX_LOCKS: &str = "share.partition.max.record.locks";
/// Kafka's default for [`MAX_LOCKS`].
const DEFAULT_MAX_LOCKS: i64 = 2_000;

/// A partition whose later records wait for its first unfinished record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharePartitionStall {
    /// The stalled partition.
    pub partition: TopicPartition,
    /// The offset of the first unfinished record.
    pub start: Offset,
    /// The group's `share.partition.max.record.locks`.
    pub max_locks: i64,
}

impl fmt::Display for SharePartitionStall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SharePartitionStall { partition, start, max_locks } = self;
        write!(
            f,
            "{partition} at offset {start} is unfinished and holds back its partition, because the group can read only \
             {max_locks} offsets ahead ({MAX_LOCKS}): limit the time that a job and its retries take, add partitions, \
             or raise that group config"
        )
    }
}

impl Admin {
    /// Returns a share group's stalled partitions, in order. `starts` contains offsets that were unfinished some time
    /// ago. A partition counts only if it still starts at that offset.
    ///
    /// # Errors
    /// Fails if the group's offsets or the partitions' end offsets cannot be read.
    pub fn share_group_stalls<'a>(
        &'a self,
        id: &'a str,
        starts: &'a HashMap<TopicPartition, Offset>,
    ) -> BoxFuture<'a, Result<Vec<SharePartitionStall>>> {
        Box::pin(async move {
            let current_starts = self.share_start_offsets(id).await?;
            let mut unmoved: HashMap<TopicPartition, Timestamp> = HashMap::new();
            for (partition, start) in &current_starts {
                if starts.get(partition) == Some(start) {
                    unmoved.insert(partition.clone(), LATEST);
                }
            }
            if unmoved.is_empty() {
                return Ok(Vec::new());
            }

            // Read the end offsets before the lag, so that records produced in between do not count as delivered.
            let max_locks = self.max_record_locks(id).await;
            let ends = self.list_offsets(&unmoved).await?;
            let backlogs = self.share_group_jobs(id).await?;

            let mut stalls = Vec::new();
            for (partition, start) in current_starts {
                let Some(end) = ends.get(&partition) else { continue };
                let Some(backlog) = backlogs.get(&partition) else { continue };
                if backlog.start == start && is_stalled(backlog, end.offset, max_locks) {
                    stalls.push(SharePartitionStall { partition, start, max_locks });
                }
            }
            Ok(stalls)
        })
    }

    /// Returns the group's [`MAX_LOCKS`], or Kafka's default if the broker does not report it to this user.
    async fn max_record_locks(&self, id: &str) -> i64 {
        let resources = [ConfigResource::Group(id.to_owned())];
        let Ok(described) = self.describe_configs(&resources).await else { return DEFAULT_MAX_LOCKS };

        let mut entries = described.into_iter().flat_map(|(_, entries)| entries.unwrap_or_default());
        let value = entries.find(|entry| entry.name == MAX_LOCKS).and_then(|entry| entry.value);
        value.and_then(|value| value.parse().ok()).unwrap_or(DEFAULT_MAX_LOCKS)
    }
}

/// Returns whether a partition has records beyond the limit, and nine tenths of those within it were delivered. The
/// tolerance covers records produced after `end` was read, and locked records, which Apache Kafka does not report.
fn is_stalled(backlog: &SharePartitionBacklog, end: Offset, max_locks: i64) -> bool {
    let Some(lag) = backlog.lag else { return false };

    let offsets = end.saturating_sub(backlog.start);
    let delivered = offsets.saturating_sub(lag).saturating_add(backlog.locked.unwrap_or(0));
    offsets > max_locks && delivered >= max_locks - max_locks / 10
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog(lag: Option<i64>, locked: Option<i64>) -> SharePartitionBacklog {
        SharePartitionBacklog { start: 5, lag, locked, given_up: None }
    }

    #[test]
    fn partition_is_stalled_once_the_offsets_within_the_limit_are_delivered() {
        assert!(is_stalled(&backlog(Some(1_996), Some(1)), 4_000, 2_000));
        assert!(is_stalled(&backlog(Some(1_996), None), 4_000, 2_000));
        assert!(is_stalled(&backlog(Some(2_495), Some(500)), 4_000, 2_000));
    }

    #[test]
    fn backlog_of_slow_workers_is_not_a_stall() {
        assert!(!is_stalled(&backlog(Some(3_900), Some(50)), 4_000, 2_000));
        assert!(!is_stalled(&backlog(None, None), 4_000, 2_000));
    }

    #[test]
    fn partition_without_records_beyond_the_limit_is_not_stalled() {
        assert!(!is_stalled(&backlog(Some(1), Some(1)), 2_005, 2_000));
    }
}
