//! Routes transaction requests to the `__transaction_state` partition that the transactional id maps to, and executes
//! the transaction coordinator's calls.

use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{Timestamp, TopicPartition};
use strandline_coordinator::transactions::admin::{ListedTransaction, TransactionFilter};
use strandline_coordinator::transactions::partitions::{AddTxnPartitionsReply, AddTxnPartitionsRequest};
use strandline_coordinator::transactions::{
    Reply, TxnCompletedReply, TxnCoordinatorResult, TxnCoordinatorRpc, TxnCoordinatorRpcResult,
};
use strandline_coordinator::{TxnCoordinatorShard, TypedPendingRequestId, partition_for};
use strandline_protocol::ErrorCode;

use super::markers::TxnMarkerWriter;
use super::runtime::CoordinatorRuntime;
use super::topics::TRANSACTIONS;
use super::{CoordinatorRpcDispatcher, GroupCoordinator};
use crate::coordinators::producer_ids::ProducerIdManager;
use crate::metadata::ClusterMetadata;
use crate::partitions::LocalPartitions;
use crate::peers::broker_channel::InterBrokerChannel;
use crate::peers::controller_channel::ControllerChannel;

/// The backoff before the coordinator retries writing the end of a transaction.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The maximum time that EndTxn waits for markers, so that a leaderless partition cannot stall the producer.
const LONGEST_WAIT_FOR_MARKERS: Duration = Duration::from_millis(500);

/// The broker components that execute the transaction coordinator's calls.
#[derive(Debug)]
pub struct TxnRpcDispatcher {
    markers: Arc<TxnMarkerWriter>,
    producer_ids: Arc<ProducerIdManager>,
}

impl CoordinatorRpcDispatcher for TxnCoordinatorShard {
    type Caller = TxnRpcDispatcher;

    async fn call(caller: Arc<TxnRpcDispatcher>, call: TxnCoordinatorRpc) -> TxnCoordinatorRpcResult {
        match call {
            TxnCoordinatorRpc::AllocateProducerId => {
                TxnCoordinatorRpcResult::ProducerId(caller.producer_ids.next().await)
            }
            TxnCoordinatorRpc::WriteMarker(marker) => {
                caller.markers.deliver(&marker).await;
                TxnCoordinatorRpcResult::Marked(marker)
            }
            // The coordinator asks for a backoff before it retries the write that completes a transaction.
            TxnCoordinatorRpc::Rest(id) => {
                caller.markers.node.socket_clock.sleep(RETRY_BACKOFF).await;
                TxnCoordinatorRpcResult::Rested(id)
            }
        }
    }
}

/// Coordinates this broker's transactions, and verifies and ends transactions for coordinators on other brokers.
#[derive(Debug)]
pub(crate) struct TransactionCoordinator {
    pub(crate) metadata: Arc<ClusterMetadata>,
    pub(super) runtime: Arc<CoordinatorRuntime<TxnCoordinatorShard>>,
    pub(crate) markers: Arc<TxnMarkerWriter>,
    pub(crate) producer_ids: Arc<ProducerIdManager>,
    pub(crate) broker_channel: Arc<InterBrokerChannel>,
}

impl TransactionCoordinator {
    pub(super) fn new(
        partitions: &Arc<LocalPartitions>,
        to_controller: &Arc<ControllerChannel>,
        broker_channel: &Arc<InterBrokerChannel>,
        groups: &Arc<GroupCoordinator>,
    ) -> TransactionCoordinator {
        let markers = Arc::new(TxnMarkerWriter::new(partitions.clone(), groups.clone(), broker_channel.clone()));
        let producer_ids = Arc::new(ProducerIdManager::new(partitions.node.clone(), to_controller.clone()));
        let calls = TxnRpcDispatcher { markers: markers.clone(), producer_ids: producer_ids.clone() };
        TransactionCoordinator {
            metadata: partitions.metadata.clone(),
            runtime: CoordinatorRuntime::new(&TRANSACTIONS, partitions.clone(), Arc::new(calls)),
            markers,
            producer_ids,
            broker_channel: broker_channel.clone(),
        }
    }

    /// Sends a request to the coordinator of a transactional id, and waits for the reply.
    ///
    /// # Errors
    /// This broker is not the coordinator, the coordinator cannot be loaded, or the broker stops before it replies.
    pub(crate) async fn send_request<T: TryFrom<Reply>>(
        &self,
        transactional_id: &str,
        ask: impl FnOnce(&mut TxnCoordinatorShard, TypedPendingRequestId<T>, Timestamp) -> TxnCoordinatorResult,
    ) -> Result<T, ErrorCode> {
        let partition = self.partition_of(transactional_id)?;
        self.runtime.send_request(partition, ask).await
    }

    /// Waits briefly for the markers of a decided transaction, so that readers see its outcome. If the data directory
    /// is in an object store there is no timeout, because a reader without a broker would otherwise miss a job's last
    /// transaction.
    ///
    /// # Errors
    /// The data directory is in an object store, and the broker stopped before it had stored the markers.
    pub(crate) async fn wait_for_markers(&self, transactional_id: &str) -> Result<(), ErrorCode> {
        let settled = self.send_request::<TxnCompletedReply>(transactional_id, |shard, token, _| {
            shard.wait_for_transition(token, transactional_id)
        });
        if self.markers.node.bucket.is_some() {
            return settled.await.map(drop);
        }
        tokio::select! {
            // If the coordinator has moved, the new coordinator writes the markers.
            _ = settled => {}
            () = self.markers.node.socket_clock.sleep(LONGEST_WAIT_FOR_MARKERS) => {}
        }
        Ok(())
    }

    /// Reads from the coordinator of a transactional id.
    ///
    /// # Errors
    /// This broker is not the coordinator, or the coordinator cannot be loaded.
    pub(crate) async fn read<R>(
        &self,
        transactional_id: &str,
        read: impl FnOnce(&TxnCoordinatorShard) -> R,
    ) -> Result<R, ErrorCode> {
        let partition = self.partition_of(transactional_id)?;
        self.runtime.shard(partition).await?.read(read)
    }

    /// Returns the transactional ids that this broker coordinates and that the filter accepts.
    ///
    /// # Errors
    /// A partition cannot be loaded.
    pub(crate) async fn list(&self, filter: &TransactionFilter) -> Result<Vec<ListedTransaction>, ErrorCode> {
        let now = self.metadata.node.clock.now();
        let mut listed = Vec::new();
        for shard in self.runtime.shards_in_use().await? {
            // A partition that has just moved to another broker is listed there.
            listed.extend(shard.read(|shard| shard.list(filter, now)).unwrap_or_default());
        }
        Ok(listed)
    }

    /// Adds partitions to a transaction that this broker coordinates, or verifies that they are part of it. Returns an
    /// error code for each partition. If any partition is unknown, none is added.
    pub(crate) async fn add_partitions(
        &self,
        request: AddTxnPartitionsRequest,
        verify_only: bool,
    ) -> Vec<(TopicPartition, ErrorCode)> {
        let partitions = request.partitions.clone();
        let for_all_partitions = |code| partitions.iter().map(|partition| (partition.clone(), code)).collect();

        let is_known = |partition: &TopicPartition| self.metadata.has_partition(&partition.topic, partition.partition);
        if !partitions.iter().all(is_known) {
            let code = |partition: &TopicPartition| {
                if is_known(partition) {
                    ErrorCode::OPERATION_NOT_ATTEMPTED
                } else {
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                }
            };
            return partitions.iter().map(|partition| (partition.clone(), code(partition))).collect();
        }

        let id = request.transactional_id.clone();
        if verify_only {
            let verified = self.read(&id, |shard| shard.verify(&request)).await;
            return verified.and_then(|verified| verified).unwrap_or_else(for_all_partitions);
        }

        let added = self.send_request(&id, |shard, token, now| shard.join(token, &request, now)).await;
        for_all_partitions(added.map_or_else(|code| code, |AddTxnPartitionsReply(code)| code))
    }

    /// Returns the partition of `__transaction_state` for a transactional id.
    ///
    /// # Errors
    /// NOT_COORDINATOR if the topic does not exist yet. FindCoordinator creates it.
    pub(crate) fn partition_of(&self, transactional_id: &str) -> Result<i32, ErrorCode> {
        let count = self.metadata.read(|image| image.topic(TRANSACTIONS.name).map(|topic| topic.partitions.len()));
        let count = count.and_then(|count| i32::try_from(count).ok()).ok_or(ErrorCode::NOT_COORDINATOR)?;
        Ok(partition_for(transactional_id, count))
    }
}
