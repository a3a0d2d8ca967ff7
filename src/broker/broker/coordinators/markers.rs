//! Writes the markers of transactions to the leaders of their partitions.
//!
//! ```text
//! the partition is led here        the marker is appended directly
//! another broker leads             WriteTxnMarkers. Markers for the same broker that are due at the same moment share a
//!                                  request, and no request waits for the one before
//! no leader, or any failure        the leader is looked up again after a moment, without end
//! the topic was deleted            there is nothing to do
//! a newer marker is there          a later coordinator has ended the transaction already: there is nothing to do
//! ```
//! The markers of `__consumer_offsets` go through the coordinator of its groups, because they decide which offsets hold.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::{NodeId, TopicPartition};
use strandline_coordinator::transactions::TxnMarker;
use strandline_coordinator::{CoordinatorEndTxnMarker, TxnMarkerWriteResult};
use strandline_log::{AppendOptions, AppendOrigin, TxnVerificationGuard};
use strandline_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use strandline_protocol::{ErrorCode, Str};
use tokio::sync::oneshot;

use super::GroupCoordinator;
use super::shard::marker as marker_batch;
use super::topics::OFFSETS;
use crate::node::LocalNode;
use crate::partitions::LocalPartitions;
use crate::peers::broker_channel::InterBrokerChannel;

/// The delay before the leader of a partition is looked up again.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// Writes markers, here and on other brokers.
#[derive(Debug)]
pub(crate) struct TxnMarkerWriter {
    pub(super) node: Arc<LocalNode>,
    partitions: Arc<LocalPartitions>,
    groups: Arc<GroupCoordinator>,
    broker_channel: Arc<InterBrokerChannel>,
    /// The markers that are due for other brokers.
    by_leader: Mutex<HashMap<NodeId, Vec<PendingTxnMarker>>>,
}

#[derive(Debug)]
struct PendingTxnMarker {
    end: CoordinatorEndTxnMarker,
    partition: TopicPartition,
    written: oneshot::Sender<ErrorCode>,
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

    /// Writes a marker to its partition, and repeats this until it is replicated or no longer needed.
    pub(super) async fn deliver(self: &Arc<Self>, marker: &TxnMarker) {
        let TxnMarker { partition, producer, committed, coordinator_epoch, version, .. } = marker.clone();
        let end = CoordinatorEndTxnMarker { producer, committed, coordinator_epoch, version };
        loop {
            let leader = self
                .partitions
                .metadata
                .read(|image| image.partition(&partition.topic, partition.partition).map(|partition| partition.leader));
            let code = match leader {
                None => return,
                Some(..0) => ErrorCode::LEADER_NOT_AVAILABLE,
                Some(id) if id == self.node.id => self.write(&partition, end).await,
                Some(id) => self.send(id, partition.clone(), end).await,
            };
            match code {
                ErrorCode::NONE => return,
                ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::TRANSACTION_COORDINATOR_FENCED => {
                    tracing::warn!(%partition, %code, producer_id = producer.id, "a newer marker has already ended a transaction");
                    return;
                }
                code => tracing::debug!(%partition, %code, "could not write a transaction marker: retrying"),
            }
            self.node.socket_clock.sleep(RETRY_BACKOFF).await;
        }
    }

    /// Appends a marker to a partition that this broker leads, and waits until all in-sync replicas have it.
    pub(crate) async fn write(&self, partition: &TopicPartition, end: CoordinatorEndTxnMarker) -> ErrorCode {
        let written = match partition.topic == OFFSETS.name {
            true => self.end_offsets(partition.partition, end).await,
            false => self.append(partition, end).await,
        };
        written.err().unwrap_or(ErrorCode::NONE)
    }

    async fn end_offsets(&self, partition: i32, end: CoordinatorEndTxnMarker) -> Result<(), ErrorCode> {
        match self.groups.runtime.ask(partition, |groups, token, _| groups.end_transaction(token, end)).await {
            Ok(TxnMarkerWriteResult(ErrorCode::NONE)) => Ok(()),
            Ok(TxnMarkerWriteResult(code)) => Err(code),
            // The coordinator of transactions knows only the errors of partitions.
            Err(_) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        }
    }

    async fn append(&self, partition: &TopicPartition, end: CoordinatorEndTxnMarker) -> Result<(), ErrorCode> {
        let found = self.partitions.find(&partition.topic, partition.partition).await?;
        let now = self.node.clock.now();
        let batch = marker_batch(&end, now).map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
        let append_options = AppendOptions {
            origin: AppendOrigin::Coordinator,
            guard: TxnVerificationGuard::Open,
            transaction_version: end.version,
        };
        let appended = found.append_as_leader(batch, append_options, now, true);
        match appended.map_err(|error| error.code())? {
            (_, None) => Ok(()),
            (_, Some(replication)) => tokio::select! {
                replicated = found.await_replication(replication) => replicated,
                () = self.node.socket_clock.sleep(self.node.request_timeout()) => Err(ErrorCode::REQUEST_TIMED_OUT),
                () = self.node.shutdown.begun() => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            },
        }
    }

    /// Sends a marker to the leader of its partition, together with others that are due.
    async fn send(
        self: &Arc<Self>,
        leader: NodeId,
        partition: TopicPartition,
        end: CoordinatorEndTxnMarker,
    ) -> ErrorCode {
        let (written, receiver) = oneshot::channel();
        let is_first = {
            let mut by_leader = self.by_leader.lock();
            let due = by_leader.entry(leader).or_default();
            due.push(PendingTxnMarker { end, partition, written });
            due.len() == 1
        };
        if is_first {
            let markers = self.clone();
            self.node.shutdown.spawn(async move {
                // The other markers of the transaction are added meanwhile.
                tokio::task::yield_now().await;
                let due = markers.by_leader.lock().remove(&leader).unwrap_or_default();
                tokio::select! {
                    () = markers.send_all(leader, due) => {}
                    () = markers.node.shutdown.begun() => {}
                }
            });
        }
        // The sender is dropped if there was no answer.
        receiver.await.unwrap_or(ErrorCode::NETWORK_EXCEPTION)
    }

    async fn send_all(&self, leader: NodeId, due: Vec<PendingTxnMarker>) {
        let request = WriteTxnMarkersRequest { markers: due.iter().map(writable).collect() };
        match self.broker_channel.ask(leader, &request).await {
            Ok(response) => {
                let mut codes = codes(response);
                for PendingTxnMarker { end, partition, written } in due {
                    let code = codes.remove(&(end.producer.id, partition)).unwrap_or(ErrorCode::NETWORK_EXCEPTION);
                    // The receiver is dropped if the coordinator has ended.
                    let _ = written.send(code);
                }
            }
            Err(reason) => tracing::debug!(leader, %reason, "a broker did not confirm transaction markers"),
        }
    }
}

fn writable(due: &PendingTxnMarker) -> WritableTxnMarker {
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
fn codes(response: WriteTxnMarkersResponse) -> BTreeMap<(i64, TopicPartition), ErrorCode> {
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
