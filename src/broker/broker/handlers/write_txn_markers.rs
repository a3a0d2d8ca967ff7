//! WriteTxnMarkers (key 27): writes transaction markers to partitions that this broker leads.
//!
//! Versions 1-2 are served.
//!   2  the transaction protocol version, which determines the producer epoch rules
//!
//! Rules
//!   the response       is sent when all in-sync replicas have all markers, or after request.timeout.ms
//!   stale epochs       INVALID_PRODUCER_EPOCH for the producer, TRANSACTION_COORDINATOR_FENCED for the coordinator
//!   other senders      `kafka-transactions --abort` also sends this request, bypassing the coordinator

use futures_util::future::join_all;
use strandline_common::ids::TopicPartition;
use strandline_coordinator::{CoordinatorEndTxnMarker, ProducerIdAndEpoch};
use strandline_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopic,
    WritableTxnMarkerTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::TransactionCoordinator;

pub(super) async fn handle(
    transactions: &TransactionCoordinator,
    _context: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> ApiHandlerOutcome<WriteTxnMarkersResponse> {
    // A partition that waits for its replicas must not delay the others.
    let results = join_all(request.markers.into_iter().map(|marker| write(transactions, marker))).await;
    // The response has one entry per producer.
    let mut markers: Vec<WritableTxnMarkerResult> = Vec::new();
    for result in results {
        match markers.iter_mut().find(|known| known.producer_id == result.producer_id) {
            Some(known) => known.topics.extend(result.topics),
            None => markers.push(result),
        }
    }
    ApiHandlerOutcome::Reply(WriteTxnMarkersResponse { markers })
}

async fn write(transactions: &TransactionCoordinator, marker: WritableTxnMarker) -> WritableTxnMarkerResult {
    let end = CoordinatorEndTxnMarker {
        producer: ProducerIdAndEpoch { id: marker.producer_id, epoch: marker.producer_epoch },
        committed: marker.transaction_result,
        coordinator_epoch: marker.coordinator_epoch,
        version: i16::from(marker.transaction_version),
    };

    let mut writes = Vec::new();
    for topic in &marker.topics {
        for partition in &topic.partition_indexes {
            writes.push(write_one(transactions, TopicPartition::new(topic.name.as_str(), *partition), end));
        }
    }

    let mut results = join_all(writes).await.into_iter();
    let topic = |topic: WritableTxnMarkerTopic| {
        let partitions = results.by_ref().take(topic.partition_indexes.len()).collect();
        WritableTxnMarkerTopicResult { name: topic.name, partitions }
    };
    let topics = marker.topics.into_iter().map(topic).collect();
    WritableTxnMarkerResult { producer_id: marker.producer_id, topics }
}

async fn write_one(
    transactions: &TransactionCoordinator,
    partition: TopicPartition,
    end: CoordinatorEndTxnMarker,
) -> WritableTxnMarkerPartitionResult {
    let error_code = transactions.markers.write(&partition, end).await;
    WritableTxnMarkerPartitionResult { partition_index: partition.partition, error_code }
}
