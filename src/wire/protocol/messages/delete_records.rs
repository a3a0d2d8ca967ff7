//! DeleteRecords (key 21): deletes the records of a partition up to an offset.
//!
//! Versions 0-2; 1 changed nothing on the wire, 2 is flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The partitions and offsets.
    DeleteRecordsRequest (request of DeleteRecords, answered by DeleteRecordsResponse) {
        topics: Vec<DeleteRecordsTopic>,
        /// How long to wait for the deletion to complete, in milliseconds.
        timeout_ms: i32,
    }

    /// The partitions of one topic.
    DeleteRecordsTopic {
        name: Str,
        partitions: Vec<DeleteRecordsPartition>,
    }

    /// One partition.
    DeleteRecordsPartition {
        partition_index: i32,
        /// The first offset that is kept; -1 for the high watermark.
        offset: i64,
    }

    /// The result for each partition.
    DeleteRecordsResponse (response of DeleteRecords) {
        throttle_time_ms: i32,
        topics: Vec<DeleteRecordsTopicResult>,
    }

    /// The partitions of one topic.
    DeleteRecordsTopicResult {
        name: Str,
        partitions: Vec<DeleteRecordsPartitionResult>,
    }

    /// The result for one partition.
    DeleteRecordsPartitionResult {
        partition_index: i32,
        /// The lowest log start offset among the partition's replicas after the deletion.
        low_watermark: i64 = -1,
        error_code: ErrorCode,
    }
}
