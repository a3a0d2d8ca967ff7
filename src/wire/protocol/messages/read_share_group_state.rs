//! ReadShareGroupState (key 84): returns the stored state of share partitions (KIP-932). A partition leader sends it to
//! the share coordinator, which then fences earlier leaders.
//!
//! Version 0.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The states to read, for one group.
    ReadShareGroupStateRequest (request of ReadShareGroupState, answered by ReadShareGroupStateResponse) {
        group_id: Str,
        topics: Vec<ReadStateData>,
    }

    /// Partitions of one topic.
    ReadStateData {
        topic_id: Uuid,
        partitions: Vec<PartitionData>,
    }

    /// A partition, and the epoch of its leader.
    PartitionData {
        partition: i32,
        leader_epoch: i32,
    }

    /// The states.
    ReadShareGroupStateResponse (response of ReadShareGroupState) {
        results: Vec<ReadStateResult>,
    }

    /// The states of one topic.
    ReadStateResult {
        topic_id: Uuid,
        partitions: Vec<PartitionResult>,
    }

    /// The state of one partition.
    PartitionResult {
        partition: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        state_epoch: i32,
        /// The offset of the first unfinished record, or -1 if it has not been determined yet.
        start_offset: i64,
        state_batches: Vec<StateBatch>,
    }

    /// A range of records in the same delivery state: 0 = available, 2 = acknowledged, 3 = archiving, 4 = archived.
    StateBatch {
        first_offset: i64,
        last_offset: i64,
        delivery_state: i8,
        delivery_count: i16,
    }
}
