//! DescribeProducers (key 61): returns the producer state tracked by each partition (KIP-664).
//!
//! Version 0.

use crate::{ErrorCode, Str, message};

message! {
    /// The partitions to describe.
    DescribeProducersRequest (request of DescribeProducers, answered by DescribeProducersResponse) {
        topics: Vec<TopicRequest>,
    }

    /// Partitions of one topic.
    TopicRequest {
        name: Str,
        partition_indexes: Vec<i32>,
    }

    /// The producers of each partition.
    DescribeProducersResponse (response of DescribeProducers) {
        throttle_time_ms: i32,
        topics: Vec<TopicResponse>,
    }

    /// The partitions of one topic.
    TopicResponse {
        name: Str,
        partitions: Vec<PartitionResponse>,
    }

    /// One partition.
    PartitionResponse {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        active_producers: Vec<ProducerState>,
    }

    /// One producer.
    ProducerState {
        producer_id: i64,
        producer_epoch: i32,
        /// The last sequence number that the producer wrote, or -1 if none.
        last_sequence: i32            = -1,
        /// The timestamp of the producer's last batch, or -1 if none.
        last_timestamp: i64           = -1,
        /// The epoch of the coordinator that last completed a transaction for this producer.
        coordinator_epoch: i32,
        /// The start offset of the producer's open transaction, or -1 if none is open.
        current_txn_start_offset: i64 = -1,
    }
}
