//! WriteShareGroupState (key 85): changes the stored state of share partitions (KIP-932). The leader of a partition
//! sends it to the share coordinator.
//!
//! Versions 0-1.
//!
//! ```text
//!  1  the number of finished records (KIP-1226)
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The changes, for one group.
    WriteShareGroupStateRequest (request of WriteShareGroupState, answered by WriteShareGroupStateResponse) {
        group_id: Str,
        topics: Vec<WriteStateData>,
    }

    /// Partitions of one topic.
    WriteStateData {
        topic_id: Uuid,
        partitions: Vec<PartitionData>,
    }

    /// The changes of one partition.
    PartitionData {
        partition: i32,
        state_epoch: i32,
        leader_epoch: i32,
        /// The offset of the first unfinished record, or -1 if it is unchanged.
        start_offset: i64,
        /// The number of finished records at or after the start offset.
        delivery_complete_count: i32 [1+] ignorable = -1,
        state_batches: Vec<StateBatch>,
    }

    /// A range of records in the same delivery state: 0 = available, 2 = acknowledged, 3 = archiving, 4 = archived.
    StateBatch {
        first_offset: i64,
        last_offset: i64,
        delivery_state: i8,
        delivery_count: i16,
    }

    /// The results.
    WriteShareGroupStateResponse (response of WriteShareGroupState) {
        results: Vec<WriteStateResult>,
    }

    /// The results for one topic.
    WriteStateResult {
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
