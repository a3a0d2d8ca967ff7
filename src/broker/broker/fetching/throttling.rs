//! Replication quotas of a leader (KIP-73): which records of throttled partitions a response to a follower leaves out,
//! and which bytes count.
//!
//! The quota is checked for each throttled partition before its records go into a response. The bytes are counted when
//! the response is sent. One response may therefore exceed the quota by its own size, as in Apache Kafka. A fetch
//! without any records waits on the broker's clock until the quota allows more, or until its own timeout.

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
    /// The bytes of throttled partitions in the response.
    bytes: usize,
    /// When the quota allows more records, even if no partition changes; `None` if no records were left out.
    free_at: Option<Duration>,
}

impl FetchThrottle {
    /// Removes the records from a partition's response data if the quota does not allow them now. Returns whether it
    /// did.
    pub(crate) fn withhold(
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

    /// Waits until the quota allows more records. Never returns if no records were left out.
    pub(crate) async fn free(&self, node: &LocalNode) {
        match self.free_at {
            Some(at) => node.clock.sleep_until(at).await,
            None => pending().await,
        }
    }

    /// Counts the bytes of the response when it is sent.
    pub(crate) fn sent(&self, partitions: &LocalPartitions) {
        if self.bytes > 0 {
            partitions.replicas.gave_throttled(self.bytes, partitions.node.clock.monotonic());
        }
    }
}
