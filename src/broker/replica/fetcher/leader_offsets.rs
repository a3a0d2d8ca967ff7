//! The ListOffsets requests that a follower sends when the leader cannot serve its fetch offset.

use strandline_common::ids::{LeaderEpoch, NodeId, Offset};
use strandline_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use strandline_protocol::{ErrorCode, Str};

use super::LeaderClient;
use crate::Partition;

// The sentinel timestamps of ListOffsets.
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
pub(super) const EARLIEST_LOCAL: i64 = -4;
pub(super) const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// Asks a leader for offsets.
pub(super) struct LeaderOffsetClient<'a> {
    pub(super) leader_client: &'a dyn LeaderClient,
    pub(super) local_id: NodeId,
}

impl LeaderOffsetClient<'_> {
    pub(super) async fn list_offset(
        &self,
        partition: &Partition,
        current_leader_epoch: LeaderEpoch,
        timestamp: i64,
    ) -> Result<Offset, String> {
        let id = partition.id();
        let partition = ListOffsetsPartition {
            partition_index: id.partition,
            current_leader_epoch,
            timestamp,
            ..Default::default()
        };
        let request = ListOffsetsRequest {
            replica_id: self.local_id,
            topics: vec![ListOffsetsTopic { name: Str::from(&*id.topic), partitions: vec![partition] }],
            ..Default::default()
        };

        let response = self.leader_client.list_offsets(request).await.map_err(|error| error.to_string())?;
        let found = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
        match found {
            Some(found) if found.error_code == ErrorCode::NONE && found.offset >= 0 => Ok(found.offset),
            Some(found) => Err(found.error_code.to_string()),
            None => Err("the leader's response lacks the partition".to_owned()),
        }
    }
}
