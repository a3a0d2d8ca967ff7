//! Best-effort offset lookups for displays, which show partial results rather than wait for an unresponsive broker.

use std::collections::HashMap;
use std::time::Duration;

use strandline_common::ids::{Timestamp, TopicPartition};
use strandline_network::offsets::{IsolationLevel, ListedOffset, list_offsets_each};

use super::Admin;

impl Admin {
    /// Like [`Admin::list_offsets`], but makes a single attempt and returns whichever offsets arrive before `within`
    /// elapses.
    ///
    /// Partitions without a leader are omitted. The topics' metadata must already be cached.
    pub async fn list_offsets_best_effort(
        &self,
        wanted: &[(TopicPartition, Timestamp)],
        isolation: IsolationLevel,
        within: Duration,
    ) -> HashMap<TopicPartition, ListedOffset> {
        let mut found = HashMap::with_capacity(wanted.len());
        let lookup = list_offsets_each(&self.network, wanted, isolation.is_read_committed(), |results| {
            found.extend(results.into_iter().filter_map(|(partition, result)| Some((partition, result.ok()?))));
        });
        tokio::select! {
            () = lookup => {}
            () = self.network.connector().clock.sleep(within) => {}
        }
        found
    }
}
