//! Writes transaction markers to partition leaders.
//!
//! ```text
//! this broker is the leader        the marker is appended directly
//! another broker is the leader     WriteTxnMarkers is sent. Markers that are pending for the same broker share a
//!                                  request, and requests do not wait for earlier ones
//! no leader, or any failure        the leader is looked up again after a backoff, with no retry limit
//! the topic was deleted            there is nothing to do
//! a newer marker exists            a later coordinator has already ended the transaction: there is nothing to do
//! ```
//! Markers for `__consumer_offsets` go through the group coordinator, because they decide which transactional offset
//! commits take effect.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::{NodeId, ProducerId, TopicPartition};
use strandline_coordinator::transactions::TxnMarker;
use strandline_coordinator::{CoordinatorEndTxnMarker, TxnMarkerWriteResult};
use strandline_log::{AppendOptions, AppendOrigin, TxnVerificationGuard};
use strandline_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use strandline_protocol::{ErrorCode, Str};
use strandline_replica::RequiredAcks;
use tokio::sync::oneshot;

use super::GroupCoordinator;
use super::shard::marker as marker_batch;
use super::topics::OFFSETS;
use crate::node::LocalNode;
use crate::partitions::LocalPartitions;
use crate::peers::broker_channel::InterBrokerChannel;

/// The delay before the leader of a partition is looked up again.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// Writes transaction markers to local and remote partitions.
#[derive(Debug)]
pub(crate) struct TxnMarkerWriter {
    pub(super) node: Arc<LocalNode>,
    partitions: Arc<LocalPartitions>,
    groups: Arc<GroupCoordinator>,
    broker_channel: Arc<InterBrokerChannel>,
    /// Markers waiting to be sent to other brokers, by leader.
    by_leader: Mutex<HashMap<NodeId, Vec<PendingTxnMarker>>>,
}

#[derive(Debug)]
struct PendingTxnMarker {
    end: CoordinatorEndTxnMarker,
    partition: TopicPartition,
    result_sender: oneshot::Sender<ErrorCode>,
}

impl TxnMarkerWriter {
    pub(super) fn new(
        partitions: Arc<LocalPartitions>,
        groups: Arc<GroupCoordinator>,
        broker_channel: Arc<InterBrokerChannel>,
    ) -> TxnMarkerWriter {
        TxnMarkerWriter {
            node: partitions.node.clone(),
            partitions,
            groups,
            broker_channel,
            by_leader: Mutex::default(),
        }
    }

    /// Writes a marker to its partition, retrying until the marker is replicated or no longer needed.
    pub(super) async fn deliver(self: &Arc<Self>, marker: &TxnMarker) {
        let TxnMarker { partition, producer, committed, coordinator_epoch, version, .. } = marker.clone();
        let end = CoordinatorEndTxnMarker { producer, committed, coordinator_epoch, version };

        loop {
            let leader = self.partitions.metadata.read(|image| {
                let state = image.partition(&partition.topic, partition.partition)?;
                Some(state.leader)
            });
            let code = match leader {
                // The partition was deleted, so it needs no marker.
                None => return,
                Some(..0) => ErrorCode::LEADER_NOT_AVAILABLE,
                Some(id) if id == self.node.id => self.write(&partition, end).await,
                Some(id) => self.send(id, partition.clone(), end).await,
            };

            match code {
                ErrorCode::NONE => return,
                ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::TRANSACTION_COORDINATOR_FENCED => {
                    tracing::warn!(
                        %partition,
                        %code,
                        producer_id = producer.id,
                        "a newer marker has already ended a transaction"
                    );
                    return;
                }
                code => tracing::debug!(%partition, %code, "could not write a transaction marker: retrying"),
            }
            self.node.socket_clock.sleep(RETRY_BACKOFF).await;
        }
    }

    /// Appends a marker to a partition that this broker leads, and waits until all in-sync replicas have it.
    pub(crate) async fn write(&self, partition: &TopicPartition, end: CoordinatorEndTxnMarker) -> ErrorCode {
        let written = if partition.topic == OFFSETS.name {
            self.end_offsets(partition.partition, end).await
        } else {
            self.append(partition, end).await
        };
        written.err().unwrap_or(ErrorCode::NONE)
    }

    async fn end_offsets(&self, partition: i32, end: CoordinatorEndTxnMarker) -> Result<(), ErrorCode> {
        match self.groups.runtime.send_request(partition, |groups, token, _| groups.end_transaction(token, end)).await {
            Ok(TxnMarkerWriteResult(ErrorCode::NONE)) => Ok(()),
            Ok(TxnMarkerWriteResult(code)) => Err(code),
            // The transaction coordinator expects partition errors, not coordinator errors.
            Err(_) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        }
    }

    /// Appends a marker to a partition that this broker leads, and waits until it is replicated.
    async fn append(&self, partition: &TopicPartition, end: CoordinatorEndTxnMarker) -> Result<(), ErrorCode> {
        let leader = self.partitions.find(&partition.topic, partition.partition).await?;

        let now = self.node.clock.now();
        let batch = marker_batch(&end, now).map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
        let append_options = AppendOptions {
            origin: AppendOrigin::Coordinator,
            guard: TxnVerificationGuard::Open,
            transaction_version: end.version,
        };

        let appended = leader.append_as_leader(batch, append_options, now, RequiredAcks::All);
        match appended.map_err(|error| error.code())? {
            (_, None) => Ok(()),
            (_, Some(replication)) => tokio::select! {
                replicated = leader.await_replication(replication) => replicated,
                () = self.node.socket_clock.sleep(self.node.request_timeout()) => Err(ErrorCode::REQUEST_TIMED_OUT),
                () = self.node.shutdown.begun() => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            },
        }
    }

    /// Sends a marker to its partition's leader, batched with other pending markers for that broker.
    async fn send(
        self: &Arc<Self>,
        leader: NodeId,
        partition: TopicPartition,
        end: CoordinatorEndTxnMarker,
    ) -> ErrorCode {
        let (result_sender, receiver) = oneshot::channel();
        let is_first = {
            let mut by_leader = self.by_leader.lock();
            let pending = by_leader.entry(leader).or_default();
            pending.push(PendingTxnMarker { end, partition, result_sender });
            pending.len() == 1
        };

        if is_first {
            let markers = self.clone();
            self.node.shutdown.spawn(async move {
                // Yield so that the transaction's other markers can join this request.
                tokio::task::yield_now().await;
                let pending = markers.by_leader.lock().remove(&leader).unwrap_or_default();
                tokio::select! {
                    () = markers.send_all(leader, pending) => {}
                    () = markers.node.shutdown.begun() => {}
                }
            });
        }

        // The sender is dropped if the request got no response.
        receiver.await.unwrap_or(ErrorCode::NETWORK_EXCEPTION)
    }

    async fn send_all(&self, leader: NodeId, pending: Vec<PendingTxnMarker>) {
        let request = WriteTxnMarkersRequest { markers: pending.iter().map(to_writable_marker).collect() };
        match self.broker_channel.send_request(leader, &request).await {
            Ok(response) => {
                let mut codes = error_codes(response);
                for PendingTxnMarker { end, partition, result_sender } in pending {
                    let code = codes.remove(&(end.producer.id, partition)).unwrap_or(ErrorCode::NETWORK_EXCEPTION);
                    // The receiver is dropped if the coordinator has been unloaded.
                    let _ = result_sender.send(code);
                }
            }
            Err(reason) => tracing::debug!(leader, %reason, "a broker did not confirm transaction markers"),
        }
    }
}

fn to_writable_marker(due: &PendingTxnMarker) -> WritableTxnMarker {
    let PendingTxnMarker { end, partition, .. } = due;
    WritableTxnMarker {
        producer_id: end.producer.id,
        producer_epoch: end.producer.epoch,
        transaction_result: end.committed,
        topics: vec![WritableTxnMarkerTopic {
            name: Str::from(partition.topic.as_str()),
            partition_indexes: vec![partition.partition],
        }],
        coordinator_epoch: end.coordinator_epoch,
        transaction_version: i8::try_from(end.version).unwrap_or(0),
    }
}

/// Returns the results by producer id and partition.
fn error_codes(response: WriteTxnMarkersResponse) -> BTreeMap<(ProducerId, TopicPartition), ErrorCode> {
    let mut codes = BTreeMap::new();
    for marker in response.markers {
        for topic in marker.topics {
            for partition in topic.partitions {
                let topic_partition = TopicPartition::new(topic.name.as_str(), partition.partition_index);
                codes.insert((marker.producer_id, topic_partition), partition.error_code);
            }
        }
    }
    codes
}
