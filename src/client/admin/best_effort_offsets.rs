//! Offsets of many partitions for a display, which shows what it has instead of waiting for a broker that hangs.

use std::collections::HashMap;
use std::time::Duration;

use strandline_common::ids::{Timestamp, TopicPartition};
use strandline_network::offsets::{ListedOffset, list_offsets_each};

use super::Admin;

impl Admin {
    /// Looks up an offset for each partition once, like [`Admin::list_offsets`], and returns the results that have
    /// arrived after `within`. Partitions without a leader are left out. The metadata of the topics must be known. With
    /// `read_committed`, the end of a partition is before its first open transaction.
    pub async fn offsets_soon(
        &self,
        wanted: &[(TopicPartition, Timestamp)],
        read_committed: bool,
        within: Duration,
    ) -> HashMap<TopicPartition, ListedOffset> {
        let mut found = HashMap::with_capacity(wanted.len());
        let lookup = list_offsets_each(&self.network, wanted, read_committed, |results| {
            found.extend(results.into_iter().filter_map(|(partition, result)| Some((partition, result.ok()?))));
        });
        tokio::select! {
            () = lookup => {}
            () = self.network.connector().clock.sleep(within) => {}
        }
        found
    }
}
