//! OffsetDelete (key 47): deletes a group's committed offsets.
//!
//! Version 0, which is not flexible. Topics that the group is currently subscribed to are rejected with
//! GROUP_SUBSCRIBED_TO_TOPIC.

use crate::{ErrorCode, Str, message};

message! {
    /// The offsets to delete.
    OffsetDeleteRequest (request of OffsetDelete, answered by OffsetDeleteResponse) {
        group_id: Str,
        topics: Vec<OffsetDeleteRequestTopic>,
    }

    /// The partitions of one topic.
    OffsetDeleteRequestTopic {
        name: Str,
        partitions: Vec<OffsetDeleteRequestPartition>,
    }

    /// One partition.
    OffsetDeleteRequestPartition {
        partition_index: i32,
    }

    /// The result for each partition.
    OffsetDeleteResponse (response of OffsetDelete) {
        error_code: ErrorCode,
        throttle_time_ms: i32,
        topics: Vec<OffsetDeleteResponseTopic>,
    }

    /// The results for one topic.
    OffsetDeleteResponseTopic {
        name: Str,
        partitions: Vec<OffsetDeleteResponsePartition>,
    }

    /// The result for one partition.
    OffsetDeleteResponsePartition {
        partition_index: i32,
        error_code: ErrorCode,
    }
}
