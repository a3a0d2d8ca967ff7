//! DeleteShareGroupState (key 86): deletes the stored state of share partitions (KIP-932). Brokers send it to the share
//! coordinator.
//!
//! Version 0.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The states to delete, for one group.
    DeleteShareGroupStateRequest (request of DeleteShareGroupState, answered by DeleteShareGroupStateResponse) {
        group_id: Str,
        topics: Vec<DeleteStateData>,
    }

    /// Partitions of one topic.
    DeleteStateData {
        topic_id: Uuid,
        partitions: Vec<PartitionData>,
    }

    /// A partition.
    PartitionData {
        partition: i32,
    }

    /// The results.
    DeleteShareGroupStateResponse (response of DeleteShareGroupState) {
        results: Vec<DeleteStateResult>,
    }

    /// The results for one topic.
    DeleteStateResult {
        topic_id: Uuid,
        partitions: Vec<PartitionResult>,
    }

    /// The result for one partition.
    PartitionResult {
        partition: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
