//! AlterShareGroupOffsets (key 91): sets the offsets at which an empty share group resumes (KIP-932).
//!
//! Version 0.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The offsets to set.
    AlterShareGroupOffsetsRequest (request of AlterShareGroupOffsets, answered by AlterShareGroupOffsetsResponse) {
        group_id: Str,
        topics: Vec<AlterShareGroupOffsetsRequestTopic>,
    }

    /// Partitions of one topic.
    AlterShareGroupOffsetsRequestTopic {
        topic_name: Str,
        partitions: Vec<AlterShareGroupOffsetsRequestPartition>,
    }

    /// The offset for one partition.
    AlterShareGroupOffsetsRequestPartition {
        partition_index: i32,
        start_offset: i64,
    }

    /// The results.
    AlterShareGroupOffsetsResponse (response of AlterShareGroupOffsets) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        responses: Vec<AlterShareGroupOffsetsResponseTopic>,
    }

    /// The results for one topic.
    AlterShareGroupOffsetsResponseTopic {
        topic_name: Str,
        topic_id: Uuid,
        partitions: Vec<AlterShareGroupOffsetsResponsePartition>,
    }

    /// The result for one partition.
    AlterShareGroupOffsetsResponsePartition {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
