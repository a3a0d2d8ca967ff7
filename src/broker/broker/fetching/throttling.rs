//! Leader-side replication quotas (KIP-73): withholds records of throttled partitions from followers, and counts the
//! bytes sent.
//!
//! The quota is checked for each throttled partition before its records are added to a response. The bytes are counted
//! when the response is sent, so one response may exceed the quota by its own size, as in Apache Kafka. A fetch without
//! records waits on the broker's clock until the quota allows more, or until the fetch times out.

use std::future::pending;
use std::time::Duration;

use strandline_common::ids::NodeId;
use strandline_protocol::Records;
use strandline_protocol::messages::fetch::PartitionData;
use strandline_replica::Partition;

use crate::node::LocalNode;
use crate::partitions::LocalPartitions;

/// The throttling state of one pass over the partitions of a fetch.
#[derive(Debug, Default)]
pub(crate) struct FetchThrottle {
    /// The number of response bytes that come from throttled partitions.
    bytes: usize,
    /// When the quota will allow more records, or `None` if no records were withheld.
    free_at: Option<Duration>,
}

impl FetchThrottle {
    /// Removes a partition's records from the response if they exceed the quota. Returns whether they were removed.
    pub(crate) fn withhold_if_over_quota(
        &mut self,
        partition: &Partition,
        node: NodeId,
        data: &mut PartitionData,
        now: Duration,
    ) -> bool {
        let bytes = data.records.as_ref().map_or(0, |records| records.len());
        if bytes == 0 || !partition.is_throttled_as_leader() {
            return false;
        }

        match partition.withheld_from(node, now) {
            Some(until) => {
                data.records = Some(Records::default());
                self.free_at = Some(self.free_at.map_or(until, |known| known.min(until)));
                true
            }
            None => {
                self.bytes += bytes;
                false
            }
        }
    }

    /// Waits until the quota allows more records. Never returns if no records were withheld.
    pub(crate) async fn wait_for_quota(&self, node: &LocalNode) {
        match self.free_at {
            Some(at) => node.clock.sleep_until(at).await,
            None => pending().await,
        }
    }

    /// Charges the response's throttled bytes to the quota. Called when the response is sent.
    pub(crate) fn charge_quota(&self, partitions: &LocalPartitions) {
        if self.bytes > 0 {
            partitions.replicas.record_throttled_bytes(self.bytes, partitions.node.clock.monotonic());
        }
    }
}
