//! Computes replica, partition and topic sizes from the brokers' log directories.

use std::collections::HashMap;

use futures_util::future::join_all;
use strandline_admin::cluster::{LogDir, LogDirReplica};
use strandline_common::ids::{NodeId, TopicPartition};

use super::{Console, OPTIONAL_TIMEOUT};

/// The log directories of each broker that responded in time.
#[derive(Debug, Default)]
pub(super) struct Sizes(pub(super) HashMap<NodeId, Vec<LogDir>>);

impl Sizes {
    /// Requests the log directories of all brokers concurrently.
    pub(super) async fn fetch(console: &Console) -> Sizes {
        let admin = console.admin();
        let clock = &admin.network().connector().clock;
        let brokers: Vec<NodeId> = admin.network().view().brokers.keys().copied().collect();

        let requests = brokers.into_iter().map(|id| async move {
            let dirs = tokio::select! {
                response = admin.describe_log_dirs(std::slice::from_ref(&id)) => response.ok()?.pop()?.1.ok()?,
                () = clock.sleep(OPTIONAL_TIMEOUT) => return None,
            };
            Some((id, dirs))
        });
        Sizes(join_all(requests).await.into_iter().flatten().collect())
    }

    fn replicas(&self) -> impl Iterator<Item = &LogDirReplica> {
        self.0.values().flatten().flat_map(|dir| &dir.replicas).filter(|replica| !replica.is_future)
    }

    /// Returns the size of each topic's records that are only in the object store, in bytes.
    pub(super) fn remote(&self) -> HashMap<&str, i64> {
        let mut sizes = HashMap::new();
        for replica in self.replicas() {
            *sizes.entry(replica.partition.topic.as_str()).or_insert(0) += replica.remote_size.unwrap_or(0);
        }
        sizes
    }

    /// Returns the lag of each topic's Iceberg table, in milliseconds. Topics without a table are omitted.
    pub(super) fn table_lags(&self) -> HashMap<&str, i64> {
        self.replicas().filter_map(|replica| Some((replica.partition.topic.as_str(), replica.table_lag_ms?))).collect()
    }

    /// Returns each partition's on-disk size in bytes, measured by its largest replica.
    pub(super) fn partitions(&self) -> HashMap<&TopicPartition, i64> {
        let mut sizes = HashMap::new();
        for replica in self.replicas() {
            let size = sizes.entry(&replica.partition).or_insert(0);
            *size = replica.size.max(*size);
        }
        sizes
    }

    /// Returns each topic's size in bytes, counting one replica per partition plus the remote records.
    pub(super) fn topics(&self) -> HashMap<&str, i64> {
        let mut sizes = self.remote();
        for (partition, size) in self.partitions() {
            *sizes.entry(partition.topic.as_str()).or_insert(0) += size;
        }
        sizes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_size_counts_one_replica_per_partition() {
        let replica = |partition, size, is_future| LogDirReplica {
            partition: TopicPartition::new("t", partition),
            size,
            offset_lag: 0,
            is_future,
            remote_size: Some(if size == 10 { 100 } else { 0 }),
            table_lag_ms: None,
            column_cache_size: 0,
        };
        let dir = |replicas| LogDir {
            path: "/data".into(),
            total_bytes: None,
            usable_bytes: None,
            is_cordoned: false,
            replicas,
        };
        let sizes = Sizes(HashMap::from([
            (0, vec![dir(vec![replica(0, 10, false), replica(1, 5, false)])]),
            (1, vec![dir(vec![replica(0, 7, false), replica(1, 900, true)])]),
        ]));
        assert_eq!(sizes.topics(), HashMap::from([("t", 115)]));
    }
}
