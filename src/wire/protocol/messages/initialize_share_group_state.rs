//! InitializeShareGroupState (key 83): creates the stored state of share partitions (KIP-932). Brokers send it to the
//! share coordinator.
//!
//! Version 0.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The states to create, for one group.
    InitializeShareGroupStateRequest (request of InitializeShareGroupState, answered by InitializeShareGroupStateResponse) {
        group_id: Str,
        topics: Vec<InitializeStateData>,
    }

    /// Partitions of one topic.
    InitializeStateData {
        topic_id: Uuid,
        partitions: Vec<PartitionData>,
    }

    /// The initial state of one partition.
    PartitionData {
        partition: i32,
        state_epoch: i32,
        /// The first offset to deliver; -1 if the leader of the partition decides.
        start_offset: i64,
    }

    /// The results.
    InitializeShareGroupStateResponse (response of InitializeShareGroupState) {
        results: Vec<InitializeStateResult>,
    }

    /// The results for one topic.
    InitializeStateResult {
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
