//! WriteTxnMarkers (key 27): writes commit or abort markers to partitions. Transaction coordinators send it to the
//! partition leaders.
//!
//! Versions 1-2.
//!   2  the transaction version, which determines how epochs are checked (KIP-1228)

use crate::{ErrorCode, Str, message};

message! {
    /// The markers to write.
    WriteTxnMarkersRequest (request of WriteTxnMarkers, answered by WriteTxnMarkersResponse) {
        markers: Vec<WritableTxnMarker>,
    }

    /// The commit or abort marker for one transaction.
    WritableTxnMarker {
        producer_id: i64,
        producer_epoch: i16,
        /// Whether the transaction is committed. Otherwise it is aborted.
        transaction_result: bool,
        topics: Vec<WritableTxnMarkerTopic>,
        coordinator_epoch: i32,
        transaction_version: i8 [2+] ignorable,
    }

    /// Partitions of one topic.
    WritableTxnMarkerTopic {
        name: Str,
        partition_indexes: Vec<i32>,
    }

    /// The results.
    WriteTxnMarkersResponse (response of WriteTxnMarkers) {
        markers: Vec<WritableTxnMarkerResult>,
    }

    /// The results for one producer.
    WritableTxnMarkerResult {
        producer_id: i64,
        topics: Vec<WritableTxnMarkerTopicResult>,
    }

    /// The results for one topic.
    WritableTxnMarkerTopicResult {
        name: Str,
        partitions: Vec<WritableTxnMarkerPartitionResult>,
    }

    /// The result for one partition.
    WritableTxnMarkerPartitionResult {
        partition_index: i32,
        error_code: ErrorCode,
    }
}
