//! Executes the group coordinator's calls to the share coordinator, and chooses where a share group starts reading.

use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{Offset, Timestamp, TopicIdPartition, Uuid};
use strandline_config::share;
use strandline_coordinator::GroupCoordinatorShard;
use strandline_coordinator::groups::share::states::ShareStartPosition;
use strandline_coordinator::groups::share::{ShareCoordinatorRpc, ShareCoordinatorRpcResult};
use strandline_coordinator::share::SharePartitionKey;
use strandline_metadata::plan;
use strandline_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use strandline_protocol::{ErrorCode, Str};

use super::CoordinatorRpcDispatcher;
use super::share::ShareStatePersister;
use crate::partitions::LocalPartitions;
use crate::peers::broker_channel::InterBrokerChannel;
use crate::{FetchIsolation, OffsetLookupError, PartitionOffsets};

/// The special ListOffsets timestamps for the end and the start of a log.
const LATEST: Timestamp = -1;
const EARLIEST: Timestamp = -2;

/// The backoff before the group coordinator repeats a failed call.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// The number of attempts to create a state before the failure is reported to the group coordinator.
const ATTEMPTS: usize = 10;

/// The broker components that execute the group coordinator's calls.
#[derive(Debug)]
pub struct ShareGroupRpcDispatcher {
    pub(super) persister: Arc<ShareStatePersister>,
    pub(super) partitions: Arc<LocalPartitions>,
    pub(super) broker_channel: Arc<InterBrokerChannel>,
}

impl CoordinatorRpcDispatcher for GroupCoordinatorShard {
    type Caller = ShareGroupRpcDispatcher;

    /// Creates or deletes share partition states on behalf of the group coordinator.
    async fn call(caller: Arc<ShareGroupRpcDispatcher>, call: ShareCoordinatorRpc) -> ShareCoordinatorRpcResult {
        match call {
            ShareCoordinatorRpc::Create { group_id, epoch, partitions } => {
                let creations = partitions.into_iter().map(|(TopicIdPartition { topic_id, partition }, start)| {
                    let key = SharePartitionKey { group_id: group_id.clone(), topic_id, partition };
                    let caller = &caller;
                    async move {
                        let create = || caller.create(&key, epoch, start);
                        if let Err(code) = caller.persister.with_retries(ATTEMPTS, create).await {
                            tracing::warn!(
                                %code, group = key.group_id, partition,
                                "could not create the state of a share group"
                            );
                            return None;
                        }
                        Some(TopicIdPartition { topic_id, partition })
                    }
                });

                let created: Vec<Option<TopicIdPartition>> = futures_util::future::join_all(creations).await;
                if created.contains(&None) {
                    // Back off, because the coordinator repeats the call for the partitions that failed.
                    caller.partitions.node.socket_clock.sleep(RETRY_BACKOFF).await;
                }

                let partitions = created.into_iter().flatten().collect();
                ShareCoordinatorRpcResult::Created { group_id, partitions }
            }
            ShareCoordinatorRpc::Delete { group_id, partitions } => {
                let topics = partitions.iter().map(|partition| partition.topic_id).collect();
                for TopicIdPartition { topic_id, partition } in partitions {
                    let key = SharePartitionKey { group_id: group_id.clone(), topic_id, partition };
                    let delete = || caller.persister.delete(&key);
                    if let Err(code) = caller.persister.with_retries(usize::MAX, delete).await {
                        tracing::warn!(
                            %code,
                            group = group_id,
                            partition,
                            "could not delete the state of a share group"
                        );
                    }
                }
                ShareCoordinatorRpcResult::Deleted { group_id, topics }
            }
        }
    }
}

impl ShareGroupRpcDispatcher {
    /// Creates a share partition's state. The start offset is resolved here, so that the group receives every later
    /// record even if it does not read the partition right away.
    async fn create(
        &self,
        key: &SharePartitionKey,
        epoch: i32,
        beginning: ShareStartPosition,
    ) -> Result<(), ErrorCode> {
        let start = match beginning {
            ShareStartPosition::Moved(offset) => return self.persister.initialize(key, epoch, offset).await,
            _ if self.persister.summary(key).await?.start_offset >= 0 => return Ok(()),
            ShareStartPosition::Offset(offset) => offset,
            ShareStartPosition::Reset => self.first_offset(key).await?,
        };
        self.persister.initialize(key, epoch, start).await
    }

    /// Returns the start offset according to `share.auto.offset.reset`.
    pub(crate) async fn first_offset(&self, key: &SharePartitionKey) -> Result<Offset, ErrorCode> {
        let reset_policy = self.partitions.metadata.read(|image| {
            plan::group_values(image, &self.partitions.node.values(), &key.group_id).get(share::AUTO_OFFSET_RESET)
        });

        let timestamp = match reset_policy.as_str() {
            "earliest" => EARLIEST,
            "latest" => LATEST,
            duration => {
                let age = duration
                    .strip_prefix("by_duration:")
                    .and_then(strandline_common::datetime::parse_duration_millis)
                    .unwrap_or(0);
                self.partitions.node.clock.now().saturating_sub(age).max(0)
            }
        };

        match self.offset_at(key.topic_id, key.partition, timestamp).await? {
            // No record is that recent.
            -1 => self.offset_at(key.topic_id, key.partition, LATEST).await,
            offset => Ok(offset),
        }
    }

    /// Looks up the offset for a timestamp on the partition's leader.
    pub(crate) async fn offset_at(
        &self,
        topic_id: Uuid,
        index: i32,
        timestamp: Timestamp,
    ) -> Result<Offset, ErrorCode> {
        let found = self.partitions.metadata.read(|image| {
            let topic = image.topic_by_id(topic_id)?;
            let partition = topic.partitions.get(usize::try_from(index).ok()?)?;
            Some((topic.name.clone(), partition.leader))
        });
        let Some((name, leader)) = found else { return Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) };

        if leader == self.partitions.node.id {
            let offsets = PartitionOffsets::of_leader(&self.partitions, &name, index).await.map_err(to_retriable)?;
            return local_offset_at(&offsets, timestamp).await;
        }

        let partition = ListOffsetsPartition { partition_index: index, timestamp, ..Default::default() };
        let topic = ListOffsetsTopic { name: Str::from(name), partitions: vec![partition] };
        let request = ListOffsetsRequest { topics: vec![topic], ..Default::default() };
        let response = self
            .broker_channel
            .send_request(leader, &request)
            .await
            .map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)?;

        let answer = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
        match answer {
            Some(answer) if answer.error_code.is_none() => Ok(answer.offset),
            Some(answer) => Err(to_retriable(answer.error_code)),
            None => Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
        }
    }
}

async fn local_offset_at(offsets: &PartitionOffsets, timestamp: Timestamp) -> Result<Offset, ErrorCode> {
    let isolation = FetchIsolation::HighWatermark;
    match timestamp {
        LATEST => offsets.end_offset(isolation).map_err(to_retriable),
        EARLIEST => Ok(offsets.partition().log_start_offset()),
        timestamp => match offsets.offset_for_timestamp(timestamp, isolation, offsets.default_deadline()).await {
            Ok(found) => Ok(found.record.map_or(-1, |record| record.offset)),
            Err(OffsetLookupError::Unavailable(code)) => Err(to_retriable(code)),
            Err(OffsetLookupError::Read(_)) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
        },
    }
}

/// Maps a partition error to a retriable coordinator error, unless the partition no longer exists.
fn to_retriable(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID => code,
        _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
    }
}
