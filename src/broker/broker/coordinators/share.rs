//! Requests to the share coordinator: the broker that leads a share partition's `__share_group_state` partition.
//!
//! Each request goes either to the local coordinator or to another broker. If the coordinator moves or is not loaded
//! yet, the caller retries ([`ShareStatePersister::with_retries`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use strandline_common::ids::{LeaderEpoch, NodeId, Offset};
use strandline_common::runs::OffsetRun;
use strandline_coordinator::partition_for;
use strandline_coordinator::share::records::ShareUpdate;
use strandline_coordinator::share::shard::{
    ShareStateChangeResult, ShareStateLogRequest, ShareStateLogResponse, ShareStateReadResult,
};
use strandline_coordinator::share::states::{DeliveryState, ShareRecordState, ShareStateBatch};
use strandline_coordinator::share::{ShareCoordinatorShard, SharePartitionKey};
use strandline_protocol::messages::delete_share_group_state as delete;
use strandline_protocol::messages::initialize_share_group_state as initialize;
use strandline_protocol::messages::read_share_group_state as read;
use strandline_protocol::messages::read_share_group_state_summary as summary;
use strandline_protocol::messages::write_share_group_state as write;
use strandline_protocol::{ErrorCode, Request, Str};

use super::CoordinatorRpcDispatcher;
use super::runtime::CoordinatorRuntime;
use super::topics::SHARE_STATE;
use crate::metadata::ClusterMetadata;
use crate::partitions::LocalPartitions;
use crate::peers::broker_channel::InterBrokerChannel;
use crate::peers::controller_channel::ControllerChannel;

/// The backoff before the first retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
/// The backoff doubles up to this limit.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A share partition's stored state, as returned to the partition leader.
#[derive(Debug, Clone)]
pub(crate) struct LoadedShareState {
    pub(crate) state_epoch: i32,
    /// The start offset, or -1 if the partition leader chooses it.
    pub(crate) start_offset: Offset,
    pub(crate) batches: Vec<ShareStateBatch>,
}

/// A summary of a share partition's progress.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShareStateSummary {
    pub(crate) state_epoch: i32,
    pub(crate) leader_epoch: LeaderEpoch,
    /// The start offset, or -1 if there is no state or the start offset has not been chosen yet.
    pub(crate) start_offset: Offset,
    /// The number of completed records at or after the start offset, or -1 if unknown.
    pub(crate) completed_count: i32,
}

/// Executes the share coordinator's calls on its own log.
impl CoordinatorRpcDispatcher for ShareCoordinatorShard {
    type Caller = LocalPartitions;

    /// Returns the end offset of the share state log that stores a key, or deletes that log's records before an offset.
    async fn call(partitions: Arc<LocalPartitions>, call: ShareStateLogRequest) -> ShareStateLogResponse {
        let (key, delete_before) = match &call {
            ShareStateLogRequest::End(key) => (key, None),
            ShareStateLogRequest::Cut(key, offset) => (key, Some(*offset)),
        };

        let Ok(index) = state_partition_for(&partitions.metadata, key) else { return ShareStateLogResponse::End(None) };
        let opened = partitions.find(SHARE_STATE.name, index).await;
        match (opened, delete_before) {
            (Ok(partition), None) => ShareStateLogResponse::End(Some(partition.log_end_offset())),
            (Ok(partition), Some(offset)) => {
                if let Err(code) = partition.delete_records(offset) {
                    tracing::warn!(%code, partition = index, "could not shorten {}", SHARE_STATE.name);
                }
                ShareStateLogResponse::Cut
            }
            (Err(_), _) => ShareStateLogResponse::End(None),
        }
    }
}

/// Whether a share partition's coordinator is on this broker or another.
enum ShareCoordinatorLocation {
    Here,
    There(NodeId),
}

/// Reads and writes the stored state of share partitions.
#[derive(Debug)]
pub(crate) struct ShareStatePersister {
    pub(crate) metadata: Arc<ClusterMetadata>,
    controller_channel: Arc<ControllerChannel>,
    broker_channel: Arc<InterBrokerChannel>,
    pub(super) runtime: Arc<CoordinatorRuntime<ShareCoordinatorShard>>,
    /// Incremented whenever group configs change.
    config_version: AtomicU64,
}

impl ShareStatePersister {
    pub(super) fn new(
        partitions: &Arc<LocalPartitions>,
        to_controller: &Arc<ControllerChannel>,
        broker_channel: &Arc<InterBrokerChannel>,
    ) -> ShareStatePersister {
        ShareStatePersister {
            metadata: partitions.metadata.clone(),
            controller_channel: to_controller.clone(),
            broker_channel: broker_channel.clone(),
            runtime: CoordinatorRuntime::new(&SHARE_STATE, partitions.clone(), partitions.clone()),
            config_version: AtomicU64::new(0),
        }
    }

    /// Returns a version number that changes whenever group configs change.
    pub(crate) fn config_version(&self) -> u64 {
        self.config_version.load(Ordering::Acquire)
    }

    pub(super) fn configs_changed(&self) {
        self.config_version.fetch_add(1, Ordering::Release);
    }

    /// Creates a share partition's state with start offset `start`. Pass -1 to let the partition leader choose.
    pub(crate) async fn initialize(
        &self,
        key: &SharePartitionKey,
        state_epoch: i32,
        start: Offset,
    ) -> Result<(), ErrorCode> {
        match self.find_coordinator(key).await? {
            ShareCoordinatorLocation::Here => self.initialize_locally(key.clone(), state_epoch, start).await,
            ShareCoordinatorLocation::There(node) => {
                let partition =
                    initialize::PartitionData { partition: key.partition, state_epoch, start_offset: start };
                let topic = initialize::InitializeStateData { topic_id: key.topic_id, partitions: vec![partition] };
                let group_id = Str::from(key.group_id.as_str());
                let request = initialize::InitializeShareGroupStateRequest { group_id, topics: vec![topic] };

                let response = self.send_request(node, &request).await?;
                let result = response.results.into_iter().flat_map(|topic| topic.partitions).next();
                code_to_result(result.map(|result| result.error_code))
            }
        }
    }

    pub(crate) async fn initialize_locally(
        &self,
        key: SharePartitionKey,
        state_epoch: i32,
        start: Offset,
    ) -> Result<(), ErrorCode> {
        let index = state_partition_for(&self.metadata, &key)?;
        let operation =
            |shard: &mut ShareCoordinatorShard, token, now| shard.initialize(token, key, state_epoch, start, now);
        self.runtime.send_request(index, operation).await.and_then(|ShareStateChangeResult(result)| result)
    }

    /// Reads a share partition's state for the partition leader, and fences leaders of earlier epochs.
    pub(crate) async fn read(
        &self,
        key: &SharePartitionKey,
        leader_epoch: LeaderEpoch,
    ) -> Result<LoadedShareState, ErrorCode> {
        match self.find_coordinator(key).await? {
            ShareCoordinatorLocation::Here => self.read_locally(key.clone(), leader_epoch).await,
            ShareCoordinatorLocation::There(node) => {
                let partition = read::PartitionData { partition: key.partition, leader_epoch };
                let topic = read::ReadStateData { topic_id: key.topic_id, partitions: vec![partition] };
                let group_id = Str::from(key.group_id.as_str());
                let response = self
                    .send_request(node, &read::ReadShareGroupStateRequest { group_id, topics: vec![topic] })
                    .await?;
                let result = response.results.into_iter().flat_map(|topic| topic.partitions).next();
                let result = result.ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
                code_to_result(Some(result.error_code))?;

                let batches = result.state_batches.iter().filter_map(|batch| {
                    let state = ShareRecordState::from_code(batch.delivery_state)?;
                    let value = DeliveryState { delivery_count: batch.delivery_count, state };
                    Some(OffsetRun { first: batch.first_offset, last: batch.last_offset, value })
                });
                let batches = batches.collect();
                Ok(LoadedShareState { state_epoch: result.state_epoch, start_offset: result.start_offset, batches })
            }
        }
    }

    pub(crate) async fn read_locally(
        &self,
        key: SharePartitionKey,
        leader_epoch: LeaderEpoch,
    ) -> Result<LoadedShareState, ErrorCode> {
        let index = state_partition_for(&self.metadata, &key)?;
        let ShareStateReadResult(state) =
            self.runtime.send_request(index, |shard, token, _| shard.read(token, key, leader_epoch)).await?;
        let state = state?;
        Ok(LoadedShareState {
            state_epoch: state.state_epoch,
            start_offset: state.start_offset,
            batches: state.states.batches(),
        })
    }

    /// Applies an update to a share partition's state.
    pub(crate) async fn write(
        &self,
        key: &SharePartitionKey,
        state_epoch: i32,
        update: &ShareUpdate,
    ) -> Result<(), ErrorCode> {
        match self.find_coordinator(key).await? {
            ShareCoordinatorLocation::Here => self.write_locally(key.clone(), state_epoch, update.clone()).await,
            ShareCoordinatorLocation::There(node) => {
                let batch = |batch: &ShareStateBatch| write::StateBatch {
                    first_offset: batch.first,
                    last_offset: batch.last,
                    delivery_state: batch.value.state.code(),
                    delivery_count: batch.value.delivery_count,
                };

                let partition = write::PartitionData {
                    partition: key.partition,
                    state_epoch,
                    leader_epoch: update.leader_epoch,
                    start_offset: update.start_offset,
                    delivery_complete_count: update.completed_count,
                    state_batches: update.batches.iter().map(batch).collect(),
                };
                let topic = write::WriteStateData { topic_id: key.topic_id, partitions: vec![partition] };

                let group_id = Str::from(key.group_id.as_str());
                let response = self
                    .send_request(node, &write::WriteShareGroupStateRequest { group_id, topics: vec![topic] })
                    .await?;
                let result = response.results.into_iter().flat_map(|topic| topic.partitions).next();
                code_to_result(result.map(|result| result.error_code))
            }
        }
    }

    pub(crate) async fn write_locally(
        &self,
        key: SharePartitionKey,
        state_epoch: i32,
        update: ShareUpdate,
    ) -> Result<(), ErrorCode> {
        let index = state_partition_for(&self.metadata, &key)?;
        let operation =
            |shard: &mut ShareCoordinatorShard, token, now| shard.change(token, key, state_epoch, update, now);
        self.runtime.send_request(index, operation).await.and_then(|ShareStateChangeResult(result)| result)
    }

    /// Deletes a share partition's state.
    pub(crate) async fn delete(&self, key: &SharePartitionKey) -> Result<(), ErrorCode> {
        match self.find_coordinator(key).await? {
            ShareCoordinatorLocation::Here => self.delete_locally(key.clone()).await,
            ShareCoordinatorLocation::There(node) => {
                let partitions = vec![delete::PartitionData { partition: key.partition }];
                let topics = vec![delete::DeleteStateData { topic_id: key.topic_id, partitions }];
                let group_id = Str::from(key.group_id.as_str());

                let response =
                    self.send_request(node, &delete::DeleteShareGroupStateRequest { group_id, topics }).await?;
                let result = response.results.into_iter().flat_map(|topic| topic.partitions).next();
                code_to_result(result.map(|result| result.error_code))
            }
        }
    }

    pub(crate) async fn delete_locally(&self, key: SharePartitionKey) -> Result<(), ErrorCode> {
        let index = state_partition_for(&self.metadata, &key)?;
        let ShareStateChangeResult(result) =
            self.runtime.send_request(index, |shard, token, _| shard.delete(token, key)).await?;
        result
    }

    /// Returns a summary of a share partition's progress.
    pub(crate) async fn summary(&self, key: &SharePartitionKey) -> Result<ShareStateSummary, ErrorCode> {
        match self.find_coordinator(key).await? {
            ShareCoordinatorLocation::Here => self.summarize_locally(key).await,
            ShareCoordinatorLocation::There(node) => {
                let partitions = vec![summary::PartitionData { partition: key.partition, leader_epoch: -1 }];
                let topics = vec![summary::ReadStateSummaryData { topic_id: key.topic_id, partitions }];
                let group_id = Str::from(key.group_id.as_str());
                let response =
                    self.send_request(node, &summary::ReadShareGroupStateSummaryRequest { group_id, topics }).await?;
                let result = response.results.into_iter().flat_map(|topic| topic.partitions).next();
                let result = result.ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
                code_to_result(Some(result.error_code))?;

                Ok(ShareStateSummary {
                    state_epoch: result.state_epoch,
                    leader_epoch: result.leader_epoch,
                    start_offset: result.start_offset,
                    completed_count: result.delivery_complete_count,
                })
            }
        }
    }

    pub(crate) async fn summarize_locally(&self, key: &SharePartitionKey) -> Result<ShareStateSummary, ErrorCode> {
        let index = state_partition_for(&self.metadata, key)?;
        let none = ShareStateSummary { state_epoch: 0, leader_epoch: 0, start_offset: -1, completed_count: -1 };
        self.runtime.shard(index).await?.read(|shard| {
            shard.state(key).map_or(none, |state| ShareStateSummary {
                state_epoch: state.state_epoch,
                leader_epoch: state.leader_epoch,
                start_offset: state.start_offset,
                completed_count: state.completed_count,
            })
        })
    }

    /// Retries a request after retriable errors, making at most `attempts` attempts.
    ///
    /// # Errors
    /// The first non-retriable error, or the last retriable error.
    pub(crate) async fn with_retries<T, F: Future<Output = Result<T, ErrorCode>>>(
        &self,
        attempts: usize,
        mut request: impl FnMut() -> F,
    ) -> Result<T, ErrorCode> {
        let mut backoff = INITIAL_BACKOFF;
        let mut last_error = ErrorCode::COORDINATOR_NOT_AVAILABLE;
        for _ in 0..attempts {
            match request().await {
                Err(code) if is_retriable(code) => last_error = code,
                answer => return answer,
            }
            tokio::select! {
                () = self.metadata.node.socket_clock.sleep(backoff) => {}
                () = self.metadata.node.shutdown.begun() => return Err(last_error),
            }
            backoff = (2 * backoff).min(MAX_BACKOFF);
        }
        Err(last_error)
    }

    /// Finds the coordinator of a share partition. The first call creates the topic.
    async fn find_coordinator(&self, key: &SharePartitionKey) -> Result<ShareCoordinatorLocation, ErrorCode> {
        self.controller_channel.ensure_internal_topic(&SHARE_STATE).await?;
        let index = state_partition_for(&self.metadata, key)?;
        let leader = self.metadata.read(|image| image.partition(SHARE_STATE.name, index).map(|found| found.leader));
        match leader {
            Some(leader) if leader == self.metadata.node.id => Ok(ShareCoordinatorLocation::Here),
            Some(leader) if leader >= 0 => Ok(ShareCoordinatorLocation::There(leader)),
            _ => Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
        }
    }

    async fn send_request<R: Request>(&self, node: NodeId, request: &R) -> Result<R::Response, ErrorCode> {
        self.broker_channel.send_request(node, request).await.map_err(|reason| {
            tracing::debug!(node, %reason, "a share coordinator did not respond");
            ErrorCode::COORDINATOR_NOT_AVAILABLE
        })
    }
}

/// Returns whether an error is retriable.
fn is_retriable(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NOT_COORDINATOR
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::NETWORK_EXCEPTION
            | ErrorCode::REQUEST_TIMED_OUT
    )
}

fn code_to_result(code: Option<ErrorCode>) -> Result<(), ErrorCode> {
    match code {
        Some(ErrorCode::NONE) => Ok(()),
        code => Err(code.unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR)),
    }
}

/// Returns the partition of `__share_group_state` for a share partition.
fn state_partition_for(metadata: &ClusterMetadata, key: &SharePartitionKey) -> Result<i32, ErrorCode> {
    let count = metadata.read(|image| image.topic(SHARE_STATE.name).map(|topic| topic.partitions.len()));
    let count = count.and_then(|count| i32::try_from(count).ok()).ok_or(ErrorCode::NOT_COORDINATOR)?;
    Ok(partition_for(&key.text(), count))
}
