//! ReadShareGroupStateSummary (key 87): returns the progress of share partitions, without per-record states (KIP-932).
//! Brokers send it to the share coordinator.
//!
//! Versions 0-1.
//!
//! ```text
//!  1  the number of finished records (KIP-1226)
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The states to read, for one group.
    ReadShareGroupStateSummaryRequest (request of ReadShareGroupStateSummary, answered by ReadShareGroupStateSummaryResponse) {
        group_id: Str,
        topics: Vec<ReadStateSummaryData>,
    }

    /// Partitions of one topic.
    ReadStateSummaryData {
        topic_id: Uuid,
        partitions: Vec<PartitionData>,
    }

    /// A partition.
    PartitionData {
        partition: i32,
        leader_epoch: i32,
    }

    /// The states.
    ReadShareGroupStateSummaryResponse (response of ReadShareGroupStateSummary) {
        results: Vec<ReadStateSummaryResult>,
    }

    /// The states of one topic.
    ReadStateSummaryResult {
        topic_id: Uuid,
        partitions: Vec<PartitionResult>,
    }

    /// The state of one partition.
    PartitionResult {
        partition: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        state_epoch: i32,
        leader_epoch: i32,
        start_offset: i64,
        /// The number of finished records at or after the start offset, or -1 if unknown.
        delivery_complete_count: i32 [1+] ignorable = -1,
    }
}
