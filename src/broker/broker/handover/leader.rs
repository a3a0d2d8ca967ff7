//! Drains this broker's partitions, at the controller's request or before a shutdown.
//!
//! Once a drain is reported, the controller may replace the leader at any time. A partition therefore accepts producers
//! again only when the controller has withdrawn the request, and this broker has applied the metadata up to that
//! withdrawal. If the controller stays silent for a session, the [lease](crate::leadership) decides instead.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::{LeaderEpoch, Offset, TopicIdPartition};
use strandline_metadata::image::BrokerImage;
use strandline_protocol::messages::broker_heartbeat::{BrokerHeartbeatResponse, PartitionDrain};
use strandline_replica::DrainEpochs;

use crate::partitions::LocalPartitions;

/// How long a broker with a stuck write waits for a locked partition. Neither a locked partition nor one with unstored
/// records can complete its drain, so the broker then hands over regardless.
const STUCK_APPEND_TIMEOUT: Duration = Duration::from_millis(40);
/// How long a stopping broker drains.
const SHUTDOWN_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const SHUTDOWN_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A partition that rejects producers.
#[derive(Debug, Clone, Copy)]
struct BlockedPartition {
    leader_epoch: LeaderEpoch,
    /// The controller's metadata offset when it withdrew the request, or `None` while the request stands.
    withdrawn_at_offset: Option<Offset>,
}

/// What the heartbeat responses have requested: a state machine without I/O.
#[derive(Debug, Default)]
struct DrainState {
    requested: Vec<PartitionDrain>,
    blocked: BTreeMap<TopicIdPartition, BlockedPartition>,
    /// Whether a stuck append has made this broker report its blocked partitions without draining them.
    has_given_up: bool,
}

impl DrainState {
    /// Applies a heartbeat response, and returns the partitions that must reject producers.
    fn update(&mut self, response: &BrokerHeartbeatResponse, has_applied: impl Fn(Offset) -> bool) -> DrainEpochs {
        self.requested.clone_from(&response.drains);

        self.blocked
            .retain(|_, blocked| !has_applied(*blocked.withdrawn_at_offset.get_or_insert(response.metadata_offset)));
        let mut requested_epochs = DrainEpochs::new();
        for drain in &self.requested {
            // Two handovers may request the same partition in different epochs.
            let leader_epoch = requested_epochs.entry(partition_of(drain)).or_default();
            *leader_epoch = drain.leader_epoch.max(*leader_epoch);
        }
        for (partition, leader_epoch) in requested_epochs {
            self.blocked.insert(partition, BlockedPartition { leader_epoch, withdrawn_at_offset: None });
        }

        self.has_given_up &= !self.blocked.is_empty();
        self.blocked.iter().map(|(partition, blocked)| (*partition, blocked.leader_epoch)).collect()
    }
}

/// The drains of the partitions that this broker leads.
#[derive(Debug)]
pub(crate) struct LeaderDrains {
    partitions: LocalPartitions,
    state: Mutex<DrainState>,
}

impl LeaderDrains {
    pub(crate) fn new(partitions: LocalPartitions) -> LeaderDrains {
        LeaderDrains { partitions, state: Mutex::default() }
    }

    /// Applies a heartbeat response, whose requests expire at `expires_at`. Returns whether it begins a handover.
    pub(crate) fn update(&self, response: &BrokerHeartbeatResponse, expires_at: Duration) -> bool {
        let LocalPartitions { metadata, replicas, .. } = &self.partitions;
        let mut state = self.state.lock();
        let is_first_request = state.requested.is_empty() && !response.drains.is_empty();

        let epochs = state.update(response, |offset| metadata.has_published(offset));
        replicas.drain(epochs, expires_at);
        is_first_request
    }

    /// Returns whether the controller is waiting for a drain.
    pub(crate) fn has_requests(&self) -> bool {
        !self.state.lock().requested.is_empty()
    }

    /// Returns whether this broker is handing over partitions that it could not drain.
    pub(crate) fn has_given_up(&self) -> bool {
        self.state.lock().has_given_up
    }

    /// Returns the drains to report in a heartbeat.
    pub(crate) fn completed(&self, has_stuck_write: bool) -> Vec<PartitionDrain> {
        let replicas = &self.partitions.replicas;
        let mut drains = self.state.lock().requested.clone();
        let gives_up = has_stuck_write && !drains.is_empty() && replicas.has_blocked_leader(STUCK_APPEND_TIMEOUT);
        self.state.lock().has_given_up |= gives_up;

        drains.retain(|drain| {
            let partition = partition_of(drain);
            replicas.is_draining(partition, drain.leader_epoch) && (gives_up || self.is_drained(partition))
        });
        drains
    }

    /// Permanently drains every replicated partition, and waits until that is complete or times out.
    pub(crate) async fn drain_all(&self) {
        let LocalPartitions { node, replicas, .. } = &self.partitions;
        replicas.drain_all();

        let deadline = node.socket_clock.monotonic() + SHUTDOWN_DRAIN_TIMEOUT;
        let mut undrained = replicas.all_open();
        loop {
            undrained.retain(|partition| {
                let id = TopicIdPartition { topic_id: partition.topic_id(), partition: partition.id().partition };
                !self.is_drained(id)
            });
            let Some(example) = undrained.first() else { return };

            // Without a lease, the followers that are still behind have probably stopped too.
            if node.socket_clock.monotonic() >= deadline || !node.has_lease() {
                return tracing::warn!(
                    partitions = undrained.len(),
                    example = %example.id(),
                    "stopping before the followers have caught up: their next leader may lack the latest records"
                );
            }
            node.socket_clock.sleep(SHUTDOWN_CHECK_INTERVAL).await;
        }
    }

    fn is_drained(&self, id: TopicIdPartition) -> bool {
        let LocalPartitions { node, metadata, replicas, .. } = &self.partitions;
        // Release the image before locking the partition, which may read the image while it is locked.
        let found = metadata.read(|image| {
            let topic = image.topic_by_id(id.topic_id)?;
            let mut successors = node.lease.successors(image.partition(&topic.name, id.partition)?);
            successors.retain(|successor| image.broker(*successor).is_some_and(BrokerImage::is_active));
            Some((replicas.get(&topic.name, id.partition)?, successors))
        });

        // No producer has appended to a partition that is not open.
        found.is_none_or(|(partition, successors)| successors.is_empty() || partition.is_drained(&successors))
    }
}

fn partition_of(drain: &PartitionDrain) -> TopicIdPartition {
    TopicIdPartition { topic_id: drain.topic_id, partition: drain.partition_index }
}

#[cfg(test)]
mod tests {
    use strandline_common::ids::Uuid;

    use super::*;

    const DRAIN: PartitionDrain =
        PartitionDrain { handover_id: 1, topic_id: Uuid([1; 16]), partition_index: 0, leader_epoch: 4 };

    /// Returns whether the partition is blocked after a response, if the broker has applied `applied_offset`.
    fn is_blocked(state: &mut DrainState, drains: &[PartitionDrain], offset: Offset, applied_offset: Offset) -> bool {
        let response =
            BrokerHeartbeatResponse { drains: drains.to_vec(), metadata_offset: offset, ..Default::default() };
        state.update(&response, |offset| offset <= applied_offset).contains_key(&partition_of(&DRAIN))
    }

    #[test]
    fn a_partition_is_blocked_until_the_metadata_at_the_withdrawal_is_applied() {
        let state = &mut DrainState::default();
        assert!(is_blocked(state, &[DRAIN], 10, 10));
        assert!(is_blocked(state, &[DRAIN], 10, 10));
        assert!(is_blocked(state, &[], 11, 10));
        assert!(is_blocked(state, &[], 12, 10));
        assert!(!is_blocked(state, &[], 13, 11), "a broker may always trail a busy controller");
    }
}
