//! Routes group requests to the `__consumer_offsets` partition that the group id maps to.

use std::sync::Arc;

use strandline_common::ids::Timestamp;
use strandline_coordinator::groups::admin::{GroupMetricsSnapshot, ListedGroup};
use strandline_coordinator::{
    GroupCoordinatorResult, GroupCoordinatorShard, Reply, TypedPendingRequestId, partition_for,
};
use strandline_protocol::ErrorCode;

use super::disconnected_members::MemberConnections;
use super::initial_rebalance::RecentFindCoordinatorRequests;
use super::runtime::CoordinatorRuntime;
use super::share::ShareStatePersister;
use super::share_groups::ShareGroupRpcDispatcher;
use super::streams_topics::StreamsTopicCreator;
use super::topics::OFFSETS;
use crate::metadata::ClusterMetadata;
use crate::partitions::LocalPartitions;
use crate::peers::broker_channel::InterBrokerChannel;
use crate::peers::controller_channel::ControllerChannel;

/// The groups that this broker coordinates.
#[derive(Debug)]
pub(crate) struct GroupCoordinator {
    pub(crate) metadata: Arc<ClusterMetadata>,
    controller_channel: Arc<ControllerChannel>,
    pub(super) runtime: Arc<CoordinatorRuntime<GroupCoordinatorShard>>,
    /// Looks up partition offsets and share states for share groups.
    pub(crate) share_rpcs: Arc<ShareGroupRpcDispatcher>,
    pub(super) recent_lookups: RecentFindCoordinatorRequests,
    pub(super) member_connections: MemberConnections,
    /// Creates the internal topics of streams applications.
    pub(crate) streams_topic_creator: Arc<StreamsTopicCreator>,
}

impl GroupCoordinator {
    pub(super) fn new(
        partitions: &Arc<LocalPartitions>,
        to_controller: &Arc<ControllerChannel>,
        broker_channel: &Arc<InterBrokerChannel>,
        states: &Arc<ShareStatePersister>,
    ) -> GroupCoordinator {
        let calls = Arc::new(ShareGroupRpcDispatcher {
            persister: states.clone(),
            partitions: partitions.clone(),
            broker_channel: broker_channel.clone(),
        });
        GroupCoordinator {
            metadata: partitions.metadata.clone(),
            controller_channel: to_controller.clone(),
            runtime: CoordinatorRuntime::new(&OFFSETS, partitions.clone(), calls.clone()),
            share_rpcs: calls,
            recent_lookups: RecentFindCoordinatorRequests::default(),
            member_connections: MemberConnections::default(),
            streams_topic_creator: Arc::new(StreamsTopicCreator::new(to_controller)),
        }
    }

    /// Sends a request to the coordinator of a group, and waits for the reply.
    ///
    /// # Errors
    /// This broker is not the coordinator, the coordinator cannot be loaded, or the broker stops before it replies.
    pub(crate) async fn send_request<T: TryFrom<Reply>>(
        &self,
        group_id: &str,
        ask: impl FnOnce(&mut GroupCoordinatorShard, TypedPendingRequestId<T>, Timestamp) -> GroupCoordinatorResult,
    ) -> Result<T, ErrorCode> {
        let partition = self.partition_of(group_id).await?;
        self.runtime.send_request(partition, ask).await
    }

    /// Reads from the coordinator of a group.
    ///
    /// # Errors
    /// This broker is not the coordinator, or the coordinator cannot be loaded.
    pub(crate) async fn read<R>(
        &self,
        group_id: &str,
        read: impl FnOnce(&GroupCoordinatorShard) -> R,
    ) -> Result<R, ErrorCode> {
        let partition = self.partition_of(group_id).await?;
        self.runtime.shard(partition).await?.read(read)
    }

    /// Returns all groups that this broker coordinates and that pass the filters.
    ///
    /// # Errors
    /// A partition cannot be loaded.
    pub(crate) async fn list(&self, states: &[String], types: &[String]) -> Result<Vec<ListedGroup>, ErrorCode> {
        let mut groups = Vec::new();
        for shard in self.runtime.shards_in_use().await? {
            // A partition that has just moved to another broker is listed there.
            groups.extend(shard.read(|shard| shard.list(states, types)).unwrap_or_default());
        }
        Ok(groups)
    }

    /// Returns a metrics snapshot of each group in the currently loaded shards, sorted by group id.
    pub(crate) fn progress(&self) -> Vec<GroupMetricsSnapshot> {
        let shards = self.runtime.loaded_shards();
        // The groups of a shard that has just been unloaded are reported by the next leader.
        let groups = shards.iter().flat_map(|shard| shard.read(GroupCoordinatorShard::progress).unwrap_or_default());
        let mut groups: Vec<GroupMetricsSnapshot> = groups.collect();
        groups.sort_unstable_by(|a, b| a.group_id.cmp(&b.group_id));
        groups
    }

    /// Returns the partition of `__consumer_offsets` for a group. The first call creates the topic.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE if the topic cannot be created now.
    pub(crate) async fn partition_of(&self, group_id: &str) -> Result<i32, ErrorCode> {
        self.controller_channel.ensure_internal_topic(&OFFSETS).await?;
        let partitions = self.metadata.read(|image| image.topic(OFFSETS.name).map(|topic| topic.partitions.len()));
        let partitions = partitions.and_then(|count| i32::try_from(count).ok()).unwrap_or(0);
        Ok(partition_for(group_id, partitions))
    }
}
